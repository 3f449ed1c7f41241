//! A builder for handwritten test histories.

use std::collections::BTreeMap;
use std::ops::Range;

use super::check_history;
use super::ids::id;
use crate::history::{
    CatalogRequest, CatalogResponse, Content, CounterMode, CounterRequest, CounterResponse,
    CounterState, ErrorResponse, FinalRead, History, IdRun, IssuedIds, Key, Kind, Level, Lifecycle,
    LogChanges, LogPartition, LogSettings, Mark, Outcome, Participant, ProcessExit, Read,
    ReadRefused, RecordId, SeenRecord, SessionUse, Storage, Watermarks,
};

/// The time between two events, in nanoseconds.
const STEP: u64 = 1_000;

/// A test history under construction. Partition events refer to the partition [`HistoryBuilder::place`]. That
/// partition's log exists from the start of the history.
#[derive(Clone, Debug)]
pub(super) struct HistoryBuilder {
    history: History,
    now: u64,
    settings: LogSettings,
    place: LogPartition,
    records: BTreeMap<u64, Vec<RecordId>>,
    attempts: BTreeMap<u64, u32>,
    next: u64,
}

/// Returns the settings of a durable log.
pub(super) fn durable(level: Level) -> LogSettings {
    let storage = Storage::Durable;
    let lifecycle = Lifecycle::default();
    LogSettings { partitions: 1, level, storage, memory_bytes_max: 0, ttl_ms: 0, lifecycle }
}

/// Returns the settings of an in-memory log.
pub(super) fn in_memory(memory_bytes_max: u64) -> LogSettings {
    let (level, storage) = (Level::Memory, Storage::Memory);
    LogSettings { level, storage, memory_bytes_max, ..durable(level) }
}

impl HistoryBuilder {
    /// Creates a history with a log of `synced` durability.
    pub(super) fn new() -> Self {
        Self::of(Level::Synced)
    }

    /// Creates a history with a durable log of the given durability level.
    pub(super) fn of(level: Level) -> Self {
        Self::with(durable(level))
    }

    /// Creates a history with an in-memory log.
    pub(super) fn in_memory(budget: u64) -> Self {
        Self::with(in_memory(budget))
    }

    pub(super) fn with(settings: LogSettings) -> Self {
        let mut story = Self {
            history: History::new(),
            now: 0,
            settings,
            place: LogPartition { log: 7, partition: 0 },
            records: BTreeMap::new(),
            attempts: BTreeMap::new(),
            next: 0,
        };
        story.create();
        story
    }

    pub(super) const fn history(&self) -> &History {
        &self.history
    }

    pub(super) const fn place(&self) -> LogPartition {
        self.place
    }

    pub(super) fn mark(&self) -> Mark {
        self.history.mark()
    }

    pub(super) fn push(&mut self, kind: Kind) {
        self.now += STEP;
        self.history.push(self.now, 1, kind);
    }

    fn world(&mut self, kind: Kind) {
        self.now += STEP;
        self.history.push(self.now, Participant::Server(0), kind);
    }

    /// Advances the time by `ns` nanoseconds.
    pub(super) fn pass(&mut self, ns: u64) {
        self.now += ns;
    }

    /// Runs `tell` with `place` as the current partition.
    pub(super) fn at<T>(&mut self, place: LogPartition, tell: impl FnOnce(&mut Self) -> T) -> T {
        let before = std::mem::replace(&mut self.place, place);
        let told = tell(self);
        self.place = before;
        told
    }

    // Catalog events.

    pub(super) fn catalog_request(&mut self, ask: CatalogRequest, answer: CatalogResponse) {
        let request = self.history.next_request();
        self.push(Kind::CatalogRequested { request, ask });
        self.push(Kind::CatalogResponded { request, answer });
    }

    /// Records the creation of the default log.
    pub(super) fn create(&mut self) {
        self.create_as("log", self.place.log);
    }

    pub(super) fn create_as(&mut self, name: &str, log: u64) {
        let ask = CatalogRequest::Create { name: name.to_owned(), settings: self.settings };
        self.catalog_request(ask, CatalogResponse::Done { log });
    }

