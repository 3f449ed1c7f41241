//! Write quorums and the commit point that follows from them.

use pyralog_log::ids::Offset;

use crate::ids::NodeId;
use crate::limits::REPLICAS_MAX;

/// A quorum set: the replicas, and the number of them that must have a record before it is committed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Quorum {
    /// The replicas, in ascending order.
    pub replicas: Vec<NodeId>,
    /// The size of a write quorum. Any subset of this many replicas is one.
    pub writes: usize,
}

impl Quorum {
    /// Returns whether the replicas are distinct, in order and few enough, and some of them form a write quorum.
    pub(crate) fn is_valid(&self) -> bool {
        self.replicas.is_sorted_by(|left, right| left < right)
            && self.replicas.len() <= REPLICAS_MAX
            && (1..=self.replicas.len()).contains(&self.writes)
    }

    /// Returns whether the replicas that satisfy `has` form a write quorum.
    #[must_use]
    pub fn is_met(&self, has: impl Fn(NodeId) -> bool) -> bool {
        self.replicas.iter().filter(|node| has(**node)).count() >= self.writes
    }

    /// Returns whether the replicas that satisfy `has` intersect every write quorum. If such a set of replicas has
    /// sealed an epoch, nothing more can be committed in that epoch, and one of those replicas has every committed
    /// record.
    #[must_use]
    pub fn is_sealed(&self, has: impl Fn(NodeId) -> bool) -> bool {
        !self.is_met(|node| !has(node))
    }

    /// Returns the highest offset that a write quorum has reached, given the offset of each replica. That quorum has
    /// every record below the result.
    #[must_use]
    pub fn reached(&self, position_of: impl Fn(NodeId) -> Offset) -> Offset {
        let positions = self.replicas.iter().map(|node| position_of(*node));
        let reached = positions.filter(|offset| self.is_met(|node| position_of(node) >= *offset));
        reached.max().unwrap_or_default()
    }
}

/// The replication progress of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Every record below this offset has reached the required durability level.
    pub reached: Offset,
    /// Whether the replica accepts all new records and lags only by the records in flight.
    pub is_caught_up: bool,
}

/// The commit point of an epoch, as computed by its leader. It never decreases.
///
/// After the replica set changes, an epoch has several quorum sets until a quorum of the new replicas has caught up
/// with the old ones. Catching up may take hours, so meanwhile any of the sets can commit records. The coordinator
/// therefore consults all sets when it elects the next leader.
#[derive(Debug)]
pub struct CommitPoint {
    /// The quorum sets, with the newest last.
    quorums: Vec<Quorum>,
    began: Offset,
    committed: Offset,
    copying: Copying,
}

/// The progress of copying the log to all replicas of the newest quorum set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Copying {
    /// Some replica has not been sent the whole log yet.
    Sending,
    /// Every replica must reach this offset, which was the commit point when all had been sent the whole log. The
    /// offset is fixed, because a distant replica may never reach the current commit point under load.
    Until(Offset),
    /// Every replica has the log, or a write quorum is sufficient.
    Done,
}

impl CommitPoint {
    /// Creates the commit point of an epoch that starts at `began`, the leader's log end offset at that time.
    ///
    /// # Panics
    /// Panics if `quorums` is empty.
    #[must_use]
    pub fn new(quorums: Vec<Quorum>, began: Offset) -> Self {
        assert!(!quorums.is_empty(), "an epoch must have at least one quorum set");
        debug_assert!(quorums.iter().all(Quorum::is_valid), "{quorums:?} are invalid");
        Self { quorums, began, committed: Offset::ZERO, copying: Copying::Done }
    }

    /// Keeps the earlier quorum sets in effect until every replica of the newest set has caught up, instead of only a
    /// write quorum. The replicas of the earlier sets can then be deleted without reducing the number of copies.
    pub const fn require_all_copies(&mut self) {
        self.copying = Copying::Sending;
    }

    /// Advances the commit point according to the progress of the replicas, and returns it. Nothing is committed until
    /// a quorum has all records that the leader had when the epoch started. Before that, a replica with records from a
    /// later epoch than those inherited records could still become the next leader.
    ///
    /// # Panics
    /// Never panics, whatever progress the replicas report.
    pub fn advance(&mut self, progress_of: impl Fn(NodeId) -> Progress) -> Offset {
        let progress_of = &progress_of;
        let reached = |quorum: &Quorum| quorum.reached(|node| progress_of(node).reached);
        let (newest, before) =
            self.quorums.split_last().expect("an epoch must have at least one quorum set");
        let by_newest = reached(newest);
        let all = || newest.replicas.iter().map(|node| progress_of(*node));
        if self.copying != Copying::Done && all().all(|it| it.is_caught_up) {
            let goal = match self.copying {
                Copying::Until(goal) => goal,
                _ => self.committed.max(self.began),
            };
            let is_reached = all().all(|it| it.reached >= goal);
            self.copying = if is_reached { Copying::Done } else { Copying::Until(goal) };
        }
        let is_copied = self.copying == Copying::Done;
        // Once the new replicas have almost caught up, only they can advance the commit point. If the old replicas kept
        // advancing it under load, the new replicas would never reach it.
        let waits = is_copied && newest.is_met(|node| progress_of(node).is_caught_up);
        let by_any = before.iter().filter(|_| !waits).map(reached).fold(by_newest, Offset::max);
        let has = |end| move |node| progress_of(node).reached >= end;
        if by_any >= self.began {
            debug_assert!(self.can_advance(has(by_any)), "no write quorum has reached {by_any}");
            self.committed = self.committed.max(by_any);
        }
        if is_copied && by_newest >= self.committed.max(self.began) {
            self.quorums.drain(..self.quorums.len() - 1);
            debug_assert!(self.can_advance(has(self.committed)), "only dropped sets had {self:?}");
        }
        let is_valid = self.committed == Offset::ZERO || self.covers_start();
        assert!(is_valid, "inherited records must be committed all at once: {self:?}");
        self.committed
    }

