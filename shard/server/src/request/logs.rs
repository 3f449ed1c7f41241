//! Metadata requests for logs. They are served from this core's copy of the catalog, and partition state comes from the
//! owning cores.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::rc::Rc;

use pyralog_log::ids::{Epoch, LogId, PartitionId};
use pyralog_replication::ids::PartitionKey;
use pyralog_runtime::time;
use pyralog_wire::message::{
    DescribeLog, DescribePartition, FindReplicas, KeyDescription, ListLogs, LogDescription,
    LogPage, LogProperties, LogRoute, LogsMeasured, MeasureLogs, Metadata, PartitionDescription,
    PartitionInfo, PartitionUsage, ReplicaDescription, ReplicasFound, Routes,
};
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use crate::catalog::LogEntry;
use crate::catalog::replies::{unknown_log, unknown_partition};
use crate::limits::{LEADER_LOOK, LEADER_WAIT, PARTITIONS_MEASURED_MAX};
use crate::ownership;
use crate::ownership::shard_number;
use crate::partitions::Partitions;
use crate::service::busy;
use crate::shard::message::{ShardRequest, ShardResponse};
use crate::shard::{CoreContext, Shard};

/// Returns the shard that serves each partition of the requested logs.
pub(super) fn metadata(shard: &Shard, metadata: &Metadata) -> Response {
    let (mut logs, mut unknown) = (Vec::new(), Vec::new());
    let catalog = shard.core.catalog.borrow();
    let directory = shard.core.directory();
    for name in &metadata.names {
        match catalog.by_name(name) {
            Some(entry) => logs.push(match directory {
                Some(directory) => directory.route(entry),
                None => route(entry, shard.core.shards),
            }),
            None => unknown.push(name.clone()),
        }
    }
    let shards = shard.advertised_shard_addresses();
    Response::Metadata(Routes { version: catalog.version(), shards, logs, unknown })
}

/// Returns the shards that hold a replica of a partition, for reads that any replica may serve.
pub(super) fn find_replicas(core: &CoreContext, find: FindReplicas) -> Response {
    let FindReplicas { log, partition } = find;
    let shards = match core.directory() {
        Some(directory) => directory.replicas(log, partition),
        None => vec![shard_number(ownership::owner(log, partition, core.shards))],
    };
    Response::FindReplicas(ReplicasFound { shards })
}

fn route(entry: &LogEntry, shards: usize) -> LogRoute {
    let partitions = (0..entry.config.partitions).map(PartitionId::new);
    LogRoute {
        id: entry.id,
        name: entry.name.clone(),
        config: entry.config,
        shards: partitions
            .map(|partition| shard_number(ownership::owner(entry.id, partition, shards)))
            .collect(),
    }
}

/// Describes a partition of a server that belongs to no cluster, which has its only replica.
pub(super) async fn describe_standalone_partition(
    shard: &Rc<Shard>,
    DescribePartition { name, partition }: &DescribePartition,
) -> Result<Response, ErrorReply> {
    let log = match shard.core.catalog.borrow().by_name(name) {
        Some(entry) if partition.get() < entry.config.partitions => entry.id,
        Some(entry) => return Err(unknown_partition(entry, *partition)),
        None => return Err(unknown_log(name)),
    };
    let replica = describe_replica(shard, PartitionKey { log, partition: *partition }).await?;
    let node = shard.core.identity.node_id;
    Ok(Response::DescribePartition(PartitionDescription {
        log,
        group: 0,
        epoch: Epoch::default(),
        leader: Some(node),
        quorum: 1,
        nodes: vec![node],
        replicas: replica.into_iter().collect(),
    }))
}

/// Describes this node's replica of a partition, if it has one.
pub(crate) async fn describe_replica(
    shard: &Rc<Shard>,
    key: PartitionKey,
) -> Result<Option<ReplicaDescription>, ErrorReply> {
    let cores = shard.call_all_shards(ShardRequest::Replica(key), |it| match it {
        ShardResponse::Replica(replica) => Some(replica),
        _ => None,
    });
    Ok(cores.await?.into_iter().flatten().next())
}

/// Returns the wrapped encryption key of a log.
pub(super) fn describe_key(core: &CoreContext, name: &str) -> Result<Response, ErrorReply> {
    let catalog = core.catalog.borrow();
    let log = catalog.by_name(name).ok_or_else(|| unknown_log(name))?.id;
    Ok(Response::DescribeKey(KeyDescription { log, key: catalog.key(log).cloned() }))
}

