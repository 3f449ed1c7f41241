//! Tracks a partition over one disk lifetime: the offsets at which appends were seen, and what each recovery may have
//! truncated.
//!
//! Between two process exits, a partition grows only at its end. Recovery may truncate it: the records at and after
//! some offset are removed, the earlier ones remain, and the removed offsets are reused. The truncation point is not
//! observable, but it has a lower bound, because recovery must keep every append
//!
//! - that was guaranteed to survive this kind of exit and was known to exist before it (the *promise*), or
//! - that was acknowledged before the exit and is seen at the same offset after it (the *evidence*). No client resends
//!   an acknowledged append, so such an append cannot have been removed and stored again in between.
//!
//! That bound is [`RecoveryBound::must_survive`]. The loss of an append is valid if and only if three conditions hold.
//! First, a process exit occurred after the append was last seen and before it was found missing. Second, the append's
//! guarantee does not cover that kind of exit. Third, the recovery from that exit keeps nothing after the append. Each
//! loss can be checked separately, because one assumption satisfies the conditions of all valid losses: that every
//! recovery truncated at the lowest possible offset.
//!
//! **Silent corruption** may destroy guaranteed records undetected in only one case: when it hits the end of the
//! log, which no later write confirms. A write group that reaches the disk confirms all write groups that were synced
//! before it was submitted. Consider a chain of synced appends, each sent after the previous one was acknowledged. Each
//! corrupted write lets recovery silently truncate at most one append from the end of that chain. The append before the
//! truncated ones still has its confirmation on disk, so recovery must report it if it is lost. Some faults count as an
//! unlimited number of corrupted writes: a misdirected write also corrupts the data that it overwrites, and bit rot in
//! a page corrupts every write group in that page. Nothing confirms data that was written but not synced, so all such
//! data after a corrupted write may be lost.

use std::collections::BTreeMap;

use super::{Append, Window};
use crate::files::ROT;
use crate::history::{Level, LogPartition, ProcessExit, Storage};

/// An observation that an append was stored at these offsets at some moment of a window.
#[derive(Clone, Copy, Debug)]
pub(in crate::oracle) struct StoredFact {
    pub(in crate::oracle) append: usize,
    pub(in crate::oracle) base: u64,
    /// The offset after the append's last record.
    pub(in crate::oracle) end: u64,
    pub(in crate::oracle) window: Window,
    /// The durability level that the append was guaranteed to have.
    pub(in crate::oracle) level: Level,
    /// Whether the append was visible to readers.
    pub(in crate::oracle) visible: bool,
}

impl StoredFact {
    /// Returns the event that reported the fact.
    pub(in crate::oracle) const fn event(&self) -> usize {
        self.window.until
    }

    /// Returns the append and its base offset.
    pub(in crate::oracle) const fn pair(&self) -> AppendAtOffset {
        (self.append, self.base)
    }
}

/// The index of an append and its base offset.
pub(in crate::oracle) type AppendAtOffset = (usize, u64);

/// A partition's watermarks at some moment of a window.
#[derive(Clone, Copy, Debug)]
pub(in crate::oracle) struct Range {
    pub(in crate::oracle) window: Window,
    pub(in crate::oracle) low: u64,
    pub(in crate::oracle) high: u64,
    /// The durability level that all records below `high` were guaranteed to have.
    pub(in crate::oracle) level: Level,
}

/// A process exit, and the event at which the following recovery had finished.
#[derive(Clone, Copy, Debug)]
pub(super) struct Recovery {
    pub(super) event: usize,
    pub(super) end: ProcessExit,
    pub(super) over: usize,
}

/// A process exit, with the limits on what the following recovery may have truncated.
#[derive(Clone, Copy, Debug)]
pub(in crate::oracle) struct RecoveryBound {
    pub(in crate::oracle) event: usize,
    /// The offset below which all records must survive.
    pub(in crate::oracle) must_survive: u64,
    /// Whether silent corruption occurred before the recovery finished.
    was_corrupted: bool,
    survives: [bool; 3],
}

impl RecoveryBound {
    /// Returns whether every existing record with this durability level must survive the exit.
    const fn spares(&self, level: Level) -> bool {
        !self.was_corrupted && self.survives[level as usize]
    }

    /// Returns whether the recovery may remove an append with this durability level and base offset.
    pub(in crate::oracle) const fn takes(&self, level: Level, base: u64) -> bool {
        (self.was_corrupted || !self.survives[level as usize]) && self.must_survive <= base
    }
}

