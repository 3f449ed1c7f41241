//! Turns a client's request into a catalog command, if the catalog and this node allow it.
//!
//! The catalog's rules are the same on every node, and are checked again when a command is applied. The node's own
//! constraints (memory, disk, object store) are checked only here, because a command must be applied once it is
//! persisted.

use pyralog_cluster::Directory;
use pyralog_groups::limits::COORDINATORS;
use pyralog_log::durability::Durability;
use pyralog_log::limits::MEMORY_BYTES_MIN;
use pyralog_log::partitioner::KeyPartitioner;
use pyralog_wire::message::{
    AddPartitions, ConfigureLog, CreateReplicatedSpace, CreateSpace, LogProperty,
};
use pyralog_wire::{
    ErrorCode, ErrorReply, LogChanges, LogConfig, LogStorage, Quorums, ReplicationMode, Request,
    name,
};

use crate::catalog::replies::{refusal, unknown_log};
use crate::catalog::stripes::OWNER_PROPERTY;
use crate::catalog::{CatalogError, Command, LogEntry};
use crate::config::DataConfig;
use crate::data_dir::membership::FEATURE_LEVEL;
use crate::partitions::disk_space;
use crate::request::key_placement::splits_compacted_keys;
use crate::service::busy;
use crate::shard::{CoreContext, Shard};
use crate::stripes;

/// The first [`FEATURE_LEVEL`] that follows the partitioner of a log, and lets a compacted log gain partitions.
const PARTITIONER_FEATURE_LEVEL: u32 = 10;

/// The prefix of the names of the logs that hold the databases of query servers.
const DATABASE_LOG_PREFIX: &str = "_db.";

/// Builds and validates the command for a request, without changing any state.
///
/// # Errors
/// Fails if the catalog or the node does not allow the change.
pub(crate) async fn command(shard: &Shard, request: &Request) -> Result<Command, ErrorReply> {
    let command = match request {
        Request::CreateLog(create) => {
            create_command(shard, &create.name, create.config, None).await?
        }
        Request::CreateLogWith(create) => {
            let config = with_defaults(shard, &create.name, &create.options);
            create_command(shard, &create.name, config, None).await?
        }
        Request::CreateEncryptedLog(create) => {
            let config = with_defaults(shard, &create.name, &create.options);
            create_command(shard, &create.name, config, Some(&create.master)).await?
        }
        Request::CreateSpace(create)
        | Request::CreateReplicatedSpace(CreateReplicatedSpace { space: create, .. }) => {
            let log = create_command(
                shard,
                &create.name,
                log_of_space(&shard.core, create),
                create.master.as_ref(),
            )
            .await?;
            Command::CreateSpace(Box::new(log), create.config)
        }
        Request::AlterSpace(alter) => {
            Command::AlterSpace(entry_of(&shard.core, &alter.name)?.id, alter.config)
        }
        Request::RewrapKey(rewrap) => {
            let id = entry_of(&shard.core, &rewrap.name)?.id;
            Command::Rewrap {
                id,
                key: shard.partitions.masters.wrap_key(Some(id), &rewrap.master).await?,
            }
        }
        Request::AlterLog(alter) => alter_command(shard, &alter.name, &alter.changes)?,
        Request::ConfigureLog(configure) => configure_command(shard, configure).await?,
        Request::AddPartitions(add) => add_command(&shard.core, add)?,
        Request::DeleteLog(delete) => {
            Command::Delete { id: entry_of(&shard.core, &delete.name)?.id }
        }
        Request::ChangeAccount(change) => Command::Account(change.clone()),
        other => {
            let text = format!("{} is not a catalog change", other.kind());
            return Err(ErrorReply::new(ErrorCode::Internal, text));
        }
    };
    let command = with_partitioner(&shard.core, command)?;
    shard.core.catalog.borrow().check(&command).map_err(|error| refusal(&error))?;
    if splits_compacted_keys(&shard.core.catalog.borrow(), request).is_some() {
        let what = "compaction together with added partitions";
        require_level(&shard.core, PARTITIONER_FEATURE_LEVEL, what)?;
    }
    shard.core.catalog.borrow().check_size(&command).map_err(|error| refusal(&error))?;
    stripes::rules::check(&shard.core.catalog.borrow(), &command)?;
    require_space(shard, &command).await?;
    Ok(command)
}

