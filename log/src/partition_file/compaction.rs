//! Runs compaction: reads closed segments, writes the surviving records to a new segment, and swaps that segment in.
//!
//! A swap may be interrupted at any step. First, the new segment is written and synced under a temporary name, which
//! recovery discards. Then the swap is added to the manifest, the file is renamed, and the old segments are deleted.
//! Finally, a recovery checkpoint that lists the new segment is written, and the swap is removed from the manifest.
//! Readers that have an old file open continue to read it, because a file in use is not recycled. A read that fails
//! because its segment was deleted is retried.
//!
//! Compaction reads from files, never from the tail cache. The tail may still hold records that an earlier compaction
//! run removed, and writing those records again would undo that run.

mod error;
mod memory;
mod progress_file;
mod swap;

use std::ops::ControlFlow;

use pyralog_runtime::buffer::Slice;
use pyralog_runtime::{file, rng, time, yield_if_needed};

use super::{Partition, PartitionFiles, PartitionShell, now};
use crate::batch::{
    Batch, BatchCompactor, BatchHeader, Decoder, Flags, Items, Rows, SecretKey, seal_after_gap,
};
use crate::compaction::filter::{CompactionFilter, CompactionPassCounts, RetainedRows};
use crate::compaction::map::OffsetMap;
use crate::compaction::plan::{
    CompactionBacklog, CompactionInputs, CompactionPlan, CompactionProgress, RetainedRecords,
    groups, plan, work,
};
use crate::compaction::{CompactionPolicy, CompactionStats};
use crate::ids::{Offset, Timestamp};
use crate::limits::{PREALLOCATE_STEP_MAX, READ_BYTES_MAX};
use crate::manifest::SWAP_NAME;
use crate::partition::walk::ReadTarget;
use crate::partition::{ClosedSegment, FilePlan, PartitionPhase};
use crate::rate_limit::BackgroundRateLimiter;
use crate::segment_file;
use crate::segment_writer::{SegmentWriteError, SegmentWriter, WrittenSegment};
use crate::transactions::{BatchVisibility, is_transactional_data, release};
pub use error::CompactError;

/// The in-memory compaction state of a partition.
#[derive(Debug, Default)]
pub(super) struct CompactionState {
    /// The compaction progress, or `None` until the progress file has been read.
    progress: Option<CompactionProgress>,
    stats: CompactionStats,
    /// The number of stop requests that compaction has received.
    stop_requests: u64,
    /// The inputs of the last pass, if that pass depended on nothing else. Repeating it would remove nothing.
    last_inputs: Option<((Vec<ClosedSegment>, usize), Offset)>,
}

impl CompactionState {
    /// Makes the statistics report the time of the last run from the progress, which survives a restart.
    fn report_progress(&mut self) {
        self.stats.ran = self.stats.ran.max(self.progress.unwrap_or_default().ran);
    }
}

/// One compaction run. It may be dropped at any `await`, except during a swap.
struct CompactionRun<'a> {
    shell: &'a PartitionShell,

    policy: &'a CompactionPolicy,
    limiter: &'a BackgroundRateLimiter,
    /// The value of [`CompactionState::stop_requests`] when the run started.
    stop_requests: u64,
    decoder: Decoder,
    thinner: BatchCompactor,
    /// A buffer for the batch that is being written to the new segment.
    batch: Vec<u8>,
    /// The number of records that this pass has kept, either in place or rewritten.
    kept_records: u64,
}

/// The number of readable records in a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordCount {
    /// The number of records.
    pub records: u64,
    /// Whether `records` is exact. If no compaction run has counted the records since the low watermark last moved,
    /// or if records were erased, `records` is only an upper bound.
    pub is_exact: bool,
}

/// The outcome of processing a segment or a group of adjacent segments.
enum CompactionStepOutcome {
    /// Processing completed.
    Completed,
    /// The run must end: the segments were deleted, compaction was stopped, or the partition is closing.
    Stopped,
}

