//! The arguments of JSON functions, and their conversion to JSON.

use std::borrow::Cow;

use datafusion::arrow::array::{Array, AsArray as _};
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};
use pyralog_documents::Jsonb;
use serde_json::Value;

use super::{JSONB, is_json, rejected};
use crate::array_literal;
use crate::error::{Result, arrow, fail, unsupported};

const FORMATS: FormatOptions<'static> =
    FormatOptions::new().with_timestamp_tz_format(Some("%Y-%m-%dT%H:%M:%S%.f%:z"));

/// A value of any SQL type.
pub(super) enum Argument<'a> {
    Null,
    Text(Cow<'a, str>),
    Integer(String),
    /// A value that is its own JSON text.
    Json(Cow<'a, str>),
    List(Vec<Self>),
    Row(Vec<(&'a str, Self)>),
}

impl<'a> Argument<'a> {
    pub(super) fn read(field: &Field, array: &'a dyn Array, row: usize) -> Result<Self> {
        let shown = || {
            let formatter = ArrayFormatter::try_new(array, &FORMATS).map_err(arrow)?;
            formatter.value(row).try_to_string().map_err(arrow)
        };
        Ok(match array.data_type() {
            kind if kind.is_null() || array.is_null(row) => Self::Null,
            &JSONB => Self::Json(array.as_string::<i64>().value(row).into()),
            DataType::Utf8 if is_json(field) => {
                Self::Json(array.as_string::<i32>().value(row).into())
            }
            DataType::Utf8 if let Some(length) = crate::padded_length(field) => {
                Self::Text(crate::pad(array.as_string::<i32>().value(row), length).into())
            }
            DataType::Utf8 => Self::Text(array.as_string::<i32>().value(row).into()),
            DataType::Utf8View => Self::Text(array.as_string_view().value(row).into()),
            DataType::List(element) => {
                let lists = array.as_list::<i32>();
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
            DataType::Boolean => Self::Json(shown()?.into()),
            DataType::Date32 => Self::Text(shown()?.into()),
            DataType::Timestamp(..) | DataType::Time64(_) => {
                Self::Text(without_trailing_zeros(shown()?).into())
            }
            kind if kind.is_integer() => Self::Integer(shown()?),
            kind if crate::is_plain_numeric(kind) => {
                Self::Json(shown()?.trim_end_matches('0').trim_end_matches('.').to_owned().into())
            }
            kind if kind.is_decimal() => Self::Json(shown()?.into()),
            kind if kind.is_floating() => match &*shown()? {
                special @ ("NaN" | "inf" | "-inf") => {
                    Self::Text(special.replace("inf", "Infinity").into())
                }
                number => Self::Json(number.strip_suffix(".0").unwrap_or(number).to_owned().into()),
            },
            kind if kind.is_binary() => Self::Text(format!("\\x{}", shown()?).into()),
            other => {
                return Err(unsupported(format!("a value of type {other} in a JSON function")));
            }
        })
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    pub(super) fn text(&self) -> Result<&str> {
        match self {
            Self::Text(text) | Self::Json(text) => Ok(text),
            Self::Integer(text) => Ok(text),
            _ => Err(fail("22023", "a JSON key must be text, and not null")),
        }
    }

    /// Returns the text of a document. The fields of a log can be lists and structs.
    pub(super) fn document(&self) -> Result<Cow<'_, str>> {
        match self {
            Self::Json(text) => Ok(text.as_ref().into()),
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

/// Shortens the fraction of the seconds in a time.
fn without_trailing_zeros(time: String) -> String {
    let Some((before, after)) = time.split_once('.') else { return time };
    let (fraction, zone) = after.split_at(after.find(['+', '-']).unwrap_or(after.len()));
    format!("{before}.{}{zone}", fraction.trim_end_matches('0'))
}
