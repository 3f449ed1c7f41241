//! The types of elements. Arithmetic uses `i128` or `f64`, and converts each result to the element type.

use std::fmt;

use half::{bf16, f16};

use crate::error::{Result, invalid, out_of_range};

/// The type of the elements of a tensor. The discriminants are part of the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[expect(missing_docs, reason = "the variants are the number types of the same names")]
pub enum Element {
    Bool,
    U8,
    U16,
    U32,
    U64,
    I8,
    I16,
    I32,
    I64,
    F16,
    Bf16,
    F32,
    F64,
}

use Element::{Bf16, Bool, F16, F32, F64, I8, I16, I32, I64, U8, U16, U32, U64};

/// The types in the order of their discriminants, each with its name and its size in bytes.
const ELEMENTS: [(Element, &str, usize); 13] = [
    (Bool, "bool", 1),
    (U8, "u8", 1),
    (U16, "u16", 2),
    (U32, "u32", 4),
    (U64, "u64", 8),
    (I8, "i8", 1),
    (I16, "i16", 2),
    (I32, "i32", 4),
    (I64, "i64", 8),
    (F16, "f16", 2),
    (Bf16, "bf16", 2),
    (F32, "f32", 4),
    (F64, "f64", 8),
];

/// The exact value of an element.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub enum Number {
    /// An integer, or 0 or 1 for a boolean.
    Integer(i128),
    /// A floating-point number.
    Float(f64),
}

impl Number {
    /// Returns the nearest double.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "rounding is the purpose")]
    pub fn float(self) -> f64 {
        match self {
            Self::Integer(integer) => integer as f64,
            Self::Float(float) => float,
        }
    }

    /// Returns the nearest `f32`.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "rounding is the purpose")]
    pub fn real(self) -> f32 {
        self.float() as f32
    }

    /// Returns the value as an integer, unless it has a fraction or is not finite. It saturates far beyond all element types.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "the value has no fraction")]
    pub fn integer(self) -> Option<i128> {
        match self {
            Self::Integer(integer) => Some(integer),
            Self::Float(float) => (float.fract() == 0.0).then_some(float as i128),
        }
    }
}

impl fmt::Display for Number {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(integer) => write!(formatter, "{integer}"),
            Self::Float(float) => write!(formatter, "{float:?}"),
        }
    }
}

impl Element {
    /// Returns the type with this name, in any case.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        ELEMENTS.iter().find(|it| it.1.eq_ignore_ascii_case(name)).map(|it| it.0)
    }

    pub(crate) fn of_code(code: u8) -> Option<Self> {
        ELEMENTS.get(usize::from(code)).map(|it| it.0)
    }

    /// Returns the name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        ELEMENTS[self as usize].1
    }

    /// Returns the size of an element in bytes.
    #[must_use]
    pub fn width(self) -> usize {
        ELEMENTS[self as usize].2
    }

    /// Returns whether this is a floating-point type.
    #[must_use]
    pub fn is_float(self) -> bool {
        matches!(self, F16 | Bf16 | F32 | F64)
    }

    pub(crate) fn is_unsigned(self) -> bool {
        matches!(self, U8 | U16 | U32 | U64)
    }

    /// Returns the type in which elements of two types are combined, by the rules of `NumPy`.
    #[must_use]
    pub fn promote(self, other: Self) -> Self {
        let (small, large) =
            if (self as u8) < (other as u8) { (self, other) } else { (other, self) };
        match (small, large) {
            (F16, Bf16) => F32,
            _ if small == Bool
                || small == large
                || small.is_float()
                || small.width() < large.width() =>
            {
                large
            }
            _ if large.is_float() => [F32, F64][usize::from(small.width() > 2)],
            (U8, _) => I16,
            (U16, _) => I32,
            (U32, _) => I64,
            _ => F64,
        }
    }

    /// Decodes the element at an index of little-endian data, which must have that element.
    #[inline]
    #[must_use]
    pub fn read(self, data: &[u8], index: usize) -> Number {
        macro_rules! read {
            ($native:ty, $variant:ident) => {
                Number::$variant(<$native>::from_le_bytes(data.as_chunks().0[index]).into())
            };
        }
        match self {
            Bool => Number::Integer((data[index] != 0).into()),
            U8 => read!(u8, Integer),
            U16 => read!(u16, Integer),
            U32 => read!(u32, Integer),
            U64 => read!(u64, Integer),
            I8 => read!(i8, Integer),
            I16 => read!(i16, Integer),
            I32 => read!(i32, Integer),
            I64 => read!(i64, Integer),
            F16 => read!(f16, Float),
            Bf16 => read!(bf16, Float),
            F32 => read!(f32, Float),
            F64 => read!(f64, Float),
        }
    }

    /// Returns the nearest value of this type if it is a floating-point type, and otherwise the number itself.
    #[must_use]
    pub fn round(self, number: Number) -> Number {
        Number::Float(match self {
            F16 => f16::from_f32(number.real()).into(),
            Bf16 => bf16::from_f32(number.real()).into(),
            F32 => number.real().into(),
            F64 => number.float(),
            _ => return number,
        })
    }

    /// Appends a number. A float is rounded as in IEEE 754, and an integer must be exact.
    ///
    /// # Errors
    /// Fails if an integer type cannot hold the number.
    #[inline]
    pub fn push(self, number: Number, out: &mut Vec<u8>) -> Result<()> {
        macro_rules! integer {
            ($native:ty) => {{
                let integer = number.integer().ok_or_else(|| {
                    invalid(format!(
                        "an element of type {} must be an integer, not {number}",
                        self.name()
                    ))
                })?;
                let native =
                    <$native>::try_from(integer).map_err(|_| out_of_range(number, self.name()))?;
                out.extend_from_slice(&native.to_le_bytes());
            }};
        }
        match self {
            Bool => out.push((number.float() != 0.0).into()),
            U8 => integer!(u8),
            U16 => integer!(u16),
            U32 => integer!(u32),
            U64 => integer!(u64),
            I8 => integer!(i8),
            I16 => integer!(i16),
            I32 => integer!(i32),
            I64 => integer!(i64),
            F16 => out.extend_from_slice(&f16::from_f32(number.real()).to_le_bytes()),
            Bf16 => out.extend_from_slice(&bf16::from_f32(number.real()).to_le_bytes()),
            F32 => out.extend_from_slice(&number.real().to_le_bytes()),
            F64 => out.extend_from_slice(&number.float().to_le_bytes()),
        }
        Ok(())
    }
}
