//! Translates a query in any language, with its typed values, into an SQL statement with parameters.

use std::collections::BTreeMap;

use datafusion::common::ScalarValue;
use pyralog_engine::failure::Failure;
use pyralog_engine::prql;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::encoding::Base64;
use super::fault::{Fault, FaultKind};

/// The digits of a `Decimal128`.
const DECIMAL_DIGITS_MAX: u8 = 38;

/// The language of a query.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Language {
    #[default]
    Sql,
    Prql,
    Cypher,
    Sparql,
    SparqlUpdate,
    Batuta,
}

/// A query as the client has sent it.
pub(super) struct Source {
    pub(super) language: Language,
    pub(super) text: String,
    pub(super) graph: Option<String>,
    pub(super) args: Vec<Box<RawValue>>,
    pub(super) params: BTreeMap<String, Box<RawValue>>,
}

/// A value that JSON cannot represent exactly.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum TypedValue {
    Int(String),
    Float(String),
    Decimal(String),
    Bytes(Base64),
    Timestamp(String),
    Json(Box<RawValue>),
}

impl Source {
    /// Returns the SQL text and the values of its placeholders.
    pub(super) fn into_sql(self) -> Result<(String, Vec<ScalarValue>), Fault> {
        let Self { language, text, graph, args, params } = self;
        let has_args = matches!(language, Language::Sql | Language::Prql);
        if !has_args && !args.is_empty() || language != Language::Cypher && !params.is_empty() {
            return Err(Fault::invalid("only SQL and PRQL have args, and only Cypher has params"));
        }
        let mut values = args.iter().map(|it| scalar(it)).collect::<Result<Vec<_>, _>>()?;
        let literal = || quoted(&text, '\'');
        let sql = match (language, graph.map(|name| quoted(&name, '"'))) {
            (Language::Sql, None) => text,
            (Language::Prql, None) => prql::compile(&text)?,
            (Language::Batuta, None) => format!("BATUTA {}", literal()),
            (Language::Sparql, Some(store)) => {
                format!("SELECT * FROM SPARQL({store}, {})", literal())
            }
            (Language::SparqlUpdate, Some(store)) => format!("SPARQL {store} {}", literal()),
            (Language::Cypher, Some(graph)) => {
                format!("CYPHER {graph} {}{}", literal(), using_clause(&params, &mut values)?)
            }
            _ => {
                return Err(Fault::invalid(
                    "Cypher and SPARQL need graph, and the other languages have none",
                ));
            }
        };
        Ok((sql, values))
    }
}

/// Returns the clause that passes named parameters to a Cypher query, and adds their values.
fn using_clause(
    params: &BTreeMap<String, Box<RawValue>>,
    values: &mut Vec<ScalarValue>,
) -> Result<String, Fault> {
    let mut items = Vec::new();
    for (name, value) in params {
        values.push(scalar(value)?);
        let is_json = matches!(serde_json::from_str(value.get()), Ok(TypedValue::Json(_)));
        let cast = if is_json { "::jsonb" } else { "" };
        items.push(format!("{} => ${}{cast}", quoted(name, '"'), values.len()));
    }
    Ok(if items.is_empty() { String::new() } else { format!(" USING {}", items.join(", ")) })
}

/// Returns an SQL string or identifier.
fn quoted(text: &str, quote: char) -> String {
    format!("{quote}{}{quote}", text.replace(quote, &format!("{quote}{quote}")))
}

fn scalar(value: &RawValue) -> Result<ScalarValue, Fault> {
    let text = value.get();
    let scalar = match text.as_bytes() {
        b"null" => Some(ScalarValue::Null),
        b"true" | b"false" => Some((text == "true").into()),
        [b'"', ..] => serde_json::from_str::<String>(text).ok().map(Into::into),
        [b'{' | b'[', ..] => serde_json::from_str(text).ok().and_then(typed),
        _ if text.contains(['.', 'e', 'E']) => text.parse::<f64>().ok().map(Into::into),
        _ => integer(text),
    };
    scalar.ok_or_else(|| {
        let hint = "pass a JSON scalar, or an object with one of int, float, decimal, bytes, timestamp and json";
        let fault = Fault::from(Failure::usage(format!("invalid value {text:.100}")).hint(hint));
        fault.with_kind(FaultKind::Invalid)
    })
}

fn typed(value: TypedValue) -> Option<ScalarValue> {
    Some(match value {
        TypedValue::Int(digits) => integer(&digits)?,
        TypedValue::Float(text) => text.parse::<f64>().ok()?.into(),
        TypedValue::Decimal(text) => decimal(&text)?,
        TypedValue::Bytes(bytes) => ScalarValue::Binary(Some(bytes.0)),
        TypedValue::Timestamp(digits) => {
            ScalarValue::TimestampMicrosecond(Some(digits.parse().ok()?), Some("+00:00".into()))
        }
        TypedValue::Json(json) => json.get().into(),
    })
}

/// Parses an integer into the first of `bigint`, its unsigned form and `numeric` that can hold it.
fn integer(digits: &str) -> Option<ScalarValue> {
    let wide = || decimal(digits).filter(|_| !digits.contains('.'));
    let unsigned = || digits.parse::<u64>().ok().map(Into::into);
    digits.parse::<i64>().ok().map(Into::into).or_else(unsigned).or_else(wide)
}

/// Parses a number without an exponent, and keeps its scale.
fn decimal(text: &str) -> Option<ScalarValue> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let unscaled: i128 = format!("{whole}{fraction}").parse().ok()?;
    let digits = unscaled.unsigned_abs().to_string().len().max(fraction.len());
    let precision = u8::try_from(digits).ok().filter(|it| *it <= DECIMAL_DIGITS_MAX)?;
    let scale = i8::try_from(fraction.len()).ok().filter(|_| !fraction.starts_with(['+', '-']))?;
    Some(ScalarValue::Decimal128(Some(unscaled), precision, scale))
}
