//! A full disk, as operators and other programs meet it: told once when it begins and once when it ends, and with a reserve.
//!
//! A partition that finds no space tries again every second. A core notes the last of these, and tells shard 0 when the first
//! has come and when there was none for a while; shard 0 logs both for the node. The same state is in `/status`, the metrics and
//! the readiness.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::select;
use pyralog_log::limits::{NO_SPACE_RETRY_AFTER, PREALLOCATE_STEP_MIN, RESERVE_BYTES};
use pyralog_log::partition::Fault;
use pyralog_log::reserve;
use pyralog_runtime::channel::Event;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{IoErrorKind, file};
use pyralog_wire::{ErrorCode, ErrorReply, LogConfig, LogStorage};

use crate::config::DataConfig;
use crate::ownership::CATALOG_SHARD;
use crate::partitions::recycle_folder;
use crate::shard::message::Question;
use crate::shard::{Phase, Shard};

/// How often a core looks whether there is space again.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// How long no partition has found a lack of space before it is over: three of their tries.
const QUIET: Duration = NO_SPACE_RETRY_AFTER.saturating_mul(3);

/// Whether partitions refuse appends because their files cannot grow or cannot be opened.
#[derive(Debug, Default)]
pub(crate) struct Space {
    /// Why, and when a partition of this core last found it so.
    starved: Cell<Option<(Fault, Monotonic)>>,
    began: Event,
    /// Shard 0 only: the cores whose partitions do.
    cores: RefCell<BTreeSet<usize>>,
}

impl Space {
    /// A partition of this core found no space.
    pub(crate) fn starve(&self, fault: Fault, now: Monotonic) {
        if self.starved.replace(Some((fault, now))).is_none() {
            self.began.notify_all();
        }
    }

    /// Why appends to partitions of this core are refused for now, and what to do.
    pub(crate) fn problem(&self) -> Option<&'static str> {
        self.starved.get().map(|(fault, _)| fault.remedy())
    }

    /// Shard 0: a core's appends are refused from now on, or no more.
    pub(crate) fn heard(&self, core: usize, fault: Option<Fault>) {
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

/// Tells shard 0 when appends to this core's partitions begin to be refused and when that is over. Ends when the core is quiet.
pub(crate) async fn watch(shard: Rc<Shard>) {
    while shard.phase() < Phase::Quiet {
        let began = shard.partitions.space.began.listen();
        let changed = shard.phase_changed();
        let Some((fault, _)) = shard.partitions.space.starved.get() else {
            select(began, changed).await;
            continue;
        };
        tell(&shard, Some(fault));
        while shard.phase() < Phase::Quiet && !is_over(&shard).await {
            time::sleep(CHECK_PERIOD).await;
        }
        shard.partitions.space.starved.set(None);
        tell(&shard, None);
    }
}

fn tell(shard: &Shard, fault: Option<Fault>) {
    if shard.index == CATALOG_SHARD {
        shard.partitions.space.heard(shard.index, fault);
    } else {
        // The answer says nothing.
        drop(shard.tell(CATALOG_SHARD, Question::Starved(shard.index, fault)));
    }
}

/// Whether no partition has found it so for a while, and there is space if that was missing.
async fn is_over(shard: &Shard) -> bool {
    let Some((fault, last)) = shard.partitions.space.starved.get() else { return true };
    if time::now().since(last) < QUIET {
        return false;
    }
    let Some(recycle) = recycle(shard) else { return true };
    fault.kind != IoErrorKind::NoSpace || has_room(&recycle).await
}

/// Whether partitions of any core refuse appends, or the disk is nearly full. For shard 0.
pub(crate) async fn is_exhausted(shard: &Shard) -> bool {
    // More than the reserve: a full node releases that, and must not take it for a recovery.
    const FREE_BYTES_MIN: u64 = 2 * RESERVE_BYTES;
    let Some(recycle) = recycle(shard) else { return false };
    let is_starved = !shard.partitions.space.cores.borrow().is_empty();
    is_starved || reserve::room(&recycle, FREE_BYTES_MIN).await.is_ok_and(|it| it < FREE_BYTES_MIN)
}

/// Whether the smallest segment fits on the disk.
async fn has_room(recycle: &Path) -> bool {
    // Err: the file system does not say, and appends go by what they meet.
    file::free_space(recycle).await.map_or(true, |free| free >= PREALLOCATE_STEP_MIN)
}

/// The folder of files that wait to be used again, if the node has files.
pub(crate) fn recycle(shard: &Shard) -> Option<PathBuf> {
    match &shard.config.data {
        DataConfig::Dir(data) => Some(recycle_folder(data)),
        DataConfig::MemoryOnly { .. } => None,
    }
}

impl Shard {
    /// Sees to it that a full disk can be freed and the partitions be opened there, and that other programs get the space of
    /// files that wait to be used again. Shard 0 does it for the node.
    pub(crate) async fn keep_reserve(&self) {
        if self.index != CATALOG_SHARD {
            return;
        }
        if let Some(recycle) = recycle(self) {
            reserve::trim(&recycle).await;
            reserve::keep(&recycle).await;
            if !has_room(&recycle).await {
                // Also if no producer has met it yet.
                let fault = Fault { kind: IoErrorKind::NoSpace, operation: "reserve" };
                self.partitions.space.starve(fault, time::now());
            }
        }
    }
}

/// Removes the files that earlier releases kept for each other core. For a node that has opened its partitions: that has synced
/// their directories, so no loss of power brings back what was moved away from them.
pub(crate) async fn remove_old(shard: &Shard) {
    let Some(kept) = recycle(shard) else { return };
    let Some(parent) = kept.parent() else { return };
    for folder in file::list_dir(parent).await.unwrap_or_default() {
        let path = parent.join(&folder.name);
        if folder.is_dir
            && path != kept
            && let Err(error) = file::remove_dir_all(&path).await
        {
            tracing::warn!(%error, "files of deleted segments are left over");
        }
    }
}

/// Refuses partitions that the disk has no space for, before the catalog knows of them.
pub(crate) async fn require(
    shard: &Shard,
    config: &LogConfig,
    partitions: u32,
) -> Result<(), ErrorReply> {
    let (Some(recycle), LogStorage::Durable) = (recycle(shard), config.storage) else {
        return Ok(());
    };
    // And one for the catalog, which writes, too.
    let wanted = u64::from(partitions + 1) * PREALLOCATE_STEP_MIN;
    // Err: then the partitions are made, or say themselves why not.
    let Ok(free) = reserve::room(&recycle, wanted).await else { return Ok(()) };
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
        let space = Space::default();
        let full = Fault { kind: IoErrorKind::NoSpace, operation: "write" };
        assert_eq!(space.problem(), None);
        space.starve(full, Monotonic::ZERO);
        assert!(space.problem().is_some_and(|text| text.starts_with("the disk is full")));
        for (core, fault, left) in
            [(1, Some(full), 1), (0, Some(full), 2), (1, None, 1), (0, None, 0)]
        {
            space.heard(core, fault);
            assert_eq!(space.cores.borrow().len(), left);
        }
    }
}
