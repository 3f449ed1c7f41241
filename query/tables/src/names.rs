//! Handles the names that the engine would resolve differently from `PostgreSQL`.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, Ident, JoinConstraint, ObjectName, ObjectNamePart, Query, Select, SelectItem,
    SelectItemQualifiedWildcardKind, Statement as Sql, TableAlias, TableFactor, VisitorMut,
};
use pyralog_engine::constraint;
use pyralog_engine::session::Views;
use pyralog_engine::statement::visit;
use pyralog_engine::walk::visit_relations;

use crate::catalog::{Catalog, Table};
use crate::dialect::{last_name, name};
use crate::error::{Result, fail};

/// Reads an unquoted name only as lower case if a statement on tables has two names that differ only in case. Other
/// unquoted names match in any case, as they do for logs. `target` is the table that the statement changes.
pub(crate) fn resolve(statement: &mut Statement, catalog: &Catalog, target: Option<&Arc<Table>>) {
    let (mut tables, mut defined, mut exact) =
        (Vec::from_iter(target), BTreeSet::new(), BTreeSet::new());
    let mut collect = |ident: &mut Ident, role| {
        if ident.quote_style.is_some() {
            exact.insert(ident.value.clone());
        } else if role == Role::Definition {
            defined.insert(name(ident));
        }
        if role == Role::Table {
            tables.extend(
                [&ident.value, &name(ident)].into_iter().filter_map(|it| catalog.tables.get(it)),
            );
        }
    };
    visit(statement, &mut Names(&mut collect));
    let stored =
        tables.iter().flat_map(|table| table.visible().map(|it| it.1).chain([&*table.name]));
    let stored: BTreeSet<_> = stored.collect();
    let lower_case = |it: &str| Some(it.to_lowercase()).filter(|lower| lower != it);
    let of_stored =
        stored.iter().filter_map(|it| lower_case(it)).filter(|it| stored.contains(&**it));
    let of_exact = exact.iter().filter_map(|it| lower_case(it));
    let of_exact = of_exact.filter(|it| stored.contains(&**it) || defined.contains(it));
    let contested: BTreeSet<_> = of_stored.chain(of_exact).collect();
    let mut fold = |ident: &mut Ident, _| {
        if ident.quote_style.is_none() && contested.contains(&name(ident)) {
            (ident.value, ident.quote_style) = (name(ident), Some('"'));
        }
    };
    if !stored.is_empty() && !contested.is_empty() {
        visit(statement, &mut Names(&mut fold));
    }
}

/// Returns whether a statement reads a table with a capital letter in quotes. It may be mistaken for a `WITH` query until [`resolve`] has run.
pub(crate) fn quotes_a_capital(statement: &Statement) -> bool {
    let find = |table: &ObjectName| {
        if last_name(table).contains(char::is_uppercase) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    matches!(statement, Statement::Statement(sql) if visit_relations(sql, find).is_break())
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Table,
    /// An alias, or the name of a `WITH` query.
    Definition,
    Reference,
}

/// Calls a function with the names of tables, columns and aliases.
struct Names<'a>(&'a mut dyn FnMut(&mut Ident, Role));

impl Names<'_> {
    fn last_part(&mut self, name: &mut ObjectName, role: Role) {
        if let Some(ObjectNamePart::Identifier(last)) = name.0.last_mut() {
            self.0(last, role);
        }
    }

    fn alias(&mut self, alias: &mut TableAlias) {
        for name in alias.columns.iter_mut().map(|it| &mut it.name).chain([&mut alias.name]) {
            self.0(name, Role::Definition);
        }
    }
}

impl VisitorMut for Names<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        for it in query.with.iter_mut().flat_map(|it| &mut it.cte_tables) {
            self.alias(&mut it.alias);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        use SelectItemQualifiedWildcardKind::ObjectName;
        for item in &mut select.projection {
            match item {
                SelectItem::ExprWithAlias { alias, .. } => self.0(alias, Role::Definition),
                SelectItem::QualifiedWildcard(ObjectName(it), _) => {
                    self.last_part(it, Role::Reference);
                }
                _ => {}
            }
        }
        for join in select.from.iter_mut().flat_map(|it| &mut it.joins) {
            if let Some(JoinConstraint::Using(names)) = constraint(&mut join.join_operator) {
                for name in names {
                    self.last_part(name, Role::Reference);
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        use TableFactor::{Derived, Function, NestedJoin, Table, UNNEST};
        if let Table { alias: Some(alias), .. }
        | Derived { alias: Some(alias), .. }
        | Function { alias: Some(alias), .. }
        | NestedJoin { alias: Some(alias), .. }
        | UNNEST { alias: Some(alias), .. } = table
        {
            self.alias(alias);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, relation: &mut ObjectName) -> ControlFlow<()> {
        self.last_part(relation, Role::Table);
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let parts = match expr {
            Expr::Identifier(name) => std::slice::from_mut(name),
            Expr::CompoundIdentifier(names) => names,
            _ => &mut [],
        };
        for part in parts.iter_mut().take(2) {
            self.0(part, Role::Reference);
        }
        ControlFlow::Continue(())
    }
}
