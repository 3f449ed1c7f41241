//! The thread-local context through which this crate's free functions find the current core.

use crate::backend;
use crate::buffer::Loans;
use crate::channel::{Event, FairLock, Gate};
use crate::doorbell::Doorbell;
use crate::file::descriptors::Descriptors;
use crate::machine::Stop;
use crate::task::{Class, Panicked, spawn_into};
use crate::time::{self, Monotonic};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;

/// The state of one core. It exists on the core's thread from before `shard_main` starts until after the last task has
/// ended.
pub(crate) struct CoreContext {
    pub(crate) shard: usize,
    pub(crate) seed: u64,
    pub(crate) bell: Arc<Doorbell>,
    /// Notified whenever the core is woken through its `Doorbell`.
    pub(crate) rung: Event,
    pub(crate) stop: Arc<Stop>,
    pub(crate) tasks: Tasks,
    /// The blocking calls in progress.
    pub(crate) blocking: Gate,
    /// Allows only one task at a time to process this core's buffers on the blocking pool.
    pub(crate) offload_lock: FairLock,
    /// The buffers that this core has lent to other threads.
    pub(crate) loans: Loans,
    pub(crate) descriptors: Descriptors,
    /// Whether the process may use CPUs that no core runs on.
    pub(crate) has_spare_cpu: bool,
    /// The time at which the current poll of the running task started.
    pub(crate) run_started: Cell<Monotonic>,
    /// Class of the running task.
    pub(crate) class: Cell<Class>,
    /// Number of polls of tasks that are not background tasks.
    pub(crate) foreground_polls: Cell<u64>,
    pub(crate) body: backend::Core,
}

/// The unfinished tasks of a core, in spawn order.
#[derive(Default)]
pub(crate) struct Tasks {
    next: Cell<u64>,
    handles: RefCell<BTreeMap<u64, backend::Handle>>,
}

impl Tasks {
    /// Allocates the number for a new task.
    pub(crate) fn number(&self) -> u64 {
        let number = self.next.get();
        self.next.set(number + 1);
        number
    }

    pub(crate) fn insert(&self, number: u64, handle: backend::Handle) {
        self.handles.borrow_mut().insert(number, handle);
    }

    /// Removes and returns the handle of a task. Dropping the handle cancels the task.
    pub(crate) fn remove(&self, number: u64) -> Option<backend::Handle> {
        self.handles.borrow_mut().remove(&number)
    }

    fn take_all(&self) -> BTreeMap<u64, backend::Handle> {
        std::mem::take(&mut *self.handles.borrow_mut())
    }
}

thread_local! {
    static CURRENT: RefCell<Option<Rc<CoreContext>>> = const { RefCell::new(None) };
}

/// Returns the context of the current core, or `None` if this thread is not a core.
pub(crate) fn try_current() -> Option<Rc<CoreContext>> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// Returns the context of the current core.
///
/// # Panics
/// Panics if called outside a core.
pub(crate) fn current() -> Rc<CoreContext> {
    try_current().expect("must be called on a core that runtime::start created")
}

/// Makes `world` the core context of this thread until the guard is dropped.
pub(crate) fn install(world: Rc<CoreContext>) -> ContextGuard {
    let before = CURRENT.with(|current| current.borrow_mut().replace(world));
    assert!(before.is_none(), "this thread already has a core");
    ContextGuard
}

pub(crate) struct ContextGuard;

impl Drop for ContextGuard {
    fn drop(&mut self) {
        // An exiting thread may already have destroyed the thread-local, so there is nothing to clear.
        CURRENT.try_with(|current| drop(current.borrow_mut().take())).ok();
    }
}

/// Runs a core from its first task to its last. `world` must be installed. Returns the panic of `main`, if any.
pub(crate) async fn run_core(
    world: &Rc<CoreContext>,
    main: impl Future<Output = ()> + 'static,
) -> Option<Panicked> {
    let outcome = spawn_into(Class::Foreground, main).await;
    if outcome.is_err() {
        world.stop.request();
    }
    world.end().await;
    outcome.err()
}

impl CoreContext {
    /// Handles a ring of the core's `Doorbell`.
    pub(crate) fn answer_bell(&self) {
        self.loans.release_returned();
        self.rung.notify_all();
    }

    /// Notes that a task of `class` is about to be polled.
    pub(crate) fn begin_run(&self, class: Class) {
        self.run_started.set(time::now());
        self.class.set(class);
        if class != Class::Background {
            self.foreground_polls.set(self.foreground_polls.get().wrapping_add(1));
        }
    }

    /// Shuts down the core. First cancels tasks until none remain, then waits for the blocking calls in progress,
    /// because their threads send their results to this core.
    pub(crate) async fn end(&self) {
        loop {
            let handles = self.tasks.take_all();
            if handles.is_empty() {
                break;
            }
            // Cancel the newest first, so that helper tasks end before the task that depends on them.
            for handle in handles.into_values().rev() {
                handle.cancel().await;
            }
        }
        self.blocking.close().await;
    }
}
