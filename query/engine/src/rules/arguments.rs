//! Guards the functions of `DataFusion` that mishandle some of their arguments.

use datafusion::arrow::compute;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{DFSchema, Result, ScalarValue, plan_err};
use datafusion::functions::datetime::date_bin;
use datafusion::functions::unicode::expr_fn::translate;
use datafusion::functions_nested::array_has::array_has_all_udf;
use datafusion::functions_nested::expr_fn::{
    array_compact, array_has, array_length, array_pop_back, array_slice, cardinality, map_keys,
};
use datafusion::logical_expr::{
    Expr, ExprSchemable as _, LogicalPlan, ScalarUDF, WindowFrameUnits, cast, lit, when,
};

use super::final_types::implicit;
use super::{aggregates, distances, input_schema, numbers, rewrite_expressions};
use crate::function::conversion;

/// Returns an `array_has_all` that is unequal to the function of `@>`. Only the former ignores the nulls that it looks for.
pub(crate) fn named_has_all() -> ScalarUDF {
    ScalarUDF::clone(&array_has_all_udf()).with_aliases([])
}

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    rewrite_expressions(node, |mut expr| {
        aggregates::correct_arguments(&mut expr, &schema)?;
        correct_arguments(&mut expr, &schema)?;
        frame_by_groups(&mut expr, &schema);
        convert_default(&mut expr, &schema);
        correct_result(expr, &schema)
    })
}

/// Replaces a `RANGE` frame without an offset by the equal `GROUPS` frame, if coercion would reject the type of its key.
fn frame_by_groups(expr: &mut Expr, schema: &DFSchema) {
    use DataType::{Duration, Struct, Time32, Time64};
    if let Expr::WindowFunction(call) = expr
        && let frame = &mut call.params.window_frame
        && frame.units == WindowFrameUnits::Range
        && frame.can_accept_multi_orderby()
        && let Some(Ok(key)) = call.params.order_by.first().map(|it| it.expr.get_type(schema))
        && (key.is_binary() || matches!(key, Duration(_) | Struct(_) | Time32(_) | Time64(_)))
    {
        frame.units = WindowFrameUnits::Groups;
    }
}

/// Casts the default of `lag` or `lead` to the type of a timestamp. The function would do that without the session's zone.
fn convert_default(expr: &mut Expr, schema: &DFSchema) {
    if let Expr::WindowFunction(call) = expr
        && let ("lag" | "lead", [value, _, default]) = (call.fun.name(), &mut call.params.args[..])
        && let Ok(to @ DataType::Timestamp(..)) = value.get_type(schema)
        && default.get_type(schema).is_ok_and(|it| it != to && !it.is_null())
    {
        *default = implicit(std::mem::take(default), to);
    }
}

fn correct_arguments(expr: &mut Expr, schema: &DFSchema) -> Result<()> {
    let Expr::ScalarFunction(call) = expr else { return Ok(()) };
    match (call.func.name(), &mut call.args[..]) {
        // A negative length in a column would panic.
        ("lpad" | "rpad", [_, length, ..]) if length.as_literal().is_none() => {
            *length = when(length.clone().lt(lit(0)), lit(0)).otherwise(length.clone())?;
        }
        ("encode", [_, format])
            if format.as_literal().and_then(ScalarValue::try_as_str) == Some(Some("base64")) =>
        {
            *format = lit("base64pad");
        }
        ("date_trunc", [unit, _])
            if let Some(singular) =
                unit.as_literal().and_then(|it| it.try_as_str()??.strip_suffix(['s', 'S'])) =>
        {
            *unit = lit(singular);
        }
        // The options of the first row would apply to all rows.
        ("array_sort", [_, options @ ..]) if options.iter().any(Expr::any_column_refs) => {
            return plan_err!(
                "the order of array_sort must be a constant\nuse CASE to choose between two calls"
            );
        }
        // Adding a dimension to a list whose elements cannot be null would panic.
        ("array_concat", lists) => {
            for list in lists {
                if let Ok(DataType::List(item)) = list.get_type(schema)
                    && !item.is_nullable()
                {
                    *list = cast(list.clone(), DataType::new_list(item.data_type().clone(), true));
                }
            }
        }
        ("array_resize", [_, size, ..]) => {
            *size = when(size.clone().is_null(), lit(0_i64))
                .otherwise(cast(size.clone(), DataType::Int64))?;
        }
        // Going backwards, a bound outside the list would give an empty result.
        ("array_slice", [list, from, to, step]) => {
            let length = cast(array_length(list.clone()), DataType::Int64);
            let is_backwards = step.clone().lt(lit(0));
            let is_after = from.clone().gt(length.clone());
            let is_before = to.clone().eq(lit(0)).or(to.clone().lt(-length.clone()));
            *from = when(is_backwards.clone().and(is_after), length)
                .otherwise(cast(from.clone(), DataType::Int64))?;
            *to = when(is_backwards.and(is_before), lit(1_i64))
                .otherwise(cast(to.clone(), DataType::Int64))?;
        }
        ("array_sort", [_]) => call.args.extend([lit("ASC"), lit("NULLS LAST")]),
        ("array_sort", [_, _]) => call.args.push(lit("NULLS LAST")),
        ("array_has_any" | "array_has_all", [_, wanted]) if call.func != array_has_all_udf() => {
            *wanted = array_compact(std::mem::take(wanted));
        }
        _ => {}
    }
    Ok(())
}

