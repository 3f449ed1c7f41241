//! The thread of a core, and glommio's executor on it.
//!
//! All tasks share one queue and run in turn. The [reactor](super::reactor) keeps that queue runnable, and the
//! preemption timer never fires, so the executor does not return to glommio's own reactor while the core lives. A
//! task's waker must therefore be used only on its core: other threads ring the [`Doorbell`].

use super::blocking::BlockingPool;
use super::memory::Pool;
use super::placement::CpuAffinity;
use super::reactor::Reactor;
use super::ring::Ring;
use crate::backend;
use crate::buffer::Loans;
use crate::channel::{Event, FairLock, Gate};
use crate::core_context::{self, CoreContext, Tasks};
use crate::doorbell::Doorbell;
use crate::file::descriptors::Descriptors;
use crate::machine::{RingFeatures, Stop};
use crate::task::{Class, Panicked};
use crate::time::Monotonic;
use glommio::{LocalExecutor, LocalExecutorBuilder, PoolPlacement, TaskQueueHandle};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::any::Any;
use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

/// glommio's preemption timer. If it fires at the wrong moment, glommio 0.9 sleeps despite runnable tasks
/// (glommio/glommio#53), so it is set to a century.
const PREEMPT_TIMER: Duration = Duration::from_hours(100 * 365 * 24);
/// The depth of glommio's own rings, which carry only its timers.
const GLOMMIO_RING_DEPTH: usize = 16;

/// The executor of a core.
pub(crate) struct Core {
    reactor: Rc<Reactor>,
}

/// Tells the reactor whenever a task is polled or dropped, because either can wake other tasks.
struct RunReporter(Rc<Reactor>);

impl Core {
    /// Queues `future`.
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + 'static) -> Handle {
        Handle::spawn(RunReporter(Rc::clone(&self.reactor)).run(future))
    }
}

impl RunReporter {
    async fn run<F: Future>(self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|context| {
            self.0.has_run_task.set(true);
            future.as_mut().poll(context)
        })
        .await
    }
}

impl Drop for RunReporter {
    fn drop(&mut self) {
        self.0.has_run_task.set(true);
    }
}

/// A spawned glommio task. Dropping the handle cancels the task.
pub(crate) struct Handle {
    task: glommio::Task<()>,
}

impl Handle {
    /// Queues `future`. glommio's `spawn_local` would instead run it inside this call.
    fn spawn(future: impl Future<Output = ()> + 'static) -> Self {
        let task = glommio::spawn_local_into(future, TaskQueueHandle::default());
        Self { task: task.expect("the default queue lives as long as the executor") }
    }

    /// Cancels the task, and waits until its future has been dropped.
    pub(crate) async fn cancel(self) {
        self.task.cancel().await;
    }

    /// Detaches the task, which keeps running.
    pub(crate) fn forget(self) {
        drop(self.task.detach());
    }
}

/// Returns the reactor of the current core, or `None` if this thread is not a real core.
pub(super) fn try_reactor() -> Option<Rc<Reactor>> {
    match &core_context::try_current()?.body {
        backend::Core::Glommio(core) => Some(Rc::clone(&core.reactor)),
        backend::Core::Sim(_) => None,
    }
}

/// Returns the reactor of the current core.
///
/// # Panics
/// Panics if called outside a core.
pub(super) fn reactor() -> Rc<Reactor> {
    try_reactor().expect("must be called on a core that runtime::start created")
}

/// The parameters for starting the thread of a core.
pub(crate) struct CoreLaunchConfig {
    pub(crate) name: String,
    pub(crate) shard: usize,
    pub(crate) seed: u64,
    pub(crate) affinity: CpuAffinity,
    pub(crate) spin: Duration,
    pub(crate) buffer_bytes: usize,
    pub(crate) ring: RingFeatures,
    /// Number of open direct files at which the core starts to close idle ones.
    pub(crate) open_files_max: usize,
    pub(crate) bell: Arc<Doorbell>,
    pub(crate) stop: Arc<Stop>,
    /// CPUs that no core is pinned to. Empty if the cores do not have dedicated CPUs.
    pub(crate) spare_cpus: Vec<usize>,
    pub(crate) has_spare_cpu: bool,
    pub(crate) verdict: Arc<StartDecision>,
}

/// The decision on whether the cores may start running. They run only if all of them were created successfully.
#[derive(Debug, Default)]
pub(crate) struct StartDecision {
    state: AtomicU8,
}

impl StartDecision {
    const RUN: u8 = 1;
    const LEAVE: u8 = 2;

    /// Sets the decision. The caller must then unpark the threads.
    pub(crate) fn set(&self, run: bool) {
        self.state.store(if run { Self::RUN } else { Self::LEAVE }, Ordering::Release);
    }

