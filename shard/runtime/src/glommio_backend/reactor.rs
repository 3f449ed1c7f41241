//! The reactor: the task that submits a core's I/O, fires its timers, and sleeps when no other task is runnable.
//!
//! The reactor is always runnable, so the executor polls it once per round of its queue. If no other task has run since
//! the previous poll, the queue is empty, and the *turn* ends with one `io_uring_enter` for the I/O of all tasks.

use super::blocking::BlockingPool;
use super::executor::reactor;
use super::memory::{Memory, Pool};
use super::ring::{Completion, Operation, OperationKey, Owner, Ring};
use crate::channel::{OnceSender, oneshot};
use crate::core_context::CoreContext;
use crate::limits::{ALIGNMENT_BYTES, BUFFER_IDLE_TIME, TURN_TIME_MAX};
use crate::time::{self, Monotonic};
use futures_util::future::join;
use rustix::event::{EventfdFlags, eventfd};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

/// The I/O state of one core.
pub(super) struct Reactor {
    pub(super) ring: Ring,
    pub(super) pool: Rc<Pool>,
    pub(super) blocking: BlockingPool,
    /// Whether a task was polled or dropped since the reactor's previous poll.
    pub(super) has_run_task: Cell<bool>,
    /// The time for which an idle core polls for work before it sleeps.
    spin: Duration,
    /// The number of turns that have ended.
    turns: Cell<u64>,
    turn_started: Cell<Monotonic>,
    /// The tasks that continue in the next turn.
    yielded: RefCell<Vec<Waker>>,
    /// The wakers of the timers, by deadline and then by a unique number.
    timers: RefCell<BTreeMap<(Monotonic, u64), Waker>>,
    next_timer: Cell<u64>,
    alarm: Arc<Alarm>,
}

/// The eventfd through which another thread ends the reactor's sleep.
struct Alarm(OwnedFd);

/// The owner of an operation that a future awaits.
struct Awaited<D> {
    descriptor: D,
    sender: Cell<Option<OnceSender<Completion>>>,
}

/// A guard that cancels an operation unless it has ended.
struct CancelOnDrop<'r, D>(&'r Ring, OperationKey, Rc<Awaited<D>>);

/// A timer. It is registered with the reactor from its first poll until it fires or is dropped.
pub(crate) struct Timer {
    reactor: Rc<Reactor>,
    key: (Monotonic, u64),
    is_registered: bool,
}

impl Reactor {
    pub(super) fn new(
        ring: Ring,
        pool: Pool,
        blocking: BlockingPool,
        spin: Duration,
    ) -> io::Result<Self> {
        let alarm = Arc::new(Alarm(eventfd(0, EventfdFlags::CLOEXEC)?));
        let (has_run_task, turns, turn_started, yielded, timers, next_timer) = Default::default();
        let pool = Rc::new(pool);
        Ok(Self {
            ring,
            pool,
            blocking,
            has_run_task,
            spin,
            turns,
            turn_started,
            yielded,
            timers,
            next_timer,
            alarm,
        })
    }

    /// Runs the reactor until its task is cancelled.
    pub(super) async fn run(&self, world: &CoreContext) {
        let alarm = Waker::from(Arc::clone(&self.alarm));
        poll_fn(|context| {
            let is_idle = !self.has_run_task.take();
            if is_idle || time::now().since(self.turn_started.get()) > TURN_TIME_MAX {
                self.end_turn(
                    world,
                    (is_idle && self.yielded.borrow().is_empty()).then_some(&alarm),
                );
            }
            context.waker().wake_by_ref();
            Poll::<()>::Pending
        })
        .await;
    }

    /// Keeps the alarm armed and the buffer pool trimmed, until its task is cancelled.
    pub(super) async fn maintain(&self) {
        let arming = async {
            loop {
                let read = Operation::Read { position: 0, memory: Memory::heap(ALIGNMENT_BYTES) };
                self.execute(Arc::clone(&self.alarm), read).await;
            }
        };
        let trimming = async {
            loop {
                time::sleep_until(time::now().next(BUFFER_IDLE_TIME)).await;
                for mapping in self.pool.trim() {
                    drop(mapping);
                    yield_to_reactor().await;
                }
            }
        };
        join(arming, trimming).await;
    }

