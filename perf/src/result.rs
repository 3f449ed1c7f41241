//! The result file of a benchmark, which `bench report` renders and `bench compare` compares.
//!
//! The file is one JSON document ([`ResultFile`]). Times are in nanoseconds and rates are per second, unless a field's
//! name gives another unit. An unknown field or a different [`FORMAT`] is an error, because the values might then have
//! another meaning, and comparing them would mislead.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The format version of the result file.
pub const FORMAT: &str = "pyralog-bench/2";

/// All measurements of one invocation of `pyralog bench`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ResultFile {
    /// The format version, which must equal [`FORMAT`].
    pub format: String,
    /// The start time, in microseconds since the Unix epoch.
    pub began_us: i64,
    /// The command line that repeats the measurement.
    pub command: String,
    /// The machine and build on which the measurement ran.
    pub environment: Environment,
    /// The machine's ceilings, measured in the same invocation. Empty if they were not requested.
    pub ceilings: Vec<Ceiling>,
    /// One run per scenario and repetition, in the order in which they ran.
    pub runs: Vec<Run>,
}

/// A description of the machine and the build.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Environment {
    /// The version of Pyralog.
    pub version: String,
    /// The commit of the build, if known. A trailing "+" marks a modified source tree.
    pub commit: Option<String>,
    /// The build profile: "release" or "debug".
    pub profile: String,
    /// The name and version of the kernel.
    pub kernel: String,
    /// The CPU model.
    pub cpu: String,
    /// The number of online CPUs.
    pub cpus: u32,
    /// The server's CPUs, if the benchmark started the server or they were specified.
    pub server_cpus: Vec<u32>,
    /// The load generator's CPUs.
    pub load_cpus: Vec<u32>,
    /// The total RAM, in bytes.
    pub memory_bytes: u64,
    /// The file system type of the data directory, such as "ext4".
    pub filesystem: String,
    /// Other relevant settings, such as limits, virtualization and the clock source. They are displayed verbatim.
    pub notes: Vec<(String, String)>,
}

/// A limit of this machine's hardware and kernel, measured without Pyralog's protocol.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Ceiling {
    /// The kind of ceiling.
    pub name: CeilingName,
    /// A human-readable description of the measurement, such as sizes, queue depth and CPUs.
    pub detail: String,
    /// The value of every repetition, in the unit of [`CeilingName::unit`].
    pub samples: Vec<f64>,
    /// The latency distribution, if the ceiling is a latency.
    pub latency: Option<Latency>,
}

/// The kinds of ceiling.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum CeilingName {
    /// One loopback TCP stream into a sink on Pyralog's runtime, which discards the data.
    TcpReceive,
    /// One loopback TCP stream from a source on Pyralog's runtime.
    TcpSend,
    /// A frame-sized echo over loopback TCP, one at a time.
    TcpEcho,
    /// Sequential direct writes to unwritten blocks in the data directory.
    DiskWriteFresh,
    /// Sequential direct writes over blocks that were already written.
    DiskWriteInitialised,
    /// Writes of a full write group with `O_DSYNC`, one at a time, over initialised blocks.
    DiskWriteSynced,
    /// Writes of a full write group with `O_DSYNC`, one at a time, to unwritten blocks. This is the disk load of a
    /// growing log.
    DiskWriteSyncedFresh,
    /// 4 KiB written with `O_DSYNC`, one at a time, over initialised blocks.
    DiskSync,
    /// Sequential direct reads in the data directory, with the block size that the server uses for lagging consumers.
    DiskRead,
    /// Copies of 1 MiB from warm memory.
    MemoryCopy,
    /// The first touch of newly mapped memory.
    MemoryTouch,
    /// CRC32C over 1 MiB.
    Crc32c,
    /// BLAKE3 over 1 MiB.
    Blake3,
    /// Messages of 64 bytes through a lane between two cores.
    Lane,
}

impl CeilingName {
    /// Returns the unit of the ceiling's samples.
    #[must_use]
    pub fn unit(self) -> Unit {
        match self {
            Self::TcpEcho | Self::DiskSync => Unit::Nanoseconds,
            Self::Lane => Unit::PerSecond,
            _ => Unit::BytesPerSecond,
        }
    }
}

/// The unit of a measured value.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Unit {
    /// Bytes per second. Higher is better.
    BytesPerSecond,
    /// Items per second. Higher is better.
    PerSecond,
    /// Nanoseconds. Lower is better.
    Nanoseconds,
}

