//! The partition state machine. It decides what is appended, written, acknowledged, visible and evicted, and does no
//! I/O.
//!
//! An append is copied once, into the write group that is being filled, and is sealed there. While one group is in
//! flight, the next one fills. When the write completes, everything that has accumulated is submitted as one write. One
//! sync therefore serves all appends that arrived during the previous sync, and no timer is needed.
//!
//! An append costs one CRC pass over the incoming bytes and one copy into the write group's buffer. For each batch,
//! sealing computes a checksum over 120 header bytes, and the commit mark's checksum covers all 128. Nothing is
//! allocated per batch, except when the queues or the index grow.
//!
//! Three offsets advance in order: `synced <= written <= end`. The log's durability level selects one of them as the
//! commit point, but lagging replicas can hold the commit point lower. An acknowledgement waits for the offset that
//! corresponds to the request's durability level. If there are other replicas, it also waits for the commit point.
//!
//! A failed write poisons the partition: pending appends fail, and nothing more is acknowledged. The exception is a
//! full disk, the only failure that leaves the file in a known state: the write group is incomplete. Normally none of
//! that group has been acknowledged. Its appends are then rejected, offsets and producer sessions are rolled back, and
//! the next append retries the disk. If part of the group was already acknowledged at `memory` durability, the group is
//! instead kept and written again.
//!
//! An in-memory log uses the same state machine without a file. A full write group moves to the tail, which evicts its
//! oldest records.

mod acks;
mod append;
mod config;
mod erasing;
mod group;
mod invariants;
mod memory;
mod memory_compaction;
mod memory_replica;
mod proofs;
mod read;
mod read_error;
mod record_ids;
mod replica;
mod results;
mod retention;
mod tiering;
mod truncating;
pub(crate) mod walk;
mod write;
mod write_queue;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use pyralog_runtime::time::Monotonic;

pub use append::PartitionAppendRequest;
pub use config::{OpenError, PartitionConfig, PartitionConfigChanges, Storage};
pub use erasing::EraseError;
pub(crate) use group::GroupPosition;
pub use memory::MemoryOverflow;
use memory::SharedMemory;
pub use proofs::{Proofs, PublishedCheckpoint, TreeError, TreeFault, TreeStatus};
pub(crate) use read::{FilePlan, ReadLocation, ReadView};
pub use read_error::ReadError;
pub use record_ids::{NoIds, RecordIds};
pub(crate) use replica::Role;
pub use replica::{History, ReplicaError};
pub use results::{
    AppendError, Appended, Completions, ImmediateAppendResult, PartitionReadResult, PartitionStats,
    StorageFault, Ticket, Watermarks, WriteSample,
};
pub use tiering::Tiering;
pub use truncating::TruncateError;
pub(crate) use write::{Write, WriteMode, WriterOperation};

use crate::budget::Budget;
use crate::durability::Durability;
use crate::ids::{Epoch, Offset, Timestamp};
use crate::index::Index;
use crate::limits::{GATHER_SMALL_BYTES, UNWRITTEN_BYTES_DEFAULT};
use crate::manifest::RemoteSegment;
use crate::mark::{Incarnation, StampKey};
use crate::recovery::CorruptRange;
use crate::retention::SegmentLifecycle;
use crate::segment::FilePosition;
use crate::sessions::Sessions;
use crate::tail::Tail;
use crate::transactions::Transactions;
use append::DependentAppend;
use group::WriteGroup;
use write::GroupInFlight;
use write_queue::WriteGroupQueue;

/// The current wall-clock time and monotonic time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReadings {
    pub(crate) wall: Timestamp,
    pub(crate) monotonic: Monotonic,
}

/// The part of the partition's configuration that the state machine needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartitionSettings {
    pub(crate) epoch: Epoch,
    pub(crate) durability: Durability,
    pub(crate) segment_bytes: u64,
    pub(crate) tail_bytes: u64,
    /// The extra bytes that the tail may hold, beyond `tail_bytes`, for data that the Merkle tree has not hashed yet.
    /// Zero if there is no tree.
    pub(crate) unhashed_bytes: u64,
    /// The memory budget in bytes and the time to live, if this is an in-memory log.
    pub(crate) memory: Option<(u64, Option<Duration>)>,
    pub(crate) lifecycle: SegmentLifecycle,
    pub(crate) tiering: Tiering,
}