    /// Exchanges I/O with the kernel and wakes the tasks that can continue. With an `alarm`, first waits for work.
    fn end_turn(&self, world: &CoreContext, alarm: Option<&Waker>) {
        match alarm {
            Some(alarm) => self.wait(world, alarm),
            None if self.ring.has_work() => self.ring.enter(Duration::ZERO),
            None => {}
        }
        if world.bell.take() {
            self.blocking.deliver_results();
            world.answer_bell();
        }
        let now = time::now();
        while let Some(timer) =
            self.timers.borrow_mut().first_entry().filter(|it| it.key().0 <= now)
        {
            timer.remove().wake();
        }
        self.turns.update(|turns| turns + 1);
        self.turn_started.set(now);
        self.yielded.borrow_mut().drain(..).for_each(Waker::wake);
    }

    /// Spins and then sleeps, until an operation completes, the bell rings or a timer is due.
    fn wait(&self, world: &CoreContext, alarm: &Waker) {
        let due = self.timers.borrow().first_key_value().map_or(Monotonic::MAX, |it| it.0.0);
        let mut now = time::now();
        let spin_end = due.min(now + self.spin);
        while now < spin_end {
            if self.ring.has_work() {
                return self.ring.enter(Duration::ZERO);
            }
            if world.bell.is_rung() {
                return;
            }
            std::hint::spin_loop();
            now = time::now();
        }
        // The alarm is registered only during the sleep, so that waking a busy core needs no system call.
        world.bell.register(alarm);
        self.ring.enter(if world.bell.is_rung() { Duration::ZERO } else { due.since(now) });
        world.bell.unregister();
    }

    /// Executes an operation that has one completion. Dropping the future cancels it, unless it is a write.
    pub(super) async fn execute<D: AsFd + 'static>(
        &self,
        descriptor: D,
        operation: Operation,
    ) -> Completion {
        let (sender, receiver) = oneshot();
        let awaited = Rc::new(Awaited { descriptor, sender: Cell::new(Some(sender)) });
        let may_cancel = operation.may_be_cancelled();
        let key = self.ring.start(operation, Rc::<Awaited<D>>::clone(&awaited));
        let _guard = may_cancel.then(|| CancelOnDrop(&self.ring, key, awaited));
        receiver
            .await
            .unwrap_or_else(|_| unreachable!("the ring keeps the sender until it has sent"))
    }
}

/// Yields until the reactor has ended the current turn.
pub(crate) async fn yield_to_reactor() {
    let reactor = reactor();
    let turn = reactor.turns.get();
    poll_fn(|context| {
        if reactor.turns.get() != turn {
            return Poll::Ready(());
        }
        reactor.yielded.borrow_mut().push(context.waker().clone());
        Poll::Pending
    })
    .await;
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        rustix::io::write(&self.0, &1_u64.to_ne_bytes()).expect("the counter cannot overflow");
    }
}

impl AsFd for Alarm {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl<D: AsFd> AsFd for Awaited<D> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

impl<D: AsFd> Owner for Awaited<D> {
    fn complete(self: Rc<Self>, completion: Completion) {
        if let Some(sender) = self.sender.take() {
            sender.send(completion).ok(); // An error means that the future was dropped.
        }
    }
}

impl<D> Drop for CancelOnDrop<'_, D> {
    fn drop(&mut self) {
        if self.2.sender.take().is_some() {
            self.0.cancel(self.1);
        }
    }
}

impl Timer {
    pub(crate) fn after(duration: Duration) -> Self {
        let reactor = reactor();
        let number = reactor.next_timer.replace(reactor.next_timer.get() + 1);
        Self { reactor, key: (time::now() + duration, number), is_registered: false }
    }
}

impl Future for Timer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if time::now() >= self.key.0 {
            return Poll::Ready(());
        }
        self.is_registered = true;
        let (mut timers, waker) = (self.reactor.timers.borrow_mut(), context.waker());
        timers
            .entry(self.key)
            .and_modify(|it| it.clone_from(waker))
            .or_insert_with(|| waker.clone());
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        if self.is_registered {
            self.reactor.timers.borrow_mut().remove(&self.key);
        }
    }
}

impl std::fmt::Debug for Timer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Timer({:?})", self.key.0)
    }
}
