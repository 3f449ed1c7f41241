//! Copies partitions, with a few parallel workers for each leader broker.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use pyralog_client::Offset;
use pyralog_client::blocking::Client;
use pyralog_kafka::source::{OffsetSpec, Source, SourceError, Topology};
use pyralog_runtime::rng;
use pyralog_wire::message::Mechanism;

use super::connector::{Connector, Stream};
use super::partition::{MigrationError, PartitionMigrator};
use crate::stopwatch::{Stopwatch, pause};

/// Number of concurrent connections that copy from one broker.
const WORKERS_PER_BROKER: usize = 4;

/// Maximum time that a broker waits for new records in a fetch. A worker may take this long to notice a stop request.
const FETCH_WAIT_MAX: Duration = Duration::from_millis(500);

/// The pause before a fetch is repeated because the broker has returned none of the records that it has.
const REFETCH_BACKOFF: Duration = Duration::from_millis(50);

/// A topic name and a partition number.
pub(super) type TopicPartitionKey = (String, i32);

/// The state shared by all copy workers.
pub(super) struct MigrationContext<'a> {
    pub(super) client: &'a Client,
    pub(super) brokers: &'a BrokerConnector,
    /// Whether to keep copying new records after reaching the current end.
    pub(super) follows: bool,
    pub(super) skips_unsupported: bool,
    /// The time for which a broker may return none of the records that it has.
    pub(super) patience: Duration,
    /// The time for which each compacted topic keeps its tombstones.
    pub(super) tombstone_retentions: BTreeMap<String, Duration>,
    /// Set when the user requests a stop.
    pub(super) stop: &'a AtomicBool,
    /// Set when the leader of a partition may have changed.
    pub(super) has_moved: AtomicBool,
    pub(super) counts: MigrationProgress,
}

/// The progress counters of a migration.
#[derive(Debug, Default)]
pub(super) struct MigrationProgress {
    /// Total number of offsets to process.
    pub(super) all: AtomicU64,
    /// Number of offsets processed.
    pub(super) done: AtomicU64,
    pub(super) records: AtomicU64,
    pub(super) bytes: AtomicU64,
}

/// The numbers of records and offsets that the copy of a partition or of a topic reports.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CopyCounts {
    /// Records copied in this run.
    pub(super) records: u64,
    /// Records skipped because Pyralog cannot store them.
    pub(super) skipped: u64,
    /// Offsets that Kafka has deleted since the previous run, before they were copied.
    pub(super) missed: u64,
    /// Offsets that are not copied yet because an open transaction precedes them.
    pub(super) waiting: u64,
    /// Offsets that the log has, and that Kafka has deleted from the start of the topic.
    pub(super) older: u64,
}

impl CopyCounts {
    pub(super) fn add(&mut self, other: Self) {
        self.records += other.records;
        self.skipped += other.skipped;
        self.missed += other.missed;
        self.waiting += other.waiting;
        self.older += other.older;
    }
}

/// The result of copying one partition.
pub(super) struct PartitionCopyResult {
    pub(super) part: TopicPartitionKey,
    pub(super) counts: CopyCounts,
    pub(super) error: Option<MigrationError>,
}

impl PartitionCopyResult {
    /// Returns the result for a partition from which nothing was copied.
    fn stopped(part: TopicPartitionKey, trouble: MigrationError) -> Self {
        Self { part, counts: CopyCounts::default(), error: Some(trouble) }
    }
}

/// A connection to a broker.
pub(super) type BrokerConnection = Source<Box<dyn Stream>>;

/// Returns the error for a partition that has offsets from `next` on, for which the broker returns no records.
pub(super) fn withheld(next: Offset, end: Offset) -> SourceError {
    SourceError::Withheld(format!(
        "offsets {next} to {end}; if its tiered storage is slow, raise --timeout, and if compaction \
         has removed them, append a record to the partition"
    ))
}

/// Waits before a fetch is repeated. Returns `false` if the fetches have been in vain for longer than `patience`.
pub(super) fn may_refetch(idle: &Stopwatch, patience: Duration) -> bool {
    pause(REFETCH_BACKOFF);
    idle.elapsed() < patience
}

/// The settings for connections to brokers.
pub(super) struct BrokerConnector {
    pub(super) connector: Connector,
    pub(super) mechanism: Mechanism,
}

