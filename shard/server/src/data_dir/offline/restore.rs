//! Creates a data directory from the contents of a backup.
//!
//! `node.toml` is written last, so no server starts on an incomplete directory. An interrupted restore must be
//! discarded and started again.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use pyralog_cluster::restored::{self, ReplicaCount};
use pyralog_log::batch::{BatchHeader, HEADER_BYTES};
use pyralog_log::durability::Durability;
use pyralog_log::ids::{LogId, Offset, PartitionId, Timestamp};
use pyralog_log::merkle::{NODE_BYTES, Node};
use pyralog_log::partition::{ImmediateAppendResult, PartitionConfig, Proofs, Storage, Ticket};
use pyralog_log::partition_file::{Partition, TreeRestore};
use pyralog_log::proof::{Checkpoint, NodeKey};
use pyralog_log::restore::{PartitionRestore, RestoredPartition};
use pyralog_runtime::{file, rng, spawn_blocking, time};
use pyralog_seq::obelisk::Mode;
use pyralog_seq::obelisk_file::{ObeliskFile, Options, mark_restored};
use pyralog_seq::scarab::EPOCH_UNIX_MS;
use pyralog_wire::LogConfig;
use pyralog_wire::message::{ChangeAccount, CounterConfig, LogProperty, SpaceConfig, WrappedKey};

use super::{NoopCompletions, OfflineError, on_a_core, partition_directory};
use crate::catalog::command_log::{SEGMENT_BYTES, command_batch};
use crate::catalog::{Catalog, Command, LogEntry};
use crate::data_dir::{NodeIdentityFile, OBELISK_DIR, PendingDataDir, SCARAB_DIR, node_key};
use crate::limits::{NODE_ID_MAX, RESTORE_READ_BYTES, RESTORED_LOG_ID_MAX};
use crate::ownership::CATALOG_LOG;
use crate::partitions::{partition_config, proofs, recycle_directory};
use crate::sequencers::counters::mode_of;

/// The number of catalog commands per sync.
const COMMANDS_PER_SYNC: usize = 256;

/// The contents to restore. The caller has already verified the integrity of the files.
#[derive(Clone, Debug)]
pub struct RestorePlan {
    /// The logs, ordered by id.
    pub logs: Vec<RestoreLog>,
    /// The counters.
    pub counters: Vec<RestoreCounter>,
    /// The changes that add the accounts, in an order that a catalog accepts.
    pub accounts: Vec<ChangeAccount>,
    /// An upper bound on the timestamps in all issued ids, in milliseconds since the Unix epoch.
    pub ids_until_ms: u64,
}

/// A log to restore.
#[derive(Clone, Debug)]
pub struct RestoreLog {
    /// The log's id, name and configuration.
    pub entry: LogEntry,
    /// The log's wrapped key, if it is encrypted. Restoring needs no master key.
    pub key: Option<WrappedKey>,
    /// The key-value space configuration, if the log stores a key-value space.
    pub space: Option<SpaceConfig>,
    /// The log's properties.
    pub properties: Vec<LogProperty>,
    /// The log's replica count and write quorum, if it had several replicas. They are applied once the server has grown
    /// into a cluster.
    pub replicas: Option<(u32, u32)>,
    /// Whether the log has gained partitions, so that a key may have records in two of them.
    pub is_repartitioned: bool,
    /// The log's partitions that have files.
    pub partitions: Vec<RestorePartition>,
}

/// A partition to restore.
#[derive(Clone, Debug)]
pub struct RestorePartition {
    /// The partition's number within its log.
    pub partition: PartitionId,
    /// The partition's low watermark.
    pub low: Offset,
    /// The partition's high watermark.
    pub high: Offset,
    /// The files of sealed batches, in offset order.
    pub files: Vec<PathBuf>,
    /// The partition's Merkle tree, if the log has proofs and the backup includes the tree.
    pub tree: Option<RestoreTree>,
}

