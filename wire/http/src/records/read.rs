//! `GET /logs/{log}/records`: returns records as JSON lines, in the format of `pyralog consume --format json`.
//!
//! | parameter | meaning | default |
//! |---|---|---|
//! | `from` | the start position, as in `pyralog consume --from`, or the cursor from the previous response | `earliest` |
//! | `wait` | the time to wait for a record if none is available | `0s` |
//! | `max` | the maximum number of records in the response | as many as fit |
//! | `partition` | the only partition to read | all |
//!
//! A response ends at the end of the log or after [`ANSWER_BYTES`]. Its [`NEXT`] header is a cursor to pass as `from`
//! in the next request. The cursor identifies the log, and the partition if the request selected one. It holds the next
//! offset for each partition, so no record is skipped or repeated.

pub(super) mod group;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;

use axum::extract::{Extension, Path, Request};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use futures_util::future::select_all;
use pyralog_formats::batch::{BatchHeader, Decoder, Flags, Items, RecordView};
use pyralog_formats::ids::{Offset, PartitionId, Timestamp};
use pyralog_formats::scarab::ScarabId;
use pyralog_wire::message::{Fetch, FetchFrom, FindOffset, LogRoute, OffsetFound, ReadLevel};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply, Service};
use tokio::task::yield_now;
use tokio::time::{Duration, Instant, sleep_until};

use super::{NodeClock, RecordsContext, ask, no_partition, number, parameters, unknown_parameter};
use crate::api_error::{ApiError, answer};
use crate::capacity::RequestSlot;
use crate::json_record::{JsonValue, OutRecord, write_record};
use crate::limits::{ANSWER_BYTES, LAST_RECORDS_MAX, WAIT_MAX, WAIT_PARTITIONS_MAX};
use crate::start::Start;
use group::Member;

/// The response header with the cursor at which the next request resumes.
const NEXT: HeaderName = HeaderName::from_static("pyralog-next");

pub(super) async fn read(
    Extension(records): Extension<Arc<RecordsContext>>,
    Path(log): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let slot = records.admit().await?;
    let question = ReadParameters::of(&request)?;
    let log = records.log(&log).await?;
    let reader = Reader::start(&*records.service, log, &question).await?;
    reader.read_response(slot, question.wait, question.max).await
}

/// The parsed `from` parameter, which is the start position of a read.
enum ReadStart {
    Start(Start),
    /// The cursor from a previous response.
    Next(ReadCursor),
    /// The cursor from a previous response to a consumer group member.
    Member(Member),
}

/// The position at which a response ended, parsed from its `Pyralog-Next` header.
struct ReadCursor {
    log: u64,
    /// The partition that was read, or `None` for all partitions.
    partition: Option<u32>,
    /// The next offset of each partition.
    offsets: Vec<u64>,
}

struct ReadParameters {
    from: ReadStart,
    wait: Duration,
    max: u64,
    partition: Option<u32>,
}

impl ReadParameters {
    fn of(request: &Request) -> Result<Self, ApiError> {
        let mut question = Self {
            from: ReadStart::Start(Start::Earliest),
            wait: Duration::ZERO,
            max: u64::MAX,
            partition: None,
        };
        for (name, value) in parameters(request.uri()) {
            let invalid = |problem: &str| ApiError::invalid(format!("{name}={value}: {problem}"));
            match &*name {
                "from" => question.from = from(&value).map_err(|error| invalid(&error))?,
                "wait" => {
                    let wait = humantime::parse_duration(&value)
                        .map_err(|_| invalid("expected a duration, such as 10s"))?;
                    question.wait = wait.min(WAIT_MAX);
                }
                "max" => question.max = number(&name, &value)?,
                "partition" => question.partition = Some(number(&name, &value)?),
                _ => return Err(unknown_parameter(&name, "from, wait, max or partition")),
            }
        }
        if let ReadStart::Next(ReadCursor { partition, .. }) = question.from {
            if question.partition.is_some() && question.partition != partition {
                return Err(ApiError::invalid(
                    "from: the cursor is from a response that covered different partitions than \
                     this request",
                ));
            }
            question.partition = partition;
        }
        Ok(question)
    }
}

