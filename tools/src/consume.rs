//! `pyralog consume`: writes records to standard output, unmodified or in a machine-readable format.

mod format;
pub(crate) mod last;
mod member;
mod pipe;
mod source;
mod template;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientError, ConsumerConfig, ErrorCode, FetchedBatch, FetchedRecord, Integrity, Offset,
    PartitionId, PublicKey, StartFrom, Stop, Timestamp, Verify,
};
use pyralog_formats::quantity::counted;
use pyralog_http::start::Start;
use pyralog_text::exit::{Failure, Status};

use crate::args::{ConsumeArgs, OutputFormat};
use crate::connect::{connect, explain};
use crate::limits::WRITE_BYTES;
use crate::output::Output;
use crate::progress::interrupt::set_on_interrupt;
use crate::session::Session;

use format::{Formatter, OutRecord};
use member::OffsetCommitter;
use source::ConsumeSource;
pub(crate) use template::Template;

/// Maximum time to wait for records before the command checks for a closed output, for signals, and for changes in its
/// consumer group.
const FETCH_POLL_TIMEOUT: Duration = Duration::from_millis(100);

/// Runs `consume`.
///
/// # Errors
/// Fails if the server is unreachable, the start position does not exist in a partition, or corrupt records were
/// skipped. Fails with exit code 4 if the server's data does not match its checkpoints.
pub(crate) fn run(session: &Session, mut args: ConsumeArgs) -> Result<(), Failure> {
    args.follow |= args.split;
    if args.split && !matches!(args.from, None | Some(Start::Earliest | Start::Latest)) {
        return Err(Failure::usage("with --split, --from must be earliest or latest")
            .hint("to start elsewhere, first run `pyralog group reset GROUP LOG --to WHERE`"));
    }
    let keys = keys(&args)?;
    let connected = connect(session, &args.client)?;
    if args.verify != Verify::Off && keys.is_empty() {
        warn_of_first_use(session.output, &connected.client, &args)?;
    }
    let client = args.newness.apply_to(&connected.client)?;
    let (consumer, member) = open(session.output, &client, &args, keys)?;
    let interrupted = Arc::default();
    if args.group.is_some() {
        // The flag lets the loop commit the written offsets before it stops.
        set_on_interrupt(&interrupted)?;
    }
    let unread_hint = match &args.group {
        Some(group) => {
            format!(
                "`pyralog group reset {group} {} --to WHERE` resets the group's offsets",
                args.log
            )
        }
        None => "--from earliest starts at the oldest record of each partition".to_owned(),
    };
    let mut work = ConsumeLoop {
        output: session.output,
        consumer,
        member,
        interrupted,
        formatter: Formatter::new(args.format, args.template),
        remaining: args.max.unwrap_or(u64::MAX),
        follow: args.follow,
        awaits_reader: args.group.is_some() && pipe::is_pipe(),
        buffer: Vec::with_capacity(WRITE_BYTES + WRITE_BYTES / 4),
        buffered_until: BTreeMap::new(),
        corrupt_ranges: 0,
        deleted: 0,
        unread: Vec::new(),
    };
    let poured = work.consume_records();
    let verdict = work.fail_if_records_skipped(&unread_hint);
    let finished = match work.consumer {
        ConsumeSource::Partitions(_) => work.member.map_or(Ok(()), OffsetCommitter::finish),
        ConsumeSource::Group(consumer) => {
            consumer.leave().map_err(|error| member::uncommitted(&error))
        }
    };
    match poured {
        Err(failure) if failure.status() != Status::Ok => return Err(failure),
        poured => finished.and(poured)?,
    }
    verdict
}

/// Validates the verification flags and parses the public keys in `--key`.
fn keys(args: &ConsumeArgs) -> Result<Vec<PublicKey>, Failure> {
    let is_bound = !args.key.is_empty() || args.trust.is_some() || args.max_staleness.is_some();
    if args.verify == Verify::Off && is_bound {
        return Err(Failure::usage("--key, --trust and --max-staleness require --verify")
            .hint("add --verify every, or --verify sampled"));
    }
    let keys = args.key.iter().map(|key| PublicKey::parse(key)).collect::<Result<_, _>>();
    keys.map_err(|error| Failure::usage(format!("--key: {error}")))
}

