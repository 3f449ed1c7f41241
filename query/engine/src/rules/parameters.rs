//! Finds the parameters for which a mixed column determines no single type.

use std::collections::{BTreeMap, BTreeSet};

use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNode as _, TreeNodeRecursion};
use datafusion::logical_expr::Operator::{
    Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq,
};
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan};

use super::classes::Scope;
use crate::mixed::TextClass;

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
