//! The analysis of a history that all oracles share: which appends were seen at which offsets, and when.
//!
//! A request and its response form a [`Window`]: the response describes the state at some moment between them. To avoid
//! false positives, an oracle may report a violation only if *no* choice of these moments makes the history valid. The
//! rest of this module exists only to make that check fast. It groups records into appends and appends into partitions,
//! and keeps running bounds for each partition (see `partition`).

use std::collections::BTreeMap;

use super::Violation;
use crate::history::{
    Event, FinalRead, History, Key, Kind, Level, LogPartition, Mark, Outcome, ProcessExit,
    ProvenRecord, Read, ReadRefused, RecordId, SeenRecord, SessionUse,
};

mod disk_faults;
mod logs;
mod partition;

pub(super) use logs::{CatalogCall, LifecycleBounds, Logs};
use partition::Recovery;
pub(super) use partition::{AppendAtOffset, Bound, Partition, Range, StoredFact};

/// A range of offsets in a partition.
pub(super) type Offsets = std::ops::Range<u64>;

/// The error code for corrupt data.
pub(super) const DATA_DAMAGED: u16 = 602;
/// The error code for an offset outside the partition's range.
pub(super) const OFFSET_OUT_OF_RANGE: u16 = 304;

/// The interval of a history in which the server produced a response. It starts after all events before `since`, and
/// ends before event `until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Window {
    pub(super) since: usize,
    pub(super) until: usize,
}

impl Window {
    /// Returns whether `event` is in the window. Such an event may have happened before or after the moment that the
    /// response describes.
    pub(super) const fn contains(self, event: usize) -> bool {
        self.since <= event && event < self.until
    }
}

/// One attempt to send an append.
#[derive(Clone, Copy, Debug)]
pub(super) struct AppendAttempt {
    pub(super) event: usize,
    pub(super) attempt: u32,
    pub(super) session: Option<SessionUse>,
    pub(super) bytes: u64,
}

/// An append, with its attempts and its outcome.
#[derive(Clone, Debug)]
pub(super) struct Append<'h> {
    pub(super) begun: usize,
    pub(super) place: LogPartition,
    pub(super) level: Option<Level>,
    pub(super) idempotent: bool,
    pub(super) records: &'h [RecordId],
    /// The compaction key of each record. Empty if no record has a key.
    pub(super) keys: &'h [Option<Key>],
    pub(super) sent: Vec<AppendAttempt>,
    pub(super) end: Option<(usize, Outcome)>,
}

impl Append<'_> {
    /// Returns the compaction key of the record at `index`.
    pub(super) fn key(&self, index: u64) -> Option<Key> {
        *self.keys.get(to_usize(index))?
    }

    /// Returns the number of records.
    pub(super) const fn len(&self) -> u64 {
        self.records.len() as u64
    }

    /// Returns the client that created the append, or `None` if the append has no records.
    pub(super) fn client(&self) -> Option<u32> {
        self.records.first().map(|record| record.client)
    }

    /// Returns the earliest event at which the append can have reached the server.
    pub(super) fn first_sent(&self) -> usize {
        self.sent.first().map_or(self.begun, |sent| sent.event)
    }

    /// Returns the event that acknowledged the append, if any.
    pub(super) fn acked(&self) -> Option<usize> {
        self.end.filter(|(_, outcome)| matches!(outcome, Outcome::Acked { .. })).map(|(at, _)| at)
    }

    /// Returns the window from the sending of `attempt` to its acknowledgement at `event`.
    pub(super) fn window(&self, attempt: u32, event: usize) -> Window {
        let sent = self.sent.iter().find(|sent| sent.attempt == attempt);
        Window { since: sent.map_or(self.begun, |sent| sent.event) + 1, until: event }
    }
}

/// Consecutive records of one append that a read returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ObservedRecords {
    pub(super) append: usize,
    /// The index of the first record within the append.
    pub(super) first: u64,
    /// The offset of the first record.
    pub(super) offset: u64,
    pub(super) len: u64,
}

impl ObservedRecords {
    /// Returns the append's base offset, or `None` if it would be negative.
    pub(super) const fn base(&self) -> Option<u64> {
        self.offset.checked_sub(self.first)
    }
}

/// A record that a read must not have returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InvalidRecord {
    pub(super) event: usize,
    pub(super) what: String,
    /// The event that began the record's append, if any.
    pub(super) begun: Option<usize>,
}

/// A disk lifetime: the range of events between two disk replacements.
#[derive(Clone, Copy, Debug)]
struct DiskLifetime {
    start: usize,
    end: usize,
}

