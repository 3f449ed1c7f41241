//! The interface that the server implements for its cluster. This crate reaches the server in no other way.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use futures_util::future::LocalBoxFuture;
use pyralog_catalog::{Applied, Catalog};
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::members::Members;
use pyralog_runtime::lifecycle::Lifecycle;
use pyralog_wire::message::{
    NodeEndpoints, NodeStats, PartitionEpoch, ReplicaDescription, ReplicaStatus, SealedReplica,
    ShardAddress,
};
use pyralog_wire::{ErrorReply, Request, Response};

use crate::change::ChangePart;
use crate::message::{CoreRequest, CoreResponse};

/// The result of a call that can fail with a protocol error.
pub type Reply<'a, T> = LocalBoxFuture<'a, Result<T, ErrorReply>>;

/// Another core's response, or `None` if that core has ended.
pub type ResponseFromCore = LocalBoxFuture<'static, Option<CoreResponse>>;

/// The state that a core shares with its [`ClusterCore`](crate::ClusterCore).
#[derive(Debug)]
pub struct CoreState {
    /// The number of cores of the node.
    pub shards: usize,
    /// The phase of the core.
    pub lifecycle: Rc<Lifecycle>,
    /// The core's copy of the catalog. This crate only reads it.
    pub catalog: Rc<RefCell<Catalog>>,
    /// The server on the core.
    pub server: Weak<dyn CoreServer>,
}

/// The server on one core.
pub trait CoreServer {
    /// Reports a change that the core's directory already shows.
    fn notify(&self, event: ClusterEvent);

    /// Seals epochs on the core's replicas. Returns the results in request order.
    fn seal(
        &self,
        partitions: Vec<PartitionEpoch>,
    ) -> LocalBoxFuture<'_, Vec<Result<SealedReplica, ErrorReply>>>;

    /// Records which node issues counter numbers. If that is not this node, resolves when the core has released its
    /// reservations.
    fn set_issuer(&self, node: Option<NodeId>) -> LocalBoxFuture<'_, ()>;

    /// Sends a request to another core at once. It arrives after all earlier ones, even if the result is dropped.
    fn post(&self, to: usize, request: CoreRequest) -> ResponseFromCore;

    /// Sends a request to another core, and waits for a limited time.
    fn call(&self, to: usize, request: CoreRequest) -> LocalBoxFuture<'_, Option<CoreResponse>>;

    /// Returns whether posted requests are waiting for room in a lane.
    fn has_full_lane(&self) -> bool;
}

/// A change in the cluster that concerns the partitions or the clients of a core.
#[derive(Debug)]
pub enum ClusterEvent {
    /// A partition, which any core may own, has a new epoch or was deleted.
    LeaderChanged(PartitionKey),
    /// The replicas of one of the core's partitions have committed its list of objects.
    ObjectsChanged {
        /// The partition.
        key: PartitionKey,
        /// Whether this is the first list that the core sees, and is not empty.
        is_first: bool,
    },
    /// The health of the members has changed.
    HealthChanged {
        /// The nodes that respond again, or have restarted.
        returned: Vec<NodeId>,
        /// Whether this node is on standby, or has just left it.
        concerns_standby: bool,
    },
    /// The addresses or the health of the members have changed, so an unresponsive replica may be back.
    MembersChanged,
    /// This node has lost contact with a majority of the members.
    Isolated,
}

/// The server as a whole, as the [`Controller`](crate::Controller) on core 0 uses it. A query fails if a core does not
/// respond.
pub trait NodeServer {
    /// Applies the next committed change on all cores. Returns the effect of its last catalog command.
    fn apply(&self, parts: Vec<ChangePart>) -> Reply<'_, Option<Applied>>;

    /// Replaces the catalog and the members on all cores.
    fn restore(&self, catalog: Catalog, members: Members) -> LocalBoxFuture<'_, ()>;

    /// Executes a request as if an operator had sent it.
    fn submit(&self, request: Request) -> Reply<'_, Response>;

    /// Returns the progress of the replicas for each partition of a log that this node leads.
    fn progress(&self, log: LogId) -> Reply<'_, Vec<(PartitionId, Vec<ReplicaStatus>)>>;

    /// Describes this node's replica of a partition, if it has one.
    fn describe_replica(&self, key: PartitionKey) -> Reply<'_, Option<ReplicaDescription>>;

    /// Returns the statistics of all cores.
    fn stats(&self) -> Reply<'_, NodeStats>;

    /// Returns the state that other nodes must take over before they replace this one.
    fn inventory(&self) -> Reply<'_, NodeInventory>;

    /// Returns the addresses that the node advertises.
    fn addresses(&self) -> NodeAddresses;

    /// Returns whether partitions reject appends for lack of space, or the disk is nearly full.
    fn is_disk_full(&self) -> LocalBoxFuture<'_, bool>;

    /// Returns the reason why the node's lease on its id slots does not allow it to issue ids now.
    fn id_lease_problem(&self) -> Option<String>;
}

/// The partitions and ids of all cores.
#[derive(Debug)]
pub struct NodeInventory {
    /// The log of each open partition.
    pub partitions: Vec<LogId>,
    /// Whether every core can issue ids.
    pub issues_ids: bool,
    /// A time in milliseconds since 1970 that is later than the timestamp in every id that the node has issued.
    pub ids_mark_unix_ms: u64,
}

/// The advertised addresses of a node.
#[derive(Debug)]
pub struct NodeAddresses {
    /// The host and port that other nodes connect to first.
    pub for_nodes: String,
    /// The addresses for native clients, in core order.
    pub for_clients: Vec<ShardAddress>,
    /// The addresses for Kafka and Redis clients.
    pub endpoints: NodeEndpoints,
}
