//! Converts the values of SQL to those of Cypher, and Cypher's results to the columns of SQL.

use std::ops::RangeInclusive;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, StringViewArray};
use datafusion::arrow::datatypes::{DataType, Field};
use pyralog_engine::failure::Failure;
use pyralog_engine::is_double;
use pyralog_graph::{Type, Value};
use pyralog_tensor::{Element, Number, Tensor};
use pyralog_values::column::Reader;
use pyralog_values::{Datum, Environment, Type as SqlType, foreign, mixed, text, time};
use serde::de::IgnoredAny;

use super::failure;
use crate::column_type::ColumnType;
use crate::error::{Result, fail};

/// The SQLSTATE of a number that a float would change.
const INEXACT: &str = "22003";

/// The integers of 64 bits of which floats represent only some.
const SPARSE_INTEGERS: RangeInclusive<f64> = 9_007_199_254_740_992.0..=9_223_372_036_854_775_808.0;

/// Like [`from_sql`] for properties. A null is `None`, and a value with a number that a float would change is [`Value::Null`], so
/// that only the queries that read it fail.
pub(super) fn properties(
    sql_type: &SqlType,
    array: &ArrayRef,
    environment: &Environment,
) -> Result<(Vec<Option<Value>>, Type)> {
    let reader = Reader::new(sql_type, array);
    let values = (0..array.len()).map(|row| match value(sql_type, &reader.get(row), environment) {
        Err(failure) if failure.sqlstate() == Some(INEXACT) => Ok(Some(Value::Null)),
        other => Ok(Some(other?).filter(|it| *it != Value::Null)),
    });
    Ok((values.collect::<Result<_>>()?, type_of(sql_type)))
}

/// Returns the values of a column, and their type. A `numeric` becomes a float, and fails if that would change it.
pub(super) fn from_sql(
    sql_type: &SqlType,
    array: &ArrayRef,
    environment: &Environment,
) -> Result<(Vec<Value>, Type)> {
    let reader = Reader::new(sql_type, array);
    let values = (0..array.len()).map(|row| value(sql_type, &reader.get(row), environment));
    Ok((values.collect::<Result<_>>()?, type_of(sql_type)))
}

fn type_of(sql_type: &SqlType) -> Type {
    match sql_type {
        SqlType::Boolean => Type::BOOLEAN,
        SqlType::Mixed
        | SqlType::Json
        | SqlType::Jsonb
        | SqlType::Tensor(_)
        | SqlType::Array(_)
        | SqlType::Record(_)
        | SqlType::Map(_) => Type::ANY,
        _ if sql_type.is_integer() => Type::INTEGER,
        _ if sql_type.is_number() => Type::FLOAT,
        _ if *sql_type == SqlType::Interval || constructor(sql_type).is_some() => Type::TEMPORAL,
        _ => Type::STRING,
    }
}

/// Returns the function of Cypher that reads a date or a time.
fn constructor(sql_type: &SqlType) -> Option<&'static str> {
    Some(match sql_type {
        SqlType::Date => "date",
        SqlType::Time => "localtime",
        SqlType::Timestamp | SqlType::Nanoseconds { has_zone: false } => "localdatetime",
        SqlType::TimestampTz | SqlType::Nanoseconds { has_zone: true } => "datetime",
        _ => return None,
    })
}

fn value(sql_type: &SqlType, datum: &Datum<'_>, environment: &Environment) -> Result<Value> {
    let json = |json: &str| check_json(json).map(|()| Value::from_json(json));
    let value = match (sql_type, datum) {
        (_, Datum::Null) => Ok(Value::Null),
        (_, Datum::Bool(it)) => Ok((*it).into()),
        (_, Datum::Int(it)) if sql_type.is_integer() => Ok((*it).into()),
        (_, Datum::Float(it)) => Ok((*it).into()),
        (_, Datum::Numeric(it)) => check_float(&it.to_string()).map(|()| Ok(it.to_f64().into()))?,
        (_, Datum::Interval(it)) => {
            let (sign, nanos, second) = (
                if it.nanoseconds < 0 { "-" } else { "" },
                it.nanoseconds.unsigned_abs(),
                1_000_000_000,
            );
            Value::temporal(
                "duration",
                &format!(
                    "P{}M{}DT{sign}{}.{:09}S",
                    it.months,
                    it.days,
                    nanos / second,
                    nanos % second
                ),
            )
        }
        _ if let Some(constructor) = constructor(sql_type) => {
            let mut text = String::new();
            time::write_iso(sql_type, datum, environment, true, &mut text);
            Value::temporal(constructor, &text)
        }
        (SqlType::Tensor(_), _) => {
            return tensor(&Tensor::decode(datum.bytes()).map_err(pyralog_values::Error::from)?);
        }
        (SqlType::Json | SqlType::Jsonb, _) => json(datum.text())?,
        (SqlType::Mixed, _) => json(&mixed::json(datum.text()))?,
        (SqlType::Array(element), _) => Value::list(
            datum
                .list()
                .iter()
                .map(|it| value(element, it, environment))
                .collect::<Result<Vec<_>>>()?,
        ),
        (SqlType::Record(fields), _) => {
            let entries = fields
                .iter()
                .zip(datum.list())
                .map(|((name, own), it)| Ok((name.as_str().into(), value(own, it, environment)?)));
            Value::map(entries.collect::<Result<Vec<_>>>()?)
        }
        (SqlType::Map(own), _) => {
            let entries = datum.list().iter().map(|it| {
                Ok((it.list()[0].text().into(), value(own, &it.list()[1], environment)?))
            });
            Value::map(entries.collect::<Result<Vec<_>>>()?)
        }
        (SqlType::Char(_), _) => Ok(datum.text().into()),
        _ => Ok(text::to_string(sql_type, datum, environment).as_str().into()),
    };
    value.map_err(failure)
}

