//! The inferred schema of the records of a log or file, and the table columns that follow from it.

use std::sync::Arc;

use datafusion::arrow::datatypes::FieldRef;
use pyralog_values::Type;
use serde::{Deserialize, Serialize};

use crate::json::{Kind, Layouts, ObservedFields, free_name, is_malformed_object};
use crate::records::Record;

/// The columns that every log has, in order.
pub(crate) const SYSTEM: [&str; 6] =
    ["_partition", "_offset", "_time", "_key", "_headers", "value"];

/// The types that some records have had. It only widens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct RecordSchema {
    /// The fields of the values that are JSON objects.
    pub(crate) fields: ObservedFields,
    /// Whether a value has content that no field represents.
    pub(crate) has_other_values: bool,
    /// Whether a value starts like a JSON object, but is not one. Only the fields before the error are read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_malformed_values: bool,
    /// Whether a key is not UTF-8.
    binary_keys: bool,
    /// Whether a value is not UTF-8.
    binary_values: bool,
    /// Whether a header value is not UTF-8.
    binary_headers: bool,
}

/// The part of a record from which a column is read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Source {
    Partition,
    Offset,
    Time,
    Key,
    Headers,
    Value,
    /// A field of the value, with its path and its type.
    Field(Vec<String>, Kind),
}

#[derive(Clone, Debug)]
pub(crate) struct TableColumn {
    pub(crate) source: Source,
    pub(crate) field: FieldRef,
}

fn is_text(bytes: Option<&[u8]>) -> bool {
    bytes.is_none_or(|bytes| bytes.is_ascii() || std::str::from_utf8(bytes).is_ok())
}

impl RecordSchema {
    /// Widens the schema so that it holds `record`. `layouts` must not have been used with another schema.
    pub(crate) fn observe(&mut self, record: &Record<'_>, layouts: &mut Layouts) {
        self.binary_keys |= !is_text(record.key);
        self.binary_headers |= !record.headers.iter().all(|(_, value)| is_text(value));
        self.binary_values |= !is_text(record.value);
        if let Some(document) = record.document()
            && !layouts.observe_record(&mut self.fields, document)
        {
            self.has_other_values = true;
            self.has_malformed_values = self.has_malformed_values || is_malformed_object(document);
        }
    }

    /// Widens the schema so that it holds the records of `other`.
    pub(crate) fn widen(&mut self, other: Self) {
        self.has_other_values |= other.has_other_values | !self.fields.widen_records(other.fields);
        self.fields.enforce_size_limit();
        self.has_malformed_values |= other.has_malformed_values;
        self.binary_keys |= other.binary_keys;
        self.binary_values |= other.binary_values;
        self.binary_headers |= other.binary_headers;
    }

    /// Returns whether the fields represent the whole content of every value, so that `*` can omit `value`.
    pub(crate) fn fields_cover_values(&self) -> bool {
        !self.has_other_values && self.fields.names().next().is_some()
    }

    /// Returns the columns of a log: the system columns, and then the fields. A field with the name of a system column gets a trailing
    /// underscore.
    pub(crate) fn log_columns(&self) -> Vec<TableColumn> {
        self.structured_columns(&|_| false)
    }

    /// Works like [`Self::log_columns`]. See [`ObservedFields::types`] for `is_structured`.
    pub(crate) fn structured_columns(
        &self,
        is_structured: &dyn Fn(&str) -> bool,
    ) -> Vec<TableColumn> {
        let fields = self.fields.types(is_structured);
        let text = |is_binary| if is_binary { Type::Bytea } else { Type::Text };
        let system = [
            (Source::Partition, Type::Integer, false),
            (Source::Offset, Type::BigInt, false),
            (Source::Time, Type::TimestampTz, false),
            (Source::Key, text(self.binary_keys), true),
            (Source::Headers, Type::Map(Arc::new(text(self.binary_headers))), true),
            (Source::Value, text(self.binary_values), true),
        ];
        let system = system.into_iter().zip(SYSTEM).map(|((source, sql_type, nullable), name)| {
            TableColumn { source, field: sql_type.field(name).with_nullable(nullable).into() }
        });
        let is_taken = |name: &str| SYSTEM.contains(&name) || fields.get(name).is_some();
        let columns = fields.named.iter().map(|(name, kind)| {
            let free = SYSTEM.contains(&name.as_str()).then(|| free_name(name, is_taken));
            field_column(name, kind, free.as_ref().unwrap_or(name))
        });
        system.chain(columns).collect()
    }

