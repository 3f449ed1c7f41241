//! Corrects the type of `string_agg`, and the calls that would misread their `DISTINCT`, their `ORDER BY` or their position.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{DFSchema, Result, ScalarValue, not_impl_err, plan_err};
use datafusion::functions_aggregate::first_last::first_value_udaf;
use datafusion::logical_expr::expr::{
    AggregateFunction, NullTreatment, WindowFunction, WindowFunctionParams,
};
use datafusion::logical_expr::planner::{
    ExprPlanner, PlannerResult, RawAggregateExpr, RawWindowExpr,
};
use datafusion::logical_expr::{Expr, ExprSchemable as _, cast, lit};

use super::arithmetic::Step;
use super::sliding::plain;
use super::{call_parts, constant, is_distinct};
use crate::limits::SEPARATOR_BYTES_MAX;

/// The starts of the names of the aggregate functions that honor `DISTINCT`, or whose results do not depend on it.
const WITH_DISTINCT: &str = "any_value approx_distinct approx_median array_agg avg bit_ bool_ count first_value last_value max median min \
    percentile_ string_agg sum var";

/// The starts of the names of the aggregate functions whose results do not depend on the order of their input.
const UNORDERED: &str = "approx_distinct approx_median avg bit_ bool_ corr count covar_ max median min regr_ stddev sum var";

/// Casts the result of `string_agg`, because its Arrow type `LargeUtf8` stands for `jsonb`.
#[derive(Debug)]
pub(crate) struct CorrectAggregates;

impl ExprPlanner for CorrectAggregates {
    fn plan_aggregate(&self, call: RawAggregateExpr) -> Result<PlannerResult<RawAggregateExpr>> {
        if call.func.name() != "string_agg" {
            return Ok(PlannerResult::Original(call));
        }
        let RawAggregateExpr { func, args, distinct, filter, order_by, null_treatment } = call;
        let call =
            AggregateFunction::new_udf(func, args, distinct, filter, order_by, null_treatment);
        Ok(PlannerResult::Planned(cast(Expr::AggregateFunction(call), DataType::Utf8View)))
    }

    fn plan_window(&self, call: RawWindowExpr) -> Result<PlannerResult<RawWindowExpr>> {
        if call.func_def.name() != "string_agg" {
            return Ok(PlannerResult::Original(call));
        }
        let RawWindowExpr {
            func_def,
            args,
            partition_by,
            order_by,
            window_frame,
            filter,
            null_treatment,
            distinct,
        } = call;
        let params = WindowFunctionParams {
            args,
            partition_by,
            order_by,
            window_frame,
            filter,
            null_treatment,
            distinct,
        };
        let call = WindowFunction { fun: func_def, params };
        Ok(PlannerResult::Planned(cast(call.into(), DataType::Utf8View)))
    }
}

/// Corrects a call of an aggregate or window function, and keeps its type.
pub(super) fn correct_arguments(expr: &mut Expr, schema: &DFSchema) -> Result<()> {
    correct_distinct(expr)?;
    check_distinct_integers(expr, schema);
    // The memory of a result is counted only after a whole batch has added its separators.
    if let Some(("string_agg", [_, separator], _)) = call_parts(expr)
        && constant(separator).is_some_and(|it| it.size() > SEPARATOR_BYTES_MAX)
    {
        return plan_err!("the separator of string_agg exceeds {} KiB", SEPARATOR_BYTES_MAX >> 10);
    }
    // Without an order, each list or struct would count with the size of its whole batch.
    if let Expr::AggregateFunction(AggregateFunction { func, params }) = expr
        && matches!(func.name(), "any_value" | "first_value")
        && params.order_by.is_empty()
        && params.args[0].get_type(schema).is_ok_and(|it| it.is_nested())
    {
        params.order_by.push(lit(true).sort(true, false));
    }
    match expr {
        Expr::AggregateFunction(AggregateFunction { func, params })
            if !params.order_by.is_empty() =>
        {
            if func.name() == "any_value" {
                (*func, params.distinct) = (first_value_udaf(), false);
                params.null_treatment = Some(NullTreatment::IgnoreNulls);
            } else if UNORDERED.split(' ').any(|it| func.name().starts_with(it)) {
                // The sort keys would become further arguments, so `count` would skip the rows in which they are null.
                params.order_by.clear();
            }
        }
        Expr::WindowFunction(call) => {
            if let ("nth_value", [_, position]) = (call.fun.name(), &call.params.args[..])
                && let Some(ScalarValue::Int64(Some(..0))) =
                    constant(&cast(position.clone(), DataType::Int64))
            {
                return plan_err!(
                    "the position of nth_value cannot be negative\nuse last_value, or reverse the order of the window"
                );
            }
        }
        _ => {}
    }
    Ok(())
}

/// Makes a statistic of distinct integers fail if it would round them to doubles, and thereby merge them.
fn check_distinct_integers(call: &mut Expr, schema: &DFSchema) {
    let is_distinct = is_distinct(call);
    if let Some(("median" | "percentile_cont" | "var" | "var_pop", [value, ..], _)) =
        call_parts(call).filter(|_| is_distinct)
        && matches!(value.get_type(schema), Ok(DataType::Int64 | DataType::UInt64))
    {
        *value = Step::FitsDouble.of(std::mem::take(value));
    }
}

fn correct_distinct(call: &mut Expr) -> Result<()> {
    let name = match call {
        Expr::AggregateFunction(it) if it.params.distinct => {
            // Its accumulator for groups ignores `DISTINCT`.
            if it.func.name() == "bit_xor" {
                it.func = plain(&it.func);
            }
            it.func.name()
        }
        Expr::WindowFunction(it) if it.params.distinct => {
            if it.fun.name() == "count" && it.params.args.len() > 1 {
                return not_impl_err!("count(DISTINCT …) of several values over a window");
            }
            it.fun.name()
        }
        _ => return Ok(()),
    };
    if WITH_DISTINCT.split(' ').any(|it| name.starts_with(it)) {
        return Ok(());
    }
    not_impl_err!("{name}(DISTINCT …)\nremove the duplicates with SELECT DISTINCT in a subquery")
}
