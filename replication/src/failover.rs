//! Gives every partition of a group a leader: the decisions of the group's coordinator, which is its Raft leader.
//!
//! When a partition needs another leader, its replicas are asked to seal the epoch that counts, so that they take nothing more
//! from its leader. Each answers how far its log goes. The next epoch begins when the answers prove that a replica has every
//! record that may be final; see [`has_finals`]. All partitions that need a leader go through this together, with one request for
//! each node and one command for the group.
//!
//! [`Failover::plan`] compares what is with what should be, each time from the beginning, so a lost event delays it and cannot
//! mislead it. Nothing here is needed for safety beyond the answers to seals and the condition in [`epochs`]: several coordinators
//! at once, or one with an old view, only get in each other's way.

mod pace;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pyralog_log::ids::{Epoch, LogId, Offset};
use pyralog_runtime::time::Monotonic;

use self::pace::Pace;
use crate::epochs::{self, Epochs, Leaders, Leadership};
use crate::ids::{NodeId, PartitionKey};
use crate::limits::QUORUM_SETS_MAX;
use crate::quorum::Quorum;

/// How long a better candidate is waited for once one is found: some syncs.
const CANDIDATE_WAIT: Duration = Duration::from_millis(50);
/// When a replica is asked again that could not seal: by then a full queue is empty.
const SEAL_RETRY: Duration = Duration::from_millis(100);
/// When a command is proposed again that had no effect: far longer than a group takes to agree.
const PROPOSAL_WAIT: Duration = Duration::from_secs(1);
/// Pause before a partition without a leader gets the next one, if the last one was of no use. It doubles up to the second value.
const URGENT_PAUSE: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(5)];
/// The same for a leader that works and should be another one: each attempt interrupts writes for some milliseconds.
const PLANNED_PAUSE: [Duration; 2] = [Duration::from_secs(1), Duration::from_mins(5)];
/// Without trouble for so long, a partition or group is taken to be well again.
const CALM: Duration = Duration::from_secs(10);
/// How many leaders go back to the nodes that should lead at the same time, and the pause before the next ones.
const BALANCED_AT_ONCE: usize = 16;
const BALANCE_PAUSE: Duration = Duration::from_secs(1);
/// Pause before a node is to lead again that lacked records the last time: it takes some time to get them.
const LAGGING_PAUSE: [Duration; 2] = [CALM, Duration::from_mins(10)];
/// Attempts to make the node lead that an operator named.
const MOVE_ATTEMPTS: u32 = 5;

/// What a node hears of another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// Nothing yet.
    #[default]
    Unknown,
    /// It answers.
    Alive {
        /// The random number that its process drew at its start.
        life: u64,
    },
    /// It does not answer.
    Silent,
    /// Its process has ended.
    Gone,
}

/// How a partition should be replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// Its replicas, and how many of them must have a record.
    pub quorum: Quorum,
    /// The same replicas, the one first that should lead.
    pub order: Vec<NodeId>,
    /// The node that wrote its records alone before it had replicas.
    pub origin: Option<NodeId>,
}

/// What the coordinator knows.
pub struct View<'a> {
    /// The state of the group.
    pub epochs: &'a Epochs,
    /// The partitions of the group.
    pub wanted: &'a BTreeMap<PartitionKey, Wanted>,
    /// The health of all members, this node included.
    pub health: &'a BTreeMap<NodeId, Health>,
    /// Whether a node should not lead a partition if another can.
    pub avoids: &'a dyn Fn(PartitionKey, NodeId) -> bool,
    /// Whether a node has stopped leading a partition because of its disk. It cannot always report that itself.
    pub has_handed_over: &'a dyn Fn(PartitionKey, NodeId) -> bool,
    /// Nodes that were members and will never answer again.
    pub removed: &'a BTreeSet<NodeId>,
    /// Whether a log was deleted. A log that this node has not heard of yet was not.
    pub is_deleted: &'a dyn Fn(LogId) -> bool,
}

