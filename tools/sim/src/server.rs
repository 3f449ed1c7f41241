//! The server under test: its simulated node, the starts and exits of its process, and their events in the history.

mod config;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use pyralog_log::ids::Timestamp;
use pyralog_log::manifest::Manifest;
use pyralog_runtime::file::blocking;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::{Crash, DiskFault, NodeId, Simulation, elapsed, note};
use pyralog_runtime::{Stopper, spawn, time};
use pyralog_seq::scarab::EPOCH_UNIX_MS;
use pyralog_shard::Node;

use crate::files;
use crate::history::{Event, History, Kind, Participant, ProcessExit, Target};
use crate::protocols::ProtocolPlan;
use crate::scenario::Scenario;
use crate::sequencer_files;
use crate::steps::Step;
use crate::store::Store;
use crate::stored::{self, SMALL_FILE_BYTES_MAX};

/// The data directory.
pub(crate) const DATA: &str = "/data";
/// The server's shared port. Shard `i` listens on `PORT + i + 1`.
pub(crate) const PORT: u16 = 7400;

/// The state of the server's process.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum State {
    /// No process is running.
    Down,
    /// The process has started but is not serving requests yet.
    Starting,
    /// The process is serving requests.
    Serving,
}

/// A simulated server. This value persists across the restarts of the server's process.
pub struct Server {
    sim: Rc<Simulation>,
    id: NodeId,
    /// The server's identity in the history.
    who: Participant,
    memory_only: bool,
    history: Rc<RefCell<History>>,
    state: State,
    node: Option<Node>,
    stopper: Option<Stopper>,
    /// Whether a clean shutdown has been requested.
    stopping: bool,
    shards: usize,
    /// The earliest Unix time in milliseconds that a new id may have.
    not_before_unix_ms: u64,
    /// The highest id high-water mark at the time of the corruption of the marks. Cleared when the marks are repaired.
    corrupted_at_ms: Option<u64>,
    /// The length of the history at the last repair of the id high-water marks.
    answered: usize,
    /// The total offset of the wall clock from the true time, in microseconds.
    clock_off_us: i64,
    interrupted: BTreeMap<Step, u64>,
    /// The scheduled crash: the maintenance step in which it occurs, the number of calls before it, and the kind of
    /// process exit.
    ordered: Option<(Step, u64, ProcessExit)>,
    /// The interval of background maintenance on partitions.
    housekeeping: Duration,
    /// The interval at which signed checkpoints are published.
    checkpoints: Duration,
    /// The time after which the server considers an unresponsive node dead.
    failure_timeout: Duration,
    /// The plan of the Kafka and Redis clients, if it serves any.
    protocols: Option<ProtocolPlan>,
    /// The manifests in which one of the two copies may be corrupt. A manifest file stores its content twice. It
    /// survives the corruption of one copy, but must be rewritten before it can survive another.
    corrupt_manifests: Rc<RefCell<BTreeSet<PathBuf>>>,
    /// The server's object store, if it has one.
    store: Option<Store>,
    /// The cluster id on the server's disk. `member` is the node id. Both fields are set when the server starts.
    cluster: u64,
    member: u64,
    /// If the disk was lost: the id of the cluster node that it belonged to. Cleared when a new node replaces that
    /// node.
    lost: Option<u64>,
    /// The cluster's history. It receives the events that clients cannot see but that may affect their observations.
    cluster_history: Option<Rc<RefCell<History>>>,
    /// Whether the next start announces the feature level of the previous release. Any later start is an upgrade.
    is_old_release: bool,
}

