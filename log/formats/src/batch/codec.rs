//! Compression and decompression of batch bodies, with reusable contexts and buffers.
//!
//! An LZ4 body is one raw block, and a Zstandard body is one frame. The batch header stores the uncompressed
//! length, which is bounded. The decompressor writes into a buffer of exactly that length, so a decompression bomb
//! cannot expand beyond it. The LZ4 frame format was rejected because its lengths and checksums would duplicate those
//! in the batch header.

use super::{
    Batch, BatchError, BodyKind, Buffer, Codec, HEADER_BYTES, MutableBuffer, Rows, SecretKey,
};

/// The Zstandard compression level. This is the library's default, at about 0.4 GB/s per core.
#[cfg(feature = "zstd")]
const ZSTD_LEVEL: i32 = 3;

/// Compresses batch bodies. Reuses the Zstandard context across batches.
#[derive(Default)]
pub(crate) struct Compressor {
    #[cfg(feature = "zstd")]
    zstd: Option<zstd::bulk::Compressor<'static>>,
}

impl Compressor {
    /// Compresses `plain` and appends the result to `out`. Returns false and leaves `out` unchanged if there is no
    /// codec, compression fails, or the result is not smaller.
    pub(crate) fn compress(&mut self, codec: Codec, plain: &[u8], out: &mut Vec<u8>) -> bool {
        let start = out.len();
        // `out` is sized for the worst case, so neither codec can run out of space. If compression fails anyway, the
        // body is stored uncompressed.
        let len = match codec {
            Codec::None => None,
            Codec::Lz4 => {
                out.resize(start + lz4_flex::block::get_maximum_output_size(plain.len()), 0);
                lz4_flex::block::compress_into(plain, &mut out[start..]).ok()
            }
            #[cfg(feature = "zstd")]
            Codec::Zstd => {
                out.resize(start + zstd::zstd_safe::compress_bound(plain.len()), 0);
                self.zstd(plain, &mut out[start..])
            }
            #[cfg(not(feature = "zstd"))]
            Codec::Zstd => None,
        };
        let len = len.filter(|len| *len < plain.len());
        out.truncate(start + len.unwrap_or(0));
        len.is_some()
    }

    /// Compresses with Zstandard into `out` and returns the length, or `None` if it fails.
    #[cfg(feature = "zstd")]
    fn zstd(&mut self, plain: &[u8], out: &mut [u8]) -> Option<usize> {
        if self.zstd.is_none() {
            // This fails only if the context cannot be allocated. The body is then stored uncompressed.
            self.zstd = zstd::bulk::Compressor::new(ZSTD_LEVEL).ok();
        }
        self.zstd.as_mut()?.compress_to_buffer(plain, out).ok()
    }
}

/// Decodes batch bodies. Reuses a buffer and the Zstandard context, so reading a series of compressed batches does not
/// allocate.
#[derive(Default)]
pub struct Decoder {
    buffer: Vec<u8>,
    /// The key for encrypted bodies, and the decoder that reads them after decryption.
    keyed: Option<Box<(SecretKey, Self)>>,
    decompressor: Decompressor,
}

/// Reverses [`Compressor`]. Reuses the Zstandard context.
#[derive(Default)]
pub(crate) struct Decompressor {
    #[cfg(feature = "zstd")]
    zstd: Option<zstd::bulk::Decompressor<'static>>,
}

impl std::fmt::Debug for Decoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Decoder(..)")
    }
}

impl Decoder {
    /// Creates a decoder. No buffer is allocated yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a decoder whose [`Decoder::rows`] also reads bodies that were encrypted with `key`.
    #[must_use]
    pub fn with_key(key: Option<SecretKey>) -> Self {
        Self { keyed: key.map(|key| Box::new((key, Self::new()))), ..Self::new() }
    }

