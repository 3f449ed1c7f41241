//! Measures direct writes and reads on the data directory's file system, using the same file API as the log.
//!
//! There are two files. The *initialised* file is written once in full before the measurement. The *fresh* file is
//! truncated and preallocated before every sample, so its blocks are always unwritten. Both files are unlinked as soon
//! as they are open, so their disk space is freed no matter how the process ends.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use pyralog_log::limits::{FETCH_READ_BYTES_MAX, GATHER_LARGE_BYTES};
use pyralog_runtime::buffer::{Buffer, BufferMut};
use pyralog_runtime::file::{self, DirectFile, Sync};
use pyralog_runtime::{spawn, time};
use tempfile::TempDir;

use super::{Sample, per_second};
use crate::own_core::BUFFER_BYTES;
use crate::recorder::histogram;
use crate::result::CeilingName;

/// The ceilings that need files.
pub(super) const MEASURED: [CeilingName; 6] = [
    CeilingName::DiskWriteFresh,
    CeilingName::DiskWriteInitialised,
    CeilingName::DiskWriteSynced,
    CeilingName::DiskWriteSyncedFresh,
    CeilingName::DiskSync,
    CeilingName::DiskRead,
];

/// The size of each of the two files. Ideally it would exceed most device caches, but such files would be too large for
/// a two-minute run or a small disk.
pub(super) const FILE_BYTES: u64 = 1 << 30;
/// The file size when the time budget is short. It is smaller because initialising the file takes one second per GiB.
pub(super) const FILE_BYTES_SHORT: u64 = 64 << 20;
/// The disk space that must remain free, so that the measurement never fills a disk.
const SPARE_BYTES: u64 = 1 << 30;
/// The size of each of the concurrent writes, in bytes.
pub(super) const STREAM_BYTES: usize = 128 << 10;
/// The number of concurrent writes.
pub(super) const DEPTH: usize = 4;
/// The size of a synced write, in bytes, which equals a full write group.
pub(super) const SYNCED_BYTES: usize = GATHER_LARGE_BYTES;
/// The size of the write whose latency is measured: one block.
pub(super) const BLOCK_BYTES: usize = 4 << 10;
/// The size of a read, in bytes. It matches the blocks that the server reads for lagging consumers.
pub(super) const READ_BYTES: usize = FETCH_READ_BYTES_MAX.next_power_of_two();
/// The number of reads in flight, chosen so that the disk is never idle.
pub(super) const READ_DEPTH: usize = 2;

const _: () = assert!(READ_BYTES * READ_DEPTH <= BUFFER_BYTES / 2);
const _: () = assert!(FILE_BYTES.is_multiple_of(READ_BYTES as u64));
const _: () = assert!(FILE_BYTES_SHORT.is_multiple_of(READ_BYTES as u64));
const _: () = assert!(FILE_BYTES.is_multiple_of(SYNCED_BYTES as u64));
const _: () = assert!(FILE_BYTES_SHORT.is_multiple_of(SYNCED_BYTES as u64));

/// Creates a temporary directory in `directory`, which holds the files until they are unlinked.
pub(super) fn scratch(directory: &Path) -> anyhow::Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    let made = builder.prefix(".pyralog-ceiling-").tempdir_in(directory);
    made.with_context(|| format!("cannot create a directory in {}", directory.display()))
}

/// The two test files, and the buffers that are written to them.
pub(super) struct DiskTestFiles {
    initialised: Rc<DirectFile>,
    fresh: Rc<DirectFile>,
    stream: Buffer,
    synced: Buffer,
    block: Buffer,
    /// The size of each file, in bytes.
    file_bytes: u64,
    /// The position of the next synced write, which advances through the whole file.
    position: Cell<u64>,
}

impl DiskTestFiles {
    /// Creates both files in `place`, unlinks them, and fills the initialised file with `file_bytes` of data.
    pub(super) async fn prepare(place: &Path, file_bytes: u64) -> anyhow::Result<Self> {
        let free = file::free_space(place).await?;
        let needed = 2 * file_bytes + SPARE_BYTES;
        anyhow::ensure!(
            free >= needed,
            "measuring the disk needs {} MiB for files and {} MiB to spare, but only {} MiB are \
             free: use another directory, or skip the disk ceilings",
            (2 * file_bytes) >> 20,
            SPARE_BYTES >> 20,
            free >> 20
        );
        let (first, second) = (place.join("ground"), place.join("fresh"));
        let hint = "the file system must support direct I/O (tmpfs does not)";
        let ground = DirectFile::create_new(&first, 0).await.context(hint)?;
        let fresh = DirectFile::create_new(&second, 0).await.context(hint)?;
        file::remove_dir_all(place).await?;
        ground.preallocate(file_bytes).await?;
        let made = Self {
            initialised: Rc::new(ground),
            fresh: Rc::new(fresh),
            stream: noise(STREAM_BYTES),
            synced: noise(SYNCED_BYTES),
            block: noise(BLOCK_BYTES),
            file_bytes,
            position: Cell::new(0),
        };
        for position in (0..file_bytes).step_by(SYNCED_BYTES) {
            made.initialised.write(position, &made.synced, Sync::No).await?;
        }
        made.initialised.sync_data().await?;
        Ok(made)
    }

    /// Measures write throughput into preallocated, unwritten blocks. Stops early at the end of the file.
    pub(super) async fn write_fresh(&self, slice: Duration) -> anyhow::Result<Sample> {
        self.renew().await?;
        self.write_stream(&self.fresh, slice, self.file_bytes).await
    }

