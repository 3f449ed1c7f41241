//! Arguments of the data protection commands: `inspect`, `backup` and `restore`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ClientArgs;

/// Arguments of `inspect`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog inspect /var/lib/pyralog
  pyralog inspect /var/lib/pyralog --verify
  pyralog inspect /var/lib/pyralog/logs/1/0 --json
  pyralog inspect /var/lib/pyralog/logs/1/0/00000000000000000000.seg --batches
  pyralog inspect /var/lib/pyralog --repair

Without --repair, the command uses ordinary reads and writes nothing. It can run while a server is
running, and reports files that change while it reads them. Exits with code 1 if it finds corruption.")]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
pub(crate) struct InspectArgs {
    /// A segment file, the directory of a partition, or a whole data directory
    pub(crate) path: PathBuf,
    /// Read all data and verify every checksum
    #[arg(long)]
    pub(crate) verify: bool,
    /// Print a line for each batch; implies --verify
    #[arg(long)]
    pub(crate) batches: bool,
    /// Rebuild indexes and recovery checkpoints and quarantine corrupt data, like a recovery with a full scan; fails
    /// while a server is using the directory
    #[arg(long, conflicts_with = "batches")]
    pub(crate) repair: bool,
    /// Do not prompt for confirmation before a repair
    #[arg(long, requires = "repair")]
    pub(crate) yes: bool,
}

/// Arguments of `backup`.
#[derive(Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "\
Examples:
  pyralog backup /srv/backup/pyralog
  pyralog backup /srv/backup/pyralog --server 10.0.0.7:7400 --prune
  pyralog backup /srv/backup/orders --log orders --log payments
  pyralog backup verify /srv/backup/pyralog

A later backup into the same directory copies only new data, and an interrupted backup resumes where
it stopped. Complete files never change, so `cp -al DIR DIR.monday` takes a snapshot that costs only
hard links."
)]
pub(crate) struct BackupArgs {
    /// Optional subcommand
    #[command(subcommand)]
    pub(crate) command: Option<BackupCommand>,
    /// Directory of the backup; created if it does not exist
    #[arg(required = true)]
    pub(crate) dir: Option<PathBuf>,
    /// Back up only these logs (repeatable); other logs in the directory are unchanged
    #[arg(long, value_name = "NAME")]
    pub(crate) log: Vec<String>,
    /// Remove the files of records and logs that the server has since deleted
    #[arg(long)]
    pub(crate) prune: bool,
    /// Skip the accounts, because backing them up requires admin:server; accounts that are already in the backup
    /// directory are kept
    #[arg(long)]
    pub(crate) no_accounts: bool,
    /// Do not show progress
    #[arg(long, short = 'q')]
    pub(crate) quiet: bool,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Subcommands of `backup`.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Verify every byte of a backup, without a server
    #[command(after_help = "\
Examples:
  pyralog backup verify /srv/backup/pyralog
  pyralog backup verify /srv/backup/pyralog --json")]
    Verify {
        /// Directory of the backup
        dir: PathBuf,
    },
}

/// Arguments of `restore`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog restore /srv/backup/pyralog --data-dir /var/lib/pyralog

The data directory must be empty or not exist. Records keep their offsets, timestamps and ids, and
batches are restored byte for byte. The cluster gets a new id, so that clients do not mistake it for
the original cluster.")]
pub(crate) struct RestoreArgs {
    /// Directory of the backup
    pub(crate) dir: PathBuf,
    /// The data directory to create
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
}
