//! The content of a search index: the keys of a table's rows, and an index of one of their columns.

use std::collections::{BTreeSet, HashMap};
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;

use pyralog_search::text::{TextBuilder, TextIndex};
use pyralog_search::{FORMAT, Hnsw, Method, VectorIndex};
use pyralog_tensor::vector::floats;
use pyralog_tensor::{Element, Tensor};

use crate::catalog::{SearchIndex, Table};
use crate::cell::{self, Bytes, StorageId};
use crate::column_type::ColumnType;
use crate::derived::rows_of;
use crate::error::{Result, fail};
use crate::limits::{BATCH_ROWS, SEARCH_SUPERSEDED_DIVISOR};
use crate::storage::{Entries, Transaction};

/// The memory for a short key, which is in a list and in a map.
const KEY_BYTES: usize = 3 * size_of::<Bytes>();

/// All that determines the content besides the rows.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Recipe {
    pub(super) id: StorageId,
    slot: usize,
    column_type: ColumnType,
    method: Method,
}

/// The limits of a build.
#[derive(Clone, Copy)]
pub(super) struct Resources {
    pub(super) memory: usize,
    pub(super) threads: usize,
}

pub(super) struct Content {
    recipe: Recipe,
    /// The key of each row of the index. It is empty if the row has been superseded.
    pub(super) keys: Vec<Bytes>,
    /// The positions of the other keys.
    pub(super) numbers: HashMap<Bytes, u32>,
    pub(super) column: IndexedColumn,
}

pub(super) enum IndexedColumn {
    /// The index, and its encoding.
    Text(Box<TextIndex>, Arc<[u8]>),
    Vectors(VectorIndex),
}

impl IndexedColumn {
    fn text(encoded: Arc<[u8]>) -> Result<Self> {
        let bytes = Arc::clone(&encoded);
        let read = move |range: Range<usize>| {
            bytes.get(range).map(<[u8]>::to_vec).ok_or(ErrorKind::UnexpectedEof.into())
        };
        Ok(Self::Text(Box::new(TextIndex::open(encoded.len(), read)?), encoded))
    }
}

impl Recipe {
    pub(super) fn of(table: &Table, SearchIndex { slot, method, .. }: &SearchIndex) -> Self {
        Self {
            id: table.primary().id,
            slot: *slot,
            column_type: table.columns[*slot].column_type,
            method: *method,
        }
    }

    /// Returns the start of the file's name. Another release does not use the file.
    pub(super) fn name(self) -> String {
        let hash =
            blake3::hash(format!("{self:?} {FORMAT:?} {}", env!("CARGO_PKG_VERSION")).as_bytes());
        format!("{}-{:.16}", self.id.0, hash.to_hex().as_str())
    }

    fn empty_graph(self, options: Hnsw) -> Result<VectorIndex> {
        let (element, dimensions) = match self.column_type {
            ColumnType::Tensor(it) => (it.element(), it.dimensions()),
            _ => (None, None),
        };
        Ok(VectorIndex::new(options, element.unwrap_or(Element::F32), dimensions.unwrap_or(1))?)
    }
}

impl Resources {
    fn check(self, bytes: usize) -> Result<()> {
        if bytes <= self.memory {
            return Ok(());
        }
        let text =
            format!("the index needs more than the memory limit of {} MiB", self.memory >> 20);
        Err(fail("53200", text).hint("raise the setting query.max_memory"))
    }
}

impl Content {
    fn new(recipe: Recipe, keys: Vec<Bytes>, column: IndexedColumn) -> Self {
        let numbers = keys.iter().cloned().zip(0..).filter(|it| !it.0.is_empty()).collect();
        Self { recipe, keys, numbers, column }
    }

    /// Returns the number of rows that have not been superseded.
    pub(super) fn rows(&self) -> usize {
        self.numbers.len()
    }

    pub(super) fn build(recipe: Recipe, view: &Transaction, resources: Resources) -> Result<Self> {
        let rows = view.peek_range(recipe.id.range());
        let tokenizer = match recipe.method {
            Method::Inverted(tokenizer) => tokenizer,
            Method::Hnsw(options) => {
                return Self::with_vectors(
                    recipe,
                    (Vec::new(), recipe.empty_graph(options)?),
                    rows,
                    resources,
                );
            }
        };
        let (mut keys, mut builder) = (Vec::new(), TextBuilder::new(tokenizer)?);
        for entry in rows {
            let (key, row) = entry?;
            builder.add(cell::text(cell::cell(&row, recipe.slot)).as_deref())?;
            keys.push(detached(&key));
            resources.check(builder.bytes() + KEY_BYTES * keys.len())?;
        }
        Ok(Self::new(recipe, keys, IndexedColumn::text(builder.finish()?.into())?))
    }