/// One repetition of one scenario.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Run {
    /// The name of the scenario.
    pub scenario: String,
    /// The complete scenario as TOML, including its seed, so that the run can be repeated.
    pub toml: String,
    /// The scenario's settings in human-readable form, such as ("record", "1 KiB, incompressible").
    pub facts: Vec<(String, String)>,
    /// The index of this repetition, from 0. `bench compare` pairs runs with equal indexes.
    pub repetition: u32,
    /// True in an open loop, where latency counts from an arrival's scheduled start. False in a closed loop, where
    /// latency counts from the time that the request is sent.
    pub open_loop: bool,
    /// The reason why the run is invalid, if it is. For example, the load generator fell behind its schedule or the
    /// server failed.
    pub invalid: Option<String>,
    /// The length of the measurement window, which excludes the warm-up.
    pub measured_seconds: f64,
    /// The counts within the measurement window.
    pub totals: Totals,
    /// The latency distributions by name. "ack" is the time from the scheduled start to the acknowledgement, and
    /// "service" from the request to the acknowledgement. "end-to-end" is from the scheduled start to the consumer, and
    /// "lookup" from the scheduled start to the record. "generator-late" is from the scheduled start to the submission
    /// to the client, for delays that the load generator itself caused. "fetch" is the latency of fetches.
    pub latency: BTreeMap<String, Latency>,
    /// One entry per second of the measurement window.
    pub series: Vec<Second>,
    /// One entry per step of a ramp or a search, in order. Empty for other scenarios.
    pub steps: Vec<Step>,
    /// The load generator's resource usage.
    pub generator: ResourceUsage,
    /// The server's resource usage, if its process could be observed.
    pub server: Option<ResourceUsage>,
    /// The server's configured memory budget, if the benchmark started the server.
    pub memory: Option<MemoryBudget>,
    /// The fraction of all CPU time, from 0 to 1, during which this virtual machine had work but its host ran other
    /// guests ("steal" in `top`). `None` if the fraction is unknown, as in results from before 2026-12-19.
    pub steal: Option<f64>,
    /// The run's result relative to the ceilings measured in the same invocation.
    pub shares: Vec<Share>,
}

/// The counts of a run. An operation that is counted in `errors`, `retries` or `waits` contributes a latency sample
/// only if it eventually succeeded.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Totals {
    /// The number of scheduled records. In a closed loop, the number of records sent.
    pub offered_records: u64,
    /// The number of records acknowledged or read.
    pub records: u64,
    /// The total bytes of those records' keys and values.
    pub bytes: u64,
    /// The number of batches that carried those records.
    pub batches: u64,
    /// Failure counts by error code name. In addition to the protocol's codes there are `Unfinished` (no outcome 30
    /// seconds after the end), `NotSent` (scheduled but never submitted), `NotReceived` (appended but not seen by a
    /// consumer) and `Undelivered` (abandoned by the client while nothing awaited it).
    pub errors: BTreeMap<String, u64>,
    /// The number of retries.
    pub retries: u64,
    /// The number of times that the load generator waited because the client's buffers were full (backpressure).
    pub waits: u64,
}

/// A latency distribution in nanoseconds, from a histogram with three significant digits.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Latency {
    /// The number of recorded values.
    pub count: u64,
    /// The smallest value.
    pub min: u64,
    /// The largest value.
    pub max: u64,
    /// The mean value.
    pub mean: f64,
    /// The non-empty buckets in ascending order, each as its upper bound and its count. Percentiles are computed from
    /// them.
    pub buckets: Vec<(u64, u64)>,
}

/// The statistics of one second of a run.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Second {
    /// The number of scheduled records.
    pub offered_records: u64,
    /// The number of completed records.
    pub records: u64,
    /// The total bytes of the completed records.
    pub bytes: u64,
    /// The number of failures.
    pub errors: u64,
    /// The median latency of the records completed in this second, or 0 if there are none. This is "ack" unless the
    /// workload measures another latency.
    pub p50: u64,
    /// The 99th percentile of the latency.
    pub p99: u64,
    /// The largest value.
    pub max: u64,
}

/// The result of one rate in a ramp or a search.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// The offered rate, in records per second.
    pub offered_rate: f64,
    /// The achieved rate, in records per second.
    pub rate: f64,
    /// The achieved rate, in bytes per second.
    pub bytes_rate: f64,
    /// True if the server kept up with the offered rate.
    pub kept_up: bool,
    /// The latency from the scheduled start.
    pub latency: Latency,
}

