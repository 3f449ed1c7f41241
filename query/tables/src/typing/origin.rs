//! Finds the floats that are computed from a log or a file.
//!
//! `PostgreSQL` keeps 15 digits of a double that becomes a `numeric`. A double of a log is a number that someone wrote, often with
//! more digits, so it is converted through its shortest text.

use std::collections::HashSet;
use std::sync::Arc;

use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::catalog::cte_worktable::CteWorkTable;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::common::{Column, Result};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Distinct, Expr, ExprSchemable as _, LogicalPlan, ScalarUDF};
use pyralog_engine::{Function, is_log_or_file};

use crate::error::arrow;

/// The columns that are computed from a log or a file.
type Columns = HashSet<Column>;

/// Makes the casts to `numeric` in a plan keep all digits of these floats.
pub(super) fn keep_digits(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut reads_log = false;
    plan.apply_with_subqueries(|node| {
        reads_log |=
            matches!(node, LogicalPlan::TableScan(_)) && are_from_logs(node).contains(&true);
        Ok(TreeNodeRecursion::Continue)
    })?;
    if reads_log { rewrite(plan, &Columns::new()) } else { Ok(plan) }
}

/// Returns for each column of a plan whether it is computed from a log or a file.
pub(crate) fn are_from_logs(plan: &LogicalPlan) -> Vec<bool> {
    outputs(plan, &Columns::new())
}

/// `outer` has the columns of the enclosing queries.
fn rewrite(node: LogicalPlan, outer: &Columns) -> Result<LogicalPlan> {
    let (inputs, schema) = (input_flags(&node, outer), merge_schema(&node.inputs()));
    let (own, mut scopes) = (input_columns(&node, &inputs), inputs.into_iter().map(|it| it.outer));
    let node = node.map_children(|input| {
        rewrite(input, &scopes.next().unwrap_or_default()).map(Transformed::yes)
    })?;
    let visible = &own | outer;
    let rewrite_expr = |mut expr: Expr| {
        match &mut expr {
            Expr::ScalarSubquery(it)
            | Expr::Exists(Exists { subquery: it, .. })
            | Expr::InSubquery(InSubquery { subquery: it, .. })
            | Expr::SetComparison(SetComparison { subquery: it, .. }) => {
                it.subquery = Arc::new(rewrite(LogicalPlan::clone(&it.subquery), &visible)?);
            }
            // A conversion has the name of its result type.
            Expr::ScalarFunction(call) if call.name().starts_with("numeric") => {
                if let [value] = &mut call.args[..]
                    && let Some(text) = value.get_type(&schema).ok().and_then(text_type)
                    && is_from_log(value, &own, outer)
                {
                    *value = shortest_text(text).call(vec![value.clone()]);
                }
            }
            _ => {}
        }
        Ok(Transformed::yes(expr))
    };
    Ok(node.data.map_expressions(|it| it.transform_up(rewrite_expr))?.data)
}

fn text_type(source: DataType) -> Option<DataType> {
    match source {
        DataType::List(it) if it.data_type().is_floating() => {
            Some(DataType::new_list(DataType::Utf8, true))
        }
        other => other.is_floating().then_some(DataType::Utf8),
    }
}

fn shortest_text(result: DataType) -> ScalarUDF {
    let function = Function::new("shortest_text", Field::new("", result, true), |call| {
        cast(&call.args[0].to_array(1)?, call.return_type()).map_err(arrow)
    });
    function.hidden().into()
}

/// One input of a node.
struct Input {
    /// The columns of other queries that it can refer to.
    outer: Columns,
    are_from_logs: Vec<bool>,
}

/// A lateral join and a recursive query let their second input refer to the first.
fn input_flags(node: &LogicalPlan, outer: &Columns) -> Vec<Input> {
    let (mut inputs, mut outer) = (Vec::new(), outer.clone());
    for input in node.inputs() {
        let are_from_logs = outputs(input, &outer);
        let columns: Vec<_> = flagged(input, &are_from_logs).collect();
        inputs.push(Input { outer: outer.clone(), are_from_logs });
        match node {
            LogicalPlan::Join(_) => outer.extend(columns),
            LogicalPlan::RecursiveQuery(query) => {
                let names = flagged(node, &inputs[0].are_from_logs);
                outer.extend(names.map(|it| Column::new(Some(&*query.name), it.name)));
            }
            _ => {}
        }
    }
    inputs
}

fn input_columns(node: &LogicalPlan, inputs: &[Input]) -> Columns {
    let plans = node.inputs().into_iter().zip(inputs);
    plans.flat_map(|(plan, input)| flagged(plan, &input.are_from_logs)).collect()
}

fn flagged(plan: &LogicalPlan, flags: &[bool]) -> impl Iterator<Item = Column> {
    plan.schema().columns().into_iter().zip(flags).filter(|it| *it.1).map(|it| it.0)
}

fn outputs(node: &LogicalPlan, outer: &Columns) -> Vec<bool> {
    let inputs = input_flags(node, outer);
    let (own, columns) = (input_columns(node, &inputs), node.schema().columns());
    let test = |expr: &Expr| is_from_log(expr, &own, outer);
    let by_position = |index| inputs.iter().any(|it| it.are_from_logs.get(index) == Some(&true));
    match node {
        LogicalPlan::TableScan(scan) => {
            let Ok(table) = source_as_provider(&scan.source) else {
                return vec![false; columns.len()];
            };
            if table.is::<CteWorkTable>() {
                return columns.iter().map(|it| outer.contains(it)).collect();
            }
            vec![is_log_or_file(&*table); columns.len()]
        }
        LogicalPlan::Projection(it) => it.expr.iter().map(test).collect(),
        LogicalPlan::Distinct(Distinct::On(it)) => it.select_expr.iter().map(test).collect(),
        LogicalPlan::Values(it) => {
            (0..columns.len()).map(|index| it.values.iter().any(|row| test(&row[index]))).collect()
        }
        LogicalPlan::Unnest(it) => it.dependency_indices.iter().copied().map(by_position).collect(),
        LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) | LogicalPlan::Join(_) => {
            let computed = node.columnized_output_exprs().unwrap_or_default();
            let computed: Columns =
                computed.into_iter().filter(|it| test(it.0)).map(|it| it.1).collect();
            columns.iter().map(|it| own.contains(it) || computed.contains(it)).collect()
        }
        _ => (0..columns.len()).map(by_position).collect(),
    }
}

/// Conditions, partitions and orders only select a value, so they do not count.
fn is_from_log(expr: &Expr, own: &Columns, outer: &Columns) -> bool {
    let (test, mut is_found) = (|it: &Expr| is_from_log(it, own, outer), false);
    let visited = expr.apply(|it| {
        is_found |= match it {
            Expr::Column(column) => own.contains(column),
            Expr::OuterReferenceColumn(_, column) => outer.contains(column),
            Expr::ScalarSubquery(it) => outputs(&it.subquery, &(own | outer)).contains(&true),
            Expr::Case(it) => {
                it.when_then_expr.iter().map(|it| &it.1).chain(&it.else_expr).any(|it| test(it))
            }
            Expr::AggregateFunction(it) => it.params.args.iter().any(test),
            Expr::WindowFunction(it) => it.params.args.iter().any(test),
            _ => return Ok(TreeNodeRecursion::Continue),
        };
        Ok(TreeNodeRecursion::Jump)
    });
    visited.is_ok() && is_found
}