/// What a replica says once it has sealed an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sealed {
    /// [`History::rank`](pyralog_log::partition::History::rank).
    pub rank: (Epoch, Offset),
    /// Whether it still has every record that it ever acknowledged to a leader.
    pub has_all: bool,
    /// It has removed the records before.
    pub low: Offset,
}

/// What the coordinator has others do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Ask a node to seal these epochs. [`Failover::sealed`] or [`Failover::refused`] must follow for each of them.
    Seal {
        /// The node.
        node: NodeId,
        /// The partitions and epochs.
        partitions: Vec<(PartitionKey, Epoch)>,
    },
    /// Propose this to the group.
    Propose(epochs::Command),
}

/// See the module. Made anew when a node becomes the coordinator: leaders then report again what they have established or
/// given up.
#[derive(Debug, Default)]
pub struct Failover {
    /// Partitions with which something is going on.
    cases: BTreeMap<PartitionKey, Case>,
    /// When a partition last had no leader, or a replica was out of reach.
    trouble: Monotonic,
    /// When leaders were last sent back to the nodes that should lead.
    balanced: Monotonic,
    /// Nodes that lacked records when they were to lead again.
    lagging: BTreeMap<NodeId, Pace>,
}

/// What is going on with a partition.
#[derive(Debug, Default)]
struct Case {
    round: Option<Round>,
    urgent: Pace,
    planned: Pace,
    /// The epoch that its leader has given up.
    given_up: Epoch,
    /// The epoch that its leader has established, and when to propose that.
    established: (Epoch, Monotonic),
    /// An operator wants another leader.
    moving: Option<Target>,
}

/// The leader that an operator wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    /// Any other replica.
    Other,
    Node(NodeId),
}

/// The search for the leader of the next epoch.
#[derive(Debug)]
struct Round {
    /// The epoch that is sealed.
    epoch: Epoch,
    cause: Cause,
    began: Monotonic,
    /// When the next leader may be proposed, or proposed again.
    propose: Monotonic,
    replies: BTreeMap<NodeId, Reply>,
}

#[derive(Clone, Copy, Debug)]
enum Reply {
    Asked,
    Refused { retry: Monotonic },
    Sealed(Sealed),
}

/// Why a partition needs another leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// No node leads it.
    Leaderless,
    /// Its leader or its replicas should be others.
    Planned,
    /// Its leader leads more than its share, and the node that should lead it less.
    Balance,
}

/// A partition as it is and as it should be.
#[derive(Clone, Copy)]
struct Partition<'a> {
    key: PartitionKey,
    wanted: &'a Wanted,
    current: Option<&'a Leadership>,
}

/// One call of [`Failover::plan`], and what is sent when all partitions were looked at.
struct Plan<'a> {
    now: Monotonic,
    view: &'a View<'a>,
    /// When to look again.
    wake: Monotonic,
    seals: BTreeMap<NodeId, Vec<(PartitionKey, Epoch)>>,
    begin: BTreeMap<PartitionKey, Leadership>,
    establish: BTreeMap<PartitionKey, Epoch>,
    /// How many partitions each node leads.
    leads: BTreeMap<NodeId, usize>,
    /// How many leaders go back to the nodes that should lead.
    returned: usize,
}

/// Whether a replica of this rank has every record that may be final in one of the `sets`, so that it may lead.
///
/// A final record was on a write quorum of a set. So it is enough if no write quorum consists only of replicas that may have had
/// a record that the candidate lacks: those with a higher rank, those that have not answered, and those that have lost records.
/// If no replica is left that could answer, nothing more can be learned, and the replica that has most may lead: what it lacks was
/// lost by a whole write quorum. A rank counts damaged records, too: they may be final, and damage never proves that they are not.
fn has_finals(
    rank: (Epoch, Offset),
    sets: &[Quorum],
    answers: &BTreeMap<NodeId, Sealed>,
    removed: &BTreeSet<NodeId>,
) -> bool {
    let may_hide =
        |node| answers.get(&node).is_none_or(|other: &Sealed| !other.has_all || other.rank > rank);
    let mut replicas = sets.iter().flat_map(|set| &set.replicas);
    sets.iter().all(|set| !set.is_met(may_hide))
        || replicas.all(|node| answers.contains_key(node) || removed.contains(node))
            && answers.values().all(|other| other.rank <= rank)
}

