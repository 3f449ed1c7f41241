//! Handles the names that the engine would resolve differently from `PostgreSQL`.

use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, Ident, ObjectName, ObjectNamePart, Statement as Sql, VisitorMut,
};
use pyralog_engine::session::Views;
use pyralog_engine::statement::visit;
use pyralog_engine::walk::visit_relations;

use crate::catalog::Catalog;
use crate::dialect::{last_name, name};
use crate::error::{Result, fail};

/// Converts an unquoted name to lower case if the database has both spellings.
pub(crate) fn resolve(statement: &mut Statement, catalog: &Catalog) {
    visit(statement, &mut Names(catalog));
}

/// Rejects a name that stands for both a view and a table. A query would read the view, but a change would affect the table.
pub(crate) fn check_views(sql: &Sql, views: &Views, catalog: &Catalog) -> Result<()> {
    let created = if let Sql::CreateView(view) = sql { Some(&view.name) } else { None };
    let check = |name: &ObjectName| {
        let text = last_name(name);
        let is_view =
            created == Some(name) || views.names().any(|it| it.eq_ignore_ascii_case(&text));
        if is_view && catalog.find(&text).is_some() {
            let message = format!("a view cannot have the name of the table `{text}`");
            return ControlFlow::Break(fail("42P07", message).hint("drop one of them"));
        }
        ControlFlow::Continue(())
    };
    let found = created.and_then(|it| check(it).break_value());
    found.or_else(|| visit_relations(sql, check).break_value()).map_or(Ok(()), Err)
}

struct Names<'a>(&'a Catalog);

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
    type Break = ();

    fn pre_visit_relation(&mut self, relation: &mut ObjectName) -> ControlFlow<()> {
        if let Some(ObjectNamePart::Identifier(table)) = relation.0.last_mut() {
            self.fold_table(table);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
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
}