/// A closed segment, which is no longer written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClosedSegment {
    pub(crate) base: Offset,
    pub(crate) generation: u64,
    /// The offset after the last record.
    pub(crate) end: Offset,
    /// The file position at which the segment's stream ends. If only an object is known, this is its size.
    pub(crate) end_position: FilePosition,
    /// Largest create time.
    pub(crate) time_max: Timestamp,
    /// Largest append time.
    pub(crate) append_max: Timestamp,
}

impl ClosedSegment {
    /// Describes a segment whose file is only in the object store.
    pub(crate) const fn of_remote(remote: &RemoteSegment) -> Self {
        Self {
            base: remote.base,
            generation: remote.generation,
            end: remote.end,
            end_position: FilePosition::new(remote.bytes),
            time_max: remote.create_max,
            append_max: remote.append_max,
        }
    }
}

/// The append times of the first and last record in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AppendTimes {
    pub(crate) first: Timestamp,
    pub(crate) last: Timestamp,
}

/// The write position in a segment.
#[derive(Clone, Debug)]
pub(crate) struct SegmentWriteHead {
    /// Base offset of the segment.
    pub(crate) segment: Offset,
    /// The file position of the next commit mark.
    pub(crate) position: FilePosition,
    pub(crate) index: Index,
    /// Whether the next commit mark is the first of the segment or of the incarnation.
    pub(crate) opens: bool,
    /// The append times of the segment's records, if it has any.
    pub(crate) times: Option<AppendTimes>,
}

impl SegmentWriteHead {
    /// Returns the write position at the start of a new segment.
    pub(crate) const fn new(segment: Offset) -> Self {
        let index = Index::new(segment);
        Self { segment, position: FilePosition::STREAM_START, index, opens: true, times: None }
    }
}

/// The state that recovery passes to the state machine.
#[derive(Debug)]
pub(crate) struct RecoveredPartitionState {
    pub(crate) head: SegmentWriteHead,
    pub(crate) generation: u64,
    pub(crate) key: StampKey,
    pub(crate) end: Offset,
    /// The bytes from the start of the current block to the write position.
    pub(crate) partial_block: Vec<u8>,
    pub(crate) closed: Vec<ClosedSegment>,
    /// The sizes of the compressed segments, by generation.
    pub(crate) file_bytes: BTreeMap<u64, u64>,
    pub(crate) corrupt_ranges: Vec<CorruptRange>,
    pub(crate) sessions: Sessions,
    pub(crate) transactions: Transactions,
    pub(crate) incarnation: Incarnation,
    /// Append time of the last record.
    pub(crate) append_time: Timestamp,
    /// Whether the last commit mark in the file is a clean mark, or the file has no marks.
    pub(crate) clean: bool,
    /// First offset that can be read.
    pub(crate) low: Offset,
}

/// The lifecycle phase of a partition, which determines whether it accepts appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartitionPhase {
    Open,
    /// The disk was full. The next attempt is due at the given time.
    DiskFull(StorageFault, Monotonic),
    Poisoned(StorageFault),
    /// New appends are rejected while the pending appends complete.
    Closing,
    Closed,
}

/// An append that is waiting to reach its durability level.
#[derive(Clone, Copy, Debug)]
struct WaitingAppend {
    ticket: Ticket,
    appended: Appended,
}

/// The result of an append, ready for delivery with its ticket.
pub(crate) type AppendOutcome = (Ticket, Result<Appended, AppendError>);

