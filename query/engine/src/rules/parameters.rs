//! Finds the types that the planner has inferred for parameters, and those for which a mixed column determines no single type.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
use datafusion::logical_expr::Operator::{
    Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq,
};
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan};

use super::classes::Scope;
use crate::mixed::TextClass;

/// Returns the type of each parameter of a plan, if all its uses that have a type agree or are numbers.
pub(crate) fn parameter_fields(plan: &LogicalPlan) -> Result<BTreeMap<String, Option<FieldRef>>> {
    let mut uses = BTreeMap::<String, Vec<FieldRef>>::new();
    let mut add = |expr: &Expr, column: Option<&FieldRef>| {
        if let Expr::Placeholder(it) = expr {
            let mut fields = it.field.iter().chain(column);
            let field = fields.find(|it| !it.data_type().is_null());
            uses.entry(it.id.clone()).or_default().extend(field.cloned());
        }
        Ok(TreeNodeRecursion::Continue)
    };
    plan.apply_with_subqueries(|node| {
        for branch in node.inputs().into_iter().filter(|_| matches!(node, LogicalPlan::Union(_))) {
            for (index, column) in node.schema().fields().iter().enumerate() {
                selected(branch, index).map(|it| add(&it, Some(column))).transpose()?;
            }
        }
        node.apply_expressions(|it| it.apply(|it| add(it, None)))
    })?;
    let common = |all: &[FieldRef]| {
        let have = |test: &dyn Fn(&DataType) -> bool| all.iter().all(|it| test(it.data_type()));
        let widest = all.iter().map(|it| (it, it.data_type()));
        let widest = widest.rev().max_by_key(|(_, it)| (it.is_floating(), it.primitive_width()))?;
        (have(&|it| it == widest.1) || have(&DataType::is_numeric)).then(|| Arc::clone(widest.0))
    };
    Ok(uses.into_iter().map(|(name, all)| (name, common(&all))).collect())
}

/// Returns the item of a select list that a column has the values of.
fn selected(plan: &LogicalPlan, index: usize) -> Option<Expr> {
    match plan {
        LogicalPlan::SubqueryAlias(it) => selected(&it.input, index),
        LogicalPlan::Projection(it) => match it.expr[index].clone().unalias() {
            Expr::Column(column) => {
                selected(&it.input, it.input.schema().maybe_index_of_column(&column)?)
            }
            item => Some(item),
        },
        _ => None,
    }
}

/// Returns the names of the parameters that a plan only compares with mixed values.
pub(crate) fn mixed_operands(plan: &LogicalPlan) -> Result<BTreeSet<String>> {
    let mut other_uses = BTreeMap::<String, isize>::new();
    plan.apply_with_subqueries(|node| {
        let scope = Scope::new(node.inputs());
        let mut count = |expr: &Expr| {
            let (operands, change) = match expr {
                Expr::BinaryExpr(BinaryExpr {
                    left,
                    op: Eq | NotEq | IsDistinctFrom | IsNotDistinctFrom | Lt | LtEq | Gt | GtEq,
                    right,
                }) => (vec![&**left, right], -1),
                Expr::Between(it) => (vec![&*it.expr, &it.low, &it.high], -1),
                Expr::InList(it) => (it.list.iter().chain([&*it.expr]).collect(), -1),
                _ => (vec![expr], 1),
            };
            if change > 0 || operands.iter().any(|it| scope.classes(it).own() == TextClass::Mixed) {
                for operand in operands {
                    if let Expr::Placeholder(parameter) = operand {
                        *other_uses.entry(parameter.id.clone()).or_default() += change;
                    }
                }
            }
            Ok(TreeNodeRecursion::Continue)
        };
        node.apply_expressions(|expr| expr.apply(&mut count))
    })?;
    Ok(other_uses.into_iter().filter(|it| it.1 == 0).map(|it| it.0).collect())
}
