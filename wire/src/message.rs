//! All requests and responses, and their encoding as frame bodies.
//!
//! The kind in the header determines the struct, so a body has no tag. Layouts are frozen per protocol version and
//! checked by golden files. A new field requires a new kind or a new version. An rkyv archive is read from its end, so
//! an older peer would misread a longer struct. Append and fetch messages have a fixed size and no pointers.

pub mod accounts;
mod check;
pub mod cluster;
pub mod counters;
pub mod data;
pub mod encryption;
pub mod erasure;
pub mod export;
pub mod groups;
pub mod handshake;
pub mod health;
pub mod ids;
mod joining;
pub mod keys;
pub mod leases;
pub mod logs;
pub mod moves;
pub mod node;
pub mod proofs;
pub mod properties;
mod ring;
pub mod scrub;
pub mod spaces;
pub mod transactions;
pub mod usage;
mod version2_field;

pub use accounts::{
    Account, AccountChanged, AccountKind, AccountPage, ChangeAccount, ListAccounts, Login,
    LoginStep, Mechanism, Quota, WhoAmI,
};
pub use cluster::{
    ChangeMember, ClusterDescription, ClusterGroup, ClusterJoined, ClusterMember, ClusterNode,
    CommitRecords, Consensus, ConsensusAnswered, DescribeCluster, DescribePartition, EpochBegan,
    FollowLeader, ForwardRecords, JoinCluster, ListReplicas, LogReplicas, MemberChange,
    MemberHealth, MemberState, MoveLeader, NodeAbilities, PartitionDescription, PartitionEpoch,
    PartitionReplicas, PartitionsSealed, ProbeReplica, RaftBatch, ReadReplica, RecordsCommitted,
    RenewToken, ReplicaDescription, ReplicaPart, ReplicaPosition, ReplicaProbed, ReplicaRead,
    ReplicaStatus, Replicate, SealPartitions, SealedReplica, SetReplicas, TokenRenewed,
};
pub use counters::{
    CounterConfig, CounterInfo, CounterMode, CounterPage, CreateCounter, DescribeCounter,
    ListCounters, NumbersTaken, RaiseCounter, TakeNumbers,
};
pub use data::{
    Append, AppendIf, Appended, AskCoordinator, CoordinatorAnswered, Fetch, FetchBatch, FetchFrom,
    Fetched, FindOffset, OffsetFound, ReadLevel,
};
pub use encryption::{
    CreateEncryptedLog, DescribeKey, FetchEncrypted, KeyDescription, RewrapKey, WrappedKey,
};
pub use erasure::{EraseRecords, ErasureFound, FindErasure, RecordsErased};
pub use export::{CatalogExport, CatalogSection, ExportCatalog, ExportedCounter, ExportedLog};
pub use groups::{
    CountMembers, GroupAssignment, GroupHeartbeat, GroupPosition, MemberCount, MemberIntent,
};
pub use handshake::{ConnectionLimits, Hello, ShardAddress, Welcome};
pub use health::{ClusterHealth, DescribeHealth, MemberCondition, Relay, Relaying};
pub use ids::{DealIds, FindObelisks, IdsDealt, JoinObelisk, ObelisksFound};
pub use keys::{FetchKey, KeyFetched};
pub use leases::{
    AppendFenced, AskLease, Fence, LeaseAction, LeaseAnswered, LeaseInfo, LeasePage, ListLeases,
};
pub use logs::{
    AddPartitions, AlterLog, CompactionInfo, CreateLog, CreateLogWith, DeleteLog, Deleted,
    DescribeLog, FileFound, FindFile, FindReplicas, ListLogs, LogDescription, LogPage, LogRoute,
    Metadata, PartitionInfo, ReplicasFound, Routes, StoreInfo, TreeInfo, TruncateLog, Truncated,
};
pub use moves::{
    CountReplicas, ListMoves, MovePage, MovePartition, MoveSelection, MoveStarted, PartitionMove,
    ReplicasCounted,
};
pub use node::{
    DescribeEndpoints, Gauge, Health, NodeEndpoints, NodeHealth, NodeStats, Ping, Pong, ShardStats,
    Stats,
};
pub use proofs::{
    CheckpointGot, CheckpointKept, CopyTree, GetCheckpoint, HandOverKey, KeepCheckpoint,
    KeyHandedOver, ProveConsistency, ProveRecord, Proven, ReadTree, TreeCopied, TreeRead,
};
pub use properties::{ConfigureLog, DescribeProperties, LogProperties, LogProperty};
pub use ring::{DescribeRing, Gossip, GossipReceived, GossipState, RingDescription, RingMember};
pub use scrub::{DamagedRange, Scrub, Scrubbed};
pub use spaces::{
    AlterSpace, AskSpace, CreateReplicatedSpace, CreateSpace, Eviction, ListSpaces, SpaceAnswered,
    SpaceConfig, SpaceInfo, SpaceList, SpaceStats,
};
pub use transactions::{
    AppendInTransaction, FindStableOffset, LogPartition, OffsetSnapshot, PartitionOffset,
    SnapshotOffsets, StableOffset, Transact, TransactionEpoch, TransactionStep,
};
pub use usage::{LogsMeasured, MeasureLogs, PartitionUsage};

