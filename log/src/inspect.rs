//! Read-only inspection of a partition's files, which reports what the next recovery would find.
//!
//! Recovery needs a core, the lock on the data directory, and write access. `pyralog inspect` has none of these,
//! because it runs next to a server, on a copy, or on a read-only disk. This module therefore runs the scan of
//! [`recovery`](crate::recovery) without its I/O layer. [`PartitionMetadataFiles`] holds the contents of the metadata
//! files. [`SegmentScan`] requests the next bytes of a segment, and the caller supplies them from any source. The
//! decision table is the same as in recovery, so the report shows exactly what a full recovery would quarantine and
//! truncate.
//!
//! A separate scan over marks and batches was rejected. It would be shorter, but it could disagree with recovery
//! about what a valid segment is.

use std::ops::Range;

use crate::batch::BatchHeader;
use crate::checkpoint::{Checkpoint, decode_damages};
use crate::ids::{Epoch, LogId, Offset, PartitionId, Timestamp};
use crate::layout::FormatError;
use crate::limits::DAMAGES_MAX;
use crate::manifest::Manifest;
use crate::mark::{Incarnation, StampKey};
use crate::recovery::scan::{Scan, ScanEvent, ScanInput};
use crate::recovery::{
    CorruptRange, SegmentFileAction, SegmentHeaderState, TailTruncation, decide_file,
};
use crate::segment::{FilePosition, SegmentHeader};

/// The decoded metadata files of a partition's directory: the recovery checkpoint, the list of corrupt ranges and the
/// manifest.
#[derive(Debug)]
pub struct PartitionMetadataFiles {
    checkpoint: Result<Option<Checkpoint>, FormatError>,
    corrupt_ranges: Result<Vec<CorruptRange>, FormatError>,
    manifest: Result<Option<Manifest>, FormatError>,
}

/// The contents of a recovery checkpoint, for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointSummary {
    /// The log that the checkpoint belongs to.
    pub log: LogId,
    /// The partition that the checkpoint belongs to.
    pub partition: PartitionId,
    /// The incarnation of the partition at the time of writing.
    pub incarnation: Incarnation,
    /// Whether the partition was closed cleanly, in which case no scan is needed.
    pub clean: bool,
    /// The append time of the last record, or [`Timestamp::MIN`] if there was none.
    pub append_time: Timestamp,
    /// Base offset of the newest segment.
    pub segment: Offset,
    /// The position in the newest segment at which a scan starts. Everything before it was on stable storage.
    pub position: FilePosition,
    /// The offset at `position`.
    pub offset: Offset,
    /// The closed segments that the checkpoint lists, in order, each as its base offset, end offset and end position.
    pub closed: Vec<(Offset, Offset, FilePosition)>,
    /// The number of producer sessions in the checkpoint.
    pub sessions: usize,
}

/// A segment file in a partition's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentFileInfo {
    /// The base offset in the file name.
    pub base: Offset,
    /// The length of the file in bytes.
    pub len: u64,
    /// The base offset of the next segment, or `None` for the newest segment.
    pub next: Option<Offset>,
}

impl PartitionMetadataFiles {
    /// Decodes the metadata files. Pass `None` for a file that is missing.
    #[must_use]
    pub fn read(
        checkpoint: Option<&[u8]>,
        damaged: Option<&[u8]>,
        manifest: Option<&[u8]>,
    ) -> Self {
        let decode = |bytes| Manifest::decode(bytes).map(|decoded| decoded.manifest);
        Self {
            checkpoint: checkpoint.map(Checkpoint::decode).transpose(),
            corrupt_ranges: damaged.map_or(Ok(Vec::new()), decode_damages),
            manifest: manifest.map(decode).transpose(),
        }
    }

    /// Returns the manifest, or `None` if there is none, as in a new partition.
    ///
    /// # Errors
    /// Fails if the manifest is invalid. The partition then cannot be opened.
    pub fn manifest(&self) -> Result<Option<&Manifest>, FormatError> {
        self.manifest.as_ref().map(Option::as_ref).map_err(|error| *error)
    }

