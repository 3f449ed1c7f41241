//! `POST /logs/{log}/records`: every line of the body becomes a record.
//!
//! Lines are buffered until they fill a batch or the body stalls. The buffered lines are appended before more of the
//! body is read. A body of any length therefore needs memory for only a few batches, and the records of a partition
//! stay in order. An invalid line stops the upload, and the lines buffered with it are not appended. As a result, a
//! body that is smaller than a batch and does not stall is rejected entirely if any line is invalid.
//!
//! With `if_end`, the whole body is buffered and becomes one conditional append.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::body::BodyDataStream;
use axum::extract::{Extension, Path, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use futures_util::future::join_all;
use pyralog_formats::batch::{BuilderConfig, PushError, Record, RowsBuilder};
use pyralog_formats::ids::{LogId, Offset, PartitionId};
use pyralog_formats::limits::{BATCH_BYTES_DEFAULT, BATCH_BYTES_MAX, RECORD_BYTES_MAX};
use pyralog_formats::partitioner::partition_of_key;
use pyralog_wire::message::{Acks, Append, AppendIf, Appended, LogRoute};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply, LogStorage, Retry};
use serde_json::{Map, Value, json};
use tokio::sync::SemaphorePermit;
use tokio::time::{Duration, Instant, sleep, timeout, timeout_at};

use super::{NodeClock, RecordsContext, ask, no_partition, number, parameters, unknown_parameter};
use crate::access::check_content;
use crate::api_error::{ApiError, answer, json_line};
use crate::json_line::{self, JsonRecord, KeyPath};
use crate::limits::{APPEND_LINES_MAX, APPEND_LINGER, BUSY_MAX, REFUSED_BODY_MAX};
use crate::lines::Lines;

/// Handles an append request. The response summarizes the appended records, or explains why some records were not
/// appended.
pub(super) async fn append(
    Extension(records): Extension<Arc<RecordsContext>>,
    Path(log): Path<String>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let mut body = body.into_data_stream();
    match Upload::start(&records, &log, &head).await {
        Ok((mut upload, _permit)) => match upload.run(&mut body).await {
            Ok(()) => {
                let summary = json_line(&upload.summary().into());
                answer(StatusCode::OK, "application/json", summary)
            }
            Err(refusal) => {
                discard(&mut body).await;
                upload.add_progress_to_error(refusal).into_response()
            }
        },
        Err(refusal) => {
            // Drain the body, unless the client is waiting for `100 Continue`. Such a client has not sent its body, and
            // will not send it after this error.
            if !head.headers.contains_key(header::EXPECT) {
                discard(&mut body).await;
            }
            refusal.into_response()
        }
    }
}

/// Reads and discards the rest of the body. Otherwise a client that is still sending would lose the response when the
/// connection closes.
async fn discard(body: &mut BodyDataStream) {
    let rest = async { while let Some(Ok(_)) = body.next().await {} };
    // On a timeout, the connection is closed with the body unread.
    timeout(REFUSED_BODY_MAX, rest).await.ok();
}

/// The number and offset range of the records that an upload appended to one partition.
#[derive(Clone, Copy, Debug)]
struct PartitionAppendSummary {
    records: usize,
    first: Offset,
    next: Offset,
}

/// Inclusive ranges of line numbers, each as `[first, last]`.
type LineRanges = Vec<[u64; 2]>;

/// The state of a request body that is being appended to a log.
struct Upload<'r> {
    records: &'r RecordsContext,
    log: LogRoute,
    clock: NodeClock,
    key_field: Option<KeyPath>,
    /// The partition for all records if `is_fixed`, otherwise for records without a key.
    partition: u32,
    is_fixed: bool,
    /// The offset at which the partition must end, if the append is conditional.
    expected_end: Option<Offset>,
    batches: BTreeMap<u32, RowsBuilder>,
    /// The partition of each line buffered since the last append. `None` marks a blank line.
    buffered: Vec<Option<u32>>,
    /// The deadline for appending the buffered lines.
    due: Instant,
    bytes: usize,
    bytes_max: usize,
    builder: BuilderConfig,
    /// The number of lines that precede the buffered ones.
    lines: u64,
    blank: u64,
    shares: BTreeMap<u32, PartitionAppendSummary>,
    in_log: LineRanges,
    /// The lines whose append had an unknown outcome.
    uncertain: LineRanges,
}

