//! Writes whole segments from batches that are already sealed, such as the output of compaction or the data from a
//! backup or an object store.
//!
//! The file is created under a name that is not a segment name. It has a header with its own generation, write groups
//! of about [`SEGMENT_WRITER_GROUP_BYTES`], and a clean mark at the end. Each group's commit mark declares all earlier
//! data synced. The file and its name are on stable storage before [`SegmentWriter::finish`] resolves. Once the caller
//! renames the file to the [`segment_name`](crate::segment::segment_name) of its base offset, it is equivalent to a
//! segment written by a partition.
//!
//! Each batch is copied twice: into the pending data and into the write buffer. Only its header is verified, so the
//! caller must ensure that its body is intact.

use std::path::Path;

use pyralog_runtime::buffer::BufferMut;
use pyralog_runtime::file::{self, DirectFile, Sync};
use pyralog_runtime::{IoError, rng, time};

use crate::batch::{Batch, BatchError, MARK_BYTES, verify_header};
use crate::ids::{Epoch, LogId, Offset, PartitionId, Timestamp};
use crate::index::Index;
use crate::limits::{READ_BYTES_MAX, SEGMENT_WRITER_GROUP_BYTES};
use crate::mark::{Incarnation, Mark, MarkFlags};
use crate::partition::ClosedSegment;
use crate::segment::{BLOCK_BYTES, FilePosition, SegmentHeader};
use crate::segment_file::header_block;

/// The parameters of a new segment.
#[derive(Clone, Copy, Debug)]
pub struct NewSegment {
    /// The log id.
    pub log: LogId,
    /// The partition id.
    pub partition: PartitionId,
    /// The epoch for the segment header. The batches keep their own epochs.
    pub epoch: Epoch,
    /// The first offset that the first batch covers.
    pub base: Offset,
    /// The incarnation that is written into the segment's commit marks.
    pub incarnation: Incarnation,
    /// The partition's segment size in bytes, which is stored in the header.
    pub segment_bytes: u64,
}

/// A completely written segment.
#[derive(Clone, Debug)]
pub struct WrittenSegment {
    /// The metadata that the partition keeps for the segment.
    pub(crate) closed: ClosedSegment,
    /// The index of the segment's batches.
    pub index: Index,
}

impl WrittenSegment {
    /// Returns the offset after the segment's last record.
    #[must_use]
    pub const fn end(&self) -> Offset {
        self.closed.end
    }

    /// Returns the segment's generation.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.closed.generation
    }

    /// Returns the largest append time of the segment's batches, or [`Timestamp::MIN`] if it has none.
    #[must_use]
    pub const fn append_max(&self) -> Timestamp {
        self.closed.append_max
    }
}

