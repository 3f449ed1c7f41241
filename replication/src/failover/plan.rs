//! The steps of one planning round: sealing replicas, choosing a leader, and collecting the resulting commands.

use super::{
    CANDIDATE_WAIT, Command, CoordinatorView, Health, MoveTarget, PROPOSAL_WAIT, Partition,
    PartitionFailover, Plan, Reply, SealResponse,
};
use crate::epochs::{self, Leaders, Leadership};
use crate::evidence::ReplicaCondition;
use crate::ids::NodeId;
use crate::limits::QUORUM_SETS_MAX;
use crate::quorum::Quorum;
use pyralog_log::ids::{Epoch, Offset};
use pyralog_runtime::time::Monotonic;
use std::collections::BTreeMap;

impl<'a> Plan<'a> {
    pub(super) fn new(now: Monotonic, view: &'a CoordinatorView<'a>) -> Self {
        Self {
            now,
            view,
            wake: Monotonic::MAX,
            seals: BTreeMap::new(),
            begin: BTreeMap::new(),
            establish: BTreeMap::new(),
            leader_counts: None,
            returned: 0,
        }
    }

    /// Returns the incarnation of a node if the node responds.
    pub(super) fn incarnation_of(&self, node: NodeId) -> Option<u64> {
        if let Health::Alive { life } = self.view.health_of(node) { Some(life) } else { None }
    }

    pub(super) fn leads(&mut self, node: NodeId) -> &mut usize {
        self.leader_counts.get_or_insert_with(self.view.count_leaders).entry(node).or_default()
    }

    pub(super) fn wake_at(&mut self, at: Monotonic) {
        if at > self.now {
            self.wake = self.wake.min(at);
        }
    }

    /// Proposes `Establish` for the epoch that the leader reported as established, and discards reports about past
    /// epochs.
    pub(super) fn establish(&mut self, partition: Partition<'_>, case: &mut PartitionFailover) {
        let Some(current) = partition.current else { return };
        if case.resigned_epoch < current.epoch {
            case.resigned_epoch = Epoch::ZERO;
        }
        let (epoch, propose) = &mut case.established;
        if *epoch < current.epoch || *epoch == current.epoch && current.quorums.len() == 1 {
            *epoch = Epoch::ZERO;
        } else if *epoch == current.epoch {
            if self.now >= *propose {
                self.establish.insert(partition.key, *epoch);
                *propose = self.now + PROPOSAL_WAIT;
            }
            self.wake_at(*propose);
        }
    }

    /// Returns whether the next epoch may have different replicas, given the current epoch's quorum sets. This is
    /// allowed if the previous reassignment has finished, or if it can never finish because one of its new replicas was
    /// removed. A return to an earlier set is always allowed, because it only reorders the sets.
    pub(super) fn may_change(&self, quorums: &[Quorum], wanted: &Quorum) -> bool {
        let is_reverted = quorums.iter().rev().skip(1).any(|set| set == wanted);
        let newest = quorums.last().into_iter().flat_map(|set| &set.replicas);
        let is_stuck = newest.into_iter().any(|node| self.view.removed.contains(node));
        quorums.len() == 1 || is_reverted || is_stuck && quorums.len() < QUORUM_SETS_MAX
    }

