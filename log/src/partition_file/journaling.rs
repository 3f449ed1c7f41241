//! Selects the write groups that go through the core's journal.

use std::rc::Rc;

use super::PartitionFiles;
use crate::batch::MARK_BYTES;
use crate::journal::{Extent, Journal, Journaled};
use crate::limits::JOURNAL_GROUP_BYTES_MAX;
use crate::mark::Incarnation;
use crate::partition::{Write, WriteMode};
use crate::segment_file::SegmentFile;

impl PartitionFiles {
    /// Returns the journal if `write` is a small synced group with records. A commit mark alone is written directly, which
    /// completes the segment of an idle or closing partition.
    pub(super) fn journal_for(&self, write: &Write) -> Option<&Rc<Journal>> {
        let is_small = (MARK_BYTES + 1..=JOURNAL_GROUP_BYTES_MAX).contains(&write.group.len());
        self.journal.as_ref().filter(|_| is_small && write.mode == WriteMode::Synced)
    }

    /// Ends the journal's use of the segments. `is_kept` is false if they are deleted next.
    pub(super) async fn leave_journal(&self, is_kept: bool) {
        let Some(journal) = &self.journal else { return };
        let header = *self.head.borrow().header();
        let key = (header.log, header.partition);
        journal.release(key, &self.dir).await;
        if !is_kept {
            journal.forget(key);
        }
    }
}

/// Makes a write group durable in the journal, if the journal is open and the segment can defer the group.
pub(super) async fn append(
    journal: &Journal,
    head: &Rc<SegmentFile>,
    write: &Write,
    incarnation: Incarnation,
) -> Journaled {
    let Write { position, buffer, group, .. } = write;
    if !journal.is_open() || !head.prepare_to_defer(position.plus(buffer.len() as u64)).await {
        return Journaled::No;
    }
    let header = head.header();
    let extent = Extent {
        log: header.log,
        partition: header.partition,
        segment: header.base_offset.expect("the active segment has a base offset"),
        generation: header.generation,
        incarnation,
        position: position.plus(group.start as u64),
        bytes: buffer.slice(group.clone()),
    };
    journal.append(head, buffer.slice(0..group.start), extent).await
}
