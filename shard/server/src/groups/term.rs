//! Fencing for the coordinator. A coordinator's term is one epoch in which this node leads its home, and the
//! coordinator reads, writes and responds only during its term.
//!
//! Without fencing, the Service would forward requests to the next leader. A deposed coordinator could then overwrite
//! newer state with decisions based on its stale cache.

use std::rc::Rc;

use pyralog_groups::Home;
use pyralog_log::ids::Epoch;
use pyralog_runtime::time;
use pyralog_wire::message::{Acks, Append, AskCoordinator};
use pyralog_wire::{ErrorCode, ErrorReply, Request};

use super::placement::placement;
use crate::limits::APPEND_WAIT;
use crate::partitions::{LeaderEpoch, OwnedPartition};
use crate::service::local_requests::{ResponseFuture, append_here, submit_request};
use crate::service::{RequestTarget, busy};
use crate::shard::{Phase, Shard};

/// An uninterrupted period during which this core is the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CoordinatorTerm {
    /// The coordinator's home. The creation of the coordinators log changes it, and thereby ends the term.
    pub(super) home: Home,
    /// The epoch in which this node leads the partition, if the partition is replicated.
    epoch: Option<Epoch>,
}

impl CoordinatorTerm {
    pub(super) fn current(shard: &Shard, partition: AskCoordinator) -> Result<Self, ErrorReply> {
        let placement =
            placement(&shard.core).ok_or_else(|| busy("the offsets log is being created"))?;
        if partition.log != placement.offsets && placement.homes().all(|home| home != partition) {
            let text = "a coordinator request must be addressed to the offsets log";
            return Err(ErrorReply::new(ErrorCode::InvalidRequest, text));
        }
        let owned = shard.partitions.get(partition.log, partition.partition);
        let epoch = owned.and_then(|owned| owned.led_epoch().as_ref().map(LeaderEpoch::epoch));
        Ok(Self { home: Home { partition, placement }, epoch })
    }

    pub(super) fn is_current(self, shard: &Shard) -> bool {
        Self::current(shard, self.home.partition).is_ok_and(|current| current == self)
    }

    /// Confirms with a quorum that, at the time of this call, no other node had become the coordinator.
    pub(super) async fn confirm(self, shard: &Shard) -> Result<(), ErrorReply> {
        let leading = self.partition(shard)?.led_epoch().as_ref().map(LeaderEpoch::leading);
        match leading {
            Some(leading) if !leading.confirm().await => Err(deposed()),
            _ => Ok(()),
        }
    }

    /// Appends batches to the home, and resolves when they are committed.
    pub(super) async fn append(
        self,
        shard: &Rc<Shard>,
        batches: Vec<u8>,
    ) -> Result<(), ErrorReply> {
        let AskCoordinator { log, partition } = self.home.partition;
        let append = Append { log, partition, durability: None, acks: Acks::Quorum };
        self.submit_fenced(shard, append.into(), batches).await?.await.map(drop)
    }

    /// Submits a request to the Service. Fails if the request targets the home and the term has ended.
    pub(super) async fn submit_fenced(
        self,
        shard: &Rc<Shard>,
        request: Request,
        payload: Vec<u8>,
    ) -> Result<ResponseFuture, ErrorReply> {
        let AskCoordinator { log, partition } = self.home.partition;
        if RequestTarget::of(&request) != RequestTarget::Partition(log, partition) {
            return Ok(submit_request(shard, request, payload).await);
        }
        let Request::Append(append) = request else {
            self.partition(shard)?;
            return Ok(submit_request(shard, request, payload).await);
        };
        // Without this lock, a later append could overtake one that is waiting for buffer space.
        let coordinator = shard.coordinators.at(self.home.partition);
        let _turn = coordinator.appending.take().await;
        while shard.core.phase() < Phase::Quiesced {
            let relief = shard.core.capacity_released();
            if let Some(asked) = append_here(shard, &*self.partition(shard)?, append, &payload) {
                return Ok(asked);
            }
            time::timeout(APPEND_WAIT, relief).await.ok(); // Retry after a timeout too.
        }
        Err(busy("the coordinator's log cannot accept appends at the moment"))
    }

    fn partition(self, shard: &Shard) -> Result<Rc<OwnedPartition>, ErrorReply> {
        let owned = shard.partitions.get(self.home.partition.log, self.home.partition.partition);
        owned
            .filter(|owned| self.is_current(shard) && shard.partitions.serves(owned))
            .ok_or_else(deposed)
    }
}

/// Returns the error for a request whose coordinator was replaced. The request may have taken effect.
pub(super) fn deposed() -> ErrorReply {
    ErrorReply::new(ErrorCode::DeadlineExceeded, "the coordinator has changed: try again")
}
