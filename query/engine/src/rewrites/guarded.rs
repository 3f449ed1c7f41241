//! Applies [guards](crate::guards) to the operands that the optimizer separates from their condition: the arguments of a call with
//! `FILTER`, and the value that is compared with the rows of a subquery.

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode as _};
use datafusion::logical_expr::expr::{InSubquery, SetComparison};
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator};

use super::rewrite_expressions;
use crate::guards::guard_value;

pub(super) fn rewrite(node: LogicalPlan) -> Result<LogicalPlan> {
    rewrite_expressions(node, |mut expr| {
        match &mut expr {
            Expr::AggregateFunction(call) => {
                let call = &mut call.params;
                let sorts = call.order_by.iter_mut().map(|it| &mut it.expr);
                guard_arguments(call.args.iter_mut().chain(sorts), call.filter.as_deref());
            }
            Expr::WindowFunction(call) => {
                let call = &mut call.params;
                guard_arguments(call.args.iter_mut(), call.filter.as_deref());
            }
            Expr::BinaryExpr(it) if matches!(it.op, Operator::And | Operator::Or) => {
                guard_compared_values(it)?;
            }
            _ => {}
        }
        Ok(expr)
    })
}

fn guard_arguments<'e>(arguments: impl Iterator<Item = &'e mut Expr>, filter: Option<&Expr>) {
    if let Some(filter) = filter {
        for argument in arguments {
            guard_value(argument, || Some(filter.clone()));
        }
    }
}

fn guard_compared_values(operation: &mut BinaryExpr) -> Result<()> {
    let BinaryExpr { left, op, right } = operation;
    let is_needed = || {
        let left = Expr::clone(left);
        Some(if *op == Operator::Or { left.is_not_true() } else { left.is_not_false() })
    };
    let guarded = std::mem::take(&mut **right).transform_up(|mut expr| {
        if let Expr::InSubquery(InSubquery { expr: value, .. })
        | Expr::SetComparison(SetComparison { expr: value, .. }) = &mut expr
        {
            guard_value(value, is_needed);
        }
        Ok(Transformed::yes(expr))
    });
    **right = guarded?.data;
    Ok(())
}
