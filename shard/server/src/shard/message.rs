//! What cores say to each other: a closed list of owned messages over the lanes of the runtime's mesh.
//!
//! Requests that landed on the wrong core travel as [`Message::Forward`] and come back as [`Message::Replied`]; all the
//! rest is a [`Question`] that one core asks another and an [`Answer`] under the number of the question. A lane keeps
//! order, so forwarded appends of a connection arrive in the order in which they were sent.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bytes::Bytes;
use pyralog_log::ids::{Epoch, LogId, PartitionId};
use pyralog_log::partition::Fault;
use pyralog_log::partition_file::ObjectsWanted;
use pyralog_log::proof::NodeKey;
use pyralog_log::tier::AgreedObjects;
use pyralog_replication::counters::{Command as CounterChange, Reserved};
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::members::Members;
use pyralog_replication::raft::Lead;
use pyralog_wire::message::{
    CounterInfo, ListCounters, NodeEndpoints, PartitionEpoch, PartitionInfo, PartitionUsage,
    ReplicaDescription, ReplicaStatus, SealedReplica, ShardAddress, ShardStats,
};
use pyralog_wire::{ErrorReply, Request, Response};

use crate::access::quota::Usage;
use crate::catalog::Catalog;
use crate::catalog::changes::part::Part;
use crate::cluster::endpoints::Endpoints;
use crate::cluster::{HealthView, Led};
use crate::links::NodeAddress;
use crate::metrics::ShardSnapshot;
use crate::service::threads::ThreadRequest;

/// A message from one core, or from a thread outside, to a core.
#[derive(Debug)]
pub(crate) enum Message {
    /// Carry out a request of one of my connections.
    Forward(Forward),
    /// The outcome of a request that you forwarded.
    Replied(Replied),
    /// Answer this under this number.
    Ask {
        /// The number.
        call: u64,
        /// What is asked.
        question: Box<Question>,
    },
    /// The answer to your question with this number.
    Answer {
        /// The number.
        call: u64,
        /// The answer.
        answer: Box<Answer>,
    },
    /// From the admin listener: send your numbers.
    Snapshot(SnapshotReply),
    /// Carry out a request of a thread.
    Thread(Box<ThreadRequest>),
    /// The thread wants no answer to its request with this number any more.
    GaveUp(u64),
    /// These users, who have a quota, have used this on my core.
    Used(Vec<(String, Usage)>),
}

/// Where a snapshot goes: to a thread that waits for it with a deadline.
#[derive(Debug)]
pub(crate) struct SnapshotReply(pub(crate) tokio::sync::oneshot::Sender<ShardSnapshot>);

/// A request on its way to the core that owns its partition. The payload is copied for it: connections to the owner's
/// own port avoid that.
#[derive(Debug)]
pub(crate) struct Forward {
    /// Names it to the core that forwards.
    pub(crate) number: u64,
    /// What is asked for.
    pub(crate) request: Request,
    /// What came with it: the batches of an append, for example.
    pub(crate) payload: Vec<u8>,
    /// Whether another node sent it.
    pub(crate) is_from_node: bool,
}

/// The outcome of a forwarded request.
#[derive(Debug)]
pub(crate) struct Replied {
    /// As in [`Forward`].
    pub(crate) number: u64,
    /// What to answer, and its payload: the batches of a fetch, otherwise empty.
    pub(crate) outcome: Result<(Response, Vec<Bytes>), ErrorReply>,
}

/// What one core asks another.
#[derive(Debug, Clone)]
pub(crate) enum Question {
    /// Take this catalog, listen, and open what you own.
    Boot(Boot),
    /// All cores are ready: accept connections.
    Serve(Listening),
    /// Apply the next change of logs and members.
    Apply(Vec<Part>),
    /// These are the logs and members of the cluster now.
    Adopt(Catalog, Members),
    /// These nodes lead partitions now.
    Led(Led),
    /// The replicas of a partition of yours have agreed on what it has in the object store.
    Objects(PartitionKey, AgreedObjects),
    /// For shard 0: have the replicas of a partition that this core leads agree on objects.
    AgreeOnObjects(PartitionKey, ObjectsWanted),
    /// This is the health of the cluster now.
    Health(HealthView),
    /// These are the members of the cluster, and where they listen for nodes.
    Meet(Vec<NodeAddress>),
    /// The client addresses and the health of the members.
    Endpoints(Endpoints),
    /// Have your replicas seal epochs.
    Seal(Vec<PartitionEpoch>),
    /// For shard 0: an epoch that this core leads is established, or over.
    Report {
        /// The partition.
        key: PartitionKey,
        /// The epoch.
        epoch: Epoch,
        /// Whether it is established.
        is_led: bool,
    },
    /// This node issues the numbers of counters now, if one does.
    Issuer(Option<NodeId>),
    /// For shard 0: does this node issue the numbers of counters?
    Lead {
        /// The last term in which it did, and whose counters the core knows.
        known: u64,
    },
    /// For shard 0: what have the nodes agreed on about this counter?
    Reserved(String),
    /// For shard 0: have the nodes agree on this.
    ChangeCounters(CounterChange),
    /// For shard 0: this core's partitions refuse appends from now on, and why; or no more.
    Starved(usize, Option<Fault>),
    /// The state of the partitions of a log that you own.
    Describe(LogId),
    /// How far the replicas are of the partitions of a log that you lead.
    Progress(LogId),
    /// What you have of this partition.
    Replica(PartitionKey),
    /// How much the partitions of these logs hold that you own.
    Measure(BTreeSet<LogId>),
    /// Your numbers.
    Stats,
    /// All that you can say about yourself.
    Snapshot,
    /// Your counters on this page, and one more if there are more.
    Counters(ListCounters),
    /// Accept nothing more and read nothing more; forwarded requests are still carried out.
    Quiesce,
    /// Nothing more is forwarded to you: sync all partitions and answer everything.
    Drain,
    /// All answers are under way: let your clients take theirs, close and end.
    Close,
}

