//! The interface for tests: it creates nodes, boots and crashes them, injects faults, and advances time.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::backend::Core as Body;
use super::disk::{Crash, FaultFilter};
use super::faults::{DiskFault, DiskFaults, MisdirectedWrite, NetFault, NetFaults};
use super::state::{self, Node, ScheduledEvent, SimulationState};
use super::trace::{NodeId, TraceEvent, TraceKind};
use crate::backend;
use crate::buffer::Loans;
use crate::channel::{Event, FairLock, Gate};
use crate::core_context::{self, CoreContext, Tasks};
use crate::doorbell::Doorbell;
use crate::file::descriptors::Descriptors;
use crate::machine::{Core, MachineConfig, Stop, Stopper};
use crate::task::Class;
use crate::time::Monotonic;

/// A deterministic simulation. Each thread can have one at a time. Dropping it ends all of its nodes.
pub struct Simulation {
    state: Rc<SimulationState>,
}

/// Returns the virtual time since this thread's simulation started, which is the same on all nodes. Returns `None`
/// outside a simulation.
#[must_use]
pub fn elapsed() -> Option<Duration> {
    state::try_current().map(|universe| Duration::from_nanos(universe.now.get()))
}

/// Adds a note to the trace if this thread is inside a simulation.
pub fn note(text: impl Into<String>) {
    if let Some(universe) = state::try_current() {
        universe.trace(universe.current_node_index(), TraceKind::Note(text.into()));
    }
}

/// A guard that restores the previous current node when it is dropped.
struct CurrentNodeGuard {
    state: Rc<SimulationState>,
    before: Option<usize>,
}

impl Drop for CurrentNodeGuard {
    fn drop(&mut self) {
        self.state.current_node.set(self.before);
    }
}

