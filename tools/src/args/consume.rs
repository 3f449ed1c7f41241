//! Arguments of `pyralog consume`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use pyralog_client::blocking::Client;
use pyralog_client::limits::SAMPLED_ONE_OF_MAX;
use pyralog_client::{ReadLevel, SessionToken, Verify};
use pyralog_formats::quantity::parse_duration;
use pyralog_http::start::Start;
use pyralog_text::exit::Failure;

use super::ClientArgs;
use crate::consume::Template;

/// The output format of `consume`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// The unmodified value, followed by a newline
    #[default]
    Raw,
    /// One JSON object per record: partition, offset, id, time, key, value as text, headers
    Json,
    /// Like `json`, but a value that is valid JSON is embedded as JSON
    #[value(alias = "ndjson")]
    NdjsonWithMetadata,
    /// The format given by --template
    Template,
}

/// Options that select the consistency level of reads.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReadConsistencyArgs {
    /// Consistency level of reads in a cluster
    #[arg(long, value_name = "LEVEL", value_enum, default_value_t)]
    read_level: ReadLevelArg,
    /// Read from the nearest replica that has all writes covered by this session token; `produce --token` prints the
    /// token
    #[arg(long, value_name = "TOKEN", conflicts_with = "read_level")]
    after: Option<SessionToken>,
    /// Time by which a read at the level bounded may lag behind acknowledged writes [default: 1s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    max_lag: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum ReadLevelArg {
    /// The records that the partition's leader considers committed
    #[default]
    Committed,
    /// Every record that was acknowledged before the read started
    Linearizable,
    /// The records on the nearest replica, after it has caught up with the log's read quorum
    Quorum,
    /// The records on the nearest replica, which lags by at most --max-lag
    Bounded,
    /// The records on the nearest replica, which may lack the newest ones
    Eventual,
}

impl ReadConsistencyArgs {
    /// Returns a client that reads at the selected level.
    pub(crate) fn apply_to(&self, client: &Client) -> Result<Client, Failure> {
        if self.max_lag.is_some() && self.read_level != ReadLevelArg::Bounded {
            return Err(Failure::usage("--max-lag requires --read-level bounded"));
        }
        Ok(match (&self.after, self.read_level) {
            (Some(token), _) => client.with_read_level(ReadLevel::Session(token.clone())),
            (None, ReadLevelArg::Committed) => client.with_read_level(ReadLevel::Committed),
            (None, ReadLevelArg::Linearizable) => client.with_read_level(ReadLevel::Linearizable),
            (None, ReadLevelArg::Quorum) => client.with_quorum_reads(),
            (None, ReadLevelArg::Bounded) => {
                client.with_max_lag(self.max_lag.unwrap_or(Duration::from_secs(1)))
            }
            (None, ReadLevelArg::Eventual) => client.with_read_level(ReadLevel::Eventual),
        })
    }
}

/// Arguments of `consume`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog consume access --from earliest > copy.log
  pyralog consume access --follow
  pyralog consume access --from last:10
  pyralog consume access --group reports --follow            resumes where it stopped
  pyralog consume access --group workers --split             run several to share the partitions
  pyralog consume access --from 'time:1h ago' --max 100 --format json
  pyralog consume access --from time:2026-11-22T10:00:00Z
  pyralog consume access --from offset:1000 --partition 0
  pyralog consume access --template '{partition}/{offset} {value}\\n'
  pyralog consume ledger --verify every --key febf32c7eaac0bd70a0c5b67e1362e38c1409f8a03ea18c9473bfc73d1a0c7bf --trust ledger.trust

