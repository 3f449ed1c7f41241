//! Chooses an index for conditions on columns, and reads rows through it.

use datafusion::arrow::datatypes::Int32Type;
use datafusion::arrow::datatypes::Int64Type;
use pyralog_values::cast::{self, Context};
use pyralog_values::column::Reader;
use pyralog_values::{Datum, Environment, Numeric, Type};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _};

use crate::catalog::{Table, push_cells};
use crate::cell::{self, AFTER, Bytes, KeyRange};
use crate::column_type::ColumnType;
use crate::error::{Result, storage};
use crate::limits::SCAN_RANGES_MAX;
use crate::rows::{Cells, widened};
use crate::storage::{Entries, Isolation, Transaction};

/// The values that a column can have in the wanted rows.
#[derive(Clone, Debug)]
pub(crate) enum Bound {
    /// One of these cells.
    Values(BTreeSet<Vec<u8>>),
    /// A cell within this range.
    Range(KeyRange),
}

/// The bounds of a table's columns, by slot.
#[derive(Debug, Default)]
pub(crate) struct Bounds(BTreeMap<usize, Bound>);

/// The entries of one index that include all wanted rows.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    pub(crate) index: usize,
    ranges: Vec<KeyRange>,
    /// Whether the start of each range is a whole key.
    are_keys: bool,
}

/// Returns whether the values of a column that equal a value of a type all have the key cell that [`equal_cell`] returns.
pub(crate) fn has_equal_cell(column_type: ColumnType, other: &Type) -> bool {
    let is_exact = other.digits().is_some() || *other == Type::Numeric;
    match column_type {
        // Equal documents and tensors can have different cells, and the other two types have no equality.
        ColumnType::Jsonb | ColumnType::Json | ColumnType::Xml => false,
        _ if column_type.is_tensor() => false,
        _ if *other == Type::Unknown => true,
        // Several exact numbers can equal one float.
        ColumnType::SmallInt
        | ColumnType::Integer
        | ColumnType::BigInt
        | ColumnType::Numeric(..)
        | ColumnType::PlainNumeric => is_exact,
        ColumnType::Double => other.is_number(),
        ColumnType::Text | ColumnType::Varchar(_) => matches!(other, Type::Text | Type::Varchar(_)),
        _ => column_type.sql_type().general() == other.general(),
    }
}

/// Returns the key cell that equals the only value of an array, or `None` if no value of the column does.
pub(crate) fn equal_cell(
    column_type: ColumnType,
    (value, source): (&ArrayRef, &Type),
    environment: &Environment,
) -> Result<Option<Vec<u8>>> {
    if value.logical_null_count() > 0 {
        return Ok(None);
    }
    let mut key = Vec::new();
    if column_type.is_integer() && matches!(source, Type::Integer | Type::BigInt) {
        let narrow = value.as_primitive_opt::<Int32Type>().map(|it| it.value(0).into());
        cell::push_integer(
            &mut key,
            narrow.unwrap_or_else(|| value.as_primitive::<Int64Type>().value(0).into()),
        );
        return Ok(Some(key));
    }
    let convert =
        |to: &Type| cast::array(value, source, &to.clone().into(), Context::Implicit, environment);
    let general = column_type.sql_type().general();
    if general == Type::Numeric || general.is_integer() && *source != Type::Unknown {
        let numbers = convert(&Type::Numeric)?;
        let Datum::Numeric(number) = Reader::new(&Type::Numeric, &numbers).get(0) else {
            return Ok(None);
        };
        return Ok(number_cell(column_type, &number));
    }
    let converted =
        if source.general() == general { Arc::clone(value) } else { convert(&general)? };
    let cells = Cells::of(&converted, column_type)?;
    Ok(Some(
        if general == Type::Bpchar { cell::trimmed(cells.get(0)) } else { cell::key(cells.get(0)) }
            .into_owned(),
    ))
}

/// Works like [`equal_cell`] for a column of exact numbers.
pub(crate) fn number_cell(column_type: ColumnType, number: &Numeric) -> Option<Vec<u8>> {
    let mut key = Vec::new();
    if let Some((_, scale)) = column_type.sql_type().digits() {
        let digits = number
            .unscaled(scale)
            .filter(|it| Numeric::from_unscaled(*it, scale).cmp(number).is_eq())?;
        cell::push_integer(&mut key, digits.to_i128()?);
    } else {
        cell::push_numeric(&mut key, (widened(number).ok()?.0, 0));
    }
    Some(key)
}

impl Bounds {
    /// Adds a bound that the wanted rows also satisfy.
    pub(crate) fn narrow(&mut self, slot: usize, bound: Bound) {
        let narrowed = match (self.0.remove(&slot), bound) {
            (Some(Bound::Range(known)), Bound::Range(new)) => {
                Bound::Range(known.start.max(new.start)..known.end.min(new.end))
            }
            (Some(known @ Bound::Values(_)), _) => known,
            (_, bound) => bound,
        };
        self.0.insert(slot, narrowed);
    }

    /// Returns the most selective access that the bounds allow, or `None` if they fit no index.
    pub(crate) fn access(&self, table: &Table) -> Option<Access> {
        let candidates =
            (0..table.indexes.len()).rev().filter_map(|index| self.through(table, index));
        candidates.max_by_key(|(access, score)| (access.are_keys, *score)).map(|(access, _)| access)
    }

