//! Arguments of `tls`.

use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};

use crate::limits::AUTHORITY_DAYS;

/// The commands about certificates.
#[derive(Debug, Subcommand)]
pub(crate) enum TlsCommand {
    /// Make an authority and the certificate of this server, or renew the certificate
    Init(TlsInitArgs),
    /// Write a client certificate, with which a user needs no password
    Issue(TlsIssueArgs),
    /// Show the certificate of this server: its names, expiry and authority
    Show(TlsShowArgs),
}

/// Which server a command about certificates is for.
#[derive(Args, Debug)]
pub(crate) struct TlsPlaceArgs {
    /// Data directory of the server, which may be running [setting server.data_dir]
    #[arg(long, alias = "data", value_name = "DIR")]
    pub(crate) data_dir: Option<String>,
}

/// Arguments of `tls init`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog tls init
  pyralog tls init --host logs.example.org --host 203.0.113.7 --data-dir /var/lib/pyralog
  pyralog tls init --authority ./tls-of-first-node

The certificate is also valid for this machine's name and addresses, and keeps the names of the one that it renews. A running \
server uses it within a second. From then on, clients on other machines must use TLS.")]
pub(crate) struct TlsInitArgs {
    /// A further name or address by which clients reach this server (repeatable)
    #[arg(long, value_name = "NAME_OR_IP", value_delimiter = ',')]
    pub(crate) host: Vec<String>,
    /// Use the authority of another node: a folder with copies of its ca.pem and ca.key
    #[arg(long, value_name = "DIR")]
    pub(crate) authority: Option<PathBuf>,
    /// How long the certificate is valid; Apple's systems refuse more than the default
    #[arg(long, value_name = "N", default_value_t = 825, value_parser = value_parser!(u64).range(1..=AUTHORITY_DAYS))]
    pub(crate) days: u64,
    /// Which server.
    #[command(flatten)]
    pub(crate) place: TlsPlaceArgs,
}

/// Arguments of `tls issue`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog tls issue alice
  pyralog tls issue billing --out ./secrets --days 90

It writes USER.pem and USER.key. The holder of the key is that user until the certificate expires.")]
pub(crate) struct TlsIssueArgs {
    /// The account that the certificate stands for
    pub(crate) user: String,
    /// Folder for the two files
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) out: PathBuf,
    /// How long the certificate is valid
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = value_parser!(u64).range(1..=AUTHORITY_DAYS))]
    pub(crate) days: u64,
    /// Which server.
    #[command(flatten)]
    pub(crate) place: TlsPlaceArgs,
}

/// Arguments of `tls show`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog tls show
  pyralog tls show --data-dir /var/lib/pyralog --json")]
pub(crate) struct TlsShowArgs {
    /// Which server.
    #[command(flatten)]
    pub(crate) place: TlsPlaceArgs,
}
