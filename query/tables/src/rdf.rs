//! RDF stores: tables of quads with three indexes, so that every triple pattern is a range of keys.
//!
//! The indexes have a hidden column in place of the object, because a literal can exceed the size of a key. Each has all fields of a
//! quad, so a read needs the row only for a long literal.

pub(crate) mod cache;
pub(crate) mod function;

use std::borrow::Cow;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pyralog_engine::failure::{Failure, Status};
use pyralog_rdf::{
    Environment, Error, Image, LoadOptions, MutableStore, OBJECT, Pattern, Quad, Store,
};

use crate::catalog::{Index, Model, Table};
use crate::cell::{self, Bytes, KeyRange};
use crate::databases::OpenDatabase;
use crate::error::{Result, fail, storage};
use crate::limits::{INDEXED_OBJECT_BYTES_MAX, RANGE_START_ENTRIES};
use crate::storage::{Isolation, Loader, Transaction};
use crate::writer::Writer;
use cache::Overlay;

/// The definition of a store. The first five slots are the fields of a [`Quad`].
pub(crate) const COLUMNS: &str = "s TEXT, p TEXT, o TEXT NOT NULL, datatype TEXT, g TEXT, k TEXT, \
    PRIMARY KEY (s, p, k, datatype, g), UNIQUE (p, k, datatype, s, g), UNIQUE (k, datatype, s, p, g)";

/// The slot of the indexed form of the object.
pub(crate) const KEY_SLOT: usize = 5;

/// The number of indexes in [`COLUMNS`]. Further ones belong to SQL and to the arrows of schema categories.
const QUAD_INDEXES: usize = 3;

/// The SQLSTATE of a request whose client accepts none of the formats of its result.
pub const NOT_ACCEPTABLE: &str = "0AP06";

/// The quads of a store in one state of a transaction.
#[derive(Clone)]
pub(crate) struct QuadReader {
    pub(crate) transaction: Transaction,
    table: Arc<Table>,
    overlay: Option<Overlay>,
    /// The database that builds an image if the reader reads much.
    pub(crate) builder: Option<Arc<OpenDatabase>>,
}

/// Changes the quads of a store.
pub(crate) struct QuadWriter<'a> {
    pub(crate) writer: Writer<'a>,
    pub(crate) table: Arc<Table>,
}

/// Adds many quads to a store. It finds their duplicates by sorting, and then inserts them like the rows of any bulk load.
pub(crate) struct QuadLoader<'a, 'w> {
    store: &'a mut QuadWriter<'w>,
    rows: Loader,
}

impl Transaction {
    pub(crate) fn rdf_store(&self, name: &str) -> Result<Arc<Table>> {
        let found = self.catalog.find(name).ok_or_else(|| missing_store(name))?;
        checked_store(self.table(&found.name)?)
    }

    /// Returns the environment of a request that has `memory` bytes of its own.
    pub(crate) fn rdf_environment(
        &self,
        memory: usize,
        is_cancelled: Arc<AtomicBool>,
    ) -> Result<Environment> {
        let mut seed = [0; 16];
        getrandom::fill(&mut seed).map_err(|error| fail("58000", error.to_string()))?;
        let (reserve, time_us) = (Box::new(|_| true), self.time_us);
        Ok(Environment { memory, steps: usize::MAX, reserve, is_cancelled, time_us, seed })
    }
}

impl QuadReader {
    /// Returns a reader that uses only the table.
    fn new(transaction: Transaction, table: Arc<Table>) -> Self {
        Self { transaction, table, overlay: None, builder: None }
    }

    pub(crate) fn open(
        database: &OpenDatabase,
        transaction: Transaction,
        table: Arc<Table>,
    ) -> Result<Self> {
        let overlay = Overlay::find(database, &transaction, &table)?;
        Ok(Self { overlay, ..Self::new(transaction, table) })
    }

    fn image_for(&self, pattern: Pattern<'_>) -> Option<&Image> {
        self.overlay.as_ref()?.image_for(pattern)
    }

    /// Returns the index whose keys begin with the most fields of a pattern, and the range of those keys.
    fn range(&self, pattern: Pattern<'_>) -> (&Index, KeyRange) {
        let known = |index: &&Index| {
            index.slots.iter().take_while(|it| pattern[field(**it)].is_some()).count()
        };
        let indexes = self.table.indexes[..QUAD_INDEXES].iter();
        let index = indexes.rev().max_by_key(known).expect("it has three indexes");
        let mut prefix = index.id.key();
        for (slot, text) in index.slots.iter().map_while(|it| Some((*it, pattern[field(*it)]?))) {
            let text = if slot == KEY_SLOT { object_key(text) } else { text.into() };
            cell::push_bytes(&mut prefix, text.as_bytes());
        }
        (index, cell::with_prefix(prefix))
    }

