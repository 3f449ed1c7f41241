//! The deferred bytes of a segment file: write groups that are durable in the core's [journal](crate::journal), but have
//! not been written to the file. Reads see them, and the next direct write includes them.

use pyralog_runtime::IoError;
use pyralog_runtime::buffer::{Buffer, BufferMut, Slice};
use pyralog_runtime::file::Sync;

use super::SegmentFile;
use crate::ids::Offset;
use crate::journal::Extent;
use crate::limits::{DEFERRED_BYTES_MAX, PREALLOCATE_STEP_MIN};
use crate::mark::Mark;
use crate::segment::{BLOCK_BYTES, FilePosition};

#[derive(Debug)]
pub(super) struct Deferred {
    /// The bytes from the block boundary at or before `start` to the end of the last write group.
    blocks: Extent<Vec<u8>>,
    /// The position of the first write group that the file lacks.
    start: FilePosition,
}

impl Deferred {
    fn index_of(&self, position: FilePosition) -> usize {
        usize::try_from(position.since(self.blocks.position)).expect("the bytes are in memory")
    }

    /// Returns whole blocks: the bytes before `position`, and then `rest`.
    fn followed_by(&self, position: FilePosition, rest: &[u8]) -> Buffer {
        let own = &self.blocks.bytes[..self.index_of(position)];
        let mut buffer = BufferMut::with_capacity(own.len() + rest.len());
        buffer.extend_from_slice(own);
        buffer.extend_from_slice(rest);
        buffer.pad_to(BLOCK_BYTES);
        buffer.freeze()
    }
}

impl SegmentFile {
    /// Returns whether the bytes up to `end` may be deferred. Allocates their blocks, because a full disk can no longer
    /// reject them afterwards. A short file only doubles, so that many small partitions use little space.
    pub(crate) async fn prepare_to_defer(&self, end: FilePosition) -> bool {
        let start = self.deferred.borrow().as_ref().map_or(end, |it| it.start);
        let doubled = 2 * end.block_end().get();
        if self.allocated.get() < end.get()
            && doubled <= PREALLOCATE_STEP_MIN
            && self.file.preallocate(doubled).await.is_ok()
        {
            self.allocated.update(|allocated| allocated.max(doubled));
        }
        end.get() <= self.allocated.get() && end.since(start) <= DEFERRED_BYTES_MAX as u64
    }

    pub(crate) fn has_deferred(&self) -> bool {
        self.deferred.borrow().is_some()
    }

    /// Returns the offset of the first record that the file lacks, if there is one.
    pub(crate) fn first_deferred_offset(&self) -> Option<Offset> {
        let deferred = self.deferred.borrow();
        let deferred = deferred.as_ref()?;
        let bytes = &deferred.blocks.bytes[deferred.start.in_block()..];
        let mark = Mark::decode(bytes, deferred.start, self.header.key());
        Some(mark.expect("a write group starts with its commit mark").base_offset)
    }

    /// Adds the next write group. `carry` holds the bytes of its first block that precede it.
    pub(crate) fn defer(&self, carry: &[u8], group: &Extent) {
        let mut deferred = self.deferred.borrow_mut();
        let Deferred { blocks, .. } = deferred.get_or_insert_with(|| Deferred {
            blocks: Extent { position: group.position.block_start(), ..group.with(carry.to_vec()) },
            start: group.position,
        });
        assert_eq!(blocks.end(), group.position, "write groups must be contiguous");
        blocks.bytes.extend_from_slice(&group.bytes);
    }

    /// Removes the deferred bytes, after any write of them has ended.
    pub(crate) async fn take_deferred(&self) -> Option<Extent> {
        let _turn = self.writing.take().await;
        let Deferred { blocks, .. } = self.deferred.take()?;
        Some(blocks.with(Slice::from(blocks.bytes.clone())))
    }

    /// Writes whole blocks at `position`, which is in the last block of the previous write group or directly after it. If
    /// bytes are deferred, the write includes them and is synced.
    ///
    /// # Errors
    /// If the error satisfies [`super::is_full`], the blocks may be partially written. After any other error, their content
    /// is unknown. The deferred bytes remain in both cases.
    pub(crate) async fn write(
        &self,
        position: FilePosition,
        buffer: &Buffer,
        sync: Sync,
    ) -> Result<(), IoError> {
        let _turn = self.writing.take().await;
        let joined = |it: &Deferred| (it.blocks.position, it.followed_by(position, buffer));
        let Some((start, joined)) = self.deferred.borrow().as_ref().map(joined) else {
            return self.write_blocks(position, buffer, sync).await;
        };
        self.write_blocks(start, &joined, Sync::Data).await?;
        self.deferred.take();
        Ok(())
    }

    /// Writes and syncs the bytes that are deferred now, and returns the length of the write. More may be deferred
    /// meanwhile. The future must not be dropped.
    ///
    /// # Errors
    /// Fails if the write fails. Unlike a sync, it may be repeated, because it supplies all bytes again.
    pub(crate) async fn flush(&self) -> Result<usize, IoError> {
        let _turn = self.writing.take().await;
        let all = |it: &Deferred| {
            (it.blocks.position, it.blocks.end(), it.followed_by(it.blocks.end(), &[]))
        };
        let Some((start, end, buffer)) = self.deferred.borrow().as_ref().map(all) else {
            return Ok(0);
        };
        self.write_blocks(start, &buffer, Sync::Data).await?;
        let mut deferred = self.deferred.borrow_mut();
        *deferred = deferred.take().filter(|it| it.blocks.end() > end).map(|it| {
            let rest = it.blocks.bytes[it.index_of(end.block_start())..].to_vec();
            Deferred {
                blocks: Extent { position: end.block_start(), ..it.blocks.with(rest) },
                start: end,
            }
        });
        Ok(buffer.len())
    }

    /// Reads up to `len` bytes at `position`, including the deferred ones.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub(crate) async fn read(&self, position: FilePosition, len: usize) -> Result<Slice, IoError> {
        let end = position.plus(len as u64);
        // Copy the deferred part first, because a flush during the read may remove it.
        let part = self.deferred.borrow().as_ref().and_then(|it| {
            let range = position.max(it.start)..end.min(it.blocks.end());
            let bytes =
                || it.blocks.bytes[it.index_of(range.start)..it.index_of(range.end)].to_vec();
            (!range.is_empty()).then(|| (range.start, bytes()))
        });
        let Some((start, deferred)) = part else {
            return self.file.read(position.get(), len).await;
        };
        let written = usize::try_from(start.since(position)).expect("it is less than `len`");
        let mut buffer = BufferMut::with_capacity(written + deferred.len());
        if written > 0 {
            let bytes = self.file.read(position.get(), written).await?;
            if bytes.len() < written {
                return Ok(bytes); // The file has been shortened.
            }
            buffer.extend_from_slice(&bytes);
        }
        buffer.extend_from_slice(&deferred);
        Ok(buffer.freeze().slice(0..written + deferred.len()))
    }
}
