//! Direct I/O files on glommio. Each file has two handles, and its size is queried through its descriptor. A device is
//! probed before a file on it is opened. Each call performs one transfer; [`file::direct`](crate::file) completes short
//! transfers.

use super::descriptor::lend;
use super::memory::{FrozenBuffer, Memory, ReadBytes};
use crate::error::IoError;
use crate::file::temporary;
use crate::limits::PROBE_FILE_BYTES;
use crate::rng;
use crate::task::spawn_blocking;
use glommio::GlommioError;
use glommio::io::{DmaFile, OpenOptions};
use rustix::fs::{FallocateFlags, OFlags};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;

thread_local! {
    /// The devices that this thread's executor has probed. The first direct file that it opened on each of them was a
    /// probe file.
    static PROBED: RefCell<BTreeSet<u64>> = const { RefCell::new(BTreeSet::new()) };
}

/// A file open for direct I/O.
#[derive(Debug)]
pub(crate) struct DirectFile {
    /// Handle for unsynced writes, which are in the file when they complete.
    plain: DmaFile,
    /// Handle with `O_DSYNC`, whose writes are on stable storage when they complete. A write plus `fdatasync` would be
    /// two operations. In addition, `fdatasync` runs on a kernel worker, which gets no CPU time while the core spins.
    synced: DmaFile,
}

impl DirectFile {
    /// Opens an existing file. With `create`, creates the file instead and fails if it exists. The path must not
    /// contain a zero byte, or glommio panics. If the file was created but cannot be opened for direct I/O, it is
    /// removed.
    pub(crate) async fn open(path: &Path, create: bool) -> Result<Self, IoError> {
        let operation = if create { "create" } else { "open" };
        probe_device(path, create).await?;
        let fail = |error| IoError::new(operation, Some(path), error);
        let named = path.to_owned();
        let held = off_core(move || open_buffered(&named, create)).await.map_err(fail)?;
        let opened = Self::open_both(&held).await;
        if create && opened.is_err() {
            let made = path.to_owned();
            off_core(move || std::fs::remove_file(made)).await.map_err(fail)?;
        }
        opened.map_err(fail)
    }

    async fn open_both(held: &File) -> io::Result<Self> {
        let plain = open_held(held, OFlags::empty()).await?;
        match open_held(held, OFlags::DSYNC).await {
            Ok(synced) => Ok(Self { plain, synced }),
            Err(error) => {
                close(plain).await?;
                Err(error)
            }
        }
    }

    /// Writes `frozen`, without its first `skip` bytes, at `position` in one transfer. All offsets and lengths are
    /// multiples of 4 KiB. Returns the number of bytes written, because glommio treats a short write as a success.
    pub(crate) async fn write_once(
        &self,
        position: u64,
        frozen: &FrozenBuffer,
        skip: usize,
        sync: bool,
    ) -> io::Result<usize> {
        let file = if sync { &self.synced } else { &self.plain };
        let piece = if skip == 0 {
            Rc::clone(&frozen.piece)
        } else {
            // glommio only writes whole buffers, so the remainder of a short write must be copied.
            let rest = &frozen.bytes()[skip..];
            let mut copy = Memory::heap(rest.len());
            copy.bytes_mut().copy_from_slice(rest);
            copy.freeze(rest.len()).piece
        };
        file.write_rc_at(piece, position).await.map_err(error_of)
    }

    /// Reads at most `len` bytes at `position` in one transfer. Both values must be multiples of 4 KiB.
    pub(crate) async fn read_once(&self, position: u64, len: usize) -> io::Result<ReadBytes> {
        // glommio's unaligned read returns the requested length instead of the length actually read.
        let result = self.plain.read_at_aligned(position, len).await.map_err(error_of)?;
        Ok(ReadBytes { result })
    }

    /// Returns the length in bytes. Queries the descriptor directly, because glommio's own method uses the path, which
    /// is stale after a rename.
    pub(crate) fn len(&self) -> io::Result<u64> {
        let stat = rustix::fs::fstat(lend(&self.plain))?;
        Ok(u64::try_from(stat.st_size).unwrap_or(0))
    }

    /// Returns the device and inode number.
    pub(crate) fn identity(&self) -> io::Result<(u64, u64)> {
        let stat = rustix::fs::fstat(lend(&self.plain))?;
        Ok((stat.st_dev, stat.st_ino))
    }

    /// Allocates the blocks of `0..len`, and extends the file to at least that length.
    pub(crate) async fn preallocate(&self, len: u64) -> io::Result<()> {
        self.off_core(move |file| rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len))
            .await
    }

    /// Truncates or extends the file to `len` bytes.
    pub(crate) async fn set_len(&self, len: u64) -> io::Result<()> {
        self.off_core(move |file| rustix::fs::ftruncate(file, len)).await
    }

    /// Flushes the writes of both handles to stable storage.
    pub(crate) async fn sync_data(&self) -> io::Result<()> {
        // Do not sync through `io_uring`, because the kernel would run the sync on a worker bound to this core's CPU.
        // While the core spins, such a sync was measured to take three times as long as the write.
        self.off_core(|file| rustix::fs::fdatasync(file)).await
    }

    /// Closes both handles.
    pub(crate) async fn close(self) -> io::Result<()> {
        let plain = close(self.plain).await;
        let synced = close(self.synced).await;
        plain.and(synced)
    }

    /// Runs a system call that may block on the blocking pool, with a duplicate of the descriptor.
    async fn off_core(
        &self,
        call: impl FnOnce(&OwnedFd) -> rustix::io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let owned = lend(&self.plain).try_clone_to_owned()?;
        off_core(move || call(&owned).map_err(io::Error::from)).await
    }
}

