//! A file for direct I/O.
//!
//! The backend performs single transfers. This module retries short transfers, so all backends share the same retry
//! loops. If the device completes a write or read in full, there is only one transfer, and this module does not copy or
//! allocate.
//!
//! A file may release its descriptors while it is idle; see [`descriptors`].

use super::descriptors::{self, OpenFileGuard};
use crate::backend;
use crate::buffer::{Buffer, Slice};
use crate::error::{IoError, IoErrorKind};
use crate::file::host;
use crate::limits::{ALIGNMENT_BYTES, READ_BYTES_MAX};
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

const ALIGNMENT: u64 = ALIGNMENT_BYTES as u64;

/// Maximum number of consecutive transfers of one range without progress before the device is considered faulty. A
/// signal or a growing file can shorten one transfer, but not this many in a row.
const ATTEMPTS_MAX: u32 = 8;

/// The delay before a call is repeated after `EAGAIN` or `EINTR`. It keeps the core from spinning on a busy device.
const TRANSIENT_BACKOFF: Duration = Duration::from_millis(1);

/// The operation name in an [`IoError`] when a file has released its descriptors and cannot be reopened. The operation
/// that the caller requested was not started.
pub const REOPEN: &str = "reopen";

/// The durability of the written bytes when a write completes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Sync {
    /// The bytes are in the file and survive a crash of the process.
    No,
    /// The bytes and the metadata needed to read them are on stable storage and survive a power failure.
    Data,
}

/// A file opened for reads and writes that bypass the page cache. It belongs to one core.
///
/// Operations may overlap, and the order of overlapping operations is unspecified. If the future of a write is dropped
/// midway, an unknown part of the data was written, possibly none. Close the file with [`close`](DirectFile::close). If
/// it is only dropped, it is closed later, and errors are not reported.
#[derive(Debug)]
pub struct DirectFile {
    slot: Rc<DirectFileState>,
}

/// The part of a direct file's state that is kept even while its descriptors are closed.
#[derive(Debug)]
pub(super) struct DirectFileState {
    /// The path, used in errors and to reopen the file.
    path: RefCell<PathBuf>,
    /// Device and inode number, used to detect that another file now has the same path.
    identity: (u64, u64),
    opened: RefCell<Option<Rc<OpenedDirectFile>>>,
    may_close: Cell<bool>,
    /// Whether the core's list of files that may be closed has this one.
    pub(super) is_candidate: Cell<bool>,
    /// Whether the file was used since the core last searched for a file to close.
    is_used: Cell<bool>,
    /// Number of writes and syncs that are in flight, were dropped midway, or failed with an unknown result. Once a
    /// write or sync has been dropped or has failed, the file never releases its descriptors again.
    unsettled: Cell<u32>,
    /// Number of unsynced writes that have started.
    plain_writes: Cell<u64>,
    /// Number of unsynced writes that have finished.
    plain_writes_ended: Cell<u64>,
    /// Whether all writes that were made without a sync are now on stable storage.
    is_synced: Cell<bool>,
}

/// An open file.
#[derive(Debug)]
pub(super) struct OpenedDirectFile {
    body: backend::DirectFile,
    _counted: OpenFileGuard,
}

impl OpenedDirectFile {
    /// Closes the file. If it is still in use, it is closed when the last use ends.
    pub(super) async fn close(self: Rc<Self>) -> io::Result<()> {
        match Rc::try_unwrap(self) {
            Ok(opened) => opened.body.close().await,
            Err(_in_use) => Ok(()),
        }
    }
}

impl DirectFileState {
    pub(super) fn is_open(&self) -> bool {
        self.opened.borrow().is_some()
    }

    /// Removes and returns the open file if it is idle: no operation is in flight or could still fail, and the file was
    /// not used since the previous call of this method.
    pub(super) fn take_if_idle(&self) -> Option<Rc<OpenedDirectFile>> {
        let was_used = self.is_used.replace(false);
        let is_settled = self.is_synced.get() && self.unsettled.get() == 0;
        let mut opened = self.opened.borrow_mut();
        let is_idle = opened.as_ref().is_some_and(|opened| Rc::strong_count(opened) == 1);
        if is_idle && is_settled && !was_used { opened.take() } else { None }
    }

    /// Records the start of a write or sync.
    fn record_operation_start(&self) {
        self.unsettled.set(self.unsettled.get() + 1);
    }

    /// Records that a write or sync has finished and that its effect on the disk is known.
    fn record_operation_end(&self) {
        self.unsettled.set(self.unsettled.get() - 1);
    }
}