/// A lower bound that rises with observations and falls only at process exits. It is stored as a list of steps. Each
/// step has an event, and the value of the bound from that event on.
#[derive(Clone, Debug, Default)]
pub(in crate::oracle) struct Bound {
    steps: Vec<(usize, u64)>,
}

impl Bound {
    /// Raises the bound to at least `to`, starting at `event`.
    pub(in crate::oracle) fn raise(&mut self, event: usize, to: u64) {
        if self.steps.last().is_none_or(|(_, now)| *now < to) {
            self.steps.push((event, to));
        }
    }

    /// Sets the bound to `to`, starting at `event`.
    pub(in crate::oracle) fn set(&mut self, event: usize, to: u64) {
        self.steps.push((event, to));
    }

    /// Returns the lowest value that the bound may have had within `window`. The bound can fall only at a process exit.
    pub(in crate::oracle) fn least(&self, window: Window, cuts: &[RecoveryBound]) -> u64 {
        let after = self.steps.partition_point(|step| step.0 < window.since);
        let before = after.checked_sub(1).map_or(0, |at| self.steps[at].1);
        let fallen = cuts_in(cuts, window).iter().map(|cut| cut.must_survive).min();
        fallen.map_or(before, |fallen| fallen.min(before))
    }
}

/// Returns the process exits within `window`.
fn cuts_in(cuts: &[RecoveryBound], window: Window) -> &[RecoveryBound] {
    let from = cuts.partition_point(|cut| cut.event < window.since);
    let to = cuts.partition_point(|cut| cut.event < window.until);
    &cuts[from..to.max(from)]
}

/// The observations of one partition within one disk lifetime.
#[derive(Debug)]
pub(in crate::oracle) struct Partition {
    pub(in crate::oracle) lifetime: usize,
    pub(in crate::oracle) place: LogPartition,
    pub(in crate::oracle) storage: Option<Storage>,
    /// The observed appends, in the order of the events that reported them.
    pub(in crate::oracle) facts: Vec<StoredFact>,
    /// The observed watermarks, in the order of the events that reported them.
    pub(in crate::oracle) ranges: Vec<Range>,
    /// The events of the final reads.
    pub(in crate::oracle) final_reads: Vec<usize>,
    /// The corruption reports: the event and the reported offsets.
    pub(in crate::oracle) reports: Vec<(usize, std::ops::Range<u64>)>,
    /// The requested truncations: the event and the first offset to keep.
    pub(in crate::oracle) truncations: Vec<(usize, u64)>,
    /// The acknowledged truncations: the event and the resulting low watermark.
    pub(in crate::oracle) truncated: Vec<(usize, u64)>,
    /// The events at which an operation on the partition's files failed.
    pub(in crate::oracle) failed: Vec<usize>,
    /// The silent corruptions: the event and the number of corrupted writes.
    corruptions: Vec<(usize, usize)>,
    /// The process exits, in order.
    pub(in crate::oracle) exits: Vec<RecoveryBound>,
    /// The offset below which every record is known to exist, or to have existed until it was evicted.
    pub(in crate::oracle) known_end: Bound,
    /// The offset below which every record is known to have been visible to readers.
    pub(in crate::oracle) visible: Bound,
}

impl Partition {
    pub(super) fn new(lifetime: usize, place: LogPartition, storage: Option<Storage>) -> Self {
        Self {
            lifetime,
            place,
            storage,
            facts: Vec::new(),
            ranges: Vec::new(),
            final_reads: Vec::new(),
            reports: Vec::new(),
            truncations: Vec::new(),
            truncated: Vec::new(),
            failed: Vec::new(),
            corruptions: Vec::new(),
            exits: Vec::new(),
            known_end: Bound::default(),
            visible: Bound::default(),
        }
    }

    pub(super) fn add_corruption(&mut self, event: usize, fault: &str) {
        let bounded = fault == ROT || fault.starts_with("lost");
        self.corruptions.push((event, if bounded { 1 } else { usize::MAX }));
    }

    /// Records the corruption of one replica. The server may report it to readers, but must not lose any record.
    pub(super) fn add_replica_corruption(&mut self, event: usize) {
        self.corruptions.push((event, 0));
    }

    /// Returns whether the partition was silently corrupted before `event`.
    pub(in crate::oracle) fn is_corrupted_before(&self, event: usize) -> bool {
        self.corruptions.first().is_some_and(|(at, _)| *at < event)
    }

    /// Returns the process exits within `window`.
    pub(in crate::oracle) fn cuts_in(&self, window: Window) -> &[RecoveryBound] {
        cuts_in(&self.exits, window)
    }

