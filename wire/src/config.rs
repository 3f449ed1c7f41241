//! The configuration of a log: its settings, their valid ranges, and the allowed changes.

mod lifecycle;

use core::fmt;

use pyralog_formats::durability::Durability;
use rkyv::{Archive, Deserialize, Serialize};

use crate::limits::{
    MEMORY_BYTES_DEFAULT, MEMORY_BYTES_MAX, MEMORY_BYTES_MIN, PARTITIONS_MAX,
    SEGMENT_AGE_MS_DEFAULT, SEGMENT_BYTES_DEFAULT, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN,
    SEGMENT_BYTES_UNIT, TTL_MS_MAX,
};
use crate::raw::{DurabilityAsNumber, OptionalDurabilityAsNumber};
pub use lifecycle::{Compaction, Integrity, Retention};

/// The storage that holds the records of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Archive, Serialize, Deserialize)]
pub enum LogStorage {
    /// The log is stored in files.
    #[default]
    Durable,
    /// In memory, within a memory budget. The oldest records are dropped first.
    Memory,
}

impl fmt::Display for LogStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Durable => "durable",
            Self::Memory => "memory",
        })
    }
}

/// The configuration of a log.
///
/// Every field has a value regardless of the storage type, so that a configuration can be printed and compared as a
/// whole. Fields that do not apply to the log's storage type have no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Archive, Serialize, Deserialize)]
pub struct LogConfig {
    /// The number of partitions, from 1 to [`PARTITIONS_MAX`]. After creation, only an `AddPartitions` request can
    /// change it.
    pub partitions: u32,
    /// The durability that an acknowledgement guarantees, unless a request overrides it. Readers see records once they
    /// reach this durability.
    #[rkyv(with = DurabilityAsNumber)]
    pub durability: Durability,
    /// The storage type. Fixed at creation.
    pub storage: LogStorage,
    /// Size of a segment file in bytes.
    pub segment_bytes: u64,
    /// The memory budget of each partition of an in-memory log, in bytes.
    pub memory_bytes_max: u64,
    /// The age in milliseconds at which a record of an in-memory log may be dropped. 0 means never.
    pub ttl_ms: u64,
    /// Whether keys are indexed, so that the newest record with a key is found without a scan.
    pub key_index: bool,
    /// The age in milliseconds at which a segment is closed regardless of its size. 0 means never.
    pub segment_age_ms: u64,
    /// The limits at which the oldest segments are deleted.
    pub retention: Retention,
    /// The compaction settings. Compaction keeps only the newest record of each key.
    pub compaction: Compaction,
    /// Whether closed segments are uploaded to the server's object store.
    pub is_tiered: bool,
    /// The integrity level, which determines what can be proven about the records. Fixed at creation.
    pub integrity: Integrity,
}

impl Default for LogConfig {
    /// Returns a configuration with one durable partition, `synced` durability and 1 GiB segments.
    fn default() -> Self {
        Self {
            partitions: 1,
            durability: Durability::Synced,
            storage: LogStorage::Durable,
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            memory_bytes_max: MEMORY_BYTES_DEFAULT,
            ttl_ms: 0,
            key_index: false,
            segment_age_ms: SEGMENT_AGE_MS_DEFAULT,
            retention: Retention::default(),
            compaction: Compaction::default(),
            is_tiered: false,
            integrity: Integrity::None,
        }
    }
}

impl LogConfig {
    /// Returns a configuration with one in-memory partition, the default memory budget and `memory` durability.
    #[must_use]
    pub fn memory() -> Self {
        Self { durability: Durability::Memory, storage: LogStorage::Memory, ..Self::default() }
    }

    /// Checks that every field is in range and consistent with the others.
    ///
    /// # Errors
    /// Returns an error for the first invalid field.
    pub fn check(&self) -> Result<(), ConfigError> {
        range("partitions", self.partitions.into(), 1, PARTITIONS_MAX.into())?;
        range("segment_bytes", self.segment_bytes, SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)?;
        if !self.segment_bytes.is_multiple_of(SEGMENT_BYTES_UNIT) {
            return Err(ConfigError::NotMultiple {
                field: "segment_bytes",
                value: self.segment_bytes,
                unit: SEGMENT_BYTES_UNIT,
            });
        }
        range("memory_bytes_max", self.memory_bytes_max, MEMORY_BYTES_MIN, MEMORY_BYTES_MAX)?;
        range("ttl_ms", self.ttl_ms, 0, TTL_MS_MAX)?;
        if self.storage == LogStorage::Memory && self.durability > Durability::Memory {
            return Err(ConfigError::DurabilityInMemory { durability: self.durability });
        }
        lifecycle::check(self)
    }

