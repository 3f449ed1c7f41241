//! Opens a partition that was closed cleanly, without a scan and if possible without a write.

use pyralog_runtime::file::DirectFile;

use super::opening::{NewIncarnationState, append_times};
use super::{RecoveredPartition, Recovery, ScannedSegment};
use crate::batch::MARK_BYTES;
use crate::checkpoint::Checkpoint;
use crate::mark::{Mark, MarkFlags};
use crate::partition::{OpenError, SegmentWriteHead};
use crate::recovery::scan::{DurablePoint, IncarnationStart, ScanEnd, ScanInput};
use crate::segment::{FilePosition, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::segment_file::SegmentFile;

impl Recovery<'_> {
    /// Returns the end of the log without a scan, if the checkpoint shows a clean close. This requires that the clean
    /// mark and the index exist, and that nothing was written after the mark. Also returns the bytes of the last
    /// block that precede the end.
    pub(super) async fn clean_end(
        &mut self,
        file: &DirectFile,
        header: &SegmentHeader,
        subject: &ScanInput,
    ) -> Result<Option<(ScannedSegment, Vec<u8>)>, OpenError> {
        let said = self.checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.clean);
        if !said || !subject.last || subject.start == FilePosition::STREAM_START {
            return Ok(None);
        }
        if subject.start_offset < subject.durable_offset {
            return Ok(None); // The files are old copies: the manifest shows that the log was longer.
        }
        let before = FilePosition::new(subject.start.get() - MARK_BYTES as u64);
        let skip = before.in_block();
        let start = before.block_start();
        let len = skip + 2 * MARK_BYTES;
        let known = self.front.get(SEGMENT_HEADER_BYTES..SEGMENT_HEADER_BYTES + len);
        let blocks = match known.filter(|_| start == FilePosition::STREAM_START) {
            Some(known) => known.to_vec(),
            None => file.read(start.get(), len).await?.to_vec(),
        };
        let bytes = blocks.get(skip..).unwrap_or_default();
        let next = bytes.get(MARK_BYTES..).unwrap_or_default();
        let sealed = Mark::decode(bytes, before, header.key()).is_ok_and(|mark| {
            mark.flags.contains(MarkFlags::CLEAN)
                && mark.incarnation == subject.incarnation
                && mark.base_offset == subject.start_offset
        });
        if !sealed || Mark::decode(next, subject.start, header.key()).is_ok() {
            return Ok(None);
        }
        let Some(index) = self.index_until(header, subject).await else { return Ok(None) };
        let ScanInput { start: position, start_offset: offset, incarnation, .. } = *subject;
        self.end = offset;
        let durable = DurablePoint { position, offset, incarnation };
        let end = ScanEnd { position, offset, incarnation, durable, lost: false, shortened: None };
        let block = blocks[skip + MARK_BYTES - position.in_block()..skip + MARK_BYTES].to_vec();
        Ok(Some((ScannedSegment { end, index, append_max: self.append_time }, block)))
    }

    /// Returns whether the checkpoint of a clean close describes everything that recovery has found.
    pub(super) fn may_stay_dormant(&self) -> bool {
        let is_current = |it: &Checkpoint| {
            it.incarnation == self.incarnation
                && it.closed == Checkpoint::closed_of(&self.manifest, &self.closed)
        };
        self.checkpoint.as_ref().is_some_and(is_current)
            && !self.config.is_replica
            && self.manifest.replica.is_none()
            && self.manifest.swap.is_none()
            && self.corrupt_ranges.len() == self.known_corrupt_ranges
            && self.scanned_bytes == 0
    }

    /// Starts the new incarnation in memory only.
    pub(super) fn open_dormant(
        mut self,
        file: DirectFile,
        header: SegmentHeader,
        ScannedSegment { end, index, append_max }: ScannedSegment,
        partial_block: Vec<u8>,
    ) -> Result<RecoveredPartition, OpenError> {
        let segment = header.base_offset.unwrap_or_default();
        let position = end.position;
        let head = SegmentFile::new(file, header, position.block_end().get())?;
        let first = self.front.get(SEGMENT_HEADER_BYTES..).unwrap_or_default();
        let times = append_times(&header, first, &index, append_max);
        let dormant = Some(self.incarnation);
        self.incarnation = self.incarnation.next();
        self.sessions.roll_back(self.end);
        self.transactions.roll_back(self.end);
        let opening = IncarnationStart { segment, position, incarnation: self.incarnation };
        let write_head = SegmentWriteHead { segment, position, index, opens: true, times };
        let state = NewIncarnationState { head, write_head, partial_block, opening, clean: true };
        let mut opened = self.into_partition(state);
        opened.recovered.clean = true;
        Ok(RecoveredPartition { dormant, ..opened })
    }
}
