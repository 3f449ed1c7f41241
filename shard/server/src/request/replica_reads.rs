//! The read levels `quorum` and `bounded`, at which any replica serves a read with a guarantee of freshness.
//!
//! Both levels find an offset below which all required records lie, and wait until this replica's high watermark has
//! reached it. The replica requests that offset when a read needs it, so an idle partition still sends nothing.
//!
//! - `quorum` takes the highest **end offset** of R replicas. Their commit points would not do, because only the leader
//!   knows the commit point when it acknowledges a record.
//! - `bounded` reuses the result of the last linearizable query to the leader while that result is young enough.
//!
//! If there is no such offset, or this replica does not reach it soon, the replica queries the leader. That result
//! satisfies both levels. It also resolves an end offset that may never become visible, such as one after an open
//! transaction.

use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use pyralog_log::ids::{Epoch, Offset};
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::quorum::Quorum;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::message::{FetchFrom, FindOffset, ProbeReplica, ReadLevel, ReplicaProbed};
use pyralog_wire::{ErrorCode, ErrorReply, Quorums, Response};

use super::read_level::CATCH_UP_WAIT;
use crate::partitions::OwnedPartition;
use crate::service::local_requests::submit_request;
use crate::service::{PendingRequest, busy};
use crate::shard::{CoreContext, Shard};

/// The time that a read waits for the commit point before it queries the leader. Under load, the leader's next batches
/// bring the commit point within one synced write. An idle leader would send it only after 50 ms.
const COMMIT_WAIT: Duration = Duration::from_millis(5);

/// The timeout of a probe. It exceeds the round trip between any two regions, and is a quarter of the time after which
/// an unresponsive node is skipped.
const PROBE_WAIT: Duration = Duration::from_millis(250);

/// A high watermark that the leader confirmed with its write quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConfirmedWatermark {
    /// The time at which this node sent the query. The leader's response covers everything acknowledged before then.
    requested_at: Monotonic,
    high: Offset,
}

/// Resolves when this replica may serve a read at the level `quorum` or `bounded` that starts at `position`.
///
/// # Errors
/// Fails if the leader is needed and cannot confirm its leadership, or if this replica lags too far.
pub(super) async fn wait_until_fresh(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    level: ReadLevel,
    position: Offset,
) -> Result<(), ErrorReply> {
    let shard = pending.shard();
    if !shard.core.directory().is_some_and(|it| it.is_replicated(owned.log())) {
        return Ok(());
    }
    let known = if let ReadLevel::Bounded { staleness_ms } = level {
        let age = |it: &ConfirmedWatermark| time::now().since(it.requested_at);
        let is_young = |it: &ConfirmedWatermark| age(it) < Duration::from_millis(staleness_ms);
        owned.confirmed.get().filter(is_young).map(|it| it.high)
    } else {
        read_quorum_end(shard, owned).await
    };
    if let Some(known) = known
        && becomes_visible(pending, owned, known.max(position), COMMIT_WAIT).await?
    {
        return Ok(());
    }
    let high = query_leader(shard, owned).await?;
    // Only the leader may report that a position is out of range.
    let wanted = if shard.partitions.serves(owned) { high } else { high.max(position) };
    if becomes_visible(pending, owned, wanted, CATCH_UP_WAIT).await? {
        return Ok(());
    }
    let text = "this replica lacks records that the read level requires: read from the leader";
    Err(ErrorReply::new(ErrorCode::NotOwner, text))
}

/// Waits for up to `wait` until the high watermark has reached `wanted`, and returns whether it has.
async fn becomes_visible(
    pending: &PendingRequest,
    owned: &OwnedPartition,
    wanted: Offset,
    wait: Duration,
) -> Result<bool, ErrorReply> {
    let partition = owned.partition()?;
    if partition.watermarks().high < wanted {
        let last = Offset::new(wanted.get() - 1);
        pending.wait_for(partition.wait_beyond(last, 1), time::now() + wait).await;
    }
    // The read uses the current handle, which is a new one if the replica was reopened during the wait.
    Ok(owned.partition()?.watermarks().high >= wanted)
}

