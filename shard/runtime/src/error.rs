//! The error type for files and sockets. It records the operation, the path, and a kind that callers can act on.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// The category of an I/O failure, for callers that handle failures differently.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum IoErrorKind {
    /// The file, directory or address does not exist.
    NotFound,
    /// The file or directory already exists.
    AlreadyExists,
    /// The process lacks permission for the operation.
    PermissionDenied,
    /// The device is full, or the quota is exhausted.
    NoSpace,
    /// The file would exceed the size limit of the process or the file system.
    FileTooLarge,
    /// The file system is mounted read-only.
    ReadOnly,
    /// The device failed to read or write, so its content is unknown.
    Device,
    /// The process or the system has run out of file descriptors.
    TooManyFiles,
    /// There is not enough memory for the request.
    OutOfMemory,
    /// Another process holds the lock.
    Locked,
    /// The address is in use by another socket.
    AddressInUse,
    /// The address does not belong to this host.
    AddressNotAvailable,
    /// The peer refused the connection.
    ConnectionRefused,
    /// The peer reset the connection, or the connection was aborted before it was accepted.
    ConnectionReset,
    /// The peer authenticated with a key that this node does not trust, or the peer does not trust this node's key.
    Untrusted,
    /// The deadline passed.
    TimedOut,
    /// The content exceeds the caller's size limit.
    TooLarge,
    /// The data ended before the requested length.
    UnexpectedEnd,
    /// The request is invalid, for example a path with a zero byte or an empty address.
    InvalidInput,
    /// Any other failure. The source error has the details.
    Other,
}

/// A failed operation on a file or socket.
#[derive(Debug, thiserror::Error)]
pub struct IoError {
    kind: IoErrorKind,
    operation: &'static str,
    path: Option<PathBuf>,
    source: io::Error,
}

impl IoError {
    /// Returns the category of the failure.
    #[must_use]
    pub fn kind(&self) -> IoErrorKind {
        self.kind
    }

    /// Returns the operation that failed, as a verb.
    #[must_use]
    pub fn operation(&self) -> &'static str {
        self.operation
    }

    /// Returns the path of the affected file, if any.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// Returns whether a write failed because of a full device, an exhausted quota, or the file size limit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self.kind, IoErrorKind::NoSpace | IoErrorKind::FileTooLarge)
    }

    /// Returns the same error, attributed to a different operation.
    pub(crate) fn during(self, operation: &'static str) -> Self {
        Self { operation, ..self }
    }

    /// Creates an error from `source`, classified by its error number.
    #[must_use]
    pub fn new(operation: &'static str, path: Option<&Path>, source: io::Error) -> Self {
        let kind = classify(&source);
        Self { kind, operation, path: path.map(Path::to_owned), source }
    }

    /// Creates an error with an explicit kind and message.
    pub(crate) fn with_kind(
        kind: IoErrorKind,
        operation: &'static str,
        path: Option<&Path>,
        text: &str,
    ) -> Self {
        let source = io::Error::other(text.to_owned());
        Self { kind, operation, path: path.map(Path::to_owned), source }
    }
}

impl fmt::Display for IoError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) => {
                write!(f, "cannot {} {}: {}", self.operation, path.display(), self.source)?;
            }
            None => write!(f, "cannot {}: {}", self.operation, self.source)?,
        }
        if self.kind == IoErrorKind::TooManyFiles {
            f.write_str("; raise the limit of open files (`ulimit -n`, LimitNOFILE=) and restart")?;
        }
        Ok(())
    }
}

/// Maps an operating system error to its `IoErrorKind`.
fn classify(error: &io::Error) -> IoErrorKind {
    use IoErrorKind as Kind;
    match error.kind() {
        io::ErrorKind::NotFound => Kind::NotFound,
        io::ErrorKind::AlreadyExists | io::ErrorKind::DirectoryNotEmpty => Kind::AlreadyExists,
        io::ErrorKind::PermissionDenied => Kind::PermissionDenied,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Kind::NoSpace,
        io::ErrorKind::FileTooLarge => Kind::FileTooLarge,
        io::ErrorKind::ReadOnlyFilesystem => Kind::ReadOnly,
        io::ErrorKind::OutOfMemory => Kind::OutOfMemory,
        io::ErrorKind::WouldBlock => Kind::Locked,
        io::ErrorKind::AddrInUse => Kind::AddressInUse,
        io::ErrorKind::AddrNotAvailable => Kind::AddressNotAvailable,
        io::ErrorKind::ConnectionRefused => Kind::ConnectionRefused,
        io::ErrorKind::ConnectionReset
        | io::ErrorKind::ConnectionAborted
        | io::ErrorKind::NotConnected
        | io::ErrorKind::BrokenPipe => Kind::ConnectionReset,
        io::ErrorKind::TimedOut => Kind::TimedOut,
        io::ErrorKind::UnexpectedEof => Kind::UnexpectedEnd,
        io::ErrorKind::InvalidInput | io::ErrorKind::InvalidFilename => Kind::InvalidInput,
        _ => match error.raw_os_error().map(rustix::io::Errno::from_raw_os_error) {
            Some(rustix::io::Errno::IO) => Kind::Device,
            Some(rustix::io::Errno::MFILE | rustix::io::Errno::NFILE) => Kind::TooManyFiles,
            _ => Kind::Other,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_errno_that_decides_something_has_its_kind() {
        use rustix::io::Errno;
        for (errno, kind) in [
            (Errno::NOSPC, IoErrorKind::NoSpace),
            (Errno::DQUOT, IoErrorKind::NoSpace),
            (Errno::FBIG, IoErrorKind::FileTooLarge),
            (Errno::ROFS, IoErrorKind::ReadOnly),
            (Errno::IO, IoErrorKind::Device),
            (Errno::NOENT, IoErrorKind::NotFound),
            (Errno::EXIST, IoErrorKind::AlreadyExists),
            (Errno::ACCESS, IoErrorKind::PermissionDenied),
            (Errno::MFILE, IoErrorKind::TooManyFiles),
            (Errno::NFILE, IoErrorKind::TooManyFiles),
            (Errno::NOMEM, IoErrorKind::OutOfMemory),
            (Errno::PIPE, IoErrorKind::ConnectionReset),
            (Errno::ADDRINUSE, IoErrorKind::AddressInUse),
            (Errno::NOTTY, IoErrorKind::Other),
        ] {
            let error = IoError::new("test", None, io::Error::from(errno));
            assert_eq!(error.kind(), kind, "{errno}");
        }
    }

    #[test]
    fn message_names_operation_path_and_cause() {
        let source = io::Error::from(rustix::io::Errno::NOSPC);
        let error = IoError::new("write", Some(Path::new("/d/f")), source);
        assert!(error.to_string().starts_with("cannot write /d/f: No space left"), "{error}");
        assert!(std::error::Error::source(&error).is_some());
    }
}
