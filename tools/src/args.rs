//! Definitions and help texts of all commands and flags.
//!
//! A flag that corresponds to a setting is kept as a string in this module, and `settings` parses it. As a result,
//! `--shards x` and `server.shards = "x"` in a file produce the same error message.

#![expect(clippy::doc_markdown, reason = "doc comments here are help texts for a terminal")]

mod account;
mod backup;
mod cluster;
mod consume;
mod group;
mod kv;
mod lease;
mod lifecycle;
mod log;
mod migrate;
mod model;
mod operate;
mod produce;
mod proof;
mod search;
mod sequence;
mod sql;
mod tls;
mod txn;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::styling::{AnsiColor, Styles};
use clap::{Args, FromArgMatches as _, Parser, Subcommand, ValueEnum};
use pyralog_perf::BenchArgs;

pub(crate) use account::{
    AccountRemoveArgs, GrantArgs, LimitArgs, LoginArgs, NewPassword, OwnAccountArgs, RecoverArgs,
    RoleCommand, TokenAddArgs, TokenCommand, UserAddArgs, UserCommand,
};
pub(crate) use backup::{BackupArgs, BackupCommand, InspectArgs, RestoreArgs};
pub(crate) use cluster::{
    ClusterCommand, ClusterInitArgs, ClusterJoinArgs, ClusterNodeArgs, ClusterRebalanceArgs,
    ClusterRemoveArgs, ClusterStatusArgs, ClusterTokenArgs, MoveLimitArgs, PartitionCommand,
    PartitionListArgs, PartitionMoveArgs, PartitionTransferArgs,
};
pub(crate) use consume::{ConsumeArgs, OutputFormat, ReadConsistencyArgs};
pub(crate) use group::{GroupCommand, GroupListArgs, GroupNameArgs, GroupResetArgs};
pub(crate) use kv::{
    KvAlterArgs, KvCommand, KvCreateArgs, KvKeyArgs, KvPrefixArgs, KvPutArgs, KvSpaceArgs,
};
pub(crate) use lease::{
    LeaseBreakArgs, LeaseCommand, LeaseListArgs, LeaseRunArgs, LeaseSuperviseArgs,
};
pub(crate) use log::{
    AlterArgs, CreateArgs, DeleteArgs, GetArgs, ListArgs, LogCommand, LogCompression, ReplicaArgs,
    ScrubArgs, Switch, TruncateArgs,
};
pub(crate) use migrate::{MigrateCommand, MigrateKafkaArgs, MigrateRedisArgs, SourceArgs};
pub(crate) use model::{ModelCommand, ModelFolderArgs, ModelImportArgs, ModelListArgs};
pub(crate) use operate::{
    CompletionsArgs, ConfigCommand, DoctorArgs, QuickstartArgs, ServeArgs, ValidateArgs,
};
pub(crate) use produce::{Compression, InputFormat, ProduceArgs};
pub(crate) use proof::{AuditArgs, KeyArgs, NotarizeArgs, SubmitArgs, VerifyArgs};
pub(crate) use search::SearchArgs;
pub(crate) use sequence::{
    CounterCreateArgs, CounterListArgs, CounterModeArg, CounterNextArgs, CounterRaiseArgs,
    CounterStatArgs, IdCommand, IdDecodeArgs, IdFormat, IdNextArgs, ObeliskCommand,
};
pub(crate) use sql::{BatutaArgs, ExampleArgs, NetworkArgs, SqlArgs};
pub(crate) use tls::{TlsCommand, TlsInitArgs, TlsIssueArgs};
pub(crate) use txn::{TxnAbortArgs, TxnCommand, TxnListArgs};

const EXIT_CODES: &str = "\
Exit codes:
  0    success
  1    the command failed
  2    invalid usage or settings; nothing was attempted
  3    no server responded
  4    verification failed: the data read differs from the data written
  5    the key does not exist (log get, kv get, kv del)
  6    the partition does not end at the expected offset (produce --if-end)
  75   another client holds the lease (lease run)
  76   the lease was lost (lease run, produce --fenced)
  130  stopped by Ctrl-C";

