//! `pyralog produce`: appends lines or JSON documents from standard input or files as records.
//!
//! Records are added to the client's batches without waiting for earlier acknowledgements. The command checks for
//! signals and failed records at least every [`FAILURE_CHECK_INTERVAL`], even while the input is idle or the client's
//! buffer is full. After a failure it stops reading, because sending the rest of a large file would be pointless. After
//! a signal it sends the records that it has already read. In both cases it waits for the outcome of every sent record,
//! and then reports how many records were appended.

mod conditional;
mod input;
mod rate_limit;
mod record;
mod source;
mod summary;

use std::io;
use std::sync::atomic::Ordering;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use pyralog_client::blocking::Producer;
use pyralog_client::{
    ClientError, Codec, LogProperty, PartitionId, Partitioner, ProducerConfig, Record,
};
use pyralog_formats::quantity::counted;
use pyralog_http::json_record::InRecord;
use pyralog_http::lines::Lines;
use pyralog_log::ids::Timestamp;
use pyralog_log::limits::LARGE_BATCH_BYTES_MAX;
use pyralog_text::exit::{Failure, Status};

use crate::args::{Compression, InputFormat, ProduceArgs};
use crate::connect::{connect, explain};
use crate::output::Output;
use crate::progress::Progress;
use crate::progress::interrupt::set_on_interrupt;
use crate::session::Session;
use crate::stopwatch::{Stopwatch, pause};

pub(crate) use input::Charset;

use conditional::ConditionalAppend;
use input::{Input, InputMessage, InputSharedState};
use rate_limit::SendRate;
use record::{LineFormat, ParsedLine};
use source::InputSource;
use summary::Summary;

/// Maximum interval between checks for failures and signals.
const FAILURE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Minimum number of records between progress lines, so that a slow pipe that runs for weeks does not fill the system
/// journal.
const RECORDS_PER_LINE: u64 = 1024;

/// Backoff when the client's buffer is full. It is short enough that the client drains only a small part of its buffer
/// in the meantime.
const BUFFER_FULL_BACKOFF: Duration = Duration::from_millis(1);

/// Runs `produce`.
///
/// # Errors
/// Fails if the input cannot be read, a record is rejected, or the server is unreachable.
pub(crate) fn run(session: &Session, args: &ProduceArgs) -> Result<(), Failure> {
    if args.format == InputFormat::Json
        && (args.key_field.is_some() || args.key_separator.is_some())
    {
        return Err(Failure::usage(
            "with --format json, each line contains its own key: omit --key-field and \
             --key-separator",
        ));
    }
    if args.format == InputFormat::Lines && args.key_field.is_some() {
        return Err(Failure::usage("--key-field requires --format ndjson"));
    }
    if args.format != InputFormat::Ndjson && args.time_field.is_some() {
        return Err(Failure::usage("--time-field requires --format ndjson"));
    }
    let fence = crate::lease::fence_for_produce(args)?;
    let sources = InputSource::all(&args.files)?;
    let mut layout = LineFormat::of(args);
    for source in sources.iter().filter(|source| source.is_file()) {
        input::check(source, &layout).map_err(|error| unreadable(source.name(), &error))?;
    }
    let total_bytes = InputSource::total_bytes(&sources);
    let connected = connect(session, &args.client)?;
    let config = producer_config(args)?;
    let mut client = connected.client.with_acks(args.acks.into());
    // If this request fails, creating the producer reports the cause.
    let described = client.log_properties(&args.log);
    let properties = described.as_deref().unwrap_or_default();
    if let Some(field) = LogProperty::time_field(properties) {
        layout.default_time_field(field)?;
    }
    if LogProperty::allow_large_records(properties) {
        (client, layout.record_bytes_max) = (client.with_large_records(), LARGE_BATCH_BYTES_MAX);
    }
    if args.key_field.is_some() {
        let log = client.metadata(&args.log).map_err(|error| explain(&error))?;
        layout.is_log_keyed = log.config.compaction.is_on || log.config.key_index;
    }
    let conditional = ConditionalAppend::of(args, &client, &config)?;
    let producer = match &fence {
        Some(fence) => client.fenced_producer(&args.log, config, fence),
        None => client.producer(&args.log, config),
    };
    let producer = producer.map_err(|error| explain(&error))?;
    described.map_err(|error| explain(&error))?;
    let mut work = ProduceLoop {
        args,
        output: session.output,
        producer,
        conditional,
        pace: args.rate.map(SendRate::new),
        progress: Progress::start(session.output, "produce", total_bytes, args.quiet),
        watch: Stopwatch::start(),
        shared: InputSharedState::default(),
        is_interrupted: false,
        sent: 0,
        keyless: 0,
        blank: 0,
        warnings: Vec::new(),
        shown: 0,
    };
    set_on_interrupt(&work.shared.interrupted)?;
    let outcome = sources.into_iter().try_for_each(|source| work.send_source(source, &layout));
    work.finish(outcome)
}

