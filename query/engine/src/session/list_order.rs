//! Finds `ORDER BY a <=> b` on lists of numbers. Without a vector the operator is `IS NOT DISTINCT FROM`, as in earlier releases, so
//! such a similarity search returns rows in an arbitrary order.

use std::ops::ControlFlow;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Expr, ExprSchemable as _, LogicalPlan, Operator};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, BinaryOperator, VisitorMut};

use crate::padded;
use crate::statement::try_visit;

pub(super) const WARNING: &str = "`<=>` on lists is IS NOT DISTINCT FROM: for the cosine distance, write embedding::vector <=> '[1,0]'";

/// Returns whether a statement has `<=>`. A plan no longer distinguishes it from the words.
pub(super) fn has_operator(statement: &mut Statement) -> bool {
    struct Search;
    impl VisitorMut for Search {
        type Break = ();

        fn pre_visit_expr(&mut self, expr: &mut ast::Expr) -> ControlFlow<()> {
            let is_found =
                matches!(expr, ast::Expr::BinaryOp { op: BinaryOperator::Spaceship, .. });
            if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        }
    }
    try_visit(statement, &mut Search).is_err()
}

/// Returns whether a plan has such a sort key.
pub(super) fn is_in(plan: &LogicalPlan) -> Result<bool> {
    let found = plan.apply_with_subqueries(|node| match node {
        LogicalPlan::Sort(sort)
            if sort.expr.iter().any(|it| compares_lists(&it.expr, &sort.input)) =>
        {
            Ok(TreeNodeRecursion::Stop)
        }
        _ => Ok(TreeNodeRecursion::Continue),
    });
    Ok(found? == TreeNodeRecursion::Stop)
}

/// Returns whether an expression on the rows of `input` is such a comparison, or a column that holds one.
fn compares_lists(expr: &Expr, input: &LogicalPlan) -> bool {
    let is_numbers = |it: &Expr| match it.get_type(input.schema()) {
        Ok(DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _)) => {
            item.data_type().is_numeric()
                || *item.data_type() == padded::padded_type(padded::NUMBER)
        }
        _ => false,
    };
    match expr {
        Expr::Alias(alias) => compares_lists(&alias.expr, input),
        Expr::BinaryExpr(it) => {
            it.op == Operator::IsNotDistinctFrom && (is_numbers(&it.left) || is_numbers(&it.right))
        }
        Expr::Column(column) => {
            match (input, input.schema().maybe_index_of_column(column), &input.inputs()[..]) {
                (LogicalPlan::Projection(projection), Some(at), [below]) => {
                    compares_lists(&projection.expr[at], below)
                }
                (LogicalPlan::SubqueryAlias(_), Some(at), [below]) => {
                    compares_lists(&below.schema().qualified_field(at).into(), below)
                }
                (_, Some(_), [below]) => compares_lists(expr, below),
                _ => false,
            }
        }
        _ => false,
    }
}
