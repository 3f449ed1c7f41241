//! Decompression of a request body, with a limit on the decompressed size.

use std::io::{self, Read};

use axum::http::{HeaderMap, StatusCode, header};
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};

use super::too_large;
use crate::api_error::ApiError;
use crate::limits::BODY_BYTES_MAX;

/// The first chunk of Snappy's framing format. Vector and Fluent Bit send one raw block instead.
const SNAPPY_STREAM_IDENTIFIER: &[u8] = b"\xff\x06\0\0sNaPpY";

/// The `Content-Encoding` of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ContentEncoding {
    Identity,
    Gzip,
    /// The zlib format, which HTTP calls `deflate`.
    Zlib,
    Zstd,
    Snappy,
}

impl ContentEncoding {
    /// Returns the declared encoding. Fails if it is unsupported, or if there are several.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self, ApiError> {
        let values = headers.get_all(header::CONTENT_ENCODING).iter();
        let values: Vec<_> = values.map(|value| value.to_str().unwrap_or("?")).collect();
        match &*values.join(", ").to_ascii_lowercase() {
            "" | "identity" => Ok(Self::Identity),
            "gzip" | "x-gzip" => Ok(Self::Gzip),
            "deflate" => Ok(Self::Zlib),
            "zstd" => Ok(Self::Zstd),
            "snappy" => Ok(Self::Snappy),
            other => {
                let text = format!(
                    "unsupported content encoding {other:?}: use gzip, deflate, zstd or snappy"
                );
                Err(ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedEncoding", text))
            }
        }
    }

    /// Decompresses a complete body. Fails if it is corrupt or expands to more than [`BODY_BYTES_MAX`].
    pub(crate) fn decompress(self, body: Vec<u8>) -> Result<Vec<u8>, ApiError> {
        let mut rest = &*body;
        let decompressed = match self {
            Self::Identity => return Ok(body),
            Self::Gzip => read_bounded(MultiGzDecoder::new(rest)),
            Self::Zlib => read_bounded(ZlibDecoder::new(&mut rest)).and_then(|bytes| {
                if rest.is_empty() { Ok(bytes) } else { Err(io::Error::other("trailing data")) }
            }),
            Self::Zstd => zstd::stream::read::Decoder::with_buffer(rest).and_then(read_bounded),
            Self::Snappy if rest.starts_with(SNAPPY_STREAM_IDENTIFIER) => {
                read_bounded(snap::read::FrameDecoder::new(rest))
            }
            Self::Snappy => read_snappy_block(rest),
        };
        decompressed.map_err(|error| match error.kind() {
            io::ErrorKind::FileTooLarge => {
                too_large("the decompressed body exceeds", BODY_BYTES_MAX)
            }
            _ => ApiError::invalid(format!("cannot decompress the body: {error}")),
        })
    }
}

fn read_bounded(decoder: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let len = decoder.take(BODY_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if len > BODY_BYTES_MAX { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(bytes) }
}

fn read_snappy_block(block: &[u8]) -> io::Result<Vec<u8>> {
    if snap::raw::decompress_len(block)? > BODY_BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(snap::raw::Decoder::new().decompress_vec(block)?)
}
