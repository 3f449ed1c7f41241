//! A running counter for the tasks of a core: an [`Obelisk`] backed by its [`Reservations`].
//!
//! A request that fits in the current reservation completes synchronously, without a task, a message or an allocation.
//! One background task, the keeper, makes reservations. It wakes when the reservation runs low or a request is waiting,
//! performs one extension at a time, and completes the requests that the extension covers.
//!
//! ```text
//!   try_take ----> Obelisk <---- keeper ----> Reservations: an ObeliskFile, or what the nodes of a cluster agree on
//!                     ^              ^
//!   take, raise ------+--- stirred --+
//! ```
//!
//! Callers and the keeper share the state machine through a `RefCell`, which is never borrowed across an `await`.

use std::cell::RefCell;
use std::num::NonZeroU64;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use pyralog_runtime::channel::{Event, OnceSender, oneshot};
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{Task, spawn_durable};

use crate::limits::{VALUE_MAX, WAITING_MAX};
use crate::obelisk::{EnqueueError, Mode, Obelisk};
use crate::obelisk_file::{ObeliskError, ObeliskFile, Options, Stat};

/// The reason why a counter issued no numbers.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CounterError {
    /// Too many requests are already waiting. Retry later.
    #[error("{WAITING_MAX} requests are already waiting for the counter")]
    Busy,
    /// The counter does not have enough numbers left.
    #[error("the counter does not have enough numbers left")]
    Exhausted,
    /// The request was waiting for an extension of the reservation, and that extension failed. If the cause is
    /// [retryable](ObeliskError::is_retryable), the request can be retried. If not, the counter issues no more numbers
    /// until it is reopened.
    #[error("{0}")]
    Failed(#[source] Rc<ObeliskError>),
    /// The counter was closed.
    #[error("the counter was closed")]
    Closed,
}

/// Durable storage for the value up to which a counter's numbers are reserved.
pub trait Reservations: 'static {
    /// Returns the value below which every number is reserved.
    fn value(&self) -> u64;

    /// Reserves the numbers from the current [`value`](Self::value) up to at least the `value` argument. Once the call
    /// resolves, no other incarnation of the counter will issue these numbers.
    ///
    /// # Errors
    /// After a [retryable](ObeliskError::is_retryable) error, nothing has changed. Any other error stops the counter.
    fn extend_to(&mut self, value: u64) -> impl Future<Output = Result<(), ObeliskError>>;

    /// Returns the status of the counter's file, if it has one.
    fn stat(&self) -> Option<Stat>;

    /// Closes the storage and releases the unused reservation. The counter must not have issued any number at or above
    /// `unused_from`.
    ///
    /// # Errors
    /// Fails if the unused part of the reservation could not be released. Those numbers are then skipped.
    fn close_at(self, unused_from: u64) -> impl Future<Output = Result<(), ObeliskError>>;
}

impl Reservations for ObeliskFile {
    fn value(&self) -> u64 {
        self.value()
    }

    fn extend_to(&mut self, value: u64) -> impl Future<Output = Result<(), ObeliskError>> {
        self.extend_to(value)
    }

    fn stat(&self) -> Option<Stat> {
        Some(self.stat())
    }

    fn close_at(self, unused_from: u64) -> impl Future<Output = Result<(), ObeliskError>> {
        self.close_at(unused_from)
    }
}

/// The status of a counter.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct CounterStat {
    /// The first number that has not been issued.
    pub next: u64,
    /// Every number below this value is reserved on disk. Before the first extension, this is the value that was
    /// recovered from disk.
    pub durable: u64,
    /// The number of waiting requests.
    pub waiting: usize,
    /// The counter's durability mode.
    pub mode: Mode,
    /// The status of the counter's file after the last extension, or `None` if it has no file.
    pub file: Option<Stat>,
}

type Reply<T> = OnceSender<Result<T, CounterError>>;

/// A counter that this core owns. Dropping it acts like a crash: waiting requests fail with `Closed`, and nothing is
/// written. The file stays locked until any extension in flight has finished.
#[derive(Debug)]
pub struct Counter {
    shared: Rc<Shared>,
    /// The background task. `None` after `close`, and for a counter without reservations.
    task: RefCell<Option<Task<Result<(), ObeliskError>>>>,
}

