//! A sparse file whose only information is its length: its content is a single hole. The file only grows, except that
//! its owner may truncate it once when closing it.
//!
//! `ftruncate` extends a file without allocating blocks, so 2^43 bytes use no more disk space than an empty file.
//! `fdatasync` makes an increased length durable: POSIX counts the length among the metadata needed to read the data,
//! and ext4, XFS, Btrfs and tmpfs apply this to a length set by `ftruncate`. Writing a byte at the end instead would
//! allocate a block.
//!
//! `ftruncate` and `fdatasync` both block, and `fdatasync` waits for the device. Call this module's functions on the
//! blocking pool ([`spawn_blocking`](crate::spawn_blocking)) or on a thread that is not a core. One handoff to the pool
//! then covers both calls and any other work of the same step.

use crate::error::{IoError, IoErrorKind};
use crate::file::host::{self, Access, HostFile};
use crate::file::temporary;
use crate::rng;
use std::io;
use std::path::{Path, PathBuf};

/// A file that only grows. The handle holds an exclusive lock, which also excludes other handles in this process.
/// Dropping the handle closes the file and releases the lock.
///
/// Invariant: only [`SparseFile::shorten`] decreases `len`, and [`SparseFile::extend`] refuses to truncate a file that
/// another program has extended.
#[derive(Debug)]
pub struct SparseFile {
    file: HostFile,
    path: PathBuf,
    /// Length in bytes, as found when the file was opened or as last set.
    len: u64,
}

/// A failure to extend a file, classified by the state of the file afterwards.
#[derive(Debug, thiserror::Error)]
pub enum ExtendError {
    /// The operating system rejected the request. Nothing has changed, and the caller may retry.
    #[error("{0}; nothing has changed")]
    Refused(#[source] IoError),
    /// The file was extended, but it is permanently unknown whether the new length survives a power failure, even if a
    /// later sync succeeds.
    #[error("{0}; the file's new length may not be durable")]
    Unsynced(#[source] IoError),
}

impl SparseFile {
    /// Opens and locks an existing file.
    ///
    /// # Errors
    /// Returns `NotFound` if the file does not exist, or `Locked` if it is already open as a `SparseFile`.
    pub fn open(path: &Path) -> Result<Self, IoError> {
        Self::open_and_lock(path, Access::Write, "open")
    }

    /// Creates and locks an empty file, which must not exist yet. The directory entry is durable only after
    /// [`sync_dir`](super::blocking::sync_dir) on its directory.
    ///
    /// # Errors
    /// Returns `AlreadyExists` if the file exists, or `Locked` if another caller opened and locked the new file first.
    pub fn create_new(path: &Path) -> Result<Self, IoError> {
        Self::open_and_lock(path, Access::CreateNew, "create")
    }

    fn open_and_lock(
        path: &Path,
        access: Access,
        operation: &'static str,
    ) -> Result<Self, IoError> {
        let fail = |error| IoError::new(operation, Some(path), error);
        let file = HostFile::open(path, access).map_err(fail)?;
        if !file.try_lock().map_err(fail)? {
            let text = "the file is already open and locked";
            return Err(IoError::with_kind(IoErrorKind::Locked, operation, Some(path), text));
        }
        let len = file.len().map_err(fail)?;
        Ok(Self { file, path: path.to_owned(), len })
    }

    /// Returns the path with which the file was opened.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the length in bytes, as found when the file was opened or as last set. The length is durable if the last
    /// [`extend`](Self::extend) or [`sync`](Self::sync) succeeded. Its durability is unknown for a newly opened file.
    #[must_use]
    #[expect(
        clippy::len_without_is_empty,
        reason = "the length stores a number; the file has no content"
    )]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Durably extends the file to `len` bytes with `ftruncate` and `fdatasync`. Blocks the calling thread.
    ///
    /// # Errors
    /// See [`ExtendError`]. Returns `Refused` if the file system is full, a quota is exceeded, `len` exceeds the file
    /// size limit of the file system or the process, or another program has extended the file beyond `len`.
    ///
    /// # Panics
    /// Panics if `len` is less than [`len`](Self::len), because the file must not shrink.
    pub fn extend(&mut self, len: u64) -> Result<(), ExtendError> {
        assert!(
            len >= self.len,
            "invalid length change of {} from {} to {len}",
            self.path.display(),
            self.len
        );
        let failed = |operation, error| IoError::new(operation, Some(&self.path), error);
        let found = self.file.len().map_err(|error| ExtendError::Refused(failed("stat", error)))?;
        if found > len {
            let text =
                format!("another program has extended the file to {found} bytes, more than {len}");
            let error = failed("lengthen", io::Error::other(text));
            return Err(ExtendError::Refused(error));
        }
        let lengthened = self.file.set_len(len);
        lengthened.map_err(|error| ExtendError::Refused(failed("lengthen", error)))?;
        self.len = len;
        self.file.sync_data().map_err(|error| ExtendError::Unsynced(failed("sync", error)))
    }

    /// Durably truncates the file to `len` bytes and closes it. After an error, or a power failure during the call, the
    /// file has either the old or the new length. Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if the file could not be truncated or synced.
    ///
    /// # Panics
    /// Panics if `len` is greater than [`len`](Self::len).
    pub fn shorten(self, len: u64) -> Result<(), IoError> {
        assert!(
            len <= self.len,
            "invalid length change of {} from {} to {len}",
            self.path.display(),
            self.len
        );
        let cut = self.file.set_len(len).and_then(|()| self.file.sync_data());
        cut.map_err(|error| IoError::new("shorten", Some(&self.path), error))
    }

    /// Syncs the length that the file had when it was opened. Another program or an earlier run of this process may
    /// have crashed before syncing that length. Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if the sync fails. The durable length is then unknown.
    pub fn sync(&mut self) -> Result<(), IoError> {
        self.file.sync_data().map_err(|error| IoError::new("sync", Some(&self.path), error))
    }

    /// Returns the disk space allocated to the file, in bytes.
    ///
    /// # Errors
    /// Fails if the operating system cannot report the allocation.
    pub fn allocated_bytes(&self) -> Result<u64, IoError> {
        self.file.allocated().map_err(|error| IoError::new("stat", Some(&self.path), error))
    }

    /// Returns the largest file length that is a power of two, does not exceed `most`, and is allowed in `directory` by
    /// both the file system and the process's limit. Tests the lengths on a temporary file, which is deleted
    /// afterwards.
    ///
    /// # Errors
    /// Returns `FileTooLarge` if no length is allowed, or the error that prevents creating a file in `directory`.
    ///
    /// # Panics
    /// Panics if `most` is not a power of two.
    pub fn len_max(directory: &Path, most: u64) -> Result<u64, IoError> {
        assert!(most.is_power_of_two(), "{most} is not a power of two");
        let path = directory.join(temporary::probe(rng::entropy_u64()));
        let fail = |error| IoError::new("probe", Some(&path), error);
        let file = HostFile::open(&path, Access::CreateNew).map_err(fail)?;
        let found = find_max_length(&file, most).map_err(fail);
        host::remove_file(&path).map_err(fail)?;
        found
    }
}

/// Halves the length, starting at `most`, until the file system accepts it. Nearly all file systems accept `most`.
fn find_max_length(file: &HostFile, most: u64) -> io::Result<u64> {
    let mut len = most;
    loop {
        match file.set_len(len) {
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge && len > 1 => len /= 2,
            result => return result.map(|()| len),
        }
    }
}