fn correct_result(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    let Expr::ScalarFunction(call) = &expr else { return Ok(expr) };
    if let Some(distance) = distances::replace(call) {
        return Ok(distance);
    }
    if let Some(exact) = numbers::replace(call) {
        return Ok(cast(exact, expr.get_type(schema)?));
    }
    match (call.name(), &call.args[..]) {
        // A constant before 1970 would be rounded up, unlike a column.
        ("date_trunc", [unit, time])
            if !time.any_column_refs()
                && let Some(nanoseconds) = fraction_of_second(unit)
                && let to @ DataType::Timestamp(..) = expr.get_type(schema)?
                && time.get_type(schema)? == to =>
        {
            let stride = lit(ScalarValue::new_interval_mdn(0, 0, nanoseconds));
            Ok(cast(date_bin().call(vec![stride, time.clone()]), to))
        }
        // The product with a power of ten would be rounded to 32 bits.
        ("round" | "trunc", [value, places]) if value.get_type(schema)? == DataType::Float32 => {
            let exact =
                call.func.call(vec![cast(value.clone(), DataType::Float64), places.clone()]);
            Ok(cast(exact, DataType::Float32))
        }
        ("array_intersect", [list, other])
            if let to @ DataType::List(_) = expr.get_type(schema)? =>
        {
            let empty = array_slice(cast(list.clone(), to), lit(1), lit(0), None);
            when(other.clone().is_null(), empty).otherwise(array_compact(expr))
        }
        // Going backwards, a slice outside the list would have the nearest element.
        ("array_slice", [list, from, to, step]) => {
            let length = cast(array_length(list.clone()), DataType::Int64);
            let is_before = from.clone().eq(lit(0)).or(from.clone().lt(-length.clone()));
            let is_outside = step.clone().lt(lit(0)).and(is_before.or(to.clone().gt(length)));
            let empty = call.func.call(vec![list.clone(), lit(1), lit(0)]);
            when(is_outside.and(expr.clone().is_not_null()), empty).otherwise(expr)
        }
        ("array_distinct" | "array_intersect", _) => Ok(array_compact(expr)),
        ("regexp_like", [_, _, flags]) => when(flags.clone().is_not_null(), expr).end(),
        ("decode", [text, format]) if text.get_type(schema).is_ok_and(|it| it.is_string()) => {
            let text = translate(text.clone(), lit(" \t\r\n"), lit(""));
            Ok(call.func.call(vec![text, format.clone()]))
        }
        // A null would count as an empty list in a batch without elements.
        ("array_has_any" | "array_has_all", [list, wanted]) => {
            when(list.clone().is_not_null().and(wanted.clone().is_not_null()), expr).end()
        }
        ("array_remove" | "array_remove_all", [list, value]) if value.as_literal().is_none() => {
            let without_nulls = array_compact(list.clone());
            when(value.clone().is_not_null(), expr).otherwise(without_nulls)
        }
        ("array_ndims", [list]) => when(cardinality(list.clone()).gt(lit(0_u64)), expr).end(),
        // The result for a missing key would be a list with a null.
        ("map_extract", [map, key])
            if let Ok(DataType::List(item)) = map_keys(map.clone()).get_type(schema) =>
        {
            let key = comparable_key(key.clone(), item.data_type(), schema);
            when(array_has(map_keys(map.clone()), key), expr.clone())
                .when(map.clone().is_not_null(), array_pop_back(expr.clone()))
                .end()
        }
        // Coercion would read the list or the bytes as text.
        ("character_length", [list]) if list.get_type(schema).is_ok_and(|it| it.is_list()) => {
            Ok(cast(array_length(list.clone()), expr.get_type(schema)?))
        }
        ("character_length", [bytes]) if bytes.get_type(schema).is_ok_and(|it| it.is_binary()) => {
            let length = conversion("byte_length", [DataType::Binary, DataType::Int32], |all| {
                Ok(compute::kernels::length::length(all)?)
            });
            let bytes = cast(bytes.clone(), DataType::Binary);
            Ok(cast(length.call(vec![bytes]), expr.get_type(schema)?))
        }
        _ => Ok(expr),
    }
}

/// Casts a value to the type of a map's keys, unless that would round it to an integer.
fn comparable_key(value: Expr, keys: &DataType, schema: &DFSchema) -> Expr {
    let is_number = value.get_type(schema).is_ok_and(|it| it.is_numeric());
    if is_number && keys.is_integer() { value } else { cast(value, keys.clone()) }
}

/// Returns the nanoseconds of a unit that is shorter than a second.
fn fraction_of_second(unit: &Expr) -> Option<i64> {
    match &*unit.as_literal()?.try_as_str()??.to_lowercase() {
        "millisecond" => Some(1_000_000),
        "microsecond" => Some(1_000),
        _ => None,
    }
}
