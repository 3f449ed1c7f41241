//! The simulated object store. It outlives the server and its disk, and it injects latency, errors, lost responses and
//! incorrect results.
//!
//! Every call takes some virtual time. Half of the calls are delayed before they take effect and half afterward, so
//! that a crash can interrupt a call at any stage. Faults affect only calls: as in a real store, a completed object
//! never changes, unless bit rot is injected.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use pyralog_log::ids::Timestamp;
use pyralog_log::manifest::{MANIFEST_NAME, Manifest};
use pyralog_log::remote::memory::{CallBehaviour, MemoryStore};
use pyralog_log::remote::{Operation, RemoteErrorKind, RemoteStore};
use pyralog_log::tier;
use pyralog_runtime::Core;
use pyralog_runtime::file::blocking;
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::{elapsed, note};

use crate::history::{Kind, LogPartition, Orphan};
use crate::scenario::below;
use crate::steps::Step;
use crate::stored::{self, SMALL_FILE_BYTES_MAX};

/// The minimum time between two incorrect results for the same object, so that an immediate retry gets the correct
/// result.
const WRONG_RESULT_INTERVAL: Duration = Duration::from_secs(2);

/// The latency of a call that was chosen to return an incorrect result, but is not allowed to and returns the correct
/// result instead.
const CORRECT_RESULT_LATENCY: Duration = Duration::from_millis(1);

thread_local! {
    /// The object store of this thread's simulation. It is thread-local because the function that creates a core's
    /// store handle can capture only `Send` values.
    static STORE: RefCell<Option<MemoryStore>> = const { RefCell::new(None) };
}

/// The fault rates of object store calls, in parts per million.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreFaults {
    /// The rate at which calls fail, lose their response or stall for seconds.
    pub errors: u32,
    /// The rate at which calls silently produce an incorrect result.
    pub wrong: u32,
}

/// The simulated object store. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Store {
    memory: MemoryStore,
    shared: Rc<Shared>,
}

#[derive(Debug)]
struct Shared {
    rng: RefCell<Rng>,
    faults: Cell<StoreFaults>,
    /// The virtual time until which every call fails.
    unavailable_until: Cell<Duration>,
    /// Whether fault injection has stopped and calls have low latency.
    is_healthy: Cell<bool>,
    /// The scheduled crash: the maintenance step in which it occurs, and the number of calls that the step makes before
    /// the crash.
    ordered: Cell<Option<(Step, u64)>>,
    is_deadly: Cell<bool>,
    /// For each step, the virtual time until which one of its calls is in flight.
    in_flight: RefCell<BTreeMap<Step, Duration>>,
    fault_counts: RefCell<BTreeMap<&'static str, u64>>,
    /// The objects for which a call has returned an incorrect result, each with the earliest time at which that may
    /// happen again.
    wrong_results: RefCell<BTreeMap<String, Duration>>,
    /// The keys of the objects that suffered bit rot.
    corrupted: RefCell<BTreeSet<String>>,
}

impl Store {
    /// Creates an empty store whose clock starts at `now`.
    #[must_use]
    pub fn new(seed: u64, now: Timestamp) -> Self {
        let shared = Rc::new(Shared {
            rng: RefCell::new(Rng::with_seed(seed ^ 0x7374_6f72_6521)),
            faults: Cell::default(),
            unavailable_until: Cell::default(),
            is_healthy: Cell::default(),
            ordered: Cell::default(),
            is_deadly: Cell::default(),
            in_flight: RefCell::default(),
            fault_counts: RefCell::default(),
            wrong_results: RefCell::default(),
            corrupted: RefCell::default(),
        });
        let (memory, deciding) = (MemoryStore::new(), Rc::clone(&shared));
        memory.set_faults(move |_, operation, key| deciding.fate(operation, key));
        memory.set_clock(move || {
            let passed = i64::try_from(virtual_time().as_micros()).unwrap_or(i64::MAX);
            Timestamp::new(now.get().saturating_add(passed))
        });
        Self { memory, shared }
    }