impl Server {
    /// Creates the server with index `number` on a new node, without starting it.
    #[must_use]
    pub fn new(
        sim: &Rc<Simulation>,
        scenario: &Scenario,
        number: usize,
        history: &Rc<RefCell<History>>,
    ) -> Self {
        let who = Participant::Server(number);
        let id = sim.add_node(&who.to_string());
        let recorded = Rc::clone(history);
        let corrupt_manifests = Rc::new(RefCell::new(BTreeSet::new()));
        let struck = Rc::clone(&corrupt_manifests);
        // This callback runs when a fault is injected, so the event is recorded before any reader can encounter the
        // corruption.
        sim.set_fault_filter(
            id,
            Rc::new(move |path: &Path, fault: DiskFault| {
                if !files::may_inject_fault(path, fault)
                    || files::is_silent(fault) && !admit_corruption(&struck, path)
                {
                    return false;
                }
                let (target, name) = (files::target(path), files::name(fault));
                let kind = if files::is_silent(fault) {
                    Kind::Corrupted { target, fault: name }
                } else {
                    Kind::CallFailed { target, fault: name }
                };
                push(&recorded, who, kind);
                true
            }),
        );
        let now = Timestamp::new(sim.on_node(id, time::system_unix_us));
        Self {
            store: scenario.store.then(|| Store::new(scenario.seed ^ (number as u64) << 40, now)),
            cluster: 0,
            member: 0,
            lost: None,
            cluster_history: None,
            is_old_release: scenario.seed.is_multiple_of(3),
            corrupt_manifests,
            sim: Rc::clone(sim),
            id,
            who,
            memory_only: scenario.memory_only,
            history: Rc::clone(history),
            state: State::Down,
            node: None,
            stopper: None,
            stopping: false,
            shards: scenario.shards,
            not_before_unix_ms: 0,
            corrupted_at_ms: None,
            answered: 0,
            clock_off_us: 0,
            interrupted: BTreeMap::new(),
            ordered: None,
            housekeeping: scenario.housekeeping,
            checkpoints: scenario.checkpoints,
            failure_timeout: scenario.failure_timeout,
            protocols: scenario.protocols.clone(),
        }
    }

    /// Makes the server a node of the cluster whose history is `history`. From now on, that history receives the
    /// server's clock jumps. It also receives the server's stored batches whenever the server's process exits.
    pub fn belongs_to(&mut self, history: &Rc<RefCell<History>>) {
        self.cluster_history = Some(Rc::clone(history));
    }

    /// Replaces the server's object store with the cluster's shared one, if any.
    pub fn share_store(&mut self, store: Option<Store>) {
        self.store = store;
    }

    /// Returns the id of the server's simulated node.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the state of the server's process.
    #[must_use]
    pub fn state(&self) -> State {
        self.state
    }

