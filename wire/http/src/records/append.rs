//! `POST /logs/{log}/records`: every line of the body becomes a record.
//!
//! Lines are buffered until they fill a batch or the body stalls. The buffered lines are appended before more of the
//! body is read. A body of any length therefore needs memory for only a few batches, and the records of a partition
//! stay in order. An invalid line stops the upload, and the lines buffered with it are not appended. As a result, a
//! body that is smaller than a batch and does not stall is rejected entirely if any line is invalid.
//!
//! With `if_end`, the whole body is buffered and becomes one conditional append. Other formats are first
//! [converted to lines](crate::body). With an [idempotency key](super::idempotency), the whole body is received first,
//! so that every attempt is split into the same batches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::extract::{Extension, Path, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use futures_util::future::{join, join_all};
use pyralog_formats::batch::{BuilderConfig, PushError, Record, RowsBuilder, Session};
use pyralog_formats::ids::{Offset, Timestamp};
use pyralog_formats::limits::{BATCH_BYTES_DEFAULT, BATCH_BYTES_MAX, RECORD_BYTES_MAX};
use pyralog_formats::partitioner::KeyPartitioner;
use pyralog_wire::message::{Appended, DescribeProperties, LogProperty, LogRoute};
use pyralog_wire::rights::{Permission, Scope};
use pyralog_wire::{ErrorCode, ErrorReply, LogStorage, Retry};
use serde_json::{Map, Value, json};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::idempotency::{RequestDigest, batch_session};
use super::options::AppendOptions;
use super::retry::append_with_retry;
use super::{NodeClock, RecordsContext, ask, no_partition};
use crate::api_error::{ApiError, answer, json_line};
use crate::body::{BodyFormat, ContentEncoding, RequestBody};
use crate::capacity::{BodyBuffer, RequestSlot};
use crate::json_line::{self, JsonRecord, KeyPath};
use crate::limits::{
    APPEND_LINES_MAX, APPEND_LINGER, INLINE_BODY_BYTES_MAX, PAUSED_LINE_BYTES_MAX,
    SKIPPED_LINES_LISTED_MAX,
};
use crate::lines::Lines;

/// Handles an append request. The response summarizes the appended records, or explains why some records were not
/// appended.
pub(super) async fn append(
    Extension(records): Extension<Arc<RecordsContext>>,
    Path(log): Path<String>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let mut body = RequestBody::new(&head.headers, body);
    match append_body(&records, &log, &head, &mut body).await {
        Ok(summary) => answer(StatusCode::OK, "application/json", json_line(&summary.into())),
        Err(refusal) => {
            body.discard().await;
            refusal.misdirected_as_unavailable().into_response()
        }
    }
}

async fn append_body(
    records: &RecordsContext,
    log: &str,
    head: &Parts,
    body: &mut RequestBody,
) -> Result<Map<String, Value>, ApiError> {
    let mut slot = records.admit().await?;
    let (format, encoding) = (BodyFormat::of(&head.headers)?, ContentEncoding::of(&head.headers)?);
    let options = AppendOptions::of(head)?;
    let may_stream = encoding == ContentEncoding::Identity && options.digest.is_none();
    let content = match format {
        BodyFormat::Text | BodyFormat::Undeclared if options.time_field.is_none() => {
            LineContent::Text
        }
        _ => LineContent::Json,
    };
    let upload = Upload::start(records, records.log(log), options, content);
    let (upload, declared) = join(upload, declared_time_field(records, log)).await;
    let mut upload = upload?;
    if let (None, Some(field)) = (&upload.time_field, declared?) {
        (upload.time_field, upload.content) = (Some(field), LineContent::Json);
    }
    let appended = async {
        let mut buffer = records.capacity.buffer(Vec::new())?;
        if may_stream && body.is_line_delimited(format, &mut buffer, &mut slot).await? {
            return upload.append_stream(buffer, body, &mut slot).await;
        }
        body.read_to_end(&mut buffer, &mut slot).await?;
        let convert = move |body| Ok((format.convert(body)?, ()));
        upload.append_converted(buffer, (encoding, false), &mut slot, convert).await
    };
    match appended.await {
        Ok(()) => Ok(upload.summary()),
        Err(refusal) => Err(upload.add_progress_to_error(refusal)),
    }
}

