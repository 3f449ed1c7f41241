//! Recovers a partition from its directory: lists and scans the segments, quarantines corrupt data, and starts a new
//! incarnation.
//!
//! The order of the steps matters, because recovery itself may crash. Corrupt bytes are copied and listed before
//! anything overwrites them. Scanned data that is not known to be durable is rewritten synchronously. Only then is the
//! commit mark that opens the new incarnation written. The recovery checkpoint for the new incarnation is written last,
//! and only then is the partition served. Every step is idempotent.
//!
//! A partition that was closed cleanly, and needs no repair, opens *dormant*: recovery writes nothing, and the files keep
//! their clean state. The writer task writes the checkpoint of the new incarnation before its first write, and the first
//! write group has the opening mark, as in a new segment. A replica is never dormant, because after a crash it must know
//! that it may have lost records that it acknowledged from memory.

mod advisory;
mod clean;
mod expansion;
mod newest;
mod opening;
mod quarantine;
mod resync;
mod settle;
mod space;
mod truncation;

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;

use pyralog_runtime::file::{self, DirectFile, Entry, Sync};
use pyralog_runtime::time;

use crate::batch::{ALIGNMENT, BatchHeader, HEADER_BYTES, verify_header};
use crate::checkpoint::{CORRUPT_RANGES_NAME, Checkpoint};
use crate::compaction::PROGRESS_NAME;
use crate::erasure::{self, ERASED_NAME};
use crate::ids::{Offset, Timestamp};
use crate::index::Index;
use crate::limits::{DAMAGES_MAX, READ_BYTES_MAX, RECORDS_PER_BATCH_MAX, SMALL_FILE_BYTES_MAX};
use crate::manifest::{MANIFEST_NAME, Manifest};
use crate::manifest_file;
use crate::mark::Incarnation;
use crate::partition::{ClosedSegment, OpenError, PartitionConfig, RecoveredPartitionState};
use crate::recovery::scan::{IncarnationStart, Scan, ScanEnd, ScanEvent, ScanInput};
use crate::recovery::{
    CorruptRange, RecoveryExtent, RecoveryReport, SegmentFileAction, SegmentHeaderState,
    TailTruncation, decide_file,
};
use crate::segment::compressed::FRONT_BYTES;
use crate::segment::{
    FilePosition, SEGMENT_HEADER_BYTES, SegmentHeader, parse_segment_name, segment_name,
};
use crate::segment_file::{self, NEXT_NAME, SegmentFile, header_block};
use crate::sessions::Sessions;
use crate::stored::{PlainBytes, StoredFile};
use crate::transactions::Transactions;
pub(crate) use advisory::{Window, read_checkpoint, read_index};
use advisory::{read_damages, remove_temporary};
pub use quarantine::QUARANTINE_NAME;
pub(crate) use resync::sync_parent_directory;
pub(crate) use space::open;

/// A recovered partition.
#[derive(Debug)]
pub(crate) struct RecoveredPartition {
    pub(crate) recovered: RecoveredPartitionState,
    pub(crate) head: SegmentFile,
    pub(crate) opening: IncarnationStart,
    pub(crate) report: RecoveryReport,
    pub(crate) manifest: Manifest,
    /// The incarnation that closed the partition, if the partition is dormant.
    pub(crate) dormant: Option<Incarnation>,
    pub(crate) has_compaction_progress: bool,
}

/// A segment file that recovery has yet to process.
#[derive(Clone, Copy, Debug)]
struct ListedSegment {
    base: Offset,
    len: u64,
}

/// The result of scanning one segment.
struct ScannedSegment {
    end: ScanEnd,
    index: Index,
    /// The largest append time of the segment's batches, or of the preceding log if the segment has none.
    append_max: Timestamp,
}

/// The state of the recovery of one partition directory.
struct Recovery<'a> {
    config: &'a PartitionConfig,
    dir: &'a Path,
    recycle: &'a Path,
    manifest: Manifest,
    checkpoint: Option<Checkpoint>,
    segments: VecDeque<ListedSegment>,
    closed: Vec<ClosedSegment>,
    /// The sizes of the compressed segments, by generation.
    file_bytes: BTreeMap<u64, u64>,
    corrupt_ranges: Vec<CorruptRange>,
    known_corrupt_ranges: usize,
    sessions: Sessions,
    transactions: Transactions,
    /// Recovery does not rebuild producer sessions from batches below this offset, because those sessions may have been
    /// evicted in favour of newer ones.
    sessions_known: Offset,
    append_time: Timestamp,
    incarnation: Incarnation,
    /// The offset after all records that recovery has accounted for.
    end: Offset,
    scanned_bytes: u64,
    rewritten_bytes: u64,
    truncation: Option<TailTruncation>,
    /// The header and the next block of the segment that was opened last, as they were then.
    front: Vec<u8>,
    has_compaction_progress: bool,
}