/// Warns about the limits of verification without `--key`.
fn warn_of_first_use(output: Output, client: &Client, args: &ConsumeArgs) -> Result<(), Failure> {
    let route = client.metadata(&args.log).map_err(|error| explain(&error))?;
    let what = match route.config.integrity {
        Integrity::None => return Ok(()), // The consumer reports this error itself.
        Integrity::Hash => {
            "the log is not signed, so verification only checks that the server does not \
             contradict itself"
        }
        Integrity::Signed => {
            "no --key: the first key seen is trusted, which detects later changes but not a \
             server that is dishonest from the start; run `pyralog key` on the server to get its \
             key"
        }
    };
    output.caution("note:", what);
    Ok(())
}

/// Returns the start position that applies to every partition, or `None` for [`Start::Last`], which differs per
/// partition.
pub(crate) fn common_start_position(start: Start, now: Timestamp) -> Option<StartFrom> {
    match start {
        Start::Earliest => Some(StartFrom::Earliest),
        Start::Latest => Some(StartFrom::Latest),
        Start::Offset(offset) => Some(StartFrom::Offset(offset.into())),
        Start::Time(moment) => Some(StartFrom::Time(Timestamp::new(moment.us(now.get())))),
        Start::Last(_) => None,
    }
}

/// Opens a consumer at its start position, and joins the consumer group if one is specified.
fn open(
    output: Output,
    client: &Client,
    args: &ConsumeArgs,
    keys: Vec<PublicKey>,
) -> Result<(ConsumeSource, Option<OffsetCommitter>), Failure> {
    // A consumer group should read every record once, so by default it starts at the earliest offset even with
    // `--follow`.
    let is_tail = args.follow && args.group.is_none();
    let start = args.from.unwrap_or(if is_tail { Start::Latest } else { Start::Earliest });
    let config = ConsumerConfig {
        from: common_start_position(start, client.now()).unwrap_or(StartFrom::Latest),
        partitions: args.partition.iter().copied().map(PartitionId::new).collect(),
        stop: if args.follow { Stop::Never } else { Stop::AtEnd },
        verify: args.verify,
        keys,
        trust_file: args.trust.clone(),
        staleness_max: args.max_staleness,
        ..ConsumerConfig::default()
    };
    let newest = || match start {
        Start::Last(count) => last::starts(client, &args.log, &config.partitions, count),
        _ => Ok(BTreeMap::new()),
    };
    let Some(group) = &args.group else {
        let starts = newest().map_err(|error| explain(&error))?;
        let starts = starts.into_iter().map(|(partition, at)| (partition, StartFrom::Offset(at)));
        let consumer = client.consumer_at(&args.log, starts, config);
        return Ok((
            ConsumeSource::Partitions(Box::new(consumer.map_err(|error| explain(&error))?)),
            None,
        ));
    };
    if args.split {
        let consumer = client.group_consumer(group, &args.log, config);
        return Ok((
            ConsumeSource::Group(Box::new(consumer.map_err(|error| explain(&error))?)),
            None,
        ));
    }
    let remedy = "use another group, or add --split if the group's members also use --split";
    crate::group::require_no_members(client, group, remedy)?;
    let mut member = client.join_group(group, &args.log).map_err(|error| explain(&error))?;
    if member.positions().is_empty() {
        newest().and_then(|starts| member.commit(starts)).map_err(|error| explain(&error))?;
    } else if args.from.is_some() {
        let text = format!(
            "the group resumes from its committed offsets, because --from applies only to a \
             group that has read nothing yet; `pyralog group reset {group} {} --to {start}` \
             resets the offsets",
            args.log
        );
        output.caution("note:", &text);
    }
    let consumer = member.consumer(config).map_err(|error| explain(&error))?;
    Ok((
        ConsumeSource::Partitions(Box::new(consumer)),
        Some(OffsetCommitter::new(member, &args.log, output)),
    ))
}

