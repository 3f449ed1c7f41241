//! Compresses a finished batch.

use super::codec::Compressor;
use super::header::{header_bytes_mut, write_body_crc};
use super::{Batch, BatchHeader, Codec, HEADER_BYTES};

/// Returns the compressed form of a verified batch that is neither sealed nor compressed, if that form is smaller.
#[must_use]
pub fn compress(batch: &Batch<'_>, codec: Codec) -> Option<Vec<u8>> {
    let mut out = vec![0; HEADER_BYTES];
    Compressor::default().compress(codec, batch.stored_body(), &mut out).then_some(())?;
    let header = BatchHeader {
        codec,
        body_len: (out.len() - HEADER_BYTES).try_into().ok()?,
        ..*batch.header()
    };
    header.write(header_bytes_mut(&mut out));
    write_body_crc(&mut out);
    out.resize(header.total_len(), 0);
    Some(out)
}
