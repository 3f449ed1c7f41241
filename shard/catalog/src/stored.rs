//! The storage format of a catalog command: the value of a record in a control batch of the catalog's partition.
//!
//! ```text
//! 0 version u8 = 3 to 9 | 1.. rkyv archive of the command, unaligned, little-endian
//! ```
//!
//! Versions 4 and 5 mark commands that earlier releases do not support. Without the higher version, those releases
//! would reject such a command, continue without it, and then allocate different ids. Each command is written with the
//! lowest safe version, so earlier releases can still open a data directory that has no newer command. Version 6 marks
//! an account change, which is stored in the wire layout. A release without accounts refuses to start when it finds
//! version 6, instead of serving the logs to every client. Similarly, commands that carry a log's encryption key have
//! version 7, so that a release without encryption refuses to start. Version 8 adds key-value spaces.
//! Version 9 wraps an encoded command of an earlier version, and adds the properties of its log.
//!
//! Enums are stored with numbers defined here, so that a change in a library or in the wire protocol cannot change the
//! meaning of an old catalog. The tests contain golden bytes, which are never removed.

use pyralog_formats::durability::Durability;
use pyralog_formats::ids::{LogId, Timestamp};
use pyralog_wire::config::{Compaction, Integrity, Retention};
use pyralog_wire::message::{LogProperty, SpaceConfig, WrappedKey};
use pyralog_wire::name::{POSITIONS_LOG, VIEWS_LOG};
use pyralog_wire::{LogConfig, LogStorage};
use rkyv::api::high::{HighDeserializer, HighValidator};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor;
use rkyv::{Archive, Deserialize, Serialize};

use super::Command;

/// The version of commands that set the properties of a log.
const VERSION: u8 = 9;
/// The version of commands for key-value spaces.
const VERSION_WITH_SPACES: u8 = 8;
/// The version of commands that carry the key of a log.
const VERSION_WITH_KEY: u8 = 7;
/// The version of account changes.
const VERSION_WITH_ACCOUNTS: u8 = 6;
/// The version of commands that create one of the newer internal logs, which version 4 does not support. Internal logs
/// have names that begin with `_`.
const VERSION_WITH_NAMES: u8 = 5;
/// The version of commands that add partitions or create one of the original internal logs. The rkyv archive has the
/// same layout as in version 3.
const VERSION_WITH_GROWTH: u8 = 4;
/// The version of all other commands. The archive layout is that of version 4.
const VERSION_WITHOUT_GROWTH: u8 = 3;
/// The version without the lifecycle settings of logs: retention, compaction, tiering and proofs. It can still be read.
const VERSION_WITHOUT_LIFECYCLE: u8 = 2;
/// The version without the key index setting. It can still be read, and its logs have no key index.
const VERSION_WITHOUT_KEYS: u8 = 1;

const DURABLE: u8 = 0;
const MEMORY: u8 = 1;

const NO_PROOFS: u8 = 0;
const HASHED: u8 = 1;
const SIGNED: u8 = 2;

/// A stored command. `C` is the log configuration format of its version.
#[derive(Archive, Serialize, Deserialize)]
enum StoredCommand<C> {
    Create { name: String, created_us: i64, config: C },
    Alter { id: u64, config: C },
    Delete { id: u64 },
    AddPartitions { id: u64, partitions: u32 },
    // Box these variants, because a larger variant would change the stored layout of all variants.
    CreateEncrypted(Box<(String, i64, C, WrappedKey)>),
    Rewrap(Box<(u64, WrappedKey)>),
    CreateSpace(Box<(Vec<u8>, SpaceConfig)>),
    AlterSpace(Box<(u64, SpaceConfig)>),
}

#[derive(Archive, Serialize, Deserialize)]
struct StoredConfig {
    without_life: ConfigWithoutLifecycle,
    segment_age_ms: u64,
    retention_ms: u64,
    retention_bytes: u64,
    local_retention_ms: u64,
    local_retention_bytes: u64,
    compaction: bool,
    compaction_lag_ms: u64,
    tombstone_ms: u64,
    tiered: bool,
    integrity: u8,
}

#[derive(Archive, Serialize, Deserialize)]
struct ConfigWithoutLifecycle {
    without_keys: ConfigWithoutKeys,
    key_index: bool,
}

#[derive(Archive, Serialize, Deserialize)]
struct ConfigWithoutKeys {
    partitions: u32,
    durability: u8,
    storage: u8,
    segment_bytes: u64,
    memory_bytes_max: u64,
    ttl_ms: u64,
}

/// The error for bytes that this build cannot decode as a command. The record's checksums were valid, so the bytes are
/// not corrupt and must come from another release.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MalformedCommand {
    /// The first byte is not a version that this build supports.
    #[error("the catalog has {}", match .found {
        Some(found) => format!(
            "a command of version {found}, and this release reads versions up to {VERSION}: run \
             the release that wrote it"
        ),
        None => "an empty command".to_owned(),
    })]
    UnknownVersion {
        /// The first byte, or `None` if the command is empty.
        found: Option<u8>,
    },
    /// An enum field has an unknown value.
    #[error("a catalog command has the unknown value {found} for {field}")]
    UnknownNumber {
        /// The name of the field.
        field: &'static str,
        /// The number that was found.
        found: u8,
    },
    /// The bytes after the version are not a valid command archive.
    #[error("malformed catalog command: {0}")]
    Archive(#[source] rancor::Error),
    /// An entry of a saved catalog is not a command that creates a log.
    #[error("an entry of the saved catalog does not create a log")]
    NotACreation,
}