pub use pyralog_formats::durability::Acks;

use crate::access::{MalformedBody, read};
use crate::error::{ErrorBody, ErrorReply};
use crate::frame::{Correlation, EncodeError, FrameSpec, Head, encode};
use crate::kind::Kind;
use crate::rights::Rights;
pub(crate) use version2_field::Version2Field;

macro_rules! messages {
    ($($kind:ident => $request:ident, $response:ident;)+) => {
        /// A request from a client. It is cheap to build, because only requests outside the hot path contain strings or
        /// lists.
        #[derive(Clone, Debug, PartialEq)]
        #[expect(missing_docs, reason = "each variant is the message of the same name")]
        pub enum Request { $($kind($request),)+ }

        /// A successful response from a server. Each variant is named after the kind of its request.
        #[derive(Clone, Debug, PartialEq)]
        #[expect(missing_docs, reason = "each variant is the response to the request kind of the same name")]
        pub enum Response { $($kind($response),)+ }

        impl Request {
            /// Returns the kind of this request.
            #[must_use]
            pub const fn kind(&self) -> Kind {
                match self { $(Self::$kind(_) => Kind::$kind,)+ }
            }

            /// Deserializes a request body in the format of protocol version 1.
            ///
            /// # Errors
            /// Fails if the body is not a valid message of this kind.
            pub fn read(kind: Kind, body: &[u8]) -> Result<Self, MalformedBody> {
                match kind { $(Kind::$kind => read(kind.number(), body).map(Self::$kind),)+ }
            }
        }

        impl Response {
            /// Returns the kind of the request that this response belongs to.
            #[must_use]
            pub const fn kind(&self) -> Kind {
                match self { $(Self::$kind(_) => Kind::$kind,)+ }
            }

            /// Deserializes the body of a successful response.
            ///
            /// # Errors
            /// Fails if the body is not a valid response of this kind.
            pub fn read(kind: Kind, body: &[u8]) -> Result<Self, MalformedBody> {
                match kind { $(Kind::$kind => read(kind.number(), body).map(Self::$kind),)+ }
            }
        }

        /// Appends the frame of a request, without its payload, to `out`.
        ///
        /// The caller must send `payload_len` bytes of payload after the frame.
        ///
        /// # Errors
        /// Fails if the body or the payload exceeds its limit. `out` is then unchanged.
        pub fn encode_request(
            out: &mut Vec<u8>,
            correlation: Correlation,
            request: &Request,
            payload_len: u32,
        ) -> Result<(), EncodeError> {
            let spec = FrameSpec::request(request.kind(), correlation, payload_len);
            let spec = spec.with(request.added());
            match request { $(Request::$kind(body) => encode(out, spec, body),)+ }
        }

        /// Appends the frame of a response, without its payload, to `out`.
        ///
        /// The caller must send `payload_len` bytes of payload after the frame.
        ///
        /// # Errors
        /// Fails if the body or the payload exceeds its limit. `out` is then unchanged.
        pub fn encode_response(
            out: &mut Vec<u8>,
            correlation: Correlation,
            response: &Response,
            payload_len: u32,
        ) -> Result<(), EncodeError> {
            let spec = FrameSpec::response(response.kind(), correlation, payload_len);
            match response { $(Response::$kind(body) => encode(out, spec, body),)+ }
        }

        $(impl From<$request> for Request {
            fn from(message: $request) -> Self { Self::$kind(message) }
        })+
    };
}

