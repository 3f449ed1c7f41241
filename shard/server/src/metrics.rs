//! The counters and histograms of one core, and their aggregation over all cores for a scrape.
//!
//! The data path increments plain integers on its own core, without atomics, locks or label lookups. A scrape requests
//! a [`ShardSnapshot`] from every core by message, and then merges and renders the snapshots on the HTTP listener's
//! thread ([`text`]). Histograms are HDR histograms of microseconds, so merging them is lossless.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use pyralog_log::durability::Durability;
use pyralog_wire::{ErrorCode, Kind};

mod cluster;
mod sequencers;
mod snapshot;
pub mod text;

pub use cluster::ClusterSnapshot;
pub use sequencers::{CountersSnapshot, IdsSnapshot};
pub use snapshot::{GroupLag, NodeSnapshot, PartitionSnapshot, ShardSnapshot};

/// The highest latency that a histogram distinguishes, in microseconds: one minute. Longer times are clamped to it.
const LATENCY_US_MAX: u64 = 60_000_000;
/// The highest number of records per batch that the histogram distinguishes.
const BATCH_RECORDS_MAX: u64 = pyralog_log::limits::RECORDS_PER_BATCH_MAX as u64;
/// The histograms' precision in significant digits. With two digits, the error is one percent and each histogram uses
/// 20 KiB.
const DIGITS: u8 = 2;

macro_rules! counters {
    ($($(#[doc = $doc:literal])+ $name:ident = $metric:literal,)+) => {
        /// The counters of a core. They start at zero with the process and only increase.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Counter { $($(#[doc = $doc])+ $name,)+ }

        impl Counter {
            /// Every counter, in the order in which they are printed.
            pub const ALL: &'static [Counter] = &[$(Counter::$name,)+];

            /// Returns the metric's name without the prefix `pyralog_` and the suffix `_total`.
            #[must_use]
            pub const fn metric(self) -> &'static str {
                match self { $(Self::$name => $metric,)+ }
            }

            /// Returns the metric's help text: one sentence without the final period.
            #[must_use]
            pub fn help(self) -> &'static str {
                let doc = match self { $(Self::$name => concat!($($doc),+),)+ };
                doc.trim().trim_end_matches('.')
            }
        }
    };
}

counters! {
    /// Append requests acknowledged.
    Writes = "writes",
    /// Bytes of batches appended.
    WriteBytes = "write_bytes",
    /// Records appended.
    RecordsWritten = "records_written",
    /// Fetch requests completed.
    Reads = "reads",
    /// Fetches served from a read-ahead block.
    ReadsAhead = "reads_ahead",
    /// Bytes of batches sent to readers.
    ReadBytes = "read_bytes",
    /// Requests completed, including rejected ones.
    Requests = "requests",
    /// Requests forwarded to another core of this node.
    Forwarded = "requests_forwarded",
    /// Connections accepted.
    Connections = "connections_accepted",
    /// Connections rejected because there were too many.
    ConnectionsRefused = "connections_refused",
    /// Connections closed because the client violated the protocol or missed a deadline.
    ConnectionsFailed = "connections_failed",
    /// Connections closed because of a bug in the server.
    ConnectionPanics = "connection_panics",
    /// Writes to segment files, each of which holds one write group of batches.
    Groups = "group_writes",
    /// Bytes written to segment files, including padding.
    GroupBytes = "wal_bytes",
    /// Retries that were recognised as duplicates and not appended again.
    DedupHits = "dedup_hits",
    /// Partitions opened with an incomplete last write, which was truncated.
    TornTails = "recovery_torn_tails",
    /// Corrupt ranges found while opening partitions.
    DamagedRanges = "recovery_damaged_ranges",
    /// Rounds of background maintenance over the partitions of a core.
    HousekeepingRounds = "housekeeping_rounds",
    /// Bytes that scrubbing has checked.
    ScrubbedBytes = "scrub_bytes",
    /// Corrupt records that scrubbing has found.
    ScrubDamagedRecords = "scrub_damaged_records",
    /// Records copied from another replica to repair corruption, including intact neighbouring records.
    HealedRecords = "healed_records",
    /// Records that differ between this node's replica and another replica.
    DifferingRecords = "replicas_differing_records",
    /// Bytes of batches that this node has passed on to the next replica of a chain.
    ChainBytes = "replicas_forwarded_bytes",
    /// Records that share groups have abandoned after their last delivery attempt.
    ShareRecordsGivenUp = "share_records_given_up",
    /// Leases granted.
    LeaseGrants = "lease_grants",
    /// Leases that expired because their holder neither renewed nor released them.
    LeaseExpirations = "lease_expirations",
    /// Appends rejected because their fence was stale.
    StaleFences = "stale_fence_appends",
    /// Logins with a wrong name or password.
    LoginsFailed = "logins_failed",
    /// Requests rejected because the account lacks a permission.
    Denied = "requests_denied",
    /// Times that a request was throttled because its user exceeded the rate limit of a quota.
    QuotaWaits = "quota_waits",
    /// Records that could not be written to the audit log, and went to the server's diagnostic log instead.
    AuditRecordsLost = "audit_records_lost",
}

const COUNTERS: usize = Counter::ALL.len();
const KINDS: usize = Kind::ALL.len();
const LEVELS: usize = Durability::ALL.len();

/// The metrics of one core. Only that core accesses them.
#[derive(Debug)]
pub struct Metrics {
    counters: [Cell<u64>; COUNTERS],
    failures: RefCell<BTreeMap<(u16, u16), u64>>,
    histograms: RefCell<Histograms>,
}