const FIRST_STEPS: &str = "\
First steps:
  pyralog quickstart                      run a demo: ingest, read back, restart, verify
  pyralog serve                           start a server on 127.0.0.1:7400
  pyralog log create access               create a log
  pyralog produce access access.log       append a file, one record per line
  pyralog consume access --from earliest  read it back";

const STYLES: Styles = Styles::styled()
    .header(AnsiColor::Green.on_default().bold())
    .usage(AnsiColor::Green.on_default().bold())
    .literal(AnsiColor::Cyan.on_default().bold())
    .placeholder(AnsiColor::Cyan.on_default());

/// A distributed log database: one executor per core, durable by default.
#[derive(Debug, Parser)]
#[command(
    name = "pyralog",
    version,
    styles = STYLES,
    max_term_width = 100,
    after_help = FIRST_STEPS,
    after_long_help = format!("{FIRST_STEPS}\n\n{EXIT_CODES}"),
    propagate_version = true,
    disable_help_subcommand = true,
    arg_required_else_help = true
)]
pub(crate) struct Cli {
    /// The command to run.
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Flags that every command accepts.
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
}

impl Cli {
    /// Parses the arguments of this process, or exits with a message.
    pub(crate) fn from_arguments() -> Self {
        Self::of_batuta(std::env::args_os()).unwrap_or_else(Self::parse)
    }

    /// Parses a valid `batuta` command. Building the parser of all commands would take longer than a short program runs.
    fn of_batuta(arguments: impl IntoIterator<Item = OsString>) -> Option<Self> {
        let batuta = BatutaArgs::augment_args(clap::Command::new("batuta"));
        let parser = clap::Command::new("pyralog").version("").propagate_version(true);
        let parser = GlobalArgs::augment_args(parser).subcommand(batuta);
        Self::from_arg_matches(&parser.try_get_matches_from(arguments).ok()?).ok()
    }
}

/// Flags that every command accepts.
#[derive(Args, Clone, Debug)]
pub(crate) struct GlobalArgs {
    /// Settings file (TOML); see `pyralog config print-default`
    #[arg(long, global = true, value_name = "FILE", help_heading = "Global options")]
    pub(crate) config: Option<PathBuf>,
    /// Override one setting, for example --set logs.segment_bytes=64MiB (repeatable)
    #[arg(long, global = true, value_name = "SECTION.KEY=VALUE", help_heading = "Global options")]
    pub(crate) set: Vec<String>,
    /// Print machine-readable JSON instead of text
    #[arg(long, global = true, help_heading = "Global options")]
    pub(crate) json: bool,
    /// When to use colours; `auto` respects NO_COLOR and whether the output is a terminal
    #[arg(
        long,
        global = true,
        value_name = "WHEN",
        value_enum,
        default_value_t,
        hide_possible_values = false,
        help_heading = "Global options"
    )]
    pub(crate) color: ColorWhen,
}