async fn declared_time_field(
    records: &RecordsContext,
    log: &str,
) -> Result<Option<KeyPath>, ApiError> {
    let (found, _) =
        ask!(records.service, DescribeProperties, DescribeProperties { name: log.to_owned() })?;
    LogProperty::time_field(&found.properties)
        .map(str::parse)
        .transpose()
        .map_err(ApiError::invalid)
}

/// The validation that each line needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LineContent {
    /// Each line must be a JSON document.
    Json,
    /// A line is parsed only if its key must be extracted.
    Text,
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
pub(super) struct Upload<'r> {
    records: &'r RecordsContext,
    log: LogRoute,
    clock: NodeClock,
    /// The time at which the latest part of the body arrived, which is the create time of its records.
    received: Timestamp,

    content: LineContent,
    key_field: Option<KeyPath>,
    time_field: Option<KeyPath>,
    /// The number of invalid lines and the first problems, if such lines are skipped.
    skipped: Option<(u64, Vec<String>)>,
    partitioner: KeyPartitioner,
    /// The digest of the request, if it has an idempotency key.
    digest: Option<RequestDigest>,
    /// The partition for all records if `is_fixed`, otherwise for records without a key.
    partition: u32,
    is_fixed: bool,
    /// The offset at which the partition must end, if the append is conditional.
    expected_end: Option<Offset>,
    batches: BTreeMap<u32, RowsBuilder>,
    /// The partition of each line buffered since the last append. `None` marks a blank or skipped line.
    buffered: Vec<Option<u32>>,
    /// The deadline for appending the buffered lines.
    due: Instant,
    bytes: usize,
    bytes_max: usize,
    builder: BuilderConfig,
    /// The number of lines that precede the buffered ones.
    lines: u64,
    blank: u64,
    /// The number of records that an earlier attempt had already appended.
    duplicates: usize,
    shares: BTreeMap<u32, PartitionAppendSummary>,
    in_log: LineRanges,
    /// The lines whose append had an unknown outcome.
    uncertain: LineRanges,
}

impl<'r> Upload<'r> {
    pub(super) async fn start(
        records: &'r RecordsContext,
        log: impl Future<Output = Result<LogRoute, ApiError>>,
        options: AppendOptions,
        content: LineContent,
    ) -> Result<Self, ApiError> {
        let AppendOptions { key_field, time_field, partition, expected_end, skips_invalid, digest } =
            options;
        // Each request to a core costs two thread switches, so these share them.
        let (log, clock) = join(log, NodeClock::from_service(&*records.service)).await;
        let (log, clock) = (log?, clock?);
        check_write_permission(records, &log).await?;
        let name = &log.name;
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
        let digest = digest.map(|digest| {
            let key_field = key_field.as_ref().map_or_default(KeyPath::to_string);
            let condition = expected_end.map_or_default(|end| end.get().to_string());
            let parts = [&records.rights.account, &key_field, &condition];
            parts.iter().fold(digest, |digest, part| digest.with(part.as_bytes()))
        });
        let turn = || match digest {
            Some(digest) => digest.partition(partitions),
            None => records.turn.fetch_add(1, Ordering::Relaxed) % partitions,
        };
        let partitioner = if key_field.is_some() && partitions > 1 {
            let (found, _) = ask!(
                records.service,
                DescribeProperties,
                DescribeProperties { name: name.clone() }
            )?;
            LogProperty::partitioner(&found.properties)?
        } else {
            KeyPartitioner::default()
        };
        Ok(Self {
            records,
            partitioner,
            clock,
            received: clock.now(),
            content: if key_field.is_some() { LineContent::Json } else { content },
            key_field,
            time_field,
            skipped: skips_invalid.then(Default::default),
            digest,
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
            duplicates: 0,
            shares: BTreeMap::new(),
            in_log: Vec::new(),
            uncertain: Vec::new(),
            log,
        })
    }

