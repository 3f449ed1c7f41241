//! Fenced appends, which succeed only while their fence belongs to the holder of a lease.
//!
//! The partition's leader has the lease coordinator check the fence, and then appends. The lease can change hands
//! between these two steps, but a lower fence can never follow a higher one in the partition:
//!
//! - A lock makes the two steps atomic with respect to the other fenced appends of the partition.
//! - Both steps happen in one epoch, so no other leader appends between them.
//!
//! Every fenced record that precedes this append was therefore accepted before this append's check started. If such a
//! record had a higher fence, the check would have failed. The partition stores no fences, so nothing can be lost in a
//! failover, to retention or in a restore.

use std::rc::Rc;

use pyralog_runtime::{spawn, time};
use pyralog_wire::message::{Acks, Append, AppendFenced, AskLease, Fence, LeaseAction};
use pyralog_wire::{ErrorCode, ErrorReply, Retry};

use super::append::submit_to_partition;
use crate::limits::LEADER_WAIT;
use crate::metrics::Counter;
use crate::partitions::{LeaderEpoch, OwnedPartition};
use crate::service::local_requests::submit_request;
use crate::service::{PendingRequest, busy};
use crate::shard::Shard;

const UNCHECKED: &str = "the lease coordinator cannot check the fence now";

/// Executes a fenced append on the core that owns the partition. The response is sent asynchronously.
pub(crate) fn handle(
    pending: PendingRequest,
    owned: Rc<OwnedPartition>,
    request: AppendFenced,
    payload: Vec<u8>,
) {
    let AppendFenced { fence, log, partition, durability, waits_for_all } = request;
    let acks = if waits_for_all { Acks::All } else { Acks::Quorum };
    let append = Append { log, partition, durability, acks };
    let task = async move {
        let shard = Rc::clone(pending.shard());
        let checking = async {
            let turn = owned.fencing.take().await;
            check_fence(&shard, &owned, fence).await.map(|()| turn)
        };
        let _turn = match time::timeout(LEADER_WAIT, Box::pin(checking)).await {
            Ok(Ok(turn)) => turn,
            Ok(Err(error)) => return pending.refuse(error),
            Err(_elapsed) => return pending.refuse(busy(UNCHECKED)),
        };
        if let Err(deferred) = submit_to_partition(pending, &owned, append, None, &payload) {
            deferred.pending.refuse(busy(deferred.reason));
        }
    };
    spawn(task).detach(); // The task owns the request.
}

/// Checks that the fence is current, and that this node has led the partition throughout the check.
async fn check_fence(
    shard: &Rc<Shard>,
    owned: &OwnedPartition,
    Fence { lease, number }: Fence,
) -> Result<(), ErrorReply> {
    let served_epoch = || {
        shard.partitions.serves(owned).then(|| owned.led_epoch().as_ref().map(LeaderEpoch::epoch))
    };
    let epoch = served_epoch();
    let check = AskLease { name: lease, action: LeaseAction::Check { fence: number } };
    match submit_request(shard, check.into(), Vec::new()).await.await {
        Ok(_) if epoch.is_some() && epoch == served_epoch() => Ok(()),
        Ok(_) => Err(busy("the partition is changing its leader")),
        Err(error) if error.retry == Retry::Never => {
            shard.core.metrics.add(Counter::StaleFences, error.is(ErrorCode::LeaseLost).into());
            Err(error)
        }
        // Nothing was appended, so do not pass on an error that reports an unknown outcome.
        Err(_) => Err(busy(UNCHECKED)),
    }
}
