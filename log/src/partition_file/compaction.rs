//! Runs compaction: reads closed segments, writes the surviving records to a new segment, and swaps that segment in.
//!
//! A swap may be interrupted at any step. First, the new segment is written and synced under a temporary name that
//! recovery discards. Then the manifest records the swap, the file is renamed, and the old segments are deleted.
//! Finally, a recovery checkpoint records the new segment, and the swap is removed from the manifest. Readers that have
//! an old file open continue to read it, because a file in use is not recycled. A read that fails because its segment
//! was deleted is retried.
//!
//! Compaction reads only files. The tail may still hold records that an earlier run removed, and writing them again
//! would undo that run.

mod swap;

use std::ops::ControlFlow;

use pyralog_runtime::{IoError, file, rng, time, yield_if_needed};

use super::{Files, Partition, Shell};
use crate::batch::{Batch, Decoder, Items, Rows, SecretKey, Thinner, seal_behind_gap};
use crate::compaction::map::OffsetMap;
use crate::compaction::plan::{Facts, Left, Plan, Progress, Work, groups, plan, work};
use crate::compaction::sift::{Sift, Stays, Tally};
use crate::compaction::{self, CompactionStats, PROGRESS_NAME, Policy};
use crate::ids::{Offset, Timestamp};
use crate::limits::{PREALLOCATE_STEP_MAX, READ_BYTES_MAX, SMALL_FILE_BYTES_MAX};
use crate::manifest::SWAP_NAME;
use crate::pace::Pace;
use crate::partition::walk::Target;
use crate::partition::{Closed, FilePlan, Phase, Read, ReadError};
use crate::segment_file;
use crate::segment_writer::{SegmentWriteError, SegmentWriter, Written};
use crate::transactions::{Readers, is_held, release};

/// The reason why a compaction run ended early. Swaps that the run has already completed remain in effect.
#[derive(Debug)]
#[non_exhaustive]
pub enum CompactError {
    /// A segment cannot be read. Corrupt records are never compacted away: that segment and all later ones stay
    /// unchanged.
    Read(ReadError),
    /// The compacted segment could not be written.
    Write(SegmentWriteError),
    /// A file system operation failed.
    Io(IoError),
    /// Writing the new segment in addition to the old ones would not leave enough disk space for appends.
    NoSpace {
        /// The required free space, in bytes.
        needed: u64,
        /// The actual free space, in bytes.
        free: u64,
    },
}

impl std::fmt::Display for CompactError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Read(error) => write!(formatter, "compaction cannot read a segment: {error}"),
            Self::Write(error) => write!(formatter, "cannot write the compacted segment: {error}"),
            Self::Io(error) => error.fmt(formatter),
            Self::NoSpace { needed, free } => write!(
                formatter,
                "not compacted: the disk has {free} bytes free, but {needed} are needed; free \
                 some space, and the next run will continue"
            ),
        }
    }
}

impl std::error::Error for CompactError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Read(error) => Some(error),
            Self::Write(error) => Some(error),
            Self::Io(error) => Some(error),
            Self::NoSpace { .. } => None,
        }
    }
}

impl From<IoError> for CompactError {
    fn from(error: IoError) -> Self {
        Self::Io(error)
    }
}

impl From<ReadError> for CompactError {
    fn from(error: ReadError) -> Self {
        Self::Read(error)
    }
}

impl From<SegmentWriteError> for CompactError {
    fn from(error: SegmentWriteError) -> Self {
        Self::Write(error)
    }
}

/// The in-memory compaction state of a partition.
#[derive(Debug, Default)]
pub(super) struct Memory {
    /// The compaction progress, or `None` until the progress file has been read.
    progress: Option<Progress>,
    stats: CompactionStats,
    /// The number of stop requests that compaction has received.
    stops: u64,
}

/// One compaction run. It may be dropped at any `await`, except during a swap.
struct Run<'a> {
    shell: &'a Shell,
    files: &'a Files,
    policy: &'a Policy,
    pace: &'a Pace,
    /// The value of [`Memory::stops`] when the run started.
    stops: u64,
    decoder: Decoder,
    thinner: Thinner,
    /// A buffer for the batch that is being written to the new segment.
    batch: Vec<u8>,
    /// The number of records that this pass has kept, either in place or rewritten.
    left_records: u64,
}

