//! The tasks of a core, their latency classes, and panic handling.
//!
//! A panic ends only the task in which it occurs. The exception is a durable task ([`spawn_durable`]), whose panic
//! aborts the process, because the state on disk is then unknown and it is unsafe to continue.

use crate::channel::oneshot;
use crate::core_context::{self, CoreContext};
use crate::{backend, limits, sim, time};
use std::any::Any;
use std::cell::RefCell;
use std::fmt;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};

/// The latency class of a task, which determines how much of a busy core it gets.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub enum Class {
    /// Work that clients wait for: appends, reads and admin requests.
    #[default]
    Foreground,
    /// Work that other nodes wait for.
    Replication,
    /// Work that no request waits for. It yields to the other classes.
    Background,
}

/// The error of a task that ended without a value, because it panicked or its core shut down first.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the task {}: {message}", if *.cancelled { "cancelled" } else { "panicked" })]
pub struct Panicked {
    message: String,
    cancelled: bool,
}

impl Panicked {
    /// Returns the panic message, or the reason for the cancellation.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns whether the task was cancelled because its core shut down, rather than ended by a panic.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.cancelled
    }

    pub(crate) fn cancelled() -> Self {
        Self { message: "the core shut down before the task finished".to_owned(), cancelled: true }
    }

    pub(crate) fn from_payload(payload: Box<dyn Any + Send>) -> Self {
        let message = if let Some(text) = payload.downcast_ref::<&str>() {
            (*text).to_owned()
        } else if let Some(text) = payload.downcast_ref::<String>() {
            text.clone()
        } else {
            "a panic without a message".to_owned()
        };
        // Dropping the panic payload may cause a second panic, which must not end the core either.
        if catch_unwind(AssertUnwindSafe(move || drop(payload))).is_err() {
            tracing::error!("dropping a panic payload caused another panic");
        }
        Self { message, cancelled: false }
    }
}

/// A spawned task. Await it for its value, or [`detach`](Task::detach) it. Dropping this handle, or a future that
/// awaits the handle, cancels the task at its current `await`.
#[must_use = "dropping a task cancels it: await, hold or detach it"]
pub struct Task<T> {
    outcome: Rc<Outcome<T>>,
    world: Weak<CoreContext>,
    number: u64,
    detached: bool,
}

/// The shared slot for the result of a task.
struct Outcome<T> {
    value: RefCell<Progress<T>>,
    awaiter: RefCell<Option<Waker>>,
}

enum Progress<T> {
    Running,
    Finished(Result<T, Panicked>),
    Taken,
}

impl<T> Outcome<T> {
    fn set(&self, result: Result<T, Panicked>) {
        *self.value.borrow_mut() = Progress::Finished(result);
        let awaiter = self.awaiter.borrow_mut().take();
        if let Some(awaiter) = awaiter {
            awaiter.wake();
        }
    }

    fn take(&self) -> Option<Result<T, Panicked>> {
        let mut value = self.value.borrow_mut();
        if matches!(&*value, Progress::Finished(_))
            && let Progress::Finished(result) = std::mem::replace(&mut *value, Progress::Taken)
        {
            return Some(result);
        }
        None
    }
}

impl<T> Task<T> {
    /// Lets the task continue without a handle. It is still cancelled when its core shuts down.
    pub fn detach(mut self) {
        self.detached = true;
    }

    /// Returns whether the task has ended.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        !matches!(&*self.outcome.value.borrow(), Progress::Running)
    }
}

impl<T> Future for Task<T> {
    type Output = Result<T, Panicked>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(result) = self.outcome.take() {
            return Poll::Ready(result);
        }
        *self.outcome.awaiter.borrow_mut() = Some(context.waker().clone());
        Poll::Pending
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        if !self.detached
            && !self.is_finished()
            && let Some(world) = self.world.upgrade()
        {
            // Dropping the handle cancels the task. Its future is dropped when the core next schedules it.
            drop(world.tasks.remove(self.number));
        }
    }
}

