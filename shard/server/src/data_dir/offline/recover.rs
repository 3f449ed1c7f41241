//! The recoveries that may lose acknowledged writes, which only an operator starts: of replicas that have lost state,
//! and of a cluster of which one node is left.
//!
//! The recovery of a cluster replays the global Raft group, removes all other nodes from its state, and stores the result as a snapshot
//! with a single voter. It does the same for any Raft groups of copysets. The groups of the partitions recover by
//! themselves at the next start, because their other voters were removed. The partition replicas are not modified.
//! The other nodes count as removed,
//! so if one of them does come back, it stops when it contacts this node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::{Path, PathBuf};

use futures_util::future::LocalBoxFuture;
use pyralog_cluster::restored::{self, ReplicaCount};
use pyralog_cluster::{GlobalState, raft_logs};
use pyralog_log::ids::{Offset, PartitionId};
use pyralog_replication::epochs::Epochs;
use pyralog_replication::evidence::{ReplicaCondition, ReplicaEvidence};
use pyralog_replication::ids::{GroupId, NodeId, PartitionKey};
use pyralog_replication::raft::RaftStore;
use pyralog_runtime::file;
use pyralog_wire::LogStorage;
use pyralog_wire::name::is_internal;

use super::{OfflineError, on_a_core, partition_directory};
use crate::catalog::LogEntry;
use crate::data_dir::{DataDirError, membership};
use crate::partitions::recycle_directory;

/// Whether a recovery changes the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryMode {
    /// Only reports what the recovery would do.
    DryRun,
    /// Accepts the loss. This cannot be undone.
    Force,
}

/// The cluster as the surviving node knew it before the recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryReport {
    /// The names of the other nodes.
    pub removed: Vec<String>,
    /// The logs that are stored in files.
    pub logs: Vec<RecoveredLog>,
    /// The counters, each with the highest value that this node knows to be reserved.
    pub counters: Vec<(String, u64)>,
}

/// A log in a [`RecoveryReport`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredLog {
    /// The name.
    pub name: String,
    /// The log's number of replicas.
    pub replicas: usize,
    /// The directory of each partition's replica on this node, or `None` if only other nodes had a replica.
    pub partitions: Vec<Option<PathBuf>>,
}

/// A replica that has lost state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostReplica {
    /// The name of the log.
    pub log: String,
    /// The partition.
    pub partition: PartitionId,
    /// The replica had all records below this offset, and they were committed.
    pub committed: Offset,
    /// The directory of the replica.
    pub directory: PathBuf,
}

/// Recovers the cluster from the stopped node at `data`.
///
/// # Errors
/// Returns the outer error if the directory cannot be used, and the inner error if its Raft groups cannot be read or
/// written. A failed recovery can be repeated.
pub fn recover(
    data: &Path,
    mode: RecoveryMode,
) -> Result<Result<RecoveryReport, String>, OfflineError> {
    with_raft_log(data, move |store, data, node| Box::pin(recover_groups(store, data, node, mode)))
}

/// Returns the replicas of the stopped node at `data` that have lost state. With [`RecoveryMode::Force`], also accepts
/// the loss, so that each partition continues from its longest replica once all its replicas respond.
///
/// # Errors
/// Like [`recover`].
pub fn recover_replicas(
    data: &Path,
    mode: RecoveryMode,
) -> Result<Result<Vec<LostReplica>, String>, OfflineError> {
    with_raft_log(data, move |store, data, _| {
        Box::pin(async move {
            let catalog = global_state(store)?.catalog;
            let describe = |(key, evidence): (PartitionKey, ReplicaEvidence)| {
                Some(LostReplica {
                    log: catalog.get(key.log)?.name.clone(),
                    partition: key.partition,
                    committed: evidence.committed,
                    directory: partition_directory(data, key.log, key.partition),
                })
            };
            Ok(lost_replicas(store, data, mode).await?.into_iter().filter_map(describe).collect())
        })
    })
}

/// Locks the data directory of a member, and calls `work` with the Raft log of core 0 and the node's id.
fn with_raft_log<T: Send + 'static>(
    data: &Path,
    work: impl for<'a> Fn(&'a RaftStore, &'a Path, NodeId) -> LocalBoxFuture<'a, Result<T, String>>
    + Copy
    + Send
    + Sync
    + 'static,
) -> Result<Result<T, String>, OfflineError> {
    let directory = super::lock_and_complete(data)?;
    if !directory.is_member() {
        return Err(DataDirError::NotMember { path: data.into() }.into());
    }
    if membership::read(data)?.was_removed {
        return Err(DataDirError::Removed { path: data.into() }.into());
    }
    let (data, node) = (data.to_owned(), NodeId::new(directory.identity().node_id));
    on_a_core("recover", move || {
        let data = data.clone();
        async move {
            let store = raft_logs::open(&data, &recycle_directory(&data), 0).await?;
            let result = work(&store, &data, node).await;
            store.close().await;
            result
        }
    })
}

