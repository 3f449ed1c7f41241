//! The permission that each request requires. A new kind of request does not compile until it is listed here.
//!
//! A denial does not reveal whether an object exists. A name is authorized before it is looked up. If an account has no
//! permission on a log, using that log's id gives the same error as using an id that was never allocated.

use pyralog_groups::{is_coordinator_session, producer_id};
use pyralog_log::batch::{Decoder, Items};
use pyralog_log::ids::LogId;
use pyralog_wire::message::{
    AccountKind, AddPartitions, AlterLog, AlterSpace, Append, AppendFenced, AppendIf,
    AppendInTransaction, CatalogSection, ChangeAccount, ConfigureLog, CreateEncryptedLog,
    CreateLog, CreateLogWith, CreateSpace, DeleteLog, DescribeKey, DescribeLog, DescribePartition,
    DescribeProperties, EraseRecords, FetchBatch, FetchEncrypted, FindErasure, FindFile,
    FindOffset, FindReplicas, FindStableOffset, GetCheckpoint, LeaseAction, ListReplicas,
    MeasureLogs, Metadata, ProveConsistency, ProveRecord, ReadTree, Scrub, SetReplicas,
    TruncateLog,
};
use pyralog_wire::name::{AUDIT_LOG, COORDINATORS_LOG, POSITIONS_LOG, has_offsets, user_of};
use pyralog_wire::positions::PositionKey;
use pyralog_wire::rights::Permission::{Admin, Manage, Read, Write};
use pyralog_wire::rights::{Rights, Scope};
use pyralog_wire::{ErrorCode, ErrorReply, Request};

use super::Principal;
use crate::catalog::replies::unknown_id;
use crate::service::busy;
use crate::shard::{CoreContext, Shard};

type Allowed = Result<(), ErrorReply>;

/// Checks that an account with these rights may send this request.
pub(super) fn check(
    shard: &Shard,
    visitor: &Principal,
    rights: &Rights,
    request: &Request,
    payload: &[u8],
) -> Allowed {
    match request {
        Request::Append(Append { log, .. })
        | Request::AppendIf(AppendIf { log, .. })
        | Request::AppendFenced(AppendFenced { log, .. })
            if let Some(what) = written_by_server(&shard.core, *log) =>
        {
            Err(ErrorReply::new(ErrorCode::Denied, format!("only the server writes to {what}")))
        }
        Request::Append(Append { log, .. })
        | Request::AppendIf(AppendIf { log, .. })
        | Request::AppendFenced(AppendFenced { log, .. })
        | Request::TruncateLog(TruncateLog { log, .. })
            if shard.core.catalog.borrow().space(*log).is_some() =>
        {
            PermissionChecker { shard, rights }.by_id(*log, |name| {
                let text =
                    format!("{name} is a key-value space: only the server can change its log");
                Err(ErrorReply::new(ErrorCode::Denied, text))
            })
        }
        Request::Append(Append { log, .. })
        | Request::AppendInTransaction(AppendInTransaction { log, .. })
        | Request::AppendFenced(AppendFenced { log, .. })
        | Request::TruncateLog(TruncateLog { log, .. })
            if bypasses_database(&shard.core, *log, request) =>
        {
            PermissionChecker { shard, rights }.by_id(*log, |name| {
                let text = format!("{name} is the log of a database: change it with SQL");
                Err(ErrorReply::new(ErrorCode::Denied, text))
            })
        }
        Request::ChangeAccount(_) if rights.account.is_empty() && !visitor.is_local() => {
            let text =
                "the first account must be created on the server's own host: run the command there";
            Err(ErrorReply::new(ErrorCode::Denied, text))
        }
        _ if rights.are_unlimited() => Ok(()),
        // Reserved producer sessions require admin rights. The Kafka listener is exempt, because it derives the
        // producer session from the account.
        Request::Append(_) | Request::AppendIf(_) | Request::AppendFenced(_)
            if visitor.protocol != "kafka"
                && Items::new(payload)
                    .batches()
                    .flatten()
                    .any(|it| producer_id::is_reserved(it.header())) =>
        {
            rights.require(Admin, Scope::Server, "")
        }
        _ => PermissionChecker { shard, rights }.check(request, payload),
    }
}

