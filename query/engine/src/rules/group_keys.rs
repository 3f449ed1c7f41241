//! Rewrites the keys of `GROUP BY` that the planner would reject, or take for one key.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::sqlparser::ast::{
    Expr, GroupByExpr, Ident, Query, Select, SelectItem, SetExpr, VisitMut, VisitorMut,
};

use super::calls::{planned_name, renamed};
use super::clauses::is_same;
use super::selects::quoted;
use crate::walk::visit_expressions_mut;

/// The most elements of a `ROLLUP` or `CUBE` that is rewritten. A cube has a set for each subset of them.
const ELEMENTS_MAX: usize = 12;

/// Returns the keys that stand for one key: the elements of a row, or the `GROUPING SETS` of another kind of sets.
pub(super) fn plain_keys(key: Expr) -> Vec<Expr> {
    let mut sets = match key {
        Expr::Tuple(columns) if !columns.is_empty() => return columns,
        Expr::Tuple(_) => vec![Vec::new()],
        Expr::GroupingSets(sets) => sets,
        Expr::Rollup(elements) if elements.len() <= ELEMENTS_MAX && !is_plain(&elements) => {
            (0..=elements.len()).rev().map(|length| elements[..length].concat()).collect()
        }
        Expr::Cube(elements) if elements.len() <= ELEMENTS_MAX && !is_plain(&elements) => {
            let subset = |bits: usize| {
                let chosen = elements.iter().enumerate().filter(|(at, _)| bits >> at & 1 == 1);
                chosen.flat_map(|it| it.1.clone()).collect()
            };
            (0..1 << elements.len()).rev().map(subset).collect()
        }
        other => return vec![other],
    };
    for set in &mut sets {
        let all = std::mem::take(set);
        set.extend(
            all.iter()
                .enumerate()
                .filter(|(at, it)| !all[..*at].contains(it))
                .map(|it| it.1.clone()),
        );
    }
    vec![Expr::GroupingSets(sets)]
}

/// Returns whether each element is one key that no other element repeats.
fn is_plain(elements: &[Vec<Expr>]) -> bool {
    elements.iter().enumerate().all(|(at, it)| it.len() == 1 && !elements[..at].contains(it))
}

/// Visits a statement before it is planned, and separates keys such as those of `GROUP BY ts::date, ts::time`.
pub(crate) struct SeparateGroupKeys;

impl VisitorMut for SeparateGroupKeys {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let SetExpr::Select(select) = &mut *query.body {
            for (number, key) in separate_keys(select).iter().enumerate() {
                rename_all(&mut query.order_by, key, number);
            }
        }
        Continue(())
    }

    // The operands of a set operation are not queries.
    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        separate_keys(select);
        Continue(())
    }
}

/// Renames the longer of each two keys with the same name. Returns the renamed keys, in the order of their numbers.
fn separate_keys(select: &mut Select) -> Vec<Expr> {
    separate_equal_items(select);
    resolve_positions(select);
    let mut separated = Vec::new();
    for number in 0..group_keys(select).len() {
        let mut keys = group_keys(select);
        keys.sort_by_cached_key(|it| it.to_string().len());
        let mut first = BTreeMap::new();
        let second =
            keys.into_iter().find(|it| *first.entry(planned_name(it)).or_insert(*it) != *it);
        let Some(key) = second.cloned() else { break };
        for item in &mut select.projection {
            if matches!(item, SelectItem::UnnamedExpr(it) if *it == key) {
                let alias = quoted(&key.to_string());
                *item = SelectItem::ExprWithAlias { expr: key.clone(), alias };
            }
        }
        rename_all(select, &key, number);
        separated.push(key);
    }
    separated
}

/// Separates the equal items to which grouping sets refer, so that a set can omit one of them.
fn separate_equal_items(select: &mut Select) {
    let GroupByExpr::Expressions(keys, _) = &select.group_by else { return };
    let in_sets = keys.iter().filter_map(sets_of).flatten().flatten();
    let indexes: BTreeSet<_> = in_sets.filter_map(|it| item_index(select, it)).collect();
    let mut seen = BTreeSet::new();
    for index in indexes {
        let item = &mut select.projection[index];
        let (expr, alias) = match item.clone() {
            SelectItem::ExprWithAlias { expr, alias } => (expr, alias),
            SelectItem::UnnamedExpr(it) => (it.clone(), quoted(&format!("{it}_{}", index + 1))),
            _ => continue,
        };
        if !seen.insert(expr.clone()) {
            *item = SelectItem::ExprWithAlias { expr: renamed(expr, index), alias };
        }
    }
}

/// Replaces the positions in grouping sets with their items. The planner would take them for constants.
fn resolve_positions(select: &mut Select) {
    let items: Vec<_> = selected(select).map(|it| it.0.clone()).collect();
    let GroupByExpr::Expressions(keys, _) = &mut select.group_by else { return };
    for key in keys {
        let (Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets)) = key else {
            continue;
        };
        for key in sets.iter_mut().flatten() {
            if let Ok(position @ 1..) = key.to_string().parse::<usize>()
                && let Some(item) = items.get(position - 1)
            {
                key.clone_from(item);
            }
        }
    }
}

fn sets_of(key: &Expr) -> Option<&[Vec<Expr>]> {
    match key {
        Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) => Some(sets),
        _ => None,
    }
}

/// Returns the selected expressions before the first `*`, each with its alias.
fn selected(select: &Select) -> impl Iterator<Item = (&Expr, Option<&Ident>)> {
    select.projection.iter().map_while(|item| match item {
        SelectItem::UnnamedExpr(expr) => Some((expr, None)),
        SelectItem::ExprWithAlias { expr, alias } => Some((expr, Some(alias))),
        _ => None,
    })
}

/// Returns the index of the item whose position or alias a key is.
fn item_index(select: &Select, key: &Expr) -> Option<usize> {
    selected(select).zip(1_usize..).position(|((_, alias), position)| match key {
        Expr::Identifier(name) => alias.is_some_and(|it| is_same(it, name)),
        Expr::Value(it) => it.to_string() == position.to_string(),
        _ => false,
    })
}

/// Returns the keys of `GROUP BY` as they are written, including those in grouping sets.
pub(super) fn written_keys(select: &Select) -> Vec<&Expr> {
    let GroupByExpr::Expressions(keys, _) = &select.group_by else {
        return selected(select).map(|it| it.0).collect();
    };
    let all = keys
        .iter()
        .flat_map(|key| sets_of(key).map_or_else(|| vec![key], |it| it.iter().flatten().collect()));
    all.collect()
}

/// Like [`written_keys`], but a position or an alias stands for its expression.
pub(super) fn group_keys(select: &Select) -> Vec<&Expr> {
    let items: Vec<_> = selected(select).map(|it| it.0).collect();
    if matches!(select.group_by, GroupByExpr::All(_)) {
        return items;
    }
    let keys = written_keys(select).into_iter();
    keys.map(|key| item_index(select, key).map_or(key, |it| items[it])).collect()
}

fn rename_all(node: &mut impl VisitMut, key: &Expr, number: usize) {
    let _flow: ControlFlow<()> = visit_expressions_mut(node, |expr| {
        if expr == key {
            *expr = renamed(key.clone(), number);
        }
        Continue(())
    });
}
