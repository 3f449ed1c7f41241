//! Elects the leaders of partitions. This is the decision logic of a partition's coordinator, which is the leader of
//! its Raft group.
//!
//! When a partition needs a new leader, the coordinator asks its replicas to seal the current epoch, so that they
//! accept nothing more from the old leader. Each replica reports how far its log extends. The next epoch starts when
//! the responses prove that one replica has every record that may be committed; see `has_committed_records`. All
//! partitions that need a leader are batched, with one request per node.
//!
//! On every call, [`Failover::plan`] compares the actual state with the desired state from scratch. A lost event can
//! therefore delay a decision, but cannot cause a wrong one. Safety depends only on the seal responses, and on the rule
//! in [`epochs`] that a new epoch must directly follow the current one. Concurrent coordinators, or a coordinator with
//! a stale view, only slow down elections.

mod backoff;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pyralog_log::ids::{Epoch, Offset};
use pyralog_runtime::time::Monotonic;

use self::backoff::ElectionBackoff;
use crate::epochs::{self, Leadership};
use crate::evidence::ReplicaCondition;
use crate::ids::{NodeId, PartitionKey};
use crate::quorum::Quorum;

/// Time to wait for a better candidate once an eligible one is found: the duration of a few fsyncs.
const CANDIDATE_WAIT: Duration = Duration::from_millis(50);
/// Delay before a failed seal request is retried. It is long enough for a full queue to drain.
const SEAL_RETRY: Duration = Duration::from_millis(100);
/// Delay before a command that had no effect is proposed again. It is far longer than a Raft commit takes.
const PROPOSAL_WAIT: Duration = Duration::from_secs(1);
/// Initial and maximum backoff between elections for a leaderless partition. The backoff doubles while new leaders keep
/// failing.
const URGENT_BACKOFF: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(5)];
/// Initial and maximum backoff between attempts to replace a working leader. Each attempt interrupts writes for a few
/// milliseconds.
const PLANNED_BACKOFF: [Duration; 2] = [Duration::from_secs(1), Duration::from_mins(5)];
/// Time without a failure after which a partition or Raft group is considered healthy again.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// Maximum number of leaderships that move back to their preferred nodes in one round. `BALANCE_INTERVAL` is the delay
/// between rounds.
const MOVES_PER_ROUND: usize = 16;
const BALANCE_INTERVAL: Duration = Duration::from_secs(1);
/// Initial and maximum backoff before leadership is offered again to a node that was missing records. The backoff gives
/// the node time to catch up.
const LAGGING_BACKOFF: [Duration; 2] = [STABLE_AFTER, Duration::from_mins(10)];
/// Maximum number of attempts to move leadership to the node that an operator chose.
const MOVE_ATTEMPTS: u32 = 5;
/// Time for which balancing leaves a partition with the leader that an operator chose. It is long enough to restart the
/// previous leader, and equals the interval at which Kafka checks the balance of its leaders.
const TRANSFER_HOLD: Duration = Duration::from_mins(5);

/// The health of a node, as observed by another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// The node's health is not known yet.
    #[default]
    Unknown,
    /// The node responds.
    Alive {
        /// The node's incarnation: a random number that its process generated at startup.
        life: u64,
    },
    /// The node does not respond.
    Silent,
    /// The node's process has exited.
    Gone,
}

/// The desired replication of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredReplication {
    /// The replicas and the size of their write quorum.
    pub quorum: Quorum,
    /// The same replicas as in `quorum`, with the preferred leader first.
    pub order: Vec<NodeId>,
    /// The node that stored the partition alone before it was replicated.
    pub origin: Option<NodeId>,
}