    /// Returns the uncompressed body of a batch. Without a codec, these are the stored bytes. Otherwise the body is
    /// decompressed into the decoder's buffer, which the next call reuses. Does not verify checksums.
    ///
    /// # Errors
    /// Returns [`BatchError::CodecFailed`] or [`BatchError::Length`] if the body does not match the header, and
    /// [`BatchError::CodecMissing`] if this program was built without the codec.
    pub fn body<'s>(&'s mut self, batch: &Batch<'s>) -> Result<&'s [u8], BatchError> {
        if batch.header().codec == Codec::None {
            return Ok(batch.stored_body());
        }
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.resize(batch.header().uncompressed_len as usize, 0);
        let outcome =
            self.decompressor.decompress(batch.header().codec, batch.stored_body(), &mut buffer);
        self.buffer = buffer;
        outcome.map(|()| self.buffer.as_slice())
    }

    /// Returns the rows of a batch as a view of [`Decoder::body`]. A Kafka body is converted first. Does not verify
    /// checksums.
    ///
    /// # Errors
    /// Returns the errors of [`Decoder::body`] and [`Rows::open`].
    pub fn rows<'s>(&'s mut self, batch: &Batch<'s>) -> Result<Rows<'s>, BatchError> {
        if batch.header().body_kind == BodyKind::Encrypted {
            let found = BodyKind::Encrypted.code();
            let (key, inner) = self.keyed.as_deref_mut().ok_or(BatchError::BodyKind { found })?;
            self.buffer = key.decrypt(batch)?;
            return inner.rows(&Batch::parse(&self.buffer)?);
        }
        #[cfg(feature = "kafka")]
        if batch.header().body_kind == BodyKind::Kafka {
            self.buffer =
                super::kafka::to_columns(batch, super::kafka::ConversionCompression::Plain)?;
            let columns = Batch::parse(&self.buffer)?;
            return Rows::open(columns.header(), columns.stored_body());
        }
        Rows::open(batch.header(), self.body(batch)?)
    }

    /// Returns the uncompressed body of the batch in `bytes` as a `Buffer`. Without a codec, the result is a slice that
    /// shares `bytes`. Otherwise it is a new, aligned allocation.
    pub(super) fn shared_body(
        &mut self,
        batch: &Batch<'_>,
        bytes: &Buffer,
    ) -> Result<Buffer, BatchError> {
        let header = batch.header();
        if header.codec == Codec::None {
            return Ok(bytes.slice_with_length(HEADER_BYTES, header.body_len as usize));
        }
        let mut buffer = MutableBuffer::from_len_zeroed(header.uncompressed_len as usize);
        self.decompressor.decompress(header.codec, batch.stored_body(), buffer.as_slice_mut())?;
        Ok(buffer.into())
    }
}

impl Decompressor {
    /// Decompresses `stored` into `out`, whose length must equal the uncompressed length.
    pub(crate) fn decompress(
        &mut self,
        codec: Codec,
        stored: &[u8],
        out: &mut [u8],
    ) -> Result<(), BatchError> {
        let expected = out.len();
        let failed = BatchError::CodecFailed { codec: codec.name() };
        let found = match codec {
            Codec::None => unreachable!("an uncompressed body is shared, not decompressed"),
            Codec::Lz4 => lz4_flex::block::decompress_into(stored, out).map_err(|_| failed)?,
            #[cfg(not(feature = "zstd"))]
            Codec::Zstd => return Err(BatchError::CodecMissing { codec: codec.name() }),
            #[cfg(feature = "zstd")]
            Codec::Zstd => {
                if self.zstd.is_none() {
                    self.zstd = Some(zstd::bulk::Decompressor::new().map_err(|_| failed)?);
                }
                let zstd = self.zstd.as_mut().expect("the context was created above");
                zstd.decompress_to_buffer(stored, out).map_err(|_| failed)?
            }
        };
        if found == expected { Ok(()) } else { Err(BatchError::Length { expected, found }) }
    }
}
