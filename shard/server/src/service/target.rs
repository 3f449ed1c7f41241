//! Classifies requests by the object that they act on.

use pyralog_log::ids::{LogId, PartitionId};
use pyralog_wire::Request;
use pyralog_wire::message::{
    Append, AppendFenced, AppendIf, AppendInTransaction, AskCoordinator, AskSpace, CommitRecords,
    CopyTree, CreateCounter, DescribeCounter, EraseRecords, Fetch, FetchBatch, FetchEncrypted,
    FetchKey, FindErasure, FindFile, FindOffset, FindStableOffset, FollowLeader, ForwardRecords,
    GetCheckpoint, KeepCheckpoint, ProbeReplica, ProveConsistency, ProveRecord, RaiseCounter,
    ReadReplica, ReadTree, Replicate, Scrub, TakeNumbers, TruncateLog,
};

use crate::ownership::{self, CATALOG_SHARD};

/// The target of a request, which determines the core that executes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestTarget<'r> {
    /// A partition. Its owning core executes the request.
    Partition(LogId, PartitionId),
    /// A coordinator of groups, transactions or leases. The core that leads its home executes the request.
    Coordinator,
    /// The named counter. Its owning core executes the request.
    Counter(&'r str),
    /// A catalog change. Shard 0 executes it. In a cluster, that is shard 0 of the leader node.
    Catalog,
    /// The cluster. Shard 0 executes the request.
    Cluster,
    /// The Raft groups of the core with this index.
    Core(usize),
    /// The node. Any core can execute the request.
    Node,
}

impl<'r> RequestTarget<'r> {
    pub(crate) fn of(request: &'r Request) -> Self {
        match request {
            Request::Append(Append { log, partition, .. })
            | Request::AppendIf(AppendIf { log, partition, .. })
            | Request::AppendFenced(AppendFenced { log, partition, .. })
            | Request::AppendInTransaction(AppendInTransaction { log, partition, .. })
            | Request::FindStableOffset(FindStableOffset { log, partition })
            | Request::Fetch(Fetch { log, partition, .. })
            | Request::FindOffset(FindOffset { log, partition, .. })
            | Request::FindFile(FindFile { log, partition, .. })
            | Request::AskCoordinator(AskCoordinator { log, partition })
            | Request::AskSpace(AskSpace { log, partition, .. })
            | Request::FetchEncrypted(FetchEncrypted { log, partition, .. })
            | Request::FetchBatch(FetchBatch { log, partition, .. })
            | Request::FetchKey(FetchKey { log, partition, .. })
            | Request::TruncateLog(TruncateLog { log, partition, .. })
            | Request::EraseRecords(EraseRecords { log, partition, .. })
            | Request::FindErasure(FindErasure { log, partition, .. })
            | Request::GetCheckpoint(GetCheckpoint { log, partition })
            | Request::ProveRecord(ProveRecord { log, partition, .. })
            | Request::ProveConsistency(ProveConsistency { log, partition, .. })
            | Request::ReadTree(ReadTree { log, partition, .. })
            | Request::FollowLeader(FollowLeader { log, partition, .. })
            | Request::Replicate(Replicate { log, partition, .. })
            | Request::ForwardRecords(ForwardRecords {
                replicate: Replicate { log, partition, .. },
                ..
            })
            | Request::CommitRecords(CommitRecords { log, partition, .. })
            | Request::KeepCheckpoint(KeepCheckpoint { log, partition, .. })
            | Request::CopyTree(CopyTree { log, partition, .. })
            | Request::ReadReplica(ReadReplica { log, partition, .. })
            | Request::ProbeReplica(ProbeReplica { log, partition, .. })
            | Request::Scrub(Scrub { log, partition }) => Self::Partition(*log, *partition),
            Request::GroupHeartbeat(_)
            | Request::CountMembers(_)
            | Request::Transact(_)
            | Request::AskLease(_)
            | Request::ListLeases(_)
            | Request::SnapshotOffsets(_) => Self::Coordinator,
            Request::CreateCounter(CreateCounter { name, .. })
            | Request::TakeNumbers(TakeNumbers { name, .. })
            | Request::DescribeCounter(DescribeCounter { name })
            | Request::RaiseCounter(RaiseCounter { name, .. }) => Self::Counter(name),
            Request::CreateLog(_)
            | Request::CreateLogWith(_)
            | Request::CreateEncryptedLog(_)
            | Request::RewrapKey(_)
            | Request::CreateSpace(_)
            | Request::CreateReplicatedSpace(_)
            | Request::AlterSpace(_)
            | Request::AlterLog(_)
            | Request::ConfigureLog(_)
            | Request::AddPartitions(_)
            | Request::DeleteLog(_)
            | Request::ExportCatalog(_)
            | Request::ChangeAccount(_) => Self::Catalog,
            Request::RaftBatch(batch) => Self::Core(batch.core.into()),
            Request::Consensus(_)
            | Request::DescribeCluster(_)
            | Request::DescribeHealth(_)
            | Request::DescribeEndpoints(_)
            | Request::ListReplicas(_)
            | Request::DescribePartition(_)
            | Request::SetReplicas(_)
            | Request::MoveLeader(_)
            | Request::MovePartition(_)
            | Request::ListMoves(_)
            | Request::CountReplicas(_)
            | Request::JoinCluster(_)
            | Request::JoinObelisk(_)
            | Request::DescribeRing(_)
            | Request::Gossip(_)
            | Request::ChangeMember(_)
            | Request::RenewToken(_) => Self::Cluster,
            Request::Hello(_)
            | Request::Ping(_)
            | Request::Stats(_)
            | Request::Health(_)
            | Request::Login(_)
            | Request::WhoAmI(_)
            | Request::ListAccounts(_)
            | Request::Metadata(_)
            | Request::DescribeLog(_)
            | Request::DescribeKey(_)
            | Request::DescribeProperties(_)
            | Request::ListLogs(_)
            | Request::ListSpaces(_)
            | Request::MeasureLogs(_)
            | Request::FindReplicas(_)
            | Request::DealIds(_)
            | Request::FindObelisks(_)
            | Request::ListCounters(_)
            | Request::Relay(_)
            | Request::HandOverKey(_)
            | Request::SealPartitions(_) => Self::Node,
        }
    }

    /// Returns which of the `shards` cores executes the request. Returns `None` if any core can execute it, or if the
    /// core must be looked up in the catalog.
    pub(crate) fn owner(self, shards: usize) -> Option<usize> {
        match self {
            Self::Partition(log, partition) => Some(ownership::owner(log, partition, shards)),
            Self::Counter(name) => Some(ownership::counter_owner(name, shards)),
            Self::Core(core) => Some(core % shards),
            Self::Catalog | Self::Cluster => Some(CATALOG_SHARD),
            Self::Node | Self::Coordinator => None,
        }
    }
}