/// Appends one record to `out`.
fn write_record(
    formatter: &Formatter,
    partition: u32,
    record: &FetchedRecord<'_>,
    out: &mut Vec<u8>,
) {
    let headers: Vec<(&str, Option<&[u8]>)> = record.headers.iter().collect();
    let record = OutRecord {
        partition,
        offset: record.offset.get(),
        id: record.scarab(),
        time_us: record.create_time.get(),
        key: record.key,
        value: record.value,
        headers: &headers,
    };
    formatter.write(&record, out);
}

/// Returns one record formatted as `consume` prints it in `format`.
pub(crate) fn format_record(
    format: OutputFormat,
    partition: u32,
    record: &FetchedRecord<'_>,
) -> Vec<u8> {
    let mut out = Vec::new();
    write_record(&Formatter::new(format, None), partition, record, &mut out);
    out
}

struct ConsumeLoop {
    output: Output,
    consumer: ConsumeSource,
    /// The group membership, if this consumer reads the whole log for a consumer group.
    member: Option<OffsetCommitter>,
    /// Whether a group consumer has received Ctrl-C or SIGTERM.
    interrupted: Arc<AtomicBool>,
    formatter: Formatter,
    /// Number of records that may still be written before `--max` is reached.
    remaining: u64,
    follow: bool,
    /// Whether records count as written only when the reader of the pipe has taken them.
    awaits_reader: bool,
    buffer: Vec<u8>,
    /// For each partition, the offset up to which records have been buffered or written.
    buffered_until: BTreeMap<PartitionId, Offset>,
    /// Number of corrupt offset ranges that were skipped.
    corrupt_ranges: u64,
    /// Number of offset ranges that were deleted before the consumer group read them.
    deleted: u64,
    /// One error for each partition in which the start position is out of range.
    unread: Vec<ClientError>,
}

impl ConsumeLoop {
    fn consume_records(&mut self) -> Result<(), Failure> {
        while self.remaining > 0 {
            match self.consumer.next(FETCH_POLL_TIMEOUT) {
                Ok(Some(batch)) => self.write(&batch)?,
                Ok(None) => break,
                Err(ClientError::Timeout { operation: "next", .. }) => self.wait()?,
                Err(error) => self.handle_fetch_error(&error)?,
            }
            self.commit_or_stop()?;
        }
        self.flush()
    }

    /// Called when no records arrive. Flushes the buffer, and ends the command if its output was closed.
    fn wait(&mut self) -> Result<(), Failure> {
        self.flush()?;
        if pipe::is_closed() { Err(Failure::output_closed()) } else { Ok(()) }
    }

    fn commit_or_stop(&mut self) -> Result<(), Failure> {
        let is_interrupted = self.interrupted.load(Ordering::Relaxed);
        if !is_interrupted && !self.member.as_ref().is_some_and(OffsetCommitter::is_due) {
            return Ok(());
        }
        self.flush()?;
        if is_interrupted {
            return Err(Failure::new(Status::Interrupted, "interrupted").hint(
                "run the command again: the group resumes after the last record that was \
                     written",
            ));
        }
        self.member.as_mut().map_or(Ok(()), OffsetCommitter::commit)
    }

    const fn is_split(&self) -> bool {
        matches!(self.consumer, ConsumeSource::Group(_))
    }

    fn write(&mut self, batch: &FetchedBatch) -> Result<(), Failure> {
        let written = self.write_records(batch);
        let end = *written.as_ref().unwrap_or(&batch.offsets().start);
        if self.is_split() && end != batch.offsets().end {
            // Seek back to the first unwritten record. Without this seek, leaving the consumer group would commit the
            // offsets of the whole batch.
            let back = self.consumer.seek(batch.partition(), StartFrom::Offset(end));
            back.map_err(|error| explain(&error))?;
        }
        written.map(drop)
    }

