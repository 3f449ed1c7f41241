//! Simulates the members of one Raft group, using the production Raft group and store without a server around them.
//!
//! The members agree on a list of numbers. Requests and responses are lost, delayed or duplicated, and may arrive after
//! a member has restarted. Members are killed, paused and lose power at any point, especially right after they have
//! responded. Meanwhile, the Raft group changes its leader and its voters.
//!
//! | invariant | reason |
//! |---|---|
//! | all members have the same numbers in the same order, without duplicates | they replicate one state machine |
//! | an acknowledged number is at the position that the response reported | committed entries are never lost |
//! | a member persists the latest term in which it has responded | otherwise it could vote twice in that term |
//! | a confirmed leader has all previously acknowledged numbers | otherwise a read from that leader would be stale |

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use pyralog_replication::ids::{GroupId, NodeId};
use pyralog_replication::raft::{
    Group, Host, ProposeError, RaftStore, StateMachine, Timing, Transport, Unreachable,
};
use pyralog_runtime::channel::Receiver;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::{Crash, Simulation, note};
use pyralog_runtime::{MachineConfig, spawn, time};

use crate::mesh::{self, Job, Mesh};
use crate::oracle::Violation;
use crate::replicas::inject_node_fault;
use crate::run::Outcome;
use crate::scenario::{Scenario, below};

/// The time limit for all members to agree after fault injection stops.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_mins(2);
/// The count of new numbers that the members must agree on after fault injection stops.
const CONVERGENCE_NUMBERS: usize = 10;
/// Short timeouts and frequent snapshots, so that a run covers many events.
const TIMING: Timing = Timing {
    heartbeat: Duration::from_millis(15),
    election_timeout: Duration::from_millis(150),
    snapshot_entries: 50,
};
/// The number of client tasks on each member.
const CLIENTS: usize = 2;

type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// The shared state of one simulation of a Raft group.
struct RaftGroupSimulation {
    mesh: Mesh<Member>,
    members: usize,
    model: RefCell<Model>,
    /// A member that has just responded and must lose power before it does anything else.
    to_crash: Cell<Option<usize>>,
    /// The members whose process has died, in order.
    dead: RefCell<Vec<NodeId>>,
    /// The state machine of each member's most recent process.
    lists: RefCell<BTreeMap<usize, Rc<NumberList>>>,
}

/// The reference model that all members are checked against.
#[derive(Default)]
struct Model {
    violations: Vec<Violation>,
    /// The numbers that any member has ever applied, in order.
    agreed: Vec<u64>,
    known: BTreeSet<u64>,
    proposed: u64,
    /// The numbers whose proposal was rejected with the guarantee that it had no effect.
    rejected: BTreeSet<u64>,
    /// The greatest list length that was reported in a response to a proposal.
    answered: usize,
    /// The latest term in which each member has responded.
    terms: BTreeMap<usize, u64>,
}

/// The state of a member's running process.
struct Member {
    group: Group<NumberList>,
    list: Rc<NumberList>,
}

/// A member's state machine: the list of applied numbers.
struct NumberList {
    world: Rc<RaftGroupSimulation>,
    numbers: RefCell<Vec<u64>>,
}

/// The Raft transport that connects a member to the others.
struct MeshTransport(Rc<RaftGroupSimulation>);

