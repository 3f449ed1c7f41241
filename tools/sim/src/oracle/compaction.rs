//! Checks that compaction removes only records that a newer record with the same key has replaced.
//!
//! A compacted log guarantees the following:
//!
//! - **A record is removed only for a reason.** A removed record must have a key and be older than the compaction lag.
//!   In addition, either a newer record with the same key must exist, or the removed record must be a tombstone that is
//!   past the tombstone retention. A record without a key is never removed.
//! - **The newest value of each key is readable.** If a full read lacks a value, the read must contain a newer record
//!   with the same key. That newer record may be missing only if it is an expired tombstone.
//! - **Deleted keys stay deleted.** Once a response has shown that a record was removed, no later read returns an older
//!   value of its key, unless a newer record with that key may still exist. A tombstone must therefore be removed
//!   together with all older values of its key, or after them. A crash between those removals must not restore any of
//!   the values.
//!
//! `offsets` checks that offsets and their records never change. `duplicates` checks that a retry is still deduplicated
//! after compaction has removed the first copy.
//!
//! A record is *known to exist* if it was reported before the read began and no recovery since then can have truncated
//! it. Such a record counts as removed if a read skips its offset. The first and third checks are exact, except that
//! they accept a record with an unknown outcome as the newer record. The second check applies only to full reads that
//! were shorter than the minimum age at which a segment is closed. Records appended during such a read cannot have been
//! compacted yet. A record's age is measured from when it was first sent, with a 1% margin for fast clocks. Ages are
//! not checked after the wall clock has jumped.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::evidence::{Evidence, LifecycleBounds, Partition, StoredFact, Window, covers, merged};
use super::{Violation, violation};
use crate::history::{FinalRead, Key, Kind, LogPartition, Read, SeenRecord, Storage};

/// The minimum age in nanoseconds at which a segment is closed: `SEGMENT_AGE_MS_MIN` in `wire`.
const SEGMENT_AGE_NS_MIN: u64 = 100 * MS;
/// Nanoseconds in a millisecond.
const MS: u64 = 1_000_000;

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for ((life, place), partition) in &evidence.partitions {
        let log = (*life, place.log);
        let bounds = evidence.logs.lifecycle_bounds(log, evidence.span_of(*life));
        let is_compacted = bounds.is_some_and(|bounds| bounds.is_compacted);
        if is_compacted && partition.storage == Some(Storage::Durable) {
            CompactionChecker::new(evidence, partition).find_violations(&mut violations);
        }
    }
    violations
}

/// Returns whether a log may have been compacted before the response that ends `window`. Considers every disk lifetime
/// in the window, because a response that arrives after the server lost its data may describe the previous disk.
pub(super) fn is_possible(evidence: &Evidence<'_>, place: LogPartition, window: Window) -> bool {
    evidence.lives_of(window).into_iter().any(|life| {
        let window = Window { since: evidence.span_of(life).since, until: window.until };
        let bounds = evidence.logs.lifecycle_bounds((life, place.log), window);
        bounds.is_none_or(|bounds| bounds.is_compacted)
    })
}

/// A keyed record that was sent to a partition.
#[derive(Debug)]
struct Candidate {
    append: usize,
    /// The event at which the record was first sent.
    sent: usize,
    /// The highest offset at which the record was reported, or `None` if it never was.
    offset: Option<u64>,
    is_tombstone: bool,
}

/// The result of a read or a final read over a range of offsets.
#[derive(Clone, Copy, Debug)]
struct ObservedRead<'h> {
    window: Window,
    from: u64,
    next: u64,
    records: &'h [SeenRecord],
    damaged: &'h [Range<u64>],
    is_whole: bool,
}

/// A record that was known to exist but is missing from a read.
#[derive(Clone, Copy, Debug)]
struct MissingRecord {
    fact: StoredFact,
    offset: u64,
    key: Option<Key>,
}

struct CompactionChecker<'a, 'h> {
    evidence: &'a Evidence<'h>,
    partition: &'a Partition,
    /// The records of each key: first those with an unknown offset, then the rest by descending offset.
    keys: BTreeMap<u16, Vec<Candidate>>,
    /// The facts about appends, by base offset and durability level.
    known: BTreeMap<u64, [Option<StoredFact>; 3]>,
    /// The removed records, keyed by offset and append. The value is the event that revealed the removal. An offset
    /// alone does not identify a record, because the offset of a record that is lost in a restart is reused.
    removed: BTreeMap<(u64, usize), usize>,
    /// The offset ranges that were reported as corrupt.
    reported: Vec<Range<u64>>,
}