    /// Appends the lines of `prefix` and of the rest of the body, while the body arrives.
    async fn append_stream(
        &mut self,
        prefix: BodyBuffer,
        body: &mut RequestBody,
        slot: &mut RequestSlot<'_>,
    ) -> Result<(), ApiError> {
        let mut lines = Lines::new(RECORD_BYTES_MAX);
        lines.push(prefix.bytes());
        drop(prefix);
        loop {
            self.received = self.clock.now();
            while let Some(line) = lines.next_line().map_err(|problem| self.bad_line(&problem))? {
                self.buffer_line(line).await?;
            }
            if self.buffered.is_empty() {
                self.due = Instant::now() + APPEND_LINGER;
            }
            let piece = match timeout_at(self.due, body.next()).await {
                Ok(piece) => piece,
                Err(_elapsed) => {
                    if self.expected_end.is_none() {
                        self.flush().await?;
                        self.batches.clear();
                    }
                    if self.buffered.is_empty() && lines.shrink() <= PAUSED_LINE_BYTES_MAX {
                        body.next_or_pause(slot).await
                    } else {
                        body.next().await
                    }
                }
            };
            let Some(piece) = piece? else { break };
            lines.push(&piece);
        }
        if let Some(line) = lines.last_line() {
            self.buffer_line(line).await?;
        }
        self.finish().await
    }

