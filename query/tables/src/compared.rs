//! Finds the parameters of a change that take their type from a column that they are compared with.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, visit_expressions};
use pyralog_engine::statement::arguments;

use crate::catalog::Table;
use crate::dialect::{has_subquery, last_name, name, parameter};

/// Returns the number of each such parameter in an expression, and the slot of its column. `alias` names the table.
pub(crate) fn compared_parameters(expr: &Expr, table: &Table, alias: &str) -> Vec<(usize, usize)> {
    use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let slot = |expr: &Expr| match expr {
        Expr::Identifier(column) => table.find_slot(&name(column)),
        Expr::CompoundIdentifier(names)
            if let [of, column] = &names[..]
                && [alias, "excluded"].contains(&&*name(of)) =>
        {
            table.find_slot(&name(column))
        }
        _ => None,
    };
    let mut found = Vec::new();
    if has_subquery(expr) {
        return found; // The names may be those of other tables.
    }
    let _flow: ControlFlow<()> = visit_expressions(expr, |expr| {
        let operands: Vec<&Expr> = match expr {
            Expr::BinaryOp { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq, right } => {
                vec![left, right]
            }
            Expr::InList { expr, list, .. } => list.iter().chain([&**expr]).collect(),
            Expr::Function(call) => match &*last_name(&call.name) {
                "coalesce" | "greatest" | "least" | "nullif" => {
                    arguments(call).into_iter().flatten().collect()
                }
                _ => Vec::new(),
            },
            _ => Vec::new(),
        };
        let column = operands.iter().find_map(|it| slot(it));
        found.extend(operands.into_iter().filter_map(|it| parameter(it).zip(column)));
        ControlFlow::Continue(())
    });
    found
}
