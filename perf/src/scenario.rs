//! Benchmark scenarios. A scenario is one flat table of range-checked keys, read from TOML or from flags.
//!
//! A value has the same syntax in a file and on the command line (`arrivals = "poisson:50k"`,
//! `--arrivals poisson:50k`). Flags are merged into the table before it is parsed, so there is one parser and one set
//! of error messages. [`Scenario::to_toml`] prints every key, including the seed, so its output reproduces the run.

mod arrivals;
mod builtin;
mod check;
mod keywords;
mod text;

use std::time::Duration;

use pyralog_text::exit::Failure;
use serde::{Deserialize, Serialize};

pub use arrivals::{Arrivals, Keys, Payload, Sizes};
pub use builtin::{BuiltIn, built_in, built_ins};
pub use keywords::{
    Compression, Driver, DurabilityLevel, Partitioner, Proofs, Replication, Storage, Workload,
};

/// A benchmark scenario. Invariant after [`Scenario::read`]: every value is in range, and the values are consistent
/// with each other.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Scenario {
    /// The scenario's name, made of letters, digits, `-`, `_` and `.`.
    pub name: String,
    /// A one-sentence description of the scenario's purpose.
    pub about: String,
    /// The random seed for arrivals, sizes, keys and payloads.
    pub seed: u64,
    /// The driver that sends the load to the server.
    pub driver: Driver,
    /// The operations to perform.
    pub workload: Workload,
    /// The arrival process: an open loop that is independent of the server, or a closed loop.
    #[serde(with = "text::parsed")]
    pub arrivals: Arrivals,
    /// The number of records per arrival. 1 models a caller that sends single records, and 1000 a caller that does its
    /// own batching.
    pub per_arrival: u32,
    /// The size distribution of record values, in bytes.
    #[serde(with = "text::parsed")]
    pub record_size: Sizes,
    /// The distribution of record keys.
    #[serde(with = "text::parsed")]
    pub keys: Keys,
    /// The content of the values.
    #[serde(with = "text::parsed")]
    pub payload: Payload,
    /// The total number of producers on all load generator CPUs. In the `lookup` workload, they send keys.
    pub producers: u32,
    /// The number of consumers in the `tail`, `catch-up` and `mixed` workloads. Each reads all records.
    pub consumers: u32,
    /// The number of client instances that the producers share. 0 means one per producer.
    pub connections: u32,
    /// The number of idle connections in the `idle` workload.
    pub idle_connections: u32,
    /// The number of partitions in the log.
    pub partitions: u32,
    /// The number of replicas of each partition in a cluster, or 0 for the server's default.
    #[serde(skip_serializing_if = "is_zero")]
    pub replicas: u32,
    /// The replication mode of the log, unless it is the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication: Option<Replication>,
    /// The partitioner for records without a key.
    pub partitioner: Partitioner,
    /// The durability required to acknowledge an append.
    pub durability: DurabilityLevel,
    /// The storage of the log.
    pub storage: Storage,
    /// The log's integrity level, which determines the available proofs.
    pub integrity: Proofs,
    /// The size of a segment file, in bytes.
    #[serde(with = "text::bytes")]
    pub segment_bytes: u64,
    /// The size in bytes above which a partition deletes its oldest segments, or 0 for no limit. The blocks of deleted
    /// segments are reused, so the log eventually reaches its long-term steady state.
    #[serde(with = "text::bytes")]
    pub retention_bytes: u64,
    /// The memory budget of each partition of an in-memory log, in bytes.
    #[serde(with = "text::bytes")]
    pub memory_bytes: u64,
    /// The size at which a producer's batch is full, in bytes.
    #[serde(with = "text::bytes")]
    pub batch_bytes: u64,
    /// The time that a producer waits for more records before it sends a batch.
    #[serde(with = "text::duration")]
    pub linger: Duration,
    /// The maximum number of batches in flight per partition. In an open-loop `lookup` workload, the maximum number of
    /// lookups in flight per producer.
    pub in_flight: u32,
    /// The number of unacknowledged bytes at which a producer blocks its caller.
    #[serde(with = "text::bytes")]
    pub buffer_bytes: u64,
    /// The codec with which the client compresses batches.
    pub codec: Compression,
    /// The bytes that a consumer requests per fetch.
    #[serde(with = "text::bytes")]
    pub fetch_bytes: u64,
    /// The total size of the values to write, in bytes, before the `catch-up` and `mixed` workloads start.
    #[serde(with = "text::bytes")]
    pub fill: u64,
    /// The warm-up time before the measurement starts.
    #[serde(with = "text::duration")]
    pub warm_up: Duration,
    /// The duration of the measurement, or of each step in a search.
    #[serde(with = "text::duration")]
    pub measure: Duration,
    /// The number of bytes to send before the measurement ends early, or 0 for no limit.
    #[serde(with = "text::bytes")]
    pub measure_bytes: u64,
    /// The number of runs, each on a new log.
    pub repetitions: u32,
    /// The number of executors of the server that the benchmark starts.
    pub shards: u32,
    /// The time that an idle executor of the server polls for work.
    #[serde(with = "text::duration")]
    pub spin: Duration,
    /// Additional server settings, as `section.key=value`.
    pub settings: Vec<String>,
}