/// Up to where others have removed records that the next leader still has, or zero: who was answered relies on a write quorum.
fn low_for(leader: NodeId, replies: &BTreeMap<NodeId, Reply>) -> Offset {
    let low_of = |(node, reply): (&NodeId, &Reply)| match reply {
        Reply::Sealed(sealed) => Some((sealed.low, *node == leader)),
        _ => None,
    };
    replies.iter().filter_map(low_of).max().filter(|it| !it.1).unwrap_or_default().0
}

impl Failover {
    /// What to do now. Returns when to call this again at the latest. Call it when anything in `view` has changed and when an
    /// answer or a report has come: once for all that came meanwhile, because it looks at every partition.
    pub fn plan(&mut self, now: Monotonic, view: &View<'_>, out: &mut Vec<Command>) -> Monotonic {
        let mut plan = Plan::new(now, view);
        if self.trouble == Monotonic::ZERO {
            self.trouble = now;
        }
        let mut cases = std::mem::take(&mut self.cases);
        for (key, wanted) in view.wanted {
            let mut case = cases.remove(key).unwrap_or_default();
            let partition = Partition { key: *key, wanted, current: view.epochs.get(*key) };
            plan.establish(partition, &mut case);
            self.pursue(&mut plan, partition, &mut case);
            if case.is_open(now) {
                self.cases.insert(*key, case);
            }
        }
        plan.finish(out)
    }

    /// A node has sealed these epochs.
    pub fn sealed(&mut self, node: NodeId, partitions: &[(PartitionKey, Epoch, Sealed)]) {
        for (key, epoch, sealed) in partitions {
            self.replied(node, (*key, *epoch), Reply::Sealed(*sealed));
        }
    }

    /// A node was asked to seal these epochs and did not, or it is not known whether it did.
    pub fn refused(&mut self, now: Monotonic, node: NodeId, partitions: &[(PartitionKey, Epoch)]) {
        for partition in partitions {
            self.replied(node, *partition, Reply::Refused { retry: now + SEAL_RETRY });
        }
    }

    fn replied(&mut self, node: NodeId, (key, epoch): (PartitionKey, Epoch), reply: Reply) {
        let round = self.cases.get_mut(&key).and_then(|case| case.round.as_mut());
        if let Some(round) = round.filter(|round| round.epoch == epoch) {
            round.replies.insert(node, reply);
        }
    }

    /// The leader of an epoch says that the newest quorum set has everything that is final, and that it counts no other.
    pub fn established(&mut self, partition: PartitionKey, epoch: Epoch) {
        self.cases.entry(partition).or_default().established = (epoch, Monotonic::ZERO);
    }

    /// The leader of an epoch does not lead it any more, or cannot.
    pub fn given_up(&mut self, partition: PartitionKey, epoch: Epoch) {
        let case = self.cases.entry(partition).or_default();
        // It says so too when its epoch is sealed. Then it may well lead the next one.
        if case.round.as_ref().is_none_or(|round| round.epoch != epoch) {
            case.given_up = epoch;
        }
    }

    /// An operator wants another node to lead: `to`, or any other replica. It is given up after some attempts in which that node
    /// lacked records.
    pub fn move_leader(&mut self, partition: PartitionKey, to: Option<NodeId>) {
        let case = self.cases.entry(partition).or_default();
        let target = to.map_or(Target::Other, Target::Node);
        (case.moving, case.planned) = (Some(target), Pace::default());
    }

