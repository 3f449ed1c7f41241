//! `pyralog network anonymous`: the members of a group append to a log without revealing which member they are.
//!
//! `rules`, `members` and `admission` decide whether a record is valid, and do no I/O. The gateway and later readers use
//! the same checks. The manual is `docs/network/anonymous.md`.

#![forbid(unsafe_code)]

mod admission;
mod gateway;
mod logs;
mod members;
mod organizer;
mod reader;
mod rules;
mod sender;

use std::path::PathBuf;

use pyralog_network_program::Failure;
use pyralog_network_program::cluster::ClusterArgs;

use crate::members::Change;

/// The subcommands of `anonymous`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a log for anonymous records, and its empty group
    ///
    /// This also generates the keys of the proof system. Whoever controls this machine could keep the randomness, and use it
    /// to forge records.
    Setup(organizer::SetupArgs),
    /// Create a member's secret file if it does not exist, and print the public identity
    Identity {
        /// The secret file
        file: PathBuf,
    },
    /// Add members to the group
    Add(organizer::ChangeArgs),
    /// Remove members from the group; the others must then download the group again
    Remove(organizer::ChangeArgs),
    /// Print the size, the limit and the fingerprint of the group
    Status(GroupArgs),
    /// Accept submissions over HTTP, verify them, and append them
    Gateway(gateway::GatewayArgs),
    /// Turn standard input into a submission for the gateway; needs no server
    Prove(sender::ProveArgs),
    /// Verify the stored records, and print the valid ones as JSON lines; exit with 4 if any is invalid
    Read(GroupArgs),
}

/// The arguments that select a group.
#[derive(Debug, clap::Args)]
pub struct GroupArgs {
    /// The log of the anonymous records; the group is stored in LOG.members
    log: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Runs a subcommand.
///
/// # Errors
/// Returns the failure of the subcommand.
pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Setup(arguments) => Box::pin(organizer::setup(arguments)).await,
        Command::Identity { file } => sender::identity(&file),
        Command::Add(arguments) => Box::pin(organizer::change(arguments, Change::Add)).await,
        Command::Remove(arguments) => Box::pin(organizer::change(arguments, Change::Remove)).await,
        Command::Status(arguments) => Box::pin(organizer::status(arguments)).await,
        Command::Gateway(arguments) => Box::pin(gateway::run(arguments)).await,
        Command::Prove(arguments) => sender::prove(&arguments),
        Command::Read(arguments) => Box::pin(reader::read(arguments)).await,
    }
}

/// Encodes one of this crate's formats as JSON.
fn to_json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("the formats have only strings as keys")
}
