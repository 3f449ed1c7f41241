//! Decompresses input. The format is detected from the first bytes, not from the file name.

use std::io::{self, Read};

use flate2::read::MultiGzDecoder;

use crate::Stream;

/// The magic bytes of gzip.
pub const GZIP: &[u8] = b"\x1f\x8b\x08";
/// The magic bytes of Zstandard.
pub const ZSTD: &[u8] = b"\x28\xb5\x2f\xfd";

/// Unsupported compression and archive formats: the offset of the magic bytes, the magic bytes, a description, and the
/// command that extracts the data.
const UNSUPPORTED_FORMATS: [(usize, &[u8], &str, &str); 5] = [
    (0, b"\xfd7zXZ\0", "compressed with xz", "xz -dc"),
    (4, b"1AY&SY", "compressed with bzip2", "bzip2 -dc"),
    (0, b"\x04\x22\x4d\x18", "compressed with lz4", "lz4 -dc"),
    (0, b"PK\x03\x04", "a ZIP archive", "unzip -p"),
    (257, b"ustar", "a tar archive", "tar -xOf"),
];

/// Wraps `input` in a decoder if `head` shows that it is compressed. Concatenated members are read as one stream, as
/// `zcat` does.
///
/// # Errors
/// Fails if the decoder cannot be created.
pub fn unpack(head: &[u8], input: Stream) -> io::Result<Stream> {
    if head.starts_with(GZIP) {
        return Ok(Box::new(LabeledDecoder { input: MultiGzDecoder::new(input), form: "gzip" }));
    }
    if head.starts_with(ZSTD) {
        let input = zstd::stream::read::Decoder::new(input)?;
        return Ok(Box::new(LabeledDecoder { input, form: "Zstandard" }));
    }
    Ok(input)
}

/// Detects an unsupported compression or archive format. Returns its description and the command that extracts it.
#[must_use]
pub fn foreign(head: &[u8]) -> Option<(&'static str, &'static str)> {
    let is_there = |(at, mark, ..): &&(usize, &[u8], _, _)| {
        head.get(*at..).is_some_and(|head| head.starts_with(mark))
    };
    UNSUPPORTED_FORMATS.iter().find(is_there).map(|(_, _, what, command)| (*what, *command))
}

/// A decoder whose errors name the compression format.
struct LabeledDecoder<R> {
    input: R,
    form: &'static str,
}

impl<R: Read> Read for LabeledDecoder<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.input.read(into).map_err(|error| {
            let problem = format!("the {} data is truncated or corrupt ({error})", self.form);
            io::Error::new(error.kind(), problem)
        })
    }
}
