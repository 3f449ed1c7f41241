//! Passes the order of a sorted subquery to the aggregates, windows, limits, `unnest` and `DISTINCT ON` that have none of their own.
//!
//! SQL leaves that order open, but `PostgreSQL` and `DuckDB` keep it, and queries such as `json_agg(t)` or `row_number() OVER ()` rely on it.

use super::{columns, has_subquery, project, rewrite_expressions, with_inputs};
use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::TreeNode as _;
use datafusion::common::{Column, Result};
use datafusion::functions::expr_fn::greatest;
use datafusion::functions_nested::expr_fn::{array_length, range};
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::{
    Expr, LogicalPlan, LogicalPlanBuilder, Sort, SortExpr, Unnest, WindowFrameUnits, cast, lit,
};

/// The aggregate and window functions whose results depend on the order of their rows.
const POSITIONAL: &str =
    "array_agg first_value lag last_value lead nth_value ntile row_number string_agg";

/// The window functions for which all rows without an order are equal.
const RANKS: &str = "cume_dist dense_rank percent_rank rank";

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    // The calls of one node must have the same keys, and only some of these will get an order.
    if let LogicalPlan::Window(it) = &node
        && let (ordered, others) = it
            .window_expr
            .iter()
            .cloned()
            .partition::<Vec<_>, _>(|it| lacks_order(&it.clone().unalias()))
        && !ordered.is_empty()
        && !others.is_empty()
        && is_sorted(&it.input)
    {
        let window = |calls, input| {
            rewrite(LogicalPlan::Window(datafusion::logical_expr::Window::try_new(calls, input)?))
        };
        let lower = window(others, Arc::clone(&it.input))?;
        return project(window(ordered, Arc::new(lower))?, columns(&node));
    }
    let keeps_order = match &node {
        LogicalPlan::Unnest(_) => true,
        LogicalPlan::Window(it) if it.window_expr.iter().all(has_no_keys) => true,
        LogicalPlan::Window(it) if needs_order(&it.window_expr) => false,
        LogicalPlan::Aggregate(it) if needs_order(&it.aggr_expr) => false,

        LogicalPlan::Limit(it) if loses_order(&it.input)? => return sorted_limit(node),
        _ => return Ok(node),
    };
    let Some((input, mut keys)) = with_keys(node.inputs()[0])? else { return Ok(node) };
    let visible = columns(&node);
    let mut rows = match &node {
        LogicalPlan::Unnest(it) => {
            let (rows, position) = with_positions(it, input)?;
            keys.push(position);
            rows
        }
        _ => with_inputs(rewrite_expressions(node, |it| Ok(ordered(it, &keys)))?, vec![input])?,
    };
    if keeps_order {
        rows = LogicalPlan::Sort(Sort { expr: keys, input: Arc::new(rows), fetch: None });
    }
    project(rows, visible)
}

/// Unnests the lists of another input. Also returns the key for the order of the elements of a row, because sorts are not stable.
fn with_positions(node: &Unnest, input: LogicalPlan) -> Result<(LogicalPlan, SortExpr)> {
    let name = hidden_name(input.schema().fields().len() + node.schema.fields().len());
    let (mut unnested, options) = (node.exec_columns.clone(), node.options.clone());
    let lists = &node.list_type_columns;
    let rows = if !lists.is_empty() && lists.iter().all(|it| it.1.depth == 1) {
        let own = columns(&node.input);
        let lengths = lists.iter().map(|it| cast(array_length(own[it.0].clone()), DataType::Int64));
        let positions = range(lit(0_i64), greatest(lengths.collect()), lit(1_i64)).alias(&name);
        let input = project(input.clone(), [columns(&input), vec![positions]].concat())?;
        unnested.push(Column::from_name(&name));
        LogicalPlanBuilder::from(input).unnest_columns_with_options(unnested, options)?
    } else {
        // The elements of one row arrive in order.
        let rows =
            LogicalPlanBuilder::from(input).unnest_columns_with_options(unnested, options)?;
        rows.window([row_number().alias(&name)])?
    };
    Ok((rows.build()?, Expr::Column(Column::from_name(name)).sort(true, false)))
}

/// Returns whether a node is not itself a sort, and its subqueries or outer references become joins, which have no order.
fn loses_order(node: &LogicalPlan) -> Result<bool> {
    let is_joined = |it: &LogicalPlan| {
        Ok(it.contains_outer_reference() || it.expressions().iter().any(has_subquery))
    };
    match node {
        LogicalPlan::Sort(_) => Ok(false),
        LogicalPlan::Projection(it) if !it.expr.iter().any(has_subquery) => loses_order(&it.input),
        _ => node.exists(is_joined),
    }
}

