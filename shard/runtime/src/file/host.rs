//! Operations on paths and whole files, with one function per system call.
//!
//! All functions block. In a simulation, the node's simulated disk executes them. Sequences of calls (stage, sync,
//! rename, sync the directory) are composed in [`blocking`](super::blocking), so their order is the same on real and
//! simulated disks.

use crate::file::Entry;
use crate::sim::{self, files};
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::SystemTime;

/// Size in bytes of the unit that `st_blocks` counts, independent of the file system's block size.
const STAT_BLOCK_BYTES: u64 = 512;

/// The mode in which a file is opened.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Access {
    /// Read only. The file must exist.
    Read,
    /// Read, truncate and append. The file is created if it does not exist.
    Append,
    /// Read and write. The file must exist.
    Write,
    /// Read and write. The file must not exist.
    CreateNew,
    /// Like [`Access::CreateNew`], but for appending, and no other user may read the file.
    CreatePrivate,
}

/// Metadata of a file or directory.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct FileMetadata {
    /// Length in bytes. For a directory, the value depends on the file system.
    pub(crate) len: u64,
    pub(crate) is_dir: bool,
    /// Permission bits for group and others. Zero on a simulated disk, which has no users.
    pub(crate) mode_of_others: u32,
    /// Creation time in nanoseconds since 1970, if the file system records it. A simulated disk does not.
    pub(crate) created_ns: Option<u64>,
}

/// An open file. Dropping it closes the file and releases its lock.
#[derive(Debug)]
pub(crate) enum HostFile {
    /// A file of the operating system.
    System(File),
    /// A file on a simulated disk.
    Simulated(files::File),
}

impl HostFile {
    pub(crate) fn open(path: &Path, access: Access) -> io::Result<Self> {
        if let Some(opened) = files::File::open(path, access) {
            return opened.map(Self::Simulated);
        }
        let mut options = OpenOptions::new();
        options.read(true).mode(0o600);
        match access {
            Access::Read => {}
            Access::Append => _ = options.append(true).create(true),
            Access::Write => _ = options.write(true),
            Access::CreateNew => _ = options.write(true).create_new(true),
            Access::CreatePrivate => _ = options.append(true).create_new(true),
        }
        options.open(path).map(Self::System)
    }

    /// Reads the first `max` bytes of a newly opened file, or the whole file if it is shorter.
    pub(crate) fn read_start(&self, max: usize) -> io::Result<Vec<u8>> {
        match self {
            Self::System(file) => {
                let mut content = Vec::new();
                file.take(max as u64).read_to_end(&mut content)?;
                Ok(content)
            }
            Self::Simulated(file) => file.read_start(max),
        }
    }

    /// Appends a prefix of `bytes` and returns the number of bytes written.
    pub(crate) fn append_once(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::System(file) => (&mut &*file).write(bytes),
            Self::Simulated(file) => file.append_once(bytes),
        }
    }

    /// Writes a prefix of `bytes` at `position` and returns the number of bytes written.
    pub(crate) fn write_once(&self, position: u64, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::System(file) => file.write_at(bytes, position),
            Self::Simulated(file) => file.write_once(position, bytes),
        }
    }

    /// Returns the file length in bytes.
    pub(crate) fn len(&self) -> io::Result<u64> {
        match self {
            Self::System(file) => file.metadata().map(|meta| meta.len()),
            Self::Simulated(file) => file.len(),
        }
    }

    /// Returns the disk space allocated to the file, in bytes.
    pub(crate) fn allocated(&self) -> io::Result<u64> {
        match self {
            Self::System(file) => file.metadata().map(|meta| meta.blocks() * STAT_BLOCK_BYTES),
            Self::Simulated(file) => file.allocated(),
        }
    }

    /// Truncates the file, or extends it with zeros.
    pub(crate) fn set_len(&self, len: u64) -> io::Result<()> {
        match self {
            Self::System(file) => file.set_len(len),
            Self::Simulated(file) => file.set_len(len),
        }
    }

    /// Flushes content, length and attributes to stable storage, but not the directory entry.
    pub(crate) fn sync_all(&self) -> io::Result<()> {
        match self {
            Self::System(file) => file.sync_all(),
            Self::Simulated(file) => file.sync(),
        }
    }

    /// Flushes content and length to stable storage.
    pub(crate) fn sync_data(&self) -> io::Result<()> {
        match self {
            Self::System(file) => file.sync_data(),
            Self::Simulated(file) => file.sync(),
        }
    }

    /// Locks the file exclusively. Returns `false` if another open handle holds the lock.
    pub(crate) fn try_lock(&self) -> io::Result<bool> {
        match self {
            Self::System(file) => match file.try_lock() {
                Ok(()) => Ok(true),
                Err(TryLockError::WouldBlock) => Ok(false),
                Err(TryLockError::Error(error)) => Err(error),
            },
            Self::Simulated(file) => file.try_lock(),
        }
    }
}

