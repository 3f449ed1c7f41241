//! The recovery checkpoint, which lets a restart skip a full scan, and the list of corrupt ranges.
//!
//! A recovery checkpoint is advisory, with one guarantee: everything that it reports as synced *was* synced, because it
//! is written after the sync. It stores the closed segments with their ends, and the producer sessions. It also stores
//! two positions: where a scan of the newest segment must start, and where the current incarnation began. If the
//! checkpoint is missing or invalid, recovery scans everything. The list of corrupt ranges is a separate file, because
//! the list must survive when a checkpoint is discarded.

use crate::ids::{LogId, Offset, PartitionId, Timestamp};
use crate::layout::{Builder, Fields, FormatError};
use crate::manifest::Manifest;
use crate::mark::Incarnation;
use crate::partition::ClosedSegment;
use crate::recovery::CorruptRange;
use crate::recovery::scan::IncarnationStart;
use crate::segment::FilePosition;
use crate::sessions::Sessions;
use crate::transactions::Transactions;

/// Name of the recovery checkpoint file in a partition's directory.
pub const CHECKPOINT_NAME: &str = "checkpoint";

/// Name of the file that lists corrupt ranges, in a partition's directory.
pub const CORRUPT_RANGES_NAME: &str = "damaged";

const CHECKPOINT_MAGIC: [u8; 8] = *b"PYCHK001";
const CORRUPT_RANGES_MAGIC: [u8; 8] = *b"PYDMG001";
const VERSION: u32 = 3;
/// The older format version, which has no transaction state. It can still be read.
const VERSION_WITHOUT_TRANSACTIONS: u32 = 2;
const CORRUPT_RANGES_VERSION: u32 = 1;
const CLOSED_BYTES: usize = 48;
const CORRUPT_RANGE_BYTES: usize = 40;

/// The contents of a recovery checkpoint file.
#[derive(Clone, Debug)]
pub(crate) struct Checkpoint {
    pub(crate) log: LogId,
    pub(crate) partition: PartitionId,
    pub(crate) incarnation: Incarnation,
    /// The position at which the incarnation begins.
    pub(crate) opening: IncarnationStart,
    /// Whether the partition was closed cleanly, in which case the newest segment ends with a clean mark.
    pub(crate) clean: bool,
    /// Append time of the last record.
    pub(crate) append_time: Timestamp,
    /// The generation of the newest segment, whose base offset is `start.segment`.
    pub(crate) generation: u64,
    pub(crate) start: RecoveryScanStart,
    /// The segments before the newest segment, in order. See [`Self::closed_of`].
    pub(crate) closed: Vec<ClosedSegment>,
    pub(crate) sessions: Sessions,
    pub(crate) transactions: Transactions,
}

/// The point at which a recovery scan starts. Everything before it was on stable storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecoveryScanStart {
    pub(crate) segment: Offset,
    pub(crate) position: FilePosition,
    pub(crate) offset: Offset,
}

impl Checkpoint {
    /// Returns the closed segments that a checkpoint lists. A replicated partition omits segments that are only in the
    /// object store, because they may come from another replica and overlap the local segments.
    pub(crate) fn closed_of(manifest: &Manifest, closed: &[ClosedSegment]) -> Vec<ClosedSegment> {
        let is_here = |closed: &&ClosedSegment| {
            let remote = manifest.remote_at(closed.base);
            let remote = remote.filter(|remote| remote.generation == closed.generation);
            manifest.replica.is_none() || remote.is_none_or(|remote| remote.is_local)
        };
        closed.iter().filter(is_here).copied().collect()
    }

    /// Returns the producer sessions as they were at the offset where the recovery scan starts. Later batches are
    /// excluded, because they may have been rolled back for lack of disk space, and their offsets reused. The scan then
    /// adds the later batches that are really in the log.
    pub(crate) fn sessions_at_start(&self) -> Sessions {
        let mut sessions = self.sessions.clone();
        sessions.roll_back(self.start.offset);
        sessions
    }

    /// Returns the transactions as they were at the start of the scan. See [`Self::sessions_at_start`].
    pub(crate) fn transactions_at_start(&self) -> Transactions {
        let mut transactions = self.transactions.clone();
        transactions.roll_back(self.start.offset);
        transactions
    }

    /// Returns the generation of the segment at `base`, if the checkpoint lists that segment.
    pub(crate) fn generation_of(&self, base: Offset) -> Option<u64> {
        let newest = (self.start.segment == base).then_some(self.generation);
        self.closed_at(base).map(|closed| closed.generation).or(newest)
    }

