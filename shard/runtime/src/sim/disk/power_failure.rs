//! The choice of unsynced changes that survive a power failure.
//!
//! A disk may keep any subset of the changes, but a uniform choice rarely produces the interesting cases. A crash
//! therefore first picks a policy: keep everything, keep nothing, keep the changes before some point, or keep a mix. In
//! a mix, each file picks its own granularity, from whole writes in any order down to single sectors.

use std::collections::{BTreeMap, BTreeSet};

use super::content::{Length, index};
use crate::rng::Rng;

/// The outcome of one write in a power failure.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum WriteOutcome {
    Kept,
    Lost,
    /// Each sector is kept or lost independently.
    Torn,
}

/// The policy that a crash applies to unsynced changes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum CrashPolicy {
    Everything,
    Nothing,
    /// Keeps the changes before this sequence number. The change with this number is torn.
    Before(u64),
    /// Decides randomly for each file.
    Mix,
}

impl CrashPolicy {
    /// Picks a random policy. `unsynced` holds the sequence numbers of the changes that may be lost.
    pub(super) fn draw(rng: &mut Rng, unsynced: &BTreeSet<u64>) -> Self {
        match rng.below(20) {
            0..2 => Self::Everything,
            2..6 => Self::Nothing,
            6..10 if !unsynced.is_empty() => {
                let nth = index(rng.below(unsynced.len() as u64));
                Self::Before(unsynced.iter().nth(nth).copied().unwrap_or(0))
            }
            _ => Self::Mix,
        }
    }
}

/// The granularity at which one file loses data under `CrashPolicy::Mix`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum LossGranularity {
    /// Each write is kept or lost as a whole, so writes are reordered but not torn.
    Writes,
    /// Each write is kept, lost or torn.
    TornWrites,
    /// Each page of each write is kept or lost.
    Pages,
    /// Each sector of each write is kept or lost.
    Sectors,
}

/// The random decisions of one crash.
#[derive(Debug)]
pub(super) struct CrashOutcomes<'a> {
    keep: CrashPolicy,
    rng: &'a mut Rng,
    style: LossGranularity,
    /// Probability, in eighths, that `CrashPolicy::Mix` keeps a write, page or sector.
    kept_eighths: u64,
    /// The outcomes already chosen for writes that are decided as a whole.
    decided: BTreeMap<u64, WriteOutcome>,
}

impl<'a> CrashOutcomes<'a> {
    pub(super) fn new(keep: CrashPolicy, rng: &'a mut Rng) -> Self {
        Self {
            keep,
            rng,
            style: LossGranularity::Sectors,
            kept_eighths: 4,
            decided: BTreeMap::new(),
        }
    }

    /// Picks the granularity and the survival probability for the next file.
    pub(super) fn next_file(&mut self) {
        self.decided.clear();
        let styles = [
            LossGranularity::Writes,
            LossGranularity::TornWrites,
            LossGranularity::Pages,
            LossGranularity::Sectors,
        ];
        self.style = styles[index(self.rng.below(4))];
        self.kept_eighths = [1, 4, 7][index(self.rng.below(3))];
    }

    /// Returns the outcome for one page of the write with sequence number `seq`. Pages covered by a failed sync are
    /// usually lost regardless of the crash policy, because the operating system considers them clean and never writes
    /// them.
    pub(super) fn of(&mut self, seq: u64, forsaken: bool) -> WriteOutcome {
        if forsaken && self.rng.below(4) > 0 {
            return WriteOutcome::Lost;
        }
        match self.keep {
            CrashPolicy::Everything => WriteOutcome::Kept,
            CrashPolicy::Before(moment) if seq == moment => WriteOutcome::Torn,
            CrashPolicy::Before(moment) if seq < moment => WriteOutcome::Kept,
            CrashPolicy::Nothing | CrashPolicy::Before(_) => WriteOutcome::Lost,
            CrashPolicy::Mix => self.mixed(seq),
        }
    }

    fn mixed(&mut self, seq: u64) -> WriteOutcome {
        match self.style {
            LossGranularity::Sectors => WriteOutcome::Torn,
            LossGranularity::Pages => self.kept_or_lost(),
            LossGranularity::Writes | LossGranularity::TornWrites => {
                if let Some(fate) = self.decided.get(&seq) {
                    return *fate;
                }
                let torn = self.style == LossGranularity::TornWrites && self.rng.below(3) == 0;
                let fate = if torn { WriteOutcome::Torn } else { self.kept_or_lost() };
                self.decided.insert(seq, fate);
                fate
            }
        }
    }