/// The coordinator's view of the cluster.
pub struct CoordinatorView<'a> {
    /// Returns the number of partitions that each node leads.
    pub count_leaders: &'a dyn Fn() -> BTreeMap<NodeId, usize>,
    /// The health of all members, this node included.
    pub health: &'a BTreeMap<NodeId, Health>,
    /// Returns whether a node is a last resort, which should lead the partition only if no other node can.
    pub is_last_resort: &'a dyn Fn(PartitionKey, NodeId) -> bool,
    /// Returns whether a node has stopped leading a partition because of its disk. The node cannot always report this
    /// itself.
    pub has_handed_over: &'a dyn Fn(PartitionKey, NodeId) -> bool,
    /// Former members, which will never respond again.
    pub removed: &'a BTreeSet<NodeId>,
    /// Whether leaderships return to their preferred nodes automatically.
    pub balances_leaders: bool,
}

impl CoordinatorView<'_> {
    pub(crate) fn health_of(&self, node: NodeId) -> Health {
        let heard = self.health.get(&node).copied().unwrap_or_default();
        if self.removed.contains(&node) { Health::Gone } else { heard }
    }
}

/// A replica's response after it has sealed an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealResponse {
    /// The replica's [`History::rank`](pyralog_log::partition::History::rank).
    pub rank: (Epoch, Offset),
    /// Whether the replica still has every record that it ever acknowledged to a leader.
    pub condition: ReplicaCondition,
    /// The leader's low watermark.
    pub low: Offset,
}

/// An action that the coordinator asks its caller to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Asks a node to seal epochs. The caller must report each result with [`Failover::record_seal`].
    Seal {
        /// The node to send the request to.
        node: NodeId,
        /// The partitions, each with the epoch to seal.
        partitions: Vec<(PartitionKey, Epoch)>,
    },
    /// Proposes a command to the Raft group.
    Propose(epochs::Command),
}

/// The coordinator's failover state. A new coordinator starts without any, and leaders then report
/// again which epochs they have established or given up.
#[derive(Debug, Default)]
pub struct Failover {
    /// Partitions with a pending or recent election, report or leader move.
    elections: BTreeMap<PartitionKey, PartitionFailover>,
    /// The last time at which a partition had no leader or a replica was unreachable.
    last_disruption: Monotonic,
    /// The last time at which leaderships were moved back to their preferred nodes.
    balanced: Monotonic,
    /// The backoff of each preferred leader that could not take its leadership back because it was missing records.
    lagging: BTreeMap<NodeId, ElectionBackoff>,
}

/// The failover state of one partition.
#[derive(Debug, Default)]
struct PartitionFailover {
    round: Option<ElectionRound>,
    urgent: ElectionBackoff,
    planned: ElectionBackoff,
    /// The placement that the planned elections were for. New replicas or a new write quorum do not wait for their
    /// backoff.
    planned_for: Option<DesiredReplication>,
    /// The epoch that the partition's leader has given up.
    resigned_epoch: Epoch,
    /// The epoch that the leader reported as established, and the time at which to propose the `Establish` command to
    /// the Raft group.
    established: (Epoch, Monotonic),
    /// The leader move that an operator has requested, if any.
    moving: Option<MoveTarget>,
    /// The leader that an operator chose, and the time until which balancing must not replace it.
    held: (NodeId, Monotonic),
}

/// The target of a leader move that an operator has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MoveTarget {
    /// Any replica other than the current leader.
    Other,
    Node(NodeId),
}

/// The election of the next epoch's leader.
#[derive(Debug)]
struct ElectionRound {
    /// The epoch being sealed.
    epoch: Epoch,
    cause: ElectionCause,
    started: Monotonic,
    /// The earliest time to propose the next leader, or to repeat the proposal.
    propose: Monotonic,
    replies: BTreeMap<NodeId, Reply>,
    /// The incarnation of each node when it was last asked to seal.
    incarnations: BTreeMap<NodeId, u64>,
}

#[derive(Clone, Copy, Debug)]
enum Reply {
    Pending,
    Refused { retry: Monotonic },
    Sealed(SealResponse),
}

