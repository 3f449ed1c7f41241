//! The messages between cores: a closed set of owned values that travel over the lanes of the runtime's mesh.
//!
//! A request that arrives on the wrong core travels as [`Message::Forward`], and its result returns as
//! [`Message::ForwardReply`]. Every other call consists of a [`ShardRequest`] from one core to another and a
//! [`ShardResponse`] with the same call number. A lane preserves order, so the forwarded appends of a connection arrive
//! in the order in which they were sent.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bytes::Bytes;
use pyralog_cluster::change::ChangePart;
use pyralog_cluster::message::{CoreRequest, CoreResponse};
use pyralog_log::ids::{LogId, PartitionId};
use pyralog_log::journal::Incomplete;
use pyralog_log::partition::StorageFault;
use pyralog_log::proof::NodeKey;
use pyralog_replication::ids::PartitionKey;
use pyralog_replication::members::Members;
use pyralog_runtime::net::Accepted;
use pyralog_wire::message::{
    CounterInfo, ListCounters, NodeEndpoints, PartitionInfo, PartitionUsage, ReplicaDescription,
    ReplicaStatus, ShardAddress, ShardStats,
};
use pyralog_wire::{ErrorReply, Request, Response};

use crate::access::quota::Usage;
use crate::catalog::Catalog;
use crate::metrics::ShardSnapshot;
use crate::service::threads::ThreadRequest;

/// A message to a core, from another core or from an outside thread.
#[derive(Debug)]
pub(crate) enum Message {
    /// A request from one of the sender's connections, for the receiver to execute.
    Forward(Forward),
    /// The result of a request that the receiver forwarded.
    ForwardReply(ForwardedReply),
    /// A query that expects a response with the same call number.
    Request {
        /// The call number, which matches a response to its query.
        call: u64,
        /// The query.
        request: Box<ShardRequest>,
    },
    /// The response to a query that the receiver sent.
    Response {
        /// The call number, which matches a response to its query.
        call: u64,
        /// The response.
        response: Box<ShardResponse>,
    },
    /// The HTTP listener's request for the core's metrics.
    Snapshot(SnapshotReply),
    /// A request from a thread, for the receiver to execute.
    Thread(Box<ThreadRequest>),
    /// A thread's cancellation of its request with this number.
    Cancel(u64),
    /// The quota usage on the sender's core, for each user that has a quota.
    QuotaUsage(Vec<(String, Usage)>),
    /// A Redis connection for the receiver to serve.
    RedisClient {
        /// The connection.
        accepted: Accepted,
        /// The number of further cores to try, if the receiver has no room.
        cores_left: usize,
    },
}

/// The channel that returns a snapshot to a thread, which waits for it with a timeout.
#[derive(Debug)]
pub(crate) struct SnapshotReply(pub(crate) tokio::sync::oneshot::Sender<ShardSnapshot>);

/// A request that is forwarded to the core that owns its partition. Forwarding copies the payload. Clients can avoid
/// that copy by connecting to the owning core's own port.
#[derive(Debug)]
pub(crate) struct Forward {
    /// The number by which the forwarding core identifies the request.
    pub(crate) number: u64,
    /// The request.
    pub(crate) request: Request,
    /// The request's payload, such as the batches of an append.
    pub(crate) payload: Vec<u8>,
    /// Whether another node sent the request.
    pub(crate) is_from_node: bool,
}

/// The outcome of a forwarded request.
#[derive(Debug)]
pub(crate) struct ForwardedReply {
    /// The number of the request in [`Forward`].
    pub(crate) number: u64,
    /// The response and its payload, which holds the batches of a fetch and is otherwise empty.
    pub(crate) outcome: Result<(Response, Vec<Bytes>), ErrorReply>,
}

/// A query or command from one core to another.
#[derive(Debug, Clone)]
pub(crate) enum ShardRequest {
    /// Tells the core to install this catalog, bind its listeners and open its partitions.
    Boot(BootInfo),
    /// Tells the core to accept connections, because all cores are ready.
    Serve(AdvertisedAddresses),
    /// Applies the next change to logs and members.
    Apply(Vec<ChangePart>),
    /// Replaces the core's catalog and member list with the cluster's current ones.
    ReplaceCatalog(Catalog, Members),
    /// Passes a request to the receiver's part of the cluster.
    Cluster(CoreRequest),
    /// Reports to shard 0 that a core's partitions have started rejecting appends, with the cause. `None` means that
    /// they accept appends again.
    AppendsRejected(usize, Option<StorageFault>),
    /// Requests the state of the receiver's partitions of a log.
    Describe(LogId),
    /// Requests the replication progress of a log's partitions that the receiver leads.
    Progress(LogId),
    /// Requests a description of the receiver's replica of a partition.
    Replica(PartitionKey),
    /// Requests the usage of the receiver's partitions of these logs.
    Usage(BTreeSet<LogId>),
    /// Requests the counters of the core's Redis connections, or applies an action to some of them.
    RedisClients(pyralog_resp::ClientQuery),
    /// Requests the core's statistics.
    Stats,
    /// Requests a full snapshot of the core's metrics and state.
    Snapshot,
    /// Requests one page of the core's counters. If more counters follow, the page has one entry more than the limit.
    Counters(ListCounters),
    /// Makes the core stop accepting connections and reading requests. It still executes forwarded requests.
    Quiesce,
    /// Tells the core to sync all partitions and complete all requests. No more requests will be forwarded to it.
    Drain,
    /// Tells the core to let its clients read the remaining responses, and then close and end. All responses are
    /// already queued.
    Close,
}