impl<'a, 'h> CompactionChecker<'a, 'h> {
    fn new(evidence: &'a Evidence<'h>, partition: &'a Partition) -> Self {
        let mut places: BTreeMap<usize, u64> = BTreeMap::new();
        for fact in &partition.facts {
            let place = places.entry(fact.append).or_default();
            *place = fact.base.max(*place);
        }
        let mut keys: BTreeMap<u16, Vec<Candidate>> = BTreeMap::new();
        let appends = evidence.appends.iter().enumerate();
        for (at, append) in appends.filter(|(_, append)| append.place == partition.place) {
            for (index, key) in (0..).zip(append.keys).filter(|_| !append.sent.is_empty()) {
                let Some(Key { number, is_tombstone }) = *key else { continue };
                let offset = places.get(&at).map(|base| base + index);
                let sent = append.first_sent();
                let candidate = Candidate { append: at, sent, offset, is_tombstone };
                keys.entry(number).or_default().push(candidate);
            }
        }
        for candidates in keys.values_mut() {
            candidates.sort_by_key(|candidate| u64::MAX - candidate.offset.unwrap_or(u64::MAX));
        }
        let reported = merged(partition.reports.iter().map(|(_, range)| range.clone()));
        let (known, removed) = (BTreeMap::new(), BTreeMap::new());
        Self { evidence, partition, keys, known, removed, reported }
    }

    fn find_violations(mut self, violations: &mut Vec<Violation>) {
        let mut readings: Vec<_> = self.readings().collect();
        readings.sort_by_key(|reading| reading.window.since);
        let mut facts = self.partition.facts.iter().peekable();
        let mut lawful: BTreeSet<u64> = BTreeSet::new();
        for reading in &readings {
            while let Some(fact) = facts.next_if(|fact| fact.event() < reading.window.since) {
                self.learn(fact);
            }
            for missing in self.missing(reading) {
                let (offset, until) = (missing.offset, reading.window.until);
                let record = (offset, missing.fact.append);
                self.removed.entry(record).and_modify(|at| *at = until.min(*at)).or_insert(until);
                // A removal that was valid once stays valid, because the reasons for removal only accumulate.
                if !reading.is_whole && lawful.contains(&offset) {
                    continue;
                }
                match self.invalid_removal_reason(&missing, reading) {
                    None => drop(lawful.insert(offset)),
                    Some(wrong) => {
                        violations.push(self.removal_violation(&missing, reading, &wrong));
                    }
                }
            }
            self.resurrected(reading, violations);
        }
    }

    fn readings(&self) -> impl Iterator<Item = ObservedRead<'h>> + use<'h> {
        let (place, span) = (self.partition.place, self.evidence.span_of(self.partition.lifetime));
        self.evidence.of_life(self.partition.lifetime).filter_map(move |(event, entry)| {
            let reading = match &entry.kind {
                Kind::Read(Read { begun, place: of, from, records, next, .. }) if *of == place => {
                    let window = Window { since: begun.0, until: event };
                    let (from, next, damaged) = (*from, *next, &[][..]);
                    ObservedRead { window, from, next, records, damaged, is_whole: false }
                }
                Kind::FinalRead(FinalRead { begun, place: of, low, high, records, damaged })
                    if *of == place =>
                {
                    let window = Window { since: begun.0, until: event };
                    let (from, next) = (*low, *high);
                    ObservedRead { window, from, next, records, damaged, is_whole: true }
                }
                _ => return None,
            };
            (reading.window.since >= span.since).then_some(reading)
        })
    }

    fn learn(&mut self, fact: &StoredFact) {
        let last = &mut self.known.entry(fact.base).or_default()[fact.level as usize];
        if last.is_none_or(|last| last.window.since < fact.window.since) {
            *last = Some(*fact);
        }
    }

    /// Returns the records that `reading` skips although they were known to exist.
    fn missing(&self, reading: &ObservedRead<'_>) -> Vec<MissingRecord> {
        let ends = reading.records.iter().map(|seen| seen.offset..seen.offset + 1);
        let ends = ends.chain(std::iter::once(reading.next..reading.next));
        let (mut missing, mut expected) = (Vec::new(), reading.from);
        for seen in ends {
            for offset in expected..seen.start {
                missing.extend(self.certainly_at(offset, reading));
            }
            expected = seen.end.max(expected);
        }
        missing
    }

    /// Returns the record that was known to exist at `offset` before `reading`.
    fn certainly_at(&self, offset: u64, reading: &ObservedRead<'_>) -> Option<MissingRecord> {
        let one = offset..offset + 1;
        if covers(&self.reported, &one) || reading.damaged.iter().any(|bad| bad.contains(&offset)) {
            return None;
        }
        let (_, facts) = self.known.range(..=offset).next_back()?;
        let facts = facts.iter().flatten().filter(|fact| offset < fact.end);
        let mut facts = facts.filter(|fact| !self.partition.may_be_lost(fact, reading.window));
        let fact = *facts.next()?;
        let key = self.evidence.appends[fact.append].key(offset - fact.base);
        Some(MissingRecord { fact, offset, key })
    }