/// The state machine of a partition. Invariant: `low <= synced <= written <= end`, except that `low` may exceed the
/// others in an in-memory log.
#[derive(Debug)]
pub(crate) struct PartitionStateMachine {
    settings: PartitionSettings,
    phase: PartitionPhase,
    role: Role,
    /// The commit point according to the leader: no record at or above it is committed. `Offset::MAX` if this is the
    /// only replica.
    leader_commit: Offset,
    /// The offset ranges of uncommitted multi-batch appends, if this replica is the leader.
    joined: VecDeque<Range<Offset>>,
    /// According to the leader, every replica that is not lagging has the records below this offset. `Offset::MAX` if
    /// this is the only replica.
    in_sync_offset: Offset,
    low: Offset,
    /// The commit point when the settings were last changed. It keeps visible records visible if the durability level
    /// is raised.
    seen: Offset,
    end: Offset,
    written: Offset,
    synced: Offset,
    /// The file position at which the synced part of the active segment ends.
    synced_position: FilePosition,
    /// The synced offset stored in the newest commit mark on disk.
    marked: Offset,
    append_time: Timestamp,
    incarnation: Incarnation,
    generation: u64,
    key: StampKey,
    head: SegmentWriteHead,
    /// Future segments for which write groups are already queued.
    queued_segments: VecDeque<SegmentWriteHead>,
    /// Whether the active segment should be closed even though it is not full.
    roll_requested: bool,
    /// The bytes from the start of the current block to the write position.
    partial_block: Vec<u8>,
    queue: WriteGroupQueue,
    in_flight: Option<GroupInFlight>,
    /// The end offset and stream position at the time that the in-flight sync began.
    syncing: Option<(Offset, GroupPosition)>,
    /// The offset up to which a sync has been requested.
    sync_requested: Offset,
    unsynced_since: Option<Monotonic>,
    unsynced_bytes: u64,
    last_write: Monotonic,
    /// The size in bytes of the batches in the last write group.
    recent_group_bytes: u64,
    clean: bool,
    /// The pending appends, indexed by the codes of `Acks` and [`Durability`].
    waiting: [[VecDeque<WaitingAppend>; 3]; 3],
    dependent_appends: Vec<DependentAppend>,
    completions: Vec<AppendOutcome>,
    sessions: Sessions,
    transactions: Transactions,
    tail: Tail,
    /// The part of the server's memory that the partition holds, if the server is memory-only.
    shared_memory: Option<SharedMemory>,

    /// Every record below this offset has been hashed for the Merkle tree, if there is one.
    hashed: Offset,
    closed: Vec<ClosedSegment>,
    /// By generation, the sizes of the closed segments that are compressed, or that would not shrink.
    file_bytes: BTreeMap<u64, u64>,
    corrupt_ranges: Vec<CorruptRange>,
    stats: PartitionStats,
}

impl PartitionStateMachine {
    /// Creates a partition that resumes at the end offset that recovery found.
    pub(crate) fn new(settings: PartitionSettings, recovered: RecoveredPartitionState) -> Self {
        let RecoveredPartitionState {
            head,
            generation,
            key,
            end,
            partial_block,
            closed,
            corrupt_ranges,
            ..
        } = recovered;
        assert_eq!(
            partial_block.len(),
            head.position.in_block(),
            "the carried-over bytes must be the partial block before position {}",
            head.position
        );
        assert_eq!(head.index.base(), head.segment, "the index belongs to another segment");
        let machine = Self {
            settings,
            file_bytes: recovered.file_bytes,
            phase: PartitionPhase::Open,
            role: Role::Standalone,
            leader_commit: Offset::MAX,
            joined: VecDeque::new(),
            in_sync_offset: Offset::MAX,
            low: recovered.low,
            seen: Offset::ZERO,
            end,
            written: end,
            synced: end,
            synced_position: head.position,
            marked: end,
            append_time: recovered.append_time,
            incarnation: recovered.incarnation,
            generation,
            key,
            head,
            queued_segments: VecDeque::new(),
            roll_requested: false,
            partial_block,
            queue: WriteGroupQueue::new(&Budget::new(UNWRITTEN_BYTES_DEFAULT)),
            in_flight: None,
            syncing: None,
            sync_requested: Offset::ZERO,
            unsynced_since: None,
            unsynced_bytes: 0,
            last_write: Monotonic::ZERO,
            recent_group_bytes: 0,
            clean: recovered.clean,
            waiting: Default::default(),
            dependent_appends: Vec::new(),
            completions: Vec::new(),
            sessions: recovered.sessions,
            transactions: recovered.transactions,
            tail: Tail::new(end),
            shared_memory: None,
            hashed: Offset::ZERO,
            closed,
            corrupt_ranges,
            stats: PartitionStats::default(),
        };
        machine.check_invariants();
        machine
    }

