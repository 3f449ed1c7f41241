//! A file lock that marks the owner of a directory.

use crate::file::blocking::append_all;
use crate::file::host::HostFile;
use std::io;
use std::path::{Path, PathBuf};

/// A file lock, held until it is dropped or the process ends for any reason.
#[derive(Debug)]
pub struct FileLock {
    /// The open file that holds the lock.
    file: HostFile,
    path: PathBuf,
}

impl FileLock {
    pub(super) fn new(file: HostFile, path: &Path) -> Self {
        Self { file, path: path.to_owned() }
    }

    /// Returns the path of the locked file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the content of the locked file with `content`, such as the process id. Other processes read it when
    /// they find the file locked. The content is not synced, because it is meaningless after a power failure. Any
    /// thread may call this, because its two system calls do not wait for a device.
    ///
    /// # Errors
    /// Returns the operating system's error. The lock is still held, but the content may be incomplete.
    pub fn write(&self, content: &[u8]) -> io::Result<()> {
        self.file.set_len(0)?;
        append_all(&self.file, content)
    }
}
