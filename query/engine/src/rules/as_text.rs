//! Converts times, intervals and UUIDs to the text that `PostgreSQL` gives them, and the nulls of a list to `NULL`.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, ListArray, StringViewArray};
use datafusion::arrow::compute;
use datafusion::arrow::datatypes::{DataType, Field, IntervalMonthDayNanoType};
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, Operator, ScalarUDF, cast};

use super::numbers::INTERVAL;
use super::{call_parts, input_schema, rewrite_expressions};
use crate::failure::Failure;
use crate::function::Function;
use crate::interval::format_interval;
use crate::time_text::{format_instants, shorten_time};
use crate::uuid;

const OPTIONS: FormatOptions<'static> = FormatOptions::new()
    .with_null("NULL")
    .with_timestamp_format(Some("%Y-%m-%d %H:%M:%S%.f"))
    .with_timestamp_tz_format(Some("%Y-%m-%d %H:%M:%S%.f%::z"));

/// Converts the operands of concatenations. Explicit casts are converted during [planning](super::arithmetic).
pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    rewrite_expressions(node, |mut expr| {
        match &mut expr {
            Expr::BinaryExpr(it) if it.op == Operator::StringConcat => {
                for operand in [&mut it.left, &mut it.right] {
                    // The type of a long chain takes long to compute.
                    if !matches!(&**operand, Expr::BinaryExpr(inner) if inner.op == Operator::StringConcat)
                    {
                        convert(operand, &schema);
                    }
                }
            }
            Expr::ScalarFunction(call) => match (call.func.name(), &mut call.args[..]) {
                ("concat" | "concat_ws", all) => {
                    for value in all {
                        convert(value, &schema);
                    }
                }
                ("array_to_string", [list, ..]) => {
                    if let Ok(DataType::List(item)) = list.get_type(&schema)
                        && is_time(item.data_type())
                    {
                        let result = DataType::new_list(DataType::Utf8View, true);
                        *list = hidden("element_texts", result, with_texts, std::mem::take(list));
                    }
                }
                _ => {}
            },
            other => {
                if let Some(("string_agg", [value, ..], _)) = call_parts(other) {
                    convert(value, &schema);
                }
            }
        }
        Ok(expr)
    })
}

/// Replaces a time, an interval, a UUID or a list with its text.
pub(super) fn convert(value: &mut Expr, schema: &DFSchema) {
    let converted = match value.get_type(schema) {
        Ok(DataType::Duration(_)) => cast(std::mem::take(value), INTERVAL),
        Ok(own) if is_time(&own) || matches!(own, DataType::List(_) | uuid::IN_FILE) => {
            std::mem::take(value)
        }
        _ => return,
    };
    *value = hidden("as_text", DataType::Utf8View, texts, converted);
}

fn is_time(data_type: &DataType) -> bool {
    data_type.is_temporal() && *data_type != DataType::Date32
}

/// Calls a function that has the column name of its argument.
fn hidden(name: &str, result: DataType, body: fn(&ArrayRef) -> Result<ArrayRef>, of: Expr) -> Expr {
    let function = Function::new(name, Field::new("", result, true), move |call| {
        body(&call.args[0].to_array(call.number_rows)?).map_err(Failure::from)
    });
    ScalarUDF::from(function.hidden()).call(vec![of])
}

fn texts(values: &ArrayRef) -> Result<ArrayRef> {
    let own = values.data_type();
    if matches!(own, DataType::Duration(_) | DataType::Interval(_)) {
        let intervals = compute::cast(values, &INTERVAL)?;
        let intervals = intervals.as_primitive::<IntervalMonthDayNanoType>().iter();
        let texts = intervals.map(|it| it.map(format_interval));
        return Ok(Arc::new(texts.collect::<StringViewArray>()));
    }
    if let Some(uuids) = uuid::texts(values) {
        return Ok(compute::cast(&uuids, &DataType::Utf8View)?);
    }
    let values = match own {
        DataType::List(item) if is_time(item.data_type()) => &with_texts(values)?,
        _ => values,
    };
    let late = format_instants(values, &OPTIONS)?;
    let formatter = ArrayFormatter::try_new(late.as_ref().map_or(&**values, |it| it), &OPTIONS)?;
    let text = |row| {
        let mut text = formatter.value(row).try_to_string()?;
        if is_time(own) {
            shorten_time(&mut text);
        }
        Ok(text)
    };
    let texts = (0..values.len()).map(|row| values.is_valid(row).then(|| text(row)).transpose());
    Ok(Arc::new(texts.collect::<Result<StringViewArray>>()?))
}

/// Replaces the elements of lists with their texts.
fn with_texts(lists: &ArrayRef) -> Result<ArrayRef> {
    let (_, offsets, values, nulls) = lists.as_list::<i32>().clone().into_parts();
    let field = Arc::new(Field::new_list_field(DataType::Utf8View, true));
    Ok(Arc::new(ListArray::try_new(field, offsets, texts(&values)?, nulls)?))
}
