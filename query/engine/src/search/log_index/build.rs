//! Builds the missing files of an index on a log.

use pyralog_values::{Type, mixed};
use std::fs::File;
use std::io::Write as _;
use std::pin::pin;
use std::sync::Arc;

use datafusion::arrow::array::{AsArray as _, RecordBatch};
use datafusion::arrow::datatypes::{DataType, Field, Int64Type};
use datafusion::common::runtime::SpawnedTask;
use datafusion::common::{DataFusionError, Result, exec_err};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use pyralog_search::text::TextBuilder;
use pyralog_search::{Hnsw, Method, SearchError, VectorIndex};
use pyralog_tensor::vector::floats;
use pyralog_tensor::{Element, Tensor, TensorType};

use super::{IndexDefinition, IndexFiles};
use crate::bounds::ScanBounds;
use crate::bridge::run_blocking;
use crate::derived::{DerivedFile, Span, hash};
use crate::error::external;
use crate::json::Kind;
use crate::limits::{COPIES_BYTES_MAX, INDEX_BUILD_BYTES_MAX};
use crate::log::Log;
use crate::scan::Scan;
use crate::schema::{Source, TableColumn};
use crate::search::text::{Texts, failure};

/// The number of vectors that are added to a graph at a time, which copies them.
const VECTORS_AT_ONCE: usize = 4096;

/// The content of one file.
enum Builder {
    Text(Box<TextBuilder>),
    /// The options, the rows and their total number of elements. The most common length becomes the dimension.
    Vectors(Hnsw, Vec<Option<Vec<f32>>>, usize),
}

impl IndexFiles {
    /// Removes the outdated files, and those whose records have all been deleted. The caller must hold the lock.
    pub(super) fn clean(&mut self, log: &Log) {
        for files in [&mut self.files, &mut self.oversized] {
            files.reload();
            files.retain(|span| {
                let (partition, offsets) = span.numbers();
                log.snapshot.get(partition as usize).is_none_or(|it| it.start < offsets.end)
            });
        }
        self.files.clean([&self.files, &self.oversized]);
    }

    /// Writes the missing files, `threads` at a time. After a failure, it still tries the other spans.
    pub(super) async fn build(mut self, log: Log, lock: File, threads: usize) -> Result<()> {
        let (lock, mut result, mut has_oversized) = (Arc::new(lock), Ok(()), true);
        let log = log.settled().await.map_err(external)?;
        self.files.reload();
        // The parts of an oversized span are missing in the second pass.
        while std::mem::take(&mut has_oversized) {
            self.oversized.reload();
            let (missing, planned) = (self.missing(&log.ranges()), self.clone());
            let mut room = self.files.room();
            if room == 0 && !missing.is_empty() {
                return Err(no_room());
            }
            let builds = stream::iter(planned.files.in_build_order(missing)).map(|span| {
                let (log, definition, lock) =
                    (log.clone(), planned.definition.clone(), Arc::clone(&lock));
                let files = [&planned.files, &planned.oversized].map(|it| it.file(span));
                SpawnedTask::spawn(async move {
                    let _lock = lock; // An aborted task may outlive this call.
                    Ok((span, build_span(&log, &definition, span, files).await?))
                })
            });
            let mut builds = pin!(builds.buffer_unordered(threads));
            while let Some(built) = builds.next().await {
                match built.map_err(external)? {
                    Ok((_, 0)) => has_oversized = true,
                    Ok((span, bytes)) => {
                        self.files.add(span);
                        room = room.checked_sub(bytes).ok_or_else(no_room)?;
                    }
                    Err(error) => result = result.and(Err(error)),
                }
            }
        }
        result
    }
}

fn no_room() -> DataFusionError {
    let text = format!("the index files of this host have reached {} GiB", COPIES_BYTES_MAX >> 30);
    DataFusionError::Execution(text)
}