impl DirectFile {
    /// Creates the file and preallocates `len` bytes, which read as zeros. The directory entry is durable only after
    /// [`sync_dir`](super::sync_dir) on its directory.
    ///
    /// # Errors
    /// Fails if the file exists or cannot be created. After `NoSpace`, the file may exist with a shorter length.
    ///
    /// # Panics
    /// Panics if called outside a core.
    pub async fn create_new(path: impl AsRef<Path>, len: u64) -> Result<Self, IoError> {
        let file = Self::open_or_create(path.as_ref(), true).await?;
        if len > 0 {
            file.preallocate(len).await?;
        }
        Ok(file)
    }

    /// Opens an existing file.
    ///
    /// # Errors
    /// Fails if the file does not exist or the process lacks read and write permission.
    ///
    /// # Panics
    /// Panics if called outside a core.
    pub async fn open(path: impl AsRef<Path>) -> Result<Self, IoError> {
        Self::open_or_create(path.as_ref(), false).await
    }

    /// Opens an existing file. With `create`, creates the file instead and fails if it exists.
    async fn open_or_create(path: &Path, create: bool) -> Result<Self, IoError> {
        let (body, counted) = descriptors::open(path, create).await?;
        let identity = body.identity().map_err(|error| IoError::new("stat", Some(path), error))?;
        let slot = DirectFileState {
            path: RefCell::new(path.to_owned()),
            identity,
            opened: RefCell::new(Some(Rc::new(OpenedDirectFile { body, _counted: counted }))),
            may_close: Cell::new(false),
            is_candidate: Cell::new(false),
            is_used: Cell::new(true),
            unsettled: Cell::new(0),
            plain_writes: Cell::new(0),
            plain_writes_ended: Cell::new(0),
            // A newly opened file counts as synced: any writes by earlier processes are resolved before the file is
            // permitted to release its descriptors.
            is_synced: Cell::new(true),
        };
        Ok(Self { slot: Rc::new(slot) })
    }

    /// Allows the core to close this file's descriptors when other files need descriptors. The core does so only while
    /// no operation is in flight and all writes are on stable storage. The next use reopens the file by path, so a
    /// caller that renames the file must call [`DirectFile::renamed`]. If reopening fails, the operation was not
    /// started, and the error's [`operation`](IoError::operation) is [`REOPEN`].
    pub fn permit_descriptor_release(&self) {
        if !self.slot.may_close.replace(true) {
            descriptors::add(&self.slot);
        }
    }

    /// Closes the descriptors now, if that is permitted and no operation is in flight. The next use reopens the file.
    pub async fn release_descriptors(&self) {
        self.slot.is_used.set(false);
        let opened = if self.slot.may_close.get() { self.slot.take_if_idle() } else { None };
        if let Some(opened) = opened
            && let Err(error) = opened.close().await
        {
            tracing::debug!(%error, "cannot close an idle file");
        }
    }

    /// Records the new path of the file after a rename.
    pub fn renamed(&self, path: impl AsRef<Path>) {
        self.slot.path.replace(path.as_ref().to_owned());
    }

    /// Returns the open file, and first reopens it if its descriptors were released.
    async fn opened(&self) -> Result<Rc<OpenedDirectFile>, IoError> {
        self.slot.is_used.set(true);
        let opened = self.slot.opened.borrow().clone();
        match opened {
            Some(opened) => Ok(opened),
            None => Box::pin(self.reopen()).await,
        }
    }

    async fn reopen(&self) -> Result<Rc<OpenedDirectFile>, IoError> {
        let path = self.slot.path.borrow().clone();
        let (body, counted) =
            descriptors::open(&path, false).await.map_err(|error| error.during(REOPEN))?;
        let identity = body.identity().map_err(|error| IoError::new(REOPEN, Some(&path), error))?;
        if identity != self.slot.identity {
            let text = "another file has its name";
            return Err(IoError::with_kind(IoErrorKind::NotFound, REOPEN, Some(&path), text));
        }
        let opened = Rc::new(OpenedDirectFile { body, _counted: counted });
        let faster = self.slot.opened.borrow().clone();
        if let Some(faster) = faster {
            // A concurrent operation has already reopened the file, so this handle is not needed.
            opened.close().await.map_err(|error| IoError::new(REOPEN, Some(&path), error))?;
            return Ok(faster);
        }
        self.slot.opened.replace(Some(Rc::clone(&opened)));
        descriptors::add(&self.slot);
        Ok(opened)
    }

