//! `pyralog network`: connects clusters that have different owners. It is an ordinary client of each cluster.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use clap::Parser;
use pyralog_network_program::Failure;

/// Connect Pyralog clusters that have different owners. The cryptography has not been audited.
#[derive(Debug, Parser)]
#[command(name = "pyralog network", bin_name = "pyralog network", version)]
enum Command {
    /// Copy logs from another cluster, and take over when that cluster fails
    #[cfg(feature = "mirror")]
    #[command(subcommand)]
    Mirror(pyralog_network_mirror::Command),
    /// Counters, sets and registers that several clusters write
    #[cfg(feature = "crdt")]
    #[command(subcommand)]
    Crdt(pyralog_network_crdt::Command),
    /// Have witnesses cosign checkpoints, so that a server cannot show two histories
    #[cfg(feature = "witness")]
    #[command(subcommand)]
    Witness(pyralog_network_witness::Command),
    /// Run four organizations on this machine, one of which lies, and watch the others remove its stake
    #[cfg(feature = "ledger")]
    Quickstart,
    /// Agree on one order of records with other organizations, some of which may lie
    #[cfg(feature = "ledger")]
    #[command(subcommand)]
    Ledger(pyralog_network_ledger::Command),
    /// Append to a log as a member of a group, without revealing which member
    #[cfg(feature = "snark")]
    #[command(subcommand)]
    Anonymous(pyralog_network_snark::Command),
    /// Prove a count or sum to a customer, without revealing the records
    #[cfg(feature = "stark")]
    #[command(subcommand)]
    Totals(pyralog_network_stark::Command),
    /// Join hosts with an encrypted tunnel whose keys are renewed with ML-KEM
    #[cfg(feature = "tunnel")]
    #[command(subcommand)]
    Tunnel(pyralog_network_tunnel::Command),
}

fn main() -> ExitCode {
    pyralog_network_program::run(Box::pin(run(Command::parse())))
}

async fn run(command: Command) -> Result<(), Failure> {
    match command {
        #[cfg(feature = "mirror")]
        Command::Mirror(command) => pyralog_network_mirror::run(command).await,
        #[cfg(feature = "crdt")]
        Command::Crdt(command) => pyralog_network_crdt::run(command).await,
        #[cfg(feature = "witness")]
        Command::Witness(command) => pyralog_network_witness::run(command).await,
        #[cfg(feature = "ledger")]
        Command::Quickstart => pyralog_network_ledger::quickstart().await,
        #[cfg(feature = "ledger")]
        Command::Ledger(command) => pyralog_network_ledger::run(command).await,
        #[cfg(feature = "snark")]
        Command::Anonymous(command) => pyralog_network_snark::run(command).await,
        #[cfg(feature = "stark")]
        Command::Totals(command) => pyralog_network_stark::run(command).await,
        #[cfg(feature = "tunnel")]
        Command::Tunnel(command) => pyralog_network_tunnel::run(command).await,
    }
}
