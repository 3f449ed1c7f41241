//! The configuration of a partition, and the errors of opening one.

use super::Proofs;
use super::tiering::Tiering;
use crate::FormatError;
use crate::batch::SecretKey;
use crate::durability::Durability;
use crate::ids::{Epoch, LogId, Offset, PartitionId};
use crate::limits::{
    KEY_INDEX_KEYS_DEFAULT, MEMORY_BYTES_MIN, SEGMENT_BYTES_DEFAULT, SEGMENT_BYTES_MAX,
    SEGMENT_BYTES_MIN,
};
use crate::recovery::RecoveryExtent;
use crate::retention::{RetentionLimits, SegmentLifecycle};
use pyralog_runtime::IoError;
use std::path::PathBuf;
use std::time::Duration;

/// The storage for a partition's records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Storage {
    /// The records are stored in segment files.
    Durable {
        /// The partition's own directory. It is created if it does not exist.
        dir: PathBuf,
        /// This core's directory for recycled segment files. It must be on the same file system as `dir`.
        recycle: PathBuf,
    },
    /// The records are stored only in memory, and are lost when the process exits. The oldest records are evicted to
    /// make room for new records.
    Memory {
        /// The maximum total size of the partition's buffers, in bytes.
        bytes_max: u64,
        /// The maximum time for which a record is retained.
        ttl: Option<Duration>,
    },
}

/// The configuration of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionConfig {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The ownership epoch, which is written into every batch.
    pub epoch: Epoch,
    /// The durability level that every record must reach before readers can see it.
    pub durability: Durability,
    /// The size in bytes at which a segment is closed and the next one is started.
    pub segment_bytes: u64,
    /// The memory in bytes for the tail cache, which serves recent records to readers.
    pub tail_bytes: usize,
    /// Whether to maintain a key index, which finds the latest record for a key without a scan.
    pub key_index: bool,
    /// The maximum number of key hashes per segment that the key index holds in memory at once.
    pub key_index_keys_max: usize,
    /// The part of the partition that recovery reads when the partition is opened.
    pub extent: RecoveryExtent,
    /// The settings for the partition's Merkle tree, if it has one. An in-memory partition has none.
    pub proofs: Option<Proofs>,
    /// The encryption key, if the batches are encrypted. The partition needs it for compaction, key indexing and
    /// proofs.
    pub key: Option<SecretKey>,
    /// The segment age and retention settings. They do not apply to an in-memory partition.
    pub lifecycle: SegmentLifecycle,
    /// The settings for moving segments to the object store, if the partition has one.
    pub tiering: Tiering,
    /// Whether the partition is, or will become, one of several replicas. If true, the partition stays idle until it
    /// becomes a follower or the leader, even when it is opened for the first time. If false, it stays idle only if it
    /// has previously sealed an epoch.
    pub is_replica: bool,
    /// The directory for the manifest of an in-memory partition that may get replicas. It is created when the partition
    /// becomes a replica.
    pub replica_dir: Option<PathBuf>,
    /// Whether the records are stored on disk or only in memory.
    pub storage: Storage,
}

/// The part of a partition's configuration that can be changed while the partition is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionConfigChanges {
    /// The new [`PartitionConfig::durability`].
    pub durability: Durability,
    /// The new [`PartitionConfig::segment_bytes`]. It applies to segments that are started after the change.
    pub segment_bytes: u64,
    /// The maximum buffer size in bytes and the time to live of an in-memory partition. `None` for a partition with
    /// files.
    pub memory: Option<(u64, Option<Duration>)>,
    /// The new [`PartitionConfig::lifecycle`].
    pub lifecycle: SegmentLifecycle,
    /// The new [`PartitionConfig::tiering`].
    pub tiering: Tiering,
}