impl<'r> Upload<'r> {
    async fn start(
        records: &'r RecordsContext,
        name: &str,
        request: &Parts,
    ) -> Result<(Self, SemaphorePermit<'r>), ApiError> {
        let permit = records.admit()?;
        check_content(&request.headers)?;
        let (mut key_field, mut partition, mut expected_end) = (None, None, None);
        for (name, value) in parameters(&request.uri) {
            match &*name {
                "key" => {
                    let path = value
                        .parse()
                        .map_err(|error| ApiError::invalid(format!("key={value}: {error}")))?;
                    key_field = Some(path);
                }
                "partition" => partition = Some(number(&name, &value)?),
                "if_end" => expected_end = Some(Offset::new(number(&name, &value)?)),
                _ => return Err(unknown_parameter(&name, "key, partition or if_end")),
            }
        }
        let log = records.log(name).await?;
        let partitions = log.config.partitions;
        if let Some(partition) = partition.filter(|partition| *partition >= partitions) {
            return Err(no_partition(&log, partition));
        }
        if expected_end.is_some() && partition.is_none() && partitions > 1 {
            let text =
                format!("log {name} has {partitions} partitions, so if_end requires partition=N");
            return Err(ApiError::invalid(text));
        }
        // An in-memory partition accepts at most a quarter of its memory budget in one append. The buffered lines may
        // fill only half of the maximum batch size, because a batch adds headers and stores each key twice: as the key
        // and inside the value.
        let batch_bytes_max = match log.config.storage {
            LogStorage::Durable => BATCH_BYTES_MAX,
            LogStorage::Memory => usize::try_from(log.config.memory_bytes_max / 4)
                .map_or(BATCH_BYTES_MAX, |bytes| bytes.min(BATCH_BYTES_MAX)),
        };
        let turn = || records.turn.fetch_add(1, Ordering::Relaxed) % partitions;
        let upload = Self {
            records,
            clock: NodeClock::from_service(&*records.service).await?,
            key_field,
            partition: partition.unwrap_or_else(turn),
            is_fixed: partition.is_some(),
            expected_end,
            batches: BTreeMap::new(),
            buffered: Vec::new(),
            due: Instant::now(),
            bytes: 0,
            bytes_max: expected_end
                .map_or(BATCH_BYTES_DEFAULT.min(batch_bytes_max / 2), |_| usize::MAX),
            builder: BuilderConfig { batch_bytes_max, ..BuilderConfig::default() },
            lines: 0,
            blank: 0,
            shares: BTreeMap::new(),
            in_log: Vec::new(),
            uncertain: Vec::new(),
            log,
        };
        Ok((upload, permit))
    }

    /// Appends the whole body.
    async fn run(&mut self, body: &mut BodyDataStream) -> Result<(), ApiError> {
        let mut lines = Lines::new(RECORD_BYTES_MAX);
        loop {
            let piece = if self.buffered.is_empty() || self.expected_end.is_some() {
                body.next().await
            } else if let Ok(piece) = timeout_at(self.due, body.next()).await {
                piece
            } else {
                self.flush().await?;
                continue;
            };
            match piece {
                Some(Ok(piece)) => lines.push(&piece),
                Some(Err(error)) => {
                    return Err(ApiError::invalid(format!(
                        "failed to read the request body: {error}"
                    )));
                }
                None => break,
            }
            while let Some(line) = lines.next_line().map_err(|problem| self.bad_line(&problem))? {
                self.buffer_line(line).await?;
            }
        }
        if let Some(line) = lines.last_line() {
            self.buffer_line(line).await?;
        }
        if self.expected_end.is_some() && self.batches.is_empty() {
            return Err(ApiError::invalid("if_end requires a body with at least one record"));
        }
        self.flush().await
    }

    /// Appends the buffered records to make room for more. Fails if the append is conditional, because the whole body
    /// must then fit in one batch.
    async fn make_room(&mut self) -> Result<(), ApiError> {
        if self.expected_end.is_none() {
            return self.flush().await;
        }
        let text = format!(
            "with if_end, the body must fit in one batch: at most {APPEND_LINES_MAX} lines and {} bytes",
            self.builder.batch_bytes_max
        );
        Err(ErrorReply::new(ErrorCode::BatchTooLarge, text).into())
    }

    /// Parses a line and buffers its record.
    async fn buffer_line(&mut self, line: &[u8]) -> Result<(), ApiError> {
        if self.buffered.len() == APPEND_LINES_MAX || self.bytes + line.len() > self.bytes_max {
            self.make_room().await?;
        }
        if self.buffered.is_empty() {
            self.due = Instant::now() + APPEND_LINGER;
        }
        if std::str::from_utf8(line).is_err() {
            return Err(self.bad_line("not UTF-8"));
        }
        let record = json_line::record(line, self.key_field.as_ref());
        let record = record.map_err(|error| self.bad_line(&error.to_string()))?;
        let Some(JsonRecord { key, value }) = record else {
            self.blank += 1;
            self.buffered.push(None);
            return Ok(());
        };
        let partition = match &key {
            Some(key) if !self.is_fixed => partition_of_key(key, self.log.config.partitions).get(),
            _ => self.partition,
        };
        let create_time = self.clock.now();
        let record = Record { key: key.as_deref(), value: Some(value), create_time, headers: &[] };
        loop {
            let new = || RowsBuilder::new(self.builder);
            match self.batches.entry(partition).or_insert_with(new).push(&record) {
                Ok(()) => break,
                Err(PushError::Full) => self.make_room().await?,
                Err(error) => return Err(self.bad_line(&error.to_string())),
            }
        }
        self.bytes += line.len();
        self.buffered.push(Some(partition));
        Ok(())
    }

