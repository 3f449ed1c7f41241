//! A model of one partition's replicas under random faults. [`Failover`] and [`Epochs`] choose the leaders.
//!
//! Two nodes both act as the coordinator, and either may have a stale view. Requests and proposals are delayed,
//! duplicated or lost. Nodes crash or lose power, and leaders are suspected to be dead. The desired replicas change,
//! and records on one node become corrupt.

use pyralog_log::manifest::EpochStart;
use pyralog_log::partition::History;
use quickcheck::{Arbitrary, Gen, QuickCheck};

use super::*;

const NODES: u64 = 5;
/// The node whose records become corrupt. It never forms a write quorum by itself.
const CORRUPT_NODE: NodeId = NodeId::new(3);
const KEY: PartitionKey = PartitionKey { log: LogId::new(7), partition: PartitionId::ZERO };

/// A step of the model. The number in its `Event` is a bit mask of the affected nodes.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// A coordinator runs, only the selected nodes respond, and the Raft group commits the proposals.
    Coordinate,
    /// Like `Coordinate`, but the proposals do not reach the Raft group yet.
    Propose,
    /// The Raft group commits an earlier proposal, possibly for a second time.
    Agree,
    /// The elected node starts leading.
    Lead,
    /// Each leader appends a record and replicates to the selected nodes.
    Replicate,
    /// The selected nodes sync their logs.
    Sync,
    /// Leaders remove their committed records.
    Truncate,
    /// Leaders establish their epochs if they can.
    Establish,
    Crash,
    LosePower,
    Start,
    /// A synced record becomes unreadable.
    Rot,
    /// A coordinator suspects that the selected nodes are dead.
    Suspect,
    /// The desired replica set changes.
    Want,
    /// A new coordinator takes over.
    Succeed,
}

const STEPS: [(Step, usize); 15] = [
    (Step::Coordinate, 12),
    (Step::Propose, 5),
    (Step::Agree, 5),
    (Step::Lead, 8),
    (Step::Replicate, 12),
    (Step::Sync, 3),
    (Step::Truncate, 2),
    (Step::Establish, 3),
    (Step::Crash, 1),
    (Step::LosePower, 2),
    (Step::Start, 4),
    (Step::Rot, 3),
    (Step::Suspect, 6),
    (Step::Want, 3),
    (Step::Succeed, 1),
];

#[derive(Clone, Copy, Debug)]
struct Event(Step, usize);

impl Arbitrary for Event {
    fn arbitrary(g: &mut Gen) -> Self {
        let steps: Vec<Step> =
            STEPS.iter().flat_map(|(step, weight)| vec![*step; *weight]).collect();
        Self(*g.choose(&steps).unwrap(), usize::arbitrary(g) % (1 << NODES))
    }
}

/// A model replica. Each record is a unique number.
#[derive(Default)]
struct Replica {
    log: Vec<u32>,
    damaged: BTreeSet<u32>,
    /// The number of records that survive a power failure.
    synced: usize,
    /// The number of records removed from the start of the log. Removal is always durable.
    low: usize,
    starts: Vec<EpochStart>,
    sealed: Epoch,
    is_up: bool,
    life: u64,
    /// If set, the replica may be missing acknowledged records until its log reaches this length.
    lacks: Option<usize>,
    follows: Epoch,
    reign: Option<LeaderState>,
}

/// The state of an epoch's leader.
struct LeaderState {
    leadership: Leadership,
    start: usize,
    reached: BTreeMap<NodeId, usize>,
    /// Followers that need a record that is corrupt on the leader.
    stuck: BTreeSet<NodeId>,
    committed: usize,
    /// Whether only the newest quorum set counts.
    is_established: bool,
}

struct Coordinator {
    failover: Failover,
    epochs: Epochs,
    suspects: BTreeSet<NodeId>,
}