/// The startup information that shard 0 sends to the other shards.
#[derive(Debug, Clone)]
pub(crate) struct BootInfo {
    /// The catalog of logs.
    pub(crate) catalog: Catalog,
    /// The members of the cluster, if the node belongs to one.
    pub(crate) members: Option<Members>,
    /// The partitions that the replay of the journals could not complete.
    pub(crate) incomplete: Incomplete,
    /// The node's signing key.
    pub(crate) key: Box<NodeKey>,
    /// The shared client address, with the port that was actually bound.
    pub(crate) listen: SocketAddr,
    /// The shared address for other nodes, if there is one.
    pub(crate) listen_for_nodes: Option<SocketAddr>,
    /// The shared address for Kafka clients, if there is one.
    pub(crate) listen_for_kafka: Option<SocketAddr>,
    /// The shared address for Redis clients, if there is one.
    pub(crate) listen_for_redis: Option<SocketAddr>,
}

/// The advertised addresses of the node's cores.
#[derive(Debug, Clone, Default)]
pub(crate) struct AdvertisedAddresses {
    /// The addresses for clients, in core order.
    pub(crate) for_clients: Vec<ShardAddress>,
    /// The addresses for other nodes, in core order. Empty if the node does not belong to a cluster.
    pub(crate) for_nodes: Vec<ShardAddress>,
    /// The ports for Kafka clients, in core order. Empty unless each core is a broker.
    pub(crate) for_kafka: Vec<u16>,
    /// The ports for Redis clients, in core order. Empty unless each core has its own Redis port.
    pub(crate) for_redis: Vec<u16>,
    /// The host and port that other nodes connect to first. Empty outside a cluster.
    pub(crate) node_address: String,
    /// The Kafka and Redis addresses that the node publishes to its cluster.
    pub(crate) endpoints: NodeEndpoints,
}

/// The response to a [`ShardRequest`].
#[derive(Debug)]
pub(crate) enum ShardResponse {
    /// The response to [`ShardRequest::Boot`].
    Booted(Result<BootResult, String>),
    /// The response to [`ShardRequest::Apply`], with one sentence for each problem.
    Applied(Vec<String>),
    /// The response to [`ShardRequest::Cluster`].
    Cluster(CoreResponse),
    /// The response to [`ShardRequest::Describe`].
    Described(Vec<PartitionInfo>),
    /// The response to [`ShardRequest::Progress`].
    Progress(Vec<(PartitionId, Vec<ReplicaStatus>)>),
    /// The response to [`ShardRequest::Replica`]. It is `None` from cores that do not own the partition.
    Replica(Option<ReplicaDescription>),
    /// The response to [`ShardRequest::Usage`].
    Usage(Vec<PartitionUsage>),
    /// The response to [`ShardRequest::RedisClients`].
    RedisClients(pyralog_resp::ClientReport),
    /// The response to [`ShardRequest::Stats`].
    Stats(ShardStats),
    /// The response to [`ShardRequest::Snapshot`].
    Snapshot(Box<ShardSnapshot>),
    /// The response to [`ShardRequest::Counters`], sorted by name.
    Counters(Result<Vec<CounterInfo>, ErrorReply>),
    /// The response to all other queries.
    Done,
}

/// The startup result of a core that is ready to accept connections.
#[derive(Debug, Default)]
pub(crate) struct BootResult {
    /// The core's own address for clients.
    pub(crate) address: Option<SocketAddr>,
    /// The core's own address for other nodes.
    pub(crate) address_for_nodes: Option<SocketAddr>,
    /// The core's own port for Kafka clients.
    pub(crate) port_for_kafka: Option<u16>,
    /// The core's own port for Redis clients.
    pub(crate) port_for_redis: Option<u16>,
    /// One line for each partition that did not open cleanly.
    pub(crate) recovery: Vec<String>,
}
