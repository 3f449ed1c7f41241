//! Arguments of the commands for signing keys and proofs.

use std::path::PathBuf;

use clap::Args;

use super::ClientArgs;

/// Arguments of `key`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog key
  pyralog key --data-dir /var/lib/pyralog --json

The server generates the key pair at its first start. Clients pin the public key; the private key stays in DIR/keys/node.ed25519.")]
pub(crate) struct KeyArgs {
    /// Data directory of the server, which may be running [setting server.data_dir]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<String>,
}

/// Arguments of `verify`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog verify report.pdf.receipt report.pdf
  pyralog verify report.pdf.receipt report.pdf --key febf32c7eaac0bd70a0c5b67e1362e38c1409f8a03ea18c9473bfc73d1a0c7bf

Needs no server. Exits with code 0 if the receipt is valid and matches the file, otherwise with code 1. Without --key, the signer is not checked.")]
pub(crate) struct VerifyArgs {
    /// The receipt written by `pyralog notarize`
    pub(crate) receipt: PathBuf,
    /// The file that was notarized
    pub(crate) file: PathBuf,
    /// Public key that must have signed the receipt, as shown by `pyralog key` on the server
    #[arg(long, value_name = "HEX")]
    pub(crate) key: Option<String>,
}

/// Arguments of `notarize`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog notarize report.pdf
  pyralog notarize report.pdf --note 'the second draft' --out draft-2.receipt

Sends only a commitment, never the file or its name. The log is created if it does not exist; an existing log must be signed.")]
pub(crate) struct NotarizeArgs {
    /// The file to notarize
    pub(crate) file: PathBuf,
    /// Log to append the commitment to
    #[arg(long, value_name = "LOG", default_value = "notary")]
    pub(crate) log: String,
    /// Path of the receipt; an existing file is not overwritten [default: FILE.receipt]
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
    /// Short note to include in the receipt; the proof also covers the note
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub(crate) note: String,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}

/// Arguments of `submit`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog log alter notary --public 100
  sha256sum report.pdf | pyralog submit http://127.0.0.1:7480/public/notary")]
pub(crate) struct SubmitArgs {
    /// Address of the public log, as in `https://HOST:7480/public/LOG`
    pub(crate) url: reqwest::Url,
    /// File whose contents become one record [default: standard input]
    pub(crate) file: Option<PathBuf>,
    /// Do at least this much work, to go first under overload; each bit doubles the time
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub(crate) bits: u8,
    /// Also trust the certificate authority in this file
    #[arg(long, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
}

/// Arguments of `audit`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  pyralog audit --state /var/lib/pyralog-audit --once
  pyralog audit orders payments --state /var/lib/pyralog-audit --follow
  pyralog audit --state /var/lib/pyralog-audit --full --json

Reads the new records, recomputes the Merkle root of every partition and compares it with the root
that the server signed. Exits with code 4 if it raised an alarm: altered_record, dropped_record,
reordered_records, rolled_back_log, forked_history, bad_signature.

A previously audited log that is missing, or has reappeared with another id, also raises an alarm
until you remove its files from the --state directory. Use a separate directory for each server.")]
pub(crate) struct AuditArgs {
    /// Logs to audit [default: all signed logs]
    pub(crate) log: Vec<String>,
    /// Directory for the auditor's state; keep it separate from the server
    #[arg(long, value_name = "DIR")]
    pub(crate) state: PathBuf,
    /// Audit up to the newest checkpoint and exit; this is the default without --follow
    #[arg(long, conflicts_with = "follow")]
    pub(crate) once: bool,
    /// Audit continuously; press Ctrl-C to stop
    #[arg(long, short = 'F')]
    pub(crate) follow: bool,
    /// Also reread previously audited records, starting at the oldest retained record
    #[arg(long)]
    pub(crate) full: bool,
    /// Public key that must have signed the checkpoints, as shown by `pyralog key`; repeat the flag if the key has
    /// changed. By default the first key seen is trusted and saved
    #[arg(long, value_name = "HEX")]
    pub(crate) key: Vec<String>,
    /// Options for connecting to a server.
    #[command(flatten)]
    pub(crate) client: ClientArgs,
}
