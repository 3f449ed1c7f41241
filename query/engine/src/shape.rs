//! What the records of a log are like: the columns of its table, found by looking at records.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Fields as ArrowFields, TimeUnit};
use serde::{Deserialize, Serialize};

use crate::json::{Cursor, Fields, Kind, free_name};
use crate::records::Record;

/// What the records of a log have been so far. It only widens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct RecordSchema {
    /// The fields of values that are JSON objects.
    pub(crate) fields: Fields,
    /// Whether there were values that are no objects.
    pub(crate) has_other_values: bool,
    /// Whether there were keys that are no UTF-8.
    pub(crate) binary_keys: bool,
    /// Whether there were values that are no UTF-8.
    pub(crate) binary_values: bool,
    /// Whether there were values of headers that are no UTF-8.
    pub(crate) binary_headers: bool,
}

/// Where the values of a column come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Partition,
    Offset,
    Time,
    Key,
    Headers,
    Value,
    /// A field of the value: the names that lead to it, and its kind.
    Field(Vec<String>, Kind),
}

/// A column of a table.
#[derive(Clone, Debug)]
pub(crate) struct TableColumn {
    pub(crate) source: Source,
    pub(crate) field: FieldRef,
}

/// The columns that every log has, in this order.
pub(crate) const SYSTEM: [&str; 6] =
    ["_partition", "_offset", "_time", "_key", "_headers", "value"];

fn is_text(bytes: Option<&[u8]>) -> bool {
    bytes.is_none_or(|bytes| std::str::from_utf8(bytes).is_ok())
}

impl RecordSchema {
    /// Widens the shape, so that the record fits.
    pub(crate) fn see(&mut self, record: &Record<'_>) {
        self.binary_keys |= !is_text(record.key);
        self.binary_headers |= !record.headers.iter().all(|(_, value)| is_text(value));
        let Some(value) = record.value else { return };
        self.binary_values |= !is_text(Some(value));
        let mut cursor = Cursor::new(record.document().unwrap_or(value));
        match Fields::of(&mut cursor, 0) {
            Ok(fields) if cursor.is_at_end() => self.fields.widen(fields),
            _ => self.has_other_values = true,
        }
    }

    /// Widens the shape by another one.
    pub(crate) fn widen(&mut self, other: Self) {
        self.fields.widen(other.fields);
        self.has_other_values |= other.has_other_values;
        self.binary_keys |= other.binary_keys;
        self.binary_values |= other.binary_values;
        self.binary_headers |= other.binary_headers;
    }

    /// Whether the fields say all that the values say, so that `*` can do without `value`.
    pub(crate) fn is_said_by_fields(&self) -> bool {
        !self.has_other_values && !self.fields.named.is_empty()
    }

    /// The columns of a log: those that every log has, then the fields. A field whose name is taken gets an underscore behind it.
    pub(crate) fn log_columns(&self) -> Vec<TableColumn> {
        let text = |is_binary| if is_binary { DataType::BinaryView } else { DataType::Utf8View };
        let time = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
        let system = [
            (Source::Partition, DataType::Int32, false),
            (Source::Offset, DataType::Int64, false),
            (Source::Time, time, false),
            (Source::Key, text(self.binary_keys), true),
            (Source::Headers, headers_type(self.binary_headers), true),
            (Source::Value, text(self.binary_values), true),
        ];
        let system = system.into_iter().zip(SYSTEM).map(|((source, data_type, nullable), name)| {
            TableColumn { source, field: Arc::new(Field::new(name, data_type, nullable)) }
        });
        let fields = self.fields.named.iter().map(|(name, kind)| {
            let is_taken = |free: &str| SYSTEM.contains(&free) || self.fields.has(free);
            let shown = if SYSTEM.contains(&name.as_str()) {
                free_name(&format!("{name}_"), is_taken)
            } else {
                name.clone()
            };
            let source = Source::Field(vec![name.clone()], kind.clone());
            TableColumn { source, field: kind.field(&shown) }
        });
        system.chain(fields).collect()
    }

    /// The columns of a file: its fields, and `value` for lines that have none.
    pub(crate) fn file_columns(&self) -> Vec<TableColumn> {
        let mut columns = self.log_columns().split_off(SYSTEM.len());
        for (column, (name, kind)) in columns.iter_mut().zip(&self.fields.named) {
            column.field = kind.field(name);
        }
        if !self.is_said_by_fields() {
            let name = free_name("value", |name| self.fields.has(name));
            let field = Arc::new(Field::new(name, DataType::Utf8View, true));
            columns.push(TableColumn { source: Source::Value, field });
        }
        columns
    }
}

/// The type of the headers of a record.
fn headers_type(is_binary: bool) -> DataType {
    DataType::Map(headers_entries(is_binary), false)
}

/// The entries of that type.
pub(crate) fn headers_entries(is_binary: bool) -> FieldRef {
    let value = if is_binary { DataType::Binary } else { DataType::Utf8 };
    let key = Field::new("key", DataType::Utf8, false);
    let entry = ArrowFields::from(vec![key, Field::new("value", value, true)]);
    Arc::new(Field::new("entries", DataType::Struct(entry), false))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(values: &[&str]) -> RecordSchema {
        let mut shape = RecordSchema::default();
        for value in values {
            shape.see(&Record { value: Some(value.as_bytes()), ..Record::default() });
        }
        shape
    }

    #[test]
    fn a_field_hides_no_column_of_the_log() {
        let shape = shape(&[r#"{"value":1,"value_":2,"_key":3,"a":4}"#]);
        let columns = shape.log_columns();
        let names: Vec<&str> = columns.iter().map(|column| column.field.name().as_str()).collect();
        assert_eq!(names[..6], SYSTEM);
        assert_eq!(names[6..], ["value__", "value_", "_key_", "a"]);
        assert_eq!(columns[6].source, Source::Field(vec!["value".into()], Kind::Small));
    }

    #[test]
    fn fields_say_all_only_of_objects() {
        assert!(shape(&["{\"a\":1}", " {\"b\":2}\n"]).is_said_by_fields());
        for other in ["text", "", "[1]", "{\"a\":1} x", "{\"a\":"] {
            assert!(!shape(&["{\"a\":1}", other]).is_said_by_fields(), "{other}");
        }
    }

    #[test]
    fn what_is_no_text_is_binary() {
        let seen = Record { key: Some(b"\xff"), value: Some(b"a"), ..Record::default() };
        let mut shape = RecordSchema::default();
        shape.see(&seen);
        let columns = shape.log_columns();
        assert_eq!(*columns[3].field.data_type(), DataType::BinaryView);
        assert_eq!(*columns[5].field.data_type(), DataType::Utf8View);
    }
}
