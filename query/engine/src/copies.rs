//! Columnar copies of old records, so that a query need not read them from the log again.
//!
//! A copy is a [derived file](crate::derived) in Parquet format with one *chunk* of a partition: a span of
//! [`CHUNK_RECORDS`] offsets. A scan reads each chunk either from its copy or from the log, and filters out the rows
//! that are outside its snapshot. `ANALYZE` and query servers also write *small copies* of [`SPAN_RECORDS`] offsets for the incomplete last chunk,
//! which every query would otherwise parse again.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
use datafusion::arrow::datatypes::{DataType, Fields, SchemaRef};
use datafusion::catalog::TableProvider as _;
use datafusion::common::runtime::SpawnedTask;
use datafusion::common::{DataFusionError, plan_err};
use datafusion::execution::SessionState;
use datafusion::parquet::arrow::ArrowWriter;
use datafusion::parquet::file::metadata::KeyValue;
use datafusion::parquet::file::properties::{
    EnabledStatistics, WriterProperties, WriterPropertiesBuilder,
};
use datafusion::parquet::schema::types::ColumnPath;
use futures_util::stream::{self, StreamExt as _};
use pyralog_client::LogDescription;
use std::future::ready;
use std::pin::pin;

use crate::bounds::FieldTimes;
use crate::bridge::detach;
use crate::copied::{Copy, CopyCache, INSTANTS_KEY, Instants};
use crate::derived::{
    DerivedFile, DerivedFiles, DerivedRoot, DerivedSource, Span, lock, remove_folders,
};
use crate::distributed::{Member, is_owner};
use crate::error::external;
use crate::failure::refused;
use crate::failure::{Failure, explain};
use crate::found::{ResolvedTable, Tables};
use crate::inference::{Progress, infer};
use crate::insert::write_count;
use crate::limits::{
    CHUNK_RECORDS, COPY_DICTIONARY_BYTES, COPY_FLOAT_DICTIONARY_BYTES, COPY_GROUP_BYTES,
    SPAN_RECORDS,
};
use crate::log::{Log, PartitionRange, identity};
use crate::schema::{RecordSchema, Source, TableColumn};
use crate::session::{Session, Sink};
use crate::settings::Settings;
use crate::table::RecordTable;
use datafusion::parquet::basic::{Compression, Encoding, ZstdLevel};

/// The key of the metadata in which a copy stores the schema of its records. It ends with the version of its columns and of the rules of inference.
pub(crate) const SCHEMA_KEY: &str = "pyralog.schema.7";

/// The name of the directory with the copies of all logs. Its lock admits one writer, which limits the background work.
pub(crate) const FOLDER: &str = "copies";

/// The copies of a log.
#[derive(Clone, Debug)]
pub(crate) struct Copies {
    files: DerivedFiles,
    root: Arc<DerivedRoot>,
    cache: CopyCache,
    /// The servers that share the work of writing copies, with this one first. Without any, this process writes all.
    writers: Arc<[Member]>,
}

impl Copies {
    pub(crate) fn open(source: &DerivedSource, cache: CopyCache) -> Self {
        let files =
            DerivedFiles::open(source, &format!("{FOLDER}/{}", source.log), "parquet", SCHEMA_KEY);
        Self { files, root: Arc::clone(&source.root), cache, writers: Arc::default() }
    }

    /// Splits a range into consecutive parts, each with its copy, or `None` if it must be read from the log.
    pub(crate) fn cut(&self, range: &PartitionRange) -> Vec<(PartitionRange, Option<Copy>)> {
        let (partition, Range { mut start, end }) = range.numbers();
        let mut parts = Vec::<(PartitionRange, Option<Copy>)>::new();
        while start < end {
            let [chunk, small] = [1, 0].map(|level| Span::at(partition, level, start));
            let span = if self.files.has(chunk) { chunk } else { small };
            let next = end.min(span.range().offsets.end.get());
            let piece = PartitionRange::new(partition, start..next);
            let copy = self.files.has(span).then(|| Copy {
                file: self.files.file(span),
                piece: piece.clone(),
                is_whole: piece == span.range(),
                cache: self.cache.clone(),
            });
            match parts.last_mut() {
                Some((last, None)) if copy.is_none() => last.offsets.end = next.into(),
                _ => parts.push((piece, copy)),
            }
            start = next;
        }
        parts
    }

