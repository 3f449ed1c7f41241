//! The content of one file: the version that reads see, the durable version, and every version in between.
//!
//! Content is stored in pages of 4 KiB. A missing page reads as zeros, so a preallocated and zeroed segment uses no
//! memory. A page that was written since its last sync is *dirty*: it keeps its durable version and all later versions,
//! and a power failure picks one of them for each 512-byte sector. Pages are shared and never modified in place.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use super::power_failure::{CrashOutcomes, WriteOutcome};
use crate::rng::Rng;
use crate::sim::faults::DiskFault;

/// Page size in bytes, which is the alignment of direct I/O.
pub(super) const PAGE: u64 = 4096;
/// Sector size in bytes. A disk writes a sector atomically.
pub(super) const SECTOR: u64 = 512;
/// The mask that selects all sectors of a page.
pub(super) const WHOLE: u8 = u8::MAX;

const PAGE_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;
/// Zeros for comparisons. The array is large enough to compare in big steps and small enough for the L1 cache.
static ZEROS: [u8; 4 * PAGE_BYTES] = [0; 4 * PAGE_BYTES];
/// Maximum number of versions of a page between syncs. Each further write discards an intermediate version. Discarding
/// a version only means that no simulated crash can expose it.
const VERSIONS_MAX: usize = 8;

/// The bytes of a page or of part of a page.
type Bytes = Rc<[u8]>;
/// A page. `None` means all zeros.
type Page = Option<Bytes>;

/// The data of a write, split at page boundaries.
#[derive(Debug)]
pub(super) struct Payload {
    /// Page fragments as `(page number, range within the page, bytes)`.
    parts: Vec<(u64, Range<usize>, Bytes)>,
    /// Ranges of pages that are entirely zeros.
    zeros: Vec<Range<u64>>,
}

impl Payload {
    pub(super) fn new(position: u64, bytes: &[u8]) -> Self {
        let mut payload = Self { parts: Vec::new(), zeros: Vec::new() };
        let (mut at, mut rest) = (position, bytes);
        while !rest.is_empty() {
            let start = index(at % PAGE);
            let take = match (start, rest.len()) {
                (0, len) if len >= ZEROS.len() && rest[..ZEROS.len()] == ZEROS => ZEROS.len(),
                (start, len) => len.min(PAGE_BYTES - start),
            };
            let (piece, tail) = rest.split_at(take);
            let page = at / PAGE;
            if take.is_multiple_of(PAGE_BYTES) && *piece == ZEROS[..take] {
                let end = page + take as u64 / PAGE;
                match payload.zeros.last_mut() {
                    Some(last) if last.end == page => last.end = end,
                    _ => payload.zeros.push(page..end),
                }
            } else {
                payload.parts.push((page, start..start + take, piece.into()));
            }
            at += take as u64;
            rest = tail;
        }
        payload
    }

    /// Discards the data at and after file position `end`.
    pub(super) fn cut(&mut self, end: u64) {
        let (page, rest) = (end / PAGE, index(end % PAGE));
        for zeros in &mut self.zeros {
            if zeros.contains(&page) && rest > 0 {
                self.parts.push((page, 0..rest, ZEROS[..rest].into()));
            }
            zeros.end = zeros.end.min(page).max(zeros.start);
        }
        self.parts.retain_mut(|(number, range, bytes)| {
            let keep = if *number < page { range.end } else { rest.min(range.end) };
            if keep < range.end {
                range.end = keep.max(range.start);
                *bytes = bytes[..range.len()].into();
            }
            *number <= page && range.start < range.end
        });
    }

    /// Moves the data so that page `from` becomes page `to`.
    pub(super) fn shift(&mut self, from: u64, to: u64) {
        let moved = |page: u64| page - from + to;
        for (page, _, _) in &mut self.parts {
            *page = moved(*page);
        }
        for zeros in &mut self.zeros {
            *zeros = moved(zeros.start)..moved(zeros.end);
        }
    }
}

/// The durability of a write.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum WriteDurability {
    /// A later sync makes the write durable.
    Later,
    /// The page was removed by a truncation. A later sync makes the removal durable. Until then, the removal survives a
    /// power failure if the file's new length survives. Both changes are in the file system's journal and not in the
    /// page cache.
    Truncated,
    /// The write is durable immediately.
    Now,
    /// No sync can make the write durable, because the sync that covered it failed.
    Never,
}

