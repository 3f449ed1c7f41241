//! Rows together with the buffer that the batch was read into, and as Arrow columns that share it.
//!
//! The safe route to sharing: bytes are received into an Arrow buffer ([`super::MutableBuffer`], 64-byte
//! aligned, frozen into a [`Buffer`]), and columns are slices of it. Arrow's validating constructors
//! check once more what the layout checked. The columns need the feature `arrow`.

#[cfg(feature = "arrow")]
mod columns;

use arrow_buffer::Buffer;

use super::layout::Layout;
use super::{Batch, BatchError, BatchHeader, Decoder, Rows};

/// The rows of a batch together with the buffer they lie in.
///
/// Invariant: as [`Rows`]. Cloning shares the buffer.
#[derive(Clone, Debug)]
pub struct ArrowRows {
    header: BatchHeader,
    body: Buffer,
    layout: Layout,
}

impl ArrowRows {
    /// Opens the batch that `bytes` is, whole, and checks it as [`Rows::open`] does. Without a codec
    /// the rows share `bytes`; otherwise the body is decompressed into a buffer of its own. Checksums
    /// are the caller's matter.
    ///
    /// # Errors
    /// As [`Batch::parse`], [`Decoder::body`] and [`Rows::open`].
    pub fn open(bytes: &Buffer, decoder: &mut Decoder) -> Result<Self, BatchError> {
        let batch = Batch::parse(bytes)?;
        #[cfg(feature = "kafka")]
        if batch.header().body_kind == super::BodyKind::Kafka {
            let columns = super::kafka::to_columns(&batch, super::kafka::Packing::Plain)?;
            return Self::open(&Buffer::from_slice_ref(&columns), decoder);
        }
        let (header, body) = (*batch.header(), decoder.shared_body(&batch, bytes)?);
        let layout = Layout::check(&header, &body)?;
        Ok(Self { header, body, layout })
    }

    /// The header of the batch.
    #[must_use]
    pub const fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The rows, without checking them again.
    #[must_use]
    pub fn rows(&self) -> Rows<'_> {
        Rows::of(self.layout, &self.body)
    }
}