    /// Guesses the part of a range that has the wanted times, by assuming that they rise with the offsets. It is never empty.
    pub(crate) fn likely_part(
        &self,
        range: &PartitionRange,
        wanted: &[FieldTimes],
    ) -> PartitionRange {
        let mut parts = self.cut(range);
        parts.pop_if(|(piece, copy)| copy.is_none() && piece.len() <= SPAN_RECORDS);
        let is = |copy: &Option<Copy>, order| {
            copy.iter().any(|copy| wanted.iter().any(|it| copy.compare(it) == order))
        };
        let rest = &parts[parts.partition_point(|it| is(&it.1, Ordering::Less))..];
        let likely = &rest[..rest.partition_point(|it| !is(&it.1, Ordering::Greater))];
        let offsets = likely
            .first()
            .zip(likely.last())
            .map(|(first, last)| first.0.offsets.start..last.0.offsets.end);
        PartitionRange {
            partition: range.partition,
            offsets: offsets.unwrap_or(range.offsets.clone()),
        }
    }

    /// Returns the partition and the first offset of each chunk that has a copy.
    pub(crate) fn chunks(&self) -> BTreeSet<(u32, u64)> {
        self.files.stored().filter(|it| is_chunk(*it)).map(first_offset).collect()
    }

    /// Returns the complete chunks of a snapshot that have no copy, and that this process is to write.
    fn missing(&self, snapshot: &[Range<u64>]) -> Vec<Span> {
        let chunks = (0_u32..).zip(snapshot).flat_map(|(partition, offsets)| {
            let numbers = offsets.start.div_ceil(CHUNK_RECORDS)..offsets.end / CHUNK_RECORDS;
            numbers.map(move |number| Span::at(partition, 1, number * CHUNK_RECORDS))
        });
        let chunks = chunks.filter(|chunk| !self.files.has(*chunk) && self.files.can_store(*chunk));
        let log = self.files.folder.file_name();
        chunks.filter(|chunk| is_owner(&*self.writers, (log, first_offset(*chunk)))).collect()
    }

    /// Returns the missing chunks, and the missing small copies after them.
    fn missing_with_small(&self, snapshot: &[Range<u64>]) -> Vec<Span> {
        let small = (0_u32..).zip(snapshot).flat_map(|(partition, offsets)| {
            let start = offsets.start.max(offsets.end - offsets.end % CHUNK_RECORDS);
            let numbers = start.div_ceil(SPAN_RECORDS)..offsets.end / SPAN_RECORDS;
            numbers.map(move |number| Span::at(partition, 0, number * SPAN_RECORDS))
        });
        let small = small.filter(|span| !self.files.has(*span) && self.files.can_store(*span));
        self.missing(snapshot).into_iter().chain(small).collect()
    }

    /// Removes the outdated copies, those whose records have all been deleted, and the small ones that a chunk has replaced.
    /// The caller must hold the lock.
    fn clean(&mut self, snapshot: &[Range<u64>]) {
        self.files.reload();
        let chunks = self.chunks();
        self.files.retain(|span| {
            let (partition, offsets) = span.numbers();
            let chunk = (partition, offsets.start - offsets.start % CHUNK_RECORDS);
            snapshot.get(partition as usize).is_some_and(|it| it.start < offsets.end)
                && (span.len() == CHUNK_RECORDS || !chunks.contains(&chunk))
        });
        self.files.clean([&self.files]);
    }
}

fn is_chunk(span: Span) -> bool {
    span.range().len() == CHUNK_RECORDS
}

fn first_offset(chunk: Span) -> (u32, u64) {
    let (partition, offsets) = chunk.range().numbers();
    (partition, offsets.start)
}

