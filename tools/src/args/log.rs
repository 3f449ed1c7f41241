//! Arguments of `pyralog log`.

use clap::{Args, Subcommand, ValueEnum};
use pyralog_client::{Quorums, ReplicationMode};
use pyralog_formats::quantity::{parse_duration, parse_size};
use pyralog_http::json_line::KeyPath;

use super::lifecycle::{IntegrityArg, LifecycleArgs};
use super::{ClientArgs, DurabilityArg, ReadConsistencyArgs};

/// Subcommands of `log`.
#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// Create a log
    Create(CreateArgs),
    /// List logs
    List(ListArgs),
    /// Show one log and its partitions
    Describe(DescribeArgs),
    /// Print the newest record with a given key; the log must have a key index
    Get(GetArgs),
    /// Change settings of a log
    Alter(AlterArgs),
    /// Remove the oldest records of a partition
    Truncate(TruncateArgs),
    /// Make the server reread closed segments to detect corruption
    Scrub(ScrubArgs),
    /// Delete a log and its data
    Delete(DeleteArgs),
}

/// Arguments of `log create`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog log create access
  pyralog log create orders --partitions 8 --durability synced
  pyralog log create users --key-index
  pyralog log create access --retention 7d --retention-size 100GiB
  pyralog log create users --compact on
  pyralog log create ledger --integrity signed
  pyralog log create cache --memory --max-bytes 512MiB --ttl 1h")]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent flag")]
pub(crate) struct CreateArgs {
    /// Name of the log: letters, digits, '.', '_' and '-'
    pub(crate) name: String,
    /// Number of partitions, which limits how many cores can work on the log in parallel [default: the server's setting
    /// logs.partitions]
    #[arg(long, short = 'p', value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) partitions: Option<u32>,
    /// Durability level at which an append is acknowledged [default: the server's setting logs.durability]
    #[arg(long, short = 'd', value_name = "LEVEL", value_enum)]
    pub(crate) durability: Option<DurabilityArg>,
    /// Keep the log in memory only; the oldest records are dropped when --max-bytes is reached
    #[arg(long)]
    pub(crate) memory: bool,
    /// Maximum record bytes per partition of an in-memory log
    #[arg(long, value_name = "SIZE", requires = "memory", value_parser = parse_size)]
    pub(crate) max_bytes: Option<u64>,
    /// Drop the records of an in-memory log after this time
    #[arg(long, value_name = "DURATION", requires = "memory", value_parser = millis)]
    pub(crate) ttl: Option<u64>,
    /// Size of a partition's segment files [default: the server's setting logs.segment_bytes]
    #[arg(long, value_name = "SIZE", conflicts_with = "memory", value_parser = parse_size)]
    pub(crate) segment_size: Option<u64>,
    /// Maintain a key index, so that `log get` finds the newest record of a key without a scan
    #[arg(long)]
    pub(crate) key_index: bool,
    /// Accept records over 4 MiB or with more than 64 headers; clients before 0.3 cannot read them
    #[arg(long)]
    pub(crate) large_records: bool,
    /// When to compress: `auto` compresses closed segments, a codec also each new batch
    #[arg(long, value_name = "MODE", value_enum)]
    pub(crate) compression: Option<LogCompression>,
    /// Let `produce` and HTTP take each record's time from this JSON field
    #[arg(long, value_name = "PATH")]
    pub(crate) time_field: Option<KeyPath>,
    /// Encrypt the records at rest with this master key of the server; encryption cannot be turned on or off later
    #[arg(long, value_name = "KEY", conflicts_with = "memory")]
    pub(crate) encrypt: Option<String>,
    /// Replication options.
    #[command(flatten, next_help_heading = "Replicas")]
    pub(crate) replicas: ReplicaArgs,
    /// Retention, compaction and tiering options.
    #[command(flatten, next_help_heading = "Record lifecycle")]
    pub(crate) life: LifecycleArgs,
    /// Integrity level, which determines the proofs available for the records; cannot be changed later
    #[arg(
        long,
        value_name = "LEVEL",
        value_enum,
        default_value = "none",
        help_heading = "Record lifecycle"
    )]
    pub(crate) integrity: IntegrityArg,
    /// Succeed if a log with this name already exists
    #[arg(long)]
    pub(crate) if_not_exists: bool,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// The replication factor and the quorums of a log.