/// The resource usage of a process during the measurement window.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ResourceUsage {
    /// The user and system CPU time, in seconds.
    pub cpu_seconds: f64,
    /// The utilization of the busiest thread, from 0 to 1. A value near 1 indicates a bottleneck.
    pub busiest_thread: f64,
    /// The largest observed resident set size, in bytes.
    pub rss_bytes_max: u64,
    /// The number of voluntary and involuntary context switches.
    pub context_switches: u64,
}

/// A server's memory budget, in bytes summed over all its executors.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct MemoryBudget {
    /// The budget of the direct I/O buffers (`memory.io_bytes`).
    pub buffers: u64,
    /// Appends in flight (`memory.in_flight_bytes_max`).
    pub in_flight: u64,
    /// Records acknowledged with `memory` durability but not yet written (`memory.unwritten_bytes_max`). Zero unless
    /// the load uses that durability.
    #[serde(default)]
    pub unwritten: u64,
    /// Fetched records in flight, and read-ahead blocks (`memory.fetched_bytes_max`).
    pub fetched: u64,
    /// Tail caches (`memory.tail_bytes`).
    pub tails: u64,
    /// The records of in-memory logs.
    pub records: u64,
    /// The overhead that no setting covers: the idle memory of each open partition and connection, and the process
    /// itself.
    pub fixed: u64,
}

impl MemoryBudget {
    /// Returns the total budget, which the resident set must not exceed.
    #[must_use]
    pub fn total(&self) -> u64 {
        let Self { buffers, in_flight, unwritten, fetched, tails, records, fixed } = *self;
        [buffers, in_flight, unwritten, fetched, tails, records, fixed]
            .into_iter()
            .fold(0, u64::saturating_add)
    }
}

impl Run {
    /// Returns the name of the run's primary latency. The per-second series shows this latency, and the run's rates
    /// refer to the same records as this latency.
    #[must_use]
    pub fn main_latency(&self) -> Option<&str> {
        let has = |name: &&str| self.latency.contains_key(*name);
        // A mixed workload appends, tails and catches up at once, and its rates count the appended records.
        let order = if has(&"fetch") {
            ["ack", "fetch", "end-to-end", "lookup"]
        } else {
            ["end-to-end", "ack", "lookup", "fetch"]
        };
        order.into_iter().find(has).or_else(|| self.latency.keys().next().map(String::as_str))
    }

    /// Returns the server's peak resident set size and its memory budget in bytes, if both are known.
    #[must_use]
    pub fn memory_of_budget(&self) -> Option<(u64, u64)> {
        Some((self.server.as_ref()?.rss_bytes_max, self.memory.as_ref()?.total()))
    }
}

/// A result relative to one of the machine's ceilings.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Share {
    /// The ceiling that the result is compared with.
    pub ceiling: CeilingName,
    /// The ratio result / ceiling. If the result is a rate, the ratio is at most 1. If the result is a latency, the
    /// ratio is at least 1.
    pub ratio: f64,
}

impl Latency {
    /// Returns the value at `quantile` (0 to 1), or 0 if the distribution is empty.
    #[must_use]
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a rank from 1 to count"
    )]
    pub fn at(&self, quantile: f64) -> u64 {
        let rank = ((quantile.clamp(0.0, 1.0) * self.count as f64).ceil() as u64).max(1);
        let mut seen = 0;
        for &(value, count) in &self.buckets {
            seen += count;
            if seen >= rank {
                return value.min(self.max);
            }
        }
        self.max
    }
}

#[cfg(test)]
mod tests {
    use crate::sample;

    #[test]
    fn a_run_is_about_the_records_that_its_rates_count() {
        let mut run = sample::file(1, 1).runs.remove(0);
        let latency = run.latency.values().next().unwrap().clone();
        for (measured, expected) in [
            (&["ack", "generator-late", "service"][..], Some("ack")),
            (&["ack", "end-to-end", "generator-late", "service"], Some("end-to-end")),
            (&["ack", "end-to-end", "fetch", "generator-late", "service"], Some("ack")),
            (&["fetch"], Some("fetch")),
            (&[], None),
        ] {
            run.latency = measured.iter().map(|name| (name.to_string(), latency.clone())).collect();
            assert_eq!(run.main_latency(), expected, "{measured:?}");
        }
    }
}