/// The Merkle tree of a partition to restore.
#[derive(Clone, Debug)]
pub struct RestoreTree {
    /// The files of tree nodes, which together hold the nodes in order from number 0.
    pub files: Vec<PathBuf>,
    /// The signed checkpoint of the tree.
    pub checkpoint: Checkpoint,
}

/// A counter to restore.
#[derive(Clone, Debug)]
pub struct RestoreCounter {
    /// The name.
    pub name: String,
    /// The configuration of the counter.
    pub config: CounterConfig,
    /// An upper bound on the numbers that the counter has issued.
    pub value: u64,
}

/// The summary of a completed restore.
#[derive(Clone, Copy, Debug, Default)]
pub struct RestoreSummary {
    /// The node id of the new directory.
    pub node_id: u64,
    /// The cluster id of the new directory.
    pub cluster_id: u64,
    /// The bytes of restored batches.
    pub bytes: u64,
    /// The number of offset ranges that are corrupt because they were missing from the backup.
    pub corrupt_ranges: u64,
    /// The number of milliseconds by which the timestamps in the former cluster's ids may be ahead of the clock.
    pub ids_ahead_ms: u64,
}

/// The error of a failed restore: the affected object and a description of the problem.
#[derive(Debug, thiserror::Error)]
#[error("{place}: {problem}")]
pub struct RestoreFailed {
    place: String,
    problem: String,
}

fn failed(place: impl fmt::Display) -> impl FnOnce(String) -> RestoreFailed {
    move |problem| RestoreFailed { place: place.to_string(), problem }
}

/// The result of a restore step.
type Outcome<T> = Result<T, RestoreFailed>;

/// Creates a data directory from the restore plan `order`. Logs keep their ids, records, configurations and watermarks.
/// Record ids continue after everything that the former cluster may have issued, and counters wait to be raised. The
/// cluster gets a new id.
///
/// # Errors
/// Fails if the directory exists and is not empty, or if a file cannot be read or written. A partly restored directory
/// must be removed, and no server starts on it.
pub fn restore(data: &Path, order: RestorePlan) -> Result<Outcome<RestoreSummary>, OfflineError> {
    let foundation = PendingDataDir::prepare_directory(data)?;
    let draw = || rng::entropy_u64() % NODE_ID_MAX + 1;
    let (node_id, cluster_id) = (draw(), draw());
    let maker = RestoreTarget { data: data.to_owned(), cluster_id, key: node_key::open(data)? };
    let (restored, created_us) = match on_a_core("restore", move || {
        let (maker, order) = (maker.clone(), order.clone());
        async move { fill(&maker, &order).await.map(|restored| (restored, time::unix_us())) }
    })? {
        Ok(restored) => restored,
        Err(failed) => return Ok(Err(failed)),
    };
    foundation.finish(NodeIdentityFile { node_id, cluster_id, created_us })?;
    Ok(Ok(RestoreSummary { node_id, cluster_id, ..restored }))
}

/// The path and the identity of the directory that is being restored.
#[derive(Clone)]
struct RestoreTarget {
    data: PathBuf,
    cluster_id: u64,
    /// The key that signs the checkpoints of restored Merkle trees. The server later uses the same key.
    key: NodeKey,
}

async fn fill(maker: &RestoreTarget, order: &RestorePlan) -> Outcome<RestoreSummary> {
    let data = &maker.data;
    let mut restored = RestoreSummary::default();
    let commands = commands(&order.logs, &order.accounts).map_err(failed("the catalog"))?;
    for log in &order.logs {
        for partition in &log.partitions {
            let (bytes, damaged) = fill_partition(maker, log, partition).await.map_err(failed(
                format_args!("log {} partition {}", log.entry.name, partition.partition),
            ))?;
            restored.bytes += bytes;
            restored.corrupt_ranges += damaged;
        }
    }
    for counter in &order.counters {
        fill_counter(&data.join(OBELISK_DIR), counter)
            .await
            .map_err(failed(format_args!("counter {}", counter.name)))?;
    }
    // The former cluster may have issued ids with timestamps up to the current time.
    let now_ms = u64::try_from(time::unix_us() / 1000).unwrap_or_default();
    restored.ids_ahead_ms = order.ids_until_ms.saturating_sub(now_ms);
    let mark = order.ids_until_ms.max(now_ms).saturating_sub(EPOCH_UNIX_MS) + 1;
    raise(&data.join(SCARAB_DIR), "shard-0", Options::default().mode, mark)
        .await
        .map_err(failed("the id high-water mark"))?;
    save_replica_counts(data, &order.logs).await.map_err(failed("the replica counts"))?;
    fill_catalog(data, &commands).await.map_err(failed("the catalog"))?;
    Ok(restored)
}

