//! Errors of an obelisk's file, classified by what is known about the file's state after the error.

use std::error::Error;
use std::fmt;
use std::path::PathBuf;

use pyralog_runtime::{IoError, Panicked};

use crate::limits::NAME_BYTES_MAX;

/// The reason why an obelisk could not be opened or extended.
#[derive(Debug)]
#[non_exhaustive]
pub enum ObeliskError {
    /// The counter name is invalid.
    BadName {
        /// The invalid name.
        name: String,
    },
    /// The obelisk is already open, in this or another process.
    AlreadyOpen {
        /// The obelisk's directory.
        directory: PathBuf,
    },
    /// The file has a lower value than it had before, because it is an old copy or has been truncated. Continuing would
    /// reissue numbers. To recover, raise the obelisk above every number that was ever issued.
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
    Unverifiable {
        /// The obelisk's directory.
        directory: PathBuf,
    },
    /// The obelisk comes from a backup, and may have issued more numbers after that backup. To recover, raise the obelisk
    /// above every number that was ever issued.
    Restored {
        /// The value in the backup.
        value: u64,
    },
    /// A newer release wrote the sidecar.
    NewerVersion {
        /// The obelisk's directory.
        directory: PathBuf,
        /// The version of the sidecar.
        version: u16,
    },
    /// The obelisk does not exist: its creation was interrupted or never started.
    NotCreated {
        /// The obelisk's directory.
        directory: PathBuf,
    },
    /// All 64-bit numbers are used up.
    Exhausted,
    /// The operating system rejected the operation, for example because of a full disk or a limit. Nothing has changed,
    /// and the operation can be retried.
    Refused(IoError),
    /// The obelisk could not be opened.
    OpenFailed(IoError),
    /// The file was extended, but possibly not durably. The obelisk is now poisoned.
    Unsynced(IoError),
    /// The call that extends the file did not complete. The obelisk is now poisoned.
    Broken(Panicked),
    /// An earlier extension failed or was abandoned, so the durable value is unknown. Reopen the obelisk.
    Poisoned,
    /// Another node of the cluster now issues the numbers. Nothing has changed.
    Superseded,
    /// The cluster did not commit the reservation in time. The numbers may still become reserved, and are then skipped.
    Unconfirmed,
}

impl ObeliskError {
    /// Returns whether nothing has changed and the operation can be retried.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Refused(_))
    }
}

impl fmt::Display for ObeliskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BadName { name } => write!(
                f,
                "{name:?} is not a valid counter name: use 1 to {NAME_BYTES_MAX} characters from \
                 a-z, A-Z, 0-9, '.', '_' and '-', not starting with '.'"
            ),
            Self::AlreadyOpen { directory } => {
                write!(f, "the counter in {} is already open elsewhere", directory.display())
            }
            Self::RolledBack { directory, found, at_least } => write!(
                f,
                "the counter in {} is at {found} but had reached {at_least} before: numbers would \
                 be issued twice",
                directory.display()
            ),
            Self::Unverifiable { directory } => write!(
                f,
                "the sidecar file of {} is missing or corrupt: numbers might be issued twice",
                directory.display()
            ),
            Self::Restored { value } => write!(
                f,
                "it was restored from a backup at {value}, and later numbers might be issued twice"
            ),
            Self::NewerVersion { directory, version } => write!(
                f,
                "the sidecar file of {} has version {version}, which this release does not support",
                directory.display()
            ),
            Self::NotCreated { directory } => {
                write!(
                    f,
                    "{} contains no counter: its creation was interrupted",
                    directory.display()
                )
            }
            Self::Exhausted => f.write_str("the counter has used up all 64-bit numbers"),
            Self::Refused(error) => write!(f, "{error}; nothing has changed"),
            Self::OpenFailed(error) => error.fmt(f),
            Self::Unsynced(error) => write!(f, "{error}; the counter's durable value is unknown"),
            Self::Broken(panicked) => {
                write!(f, "{panicked}; the counter's durable value is unknown")
            }
            Self::Poisoned => {
                f.write_str("an earlier extension failed: the counter's durable value is unknown")
            }
            Self::Superseded => {
                f.write_str("another node of the cluster now issues the counter's numbers")
            }
            Self::Unconfirmed => {
                f.write_str("the cluster did not commit the counter's reservation in time")
            }
        }
    }
}

impl Error for ObeliskError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Refused(error) | Self::OpenFailed(error) | Self::Unsynced(error) => Some(error),
            Self::Broken(panicked) => Some(panicked),
            _ => None,
        }
    }
}
