//! Runs a single job on a runtime core that is pinned to the server's CPU.

use std::future::Future;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_log::durability::Durability;
use pyralog_log::ids::Timestamp;
use pyralog_log::limits::BATCH_BYTES_MAX;
use pyralog_log::partition::{AppendError, Appended, Completions, ImmediateAppendResult, Ticket};
use pyralog_log::partition_file::Partition;
use pyralog_runtime::Core;

use crate::bench::BenchHost;
use crate::own_core::{self, SPIN};
use crate::server::pin;

/// The number of records per batch, and the size of each value in bytes.
const RECORDS: usize = 1000;
const VALUE_BYTES: usize = 1 << 10;

/// The bytes appended between two flushes while a partition is filled.
const BURST_BYTES: usize = 8 << 20;

/// Runs `work` on a core that is pinned to the server's CPU.
///
/// # Errors
/// Fails if `work` fails or panics, or if `io_uring` is unavailable.
pub(super) fn on_core<T: Send + 'static, F>(
    grounds: &BenchHost,
    work: impl FnOnce(Core) -> F + Clone + Send + 'static,
) -> anyhow::Result<T>
where
    F: Future<Output = anyhow::Result<T>> + 'static,
{
    on_core_spinning(grounds, SPIN, work)
}

/// Runs `work` like [`on_core`], on a core that spins for `spin` before it sleeps. Spinning counts as CPU time.
///
/// # Errors
/// Fails in the same cases as [`on_core`].
pub(super) fn on_core_spinning<T: Send + 'static, F>(
    grounds: &BenchHost,
    spin: Duration,
    work: impl FnOnce(Core) -> F + Clone + Send + 'static,
) -> anyhow::Result<T>
where
    F: Future<Output = anyhow::Result<T>> + 'static,
{
    // An earlier load run may have pinned this thread to the load generator's CPUs.
    pin(grounds.all_cpus())?;
    own_core::run(grounds.server_cpus(1)[0] as usize, spin, work)
}

/// A completion handler for a benchmark that never waits for an individual append.
struct NoopCompletions;

impl Completions for NoopCompletions {
    fn completed(&self, _ticket: Ticket, _outcome: Result<Appended, AppendError>) {
        // The flush that follows the appends reports any failure.
    }
}

/// Appends the batches that `next` produces until it produces no more, and waits until they are on stable storage.
pub(super) async fn fill(
    partition: &Partition,
    mut next: impl FnMut(&mut Vec<u8>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (mut batch, mut unsynced) = (Vec::new(), 0);
    loop {
        batch.clear();
        next(&mut batch)?;
        if batch.is_empty() || unsynced >= BURST_BYTES {
            partition.flush(Durability::Synced).await?;
            unsynced = 0;
        }
        if batch.is_empty() {
            return Ok(());
        }
        if let ImmediateAppendResult::Refused(error) =
            partition.append(&batch, Durability::Synced, Ticket::default())
        {
            return Err(error.into());
        }
        unsynced += batch.len();
    }
}

/// Returns a batch of one megabyte that neither a file system nor a disk can compress.
///
/// # Errors
/// Fails if the batch exceeds the builder's limits.
pub(super) fn batch() -> anyhow::Result<Vec<u8>> {
    let config = BuilderConfig { batch_bytes_max: BATCH_BYTES_MAX, ..BuilderConfig::default() };
    let (mut builder, mut rng) = (RowsBuilder::new(config), fastrand::Rng::with_seed(1));
    let mut value = vec![0; VALUE_BYTES];
    for _ in 0..RECORDS {
        rng.fill(&mut value);
        let create_time = Timestamp::new(1_700_000_000_000_000);
        builder.push(&Record { key: None, value: Some(&value), create_time, headers: &[] })?;
    }
    Ok(builder.finish(None)?)
}

/// Returns a completion handler that ignores all outcomes.
pub(super) fn ignore() -> Rc<dyn Completions> {
    Rc::new(NoopCompletions)
}

/// Creates a temporary directory in `parent`, which is removed when it is dropped.
///
/// # Errors
/// Fails if the directory cannot be created.
pub(super) fn scratch(parent: &Path) -> anyhow::Result<tempfile::TempDir> {
    Ok(tempfile::Builder::new().prefix("pyralog-bench-life-").tempdir_in(parent)?)
}
