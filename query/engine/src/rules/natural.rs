//! Decides which columns a `NATURAL JOIN` compares, and reports the choices that a user may not expect.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{self, Break, Continue};

use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{
    Ident, Join, JoinConstraint, PipeOperator, Query, Select, SelectItem, SetExpr, TableFactor,
    VisitorMut,
};

use super::clauses::is_same;
use super::field_names::field_name;
use super::selects::{column_name, quoted};
use super::set_operands::name_as_written;
use super::sets::has_built_in_columns;
use super::using::constraint;
use crate::schema::SYSTEM;
use crate::statement::{try_visit, visit};

const NO_SHARED_COLUMN: &str = "the sides of a NATURAL JOIN have no column in common, so it returns all pairs of rows: name their columns with AS";

/// Returns the names that both sides have.
pub(super) fn shared_names(
    left: &[&str],
    right: &[&str],
    is_on_tables: bool,
    warn: &dyn Fn(String),
) -> Vec<Ident> {
    // The columns of tables have exact names. Others match in any case, unless the left side has both spellings.
    let is_only = |name: &str| left.iter().filter(|it| it.eq_ignore_ascii_case(name)).count() == 1;
    let names = left
        .iter()
        .map(|it| if !is_on_tables && is_only(it) { Ident::new(*it) } else { quoted(it) });
    let names: Vec<_> =
        names.filter(|name| right.iter().any(|it| is_same(&quoted(it), name))).collect();
    let is_of_logs = has_built_in_columns(names.iter().map(|it| &*it.value));
    if !is_on_tables && names.iter().all(|it| is_of_logs && is_built_in(&it.value)) {
        warn(NO_SHARED_COLUMN.to_owned());
    }
    unmatched_field(left, right).into_iter().chain(built_in_key(left, right)).for_each(warn);
    names
}

/// Returns whether a column is a built-in one of a log. In a subquery with a join, those of the second log are named like `_offset:1`.
pub(super) fn is_built_in(name: &str) -> bool {
    let numbered = name.rsplit_once(':').filter(|it| it.1.parse::<usize>().is_ok());
    SYSTEM.contains(&numbered.map_or(name, |it| it.0))
}

/// Returns a warning if a pair of columns is missed, because one has the planner's name for a nested field.
fn unmatched_field(left: &[&str], right: &[&str]) -> Option<String> {
    let is_missed = |a: &str, b: &str| {
        let (field, other) = (field_name(a), field_name(b));
        a != b
            && field.or(other).is_some()
            && field.unwrap_or(a).eq_ignore_ascii_case(other.unwrap_or(b))
    };
    let mut pairs = left.iter().flat_map(|a| right.iter().map(move |b| (a, b)));
    let (a, b) = pairs.find(|(a, b)| is_missed(a, b))?;
    Some(format!(
        "a NATURAL JOIN does not match `{a}` and `{b}`: name the nested field with AS where it is selected"
    ))
}

/// Returns a warning if built-in columns of a log are compared, although the other side has probably not selected them for that.
fn built_in_key(left: &[&str], right: &[&str]) -> Option<String> {
    let has = |side: &[&str], name| side.iter().any(|it| it.eq_ignore_ascii_case(name));
    let shared: Vec<_> =
        SYSTEM.into_iter().filter(|it| has(left, *it) && has(right, *it)).collect();
    let is_log = |names: &[&str]| has_built_in_columns(names.iter().copied());
    let is_accidental = shared.contains(&"value") || shared.len() > 2;
    (is_accidental && !is_log(&shared) && (is_log(left) || is_log(right))).then(|| {
        let names = shared.join("`, `");
        format!(
            "a NATURAL JOIN also compares the log's built-in `{names}`: name the keys with USING"
        )
    })
}

/// Names an expression by its text if several subqueries select it, in a statement with a `NATURAL JOIN`. The planner's name for it
/// includes its table, so it would not match.
pub(crate) fn name_shared_items(statement: &mut Statement) {
    if !has_natural_join(statement) {
        return;
    }
    let mut counts = BTreeMap::<_, usize>::new();
    let count = |_: &mut SelectItem, name: Ident| *counts.entry(name.value).or_default() += 1;
    visit(statement, &mut ComputedItems(count));
    let rename = |item: &mut SelectItem, alias: Ident| {
        if let SelectItem::UnnamedExpr(expr) = item
            && counts.get(&alias.value).is_some_and(|count| *count > 1)
        {
            *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
        }
    };
    visit(statement, &mut ComputedItems(rename));
}

pub(super) fn has_natural_join(statement: &mut Statement) -> bool {
    try_visit(statement, &mut FindNaturalJoin).is_err()
}

/// Calls a function with each expression without an alias that a subquery in `FROM` or `WITH` selects, and with its text.
struct ComputedItems<F>(F);

impl<F: FnMut(&mut SelectItem, Ident)> ComputedItems<F> {
    fn subquery(&mut self, query: &mut Query) {
        // The first operand of a set operation names its columns.
        let mut first = &mut *query.body;
        let select = loop {
            match first {
                SetExpr::SetOperation { left, .. } => first = left,
                SetExpr::Query(inner) => first = &mut inner.body,
                SetExpr::Select(select) => break select,
                _ => return,
            }
        };
        let mut names = BTreeSet::new();
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr) = item
                && column_name(expr).is_none()
                && let name = name_as_written(expr, 0)
                && names.insert(name.value.clone())
            {
                self.0(item, name);
            }
        }
    }
}

impl<F: FnMut(&mut SelectItem, Ident)> VisitorMut for ComputedItems<F> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        for it in query.with.iter_mut().flat_map(|it| &mut it.cte_tables) {
            self.subquery(&mut it.query);
        }
        Continue(())
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Derived { subquery, .. } = table {
            self.subquery(subquery);
        }
        Continue(())
    }
}

struct FindNaturalJoin;

fn break_at_natural<'j>(joins: impl IntoIterator<Item = &'j mut Join>) -> ControlFlow<()> {
    let is_natural =
        |it: &mut Join| matches!(constraint(&mut it.join_operator), Some(JoinConstraint::Natural));
    if joins.into_iter().any(is_natural) { Break(()) } else { Continue(()) }
}

impl VisitorMut for FindNaturalJoin {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        break_at_natural(query.pipe_operators.iter_mut().filter_map(|it| match it {
            PipeOperator::Join(join) => Some(join),
            _ => None,
        }))
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        break_at_natural(select.from.iter_mut().flat_map(|it| &mut it.joins))
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        let TableFactor::NestedJoin { table_with_joins, .. } = table else { return Continue(()) };
        break_at_natural(&mut table_with_joins.joins)
    }
}
