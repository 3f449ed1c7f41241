//! Decides which records of a batch compaction keeps.
//!
//! A record is removed if the map has a newer record for its key. A tombstone is removed if it has expired, it is the
//! newest record for its key in the map, and no older value for the key is kept. A pass processes each batch once, in
//! order from the start of the log. By the time it reaches a tombstone, it has therefore checked every older record
//! with that key against the same map. The older records that it removes are permanently deleted before the tombstone
//! is deleted. If an older value had to be kept, its key is tracked as *lingering*, and the tombstone is kept too.
//!
//! Two kinds of batch must not disappear: the last one of a segment, which marks the segment's end, and those from which
//! recovery restores the producer sessions. If such a batch loses all its records, a *placeholder* takes its place.

use hashbrown::HashSet;

use super::map::{KeyHash, OffsetMap};
use super::plan::TombstoneExpiry;
use crate::batch::{BatchHeader, Flags, RecordView, Rows};
use crate::ids::{Offset, Timestamp};
use crate::limits::COMPACTION_LINGERING_MAX;
use crate::transactions::{BatchVisibility, Transactions};

/// The record filter for one compaction pass over the start of the log.
pub(crate) struct CompactionFilter<'a> {
    map: &'a OffsetMap,
    /// The map has no information about this offset and later offsets.
    end: Offset,
    expiry: TombstoneExpiry,
    /// The base offsets of the batches in the deduplication windows of producer sessions. Compaction must keep the header
    /// of each of these batches.
    session_batches: &'a HashSet<Offset>,
    transactions: &'a Transactions,
    lingering: LingeringKeys,
    keep: Vec<bool>,
    /// The counts for this pass so far.
    pub(crate) counts: CompactionPassCounts,
}

/// The counts for one compaction pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CompactionPassCounts {
    /// The number of records removed because a newer record has the same key.
    pub(crate) superseded: u64,
    /// The number of tombstones removed.
    pub(crate) tombstones: u64,
    /// The append time of the oldest tombstone that was kept.
    pub(crate) oldest_tombstone: Option<Timestamp>,
}

/// The keys for which a superseded value had to be kept.
#[derive(Debug, Default)]
struct LingeringKeys {
    keys: HashSet<KeyHash>,
    /// Whether the set overflowed, in which case every key is treated as lingering.
    any: bool,
}

/// The part of a batch that compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetainedRows<'a> {
    /// The whole batch is kept.
    Whole,
    /// The rows whose entry is `true` are kept.
    Some(&'a [bool]),
    /// Only the offsets and the producer session are kept.
    Placeholder,
    Nothing,
}

impl LingeringKeys {
    fn note(&mut self, hash: KeyHash) {
        if self.keys.len() < COMPACTION_LINGERING_MAX {
            self.keys.insert(hash);
        } else {
            self.any = true;
        }
    }

    fn has(&self, hash: KeyHash) -> bool {
        self.any || self.keys.contains(&hash)
    }
}

impl<'a> CompactionFilter<'a> {
    /// Creates the filter for a pass whose map covers the offsets below `end`.
    pub(crate) fn new(
        map: &'a OffsetMap,
        end: Offset,
        expiry: TombstoneExpiry,
        session_batches: &'a HashSet<Offset>,
        transactions: &'a Transactions,
    ) -> Self {
        let (lingering, counts) = (LingeringKeys::default(), CompactionPassCounts::default());
        let keep = Vec::new();
        Self { map, end, expiry, session_batches, transactions, lingering, keep, counts }
    }

    /// Returns the audience of a batch's records: clients, the log itself, or nobody.
    pub(crate) fn readers(&self, header: &BatchHeader) -> BatchVisibility {
        self.transactions.readers(header)
    }

    /// Decides which rows of the next batch to keep. Batches must be passed in offset order. `last` is the offset of
    /// the segment's last record.
    pub(crate) fn filter_batch(
        &mut self,
        header: &BatchHeader,
        rows: &Rows<'_>,
        last: Offset,
    ) -> RetainedRows<'_> {
        let readers = self.readers(header);
        let is_empty = || rows.iter().all(|row| row.key.is_none() && row.value.is_none());
        // A control batch with a session or without content stands for erased or aborted records.
        if readers == BatchVisibility::Control && header.session.is_none() && !is_empty() {
            self.keep_whole_batch(header, rows);
            return RetainedRows::Whole;
        }
        if header.outcome().is_some() && !self.expiry.covers(header) {
            self.note_tombstone(header);
            return RetainedRows::Whole;
        }
        let is_read = readers == BatchVisibility::Visible;
        self.keep.clear();
        let mut kept = 0;
        for row in rows.iter() {
            let stays = is_read && self.should_keep_record(header, &row);
            self.keep.push(stays);
            kept += usize::from(stays);
        }
        let has_last = header.next_offset().get() == last.get() + 1;
        let must = has_last || self.session_batches.contains(&header.owner.base_offset);
        match kept {
            0 if !must => RetainedRows::Nothing,
            0 if header.flags.contains(Flags::CONTROL) && is_empty() => RetainedRows::Whole,
            0 => RetainedRows::Placeholder,
            _ if kept == rows.len() => RetainedRows::Whole,
            _ => RetainedRows::Some(&self.keep),
        }
    }

    /// Notes that a batch is kept unchanged, even though it may contain superseded values.
    pub(crate) fn keep_whole_batch(&mut self, header: &BatchHeader, rows: &Rows<'_>) {
        for row in rows.iter() {
            if let Some(key) = row.key {
                self.note_kept(header, &row, self.map.hash(key));
            }
        }
    }

    /// Returns whether a record must be kept, judging only by its own key and value. Updates the counts of removed
    /// records.
    fn should_keep_record(&mut self, header: &BatchHeader, row: &RecordView<'_>) -> bool {
        let Some(key) = row.key.filter(|_| row.offset < self.end) else { return true };
        let hash = self.map.hash(key);
        let newest = self.map.newest(hash);
        if newest > Some(row.offset) {
            self.counts.superseded += 1;
            return false;
        }
        let goes = row.value.is_none()
            && newest == Some(row.offset)
            && self.expiry.covers(header)
            && !self.lingering.has(hash);
        if goes {
            self.counts.tombstones += 1;
        } else if row.value.is_none() {
            self.note_tombstone(header);
        }
        !goes
    }

    /// Tracks a kept record that has a key. If the record is a superseded value, its key is marked as lingering, so
    /// that the key's tombstone is not removed.
    fn note_kept(&mut self, header: &BatchHeader, row: &RecordView<'_>, hash: KeyHash) {
        if row.value.is_none() {
            self.note_tombstone(header);
        } else if self.map.newest(hash) != Some(row.offset) {
            self.lingering.note(hash);
        }
    }

    fn note_tombstone(&mut self, header: &BatchHeader) {
        let time = header.owner.append_time;
        let oldest = self.counts.oldest_tombstone.unwrap_or(time);
        self.counts.oldest_tombstone = Some(oldest.min(time));
    }
}
