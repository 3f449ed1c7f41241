//! Adds every request that a simulated client sends, and the request's outcome, to the history.
//!
//! The journal hooks in where requests are handed to a connection. It therefore sees only what goes over the wire,
//! including the requests that the production client sends on its own. Each attempt is recorded separately. The one
//! exception is the outcome of an abandoned append, which the caller reports ([`Journal::record_failed_delivery`]).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use pyralog_client::host::responses::{Backoff, Cursor, Next, Reading};
use pyralog_client::host::{Fate, ReceivedReply, SubmittedRequest};
use pyralog_client::{LogStorage, OnOutOfRange, StartFrom, Stop};
use pyralog_log::batch::{Buffer, Decoder, Item, Items, Rows, Session};
use pyralog_log::durability::Durability;
use pyralog_log::ids::Offset;
use pyralog_log::proof::Stated;
use pyralog_runtime::sim::elapsed;
use pyralog_runtime::time;
use pyralog_wire::message::{Append, Fetch, FetchFrom, Fetched, LogDescription, ReadLevel, Reply};
use pyralog_wire::positions::PositionKey;
use pyralog_wire::{ErrorCode, ErrorReply, Request, Response, Retry};

use super::translation::{
    changes, content, ids, level, mode, place, refusal, seen, settings, state,
};
use crate::history::{
    CatalogRequest, CatalogResponse, CheckpointSeen, CounterRequest, CounterResponse,
    ErrorResponse, History, IssuedIds, Key, Kind, LogPartition, Mark, Outcome, Read, ReadRefused,
    RecordId, SeenRecord, SessionUse, Truncated, Watermarks,
};

/// The history recorder of one client.
#[derive(Debug)]
pub(super) struct Journal {
    history: Rc<RefCell<History>>,
    client: u32,
    /// The compaction key of each record that has one.
    keys: RefCell<BTreeMap<RecordId, Key>>,
    /// For each record that was sent, the number of its append and its index within that append.
    records: RefCell<BTreeMap<RecordId, (u64, u64)>>,
    /// The appends, by number.
    appends: RefCell<BTreeMap<u64, SentAppend>>,
    /// The partitions for which the producer failed to deliver a record that was generated during fault injection.
    /// After such a failure, the producer fails later records for that partition without sending them.
    lost: RefCell<BTreeSet<LogPartition>>,
    /// For each partition, the offset at which its last fetch response was corrupt.
    damaged: RefCell<BTreeMap<LogPartition, Offset>>,
}

/// An append that was sent.
#[derive(Clone, Copy, Debug)]
struct SentAppend {
    begun: Mark,
    attempts: u32,
    end: Option<Outcome>,
}

/// A request that awaits its response.
#[derive(Debug)]
pub(super) struct JournaledRequest {
    begun: Mark,
    request: Request,
    /// The history number of the catalog request, counter request or append.
    number: u64,
    /// The attempt number, for an append.
    attempt: u32,
    /// Whether the request appends records of the workload.
    has_records: bool,
}

impl Journal {
    pub(super) fn new(history: Rc<RefCell<History>>, client: u32) -> Self {
        Self {
            history,
            client,
            keys: RefCell::default(),
            records: RefCell::default(),
            appends: RefCell::default(),
            lost: RefCell::default(),
            damaged: RefCell::default(),
        }
    }

    /// Returns the position of the next event in the history. Call this before sending a request.
    pub(super) fn mark(&self) -> Mark {
        self.history.borrow().mark()
    }

    /// Records an event at the current time.
    pub(super) fn push(&self, kind: Kind) {
        let mut history = self.history.borrow_mut();
        // The clocks of cores that share a history may differ by a tick.
        let last = history.events().last().map_or(0, |event| event.at);
        // In a simulation, all nodes use the simulator's clock, regardless of their own.
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let now = elapsed().map_or_else(|| time::now().as_nanos(), nanos);
        history.push(now.max(last), self.client, kind);
    }

