//! `pyralog network tunnel`: a `WireGuard` tunnel between hosts, whose preshared keys are renewed with ML-KEM.
//!
//! `exchange` is the key exchange without I/O, and `exchange_net` runs it over TCP. `service` gives each resulting key to
//! the `WireGuard` `device`. The manual is `docs/network/tunnel.md`.

#![forbid(unsafe_code)]

mod device;
mod exchange;
mod exchange_net;
mod keys;
mod service;
mod settings;

use std::path::PathBuf;

use pyralog_network_program::metrics::MetricsArgs;
use pyralog_network_program::{Failure, until_stopped};

use crate::settings::Settings;

/// The subcommands of `tunnel`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a host's secret key file if it does not exist, and print the public key for its peers
    Key {
        /// The secret key file
        file: PathBuf,
    },
    /// Create the network interface and run the tunnel; needs root or the capability to administer networks
    Run {
        /// The settings file (TOML); see docs/network/tunnel.md
        settings: PathBuf,
        /// The address of the metrics
        #[command(flatten)]
        metrics: MetricsArgs,
    },
}

/// Runs a subcommand.
///
/// # Errors
/// Returns the failure of the subcommand.
pub async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Key { file } => keys::create(&file),
        Command::Run { settings, metrics } => {
            until_stopped(Box::pin(service::run(Settings::read(&settings)?, metrics))).await
        }
    }
}