/// The histograms of one core, or of several after a merge.
#[derive(Debug, Clone)]
pub struct Histograms {
    /// The time from the arrival of an append to its acknowledgement, by requested durability, in microseconds.
    pub write_latency_us: [Histogram<u64>; LEVELS],
    /// The time from the start of a read until its last byte is queued for the socket, in microseconds.
    pub read_latency_us: Histogram<u64>,
    /// The time from the arrival of a request to its response, in microseconds, by kind in the order of [`Kind::ALL`].
    pub request_us: [Histogram<u64>; KINDS],
    /// The duration of synced writes, in microseconds.
    pub fsync_us: Histogram<u64>,
    /// The number of records per appended batch.
    pub batch_records: Histogram<u64>,
}

fn histogram(most: u64) -> Histogram<u64> {
    Histogram::new_with_max(most, DIGITS).expect("the histogram bounds are valid constants")
}

impl Default for Histograms {
    fn default() -> Self {
        let latency = || histogram(LATENCY_US_MAX);
        Self {
            write_latency_us: std::array::from_fn(|_| latency()),
            read_latency_us: latency(),
            request_us: std::array::from_fn(|_| latency()),
            fsync_us: latency(),
            batch_records: histogram(BATCH_RECORDS_MAX),
        }
    }
}

impl Histograms {
    fn merge(&mut self, other: &Self) {
        let pairs = self.write_latency_us.iter_mut().zip(&other.write_latency_us);
        let pairs = pairs.chain(self.request_us.iter_mut().zip(&other.request_us));
        let pairs = pairs.chain([
            (&mut self.read_latency_us, &other.read_latency_us),
            (&mut self.fsync_us, &other.fsync_us),
            (&mut self.batch_records, &other.batch_records),
        ]);
        for (ours, theirs) in pairs {
            ours.add(theirs).expect("all cores use the same bounds");
        }
    }

    /// Returns the write latencies of all durability levels as one histogram.
    ///
    /// # Panics
    /// Never panics, because all durability levels use the same bounds.
    #[must_use]
    pub fn write_latency_all(&self) -> Histogram<u64> {
        let mut all = histogram(LATENCY_US_MAX);
        for level in &self.write_latency_us {
            all.add(level).expect("all levels use the same bounds");
        }
        all
    }
}

fn kind_index(kind: Kind) -> usize {
    Kind::ALL.iter().position(|known| *known == kind).expect("ALL lists every kind")
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            counters: std::array::from_fn(|_| Cell::new(0)),
            failures: RefCell::default(),
            histograms: RefCell::default(),
        }
    }
}

impl Metrics {
    /// Adds to a counter.
    pub fn add(&self, counter: Counter, count: u64) {
        let cell = &self.counters[counter as usize];
        cell.set(cell.get().wrapping_add(count));
    }

    /// Returns the value of a counter.
    #[must_use]
    pub fn get(&self, counter: Counter) -> u64 {
        self.counters[counter as usize].get()
    }

    /// Records an append that was acknowledged at `level`. `took` is the time since it arrived.
    pub fn record_append(&self, level: Durability, records: u64, bytes: u64, took: Duration) {
        self.add(Counter::Writes, 1);
        self.add(Counter::RecordsWritten, records);
        self.add(Counter::WriteBytes, bytes);
        let mut histograms = self.histograms.borrow_mut();
        histograms.write_latency_us[usize::from(level.code())].saturating_record(micros(took));
        histograms.batch_records.saturating_record(records);
    }

    /// Records that a write group of `bytes` bytes was written to a segment file. `synced` is whether it also reached
    /// stable storage.
    pub fn record_group_write(&self, bytes: u64, took: Duration, synced: bool) {
        self.add(Counter::Groups, 1);
        self.add(Counter::GroupBytes, bytes);
        if synced {
            self.histograms.borrow_mut().fsync_us.saturating_record(micros(took));
        }
    }

    /// Records a fetch that returned `bytes`. `took` is the time since its data became available.
    pub fn read(&self, bytes: u64, took: Duration) {
        self.add(Counter::Reads, 1);
        self.add(Counter::ReadBytes, bytes);
        self.histograms.borrow_mut().read_latency_us.saturating_record(micros(took));
    }

    /// Records a completed request. `took` is the time since it arrived.
    pub fn record_request(&self, kind: Kind, took: Duration) {
        self.add(Counter::Requests, 1);
        let place = kind_index(kind);
        self.histograms.borrow_mut().request_us[place].saturating_record(micros(took));
    }

    /// Records a rejected or failed request, or a rejected or failed connection if `kind` is `None`.
    pub fn failed(&self, kind: Option<Kind>, code: u16) {
        let key = (kind.map_or(0, Kind::number), code);
        // The map is bounded: it has at most one entry per request kind and error code, and a peer cannot add new kinds
        // or codes.
        *self.failures.borrow_mut().entry(key).or_default() += 1;
    }

    /// Returns the number of responses so far with this error code.
    #[must_use]
    pub fn failures(&self, code: ErrorCode) -> u64 {
        let failures = self.failures.borrow();
        failures.iter().filter(|((_, found), _)| *found == code.number()).map(|(_, n)| n).sum()
    }

    /// Returns the number of error responses so far.
    #[must_use]
    pub fn failures_all(&self) -> u64 {
        self.failures.borrow().values().sum()
    }

    /// Returns a copy of the histograms.
    #[must_use]
    pub fn histograms(&self) -> Histograms {
        self.histograms.borrow().clone()
    }

    /// Copies the counters and histograms into a snapshot. The caller fills in the other fields.
    #[must_use]
    pub fn snapshot(&self) -> ShardSnapshot {
        ShardSnapshot {
            counters: std::array::from_fn(|place| self.counters[place].get()),
            failures: self.failures.borrow().clone(),
            histograms: Box::new(self.histograms()),
            ..ShardSnapshot::default()
        }
    }
}

#[cfg(test)]
mod tests;
