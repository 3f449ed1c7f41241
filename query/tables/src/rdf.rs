//! RDF stores: tables of quads with three indexes, so that every triple pattern is a range of keys.
//!
//! The indexes have a hidden column in place of the object, because a literal can exceed the size of a key. Each has all fields of a
//! quad, so a read needs the row only for a long literal.

pub(crate) mod function;

use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pyralog_engine::failure::{Failure, Status};
use pyralog_rdf::{Budget, Error, MutableStore, OBJECT, Pattern, Quad, Store};

use crate::catalog::{Index, Model, Table};
use crate::cell::{self, Bytes};
use crate::error::{Result, fail, storage};
use crate::limits::INDEXED_OBJECT_BYTES_MAX;
use crate::storage::{Isolation, Transaction};
use crate::writer::Writer;

/// The definition of a store. The first five slots are the fields of a [`Quad`].
pub(crate) const COLUMNS: &str = "s TEXT, p TEXT, o TEXT NOT NULL, datatype TEXT, g TEXT, k TEXT, \
    PRIMARY KEY (s, p, k, datatype, g), UNIQUE (p, k, datatype, s, g), UNIQUE (k, datatype, s, p, g)";

/// The slot of the indexed form of the object.
pub(crate) const KEY_SLOT: usize = 5;

/// The quads of a store in one state of a transaction.
pub(crate) struct QuadReader {
    pub(crate) transaction: Transaction,
    pub(crate) table: Arc<Table>,
}

/// Changes the quads of a store.
pub(crate) struct QuadWriter<'a> {
    pub(crate) writer: Writer<'a>,
    pub(crate) table: Arc<Table>,
}

/// Cancels a request when it is dropped.
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Starts `work` on a thread of its own. Dropping the future cancels it.
pub(crate) fn spawn<T: Send + 'static>(
    memory: usize,
    work: impl FnOnce(&Budget) -> pyralog_rdf::Result<T> + Send + 'static,
) -> impl Future<Output = Result<T>> + Send + 'static {
    let budget = Budget { memory, is_cancelled: Arc::default() };
    let guard = CancelOnDrop(Arc::clone(&budget.is_cancelled));
    let task = tokio::task::spawn_blocking(move || work(&budget));
    async move {
        let _guard = guard;
        task.await.map_err(|error| fail("XX000", error.to_string()))?.map_err(failure)
    }
}

pub(crate) fn failure(error: Error) -> Failure {
    let text = error.to_string();
    match error {
        Error::Syntax(_) => fail("42601", text),
        Error::Data(_) => fail("22000", text),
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

/// Returns the failure of a statement that would break the form of a store's rows.
pub(crate) fn not_a_table(table: &Table) -> Failure {
    fail("42809", format!("`{}` is an RDF store, whose columns and indexes are fixed", table.name))
        .hint("add triples with SPARQL or COPY")
}

impl Transaction {
    pub(crate) fn rdf_store(&self, name: &str) -> Result<Arc<Table>> {
        let table = self
            .table(name)
            .map_err(|_| fail("42P01", format!("there is no RDF store `{name}`")))?;
        if table.model == Model::Rdf {
            Ok(table)
        } else {
            Err(fail("42809", format!("`{name}` is not an RDF store")))
        }
    }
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

fn text(cell: &[u8]) -> Result<String> {
    let text = cell::bytes(cell).and_then(|bytes| String::from_utf8(bytes.into_owned()).ok());
    text.ok_or_else(|| storage("a term is not text"))
}

impl Store for QuadReader {
    fn quads(&self, pattern: Pattern<'_>) -> Box<dyn Iterator<Item = pyralog_rdf::Result<Quad>>> {
        let object = pattern[OBJECT].map(object_key);
        let mut pattern: Pattern<'_> = pattern;
        pattern[OBJECT] = object.as_deref();
        let wanted = pattern.map(|text| {
            let mut cell = Vec::new();
            cell::push_bytes(&mut cell, text?.as_bytes());
            Some(cell)
        });
        let start = |index: &Index| {
            index.slots.iter().take_while(|it| wanted[field(**it)].is_some()).count()
        };
        let indexes = self.table.indexes.iter().enumerate().rev();
        let (position, index) = indexes.max_by_key(|it| start(it.1)).expect("it has three indexes");
        let mut prefix = index.id.key();
        prefix.extend(index.slots.iter().map_while(|it| wanted[field(*it)].as_ref()).flatten());
        let range = cell::with_prefix(prefix);
        if self.transaction.isolation == Isolation::Serializable {
            self.transaction.guard_range(&range);
        }
        let (table, transaction) = (Arc::clone(&self.table), self.transaction.clone());
        let decode = move |key: Bytes, value: Bytes| {
            let fields = || {
                table.indexes[position]
                    .slots
                    .iter()
                    .map(|it| field(*it))
                    .zip(cell::cells(&key).skip(1))
            };
            if fields().any(|(field, cell)| wanted[field].as_ref().is_some_and(|it| it != cell)) {
                return Ok(None);
            }
            let mut quad = Quad::default();
            fields().try_for_each(|(field, cell)| text(cell).map(|text| quad[field] = text))?;
            if quad[OBJECT].len() > INDEXED_OBJECT_BYTES_MAX {
                let row = if position == 0 { Some(value) } else { transaction.peek(&value)? };
                quad[OBJECT] = text(cell::cell(&row.unwrap_or_default(), OBJECT))?;
            }
            Ok(Some(quad))
        };
        Box::new(self.transaction.peek_range(range).filter_map(move |entry| {
            entry.and_then(|(key, value)| decode(key, value)).map_err(external).transpose()
        }))
    }
}

impl MutableStore for QuadWriter<'_> {
    fn snapshot(&self) -> Rc<dyn Store> {
        Rc::new(QuadReader {
            transaction: self.writer.transaction.clone(),
            table: Arc::clone(&self.table),
        })
    }

    fn set(&mut self, quad: &Quad, is_present: bool) -> pyralog_rdf::Result<bool> {
        let mut row = Vec::new();
        for text in quad.iter().map(String::as_str).chain([&*object_key(&quad[OBJECT])]) {
            cell::push_bytes(&mut row, text.as_bytes());
        }
        let (key, row) = (self.table.primary().key(&row, &self.table), Bytes::from(row));
        if self.writer.transaction.peek(&key).map_err(external)?.is_some() == is_present {
            self.writer.transaction.guard_key(&key);
            return Ok(false);
        }
        let (old, new) = if is_present { (None, Some(&row)) } else { (Some(&row), None) };
        self.writer.replace(&self.table, old, new).map(|()| true).map_err(external)
    }
}