struct FailoverModel {
    /// Whether a record counts toward a quorum only once it is synced, rather than once it is written.
    is_synced: bool,
    replicas: BTreeMap<NodeId, Replica>,
    epochs: Epochs,
    coordinators: [Coordinator; 2],
    wanted: BTreeMap<PartitionKey, DesiredReplication>,
    seals: Vec<(usize, NodeId, Epoch)>,
    proposals: Vec<Vec<u8>>,
    /// Every record that was ever committed.
    finals: Vec<u32>,
    /// The number of committed records whose removal was acknowledged to a client.
    removed: usize,
    leaders: BTreeMap<Epoch, (NodeId, u64)>,
    /// For each epoch, the quorum sets that its election had to consult.
    asked: BTreeMap<Epoch, Vec<Quorum>>,
    next: u32,
    now: Monotonic,
}

impl Replica {
    fn history(&self) -> History {
        History {
            epochs: self.starts.clone(),
            low: Offset::ZERO,
            end: Offset::new(self.log.len() as u64),
            stored: Offset::ZERO,
        }
    }

    fn stop(&mut self) {
        (self.reign, self.follows) = (None, Epoch::ZERO);
    }

    fn reached(&self, is_synced: bool) -> usize {
        if is_synced { self.synced } else { self.log.len() }
    }
}

impl LeaderState {
    /// Returns the quorum sets that can commit records.
    fn sets(&self) -> &[Quorum] {
        let sets = &self.leadership.quorums;
        &sets[if self.is_established { sets.len() - 1 } else { 0 }..]
    }
}

/// Returns whether the bit for `node` is set in the mask `nodes`.
fn is_among(nodes: usize, node: NodeId) -> bool {
    nodes >> (node.get() - 1) & 1 == 1
}

fn number(offset: Offset) -> usize {
    usize::try_from(offset.get()).unwrap()
}

impl FailoverModel {
    fn new(is_synced: bool) -> Self {
        let replica = |id| (node(id), Replica { is_up: true, life: 1, ..Replica::default() });
        let coordinator = || Coordinator {
            failover: Failover::default(),
            epochs: Epochs::default(),
            suspects: BTreeSet::new(),
        };
        let mut world = Self {
            is_synced,
            replicas: (1..=NODES).map(replica).collect(),
            epochs: Epochs::default(),
            coordinators: [coordinator(), coordinator()],
            wanted: BTreeMap::new(),
            seals: Vec::new(),
            proposals: Vec::new(),
            finals: Vec::new(),
            removed: 0,
            leaders: BTreeMap::new(),
            asked: BTreeMap::new(),
            next: 0,
            now: Monotonic::from_nanos(1),
        };
        // Node 1 wrote these records before the partition was replicated.
        let alone = world.replicas.get_mut(&node(1)).unwrap();
        (alone.log, alone.synced) = (vec![1000, 1001, 1002], 3);
        world.finals = alone.log.clone();
        world.want(0);
        world
    }

    fn want(&mut self, choice: usize) {
        let sets = [
            quorum(&[1, 2, 3], 2),
            quorum(&[1, 2, 4], 2),
            quorum(&[2, 3, 4], 2),
            quorum(&[1, 2, 3, 4, 5], 3),
            quorum(&[1, 3, 5], 3),
            quorum(&[4, 5], 1),
            quorum(&[2], 1),
        ];
        let quorum = sets[choice % sets.len()].clone();
        let mut order = quorum.replicas.clone();
        order.rotate_left(choice % quorum.replicas.len());
        self.wanted = [(KEY, DesiredReplication { quorum, order, origin: Some(node(1)) })].into();
    }

    fn plan(&mut self, at: usize) {
        let coordinator = &mut self.coordinators[at];
        let health = |(node, replica): (&NodeId, &Replica)| {
            let is_alive = replica.is_up && !coordinator.suspects.contains(node);
            (*node, if is_alive { Health::Alive { life: replica.life } } else { Health::Silent })
        };
        let view = CoordinatorView {
            count_leaders: &BTreeMap::new,
            health: &self.replicas.iter().map(health).collect(),
            is_last_resort: &|_, _| false,
            has_handed_over: &|_, _| false,
            removed: &BTreeSet::new(),
            balances_leaders: true,
        };
        let mut commands = Vec::new();
        let partitions = coordinator.epochs.with_desired(&self.wanted);
        coordinator.failover.plan(self.now, &view, partitions, &mut commands);
        for command in commands {
            match command {
                Command::Propose(command) => self.proposals.push(command.encode()),
                Command::Seal { node, partitions } => {
                    self.seals.extend(partitions.iter().map(|(_, epoch)| (at, node, *epoch)));
                }
            }
        }
    }