/// Opens the partition in `dir`, which has these `entries`. Creates the directory if `entries` is `None`.
///
/// # Errors
/// Fails if the file system fails or the directory belongs to another partition.
async fn try_open(
    config: &PartitionConfig,
    dir: &Path,
    recycle: &Path,
    entries: Option<Vec<Entry>>,
) -> Result<RecoveredPartition, OpenError> {
    let was_there = entries.is_some();
    if !was_there {
        file::create_dir_all(dir).await?;
        file::create_dir_all(recycle).await?;
    }
    let mut recovery = Recovery::begin(config, dir, recycle, entries.unwrap_or_default()).await?;
    if was_there && recovery.checkpoint.is_none() {
        // An earlier run of the process created the directory, but may have ended or failed before the directory entry
        // was durable. A checkpoint would prove that the entry was synced, but there is none, so sync it now.
        resync::sync_parent_directory(dir).await?;
    }
    recovery.account_for_missing_front();
    while recovery.segments.len() > 1 {
        recovery.closed_segment().await?;
    }
    recovery.newest_segment().await
}

impl<'a> Recovery<'a> {
    /// Reads the manifest and the advisory files.
    async fn begin(
        config: &'a PartitionConfig,
        dir: &'a Path,
        recycle: &'a Path,
        entries: Vec<Entry>,
    ) -> Result<Self, OpenError> {
        let names: Vec<String> = entries.iter().map(|entry| entry.name.clone()).collect();
        let has = |name: &str| names.iter().any(|it| it == name);
        let manifest = if has(MANIFEST_NAME) {
            manifest_file::read(dir, config).await?
        } else {
            Manifest::new(config.log, config.partition)
        };
        remove_temporary(dir, &entries).await;
        let mut segments = Vec::new();
        for entry in entries {
            if let Some(base) = parse_segment_name(&entry.name) {
                segments.push(ListedSegment { base, len: entry.len });
            } else if entry.name == NEXT_NAME {
                segment_file::discard(&dir.join(NEXT_NAME), recycle).await?;
            } else if entry.name == QUARANTINE_NAME {
                let quarantine = dir.join(QUARANTINE_NAME);
                remove_temporary(&quarantine, &file::list_dir(&quarantine).await?).await;
            }
        }
        segments.sort_by_key(|segment| segment.base);
        let checkpoint = read_checkpoint(dir).await?;
        let identity = (config.log, config.partition);
        if checkpoint.as_ref().is_some_and(|found| (found.log, found.partition) != identity) {
            return Err(OpenError::WrongPartition { dir: dir.to_owned() });
        }
        let corrupt_ranges =
            if has(CORRUPT_RANGES_NAME) { read_damages(dir).await? } else { Vec::new() };
        let known = checkpoint.as_ref();
        let mut recovery = Self {
            config,
            dir,
            recycle,
            manifest,
            known_corrupt_ranges: 0,
            sessions: known.map_or_default(Checkpoint::sessions_at_start),
            transactions: known.map_or_default(Checkpoint::transactions_at_start),
            sessions_known: match config.extent {
                RecoveryExtent::AfterCheckpoint => Offset::ZERO,
                RecoveryExtent::Everything => {
                    known.map_or(Offset::ZERO, |found| found.start.offset)
                }
            },
            append_time: known.map_or(Timestamp::MIN, |found| found.append_time),
            incarnation: known.map_or(Incarnation::default(), |found| found.incarnation),
            checkpoint,
            segments: segments.into(),
            closed: Vec::new(),
            file_bytes: BTreeMap::new(),
            corrupt_ranges,
            end: Offset::ZERO,
            scanned_bytes: 0,
            rewritten_bytes: 0,
            truncation: None,
            front: Vec::new(),
            has_compaction_progress: has(PROGRESS_NAME),
        };
        recovery.reconcile_with_manifest(&names).await?;
        if has(ERASED_NAME) {
            let bytes = file::read_small(&dir.join(ERASED_NAME), SMALL_FILE_BYTES_MAX).await;
            let applied = erasure::decode(&bytes.unwrap_or_default(), config.log, config.partition);
            recovery.transactions.erasures.note_applied(applied.unwrap_or_default());
        }
        recovery.known_corrupt_ranges = recovery.corrupt_ranges.len();
        Ok(recovery)
    }

