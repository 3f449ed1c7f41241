//! Validates the fields of a request. The server's connection state machine does this once, before it passes the
//! request on.

use pyralog_formats::limits::{KEY_BYTES_MAX, MERKLE_NODES_READ_MAX};

use crate::config::ConfigError;
use crate::error::{ErrorCode, ErrorReply};
use crate::kind::Kind;
use crate::limits::{
    CLIENT_TEXT_BYTES_MAX, COUNTER_NAME_BYTES_MAX, ERASED_RANGES_MAX, FETCH_BYTES_MAX,
    IDS_PER_REQUEST_MAX, LEASE_NAME_BYTES_MAX, LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN,
    LEASE_WAIT_MS_MAX, LIST_PAGE_COUNTERS_MAX, LIST_PAGE_LOGS_MAX, LOG_PROPERTIES_BYTES_MAX,
    LOGIN_BYTES_MAX, NAMES_PER_REQUEST_MAX, NODE_SHARDS_MAX, NODE_TEXT_BYTES_MAX,
    NUMBERS_PER_REQUEST_MAX, PARTITIONS_MAX, PARTITIONS_PER_REQUEST_MAX, REPLICAS_MAX,
};
use crate::message::{
    AskLease, ClusterNode, ConfigureLog, ConnectionLimits, CopyTree, CreateSpace, EpochBegan,
    Fetch, FetchFrom, FollowLeader, GroupHeartbeat, Hello, LeaseAction, LogProperty, MemberIntent,
    ReadTree, Request, SetReplicas, Transact, TransactionStep,
};
use crate::name::{self, NameError};

impl From<NameError> for ErrorReply {
    fn from(error: NameError) -> Self {
        Self::new(ErrorCode::InvalidName, error.to_string())
    }
}

impl From<ConfigError> for ErrorReply {
    fn from(error: ConfigError) -> Self {
        Self::new(ErrorCode::InvalidConfig, error.to_string())
    }
}

impl Request {
    /// Validates a request that has `payload_len` bytes of payload, and clamps a fetch to the connection's limits.
    ///
    /// # Errors
    /// Fails if a field is out of range, or if the payload is missing or not allowed.
    pub fn admit(
        &mut self,
        payload_len: usize,
        limits: &ConnectionLimits,
    ) -> Result<(), ErrorReply> {
        let fits = match self.kind() {
            Kind::Replicate => true, // The payload is optional. A `Replicate` without batches queries the replica's progress.
            kind => kind.request_has_payload() == (payload_len > 0),
        };
        if !fits {
            return Err(ErrorCode::BadPayload.into());
        }
        self.check()?;
        if let Self::Fetch(fetch) = self {
            *fetch = fetch.lowered_to(limits);
        }
        Ok(())
    }