/// Makes a new log record its partitioner, and an altered log keep its partitioner. Key-value spaces and internal logs
/// place their keys themselves.
fn with_partitioner(core: &CoreContext, command: Command) -> Result<Command, ErrorReply> {
    let (inner, mut properties) = match &command {
        Command::WithProperties(inner, properties) => (&**inner, properties.clone()),
        command => (command, Vec::new()),
    };
    let is_named = properties.iter().any(|it| it.name == LogProperty::PARTITIONER);
    let named = is_named.then(|| LogProperty::partitioner(&properties)).transpose()?;
    let partitioner = match inner {
        Command::Create { name, .. } | Command::CreateEncrypted { name, .. }
            if !name::is_internal(name) =>
        {
            match require_level(core, PARTITIONER_FEATURE_LEVEL, "this partitioner") {
                Ok(()) => named.unwrap_or_default(),
                Err(error) if named == Some(KeyPartitioner::Murmur2) => return Err(error),
                Err(_) => KeyPartitioner::Crc32c,
            }
        }
        Command::Alter { id, .. } if *inner != command => {
            let current = LogProperty::partitioner(core.catalog.borrow().properties(*id))?;
            if named.is_some_and(|it| it != current) {
                return Err(refusal(&CatalogError::Immutable { field: "the partitioner" }));
            }
            current
        }
        _ => return Ok(command),
    };
    if is_named || partitioner == KeyPartitioner::Crc32c {
        return Ok(command);
    }
    properties.push(partitioner.into());
    Ok(inner.clone().with_properties(&properties))
}

/// Returns the configuration of the log that stores a key-value space. A durable key-value space gets a compacted log.
/// An in-memory one gets a short log that only lists the changed keys. Its size limit does not apply to replicas.
fn log_of_space(core: &CoreContext, create: &CreateSpace) -> LogConfig {
    // A command can combine any keys only if there is one partition. Clients of the ports of single cores expect less.
    let partitions = match create.partitions {
        0 if core.config.redis.is_some_and(|it| it.has_core_ports) => {
            core.shards.try_into().unwrap_or(1)
        }
        partitions => partitions.max(1),
    };
    if create.durability == Durability::Memory || core.config.data.path().is_none() {
        return LogConfig { partitions, memory_bytes_max: MEMORY_BYTES_MIN, ..LogConfig::memory() };
    }
    LogConfig {
        partitions,
        durability: create.durability,
        segment_bytes: 64 << 20,
        ..LogConfig::internal()
    }
}

fn entry_of(core: &CoreContext, name: &str) -> Result<LogEntry, ErrorReply> {
    core.catalog.borrow().by_name(name).cloned().ok_or_else(|| unknown_log(name))
}

/// Completes the options of a new log. The logs of Pyralog's own programs start with `_`, and get no default retention.
fn with_defaults(shard: &Shard, name: &str, options: &pyralog_wire::LogOptions) -> LogConfig {
    let defaults = shard.core.config.log_defaults;
    let retention =
        if name.starts_with('_') { pyralog_wire::Retention::default() } else { defaults.retention };
    options.over(LogConfig { retention, ..defaults })
}

async fn create_command(
    shard: &Shard,
    name: &str,
    mut config: LogConfig,
    master: Option<&String>,
) -> Result<Command, ErrorReply> {
    if name::is_of_stripes(name) {
        return Err(name::NameError::Internal.into());
    }
    let is_internal = name::is_internal(name);
    if is_internal {
        config = if name == name::AUDIT_LOG { LogConfig::audit() } else { LogConfig::internal() };
    }
    if let DataConfig::MemoryOnly { max_memory } = shard.core.config.data {
        if name.starts_with(DATABASE_LOG_PREFIX) && config.compaction.is_on {
            let text = "a database needs durable storage, and cannot be an in-memory log";
            return Err(ErrorReply::new(ErrorCode::InvalidConfig, text));
        }
        if is_internal {
            let compaction = config.compaction;
            config = LogConfig {
                key_index: true,
                compaction,
                memory_bytes_max: max_memory,
                ..LogConfig::memory()
            };
        }
        config.storage = LogStorage::Memory;
        config.durability = Durability::Memory;
    }
    if name == name::COORDINATORS_LOG {
        config.partitions = COORDINATORS;
    }
    require_memory(&shard.core, &config, None)?;
    require_store(shard, &config)?;
    require_members(&shard.core, config.partitions)?;
    let key = match (config.storage, master, &shard.core.config.encryption.default) {
        (LogStorage::Durable, Some(master), _) | (LogStorage::Durable, None, Some(master)) => {
            Some(shard.partitions.masters.wrap_key(None, master).await?)
        }
        (LogStorage::Memory, Some(_), _) => {
            let text = "an in-memory log cannot be encrypted at rest: omit the encryption option";
            return Err(ErrorReply::new(ErrorCode::InvalidConfig, text));
        }
        (_, None, _) => None,
    };
    Ok(Command::create(name.to_owned(), config, shard.core.wall(), key))
}

