//! Checks rows against the arrows and equations of a category.
//!
//! A commit checks only the rows whose paths can have changed. Such a path reaches a changed or deleted row through rows
//! that are unchanged, so following the arrows backwards from the old and new key of that row finds its start.
//!
//! Every read is recorded, at both isolation levels. If two transactions change different parts of one path, each has read
//! what the other writes, and the later commit fails.

use std::sync::Arc;

use super::{BoundArrow, Category, Rule, path_text};
use crate::access::{Access, referring_rows};
use crate::catalog::{Catalog, Model, Table};
use crate::cell::{self, Bytes, NULL};
use crate::error::{Result, fail, storage};
use crate::storage::{Isolation, Snapshot, Transaction};

/// A row that violates a rule.
pub(crate) struct Counterexample {
    pub(crate) rule: String,
    pub(crate) object: String,
    pub(crate) row: String,
    pub(crate) problem: String,
}

struct Verifier<'a> {
    transaction: &'a Transaction,
    category: &'a Category,
    /// The state in which the rules are known to hold.
    since: &'a Snapshot,
}

/// The result of following a path from a row.
enum PathEnd<'a> {
    /// A row or value, as its table, the slots that identify it, and the row.
    Defined(&'a Table, Vec<usize>, Bytes),
    /// A partial arrow is null.
    Undefined,
    /// An arrow is violated, for this reason.
    Broken(String),
}

/// Checks the changes of a transaction against the enforced categories.
pub(crate) fn enforce(transaction: &Transaction) -> Result<()> {
    enforce_from(transaction, None)
}

/// Checks the changes of a transaction and of those after `since`, in which the transaction's categories have been checked.
pub(crate) fn enforce_since(transaction: &Transaction, since: &Snapshot) -> Result<()> {
    enforce_from(transaction, Some(since))
}

fn enforce_from(transaction: &Transaction, checked: Option<&Snapshot>) -> Result<()> {
    let (catalog, before) = (&transaction.catalog, &transaction.snapshot.catalog);
    for category in catalog.categories.values().filter(|it| it.is_enforced) {
        let is_new = !Arc::ptr_eq(catalog, before) && !category.is_unchanged(before, catalog);
        let is_changed = |name: &String| {
            catalog.tables.get(name).is_some_and(|it| transaction.has_changed(it.primary().id))
        };
        if !is_new && !category.objects.iter().any(is_changed) {
            continue;
        }
        let verifier =
            Verifier { transaction, category, since: checked.unwrap_or(&transaction.snapshot) };
        pyralog_engine::bridge::run_blocking(|| {
            for name in &category.objects {
                transaction.table(name)?;
            }
            category.rules(catalog)?.iter().try_for_each(|rule| {
                if !is_new || checked.is_some() {
                    return verifier.check_changes(rule);
                }
                rows(transaction, rule).try_for_each(|row| verifier.require(rule, &row?))
            })
        })?;
    }
    Ok(())
}

/// Returns up to `limit` counterexamples for each arrow and equation.
pub(crate) fn counterexamples(
    transaction: &Transaction,
    category: &Category,
    limit: usize,
) -> Result<Vec<Counterexample>> {
    let (verifier, rules) = (
        Verifier { transaction, category, since: &transaction.snapshot },
        category.rules(&transaction.catalog)?,
    );
    let found = rules.iter().flat_map(|rule| {
        let checked = rows(transaction, rule).map(|row| verifier.check(rule, &row?));
        checked.filter_map(Result::transpose).take(limit)
    });
    found.collect()
}

fn rows(transaction: &Transaction, rule: &Rule<'_>) -> impl Iterator<Item = Result<Bytes>> + use<> {
    let entries = Access::all(rule.source).read(transaction, rule.source, Isolation::Serializable);
    entries.map(|entry| Ok(entry?.1))
}

impl Category {
    /// Returns whether the rules were enforced in `before`, and no table has been truncated or rewritten since.
    fn is_unchanged(&self, before: &Catalog, now: &Catalog) -> bool {
        let id = |catalog: &Catalog, name| catalog.tables.get(name).map(|it| it.primary().id);
        let is_same = |old: &Arc<Self>| {
            old.is_enforced && old.arrows == self.arrows && old.equations == self.equations
        };
        // A new index means that the category was created again, possibly with other expressions.
        let index = |catalog: &Catalog, arrow: &super::Arrow| {
            arrow.bind(catalog).ok().map(|it| it.source.indexes[it.index].id)
        };
        before.categories.get(&self.name).is_some_and(is_same)
            && self.objects.iter().all(|name| id(before, name) == id(now, name))
            && self.arrows.iter().all(|arrow| index(before, arrow) == index(now, arrow))
    }
}