/// The sequence number of a write among all changes of a disk, and its durability.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteStamp {
    pub(super) seq: u64,
    pub(super) persist: WriteDurability,
}

/// The content of a page after one write.
#[derive(Debug)]
struct Version {
    seq: u64,
    page: Page,
    /// Whether a sync that covered this version has failed.
    sync_failed: bool,
    /// Whether this version comes from a truncation. If so, it survives a power failure together with the file's new
    /// length.
    is_truncation: bool,
}

/// A page that was written since it was last synced.
#[derive(Debug)]
struct DirtyPage {
    durable: Page,
    /// The unsynced versions, oldest first. The list is never empty, and reads see the last version.
    versions: Vec<Version>,
}

/// One version of a file's length.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct Length {
    /// Sequence number of the change that set this length.
    pub(super) seq: u64,
    pub(super) bytes: u64,
}

/// The content of a file. Invariants: all bytes beyond `len` are zeros, and a page that is not dirty is durable.
#[derive(Debug, Default)]
pub(super) struct Content {
    pages: BTreeMap<u64, Bytes>,
    dirty: BTreeMap<u64, DirtyPage>,
    len: u64,
    durable_len: Length,
    /// The lengths set after the durable length. The last one equals `len`.
    lens: Vec<Length>,
    /// Number of syncs in flight. The page versions that these syncs will make durable must be kept.
    syncs: u32,
}

impl Content {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Reads up to `len` bytes at `position`, stopping at the end of the file.
    pub(super) fn read(&self, position: u64, len: usize) -> Vec<u8> {
        let end = self.len.min(position.saturating_add(len as u64));
        let mut bytes = vec![0; index(end.saturating_sub(position))];
        if bytes.is_empty() {
            return bytes;
        }
        for (number, page) in self.pages.range(position / PAGE..end.div_ceil(PAGE)) {
            let start = number * PAGE;
            let (from, to) = (start.max(position), (start + PAGE).min(end));
            bytes[index(from - position)..index(to - position)]
                .copy_from_slice(&page[index(from - start)..index(to - start)]);
        }
        bytes
    }

    /// Writes `payload`. For each page, `mask` selects the sectors to write. `mask` is not called when zeros are
    /// written over a page that is already zeros.
    pub(super) fn write(
        &mut self,
        payload: &Payload,
        stamp: WriteStamp,
        mask: &mut dyn FnMut(u64) -> u8,
    ) {
        for (number, range, bytes) in &payload.parts {
            let sectors = mask(*number);
            if sectors != 0 {
                let page = if sectors == WHOLE && range.len() == PAGE_BYTES {
                    Some(Rc::clone(bytes))
                } else {
                    overlay(self.pages.get(number), range, bytes, sectors)
                };
                self.put(*number, page, stamp);
            }
        }
        for zeros in &payload.zeros {
            let known = self.pages.range(zeros.clone()).map(|(number, _)| *number);
            let known = known.chain(self.dirty.range(zeros.clone()).map(|(number, _)| *number));
            for number in known.collect::<BTreeSet<_>>() {
                let sectors = mask(number);
                if sectors != 0 {
                    let old = self.pages.get(&number);
                    let page = overlay(old, &(0..PAGE_BYTES), &ZEROS[..PAGE_BYTES], sectors);
                    self.put(number, page, stamp);
                }
            }
        }
    }

    /// Extends the file to at least `end` bytes.
    pub(super) fn extend(&mut self, end: u64, stamp: WriteStamp) {
        if end > self.len {
            self.len = end;
            self.lens.push(Length { seq: stamp.seq, bytes: end });
        }
        if stamp.persist == WriteDurability::Now {
            if end > self.durable_len.bytes {
                self.durable_len = Length { seq: stamp.seq, bytes: end };
            }
            // Drop the pending lengths below `end`, because a power failure can no longer truncate the data that is now
            // durable.
            self.lens.retain(|len| len.bytes >= end);
            // Keep a pending length that equals the durable length but is newer. The file was truncated between those
            // two length changes, and that truncation becomes durable only together with the newer change.
            let durable = self.durable_len;
            if self.lens.iter().all(|len| len.bytes == durable.bytes && len.seq <= durable.seq) {
                self.lens.clear();
            }
        }
    }