    pub(super) fn alter(&mut self, changes: LogChanges) {
        let ask = CatalogRequest::Alter { name: "log".to_owned(), changes };
        self.catalog_request(ask, CatalogResponse::Done { log: self.place.log });
    }

    pub(super) fn alter_without_answer(&mut self, changes: LogChanges) {
        let ask = CatalogRequest::Alter { name: "log".to_owned(), changes };
        self.catalog_request(ask, CatalogResponse::Unknown);
    }

    pub(super) fn seen_logs(&mut self, names: Option<&[&str]>, present: &[(&str, u64)]) {
        let begun = self.mark();
        let names = names.map(|names| names.iter().map(|name| (*name).to_owned()).collect());
        let present = present.iter().map(|(name, id)| ((*name).to_owned(), *id)).collect();
        self.push(Kind::CatalogSeen { begun, names, present });
    }

    // Append events.

    fn begin(&mut self, client: u32, records: u64, level: Option<Level>, idempotent: bool) -> u64 {
        let append = self.history.next_append();
        let first = self.next;
        self.next += records;
        let ids = (first..self.next).map(|sequence| RecordId { client, sequence });
        let records: Vec<_> = ids.collect();
        self.records.insert(append, records.clone());
        let place = self.place;
        self.push(Kind::AppendStarted { append, place, level, idempotent, records });
        append
    }

    /// Records an acknowledged append with these keys. A negative key `-k` stands for a tombstone of key `k`, and
    /// `None` for a record without a key.
    pub(super) fn wrote_keys(&mut self, base: u64, keys: &[Option<i32>]) -> u64 {
        let append = self.sent_keys(keys);
        self.acked(append, base);
        append
    }

    /// Records an append with these keys that is sent but not yet acknowledged.
    pub(super) fn sent_keys(&mut self, keys: &[Option<i32>]) -> u64 {
        let append = self.begun(keys.len() as u64);
        let key = |key: i32| Key {
            number: u16::try_from(key.unsigned_abs()).expect("test keys fit in a u16"),
            is_tombstone: key < 0,
        };
        let keys = keys.iter().map(|number| number.map(key)).collect();
        self.push(Kind::Keyed { append, keys });
        self.sent(append);
        append
    }

    /// Records a final read that returns the records at `offsets`. The `appends` are stored contiguously from offset 0.
    pub(super) fn final_read_of(&mut self, appends: &[u64], offsets: &[u64]) {
        let (begun, place) = (self.mark(), self.place);
        let records = self.dense(appends, offsets);
        let high = appends.iter().map(|append| self.records(*append).len() as u64).sum();
        let damaged = Vec::new();
        self.push(Kind::FinalRead(FinalRead { begun, place, low: 0, high, records, damaged }));
    }

    /// Records a read that returns `offsets` from `appends`, which are stored contiguously from offset 0.
    pub(super) fn read_of(&mut self, appends: &[u64], offsets: &[u64]) {
        self.read_begun(self.mark(), appends, offsets);
    }

    /// Records a read like `read_of`, but with a request that was sent at the earlier mark `begun`.
    pub(super) fn read_begun(&mut self, begun: Mark, appends: &[u64], offsets: &[u64]) {
        let place = self.place;
        let records = self.dense(appends, offsets);
        let (next, ids) = (records.last().map_or(0, |seen| seen.offset + 1), Vec::new());
        let high = appends.iter().map(|append| self.records(*append).len() as u64).sum();
        self.push(Kind::Read(Read { begun, place, from: 0, records, ids, next, low: 0, high }));
    }

    fn dense(&self, appends: &[u64], offsets: &[u64]) -> Vec<SeenRecord> {
        let all = appends.iter().flat_map(|append| self.records(*append));
        let all = (0..).zip(all).filter(|(offset, _)| offsets.contains(offset));
        all.map(|(offset, id)| SeenRecord { offset, content: Ok(*id) }).collect()
    }

