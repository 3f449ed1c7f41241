//! `POST /logs/{log}/records`: every line of the body becomes a record.
//!
//! Lines are gathered until they fill a batch or the body pauses, and appended before more is read. So a body of any length takes
//! the memory of a few batches, and the records of a partition stay in order. A line that is no record stops the upload, and what
//! was gathered with it is not appended: a body of less than a batch is in the log as a whole or not at all.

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
use pyralog_wire::message::{Acks, Append, Appended, LogRoute};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply, LogStorage, Retry};
use serde_json::{Map, Value, json};
use tokio::sync::SemaphorePermit;
use tokio::time::{Duration, Instant, sleep, timeout, timeout_at};

use super::{Clock, Records, ask, no_partition, number, parameters, unknown};
use crate::access::check_content;
use crate::json_line::{self, JsonRecord, KeyPath};
use crate::limits::{APPEND_LINES_MAX, APPEND_LINGER, BUSY_MAX, REFUSED_BODY_MAX};
use crate::lines::Lines;
use crate::refusal::{Refusal, answer, json_line};

/// The answer to a request: what was appended, or why not all of it.
pub(super) async fn append(
    Extension(records): Extension<Arc<Records>>,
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
                upload.explain(refusal).into_response()
            }
        },
        Err(refusal) => {
            // A client that waits to be told to go on has not sent its body, and now will not.
            if !head.headers.contains_key(header::EXPECT) {
                discard(&mut body).await;
            }
            refusal.into_response()
        }
    }
}

/// Reads what will not be used: a client that is still sending would lose the answer with the connection.
async fn discard(body: &mut BodyDataStream) {
    let rest = async { while let Some(Ok(_)) = body.next().await {} };
    // Elapsed: then the connection is closed on it.
    timeout(REFUSED_BODY_MAX, rest).await.ok();
}

/// What was appended to a partition.
#[derive(Clone, Copy, Debug)]
struct Share {
    records: usize,
    first: Offset,
    next: Offset,
}

/// Numbers of lines, as the first and last of each range.
type LineRanges = Vec<[u64; 2]>;

/// A body on its way into a log.
struct Upload<'r> {
    records: &'r Records,
    log: LogRoute,
    clock: Clock,
    key_field: Option<KeyPath>,
    /// Where all records go, or those without a key.
    partition: u32,
    is_fixed: bool,
    batches: BTreeMap<u32, RowsBuilder>,
    /// The partition of each line since the last append; `None` for a blank one.
    gathered: Vec<Option<u32>>,
    /// When the gathered lines are appended at the latest.
    due: Instant,
    bytes: usize,
    bytes_max: usize,
    builder: BuilderConfig,
    /// Lines before those.
    lines: u64,
    blank: u64,
    shares: BTreeMap<u32, Share>,
    in_log: LineRanges,
    /// Lines that may be in the log.
    uncertain: LineRanges,
}

impl<'r> Upload<'r> {
    async fn start(
        records: &'r Records,
        name: &str,
        request: &Parts,
    ) -> Result<(Self, SemaphorePermit<'r>), Refusal> {
        let permit = records.admit()?;
        check_content(&request.headers)?;
        let (mut key_field, mut partition) = (None, None);
        for (name, value) in parameters(&request.uri) {
            match &*name {
                "key" => {
                    let path = value
                        .parse()
                        .map_err(|error| Refusal::invalid(format!("key={value}: {error}")))?;
                    key_field = Some(path);
                }
                "partition" => partition = Some(number(&name, &value)?),
                _ => return Err(unknown(&name, "key and partition")),
            }
        }
        let log = records.log(name).await?;
        let partitions = log.config.partitions;
        if let Some(partition) = partition.filter(|partition| *partition >= partitions) {
            return Err(no_partition(&log, partition));
        }
        // What a partition takes in one append: of its budget in memory a quarter. Lines are half of it or less, because a batch has
        // their keys twice, and its headers.
        let batch_bytes_max = match log.config.storage {
            LogStorage::Durable => BATCH_BYTES_MAX,
            LogStorage::Memory => usize::try_from(log.config.memory_bytes_max / 4)
                .map_or(BATCH_BYTES_MAX, |bytes| bytes.min(BATCH_BYTES_MAX)),
        };
        let turn = || records.turn.fetch_add(1, Ordering::Relaxed) % partitions;
        let upload = Self {
            records,
            clock: Clock::ask(&*records.service).await?,
            key_field,
            partition: partition.unwrap_or_else(turn),
            is_fixed: partition.is_some(),
            batches: BTreeMap::new(),
            gathered: Vec::new(),
            due: Instant::now(),
            bytes: 0,
            bytes_max: BATCH_BYTES_DEFAULT.min(batch_bytes_max / 2),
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
    async fn run(&mut self, body: &mut BodyDataStream) -> Result<(), Refusal> {
        let mut lines = Lines::new(RECORD_BYTES_MAX);
        loop {
            let piece = if self.gathered.is_empty() {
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
                    return Err(Refusal::invalid(format!("the body broke off: {error}")));
                }
                None => break,
            }
            while let Some(line) = lines.next_line().map_err(|problem| self.bad_line(&problem))? {
                self.take(line).await?;
            }
        }
        if let Some(line) = lines.last_line() {
            self.take(line).await?;
        }
        self.flush().await
    }

    /// Gathers the record of a line.
    async fn take(&mut self, line: &[u8]) -> Result<(), Refusal> {
        if self.gathered.len() == APPEND_LINES_MAX || self.bytes + line.len() > self.bytes_max {
            self.flush().await?;
        }
        if self.gathered.is_empty() {
            self.due = Instant::now() + APPEND_LINGER;
        }
        if std::str::from_utf8(line).is_err() {
            return Err(self.bad_line("not UTF-8"));
        }
        let record = json_line::record(line, self.key_field.as_ref());
        let record = record.map_err(|error| self.bad_line(&error.to_string()))?;
        let Some(JsonRecord { key, value }) = record else {
            self.blank += 1;
            self.gathered.push(None);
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
                Err(PushError::Full) => self.flush().await?,
                Err(error) => return Err(self.bad_line(&error.to_string())),
            }
        }
        self.bytes += line.len();
        self.gathered.push(Some(partition));
        Ok(())
    }