    /// Returns the offset below which every record is committed.
    #[must_use]
    pub const fn committed(&self) -> Offset {
        self.committed
    }

    /// Returns the offset after the last record that the leader had when the epoch started.
    #[must_use]
    pub const fn began(&self) -> Offset {
        self.began
    }

    /// Returns whether all records that the leader had when the epoch started are committed.
    #[must_use]
    pub fn covers_start(&self) -> bool {
        self.committed >= self.began
    }

    /// Returns whether a quorum of the newest replica set has every committed record, so that the earlier sets are no
    /// longer needed.
    #[must_use]
    pub fn is_established(&self) -> bool {
        self.quorums.len() == 1 && self.covers_start()
    }

    /// Returns whether a node belongs to a quorum set that is still in effect.
    #[must_use]
    pub fn includes(&self, node: NodeId) -> bool {
        self.quorums.iter().any(|quorum| quorum.replicas.contains(&node))
    }

    /// Returns whether the replicas that satisfy `is_heard` are enough to commit records.
    #[must_use]
    pub fn can_advance(&self, is_heard: impl Fn(NodeId) -> bool) -> bool {
        self.quorums.iter().any(|quorum| quorum.is_met(&is_heard))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quorum(replicas: &[u64], writes: usize) -> Quorum {
        Quorum { replicas: replicas.iter().copied().map(NodeId::new).collect(), writes }
    }

    #[test]
    fn a_record_is_committed_once_a_write_quorum_has_it() {
        let reached = |writes| {
            let quorum = quorum(&[1, 2, 3, 4, 5], writes);
            quorum.reached(|node| Offset::new(node.get() * 10)).get()
        };
        assert_eq!([1, 2, 3, 4, 5].map(reached), [50, 40, 30, 20, 10]);
    }

    #[test]
    fn an_epoch_is_sealed_when_no_write_quorum_is_left_without_a_seal() {
        for writes in 1..=5 {
            let sealed =
                |by: u64| quorum(&[1, 2, 3, 4, 5], writes).is_sealed(|node| node.get() <= by);
            assert_eq!((0..=5).find(|by| sealed(*by)), Some(6 - writes as u64), "{writes} writes");
        }
    }

    /// Advances the commit point, given the offsets that nodes 1 to 4 have reached. Nodes with an id above `lagging`
    /// keep up.
    fn advance(point: &mut CommitPoint, reached: [u64; 4], lagging: u64) -> u64 {
        let progress = |node: NodeId| {
            let reached = reached[usize::try_from(node.get() - 1).unwrap()];
            Progress { reached: Offset::new(reached), is_caught_up: node.get() > lagging }
        };
        point.advance(progress).get()
    }

    #[test]
    fn nothing_is_committed_before_a_quorum_has_the_leaders_initial_log() {
        let mut point = CommitPoint::new(vec![quorum(&[1, 2, 3], 2)], Offset::new(10));
        assert_eq!(advance(&mut point, [12, 9, 8, 0], 0), 0);
        assert!(!point.covers_start() && !point.is_established());
        assert_eq!(advance(&mut point, [12, 10, 8, 0], 0), 10);
        assert!(point.is_established());
        assert_eq!(advance(&mut point, [12, 0, 8, 0], 0), 10, "it never goes back");
    }

    #[test]
    fn replicas_that_were_added_hold_nothing_up_until_they_have_caught_up() {
        let quorums = vec![quorum(&[1], 1), quorum(&[2, 3, 4], 2)];
        let mut point = CommitPoint::new(quorums, Offset::new(10));
        assert_eq!(advance(&mut point, [20, 5, 0, 0], 4), 20);
        assert!(point.covers_start() && !point.is_established());
        assert_eq!(advance(&mut point, [30, 19, 19, 0], 0), 20, "now it waits for them");
        assert!(!point.is_established());
        assert_eq!(advance(&mut point, [40, 25, 25, 0], 0), 25);
        assert!(point.is_established());
        assert_eq!(advance(&mut point, [50, 26, 26, 0], 4), 26, "the old replicas do not count");
    }

    #[test]
    fn a_moved_replica_counts_until_every_new_replica_has_caught_up() {
        let quorums = vec![quorum(&[2, 3, 4], 2), quorum(&[1, 2, 3], 2)];
        let mut point = CommitPoint::new(quorums, Offset::new(10));
        point.require_all_copies();
        assert_eq!(advance(&mut point, [0, 20, 20, 20], 1), 20);
        assert_eq!(advance(&mut point, [5, 30, 20, 30], 1), 30, "node 4 stands in for node 3");
        assert_eq!(advance(&mut point, [25, 40, 40, 40], 0), 40, "node 1 delays no append");
        assert!(!point.is_established() && point.includes(NodeId::new(4)));
        assert_eq!(advance(&mut point, [30, 50, 50, 50], 0), 50);
        assert!(point.is_established() && !point.includes(NodeId::new(4)));
    }
}