    /// Decompresses a complete body, converts it to lines and appends them. Returns the second result of `convert`.
    pub(super) async fn append_converted<T: Send + 'static>(
        &mut self,
        body: BodyBuffer,
        (encoding, is_compressed_inside): (ContentEncoding, bool),
        slot: &mut RequestSlot<'_>,
        convert: impl FnOnce(Vec<u8>) -> Result<(Vec<u8>, T), ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let digest = self.digest;
        let convert = move |body| {
            let (text, summary) = convert(encoding.decompress(body)?)?;
            let digest = digest.map(|digest| digest.with(&text));
            Ok((text, (summary, digest)))
        };
        let is_small = encoding == ContentEncoding::Identity
            && !is_compressed_inside
            && body.bytes().len() <= INLINE_BODY_BYTES_MAX;
        let (text, (summary, digest)) = if is_small {
            let (text, rest) = convert(body.bytes().to_vec())?;
            (self.records.capacity.buffer(text)?, rest)
        } else {
            slot.try_pause(0);
            self.records.capacity.convert(body, convert).await?
        };
        slot.resume().await;
        self.digest = digest;
        self.received = self.clock.now();
        let mut rest = text.bytes();
        while !rest.is_empty() {
            let (line, others) = rest.split_at(memchr::memchr(b'\n', rest).unwrap_or(rest.len()));
            if line.len() > RECORD_BYTES_MAX {
                let text =
                    format!("longer than the maximum record size ({RECORD_BYTES_MAX} bytes)");
                return Err(self.bad_line(&text));
            }
            self.buffer_line(line).await?;
            rest = others.get(1..).unwrap_or_default();
        }
        self.finish().await.map(|()| summary)
    }

    /// Appends the remaining records at the end of the body.
    async fn finish(&mut self) -> Result<(), ApiError> {
        if self.expected_end.is_some() && self.batches.is_empty() {
            return Err(ApiError::invalid("if_end requires a body with at least one record"));
        }
        self.flush().await
    }

    /// Appends the buffered records to make room for more. Fails if the append is conditional, because the whole body
    /// must then fit in one batch.
    async fn make_room(&mut self) -> Result<(), ApiError> {
        if self.expected_end.is_none() {
            yield_now().await; // Blank lines cause no append, during which other requests could run.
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
        let (JsonRecord { key, value }, create_time) =
            match (self.parse_line(line), &mut self.skipped) {
                (Ok(Some(record)), _) => record,
                (Err(error), None) => return Err(error),
                (Err(error), Some((count, problems))) => {
                    *count += 1;
                    problems.extend(
                        (problems.len() < SKIPPED_LINES_LISTED_MAX).then(|| error.into_parts().1),
                    );
                    self.buffered.push(None);
                    return Ok(());
                }
                (Ok(None), _) => {
                    self.blank += 1;
                    self.buffered.push(None);
                    return Ok(());
                }
            };
        let partition = match &key {
            Some(key) if !self.is_fixed => {
                self.partitioner.partition_of(key, self.log.config.partitions).get()
            }
            _ => self.partition,
        };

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

    /// Returns the record on a line with its create time, or `None` if the line is blank.
    fn parse_line<'l>(
        &self,
        line: &'l [u8],
    ) -> Result<Option<(JsonRecord<'l>, Timestamp)>, ApiError> {
        let Some(record) = self.parse_record(line)? else { return Ok(None) };
        let time = self.time_field.as_ref().map_or(Ok(None), |field| field.time(record.value));
        Ok(Some((
            record,
            time.map_err(|problem| self.bad_line(&problem))?.unwrap_or(self.received),
        )))
    }

    fn parse_record<'l>(&self, line: &'l [u8]) -> Result<Option<JsonRecord<'l>>, ApiError> {
        if self.content == LineContent::Text {
            let value = line.strip_suffix(b"\r").unwrap_or(line);
            return Ok((!value.trim_ascii().is_empty()).then_some(JsonRecord { key: None, value }));
        }
        if std::str::from_utf8(line).is_err() {
            return Err(self.bad_line("not UTF-8"));
        }
        let record = json_line::record(line, self.key_field.as_ref());
        let record = record.map_err(|error| self.bad_line(&error.to_string()))?;
        if let Some(path) = &self.key_field
            && (self.log.config.compaction.is_on || self.log.config.key_index)
            && record.as_ref().is_some_and(|it| it.key.is_none())
        {
            return Err(self.bad_line(&format!(
                "the record has no key in the field {path}, and the log is compacted or has a key index"
            )));
        }
        Ok(record)
    }

    /// Returns the producer session of each buffered batch by partition, if the request has an idempotency key.
    fn sessions(&self) -> BTreeMap<u32, Session> {
        let Some(digest) = self.digest else { return BTreeMap::new() };
        let mut hashers = BTreeMap::new();
        for (line, partition) in (self.lines..).zip(&self.buffered) {
            if let Some(partition) = *partition {
                let hasher = hashers.entry(partition).or_insert_with(|| digest.batch_hasher());
                hasher.update(&line.to_le_bytes());
            }
        }
        hashers.iter().map(|(partition, hasher)| (*partition, batch_session(hasher))).collect()
    }

    /// Appends the buffered records to all their partitions concurrently.
    async fn flush(&mut self) -> Result<(), ApiError> {
        let (records, log, expected_end) = (self.records, self.log.id, self.expected_end);
        let sessions = self.sessions();
        let filled = self.batches.iter_mut().filter(|(_, batch)| !batch.is_empty());
        let appends = filled.map(|(&partition, batch)| {
            let count = batch.len();
            let batch = batch.finish(sessions.get(&partition).copied());
            let batch = batch.expect("the batch is not empty, and its session id is not zero");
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
        self.duplicates += if appended.duplicate { records } else { 0 };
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
        if let Some((count, problems)) = &self.skipped {
            summary.insert("invalid_lines".to_owned(), (*count).into());
            summary.insert("problems".to_owned(), problems.as_slice().into());
        }
        if self.digest.is_some() {
            summary.insert("duplicates".to_owned(), self.duplicates.into());
        }
        summary.insert("partitions".to_owned(), partitions.into());
        summary
    }

    /// Extends an error with the lines that were already appended, and with advice on how to retry.
    fn add_progress_to_error(&self, refusal: ApiError) -> ApiError {
        let next = match (&*self.in_log, &*self.uncertain) {
            // An earlier attempt may have appended any of the lines.
            _ if self.digest.is_some()
                && (refusal.is_transient() || !self.uncertain.is_empty()) =>
            {
                "repeat the whole request with the same Idempotency-Key".to_owned()
            }
            ([], []) if self.digest.is_some() => "this attempt appended nothing".to_owned(),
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

/// Rejects an account that may not write to `log`, before its body uses memory or a decoder.
async fn check_write_permission(
    records: &RecordsContext,
    log: &LogRoute,
) -> Result<(), ErrorReply> {
    let allowed = records.rights.require(Permission::Write, Scope::Log, &log.name);
    if allowed.is_err() {
        // The node audits only the denials that it issues itself, so it gets an empty append to deny.
        append_with_retry(records, (log.id, 0), None, Vec::new()).await.ok();
    }
    allowed
}

fn extend(ranges: &mut LineRanges, line: u64) {
    match ranges.last_mut() {
        Some([_, last]) if *last + 1 == line => *last = line,
        _ => ranges.push([line, line]),
    }
}
