//! The command line of `pyralog bench`.
//!
//! Scenario flags have the same names and value syntax as the keys of a scenario file. Flags override the file's
//! values, and both go through the same parser.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use pyralog_text::exit::Failure;
use serde::Serialize;

use crate::scenario::{
    Compression, Driver, DurabilityLevel, Partitioner, Proofs, Replication, Storage, Workload,
};

/// Arguments of `bench`.
#[derive(Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "\
Examples:
  pyralog bench                                       run the two-minute suite
  pyralog bench run single-synced
  pyralog bench run --arrivals poisson:100k --record-size 100B
  pyralog bench compare before.json after.json

Without a command, bench starts a server in a temporary directory, measures the machine's limits
and the server's performance, prints a summary, and writes result.json and report.html."
)]
pub struct BenchArgs {
    /// The subcommand. Without one, the two-minute suite runs.
    #[command(subcommand)]
    pub command: Option<BenchCommand>,
    /// The directories and CPUs to use.
    #[command(flatten)]
    pub place: PlacementArgs,
}

/// Commands of `bench`.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Run one scenario
    Run(Box<RunArgs>),
    /// List the built-in scenarios
    List(ListArgs),
    /// Measure only the machine's limits (ceilings)
    Ceiling(CeilingArgs),
    /// Measure the performance of ids and counters
    Seq(SeqArgs),
    /// Measure the cost of proofs, compaction and tiering
    Life(LifecycleBenchArgs),
    /// Compare two results
    Compare(CompareArgs),
    /// Render results as one HTML page
    Report(ReportArgs),
}

/// The directories and CPUs that a benchmark uses, and its output paths.
#[derive(Args, Clone, Debug, Default)]
pub struct PlacementArgs {
    /// Directory for results [default: pyralog-bench-results/DATE-TIME]
    #[arg(long, short = 'o', value_name = "DIR", help_heading = "Place")]
    pub out: Option<PathBuf>,
    /// Also write a compact result for archiving, without per-second data or local paths
    #[arg(long, value_name = "FILE.json", help_heading = "Place")]
    pub store: Option<PathBuf>,
    /// Directory on the disk to measure, for the server's data [default: the system's temp directory]
    #[arg(long, value_name = "DIR", help_heading = "Place")]
    pub data_dir: Option<PathBuf>,
    /// Allow a data directory in memory (tmpfs), where synced writes cost nothing
    #[arg(long, help_heading = "Place")]
    pub allow_tmpfs: bool,
    /// CPUs for the server, such as 0,2-3 [default: the first CPUs, one per executor]
    #[arg(long, value_name = "LIST", help_heading = "Place")]
    pub server_cpus: Option<String>,
    /// CPUs for the load generator [default: all that the server does not use]
    #[arg(long, value_name = "LIST", help_heading = "Place")]
    pub load_cpus: Option<String>,
}

/// Arguments of `bench run`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog bench run ingest-1k-synced
  pyralog bench run my-scenario.toml --repetitions 5
  pyralog bench run --arrivals constant:50k --record-size uniform:100..2000 --measure 60s
  pyralog bench run --arrivals search:10k,1.5,5ms --per-arrival 100 --producers 8
  pyralog bench run single-synced --address 10.0.0.7:7400 --repetitions 3
  pyralog bench run redis-get --per-arrival 16 --address 127.0.0.1:6379 --server-pid 4242

Without a name, the flags apply to the default scenario.
docs/operate/benchmarks.md explains every key.")]
pub struct RunArgs {
    /// A scenario name from `bench list`, or a TOML file
    #[arg(value_name = "NAME|FILE")]
    pub scenario: Option<String>,
    /// Measure this running server instead of starting one; separate the nodes of a cluster with commas
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["data_dir", "server_cpus"])]
    pub address: Option<String>,
    /// Process id of that server, if it runs on this machine, to report its resource usage; the usage of several
    /// processes, separated by commas, is added up
    #[arg(long, value_name = "PID", requires = "address", value_delimiter = ',')]
    pub server_pid: Vec<u32>,
    /// Log in to that server as this user, with the password in the environment variable `PYRALOG_PASSWORD`
    #[arg(long, value_name = "NAME", requires = "address")]
    pub user: Option<String>,
    /// Connect to that server with TLS, and trust the CA certificate in this file
    #[arg(long, value_name = "FILE", requires = "address")]
    pub ca: Option<PathBuf>,
    /// Print the scenario with all its keys as TOML instead of running it
    #[arg(long)]
    pub print: bool,
    /// Also measure the machine's hardware limits (ceilings), and show results as a percentage of them
    #[arg(long)]
    pub ceilings: bool,
    /// Overrides for the scenario's keys.
    #[command(flatten)]
    pub keys: Box<KeyArgs>,
    /// The directories and CPUs to use.
    #[command(flatten)]
    pub place: PlacementArgs,
}