/// The number of readable records in a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordCount {
    /// The number of records.
    pub records: u64,
    /// Whether `records` is exact. Otherwise it is an upper bound, because no compaction run has counted the records
    /// since the low watermark last moved.
    pub is_exact: bool,
}

/// The outcome of processing a segment or a group of adjacent segments.
enum Ended {
    /// Processing completed.
    Through,
    /// The run must end: the segments were deleted, compaction was stopped, or the partition is closing.
    Stopped,
}

impl Partition {
    /// Compacts the closed segments: removes expired tombstones and every record that has a newer record with the same
    /// key. Offsets do not change. Does nothing if too little of the log is dirty, or if the partition is in memory. A
    /// concurrent call waits for the current run. Do not drop the future before it completes, or the partition must be
    /// reopened.
    ///
    /// # Errors
    /// Fails if records cannot be read or written. Readers see correct data even then.
    pub fn compact<'a>(
        &'a self,
        policy: &'a Policy,
        pace: &'a Pace,
    ) -> crate::Boxed<'a, Result<(), CompactError>> {
        Box::pin(async move {
            let shell = &*self.shell;
            let Some(files) = &shell.files else { return Ok(()) };
            let Some(pass) = shell.background.enter() else { return Ok(()) };
            let stops = shell.compaction.borrow().stops;
            let _turn = files.compacting.take().await;
            let (decoder, thinner) = (shell.decoder(), Thinner::default());
            let mut run = Run {
                shell,
                files,
                policy,
                pace,
                stops,
                decoder,
                thinner,
                batch: Vec::new(),
                left_records: 0,
            };
            let outcome = run.all_passes().await;
            drop(pass);
            outcome
        })
    }

    /// Returns the number of readable records. After compaction, this can be less than the number of offsets.
    pub async fn record_count(&self) -> RecordCount {
        let progress = match &self.shell.files {
            Some(files) => self.shell.read_progress(files).await,
            None => Progress::default(),
        };
        let marks = self.watermarks();
        let Progress { clean, left, .. } = progress;
        let offsets = marks.high.since(marks.low);
        if clean <= marks.low {
            return RecordCount { records: offsets, is_exact: true };
        }
        if left.from != marks.low || left.until < clean || marks.high < left.until {
            return RecordCount { records: offsets, is_exact: false };
        }
        RecordCount { records: left.records + marks.high.since(left.until), is_exact: true }
    }

    /// Stops the current compaction run before its next read, because compaction was disabled or reconfigured. A swap
    /// in progress is completed, and earlier swaps remain in effect.
    pub fn stop_compaction(&self) {
        self.shell.compaction.borrow_mut().stops += 1;
    }

    /// Returns the compaction statistics.
    #[must_use]
    pub fn compaction_stats(&self) -> CompactionStats {
        self.shell.compaction.borrow().stats
    }
}

