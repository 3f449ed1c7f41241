//! The stable numbers of the kinds of requests; a response carries the kind of its request.

use core::fmt;

macro_rules! kinds {
    ($($(#[doc = $doc:literal])+ $name:ident = $number:literal,)+) => {
        /// What a request asks for. Numbers are never reused; gaps group related kinds.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum Kind { $($(#[doc = $doc])+ $name = $number,)+ }

        impl Kind {
            /// Every kind, in order of number.
            pub const ALL: &[Kind] = &[$(Kind::$name,)+];

            /// The kind with this number, if this build knows it.
            #[must_use]
            pub const fn from_number(number: u16) -> Option<Self> {
                match number { $($number => Some(Self::$name),)+ _ => None }
            }

            /// The name as the documentation has it, for example `Append`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)+ }
            }
        }
    };
}

kinds! {
    /// First frame of a connection; answered by Welcome.
    Hello = 1,
    /// Is the server alive, and what time has it?
    Ping = 2,
    /// Counters of the node.
    Stats = 3,
    /// What keeps the node from doing all that it should, and named numbers about it.
    Health = 4,
    /// A step of logging in.
    Login = 5,
    /// What may this connection do?
    WhoAmI = 6,
    /// A page of the users, roles and tokens.
    ListAccounts = 7,
    /// Adds, changes or removes one of them.
    ChangeAccount = 8,
    /// Appends the batches of the payload to a partition.
    Append = 16,
    /// Reads batches from a partition; may wait at the tail.
    Fetch = 17,
    /// The offset that a position or time stands for.
    FindOffset = 18,
    /// The newest record with a key.
    FetchKey = 19,
    /// Has the coordinator of a consumer group answer the payload, a request of Kafka's protocol.
    AskCoordinator = 20,
    /// A member of a consumer group joins, commits or leaves, and is told its partitions.
    GroupHeartbeat = 21,
    /// Reads batches of an encrypted log as they are stored.
    FetchEncrypted = 22,
    /// Reads one committed batch, even if its transaction is open or was aborted.
    FetchBatch = 23,
    /// Where the partitions of some logs live.
    Metadata = 32,
    /// Creates a log.
    CreateLog = 33,
    /// A log's configuration and its partitions' state.
    DescribeLog = 34,
    /// A page of the logs, by name.
    ListLogs = 35,
    /// Changes a log's configuration.
    AlterLog = 36,
    /// Deletes a log and its records.
    DeleteLog = 37,
    /// Removes the oldest records of a partition.
    TruncateLog = 38,
    /// Creates a log; what the request leaves out comes from the settings of the server.
    CreateLogWith = 39,
    /// Gives a log more partitions.
    AddPartitions = 40,
    /// Records, bytes and rates of some logs.
    MeasureLogs = 41,
    /// From where a partition can be read if any replica will do.
    FindReplicas = 42,
    /// Which file of the server has a record, for programs on the same machine.
    FindFile = 43,
    /// Creates a log that is encrypted at rest.
    CreateEncryptedLog = 44,
    /// Wraps the key of a log with another master key.
    RewrapKey = 45,
    /// The wrapped key of a log, if it has one.
    DescribeKey = 46,
    /// A page of the catalog, for a backup.
    ExportCatalog = 47,
    /// Takes a run of Scarab ids.
    DealIds = 48,
    /// Creates a key-value space.
    CreateSpace = 56,
    /// Gives a space another configuration.
    AlterSpace = 57,
    /// All spaces.
    ListSpaces = 58,
    /// Has a partition of a space carry commands out.
    AskSpace = 59,
    /// Creates a counter.
    CreateCounter = 64,
    /// Takes numbers from a counter.
    TakeNumbers = 65,
    /// A counter's configuration and state.
    DescribeCounter = 66,
    /// A page of the counters, by name.
    ListCounters = 67,
    /// Makes a counter go on above a value.
    RaiseCounter = 68,
    /// The newest checkpoint of a partition.
    GetCheckpoint = 80,
    /// That a batch is in the tree of a partition.
    ProveRecord = 81,
    /// That one tree of a partition is the beginning of another.
    ProveConsistency = 82,
    /// Nodes of the tree of a partition.
    ReadTree = 83,
    /// Reads the closed segments of a partition again, to find damage.
    Scrub = 84,
    /// From a node: a message of Raft.
    Consensus = 96,
    /// From a node: it lives.
    Beat = 97,
    /// From a node: have replicas take nothing more from earlier leaders.
    SealPartitions = 98,
    /// From a node: have a replica follow it.
    FollowLeader = 99,
    /// From a node: the batches of the payload, for a replica that follows it.
    Replicate = 100,
    /// From a node: what is final, for a replica that follows it.
    CommitRecords = 101,
    /// From a node: what became of epochs that it leads.
    ReportEpochs = 102,
    /// From a node that has just joined: the key that the cluster signs with.
    HandOverKey = 103,
    /// From a node: a checkpoint of a partition that it leads, for a replica to keep.
    KeepCheckpoint = 104,
    /// From a node: nodes of the tree of a replica.
    CopyTree = 105,
    /// From a node: what a replica has that is final, whichever node leads.
    ReadReplica = 106,
    /// From a node: the addresses at which Kafka and Redis clients reach this one.
    DescribeEndpoints = 110,
    /// From a node: pass the following requests of this connection on.
    Relay = 111,
    /// The members of the cluster and its groups.
    DescribeCluster = 112,
    /// Where the replicas of a log are.
    ListReplicas = 113,
    /// Changes how many replicas a log has.
    SetReplicas = 114,
    /// Has another replica lead a partition.
    MoveLeader = 115,
    /// Makes a node a member of the cluster.
    JoinCluster = 116,
    /// Drains or removes a member.
    ChangeMember = 117,
    /// Makes a new token for nodes that join.
    RenewToken = 118,
    /// A partition, and what each node has of it.
    DescribePartition = 119,
    /// The condition of each member, as the node sees it.
    DescribeHealth = 124,
}

impl Kind {
    /// The number on the wire.
    #[must_use]
    pub const fn number(self) -> u16 {
        self as u16
    }

    /// Whether a request of this kind carries a payload. Others must not.
    #[must_use]
    pub const fn request_has_payload(self) -> bool {
        matches!(
            self,
            Self::Append
                | Self::AskCoordinator
                | Self::AskSpace
                | Self::Consensus
                | Self::Replicate
        )
    }

    /// Whether a response of this kind carries a payload. Others must not.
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

    /// Whether it is about the cluster, so that a node without one refuses it.
    #[must_use]
    pub const fn is_about_cluster(self) -> bool {
        self.number() >= Self::Consensus.number()
    }

    /// Whether only nodes of the cluster may ask for it, over their own port.
    #[must_use]
    pub const fn is_for_nodes(self) -> bool {
        self.is_about_cluster() && self.number() < Self::DescribeCluster.number()
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
