//! The state of one simulation: its time, tasks, scheduled events and nodes.
//!
//! Each thread has at most one [`SimulationState`], stored in a thread-local. A step polls one task, chosen at random
//! from the runnable tasks of nodes that are not paused. Every poll takes a little virtual time. If no task is
//! runnable, time jumps to the next timer, completed operation or network arrival.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::hash::{Hash, Hasher};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use crossbeam_queue::SegQueue;

use super::disk::{Crash, Disk};
use super::net::Network;
use super::trace::{NodeId, TraceEvent, TraceHash, TraceKind};
use crate::clock::SteadyClock;
use crate::core_context::{self, CoreContext};
use crate::rng::{Rng, mix};

/// The initial wall clock time, 2026-01-01, which all code accepts as a realistic date.
const WALL_START: Duration = Duration::from_hours(490_896);
/// Maximum random duration of one task poll in nanoseconds, which models a short run on a real core.
const POLL_NANOS_MAX: u64 = 2_000;

/// A task that was spawned on a simulated core.
struct TaskEntry {
    /// The task's future, or `None` while it is being polled.
    future: Option<Pin<Box<dyn Future<Output = ()>>>>,
    world: Rc<CoreContext>,
    node: usize,
    waker: Arc<TaskWaker>,
    cancelled: bool,
    /// Wakers to wake when the task ends.
    awaiters: Vec<Waker>,
}

/// The waker of a task. It adds the task's number to the queue of woken tasks, unless the task is already queued.
struct TaskWaker {
    number: u64,
    queued: AtomicBool,
    woken: Arc<SegQueue<u64>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::Relaxed) {
            self.woken.push(self.number);
        }
    }
}

/// A scheduled event.
pub(super) enum ScheduledEvent {
    /// Wakes a waiting task.
    Wake(Waker),
    /// Completes a device operation, outside any core.
    CompleteIo(usize, Box<dyn FnOnce(&SimulationState)>),
    /// Resumes a paused node.
    Resume(usize),
}

/// A simulated node: its name, disk and clock, and the cores of its current incarnation.
pub(super) struct Node {
    pub(super) name: String,
    pub(super) disk: RefCell<Disk>,
    /// Offset of the wall clock in microseconds.
    pub(super) wall_offset_us: Cell<i64>,
    /// Drift of the wall clock in parts per million.
    pub(super) wall_drift_ppm: Cell<i64>,
    pub(super) steady_clock: Cell<SteadyClock>,
    /// The contexts of the running cores.
    pub(super) cores: RefCell<Vec<Rc<CoreContext>>>,
    /// The incarnation number, incremented by every boot and shutdown. Work that belongs to an older incarnation has no
    /// effect.
    pub(super) incarnation: Cell<u64>,
    pub(super) booted_at: Cell<u64>,
    pub(super) paused_until: Cell<u64>,
    /// Additional latency of each disk operation in nanoseconds.
    pub(super) disk_delay: Cell<u64>,
    /// The kind of crash that occurs when the countdown of disk calls or messages reaches zero.
    pub(super) pending_crash: Cell<Crash>,
    /// Number of messages that the node may still send before it crashes. `None` means unlimited.
    pub(super) messages_left: Cell<Option<u64>>,
    /// The kind of the last crash. `None` if the last shutdown was clean or the node has never stopped.
    pub(super) crashed: Cell<Option<Crash>>,
    /// Runnable tasks of a paused node.
    held: RefCell<Vec<u64>>,
}

