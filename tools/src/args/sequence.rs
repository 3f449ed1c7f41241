//! Arguments of `pyralog id` and `pyralog obelisk`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use pyralog_client::{CounterMode, ScarabId};
use pyralog_formats::quantity::parse_duration;

use super::ClientArgs;
use crate::limits::{COUNTER_VALUE_MAX, IDS_MAX, NUMBERS_MAX};

/// Subcommands of `id`.
#[derive(Debug, Subcommand)]
pub(crate) enum IdCommand {
    /// Issue unique ids
    Next(IdNextArgs),
    /// Decode ids into time, slot and sequence, without a server
    Decode(IdDecodeArgs),
}

/// The output format of an id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum IdFormat {
    /// 13 characters that sort in the same order as the numbers
    #[default]
    Text,
    /// A 64-bit decimal number
    Number,
}

/// Arguments of `id next`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog id next
  pyralog id next -n 1000 --format number
  pyralog id next --server ids-a:7400,ids-b:7400   tries the other server if one is slow or down

Ids increase only within a slot; they are not ordered across nodes. If a response is lost, its ids are skipped.")]
pub(crate) struct IdNextArgs {
    /// Number of values to issue, printed one per line
    #[arg(
        long,
        short = 'n',
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(IDS_MAX))
    )]
    pub(crate) count: u32,
    /// Output format of the ids
    #[arg(long, short = 'f', value_name = "FORMAT", value_enum, default_value_t)]
    pub(crate) format: IdFormat,
    /// Options for connecting to the servers.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `id decode`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog id decode 0DV3QY9J80G00
  pyralog id decode 499979331575808001 --json

An id of 13 characters is parsed as the text form; any other id is parsed as a number.")]
pub(crate) struct IdDecodeArgs {
    /// Ids to decode, in text or numeric form
    #[arg(required = true, value_name = "ID")]
    pub(crate) ids: Vec<ScarabId>,
}

/// Subcommands of `obelisk`.
#[derive(Debug, Subcommand)]
pub(crate) enum ObeliskCommand {
    /// Create a counter; its first number is 1
    Create(CounterCreateArgs),
    /// List counters
    List(CounterListArgs),
    /// Print the last issued number without issuing a new one
    Get(CounterGetArgs),
    /// Issue unique numbers from a counter
    Next(CounterNextArgs),
    /// Show the state of a counter or of the node's id generator
    Stat(CounterStatArgs),
    /// Make a counter continue above a value, for example after restoring a backup
    Raise(CounterRaiseArgs),
}

/// The durability mode of a counter, which determines what is persisted before a number is issued.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum CounterModeArg {
    /// Issue from a durable reservation: numbers never repeat, and a crash skips at most one block
    #[default]
    Reserve,
    /// Sync for each request: numbers never repeat, and are skipped only if a response is lost
    Always,
    /// Like `always`, but with one sync for all waiting requests
    Group,
    /// Sync in the background: a crash REPEATS numbers
    UnsafeInterval,
    /// Keep the counter in memory: it resets at every server start
    Memory,
}

pyralog_text::convert_variants! {
    CounterModeArg => CounterMode: Reserve, Always, Group, UnsafeInterval, Memory
}

/// Arguments of `obelisk create`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog obelisk create orders
  pyralog obelisk create invoices --mode always
  pyralog obelisk create visits --mode reserve --block 1000000

A counter is stored on the server where it was created. Its mode, block and interval cannot be
changed. Creating a counter that already exists with the same configuration has no effect.")]
pub(crate) struct CounterCreateArgs {
    /// Name of the counter: letters, digits, '.', '_' and '-'
    pub(crate) name: String,
    /// Durability mode of the counter
    #[arg(long, short = 'm', value_name = "MODE", value_enum, default_value_t)]
    pub(crate) mode: CounterModeArg,
    /// Count of numbers in each reservation, with --mode reserve [default: 65536]
    #[arg(long, value_name = "N")]
    pub(crate) block: Option<u64>,
    /// Time between syncs, with --mode unsafe-interval [default: 100ms]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) interval: Option<Duration>,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `obelisk list`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog obelisk list
  pyralog obelisk list shop. --json")]
pub(crate) struct CounterListArgs {
    /// List only counters whose name starts with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `obelisk get`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog obelisk get orders
  pyralog obelisk get orders --json

Prints 0 if no number has been issued. After a restart, prints the highest number that may have been issued.")]
pub(crate) struct CounterGetArgs {
    /// Name of the counter
    pub(crate) name: String,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `obelisk next`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog obelisk next orders
  pyralog obelisk next orders -n 100 --json

If a response is lost, its numbers are skipped; a retry returns different numbers.")]
pub(crate) struct CounterNextArgs {
    /// Name of the counter
    pub(crate) name: String,
    /// Number of values to issue, printed one per line
    #[arg(
        long,
        short = 'n',
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(NUMBERS_MAX))
    )]
    pub(crate) count: u32,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `obelisk stat`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog obelisk stat orders
  pyralog obelisk stat --http 10.0.0.7:7480
  pyralog obelisk stat --data-dir /mnt/disk-of-the-dead-node --json

Without a name, shows the state of the node's id generator. --data-dir reads the high-water mark of
ids from disk, even if no server is running. Set ids.not_before to this mark on the server that
takes over the node's slots.")]
pub(crate) struct CounterStatArgs {
    /// Name of the counter; omit it to show the node's id generator
    #[arg(conflicts_with_all = ["http", "data_dir"])]
    pub(crate) name: Option<String>,
    /// HTTP address of the running server whose id generator to show [default: setting http.listen]
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "data_dir")]
    pub(crate) http: Option<String>,
    /// Read the high-water mark of ids from this data directory instead of contacting a server
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `obelisk raise`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog obelisk raise orders 200000   the next number is 200001

Pass a value at least as high as any issued number. A counter that is already higher is unchanged.")]
pub(crate) struct CounterRaiseArgs {
    /// Name of the counter
    pub(crate) name: String,
    /// The counter will issue only numbers greater than this value
    #[arg(value_parser = clap::value_parser!(u64).range(..=COUNTER_VALUE_MAX))]
    pub(crate) value: u64,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}