    /// Returns whether silent corruption has been injected into the database's files.
    pub(super) fn has_silent_corruption(&self) -> bool {
        let history = self.history.borrow();
        history.events().iter().any(|event| matches!(event.kind, Kind::Corrupted { .. }))
    }

    /// Records the compaction key of a newly generated record.
    pub(super) fn record_compaction_key(&self, record: RecordId, key: Option<Key>) {
        if let Some(key) = key {
            self.keys.borrow_mut().insert(record, key);
        }
    }

    /// Records a request that is about to be sent.
    pub(super) fn record_request(&self, question: SubmittedRequest<'_>) -> JournaledRequest {
        let (begun, request) = (self.mark(), question.request.clone());
        let (mut number, mut attempt) = (0, 0);
        let has_records =
            matches!(request, Request::Append(_)) && !commits_offsets(question.payload);
        if let Some(ask) = catalog_request(&request) {
            number = self.next_request();
            self.push(Kind::CatalogRequested { request: number, ask });
        } else if let Some((name, ask)) = counter_request(&request) {
            number = self.next_request();
            self.push(Kind::CounterRequested { request: number, name, ask });
        } else if let Request::TruncateLog(truncate) = &request {
            let (place, before) = (place(truncate.log, truncate.partition), truncate.before.get());
            self.push(Kind::TruncateRequested { request: self.next_request(), place, before });
        } else if let Request::Append(append) = &request
            && has_records
        {
            (number, attempt) = self.record_append_attempt(append, question.payload);
        }
        JournaledRequest { begun, request, number, attempt, has_records }
    }

    fn next_request(&self) -> u64 {
        self.history.borrow_mut().next_request()
    }

    /// Records an attempt of an append. Returns the append number and the attempt number.
    fn record_append_attempt(&self, append: &Append, payload: &[u8]) -> (u64, u32) {
        let (records, session) = sent_records(payload);
        let known = self.records.borrow().get(&records[0]).map(|(append, _)| *append);
        let number = known.unwrap_or_else(|| {
            let place = place(append.log, append.partition);
            self.record_new_append(place, append.durability, session.is_some(), records)
        });
        let attempt = {
            let mut appends = self.appends.borrow_mut();
            let sent = appends.get_mut(&number).expect("the append has been recorded");
            sent.attempts += 1;
            sent.attempts - 1
        };
        let session = session.map(|session| SessionUse {
            id: session.id.get(),
            epoch: session.epoch,
            sequence: session.first_sequence,
        });
        let bytes = payload.len() as u64;
        self.push(Kind::AppendSent { append: number, attempt, session, bytes });
        (number, attempt)
    }

    /// Records a new append, and returns its number.
    fn record_new_append(
        &self,
        place: LogPartition,
        level: Option<Durability>,
        idempotent: bool,
        records: Vec<RecordId>,
    ) -> u64 {
        let (begun, number) = (self.mark(), self.history.borrow_mut().next_append());
        let mut known = self.keys.borrow_mut();
        let keys: Vec<Option<Key>> = records.iter().map(|record| known.remove(record)).collect();
        let places = (0..).zip(&records).map(|(index, record)| (*record, (number, index)));
        self.records.borrow_mut().extend(places);
        self.appends.borrow_mut().insert(number, SentAppend { begun, attempts: 0, end: None });
        let level = level.map(self::level);
        self.push(Kind::AppendStarted { append: number, place, level, idempotent, records });
        if keys.iter().any(Option::is_some) {
            self.push(Kind::Keyed { append: number, keys });
        }
        number
    }