/// Starts a background process that writes the copies and indexes of a log, so that the current query does not wait for them.
pub(crate) fn copy_in_background(settings: &Settings, log: &str) -> io::Result<()> {
    let program = std::env::current_exe()?;
    if program.file_stem().is_none_or(|name| name != "pyralog-query") {
        return Ok(()); // Another program uses this library.
    }
    let name = log.replace('"', "\"\"");
    let mut command = Command::new(program);
    command
        .arg(format!("ANALYZE TABLE \"{name}\""))
        .args(["--server", &settings.servers.join(",")])
        // Leave the other cores to interactive queries.
        .args(["--threads", "1"]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = command.spawn()?;
    // A long-running server must reap the child, which would otherwise remain as a zombie.
    std::thread::Builder::new().name("copies".into()).spawn(move || child.wait())?;
    Ok(())
}

impl Session {
    /// Removes the copies of records that have been deleted from their logs.
    ///
    /// # Errors
    /// Fails if the server is unavailable.
    #[boxed(?Send)]
    pub async fn clean_copies(&mut self) -> Result<(), Failure> {
        let cache = self.settings().cache.clone();
        for root in self.cache.roots(cache.as_deref()) {
            let folder = root.path.join(FOLDER);
            // A process that holds the lock cleans up before it writes copies.
            let Some(Ok(Some(_lock))) = folder.exists().then(|| lock(&folder)) else { continue };
            let client = self.client().await.map_err(refused)?.clone();
            let (logs, cluster) =
                (client.list_logs("").await.map_err(refused)?, client.server().cluster);
            let identity = |log: &LogDescription| identity(cluster, log.id);
            let mut alive = BTreeSet::new();
            for log in logs.iter().filter(|log| folder.join(identity(log)).exists()) {
                let log = Log::open(&client, &log.name).await.map_err(refused)?;
                let log =
                    log.with_derived_files(self.settings(), &self.cache).await.map_err(refused)?;
                if let Some(mut copies) = log.copies {
                    copies.clean(&log.snapshot);
                    alive.insert(log.identity);
                }
            }
            remove_folders(&folder, |name| {
                name.starts_with(&format!("{cluster:x}-")) && !alive.contains(name)
            });
        }
        Ok(())
    }

    /// Writes the missing index files and copies of a log, or refreshes the materialized view of this name.
    pub(crate) async fn copy(&mut self, name: &str, sink: &mut dyn Sink) -> Result<(), Failure> {
        let Some(ResolvedTable::Log(log, _)) = self.find_log(name, None).await? else {
            if self.refresh(name).await? {
                return Ok(());
            }
            self.require(pyralog_client::Permission::Read, name).await?;
            return Err(self.no_log(name).await);
        };
        let Some(copies) = log.copies.clone() else {
            return Err(Failure::usage(format!("`{name}` cannot have columnar copies"))
                .hint("copies require a cache directory, and a log that is on disk"));
        };
        let has_indexes = Box::pin(self.update_indexes(&log)).await?;
        self.clean_copies().await?;
        let (name, threads) = (log.name.clone(), self.settings().threads);
        let state = self.single_stream_state();
        let written = write_copies(log, copies, Copies::missing_with_small, state, threads).await;
        if let Err(failure) = self.clean_shared_cache(Some(&name)).await {
            self.warn(failure.to_string());
        }
        match written {
            // A log of plain text has indexes, but no copies.
            Err(DataFusionError::Plan(_)) if has_indexes => write_count(sink, 0),
            written => write_count(sink, written.map_err(|error| explain(&error))?),
        }
    }

    /// Starts copying the chunks of these logs that the first of `writers` owns.
    pub(crate) fn make_own_copies(&self, logs: impl Iterator<Item = Log>, writers: &Arc<[Member]>) {
        let incomplete = logs.filter_map(|log| {
            let copies = Copies { writers: Arc::clone(writers), ..log.copies.clone()? };
            (!copies.missing(&log.snapshot).is_empty()).then_some((log, copies))
        });
        let incomplete: Vec<_> = incomplete.collect();
        if !incomplete.is_empty() {
            let state = self.single_stream_state();
            detach("log_copy", async move {
                for (log, copies) in incomplete {
                    // Queries read the log if there are no copies.
                    write_copies(log, copies, Copies::missing, state.clone(), 1).await.ok();
                }
            });
        }
    }

    /// Starts copying a query's logs in the background, if the query has read many records from them.
    pub(crate) fn make_copies(&self, tables: &Tables, read: usize) {
        let read = read as u64;
        for found in tables.values().filter(|_| read >= 2 * SPAN_RECORDS) {
            let ResolvedTable::Log(log @ Log { copies: Some(copies), .. }, schema) = found else {
                continue;
            };
            // Errors are ignored, because queries read the log if there are no copies.
            let copy_here = |missing| {
                let state = self.single_stream_state();
                detach("log_copy", write_copies(log.clone(), copies.clone(), missing, state, 1));
            };
            if !schema.fields_cover_values() {
                continue;
            }
            if read >= CHUNK_RECORDS && !copies.missing(&log.snapshot).is_empty() {
                if copies.root.is_encrypted() {
                    copy_here(Copies::missing); // Only this process has the key.
                } else {
                    copy_in_background(self.settings(), &log.name).ok();
                }
            } else if self.is_served()
                && !copies.chunks().is_empty()
                && !copies.missing_with_small(&log.snapshot).is_empty()
            {
                copy_here(Copies::missing_with_small);
            }
        }
    }
}

/// Writes the missing copies of a log, unless others are being written. Returns the number of records in the converted chunks.
async fn write_copies(
    log: Log,
    mut copies: Copies,
    missing: fn(&Copies, &[Range<u64>]) -> Vec<Span>,
    state: SessionState,
    threads: usize,
) -> Result<u64, DataFusionError> {
    let Some(all) = lock(&copies.root.path.join(FOLDER))? else { return Ok(0) };
    let locks = Arc::new((all, lock(&copies.files.folder)?));
    copies.files.reload();
    let log = log.settled().await.map_err(external)?;
    let missing = copies.files.in_build_order(missing(&copies, &log.snapshot));
    let log = Log { copies: None, ..log };
    let chunks =
        stream::iter(missing).take_while(|_| ready(copies.files.room() > 0)).map(|chunk| {
            let (log, state, file) = (log.clone(), state.clone(), copies.files.file(chunk));
            let locks = Arc::clone(&locks);
            SpawnedTask::spawn(async move {
                let _locks = locks; // An aborted task may outlive this call.
                let records = copy_chunk(log, chunk, &state, &file).await;
                // A small copy saves little, so a record that it cannot hold is not worth an error.
                if is_chunk(chunk) { records } else { Ok(0) }
            })
        });
    let (mut copying, mut records) = (pin!(chunks.buffer_unordered(threads)), 0);
    while let Some(copied) = copying.next().await {
        records += copied.map_err(external)??;
    }
    Ok(records)
}

/// Writes the copy of a chunk, with the schema of exactly its records, and returns their number, or 0 for a
/// download. `state` must plan a single stream.
async fn copy_chunk(
    mut log: Log,
    chunk: Span,
    state: &SessionState,
    file: &DerivedFile,
) -> Result<u64, DataFusionError> {
    if Box::pin(file.download()).await.is_some() {
        return Ok(0);
    }
    let (partition, offsets) = chunk.range().numbers();
    log.snapshot.fill(0..0);
    log.snapshot[partition as usize] = offsets;
    let schema = infer(log.tasks_for(log.ranges(), 1), u64::MAX, Progress::default()).await?;
    if schema.has_other_values {
        return plan_err!(
            "columnar copies require JSON objects, but `{}` has other records",
            log.name
        );
    }
    let table = RecordTable::new(Arc::new(log), copy_columns(&schema));
    let mut batches = table.scan(state, None, &[], None).await?.execute(0, state.task_ctx())?;
    let (mut records, properties) = (0, properties(&table.schema()));
    let mut writer = ArrowWriter::try_new(file.create()?, table.schema(), Some(properties))?;
    let mut instants = Instants::default();
    while let Some(rows) = batches.next().await {
        let rows = rows?;
        instants.extend(&rows);
        records += rows.num_rows() as u64;
        writer.write(&rows)?;
        if writer.in_progress_size() > COPY_GROUP_BYTES {
            writer.flush()?;
        }
    }
    let json = serde_json::to_string(&schema).map_err(external)?;
    writer.append_key_value_metadata(KeyValue::new(SCHEMA_KEY.to_owned(), json));
    let json = serde_json::to_string(&instants).map_err(external)?;
    writer.append_key_value_metadata(KeyValue::new(INSTANTS_KEY.to_owned(), json));
    writer.into_inner()?.commit()?;
    Box::pin(file.upload()).await;
    Ok(records)
}

/// Returns the columns of a copy whose records have `schema`.
pub(crate) fn copy_columns(schema: &RecordSchema) -> Vec<TableColumn> {
    let mut columns = schema.log_columns();
    columns.retain(|column| column.source != Source::Value);
    columns
}

/// Returns the settings for writing Parquet files.
#[must_use]
pub fn parquet_properties() -> WriterPropertiesBuilder {
    WriterProperties::builder().set_compression(Compression::ZSTD(ZstdLevel::default()))
}

/// Returns the settings for writing copies. They favour the speed of decoding over the size.
fn properties(schema: &SchemaRef) -> WriterProperties {
    let properties = WriterProperties::builder()
        .set_compression(Compression::LZ4_RAW)
        // No reader uses page-level statistics.
        .set_statistics_enabled(EnabledStatistics::Chunk)
        .set_dictionary_page_size_limit(COPY_DICTIONARY_BYTES);
    with_columns(properties, schema.fields(), &[]).build()
}

/// Adds the settings that depend on the type of a column. `parent` is the path of the struct that has these fields.
fn with_columns(
    properties: WriterPropertiesBuilder,
    fields: &Fields,
    parent: &[String],
) -> WriterPropertiesBuilder {
    fields.iter().fold(properties, |properties, field| {
        let path = ColumnPath::new([parent, std::slice::from_ref(field.name())].concat());
        match field.data_type() {
            DataType::Utf8View => properties.set_column_bloom_filter_max_ndv(path, CHUNK_RECORDS),
            // For ids, this is half as large as a compressed dictionary, and decodes several times as fast.
            DataType::Int64 | DataType::Timestamp(..) => properties
                .set_column_dictionary_enabled(path.clone(), false)
                .set_column_encoding(path, Encoding::DELTA_BINARY_PACKED),
            DataType::Float64 => properties
                .set_column_dictionary_page_size_limit(path.clone(), COPY_FLOAT_DICTIONARY_BYTES)
                .set_column_compression(path, Compression::UNCOMPRESSED),
            DataType::Struct(fields) => with_columns(properties, fields, path.parts()),
            _ => properties,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_record_is_read_once_from_its_copy_or_from_the_log() {
        let chunk = CHUNK_RECORDS;
        let source = DerivedSource {
            root: DerivedRoot::shared("none".as_ref()),
            log: "log".into(),
            segments: None,
            shared: None,
        };
        let mut copies = Copies::open(&source, CopyCache::default());
        for (partition, number) in [(0, 1), (0, 4), (1, 2)] {
            copies.files.add(Span::at(partition, 1, number * chunk));
        }
        copies.files.add(Span::at(0, 0, 6 * chunk));
        let cut = |offsets| -> Vec<(u64, u64, bool)> {
            let parts = copies.cut(&PartitionRange::new(0, offsets)).into_iter();
            parts
                .map(|(part, copy)| {
                    (part.offsets.start.get(), part.offsets.end.get(), copy.is_some())
                })
                .collect()
        };
        assert_eq!(
            cut(5..4 * chunk + 9),
            [
                (5, chunk, false),
                (chunk, 2 * chunk, true),
                (2 * chunk, 4 * chunk, false),
                (4 * chunk, 4 * chunk + 9, true),
            ]
        );
        assert_eq!(cut(chunk + 1..chunk + 2), [(chunk + 1, chunk + 2, true)]);
        let (end, small) = (5 * chunk, SPAN_RECORDS);
        let (start, next) = (6 * chunk, 6 * chunk + small);
        assert_eq!(
            cut(start - 1..next + 1),
            [(start - 1, start, false), (start, next, true), (next, next + 1, false)]
        );
        let spans = [0, 1].map(|it| Span::at(0, 0, end + it * small));
        assert_eq!(copies.missing_with_small(&[4 * chunk..end + 2 * small + 1, 0..1]), spans);
        assert_eq!(copies.missing(&[1..3 * chunk - 1, 2 * chunk..3 * chunk]), []);
        let missing = [(0, 0), (0, 2 * chunk), (1, 0)].map(|(it, offset)| Span::at(it, 1, offset));
        assert_eq!(copies.missing(&[0..3 * chunk, 0..chunk]), missing);
    }
}
