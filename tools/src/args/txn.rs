//! Arguments of `pyralog txn`.

use clap::{Args, Subcommand};

use super::ClientArgs;

/// Subcommands of `txn`.
#[derive(Debug, Subcommand)]
pub(crate) enum TxnCommand {
    /// List the open transactions, which block readers
    List(TxnListArgs),
    /// Abort a transaction and fence its producer
    Abort(TxnAbortArgs),
}

/// Arguments of `txn list`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog txn list
  pyralog txn list --all --json")]
pub(crate) struct TxnListArgs {
    /// Include producers without an open transaction
    #[arg(long)]
    pub(crate) all: bool,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `txn abort`.
#[derive(Args, Debug)]
#[command(after_help = "\
A transaction is aborted automatically when it exceeds the timeout set by its producer. Its records are never read.

Examples:
  pyralog txn abort payments-1")]
pub(crate) struct TxnAbortArgs {
    /// The transactional id of the producer
    pub(crate) id: String,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}
