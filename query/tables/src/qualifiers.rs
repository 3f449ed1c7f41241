//! Rejects a column such as `public.t.id` if a nearer alias or `WITH` query is named `t`. The engine ignores the schema, and would use that.

use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Break, Continue};

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{Expr, Query, Select, TableFactor, VisitorMut};
use pyralog_engine::walk::walk_mut;

use crate::dialect::{has_tables, last_name, name};
use crate::error::{Result, unsupported};

/// Checks the qualified columns of a statement, which it does not change.
///
/// # Errors
/// Fails if one of them would mean the column of an alias or of a `WITH` query.
pub fn check_qualifiers(statement: &mut Statement) -> Result<()> {
    let Statement::Statement(sql) = statement else { return Ok(()) };
    let Break(table) = walk_mut(&mut **sql, &mut Scopes::default()) else { return Ok(()) };
    let failure = unsupported(format!(
        "a column of `public.{table}` beside another relation named `{table}`"
    ));
    Err(failure.hint("give that relation another name"))
}

#[derive(Default)]
struct Scopes {
    with_queries: BTreeSet<String>,
    /// The names in each enclosing `FROM`, innermost last, and whether each stands for the table of that name.
    relations: Vec<Vec<(String, bool)>>,
}

impl Scopes {
    fn relation(&self, relation: &TableFactor) -> Option<(String, bool)> {
        match relation {
            TableFactor::Table { name: table, alias, .. } => {
                let own = last_name(table);
                let is_table = table.0.len() > 1 || !self.with_queries.contains(&own);
                let visible = alias.as_ref().map_or_else(|| own.clone(), |it| name(&it.name));
                let is_same = is_table && visible == own;
                Some((visible, is_same))
            }
            TableFactor::Derived { alias, .. } | TableFactor::UNNEST { alias, .. } => {
                Some((name(&alias.as_ref()?.name), false))
            }
            _ => None,
        }
    }
}

impl VisitorMut for Scopes {
    type Break = String;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<String> {
        let defined = query.with.iter().flat_map(|it| &it.cte_tables);
        self.with_queries.extend(defined.map(|it| name(&it.alias.name)));
        Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<String> {
        let all = select
            .from
            .iter()
            .flat_map(|it| it.joins.iter().map(|it| &it.relation).chain([&it.relation]));
        self.relations.push(all.filter_map(|it| self.relation(it)).collect());
        Continue(())
    }

    fn post_visit_select(&mut self, _: &mut Select) -> ControlFlow<String> {
        self.relations.pop();
        Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<String> {
        if let Expr::CompoundIdentifier(parts) = expr
            && let [schema, table, _, ..] = &parts[..]
            && has_tables(&name(schema))
            && let Some((table, false)) =
                self.relations.iter().rev().flatten().find(|it| it.0 == name(table))
        {
            return Break(table.clone());
        }
        Continue(())
    }
}
