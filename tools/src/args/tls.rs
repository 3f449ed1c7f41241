//! Arguments of `tls`.

use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};

use crate::limits::AUTHORITY_DAYS;

/// Subcommands of `tls`.
#[derive(Debug, Subcommand)]
pub(crate) enum TlsCommand {
    /// Create a certificate authority and this server's certificate, or renew the certificate
    Init(TlsInitArgs),
    /// Issue a client certificate that lets a user log in without a password
    Issue(TlsIssueArgs),
    /// Show this server's certificate: its names, expiry and certificate authority
    Show(TlsShowArgs),
}

/// The data directory of the server that a `tls` command applies to.
#[derive(Args, Debug)]
pub(crate) struct TlsDataDirArgs {
    /// Data directory of the server, which may be running [setting server.data_dir]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<String>,
}

/// Arguments of `tls init`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog tls init
  pyralog tls init --host logs.example.org --host 203.0.113.7 --data-dir /var/lib/pyralog/pyralog-data
  pyralog tls init --authority ./tls-of-first-node

The certificate is also valid for this machine's host name and addresses. A renewed certificate keeps its previous names. A running server loads the certificate within a second. From then on, clients on other machines must use TLS.")]
pub(crate) struct TlsInitArgs {
    /// Additional host name or address that clients use to reach this server (repeatable)
    #[arg(long, value_name = "NAME_OR_IP", value_delimiter = ',')]
    pub(crate) host: Vec<String>,
    /// Use the certificate authority in this directory (ca.pem and ca.key); its key is not copied
    #[arg(long, value_name = "DIR")]
    pub(crate) authority: Option<PathBuf>,
    /// Validity of the certificate in days; Apple systems reject more than the default
    #[arg(long, value_name = "N", default_value_t = 825, value_parser = value_parser!(u64).range(1..=AUTHORITY_DAYS))]
    pub(crate) days: u64,
    /// The server's data directory.
    #[command(flatten)]
    pub(crate) place: TlsDataDirArgs,
}

/// Arguments of `tls issue`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog tls issue alice
  pyralog tls issue billing --out ./secrets --days 90

Writes USER.pem and USER.key. Anyone with the key can log in as that user until the certificate expires.")]
pub(crate) struct TlsIssueArgs {
    /// The account that the certificate authenticates
    pub(crate) user: String,
    /// Output directory for the certificate and the key
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) out: PathBuf,
    /// Use the certificate authority in this directory (ca.pem and ca.key)
    #[arg(long, value_name = "DIR")]
    pub(crate) authority: Option<PathBuf>,
    /// Validity of the certificate in days
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = value_parser!(u64).range(1..=AUTHORITY_DAYS))]
    pub(crate) days: u64,
    /// The server's data directory.
    #[command(flatten)]
    pub(crate) place: TlsDataDirArgs,
}

/// Arguments of `tls show`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog tls show
  pyralog tls show --data-dir /var/lib/pyralog/pyralog-data --json")]
pub(crate) struct TlsShowArgs {
    /// The server's data directory.
    #[command(flatten)]
    pub(crate) place: TlsDataDirArgs,
}
