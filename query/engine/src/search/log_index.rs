//! Search indexes on logs.
//!
//! The [catalog](crate::catalog) has the definitions. The content is [derived files](crate::derived) for spans of level 0 and 1, in
//! which the number of a row is its offset minus the start of the span. A scan reads the candidates of each file, and all records
//! that no file covers. If a file fails, the scan reads its whole span, so the files are never needed for a correct result.
//!
//! There are no larger spans. A file that lacks a word costs one small read, and larger files would need more memory to build and
//! be invalidated by more compactions.

mod build;
mod lookup;
mod statements;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use datafusion::parquet::file::reader::{ChunkReader as _, Length as _};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use pyralog_client::{Client, Permission};
use pyralog_search::text::TextIndex;
use pyralog_search::{FORMAT, Hnsw, Method, VectorIndex};
use pyralog_tensor::Element;
use serde::{Deserialize, Serialize};

use crate::bridge::{SharedCell, within};
use crate::catalog::Catalog;
use crate::derived::{DerivedFile, DerivedFiles, DerivedSource, Span, entries, hash};
use crate::json::Kind;
use crate::limits::{CATALOG_WAIT, SPAN_RECORDS};
use crate::log::PartitionRange;
use crate::schema::Source;
use crate::session::{ServerAccount, catalog_client};
pub(crate) use lookup::{ScanRequest, indexed_tasks};

/// The name of the directory with the indexes of all logs.
const FOLDER: &str = "indexes";

/// An index as the catalog stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IndexDefinition {
    name: String,
    log: String,
    /// The path of the indexed field, or an empty path for the whole value.
    field: Vec<String>,
    method: Method,
}

/// The indexes of a log as one statement sees them.
#[derive(Clone)]
pub(crate) struct LogIndexes {
    /// The definitions, which are read when a scan first has a use for them.
    definitions: Shared<BoxFuture<'static, Vec<IndexDefinition>>>,
    open: OpenIndexes,
    /// Whether a scan has used an index that lacks files.
    is_behind: Arc<AtomicBool>,
}

/// The files of one index.
#[derive(Clone, Debug)]
struct IndexFiles {
    definition: IndexDefinition,
    files: DerivedFiles,
    /// Empty files for the spans whose index would be too large, so that no build tries them again.
    oversized: DerivedFiles,
}

/// The files that this process has opened, by path. Clones share their content.
#[derive(Clone, Default)]
pub(crate) struct OpenIndexes(SharedCell<BTreeMap<PathBuf, (Arc<OpenIndex>, usize)>>);

enum OpenIndex {
    Text(Box<TextIndex>),
    Vectors(VectorIndex),
}

impl IndexDefinition {
    /// Returns the name of the index's directory. Indexes with the same content share it.
    pub(crate) fn folder(&self, identity: &str) -> String {
        format!("{identity}-{:016x}", hash((&self.field, self.method)))
    }

    /// Returns whether the index has the values of a column.
    fn covers(&self, source: &Source) -> bool {
        match (source, self.method) {
            (Source::Value, _) => self.field.is_empty(),
            (Source::Field(path, Kind::Null | Kind::Text | Kind::Time | Kind::Mixed), _)
            | (Source::Field(path, Kind::List(_)), Method::Hnsw(_)) => *path == self.field,
            _ => false,
        }
    }
}

/// Returns the directories of all present and former indexes of the log with this identity.
pub(crate) fn folders_of(root: &Path, identity: &str) -> Vec<PathBuf> {
    let prefix = format!("{identity}-");
    let is_ours =
        |it: &PathBuf| it.file_name().is_some_and(|it| it.to_string_lossy().starts_with(&prefix));
    entries(&root.join(FOLDER)).filter(is_ours).collect()
}

impl LogIndexes {
    /// Returns the indexes of the log with this identity. It has none for an account that cannot read the catalog.
    pub(crate) fn new(
        (client, server_account): (Client, Option<Arc<dyn ServerAccount>>),
        identity: String,
        open: OpenIndexes,
    ) -> Self {
        let read = within(CATALOG_WAIT, async move {
            let (client, _) =
                catalog_client(client, server_account, Permission::Read).await.ok()??;
            Catalog::read_indexes(&client, &identity).await.ok()
        });
        let definitions = read.map(|it| it.flatten().unwrap_or_default()).boxed().shared();
        Self { definitions, open, is_behind: Arc::default() }
    }
}

impl IndexFiles {
    fn open(source: &DerivedSource, definition: IndexDefinition) -> Self {
        let folder = format!("{FOLDER}/{}", definition.folder(&source.log));
        let open = |extension| DerivedFiles::open(source, &folder, extension, FORMAT);
        Self { files: open("index"), oversized: open("oversized"), definition }
    }

