//! Finds the exact values of columns whose origin is not among a node's inputs: those of an outer query and of a previous iteration.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode as _, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, RecursiveQuery};

use super::{Size, Stage, compute_plan, exact_column};
use crate::rules::{is_work_table, rewrite_expressions};

/// The digits before the point to which a column of a recursive query can grow. A product with an integer still fits a decimal.
const RECURSIVE_WHOLE_DIGITS: u16 = 50;

/// Marks the exact columns that correlated subqueries and lateral joins read from the enclosing query.
pub(super) fn mark_outer_columns(plan: LogicalPlan) -> Result<LogicalPlan> {
    let marked = plan.transform_down_with_subqueries(|mut node| {
        if let LogicalPlan::Join(join) = &mut node {
            join.right = Arc::new(mark_references((*join.right).clone(), &[&join.left])?.data);
        }
        let inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
        node.map_subqueries(|it| mark_references(it, &inputs.iter().collect::<Vec<_>>()))
    });
    Ok(marked?.data)
}

fn mark_references(inner: LogicalPlan, outer: &[&LogicalPlan]) -> Result<Transformed<LogicalPlan>> {
    let exact = |expr: &Expr| match expr {
        Expr::OuterReferenceColumn(field, column) if *field.data_type() == DataType::Float64 => {
            exact_column(expr.clone(), Stage::Planned.column_size(outer, column)?)
        }
        _ => None,
    };
    // In a subquery of `inner`, the same name may belong to a nearer query.
    inner.transform_up(|node| {
        if !node.contains_outer_reference() {
            return Ok(Transformed::no(node));
        }
        rewrite_expressions(node, |it| Ok(exact(&it).unwrap_or(it))).map(Transformed::yes)
    })
}

/// Computes a recursive term again with the columns that stay exact, which are those that iterations add no places to.
pub(super) fn compute_recursion(mut query: RecursiveQuery) -> Result<LogicalPlan> {
    let columns = 0..query.static_term.schema().fields().len();
    let mut sizes: Vec<_> =
        columns.map(|it| Stage::Computed.output_size(&query.static_term, it)).collect();
    // Places pass from one column to the next in each round. A column that gains any after that gains them without end.
    let mut rounds = sizes.iter().flatten().count();
    while sizes.iter().any(Option::is_some) {
        let term = compute_plan(with_exact_rows(&query, &sizes)?)?;
        let mut is_stable = true;
        for (index, size) in sizes.iter_mut().enumerate() {
            let next = Stage::Computed.output_size(&term, index);
            if size.is_some_and(|known| next.is_none_or(|it| it.places > known.places)) {
                (*size, is_stable) = (next.filter(|_| rounds > 0), false);
            }
        }
        rounds = rounds.saturating_sub(1);
        if is_stable {
            // Integers need no correction, and may grow beyond any decimal, as factorials do.
            for size in &mut sizes {
                size.take_if(|it| it.places == 0);
            }
            query.recursive_term = Arc::new(compute_plan(with_exact_rows(&query, &sizes)?)?);
            break;
        }
    }
    Ok(LogicalPlan::RecursiveQuery(query))
}

/// Returns the recursive term, with the columns of the previous iteration marked as having these places.
fn with_exact_rows(query: &RecursiveQuery, sizes: &[Option<Size>]) -> Result<LogicalPlan> {
    let marked = (*query.recursive_term).clone().transform_down(|node| {
        if !matches!(&node, LogicalPlan::TableScan(it) if it.table_name.table() == query.name && is_work_table(it))
        {
            return Ok(Transformed::no(node));
        }
        let items = node.schema().iter().zip(sizes).map(|((table, field), size)| {
            let column = Expr::from((table, field));
            let size = size.filter(|_| *field.data_type() == DataType::Float64);
            let exact = size.and_then(|it| {
                exact_column(column.clone(), Size { whole: RECURSIVE_WHOLE_DIGITS, ..it })
            });
            exact.map_or(column, |it| it.alias_qualified(table.cloned(), field.name()))
        });
        let rows = Projection::try_new(items.collect(), Arc::new(node))?;
        Ok(Transformed::new(LogicalPlan::Projection(rows), true, TreeNodeRecursion::Jump))
    });
    Ok(marked?.data)
}
