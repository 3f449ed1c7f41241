//! Witnesses, which prevent a server from showing different histories of a signed log to different readers.
//!
//! A publisher appends the checkpoints of all partitions to one SHA-256 tree, and C2SP witnesses cosign that tree only if it
//! has grown consistently. A witness does not look at the leaves, so the tree could contain two conflicting checkpoints.
//! A reader therefore checks *all* leaves, each of which proves that it extends the previous checkpoint of its partition.
//! Any two quorums share an honest witness, so the leaves of one reader are a prefix of the leaves of every later reader.
//! The manual page is `docs/network/witnesses.md`.

#![forbid(unsafe_code)]

mod cosigner;
mod history;
mod http;
mod note;
mod policy;
mod publish;
mod read;
mod serve;
mod tree;
mod witnessed;

use std::time::UNIX_EPOCH;

use pyralog_network_program::Failure;

pub use policy::Policy;
pub use witnessed::Witnessed;

/// The log whose record at offset `n` is leaf `n` of the tree.
const LEAVES_LOG: &str = "pyralog.checkpoints";

/// The compacted log whose record with the key [`NOTE_KEY`] is the newest cosigned note.
const NOTES_LOG: &str = "pyralog.cosignatures";
const NOTE_KEY: &[u8] = b"checkpoint";

/// Have witnesses cosign checkpoints, so that a server cannot show two histories
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create the key of a publisher, and print its public key
    Keygen(publish::KeygenArgs),
    /// Publish the checkpoints of signed logs and collect cosignatures, until stopped
    Publish(publish::PublishArgs),
    /// Create the directory of a witness, and print its public key
    Init(serve::InitArgs),
    /// Run a witness that implements c2sp.org/tlog-witness, until stopped
    Serve(serve::ServeArgs),
    /// Print the records of a log that a quorum of witnesses has cosigned
    Read(read::ReadArgs),
    /// Check that the server's logs match the checkpoints that a quorum of witnesses has cosigned
    Audit(read::AuditArgs),
}

/// Runs a command.
///
/// # Errors
/// Returns the failure to print.
pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Keygen(arguments) => publish::keygen(&arguments),
        Command::Publish(arguments) => Box::pin(publish::run(arguments)).await,
        Command::Init(arguments) => serve::init(&arguments),
        Command::Serve(arguments) => Box::pin(serve::run(arguments)).await,
        Command::Read(arguments) => Box::pin(read::read(arguments)).await,
        Command::Audit(arguments) => Box::pin(read::audit(arguments)).await,
    }
}

/// Returns the seconds since 1970 by the local clock. The server's clock cannot show that the server is out of date.
fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