    /// Returns the whole object of an entry.
    fn long_object(&self, index: &Index, value: Bytes) -> Result<String> {
        let is_primary = index.id == self.table.primary().id;
        let row = if is_primary { Some(value) } else { self.transaction.peek(&value)? };
        text(cell::cell(&row.unwrap_or_default(), OBJECT)).map(Cow::into_owned)
    }
}

impl Store for QuadReader {
    fn scan(
        &self,
        pattern: Pattern<'_>,
        visit: &mut dyn FnMut(Quad<'_>) -> pyralog_rdf::Result<()>,
    ) -> pyralog_rdf::Result<()> {
        if self.transaction.isolation == Isolation::Serializable {
            self.transaction.guard_range(&self.range(pattern).1);
        }
        if let Some(image) = self.image_for(pattern) {
            return image.matches(pattern).try_for_each(visit);
        }
        let ((index, range), mut reads) = (self.range(pattern), RANGE_START_ENTRIES);
        let result = self.transaction.peek_range(range).try_for_each(|entry| {
            reads += 1;
            let (key, value) = entry.map_err(external)?;
            let mut quad = <[Cow<'_, str>; 5]>::default();
            for (slot, cell) in index.slots.iter().zip(cell::cells(&key).skip(1)) {
                quad[field(*slot)] = text(cell).map_err(external)?;
            }
            if quad[OBJECT].len() > INDEXED_OBJECT_BYTES_MAX {
                quad[OBJECT] = self.long_object(index, value).map_err(external)?.into();
            }
            visit(quad.each_ref().map(|it| &**it))
        });
        if let Some(database) = &self.builder {
            database.count_quad_reads(&self.table, reads);
        }
        result
    }

    fn count(&self, pattern: Pattern<'_>, limit: usize) -> usize {
        match self.image_for(pattern) {
            Some(image) => image.matches(pattern).len().min(limit),
            None => self.transaction.peek_range(self.range(pattern).1).take(limit).count(),
        }
    }

    fn is_in_memory(&self, pattern: Pattern<'_>) -> bool {
        self.image_for(pattern).is_some()
    }

    fn has_rdfs_entailment(&self) -> bool {
        self.table.model == Model::Rdf { has_rdfs_entailment: true }
    }
}

impl QuadWriter<'_> {
    /// Returns the first cells of a quad's row, and the stored row.
    fn find(&self, quad: Quad<'_>) -> Result<(Bytes, Option<Bytes>)> {
        let row = row_of(quad);
        let key = self.table.primary().key(&row, &self.table);
        // An insertion of a quad that exists writes nothing, but it must conflict with a concurrent removal.
        self.writer.transaction.guard_key(&key);
        Ok((row.into(), self.writer.transaction.peek(&key)?))
    }

    /// Adds the hidden columns of indexes on expressions.
    fn complete(&self, rows: Vec<Bytes>) -> Result<Vec<Bytes>> {
        if self.table.columns.len() == KEY_SLOT + 1 {
            return Ok(rows);
        }
        self.writer.changed_rows(&self.table, &rows, Vec::new())
    }
}

impl MutableStore for QuadWriter<'_> {
    fn snapshot(&self) -> Box<dyn Store> {
        let (transaction, table) = (self.writer.transaction.clone(), Arc::clone(&self.table));
        Box::new(QuadReader::new(transaction, table))
    }

    fn insert(&mut self, quad: Quad<'_>) -> pyralog_rdf::Result<bool> {
        let (row, None) = self.find(quad).map_err(external)? else { return Ok(false) };
        let rows = self.complete(vec![row]).map_err(external)?;
        self.writer.replace(&self.table, None, rows.first()).map(|()| true).map_err(external)
    }

    fn remove(&mut self, quad: Quad<'_>) -> pyralog_rdf::Result<bool> {
        let (_, Some(row)) = self.find(quad).map_err(external)? else { return Ok(false) };
        self.writer.replace(&self.table, Some(&row), None).map(|()| true).map_err(external)
    }
}

impl<'a, 'w> QuadLoader<'a, 'w> {
    /// Loads RDF data, and returns the number of new quads.
    pub(crate) fn load(
        store: &'a mut QuadWriter<'w>,
        (input, options): (impl Read, &LoadOptions),
        environment: Environment,
    ) -> pyralog_rdf::Result<u64> {
        let is_cancelled = Arc::clone(&environment.is_cancelled);
        let mut loader =
            Self { rows: Loader::new(store.writer.transaction).map_err(external)?, store };
        pyralog_rdf::load(
            input,
            options,
            &mut |quad| loader.push(quad).map_err(external),
            environment,
        )?;
        loader.finish(&is_cancelled).map_err(external)
    }

