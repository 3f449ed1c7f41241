//! Hides the records of pending [erasures](crate::erasure) from readers, and removes them from everything that stores them.
//!
//! A run rewrites each affected segment from ordinary reads, which already lack the erased records, and swaps it in as compaction
//! does. The leader then replaces the affected objects. The journal, the recycled files and the caches follow, and only then are
//! the markers recorded as applied. A crash at any step leaves them pending, and the next run repeats the remaining work.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use pyralog_runtime::buffer::BufferMut;
use pyralog_runtime::{file, rng, yield_if_needed};

use super::compaction::encrypt_again;
use super::scrub::push_all;
use super::{Partition, PartitionFiles, PartitionShell};
use crate::batch::{Batch, Items, erased_ranges};
use crate::durability::Durability;
use crate::erasure::{self, BatchEraser, ERASED_NAME, ErasedOffsets};
use crate::ids::{Offset, Timestamp};
use crate::limits::{PREALLOCATE_STEP_MAX, READ_BYTES_MAX};
use crate::manifest::SWAP_NAME;
use crate::partition::{
    ClosedSegment, EraseError, PartitionPhase, PartitionReadResult, ReadError, ReadView,
};
use crate::rate_limit::BackgroundRateLimiter;
use crate::segment::keys_name;
use crate::segment_file;
use crate::segment_writer::{SegmentWriter, WrittenSegment};

/// The in-memory erasure state of a partition with files.
#[derive(Debug, Default)]
pub(super) struct ErasureState {
    /// The offsets of some pending markers, and the offsets that they erase.
    loaded: RefCell<Option<(Vec<Offset>, Rc<ErasedOffsets>)>>,
}

/// One attempt to apply the pending markers.
pub(super) struct ErasureRun<'a> {
    pub(super) partition: &'a Partition,
    pub(super) files: &'a PartitionFiles,
    pub(super) erased: &'a ErasedOffsets,
    pub(super) pace: &'a BackgroundRateLimiter,
}

impl Partition {
    /// Returns the offset after the newest committed erasure marker, or zero if there has never been one.
    #[must_use]
    pub fn erasure_end(&self) -> Offset {
        let machine = self.shell.machine.borrow();
        machine.transactions().erasures.end(machine.committed())
    }

    /// Returns an offset below which this replica has applied all markers. It equals [`Self::erasure_end`] unless a marker is
    /// pending.
    #[must_use]
    pub fn erased_until(&self) -> Offset {
        let machine = self.shell.machine.borrow();
        if machine.pending_erasures().is_empty() {
            return self.erasure_end();
        }
        machine.transactions().erasures.applied()
    }

    /// Records that the markers below `end` have been applied. A replica that restarts its log after those markers calls this
    /// with its leader's [`Self::erased_until`], so that both report the same [`Self::erasure_end`].
    ///
    /// # Errors
    /// Fails without an effect if the file cannot be written.
    pub async fn note_erased(&self, end: Offset) -> Result<(), EraseError> {
        let shell = &*self.shell;
        let (Some(files), Some(_pass)) = (&shell.files, shell.background.enter()) else {
            return Ok(());
        };
        if shell.machine.borrow().transactions().erasures.applied() < end {
            let bytes = erasure::encode(shell.log, shell.partition, end);
            file::write_small_atomic(files.dir.join(ERASED_NAME), bytes).await?;
            shell.machine.borrow_mut().note_erased(end);
            files.erasure.loaded.take();
        }
        Ok(())
    }