    /// Truncates the file, or extends it with zeros.
    pub(super) fn set_len(&mut self, len: u64, seq: u64) {
        if len < self.len {
            // Also truncate dirty pages that currently read as zeros. The write that zeroed them may never become
            // durable, but the truncation must still zero them durably.
            let cut_before = self.dirty.range(len.div_ceil(PAGE)..).map(|(number, _)| *number);
            let cut_before = cut_before.filter(|number| !self.pages.contains_key(number));
            let cut_before = cut_before.map(|number| (number, None)).collect::<Vec<_>>();
            for (number, page) in self.pages_truncated_at(len).into_iter().chain(cut_before) {
                let persist = if page.is_none() {
                    WriteDurability::Truncated
                } else {
                    WriteDurability::Later
                };
                let stamp = WriteStamp { seq, persist };
                self.put(number, page, stamp);
            }
        }
        if len != self.len {
            self.len = len;
            self.lens.push(Length { seq, bytes: len });
        }
    }

    /// Returns the pages that have bytes at or after `len`, with those bytes zeroed.
    fn pages_truncated_at(&self, len: u64) -> Vec<(u64, Page)> {
        let keep = index(len % PAGE);
        let cut = |number: u64, page: &Bytes| {
            if number > len / PAGE || keep == 0 {
                return (number, None);
            }
            let zeros = &ZEROS[..PAGE_BYTES - keep];
            (number, overlay(Some(page), &(keep..PAGE_BYTES), zeros, WHOLE))
        };
        self.pages.range(len / PAGE..).map(|(number, page)| cut(*number, page)).collect()
    }

    /// Records the start of a sync. The current versions must be kept until the sync completes.
    pub(super) fn begin_sync(&mut self) {
        self.syncs += 1;
    }

    /// Makes all changes up to `seq` durable, except versions covered by a failed sync.
    pub(super) fn finish_sync(&mut self, seq: u64) {
        self.syncs -= 1;
        self.dirty.retain(|_, dirty| {
            let covered = dirty.versions.iter().rposition(|v| v.seq <= seq && !v.sync_failed);
            if let Some(newest) = covered {
                dirty.durable = dirty.versions.drain(..=newest).next_back().and_then(|v| v.page);
            }
            !dirty.versions.is_empty()
        });
        let covered = self.lens.partition_point(|len| len.seq <= seq);
        if let Some(len) = self.lens.drain(..covered).next_back() {
            self.durable_len = len;
        }
    }

    /// Marks all unsynced versions up to `seq` as covered by a failed sync, so that no later sync makes them durable.
    pub(super) fn fail_sync(&mut self, seq: u64) {
        self.syncs -= 1;
        for dirty in self.dirty.values_mut() {
            let covered = dirty.versions.iter_mut().filter(|version| version.seq <= seq);
            covered.for_each(|version| version.sync_failed = true);
        }
    }

    /// Flips one stored bit. The bit changes in every copy of the page's current version.
    pub(super) fn flip(&mut self, position: u64, bit: u8) {
        self.damage(position..position + 1, |bytes| bytes[0] ^= 1 << (bit % 8));
    }

    /// Changes every stored byte in `range`, which must be within one page.
    pub(super) fn garble(&mut self, range: Range<u64>, rng: &mut Rng) {
        self.damage(range, |bytes| {
            for byte in bytes {
                *byte ^= rng.next_u64().to_le_bytes()[0] | 1;
            }
        });
    }

    /// Copies the pages `from` over the pages starting at `to`, up to the end of the file.
    pub(super) fn misplace(&mut self, from: Range<u64>, to: u64) {
        let found = from.map_while(|number| self.pages.get(&number).cloned()).collect::<Vec<_>>();
        for (number, bytes) in (to..self.len / PAGE).zip(found) {
            let range = number * PAGE..(number + 1) * PAGE;
            self.damage(range, |page| page.copy_from_slice(&bytes));
        }
    }