    /// Truncates and preallocates the fresh file, so that all its blocks are unwritten.
    async fn renew(&self) -> anyhow::Result<()> {
        self.fresh.set_len(0).await?;
        self.fresh.preallocate(self.file_bytes).await?;
        Ok(())
    }

    /// Measures write throughput when overwriting blocks that were already written.
    pub(super) async fn write_again(&self, slice: Duration) -> anyhow::Result<Sample> {
        self.write_stream(&self.initialised, slice, u64::MAX).await
    }

    /// Writes at most `bytes_max` sequentially, with [`DEPTH`] writes in flight, wrapping around at the end of the
    /// file.
    async fn write_stream(
        &self,
        file: &Rc<DirectFile>,
        slice: Duration,
        bytes_max: u64,
    ) -> anyhow::Result<Sample> {
        let issued = Rc::new(Cell::new(0));
        let began = time::now();
        let mut writers = Vec::with_capacity(DEPTH);
        for _ in 0..DEPTH {
            let (file, file_bytes) = (Rc::clone(file), self.file_bytes);
            let (issued, buffer) = (Rc::clone(&issued), self.stream.clone());
            writers.push(spawn(async move {
                while issued.get() < bytes_max && time::now().since(began) < slice {
                    let at = issued.get();
                    issued.set(at + STREAM_BYTES as u64);
                    file.write(at % file_bytes, &buffer, Sync::No).await?;
                }
                anyhow::Ok(())
            }));
        }
        for writer in writers {
            writer.await??;
        }
        Ok(Sample::rate(per_second(issued.get(), time::now().since(began))))
    }

    /// Measures the throughput of synced writes, one at a time, over blocks that were already written.
    pub(super) async fn write_synced(&self, slice: Duration) -> anyhow::Result<Sample> {
        // Earlier unsynced writes are still in a cache of the device or its host. The first sync waits for all of
        // them, which may take seconds and would distort the measurement.
        self.initialised.sync_data().await?;
        let (began, mut total) = (time::now(), 0);
        while time::now().since(began) < slice {
            total += self.write_one(&self.synced).await?;
        }
        Ok(Sample::rate(per_second(total, time::now().since(began))))
    }

    /// Measures the throughput of synced writes into preallocated, unwritten blocks. For each write, the file system
    /// must journal that the blocks are now written, and the write waits for the journal. Stops early at the end of the
    /// file.
    pub(super) async fn write_synced_fresh(&self, slice: Duration) -> anyhow::Result<Sample> {
        self.renew().await?;
        self.fresh.sync_data().await?;
        let (began, mut at) = (time::now(), 0);
        while at < self.file_bytes && time::now().since(began) < slice {
            self.fresh.write(at, &self.synced, Sync::Data).await?;
            at += SYNCED_BYTES as u64;
        }
        Ok(Sample::rate(per_second(at, time::now().since(began))))
    }

    /// Measures sequential read throughput from written blocks, with [`READ_DEPTH`] reads in flight, wrapping around at
    /// the end of the file.
    pub(super) async fn read(&self, slice: Duration) -> anyhow::Result<Sample> {
        let issued = Rc::new(Cell::new(0));
        let began = time::now();
        let mut readers = Vec::with_capacity(READ_DEPTH);
        for _ in 0..READ_DEPTH {
            let (file, file_bytes) = (Rc::clone(&self.initialised), self.file_bytes);
            let issued = Rc::clone(&issued);
            readers.push(spawn(async move {
                while time::now().since(began) < slice {
                    let at = issued.get();
                    issued.set(at + READ_BYTES as u64);
                    let bytes = file.read(at % file_bytes, READ_BYTES).await?;
                    anyhow::ensure!(bytes.len() == READ_BYTES, "short read from the test file");
                }
                anyhow::Ok(())
            }));
        }
        for reader in readers {
            reader.await??;
        }
        Ok(Sample::rate(per_second(issued.get(), time::now().since(began))))
    }

    /// Measures the latency of writing one block to stable storage, one write at a time.
    pub(super) async fn sync(&self, slice: Duration) -> anyhow::Result<Sample> {
        let (began, mut latencies) = (time::now(), histogram());
        let mut now = began;
        while now.since(began) < slice {
            self.write_one(&self.block).await?;
            let done = time::now();
            latencies.saturating_record((done.as_nanos() - now.as_nanos()).max(1));
            now = done;
        }
        Sample::of(latencies)
    }

    /// Durably writes `buffer` at the next aligned position after the previous synced write, and returns its length.
    async fn write_one(&self, buffer: &Buffer) -> anyhow::Result<u64> {
        let len = buffer.len() as u64;
        let at = self.position.get().next_multiple_of(len) % self.file_bytes;
        self.position.set(at + len);
        self.initialised.write(at, buffer, Sync::Data).await?;
        Ok(len)
    }

    /// Closes the files, which frees their disk space.
    pub(super) async fn close(self) -> anyhow::Result<()> {
        for file in [self.initialised, self.fresh] {
            let file = Rc::into_inner(file).context("a write is still in flight")?;
            file.close().await?;
        }
        Ok(())
    }
}

/// Returns random bytes, which a device can neither compress nor skip.
fn noise(len: usize) -> Buffer {
    let mut bytes = vec![0; len];
    fastrand::Rng::with_seed(len as u64).fill(&mut bytes);
    let mut buffer = BufferMut::with_capacity(len);
    buffer.extend_from_slice(&bytes);
    buffer.freeze()
}