impl<T> fmt::Debug for Task<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task").field("number", &self.number).finish_non_exhaustive()
    }
}

/// A type-erased future.
type Boxed<T> = Pin<Box<dyn Future<Output = T>>>;

/// The type-erased result of a blocking call.
type AnyValue = Box<dyn Any + Send>;

/// A wrapper that catches the panics of a task's future. Invariant: `future` is `None` once the outcome is set.
struct CatchUnwind<T> {
    /// The future, type-erased so that the executor's code is compiled once per output type instead of once per future.
    future: Option<Boxed<T>>,
    outcome: Rc<Outcome<T>>,
    world: Rc<CoreContext>,
    number: u64,
    class: Class,
    durable: Option<&'static str>,
}

impl<T> CatchUnwind<T> {
    /// Drops the future and catches any panic in its destructor, because such a panic would make glommio abort the
    /// process.
    fn discard(&mut self) -> Result<(), Panicked> {
        let future = self.future.take();
        catch_unwind(AssertUnwindSafe(move || drop(future))).map_err(Panicked::from_payload)
    }

    fn finish(&mut self, result: Result<T, Panicked>) {
        let result = match self.discard() {
            Ok(()) => result,
            Err(panicked) => Err(panicked),
        };
        if let Err(panicked) = &result {
            if let Some(name) = self.durable {
                abort(name, panicked);
            }
            if self.durable.is_none() {
                sim::report_task_panic(None, panicked.message());
            }
            tracing::error!(
                shard = self.world.shard,
                message = panicked.message(),
                "task panicked"
            );
        }
        if let Some(handle) = self.world.tasks.remove(self.number) {
            handle.forget();
        }
        self.outcome.set(result);
    }
}

impl<T> Future for CatchUnwind<T> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        let Some(future) = this.future.as_mut() else { return Poll::Ready(()) };
        this.world.begin_run(this.class);
        match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))) {
            Ok(Poll::Pending) => Poll::Pending,
            Ok(Poll::Ready(value)) => {
                this.finish(Ok(value));
                Poll::Ready(())
            }
            Err(payload) => {
                this.finish(Err(Panicked::from_payload(payload)));
                Poll::Ready(())
            }
        }
    }
}

impl<T> Drop for CatchUnwind<T> {
    fn drop(&mut self) {
        if self.future.is_none() {
            return;
        }
        if let Err(panicked) = self.discard() {
            if let Some(name) = self.durable {
                abort(name, &panicked);
            }
            tracing::error!(message = panicked.message(), "cancelled task panicked");
        }
        self.outcome.set(Err(Panicked::cancelled()));
    }
}

/// Aborts the process after a panic that makes it unsafe to continue. In a simulation this function returns instead,
/// and the node crashes as soon as the running task yields.
fn abort(name: &'static str, panicked: &Panicked) {
    if sim::report_task_panic(Some(name), panicked.message()) {
        return;
    }
    tracing::error!(task = name, message = panicked.message(), "durable task panicked: aborting");
    eprintln!("pyralog: durable task {name:?} panicked: {}: aborting", panicked.message());
    std::process::abort()
}

fn spawn_contained<T: 'static>(
    class: Option<Class>,
    durable: Option<&'static str>,
    future: Boxed<T>,
) -> Task<T> {
    let world = core_context::current();
    let number = world.tasks.number();
    let class = class.unwrap_or(world.class.get());
    let outcome =
        Rc::new(Outcome { value: RefCell::new(Progress::Running), awaiter: RefCell::new(None) });
    let contained = CatchUnwind {
        future: Some(future),
        outcome: Rc::clone(&outcome),
        world: Rc::clone(&world),
        number,
        class,
        durable,
    };
    let handle = world.body.spawn(contained);
    world.tasks.insert(number, handle);
    Task { outcome, world: Rc::downgrade(&world), number, detached: false }
}

/// Spawns `future` as a task on this core, in the class of the running task. The task is queued and never runs inside
/// this call.
///
/// # Panics
/// Panics if called outside a core.
pub fn spawn<F>(future: F) -> Task<F::Output>
where
    F: Future + 'static,
{
    spawn_contained(None, None, Box::pin(future))
}