fn producer_config(args: &ProduceArgs) -> Result<ProducerConfig, Failure> {
    const DELIVERY_TIMEOUT: Duration = Duration::from_mins(1);
    let defaults = ProducerConfig::default();
    // An invalid value is reported when the command connects.
    let timeout = args
        .client
        .timeout
        .as_deref()
        .and_then(|text| pyralog_formats::quantity::parse_duration(text).ok());
    let timeout = timeout.filter(|timeout| *timeout > args.linger);
    let batch_bytes = usize::try_from(args.batch_bytes).unwrap_or(usize::MAX);
    let config = ProducerConfig {
        durability: args.durability.map(Into::into),
        linger: args.linger,
        batch_bytes,
        buffer_bytes: defaults.buffer_bytes.max(batch_bytes.saturating_mul(2)),
        codec: match args.compression {
            Compression::None => Codec::None,
            Compression::Lz4 => Codec::Lz4,
            Compression::Zstd => Codec::Zstd,
        },
        delivery_timeout: args.delivery_timeout.or(timeout).unwrap_or(DELIVERY_TIMEOUT),
        partitioner: match args.partition {
            Some(partition) => Partitioner::Fixed(PartitionId::new(partition)),
            None => Partitioner::KeyHash,
        },
        ..defaults
    };
    config.check().map_err(|error| explain(&error))?;
    Ok(config)
}

fn unreadable(name: &str, error: &io::Error) -> Failure {
    Failure::failed(format!("{name}: cannot read: {error}"))
}

/// The reason why an input was not read to its end.
enum InputStopReason {
    /// The last line read cannot be converted into a record.
    Line(Failure),
    /// Reading the input failed.
    Unreadable(io::Error),
    /// A signal was received.
    Interrupted,
    /// A record could not be delivered. [`Producer::flush`] returns the cause.
    Undelivered,
}

struct ProduceLoop<'a> {
    args: &'a ProduceArgs,
    output: Output,
    producer: Producer,
    /// If `--if-end` is given, the records are collected in this append and are not passed to the producer.
    conditional: Option<ConditionalAppend>,
    pace: Option<SendRate>,
    progress: Progress,
    watch: Stopwatch,
    shared: InputSharedState,
    /// Whether a signal was received and the command has started to stop.
    is_interrupted: bool,
    /// Number of records that the client accepted. `keyless` counts those without a key.
    sent: u64,
    keyless: u64,
    /// Number of blank lines skipped.
    blank: u64,
    warnings: Vec<String>,
    /// Number of delivered records at the last progress update.
    shown: u64,
}

