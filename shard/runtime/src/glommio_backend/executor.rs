//! The executor and its task queues: spawning, timers, yielding, blocking calls, and the thread of a core.

use super::placement::CpuAffinity;
use crate::backend;
use crate::buffer::Loans;
use crate::channel::{Event, FairLock, Gate};
use crate::core_context::{self, CoreContext, Tasks};
use crate::doorbell::Doorbell;
use crate::file::descriptors::Descriptors;
use crate::limits;
use crate::machine::Stop;
use crate::task::{Class, Panicked};
use crate::time::Monotonic;
use glommio::{
    Latency, LocalExecutor, LocalExecutorBuilder, PoolPlacement, Shares, TaskQueueHandle,
};
use nix::sys::pthread::pthread_kill;
use nix::sys::signal::Signal;
use rustix::thread::{CpuSet, sched_setaffinity};
use std::any::Any;
use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::io;
use std::os::unix::thread::JoinHandleExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Once};
use std::task::{Context, Poll};
use std::thread::JoinHandle;
use std::time::Duration;

/// The task queues of one executor, one per class. The foreground class uses glommio's default queue.
///
/// All queues have equal shares. Background tasks get lower priority by pausing after every run; see `task::yield_now`.
/// Separate queues limit how long a task that never yields to the reactor can delay other tasks.
pub(crate) struct Core {
    replication: TaskQueueHandle,
    background: TaskQueueHandle,
}

impl Core {
    fn new() -> Self {
        // `Latency::Matters` would shorten the preemption timer below its safe length.
        let queue = |name| {
            let shares = Shares::default();
            glommio::executor().create_task_queue(shares, Latency::NotImportant, name)
        };
        Self { replication: queue("replication"), background: queue("background") }
    }

    /// Queues `future`. glommio's `spawn_local` would instead run it inside this call.
    pub(crate) fn spawn(&self, class: Class, future: impl Future<Output = ()> + 'static) -> Handle {
        let queue = match class {
            Class::Foreground => TaskQueueHandle::default(),
            Class::Replication => self.replication,
            Class::Background => self.background,
        };
        let task = glommio::spawn_local_into(future, queue);
        Handle { task: task.expect("queues live as long as the executor") }
    }
}

/// A spawned glommio task. Dropping the handle cancels the task.
pub(crate) struct Handle {
    task: glommio::Task<()>,
}

impl Handle {
    /// Cancels the task, and waits until its future has been dropped.
    pub(crate) async fn cancel(self) {
        self.task.cancel().await;
    }

    /// Detaches the task, which keeps running.
    pub(crate) fn forget(self) {
        drop(self.task.detach());
    }
}

/// A reactor timer.
#[derive(Debug)]
pub(crate) struct Timer {
    timer: glommio::timer::Timer,
}

impl Timer {
    pub(crate) fn after(duration: Duration) -> Self {
        // A deadline centuries away would overflow the clock arithmetic.
        let duration = duration.min(Duration::from_secs(u32::MAX.into()));
        Self { timer: glommio::timer::Timer::new(duration) }
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut self.timer).poll(context).map(|_| ())
    }
}

/// Yields to the reactor by waiting for an expired timer, because only the reactor wakes timers. glommio's yield
/// functions do not work for this: they leave the task runnable, and the reactor runs only when no task is runnable or
/// the preemption timer has fired. A new zero-length timer would be ready at its first poll, so this function registers
/// a long timer and then resets it to zero.
pub(crate) async fn yield_to_reactor() {
    let mut timer = glommio::timer::Timer::new(Duration::from_hours(1));
    let mut registered = false;
    poll_fn(|context| {
        if registered {
            return Pin::new(&mut timer).poll(context).map(|_| ());
        }
        registered = true;
        let poll = Pin::new(&mut timer).poll(context).map(|_| ());
        timer.reset(Duration::ZERO);
        poll
    })
    .await;
}

/// Runs `call` on the blocking pool. `call` must not panic, or the caller waits forever.
pub(crate) async fn blocking<R: Send + 'static>(call: impl FnOnce() -> R + Send + 'static) -> R {
    glommio::executor().spawn_blocking(call).await
}