    fn push(&mut self, quad: Quad<'_>) -> Result<()> {
        let (table, row) = (&self.store.table, row_of(quad));
        self.rows.push(table.primary().id, &table.primary().key(&row, table), &row)
    }

    fn finish(self, is_cancelled: &AtomicBool) -> Result<u64> {
        let Self { store, rows } = self;
        let (id, before) = (store.table.primary().id, store.writer.transaction.clone());
        let is_empty = before.peek_range(id.range()).next().is_none();
        let is_new = |key: &Bytes| {
            let exists = !is_empty && before.peek(key)?.is_some();
            if exists {
                before.guard_key(key); // As in `QuadWriter::find`.
            }
            Result::Ok(!exists)
        };
        let mut count = 0;
        for batch in crate::rows::batches(rows.into_entries(id)?) {
            if is_cancelled.load(Ordering::Relaxed) {
                return Err(failure(Error::Cancelled));
            }
            let (keys, rows) = batch?;
            let new = keys.iter().zip(rows).map(|(key, row)| Ok(is_new(key)?.then_some(row)));
            let rows = store.complete(new.filter_map(Result::transpose).collect::<Result<_>>()?)?;
            store.writer.insert(&store.table, &rows)?;
            count += rows.len() as u64;
        }
        Ok(count)
    }
}

/// Returns the first cells of a quad's row.
fn row_of(quad: Quad<'_>) -> Vec<u8> {
    let mut row = Vec::with_capacity(2 * quad.iter().map(|it| it.len() + 2).sum::<usize>());
    for text in quad.into_iter().chain([&*object_key(quad[OBJECT])]) {
        cell::push_bytes(&mut row, text.as_bytes());
    }
    row
}

pub(crate) fn failure(error: Error) -> Failure {
    let text = error.to_string();
    match error {
        Error::Syntax(_) => fail("42601", text),
        Error::Data(_) => fail("22000", text),
        Error::MissingGraph(_) => fail("42704", text),
        Error::NotAcceptable(_) => fail(NOT_ACCEPTABLE, text),
        Error::Unsupported(_) => fail("0A000", text),
        Error::Limit(_) => fail("54001", text),
        Error::Memory => fail("53200", text).hint("narrow the query, or raise --max-memory"),
        Error::Cancelled => Failure::new(Status::Interrupted, text),
        Error::External(cause) => cause.downcast().map_or_else(|_| fail("58030", text), |it| *it),
    }
}

fn external(failure: Failure) -> Error {
    Error::External(failure.into())
}

pub(crate) fn missing_store(name: &str) -> Failure {
    fail("42P01", format!("there is no RDF store `{name}`"))
}

pub(crate) fn checked_store(table: Arc<Table>) -> Result<Arc<Table>> {
    if table.model.is_rdf() {
        Ok(table)
    } else {
        Err(fail("42809", format!("`{}` is not an RDF store", table.name)))
    }
}

/// Returns whether a new definition of a store differs only in its further indexes.
pub(crate) fn keeps_quads(old: &Table, new: &Table) -> bool {
    new.columns.starts_with(&old.columns[..=KEY_SLOT])
        && new.visible().eq(old.visible())
        && new.indexes.starts_with(&old.indexes[..QUAD_INDEXES])
        && new.checks.is_empty()
        && new.foreign_keys.is_empty()
        && new.indexes[QUAD_INDEXES..].iter().all(|it| !it.is_unique)
}

/// Returns the failure of a statement that would break the form of a store's rows.
pub(crate) fn not_a_table(table: &Table) -> Failure {
    fail(
        "42809",
        format!("`{}` is an RDF store, whose columns and constraints are fixed", table.name),
    )
    .hint("add triples with SPARQL or COPY")
}

/// Returns an object, or its start and its hash if it is long. That form is always longer than [`INDEXED_OBJECT_BYTES_MAX`].
fn object_key(object: &str) -> Cow<'_, str> {
    if object.len() <= INDEXED_OBJECT_BYTES_MAX {
        return object.into();
    }
    let start = &object[..object.floor_char_boundary(INDEXED_OBJECT_BYTES_MAX)];
    format!("{start}{}", blake3::hash(object.as_bytes())).into()
}

/// Returns the field of a quad that a slot holds.
fn field(slot: usize) -> usize {
    if slot == KEY_SLOT { OBJECT } else { slot }
}

fn text(cell: &[u8]) -> Result<Cow<'_, str>> {
    cell::text(cell).ok_or_else(|| storage("a term is not text"))
}