fn check_replication_property(property: &LogProperty) -> Result<(), ErrorReply> {
    let LogProperty { name, value } = property;
    let (is_valid, expected) = match name.as_str() {
        Quorums::PROPERTY => {
            (Quorums::from_property(value).is_some(), "N/W/R, with W and R from 1 to N")
        }
        ReplicationMode::PROPERTY => {
            (ReplicationMode::from_name(value).is_some(), "direct, chain, copysets or coordinator")
        }
        OWNER_PROPERTY => (false, "left to the server"),
        _ => return Ok(()),
    };
    let invalid =
        || ErrorReply::new(ErrorCode::InvalidConfig, format!("{name} must be {expected}"));
    is_valid.then_some(()).ok_or_else(invalid)
}

async fn configure_command(shard: &Shard, request: &ConfigureLog) -> Result<Command, ErrorReply> {
    let ConfigureLog { name, options, properties, previous, master } = request;
    let is_new = |it: &&LogProperty| previous.as_ref().is_none_or(|before| !before.contains(it));
    for property in properties.iter().filter(is_new) {
        check_replication_property(property)?;
    }
    let Some(previous) = previous else {
        let config = with_defaults(shard, name, options);
        let create = create_command(shard, name, config, master.as_ref()).await?;
        return Ok(create.with_properties(properties));
    };
    let LogEntry { id, config, .. } = entry_of(&shard.core, name)?;
    if shard.core.catalog.borrow().properties(id) != previous {
        return Err(busy("another request has changed the properties of the log"));
    }
    let alter = if options.changeable == LogChanges::default() {
        Command::Alter { id, config }
    } else {
        alter_command(shard, name, &options.changeable)?
    };
    Ok(Command::WithProperties(Box::new(alter), properties.clone()))
}

fn alter_command(shard: &Shard, name: &str, changes: &LogChanges) -> Result<Command, ErrorReply> {
    let entry = entry_of(&shard.core, name)?;
    let altered = entry.config.changed(changes);
    let config =
        altered.map_err(|error| ErrorReply::new(ErrorCode::InvalidConfig, error.to_string()))?;
    require_intact_database(&entry, &config)?;
    require_memory(&shard.core, &config, Some(&entry.config))?;
    if !entry.config.is_tiered {
        require_store(shard, &config)?;
    }
    Ok(Command::Alter { id: entry.id, config })
}

/// Rejects a new retention limit on the log of a database, because it would delete the rows that have not changed lately.
/// Compaction must stay on, because it is what marks the log as one that only commits may change.
fn require_intact_database(entry: &LogEntry, config: &LogConfig) -> Result<(), ErrorReply> {
    let LogEntry { name, config: before, .. } = entry;
    let is_database = name.starts_with(DATABASE_LOG_PREFIX) && before.compaction.is_on;
    let is_new_limit = |old: u64, new: u64| new != 0 && new != old;
    let loses_rows = !config.compaction.is_on
        || is_new_limit(before.retention.age_ms, config.retention.age_ms)
        || is_new_limit(before.retention.bytes, config.retention.bytes);
    if is_database && loses_rows {
        let text = format!(
            "{name} is the log of a database, so it needs compaction and can have no retention limit"
        );
        return Err(ErrorReply::new(ErrorCode::InvalidConfig, text));
    }
    Ok(())
}

fn add_command(core: &CoreContext, add: &AddPartitions) -> Result<Command, ErrorReply> {
    let LogEntry { id, config, .. } = entry_of(core, &add.name)?;
    let partitions = add.partitions;
    let is_state = name::is_internal(&add.name) && config.compaction.is_on;
    if partitions > config.partitions && (is_state || add.name.starts_with(DATABASE_LOG_PREFIX)) {
        return Err(refusal(&CatalogError::WouldSplitKeys {
            feature: "a database or internal state",
        }));
    }
    require_memory(core, &LogConfig { partitions, ..config }, Some(&config))?;
    require_members(core, partitions)?;
    Ok(Command::AddPartitions { id, partitions })
}

