//! Rewrites of queries on tables: grouping by a primary key, and the names that `PostgreSQL` gives to result columns.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, Expr, GroupByExpr, Query, Select, SelectItem, SelectItemQualifiedWildcardKind,
    SetExpr, Statement as Sql, TableFactor, TypedString, VisitorMut,
};
use pyralog_engine::statement::visit;
use pyralog_engine::walk::visit_expressions;

use crate::catalog::{Catalog, Table};
use crate::column_type::ColumnType;
use crate::dialect::{last_name, name, quoted, table_name};

/// Adds the used columns of a table to each `GROUP BY` that has its primary key. They do not change the groups.
pub(crate) fn group_by_dependents(statement: &mut Statement, catalog: &Catalog) {
    visit(statement, &mut Grouping { catalog, hidden: BTreeSet::new() });
}

struct Grouping<'a> {
    catalog: &'a Catalog,
    /// The names of the `WITH` queries so far, which may hide tables.
    hidden: BTreeSet<String>,
}

impl VisitorMut for Grouping<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        self.hidden
            .extend(query.with.iter().flat_map(|it| &it.cte_tables).map(|it| name(&it.alias.name)));
        let SetExpr::Select(select) = &mut *query.body else { return ControlFlow::Continue(()) };
        let relations = select
            .from
            .iter()
            .flat_map(|from| from.joins.iter().map(|it| &it.relation).chain([&from.relation]));
        let mut added = Vec::new();
        for relation in relations {
            if let TableFactor::Table { name: written, alias, args: None, .. } = relation
                && alias.as_ref().is_none_or(|it| it.columns.is_empty())
                && let Ok(found) = table_name(written)
                && let Some(table) =
                    self.catalog.tables.get(&found).filter(|_| !self.hidden.contains(&found))
                && let Some(qualifier) = alias
                    .as_ref()
                    .map(|it| &it.name)
                    .or(written.0.last().and_then(|it| it.as_ident()))
            {
                let mut slots = BTreeSet::new();
                let _flow: ControlFlow<()> = visit_expressions(&query.order_by, |expr| {
                    slots.extend(slot(table, &name(qualifier), expr));
                    ControlFlow::Continue(())
                });
                let slots = dependents(select, table, &name(qualifier), slots);
                added.extend(slots.into_iter().map(|it| {
                    Expr::CompoundIdentifier(vec![qualifier.clone(), quoted(table.label(it))])
                }));
            }
        }
        if let GroupByExpr::Expressions(groups, _) = &mut select.group_by {
            groups.extend(added);
        }
        ControlFlow::Continue(())
    }
}

fn slot(table: &Table, alias: &str, expr: &Expr) -> Option<usize> {
    match expr {
        Expr::Identifier(column) => table.find_slot(&name(column)),
        Expr::CompoundIdentifier(names) if name(&names[0]) == alias => {
            table.find_slot(&name(&names[1]))
        }
        _ => None,
    }
}

/// Returns the columns of a table that are in `used` or in a select, and are not grouped although the primary key is.
fn dependents(
    select: &Select,
    table: &Table,
    alias: &str,
    mut used: BTreeSet<usize>,
) -> BTreeSet<usize> {
    let GroupByExpr::Expressions(groups, modifiers) = &select.group_by else {
        return BTreeSet::new();
    };
    let grouped = groups.iter().filter_map(|group| {
        let position = matches!(group, Expr::Value(_))
            .then(|| group.to_string().parse::<usize>().ok())
            .flatten();
        let group = match position.and_then(|it| select.projection.get(it.checked_sub(1)?)) {
            Some(SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) => expr,
            _ => group,
        };
        slot(table, alias, group)
            .filter(|_| !matches!(group, Expr::CompoundIdentifier(names) if names.len() > 2))
    });
    let grouped: BTreeSet<_> = grouped.collect();
    if !modifiers.is_empty() || !table.primary().slots.iter().all(|it| grouped.contains(it)) {
        return BTreeSet::new();
    }
    let mut add = |expr: &Expr| {
        used.extend(slot(table, alias, expr));
        ControlFlow::<()>::Continue(())
    };
    let _flows = (
        visit_expressions(&select.projection, &mut add),
        visit_expressions(&select.having, &mut add),
    );
    let has_all = select.projection.iter().any(|item| match item {
        SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(it), _) => {
            last_name(it) == alias
        }
        other => matches!(other, SelectItem::Wildcard(_)),
    });
    used.extend(table.visible().map(|it| it.0).filter(|_| has_all));
    &used - &grouped
}

