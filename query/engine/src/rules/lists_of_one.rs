//! Warns if a statement tests the equality of a field that is only sometimes a list, in which `"a"` and `["a"]` are the same.

use std::collections::BTreeSet;

use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::Operator::{Eq, IsDistinctFrom, IsNotDistinctFrom, NotEq};
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{BinaryExpr, Distinct, Expr, ExprSchemable as _, LogicalPlan};

use super::documents::each_expression;
use super::input_schema;
use super::lineage::{origins, reads_irregular_parts};
use super::text_parts::names;
use crate::origin::call;

/// Returns the warning for a plan, if it needs one.
pub(crate) fn equality_warning(plan: &LogicalPlan) -> Result<Option<String>> {
    if !reads_irregular_parts(plan)? {
        return Ok(None);
    }
    let mut lists = BTreeSet::new();
    let mut add = |value: &Expr, node: &LogicalPlan| -> Result<()> {
        if !value.get_type(&input_schema(node)).is_ok_and(|it| it.is_nested()) {
            return Ok(());
        }
        for origin in origins(plan, (value, node), &[])? {
            let own = origin.irregular_parts().filter(|it| it.is_varying && it.is_list);
            lists.extend(own.map(|it| it.path.clone()));
        }
        Ok(())
    };
    plan.apply_with_subqueries(|node| {
        keys(node)?.iter().try_for_each(|it| add(it, node))?;
        Ok(TreeNodeRecursion::Continue)
    })?;
    each_expression(plan, &mut |expr, node| {
        compared(expr).iter().try_for_each(|it| add(it, node))
    })?;
    let text = "is only sometimes a list, so a value equals the list of that one value; cast it to TEXT to distinguish them";
    Ok((!lists.is_empty()).then(|| format!("{} {text}", names(&lists))))
}

/// Returns the values by which a node groups or matches rows.
fn keys(node: &LogicalPlan) -> Result<Vec<Expr>> {
    Ok(match node {
        LogicalPlan::Aggregate(it) => {
            grouping_set_to_exprlist(&it.group_expr)?.into_iter().cloned().collect()
        }
        LogicalPlan::Distinct(Distinct::All(it)) => {
            it.schema().columns().into_iter().map(Expr::Column).collect()
        }
        LogicalPlan::Distinct(Distinct::On(it)) => it.on_expr.clone(),
        LogicalPlan::Join(it) => it.on.iter().flat_map(|it| [it.0.clone(), it.1.clone()]).collect(),
        _ => Vec::new(),
    })
}

/// Returns the operands whose equality an expression tests.
fn compared(expr: &Expr) -> Vec<&Expr> {
    match expr {
        Expr::BinaryExpr(BinaryExpr {
            left,
            op: Eq | NotEq | IsDistinctFrom | IsNotDistinctFrom,
            right,
        }) => vec![left, right],
        Expr::InList(it) => vec![&it.expr],
        Expr::InSubquery(it) => vec![&it.expr],
        Expr::SetComparison(it) => vec![&it.expr],
        Expr::Case(it) => it.expr.as_deref().into_iter().collect(),
        _ if let ("nullif" | "approx_distinct", arguments) = call(expr) => {
            arguments.iter().collect()
        }
        Expr::AggregateFunction(it) if it.params.distinct => it.params.args.iter().collect(),
        Expr::WindowFunction(it) => {
            let distinct = it.params.args.iter().filter(|_| it.params.distinct);
            it.params.partition_by.iter().chain(distinct).collect()
        }
        _ => Vec::new(),
    }
}
