//! The segment swap, which replaces adjacent segments with one new segment.

use std::ops::Range;
use std::rc::Rc;

use pyralog_runtime::{IoError, file};

use super::super::background::checkpoint_now;
use super::super::{PartitionFiles, PartitionShell};
use crate::ids::Offset;
use crate::manifest::{Manifest, SWAP_NAME, SegmentSwap};
use crate::mark::Incarnation;
use crate::partition::{ClosedSegment, PartitionSettings};
use crate::recovery::scan::IncarnationStart;
use crate::segment::{FilePosition, index_name, keys_name, parse_segment_name, segment_name};
use crate::segment_file;
use crate::segment_writer::{NewSegment, WrittenSegment};

impl PartitionShell {
    /// Returns the parameters of the new segment that replaces the segments in this offset range. The new commit marks
    /// must carry the incarnation that readers expect. If the current incarnation started in or before the range, they
    /// carry the current incarnation. Otherwise they carry the previous one.
    pub(in super::super) fn replacement(
        &self,
        files: &PartitionFiles,
        &Range { start: base, end }: &Range<Offset>,
    ) -> NewSegment {
        let opening = files.opening.get();
        let current = opening.incarnation.get();
        let is_ours = end > opening.segment;
        let incarnation =
            Incarnation::new(if is_ours { current } else { current.saturating_sub(1) });
        let log = self.log;
        let partition = self.partition;
        let PartitionSettings { epoch, segment_bytes, .. } = *self.machine.borrow().settings();
        NewSegment { log, partition, epoch, base, incarnation, segment_bytes }
    }

    /// Replaces the segments in `group` with the written segment. If `group` is empty, the new segment replaces lost
    /// records. Returns `false` and deletes the new file if one of the segments has since been deleted or uploaded to
    /// the object store.
    ///
    /// # Errors
    /// Fails if the file system fails. The partition then keeps serving the content of its files, and the next
    /// compaction run or recovery completes the swap.
    pub(in super::super) async fn swap(
        &self,
        files: &PartitionFiles,
        group: &[ClosedSegment],
        written: WrittenSegment,
    ) -> Result<bool, IoError> {
        // An uploaded segment must not be swapped, because its object would keep the old records. A later upload cannot cause
        // this, because uploads of these offsets are rejected while the manifest contains the swap.
        let offsets = written.closed.base..written.closed.end;
        self.swap_unless(files, group, written, |manifest| has_stored(manifest, offsets)).await
    }

    /// Replaces segments like [`Self::swap`], but lets `is_stored` decide whether an object prevents it.
    pub(in super::super) async fn swap_unless(
        &self,
        files: &PartitionFiles,
        group: &[ClosedSegment],
        written: WrittenSegment,
        is_stored: impl FnOnce(&Manifest) -> bool,
    ) -> Result<bool, IoError> {
        let staged = files.dir.join(SWAP_NAME);
        // The lock keeps retention from deleting segments during the swap.
        let turn = files.removing.take().await;
        if !group.iter().all(|closed| self.has_closed_segment(closed)) {
            segment_file::remove_if_exists(&staged).await?;
            return Ok(false);
        }
        let WrittenSegment { closed, index } = written;
        let first = closed.base;
        let end = closed.end;
        assert!(
            group.is_empty() || bounds(group) == (first..end),
            "the new segment must cover exactly the offsets that it replaces"
        );
        self.machine.borrow().assert_durably_committed(end);
        let swap = SegmentSwap { first, end, generation: closed.generation };
        let is_named = files.manifest.update(|manifest| {
            let is_stored = is_stored(manifest);
            manifest.swap = (!is_stored).then_some(swap);
            !is_stored
        });
        if !is_named.await? {
            segment_file::remove_if_exists(&staged).await?;
            return Ok(false);
        }
        // The old key index does not apply to the new segment. A failure to delete the index is harmless: its tag does
        // not match the new segment, so it is never used.
        segment_file::remove_if_exists(&files.dir.join(keys_name(first))).await.ok();
        file::rename(&staged, &files.dir.join(segment_name(first))).await?;
        // No other task runs between the rename and this call, so a reader that opens the file finds the segment that
        // the state machine lists.
        self.install_swapped_segment(files, group, closed);
        file::sync_dir(&files.dir).await?;
        let bytes = index.encode(closed.generation);
        if let Err(error) =
            file::write_small_atomic(&files.dir.join(index_name(first)), bytes).await
        {
            tracing::warn!(%error, "cannot write the segment index; it will be rebuilt when needed");
        }
        for gone in group.iter().skip(1) {
            // Delete the file first, because a recycled file would keep the removed records.
            segment_file::remove_if_exists(&files.dir.join(segment_name(gone.base))).await?;
            self.remove(files, gone).await?;
        }
        self.finish_swap(files).await?;
        drop(turn);
        Ok(true)
    }

