//! Runs the Raft groups of five nodes in a model of their disks, their network and their failure detectors.
//!
//! Messages are lost, repeated and reordered. Nodes crash and lose what they have not synced, suspect each other falsely,
//! and apply the global state late. Meanwhile partitions move, upload objects, and lose voters permanently.

use pyralog_log::ids::{Offset, PartitionId, Timestamp};
use pyralog_log::manifest::RemoteSegment;
use pyralog_runtime::rng::Rng;

use super::*;
use crate::evidence::ReplicaCondition;
use crate::failover::Health;
use crate::members::{self, FEATURE_LEVEL, NodeInfo};

const NODES: usize = 5;
const LOG: LogId = LogId::new(7);
const KEY: PartitionKey = PartitionKey { log: LOG, partition: PartitionId::ZERO };

fn id(at: usize) -> NodeId {
    NodeId::new(at as u64)
}

fn index(node: NodeId) -> usize {
    usize::try_from(node.get()).unwrap()
}

#[derive(Default)]
struct Node {
    raft: MultiRaft,
    is_up: bool,
    life: u64,
    members: Members,
    health: BTreeMap<NodeId, Health>,
    disk: BTreeMap<PartitionKey, DurableState>,
    unsynced: Vec<(PartitionKey, Option<DurableState>)>,
    replies: Vec<(NodeId, Envelope)>,
    leaders: BTreeMap<PartitionKey, Leadership>,
    objects: Rc<AgreedObjects>,
}

struct Model {
    rng: Rng,
    now: Monotonic,
    nodes: Vec<Node>,
    /// The committed state of the global Raft group.
    members: Members,
    network: Vec<(NodeId, Vec<u8>)>,
    /// The broken links that heartbeats have reported to all nodes.
    reported: Vec<(NodeId, NodeId)>,
    /// The number of batches that were sent to other nodes.
    batches: usize,
    /// The committed entry at each index, and the number of removed nodes when it was first seen.
    committed: BTreeMap<(PartitionKey, u64), (Entry, usize)>,
    term_leaders: BTreeMap<(PartitionKey, u64), Sender>,
    epoch_leaders: BTreeMap<(PartitionKey, Epoch), (NodeId, u64)>,
}