/// Returns the metadata of the file or directory at `path`.
pub(crate) fn metadata(path: &Path) -> io::Result<FileMetadata> {
    if let Some(found) = files::metadata(path) {
        return found.map(|(len, is_dir)| FileMetadata {
            len,
            is_dir,
            mode_of_others: 0,
            created_ns: None,
        });
    }
    fs::metadata(path).map(|meta| FileMetadata {
        len: meta.len(),
        is_dir: meta.is_dir(),
        mode_of_others: meta.mode() & 0o077,
        // `created` fails if the file system does not record the creation time.
        created_ns: meta.created().ok().and_then(since_1970),
    })
}

fn since_1970(time: SystemTime) -> Option<u64> {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    u64::try_from(since.as_nanos()).ok()
}

/// Returns the entries of a directory, sorted by name.
pub(crate) fn list(path: &Path) -> io::Result<Vec<Entry>> {
    if let Some(listed) = files::list(path) {
        let entry = |(name, len, is_dir)| Entry { name, len, is_dir };
        return listed.map(|entries| entries.into_iter().map(entry).collect());
    }
    let mut entries = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let meta = match entry.metadata() {
            Ok(meta) => meta,
            // The entry was removed after the directory was read.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        let name = entry.file_name().to_string_lossy().into_owned();
        entries.push(Entry { name, len: meta.len(), is_dir: meta.is_dir() });
    }
    entries.sort();
    Ok(entries)
}

/// Creates one directory that only its owner can access. The directory must not exist.
pub(crate) fn create_dir(path: &Path) -> io::Result<()> {
    files::create_dir(path).unwrap_or_else(|| DirBuilder::new().mode(0o700).create(path))
}

/// Restricts a directory on the real file system so that only its owner can access it.
pub(crate) fn restrict_dir(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o700))
}

/// Renames `from` to `to`, replacing `to` if it exists.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    files::rename(from, to).unwrap_or_else(|| fs::rename(from, to))
}

pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    files::remove_file(path).unwrap_or_else(|| fs::remove_file(path))
}

/// Removes a directory and all of its contents.
pub(crate) fn remove_dir_all(path: &Path) -> io::Result<()> {
    files::remove_dir_all(path).unwrap_or_else(|| fs::remove_dir_all(path))
}

/// Makes the entries of a directory durable.
pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    if let Some(synced) = files::sync_dir(path) {
        return synced;
    }
    OpenOptions::new().read(true).open(path)?.sync_all()
}

/// Returns the number of bytes that this process may still write to the file system of `directory`.
pub(crate) fn free_space(directory: &Path) -> io::Result<u64> {
    if let Some(bytes) = files::free_space() {
        return Ok(bytes);
    }
    let stat = rustix::fs::statvfs(directory)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Returns the process id, which is the same for all nodes in a simulation.
pub(crate) fn process_id() -> u32 {
    if sim::is_simulated() { 1 } else { std::process::id() }
}
