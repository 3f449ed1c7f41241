//! The limits of values, each with its unit and derivation.

/// The digits of a decimal with a fixed scale, which are those that Arrow's 256 bits hold.
pub const DECIMAL_DIGITS_MAX: u8 = 76;

/// The digits of a decimal that fits in 128 bits.
pub const NARROW_DECIMAL_DIGITS_MAX: u8 = 38;

/// The bytes of a computed text or binary value. `PostgreSQL` has the same limit.
pub const VALUE_BYTES_MAX: usize = 1 << 30;

/// The elements of a computed array. As datums, they take about 1 GiB.
pub const ARRAY_ELEMENTS_MAX: usize = 1 << 24;

/// The bytes in the text of a timestamp or an interval. One that spells out every field has about 150.
pub const TIME_TEXT_BYTES_MAX: usize = 400;

/// The digits before the point of a `numeric`, as in `PostgreSQL`.
pub const NUMERIC_WHOLE_DIGITS_MAX: u32 = 131_072;

/// The digits after the point of a `numeric`, as in `PostgreSQL`.
pub const NUMERIC_SCALE_MAX: u32 = 16_383;

/// The digits after the point of a quotient, a root, a power or a logarithm, as in `PostgreSQL`.
pub const INEXACT_SCALE_MAX: u32 = 1000;

/// The significant digits that such a result has at least, which are those of a double.
pub const INEXACT_DIGITS_MIN: i64 = 16;

/// The digits after the point of a `numeric` in a file. Of Arrow's 76 digits, 32 remain before the point.
pub const EXPORTED_SCALE: u8 = 44;
