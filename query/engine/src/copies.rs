//! Columnar copies of old records, so that a query need not read them from the log again.
//!
//! A copy is a Parquet file with one *chunk* of a partition: the records from one multiple of [`CHUNK_RECORDS`] to the
//! next. Copies therefore never overlap, and a scan reads each chunk either from its copy or from the log. Records that
//! have since been deleted from the log are outside the query's snapshot, so they are also filtered out of the copy.
//!
//! A copy is written and fsynced under a temporary name and then renamed, so a crash never leaves a partial copy.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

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
use pyralog_client::{Client, LogDescription};
use std::future::ready;
use std::pin::pin;

use crate::copied::Footers;
use crate::error::external;
use crate::failure::refused;
use crate::failure::{Failure, explain};
use crate::found::{ResolvedTable, Tables};
use crate::inference::{Progress, infer};
use crate::insert::write_count;
use crate::limits::{CHUNK_RECORDS, COPIES_BYTES_MAX, COPY_DICTIONARY_BYTES, COPY_GROUP_BYTES};
use crate::log::{Log, PartitionRange, identity};
use crate::schema::{RecordSchema, Source, TableColumn};
use crate::session::{Session, Sink};
use crate::settings::Settings;
use crate::table::RecordTable;
use datafusion::parquet::basic::{Compression, ZstdLevel};

/// The key of the metadata in which a copy stores the schema of its records.
pub(crate) const SCHEMA_KEY: &str = "pyralog.schema.1";

/// Returns the directory with the copies of all logs, or `None` if there is no cache directory.
pub(crate) fn folder(settings: &Settings) -> Option<PathBuf> {
    settings.cache.as_ref().map(|cache| cache.join("copies"))
}

/// The copies of a log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Copies {
    folder: PathBuf,
    /// The partition and chunk number of each copy.
    chunks: BTreeSet<(u32, u64)>,
    pub(crate) footers: Footers,
}