    /// Writes all of `buffer` at `position`. Clones of the buffer remain readable during the write.
    ///
    /// # Errors
    /// Fails if the buffer could not be written completely. The content of the range is then unknown. After a failed
    /// write with [`Sync::Data`], the file can no longer be trusted to become durable.
    ///
    /// # Panics
    /// Panics if `position` or the length is not a multiple of 4096, or if the buffer is empty.
    pub async fn write(&self, position: u64, buffer: &Buffer, sync: Sync) -> Result<(), IoError> {
        assert!(position.is_multiple_of(ALIGNMENT), "position {position}");
        assert!(buffer.len().is_multiple_of(ALIGNMENT_BYTES), "{} bytes", buffer.len());
        assert!(!buffer.is_empty(), "the buffer to write is empty");
        let opened = self.opened().await?;
        let slot = &*self.slot;
        if sync == Sync::No {
            slot.plain_writes.set(slot.plain_writes.get() + 1);
            slot.is_synced.set(false);
        }
        slot.record_operation_start();
        let written = self.write_all(&opened.body, position, buffer, sync).await;
        let is_known = written.as_ref().map_or_else(IoError::is_full, |()| true);
        if is_known {
            slot.record_operation_end();
            if sync == Sync::No {
                slot.plain_writes_ended.set(slot.plain_writes_ended.get() + 1);
            }
        }
        written
    }

    async fn write_all(
        &self,
        body: &backend::DirectFile,
        position: u64,
        buffer: &Buffer,
        sync: Sync,
    ) -> Result<(), IoError> {
        let (fail, sync) = (|error| self.failed("write", error), sync == Sync::Data);
        let (memory, total) = (buffer.memory(), buffer.len());
        let (mut done, mut tries) = (0, 0);
        while done < total {
            // Resume after the last complete block to keep the position aligned. If a write stopped inside a block, the
            // retry may stop inside the same block, even at an earlier byte.
            let whole = done - done % ALIGNMENT_BYTES;
            let at = position + whole as u64;
            let written =
                retry_transient(|| body.write_once(at, memory, whole, sync)).await.map_err(fail)?;
            tries = if whole + written > done { 0 } else { tries + 1 };
            if tries == ATTEMPTS_MAX {
                return Err(fail(io::ErrorKind::WriteZero.into()));
            }
            done = done.max(whole + written);
        }
        Ok(())
    }

    /// Reads `len` bytes at `position`, with any alignment. Returns fewer bytes, possibly none, if the file ends first.
    ///
    /// # Errors
    /// Fails if the device reports an error.
    ///
    /// # Panics
    /// Panics if `len` exceeds [`READ_BYTES_MAX`].
    pub async fn read(&self, position: u64, len: usize) -> Result<Slice, IoError> {
        assert!(
            len <= READ_BYTES_MAX,
            "a read of {len} bytes exceeds the maximum of {READ_BYTES_MAX}"
        );
        if len == 0 {
            return Ok(Slice::empty());
        }
        // Extend the range to block boundaries, because backends only read whole blocks.
        let start = position - position % ALIGNMENT;
        let skip = usize::try_from(position - start).expect("the length is less than one block");
        let blocks = (skip + len).next_multiple_of(ALIGNMENT_BYTES);
        let mut tries = 0;
        let opened = self.opened().await?;
        let fail = |error| self.failed("read", error);
        let bytes = loop {
            let bytes =
                retry_transient(|| opened.body.read_once(start, blocks)).await.map_err(fail)?;
            let found = bytes.bytes().len();
            // A read is short either at the end of the file or because the transfer was interrupted.
            if found == blocks || start + found as u64 >= self.len()? {
                break bytes;
            }
            tries += 1;
            if tries == ATTEMPTS_MAX {
                let text = format!("the device gives {found} of {blocks} bytes");
                return Err(IoError::with_kind(
                    IoErrorKind::Device,
                    "read",
                    Some(&self.path()),
                    &text,
                ));
            }
        };
        let end = (skip + len).min(bytes.bytes().len());
        Ok(Slice::of_read(bytes, skip.min(end)..end))
    }