    /// Seals an epoch on a replica, like `Partition::seal`.
    fn seal(&mut self, (at, node, epoch): (usize, NodeId, Epoch)) {
        let replica = self.replicas.get_mut(&node).unwrap();
        let seals = replica.is_up && replica.sealed <= epoch;
        if seals {
            replica.sealed = epoch;
            replica.stop();
            replica.synced = replica.log.len();
        }
        let is_complete = self.is_synced || replica.lacks.is_none();
        let condition =
            if is_complete { ReplicaCondition::Complete } else { ReplicaCondition::Incomplete };
        let low = Offset::new(replica.low as u64);
        let sealed = SealResponse { rank: replica.history().rank(), condition, low };
        let failover = &mut self.coordinators[at].failover;
        if seals {
            failover.record_seal(self.now, node, (KEY, epoch), Some(sealed));
        } else {
            failover.record_seal(self.now, node, (KEY, epoch), None);
        }
    }

    /// Runs a coordinator while only the nodes in `answering` respond. The other nodes receive their requests later.
    fn coordinate(&mut self, at: usize, answering: usize) {
        self.plan(at);
        for seal in std::mem::take(&mut self.seals) {
            if is_among(answering, seal.1) { self.seal(seal) } else { self.seals.push(seal) }
        }
        self.plan(at);
    }

    fn agree(&mut self, command: &[u8]) {
        let before = self.epochs.get(KEY).cloned();
        self.epochs.apply(command).unwrap();
        let now = self.epochs.get(KEY).unwrap();
        if before.as_ref().map(|before| before.epoch) != Some(now.epoch) {
            let asked = before.map_or_else(|| vec![quorum(&[1], 1)], |before| before.quorums);
            self.asked.insert(now.epoch, asked);
        }
    }

    /// Makes a node the leader if the Raft group has elected it, like `Partition::lead`.
    fn lead(&mut self, node: NodeId) {
        let Some(leadership) = self.epochs.get(KEY).cloned() else { return };
        let (epoch, life, low) = (leadership.epoch, leadership.incarnation, number(leadership.low));
        let replica = self.replicas.get_mut(&node).unwrap();
        let is_meant = leadership.leader == node && life == replica.life && replica.is_up;
        if !is_meant || replica.sealed >= epoch {
            return;
        }
        let start = replica.log.len();
        replica.starts.retain(|known| number(known.start) <= start);
        replica.starts.push(EpochStart { epoch, start: Offset::new(start as u64) });
        (replica.sealed, replica.synced, replica.lacks) = (epoch, start, None);
        replica.follows = Epoch::ZERO;
        let is_established = leadership.quorums.len() == 1;
        let (reached, stuck) = Default::default();
        replica.reign =
            Some(LeaderState { leadership, start, reached, stuck, committed: 0, is_established });
        assert_eq!(self.leaders.insert(epoch, (node, life)), None, "epoch {epoch} is led twice");
        self.check_committed_records(node, epoch);
        self.removed = self.removed.min(self.finals.len());
        let replica = self.replicas.get_mut(&node).unwrap();
        replica.low = replica.low.max(low.min(start));
        let (low, removed) = (replica.low, self.removed);
        assert!(low >= removed, "node {node} leads epoch {epoch} from {low}, not {removed}");
    }

    /// Asserts that a new leader has every committed record, except records that a whole write quorum has lost.
    fn check_committed_records(&mut self, leader: NodeId, epoch: Epoch) {
        let log = &self.replicas[&leader].log;
        let common = log.iter().zip(&self.finals).take_while(|(own, known)| own == known).count();
        let Some(missing) = self.finals.get(common) else { return };
        let asked = self.asked[&epoch].iter().flat_map(|set| &set.replicas);
        let holder =
            asked.copied().find(|node| self.replicas[node].log.get(common) == Some(missing));
        assert!(
            !self.is_synced && holder.is_none(),
            "node {leader} leads epoch {epoch} without the final record at {common}, which {holder:?} has"
        );
        self.finals.truncate(common);
    }

