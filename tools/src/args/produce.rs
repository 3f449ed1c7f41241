//! Arguments of `pyralog produce`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use pyralog_client::Acks;
use pyralog_formats::quantity::{parse_duration, parse_size};
use pyralog_http::json_line::KeyPath;

use super::{ClientArgs, DurabilityArg};
use crate::limits::RATE_RECORDS_MAX;
use crate::produce::Charset;

/// The input format of `produce`, which determines how the input is split into records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum InputFormat {
    /// One record per line, unmodified and without the newline
    #[default]
    Lines,
    /// One JSON document per line, validated; blank lines are skipped
    Ndjson,
    /// The output of `consume --format json`: keeps keys, headers, tombstones and create times
    Json,
}

/// The compression codec for batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Compression {
    /// No compression
    #[default]
    None,
    /// LZ4: low CPU cost
    Lz4,
    /// Zstandard: smaller batches
    Zstd,
}

/// The replicas that must have a record before its append is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum AcksArg {
    /// Only the leader: the record is lost if a failover happens before it is replicated
    Leader,
    /// The log's write quorum: the record survives the loss of the leader
    #[default]
    Quorum,
    /// The write quorum and every other in-sync replica
    All,
}

pyralog_text::convert_variants! { AcksArg => Acks: Leader, Quorum, All }

/// Arguments of `produce`.
#[derive(Args, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each field is an independent flag")]
#[command(after_help = "\
Examples:
  pyralog produce access access.log access.log.1
  tail -F access.log | pyralog produce access
  pyralog produce orders --format ndjson --key-field customer.id < orders.ndjson
  pyralog consume old --format json | pyralog produce new --format json
  echo alice= | pyralog produce users --key-separator = --tombstones
  pyralog produce people people.tsv --key-separator '\\t' --header source=crm
  pyralog produce notes windows.txt --text --encoding windows-1252
  echo withdrawn | pyralog produce account-7 --if-end 42
  pyralog produce access access.log --rate 10000 --durability written")]
pub(crate) struct ProduceArgs {
    /// Name of the log
    pub(crate) log: String,
    /// Files to read, in order; no file or '-' means standard input
    pub(crate) files: Vec<PathBuf>,
    /// Input format, which determines how the input is split into records
    #[arg(long, short = 'f', value_name = "FORMAT", value_enum, default_value_t)]
    pub(crate) format: InputFormat,
    /// Take the key from this field of each JSON document, for example user.id; numbers are used exactly as written
    #[arg(long, value_name = "PATH", conflicts_with = "key_separator")]
    pub(crate) key_field: Option<KeyPath>,
    /// Take the record's time from this field of each JSON document: ISO 8601, or seconds to nanoseconds since 1970
    #[arg(long, value_name = "PATH")]
    pub(crate) time_field: Option<KeyPath>,
    /// Take the key from the start of each line, up to this separator; \t is a tab, and \x1f is the character with that
    /// hexadecimal code. Blank lines are skipped
    #[arg(long, value_name = "TEXT", value_parser = separator)]
    pub(crate) key_separator: Option<String>,
    /// If a line has nothing after the separator, write a tombstone instead of an empty value; a tombstone deletes the
    /// key
    #[arg(long, short = 'Z', requires = "key_separator")]
    pub(crate) tombstones: bool,
    /// Treat values as text: skip blank lines, and remove the carriage returns and byte order mark of a Windows file
    #[arg(long)]
    pub(crate) text: bool,
    /// Character encoding of the input, for example windows-1252; the text is stored as UTF-8. Byte order marks,
    /// gzip and Zstandard are detected automatically; 'none' leaves all bytes unchanged
    #[arg(long, value_name = "NAME")]
    pub(crate) encoding: Option<Charset>,
    /// Add this header to every record (repeatable); without '=' the header has no value
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, Option<String>)>,
    /// Append to this partition [default: chosen by key, or per batch for records without a key]
    #[arg(long, short = 'p', value_name = "N")]
    pub(crate) partition: Option<u32>,
    /// Append the whole input atomically, and only if the partition ends at this offset; otherwise exit with code 6.
    /// Requires a synced log, and at most 8 MiB of input
    #[arg(long, value_name = "OFFSET", conflicts_with_all = ["rate", "durability", "token", "batch_bytes", "linger"])]
    pub(crate) if_end: Option<u64>,
    /// Append only while the lease of the enclosing `pyralog lease run` is held; otherwise exit with code 76
    #[arg(long, conflicts_with = "if_end")]
    pub(crate) fenced: bool,
    /// Send at most this many records per second
    #[arg(
        long,
        value_name = "RECORDS",
        value_parser = clap::value_parser!(u64).range(1..=RATE_RECORDS_MAX)
    )]
    pub(crate) rate: Option<u64>,
    /// Durability level at which an append is acknowledged [default: the log's durability]
    #[arg(long, short = 'd', value_name = "LEVEL", value_enum)]
    pub(crate) durability: Option<DurabilityArg>,
    /// Replicas that must have a record before its append is acknowledged
    #[arg(long, value_name = "REPLICAS", value_enum, default_value_t)]
    pub(crate) acks: AcksArg,
    /// Print a session token instead of a summary; pass it to `consume --after` or `log get --after` to read these
    /// writes
    #[arg(long)]
    pub(crate) token: bool,
    /// Bytes to buffer per partition before a batch is sent
    #[arg(long, value_name = "SIZE", default_value = "1MiB", value_parser = parse_size)]
    pub(crate) batch_bytes: u64,
    /// Maximum time that a record waits for its batch to fill
    #[arg(long, value_name = "DURATION", default_value = "5ms", value_parser = parse_duration)]
    pub(crate) linger: Duration,
    /// Maximum time to retry the delivery of a record, for example while the server restarts [default: --timeout if
    /// given, else 60s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) delivery_timeout: Option<Duration>,
    /// Compression codec for batches
    #[arg(long, short = 'z', value_name = "CODEC", value_enum, default_value_t)]
    pub(crate) compression: Compression,
    /// Do not print progress or a summary; errors are still printed
    #[arg(long, short = 'q')]
    pub(crate) quiet: bool,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Parses a key separator and expands `\t` and `\xNN`, because shells pass these escapes through unchanged.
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

/// Parses a header of the form `NAME=VALUE` or `NAME`, in the style of `curl` and `kcat`.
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
