//! The messages that the cores of a member exchange about their cluster. The server carries them without reading them.

use pyralog_links::NodeAddress;
use pyralog_replication::counters::{Command as CounterChange, CounterReservation};
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::multiraft::{Batch, Proposal};
use pyralog_replication::raft::LeaderLease;
use pyralog_wire::ErrorReply;
use pyralog_wire::message::{PartitionEpoch, SealedReplica};

use crate::HealthView;
use crate::controller::copysets::ImportedPartition;
use crate::directory::LeadershipUpdates;
use crate::endpoints::Endpoints;

/// A query or command from one core to another.
#[derive(Debug, Clone)]
pub enum CoreRequest {
    /// Announces new partition leaders.
    LeadersChanged(LeadershipUpdates),
    /// Delivers messages to the Raft groups of the receiver's partitions.
    RaftBatch(Batch),
    /// Passes a proposal to the coordinator of one of the receiver's partitions.
    Propose(PartitionKey, Proposal),
    /// Tells the core to store the first states of its Raft groups.
    ImportGroups(Vec<ImportedPartition>),
    /// Reports to shard 0 that the sender cannot write its Raft log.
    RaftLogFailed,
    /// Announces the current health of the cluster.
    Health(HealthView),
    /// Announces the cluster's members and their inter-node addresses.
    MembersChanged(Vec<NodeAddress>),
    /// Announces the members' client addresses and health.
    Endpoints(Endpoints),
    /// Tells the core's replicas to seal epochs.
    Seal(Vec<PartitionEpoch>),
    /// Announces which node, if any, now issues counter numbers.
    Issuer(Option<NodeId>),
    /// Asks shard 0 whether this node issues counter numbers.
    GetLease {
        /// The last Raft term in which this node issued counter numbers. The sender has already loaded the counters for
        /// that term.
        known: u64,
    },
    /// Requests the committed reservation of the named counter from shard 0.
    GetReservation(String),
    /// Asks shard 0 to commit a counter change through Raft.
    ChangeCounters(CounterChange),
}

/// The response to a [`CoreRequest`].
#[derive(Debug)]
pub enum CoreResponse {
    /// The response to [`CoreRequest::Propose`] and [`CoreRequest::ChangeCounters`].
    Outcome(Result<(), ErrorReply>),
    /// The response to [`CoreRequest::ImportGroups`]: whether the states are on stable storage.
    Imported(bool),
    /// The response to [`CoreRequest::Seal`], in request order.
    Sealed(Vec<Result<SealedReplica, ErrorReply>>),
    /// The response to `CoreRequest::GetLease`: the leader lease, and all counter names if the requesting core has not
    /// loaded them for this term.
    Lease(Result<(LeaderLease, Vec<String>), ErrorReply>),
    /// The response to a request for a counter reservation.
    Reservation(Option<CounterReservation>),
    /// The response to all other requests.
    Done,
}
