//! Finds the parameters of a change that take their type from a column that they are compared or combined with.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::BinaryOperator::{
    Divide, Eq, Gt, GtEq, Lt, LtEq, Minus, Modulo, Multiply, NotEq, Plus,
};
use datafusion::sql::sqlparser::ast::Expr;
use pyralog_engine::statement::arguments;
use pyralog_engine::walk::visit_expressions;

use crate::catalog::Table;
use crate::dialect::{has_subquery, last_name, name, parameter};

/// Returns the number of each such parameter in an expression, and the slot of its column. `alias` names the table.
pub(crate) fn compared_parameters(expr: &Expr, table: &Table, alias: &str) -> Vec<(usize, usize)> {
    let slot = |expr: &Expr| column_slot(expr, table, alias);
    let mut found = Vec::new();
    if has_subquery(expr) {
        return found; // The names may be those of other tables.
    }
    let _flow: ControlFlow<()> = visit_expressions(expr, |expr| {
        let operands: Vec<&Expr> = match expr {
            Expr::BinaryOp { left, op: Eq | NotEq | Lt | LtEq | Gt | GtEq, right } => {
                vec![left, right]
            }
            Expr::BinaryOp { left, op: Plus | Minus | Multiply | Divide | Modulo, right }
                if slot(left)
                    .or(slot(right))
                    .is_some_and(|it| table.columns[it].column_type.is_number()) =>
            {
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

/// Returns the slot of the column whose type a value has: the only one in arithmetic with parameters, or the first of a `coalesce`.
fn column_slot(expr: &Expr, table: &Table, alias: &str) -> Option<usize> {
    match expr {
        Expr::Identifier(column) => table.find_slot(&name(column)),
        Expr::CompoundIdentifier(names)
            if let [of, column] = &names[..]
                && [alias, "excluded"].contains(&&*name(of)) =>
        {
            table.find_slot(&name(column))
        }
        Expr::BinaryOp { left, op: Plus | Minus | Multiply | Divide | Modulo, right } => {
            let operand = parameter(left).map(|_| right).or(parameter(right).map(|_| left))?;
            column_slot(operand, table, alias)
                .filter(|it| table.columns[*it].column_type.is_number())
        }
        Expr::Nested(inner) => column_slot(inner, table, alias),
        Expr::Function(call) if last_name(&call.name) == "coalesce" => {
            arguments(call)?.into_iter().find_map(|it| column_slot(it, table, alias))
        }
        _ => None,
    }
}
