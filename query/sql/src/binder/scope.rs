//! The names that an expression can use, and the calls that a `SELECT` collects.

use std::collections::HashMap;

use datafusion::common::Column;
use datafusion::logical_expr::{Expr, LogicalPlan};
use pyralog_values::{Error, Result};

use super::Typed;
use super::nodes::Calls;
use crate::ast::{Ident, WindowSpec};
use crate::syntax::{name, place};

/// A column as the user sees it.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub(super) name: String,
    pub(super) value: Typed,
    /// Whether the name comes from JSON or a file, so that an unquoted name finds it in any letter case.
    pub(super) is_foreign: bool,
    pub(super) role: Role,
}

/// The treatment of a column by `*` and `NATURAL JOIN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Ordinary,
    /// See [`crate::Table::built_in`].
    BuiltIn,
    /// See [`crate::Table::redundant`]. It is also built in.
    Redundant,
    /// See [`crate::Table::hidden`].
    Hidden,
}

/// A plan, and values that are computed from its columns.
#[derive(Clone, Debug)]
pub(super) struct Rows {
    pub(super) plan: LogicalPlan,
    pub(super) items: Vec<Item>,
}

/// Columns in order, with an index by their names in lower case.
#[derive(Clone, Default)]
pub(super) struct Items {
    all: Vec<Item>,
    positions: HashMap<String, Vec<usize>>,
}

/// An element of `FROM` that has a name.
#[derive(Clone)]
pub(super) struct Range {
    pub(super) name: String,
    /// Whether the name is that of a table, so that it can have a qualifier.
    pub(super) is_table: bool,
    pub(super) items: Items,
    pub(super) document: Option<Typed>,
    pub(super) primary_key: Vec<Expr>,
    /// A column that is null only if an outer join has found no row.
    pub(super) presence: Option<Expr>,
    /// Whether the range is a function that returns single values, for which its name stands.
    pub(super) is_scalar: bool,
}

/// The names that an element of `FROM` or a join provides.
#[derive(Clone, Default)]
pub(super) struct Scope {
    pub(super) ranges: Vec<Range>,
    /// The columns that need no qualifier, in the order of `*`.
    pub(super) items: Items,
}