impl Verifier<'_> {
    /// Checks the rows from which a path of the rule starts at, or leads to, a changed row.
    fn check_changes(&self, rule: &Rule<'_>) -> Result<()> {
        let first: Vec<_> = rule.paths.iter().filter_map(|path| Some(path.first()?.slot)).collect();
        self.each_change(rule.source, first, |_, new| {
            new.map_or(Ok(()), |row| self.require(rule, row))
        })?;
        for path in &rule.paths {
            for (position, arrow) in path.iter().enumerate() {
                let Some((table, key)) = arrow.target else { continue };
                let next = path.get(position + 1).map(|it| it.slot);
                self.each_change(table, next.into_iter().chain([key]).collect(), |old, new| {
                    let [old, new] = [old, new].map(|row| row.map(|row| cell::cell(row, key)));
                    let mut keys = old.into_iter().chain(new.filter(|_| new != old));
                    keys.try_for_each(|key| self.check_sources(rule, &path[..=position], key))
                })?;
            }
        }
        Ok(())
    }

    /// Visits the old and new version of each row that was inserted or deleted, or has changed in one of these slots.
    fn each_change(
        &self,
        table: &Table,
        mut slots: Vec<usize>,
        visit: impl Fn(Option<&Bytes>, Option<&Bytes>) -> Result<()>,
    ) -> Result<()> {
        let (id, has_others) =
            (table.primary().id, self.since.offset < self.transaction.snapshot.offset);
        if !has_others && !self.transaction.has_changed(id) {
            return Ok(());
        }
        slots.extend((table.model == Model::Keyspace).then_some(Table::EXPIRY_SLOT));
        for change in self.transaction.changes_since(id, self.since) {
            let (_, [old, new]) = change?;
            let is_same = old.as_ref().zip(new.as_ref()).is_some_and(|(old, new)| {
                slots.iter().all(|slot| cell::cell(old, *slot) == cell::cell(new, *slot))
            });
            if !is_same {
                visit(old.as_ref(), new.as_ref())?;
            }
        }
        Ok(())
    }

    /// Checks the rows from which `path` leads to this key.
    fn check_sources(&self, rule: &Rule<'_>, path: &[BoundArrow<'_>], key: &[u8]) -> Result<()> {
        let Some((last, rest)) = path.split_last().filter(|_| key != NULL) else { return Ok(()) };
        let (target, slot) = last.target.expect("the path leads to a row");
        let source = (last.source, last.index);
        referring_rows(self.transaction, source, (target, &[slot]), key).try_for_each(|entry| {
            let (_, row) = entry?;
            match rest.last().and_then(|previous| previous.target) {
                Some((_, slot)) => self.check_sources(rule, rest, cell::cell(&row, slot)),
                None => self.require(rule, &row),
            }
        })
    }

    fn require(&self, rule: &Rule<'_>, row: &Bytes) -> Result<()> {
        let Some(Counterexample { rule: name, object, row, problem }) = self.check(rule, row)?
        else {
            return Ok(());
        };
        let (code, kind) =
            if rule.paths.len() == 1 { ("23503", "arrow") } else { ("23514", "equation") };
        let category = &self.category.name;
        Err(fail(
            code,
            format!(
                "the row {row} of `{object}` violates the {kind} `{name}` of `{category}`: {problem}"
            ),
        ))
    }

    fn check(&self, rule: &Rule<'_>, row: &Bytes) -> Result<Option<Counterexample>> {
        if rule.source.has_expired(row, self.transaction.time_us) {
            return Ok(None);
        }
        let ends = rule.paths.iter().map(|path| self.follow(rule.source, path, row));
        let problem = match &ends.collect::<Result<Vec<_>>>()?[..] {
            [PathEnd::Broken(problem)] => problem.clone(),
            [PathEnd::Defined(a, a_slots, a_row), PathEnd::Defined(b, b_slots, b_row)]
                if !are_equal((a, a_slots, a_row), (b, b_slots, b_row)) =>
            {
                let [left, right] = [0, 1].map(|side| {
                    path_text(
                        &rule.paths[side]
                            .iter()
                            .map(|it| it.arrow.name.clone())
                            .collect::<Vec<_>>(),
                    )
                });
                let (a, b) = (describe(a, a_slots, a_row), describe(b, b_slots, b_row));
                format!("{left} is {a}, but {right} is {b}")
            }
            _ => return Ok(None),
        };
        let row = describe(rule.source, &rule.source.primary().slots, row);
        Ok(Some(Counterexample {
            rule: rule.name.to_owned(),
            object: rule.source.name.clone(),
            row,
            problem,
        }))
    }

    fn follow<'a>(
        &self,
        mut table: &'a Table,
        path: &[BoundArrow<'a>],
        row: &Bytes,
    ) -> Result<PathEnd<'a>> {
        let mut row = row.clone();
        for (position, arrow) in path.iter().enumerate() {
            let value = cell::cell(&row, arrow.slot);
            let shown = || table.describe(&[arrow.slot], std::iter::once(value));
            let (target, key) = match arrow.target {
                _ if value == NULL && arrow.arrow.is_partial => return Ok(PathEnd::Undefined),
                _ if value == NULL => {
                    return Ok(PathEnd::Broken(format!("{}, but the arrow is total", shown())));
                }
                None => return Ok(PathEnd::Defined(table, vec![arrow.slot], row)),
                Some(target) => target,
            };
            let found = self.find(target, key, value)?;
            let Some((key, next)) = found else {
                return Ok(PathEnd::Broken(format!("{} has no row in `{}`", shown(), target.name)));
            };
            // A key expires without a commit that could be refused.
            if self.category.is_enforced && target.has_expired(&next, i64::MAX) {
                return Ok(PathEnd::Broken(format!(
                    "{} is a key of `{}` that expires",
                    shown(),
                    target.name
                )));
            }
            if position + 1 < path.len() || target.model == Model::Keyspace {
                self.transaction.guard_key(&key);
            }
            (table, row) = (&**target, next);
        }
        Ok(PathEnd::Defined(table, table.primary().slots.clone(), row))
    }

    /// Returns the key and the row that have a value in a unique column. The commit fails if that row disappears.
    fn find(&self, table: &Table, slot: usize, value: &[u8]) -> Result<Option<(Bytes, Bytes)>> {
        let index = table.unique_index(&[slot]).expect("binding the arrow has found it");
        let key = index.prefix(&table.referenced_key(&[slot], value));
        let entry = self.transaction.peek(&key)?;
        let found = match entry {
            Some(row) if index.id == table.primary().id => {
                self.transaction.guard_existence(&key);
                Some((key.into(), row))
            }
            Some(row_key) => {
                self.transaction.guard_key(&key);
                let row = self.transaction.peek(&row_key)?;
                Some((row_key, row.ok_or_else(|| storage("an index entry has no row"))?))
            }
            None => {
                self.transaction.guard_key(&key);
                None
            }
        };
        Ok(found.filter(|(_, row)| !table.has_expired(row, self.transaction.time_us)))
    }
}

/// Returns whether the ends of two paths are equal. Trailing blanks do not count if either is a `char(n)`.
fn are_equal(a: (&Table, &[usize], &Bytes), b: (&Table, &[usize], &Bytes)) -> bool {
    let [left, right] =
        [a, b].map(|(_, slots, row)| cells(row, slots).collect::<Vec<_>>().concat());
    [a, b].iter().any(|(table, slots, _)| {
        table.referenced_key(slots, &left) == table.referenced_key(slots, &right)
    })
}

fn cells<'a>(row: &'a [u8], slots: &'a [usize]) -> impl Iterator<Item = &'a [u8]> {
    slots.iter().map(|slot| cell::cell(row, *slot))
}

/// Describes some columns of a row, or the whole row in place of an internal row id.
pub(crate) fn describe(table: &Table, slots: &[usize], row: &[u8]) -> String {
    if slots.iter().any(|slot| table.label(*slot).is_empty()) {
        return table.describe_row(row);
    }
    table.describe(slots, cells(row, slots))
}
