//! Makes extremes, windows, `DISTINCT`, ties and pruning of floating-point numbers correct for infinities, NaN and -0.0.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, BooleanArray};
use datafusion::arrow::compute;
use datafusion::arrow::datatypes::{DataType, Float64Type, Int64Type};
use datafusion::common::tree_node::TreeNode as _;
use datafusion::common::{DFSchema, Result};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::expr::{AggregateFunction, Sort};
use datafusion::logical_expr::{
    Case, Distinct, Expr, ExprSchemable as _, LogicalPlan, Signature, Volatility, cast, lit,
};

use super::{
    call_parts, compared_operands, constant, convert_aggregates, input_schema, rewrite_expressions,
};
use crate::file::listing_table;
use crate::function::{conversion, scalar_function};

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    let schema = input_schema(&node);
    let mut node = rewrite_expressions(node, |expr| equate_zeros(expr, &schema))?;
    match &mut node {
        LogicalPlan::Sort(sort) => normalize_ties(&mut sort.expr, &schema),
        LogicalPlan::Distinct(Distinct::On(it)) => {
            let sorts = it.sort_expr.iter_mut().flatten().map(|it| &mut it.expr);
            sorts.chain(&mut it.on_expr).for_each(|it| normalize_zero(it, &schema));
        }
        _ => {}
    }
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
            convert_aggregates(node, |call, result, _| {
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

/// Makes -0.0 equal 0.0 in the expressions that compare the bits of their operands.
fn equate_zeros(mut expr: Expr, schema: &DFSchema) -> Result<Expr> {
    let normalize = |it: &mut Expr| normalize_zero(it, schema);
    // The optimizer compares constants with each other, and a list is a set of bits.
    for operand in compared_operands(&mut expr) {
        if is_negative_zero(operand, schema) {
            normalize(operand);
        }
    }
    match &mut expr {
        Expr::AggregateFunction(AggregateFunction { params, .. }) if params.distinct => {
            let sorts = params.order_by.iter_mut().map(|it| &mut it.expr);
            sorts.chain(&mut params.args).for_each(normalize);
        }
        Expr::AggregateFunction(call) => normalize_ties(&mut call.params.order_by, schema),
        Expr::WindowFunction(call) if call.params.distinct => {
            call.params.args.iter_mut().for_each(normalize);
        }
        Expr::Case(Case { expr: Some(value), when_then_expr, .. }) => {
            let compared = when_then_expr.iter_mut().map(|it| &mut it.0).chain([value]);
            compared.map(Box::as_mut).for_each(normalize);
        }
        // An operand may be volatile or a long expression, so a `CASE` cannot replace the call.
        Expr::ScalarFunction(call)
            if call.name() == "nullif" && call.args[0].get_type(schema)?.is_floating() =>
        {
            let signature = Signature::any(2, Volatility::Immutable);
            call.func = Arc::new(scalar_function("nullif_float", signature, None, |operands| {
                let [a, b] = [0, 1].map(|at| compute::cast(&operands[at], &DataType::Float64));
                let (a, b) = (a?, b?);
                let (a, b) = (a.as_primitive::<Float64Type>(), b.as_primitive::<Float64Type>());
                let is_equal = |a: f64, b: f64| double_rank(a + 0.0) == double_rank(b + 0.0);
                Ok(compute::nullif(&operands[0], &BooleanArray::from_binary(a, b, is_equal))?)
            }));
        }
        _ => {}
    }
    Ok(expr)
}

fn is_negative_zero(value: &Expr, schema: &DFSchema) -> bool {
    !value.any_column_refs()
        && value.get_type(schema).is_ok_and(|it| it.is_floating())
        && constant(value).and_then(|it| it.cast_to(&DataType::Float64).ok())
            == Some((-0.0_f64).into())
}

/// Lets the later sort keys decide between -0.0 and 0.0.
fn normalize_ties(sorts: &mut [Sort], schema: &DFSchema) {
    for sort in sorts.iter_mut().rev().skip(1) {
        normalize_zero(&mut sort.expr, schema);
    }
}

pub(super) fn reads_file(plan: &LogicalPlan) -> Result<bool> {
    plan.exists(|node| {
        let LogicalPlan::TableScan(scan) = node else { return Ok(false) };
        Ok(source_as_provider(&scan.source).is_ok_and(|it| listing_table(&*it).is_some()))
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

pub(super) fn rank(double: Expr) -> Expr {
    conversion("rank_of_double", [DataType::Float64, DataType::Int64], |doubles| {
        Ok(Arc::new(doubles.as_primitive::<Float64Type>().unary::<_, Int64Type>(double_rank)))
    })
    .call(vec![double])
}

pub(super) fn unrank(rank: Expr) -> Expr {
    let each = |it| f64::from_bits(flip_negative(it).cast_unsigned());
    conversion("double_of_rank", [DataType::Int64, DataType::Float64], move |ranks| {
        Ok(Arc::new(ranks.as_primitive::<Int64Type>().unary::<_, Float64Type>(each)))
    })
    .call(vec![rank])
}