#[derive(Args, Debug)]
pub(crate) struct ReplicaArgs {
    /// Number of replicas of each partition [default for a new log: 3, or all nodes if there are fewer]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) replicas: Option<u32>,
    /// Number of replicas that must have a record before it is acknowledged [default: a majority]
    #[arg(long, value_name = "N", requires = "replicas", value_parser = clap::value_parser!(u32).range(1..))]
    quorum: Option<u32>,
    /// Number of replicas that a read at the level quorum consults [default: the fewest that are always current]
    #[arg(long, value_name = "N", requires = "replicas", value_parser = clap::value_parser!(u32).range(1..))]
    read_quorum: Option<u32>,
    /// Named combination of a write quorum and a read quorum
    #[arg(long, value_name = "NAME", value_enum, requires = "replicas", conflicts_with_all = ["quorum", "read_quorum"])]
    preset: Option<QuorumPreset>,
    /// How records reach the followers [default for a new log: direct]
    #[arg(long, value_name = "MODE", value_enum)]
    replication: Option<ReplicationArg>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ReplicationArg {
    /// The leader sends each record to every follower
    Direct,
    /// Each replica passes the records on to the next, which saves the leader's bandwidth
    Chain,
    /// Spread the records of each partition over many sets of replicas; only for a new log
    Copysets,
    /// Like copysets, but the leader only orders the records, and other nodes store them
    Coordinator,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum QuorumPreset {
    /// Write to a majority, read from a majority
    Majority,
    /// Write to one replica, read from all; a failover needs every replica
    WriteHeavy,
    /// Write to all replicas, read from one
    ReadHeavy,
    /// Write to all replicas, read from all
    All,
}

impl ReplicaArgs {
    /// Returns the replication mode that the flags specify, if any.
    pub(crate) fn mode(&self) -> Option<ReplicationMode> {
        self.replication.map(|mode| match mode {
            ReplicationArg::Direct => ReplicationMode::Direct,
            ReplicationArg::Chain => ReplicationMode::Chain,
            ReplicationArg::Copysets => ReplicationMode::Copysets,
            ReplicationArg::Coordinator => ReplicationMode::Coordinator,
        })
    }

    /// Returns the quorums that the flags specify, if any. They may be invalid.
    pub(crate) fn quorums(&self) -> Option<Quorums> {
        let replicas = self.replicas?;
        let (writes, reads) = match self.preset {
            None | Some(QuorumPreset::Majority) => (self.quorum, self.read_quorum),
            Some(QuorumPreset::WriteHeavy) => (Some(1), Some(replicas)),
            Some(QuorumPreset::ReadHeavy) => (Some(replicas), Some(1)),
            Some(QuorumPreset::All) => (Some(replicas), Some(replicas)),
        };
        let default = writes.map_or(Quorums::majority(replicas), |it| Quorums::new(replicas, it));
        Some(Quorums { reads: reads.unwrap_or(default.reads), ..default })
    }
}

/// Arguments of `log list`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog log list
  pyralog log list --prefix web. --json
  pyralog log list --all                  include the server's internal logs

RATE is the append rate per second over the last one to two minutes. A number after ≤ is an upper bound, because compaction has not counted the records yet.")]
pub(crate) struct ListArgs {
    /// List only logs whose name starts with this prefix
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Include internal logs, whose names start with '_'
    #[arg(long, short = 'a')]
    pub(crate) all: bool,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `log describe`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog log describe access
  pyralog log describe access --json | jq .partitions")]
pub(crate) struct DescribeArgs {
    /// Name of the log
    pub(crate) name: String,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `log get`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog log get users alice
  pyralog log get users alice --json | jq -r .id
  pyralog log get users alice --partition 3   if producers choose partitions themselves

Prints the unmodified value and a newline. Exits with code 5 if no record has the key, or if the
newest record is a tombstone, which marks the key as deleted. Neither result is verified, even for a
log with proofs. See docs/concepts/proofs.md.")]
pub(crate) struct GetArgs {
    /// Name of the log, which must have a key index
    pub(crate) log: String,
    /// The key, as text
    pub(crate) key: String,
    /// Search this partition instead of the one that the key maps to
    #[arg(long, short = 'p', value_name = "N")]
    pub(crate) partition: Option<u32>,
    /// The consistency level of the read.
    #[command(flatten)]
    pub(crate) newness: ReadConsistencyArgs,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// The value of an `on|off` flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    /// Enable the setting
    On,
    /// Disable the setting
    Off,
}

/// Arguments of `log alter`.
#[derive(Args, Debug)]
#[command(
    override_usage = "pyralog log alter [OPTIONS] <NAME> <CHANGE>...",
    after_help = "\
Examples:
  pyralog log alter access --durability written
  pyralog log alter cache --max-bytes 1GiB --ttl 30min
  pyralog log alter users --key-index on
  pyralog log alter access --retention 30d --retention-size none
  pyralog log alter access --partitions 8
  pyralog log alter access --replicas 3
  pyralog log alter access --replicas 3 --preset read-heavy

Adding partitions maps many keys to a different partition, so a reader may see new records of a key before its older ones. Partitions cannot be added to a log with a key index or compaction. After partitions are added, an earlier release of Pyralog cannot open the data directory."
)]
pub(crate) struct AlterArgs {
    /// Name of the log
    pub(crate) name: String,
    /// New number of partitions; it can only be increased
    #[arg(long, short = 'p', value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) partitions: Option<u32>,
    /// Durability level at which future appends are acknowledged
    #[arg(long, short = 'd', value_name = "LEVEL", value_enum)]
    pub(crate) durability: Option<DurabilityArg>,
    /// Maximum record bytes per partition of an in-memory log
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub(crate) max_bytes: Option<u64>,
    /// Drop the records of an in-memory log after this time
    #[arg(long, value_name = "DURATION", value_parser = millis)]
    pub(crate) ttl: Option<u64>,
    /// Size of new segment files
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub(crate) segment_size: Option<u64>,
    /// Enable or disable the key index
    #[arg(long, value_name = "on|off", value_enum)]
    pub(crate) key_index: Option<Switch>,
    /// Accept or reject new records over 4 MiB or with more than 64 headers
    #[arg(long, value_name = "on|off", value_enum)]
    pub(crate) large_records: Option<Switch>,
    /// When to compress: `auto` compresses closed segments, a codec also each new batch
    #[arg(long, value_name = "MODE", value_enum)]
    pub(crate) compression: Option<LogCompression>,
    /// Let `produce` and HTTP take the time of new records from this JSON field
    #[arg(long, value_name = "PATH|off")]
    pub(crate) time_field: Option<KeyPath>,
    /// Let anyone append this many records a second to each node, with a proof of work
    #[arg(long, value_name = "RATE|off", value_parser = parse_public_rate)]
    pub(crate) public: Option<u32>,
    /// Switch an encrypted log to another master key; no records are rewritten
    #[arg(long, value_name = "KEY")]
    pub(crate) encrypt: Option<String>,
    /// Replication options.
    #[command(flatten, next_help_heading = "Replicas")]
    pub(crate) replicas: ReplicaArgs,
    /// Retention, compaction and tiering options.
    #[command(flatten, next_help_heading = "Record lifecycle")]
    pub(crate) life: LifecycleArgs,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `log delete`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog log delete access        prompts for confirmation
  pyralog log delete access --yes  for scripts")]
pub(crate) struct DeleteArgs {
    /// Name of the log
    pub(crate) name: String,
    /// Do not prompt for confirmation; required when standard input is not a terminal
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// Succeed if the log does not exist
    #[arg(long)]
    pub(crate) if_exists: bool,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `log truncate`.
#[derive(Args, Debug)]
#[command(after_help = "\
Whole segments are deleted from disk immediately. Any remaining records before the offset can no longer be read.

Examples:
  pyralog log truncate access --before 1000                      prompts for confirmation
  pyralog log truncate orders --partition 3 --before 1000 --yes  for scripts")]
pub(crate) struct TruncateArgs {
    /// Name of the log
    pub(crate) name: String,
    /// First offset to keep
    #[arg(long, short = 'b', value_name = "OFFSET")]
    pub(crate) before: u64,
    /// Partition to truncate; required if the log has more than one
    #[arg(long, short = 'p', value_name = "N")]
    pub(crate) partition: Option<u32>,
    /// Do not prompt for confirmation; required when standard input is not a terminal
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `log scrub`.
#[derive(Args, Debug)]
#[command(after_help = "\
The server reads at the rate of its background work (setting housekeeping.io_bytes_per_second).
Exits with code 4 if the server finds corruption.

Examples:
  pyralog log scrub access
  pyralog log scrub orders --partition 3 --json")]
pub(crate) struct ScrubArgs {
    /// Name of the log
    pub(crate) name: String,
    /// Scrub only this partition [default: all partitions]
    #[arg(long, short = 'p', value_name = "N")]
    pub(crate) partition: Option<u32>,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Parses a duration such as `1h` into whole milliseconds. The result must be at least 1.
pub(super) fn millis(text: &str) -> Result<u64, String> {
    let duration = parse_duration(text).map_err(|error| error.to_string())?;
    match u64::try_from(duration.as_millis()) {
        Ok(ms) if ms > 0 => Ok(ms),
        _ => Err("expected at least 1ms".to_owned()),
    }
}

/// Parses the value of `--public`, where zero stands for `off`.
fn parse_public_rate(text: &str) -> Result<u32, &'static str> {
    if text == "off" {
        Ok(0)
    } else {
        text.parse().map_err(|_| "expected a number of records per second, or off")
    }
}

/// The compression of a log by the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum LogCompression {
    Auto,
    Lz4,
    Zstd,
    None,
}

impl LogCompression {
    /// Returns the value of the property `compression.type`.
    pub(crate) const fn property(self) -> Option<&'static str> {
        match self {
            Self::Auto => None,
            Self::Lz4 => Some("lz4"),
            Self::Zstd => Some("zstd"),
            Self::None => Some("uncompressed"),
        }
    }
}
