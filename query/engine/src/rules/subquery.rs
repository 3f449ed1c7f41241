//! Rewrites or rejects the subqueries that `DataFusion` would turn into joins with a different result.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::common::{Column, JoinType, Result, ScalarValue, plan_err};
use datafusion::logical_expr::expr::{Exists, InSubquery, SetQuantifier};
use datafusion::logical_expr::utils::find_out_reference_exprs;
use datafusion::logical_expr::{
    BinaryExpr, Expr, Join, LogicalPlan, LogicalPlanBuilder, Operator, binary_expr, exists,
    in_subquery, lit, not, scalar_subquery,
};

use super::rewrite_expressions;

/// Rewrites or rejects correlated subqueries that would lose rows if their conditions were applied last.
pub(super) fn rewrite_correlated(node: LogicalPlan) -> Result<LogicalPlan> {
    match &node {
        LogicalPlan::Filter(_) => {
            rewrite_expressions(node, |expr| Ok(test_single_row(&expr)?.unwrap_or(expr)))
        }
        LogicalPlan::Join(join) if has_correlated_optional_side(join) => plan_err!(
            "a subquery cannot refer to the outer query from the optional side of an outer join\n\
             rewrite the subquery as a join"
        ),
        _ => Ok(node),
    }
}

fn has_correlated_optional_side(join: &Join) -> bool {
    matches!(join.join_type, JoinType::Left | JoinType::Full)
        && outer_columns(&join.right).iter().any(|it| !join.left.schema().has_column(it))
        || matches!(join.join_type, JoinType::Right | JoinType::Full) && is_correlated(&join.left)
}

/// Returns the outer references of a plan, except those that a lateral join within the plan resolves.
fn outer_columns(plan: &LogicalPlan) -> Vec<Column> {
    let own = plan.expressions();
    let own = own.iter().flat_map(find_out_reference_exprs).filter_map(|it| match it {
        Expr::OuterReferenceColumn(_, column) => Some(column),
        _ => None,
    });
    let mut columns: Vec<_> = own.collect();
    if let LogicalPlan::Join(join) = plan {
        let right = outer_columns(&join.right).into_iter();
        columns.extend(right.filter(|it| !join.left.schema().has_column(it)));
        columns.extend(outer_columns(&join.left));
    } else {
        columns.extend(plan.inputs().into_iter().flat_map(outer_columns));
    }
    columns
}

/// Expresses `EXISTS`, `IN`, `ANY` or `ALL` over a correlated aggregate without `GROUP BY` with scalar subqueries. Such an
/// aggregate returns a row even for an empty input, which `DataFusion` preserves only in a scalar subquery.
fn test_single_row(expr: &Expr) -> Result<Option<Expr>> {
    let (rows, comparison, negated) = match expr {
        Expr::Exists(Exists { subquery, negated }) => (subquery, None, *negated),
        Expr::InSubquery(it) => (&it.subquery, Some((&it.expr, Operator::Eq)), it.negated),
        // `ALL` is the negation of `ANY` with the opposite operator.
        Expr::SetComparison(it) if it.quantifier == SetQuantifier::All => {
            let Some(opposite) = it.op.negate() else { return Ok(None) };
            (&it.subquery, Some((&it.expr, opposite)), true)
        }
        Expr::SetComparison(it) => (&it.subquery, Some((&it.expr, it.op)), false),
        _ => return Ok(None),
    };
    let LogicalPlan::Projection(select) = &*rows.subquery else { return Ok(None) };
    let (input, having) = match &*select.input {
        LogicalPlan::Filter(it) if !it.predicate.contains_outer() => {
            (&it.input, Some(&it.predicate))
        }
        _ => (&select.input, None),
    };
    if !matches!(&**input, LogicalPlan::Aggregate(it) if it.group_expr.is_empty())
        || !is_correlated(input)
        || comparison.is_some() && select.expr.len() != 1
    {
        return Ok(None);
    }
    let scalar = |value: &Expr| -> Result<Expr> {
        let value = value.clone().unalias().alias("__value");
        let plan = LogicalPlanBuilder::from(Arc::clone(input)).project([value])?;
        Ok(scalar_subquery(Arc::new(plan.build()?)))
    };
    let mut test = having.map(scalar).transpose()?.map_or_else(|| lit(true), Expr::is_true);
    if let Some((value, operator)) = comparison {
        test = test.and(binary_expr((**value).clone(), operator, scalar(&select.expr[0])?));
    }
    Ok(Some(if negated { not(test) } else { test }))
}