/// The reason why a partition needs a new leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ElectionCause {
    /// The partition has no leader.
    Leaderless,
    /// The leader or the replica set should change.
    Planned,
    /// The leader has more than its share of leaderships, and the preferred leader has fewer.
    Balance,
}

/// The current and the desired state of a partition.
#[derive(Clone, Copy)]
pub struct Partition<'a> {
    /// The partition.
    pub key: PartitionKey,
    /// Its placement.
    pub desired: &'a DesiredReplication,
    /// Its committed leadership, or `None` if it has never had a leader.
    pub current: Option<&'a Leadership>,
}

/// The state of one [`Failover::plan`] call. It collects the commands to send after all partitions have been checked.
struct Plan<'a> {
    now: Monotonic,
    view: &'a CoordinatorView<'a>,
    /// The time at which to plan again.
    wake: Monotonic,
    seals: BTreeMap<NodeId, Vec<(PartitionKey, Epoch)>>,
    begin: BTreeMap<PartitionKey, Leadership>,
    establish: BTreeMap<PartitionKey, Epoch>,
    /// The number of partitions that each node leads, once balancing has needed it.
    leader_counts: Option<BTreeMap<NodeId, usize>>,
    /// The number of leaderships that this call moves back to their preferred nodes.
    returned: usize,
}