/// Returns the exact elements of a tensor as nested lists.
fn tensor(tensor: &Tensor<'_>) -> Result<Value> {
    let value = |number| match number {
        Number::Float(float) => Ok(float.into()),
        Number::Integer(it) if tensor.element() == Element::Bool => Ok((it != 0).into()),
        Number::Integer(it) => {
            i64::try_from(it).map(Value::from).map_err(|_| inexact(&it.to_string()))
        }
    };
    lists(tensor.shape(), &mut tensor.numbers().map(value))
}

fn lists(shape: &[usize], values: &mut impl Iterator<Item = Result<Value>>) -> Result<Value> {
    let [length, inner @ ..] = shape else {
        return values.next().expect("the shape is that of the tensor");
    };
    Value::list((0..*length).map(|_| lists(inner, values)).collect::<Result<Vec<_>>>()?)
        .map_err(failure)
}

/// Fails unless a number is the shortest text of a float and, if it is a large integer, also the value of that float.
fn check_float(number: &str) -> Result<()> {
    let significant = |text: &str| {
        let digits = text.split(['e', 'E']).next().unwrap_or_default().replace(['-', '.'], "");
        digits.trim_matches('0').to_owned()
    };
    let (digits, float) = (significant(number), number.parse::<f64>().unwrap_or(f64::NAN));
    let may_be_integer = SPARSE_INTEGERS.contains(&float.abs());
    if significant(&format!("{float:e}")) == digits
        && !(may_be_integer && significant(&format!("{float:.0}")) != digits)
    {
        return Ok(());
    }
    Err(inexact(number))
}

fn inexact(number: &str) -> Failure {
    let text = format!("the number {number:.100} has more digits than a float of Cypher");
    fail(INEXACT, text).hint("convert it to text or to double precision")
}

/// Fails if JSON has a number that is neither an integer of 64 bits nor the text of a float.
pub(super) fn check_json(mut json: &str) -> Result<()> {
    while let Some(start) = json.find(|it: char| it == '"' || it == '-' || it.is_ascii_digit()) {
        json = &json[start..];
        let end = if json.starts_with('"') {
            let mut strings = serde_json::Deserializer::from_str(json).into_iter::<IgnoredAny>();
            strings.next();
            strings.byte_offset().max(1)
        } else {
            let end = json.find(|it| !"+-.0123456789Ee".contains(it)).unwrap_or(json.len());
            if json[..end].parse::<i64>().is_err() && !is_double(&json[..end]) {
                return Err(inexact(&json[..end]));
            }
            end
        };
        json = &json[end..];
    }
    Ok(())
}

/// Returns whether a column of a log differs from its JSON, because each object has the members of all others.
pub(super) fn differs_from_json(sql_type: &SqlType) -> bool {
    matches!(sql_type, SqlType::Record(_)) || sql_type.element().is_some_and(differs_from_json)
}

/// Returns the type of a result column of Cypher.
pub(super) fn result_type(field: &Field) -> SqlType {
    if *field.data_type() == DataType::LargeUtf8 { SqlType::Jsonb } else { foreign::type_of(field) }
}

/// Converts a result column to a type. A JSON string loses its quotes, unless the type is JSON.
pub(super) fn to_sql(
    column: &ArrayRef,
    target: ColumnType,
    environment: &Environment,
) -> Result<ArrayRef> {
    let Some(documents) = column.as_string_opt::<i64>() else {
        let source = foreign::type_of(&Field::new("", column.data_type().clone(), true));
        return target.assign(foreign::import(column, &source)?, &source, environment);
    };
    if matches!(target, ColumnType::Json | ColumnType::Jsonb) {
        let canonical = ColumnType::Jsonb.assign(
            Arc::new(documents.iter().collect::<StringViewArray>()),
            &SqlType::Unknown,
            environment,
        )?;
        return target.assign(canonical, &SqlType::Jsonb, environment);
    }
    let unquoted = |json: &str| serde_json::from_str(json).unwrap_or_else(|_| json.to_owned());
    target.assign(
        Arc::new(documents.iter().map(|it| it.map(unquoted)).collect::<StringViewArray>()),
        &SqlType::Unknown,
        environment,
    )
}