    /// Records the outcome of a request.
    pub(super) fn record_request_outcome(
        &self,
        asked: &JournaledRequest,
        ending: Result<&ReceivedReply, Fate>,
    ) {
        if matches!(asked.request, Request::Append(_)) && !asked.has_records {
            return;
        }
        let ended = match ending {
            Ok(ReceivedReply { reply: Reply::Done(response), payload }) => {
                let payload = payload.clone().unwrap_or_default();
                self.record_response(asked, response, payload);
                AttemptOutcome::Responded(response)
            }
            Ok(ReceivedReply { reply: Reply::Refused(reply), .. }) => {
                self.record_error_reply(asked, reply);
                if reply.retry == Retry::UnknownOutcome {
                    AttemptOutcome::Unknown
                } else {
                    AttemptOutcome::Refused(reply)
                }
            }
            Err(Fate::Unsent) => AttemptOutcome::Unsent,
            Err(Fate::Lost) => AttemptOutcome::Unknown,
        };
        if catalog_request(&asked.request).is_some() {
            let answer = catalog_response(&ended);
            self.push(Kind::CatalogResponded { request: asked.number, answer });
        } else if counter_request(&asked.request).is_some() {
            let answer = counter_response(&ended);
            self.push(Kind::CounterResponded { request: asked.number, answer });
        }
    }

    /// Records the server state that a response reveals, regardless of how the client handles it.
    fn record_response(&self, asked: &JournaledRequest, response: &Response, payload: Buffer) {
        let begun = asked.begun;
        match (&asked.request, response) {
            (Request::Append(_), Response::Append(appended)) => {
                let (attempt, duplicate) = (asked.attempt, appended.duplicate);
                let base_offset = appended.base_offset.get();
                self.end(asked.number, Outcome::Acked { attempt, base_offset, duplicate });
            }
            (Request::Fetch(fetch), Response::Fetch(fetched)) => {
                self.fetched(begun, fetch, fetched, payload);
            }
            (Request::Metadata(metadata), Response::Metadata(routes)) => {
                let present = routes.logs.iter().map(|log| (log.name.clone(), log.id.get()));
                let (names, present) = (Some(metadata.names.clone()), present.collect());
                self.push(Kind::CatalogSeen { begun, names, present });
            }
            (Request::DescribeLog(describe), Response::DescribeLog(description)) => {
                let names = Some(vec![describe.name.clone()]);
                let present = vec![(description.name.clone(), description.id.get())];
                self.push(Kind::CatalogSeen { begun, names, present });
                self.described(begun, description);
            }
            // Only a complete list is recorded, because a partial one proves nothing about the other logs.
            (Request::ListLogs(list), Response::ListLogs(page))
                if list.prefix.is_empty() && list.after.is_empty() && !page.more =>
            {
                let present = page.logs.iter().map(|log| (log.name.clone(), log.id.get()));
                let present = present.collect();
                self.push(Kind::CatalogSeen { begun, names: None, present });
            }
            (Request::FindOffset(find), Response::FindOffset(found)) => {
                let place = place(find.log, find.partition);
                let (low, high) = (found.low.get(), found.high.get());
                let marks = Watermarks { begun, place, low, high, end: None };
                self.push(match find.level {
                    ReadLevel::Linearizable => Kind::Confirmed(marks),
                    ReadLevel::Quorum => Kind::ReplicaRead { marks, staleness_ms: 0 },
                    ReadLevel::Bounded { staleness_ms } => {
                        Kind::ReplicaRead { marks, staleness_ms }
                    }
                    _ => Kind::Watermarks(marks),
                });
            }
            (Request::TruncateLog(truncate), Response::TruncateLog(truncated)) => {
                let place = place(truncate.log, truncate.partition);
                let (before, low) = (truncate.before.get(), truncated.low.get());
                self.push(Kind::Truncated(Truncated { begun, place, before, low }));
            }
            (Request::GetCheckpoint(get), Response::GetCheckpoint(got)) => {
                // A checkpoint that cannot be decoded is skipped, because the client does not trust it either.
                if let Ok(stated) = Stated::decode(&got.checkpoint) {
                    let (place, shown) = (place(get.log, get.partition), stated.checkpoint());
                    self.push(Kind::CheckpointSeen(CheckpointSeen {
                        begun,
                        place,
                        cluster: shown.cluster,
                        tree_size: shown.tree_size,
                        end: shown.end_offset.get(),
                        root: shown.root,
                    }));
                }
            }
            (Request::DealIds(_), Response::DealIds(dealt)) => {
                let (slot, first, count) = (dealt.slot, dealt.first_tick, dealt.count.into());
                self.push(Kind::IdsIssued(IssuedIds { begun, slot, first, count }));
            }
            (Request::ListCounters(_), Response::ListCounters(page)) => {
                let counters = page.counters.iter();
                let counters = counters.map(|info| (info.name.clone(), state(info))).collect();
                self.push(Kind::CountersSeen { begun, counters });
            }
            _ => {}
        }
    }

