//! Decompression of the records in a Kafka batch, with a limit on the decompressed size.

use std::borrow::Cow;
use std::io::{self, Read};

use crate::batch::Codec;

/// The compression codecs of Kafka clients. The numbers are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Compression {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

/// The magic of a snappy-java stream, which is split into blocks. The stream header is 16 bytes long, including two
/// version fields.
const SNAPPY_STREAM: &[u8] = b"\x82SNAPPY\0";
const SNAPPY_HEADER_BYTES: usize = 16;

impl Compression {
    /// Returns the codec with this number, or `None` if the number is unknown.
    pub(super) fn of(number: i16) -> Option<Self> {
        let all = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];
        all.get(usize::try_from(number).ok()?).copied()
    }

    pub(super) fn closest_native_codec(self) -> Codec {
        match self {
            Self::None => Codec::None,
            Self::Snappy | Self::Lz4 => Codec::Lz4,
            Self::Gzip | Self::Zstd => Codec::Zstd,
        }
    }

    /// Decompresses records.
    ///
    /// # Errors
    /// Fails if the bytes are not valid for the codec. Returns [`io::ErrorKind::FileTooLarge`] if they expand to more
    /// than `bytes_max` bytes.
    pub(super) fn open(self, bytes: &[u8], bytes_max: usize) -> io::Result<Cow<'_, [u8]>> {
        let opened = match self {
            Self::None => return Ok(Cow::Borrowed(bytes)),
            Self::Gzip => read(flate2::read::GzDecoder::new(bytes), bytes_max),
            Self::Snappy => snappy(bytes, bytes_max),
            Self::Lz4 => read(lz4_flex::frame::FrameDecoder::new(bytes), bytes_max),
            Self::Zstd => read(zstd::stream::read::Decoder::with_buffer(bytes)?, bytes_max),
        };
        opened.map(Cow::Owned)
    }
}

fn too_large(bytes_max: usize) -> io::Error {
    let text = format!("the decompressed records of a batch exceed {bytes_max} bytes");
    io::Error::new(io::ErrorKind::FileTooLarge, text)
}

fn read(stream: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut records = Vec::new();
    let len = stream.take(bytes_max as u64 + 1).read_to_end(&mut records)?;
    if len > bytes_max { Err(too_large(bytes_max)) } else { Ok(records) }
}

fn snappy(bytes: &[u8], bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut records = Vec::new();
    let mut open = |block: &[u8]| {
        let (start, len) = (records.len(), snap::raw::decompress_len(block)?);
        if start + len > bytes_max {
            return Err(too_large(bytes_max));
        }
        records.resize(start + len, 0);
        snap::raw::Decoder::new().decompress(block, &mut records[start..])?;
        Ok(())
    };
    if !bytes.starts_with(SNAPPY_STREAM) {
        open(bytes)?;
        return Ok(records);
    }
    let mut rest = bytes.get(SNAPPY_HEADER_BYTES..).ok_or(io::ErrorKind::UnexpectedEof)?;
    while let Some((len, blocks)) = rest.split_first_chunk() {
        let len = usize::try_from(u32::from_be_bytes(*len)).unwrap_or(usize::MAX);
        let (block, others) = blocks.split_at_checked(len).ok_or(io::ErrorKind::UnexpectedEof)?;
        open(block)?;
        rest = others;
    }
    if rest.is_empty() { Ok(records) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}
