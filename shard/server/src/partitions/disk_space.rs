//! Handling of a full disk. This module writes one log message when the disk becomes full and one when it recovers, and
//! maintains a disk space reserve.
//!
//! A partition that runs out of disk space retries every second. Each core stores its latest failure. The core notifies
//! shard 0 at the first failure, and again once no failure has occurred for a while. Shard 0 logs both events for the
//! whole node. The same state appears in `/status`, the metrics and the readiness check.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::select;
use pyralog_log::limits::{NO_SPACE_RETRY_AFTER, PREALLOCATE_STEP_MIN, RESERVE_BYTES};
use pyralog_log::partition::StorageFault;
use pyralog_log::reserve;
use pyralog_runtime::channel::Event;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{IoErrorKind, file};
use pyralog_wire::{ErrorCode, ErrorReply, LogConfig, LogStorage};

use crate::ownership::CATALOG_SHARD;
use crate::partitions::{Partitions, recycle_directory};
use crate::shard::message::ShardRequest;
use crate::shard::{CoreContext, Phase};

/// The interval at which a core checks whether disk space is available again.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// The disk space shortage counts as over once no failure has occurred for this long. This equals three retry intervals
/// of a partition.
const FAULT_CLEAR_DELAY: Duration = NO_SPACE_RETRY_AFTER.saturating_mul(3);

/// Tracks whether partitions reject appends because their files cannot grow or cannot be opened.
#[derive(Debug, Default)]
pub(crate) struct DiskSpaceMonitor {
    /// The cause and the time of this core's latest failure to grow or open a file.
    starved: Cell<Option<(StorageFault, Monotonic)>>,
    began: Event,
    /// Shard 0 only: the cores whose partitions reject appends.
    cores: RefCell<BTreeSet<usize>>,
}

impl DiskSpaceMonitor {
    /// Records that a partition of this core could not grow or open a file.
    pub(crate) fn record_disk_fault(&self, fault: StorageFault, now: Monotonic) {
        if self.starved.replace(Some((fault, now))).is_none() {
            self.began.notify_all();
        }
    }

    /// Returns the cause and the remedy, if partitions of this core currently reject appends.
    pub(crate) fn problem(&self) -> Option<&'static str> {
        self.starved.get().map(|(fault, _)| fault.remedy())
    }

    /// Records on shard 0 that a core has started (`Some`) or stopped (`None`) rejecting appends.
    pub(crate) fn update_core_fault(&self, core: usize, fault: Option<StorageFault>) {
        let mut cores = self.cores.borrow_mut();
        let was_starved = !cores.is_empty();
        if let Some(fault) = fault {
            cores.insert(core);
            if !was_starved {
                tracing::error!("appends are refused: {}", fault.remedy());
            }
        } else {
            cores.remove(&core);
            if was_starved && cores.is_empty() {
                tracing::info!("appends are no longer refused");
            }
        }
    }
}

/// Notifies shard 0 when this core's partitions start and stop rejecting appends. Ends when the core is quiesced.
pub(crate) async fn watch(partitions: Rc<Partitions>) {
    while partitions.core.phase() < Phase::Quiesced {
        let began = partitions.space.began.listen();
        let changed = partitions.core.lifecycle.changed();
        let Some((fault, _)) = partitions.space.starved.get() else {
            select(began, changed).await;
            continue;
        };
        report_disk_fault(&partitions, Some(fault));
        while partitions.core.phase() < Phase::Quiesced && !is_over(&partitions).await {
            time::sleep(CHECK_PERIOD).await;
        }
        partitions.space.starved.set(None);
        report_disk_fault(&partitions, None);
    }
}

fn report_disk_fault(partitions: &Partitions, fault: Option<StorageFault>) {
    if partitions.core.index == CATALOG_SHARD {
        partitions.space.update_core_fault(partitions.core.index, fault);
    } else {
        // The response carries no information.
        drop(partitions.core.lanes.call_reliably(
            CATALOG_SHARD,
            ShardRequest::AppendsRejected(partitions.core.index, fault),
        ));
    }
}

/// Returns whether the shortage is over: no partition has failed for a while and, if the disk was full, the disk has
/// free space again.
async fn is_over(partitions: &Partitions) -> bool {
    let Some((fault, last)) = partitions.space.starved.get() else { return true };
    if time::now().since(last) < FAULT_CLEAR_DELAY {
        return false;
    }
    let Some(recycle) = recycle(&partitions.core) else { return true };
    fault.kind != IoErrorKind::NoSpace || has_room(&recycle).await
}

