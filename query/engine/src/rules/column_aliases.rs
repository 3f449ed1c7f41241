//! Gives the only column of a series or an `unnest` the name of its alias, as `PostgreSQL` does.
//!
//! Earlier releases named the column of a series `value`. It keeps that name unless the statement shows that it means the alias.

use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    self, Expr, Ident, SelectItem, TableAlias, TableAliasColumnDef, TableFactor, TableWithJoins,
    VisitorMut,
};

use super::clauses::is_same;
use super::selects::{each_own_expression, each_select};
use super::series::{NAMES, VALUE};
use super::unnest::lateral_unnest;
use crate::statement::{dotted, visit};
use crate::walk::walk_mut;

/// Rewrites `unnest(tags) AS tag` to `unnest(tags) AS tag(tag)`.
pub(crate) fn name_columns_by_aliases(statement: &mut Statement, warn: impl Fn(String)) {
    let mut all = Names::default();
    visit(statement, &mut all);
    each_select(statement, |select, order| {
        if select.from.iter_mut().all(|it| bare_aliases(it).is_empty()) {
            return;
        }
        // A `value` in a subquery is likelier that of a log.
        let (mut within, mut own) = (Names::default(), Names::default());
        let _flows = (walk_mut(select, &mut within), walk_mut(order, &mut within));
        each_own_expression(select, |it| own.add(it));
        let has_wildcard = select
            .projection
            .iter()
            .any(|it| matches!(it, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..)));
        for (alias, is_series) in select.from.iter_mut().flat_map(bare_aliases) {
            let (name, value) = (alias.name.clone(), Ident::new(VALUE));
            let is_qualified = all.columns.iter().any(|it| {
                it.0.as_ref().is_some_and(|it| is_same(it, &name)) && is_same(&it.1, &value)
            });
            let is_meant = within.has(&name) && !own.has_alone(&value) && !is_qualified
                || has_wildcard && all.has(&name) && !all.has(&value);
            if !is_series || is_meant {
                alias.columns.push(TableAliasColumnDef { name, data_type: None });
            } else if within.has_alone(&name) || has_wildcard && (all.has(&name) || all.is_stored) {
                warn(format!(
                    "the column of the series `{name}` is named `{VALUE}`; to name it `{name}`, write AS {name}({name})"
                ));
            }
        }
    });
}

#[derive(Default)]
struct Names {
    /// The names of columns, each after its table if it has one.
    columns: Vec<(Option<Ident>, Ident)>,
    /// Whether later statements can use the names of the result.
    is_stored: bool,
}

impl Names {
    fn add(&mut self, expr: &Expr) {
        match expr {
            Expr::Identifier(name) => self.columns.push((None, name.clone())),
            Expr::CompoundIdentifier(parts) if let [.., table, name] = &parts[..] => {
                self.columns.push((Some(table.clone()), name.clone()));
            }
            _ => {}
        }
    }

    fn has(&self, name: &Ident) -> bool {
        self.columns.iter().any(|it| is_same(&it.1, name))
    }

    fn has_alone(&self, name: &Ident) -> bool {
        self.columns.iter().any(|it| it.0.is_none() && is_same(&it.1, name))
    }
}

impl VisitorMut for Names {
    type Break = ();

    fn pre_visit_statement(&mut self, statement: &mut ast::Statement) -> ControlFlow<()> {
        self.is_stored |=
            matches!(statement, ast::Statement::CreateTable(_) | ast::Statement::CreateView(_));
        Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        self.add(expr);
        Continue(())
    }
}

/// Returns each alias without columns whose table has one column, and whether that table is a series.
fn bare_aliases(from: &mut TableWithJoins) -> Vec<(&mut TableAlias, bool)> {
    use TableFactor::{Function, NestedJoin, Table, UNNEST};
    let mut found = Vec::new();
    let joined = from.joins.iter_mut().map(|it| &mut it.relation);
    for table in [&mut from.relation].into_iter().chain(joined) {
        if let Some(unnest) = lateral_unnest(table) {
            *table = unnest;
        }
        match table {
            NestedJoin { table_with_joins, .. } => found.extend(bare_aliases(table_with_joins)),
            UNNEST { alias: Some(alias), array_exprs, .. } if array_exprs.len() == 1 => {
                found.push((alias, false));
            }
            Table { name, args: Some(_), alias: Some(alias), .. }
            | Function { name, alias: Some(alias), .. }
                if NAMES.contains(&&*dotted(name)) =>
            {
                found.push((alias, true));
            }
            _ => {}
        }
    }
    found.retain(|it| it.0.columns.is_empty());
    found
}
