//! The calls with which the counters of any core reach the global Raft group on core 0.

use std::rc::Rc;

use pyralog_replication::counters::{Command, CounterReservation};
use pyralog_replication::raft::LeaderLease;
use pyralog_wire::{ErrorCode, ErrorReply};

use super::ClusterCore;
use crate::message::{CoreRequest, CoreResponse};
use crate::ownership::CATALOG_SHARD;

/// Returns the error for a request that had no effect because another node issues the numbers.
#[must_use]
pub fn superseded() -> ErrorReply {
    ErrorReply::new(
        ErrorCode::NotOwner,
        "another node of the cluster now issues the counter's numbers",
    )
}

impl ClusterCore {
    /// Returns this node's lease as the issuer of numbers. If the lease's term differs from `known`, also returns the
    /// names of all counters.
    ///
    /// # Errors
    /// Fails if this node does not lead the global Raft group.
    pub async fn issuer_lease(
        self: &Rc<Self>,
        known: u64,
    ) -> Result<(LeaderLease, Vec<String>), ErrorReply> {
        match self.call(CATALOG_SHARD, CoreRequest::GetLease { known }).await {
            Some(CoreResponse::Lease(lease)) => lease,
            _ => Err(superseded()),
        }
    }

    /// Returns the committed reservation of a counter, if the counter exists.
    ///
    /// # Errors
    /// Fails if core 0 does not respond.
    pub async fn reservation(
        self: &Rc<Self>,
        name: &str,
    ) -> Result<Option<CounterReservation>, ErrorReply> {
        match self.call(CATALOG_SHARD, CoreRequest::GetReservation(name.to_owned())).await {
            Some(CoreResponse::Reservation(reserved)) => Ok(reserved),
            _ => Err(superseded()),
        }
    }

    /// Commits a counter change through the global Raft group.
    ///
    /// # Errors
    /// Fails if the change was not committed. The error indicates whether it may still take effect.
    pub async fn change_counters(self: &Rc<Self>, change: Command) -> Result<(), ErrorReply> {
        match self.call(CATALOG_SHARD, CoreRequest::ChangeCounters(change)).await {
            Some(CoreResponse::Outcome(outcome)) => outcome,
            _ => Err(ErrorCode::DeadlineExceeded.into()),
        }
    }
}
