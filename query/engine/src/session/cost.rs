//! Rejects a query for which a single step of planning would take too long. No limit can interrupt such a step.
//!
//! To find the type of an expression, `DataFusion` formats the name of each of its subexpressions, which takes quadratic time for a
//! chain of operators.

use std::ops::ControlFlow::{self, Continue};

use pyralog_sql::ast::{BinaryOperator, Expr, Query, Value, Visitor};
use pyralog_sql::walk::walk;

use crate::bridge::time_limit;
use crate::failure::{Failure, Status};
use crate::limits::PLANNING_NAMES_PER_SECOND;

pub(super) fn check(query: &Query) -> Result<(), Failure> {
    let (Some(limit), mut cost) = (time_limit(), PlanningCost::default()) else { return Ok(()) };
    let _flow = walk(query, &mut cost);
    if cost.names * 1000 <= PLANNING_NAMES_PER_SECOND * limit.as_millis() {
        return Ok(());
    }
    let text = format!(
        "the expressions are too deeply nested to be planned within {}",
        humantime::format_duration(limit)
    );
    let hint =
        "group a long chain of operators with parentheses, or raise the setting query.max_time";
    Err(Failure::new(Status::Failure, text).with_sqlstate("54001").hint(hint))
}

#[derive(Default)]
struct PlanningCost {
    depth: u128,
    /// The number of names that finding the types formats: each node, once for each ancestor.
    names: u128,
}

/// Returns the levels that a node adds to a plan. A chain of `AND` or `OR` is balanced, and parentheses are dropped.
fn levels(expr: &Expr) -> u128 {
    (!matches!(
        expr,
        Expr::BinaryOp { op: BinaryOperator::And | BinaryOperator::Or, .. } | Expr::Nested(_)
    ))
    .into()
}

impl Visitor for PlanningCost {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        let weight = match expr {
            // The signature of a call is also matched with the types of its arguments.
            Expr::Function(_) | Expr::BinaryOp { .. } => 8,
            Expr::Value(it) if let Value::SingleQuotedString(text) = &it.value => {
                1 + text.len() as u128 / 256
            }
            _ => 1,
        };
        self.names += weight * self.depth;
        self.depth += levels(expr);
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        self.depth -= levels(expr);
        Continue(())
    }
}