/// Rejects new partitions for which there is not enough disk space.
async fn require_space(shard: &Shard, command: &Command) -> Result<(), ErrorReply> {
    match command {
        Command::Create { config, .. } | Command::CreateEncrypted { config, .. } => {
            disk_space::require(&shard.core, config, config.partitions).await
        }
        Command::AddPartitions { id, partitions } => {
            let config = shard.core.catalog.borrow().get(*id).map(|entry| entry.config);
            let Some(config) = config else { return Ok(()) };
            disk_space::require(&shard.core, &config, partitions.saturating_sub(config.partitions))
                .await
        }
        Command::CreateSpace(inner, _) | Command::WithProperties(inner, _) => {
            Box::pin(require_space(shard, inner)).await
        }
        Command::Alter { .. }
        | Command::AlterSpace(..)
        | Command::Rewrap { .. }
        | Command::Delete { .. }
        | Command::Account(_) => Ok(()),
    }
}

/// Returns the bytes that can still be reserved for in-memory logs.
fn memory_left(core: &CoreContext) -> u64 {
    let promised: u64 =
        core.catalog.borrow().iter().map(|entry| reserved_memory_bytes(&entry.config)).sum();
    core.config.memory.memory_log_bytes_max.saturating_sub(promised)
}

fn reserved_memory_bytes(config: &LogConfig) -> u64 {
    match config.storage {
        LogStorage::Memory => config.memory_bytes_max.saturating_mul(u64::from(config.partitions)),
        LogStorage::Durable => 0,
    }
}

/// Rejects an in-memory log that the node cannot hold. A node with files reserves each log's whole limit, because all
/// replicas must keep the same records. On a memory-only node, the logs share the memory as they grow.
fn require_memory(
    core: &CoreContext,
    config: &LogConfig,
    replaced: Option<&LogConfig>,
) -> Result<(), ErrorReply> {
    if config.storage == LogStorage::Memory && config.memory_bytes_max < MEMORY_BYTES_MIN {
        let text = format!(
            "memory_bytes_max is {}: an in-memory partition needs at least {MEMORY_BYTES_MIN}",
            config.memory_bytes_max
        );
        return Err(ErrorReply::new(ErrorCode::InvalidConfig, text));
    }
    if config.storage == LogStorage::Durable || core.memory_budget.is_some() {
        return Ok(());
    }
    if config.compaction.is_on {
        let text = "compaction requires durable storage, except on a memory-only server";
        return Err(ErrorReply::new(ErrorCode::InvalidConfig, text));
    }
    let left = memory_left(core) + replaced.map_or(0, reserved_memory_bytes);
    let wanted = reserved_memory_bytes(config);
    if wanted <= left {
        return Ok(());
    }
    Err(ErrorReply::new(
        ErrorCode::InvalidConfig,
        format!(
            "{} partitions with memory_bytes_max {} need {wanted} bytes, but only {left} of the \
             node's {} bytes are left: lower memory_bytes_max, delete logs, or give the server \
             more memory",
            config.partitions, config.memory_bytes_max, core.config.memory.memory_log_bytes_max
        ),
    ))
}

/// Rejects a tiered log if the node has no object store.
fn require_store(shard: &Shard, config: &LogConfig) -> Result<(), ErrorReply> {
    if !config.is_tiered || shard.partitions.tier.is_some() {
        return Ok(());
    }
    let text = "the server has no object store: start it with tier.url (file:///path, s3://bucket/prefix, \
                gs://bucket/prefix, az://container/prefix), or leave the log untiered";
    Err(ErrorReply::new(ErrorCode::InvalidConfig, text))
}

/// Rejects a feature if any node of the cluster does not support it.
fn require_level(core: &CoreContext, least: u32, what: &str) -> Result<(), ErrorReply> {
    let level = core.directory().map_or(FEATURE_LEVEL, |it| it.members().level());
    if level >= least {
        return Ok(());
    }
    let text = format!("an older node of the cluster does not support {what}: upgrade it first");
    Err(ErrorReply::new(ErrorCode::InvalidConfig, text))
}

/// Rejects a partition count that some node of the cluster does not support. Without this check, the other nodes could
/// create a log that an older node is unable to create.
fn require_members(core: &CoreContext, partitions: u32) -> Result<(), ErrorReply> {
    let members = core.directory().map(Directory::members);
    let most = members.map_or(u32::MAX, |members| members.limits().partitions);
    if partitions <= most {
        return Ok(());
    }
    let text = format!(
        "{partitions} partitions were requested, but an older node of the cluster supports at \
         most {most}: use fewer, or upgrade that node"
    );
    Err(ErrorReply::new(ErrorCode::InvalidConfig, text))
}
