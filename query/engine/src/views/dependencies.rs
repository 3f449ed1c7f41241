//! Ties views to the tables that they were created on.
//!
//! A view finds its tables and columns by name. After a change of definitions, these names could stand for other data. Likewise, its
//! strings could stand for other instants in another time zone.

use pyralog_sql::syntax::referenced_tables;
use pyralog_values::time::{Zone, is_timestamp, text_instant};
use std::collections::BTreeMap;
use std::ops::ControlFlow::{self, Break, Continue};

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Expr, Query, Select, SelectItem, TableFactor, TableWithJoins, Visitor,
};

use super::Views;
use crate::failure::Failure;
use pyralog_sql::walk::{visit_expressions, visit_relations, walk};

/// The definitions of tables, by the names that a statement uses for them.
pub type Definitions = BTreeMap<String, Definition>;

/// The parts of a table's definition that determine what the names in a query stand for.
#[derive(Clone, Debug)]
pub struct Definition {
    /// A text that differs between tables, also if one has replaced the other.
    pub identity: String,
    /// The names of all columns that the table has had, in the order of their creation. A dropped column has none.
    pub columns: Vec<Option<String>>,
}

impl Definition {
    /// Returns whether a query reads the same columns from this table as from an `earlier` one.
    fn can_replace(&self, earlier: &Self, query: &Query) -> bool {
        let positions = 0..self.columns.len().max(earlier.columns.len());
        let names = positions.map(|at| [self, earlier].map(|it| it.columns.get(at)?.as_deref()));
        let changed: Vec<_> = names.filter(|it| it[0] != it[1]).flatten().flatten().collect();
        self.identity == earlier.identity
            && (changed.is_empty() || walk(query, &mut FindColumns(changed)).is_continue())
    }
}

/// Stops at anything that could refer to a column with one of these names.
struct FindColumns<'a>(Vec<&'a str>);

fn stop_if(is_found: bool) -> ControlFlow<()> {
    if is_found { Break(()) } else { Continue(()) }
}

impl Visitor for FindColumns<'_> {
    type Break = ();

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        let is_wildcard = |it: &SelectItem| {
            matches!(it, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..))
        };
        let is_table = |it: &TableFactor| !matches!(it, TableFactor::Derived { .. });
        let has_table = |it: &TableWithJoins| {
            is_table(&it.relation) || it.joins.iter().any(|it| is_table(&it.relation))
        };
        let joins_by_name = |from: String| from.contains(" NATURAL ") || from.contains(" USING");
        let selects_all = select.projection.iter().any(is_wildcard)
            || select.from.iter().map(ToString::to_string).any(joins_by_name);
        stop_if(selects_all && select.from.iter().any(has_table))
    }

    fn pre_visit_table_factor(&mut self, table: &TableFactor) -> ControlFlow<()> {
        stop_if(
            matches!(table, TableFactor::Table { alias: Some(it), .. } if !it.columns.is_empty()),
        )
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        let names = match expr {
            Expr::Identifier(name) => std::slice::from_ref(name),
            Expr::CompoundIdentifier(names) => names,
            _ => &[],
        };
        stop_if(
            names.iter().any(|name| self.0.iter().any(|it| it.eq_ignore_ascii_case(&name.value))),
        )
    }
}

impl Views {
    /// Ties the views that read these tables to their definitions, unless they are tied already.
    pub fn tie(&mut self, tables: &Definitions, time_zone: &str) {
        for view in self.0.values_mut() {
            let earlier = std::mem::take(&mut view.tables);
            let _flow: ControlFlow<()> = visit_relations(&*view.query, |name| {
                let name = name.0.last().and_then(|it| it.as_ident());
                let known = name.and_then(|it| {
                    earlier.get_key_value(&it.value).or(tables.get_key_value(&it.value))
                });
                view.tables.extend(known.map(|(name, it)| (name.clone(), it.clone())));
                Continue(())
            });
            if !view.tables.is_empty() {
                view.time_zone.get_or_insert_with(|| time_zone.to_owned());
            }
        }
    }

    /// Checks the views that a statement uses against the current definitions of its tables.
    ///
    /// # Errors
    /// Fails if a view would read other tables, columns or instants than when it was created.
    pub fn check(
        &self,
        statement: &Statement,
        tables: &Definitions,
        time_zone: &str,
    ) -> Result<(), Failure> {
        if self.0.is_empty() {
            return Ok(());
        }
        for key in self.used(&referenced_tables(statement)) {
            let view = &self.0[&key];
            let is_changed = |(name, earlier): &(&String, &Definition)| {
                !tables.get(*name).is_some_and(|it| it.can_replace(earlier, &view.query))
            };
            let changed = match view.tables.iter().find(is_changed) {
                Some((name, _)) => format!("the table `{name}`"),
                None if view.time_zone.as_ref().is_some_and(|it| it != time_zone)
                    && has_time(&view.query) =>
                {
                    "the time zone".to_owned()
                }
                None => continue,
            };
            let view = &view.name;
            return Err(Failure::usage(format!(
                "{changed} has changed since the view `{view}` was created"
            ))
            .hint(format!("define it again with CREATE OR REPLACE VIEW {view}"))
            .with_sqlstate("55000"));
        }
        Ok(())
    }
}

/// Returns whether a query has a string that may be a time without an offset.
fn has_time(query: &Query) -> bool {
    let found = visit_expressions(query, |expr| {
        let text = match expr {
            Expr::Value(it) => it.value.clone().into_string(),
            Expr::TypedString(it) => it.value.value.clone().into_string(),
            _ => None,
        };
        let is_time = |it: &&str| {
            is_timestamp(it.as_bytes())
                || it.len() == 10 && text_instant(it, Zone::default()).is_some()
        };
        let time = text.as_deref().filter(is_time);
        stop_if(time.and_then(|it| it.get(10..)).is_some_and(|it| !it.contains(['Z', '+', '-'])))
    });
    found.is_break()
}