impl ProduceLoop<'_> {
    /// Sends every record of `source`. An error reports where reading stopped.
    fn send_source(&mut self, source: InputSource, layout: &LineFormat) -> Result<(), Failure> {
        let name = source.name().to_owned();
        let mut lines = Lines::new(layout.line_bytes_max());
        let mut done = 0;
        let Err(stop) = self.send_lines(source, layout.clone(), &mut lines, &mut done) else {
            return Ok(());
        };
        let place = match done {
            0 => format!("stopped before the first line of {name}"),
            done => format!("stopped after line {done} of {name}"),
        };
        Err(match stop {
            InputStopReason::Line(failure) => {
                let problem = format!("{name}: line {}: {}", lines.line(), failure.message());
                Failure::new(failure.status(), problem)
            }
            InputStopReason::Unreadable(error) if done == 0 => unreadable(&name, &error),
            InputStopReason::Unreadable(error) => {
                Failure::failed(format!("{}; {place}", unreadable(&name, &error)))
            }
            InputStopReason::Interrupted => {
                Failure::new(Status::Interrupted, format!("interrupted: {place}"))
            }
            InputStopReason::Undelivered => Failure::failed(place),
        })
    }

    fn send_lines(
        &mut self,
        source: InputSource,
        mut layout: LineFormat,
        lines: &mut Lines,
        done: &mut u64,
    ) -> Result<(), InputStopReason> {
        let name = source.name().to_owned();
        let input = Input::start(source, layout.clone(), self.shared.clone());
        let input = input.map_err(InputStopReason::Unreadable)?;
        loop {
            let was_interrupted = self.is_interrupted;
            let piece = input.chunks.recv_timeout(FAILURE_CHECK_INTERVAL);
            self.check_failures_and_signals()?;
            match piece {
                Ok(Ok(InputMessage::Opened(nature))) => {
                    self.warnings.extend(nature.warning.map(|remark| format!("{name} {remark}")));
                    if nature.is_text {
                        layout = layout.of_text();
                    }
                }
                Ok(Ok(InputMessage::Bytes(buffer, count))) => {
                    lines.push(&buffer[..count]);
                    // If the channel is full, the reader already has enough buffers.
                    input.recycled.try_send(buffer).ok();
                    while let Some(line) = lines.next_line().map_err(bad_line)? {
                        self.send_line(&layout, line)?;
                        *done += 1;
                    }
                }
                Ok(Err(_)) if self.is_interrupted => return Err(InputStopReason::Interrupted),
                Ok(Err(error)) => return Err(InputStopReason::Unreadable(error)),
                // Stop only at a timeout whose wait began after the interrupt. By then, all data that the reader thread
                // has read has arrived.
                Err(RecvTimeoutError::Timeout) if was_interrupted => {
                    return Err(InputStopReason::Interrupted);
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    return lines.last_line().map_or(Ok(()), |line| self.send_line(&layout, line));
                }
            }
        }
    }

    /// Parses a line and sends its record, unless the line is blank. Then waits as long as `--rate` requires.
    fn send_line(&mut self, layout: &LineFormat, line: &[u8]) -> Result<(), InputStopReason> {
        let (args, parsed) = (self.args, layout.parse(line).map_err(bad_line)?);
        let (record, own) = match &parsed {
            ParsedLine::Blank => {
                self.blank += 1;
                return Ok(());
            }
            ParsedLine::Record { key, value } => {
                (Record { key: key.as_deref(), value: *value, ..Record::default() }, &[][..])
            }
            ParsedLine::Whole(InRecord { time_us, key, value, headers }) => {
                let (key, value, create_time) =
                    (key.as_deref(), value.as_deref(), time_us.map(Timestamp::new));
                (Record { key, value, create_time, ..Record::default() }, &headers[..])
            }
        };
        let own = own.iter().map(|(name, value)| (&**name, value.as_deref()));
        let added =
            args.headers.iter().map(|(name, value)| (&**name, value.as_deref().map(str::as_bytes)));
        self.send(Record { headers: &own.chain(added).collect::<Vec<_>>(), ..record })?;
        self.sent += 1;
        self.keyless += u64::from(record.key.is_none());
        while let Some(pace) = self.pace
            && let Some(wait) = pace.wait(self.sent, self.watch.elapsed())
        {
            self.check_failures_and_signals()?;
            pause(wait.min(FAILURE_CHECK_INTERVAL));
        }
        Ok(())
    }

    fn send(&mut self, record: Record<'_>) -> Result<(), InputStopReason> {
        if let Some(conditional) = &mut self.conditional {
            return conditional.push(record).map_err(InputStopReason::Line);
        }
        loop {
            match self.producer.try_send_detached(record) {
                Ok(()) => return Ok(()),
                Err(ClientError::BufferFull) => {
                    self.check_failures_and_signals()?;
                    pause(BUFFER_FULL_BACKOFF);
                }
                Err(error) => return Err(InputStopReason::Line(explain(&error))),
            }
        }
    }

    /// Updates the progress, handles an interrupt, and stops if a record has failed.
    fn check_failures_and_signals(&mut self) -> Result<(), InputStopReason> {
        self.show();
        if self.producer.first_failure().is_some() {
            Err(InputStopReason::Undelivered)
        } else {
            Ok(())
        }
    }

    fn show(&mut self) {
        let delivered = self.producer.stats().records_delivered;
        // Progress is the number of bytes read, scaled by the fraction of sent records that were delivered.
        let read = u128::from(self.shared.bytes_read.load(Ordering::Relaxed));
        let done = read * u128::from(delivered) / u128::from(self.sent.max(1));
        let done = u64::try_from(done).unwrap_or(u64::MAX);
        if self.output.is_interactive() || delivered >= self.shown + RECORDS_PER_LINE {
            self.progress.update_progress(done, delivered, self.producer.payload_delivered());
            self.shown = delivered;
        }
        if !self.is_interrupted && self.shared.interrupted.load(Ordering::Relaxed) {
            self.is_interrupted = true;
            self.pace = None;
            if !self.args.quiet && !self.output.json() && self.conditional.is_none() {
                self.output.note(
                    "interrupted: sending the records already read and waiting for their \
                     acknowledgement; press Ctrl-C again to exit immediately",
                );
            }
        }
    }

    /// Waits for the outcome of every record and prints the summary.
    fn finish(mut self, outcome: Result<(), Failure>) -> Result<(), Failure> {
        if let Some(conditional) = self.conditional.take() {
            self.progress.finish();
            // Append nothing after an interrupt. Ctrl-C also ends the program that writes to the pipe, so a truncated
            // input can look complete.
            let interrupted = || Failure::new(Status::Interrupted, "interrupted");
            let is_complete = !self.shared.interrupted.load(Ordering::Relaxed);
            let input = outcome.and_then(|()| is_complete.then_some(()).ok_or_else(interrupted));
            input.map_err(|failure| failure.hint("nothing was appended"))?;
            return conditional.append(self.args, self.output);
        }
        let flushed = self.flush();
        let elapsed = self.watch.elapsed();
        self.progress.finish();
        if self.args.token {
            self.output.line(&self.producer.token().to_string())?;
        } else if !self.args.quiet || self.output.json() {
            let summary = Summary {
                args: self.args,
                stats: self.producer.stats(),
                bytes: self.producer.payload_delivered(),
                partitions: self.producer.partitions(),
                elapsed,
                sent: self.sent,
                keyless: self.keyless,
                blank: self.blank,
                warnings: self.warnings,
            };
            summary.print(self.output)?;
        }
        match (flushed, outcome) {
            (Ok(()), outcome) => outcome,
            (Err(error), Ok(())) => Err(undelivered(&error, "")),
            (Err(error), Err(stop)) => Err(undelivered(&error, &format!("; {}", stop.message()))),
        }
    }

    /// Waits for the outcome of every record. If a record fails while others are pending, reports the failure
    /// immediately.
    fn flush(&mut self) -> Result<(), ClientError> {
        let mut is_told = false;
        loop {
            match self.producer.flush_timeout(FAILURE_CHECK_INTERVAL) {
                Err(ClientError::Timeout { .. }) => self.show(),
                outcome => return outcome,
            }
            if !is_told && let Some(error) = self.producer.first_failure() {
                let rest = "; waiting for the outcome of the other records";
                self.output.failure(&undelivered(error, rest));
                is_told = true;
            }
        }
    }
}

fn bad_line(problem: String) -> InputStopReason {
    InputStopReason::Line(Failure::failed(problem))
}

/// Returns the error for undelivered records. The exit code is 1, or 3 if no attempt reached a server.
fn undelivered(error: &ClientError, rest: &str) -> Failure {
    let explained = explain(error);
    let message = match error {
        ClientError::Undelivered { records, first } => {
            format!("{} not delivered: {first}", counted(*records, "record"))
        }
        error => error.to_string(),
    };
    let failure = Failure::new(explained.status(), message + rest);
    if error.is_outcome_unknown() {
        return failure
            .hint("some of these records may be in the log: read them back before resending");
    }
    match explained.advice() {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}