fn global_state(store: &RaftStore) -> Result<GlobalState, String> {
    let snapshot = store.snapshot(GroupId::GLOBAL);
    let mut global =
        snapshot.map(|it| GlobalState::restore(&it.state)).transpose()?.unwrap_or_default();
    for command in store.commands_after_snapshot(GroupId::GLOBAL) {
        global.apply(&command)?;
    }
    Ok(global)
}

/// Returns the lost replicas in the Raft logs of all cores, and accepts their loss if `mode` says so.
async fn lost_replicas(
    first: &RaftStore,
    data: &Path,
    mode: RecoveryMode,
) -> Result<BTreeMap<PartitionKey, ReplicaEvidence>, String> {
    let of_core = async |store: &RaftStore| {
        let mut lost = store.evidence();
        lost.retain(|(_, evidence)| evidence.condition == ReplicaCondition::Lost);
        for (key, _) in lost.iter().filter(|_| mode == RecoveryMode::Force) {
            store.save_evidence(*key, Some(ReplicaEvidence::LOSS_ACCEPTED));
        }
        store.flushed().await.map(|()| lost).map_err(text)
    };
    let mut all = BTreeMap::from_iter(of_core(first).await?);
    for core in raft_logs::other_cores(data).await? {
        let store = raft_logs::open(data, &recycle_directory(data), core).await?;
        let lost = of_core(&store).await;
        store.close().await;
        all.extend(lost?);
    }
    Ok(all)
}

async fn recover_groups(
    store: &RaftStore,
    data: &Path,
    survivor: NodeId,
    mode: RecoveryMode,
) -> Result<RecoveryReport, String> {
    let mut global = global_state(store)?;
    if global.members.get(survivor).is_none() {
        return Err(
            "this node has never received the state of its cluster: restore a backup".to_owned()
        );
    }
    if global.members.is_obelisk(survivor) {
        return Err("an obelisk node stores no records: recover a storage node".to_owned());
    }
    let report = report(&global, data, survivor);
    if mode == RecoveryMode::DryRun {
        return Ok(report);
    }
    // Include all known copysets, because this node may not have received any data for a copyset's Raft group yet.
    let copysets = global.members.copysets().map(|(group, _)| group);
    let groups: BTreeSet<GroupId> = store.groups().into_iter().chain(copysets).collect();
    // The global Raft group is rewritten last, so that a recovery that is interrupted and then repeated produces the
    // same report.
    let is_in_use = global.members.has_copyset_groups();
    for group in groups.into_iter().filter(|group| is_in_use && *group != GroupId::GLOBAL) {
        let snapshot = store.snapshot(group).map(|it| Epochs::restore(&it.state));
        let mut epochs = snapshot.transpose().map_err(text)?.unwrap_or_default();
        for command in store.commands_after_snapshot(group) {
            epochs.apply(&command).map_err(text)?;
        }
        epochs.keep_only(survivor, global.members.desired_replication(group).into_keys());
        store.force_single_member(group, survivor, epochs.save()).await.map_err(text)?;
    }
    lost_replicas(store, data, mode).await?;
    remember_replica_counts(&global, data).await?;
    global.members.keep_only(survivor);
    global.counters.mark_behind();
    store.force_single_member(GroupId::GLOBAL, survivor, global.save()).await.map_err(text)?;
    Ok(report)
}

/// Saves the logs' replica counts, so that the logs regain their replicas when new nodes join. A restore does the same.
async fn remember_replica_counts(global: &GlobalState, data: &Path) -> Result<(), String> {
    let count = |entry: &LogEntry| {
        let place = global.members.placement_of(entry.id).filter(|_| !is_internal(&entry.name))?;
        let replicas = u32::try_from(place.partitions.first()?.order.len()).ok()?;
        (replicas > 1).then_some(ReplicaCount {
            log: entry.id,
            replicas,
            quorum: place.writes,
            applied: 1,
        })
    };
    let counts: Vec<_> = global.catalog.iter().filter_map(count).collect();
    file::write_small_atomic(data.join(restored::FILE), restored::encode(&counts))
        .await
        .map_err(text)
}

fn report(global: &GlobalState, data: &Path, survivor: NodeId) -> RecoveryReport {
    let GlobalState { catalog, members, counters } = global;
    let log = |entry: &LogEntry| {
        let key = |partition| PartitionKey { log: entry.id, partition };
        let folder = |partition| {
            members
                .has_replica(survivor, key(partition))
                .then(|| partition_directory(data, entry.id, partition))
        };
        RecoveredLog {
            name: entry.name.clone(),
            replicas: members.partition(key(PartitionId::ZERO)).map_or(1, |it| it.order.len()),
            partitions: (0..entry.config.partitions).map(PartitionId::new).map(folder).collect(),
        }
    };
    let others = members.all_by_slot().into_iter().filter(|(node, _)| *node != survivor);
    RecoveryReport {
        removed: others.map(|(_, member)| member.info.name.clone()).collect(),
        logs: catalog
            .iter()
            .filter(|it| it.config.storage == LogStorage::Durable)
            .map(log)
            .collect(),
        counters: counters
            .names()
            .filter_map(|name| Some((name.to_owned(), counters.get(name)?.value)))
            .collect(),
    }
}

fn text(error: impl Display) -> String {
    error.to_string()
}