    /// Returns whether a recovery may have removed the append of `fact` before the moment of `later`.
    pub(in crate::oracle) fn may_be_lost(&self, fact: &StoredFact, later: Window) -> bool {
        let between = Window { since: fact.window.since, until: later.until };
        self.cuts_in(between).iter().any(|cut| cut.takes(fact.level, fact.base))
    }

    /// Returns whether two facts that place different appends at the same offset can both be true. They can if a
    /// recovery may have removed one append before the other was stored.
    pub(in crate::oracle) fn may_follow_in_some_order(
        &self,
        one: &StoredFact,
        other: &StoredFact,
    ) -> bool {
        self.may_be_lost(one, other.window) || self.may_be_lost(other, one.window)
    }

    /// Returns whether the process may have exited between two facts.
    pub(in crate::oracle) fn ended_between(&self, one: &StoredFact, other: &StoredFact) -> bool {
        let (one, other) = (one.window, other.window);
        let between =
            Window { since: one.since.min(other.since), until: one.until.max(other.until) };
        !self.cuts_in(between).is_empty()
    }

    /// Returns the pairs of successive facts that place different appends at the same offset.
    pub(in crate::oracle) fn conflicts(&self) -> Vec<(StoredFact, StoredFact)> {
        // The most recently reported append for each offset range, by base offset. The ranges never overlap.
        let mut holders: BTreeMap<u64, StoredFact> = BTreeMap::new();
        let mut conflicts = Vec::new();
        for fact in &self.facts {
            let overlapped = holders.range(..fact.end).rev();
            let overlapped = overlapped.take_while(|(_, holder)| holder.end > fact.base);
            let overlapped: Vec<StoredFact> = overlapped.map(|(_, holder)| *holder).collect();
            for holder in overlapped {
                if holder.append != fact.append {
                    conflicts.push((holder, *fact));
                }
                holders.remove(&holder.base);
            }
            holders.insert(fact.base, *fact);
        }
        conflicts
    }

