//! Replaces closed segments with [compressed](crate::segment::compressed) files.
//!
//! The new file is written and synced under a temporary name, which recovery discards, and is then renamed over the plain file.
//! Both files have the same content for every reader, so the manifest need not know which of them a crash leaves.

use std::path::Path;

use pyralog_runtime::file::{self, DirectFile, Sync};
use pyralog_runtime::{IoError, offload, rng, yield_now};

use super::{Partition, PartitionFiles, PartitionShell};
use crate::ids::Timestamp;
use crate::limits::{
    COMPRESSION_SAMPLE_BLOCKS, IDLE_SEGMENT_BYTES_MIN, PREALLOCATE_STEP_MAX, PREALLOCATE_STEP_MIN,
};
use crate::partition::{ClosedSegment, PartitionPhase, ReadError};
use crate::rate_limit::BackgroundRateLimiter;
use crate::segment::compressed::BlockTable;
use crate::segment::{BLOCK_BYTES, SegmentHeader, segment_name};
use crate::segment_file::{header_block, is_full, remove_if_exists, write_padded};

/// The compression of one segment.
struct Compression<'a> {
    shell: &'a PartitionShell,
    files: &'a PartitionFiles,
    pace: &'a BackgroundRateLimiter,
    closed: ClosedSegment,
    plain: DirectFile,
    table: BlockTable,
}

impl Partition {
    /// Closes a large active segment that has had no append since `time`, so that it can be compressed.
    pub async fn roll_if_idle(&self, time: Timestamp) {
        let is_large = self.shell.machine.borrow().head().position.get() >= IDLE_SEGMENT_BYTES_MIN;
        if is_large && self.last_append_time() < Some(time) {
            self.roll_if_older_than(std::time::Duration::ZERO, time).await;
        }
    }

    /// Compresses the oldest committed segment whose last append precedes `time`, and returns whether there was one. A segment
    /// that would shrink by less than an eighth only loses the space that was reserved after its end.
    ///
    /// # Errors
    /// Fails if a file cannot be read or written. The segment is then unchanged, and unless the disk was full, later calls skip it.
    pub fn compress<'a>(
        &'a self,
        time: Timestamp,
        pace: &'a BackgroundRateLimiter,
    ) -> crate::Boxed<'a, Result<bool, ReadError>> {
        Box::pin(async move {
            let shell = &*self.shell;
            let (Some(files), Some(_pass)) = (&shell.files, shell.background.enter()) else {
                return Ok(false);
            };
            let _turn = shell.compacting.take().await;
            let candidates = shell.machine.borrow().uncompressed(time);
            let Some(closed) = candidates.into_iter().find(|it| !shell.is_in_store_only(files, it))
            else {
                return Ok(false);
            };
            let _reading = files.readers.reading(closed.base);
            match shell.compress(files, closed, pace).await {
                Ok(Some(bytes)) => shell.machine.borrow_mut().note_file_bytes(&closed, bytes),
                _ if !shell.has_local_segment(files, &closed) => {}
                Ok(None) => return Ok(false),
                Err(ReadError::Io(error)) if is_full(&error) => return Err(error.into()),
                Err(error) => {
                    shell.machine.borrow_mut().note_file_bytes(&closed, closed.end_position.get());
                    return Err(error);
                }
            }
            Ok(true)
        })
    }
}

impl PartitionShell {
    fn has_local_segment(&self, files: &PartitionFiles, closed: &ClosedSegment) -> bool {
        self.has_closed_segment(closed) && !self.is_in_store_only(files, closed)
    }

    /// Returns the size of the segment afterwards, or `None` if it cannot be compressed now.
    async fn compress(
        &self,
        files: &PartitionFiles,
        closed: ClosedSegment,
        pace: &BackgroundRateLimiter,
    ) -> Result<Option<u64>, ReadError> {
        let Some(stored) = self.open_segment_file(files, &closed).await? else { return Ok(None) };
        let plain_len = closed.end_position.get();
        let (Some(header), None) = (stored.header, &stored.table) else {
            return Ok(Some(stored.file.len()?.min(plain_len)));
        };
        let table = BlockTable::new(&header, closed.end_position);
        let mut run = Compression { shell: self, files, pace, closed, plain: stored.file, table };
        if !run.is_worthwhile().await? {
            run.release_reserved_space().await?;
            return Ok(Some(plain_len));
        }
        // Appends have priority for the last free space.
        if file::free_space(&files.dir).await? < plain_len + PREALLOCATE_STEP_MAX {
            return Ok(None);
        }
        let staged = files.dir.join(format!(
            "{}.{:016x}.tmp",
            segment_name(closed.base),
            rng::entropy_u64()
        ));
        let replaced = run.replace(&header, &staged).await;
        if !matches!(replaced, Ok(Some(_))) {
            remove_if_exists(&staged).await.ok(); // Otherwise the next recovery removes it.
        }
        Ok(replaced?)
    }
}