impl BrokerConnector {
    /// Connects to a broker, and logs in if there is a user.
    pub(super) fn open(&self, address: &str) -> Result<BrokerConnection, SourceError> {
        let mut source = Source::new(self.connector.open(address, FETCH_WAIT_MAX)?);
        if let Connector { user: Some(user), password: Some(password), .. } = &self.connector {
            source.log_in(self.mechanism, (user, password), rng::entropy_bytes())?;
        }
        Ok(source)
    }
}

/// Assigns the partitions to workers. Each entry is a broker's address and some of the partitions that it leads.
pub(super) fn assign_to_workers(topology: &Topology) -> Vec<(String, Vec<TopicPartitionKey>)> {
    let mut led: BTreeMap<i32, Vec<TopicPartitionKey>> = BTreeMap::new();
    for (topic, leaders) in &topology.topics {
        for (partition, leader) in (0..).zip(leaders) {
            led.entry(*leader).or_default().push((topic.clone(), partition));
        }
    }
    let shares = led.into_iter().flat_map(|(leader, parts)| {
        let address = topology.brokers.get(&leader).cloned().unwrap_or_default();
        let workers = WORKERS_PER_BROKER.min(parts.len());
        let mut shares = vec![(address, Vec::new()); workers];
        for (at, part) in parts.into_iter().enumerate() {
            shares[at % workers].1.push(part);
        }
        shares
    });
    shares.collect()
}

impl MigrationContext<'_> {
    fn is_over(&self) -> bool {
        self.stop.load(Relaxed) || self.has_moved.load(Relaxed)
    }

    /// Copies the given partitions from their leader at `address`.
    pub(super) fn copy(
        &self,
        address: &str,
        parts: Vec<TopicPartitionKey>,
    ) -> Vec<PartitionCopyResult> {
        let begun = self.brokers.open(address).and_then(|mut source| {
            let named = || parts.iter().map(|(topic, partition)| (&**topic, *partition));
            let starts = source.offsets(named(), OffsetSpec::Start)?;
            let stable = source.offsets(named(), OffsetSpec::Stable)?;
            Ok((starts, stable, source.offsets(named(), OffsetSpec::End)?, source))
        });
        let (starts, stable, ends, mut source) = match begun {
            Ok(begun) => begun,
            Err(error) => return self.fail_partitions(parts, &error),
        };
        let mut outcomes = Vec::new();
        let mut copies = Vec::new();
        for (((topic, partition, start), (.., until)), (.., end)) in
            starts.into_iter().zip(stable).zip(ends)
        {
            let part = (topic, partition);
            match PartitionMigrator::open(
                self.client,
                part.clone(),
                (start, until),
                self.skips_unsupported,
            ) {
                Ok(migrator) => {
                    self.counts.all.fetch_add(until.since(migrator.next), Relaxed);
                    copies.push(PartitionCopyState { migrator, until, end, error: None });
                }
                Err(trouble) => outcomes.push(PartitionCopyResult::stopped(part, trouble)),
            }
        }
        self.copy_records(&mut source, &mut copies);
        // A stop request is the normal end of `--follow`.
        let is_complete =
            !self.has_moved.load(Relaxed) && (self.follows || !self.stop.load(Relaxed));
        for copy in copies.iter_mut().filter(|it| is_complete && it.error.is_none()) {
            let retention = self.tombstone_retentions.get(&copy.migrator.topic);
            copy.error = retention.and_then(|it| {
                copy.migrator.check_deletions(&mut source, *it, self.patience).err()
            });
        }
        outcomes.extend(copies.into_iter().map(PartitionCopyState::outcome));
        outcomes
    }

    /// Returns a failed result for each of `parts`, because their broker returned `error`.
    fn fail_partitions(
        &self,
        parts: Vec<TopicPartitionKey>,
        error: &SourceError,
    ) -> Vec<PartitionCopyResult> {
        self.has_moved.store(error.has_moved(), Relaxed);
        let text = error.to_string();
        let outcome = |part| {
            let error = SourceError::Lost(std::io::Error::other(text.clone()));
            PartitionCopyResult::stopped(part, error.into())
        };
        parts.into_iter().map(outcome).collect()
    }

    /// Copies until all partitions are complete. Only a batch moves a partition forward, never the lack of one.
    fn copy_records(&self, source: &mut BrokerConnection, copies: &mut [PartitionCopyState]) {
        let positions = |copies: &[PartitionCopyState]| -> Vec<Offset> {
            copies.iter().map(|copy| copy.migrator.next).collect()
        };
        let (mut idle, mut before) = (Stopwatch::start(), positions(copies));
        while !self.is_over() && self.step(source, copies) {
            // A response is limited in size, so one partition may get nothing for as long as the others advance.
            let now = positions(copies);
            if now != before || !copies.iter().any(PartitionCopyState::is_behind) {
                (idle, before) = (Stopwatch::start(), now);
            } else if !may_refetch(&idle, self.patience) {
                for copy in copies.iter_mut().filter(|copy| copy.is_behind()) {
                    copy.error = Some(withheld(copy.migrator.next, copy.until).into());
                }
            }
        }
    }

    /// Fetches and copies the next records from all partitions. Returns `false` if there is nothing left to do.
    fn step(&self, source: &mut BrokerConnection, copies: &mut [PartitionCopyState]) -> bool {
        let mut wanted = Vec::new();
        for copy in copies.iter_mut() {
            if copy.error.is_none() && (self.follows || copy.migrator.next < copy.until) {
                match copy.migrator.next_fetch_offset() {
                    Ok(from) => {
                        wanted.push((copy.migrator.topic.clone(), copy.migrator.partition, from));
                    }
                    Err(trouble) => copy.error = Some(trouble),
                }
            }
        }
        if wanted.is_empty() {
            return false;
        }
        let named = wanted.iter().map(|(topic, partition, from)| (&**topic, *partition, *from));
        let fetched = match source.fetch(named, FETCH_WAIT_MAX) {
            Ok(fetched) => fetched,
            Err(error) => {
                self.has_moved.store(true, Relaxed);
                let is_next = |copy: &&mut PartitionCopyState| copy.error.is_none();
                if let Some(copy) = copies.iter_mut().find(is_next) {
                    copy.error = Some(error.into());
                }
                return false;
            }
        };
        for answer in fetched {
            let part = match &answer {
                Ok(fetched) => (&fetched.topic, fetched.partition),
                Err((topic, partition, _)) => (topic, *partition),
            };
            let is_it = |copy: &&mut PartitionCopyState| {
                (&copy.migrator.topic, copy.migrator.partition) == part
            };
            let Some(copy) = copies.iter_mut().find(is_it) else { continue };
            let before = (copy.migrator.next, copy.migrator.records, copy.migrator.bytes);
            let taken = match answer {
                Ok(fetched) => {
                    copy.end = fetched.high;
                    if self.follows {
                        copy.until = copy.until.max(fetched.stable);
                    }
                    if fetched.is_empty() { Ok(()) } else { copy.migrator.copy_fetched(&fetched) }
                }
                Err((.., error)) => Err(error.into()),
            };
            self.count(before, &copy.migrator);
            if let Err(trouble) = taken {
                let is_elsewhere =
                    matches!(&trouble, MigrationError::Source(error) if error.has_moved());
                self.has_moved.fetch_or(is_elsewhere, Relaxed);
                copy.error = Some(trouble);
            }
        }
        true
    }

    fn count(&self, (next, records, bytes): (Offset, u64, u64), place: &PartitionMigrator) {
        self.counts.done.fetch_add(place.next.since(next), Relaxed);
        self.counts.records.fetch_add(place.records - records, Relaxed);
        self.counts.bytes.fetch_add(place.bytes - bytes, Relaxed);
    }
}