/// Names the result columns of a query as `PostgreSQL` does. The engine needs unique names, so a name that may clash gets a
/// null byte and a number, which the protocol does not transmit.
pub(crate) fn name_columns(statement: &mut Statement) {
    let Statement::Statement(sql) = statement else { return };
    let Sql::Query(query) = &mut **sql else { return };
    let mut body = &mut *query.body;
    let select = loop {
        body = match body {
            SetExpr::Select(select) => break select,
            SetExpr::SetOperation { left, .. } => left,
            SetExpr::Query(query) => &mut query.body,
            _ => return,
        };
    };
    let names = select.projection.iter().map(|item| match item {
        SelectItem::UnnamedExpr(expr) => Some(column_name(expr)),
        SelectItem::ExprWithAlias { alias, .. } => Some(alias.value.clone()),
        _ => None,
    });
    let (names, mut seen): (Vec<_>, _) = (names.collect(), BTreeSet::new());
    for (position, item) in select.projection.iter_mut().enumerate() {
        let (SelectItem::UnnamedExpr(expr), Some(name)) = (&*item, &names[position]) else {
            continue;
        };
        if matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
            && seen.insert(expr.to_string())
        {
            continue;
        }
        let is_unique =
            names.iter().filter(|it| it.as_ref().is_none_or(|it| it == name)).count() == 1;
        let alias = if is_unique { quoted(name) } else { quoted(&format!("{name}\0{position}")) };
        *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
    }
}

fn column_name(expr: &Expr) -> String {
    own_name(expr).or_else(|| derived_name(expr)).unwrap_or_else(|| "?column?".to_owned())
}

/// Returns the name of a column or function, which a cast keeps.
fn own_name(expr: &Expr) -> Option<String> {
    Some(match expr {
        Expr::Identifier(column) => column.value.clone(),
        Expr::CompoundIdentifier(names) => names.last()?.value.clone(),
        Expr::CompoundFieldAccess { root, access_chain } => {
            let fields = access_chain.iter().rev().find_map(|it| match it {
                AccessExpr::Dot(field) => Some(field),
                AccessExpr::Subscript(_) => None,
            });
            own_name(fields.unwrap_or(root))?
        }
        Expr::Function(call) => last_name(&call.name),
        Expr::Nested(inner)
        | Expr::Collate { expr: inner, .. }
        | Expr::Cast { expr: inner, .. } => own_name(inner)?,
        Expr::Subquery(query) => match query.body.as_select()?.projection.first()? {
            SelectItem::UnnamedExpr(inner) => column_name(inner),
            SelectItem::ExprWithAlias { alias, .. } => alias.value.clone(),
            _ => return None,
        },
        Expr::Exists { negated: false, .. } => "exists".to_owned(),
        Expr::Extract { .. } => "extract".to_owned(),
        Expr::Substring { shorthand, .. } => {
            if *shorthand { "substr" } else { "substring" }.to_owned()
        }
        Expr::Array(_) => "array".to_owned(),
        _ => return None,
    })
}

/// Returns the name of an expression that has none of its own. That of a cast is the internal name of its type.
fn derived_name(expr: &Expr) -> Option<String> {
    match expr {
        Expr::Nested(inner) => derived_name(inner),
        Expr::Case { .. } => Some("case".to_owned()),
        Expr::Cast { data_type, .. } | Expr::TypedString(TypedString { data_type, .. }) => {
            let known = ColumnType::from_sql(data_type).map(ColumnType::internal_name);
            Some(known.map_or_else(|_| data_type.to_string().to_lowercase(), str::to_owned))
        }
        _ => None,
    }
}
