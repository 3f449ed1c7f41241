//! The stable numbers of the request kinds. A response carries the kind of its request.

use core::fmt;

macro_rules! kinds {
    ($($(#[doc = $doc:literal])+ $name:ident = $number:literal,)+) => {
        /// The kind of a request. Numbers are never reused, and gaps separate groups of related kinds.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum Kind { $($(#[doc = $doc])+ $name = $number,)+ }

        impl Kind {
            /// All kinds, in numeric order.
            pub const ALL: &[Kind] = &[$(Kind::$name,)+];

            /// Returns the kind with this number, or `None` if this build does not define it.
            #[must_use]
            pub const fn from_number(number: u16) -> Option<Self> {
                match number { $($number => Some(Self::$name),)+ _ => None }
            }

            /// Returns the name that the documentation uses for this kind, for example `Append`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)+ }
            }
        }
    };
}

kinds! {
    /// Starts the handshake as the first frame of a connection. The response is Welcome.
    Hello = 1,
    /// Checks that the server is alive, and returns its time.
    Ping = 2,
    /// Returns the statistics of the node.
    Stats = 3,
    /// Returns the node's current problems and its named gauges.
    Health = 4,
    /// Performs one step of authentication.
    Login = 5,
    /// Returns the permissions of this connection.
    WhoAmI = 6,
    /// Returns a page of the users, roles and tokens.
    ListAccounts = 7,
    /// Adds, changes or removes a user, role or token.
    ChangeAccount = 8,
    /// Appends the batches of the payload to a partition.
    Append = 16,
    /// Reads batches from a partition. It may wait at the tail for new records.
    Fetch = 17,
    /// Returns the offset for a position or a timestamp.
    FindOffset = 18,
    /// Returns the newest record with a given key.
    FetchKey = 19,
    /// Passes the payload, a Kafka protocol request, to the coordinator of a consumer group.
    AskCoordinator = 20,
    /// Joins a consumer group, commits offsets or leaves the group, and returns the member's partitions.
    GroupHeartbeat = 21,
    /// Reads batches of an encrypted log without decrypting them.
    FetchEncrypted = 22,
    /// Reads one committed batch, even if its transaction is open or was aborted.
    FetchBatch = 23,
    /// Returns the number of active members of a group.
    CountMembers = 24,
    /// Begins, extends, commits or aborts a transaction.
    Transact = 25,
    /// Appends the batches of the payload to a partition as part of a transaction.
    AppendInTransaction = 26,
    /// Returns end offsets for several logs, such that no transaction has records on both sides of the offsets.
    SnapshotOffsets = 27,
    /// Returns the high watermark of a partition, and whether a committed transaction may have records at or after it.
    FindStableOffset = 28,
    /// Appends the batches of the payload only if the partition ends at a given offset.
    AppendIf = 29,
    /// Appends the batches of the payload only if a fence belongs to the current holder of its lease.
    AppendFenced = 30,
    /// Returns the owners of the partitions of the given logs.
    Metadata = 32,
    /// Creates a log.
    CreateLog = 33,
    /// Returns the configuration of a log and the state of its partitions.
    DescribeLog = 34,
    /// Returns a page of the logs, ordered by name.
    ListLogs = 35,
    /// Changes a log's configuration.
    AlterLog = 36,
    /// Deletes a log and its records.
    DeleteLog = 37,
    /// Removes the oldest records of a partition.
    TruncateLog = 38,
    /// Creates a log, using the server's defaults for the settings that the request omits.
    CreateLogWith = 39,
    /// Adds partitions to a log.
    AddPartitions = 40,
    /// Returns the record counts, sizes and append rates of the given logs.
    MeasureLogs = 41,
    /// Returns the shards that can serve reads of a partition when any replica is acceptable.
    FindReplicas = 42,
    /// Returns the server's file that contains a record, for programs on the same host.
    FindFile = 43,
    /// Creates a log that is encrypted at rest.
    CreateEncryptedLog = 44,
    /// Wraps the key of a log with another master key.
    RewrapKey = 45,
    /// Returns the wrapped key of a log, if it has one.
    DescribeKey = 46,
    /// Returns a page of the catalog, for a backup.
    ExportCatalog = 47,
    /// Allocates a range of Scarab ids.
    DealIds = 48,
    /// Creates or alters a log, and replaces its properties.
    ConfigureLog = 52,
    /// Returns the properties of a log.
    DescribeProperties = 53,
    /// Creates a key-value space.
    CreateSpace = 56,
    /// Changes the configuration of a key-value space.
    AlterSpace = 57,
    /// Lists all key-value spaces.
    ListSpaces = 58,
    /// Executes commands on a partition of a key-value space.
    AskSpace = 59,
    /// Creates a key-value space with a given number of replicas.
    CreateReplicatedSpace = 60,
    /// Creates a counter.
    CreateCounter = 64,
    /// Allocates numbers from a counter.
    TakeNumbers = 65,
    /// Returns the configuration and state of a counter.
    DescribeCounter = 66,
    /// Returns a page of the counters, ordered by name.
    ListCounters = 67,
    /// Advances a counter, so that it continues above a given value.
    RaiseCounter = 68,
    /// Acquires, renews, releases, checks or breaks a lease.
    AskLease = 72,
    /// Returns a page of the leases, ordered by name.
    ListLeases = 73,
    /// Returns the newest Merkle tree checkpoint of a partition.
    GetCheckpoint = 80,
    /// Returns a proof that a batch is included in the Merkle tree of a partition.
    ProveRecord = 81,
    /// Returns a proof that one Merkle tree of a partition is a prefix of another.
    ProveConsistency = 82,
    /// Reads nodes of the Merkle tree of a partition.
    ReadTree = 83,
    /// Rereads the closed segments of a partition to detect corruption.
    Scrub = 84,
    /// Erases chosen records of a partition.
    EraseRecords = 85,
    /// Returns the newest erasure of a partition, and whether the records have been removed.
    FindErasure = 86,
    /// Between nodes: delivers a Raft message.
    Consensus = 96,
    // 97 is retired, and must not be reused.
    /// Between nodes: makes replicas reject further records from earlier leaders.
    SealPartitions = 98,
    /// Between nodes: makes a replica follow the sender as its leader.
    FollowLeader = 99,
    /// Between nodes: sends the batches in the payload from a leader to a follower.
    Replicate = 100,
    /// Between nodes: sends the commit point from a leader to a follower.
    CommitRecords = 101,
    // 102 is retired, and must not be reused.
    /// Between nodes: returns the cluster's signing key to a node that has just joined.
    HandOverKey = 103,
    /// Between nodes: sends a partition leader's Merkle tree checkpoint to a replica, which stores it.
    KeepCheckpoint = 104,
    /// Between nodes: reads nodes of a replica's Merkle tree.
    CopyTree = 105,
    /// Between nodes: reads the committed data of a replica, regardless of which node is the leader.
    ReadReplica = 106,
    /// Between nodes: returns the number of replicas that the receiver stores.
    CountReplicas = 107,
    /// Between nodes: delivers messages to the Raft groups of a core's partitions.
    RaftBatch = 108,
    /// Makes a follower pass records on to the next replica of a chain.
    ForwardRecords = 109,
    /// Between nodes: returns the addresses at which Kafka and Redis clients reach the receiver.
    DescribeEndpoints = 110,
    /// Between nodes: makes the receiver forward all further requests on this connection.
    Relay = 111,
    /// Returns the members of the cluster and its Raft groups.
    DescribeCluster = 112,
    /// Returns the locations of a log's replicas.
    ListReplicas = 113,
    /// Changes the number of replicas of a log.
    SetReplicas = 114,
    /// Transfers the leadership of a partition to another replica.
    MoveLeader = 115,
    /// Adds a node to the cluster.
    JoinCluster = 116,
    /// Drains or removes a member.
    ChangeMember = 117,
    /// Creates a new join token for nodes.
    RenewToken = 118,
    /// Returns the state of a partition and of each of its replicas.
    DescribePartition = 119,
    /// Starts moving the replicas of a partition to other nodes.
    MovePartition = 120,
    /// Returns a page of the moves that are in progress, or of a plan.
    ListMoves = 121,
    /// Between nodes: returns the end offset of a replica, for a quorum read.
    ProbeReplica = 122,
    /// Adds an obelisk node, which only issues ids, to the cluster.
    JoinObelisk = 123,
    /// Returns the health of each member, as the responding node sees it.
    DescribeHealth = 124,
    /// Returns the client addresses of the cluster's obelisk nodes.
    FindObelisks = 125,
    /// Returns the placement, the gossiped liveness and the load of each member, and counts of the logs.
    DescribeRing = 126,
    /// Between nodes: delivers a packet of gossip.
    Gossip = 127,
}

impl Kind {
    /// Returns the number that is sent on the wire.
    #[must_use]
    pub const fn number(self) -> u16 {
        self as u16
    }

    /// Returns whether a request of this kind carries a payload. Requests of other kinds must not have one.
    #[must_use]
    pub const fn request_has_payload(self) -> bool {
        matches!(
            self,
            Self::Append
                | Self::AppendIf
                | Self::AppendFenced
                | Self::AppendInTransaction
                | Self::AskCoordinator
                | Self::AskSpace
                | Self::Consensus
                | Self::RaftBatch
                | Self::Replicate
        )
    }

    /// Returns whether a response of this kind carries a payload. Responses of other kinds must not have one.
    #[must_use]
    pub const fn response_has_payload(self) -> bool {
        matches!(
            self,
            Self::Fetch
                | Self::FetchKey
                | Self::FetchEncrypted
                | Self::FetchBatch
                | Self::AskCoordinator
                | Self::AskSpace
                | Self::ReadTree
                | Self::Consensus
                | Self::CopyTree
                | Self::ReadReplica
        )
    }

    /// Returns whether this kind concerns the cluster. A node that is not in a cluster rejects such requests.
    #[must_use]
    pub const fn is_about_cluster(self) -> bool {
        self.number() >= Self::Consensus.number() && !matches!(self, Self::FindObelisks)
    }

    /// Returns whether only cluster nodes may send this kind, on the inter-node port.
    #[must_use]
    pub const fn is_for_nodes(self) -> bool {
        self.is_about_cluster() && self.number() < Self::DescribeCluster.number()
            || matches!(self, Self::ProbeReplica | Self::Gossip)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
