//! `pyralog consume`: records to standard output, byte for byte or in a form for programs.

mod format;
pub(crate) mod last;
mod member;
mod source;
mod template;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientError, ConsumerConfig, ErrorCode, FetchedBatch, FetchedRecord, Integrity, Offset,
    PartitionId, PublicKey, StartFrom, Stop, Timestamp, Verify,
};
use pyralog_http::start::Start;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::args::{ConsumeArgs, OutputFormat};
use crate::connect::{connect, explain};
use crate::exit::{Failure, Status};
use crate::limits::WRITE_BYTES;
use crate::output::{Output, Tone};
use crate::quantity::counted;
use crate::session::Session;

use format::{Formatter, OutRecord};
use member::Member;
use source::Source;
pub(crate) use template::Template;

/// How long a look for records lasts, until the output, signals and the group are looked after.
const LOOK: Duration = Duration::from_millis(100);

/// Runs the command.
///
/// # Errors
/// If the server cannot be reached, the start does not exist in a partition, or records were damaged and skipped; with exit
/// code 4 if what the server sends is not what it has stated.
pub(crate) fn run(session: &Session, mut args: ConsumeArgs) -> Result<(), Failure> {
    args.follow |= args.split;
    if args.split && !matches!(args.from, None | Some(Start::Earliest | Start::Latest)) {
        return Err(Failure::usage("with --split, --from is earliest or latest")
            .hint("`pyralog group reset GROUP LOG --to WHERE` sets other positions beforehand"));
    }
    let keys = keys(&args)?;
    let connected = connect(session, &args.client)?;
    if args.verify != Verify::Off && keys.is_empty() {
        warn_of_first_use(session.output, &connected.client, &args)?;
    }
    let client = connected.client.with_read_level(args.newness.clone().into());
    let (consumer, member) = open(session.output, &client, &args, keys)?;
    let interrupted = Arc::default();
    if args.group.is_some() {
        member::take_interrupts(&interrupted)?;
    }
    let unread_hint = match &args.group {
        Some(group) => {
            format!("`pyralog group reset {group} {} --to WHERE` moves the group", args.log)
        }
        None => "--from earliest starts at the oldest record of each".to_owned(),
    };
    let mut work = Work {
        output: session.output,
        consumer,
        member,
        interrupted,
        formatter: Formatter::new(args.format, args.template),
        left: args.max.unwrap_or(u64::MAX),
        follow: args.follow,
        buffer: Vec::with_capacity(WRITE_BYTES + WRITE_BYTES / 4),
        gathered: BTreeMap::new(),
        damaged: 0,
        deleted: 0,
        unread: Vec::new(),
    };
    let poured = work.pour();
    let verdict = work.verdict(&unread_hint);
    let finished = match work.consumer {
        Source::Chosen(_) => work.member.map_or(Ok(()), Member::finish),
        Source::Assigned(consumer) => consumer.leave().map_err(|error| member::uncommitted(&error)),
    };
    match poured {
        Err(failure) if failure.status() != Status::Ok => return Err(failure),
        poured => finished.and(poured)?,
    }
    verdict
}

/// The keys that may have signed.
fn keys(args: &ConsumeArgs) -> Result<Vec<PublicKey>, Failure> {
    let is_bound = !args.key.is_empty() || args.trust.is_some() || args.max_staleness.is_some();
    if args.verify == Verify::Off && is_bound {
        return Err(Failure::usage(
            "--key, --trust and --max-staleness are of use only if something is verified",
        )
        .hint("add --verify every, or --verify sampled"));
    }
    let keys = args.key.iter().map(|key| PublicKey::parse(key)).collect::<Result<_, _>>();
    keys.map_err(|error| Failure::usage(format!("--key: {error}")))
}

/// Says what is believed without a key.
fn warn_of_first_use(output: Output, client: &Client, args: &ConsumeArgs) -> Result<(), Failure> {
    let route = client.metadata(&args.log).map_err(|error| explain(&error))?;
    let what = match route.config.integrity {
        Integrity::None => return Ok(()), // The consumer will say what to do.
        Integrity::Hash => {
            "the log is not signed: what is checked is that the server does not contradict itself"
        }
        Integrity::Signed => {
            "no --key: the first key that is seen is believed, which finds changes, and not a server that lies from the \
             beginning; `pyralog key` shows it on the server"
        }
    };
    output.note(&format!("{} {what}", output.paint_note(Tone::Caution, "note:")));
    Ok(())
}

