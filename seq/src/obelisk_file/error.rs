//! Errors of an obelisk's file, classified by what is known about the file's state after the error.

use std::path::PathBuf;

use pyralog_runtime::{IoError, Panicked};

use crate::limits::NAME_BYTES_MAX;

/// The reason why an obelisk could not be opened or extended.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ObeliskError {
    /// The counter name is invalid.
    #[error(
        "{name:?} is not a valid counter name: use 1 to {NAME_BYTES_MAX} characters from a-z, \
         A-Z, 0-9, '.', '_' and '-', not starting with '.'"
    )]
    BadName {
        /// The invalid name.
        name: String,
    },
    /// The obelisk is already open, in this or another process.
    #[error("the counter in {directory} is already open elsewhere")]
    AlreadyOpen {
        /// The obelisk's directory.
        directory: PathBuf,
    },
    /// The file has a lower value than it had before, because it is an old copy or has been truncated. Continuing would
    /// reissue numbers. To recover, raise the obelisk above every number that was ever issued.
    #[error(
        "the counter in {directory} is at {found} but had reached {at_least} before: numbers \
         would be issued twice"
    )]
    RolledBack {
        /// The obelisk's directory.
        directory: PathBuf,
        /// The value that the file has now.
        found: u64,
        /// The value that the file is known to have reached.
        at_least: u64,
    },
    /// The sidecar is missing or corrupt, so the file's value cannot be verified. To recover, raise the obelisk above
    /// every number that was ever issued.
    #[error("the sidecar file of {directory} is missing or corrupt: numbers might be issued twice")]
    Unverifiable {
        /// The obelisk's directory.
        directory: PathBuf,
    },
    /// The obelisk comes from a backup, and may have issued more numbers after that backup. To recover, raise the obelisk
    /// above every number that was ever issued.
    #[error("it was restored from a backup at {value}, and later numbers might be issued twice")]
    Restored {
        /// The value in the backup.
        value: u64,
    },
    /// A newer release wrote the sidecar.
    #[error(
        "the sidecar file of {directory} has version {version}, which this release does not \
         support"
    )]
    NewerVersion {
        /// The obelisk's directory.
        directory: PathBuf,
        /// The version of the sidecar.
        version: u16,
    },
    /// The obelisk does not exist: its creation was interrupted or never started.
    #[error("{directory} contains no counter: its creation was interrupted")]
    NotCreated {
        /// The obelisk's directory.
        directory: PathBuf,
    },
    /// All 64-bit numbers are used up.
    #[error("the counter has used up all 64-bit numbers")]
    Exhausted,
    /// The operating system rejected the operation, for example because of a full disk or a limit. Nothing has changed,
    /// and the operation can be retried.
    #[error("{0}; nothing has changed")]
    Refused(#[source] IoError),
    /// The obelisk could not be opened.
    #[error("{0}")]
    OpenFailed(#[source] IoError),
    /// The file was extended, but possibly not durably. The obelisk is now poisoned.
    #[error("{0}; the counter's durable value is unknown")]
    Unsynced(#[source] IoError),
    /// The call that extends the file did not complete. The obelisk is now poisoned.
    #[error("{0}; the counter's durable value is unknown")]
    Broken(#[source] Panicked),
    /// An earlier extension failed or was abandoned, so the durable value is unknown. Reopen the obelisk.
    #[error("an earlier extension failed: the counter's durable value is unknown")]
    Poisoned,
    /// Another node of the cluster now issues the numbers. Nothing has changed.
    #[error("another node of the cluster now issues the counter's numbers")]
    Superseded,
    /// The cluster did not commit the reservation in time. The numbers may still become reserved, and are then skipped.
    #[error("the cluster did not commit the counter's reservation in time")]
    Unconfirmed,
}

impl ObeliskError {
    /// Returns whether nothing has changed and the operation can be retried.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Refused(_))
    }
}
