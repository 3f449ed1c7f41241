//! Solutions in memory, with hash indexes that are built on demand.

use std::cell::RefCell;
use std::hash::{BuildHasher as _, Hash as _, Hasher as _};
use std::rc::Rc;

use hashbrown::{DefaultHashBuilder, HashMap};

use super::CellsVisitor;
use crate::Result;
use crate::budget::{Charge, Meter};
use crate::term::Term;

/// Rows up to which a search without an index is faster.
const UNINDEXED_ROWS_MAX: usize = 4;

/// Bytes of an index for each row: a link, and an entry in a hash table that may be half empty.
const INDEX_ROW_BYTES: usize = 48;

pub(crate) struct Table {
    cells: Vec<Option<Term>>,
    len: usize,
    /// For each column, whether all rows bind it. Only such columns can be keys.
    is_full: Vec<bool>,
    /// The indexes by their columns.
    indexes: RefCell<HashMap<Vec<usize>, Rc<Index>>>,
    charge: Charge,
}

/// Linked lists of the rows whose keys have the same hash. Each is in the order of the table, and ends with the table's length.
struct Index {
    hasher: DefaultHashBuilder,
    first: HashMap<u64, usize>,
    next: Vec<usize>,
}

impl Table {
    pub(crate) fn new(width: usize, meter: &Rc<Meter>) -> Self {
        let (is_full, charge) = (vec![true; width], meter.charge());
        Self { cells: Vec::new(), len: 0, is_full, indexes: RefCell::default(), charge }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn full_columns(&self) -> impl Iterator<Item = usize> {
        (0..self.is_full.len()).filter(|it| self.is_full[*it])
    }

    pub(crate) fn push(&mut self, cells: &[Option<Term>]) -> Result<()> {
        self.charge.add_cells(cells)?;
        self.is_full.iter_mut().zip(cells).for_each(|(is_full, it)| *is_full &= it.is_some());
        self.cells.extend_from_slice(cells);
        self.len += 1;
        Ok(())
    }

    /// Visits the rows that are compatible with the wanted cells, in order.
    pub(super) fn probe(&self, wanted: &[Option<Term>], visit: CellsVisitor<'_>) -> Result<()> {
        let columns: Vec<_> = self.full_columns().filter(|it| wanted[*it].is_some()).collect();
        let is_indexed = !columns.is_empty() && self.len > UNINDEXED_ROWS_MAX;
        let index = is_indexed.then(|| self.index(&columns)).transpose()?;
        let mut position = index.as_ref().map_or(0, |index| {
            index.first.get(&index.hash(&columns, wanted)).copied().unwrap_or(self.len)
        });
        while position < self.len {
            self.charge.meter.check()?;
            let row = self.row(position);
            if wanted.iter().zip(row).all(|(a, b)| a.is_none() || b.is_none() || a == b) {
                visit(row)?;
            }
            position = index.as_ref().map_or(position + 1, |index| index.next[position]);
        }
        Ok(())
    }

    fn row(&self, position: usize) -> &[Option<Term>] {
        &self.cells[position * self.is_full.len()..][..self.is_full.len()]
    }

    fn index(&self, columns: &[usize]) -> Result<Rc<Index>> {
        if let Some(index) = self.indexes.borrow().get(columns) {
            return Ok(Rc::clone(index));
        }
        self.charge.add(self.len * INDEX_ROW_BYTES)?;
        let (hasher, first) = (DefaultHashBuilder::default(), HashMap::new());
        let mut index = Index { hasher, first, next: vec![0; self.len] };
        for position in (0..self.len).rev() {
            self.charge.meter.check()?;
            let hash = index.hash(columns, self.row(position));
            index.next[position] = index.first.insert(hash, position).unwrap_or(self.len);
        }
        Ok(Rc::clone(self.indexes.borrow_mut().entry(columns.to_vec()).or_insert(index.into())))
    }
}

impl Index {
    fn hash(&self, columns: &[usize], row: &[Option<Term>]) -> u64 {
        let mut hasher = self.hasher.build_hasher();
        for column in columns {
            row[*column].hash(&mut hasher);
        }
        hasher.finish()
    }
}