    /// Appends the buffered records to all their partitions concurrently.
    async fn flush(&mut self) -> Result<(), ApiError> {
        let (records, log, expected_end) = (self.records, self.log.id, self.expected_end);
        let filled = self.batches.iter_mut().filter(|(_, batch)| !batch.is_empty());
        let appends = filled.map(|(&partition, batch)| {
            let count = batch.len();
            let batch =
                batch.finish(None).expect("the batch is not empty and has no producer session");
            async move {
                let appended = append_with_retry(records, (log, partition), expected_end, batch);
                (partition, count, appended.await)
            }
        });
        let outcomes = join_all(appends).await;
        let (mut failed, mut refusal) = (BTreeMap::new(), None);
        for (partition, count, outcome) in outcomes {
            match outcome {
                Ok(appended) => self.record_appended(partition, count, appended),
                Err(error) => {
                    failed.insert(partition, error.retry);
                    refusal.get_or_insert(error);
                }
            }
        }
        for partition in self.buffered.drain(..) {
            self.lines += 1;
            match partition.map(|partition| failed.get(&partition)) {
                Some(None) => extend(&mut self.in_log, self.lines),
                Some(Some(Retry::UnknownOutcome)) => extend(&mut self.uncertain, self.lines),
                Some(Some(_)) => {}
                // A blank line does not split a range.
                None => match self.in_log.last_mut() {
                    Some([_, last]) if *last + 1 == self.lines => *last = self.lines,
                    _ => {}
                },
            }
        }
        self.bytes = 0;
        refusal.map_or(Ok(()), |error| Err(error.into()))
    }

    fn record_appended(&mut self, partition: u32, records: usize, appended: Appended) {
        let (first, next) = (appended.base_offset, appended.next_offset);
        let share = self.shares.entry(partition).or_insert(PartitionAppendSummary {
            records: 0,
            first,
            next,
        });
        share.records += records;
        share.next = next;
    }

    fn bad_line(&self, problem: &str) -> ApiError {
        let line = self.lines + self.buffered.len() as u64 + 1;
        ApiError::invalid(format!("line {line}: {problem}")).with("line", line)
    }

    /// Returns the number of appended records and their offsets, by partition.
    fn summary(&self) -> Map<String, Value> {
        let partitions = self.shares.iter().map(|(partition, share)| {
            json!({
                "partition": partition,
                "records": share.records,
                "first_offset": share.first.get(),
                "next_offset": share.next.get(),
            })
        });
        let partitions: Vec<Value> = partitions.collect();
        let records: usize = self.shares.values().map(|share| share.records).sum();
        let mut summary = Map::new();
        summary.insert("log".to_owned(), (&*self.log.name).into());
        summary.insert("records".to_owned(), records.into());
        summary.insert("blank_lines".to_owned(), self.blank.into());
        summary.insert("partitions".to_owned(), partitions.into());
        summary
    }

    /// Extends an error with the lines that were already appended, and with advice on how to retry.
    fn add_progress_to_error(&self, refusal: ApiError) -> ApiError {
        let next = match (&*self.in_log, &*self.uncertain) {
            ([], []) => "nothing was appended".to_owned(),
            ([[1, last]], []) => {
                format!(
                    "lines 1 to {last} are in the log: resend the rest, starting at line {}",
                    last + 1
                )
            }
            (_, []) => {
                "the lines listed in `lines_in_log` were appended: resend the others".to_owned()
            }
            _ => "the lines listed in `lines_uncertain` may have been appended: check the log \
                 before you resend them"
                .to_owned(),
        };
        refusal
            .append_message(&next)
            .with_all(self.summary())
            .with("lines_in_log", json!(self.in_log))
            .with("lines_uncertain", json!(self.uncertain))
    }
}

fn extend(ranges: &mut LineRanges, line: u64) {
    match ranges.last_mut() {
        Some([_, last]) if *last + 1 == line => *last = line,
        _ => ranges.push([line, line]),
    }
}

/// Appends a batch. Retries for up to `BUSY_MAX` while the server is busy.
async fn append_with_retry(
    records: &RecordsContext,
    (log, partition): (LogId, u32),
    expected_end: Option<Offset>,
    batch: Vec<u8>,
) -> Result<Appended, ErrorReply> {
    let partition = PartitionId::new(partition);
    let deadline = Instant::now() + BUSY_MAX;
    loop {
        let outcome = if let Some(expected_end) = expected_end {
            let append = AppendIf { log, partition, expected_end, waits_for_all: false };
            ask!(records.service, AppendIf, append, batch.clone())
        } else {
            let append = Append { log, partition, durability: None, acks: Acks::Quorum };
            ask!(records.service, Append, append, batch.clone())
        };
        match outcome {
            Err(error) if error.is(ErrorCode::Busy) && Instant::now() < deadline => {
                let ms = match error.detail {
                    ErrorDetail::RetryAfter { ms } => ms,
                    _ => 0,
                };
                sleep(Duration::from_millis(ms).max(APPEND_LINGER)).await;
            }
            outcome => return outcome.map(|(appended, _)| appended),
        }
    }
}