    /// Creates an empty in-memory partition.
    pub(crate) fn in_memory(settings: PartitionSettings, key: StampKey) -> Self {
        assert!(settings.memory.is_some(), "an in-memory log must have a memory budget");
        let recovered = RecoveredPartitionState {
            file_bytes: BTreeMap::new(),
            head: SegmentWriteHead::new(Offset::ZERO),
            generation: 0,
            key,
            end: Offset::ZERO,
            partial_block: Vec::new(),
            closed: Vec::new(),
            corrupt_ranges: Vec::new(),
            sessions: Sessions::default(),
            transactions: Transactions::default(),
            incarnation: Incarnation::default(),
            append_time: Timestamp::MIN,
            clean: true,
            low: Offset::ZERO,
        };
        Self::new(settings, recovered)
    }

    /// Makes the partition use the core's `budget` for records that are acknowledged before they are written.
    pub(crate) fn use_unwritten_budget(&mut self, budget: &Budget) {
        assert!(self.queue.is_empty(), "the write queue must still be empty");
        self.queue = WriteGroupQueue::new(budget);
    }

    /// Returns the low watermark, high watermark and end offset.
    pub(crate) fn watermarks(&self) -> Watermarks {
        let low = self.low;
        let high = self.visible();
        let end = self.end;
        assert!(low <= high && high <= end, "{low} {high} {end}");
        Watermarks { low, high, end }
    }

    /// Returns the offset below which readers see records. This is the commit point or, if lower, the first offset of a
    /// transaction whose outcome is not yet certain.
    pub(crate) fn visible(&self) -> Offset {
        let committed = self.committed();
        match self.transactions.stop() {
            // `stop` can be below `low`, because the leader may already know the transaction's outcome and have deleted
            // its records.
            Some(stop) => committed.min(stop.max(self.low)),
            None => committed,
        }
    }

    /// Returns the commit point, below which every record is committed. If this is the only replica, a record is
    /// committed once it reaches the log's durability level. Otherwise the leader decides.
    pub(crate) fn committed(&self) -> Offset {
        self.reached(self.settings.durability).max(self.seen).min(self.leader_commit)
    }

    /// Returns the offset below which records are both visible and synced. Later records must not be signed, uploaded,
    /// compacted or deleted, because they may still be lost, truncated or aborted. An in-memory log needs no sync.
    pub(crate) fn settled(&self) -> Offset {
        if self.is_memory() { self.visible() } else { self.visible().min(self.synced) }
    }

    /// Applies the effects of the transactional batches that can no longer be rolled back.
    pub(crate) fn settle_transactions(&mut self) {
        let committed = self.committed();
        let until = if self.is_memory() { committed } else { committed.min(self.synced) };
        self.transactions.settle(until, self.low);
    }

    pub(crate) const fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// Returns the offset below which records are committed, or will be committed without waiting for another replica.
    pub(crate) fn locally_committable_end(&self) -> Offset {
        self.end.min(self.leader_commit)
    }

    /// Returns the offset below which every record has reached `level`.
    pub(crate) fn reached(&self, level: Durability) -> Offset {
        match level {
            Durability::Memory => self.end,
            Durability::Written => self.written,
            Durability::Synced => self.synced,
        }
    }

    /// Returns the offset after the last record that is in the file or is being written to it.
    pub(crate) const fn submitted_end(&self) -> Offset {
        self.tail.end()
    }

    pub(crate) const fn phase(&self) -> PartitionPhase {
        self.phase
    }

    /// Returns whether the partition has stopped writing and acknowledging, because it is closed or poisoned.
    pub(crate) const fn has_stopped(&self) -> bool {
        matches!(self.phase, PartitionPhase::Closed | PartitionPhase::Poisoned(_))
    }

    pub(crate) const fn is_memory(&self) -> bool {
        self.settings.memory.is_some()
    }

    pub(crate) const fn head(&self) -> &SegmentWriteHead {
        &self.head
    }

    pub(crate) const fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the append time of the last record.
    pub(crate) const fn append_time(&self) -> Timestamp {
        self.append_time
    }