impl Failover {
    /// Appends to `out` the commands that should be executed now for these partitions, and returns the deadline for
    /// their next call. Also call this when `view` changes, or a response or report arrives for a partition.
    pub fn plan<'a>(
        &mut self,
        now: Monotonic,
        view: &CoordinatorView<'_>,
        partitions: impl IntoIterator<Item = Partition<'a>>,
        out: &mut Vec<Command>,
    ) -> Monotonic {
        let mut plan = Plan::new(now, view);
        if self.last_disruption == Monotonic::ZERO {
            self.last_disruption = now;
        }
        for partition in partitions {
            let mut case = self.elections.remove(&partition.key).unwrap_or_default();
            plan.establish(partition, &mut case);
            self.drive_election(&mut plan, partition, &mut case);
            if case.is_open(now) {
                self.elections.insert(partition.key, case);
            }
        }
        plan.finish(out)
    }

    /// Discards the state of a partition that this node no longer coordinates.
    pub fn forget(&mut self, partition: PartitionKey) {
        self.elections.remove(&partition);
    }

    /// Records that the cluster was disrupted, which postpones leader balancing.
    pub const fn disrupted(&mut self, now: Monotonic) {
        self.last_disruption = now;
    }

    /// Records a node's response to a seal request. `None` means that the request failed or has an unknown outcome.
    pub fn record_seal(
        &mut self,
        now: Monotonic,
        node: NodeId,
        (key, epoch): (PartitionKey, Epoch),
        response: Option<SealResponse>,
    ) {
        let reply = response.map_or(Reply::Refused { retry: now + SEAL_RETRY }, Reply::Sealed);
        let round = self.elections.get_mut(&key).and_then(|case| case.round.as_mut());
        if let Some(round) = round.filter(|round| round.epoch == epoch) {
            round.replies.insert(node, reply);
        }
    }

    /// Handles a leader's report that the newest quorum set has every committed record, and that the leader no longer
    /// relies on other sets.
    pub fn established(&mut self, partition: PartitionKey, epoch: Epoch) {
        self.elections.entry(partition).or_default().established = (epoch, Monotonic::ZERO);
    }

    /// Records that the leader of an epoch has stopped leading it, or cannot lead it.
    pub fn given_up(&mut self, partition: PartitionKey, epoch: Epoch) {
        let case = self.elections.entry(partition).or_default();
        // A leader also reports that it has given up when an election seals its epoch. Ignore the report in that case,
        // because the leader is still a good candidate for the next epoch.
        if case.round.as_ref().is_none_or(|round| round.epoch != epoch) {
            case.resigned_epoch = epoch;
        }
    }

    /// Starts a leader move that an operator requested. The target is `to`, or any other replica if `to` is `None`. The
    /// move is abandoned after several attempts in which the target was missing records.
    pub fn move_leader(&mut self, partition: PartitionKey, to: Option<NodeId>) {
        let case = self.elections.entry(partition).or_default();
        let target = to.map_or(MoveTarget::Other, MoveTarget::Node);
        (case.moving, case.planned) = (Some(target), ElectionBackoff::default());
    }

    /// Starts or continues an election if the partition needs a new leader.
    fn drive_election(
        &mut self,
        plan: &mut Plan<'_>,
        partition: Partition<'_>,
        case: &mut PartitionFailover,
    ) {
        let (now, epoch) = (plan.now, partition.epoch());
        if !partition.desired.order.iter().all(|node| plan.incarnation_of(*node).is_some()) {
            self.last_disruption = now;
        }
        if case.round.as_ref().is_none_or(|round| round.epoch != epoch) {
            case.round = None;
            let Some(reason) = self.cause(plan, partition, case) else { return };
            let (pace, pauses) = match reason {
                ElectionCause::Leaderless => (&mut case.urgent, URGENT_BACKOFF),
                ElectionCause::Planned | ElectionCause::Balance => {
                    if case.planned_for.as_ref() != Some(partition.desired) {
                        case.planned_for = Some(partition.desired.clone());
                        case.planned = ElectionBackoff::default();
                    }
                    (&mut case.planned, PLANNED_BACKOFF)
                }
            };
            if !pace.attempt(now, pauses) {
                plan.wake_at(pace.next);
                return;
            }
            let (replies, incarnations) = Default::default();
            case.round = Some(ElectionRound {
                epoch,
                cause: reason,
                started: now,
                propose: now,
                replies,
                incarnations,
            });
        }
        let favourite = partition.desired.order[0];
        if let Some(leader) = plan.advance(partition, case)
            && case.round.as_ref().is_some_and(|round| round.cause == ElectionCause::Balance)
            && leader != favourite
        {
            self.lagging.entry(favourite).or_default().attempt(now, LAGGING_BACKOFF);
        }
    }

    /// Returns the reason why a partition needs a new leader, if it needs one.
    fn cause(
        &mut self,
        plan: &mut Plan<'_>,
        partition: Partition<'_>,
        case: &mut PartitionFailover,
    ) -> Option<ElectionCause> {
        let now = plan.now;
        let Some(current) = partition.current.filter(|current| {
            let health = plan.view.health_of(current.leader);
            let is_there =
                [Health::Alive { life: current.incarnation }, Health::Unknown].contains(&health);
            let has_handed_over = (plan.view.has_handed_over)(partition.key, current.leader);
            is_there && !has_handed_over && case.resigned_epoch != current.epoch
        }) else {
            self.last_disruption = now;
            return Some(ElectionCause::Leaderless);
        };
        // Replace a working leader only while all replicas respond. Otherwise the election could stall: it may need the
        // unresponsive replica's seal, and the other replicas cannot undo their seals.
        let is_there = |node: &NodeId| {
            plan.incarnation_of(*node).is_some() || plan.view.removed.contains(node)
        };
        let wanted = &partition.desired.quorum;
        let mut sealers =
            required_sealers(&current.quorums, wanted).iter().flat_map(|set| &set.replicas);
        if !plan.may_change(&current.quorums, wanted) || !sealers.all(is_there) {
            return None;
        }
        let (leader, order) = (current.leader, &partition.desired.order);
        let avoids = |node| (plan.view.is_last_resort)(partition.key, node);
        let can_lead = |node: &NodeId| {
            *node != leader && plan.incarnation_of(*node).is_some() && !avoids(*node)
        };
        if case.moving == Some(MoveTarget::Other) {
            case.moving = order.iter().copied().find(can_lead).map(MoveTarget::Node);
        }
        if case.moving == Some(MoveTarget::Node(leader)) {
            (case.moving, case.held) = (None, (leader, now + TRANSFER_HOLD));
        } else if case.planned.attempts >= MOVE_ATTEMPTS {
            case.moving = None;
        }
        let is_moving = matches!(case.moving, Some(MoveTarget::Node(node)) if plan.incarnation_of(node).is_some());
        // A leader without a replica cannot delete its files, so even a node of last resort takes over from it.
        let is_outside = !current.quorums.iter().any(|set| set.replicas.contains(&leader));
        let is_misplaced = avoids(leader) || !order.contains(&leader);
        if is_moving
            || is_outside
            || is_misplaced && order.iter().any(can_lead)
            || Some(plan.next_quorum(partition)) != current.quorums.last()
        {
            return Some(ElectionCause::Planned);
        }
        if case.held.0 == leader && now < case.held.1 {
            plan.wake_at(case.held.1);
            return None;
        }
        can_lead(&order[0]).then(|| self.balance(plan, leader, order[0]))?
    }

    /// Decides whether a leadership returns to its preferred node now. It does so only if the difference between the two
    /// nodes shrinks, so leaderships never move back and forth.
    fn balance(
        &mut self,
        plan: &mut Plan<'_>,
        leader: NodeId,
        favourite: NodeId,
    ) -> Option<ElectionCause> {
        let now = plan.now;
        if !plan.view.balances_leaders || *plan.leads(leader) <= *plan.leads(favourite) + 1 {
            return None;
        }
        let lagging = self.lagging.get(&favourite).map_or(Monotonic::ZERO, |pace| pace.next);
        let pause = if plan.returned == 0 { self.balanced + BALANCE_INTERVAL } else { now };
        let due = lagging.max(pause).max(self.last_disruption + STABLE_AFTER);
        if now < due || plan.returned == MOVES_PER_ROUND {
            plan.wake_at(due.max(now + BALANCE_INTERVAL));
            return None;
        }
        self.balanced = now;
        plan.returned += 1;
        *plan.leads(leader) -= 1;
        *plan.leads(favourite) += 1;
        Some(ElectionCause::Balance)
    }
}