    /// Returns the access through one index, and a score for its selectivity.
    fn through(&self, table: &Table, index: usize) -> Option<(Access, usize)> {
        let definition = &table.indexes[index];
        let (mut prefixes, mut score) = (vec![definition.id.key()], 0);
        for slot in &definition.slots {
            match self.0.get(slot) {
                Some(Bound::Values(cells)) if prefixes.len() * cells.len() <= SCAN_RANGES_MAX => {
                    let longer = prefixes
                        .iter()
                        .flat_map(|prefix| cells.iter().map(move |it| [&prefix[..], it].concat()));
                    (prefixes, score) = (longer.collect(), score + 2);
                }
                Some(Bound::Range(range)) => {
                    let ranges = prefixes
                        .iter()
                        .map(|it| [&it[..], &range.start].concat()..[&it[..], &range.end].concat());
                    return Some((
                        Access { index, ranges: ranges.collect(), are_keys: false },
                        score + 1,
                    ));
                }
                _ => break,
            }
        }
        let are_keys = definition.is_unique && score == 2 * definition.slots.len();
        let ranges = prefixes.into_iter().map(cell::with_prefix).collect();
        (score > 0).then_some((Access { index, ranges, are_keys }, score))
    }
}

impl Bound {
    pub(crate) fn from(start: Vec<u8>) -> Self {
        Self::Range(start..vec![AFTER])
    }

    pub(crate) fn until(end: Vec<u8>) -> Self {
        Self::Range(Vec::new()..end)
    }
}

impl Access {
    /// Returns the access that reads a whole table.
    pub(crate) fn all(table: &Table) -> Self {
        Self { index: 0, ranges: vec![table.primary().id.range()], are_keys: false }
    }

    /// Returns the access to the rows that have these cells in the first columns of an index.
    fn by_prefix(table: &Table, index: usize, cells: &[u8]) -> Self {
        Self {
            index,
            ranges: vec![cell::with_prefix(table.indexes[index].prefix(cells))],
            are_keys: false,
        }
    }

    /// Returns the key of the row, if the access reads exactly one by its primary key.
    pub(crate) fn row_key(&self) -> Option<&[u8]> {
        match &self.ranges[..] {
            [range] if self.are_keys && self.index == 0 => Some(&range.start),
            _ => None,
        }
    }

    /// Makes the commit fail if the entries change.
    pub(crate) fn guard(&self, transaction: &Transaction) {
        for range in &self.ranges {
            if self.are_keys {
                transaction.guard_key(&range.start);
            } else {
                transaction.guard_range(range);
            }
        }
    }

    /// Returns whether the access has more than `count` entries. It does not record the read.
    pub(crate) fn exceeds(&self, transaction: &Transaction, count: u64) -> bool {
        self.count(transaction, count) > count
    }

    /// Returns the number of entries, but at most one more than `max`. It does not record the read.
    pub(crate) fn count(&self, transaction: &Transaction, max: u64) -> u64 {
        (0..=max).zip(self.entries(transaction)).count() as u64
    }

    fn entries(
        &self,
        transaction: &Transaction,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes)>> + use<> {
        let (view, are_keys) = (transaction.clone(), self.are_keys);
        self.ranges.clone().into_iter().flat_map(move |range| -> Entries {
            if !are_keys {
                return view.peek_range(range);
            }
            let entry = view.peek(&range.start).map(|value| Some((range.start.into(), value?)));
            Box::new(entry.transpose().into_iter())
        })
    }

    /// Returns the key and the encoding of each row, without recording the read.
    pub(crate) fn peek(&self, transaction: &Transaction, table: &Arc<Table>) -> Entries {
        let entries = self.entries(transaction);
        let rows: Entries = if self.index == 0 {
            Box::new(entries)
        } else {
            let view = transaction.clone();
            Box::new(entries.map(move |entry| {
                let (_, key) = entry?;
                let row = view.peek(&key)?.ok_or_else(|| storage("an index entry has no row"))?;
                Ok((key, row))
            }))
        };
        let (table, time_us) = (Arc::clone(table), transaction.time_us);
        Box::new(rows.filter(move |entry| {
            !entry.as_ref().is_ok_and(|(_, row)| table.has_expired(row, time_us))
        }))
    }

    /// Returns the rows like [`Self::peek`], and records the read if `isolation` requires it.
    pub(crate) fn read(
        &self,
        transaction: &Transaction,
        table: &Arc<Table>,
        isolation: Isolation,
    ) -> Entries {
        let rows = self.peek(transaction, table);
        if isolation == Isolation::Snapshot {
            return rows;
        }
        self.guard(transaction);
        if self.index == 0 {
            return rows;
        }
        let view = transaction.clone();
        Box::new(rows.inspect(move |entry| entry.iter().for_each(|(key, _)| view.guard_key(key))))
    }
}

/// Returns the rows of a table whose first cells in an index refer to the same key of `parent` as `cells` do, and records the read.
pub(crate) fn referring_rows(
    transaction: &Transaction,
    (table, index): (&Arc<Table>, usize),
    (parent, parent_slots): (&Arc<Table>, &[usize]),
    cells: &[u8],
) -> Entries {
    let key = parent.referenced_key(parent_slots, cells);
    let mut access = Access::by_prefix(table, index, &key);
    let mut prefix = table.indexes[index].prefix(&[]);
    for (slot, cell) in parent_slots.iter().zip(cell::cells(&key)) {
        prefix.extend_from_slice(cell);
        access.ranges.extend(parent.is_char(*slot).then(|| cell::with_blank(&prefix)));
    }
    let rows = access.read(transaction, table, Isolation::Serializable);
    if access.ranges.len() == 1 {
        return rows;
    }
    let (slots, parent, parent_slots) =
        (table.indexes[index].slots.clone(), Arc::clone(parent), parent_slots.to_vec());
    Box::new(rows.filter(move |entry| {
        let Ok((_, row)) = entry else { return true };
        let mut cells = Vec::new();
        push_cells(&mut cells, row, &slots);
        parent.referenced_key(&parent_slots, &cells) == key
    }))
}