/// Saves the replica counts, which are applied if the server becomes a cluster.
async fn save_replica_counts(data: &Path, logs: &[RestoreLog]) -> Result<(), String> {
    let count = |log: &RestoreLog| {
        let (replicas, quorum) = log.replicas?;
        Some(ReplicaCount { log: log.entry.id, replicas, quorum, applied: 1 })
    };
    let counts: Vec<_> = logs.iter().filter_map(count).collect();
    if counts.is_empty() {
        return Ok(());
    }
    let written = file::write_small_atomic(data.join(restored::FILE), restored::encode(&counts));
    written.await.map_err(|error| error.to_string())
}

/// Creates a counter that issues nothing until it is raised, because the backup cannot know the later numbers.
async fn fill_counter(folder: &Path, counter: &RestoreCounter) -> Result<(), String> {
    let mode = mode_of(&counter.config);
    raise(folder, &counter.name, mode, counter.value).await?;
    if mode == Mode::Memory {
        return Ok(()); // This mode repeats its numbers after every restart.
    }
    mark_restored(folder, &counter.name).await.map_err(|error| error.to_string())
}

/// Creates an obelisk (a durable counter) with the given value.
async fn raise(folder: &Path, name: &str, mode: Mode, value: u64) -> Result<(), String> {
    let options = Options { mode, ..Options::default() };
    let (file, _) = ObeliskFile::raise_to(folder, name, options, value)
        .await
        .map_err(|error| error.to_string())?;
    file.close().await.map_err(|error| error.to_string())
}

/// Writes the segments, then opens and closes the partition so that recovery scans all of it. Returns the bytes written
/// and the number of corrupt ranges.
async fn fill_partition(
    maker: &RestoreTarget,
    log: &RestoreLog,
    order: &RestorePartition,
) -> Result<(u64, u64), String> {
    let data = &maker.data;
    let dir = partition_directory(data, log.entry.id, order.partition);
    let mut partition = PartitionRestore::begin(RestoredPartition {
        log: log.entry.id,
        partition: order.partition,
        dir: dir.clone(),
        segment_bytes: log.entry.config.segment_bytes,
    })
    .await
    .map_err(|error| error.to_string())?;
    let mut bytes = 0;
    for path in &order.files {
        let mut reader = ChunkReader::open(path.clone(), whole_batches);
        while let Some(chunk) = reader.next().await? {
            let mut rest = &chunk[..];
            while !rest.is_empty() {
                let header = BatchHeader::parse(rest).map_err(|error| error.to_string())?;
                let (batch, behind) = rest.split_at(header.total_len());
                partition.push(batch).await.map_err(|error| error.to_string())?;
                bytes += batch.len() as u64;
                rest = behind;
            }
        }
    }
    partition.finish(order.low, order.high).await.map_err(|error| error.to_string())?;
    // The checkpoint interval is irrelevant here, because the server sets its own.
    let proofs = proofs(&log.entry.config, maker.cluster_id, &maker.key, Duration::ZERO);
    if let (Some(tree), Some(proofs)) = (&order.tree, proofs) {
        fill_tree(&dir, tree, &proofs).await?;
    }
    let storage = Storage::Durable { dir, recycle: recycle_directory(data) };
    let config = PartitionConfig {
        key_index: false,
        ..partition_config(&log.entry, order.partition, storage)
    };
    let opened = Partition::open(config, Rc::new(NoopCompletions)).await;
    let (opened, report) = opened.map_err(|error| error.to_string())?;
    let marks = opened.watermarks();
    opened.close().await;
    if (marks.low, marks.high) != (order.low, order.high) {
        return Err(format!(
            "restored offsets {} to {}, but expected {} to {}",
            marks.low, marks.high, order.low, order.high
        ));
    }
    Ok((bytes, report.corrupt_ranges.len() as u64))
}