/// Simulates a Raft group. Uses only the scenario's seed, its faults and the duration of fault injection.
pub(crate) fn run(scenario: &Scenario, keep_trace: bool) -> Outcome {
    let sim = Simulation::new(scenario.seed);
    if keep_trace {
        sim.keep_trace();
    }
    let mut rng = Rng::with_seed(scenario.seed ^ 0x6772_6f75_7073);
    let members = if rng.below(4) == 0 { 5 } else { 3 };
    let nodes: Vec<_> = (0..members).map(|at| sim.add_node(&format!("member {at}"))).collect();
    let of_mesh = Rng::with_seed(rng.next_u64());
    let world = Rc::new(RaftGroupSimulation {
        mesh: Mesh::new(members, of_mesh, [10, 60, 1_000][below(&mut rng, 3)]),
        members,
        model: RefCell::default(),
        to_crash: Cell::default(),
        dead: RefCell::default(),
        lists: RefCell::default(),
    });
    let boot = |at: usize| {
        let jobs = Cell::new(Some(world.mesh.connect(at)));
        let main = |_core| Rc::clone(&world).run_process(at, jobs.take().expect("one core"));
        sim.boot(nodes[at], &MachineConfig::default(), main);
    };
    (0..members).for_each(boot);
    while sim.now() < scenario.safety {
        let at = below(&mut rng, members);
        if !sim.is_running(nodes[at]) {
            boot(at);
        } else if rng.below(3) == 0 {
            inject_node_fault(&sim, scenario, &nodes, at, &mut rng);
        }
        let end = sim.now() + Duration::from_micros(1 + rng.below(60_000));
        while sim.run_until(end.saturating_sub(sim.now()), || world.to_crash.get().is_some()) {
            world.to_crash.take().into_iter().for_each(|at| sim.crash(nodes[at], Crash::Power));
        }
        if !sim.is_running(nodes[at]) && rng.below(2) == 0 {
            world.dead.borrow_mut().push(id(at));
        }
    }
    world.mesh.stop_faults();
    for (at, node) in nodes.iter().enumerate() {
        sim.crash_after_calls(*node, u64::MAX, Crash::Process);
        if !sim.is_running(*node) {
            boot(at);
        }
    }
    let goal = world.model.borrow().agreed.len() + CONVERGENCE_NUMBERS;
    let is_done = || world.lists.borrow().values().all(|list| list.numbers.borrow().len() >= goal);
    if !sim.run_until(CONVERGENCE_TIMEOUT, is_done) {
        world.report_violation(format!("the members failed to agree on {goal} numbers in time"));
    }
    for (node, _, message) in sim.panics() {
        world.report_violation(format!("{}: {message}", sim.name(node)));
    }
    let is_there = |model: &Model| model.rejected.intersection(&model.known).next().copied();
    let refused = is_there(&world.model.borrow());
    if let Some(number) = refused {
        world.report_violation(format!(
            "the proposal of {number} was rejected, but the number was applied"
        ));
    }
    let model = world.model.take();
    Outcome {
        violations: model.violations,
        hash: sim.trace_hash(),
        polls: sim.polls(),
        elapsed: sim.now(),
        acked: model.answered as u64,
        trace: sim.take_trace(),
        nodes: nodes.into_iter().map(|node| sim.name(node)).collect(),
        ..Outcome::default()
    }
}

/// Returns the Raft node id of the member at index `at`.
const fn id(at: usize) -> NodeId {
    NodeId::new(1 + at as u64)
}

impl RaftGroupSimulation {
    fn report_violation(&self, what: String) {
        self.model.borrow_mut().violations.push(Violation::now("groups", what));
    }

    /// Runs the process of a member.
    async fn run_process(self: Rc<Self>, at: usize, jobs: Receiver<Job<Member>>) {
        let list = Rc::new(NumberList { world: Rc::clone(&self), numbers: RefCell::default() });
        let opened = self.open(at, &list).await;
        let group = match opened {
            Ok(group) => group,
            // Opening may fail because a power failure is in progress, so this is not a violation. If the member never
            // starts, the final agreement check fails.
            Err(error) => return note(format!("member {at} failed to start: {error}")),
        };
        self.lists.borrow_mut().insert(at, Rc::clone(&list));
        group.run();
        if let Err(error) = group.initialize_with_voters((0..self.members).map(id).collect()).await
        {
            self.report_violation(format!(
                "member {at} failed to initialize the Raft group: {error}"
            ));
        }
        let (term, said) = (group.status().term, self.model.borrow().terms.get(&at).copied());
        if Some(term) < said {
            self.report_violation(format!(
                "member {at} restarted in term {term}, but had already responded in term {said:?}"
            ));
        }
        let member = Rc::new(Member { group, list });
        for _ in 0..CLIENTS {
            spawn(Rc::clone(&self).client(Rc::clone(&member))).detach(); // The task ends with the process.
        }
        mesh::serve(member, jobs).await;
    }

    async fn open(
        self: &Rc<Self>,
        at: usize,
        list: &Rc<NumberList>,
    ) -> Result<Group<NumberList>, String> {
        let text = |error: &dyn Display| error.to_string();
        let store = RaftStore::open(Path::new("/raft"), Path::new("/recycle")).await;
        let store = store.map_err(|error| text(&error))?;
        let transport = Rc::new(MeshTransport(Rc::clone(self)));
        let host = Host { node: id(at), store, transport, timing: TIMING };
        let group = Group::open(GroupId::new(7), &host, Rc::clone(list)).await;
        group.map_err(|error| text(&error))
    }

    fn any(&self) -> NodeId {
        id(usize::try_from(self.mesh.below(self.members as u64)).expect("a handful"))
    }