messages! {
    Hello => Hello, Welcome;
    Ping => Ping, Pong;
    Stats => Stats, NodeStats;
    Health => Health, NodeHealth;
    Login => Login, LoginStep;
    WhoAmI => WhoAmI, Rights;
    ListAccounts => ListAccounts, AccountPage;
    ChangeAccount => ChangeAccount, AccountChanged;
    Append => Append, Appended;
    Fetch => Fetch, Fetched;
    FindOffset => FindOffset, OffsetFound;
    FetchKey => FetchKey, KeyFetched;
    AskCoordinator => AskCoordinator, CoordinatorAnswered;
    GroupHeartbeat => GroupHeartbeat, GroupAssignment;
    FetchEncrypted => FetchEncrypted, Fetched;
    FetchBatch => FetchBatch, Fetched;
    CountMembers => CountMembers, MemberCount;
    Transact => Transact, TransactionEpoch;
    AppendInTransaction => AppendInTransaction, Appended;
    SnapshotOffsets => SnapshotOffsets, OffsetSnapshot;
    FindStableOffset => FindStableOffset, StableOffset;
    AppendIf => AppendIf, Appended;
    AppendFenced => AppendFenced, Appended;
    Metadata => Metadata, Routes;
    CreateLog => CreateLog, LogDescription;
    DescribeLog => DescribeLog, LogDescription;
    ListLogs => ListLogs, LogPage;
    AlterLog => AlterLog, LogDescription;
    DeleteLog => DeleteLog, Deleted;
    TruncateLog => TruncateLog, Truncated;
    CreateLogWith => CreateLogWith, LogDescription;
    AddPartitions => AddPartitions, LogDescription;
    MeasureLogs => MeasureLogs, LogsMeasured;
    FindReplicas => FindReplicas, ReplicasFound;
    FindFile => FindFile, FileFound;
    CreateEncryptedLog => CreateEncryptedLog, LogDescription;
    RewrapKey => RewrapKey, LogDescription;
    DescribeKey => DescribeKey, KeyDescription;
    ExportCatalog => ExportCatalog, CatalogExport;
    ConfigureLog => ConfigureLog, LogDescription;
    DescribeProperties => DescribeProperties, LogProperties;
    CreateSpace => CreateSpace, LogDescription;
    AlterSpace => AlterSpace, LogDescription;
    ListSpaces => ListSpaces, SpaceList;
    AskSpace => AskSpace, SpaceAnswered;
    CreateReplicatedSpace => CreateReplicatedSpace, LogDescription;
    DealIds => DealIds, IdsDealt;
    CreateCounter => CreateCounter, CounterInfo;
    TakeNumbers => TakeNumbers, NumbersTaken;
    DescribeCounter => DescribeCounter, CounterInfo;
    ListCounters => ListCounters, CounterPage;
    RaiseCounter => RaiseCounter, CounterInfo;
    AskLease => AskLease, LeaseAnswered;
    ListLeases => ListLeases, LeasePage;
    GetCheckpoint => GetCheckpoint, CheckpointGot;
    ProveRecord => ProveRecord, Proven;
    ProveConsistency => ProveConsistency, Proven;
    ReadTree => ReadTree, TreeRead;
    Scrub => Scrub, Scrubbed;
    EraseRecords => EraseRecords, RecordsErased;
    FindErasure => FindErasure, ErasureFound;
    Consensus => Consensus, ConsensusAnswered;
    SealPartitions => SealPartitions, PartitionsSealed;
    FollowLeader => FollowLeader, ReplicaPosition;
    Replicate => Replicate, ReplicaPosition;
    CommitRecords => CommitRecords, RecordsCommitted;
    HandOverKey => HandOverKey, KeyHandedOver;
    KeepCheckpoint => KeepCheckpoint, CheckpointKept;
    CopyTree => CopyTree, TreeCopied;
    ReadReplica => ReadReplica, ReplicaRead;
    CountReplicas => CountReplicas, ReplicasCounted;
    RaftBatch => RaftBatch, ConsensusAnswered;
    ForwardRecords => ForwardRecords, ReplicaPosition;
    DescribeEndpoints => DescribeEndpoints, NodeEndpoints;
    Relay => Relay, Relaying;
    DescribeCluster => DescribeCluster, ClusterDescription;
    ListReplicas => ListReplicas, LogReplicas;
    SetReplicas => SetReplicas, LogReplicas;
    MoveLeader => MoveLeader, LogReplicas;
    JoinCluster => JoinCluster, ClusterJoined;
    ChangeMember => ChangeMember, ClusterDescription;
    RenewToken => RenewToken, TokenRenewed;
    DescribePartition => DescribePartition, PartitionDescription;
    MovePartition => MovePartition, MoveStarted;
    ListMoves => ListMoves, MovePage;
    ProbeReplica => ProbeReplica, ReplicaProbed;
    JoinObelisk => JoinObelisk, ClusterJoined;
    DescribeHealth => DescribeHealth, ClusterHealth;
    FindObelisks => FindObelisks, ObelisksFound;
    DescribeRing => DescribeRing, RingDescription;
    Gossip => Gossip, GossipReceived;
}

