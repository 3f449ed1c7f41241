//! The auditor for one partition. It reads every batch, recomputes every root, and reports where the server's claims
//! are false.
//!
//! The auditor stores one entry per batch and the last checkpoint that it accepted. Each round fetches the newest
//! checkpoint, reads the batches up to it, and compares the computed root with the signed root. Equal roots prove that
//! the new checkpoint extends the last one, without a consistency proof from the server. If the roots differ, the
//! auditor uses the leaves that the server reports to locate the difference.
//!
//! All requests to the server go through the [`Source`] trait, so tests can simulate a dishonest server.

use std::ops::Range;

use super::audit::{Change, Entry, difference};
use super::{Distrust, Equivocation, SignedCheckpoint, Stated, Trust};
use crate::batch::{Decoder, Item, Items};
use crate::ids::Offset;
use crate::merkle::{ConsistencyProof, Frontier, Node, Root};

mod alarm;

pub use alarm::{Alarm, Kind};

/// After a difference is found, at most this many following batches are compared to classify the difference.
const COMPARED_MAX: usize = 64;

/// The maximum number of alarms in one pass, so that a log that differs everywhere does not raise an alarm for every
/// batch.
const ALARMS_MAX: usize = 100;

/// The result of a read from the server.
#[derive(Clone, Debug)]
pub enum Read {
    /// Batches and commit marks as stored, with at least one batch. The first batch contains the requested offset.
    Batches(Vec<u8>),
    /// The partition ends at the requested offset.
    End,
    /// The partition starts after the requested offset.
    Removed {
        /// The first offset of the partition.
        low: Offset,
    },
    /// The server reports that it cannot read the records at the requested offset.
    Damaged {
        /// The offset after the last unreadable record.
        next: Offset,
    },
}

/// The requests that an auditor sends to a server about one partition.
pub trait Source {
    /// The error for a failed request.
    type Error;

    /// Returns the newest signed checkpoint, if there is one.
    ///
    /// # Errors
    /// Fails if the request to the server fails.
    fn checkpoint(&mut self) -> Result<Option<SignedCheckpoint>, Self::Error>;
    /// Reads batches starting at the offset `from`.
    ///
    /// # Errors
    /// Fails if the request to the server fails.
    fn read(&mut self, from: Offset) -> Result<Read, Self::Error>;
    /// Returns the leaves in `range` as the server reports them. The result is shorter if the server has fewer leaves.
    ///
    /// # Errors
    /// Fails if the request to the server fails.
    fn leaves(&mut self, range: Range<u64>) -> Result<Vec<Node>, Self::Error>;
    /// Returns the server's proof that the tree of size `second` extends the tree of size `first`, if the server
    /// provides one.
    ///
    /// # Errors
    /// Fails if the request to the server fails.
    fn consistency(
        &mut self,
        first: u64,
        second: u64,
    ) -> Result<Option<ConsistencyProof>, Self::Error>;
}

/// The amount of data that the auditor has read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// The number of batches read.
    pub batches: u64,
    /// The number of records in the batches read.
    pub records: u64,
    /// The total size in bytes.
    pub bytes: u64,
}

/// A batch that was read: its offsets, and either its entry or the reason that it is invalid.
type AuditedBatch = (Range<Offset>, Result<Entry, String>);

/// The auditor for one partition. Invariant: the frontier matches the entries. At the end of each round, the entries
/// beyond the last accepted checkpoint are discarded.
pub struct Auditor {
    trust: Trust,
    frontier: Frontier,
    entries: Vec<Entry>,
    decoder: Decoder,
    /// The alarms, in the order in which they were raised.
    pub alarms: Vec<Alarm>,
    /// The amount of data read so far.
    pub coverage: Coverage,
}

impl Auditor {
    /// Creates an auditor that resumes from stored entries. `entries` is empty for a new auditor.
    #[must_use]
    pub fn new(trust: Trust, entries: Vec<Entry>) -> Self {
        let mut frontier = Frontier::new();
        for entry in &entries {
            frontier.append(entry.leaf, &mut Vec::new());
        }
        Self {
            trust,
            frontier,
            entries,
            decoder: Decoder::new(),
            alarms: Vec::new(),
            coverage: Coverage::default(),
        }
    }

