//! Arguments of `pyralog lease`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use pyralog_formats::quantity::parse_duration;

use super::ClientArgs;

/// Subcommands of `lease`.
#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Run a command while holding a lease
    Run(LeaseRunArgs),
    /// List the leases that have a holder
    List(LeaseListArgs),
    /// Take a lease away from its holder
    Break(LeaseBreakArgs),
    /// Supervise the command of `lease run` (internal)
    #[command(hide = true)]
    Supervise(LeaseSuperviseArgs),
}

/// Arguments of `lease run`.
#[derive(Args, Debug)]
#[command(after_help = "\
Waits for the lease, runs the command with PYRALOG_LEASE and PYRALOG_FENCE in its environment, and releases the lease \
when the command has exited. If the lease is lost, the command and its children get SIGTERM, and SIGKILL after an \
eighth of the TTL. See docs/clients/leases.md for the manual.

The exit code is that of the command, 75 if the lease was not acquired in time, or 76 if it was lost.

Examples:
  pyralog lease run nightly-report -- ./report.sh
  pyralog lease run nightly-report --no-wait -- ./report.sh
  pyralog lease run migration --wait 5m --ttl 1m -- ./migrate --all")]
pub(crate) struct LeaseRunArgs {
    /// Name of the lease
    pub(crate) name: String,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
    /// Time without a renewal after which the lease expires, from 1s to 10m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "15s")]
    pub(crate) ttl: Duration,
    /// Wait at most this long for the lease [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) wait: Option<Duration>,
    /// Do not wait if the lease has a holder
    #[arg(long, short = 'n', conflicts_with = "wait")]
    pub(crate) no_wait: bool,
    /// Description of the holder in listings [default: HOST:PID]
    #[arg(long, value_name = "TEXT")]
    pub(crate) owner: Option<String>,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `lease list`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog lease list
  pyralog lease list nightly- --json")]
pub(crate) struct LeaseListArgs {
    /// List only the leases whose names start with this text
    pub(crate) prefix: Option<String>,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `lease break`.
#[derive(Args, Debug)]
#[command(after_help = "\
The holder's fence becomes stale at once, and its next renewal fails. The next client gets the lease when the holder \
has stopped, or after the TTL at the latest.

Examples:
  pyralog lease break nightly-report")]
pub(crate) struct LeaseBreakArgs {
    /// Name of the lease
    pub(crate) name: String,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `lease supervise`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog lease supervise 3 1875ms -- ./report.sh")]
pub(crate) struct LeaseSuperviseArgs {
    /// File descriptor of the pipe that reports the remaining time of the lease
    pub(crate) pipe: u32,
    /// Time between SIGTERM and SIGKILL
    #[arg(value_parser = parse_duration)]
    pub(crate) grace: Duration,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}