impl Model {
    /// Starts a cluster in which each partition has three replicas.
    fn new(seed: u64, partitions: u32) -> Self {
        let mut members = Members::default();
        for node in (0..NODES).map(id) {
            let info = NodeInfo { level: FEATURE_LEVEL, ..NodeInfo::default() };
            members.apply(&members::Command::Join { node, info }.encode()).unwrap();
        }
        let place = members.compute_placement(None, partitions, (3, 2), &BTreeSet::new());
        members.put(LOG, &place.unwrap().encode()).unwrap();
        let mut model = Self {
            rng: Rng::with_seed(seed),
            now: Monotonic::from_nanos(1),
            nodes: (0..NODES).map(|_| Node::default()).collect(),
            members,
            network: Vec::new(),
            reported: Vec::new(),
            batches: 0,
            committed: BTreeMap::new(),
            term_leaders: BTreeMap::new(),
            epoch_leaders: BTreeMap::new(),
        };
        (0..NODES).for_each(|at| model.start(at));
        model
    }

    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.rng.below(bound as u64)).unwrap()
    }

    fn start(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if !node.is_up && !self.members.removed().contains(&id(at)) {
            node.raft = MultiRaft::new(node.disk.clone());
            node.is_up = true;
            node.life += 1;
            self.refresh(at, None);
        }
    }

    fn crash(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        *node = Node { life: node.life, disk: std::mem::take(&mut node.disk), ..Node::default() };
    }

    /// Updates a node's view of the cluster. Its failure detector may suspect one other node falsely.
    fn refresh(&mut self, at: usize, suspect: Option<(usize, Health)>) {
        let health = |(other, node): (usize, &Node)| match suspect {
            Some((suspect, health)) if suspect == other && other != at => (id(other), health),
            _ if node.is_up => (id(other), Health::Alive { life: node.life }),
            _ => (id(other), Health::Gone),
        };
        let health = self.nodes.iter().enumerate().map(health).collect();
        let node = &mut self.nodes[at];
        node.health = health;
        node.members = self.members.clone();
        let kept = self.members.partitions().filter(|(_, place)| place.order.contains(&id(at)));
        node.raft.check(kept.map(|(key, _)| key));
        node.raft.check_all();
        self.call(at, |raft, _, out| raft.publish(out));
    }

    fn call(
        &mut self,
        at: usize,
        call: impl FnOnce(&mut MultiRaft, &ClusterView<'_>, &mut Effects),
    ) {
        let node = &mut self.nodes[at];
        let mut out = Effects::default();
        if !node.is_up {
            return;
        }
        let coordinator = CoordinatorView {
            count_leaders: &BTreeMap::new,
            health: &node.health,
            is_last_resort: &|_, _| false,
            has_handed_over: &|_, _| false,
            removed: node.members.removed(),
            balances_leaders: false,
        };
        let is_alive = |health: &Health| matches!(health, Health::Alive { .. });
        let broken = node.health.iter().filter(|it| !is_alive(it.1));
        let view = ClusterView {
            now: self.now,
            node: id(at),
            members: &node.members,
            coordinator: &coordinator,
            healthy: &node.health.iter().filter(|it| is_alive(it.1)).map(|it| *it.0).collect(),
            broken_links: &broken.map(|it| (id(at), *it.0)).chain(self.reported.clone()).collect(),
            is_deleted: &|log| node.members.placement_of(log).is_none(),
            failure_timeout: Duration::from_secs(1),
        };
        call(&mut node.raft, &view, &mut out);
        self.execute(at, out);
    }

    fn execute(&mut self, at: usize, out: Effects) {
        out.saves
            .iter()
            .filter_map(|it| Some((it.0, it.1.as_ref()?)))
            .for_each(|(key, state)| self.check(key, state));
        let node = &mut self.nodes[at];
        node.unsynced.extend(out.saves);
        node.replies.extend(out.replies);
        node.objects = out.objects.last().map_or(Rc::clone(&node.objects), |it| Rc::clone(&it.1));
        for (key, leadership) in out.leaders {
            let Some(it) = leadership else {
                node.leaders.remove(&key);
                continue;
            };
            let leader = (it.leader, it.incarnation);
            assert_eq!(*self.epoch_leaders.entry((key, it.epoch)).or_insert(leader), leader);
            if leader == (id(at), node.life) {
                node.raft.propose(key, Proposal::Established { epoch: it.epoch });
            }
            let epoch = it.epoch;
            let before = node.leaders.insert(key, it);
            assert!(before.is_none_or(|before| before.epoch <= epoch), "epochs only advance");
        }
        self.send(at, out.requests);
        for (to, partitions) in out.seals {
            let sealed = SealResponse {
                rank: Default::default(),
                condition: ReplicaCondition::Complete,
                low: Offset::ZERO,
            };
            let sealed = self.nodes[index(to)].is_up.then_some(sealed);
            for partition in partitions {
                self.nodes[at].raft.sealed(self.now, to, partition, sealed);
            }
        }
    }

    /// Checks Raft's guarantee that a committed entry is in every later entry's history. Only removed nodes may take
    /// committed entries with them.
    fn check(&mut self, key: PartitionKey, state: &DurableState) {
        let entry = &state.entry;
        let removed = self.members.removed().len();
        assert_eq!(entry.objects.id == entry::EntryId::default(), state.objects.objects.is_empty());
        if state.is_committed {
            self.committed.entry((key, entry.id.index)).or_insert((entry.clone(), removed));
        }
        for (known, _) in
            self.committed.iter().filter(|it| it.0.0 == key && it.1.1 == removed).map(|it| it.1)
        {
            let epoch = |it: &Entry| it.leadership.as_ref().map(|it| it.epoch);
            if removed < 2 && known.id < entry.id {
                assert!(known.id.index < entry.id.index, "{entry:?} has replaced {known:?}");
                assert!(epoch(known) <= epoch(entry) && known.objects.id <= entry.objects.id);
            }
            assert!(known.id != entry.id || known == entry, "{entry:?} differs from {known:?}");
        }
    }

    fn send(&mut self, at: usize, messages: Vec<(NodeId, Envelope)>) {
        let from = Sender { node: id(at), life: self.nodes[at].life };
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        for (to, envelope) in messages {
            if matches!(envelope.message, Message::Append { .. }) {
                let leader = self.term_leaders.entry((envelope.key, envelope.term)).or_insert(from);
                assert_eq!(*leader, from, "a term has one leader");
            }
            by_node.entry(to).or_default().push(envelope);
        }
        for (to, messages) in by_node {
            let batch = Batch { from, messages };
            if to == from.node {
                self.call(at, |raft, view, out| raft.receive(view, batch, out));
            } else {
                self.batches += 1;
                self.network.extend(batch.encode().into_iter().map(|bytes| (to, bytes)));
            }
        }
    }

    fn deliver(&mut self, to: NodeId, bytes: &[u8]) {
        self.call(index(to), |raft, view, out| {
            raft.receive(view, Batch::decode(bytes).unwrap(), out);
        });
    }

    fn deliver_all(&mut self) {
        for (to, bytes) in std::mem::take(&mut self.network) {
            self.deliver(to, &bytes);
        }
    }

    fn sync(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        for (key, state) in node.unsynced.drain(..) {
            match state {
                Some(state) => node.disk.entry(key).or_default().merge(state),
                None => drop(node.disk.remove(&key)),
            }
        }
        let replies = std::mem::take(&mut node.replies);
        self.send(at, replies);
    }

    fn step(&mut self, at: usize) {
        self.call(at, |raft, view, out| _ = raft.step(view, out));
    }

    /// Runs without faults until no running node has a timer. Returns the number of rounds, each of which is one sync
    /// or one network delay.
    fn settle(&mut self) -> u32 {
        (0..NODES).for_each(|at| self.refresh(at, None));
        for round in 0..2000 {
            (0..NODES).for_each(|at| self.step(at));
            let is_idle =
                |it: &Node| !it.is_up || it.raft.counts().active == 0 && it.replies.is_empty();
            let plans =
                |it: &Node| it.is_up && it.raft.plan_at.is_some_and(|at| at < Monotonic::MAX);
            if self.network.is_empty()
                && self.nodes.iter().all(is_idle)
                && !self.nodes.iter().any(plans)
            {
                return round;
            }
            let is_quiet =
                self.network.is_empty() && self.nodes.iter().all(|it| it.replies.is_empty());
            self.now = self.now + Duration::from_millis(if is_quiet { 100 } else { 1 });
            self.deliver_all();
            (0..NODES).for_each(|at| self.sync(at));
        }
        panic!(
            "the groups do not become idle: {:?}",
            self.nodes.iter().map(|it| &it.raft).collect::<Vec<_>>()
        );
    }

    fn place(&mut self, order: Vec<NodeId>) {
        let mut place = self.members.placement_of(LOG).unwrap().clone();
        place.writes = u32::try_from(order.len() / 2 + 1).unwrap();
        place.partitions[0].order = order;
        self.members.put(LOG, &place.encode()).unwrap();
    }

    /// Removes a node permanently, if other nodes can take over its replicas.
    fn remove(&mut self, at: usize) {
        if let Ok(commands) = self.members.replace(id(at), &BTreeSet::new()) {
            self.crash(at);
            for command in commands {
                self.members.apply(&command.encode()).unwrap();
            }
        }
    }

    /// Makes a node that leads the first partition propose one more object.
    fn upload(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(it) = node.leaders.get(&KEY).filter(|it| it.leader == id(at)) else { return };
        let base = node.objects.objects.len() as u64;
        let object = RemoteSegment {
            base: Offset::new(base),
            end: Offset::new(base + 1),
            generation: 0,
            bytes: 1,
            append_max: Timestamp::new(0),
            create_max: Timestamp::new(0),
            hash: [0; 32],
            is_local: true,
            epoch: it.epoch,
        };
        let epoch = it.epoch;
        let low = Offset::ZERO;
        node.raft.propose(KEY, Proposal::SetObjects { epoch, low, objects: vec![object] });
    }

    fn act_randomly(&mut self, may_remove: bool) {
        let at = self.below(NODES);
        let other = self.below(NODES);
        match self.below(1000) {
            0..400 if !self.network.is_empty() => {
                let message = self.below(self.network.len().min(6));
                match self.below(20) {
                    0 => drop(self.network.remove(message)),
                    1 => self.network.push(self.network[message].clone()),
                    _ => {
                        let (to, bytes) = self.network.remove(message);
                        self.deliver(to, &bytes);
                    }
                }
            }
            0..650 => self.step(at),
            650..850 => self.sync(at),
            850..900 => self.now = self.now + Duration::from_millis(40),
            900..935 => self.refresh(at, None),
            935..945 => self.refresh(at, Some((other, Health::Gone))),
            945..950 => self.refresh(at, Some((other, Health::Silent))),
            950..956 => self.crash(at),
            956..976 => self.start(at),
            976..996 => self.upload(at),
            996..999 => {
                let nodes = (at..at + [1, 2, 3, 3, 4][other]).map(|it| id(it % NODES));
                let order: Vec<_> = nodes.filter(|it| self.members.get(*it).is_some()).collect();
                if !order.is_empty() {
                    self.place(order);
                }
            }
            _ if may_remove && self.members.removed().len() < 3 => self.remove(at),
            _ => {}
        }
    }

    /// Checks that all running nodes agree on a running leader for each partition, and that the voters are its replicas.
    #[track_caller]
    fn assert_converged(&self) {
        let running: Vec<_> = self.nodes.iter().filter(|it| it.is_up).collect();
        for (key, place) in self.members.partitions() {
            let state = &running[0].disk[&key];
            let leadership = state.entry.leadership.as_ref().unwrap();
            let mut replicas = place.order.clone();
            replicas.sort_unstable();
            assert_eq!(leadership.replicas().collect::<Vec<_>>(), replicas, "{state:?}");
            let [voters] = &state.entry.voters[..] else { panic!("{state:?}") };
            let shared = voters.iter().filter(|node| replicas.contains(node)).count();
            assert!(voters.len() % 2 == 1 && voters.len().abs_diff(replicas.len()) <= 1);
            assert_eq!(shared, voters.len().min(replicas.len()), "{state:?}");
            let leader = &self.nodes[index(leadership.leader)];
            assert!(leader.is_up && leader.life == leadership.incarnation);
            for node in &running {
                assert_eq!(
                    (&node.leaders[&key], &node.disk[&key].objects),
                    (leadership, &state.objects)
                );
            }
        }
    }
}