    /// Returns the quorum set of the next epoch. It differs from the current set only if a change is allowed and the
    /// new replicas respond.
    pub(super) fn next_quorum<'b>(&self, partition: Partition<'b>) -> &'b Quorum {
        let wanted = &partition.desired.quorum;
        let Some(current) = partition.current else { return wanted };
        let Some(newest) = current.quorums.last() else { return wanted };
        let is_there =
            |node: &NodeId| newest.replicas.contains(node) || self.incarnation_of(*node).is_some();
        let changes =
            self.may_change(&current.quorums, wanted) && wanted.replicas.iter().all(is_there);
        if changes { wanted } else { newest }
    }

    /// Asks the replicas to seal the epoch, and proposes the next epoch once a replica is eligible to lead. Returns the
    /// new leader if this call proposes one.
    pub(super) fn advance(
        &mut self,
        partition: Partition<'_>,
        case: &mut PartitionFailover,
    ) -> Option<NodeId> {
        let now = self.now;
        let key = partition.key;
        let sets = partition.quorums();
        let round = case.round.as_mut()?;
        assert_eq!(round.epoch, partition.epoch(), "an election must seal the current epoch");
        for node in sets.iter().flat_map(|set| &set.replicas) {
            let has_restarted = self.incarnation_of(*node) != round.incarnations.get(node).copied();
            let retry = match round.replies.get(node) {
                None => now,
                // An operator may have accepted the loss while the node was stopped.
                Some(Reply::Sealed(it))
                    if it.condition == ReplicaCondition::Lost && has_restarted =>
                {
                    now
                }
                Some(Reply::Refused { retry }) => *retry,
                Some(Reply::Pending | Reply::Sealed(_)) => continue,
            };
            self.wake_at(retry);
            if let Some(incarnation) = self.incarnation_of(*node).filter(|_| retry <= now) {
                round.incarnations.insert(*node, incarnation);
                self.seals.entry(*node).or_default().push((key, round.epoch));
                round.replies.insert(*node, Reply::Pending);
            }
        }
        let leader = self.choose_leader(partition, case, &sets)?;
        self.check_election(leader, &sets, &case.round.as_ref()?.replies);
        // Elect the process that has reported its log. If the node has restarted since, an in-memory replica has lost
        // that log. The epoch then has no leader, and the next election queries the replica again.
        let sealed_by = case.round.as_ref()?.incarnations.get(&leader).copied();
        let incarnation = sealed_by.or(self.incarnation_of(leader))?;
        let newest = self.next_quorum(partition);
        let mut quorums = if partition.current.is_none() { sets } else { Vec::new() };
        quorums.retain(|set| set != newest);
        debug_assert!(newest.is_valid(), "the other voters would reject {newest:?}");
        quorums.push(newest.clone());
        let epoch = partition.epoch().next()?;
        let low = low_watermark_for(leader, &case.round.as_ref()?.replies);
        self.begin.insert(key, Leadership { epoch, leader, incarnation, quorums, low });
        let propose = now + PROPOSAL_WAIT;
        case.round.as_mut()?.propose = propose;
        self.wake_at(propose);
        Some(leader)
    }

    /// Returns the best replica that is eligible to lead the next epoch. Returns `None` if no replica is eligible, or
    /// while a better replica may still respond.
    pub(super) fn choose_leader(
        &mut self,
        partition: Partition<'_>,
        case: &PartitionFailover,
        sets: &[Quorum],
    ) -> Option<NodeId> {
        let round = case.round.as_ref()?;
        let order = &partition.desired.order;
        if self.now < round.propose {
            self.wake_at(round.propose);
            return None;
        }
        let answer = |(node, reply): (&NodeId, &Reply)| match reply {
            Reply::Sealed(sealed) => Some((*node, *sealed)),
            Reply::Pending | Reply::Refused { .. } => None,
        };
        let answers: BTreeMap<_, _> = round.replies.iter().filter_map(answer).collect();
        let last = partition.current.filter(|current| current.epoch == case.resigned_epoch);
        let preference = |node: &NodeId| {
            let has_given_up = last.is_some_and(|last| last.leader == *node);
            // The last leader may have given up because of corrupt records. In that case, prefer the eligible replica
            // with the shortest log. A write quorum needs no records from that replica, so it can lead even if some of
            // its own records are corrupt.
            let rank = last.and_then(|_| answers.get(node)).map(|own| own.rank);
            let place = order.iter().position(|other| other == node).unwrap_or(order.len());
            let is_avoided = (self.view.is_last_resort)(partition.key, *node);
            let has_handed_over = (self.view.has_handed_over)(partition.key, *node);
            (
                has_handed_over,
                has_given_up,
                rank,
                case.moving != Some(MoveTarget::Node(*node)),
                is_avoided,
                place,
            )
        };
        let is_alive = |node: &NodeId| self.incarnation_of(*node).is_some();
        // A leader that has not restarted has every record of its epoch, whatever the other replicas have lost.
        let has_witness = partition.current.is_some_and(|current| {
            round.incarnations.get(&current.leader) == Some(&current.incarnation)
                && answers.get(&current.leader).is_some_and(|it| {
                    it.condition == ReplicaCondition::Complete && it.rank.0 == current.epoch
                })
        });
        // If no further replica can ever respond, nothing more can be learned, so the highest-ranked replica may lead.
        // If it lacks a committed record, a whole write quorum has lost that record. The log's durability level accepts
        // this risk for unsynced records, but only an operator can accept it for a replica that has lost synced state.
        let is_settled = sets.iter().flat_map(|set| &set.replicas).all(|node| {
            let counts = |it: &SealResponse| it.condition != ReplicaCondition::Lost || has_witness;
            answers.get(node).is_some_and(counts) || self.view.removed.contains(node)
        });
        let has_finals = |own: &SealResponse| {
            let is_highest = || answers.values().all(|other| other.rank <= own.rank);
            own.condition != ReplicaCondition::Lost
                && (has_committed_records(own.rank, sets, &answers) || is_settled && is_highest())
        };
        let may_lead = |node| sets.is_empty() || answers.get(node).is_some_and(has_finals);
        let candidates =
            answers.keys().chain(order).filter(|node| is_alive(node) && may_lead(node));
        let best = candidates.copied().min_by_key(preference)?;
        let favourite = order.iter().copied().filter(is_alive).min_by_key(preference);
        let is_awaited = round.replies.values().any(|reply| matches!(reply, Reply::Pending));
        let patience = round.started + CANDIDATE_WAIT;
        if Some(best) != favourite && is_awaited && self.now < patience {
            self.wake_at(patience);
            return None;
        }
        Some(best)
    }

    /// Checks that the recovery quorum intersects every write quorum: each has a sealed replica that is not ahead of
    /// `leader`, unless an operator has removed that replica.
    fn check_election(&self, leader: NodeId, sets: &[Quorum], replies: &BTreeMap<NodeId, Reply>) {
        if sets.is_empty() {
            return; // The partition is new.
        }
        let Some(Reply::Sealed(own)) = replies.get(&leader) else {
            unreachable!("node {leader} is elected without a seal")
        };
        assert_ne!(own.condition, ReplicaCondition::Lost, "node {leader} must not lead");
        let is_covered = |node| {
            matches!(replies.get(&node), Some(Reply::Sealed(it)) if it.rank <= own.rank)
                || self.view.removed.contains(&node)
        };
        debug_assert!(
            sets.iter().all(|set| set.is_sealed(is_covered)),
            "a write quorum of {sets:?} may have records that node {leader} lacks: {replies:?}"
        );
    }

    /// Appends the collected commands to `out`, and returns the time at which to plan again.
    pub(super) fn finish(self, out: &mut Vec<Command>) -> Monotonic {
        let Self { wake, seals, begin, establish, .. } = self;
        out.extend(seals.into_iter().map(|(node, partitions)| Command::Seal { node, partitions }));
        if !begin.is_empty() {
            let leaders = Leaders(begin);
            out.push(Command::Propose(epochs::Command::Begin { leaders }));
        }
        if !establish.is_empty() {
            out.push(Command::Propose(epochs::Command::Establish { epochs: establish }));
        }
        wake
    }
}