/// The state of one simulation. See the module documentation.
pub(super) struct SimulationState {
    pub(super) now: Cell<u64>,
    schedule: RefCell<Rng>,
    /// Random source for latencies and the simulation's other choices.
    pub(super) rng: RefCell<Rng>,
    entropy: RefCell<Rng>,
    tasks: RefCell<BTreeMap<u64, TaskEntry>>,
    next_task: Cell<u64>,
    runnable: RefCell<Vec<u64>>,
    woken: Arc<SegQueue<u64>>,
    due: RefCell<BTreeMap<(u64, u64), ScheduledEvent>>,
    next_due: Cell<u64>,
    pub(super) nodes: RefCell<Vec<Rc<Node>>>,
    pub(super) net: RefCell<Network>,
    pub(super) polls: Cell<u64>,
    hash: Cell<TraceHash>,
    /// All trace events, if recording is enabled.
    pub(super) trace: RefCell<Option<Vec<TraceEvent>>>,
    /// Task panics, as `(node, task name, message)`. Only durable tasks have a name.
    pub(super) panics: RefCell<Vec<(NodeId, Option<&'static str>, String)>>,
    /// Nodes whose process has aborted itself.
    aborted: RefCell<Vec<usize>>,
    /// The core that requested the device operation that is currently completing.
    pub(super) requesting_core: Cell<Option<usize>>,
    /// The current node for code that runs outside a core; see `Simulation::on_node`.
    pub(super) current_node: Cell<Option<usize>>,
}

thread_local! {
    static SIMULATED: Cell<bool> = const { Cell::new(false) };
    static UNIVERSE: RefCell<Option<Rc<SimulationState>>> = const { RefCell::new(None) };
}

/// Returns whether this thread is inside a simulation.
pub(crate) fn is_simulated() -> bool {
    SIMULATED.try_with(Cell::get).unwrap_or(false)
}

/// Returns the simulation of this thread, if any.
pub(super) fn try_current() -> Option<Rc<SimulationState>> {
    if !is_simulated() {
        return None;
    }
    UNIVERSE.try_with(|universe| universe.borrow().clone()).ok().flatten()
}

/// Returns the simulation of this thread.
///
/// # Panics
/// Panics if called outside a simulation.
pub(super) fn current() -> Rc<SimulationState> {
    try_current().expect("must be called inside a simulation")
}

/// Sets or clears the simulation of this thread.
pub(super) fn install(universe: Option<Rc<SimulationState>>) {
    SIMULATED.with(|simulated| simulated.set(universe.is_some()));
    let before = UNIVERSE.with(|current| std::mem::replace(&mut *current.borrow_mut(), universe));
    drop(before);
}

/// Returns the monotonic time of the current node.
pub(crate) fn monotonic() -> Option<Duration> {
    let universe = try_current()?;
    let start = universe.current_node().map_or(0, |node| node.booted_at.get());
    Some(Duration::from_nanos(universe.now.get() - start))
}

/// Returns the wall clock time of the current node.
pub(crate) fn wall() -> Option<Duration> {
    let universe = try_current()?;
    let true_us = i64::try_from(universe.now.get() / 1000).unwrap_or(i64::MAX);
    let (offset, drift) = universe
        .current_node()
        .map_or((0, 0), |node| (node.wall_offset_us.get(), node.wall_drift_ppm.get()));
    let start = i64::try_from(WALL_START.as_micros()).unwrap_or(i64::MAX);
    let us = start + true_us + true_us / 1_000_000 * drift + offset;
    Some(Duration::from_micros(us.try_into().unwrap_or(0)))
}

/// Calls `read` with the steady clock of the current node, or with a new one between nodes.
pub(crate) fn with_steady_clock<T>(read: impl FnOnce(&Cell<SteadyClock>) -> T) -> Option<T> {
    let node = try_current()?.current_node();
    Some(read(node.as_ref().map_or(&Cell::default(), |node| &node.steady_clock)))
}

/// Returns a random number derived from the simulation's seed, or `None` outside a simulation.
pub(crate) fn entropy() -> Option<u64> {
    try_current().map(|universe| universe.entropy.borrow_mut().next_u64())
}

/// Reports a task panic to the simulation, and returns whether this thread is inside one. Where a real process would
/// abort, the simulation crashes the node instead.
pub(crate) fn report_task_panic(durable: Option<&'static str>, message: &str) -> bool {
    let Some(universe) = try_current() else { return false };
    universe.panicked(durable, message);
    true
}

impl SimulationState {
    pub(super) fn new(seed: u64) -> Self {
        let stream = |number: u64| Rng::with_seed(mix(seed ^ mix(number)));
        Self {
            now: Cell::new(0),
            schedule: RefCell::new(stream(1)),
            rng: RefCell::new(stream(2)),
            entropy: RefCell::new(stream(3)),
            tasks: RefCell::default(),
            next_task: Cell::new(0),
            runnable: RefCell::default(),
            woken: Arc::new(SegQueue::new()),
            due: RefCell::default(),
            next_due: Cell::new(0),
            nodes: RefCell::default(),
            net: RefCell::new(Network::new(stream(4).next_u64())),
            polls: Cell::new(0),
            hash: Cell::new(TraceHash::new(seed)),
            trace: RefCell::default(),
            panics: RefCell::default(),
            aborted: RefCell::default(),
            requesting_core: Cell::new(None),
            current_node: Cell::new(None),
        }
    }

