//! Plans `generate_series` and `range`, as tables and as lists.
//!
//! `DataFusion` evaluates the arguments of a table during planning, so these would miss the corrections of the analyzer, such as those of time
//! zones, and `now()` would be earlier than in the rest of the statement.

use std::sync::Arc;

use chrono::DateTime;
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::{AsArray as _, ListBuilder, TimestampNanosecondBuilder};
use datafusion::arrow::datatypes::{
    DataType, IntervalMonthDayNano, IntervalMonthDayNanoType, TimeUnit, TimestampNanosecondType,
};
use datafusion::common::tree_node::TreeNode as _;
use datafusion::common::{DFSchema, Result, TableReference, UnnestOptions, exec_datafusion_err};
use datafusion::functions_nested::range::gen_series_udf;
use datafusion::functions_nested::remove::array_remove_all;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::{
    Expr, ExprSchemable as _, LogicalPlan, LogicalPlanBuilder, Signature, Volatility, cast,
};
use datafusion::optimizer::Analyzer;
use datafusion::sql::sqlparser::ast::{FunctionArg, FunctionArgExpr, TableFactor};

use super::arithmetic::is_multiple;
use super::compute_exactly;
use super::final_types::{implicit, whole_days};
use super::local_times::{add, changing_zone, session_zone};
use super::numbers::INTERVAL;
use crate::function::scalar_function;
use crate::statement::dotted;

pub(super) const NAMES: [&str; 2] = ["generate_series", "range"];

/// The name of the only column.
pub(super) const VALUE: &str = "value";

/// Plans a table if it is a series.
pub(super) fn plan(
    table: &TableFactor,
    context: &mut dyn RelationPlannerContext,
) -> Result<Option<LogicalPlan>> {
    // The suffix is in the planner's name for the table, which the names of result columns contain.
    let (name, written, suffix) = match table {
        TableFactor::Table { name, args: Some(call), .. } => (name, &call.args, "()"),
        TableFactor::Function { name, args, .. } => (name, args, ""),
        _ => return Ok(None),
    };
    let Some(name) = NAMES.into_iter().find(|it| dotted(name) == *it) else { return Ok(None) };
    let (mut arguments, schema) = (Vec::new(), DFSchema::empty());
    for argument in written {
        let FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) = argument else { return Ok(None) };
        let value = context.sql_to_expr(value.clone(), &schema)?;
        arguments.push(match value.get_type(&schema)? {
            DataType::Date32 => cast(value, DataType::Timestamp(TimeUnit::Nanosecond, None)),
            own if own.is_integer() => cast(value, DataType::Int64),
            _ => value,
        });
    }
    let zone = session_zone(context.context_provider().options()).map(Arc::from);
    unify_bounds(&mut arguments, &schema, zone, false);
    let rows = series_rows(name, &table.to_string(), arguments, context)?;
    rows.alias(TableReference::bare(format!("{name}{suffix}")))?.build().map(Some)
}

/// Plans the series `name`. The text `call` must differ from that of any other series.
///
/// # Errors
/// Fails if an argument is invalid.
pub fn series_rows(
    name: &str,
    call: &str,
    mut arguments: Vec<Expr>,
    context: &dyn RelationPlannerContext,
) -> Result<LogicalPlanBuilder> {
    let (provider, analyzer) = (context.context_provider(), Analyzer::with_rules(super::all()));
    let row = |value: Expr| LogicalPlanBuilder::empty(true).project([value.alias(VALUE)]);
    if let Some(list) = provider.get_function_meta(name).filter(|_| needs_list(&arguments)) {
        let options = UnnestOptions::new().with_preserve_nulls(false);
        return row(list.call(arguments))?.unnest_column_with_options(VALUE, options);
    }
    for argument in &mut arguments {
        let row = compute_exactly(row(std::mem::take(argument))?.build()?, provider.options())?;
        let row = analyzer.execute_and_check(row, provider.options(), |_, _| ())?;
        *argument = row.expressions().swap_remove(0).unalias_nested().data;
    }
    let source = provider.get_table_function_source(name, arguments)?;
    LogicalPlanBuilder::scan(TableReference::bare(call), source, None)
}

/// Returns whether a series must be computed as a list, which is limited in size. The table function takes only constants, and ends
/// at the first local time that its zone skips or repeats.
fn needs_list(arguments: &[Expr]) -> bool {
    let own = arguments.first().and_then(|it| it.get_type(&DFSchema::empty()).ok());
    let is_of_times = matches!(own, Some(DataType::Timestamp(..)));
    let is_late = |it: &Expr| {
        Ok(match it {
            Expr::ScalarFunction(it) => {
                is_of_times && it.func.signature().volatility != Volatility::Immutable
            }
            other => matches!(other, Expr::ScalarSubquery(_) | Expr::OuterReferenceColumn(..)),
        })
    };
    own.as_ref().and_then(changing_zone).is_some()
        || arguments.iter().any(|it| it.exists(is_late).unwrap_or(false))
}