    /// Has a partition get another leader if it needs one.
    fn pursue(&mut self, plan: &mut Plan<'_>, partition: Partition<'_>, case: &mut Case) {
        let (now, epoch) = (plan.now, partition.epoch());
        if !partition.wanted.order.iter().all(|node| plan.life(*node).is_some()) {
            self.trouble = now;
        }
        if case.round.as_ref().is_none_or(|round| round.epoch != epoch) {
            case.round = None;
            let Some(reason) = self.cause(plan, partition, case) else { return };
            let (pace, pauses) = match reason {
                Cause::Leaderless => (&mut case.urgent, URGENT_PAUSE),
                Cause::Planned | Cause::Balance => (&mut case.planned, PLANNED_PAUSE),
            };
            if !pace.attempt(now, pauses) {
                plan.wake_at(pace.next);
                return;
            }
            let replies = BTreeMap::new();
            case.round = Some(Round { epoch, cause: reason, began: now, propose: now, replies });
        }
        let favourite = partition.wanted.order[0];
        if let Some(leader) = plan.advance(partition, case)
            && case.round.as_ref().is_some_and(|round| round.cause == Cause::Balance)
            && leader != favourite
        {
            self.lagging.entry(favourite).or_default().attempt(now, LAGGING_PAUSE);
        }
    }

    /// Why a partition needs another leader, if it does.
    fn cause(
        &mut self,
        plan: &mut Plan<'_>,
        partition: Partition<'_>,
        case: &mut Case,
    ) -> Option<Cause> {
        let now = plan.now;
        let Some(current) = partition.current.filter(|current| {
            let health = plan.health(current.leader);
            let is_there =
                [Health::Alive { life: current.life }, Health::Unknown].contains(&health);
            let has_handed_over = (plan.view.has_handed_over)(partition.key, current.leader);
            is_there && !has_handed_over && case.given_up != current.epoch
        }) else {
            self.trouble = now;
            return Some(Cause::Leaderless);
        };
        // A replica that does not answer may be what a seal needs, and nothing undoes a seal. So a leader that works is
        // replaced only if all replicas are there.
        let is_there =
            |node: &NodeId| plan.life(*node).is_some() || plan.view.removed.contains(node);
        let mut replicas = current.quorums.iter().flat_map(|set| &set.replicas);
        if !plan.may_change(&current.quorums) || !replicas.all(is_there) {
            return None;
        }
        let (leader, order) = (current.leader, &partition.wanted.order);
        let avoids = |node| (plan.view.avoids)(partition.key, node);
        let can_lead =
            |node: &NodeId| *node != leader && plan.life(*node).is_some() && !avoids(*node);
        if case.moving == Some(Target::Other) {
            case.moving = order.iter().copied().find(can_lead).map(Target::Node);
        }
        if case.moving == Some(Target::Node(leader)) || case.planned.attempts >= MOVE_ATTEMPTS {
            case.moving = None;
        }
        let is_moving =
            matches!(case.moving, Some(Target::Node(node)) if plan.life(node).is_some());
        let is_misplaced = avoids(leader) || !order.contains(&leader);
        if is_moving
            || is_misplaced && order.iter().any(can_lead)
            || Some(plan.next_quorum(partition)) != current.quorums.last()
        {
            return Some(Cause::Planned);
        }
        let favourite = order[0];
        if !can_lead(&favourite) || plan.leads(leader) <= plan.leads(favourite) + 1 {
            return None;
        }
        let lagging = self.lagging.get(&favourite).map_or(Monotonic::ZERO, |pace| pace.next);
        let pause = if plan.returned == 0 { self.balanced + BALANCE_PAUSE } else { now };
        let due = lagging.max(pause).max(self.trouble + CALM);
        if now < due || plan.returned == BALANCED_AT_ONCE {
            plan.wake_at(due.max(now + BALANCE_PAUSE));
            return None;
        }
        self.balanced = now;
        plan.returned += 1;
        *plan.leads.entry(leader).or_default() -= 1;
        *plan.leads.entry(favourite).or_default() += 1;
        Some(Cause::Balance)
    }
}