fn from(text: &str) -> Result<ReadStart, String> {
    let expected =
        || "expected the unmodified Pyralog-Next header of a previous response".to_owned();
    if let Some(member) = text.strip_prefix("member:") {
        return Member::parse(member).map(ReadStart::Member).ok_or_else(expected);
    }
    let Some(place) = text.strip_prefix("next:") else {
        return match text.parse()? {
            Start::Last(count) if count > LAST_RECORDS_MAX => Err(format!(
                "at most the last {LAST_RECORDS_MAX} records can be requested over HTTP"
            )),
            start => Ok(ReadStart::Start(start)),
        };
    };
    let ended = place.split_once(':').and_then(|(log, place)| {
        let (partition, offsets) = match place.split_once(':') {
            Some((partition, offset)) => (Some(partition.parse().ok()?), offset),
            None => (None, place),
        };
        let offsets = offsets.split(',').map(str::parse).collect::<Result<_, _>>().ok()?;
        Some(ReadStart::Next(ReadCursor { log: log.parse().ok()?, partition, offsets }))
    });
    ended.ok_or_else(expected)
}

/// Returns the error for a cursor that belongs to a deleted log of the same name.
fn log_replaced_error(log: &LogRoute) -> ApiError {
    let text = format!(
        "log {} was deleted and created again: use from=earliest to read the new one",
        log.name
    );
    ApiError::new(StatusCode::GONE, "LogReplaced", text)
}

/// A reader of a log's partitions, with a current offset in each.
struct Reader<'s> {
    service: &'s dyn Service,
    log: LogRoute,
    /// The requested partition, or `None` for all partitions.
    only: Option<u32>,
    /// The consumer group member that the partitions are assigned to.
    member: Option<Member>,
    partitions: Vec<u32>,
    /// The next offset to read in each partition.
    next_offsets: Vec<Offset>,
    decoder: Decoder,
}

/// A callback that consumes a record, or returns `Break` to stop before it.
type RecordCallback<'v> = dyn FnMut(&BatchHeader, &RecordView<'_>) -> ControlFlow<()> + Send + 'v;

impl<'s> Reader<'s> {
    async fn start(
        service: &'s dyn Service,
        log: LogRoute,
        question: &ReadParameters,
    ) -> Result<Self, ApiError> {
        let partitions: Vec<u32> = match question.partition {
            Some(partition) if partition >= log.config.partitions => {
                return Err(no_partition(&log, partition));
            }
            Some(partition) => vec![partition],
            None => (0..log.config.partitions).collect(),
        };
        if !question.wait.is_zero() && partitions.len() > WAIT_PARTITIONS_MAX {
            return Err(ApiError::invalid(format!(
                "a request can wait on at most {WAIT_PARTITIONS_MAX} partitions, but {} has {}: \
                 select one with partition=N",
                log.name,
                partitions.len()
            )));
        }
        let next_offsets = Vec::with_capacity(partitions.len());
        let (only, decoder) = (question.partition, Decoder::new());
        let mut reader =
            Self { service, log, only, member: None, partitions, next_offsets, decoder };
        match &question.from {
            ReadStart::Next(ended) => reader.resume_from_cursor(ended).await?,
            ReadStart::Member(_) => {
                let text = "the `from` cursor belongs to a consumer group member: POST it to \
                     /logs/{log}/groups/{group}";
                return Err(ApiError::invalid(text));
            }
            ReadStart::Start(Start::Last(count)) => {
                reader.next_offsets = reader.newest(*count).await?;
            }
            ReadStart::Start(start) => {
                let now = NodeClock::from_service(service).await?.now();
                let at = match start {
                    Start::Latest => FetchFrom::Latest,
                    Start::Offset(offset) => FetchFrom::Offset(Offset::new(*offset)),
                    Start::Time(moment) => FetchFrom::Time(Timestamp::new(moment.us(now.get()))),
                    Start::Earliest | Start::Last(_) => FetchFrom::Earliest,
                };
                for index in 0..reader.partitions.len() {
                    let place = reader.find(index, at).await?.offset;
                    let place = match at {
                        FetchFrom::Time(time) => reader.first_since(index, place, time).await?,
                        _ => place,
                    };
                    reader.next_offsets.push(place);
                }
            }
        }
        Ok(reader)
    }