/// The reason why a batch cannot be written. The file must be discarded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SegmentWriteError {
    /// A file system operation failed.
    #[error("{0}")]
    Io(#[from] IoError),
    /// The bytes are not a sealed batch.
    #[error("not a sealed batch: {0}")]
    Batch(#[from] BatchError),
    /// The batch does not continue where the previous batch ended.
    #[error("a batch covers offsets starting at {found}, but offset {expected} was expected")]
    Chain {
        /// The end offset of the previous batch.
        expected: Offset,
        /// The first offset that the batch covers.
        found: Offset,
    },
}

/// The write group that is being filled.
#[derive(Clone, Copy, Debug)]
struct Group {
    /// The position of the group's commit mark.
    position: FilePosition,
    base: Offset,
    batches_crc: u32,
    len: u32,
}

/// A writer of one whole segment. If it is dropped before it finishes, it leaves a file that is not a valid segment.
///
/// Invariant: `buffered` starts at the block boundary `written`, and ends at the position of the next batch.
#[derive(Debug)]
pub struct SegmentWriter {
    file: DirectFile,
    header: SegmentHeader,
    base: Offset,
    incarnation: Incarnation,
    written: FilePosition,
    buffered: Vec<u8>,
    group: Option<Group>,
    index: Index,
    end: Offset,
    append_max: Timestamp,
    opened: bool,
}

impl SegmentWriter {
    /// Creates the file at `path`, which must not exist.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub async fn create(path: &Path, segment: &NewSegment) -> Result<Self, IoError> {
        Self::create_as(path, segment, rng::entropy_u64()).await
    }

    /// Creates the file like [`Self::create`], with a generation that the caller has chosen.
    pub(crate) async fn create_as(
        path: &Path,
        segment: &NewSegment,
        generation: u64,
    ) -> Result<Self, IoError> {
        let header = SegmentHeader {
            generation,
            log: segment.log,
            partition: segment.partition,
            base_offset: Some(segment.base),
            epoch: segment.epoch,
            created: Timestamp::new(time::unix_us()),
            segment_bytes: segment.segment_bytes,
        };
        let file = DirectFile::create_new(path, BLOCK_BYTES as u64).await?;
        file.write(0, &header_block(&header), Sync::No).await?;
        Ok(Self {
            file,
            header,
            base: segment.base,
            incarnation: segment.incarnation,
            written: FilePosition::STREAM_START,
            buffered: Vec::new(),
            group: None,
            index: Index::new(segment.base),
            end: segment.base,
            append_max: Timestamp::MIN,
            opened: false,
        })
    }

    /// Returns the segment's generation.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.header.generation
    }

    /// Returns the offset after the last batch added so far.
    #[must_use]
    pub const fn end(&self) -> Offset {
        self.end
    }

    /// Returns the current length of the segment, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.position().get()
    }

    /// Appends the next batch, which must be sealed and continue where the previous batch ended.
    ///
    /// # Errors
    /// Fails if the batch is invalid, does not follow the previous batch, or cannot be written. The file must then be
    /// discarded.
    ///
    /// # Panics
    /// Never panics: a batch is at most `BATCH_BYTES_MAX` bytes long.
    pub async fn push(&mut self, batch: &[u8]) -> Result<(), SegmentWriteError> {
        let batch = Batch::parse(batch)?;
        verify_header(batch.header_bytes())?;
        let header = batch.header();
        let bytes = batch.bytes();
        let expected = self.end;
        let found = header.covered_from();
        if expected != found {
            return Err(SegmentWriteError::Chain { expected, found });
        }
        if self
            .group
            .is_some_and(|group| group.len as usize + bytes.len() > SEGMENT_WRITER_GROUP_BYTES)
        {
            self.end_group();
            self.write_blocks().await?;
        }
        let group = match &mut self.group {
            Some(group) => group,
            none => {
                let position = self.written.plus(self.buffered.len() as u64);
                self.buffered.resize(self.buffered.len() + MARK_BYTES, 0);
                none.insert(Group { position, base: expected, batches_crc: 0, len: 0 })
            }
        };
        group.batches_crc = crc32c::crc32c_append(group.batches_crc, batch.header_bytes());
        group.len += u32::try_from(bytes.len()).expect("a batch is at most BATCH_BYTES_MAX");
        let position = self.position();
        self.buffered.extend_from_slice(bytes);
        self.index.observe(header, position);
        self.end = header.next_offset();
        self.append_max = self.append_max.max(header.owner.append_time);
        Ok(())
    }

    /// Completes the segment. Resolves when the file and its name are on stable storage.
    ///
    /// # Errors
    /// Fails if the file system fails. The file must then be discarded.
    ///
    /// # Panics
    /// Never panics: the index and the file receive every batch.
    pub async fn finish(mut self, dir: &Path) -> Result<WrittenSegment, IoError> {
        self.end_group();
        let position = self.position();
        self.buffered.resize(self.buffered.len() + MARK_BYTES, 0);
        let group = Group { position, base: self.end, batches_crc: 0, len: 0 };
        self.put_mark(&group, MarkFlags::CLEAN);
        let end_position = self.position();
        self.buffered.resize(self.buffered.len().next_multiple_of(BLOCK_BYTES), 0);
        self.write_blocks().await?;
        assert!(self.written >= end_position, "the segment is only written to {}", self.written);
        assert_eq!(self.index.end_offset(), self.end, "the index must cover the whole segment");
        self.file.sync_data().await?;
        self.file.close().await?;
        file::sync_dir(dir).await?;
        let closed = ClosedSegment {
            base: self.base,
            generation: self.header.generation,
            end: self.end,
            end_position,
            time_max: self.index.time_max(),
            append_max: self.append_max,
        };
        Ok(WrittenSegment { closed, index: self.index })
    }

    /// Returns the position of the next byte.
    fn position(&self) -> FilePosition {
        self.written.plus(self.buffered.len() as u64)
    }

    /// Ends the current write group, if there is one, by writing its commit mark.
    fn end_group(&mut self) {
        if let Some(group) = self.group.take() {
            self.put_mark(&group, MarkFlags::NONE);
        }
    }

    /// Writes a commit mark into the space that was reserved for it.
    fn put_mark(&mut self, group: &Group, flags: MarkFlags) {
        let opened = std::mem::replace(&mut self.opened, true);
        let mark = Mark {
            position: group.position,
            group_len: group.len,
            batches_crc: group.batches_crc,
            base_offset: group.base,
            // The earlier data can be declared synced, because the file is not read until all of it is on stable
            // storage.
            synced_offset: group.base,
            incarnation: self.incarnation,
            flags: if opened { flags } else { flags.with(MarkFlags::OPENING) },
            time: self.append_max.max(Timestamp::ZERO),
        };
        let at = usize::try_from(group.position.since(self.written));
        let at = at.expect("the mark is still in the pending data");
        self.buffered[at..at + MARK_BYTES].copy_from_slice(&mark.encode(self.header.key()));
    }

    /// Writes the complete blocks of the pending data.
    async fn write_blocks(&mut self) -> Result<(), IoError> {
        let whole = self.buffered.len() - self.buffered.len() % BLOCK_BYTES;
        for piece in self.buffered[..whole].chunks(READ_BYTES_MAX) {
            let mut buffer = BufferMut::with_capacity(piece.len());
            buffer.extend_from_slice(piece);
            self.file.write(self.written.get(), &buffer.freeze(), Sync::No).await?;
            self.written = self.written.plus(piece.len() as u64);
            pyralog_runtime::yield_if_needed().await;
        }
        self.buffered.drain(..whole);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
