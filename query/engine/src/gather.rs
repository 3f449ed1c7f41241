//! Converts records into Arrow record batches.

use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, BinaryBuilder, Int32Builder, Int64Builder, MapBuilder, MapFieldNames, RecordBatch,
    RecordBatchOptions, StringViewBuilder, TimestampMicrosecondBuilder,
};
use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::arrow::error::ArrowError;
use pyralog_values::Type;

use crate::json::Reader;
use crate::records::Record;
use crate::schema::{Source, TableColumn};

/// A builder that collects records into a batch.
#[derive(Debug)]
pub(crate) struct BatchBuilder {
    schema: SchemaRef,
    slots: Vec<Slot>,
    /// The reader for the JSON fields of record values. It reads each field once, even if several slots use it.
    fields: Reader,
    rows: usize,
    bytes: usize,
}

/// The builder or source of one column of the batch.
#[derive(Debug)]
enum Slot {
    Partition(Int32Builder),
    Offset(Int64Builder),
    Time(TimestampMicrosecondBuilder),
    Text(Part, StringViewBuilder),
    Binary(Part, BinaryBuilder),
    TextHeaders(MapBuilder<StringViewBuilder, StringViewBuilder>),
    BinaryHeaders(MapBuilder<StringViewBuilder, BinaryBuilder>),
    /// The index of a column of the JSON reader.
    Field(usize),
}

/// The key or the value of a record.
#[derive(Clone, Copy, Debug)]
enum Part {
    Key,
    Value,
}

impl Part {
    fn of<'a>(self, record: &Record<'a>) -> Option<&'a [u8]> {
        match self {
            Self::Key => record.key,
            Self::Value => record.value,
        }
    }
}

/// Returns the field names of the map type of `_headers`.
fn entry_names() -> MapFieldNames {
    MapFieldNames { entry: "entries".into(), key: "key".into(), value: "value".into() }
}

impl BatchBuilder {
    /// Creates a builder for `columns`, whose names are those in `schema`.
    pub(crate) fn new(schema: SchemaRef, columns: &[TableColumn]) -> Self {
        let mut fields = Vec::new();
        let slot = |column: &TableColumn| match &column.source {
            Source::Partition => Slot::Partition(Int32Builder::new()),
            Source::Offset => Slot::Offset(Int64Builder::new()),
            Source::Time => {
                let times = TimestampMicrosecondBuilder::new();
                Slot::Time(times.with_data_type(column.field.data_type().clone()))
            }
            Source::Key => bytes(Part::Key, column.field.data_type()),
            Source::Value => bytes(Part::Value, column.field.data_type()),
            Source::Headers
                if *column.field.data_type() == Type::Map(Arc::new(Type::Bytea)).arrow() =>
            {
                Slot::BinaryHeaders(MapBuilder::new(
                    Some(entry_names()),
                    StringViewBuilder::new(),
                    BinaryBuilder::new(),
                ))
            }
            Source::Headers => Slot::TextHeaders(MapBuilder::new(
                Some(entry_names()),
                StringViewBuilder::new(),
                StringViewBuilder::new(),
            )),
            Source::Field(path, kind) => {
                let known = fields.iter().position(|it: &(_, _)| (&it.0, &it.1) == (path, kind));
                Slot::Field(known.unwrap_or_else(|| {
                    fields.push((path.clone(), kind.clone()));
                    fields.len() - 1
                }))
            }
        };
        let slots = columns.iter().map(slot).collect();
        let fields = Reader::new(&fields);
        Self { schema, slots, fields, rows: 0, bytes: 0 }
    }

    /// Adds a record. Returns `false` if the record does not fit the schema, in which case the batch must be discarded.
    pub(crate) fn push(&mut self, record: &Record<'_>) -> bool {
        self.rows += 1;
        self.bytes += record.document().map_or(0, <[u8]>::len) + record.key.map_or(0, <[u8]>::len);
        self.slots.iter_mut().all(|slot| slot.push(record)) && self.fields.push(record.document())
    }

    /// Returns the number of records in the batch.
    pub(crate) fn rows(&self) -> usize {
        self.rows
    }

    /// Returns the total size of the keys and values of the records in the batch.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the batch and resets the builder.
    pub(crate) fn finish(&mut self) -> Result<RecordBatch, ArrowError> {
        let fields = self.fields.finish();
        let columns = self.slots.iter_mut().map(|slot| slot.finish(&fields)).collect();
        let rows = RecordBatchOptions::new().with_row_count(Some(std::mem::take(&mut self.rows)));
        self.bytes = 0;
        RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &rows)
    }
}

fn bytes(part: Part, data_type: &DataType) -> Slot {
    match data_type {
        DataType::Binary => Slot::Binary(part, BinaryBuilder::new()),
        _ => Slot::Text(part, StringViewBuilder::new()),
    }
}

impl Slot {
    /// Appends this column's value for a record. Returns `false` if a string column gets invalid UTF-8.
    fn push(&mut self, record: &Record<'_>) -> bool {
        match self {
            Self::Partition(numbers) => numbers.append_value(record.partition),
            Self::Offset(numbers) => numbers.append_value(record.offset),
            Self::Time(times) => times.append_value(record.time),
            Self::Text(part, texts) => match part.of(record).map(std::str::from_utf8) {
                Some(Ok(text)) => texts.append_value(text),
                Some(Err(_)) => return false,
                None => texts.append_null(),
            },
            Self::Binary(part, texts) => texts.append_option(part.of(record)),
            Self::TextHeaders(headers) => {
                for (key, value) in record.headers.iter() {
                    let Ok(value) = value.map(std::str::from_utf8).transpose() else {
                        return false;
                    };
                    headers.keys().append_value(key);
                    headers.values().append_option(value);
                }
                return headers.append(!record.headers.is_empty()).is_ok();
            }
            Self::BinaryHeaders(headers) => {
                for (key, value) in record.headers.iter() {
                    headers.keys().append_value(key);
                    headers.values().append_option(value);
                }
                return headers.append(!record.headers.is_empty()).is_ok();
            }
            Self::Field(_) => {}
        }
        true
    }

    fn finish(&mut self, fields: &[ArrayRef]) -> ArrayRef {
        match self {
            Self::Partition(numbers) => Arc::new(numbers.finish()),
            Self::Offset(numbers) => Arc::new(numbers.finish()),
            Self::Time(times) => Arc::new(times.finish()),
            Self::Text(_, texts) => Arc::new(texts.finish()),
            Self::Binary(_, texts) => Arc::new(texts.finish()),
            Self::TextHeaders(headers) => Arc::new(headers.finish()),
            Self::BinaryHeaders(headers) => Arc::new(headers.finish()),
            Self::Field(index) => Arc::clone(&fields[*index]),
        }
    }
}
