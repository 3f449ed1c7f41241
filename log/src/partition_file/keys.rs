//! The key index, which finds the latest record of a key without a scan.
//!
//! A background-priority task builds the index by following the high watermark like any other reader. Appends are
//! therefore unaffected, and the index contains only visible records. For the current segment, the task stores the
//! latest offset of each key in a [`KeyTable`]. Once the task has moved past a segment and that segment is closed, the
//! table is written to the file `<base offset>.keys`, a map keyed by fingerprint ([`crate::index::pphm`]). A lookup
//! first indexes the records that the task has not reached, then searches the tables and files, newest first.
//!
//! Every hit is verified: if the record at that offset has another key, the segment is scanned. A miss is trusted if
//! the index bytes pass their checksum and the file's tag matches the segment, its generation and its end. If a segment
//! has no valid index file, the lookup scans the segment and counts the scan in the statistics. The background task
//! then rebuilds the index. A segment with unreadable records has no index. A lookup in such a segment succeeds if it
//! finds the key after the unreadable records. Otherwise it reports the corruption, because the unreadable records may
//! contain the key.
//!
//! Indexing keys at append time was rejected: it would decompress and decode every batch on the append path, and would
//! have to roll back the index when a full disk rolls back appends.

mod build;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use pyralog_runtime::channel::Event;
use pyralog_runtime::{rng, yield_if_needed};

use super::{Partition, PartitionShell};
use crate::batch::{Flags, Items};
use crate::ids::Offset;
use crate::index::key_table::{KeyTable, KeyTableLookup};
use crate::index::pphm;
use crate::limits::READ_BYTES_MAX;
use crate::partition::{ClosedSegment, PartitionPhase, PartitionReadResult, ReadError};
use build::KeyFile;

/// The number of rows to process before yielding to other tasks.
const ROWS_PER_YIELD: usize = 1024;

/// The maximum number of tables in memory: one for the active segment, and one for the previous segment until its index
/// file exists.
const TABLES_MAX: usize = 2;

/// The latest record of a key.
#[derive(Clone, Debug)]
pub struct LatestKeyRecord {
    /// The offset of the record.
    pub offset: Offset,
    /// The batch that contains the record.
    pub read: PartitionReadResult,
}

/// The statistics of a key index since it was enabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyIndexStats {
    /// The number of lookups.
    pub lookups: u64,
    /// The number of segments that lookups scanned, because the index was missing or pointed to another key.
    pub scans: u64,
    /// The number of times that the index pointed to a record with another key.
    pub mismatches: u64,
    /// The number of index files written.
    pub built: u64,
    /// The number of index files that could not be written.
    pub failed: u64,
    /// The number of keys held in memory.
    pub keys_held: u64,
}

/// The key index of a partition.
pub(super) struct PartitionKeyIndex {
    /// The hash seed. It is secret because keys come from untrusted clients.
    seed: u64,
    /// The maximum number of keys in one table.
    held_max: usize,
    /// The in-memory tables, oldest first. The last one belongs to the segment that is being indexed.
    tables: RefCell<VecDeque<Rc<RefCell<KeyTable>>>>,
    /// The open index files, most recently used last.
    files: RefCell<VecDeque<(Offset, Rc<KeyFile>)>>,
    /// The range of base offsets of the closed segments that the indexing task has checked.
    checked: Cell<(Offset, Offset)>,
    /// The checked segments whose index file later turned out to be unusable.
    to_rebuild: RefCell<BTreeSet<Offset>>,
    /// The segments for which no index file can be built.
    without: RefCell<BTreeSet<Offset>>,
    /// Whether a task is currently indexing new records on behalf of all lookups.
    reading: Cell<bool>,
    read: Event,
    stats: Cell<KeyIndexStats>,
}

/// A guard for the task that is indexing new records. Dropping it clears the `reading` flag and wakes the waiting
/// tasks.
struct IndexingGuard<'a>(&'a PartitionKeyIndex);