    /// Checks that every field is in range, as far as that can be determined from the request alone.
    ///
    /// # Errors
    /// Returns an error reply that names the invalid field and its allowed values.
    #[expect(clippy::too_many_lines, reason = "one table, with a row for each request")]
    pub fn check(&self) -> Result<(), ErrorReply> {
        match self {
            Self::Hello(hello) => hello.check(),
            Self::Ping(_)
            | Self::FetchBatch(_)
            | Self::Stats(_)
            | Self::Health(_)
            | Self::WhoAmI(_)
            | Self::ListAccounts(_)
            | Self::ExportCatalog(_)
            | Self::Append(_)
            | Self::AppendIf(_)
            | Self::FindOffset(_)
            | Self::FindStableOffset(_)
            | Self::FindReplicas(_)
            | Self::FindFile(_)
            | Self::AskCoordinator(_)
            | Self::AskSpace(_)
            | Self::ListSpaces(_)
            | Self::TruncateLog(_)
            | Self::GetCheckpoint(_)
            | Self::ProveRecord(_)
            | Self::ProveConsistency(_)
            | Self::Scrub(_)
            | Self::FindErasure(_)
            | Self::Consensus(_)
            | Self::RaftBatch(_)
            | Self::Replicate(_)
            | Self::ForwardRecords(_)
            | Self::CommitRecords(_)
            | Self::HandOverKey(_)
            | Self::DescribeEndpoints(_)
            | Self::KeepCheckpoint(_)
            | Self::ReadReplica(_)
            | Self::ProbeReplica(_)
            | Self::Relay(_)
            | Self::DescribeCluster(_)
            | Self::DescribeHealth(_)
            | Self::FindObelisks(_)
            | Self::DescribeRing(_)
            | Self::Gossip(_)
            | Self::RenewToken(_)
            | Self::ListMoves(_)
            | Self::ChangeMember(_) => Ok(()),
            Self::ReadTree(ReadTree { count, .. }) | Self::CopyTree(CopyTree { count, .. }) => {
                in_range("count", (*count).into(), 1, MERKLE_NODES_READ_MAX as u64)
            }
            Self::EraseRecords(erase) => {
                in_range("number of ranges", erase.ranges.len() as u64, 0, ERASED_RANGES_MAX as u64)
            }
            Self::Login(login) => {
                in_range("bytes of message", login.message.len() as u64, 1, LOGIN_BYTES_MAX as u64)
            }
            Self::ChangeAccount(change) => change.check(),
            Self::Fetch(fetch) => fetch.check(),
            Self::GroupHeartbeat(heartbeat) => heartbeat.check(),
            Self::CountMembers(count) => check_group_name(&count.group),
            Self::Transact(transact) => transact.check(),
            Self::AppendInTransaction(append) => check_transactional_id(&append.id),
            Self::AppendFenced(append) => check_lease_name(&append.fence.lease),
            Self::AskLease(ask) => ask.check(),
            Self::ListLeases(list) => {
                name::check_part(&list.prefix)?;
                Ok(name::check_part(&list.after)?)
            }
            Self::SnapshotOffsets(snapshot) => check_log_names(&snapshot.names),
            Self::Metadata(metadata) => check_log_names(&metadata.names),
            Self::CreateLog(create) => {
                name::check_new(&create.name)?;
                Ok(create.config.check()?)
            }
            Self::CreateLogWith(create) => Ok(name::check_new(&create.name)?),
            Self::CreateEncryptedLog(create) => {
                name::check_new(&create.name)?;
                check_master_key_name(&create.master)
            }
            Self::ConfigureLog(configure) => configure.check(),
            Self::DescribeProperties(describe) => Ok(name::check_existing(&describe.name)?),
            Self::CreateSpace(create) => create.check(),
            Self::CreateReplicatedSpace(create) => {
                create.space.check()?;
                in_range("replicas", create.replicas.into(), 1, REPLICAS_MAX.into())
            }
            Self::AlterSpace(alter) => Ok(name::check_changeable(&alter.name)?),
            Self::RewrapKey(rewrap) => {
                name::check_existing(&rewrap.name)?;
                check_master_key_name(&rewrap.master)
            }
            Self::DescribeKey(describe) => Ok(name::check_existing(&describe.name)?),
            Self::FetchEncrypted(fetch) => {
                in_range("bytes_max", fetch.bytes_max.into(), 1, FETCH_BYTES_MAX.into())
            }
            Self::MeasureLogs(measure) => check_log_names(&measure.names),
            Self::DescribeLog(describe) => Ok(name::check_existing(&describe.name)?),
            Self::ListLogs(list) => {
                check_page(&list.prefix, &list.after, list.limit, LIST_PAGE_LOGS_MAX)
            }
            Self::AlterLog(alter) => Ok(name::check_changeable(&alter.name)?),
            Self::AddPartitions(add) => Ok(name::check_changeable(&add.name)?),
            Self::DeleteLog(delete) => Ok(name::check_changeable(&delete.name)?),
            Self::FetchKey(fetch) => {
                in_range("bytes of key", fetch.key.len() as u64, 0, KEY_BYTES_MAX as u64)
            }
            Self::DealIds(deal) => {
                in_range("count", deal.count.into(), 1, IDS_PER_REQUEST_MAX.into())
            }
            Self::CreateCounter(create) => {
                check_counter_name(&create.name)?;
                Ok(create.config.check()?)
            }
            Self::TakeNumbers(take) => {
                check_counter_name(&take.name)?;
                in_range("count", take.count.into(), 1, NUMBERS_PER_REQUEST_MAX.into())
            }
            Self::DescribeCounter(describe) => check_counter_name(&describe.name),
            Self::RaiseCounter(raise) => check_counter_name(&raise.name),
            Self::ListCounters(list) => {
                check_page(&list.prefix, &list.after, list.limit, LIST_PAGE_COUNTERS_MAX)
            }
            Self::SealPartitions(seal) => check_partition_count(seal.partitions.len()),
            Self::FollowLeader(follow) => follow.check(),
            Self::ListReplicas(list) => Ok(name::check_existing(&list.name)?),
            Self::DescribePartition(describe) => Ok(name::check_existing(&describe.name)?),
            Self::SetReplicas(set) => set.check(),
            Self::MoveLeader(lead) => Ok(name::check_existing(&lead.name)?),
            Self::MovePartition(it) => {
                name::check_existing(&it.name)?;
                in_range("replicas", it.to.len() as u64, 1, REPLICAS_MAX.into())
            }
            Self::CountReplicas(it) => {
                in_range("logs", it.except.len() as u64, 0, NAMES_PER_REQUEST_MAX as u64)
            }
            Self::JoinCluster(join) => join.node.check(),
            Self::JoinObelisk(it) => it.join.node.check(),
        }
    }
}

