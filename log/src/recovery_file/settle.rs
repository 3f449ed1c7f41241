//! Reconciles the directory with the manifest: completes or undoes a swap, and deletes the files of removed segments.

use std::path::Path;

use pyralog_runtime::file::{self, DirectFile};

use super::{ListedSegment, Recovery};
use crate::ids::Offset;
use crate::manifest::{MANIFEST_NAME, Manifest, SWAP_NAME, SegmentSwap};
use crate::partition::OpenError;
use crate::recovery::{SwapFilesState, SwapRecoveryAction, decide_swap};
use crate::segment::{
    SEGMENT_HEADER_BYTES, SegmentHeader, advisory_names, parse_advisory_name, segment_name,
};
use crate::segment_file;
use crate::sessions::{SESSIONS_EXTENSION, sessions_name};

impl Recovery<'_> {
    /// Reconciles the directory and the segment list with the manifest. `names` lists all files in the directory. This
    /// may be interrupted at any point.
    pub(super) async fn reconcile_with_manifest(
        &mut self,
        names: &[String],
    ) -> Result<(), OpenError> {
        self.settle_swap(names).await?;
        self.quarantine_merged_segments().await?;
        let low = self.manifest.low;
        let gone = low.max(self.manifest.local());
        while self.end_of_first().is_some_and(|end| end <= gone)
            && let Some(found) = self.segments.pop_front()
        {
            self.remove_segment(found.base).await?;
        }
        let first = self.segments.front().map_or(low, |found| found.base.min(low));
        for name in names {
            if name.ends_with(SESSIONS_EXTENSION) && self.manifest.cut().is_none() {
                segment_file::remove_if_exists(&self.dir.join(name)).await?;
            }
            let Some(base) = parse_advisory_name(name) else { continue };
            if base < first && self.manifest.remote_at(base).is_none() {
                segment_file::remove_if_exists(&self.dir.join(name)).await?;
            }
        }
        self.corrupt_ranges.retain(|damage| first <= damage.segment || first < damage.offsets.end);
        self.remove_remote().await?;
        self.remove_truncated().await
    }

    /// Quarantines segment files that an operator restored after compaction had merged them into another segment. Their
    /// records are in the merged segment, or were removed on purpose.
    async fn quarantine_merged_segments(&mut self) -> Result<(), OpenError> {
        let Some(known) = &self.checkpoint else { return Ok(()) };
        let segments = std::mem::take(&mut self.segments).into_iter();
        let (left, kept): (Vec<ListedSegment>, Vec<ListedSegment>) =
            segments.partition(|found| known.covers(found.base));
        self.segments = kept.into();
        for found in left {
            tracing::error!(dir = %self.dir.display(), segment = %found.base, "compaction had merged this segment into another, but its file was restored \
                 afterwards: moved to quarantine");
            self.quarantine_file(found.base).await?;
        }
        Ok(())
    }

    /// Returns an upper bound on the end offset of the first local segment, or `None` if that is the newest segment.
    /// The bound takes into account that the next segment may exist only in the object store.
    fn end_of_first(&self) -> Option<Offset> {
        let next = self.segments.get(1)?.base;
        if self.manifest.replica.is_some() {
            return Some(next); // Ignore the objects, because they may come from other replicas, whose segments have different boundaries.
        }
        let base = self.segments.front()?.base;
        let remote = &self.manifest.remote;
        let stored = remote.iter().find(|remote| remote.base == base).map(|remote| remote.end);
        let after = remote.iter().find(|remote| base < remote.base).map(|remote| remote.base);
        [stored, after].into_iter().flatten().chain([next]).min()
    }

    /// Completes the manifest's pending swap if its new segment exists, and otherwise undoes the swap. The swap is
    /// removed from the manifest once the result is in a recovery checkpoint.
    async fn settle_swap(&mut self, names: &[String]) -> Result<(), OpenError> {
        let staged = self.dir.join(SWAP_NAME);
        let is_staged = names.iter().any(|name| name == SWAP_NAME);
        let Some(swap) = self.manifest.swap else {
            if is_staged {
                segment_file::remove_if_exists(&staged).await?;
            }
            return Ok(());
        };
        let target = self.dir.join(segment_name(swap.first));
        let is_named = self.segments.iter().any(|found| found.base == swap.first);
        let found = SwapFilesState {
            staged: is_staged && is_swap_segment(&staged, &swap).await?,
            named: is_named && is_swap_segment(&target, &swap).await?,
        };
        let row = decide_swap(found);
        tracing::info!(dir = %self.dir.display(), ?swap, ?found, ?row, "found an interrupted segment swap");
        match row {
            SwapRecoveryAction::Finish => {
                file::rename(&staged, &target).await?;
                file::sync_dir(self.dir).await?;
                self.drop_replaced_segments(&swap).await
            }
            SwapRecoveryAction::Finished => self.drop_replaced_segments(&swap).await,
            SwapRecoveryAction::Undo => {
                if is_staged {
                    segment_file::remove_if_exists(&staged).await?;
                }
                Ok(())
            }
        }
    }

    /// Deletes the segments that the renamed new segment replaces, and drops their metadata.
    async fn drop_replaced_segments(&mut self, swap: &SegmentSwap) -> Result<(), OpenError> {
        let replaced = swap.first..swap.end;
        let gone: Vec<ListedSegment> = self.segments.iter().copied().collect();
        for found in gone.iter().filter(|found| replaced.contains(&found.base)) {
            if found.base != swap.first {
                self.remove_segment(found.base).await?;
            }
        }
        self.segments.retain(|found| !replaced.contains(&found.base));
        self.manifest.forget_replaced(swap);
        self.transactions.forget(&replaced);
        let file = DirectFile::open(self.dir.join(segment_name(swap.first))).await?;
        let len = file.len()?;
        file.close().await?;
        let at = self.segments.partition_point(|found| found.base < swap.first);
        self.segments.insert(at, ListedSegment { base: swap.first, len });
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.closed.retain(|closed| {
                !replaced.contains(&closed.base) || closed.generation == swap.generation
            });
        }
        Ok(())
    }

    /// Deletes leftover local files of segments that the manifest marks as remote-only. Conversely, if an uploaded
    /// segment's local file is missing, marks the segment as remote-only.
    async fn remove_remote(&mut self) -> Result<(), OpenError> {
        let mut bases: Vec<Offset> = self.segments.iter().map(|found| found.base).collect();
        let newest = bases.pop();
        for at in 0..self.manifest.remote.len() {
            let remote = self.manifest.remote[at];
            let is_there = bases.binary_search(&remote.base).is_ok();
            // Do not delete the file in a replicated partition, where a local file with the same base offset may be a
            // different segment.
            if is_there && !remote.is_local && self.manifest.replica.is_none() {
                self.remove_file(remote.base).await?;
                self.segments.retain(|found| found.base != remote.base);
            }
            let is_newest = newest == Some(remote.base);
            self.manifest.remote[at].is_local &= is_there || is_newest;
        }
        // Drop the corruption entries of segments that are now read from the object store. If the store's copy is
        // corrupt too, the next reader reports it.
        let Manifest { remote, replica, .. } = &self.manifest;
        let is_away = |base: Offset| match replica {
            Some(replica) => base < replica.local,
            None => remote.iter().any(|remote| remote.base == base && !remote.is_local),
        };
        self.corrupt_ranges.retain(|damage| !is_away(damage.segment));
        Ok(())
    }

    /// Deletes a segment and the files that are derived from it.
    pub(super) async fn remove_segment(&self, base: Offset) -> Result<(), OpenError> {
        for name in advisory_names(base) {
            segment_file::remove_if_exists(&self.dir.join(name)).await?;
        }
        self.remove_file(base).await
    }

    async fn remove_file(&self, base: Offset) -> Result<(), OpenError> {
        let path = self.dir.join(segment_name(base));
        tracing::info!(path = %path.display(), "deleting a segment file that the manifest records as removed");
        // The records may still be in the log, and an erasure could not reach them in a recycled file.
        segment_file::remove_if_exists(&path).await?;
        Ok(())
    }

    /// Clears the completed swap or truncation from the manifest. Call this after the checkpoint is written.
    pub(super) async fn clear_completed_operations(&mut self) -> Result<(), OpenError> {
        let cut = self.manifest.replica.as_mut().and_then(|replica| replica.truncation.take());
        if self.manifest.swap.take().is_some() || cut.is_some() {
            // Sync both directories first. Otherwise a moved file could reappear after the manifest no longer explains
            // why it was removed.
            file::create_dir_all(self.recycle).await?;
            file::sync_dir(self.recycle).await?;
            file::sync_dir(self.dir).await?;
            let path = self.dir.join(MANIFEST_NAME);
            file::write_small_atomic(path, self.manifest.encode()).await?;
        }
        if let Some(cut) = cut {
            segment_file::remove_if_exists(&self.dir.join(sessions_name(cut.at))).await?;
        }
        Ok(())
    }
}

/// Returns whether the file is the new segment of the swap.
async fn is_swap_segment(path: &Path, swap: &SegmentSwap) -> Result<bool, OpenError> {
    let file = DirectFile::open(path).await?;
    let block = file.read(0, SEGMENT_HEADER_BYTES).await?;
    file.close().await?;
    let header = SegmentHeader::decode(&block);
    Ok(header.is_some_and(|header| header.generation == swap.generation))
}
