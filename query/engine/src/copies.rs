//! Columnar copies of old records, so that a query need not read them from the log again.
//!
//! A copy is a Parquet file with one *chunk* of a partition: the records from one multiple of [`CHUNK_RECORDS`] to the next. So copies
//! never overlap, and a scan takes each chunk from its copy or from the log, never from both. What the log has lost since lies outside
//! the snapshot of the query, and is left out of the copy's rows too.
//!
//! A copy is complete and synced before it gets its name, so one that is there is whole after any crash.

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
use crate::insert::answer_count;
use crate::limits::{CHUNK_RECORDS, COPIES_BYTES_MAX, COPY_DICTIONARY_BYTES, COPY_GROUP_BYTES};
use crate::log::{Log, PartitionRange, identity};
use crate::schema::{RecordSchema, Source, TableColumn};
use crate::session::{Session, Sink};
use crate::settings::Settings;
use crate::table::RecordTable;
use datafusion::parquet::basic::{Compression, ZstdLevel};

/// The key of the metadata in which a copy stores the schema of its records.
pub(crate) const SCHEMA_KEY: &str = "pyralog.schema.1";

/// The folder with the copies of all logs, if they are to be kept.
pub(crate) fn folder(settings: &Settings) -> Option<PathBuf> {
    settings.cache.as_ref().map(|cache| cache.join("copies"))
}

/// The copies of a log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Copies {
    folder: PathBuf,
    /// Partitions and numbers of chunks.
    chunks: BTreeSet<(u32, u64)>,
    pub(crate) footers: Footers,
}

impl Copies {
    /// Those in a folder; none if there is no such folder.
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