    /// Builds a response with at most `left` records and a cursor that points after them. Waits up to `wait` for the
    /// first record.
    async fn read_response(
        mut self,
        mut slot: RequestSlot<'_>,
        wait: Duration,
        mut left: u64,
    ) -> Result<Response, ApiError> {
        let deadline = Instant::now() + wait;
        let mut text = Vec::new();
        loop {
            self.fill(&mut left, &mut text).await?;
            if !text.is_empty() || left == 0 || Instant::now() >= deadline {
                break;
            }
            if !slot.try_pause(self.partitions.len().min(WAIT_PARTITIONS_MAX)) {
                return Err(ApiError::busy("too many requests are waiting for records: try again"));
            }
            self.decoder = Decoder::new(); // A waiting request must not keep the buffers of a large batch.
            if !self.wait(deadline).await? {
                break;
            }
            slot.resume().await;
        }
        let next = HeaderValue::from_str(&self.next(&self.next_offsets))
            .expect("a cursor is printable ASCII");
        let mut response = answer(StatusCode::OK, "application/x-ndjson", text);
        response.headers_mut().insert(NEXT, next);
        Ok(response)
    }

    /// Resumes at the cursor of a previous response. Partitions added since then start at their first record.
    async fn resume_from_cursor(&mut self, ended: &ReadCursor) -> Result<(), ApiError> {
        let offsets = &ended.offsets;
        if ended.log != self.log.id.get() {
            return Err(log_replaced_error(&self.log));
        }
        if offsets.len() > self.partitions.len() {
            return Err(ApiError::invalid(
                "from: the cursor has more offsets than there are partitions",
            ));
        }
        self.next_offsets = offsets.iter().copied().map(Offset::new).collect();
        for index in offsets.len()..self.partitions.len() {
            let first = self.find(index, FetchFrom::Earliest).await?;
            self.next_offsets.push(first.offset);
        }
        Ok(())
    }

    /// Formats the cursor for a request that resumes at the offsets `places`.
    fn next(&self, places: &[Offset]) -> String {
        if let Some(member) = &self.member {
            return member.next(&self.partitions, places);
        }
        let places: Vec<String> = places.iter().map(|place| place.get().to_string()).collect();
        let only = self.only.map_or_default(|partition| format!("{partition}:"));
        format!("next:{}:{only}{}", self.log.id.get(), places.join(","))
    }

    fn partition(&self, index: usize) -> PartitionId {
        PartitionId::new(self.partitions[index])
    }

    async fn find(&self, index: usize, at: FetchFrom) -> Result<OffsetFound, ApiError> {
        let find = FindOffset {
            log: self.log.id,
            partition: self.partition(index),
            at,
            level: ReadLevel::Committed,
        };
        let found = ask!(self.service, FindOffset, find);
        found.map(|(found, _)| found).map_err(|error| self.read_error(index, error))
    }

    /// Builds the error for a partition that cannot be read. If records are out of range or corrupt, adds a cursor that
    /// skips them.
    fn read_error(&self, index: usize, error: ErrorReply) -> ApiError {
        let detail = error.detail;
        let refusal = ApiError::from(error).with("partition", self.partitions[index]);
        let mut places = self.next_offsets.clone();
        // `places` is incomplete while the start offsets are still being looked up.
        let Some(place) = places.get_mut(index) else { return refusal };
        *place = match detail {
            ErrorDetail::OffsetOutOfRange { low, high } => (*place).clamp(low, high),
            ErrorDetail::DataDamaged { next, .. } => next,
            _ => return refusal,
        };
        let mut next = self.next(&places);
        if self.member.is_some() && places < self.next_offsets {
            next.push_str(group::REWIND);
        }
        refusal
            .append_message("to skip these records, continue with the value of `next` as `from`")
            .with("next", next)
    }