    /// Returns the current time on the store's clock.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.memory.now()
    }

    /// Registers this object store for the next server that boots. The cores of that server receive handles to it.
    pub fn register_for_boot(&self) {
        STORE.with(|store| store.borrow_mut().replace(self.memory.clone()));
    }

    /// Returns a core's handle to the store that was [registered](Store::register_for_boot) last.
    ///
    /// # Panics
    /// Panics if no store has been registered on this thread.
    #[must_use]
    pub fn of_core(_core: &Core) -> Rc<dyn RemoteStore> {
        let store = STORE.with(|store| store.borrow().clone());
        Rc::new(store.expect("a server with tiering has a registered object store"))
    }

    /// Sets the fault rates for all later calls.
    pub fn set_faults(&self, faults: StoreFaults) {
        self.shared.faults.set(faults);
    }

    /// Makes every call fail until the virtual time `until`.
    pub fn make_unavailable(&self, until: Duration) {
        note("the object store is unavailable");
        self.shared.count("away");
        self.shared.unavailable_until.set(until);
    }

    /// Flips a bit in a random object. Returns the partition whose records may be lost as a result. Returns `None` if
    /// the store is empty, or if the object is an index, which can be rebuilt.
    #[must_use]
    pub fn rot(&self, rng: &mut Rng) -> Option<LogPartition> {
        let keys = self.memory.keys();
        let key = keys.get(below(rng, keys.len().max(1)))?;
        let (at, bit) = (rng.next_u64(), rng.below(8));
        self.memory.corrupt_object(key, |bytes| {
            let at = usize::try_from(at % bytes.len().max(1) as u64).unwrap_or(0);
            if let Some(byte) = bytes.get_mut(at) {
                *byte ^= 1 << bit;
            }
        });
        note(format!("bit rot corrupts {key} in the object store"));
        self.shared.count("rot");
        self.shared.corrupted.borrow_mut().insert(key.clone());
        let is_index = Path::new(key).extension().is_some_and(|name| name == "idx");
        (!is_index).then(|| partition_of_object(key))
    }

    /// Stops injecting faults into calls, and lowers their latency.
    pub fn heal(&self) {
        self.shared.faults.take();
        self.shared.unavailable_until.take();
        self.shared.is_healthy.set(true);
    }

    /// Schedules a server crash in `step`, after `calls` more calls of that step.
    pub fn schedule_crash(&self, step: Step, calls: u64) {
        self.shared.ordered.set(Some((step, calls)));
    }

    /// Cancels the scheduled crash.
    pub fn cancel_crash(&self) {
        self.shared.ordered.set(None);
        self.shared.is_deadly.set(false);
    }

    /// Returns whether the server must crash now, and clears that flag.
    #[must_use]
    pub fn take_due_crash(&self) -> bool {
        self.shared.is_deadly.take()
    }

    /// Returns the steps that had a call in flight. Call this when the process has exited.
    #[must_use]
    pub fn interrupted(&self) -> Vec<Step> {
        let now = virtual_time();
        let under_way = self.shared.in_flight.take().into_iter();
        under_way.filter(|(_, until)| *until > now).map(|(step, _)| step).collect()
    }

    /// Returns the counts of injected faults and of completed operations, by name.
    #[must_use]
    pub fn event_counts(&self) -> BTreeMap<&'static str, u64> {
        let stats = self.memory.stats();
        let mut struck = self.shared.fault_counts.borrow().clone();
        struck.insert("objects", stats.finished);
        struck.insert("reads", stats.gets);
        struck.insert("deletions", stats.deleted);
        struck
    }

    /// Compares the store with the manifests on the current node's disk. Reports listed objects that are missing or
    /// differ from the upload, and unlisted objects that were written before the time `grown`.
    #[must_use]
    pub fn compare(&self, cluster: u64, grown: Option<Timestamp>) -> Kind {
        let (mut missing, mut named) = (Vec::new(), BTreeSet::new());
        for manifest in manifests() {
            for remote in &manifest.remote {
                let [segment, index] =
                    tier::object_keys(cluster, manifest.log, manifest.partition, remote);
                let object = self.memory.object(&segment);
                let hash = |object: &Vec<u8>| *blake3::hash(object).as_bytes();
                let has_rotted = self.shared.corrupted.borrow().contains(&segment);
                match object {
                    None => missing.push(segment.clone()),
                    Some(object)
                        if object.len() as u64 != remote.bytes
                            || !has_rotted && hash(&object) != remote.hash =>
                    {
                        missing.push(format!("{segment} with the uploaded content"));
                    }
                    Some(_) => {}
                }
                named.extend([segment, index]);
            }
        }
        let is_old = |key: &String| {
            self.memory.modified(key).zip(grown).is_some_and(|(at, grown)| at < grown)
        };
        let ours = format!("{cluster:016x}/");
        let keys = self.memory.keys().into_iter();
        let left = keys.filter(|key| key.starts_with(&ours) && !named.contains(key) && is_old(key));
        let orphans = left.map(|key| {
            let place = partition_of_object(&key);
            Orphan { key, place }
        });
        Kind::StoreCompared { missing, orphans: orphans.collect() }
    }
}