    /// Returns this configuration with `changes` applied.
    ///
    /// # Errors
    /// Fails if `changes` is empty or the result is invalid.
    pub fn changed(&self, changes: &LogChanges) -> Result<Self, ConfigError> {
        if *changes == LogChanges::default() {
            return Err(ConfigError::NoChange);
        }
        let result = self.with(changes);
        result.check()?;
        Ok(result)
    }

    /// Returns this configuration with `changes` applied, without validating the result.
    fn with(&self, changes: &LogChanges) -> Self {
        Self {
            durability: changes.durability.unwrap_or(self.durability),
            segment_bytes: changes.segment_bytes.unwrap_or(self.segment_bytes),
            memory_bytes_max: changes.memory_bytes_max.unwrap_or(self.memory_bytes_max),
            ttl_ms: changes.ttl_ms.unwrap_or(self.ttl_ms),
            key_index: changes.key_index.unwrap_or(self.key_index),
            segment_age_ms: changes.segment_age_ms.unwrap_or(self.segment_age_ms),
            retention: self.retention.changed(changes),
            compaction: self.compaction.changed(changes),
            is_tiered: changes.is_tiered.unwrap_or(self.is_tiered),
            ..*self
        }
    }

    /// Returns the configuration that a server with durable storage gives to the internal logs that clients use. These
    /// logs are compacted and have a key index.
    #[must_use]
    pub fn internal() -> Self {
        Self {
            key_index: true,
            segment_bytes: 16 << 20,
            compaction: Compaction { is_on: true, ..Compaction::default() },
            ..Self::default()
        }
    }

    /// Returns the configuration of the audit log. The log is signed, so that any modification is detectable.
    #[must_use]
    pub fn audit() -> Self {
        Self { integrity: Integrity::Signed, segment_bytes: 16 << 20, ..Self::default() }
    }
}

/// The settings given when a log is created. A field that is `None` gets the server's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Archive, Serialize, Deserialize)]
pub struct LogOptions {
    /// Sets [`LogConfig::partitions`].
    pub partitions: Option<u32>,
    /// Sets [`LogConfig::storage`].
    pub storage: Option<LogStorage>,
    /// Sets [`LogConfig::integrity`].
    pub integrity: Option<Integrity>,
    /// The settings that can also be changed later.
    pub changeable: LogChanges,
}

impl From<LogConfig> for LogOptions {
    /// Returns the options that leave nothing to the server's defaults.
    fn from(config: LogConfig) -> Self {
        let LogConfig { retention, compaction, .. } = config;
        let changeable = LogChanges {
            durability: Some(config.durability),
            segment_bytes: Some(config.segment_bytes),
            memory_bytes_max: Some(config.memory_bytes_max),
            ttl_ms: Some(config.ttl_ms),
            key_index: Some(config.key_index),
            segment_age_ms: Some(config.segment_age_ms),
            retention_ms: Some(retention.age_ms),
            retention_bytes: Some(retention.bytes),
            local_retention_ms: Some(retention.local_age_ms),
            local_retention_bytes: Some(retention.local_bytes),
            compaction: Some(compaction.is_on),
            compaction_lag_ms: Some(compaction.lag_ms),
            tombstone_ms: Some(compaction.tombstone_ms),
            is_tiered: Some(config.is_tiered),
        };
        Self {
            partitions: Some(config.partitions),
            storage: Some(config.storage),
            integrity: Some(config.integrity),
            changeable,
        }
    }
}

impl LogOptions {
    /// Applies these options to the server's `defaults`. From defaults for logs with files, an in-memory log inherits
    /// only the number of partitions.
    #[must_use]
    pub fn over(&self, defaults: LogConfig) -> LogConfig {
        let base = match self.storage {
            Some(LogStorage::Memory) if defaults.storage != LogStorage::Memory => {
                LogConfig { partitions: defaults.partitions, ..LogConfig::memory() }
            }
            _ if self.keeps_history() => LogConfig { retention: Retention::default(), ..defaults },
            _ => defaults,
        };
        LogConfig {
            partitions: self.partitions.unwrap_or(base.partitions),
            integrity: self.integrity.unwrap_or(base.integrity),
            ..base.with(&self.changeable)
        }
    }