    /// Returns a number that is uniformly distributed in `from..=to`.
    pub(super) fn between(&self, from: u64, to: u64) -> u64 {
        from + self.rng.borrow_mut().below(to - from + 1)
    }

    pub(super) fn node(&self, index: usize) -> Rc<Node> {
        Rc::clone(&self.nodes.borrow()[index])
    }

    /// Returns the index of the current node.
    pub(super) fn current_node_index(&self) -> Option<usize> {
        let of_core = || core_context::try_current().and_then(|world| world.body.node());
        self.current_node.get().or_else(of_core)
    }

    fn current_node(&self) -> Option<Rc<Node>> {
        self.current_node_index().map(|index| self.node(index))
    }

    // Tracing.

    pub(super) fn hash(&self) -> u64 {
        self.hash.get().finish()
    }

    /// Records an event of a node or of the simulation itself.
    pub(super) fn trace(&self, node: Option<usize>, kind: TraceKind) {
        let shard =
            core_context::try_current().map(|world| world.shard).or(self.requesting_core.get());
        let event = TraceEvent { at: self.now.get(), node: node.map(NodeId), shard, kind };
        // Notes are for humans and are not hashed, so that capturing the program's log output does not change the hash.
        if !matches!(event.kind, TraceKind::Note(_)) {
            let mut hash = self.hash.get();
            event.hash(&mut hash);
            self.hash.set(hash);
        }
        if let Some(trace) = &mut *self.trace.borrow_mut() {
            trace.push(event);
        }
    }

    /// Moves the events that a node's disk has recorded into the trace.
    pub(super) fn trace_disk(&self, index: usize) {
        let events = self.node(index).disk.borrow_mut().drain_events();
        for kind in events {
            self.trace(Some(index), kind);
        }
    }

    /// Moves the events that the network has recorded into the trace.
    pub(super) fn trace_net(&self) {
        let events = self.net.borrow_mut().drain_events();
        for (node, kind) in events {
            if let (Some(node), TraceKind::Send { .. }) = (node, &kind) {
                let left = &self.node(node.0).messages_left;
                left.set(left.get().map(|left| left.saturating_sub(1)));
            }
            self.trace(node.map(|node| node.0), kind);
        }
    }

    /// Records a task panic. For a durable task, also marks the node's process as aborted.
    fn panicked(&self, durable: Option<&'static str>, message: &str) {
        let Some(index) = self.current_node_index() else { return };
        let kind = TraceKind::Panicked { message: message.to_owned(), durable };
        self.trace(Some(index), kind);
        self.panics.borrow_mut().push((NodeId(index), durable, message.to_owned()));
        if durable.is_some() {
            self.aborted.borrow_mut().push(index);
        }
    }

    // Tasks.

    /// Queues a task on the core `world` and returns the task's number. Drops the task if the node's incarnation has
    /// ended.
    pub(super) fn spawn(
        &self,
        world: Rc<CoreContext>,
        node: usize,
        future: impl Future<Output = ()> + 'static,
    ) -> u64 {
        let number = self.next_task.get();
        self.next_task.set(number + 1);
        if world.body.node_incarnation() != Some(self.node(node).incarnation.get()) {
            drop(future);
            return number;
        }
        let queued = AtomicBool::new(true);
        let waker = Arc::new(TaskWaker { number, queued, woken: Arc::clone(&self.woken) });
        let future: Pin<Box<dyn Future<Output = ()>>> = Box::pin(future);
        let (cancelled, awaiters) = (false, Vec::new());
        let entry = TaskEntry { future: Some(future), world, node, waker, cancelled, awaiters };
        self.tasks.borrow_mut().insert(number, entry);
        self.runnable.borrow_mut().push(number);
        number
    }

    /// Cancels a task, whose future is dropped when it is next scheduled. Does nothing if the task has ended.
    pub(super) fn cancel(&self, number: u64) {
        if let Some(entry) = self.tasks.borrow_mut().get_mut(&number) {
            entry.cancelled = true;
            entry.waker.wake_by_ref();
        }
    }

    /// Returns whether a task has ended. If it has not, `waker` is woken when it does.
    pub(super) fn has_ended(&self, number: u64, waker: &Waker) -> bool {
        match self.tasks.borrow_mut().get_mut(&number) {
            None => true,
            Some(entry) => {
                entry.awaiters.push(waker.clone());
                false
            }
        }
    }