    /// Makes `to` follow `from`, like `Partition::follow_leader`, and replicates up to `count` records.
    fn ship(&mut self, from: NodeId, to: NodeId, count: usize) {
        let leader = &self.replicas[&from];
        let Some(reign) = &leader.reign else { return };
        let (epoch, log, history) = (reign.leadership.epoch, leader.log.clone(), leader.history());
        let low = if reign.committed >= reign.start { leader.low } else { 0 };
        let is_replica = reign.leadership.quorums.iter().any(|set| set.replicas.contains(&to));
        let damaged = leader.damaged.clone();
        let is_synced = self.is_synced;
        let replica = self.replicas.get_mut(&to).unwrap();
        if !is_replica || from == to || !replica.is_up {
            return;
        }
        if replica.sealed >= epoch {
            self.replicas.get_mut(&from).unwrap().stop();
            return;
        }
        if replica.follows != epoch {
            let endless = History { end: Offset::MAX, ..history.clone() };
            replica.log.truncate(number(replica.history().common_end(&endless)));
            replica.synced = replica.synced.min(replica.log.len());
            replica.starts = history.epochs;
            (replica.follows, replica.reign) = (epoch, None);
            replica.sealed = Epoch::new(epoch.get() - 1);
            replica.lacks = replica.lacks.map(|_| log.len());
        }
        let from_offset = replica.log.len().min(log.len());
        let sound = log[from_offset..].iter().take_while(|record| !damaged.contains(record));
        for record in sound.take(count) {
            replica.log.push(*record);
            replica.damaged.remove(record);
        }
        let is_stuck = log.get(replica.log.len()).is_some_and(|next| damaged.contains(next));
        replica.lacks = replica.lacks.filter(|end| replica.log.len() < *end);
        if count.is_multiple_of(2) && replica.reached(is_synced) >= low {
            replica.low = replica.low.max(low);
            replica.synced = replica.log.len(); // Otherwise offsets below the low watermark could be reissued.
        }
        let reached = replica.reached(is_synced);
        let reign = self.replicas.get_mut(&from).unwrap().reign.as_mut().unwrap();
        reign.reached.insert(to, reached);
        if is_stuck {
            reign.stuck.insert(to)
        } else {
            reign.stuck.remove(&to)
        };
    }

    /// Makes a leader resign if too many replicas need records that are corrupt on the leader.
    fn resign(&mut self, node: NodeId) {
        let replica = self.replicas.get_mut(&node).unwrap();
        let can_go_on = |reign: &LeaderState| {
            reign.sets().iter().any(|set| set.is_met(|node| !reign.stuck.contains(&node)))
        };
        if replica.reign.as_ref().is_some_and(|reign| !can_go_on(reign)) {
            replica.stop();
        }
    }

    /// Repairs corrupt committed records from another replica.
    fn repair_corrupt_records(&mut self, leader: NodeId) {
        let Some(reign) = &self.replicas[&leader].reign else { return };
        let rotten = &self.replicas[&CORRUPT_NODE];
        if leader != CORRUPT_NODE && rotten.follows != reign.leadership.epoch {
            return;
        }
        let finals = &rotten.log[..reign.committed.min(rotten.log.len())];
        let others = self.replicas.iter().filter(|(node, _)| **node != CORRUPT_NODE);
        let elsewhere: BTreeSet<u32> = others.flat_map(|(_, it)| &it.log).copied().collect();
        let healed: BTreeSet<u32> = finals.iter().copied().collect();
        let is_healed = |record: &u32| healed.contains(record) && elsewhere.contains(record);
        self.replicas.get_mut(&CORRUPT_NODE).unwrap().damaged.retain(|record| !is_healed(record));
    }