    pub(super) fn truncate(&mut self, before: u64) {
        let (request, place) = (self.history.next_request(), self.place);
        self.push(Kind::TruncateRequested { request, place, before });
    }

    pub(super) fn begun(&mut self, records: u64) -> u64 {
        self.begin(1, records, None, true)
    }

    /// Begins an idempotent append for `client`. All other appends belong to client 1.
    pub(super) fn begun_by(&mut self, client: u32, records: u64) -> u64 {
        self.begin(client, records, None, true)
    }

    /// Records an idempotent append that is sent once.
    pub(super) fn append(&mut self, records: u64) -> u64 {
        let append = self.begun(records);
        self.sent(append);
        append
    }

    /// Records an idempotent append that is sent once and requests an explicit durability level.
    pub(super) fn leveled(&mut self, level: Level, records: u64) -> u64 {
        let append = self.begin(1, records, Some(level), true);
        self.sent(append);
        append
    }

    /// Records an append that is sent once and has no producer session.
    pub(super) fn raw(&mut self, records: u64) -> u64 {
        let append = self.begin(1, records, None, false);
        self.sent(append);
        append
    }

    pub(super) fn sent(&mut self, append: u64) {
        self.sent_bytes(append, 100);
    }

    pub(super) fn sent_bytes(&mut self, append: u64, bytes: u64) {
        self.send(append, None, bytes);
    }

    pub(super) fn sent_in(&mut self, append: u64, session: u64, sequence: u64) {
        self.send(append, Some(SessionUse { id: session, epoch: 0, sequence }), 100);
    }

    fn send(&mut self, append: u64, session: Option<SessionUse>, bytes: u64) {
        let attempts = self.attempts.entry(append).or_default();
        *attempts += 1;
        let attempt = *attempts;
        self.push(Kind::AppendSent { append, attempt, session, bytes });
    }

    fn ended(&mut self, append: u64, outcome: Outcome) {
        self.push(Kind::AppendEnded { append, outcome });
    }

    /// Records an acknowledgement of the last attempt.
    pub(super) fn acked(&mut self, append: u64, base_offset: u64) {
        let attempt = self.attempts.get(&append).copied().unwrap_or_default();
        self.ended(append, Outcome::Acked { attempt, base_offset, duplicate: false });
    }

    /// Records an acknowledgement of the last attempt as a duplicate.
    pub(super) fn duplicate(&mut self, append: u64, base_offset: u64) {
        let attempt = self.attempts.get(&append).copied().unwrap_or_default();
        self.ended(append, Outcome::Acked { attempt, base_offset, duplicate: true });
    }

    pub(super) fn refused(&mut self, append: u64, code: u16) {
        self.ended(append, Outcome::Refused(ErrorResponse { code, ..ErrorResponse::default() }));
    }

    pub(super) fn unknown(&mut self, append: u64) {
        self.ended(append, Outcome::Unknown);
    }

    /// Records an append that is sent and acknowledged.
    pub(super) fn wrote(&mut self, records: u64, base: u64) -> u64 {
        let append = self.append(records);
        self.acked(append, base);
        append
    }

    /// Records an acknowledged append with a payload of `bytes` bytes.
    pub(super) fn wrote_bytes(&mut self, records: u64, base: u64, bytes: u64) -> u64 {
        let append = self.begun(records);
        self.sent_bytes(append, bytes);
        self.acked(append, base);
        append
    }

    /// Returns the records of an append.
    pub(super) fn records(&self, append: u64) -> &[RecordId] {
        &self.records[&append]
    }

    // Read events.

    /// Returns the contents of a range of an append's records.
    pub(super) fn seen(&self, append: u64, records: Range<usize>) -> Vec<Content> {
        self.records(append)[records].iter().map(|id| Ok(*id)).collect()
    }

    /// Returns a range of an append's records as a reader sees them if the append is stored at `base`.
    pub(super) fn final_seen(
        &self,
        append: u64,
        records: Range<usize>,
        base: u64,
    ) -> Vec<SeenRecord> {
        let first = base + records.start as u64;
        let contents = self.seen(append, records);
        (first..).zip(contents).map(|(offset, content)| SeenRecord { offset, content }).collect()
    }