/// The parameters for starting the thread of a core.
pub(crate) struct CoreLaunchConfig {
    pub(crate) name: String,
    pub(crate) shard: usize,
    pub(crate) seed: u64,
    pub(crate) affinity: CpuAffinity,
    pub(crate) spin: Duration,
    pub(crate) buffer_bytes: usize,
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
        let executor = match made.unwrap_or_else(|payload| Err(no_executor(payload))) {
            Ok(executor) => executor,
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
        let ended = catch_unwind(AssertUnwindSafe(|| executor.run(run_glommio_core(launch, main))));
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

/// Waits until the executor of `thread` has started, and wakes it repeatedly until then.
///
/// glommio sets the preemption timer before it runs its first task. If the thread gets no CPU time for a whole
/// preemption interval in between, glommio concludes that nothing is runnable and sleeps (see `pulse`). The pulse
/// thread cannot help, because it needs a task's waker and no task has run yet. This function therefore sends a
/// signal, which interrupts any sleep.
pub(crate) fn wait_until_started<T>(thread: &JoinHandle<T>, has_begun: impl Fn() -> bool) {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let unused = Arc::new(AtomicBool::new(false));
        // A signal interrupts a system call only if it has a handler.
        if let Err(error) = signal_hook::flag::register(signal_hook::consts::SIGURG, unused) {
            tracing::warn!(%error, "cannot install the SIGURG handler: a core that gets no CPU time may fail to start");
        }
    });
    while !has_begun() && !thread.is_finished() {
        std::thread::park_timeout(limits::PULSE_PERIOD);
        if !has_begun()
            && let Err(error) = pthread_kill(thread.as_pthread_t(), Signal::SIGURG)
        {
            tracing::debug!(%error, "cannot wake a core that has not started");
        }
    }
}

fn create_executor(launch: &CoreLaunchConfig) -> io::Result<LocalExecutor> {
    if !launch.spare_cpus.is_empty() {
        let mut spare = CpuSet::new();
        launch.spare_cpus.iter().for_each(|cpu| spare.set(*cpu));
        // The blocking pool's threads inherit this affinity, which keeps them off the cores' CPUs. The core pins itself
        // when its executor is created.
        sched_setaffinity(None, &spare)?;
    }
    let mut builder = LocalExecutorBuilder::new(launch.affinity.placement())
        .name(&launch.name)
        .io_memory(launch.buffer_bytes)
        .ring_depth(limits::RING_DEPTH)
        .preempt_timer(limits::PREEMPT_TIMER)
        // The pool is created before this thread is pinned, so its threads run on the spare CPUs or on all allowed
        // CPUs. On the core's own CPU they would starve while the core spins.
        .blocking_thread_pool_placement(PoolPlacement::Unbound(limits::BLOCKING_THREADS));
    if !launch.spin.is_zero() {
        builder = builder.spin_before_park(launch.spin);
    }
    Ok(builder.make()?)
}

/// Runs a core from its first task to its last.
async fn run_glommio_core<F: Future<Output = ()> + 'static>(
    launch: CoreLaunchConfig,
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
        body: backend::Core::Glommio(Core::new()),
    });
    let _installed = core_context::install(Rc::clone(&world));
    // The first timer of a process fires tens of milliseconds late, so run a warm-up timer before any real work waits
    // for a timer.
    Timer::after(Duration::from_micros(100)).await;
    let panicked = core_context::run_core(&world, main()).await;
    // Yield to the reactor, whose next iterations close the descriptors that were dropped without being closed.
    yield_to_reactor().await;
    yield_to_reactor().await;
    panicked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn executor_that_was_preempted_before_its_first_task_begins() {
        for _ in 0..200 {
            let has_begun = Arc::new(AtomicBool::new(false));
            let begun = Arc::clone(&has_begun);
            let thread = std::thread::spawn(move || {
                // The timer is so short that it often fires before the first task has run.
                let timer = Duration::from_micros(10);
                let builder = LocalExecutorBuilder::new(glommio::Placement::Unbound);
                let executor = builder.preempt_timer(timer).make().unwrap();
                executor.run(async move { begun.store(true, Ordering::SeqCst) });
            });
            wait_until_started(&thread, || has_begun.load(Ordering::SeqCst));
            thread.join().unwrap();
        }
    }
}
