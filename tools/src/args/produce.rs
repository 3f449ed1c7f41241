//! Arguments of `pyralog produce`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use pyralog_client::Acks;
use pyralog_http::json_line::KeyPath;

use super::{ClientArgs, DurabilityArg};
use crate::limits::RATE_RECORDS_MAX;
use crate::produce::Charset;
use crate::quantity::{parse_duration, parse_size};

/// How the input of `produce` is cut into records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum InputFormat {
    /// One record per line, taken as it is, without the newline
    #[default]
    Lines,
    /// One JSON document per line, checked; blank lines are skipped
    Ndjson,
    /// The output of `consume --format json`: keeps keys, headers, tombstones and create times
    Json,
}

/// How batches are compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Compression {
    /// Not at all
    #[default]
    None,
    /// LZ4: cheap
    Lz4,
    /// Zstandard: smaller
    Zstd,
}

/// Which replicas have a record when its append is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum AcksArg {
    /// The leader alone: the record is lost if another node takes over too soon
    Leader,
    /// The write quorum of the log: the record survives the leader
    #[default]
    Quorum,
    /// The write quorum, and every other replica that keeps up
    All,
}

impl From<AcksArg> for Acks {
    fn from(acks: AcksArg) -> Self {
        match acks {
            AcksArg::Leader => Self::Leader,
            AcksArg::Quorum => Self::Quorum,
            AcksArg::All => Self::All,
        }
    }
}

/// Arguments of `produce`.
#[derive(Args, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of its own")]
#[command(after_help = "\
Examples:
  pyralog produce access access.log access.log.1
  tail -F access.log | pyralog produce access
  pyralog produce orders --format ndjson --key-field customer.id < orders.ndjson
  pyralog consume old --format json | pyralog produce new --format json
  echo alice= | pyralog produce users --key-separator = --tombstones
  pyralog produce people people.tsv --key-separator '\\t' --header source=crm
  pyralog produce notes windows.txt --text --encoding windows-1252
  pyralog produce access access.log --rate 10000 --durability written")]
pub(crate) struct ProduceArgs {
    /// Name of the log
    pub(crate) log: String,
    /// Files to read, one after the other; none or '-' is standard input
    pub(crate) files: Vec<PathBuf>,
    /// How the input is cut into records
    #[arg(long, short = 'f', value_name = "FORMAT", value_enum, default_value_t)]
    pub(crate) format: InputFormat,
    /// Take the key from this field of each JSON document, for example user.id; digits stay as they are written
    #[arg(long, value_name = "PATH", conflicts_with = "key_separator")]
    pub(crate) key_field: Option<KeyPath>,
    /// Take the key from the start of each line, up to this text; \t is a tab, \x1f the character with that number. Blank lines are
    /// skipped
    #[arg(long, value_name = "TEXT", value_parser = separator)]
    pub(crate) key_separator: Option<String>,
    /// A line with nothing after the separator deletes its key: the record has no value, instead of an empty one
    #[arg(long, short = 'Z', requires = "key_separator")]
    pub(crate) tombstones: bool,
    /// Values are text: store them without blank lines and without the carriage returns and byte order mark of a Windows file
    #[arg(long)]
    pub(crate) text: bool,
    /// What the input is written in, for example windows-1252; it is stored as text in UTF-8. UTF-16 and gzip or Zstandard data
    /// are recognised without it; 'none' takes every byte as it is
    #[arg(long, value_name = "NAME")]
    pub(crate) encoding: Option<Charset>,
    /// Give every record this header; can be repeated. Without '=' it has no value
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, Option<String>)>,
    /// Append to this partition instead of choosing by key, or by batch without a key
    #[arg(long, short = 'p', value_name = "N")]
    pub(crate) partition: Option<u32>,
    /// Send at most this many records per second
    #[arg(
        long,
        value_name = "RECORDS",
        value_parser = clap::value_parser!(u64).range(1..=RATE_RECORDS_MAX)
    )]
    pub(crate) rate: Option<u64>,
    /// When an append is acknowledged [default: what the log says]
    #[arg(long, short = 'd', value_name = "LEVEL", value_enum)]
    pub(crate) durability: Option<DurabilityArg>,
    /// Which replicas must have a record when its append is acknowledged
    #[arg(long, value_name = "REPLICAS", value_enum, default_value_t)]
    pub(crate) acks: AcksArg,
    /// Print a token of what was written instead of a summary: `consume --after` and `log get --after` see at least that
    #[arg(long)]
    pub(crate) token: bool,
    /// Bytes gathered for a partition before they are sent
    #[arg(long, value_name = "SIZE", default_value = "1MiB", value_parser = parse_size)]
    pub(crate) batch_bytes: u64,
    /// How long a record may wait for others to fill a batch
    #[arg(long, value_name = "DURATION", default_value = "5ms", value_parser = parse_duration)]
    pub(crate) linger: Duration,
    /// How long to keep trying to deliver a record, for example while the server restarts [default: --timeout if given, else 60s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) delivery_timeout: Option<Duration>,
    /// How batches are compressed
    #[arg(long, short = 'z', value_name = "CODEC", value_enum, default_value_t)]
    pub(crate) compression: Compression,
    /// No progress and no summary; errors are still printed
    #[arg(long, short = 'q')]
    pub(crate) quiet: bool,
    /// Where to find a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// A separator as people type it: shells hand `\t` over as two characters.
fn separator(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("expected at least one character".to_owned());
    }
    let (mut separator, mut rest) = (String::new(), text);
    while let Some(at) = rest.find('\\') {
        separator.push_str(&rest[..at]);
        let escape = &rest[at + 1..];
        let number = escape.strip_prefix('x').and_then(|digits| digits.get(..2));
        let number = number.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        let (character, length) = match number {
            Some(number) if number.is_ascii() => (char::from(number), 3),
            _ if escape.starts_with('t') => ('\t', 1),
            _ => ('\\', 0),
        };
        separator.push(character);
        rest = &escape[length..];
    }
    Ok(separator + rest)
}

/// A header as `curl` and `kcat` take it.
fn header(text: &str) -> Result<(String, Option<String>), String> {
    let (name, value) = match text.split_once('=') {
        Some((name, value)) => (name, Some(value.to_owned())),
        None => (text, None),
    };
    if name.is_empty() {
        return Err("expected a name before '='".to_owned());
    }
    Ok((name.to_owned(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_separator_may_be_typed_as_an_escape() {
        for (text, expected) in [
            ("=", "="),
            (r"\t", "\t"),
            (r"\x1f", "\u{1f}"),
            (r"a\tb\x3D", "a\tb="),
            (r"\", r"\"),
            (r"\|\xé\xff", r"\|\xé\xff"),
        ] {
            assert_eq!(separator(text).unwrap(), expected);
        }
        assert!(separator("").is_err());
    }
}