    /// Returns all records of `appends`, given as pairs of append and base offset, as a reader sees them.
    fn whole(&self, appends: &[(u64, u64)]) -> Vec<SeenRecord> {
        let seen = appends.iter();
        seen.flat_map(|(append, base)| {
            self.final_seen(*append, 0..self.records(*append).len(), *base)
        })
        .collect()
    }

    /// Records a read of whole, adjacent appends.
    pub(super) fn read(&mut self, appends: &[(u64, u64)]) {
        let begun = self.mark();
        self.read_since(begun, appends);
    }

    pub(super) fn read_since(&mut self, begun: Mark, appends: &[(u64, u64)]) {
        let (records, place) = (self.whole(appends), self.place);
        let from = records.first().map_or(0, |seen| seen.offset);
        let next = from + records.len() as u64;
        self.push(Kind::Read(Read {
            begun,
            place,
            from,
            records,
            ids: Vec::new(),
            next,
            low: 0,
            high: next,
        }));
    }

    /// Records a read that returns `contents`, starting at offset `from`.
    pub(super) fn read_seen(&mut self, begun: Mark, from: u64, contents: Vec<Content>) {
        let (next, place) = (from + contents.len() as u64, self.place);
        let records =
            (from..).zip(contents).map(|(offset, content)| SeenRecord { offset, content });
        let records = records.collect();
        self.push(Kind::Read(Read {
            begun,
            place,
            from,
            records,
            ids: Vec::new(),
            next,
            low: 0,
            high: next,
        }));
    }

    pub(super) fn read_refused(&mut self, from: Option<u64>, refusal: ErrorResponse) {
        let (begun, place) = (self.mark(), self.place);
        self.push(Kind::ReadRefused(ReadRefused { begun, place, from, refusal }));
    }

    /// Records a final read that returns these appends. The read covers the range from offset 0 to the end of the last
    /// append.
    pub(super) fn final_read(&mut self, appends: &[(u64, u64)]) {
        self.final_read_without(appends, &[]);
    }

    /// Records a final read in which the `damaged` ranges were rejected as corrupt.
    pub(super) fn final_read_without(&mut self, appends: &[(u64, u64)], damaged: &[(u64, u64)]) {
        let (begun, place, records) = (self.mark(), self.place, self.whole(appends));
        let seen = records.last().map_or(0, |seen| seen.offset + 1);
        let high = damaged.iter().map(|range| range.1).max().unwrap_or(0).max(seen);
        let damaged = damaged.iter().map(|(start, end)| *start..*end).collect();
        self.push(Kind::FinalRead(FinalRead { begun, place, low: 0, high, records, damaged }));
    }

    pub(super) fn watermarks(&mut self, low: u64, high: u64) {
        let begun = self.mark();
        self.watermarks_since(begun, low, high);
    }

    pub(super) fn watermarks_since(&mut self, begun: Mark, low: u64, high: u64) {
        let place = self.place;
        self.push(Kind::Watermarks(Watermarks { begun, place, low, high, end: None }));
    }

    // Sequencer events.

    /// Records a run of ids that a client received.
    pub(super) fn issued_ids(&mut self, slot: u16, first: u64, count: u64) {
        let begun = self.mark();
        self.push(Kind::IdsIssued(IssuedIds { begun, slot, first, count }));
    }

    /// Records a read of a whole append. `first` is the id slot and the tick of the append's first id, or `(0, 0)` for
    /// no ids.
    pub(super) fn read_ids(&mut self, append: u64, base: u64, first: (u16, u64)) {
        let begun = self.mark();
        self.read_with_ids(begun, &[(append, base)], &[first]);
    }

    /// Records a read of two appends that are stored contiguously from offset 0, each with its own ids.
    pub(super) fn read_both(&mut self, one: (u64, (u16, u64)), other: (u64, (u16, u64))) {
        let begun = self.mark();
        let base = self.records(one.0).len() as u64;
        self.read_with_ids(begun, &[(one.0, 0), (other.0, base)], &[one.1, other.1]);
    }

