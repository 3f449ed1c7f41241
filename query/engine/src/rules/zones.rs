//! Corrects the conversions in which `DataFusion` ignores or misapplies the time zone.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::Result;
use datafusion::functions::datetime::to_local_time;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Cast, Expr, ExprSchemable as _, LogicalPlan, TryCast, cast};

use super::rewrite_expressions;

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
