//! The lifecycle settings of a log: retention, compaction, tiering and proofs.

use core::fmt;

use rkyv::{Archive, Deserialize, Serialize};

use super::{ConfigError, LogChanges, LogConfig, LogStorage, range};
use crate::limits::{LIFE_MS_MAX, RETENTION_BYTES_MAX, SEGMENT_AGE_MS_MIN};

/// The limits at which a partition deletes its oldest segments. Zero means no limit. If two limits are set, the one
/// reached first applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Archive, Serialize, Deserialize)]
pub struct Retention {
    /// The maximum age of a segment, in milliseconds since its newest record was appended.
    pub age_ms: u64,
    /// The maximum size of a partition across all tiers, in bytes.
    pub bytes: u64,
    /// The age in milliseconds at which a segment's local file is deleted. The file is deleted only if the segment is
    /// also in the object store.
    pub local_age_ms: u64,
    /// The maximum size in bytes of a partition's local files. Above it, files that are also in the object store are
    /// deleted.
    pub local_bytes: u64,
}

/// The settings for compaction, which keeps only the newest record of each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Archive, Serialize, Deserialize)]
pub struct Compaction {
    /// Whether compaction is enabled.
    pub is_on: bool,
    /// The minimum age in milliseconds that a record must reach, counted from its append, before it can be compacted.
    pub lag_ms: u64,
    /// The time in milliseconds for which a tombstone is kept, so that readers see the deletion.
    pub tombstone_ms: u64,
}

impl Retention {
    pub(super) fn changed(self, changes: &LogChanges) -> Self {
        // Disabling tiering also clears the local retention limits, because without the object store no file may be
        // deleted early.
        let (local_age_ms, local_bytes) = match changes.is_tiered {
            Some(false) => (0, 0),
            _ => (self.local_age_ms, self.local_bytes),
        };
        Self {
            age_ms: changes.retention_ms.unwrap_or(self.age_ms),
            bytes: changes.retention_bytes.unwrap_or(self.bytes),
            local_age_ms: changes.local_retention_ms.unwrap_or(local_age_ms),
            local_bytes: changes.local_retention_bytes.unwrap_or(local_bytes),
        }
    }
}

impl Compaction {
    pub(super) fn changed(self, changes: &LogChanges) -> Self {
        Self {
            is_on: changes.compaction.unwrap_or(self.is_on),
            lag_ms: changes.compaction_lag_ms.unwrap_or(self.lag_ms),
            tombstone_ms: changes.tombstone_ms.unwrap_or(self.tombstone_ms),
        }
    }
}

impl Default for Compaction {
    /// Returns settings with compaction disabled, no lag, and tombstones kept for one day.
    fn default() -> Self {
        Self { is_on: false, lag_ms: 0, tombstone_ms: 24 * 3600 * 1000 }
    }
}

/// The integrity level of a log, which determines what can be proven about its records.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Archive,
    Serialize,
    Deserialize,
)]
pub enum Integrity {
    /// Checksums only.
    #[default]
    None,
    /// A Merkle tree over the batches. It detects corruption, but does not prevent forgery.
    Hash,
    /// A Merkle tree, and checkpoints of the tree that are signed with the node key.
    Signed,
}

impl Integrity {
    /// All levels, from weakest to strongest.
    pub const ALL: [Self; 3] = [Self::None, Self::Hash, Self::Signed];
}

impl fmt::Display for Integrity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Hash => "hash",
            Self::Signed => "signed",
        })
    }
}

/// Validates the lifecycle settings of `config`.
pub(super) fn check(config: &LogConfig) -> Result<(), ConfigError> {
    let LogConfig { segment_age_ms, retention, compaction, .. } = *config;
    if segment_age_ms > 0 {
        range("segment_age_ms", segment_age_ms, SEGMENT_AGE_MS_MIN, LIFE_MS_MAX)?;
    }
    range("retention_ms", retention.age_ms, 0, LIFE_MS_MAX)?;
    range("retention_bytes", retention.bytes, 0, RETENTION_BYTES_MAX)?;
    range("local_retention_ms", retention.local_age_ms, 0, LIFE_MS_MAX)?;
    range("local_retention_bytes", retention.local_bytes, 0, RETENTION_BYTES_MAX)?;
    range("compaction_lag_ms", compaction.lag_ms, 0, LIFE_MS_MAX)?;
    range("tombstone_ms", compaction.tombstone_ms, 0, LIFE_MS_MAX)?;
    if config.storage == LogStorage::Memory {
        let needing = [
            ("tiered", config.is_tiered),
            ("integrity", config.integrity != Integrity::None),
            ("retention", retention != Retention::default()),
        ];
        if let Some((field, _)) = needing.into_iter().find(|(_, is_set)| *is_set) {
            return Err(ConfigError::NeedsFiles { field });
        }
    }
    if compaction.is_on && config.integrity != Integrity::None {
        return Err(ConfigError::CompactionWithProofs { integrity: config.integrity });
    }
    let is_local = retention.local_age_ms > 0 || retention.local_bytes > 0;
    if is_local && !config.is_tiered {
        return Err(ConfigError::LocalWithoutTier);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_retention_goes_when_tiering_is_switched_off_and_cannot_be_set_without() {
        let retention = Retention { age_ms: 9, bytes: 8, local_age_ms: 7, local_bytes: 6 };
        let config = LogConfig { is_tiered: true, retention, ..LogConfig::default() };
        let off = LogChanges { is_tiered: Some(false), ..LogChanges::default() };
        let retention = Retention { local_age_ms: 0, local_bytes: 0, ..retention };
        let untiered = LogConfig { is_tiered: false, retention, ..config };
        assert_eq!(config.changed(&off), Ok(untiered));
        for changes in [
            LogChanges { local_retention_ms: Some(7), ..off },
            LogChanges { local_retention_bytes: Some(6), ..off },
        ] {
            assert_eq!(config.changed(&changes), Err(ConfigError::LocalWithoutTier));
        }
    }
}