    /// Returns the closed segment whose base offset is `base`.
    pub(crate) fn closed_at(&self, base: Offset) -> Option<&ClosedSegment> {
        self.closed.iter().find(|closed| closed.base == base)
    }

    /// Returns whether `base` is inside a closed segment that starts earlier. If so, compaction has merged the segment
    /// at `base` into the earlier segment and deleted its file. If that file exists anyway, an operator must have
    /// restored it.
    pub(crate) fn covers(&self, base: Offset) -> bool {
        let after = self.closed.partition_point(|closed| closed.base < base);
        self.closed[..after].last().is_some_and(|closed| base < closed.end)
    }

    /// Encodes the contents of the file.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut builder = Builder::new(CHECKPOINT_MAGIC, VERSION);
        builder.u64(self.log.get()).u32(self.partition.get()).u32(self.incarnation.get());
        builder.u64(self.opening.segment.get()).u64(self.opening.position.get());
        builder.u32(self.opening.incarnation.get()).u32(u32::from(self.clean));
        builder.i64(self.append_time.get()).u64(self.generation);
        builder.u64(self.start.segment.get()).u64(self.start.position.get());
        builder.u64(self.start.offset.get()).u64(self.closed.len() as u64);
        for closed in &self.closed {
            builder.u64(closed.base.get()).u64(closed.generation).u64(closed.end.get());
            builder.u64(closed.end_position.get()).i64(closed.time_max.get());
            builder.i64(closed.append_max.get());
        }
        self.sessions.encode(&mut builder);
        self.transactions.encode(&mut builder);
        builder.finish()
    }

    /// Decodes the contents of the file.
    ///
    /// # Errors
    /// Fails if the file is corrupt, invalid or has an unsupported version.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let (mut fields, has_transactions) = match Fields::open(bytes, CHECKPOINT_MAGIC, VERSION) {
            Err(FormatError::Version { found: VERSION_WITHOUT_TRANSACTIONS }) => {
                (Fields::open(bytes, CHECKPOINT_MAGIC, VERSION_WITHOUT_TRANSACTIONS)?, false)
            }
            opened => (opened?, true),
        };
        let log = LogId::new(fields.u64()?);
        let partition = PartitionId::new(fields.u32()?);
        let incarnation = Incarnation::new(fields.u32()?);
        let opening = IncarnationStart {
            segment: Offset::new(fields.u64()?),
            position: FilePosition::new(fields.u64()?),
            incarnation: Incarnation::new(fields.u32()?),
        };
        let clean = match fields.u32()? {
            0 => false,
            1 => true,
            _ => return Err(FormatError::Field { field: "clean" }),
        };
        let append_time = Timestamp::new(fields.i64()?);
        let generation = fields.u64()?;
        let start = RecoveryScanStart {
            segment: Offset::new(fields.u64()?),
            position: FilePosition::new(fields.u64()?),
            offset: Offset::new(fields.u64()?),
        };
        let count = fields.count(CLOSED_BYTES)?;
        let mut closed = Vec::with_capacity(count);
        for _ in 0..count {
            closed.push(ClosedSegment {
                base: Offset::new(fields.u64()?),
                generation: fields.u64()?,
                end: Offset::new(fields.u64()?),
                end_position: FilePosition::new(fields.u64()?),
                time_max: Timestamp::new(fields.i64()?),
                append_max: Timestamp::new(fields.i64()?),
            });
        }
        let sessions = Sessions::decode(&mut fields)?;
        let transactions = if has_transactions {
            Transactions::decode(&mut fields)?
        } else {
            Transactions::default()
        };
        fields.end()?;
        let checkpoint = Self {
            log,
            partition,
            incarnation,
            opening,
            clean,
            append_time,
            generation,
            start,
            closed,
            sessions,
            transactions,
        };
        if checkpoint.is_consistent() {
            Ok(checkpoint)
        } else {
            Err(FormatError::Field { field: "segments" })
        }
    }

    /// Returns whether the segments are in order without overlap, and the scan starts within the newest segment.
    fn is_consistent(&self) -> bool {
        let rising = self.closed.windows(2).all(|pair| pair[0].end <= pair[1].base);
        let last = self.closed.last();
        rising
            && self.closed.iter().all(|closed| closed.base <= closed.end)
            && last.is_none_or(|closed| closed.end <= self.start.segment)
            && self.start.segment <= self.start.offset
            && self.start.position >= FilePosition::STREAM_START
            && self.start.position.get().is_multiple_of(64)
    }
}