    /// Writes the records of `batch` up to the `--max` limit, and returns the offset after the last one written.
    fn write_records(&mut self, batch: &FetchedBatch) -> Result<Offset, Failure> {
        let partition = batch.partition();
        let mut end = batch.offsets().end;
        for record in batch.records() {
            if self.remaining == 0 {
                end = record.offset;
                break;
            }
            self.remaining -= 1;
            write_record(&self.formatter, partition.get(), &record, &mut self.buffer);
            if self.buffer.len() >= WRITE_BYTES {
                self.flush()?;
            }
        }
        self.buffered_until.insert(partition, end);
        // --follow shows a record when it arrives, not when a buffer is full.
        if self.follow {
            self.flush()?;
        }
        Ok(end)
    }

    /// Handles a fetch error. The command skips unreadable records, and skips a partition that does not contain the
    /// start position. It also continues if the consumer was fenced from its consumer group. Any other error ends the
    /// command.
    fn handle_fetch_error(&mut self, error: &ClientError) -> Result<(), Failure> {
        match error {
            ClientError::Damaged { partition, offsets }
            | ClientError::Corrupt { partition, offsets, .. } => {
                self.corrupt_ranges += 1;
                self.buffered_until.insert(*partition, offsets.end);
                self.output.caution("skipped:", &error.to_string());
                self.consumer.seek(*partition, StartFrom::Offset(offsets.end))
            }
            // Retention deleted records before the consumer group read them.
            ClientError::OutOfRange { partition, asked: Some(asked), low, .. }
                if (self.member.is_some() || self.is_split()) && asked < low =>
            {
                self.deleted += 1;
                self.buffered_until.insert(*partition, *low);
                let text = format!(
                    "records {asked} to {low} (exclusive) of partition {partition} were deleted before the group read them"
                );
                self.output.caution("skipped:", &text);
                self.consumer.seek(*partition, StartFrom::Earliest)
            }
            ClientError::OutOfRange { .. } => {
                if self.follow {
                    self.output.caution("not read:", &error.to_string()); // The final report may never be printed.
                }
                self.unread.push(error.clone());
                Ok(())
            }
            ClientError::Server(reply) if reply.is(ErrorCode::MemberFenced) => {
                let text = "this consumer was removed from the group, because it was unresponsive or \
                     slow for too long, or the server restarted; it is rejoining, and some \
                     records may be delivered twice";
                self.output.caution("note:", text);
                Ok(())
            }
            _ => {
                self.flush()?;
                Err(error.clone())
            }
        }
        .map_err(|error| explain(&error))
    }

    fn flush(&mut self) -> Result<(), Failure> {
        if !self.buffer.is_empty() {
            let written = if self.awaits_reader {
                pipe::deliver(self.output, &self.buffer)
            } else {
                self.output.bytes(&self.buffer)
            };
            self.buffer.clear();
            written?;
        }
        let gathered = std::mem::take(&mut self.buffered_until);
        if let Some(member) = &mut self.member {
            member.written(gathered);
        }
        Ok(())
    }

    /// Fails if any requested records were skipped or could not be read.
    fn fail_if_records_skipped(&self, unread_hint: &str) -> Result<(), Failure> {
        // If `--max` was reached, all requested records were written, even if some partition could not be read.
        if let Some(first) = self.unread.first().filter(|_| self.remaining > 0) {
            let failure = explain(first);
            let text = match self.unread.len() {
                1 => failure.message().to_owned(),
                count => format!(
                    "{} (likewise for {} more)",
                    failure.message(),
                    counted(count as u64 - 1, "partition")
                ),
            };
            let hint =
                format!("all partitions that contain the start position were read; {unread_hint}");
            return Err(Failure::new(failure.status(), text).hint(hint));
        }
        let ranges = [(self.corrupt_ranges, "damaged range"), (self.deleted, "deleted range")];
        let ranges = ranges.iter().filter(|(count, _)| *count > 0);
        let ranges: Vec<String> = ranges.map(|(count, what)| counted(*count, what)).collect();
        if ranges.is_empty() {
            return Ok(());
        }
        let were = if self.corrupt_ranges + self.deleted == 1 { "was" } else { "were" };
        Err(Failure::failed(format!("{} {were} skipped", ranges.join(" and ")))
            .hint("the skipped ranges are listed above; all other records were written"))
    }
}
