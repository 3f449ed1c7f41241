//! Queues for appends to partitions that currently have no leader.
//!
//! A node failure can leave a thousand partitions without a leader. A client may also have records for other
//! partitions, which must not be delayed. Appends to leaderless partitions therefore wait here, in arrival order for
//! each partition, instead of blocking their connection.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use pyralog_runtime::channel::Event;
use pyralog_runtime::{spawn, time};
use pyralog_wire::message::Append;

use super::{PendingRequest, RequestRoute, busy, dispatch_append};
use crate::limits::LEADER_WAIT;
use crate::partitions::OwnedPartition;
use crate::request::append::DeferredAppend;
use crate::shard::{Phase, Shard};

/// The number of times that the queue polls for a leader within `LEADER_WAIT`. Polling is needed because the queue is
/// not always notified when the node learns of a leader.
const LEADER_RECHECK_COUNT: u32 = 10;

/// The queue of appends that wait for a partition's leader.
#[derive(Debug, Default)]
pub(crate) struct LeaderWaitQueue {
    /// The queued appends, or `None` while no append is waiting.
    appends: RefCell<Option<VecDeque<WaitingAppend>>>,
    leader_elected: Event,
}

#[derive(Debug)]
struct WaitingAppend {
    pending: PendingRequest,
    append: Append,
    payload: Vec<u8>,
}

impl LeaderWaitQueue {
    /// Wakes the queue, because another node now leads the partition or this node has started serving it.
    pub(crate) fn notify_leader_change(&self) {
        self.leader_elected.notify_all();
    }

    fn is_used(&self) -> bool {
        self.appends.borrow().is_some()
    }
}

/// If an append must wait, returns the partition whose queue it must join. An append must wait if the partition has no
/// leader, or if earlier appends are still queued.
pub(super) fn queue(
    shard: &Shard,
    append: &Append,
    location: &RequestRoute,
) -> Option<Rc<OwnedPartition>> {
    let owned = || shard.partitions.get(append.log, append.partition);
    match location {
        RequestRoute::Partition(owned) => owned.waiting.is_used().then(|| Rc::clone(owned)),
        RequestRoute::OtherNode(_) | RequestRoute::Proxy(_) => {
            owned().filter(|owned| owned.waiting.is_used())
        }
        RequestRoute::Deferred(_) => owned(),
        _ => None,
    }
}

/// Queues an append, unless less than half of the core's in-flight budget is free. That half stays reserved for
/// partitions that have a leader.
pub(super) fn wait(
    mut pending: PendingRequest,
    owned: &Rc<OwnedPartition>,
    append: Append,
    payload: &[u8],
) -> Result<(), DeferredAppend> {
    let shard = Rc::clone(pending.shard());
    if shard.in_flight.free() < shard.in_flight.capacity_bytes() / 2 || !pending.hold(payload.len())
    {
        return Err(DeferredAppend { pending, reason: "the partition is changing its leader" });
    }
    let mut appends = owned.waiting.appends.borrow_mut();
    if appends.is_none() {
        spawn(serve(shard, Rc::clone(owned))).detach(); // The task ends when the queue is empty, which always happens because each append has a deadline.
    }
    let payload = payload.to_vec();
    appends.get_or_insert_default().push_back(WaitingAppend { pending, append, payload });
    Ok(())
}

/// Executes the queued appends in order, once the partition has a leader.
async fn serve(shard: Rc<Shard>, owned: Rc<OwnedPartition>) {
    let next = || {
        let mut appends = owned.waiting.appends.borrow_mut();
        let next = appends.as_mut().and_then(VecDeque::pop_front);
        if next.is_none() {
            *appends = None;
        }
        next
    };
    while let Some(WaitingAppend { pending, append, payload }) = next() {
        let deadline = pending.started() + LEADER_WAIT;
        let location = loop {
            let led = owned.waiting.leader_elected.listen();
            let location = shard.leader(append.log, append.partition);
            let is_over = time::now() >= deadline || shard.phase() >= Phase::Draining;
            if is_over || !matches!(location, RequestRoute::Deferred(_)) {
                break location;
            }
            time::timeout(LEADER_WAIT / LEADER_RECHECK_COUNT, led).await.ok(); // Recheck after a timeout too.
        };
        if let Err(refused) = dispatch_append(pending, location, append, &payload) {
            refused.pending.refuse(busy(refused.reason));
        }
    }
}