impl Hello {
    fn check(&self) -> Result<(), ErrorReply> {
        let max = CLIENT_TEXT_BYTES_MAX as u64;
        in_range("bytes of client", self.client.len() as u64, 0, max)?;
        in_range("bytes of client_version", self.client_version.len() as u64, 0, max)
    }
}

impl ConfigureLog {
    fn check(&self) -> Result<(), ErrorReply> {
        match (&self.previous, &self.master) {
            (Some(_), Some(_)) => {
                let text = "only a new log can be given a master key";
                return Err(ErrorReply::new(ErrorCode::InvalidRequest, text));
            }
            (Some(_), None) => name::check_changeable(&self.name)?,
            (None, master) => {
                name::check_new(&self.name)?;
                master.as_deref().map_or(Ok(()), check_master_key_name)?;
            }
        }
        let bytes = LogProperty::total_bytes(&self.properties) as u64;
        Ok(crate::config::range("bytes of properties", bytes, 0, LOG_PROPERTIES_BYTES_MAX as u64)?)
    }
}

impl GroupHeartbeat {
    fn check(&self) -> Result<(), ErrorReply> {
        check_group_name(&self.group)?;
        name::check_existing(&self.name)?;
        // The limit is doubled, because the field holds the client's name plus a part that distinguishes the client's
        // processes.
        in_range("bytes of client", self.client.len() as u64, 0, 2 * CLIENT_TEXT_BYTES_MAX as u64)?;
        // The upper limit is `i32::MAX`, because Kafka's integers are signed. A member that has partitions must have
        // joined, so its epoch must be at least 1.
        let has_joined = self.intent == MemberIntent::Hold || !self.positions.is_empty();
        in_range("epoch", self.epoch.into(), has_joined.into(), i32::MAX as u64)?;
        in_range("number of positions", self.positions.len() as u64, 0, PARTITIONS_MAX.into())?;
        for position in &self.positions {
            in_range("position", position.next.get(), 0, i64::MAX as u64)?;
        }
        if matches!(self.from, FetchFrom::Earliest | FetchFrom::Latest) {
            return Ok(());
        }
        Err(ErrorReply::new(ErrorCode::InvalidRequest, "`from` must be earliest or latest"))
    }
}

impl Transact {
    fn check(&self) -> Result<(), ErrorReply> {
        check_transactional_id(&self.id)?;
        let most = if self.step == TransactionStep::Add { u64::MAX } else { 0 };
        in_range(
            "number of partitions and offsets",
            (self.partitions.len() + self.offsets.len()) as u64,
            0,
            most,
        )?;
        if !self.offsets.is_empty() {
            check_group_name(&self.group)?;
        }
        self.offsets
            .iter()
            .try_for_each(|it| in_range("offset", it.offset.get(), 0, i64::MAX as u64))
    }
}

impl AskLease {
    fn check(&self) -> Result<(), ErrorReply> {
        check_lease_name(&self.name)?;
        let LeaseAction::Acquire { ttl_ms, wait_ms, owner, .. } = &self.action else {
            return Ok(());
        };
        in_range("ttl_ms", (*ttl_ms).into(), LEASE_TTL_MS_MIN.into(), LEASE_TTL_MS_MAX.into())?;
        in_range("wait_ms", (*wait_ms).into(), 0, LEASE_WAIT_MS_MAX.into())?;
        in_range("bytes of owner", owner.len() as u64, 0, CLIENT_TEXT_BYTES_MAX as u64)
    }
}

impl SetReplicas {
    fn check(&self) -> Result<(), ErrorReply> {
        name::check_existing(&self.name)?;
        in_range("replicas", self.replicas.into(), 1, REPLICAS_MAX.into())?;
        // A quorum of 0 selects the default, so the error does not offer it.
        in_range("quorum", self.quorum.max(1).into(), 1, self.replicas.into())
    }
}

impl CreateSpace {
    fn check(&self) -> Result<(), ErrorReply> {
        name::check(&self.name)?;
        self.master.as_deref().map_or(Ok(()), check_master_key_name)
    }
}

