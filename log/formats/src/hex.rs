//! Converts between bytes and hexadecimal digits.

use std::fmt::Write;

/// Formats `bytes` as lowercase hexadecimal digits.
#[must_use]
pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        text
    })
}

/// Parses pairs of hexadecimal digits in either case. Returns `None` for any other text.
#[must_use]
pub fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| u8::try_from(char::from(byte).to_digit(16)?).ok();
    let (pairs, []) = text.as_bytes().as_chunks::<2>() else { return None };
    pairs.iter().map(|&[high, low]| Some(digit(high)? << 4 | digit(low)?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pairs_of_digits_are_parsed() {
        assert_eq!(to_hex(&[0, 0xab, 0x0f]), "00ab0f");
        assert_eq!(from_hex("00Ab0f"), Some(vec![0, 0xab, 0x0f]));
        assert_eq!(["abc", "zz", "+1", "é"].map(from_hex), [const { None }; 4]);
    }
}