/// When to use colours.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum ColorWhen {
    /// Only on a terminal, unless `NO_COLOR` is set.
    #[default]
    Auto,
    /// Always, even if the output is piped.
    Always,
    /// Never.
    Never,
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a server
    Serve(ServeArgs),
    /// Create, list, describe, alter and delete logs, and look up keys
    #[command(subcommand)]
    Log(LogCommand),
    /// Append records from standard input or files
    Produce(ProduceArgs),
    /// Read records to standard output
    Consume(ConsumeArgs),
    /// Query logs and files with SQL
    Sql(SqlArgs),
    /// Run programs in Batuta, a Lisp with immutable data
    Batuta(BatutaArgs),
    /// Find the records of a log that contain words
    Search(SearchArgs),
    /// Create an example database with generated data
    Example(ExampleArgs),
    /// Import, version, promote and export machine-learning models
    #[command(subcommand)]
    Model(ModelCommand),
    /// Manage key-value spaces: caches and tables that Redis clients can also use
    #[command(subcommand)]
    Kv(KvCommand),
    /// Manage consumer groups and their committed offsets
    #[command(subcommand)]
    Group(GroupCommand),
    /// List and abort open transactions
    #[command(subcommand)]
    Txn(TxnCommand),
    /// Run a command under a distributed lock, and list and break such leases
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Add, list, limit and remove users, or recover access without a password
    #[command(subcommand)]
    User(UserCommand),
    /// Manage roles: sets of grants that users share
    #[command(subcommand)]
    Role(RoleCommand),
    /// Manage tokens: a user's additional passwords, which can expire
    #[command(subcommand)]
    Token(TokenCommand),
    /// Grant permissions to a user or role
    Grant(GrantArgs),
    /// Revoke permissions from a user or role
    Revoke(GrantArgs),
    /// Verify a password and save it for later commands
    Login(LoginArgs),
    /// Delete the saved password
    Logout(OwnAccountArgs),
    /// Show your account and its permissions
    Whoami(OwnAccountArgs),
    /// Migrate data from another system
    #[command(subcommand)]
    Migrate(MigrateCommand),
    /// Manage a cluster: initialize it, join nodes, show its status, drain nodes
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Connect clusters: mirrors, witnesses, a shared ledger, zero-knowledge proofs, tunnels
    Network(NetworkArgs),
    /// Show the leaders and replica lag of a log's partitions, or transfer leadership
    #[command(subcommand)]
    Partition(PartitionCommand),
    /// Issue and decode unique ids
    #[command(subcommand)]
    Id(IdCommand),
    /// Manage named durable counters
    #[command(subcommand)]
    Obelisk(ObeliskCommand),
    /// Manage TLS certificates for encrypted client connections
    #[command(subcommand)]
    Tls(TlsCommand),
    /// Show the public key that a server signs checkpoints with
    Key(KeyArgs),
    /// Record a file's cryptographic commitment in a log, and get a receipt
    Notarize(NotarizeArgs),
    /// Append a record to a public log, with a proof of work instead of an account
    Submit(SubmitArgs),
    /// Verify a receipt and its file, without a server
    Verify(VerifyArgs),
    /// Recompute a server's signed checkpoints and raise an alarm on any mismatch
    Audit(AuditArgs),
    /// Show the status of a running server
    Status(StatusArgs),
    /// Watch the rates, latencies and lag of all nodes, logs and groups
    Top(TopArgs),
    /// Back up the logs and counters of a running server
    Backup(BackupArgs),
    /// Create a data directory from a backup
    Restore(RestoreArgs),
    /// Inspect and repair segments, partitions and data directories on disk
    Inspect(InspectArgs),
    /// Run a demo in a temporary directory: ingest, read back, restart and verify
    Quickstart(QuickstartArgs),
    /// Measure the limits of this machine and the performance of the server
    Bench(BenchArgs),
    /// Check this machine and recommend changes
    Doctor(DoctorArgs),
    /// Print, show and validate settings
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Print a shell completion script
    Completions(CompletionsArgs),
}

impl Command {
    /// Returns whether the command makes only a few requests. All other commands stream records, follow a long
    /// operation, or prompt the user.
    pub(crate) const fn is_brief(&self) -> bool {
        match self {
            Self::Log(command) => !matches!(
                command,
                LogCommand::Truncate(_) | LogCommand::Scrub(_) | LogCommand::Delete(_)
            ),
            Self::Kv(KvCommand::Put(put)) => put.value.is_some(),
            Self::Kv(command) => !matches!(command, KvCommand::Scan(_) | KvCommand::Watch(_)),
            Self::Obelisk(ObeliskCommand::Next(next)) => next.count == 1,
            Self::User(command) => !matches!(
                command,
                UserCommand::Add(_) | UserCommand::Password(_) | UserCommand::Recover(_)
            ),
            Self::Partition(PartitionCommand::Recover(_)) => false,
            Self::Partition(PartitionCommand::Move(it)) => it.no_wait,
            Self::Partition(PartitionCommand::Transfer(it)) => it.to.is_none(),
            Self::Status(_)
            | Self::Cluster(ClusterCommand::Status(_) | ClusterCommand::Moves(_))
            | Self::Obelisk(_)
            | Self::Partition(_)
            | Self::Group(_)
            | Self::Txn(_)
            | Self::Lease(LeaseCommand::List(_) | LeaseCommand::Break(_))
            | Self::Role(_)
            | Self::Token(_)
            | Self::Grant(_)
            | Self::Revoke(_)
            | Self::Whoami(_) => true,
            _ => false,
        }
    }
}