    /// Determines where the log starts, and reports missing leading segments. The log normally starts at the first
    /// segment file. It starts earlier if the checkpoint lists earlier segments that the manifest does not mark as
    /// deleted.
    fn account_for_missing_front(&mut self) {
        let known = self
            .checkpoint
            .as_ref()
            .map(|found| found.closed.first().map_or(found.start.segment, |closed| closed.base));
        let damaged = self.corrupt_ranges.first().map(|damage| damage.offsets.start);
        let first = self.segments.front().map(|segment| segment.base);
        let remote = self.manifest.remote.first().map(|remote| remote.base);
        let begin = [known, damaged, first, remote].into_iter().flatten().min().unwrap_or_default();
        let low = self.manifest.low;
        // A replica stores its commit point before it deletes records, so a later start means that files were lost.
        let is_lost = self.manifest.replica.as_ref().is_some_and(|it| it.committed < begin);
        let begin = if is_lost { low } else { begin };
        let covering = first.filter(|first| *first <= low);
        self.end = if begin < low { covering.unwrap_or(low) } else { begin };
        if let Some(first) = first {
            self.missing_until(first);
        }
    }

    /// Reports the records between the end of the log recovered so far and `base` as lost, because their file is
    /// missing. Records that are in the object store are not reported.
    fn missing_until(&mut self, base: Offset) {
        while self.end < base {
            if let Some(remote) = self.manifest.remote_at(self.end).copied() {
                self.end = remote.end.min(base);
                let stored = ClosedSegment::of_remote(&remote);
                if self.closed.last() != Some(&stored) {
                    self.closed.push(stored);
                }
                continue;
            }
            let remote = &self.manifest.remote;
            let after = remote.get(remote.partition_point(|remote| remote.base <= self.end));
            let until = after.map_or(base, |after| after.base.min(base));
            let nowhere = FilePosition::new(0);
            let offsets = self.end..until;
            self.damaged(CorruptRange { segment: self.end, positions: nowhere..nowhere, offsets });
            self.end = until;
        }
    }

    /// Records a corrupt range, unless an earlier recovery already found it.
    fn damaged(&mut self, damage: CorruptRange) {
        let known = |known: &CorruptRange| {
            known.offsets.start <= damage.offsets.start
                && damage.offsets.end <= known.offsets.end
                && (!damage.offsets.is_empty() || *known == damage)
        };
        if self.corrupt_ranges.iter().any(known) {
            return;
        }
        tracing::error!(dir = %self.dir.display(), %damage, "found corrupt records");
        if self.corrupt_ranges.len() < DAMAGES_MAX {
            self.corrupt_ranges.push(damage);
        } else if let Some(last) = self.corrupt_ranges.last_mut() {
            last.offsets.end = last.offsets.end.max(damage.offsets.end);
        }
    }

    /// Recovers the oldest remaining segment, which is not the newest one.
    async fn closed_segment(&mut self) -> Result<(), OpenError> {
        let Some(found) = self.segments.pop_front() else { return Ok(()) };
        let next = self.segments.front().map_or(found.base, |next| next.base);
        self.missing_until(found.base);
        let known = self.checkpoint.as_ref().and_then(|known| known.closed_at(found.base)).copied();
        let known = known
            .filter(|it| self.config.extent == RecoveryExtent::AfterCheckpoint && it.end <= next);
        if let Some(known) = known.filter(|it| it.end_position.get() <= found.len) {
            self.keep_closed(known, next);
            return Ok(());
        }
        let Some((stored, header)) = self.open_segment(found).await? else {
            self.missing_until(next);
            return Ok(());
        };
        let table = stored.table.as_ref().filter(|it| it.generation() == header.generation);
        self.file_bytes.extend(table.map(|_| (header.generation, found.len)));
        if let Some(known) = known.filter(|_| table.is_some_and(|it| it.file_len() == found.len)) {
            self.keep_closed(known, next);
        } else {
            let whole =
                self.full_scan_input(ListedSegment { len: stored.plain_len()?, ..found }, &header);
            let scanned = self
                .scan(&stored, &header, ScanInput { durable_offset: next, last: false, ..whole })
                .await?;
            self.close_segment(found.base, header.generation, &scanned).await?;
            self.missing_until(next);
        }
        Ok(stored.file.close().await?)
    }

    /// Accepts a segment as the checkpoint describes it. The next segment starts at `next`.
    fn keep_closed(&mut self, known: ClosedSegment, next: Offset) {
        self.closed.push(known);
        self.end = known.end;
        self.missing_until(next);
    }