/// Set `PYRALOG_SEEDS=10000` to try more seeds.
#[test]
fn groups_agree_whatever_fails_and_then_become_idle() {
    let seeds = std::env::var("PYRALOG_SEEDS").map_or(60, |text| text.parse().unwrap());
    let mut objects = 0;
    let mut epochs = BTreeSet::new();
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut model = Model::new(seed, 1);
        (0..4000).for_each(|_| model.act_randomly(seed % 2 == 0));
        (0..NODES).for_each(|at| model.start(at));
        model.settle();
        model.assert_converged();
        objects = model.nodes.iter().map(|it| it.objects.objects.len()).fold(objects, usize::max);
        epochs.extend(model.epoch_leaders.keys().map(|(_, epoch)| epoch.get()));
    }
    assert!(objects > 4, "some list has several pieces");
    assert!(epochs.last() > Some(&1000), "some group has recovered from the loss of its voters");
}

#[test]
fn a_failover_of_many_partitions_takes_as_many_batches_as_that_of_a_few() {
    let batches = |partitions| {
        let mut model = Model::new(0, partitions);
        model.settle();
        model.crash(0);
        model.batches = 0;
        model.settle();
        let running = &model.nodes[1].leaders;
        assert!(
            running.len() == partitions as usize && running.values().all(|it| it.leader != id(0))
        );
        model.batches
    };
    assert_eq!(batches(500), batches(20));
}