/// Returns whether partitions on any core reject appends, or the disk is nearly full. Must be called on shard 0.
pub(crate) async fn is_exhausted(partitions: &Partitions) -> bool {
    // The threshold is larger than the disk space reserve. A node releases its reserve when the disk is full, and must
    // not conclude from the released space that the disk is no longer full.
    const FREE_BYTES_MIN: u64 = 2 * RESERVE_BYTES;
    let Some(recycle) = recycle(&partitions.core) else { return false };
    let is_starved = !partitions.space.cores.borrow().is_empty();
    is_starved
        || reserve::space_for_new_partitions(&recycle, FREE_BYTES_MIN)
            .await
            .is_ok_and(|it| it < FREE_BYTES_MIN)
}

/// Returns whether the smallest segment fits on the disk.
async fn has_room(recycle: &Path) -> bool {
    // If the file system does not report its free space, assume that there is enough. Appends will detect a full disk.
    file::free_space(recycle).await.map_or(true, |free| free >= PREALLOCATE_STEP_MIN)
}

/// Returns the directory of recycled segment files, if the node has a data directory.
pub(crate) fn recycle(core: &CoreContext) -> Option<PathBuf> {
    core.config.data.path().map(recycle_directory)
}

impl Partitions {
    /// Maintains the disk space reserve, which lets a node open its partitions and free space on a full disk. Also
    /// deletes recycled files when other programs need their space. Only shard 0 does this, for the whole node.
    pub(crate) async fn keep_reserve(&self) {
        if self.core.index != CATALOG_SHARD {
            return;
        }
        if let Some(recycle) = recycle(&self.core) {
            reserve::trim(&recycle).await;
            reserve::ensure_reserve(&recycle).await;
            if !has_room(&recycle).await {
                // Report the full disk even if no append has failed yet.
                let fault = StorageFault { kind: IoErrorKind::NoSpace, operation: "reserve" };
                self.space.record_disk_fault(fault, time::now());
            }
        }
    }
}

/// Removes the per-core recycle directories of earlier releases. Call this only after the node has opened its
/// partitions. Opening a partition syncs its directory. After that sync, a power failure can no longer undo the move of
/// a file out of a recycle directory.
pub(crate) async fn remove_legacy_recycle_dirs(core: &CoreContext) {
    let Some(kept) = recycle(core) else { return };
    let Some(parent) = kept.parent() else { return };
    for folder in file::list_dir(parent).await.unwrap_or_default() {
        let path = parent.join(&folder.name);
        if folder.is_dir
            && path != kept
            && let Err(error) = file::remove_dir_all(&path).await
        {
            tracing::warn!(%error, "cannot remove old recycled segment files");
        }
    }
}

/// Rejects new partitions that do not fit on the disk, before they are added to the catalog.
pub(crate) async fn require(
    core: &CoreContext,
    config: &LogConfig,
    partitions: u32,
) -> Result<(), ErrorReply> {
    let (Some(recycle), LogStorage::Durable) = (recycle(core), config.storage) else {
        return Ok(());
    };
    // The catalog also needs disk space for its writes, so it counts as one more partition.
    let wanted = u64::from(partitions + 1) * PREALLOCATE_STEP_MIN;
    // If the free space is unknown, proceed. A partition that cannot be created reports its own error.
    let Ok(free) = reserve::space_for_new_partitions(&recycle, wanted).await else { return Ok(()) };
    if wanted <= free {
        return Ok(());
    }
    let text = format!(
        "the disk is full: {partitions} partitions need {} MiB, {} MiB are free; delete or truncate logs, free space on the \
         file system of the data directory, or ask for fewer partitions",
        wanted >> 20,
        free >> 20
    );
    Err(ErrorReply::new(ErrorCode::NoSpace, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_full_from_the_first_core_to_the_last() {
        let space = DiskSpaceMonitor::default();
        let full = StorageFault { kind: IoErrorKind::NoSpace, operation: "write" };
        assert_eq!(space.problem(), None);
        space.record_disk_fault(full, Monotonic::ZERO);
        assert!(space.problem().is_some_and(|text| text.starts_with("the disk is full")));
        for (core, fault, left) in
            [(1, Some(full), 1), (0, Some(full), 2), (1, None, 1), (0, None, 0)]
        {
            space.update_core_fault(core, fault);
            assert_eq!(space.cores.borrow().len(), left);
        }
    }
}