    /// Directs all further reads to the new segment.
    fn install_swapped_segment(
        &self,
        files: &PartitionFiles,
        group: &[ClosedSegment],
        closed: ClosedSegment,
    ) {
        let opening = files.opening.get();
        if closed.base <= opening.segment && opening.segment < closed.end {
            // The current incarnation started in one of the replaced segments. Move the incarnation's start to the
            // beginning of the new segment, because all commit marks in the new segment carry this incarnation.
            let position = FilePosition::STREAM_START;
            files.opening.set(IncarnationStart { segment: closed.base, position, ..opening });
        }
        if group.is_empty() {
            self.machine.borrow_mut().restore_closed(closed);
        } else {
            self.machine.borrow_mut().replace_closed(closed);
        }
        for gone in group {
            files.readers.forget(gone.base);
            if let Some(keys) = self.keys.borrow().as_ref() {
                keys.forget(gone.base);
            }
        }
        if let Some(keys) = self.keys.borrow().as_ref() {
            // Rebuild the key index now, so that the first lookup does not have to scan the segment.
            self.schedule_key_index_rebuild(keys, closed.base);
        }
        self.compaction.borrow_mut().stats.replaced_segments += group.len() as u64;
    }

    /// Completes an interrupted swap, and deletes the temporary segment file if one is left. The caller must hold the
    /// `compacting` lock.
    pub(in super::super) async fn recover_interrupted_swap(
        &self,
        files: &PartitionFiles,
    ) -> Result<(), IoError> {
        self.finish_swap(files).await?;
        segment_file::remove_if_exists(&files.dir.join(SWAP_NAME)).await
    }

    /// Completes an interrupted swap in the background, unless compaction is running. Waiting for the next compaction
    /// run is not enough, because compaction may have been disabled. No segment is uploaded until the swap is removed
    /// from the manifest.
    pub(in super::super) fn start_swap_recovery(self: &Rc<Self>) {
        let Some(files) = &self.files else { return };
        if files.manifest.get().swap.is_none() {
            return;
        }
        let Some(turn) = self.compacting.try_take() else { return };
        let shell = Rc::clone(self);
        self.spawn_background_task(async move {
            if let Some(files) = &shell.files
                && let Err(error) = shell.recover_interrupted_swap(files).await
            {
                tracing::warn!(%error, "cannot complete an interrupted segment swap yet");
            }
            drop(turn);
        });
    }

    /// Removes the swap from the manifest, once the replaced segments are durably deleted and a recovery checkpoint
    /// lists the new segment. If the swap was interrupted, performs its remaining steps first.
    async fn finish_swap(&self, files: &PartitionFiles) -> Result<(), IoError> {
        let Some(swap) = files.manifest.get().swap else { return Ok(()) };
        let is_made = |closed: &ClosedSegment| closed.generation == swap.generation;
        let is_made = self.machine.borrow().closed().iter().any(is_made);
        if is_made {
            for entry in file::list_dir(&files.dir).await? {
                let base = parse_segment_name(&entry.name);
                if base.is_some_and(|base| swap.first < base && base < swap.end) {
                    segment_file::remove_if_exists(&files.dir.join(&entry.name)).await?;
                }
            }
            // Sync the directory before the swap is removed from the manifest. Otherwise a replaced segment could
            // reappear after a power failure.
            file::sync_dir(&files.dir).await?;
        }
        checkpoint_now(self, files).await?;
        let forget = |manifest: &mut Manifest| {
            let swap = manifest.swap.take();
            swap.map_or_default(|swap| manifest.forget_replaced(&swap))
        };
        files.queue_object_deletion(files.manifest.update(forget).await?);
        Ok(())
    }
}

/// Returns whether any of these offsets is in the object store.
fn has_stored(manifest: &Manifest, offsets: Range<Offset>) -> bool {
    manifest.remote.iter().any(|remote| remote.base < offsets.end && offsets.start < remote.end)
}

/// Returns the offset range that a group of adjacent segments covers.
pub(super) fn bounds(group: &[ClosedSegment]) -> Range<Offset> {
    let bounds = group.first().zip(group.last());
    bounds.map_or(Offset::ZERO..Offset::ZERO, |(first, last)| first.base..last.end)
}