    fn wait(&self) -> bool {
        loop {
            match self.state.load(Ordering::Acquire) {
                Self::RUN => return true,
                Self::LEAVE => return false,
                _ => std::thread::park(),
            }
        }
    }
}

/// The thread of a core. Joining it returns the panic of its `shard_main`, if any.
pub(crate) type CoreThread = std::thread::JoinHandle<Option<Panicked>>;

/// Starts the thread of a core. The thread creates its executor, calls `ready`, and waits until all cores may run. It
/// then runs the future that `main` returns. A glommio panic during startup becomes a startup error. A later glommio
/// panic stops all cores.
pub(crate) fn launch<F>(
    launch: CoreLaunchConfig,
    ready: impl FnOnce(io::Result<()>) + Send + 'static,
    main: impl FnOnce() -> F + Send + 'static,
) -> io::Result<CoreThread>
where
    F: Future<Output = ()> + 'static,
{
    std::thread::Builder::new().name(launch.name.clone()).spawn(move || {
        // Unwind safety: no state is used after a panic.
        let made = catch_unwind(AssertUnwindSafe(|| create_executor(&launch)));
        let (executor, reactor) = match made.unwrap_or_else(|payload| Err(no_executor(payload))) {
            Ok(made) => made,
            Err(error) => {
                ready(Err(error));
                return None;
            }
        };
        ready(Ok(()));
        if !launch.verdict.wait() {
            return None;
        }
        let stop = Arc::clone(&launch.stop);
        let running = RunReporter(Rc::clone(&reactor)).run(run_glommio_core(launch, reactor, main));
        let ended = catch_unwind(AssertUnwindSafe(|| executor.run(running)));
        ended.unwrap_or_else(|payload| {
            stop.request();
            Some(Panicked::from_payload(payload))
        })
    })
}

/// Converts a glommio panic into an error. glommio panics if it cannot allocate memory or start a thread.
fn no_executor(payload: Box<dyn Any + Send>) -> io::Error {
    let panicked = Panicked::from_payload(payload);
    io::Error::other(format!(
        "{}; check the process limits for memory (`ulimit -v`), threads (`ulimit -u`) and open \
         files (`ulimit -n`)",
        panicked.message()
    ))
}

fn create_executor(launch: &CoreLaunchConfig) -> io::Result<(LocalExecutor, Rc<Reactor>)> {
    if !launch.spare_cpus.is_empty() {
        let mut spare = CpuSet::new();
        launch.spare_cpus.iter().for_each(|cpu| spare.set(*cpu));
        // The blocking pool's threads inherit this affinity, which keeps them off the cores' CPUs. The core pins itself
        // when its executor is created.
        sched_setaffinity(None, &spare)?;
    }
    let blocking = BlockingPool::start(&launch.name, &launch.bell)
        .map_err(|error| no_executor(Box::new(error.to_string())))?;
    let executor = LocalExecutorBuilder::new(launch.affinity.placement())
        .name(&launch.name)
        .io_memory(0)
        .ring_depth(GLOMMIO_RING_DEPTH)
        .preempt_timer(PREEMPT_TIMER)
        .blocking_thread_pool_placement(PoolPlacement::Unbound(1))
        .make()?;
    let (ring, pool) = (Ring::new(launch.ring)?, Pool::new(launch.buffer_bytes));
    Ok((executor, Rc::new(Reactor::new(ring, pool, blocking, launch.spin)?)))
}

/// Runs a core from its first task to its last.
async fn run_glommio_core<F: Future<Output = ()> + 'static>(
    launch: CoreLaunchConfig,
    reactor: Rc<Reactor>,
    main: impl FnOnce() -> F,
) -> Option<Panicked> {
    let world = Rc::new(CoreContext {
        shard: launch.shard,
        seed: launch.seed,
        bell: launch.bell,
        rung: Event::new(),
        stop: launch.stop,
        tasks: Tasks::default(),
        blocking: Gate::new(),
        offload_lock: FairLock::default(),
        loans: Loans::default(),
        descriptors: Descriptors::new(launch.open_files_max),
        has_spare_cpu: launch.has_spare_cpu,
        run_started: Cell::new(Monotonic::ZERO),
        class: Cell::new(Class::Foreground),
        foreground_polls: Cell::new(0),
        body: backend::Core::Glommio(Core { reactor: Rc::clone(&reactor) }),
    });
    let _installed = core_context::install(Rc::clone(&world));
    let (maintained, driven, served) =
        (Rc::clone(&reactor), Rc::clone(&reactor), Rc::clone(&world));
    let maintaining = world.body.spawn(async move { maintained.maintain().await });
    let driving = Handle::spawn(async move { driven.run(&served).await });
    let panicked = core_context::run_core(&world, main()).await;
    maintaining.cancel().await;
    driving.cancel().await;
    reactor.ring.drain();
    panicked
}