impl Case {
    /// Whether it must be remembered.
    fn is_open(&self, now: Monotonic) -> bool {
        let reports = self.given_up.max(self.established.0);
        let is_recent = |pace: &Pace| pace.attempts > 0 && now < pace.next + CALM;
        self.round.is_some()
            || self.moving.is_some()
            || reports > Epoch::ZERO
            || is_recent(&self.urgent)
            || is_recent(&self.planned)
    }
}

impl Partition<'_> {
    /// The epoch that counts.
    fn epoch(&self) -> Epoch {
        self.current.map_or(Epoch::ZERO, |current| current.epoch)
    }

    /// The replicas that may hold what is final; none for a new partition.
    fn quorums(&self) -> Vec<Quorum> {
        let origin = self.wanted.origin.map(|node| Quorum { replicas: vec![node], writes: 1 });
        let current = self.current.map(|current| current.quorums.clone());
        current.unwrap_or_else(|| origin.into_iter().collect())
    }
}

impl<'a> Plan<'a> {
    fn new(now: Monotonic, view: &'a View<'a>) -> Self {
        let mut leads = BTreeMap::new();
        for (_, leadership) in view.epochs.iter() {
            *leads.entry(leadership.leader).or_default() += 1;
        }
        Self {
            now,
            view,
            wake: Monotonic::MAX,
            seals: BTreeMap::new(),
            begin: BTreeMap::new(),
            establish: BTreeMap::new(),
            leads,
            returned: 0,
        }
    }

    fn health(&self, node: NodeId) -> Health {
        let heard = self.view.health.get(&node).copied().unwrap_or_default();
        if self.view.removed.contains(&node) { Health::Gone } else { heard }
    }

    /// The life of a node that answers.
    fn life(&self, node: NodeId) -> Option<u64> {
        if let Health::Alive { life } = self.health(node) { Some(life) } else { None }
    }

    fn leads(&self, node: NodeId) -> usize {
        self.leads.get(&node).copied().unwrap_or_default()
    }

    fn wake_at(&mut self, at: Monotonic) {
        if at > self.now {
            self.wake = self.wake.min(at);
        }
    }

    /// Proposes what the leader has reported, and forgets reports about epochs that are over.
    fn establish(&mut self, partition: Partition<'_>, case: &mut Case) {
        let Some(current) = partition.current else { return };
        if case.given_up < current.epoch {
            case.given_up = Epoch::ZERO;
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

    /// Whether an epoch with these quorum sets may be followed by one with other replicas: the last change is over, or never will
    /// be, because one of the new replicas was removed.
    fn may_change(&self, quorums: &[Quorum]) -> bool {
        let newest = quorums.last().into_iter().flat_map(|set| &set.replicas);
        let is_stuck = newest.into_iter().any(|node| self.view.removed.contains(node));
        quorums.len() == 1 || is_stuck && quorums.len() < QUORUM_SETS_MAX
    }

    /// The replicas of the next epoch. Others than now only if they may change and the new ones are there.
    fn next_quorum<'b>(&self, partition: Partition<'b>) -> &'b Quorum {
        let wanted = &partition.wanted.quorum;
        let Some(current) = partition.current else { return wanted };
        let Some(newest) = current.quorums.last() else { return wanted };
        let is_there = |node: &NodeId| newest.replicas.contains(node) || self.life(*node).is_some();
        let changes = self.may_change(&current.quorums) && wanted.replicas.iter().all(is_there);
        if changes { wanted } else { newest }
    }