    /// Returns the records that are missing between the manifest's low watermark and `first`, the base offset of the
    /// first existing segment.
    #[must_use]
    pub fn missing_front(&self, first: Offset) -> Option<CorruptRange> {
        // If there is no recovery checkpoint, assume that the segment was copied here by hand, and report nothing as
        // missing.
        self.usable()?;
        let manifest = self.manifest().ok()?;
        let low = manifest.map_or(Offset::ZERO, |manifest| manifest.low);
        let is_remote = manifest.is_some_and(|manifest| manifest.remote_at(low).is_some());
        let nowhere = FilePosition::new(0);
        (low < first && !is_remote).then_some(CorruptRange {
            segment: low,
            positions: nowhere..nowhere,
            offsets: low..first,
        })
    }

    /// Returns an upper bound on the end offset of the segment at `base`, given that `next` is the next local segment.
    /// Segments between the two may be in the object store.
    fn end_at_most(&self, base: Offset, next: Offset) -> Offset {
        let remote = self.manifest().ok().flatten().map_or(&[][..], |manifest| &manifest.remote);
        let between = remote.iter().map(|remote| remote.base).filter(|remote| *remote > base);
        between.min().map_or(next, |remote| remote.min(next))
    }

    /// Returns the recovery checkpoint, or `None` if there is none.
    ///
    /// # Errors
    /// Fails if the checkpoint is invalid. Recovery then scans everything.
    pub fn checkpoint(&self) -> Result<Option<CheckpointSummary>, FormatError> {
        let checkpoint = self.checkpoint.as_ref().map_err(|error| *error)?.as_ref();
        Ok(checkpoint.map(|found| CheckpointSummary {
            log: found.log,
            partition: found.partition,
            incarnation: found.incarnation,
            clean: found.clean,
            append_time: found.append_time,
            segment: found.start.segment,
            position: found.start.position,
            offset: found.start.offset,
            closed: found
                .closed
                .iter()
                .map(|closed| (closed.base, closed.end, closed.end_position))
                .collect(),
            sessions: found.sessions.len(),
        }))
    }

    /// Returns the known corrupt ranges in offset order. The result is empty if the list file does not exist.
    ///
    /// # Errors
    /// Fails if the list file is invalid.
    pub fn damages(&self) -> Result<&[CorruptRange], FormatError> {
        self.corrupt_ranges.as_deref().map_err(|error| *error)
    }

    fn usable(&self) -> Option<&Checkpoint> {
        self.checkpoint.as_ref().ok().and_then(Option::as_ref)
    }

    /// Returns whether the file of a closed segment differs from the file that the checkpoint lists, for example
    /// because an older file was restored. `block` is the file's header block. If a server is running, compaction may
    /// have replaced the file since the checkpoint was read.
    #[must_use]
    pub fn is_replaced(&self, base: Offset, block: &[u8]) -> bool {
        let Some(header) = SegmentHeader::decode(block) else { return false };
        let closed = self.usable().and_then(|known| known.closed_at(base));
        let swap = self.manifest().ok().flatten().and_then(|manifest| manifest.swap);
        closed.is_some_and(|closed| closed.generation != header.generation)
            && swap.is_none_or(|swap| swap.generation != header.generation)
    }

    /// Returns whether compaction has merged the segment at `base` into another segment. If its file still exists, the
    /// file is a leftover or was restored by hand.
    #[must_use]
    pub fn is_merged(&self, base: Offset) -> bool {
        let swap = self.manifest().ok().flatten().and_then(|manifest| manifest.swap);
        let is_going = swap.is_some_and(|swap| swap.first < base && base < swap.end);
        !is_going && self.usable().is_some_and(|known| known.covers(base))
    }