impl PartitionConfig {
    /// Returns the default configuration: `synced` durability (`memory` for in-memory storage), 1 GiB segments, an 8
    /// MiB tail, epoch zero and no key index.
    #[must_use]
    pub const fn new(log: LogId, partition: PartitionId, storage: Storage) -> Self {
        let durability = match storage {
            Storage::Durable { .. } => Durability::Synced,
            Storage::Memory { .. } => Durability::Memory,
        };
        Self {
            log,
            partition,
            epoch: Epoch::ZERO,
            durability,
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            tail_bytes: 8 << 20,
            key_index: false,
            key_index_keys_max: KEY_INDEX_KEYS_DEFAULT,
            extent: RecoveryExtent::AfterCheckpoint,
            proofs: None,
            key: None,
            lifecycle: SegmentLifecycle {
                segment_age: None,
                retention: RetentionLimits { age: None, bytes: None },
            },
            tiering: Tiering { is_enabled: false, local_age: Duration::ZERO, local_bytes: 0 },
            is_replica: false,
            replica_dir: None,
            storage,
        }
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// Returns an error that names the invalid setting and its limit.
    pub fn check(&self) -> Result<(), OpenError> {
        match &self.storage {
            Storage::Memory { bytes_max, .. } if *bytes_max < MEMORY_BYTES_MIN => {
                Err(OpenError::MemoryBytes { min: MEMORY_BYTES_MIN, found: *bytes_max })
            }
            Storage::Memory { .. } if self.durability != Durability::Memory => {
                Err(OpenError::Durability { found: self.durability })
            }
            Storage::Memory { .. } => Ok(()),
            Storage::Durable { .. } => {
                let (min, max) = (SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
                if (min..=max).contains(&self.segment_bytes) {
                    Ok(())
                } else {
                    Err(OpenError::SegmentBytes { min, max, found: self.segment_bytes })
                }
            }
        }
    }
}

/// The reason that a partition could not be opened. Nothing was changed on disk, unless the variant states otherwise.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The segment size is out of range.
    #[error("invalid segment size of {found} bytes: it must be at least {min} and at most {max}")]
    SegmentBytes {
        /// The minimum, in bytes.
        min: u64,
        /// The maximum, in bytes.
        max: u64,
        /// The requested value.
        found: u64,
    },
    /// The memory budget of an in-memory log is too small.
    #[error("a memory-only log of {found} bytes is too small: the minimum is {min}")]
    MemoryBytes {
        /// The minimum, in bytes.
        min: u64,
        /// The requested value.
        found: u64,
    },
    /// An in-memory log supports only `memory` durability.
    #[error("a memory-only log supports only `memory` durability, not `{found}`")]
    Durability {
        /// The requested durability level.
        found: Durability,
    },
    /// The replay of a journal failed at startup, for the given cause.
    #[error(
        "acknowledged records cannot be copied from the journal: {0}; restart the server after repairing the disk"
    )]
    Journal(String),
    /// The directory belongs to another partition.
    #[error("{dir} holds segments of another partition")]
    WrongPartition {
        /// The directory.
        dir: PathBuf,
    },
    /// Both copies of the manifest are corrupt, so the start offset of the log is unknown.
    #[error(
        "{path}: {error}, in both copies of the manifest. If other nodes have replicas, stop this \
         node and delete the partition's directory. Otherwise restore it from a backup or, if the \
         log was never tiered, move the file away; records that retention removed recently may \
         then reappear"
    )]
    Manifest {
        /// The path of the file.
        path: PathBuf,
        /// The reason that the file is invalid.
        #[source]
        error: FormatError,
    },
    /// Two reads of a segment returned different data. Opening the partition again rescans the segment.
    #[error("two reads of segment {segment:020} returned different data")]
    Changed {
        /// The base offset of the segment.
        segment: Offset,
    },
    /// A file system operation failed. Recovery may already have moved corrupt bytes to quarantine. Opening the
    /// partition again resumes from the point of failure.
    #[error("{0}")]
    Io(#[from] IoError),
}
