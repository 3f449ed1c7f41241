//! Translates a query in any language, with its typed values, into an SQL statement with parameters.

use std::collections::BTreeMap;

use pyralog_engine::failure::Failure;
use pyralog_engine::prql;
use pyralog_sql::Parameter;
use pyralog_values::{Environment, Type, text};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::encoding::Base64;
use super::fault::{Fault, FaultKind};
use crate::arguments;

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
    pub(super) fn into_sql(self) -> Result<(String, Vec<Parameter>), Fault> {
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
    values: &mut Vec<Parameter>,
) -> Result<String, Fault> {
    let mut items = Vec::new();
    for (name, value) in params {
        values.push(scalar(value)?);
        items.push(format!("{} => ${}", quoted(name, '"'), values.len()));
    }
    Ok(if items.is_empty() { String::new() } else { format!(" USING {}", items.join(", ")) })
}

/// Returns an SQL string or identifier.
fn quoted(text: &str, quote: char) -> String {
    format!("{quote}{}{quote}", text.replace(quote, &format!("{quote}{quote}")))
}

fn scalar(value: &RawValue) -> Result<Parameter, Fault> {
    let text = value.get();
    let scalar = match text.as_bytes() {
        [b'{' | b'[', ..] => serde_json::from_str(text).ok().and_then(typed),
        // The SDKs send a float as a JSON number, and a decimal as an object.
        [b'-' | b'0'..=b'9', ..] if text.contains(['.', 'e', 'E']) => {
            typed(TypedValue::Float(text.to_owned()))
        }
        _ => arguments::of_json(value).ok(),
    };
    scalar.ok_or_else(|| {
        let hint = "pass a JSON scalar, or an object with one of int, float, decimal, bytes, timestamp and json";
        let fault = Fault::from(Failure::usage(format!("invalid value {text:.100}")).hint(hint));
        fault.with_kind(FaultKind::Invalid)
    })
}

fn typed(value: TypedValue) -> Option<Parameter> {
    let parsed = |text: &str, sql_type| {
        Parameter::new(&text::parse(&sql_type, text, &Environment::default())?, sql_type)
    };
    let parameter = match value {
        TypedValue::Int(digits) if digits.contains(|it: char| it == '.' || it.is_alphabetic()) => {
            return None;
        }
        TypedValue::Int(digits) => arguments::number(&digits),
        TypedValue::Float(text) => parsed(&text, Type::Double),
        TypedValue::Decimal(text) => text.parse().and_then(arguments::numeric),
        TypedValue::Bytes(bytes) => Parameter::new(&bytes.0.into(), Type::Bytea),
        TypedValue::Timestamp(digits) => {
            Parameter::new(&digits.parse::<i64>().ok()?.into(), Type::TimestampTz)
        }
        TypedValue::Json(json) => parsed(json.get(), Type::Jsonb),
    };
    parameter.ok()
}
