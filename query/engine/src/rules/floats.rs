//! Makes extremes, windows and pruning of floating-point numbers correct for infinities, NaN and -0.0.

use std::sync::Arc;

use datafusion::arrow::array::AsArray as _;
use datafusion::arrow::datatypes::{DataType, Float64Type, Int64Type};
use datafusion::common::tree_node::TreeNode as _;
use datafusion::common::{DFSchema, Result};
use datafusion::datasource::listing::ListingTable;
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, cast, lit};

use super::{call_parts, convert_aggregates, rewrite_expressions};
use crate::function::conversion;

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = merge_schema(&node.inputs());
    match &node {
        LogicalPlan::Window(_) => rewrite_expressions(node, |mut expr| {
            if let Expr::WindowFunction(call) = &mut expr {
                let order = call.params.order_by.iter_mut().map(|it| &mut it.expr);
                for key in call.params.partition_by.iter_mut().chain(order) {
                    normalize_zero(key, &schema);
                }
            }
            Ok(expr)
        }),
        // The statistics of Parquet ignore NaN. An expression in place of the column keeps them from pruning rows.
        LogicalPlan::Filter(_) | LogicalPlan::Sort(_) | LogicalPlan::Join(_)
            if reads_file(&node)? =>
        {
            rewrite_expressions(node, |mut expr| {
                if matches!(expr, Expr::Column(_)) {
                    normalize_zero(&mut expr, &schema);
                }
                Ok(expr)
            })
        }
        // The extremes of groups start at the largest finite number, and forget all values before a NaN.
        LogicalPlan::Aggregate(it) if !it.group_expr.is_empty() => {
            convert_aggregates(node, |call, result| {
                let Some(("min" | "max", [value], _)) =
                    call_parts(call).filter(|_| result.is_floating())
                else {
                    return Ok(None);
                };
                *value = rank(cast(value.clone(), DataType::Float64));
                let result = result.clone();
                Ok(Some(Box::new(move |extreme| cast(unrank(extreme), result))))
            })
        }
        _ => Ok(node),
    }
}

fn reads_file(plan: &LogicalPlan) -> Result<bool> {
    plan.exists(|node| {
        let LogicalPlan::TableScan(scan) = node else { return Ok(false) };
        Ok(source_as_provider(&scan.source).is_ok_and(|it| it.is::<ListingTable>()))
    })
}

/// Turns -0.0 into 0.0, for operations that compare the bits of floating-point numbers.
pub(super) fn normalize_zero(value: &mut Expr, schema: &DFSchema) {
    if let Some(float) = value.get_type(schema).ok().filter(DataType::is_floating) {
        *value = std::mem::take(value) + cast(lit(0), float);
    }
}

/// Converts between the bits of a double and an integer that sorts like it.
fn flip_negative(bits: i64) -> i64 {
    if bits < 0 { bits ^ i64::MAX } else { bits }
}

/// Returns an integer that sorts like a double.
pub(super) fn double_rank(double: f64) -> i64 {
    flip_negative(if double.is_nan() { f64::NAN } else { double }.to_bits().cast_signed())
}

fn rank(double: Expr) -> Expr {
    conversion("rank_of_double", [DataType::Float64, DataType::Int64], |doubles| {
        Ok(Arc::new(doubles.as_primitive::<Float64Type>().unary::<_, Int64Type>(double_rank)))
    })
    .call(vec![double])
}

fn unrank(rank: Expr) -> Expr {
    let each = |it| f64::from_bits(flip_negative(it).cast_unsigned());
    conversion("double_of_rank", [DataType::Int64, DataType::Float64], move |ranks| {
        Ok(Arc::new(ranks.as_primitive::<Int64Type>().unary::<_, Float64Type>(each)))
    })
    .call(vec![rank])
}