    /// Modifies a range within one stored page, in every copy of the page's current version.
    fn damage(&mut self, range: Range<u64>, change: impl FnOnce(&mut [u8])) {
        let number = range.start / PAGE;
        let start = index(range.start % PAGE);
        let old = self.pages.get(&number).cloned();
        let mut bytes = old.as_deref().unwrap_or(&ZEROS[..PAGE_BYTES]).to_vec();
        change(&mut bytes[start..start + index(range.end - range.start)]);
        let new = page_of(bytes);
        if let Some(dirty) = self.dirty.get_mut(&number) {
            let versions = dirty.versions.iter_mut().map(|version| &mut version.page);
            for page in versions.filter(|page| same(page, &old)) {
                page.clone_from(&new);
            }
        }
        self.set(number, new);
    }

    /// Returns the number of pages that contain data.
    pub(super) fn written(&self) -> usize {
        self.pages.len()
    }

    /// Returns the number of unsynced page versions.
    #[cfg(test)]
    pub(super) fn versions(&self) -> usize {
        self.dirty.values().map(|dirty| dirty.versions.len()).sum()
    }

    /// Returns the numbers of the pages in `pages` that contain data, in ascending order.
    pub(super) fn written_in(&self, pages: Range<u64>) -> impl Iterator<Item = u64> {
        self.pages.range(pages).map(|(number, _)| *number)
    }

    /// Returns whether a power failure would leave the file unchanged.
    pub(super) fn is_durable(&self) -> bool {
        self.dirty.is_empty() && self.lens.is_empty()
    }

    /// Adds the sequence numbers of all unsynced changes to `order`.
    pub(super) fn unsynced(&self, order: &mut BTreeSet<u64>) {
        let versions = self.dirty.values().flat_map(|dirty| &dirty.versions);
        order.extend(versions.filter(|version| !version.sync_failed).map(|version| version.seq));
        order.extend(self.lens.iter().map(|len| len.seq));
    }

    /// Discards the syncs that were in flight at a crash.
    pub(super) fn forget_syncs(&mut self) {
        self.syncs = 0;
    }

    /// Simulates a power failure: each sector and the length get their durable version or a later one. Returns the
    /// resulting faults.
    pub(super) fn lose_power(&mut self, fates: &mut CrashOutcomes) -> Vec<DiskFault> {
        fates.next_file();
        let newest = self.len;
        self.durable_len = fates.length(self.durable_len, &self.lens);
        self.lens.clear();
        self.len = self.durable_len.bytes;
        let mut tally = CrashTally::default();
        for (number, dirty) in std::mem::take(&mut self.dirty) {
            let page = dirty.settle(self.durable_len, fates, &mut tally);
            self.set(number, page);
        }
        for (number, page) in self.pages_truncated_at(self.len) {
            self.set(number, page);
        }
        let length = (self.len != newest).then_some(DiskFault::LengthLost);
        tally.losses().into_iter().chain(length).collect()
    }

    /// Sets the version of a page that reads see, and returns the previous one.
    fn set(&mut self, number: u64, page: Page) -> Page {
        match page {
            Some(bytes) => self.pages.insert(number, bytes),
            None => self.pages.remove(&number),
        }
    }

    /// Stores the version of a page that a write produced, and records its durability.
    fn put(&mut self, number: u64, page: Page, stamp: WriteStamp) {
        let old = self.set(number, page.clone());
        if stamp.persist == WriteDurability::Now {
            self.dirty.remove(&number);
            return;
        }
        if page.is_none() && old.is_none() && !self.dirty.contains_key(&number) {
            return;
        }
        let dirty = self
            .dirty
            .entry(number)
            .or_insert_with(|| DirtyPage { durable: old, versions: Vec::with_capacity(1) });
        if dirty.versions.len() >= VERSIONS_MAX && self.syncs == 0 {
            dirty.discard_one_version(stamp.seq);
        }
        let sync_failed = stamp.persist == WriteDurability::Never;
        let is_truncation = stamp.persist == WriteDurability::Truncated;
        dirty.versions.push(Version { seq: stamp.seq, page, sync_failed, is_truncation });
    }
}

impl DirtyPage {
    /// Discards one intermediate version, choosing one whose successor is not covered by a failed sync. This is safe
    /// because a later sync would persist the successor and never the discarded version.
    fn discard_one_version(&mut self, salt: u64) {
        let last = self.versions.len() - 1;
        let first = index(salt % last as u64);
        let droppable =
            |at: &usize| !self.versions[at + 1].sync_failed && !self.versions[*at].is_truncation;
        if let Some(at) = (first..last).chain(0..first).find(droppable) {
            self.versions.remove(at);
        }
    }