Exits with code 4 if the data that the server sends does not match its checkpoints. See docs/concepts/proofs.md.")]
pub(crate) struct ConsumeArgs {
    /// Name of the log
    pub(crate) log: String,
    /// Start position: earliest, latest, last:N (the newest N records of the log), offset:N (in each partition) or
    /// time:T (record create time: '1h ago', 2026-11-22, '2026-11-22 10:00' in UTC, RFC 3339, or seconds since 1970)
    /// [default: earliest, or latest with --follow]
    #[arg(long, value_name = "WHERE")]
    pub(crate) from: Option<Start>,
    /// Resume from the committed offsets of this consumer group; a new group starts at --from [default: earliest]. The
    /// server stores the offsets, see `pyralog group`
    #[arg(long, short = 'g', value_name = "NAME")]
    pub(crate) group: Option<String>,
    /// Share the partitions with the other members of the group: consumers with --split, HTTP clients, and Kafka
    /// clients with group.protocol=consumer. Implies --follow
    #[arg(long, requires = "group", conflicts_with_all = ["partition", "trust"])]
    pub(crate) split: bool,
    /// Read these partitions only (repeatable)
    #[arg(long, short = 'p', value_name = "N", value_delimiter = ',')]
    pub(crate) partition: Vec<u32>,
    /// Wait for new records instead of stopping at the end; press Ctrl-C to stop
    #[arg(long, short = 'F')]
    pub(crate) follow: bool,
    /// Stop after this many records
    #[arg(long, short = 'n', value_name = "RECORDS")]
    pub(crate) max: Option<u64>,
    /// Output format of the records
    #[arg(
        long,
        short = 'f',
        value_name = "FORMAT",
        value_enum,
        default_value_t,
        default_value_if("template", clap::builder::ArgPredicate::IsPresent, "template")
    )]
    pub(crate) format: OutputFormat,
    /// Output template for each record, with {partition} {offset} {id} {time} {time_ms} {key} {value} {size}; \n, \t
    /// and \\ are escapes, {{ is a literal brace
    #[arg(long, value_name = "TEXT", required_if_eq("format", "template"))]
    pub(crate) template: Option<Template>,
    /// Verify records against the log's Merkle tree. `every` checks each batch before printing it, so records are
    /// delayed until a checkpoint covers them. `sampled` checks one in N batches, after that batch is printed. Requires
    /// a log created with --integrity
    #[arg(long, value_name = "off|sampled[:N]|every", default_value = "off", value_parser = verify, hide_default_value = true)]
    pub(crate) verify: Verify,
    /// Public key that must have signed the checkpoints, as shown by `pyralog key` on the server; repeat the flag if
    /// the key has changed. By default the first key seen is trusted
    #[arg(long, value_name = "HEX")]
    pub(crate) key: Vec<String>,
    /// File that stores the accepted checkpoints, so that a later rollback or fork of the log is detected and rejected;
    /// created if it does not exist
    #[arg(long, value_name = "FILE")]
    pub(crate) trust: Option<PathBuf>,
    /// Reject a log whose newest checkpoint is older than this (at least 1min), because the server may be withholding
    /// its newest records
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) max_staleness: Option<Duration>,
    /// The consistency level of reads.
    #[command(flatten)]
    pub(crate) newness: ReadConsistencyArgs,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// By default, `--verify sampled` checks one in this many batches. At this rate, a server that alters 100 batches is
/// detected about two times out of three.
const SAMPLE_INTERVAL_DEFAULT: u32 = 100;

/// Parses the value of `--verify`.
fn verify(text: &str) -> Result<Verify, String> {
    match text.split_once(':') {
        None if text == "off" => Ok(Verify::Off),
        None if text == "every" => Ok(Verify::Every),
        None if text == "sampled" => Ok(Verify::Sampled(SAMPLE_INTERVAL_DEFAULT)),
        Some(("sampled", number)) => match number.parse() {
            Ok(one_of) if (1..=SAMPLED_ONE_OF_MAX).contains(&one_of) => Ok(Verify::Sampled(one_of)),
            _ => Err(format!(
                "expected N from 1 to {SAMPLED_ONE_OF_MAX} to check one in N batches, such as \
                 sampled:20"
            )),
        },
        _ => Err("expected off, sampled, sampled:N or every".to_owned()),
    }
}
