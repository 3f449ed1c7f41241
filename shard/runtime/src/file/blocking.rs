//! Blocking whole-file and directory operations, for use before a core starts or on the thread pool.
//!
//! Never call them on a core, because they would stall it. On a core, use the functions in [`file`](crate::file), which
//! run the same steps on the pool. Errors are plain operating system errors without an operation or a path; the caller
//! knows both and can give better context.

use crate::file::host::{self, Access, HostFile};
use crate::file::{Entry, FileLock, Sync};
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

/// The result of an attempt to lock a file.
#[derive(Debug)]
pub enum LockOutcome {
    /// The lock was acquired.
    Acquired(FileLock),
    /// Another holder has the lock.
    Contended {
        /// The first bytes that the holder wrote to the lock file. Empty if the file cannot be read.
        content: Vec<u8>,
    },
}

/// Returns whether `path` exists.
///
/// # Errors
/// Fails if the metadata cannot be read.
pub fn exists(path: &Path) -> io::Result<bool> {
    match host::metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns whether `path` is a directory.
///
/// # Errors
/// Returns `NotFound` if `path` does not exist, `NotADirectory` if one of its ancestors is not a directory, or another
/// system error.
pub fn is_dir(path: &Path) -> io::Result<bool> {
    host::metadata(path).map(|found| found.is_dir)
}

/// Returns a file's permission bits for group and others. Zero means that they have no access.
///
/// # Errors
/// Fails if the metadata cannot be read.
pub fn mode_of_others(path: &Path) -> io::Result<u32> {
    host::metadata(path).map(|found| found.mode_of_others)
}

/// Returns the creation time of a file or directory in nanoseconds since 1970, or `None` if the file system does not
/// record it. It survives renames and restarts and cannot be set, so it distinguishes a copy from the original.
///
/// # Errors
/// Fails if the metadata cannot be read.
pub fn created_ns(path: &Path) -> io::Result<Option<u64>> {
    host::metadata(path).map(|found| found.created_ns)
}

/// Returns the entries of a directory, sorted by name. Names that are not UTF-8 contain replacement characters.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn list_dir(path: &Path) -> io::Result<Vec<Entry>> {
    host::list(path)
}

/// Durably creates a directory and its missing ancestors, so that only their owner can access them. Also makes the
/// directory entry of the nearest existing ancestor durable. If the directory already exists, does nothing. In that
/// case its entry may not be durable, because its creator may have exited before syncing it. A caller that needs a
/// durable entry must then sync the parent directory.
///
/// If this process lacks read permission for a parent directory, it cannot sync that directory. The file system then
/// decides when the new entry becomes durable.
///
/// # Errors
/// Fails if a directory cannot be created or made durable. Its ancestors may have been created.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && host::metadata(path).is_err();
    let mut missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    if missing.is_empty() && host::metadata(path).is_ok_and(|found| !found.is_dir) {
        missing.push(path); // Let `create_dir` report the error.
    }
    if let Some(top) = missing.last() {
        // Sync the entry of the nearest existing ancestor, because another core may have just created it and not synced
        // it yet.
        sync_name(&parent(top))?;
    }
    // Create top-down, and make each directory durable before creating the next. If the process crashes midway, a later
    // power failure can lose only the deepest directory created so far.
    for made in missing.into_iter().rev() {
        if let Err(error) = host::create_dir(made) {
            // Another core may have created the directory first.
            let there = error.kind() == io::ErrorKind::AlreadyExists && is_dir(made)?;
            if !there {
                return Err(error);
            }
        }
        sync_name(made)?;
    }
    Ok(())
}

/// Restricts an existing directory, and thus its contents, to its owner if all local users have access to it. Access by
/// the owner's group alone is assumed to be deliberate and is left unchanged. Returns a message for the operator if the
/// contents were or remain exposed.
#[must_use]
pub fn make_private(path: &Path) -> Option<String> {
    mode_of_others(path).ok().filter(|mode| mode & 0o007 != 0)?;
    let shown = path.display();
    Some(match host::restrict_dir(path) {
        Ok(()) if list_dir(path).is_ok_and(|entries| entries.is_empty()) => return None,
        Ok(()) => format!(
            "{shown} was open to all users of this machine, and is now private to its owner"
        ),
        Err(error) => {
            format!("all users of this machine can read {shown}: run `chmod 700` on it ({error})")
        }
    })
}

/// Makes the directory entry of `path` durable, if its parent directory is readable.
fn sync_name(path: &Path) -> io::Result<()> {
    let parent = parent(path);
    match host::sync_dir(&parent) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            tracing::warn!(path = %parent.display(), "cannot sync the directory without permission to read it");
            Ok(())
        }
        result => result,
    }
}

/// Makes the entries of a directory durable.
///
/// # Errors
/// Fails if the directory cannot be opened or the device fails.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    host::sync_dir(path)
}