/// Returns the properties of a log.
pub(super) fn properties(core: &CoreContext, name: &str) -> Result<Response, ErrorReply> {
    let catalog = core.catalog.borrow();
    let entry = catalog.by_name(name).ok_or_else(|| unknown_log(name))?;
    let (log, properties) = (entry.id, catalog.properties(entry.id).to_vec());
    Ok(Response::DescribeProperties(LogProperties { log, config: entry.config, properties }))
}

/// Returns one page of the list of logs.
pub(super) fn list(core: &CoreContext, list: &ListLogs) -> Response {
    let catalog = core.catalog.borrow();
    let (page, more) = catalog.page(&list.prefix, &list.after, list.limit);
    let logs = page.into_iter().map(|entry| description(entry, Vec::new())).collect();
    Response::ListLogs(LogPage { logs, more })
}

/// Returns a log's configuration and the state of its partitions.
pub(super) async fn describe(
    shard: &Rc<Shard>,
    name: &str,
    is_from_node: bool,
) -> Result<Response, ErrorReply> {
    let entry = shard.core.catalog.borrow().by_name(name).cloned();
    let entry = entry.ok_or_else(|| unknown_log(name))?;
    full_description(shard, &entry, is_from_node).await.map(Response::DescribeLog)
}

/// Describes a log with the state of all its partitions, including those that could not be opened.
///
/// # Errors
/// Returns [`ErrorCode::DeadlineExceeded`] if a core does not reply, or if some partitions have not been created yet or
/// were already deleted. In a cluster, returns `Busy` if a partition has no leader that responds.
async fn full_description(
    shard: &Rc<Shard>,
    entry: &LogEntry,
    is_from_node: bool,
) -> Result<LogDescription, ErrorReply> {
    let description = available_description(shard, entry, is_from_node).await?;
    if is_from_node || description.partitions.len() == entry.config.partitions as usize {
        return Ok(description);
    }
    let name = &entry.name;
    if shard.core.cluster.is_some() {
        return Err(busy(&format!(
            "a partition of log {name} has no leader that responds (see `pyralog partition list {name}`)"
        )));
    }
    // The cores do not all create or remove a log's partitions at the same time.
    let text = format!("log {name} is being created or deleted: try again");
    Err(ErrorReply::new(ErrorCode::DeadlineExceeded, text))
}

/// Describes a log, including only its available partitions. In a cluster, waits for a leader election before it omits
/// a partition.
///
/// # Errors
/// Returns [`ErrorCode::DeadlineExceeded`] if a core does not reply.
pub(crate) async fn available_description(
    shard: &Rc<Shard>,
    entry: &LogEntry,
    is_from_node: bool,
) -> Result<LogDescription, ErrorReply> {
    let give_up = time::now().after(LEADER_WAIT);
    loop {
        let partitions = newest_of_each(collect_partition_infos(shard, entry, is_from_node).await?);
        let is_complete = is_from_node || partitions.len() == entry.config.partitions as usize;
        let may_elect = shard.core.directory().is_some_and(|it| it.view().has_quorum());
        if is_complete || !may_elect || time::now() > give_up {
            return Ok(description(entry, partitions));
        }
        time::sleep(LEADER_LOOK).await;
    }
}

/// Collects the state of those partitions of a log whose owners currently respond.
async fn collect_partition_infos(
    shard: &Rc<Shard>,
    entry: &LogEntry,
    is_from_node: bool,
) -> Result<Vec<PartitionInfo>, ErrorReply> {
    let partitions =
        shard.call_all_shards(ShardRequest::Describe(entry.id), |answer| match answer {
            ShardResponse::Described(partitions) => Some(partitions),
            _ => None,
        });
    let mut partitions = partitions.await?.concat();
    if let Some(cluster) = shard.core.cluster.as_ref().filter(|_| !is_from_node) {
        let describe = DescribeLog { name: entry.name.clone() };
        // Errors are skipped. An error means that a leader has just failed, and another node is taking over.
        let others = cluster.query_leaders(std::slice::from_ref(entry), describe.into()).await;
        for answer in others.into_iter().flatten() {
            if let Response::DescribeLog(theirs) = answer {
                partitions.extend(theirs.partitions);
            }
        }
    }
    Ok(partitions)
}