    /// Has replicas seal the epoch, and proposes the next one once a replica may lead it. Returns the leader if it does so now.
    fn advance(&mut self, partition: Partition<'_>, case: &mut Case) -> Option<NodeId> {
        let (now, key) = (self.now, partition.key);
        let sets = partition.quorums();
        let round = case.round.as_mut()?;
        for node in sets.iter().flat_map(|set| &set.replicas) {
            let retry = match round.replies.get(node) {
                None => now,
                Some(Reply::Refused { retry }) => *retry,
                Some(Reply::Asked | Reply::Sealed(_)) => continue,
            };
            self.wake_at(retry);
            if retry <= now && self.life(*node).is_some() {
                self.seals.entry(*node).or_default().push((key, round.epoch));
                round.replies.insert(*node, Reply::Asked);
            }
        }
        let leader = self.choose(partition, case, &sets)?;
        let life = self.life(leader)?;
        let newest = self.next_quorum(partition);
        let mut quorums = if partition.current.is_none() { sets } else { Vec::new() };
        quorums.retain(|set| set != newest);
        quorums.push(newest.clone());
        let epoch = partition.epoch().next()?;
        let low = low_for(leader, &case.round.as_ref()?.replies);
        self.begin.insert(key, Leadership { epoch, leader, life, quorums, low });
        let propose = now + PROPOSAL_WAIT;
        case.round.as_mut()?.propose = propose;
        self.wake_at(propose);
        Some(leader)
    }

    /// The best of the replicas that may lead the next epoch, unless a better one may still answer.
    fn choose(&mut self, partition: Partition<'_>, case: &Case, sets: &[Quorum]) -> Option<NodeId> {
        let (round, order) = (case.round.as_ref()?, &partition.wanted.order);
        if self.now < round.propose {
            self.wake_at(round.propose);
            return None;
        }
        let answer = |(node, reply): (&NodeId, &Reply)| match reply {
            Reply::Sealed(sealed) => Some((*node, *sealed)),
            Reply::Asked | Reply::Refused { .. } => None,
        };
        let answers: BTreeMap<_, _> = round.replies.iter().filter_map(answer).collect();
        let last = partition.current.filter(|current| current.epoch == case.given_up);
        let preference = |node: &NodeId| {
            let has_given_up = last.is_some_and(|last| last.leader == *node);
            // Maybe because its records are damaged. Who has least has nothing to send to a write quorum, so no damage stops it.
            let rank = last.and_then(|_| answers.get(node)).map(|own| own.rank);
            let place = order.iter().position(|other| other == node).unwrap_or(order.len());
            let is_avoided = (self.view.avoids)(partition.key, *node);
            let has_handed_over = (self.view.has_handed_over)(partition.key, *node);
            (
                has_handed_over,
                has_given_up,
                rank,
                case.moving != Some(Target::Node(*node)),
                is_avoided,
                place,
            )
        };
        let is_alive = |node: &NodeId| self.life(*node).is_some();
        let has_finals = |own: &Sealed| has_finals(own.rank, sets, &answers, self.view.removed);
        let may_lead = |node| sets.is_empty() || answers.get(node).is_some_and(has_finals);
        let candidates =
            answers.keys().chain(order).filter(|node| is_alive(node) && may_lead(node));
        let best = candidates.copied().min_by_key(preference)?;
        let favourite = order.iter().copied().filter(is_alive).min_by_key(preference);
        let is_awaited = round.replies.values().any(|reply| matches!(reply, Reply::Asked));
        let patience = round.began + CANDIDATE_WAIT;
        if Some(best) != favourite && is_awaited && self.now < patience {
            self.wake_at(patience);
            return None;
        }
        Some(best)
    }

    /// Sends what has come together.
    fn finish(self, out: &mut Vec<Command>) -> Monotonic {
        let Self { view, wake, seals, begin, establish, .. } = self;
        out.extend(seals.into_iter().map(|(node, partitions)| Command::Seal { node, partitions }));
        if !begin.is_empty() {
            let leaders = Leaders(begin);
            out.push(Command::Propose(epochs::Command::Begin { leaders }));
        }
        if !establish.is_empty() {
            out.push(Command::Propose(epochs::Command::Establish { epochs: establish }));
        }
        let unknown = view.epochs.iter().filter(|(key, _)| !view.wanted.contains_key(key));
        let logs: BTreeSet<_> = unknown.map(|(key, _)| key.log).collect();
        let deleted = logs.into_iter().filter(|log| (view.is_deleted)(*log));
        out.extend(deleted.map(|log| Command::Propose(epochs::Command::Forget { log })));
        wake
    }
}

#[cfg(test)]
mod tests;