/// Writes the file of a span, or else the empty file that marks it as oversized. Returns its size.
async fn build_span(
    log: &Log,
    definition: &IndexDefinition,
    span: Span,
    [file, oversized]: [DerivedFile; 2],
) -> Result<u64> {
    if let Some(bytes) = Box::pin(file.download()).await {
        return Ok(bytes);
    }
    // The types of a log widen over time, so the index reads its field in the widest one.
    let (source, data_type) = match &definition.field[..] {
        [] => (Source::Value, Type::Bytea.arrow()),
        path => (Source::Field(path.to_vec(), Kind::Mixed), DataType::Utf8View),
    };
    let columns = [(Source::Offset, "offset", DataType::Int64), (source, "text", data_type)]
        .map(|(source, name, it)| TableColumn { source, field: Field::new(name, it, true).into() });
    let task = Arc::new(log.task(vec![span.range()]));
    let mut batches = Scan::read(&log.name, columns.into(), ScanBounds::default(), task);
    let mut builder = match definition.method {
        Method::Inverted(tokenizer) => {
            Builder::Text(Box::new(TextBuilder::new(tokenizer).map_err(failure)?))
        }
        Method::Hnsw(options) => Builder::Vectors(options, Vec::new(), 0),
    };
    while let Some(rows) = batches.try_next().await? {
        builder.extend(&rows, span.range().offsets.start.get())?;
        if builder.bytes() > INDEX_BUILD_BYTES_MAX {
            oversized.create()?.commit()?;
            return Ok(0);
        }
    }
    // Another statement may be able to decode these values.
    if let Some(reason) = log.registry.missed_schema().filter(|_| !definition.field.is_empty()) {
        return exec_err!("{reason}");
    }
    let len = usize::try_from(span.range().len()).map_err(external)?;
    let bytes = run_blocking(|| -> Result<u64> {
        let content = builder.finish(len).map_err(failure)?;
        let mut writer = file.create()?;
        writer.write_all(&content)?;
        Ok(writer.commit()?)
    })?;
    Box::pin(file.upload()).await;
    Ok(bytes)
}

impl Builder {
    /// Appends a batch of offsets and texts from the span that begins at `start`.
    fn extend(&mut self, rows: &RecordBatch, start: u64) -> Result<()> {
        let offsets = rows.column(0).as_primitive::<Int64Type>().values();
        for (offset, text) in offsets.iter().zip(Texts::of(rows.column(1))?.rows()) {
            let row = usize::try_from(offset.cast_unsigned() - start).map_err(external)?;
            self.pad(row).and_then(|()| self.push(text.as_deref())).map_err(failure)?;
        }
        Ok(())
    }

    /// Appends nulls for the offsets that have no record, up to `rows`.
    fn pad(&mut self, rows: usize) -> Result<(), SearchError> {
        let present = match self {
            Self::Text(builder) => builder.rows(),
            Self::Vectors(_, vectors, _) => vectors.len(),
        };
        assert!(present <= rows, "row {rows} follows {present} rows");
        (present..rows).try_for_each(|_| self.push(None))
    }

    fn push(&mut self, text: Option<&str>) -> Result<(), SearchError> {
        match self {
            Self::Text(builder) => builder.add(text)?,
            Self::Vectors(_, vectors, elements) => {
                // An invalid vector becomes a candidate of every search, which then reports it as a scan would.
                let parse = |text| {
                    Tensor::parse(mixed::text(text), TensorType::VECTOR).map(|it| floats(&it))
                };
                let vector = text.map(|text| parse(text).unwrap_or_default());
                *elements += vector.as_ref().map_or(0, Vec::len);
                vectors.push(vector);
            }
        }
        Ok(())
    }

    /// Returns the memory that the build needs, approximately.
    fn bytes(&self) -> usize {
        match self {
            Self::Text(builder) => builder.bytes(),
            // Each element is in two places at a time: the rows, the graph or the file.
            Self::Vectors(_, _, elements) => 2 * size_of::<f32>() * elements,
        }
    }

    fn finish(mut self, rows: usize) -> Result<Vec<u8>, SearchError> {
        self.pad(rows)?;
        let (options, vectors) = match self {
            Self::Text(builder) => return builder.finish(),
            Self::Vectors(options, vectors, _) => (options, vectors),
        };
        let mut lengths: Vec<_> = vectors.iter().flatten().map(Vec::len).collect();
        lengths.sort_unstable();
        let most = lengths.chunk_by(|a, b| a == b).max_by_key(|it| it.len());
        let dimensions = most.map_or(0, |it| it[0]).max(1);
        let mut index = VectorIndex::new(options, Element::F32, dimensions)?;
        vectors.chunks(VECTORS_AT_ONCE).try_for_each(|it| index.extend(it, 1))?;
        drop(vectors);
        let mut content = (dimensions as u64).to_le_bytes().to_vec();
        index.encode(&mut content)?;
        content.extend(hash(&content[..]).to_le_bytes());
        Ok(content)
    }
}