    /// Computes which records must survive each process exit. Call this after all facts have been added.
    pub(super) fn settle(&mut self, appends: &[Append<'_>], ends: impl Iterator<Item = Recovery>) {
        self.facts.sort_by_key(|fact| (fact.event(), fact.base));
        self.ranges.sort_by_key(|range| range.window.until);
        let ends: Vec<_> = ends.collect();
        let seen_after = self.seen_after(appends, &ends);
        let told = self.sorted_observations(appends);
        let (mut told, mut sweep, mut before) =
            (told.iter().peekable(), DurabilityTracker::default(), 0);
        for (Recovery { event, end, over }, seen_after) in ends.into_iter().zip(seen_after) {
            while let Some(told) = told.next_if(|told| told.window.until < event) {
                self.apply_observation(&mut sweep, told);
            }
            // A recovery is affected by all corruption that is injected before it finishes, including corruption
            // injected while it reads.
            let strikes = self.corruptions.iter().filter(|(at, _)| *at < over);
            let strikes = strikes.fold(0_usize, |sum, (_, count)| sum.saturating_add(*count));
            let failed = self.failed.iter().any(|at| before <= *at && *at < event);
            let survives = survives(self.storage, end, failed);
            let must_survive = sweep.promised(survives, strikes).max(seen_after);
            self.exits.push(RecoveryBound {
                event,
                must_survive,
                was_corrupted: strikes > 0,
                survives,
            });
            // A clean shutdown syncs everything first.
            sweep
                .cut(must_survive, end == ProcessExit::Stopped && survives[Level::Memory as usize]);
            self.known_end.set(event, must_survive);
            self.visible.set(event, must_survive);
            before = event;
        }
        for told in told {
            self.apply_observation(&mut sweep, told);
        }
    }

    /// Returns all facts and watermarks as observations, in event order.
    fn sorted_observations(&self, appends: &[Append<'_>]) -> Vec<Observation> {
        let facts = self.facts.iter().map(|fact| Observation {
            window: fact.window,
            end: fact.end,
            level: fact.level,
            visible: fact.visible,
            sent: Some(appends[fact.append].first_sent()),
        });
        let ranges = self.ranges.iter().map(|range| Observation {
            window: range.window,
            end: range.high,
            level: range.level,
            visible: true,
            sent: None,
        });
        let mut told: Vec<_> = facts.chain(ranges).collect();
        told.sort_by_key(|told| told.window.until);
        told
    }

    fn apply_observation(&mut self, sweep: &mut DurabilityTracker, told: &Observation) {
        // Ignore the observation if its window contains a process exit that may have removed the records, because they
        // may have been lost before the response arrived.
        if self.cuts_in(told.window).iter().any(|cut| !cut.spares(told.level)) {
            return;
        }
        sweep.note(told);
        self.known_end.raise(told.window.until, told.end);
        if told.visible {
            self.visible.raise(told.window.until, told.end);
        }
    }

    /// For each process exit, returns the end offset of the last append that is known to have survived it. Such an
    /// append was acknowledged before the exit, so no client can have resent it, and it was seen at the same offset
    /// before and after the exit.
    fn seen_after(&self, appends: &[Append<'_>], ends: &[Recovery]) -> Vec<u64> {
        let mut spans: BTreeMap<AppendAtOffset, (usize, usize, u64)> = BTreeMap::new();
        for fact in &self.facts {
            let Window { since, until } = fact.window;
            let span = spans.entry(fact.pair()).or_insert((until, since, fact.end));
            (span.0, span.1) = (span.0.min(until), span.1.max(since));
        }
        let mut seen = vec![0; ends.len()];
        for ((append, _), (first, last, end)) in spans {
            let Some(acked) = appends[append].acked() else { continue };
            let from = ends.partition_point(|end| end.event < first.max(acked));
            let between = ends[from..].iter().take_while(|end| end.event < last).count();
            for seen in &mut seen[from..from + between] {
                *seen = end.max(*seen);
            }
        }
        seen
    }
}

/// Returns, for each durability level, whether its records survive a process exit.
const fn survives(storage: Option<Storage>, end: ProcessExit, failed: bool) -> [bool; 3] {
    match (storage, end) {
        (None | Some(Storage::Memory), _) => [false; 3],
        // After a failed write or sync, even a clean shutdown may be unable to persist `memory` records.
        (Some(Storage::Durable), ProcessExit::Stopped) => [!failed, true, true],
        (Some(Storage::Durable), ProcessExit::Process) => [false, true, true],
        (Some(Storage::Durable), ProcessExit::Power) => [false, false, true],
    }
}

/// An observation that records existed at some moment of a window.
#[derive(Clone, Copy, Debug)]
struct Observation {
    window: Window,
    /// The offset below which all records existed.
    end: u64,
    level: Level,
    visible: bool,
    /// The event at which the records were first sent, if it is known.
    sent: Option<usize>,
}

/// The guarantees in effect at one point of a chronological pass over a partition's observations.
#[derive(Debug, Default)]
struct DurabilityTracker {
    /// For each durability level, the offset below which all records are guaranteed to have that level.
    guaranteed: [u64; 3],
    /// The synced appends, keyed by end offset. Each has two events: when it was first sent, and when it was first
    /// known to be synced.
    synced: BTreeMap<u64, (usize, usize)>,
}

impl DurabilityTracker {
    fn note(&mut self, told: &Observation) {
        let promise = &mut self.guaranteed[told.level as usize];
        *promise = told.end.max(*promise);
        if let (Level::Synced, Some(sent)) = (told.level, told.sent) {
            self.synced.entry(told.end).or_insert((sent, told.window.until));
        }
    }

    /// Returns the offset below which recovery must not truncate, given the surviving durability levels and the number
    /// of corrupted writes.
    fn promised(&self, survives: [bool; 3], strikes: usize) -> u64 {
        if strikes > 0 {
            return if survives[Level::Synced as usize] { self.vouched_for(strikes) } else { 0 };
        }
        let promises = self.guaranteed.iter().zip(survives).filter(|(_, survives)| *survives);
        promises.map(|(promise, _)| *promise).max().unwrap_or(0)
    }

    /// Returns the lowest truncation point that removes at most `strikes` appends from any chain of synced appends. In
    /// a chain, each append was known to be synced before the next was sent. This walks the longest chain backward from
    /// the end of the log.
    fn vouched_for(&self, strikes: usize) -> u64 {
        let (mut chain, mut last, mut last_but_one) = (0_usize, usize::MAX, usize::MAX);
        for (end, (sent, known)) in self.synced.iter().rev() {
            if *known < last {
                chain += 1;
                if chain > strikes {
                    return *end;
                }
                (last, last_but_one) = (*sent, last);
            } else if *known < last_but_one && *sent > last {
                last = *sent; // Make this append the current link of the chain. It was sent later than the link that it replaces, so more of the earlier appends can precede it.
            }
        }
        0
    }

    /// Applies a process exit, after which the records at and after `keeps` may be lost.
    fn cut(&mut self, keeps: u64, synced: bool) {
        self.guaranteed = self.guaranteed.map(|promise| promise.min(keeps));
        if synced {
            self.guaranteed[Level::Synced as usize] = keeps;
        }
        // Appends that end after `keeps` may be lost.
        self.synced.split_off(&keeps.saturating_add(1));
    }
}
