//! Resolves `a.b` in a subquery as a column of the enclosing query's table `a`, even if the subquery has a column `a`.
//!
//! The planner would select the field `b` of that column. It ignores the schema of a name when it looks for a table without
//! one, so the name becomes `"$outer".a.b`, which only a table can match.

use std::ops::ControlFlow::{self, Continue};

use datafusion::common::{Column, TableReference};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, Expr, Ident, Query, Select, Subscript, TableFactor, TableWithJoins, Value,
    VisitorMut,
};

use super::clauses::is_same;
use crate::statement::visit;

const OUTER: &str = "$outer";

/// Marks the names that are qualified by a table of an enclosing query, except those of the columns in `missing`.
pub(crate) fn mark_outer_columns(statement: &mut Statement, missing: &[Column]) {
    visit(statement, &mut Qualifiers { scopes: Vec::new(), missing });
}

/// Returns a marked column as it was written, without its nested fields.
pub(crate) fn unmarked_column(column: &Column) -> Option<Column> {
    let parts = [column.relation.as_ref()?.to_vec(), vec![column.name.clone()]].concat();
    let position = parts.iter().position(|it| it == OUTER)?;
    let [table, name, ..] = &parts[position + 1..] else { return None };
    Some(Column::new(Some(TableReference::bare(&**table)), name))
}

struct Qualifiers<'a> {
    /// One scope for each query around the visited expression.
    scopes: Vec<Scope>,
    missing: &'a [Column],
}

#[derive(Default)]
struct Scope {
    /// The names of the tables in `FROM`, each with its schema if it has one.
    tables: Vec<Vec<Ident>>,
    /// The number of tables that the visited derived table can refer to.
    visible: Option<usize>,
    /// Whether the query is a single `SELECT`, whose tables remain visible in `ORDER BY`.
    is_select: bool,
}

impl Scope {
    fn add(&mut self, from: &TableWithJoins) {
        use TableFactor::{Derived, Function, NestedJoin, Table, UNNEST};
        for table in [&from.relation].into_iter().chain(from.joins.iter().map(|it| &it.relation)) {
            if let NestedJoin { table_with_joins, .. } = table {
                self.add(table_with_joins);
            }
            match table {
                Table { alias: Some(alias), .. }
                | Derived { alias: Some(alias), .. }
                | Function { alias: Some(alias), .. }
                | NestedJoin { alias: Some(alias), .. }
                | UNNEST { alias: Some(alias), .. } => self.tables.push(vec![alias.name.clone()]),
                Table { name, .. } => {
                    let parts = name.0.iter().filter_map(|it| it.as_ident());
                    self.tables.push(parts.cloned().collect());
                }
                _ => {}
            }
        }
    }

    fn position(&self, name: &Ident) -> Option<usize> {
        let names = || self.tables.iter().map(|it| it.last());
        let exact = names().position(|it| it.is_some_and(|it| it.value == name.value));
        exact.or_else(|| names().position(|it| it.is_some_and(|it| is_same(it, name))))
    }
}

/// Returns the index of the innermost scope that has a table, and the table's name as it is written there.
fn find_table<'a>(scopes: &'a [Scope], table: &Ident) -> Option<(usize, &'a [Ident])> {
    scopes.iter().enumerate().rev().find_map(|(depth, scope)| {
        let at = scope.position(table).filter(|at| scope.visible.is_none_or(|it| *at < it))?;
        Some((depth, &*scope.tables[at]))
    })
}

/// Returns the schema to put before `table.column`, if the table belongs to an enclosing query.
fn outer_schema(
    scopes: &[Scope],
    missing: &[Column],
    [table, column]: [&Ident; 2],
) -> Option<Ident> {
    let is_missing = |it: &Column| {
        it.name == column.value && it.relation.as_ref().is_some_and(|it| it.table() == table.value)
    };
    let (depth, name) = find_table(scopes, table)?;
    (depth + 1 < scopes.len() && !missing.iter().any(is_missing))
        .then(|| name.iter().nth_back(1).cloned().unwrap_or_else(|| Ident::with_quote('"', OUTER)))
}

pub(super) fn subscript(field: Ident) -> AccessExpr {
    let index = Expr::value(Value::SingleQuotedString(field.value));
    AccessExpr::Subscript(Subscript::Index { index })
}

impl VisitorMut for Qualifiers<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        self.scopes.push(Scope { is_select: query.body.as_select().is_some(), ..Scope::default() });
        Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<()> {
        self.scopes.pop();
        if let Some(scope) = self.scopes.last_mut() {
            scope.visible = None;
        }
        Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        if let Some(scope) = self.scopes.last_mut() {
            select.from.iter().for_each(|from| scope.add(from));
        }
        Continue(())
    }

    fn post_visit_select(&mut self, _: &mut Select) -> ControlFlow<()> {
        if let Some(scope) = self.scopes.last_mut().filter(|it| !it.is_select) {
            scope.tables.clear();
        }
        Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Derived { lateral, alias, .. } = table
            && let Some(scope) = self.scopes.last_mut()
        {
            let earlier = alias.as_ref().and_then(|it| scope.position(&it.name));
            scope.visible = if *lateral { earlier } else { Some(0) };
        }
        Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        mark(expr, &self.scopes, self.missing);
        Continue(())
    }
}

fn mark(expr: &mut Expr, scopes: &[Scope], missing: &[Column]) {
    match expr {
        Expr::CompoundIdentifier(names) => {
            if let [table, column, ..] = &names[..]
                && let Some(schema) = outer_schema(scopes, missing, [table, column])
            {
                names.insert(0, schema);
                // The planner finds the nested fields of an outer column only by subscripts.
                let access_chain: Vec<_> = names.drain(3..).map(subscript).collect();
                if !access_chain.is_empty() {
                    *expr =
                        Expr::CompoundFieldAccess { root: Box::new(expr.clone()), access_chain };
                }
            }
        }
        Expr::CompoundFieldAccess { root, access_chain } => {
            if let (Expr::Identifier(table), [AccessExpr::Dot(Expr::Identifier(column)), ..]) =
                (&mut **root, &access_chain[..])
                && let Some(schema) = outer_schema(scopes, missing, [table, column])
            {
                let table = std::mem::replace(table, schema);
                access_chain.insert(0, AccessExpr::Dot(Expr::Identifier(table)));
            }
        }
        _ => {}
    }
}
