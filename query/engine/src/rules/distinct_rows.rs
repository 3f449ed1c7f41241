//! Makes `count(DISTINCT …)` of rows and lists collect their encodings. `DataFusion` would keep the whole batch of each value, and
//! count that batch against the memory limit once for each of its values.

use std::sync::Arc;

use datafusion::arrow::array::{Array as _, ArrayRef, BinaryViewArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::row::{RowConverter, SortField};
use datafusion::common::Result;
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, Signature, Volatility};

use super::{input_schema, rewrite_expressions};
use crate::function::scalar_function;

/// Follows the rules that give equal values the same bits.
pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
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
            let signature = Signature::any(1, Volatility::Immutable);
            let encoded =
                scalar_function("encode_row", signature, Some(DataType::BinaryView), encode);
            *value = encoded.call(vec![std::mem::take(value)]);
        }
        Ok(expr)
    })
}

fn encode(columns: &[ArrayRef]) -> Result<ArrayRef> {
    let converter = RowConverter::new(vec![SortField::new(columns[0].data_type().clone())])?;
    let rows = converter.convert_columns(columns)?;
    let encoded =
        rows.iter().enumerate().map(|(at, row)| columns[0].is_valid(at).then(|| row.data()));
    Ok(Arc::new(encoded.collect::<BinaryViewArray>()))
}
