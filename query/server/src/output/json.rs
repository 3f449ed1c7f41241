//! Encodes a result as a JSON object for each row, or as one document that also has the column names and types.
//!
//! A document is `{"columns":[{"name":…,"type":…}],"rows":[[…],…],"count":…}`. Its rows are arrays, because two columns may
//! have the same name.

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Schema};
use pyralog_engine::failure::Failure;
use pyralog_engine::with_unique_names;
use pyralog_values::{Environment, Type, foreign};
use serde_json::{Value, json};

use super::columns::Columns;

/// An encoder for a result as JSON. Between batches, its text ends after a complete row.
#[derive(Debug)]
pub(super) struct Json {
    pub(super) text: Vec<u8>,
    columns: Columns,
    /// The text before each value of a row.
    prefixes: Vec<String>,
    /// The number of rows so far, if the result is one document.
    count: Option<u64>,
}

impl Json {
    /// Creates an encoder for an object on each line.
    pub(super) fn lines(schema: &Schema) -> Self {
        let unique = with_unique_names(schema);
        let prefixes = unique.fields().iter().enumerate().map(|(index, field)| {
            format!("{}{}:", if index == 0 { "" } else { "," }, json!(field.name()))
        });
        Self {
            text: Vec::new(),
            columns: Columns::of(schema),
            prefixes: prefixes.collect(),
            count: None,
        }
    }

    /// Creates an encoder for a document, and writes the column list.
    pub(super) fn document(schema: &Schema) -> Self {
        let columns = Columns::of(schema);
        let described = schema.fields().iter().map(
            |field| json!({ "name": field.name(), "type": type_name(field, &columns.environment) }),
        );
        let text =
            format!("{{\"columns\":{},\"rows\":[", described.collect::<Value>()).into_bytes();
        let prefixes = (0..columns.types.len()).map(|index| ",".repeat(index.min(1))).collect();
        Self { text, columns, prefixes, count: Some(0) }
    }

    pub(super) fn write(&mut self, rows: &RecordBatch) -> Result<(), Failure> {
        let mut line = String::new();
        self.columns.for_each_row(rows, |values| {
            let (start, end) = match self.count {
                None => ("{", "}\n"),
                Some(0) => ("\n[", "]"),
                Some(_) => (",\n[", "]"),
            };
            self.count = self.count.map(|it| it + 1);
            start.clone_into(&mut line);
            for (index, value) in values.iter().enumerate() {
                line.push_str(&self.prefixes[index]);
                self.columns.write_json(index, value, &mut line);
            }
            line.push_str(end);
            self.text.extend_from_slice(line.as_bytes());
            Ok(())
        })
    }

    pub(super) fn finish(&mut self) {
        if let Some(count) = self.count {
            self.text.extend_from_slice(format!("\n],\"count\":{count}}}\n").as_bytes());
        }
    }
}

/// Returns the name of a tensor type, or else that of the Arrow type which the column has in the format `arrow`.
fn type_name(field: &Field, environment: &Environment) -> String {
    if let Type::Tensor(it) = Type::of_field(field) {
        return it.to_string();
    }
    // A column that Arrow cannot hold still has a form in JSON.
    without_metadata(
        foreign::export_field(field, environment).as_ref().unwrap_or(field).data_type(),
    )
    .to_string()
}

fn without_metadata(data_type: &DataType) -> DataType {
    let plain = |it: &FieldRef| {
        Arc::new(Field::new(it.name(), without_metadata(it.data_type()), it.is_nullable()))
    };
    match data_type {
        DataType::List(element) => DataType::List(plain(element)),
        DataType::Struct(members) => DataType::Struct(members.iter().map(plain).collect()),
        other => other.clone(),
    }
}
