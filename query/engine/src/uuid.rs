//! UUIDs. The engine has no such type, so a UUID is text in its canonical form, or 16 bytes in a Parquet or Arrow file.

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