    /// Starts a scan of a segment. `block` is the first [`SEGMENT_HEADER_BYTES`] of its file. If `owner` is given, the
    /// segment must belong to that log and partition.
    ///
    /// [`SEGMENT_HEADER_BYTES`]: crate::segment::SEGMENT_HEADER_BYTES
    #[must_use]
    pub fn scan(
        &self,
        found: SegmentFileInfo,
        block: &[u8],
        owner: Option<(LogId, PartitionId)>,
    ) -> SegmentScan {
        let header = SegmentHeader::decode(block);
        let checkpoint = self.usable();
        let owner = checkpoint.map(|known| (known.log, known.partition)).or(owner);
        let state = match classify_segment_header(header.as_ref(), found.base, owner) {
            SegmentHeaderState::Ours if self.is_replaced(found.base, block) => {
                SegmentHeaderState::Replaced
            }
            state => state,
        };
        let remembered = checkpoint.and_then(|known| known.generation_of(found.base));
        let row = decide_file(state, remembered.is_some());
        let generation = remembered.or(header.map(|header| header.generation));
        let owner = owner.or(header.map(|header| (header.log, header.partition)));
        let key = match (row, header, generation, owner) {
            (SegmentFileAction::Scan, Some(header), Some(generation), _)
                if state == SegmentHeaderState::Replaced =>
            {
                Some(SegmentHeader { generation, ..header }.key())
            }
            (SegmentFileAction::Scan, Some(header), ..) => Some(header.key()),
            (SegmentFileAction::RepairHeader, _, Some(generation), Some((log, partition))) => {
                Some(StampKey::new(generation, log, partition))
            }
            _ => None,
        };
        let durable_offset = match found.next {
            Some(next) => self.end_at_most(found.base, next),
            None => checkpoint.map_or(found.base, |checkpoint| checkpoint.start.offset),
        };
        let scan = key.map(|key| {
            Scan::new(ScanInput {
                segment: found.base,
                key,
                file_len: found.len,
                last: found.next.is_none(),
                durable_offset,
                start: FilePosition::STREAM_START,
                start_offset: found.base,
                incarnation: Incarnation::default(),
                opening: checkpoint.map(|checkpoint| checkpoint.opening),
            })
        });
        SegmentScan::new(found, header, state, row, scan)
    }
}

/// Classifies the header of the segment at `base`.
fn classify_segment_header(
    header: Option<&SegmentHeader>,
    base: Offset,
    owner: Option<(LogId, PartitionId)>,
) -> SegmentHeaderState {
    let Some(header) = header else { return SegmentHeaderState::Damaged };
    let ours = owner.is_none_or(|owner| owner == (header.log, header.partition));
    match header.base_offset {
        Some(found) if ours && found == base => SegmentHeaderState::Ours,
        None if ours => SegmentHeaderState::Unnamed,
        _ => SegmentHeaderState::Foreign,
    }
}

/// The result of scanning a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentScanReport {
    /// The segment file.
    pub found: SegmentFileInfo,
    /// The segment header, or `None` if neither copy is intact.
    pub header: Option<SegmentHeader>,
    /// The classification of the header.
    pub state: SegmentHeaderState,
    /// The action that recovery would take for the file.
    pub row: SegmentFileAction,
    /// The number of intact batches.
    pub batches: u64,
    /// The number of records in the batches read.
    pub records: u64,
    /// The total size of the intact batches, in bytes.
    pub batch_bytes: u64,
    /// The smallest and largest append time, if there is a batch.
    pub appended: Option<(Timestamp, Timestamp)>,
    /// The largest create time, if there is a batch.
    pub created_max: Option<Timestamp>,
    /// The epochs of the first and last batch, if there is a batch.
    pub epochs: Option<(Epoch, Epoch)>,
    /// Offset after the last record.
    pub end: Offset,
    /// The file position at which the stream ends.
    pub end_position: FilePosition,
    /// The ranges of records that should be durable but cannot be read, in order. There are at most [`DAMAGES_MAX`].
    pub corrupt_ranges: Vec<CorruptRange>,
    /// The point at which recovery would truncate the log to remove incomplete writes.
    pub truncation: Option<TailTruncation>,
}

