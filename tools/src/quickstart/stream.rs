//! Sends the access log of the quickstart and reads it back.

use std::time::Duration;

use hdrhistogram::Histogram;
use pyralog_client::blocking::{Client, Producer};
use pyralog_client::{ConsumerConfig, KeyPartitioner, ProducerConfig, Record, Stop};
use pyralog_formats::quantity::{bytes_human, counted, seconds_human};
use pyralog_text::exit::{Failure, Status};

use super::access_log::AccessLog;
use super::digest::Digest;
use super::{LOG, SINGLE, TourProgress};
use crate::args::QuickstartArgs;
use crate::connect::explain;
use crate::progress::{Progress, rates};
use crate::stopwatch::{Stopwatch, new_latency_histogram};

/// The number of records between two progress updates and interrupt checks.
const RECORDS_PER_PROGRESS_UPDATE: u64 = 2048;

/// The time that a batch may wait for more records. Bulk loading benefits more from full batches than from low latency.
const INGEST_LINGER: Duration = Duration::from_millis(10);

/// Limits of the phase that sends one record at a time: the maximum number of appends, the minimum number, and a time
/// limit. The time limit applies only once the minimum is reached.
const SINGLE_RECORDS_MAX: u64 = 1000;
pub(super) const SINGLE_RECORDS_MIN: u64 = 50;
const SINGLE_RECORDS_TIME_MAX: Duration = Duration::from_secs(2);

/// The statistics of one pass over the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PassStats {
    /// The number of records.
    pub(super) records: u64,
    /// The total size of the keys and values, in bytes.
    pub(super) bytes: u64,
    /// The duration of the pass.
    pub(super) elapsed: Duration,
}

impl PassStats {
    /// Returns a summary such as `3,000,000 records, 512 MB in 4.20 s (…)`.
    pub(super) fn summary(&self) -> String {
        format!(
            "{}, {} in {} ({})",
            counted(self.records, "record"),
            bytes_human(self.bytes),
            seconds_human(self.elapsed),
            rates(self.records, self.bytes, self.elapsed)
        )
    }
}

/// The access log generator, and a digest of the records sent to each partition.
#[derive(Debug)]
pub(super) struct Stream {
    log: AccessLog,
    records: u64,
    digests: Vec<Digest>,
    single: Digest,
}

impl Stream {
    /// Creates the stream that `args` describe.
    pub(super) fn new(args: &QuickstartArgs) -> Self {
        let partitions = usize::try_from(args.partitions).expect("a handful");
        Self {
            log: AccessLog::new(args.seed),
            records: args.records,
            digests: vec![Digest::default(); partitions],
            single: Digest::default(),
        }
    }

    /// Returns the digest of the records that were sent one at a time.
    pub(super) fn single(&self) -> Digest {
        self.single
    }

    /// Returns the digest of the records sent to each partition so far.
    pub(super) fn digests(&self) -> &[Digest] {
        &self.digests
    }

    /// Sends all records and waits until every one is acknowledged.
    ///
    /// # Errors
    /// Fails if a record is not acknowledged or the user interrupts the run.
    pub(super) fn ingest(
        &mut self,
        show: &TourProgress,
        client: &Client,
    ) -> Result<PassStats, Failure> {
        let config = ProducerConfig { linger: INGEST_LINGER, ..ProducerConfig::default() };
        let mut producer = client.producer(LOG, config).map_err(|error| explain(&error))?;
        let mut progress = Progress::start(show.output, "ingest", Some(self.records), false);
        let watch = Stopwatch::start();
        let mut bytes = 0;
        for sent in 0..self.records {
            bytes += self.send(&mut producer)?;
            if sent.is_multiple_of(RECORDS_PER_PROGRESS_UPDATE) {
                progress.update_progress(sent, sent, bytes);
                show.check()?;
            }
        }
        producer.flush().map_err(|error| explain(&error))?;
        let pass = PassStats { records: self.records, bytes, elapsed: watch.elapsed() };
        progress.finish();
        producer.close().map_err(|error| explain(&error))?;
        Ok(pass)
    }

