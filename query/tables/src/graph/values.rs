//! Converts the values of SQL to those of Cypher, and Cypher's results to the columns of SQL.

use std::sync::Arc;

use datafusion::arrow::array::{Array as _, ArrayRef, AsArray as _, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{
    DataType, Field, Float64Type, Int64Type, IntervalMonthDayNanoType,
};
use pyralog_graph::{Type, Value};

use super::failure;
use crate::column_type::ColumnType;
use crate::error::{Result, arrow};
use crate::json::{self, JSONB};

/// Returns the values of a column, and their type. A `numeric` becomes a float.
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
        let parse =
            |text: &str| if is_number(text) { Value::from_json(text) } else { Ok(text.into()) };
        return Ok((parsed(printed()?, &parse)?, Type::NUMBER | Type::STRING));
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
            let numbers = ColumnType::Double.convert(array, zone)?;
            (numbers.as_primitive::<Float64Type>().iter().map(Value::from).collect(), Type::FLOAT)
        }
        ColumnType::Date => temporal("date")?,
        ColumnType::Time => temporal("localtime")?,
        ColumnType::Timestamp => temporal("localdatetime")?,
        ColumnType::TimestampTz => temporal("datetime")?,
        ColumnType::Interval => {
            let intervals = ColumnType::Interval.convert(array, zone)?;
            let texts = intervals.as_primitive::<IntervalMonthDayNanoType>().iter().map(|it| {
                let (it, second) = (it?, 1_000_000_000);
                let (sign, nanos) =
                    (if it.nanoseconds < 0 { "-" } else { "" }, it.nanoseconds.unsigned_abs());
                Some(format!(
                    "P{}M{}DT{sign}{}.{:09}S",
                    it.months,
                    it.days,
                    nanos / second,
                    nanos % second
                ))
            });
            (
                parsed(Arc::new(texts.collect::<StringArray>()), &|it| {
                    Value::temporal("duration", it)
                })?,
                Type::TEMPORAL,
            )
        }
        ColumnType::Tensor(_) => {
            (parsed(ColumnType::Text.convert(array, zone)?, &Value::from_json)?, Type::ANY)
        }
        ColumnType::Json | ColumnType::Jsonb => (parsed(printed()?, &Value::from_json)?, Type::ANY),
        _ => (parsed(ColumnType::Text.convert(array, zone)?, &|it| Ok(it.into()))?, Type::STRING),
    })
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
