//! Mirrors: read-only copies of another cluster's logs, with the same offsets and consumer groups.
//!
//! The *home* of a log is the cluster that accepts its writes. The *source* of a mirror is the cluster that it copies
//! from, which is the home or another mirror. All state is in the clusters, and every step can be repeated, so any
//! process may be killed at any time. `state` makes the decisions. The manual page is `docs/network/mirrors.md`.

#![forbid(unsafe_code)]

mod comparison;
mod copier;
mod deletions;
mod follow;
mod groups;
mod metrics;
mod nodes;
mod placement;
mod progress;
mod promote;
mod proofs;
mod rejoin;
mod schemas;
mod selection;
mod setup;
mod site;
mod source;
mod state;
mod status;

use pyralog_network_program::Failure;

/// Copy logs from another cluster, and take over when that cluster fails
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Copy logs and their consumer groups from another cluster, until stopped
    Follow(follow::FollowArgs),
    /// Show the role, generation and lag of the mirrored logs of this cluster
    Status(status::StatusArgs),
    /// Make this cluster the home of mirrored logs, so that they accept writes here
    Promote(promote::PromoteArgs),
    /// Turn logs of this cluster into mirrors, and keep their diverged records in separate logs
    Rejoin(rejoin::RejoinArgs),
}

/// Runs a command.
///
/// # Errors
/// Returns the failure to print. The command can then be repeated.
pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Follow(arguments) => Box::pin(follow::run(arguments)).await,
        Command::Status(arguments) => Box::pin(status::run(arguments)).await,
        Command::Promote(arguments) => Box::pin(promote::run(arguments)).await,
        Command::Rejoin(arguments) => Box::pin(rejoin::run(arguments)).await,
    }
}