    /// Allocates the blocks of `0..len` and extends the file to at least that length. The new part reads as zeros. If
    /// the file system cannot preallocate, the file is only extended.
    ///
    /// # Errors
    /// Returns `NoSpace` or `FileTooLarge` if the length does not fit. The file may then have grown partially.
    pub async fn preallocate(&self, len: u64) -> Result<(), IoError> {
        let opened = self.opened().await?;
        let reserved = match retry_transient(|| opened.body.preallocate(len)).await {
            Err(error)
                if is_unsupported(&error) && opened.body.len().is_ok_and(|now| now < len) =>
            {
                opened.body.set_len(len).await
            }
            Err(error) if is_unsupported(&error) => Ok(()),
            reserved => reserved,
        };
        reserved.map_err(|error| self.failed("preallocate", error))
    }

    /// Returns the length of the file in bytes, even if the file was renamed.
    ///
    /// # Errors
    /// Fails if the operating system cannot report the length.
    #[expect(clippy::len_without_is_empty, reason = "a fallible len has no is_empty counterpart")]
    pub fn len(&self) -> Result<u64, IoError> {
        let opened = self.slot.opened.borrow();
        let len = match &*opened {
            Some(opened) => opened.body.len(),
            None => host::metadata(&self.path()).map(|found| found.len),
        };
        len.map_err(|error| self.failed("stat", error))
    }

    /// Truncates the file, or extends it with zeros, to `len` bytes.
    ///
    /// # Errors
    /// Fails if the operating system rejects the change.
    pub async fn set_len(&self, len: u64) -> Result<(), IoError> {
        self.opened().await?.body.set_len(len).await.map_err(|error| self.failed("truncate", error))
    }

    /// Flushes all completed writes to stable storage (`fdatasync`).
    ///
    /// # Errors
    /// Fails if the device reports an error. The durability of the unsynced data is then permanently unknown, even if a
    /// later sync succeeds.
    pub async fn sync_data(&self) -> Result<(), IoError> {
        let opened = self.opened().await?;
        let slot = &*self.slot;
        let covered = slot.plain_writes_ended.get();
        slot.record_operation_start();
        opened.body.sync_data().await.map_err(|error| self.failed("sync", error))?;
        slot.record_operation_end();
        // The sync covers only the writes that had finished when it started. If any other write was made without a
        // sync, the file is still not fully synced.
        if slot.plain_writes.get() == covered {
            slot.is_synced.set(true);
        }
        Ok(())
    }

    /// Closes the file without syncing it.
    ///
    /// # Errors
    /// Fails if the operating system reports an error. The file is closed anyway.
    pub async fn close(self) -> Result<(), IoError> {
        let opened = self.slot.opened.take();
        match opened {
            Some(opened) => opened.close().await.map_err(|error| self.failed("close", error)),
            None => Ok(()),
        }
    }

    fn path(&self) -> PathBuf {
        self.slot.path.borrow().clone()
    }

    fn failed(&self, operation: &'static str, error: io::Error) -> IoError {
        IoError::new(operation, Some(&self.path()), error)
    }
}

/// Returns whether `error` means that `fallocate` is unsupported, as on NFS before 4.2, ext2 and ext3.
fn is_unsupported(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw_os_error);
    matches!(errno, Some(Errno::OPNOTSUPP | Errno::NOSYS))
}

/// Repeats a call while it fails with `EAGAIN` or `EINTR`. The ring returns these errors for regular files if the file
/// system or the device is busy. They report no fault, so the number of attempts has no limit.
async fn retry_transient<T, F: Future<Output = io::Result<T>>>(
    call: impl Fn() -> F,
) -> io::Result<T> {
    loop {
        match call().await {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) => {}
            result => return result,
        }
        crate::time::sleep(TRANSIENT_BACKOFF).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MachineConfig;
    use crate::sim::Simulation;

    #[test]
    fn a_busy_or_interrupted_call_is_repeated_and_a_failed_one_is_not() {
        let (world, outcome) = (Simulation::new(1), Rc::new(Cell::new(None)));
        let reported = Rc::clone(&outcome);
        world.boot(world.add_node("node"), &MachineConfig::default(), move |_core| {
            let reported = Rc::clone(&reported);
            async move {
                let errors = [Errno::AGAIN, Errno::INTR].repeat(100).into_iter().chain([Errno::IO]);
                let errors = RefCell::new(errors);
                let call = || {
                    std::future::ready(
                        errors.borrow_mut().next().map_or(Ok(()), |it| Err(it.into())),
                    )
                };
                reported
                    .set(retry_transient(call).await.err().as_ref().and_then(Errno::from_io_error));
            }
        });
        world.run_until(Duration::from_secs(1), || outcome.get().is_some());
        assert_eq!(outcome.get(), Some(Errno::IO));
    }
}