/// Arguments of `bench seq`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog bench seq
  pyralog bench seq --rounds 11 --data-dir /var/lib/pyralog-bench --json

Measures issuing ids from memory, mode always against ftruncate + fdatasync, mode group against
always, and opening 10,000 counters. Then starts a server and compares requests with pings.
docs/concepts/sequencers.md explains the modes.")]
pub struct SeqArgs {
    /// Number of rounds; each figure is the median of all rounds
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u32).range(1..=99))]
    pub rounds: u32,
    /// The directories and CPUs to use.
    #[command(flatten)]
    pub place: PlacementArgs,
}

/// Arguments of `bench life`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog bench life
  pyralog bench life hashing --rounds 11
  pyralog bench life tier compaction --data-dir /var/lib/pyralog-bench --json

hashing     synced ingest with integrity none, hash and signed, and the lag of the Merkle tree
notary      appending commitments to a signed log, until a signed checkpoint covers them all
compaction  compacting 1 GiB with 10 million keys, under two memory budgets
foreground  ingest with and without a concurrent compaction
tier        reading segments in an object store (a directory) through the log and directly

Without PART, all parts run, which takes about ten minutes at five rounds. Every round measures
each subject right after its baseline. The benchmark needs 4 GiB of disk space.
docs/operate/benchmarks.md explains the parts.")]
pub struct LifecycleBenchArgs {
    /// Parts to measure [default: all]
    #[arg(value_name = "PART", value_enum, hide_possible_values = true)]
    pub parts: Vec<LifecyclePart>,
    /// Number of rounds; each figure is the median of all rounds
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u32).range(1..=99))]
    pub rounds: u32,
    /// Divide all data volumes by N for a quick trial; the figures are then meaningless
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub divide: u64,
    /// The directories and CPUs to use.
    #[command(flatten)]
    pub place: PlacementArgs,
}

/// A part of `bench life`.
#[derive(Clone, Copy, Debug, Eq, PartialEq, clap::ValueEnum)]
pub enum LifecyclePart {
    /// The cost of hashing for synced ingest.
    Hashing,
    /// Appending commitments to a signed log.
    Notary,
    /// The speed and memory use of compaction.
    Compaction,
    /// The impact of compaction on concurrent ingest.
    Foreground,
    /// Reads of segments in the object store.
    Tier,
}