impl Partition {
    /// Compacts the closed segments: removes expired tombstones and every record that has a newer record with the same
    /// key. Offsets do not change. Does nothing if too little of the log is dirty. A
    /// concurrent call waits for the current run. If the future is dropped before it completes, the partition must be
    /// reopened.
    ///
    /// # Errors
    /// Fails if records cannot be read or written. Readers see correct data even then.
    pub fn compact<'a>(
        &'a self,
        policy: &'a CompactionPolicy,
        limiter: &'a BackgroundRateLimiter,
    ) -> crate::Boxed<'a, Result<(), CompactError>> {
        Box::pin(async move {
            let shell = &*self.shell;

            let Some(pass) = shell.background.enter() else { return Ok(()) };
            let stop_requests = shell.compaction.borrow().stop_requests;
            let _turn = shell.compacting.take().await;
            let appended_bytes = shell.machine.borrow().appended_bytes();
            let (decoder, thinner) = (shell.decoder(), BatchCompactor::default());
            let mut run = CompactionRun {
                shell,
                policy,
                limiter,
                stop_requests,
                decoder,
                thinner,
                batch: Vec::new(),
                kept_records: 0,
            };
            let outcome = run.all_passes().await;
            shell.compaction.borrow_mut().report_progress();
            if shell.files.is_none() {
                shell.machine.borrow_mut().note_memory_compaction(appended_bytes);
                shell.sink.freed_memory(); // Waiting appends now either fit or fail.
            }
            drop(pass);
            outcome
        })
    }

    /// Returns the number of readable records. After compaction, this can be less than the number of offsets.
    pub async fn record_count(&self) -> RecordCount {
        let progress = self.shell.read_progress().await;
        let marks = self.watermarks();
        let CompactionProgress { clean, kept_records, .. } = progress;
        let offsets = marks.high.since(marks.low);
        if self.erasure_end() > marks.low {
            return RecordCount { records: offsets, is_exact: false };
        }
        if clean <= marks.low {
            return RecordCount { records: offsets, is_exact: true };
        }
        if kept_records.from != marks.low
            || kept_records.until < clean
            || marks.high < kept_records.until
        {
            return RecordCount { records: offsets, is_exact: false };
        }
        RecordCount {
            records: kept_records.records + marks.high.since(kept_records.until),
            is_exact: true,
        }
    }

    /// Stops the current compaction run before its next read, because compaction was disabled or reconfigured. A swap
    /// in progress is completed, and earlier swaps remain in effect.
    pub fn stop_compaction(&self) {
        self.shell.compaction.borrow_mut().stop_requests += 1;
    }

    /// Returns the compaction statistics.
    #[must_use]
    pub fn compaction_stats(&self) -> CompactionStats {
        self.shell.compaction.borrow().stats
    }
}