/// Appends an error reply to `out`. `kind` is the number of the request's kind, or 0 for a connection error.
///
/// # Errors
/// Never fails for a reply created with [`ErrorReply::new`], which limits the message length.
pub fn encode_error(
    out: &mut Vec<u8>,
    kind: u16,
    correlation: Correlation,
    error: &ErrorReply,
) -> Result<(), EncodeError> {
    encode(out, FrameSpec::error(kind, correlation), &ErrorBody::from(error))
}

/// The content of a response frame.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The request was executed.
    Done(Response),
    /// The request was rejected, or its outcome is unknown. See [`ErrorReply::retry`].
    Refused(ErrorReply),
}

impl Head<'_> {
    /// Validates the body once and returns the request in this frame.
    ///
    /// # Errors
    /// Fails if the kind is unknown or the body is not a valid message of that kind.
    pub fn request(&self) -> Result<Request, ReadError> {
        let kind = self.kind()?;
        let version = self.header.version;
        Request::read_version(version, kind, self.body).map_err(ReadError::Malformed)
    }

    /// Validates the body once and returns the reply in this frame.
    ///
    /// # Errors
    /// Fails if the kind is unknown or the body is not a valid response of that kind.
    pub fn reply(&self) -> Result<Reply, ReadError> {
        if self.header.is_error() {
            let body = read::<ErrorBody>(self.header.kind, self.body);
            return body.map(|body| Reply::Refused(body.into())).map_err(ReadError::Malformed);
        }
        let kind = self.kind()?;
        Response::read(kind, self.body).map(Reply::Done).map_err(ReadError::Malformed)
    }

    fn kind(&self) -> Result<Kind, ReadError> {
        let number = self.header.kind;
        Kind::from_number(number).ok_or(ReadError::UnknownKind { kind: number })
    }
}

/// The reason why a valid frame does not contain a readable message. The connection remains usable.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// This build does not define the frame's kind.
    #[error("this version of the server does not support the request (kind {kind})")]
    UnknownKind {
        /// The number in the header.
        kind: u16,
    },
    /// The body is not a valid message of the frame's kind.
    #[error("{0}")]
    Malformed(#[source] MalformedBody),
}
