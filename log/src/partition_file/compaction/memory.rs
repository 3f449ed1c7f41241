//! The steps of a compaction run that differ for an in-memory log.

use pyralog_runtime::yield_if_needed;

use super::{CompactError, CompactionRun, CompactionStepOutcome, last_offset_of};
use crate::batch::Items;
use crate::compaction::filter::CompactionFilter;
use crate::partition::ClosedSegment;
use crate::segment_writer::SegmentWriteError;

impl CompactionRun<'_> {
    /// Replaces a segment with its surviving records. This also packs small write groups into one buffer.
    pub(super) async fn rewrite_in_memory(
        &mut self,
        segment: &ClosedSegment,
        sift: &mut CompactionFilter<'_>,
    ) -> Result<CompactionStepOutcome, CompactError> {
        let low = self.shell.machine.borrow().watermarks().low;
        let from = segment.base.max(low);
        if from >= segment.end {
            return Ok(CompactionStepOutcome::Completed);
        }
        let Some((slices, _)) = self.read(segment, from).await? else {
            return Ok(CompactionStepOutcome::Stopped);
        };
        let (mut kept, mut end) = (Vec::new(), segment.base);
        let last = last_offset_of(&[*segment]);
        for batch in slices.iter().flat_map(|slice| Items::new(slice).batches()) {
            let batch = batch.map_err(SegmentWriteError::from)?;
            if self.compact_batch(&batch, sift, end, last)? {
                kept.extend_from_slice(&self.batch);
                end = batch.header().next_offset();
            }
            yield_if_needed().await;
        }
        assert_eq!(end, segment.end, "the last batch of a segment always stays");
        if !self.shell.machine.borrow_mut().replace_memory_segment(segment, &kept) {
            return Ok(CompactionStepOutcome::Stopped);
        }
        self.shell.sink.freed_memory();
        let stats = &mut self.shell.compaction.borrow_mut().stats;
        stats.written_bytes += kept.len() as u64;
        stats.replaced_segments += 1;
        Ok(CompactionStepOutcome::Completed)
    }
}