impl Copies {
    /// Lists the copies in a directory. A missing directory has no copies.
    pub(crate) fn find(folder: PathBuf, footers: Footers) -> Self {
        let names = fs::read_dir(&folder).into_iter().flatten().flatten();
        let chunks = names.filter_map(|entry| {
            let name = entry.file_name();
            let (partition, chunk) = name.to_str()?.strip_suffix(".parquet")?.split_once('-')?;
            Some((partition.parse().ok()?, chunk.parse().ok()?))
        });
        let chunks = chunks.collect();
        Self { folder, chunks, footers }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    fn path(&self, (partition, chunk): (u32, u64)) -> PathBuf {
        self.folder.join(format!("{partition}-{chunk}.parquet"))
    }

    /// Splits a range into consecutive parts, each with the path of its copy, or `None` if it must be read from the
    /// log.
    pub(crate) fn cut(&self, range: &PartitionRange) -> Vec<(PartitionRange, Option<PathBuf>)> {
        let (partition, end) = (range.partition.get(), range.offsets.end.get());
        let (mut parts, mut start) =
            (Vec::<(PartitionRange, Option<PathBuf>)>::new(), range.offsets.start.get());
        while start < end {
            let chunk = (partition, start / CHUNK_RECORDS);
            let next = end.min((chunk.1 + 1) * CHUNK_RECORDS);
            let copy = self.chunks.contains(&chunk).then(|| self.path(chunk));
            match parts.last_mut() {
                Some((last, None)) if copy.is_none() => last.offsets.end = next.into(),
                _ => parts.push((PartitionRange::new(partition, start..next), copy)),
            }
            start = next;
        }
        parts
    }

    /// Returns the complete chunks of a snapshot that have no copy.
    pub(crate) fn missing(&self, snapshot: &[Range<u64>]) -> Vec<(u32, u64)> {
        let chunks = (0_u32..).zip(snapshot).flat_map(|(partition, offsets)| {
            let first = offsets.start.div_ceil(CHUNK_RECORDS);
            (first..offsets.end / CHUNK_RECORDS).map(move |chunk| (partition, chunk))
        });
        chunks.filter(|chunk| !self.chunks.contains(chunk)).collect()
    }

    /// Removes the copies of deleted records, and temporary files left by a crash.
    pub(crate) fn clean(&mut self, snapshot: &[Range<u64>]) -> io::Result<()> {
        create_private_dir(&self.folder)?;
        for entry in fs::read_dir(&self.folder)? {
            let path = entry?.path();
            if path.extension().is_some_and(|ending| ending == "part") {
                fs::remove_file(path)?;
            }
        }
        let is_deleted = |(partition, chunk): &(u32, u64)| {
            let offsets = usize::try_from(*partition).ok().and_then(|index| snapshot.get(index));
            offsets.is_none_or(|offsets| (chunk + 1) * CHUNK_RECORDS <= offsets.start)
        };
        let deleted: Vec<_> = self.chunks.iter().copied().filter(is_deleted).collect();
        for chunk in deleted {
            fs::remove_file(self.path(chunk))?;
            self.chunks.remove(&chunk);
        }
        Ok(())
    }
}

/// Removes the directories of deleted logs, whose names start with `cluster` and are not in `alive`.
pub(crate) fn clean_deleted(
    folder: &Path,
    cluster: &str,
    alive: &BTreeSet<String>,
) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with(cluster) && !alive.contains(&name) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

/// Returns the number of bytes that the subdirectories of `folder` may still grow by, in total.
pub(crate) fn room(folder: &Path) -> u64 {
    let folders = fs::read_dir(folder).into_iter().flatten().flatten();
    let files =
        folders.flat_map(|folder| fs::read_dir(folder.path()).into_iter().flatten().flatten());
    let bytes: u64 = files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
    COPIES_BYTES_MAX.saturating_sub(bytes)
}

/// Creates a directory and its missing parents. Only the owner can access them, because they will hold records.
pub(crate) fn create_private_dir(folder: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Takes the exclusive lock for writing to a cache directory. Returns `None` if the lock is already held.
pub(crate) fn lock(folder: &Path) -> io::Result<Option<File>> {
    create_private_dir(folder)?;
    let file =
        OpenOptions::new().create(true).truncate(false).write(true).open(folder.join("lock"))?;
    Ok(file.try_lock().is_ok().then_some(file))
}

/// Starts a background process that writes the copies of a log, so that the current query does not wait for them.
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

fn unusable(error: io::Error) -> Failure {
    explain(&DataFusionError::IoError(error))
}

/// Removes the copies of deleted records, and those of logs whose records may have changed.
async fn clean(client: &Client, folder: &Path) -> Result<(), Failure> {
    let (logs, cluster) = (client.list_logs("").await.map_err(refused)?, client.server().cluster);
    let identity = |log: &LogDescription| identity(cluster, log.id);
    let mut alive = BTreeSet::new();
    for log in logs.iter().filter(|log| folder.join(identity(log)).exists()) {
        let found = Log::open(client, &log.name).await.map_err(refused)?;
        let found = found.with_copies(Some(folder), &Footers::default()).await.map_err(refused)?;
        if let Some(mut copies) = found.copies {
            copies.clean(&found.snapshot).map_err(unusable)?;
            alive.insert(found.identity);
        }
    }
    clean_deleted(folder, &format!("{cluster:x}-"), &alive).map_err(unusable)
}

impl Session {
    /// Removes the copies of records that have been deleted from their logs.
    ///
    /// # Errors
    /// Fails if the server or the cache directory is unavailable.
    pub async fn clean_copies(&mut self) -> Result<(), Failure> {
        let Some(folder) = folder(self.settings()).filter(|folder| folder.exists()) else {
            return Ok(());
        };
        match lock(&folder).map_err(unusable)? {
            Some(_lock) => clean(self.client().await.map_err(refused)?, &folder).await,
            None => Ok(()), // The process that holds the lock cleans up before it writes copies.
        }
    }

    /// Writes the missing copies of a log, or refreshes the materialized view of this name.
    pub(crate) async fn copy(&mut self, name: &str, sink: &mut impl Sink) -> Result<(), Failure> {
        let Some(ResolvedTable::Log(log, _)) = self.find_log(name, None).await? else {
            if self.refresh(name).await? {
                return Ok(());
            }
            let missing = format!("table '{name}' not found");
            return Err(self.explain(&DataFusionError::Plan(missing)).await);
        };
        let (Some(folder), Some(copies)) = (folder(self.settings()), log.copies.clone()) else {
            return Err(Failure::usage(format!("`{name}` cannot have columnar copies")).hint(
                "copies require a cache directory, and a log that is on disk, synced, and neither compacted nor encrypted",
            ));
        };
        let Some(lock) = lock(&folder).map_err(unusable)?.map(Arc::new) else {
            return write_count(sink, 0); // Another process is writing copies.
        };
        create_private_dir(&folder.join(&log.identity)).map_err(unusable)?;
        clean(&log.client, &folder).await?;
        let missing = copies.missing(&log.snapshot);
        let (context, log) = (self.single_stream_state(), Log { copies: None, ..log });
        let chunks = stream::iter(missing).take_while(|_| ready(room(&folder) > 0)).map(|chunk| {
            let (log, state, path) = (log.clone(), context.clone(), copies.path(chunk));
            let lock = Arc::clone(&lock);
            SpawnedTask::spawn(async move {
                let _lock = lock; // An aborted task may outlive this call.
                copy_chunk(log, chunk, &state, &path).await
            })
        });
        let (mut copying, mut records) =
            (pin!(chunks.buffer_unordered(self.settings().threads)), 0);
        while let Some(copied) = copying.next().await {
            copied.map_err(external).flatten().map_err(|error| explain(&error))?;
            records += CHUNK_RECORDS;
        }
        write_count(sink, records)
    }

    /// Starts copying a query's logs in the background, if the query has read at least one chunk's worth of records.
    pub(crate) fn make_copies(&self, tables: &Tables, read: usize) {
        for found in tables.values().filter(|_| read as u64 >= CHUNK_RECORDS) {
            if let ResolvedTable::Log(Log { name, copies: Some(copies), snapshot, .. }, schema) =
                found
                && self.settings().cache.is_some()
                && schema.fields_cover_values()
                && !copies.missing(snapshot).is_empty()
            {
                copy_in_background(self.settings(), name).ok(); // Without copies, queries read the log.
            }
        }
    }
}

/// Writes the copy of a chunk, with the schema of exactly its records. `state` must plan a single stream.
async fn copy_chunk(
    mut log: Log,
    (partition, number): (u32, u64),
    state: &SessionState,
    path: &Path,
) -> Result<(), DataFusionError> {
    log.snapshot.fill(0..0);
    log.snapshot[partition as usize] = number * CHUNK_RECORDS..(number + 1) * CHUNK_RECORDS;
    let schema = infer(log.tasks_for(log.ranges(), 1), u64::MAX, Progress::default()).await?;
    if !schema.fields_cover_values() {
        return plan_err!(
            "columnar copies require JSON objects, but `{}` has other records",
            log.name
        );
    }
    let table = RecordTable::new(Arc::new(log), copy_columns(&schema));
    let mut batches = table.scan(state, None, &[], None).await?.execute(0, state.task_ctx())?;
    let (part, properties) = (path.with_extension("part"), properties(&table.schema()));
    let mut writer = ArrowWriter::try_new(File::create(&part)?, table.schema(), Some(properties))?;
    while let Some(rows) = batches.next().await {
        writer.write(&rows?)?;
        if writer.in_progress_size() > COPY_GROUP_BYTES {
            writer.flush()?;
        }
    }
    let json = serde_json::to_string(&schema).map_err(external)?;
    writer.append_key_value_metadata(KeyValue::new(SCHEMA_KEY.to_owned(), json));
    writer.into_inner()?.sync_all()?;
    Ok(fs::rename(part, path)?)
}

/// Returns the columns of a copy whose records have `schema`.
pub(crate) fn copy_columns(schema: &RecordSchema) -> Vec<TableColumn> {
    let mut columns = schema.log_columns(&|_| true, "UTC");
    columns.retain(|column| column.source != Source::Value);
    columns
}

/// Returns the settings for writing Parquet files.
#[must_use]
pub fn parquet_properties() -> WriterPropertiesBuilder {
    WriterProperties::builder().set_compression(Compression::ZSTD(ZstdLevel::default()))
}

/// Returns the settings for writing copies, which include a Bloom filter for each string column.
fn properties(schema: &SchemaRef) -> WriterProperties {
    fn texts(fields: &Fields, path: &[String], found: &mut Vec<ColumnPath>) {
        for field in fields {
            let path = [path, std::slice::from_ref(field.name())].concat();
            match field.data_type() {
                DataType::Utf8View => found.push(path.into()),
                DataType::Struct(fields) => texts(fields, &path, found),
                _ => {}
            }
        }
    }
    let mut found = Vec::new();
    texts(schema.fields(), &[], &mut found);
    // No reader uses page-level statistics.
    let properties = parquet_properties().set_statistics_enabled(EnabledStatistics::Chunk);
    let properties = properties.set_dictionary_page_size_limit(COPY_DICTIONARY_BYTES);
    let properties = found.into_iter().fold(properties, |properties, path| {
        properties.set_column_bloom_filter_max_ndv(path, CHUNK_RECORDS)
    });
    properties.build()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_record_is_read_once_from_its_copy_or_from_the_log() {
        let chunk = CHUNK_RECORDS;
        let copies = Copies {
            folder: "c".into(),
            chunks: [(0, 1), (0, 4), (1, 2)].into(),
            footers: Footers::default(),
        };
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
        assert_eq!(copies.missing(&[1..3 * chunk - 1, 2 * chunk..3 * chunk]), []);
        assert_eq!(copies.missing(&[0..3 * chunk, 0..chunk]), [(0, 0), (0, 2), (1, 0)]);
    }

    #[test]
    fn clean_removes_obsolete_copies_and_temporary_files() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["0-0.parquet", "0-1.parquet", "3-9.parquet", "0-2.part"] {
            fs::write(folder.path().join(name), "").unwrap();
        }
        let mut copies = Copies::find(folder.path().into(), Footers::default());
        copies.clean(std::slice::from_ref(&(CHUNK_RECORDS + 1..9 * CHUNK_RECORDS))).unwrap();
        assert_eq!(copies.chunks, [(0, 1)].into());
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