    /// Sends random requests to the Raft group through `member` until the member's process exits.
    async fn client(self: Rc<Self>, member: Rc<Member>) {
        let (mesh, group) = (&self.mesh, &member.group);
        let mut buried = self.dead.borrow().len();
        loop {
            time::sleep(Duration::from_millis(mesh.below(40))).await;
            let dead = self.dead.borrow()[buried..].to_vec();
            buried += dead.len();
            for node in dead {
                group.report_dead_node(node);
            }
            let (status, all) = (group.status(), (0..self.members).map(id).collect());
            // Errors are expected under faults. Only the state that the Raft group agrees on is checked.
            match mesh.below(100) {
                0 | 1 if !mesh.is_fault_free() => drop(group.hand_over(self.any()).await),
                2 | 3 if !mesh.is_fault_free() => {
                    let some = (0..=self.members).map(|_| self.any()).collect();
                    group.set_voters(some).await.ok();
                }
                0..10 if status.is_leader && status.voters != all => {
                    group.set_voters(all).await.ok();
                }
                0..20 => self.confirm(&member).await,
                _ => self.propose(&member).await,
            }
        }
    }

    async fn propose(&self, member: &Member) {
        let number = {
            let mut model = self.model.borrow_mut();
            model.proposed += 1;
            model.proposed
        };
        let len = match member.group.propose(number.to_le_bytes().into()).await {
            Ok(len) => len,
            Err(ProposeError::Unknown) => return,
            Err(_) => {
                self.model.borrow_mut().rejected.insert(number);
                return;
            }
        };
        let found = self.model.borrow().agreed.get(len - 1).copied();
        if found != Some(number) {
            self.report_violation(format!(
                "{number} was acknowledged at position {len}, but that position holds {found:?}"
            ));
        }
        let mut model = self.model.borrow_mut();
        model.answered = model.answered.max(len);
    }

    async fn confirm(&self, member: &Member) {
        let answered = self.model.borrow().answered;
        let is_confirmed = member.group.confirm().await.is_ok();
        let len = member.list.numbers.borrow().len();
        if is_confirmed && len < answered {
            self.report_violation(format!(
                "a confirmed leader has only {len} of {answered} acknowledged numbers"
            ));
        }
    }
}

impl NumberList {
    /// Appends a number, and checks that every other member has the same number at this position. Returns the new
    /// length.
    fn push(&self, number: u64) -> usize {
        let mut numbers = self.numbers.borrow_mut();
        let at = numbers.len();
        numbers.push(number);
        let model = &mut *self.world.model.borrow_mut();
        let is_new = at == model.agreed.len();
        if is_new {
            model.agreed.push(number);
        }
        let other = model.agreed[at];
        if other != number || is_new && !model.known.insert(number) {
            let what = format!(
                "{number} at index {at} is a duplicate, or differs from another member's {other}"
            );
            model.violations.push(Violation::now("groups", what));
        }
        numbers.len()
    }
}

impl StateMachine for NumberList {
    type Outcome = usize;

    fn apply(&self, command: &[u8]) -> Boxed<'_, usize> {
        let number = u64::from_le_bytes(command.try_into().expect("a number"));
        Box::pin(std::future::ready(self.push(number)))
    }

    fn save(&self) -> Vec<u8> {
        self.numbers.borrow().iter().flat_map(|number| number.to_le_bytes()).collect()
    }

    fn restore(&self, state: &[u8]) -> Boxed<'_, Result<(), String>> {
        self.numbers.borrow_mut().clear();
        for number in state.as_chunks().0 {
            self.push(u64::from_le_bytes(*number));
        }
        Box::pin(std::future::ready(Ok(())))
    }
}

impl Transport for MeshTransport {
    fn call(
        &self,
        to: NodeId,
        _group: GroupId,
        message: Vec<u8>,
    ) -> Boxed<'static, Result<Vec<u8>, Unreachable>> {
        let world = Rc::clone(&self.0);
        let at = usize::try_from(to.get() - 1).expect("a member");
        let (answering, message) = (Rc::clone(&world), Rc::<[u8]>::from(message));
        let deliver = move |member: &Rc<Member>| {
            let (world, member) = (Rc::clone(&answering), Rc::clone(member));
            let message = Rc::clone(&message);
            async move {
                let answer = member.group.receive(&message).await;
                let term = member.group.status().term;
                let newest = &mut world.model.borrow_mut().terms;
                newest.entry(at).and_modify(|newest| *newest = term.max(*newest)).or_insert(term);
                if !world.mesh.is_fault_free() && world.mesh.below(400) == 0 {
                    world.to_crash.set(Some(at));
                }
                answer
            }
        };
        Box::pin(async move {
            if !world.mesh.is_fault_free() && world.mesh.below(20) == 0 {
                // Deliver the message a second time, after a delay.
                let (late, again) = (Duration::from_millis(world.mesh.below(300)), deliver.clone());
                let world = Rc::clone(&world);
                spawn(async move {
                    time::sleep(late).await;
                    world.mesh.call_node(at, again).await
                })
                .detach(); // The duplicate may or may not arrive.
            }
            let answer = world.mesh.call_node(at, deliver).await;
            answer.ok_or_else(|| Unreachable("no answer".to_owned()))
        })
    }
}