/// Removes a file. The removal is durable after [`sync_dir`].
///
/// # Errors
/// Fails if the file does not exist or may not be removed.
pub fn remove_file(path: &Path) -> io::Result<()> {
    host::remove_file(path)
}

/// Reads the first `max` bytes of a file, or the whole file if it is shorter.
///
/// # Errors
/// Returns `NotFound` if the file does not exist, or another system error.
pub fn read_start(path: &Path, max: usize) -> io::Result<Vec<u8>> {
    HostFile::open(path, Access::Read)?.read_start(max)
}

/// Replaces a file atomically and durably. After a crash it contains either its old content or all of `bytes`.
///
/// The content is first written to a file named `staged` in the same directory, overwriting any such file. A crash may
/// leave that file behind.
///
/// # Errors
/// On error, the file normally keeps its old content. The exception is when only the directory sync failed. A power
/// failure may then leave either version.
pub fn write_atomic(path: &Path, staged: impl AsRef<OsStr>, bytes: &[u8]) -> io::Result<()> {
    let staged = path.with_file_name(staged.as_ref());
    let replaced = stage(&staged, bytes).and_then(|()| host::rename(&staged, path));
    if let Err(error) = replaced {
        // Report the first error. If the staged file remains, its name identifies it as temporary.
        host::remove_file(&staged).ok();
        return Err(error);
    }
    host::sync_dir(&parent(path))
}

/// Atomically and durably creates a file that other users cannot read. After a crash it is either complete or absent.
/// Unlike [`write_atomic`], this never replaces an existing file.
///
/// # Errors
/// Returns `AlreadyExists` if the file exists.
pub fn create_private(path: &Path, staged: impl AsRef<OsStr>, bytes: &[u8]) -> io::Result<()> {
    if exists(path)? {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    let staged = path.with_file_name(staged.as_ref());
    // Remove any staged file that a crash left behind, because its permissions are unknown.
    match host::remove_file(&staged) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = HostFile::open(&staged, Access::CreatePrivate)?;
    append_all(&file, bytes)?;
    file.sync_all()?;
    host::rename(&staged, path)?;
    host::sync_dir(&parent(path))
}

fn stage(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = HostFile::open(path, Access::Append)?;
    file.set_len(0)?;
    append_all(&file, bytes)?;
    file.sync_all()
}

/// Appends `bytes` to a file, and creates the file if necessary.
///
/// # Errors
/// Fails if not all bytes were written. Some of them may have been.
pub fn append(path: &Path, bytes: &[u8], sync: Sync) -> io::Result<()> {
    let file = HostFile::open(path, Access::Append)?;
    append_all(&file, bytes)?;
    match sync {
        Sync::No => Ok(()),
        Sync::Data => file.sync_data(),
    }
}

/// Durably overwrites an existing file with `bytes` at `position`.
///
/// # Errors
/// Fails if not all bytes were written and synced. The content of that range is then unknown.
pub fn write_over(path: &Path, position: u64, bytes: &[u8]) -> io::Result<()> {
    let file = HostFile::open(path, Access::Write)?;
    let mut at = position;
    write_all(bytes, |rest| {
        let taken = file.write_once(at, rest)?;
        at += taken as u64;
        Ok(taken)
    })?;
    file.sync_data()
}

/// Creates the file if necessary and locks it without waiting. The lock excludes all other openers, including those in
/// this process. If it is already held, returns the first `content_max` bytes of the file, which identify the holder.
///
/// # Errors
/// Fails if the file cannot be opened, or if the file system does not support locks.
pub fn lock(path: &Path, content_max: usize) -> io::Result<LockOutcome> {
    let file = HostFile::open(path, Access::Append)?;
    if file.try_lock()? {
        return Ok(LockOutcome::Acquired(FileLock::new(file, path)));
    }
    // The file is locked by its holder even if its content is unreadable. The result then just lacks the holder's
    // details.
    let content = file.read_start(content_max).unwrap_or_default();
    Ok(LockOutcome::Contended { content })
}

/// Returns the id of this process, for use as the content of a lock file.
#[must_use]
pub fn process_id() -> u32 {
    host::process_id()
}

/// Appends all of `bytes`.
pub(super) fn append_all(file: &HostFile, bytes: &[u8]) -> io::Result<()> {
    write_all(bytes, |rest| file.append_once(rest))
}

/// Calls `write` until it has accepted all of `bytes`, because one call may accept only part of them.
fn write_all(bytes: &[u8], mut write: impl FnMut(&[u8]) -> io::Result<usize>) -> io::Result<()> {
    let mut rest = bytes;
    while !rest.is_empty() {
        match write(rest) {
            Ok(0) => {
                let text = "failed to write whole buffer";
                return Err(io::Error::new(io::ErrorKind::WriteZero, text));
            }
            Ok(taken) => rest = &rest[taken..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the parent directory of `path`: the current directory for a bare name, and the root for the root.
fn parent(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => PathBuf::from("."),
        Some(parent) => parent.to_owned(),
        None => path.to_owned(),
    }
}
