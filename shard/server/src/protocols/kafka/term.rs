//! The fence of a coordinator: it reads, writes and responds only while this node leads the log of positions in one epoch.
//!
//! The Service would forward a request to the next leader. A deposed coordinator could then overwrite newer state with what it
//! decided from its cache.

use std::rc::Rc;

use pyralog_kafka::Broker;
use pyralog_log::ids::Epoch;
use pyralog_runtime::time;
use pyralog_wire::message::{Acks, Append, AskCoordinator};
use pyralog_wire::{ErrorCode, ErrorReply, Request};

use super::Here;
use crate::cluster::Reign;
use crate::limits::{APPEND_WAIT, LEADER_WAIT};
use crate::partitions::Owned;
use crate::service::asking::{Asked, append_here, ask};
use crate::service::{Subject, busy};
use crate::shard::{Phase, Shard};

/// The time during which this core coordinates without interruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Term {
    /// The partition of the log of positions.
    pub(super) positions: AskCoordinator,
    /// The epoch in which this node leads it, if it has replicas.
    epoch: Option<Epoch>,
}

impl Term {
    pub(super) fn current(shard: &Shard, positions: AskCoordinator) -> Self {
        let owned = shard.partitions.get(positions.log, positions.partition);
        Self { positions, epoch: owned.and_then(|owned| owned.reign().as_ref().map(Reign::epoch)) }
    }

    /// Returns a broker whose requests for the log of positions fail after this term.
    pub(super) fn broker(self, shard: &Rc<Shard>) -> Broker {
        Here { term: Some(self), ..Here::server(shard) }.into_broker()
    }

    /// Confirms with a quorum that no other node had taken over when this was called.
    pub(super) async fn confirm(self, shard: &Shard) -> Result<(), ErrorReply> {
        let leading = self.partition(shard)?.reign().as_ref().map(Reign::leading);
        match leading {
            Some(leading) if !leading.confirm().await => Err(deposed()),
            _ => Ok(()),
        }
    }

    /// Appends batches to the log of positions, and resolves when they are committed.
    pub(super) async fn append(
        self,
        shard: &Rc<Shard>,
        batches: Vec<u8>,
    ) -> Result<(), ErrorReply> {
        let AskCoordinator { log, partition } = self.positions;
        let append = Append { log, partition, durability: None, acks: Acks::Quorum };
        self.ask(shard, append.into(), batches).await?.await.map(drop)
    }

    /// Hands a request to the Service, unless it is for the log of positions and the term is over.
    pub(super) async fn ask(
        self,
        shard: &Rc<Shard>,
        request: Request,
        payload: Vec<u8>,
    ) -> Result<Asked, ErrorReply> {
        if !matches!(Subject::of(&request), Subject::Partition(log, _) if log == self.positions.log)
        {
            return Ok(ask(shard, request, payload).await);
        }
        let Request::Append(append) = request else {
            self.partition(shard)?;
            return Ok(ask(shard, request, payload).await);
        };
        let deadline = time::now() + LEADER_WAIT;
        // Without it a later append could overtake one that waits for room.
        let _turn = shard.coordinator.appending.take().await;
        while time::now() < deadline && shard.phase() < Phase::Quiet {
            let relief = shard.relief();
            if let Some(asked) = append_here(shard, &*self.partition(shard)?, append, &payload) {
                return Ok(asked);
            }
            time::timeout(APPEND_WAIT, relief).await.ok(); // Elapsed: retry
        }
        Err(busy("the log of positions takes no appends now"))
    }

    fn partition(self, shard: &Shard) -> Result<Rc<Owned>, ErrorReply> {
        let owned = shard.partitions.get(self.positions.log, self.positions.partition);
        let is_current = Self::current(shard, self.positions) == self;
        owned.filter(|owned| is_current && shard.serves(owned)).ok_or_else(deposed)
    }
}

/// Returns the error for a request whose coordinator was replaced. The request may have taken effect.
pub(super) fn deposed() -> ErrorReply {
    ErrorReply::new(ErrorCode::DeadlineExceeded, "the coordinator has changed: try again")
}
