//! Arguments of `pyralog kv`.

use std::ffi::OsString;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Subcommand};
use pyralog_client::Eviction;

use super::life::millis_or_none;
use super::log::millis;
use super::{ClientArgs, DurabilityArg};
use crate::quantity::parse_size;

/// What to do with key-value spaces.
#[derive(Debug, Subcommand)]
pub(crate) enum KvCommand {
    /// Create a space
    Create(KvCreateArgs),
    /// Change the memory, eviction, time to live or database of a space
    #[command(after_help = "\
Examples:
  pyralog kv alter default --memory 8GiB --evict lfu
  pyralog kv alter sessions --ttl none")]
    Alter(KvAlterArgs),
    /// List the spaces
    #[command(after_help = "Examples:\n  pyralog kv list\n  pyralog kv list --json")]
    List(ClientArgs),
    /// Print the value of a key
    #[command(after_help = "\
Examples:
  pyralog kv get sessions 7f3a
  pyralog kv get sessions 7f3a --json | jq .version

Prints the value and a newline, byte for byte. Ends with exit code 5 if the key is not there.")]
    Get(KvKeyArgs),
    /// Give a key a value
    Put(KvPutArgs),
    /// Delete a key
    #[command(after_help = "\
Examples:
  pyralog kv del sessions 7f3a

Ends with exit code 5 if the key is not there. `log delete` deletes a whole space.")]
    Del(KvKeyArgs),
    /// Print the keys, in no order
    #[command(after_help = "Examples:\n  pyralog kv scan sessions --prefix user:")]
    Scan(KvPrefixArgs),
    /// Show keys, memory, hits and evictions
    #[command(after_help = "Examples:\n  pyralog kv stats sessions")]
    Stats(KvSpaceArgs),
    /// Print the keys that are set or go, until Ctrl-C
    #[command(after_help = "Examples:\n  pyralog kv watch sessions --prefix user:")]
    Watch(KvPrefixArgs),
}

/// A space, and where it is.
#[derive(Args, Debug)]
pub(crate) struct KvSpaceArgs {
    /// Name of the space
    #[arg(value_name = "SPACE")]
    pub(crate) name: String,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `kv alter`.
#[derive(Args, Debug)]
pub(crate) struct KvAlterArgs {
    /// Most memory of its keys, overhead included [of a new space: 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub(crate) memory: Option<u64>,
    /// Which keys go when it is full: none, the least recent, the least frequent, or those that expire first [of a new space: refuse]
    #[arg(long, value_name = "HOW", value_parser = PossibleValuesParser::new(Eviction::ALL.map(Eviction::word)).map(eviction))]
    pub(crate) evict: Option<Eviction>,
    /// Time to live of keys that are written without one, or `none`
    #[arg(long, value_name = "DURATION", value_parser = millis_or_none)]
    pub(crate) ttl: Option<u64>,
    /// The number by which clients of Redis select it; they begin in 0
    #[arg(long, value_name = "N")]
    pub(crate) database: Option<u16>,
    /// Which space.
    #[command(flatten)]
    pub(crate) space: KvSpaceArgs,
}

fn eviction(word: String) -> Eviction {
    Eviction::ALL.into_iter().find(move |evict| evict.word() == word).unwrap_or_default()
}

/// Arguments of `kv create`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog kv create cache --memory 4GiB --evict lru --ttl 30m
  pyralog kv create sessions --durability synced --database 0
  pyralog kv create jobs --durability written --partitions 1 --database 1

A space is a log of the same name: `log delete` deletes it, and grants name it as log:NAME.")]
pub(crate) struct KvCreateArgs {
    /// When a change is acknowledged; with `memory` the space is empty after a restart
    #[arg(long, short = 'd', value_name = "LEVEL", value_enum, default_value = "memory")]
    pub(crate) durability: DurabilityArg,
    /// Partitions, fixed for good; keys of a transaction or script must be in one [default: one for each core]
    #[arg(long, short = 'p', value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) partitions: Option<u32>,
    /// Encrypt its log at rest, under this master key of the server
    #[arg(long, value_name = "KEY")]
    pub(crate) encrypt: Option<String>,
    /// What can be changed later.
    #[command(flatten)]
    pub(crate) rest: KvAlterArgs,
}

/// Arguments of `kv get` and `kv del`.
#[derive(Args, Debug)]
pub(crate) struct KvKeyArgs {
    /// Which space.
    #[command(flatten)]
    pub(crate) space: KvSpaceArgs,
    /// The key
    pub(crate) key: OsString,
}

/// Arguments of `kv put`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog kv put sessions 7f3a alice --ttl 30m
  pyralog kv put pages index < index.html
  pyralog kv put locks nightly mine --if-version 0")]
pub(crate) struct KvPutArgs {
    /// Which key.
    #[command(flatten)]
    pub(crate) at: KvKeyArgs,
    /// The value [default: standard input, byte for byte]
    pub(crate) value: Option<OsString>,
    /// Time to live [default: that of the space]
    #[arg(long, value_name = "DURATION", value_parser = millis)]
    pub(crate) ttl: Option<u64>,
    /// Only if the key has this version, as `kv get --json` shows it; 0 if it must not be there
    #[arg(long, value_name = "N")]
    pub(crate) if_version: Option<u64>,
}

/// Arguments of `kv scan` and `kv watch`.
#[derive(Args, Debug)]
pub(crate) struct KvPrefixArgs {
    /// Only keys that begin with this
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(crate) prefix: OsString,
    /// Which space.
    #[command(flatten)]
    pub(crate) space: KvSpaceArgs,
}
