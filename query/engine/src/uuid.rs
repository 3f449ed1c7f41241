//! UUIDs. The engine has no such type, so a UUID is text in its canonical form, or 16 bytes in a Parquet or Arrow file.

use datafusion::arrow::array::{Array, AsArray as _, StringArray};
use datafusion::arrow::datatypes::DataType;

/// The type that a UUID has in a Parquet or Arrow file.
pub const IN_FILE: DataType = DataType::FixedSizeBinary(16);

/// Returns the canonical forms of values of the type [`IN_FILE`], or `None` for another type.
#[must_use]
pub fn texts(values: &dyn Array) -> Option<StringArray> {
    let uuids = values.as_fixed_size_binary_opt().filter(|it| *it.data_type() == IN_FILE)?;
    let text = |bytes: &[u8]| Some(format(u128::from_be_bytes(bytes.try_into().ok()?)));
    Some(uuids.iter().map(|it| text(it?)).collect())
}

/// Returns the value of a UUID, or `None` if the text is not a UUID.
#[must_use]
pub fn parse(text: &str) -> Option<u128> {
    let digits = text.trim().replace(['-', '{', '}'], "");
    let is_valid = digits.len() == 32 && !digits.starts_with('+');
    u128::from_str_radix(&digits, 16).ok().filter(|_| is_valid)
}

/// Returns the canonical form of a UUID.
#[must_use]
pub fn format(uuid: u128) -> String {
    let hex = format!("{uuid:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}
