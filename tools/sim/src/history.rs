//! The history of a run: a database's requests, responses and injected faults, which the oracles check.
//!
//! A history is a chronological list of [`Event`]s, as clients and the fault injector observe them. It is plain data
//! and depends on neither the wire protocol nor the runtime, so an oracle can be tested with a handwritten history.
//!
//! **One history covers one database.** Log ids are scoped to it. The replicas of a database share a history.
//!
//! A response describes the state at some moment between the request and the response. The history must therefore also
//! show when the request began: as a separate event ([`Kind::AppendSent`]), or as a [`Mark`] taken with
//! [`History::mark`] *before* the first byte was sent. A mark that is too early makes the oracles lenient. A mark that
//! is too late makes them incorrect.
//!
//! Rules for recording a history:
//! - [`Kind::AppendStarted`] precedes the append's [`Kind::AppendSent`]s, which precede its [`Kind::AppendEnded`]. An
//!   append ends at most once. If it never ends, its outcome is unknown.
//! - [`Kind::AppendSent`] is recorded before the first byte is sent. An abandoned attempt may still reach the server
//!   within a minute, even if the server process has restarted. However, once a server process has acknowledged an
//!   append, no attempt of that append reaches a server process that starts later.
//! - [`Outcome::Refused`] means that every attempt was rejected. If any attempt has no response, the outcome is
//!   [`Outcome::Unknown`]. The same rule applies to [`CatalogResponse::Refused`].
//! - [`Kind::Ended`] is recorded when the process exits, before any event of the next process.
//! - [`Kind::Corrupted`] is recorded before a reader can encounter the corruption. [`Kind::CallFailed`] is recorded
//!   before the affected process exits.
//! - [`Kind::FinalRead`] is recorded only if the partition's high watermark (`high`) had reached its end offset (`end`)
//!   before the read's first request.
//! - The watermarks of a partition that failed to open are placeholders and are not recorded.
//! - A new log's settings are recorded as the server applies them, not as requested. For example, a diskless node uses
//!   [`Storage::Memory`].
//! - [`Kind::CounterRequested`] is recorded before the first byte is sent, and precedes its [`Kind::CounterResponded`].
//!   A request without a response may have consumed its numbers, or may still do so.
//! - [`Kind::Keyed`] is recorded between the start of an append and its first attempt. [`Kind::TruncateRequested`] is
//!   recorded before the first byte is sent.
//! - A [`Read`] with empty [`Read::ids`] carries no information about ids.
//! - Two different records never share a record identity.

use std::fmt;
use std::ops::Range;

pub use lifecycle::{
    CheckpointSeen, Key, Lifecycle, LifecycleChanges, Orphan, ProvenRecord, Truncated,
};
pub use logs::{
    CatalogRequest, CatalogResponse, ErrorResponse, Level, LogChanges, LogSettings, Storage,
};
pub use sequences::{CounterMode, CounterRequest, CounterResponse, CounterState, IdRun, IssuedIds};

mod lifecycle;
mod logs;
mod sequences;

/// The participant that observed an event or was affected by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Participant {
    /// A client, identified by its number.
    Client(u32),
    /// A server, identified by its zero-based index.
    Server(usize),
    /// The simulator itself.
    Simulator,
}

impl From<u32> for Participant {
    fn from(client: u32) -> Self {
        Self::Client(client)
    }
}

impl fmt::Display for Participant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Client(number) => write!(f, "client {number}"),
            Self::Server(number) => write!(f, "server {number}"),
            Self::Simulator => f.write_str("world"),
        }
    }
}

/// A position in a history: the number of events recorded when the mark was taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mark(pub usize);

/// The identity of a record: the client that created it, and a per-client sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordId {
    /// The client that created the record.
    pub client: u32,
    /// The record's sequence number within that client.
    pub sequence: u64,
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}#{}", self.client, self.sequence)
    }
}

/// A partition of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPartition {
    /// The id of the log.
    pub log: u64,
    /// The partition number within the log.
    pub partition: u32,
}

impl fmt::Display for LogPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.log, self.partition)
    }
}

/// The producer session under which a batch was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionUse {
    /// The id of the producer session.
    pub id: u64,
    /// The epoch of the producer session.
    pub epoch: u32,
    /// The sequence number of the batch's first record.
    pub sequence: u64,
}