    /// Appends what was gathered, to all its partitions at once.
    async fn flush(&mut self) -> Result<(), Refusal> {
        let (records, log) = (self.records, self.log.id);
        let filled = self.batches.iter_mut().filter(|(_, batch)| !batch.is_empty());
        let appends = filled.map(|(&partition, batch)| {
            let count = batch.len();
            let batch = batch.finish(None).expect("it has records and no session");
            async move { (partition, count, put(records, log, partition, batch).await) }
        });
        let outcomes = join_all(appends).await;
        let (mut failed, mut refusal) = (BTreeMap::new(), None);
        for (partition, count, outcome) in outcomes {
            match outcome {
                Ok(appended) => self.note(partition, count, appended),
                Err(error) => {
                    failed.insert(partition, error.retry);
                    refusal.get_or_insert(error);
                }
            }
        }
        for partition in self.gathered.drain(..) {
            self.lines += 1;
            match partition.map(|partition| failed.get(&partition)) {
                Some(None) => extend(&mut self.in_log, self.lines),
                Some(Some(Retry::UnknownOutcome)) => extend(&mut self.uncertain, self.lines),
                Some(Some(_)) => {}
                // A blank line parts no range.
                None => match self.in_log.last_mut() {
                    Some([_, last]) if *last + 1 == self.lines => *last = self.lines,
                    _ => {}
                },
            }
        }
        self.bytes = 0;
        refusal.map_or(Ok(()), |error| Err(error.into()))
    }

    fn note(&mut self, partition: u32, records: usize, appended: Appended) {
        let (first, next) = (appended.base_offset, appended.next_offset);
        let share = self.shares.entry(partition).or_insert(Share { records: 0, first, next });
        share.records += records;
        share.next = next;
    }

    fn bad_line(&self, problem: &str) -> Refusal {
        let line = self.lines + self.gathered.len() as u64 + 1;
        Refusal::invalid(format!("line {line}: {problem}")).with("line", line)
    }

    /// How many records were appended, and where.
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

    /// The refusal with what became of the lines, and what to do.
    fn explain(&self, refusal: Refusal) -> Refusal {
        let next = match (&*self.in_log, &*self.uncertain) {
            ([], []) => "nothing was appended".to_owned(),
            ([[1, last]], []) => {
                format!(
                    "lines 1 to {last} are in the log: send the others again, from line {}",
                    last + 1
                )
            }
            (_, []) => "`lines_in_log` are in the log: send the others again".to_owned(),
            _ => "`lines_uncertain` may be in the log: read them back before you send them again"
                .to_owned(),
        };
        refusal
            .saying(&next)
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

/// Appends a batch, and tries again for a while if the server is at its limits.
async fn put(
    records: &Records,
    log: LogId,
    partition: u32,
    batch: Vec<u8>,
) -> Result<Appended, ErrorReply> {
    let append = Append {
        log,
        partition: PartitionId::new(partition),
        durability: None,
        acks: Acks::Quorum,
    };
    let deadline = Instant::now() + BUSY_MAX;
    loop {
        match ask!(records.service, Append, append, batch.clone()) {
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