impl Drop for IndexingGuard<'_> {
    fn drop(&mut self) {
        self.0.reading.set(false);
        self.0.read.notify_all();
    }
}

/// An event that a walk through records passes to its callback.
enum KeyScanEvent<'a> {
    /// A batch starts at this offset.
    Batch(Offset),
    /// The key and the offset of a record in the current batch.
    Key(&'a [u8], Offset),
    /// The current batch ends at this offset.
    End(Offset),
}

/// A segment to search, with its index.
struct Segment {
    offsets: Range<Offset>,
    index: Index,
}

enum Index {
    Table(Rc<RefCell<KeyTable>>),
    File(ClosedSegment),
}

impl PartitionKeyIndex {
    fn new(shell: &PartitionShell) -> Self {
        let held_max = shell.config.key_index_keys_max;
        let machine = shell.machine.borrow();
        let segment = machine.segment_of(machine.watermarks().high);
        let table = Rc::new(RefCell::new(KeyTable::new(segment, 0, held_max)));
        Self {
            seed: rng::entropy_u64(),
            held_max,
            tables: RefCell::new(VecDeque::from([table])),
            files: RefCell::default(),
            checked: Cell::new((segment, segment)),
            to_rebuild: RefCell::default(),
            without: RefCell::default(),
            reading: Cell::new(false),
            read: Event::new(),
            stats: Cell::default(),
        }
    }

    fn count(&self, change: impl FnOnce(&mut KeyIndexStats)) {
        let mut stats = self.stats.get();
        change(&mut stats);
        self.stats.set(stats);
    }

    /// Returns the table of the segment that is being indexed.
    fn open_table(&self) -> Rc<RefCell<KeyTable>> {
        Rc::clone(self.tables.borrow().back().expect("the key index always has a table"))
    }

    /// Returns the offset up to which visible records have been indexed. Each earlier record is either in an in-memory
    /// table, or in a segment that is older than those tables.
    fn end(&self) -> Offset {
        self.open_table().borrow().end()
    }

    /// Starts a new table if `segment` is newer than the segment of the current table.
    fn switch_to_segment(&self, segment: Offset) {
        let before = self.open_table();
        if segment <= before.borrow().segment() {
            return;
        }
        let mut table = KeyTable::new(segment, 0, self.held_max);
        if let Some(unread) = before.borrow().unread().filter(|unread| unread.end > segment) {
            table.skip(unread.clone());
        }
        let mut tables = self.tables.borrow_mut();
        tables.push_back(Rc::new(RefCell::new(table)));
        if tables.len() > TABLES_MAX {
            tables.pop_front(); // The indexing task is lagging. It will reread the dropped table's segment later.
        }
    }

    /// Returns the table of a segment, if it is still in memory.
    fn table_of(&self, segment: Offset) -> Option<Rc<RefCell<KeyTable>>> {
        let tables = self.tables.borrow();
        tables.iter().find(|table| table.borrow().segment() == segment).cloned()
    }

    /// Drops the index state of a segment that was deleted or replaced.
    pub(super) fn forget(&self, segment: Offset) {
        self.files.borrow_mut().retain(|(base, _)| *base != segment);
        self.to_rebuild.borrow_mut().remove(&segment);
        self.without.borrow_mut().remove(&segment);
    }

    /// Schedules another check of a segment's index file. Does nothing if the segment has not had its first check yet,
    /// or cannot be indexed. If this returns `true`, the caller must wake the indexing task.
    fn check_again(&self, segment: Offset) -> bool {
        let (first, end) = self.checked.get();
        let is_hopeless = self.without.borrow().contains(&segment);
        let is_due = (first..end).contains(&segment) && !is_hopeless;
        if is_due {
            self.to_rebuild.borrow_mut().insert(segment);
        }
        is_due
    }