    /// Returns whether the stored entries produce the root of the last accepted checkpoint.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.trust.last().is_none_or(|last| last.checkpoint().tree() == self.frontier.root())
    }

    /// Returns the last accepted checkpoint.
    #[must_use]
    pub fn last(&self) -> Option<&SignedCheckpoint> {
        self.trust.last().and_then(Stated::signed)
    }

    /// Returns the stored entries, one per batch of the last accepted checkpoint.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Reads the batches up to the newest checkpoint, and compares their root with the signed root.
    ///
    /// # Errors
    /// Fails if a request to the server fails. A problem in the log raises an alarm and is not an error.
    pub fn round<S: Source>(&mut self, source: &mut S) -> Result<(), S::Error> {
        let Some(new) = source.checkpoint()? else {
            if let Some(last) = self.trust.last() {
                let gone = Offset::ZERO..last.checkpoint().end_offset;
                let what =
                    "these records had a signed checkpoint, but the server no longer has one";
                self.alarms.push(Alarm::new(Kind::RolledBack, gone, what));
            }
            return Ok(());
        };
        if let Err(distrust) = self.trust.need(new) {
            self.raise_checkpoint_alarm(source, &new, distrust);
            return Ok(());
        }
        let start = (self.entries.len(), self.frontier.clone());
        let read = self.read_to(source, &new);
        let believed = matches!(read, Ok(true)) && self.accept_if_root_matches(source, &new);
        if !believed {
            self.entries.truncate(start.0);
            self.frontier = start.1;
        }
        read.map(drop)
    }

    /// Accepts a checkpoint if the batches that were read produce its root. Otherwise raises an alarm that locates the
    /// difference.
    fn accept_if_root_matches<S: Source>(
        &mut self,
        source: &mut S,
        new: &SignedCheckpoint,
    ) -> bool {
        let root = self.frontier.root();
        if self.trust.advance_by_reading(*new, &root).is_ok() {
            return true;
        }
        let alarm = self.locate(source, new);
        self.alarms.push(alarm);
        false
    }

    /// Raises the alarm for a checkpoint that cannot be accepted, regardless of the batches.
    fn raise_checkpoint_alarm<S: Source>(
        &mut self,
        source: &mut S,
        new: &SignedCheckpoint,
        distrust: Distrust,
    ) {
        let what = distrust.to_string();
        let alarm = match distrust {
            Distrust::Rollback { known, found, evidence } => {
                let alarm = Alarm::new(Kind::RolledBack, found..known, what);
                with_evidence(alarm, evidence)
            }
            Distrust::Fork { evidence, .. } => {
                let mut alarm = with_evidence(self.locate(source, new), evidence);
                alarm.kind = Kind::Forked;
                alarm
            }
            _ => Alarm::new(Kind::BadSignature, Offset::ZERO..new.checkpoint().end_offset, what),
        };
        self.alarms.push(alarm);
    }

    /// Reads batches until the tree has the checkpoint's size. Raises an alarm and returns `false` if that is not
    /// possible.
    fn read_to<S: Source>(
        &mut self,
        source: &mut S,
        new: &SignedCheckpoint,
    ) -> Result<bool, S::Error> {
        let (size, end) = (new.checkpoint().tree_size, new.checkpoint().end_offset);
        // The low watermark can be in the middle of a batch, so track it separately from the end of the tree.
        let mut low = Offset::ZERO;
        while self.frontier.size() < size {
            let from = Offset::new(self.frontier.records());
            let before = (self.frontier.size(), low);
            let alarm = match source.read(from.max(low))? {
                Read::Batches(bytes) => self.append_payload(&bytes, from, size),
                Read::Removed { low: now } => {
                    low = low.max(now);
                    self.append_removed_leaves(source, low, new)?
                }
                Read::Damaged { next } => {
                    let what = "the server reports that it cannot read these records";
                    Some(Alarm::new(Kind::Changed(Change::Dropped), from..next.max(from), what))
                }
                Read::End => None,
            };
            let stuck = (self.frontier.size(), low) == before;
            let missing = || {
                let what = format!(
                    "the log ends at offset {from}, but a signed checkpoint covers the offsets below {end}"
                );
                Alarm::new(Kind::Changed(Change::Dropped), from..end.max(from), what)
            };
            if let Some(alarm) = alarm.or_else(|| stuck.then(missing)) {
                self.alarms.push(alarm);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Appends the batches of a payload until the tree has `size` leaves. Returns an alarm for the first batch that is
    /// invalid or out of sequence.
    fn append_payload(&mut self, bytes: &[u8], from: Offset, size: u64) -> Option<Alarm> {
        let mut expected = from;
        for (offsets, entry) in self.verify_payload(bytes, from) {
            if self.frontier.size() == size {
                break;
            }
            match check_next_batch(expected, &offsets, &entry) {
                Ok(entry) => self.append(entry),
                Err(alarm) => return Some(alarm),
            }
            expected = offsets.end;
        }
        None
    }

    fn append(&mut self, entry: Entry) {
        self.frontier.append(entry.leaf, &mut Vec::new());
        self.entries.push(entry);
    }

    /// Appends the leaves that the server reports for records that were deleted before they could be audited. The root
    /// comparison later verifies these leaves.
    fn append_removed_leaves<S: Source>(
        &mut self,
        source: &mut S,
        low: Offset,
        new: &SignedCheckpoint,
    ) -> Result<Option<Alarm>, S::Error> {
        let (size, end) = (new.checkpoint().tree_size, new.checkpoint().end_offset);
        let from = Offset::new(self.frontier.records());
        let gone = |what: &str| {
            Ok(Some(Alarm::new(
                Kind::Changed(Change::Dropped),
                from..low.clamp(from, end.max(from)),
                what,
            )))
        };
        while self.frontier.size() < size {
            let first = self.frontier.size();
            let leaves = source.leaves(first..size.min(first + 1024))?;
            if leaves.is_empty() {
                return gone("the records and their Merkle leaves are missing");
            }
            for leaf in leaves {
                let next = Offset::new(self.frontier.records().saturating_add(leaf.records));
                if leaf.records == 0 || next > end {
                    return gone("the records are missing, and their Merkle leaves are invalid");
                }
                if next > low || self.frontier.size() == size {
                    return Ok(None);
                }
                self.append(Entry { leaf, digest: None });
            }
        }
        Ok(None)
    }

    /// Parses and verifies the batches of a payload that end after `from`.
    fn verify_payload(&mut self, bytes: &[u8], from: Offset) -> Vec<AuditedBatch> {
        let mut seen = Vec::new();
        for item in Items::new(bytes) {
            let batch = match item {
                Ok(Item::Batch(batch)) => batch,
                Ok(Item::Mark(_)) => continue,
                Err(error) => {
                    let at = seen.last().map_or(from, |(offsets, _): &AuditedBatch| offsets.end);
                    seen.push((at..at, Err(error.to_string())));
                    break;
                }
            };
            let offsets = batch.header().owner.base_offset..batch.header().next_offset();
            if offsets.end <= from {
                continue;
            }
            let entry = batch.verify().and_then(|batch| Entry::of(&batch, &mut self.decoder));
            self.coverage.batches += 1;
            self.coverage.records += offsets.end.since(offsets.start);
            self.coverage.bytes += batch.bytes().len() as u64;
            seen.push((offsets, entry.map_err(|error| error.to_string())));
        }
        seen
    }

    /// Fetches the server's leaves for the batches that the auditor has entries for. An incomplete result is accepted.
    /// The roots are already known to differ, so a server cannot suppress the alarm by withholding leaves.
    fn fetch_server_leaves<S: Source>(&self, source: &mut S) -> Vec<Node> {
        let size = self.entries.len() as u64;
        let mut leaves = Vec::new();
        while (leaves.len() as u64) < size {
            let first = leaves.len() as u64;
            match source.leaves(first..size.min(first + 1024)) {
                Ok(page) if !page.is_empty() => leaves.extend(page),
                _ => break,
            }
        }
        leaves
    }

    /// Returns an alarm for the point where the checkpoint's tree diverges from the batches that were read. The
    /// location is only as precise as the leaves that the server provides.
    fn locate<S: Source>(&self, source: &mut S, new: &SignedCheckpoint) -> Alarm {
        let leaves = self.fetch_server_leaves(source);
        let audited = self.trust.last().map_or(0, |last| last.checkpoint().tree_size);
        let audited_end =
            self.trust.last().map_or(Offset::ZERO, |last| last.checkpoint().end_offset);
        let pairs = self.entries.iter().zip(&leaves);
        let same = pairs.take_while(|(entry, leaf)| entry.leaf == **leaf).count();
        let start: u64 = self.entries[..same].iter().map(|entry| entry.leaf.records).sum();
        let Some(entry) = self.entries.get(same).filter(|_| same < leaves.len()) else {
            let what = if leaves.is_empty() {
                "the records that were read do not produce the signed root, and the server does \
                 not provide its Merkle tree"
            } else {
                "the signed root is not the root of the Merkle tree that the server provides"
            };
            return Alarm::new(Kind::Forked, audited_end..new.checkpoint().end_offset, what);
        };
        let offsets = Offset::new(start)..Offset::new(start.saturating_add(entry.leaf.records));
        if (same as u64) < audited {
            let what = "the server's Merkle tree is not the tree that was audited: this batch is the first that differs";
            let alarm = Alarm::new(Kind::Forked, offsets, what);
            return self.with_fork_evidence(source, alarm, new, &leaves);
        }
        let claimed: Vec<Entry> = leaves[same..]
            .iter()
            .take(COMPARED_MAX)
            .map(|leaf| Entry { leaf: *leaf, digest: None })
            .collect();
        let change = difference(offsets.start, &claimed, &self.entries[same..]);
        let (change, offsets) = change.unwrap_or((Change::Altered, offsets));
        let what = "the records that were read differ from the records that were signed";
        Alarm::new(Kind::Changed(change), offsets, what)
    }

    /// Adds evidence that the new tree does not extend the tree that was signed earlier.
    fn with_fork_evidence<S: Source>(
        &self,
        source: &mut S,
        alarm: Alarm,
        new: &SignedCheckpoint,
        leaves: &[Node],
    ) -> Alarm {
        let Some(last) = self.last() else { return alarm };
        let (first, second) = (last.checkpoint().tree_size, new.checkpoint().tree_size);
        if first == second {
            return alarm.with_evidence(Equivocation::pair(*last, *new));
        }
        let Ok(Some(proof)) = source.consistency(first, second) else { return alarm };
        let mut past = Frontier::new();
        for leaf in leaves.iter().take(usize::try_from(first).unwrap_or(usize::MAX)) {
            past.append(*leaf, &mut Vec::new());
        }
        let Root { node, .. } = past.root();
        alarm.with_evidence(Equivocation::with_past(*last, *new, (node, proof)))
    }

    /// Reads the audited records again, starting at the first retained record, and compares them with the stored
    /// entries.
    ///
    /// # Errors
    /// Returns the errors of [`Auditor::round`].
    pub fn reread<S: Source>(&mut self, source: &mut S) -> Result<(), S::Error> {
        let Some(end) = self.trust.last().map(|last| last.checkpoint().end_offset) else {
            return Ok(());
        };
        let (mut index, mut at) = (0, Offset::ZERO);
        while at < end && self.alarms.len() < ALARMS_MAX {
            let start = at;
            match source.read(at)? {
                Read::Batches(bytes) => {
                    let seen = self.verify_payload(&bytes, at);
                    if let Some(offsets) = self.compare(source, &mut index, &mut at, seen)? {
                        at = offsets.end;
                        index = self.index_at(at);
                    }
                }
                Read::Removed { low } => {
                    index = self.index_at(low);
                    at = low.max(at);
                }
                Read::Damaged { next } => {
                    let next = next.max(at);
                    let what = "the server reports that it cannot read these records";
                    self.alarms.push(Alarm::new(Kind::Changed(Change::Dropped), at..next, what));
                    (at, index) = (next, self.index_at(next));
                }
                Read::End => {}
            }
            if at == start {
                let what = "the records were audited earlier and are now missing";
                self.alarms.push(Alarm::new(Kind::Changed(Change::Dropped), at..end, what));
                break;
            }
        }
        Ok(())
    }

    /// Returns the index of the first batch that ends after `offset`.
    fn index_at(&self, offset: Offset) -> usize {
        let mut records = 0_u64;
        let ends_before = |entry: &&Entry| {
            records += entry.leaf.records;
            records <= offset.get()
        };
        self.entries.iter().take_while(ends_before).count()
    }

    /// Compares the batches that were read with the stored entries, up to the last entry. Returns the offsets of the
    /// first difference.
    fn compare<S: Source>(
        &mut self,
        source: &mut S,
        index: &mut usize,
        at: &mut Offset,
        mut seen: Vec<AuditedBatch>,
    ) -> Result<Option<Range<Offset>>, S::Error> {
        let mut same = 0;
        for (offsets, entry) in &seen {
            let Some(remembered) = self.entries.get(*index) else { return Ok(None) };
            // The first batch may start before the first retained record.
            let is_here = offsets.start <= *at && offsets.end > *at;
            if !is_here || entry.as_ref().map(|entry| entry.leaf) != Ok(remembered.leaf) {
                break;
            }
            (*index, *at, same) = (*index + 1, offsets.end, same + 1);
        }
        if same == seen.len() {
            return Ok(None);
        }
        let mut rest = seen.split_off(same);
        let expected = *at;
        if let Err(alarm) = check_next_batch(expected, &rest[0].0, &rest[0].1) {
            let offsets = alarm.offsets.clone();
            self.alarms.push(alarm);
            return Ok(Some(offsets));
        }
        // Read more batches to determine whether the records were only reordered.
        while rest.len() < COMPARED_MAX {
            let next = rest.last().map_or(expected, |(offsets, _)| offsets.end);
            let Read::Batches(bytes) = source.read(next)? else { break };
            let more = self.verify_payload(&bytes, next);
            if more.is_empty() {
                break;
            }
            rest.extend(more);
        }
        let found: Vec<Entry> = rest.into_iter().map_while(|(_, entry)| entry.ok()).collect();
        let remembered = &self.entries[*index..self.entries.len().min(*index + COMPARED_MAX)];
        let Some((change, offsets)) = difference(expected, remembered, &found) else {
            return Ok(None);
        };
        let what = "the records have changed since they were audited";
        self.alarms.push(Alarm::new(Kind::Changed(change), offsets.clone(), what));
        Ok(Some(offsets))
    }
}

/// Adds the evidence, if there is any.
fn with_evidence(alarm: Alarm, evidence: Option<Box<Equivocation>>) -> Alarm {
    match evidence {
        Some(evidence) => alarm.with_evidence(*evidence),
        None => alarm,
    }
}

/// Returns the entry of a batch that should start at `expected`, or an alarm if the batch is invalid or starts
/// elsewhere.
fn check_next_batch(
    expected: Offset,
    offsets: &Range<Offset>,
    entry: &Result<Entry, String>,
) -> Result<Entry, Alarm> {
    if offsets.start > expected {
        let what = format!("the next batch begins at offset {}", offsets.start);
        return Err(Alarm::new(Kind::Changed(Change::Dropped), expected..offsets.start, what));
    }
    let here = expected..offsets.end.max(expected);
    match entry {
        Err(problem) => Err(Alarm::new(Kind::Changed(Change::Altered), here, problem.clone())),
        Ok(_) if offsets.start < expected => {
            let what = format!(
                "the batch at this position has the base offset {} in its header",
                offsets.start
            );
            Err(Alarm::new(Kind::Changed(Change::Altered), here, what))
        }
        Ok(entry) => Ok(*entry),
    }
}

#[cfg(test)]
mod tests;