/// The outcome of an append, as its client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The server acknowledged the append.
    Acked {
        /// The attempt that was acknowledged.
        attempt: u32,
        /// The offset of the append's first record.
        base_offset: u64,
        /// Whether the server reported that an earlier attempt had succeeded.
        duplicate: bool,
    },
    /// No attempt has appended the records, and none will.
    Refused(ErrorResponse),
    /// The records may have been appended, or may still be appended later.
    Unknown,
}

/// The result of decoding a record's value: the record's identity, or the reason why the value is invalid.
pub type Content = Result<RecordId, String>;

/// A record as a reader received it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeenRecord {
    /// The record's offset.
    pub offset: u64,
    /// The identity decoded from the record's value, or the decoding error.
    pub content: Content,
}

/// A successful read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// The history position just before the request was sent.
    pub begun: Mark,
    /// The partition that the event refers to.
    pub place: LogPartition,
    /// The requested offset. If the request named no explicit offset, this is the offset that the server resolved.
    pub from: u64,
    /// The records at and after `from`. Earlier records of the first batch are omitted.
    pub records: Vec<SeenRecord>,
    /// The Scarab ids of the valid records, one run per batch.
    pub ids: Vec<IdRun>,
    /// The next offset to read, according to the response.
    pub next: u64,
    /// The low watermark in the response.
    pub low: u64,
    /// The high watermark in the response.
    pub high: u64,
}

/// A read that the server rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadRefused {
    /// The history position just before the request was sent.
    pub begun: Mark,
    /// The partition that the event refers to.
    pub place: LogPartition,
    /// The requested offset, if the request named an explicit one.
    pub from: Option<u64>,
    /// The server's error.
    pub refusal: ErrorResponse,
}

/// A partition's watermarks, as reported by a describe, metadata or find-offset response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watermarks {
    /// The history position just before the request was sent.
    pub begun: Mark,
    /// The partition that the event refers to.
    pub place: LogPartition,
    /// The low watermark: the oldest readable offset.
    pub low: u64,
    /// The high watermark: the offset after the last visible record.
    pub high: u64,
    /// The offset after the last accepted record, if the response includes it.
    pub end: Option<u64>,
}

/// A read of a whole partition, from its oldest offset to its end, after all appends have stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinalRead {
    /// The history position just before the first request was sent.
    pub begun: Mark,
    /// The partition that the event refers to.
    pub place: LogPartition,
    /// The low watermark: the oldest readable offset.
    pub low: u64,
    /// The high watermark: the offset after the last visible record.
    pub high: u64,
    /// All records, in offset order.
    pub records: Vec<SeenRecord>,
    /// The offset ranges that the server refused to return because they are corrupt.
    pub damaged: Vec<Range<u64>>,
}

/// A batch stored on a server's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredBatch {
    /// The epoch in which the batch was appended.
    pub epoch: u64,
    /// The offset of the batch's first record.
    pub base: u64,
    /// The offset after the batch's last record.
    pub end: u64,
    /// The Scarab id of the batch's first record.
    pub first_id: u64,
    /// The checksums of the batch's header and body.
    pub checksum: u64,
}

/// The way in which a process exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProcessExit {
    /// A clean shutdown: the process received a stop request and confirmed that it had stopped.
    Stopped,
    /// The process was killed, but its host kept running.
    Process,
    /// The host lost power.
    Power,
}

/// The kind of file that a disk fault affected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// The segments, index or recovery checkpoint of a partition.
    Partition(LogPartition),
    /// The catalog's log.
    Catalog,
    /// The high-water marks of Scarab ids.
    Marks,
    /// The counter files.
    Counters,
    /// Any other file.
    Other,
}