impl Run<'_> {
    /// Runs passes until no dirty records remain, or too few to justify compaction.
    async fn all_passes(&mut self) -> Result<(), CompactError> {
        self.shell.settle_swap(self.files).await?;
        let mut progress = self.shell.read_progress(self.files).await;
        let mut is_first = true;
        while let Some(plan) = self.plan(progress, is_first) {
            is_first = false;
            let Some(done) = self.pass(&plan, progress).await? else { return Ok(()) };
            let is_over = done.clean >= plan.dirty.end;
            progress = done;
            self.shell.write_progress(self.files, &progress).await?;
            if is_over {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Plans the next pass. Only the first pass checks the dirty threshold, so a run that has started compacts all
    /// dirty records.
    fn plan(&self, progress: Progress, is_first: bool) -> Option<Plan> {
        let machine = self.shell.machine.borrow();
        let manifest = self.files.manifest.get();
        let damaged = machine.damages().iter().map(|damage| damage.segment).min();
        let facts = Facts {
            closed: machine.closed(),
            low: machine.watermarks().low,
            from: manifest.remote.last().map_or(Offset::ZERO, |remote| remote.end),
            until: machine.settled().min(damaged.unwrap_or(Offset::MAX)),
            progress,
            now: Timestamp::new(time::unix_us()),
        };
        let policy =
            if is_first { *self.policy } else { Policy { dirty_percent: 0, ..*self.policy } };
        let Work { bytes, dirty_bytes } = work(&policy, &facts);
        let mut memory = self.shell.compaction.borrow_mut();
        (memory.stats.bytes, memory.stats.dirty_bytes) = (bytes, dirty_bytes);
        memory.stats.clean = progress.clean;
        plan(&policy, &facts)
    }

    /// Runs one pass: builds an offset map, then compacts all segments that the map applies to. Returns `None` if the
    /// run must stop.
    async fn pass(
        &mut self,
        plan: &Plan,
        before: Progress,
    ) -> Result<Option<Progress>, CompactError> {
        let Some((map, end)) = self.fill(plan).await? else { return Ok(None) };
        let remembered = self.shell.machine.borrow().sessions().batches();
        let transactions = self.shell.machine.borrow().transactions().clone();
        let mut sift = Sift::new(&map, end, plan.expires, &remembered, &transactions);
        let known = plan.segments.partition_point(|closed| closed.base < end);
        let low = self.shell.machine.borrow().watermarks().low;
        self.left_records = 0;
        let segment_bytes = self.shell.machine.borrow().settings().segment_bytes;
        for group in groups(&plan.segments[..known], segment_bytes) {
            let group = &plan.segments[group];
            if let Ended::Stopped = self.group(group, &mut sift).await? {
                return Ok(None);
            }
        }
        let Tally { superseded, tombstones, oldest_tombstone } = sift.tally;
        let mut memory = self.shell.compaction.borrow_mut();
        memory.stats.passes += 1;
        memory.stats.removed_records += superseded;
        memory.stats.removed_tombstones += tombstones;
        let ran = Timestamp::new(time::unix_us());
        (memory.stats.ran, memory.stats.clean) = (ran, end);
        let until = plan.segments[..known].last().map_or(Offset::ZERO, |closed| closed.end);
        // If the low watermark is inside a segment, the count includes records below it and cannot be used.
        let is_whole = plan.segments.first().is_some_and(|closed| closed.base == low);
        let left = Left { from: low, until, records: self.left_records };
        let left = if is_whole { left } else { Left::default() };
        Ok(Some(Progress { clean: end.max(before.clean), oldest_tombstone, ran, left }))
    }

    /// Builds a map from the keys of the dirty range to their newest offsets, for as many keys as fit in memory.
    /// Returns the map and the end of the range that it covers. Expired tombstones of the clean range may use at most
    /// half of the map.
    async fn fill(&mut self, plan: &Plan) -> Result<Option<(OffsetMap, Offset)>, CompactError> {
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
                    let is_read = transactions.readers(header) == Readers::Clients;
                    let Some(rows) = rows.filter(|_| is_read) else {
                        return Ok(ControlFlow::Continue(()));
                    };
                    for row in rows.iter() {
                        let Some(key) = row.key else { continue };
                        if is_clean(row.offset) {
                            let is_due = header.owner.append_time < plan.expires;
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
                Ended::Stopped => return Ok(None),
                Ended::Through if end < plan.dirty.end => break,
                Ended::Through => {}
            }
        }
        Ok(Some((map, end)))
    }

    /// Calls `show` for each batch of a segment in order, starting at `from`, until `show` breaks. The rows are `None`
    /// if the batch body cannot be decoded.
    async fn each_batch(
        &mut self,
        closed: &Closed,
        from: Offset,
        mut show: impl FnMut(&Batch<'_>, Option<&Rows<'_>>) -> Result<ControlFlow<()>, CompactError>,
    ) -> Result<Ended, CompactError> {
        let low = self.shell.machine.borrow().watermarks().low;
        let mut next = closed.base.max(from).max(low);
        while next < closed.end {
            let Some(read) = self.read(closed, next).await? else {
                return Ok(Ended::Stopped);
            };
            for batch in read.slices.iter().flat_map(|slice| Items::new(slice).batches()) {
                let batch = batch.map_err(SegmentWriteError::from)?;
                let rows = self.decoder.rows(&batch).ok();
                if show(&batch, rows.as_ref())?.is_break() {
                    return Ok(Ended::Through);
                }
                yield_if_needed().await;
            }
            next = read.next_offset;
        }
        Ok(Ended::Through)
    }

    /// Returns whether the run must end.
    fn is_stopped(&self) -> bool {
        let is_open = self.shell.machine.borrow().phase() == Phase::Open;
        !is_open || self.shell.compaction.borrow().stops != self.stops
    }

    /// Reads the batches at offset `from` of a segment. Returns `None` if the segment no longer exists or the run must
    /// end.
    async fn read(&self, closed: &Closed, from: Offset) -> Result<Option<Read>, CompactError> {
        if self.is_stopped() {
            return Ok(None);
        }
        let (segment, limit) = (closed.base, closed.end);
        let plan = FilePlan { segment, closed: Some(*closed), from, limit };
        self.pace.take(READ_BYTES_MAX as u64).await;
        if self.is_stopped() {
            return Ok(None);
        }
        let target = Target::Offset(READ_BYTES_MAX);
        let read = self.shell.read_file(self.files, &plan, target, None).await;
        if !self.shell.has(closed) {
            return Ok(None);
        }
        let read = read?;
        self.shell.compaction.borrow_mut().stats.read_bytes += read.len() as u64;
        Ok(Some(read))
    }

    /// Compacts a group of adjacent segments into one. A single segment with nothing to remove stays unchanged.
    async fn group(
        &mut self,
        group: &[Closed],
        sift: &mut Sift<'_>,
    ) -> Result<Ended, CompactError> {
        let before = sift.tally;
        if let [alone] = group {
            let last = last_of(group);
            let (mut is_touched, mut records) = (false, 0);
            let ended = self
                .each_batch(alone, alone.base, |batch, rows| {
                    let stays =
                        rows.map_or(Stays::Whole, |rows| sift.judge(batch.header(), rows, last));
                    is_touched = stays != Stays::Whole || is_held(batch.header());
                    records += u64::from(batch.header().record_count);
                    Ok(if is_touched { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
                })
                .await?;
            if matches!(ended, Ended::Stopped) || !is_touched {
                self.left_records += records;
                return Ok(ended);
            }
            sift.tally = before;
        }
        let rewritten = self.rewrite(group, sift).await;
        let is_named = self.files.manifest.get().swap.is_some();
        if rewritten.is_err() && !is_named {
            // The disk may be full, so free the temporary file's space. If that fails, the next run deletes the file.
            segment_file::remove_if_there(&self.files.dir.join(SWAP_NAME)).await.ok();
        }
        rewritten
    }

    /// Replaces a group of adjacent segments with one compacted segment.
    async fn rewrite(
        &mut self,
        group: &[Closed],
        sift: &mut Sift<'_>,
    ) -> Result<Ended, CompactError> {
        self.require_space(group).await?;
        let Some(written) = self.write(group, sift).await? else {
            segment_file::remove_if_there(&self.files.dir.join(SWAP_NAME)).await?;
            return Ok(Ended::Stopped);
        };
        let is_swapped = self.shell.swap(self.files, group, written).await?;
        Ok(if is_swapped { Ended::Through } else { Ended::Stopped })
    }

    /// Fails if the rewrite could use up the disk space that appends need. Appends have priority, because no client
    /// waits for compaction.
    async fn require_space(&self, group: &[Closed]) -> Result<(), CompactError> {
        let most: u64 = group.iter().map(|closed| closed.end_position.get()).sum();
        let needed = most + PREALLOCATE_STEP_MAX;
        let free = file::free_space(&self.files.dir).await?;
        if free < needed { Err(CompactError::NoSpace { needed, free }) } else { Ok(()) }
    }

    /// Writes the surviving records of adjacent segments as one segment. Returns `None` if one of the segments no
    /// longer exists or the run must end.
    async fn write(
        &mut self,
        group: &[Closed],
        sift: &mut Sift<'_>,
    ) -> Result<Option<Written>, CompactError> {
        let path = self.files.dir.join(SWAP_NAME);
        let new = self.shell.replacement(self.files, &swap::bounds(group));
        let mut writer = SegmentWriter::create(&path, &new).await?;
        let last = last_of(group);
        for closed in group {
            let low = self.shell.machine.borrow().watermarks().low;
            let mut next = closed.base.max(low);
            while next < closed.end {
                let Some(read) = self.read(closed, next).await? else {
                    return Ok(None);
                };
                for batch in read.slices.iter().flat_map(|slice| Items::new(slice).batches()) {
                    let batch = batch.map_err(SegmentWriteError::from)?;
                    self.write_batch(&batch, sift, last, &mut writer).await?;
                    yield_if_needed().await;
                }
                next = read.next_offset;
            }
        }
        let written = writer.finish(&self.files.dir).await?;
        self.shell.compaction.borrow_mut().stats.written_bytes += written.closed.end_position.get();
        Ok(Some(written))
    }

    /// Writes the surviving records of a batch.
    async fn write_batch(
        &mut self,
        batch: &Batch<'_>,
        sift: &mut Sift<'_>,
        last: Offset,
        writer: &mut SegmentWriter,
    ) -> Result<(), CompactError> {
        let Self { shell, decoder, thinner, batch: out, left_records, .. } = self;
        let header = batch.header();
        let mut records = header.record_count as usize;
        let gap = header.owner.base_offset.since(writer.end());
        let rows = decoder.rows(batch).ok();
        let is_thin = match &rows {
            None => false,
            Some(rows) => match sift.judge(header, rows, last) {
                Stays::Nothing => return Ok(()),
                Stays::Whole => false,
                Stays::Some(keep) => {
                    let is_thin = thinner.thin(header, rows, |row| keep[row], out)
                        && shell.config.key.as_ref().is_none_or(|key| encrypt_again(key, out));
                    if is_thin {
                        records = keep.iter().filter(|stays| **stays).count();
                    }
                    is_thin
                }
            },
        };
        *left_records += records as u64;
        if !is_thin {
            if let Some(rows) = &rows {
                sift.stays_whole(header, rows);
            }
            out.clear();
            out.extend_from_slice(batch.bytes());
        }
        release(out, header, sift.readers(header)).map_err(SegmentWriteError::from)?;
        seal_behind_gap(out, header.owner, gap);
        self.pace.take(self.batch.len() as u64).await;
        writer.push(&self.batch).await?;
        Ok(())
    }
}

/// Re-encrypts a batch from which records were removed. Returns `false` if the result would be too large.
fn encrypt_again(key: &SecretKey, batch: &mut Vec<u8>) -> bool {
    let plain = std::mem::take(batch);
    Batch::parse(&plain).and_then(|plain| key.encrypt(&plain, rng::entropy_bytes(), batch)).is_ok()
}

/// Returns the offset of the last record in a group of segments.
fn last_of(group: &[Closed]) -> Offset {
    let end = group.last().map_or(0, |closed| closed.end.get());
    Offset::new(end.saturating_sub(1))
}

impl Shell {
    /// Returns the compaction progress, or the initial progress if the file is missing or unreadable.
    pub(super) async fn read_progress(&self, files: &Files) -> Progress {
        if let Some(progress) = self.compaction.borrow().progress {
            return progress;
        }
        let path = files.dir.join(PROGRESS_NAME);
        let bytes = file::read_small(&path, SMALL_FILE_BYTES_MAX).await.unwrap_or_default();
        let progress = compaction::decode(&bytes, self.log, self.partition).unwrap_or_default();
        self.compaction.borrow_mut().progress = Some(progress);
        progress
    }

    /// Saves the compaction progress in memory and on disk.
    async fn write_progress(&self, files: &Files, progress: &Progress) -> Result<(), IoError> {
        self.compaction.borrow_mut().progress = Some(*progress);
        let bytes = compaction::encode(self.log, self.partition, progress);
        file::write_small_atomic(&files.dir.join(PROGRESS_NAME), bytes).await
    }
}
