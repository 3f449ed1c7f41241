//! The rows of a batch as Arrow columns.

use std::sync::{Arc, LazyLock};

use arrow_array::{
    ArrayRef, BinaryArray, MapArray, RecordBatch, StringArray, StructArray,
    TimestampMicrosecondArray, UInt32Array, UInt64Array,
};
use arrow_buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow_schema::{DataType, Field, Fields, Schema, SchemaRef};

use super::ArrowRows;
use crate::batch::directory::ColumnKind;
use crate::batch::layout::{BinaryKinds, HEADER_VALUES, KEYS, VALUES};
use crate::batch::{ALIGNMENT, BatchError};

const _: () = assert!(cfg!(target_endian = "little"), "Arrow buffers have native byte order");

/// The Arrow schema: `key` and `value` (nullable binary), `create_time_delta` (`u32`, microseconds after the header's
/// base create time) and `headers` (a map from string to nullable binary).
static SCHEMA: LazyLock<SchemaRef> = LazyLock::new(|| {
    Arc::new(Schema::new(vec![
        Field::new("key", DataType::Binary, true),
        Field::new("value", DataType::Binary, true),
        Field::new("create_time_delta", DataType::UInt32, false),
        Field::new("headers", DataType::Map(headers_field(), false), false),
    ]))
});

impl ArrowRows {
    /// Returns the schema of [`ArrowRows::to_record_batch`], which is the same for all batches.
    #[must_use]
    pub fn schema() -> SchemaRef {
        Arc::clone(&SCHEMA)
    }

    /// Returns the rows as Arrow columns that share the buffer. Columns that the batch does not store are filled with
    /// defaults: null keys, zero deltas and empty maps.
    ///
    /// # Errors
    /// Returns [`BatchError::Misaligned`] if the buffer is not 64-byte aligned. In that case, copy the batch into a
    /// [`crate::batch::MutableBuffer`]. [`BatchError::Arrow`] indicates a bug in this crate.
    pub fn to_record_batch(&self) -> Result<RecordBatch, BatchError> {
        let misaligned = self.body.as_ptr().addr() % ALIGNMENT;
        if misaligned != 0 {
            return Err(BatchError::Misaligned { found: misaligned });
        }
        let len = self.layout.len;
        let key = self.binary(KEYS, len)?.unwrap_or_else(|| BinaryArray::new_null(len));
        // The layout check guarantees that the value column is present.
        let value = self.binary(VALUES, len)?.ok_or(BatchError::Arrow)?;
        let deltas = match self.column(ColumnKind::CreateTimes) {
            Some(deltas) => ScalarBuffer::new(deltas, 0, len),
            None => vec![0_u32; len].into(),
        };
        let columns: Vec<ArrayRef> = vec![
            Arc::new(key),
            Arc::new(value),
            Arc::new(UInt32Array::new(deltas, None)),
            Arc::new(self.headers()?),
        ];
        RecordBatch::try_new(Self::schema(), columns).map_err(|_| BatchError::Arrow)
    }

    /// Computes the offset of each row. A batch stores per-row offsets only if its offset range has gaps.
    #[must_use]
    pub fn offsets(&self) -> UInt64Array {
        self.rows().iter().map(|row| row.offset.get()).collect::<Vec<_>>().into()
    }

    /// Computes the create time of each row from the base time and the deltas.
    #[must_use]
    pub fn create_times(&self) -> TimestampMicrosecondArray {
        self.rows().iter().map(|row| row.create_time.get()).collect::<Vec<_>>().into()
    }

    /// Returns a column as a slice of the buffer.
    fn column(&self, kind: ColumnKind) -> Option<Buffer> {
        let place = self.layout.extents.get(kind)?;
        Some(self.body.slice_with_length(place.start, place.len()))
    }

    /// Returns an offsets column that has `entries` entries.
    fn offsets_of(&self, kind: ColumnKind, entries: usize) -> Option<OffsetBuffer<i32>> {
        Some(OffsetBuffer::new(ScalarBuffer::new(self.column(kind)?, 0, entries + 1)))
    }

    /// Returns a binary column, or `None` if the batch does not store it.
    fn binary(
        &self,
        kinds: BinaryKinds,
        entries: usize,
    ) -> Result<Option<BinaryArray>, BatchError> {
        let Some(offsets) = self.offsets_of(kinds.offsets, entries) else {
            return Ok(None);
        };
        let bytes = self.column(kinds.bytes).expect("an offsets column always has a bytes column");
        let bits = self.column(kinds.validity);
        let nulls = bits.map(|bits| NullBuffer::new(BooleanBuffer::new(bits, 0, entries)));
        let array = BinaryArray::try_new(offsets, bytes, nulls);
        array.map(Some).map_err(|_| BatchError::Arrow)
    }

    /// Returns the record headers as one map per row. The maps are empty if the batch has no headers.
    fn headers(&self) -> Result<MapArray, BatchError> {
        let len = self.layout.len;
        let key_offsets = ColumnKind::HeaderKeyOffsets;
        let entries = self.layout.extents.get(key_offsets).map_or(0, |place| place.len() / 4 - 1);
        let offsets = self.offsets_of(ColumnKind::HeaderOffsets, len);
        let keys = match self.offsets_of(key_offsets, entries) {
            Some(offsets) => {
                let bytes = self
                    .column(ColumnKind::HeaderKeyBytes)
                    .expect("an offsets column always has a bytes column");
                StringArray::try_new(offsets, bytes, None).map_err(|_| BatchError::Arrow)?
            }
            None => StringArray::new_null(0),
        };
        let values = self.binary(HEADER_VALUES, entries)?;
        let values = values.unwrap_or_else(|| BinaryArray::new_null(0));
        let columns: Vec<ArrayRef> = vec![Arc::new(keys), Arc::new(values)];
        let pairs = StructArray::try_new(header_fields(), columns, None);
        let pairs = pairs.map_err(|_| BatchError::Arrow)?;
        let offsets = offsets.unwrap_or_else(|| OffsetBuffer::new_zeroed(len));
        MapArray::try_new(headers_field(), offsets, pairs, None, false)
            .map_err(|_| BatchError::Arrow)
    }
}

/// Returns the Arrow field for the entries of the `headers` map.
fn headers_field() -> Arc<Field> {
    Arc::new(Field::new("entries", DataType::Struct(header_fields()), false))
}

/// Returns the Arrow fields for the key and value of a header.
fn header_fields() -> Fields {
    let key = Field::new("keys", DataType::Utf8, false);
    Fields::from(vec![key, Field::new("values", DataType::Binary, true)])
}
