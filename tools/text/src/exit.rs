//! The documented exit codes, and the error type of commands.
//!
//! Scripts check the exit code and people read the message, so a [`Failure`] carries both, plus an optional hint that
//! suggests the next command. A `Failure` is created where the cause is known, and is printed once, in `main`.

use std::io;
use std::process::ExitCode;

/// The documented exit codes. Their numbers are part of the interface and never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The command succeeded.
    Ok = 0,
    /// The command failed, for example because of a problem with a file or a record, or an error response from the
    /// server.
    Failure = 1,
    /// The command line or the settings are invalid. Nothing was attempted.
    Usage = 2,
    /// No server responded at the given address, or the server is not ready.
    Unavailable = 3,
    /// Data that was read back differs from what was written.
    VerificationFailed = 4,
    /// The key does not exist.
    NoSuchKey = 5,
    /// The partition does not end at the offset that a conditional append expects. Nothing was appended.
    ConditionFailed = 6,
    /// Another client holds the lease, so the command was not run. The code is `EX_TEMPFAIL` of `sysexits.h`, which is
    /// unlikely to be an exit code of that command.
    LeaseHeld = 75,
    /// The lease was lost, or the fence of an append was stale.
    LeaseLost = 76,
    /// The command was stopped by Ctrl-C or a termination signal. The code follows the shell convention (128 + SIGINT).
    Interrupted = 130,
}

impl Status {
    /// Returns the stable name of this status for the `--json` form of an error.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Failure => "failure",
            Self::Usage => "usage",
            Self::Unavailable => "unavailable",
            Self::VerificationFailed => "verification_failed",
            Self::NoSuchKey => "no_such_key",
            Self::ConditionFailed => "condition_failed",
            Self::LeaseHeld => "lease_held",
            Self::LeaseLost => "lease_lost",
            Self::Interrupted => "interrupted",
        }
    }
}

impl From<Status> for ExitCode {
    fn from(status: Status) -> Self {
        Self::from(status as u8)
    }
}

/// The error of a failed command.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    status: Status,
    message: String,
    hint: Option<String>,
}

impl Failure {
    /// Creates a failure with `status` and a one-line message without a final period.
    pub fn new(status: Status, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), hint: None }
    }

    /// Creates a general failure (exit code 1).
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(Status::Failure, message)
    }

    /// Creates a usage error (exit code 2).
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Status::Usage, message)
    }

    /// Creates the failure of a command that a signal has stopped, after the command has cleaned up.
    #[must_use]
    pub fn interrupted() -> Self {
        Self::new(Status::Interrupted, "interrupted; everything is cleaned up")
    }

    /// Ends the command silently and successfully, because the reader of its output has exited, as `head` does.
    #[must_use]
    pub fn output_closed() -> Self {
        Self::new(Status::Ok, "")
    }

    /// Adds a hint that suggests a remedy.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Prefixes the message with `what`, the name of the object that the message is about.
    #[must_use]
    pub fn with_context(mut self, what: &str) -> Self {
        self.message = format!("{what}: {}", self.message);
        self
    }

    /// Returns the exit status.
    #[must_use]
    pub fn status(&self) -> Status {
        self.status
    }

    /// Returns the one-line error message.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the hint, if there is one.
    #[must_use]
    pub fn advice(&self) -> Option<&str> {
        self.hint.as_deref()
    }

    /// Converts a failed write to standard output into a failure. A closed pipe ends the command silently and is not an
    /// error.
    #[must_use]
    pub fn output(error: &io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            Self::output_closed()
        } else {
            Self::failed(format!("cannot write the output: {error}"))
        }
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::failed(format!("{error:#}"))
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::failed(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_are_the_documented_numbers() {
        let codes = [
            Status::Ok,
            Status::Failure,
            Status::Usage,
            Status::Unavailable,
            Status::VerificationFailed,
            Status::NoSuchKey,
            Status::Interrupted,
        ]
        .map(|status| status as u8);
        assert_eq!(codes, [0, 1, 2, 3, 4, 5, 130]);
    }

    #[test]
    fn a_closed_pipe_is_a_quiet_success() {
        let closed = Failure::output(&io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!((closed.status(), closed.message()), (Status::Ok, ""));
        let full = Failure::output(&io::Error::from(io::ErrorKind::StorageFull));
        assert_eq!(full.status(), Status::Failure);
    }
}