/// Replaces a `range` of dates, or a list of instants in a zone whose offset changes. It needs coerced types.
pub(super) fn corrected_list(call: &ScalarFunction, schema: &DFSchema) -> Option<Expr> {
    let [start, _, _] = &call.args[..] else { return None };
    let name = NAMES.into_iter().find(|it| *it == call.name())?;
    let time = start.get_type(schema).ok()?;
    // `DataFusion` would stop a whole step before the end.
    if name == "range" && time == DataType::Date32 {
        let all = gen_series_udf().call(call.args.clone());
        return Some(array_remove_all(all, call.args[1].clone()));
    }
    let (TimeUnit::Nanosecond, zone) = changing_zone(&time)? else { return None };
    let signature =
        Signature::exact(vec![time.clone(), time.clone(), INTERVAL], Volatility::Immutable);
    let result = DataType::new_list(time.clone(), true);
    let function = scalar_function(name, signature, Some(result), move |arguments| {
        let [starts, ends] =
            [0, 1].map(|at| arguments[at].as_primitive::<TimestampNanosecondType>());
        let steps = arguments[2].as_primitive::<IntervalMonthDayNanoType>();
        let mut lists =
            ListBuilder::new(TimestampNanosecondBuilder::new().with_data_type(time.clone()));
        for ((start, end), step) in starts.iter().zip(ends).zip(steps) {
            if let (Some(start), Some(end), Some(step)) = (start, end, step) {
                append_times(lists.values(), [start, end], step, zone, name != "range")?;
            }
            lists.append(start.and(end).and(step).is_some());
        }
        Ok(Arc::new(lists.finish()))
    });
    Some(function.call(call.args.clone()))
}

fn append_times(
    times: &mut TimestampNanosecondBuilder,
    [mut time, end]: [i64; 2],
    step: IntervalMonthDayNano,
    zone: Tz,
    includes_end: bool,
) -> Result<()> {
    let after = |it| add(DateTime::from_timestamp_nanos(it), step, zone)?.timestamp_nanos_opt();
    let stalled = || {
        exec_datafusion_err!(
            "the step of a series must change each time in one direction, within the years 1678 to 2261"
        )
    };
    let direction =
        after(time).map(|it| time.cmp(&it)).filter(|it| it.is_ne()).ok_or_else(stalled)?;
    while time.cmp(&end) == direction {
        times.append_value(time);
        time = after(time).filter(|it| time.cmp(it) == direction).ok_or_else(stalled)?;
    }
    if includes_end && time == end {
        times.append_value(time);
    }
    Ok(())
}

/// Gives the bounds of a series of times one type. If one is an instant, the other is read in the session's zone. They are dates only if
/// `allows_dates`, and if neither they nor the step have a time of day.
pub(super) fn unify_bounds(
    arguments: &mut [Expr],
    schema: &DFSchema,
    session: Option<Arc<str>>,
    allows_dates: bool,
) {
    let zones = arguments.iter().filter_map(|it| match it.get_type(schema) {
        Ok(DataType::Timestamp(_, zone)) => Some(zone),
        _ => None,
    });
    let is_text = |it: &Expr| it.get_type(schema).is_ok_and(|it| it.is_string());
    let zone = match (zones.reduce(Option::or), &mut *arguments) {
        (Some(zone), _) => zone,
        (None, [bounds @ .., step])
            if matches!(step.get_type(schema), Ok(DataType::Interval(_))) =>
        {
            // Only zero is a multiple of this unit. A series of dates would ignore even 24 hours.
            if allows_dates && is_multiple(step, i64::MAX) {
                bounds
                    .iter_mut()
                    .filter(|it| is_text(it))
                    .for_each(|it| *it = whole_days(std::mem::take(it)));
                return;
            }
            // Text may have an offset.
            session.filter(|_| bounds.iter().any(is_text))
        }
        _ => return,
    };
    for (at, value) in arguments.iter_mut().enumerate() {
        let to =
            if at < 2 { DataType::Timestamp(TimeUnit::Nanosecond, zone.clone()) } else { INTERVAL };
        // The function rejects a number, which a cast would accept.
        if value.get_type(schema).is_ok_and(|it| it != to && !it.is_numeric()) {
            *value = implicit(std::mem::take(value), to);
        }
    }
}