/// Spawns `future` as a task on this core, in `class`.
///
/// # Panics
/// Panics if called outside a core.
pub fn spawn_into<F>(class: Class, future: F) -> Task<F::Output>
where
    F: Future + 'static,
{
    spawn_contained(Some(class), None, Box::pin(future))
}

/// Spawns a task that owns durable state, in the class of the running task. If the task panics, `name` and the panic
/// message are logged and written to standard error, and the process aborts. All acknowledged data is on disk at that
/// point, so the process can be restarted.
///
/// # Panics
/// Panics if called outside a core.
pub fn spawn_durable<F>(name: &'static str, future: F) -> Task<F::Output>
where
    F: Future + 'static,
{
    spawn_contained(None, Some(name), Box::pin(future))
}

/// Yields to all other runnable tasks *and to the reactor*, so completed I/O and due timers are processed before this
/// returns.
///
/// A background task yields for longer while other classes have work; see [`limits::BACKGROUND_PAUSE_FACTOR`].
///
/// # Panics
/// Panics if called outside a core.
pub async fn yield_now() {
    let world = core_context::current();
    let background = world.class.get() == Class::Background;
    let started = time::now();
    let rest = started.since(world.run_started.get()) * limits::BACKGROUND_PAUSE_FACTOR;
    loop {
        let before = world.foreground_polls.get();
        backend::yield_to_reactor().await;
        let others_ran = world.foreground_polls.get() != before;
        if !background || !others_ran || time::now().since(started) >= rest {
            return;
        }
    }
}

/// Calls [`yield_now`] if the running task has run for longer than [`limits::RUN_TIME_MAX`], or
/// [`limits::BACKGROUND_RUN_TIME_MAX`] for a background task. It reads the clock, so call it per batch rather than per
/// record.
///
/// # Panics
/// Panics if called outside a core.
pub async fn yield_if_needed() {
    let (started, max) = {
        let world = core_context::current();
        let background = world.class.get() == Class::Background;
        let max = if background { limits::BACKGROUND_RUN_TIME_MAX } else { limits::RUN_TIME_MAX };
        (world.run_started.get(), max)
    };
    if time::now().since(started) > max {
        yield_now().await;
    }
}

/// Runs `call` on this core's small blocking thread pool and waits for the result.
///
/// The call starts when the future is first polled. Dropping the future after that does not cancel the call.
///
/// # Errors
/// Fails if the call panicked or the core is shutting down.
///
/// # Panics
/// Panics if called outside a core.
pub async fn spawn_blocking<R>(call: impl FnOnce() -> R + Send + 'static) -> Result<R, Panicked>
where
    R: Send + 'static,
{
    let call = Box::new(move || -> AnyValue { Box::new(call()) });
    let value = spawn_blocking_erased(call).await?;
    Ok(*value.downcast().expect("the call returns this type"))
}

/// Implements `spawn_blocking` with erased types, so that the code is compiled once instead of once per call site.
fn spawn_blocking_erased(
    call: Box<dyn FnOnce() -> AnyValue + Send>,
) -> Boxed<Result<AnyValue, Panicked>> {
    Box::pin(async move {
        let world = core_context::current();
        let Some(pass) = world.blocking.enter() else { return Err(Panicked::cancelled()) };
        let (sender, receiver) = oneshot();
        // Wait in a separate task that outlives the caller, because the pool thread sends its result to this core even
        // if the caller is dropped. Catch panics, because a panic on the pool thread would leave the caller waiting
        // forever.
        let asking = world.body.spawn(async move {
            let call = move || catch_unwind(AssertUnwindSafe(call)).map_err(Panicked::from_payload);
            let result = backend::blocking(call).await;
            drop(pass);
            // The send fails if the caller was dropped, in which case the result is not needed.
            sender.send(result).ok();
        });
        asking.forget();
        drop(world);
        receiver.await.unwrap_or_else(|_| Err(Panicked::cancelled()))
    })
}