    fn bounds(&self, since: usize, until: usize) -> LifecycleBounds {
        let log = (self.partition.lifetime, self.partition.place.log);
        self.evidence.logs.lifecycle_bounds(log, Window { since, until }).unwrap_or_default()
    }

    /// Returns the reason why a missing record must not have been removed, or `None` if its removal is valid.
    fn invalid_removal_reason(
        &self,
        missing: &MissingRecord,
        reading: &ObservedRead<'_>,
    ) -> Option<String> {
        let MissingRecord { fact, offset, key } = *missing;
        let (sent, until) = (self.evidence.appends[fact.append].first_sent(), reading.window.until);
        let bounds = self.bounds(sent, until);
        if !bounds.is_compacted {
            return Some("although the log was not compacted".to_owned());
        }
        let Some(Key { number, is_tombstone }) = key else {
            return Some("although it has no key".to_owned());
        };
        if self.evidence.is_younger(sent, until, bounds.lag_ms) {
            return Some(format!("although it is within the lag of {} ms", bounds.lag_ms));
        }
        if is_tombstone && !self.evidence.is_younger(sent, until, bounds.tombstone_ms) {
            return None;
        }
        let newer = |candidate: &&Candidate| {
            candidate.sent < until && candidate.offset.is_none_or(|at| at > offset)
        };
        let mut newer = self.keys.get(&number).into_iter().flatten().filter(newer);
        let took = self.evidence.at(until) - self.evidence.at(reading.window.since);
        if reading.is_whole && took < SEGMENT_AGE_NS_MIN {
            // The newer record that replaced the missing record must be in the read, or must be an expired tombstone.
            let shown = reading.records.iter().filter(|seen| seen.offset > offset);
            let mut shown = shown.filter_map(|seen| self.key_of(seen));
            let expired = |candidate: &Candidate| {
                let bounds = self.bounds(candidate.sent, until);
                candidate.is_tombstone
                    && !self.evidence.is_younger(candidate.sent, until, bounds.tombstone_ms)
            };
            let why = || format!("and nothing newer of its key {number} is in the log");
            return (!shown.any(|key| key.number == number) && !newer.any(expired)).then(why);
        }
        newer.next().is_none().then(|| format!("and nothing newer of its key {number} was sent"))
    }

    fn key_of(&self, seen: &SeenRecord) -> Option<Key> {
        let (append, index) = self.evidence.owner(*seen.content.as_ref().ok()?)?;
        self.evidence.appends[append].key(index)
    }

    /// Reports deleted values that reappear in a read. A value counts as deleted if all newer records with the same key
    /// were removed and none of them can still exist.
    fn resurrected(&self, reading: &ObservedRead<'_>, violations: &mut Vec<Violation>) {
        let Window { since, until } = reading.window;
        let is_gone = |record| self.removed.get(&record).filter(|at| **at < since);
        for seen in reading.records {
            let Some(Key { number, is_tombstone: false }) = self.key_of(seen) else { continue };
            let candidates = self.keys.get(&number).into_iter().flatten();
            let newer = candidates.take_while(|c| c.offset.is_none_or(|at| at > seen.offset));
            let mut newer = newer.filter(|candidate| candidate.sent < until).peekable();
            if newer.peek().is_none() {
                continue;
            }
            let Some((last, event)) = newer
                .try_fold(None, |found, candidate| {
                    let offset = candidate.offset?;
                    let event = *is_gone((offset, candidate.append))?;
                    Some(found.or(Some((offset, event))))
                })
                .flatten()
            else {
                continue;
            };
            let what = format!(
                "the value at offset {} of {} is readable, although the newer records with its \
                 key {number} up to offset {last} were removed",
                seen.offset, self.partition.place
            );
            violations.push(violation("compaction", self.evidence, [event, until], what));
        }
    }

    fn removal_violation(
        &self,
        missing: &MissingRecord,
        reading: &ObservedRead<'_>,
        wrong: &str,
    ) -> Violation {
        let MissingRecord { fact, offset, .. } = missing;
        let record = self.evidence.appends[fact.append].records
            [usize::try_from(offset - fact.base).unwrap_or(0)];
        let what =
            format!("record {record} at {offset} of {} is gone, {wrong}", self.partition.place);
        let events = [fact.event(), reading.window.until];
        violation("compaction", self.evidence, events, what)
    }
}

#[cfg(test)]
mod tests;