#[derive(Debug)]
struct Shared {
    state: RefCell<State>,
    /// Wakes the keeper task when it may have work.
    wake: Event,
}

#[derive(Debug)]
struct State {
    obelisk: Obelisk<Reply<Range<u64>>>,
    /// The pending `raise` requests, at most [`WAITING_MAX`]. Each waits until the counter can no longer issue a number
    /// below the requested value.
    raises: Vec<(u64, Reply<()>)>,
    file: Option<Stat>,
    /// The reason why the counter has stopped issuing numbers, if it has.
    ended: Option<CounterError>,
    /// Whether the counter stops after the extension in flight.
    is_closing: bool,
}

/// The keeper task's next action.
enum Step {
    Extend(u64),
    Idle(Option<Monotonic>),
    End,
}

impl Counter {
    /// Opens or creates the counter `name` in `directory`; see [`ObeliskFile::open`]. An existing counter keeps the
    /// mode that it was created with. In `Memory` mode, the file stores only the fact that the counter exists, and the
    /// counter restarts at zero.
    ///
    /// # Errors
    /// Fails in the same cases as [`ObeliskFile::open`].
    ///
    /// # Panics
    /// Panics if `options` are out of range, or if called outside a core.
    pub async fn open(
        directory: impl AsRef<Path>,
        name: &str,
        options: Options,
    ) -> Result<Self, ObeliskError> {
        let (file, _) = ObeliskFile::open(directory, name, options).await?;
        Ok(Self::from_file(file))
    }

    /// Opens the existing counter `name` in `directory`; see [`ObeliskFile::open_existing`].
    ///
    /// # Errors
    /// Fails in the same cases as [`ObeliskFile::open_existing`].
    ///
    /// # Panics
    /// Panics if called outside a core.
    pub async fn open_existing(
        directory: impl AsRef<Path>,
        name: &str,
    ) -> Result<Self, ObeliskError> {
        let (file, _) = ObeliskFile::open_existing(directory, name).await?;
        Ok(Self::from_file(file))
    }

    /// Opens the counter even if its files are corrupt or outdated. Raises the counter to at least `value`, and above
    /// every value in its files; see [`ObeliskFile::raise_to`].
    ///
    /// # Errors
    /// Fails in the same cases as [`ObeliskFile::raise_to`].
    ///
    /// # Panics
    /// Panics if `options` are out of range, or if called outside a core.
    pub async fn open_raised(
        directory: impl AsRef<Path>,
        name: &str,
        options: Options,
        value: u64,
    ) -> Result<Self, ObeliskError> {
        let (file, _) = ObeliskFile::raise_to(directory, name, options, value).await?;
        Ok(Self::from_file(file))
    }

    /// Creates a counter that has no file and starts at zero.
    ///
    /// # Panics
    /// Panics if called outside a core.
    #[must_use]
    pub fn in_memory() -> Self {
        let shared = Shared::new(Obelisk::new(Mode::Memory, 0), None);
        Self { shared: Rc::new(shared), task: RefCell::new(None) }
    }

    /// Creates a counter from an open file, in the mode that is stored with the file.
    ///
    /// # Panics
    /// Panics if called outside a core.
    #[must_use]
    pub fn from_file(file: ObeliskFile) -> Self {
        let mode = file.stat().mode;
        Self::with_reservations(mode, file)
    }

    /// Creates a counter that issues the numbers above those already reserved.
    ///
    /// # Panics
    /// Panics if the mode is not [valid](Mode::is_valid), or if called outside a core.
    #[must_use]
    pub fn with_reservations(mode: Mode, reservations: impl Reservations) -> Self {
        let value = if mode == Mode::Memory { 0 } else { reservations.value() };
        let shared = Rc::new(Shared::new(Obelisk::new(mode, value), reservations.stat()));
        let keeper = spawn_durable("counter", run_keeper(Rc::clone(&shared), reservations));
        Self { shared, task: RefCell::new(Some(keeper)) }
    }