#[test]
fn a_failover_waits_for_no_timer() {
    let mut model = Model::new(0, 1);
    model.settle();
    let leader = index(model.nodes[4].leaders[&KEY].leader);
    let began = model.now;
    model.crash(leader);
    (0..NODES).for_each(|at| model.refresh(at, None));
    for _ in 0..8 {
        (0..NODES).for_each(|at| model.step(at));
        model.deliver_all();
        (0..NODES).for_each(|at| model.sync(at));
    }
    assert_eq!((model.nodes[4].leaders[&KEY].epoch, model.now), (Epoch::new(2), began));
}

#[test]
fn a_node_that_returns_or_suspects_the_leader_starts_no_term() {
    let mut model = Model::new(0, 1);
    model.settle();
    model.crash(1);
    model.start(1);
    model.refresh(2, Some((0, Health::Silent)));
    model.now = model.now + Duration::from_secs(1);
    (1..=2).for_each(|at| model.step(at));
    model.settle();
    assert_eq!(model.term_leaders.len(), 1);
}

#[test]
fn a_coordinator_that_cannot_reach_the_other_voters_is_replaced() {
    let mut model = Model::new(0, 1);
    model.settle();
    model.reported = (1..NODES).map(|to| (id(0), id(to))).collect();
    model.settle();
    assert_eq!(
        model.nodes.iter().map(|it| it.raft.counts().led).collect::<Vec<_>>(),
        [0, 1, 0, 0, 0]
    );
    assert_eq!(model.nodes[1].leaders[&KEY].epoch, Epoch::new(1));
}

