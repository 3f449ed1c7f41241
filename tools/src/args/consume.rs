//! Arguments of `pyralog consume`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use pyralog_client::limits::SAMPLED_ONE_OF_MAX;
use pyralog_client::{ReadLevel, SessionToken, Verify};
use pyralog_http::start::Start;

use super::ClientArgs;
use crate::consume::Template;
use crate::quantity::parse_duration;

/// How `consume` writes records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// The value and a newline, byte for byte
    #[default]
    Raw,
    /// One JSON object per record: partition, offset, id, time, key, value as text, headers
    Json,
    /// The same with the value embedded as JSON where it is JSON
    #[value(alias = "ndjson")]
    NdjsonWithMetadata,
    /// Whatever --template says
    Template,
}

/// How new what is read has to be.
#[derive(Args, Clone, Debug)]
pub(crate) struct NewnessArgs {
    /// How new what is read has to be, in a cluster
    #[arg(long, value_name = "LEVEL", value_enum, default_value_t)]
    read_level: ReadLevelArg,
    /// See at least what this token names, which `produce --token` has printed, from the nearest replica that has it
    #[arg(long, value_name = "TOKEN", conflicts_with = "read_level")]
    after: Option<SessionToken>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum ReadLevelArg {
    /// What the leader of the partition takes for final
    #[default]
    Committed,
    /// Every record that was acknowledged before
    Linearizable,
    /// What the nearest replica has; it may lack the newest records
    Eventual,
}

impl From<NewnessArgs> for ReadLevel {
    fn from(args: NewnessArgs) -> Self {
        match (args.after, args.read_level) {
            (Some(token), _) => Self::Session(token),
            (None, ReadLevelArg::Committed) => Self::Committed,
            (None, ReadLevelArg::Linearizable) => Self::Linearizable,
            (None, ReadLevelArg::Eventual) => Self::Eventual,
        }
    }
}

/// Arguments of `consume`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog consume access --from earliest > copy.log
  pyralog consume access --follow
  pyralog consume access --from last:10
  pyralog consume access --group reports --follow            goes on where it stopped
  pyralog consume access --group workers --split             run several: each reads its part
  pyralog consume access --from 'time:1h ago' --max 100 --format json
  pyralog consume access --from time:2026-11-22T10:00:00Z
  pyralog consume access --from offset:1000 --partition 0
  pyralog consume access --template '{partition}/{offset} {value}\\n'
  pyralog consume ledger --verify every --key febf32c7eaac0bd70a0c5b67e1362e38c1409f8a03ea18c9473bfc73d1a0c7bf --trust ledger.trust

It ends with 4 if what the server sends is not what it has stated in its checkpoints: docs/concepts/proofs.md.")]
pub(crate) struct ConsumeArgs {
    /// Name of the log
    pub(crate) log: String,
    /// Where to begin: earliest, latest, last:N (the newest N records of the log), offset:N (in each partition) or time:T
    /// (when records were created: '1h ago', 2026-11-22, '2026-11-22 10:00' in UTC, RFC 3339, or seconds since 1970)
    /// [default: earliest, or latest with --follow]
    #[arg(long, value_name = "WHERE")]
    pub(crate) from: Option<Start>,
    /// Go on where the last consumer of this group has stopped, and begin at --from the first time [default: earliest]. The
    /// server keeps the positions, see `pyralog group`
    #[arg(long, short = 'g', value_name = "NAME")]
    pub(crate) group: Option<String>,
    /// Split the partitions with the other members of the group: consumers with --split, callers over HTTP, and clients of
    /// Kafka with group.protocol=consumer. Implies --follow
    #[arg(long, requires = "group", conflicts_with_all = ["partition", "trust"])]
    pub(crate) split: bool,
    /// Read these partitions only (repeatable)
    #[arg(long, short = 'p', value_name = "N", value_delimiter = ',')]
    pub(crate) partition: Vec<u32>,
    /// Wait for new records instead of stopping at the end; Ctrl-C stops it
    #[arg(long, short = 'F')]
    pub(crate) follow: bool,
    /// Stop after this many records
    #[arg(long, short = 'n', value_name = "RECORDS")]
    pub(crate) max: Option<u64>,
    /// How records are written
    #[arg(
        long,
        short = 'f',
        value_name = "FORMAT",
        value_enum,
        default_value_t,
        default_value_if("template", clap::builder::ArgPredicate::IsPresent, "template")
    )]
    pub(crate) format: OutputFormat,
    /// Text per record with {partition} {offset} {id} {time} {time_ms} {key} {value} {size}; \n, \t
    /// and \\ are escapes, {{ is a brace
    #[arg(long, value_name = "TEXT", required_if_eq("format", "template"))]
    pub(crate) template: Option<Template>,
    /// Check that what is read is in the Merkle tree of the log: every batch before it is written, which holds back what no
    /// checkpoint covers yet, or one of N batches afterwards; the log needs --integrity
    #[arg(long, value_name = "off|sampled[:N]|every", default_value = "off", value_parser = verify, hide_default_value = true)]
    pub(crate) verify: Verify,
    /// Public key that must have signed, as `pyralog key` shows it on the server; several if it was changed. Without one the
    /// first that is seen is believed
    #[arg(long, value_name = "HEX")]
    pub(crate) key: Vec<String>,
    /// File that remembers what was believed, so that a log is refused that was rolled back or forked since; made if it is
    /// not there
    #[arg(long, value_name = "FILE")]
    pub(crate) trust: Option<PathBuf>,
    /// Refuse a log whose newest checkpoint is older, at least 1min: its end may be withheld
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) max_staleness: Option<Duration>,
    /// How new what is read has to be.
    #[command(flatten)]
    pub(crate) newness: NewnessArgs,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Batches of which `--verify sampled` takes one: a server that alters a hundred is found two times out of three.
const SAMPLED_ONE_OF_DEFAULT: u32 = 100;

/// What `--verify` takes.
fn verify(text: &str) -> Result<Verify, String> {
    match text.split_once(':') {
        None if text == "off" => Ok(Verify::Off),
        None if text == "every" => Ok(Verify::Every),
        None if text == "sampled" => Ok(Verify::Sampled(SAMPLED_ONE_OF_DEFAULT)),
        Some(("sampled", number)) => match number.parse() {
            Ok(one_of) if (1..=SAMPLED_ONE_OF_MAX).contains(&one_of) => Ok(Verify::Sampled(one_of)),
            _ => Err(format!("one of 1 to {SAMPLED_ONE_OF_MAX} batches, such as sampled:20")),
        },
        _ => Err("expected off, sampled, sampled:N or every".to_owned()),
    }
}