/// Options for connecting to a server.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ClientArgs {
    /// Server address as host:port; multiple addresses are tried in order [default: setting client.servers]
    #[arg(long, short = 's', value_name = "HOST:PORT", value_delimiter = ',')]
    pub(crate) server: Vec<String>,
    /// Time limit for the whole command. If the command streams records or runs for a long time, the limit applies to
    /// each wait instead [default: client.timeout for each wait]
    #[arg(long, value_name = "DURATION")]
    pub(crate) timeout: Option<String>,
    /// Use TLS, and trust the certificate authority in this file [default: setting client.ca]
    #[arg(long, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
}

/// Arguments of `status`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog status
  pyralog status --server 10.0.0.7:7400 --json")]
pub(crate) struct StatusArgs {
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `top`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog top
  pyralog top --count 1 --json")]
pub(crate) struct TopArgs {
    /// Seconds between refreshes
    #[arg(short, long, value_name = "SECONDS", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) interval: u64,
    /// Stop after this many refreshes [default: run until Ctrl-C]
    #[arg(short = 'n', long, value_name = "N")]
    pub(crate) count: Option<u64>,
    /// Show at most this many logs, and as many groups
    #[arg(long, value_name = "N", default_value_t = 8)]
    pub(crate) rows: usize,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// The durability level, which determines when an append is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum DurabilityArg {
    /// Synced to stable storage: survives a power failure
    Synced,
    /// Written to the file: survives a process crash
    Written,
    /// Stored in the server's memory
    Memory,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_argument_tree_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_has_help_and_every_leaf_an_example() {
        fn visit(command: &clap::Command, path: &str) {
            assert!(command.get_about().is_some(), "{path} has no help");
            let mut leaf = true;
            for inner in command.get_subcommands() {
                leaf = false;
                visit(inner, &format!("{path} {}", inner.get_name()));
            }
            if leaf {
                let examples = command.get_after_help().map(ToString::to_string);
                let found = examples.is_some_and(|text| text.contains("Examples:\n  pyralog "));
                assert!(found, "{path} has no example");
            }
        }
        visit(&Cli::command(), "pyralog");
    }

    #[test]
    fn every_example_in_the_help_parses() {
        fn visit(command: &clap::Command, seen: &mut usize) {
            let text = command.get_after_help().map_or_default(ToString::to_string);
            for line in text.lines() {
                let Some(start) = line.find("pyralog ") else { continue };
                let words = example_words(&line[start..]);
                let parsed = Cli::try_parse_from(&words);
                assert!(parsed.is_ok(), "{line}: {}", parsed.unwrap_err());
                *seen += 1;
            }
            command.get_subcommands().for_each(|inner| visit(inner, seen));
        }
        let mut seen = 0;
        visit(&Cli::command(), &mut seen);
        assert!(seen > 20, "only {seen} examples were found");
    }

    /// Splits an example command into words. Stops at a pipe, at a redirection, or at two spaces, which introduce an
    /// explanation.
    fn example_words(line: &str) -> Vec<String> {
        let end = [" | ", " > ", " < ", "  ", " &&"]
            .iter()
            .filter_map(|stop| line.find(stop))
            .min()
            .unwrap_or(line.len());
        let mut words = Vec::new();
        for (index, piece) in line[..end].split('\'').enumerate() {
            if index % 2 == 1 {
                words.push(piece.to_owned());
            } else {
                words.extend(piece.split_whitespace().map(str::to_owned));
            }
        }
        words
    }

    #[test]
    fn the_parser_of_batuta_agrees_with_the_full_one() {
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        for line in ["pyralog batuta run -e 1 --json", "pyralog --config a batuta --json repl"] {
            let (short, full) =
                (Cli::of_batuta(words(line)).unwrap(), Cli::parse_from(words(line)));
            assert_eq!(format!("{short:?}"), format!("{full:?}"));
        }
        for line in ["pyralog", "pyralog batuta --help", "pyralog batuta -V", "pyralog sql 1"] {
            assert!(Cli::of_batuta(words(line)).is_none(), "{line}");
        }
    }
}