    // Time.

    /// Schedules `due` at time `at`, and returns the key for cancelling it.
    pub(super) fn schedule_at(&self, at: u64, due: ScheduledEvent) -> (u64, u64) {
        let key = (at.max(self.now.get()), self.next_due.get());
        self.next_due.set(key.1 + 1);
        self.due.borrow_mut().insert(key, due);
        key
    }

    pub(super) fn cancel_event(&self, key: (u64, u64)) {
        let due = self.due.borrow_mut().remove(&key);
        drop(due);
    }

    /// Replaces the waker of a scheduled wake-up. Returns `false` if the wake-up has already fired.
    pub(super) fn rewake(&self, key: (u64, u64), waker: &Waker) -> bool {
        match self.due.borrow_mut().get_mut(&key) {
            Some(ScheduledEvent::Wake(old)) => {
                old.clone_from(waker);
                true
            }
            _ => false,
        }
    }

    /// Processes all events that are due by now.
    fn process_due_events(&self) {
        let now = self.now.get();
        loop {
            let next = {
                let mut due = self.due.borrow_mut();
                match due.first_entry() {
                    Some(entry) if entry.key().0 <= now => entry.remove(),
                    _ => break,
                }
            };
            match next {
                ScheduledEvent::Wake(waker) => waker.wake(),
                ScheduledEvent::CompleteIo(_, act) => act(self),
                ScheduledEvent::Resume(node) => self.resume(node),
            }
        }
        let next = self.net.borrow().next_event();
        if next.is_some_and(|at| at <= now) {
            let woken = self.net.borrow_mut().advance(now);
            for waker in woken {
                waker.wake();
            }
            self.trace_net();
        }
    }

    /// Returns the time of the next scheduled event, including network events.
    fn next_time(&self) -> Option<u64> {
        let due = self.due.borrow().first_key_value().map(|(key, _)| key.0);
        let net = self.net.borrow().next_event();
        due.into_iter().chain(net).min()
    }

    fn resume(&self, index: usize) {
        let node = self.node(index);
        if node.paused_until.get() > self.now.get() {
            return;
        }
        node.paused_until.set(0);
        self.trace(Some(index), TraceKind::Resumed);
        let held = std::mem::take(&mut *node.held.borrow_mut());
        self.runnable.borrow_mut().extend(held);
    }

    // Steps.

    /// Polls one task or advances to the next event. Returns `false` if nothing happens by `end`.
    pub(super) fn step(&self, end: u64) -> bool {
        self.process_due_events();
        while let Some(number) = self.woken.pop() {
            self.runnable.borrow_mut().push(number);
        }
        if let Some(number) = self.pick_runnable_task() {
            self.run(number);
            return true;
        }
        match self.next_time() {
            Some(at) if at <= end => {
                self.now.set(at.max(self.now.get()));
                true
            }
            _ => {
                self.now.set(end.max(self.now.get()));
                false
            }
        }
    }

    /// Removes a random runnable task from the queue. Tasks of paused nodes are set aside.
    fn pick_runnable_task(&self) -> Option<u64> {
        loop {
            let count = self.runnable.borrow().len() as u64;
            if count == 0 {
                return None;
            }
            let index = if count == 1 { 0 } else { self.schedule.borrow_mut().below(count) };
            let index = usize::try_from(index).expect("an index fits in usize");
            let number = self.runnable.borrow_mut().swap_remove(index);
            let node = self.tasks.borrow().get(&number).map(|entry| entry.node);
            let Some(node) = node else { continue };
            let node = self.node(node);
            if node.paused_until.get() > self.now.get() {
                node.held.borrow_mut().push(number);
                continue;
            }
            return Some(number);
        }
    }