/// Returns the leader's high watermark from a linearizable query, and remembers it for bounded reads.
async fn query_leader(shard: &Rc<Shard>, owned: &OwnedPartition) -> Result<Offset, ErrorReply> {
    let (log, partition, requested_at) = (owned.log(), owned.number(), time::now());
    let find = FindOffset { log, partition, at: FetchFrom::Latest, level: ReadLevel::Linearizable };
    let reply = Box::pin(submit_request(shard, find.into(), Vec::new())).await.await?;
    let Response::FindOffset(found) = reply.response else {
        return Err(ErrorCode::Internal.into());
    };
    let confirmed = ConfirmedWatermark { requested_at, high: found.high };
    owned.confirmed.set(owned.confirmed.get().max(Some(confirmed)));
    Ok(found.high)
}

/// Returns the highest end offset of a read quorum, or `None` if too few replicas respond. While the replicas change,
/// any quorum set can commit a record, so the read needs a read quorum of each set.
async fn read_quorum_end(shard: &Shard, owned: &OwnedPartition) -> Option<Offset> {
    let key = PartitionKey { log: owned.log(), partition: owned.number() };
    let (directory, mut responded) = (&shard.core.member().directory, Vec::new());
    let leadership = directory.leadership(key)?;
    let mut end = probe(&shard.core, owned, leadership.epoch).ok()?.end;
    responded.push(directory.local_node);
    let mut others: Vec<_> = leadership.quorums.iter().flat_map(|it| &it.replicas).collect();
    others.sort_unstable();
    others.dedup();
    others.retain(|node| **node != directory.local_node);
    let call =
        async |node: &NodeId| (*node, probe_remote(shard, *node, key, leadership.epoch).await);
    // The probes are sent when they are first polled, so a read quorum of one replica sends none.
    let mut probes: FuturesUnordered<_> = others.into_iter().map(&call).collect();
    while !leadership.quorums.iter().all(|set| is_read_quorum(&shard.core, key, set, &responded)) {
        if let (node, Some(theirs)) = probes.next().await? {
            responded.push(node);
            end = end.max(theirs);
        }
    }
    Some(end)
}

fn is_read_quorum(core: &CoreContext, key: PartitionKey, set: &Quorum, nodes: &[NodeId]) -> bool {
    let count = |it| u32::try_from(it).expect("a quorum set has at most seven replicas");
    let (replicas, writes) = (count(set.replicas.len()), count(set.writes));
    let reads = Quorums::of_log(replicas, writes, core.catalog.borrow().properties(key.log)).reads;
    count(set.replicas.iter().filter(|node| nodes.contains(node)).count()) >= reads
}

/// Returns the end offset of another node's replica, or `None` if the replica does not respond or [rejects](probe) the
/// probe.
pub(crate) async fn probe_remote(
    shard: &Shard,
    node: NodeId,
    PartitionKey { log, partition }: PartitionKey,
    epoch: Epoch,
) -> Option<Offset> {
    let links = &shard.core.cluster.as_ref().filter(|it| !it.directory.is_unreachable(node))?.links;
    let call = links.call(node, ProbeReplica { log, partition, epoch }.into(), Vec::new());
    // The reason of a failure does not matter, because the caller then relies on other replicas.
    match time::timeout(PROBE_WAIT, call).await.ok()?.ok()?.response {
        Response::ProbeReplica(probed) => Some(probed.end),
        _ => None,
    }
}

/// Returns the end offset of this replica, which is above every record that the replica has acknowledged.
///
/// # Errors
/// Fails if the replica may have lost records, or is not in `epoch`. The next epoch may have other replicas or another
/// write quorum, and a node that is cut off would not learn of that epoch.
pub(super) fn probe(
    core: &CoreContext,
    owned: &OwnedPartition,
    epoch: Epoch,
) -> Result<ReplicaProbed, ErrorReply> {
    let directory = &core.member().directory;
    directory.require_confirmed()?;
    let partition = owned.partition()?;
    let history = partition.history();
    let is_in_epoch = history.epochs.last().is_some_and(|it| it.epoch == epoch)
        && !partition.is_beyond(epoch)
        && !directory.is_cut_off_from(owned.log(), owned.number());
    if is_in_epoch && partition.has_all_acknowledged_records() && !partition.has_failed() {
        return Ok(ReplicaProbed { end: history.end });
    }
    Err(busy("the replica is in another epoch, or may have lost records"))
}