    fn read_with_ids(&mut self, begun: Mark, appends: &[(u64, u64)], firsts: &[(u16, u64)]) {
        let (records, place) = (self.whole(appends), self.place);
        let ids = appends.iter().zip(firsts).map(|((append, base), (slot, tick))| IdRun {
            offset: *base,
            len: self.records(*append).len() as u64,
            id: id(*slot, *tick),
        });
        let ids = ids.collect();
        let from = records.first().map_or(0, |seen| seen.offset);
        let next = from + records.len() as u64;
        self.push(Kind::Read(Read { begun, place, from, records, ids, next, low: 0, high: next }));
    }

    /// Records the creation of the default counter.
    pub(super) fn counter(&mut self, mode: CounterMode) {
        let state = CounterState { mode, last: 0, durable: 0 };
        self.counter_asked(CounterRequest::Create { mode }, CounterResponse::State(state));
    }

    pub(super) fn counter_asked(&mut self, ask: CounterRequest, answer: CounterResponse) {
        let request = self.history.next_request();
        self.push(Kind::CounterRequested { request, name: "counter".to_owned(), ask });
        self.push(Kind::CounterResponded { request, answer });
    }

    /// Records that the counter issued `count` numbers, starting at `first`.
    pub(super) fn took(&mut self, first: u64, count: u64) {
        self.counter_asked(
            CounterRequest::Take { count },
            CounterResponse::Issued { first, count },
        );
    }

    /// Records a description of the counter's state.
    pub(super) fn counter_state(&mut self, mode: CounterMode, last: u64, durable: u64) {
        let state = CounterState { mode, last, durable };
        self.counter_asked(CounterRequest::Describe, CounterResponse::State(state));
    }

    pub(super) fn corrupt_counters(&mut self) {
        let target = crate::history::Target::Counters;
        self.world(Kind::Corrupted { target, fault: "an old file" });
    }

    // Process and fault events.

    pub(super) fn end(&mut self, end: ProcessExit) {
        self.world(Kind::Ended { end, wiped: false });
    }

    pub(super) fn wipe(&mut self) {
        self.world(Kind::Ended { end: ProcessExit::Power, wiped: true });
    }

    pub(super) fn strike(&mut self, fault: &'static str) {
        let target = crate::history::Target::Partition(self.place);
        self.world(Kind::Corrupted { target, fault });
    }

    pub(super) fn call_failed(&mut self) {
        let target = crate::history::Target::Partition(self.place);
        self.world(Kind::CallFailed { target, fault: "sync error" });
    }

    pub(super) fn probe(&mut self, result: Result<(), String>) {
        self.world(Kind::Probed { what: "probe".to_owned(), result });
    }

    // Checks and assertions.

    /// Returns the violation messages of the oracle `name`.
    pub(super) fn violation_messages(&self, name: &str) -> Vec<String> {
        let violations = check_history(&self.history).into_iter();
        violations.filter(|found| found.oracle == name).map(|violation| violation.what).collect()
    }

    /// Asserts that no oracle reports a violation.
    pub(super) fn assert_clean(&self) {
        let violations: Vec<_> =
            check_history(&self.history).iter().map(ToString::to_string).collect();
        assert!(violations.is_empty(), "{violations:#?}\nof {:#?}", self.history.events());
    }

    /// Asserts that the oracle `name` reports a violation whose message contains `what`.
    pub(super) fn assert_violation(&self, name: &str, what: &str) {
        let violations = self.violation_messages(name);
        let found = violations.iter().any(|violation| violation.contains(what));
        assert!(found, "{what:?} is not in {violations:#?} of {:#?}", self.history.events());
    }

    /// Asserts that no oracle other than `name` reports a violation.
    pub(super) fn assert_no_other_violations(&self, name: &str) {
        let others: Vec<_> = check_history(&self.history)
            .into_iter()
            .filter(|violation| violation.oracle != name)
            .collect();
        assert_eq!(others, []);
    }
}
