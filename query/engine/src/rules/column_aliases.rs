//! Gives the only column of a series or an `unnest` the name of its alias, as `PostgreSQL` does.
//!
//! Earlier releases named it `value`, or after the call. It keeps that name unless its query uses the alias as a column.

use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, Ident, TableAlias, TableAliasColumnDef, TableFactor, TableWithJoins,
};

use super::clauses::is_same;
use super::selects::each_select;
use super::series::{NAMES, VALUE};
use super::unnest::lateral_unnest;
use crate::statement::dotted;
use crate::walk::visit_expressions;

/// Rewrites `unnest(tags) AS tag` to `unnest(tags) AS tag(tag)` where that is needed.
pub(crate) fn name_columns_by_aliases(statement: &mut Statement) {
    each_select(statement, |select, order| {
        if select.from.iter_mut().all(|it| bare_aliases(it).is_empty()) {
            return;
        }
        let mut names = Vec::new();
        let mut collect = |expr: &Expr| -> ControlFlow<()> {
            names.extend(name_parts(expr));
            Continue(())
        };
        let _flows = (visit_expressions(select, &mut collect), visit_expressions(order, collect));
        for (alias, is_series) in select.from.iter_mut().flat_map(bare_aliases) {
            let is_used = names.iter().any(|it| is_same(&it[0], &alias.name));
            let is_value = |name: &Vec<Ident>| {
                let (last, table) = (&name[name.len() - 1], &name[..name.len() - 1]);
                is_same(last, &VALUE.into()) && table.iter().all(|it| is_same(it, &alias.name))
            };
            if is_used && !(is_series && names.iter().any(is_value)) {
                let name = alias.name.clone();
                alias.columns.push(TableAliasColumnDef { name, data_type: None });
            }
        }
    });
}

fn name_parts(expr: &Expr) -> Option<Vec<Ident>> {
    match expr {
        Expr::Identifier(name) => Some(vec![name.clone()]),
        Expr::CompoundIdentifier(names) => Some(names.clone()),
        _ => None,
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