/// Encodes the file that lists the corrupt ranges in `damages`.
pub(crate) fn encode_damages(damages: &[CorruptRange]) -> Vec<u8> {
    let mut builder = Builder::new(CORRUPT_RANGES_MAGIC, CORRUPT_RANGES_VERSION);
    builder.u64(damages.len() as u64);
    for damage in damages {
        builder.u64(damage.segment.get());
        builder.u64(damage.positions.start.get()).u64(damage.positions.end.get());
        builder.u64(damage.offsets.start.get()).u64(damage.offsets.end.get());
    }
    builder.finish()
}

/// Decodes the list of corrupt ranges.
///
/// # Errors
/// Fails if the file is invalid. A full scan then finds the corrupt ranges again.
pub(crate) fn decode_damages(bytes: &[u8]) -> Result<Vec<CorruptRange>, FormatError> {
    let mut fields = Fields::open(bytes, CORRUPT_RANGES_MAGIC, CORRUPT_RANGES_VERSION)?;
    let count = fields.count(CORRUPT_RANGE_BYTES)?;
    let mut damages = Vec::with_capacity(count);
    for _ in 0..count {
        let segment = Offset::new(fields.u64()?);
        let positions = FilePosition::new(fields.u64()?)..FilePosition::new(fields.u64()?);
        let offsets = Offset::new(fields.u64()?)..Offset::new(fields.u64()?);
        if positions.start > positions.end || offsets.start > offsets.end {
            return Err(FormatError::Field { field: "range" });
        }
        damages.push(CorruptRange { segment, positions, offsets });
    }
    fields.end()?;
    Ok(damages)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::Session;
    use crate::ids::SessionId;

    fn checkpoint() -> Checkpoint {
        let mut sessions = Sessions::default();
        let session = Session { id: SessionId::new(3), epoch: 1, first_sequence: 0 };
        sessions.record(&session, 5, Offset::new(10), Timestamp::new(7));
        let closed = ClosedSegment {
            base: Offset::new(0),
            generation: 77,
            end: Offset::new(100),
            end_position: FilePosition::new(8192),
            time_max: Timestamp::new(9),
            append_max: Timestamp::new(8),
        };
        Checkpoint {
            log: LogId::new(7),
            partition: PartitionId::new(1),
            incarnation: Incarnation::new(4),
            opening: IncarnationStart {
                segment: Offset::new(100),
                position: FilePosition::new(4096),
                incarnation: Incarnation::new(4),
            },
            clean: true,
            append_time: Timestamp::new(12),
            generation: 78,
            start: RecoveryScanStart {
                segment: Offset::new(100),
                position: FilePosition::new(4160),
                offset: Offset::new(120),
            },
            closed: vec![closed],
            sessions,
            transactions: Transactions::default(),
        }
    }

    #[test]
    fn a_checkpoint_comes_back_whole_or_not_at_all() {
        let bytes = checkpoint().encode();
        let decoded = Checkpoint::decode(&bytes).unwrap();
        assert_eq!(decoded.encode(), bytes);
        assert_eq!((decoded.closed, decoded.start), (checkpoint().closed, checkpoint().start));
        for at in 0..bytes.len() {
            let mut broken = bytes.clone();
            broken[at] ^= 1;
            assert!(Checkpoint::decode(&broken).is_err(), "byte {at}");
            assert!(Checkpoint::decode(&bytes[..at]).is_err(), "{at} bytes");
        }
    }

    #[test]
    fn a_checkpoint_that_contradicts_itself_is_refused() {
        let mut backwards = checkpoint();
        backwards.start.offset = Offset::new(99);
        assert!(Checkpoint::decode(&backwards.encode()).is_err());
        let mut overlapping = checkpoint();
        overlapping.closed[0].end = Offset::new(101);
        assert!(Checkpoint::decode(&overlapping.encode()).is_err());
    }

    #[test]
    fn damages_come_back_in_order() {
        let damage = |at: u64| CorruptRange {
            segment: Offset::new(at),
            positions: FilePosition::new(at)..FilePosition::new(at + 64),
            offsets: Offset::new(at)..Offset::new(at + 3),
        };
        let damages = vec![damage(64), damage(640)];
        let bytes = encode_damages(&damages);
        assert_eq!(decode_damages(&bytes), Ok(damages));
        assert!(decode_damages(&bytes[..bytes.len() - 1]).is_err());
    }
}