    /// Records the server state that an error response reveals.
    fn record_error_reply(&self, asked: &JournaledRequest, reply: &ErrorReply) {
        let (begun, refusal) = (asked.begun, refusal(reply));
        match &asked.request {
            Request::Fetch(fetch) => self.push(Kind::ReadRefused(ReadRefused {
                begun,
                place: place(fetch.log, fetch.partition),
                from: offset_of(fetch.from).map(Offset::get),
                refusal,
            })),
            Request::DescribeLog(describe) if reply.is(ErrorCode::UnknownLog) => {
                let (names, present) = (Some(vec![describe.name.clone()]), Vec::new());
                self.push(Kind::CatalogSeen { begun, names, present });
            }
            Request::DealIds(_) => self.push(Kind::IdsRefused { begun, refusal }),
            _ => {}
        }
    }

    /// Records the outcome of an append, unless one is already recorded.
    fn end(&self, append: u64, outcome: Outcome) {
        let known = {
            let mut appends = self.appends.borrow_mut();
            appends.get_mut(&append).expect("the append has been recorded").end.replace(outcome)
        };
        if known.is_none() {
            self.push(Kind::AppendEnded { append, outcome });
        }
    }

    /// If the record was ever sent, returns the number of its append, the record's index within the append, and the
    /// append's state.
    fn append_of(&self, record: RecordId) -> Option<(u64, u64, SentAppend)> {
        let (append, index) = *self.records.borrow().get(&record)?;
        Some((append, index, self.appends.borrow()[&append]))
    }

    /// Checks that the offset reported to the application for a record is the one that the server acknowledged.
    ///
    /// # Panics
    /// Panics if the server did not acknowledge the record at this offset.
    pub(super) fn delivered(&self, record: RecordId, offset: Offset) {
        let known = self.append_of(record).and_then(|(_, index, sent)| match sent.end {
            Some(Outcome::Acked { base_offset, .. }) => Some(base_offset + index),
            _ => None,
        });
        assert_eq!(
            known,
            Some(offset.get()),
            "{record} was reported at an offset that the server did not acknowledge"
        );
    }

    /// Records the failure of the sessionless append that starts with this record. Does nothing if the append was never
    /// sent.
    pub(super) fn record_failed_raw_append(&self, first: RecordId, outcome: Outcome) {
        if let Some((append, ..)) = self.append_of(first) {
            self.end(append, outcome);
        }
    }

    /// Adds to the history that the client reported a delivery failure for this record to the application. `made` is
    /// the history position at which the record was generated.
    pub(super) fn record_failed_delivery(
        &self,
        record: RecordId,
        place: LogPartition,
        made: Mark,
        outcome: Outcome,
    ) {
        let stopped = {
            let history = self.history.borrow();
            let since = history.events().iter().enumerate().skip(made.0);
            let mut stops = since.filter(|(_, event)| event.kind == Kind::FaultsStopped);
            stops.next().map(|(at, _)| at)
        };
        // A record that was generated during fault injection may fail long after the faults have stopped, even if it
        // had not been sent by then.
        match self.append_of(record) {
            Some((append, _, sent)) if stopped.is_none_or(|stopped| sent.begun.0 < stopped) => {
                self.end(append, outcome);
            }
            None if stopped.is_some() => drop(self.lost.borrow_mut().insert(place)),
            None if !self.lost.borrow().contains(&place) => {
                let append = self.record_new_append(place, None, true, vec![record]);
                self.end(append, outcome);
            }
            _ => {}
        }
    }