#[test]
fn a_group_that_has_lost_its_majority_waits_for_every_other_node() {
    let mut model = Model::new(0, 1);
    model.settle();
    model.crash(4);
    model.remove(0);
    model.remove(1);
    model.settle();
    assert_eq!(model.nodes[2].leaders[&KEY].epoch, Epoch::new(1), "node 4 may know more");
    model.start(4);
    model.settle();
    model.assert_converged();
    assert!(
        model.nodes[2].leaders[&KEY].epoch.get() > 1000,
        "it skips what the others may have led"
    );
}

#[test]
fn the_groups_of_a_deleted_log_are_removed() {
    let mut model = Model::new(0, 3);
    model.settle();
    model.members.apply(&members::Command::RemovePlacement { log: LOG }.encode()).unwrap();
    model.settle();
    for at in 0..NODES {
        model.sync(at);
        let node = &model.nodes[at];
        assert!(node.disk.is_empty() && node.leaders.is_empty() && node.raft.counts().all == 0);
    }
}

#[test]
fn a_member_ignores_an_entry_of_a_future_term() {
    let mut model = Model::new(0, 1);
    model.settle();
    let before = model.nodes[1].disk[&KEY].clone();
    let mut entry = before.entry.clone();
    entry.id.term += 1;
    let message = Message::Append { entry, is_committed: true, piece: None };
    let messages = vec![Envelope { key: KEY, term: before.term, message }];
    let batch = Batch { from: Sender { node: id(0), life: 1 }, messages };
    model.call(1, |raft, view, out| raft.receive(view, batch, out));
    model.sync(1);
    assert_eq!(model.nodes[1].disk[&KEY], before);
}
