//! Encodes a result as one JSON document, for programs that also need the column names and types.
//!
//! The format is `{"columns":[{"name":…,"type":…}],"rows":[[…],…],"count":…}`. A row is an array, because two columns
//! may have the same name.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, SchemaRef};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::json::writer::make_encoder;
use pyralog_engine::{JsonEncoders, padded, tensors};
use serde_json::json;

/// Returns the name of a type, independent of its physical representation in the plan.
fn name(kind: &DataType) -> String {
    match padded::value_type(kind) {
        DataType::Utf8View | DataType::LargeUtf8 => "Utf8".to_owned(),
        kind if let Some(tensor_type) = tensors::type_of(kind) => tensor_type.to_string(),
        DataType::BinaryView | DataType::LargeBinary => "Binary".to_owned(),
        kind => without_metadata(kind).to_string(),
    }
}

fn without_metadata(kind: &DataType) -> DataType {
    let plain = |it: &FieldRef| {
        Arc::new(Field::new(it.name(), without_metadata(it.data_type()), it.is_nullable()))
    };
    match padded::value_type(kind) {
        DataType::List(element) => DataType::List(plain(element)),
        DataType::Struct(members) => DataType::Struct(members.iter().map(plain).collect()),
        other => other.clone(),
    }
}

/// An encoder for a result as a JSON document. Between batches, its text ends after a complete row.
#[derive(Debug)]
pub(super) struct Document {
    pub(super) text: Vec<u8>,
    rows: u64,
}

impl Document {
    /// Creates an encoder and writes the column list.
    pub(super) fn new(schema: &SchemaRef) -> Self {
        let columns = schema
            .fields()
            .iter()
            .map(|field| json!({ "name": field.name(), "type": name(field.data_type()) }));
        let columns: serde_json::Value = columns.collect();
        Self { text: format!("{{\"columns\":{columns},\"rows\":[").into_bytes(), rows: 0 }
    }

    pub(super) fn write(&mut self, rows: &RecordBatch) -> Result<(), ArrowError> {
        let (schema, options) = (rows.schema(), JsonEncoders::options());
        let fields = schema.fields().iter().zip(rows.columns());
        let mut columns = fields
            .map(|(field, column)| make_encoder(field, column, &options))
            .collect::<Result<Vec<_>, _>>()?;
        for row in 0..rows.num_rows() {
            self.text.extend_from_slice(if self.rows == 0 { b"\n[" } else { b",\n[" });
            for (index, column) in columns.iter_mut().enumerate() {
                self.text.extend_from_slice(if index == 0 { b"" } else { b"," });
                if column.is_null(row) {
                    self.text.extend_from_slice(b"null");
                } else {
                    column.encode(row, &mut self.text);
                }
            }
            self.text.push(b']');
            self.rows += 1;
        }
        Ok(())
    }

    pub(super) fn finish(&mut self) {
        self.text.extend_from_slice(format!("\n],\"count\":{}}}\n", self.rows).as_bytes());
    }
}