    /// Notes that the indexing task has checked a segment, so that the task continues with the adjacent segments.
    fn note_checked(&self, segment: Offset) {
        let (first, end) = self.checked.get();
        let end = if segment < end { end } else { segment.next().unwrap_or(segment) };
        self.checked.set((first.min(segment), end));
        self.to_rebuild.borrow_mut().remove(&segment);
    }
}

impl PartitionShell {
    /// Schedules a background rebuild of a closed segment's key index.
    pub(super) fn schedule_key_index_rebuild(&self, keys: &PartitionKeyIndex, segment: Offset) {
        if keys.check_again(segment) {
            self.changed.notify_all();
        }
    }
}

impl Partition {
    /// Enables or disables the key index immediately. Once enabled, the index reads the active segment from its start,
    /// in the background. [`PartitionConfig::key_index`](super::PartitionConfig::key_index) sets the initial state.
    pub fn index_keys(&self, on: bool) {
        let shell = &self.shell;
        let is_on = shell.keys.borrow().is_some();
        if on && !is_on {
            let keys = Rc::new(PartitionKeyIndex::new(shell));
            shell.keys.replace(Some(Rc::clone(&keys)));
            shell.spawn_background_task(build::run(self.clone(), keys));
        } else if !on {
            shell.keys.take();
            shell.changed.notify_all();
        }
    }

    /// Returns the statistics of the key index, or zeros if the index is disabled.
    #[must_use]
    pub fn key_index_stats(&self) -> KeyIndexStats {
        let keys = self.shell.keys.borrow();
        let Some(keys) = &*keys else { return KeyIndexStats::default() };
        let held = keys.tables.borrow().iter().map(|table| table.borrow().len() as u64).sum();
        KeyIndexStats { keys_held: held, ..keys.stats.get() }
    }

    /// Returns the latest visible record with this key, which may be a tombstone, or `None` if the key has no record.
    /// Records in Arrow batches have no keys. A lookup costs one read per segment searched, three more reads for each
    /// index file that is not open, and one read for the record. A segment without an index is scanned, and the scan is
    /// counted in the statistics. The future may be dropped at any time.
    ///
    /// # Errors
    /// Returns [`ReadError::NoKeyIndex`] if the index is disabled, and [`ReadError::Corrupt`] if unreadable records may
    /// include a later record of the key. Also fails in the same cases as [`Partition::read`].
    pub async fn latest_by_key(&self, key: &[u8]) -> Result<Option<LatestKeyRecord>, ReadError> {
        let keys = self.keys()?;
        keys.count(|stats| stats.lookups += 1);
        // Retry if retention or compaction removed any records during the search. For example, a newer record for the
        // key may be appended after the search starts, and compaction may then remove the older one. That search would
        // miss both records.
        let removed = || (self.watermarks().low, self.compaction_stats().replaced_segments);
        loop {
            let before = removed();
            let found = self.search(&keys, key).await;
            if removed() == before {
                return found;
            }
        }
    }

    /// Searches all segments for the key, newest first.
    async fn search(
        &self,
        keys: &Rc<PartitionKeyIndex>,
        key: &[u8],
    ) -> Result<Option<LatestKeyRecord>, ReadError> {
        let high = self.watermarks().high;
        while keys.end() < high {
            self.index_new_records(keys).await?;
        }
        let mut below = keys.end();
        while let Some(segment) = self.segment_before(keys, below) {
            if segment.offsets.end < below {
                return Err(ReadError::Corrupt { offsets: segment.offsets.end..below });
            }
            if let Some(latest) = self.search_segment(keys, &segment, key).await? {
                return Ok(Some(latest));
            }
            below = segment.offsets.start;
        }
        let low = self.watermarks().low;
        if low < below { Err(ReadError::Corrupt { offsets: low..below }) } else { Ok(None) }
    }