    /// Returns the offset of the first record created at or after `time`, scanning from the batch at `from`.
    async fn first_since(
        &mut self,
        index: usize,
        from: Offset,
        time: Timestamp,
    ) -> Result<Offset, ApiError> {
        let visit = &mut |_: &BatchHeader, record: &RecordView<'_>| {
            if record.create_time >= time {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        self.scan_partition(index, from, 1, visit).await
    }

    /// Finds the newest `count` records across all partitions, and returns the offset in each partition at which these
    /// records start. See `tools/src/consume/last.rs`.
    async fn newest(&mut self, count: u64) -> Result<Vec<Offset>, ApiError> {
        let (mut places, mut newest) = (Vec::new(), BinaryHeap::new());
        for index in 0..self.partitions.len() {
            let OffsetFound { low, high, .. } = self.find(index, FetchFrom::Latest).await?;
            places.push(high);
            let mut span = count;
            let records = loop {
                let from = high.get().saturating_sub(span).max(low.get());
                let (mut records, mut latest) = (VecDeque::new(), Timestamp::MIN);
                let visit = &mut |header: &BatchHeader, record: &RecordView<'_>| {
                    latest = latest.max(header.owner.append_time);
                    records.push_back((latest, record.offset));
                    if records.len() as u64 > count {
                        records.pop_front();
                    }
                    ControlFlow::Continue(())
                };
                self.scan_partition(index, Offset::new(from), ANSWER_BYTES, visit).await?;
                if records.len() as u64 >= count || from == low.get() {
                    break records;
                }
                span = span.saturating_mul(8);
            };
            for (appended, offset) in records {
                newest.push(Reverse((appended, index, offset)));
                if newest.len() as u64 > count {
                    newest.pop();
                }
            }
        }
        for Reverse((_, index, offset)) in newest {
            places[index] = places[index].min(offset);
        }
        Ok(places)
    }

