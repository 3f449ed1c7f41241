//! Handles the names that the engine would resolve differently from `PostgreSQL`.

use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, Ident, ObjectName, ObjectNamePart, OrderBy, OrderByKind, Query, SelectItem, VisitorMut,
    visit_relations,
};
use pyralog_engine::failure::Failure;
use pyralog_engine::statement::try_visit;

use crate::catalog::Catalog;
use crate::dialect::{contains, last_name, name};
use crate::error::{Result, fail};

/// Converts an unquoted name to lower case if the database has both spellings.
///
/// # Errors
/// Fails if an alias would hide a column inside an expression of `ORDER BY`.
pub(crate) fn resolve(statement: &mut Statement, catalog: &Catalog) -> Result<()> {
    try_visit(statement, &mut Names(catalog))
}

struct Names<'a>(&'a Catalog);

type Flow = ControlFlow<Failure>;

fn fold(ident: &mut Ident, has_both: impl Fn([&str; 2]) -> bool) {
    let lower = name(ident);
    if lower != ident.value && has_both([&lower, &ident.value]) {
        ident.value = lower;
    }
}

impl Names<'_> {
    fn fold_table(&self, table: &mut Ident) {
        fold(table, |names| names.iter().all(|it| self.0.tables.contains_key(*it)));
    }

    fn fold_column(&self, column: &mut Ident) {
        fold(column, |names| {
            self.0.tables.values().any(|table| names.iter().all(|it| table.find_slot(it).is_some()))
        });
    }
}

impl VisitorMut for Names<'_> {
    type Break = Failure;

    fn pre_visit_relation(&mut self, relation: &mut ObjectName) -> Flow {
        if let Some(ObjectNamePart::Identifier(table)) = relation.0.last_mut() {
            self.fold_table(table);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> Flow {
        match expr {
            Expr::Identifier(column) => self.fold_column(column),
            Expr::CompoundIdentifier(names) if names.len() == 2 => {
                self.fold_table(&mut names[0]);
                self.fold_column(&mut names[1]);
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_query(&mut self, query: &mut Query) -> Flow {
        let (Some(select), Some(OrderBy { kind: OrderByKind::Expressions(keys), .. })) =
            (query.body.as_select(), &query.order_by)
        else {
            return ControlFlow::Continue(());
        };
        let is_selected = |key: &Expr| {
            select
                .projection
                .iter()
                .any(|it| matches!(it, SelectItem::ExprWithAlias { expr, .. } if expr == key))
        };
        for item in &select.projection {
            let SelectItem::ExprWithAlias { expr, alias } = item else { continue };
            let alias = name(alias);
            let is_alias = |it: &Expr| matches!(it, Expr::Identifier(it) if name(it) == alias);
            let is_column = matches!(expr, Expr::CompoundIdentifier(it) if it.last().map(name).as_ref() == Some(&alias));
            let mut keys =
                keys.iter().map(|it| &it.expr).filter(|it| !is_alias(it) && !is_selected(it));
            if is_alias(expr) || is_column || !keys.any(|it| contains(it, is_alias)) {
                continue;
            }
            visit_relations(&select.from, |table| {
                match self.0.find(&last_name(table)).and_then(|it| it.find_slot(&alias)) {
                    Some(_) => ControlFlow::Break(
                        fail(
                            "42702",
                            format!("`{alias}` in ORDER BY is both a column and a result"),
                        )
                        .hint("give the result another name with AS"),
                    ),
                    None => ControlFlow::Continue(()),
                }
            })?;
        }
        ControlFlow::Continue(())
    }
}