/// Scenario keys as command-line flags.
#[derive(Args, Clone, Debug, Default, Serialize)]
#[command(next_help_heading = "Scenario")]
pub struct KeyArgs {
    /// Name of the scenario in the result
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Random seed for arrivals, sizes, keys and payloads
    #[arg(long, value_name = "N")]
    pub seed: Option<i64>,
    /// Load driver: client (the client library), frames (prebuilt batches), kafka or redis
    #[arg(long, value_name = "DRIVER", value_enum, hide_possible_values = true)]
    pub driver: Option<Driver>,
    /// append, tail, catch-up, mixed, idle or lookup
    #[arg(long, short = 'w', value_name = "WORKLOAD", value_enum, hide_possible_values = true)]
    pub workload: Option<Workload>,
    /// Arrival process: closed:`IN_FLIGHT`, constant:RATE, poisson:RATE, bursts:RATE,BURST,PERIOD, ramp:FROM..TO or
    /// search:FROM,FACTOR,P99; rates are in records per second
    #[arg(long, short = 'a', value_name = "PROCESS")]
    pub arrivals: Option<String>,
    /// Records per arrival
    #[arg(long, value_name = "N")]
    pub per_arrival: Option<u32>,
    /// Size of each value: SIZE, uniform:MIN..MAX or lognormal:MEDIAN,SIGMA,MAX
    #[arg(long, value_name = "SIZE")]
    pub record_size: Option<String>,
    /// Key distribution: none, uniform:COUNT or zipf:COUNT,S
    #[arg(long, value_name = "KEYS")]
    pub keys: Option<String>,
    /// Content of values: incompressible or compressible:RATIO
    #[arg(long, value_name = "PAYLOAD")]
    pub payload: Option<String>,
    /// Number of producers
    #[arg(long, value_name = "N")]
    pub producers: Option<u32>,
    /// Number of consumers, for the tail, catch-up and mixed workloads
    #[arg(long, value_name = "N")]
    pub consumers: Option<u32>,
    /// Number of client instances that the producers share; 0 means one per producer
    #[arg(long, value_name = "N")]
    pub connections: Option<u32>,
    /// Number of idle connections, for the idle workload
    #[arg(long, value_name = "N")]
    pub idle_connections: Option<u32>,
    /// Number of partitions in the log
    #[arg(long, short = 'p', value_name = "N")]
    pub partitions: Option<u32>,
    /// Number of replicas of each partition, in a cluster
    #[arg(long, value_name = "N", requires = "address")]
    pub replicas: Option<u32>,
    /// Replication mode of the log, in a cluster: direct, chain, copysets or coordinator
    #[arg(
        long,
        value_name = "MODE",
        value_enum,
        hide_possible_values = true,
        requires = "address"
    )]
    pub replication: Option<Replication>,
    /// Partitioner for records without a key: sticky, fixed or spread
    #[arg(long, value_name = "WAY", value_enum, hide_possible_values = true)]
    pub partitioner: Option<Partitioner>,
    /// Durability required to acknowledge an append: memory, written or synced
    #[arg(long, short = 'd', value_name = "LEVEL", value_enum, hide_possible_values = true)]
    pub durability: Option<DurabilityLevel>,
    /// Storage of the log: durable or memory
    #[arg(long, value_name = "PLACE", value_enum, hide_possible_values = true)]
    pub storage: Option<Storage>,
    /// Integrity level of the log, for proofs: none, hash or signed
    #[arg(long, value_name = "LEVEL", value_enum, hide_possible_values = true)]
    pub integrity: Option<Proofs>,
    /// Size of segment files
    #[arg(long, value_name = "SIZE")]
    pub segment_bytes: Option<String>,
    /// Size of a partition above which its oldest segments are deleted
    #[arg(long, value_name = "SIZE")]
    pub retention_bytes: Option<String>,
    /// Memory budget of each partition of an in-memory log
    #[arg(long, value_name = "SIZE")]
    pub memory_bytes: Option<String>,
    /// Size at which a producer's batch is full
    #[arg(long, value_name = "SIZE")]
    pub batch_bytes: Option<String>,
    /// Time that a producer waits for more records before it sends a batch
    #[arg(long, value_name = "DURATION")]
    pub linger: Option<String>,
    /// Maximum number of batches in flight per partition
    #[arg(long, value_name = "N")]
    pub in_flight: Option<u32>,
    /// Unacknowledged bytes at which a producer blocks its caller
    #[arg(long, value_name = "SIZE")]
    pub buffer_bytes: Option<String>,
    /// Compression of batches: none, lz4 or zstd
    #[arg(long, short = 'z', value_name = "CODEC", value_enum, hide_possible_values = true)]
    pub codec: Option<Compression>,
    /// Bytes that a consumer requests per fetch
    #[arg(long, value_name = "SIZE")]
    pub fetch_bytes: Option<String>,
    /// Bytes to write before the catch-up and mixed workloads start
    #[arg(long, value_name = "SIZE")]
    pub fill: Option<String>,
    /// Warm-up time before the measurement starts
    #[arg(long, value_name = "DURATION")]
    pub warm_up: Option<String>,
    /// Duration of the measurement
    #[arg(long, short = 'm', value_name = "DURATION")]
    pub measure: Option<String>,
    /// End the measurement early after this many bytes
    #[arg(long, value_name = "SIZE")]
    pub measure_bytes: Option<String>,
    /// Number of times to run the scenario
    #[arg(long, short = 'n', value_name = "N")]
    pub repetitions: Option<u32>,
    /// Number of executors (cores) of the server
    #[arg(long, value_name = "N")]
    pub shards: Option<u32>,
    /// Time that an idle executor polls for work before it sleeps
    #[arg(long, value_name = "DURATION")]
    pub spin: Option<String>,
    /// Additional server setting (repeatable)
    #[arg(long = "server-set", value_name = "SECTION.KEY=VALUE")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<String>,
}