/// The kind of a recorded event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A client requested a catalog change.
    CatalogRequested {
        /// A number that is unique among catalog requests.
        request: u64,
        /// The requested change.
        ask: CatalogRequest,
    },
    /// The catalog responded, or the client gave up.
    CatalogResponded {
        /// The number of the request.
        request: u64,
        /// The outcome of the request.
        answer: CatalogResponse,
    },
    /// A client received the result of listing or looking up logs.
    CatalogSeen {
        /// The history position just before the request was sent.
        begun: Mark,
        /// The requested names, or `None` if all logs were listed.
        names: Option<Vec<String>>,
        /// The name and id of each log that exists.
        present: Vec<(String, u64)>,
    },
    /// A client began an append. The append's records must be stored atomically, contiguously and in this order.
    AppendStarted {
        /// A number that is unique among appends.
        append: u64,
        /// The target partition.
        place: LogPartition,
        /// The requested durability level, or `None` for the log's configured level.
        level: Option<Level>,
        /// Whether the server deduplicates retries. If it does not, every attempt may store a copy.
        idempotent: bool,
        /// The records to append.
        records: Vec<RecordId>,
    },
    /// The compaction keys of an append's records. Recorded only if at least one record has a key.
    Keyed {
        /// The number of the append.
        append: u64,
        /// The key of each record, in order.
        keys: Vec<Option<Key>>,
    },
    /// A client requested the removal of all records before an offset.
    TruncateRequested {
        /// A number that is unique among requests.
        request: u64,
        /// The partition to truncate.
        place: LogPartition,
        /// The first offset to keep.
        before: u64,
    },
    /// A truncation was acknowledged and is permanent.
    Truncated(Truncated),
    /// A client received a signed checkpoint.
    CheckpointSeen(CheckpointSeen),
    /// A client verified the inclusion proof of a record.
    Proven(ProvenRecord),
    /// A client failed to verify a signed checkpoint, or the proof of a record that a checkpoint covers.
    VerifyFailed {
        /// The history position just before the request was sent.
        begun: Mark,
        /// The partition that the event refers to.
        place: LogPartition,
        /// A description of the problem.
        problem: String,
    },
    /// An attempt of an append was sent on a connection.
    AppendSent {
        /// The number of the append.
        append: u64,
        /// A number that is unique among the attempts of this append.
        attempt: u32,
        /// The producer session, if the append is idempotent.
        session: Option<SessionUse>,
        /// The payload size in bytes.
        bytes: u64,
    },
    /// A client learned the outcome of an append, or gave up.
    AppendEnded {
        /// The number of the append.
        append: u64,
        /// The outcome of the append.
        outcome: Outcome,
    },
    /// A read succeeded.
    Read(Read),
    /// The server rejected a read.
    ReadRefused(ReadRefused),
    /// The server reported a partition's watermarks.
    Watermarks(Watermarks),
    /// A leader reported a partition's watermarks after a quorum had confirmed its leadership.
    Confirmed(Watermarks),
    /// A replica reported a partition's watermarks for a quorum read or a bounded read. Only the high watermark has a
    /// guarantee.
    ReplicaRead {
        /// The reported watermarks.
        marks: Watermarks,
        /// The permitted staleness in milliseconds, which is zero for a quorum read.
        staleness_ms: u64,
    },
    /// The database is a cluster. From now on, a response that no quorum has confirmed may be stale: it may describe
    /// the state up to `ns` nanoseconds before its request. The reason is that a paused or partitioned leader does not
    /// learn of its successor immediately.
    MayLag {
        /// The maximum staleness in nanoseconds.
        ns: u64,
    },
    /// The server reported the memory usage of a partition of an in-memory log.
    MemoryObserved {
        /// The history position just before the request was sent.
        begun: Mark,
        /// The partition that the event refers to.
        place: LogPartition,
        /// The partition's memory usage in bytes.
        bytes: u64,
    },
    /// The id service issued a run of ids.
    IdsIssued(IssuedIds),
    /// The id service rejected a request.
    IdsRefused {
        /// The history position just before the request was sent.
        begun: Mark,
        /// The server's error.
        refusal: ErrorResponse,
    },
    /// A client sent a request to a counter.
    CounterRequested {
        /// A number that is unique among counter requests.
        request: u64,
        /// The name of the counter.
        name: String,
        /// The requested operation.
        ask: CounterRequest,
    },
    /// The counter responded, or the client gave up.
    CounterResponded {
        /// The number of the request.
        request: u64,
        /// The outcome of the request.
        answer: CounterResponse,
    },
    /// A client received a list of counters.
    CountersSeen {
        /// The history position just before the request was sent.
        begun: Mark,
        /// The name of each counter, with its state if the counter could be opened.
        counters: Vec<(String, Option<CounterState>)>,
    },
    /// After a disk replacement, the node took over the id slots of the lost disk, so new ids belong to the same
    /// cluster as the earlier ids.
    SlotsTakenOver,
    /// The database process exited, or its host failed while no process was running.
    Ended {
        /// The way in which the process or its host stopped.
        end: ProcessExit,
        /// Whether the disk was replaced by an empty one before the next start. Always true for a diskless node. After
        /// a wipe, log ids are reused.
        wiped: bool,
    },
    /// The database process started and is serving requests.
    Booted {
        /// The number of shards.
        shards: u16,
        /// The lines of the recovery report.
        lines: Vec<String>,
    },
    /// The database process refused to start, or exited on its own before it served requests.
    BootFailed {
        /// The error message.
        reason: String,
    },
    /// The database reported corrupt offsets by some means other than rejecting a read.
    CorruptionReported {
        /// The partition that the event refers to.
        place: LogPartition,
        /// The corrupt offsets.
        range: Range<u64>,
    },
    /// Stored bytes were silently corrupted by bit rot, a lost write or a misdirected write.
    Corrupted {
        /// The kind of file that was corrupted.
        target: Target,
        /// The name of the fault. A fault whose name begins with `bit` or `lost` corrupted at most one write.
        fault: &'static str,
    },
    /// One replica of a partition was silently corrupted. The other replicas still have its records.
    ReplicaCorrupted {
        /// The affected partition.
        place: LogPartition,
    },
    /// A file operation failed with an error that the database saw, such as an I/O error or a full disk.
    CallFailed {
        /// The kind of file that the operation accessed.
        target: Target,
        /// The name of the fault.
        fault: &'static str,
    },
    /// The database's wall clock jumped or began to drift.
    ClockJumped {
        /// The size of the jump in microseconds. It is 0 if the clock did not jump but began to run fast or slow.
        by_us: i64,
    },
    /// The object store was compared with the manifests on disk while no process was running.
    StoreCompared {
        /// The objects that a manifest lists but that are missing or differ from the upload.
        missing: Vec<String>,
        /// The objects that are old enough to be swept and that no manifest lists.
        orphans: Vec<Orphan>,
    },
    /// The simulator read a partition from a server's disk while no process was running.
    Stored {
        /// The partition that the event refers to.
        place: LogPartition,
        /// The stored batches in order, excluding batches that compaction has rewritten.
        batches: Vec<StoredBatch>,
    },
    /// Fault injection has stopped. From now on, everything must recover and serve requests.
    FaultsStopped,
    /// All replicas have caught up, and no client appends any more.
    Settled,
    /// A whole partition was read.
    FinalRead(FinalRead),
    /// A liveness probe tried an operation that must succeed after fault injection has stopped.
    Probed {
        /// A description of the operation.
        what: String,
        /// The result, with an error message if the operation failed.
        result: Result<(), String>,
    },
    /// A task panicked.
    Panicked {
        /// The panic message.
        message: String,
    },
}