    /// Issues `count` consecutive numbers without waiting. If this returns `None`, call [`take`](Self::take), which
    /// waits for the numbers or returns an error.
    ///
    /// # Panics
    /// Panics if `count` exceeds [`TAKE_COUNT_MAX`](crate::limits::TAKE_COUNT_MAX).
    #[inline]
    #[must_use]
    pub fn try_take(&self, count: NonZeroU64) -> Option<Range<u64>> {
        let mut state = self.shared.state.borrow_mut();
        let dealt = state.obelisk.try_take(count);
        let is_stirred = state.obelisk.needs_poll();
        drop(state);
        if is_stirred {
            self.shared.wake.notify_all();
        }
        dealt
    }

    /// Issues `count` consecutive numbers, in call order. On return they are as durable as the counter's mode
    /// guarantees. If the future is dropped early, the numbers may be skipped.
    ///
    /// # Errors
    /// See [`CounterError`]. No numbers are issued on error.
    ///
    /// # Panics
    /// Panics if `count` exceeds [`TAKE_COUNT_MAX`](crate::limits::TAKE_COUNT_MAX).
    pub async fn take(&self, count: NonZeroU64) -> Result<Range<u64>, CounterError> {
        if let Some(dealt) = self.try_take(count) {
            return Ok(dealt);
        }
        let (answer, answered) = oneshot();
        {
            let mut state = self.shared.state.borrow_mut();
            state.check()?;
            match state.obelisk.wait(count, answer) {
                Ok(()) => {}
                Err(EnqueueError::Busy(_)) => return Err(CounterError::Busy),
                Err(EnqueueError::Exhausted(_)) => return Err(CounterError::Exhausted),
            }
        }
        self.shared.wake.notify_all();
        answered.await.unwrap_or(Err(CounterError::Closed))
    }

    /// Raises the counter so that it issues no more numbers below `value`. Resolves when the change is in effect and as
    /// durable as the counter's mode guarantees. Does nothing if the counter is already higher.
    ///
    /// # Errors
    /// See [`CounterError`]. Returns `Exhausted` if `value` exceeds [`VALUE_MAX`].
    pub async fn raise(&self, value: u64) -> Result<(), CounterError> {
        if value > VALUE_MAX {
            return Err(CounterError::Exhausted);
        }
        let (answer, answered) = oneshot();
        {
            let mut state = self.shared.state.borrow_mut();
            state.check()?;
            if state.raises.len() == WAITING_MAX {
                return Err(CounterError::Busy);
            }
            state.obelisk.raise(value);
            state.raises.push((value, answer));
            state.complete_waiters();
        }
        self.shared.wake.notify_all();
        answered.await.unwrap_or(Err(CounterError::Closed))
    }

    /// Returns the status of the counter.
    #[must_use]
    pub fn stat(&self) -> CounterStat {
        let state = self.shared.state.borrow();
        let obelisk = &state.obelisk;
        CounterStat {
            next: obelisk.next(),
            durable: obelisk.durable(),
            waiting: obelisk.waiting(),
            mode: obelisk.mode(),
            file: state.file,
        }
    }

    /// Returns the reason why the counter has stopped issuing numbers, if it has.
    #[must_use]
    pub fn failure(&self) -> Option<CounterError> {
        self.shared.state.borrow().ended.clone()
    }

    /// Closes the counter. First waits for the extension in flight and completes the requests that it covers, because
    /// their numbers may be permanently reserved. Then stops issuing numbers and fails the remaining requests. In
    /// `UnsafeInterval` mode, also persists the numbers that were issued. Finally, releases the unused reservation and
    /// closes the file.
    ///
    /// # Errors
    /// Fails if the file could not be closed cleanly; see [`ObeliskFile::close`].
    pub async fn close(&self) -> Result<(), ObeliskError> {
        self.shared.state.borrow_mut().is_closing = true;
        self.shared.wake.notify_all();
        let keeper = self.task.borrow_mut().take();
        let closed = match keeper {
            Some(keeper) => {
                keeper.await.unwrap_or_else(|panicked| Err(ObeliskError::Broken(panicked)))
            }
            None => Ok(()),
        };
        self.shared.state.borrow_mut().end(&CounterError::Closed);
        closed
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        self.shared.state.borrow_mut().end(&CounterError::Closed);
    }
}

impl Shared {
    fn new(obelisk: Obelisk<Reply<Range<u64>>>, file: Option<Stat>) -> Self {
        let state = State { obelisk, raises: Vec::new(), file, ended: None, is_closing: false };
        Self { state: RefCell::new(state), wake: Event::new() }
    }
}