    /// Sends records one at a time, each after the previous one is acknowledged, and returns their latencies. This
    /// models a client that cannot batch. Before each record, `between` is called with the number of records sent so
    /// far.
    ///
    /// # Errors
    /// Fails in the same cases as [`Stream::ingest`].
    pub(super) fn one_at_a_time(
        &mut self,
        show: &TourProgress,
        client: &Client,
        mut between: impl FnMut(u64),
    ) -> Result<Histogram<u64>, Failure> {
        let config = ProducerConfig { linger: Duration::ZERO, ..ProducerConfig::default() };
        let mut producer = client.producer(SINGLE, config).map_err(|error| explain(&error))?;
        let mut times = new_latency_histogram();
        let all = Stopwatch::start();
        for sent in 0..SINGLE_RECORDS_MAX {
            between(sent);
            let line = self.log.next_line();
            self.single.add(Some(line.client), Some(line.line));
            let one = Stopwatch::start();
            producer
                .send_detached(Record::keyed(line.client, line.line))
                .map_err(|error| explain(&error))?;
            producer.flush().map_err(|error| explain(&error))?;
            let nanos = u64::try_from(one.elapsed().as_nanos()).unwrap_or(u64::MAX);
            times.saturating_record(nanos.max(1));
            show.check()?;
            if all.elapsed() > SINGLE_RECORDS_TIME_MAX && sent >= SINGLE_RECORDS_MIN {
                break;
            }
        }
        producer.close().map_err(|error| explain(&error))?;
        Ok(times)
    }

    /// Passes the next line to the producer and adds it to the digest. Returns the size of its key and value in bytes.
    fn send(&mut self, producer: &mut Producer) -> Result<u64, Failure> {
        let line = self.log.next_line();
        let partitions = u32::try_from(self.digests.len()).expect("a handful");
        let partition = KeyPartitioner::default().partition_of(line.client, partitions);
        let index = usize::try_from(partition.get()).expect("a handful");
        self.digests[index].add(Some(line.client), Some(line.line));
        producer
            .send_detached(Record::keyed(line.client, line.line))
            .map_err(|error| explain(&error))?;
        Ok((line.client.len() + line.line.len()) as u64)
    }
}

/// The parameters of `read_back`.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadBackParams<'a> {
    /// The client to read with.
    pub(super) client: &'a Client,
    /// The name of the log.
    pub(super) log: &'a str,
    /// The label of the progress display.
    pub(super) title: &'a str,
}

/// Reads a log from start to end. Returns the statistics of the pass and the digest of each partition.
///
/// # Errors
/// Fails if an offset is missing or repeated (exit code 4), the server fails, or the user interrupts the run.
pub(super) fn read_back(
    show: &TourProgress,
    read: &ReadBackParams<'_>,
) -> Result<(PassStats, Vec<Digest>), Failure> {
    let ReadBackParams { client, log, title } = *read;
    let route = client.metadata(log).map_err(|error| explain(&error))?;
    let partitions = route.shards.len();
    let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
    let mut consumer = client.consumer(log, config).map_err(|error| explain(&error))?;
    let mut progress = Progress::start(show.output, title, None, false);
    let watch = Stopwatch::start();
    let mut digests = vec![Digest::default(); partitions];
    let (mut records, mut bytes) = (0, 0);
    while let Some(batch) = consumer.next().map_err(|error| explain(&error))? {
        let partition = batch.partition().get();
        let digest = usize::try_from(partition).ok().and_then(|index| digests.get_mut(index));
        let Some(digest) = digest else {
            return Err(Failure::failed(format!("there is no partition {partition}")));
        };
        let (records_before, bytes_before) = (digest.records(), digest.bytes());
        for record in batch.records() {
            let (expected, found) = (digest.records(), record.offset.get());
            if expected != found {
                let message =
                    format!("partition {partition}: found offset {found}, expected {expected}");
                return Err(Failure::new(Status::VerificationFailed, message));
            }
            digest.add(record.key, record.value);
        }
        records += digest.records() - records_before;
        bytes += digest.bytes() - bytes_before;
        progress.update_progress(records, records, bytes);
        show.check()?;
    }
    let pass = PassStats { records, bytes, elapsed: watch.elapsed() };
    progress.finish();
    Ok((pass, digests))
}
