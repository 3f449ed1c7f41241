//! Converts the values of SQL to those of Cypher, and Cypher's results to the columns of SQL.

use std::ops::RangeInclusive;
use std::sync::Arc;

use datafusion::arrow::array::{Array as _, ArrayRef, AsArray as _, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{
    DataType, Field, Float64Type, Int64Type, IntervalMonthDayNanoType,
};
use pyralog_engine::failure::Failure;
use pyralog_engine::is_double;
use pyralog_engine::tensors::TensorColumn;
use pyralog_graph::{Type, Value};
use pyralog_tensor::{Element, Number, Tensor};
use serde::de::IgnoredAny;

use super::failure;
use crate::column_type::ColumnType;
use crate::error::{Result, arrow, fail};
use crate::json::{self, JSONB};

/// The SQLSTATE of a number that a float would change.
const INEXACT: &str = "22003";

/// The number of significant digits that a float always keeps.
const FLOAT_DIGITS: u8 = 15;

/// The integers of 64 bits of which floats represent only some.
const SPARSE_INTEGERS: RangeInclusive<f64> = 9_007_199_254_740_992.0..=9_223_372_036_854_775_808.0;

/// Like [`from_sql`] for properties. A null is `None`, and a value with a number that a float would change is [`Value::Null`], so
/// that only the queries that read it fail.
pub(super) fn properties(field: &Field, array: &ArrayRef) -> Result<(Vec<Option<Value>>, Type)> {
    match from_sql(field, array) {
        Ok((values, value_type)) => {
            let values = values.into_iter().map(|it| Some(it).filter(|it| *it != Value::Null));
            Ok((values.collect(), value_type))
        }
        Err(failure) if failure.sqlstate() != Some(INEXACT) => Err(failure),
        Err(_) => {
            let mut values = Vec::new();
            for row in 0..array.len() {
                values.push(match from_sql(field, &array.slice(row, 1)) {
                    Err(failure) if failure.sqlstate() == Some(INEXACT) => Some(Value::Null),
                    other => other?.0.pop().filter(|it| *it != Value::Null),
                });
            }
            Ok((values, from_sql(field, &array.slice(0, 0))?.1))
        }
    }
}

/// Returns the values of a column, and their type. A `numeric` becomes a float, and fails if that would change it.
pub(super) fn from_sql(field: &Field, array: &ArrayRef) -> Result<(Vec<Value>, Type)> {
    let zone = &Arc::from("UTC");
    if let Some(values) = nested(array)? {
        return Ok((values, Type::ANY));
    }
    let parsed = |texts: ArrayRef, parse: &dyn Fn(&str) -> pyralog_graph::Result<Value>| {
        let values = texts.as_string::<i32>().iter().map(|it| it.map_or(Ok(Value::Null), parse));
        values.collect::<pyralog_graph::Result<Vec<_>>>().map_err(failure)
    };
    let printed = || cast(array, &DataType::Utf8).map_err(arrow);
    let temporal = |constructor| {
        Result::Ok((parsed(printed()?, &|it| Value::temporal(constructor, it))?, Type::TEMPORAL))
    };
    if pyralog_engine::is_mixed(field) {
        let is_number = |text: &str| text.parse::<serde_json::Number>().is_ok();
        let texts = printed()?;
        texts
            .as_string::<i32>()
            .iter()
            .flatten()
            .filter(|it| is_number(it))
            .try_for_each(check_json)?;
        let parse =
            |text: &str| if is_number(text) { Value::from_json(text) } else { Ok(text.into()) };
        return Ok((parsed(texts, &parse)?, Type::NUMBER | Type::STRING));
    }
    Ok(match ColumnType::of_field(field)? {
        ColumnType::Boolean => {
            (array.as_boolean().iter().map(Value::from).collect(), Type::BOOLEAN)
        }
        it if it.is_integer() => {
            let numbers = ColumnType::BigInt.convert(array, zone)?;
            (numbers.as_primitive::<Int64Type>().iter().map(Value::from).collect(), Type::INTEGER)
        }
        it if it.is_number() => {
            let precision = ColumnType::of_values(array.data_type())?.digits().map(|it| it.0);
            if precision > Some(FLOAT_DIGITS) {
                let texts = ColumnType::Text.convert(array, zone)?;
                texts.as_string::<i32>().iter().flatten().try_for_each(check_float)?;
            }
            let numbers = ColumnType::Double.convert(array, zone)?;
            (numbers.as_primitive::<Float64Type>().iter().map(Value::from).collect(), Type::FLOAT)
        }
        ColumnType::Date => temporal("date")?,
        ColumnType::Time => temporal("localtime")?,
        ColumnType::Timestamp => temporal("localdatetime")?,
        ColumnType::TimestampTz => temporal("datetime")?,
        ColumnType::Interval => {
            let texts = durations(&ColumnType::Interval.convert(array, zone)?);
            (parsed(texts, &|it| Value::temporal("duration", it))?, Type::TEMPORAL)
        }
        ColumnType::Tensor(_) => {
            let tensors =
                TensorColumn::of(array).into_iter().flat_map(|it| it.values().collect::<Vec<_>>());
            let values = tensors.map(|it| it?.map_or(Ok(Value::Null), |it| tensor(&it)));
            (values.collect::<Result<_>>()?, Type::ANY)
        }
        ColumnType::Json | ColumnType::Jsonb => {
            let texts = printed()?;
            texts.as_string::<i32>().iter().flatten().try_for_each(check_json)?;
            (parsed(texts, &Value::from_json)?, Type::ANY)
        }
        _ => (parsed(ColumnType::Text.convert(array, zone)?, &|it| Ok(it.into()))?, Type::STRING),
    })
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

/// Returns the ISO 8601 text of intervals.
fn durations(intervals: &ArrayRef) -> ArrayRef {
    let texts = intervals.as_primitive::<IntervalMonthDayNanoType>().iter().map(|it| {
        let (it, second) = (it?, 1_000_000_000);
        let (sign, nanos) =
            (if it.nanoseconds < 0 { "-" } else { "" }, it.nanoseconds.unsigned_abs());
        Some(format!("P{}M{}DT{sign}{}.{:09}S", it.months, it.days, nanos / second, nanos % second))
    });
    Arc::new(texts.collect::<StringArray>())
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

/// Returns whether a column of a log differs from its JSON: mixed values are text, and each object has the members of all others.
pub(super) fn differs_from_json(field: &Field) -> bool {
    match field.data_type() {
        DataType::List(items) => pyralog_engine::is_mixed(field) || differs_from_json(items),
        own @ DataType::Struct(_) => ColumnType::of_values(own).is_err(),
        _ => pyralog_engine::is_mixed(field),
    }
}

/// Returns the values of a column of lists, structs or maps, or `None` for any other column.
fn nested(array: &ArrayRef) -> Result<Option<Vec<Value>>> {
    let values = match array.data_type() {
        DataType::List(field) => {
            let lists = array.as_list::<i32>().iter().map(|items| match items {
                Some(items) => Value::list(from_sql(field, &items)?.0).map_err(failure),
                None => Ok(Value::Null),
            });
            lists.collect::<Result<_>>()?
        }
        DataType::Struct(fields) if ColumnType::of_values(array.data_type()).is_err() => {
            let members = fields.iter().zip(array.as_struct().columns());
            let members =
                members.map(|(field, it)| Ok((field.name().as_str(), from_sql(field, it)?.0)));
            let members = members.collect::<Result<Vec<_>>>()?;
            let maps = (0..array.len()).map(|row| {
                let entries =
                    members.iter().map(|(name, values)| ((*name).into(), values[row].clone()));
                if array.is_null(row) {
                    Ok(Value::Null)
                } else {
                    Value::map(entries).map_err(failure)
                }
            });
            maps.collect::<Result<_>>()?
        }
        DataType::Map(..) => {
            let maps = array.as_map().iter().map(|entries| {
                let Some(entries) = entries else { return Ok(Value::Null) };
                let [keys, values] =
                    [0, 1].map(|it| from_sql(&entries.fields()[it], entries.column(it)));
                let keys = keys?.0.into_iter().map(|it| it.to_text().unwrap_or_default().into());
                Value::map(keys.zip(values?.0)).map_err(failure)
            });
            maps.collect::<Result<_>>()?
        }
        _ => return Ok(None),
    };
    Ok(Some(values))
}

/// Converts a result column to a type. A JSON string loses its quotes, unless the type is JSON.
pub(super) fn to_sql(
    column: &ArrayRef,
    target: ColumnType,
    time_zone: &Arc<str>,
) -> Result<ArrayRef> {
    if *column.data_type() != JSONB {
        return target.assign(Arc::clone(column), time_zone);
    }
    if matches!(target, ColumnType::Json | ColumnType::Jsonb) {
        return target.assign(json::canonical(column)?, time_zone);
    }
    let unquoted = |json: &str| serde_json::from_str(json).unwrap_or_else(|_| json.to_owned());
    let texts: StringArray = column.as_string::<i64>().iter().map(|it| it.map(unquoted)).collect();
    target.assign(Arc::new(texts), time_zone)
}