    /// Checks that a marker with these ranges could be applied, by reading the batches that it would change.
    ///
    /// # Errors
    /// Fails if a range exceeds the high watermark, or if a batch cannot be read or rewritten.
    pub fn check_erasure<'a>(
        &'a self,
        ranges: &'a [Range<Offset>],
    ) -> crate::Boxed<'a, Result<(), EraseError>> {
        Box::pin(async move {
            let marks = self.watermarks();
            if ranges.iter().any(|range| range.end > marks.high) {
                return Err(ReadError::OutOfRange { low: marks.low, high: marks.high }.into());
            }
            let erased = ErasedOffsets::new(ranges.to_vec());
            let mut next = Offset::ZERO;
            while let Some(end) = self.find_erased(&erased, next..marks.high).await? {
                next = end;
            }
            Ok(())
        })
    }

    /// Applies the pending markers. A follower passes its leader's [`Self::erased_until`] as `until`, because its markers must
    /// stay pending until the leader has replaced the objects. `agree` must propose [`Self::objects_to_agree`] to the replicas.
    ///
    /// The markers stay pending if the run would have to wait, for example for an open transaction. Call it again until
    /// [`Self::erased_until`] has advanced. If the future is dropped before it completes, the partition must be reopened.
    ///
    /// # Errors
    /// Fails if the disk or the object store fails. The markers then stay pending.
    pub fn erase<'a>(
        &'a self,
        until: Offset,
        pace: &'a BackgroundRateLimiter,
        agree: impl AsyncFn() + 'a,
    ) -> crate::Boxed<'a, Result<(), EraseError>> {
        Box::pin(async move {
            let shell = &*self.shell;
            let (Some(files), Some(_pass)) = (&shell.files, shell.background.enter()) else {
                return Ok(());
            };
            if shell.machine.borrow().pending_erasures().first().is_none_or(|it| *it >= until) {
                return Ok(());
            }
            // An upload in flight may contain the records, and a compaction run may take hours.
            let _round = files.tiering.round.take().await;
            self.stop_compaction();
            let _turn = shell.compacting.take().await;
            shell.recover_interrupted_swap(files).await?;
            let end = self.erasure_end().min(until);
            let Some(erased) = self.erased_offsets(files).await? else { return Ok(()) };
            self.flush(Durability::Synced).await?;
            let run = ErasureRun { partition: self, files, erased: &erased, pace };
            let is_done = async {
                Ok::<_, EraseError>(
                    run.rewrite_files().await?
                        && (until < Offset::MAX || run.replace_objects(agree).await?)
                        && run.drop_other_copies().await?,
                )
            };
            let is_done = is_done.await;
            // The next run deletes the file if this fails.
            shell.recover_interrupted_swap(files).await.ok();
            if is_done? { self.note_erased(end).await } else { Ok(()) }
        })
    }

    /// Reads like [`Self::read_stored`], without the records of pending erasures.
    pub(super) async fn read_erased(
        &self,
        files: &PartitionFiles,
        from: Offset,
        view: ReadView,
        bytes_max: usize,
    ) -> Result<PartitionReadResult, ReadError> {
        let erased = self.erased_offsets(files).await?;
        let read = self.read_stored(None, from, view, bytes_max).await?;
        let offsets = read.first_offset..read.next_offset;
        let Some(erased) = erased.filter(|it| it.first_in(offsets).is_some()) else {
            return Ok(read);
        };
        let mut filter = BatchEraser::new(&erased, self.shell.config.key.as_ref());
        let (mut kept, mut next_offset) = (Vec::new(), read.first_offset);
        for batch in batches_of(&read) {
            let rewritten = filter.erase(&batch, encrypt_again);
            let rewritten = rewritten.map_err(|offsets| ReadError::Corrupt { offsets })?;
            let bytes = rewritten.unwrap_or(batch.bytes());
            // A batch can grow, because its codec may change.
            if !kept.is_empty() && kept.len() + bytes.len() > bytes_max {
                break;
            }
            kept.extend_from_slice(bytes);
            next_offset = batch.header().next_offset();
            yield_if_needed().await;
        }
        let mut buffer = BufferMut::with_capacity(kept.len());
        buffer.extend_from_slice(&kept);
        let slices = vec![buffer.freeze().slice(0..kept.len())];
        Ok(PartitionReadResult { slices, next_offset, ..read })
    }

    /// Returns the offsets that the pending markers erase, or `None` if no marker is pending.
    async fn erased_offsets(
        &self,
        files: &PartitionFiles,
    ) -> Result<Option<Rc<ErasedOffsets>>, ReadError> {
        let markers = self.shell.machine.borrow().pending_erasures().to_vec();
        if markers.is_empty() {
            return Ok(None);
        }
        if let Some((loaded, erased)) = &*files.erasure.loaded.borrow()
            && *loaded == markers
        {
            return Ok(Some(Rc::clone(erased)));
        }
        let (mut all, mut decoder) = (Vec::new(), self.shell.decoder());
        for marker in markers.iter().copied() {
            let read = match self.read_stored(None, marker, ReadView::Appended, 1).await {
                Err(ReadError::OutOfRange { low, .. }) if marker < low => continue,
                read => read?,
            };
            let batch = batches_of(&read).next().filter(|it| it.header().is_erasure_marker());
            let ranges = batch.and_then(|batch| erased_ranges(&decoder.rows(&batch).ok()?));
            all.extend(ranges.ok_or(ReadError::Corrupt { offsets: marker..read.next_offset })?);
        }
        let erased = Rc::new(ErasedOffsets::new(all));
        files.erasure.loaded.replace(Some((markers, Rc::clone(&erased))));
        Ok(Some(erased))
    }

    /// Returns the end of the first batch in `offsets` that is stored with an erased record.
    async fn find_erased(
        &self,
        erased: &ErasedOffsets,
        mut offsets: Range<Offset>,
    ) -> Result<Option<Offset>, EraseError> {
        let mut filter = BatchEraser::new(erased, self.shell.config.key.as_ref());
        while let Some(run) = erased.first_in(offsets.start.max(self.watermarks().low)..offsets.end)
        {
            let read = self.read_stored(None, run.start, ReadView::Appended, 1).await?;
            for batch in batches_of(&read) {
                let rewritten = filter.erase(&batch, encrypt_again);
                if rewritten.map_err(|offsets| EraseError::Indivisible { offsets })?.is_some() {
                    return Ok(Some(batch.header().next_offset()));
                }
            }
            assert!(run.start < read.next_offset, "a read below the end returns a batch");
            offsets.start = read.next_offset;
            yield_if_needed().await;
        }
        Ok(None)
    }
}

