//! Log compaction, which keeps only the newest record for each key.
//!
//! This module does no I/O. `plan` selects the segments for a run, `map` stores the newest offset of each key in
//! the dirty part, and `filter` decides which records of a batch to keep. `partition_file::compaction` reads, writes
//! and swaps the segments.
//!
//! A compaction run processes the closed segments, starting with the first. The part of the log that no run has
//! processed yet is *dirty*. Each pass fills the map with as many keys of the dirty part as fit in memory. It then
//! scans all segments up to the last offset that it mapped, and removes every record for which the map has a newer
//! offset. If the map filled up before the end of the dirty part, the next pass continues from there. Memory use is
//! therefore independent of the number of keys, and each extra pass costs one more read of the segments. Kafka's log
//! cleaner works the same way. Sorting all keys on disk was rejected because, for any key count that fits in a core's
//! memory, sorting needs more I/O than a second pass.

pub(crate) mod filter;
pub(crate) mod map;
pub(crate) mod plan;

use std::time::Duration;

use crate::ids::{LogId, Offset, PartitionId, Timestamp};
use crate::layout::{Builder, Fields, FormatError};
use crate::limits::{COMPACTION_DIRTY_PERCENT_DEFAULT, COMPACTION_MEMORY_BYTES_DEFAULT};
use plan::{CompactionProgress, RetainedRecords};

/// Name of the file in a partition's directory that stores the progress of compaction. The file is advisory: without
/// it, the whole log is dirty.
pub const PROGRESS_NAME: &str = "compaction";

const MAGIC: [u8; 8] = *b"PYCMP001";
const VERSION: u32 = 2;
/// The older format version, which has no record count. It can still be read.
const VERSION_WITHOUT_COUNT: u32 = 1;

/// The compaction settings of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionPolicy {
    /// The latest time that the caller believes. If the wall clock is later, ages are measured from this time.
    pub now_max: Timestamp,
    /// Tombstones and transaction markers at or after this offset are kept, because another replica may still need them.
    pub erasable_end: Offset,
    /// The minimum age of a record, counted from its append, before it can be compacted.
    pub lag: Duration,
    /// The minimum time for which a tombstone is retained after it is appended. The first compaction run after this
    /// period removes the tombstone. That happens at the latest after twice this period.
    pub tombstones: Duration,
    /// The minimum percentage of bytes that must be dirty for a run to start.
    pub dirty_percent: u32,
    /// Memory in bytes for the map of each key's newest offset. A full map uses 32 bytes per key. Keys that do not fit
    /// are handled in further passes.
    pub memory_bytes: usize,
}

impl Default for CompactionPolicy {
    fn default() -> Self {
        Self {
            now_max: Timestamp::MAX,
            erasable_end: Offset::MAX,
            lag: Duration::ZERO,
            tombstones: Duration::from_hours(24),
            dirty_percent: COMPACTION_DIRTY_PERCENT_DEFAULT,
            memory_bytes: COMPACTION_MEMORY_BYTES_DEFAULT,
        }
    }
}

/// Compaction statistics of a partition since it was opened, and the work that remains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionStats {
    /// The number of passes over the segments.
    pub passes: u64,
    /// Bytes of batches read.
    pub read_bytes: u64,
    /// Bytes of segments written.
    pub written_bytes: u64,
    /// The number of segments that were replaced.
    pub replaced_segments: u64,
    /// The number of records removed because a newer record has the same key.
    pub removed_records: u64,
    /// Tombstones removed.
    pub removed_tombstones: u64,
    /// The time at which the last run ended, or zero before the first run.
    pub ran: Timestamp,
    /// The offset below which records are compacted.
    pub clean: Offset,
    /// The size in bytes of the closed segments that are eligible for compaction, as of the last check.
    pub bytes: u64,
    /// The size in bytes of the eligible segments that are new since the last run.
    pub dirty_bytes: u64,
}

/// Encodes the compaction progress file.
pub(crate) fn encode(log: LogId, partition: PartitionId, progress: &CompactionProgress) -> Vec<u8> {
    let mut builder = Builder::new(MAGIC, VERSION);
    builder.u64(log.get()).u32(partition.get());
    builder.u32(u32::from(progress.oldest_tombstone.is_some())).u64(progress.clean.get());
    builder.i64(progress.oldest_tombstone.unwrap_or_default().get()).i64(progress.ran.get());
    let RetainedRecords { from, until, records } = progress.kept_records;
    builder.u64(from.get()).u64(until.get()).u64(records);
    builder.finish()
}

/// Decodes the partition's compaction progress file.
///
/// # Errors
/// Fails if the file is invalid. The whole log is then treated as dirty.
pub(crate) fn decode(
    bytes: &[u8],
    log: LogId,
    partition: PartitionId,
) -> Result<CompactionProgress, FormatError> {
    let (mut fields, counts) = match Fields::open(bytes, MAGIC, VERSION) {
        Err(FormatError::Version { found: VERSION_WITHOUT_COUNT }) => {
            (Fields::open(bytes, MAGIC, VERSION_WITHOUT_COUNT)?, false)
        }
        opened => (opened?, true),
    };
    if (fields.u64()?, fields.u32()?) != (log.get(), partition.get()) {
        return Err(FormatError::Foreign);
    }
    let has_tombstone = fields.u32()? != 0;
    let clean = Offset::new(fields.u64()?);
    let tombstone = Timestamp::new(fields.i64()?);
    let ran = Timestamp::new(fields.i64()?);
    let kept_records = if counts {
        let (from, until) = (Offset::new(fields.u64()?), Offset::new(fields.u64()?));
        RetainedRecords { from, until, records: fields.u64()? }
    } else {
        RetainedRecords::default()
    };
    fields.end()?;
    Ok(CompactionProgress {
        clean,
        oldest_tombstone: has_tombstone.then_some(tombstone),
        ran,
        kept_records,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_comes_back_whole_or_not_at_all() {
        let (log, partition) = (LogId::new(7), PartitionId::new(1));
        let tombstones = [None, Some(Timestamp::new(-5))];
        for oldest_tombstone in tombstones {
            let ran = Timestamp::new(77);
            let kept_records =
                RetainedRecords { from: Offset::new(3), until: Offset::new(1300), records: 297 };
            let progress = CompactionProgress {
                clean: Offset::new(1234),
                oldest_tombstone,
                ran,
                kept_records,
            };
            let bytes = encode(log, partition, &progress);
            assert_eq!(decode(&bytes, log, partition), Ok(progress));
            assert_eq!(decode(&bytes, log, PartitionId::new(2)), Err(FormatError::Foreign));
            for at in 0..bytes.len() {
                let mut broken = bytes.clone();
                broken[at] ^= 8;
                assert!(decode(&broken, log, partition).is_err(), "byte {at}");
                assert!(decode(&bytes[..at], log, partition).is_err(), "{at} bytes");
            }
        }
    }
}