/// Omits an unused key, so that the scenario equals that of a release without the key.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl Default for Scenario {
    fn default() -> Self {
        Self {
            name: "custom".to_owned(),
            about: String::new(),
            seed: 1,
            driver: Driver::Client,
            workload: Workload::Append,
            arrivals: Arrivals::Closed { in_flight: 4 },
            per_arrival: 1,
            record_size: Sizes::Fixed(1024),
            keys: Keys::None,
            payload: Payload::Incompressible,
            producers: 1,
            consumers: 1,
            connections: 0,
            idle_connections: 0,
            partitions: 1,
            replicas: 0,
            replication: None,
            partitioner: Partitioner::Sticky,
            durability: DurabilityLevel::Synced,
            storage: Storage::Durable,
            integrity: Proofs::None,
            segment_bytes: 1 << 30,
            retention_bytes: 0,
            memory_bytes: 1 << 30,
            batch_bytes: 1 << 20,
            linger: Duration::from_millis(1),
            in_flight: 8,
            buffer_bytes: 64 << 20,
            codec: Compression::None,
            fetch_bytes: 1 << 20,
            fill: 2 << 30,
            warm_up: Duration::from_secs(2),
            measure: Duration::from_secs(10),
            measure_bytes: 0,
            repetitions: 1,
            shards: 1,
            spin: Duration::from_micros(50),
            settings: Vec::new(),
        }
    }
}

impl Scenario {
    /// Parses a scenario from the TOML in `text`, with `overrides` applied.
    ///
    /// # Errors
    /// [`Failure::usage`]: an unknown key, a value outside its range, or values that do not agree.
    pub fn read(text: &str, overrides: toml::Table) -> Result<Self, Failure> {
        let usage = |problem: String| Failure::usage(format!("invalid scenario: {problem}"));
        let mut table = text.parse::<toml::Table>().map_err(|error| usage(error.to_string()))?;
        table.extend(overrides);
        let in_a_line = |error: toml::de::Error| error.to_string().trim_end().replace('\n', " ");
        let scenario: Self = table.try_into().map_err(|error| usage(in_a_line(error)))?;
        scenario.check().map_err(usage)?;
        Ok(scenario)
    }

    /// Serializes every key as TOML, from which [`Scenario::read`] restores the same scenario.
    ///
    /// # Panics
    /// Never panics, because every value of a scenario can be represented in TOML.
    #[must_use]
    pub fn to_toml(&self) -> String {
        toml::to_string(self)
            .expect("numbers, strings and a list of strings can be serialized as TOML")
    }

    /// Returns the number of client instances that carry load.
    #[must_use]
    pub fn clients(&self) -> u32 {
        if self.connections == 0 { self.producers.max(1) } else { self.connections }
    }

    /// Returns whether producers send appends or lookups during the measurement.
    #[must_use]
    pub fn sends(&self) -> bool {
        self.workload != Workload::CatchUp && self.producers > 0
    }

    /// Returns whether the scenario is an open loop, whose latency counts from a scheduled start.
    #[must_use]
    pub fn open_loop(&self) -> bool {
        self.sends() && !matches!(self.arrivals, Arrivals::Closed { .. })
    }

    /// Returns the maximum number of lookups in flight per producer in the `lookup` workload.
    #[must_use]
    pub fn lookups_in_flight(&self) -> u32 {
        match self.arrivals {
            Arrivals::Closed { in_flight } => in_flight,
            _ => self.in_flight,
        }
    }

    /// Returns the number of consumers that read at the tail.
    #[must_use]
    pub fn tailers(&self) -> u32 {
        if matches!(self.workload, Workload::Tail | Workload::Mixed) { self.consumers } else { 0 }
    }

    /// Returns the number of consumers that read from the start of the log.
    #[must_use]
    pub fn readers(&self) -> u32 {
        if matches!(self.workload, Workload::CatchUp | Workload::Mixed) {
            self.consumers
        } else {
            0
        }
    }
}

#[cfg(test)]
mod tests;
