//! Arguments of `pyralog kv`.

use std::ffi::OsString;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Subcommand};
use pyralog_client::Eviction;
use pyralog_formats::quantity::parse_size;

use super::lifecycle::millis_or_none;
use super::log::millis;
use super::{ClientArgs, DurabilityArg};

/// Subcommands of `kv`.
#[derive(Debug, Subcommand)]
pub(crate) enum KvCommand {
    /// Create a key-value space
    Create(KvCreateArgs),
    /// Change the memory limit, eviction policy, time to live or Redis database number of a space
    #[command(after_help = "\
Examples:
  pyralog kv alter default --memory 8GiB --evict lfu
  pyralog kv alter sessions --ttl none")]
    Alter(KvAlterArgs),
    /// List the key-value spaces
    #[command(after_help = "Examples:\n  pyralog kv list\n  pyralog kv list --json")]
    List(ClientArgs),
    /// Print the value of a key
    #[command(after_help = "\
Examples:
  pyralog kv get sessions 7f3a
  pyralog kv get sessions 7f3a --json | jq .version

Prints the unmodified value and a newline. Exits with code 5 if the key does not exist.")]
    Get(KvKeyArgs),
    /// Set the value of a key
    Put(KvPutArgs),
    /// Delete a key
    #[command(after_help = "\
Examples:
  pyralog kv del sessions 7f3a

Exits with code 5 if the key does not exist. To delete a whole space, use `log delete`.")]
    Del(KvKeyArgs),
    /// Print the keys, in no particular order
    #[command(after_help = "Examples:\n  pyralog kv scan sessions --prefix user:")]
    Scan(KvPrefixArgs),
    /// Show the key count, memory usage, hits and evictions
    #[command(after_help = "Examples:\n  pyralog kv stats sessions")]
    Stats(KvSpaceArgs),
    /// Print keys as they are set or removed, until Ctrl-C
    #[command(after_help = "Examples:\n  pyralog kv watch sessions --prefix user:")]
    Watch(KvPrefixArgs),
}

/// The name of a key-value space and the options for connecting to its server.
#[derive(Args, Debug)]
pub(crate) struct KvSpaceArgs {
    /// Name of the key-value space
    #[arg(value_name = "SPACE")]
    pub(crate) name: String,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `kv alter`.
#[derive(Args, Debug)]
pub(crate) struct KvAlterArgs {
    /// Memory limit of the space, including overhead [default for a new space: 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub(crate) memory: Option<u64>,
    /// Eviction policy for a full space: refuse (evict nothing), lru (least recently used), lfu (least frequently used)
    /// or ttl (earliest expiry) [default for a new space: refuse]
    #[arg(long, value_name = "HOW", value_parser = PossibleValuesParser::new(Eviction::ALL.map(Eviction::word)).map(eviction))]
    pub(crate) evict: Option<Eviction>,
    /// Default time to live for keys that are written without one, or `none`
    #[arg(long, value_name = "DURATION", value_parser = millis_or_none)]
    pub(crate) ttl: Option<u64>,
    /// Database number with which Redis clients select the space; clients start in database 0
    #[arg(long, value_name = "N")]
    pub(crate) database: Option<u16>,
    /// The key-value space.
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
  pyralog kv create sessions --database 0
  pyralog kv create carts --memory 1GiB --evict lru --replicas 3
  pyralog kv create jobs --durability written --partitions 8 --database 1

A space is a log of the same name: `log delete` deletes it, and grants refer to it as log:NAME.")]
pub(crate) struct KvCreateArgs {
    /// Durability level at which a change is acknowledged; with `memory` the space is empty after a restart
    /// of all its replicas [default: synced, or memory for a cache: a space that evicts keys]
    #[arg(long, short = 'd', value_name = "LEVEL", value_enum)]
    pub(crate) durability: Option<DurabilityArg>,
    /// Number of partitions, which cannot be changed later; all keys of a transaction or script must be in one
    /// partition [default: 1, or one per core with redis.core_ports]
    #[arg(long, short = 'p', value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) partitions: Option<u32>,
    /// Number of nodes that keep each partition, so that the keys survive a failover [default: 1 with `memory`
    /// durability, otherwise up to 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) replicas: Option<u32>,
    /// Encrypt the space's log at rest with this master key of the server
    #[arg(long, value_name = "KEY")]
    pub(crate) encrypt: Option<String>,
    /// The settings that `kv alter` can change later.
    #[command(flatten)]
    pub(crate) rest: KvAlterArgs,
}

/// Arguments of `kv get` and `kv del`.
#[derive(Args, Debug)]
pub(crate) struct KvKeyArgs {
    /// The key-value space.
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
    /// The key-value space and the key.
    #[command(flatten)]
    pub(crate) at: KvKeyArgs,
    /// The value [default: standard input, unmodified]
    pub(crate) value: Option<OsString>,
    /// Time to live [default: the space's time to live]
    #[arg(long, value_name = "DURATION", value_parser = millis)]
    pub(crate) ttl: Option<u64>,
    /// Write only if the key has this version, as shown by `kv get --json`; 0 means that the key must not exist
    #[arg(long, value_name = "N")]
    pub(crate) if_version: Option<u64>,
}

/// Arguments of `kv scan` and `kv watch`.
#[derive(Args, Debug)]
pub(crate) struct KvPrefixArgs {
    /// Include only keys with this prefix
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(crate) prefix: OsString,
    /// The key-value space.
    #[command(flatten)]
    pub(crate) space: KvSpaceArgs,
}
