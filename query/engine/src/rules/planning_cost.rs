//! Rejects a statement for which a single step of planning would take too much time or memory. No limit can interrupt such a step.
//!
//! To find the type of an expression, `DataFusion` formats the name of each of its subexpressions, which takes quadratic time for a chain
//! of operators. And `coalesce`, `nullif` and `BETWEEN` become expressions that repeat an operand, so nesting them doubles their size.

use std::ops::ControlFlow::{self, Break, Continue};

use datafusion::common::Result;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, FunctionArguments, Value, VisitorMut};

use crate::bridge::time_limit;
use crate::error::external;
use crate::failure::{Failure, Status};
use crate::limits::{DOUBLINGS_MAX, PLANNING_NAMES_PER_SECOND};
use crate::statement::try_visit;

pub(crate) fn check_planning_cost(statement: &mut Statement) -> Result<()> {
    let fail = |text: String, hint: &str| {
        Err(external(Failure::new(Status::Failure, text).with_sqlstate("54001").hint(hint)))
    };
    let mut cost = PlanningCost::default();
    if try_visit(statement, &mut cost).is_err() {
        return fail(
            format!(
                "coalesce, nullif and BETWEEN are nested more than {DOUBLINGS_MAX} levels deep"
            ),
            "write coalesce(a, b, c) instead of coalesce(coalesce(a, b), c), or use a subquery",
        );
    }
    match time_limit() {
        Some(limit) if cost.names * 1000 > PLANNING_NAMES_PER_SECOND * limit.as_millis() => {
            let limit = humantime::format_duration(limit);
            fail(
                format!("the expressions are too deeply nested to be planned within {limit}"),
                "group a long chain of operators with parentheses, or raise the setting query.max_time",
            )
        }
        _ => Ok(()),
    }
}

#[derive(Default)]
struct PlanningCost {
    ancestors: Vec<Ancestor>,
    /// The number of names that finding the types formats: each copy of a node, once for each ancestor.
    names: u128,
}

#[derive(Clone, Copy, Default)]
struct Ancestor {
    depth: u128,
    doublings: u32,
    /// The number of its next operands that the plan has twice.
    repeated: usize,
}

impl VisitorMut for PlanningCost {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        use BinaryOperator::{And, Or};
        let mut node = Ancestor { repeated: repeated_operands(expr), ..Ancestor::default() };
        if let Some(parent) = self.ancestors.last_mut() {
            (node.depth, node.doublings) =
                (parent.depth, parent.doublings + u32::from(parent.repeated > 0));
            parent.repeated = parent.repeated.saturating_sub(1);
        }
        if node.doublings > DOUBLINGS_MAX {
            return Break(());
        }
        self.names += (weight(expr) * node.depth) << node.doublings;
        // A chain of `AND` or `OR` is balanced later, and parentheses are not part of a plan.
        node.depth +=
            u128::from(!matches!(expr, Expr::BinaryOp { op: And | Or, .. } | Expr::Nested(_)));
        self.ancestors.push(node);
        Continue(())
    }

    fn post_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<()> {
        self.ancestors.pop();
        Continue(())
    }
}

/// Returns the cost of a node as a multiple of that of a column.
fn weight(expr: &Expr) -> u128 {
    match expr {
        // The signature is also matched with the types of the arguments.
        Expr::Function(_) => 8,
        Expr::Value(it) if let Value::SingleQuotedString(text) = &it.value => {
            1 + text.len() as u128 / 256
        }
        _ => 1,
    }
}

/// Returns the number of leading operands that the plan has twice.
fn repeated_operands(expr: &Expr) -> usize {
    match expr {
        Expr::Between { .. } => 1,
        Expr::Function(call)
            if let FunctionArguments::List(list) = &call.args
                && matches!(
                    &*call.name.to_string().to_lowercase(),
                    "coalesce" | "ifnull" | "nullif" | "nvl"
                ) =>
        {
            list.args.len().saturating_sub(1)
        }
        _ => 0,
    }
}
