//! Background removal of a deleted log's objects from the object store.
//!
//! Once a log is deleted, it has no partition that could delete its objects, and the object store may be unavailable at
//! that moment. Before the log is removed, shard 0 therefore creates the empty marker file `tier/<log id>.deleted` in
//! the data directory. A task on shard 0 processes the markers: it lists the objects under the log's prefix and deletes
//! them. An upload that was in flight during the deletion cannot be cancelled, so the task removes a marker only after
//! the prefix has been empty for [`OBJECTS_LATE_MAX`]. If the cleanup is interrupted at any point, it starts over.
//!
//! The `tier` directory is created the first time that the server starts with an object store. If the server later runs
//! without an object store, it still writes deletion markers there, so that the next run with a store can process them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use pyralog_log::ids::LogId;
use pyralog_log::tier::Tier;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{Class, IoError, file, spawn_into};

use crate::config::DataConfig;
use crate::limits::{OBJECTS_LATE_MAX, OBJECTS_RETRY_AFTER};
use crate::partitions::Partitions;
use crate::partitions::tier_owner::TIER_DIR;

const ENDING: &str = ".deleted";

fn folder(data: &Path) -> PathBuf {
    data.join(TIER_DIR)
}

/// Writes the marker file for a deleted log, if the server has or once had an object store.
pub(crate) async fn mark_deleted(partitions: &Partitions, log: LogId) {
    if let Err(error) = try_mark_deleted(partitions, log).await {
        tracing::warn!(log = log.get(), %error, "objects of a deleted log may be left in the object store");
    }
}

async fn try_mark_deleted(partitions: &Partitions, log: LogId) -> Result<(), IoError> {
    let DataConfig::Dir(data) = &partitions.core.config.data else { return Ok(()) };
    let folder = folder(data);
    if partitions.tier.is_some() {
        file::create_dir_all(&folder).await?;
    } else if !file::exists(&folder).await? {
        return Ok(()); // The server never had an object store, so the log has no objects.
    }
    file::write_small_atomic(folder.join(format!("{log}{ENDING}")), Vec::new()).await
}

/// Removes the directory that an incomplete log deletion left behind. Writes the log's marker file first, because
/// objects of the log may also remain in the object store.
pub(crate) async fn remove_directory(
    partitions: &Partitions,
    log: LogId,
    folder: &Path,
) -> Result<(), IoError> {
    try_mark_deleted(partitions, log).await?;
    file::remove_dir_all(folder).await
}

/// Starts the task that processes the marker files. It runs on shard 0 until the core ends.
pub(crate) fn start(partitions: &Rc<Partitions>) {
    let partitions = Rc::clone(partitions);
    spawn_into(Class::Background, async move { run(&partitions).await }).detach(); // Ends with the core.
}

async fn run(partitions: &Partitions) {
    let (DataConfig::Dir(data), Some(tier)) = (&partitions.core.config.data, &partitions.tier)
    else {
        return;
    };
    let folder = folder(data);
    if let Err(error) = file::create_dir_all(&folder).await {
        tracing::warn!(%error, "cannot create the tier directory: logs deleted while no object store is configured \
             will leave their objects behind");
    }
    let pause = OBJECTS_RETRY_AFTER.min(partitions.core.config.housekeeping.interval);
    let mut work = ObjectCleanup { tier, directory: &folder, empty_since: BTreeMap::new() };
    loop {
        let left = partitions.cleanup_due.listen();
        if work.round().await {
            left.await;
        } else {
            time::sleep(pause).await;
        }
    }
}

/// The state of the task that deletes the objects of deleted logs.
struct ObjectCleanup<'a> {
    tier: &'a Tier,
    directory: &'a Path,
    /// For each log id, the time since which the cleanup has found no objects of that log.
    empty_since: BTreeMap<u64, Monotonic>,
}

impl ObjectCleanup<'_> {
    /// Runs one cleanup pass over all markers. Returns whether no marker remains.
    async fn round(&mut self) -> bool {
        let entries = match file::exists(self.directory).await {
            Ok(false) => return true,
            _ => file::list_dir(self.directory).await.unwrap_or_default(),
        };
        let mut is_done = true;
        for entry in entries {
            let Some(log) = entry.name.strip_suffix(ENDING).and_then(|id| id.parse().ok()) else {
                continue;
            };
            if self.delete_objects(log).await {
                tracing::info!(log, "all objects of a deleted log have been removed");
                // If the marker cannot be removed, the next start just checks the log again and finds no objects.
                file::remove_file(self.directory.join(&entry.name)).await.ok();
                self.empty_since.remove(&log);
            } else {
                is_done = false;
            }
        }
        is_done
    }

    /// Deletes the objects of a log. Returns whether no objects have been found for `OBJECTS_LATE_MAX`, after which no
    /// late upload can arrive.
    async fn delete_objects(&mut self, log: u64) -> bool {
        match self.tier.delete_log(LogId::new(log)).await {
            Ok(0) => {
                let since = *self.empty_since.entry(log).or_insert_with(time::now);
                return time::now().since(since) >= OBJECTS_LATE_MAX;
            }
            Ok(objects) => {
                tracing::info!(log, objects, "removed objects of a deleted log");
            }
            Err(error) => {
                tracing::warn!(log, %error, "cannot remove the objects of a deleted log");
            }
        }
        self.empty_since.remove(&log);
        false
    }
}
