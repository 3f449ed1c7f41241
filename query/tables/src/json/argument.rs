//! The arguments of JSON functions, and their conversion to JSON.

use std::borrow::Cow;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray as _};
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::arrow::util::display::array_value_to_string;
use pyralog_documents::Jsonb;
use pyralog_engine::{
    classified_items, is_mixed, json_of_text, mixed_document, nested_json, padded, tensors,
};
use serde_json::Value;

use super::{JSONB, is_json, rejected};
use crate::array_literal;
use crate::column_type::ColumnType;
use crate::error::{Result, arrow, fail};

/// A value of any SQL type.
pub(super) enum Argument<'a> {
    Null,
    Text(Cow<'a, str>),
    /// A mixed value that is converted to a JSON string, and that need not be a valid document.
    Mixed(&'a str),
    Integer(String),
    /// A value that is its own JSON text.
    Json(Cow<'a, str>),
    List(Vec<Self>),
    Row(Vec<(&'a str, Self)>),
}

impl<'a> Argument<'a> {
    pub(super) fn read(field: &Field, array: &'a dyn Array, row: usize) -> Result<Self> {
        Ok(match array.data_type() {
            kind if kind.is_null() || array.is_null(row) => Self::Null,
            &JSONB => Self::Json(array.as_string::<i64>().value(row).into()),
            DataType::Utf8 if is_json(field) => {
                Self::Json(array.as_string::<i32>().value(row).into())
            }
            // pgvector has no cast to JSON, so `PostgreSQL` uses the text of a vector.
            kind if let Some(tensor_type) = tensors::type_of(kind) => {
                let texts = ColumnType::Text.convert(&array.slice(row, 1), &Arc::default())?;
                let text = texts.as_string::<i32>().value(0).to_owned().into();
                if tensor_type.is_vector() { Self::Text(text) } else { Self::Json(text) }
            }
            kind if (padded::is_padded(kind) || padded::char_length(field).is_some())
                && let Some(texts) = padded::texts(field, &array.slice(row, 1)) =>
            {
                let text = texts.value(0).to_owned().into();
                if padded::value_type(kind).is_string() {
                    Self::Text(text)
                } else {
                    Self::Json(text)
                }
            }
            DataType::Utf8 => Self::of_text(field, array.as_string::<i32>().value(row)),
            DataType::Utf8View => Self::of_text(field, array.as_string_view().value(row)),
            DataType::List(element) => {
                let (lists, element) = (array.as_list::<i32>(), &classified_items(field, element));
                let bound = |row: usize| lists.value_offsets()[row].cast_unsigned() as usize;
                let read = |at| Self::read(element, &**lists.values(), at);
                Self::List((bound(row)..bound(row + 1)).map(read).collect::<Result<_>>()?)
            }
            DataType::Struct(fields) => {
                let members = fields.iter().zip(array.as_struct().columns());
                let members = members
                    .map(|(it, values)| Ok((it.name().as_str(), Self::read(it, &**values, row)?)));
                Self::Row(members.collect::<Result<_>>()?)
            }
            kind if kind.is_nested() => {
                let texts = nested_json(field, &array.slice(row, 1)).map_err(arrow)?;
                Self::Json(texts.value(0).to_owned().into())
            }
            kind if kind.is_integer() => {
                Self::Integer(array_value_to_string(array, row).map_err(arrow)?)
            }
            _ => Self::scalar(&array.slice(row, 1))?,
        })
    }

    fn of_text(field: &Field, text: &'a str) -> Self {
        match json_of_text(field, text) {
            Some(json) => Self::Json(json),
            None if is_mixed(field) => Self::Mixed(text),
            None => Self::Text(text.into()),
        }
    }

    /// Converts a value to the text of its type. JSON has no NaN or infinity, and its timestamps follow ISO 8601.
    fn scalar(value: &ArrayRef) -> Result<Self> {
        let zone = match value.data_type() {
            DataType::Timestamp(_, Some(zone)) => Arc::clone(zone),
            _ => Arc::from("UTC"),
        };
        let from = ColumnType::of_values(value.data_type())?;
        let text = ColumnType::Text.convert(value, &zone)?.as_string::<i32>().value(0).to_owned();
        Ok(match from {
            ColumnType::Boolean => Self::Json(text.into()),
            _ if from.is_number() && text.ends_with(|it: char| it.is_ascii_digit()) => {
                Self::Json(text.into())
            }
            ColumnType::Timestamp | ColumnType::TimestampTz => {
                let has_only_hours = text.rsplit(['+', '-']).next().is_some_and(|it| it.len() == 2);
                let minutes = if has_only_hours { ":00" } else { "" };
                Self::Text((text.replace(' ', "T") + minutes).into())
            }
            _ => Self::Text(text.into()),
        })
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    pub(super) fn text(&self) -> Result<&str> {
        match self {
            Self::Text(text) | Self::Json(text) => Ok(text),
            Self::Mixed(text) => Ok(text),
            Self::Integer(text) => Ok(text),
            _ => Err(fail("22023", "a JSON key must be text, and not null")),
        }
    }

    /// Returns the text of a document. The fields of a log can be lists and structs.
    pub(super) fn document(&self) -> Result<Cow<'_, str>> {
        match self {
            Self::Json(text) => Ok(text.as_ref().into()),
            Self::Mixed(text) => Ok(mixed_document(text)),
            Self::Text(text) => {
                pyralog_documents::check_json(text).map(|()| text.as_ref().into()).map_err(rejected)
            }
            other => Ok(other.to_json().into()),
        }
    }

    pub(super) fn parse(&self) -> Result<Jsonb> {
        Jsonb::parse(&self.document()?).map_err(rejected)
    }

    /// Returns the elements of a list or of an array literal.
    pub(super) fn texts(&self) -> Result<Vec<Option<String>>> {
        let Self::List(items) = self else { return array_literal::elements(self.text()?) };
        items
            .iter()
            .map(|it| (!it.is_null()).then(|| it.text().map(str::to_owned)).transpose())
            .collect()
    }

    pub(super) fn to_json(&self) -> String {
        match self {
            Self::Null => "null".to_owned(),
            Self::Text(text) => quoted(text),
            Self::Mixed(text) => quoted(text),
            Self::Integer(text) => text.clone(),
            Self::Json(text) => text.to_string(),
            Self::List(items) => {
                format!("[{}]", items.iter().map(Self::to_json).collect::<Vec<_>>().join(","))
            }
            Self::Row(members) => {
                let members =
                    members.iter().map(|(key, it)| format!("{}:{}", quoted(key), it.to_json()));
                format!("{{{}}}", members.collect::<Vec<_>>().join(","))
            }
        }
    }
}

pub(super) fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}