    fn kept_or_lost(&mut self) -> WriteOutcome {
        if self.rng.below(8) < self.kept_eighths { WriteOutcome::Kept } else { WriteOutcome::Lost }
    }

    /// Decides whether a sector of a write with this outcome is kept.
    pub(super) fn keeps_sector(&mut self, fate: WriteOutcome) -> bool {
        fate == WriteOutcome::Kept
            || fate == WriteOutcome::Torn && self.kept_or_lost() == WriteOutcome::Kept
    }

    /// Picks the length that survives: `durable`, or one of the later lengths in `since` (oldest first).
    pub(super) fn length(&mut self, durable: Length, since: &[Length]) -> Length {
        let kept = match self.keep {
            CrashPolicy::Everything => since.len(),
            CrashPolicy::Nothing => 0,
            CrashPolicy::Before(moment) => since.partition_point(|len| len.seq <= moment),
            CrashPolicy::Mix if since.is_empty() || self.rng.below(2) == 0 => since.len(),
            CrashPolicy::Mix => index(self.rng.below(since.len() as u64 + 1)),
        };
        kept.checked_sub(1).map_or(durable, |newest| since[newest])
    }

    /// Decides which of the directory changes with these sequence numbers survive. Usually a prefix survives, as with a
    /// journal, but sometimes an arbitrary subset does.
    pub(super) fn names(&mut self, changes: &[u64]) -> Vec<bool> {
        match self.keep {
            CrashPolicy::Everything => vec![true; changes.len()],
            CrashPolicy::Nothing => vec![false; changes.len()],
            CrashPolicy::Before(moment) => changes.iter().map(|seq| *seq <= moment).collect(),
            CrashPolicy::Mix if self.rng.below(4) > 0 => {
                let kept = self.rng.below(changes.len() as u64 + 1);
                (0..changes.len() as u64).map(|at| at < kept).collect()
            }
            CrashPolicy::Mix => changes.iter().map(|_| self.rng.below(2) == 0).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_came_before_a_moment_is_kept_and_that_moment_is_torn() {
        let mut rng = Rng::with_seed(1);
        let mut fates = CrashOutcomes::new(CrashPolicy::Before(5), &mut rng);
        assert_eq!(
            [4, 5, 6].map(|seq| fates.of(seq, false)),
            [WriteOutcome::Kept, WriteOutcome::Torn, WriteOutcome::Lost]
        );
        assert_eq!(fates.names(&[4, 5, 6]), [true, true, false]);
        let length = |seq| Length { seq, bytes: seq * 10 };
        assert_eq!(fates.length(length(1), &[length(4), length(5), length(6)]), length(5));
        assert_eq!(fates.length(length(1), &[length(6)]), length(1));
    }

    #[test]
    fn one_crash_in_ten_keeps_everything_and_one_in_five_nothing() {
        let mut rng = Rng::with_seed(1);
        let unsynced = BTreeSet::from([3, 4]);
        let drawn: Vec<CrashPolicy> =
            (0..1000).map(|_| CrashPolicy::draw(&mut rng, &unsynced)).collect();
        let share = |keep: CrashPolicy| drawn.iter().filter(|drawn| **drawn == keep).count();
        assert!((70..130).contains(&share(CrashPolicy::Everything)));
        assert!((150..250).contains(&share(CrashPolicy::Nothing)));
        assert!((60..140).contains(&share(CrashPolicy::Before(3))));
        assert!((60..140).contains(&share(CrashPolicy::Before(4))));
        let drawn: Vec<CrashPolicy> =
            (0..100).map(|_| CrashPolicy::draw(&mut rng, &BTreeSet::new())).collect();
        assert!(!drawn.iter().any(|keep| matches!(keep, CrashPolicy::Before(_))));
    }

    #[test]
    fn whole_writes_are_decided_once_per_file() {
        let mut rng = Rng::with_seed(1);
        let mut fates = CrashOutcomes::new(CrashPolicy::Mix, &mut rng);
        let mut seen = BTreeSet::new();
        for _ in 0..200 {
            fates.next_file();
            if matches!(fates.style, LossGranularity::Writes | LossGranularity::TornWrites) {
                let first = fates.of(1, false);
                assert!((0..10).all(|_| fates.of(1, false) == first));
                seen.insert((fates.style == LossGranularity::Writes, first as u8));
            }
        }
        assert_eq!(seen.len(), 5, "whole writes are not torn: {seen:?}");
    }
}