/// The state of one partition's copy.
struct PartitionCopyState {
    migrator: PartitionMigrator,
    /// The partition's last stable offset in Kafka when the copy started. With `--follow`, every fetch updates it.
    until: Offset,
    /// The partition's high watermark in Kafka, updated with every fetch.
    end: Offset,
    error: Option<MigrationError>,
}

impl PartitionCopyState {
    fn is_behind(&self) -> bool {
        self.error.is_none() && self.migrator.next < self.until
    }

    fn outcome(self) -> PartitionCopyResult {
        let PartitionMigrator { topic, partition, records, skipped, missed, older, next, .. } =
            self.migrator;
        let counts = CopyCounts { records, skipped, missed, waiting: self.end.since(next), older };
        PartitionCopyResult { part: (topic, partition), counts, error: self.error }
    }
}

/// Joins the threads, and calls `tell` periodically while they run.
pub(super) fn join<T>(
    threads: Vec<std::thread::ScopedJoinHandle<'_, Vec<T>>>,
    mut tell: impl FnMut(),
) -> Vec<T> {
    while threads.iter().any(|thread| !thread.is_finished()) {
        tell();
        pause(Duration::from_millis(50));
    }
    threads
        .into_iter()
        .flat_map(|thread| thread.join().expect("a copy worker does not panic"))
        .collect()
}
