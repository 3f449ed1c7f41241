//! Direct I/O files. Reads and writes go through the ring, and all other calls run on the blocking pool. Each call
//! performs one transfer; [`file::direct`](crate::file) completes short transfers.

use super::executor::reactor;
use super::memory::{FrozenBuffer, Memory};
use super::ring::Operation;
use crate::error::IoError;
use crate::task::spawn_blocking;
use rustix::fs::{FallocateFlags, FsWord, OFlags};
use rustix::io::ReadWriteFlags;
use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

/// The type number of tmpfs, which has no device and rejects `O_DIRECT` before Linux 6.6.
const TMPFS_MAGIC: FsWord = 0x0102_1994;

/// A file open for direct I/O.
#[derive(Debug)]
pub(crate) struct DirectFile {
    /// The descriptor, shared with the calls in progress.
    file: Arc<File>,
}

impl DirectFile {
    /// Opens an existing file. With `create`, creates the file instead and fails if it exists. If the file was created
    /// but cannot be opened for direct I/O, it is removed.
    pub(crate) async fn open(path: &Path, create: bool) -> Result<Self, IoError> {
        let (operation, owned) = (if create { "create" } else { "open" }, path.to_owned());
        let opened = off_core(move || open_direct(&owned, create)).await;
        let file = opened.map_err(|error| IoError::new(operation, Some(path), error))?;
        Ok(Self { file: Arc::new(file) })
    }

    /// Writes `frozen`, without its first `skip` bytes, at `position` in one transfer. All offsets and lengths are
    /// multiples of 4 KiB. Returns the number of bytes written. With `sync`, the write carries its own sync, which saves
    /// a second operation.
    pub(crate) async fn write_once(
        &self,
        position: u64,
        frozen: &FrozenBuffer,
        skip: usize,
        sync: bool,
    ) -> io::Result<usize> {
        let flags = if sync { ReadWriteFlags::DSYNC } else { ReadWriteFlags::empty() };
        let write = Operation::Write { position, buffer: frozen.clone(), skip, flags };
        reactor().execute(Arc::clone(&self.file), write).await.result
    }

    /// Reads at most `len` bytes at `position` in one transfer. Both values must be multiples of 4 KiB.
    pub(crate) async fn read_once(&self, position: u64, len: usize) -> io::Result<FrozenBuffer> {
        let read = Operation::Read { position, memory: Memory::pooled(len) };
        let completion = reactor().execute(Arc::clone(&self.file), read).await;
        let Some(Operation::Read { memory, .. }) = completion.ended else {
            unreachable!("a read has one completion")
        };
        Ok(memory.freeze(completion.result?))
    }

    /// Returns the length in bytes.
    pub(crate) fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Returns the device and inode number.
    pub(crate) fn identity(&self) -> io::Result<(u64, u64)> {
        self.file.metadata().map(|metadata| (metadata.dev(), metadata.ino()))
    }

    /// Allocates the blocks of `0..len`, and extends the file to at least that length.
    pub(crate) async fn preallocate(&self, len: u64) -> io::Result<()> {
        let file = Arc::clone(&self.file);
        off_core(move || Ok(rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len)?)).await
    }

    /// Truncates or extends the file to `len` bytes.
    pub(crate) async fn set_len(&self, len: u64) -> io::Result<()> {
        let file = Arc::clone(&self.file);
        off_core(move || file.set_len(len)).await
    }

    /// Flushes the completed writes to stable storage.
    pub(crate) async fn sync_data(&self) -> io::Result<()> {
        // Do not sync through `io_uring`, because the kernel would run the sync on a worker bound to this core's CPU.
        // While the core spins, such a sync was measured to take three times as long as the write.
        let file = Arc::clone(&self.file);
        off_core(move || file.sync_data()).await
    }

    /// Closes the file on the pool, because closing a deleted file frees its blocks.
    pub(crate) async fn close(self) -> io::Result<()> {
        spawn_blocking(move || drop(self)).await.map_err(io::Error::other)
    }
}

fn open_direct(path: &Path, create: bool) -> io::Result<File> {
    let file = File::options().read(true).write(true).create_new(create).mode(0o600).open(path)?;
    let made_direct = rustix::fs::fstatfs(&file).and_then(|file_system| match file_system.f_type {
        TMPFS_MAGIC => Ok(()),
        _ => rustix::fs::fcntl_setfl(&file, OFlags::DIRECT),
    });
    if create && made_direct.is_err() {
        std::fs::remove_file(path)?;
    }
    made_direct?;
    Ok(file)
}

/// Runs `call` on the blocking pool and converts a panic into an error.
async fn off_core<R: Send + 'static>(
    call: impl FnOnce() -> io::Result<R> + Send + 'static,
) -> io::Result<R> {
    spawn_blocking(call).await.unwrap_or_else(|panicked| Err(io::Error::other(panicked)))
}