    /// Returns whether a shutdown has been requested and the process has not exited yet.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.stopping && self.state != State::Down
    }

    /// Returns the address that clients connect to.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.sim.address(self.id), PORT)
    }

    /// If the disk was lost, returns the id of the cluster node that it belonged to. Returns `None` again once a new
    /// node [replaces that node](Self::mark_replaced).
    #[must_use]
    pub const fn lost(&self) -> Option<u64> {
        self.lost
    }

    /// Records that the new disk now belongs to a new node of the cluster.
    pub fn mark_replaced(&mut self) {
        self.lost = None;
    }

    /// Starts the process on `shards` cores, unless it is already running or the node is waiting for a replacement.
    pub fn boot(&mut self, shards: usize) {
        self.boot_with(shards, async {});
    }

    /// Starts the process like [`Server::boot`], and also runs `task` on the server's host.
    pub fn boot_with(&mut self, shards: usize, task: impl Future<Output = ()> + 'static) {
        if self.state != State::Down || self.lost.is_some() {
            return;
        }
        self.shards = shards;
        let config = self.config();
        self.is_old_release = false;
        if let Some(store) = &self.store {
            store.register_for_boot();
        }
        match self.sim.on_node(self.id, || Node::open_with(config, Store::of_core)) {
            Ok(mut node) => {
                let identity = node.identity();
                (self.cluster, self.member) = (identity.cluster_id, identity.node_id);
                let (main, task) = (node.main(), Cell::new(Some(task)));
                let stopper = self.sim.boot(self.id, &node.machine_config(), |core| {
                    let (main, task) = (main(core), task.take());
                    async move {
                        let _task = task.map(spawn);
                        main.await;
                    }
                });
                (self.node, self.stopper) = (Some(node), Some(stopper));
                (self.state, self.stopping) = (State::Starting, false);
                self.arm_step_crash();
            }
            Err(error) => self.failed(&error.to_string()),
        }
        self.poll();
    }

    /// Adds an event to the server's history.
    fn record(&self, kind: Kind) {
        push(&self.history, self.who, kind);
    }

    fn failed(&self, reason: &str) {
        note(format!("the server did not start: {reason}"));
        self.record(Kind::BootFailed { reason: reason.to_owned() });
    }

    /// Updates the state of the process and records its starts and exits. Call this after every simulation step.
    pub fn poll(&mut self) {
        if let (Some(store), Some((_, _, end))) = (&self.store, self.ordered)
            && store.take_due_crash()
            && self.state != State::Down
        {
            let crash = if end == ProcessExit::Power { Crash::Power } else { Crash::Process };
            self.sim.crash(self.id, crash);
        }
        let died = !self.sim.is_running(self.id) && self.sim.crashed(self.id).is_some();
        if self.state == State::Starting
            && !died
            && let Some(node) = &mut self.node
            && let Some(outcome) = node.try_started()
        {
            match outcome {
                Ok(started) => {
                    let shards = u16::try_from(self.shards).unwrap_or(u16::MAX);
                    let lines = started.recovery;
                    self.record(Kind::Booted { shards, lines });
                    self.state = State::Serving;
                }
                // A start that fails because a shutdown was requested is expected.
                Err(_) if self.stopping => {}
                Err(error) => self.failed(&error.to_string()),
            }
        }
        if self.state != State::Down && !self.sim.is_running(self.id) {
            let end = match self.sim.crashed(self.id) {
                Some(Crash::Power) => ProcessExit::Power,
                // A shutdown counts as clean only if the process was already serving requests when it was stopped.
                None if self.stopping && self.state == State::Serving => ProcessExit::Stopped,
                // The process was killed, or its start failed.
                _ => ProcessExit::Process,
            };
            self.ended(end);
        }
    }

    /// Records the exit of the process.
    fn ended(&mut self, end: ProcessExit) {
        if end != ProcessExit::Stopped
            && let Some(step) = Step::of(&self.sim.last_changed(self.id))
        {
            self.ordered = self.ordered.filter(|(ordered, ..)| *ordered != step);
            *self.interrupted.entry(step).or_default() += 1;
        }
        for step in self.store.iter().flat_map(Store::interrupted) {
            if end != ProcessExit::Stopped {
                self.ordered = self.ordered.filter(|(ordered, ..)| *ordered != step);
                *self.interrupted.entry(step).or_default() += 1;
            }
        }
        self.record(Kind::Ended { end, wiped: self.memory_only });
        // The lock on the data directory is released when the process exits.
        let (id, node) = (self.id, self.node.take());
        self.sim.on_node(id, || drop(node));
        self.stopper = None;
        self.state = State::Down;
        let compared = self.compare(None);
        if matches!(&compared, Kind::StoreCompared { missing, .. } if !missing.is_empty()) {
            self.record(compared);
        }
        if let Some(history) = &self.cluster_history {
            let partitions = self.sim.on_node(self.id, stored::partitions);
            for (place, dir) in partitions {
                let batches = self.sim.on_node(self.id, || stored::batches(&dir));
                push(history, self.who, Kind::Stored { place, batches });
            }
        }
    }

    /// Compares the object store with the manifests. Reports missing objects, and unlisted objects that were written
    /// before the time `grown`.
    #[must_use]
    pub fn compare(&self, grown: Option<Timestamp>) -> Kind {
        let compare = |store: &Store| store.compare(self.cluster, grown);
        self.sim.on_node(self.id, || {
            let nothing = Kind::StoreCompared { missing: Vec::new(), orphans: Vec::new() };
            self.store.as_ref().map_or(nothing, compare)
        })
    }

    /// Returns the history of the server's faults and its clients' observations.
    #[must_use]
    pub const fn history(&self) -> &Rc<RefCell<History>> {
        &self.history
    }

    /// Returns the server's object store, if it has one.
    #[must_use]
    pub const fn store(&self) -> Option<&Store> {
        self.store.as_ref()
    }

    /// Records that the wall clock jumped by `by_us` microseconds.
    pub fn clock_jumped(&self, by_us: i64) {
        for history in iter::once(&self.history).chain(&self.cluster_history) {
            push(history, self.who, Kind::ClockJumped { by_us });
        }
    }

    /// Moves the host's wall clock by `by_us` microseconds, limiting the total offset to 100 days.
    pub fn leap(&mut self, by_us: i64) {
        const MOST: i64 = 100 * 86_400 * 1_000_000;
        let off = (self.clock_off_us + by_us).clamp(-MOST, MOST);
        let by_us = off - self.clock_off_us;
        self.clock_off_us = off;
        self.sim.jump_clock(self.id, by_us);
        self.clock_jumped(by_us);
    }

    /// Resets the host's wall clock to the true time.
    pub fn set_clock_right(&mut self) {
        if self.clock_off_us != 0 {
            self.leap(-self.clock_off_us);
        }
    }

    /// Simulates a new host that takes over the id slots of a lost one. Replaces the disk, and makes ids resume above
    /// all ids that may have been issued.
    pub fn take_over(&mut self) {
        self.lose_power();
        let highest_ms = self
            .sim
            .on_node(self.id, sequencer_files::highest)
            .max(self.corrupted_at_ms.unwrap_or(0));
        self.wipe();
        self.resume_ids_after(highest_ms);
        self.record(Kind::SlotsTakenOver);
    }

    /// Rolls back the file of a counter or an id high-water mark, if the process is down and such a file exists.
    pub fn roll_back_obelisk(&mut self, rng: &mut Rng) {
        if self.state != State::Down {
            return;
        }
        // Cancel any scheduled crash, which would otherwise interrupt the file operations below.
        self.sim.crash_after_calls(self.id, u64::MAX, Crash::Process);
        let (old, highest_ms) = self.sim.on_node(self.id, || {
            (sequencer_files::ObeliskRollback::choose(rng), sequencer_files::highest())
        });
        let Some(old) = old else { return };
        let target = files::target(old.path());
        if target == Target::Marks {
            self.corrupted_at_ms = Some(self.corrupted_at_ms.unwrap_or(0).max(highest_ms));
        }
        self.record(Kind::Corrupted { target, fault: files::OLD_FILE });
        note(format!("{} is rolled back to an older state", old.path().display()));
        self.sim.on_node(self.id, || old.roll_back(rng));
    }

    /// Repairs corrupt id high-water marks as an operator would, if the process is down. Removes the marks, and makes
    /// ids resume above all ids that may have been issued.
    pub fn repair_id_marks(&mut self) {
        let damaged =
            |event: &Event| matches!(event.kind, Kind::Corrupted { target: Target::Marks, .. });
        let is_damaged = self.history.borrow().events().iter().skip(self.answered).any(damaged);
        if self.state != State::Down || !is_damaged {
            return;
        }
        self.answered = self.history.borrow().events().len();
        self.sim.crash_after_calls(self.id, u64::MAX, Crash::Process);
        let highest_ms = self.sim.on_node(self.id, || {
            let highest_ms = sequencer_files::highest();
            sequencer_files::remove();
            highest_ms
        });
        let highest_ms = highest_ms.max(self.corrupted_at_ms.take().unwrap_or(0));
        self.resume_ids_after(highest_ms);
    }

    fn resume_ids_after(&mut self, highest_ms: u64) {
        let not_before = EPOCH_UNIX_MS + highest_ms + 1;
        self.not_before_unix_ms = self.not_before_unix_ms.max(not_before);
    }

    /// Flips a bit in a random object in the object store.
    pub fn rot_object(&self, rng: &mut Rng) {
        if let Some(place) = self.store.as_ref().and_then(|store| store.rot(rng)) {
            let target = Target::Partition(place);
            self.record(Kind::Corrupted { target, fault: files::ROT });
        }
    }

    /// Removes a manifest from the set of corrupt manifests if both of its copies are valid again.
    pub fn refresh_corrupt_manifests(&self) {
        self.sim.on_node(self.id, || {
            self.corrupt_manifests.borrow_mut().retain(|path| !is_whole(path));
        });
    }

    /// Returns whether bit rot may be injected into a file. A manifest qualifies only while both of its copies are
    /// valid.
    #[must_use]
    pub fn may_rot(&self, path: &Path) -> bool {
        !self.corrupt_manifests.borrow().contains(path)
    }

    /// Records that bit rot was injected into a file.
    pub fn rotted(&self, path: &Path, bytes: &Range<u64>) {
        admit_corruption(&self.corrupt_manifests, path);
        let fault = if bytes.end - bytes.start == 1 { files::ROT } else { files::WIDE_ROT };
        let target = files::target(path);
        if let (Some(history), Target::Partition(place)) = (&self.cluster_history, target) {
            push(history, self.who, Kind::ReplicaCorrupted { place });
        }
        self.record(Kind::Corrupted { target, fault });
    }

    /// Requests a clean shutdown of the process.
    pub fn stop(&mut self) {
        if let Some(stopper) = &self.stopper {
            stopper.stop();
            self.stopping = true;
        }
    }

    /// Kills the process.
    pub fn kill(&mut self) {
        if self.state != State::Down {
            self.sim.crash(self.id, Crash::Process);
            self.ended(ProcessExit::Process);
        }
    }

    /// Injects a power failure on the host, whether or not the process is running.
    pub fn lose_power(&mut self) {
        self.sim.crash(self.id, Crash::Power);
        self.ended(ProcessExit::Power);
    }

    /// Schedules a process crash or a power failure after `calls` more calls that modify the disk.
    pub fn die_after(&mut self, calls: u64, end: ProcessExit) {
        if !self.memory_only && self.state != State::Down {
            let crash = if end == ProcessExit::Power { Crash::Power } else { Crash::Process };
            self.sim.crash_after_calls(self.id, calls, crash);
        }
    }

    /// Schedules a power failure right after `messages` more messages have been sent.
    pub fn die_after_messages(&mut self, messages: u64) {
        if self.state != State::Down {
            self.sim.crash_after_messages(self.id, messages, Crash::Power);
        }
    }

    /// Schedules a process crash or a power failure. The crash occurs `calls` calls after the maintenance step `step`
    /// next begins, and stays scheduled if the process restarts before then. A crash that is already scheduled takes
    /// precedence.
    pub fn crash_in_step(&mut self, step: Step, calls: u64, end: ProcessExit) {
        self.ordered.get_or_insert((step, calls, end));
        self.arm_step_crash();
    }

    /// Cancels the crash that is scheduled in a maintenance step.
    pub fn cancel_step_crash(&mut self) {
        self.ordered = None;
        if let Some(store) = &self.store {
            store.cancel_crash();
        }
    }

    fn arm_step_crash(&self) {
        if let Some((step, calls, end)) = self.ordered
            && !self.memory_only
            && self.state != State::Down
        {
            if step.is_remote() {
                if let Some(store) = &self.store {
                    store.schedule_crash(step, calls);
                }
                return;
            }
            let crash = if end == ProcessExit::Power { Crash::Power } else { Crash::Process };
            let aim = move |path: &Path| Step::of(path) == Some(step);
            self.sim.crash_after_calls_to(self.id, aim, calls + 1, crash);
        }
    }

    /// Returns how often a crash interrupted each log maintenance step, based on the last disk operation before the
    /// crash.
    #[must_use]
    pub const fn interrupted(&self) -> &BTreeMap<Step, u64> {
        &self.interrupted
    }

    /// Injects a power failure and replaces the disk with an empty one.
    pub fn wipe(&mut self) {
        self.sim.crash(self.id, Crash::Power);
        self.sim.wipe(self.id);
        self.record(Kind::Ended { end: ProcessExit::Power, wiped: true });
        self.lost = self.cluster_history.as_ref().map(|_| self.member);
        let (id, node) = (self.id, self.node.take());
        self.sim.on_node(id, || drop(node));
        self.stopper = None;
        self.state = State::Down;
    }
}

/// Returns whether both copies in a manifest are valid.
fn is_whole(path: &Path) -> bool {
    Manifest::is_whole(&blocking::read_start(path, SMALL_FILE_BYTES_MAX).unwrap_or_default())
}

/// Returns whether a file may be silently corrupted. A manifest qualifies only if both of its copies are valid, and is
/// then added to `hurt`.
fn admit_corruption(hurt: &RefCell<BTreeSet<PathBuf>>, path: &Path) -> bool {
    let is_manifest = files::class(path).name == "manifest";
    !is_manifest || hurt.borrow_mut().insert(path.to_owned())
}

/// Adds an event of the simulator itself to a history.
pub fn record(history: &Rc<RefCell<History>>, kind: Kind) {
    push(history, Participant::Simulator, kind);
}

fn push(history: &Rc<RefCell<History>>, who: Participant, kind: Kind) {
    let at = u64::try_from(elapsed().unwrap_or_default().as_nanos()).unwrap_or(u64::MAX);
    history.borrow_mut().push(at, who, kind);
}