/// Encodes a command for storage.
///
/// # Errors
/// Returns [`MalformedCommand::Archive`] if rkyv cannot serialize the command, which is not expected to happen.
pub fn encode(command: &Command) -> Result<Vec<u8>, MalformedCommand> {
    let stored: StoredCommand<StoredConfig> = match command {
        Command::Create { name, config, created } => StoredCommand::Create {
            name: name.clone(),
            created_us: created.get(),
            config: config.into(),
        },
        Command::Alter { id, config } => {
            StoredCommand::Alter { id: id.get(), config: config.into() }
        }
        Command::AddPartitions { id, partitions } => {
            StoredCommand::AddPartitions { id: id.get(), partitions: *partitions }
        }
        Command::Delete { id } => StoredCommand::Delete { id: id.get() },
        Command::CreateEncrypted { name, config, created, key } => StoredCommand::CreateEncrypted(
            Box::new((name.clone(), created.get(), config.into(), key.clone())),
        ),
        Command::Rewrap { id, key } => StoredCommand::Rewrap(Box::new((id.get(), key.clone()))),
        Command::CreateSpace(creation, config) => {
            StoredCommand::CreateSpace(Box::new((encode(creation)?, *config)))
        }
        Command::AlterSpace(id, config) => StoredCommand::AlterSpace(Box::new((id.get(), *config))),
        Command::WithProperties(inner, properties) => {
            let stored = (encode(inner)?, properties.clone());
            return rkyv::api::high::to_bytes_in::<_, rancor::Error>(&stored, vec![VERSION])
                .map_err(MalformedCommand::Archive);
        }
        Command::Account(change) => {
            return rkyv::api::high::to_bytes_in::<_, rancor::Error>(
                change,
                vec![VERSION_WITH_ACCOUNTS],
            )
            .map_err(MalformedCommand::Archive);
        }
    };
    rkyv::api::high::to_bytes_in::<_, rancor::Error>(&stored, vec![version_of(command)])
        .map_err(MalformedCommand::Archive)
}

/// Returns whether releases that predate format version 5 reject a log with this name.
fn is_new_name(name: &str) -> bool {
    name.starts_with('_') && !matches!(name, POSITIONS_LOG | VIEWS_LOG)
}

/// Returns the oldest format version whose readers can execute the command.
fn version_of(command: &Command) -> u8 {
    match command {
        Command::CreateEncrypted { .. } | Command::Rewrap { .. } => VERSION_WITH_KEY,
        Command::CreateSpace(..) | Command::AlterSpace(..) => VERSION_WITH_SPACES,
        Command::AddPartitions { .. } => VERSION_WITH_GROWTH,
        Command::Create { name, .. } if is_new_name(name) => VERSION_WITH_NAMES,
        Command::Create { name, .. } if name.starts_with('_') => VERSION_WITH_GROWTH,
        _ => VERSION_WITHOUT_GROWTH,
    }
}

/// Decodes a stored command. Never panics, for any input.
///
/// # Errors
/// Returns [`MalformedCommand`] if the bytes are not a valid command.
pub fn decode(bytes: &[u8]) -> Result<Command, MalformedCommand> {
    let Some((version, archive)) = bytes.split_first() else {
        return Err(MalformedCommand::UnknownVersion { found: None });
    };
    match *version {
        VERSION_WITH_ACCOUNTS => rkyv::from_bytes::<_, rancor::Error>(archive)
            .map(Command::Account)
            .map_err(MalformedCommand::Archive),
        VERSION => {
            let stored = rkyv::from_bytes::<(Vec<u8>, Vec<LogProperty>), rancor::Error>(archive);
            let (inner, properties) = stored.map_err(MalformedCommand::Archive)?;
            Ok(Command::WithProperties(decode_inner(&inner)?, properties))
        }
        VERSION_WITH_SPACES
        | VERSION_WITH_KEY
        | VERSION_WITH_NAMES
        | VERSION_WITH_GROWTH
        | VERSION_WITHOUT_GROWTH => read::<StoredConfig>(archive),
        VERSION_WITHOUT_LIFECYCLE => read::<ConfigWithoutLifecycle>(archive),
        VERSION_WITHOUT_KEYS => read::<ConfigWithoutKeys>(archive),
        other => Err(MalformedCommand::UnknownVersion { found: Some(other) }),
    }
}

/// Decodes a command that another command wraps. It must not wrap a third, which bounds the recursion.
fn decode_inner(bytes: &[u8]) -> Result<Box<Command>, MalformedCommand> {
    match bytes {
        [VERSION_WITH_SPACES | VERSION, ..] => Err(MalformedCommand::NotACreation),
        _ => decode(bytes).map(Box::new),
    }
}

