//! The rows of a batch together with the buffer that holds them, and zero-copy conversion to Arrow columns.
//!
//! Sharing the buffer needs no `unsafe` code: bytes are received into an Arrow buffer (a 64-byte aligned
//! [`super::MutableBuffer`], frozen into a [`Buffer`]), and the columns are slices of that buffer. Arrow's validating
//! constructors repeat the layout checks. Conversion to columns requires the `arrow` feature.

#[cfg(feature = "arrow")]
mod columns;

use arrow_buffer::Buffer;

use super::layout::Layout;
use super::{Batch, BatchError, BatchHeader, Decoder, Rows};

/// The rows of a batch together with the buffer that holds them.
///
/// The invariant of [`Rows`] applies. Clones share the buffer.
#[derive(Clone, Debug)]
pub struct ArrowRows {
    header: BatchHeader,
    body: Buffer,
    layout: Layout,
}

impl ArrowRows {
    /// Opens `bytes`, which must be exactly one batch, and validates it as [`Rows::open`] does. The rows of an
    /// uncompressed batch share `bytes`. A compressed body is decompressed into a new buffer. Does not verify
    /// checksums.
    ///
    /// # Errors
    /// Returns the errors of [`Batch::parse`], [`Decoder::body`] and [`Rows::open`].
    pub fn open(bytes: &Buffer, decoder: &mut Decoder) -> Result<Self, BatchError> {
        let batch = Batch::parse(bytes)?;
        #[cfg(feature = "kafka")]
        if batch.header().body_kind == super::BodyKind::Kafka {
            let columns =
                super::kafka::to_columns(&batch, super::kafka::ConversionCompression::Plain)?;
            return Self::open(&Buffer::from_slice_ref(&columns), decoder);
        }
        let (header, body) = (*batch.header(), decoder.shared_body(&batch, bytes)?);
        let layout = Layout::check(&header, &body)?;
        Ok(Self { header, body, layout })
    }

    /// Returns the batch header.
    #[must_use]
    pub const fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Returns a view of the rows without validating them again.
    #[must_use]
    pub fn rows(&self) -> Rows<'_> {
        Rows::of(self.layout, &self.body)
    }
}
