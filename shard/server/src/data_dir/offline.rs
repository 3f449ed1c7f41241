//! Offline operations on a data directory that no server is using: reading the catalog and repairing partitions.
//!
//! Each call starts a single-core runtime for its duration, because partitions can be opened only on a core. Reading
//! the catalog is the exception: it needs neither a core nor the directory's lock, because the caller supplies the
//! batches.

pub mod recover;
pub mod restore;

use std::fmt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::mpsc;

use pyralog_log::batch::Batch;
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_log::journal::{self, Incomplete, JOURNAL_DIRECTORY};
use pyralog_log::partition::{
    AppendError, Appended, Completions, OpenError, PartitionConfig, Storage, Ticket,
};
use pyralog_log::partition_file::Partition;
use pyralog_log::recovery::{RecoveryExtent, RecoveryReport};
use pyralog_log::reserve;
use pyralog_runtime::file::blocking;
use pyralog_runtime::{MachineConfig, Pin};

use crate::catalog::command_log::CatalogReplay;
use crate::catalog::{Catalog, LogEntry};
use crate::data_dir::{DataDir, DataDirError};
use crate::limits::OFFLINE_BUFFER_BYTES;
use crate::partitions::{log_directory, partition_config, recycle_directory};

/// The reason why an offline operation on a data directory failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OfflineError {
    /// The directory cannot be used, for example because a server has locked it.
    #[error("{0}")]
    DataDir(#[from] DataDirError),
    /// The core could not be started, or it stopped early.
    #[error("cannot run a core for the operation: {0}")]
    Core(String),
    /// The journals cannot be replayed.
    #[error("{0}")]
    Journal(String),
}

/// Returns the directory of a partition within a data directory.
#[must_use]
pub fn partition_directory(data: &Path, log: LogId, partition: PartitionId) -> PathBuf {
    log_directory(data, log).join(partition.to_string())
}

/// A reader that rebuilds the catalog by replaying the batches of its partition in order.
#[derive(Default)]
pub struct CatalogReader(CatalogReplay);

impl fmt::Debug for CatalogReader {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("CatalogReader").field(&self.0.catalog).finish()
    }
}

impl CatalogReader {
    /// Applies the next batch, which must be complete and sealed.
    ///
    /// # Errors
    /// Returns a description of the problem if the batch is invalid. The preceding commands remain applied.
    pub fn replay_batch(&mut self, bytes: &[u8]) -> Result<(), String> {
        let (batch, _) = Batch::split_first(bytes).map_err(|error| error.to_string())?;
        self.0.apply_batch(&batch)
    }

    /// Returns the catalog after the commands applied so far.
    #[must_use]
    pub fn into_catalog(self) -> Catalog {
        self.0.catalog
    }
}

/// The result of repairing one partition.
#[derive(Debug)]
pub struct Repaired {
    /// The log that the partition belongs to.
    pub log: LogId,
    /// The partition's number within its log.
    pub partition: PartitionId,
    /// The recovery report, or the reason why recovery failed.
    pub outcome: Result<RecoveryReport, String>,
}

/// Returns whether a data directory has a journal, which may hold records that their segments lack.
#[must_use]
pub fn has_journal(data: &Path) -> bool {
    blocking::list_dir(&data.join(JOURNAL_DIRECTORY)).is_ok_and(|files| !files.is_empty())
}

/// Locks a data directory, and completes its segments from the journals that a crash has left.
///
/// # Errors
/// Fails if the directory cannot be locked, or if a file cannot be read or written.
pub fn lock_and_complete(data: &Path) -> Result<DataDir, OfflineError> {
    let directory = DataDir::open_existing(data)?;
    if has_journal(data) {
        let data = data.to_owned();
        let replayed = on_a_core("replay", move || replay_journals(data.clone()))?;
        if let Some((_, cause)) = replayed.map_err(OfflineError::Journal)?.pop_first() {
            return Err(OfflineError::Journal(OpenError::Journal(cause).to_string()));
        }
    }
    Ok(directory)
}

/// Completes the segments of a data directory from its journals, before any partition is opened.
pub(crate) async fn replay_journals(data: PathBuf) -> Result<Incomplete, String> {
    let directory_of = |log, partition| partition_directory(&data, log, partition);
    let dir = data.join(JOURNAL_DIRECTORY);
    let mut replayed = journal::replay(&dir, &directory_of).await;
    let has_failures = replayed.as_ref().is_ok_and(|incomplete| !incomplete.is_empty());
    if has_failures && reserve::release(&recycle_directory(&data)).await {
        replayed = journal::replay(&dir, &directory_of).await;
    }
    replayed.map_err(|error| format!("cannot replay a journal with acknowledged records: {error}"))
}

/// Recovers partitions as a server start would, but scans all their data. Indexes and recovery checkpoints are rebuilt,
/// and corrupt ranges are listed and copied to quarantine. Holds the directory's lock while it runs.
///
/// # Errors
/// Fails without an effect if the directory cannot be locked or no core can be started.
pub fn repair(
    data: &Path,
    partitions: Vec<(LogEntry, PartitionId)>,
) -> Result<Vec<Repaired>, OfflineError> {
    let _held = lock_and_complete(data)?;
    let data = data.to_owned();
    on_a_core("repair", move || repair_all(data.clone(), partitions.clone()))
}

async fn repair_all(data: PathBuf, partitions: Vec<(LogEntry, PartitionId)>) -> Vec<Repaired> {
    let mut all = Vec::with_capacity(partitions.len());
    for (entry, partition) in partitions {
        let storage = Storage::Durable {
            dir: partition_directory(&data, entry.id, partition),
            recycle: recycle_directory(&data),
        };
        let config = PartitionConfig {
            extent: RecoveryExtent::Everything,
            key_index: false,
            ..partition_config(&entry, partition, storage)
        };
        let outcome = match Partition::open(config, Rc::new(NoopCompletions)).await {
            Ok((opened, report)) => {
                opened.close().await;
                Ok(report)
            }
            Err(error) => Err(error.to_string()),
        };
        all.push(Repaired { log: entry.id, partition, outcome });
    }
    all
}

/// A completion handler that does nothing, for callers that wait for no append.
struct NoopCompletions;

impl Completions for NoopCompletions {
    fn completed(&self, _ticket: Ticket, _outcome: Result<Appended, AppendError>) {}
}

/// Runs `work` on a dedicated core and waits for its result.
#[expect(clippy::disallowed_types, reason = "an ordinary thread waits for the core's result")]
fn on_a_core<T, F>(
    name: &str,
    work: impl Fn() -> F + Clone + Send + 'static,
) -> Result<T, OfflineError>
where
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    let config = MachineConfig {
        shards: 1,
        pin: Pin::None,
        buffer_bytes: OFFLINE_BUFFER_BYTES,
        name: name.to_owned(),
        ..MachineConfig::default()
    };
    let (answer, answered): (_, mpsc::Receiver<T>) = mpsc::sync_channel(1);
    let machine = pyralog_runtime::start(&config, move |core| {
        let (answer, work) = (answer.clone(), work.clone());
        async move {
            // The receiver is alive until the runtime has stopped, so this cannot fail.
            answer.send(work().await).ok();
            core.stopper().stop();
        }
    });
    let core = |problem: String| OfflineError::Core(problem);
    machine
        .map_err(|error| core(error.to_string()))?
        .join()
        .map_err(|error| core(error.to_string()))?;
    answered.try_recv().map_err(|_| core("the core stopped early".to_owned()))
}