/// The clause that is being bound, which determines the calls that are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Clause {
    /// An expression outside a query.
    Row,
    /// A clause that is evaluated for single rows, by its name.
    Plain(&'static str),
    /// `HAVING`, or the arguments and keys of a window function.
    Grouped(&'static str),
    /// The select list, `ORDER BY` or `QUALIFY`.
    Output,
}

/// The state of one `SELECT`.
pub(super) struct Level {
    /// One scope once `FROM` is bound. Until then, those of the elements that `LATERAL` can refer to.
    pub(super) scopes: Vec<Scope>,
    /// Whether a subquery in `FROM` without `LATERAL` is being bound.
    pub(super) is_hidden: bool,
    pub(super) clause: Clause,
    /// The select list, for the names of later clauses that match no column.
    pub(super) aliases: Items,
    pub(super) named_windows: HashMap<String, WindowSpec>,
    pub(super) aggregates: Calls,
    pub(super) windows: Calls,
    /// The arrays of set-returning calls, each with the column of its elements.
    pub(super) sets: Calls,
    /// The arguments of each call of `grouping`, with its column.
    pub(super) groupings: Vec<(Vec<Expr>, Column)>,
}

impl Item {
    pub(super) fn new(name: &str, value: Typed) -> Self {
        Self { name: name.to_owned(), value, is_foreign: false, role: Role::Ordinary }
    }

    /// Returns the column as a query returns it.
    pub(super) fn selected(&self) -> Self {
        Self {
            role: if self.role == Role::Ordinary { Role::Ordinary } else { Role::BuiltIn },
            ..self.clone()
        }
    }
}

impl Items {
    pub(super) fn all(&self) -> &[Item] {
        &self.all
    }

    pub(super) fn visible(&self) -> impl Iterator<Item = &Item> {
        self.all.iter().filter(|it| it.role != Role::Hidden)
    }

    /// Returns the columns whose names differ from `name` at most in letter case, with their positions.
    pub(super) fn similar(&self, name: &str) -> impl Iterator<Item = (usize, &Item)> {
        self.positions
            .get(&name.to_lowercase())
            .into_iter()
            .flatten()
            .map(|it| (*it, &self.all[*it]))
    }

    /// Returns the position of the column that a name refers to.
    pub(super) fn position(&self, wanted: &Ident) -> Result<Option<usize>> {
        choose(wanted, self.similar(&wanted.value).map(|(at, it)| (at, &*it.name, it.is_foreign)))
    }

    pub(super) fn find(&self, wanted: &Ident) -> Result<Option<&Item>> {
        Ok(self.position(wanted)?.map(|it| &self.all[it]))
    }
}

impl Extend<Item> for Items {
    fn extend<I: IntoIterator<Item = Item>>(&mut self, items: I) {
        for item in items {
            self.positions.entry(item.name.to_lowercase()).or_default().push(self.all.len());
            self.all.push(item);
        }
    }
}

impl FromIterator<Item> for Items {
    fn from_iter<I: IntoIterator<Item = Item>>(items: I) -> Self {
        let mut all = Self::default();
        all.extend(items);
        all
    }
}

/// Chooses among candidates whose names equal `wanted` in some letter case. The flag states whether a name is foreign.
///
/// As in `PostgreSQL`, an unquoted name means its lower case. Otherwise it finds the foreign name with its spelling, or the only one.
pub(super) fn choose<'n, T: Copy>(
    wanted: &Ident,
    candidates: impl Iterator<Item = (T, &'n str, bool)>,
) -> Result<Option<T>> {
    let candidates: Vec<_> = candidates.collect();
    let (folded, is_unquoted) = (name(wanted), wanted.quote_style.is_none());
    for stage in 0..3 {
        let mut found = candidates.iter().filter(|(_, own, is_foreign)| {
            [*own == folded, *is_foreign && *own == wanted.value, *is_foreign && is_unquoted][stage]
        });
        match (found.next(), found.next()) {
            (Some(first), Some(second)) => {
                let hint = if first.1 == second.1 {
                    "qualify it with its table, or give one of the columns another name with AS"
                        .to_owned()
                } else {
                    format!(
                        "`{}` and `{}` are different columns: write one of them",
                        first.1, second.1
                    )
                };
                return Err(Error::new(
                    "42702",
                    format!("the name `{}` is ambiguous", wanted.value),
                )
                .hint(hint)
                .at(place(wanted.span)));
            }
            (Some(only), None) => return Ok(Some(only.0)),
            _ => {}
        }
    }
    Ok(None)
}

impl Range {
    pub(super) fn new(name: &str, items: Items) -> Self {
        Self {
            name: name.to_owned(),
            is_table: false,
            items,
            document: None,
            primary_key: Vec::new(),
            presence: None,
            is_scalar: false,
        }
    }

    pub(super) fn is_named(&self, wanted: &Ident) -> bool {
        self.name == name(wanted)
            || self.is_table
                && wanted.quote_style.is_none()
                && self.name.eq_ignore_ascii_case(&wanted.value)
    }
}

impl Scope {
    pub(super) fn of(range: Range) -> Self {
        Self { items: range.items.clone(), ranges: vec![range] }
    }

    /// Adds the names of the right side of a join.
    pub(super) fn add(&mut self, other: Self) -> Result<()> {
        let is_taken =
            |new: &&Range| !new.name.is_empty() && self.ranges.iter().any(|it| it.name == new.name);
        if let Some(range) = other.ranges.iter().find(is_taken) {
            return Err(Error::new(
                "42712",
                format!("the name `{}` is used twice in FROM", range.name),
            )
            .hint("give one of them an alias"));
        }
        self.ranges.extend(other.ranges);
        self.items.extend(other.items.all);
        Ok(())
    }
}

impl Level {
    pub(super) fn new(clause: Clause) -> Self {
        Self {
            scopes: Vec::new(),
            is_hidden: false,
            clause,
            aliases: Items::default(),
            named_windows: HashMap::new(),
            aggregates: Calls::default(),
            windows: Calls::default(),
            sets: Calls::default(),
            groupings: Vec::new(),
        }
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = &Range> {
        self.scopes.iter().filter(|_| !self.is_hidden).flat_map(|it| &it.ranges)
    }

    /// Returns the column that an unqualified name refers to.
    pub(super) fn find(&self, wanted: &Ident) -> Result<Option<&Item>> {
        let similar = self
            .scopes
            .iter()
            .filter(|_| !self.is_hidden)
            .flat_map(|it| it.items.similar(&wanted.value));
        choose(wanted, similar.map(|(_, it)| (it, &*it.name, it.is_foreign)))
    }
}

impl Clause {
    /// Returns the error for a kind of call that the clause cannot have.
    pub(super) fn forbids(self, code: &'static str, kind: &str) -> Error {
        let place = match self {
            Self::Row => "an expression of a single row",
            Self::Plain(name) | Self::Grouped(name) => name,
            Self::Output => "this place",
        };
        Error::new(code, format!("{kind} are not allowed in {place}"))
    }
}