/// What shard 0 tells the others at the start.
#[derive(Debug, Clone)]
pub(crate) struct Boot {
    /// The logs there are.
    pub(crate) catalog: Catalog,
    /// The members of the cluster, if the node belongs to one.
    pub(crate) members: Option<Members>,
    /// What the node signs with.
    pub(crate) key: Box<NodeKey>,
    /// The shared address, with its real port.
    pub(crate) listen: SocketAddr,
    /// The shared address for other nodes, if there is one.
    pub(crate) listen_for_nodes: Option<SocketAddr>,
    /// The shared address for Kafka's clients, if there is one.
    pub(crate) listen_for_kafka: Option<SocketAddr>,
    /// The shared address for Redis' clients, if there is one.
    pub(crate) listen_for_redis: Option<SocketAddr>,
}

/// Where the cores of the node listen, as others are told.
#[derive(Debug, Clone, Default)]
pub(crate) struct Listening {
    /// For clients, in order of index.
    pub(crate) for_clients: Vec<ShardAddress>,
    /// For other nodes, in order of index; none if the node belongs to no cluster.
    pub(crate) for_nodes: Vec<ShardAddress>,
    /// The ports for Kafka's clients, in order of index; none unless each core is a broker.
    pub(crate) for_kafka: Vec<u16>,
    /// The same for Redis' clients.
    pub(crate) for_redis: Vec<u16>,
    /// Host and port that other nodes connect to first; empty without a cluster.
    pub(crate) node_address: String,
    /// The Kafka and Redis addresses that the node publishes to its cluster.
    pub(crate) endpoints: NodeEndpoints,
}

/// The answer to a [`Question`].
#[derive(Debug)]
pub(crate) enum Answer {
    /// To [`Question::Boot`].
    Booted(Result<Booted, String>),
    /// To [`Question::Apply`]: what did not go as it should, one sentence each.
    Applied(Vec<String>),
    /// To [`Question::Seal`], in order.
    Sealed(Vec<Result<SealedReplica, ErrorReply>>),
    /// To [`Question::Describe`].
    Described(Vec<PartitionInfo>),
    /// To [`Question::Progress`].
    Progress(Vec<(PartitionId, Vec<ReplicaStatus>)>),
    /// To [`Question::Replica`]; `None` from the cores that do not own it.
    Replica(Option<ReplicaDescription>),
    /// To [`Question::Measure`].
    Measured(Vec<PartitionUsage>),
    /// To [`Question::Stats`].
    Stats(ShardStats),
    /// To [`Question::Snapshot`].
    Snapshot(Box<ShardSnapshot>),
    /// To [`Question::Counters`], by name.
    Counters(Result<Vec<CounterInfo>, ErrorReply>),
    /// To [`Question::Lead`]: for how long, and all counters if the core does not know them.
    Lead(Result<(Lead, Vec<String>), ErrorReply>),
    /// To [`Question::Reserved`].
    Reserved(Option<Reserved>),
    /// To [`Question::ChangeCounters`].
    Agreed(Result<(), ErrorReply>),
    /// To the rest.
    Done,
}

/// A core that is ready to accept.
#[derive(Debug, Default)]
pub(crate) struct Booted {
    /// The address of its own port.
    pub(crate) address: Option<SocketAddr>,
    /// The address of its own port for other nodes.
    pub(crate) address_for_nodes: Option<SocketAddr>,
    /// Its own port for Kafka's clients.
    pub(crate) port_for_kafka: Option<u16>,
    /// Its own port for Redis' clients.
    pub(crate) port_for_redis: Option<u16>,
    /// One line for each partition that needed more than a clean open.
    pub(crate) recovery: Vec<String>,
}