/// Returns the batches of a read, which has verified them.
fn batches_of(read: &PartitionReadResult) -> impl Iterator<Item = Batch<'_>> {
    read.slices.iter().flat_map(|slice| Items::new(slice).batches()).flatten()
}

impl ErasureRun<'_> {
    pub(super) fn shell(&self) -> &PartitionShell {
        &self.partition.shell
    }

    /// Returns the closed segments that have an erased offset.
    fn affected_segments(&self) -> Vec<ClosedSegment> {
        let machine = self.shell().machine.borrow();
        let is_affected = |it: &&ClosedSegment| self.erased.first_in(it.base..it.end).is_some();
        machine.closed().iter().filter(is_affected).copied().collect()
    }

    /// Returns whether the segment with these offsets may still contain an erased record.
    pub(super) async fn is_dirty(&self, offsets: Range<Offset>) -> Result<bool, EraseError> {
        let low = self.partition.watermarks().low;
        let is_below_low = self.erased.first_in(offsets.start..low.min(offsets.end)).is_some();
        Ok(is_below_low || self.partition.find_erased(self.erased, offsets).await?.is_some())
    }

    /// Rewrites the local segments. Returns whether none of them has an erased record any more.
    async fn rewrite_files(&self) -> Result<bool, EraseError> {
        let (shell, files) = (self.shell(), self.files);
        let is_in_head = || {
            let head = shell.machine.borrow().head().segment;
            self.erased.first_in(head..Offset::MAX).is_some()
        };
        if is_in_head() {
            self.partition.roll_if_older_than(Duration::ZERO, Timestamp::MAX).await;
        }
        if is_in_head() {
            return Ok(false);
        }
        // The tables in memory would put the erased keys into the next index files.
        if shell.keys.borrow().is_some() {
            self.partition.index_keys(false);
            self.partition.index_keys(true);
        }
        for closed in self.affected_segments() {
            // The tail may have records that the file no longer has.
            shell.machine.borrow_mut().evict_closed();
            if shell.is_in_store_only(files, &closed)
                || !self.is_dirty(closed.base..closed.end).await?
            {
                continue;
            }
            let written = self.write(&closed, rng::entropy_u64()).await?;
            let Some(written) = written else { return Ok(false) };
            if !shell.swap_unless(files, &[closed], written, |_| false).await? {
                return Ok(false);
            }
            self.forget_damages(&closed).await;
        }
        Ok(true)
    }

    /// Writes the records of a segment that are not erased to the file [`SWAP_NAME`]. Returns `None` if the segment is not
    /// settled yet or has been deleted, or if the partition is closing.
    pub(super) async fn write(
        &self,
        closed: &ClosedSegment,
        generation: u64,
    ) -> Result<Option<WrittenSegment>, EraseError> {
        let (shell, dir) = (self.shell(), &self.files.dir);
        if shell.machine.borrow().settled() < closed.end {
            return Ok(None);
        }
        let needed = closed.end_position.get() + PREALLOCATE_STEP_MAX;
        let free = file::free_space(dir).await?;
        if free < needed {
            return Err(EraseError::NoSpace { needed, free });
        }
        let transactions = shell.machine.borrow().transactions().clone();
        let new = shell.replacement(self.files, &(closed.base..closed.end));
        let mut writer = SegmentWriter::create_as(&dir.join(SWAP_NAME), &new, generation).await?;
        while writer.end() < closed.end {
            self.pace.take(READ_BYTES_MAX as u64).await;
            let before = writer.end();
            let from = before.max(self.partition.watermarks().low);
            if from >= closed.end || shell.machine.borrow().phase() != PartitionPhase::Open {
                return Ok(None);
            }
            for slice in &self.partition.read_appended(from, READ_BYTES_MAX).await?.slices {
                push_all(&mut writer, slice, closed.end, false, &transactions).await?;
            }
            if writer.end() == before {
                return Err(ReadError::Corrupt { offsets: from..closed.end }.into());
            }
        }
        Ok(Some(writer.finish(dir).await?))
    }

    /// Clears the corruption entries of a replaced segment. They concern only its commit marks, because its records were read.
    pub(super) async fn forget_damages(&self, closed: &ClosedSegment) {
        let damages = self.shell().machine.borrow_mut().take_damages(&(closed.base..closed.end));
        if !damages.is_empty() {
            self.shell().persist_corrupt_ranges(self.files).await;
        }
    }

    /// Drops the copies that are outside segments and objects. Returns whether they are all gone.
    async fn drop_other_copies(&self) -> Result<bool, EraseError> {
        let (shell, files) = (self.shell(), self.files);
        for closed in self.affected_segments() {
            files.readers.forget(closed.base);
            if shell.is_in_store_only(files, &closed) {
                segment_file::remove_if_exists(&files.dir.join(keys_name(closed.base))).await?;
                if let Some(keys) = shell.keys.borrow().as_ref() {
                    keys.forget(closed.base);
                }
            }
        }
        shell.machine.borrow_mut().evict_closed();
        shell.ahead.clear();
        if let Some(tier) = files.tier.as_ref().filter(|_| !files.manifest.get().remote.is_empty())
        {
            tier.clear_cache();
        }
        if segment_file::delete_recycled_files(&files.recycle).await {
            file::sync_dir(&files.recycle).await?;
        }
        match &files.journal {
            Some(journal) => Ok(journal.retire().await?),
            None => Ok(true),
        }
    }
}