impl State {
    /// Returns an error if the counter no longer accepts requests.
    fn check(&self) -> Result<(), CounterError> {
        match &self.ended {
            Some(why) => Err(why.clone()),
            None if self.is_closing => Err(CounterError::Closed),
            None => Ok(()),
        }
    }

    fn step(&mut self) -> Step {
        if self.check().is_err() {
            return Step::End;
        }
        match self.obelisk.poll_extend(time::now()) {
            Some(value) => Step::Extend(value),
            None => Step::Idle(self.obelisk.deadline()),
        }
    }

    /// Handles the result of an extension.
    fn finish_extension(
        &mut self,
        result: Result<(), ObeliskError>,
        reservations: &impl Reservations,
    ) {
        self.file = reservations.stat();
        if self.ended.is_some() {
            return;
        }
        match result {
            Ok(()) => self.obelisk.extended(reservations.value()),
            Err(error) => {
                let (is_retryable, error) = (error.is_retryable(), Rc::new(error));
                if matches!(*error, ObeliskError::Superseded) {
                    tracing::debug!(%error, "a counter has stopped");
                } else {
                    tracing::error!(%error, "cannot extend a counter's reservation");
                }
                if is_retryable {
                    self.obelisk.refused(time::now());
                    self.fail_waiting(&CounterError::Failed(error));
                } else {
                    self.end(&CounterError::Failed(error));
                }
            }
        }
        self.complete_waiters();
    }

    /// Completes all waiting requests that can now be satisfied.
    fn complete_waiters(&mut self) {
        while let Some((waiter, dealt)) = self.obelisk.pop_issued() {
            // An error means that the request was dropped. Its numbers are skipped.
            waiter.send(Ok(dealt)).ok();
        }
        let next = self.obelisk.next();
        for (_, waiter) in self.raises.extract_if(.., |(value, _)| *value <= next) {
            waiter.send(Ok(())).ok(); // An error means that the request was dropped.
        }
    }

    fn fail_waiting(&mut self, why: &CounterError) {
        while let Some(waiter) = self.obelisk.pop_waiting() {
            waiter.send(Err(why.clone())).ok(); // An error means that the request was dropped.
        }
        for (_, waiter) in self.raises.drain(..) {
            waiter.send(Err(why.clone())).ok(); // An error means that the request was dropped.
        }
    }

    /// Stops issuing numbers, and fails all waiting requests.
    fn end(&mut self, why: &CounterError) {
        self.ended.get_or_insert_with(|| why.clone());
        self.obelisk.stop();
        self.fail_waiting(why);
    }
}

/// The keeper task: extends the reservation whenever the state machine requests it, until the counter stops.
async fn run_keeper(
    shared: Rc<Shared>,
    mut reservations: impl Reservations,
) -> Result<(), ObeliskError> {
    loop {
        let stirred = shared.wake.listen();
        let step = shared.state.borrow_mut().step();
        match step {
            Step::Extend(value) => {
                let result = reservations.extend_to(value).await;
                shared.state.borrow_mut().finish_extension(result, &reservations);
            }
            // A timeout is not an error: the task was waiting for this deadline.
            Step::Idle(Some(deadline)) => time::timeout_at(deadline, stirred).await.unwrap_or(()),
            Step::Idle(None) => stirred.await,
            Step::End => break,
        }
    }
    // Only in `UnsafeInterval` mode may some issued numbers still need to be persisted. `Memory` mode never persists
    // numbers.
    let (mode, next, unused_from, has_failed) = {
        let mut state = shared.state.borrow_mut();
        state.end(&CounterError::Closed);
        let has_failed = matches!(state.ended, Some(CounterError::Failed(_)));
        let obelisk = &state.obelisk;
        (obelisk.mode(), obelisk.next(), obelisk.unused_from(), has_failed)
    };
    let is_behind = matches!(mode, Mode::UnsafeInterval { .. }) && next > reservations.value();
    if is_behind && !has_failed {
        reservations.extend_to(next).await?;
    }
    // The counter has issued nothing since it stopped, so the rest of the reservation can be released.
    reservations.close_at(if mode == Mode::Memory { u64::MAX } else { unused_from }).await
}
