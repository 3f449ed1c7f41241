//! Converts an input to UTF-8.
//!
//! A byte order mark determines the encoding. Without one, the input has the encoding that the user named, or else
//! UTF-8. The encoding is never guessed, because a wrong guess would silently change letters.

use std::io::{self, Read};
use std::str::FromStr;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

use crate::Stream;

/// The number of bytes that are converted at a time, small enough to stay in the L2 cache.
const READ_BYTES: usize = 256 * 1024;

/// The cause in an error message about text that may be UTF-16.
pub const UTF16_PROBLEM: &str = "contains NUL bytes, as UTF-16 without a byte order mark does";

/// The value of `--encoding`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Charset {
    /// The bytes are used unchanged, without detection, decompression or conversion.
    Bytes,
    /// The input uses this encoding, unless a byte order mark indicates another.
    Named(&'static Encoding),
}

impl FromStr for Charset {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("none") {
            return Ok(Self::Bytes);
        }
        let named = Encoding::for_label(text.as_bytes()).map(Self::Named);
        named.ok_or_else(|| "expected a name such as windows-1252, utf-16le or none".to_owned())
    }
}

/// Converts `input`, which starts with `head`, to UTF-8. Returns the text and the encoding of the input.
///
/// UTF-8 input is returned unchanged, with its byte order mark. The caller validates it, and can then name the line of
/// an error or keep the bytes.
///
/// # Errors
/// Fails if the encoding is UTF-32, which cannot be converted.
pub fn to_utf8(
    head: &[u8],
    input: Stream,
    named: Option<&'static Encoding>,
) -> io::Result<(Stream, &'static Encoding)> {
    if head.starts_with(b"\xff\xfe\0\0") || head.starts_with(b"\0\0\xfe\xff") {
        let problem =
            "the input is encoded in UTF-32; convert it first with `iconv -f UTF-32 -t UTF-8 FILE`";
        return Err(io::Error::other(problem));
    }
    let encoding = Encoding::for_bom(head).map(|(marked, _)| marked).or(named).unwrap_or(UTF_8);
    let text: Stream =
        if encoding == UTF_8 { input } else { Box::new(Converted::new(input, encoding)) };
    Ok((text, encoding))
}

/// Returns whether the first line feed of `text` is beside a NUL byte, or `text` has a NUL byte and no line feed.
///
/// UTF-16 is often also valid UTF-8, so a caller that parses text rejects it with this check. NUL bytes elsewhere are
/// allowed, because log files contain them after a crash.
#[must_use]
pub fn has_wide_line_ending(text: &[u8]) -> bool {
    match text.iter().position(|byte| *byte == b'\n') {
        Some(at) => text[..at].ends_with(&[0]) || text[at + 1..].starts_with(&[0]),
        None => text.contains(&0),
    }
}

/// A reader that converts its input to UTF-8 and removes the byte order mark.
struct Converted {
    input: Stream,
    decoder: Decoder,
    raw: Vec<u8>,
    /// The converted text. `taken` is the number of its bytes that were already returned.
    text: String,
    taken: usize,
    ended: bool,
}

impl Converted {
    fn new(input: Stream, encoding: &'static Encoding) -> Self {
        let decoder = encoding.new_decoder_with_bom_removal();
        let raw = vec![0; READ_BYTES];
        Self { input, decoder, raw, text: String::new(), taken: 0, ended: false }
    }
}

impl Read for Converted {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.taken == self.text.len() && !self.ended {
            let count = self.input.read(&mut self.raw)?;
            self.ended = count == 0;
            self.taken = 0;
            self.text.clear();
            let room = self.decoder.max_utf8_buffer_length_without_replacement(count);
            self.text.reserve(room.expect("a chunk is far smaller than the address space"));
            let raw = &self.raw[..count];
            let (result, _) =
                self.decoder.decode_to_string_without_replacement(raw, &mut self.text, self.ended);
            if let DecoderResult::Malformed(..) = result {
                let name = self.decoder.encoding().name();
                return Err(io::Error::other(format!("it is not valid {name}")));
            }
        }
        let count = (&self.text.as_bytes()[self.taken..]).read(into)?;
        self.taken += count;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use encoding_rs::UTF_16LE;

    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn utf16_without_a_mark_has_wide_line_endings() {
        for text in ["a", "a=1\n", "größe\r\n", "имя\nАнна\n"] {
            for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
                assert!(has_wide_line_ending(&utf16(text, bytes)), "{text}");
            }
        }
        for bytes in [&b""[..], b"\n", b"plain\n", b"\0\0a\nb\n\0\0"] {
            assert!(!has_wide_line_ending(bytes), "{bytes:?}");
        }
    }

    #[test]
    fn conversion_does_not_depend_on_how_the_input_falls() {
        struct Single(Vec<u8>);
        impl Read for Single {
            fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
                let count = usize::from(!self.0.is_empty());
                into[..count].copy_from_slice(&self.0.drain(..count).collect::<Vec<_>>());
                Ok(count)
            }
        }
        let text = "\u{feff}größer 😀\n";
        let mut converted =
            Converted::new(Box::new(Single(utf16(text, u16::to_le_bytes))), UTF_16LE);
        assert_eq!(io::read_to_string(&mut converted).unwrap(), &text[3..]);
        assert_eq!(converted.read(&mut [0; 9]).unwrap(), 0, "the end stays the end");
        let cut = Converted::new(Box::new(Single(b"a\0b".to_vec())), UTF_16LE);
        let error = io::read_to_string(cut).unwrap_err();
        assert_eq!(error.to_string(), "it is not valid UTF-16LE");
    }
}
