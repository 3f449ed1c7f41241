//! Makes `count(DISTINCT …)` of rows and lists collect their encodings. `DataFusion` would keep the whole batch of each value, and
//! count that batch against the memory limit once for each of its values.

use super::Helper;
use crate::rewrites::{input_schema, rewrite_expressions};
use std::sync::Arc;

use datafusion::arrow::array::{Array as _, ArrayRef, BinaryViewArray};
use datafusion::arrow::row::{RowConverter, SortField};
use datafusion::common::Result;
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan};

pub(crate) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    if !matches!(node, LogicalPlan::Aggregate(_)) {
        return Ok(node);
    }
    let schema = input_schema(&node);
    rewrite_expressions(node, |mut expr| {
        if let Expr::AggregateFunction(call) = &mut expr
            && call.params.distinct
            && let ("count", [value]) = (call.func.name(), &mut call.params.args[..])
            && let data_type = value.get_type(&schema)?
            && data_type.is_nested()
            && RowConverter::supports_fields(&[SortField::new(data_type)])
        {
            Helper::EncodeRow.wrap(value);
        }
        Ok(expr)
    })
}

pub(super) fn encode(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let converter = RowConverter::new(vec![SortField::new(columns[0].data_type().clone())])?;
    let rows = converter.convert_columns(columns)?;
    let encoded =
        rows.iter().enumerate().map(|(at, row)| columns[0].is_valid(at).then(|| row.data()));
    Ok(Arc::new(encoded.collect::<BinaryViewArray>()))
}
