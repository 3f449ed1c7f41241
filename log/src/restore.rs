//! Restores a partition's directory from saved batches.
//!
//! Batches are restored unchanged, including their offsets, epochs, timestamps and ids. They are written to new
//! segments of the log's configured size. A gap in the offsets starts a new segment, and the first recovery reports the
//! gap as corrupt, as it does for a missing file. No index or recovery checkpoint is written, so the caller must open
//! the partition once afterwards. Opening scans everything, creates the indexes and the checkpoint, and restores the
//! producer sessions. That scan also verifies every written byte.

use std::path::{Path, PathBuf};

use pyralog_runtime::{IoError, file, rng};

use crate::batch::{Batch, BatchError, seal_after_gap};
use crate::ids::{Epoch, LogId, Offset, PartitionId};
use crate::manifest::{MANIFEST_NAME, Manifest};
use crate::mark::Incarnation;
use crate::merkle::ProofError;
use crate::segment::{BLOCK_BYTES, segment_name};
use crate::segment_writer::{NewSegment, SegmentWriteError, SegmentWriter};
use crate::transactions::{BatchVisibility, is_transactional_data, release};

/// The reason why a partition cannot be restored. The directory must be discarded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// A file system operation failed.
    #[error("{0}")]
    Io(#[from] IoError),
    /// A batch cannot be written.
    #[error("{0}")]
    Write(#[from] SegmentWriteError),
    /// The bytes are not a valid batch.
    #[error("{0}")]
    Batch(#[from] BatchError),
    /// A batch starts before the end of the previous batch.
    #[error("a batch starts at offset {found}, but the previous batch ends at offset {expected}")]
    Order {
        /// The end offset of the previous batch.
        expected: Offset,
        /// The base offset of this batch.
        found: Offset,
    },
    /// The saved nodes do not match the signed Merkle tree.
    #[error("cannot restore the Merkle tree: {0}")]
    Tree(#[source] ProofError),
}

/// The description of a partition to restore.
#[derive(Clone, Debug)]
pub struct RestoredPartition {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The directory to create. It must be missing or empty.
    pub dir: PathBuf,
    /// The size in bytes at which a segment is closed and the next one starts.
    pub segment_bytes: u64,
}

/// A restore of a partition, which must run on a core. If it is dropped before it finishes, the directory must be
/// discarded.
#[derive(Debug)]
pub struct PartitionRestore {
    what: RestoredPartition,
    /// The segment that is being written, and the temporary path of its file.
    writer: Option<(SegmentWriter, PathBuf)>,
    base: Offset,
    /// The base offset of the first segment.
    first: Option<Offset>,
    next: Offset,
}

impl PartitionRestore {
    /// Creates the directory durably and starts the restore.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub async fn begin(what: RestoredPartition) -> Result<Self, IoError> {
        file::create_dir_all(&what.dir).await?;
        let zero = Offset::ZERO;
        Ok(Self { what, writer: None, base: zero, first: None, next: zero })
    }

    /// Appends the next batch, which must be sealed and intact. Any offsets between the end of the previous batch and
    /// the range that this batch covers become a gap.
    ///
    /// # Errors
    /// Fails if the batch is invalid or out of order, or cannot be written.
    pub fn push<'a>(&'a mut self, bytes: &'a [u8]) -> crate::Boxed<'a, Result<(), RestoreError>> {
        Box::pin(async move {
            let header = *Batch::parse(bytes)?.header();
            let (base, from) = (header.owner.base_offset, header.covered_from());
            let begun = self.first.is_some();
            if begun && base < self.next {
                return Err(RestoreError::Order { expected: self.next, found: base });
            }
            let is_full = self.writer.as_ref().is_some_and(|(writer, _)| {
                writer.bytes() + bytes.len() as u64 + 2 * BLOCK_BYTES as u64
                    > self.what.segment_bytes
            });
            if is_full || (begun && self.next < from) {
                self.end_segment().await?;
            }
            // If compaction ran after part of the log was copied, the offset gap before this batch may include offsets
            // that are already restored.
            let overlaps = begun && from < self.next;
            if self.writer.is_none() {
                self.begin_segment(if overlaps { self.next } else { from }).await?;
            }
            if let Some((writer, _)) = &mut self.writer {
                if overlaps || is_transactional_data(&header) {
                    let mut sealed = bytes.to_vec();
                    // Clear the transactional flag, because the transaction's commit marker may lie beyond the copied
                    // range. This is safe: the batch was visible to readers, so its transaction has committed.
                    release(&mut sealed, &header, BatchVisibility::Visible)?;
                    let gap = if overlaps { base.since(self.next) } else { header.gap_before };
                    seal_after_gap(&mut sealed, header.owner, gap);
                    writer.push(&sealed).await?;
                } else {
                    writer.push(bytes).await?;
                }
            }
            self.next = header.next_offset();
            Ok(())
        })
    }

    /// Completes the partition with the end offset `high` and the low watermark `low`. Resolves when the partition is
    /// durable.
    ///
    /// # Errors
    /// Fails if the file system fails.
    ///
    /// # Panics
    /// Panics if `low` is above `high`. The caller must validate the data that it restores.
    #[must_use = "the future does nothing until it is awaited"]
    pub fn finish(
        mut self,
        low: Offset,
        high: Offset,
    ) -> crate::Boxed<'static, Result<(), RestoreError>> {
        Box::pin(async move {
            assert!(low <= high, "the low watermark {low} is above the high watermark {high}");
            self.end_segment().await?;
            if self.first.is_none() || self.next < high {
                self.begin_segment(high).await?;
                self.end_segment().await?;
            }
            let mut manifest = Manifest::new(self.what.log, self.what.partition);
            manifest.low = low;
            file::write_small_atomic(&self.what.dir.join(MANIFEST_NAME), manifest.encode()).await?;
            Ok(())
        })
    }

    async fn begin_segment(&mut self, base: Offset) -> Result<(), RestoreError> {
        let RestoredPartition { log, partition, ref dir, segment_bytes } = self.what;
        let segment = NewSegment {
            log,
            partition,
            epoch: Epoch::ZERO,
            base,
            incarnation: Incarnation::default().next(),
            segment_bytes,
        };
        let path = staged(dir, base);
        self.writer = Some((SegmentWriter::create(&path, &segment).await?, path));
        self.base = base;
        self.first = self.first.or(Some(base));
        self.next = base;
        Ok(())
    }

    /// Completes and renames the segment that is being written, if there is one.
    async fn end_segment(&mut self) -> Result<(), RestoreError> {
        let Some((writer, path)) = self.writer.take() else { return Ok(()) };
        let dir = &self.what.dir;
        writer.finish(dir).await?;
        file::rename(path, dir.join(segment_name(self.base))).await?;
        file::sync_dir(dir).await?;
        Ok(())
    }
}

/// Returns a temporary path for a segment. Recovery deletes files with such names.
fn staged(dir: &Path, base: Offset) -> PathBuf {
    dir.join(format!("{}.{:016x}.tmp", segment_name(base), rng::entropy_u64()))
}