impl Simulation {
    /// Creates a simulation without nodes, at time zero.
    ///
    /// # Panics
    /// Panics if this thread is a core or is already inside a simulation.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        assert!(state::try_current().is_none(), "this thread already has a simulation");
        assert!(core_context::try_current().is_none(), "a simulation cannot be created on a core");
        let state = Rc::new(SimulationState::new(seed));
        state::install(Some(Rc::clone(&state)));
        Self { state }
    }

    /// Records all trace events from now on, for [`take_trace`](Self::take_trace).
    pub fn keep_trace(&self) {
        self.state.trace.borrow_mut().get_or_insert_default();
    }

    /// Returns the recorded trace and starts a new one.
    #[must_use]
    pub fn take_trace(&self) -> Vec<TraceEvent> {
        let mut trace = self.state.trace.borrow_mut();
        trace.as_mut().map_or_default(std::mem::take)
    }

    /// Returns the hash of all events so far, including scheduling, time and device operations. Notes are excluded.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.state.hash()
    }

    /// Returns the virtual time since the simulation started.
    #[must_use]
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.state.now.get())
    }

    /// Returns the total number of task polls.
    #[must_use]
    pub fn polls(&self) -> u64 {
        self.state.polls.get()
    }

    /// Returns the task panics so far, as `(node, task name, message)`. Only durable tasks have a name.
    #[must_use]
    pub fn panics(&self) -> Vec<(NodeId, Option<&'static str>, String)> {
        self.state.panics.borrow().clone()
    }

    // Nodes.

    /// Adds a node without booting it.
    ///
    /// # Panics
    /// Panics if there are already 250 nodes, because no more addresses are available.
    #[must_use]
    pub fn add_node(&self, name: &str) -> NodeId {
        let node = NodeId(self.state.add_node(name));
        let address = self.address(node);
        self.state.net.borrow_mut().add_host(node, address);
        node
    }

    /// Returns the name of a node.
    #[must_use]
    pub fn name(&self, node: NodeId) -> String {
        self.node(node).name.clone()
    }

    /// Returns the IP address of a node. The first node has 10.0.0.1.
    ///
    /// # Panics
    /// Panics if the node's index is 250 or more.
    #[must_use]
    pub fn address(&self, node: NodeId) -> IpAddr {
        assert!(node.0 < 250, "{} nodes", node.0);
        IpAddr::V4(Ipv4Addr::new(10, 0, 0, u8::try_from(node.0 + 1).expect("below 251")))
    }

    /// Starts the cores of a node, like [`start`](crate::start). They run when the simulation advances.
    ///
    /// # Panics
    /// Panics if the node is already running.
    pub fn boot<M, F>(&self, node: NodeId, config: &MachineConfig, shard_main: M) -> Stopper
    where
        M: Fn(Core) -> F,
        F: Future<Output = ()> + 'static,
    {
        assert!(!self.is_running(node), "{node} is already running");
        let state = self.node(node);
        let incarnation = state.incarnation.get() + 1;
        state.incarnation.set(incarnation);
        state.booted_at.set(self.state.now.get());
        state.steady_clock.take();
        self.state.net.borrow_mut().up(node);
        self.state.trace(Some(node.0), TraceKind::Boot { shards: config.shards });
        let seed = config.seed.unwrap_or_else(|| self.state.rng.borrow_mut().next_u64());
        let bells: Vec<Arc<Doorbell>> = (0..config.shards).map(|_| Arc::default()).collect();
        let stop = Arc::new(Stop::new(bells.clone()));
        let stopper = Stopper::new(Arc::clone(&stop));
        for (shard, bell) in bells.into_iter().enumerate() {
            let world = Rc::new(CoreContext {
                shard,
                seed,
                bell: Arc::clone(&bell),
                rung: Event::new(),
                stop: Arc::clone(&stop),
                tasks: Tasks::default(),
                blocking: Gate::new(),
                offload_lock: FairLock::default(),
                loans: Loans::default(),
                // Depending on the seed, the limit on open files is between 1 and 32. With 1, files are constantly
                // closed and reopened.
                descriptors: Descriptors::new(1 << (seed % 6)),
                // The seed decides whether the core has a spare CPU, so that both cases are tested.
                has_spare_cpu: seed.is_multiple_of(2),
                run_started: Cell::new(Monotonic::ZERO),
                class: Cell::new(Class::Foreground),
                foreground_polls: Cell::new(0),
                body: backend::Core::Sim(Body { node: node.0, incarnation }),
            });
            state.cores.borrow_mut().push(Rc::clone(&world));
            let core = Core::new(shard, config.shards, seed, stopper.clone(), bell);
            let main = shard_main(core);
            spawn_core(&world, node.0, main);
        }
        stopper
    }

    /// Returns whether any core of a node is still running.
    #[must_use]
    pub fn is_running(&self, node: NodeId) -> bool {
        !self.node(node).cores.borrow().is_empty()
    }

    /// Returns how a node last crashed, or `None` if its last shutdown was clean or it has never stopped.
    #[must_use]
    pub fn crashed(&self, node: NodeId) -> Option<Crash> {
        self.node(node).crashed.get()
    }

    /// Runs `call` on a node outside its cores, like the main thread of a process. `call` uses the node's files and
    /// clocks, and its operations take no virtual time.
    pub fn on_node<R>(&self, node: NodeId, call: impl FnOnce() -> R) -> R {
        let before = self.state.current_node.replace(Some(node.0));
        let visit = CurrentNodeGuard { state: Rc::clone(&self.state), before };
        let result = call();
        drop(visit);
        self.state.crash_if_due(node.0);
        result
    }

    // Time.

    /// Runs the simulation for `duration` of virtual time.
    pub fn run_for(&self, duration: Duration) {
        self.run_until(duration, || false);
    }

    /// Runs the simulation until `done` returns `true`, for at most `most`. `done` is checked after every step. Returns
    /// the last result of `done`.
    pub fn run_until(&self, most: Duration, mut done: impl FnMut() -> bool) -> bool {
        let nanos = u64::try_from(most.as_nanos()).unwrap_or(u64::MAX);
        let end = self.state.now.get().saturating_add(nanos);
        loop {
            if done() {
                return true;
            }
            let more = self.state.step(end);
            if !more || self.state.now.get() >= end {
                return done();
            }
        }
    }

    // Node faults.

    /// Crashes a node. If the node's process is not running, only its disk is affected: the disk can still lose power.
    pub fn crash(&self, node: NodeId, crash: Crash) {
        self.state.crash(node.0, crash);
    }

    /// Schedules a crash of the node in the middle of a sequence of calls, after `calls` more calls that modify its
    /// disk.
    pub fn crash_after_calls(&self, node: NodeId, calls: u64, crash: Crash) {
        let state = self.node(node);
        state.pending_crash.set(crash);
        state.disk.borrow_mut().crash_after(calls);
    }

    /// Like `crash_after_calls`, but starts counting at the first call whose path matches `aim`.
    pub fn crash_after_calls_to(
        &self,
        node: NodeId,
        aim: impl Fn(&Path) -> bool + 'static,
        calls: u64,
        crash: Crash,
    ) {
        let state = self.node(node);
        state.pending_crash.set(crash);
        state.disk.borrow_mut().crash_after_calls_to(Rc::new(aim), calls);
    }

    /// Schedules a crash of the node right after it has sent `messages` more messages. Each write to a connection
    /// counts as one message. This tests that no data loss in the crash invalidates anything that the node has reported
    /// to its peers.
    pub fn crash_after_messages(&self, node: NodeId, messages: u64, crash: Crash) {
        let state = self.node(node);
        state.pending_crash.set(crash);
        state.messages_left.set(Some(messages.max(1)));
    }

    /// Returns the path of the last call that modified a node's disk.
    #[must_use]
    pub fn last_changed(&self, node: NodeId) -> PathBuf {
        self.node(node).disk.borrow().last_changed().to_owned()
    }

    /// Pauses the tasks of a node for `duration`. Its devices keep working, and time keeps advancing. Does nothing if
    /// the node is not running.
    pub fn pause(&self, node: NodeId, duration: Duration) {
        if !self.is_running(node) {
            return;
        }
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let until = self.state.now.get().saturating_add(nanos);
        let state = self.node(node);
        state.paused_until.set(until.max(state.paused_until.get()));
        self.state.trace(Some(node.0), TraceKind::Paused { until });
        self.state.schedule_at(until, ScheduledEvent::Resume(node.0));
    }

    /// Moves a node's wall clock by `by_us` microseconds.
    pub fn jump_clock(&self, node: NodeId, by_us: i64) {
        let offset = &self.node(node).wall_offset_us;
        offset.set(offset.get().saturating_add(by_us));
        self.state.trace(Some(node.0), TraceKind::ClockJumped { by_us });
    }

    /// Makes a node's wall clock run fast by `ppm` parts per million, or slow if `ppm` is negative.
    pub fn skew_clock(&self, node: NodeId, ppm: i64) {
        self.node(node).wall_drift_ppm.set(ppm);
    }

    // Disk faults.

    /// Sets the fault rates of a node's disk.
    pub fn set_disk_faults(&self, node: NodeId, faults: DiskFaults) {
        self.node(node).disk.borrow_mut().set_faults(faults);
    }

    /// Adds `delay` to every operation that a node's disk starts from now on. A long delay simulates a stall.
    pub fn set_disk_delay(&self, node: NodeId, delay: Duration) {
        self.node(node).disk_delay.set(u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX / 2));
    }

    /// Restricts which faults may be injected into which files of a node. By default, there is no restriction.
    pub fn set_fault_filter(&self, node: NodeId, may_strike: FaultFilter) {
        self.node(node).disk.borrow_mut().set_fault_filter(Some(may_strike));
    }

    /// Sets the capacity of a node's disk in bytes. `None` means unlimited.
    pub fn set_disk_capacity(&self, node: NodeId, bytes: Option<u64>) {
        self.node(node).disk.borrow_mut().set_capacity(bytes);
    }

    /// Returns the disk space in bytes that a node's files use.
    #[must_use]
    pub fn used_space(&self, node: NodeId) -> u64 {
        self.node(node).disk.borrow().used()
    }

    /// Sets a node's maximum file size in bytes. `None` means unlimited.
    pub fn set_file_size_limit(&self, node: NodeId, bytes: Option<u64>) {
        self.node(node).disk.borrow_mut().set_file_size_limit(bytes);
    }

    /// Sets a node's maximum number of open files. `None` means unlimited.
    pub fn set_open_files_limit(&self, node: NodeId, files: Option<usize>) {
        self.node(node).disk.borrow_mut().set_open_files_limit(files);
    }

    /// Sets whether a node's file system supports preallocation. By default, it does.
    pub fn set_fallocate(&self, node: NodeId, has_fallocate: bool) {
        self.node(node).disk.borrow_mut().set_fallocate(has_fallocate);
    }

    /// Replaces a node's disk with an empty one.
    ///
    /// # Panics
    /// Panics if the node is running.
    pub fn wipe(&self, node: NodeId) {
        assert!(!self.is_running(node), "{node} runs");
        self.node(node).disk.borrow_mut().wipe();
        self.state.trace(Some(node.0), TraceKind::Wiped);
    }

    /// Corrupts one bit, sector or page of a file that the filter `may` allows, if there is such a file. Returns the
    /// path and the corrupted byte range.
    pub fn corrupt(
        &self,
        node: NodeId,
        may: &dyn Fn(&Path) -> bool,
    ) -> Option<(PathBuf, Range<u64>)> {
        let damaged = self.node(node).disk.borrow_mut().corrupt(may);
        self.state.trace_disk(node.0);
        damaged
    }

    /// Copies some pages of a file over other pages of the same file. The file is one that the filter `may` allows.
    /// `choose` receives the file's content and returns the source pages and the first target page. Returns the file's
    /// path.
    pub fn misplace(
        &self,
        node: NodeId,
        may: &dyn Fn(&Path) -> bool,
        choose: &mut dyn FnMut(&[u8]) -> Option<MisdirectedWrite>,
    ) -> Option<PathBuf> {
        let damaged = self.node(node).disk.borrow_mut().misplace(may, choose);
        self.state.trace_disk(node.0);
        damaged
    }

    /// Returns how often each disk fault was injected, summed over all nodes.
    #[must_use]
    pub fn disk_fault_counts(&self) -> BTreeMap<DiskFault, u64> {
        let mut sum = BTreeMap::new();
        for node in self.state.nodes.borrow().iter() {
            for (fault, count) in node.disk.borrow().fault_counts() {
                *sum.entry(*fault).or_default() += count;
            }
        }
        sum
    }

    // Network faults.

    /// Sets the delays and fault rates of the network.
    pub fn set_net_faults(&self, faults: NetFaults) {
        self.state.net.borrow_mut().set_faults(faults);
    }

    /// Partitions the network in the direction from `from` to `to`.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        let now = self.state.now.get();
        self.state.net.borrow_mut().cut(now, from, to);
        self.state.trace_net();
    }

    /// Ends the partition in the direction from `from` to `to`.
    pub fn heal(&self, from: NodeId, to: NodeId) {
        let now = self.state.now.get();
        self.state.net.borrow_mut().heal(now, from, to);
        self.state.trace_net();
    }

    /// Returns how often each network fault was injected.
    #[must_use]
    pub fn net_fault_counts(&self) -> BTreeMap<NetFault, u64> {
        self.state.net.borrow().fault_counts().clone()
    }

    fn node(&self, node: NodeId) -> Rc<Node> {
        self.state.node(node.0)
    }
}

/// Spawns the task that runs one core from startup to shutdown.
fn spawn_core(world: &Rc<CoreContext>, node: usize, main: impl Future<Output = ()> + 'static) {
    let living = Rc::clone(world);
    let life = async move {
        let (shard, listener) = (living.shard, Rc::clone(&living));
        let listening = Body::spawn(std::future::poll_fn(move |context| {
            listener.bell.register(context.waker());
            if listener.bell.take() {
                listener.answer_bell();
            }
            std::task::Poll::Pending
        }));
        let panicked = core_context::run_core(&living, main).await;
        living.bell.unregister();
        listening.cancel().await;
        if let Some(panicked) = panicked {
            note(format!("core {shard} panicked: {}", panicked.message()));
        }
        state::current().core_ended(node, shard);
    };
    let _installed = core_context::install(Rc::clone(world));
    Body::spawn(life).forget();
}

impl Drop for Simulation {
    fn drop(&mut self) {
        let nodes = self.state.nodes.borrow().len();
        for node in 0..nodes {
            self.state.crash(node, Crash::Process);
        }
        state::install(None);
    }
}

impl fmt::Debug for Simulation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Simulation(at {:?}, {} polls)", self.now(), self.polls())
    }
}