    /// Records the contents of a fetch response, as the production client decodes them.
    fn fetched(&self, begun: Mark, fetch: &Fetch, fetched: &Fetched, payload: Buffer) {
        let start = match fetch.from {
            FetchFrom::Offset(offset) => StartFrom::Offset(offset),
            FetchFrom::Earliest => StartFrom::Earliest,
            FetchFrom::Latest => StartFrom::Latest,
            FetchFrom::Time(time) => StartFrom::Time(time),
        };
        let backoff = Backoff { min: Duration::ZERO, max: Duration::ZERO };
        let cursor = Cursor::new(start, Stop::Never, OnOutOfRange::Error, backoff);
        let mut reading = Reading::new(fetch.partition, cursor);
        let reply = Reply::Done(Response::Fetch(*fetched));
        let (batches, next) = reading.answered((reply, Some(payload)), &mut Rng::with_seed(0));
        if batches.is_empty() && reading.offset().is_none() {
            return; // No record has reached the requested timestamp yet.
        }
        let place = place(fetch.log, fetch.partition);
        let mut records: Vec<SeenRecord> = batches.iter().flat_map(seen).collect();
        let handed = batches.first().zip(batches.last());
        let handed = handed.map(|(first, last)| first.offsets().start..last.offsets().end);
        // A read by timestamp has no requested offset, so treat it as starting at the first returned record. The first
        // batch may start below the low watermark. Its records below the watermark were not requested, so they do not
        // count.
        let start = handed.as_ref().map_or(fetched.first_offset, |offsets| offsets.start);
        let from = offset_of(fetch.from).unwrap_or_else(|| start.max(fetched.low));
        let mut end = fetched.next_offset;
        // A successful response causes a reroute only if a batch arrived corrupt.
        if matches!(next, Next::Reroute(_)) {
            end = handed.map_or(from, |offsets| offsets.end);
            // Report corruption only if it recurs at the same offset. A single corrupt response may be caused by the
            // network, and the client retries the request.
            if self.damaged.borrow_mut().insert(place, end) == Some(end) {
                let content = Err("arrived corrupt twice".to_owned());
                records.push(SeenRecord { offset: end.get(), content });
                end = Offset::new(end.get() + 1);
            }
        } else {
            self.damaged.borrow_mut().remove(&place);
        }
        self.push(Kind::Read(Read {
            begun,
            place,
            from: from.get(),
            records,
            ids: batches.iter().flat_map(ids).collect(),
            next: end.get(),
            low: fetched.low.get(),
            high: fetched.high.get(),
        }));
    }

    /// Records the partition state from a log description.
    fn described(&self, begun: Mark, description: &LogDescription) {
        for info in &description.partitions {
            if info.failed && info.end.get() == 0 {
                continue; // The partition could not be opened, so it has no watermarks.
            }
            let place = place(description.id, info.partition);
            let (low, high) = (info.low.get(), info.high.get());
            let end = Some(info.end.get());
            self.push(Kind::Watermarks(Watermarks { begun, place, low, high, end }));
            if description.config.storage == LogStorage::Memory {
                self.push(Kind::MemoryObserved { begun, place, bytes: info.bytes });
            }
        }
    }
}