/// Returns the partition that an object belongs to.
fn partition_of_object(key: &str) -> LogPartition {
    let mut parts = key.split('/').skip(1);
    let mut number = || parts.next().and_then(|part| part.parse().ok()).unwrap_or(u64::MAX);
    LogPartition { log: number(), partition: u32::try_from(number()).unwrap_or(u32::MAX) }
}

/// Returns the manifests of all partitions. Skips unreadable manifests, because the server reports those itself.
fn manifests() -> Vec<Manifest> {
    let read = |(_, dir): (LogPartition, PathBuf)| {
        let bytes = blocking::read_start(&dir.join(MANIFEST_NAME), SMALL_FILE_BYTES_MAX);
        Manifest::read(&bytes.unwrap_or_default())
    };
    stored::partitions().into_iter().filter_map(read).collect()
}

/// Returns the virtual time of the simulation.
fn virtual_time() -> Duration {
    elapsed().unwrap_or_default()
}

impl Shared {
    fn count(&self, what: &'static str) {
        *self.fault_counts.borrow_mut().entry(what).or_default() += 1;
    }

    /// Decides which fault or delay applies to a call.
    fn fate(&self, operation: Operation, key: &str) -> CallBehaviour {
        let (step, now) = (Step::of_call(operation), virtual_time());
        if let Some((ordered, calls)) =
            self.ordered.get().filter(|(ordered, _)| Some(*ordered) == step)
        {
            self.ordered.set(calls.checked_sub(1).map(|calls| (ordered, calls)));
            if calls == 0 {
                note(format!("the server crashes while it is {} {key}", operation.name()));
                self.is_deadly.set(true);
                self.in_flight.borrow_mut().insert(ordered, Duration::MAX);
                return if self.rng.borrow_mut().below(2) == 0 {
                    CallBehaviour::HangsBefore
                } else {
                    CallBehaviour::HangsAfter
                };
            }
        }
        if now < self.unavailable_until.get() {
            return CallBehaviour::Fails(RemoteErrorKind::Unavailable);
        }
        let (fate, name) = match self.draw() {
            (CallBehaviour::WrongResult, _) if !self.may_lie(key, now) => {
                (CallBehaviour::Delayed(CORRECT_RESULT_LATENCY), None)
            }
            drawn => drawn,
        };
        if let Some(name) = name {
            note(format!("object store fault while {} {key}: {name}", operation.name()));
            self.count(name);
        }
        if let (
            Some(step),
            CallBehaviour::Delayed(until)
            | CallBehaviour::SlowResponse(until)
            | CallBehaviour::ConnectionReset(until),
        ) = (step, &fate)
        {
            let mut under_way = self.in_flight.borrow_mut();
            let known = under_way.entry(step).or_default();
            *known = (*known).max(now + *until);
        }
        fate
    }

    /// Returns whether a call on `key` may produce an incorrect result. Two incorrect results in a row are not allowed,
    /// because the server has to trust a result that it gets twice.
    fn may_lie(&self, key: &str, now: Duration) -> bool {
        let mut lied = self.wrong_results.borrow_mut();
        let may = lied.get(key).is_none_or(|again| *again <= now);
        if may {
            lied.insert(key.to_owned(), now + WRONG_RESULT_INTERVAL);
        }
        may
    }

    fn draw(&self) -> (CallBehaviour, Option<&'static str>) {
        let (mut rng, faults) = (self.rng.borrow_mut(), self.faults.get());
        let mut strikes = |rate: u32| rng.below(1_000_000) < u64::from(rate);
        let (fails, lies) = (strikes(faults.errors), strikes(faults.wrong));
        let seconds = Duration::from_millis(rng.below(5_000));
        let usual =
            Duration::from_micros(50 + rng.below(if self.is_healthy.get() { 500 } else { 20_000 }));
        match rng.below(6) {
            0 if fails => (CallBehaviour::ResponseLost, Some("unheard")),
            1 if fails => (CallBehaviour::ConnectionReset(seconds), Some("breaks")),
            2 if fails => (CallBehaviour::Delayed(seconds), Some("late")),
            3 if fails => (CallBehaviour::SlowResponse(seconds), Some("answers late")),
            _ if fails => (CallBehaviour::Fails(RemoteErrorKind::Unavailable), Some("fails")),
            _ if lies => (CallBehaviour::WrongResult, Some("lies")),
            0..3 => (CallBehaviour::Delayed(usual), None),
            _ => (CallBehaviour::SlowResponse(usual), None),
        }
    }
}