/// Where each partition begins; `None` for [`Start::Last`], which is another place in each.
pub(crate) fn everywhere(start: Start, now: Timestamp) -> Option<StartFrom> {
    match start {
        Start::Earliest => Some(StartFrom::Earliest),
        Start::Latest => Some(StartFrom::Latest),
        Start::Offset(offset) => Some(StartFrom::Offset(offset.into())),
        Start::Time(moment) => Some(StartFrom::Time(Timestamp::new(moment.us(now.get())))),
        Start::Last(_) => None,
    }
}

/// A consumer from where it is to begin, and the group that it reads for.
fn open(
    output: Output,
    client: &Client,
    args: &ConsumeArgs,
    keys: Vec<PublicKey>,
) -> Result<(Source, Option<Member>), Failure> {
    // A group is there to read everything once, so it begins at the beginning also if it follows.
    let is_tail = args.follow && args.group.is_none();
    let start = args.from.unwrap_or(if is_tail { Start::Latest } else { Start::Earliest });
    let config = ConsumerConfig {
        from: everywhere(start, client.now()).unwrap_or(StartFrom::Latest),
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
        return Ok((Source::Chosen(Box::new(consumer.map_err(|error| explain(&error))?)), None));
    };
    if args.split {
        let consumer = client.group_consumer(group, &args.log, config);
        return Ok((Source::Assigned(Box::new(consumer.map_err(|error| explain(&error))?)), None));
    }
    let mut member = client.join_group(group, &args.log).map_err(|error| explain(&error))?;
    if member.positions().is_empty() {
        newest().and_then(|starts| member.commit(starts)).map_err(|error| explain(&error))?;
    } else if args.from.is_some() {
        output.note(&format!(
            "{} the group goes on where it stopped: --from is for a group that has read nothing yet; `pyralog group reset {group} \
             {} --to {start}` moves it",
            output.paint_note(Tone::Caution, "note:"),
            args.log
        ));
    }
    let consumer = member.consumer(config).map_err(|error| explain(&error))?;
    Ok((Source::Chosen(Box::new(consumer)), Some(Member::new(member, &args.log, output))))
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

/// One record as `consume` writes it in this form.
pub(crate) fn written(format: OutputFormat, partition: u32, record: &FetchedRecord<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    write_record(&Formatter::new(format, None), partition, record, &mut out);
    out
}

struct Work {
    output: Output,
    consumer: Source,
    /// The group, if this consumer reads the whole log for one.
    member: Option<Member>,
    /// Whether Ctrl-C or SIGTERM has asked a consumer of a group to end.
    interrupted: Arc<AtomicBool>,
    formatter: Formatter,
    /// Records that may still be written.
    left: u64,
    follow: bool,
    buffer: Vec<u8>,
    /// Up to where each partition is in the buffer, or was written.
    gathered: BTreeMap<PartitionId, Offset>,
    /// Ranges that could not be read.
    damaged: u64,
    /// Ranges that were deleted before the group has read them.
    deleted: u64,
    /// Partitions that do not have the start, as errors.
    unread: Vec<ClientError>,
}

impl Work {
    fn pour(&mut self) -> Result<(), Failure> {
        while self.left > 0 {
            match self.consumer.next(LOOK) {
                Ok(Some(batch)) => self.write(&batch)?,
                Ok(None) => break,
                Err(ClientError::Timeout { operation: "next", .. }) => self.wait()?,
                Err(error) => self.pass(&error)?,
            }
            self.look_after_group()?;
        }
        self.flush()
    }

    /// While no records come: writes what is there, and ends the command if its output was closed.
    fn wait(&mut self) -> Result<(), Failure> {
        self.flush()?;
        if is_closed(&io::stdout()) { Err(Failure::output_closed()) } else { Ok(()) }
    }

    fn look_after_group(&mut self) -> Result<(), Failure> {
        let is_interrupted = self.interrupted.load(Ordering::Relaxed);
        if !is_interrupted && !self.member.as_ref().is_some_and(Member::is_due) {
            return Ok(());
        }
        self.flush()?;
        if is_interrupted {
            return Err(Failure::new(Status::Interrupted, "interrupted")
                .hint("run it again: the group goes on behind the last record that was written"));
        }
        self.member.as_mut().map_or(Ok(()), Member::commit)
    }

    const fn is_split(&self) -> bool {
        matches!(self.consumer, Source::Assigned(_))
    }

    fn write(&mut self, batch: &FetchedBatch) -> Result<(), Failure> {
        let written = self.write_records(batch);
        let end = *written.as_ref().unwrap_or(&batch.offsets().start);
        if self.is_split() && end != batch.offsets().end {
            // Leaving would commit the whole batch.
            let back = self.consumer.seek(batch.partition(), StartFrom::Offset(end));
            back.map_err(|error| explain(&error))?;
        }
        written.map(drop)
    }

    /// Returns the offset behind the last record that it took.
    fn write_records(&mut self, batch: &FetchedBatch) -> Result<Offset, Failure> {
        let partition = batch.partition();
        let mut end = batch.offsets().end;
        for record in batch.records() {
            if self.left == 0 {
                end = record.offset;
                break;
            }
            self.left -= 1;
            write_record(&self.formatter, partition.get(), &record, &mut self.buffer);
            if self.buffer.len() >= WRITE_BYTES {
                self.flush()?;
            }
        }
        self.gathered.insert(partition, end);
        // --follow shows a record when it arrives, not when a buffer is full.
        if self.follow {
            self.flush()?;
        }
        Ok(end)
    }

    /// Goes on behind records that cannot be read, and without partitions that do not have the start; any other error ends the
    /// command.
    fn pass(&mut self, error: &ClientError) -> Result<(), Failure> {
        match error {
            ClientError::Damaged { partition, offsets }
            | ClientError::Corrupt { partition, offsets, .. } => {
                self.damaged += 1;
                self.gathered.insert(*partition, offsets.end);
                self.note("skipped:", &error.to_string());
                self.consumer.seek(*partition, StartFrom::Offset(offsets.end))
            }
            // Of a group, retention was quicker.
            ClientError::OutOfRange { partition, asked: Some(asked), low, .. }
                if (self.member.is_some() || self.is_split()) && asked < low =>
            {
                self.deleted += 1;
                self.gathered.insert(*partition, *low);
                let text = format!(
                    "records {asked} to {low} (exclusive) of partition {partition} were deleted before the group has read them"
                );
                self.note("skipped:", &text);
                self.consumer.seek(*partition, StartFrom::Earliest)
            }
            ClientError::OutOfRange { .. } => {
                if self.follow {
                    self.note("not read:", &error.to_string()); // The end may never come.
                }
                self.unread.push(error.clone());
                Ok(())
            }
            ClientError::Server(reply) if reply.is(ErrorCode::MemberFenced) => {
                let text = "the group has left this consumer out, because it was silent or slow for too long, or the server was \
                            restarted; it joins again, and some records may come twice";
                self.note("note:", text);
                Ok(())
            }
            _ => {
                self.flush()?;
                Err(error.clone())
            }
        }
        .map_err(|error| explain(&error))
    }

    fn note(&self, what: &str, text: &str) {
        self.output.note(&format!("{} {text}", self.output.paint_note(Tone::Caution, what)));
    }

    fn flush(&mut self) -> Result<(), Failure> {
        if !self.buffer.is_empty() {
            let written = self.output.bytes(&self.buffer);
            self.buffer.clear();
            written?;
        }
        let gathered = std::mem::take(&mut self.gathered);
        if let Some(member) = &mut self.member {
            member.written(gathered);
        }
        Ok(())
    }

    /// Whether everything was there to be written.
    fn verdict(&self, unread_hint: &str) -> Result<(), Failure> {
        // With --max, the records that were asked for are there, whatever some partition lacks.
        if let Some(first) = self.unread.first().filter(|_| self.left > 0) {
            let failure = explain(first);
            let text = match self.unread.len() {
                1 => failure.message().to_owned(),
                count => format!(
                    "{} (and so {} more)",
                    failure.message(),
                    counted(count as u64 - 1, "partition")
                ),
            };
            let hint = format!("every partition that has it was read; {unread_hint}");
            return Err(Failure::new(failure.status(), text).hint(hint));
        }
        let ranges = [(self.damaged, "damaged range"), (self.deleted, "deleted range")];
        let ranges = ranges.iter().filter(|(count, _)| *count > 0);
        let ranges: Vec<String> = ranges.map(|(count, what)| counted(*count, what)).collect();
        if ranges.is_empty() {
            return Ok(());
        }
        let were = if self.damaged + self.deleted == 1 { "was" } else { "were" };
        Err(Failure::failed(format!("{} {were} skipped", ranges.join(" and ")))
            .hint("what was skipped is named above; everything else was written"))
    }
}

/// Whether the other end of a pipe or terminal is gone, which otherwise shows at the next write only.
fn is_closed(output: &io::Stdout) -> bool {
    let mut polled = [PollFd::new(output, PollFlags::empty())];
    // If it cannot be asked, the next write tells.
    poll(&mut polled, Some(&Timespec::default()))
        .is_ok_and(|_| polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP))
}