    /// Cuts a piece into what has a copy and what has none.
    pub(crate) fn cut(&self, piece: &PartitionRange) -> Vec<(PartitionRange, Option<PathBuf>)> {
        let (partition, end) = (piece.partition.get(), piece.offsets.end.get());
        let (mut parts, mut start) =
            (Vec::<(PartitionRange, Option<PathBuf>)>::new(), piece.offsets.start.get());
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

    /// The chunks of a snapshot that are complete and have no copy.
    pub(crate) fn missing(&self, snapshot: &[Range<u64>]) -> Vec<(u32, u64)> {
        let chunks = (0_u32..).zip(snapshot).flat_map(|(partition, offsets)| {
            let first = offsets.start.div_ceil(CHUNK_RECORDS);
            (first..offsets.end / CHUNK_RECORDS).map(move |chunk| (partition, chunk))
        });
        chunks.filter(|chunk| !self.chunks.contains(chunk)).collect()
    }

    /// Removes the copies of what the log has no more, and what a crash has left.
    pub(crate) fn clean(&mut self, snapshot: &[Range<u64>]) -> io::Result<()> {
        create_private_dir(&self.folder)?;
        for entry in fs::read_dir(&self.folder)? {
            let path = entry?.path();
            if path.extension().is_some_and(|ending| ending == "part") {
                fs::remove_file(path)?;
            }
        }
        let is_gone = |(partition, chunk): &(u32, u64)| {
            let offsets = usize::try_from(*partition).ok().and_then(|index| snapshot.get(index));
            offsets.is_none_or(|offsets| (chunk + 1) * CHUNK_RECORDS <= offsets.start)
        };
        let gone: Vec<_> = self.chunks.iter().copied().filter(is_gone).collect();
        for chunk in gone {
            fs::remove_file(self.path(chunk))?;
            self.chunks.remove(&chunk);
        }
        Ok(())
    }
}

/// Removes the folders of logs that were deleted: those whose names begin with `cluster` and are not in `alive`.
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

/// Bytes by which the files in all folders of `folder` together may grow.
pub(crate) fn room(folder: &Path) -> u64 {
    let folders = fs::read_dir(folder).into_iter().flatten().flatten();
    let files =
        folders.flat_map(|folder| fs::read_dir(folder.path()).into_iter().flatten().flatten());
    let bytes: u64 = files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
    COPIES_BYTES_MAX.saturating_sub(bytes)
}

/// Creates a folder and its missing parents for their owner alone, because they will hold records.
pub(crate) fn create_private_dir(folder: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// The right to make copies in a folder: one process has it at a time.
pub(crate) fn lock(folder: &Path) -> io::Result<Option<File>> {
    create_private_dir(folder)?;
    let file =
        OpenOptions::new().create(true).truncate(false).write(true).open(folder.join("lock"))?;
    Ok(file.try_lock().is_ok().then_some(file))
}

/// Starts a process that makes the copies of a log. The query that wanted them does not wait.
pub(crate) fn make_behind(settings: &Settings, log: &str) -> io::Result<()> {
    let program = std::env::current_exe()?;
    if program.file_stem().is_none_or(|name| name != "pyralog-query") {
        return Ok(()); // Another program uses this library.
    }
    let name = log.replace('"', "\"\"");
    let mut command = Command::new(program);
    command
        .arg(format!("ANALYZE TABLE \"{name}\""))
        .args(["--server", &settings.servers.join(",")])
        // The other cores are for those who wait.
        .args(["--threads", "1"]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = command.spawn()?;
    // A server that goes on has to ask how it ended, or the system keeps it.
    std::thread::Builder::new().name("copies".into()).spawn(move || child.wait())?;
    Ok(())
}

fn unusable(error: io::Error) -> Failure {
    explain(&DataFusionError::IoError(error))
}

/// Removes the copies of records that are in no log any more, or may not be there as they were.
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
    /// Removes the copies of what logs have lost.
    ///
    /// # Errors
    /// Fails if the server or the cache directory is unavailable.
    pub async fn clean_copies(&mut self) -> Result<(), Failure> {
        let Some(folder) = folder(self.settings()).filter(|folder| folder.exists()) else {
            return Ok(());
        };
        match lock(&folder).map_err(unusable)? {
            Some(_lock) => clean(self.client().await.map_err(refused)?, &folder).await,
            None => Ok(()), // Another process makes copies, and begins with this.
        }
    }

    /// Makes the copies that a log does not have yet.
    pub(crate) async fn copy(&mut self, name: &str, sink: &mut impl Sink) -> Result<(), Failure> {
        let Some(ResolvedTable::Log(log, _)) = self.find_log(name, None).await? else {
            if self.refresh(name).await? {
                return Ok(());
            }
            let missing = format!("table '{name}' not found");
            return Err(self.explain(&DataFusionError::Plan(missing)).await);
        };
        let (Some(folder), Some(copies)) = (folder(self.settings()), log.copies.clone()) else {
            return Err(Failure::usage(format!("`{name}` is read as it is, without copies")).hint(
                "only logs on disk that are synced and neither compacted nor encrypted have copies, and only with a folder for caches",
            ));
        };
        let Some(lock) = lock(&folder).map_err(unusable)?.map(Arc::new) else {
            return answer_count(sink, 0); // Another process makes them.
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
        answer_count(sink, records)
    }

    /// Has copies made of what a query has read from logs, if it was much.
    pub(crate) fn make_copies(&self, tables: &Tables, read: usize) {
        for found in tables.values().filter(|_| read as u64 >= CHUNK_RECORDS) {
            if let ResolvedTable::Log(Log { name, copies: Some(copies), snapshot, .. }, shape) =
                found
                && self.settings().cache.is_some()
                && shape.fields_cover_values()
                && !copies.missing(snapshot).is_empty()
            {
                make_behind(self.settings(), name).ok(); // The log is there to be read.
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
            "only logs of JSON objects have copies, and `{}` has other records",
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

/// How copies are written: with filters that know most of the texts that a group of rows does not have.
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
    // Nothing reads the statistics of pages.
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
    fn what_is_gone_from_the_log_is_removed_and_what_a_crash_left() {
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
