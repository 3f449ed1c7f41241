//! Applies daylight saving time after 2099, where the transitions that Arrow lists end.
//!
//! A function that only reads the local time gets an instant that is shifted by the missing offset. A function that computes an
//! instant from local times cannot be corrected in this way, and fails if it meets an instant whose offset Arrow does not know.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, Int64Array};
use datafusion::arrow::compute;
use datafusion::arrow::compute::kernels::numeric;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{DFSchema, Result, exec_err};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{Cast, Expr, ExprSchemable as _, LogicalPlan, TryCast};

use super::frames::range_offsets;
use super::literals::element;
use super::local_times::changing_zone;
use super::{input_schema, rewrite_expressions};
use crate::function::conversion;
use crate::time_text::{instant_texts, late_times};

/// Corrects or guards the expressions in which Arrow applies a time zone. It needs coerced types.
pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    rewrite_expressions(node, |mut expr| {
        let needs_guard = match &mut expr {
            Expr::ScalarFunction(call) => correct_call(call, &schema),
            Expr::Cast(Cast { expr: value, field })
            | Expr::TryCast(TryCast { expr: value, field }) => {
                correct_cast(value, field.data_type(), &schema);
                false
            }
            Expr::WindowFunction(call) => {
                if !range_offsets(&mut call.params.window_frame).is_empty() {
                    call.params.order_by.iter_mut().for_each(|it| guard(&mut it.expr, &schema));
                }
                false
            }
            _ => false,
        };
        if needs_guard {
            guard(&mut expr, &schema);
        }
        Ok(expr)
    })
}

/// Corrects the arguments of a call. Returns whether its result needs a guard.
fn correct_call(call: &mut ScalarFunction, schema: &DFSchema) -> bool {
    let is_epoch = |part: &Expr| {
        let part = part.as_literal().and_then(|it| it.try_as_str()?);
        part.is_some_and(|it| it.to_lowercase().contains("epoch"))
    };
    match (call.func.name(), &mut call.args[..]) {
        ("date_part", [part, _]) if is_epoch(part) => {}
        ("date_part", [_, time]) | ("to_date" | "to_time" | "to_local_time", [time]) => {
            shift(time, schema);
        }
        ("date_trunc", [_, time]) => {
            guard(time, schema);
            return true;
        }
        ("generate_series" | "range", _) => return true,
        (name, [time, ..]) if name.contains("to_timestamp") => return is_local(time, schema),
        _ => {}
    }
    false
}

/// Corrects the operand of a cast.
fn correct_cast(value: &mut Expr, to: &DataType, schema: &DFSchema) {
    match to {
        // Other rules convert local times.
        DataType::Timestamp(_, Some(_)) => {}
        local if local.is_temporal() => shift(value, schema),
        _ if to.is_string() => {
            wrap(value, "instant_text", Some(DataType::Utf8), schema, instant_texts);
        }
        _ => {}
    }
}

/// Returns whether a value, or the elements of a list, may be local times.
fn is_local(value: &Expr, schema: &DFSchema) -> bool {
    value.get_type(schema).is_ok_and(|own| match element(&own) {
        DataType::Timestamp(_, zone) => zone.is_none(),
        other => !other.is_numeric(),
    })
}

/// Moves instants so that Arrow computes their right local times.
fn shift(value: &mut Expr, schema: &DFSchema) {
    wrap(value, "shift_late_times", None, schema, |times| {
        let late = late_times(times)?;
        if late.is_empty() {
            return Ok(Arc::clone(times));
        }
        let mut corrections = vec![0; times.len()];
        for time in late {
            corrections[time.row] = time.correction;
        }
        let ticks = compute::cast(times, &DataType::Int64)?;
        let ticks = numeric::add(&ticks, &Int64Array::from(corrections))?;
        Ok(compute::cast(&ticks, times.data_type())?)
    });
}

fn guard(value: &mut Expr, schema: &DFSchema) {
    wrap(value, "reject_late_times", None, schema, |times| {
        reject_late_times(times).map(|()| Arc::clone(times))
    });
}

/// Fails if Arrow has the wrong offset for one of these instants, which may be in lists.
pub(crate) fn reject_late_times(times: &ArrayRef) -> Result<()> {
    if let Some(lists) = times.as_list_opt::<i32>() {
        return reject_late_times(lists.values());
    }
    let Some(late) = late_times(times)?.pop() else { return Ok(()) };
    exec_err!(
        "this expression cannot apply daylight saving time after 2099, which it needs for {}\n\
         convert the value to a local time with AT TIME ZONE first, or use the time zone UTC",
        late.time.date_naive()
    )
}

/// Applies a function to a value whose zone has transitions. Without a `result` type, the function keeps the type of the value,
/// which may then be a list.
fn wrap(
    value: &mut Expr,
    name: &str,
    result: Option<DataType>,
    schema: &DFSchema,
    body: fn(&ArrayRef) -> Result<ArrayRef>,
) {
    if let Ok(own) = value.get_type(schema)
        && changing_zone(if result.is_none() { element(&own) } else { &own }).is_some()
    {
        let types = [own.clone(), result.unwrap_or(own)];
        *value = conversion(name, types, body).call(vec![std::mem::take(value)]);
    }
}
