//! Fencing for the coordinator. A coordinator's term is one epoch in which this node leads the offsets log, and the
//! coordinator reads, writes and responds only during its term.
//!
//! Without fencing, the Service would forward requests to the next leader. A deposed coordinator could then overwrite
//! newer state with decisions based on its stale cache.

use std::rc::Rc;

use pyralog_log::ids::Epoch;
use pyralog_runtime::time;
use pyralog_wire::message::{Acks, Append, AskCoordinator};
use pyralog_wire::{ErrorCode, ErrorReply, Request};

use crate::cluster::LeaderEpoch;
use crate::limits::{APPEND_WAIT, LEADER_WAIT};
use crate::partitions::OwnedPartition;
use crate::service::local_requests::{ResponseFuture, append_here, submit_request};
use crate::service::{RequestTarget, busy};
use crate::shard::{Phase, Shard};

/// An uninterrupted period during which this core is the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CoordinatorTerm {
    /// The partition of the offsets log.
    pub(super) positions: AskCoordinator,
    /// The epoch in which this node leads the partition, if the partition is replicated.
    epoch: Option<Epoch>,
}

impl CoordinatorTerm {
    pub(super) fn current(shard: &Shard, positions: AskCoordinator) -> Self {
        let owned = shard.partitions.get(positions.log, positions.partition);
        Self {
            positions,
            epoch: owned.and_then(|owned| owned.led_epoch().as_ref().map(LeaderEpoch::epoch)),
        }
    }

    /// Confirms with a quorum that, at the time of this call, no other node had become the coordinator.
    pub(super) async fn confirm(self, shard: &Shard) -> Result<(), ErrorReply> {
        let leading = self.partition(shard)?.led_epoch().as_ref().map(LeaderEpoch::leading);
        match leading {
            Some(leading) if !leading.confirm().await => Err(deposed()),
            _ => Ok(()),
        }
    }

    /// Appends batches to the offsets log, and resolves when they are committed.
    pub(super) async fn append(
        self,
        shard: &Rc<Shard>,
        batches: Vec<u8>,
    ) -> Result<(), ErrorReply> {
        let AskCoordinator { log, partition } = self.positions;
        let append = Append { log, partition, durability: None, acks: Acks::Quorum };
        self.submit_fenced(shard, append.into(), batches).await?.await.map(drop)
    }

    /// Submits a request to the Service. Fails if the request targets the offsets log and the term has ended.
    pub(super) async fn submit_fenced(
        self,
        shard: &Rc<Shard>,
        request: Request,
        payload: Vec<u8>,
    ) -> Result<ResponseFuture, ErrorReply> {
        if !matches!(RequestTarget::of(&request), RequestTarget::Partition(log, _) if log == self.positions.log)
        {
            return Ok(submit_request(shard, request, payload).await);
        }
        let Request::Append(append) = request else {
            self.partition(shard)?;
            return Ok(submit_request(shard, request, payload).await);
        };
        let deadline = time::now() + LEADER_WAIT;
        // Without this lock, a later append could overtake one that is waiting for buffer space.
        let _turn = shard.coordinator.appending.take().await;
        while time::now() < deadline && shard.phase() < Phase::Quiesced {
            let relief = shard.capacity_released();
            if let Some(asked) = append_here(shard, &*self.partition(shard)?, append, &payload) {
                return Ok(asked);
            }
            time::timeout(APPEND_WAIT, relief).await.ok(); // Retry after a timeout too.
        }
        Err(busy("the offsets log cannot accept appends at the moment"))
    }

    fn partition(self, shard: &Shard) -> Result<Rc<OwnedPartition>, ErrorReply> {
        let owned = shard.partitions.get(self.positions.log, self.positions.partition);
        let is_current = Self::current(shard, self.positions) == self;
        owned.filter(|owned| is_current && shard.serves(owned)).ok_or_else(deposed)
    }
}

/// Returns the error for a request whose coordinator was replaced. The request may have taken effect.
pub(super) fn deposed() -> ErrorReply {
    ErrorReply::new(ErrorCode::DeadlineExceeded, "the coordinator has changed: try again")
}