    /// Returns the size in bytes of the batches in the last write group that was written.
    pub(crate) const fn recent_group_bytes(&self) -> u64 {
        self.recent_group_bytes
    }

    /// Records that the checkpoint no longer shows a clean close, so that closing writes a new clean mark.
    pub(crate) const fn end_dormancy(&mut self) {
        self.clean = false;
    }

    /// Returns whether the log on disk ends with a clean mark or is empty.
    pub(crate) const fn is_clean(&self) -> bool {
        self.clean
    }

    pub(crate) const fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    pub(crate) fn closed(&self) -> &[ClosedSegment] {
        &self.closed
    }

    /// Replaces the closed segments in the offset range of `closed` with that one segment. All records below the end of
    /// `closed` are dropped from the tail, because the tail may hold records that the new segment no longer has.
    ///
    /// # Panics
    /// Panics if the replaced segments do not start and end at the same offsets as `closed`.
    pub(crate) fn replace_closed(&mut self, closed: ClosedSegment) {
        let first = self.closed.partition_point(|found| found.base < closed.base);
        let end = self.closed.partition_point(|found| found.base < closed.end);
        let gone: Vec<ClosedSegment> = self.closed.splice(first..end, [closed]).collect();
        assert_eq!(
            gone.first().map(|gone| gone.base),
            Some(closed.base),
            "the replaced segments must start where the new segment starts"
        );
        assert_eq!(
            gone.last().map(|gone| gone.end),
            Some(closed.end),
            "the replaced segments must end where the new segment ends"
        );
        self.tail.shrink(0, closed.end);
        self.transactions.forget(&(closed.base..closed.end));
    }

    pub(crate) fn damages(&self) -> &[CorruptRange] {
        &self.corrupt_ranges
    }

    pub(crate) const fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Returns the file position and offset at which the synced part of the active segment ends.
    pub(crate) const fn synced_end(&self) -> (FilePosition, Offset) {
        (self.synced_position, self.synced)
    }

    /// Returns whether recent write groups were large enough to justify large buffers.
    const fn needs_large_buffers(&self) -> bool {
        self.recent_group_bytes > GATHER_SMALL_BYTES as u64 / 2
    }

    pub(crate) const fn settings(&self) -> &PartitionSettings {
        &self.settings
    }

    /// Moves the append results that are ready for delivery into `answers`.
    pub(crate) fn drain_append_outcomes(&mut self, answers: &mut Vec<AppendOutcome>) {
        answers.append(&mut self.completions);
    }

    /// Returns the number of bytes written since the partition was opened.
    pub(crate) const fn written_bytes(&self) -> u64 {
        self.stats.written_bytes
    }

    /// Returns whether appends are rejected until disk space becomes available.
    pub(crate) const fn lacks_space(&self) -> bool {
        matches!(self.phase, PartitionPhase::DiskFull(..))
    }

    /// Returns the partition's counters and current usage.
    pub(crate) fn stats(&self) -> PartitionStats {
        let gathered: usize = self.queue.iter().map(WriteGroup::capacity).sum();
        let closed: u64 = self.closed.iter().map(|closed| self.file_bytes(closed)).sum();
        let head = if self.is_memory() { 0 } else { self.head.position.get() };
        PartitionStats {
            memory_bytes: self.tail.held_bytes() + gathered as u64,
            file_bytes: closed + head,
            segments: if self.is_memory() { 0 } else { self.closed.len() as u64 + 1 },
            sessions: self.sessions.len() as u64,
            corrupt_records: self
                .corrupt_ranges
                .iter()
                .map(|damage| damage.offsets.end.since(damage.offsets.start))
                .sum(),
            poisoned: matches!(self.phase, PartitionPhase::Poisoned(_)),
            no_space: self.lacks_space(),
            fault: match self.phase {
                PartitionPhase::Poisoned(fault) | PartitionPhase::DiskFull(fault, _) => Some(fault),
                PartitionPhase::Open | PartitionPhase::Closing | PartitionPhase::Closed => None,
            },
            ..self.stats
        }
    }
}

#[cfg(test)]
mod tests;