/// A timestamped entry in a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The virtual time in nanoseconds.
    pub at: u64,
    /// The participant that observed the event.
    pub who: Participant,
    /// The type and details of the event.
    pub kind: Kind,
}

/// The events of a run, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    events: Vec<Event>,
    appends: u64,
    requests: u64,
}

impl History {
    /// Creates an empty history.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an event.
    ///
    /// # Panics
    /// Panics if `at` is earlier than the time of the previous event.
    pub fn push(&mut self, at: u64, who: impl Into<Participant>, kind: Kind) {
        let last = self.events.last().map_or(0, |event| event.at);
        assert!(at >= last, "an event at {at} ns was recorded after an event at {last} ns");
        self.events.push(Event { at, who: who.into(), kind });
    }

    /// Returns the position that the next event will have.
    #[must_use]
    pub fn mark(&self) -> Mark {
        Mark(self.events.len())
    }

    /// Returns the events in order.
    #[must_use]
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// Returns a new unique append number for [`Kind::AppendStarted`].
    pub fn next_append(&mut self) -> u64 {
        self.appends += 1;
        self.appends
    }

    /// Returns a new unique request number for [`Kind::CatalogRequested`] and [`Kind::CounterRequested`].
    pub fn next_request(&mut self) -> u64 {
        self.requests += 1;
        self.requests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_the_place_of_the_next_event() {
        let mut history = History::new();
        history.push(3, Participant::Simulator, Kind::FaultsStopped);
        let mark = history.mark();
        history.push(3, 1, Kind::Panicked { message: "x".to_string() });
        assert_eq!(history.events()[mark.0].who, Participant::Client(1));
        assert_ne!(history.next_append(), history.next_append());
        assert_ne!(history.next_request(), history.next_request());
    }

    #[test]
    #[should_panic(expected = "an event at 2 ns was recorded after an event at 3 ns")]
    fn time_does_not_go_back() {
        let mut history = History::new();
        history.push(3, Participant::Simulator, Kind::FaultsStopped);
        history.push(2, Participant::Simulator, Kind::FaultsStopped);
    }
}
