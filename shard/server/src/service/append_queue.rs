//! Queues for appends that their partition cannot accept yet, because it has no leader or waits for the disk.
//!
//! A node failure can leave a thousand partitions without a leader, and an append from another core or node must not
//! block its lane or link. Such appends therefore wait here, in arrival order for each partition.
//!
//! The wait for a leader has a deadline, because another node may be able to serve the client. The wait for the disk has
//! none: a Kafka producer with `acks=0` never learns of a rejection. Each queued append holds its share of the core's
//! in-flight budget, which bounds the queues and stops the connections from reading further requests.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use pyralog_log::ids::{LogId, PartitionId};
use pyralog_runtime::channel::Event;
use pyralog_runtime::{spawn, time, yield_if_needed};
use pyralog_wire::ErrorCode;
use pyralog_wire::message::Append;

use super::Router;
use super::{IN_FLIGHT_FULL, PendingRequest, RequestRoute, busy, dispatch_append};
use crate::limits::{LEADER_LOOK, LEADER_WAIT};
use crate::request::append::DeferredAppend;
use crate::shard::{Phase, Shard};

/// The number of times that a queue polls its partition within `LEADER_WAIT`. Polling is needed because the queue is
/// not always notified when the node learns of a leader.
const RECHECK_COUNT: u32 = 10;

/// The waiting appends of one core. A partition has a queue only while a task serves that queue.
#[derive(Debug, Default)]
pub(crate) struct AppendQueues(RefCell<BTreeMap<(LogId, PartitionId), AppendQueue>>);

#[derive(Debug)]
struct AppendQueue {
    appends: VecDeque<WaitingAppend>,
    leader_changed: Event,
}

#[derive(Debug)]
struct WaitingAppend {
    pending: PendingRequest,
    append: Append,
    payload: Vec<u8>,
}

impl AppendQueues {
    /// Wakes a queue, because another node now leads its partition or this node has started serving it.
    pub(crate) fn notify_leader_change(&self, log: LogId, partition: PartitionId) {
        if let Some(queue) = self.0.borrow().get(&(log, partition)) {
            queue.leader_changed.notify_all();
        }
    }

    /// Resolves when no append is waiting.
    pub(crate) async fn until_empty(&self) {
        while !self.0.borrow().is_empty() {
            time::sleep(LEADER_LOOK).await;
        }
    }

    /// Drops the waiting appends, to break their reference cycles with the core's state.
    pub(crate) fn clear(&self) {
        self.0.take();
    }

    /// Removes the oldest append of a partition. If there is none, removes the queue.
    fn pop(&self, key: (LogId, PartitionId)) -> Option<WaitingAppend> {
        let mut queues = self.0.borrow_mut();
        let next = queues.get_mut(&key)?.appends.pop_front();
        if next.is_none() {
            queues.remove(&key);
        }
        next
    }
}

/// Submits an append, or queues it if its partition is unavailable or earlier appends are still queued.
pub(super) fn submit(
    pending: PendingRequest,
    append: Append,
    payload: &[u8],
) -> Result<(), DeferredAppend> {
    let (shard, Append { log, partition, .. }) = (pending.shard(), append);
    let route = Router::new(&shard.partitions).leader(log, partition);
    // A native client that has reached a core without a replica finds the leader sooner by itself.
    let awaits_partition = is_unavailable(&route)
        && (pending.is_paced_by_sender() || shard.partitions.get(log, partition).is_some());
    if awaits_partition || shard.partitions.waiting.0.borrow().contains_key(&(log, partition)) {
        enqueue(pending, &route, append, payload)
    } else {
        dispatch_append(pending, route, append, payload)
    }
}

/// Queues an append that a partition of this core has deferred. Any other deferred append fails with `Busy`.
pub(super) fn queue_deferred(deferred: DeferredAppend, append: Append, payload: &[u8]) {
    let route =
        Router::new(&deferred.pending.shard().partitions).leader(append.log, append.partition);
    let queued = match route {
        RequestRoute::Partition(_) => enqueue(deferred.pending, &route, append, payload),
        _ => Err(deferred),
    };
    if let Err(DeferredAppend { pending, reason }) = queued {
        pending.refuse(busy(reason));
    }
}

/// Returns whether the partition has no leader, or is being opened.
fn is_unavailable(route: &RequestRoute) -> bool {
    match route {
        RequestRoute::Deferred(_) => true,
        RequestRoute::Rejected(error) => error.is(ErrorCode::Busy),
        _ => false,
    }
}

/// Queues an append if the core's in-flight budget allows it. Half of the budget stays reserved for partitions that have
/// a leader.
fn enqueue(
    mut pending: PendingRequest,
    route: &RequestRoute,
    append: Append,
    payload: &[u8],
) -> Result<(), DeferredAppend> {
    let (shard, key) = (Rc::clone(pending.shard()), (append.log, append.partition));
    if let RequestRoute::Deferred(reason) = *route
        && shard.budgets.in_flight.free() < shard.budgets.in_flight.capacity_bytes() / 2
    {
        return Err(DeferredAppend { pending, reason });
    }
    if !pending.hold(payload.len()) {
        return Err(DeferredAppend { pending, reason: IN_FLIGHT_FULL });
    }
    let mut queues = shard.partitions.waiting.0.borrow_mut();
    let queue = queues.entry(key).or_insert_with(|| {
        let leader_changed = Event::new();
        spawn(serve(Rc::clone(&shard), key, leader_changed.clone())).detach(); // The task ends when the queue is empty.
        AppendQueue { appends: VecDeque::new(), leader_changed }
    });
    queue.appends.push_back(WaitingAppend { pending, append, payload: payload.to_vec() });
    Ok(())
}

/// Executes the queued appends of a partition in order.
async fn serve(shard: Rc<Shard>, key: (LogId, PartitionId), leader_changed: Event) {
    let recheck = LEADER_WAIT / RECHECK_COUNT;
    // The time at which the partition was last known to wait only for the disk.
    let mut available_at = time::Monotonic::ZERO;
    while let Some(WaitingAppend { mut pending, append, payload }) =
        shard.partitions.waiting.pop(key)
    {
        loop {
            let route = Router::new(&shard.partitions).leader(append.log, append.partition);
            if matches!(route, RequestRoute::Rejected(_)) && shard.partitions.is_opening() {
                available_at = time::now();
            }
            let deadline = pending.started().max(available_at) + LEADER_WAIT;
            let wakeup = if is_unavailable(&route)
                && time::now() < deadline
                && shard.core.phase() < Phase::Draining
            {
                leader_changed.listen()
            } else {
                let is_here = matches!(route, RequestRoute::Partition(_));
                let Err(deferred) = dispatch_append(pending, route, append, &payload) else {
                    break;
                };
                if !is_here {
                    deferred.pending.refuse(busy(deferred.reason));
                    break;
                }
                (pending, available_at) = (deferred.pending, time::now());
                shard.core.capacity_released()
            };
            time::timeout(recheck, wakeup).await.ok(); // Recheck after a timeout too.
        }
        yield_if_needed().await;
    }
}

#[cfg(test)]
mod tests;
