//! History types for the record lifecycle: retention, compaction, tiering and proofs.

use super::{LogPartition, Mark, SeenRecord};

/// The lifecycle settings of a log. A retention limit of zero means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lifecycle {
    /// A segment is deleted once its newest record is this many milliseconds old.
    pub retention_ms: u64,
    /// The partition size in bytes above which the oldest segments are deleted.
    pub retention_bytes: u64,
    /// Whether only the newest record of each key is kept.
    pub is_compacted: bool,
    /// The minimum age in milliseconds that a record must reach before it may be compacted.
    pub lag_ms: u64,
    /// The time in milliseconds for which a tombstone is retained.
    pub tombstone_ms: u64,
    /// Whether closed segments are uploaded to the object store.
    pub is_tiered: bool,
    /// Whether the log provides inclusion proofs for its records.
    pub is_proven: bool,
}

/// Changes to a [`Lifecycle`]. A field that is `None` leaves its setting unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LifecycleChanges {
    /// The new value of [`Lifecycle::retention_ms`].
    pub retention_ms: Option<u64>,
    /// The new value of [`Lifecycle::retention_bytes`].
    pub retention_bytes: Option<u64>,
    /// The new value of [`Lifecycle::is_compacted`].
    pub is_compacted: Option<bool>,
    /// The new value of [`Lifecycle::lag_ms`].
    pub lag_ms: Option<u64>,
    /// The new value of [`Lifecycle::tombstone_ms`].
    pub tombstone_ms: Option<u64>,
    /// The new value of [`Lifecycle::is_tiered`].
    pub is_tiered: Option<bool>,
}

/// An object in the object store that no manifest lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Orphan {
    /// The object's key.
    pub key: String,
    /// The partition that the object belongs to.
    pub place: LogPartition,
}

/// An acknowledged request to remove the oldest records of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Truncated {
    /// The history position just before the request was sent.
    pub begun: Mark,
    /// The partition that the event refers to.
    pub place: LogPartition,
    /// The first offset that the client requested to keep.
    pub before: u64,
    /// The low watermark in the response.
    pub low: u64,
}

/// A signed checkpoint of a partition's Merkle tree, as a client received it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointSeen {
    /// The history position just before the request was sent.
    pub begun: Mark,
    /// The partition that the event refers to.
    pub place: LogPartition,
    /// The cluster id in the checkpoint.
    pub cluster: u64,
    /// The number of batches in the tree.
    pub tree_size: u64,
    /// The offset after the last record that the tree covers.
    pub end: u64,
    /// The root hash of the tree.
    pub root: [u8; 32],
}

/// A record whose inclusion proof a client verified against a trusted checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProvenRecord {
    /// The history position just before the request was sent.
    pub begun: Mark,
    /// The partition that the event refers to.
    pub place: LogPartition,
    /// The proven record.
    pub seen: SeenRecord,
}

/// A record's compaction key, and whether the record is a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The index of the key in the log's small set of keys.
    pub number: u16,
    /// Whether the record deletes the key.
    pub is_tombstone: bool,
}