    /// Advances a leader's commit point. Any quorum set can commit records until the newest set is established.
    fn commit(&mut self, node: NodeId) {
        let is_synced = self.is_synced;
        let replica = self.replicas.get_mut(&node).unwrap();
        let own = replica.reached(is_synced);
        let Some(reign) = &mut replica.reign else { return };
        reign.reached.insert(node, own);
        let position = |other| Offset::new(reign.reached.get(&other).map_or(0, |end| *end as u64));
        let reached = reign.sets().iter().map(|set| number(set.reached(position))).max().unwrap();
        if reached < reign.start || reached <= reign.committed {
            return;
        }
        reign.committed = reached;
        let agreed = self.finals.iter().zip(&replica.log).all(|(known, own)| known == own);
        assert!(agreed, "the log of node {node} differs from the committed records");
        if reached > self.finals.len() {
            self.finals = replica.log[..reached].to_vec();
        }
    }

    /// Returns the quorum sets of the leader's epoch in which a write quorum has reached the leader's low watermark.
    fn sets_without(&self, leader: NodeId) -> Vec<Quorum> {
        let replica = &self.replicas[&leader];
        let Some(reign) = &replica.reign else { return Vec::new() };
        let has_removed = |node| self.replicas[&node].low >= replica.low;
        reign.sets().iter().filter(|set| set.is_met(has_removed)).cloned().collect()
    }

    /// Makes a leader remove its committed records. Acknowledges the removal once a write quorum has applied it.
    fn truncate(&mut self, node: NodeId) {
        let replica = self.replicas.get_mut(&node).unwrap();
        let Some(reign) = &replica.reign else { return };
        if reign.committed < reign.start {
            return;
        }
        if replica.low == self.removed {
            replica.low = replica.low.max(reign.committed);
            replica.synced = replica.log.len();
        }
        if !self.sets_without(node).is_empty() {
            self.removed = self.removed.max(self.replicas[&node].low);
        }
    }

    /// Establishes the leader's epoch once the newest quorum set has all committed records.
    fn establish(&mut self, node: NodeId) {
        let sets = self.sets_without(node);
        let Some(reign) = &mut self.replicas.get_mut(&node).unwrap().reign else { return };
        let position = |other| Offset::new(reign.reached.get(&other).map_or(0, |end| *end as u64));
        let newest = number(reign.leadership.quorums.last().unwrap().reached(position));
        let is_removed = sets.last() == reign.leadership.quorums.last();
        if newest >= reign.start && newest >= reign.committed && is_removed {
            reign.is_established = true;
            for coordinator in &mut self.coordinators {
                coordinator.failover.established(KEY, reign.leadership.epoch);
            }
        }
    }

    /// Reports to the coordinators that the elected leader has stopped leading, as it does after a seal.
    fn give_up(&mut self, node: NodeId) {
        let Some(agreed) = self.epochs.get(KEY).filter(|agreed| agreed.leader == node) else {
            return;
        };
        if self.replicas[&node].reign.is_none() {
            for coordinator in &mut self.coordinators {
                coordinator.failover.given_up(KEY, agreed.epoch);
            }
        }
    }

    fn crash(&mut self, node: NodeId, loses_power: bool) {
        let replica = self.replicas.get_mut(&node).unwrap();
        replica.stop();
        replica.is_up = false;
        replica.lacks = Some(usize::MAX);
        if loses_power {
            replica.log.truncate(replica.synced);
        }
    }

    fn start(&mut self, node: NodeId) {
        let replica = self.replicas.get_mut(&node).unwrap();
        if !replica.is_up {
            (replica.is_up, replica.life, replica.synced) =
                (true, replica.life + 1, replica.log.len());
        }
    }