    /// Returns whether the log has state or proofs, from which a default retention must not delete records.
    #[must_use]
    pub fn keeps_history(&self) -> bool {
        self.changeable.compaction == Some(true)
            || self.integrity.is_some_and(|it| it != Integrity::None)
    }
}

/// Changes to a [`LogConfig`]. A field that is `None` stays unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Archive, Serialize, Deserialize)]
pub struct LogChanges {
    /// The new durability.
    #[rkyv(with = OptionalDurabilityAsNumber)]
    pub durability: Option<Durability>,
    /// The size in bytes of segments that are created from now on.
    pub segment_bytes: Option<u64>,
    /// The new memory budget of each in-memory partition, in bytes.
    pub memory_bytes_max: Option<u64>,
    /// The new time to live in milliseconds. `Some(0)` disables it.
    pub ttl_ms: Option<u64>,
    /// Whether keys are indexed from now on.
    pub key_index: Option<bool>,
    /// The new age in milliseconds at which segments are closed. `Some(0)` means never.
    pub segment_age_ms: Option<u64>,
    /// The new [`Retention::age_ms`].
    pub retention_ms: Option<u64>,
    /// The new [`Retention::bytes`].
    pub retention_bytes: Option<u64>,
    /// The new [`Retention::local_age_ms`].
    pub local_retention_ms: Option<u64>,
    /// The new [`Retention::local_bytes`].
    pub local_retention_bytes: Option<u64>,
    /// The new [`Compaction::is_on`].
    pub compaction: Option<bool>,
    /// The new [`Compaction::lag_ms`].
    pub compaction_lag_ms: Option<u64>,
    /// The new [`Compaction::tombstone_ms`].
    pub tombstone_ms: Option<u64>,
    /// Whether segments are uploaded to the object store from now on. Segments that were already uploaded stay there.
    /// Disabling tiering also clears the local retention limits.
    pub is_tiered: Option<bool>,
}

/// The reason why a configuration is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A value is outside its allowed range.
    #[error("{field} is {value}: allowed are {min} to {max}")]
    OutOfRange {
        /// The name of the field.
        field: &'static str,
        /// The rejected value.
        value: u64,
        /// The smallest allowed value.
        min: u64,
        /// The largest allowed value.
        max: u64,
    },
    /// A value is not a multiple of its required unit.
    #[error("{field} is {value}: it must be a multiple of {unit}")]
    NotMultiple {
        /// The name of the field.
        field: &'static str,
        /// The rejected value.
        value: u64,
        /// The number that the value must be a multiple of.
        unit: u64,
    },
    /// An in-memory log cannot guarantee that records survive the end of the process.
    #[error(
        "an in-memory log cannot provide durability {durability}: use durability memory, or \
         durable storage"
    )]
    DurabilityInMemory {
        /// The requested durability.
        durability: Durability,
    },
    /// The setting requires files. An in-memory log has no segments to retain, compact, tier or prove.
    #[error(
        "{field} requires durable storage: create the log with durable storage (an in-memory log \
         has ttl_ms and memory_bytes_max instead)"
    )]
    NeedsFiles {
        /// The name of the field.
        field: &'static str,
    },
    /// Compaction cannot be combined with proofs, because it removes records from batches that were hashed or signed.
    #[error(
        "a log with integrity {integrity} must keep every batch as it was hashed, so it cannot be \
         compacted in place: set retention, or write the newest values to another log that is \
         compacted"
    )]
    CompactionWithProofs {
        /// The integrity level of the log.
        integrity: Integrity,
    },
    /// Local retention requires tiering, because a file may be deleted early only if the object store has a copy.
    #[error(
        "local retention is for tiered logs: enable tiering, or use retention_ms and \
         retention_bytes instead"
    )]
    LocalWithoutTier,
    /// The change sets no field.
    #[error("no change was specified: set at least one field")]
    NoChange,
}

pub(crate) fn range(
    field: &'static str,
    value: u64,
    min: u64,
    max: u64,
) -> Result<(), ConfigError> {
    if (min..=max).contains(&value) {
        Ok(())
    } else {
        Err(ConfigError::OutOfRange { field, value, min, max })
    }
}