async fn close(file: DmaFile) -> io::Result<()> {
    file.close().await.map_err(error_of)
}

/// Opens a file without direct I/O, to keep a reference that survives a rename or removal.
fn open_buffered(path: &Path, create: bool) -> io::Result<File> {
    std::fs::OpenOptions::new().read(true).write(true).create_new(create).mode(0o600).open(path)
}

/// Opens a direct I/O handle for the already open file `held`.
///
/// After opening a path, glommio looks up the path again to find its file system and its device, and panics if the file
/// system lookup fails. A concurrent removal or rename would therefore crash the core. To avoid that, this function
/// opens the file through `/proc/self/fd`, which refers to the file itself for as long as `held` is open.
async fn open_held(held: &File, flags: OFlags) -> io::Result<DmaFile> {
    let name = PathBuf::from(format!("/proc/self/fd/{}", held.as_raw_fd()));
    let mut options = OpenOptions::new();
    options.read(true).write(true).custom_flags(flag_bits(flags));
    match options.dma_open(&name).await.map_err(error_of) {
        // The file exists, so `NotFound` refers to `/proc`. The caller must not conclude that the file is missing.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(io::Error::other(
            "files are opened through /proc, which is not available: mount /proc",
        )),
        result => result,
    }
}

/// Extracts the operating system error from a glommio error.
pub(super) fn error_of(error: GlommioError<()>) -> io::Error {
    match error.raw_os_error() {
        Some(number) => io::Error::from_raw_os_error(number),
        None => error.into(),
    }
}

/// Converts `flags` to the integer that glommio expects.
fn flag_bits(flags: OFlags) -> i32 {
    i32::try_from(flags.bits()).expect("open flags fit in an int, the type that open(2) accepts")
}

/// Ensures that, on each device, the first direct file that this executor opens contains data.
///
/// To detect whether polled I/O works on a device, glommio reads from the first file that it opens there. A read of an
/// empty file, a hole or a preallocated block never reaches the device, so polled I/O appears to work even if it is
/// unsupported. Every later read then fails with `EOPNOTSUPP`. This function therefore writes and syncs a one-block
/// file in the same directory as `path`, opens it, and deletes it.
async fn probe_device(path: &Path, create: bool) -> Result<(), IoError> {
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
        _ => PathBuf::from("."),
    };
    let fail = |error| IoError::new("probe the device of", Some(path), error);
    let asked = parent.clone();
    let device = off_core(move || std::fs::metadata(&asked).map(|meta| meta.dev()));
    let device = device.await.map_err(fail)?;
    if PROBED.with_borrow(|probed| probed.contains(&device)) {
        return Ok(());
    }
    let file = parent.join(temporary::probe(rng::entropy_u64()));
    let (written, removed) = (file.clone(), file.clone());
    let made = off_core(move || write_probe(&written)).await;
    let opened = match made {
        Ok(held) => match open_held(&held, OFlags::empty()).await {
            Ok(probe) => close(probe).await,
            Err(error) => Err(error),
        },
        Err(error) => Err(error),
    };
    let gone = off_core(move || std::fs::remove_file(removed)).await;
    match opened {
        Ok(()) => {
            gone.map_err(fail)?;
            PROBED.with_borrow_mut(|probed| probed.insert(device));
            Ok(())
        }
        // Files must remain readable on a full or read-only device, where no probe file can be written. Our existing
        // files start with a block of data, so they also work as a probe. The device is not marked as probed, so the
        // next open tries again.
        Err(error) if !create && is_out_of_space(&error) => {
            tracing::warn!(path = %path.display(), %error, "device could not be probed");
            Ok(())
        }
        Err(error) => Err(fail(error)),
    }
}

fn is_out_of_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull
            | io::ErrorKind::QuotaExceeded
            | io::ErrorKind::ReadOnlyFilesystem
            | io::ErrorKind::PermissionDenied
    )
}

fn write_probe(path: &Path) -> io::Result<File> {
    let mut file = open_buffered(path, true)?;
    file.write_all(&[0x5a; PROBE_FILE_BYTES])?;
    file.sync_all()?;
    Ok(file)
}

/// Runs `call` on the blocking pool and converts a panic into an error.
async fn off_core<R: Send + 'static>(
    call: impl FnOnce() -> io::Result<R> + Send + 'static,
) -> io::Result<R> {
    spawn_blocking(call).await.unwrap_or_else(|panicked| Err(io::Error::other(panicked)))
}