    fn keys(&self) -> Result<Rc<PartitionKeyIndex>, ReadError> {
        if self.shell.machine.borrow().phase() == PartitionPhase::Closed {
            return Err(ReadError::Closed);
        }
        self.shell.keys.borrow().clone().ok_or(ReadError::NoKeyIndex)
    }

    /// Returns the newest segment that starts below the offset `below`.
    fn segment_before(&self, keys: &PartitionKeyIndex, below: Offset) -> Option<Segment> {
        let closed = self.shell.machine.borrow().closed_before(below);
        let tables = keys.tables.borrow();
        let table = tables.iter().rfind(|table| table.borrow().segment() < below);
        let held = table.map(|table| table.borrow().segment());
        match (table, closed) {
            (Some(table), closed) if closed.is_none_or(|closed| held >= Some(closed.base)) => {
                let start = table.borrow().segment();
                // A closed segment has a recorded end. A segment that is still being rolled ends where the next one
                // starts.
                let closed = closed.filter(|closed| closed.base == start).map(|closed| closed.end);
                let end = closed.unwrap_or_else(|| below.min(table.borrow().end()));
                Some(Segment { offsets: start..end, index: Index::Table(Rc::clone(table)) })
            }
            (_, Some(closed)) => {
                Some(Segment { offsets: closed.base..closed.end, index: Index::File(closed) })
            }
            (_, None) => None,
        }
    }

    /// Returns the latest record with the key in one segment.
    async fn search_segment(
        &self,
        keys: &PartitionKeyIndex,
        segment: &Segment,
        key: &[u8],
    ) -> Result<Option<LatestKeyRecord>, ReadError> {
        let indexed = self.shell.key_for_index(key);
        let found = match &segment.index {
            Index::Table(table) => {
                let table = table.borrow();
                let found = table.find(pphm::hash(keys.seed, &indexed));
                match (found, table.unread()) {
                    (KeyTableLookup::At(offset), Some(unread)) if unread.end <= offset => found,
                    (KeyTableLookup::At(_) | KeyTableLookup::Absent, Some(unread)) => {
                        return Err(ReadError::Corrupt { offsets: unread.clone() });
                    }
                    _ => found,
                }
            }
            Index::File(closed) => self.find_in_file(keys, closed, &indexed).await,
        };
        match found {
            KeyTableLookup::Absent => return Ok(None),
            KeyTableLookup::Unknown => {}
            KeyTableLookup::At(offset) => match self.record_with_key(offset, key).await {
                Ok(None) => keys.count(|stats| stats.mismatches += 1),
                // The record was evicted from memory, and so were all earlier records.
                Err(ReadError::OutOfRange { low, .. }) if offset < low => return Ok(None),
                found => return found,
            },
        }
        keys.count(|stats| stats.scans += 1);
        match self.scan(segment.offsets.clone(), key).await? {
            Some(offset) => self.record_with_key(offset, key).await,
            None => Ok(None),
        }
    }

    /// Returns the record at `offset`, if it has the key.
    async fn record_with_key(
        &self,
        offset: Offset,
        key: &[u8],
    ) -> Result<Option<LatestKeyRecord>, ReadError> {
        let read = self.read(offset, 1).await?;
        let (mut decoder, mut found) = (self.shell.decoder(), false);
        for batch in read.slices.iter().flat_map(|slice| Items::new(slice).batches()).flatten() {
            if let Ok(rows) = decoder.rows(&batch)
                && let Some(record) = rows.at(offset)
            {
                found |= record.key == Some(key);
            }
        }
        Ok(found.then_some(LatestKeyRecord { offset, read }))
    }

