//! Marks the references to a whole row, as in `count(DISTINCT t.*)` or `to_json(t)`. Such a value is null if an outer join has
//! found no row for `t`, which the engine's hidden column shows.

use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, DuplicateTreatment, Expr, FunctionArg, FunctionArgExpr, FunctionArguments,
    Ident, Select, SelectItem, TableFactor, Value, VisitorMut,
};
use pyralog_engine::statement::visit;
use pyralog_engine::{add_matched_columns, table_name};

use crate::dialect::{binary, last_name, name, quoted, take};
use crate::json::syntax::ROW;

/// Adds the hidden columns, and the operator [`ROW`] to the arguments that need it. Returns whether any does.
pub(crate) fn mark(statement: &mut Statement, is_on_tables: bool) -> bool {
    let mut marker = Marker { is_on_tables, ..Marker::default() };
    visit(statement, &mut marker);
    if marker.used.iter().any(|it| marker.tables.contains(&name(it))) {
        for pass in [Pass::AddColumns, Pass::AddOperators] {
            marker.pass = pass;
            visit(statement, &mut marker);
        }
    }
    marker.has_operator
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Pass {
    #[default]
    CollectNames,
    AddColumns,
    AddOperators,
}

#[derive(Default)]
struct Marker {
    pass: Pass,
    is_on_tables: bool,
    /// The names of all tables.
    tables: Vec<String>,
    /// The names that may stand for a whole row.
    used: Vec<Ident>,
    has_operator: bool,
}

impl VisitorMut for Marker {
    type Break = ();

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        self.tables.extend(table_name(table).filter(|_| self.pass == Pass::CollectNames).map(name));
        Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        if self.pass == Pass::AddColumns {
            add_matched_columns(select, &self.used);
        }
        Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        // The engine would name the column after the rewritten expression.
        for item in select.projection.iter_mut().filter(|_| self.pass == Pass::AddOperators) {
            if let SelectItem::UnnamedExpr(expr @ Expr::Function(_)) = item
                && expr.to_string().ends_with(".*)")
            {
                let alias = quoted(&expr.to_string());
                *item = SelectItem::ExprWithAlias { expr: take(expr), alias };
            }
        }
        Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let Expr::Function(call) = expr else { return Continue(()) };
        let function = last_name(&call.name);
        let FunctionArguments::List(list) = &mut call.args else { return Continue(()) };
        let is_count = function == "count";
        let counts_all = is_count && list.duplicate_treatment != Some(DuplicateTreatment::Distinct);
        for argument in
            list.args.iter_mut().filter(|_| is_count || pyralog_engine::builds_json(&function))
        {
            let FunctionArg::Unnamed(argument) = argument else { continue };
            let (table, is_table) = match &*argument {
                // The engine counts the rows of `t.*` itself.
                FunctionArgExpr::QualifiedWildcard(it) if !counts_all => {
                    (it.0.last().and_then(|it| it.as_ident()), true)
                }
                FunctionArgExpr::Expr(Expr::Identifier(it)) if self.is_on_tables || !is_count => {
                    (Some(it), false)
                }
                _ => continue,
            };
            let Some(table) = table.cloned() else { continue };
            let needs_operator = is_table || is_count && self.tables.contains(&name(&table));
            if self.pass == Pass::CollectNames {
                self.used.push(table);
            } else if self.pass == Pass::AddOperators && needs_operator {
                let operator = BinaryOperator::Custom(ROW.into());
                let is_table = Expr::value(Value::Boolean(is_table));
                *argument = binary(Expr::Identifier(table), operator, is_table).into();
                self.has_operator = true;
            }
        }
        Continue(())
    }
}
