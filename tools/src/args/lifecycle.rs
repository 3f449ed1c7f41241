//! Arguments that control the lifecycle of a log's records.

use clap::{Args, ValueEnum};
use pyralog_client::{Integrity, LogChanges};
use pyralog_formats::quantity::parse_size;

use super::log::Switch;

/// Retention, compaction and tiering options of `log create` and `log alter`.
#[derive(Args, Debug, Default)]
pub(crate) struct LifecycleArgs {
    /// Close a segment when it reaches this age, regardless of its size
    #[arg(long, value_name = "DURATION|none", value_parser = millis_or_none)]
    pub(crate) segment_age: Option<u64>,
    /// Delete segments whose newest record is older than this
    #[arg(long, value_name = "DURATION|none", value_parser = millis_or_none)]
    pub(crate) retention: Option<u64>,
    /// Delete the oldest segments when a partition exceeds this size
    #[arg(long, value_name = "SIZE|none", value_parser = size_or_none)]
    pub(crate) retention_size: Option<u64>,
    /// If a segment is in the object store, delete its local file once the segment reaches this age
    #[arg(long, value_name = "DURATION|none", value_parser = millis_or_none)]
    pub(crate) local_retention: Option<u64>,
    /// When a partition's local data exceeds this size, delete the oldest local segment files that have a copy in the
    /// object store
    #[arg(long, value_name = "SIZE|none", value_parser = size_or_none)]
    pub(crate) local_retention_size: Option<u64>,
    /// Keep only the newest record of each key; segments in the object store are no longer compacted
    #[arg(long, value_name = "on|off", value_enum)]
    pub(crate) compact: Option<Switch>,
    /// Do not compact records younger than this
    #[arg(long, value_name = "DURATION|none", value_parser = millis_or_none)]
    pub(crate) compaction_lag: Option<u64>,
    /// Keep tombstones for at least this long
    #[arg(long, value_name = "DURATION|none", value_parser = millis_or_none)]
    pub(crate) tombstone_retention: Option<u64>,
    /// Move closed segments to the server's object store, where they are no longer compacted
    #[arg(long, value_name = "on|off", value_enum)]
    pub(crate) tiered: Option<Switch>,
}

/// The integrity level of a log, which determines the proofs available for its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum IntegrityArg {
    /// Checksums only
    None,
    /// A Merkle tree over the batches
    Hash,
    /// A Merkle tree, and checkpoints signed by the node
    Signed,
}

pyralog_text::convert_variants! { IntegrityArg => Integrity: None, Hash, Signed }

impl LifecycleArgs {
    /// Returns `changes` with the lifecycle fields set from these arguments.
    pub(crate) fn apply_to_changes(&self, changes: LogChanges) -> LogChanges {
        let on = |switch: Option<Switch>| switch.map(|switch| switch == Switch::On);
        LogChanges {
            segment_age_ms: self.segment_age,
            retention_ms: self.retention,
            retention_bytes: self.retention_size,
            local_retention_ms: self.local_retention,
            local_retention_bytes: self.local_retention_size,
            compaction: on(self.compact),
            compaction_lag_ms: self.compaction_lag,
            tombstone_ms: self.tombstone_retention,
            is_tiered: on(self.tiered),
            ..changes
        }
    }
}

/// Parses a duration such as `7d` into whole milliseconds. `none` returns zero, which means unlimited.
pub(super) fn millis_or_none(text: &str) -> Result<u64, String> {
    if text == "none" { Ok(0) } else { super::log::millis(text) }
}

/// Parses a size such as `64GiB` into bytes. `none` returns zero, which means unlimited.
fn size_or_none(text: &str) -> Result<u64, String> {
    match text {
        "none" => Ok(0),
        text => parse_size(text).map_err(|error| error.to_string()),
    }
}