    /// Returns the columns of a file: the fields, and `value` if they do not cover every record.
    pub(crate) fn file_columns(&self) -> Vec<TableColumn> {
        let fields = self.fields.types(&|_| false);
        let mut columns: Vec<_> =
            fields.named.iter().map(|(name, kind)| field_column(name, kind, name)).collect();
        if !self.fields_cover_values() {
            let name = free_name("value", |name| fields.get(name).is_some());
            let field = Arc::new(Type::Text.field(&name));
            columns.push(TableColumn { source: Source::Value, field });
        }
        columns
    }
}

fn field_column(field: &str, kind: &Kind, column: &str) -> TableColumn {
    let source = Source::Field(vec![field.to_owned()], kind.clone());
    TableColumn { source, field: kind.field(column) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{COLUMNS_MAX, FIELDS_MAX, SCHEMA_FIELDS_MAX};

    fn schema<'v>(values: impl IntoIterator<Item = &'v str>) -> RecordSchema {
        let mut all = RecordSchema::default();
        for value in values {
            let mut one = RecordSchema::default();
            one.observe(
                &Record { value: Some(value.as_bytes()), ..Record::default() },
                &mut Layouts::default(),
            );
            all.widen(one);
        }
        all
    }

    fn object(fields: usize, value: &str) -> String {
        let fields: Vec<_> = (0..fields).map(|number| format!("\"{number}\":{value}")).collect();
        format!("{{{}}}", fields.join(","))
    }

    #[test]
    fn a_field_hides_no_system_column() {
        let schema = schema([r#"{"value":1,"value_":2,"_key":3,"a":4}"#]);
        let columns = schema.log_columns();
        let names: Vec<&str> = columns.iter().map(|column| column.field.name().as_str()).collect();
        assert_eq!(names[..6], SYSTEM);
        assert_eq!(names[6..], ["value__", "value_", "_key_", "a"]);
        assert_eq!(columns[6].source, Source::Field(vec!["value".into()], Kind::Small));
    }

    #[test]
    fn fields_cover_only_complete_objects() {
        assert!(schema(["{\"a\":1}", " {\"b\":2}\n"]).fields_cover_values());
        let wide = object(COLUMNS_MAX + 1, "1");
        for other in ["text", "", "[1]", "{\"a\":1} x", "{\"a\":", &wide] {
            assert!(!schema(["{\"a\":1}", other]).fields_cover_values(), "{other}");
        }
    }

    #[test]
    fn the_largest_fields_become_text_in_an_oversized_schema() {
        let record = object(SCHEMA_FIELDS_MAX / FIELDS_MAX, &object(FIELDS_MAX, "1"));
        let fields = schema([&*record]).fields.types(&|_| true).named;
        assert_eq!(fields.iter().filter(|(_, kind)| *kind == Kind::Mixed).count(), 1);
    }

    #[test]
    fn bytes_that_are_not_utf8_are_binary() {
        let mut schema = RecordSchema::default();
        schema.observe(
            &Record { key: Some(b"\xff"), value: Some(b"a"), ..Record::default() },
            &mut Layouts::default(),
        );
        let columns = schema.log_columns();
        assert_eq!(*columns[3].field.data_type(), Type::Bytea.arrow());
        assert_eq!(*columns[5].field.data_type(), Type::Text.arrow());
    }
}