    /// Records a scanned segment as closed, and writes its index.
    async fn close_segment(
        &mut self,
        base: Offset,
        generation: u64,
        scanned: &ScannedSegment,
    ) -> Result<(), OpenError> {
        let closed = ClosedSegment {
            base,
            generation,
            end: scanned.end.offset,
            end_position: scanned.end.position,
            time_max: scanned.index.time_max(),
            append_max: scanned.append_max,
        };
        self.closed.push(closed);
        self.write_index(base, scanned.index.encode(generation)).await
    }

    /// Opens a segment file whose header is valid or can be repaired. Otherwise moves the file to quarantine.
    async fn open_segment(
        &mut self,
        found: ListedSegment,
    ) -> Result<Option<(StoredFile, SegmentHeader)>, OpenError> {
        let path = self.dir.join(segment_name(found.base));
        let file = DirectFile::open(&path).await?;
        self.front = file.read(0, FRONT_BYTES).await?.to_vec();
        let header =
            SegmentHeader::decode(&self.front[..self.front.len().min(SEGMENT_HEADER_BYTES)]);
        let state = self.classify_header(header.as_ref(), found.base);
        let generation = self.checkpoint.as_ref().and_then(|known| known.generation_of(found.base));
        let row = decide_file(state, generation.is_some());
        let known = generation.or(header.map(|header| header.generation));
        let header = match (row, header, known) {
            (SegmentFileAction::Scan, Some(header), Some(generation))
                if state == SegmentHeaderState::Replaced =>
            {
                tracing::error!(path = %path.display(), "this segment file is an older copy, not the segment that was last written \
                     here");
                SegmentHeader { generation, ..header }
            }
            (SegmentFileAction::Scan, Some(header), _) => header,
            (SegmentFileAction::RepairHeader, _, Some(generation)) => {
                let header = self.new_header(generation, Some(found.base));
                tracing::warn!(path = %path.display(), ?state, "segment header repaired");
                file.write(0, &header_block(&header), Sync::Data).await?;
                self.front.splice(..SEGMENT_HEADER_BYTES.min(self.front.len()), header.encode());
                header
            }
            _ => {
                let newest = self.segments.is_empty();
                let end = if newest { highest_offset(&file, found).await? } else { found.base };
                file.close().await?;
                tracing::error!(path = %path.display(), ?state, "segment moved to quarantine");
                self.quarantine_file(found.base).await?;
                self.missing_until(end);
                return Ok(None);
            }
        };
        Ok(Some((StoredFile::new(file, &self.front).await?, header)))
    }

    /// Classifies the header of the segment file at `base`. `header` is `None` if both of its copies are corrupt.
    fn classify_header(&self, header: Option<&SegmentHeader>, base: Offset) -> SegmentHeaderState {
        let Some(header) = header else { return SegmentHeaderState::Damaged };
        let ours = (header.log, header.partition) == (self.config.log, self.config.partition);
        let closed = self.checkpoint.as_ref().and_then(|known| known.closed_at(base));
        let is_other = closed.is_some_and(|closed| closed.generation != header.generation);
        match header.base_offset {
            Some(found) if ours && found == base && is_other => SegmentHeaderState::Replaced,
            Some(found) if ours && found == base => SegmentHeaderState::Ours,
            None if ours => SegmentHeaderState::Unnamed,
            _ => SegmentHeaderState::Foreign,
        }
    }

    fn new_header(&self, generation: u64, base_offset: Option<Offset>) -> SegmentHeader {
        SegmentHeader {
            generation,
            log: self.config.log,
            partition: self.config.partition,
            base_offset,
            epoch: self.config.epoch,
            created: Timestamp::new(time::unix_us()),
            segment_bytes: self.config.segment_bytes,
        }
    }

    /// Returns the input for scanning a whole segment from its start.
    fn full_scan_input(&self, found: ListedSegment, header: &SegmentHeader) -> ScanInput {
        let checkpoint = self.checkpoint.as_ref();
        ScanInput {
            segment: found.base,
            key: header.key(),
            file_len: found.len,
            last: true,
            durable_offset: self.promised(found.base),
            start: FilePosition::STREAM_START,
            start_offset: found.base,
            incarnation: Incarnation::default(),
            opening: checkpoint.map(|checkpoint| checkpoint.opening),
        }
    }