impl SegmentScanReport {
    fn observe(&mut self, header: &BatchHeader) {
        let (epoch, time) = (header.owner.epoch, header.owner.append_time);
        self.batches += 1;
        self.records += u64::from(header.record_count);
        self.batch_bytes += header.total_len() as u64;
        self.appended = match self.appended {
            Some((first, last)) => Some((first.min(time), last.max(time))),
            None => Some((time, time)),
        };
        self.created_max = self.created_max.max(Some(header.max_create_time));
        self.epochs = Some((self.epochs.map_or(epoch, |(first, _)| first), epoch));
    }

    fn damaged(&mut self, damage: CorruptRange) {
        if self.corrupt_ranges.len() < DAMAGES_MAX {
            self.corrupt_ranges.push(damage);
        } else if let Some(last) = self.corrupt_ranges.last_mut() {
            last.offsets.end = last.offsets.end.max(damage.offsets.end);
        }
    }
}

/// An item that a scan found. Items are reported in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SegmentScanItem {
    /// A batch with valid checksums.
    Batch {
        /// The batch header.
        header: BatchHeader,
        /// The position of the batch in the file.
        position: FilePosition,
    },
    /// Records that should be durable but cannot be read.
    Corruption(CorruptRange),
}

/// A scan of a segment. The caller reads the bytes that [`Self::need`] requests, passes them to [`Self::supply`], and
/// finally calls [`Self::survey`].
#[derive(Debug)]
pub struct SegmentScan {
    report: SegmentScanReport,
    /// The recovery scan. `None` if the file's current data cannot be distinguished from stale data that remains from
    /// before the file was recycled.
    scan: Option<Scan>,
    events: Vec<ScanEvent>,
}

impl SegmentScan {
    fn new(
        found: SegmentFileInfo,
        header: Option<SegmentHeader>,
        state: SegmentHeaderState,
        row: SegmentFileAction,
        scan: Option<Scan>,
    ) -> Self {
        let mut report = SegmentScanReport {
            found,
            header,
            state,
            row,
            batches: 0,
            records: 0,
            batch_bytes: 0,
            appended: None,
            created_max: None,
            epochs: None,
            end: found.base,
            end_position: FilePosition::STREAM_START,
            corrupt_ranges: Vec::new(),
            truncation: None,
        };
        if scan.is_none() {
            let positions = FilePosition::new(0)..FilePosition::new(found.len);
            let offsets = found.base..found.next.unwrap_or(found.base);
            report.damaged(CorruptRange { segment: found.base, positions, offsets });
        }
        Self { report, scan, events: Vec::new() }
    }

    /// Returns the byte range of the file to supply next, or `None` when the scan is complete. The caller may supply
    /// fewer bytes only at the end of the file.
    #[must_use]
    pub fn need(&self) -> Option<Range<u64>> {
        let need = self.scan.as_ref()?.need().ok()?;
        let start = need.position.get();
        Some(start..start + need.len as u64)
    }

    /// Processes the bytes that [`Self::need`] requested, and calls `visit` for each item found.
    pub fn supply(&mut self, bytes: &[u8], visit: &mut dyn FnMut(&SegmentScanItem)) {
        let Some(scan) = &mut self.scan else { return };
        scan.supply(bytes, &mut self.events);
        for event in self.events.drain(..) {
            match event {
                ScanEvent::Batch { header, position } => {
                    self.report.observe(&header);
                    visit(&SegmentScanItem::Batch { header, position });
                }
                ScanEvent::Corrupt(damage) => {
                    visit(&SegmentScanItem::Corruption(damage.clone()));
                    self.report.damaged(damage);
                }
                ScanEvent::Truncated(cut) => self.report.truncation = Some(cut),
            }
        }
        if let Err(end) = scan.need() {
            (self.report.end, self.report.end_position) = (end.offset, end.position);
        }
    }

    /// Returns the result of the scan so far.
    #[must_use]
    pub fn survey(self) -> SegmentScanReport {
        self.report
    }
}

#[cfg(test)]
mod tests;
