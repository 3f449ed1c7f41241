//! Corrects the conversions in which `DataFusion` ignores or misapplies the time zone.

use std::sync::Arc;

use datafusion::arrow::compute;
use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{DFSchema, Result};
use datafusion::functions::datetime::to_local_time;
use datafusion::functions::math::expr_fn::round;
use datafusion::logical_expr::planner::RawBinaryExpr;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    Cast, Expr, ExprSchemable as _, LogicalPlan, ScalarUDF, TryCast, cast, lit,
};
use datafusion::sql::sqlparser::ast::BinaryOperator;

use super::final_types::IMPLICIT;
use super::rewrite_expressions;
use crate::function::{invoke, scalar_function};

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = merge_schema(&node.inputs());
    let zone = |it: &Expr| match it.get_type(&schema) {
        Ok(DataType::Timestamp(_, zone)) => zone.filter(|it| !matches!(&**it, "UTC" | "+00:00")),
        _ => None,
    };
    rewrite_expressions(node, |mut expr| {
        // `to_timestamp` would count the seconds from a local midnight.
        if let Expr::ScalarFunction(call) = &expr
            && let ("to_timestamp", [seconds]) = (call.name(), &call.args[..])
            && seconds.get_type(&schema).is_ok_and(|it| it.is_integer())
            && let zone @ Some(_) = zone(&expr)
        {
            let instant = cast(seconds.clone(), DataType::Timestamp(TimeUnit::Second, zone));
            return Ok(cast(instant, expr.get_type(&schema)?));
        }
        // A double does not hold the nanoseconds of a recent time.
        if let Expr::ScalarFunction(call) = &expr
            && let ("to_timestamp", [seconds]) = (call.name(), &call.args[..])
            && matches!(seconds.get_type(&schema), Ok(DataType::Float64))
            && let Ok(DataType::Timestamp(unit, zone)) = expr.get_type(&schema)
        {
            let ticks = cast(round(vec![seconds.clone() * lit(1e6)]), DataType::Int64);
            let instant = cast(ticks, DataType::Timestamp(TimeUnit::Microsecond, zone.clone()));
            return Ok(cast(instant, DataType::Timestamp(unit, zone)));
        }
        if let Expr::ScalarFunction(call) = &expr
            && call.name().starts_with("to_timestamp")
            && call
                .args
                .first()
                .is_some_and(|it| it.get_type(&schema).is_ok_and(|it| it.is_string()))
            && let Ok(result @ DataType::Timestamp(_, Some(_))) = expr.get_type(&schema)
        {
            // Unlike the function, a cast accepts a local time that the zone skips or repeats.
            if let [text] = &call.args[..]
                && zone(&expr).is_some()
            {
                return Ok(cast(text.clone(), result));
            }
            return Ok(with_zone(Arc::clone(&call.func), result).call(call.args.clone()));
        }
        if let Expr::Cast(Cast { expr: value, field })
        | Expr::TryCast(TryCast { expr: value, field }) = &mut expr
            && matches!(field.data_type(), DataType::Timestamp(_, None))
            && zone(value).is_some()
        {
            **value = to_local_time().call(vec![std::mem::take(&mut **value)]);
        }
        Ok(expr)
    })
}

/// Returns the zone to which an expression converts an instant, as `AT TIME ZONE` does.
pub(crate) fn converted_zone<'e>(mut expr: &'e Expr, schema: &DFSchema) -> Option<&'e str> {
    while let Expr::Alias(it) = expr {
        expr = &it.expr;
    }
    let Expr::Cast(Cast { expr: value, field }) = expr else { return None };
    let DataType::Timestamp(_, Some(zone)) = field.data_type() else { return None };
    let is_instant = matches!(value.get_type(schema), Ok(DataType::Timestamp(_, Some(_))));
    (is_instant && field.name() != IMPLICIT).then_some(&**zone)
}

/// Subtracts or compares the local times of two instants that are converted to different zones.
pub(super) fn compare_local_times(operation: &mut RawBinaryExpr, schema: &DFSchema) {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, Minus, NotEq};
    if matches!(operation.op, Minus | Eq | NotEq | Lt | LtEq | Gt | GtEq)
        && let Some(left) = converted_zone(&operation.left, schema)
        && converted_zone(&operation.right, schema).is_some_and(|right| left != right)
    {
        for operand in [&mut operation.left, &mut operation.right] {
            if let Ok(DataType::Timestamp(unit, _)) = operand.get_type(schema) {
                *operand = cast(std::mem::take(operand), DataType::Timestamp(unit, None));
            }
        }
    }
}

/// Wraps a function such as `to_timestamp`, whose result for a column of text lacks the time zone of its type.
fn with_zone(function: Arc<ScalarUDF>, result: DataType) -> ScalarUDF {
    let (name, signature) = (format!("zoned_{}", function.name()), function.signature().clone());
    scalar_function(&name, signature, Some(result.clone()), move |arguments| {
        let times = invoke(&function, arguments, result.clone())?;
        Ok(compute::cast(&compute::cast(&times, &DataType::Int64)?, &result)?)
    })
}