impl FollowLeader {
    fn check(&self) -> Result<(), ErrorReply> {
        let is_rising =
            |pair: &[EpochBegan]| pair[0].epoch < pair[1].epoch && pair[0].start <= pair[1].start;
        let is_newest = self.epochs.last().is_some_and(|newest| newest.epoch == self.epoch);
        if is_newest && self.epochs.windows(2).all(is_rising) {
            return Ok(());
        }
        let text = format!(
            "the leader's epochs are not in ascending order, or do not end with epoch {}",
            self.epoch
        );
        Err(ErrorReply::new(ErrorCode::InvalidRequest, text))
    }
}

impl ClusterNode {
    fn check(&self) -> Result<(), ErrorReply> {
        in_range("node", self.node, 1, u64::MAX)?;
        check_node_text("name", &self.name)?;
        check_node_text("rack", &self.rack)?;
        check_node_text("address", &self.address)?;
        in_range("number of shards", self.shards.len() as u64, 0, NODE_SHARDS_MAX as u64)?;
        self.shards.iter().try_for_each(|shard| check_node_text("host", &shard.host))
    }
}

impl Fetch {
    fn check(&self) -> Result<(), ErrorReply> {
        in_range("bytes_max", self.bytes_max.into(), 1, u32::MAX.into())?;
        in_range("bytes_min", self.bytes_min.into(), 0, self.bytes_max.into())
    }

    /// Returns this fetch with its sizes and wait time clamped to the connection's limits.
    #[must_use]
    pub fn lowered_to(self, limits: &ConnectionLimits) -> Self {
        Self {
            bytes_min: self.bytes_min.min(limits.fetch_bytes_max),
            bytes_max: self.bytes_max.min(limits.fetch_bytes_max),
            wait_ms: self.wait_ms.min(limits.wait_ms_max),
            ..self
        }
    }
}

fn check_group_name(group: &str) -> Result<(), ErrorReply> {
    name::check(group)
        .map_err(|error| ErrorReply::new(ErrorCode::InvalidName, format!("group: {error}")))
}

/// Validates a transactional id, which follows the rules for log names.
fn check_transactional_id(id: &str) -> Result<(), ErrorReply> {
    name::check(id).map_err(|error| {
        ErrorReply::new(ErrorCode::InvalidName, format!("transactional id: {error}"))
    })
}

fn check_lease_name(name: &str) -> Result<(), ErrorReply> {
    name::check(name)?;
    in_range("bytes of name", name.len() as u64, 1, LEASE_NAME_BYTES_MAX as u64)
}

/// Validates the list of log names in a request.
fn check_log_names(names: &[String]) -> Result<(), ErrorReply> {
    in_range("number of names", names.len() as u64, 0, NAMES_PER_REQUEST_MAX as u64)?;
    names.iter().try_for_each(|name| Ok(name::check_existing(name)?))
}

/// Validates the paging parameters of a listing request.
fn check_page(prefix: &str, after: &str, limit: u32, most: u32) -> Result<(), ErrorReply> {
    name::check_part(prefix)?;
    name::check_part(after)?;
    in_range("limit", limit.into(), 1, most.into())
}

/// Validates a counter name. It follows the rules for log names, with a lower length limit.
fn check_counter_name(name: &str) -> Result<(), ErrorReply> {
    name::check(name)?;
    in_range("bytes of name", name.len() as u64, 1, COUNTER_NAME_BYTES_MAX as u64)
}

/// Validates the name of a master key, which is used as a file name or a program argument.
fn check_master_key_name(master: &str) -> Result<(), ErrorReply> {
    name::check_master(master).map_err(|text| ErrorReply::new(ErrorCode::InvalidName, text))
}

/// Validates the number of partitions in a request between nodes.
fn check_partition_count(count: usize) -> Result<(), ErrorReply> {
    in_range("number of partitions", count as u64, 1, PARTITIONS_PER_REQUEST_MAX as u64)
}

fn check_node_text(field: &str, text: &str) -> Result<(), ErrorReply> {
    in_range(&format!("bytes of {field}"), text.len() as u64, 0, NODE_TEXT_BYTES_MAX as u64)
}

fn in_range(field: &str, value: u64, min: u64, max: u64) -> Result<(), ErrorReply> {
    if (min..=max).contains(&value) {
        return Ok(());
    }
    let text = format!("{field} is {value}: allowed are {min} to {max}");
    Err(ErrorReply::new(ErrorCode::InvalidRequest, text))
}