/// Checks that the account may still read a log that it was allowed to read when its request was admitted. The error
/// names the log even if the account has no permission left on it, because the account already knows the log.
pub(super) fn recheck_read_permission(core: &CoreContext, rights: &Rights, log: LogId) -> Allowed {
    if rights.are_unlimited() {
        return Ok(());
    }
    match &*core.catalog.borrow().get(log).ok_or_else(|| unknown_id(log))?.name {
        name if has_offsets(name) => Ok(()),
        name => rights.require(Read, Scope::Log, name),
    }
}

/// Returns the name in the scope `counter` whose grants apply to a lease. Leases have no scope of their own, because
/// released clients and nodes could not decode a grant with a new scope.
pub(super) fn lease_resource(lease: &str) -> String {
    format!("lease.{lease}")
}

/// Returns the description of a log to which no client may append.
fn written_by_server(core: &CoreContext, log: LogId) -> Option<&'static str> {
    match &*core.catalog.borrow().get(log)?.name {
        AUDIT_LOG => Some("the audit log"),
        COORDINATORS_LOG => Some("the log of the coordinators"),
        _ => None,
    }
}

/// Returns whether a request changes the log of a database and is not part of a commit. Commits are conditional
/// appends, or transactions with the id `db.NAME`. Compaction would let any other record replace a row.
fn bypasses_database(core: &CoreContext, log: LogId, request: &Request) -> bool {
    core.catalog.borrow().get(log).is_some_and(|entry| {
        entry.config.compaction.is_on
            && entry.name.starts_with("_db.")
            && !matches!(request, Request::AppendInTransaction(it) if it.id == entry.name[1..])
    })
}

/// The permission checks for an account with limited rights.
struct PermissionChecker<'a> {
    shard: &'a Shard,
    rights: &'a Rights,
}