    /// Returns the page's content after a power failure that leaves the file with length `len`.
    fn settle(self, len: Length, fates: &mut CrashOutcomes, tally: &mut CrashTally) -> Page {
        let mut fate = |version: &Version| match version.is_truncation {
            true if version.seq <= len.seq => WriteOutcome::Kept,
            true => WriteOutcome::Lost,
            false => fates.of(version.seq, version.sync_failed),
        };
        let drawn: Vec<WriteOutcome> = self.versions.iter().map(&mut fate).collect();
        let mut chosen = [None; PAGE_BYTES / SECTOR_BYTES];
        for (sector, choice) in chosen.iter_mut().enumerate() {
            *choice = drawn.iter().rposition(|fate| fates.keeps_sector(*fate));
            self.count(sector, *choice, tally);
        }
        let page = |choice: Option<usize>| match choice {
            Some(at) => &self.versions[at].page,
            None => &self.durable,
        };
        if chosen.iter().all(|choice| *choice == chosen[0]) {
            return page(chosen[0]).clone();
        }
        let mut bytes = Vec::with_capacity(PAGE_BYTES);
        for (sector, choice) in chosen.iter().enumerate() {
            bytes.extend_from_slice(sector_of(page(*choice), sector));
        }
        page_of(bytes)
    }

    /// Adds to `tally` the write whose version of `sector` survived, and the lost writes that would have changed the
    /// sector.
    fn count(&self, sector: usize, choice: Option<usize>, tally: &mut CrashTally) {
        let (kept, lost_from) = match choice {
            Some(at) => (&self.versions[at].page, at + 1),
            None => (&self.durable, 0),
        };
        if let Some(at) = choice {
            tally.kept.insert(self.versions[at].seq);
        }
        for version in &self.versions[lost_from..] {
            if sector_of(&version.page, sector) != sector_of(kept, sector) {
                tally.lost.insert(version.seq);
            }
        }
    }
}

/// The writes that a power failure kept and lost. A torn write is in both sets.
#[derive(Debug, Default)]
struct CrashTally {
    kept: BTreeSet<u64>,
    lost: BTreeSet<u64>,
}

impl CrashTally {
    fn losses(&self) -> Vec<DiskFault> {
        let Some(oldest_lost) = self.lost.first() else { return Vec::new() };
        [
            (DiskFault::Torn, self.kept.intersection(&self.lost).next().is_some()),
            (DiskFault::Reordered, self.kept.last() > Some(oldest_lost)),
            (DiskFault::Forgotten, self.kept.is_empty()),
        ]
        .into_iter()
        .filter_map(|(fault, struck)| struck.then_some(fault))
        .collect()
    }
}

/// Returns a copy of `old` in which the selected `sectors` of `range` are replaced by `bytes`.
fn overlay(old: Option<&Bytes>, range: &Range<usize>, bytes: &[u8], sectors: u8) -> Page {
    let mut page = old.map_or(&ZEROS[..PAGE_BYTES], |page| page).to_vec();
    if sectors == WHOLE {
        page[range.clone()].copy_from_slice(bytes);
    } else {
        for sector in (0..PAGE_BYTES / SECTOR_BYTES).filter(|sector| sectors >> sector & 1 == 1) {
            let start = (sector * SECTOR_BYTES).max(range.start);
            let end = ((sector + 1) * SECTOR_BYTES).min(range.end);
            if start < end {
                page[start..end].copy_from_slice(&bytes[start - range.start..end - range.start]);
            }
        }
    }
    page_of(page)
}

fn page_of(bytes: Vec<u8>) -> Page {
    if bytes == ZEROS[..PAGE_BYTES] { None } else { Some(bytes.into()) }
}

fn sector_of(page: &Page, sector: usize) -> &[u8] {
    let start = sector * SECTOR_BYTES;
    &page.as_deref().unwrap_or(&ZEROS[..PAGE_BYTES])[start..start + SECTOR_BYTES]
}

/// Returns whether two pages are the same version.
fn same(one: &Page, other: &Page) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => Rc::ptr_eq(one, other),
        (None, None) => true,
        _ => false,
    }
}

/// Converts a file length or position to an index.
pub(super) fn index(number: u64) -> usize {
    usize::try_from(number).expect("this crate requires a 64-bit platform")
}
