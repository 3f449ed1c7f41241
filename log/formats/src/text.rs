//! Removes the UTF-8 byte order mark that Windows editors put at the start of a file.
//!
//! These functions are for input that is never converted from another encoding, such as keys, certificates and JSON.
//! `pyralog_text::charset` decodes files that may have any encoding.

/// The byte order mark in UTF-8.
pub const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Returns `bytes` without a byte order mark at the start.
#[inline]
#[must_use]
pub fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(bytes)
}

/// Returns `text` without any byte order marks at the start.
#[inline]
#[must_use]
pub fn str_without_bom(text: &str) -> &str {
    text.trim_start_matches('\u{feff}')
}
