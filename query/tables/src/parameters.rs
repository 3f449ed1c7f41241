//! Finds the parameters of a change that take their type from a column that they are assigned to, or compared or combined with.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::BinaryOperator::{
    Divide, Eq, Gt, GtEq, Lt, LtEq, Minus, Modulo, Multiply, NotEq, Plus,
};
use datafusion::sql::sqlparser::ast::{
    Expr, OnConflict, OnConflictAction, OnInsert, SelectItem, SetExpr, Statement as Sql,
};
use pyralog_engine::statement::arguments;
use pyralog_engine::walk::visit_expressions;

use crate::catalog::Table;
use crate::change::{Clauses, assigned, columns, listed_slots};
use crate::dialect::{has_subquery, last_name, name, parameter};
use crate::error::Result;

/// Returns the results of a `CASE` or `coalesce`, or else the expression itself.
pub(crate) fn alternatives(expr: &Expr) -> Vec<&Expr> {
    match expr {
        Expr::Nested(inner) => alternatives(inner),
        Expr::Case { conditions, else_result, .. } => {
            let results = conditions.iter().map(|it| &it.result).chain(else_result.as_deref());
            results.flat_map(alternatives).collect()
        }
        Expr::Function(call)
            if last_name(&call.name) == "coalesce"
                && let Some(values) = arguments(call) =>
        {
            values.into_iter().flat_map(alternatives).collect()
        }
        _ => vec![expr],
    }
}

/// Returns the parameters that a change assigns directly to a column, each with the column's slot.
pub(crate) fn assigned_parameters(sql: &Sql, table: &Table) -> Result<Vec<(usize, usize)>> {
    let (mut pairs, mut condition) = (Vec::new(), None);
    if let Sql::Update(update) = sql {
        pairs = assigned(table, &update.assignments)?;
    } else if let Sql::Insert(insert) = sql {
        let slots = listed_slots(table, columns(insert))?;
        match insert.source.as_ref().map(|query| &*query.body) {
            Some(SetExpr::Values(values)) => pairs
                .extend(values.rows.iter().flat_map(|row| slots.iter().copied().zip(row.iter()))),
            Some(SetExpr::Select(select)) => {
                pairs.extend(slots.iter().zip(&select.projection).map_while(|(slot, item)| {
                    match item {
                        SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                            Some((*slot, expr))
                        }
                        _ => None,
                    }
                }));
            }
            _ => {}
        }
        if let Some(OnInsert::OnConflict(OnConflict {
            action: OnConflictAction::DoUpdate(update),
            ..
        })) = &insert.on
        {
            pairs.extend(assigned(table, &update.assignments)?);
            condition = update.selection.as_ref();
        }
    }
    let alias = Clauses::of(sql).map_or_default(|it| it.alias);
    // The select list of `INSERT … SELECT` has the columns of other tables.
    let is_own = !matches!(sql, Sql::Insert(it) if it.source.as_ref().is_some_and(|it| it.body.as_select().is_some()));
    let own = pairs.iter().map(|it| it.1).filter(|_| is_own).chain(condition);
    let compared: Vec<_> = own.flat_map(|it| compared_parameters(it, table, &alias)).collect();
    let operands = pairs.into_iter().flat_map(|(slot, expr)| match expr {
        // Neither operand has a type of its own that the other could take.
        Expr::BinaryOp { left, right, .. }
            if table.columns[slot].column_type.is_vector()
                || table.columns[slot].column_type.is_number()
                    && parameter(left).and(parameter(right)).is_some() =>
        {
            vec![(slot, &**left), (slot, &**right)]
        }
        _ => alternatives(expr).into_iter().map(|it| (slot, it)).collect(),
    });
    Ok(operands.filter_map(|(slot, expr)| Some((parameter(expr)?, slot))).chain(compared).collect())
}

/// Returns each parameter that an expression compares or combines with a column, and the slot of that column. `alias` names the table.
fn compared_parameters(expr: &Expr, table: &Table, alias: &str) -> Vec<(usize, usize)> {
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