    /// Reads all records in `offsets` and returns the offset of the latest one with the key.
    async fn scan(&self, offsets: Range<Offset>, key: &[u8]) -> Result<Option<Offset>, ReadError> {
        let (mut next, mut found, mut unread) = (offsets.start, None, None::<Range<Offset>>);
        while next < offsets.end {
            let visit = |visit: KeyScanEvent<'_>| {
                if let KeyScanEvent::Key(other, offset) = visit
                    && other == key
                    && offsets.contains(&offset)
                {
                    found = found.max(Some(offset));
                }
            };
            next = match self.walk(next, visit).await {
                Ok(end) => end,
                Err(ReadError::Corrupt { offsets }) => unread.insert(offsets).end,
                Err(ReadError::OutOfRange { low, .. }) if next < low => low,
                Err(error) => return Err(error),
            };
        }
        match unread {
            Some(offsets) if found.is_none_or(|found| found < offsets.end) => {
                Err(ReadError::Corrupt { offsets })
            }
            _ => Ok(found),
        }
    }

    /// Indexes some of the newly visible records. If another task is already doing so, waits for that task instead.
    async fn index_new_records(&self, keys: &PartitionKeyIndex) -> Result<(), ReadError> {
        if keys.reading.replace(true) {
            keys.read.listen().await;
            return Ok(());
        }
        let _reading = IndexingGuard(keys);
        let next = keys.end();
        let shell = &self.shell;
        let mut table = keys.open_table();
        if table.borrow().is_full() && shell.files.is_none() {
            make_room(&mut table.borrow_mut(), self.watermarks().low);
        }
        let visit = |visit: KeyScanEvent<'_>| match visit {
            KeyScanEvent::Batch(base) => {
                keys.switch_to_segment(shell.machine.borrow().segment_of(base));
                table = keys.open_table();
            }
            KeyScanEvent::Key(key, offset) => {
                table.borrow_mut().insert(pphm::hash(keys.seed, &shell.key_for_index(key)), offset);
            }
            KeyScanEvent::End(end) => table.borrow_mut().advance(end),
        };
        match self.walk(next, visit).await {
            Ok(_) => Ok(()),
            Err(ReadError::Corrupt { offsets }) => {
                keys.open_table().borrow_mut().skip(offsets.clone());
                keys.switch_to_segment(shell.machine.borrow().segment_of(offsets.end));
                Ok(())
            }
            // The records were evicted before they were indexed, so no lookup can return them.
            Err(ReadError::OutOfRange { low, .. }) if next < low => {
                keys.open_table().borrow_mut().advance(low);
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Reads batches from `next`, which must be the start of a batch, and passes them and their keys to `visit`.
    /// Returns the offset to continue from.
    async fn walk(
        &self,
        next: Offset,
        mut visit: impl FnMut(KeyScanEvent<'_>),
    ) -> Result<Offset, ReadError> {
        let read = self.read(next, READ_BYTES_MAX).await?;
        let mut decoder = self.shell.decoder();
        for batch in read.slices.iter().flat_map(|slice| Items::new(slice).batches()).flatten() {
            let (base, end) = (batch.header().owner.base_offset, batch.header().next_offset());
            visit(KeyScanEvent::Batch(base));
            // Control batches, and bodies that are invalid or not in row format, have no keys that a client could read.
            if !batch.header().flags.contains(Flags::CONTROL)
                && let Ok(rows) = decoder.rows(&batch)
            {
                for start in (0..rows.len()).step_by(ROWS_PER_YIELD) {
                    for row in start..rows.len().min(start + ROWS_PER_YIELD) {
                        if let Some(record) = rows.get(row)
                            && let Some(key) = record.key
                        {
                            visit(KeyScanEvent::Key(key, record.offset));
                        }
                    }
                    yield_if_needed().await;
                }
            }
            visit(KeyScanEvent::End(end));
        }
        Ok(read.next_offset)
    }
}

/// Removes the keys of records that an in-memory log has evicted. If the table is still nearly full, also drops half of
/// its shards, because the table would otherwise soon be full again.
fn make_room(table: &mut KeyTable, low: Offset) {
    let before = table.len();
    table.forget_below(low);
    if table.len() > before - before / 8 {
        table.drop_upper_shards();
    }
}
