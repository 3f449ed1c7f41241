//! Recovers the newest segment, which is the only one that may end in a torn write.

use super::{ListedSegment, RecoveredPartition, Recovery, ScannedSegment, truncation};
use crate::batch::MARK_BYTES;
use crate::partition::OpenError;
use crate::recovery::RecoveryExtent;
use crate::recovery::scan::{ScanEnd, ScanInput};
use crate::segment::SegmentHeader;
use crate::segment_file::SegmentFile;

impl Recovery<'_> {
    /// Recovers the newest segment, and starts the new incarnation in that segment or in a new one.
    pub(super) async fn newest_segment(mut self) -> Result<RecoveredPartition, OpenError> {
        let Some(found) = self.segments.pop_front() else {
            return self.continue_in_new_segment(true).await;
        };
        self.missing_until(found.base);
        let Some((stored, header)) = self.open_segment(found).await? else {
            return self.continue_in_new_segment(false).await;
        };
        let found = ListedSegment { len: stored.plain_len()?, ..found };
        let file = Box::pin(self.writable(stored, &header, found.base)).await?;
        let mut subject = self.newest_scan_input(found, &header);
        if !subject.last {
            subject = self.start_near_truncation(&file, &header, subject).await?;
        }
        let clean = self.clean_end(&file, &header, &subject).await?;
        let is_clean = clean.is_some();
        let scanned = match clean {
            Some((scanned, block)) if self.may_stay_dormant() => {
                return self.open_dormant(file, header, scanned, block);
            }
            Some((scanned, _)) => scanned,
            None => self.scan(&file, &header, subject).await?,
        };
        if scanned.end.lost {
            let end = ScanEnd { offset: scanned.index.end_offset(), ..scanned.end };
            assert!(end.offset <= self.end, "the end of the log moved backwards");
            file.close().await?;
            if end.offset == found.base {
                // A segment without records cannot be rewritten, but a missing one can be restored from a replica.
                self.quarantine_file(found.base).await?;
            } else {
                let scanned = ScannedSegment { end, ..scanned };
                self.close_segment(found.base, header.generation, &scanned).await?;
            }
            return self.continue_in_new_segment(false).await;
        }
        self.sessions.roll_back(self.end);
        self.transactions.roll_back(self.end);
        self.save_damages().await?;
        let mark_end = scanned.end.position.plus(MARK_BYTES as u64);
        let head = SegmentFile::new(file, header, mark_end.block_end().get())?;
        if let Some(mark) = &scanned.end.shortened {
            truncation::replace_mark(&head, mark).await?;
        }
        self.rewrite_unsynced_end(&head, subject, &scanned.end).await?;
        self.open_incarnation(head, scanned, is_clean).await
    }

    /// Returns the input for scanning the newest segment. The scan starts at the checkpoint's position if the
    /// checkpoint refers to this segment.
    fn newest_scan_input(&self, found: ListedSegment, header: &SegmentHeader) -> ScanInput {
        let mut whole = self.full_scan_input(found, header);
        if let Some(cut) = self.manifest.cut() {
            // Scan the segment as if another segment started at the truncation point. All records before that point
            // were synced.
            (whole.last, whole.durable_offset) = (false, cut.at);
        }
        match &self.checkpoint {
            Some(checkpoint)
                if self.config.extent == RecoveryExtent::AfterCheckpoint
                    && checkpoint.start.segment == found.base
                    && (whole.last || checkpoint.start.offset <= whole.durable_offset)
                    && checkpoint.generation == header.generation
                    && checkpoint.start.position.get() <= found.len =>
            {
                ScanInput {
                    start: checkpoint.start.position,
                    start_offset: checkpoint.start.offset,
                    incarnation: checkpoint.incarnation,
                    ..whole
                }
            }
            _ => whole,
        }
    }
}