/// Sorts the reports by partition, and keeps the newest report for each partition. A duplicate comes from a former
/// leader that has not yet learned that it was replaced.
fn newest_of_each(mut reports: Vec<PartitionInfo>) -> Vec<PartitionInfo> {
    reports.sort_by_key(|it| (it.partition, Reverse(it.high)));
    reports.dedup_by_key(|it| it.partition);
    reports
}

fn description(entry: &LogEntry, partitions: Vec<PartitionInfo>) -> LogDescription {
    LogDescription {
        id: entry.id,
        name: entry.name.clone(),
        created: entry.created,
        config: entry.config,
        partitions,
    }
}

/// Returns the state of a log's partitions on this core.
pub(crate) fn describe_local(partitions: &Partitions, log: LogId) -> Vec<PartitionInfo> {
    let owned = partitions.of_log(log).into_iter().filter(|owned| partitions.serves(owned));
    let number = partitions.core.number();
    owned
        .map(|owned| PartitionInfo { shard: number, ..owned.info(partitions.core.index) })
        .collect()
}

/// Returns the size and growth rate of the named logs. If they do not all fit in one response, covers only the first
/// names in the list.
pub(super) async fn measure(
    shard: &Rc<Shard>,
    all: &[String],
    is_from_node: bool,
) -> Result<Response, ErrorReply> {
    let (names, logs) = first_logs(&shard.core, all);
    let partitions =
        shard.call_all_shards(ShardRequest::Usage(logs.clone()), |answer| match answer {
            ShardResponse::Usage(partitions) => Some(partitions),
            _ => None,
        });
    let mut partitions = partitions.await?.concat();
    if let Some(cluster) = shard.core.cluster.as_ref().filter(|_| !is_from_node) {
        let entry = |log: &LogId| shard.core.catalog.borrow().get(*log).cloned();
        let entries: Vec<_> = logs.iter().filter_map(entry).collect();
        let measure = MeasureLogs { names: all.iter().take(names as usize).cloned().collect() };
        // After an error, that leader's partitions are unavailable and are omitted.
        for answer in cluster.query_leaders(&entries, measure.into()).await.into_iter().flatten() {
            if let Response::MeasureLogs(theirs) = answer {
                partitions.extend(theirs.partitions);
            }
        }
    }
    partitions.sort_by_key(|usage| (usage.log, usage.partition));
    partitions.dedup_by_key(|usage| (usage.log, usage.partition));
    Ok(Response::MeasureLogs(LogsMeasured { names, partitions }))
}

/// Returns how many of the leading names fit in one response. Also returns the log ids for those names, skipping logs
/// that do not exist.
fn first_logs(core: &CoreContext, names: &[String]) -> (u32, BTreeSet<LogId>) {
    let catalog = core.catalog.borrow();
    let (mut logs, mut partitions) = (BTreeSet::new(), 0);
    for (taken, name) in (0..).zip(names) {
        let Some(entry) = catalog.by_name(name) else { continue };
        partitions += entry.config.partitions;
        if partitions > PARTITIONS_MEASURED_MAX && !logs.is_empty() {
            return (taken, logs);
        }
        logs.insert(entry.id);
    }
    (u32::try_from(names.len()).unwrap_or(u32::MAX), logs)
}

/// Returns the usage of this core's partitions of the given logs.
pub(crate) async fn measure_local(
    partitions: &Partitions,
    logs: &BTreeSet<LogId>,
) -> Vec<PartitionUsage> {
    let mut usages = Vec::new();
    for owned in partitions.all() {
        if logs.contains(&owned.log()) && partitions.serves(&owned) {
            usages.push(owned.usage().await);
        }
    }
    usages
}

#[cfg(test)]
mod tests {
    use pyralog_log::ids::Offset;
    use pyralog_wire::message::{CompactionInfo, StoreInfo};

    use super::*;

    fn report(partition: u32, high: u64) -> PartitionInfo {
        PartitionInfo {
            partition: PartitionId::new(partition),
            shard: 0,
            failed: false,
            segments: 1,
            low: Offset::ZERO,
            high: Offset::new(high),
            end: Offset::new(high),
            bytes: 0,
            damaged_ranges: 0,
            compaction: CompactionInfo::default(),
            store: StoreInfo::default(),
            tree: None,
        }
    }

    #[test]
    fn a_deposed_leader_does_not_stand_in_for_a_missing_partition() {
        let reports = vec![report(1, 5), report(0, 7), report(1, 9)];
        assert_eq!(newest_of_each(reports), [report(0, 7), report(1, 9)]);
    }
}
