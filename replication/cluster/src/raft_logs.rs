//! The Raft logs of a node's cores, and their redistribution after the number of cores has changed.
//!
//! The file `shards` holds the number of cores that the logs were written for. Redistribution first copies each group to
//! the log of its new owner, and then replaces that file. A crash in between leaves only extra copies, which are harmless
//! because the later state of a group wins.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use pyralog_replication::raft::RaftStore;
use pyralog_runtime::{IoErrorKind, file};

use crate::bootstrap;
use crate::limits::SHARDS_MAX;
use crate::ownership;

const SHARDS_FILE: &str = "shards";
const DIRECTORY_PREFIX: &str = "core-";

fn directory(data: &Path, core: usize) -> PathBuf {
    let folder = bootstrap::raft_directory(data);
    if core == 0 { folder } else { folder.join(format!("{DIRECTORY_PREFIX}{core}")) }
}

/// Opens the Raft log of a core, or creates an empty one.
///
/// # Errors
/// Fails if the log cannot be read or created.
pub async fn open(data: &Path, recycle: &Path, core: usize) -> Result<RaftStore, String> {
    RaftStore::open(&directory(data, core), recycle).await.map_err(text)
}

/// Returns the cores above 0 that have a Raft log.
///
/// # Errors
/// Fails if the directory cannot be read.
pub async fn other_cores(data: &Path) -> Result<Vec<usize>, String> {
    let core = |name: &str| name.strip_prefix(DIRECTORY_PREFIX)?.parse().ok();
    let found = file::list_dir(directory(data, 0)).await.map_err(text)?;
    Ok(found.iter().filter_map(|entry| core(&entry.name)).collect())
}

/// Makes sure that each of the `shards` cores finds all its groups in its own log. `first` is the log of core 0, and
/// the other logs must not be open.
pub(super) async fn distribute(
    data: &Path,
    recycle: &Path,
    first: &RaftStore,
    shards: usize,
) -> Result<(), String> {
    let path = directory(data, 0).join(SHARDS_FILE);
    let before = match file::read_small(&path, 16).await {
        Err(error) if error.kind() == IoErrorKind::NotFound => None,
        read => Some(parse(&read.map_err(text)?).ok_or_else(|| votes_lost(&path))?),
    };
    for core in 1..before.unwrap_or(1) {
        if !file::exists(directory(data, core)).await.map_err(text)? {
            return Err(votes_lost(&directory(data, core)));
        }
    }
    let found = other_cores(data).await?;
    if before != Some(shards) {
        // Without the file, any log that exists may hold groups.
        let old = before.unwrap_or_else(|| found.iter().max().map_or(1, |last| last + 1));
        let mut stores = vec![first.clone()];
        let copying = async {
            for core in 1..old.max(shards) {
                stores.push(open(data, recycle, core).await?);
            }
            copy_to_owners(&stores, shards).await.map_err(text)
        };
        let copied = copying.await;
        for store in &stores[1..] {
            store.close().await;
        }
        copied?;
        file::write_small_atomic(&path, format!("{shards}\n").into_bytes()).await.map_err(text)?;
    }
    for core in found.into_iter().filter(|core| *core >= shards) {
        // A directory that has lost only some of its files must never be opened again.
        let deleted = directory(data, 0).join("deleted");
        file::remove_dir_all(&deleted).await.ok(); // It exists only if a crash interrupted a removal.
        file::rename(directory(data, core), &deleted).await.map_err(text)?;
        file::sync_dir(directory(data, 0)).await.map_err(text)?;
        file::remove_dir_all(&deleted).await.map_err(text)?;
    }
    Ok(())
}

async fn copy_to_owners(stores: &[RaftStore], shards: usize) -> std::io::Result<()> {
    for (core, store) in stores.iter().enumerate() {
        for (key, state) in store.partitions() {
            let owner = ownership::owner(key.log, key.partition, shards);
            if owner != core {
                stores[owner].save_partition(key, Some(state))?;
            }
        }
        for (key, evidence) in store.evidence() {
            let owner = ownership::owner(key.log, key.partition, shards);
            if owner != core {
                stores[owner].save_evidence(key, Some(evidence));
            }
        }
    }
    for store in stores {
        store.flushed().await?;
    }
    Ok(())
}

fn parse(bytes: &[u8]) -> Option<usize> {
    let number = str::from_utf8(bytes).ok()?.strip_suffix('\n')?.parse().ok()?;
    (1..=SHARDS_MAX).contains(&number).then_some(number)
}

/// Returns the message for a node whose Raft state at `path` is missing.
#[must_use]
pub fn votes_lost(path: &Path) -> String {
    format!(
        "{} is missing, and with it the node's Raft votes: restore it, or remove this \
         node (`pyralog cluster remove` on another node) and join with an empty directory",
        path.display()
    )
}

fn text(error: impl Display) -> String {
    error.to_string()
}
