//! Regroups a long chain of `AND` or `OR` as a balanced tree, with its operands in the same order.
//!
//! `DataFusion` computes the type of both operands, and searches them, at each operator. For the tree that the parser builds, in
//! which each left operand is the rest of the chain, that takes quadratic time.

use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Value, VisitorMut};

use crate::limits::CHAIN_OPERANDS_MAX;

pub(crate) struct BalanceChains;

impl VisitorMut for BalanceChains {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let Expr::BinaryOp { op: op @ (BinaryOperator::And | BinaryOperator::Or), .. } = expr
        else {
            return Continue(());
        };
        let (chained, mut operands) = (op.clone(), Vec::new());
        let mut rest = std::mem::replace(expr, Expr::value(Value::Null));
        loop {
            match rest {
                Expr::BinaryOp { left, op, right } if op == chained => {
                    operands.push(*right);
                    rest = *left;
                }
                first => {
                    operands.push(first);
                    break;
                }
            }
        }
        operands.reverse();
        *expr = balanced(operands, &chained);
        Continue(())
    }
}

fn balanced(mut operands: Vec<Expr>, op: &BinaryOperator) -> Expr {
    if operands.len() > CHAIN_OPERANDS_MAX {
        let second = operands.split_off(operands.len() / 2);
        // The parentheses keep each half from being taken for a part of the chain again.
        operands = [operands, second].map(|it| Expr::Nested(Box::new(balanced(it, op)))).into();
    }
    let join = |left, right| Expr::BinaryOp {
        left: Box::new(left),
        op: op.clone(),
        right: Box::new(right),
    };
    operands.into_iter().reduce(join).expect("a chain has operands")
}
