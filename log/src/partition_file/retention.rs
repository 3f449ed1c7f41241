//! Deletes records from the start of the log: first raises the low watermark, then deletes the files.

use std::rc::{Rc, Weak};

use pyralog_runtime::IoError;

use super::{Partition, PartitionFiles, PartitionShell};
use crate::durability::Durability;
use crate::ids::{Offset, Timestamp};
use crate::manifest::Manifest;
use crate::memory_budget::MemoryBudget;
use crate::partition::MemoryOverflow;
use crate::partition::{AppendError, ClosedSegment, PartitionPhase, Role, TruncateError};
use crate::reserve;
#[cfg(doc)]
use crate::retention::SegmentLifecycle;
use crate::segment::advisory_names;
use crate::segment_file::{self, SegmentFile, lacks_space};

impl Partition {
    /// Makes an in-memory partition share `budget` with the rest of the server, or changes what it does when its share is full.
    pub fn share_memory(&self, budget: &MemoryBudget, overflow: MemoryOverflow, is_internal: bool) {
        self.shell.machine.borrow_mut().share_memory(budget, overflow, is_internal);
    }

    /// Evicts the records that no longer fit, because others have taken more of the server's memory.
    pub fn fit_memory_share(&self) {
        self.shell.machine.borrow_mut().fit_memory_share();
        if self.shell.machine.borrow().needs_compaction() {
            self.shell.sink.needs_compaction();
        }
    }

    /// Raises the low watermark to `offset` and deletes the segments below it. Returns the low watermark, which may
    /// already have been higher. Resolves when the change is durable, or immediately for an in-memory log. Unsynced
    /// records are synced first, so that no offset below the low watermark is ever issued again. If the future is
    /// dropped, the truncation may or may not have taken effect.
    ///
    /// # Errors
    /// Fails if `offset` is above the high watermark, the partition is poisoned or closed, or the disk fails. The low
    /// watermark is then unchanged. After a disk failure, however, the new low watermark may still take effect at the
    /// next restart.
    #[must_use = "the future does nothing until it is awaited"]
    pub fn truncate_before(
        &self,
        offset: Offset,
    ) -> crate::Boxed<'_, Result<Offset, TruncateError>> {
        Box::pin(async move {
            let shell = &self.shell;
            self.permit_truncation(offset).await?;
            if offset <= self.watermarks().low {
                return Ok(self.watermarks().low);
            }
            if let Some(files) = &shell.files {
                self.raise_low(files, offset).await?;
            } else {
                shell.machine.borrow_mut().truncate_memory(offset);
                shell.sink.freed_memory();
            }
            shell.changed.notify_all();
            Ok(self.watermarks().low)
        })
    }

    /// Ensures that the records below `offset` may be deleted on all replicas: they must be committed and synced, and
    /// provable if the log has proofs. The future may be dropped at any time.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::truncate_before`].
    pub async fn permit_truncation(&self, offset: Offset) -> Result<(), TruncateError> {
        let marks = self.watermarks();
        // A follower may delete up to the commit point instead of the high watermark. Its high watermark can lag,
        // because it may not yet know the outcome of transactions whose records the leader has already deleted. An
        // in-memory log also evicts the records of open transactions.
        let passes_transactions = {
            let machine = self.shell.machine.borrow();
            machine.role() == Role::Follower || machine.is_memory_replica()
        };
        if offset > if passes_transactions { self.committed() } else { marks.high } {
            return Err(TruncateError::OutOfRange { low: marks.low, high: marks.high });
        }
        if offset <= marks.low || self.shell.files.is_none() {
            return Ok(());
        }
        let is_synced = offset <= self.reached(Durability::Synced);
        if !is_synced {
            self.flush(Durability::Synced).await.map_err(TruncateError::Unsynced)?;
        }
        self.until_proven(offset).await
    }

    /// Returns the append time of the newest record, unless the partition never had one.
    #[must_use]
    pub fn last_append_time(&self) -> Option<Timestamp> {
        Some(self.shell.machine.borrow().append_time()).filter(|time| *time > Timestamp::ZERO)
    }

    /// Closes the active segment if its first record is older than [`SegmentLifecycle::roll_age`], so that retention
    /// and compaction can process it. Resolves when the roll has completed or been abandoned. An empty segment is never
    /// closed.
    pub async fn roll_if_older(&self, now: Timestamp) {
        let age = self.shell.machine.borrow().settings().lifecycle.roll_age();
        if let Some(age) = age {
            self.roll_if_older_than(age, now).await;
        }
    }

    /// Closes the active segment like [`Self::roll_if_older`], if its first record is older than `age`.
    pub async fn roll_if_older_than(&self, age: std::time::Duration, now: Timestamp) {
        let shell = &self.shell;
        let due = shell.machine.borrow_mut().roll_if_older(age, now);
        let Some(segment) = due else { return };
        shell.work.notify_all();
        loop {
            let stepped = shell.writer_progress.listen();
            let is_over = {
                let machine = shell.machine.borrow();
                machine.phase() != PartitionPhase::Open || !machine.is_rolling(segment)
            };
            if is_over {
                return;
            }
            stepped.await;
        }
    }

    /// Returns the offset below which records may be deleted automatically. Unsynced records and the active segment are
    /// kept. If the log has proofs, records that no published checkpoint covers are kept too.
    #[must_use]
    pub fn removable_until(&self) -> Offset {
        let until = self.shell.machine.borrow().removable_until();
        self.proven_until().map_or(until, |proven| until.min(proven))
    }

    /// Returns the low watermark that [`SegmentLifecycle::retention`] requires, if this replica accepts appends and has
    /// records to delete.
    #[must_use]
    pub fn overdue(&self, now: Timestamp) -> Option<Offset> {
        let until = self.removable_until();
        let machine = self.shell.machine.borrow();
        let cut =
            machine.role().accepts_appends().then(|| machine.retention_low_watermark(until, now));
        cut.flatten().filter(|cut| *cut > machine.watermarks().low)
    }

    /// Deletes the oldest segments while [`SegmentLifecycle::retention`] is exceeded, and any segments that truncation
    /// left without records. Returns the number of deleted records. Does nothing for an in-memory log, which has a
    /// memory budget and a time to live instead. In a replicated partition, the leader drives retention, and first
    /// makes the other replicas delete the [`Self::overdue`] records. The future may be dropped at any time.
    ///
    /// # Errors
    /// Fails if the manifest cannot be written or files cannot be deleted. Leftover files are deleted when the
    /// partition is next opened.
    #[must_use = "the future does nothing until it is awaited"]
    pub fn apply_retention(&self, now: Timestamp) -> crate::Boxed<'_, Result<u64, TruncateError>> {
        Box::pin(async move {
            let shell = &self.shell;
            let Some(files) = &shell.files else { return Ok(0) };
            let decides = shell.machine.borrow().role() == Role::Standalone;
            let low = self.watermarks().low;
            let cut = self.overdue(now).filter(|_| decides).unwrap_or(low);
            if cut == low && !shell.machine.borrow().has_segment_below_low() {
                return Ok(0);
            }
            self.raise_low(files, cut).await?;
            shell.changed.notify_all();
            Ok(cut.since(low))
        })
    }

    /// Raises the low watermark of a durable partition to `offset`, which must be synced, and deletes the files below
    /// it.
    async fn raise_low(&self, files: &PartitionFiles, offset: Offset) -> Result<(), TruncateError> {
        let shell = &self.shell;
        shell.machine.borrow().assert_durably_committed(offset);
        let Some(pass) = shell.background.enter() else {
            return Err(TruncateError::Unsynced(AppendError::Closed));
        };
        let turn = files.removing.take().await;
        let change = |manifest: &mut Manifest| {
            manifest.low = manifest.low.max(offset);
            PartitionFiles::forget_remote(manifest)
        };
        let going = shell.machine.borrow().segments_ending_by(offset);
        files.queue_object_deletion(files.update_to_free(&going, change).await?);
        let gone = shell.machine.borrow_mut().raise_low(offset);
        for closed in &gone {
            shell.remove(files, closed).await?;
        }
        drop(turn);
        drop(pass);
        shell.writer_progress.notify_all();
        Ok(())
    }
}