impl PermissionChecker<'_> {
    #[expect(clippy::too_many_lines, reason = "one table")]
    fn check(&self, request: &Request, payload: &[u8]) -> Allowed {
        let rights = self.rights;
        let on_log = |permission| move |name: &str| rights.require(permission, Scope::Log, name);
        let on_server = |permission| rights.require(permission, Scope::Server, "");
        match request {
            // Listings need no permission, because they show only the entries on which the account has some permission.
            Request::Hello(_)
            | Request::Ping(_)
            | Request::Login(_)
            | Request::WhoAmI(_)
            | Request::ListAccounts(_)
            | Request::ListLogs(_)
            | Request::ListSpaces(_)
            | Request::ListCounters(_)
            | Request::ListLeases(_)
            | Request::DealIds(_)
            | Request::FindObelisks(_)
            | Request::JoinObelisk(_)
            | Request::JoinCluster(_) => Ok(()),

            Request::Metadata(Metadata { names }) | Request::MeasureLogs(MeasureLogs { names }) => {
                names.iter().try_for_each(|name| self.check_log_visible(name))
            }
            Request::DescribeLog(DescribeLog { name })
            | Request::DescribeKey(DescribeKey { name })
            | Request::DescribeProperties(DescribeProperties { name })
            | Request::ListReplicas(ListReplicas { name })
            | Request::DescribePartition(DescribePartition { name, .. }) => {
                self.check_log_visible(name)
            }
            Request::FindOffset(FindOffset { log, .. })
            | Request::FindStableOffset(FindStableOffset { log, .. })
            | Request::FindErasure(FindErasure { log, .. })
            | Request::FindReplicas(FindReplicas { log, .. })
            | Request::GetCheckpoint(GetCheckpoint { log, .. })
            | Request::ProveRecord(ProveRecord { log, .. })
            | Request::ProveConsistency(ProveConsistency { log, .. }) => {
                self.by_id(*log, |_| Ok(()))
            }

            Request::Append(Append { log, .. }) | Request::AppendIf(AppendIf { log, .. }) => {
                self.check_append(*log, payload)
            }
            Request::AppendFenced(append) => {
                self.check_append(append.log, payload)?;
                rights.require(Write, Scope::Counter, &lease_resource(&append.fence.lease))
            }
            Request::Fetch(fetch) => self.by_id(fetch.log, |name| match name {
                name if has_offsets(name) => rights.require(Read, Scope::Group, "*"),
                name => on_log(Read)(name),
            }),
            Request::FetchKey(fetch) => self.by_id(fetch.log, |name| match name {
                POSITIONS_LOG => rights.require(Read, Scope::Group, &group_of(Some(&fetch.key))?),
                name => on_log(Read)(name),
            }),
            Request::FetchEncrypted(FetchEncrypted { log, .. })
            | Request::FetchBatch(FetchBatch { log, .. })
            | Request::FindFile(FindFile { log, .. })
            | Request::ReadTree(ReadTree { log, .. }) => self.by_id(*log, on_log(Read)),
            // A write command also requires read permission, because its reply reveals stored data.
            Request::AskSpace(asked) => self.by_id(asked.log, |name| {
                on_log(Read)(name)?;
                if asked.may_write { on_log(Write)(name) } else { Ok(()) }
            }),
            Request::CountMembers(count) => rights.require(Read, Scope::Group, &count.group),
            Request::Transact(it) => {
                rights.require(Write, Scope::Transaction, &it.id)?;
                it.partitions.iter().try_for_each(|it| self.by_id(it.log, on_log(Write)))?;
                it.offsets.iter().try_for_each(|offset| {
                    rights.require(Read, Scope::Group, &it.group)?;
                    self.by_id(offset.log, on_log(Read))
                })
            }
            Request::AppendInTransaction(append) => {
                rights.require(Write, Scope::Transaction, &append.id)?;
                self.by_id(append.log, on_log(Write))
            }
            Request::SnapshotOffsets(it) => it.names.iter().try_for_each(|it| on_log(Read)(it)),
            Request::GroupHeartbeat(heartbeat) => {
                rights.require(Read, Scope::Group, &heartbeat.group)?;
                on_log(Read)(&heartbeat.name)
            }

            // The first consumer of a consumer group creates the log of committed offsets.
            Request::CreateLog(CreateLog { name, .. }) if name == POSITIONS_LOG => Ok(()),
            Request::CreateLog(CreateLog { name, .. })
            | Request::CreateLogWith(CreateLogWith { name, .. })
            | Request::CreateEncryptedLog(CreateEncryptedLog { name, .. })
            | Request::CreateSpace(CreateSpace { name, .. })
            | Request::AlterSpace(AlterSpace { name, .. })
            | Request::AlterLog(AlterLog { name, .. })
            | Request::ConfigureLog(ConfigureLog { name, .. })
            | Request::AddPartitions(AddPartitions { name, .. })
            | Request::SetReplicas(SetReplicas { name, .. })
            | Request::DeleteLog(DeleteLog { name }) => on_log(Manage)(name),
            Request::CreateReplicatedSpace(it) => on_log(Manage)(&it.space.name),
            Request::TruncateLog(TruncateLog { log, .. })
            | Request::EraseRecords(EraseRecords { log, .. })
            | Request::Scrub(Scrub { log, .. }) => self.by_id(*log, on_log(Manage)),

            Request::DescribeCounter(it) => rights.require_any(Scope::Counter, &it.name),
            Request::TakeNumbers(it) => rights.require(Write, Scope::Counter, &it.name),
            Request::CreateCounter(it) => rights.require(Manage, Scope::Counter, &it.name),
            Request::RaiseCounter(it) => rights.require(Manage, Scope::Counter, &it.name),
            Request::AskLease(it) => {
                let is_break = matches!(it.action, LeaseAction::Break { .. });
                let permission = if is_break { Manage } else { Write };
                rights.require(permission, Scope::Counter, &lease_resource(&it.name))
            }

            Request::Stats(_)
            | Request::Health(_)
            | Request::DescribeCluster(_)
            | Request::ListMoves(_)
            | Request::DescribeRing(_)
            | Request::DescribeHealth(_) => on_server(Read),
            Request::MoveLeader(_) | Request::MovePartition(_) | Request::ChangeMember(_) => {
                on_server(Manage)
            }
            Request::ChangeAccount(change) => self.check_account_change(change),
            Request::ExportCatalog(export) => match export.section {
                CatalogSection::Logs | CatalogSection::RepartitionedLogs => on_log(Read)("*"),
                CatalogSection::Counters => rights.require(Read, Scope::Counter, "*"),
                CatalogSection::Accounts => on_server(Admin),
            },
            // Rewrapping a log's key requires admin rights, because it selects the master key, and destroying that
            // master key makes the log unreadable.
            Request::RewrapKey(rewrap) => on_log(Admin)(&rewrap.name),
            // These requests affect the whole server. The coordinator serves every consumer group and transaction, and
            // the join token lets any node join the cluster.
            Request::AskCoordinator(_) | Request::RenewToken(_) => on_server(Admin),

            Request::Consensus(_)
            | Request::Relay(_)
            | Request::SealPartitions(_)
            | Request::FollowLeader(_)
            | Request::Replicate(_)
            | Request::ForwardRecords(_)
            | Request::CommitRecords(_)
            | Request::RaftBatch(_)
            | Request::HandOverKey(_)
            | Request::DescribeEndpoints(_)
            | Request::KeepCheckpoint(_)
            | Request::CopyTree(_)
            | Request::CountReplicas(_)
            | Request::ProbeReplica(_)
            | Request::Gossip(_)
            | Request::ReadReplica(_) => Err(ErrorCode::NodesOnly.into()),
        }
    }

    fn check_append(&self, log: LogId, payload: &[u8]) -> Allowed {
        self.by_id(log, |name| match name {
            POSITIONS_LOG => self.check_offset_commits(payload),
            name => self.rights.require(Write, Scope::Log, name),
        })
    }

    /// Checks that the account may know that a log exists. The logs with offsets are visible to all accounts.
    fn check_log_visible(&self, name: &str) -> Allowed {
        if has_offsets(name) { Ok(()) } else { self.rights.require_any(Scope::Log, name) }
    }

    /// Authorizes a request that identifies a log by its id.
    fn by_id(&self, log: LogId, judge: impl FnOnce(&str) -> Allowed) -> Allowed {
        let catalog = self.shard.core.catalog.borrow();
        match catalog.get(log) {
            Some(entry) if self.check_log_visible(&entry.name).is_ok() => judge(&entry.name),
            None if self.shard.core.cluster.is_some() && !catalog.has_allocated_id(log) => {
                Err(busy("the node does not know this log yet"))
            }
            _ => Err(unknown_id(log)),
        }
    }

    /// Authorizes each record of an append to the log of committed offsets against the record's consumer group.
    fn check_offset_commits(&self, payload: &[u8]) -> Allowed {
        let invalid = |error: pyralog_log::batch::BatchError| {
            ErrorReply::new(ErrorCode::InvalidBatch, error.to_string())
        };
        let mut decoder = Decoder::new();
        for batch in Items::new(payload).batches() {
            let batch = batch.map_err(invalid)?;
            // Batches with flags or with a coordinator's producer session require admin rights. A flagged batch could
            // leave a transaction open, which would block all readers of the log. Using a coordinator's session would
            // fence that coordinator.
            let header = batch.header();
            if header.flags != pyralog_log::batch::Flags::default()
                || header.session.is_some_and(|it| is_coordinator_session(it.id))
            {
                return self.rights.require(Admin, Scope::Server, "");
            }
            for record in decoder.rows(&batch).map_err(invalid)?.iter() {
                let permission = if record.value.is_some() { Read } else { Manage };
                self.rights.require(permission, Scope::Group, &group_of(record.key)?)?;
            }
        }
        Ok(())
    }

    /// Authorizes an account change. Users may manage their own password and tokens, and may grant or revoke
    /// permissions on objects that they administer. A client that logged in with a token cannot set a password or
    /// create a token, because that would extend its access beyond the token's lifetime.
    fn check_account_change(&self, change: &ChangeAccount) -> Allowed {
        let rights = self.rights;
        let is_own = user_of(change.name()) == rights.account;
        match change {
            ChangeAccount::Password(..) if is_own => Ok(()),
            ChangeAccount::Add(new, _) if is_own && new.kind == AccountKind::Token => Ok(()),
            ChangeAccount::Remove(name) if is_own && *name != rights.account => Ok(()),
            ChangeAccount::Grant(_, grants, roles) | ChangeAccount::Revoke(_, grants, roles)
                if roles.is_empty() && !grants.is_empty() =>
            {
                grants.iter().try_for_each(|it| rights.require(Admin, it.scope, &it.pattern))
            }
            _ => rights.require(Admin, Scope::Server, ""),
        }
    }
}

/// Returns the consumer group of a key in the log of committed offsets.
fn group_of(key: Option<&[u8]>) -> Result<String, ErrorReply> {
    let text = "only the committed offsets of consumer groups can be read and written in this log";
    let key = key.and_then(PositionKey::decode);
    key.map(|key| key.group).ok_or_else(|| ErrorReply::new(ErrorCode::Denied, text))
}