    /// Splits a range into consecutive parts, each with the span of the file that covers it, if there is one.
    fn cut(&self, range: &PartitionRange) -> Vec<(PartitionRange, Option<Span>)> {
        let (partition, Range { mut start, end }) = range.numbers();
        let mut parts = Vec::<(PartitionRange, Option<Span>)>::new();
        while start < end {
            let spans = [1, 0].map(|level| Span::at(partition, level, start));
            let stored = spans.into_iter().find(|span| self.files.has(*span));
            let next = end.min(stored.unwrap_or(spans[1]).range().offsets.end.get());
            match parts.last_mut() {
                Some((last, None)) if stored.is_none() => last.offsets.end = next.into(),
                _ => parts.push((PartitionRange::new(partition, start..next), stored)),
            }
            start = next;
        }
        parts
    }

    /// Returns the largest spans within these ranges that can have a file and lack one.
    fn missing(&self, ranges: &[PartitionRange]) -> Vec<Span> {
        let mut missing = Vec::new();
        for (partition, Range { start, end }) in ranges.iter().map(PartitionRange::numbers) {
            let is_possible = |span: &Span| {
                let offsets = span.range().numbers().1;
                (start <= offsets.start && offsets.end <= end)
                    && self.files.can_store(*span)
                    && !self.oversized.has(*span)
            };
            let mut next = start;
            while next < end {
                let spans = [1, 0].map(|level| Span::at(partition, level, next));
                let chosen = spans.into_iter().find(|it| self.files.has(*it) || is_possible(it));
                missing.extend(chosen.filter(|it| !self.files.has(*it)));
                next = chosen.map_or(next + SPAN_RECORDS - next % SPAN_RECORDS, |it| {
                    it.range().offsets.end.get()
                });
            }
        }
        missing
    }
}

impl OpenIndexes {
    pub(crate) fn clear(&self) {
        self.0.change(BTreeMap::clear);
    }

    /// Calls `read` with the content of a file, and keeps that open within a total of `bytes_max`. Returns `None` if either fails. A
    /// corrupt file is removed, so that it is built again.
    fn read<T>(
        &self,
        (file, method): (&DerivedFile, Method),
        bytes_max: usize,
        read: impl Fn(&Arc<OpenIndex>) -> Option<T>,
    ) -> Option<T> {
        if let Some((known, _)) = self.0.read(|all| all.get(&file.path).cloned()) {
            if let found @ Some(_) = read(&known) {
                return found;
            }
            // The file may have been removed and built again.
            self.0.change(|all| drop(all.remove(&file.path)));
        }
        let len = usize::try_from(file.open().ok()?.len()).ok()?;
        let opened = match method {
            Method::Inverted(_) => open_text(file.clone(), len),
            Method::Hnsw(_) if len > bytes_max => return None,
            Method::Hnsw(options) => open_vectors(file, len, options),
        };
        let opened = opened.map(|(index, bytes)| (Arc::new(index), bytes));
        let Some((found, entry)) = opened.and_then(|it| Some((read(&it.0)?, it))) else {
            file.remove();
            return None;
        };
        self.0.change(|all| {
            let mut total = entry.1 + all.values().map(|it| it.1).sum::<usize>();
            // Every query reads the files in the same order, so removing the least recently used one would keep none.
            while total > bytes_max
                && let Some((_, (_, bytes))) = all.pop_last()
            {
                total -= bytes;
            }
            all.extend((total <= bytes_max).then(|| (file.path.clone(), entry)));
        });
        Some(found)
    }
}

fn open_text(file: DerivedFile, len: usize) -> Option<(OpenIndex, usize)> {
    // Keeping the files open would exhaust the descriptors of the process.
    let read = move |range: Range<usize>| {
        let bytes = file.open()?.get_bytes(range.start as u64, range.len());
        bytes.map(Vec::from).map_err(io::Error::other)
    };
    let index = TextIndex::open(len, read).ok()?;
    let bytes = index.resident_bytes();
    Some((OpenIndex::Text(Box::new(index)), bytes))
}

/// Reads a file of the form `dimensions (u64) | index | checksum of both (u64)`.
fn open_vectors(file: &DerivedFile, len: usize, options: Hnsw) -> Option<(OpenIndex, usize)> {
    let bytes = file.open().ok()?.get_bytes(0, len).ok()?;
    let (content, _) = bytes.split_last_chunk().filter(|it| hash(it.0).to_le_bytes() == *it.1)?;
    let (dimensions, encoded) = content.split_first_chunk()?;
    let dimensions = usize::try_from(u64::from_le_bytes(*dimensions)).ok()?;
    let index = VectorIndex::new(options, Element::F32, dimensions).ok()?.decode(encoded).ok()?;
    let bytes = index.bytes();
    Some((OpenIndex::Vectors(index), bytes))
}

impl fmt::Debug for LogIndexes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("LogIndexes")
    }
}

impl fmt::Debug for OpenIndexes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("OpenIndexes")
    }
}