impl PartitionShell {
    /// Returns whether the closed segment still exists unchanged.
    pub(super) fn has_closed_segment(&self, closed: &ClosedSegment) -> bool {
        self.machine.borrow().closed().contains(closed)
    }

    /// Deletes the files of a segment that the state machine no longer lists.
    pub(super) async fn remove(
        &self,
        files: &PartitionFiles,
        closed: &ClosedSegment,
    ) -> Result<(), IoError> {
        if let Some(keys) = self.keys.borrow().as_ref() {
            keys.forget(closed.base);
        }
        self.remove_file(files, closed.base).await?;
        for name in advisory_names(closed.base) {
            segment_file::remove_if_exists(&files.dir.join(name)).await?;
        }
        Ok(())
    }
}

impl PartitionFiles {
    /// Updates the manifest so that the files of `segments` can be deleted. Deleting segments is how space is freed on
    /// a full disk, so the update must not fail for lack of space. If the disk is full, this function deletes the
    /// recycled files, the disk space reserve and the rebuildable indexes of these segments, then retries.
    pub(super) async fn update_to_free<T>(
        &self,
        segments: &[Offset],
        change: impl Fn(&mut Manifest) -> T,
    ) -> Result<T, IoError> {
        match self.manifest.update(&change).await {
            Err(error) if lacks_space(&error) => {}
            updated => return updated,
        }
        reserve::release(&self.recycle).await;
        for base in segments {
            for name in advisory_names(*base) {
                // A failure is ignored, because it only means that less space is freed.
                segment_file::remove_if_exists(&self.dir.join(name)).await.ok();
            }
        }
        self.manifest.update(&change).await
    }

    /// Tracks the file handle of the previously active segment, because a background task may still be writing zeros to
    /// it.
    pub(super) fn note_rolled(&self, base: Offset, file: &Rc<SegmentFile>) {
        let mut rolled = self.rolled.borrow_mut();
        rolled.retain(|(_, file)| file.strong_count() > 0);
        rolled.push((base, Rc::downgrade(file)));
    }

    /// Returns whether a task still has the segment open for writing.
    pub(super) fn is_open_for_writing(&self, base: Offset) -> bool {
        let is_held =
            |(other, file): &(Offset, Weak<SegmentFile>)| *other == base && file.strong_count() > 0;
        self.rolled.borrow().iter().any(is_held)
    }
}