/// Returns the sets whose replicas must all respond to a planned election. A move that is cancelled does not need its new
/// replicas, unless they could have committed a record on their own.
fn required_sealers<'a>(quorums: &'a [Quorum], wanted: &'a Quorum) -> &'a [Quorum] {
    let is_reverted = quorums.iter().rev().skip(1).any(|set| set == wanted);
    let is_abandoned = |node| !wanted.replicas.contains(&node);
    if is_reverted && !quorums.iter().any(|set| set.is_met(is_abandoned)) {
        std::slice::from_ref(wanted)
    } else {
        quorums
    }
}

impl PartitionFailover {
    /// Returns whether this state is still needed.
    fn is_open(&self, now: Monotonic) -> bool {
        let reports = self.resigned_epoch.max(self.established.0);
        let is_recent =
            |pace: &ElectionBackoff| pace.attempts > 0 && now < pace.next + STABLE_AFTER;
        self.round.is_some()
            || self.moving.is_some()
            || now < self.held.1
            || reports > Epoch::ZERO
            || is_recent(&self.urgent)
            || is_recent(&self.planned)
    }
}

impl Partition<'_> {
    /// Returns the current epoch.
    fn epoch(&self) -> Epoch {
        self.current.map_or(Epoch::ZERO, |current| current.epoch)
    }

    /// Returns the quorum sets that may hold committed records. A new partition has none.
    fn quorums(&self) -> Vec<Quorum> {
        let origin = self.desired.origin.map(|node| Quorum { replicas: vec![node], writes: 1 });
        let current = self.current.map(|current| current.quorums.clone());
        current.unwrap_or_else(|| origin.into_iter().collect())
    }
}

#[cfg(test)]
mod tests;