    fn step(&mut self, Event(step, number): Event) {
        let nodes: Vec<NodeId> = (1..=NODES).map(node).collect();
        let chosen: Vec<NodeId> =
            nodes.iter().copied().filter(|node| is_among(number, *node)).collect();
        let (at, one) = (number % 2, nodes[number % nodes.len()]);
        self.now = self.now + Duration::from_millis(100);
        match step {
            Step::Coordinate => {
                self.coordinators[at].epochs = self.epochs.clone();
                let earlier = self.proposals.len();
                self.coordinate(at, number);
                let proposals = self.proposals[earlier..].to_vec();
                for proposal in &proposals {
                    self.agree(proposal);
                }
            }
            Step::Propose => self.coordinate(at, number),
            Step::Agree => {
                let proposal = self.proposals.iter().rev().nth(number % 4).cloned();
                if let Some(proposal) = proposal {
                    self.agree(&proposal);
                }
            }
            Step::Lead => nodes.iter().for_each(|node| self.lead(*node)),
            Step::Replicate => {
                for leader in &nodes {
                    let replica = self.replicas.get_mut(leader).unwrap();
                    replica.log.extend(replica.reign.is_some().then_some(self.next));
                    self.next += 1;
                    for to in &chosen {
                        self.ship(*leader, *to, 1 + number % 3);
                    }
                    self.commit(*leader);
                    self.resign(*leader);
                    self.give_up(*leader);
                }
            }
            Step::Sync => {
                for node in chosen {
                    let replica = self.replicas.get_mut(&node).unwrap();
                    replica.synced = replica.log.len();
                }
            }
            Step::Truncate => nodes.iter().for_each(|node| self.truncate(*node)),
            Step::Establish => nodes.iter().for_each(|node| self.establish(*node)),
            Step::Crash => self.crash(one, false),
            Step::LosePower => self.crash(one, true),
            Step::Start => chosen.iter().for_each(|node| self.start(*node)),
            Step::Rot => {
                let replica = self.replicas.get_mut(&CORRUPT_NODE).unwrap();
                let record = replica.log[..replica.synced].iter().rev().nth(number % 4);
                replica.damaged.extend(record.filter(|_| self.is_synced));
            }
            Step::Suspect => self.coordinators[at].suspects = chosen.into_iter().collect(),
            Step::Want => self.want(number),
            Step::Succeed => self.coordinators[at].failover = Failover::default(),
        }
    }

    /// Runs without further faults, and returns whether the partition eventually recovers.
    fn recovers_without_faults(&mut self) -> bool {
        self.coordinators[0].failover = Failover::default();
        self.coordinators[0].suspects.clear();
        let nodes: Vec<NodeId> = self.replicas.keys().copied().collect();
        for node in &nodes {
            self.start(*node);
        }
        for _ in 0..60 {
            self.now = self.now + Duration::from_secs(1);
            self.coordinators[0].epochs = self.epochs.clone();
            self.coordinate(0, usize::MAX);
            let proposals = std::mem::take(&mut self.proposals);
            for proposal in &proposals {
                self.agree(proposal);
            }
            for leader in &nodes {
                self.lead(*leader);
                for to in &nodes {
                    self.ship(*leader, *to, usize::MAX);
                }
                self.replicas.values_mut().for_each(|replica| replica.synced = replica.log.len());
                for to in &nodes {
                    self.ship(*leader, *to, 0);
                }
                self.commit(*leader);
                self.repair_corrupt_records(*leader);
                self.establish(*leader);
                self.resign(*leader);
                self.give_up(*leader);
            }
            if self.is_recovered() {
                return true;
            }
        }
        false
    }

    /// Returns whether the desired replicas are in use, one of them leads, and its whole log is committed.
    fn is_recovered(&self) -> bool {
        let (wanted, agreed) = (&self.wanted[&KEY], self.epochs.get(KEY).unwrap());
        let leader = &self.replicas[&agreed.leader];
        let reign = leader.reign.as_ref().filter(|reign| reign.leadership.epoch == agreed.epoch);
        wanted.order.contains(&agreed.leader)
            && agreed.quorums == [wanted.quorum.clone()]
            && reign.is_some_and(|reign| reign.committed == leader.log.len())
            && leader.log == self.finals
    }
}

fn holds(is_synced: bool, events: &[Event]) -> bool {
    let mut world = FailoverModel::new(is_synced);
    for event in events {
        world.step(*event);
    }
    world.recovers_without_faults()
}

#[test]
fn committed_synced_records_are_known_to_every_later_leader() {
    let holds = |events: Vec<Event>| holds(true, &events);
    QuickCheck::new().tests(1000).quickcheck(holds as fn(Vec<Event>) -> bool);
}

#[test]
fn written_records_are_lost_only_by_a_whole_write_quorum() {
    let holds = |events: Vec<Event>| holds(false, &events);
    QuickCheck::new().tests(1000).quickcheck(holds as fn(Vec<Event>) -> bool);
}