/// Arguments of `bench list`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog bench list
  pyralog bench list --json")]
pub struct ListArgs {}

/// Arguments of `bench ceiling`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog bench ceiling
  pyralog bench ceiling --data-dir /var/lib --seconds 60")]
pub struct CeilingArgs {
    /// Total time for the measurements, in seconds
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub seconds: u64,
    /// The directories and CPUs to use.
    #[command(flatten)]
    pub place: PlacementArgs,
}

/// Arguments of `bench compare`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog bench compare before.json after.json
  pyralog bench compare before.json after.json --json")]
pub struct CompareArgs {
    /// The baseline result
    #[arg(value_name = "A.json")]
    pub first: PathBuf,
    /// The result to compare with the baseline
    #[arg(value_name = "B.json")]
    pub second: PathBuf,
}

/// Arguments of `bench report`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog bench report result.json -o report.html
  pyralog bench report before.json after.json -o both.html")]
pub struct ReportArgs {
    /// Result files to render
    #[arg(value_name = "FILE.json", required = true)]
    pub files: Vec<PathBuf>,
    /// The HTML file to write
    #[arg(long, short = 'o', value_name = "FILE.html", default_value = "report.html")]
    pub out: PathBuf,
}

impl KeyArgs {
    /// Returns the flags that were given, as a table of scenario keys.
    ///
    /// # Panics
    /// Never panics, because all values are strings or numbers.
    #[must_use]
    pub fn table(&self) -> toml::Table {
        toml::Table::try_from(self).expect("strings and numbers can be serialized as TOML")
    }
}

/// Parses a list of CPUs, such as `0,2-3`.
///
/// # Errors
/// Returns [`Failure::usage`] if `text` is not a valid list, or if it contains a CPU that is not in `allowed`.
pub(crate) fn cpu_list(flag: &str, text: &str, allowed: &[u32]) -> Result<Vec<u32>, Failure> {
    let wrong = |why: String| Failure::usage(format!("--{flag} {text}: {why}"));
    let mut cpus = Vec::new();
    for part in text.split(',').map(str::trim) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let read = |cpu: &str| {
            cpu.parse::<u32>().map_err(|_| wrong("expected a list such as 0,2-3".to_owned()))
        };
        let range = read(first)?..=read(last)?;
        let absent = range.clone().find(|cpu| !allowed.contains(cpu));
        if let Some(cpu) = absent.or_else(|| range.is_empty().then_some(*range.start())) {
            return Err(wrong(format!(
                "CPU {cpu} is not available to this process, which may use {allowed:?}"
            )));
        }
        cpus.extend(range);
    }
    cpus.sort_unstable();
    cpus.dedup();
    Ok(cpus)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::scenario::{Arrivals, Scenario};

    #[derive(Parser)]
    struct Alone {
        #[command(flatten)]
        run: RunArgs,
    }

    #[test]
    fn a_flag_is_a_key_of_the_scenario() {
        let words = "x --arrivals poisson:2k --workload catch-up --producers 3 --record-size 64B --warm-up 0 \
                     --driver client --durability written --codec lz4 --server-set server.pin=false";
        let alone = Alone::try_parse_from(words.split_whitespace()).unwrap();
        let scenario = Scenario::read("", alone.run.keys.table()).unwrap();
        let expected = Scenario {
            arrivals: Arrivals::Poisson { rate: 2000.0 },
            workload: Workload::CatchUp,
            producers: 3,
            record_size: "64B".parse().unwrap(),
            warm_up: std::time::Duration::ZERO,
            durability: DurabilityLevel::Written,
            codec: Compression::Lz4,
            settings: vec!["server.pin=false".to_owned()],
            ..Scenario::default()
        };
        assert_eq!(scenario, expected);
    }

    #[test]
    fn a_list_of_cpus_is_checked_against_those_there_are() {
        assert_eq!(cpu_list("load-cpus", "3,0-1", &[0, 1, 2, 3]).unwrap(), [0, 1, 3]);
        for wrong in ["4", "0-4", "x", "", "2-1"] {
            assert!(cpu_list("load-cpus", wrong, &[0, 1, 2, 3]).is_err(), "{wrong}");
        }
    }
}