/// The outcome of an attempt.
enum AttemptOutcome<'a> {
    Responded(&'a Response),
    Refused(&'a ErrorReply),
    /// The request was never sent.
    Unsent,
    /// The server may have executed the request, or may still do so.
    Unknown,
}

/// Returns the requested offset, if the position is an explicit offset.
const fn offset_of(from: FetchFrom) -> Option<Offset> {
    match from {
        FetchFrom::Offset(offset) => Some(offset),
        FetchFrom::Earliest | FetchFrom::Latest | FetchFrom::Time(_) => None,
    }
}

/// Returns whether an append changes the offsets of a consumer group, in which case its records have no ids.
fn commits_offsets(payload: &[u8]) -> bool {
    let (mut decoder, batch) = (Decoder::new(), Items::new(payload).batches().flatten().next());
    let rows = batch.as_ref().and_then(|batch| decoder.rows(batch).ok());
    rows.is_some_and(|rows| rows.iter().any(|row| row.key.and_then(PositionKey::decode).is_some()))
}

/// Returns the record ids in an append's batches, and the first producer session among them.
fn sent_records(payload: &[u8]) -> (Vec<RecordId>, Option<Session>) {
    let (mut records, mut session, mut decoder) = (Vec::new(), None, Decoder::new());
    for item in Items::new(payload) {
        let Ok(Item::Batch(batch)) = item else { panic!("an append contains only batches") };
        let body = decoder.body(&batch).expect("the batch body can be decoded");
        let rows = Rows::open(batch.header(), body).expect("the rows are valid");
        session = session.or(batch.header().session);
        records.extend(
            rows.iter().map(|row| content(&row).expect("the record was generated by the workload")),
        );
    }
    (records, session)
}

/// Returns the catalog change that a request asks for, if any.
fn catalog_request(request: &Request) -> Option<CatalogRequest> {
    Some(match request {
        Request::CreateLog(create) => {
            CatalogRequest::Create { name: create.name.clone(), settings: settings(&create.config) }
        }
        Request::ConfigureLog(create) if create.previous.is_none() => {
            let config = create.options.over(pyralog_wire::LogConfig::default());
            CatalogRequest::Create { name: create.name.clone(), settings: settings(&config) }
        }
        Request::AlterLog(alter) => {
            CatalogRequest::Alter { name: alter.name.clone(), changes: changes(&alter.changes) }
        }
        Request::DeleteLog(delete) => CatalogRequest::Delete { name: delete.name.clone() },
        _ => return None,
    })
}

fn catalog_response(ended: &AttemptOutcome<'_>) -> CatalogResponse {
    match ended {
        AttemptOutcome::Responded(
            Response::CreateLog(log) | Response::ConfigureLog(log) | Response::AlterLog(log),
        ) => CatalogResponse::Done { log: log.id.get() },
        AttemptOutcome::Responded(Response::DeleteLog(deleted)) => {
            CatalogResponse::Done { log: deleted.id.get() }
        }
        AttemptOutcome::Responded(_) | AttemptOutcome::Unknown => CatalogResponse::Unknown,
        AttemptOutcome::Refused(reply) => CatalogResponse::Refused(refusal(reply)),
        AttemptOutcome::Unsent => CatalogResponse::Refused(ErrorResponse::default()),
    }
}

/// Returns the counter name and the operation, for a counter request.
fn counter_request(request: &Request) -> Option<(String, CounterRequest)> {
    Some(match request {
        Request::CreateCounter(create) => {
            (create.name.clone(), CounterRequest::Create { mode: mode(&create.config) })
        }
        Request::TakeNumbers(take) => {
            (take.name.clone(), CounterRequest::Take { count: take.count.into() })
        }
        Request::DescribeCounter(describe) => (describe.name.clone(), CounterRequest::Describe),
        Request::RaiseCounter(raise) => {
            (raise.name.clone(), CounterRequest::Raise { value: raise.value })
        }
        _ => return None,
    })
}

fn counter_response(ended: &AttemptOutcome<'_>) -> CounterResponse {
    match ended {
        AttemptOutcome::Responded(Response::TakeNumbers(taken)) => {
            CounterResponse::Issued { first: taken.first, count: taken.count.into() }
        }
        AttemptOutcome::Responded(
            Response::CreateCounter(info)
            | Response::DescribeCounter(info)
            | Response::RaiseCounter(info),
        ) => state(info).map_or(CounterResponse::Unavailable, CounterResponse::State),
        AttemptOutcome::Responded(_) | AttemptOutcome::Unknown => CounterResponse::Unknown,
        AttemptOutcome::Refused(reply) if reply.is(ErrorCode::CounterBehind) => {
            CounterResponse::Regressed
        }
        AttemptOutcome::Refused(reply) => CounterResponse::Refused(refusal(reply)),
        AttemptOutcome::Unsent => CounterResponse::Refused(ErrorResponse::default()),
    }
}