/// Decodes a command from an archive whose version uses the configuration format `C`.
fn read<C>(archive: &[u8]) -> Result<Command, MalformedCommand>
where
    C: Archive + TryInto<LogConfig, Error = MalformedCommand>,
    C::Archived: for<'a> CheckBytes<HighValidator<'a, rancor::Error>>
        + Deserialize<C, HighDeserializer<rancor::Error>>,
{
    let stored = rkyv::from_bytes::<StoredCommand<C>, rancor::Error>(archive)
        .map_err(MalformedCommand::Archive)?;
    Ok(match stored {
        StoredCommand::Create { name, created_us, config } => Command::Create {
            name,
            config: config.try_into()?,
            created: Timestamp::new(created_us),
        },
        StoredCommand::Alter { id, config } => {
            Command::Alter { id: LogId::new(id), config: config.try_into()? }
        }
        StoredCommand::AddPartitions { id, partitions } => {
            Command::AddPartitions { id: LogId::new(id), partitions }
        }
        StoredCommand::Delete { id } => Command::Delete { id: LogId::new(id) },
        StoredCommand::CreateEncrypted(fields) => {
            let (name, created_us, config, key) = *fields;
            Command::create(name, config.try_into()?, Timestamp::new(created_us), Some(key))
        }
        StoredCommand::CreateSpace(fields) => {
            Command::CreateSpace(decode_inner(&fields.0)?, fields.1)
        }
        StoredCommand::AlterSpace(fields) => Command::AlterSpace(LogId::new(fields.0), fields.1),
        StoredCommand::Rewrap(fields) => {
            Command::Rewrap { id: LogId::new(fields.0), key: fields.1 }
        }
    })
}

impl From<&LogConfig> for StoredConfig {
    fn from(config: &LogConfig) -> Self {
        let without_keys = ConfigWithoutKeys {
            partitions: config.partitions,
            durability: config.durability.code(),
            storage: match config.storage {
                LogStorage::Durable => DURABLE,
                LogStorage::Memory => MEMORY,
            },
            segment_bytes: config.segment_bytes,
            memory_bytes_max: config.memory_bytes_max,
            ttl_ms: config.ttl_ms,
        };
        let LogConfig { retention, compaction, .. } = *config;
        Self {
            without_life: ConfigWithoutLifecycle { without_keys, key_index: config.key_index },
            segment_age_ms: config.segment_age_ms,
            retention_ms: retention.age_ms,
            retention_bytes: retention.bytes,
            local_retention_ms: retention.local_age_ms,
            local_retention_bytes: retention.local_bytes,
            compaction: compaction.is_on,
            compaction_lag_ms: compaction.lag_ms,
            tombstone_ms: compaction.tombstone_ms,
            tiered: config.is_tiered,
            integrity: match config.integrity {
                Integrity::None => NO_PROOFS,
                Integrity::Hash => HASHED,
                Integrity::Signed => SIGNED,
            },
        }
    }
}

impl TryFrom<StoredConfig> for LogConfig {
    type Error = MalformedCommand;

    fn try_from(stored: StoredConfig) -> Result<Self, MalformedCommand> {
        Ok(Self {
            segment_age_ms: stored.segment_age_ms,
            retention: Retention {
                age_ms: stored.retention_ms,
                bytes: stored.retention_bytes,
                local_age_ms: stored.local_retention_ms,
                local_bytes: stored.local_retention_bytes,
            },
            compaction: Compaction {
                is_on: stored.compaction,
                lag_ms: stored.compaction_lag_ms,
                tombstone_ms: stored.tombstone_ms,
            },
            is_tiered: stored.tiered,
            integrity: match stored.integrity {
                NO_PROOFS => Integrity::None,
                HASHED => Integrity::Hash,
                SIGNED => Integrity::Signed,
                found => return Err(MalformedCommand::UnknownNumber { field: "integrity", found }),
            },
            ..stored.without_life.try_into()?
        })
    }
}

impl TryFrom<ConfigWithoutLifecycle> for LogConfig {
    type Error = MalformedCommand;

    fn try_from(stored: ConfigWithoutLifecycle) -> Result<Self, MalformedCommand> {
        let key_index = stored.key_index;
        Ok(Self { key_index, ..stored.without_keys.try_into()? })
    }
}

impl TryFrom<ConfigWithoutKeys> for LogConfig {
    type Error = MalformedCommand;

    fn try_from(stored: ConfigWithoutKeys) -> Result<Self, MalformedCommand> {
        let unknown = |field, found| MalformedCommand::UnknownNumber { field, found };
        Ok(Self {
            partitions: stored.partitions,
            durability: Durability::from_code(stored.durability)
                .ok_or(unknown("durability", stored.durability))?,
            storage: match stored.storage {
                DURABLE => LogStorage::Durable,
                MEMORY => LogStorage::Memory,
                other => return Err(unknown("storage", other)),
            },
            segment_bytes: stored.segment_bytes,
            memory_bytes_max: stored.memory_bytes_max,
            ttl_ms: stored.ttl_ms,
            ..Self::default()
        })
    }
}