/// Consecutive records of one client within one append.
#[derive(Clone, Copy, Debug)]
struct Run {
    append: usize,
    first: u64,
    len: u64,
}

/// The indexed contents of a history, which all oracles read.
#[derive(Debug)]
pub(crate) struct Evidence<'h> {
    history: &'h History,
    lifetimes: Vec<DiskLifetime>,
    runs: BTreeMap<RecordId, Run>,
    pub(super) appends: Vec<Append<'h>>,
    pub(super) logs: Logs<'h>,
    /// The partitions, by disk lifetime and partition id.
    pub(super) partitions: BTreeMap<(usize, LogPartition), Partition>,
    /// The records that each read and final read returned, by event.
    pub(super) observed: BTreeMap<usize, Vec<ObservedRecords>>,
    pub(super) invalid: Vec<InvalidRecord>,
    /// The maximum staleness of an unconfirmed response, in nanoseconds.
    lag: u64,
    /// The first event at which the database's wall clock jumped.
    jumped: Option<usize>,
    /// The violations of the rules for recording a history.
    pub(super) malformed: Vec<Violation>,
}

impl<'h> Evidence<'h> {
    /// Analyzes `history`.
    pub(crate) fn of(history: &'h History) -> Self {
        let mut evidence = Self {
            history,
            lifetimes: lives(history),
            runs: BTreeMap::new(),
            appends: Vec::new(),
            logs: Logs::default(),
            partitions: BTreeMap::new(),
            observed: BTreeMap::new(),
            invalid: Vec::new(),
            lag: 0,
            jumped: None,
            malformed: Vec::new(),
        };
        let jumps = |event: &Event| matches!(event.kind, Kind::ClockJumped { .. });
        evidence.jumped = history.events().iter().position(jumps);
        let lag =
            |event: &Event| if let Kind::MayLag { ns } = event.kind { Some(ns) } else { None };
        evidence.lag = history.events().iter().find_map(lag).unwrap_or_default();
        evidence.gather_appends();
        evidence.logs = Logs::of(&evidence);
        evidence.gather_facts();
        evidence.collect_faults();
        let ends = evidence.recoveries();
        for ((life, _), partition) in &mut evidence.partitions {
            let DiskLifetime { start, end } = evidence.lifetimes[*life];
            // Exclude the process exit that wipes the disk. It ends the disk lifetime, so no record has to survive it.
            let ends =
                ends.iter().filter(|recovery| start <= recovery.event && recovery.event < end);
            partition.settle(&evidence.appends, ends.copied());
        }
        evidence
    }

