//! `pyralog network totals`: the owner of a log proves the count and the sum of a field, and a customer verifies the proof
//! offline, without the records.
//!
//! ```text
//! records of LOG --hash chain--> commitment, with a checkpoint of LOG --appended to--> LOG.totals
//! proof file = checkpoint of LOG.totals + inclusion proof of the commitment + STARKs that end at its digest
//! ```
//!
//! The manual is `docs/network/totals.md`.

#![forbid(unsafe_code)]

mod audit;
mod commit;
mod declaration;
mod field;
mod logs;
mod proof_file;
mod prove;

use std::path::PathBuf;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use pyralog_client::PublicKey;
use pyralog_network_program::cluster::ClusterArgs;
use pyralog_network_program::{Failure, Status, print};

use crate::proof_file::ProofFile;

/// The subcommands of `totals`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Declare a numeric field of a signed log, and write a declaration file that must stay secret
    Declare(commit::DeclareArgs),
    /// Commit to the field's values in the records since the last commitment
    Commit(commit::CommitArgs),
    /// Prove the count and the sum of the field over a range of committed records
    Prove(prove::ProveArgs),
    /// Verify a proof and print its totals; needs no server, and exits with 4 if the proof is invalid
    Verify {
        /// The proof file
        proof: PathBuf,
        /// The keys that the customer trusts
        #[command(flatten)]
        trust: TrustArgs,
    },
    /// Recompute the commitments from the records; exits with 4 if one differs
    Audit(audit::AuditArgs),
}

/// The arguments that select a declared field.
#[derive(Debug, clap::Args)]
pub struct FieldArgs {
    /// The declaration file
    declaration: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The keys whose checkpoints are accepted.
#[derive(Debug, clap::Args)]
pub struct TrustArgs {
    /// Public key of the owner's server, as `pyralog key` prints it; repeat the flag after a key change
    #[arg(long = "key", value_name = "HEX", required = true, value_parser = PublicKey::parse)]
    keys: Vec<PublicKey>,
}

/// Runs a subcommand.
///
/// # Errors
/// Returns the failure of the subcommand.
pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Declare(arguments) => Box::pin(commit::declare(arguments)).await,
        Command::Commit(arguments) => Box::pin(commit::commit(arguments)).await,
        Command::Prove(arguments) => Box::pin(prove::prove(arguments)).await,
        Command::Verify { proof, trust } => {
            let file = ProofFile::read(&proof)?;
            print(file.summary(&file.verify(&trust.keys)?))
        }
        Command::Audit(arguments) => Box::pin(audit::audit(arguments)).await,
    }
}

fn unverified(message: impl Into<String>) -> Failure {
    Failure::new(Status::VerificationFailed, message)
}

/// Encodes one of this crate's formats as JSON.
fn to_json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("the formats have only strings as keys")
}

/// Bytes that JSON holds in Base64.
#[derive(Clone, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
#[serde(try_from = "String", into = "String")]
struct Binary(Vec<u8>);

impl TryFrom<String> for Binary {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        BASE64_STANDARD.decode(text).map(Self)
    }
}

impl From<Binary> for String {
    fn from(bytes: Binary) -> Self {
        BASE64_STANDARD.encode(bytes.0)
    }
}