fn sorted_limit(limit: LogicalPlan) -> Result<LogicalPlan> {
    let Some((input, keys)) = with_keys(limit.inputs()[0])? else { return Ok(limit) };
    let (visible, input) = (columns(&limit), Arc::new(input));
    let sort = LogicalPlan::Sort(Sort { expr: keys, input, fetch: None });
    project(with_inputs(limit, vec![sort])?, visible)
}

/// Returns whether an expression is a window call without `PARTITION BY` and `ORDER BY`.
pub(crate) fn has_no_keys(call: &Expr) -> bool {
    matches!(call.clone().unalias(), Expr::WindowFunction(it) if it.params.partition_by.is_empty() && it.params.order_by.is_empty())
}

fn ordered(mut expr: Expr, keys: &[SortExpr]) -> Expr {
    match (lacks_order(&expr), &mut expr) {
        (true, Expr::AggregateFunction(it)) => it.params.order_by = keys.to_vec(),
        (true, Expr::WindowFunction(it)) => it.params.order_by = keys.to_vec(),
        _ => {}
    }
    expr
}

/// Returns whether any of these aggregates or windows depends on the order of its input.
pub(crate) fn needs_order(calls: &[Expr]) -> bool {
    calls.iter().any(|it| lacks_order(&it.clone().unalias()))
}

/// Returns whether an expression is a call that depends on the order of its rows, but has no `ORDER BY`.
fn lacks_order(expr: &Expr) -> bool {
    let name = match expr {
        Expr::AggregateFunction(it) if !it.params.distinct => it.func.name(),
        Expr::WindowFunction(it) if !it.params.distinct => it.fun.name(),
        _ => return false,
    };
    let is_among =
        |names: &str| names.split(' ').any(|it| it == name.trim_start_matches("varying_"));
    match expr {
        Expr::AggregateFunction(it) => it.params.order_by.is_empty() && is_among(POSITIONAL),
        Expr::WindowFunction(it) => {
            let frame = &it.params.window_frame;
            let is_whole = frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded();
            it.params.order_by.is_empty()
                && frame.units == WindowFrameUnits::Rows
                && (is_among(POSITIONAL) || !is_whole && !is_among(RANKS))
        }
        _ => false,
    }
}

/// Returns whether the rows of a node are those of a sorted subquery.
pub(crate) fn is_sorted(node: &LogicalPlan) -> bool {
    matches!(with_keys(node), Ok(Some(_)))
}

/// Returns the sort keys of a node's rows, if they are sorted, and the node with the additional columns that these keys need.
fn with_keys(node: &LogicalPlan) -> Result<Option<(LogicalPlan, Vec<SortExpr>)>> {
    let input = match node {
        LogicalPlan::Sort(it) => {
            return Ok(Some((node.clone(), it.expr.clone())));
        }
        // A correlated subquery becomes a join, which would not keep the order of an outer list.
        LogicalPlan::Unnest(it)
            if it.input.contains_outer_reference()
                && matches!(it.input.inputs()[..], [LogicalPlan::EmptyRelation(_)]) =>
        {
            let (rows, position) = with_positions(it, (*it.input).clone())?;
            return Ok(Some((rows, vec![position])));
        }
        LogicalPlan::Filter(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Projection(_)
        | LogicalPlan::Subquery(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Window(_) => node.inputs()[0],
        _ => return Ok(None),
    };
    let Some((extended, keys)) = with_keys(input)? else { return Ok(None) };
    Ok(Some(match node {
        LogicalPlan::Projection(it) => {
            by_last_columns(project(extended, with_hidden(it.expr.clone(), &keys))?, &keys)
        }
        LogicalPlan::SubqueryAlias(_) => {
            let rows = project(extended, with_hidden(columns(input), &keys))?;
            by_last_columns(with_inputs(node.clone(), vec![rows])?, &keys)
        }
        _ => (with_inputs(node.clone(), vec![extended])?, keys),
    }))
}

fn with_hidden(mut values: Vec<Expr>, keys: &[SortExpr]) -> Vec<Expr> {
    for key in keys {
        values.push(key.expr.clone().alias(hidden_name(values.len())));
    }
    values
}

fn hidden_name(position: usize) -> String {
    format!("$sorted{position}")
}

/// Returns a node whose last columns have the values of `keys`, and the same order by these columns.
fn by_last_columns(node: LogicalPlan, keys: &[SortExpr]) -> (LogicalPlan, Vec<SortExpr>) {
    let added = columns(&node).split_off(node.schema().fields().len() - keys.len());
    (node, keys.iter().zip(added).map(|(key, column)| key.with_expr(column)).collect())
}