    /// Appends records to `text` until it is full, `left` is zero, or all partitions are read to their end. Each
    /// partition gets an equal share of the remaining bytes, so that a partition with many records cannot starve the
    /// others.
    async fn fill(&mut self, left: &mut u64, text: &mut Vec<u8>) -> Result<(), ApiError> {
        let mut unread: Vec<usize> = (0..self.partitions.len()).collect();
        // Start with a different partition in each response, for two reasons: a few large records can fill a response,
        // and only the partition that is read first can report an error. The first partition is chosen from the sum of
        // the offsets. The sum is hashed (with the golden ratio), because at some write rates the plain sum would never
        // select certain partitions.
        let read = self.next_offsets.iter().fold(0_u64, |sum, place| sum.wrapping_add(place.get()));
        let mixed = read.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let turn = usize::try_from((mixed * unread.len() as u64) >> 32)
            .expect("the result is less than a length");
        unread.rotate_left(turn);
        while !unread.is_empty() && *left > 0 && text.len() < ANSWER_BYTES {
            let share = (ANSWER_BYTES - text.len()).div_ceil(unread.len());
            let mut stopped = Vec::new();
            for index in unread {
                if text.len() >= ANSWER_BYTES {
                    return Ok(());
                }
                let (partition, end) = (self.partitions[index], text.len() + share);
                let (mut is_stopped, mut place) = (false, self.next_offsets[index]);
                let visit = &mut |header: &BatchHeader, record: &RecordView<'_>| {
                    if *left == 0 || text.len() >= end {
                        is_stopped = true;
                        return ControlFlow::Break(());
                    }
                    *left -= 1;
                    if text.is_empty() {
                        // Growing the text in steps would copy it several times.
                        text.reserve(2 * share.min(2 * header.uncompressed_len as usize));
                    }
                    write(partition, header, record, text);
                    place = Offset::new(record.offset.get() + 1);
                    ControlFlow::Continue(())
                };
                let read = self.scan_partition(index, self.next_offsets[index], share, visit).await;
                self.next_offsets[index] = match read {
                    Ok(next) => next,
                    // Returning the error would discard the records in `text`. Stop at this offset instead; a later
                    // request resumes here and reports the error.
                    Err(_) if !text.is_empty() => place,
                    Err(refusal) => return Err(refusal),
                };
                if is_stopped {
                    stopped.push(index);
                }
            }
            unread = stopped;
        }
        Ok(())
    }

    /// Waits until a partition has a record at or after its next offset. Returns `false` on timeout or if the server is
    /// stopping.
    async fn wait(&self, deadline: Instant) -> Result<bool, ApiError> {
        let wait = deadline.saturating_duration_since(Instant::now());
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        if wait_ms == 0 {
            return Ok(false);
        }
        if self.partitions.is_empty() {
            sleep_until(deadline).await;
            return Ok(false);
        }
        // A consumer group member may have more than `WAIT_PARTITIONS_MAX` partitions. Wait on at most that many. The
        // member's next request reads the other partitions.
        let fetches = (0..self.partitions.len().min(WAIT_PARTITIONS_MAX)).map(|index| {
            let from = FetchFrom::Offset(self.next_offsets[index]);
            let (log, partition) = (self.log.id, self.partition(index));
            let fetch = Fetch {
                log,
                partition,
                from,
                bytes_min: 1,
                bytes_max: 1,
                wait_ms,
                level: ReadLevel::Committed,
            };
            self.service.call(fetch.into(), Vec::new())
        });
        // Dropping the other fetches cancels them.
        let (first, index, _) = select_all(fetches).await;
        let reply = first.map_err(|error| self.read_error(index, error))?;
        Ok(reply.payload.iter().any(|piece| !piece.is_empty()))
    }

    /// Calls `visit` for each record of a partition from `from` until the current end, or until `visit` breaks. Returns
    /// the next offset to read.
    async fn scan_partition(
        &mut self,
        index: usize,
        from: Offset,
        bytes_max: usize,
        visit: &mut RecordCallback<'_>,
    ) -> Result<Offset, ApiError> {
        let (log, partition) = (self.log.id, self.partition(index));
        let bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX);
        let mut at = from;
        loop {
            let from = FetchFrom::Offset(at);
            let fetch = Fetch {
                log,
                partition,
                from,
                bytes_min: 0,
                bytes_max,
                wait_ms: 0,
                level: ReadLevel::Committed,
            };
            let fetched = ask!(self.service, Fetch, fetch);
            let (fetched, payload) = fetched.map_err(|error| self.read_error(index, error))?;
            for batch in payload.iter().flat_map(|piece| Items::new(piece).batches()) {
                let batch = batch.expect("the log returns complete, verified batches");
                let header = *batch.header();
                let (base, next) = (header.owner.base_offset, header.next_offset());
                let rows = match self.decoder.rows(&batch) {
                    Ok(rows) => rows,
                    Err(error) => {
                        // The producer wrote a malformed batch.
                        let text = format!(
                            "records {base} to {next} (exclusive) cannot be decoded: {error}"
                        );
                        let reply = ErrorReply::new(ErrorCode::DataDamaged, text);
                        let detail = ErrorDetail::DataDamaged { first: base, next };
                        return Err(self.read_error(index, reply.with_detail(detail)));
                    }
                };
                let skipped = rows.rows_before(at.max(base).max(fetched.low));
                let is_shown = !header.flags.contains(Flags::CONTROL);
                let mut shown = rows.iter().skip(skipped).filter(|_| is_shown);
                if let Some(row) = shown.find(|row| visit(&header, row).is_break()) {
                    return Ok(row.offset);
                }
                // Yielding lets metrics and other requests run.
                yield_now().await;
            }
            at = at.max(fetched.next_offset);
            if payload.iter().all(axum::body::Bytes::is_empty) || at >= fetched.high {
                return Ok(at);
            }
        }
    }
}

fn write(partition: u32, header: &BatchHeader, record: &RecordView<'_>, text: &mut Vec<u8>) {
    let headers: Vec<_> = record.headers.iter().collect();
    let (base, scarab) = (header.owner.base_offset, header.owner.scarab_base);
    let id = ScarabId::from_raw(scarab).nth(record.offset.since(base));
    let record = OutRecord {
        partition,
        offset: record.offset.get(),
        id: id.filter(|_| scarab != 0),
        time_us: record.create_time.get(),
        key: record.key,
        value: record.value,
        headers: &headers,
    };
    write_record(&record, JsonValue::Text, text);
}