impl Compression<'_> {
    /// Returns whether some evenly spaced blocks shrink by an eighth.
    async fn is_worthwhile(&self) -> Result<bool, IoError> {
        let (blocks, mut plain, mut stored) = (self.table.blocks(), 0, 3 * BLOCK_BYTES);
        for block in (0..blocks).step_by(blocks.div_ceil(COMPRESSION_SAMPLE_BLOCKS)) {
            let len = self.table.plain(block).1;
            (plain, stored) =
                (plain + len, stored + self.encode(block).await?.map_or(len, |it| it.len()));
        }
        Ok(stored < plain - plain / 8)
    }

    async fn release_reserved_space(&self) -> Result<(), IoError> {
        let end = self.closed.end_position.block_end().get();
        let _turn = self.files.removing.take().await;
        // A file that has been deleted may already be the segment of another partition.
        if self.shell.has_local_segment(self.files, &self.closed)
            && self.plain.len()? > end + PREALLOCATE_STEP_MIN
        {
            self.plain.set_len(end).await?;
        }
        Ok(())
    }

    /// Writes the compressed file and puts it in place. Returns its size, or `None` if the work was abandoned.
    async fn replace(
        &mut self,
        header: &SegmentHeader,
        staged: &Path,
    ) -> Result<Option<u64>, IoError> {
        let (file, mut pending) = (DirectFile::create_new(staged, 0).await?, Vec::new());
        file.write(0, &header_block(header), Sync::No).await?;
        for block in 0..self.table.blocks() {
            let is_open = self.shell.machine.borrow().phase() == PartitionPhase::Open;
            if !is_open || !self.shell.has_closed_segment(&self.closed) {
                return Ok(None);
            }
            let Some(stored) = self.encode(block).await? else {
                tracing::error!(segment = %self.closed.base, block, "cannot encode a block; the segment stays uncompressed");
                remove_if_exists(staged).await?;
                return Ok(Some(self.closed.end_position.get()));
            };
            self.table.push(stored.len());
            pending.extend(stored);
            let (start, whole) = (
                self.table.end() - pending.len() as u64,
                pending.len() - pending.len() % BLOCK_BYTES,
            );
            write_padded(&file, start, pending.drain(..whole).as_slice()).await?;
        }
        let table = self.table.encode();
        write_padded(&file, self.table.end() - pending.len() as u64, &pending).await?;
        write_padded(&file, self.table.file_len() - table.len() as u64, &table).await?;
        write_padded(&file, BLOCK_BYTES as u64, &table).await?;
        file.sync_data().await?;
        file.close().await?;

        let _turn = self.files.removing.take().await;
        if !self.shell.has_local_segment(self.files, &self.closed) {
            return Ok(None);
        }
        file::rename(staged, self.files.dir.join(segment_name(self.closed.base))).await?;
        self.files.readers.forget(self.closed.base);
        file::sync_dir(&self.files.dir).await?;
        Ok(Some(self.table.file_len()))
    }

    /// Returns a compressed block, or `None` if the file lacks some of its bytes.
    async fn encode(&self, block: usize) -> Result<Option<Vec<u8>>, IoError> {
        let ((position, len), coder) = (self.table.plain(block), self.table.coder(block));
        self.pace.take(len as u64).await;
        let plain = self.plain.read(position, len).await?;
        if offload::has_spare_cpu() {
            return Ok(offload::turn()
                .await
                .read(vec![plain], move |it| coder.encode(it[0]))
                .await
                .ok()
                .flatten());
        }
        let stored = coder.encode(&plain);
        yield_now().await;
        Ok(stored)
    }
}