    /// Returns the content after some rows have changed. A graph takes far longer to build than to copy, so it is extended.
    pub(super) fn updated(
        &self,
        view: &Transaction,
        changed: Vec<Bytes>,
        resources: Resources,
    ) -> Result<Self> {
        let (changed, mut keys) = (BTreeSet::from_iter(changed), self.keys.clone());
        for number in changed.iter().filter_map(|it| self.numbers.get(it)) {
            keys[*number as usize] = Bytes::empty();
        }
        let superseded = keys.iter().filter(|it| it.is_empty()).count();
        match (&self.column, self.recipe.method) {
            (IndexedColumn::Vectors(old), Method::Hnsw(options))
                if superseded <= keys.len() / SEARCH_SUPERSEDED_DIVISOR =>
            {
                let mut encoded = Vec::new();
                old.encode(&mut encoded)?;
                let graph = self.recipe.empty_graph(options)?.decode(&encoded)?;
                drop(encoded);
                Self::with_vectors(
                    self.recipe,
                    (keys, graph),
                    rows_of(view, changed.into_iter().collect()),
                    resources,
                )
            }
            _ => Self::build(self.recipe, view, resources),
        }
    }

    fn with_vectors(
        recipe: Recipe,
        (mut keys, mut graph): (Vec<Bytes>, VectorIndex),
        rows: Entries,
        resources: Resources,
    ) -> Result<Self> {
        let vector = |row: &Bytes| -> Result<_> {
            cell::tensor(cell::cell(row, recipe.slot))
                .map(|it| Ok(floats(&Tensor::decode(it)?)))
                .transpose()
        };
        let mut rows = rows.peekable();
        while rows.peek().is_some() {
            let mut vectors = Vec::new();
            for entry in rows.by_ref().take(BATCH_ROWS) {
                let (key, row) = entry?;
                keys.push(detached(&key));
                vectors.push(vector(&row)?);
            }
            graph.extend(&vectors, resources.threads)?;
            resources.check(graph.bytes() + KEY_BYTES * keys.len())?;
        }
        Ok(Self::new(recipe, keys, IndexedColumn::Vectors(graph)))
    }

    /// Returns the number of keys, each key after its length, the index, and a hash of all that. Integers have 32 bits.
    pub(super) fn encode(&self) -> Result<Vec<u8>> {
        let length = |it: usize| u32::try_from(it).unwrap_or(u32::MAX).to_le_bytes();
        let mut out = length(self.keys.len()).to_vec();
        for key in &self.keys {
            out.extend(length(key.len()));
            out.extend_from_slice(key);
        }
        match &self.column {
            IndexedColumn::Text(_, encoded) => out.extend_from_slice(encoded),
            IndexedColumn::Vectors(graph) => graph.encode(&mut out)?,
        }
        let hash = blake3::hash(&out);
        out.extend_from_slice(hash.as_bytes());
        Ok(out)
    }

    /// Returns `None` if the bytes are damaged.
    pub(super) fn decode(recipe: Recipe, bytes: &[u8]) -> Option<Self> {
        let (mut rest, _) =
            bytes.split_last_chunk::<32>().filter(|(all, hash)| blake3::hash(all) == **hash)?;
        let length = |rest: &mut &[u8]| {
            Some(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?) as usize)
        };
        let mut keys = Vec::new();
        for _ in 0..length(&mut rest)? {
            let length = length(&mut rest)?;
            keys.push(Bytes::from(rest.split_off(..length)?));
        }
        let column = match recipe.method {
            Method::Inverted(_) => IndexedColumn::text(rest.into()).ok()?,
            Method::Hnsw(options) => {
                IndexedColumn::Vectors(recipe.empty_graph(options).ok()?.decode(rest).ok()?)
            }
        };
        Some(Self::new(recipe, keys, column))
    }
}

/// Copies a key, which would otherwise keep a block of the LSM tree in memory.
fn detached(key: &Bytes) -> Bytes {
    Bytes::from(&key[..])
}