/// Returns whether a replica with this rank has every record that may be committed in any of the `sets`, and may
/// therefore lead.
///
/// A committed record was stored on a write quorum of some set. Call a replica *suspect* if it may have had a record
/// that the candidate lacks: it has a higher rank, has not responded, or has lost records. The candidate may lead if no
/// write quorum consists only of suspect replicas. A rank includes corrupt records, because corruption never proves that
/// a record is uncommitted.
fn has_committed_records(
    rank: (Epoch, Offset),
    sets: &[Quorum],
    answers: &BTreeMap<NodeId, SealResponse>,
) -> bool {
    let may_hide = |node| {
        answers.get(&node).is_none_or(|other: &SealResponse| {
            other.condition != ReplicaCondition::Complete || other.rank > rank
        })
    };
    sets.iter().all(|set| !set.is_met(may_hide))
}

/// Returns the highest low watermark of the replicas, or zero if the next leader has no records below that offset. The
/// next leader may have missed a truncation, because a truncation is acknowledged once any write quorum has applied it.
fn low_watermark_for(leader: NodeId, replies: &BTreeMap<NodeId, Reply>) -> Offset {
    let low_of = |(node, reply): (&NodeId, &Reply)| match reply {
        Reply::Sealed(sealed) => Some((sealed.low, *node == leader)),
        _ => None,
    };
    replies.iter().filter_map(low_of).max().filter(|it| !it.1).unwrap_or_default().0
}