    /// Returns all events.
    pub(super) fn events(&self) -> &'h [Event] {
        self.history.events()
    }

    /// Returns all events with their indices.
    pub(super) fn numbered(&self) -> impl Iterator<Item = (usize, &'h Event)> + use<'h> {
        self.events().iter().enumerate()
    }

    /// Returns the virtual time of an event in nanoseconds.
    pub(super) fn at(&self, event: usize) -> u64 {
        self.events().get(event).map_or(0, |event| event.at)
    }

    /// Returns all process exits in order.
    pub(super) fn ends(&self) -> Vec<(usize, ProcessExit)> {
        let end = |(at, event): (usize, &Event)| match event.kind {
            Kind::Ended { end, .. } => Some((at, end)),
            _ => None,
        };
        self.numbered().filter_map(end).collect()
    }

    /// Returns all process exits, each with the recovery that followed it.
    fn recoveries(&self) -> Vec<Recovery> {
        let boots = self.numbered().filter(|(_, event)| matches!(event.kind, Kind::Booted { .. }));
        let boots: Vec<usize> = boots.map(|(event, _)| event).collect();
        let recovery = |(event, end)| {
            let next = boots.partition_point(|boot| *boot < event);
            Recovery { event, end, over: boots.get(next).copied().unwrap_or(usize::MAX) }
        };
        self.ends().into_iter().map(recovery).collect()
    }

    /// Returns the window of a response that no quorum confirmed. Such a response may be stale, so the window starts
    /// earlier by the allowed staleness.
    pub(super) fn answered(&self, begun: Mark, event: usize) -> Window {
        let oldest = self.at(begun.0).saturating_sub(self.lag);
        let since = match self.lag {
            0 => begun.0,
            _ => self.events().partition_point(|event| event.at < oldest).min(begun.0),
        };
        Window { since, until: event }
    }

    /// Returns whether the database's wall clock jumped before `event`, which makes record ages meaningless.
    pub(super) fn clock_jumped_before(&self, event: usize) -> bool {
        self.jumped.is_some_and(|at| at < event)
    }

    /// Returns whether a record sent at event `sent` is certainly younger than `ms` milliseconds at event `until`, even
    /// on a clock that runs 1% fast.
    pub(super) fn is_younger(&self, sent: usize, until: usize, ms: u64) -> bool {
        let age = self.at(until).saturating_sub(self.at(sent));
        let most = age.saturating_add(age / 100);
        most < ms.saturating_mul(1_000_000) && !self.clock_jumped_before(until)
    }

    /// Returns the number of disk lifetimes.
    pub(super) fn lives(&self) -> usize {
        self.lifetimes.len()
    }

    /// Returns the disk lifetime that contains the whole window, if any.
    pub(super) fn life_of(&self, window: Window) -> Option<usize> {
        let life = self.lifetimes.partition_point(|life| life.end < window.until);
        self.lifetimes.get(life).filter(|life| life.start <= window.since).map(|_| life)
    }

    /// Returns the disk lifetime that contains `event`.
    pub(super) fn life_at(&self, event: usize) -> Option<usize> {
        self.life_of(Window { since: event, until: event })
    }

    /// Returns the events of a disk lifetime, including the event that ended it.
    pub(super) fn of_life(
        &self,
        life: usize,
    ) -> impl Iterator<Item = (usize, &'h Event)> + use<'h> {
        let DiskLifetime { start, end } = self.lifetimes[life];
        self.numbered().take(end + 1).skip(start)
    }

    /// Returns the disk lifetimes that overlap `window`.
    pub(super) fn lives_of(&self, window: Window) -> std::ops::RangeInclusive<usize> {
        let last = self.lifetimes.len() - 1;
        let of = |event| self.lifetimes.partition_point(|life| life.end < event).min(last);
        of(window.since)..=of(window.until)
    }

    /// Returns the window that spans a whole disk lifetime.
    pub(super) fn span_of(&self, life: usize) -> Window {
        let DiskLifetime { start, end } = self.lifetimes[life];
        Window { since: start, until: end }
    }

    /// Returns the append that contains a record, and the record's index within it.
    pub(super) fn owner(&self, id: RecordId) -> Option<(usize, u64)> {
        let (start, run) = self.runs.range(..=id).next_back()?;
        let behind = id.sequence.wrapping_sub(start.sequence);
        (start.client == id.client && behind < run.len).then(|| (run.append, run.first + behind))
    }

    fn malformed(&mut self, event: usize, what: impl Into<String>) {
        let violation = super::violation("history", self, [event], what);
        self.malformed.push(violation);
    }

    fn gather_appends(&mut self) {
        let mut numbers = BTreeMap::new();
        for (event, Event { kind, .. }) in self.numbered() {
            match kind {
                Kind::AppendStarted { append, place, level, idempotent, records } => {
                    let at = self.appends.len();
                    if numbers.insert(*append, at).is_some() {
                        self.malformed(event, format!("append {append} begins twice"));
                    }
                    self.appends.push(Append {
                        begun: event,
                        place: *place,
                        level: *level,
                        idempotent: *idempotent,
                        records,
                        keys: &[],
                        sent: Vec::new(),
                        end: None,
                    });
                    self.note_records(event, at, records);
                }
                Kind::Keyed { append, keys } => {
                    if let Some(append) = self.open_append(event, &numbers, *append) {
                        append.keys = keys;
                    }
                }
                Kind::AppendSent { append, attempt, session, bytes } => {
                    let sent = AppendAttempt {
                        event,
                        attempt: *attempt,
                        session: *session,
                        bytes: *bytes,
                    };
                    if let Some(append) = self.open_append(event, &numbers, *append) {
                        append.sent.push(sent);
                    }
                }
                Kind::AppendEnded { append, outcome } => {
                    if let Some(append) = self.open_append(event, &numbers, *append) {
                        append.end = Some((event, *outcome));
                    }
                }
                _ => {}
            }
        }
    }

    /// Returns the append with this number. If that append is not in progress, the history is malformed.
    fn open_append(
        &mut self,
        event: usize,
        numbers: &BTreeMap<u64, usize>,
        number: u64,
    ) -> Option<&mut Append<'h>> {
        let Some(at) = numbers.get(&number).copied() else {
            self.malformed(event, format!("append {number} did not begin"));
            return None;
        };
        if self.appends[at].end.is_some() {
            self.malformed(event, format!("append {number} is over"));
            return None;
        }
        Some(&mut self.appends[at])
    }

    /// Indexes the records of an append as runs of consecutive identities.
    fn note_records(&mut self, event: usize, append: usize, records: &'h [RecordId]) {
        if records.is_empty() {
            self.malformed(event, "an append without a record");
        }
        let follows = |one: &RecordId, next: &RecordId| {
            one.client == next.client && Some(next.sequence) == one.sequence.checked_add(1)
        };
        let mut first = 0;
        for run in records.chunk_by(follows) {
            let (start, len) = (run[0], run.len() as u64);
            let last = RecordId { sequence: start.sequence + (len - 1), ..start };
            let taken = self.runs.range(..=last).next_back().filter(|(found, run)| {
                found.client == start.client && found.sequence + run.len > start.sequence
            });
            if taken.is_some() {
                self.malformed(
                    event,
                    format!("{start} or a later record is already in another append"),
                );
            }
            self.runs.insert(start, Run { append, first, len });
            first += len;
        }
    }

    fn gather_facts(&mut self) {
        for append in 0..self.appends.len() {
            self.note_ack(append);
        }
        for (event, Event { kind, .. }) in self.numbered() {
            match kind {
                Kind::Read(Read { begun, place, records, low, high, .. })
                | Kind::FinalRead(FinalRead { begun, place, records, low, high, .. }) => {
                    let window = Window { since: begun.0, until: event };
                    self.record_observations(window, *place, records);
                    self.note_range(self.answered(*begun, event), *place, *low, *high);
                    if let (Some(life), Kind::FinalRead(_)) = (self.life_of(window), kind) {
                        self.partition(life, *place).final_reads.push(event);
                    }
                }
                Kind::Watermarks(found) => {
                    let window = self.answered(found.begun, event);
                    self.note_range(window, found.place, found.low, found.high);
                }
                Kind::Confirmed(found) => {
                    let window = Window { since: found.begun.0, until: event };
                    self.note_range(window, found.place, found.low, found.high);
                }
                Kind::Proven(ProvenRecord { begun, place, seen }) => {
                    self.note_proven(Window { since: begun.0, until: event }, *place, seen);
                }
                Kind::ReadRefused(ReadRefused { begun, place, refusal, .. }) => {
                    let window = self.answered(*begun, event);
                    if refusal.code == OFFSET_OUT_OF_RANGE {
                        self.note_range(window, *place, refusal.a, refusal.b);
                    }
                }
                _ => {}
            }
        }
    }

    /// Records the offsets of an acknowledged append.
    fn note_ack(&mut self, at: usize) {
        let append = &self.appends[at];
        let Some((event, Outcome::Acked { attempt, base_offset, .. })) = append.end else { return };
        if !append.sent.iter().any(|sent| sent.attempt == attempt) {
            self.malformed(event, format!("attempt {attempt} was never sent"));
            return;
        }
        let (place, asked, end) = (append.place, append.level, base_offset + append.len());
        let window = append.window(attempt, event);
        // If the window spans a disk replacement, the response may refer to either disk.
        let Some(life) = self.life_of(window) else { return };
        let (weakest, strongest) = self.logs.levels((life, place.log), window);
        let level = asked.unwrap_or(weakest);
        let visible = level >= strongest;
        let fact = StoredFact { append: at, base: base_offset, end, window, level, visible };
        self.partition(life, place).facts.push(fact);
    }

    /// Records which appends a read returned.
    fn record_observations(&mut self, window: Window, place: LogPartition, records: &[SeenRecord]) {
        let sightings = self.sight(window, place, records);
        if let Some(life) = self.life_of(window) {
            let (level, _) = self.logs.levels((life, place.log), window);
            let facts = sightings.iter().filter_map(|sighting| {
                let (append, base) = (sighting.append, sighting.base()?);
                let end = base + self.appends[append].len();
                Some(StoredFact { append, base, end, window, level, visible: true })
            });
            let facts: Vec<_> = facts.collect();
            self.partition(life, place).facts.extend(facts);
        }
        self.observed.insert(window.until, sightings);
    }

    /// Notes that a client received an inclusion proof for a record. The proof implies that the record's append is on
    /// stable storage.
    fn note_proven(&mut self, window: Window, place: LogPartition, seen: &SeenRecord) {
        let sightings = self.sight(window, place, std::slice::from_ref(seen));
        let Some((sighting, life)) = sightings.first().zip(self.life_of(window)) else { return };
        let append = sighting.append;
        let Some(base) = sighting.base() else {
            let what = format!("the proven record at {} of {place} is too near zero", seen.offset);
            let begun = Some(self.appends[append].begun);
            self.invalid.push(InvalidRecord { event: window.until, what, begun });
            return;
        };
        let end = base + self.appends[append].len();
        let fact = StoredFact { append, base, end, window, level: Level::Synced, visible: true };
        self.partition(life, place).facts.push(fact);
    }

    fn sight(
        &mut self,
        window: Window,
        place: LogPartition,
        records: &[SeenRecord],
    ) -> Vec<ObservedRecords> {
        let mut sightings: Vec<ObservedRecords> = Vec::new();
        for seen in records {
            let id = match &seen.content {
                Ok(id) => *id,
                Err(wrong) => {
                    let what =
                        format!("the record at {} of {place} is invalid: {wrong}", seen.offset);
                    self.invalid.push(InvalidRecord { event: window.until, what, begun: None });
                    continue;
                }
            };
            if let Some(last) = sightings.last_mut()
                && seen.offset == last.offset + last.len
                && self.appends[last.append].records.get(to_usize(last.first + last.len))
                    == Some(&id)
            {
                last.len += 1;
                continue;
            }
            match self.place_of(id, window, place) {
                Ok((append, first)) => {
                    sightings.push(ObservedRecords { append, first, offset: seen.offset, len: 1 });
                }
                Err((why, begun)) => {
                    let what = format!("{id}, read at offset {} of {place}, {why}", seen.offset);
                    self.invalid.push(InvalidRecord { event: window.until, what, begun });
                }
            }
        }
        sightings
    }

    /// Returns the append that contains a record that was read from `place`, and the record's index in it. If the
    /// record cannot have been read there, returns the reason.
    fn place_of(
        &self,
        id: RecordId,
        window: Window,
        place: LogPartition,
    ) -> Result<(usize, u64), (&'static str, Option<usize>)> {
        let (at, first) = self.owner(id).ok_or(("was never appended", None))?;
        let append = &self.appends[at];
        if append.place != place {
            return Err(("was appended to another partition", Some(append.begun)));
        }
        if append.first_sent() >= window.until {
            return Err(("had not been sent yet", Some(append.begun)));
        }
        // An append that completed before the disk was replaced exists only on the old disk, if at all.
        let born = self.lifetimes[*self.lives_of(window).start()].start;
        let answered = append.end.filter(|(_, outcome)| *outcome != Outcome::Unknown);
        if answered.is_some_and(|(end, _)| end < born) {
            return Err(("completed before the disk was replaced", Some(append.begun)));
        }
        Ok((at, first))
    }

    fn note_range(&mut self, window: Window, place: LogPartition, low: u64, high: u64) {
        let Some(life) = self.life_of(window) else { return };
        let (level, _) = self.logs.levels((life, place.log), window);
        self.partition(life, place).ranges.push(Range { window, low, high, level });
    }

    fn partition(&mut self, life: usize, place: LogPartition) -> &mut Partition {
        let storage = self.logs.storage((life, place.log));
        self.partitions.entry((life, place)).or_insert_with(|| Partition::new(life, place, storage))
    }
}