impl CompactionRun<'_> {
    /// Runs passes until no dirty records remain, or too few to justify compaction.
    async fn all_passes(&mut self) -> Result<(), CompactError> {
        if let Some(files) = &self.shell.files {
            self.shell.recover_interrupted_swap(files).await?;
        }
        let mut progress = self.shell.read_progress().await;
        let mut is_first = true;
        while let Some(plan) = self.plan(progress, is_first) {
            is_first = false;
            let inputs = plan.fixed_inputs(&self.shell.machine.borrow().sessions().batches());
            let inputs = inputs.map(|inputs| (inputs, plan.expiry.end));
            if inputs.is_some() && inputs == self.shell.compaction.borrow().last_inputs {
                return Ok(());
            }
            let Some(done) = self.pass(&plan, progress).await? else { return Ok(()) };
            self.shell.compaction.borrow_mut().last_inputs = inputs;
            let is_over = done.clean >= plan.dirty.end;
            progress = done;
            self.shell.write_progress(&progress).await?;
            if is_over {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Plans the next pass. Only the first pass checks the dirty threshold, so a run that has started compacts all
    /// dirty records.
    fn plan(&self, progress: CompactionProgress, is_first: bool) -> Option<CompactionPlan> {
        let mut machine = self.shell.machine.borrow_mut();
        let is_urgent = !is_first || machine.is_short_of_memory();
        let dirty_percent = if is_urgent { 0 } else { self.policy.dirty_percent };
        let in_memory =
            machine.is_memory().then(|| machine.memory_segments(now(), dirty_percent == 0));
        let manifest = self.shell.files.as_ref().map(|files| files.manifest.get());
        let damaged = machine.damages().iter().map(|damage| damage.segment).min();
        let facts = CompactionInputs {
            closed: in_memory.as_deref().unwrap_or(machine.closed()),
            low: machine.watermarks().low,
            from: manifest.and_then(|it| Some(it.remote.last()?.end)).unwrap_or(Offset::ZERO),
            until: machine.settled().min(damaged.unwrap_or(Offset::MAX)),
            progress,
            now: Timestamp::new(time::unix_us()).min(self.policy.now_max),
        };
        let policy = CompactionPolicy { dirty_percent, ..*self.policy };
        let CompactionBacklog { bytes, dirty_bytes } = work(&policy, &facts);
        let mut memory = self.shell.compaction.borrow_mut();
        (memory.stats.bytes, memory.stats.dirty_bytes) = (bytes, dirty_bytes);
        memory.stats.clean = progress.clean;
        plan(&policy, &facts)
    }

    /// Runs one pass: builds an offset map, then compacts all segments that the map applies to. Returns `None` if the
    /// run must stop.
    async fn pass(
        &mut self,
        plan: &CompactionPlan,
        before: CompactionProgress,
    ) -> Result<Option<CompactionProgress>, CompactError> {
        let Some((map, end)) = self.build_offset_map(plan).await? else { return Ok(None) };
        if before.ran == Timestamp::default() {
            // Caches of records rely on this time, so it must be set even if the first pass never ends.
            let ran = Timestamp::new(time::unix_us());
            self.shell.write_progress(&CompactionProgress { ran, ..before }).await?;
        }
        let remembered = self.shell.machine.borrow().sessions().batches();
        let transactions = self.shell.machine.borrow().transactions().clone();
        let mut sift = CompactionFilter::new(&map, end, plan.expiry, &remembered, &transactions);
        let known = plan.segments.partition_point(|closed| closed.base < end);
        let low = self.shell.machine.borrow().watermarks().low;
        self.kept_records = 0;
        // Segments in memory are not merged, because they were formed for this pass.
        let segment_bytes = self
            .shell
            .files
            .as_ref()
            .map_or(0, |_| self.shell.machine.borrow().settings().segment_bytes);
        for group in groups(&plan.segments[..known], segment_bytes) {
            let group = &plan.segments[group];
            let outcome = match &self.shell.files {
                Some(files) => self.compact_segment_group(files, group, &mut sift).await?,
                None => self.rewrite_in_memory(&group[0], &mut sift).await?,
            };
            if let CompactionStepOutcome::Stopped = outcome {
                return Ok(None);
            }
        }
        let CompactionPassCounts { superseded, tombstones, oldest_tombstone } = sift.counts;
        let mut memory = self.shell.compaction.borrow_mut();
        memory.stats.passes += 1;
        memory.stats.removed_records += superseded;
        memory.stats.removed_tombstones += tombstones;
        let ran = Timestamp::new(time::unix_us());
        (memory.stats.ran, memory.stats.clean) = (ran, end);
        let until = plan.segments[..known].last().map_or(Offset::ZERO, |closed| closed.end);
        // If the low watermark is inside a segment, the count of kept records includes deleted records below the
        // watermark, so the count cannot be used.
        let is_whole = plan.segments.first().is_some_and(|closed| closed.base == low);
        let kept_records = RetainedRecords { from: low, until, records: self.kept_records };
        let kept_records = if is_whole { kept_records } else { RetainedRecords::default() };
        Ok(Some(CompactionProgress {
            clean: end.max(before.clean),
            oldest_tombstone,
            ran,
            kept_records,
        }))
    }

    /// Builds a map from the keys of the dirty range to their newest offsets, for as many keys as fit in memory.
    /// Returns the map and the end of the range that it covers. If the plan removes expired tombstones, the tombstones
    /// in the already compacted range are added too. They may use at most half of the map.
    async fn build_offset_map(
        &mut self,
        plan: &CompactionPlan,
    ) -> Result<Option<(OffsetMap, Offset)>, CompactError> {
        let first = plan.segments.first().map_or(plan.dirty.start, |closed| closed.base);
        let from = if plan.clears_tombstones { first } else { plan.dirty.start };
        let mut key = [0; 32];
        for part in key.chunks_mut(8) {
            part.copy_from_slice(&rng::entropy_u64().to_le_bytes());
        }
        let mut map = OffsetMap::new(key, self.policy.memory_bytes, plan.dirty.end.since(from));
        let transactions = self.shell.machine.borrow().transactions().clone();
        let mut end = plan.dirty.end;
        for closed in plan.segments.iter().filter(|closed| closed.end > from) {
            let is_clean = |offset: Offset| offset < plan.dirty.start;
            let ended = self
                .each_batch(closed, from, |batch, rows| {
                    let header = batch.header();
                    let is_read = transactions.readers(header) == BatchVisibility::Visible;
                    let Some(rows) = rows.filter(|_| is_read) else {
                        return Ok(ControlFlow::Continue(()));
                    };
                    for row in rows.iter() {
                        let Some(key) = row.key else { continue };
                        if is_clean(row.offset) {
                            let is_due = plan.expiry.covers(header);
                            if row.value.is_none() && is_due && map.len() < map.len_max() / 2 {
                                map.insert(map.hash(key), row.offset);
                            }
                        } else if !map.insert(map.hash(key), row.offset) {
                            end = row.offset;
                            return Ok(ControlFlow::Break(()));
                        }
                    }
                    Ok(ControlFlow::Continue(()))
                })
                .await?;
            match ended {
                CompactionStepOutcome::Stopped => return Ok(None),
                CompactionStepOutcome::Completed if end < plan.dirty.end => break,
                CompactionStepOutcome::Completed => {}
            }
        }
        Ok(Some((map, end)))
    }

    /// Calls `show` for each batch of a segment in order, starting at `from`, until `show` returns `Break`. The rows
    /// are `None` if the batch body cannot be decoded.
    async fn each_batch(
        &mut self,
        closed: &ClosedSegment,
        from: Offset,
        mut show: impl FnMut(&Batch<'_>, Option<&Rows<'_>>) -> Result<ControlFlow<()>, CompactError>,
    ) -> Result<CompactionStepOutcome, CompactError> {
        let low = self.shell.machine.borrow().watermarks().low;
        let mut next = closed.base.max(from).max(low);
        while next < closed.end {
            let Some((slices, end)) = self.read(closed, next).await? else {
                return Ok(CompactionStepOutcome::Stopped);
            };
            for batch in slices.iter().flat_map(|slice| Items::new(slice).batches()) {
                let batch = batch.map_err(SegmentWriteError::from)?;
                let rows = self.decoder.rows(&batch).ok();
                if show(&batch, rows.as_ref())?.is_break() {
                    return Ok(CompactionStepOutcome::Completed);
                }
                yield_if_needed().await;
            }
            next = end;
        }
        Ok(CompactionStepOutcome::Completed)
    }

    /// Returns whether the run must end.
    fn is_stopped(&self) -> bool {
        let is_open = self.shell.machine.borrow().phase() == PartitionPhase::Open;
        !is_open || self.shell.compaction.borrow().stop_requests != self.stop_requests
    }

    /// Reads the batches at offset `from` of a segment, and returns them with their end offset. Returns `None` if the segment no
    /// longer exists or the run must end.
    async fn read(
        &self,
        closed: &ClosedSegment,
        from: Offset,
    ) -> Result<Option<(Vec<Slice>, Offset)>, CompactError> {
        if self.is_stopped() {
            return Ok(None);
        }
        let Some(files) = &self.shell.files else {
            let slices = self.shell.machine.borrow().read_memory_segment(closed, from);
            return Ok(slices.map(|slices| (slices, closed.end)));
        };
        let (segment, limit) = (closed.base, closed.end);
        let plan = FilePlan { segment, closed: Some(*closed), from, limit };
        self.limiter.take(READ_BYTES_MAX as u64).await;
        if self.is_stopped() {
            return Ok(None);
        }
        let target = ReadTarget::Offset(READ_BYTES_MAX);
        let read = self.shell.read_file(files, &plan, target, None).await;
        if !self.shell.has_closed_segment(closed) {
            return Ok(None);
        }
        let read = read?;
        self.shell.compaction.borrow_mut().stats.read_bytes += read.len() as u64;
        Ok(Some((read.slices, read.next_offset)))
    }

    /// Compacts a group of adjacent segments into one. A single segment with nothing to remove stays unchanged.
    async fn compact_segment_group(
        &mut self,
        files: &PartitionFiles,
        group: &[ClosedSegment],
        sift: &mut CompactionFilter<'_>,
    ) -> Result<CompactionStepOutcome, CompactError> {
        let before = sift.counts;
        if let [alone] = group {
            let last = last_offset_of(group);
            let (mut is_touched, mut records) = (false, 0);
            let ended = self
                .each_batch(alone, alone.base, |batch, rows| {
                    let stays = rows.map_or(RetainedRows::Whole, |rows| {
                        sift.filter_batch(batch.header(), rows, last)
                    });
                    is_touched =
                        stays != RetainedRows::Whole || is_transactional_data(batch.header());
                    records += data_records(batch.header());
                    Ok(if is_touched { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
                })
                .await?;
            if matches!(ended, CompactionStepOutcome::Stopped) || !is_touched {
                self.kept_records += records;
                return Ok(ended);
            }
            sift.counts = before;
        }
        let rewritten = self.rewrite(files, group, sift).await;
        let is_named = files.manifest.get().swap.is_some();
        if rewritten.is_err() && !is_named {
            // The disk may be full, so free the temporary file's space. If that fails, the next run deletes the file.
            segment_file::remove_if_exists(&files.dir.join(SWAP_NAME)).await.ok();
        }
        rewritten
    }

    /// Replaces a group of adjacent segments with one compacted segment.
    async fn rewrite(
        &mut self,
        files: &PartitionFiles,
        group: &[ClosedSegment],
        sift: &mut CompactionFilter<'_>,
    ) -> Result<CompactionStepOutcome, CompactError> {
        Self::require_space(files, group).await?;
        let Some(written) = self.write(files, group, sift).await? else {
            segment_file::remove_if_exists(&files.dir.join(SWAP_NAME)).await?;
            return Ok(CompactionStepOutcome::Stopped);
        };
        let is_swapped = self.shell.swap(files, group, written).await?;
        Ok(if is_swapped {
            CompactionStepOutcome::Completed
        } else {
            CompactionStepOutcome::Stopped
        })
    }

    /// Fails if the rewrite could use up the disk space that appends need. Appends have priority, because no client
    /// waits for compaction.
    async fn require_space(
        files: &PartitionFiles,
        group: &[ClosedSegment],
    ) -> Result<(), CompactError> {
        let most: u64 = group.iter().map(|closed| closed.end_position.get()).sum();
        let needed = most + PREALLOCATE_STEP_MAX;
        let free = file::free_space(&files.dir).await?;
        if free < needed { Err(CompactError::NoSpace { needed, free }) } else { Ok(()) }
    }

    /// Writes the surviving records of adjacent segments as one segment. Returns `None` if one of the segments no
    /// longer exists or the run must end.
    async fn write(
        &mut self,
        files: &PartitionFiles,
        group: &[ClosedSegment],
        sift: &mut CompactionFilter<'_>,
    ) -> Result<Option<WrittenSegment>, CompactError> {
        let path = files.dir.join(SWAP_NAME);
        let new = self.shell.replacement(files, &swap::bounds(group));
        let mut writer = SegmentWriter::create(&path, &new).await?;
        let last = last_offset_of(group);
        for closed in group {
            let low = self.shell.machine.borrow().watermarks().low;
            let mut next = closed.base.max(low);
            while next < closed.end {
                let Some((slices, end)) = self.read(closed, next).await? else {
                    return Ok(None);
                };
                for batch in slices.iter().flat_map(|slice| Items::new(slice).batches()) {
                    let batch = batch.map_err(SegmentWriteError::from)?;
                    if self.compact_batch(&batch, sift, writer.end(), last)? {
                        self.limiter.take(self.batch.len() as u64).await;
                        writer.push(&self.batch).await?;
                    }
                    yield_if_needed().await;
                }
                next = end;
            }
        }
        let written = writer.finish(&files.dir).await?;
        self.shell.compaction.borrow_mut().stats.written_bytes += written.closed.end_position.get();
        Ok(Some(written))
    }

    /// Puts the surviving records of a batch into `self.batch`, and returns whether there are any. `previous_end` is the end of
    /// the previous surviving batch, and `last` is the offset of the segment's last record.
    fn compact_batch(
        &mut self,
        batch: &Batch<'_>,
        sift: &mut CompactionFilter<'_>,
        previous_end: Offset,
        last: Offset,
    ) -> Result<bool, CompactError> {
        let Self { shell, decoder, thinner, batch: out, kept_records, .. } = self;
        let header = batch.header();
        let mut records = data_records(header);
        let gap = header.owner.base_offset.since(previous_end);
        let rows = decoder.rows(batch).ok();
        let mut readers = Some(sift.readers(header));
        let encrypt =
            |out: &mut Vec<u8>| shell.config.key.as_ref().is_none_or(|key| encrypt_again(key, out));
        let is_thin = match &rows {
            None => false,
            Some(rows) => match sift.filter_batch(header, rows, last) {
                RetainedRows::Nothing => return Ok(false),
                RetainedRows::Whole => false,
                RetainedRows::Placeholder => {
                    thinner.erase(header, out);
                    assert!(encrypt(out), "a placeholder is small");
                    (records, readers) = (0, None);
                    true
                }
                RetainedRows::Some(keep) => {
                    let is_thin = thinner.thin(header, rows, |row| keep[row], out) && encrypt(out);
                    if is_thin {
                        records = keep.iter().filter(|stays| **stays).count() as u64;
                    }
                    is_thin
                }
            },
        };
        *kept_records += records;
        if !is_thin {
            if let Some(rows) = &rows {
                sift.keep_whole_batch(header, rows);
            }
            out.clear();
            out.extend_from_slice(batch.bytes());
        }
        readers.map_or(Ok(()), |it| release(out, header, it)).map_err(SegmentWriteError::from)?;
        seal_after_gap(out, header.owner, gap);
        Ok(true)
    }
}

/// Re-encrypts a batch from which records were removed. Returns `false` if the result would be too large.
pub(super) fn encrypt_again(key: &SecretKey, batch: &mut Vec<u8>) -> bool {
    let plain = std::mem::take(batch);
    Batch::parse(&plain).and_then(|plain| key.encrypt(&plain, rng::entropy_bytes(), batch)).is_ok()
}

/// Returns the number of records in a batch, or 0 for a control batch.
fn data_records(header: &BatchHeader) -> u64 {
    if header.flags.contains(Flags::CONTROL) { 0 } else { header.record_count.into() }
}

/// Returns the offset of the last record in a group of segments.
fn last_offset_of(group: &[ClosedSegment]) -> Offset {
    let end = group.last().map_or(0, |closed| closed.end.get());
    Offset::new(end.saturating_sub(1))
}