    /// Polls a task once.
    fn run(&self, number: u64) {
        let taken = {
            let mut tasks = self.tasks.borrow_mut();
            let Some(entry) = tasks.get_mut(&number) else { return };
            entry.waker.queued.store(false, Ordering::Relaxed);
            let future = entry.future.take().expect("a task is never polled reentrantly");
            (future, Rc::clone(&entry.world), Arc::clone(&entry.waker), entry.cancelled)
        };
        let (mut future, world, waker, cancelled) = taken;
        let node = world.body.node();
        let cost = 100 + self.schedule.borrow_mut().below(POLL_NANOS_MAX);
        self.now.set(self.now.get() + cost);
        self.polls.set(self.polls.get() + 1);
        let mut hash = self.hash.get();
        hash.add(number ^ self.now.get() << 20);
        self.hash.set(hash);
        let installed = core_context::install(world);
        let ended = cancelled
            || future.as_mut().poll(&mut Context::from_waker(&Waker::from(waker))).is_ready();
        if ended {
            drop(future);
            drop(installed);
            let entry = self.tasks.borrow_mut().remove(&number);
            for waker in entry.map_or_default(|entry| entry.awaiters) {
                waker.wake();
            }
        } else {
            drop(installed);
            // No other code removes the entry while the task runs.
            if let Some(entry) = self.tasks.borrow_mut().get_mut(&number) {
                entry.future = Some(future);
            }
        }
        if let Some(index) = node {
            self.crash_if_due(index);
        }
    }

    /// Crashes the node if the last poll triggered a scheduled crash or an abort.
    pub(super) fn crash_if_due(&self, index: usize) {
        let node = self.node(index);
        if node.disk.borrow().is_dying() || node.messages_left.get() == Some(0) {
            self.crash(index, node.pending_crash.get());
        } else if self.aborted.borrow().contains(&index) {
            self.crash(index, Crash::Process);
        }
    }

    /// Crashes a node: drops its tasks and applies the crash to its disk and connections. Peers may or may not be
    /// notified.
    pub(super) fn crash(&self, index: usize, crash: Crash) {
        let node = self.node(index);
        let power = crash == Crash::Power;
        self.trace(Some(index), TraceKind::Crash { power });
        node.incarnation.set(node.incarnation.get() + 1);
        node.crashed.set(Some(crash));
        node.messages_left.set(None);
        node.disk.borrow_mut().crash(crash);
        self.trace_disk(index);
        self.net.borrow_mut().crash(self.now.get(), NodeId(index), power);
        self.trace_net();
        node.paused_until.set(0);
        node.held.borrow_mut().clear();
        let gone = {
            let mut due = self.due.borrow_mut();
            let of_node = |due: &ScheduledEvent| matches!(due, ScheduledEvent::CompleteIo(n, _) | ScheduledEvent::Resume(n) if *n == index);
            due.extract_if(.., |_, due| of_node(due)).collect::<Vec<_>>()
        };
        drop(gone);
        let dead = {
            let mut tasks = self.tasks.borrow_mut();
            tasks.extract_if(.., |_, entry| entry.node == index).collect::<Vec<_>>()
        };
        // Destructors run here, unlike in a real crash. They have no effect: the node's incarnation has already ended,
        // so its files and sockets are closed, and tasks that the destructors spawn never run.
        for (_, mut entry) in dead.into_iter().rev() {
            let future = entry.future.take();
            let installed = core_context::install(Rc::clone(&entry.world));
            drop(future);
            drop(installed);
        }
        self.aborted.borrow_mut().retain(|aborted| *aborted != index);
        node.cores.borrow_mut().clear();
    }

    /// Records that a core has shut down cleanly.
    pub(super) fn core_ended(&self, index: usize, shard: usize) {
        let node = self.node(index);
        node.cores.borrow_mut().retain(|world| world.shard != shard);
        if node.cores.borrow().is_empty() {
            node.incarnation.set(node.incarnation.get() + 1);
            node.crashed.set(None);
            self.trace(Some(index), TraceKind::Ended);
            node.disk.borrow_mut().crash(Crash::Process);
        }
    }

    /// Adds a node and returns its index.
    pub(super) fn add_node(&self, name: &str) -> usize {
        let index = self.nodes.borrow().len();
        let seed = self.rng.borrow_mut().next_u64();
        let node = Node {
            name: name.to_owned(),
            disk: RefCell::new(Disk::new(seed)),
            wall_offset_us: Cell::new(0),
            wall_drift_ppm: Cell::new(0),
            steady_clock: Cell::default(),
            cores: RefCell::default(),
            incarnation: Cell::new(0),
            booted_at: Cell::new(0),
            paused_until: Cell::new(0),
            disk_delay: Cell::new(0),
            pending_crash: Cell::new(Crash::Power),
            messages_left: Cell::new(None),
            crashed: Cell::new(None),
            held: RefCell::default(),
        };
        self.nodes.borrow_mut().push(Rc::new(node));
        index
    }
}