    /// Returns the offset below which records are known to be synced, based on the checkpoint, the low watermark, and
    /// the local files deleted by tiering.
    fn promised(&self, least: Offset) -> Offset {
        let checkpoint = self.checkpoint.as_ref();
        let known = checkpoint.map_or(least, |checkpoint| checkpoint.start.offset);
        let promised = known.max(self.manifest.low).max(self.manifest.local());
        self.manifest.cut().map_or(promised, |cut| promised.min(cut.at))
    }

    /// Scans a segment: restores the producer sessions, builds the index, and records corruption and truncation.
    async fn scan(
        &mut self,
        file: &impl PlainBytes,
        header: &SegmentHeader,
        subject: ScanInput,
    ) -> Result<ScannedSegment, OpenError> {
        let mut index = self.index_until(header, &subject).await;
        let subject = match &index {
            Some(_) => subject,
            None => ScanInput {
                start: FilePosition::STREAM_START,
                start_offset: subject.segment,
                incarnation: Incarnation::default(),
                ..subject
            },
        };
        let is_part = index.is_some();
        let mut index = index.take().unwrap_or_else(|| Index::new(subject.segment));
        // Append times never decrease, so the last one is the largest.
        let mut append_max = if is_part { self.append_time } else { Timestamp::MIN };
        let (mut scan, mut events) = (Scan::new(subject), Vec::new());
        let mut window = Window::default();
        let end = loop {
            let need = match scan.need() {
                Ok(need) => need,
                Err(end) => break end,
            };
            let bytes = window.fetch(file, need.position, need.len).await?;
            scan.supply(&bytes, &mut events);
            for event in events.drain(..) {
                if let ScanEvent::Batch { header, .. } = &event {
                    append_max = append_max.max(header.owner.append_time);
                }
                self.note(event, &mut index);
            }
            pyralog_runtime::yield_if_needed().await;
        };
        self.scanned_bytes += window.read_bytes;
        self.incarnation = self.incarnation.max(end.incarnation);
        self.end = end.offset;
        self.quarantine(file, subject.segment).await?;
        Ok(ScannedSegment { end, index, append_max })
    }

    /// Loads the segment's index up to the position at which the scan starts. Returns `None` if the whole segment is
    /// scanned, either by plan or because there is no usable index file.
    async fn index_until(&self, header: &SegmentHeader, subject: &ScanInput) -> Option<Index> {
        if subject.start == FilePosition::STREAM_START {
            return None;
        }
        if subject.start_offset == subject.segment {
            // Only commit marks precede the start of the scan, so the index is empty. An empty index is never written
            // to a file.
            return Some(Index::new(subject.segment));
        }
        let mut index = read_index(self.dir, header.generation, subject.segment).await?;
        if index.end_offset() < subject.start_offset {
            return None;
        }
        index.truncate_at(subject.start_offset, subject.start);
        Some(index)
    }

    fn note(&mut self, event: ScanEvent, index: &mut Index) {
        match event {
            ScanEvent::Batch { header, position } => {
                index.observe(&header, position);
                if header.owner.base_offset >= self.sessions_known {
                    self.sessions.restore(&header);
                }
                self.transactions.note(&header);
                self.append_time = self.append_time.max(header.owner.append_time);
            }
            ScanEvent::Corrupt(damage) => self.damaged(damage),
            ScanEvent::Truncated(cut) => self.truncation = Some(cut),
        }
    }
}

/// Returns the highest end offset in any sealed batch header of a file whose generation is unknown. The file's content
/// cannot be trusted, but the result is needed so that no offset is ever issued twice.
async fn highest_offset(file: &DirectFile, found: ListedSegment) -> Result<Offset, OpenError> {
    let plausible = found.len / 64 * RECORDS_PER_BATCH_MAX as u64;
    let bound = found.base.checked_add(plausible).unwrap_or(Offset::MAX);
    let (mut highest, mut at) = (found.base, SEGMENT_HEADER_BYTES as u64);
    loop {
        let bytes = file.read(at, READ_BYTES_MAX + HEADER_BYTES).await?;
        for start in (0..bytes.len().min(READ_BYTES_MAX)).step_by(ALIGNMENT) {
            let Ok(header) = BatchHeader::parse(&bytes[start..]) else { continue };
            let sealed = verify_header(&bytes[start..]).is_ok();
            if sealed && header.covered_from() >= found.base && header.next_offset() <= bound {
                highest = highest.max(header.next_offset());
            }
        }
        if bytes.len() <= READ_BYTES_MAX {
            return Ok(highest);
        }
        at += READ_BYTES_MAX as u64;
        pyralog_runtime::yield_if_needed().await;
    }
}
