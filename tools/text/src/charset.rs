//! Detects the character encoding of an input and converts it to UTF-8.

use std::io::{self, Read};
use std::str::FromStr;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_16BE, UTF_16LE};

use crate::Stream;

/// The number of bytes that are converted at a time, small enough to stay in the L2 cache.
const READ_BYTES: usize = 256 * 1024;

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

/// Detects the encoding from the first bytes of a text. Returns the encoding and the length of its byte order mark.
///
/// # Errors
/// Fails if the encoding is UTF-32, which cannot be converted.
pub fn detect(head: &[u8]) -> io::Result<Option<(&'static Encoding, usize)>> {
    if head.starts_with(b"\xff\xfe\0\0") || head.starts_with(b"\0\0\xfe\xff") {
        let problem =
            "the input is encoded in UTF-32; convert it first with `iconv -f UTF-32 -t UTF-8 FILE`";
        return Err(io::Error::other(problem));
    }
    Ok(Encoding::for_bom(head).or_else(|| Some((unmarked_utf16(head)?, 0))))
}

/// Detects UTF-16 without a byte order mark, but only in unambiguous cases. The text must have two-byte line endings
/// and no control characters, and at least a quarter of its characters must be Latin. Text in other encodings fails the
/// test because it has no zero bytes. Binary data fails it because it has control characters.
fn unmarked_utf16(head: &[u8]) -> Option<&'static Encoding> {
    if !head.contains(&0) {
        return None;
    }
    let is_text = |unit: &u16| *unit >= 0x20 || matches!(unit, 0x09..=0x0d | 0x1b);
    [(UTF_16LE, u16::from_le_bytes as fn([u8; 2]) -> u16), (UTF_16BE, u16::from_be_bytes)]
        .into_iter()
        .find(|(_, unit)| {
            let units = || head.as_chunks::<2>().0.iter().map(|pair| unit(*pair));
            let latin = units().filter(|unit| *unit < 0x100).count();
            latin >= head.len() / 8
                && units().any(|unit| unit == 0x0a)
                && units().all(|unit| is_text(&unit))
        })
        .map(|(encoding, _)| encoding)
}

/// A reader that converts its input to UTF-8 and removes the byte order mark.
pub struct Converted {
    input: Stream,
    decoder: Decoder,
    raw: Vec<u8>,
    /// The converted text. `taken` is the number of its bytes that were already returned.
    text: String,
    taken: usize,
    ended: bool,
}

impl Converted {
    /// Creates a reader that converts `input` from `encoding`.
    ///
    /// # Panics
    /// Never panics in practice, because each converted chunk is far smaller than the address space.
    #[must_use]
    pub fn new(input: Stream, encoding: &'static Encoding) -> Self {
        let (decoder, raw) = (encoding.new_decoder_with_bom_removal(), vec![0; READ_BYTES]);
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
            let (raw, last) = (&self.raw[..count], self.ended);
            let (result, _) =
                self.decoder.decode_to_string_without_replacement(raw, &mut self.text, last);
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
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn utf16_without_a_mark_is_told_from_everything_else() {
        for text in ["a=1\n", "größe\r\n", "{\"имя\":\"Анна\"}\n"] {
            let found = |bytes| unmarked_utf16(&utf16(text, bytes));
            assert_eq!(found(u16::to_le_bytes), Some(UTF_16LE), "{text}");
            assert_eq!(found(u16::to_be_bytes), Some(UTF_16BE), "{text}");
        }
        let numbers: Vec<u8> = (0..100_u16).flat_map(u16::to_le_bytes).collect();
        for bytes in [&b""[..], b"\n", b"plain\n", b"a\0b\0c\0d\0", b"\0\0\0\n", &numbers] {
            assert_eq!(unmarked_utf16(bytes), None, "{bytes:?}");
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