/// Gives `IN` with a subquery three-valued logic. `DataFusion` returns false instead of null, except in a simple `NOT IN`.
pub(super) fn rewrite_in(node: LogicalPlan) -> Result<LogicalPlan> {
    Ok(match node {
        LogicalPlan::Filter(mut filter) => {
            filter.predicate = rewrite_condition(filter.predicate, true)?;
            LogicalPlan::Filter(filter)
        }
        LogicalPlan::Join(mut join) => {
            join.filter = join.filter.map(|it| rewrite_condition(it, true)).transpose()?;
            LogicalPlan::Join(join)
        }
        node => node,
    })
}

/// Rewrites a condition for which null and false are equivalent. `is_conjunct` means that no `OR` contains it.
fn rewrite_condition(condition: Expr, is_conjunct: bool) -> Result<Expr> {
    let is_in = |it: &Expr| Ok(matches!(it, Expr::InSubquery(_)));
    match &condition {
        Expr::BinaryExpr(BinaryExpr { op: op @ (Operator::And | Operator::Or), .. }) => {
            let is_conjunct = is_conjunct && *op == Operator::And;
            let rewrite = |it| rewrite_condition(it, is_conjunct).map(Transformed::yes);
            return Ok(condition.map_children(rewrite)?.data);
        }
        Expr::InSubquery(it) if !it.expr.exists(is_in)? => {
            let is_null_aware_join =
                is_conjunct && it.expr.any_column_refs() && !is_correlated(&it.subquery.subquery);
            if !it.negated || is_null_aware_join {
                return Ok(condition);
            }
        }
        _ => {}
    }
    let rewritten = condition.transform_up(|expr| match expr {
        Expr::InSubquery(it) => three_valued(it).map(Transformed::yes),
        expr => Ok(Transformed::no(expr)),
    });
    Ok(rewritten?.data)
}

pub(super) fn is_correlated(plan: &LogicalPlan) -> bool {
    !outer_columns(plan).is_empty()
}

/// Without a match, `IN` is null if the subquery returns a null, or if the value is null and the subquery returns a row.
fn three_valued(test: InSubquery) -> Result<Expr> {
    let has_row = |rows: LogicalPlanBuilder| -> Result<Expr> {
        // An uncorrelated `EXISTS` becomes a nested loop join, whose cost the limit bounds.
        let rows = if is_correlated(rows.plan()) { rows } else { rows.limit(0, Some(1))? };
        Ok(exists(Arc::new(rows.build()?)))
    };
    let rows = LogicalPlanBuilder::from(Arc::clone(&test.subquery.subquery));
    let column = Expr::Column(rows.schema().qualified_field(0).into());
    // Without the alias, the decorrelation fails on a column that has no qualifier.
    let candidates = rows.clone().project([column.clone().alias("__candidate")])?.build()?;
    let has_null = has_row(rows.clone().filter(column.is_null())?)?;
    let is_unknown = has_null.or(test.expr.clone().is_null().and(has_row(rows)?));
    // `IS TRUE` keeps the optimizer from moving a negation into the `IN`.
    let is_found = in_subquery(*test.expr, Arc::new(candidates)).is_true();
    let result = is_found.or(is_unknown.and(lit(ScalarValue::Boolean(None))));
    Ok(if test.negated { not(result) } else { result })
}