/// Restores the nodes of a Merkle tree. Also creates a checkpoint that continues the checkpoint in the backup and is
/// signed with the restored node's key.
async fn fill_tree(dir: &Path, tree: &RestoreTree, proofs: &Proofs) -> Result<(), String> {
    let kept = &tree.checkpoint;
    let begun = TreeRestore::begin(dir.to_owned(), (kept.log, kept.partition)).await;
    let mut restore = begun.map_err(|error| error.to_string())?;
    for path in &tree.files {
        let mut reader = ChunkReader::open(path.clone(), whole_nodes);
        while let Some(chunk) = reader.next().await? {
            let nodes: Vec<Node> =
                chunk.as_chunks::<NODE_BYTES>().0.iter().map(Node::decode).collect();
            restore.push(&nodes).await.map_err(|error| error.to_string())?;
        }
    }
    restore.finish(proofs, kept).await.map_err(|error| error.to_string())
}

/// Writes the commands to the catalog's partition.
async fn fill_catalog(data: &Path, commands: &[Command]) -> Result<(), String> {
    let storage = Storage::Durable { dir: data.join("catalog"), recycle: recycle_directory(data) };
    let config = PartitionConfig {
        segment_bytes: SEGMENT_BYTES,
        ..PartitionConfig::new(CATALOG_LOG, PartitionId::ZERO, storage)
    };
    let opened = Partition::open(config, Rc::new(NoopCompletions)).await;
    let (partition, _) = opened.map_err(|error| error.to_string())?;
    for some in commands.chunks(COMMANDS_PER_SYNC) {
        for command in some {
            let now = Timestamp::new(time::unix_us());
            let batch = command_batch(command, now).map_err(|error| error.to_string())?;
            if let ImmediateAppendResult::Refused(error) =
                partition.append(&batch, Durability::Memory, Ticket::default())
            {
                return Err(error.to_string());
            }
        }
        partition.flush(Durability::Synced).await.map_err(|error| error.to_string())?;
    }
    partition.close().await;
    Ok(())
}

/// Returns the commands that create the logs with their original ids. Ids are allocated in order of creation, so a
/// placeholder log is created and deleted to use up the id of each deleted log. A rejected command is an error, because
/// it would shift the ids of all later logs.
fn commands(logs: &[RestoreLog], accounts: &[ChangeAccount]) -> Result<Vec<Command>, String> {
    let (mut commands, mut next) = (Vec::new(), LogId::new(1));
    let mut catalog = Catalog::default();
    let mut push = |command: Command| {
        catalog.apply(&command).map_err(|refusal| refusal.to_string())?;
        commands.push(command);
        Ok::<_, String>(())
    };
    for log in logs {
        let LogEntry { id, name, config, created } = &log.entry;
        if *id < next {
            return Err(format!("log {name} has the id {id}, which is already allocated"));
        }
        if id.get() > RESTORED_LOG_ID_MAX {
            return Err(format!(
                "log {name} has the id {id}, but the highest id that can be restored is \
                 {RESTORED_LOG_ID_MAX}: the manifest of the backup was changed; take another \
                 backup"
            ));
        }
        for missing in next.get()..id.get() {
            let name = format!("deleted-before-the-backup-{missing}");
            let config = LogConfig::default();
            push(Command::Create { name, config, created: *created })?;
            push(Command::Delete { id: LogId::new(missing) })?;
        }
        // The catalog remembers only whether a log has gained partitions, so the log gains its last one again.
        let partitions = config.partitions.saturating_sub(log.is_repartitioned.into());
        let first = LogConfig { partitions, ..*config };
        let create = Command::create(name.clone(), first, *created, log.key.clone())
            .of_space(log.space)
            .with_properties(&log.properties);
        let add = Command::AddPartitions { id: *id, partitions: config.partitions };
        for command in std::iter::once(create).chain(log.is_repartitioned.then_some(add)) {
            push(command).map_err(|refusal| format!("log {name}: {refusal}"))?;
        }
        next = LogId::new(id.get() + 1);
    }
    for change in accounts {
        push(Command::Account(change.clone()))
            .map_err(|refusal| format!("account {}: {refusal}", change.name()))?;
    }
    Ok(commands)
}

