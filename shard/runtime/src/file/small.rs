//! Async whole-file and directory operations, which run on the core's blocking thread pool.
//!
//! [`blocking`] and [`host`] implement the steps. Each operation starts when it is first polled, and dropping its
//! future does not cancel it.

use crate::error::{IoError, IoErrorKind};
use crate::file::descriptors::DescriptorRetry;
use crate::file::{Sync, blocking, host, temporary};
use crate::limits::SMALL_FILE_BYTES_MAX;
use crate::rng;
use crate::task::spawn_blocking;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A directory entry.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Entry {
    /// File name, without its directory.
    pub name: String,
    /// Length in bytes. For a directory, the value depends on the file system.
    pub len: u64,
    /// Whether the entry is a directory.
    pub is_dir: bool,
}

/// Runs `call` with `path` on the blocking pool and adds the operation and path to its error. Retries `call` if it
/// fails because the process has too many open files. The retry is safe even for an append, because that error occurs
/// when the file is opened, before anything is written.
async fn on_path<R: Send + 'static>(
    operation: &'static str,
    path: impl AsRef<Path>,
    call: impl Fn(&Path) -> io::Result<R> + Send + std::marker::Sync + 'static,
) -> Result<R, IoError> {
    let given = Arc::new((path.as_ref().to_owned(), call));
    let mut patience = DescriptorRetry::new();
    loop {
        let shared = Arc::clone(&given);
        let called = spawn_blocking(move || (shared.1)(&shared.0)).await;
        let result = called.unwrap_or_else(|panicked| Err(io::Error::other(panicked)));
        match result.map_err(|error| IoError::new(operation, Some(&given.0), error)) {
            Err(error) if error.kind() == IoErrorKind::TooManyFiles && patience.wait().await => {}
            result => return result,
        }
    }
}

/// Reads a whole file of at most `max` bytes.
///
/// # Errors
/// Returns `TooLarge` if the file is longer than `max` bytes, `NotFound` if it does not exist, or another I/O error.
///
/// # Panics
/// Panics if `max` exceeds [`SMALL_FILE_BYTES_MAX`], or if called outside a core.
pub async fn read_small(path: impl AsRef<Path>, max: usize) -> Result<Vec<u8>, IoError> {
    assert!(max <= SMALL_FILE_BYTES_MAX, "a limit of {max} bytes exceeds SMALL_FILE_BYTES_MAX");
    let path = path.as_ref();
    let content = on_path("read", path, move |path| blocking::read_start(path, max + 1)).await?;
    if content.len() > max {
        let text = format!("the file is longer than {max} bytes");
        return Err(IoError::with_kind(IoErrorKind::TooLarge, "read", Some(path), &text));
    }
    Ok(content)
}

/// Replaces a file atomically and durably: after a crash it has either the complete old or the complete new content.
/// Completes when the new content is on stable storage under `path`. If the process ends first, it may leave a file
/// that [`is_temporary`](super::is_temporary) recognizes.
///
/// # Errors
/// On failure the file keeps its old content. The exception is a failed directory sync, after which a power failure may
/// leave either content.
///
/// # Panics
/// Panics if called outside a core.
pub async fn write_small_atomic(path: impl AsRef<Path>, bytes: Vec<u8>) -> Result<(), IoError> {
    let number = rng::entropy_u64();
    on_path("write", path, move |path| {
        let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        let staged = temporary::staged(name, number);
        blocking::write_atomic(path, &staged, &bytes)
    })
    .await
}

/// Overwrites the range at `position` of an existing small file with `bytes`, and completes when the write is durable.
/// This takes one call on the blocking pool, whereas using a [`DirectFile`](super::DirectFile) would take ten.
///
/// # Errors
/// Fails if the bytes could not all be written and synced. The content of the range is then unknown.
///
/// # Panics
/// Panics if called outside a core.
pub async fn write_over(
    path: impl AsRef<Path>,
    position: u64,
    bytes: Vec<u8>,
) -> Result<(), IoError> {
    on_path("write", path, move |path| blocking::write_over(path, position, &bytes)).await
}

/// Appends `bytes` to a file, creating the file if needed. Intended for journals of rare events, not for data.
///
/// # Errors
/// Fails if the bytes could not all be written. Some of them may have been written.
///
/// # Panics
/// Panics if called outside a core.
pub async fn append(path: impl AsRef<Path>, bytes: Vec<u8>, sync: Sync) -> Result<(), IoError> {
    on_path("append to", path, move |path| blocking::append(path, &bytes, sync)).await
}

/// Durably creates a directory and its parents. Existing directories are left unchanged; see
/// [`blocking::create_dir_all`].
///
/// # Errors
/// Fails if one of the directories cannot be created.
///
/// # Panics
/// Panics if called outside a core.
pub async fn create_dir_all(path: impl AsRef<Path>) -> Result<(), IoError> {
    on_path("create the directory", path, blocking::create_dir_all).await
}

/// Returns the entries of a directory, sorted by name. Names that are not valid UTF-8 contain replacement characters.
///
/// # Errors
/// Fails if the directory cannot be read.
///
/// # Panics
/// Panics if called outside a core.
pub async fn list_dir(path: impl AsRef<Path>) -> Result<Vec<Entry>, IoError> {
    on_path("list", path, blocking::list_dir).await
}

/// Removes a file. The removal is durable after [`sync_dir`].
///
/// # Errors
/// Fails if the file does not exist or may not be removed.
///
/// # Panics
/// Panics if called outside a core.
pub async fn remove_file(path: impl AsRef<Path>) -> Result<(), IoError> {
    on_path("remove", path, host::remove_file).await
}

/// Removes a directory and all of its contents. The removal is durable after [`sync_dir`] on the parent.
///
/// # Errors
/// Fails if the process is not permitted to remove an entry. Other entries may already have been removed.
///
/// # Panics
/// Panics if called outside a core.
pub async fn remove_dir_all(path: impl AsRef<Path>) -> Result<(), IoError> {
    on_path("remove the directory", path, host::remove_dir_all).await
}

/// Renames `from` to `to`, replacing `to` if it exists. The rename is durable after [`sync_dir`] on both directories.
///
/// # Errors
/// Fails if the rename is not possible. Nothing has changed in that case.
///
/// # Panics
/// Panics if called outside a core.
pub async fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<(), IoError> {
    let to = to.as_ref().to_owned();
    on_path("rename", from, move |from| host::rename(from, &to)).await
}

/// Makes the entries of a directory durable.
///
/// # Errors
/// Fails if the device reports an error.
///
/// # Panics
/// Panics if called outside a core.
pub async fn sync_dir(path: impl AsRef<Path>) -> Result<(), IoError> {
    on_path("sync the directory", path, blocking::sync_dir).await
}

/// Returns whether a file or directory exists at `path`.
///
/// # Errors
/// Fails if the operating system cannot determine whether the path exists.
///
/// # Panics
/// Panics if called outside a core.
pub async fn exists(path: impl AsRef<Path>) -> Result<bool, IoError> {
    on_path("look for", path, blocking::exists).await
}

/// Returns the number of bytes that this process may still write to the file system of `directory`.
///
/// # Errors
/// Fails if the operating system cannot report the free space.
///
/// # Panics
/// Panics if called outside a core.
pub async fn free_space(directory: impl AsRef<Path>) -> Result<u64, IoError> {
    on_path("get the free space of", directory, host::free_space).await
}
