//! Corrects the results of `string_agg` and `regr_r2`, and the calls that would misread their `ORDER BY` or their position.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, Float64Array};
use datafusion::arrow::datatypes::{DataType, Field, Float64Type};
use datafusion::common::{Result, ScalarValue, plan_err};
use datafusion::functions_aggregate::first_last::first_value_udaf;
use datafusion::functions_aggregate::regr::regr_sxx_udaf;
use datafusion::logical_expr::expr::{
    AggregateFunction, NullTreatment, WindowFunction, WindowFunctionParams,
};
use datafusion::logical_expr::planner::{
    ExprPlanner, PlannerResult, RawAggregateExpr, RawWindowExpr,
};
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarUDF, cast};

use super::constant;
use crate::function::Function;

/// The functions whose results [`CorrectAggregates`] converts.
const CONVERTED: [&str; 2] = ["string_agg", "regr_r2"];

/// The starts of the names of the aggregate functions whose results do not depend on the order of their input.
const UNORDERED: &str = "approx_distinct approx_median avg bit_ bool_ corr count covar_ max median min regr_ stddev sum var";

#[derive(Debug)]
pub(crate) struct CorrectAggregates;

impl ExprPlanner for CorrectAggregates {
    fn plan_aggregate(&self, call: RawAggregateExpr) -> Result<PlannerResult<RawAggregateExpr>> {
        if !CONVERTED.contains(&call.func.name()) {
            return Ok(PlannerResult::Original(call));
        }
        let RawAggregateExpr { func, args, distinct, filter, order_by, null_treatment } = call;
        let call =
            AggregateFunction::new_udf(func, args, distinct, filter, order_by, null_treatment);
        Ok(PlannerResult::Planned(converted(Expr::AggregateFunction(call))))
    }

    fn plan_window(&self, call: RawWindowExpr) -> Result<PlannerResult<RawWindowExpr>> {
        if !CONVERTED.contains(&call.func_def.name()) {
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
        Ok(PlannerResult::Planned(converted(WindowFunction { fun: func_def, params }.into())))
    }
}

fn converted(call: Expr) -> Expr {
    let mut spread = call.clone();
    match &mut spread {
        Expr::AggregateFunction(it) if it.func.name() == "regr_r2" => it.func = regr_sxx_udaf(),
        Expr::WindowFunction(it) if it.fun.name() == "regr_r2" => it.fun = regr_sxx_udaf().into(),
        // `string_agg` returns `LargeUtf8`, and that Arrow type stands for `jsonb`.
        _ => return cast(call, DataType::Utf8View),
    }
    // `regr_r2` is null if either variable is constant. It must be 1 unless the independent one is.
    let function = Function::new("r2_or_one", Field::new("", DataType::Float64, true), |call| {
        let columns = ColumnarValue::values_to_arrays(&call.args)?;
        let [fits, spreads] = [0, 1].map(|at| columns[at].as_primitive::<Float64Type>().iter());
        let fits = fits.zip(spreads).map(|(fit, spread)| fit.or((spread? > 0.0).then_some(1.0)));
        Ok(Arc::new(fits.collect::<Float64Array>()))
    });
    ScalarUDF::from(function.hidden()).call(vec![call, spread])
}

/// Corrects a call of an aggregate or window function, and keeps its type.
pub(super) fn correct_arguments(expr: &mut Expr) -> Result<()> {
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