/// Splits a history into disk lifetimes. Each one except the last ends with the event that wiped the disk.
fn lives(history: &History) -> Vec<DiskLifetime> {
    let events = history.events();
    let ends_life = |event: &Event| matches!(event.kind, Kind::Ended { wiped: true, .. });
    let wipes = events.iter().enumerate().filter(|(_, event)| ends_life(event)).map(|(at, _)| at);
    let ends: Vec<usize> = wipes.chain([events.len()]).collect();
    let starts = std::iter::once(0).chain(ends.iter().map(|end| end + 1));
    starts.zip(&ends).map(|(start, end)| DiskLifetime { start, end: *end }).collect()
}

/// Merges `ranges` into sorted, disjoint ranges that cover the same offsets.
pub(super) fn merged(ranges: impl Iterator<Item = Offsets>) -> Vec<Offsets> {
    let mut ranges: Vec<_> = ranges.filter(|range| !range.is_empty()).collect();
    ranges.sort_by_key(|range| range.start);
    let mut merged: Vec<Offsets> = Vec::new();
    for range in ranges {
        match merged.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => merged.push(range),
        }
    }
    merged
}

/// Returns whether `ranges`, which must be [`merged`], contain all of the non-empty range `wanted`.
pub(super) fn covers(ranges: &[Offsets], wanted: &Offsets) -> bool {
    let after = ranges.partition_point(|range| range.start <= wanted.start);
    after.checked_sub(1).is_some_and(|at| wanted.end <= ranges[at].end)
}

fn to_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests;