/// A reader for a file of batches or tree nodes. It reads on the blocking pool, and returns only complete items.
struct ChunkReader {
    path: PathBuf,
    /// Returns the length of the complete items at the start of a byte slice.
    whole: fn(&[u8]) -> usize,
    state: Option<ChunkState>,
}

#[derive(Default)]
struct ChunkState {
    file: Option<File>,
    /// The start of an item whose end has not been read yet.
    partial_item: Vec<u8>,
}

impl ChunkReader {
    fn open(path: PathBuf, whole: fn(&[u8]) -> usize) -> Self {
        Self { path, whole, state: Some(ChunkState::default()) }
    }

    /// Returns the next chunk of complete items, or `None` at the end of the file.
    async fn next(&mut self) -> Result<Option<Vec<u8>>, String> {
        let mut state = self.state.take().unwrap_or_default();
        let (path, whole) = (self.path.clone(), self.whole);
        let read = spawn_blocking(move || {
            let read = state.read(&path, whole);
            (state, read)
        });
        let (state, read) = read.await.map_err(|error| error.to_string())?;
        self.state = Some(state);
        read.map_err(|error| format!("{}: {error}", self.path.display()))
    }
}

impl ChunkState {
    fn read(&mut self, path: &Path, whole: fn(&[u8]) -> usize) -> std::io::Result<Option<Vec<u8>>> {
        let mut bytes = std::mem::take(&mut self.partial_item);
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(OpenOptions::new().read(true).open(path)?),
        };
        loop {
            let read = file.take(RESTORE_READ_BYTES).read_to_end(&mut bytes)?;
            let whole = whole(&bytes);
            if whole > 0 {
                self.partial_item = bytes.split_off(whole);
                return Ok(Some(bytes));
            }
            if read == 0 {
                let ends = bytes.is_empty();
                let torn = || {
                    std::io::Error::new(
                        std::io::ErrorKind::InvalidData,
                        "the file ends in the middle of a batch or a Merkle tree node",
                    )
                };
                return if ends { Ok(None) } else { Err(torn()) };
            }
        }
    }
}

/// Returns the length of the complete tree nodes at the start of `bytes`.
fn whole_nodes(bytes: &[u8]) -> usize {
    bytes.len() - bytes.len() % NODE_BYTES
}

/// Returns the length of the complete batches at the start of `bytes`.
fn whole_batches(bytes: &[u8]) -> usize {
    let mut at = 0;
    while bytes.len() - at >= HEADER_BYTES {
        match BatchHeader::parse(&bytes[at..]) {
            Ok(header) if bytes.len() - at >= header.total_len() => at += header.total_len(),
            _ => break,
        }
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(id: u64) -> RestoreLog {
        let (name, config) = (format!("log-{id}"), LogConfig::default());
        let created = Timestamp::new(1);
        let entry = LogEntry { id: LogId::new(id), name, config, created };
        RestoreLog {
            entry,
            key: None,
            space: None,
            properties: Vec::new(),
            replicas: None,
            is_repartitioned: false,
            partitions: Vec::new(),
        }
    }

    #[test]
    fn an_id_that_no_cluster_has_come_to_is_refused_before_all_ids_below_it_are_made() {
        assert_eq!(commands(&[log(2), log(4)], &[]).unwrap().len(), 6);
        for id in [RESTORED_LOG_ID_MAX + 1, u64::MAX] {
            let said = commands(&[log(1), log(id)], &[]).unwrap_err();
            assert!(said.contains("take another backup"), "{said}");
        }
    }
}
