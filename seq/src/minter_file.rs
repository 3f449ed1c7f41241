//! Generates ids on a core by combining a [minter](crate::minter), its [clock](crate::clock), and the file of its
//! high-water mark.
//!
//! The high-water marks of all shards are stored in one directory, with one [obelisk](crate::obelisk_file) each. At
//! startup, every shard starts from the highest of these marks, including those of shards that no longer exist. Id
//! slots can therefore move between shards at every restart. The only requirement is that no two shards share a slot
//! within one run of the process.
//!
//! A background task, the *keeper*, extends the mark ahead of time. Callers never wait for it as long as ids were
//! requested within the last few seconds. After an idle period, the first caller waits for one fsync.

use std::cell::{Cell, RefCell};
use std::mem;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use pyralog_runtime::channel::Event;
use pyralog_runtime::{Task, spawn_durable, time};

use crate::clock::{ClockReading, ClockTrust, ClockUnset, DisciplinedClock, State};
use crate::lease::{LEAD_MS, LeaseTimes};
use crate::minter::{Minter, NotReady};
use crate::obelisk_file::{self, ObeliskError, ObeliskFile};
use crate::pharaoh::{Block, SlotSet};
use crate::scarab::{EPOCH_UNIX_MS, ScarabId};

/// The keeper's backoff after the operating system refused to extend the mark's file. A full disk does not recover
/// quickly, and one log line per second is enough.
const RETRY: Duration = Duration::from_secs(1);

/// The slots and clock settings of a `IdGenerator`.
#[derive(Clone, Copy, Debug)]
pub struct IdGeneratorOptions {
    /// The slots to issue ids from. No other generator may use them.
    pub slots: SlotSet,
    /// Whether to trust a wall clock that is far ahead of the stored mark.
    pub trust: ClockTrust,
    /// The earliest timestamp of any id, in milliseconds since the Unix epoch. It prevents duplicate ids if another
    /// node used the same id slots before.
    pub not_before_unix_ms: u64,
}

/// The reason why a `IdGenerator` cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The wall clock is not set.
    #[error("{0}")]
    Clock(#[source] ClockUnset),
    /// A shard's high-water mark cannot be read, or this shard's mark cannot be written.
    #[error("cannot open the high-water mark of ids: {0}")]
    Mark(#[source] ObeliskError),
}

/// The reason why a `IdGenerator` issued no ids.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdGeneratorError {
    /// Ids cannot be issued right now.
    #[error("{0}")]
    NotReady(#[source] NotReady),
    /// The high-water mark could not be written. A [retryable](ObeliskError::is_retryable) error is retried
    /// automatically; any other error requires a restart.
    #[error(
        "the high-water mark of ids cannot be written{until}: {0}",
        until = if .0.is_retryable() { "" } else { " until the server is started again" }
    )]
    Mark(#[source] Rc<ObeliskError>),
    /// The `IdGenerator` is closed.
    #[error("the server is stopping")]
    Closed,
    /// The lease on the id slots has expired.
    #[error(
        "the node's lease on its id slots has expired: it needs a quorum of the storage nodes, \
         and a correct clock, to renew the lease"
    )]
    LeaseExpired,
}

/// The status of a `IdGenerator`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdGeneratorStat {
    /// The current reading of the clock for ids.
    pub clock: ClockReading,
    /// Milliseconds by which the current slot is ahead of `clock`.
    pub ahead_ms: u64,
    /// The high-water mark, in milliseconds since the Scarab epoch. After a restart, no id has an earlier timestamp.
    /// `None` if there is no file.
    pub high_water_ms: Option<u64>,
    /// The number of slots.
    pub slots: usize,
    /// The number of ids issued.
    pub issued: u64,
}

/// An id generator for the core that created it. Call [`close`](Self::close) when done. Dropping it acts like a
/// crash, which is safe for ids.
#[derive(Debug)]
pub struct IdGenerator {
    inner: Rc<Inner>,
    task: RefCell<Option<Task<ObeliskFile>>>,
    is_durable: bool,
}

/// State shared by the `IdGenerator` and its keeper task.
#[derive(Debug)]
struct Inner {
    clock: RefCell<DisciplinedClock>,
    /// The clock state at the last reading. Changes of this state are logged.
    state: Cell<State>,
    minter: RefCell<Minter>,
    /// The wall clock time at which the generator was opened, in milliseconds since the Scarab epoch.
    opened_ms: u64,
    failure: RefCell<Option<Rc<ObeliskError>>>,
    is_closed: Cell<bool>,
    /// Wakes the keeper task.
    due: Event,
    /// Notified when a write of the mark has succeeded or failed.
    settled: Event,
}

/// The result of a write of the high-water mark.
enum MarkWriteOutcome {
    Advanced,
    /// The write was rejected and changed nothing.
    Refused,
    /// The state on disk is unknown.
    Poisoned,
}

impl IdGenerator {
    /// Opens or creates the high-water mark of `shard` in `directory`, and extends the mark so that ids can be issued
    /// as soon as this returns. All shards of a node use the same directory and may open it concurrently.
    ///
    /// # Errors
    /// Fails if the clock was never set, the mark of any shard cannot be trusted, or this shard's mark cannot be
    /// written.
    ///
    /// # Panics
    /// Panics if there are no slots, or if called outside a core.
    pub async fn open(
        directory: &Path,
        shard: usize,
        options: &IdGeneratorOptions,
    ) -> Result<Self, OpenError> {
        let mark = open_mark(directory, shard);
        let (mut file, found_ms) = mark.await.map_err(OpenError::Mark)?;
        let trust = if found_ms == 0 { ClockTrust::Confirmed } else { options.trust };
        let floor_ms = found_ms.max(options.not_before_ms());
        let (clock, now_ms) = start_clock(floor_ms, trust)?;
        let mut minter = Minter::new(&options.slots, floor_ms, now_ms);
        if let Some(mark_ms) = minter.poll_extend(now_ms) {
            file.extend_to(mark_ms).await.map_err(OpenError::Mark)?;
            minter.extended();
        }
        let inner = Inner::new(clock, minter);
        let keeper = spawn_durable("id high-water mark", run_keeper(Rc::clone(&inner), file));
        Ok(Self { inner, task: RefCell::new(Some(keeper)), is_durable: true })
    }

    /// Creates a `IdGenerator` without a file, for a server without a disk. It starts at the current wall clock time.
    ///
    /// If the clock goes back across a restart, both runs can issue the same ids. This breaks no guarantee: ids are
    /// unique within a cluster, and a diskless server is a new cluster after each restart. Applications that keep ids
    /// across restarts must allow for this.
    ///
    /// # Errors
    /// Fails if the clock was never set.
    ///
    /// # Panics
    /// Panics if there are no slots.
    pub fn in_memory(options: &IdGeneratorOptions) -> Result<Self, OpenError> {
        let (clock, now_ms) = start_clock(options.not_before_ms(), ClockTrust::Confirmed)?;
        let inner = Inner::new(clock, Minter::in_memory(&options.slots, now_ms));
        Ok(Self { inner, task: RefCell::new(None), is_durable: false })
    }

    /// Prepares `count` ids from one id slot for [`take`](Self::take), without waiting. These ids are for records, and
    /// appends are accepted in every state of the clock.
    ///
    /// # Errors
    /// Returns `NotReady`, `Mark` or `Closed`. `NotReady` lasts only for some milliseconds.
    ///
    /// # Panics
    /// Panics if `count` exceeds [`READY_COUNT_MAX`](crate::limits::READY_COUNT_MAX).
    pub fn ready(&self, count: u64) -> Result<(), IdGeneratorError> {
        let now_ms = self.inner.read_clock().time_ms;
        self.inner.call_minter(now_ms, |minter| minter.ready(count, now_ms))
    }

    /// Issues the next `count` of the ids that [`ready`](Self::ready) prepared, and returns the first. The others have
    /// consecutive ticks. Do not await between the two calls.
    ///
    /// # Panics
    /// Panics if `count` is zero or exceeds the number of prepared ids.
    #[must_use]
    pub fn take(&self, count: u32) -> ScarabId {
        self.inner.minter.borrow_mut().take(count)
    }

    /// Allocates a block of `count` ids for a client of the id service. Waits if the high-water mark must be extended,
    /// but does not wait for the clock to catch up.
    ///
    /// # Errors
    /// Returns `NotReady` if the id slots are too far ahead of the clock. May also return `Mark` or `Closed`.
    ///
    /// # Panics
    /// Panics if `count` is zero or exceeds [`DEAL_COUNT_MAX`](crate::limits::DEAL_COUNT_MAX).
    pub async fn allocate_block(&self, count: u32) -> Result<Block, IdGeneratorError> {
        loop {
            let settled = self.inner.settled.listen();
            let now_ms = self.inner.read_clock().time_ms;
            match self.inner.call_minter(now_ms, |minter| minter.allocate_block(count, now_ms)) {
                Err(IdGeneratorError::NotReady(NotReady::NotDurable)) => settled.await,
                answer => return answer,
            }
        }
    }

    /// Allocates a block like [`allocate_block`](Self::allocate_block), under a [lease](crate::lease) that ends at
    /// `until_unix_ms`. Waits for the clock if that takes at most [`LEAD_MS`].
    ///
    /// # Errors
    /// Returns `LeaseExpired`, or fails like `allocate_block`.
    pub async fn allocate_leased(
        &self,
        count: u32,
        until_unix_ms: u64,
    ) -> Result<Block, IdGeneratorError> {
        let deadline = time::now() + Duration::from_millis(LEAD_MS);
        loop {
            let settled = self.inner.settled.listen();
            let window = self.lease_window(until_unix_ms).ok_or(IdGeneratorError::LeaseExpired)?;
            match self.inner.call_minter(window.start, |it| it.allocate_within(count, window)) {
                Err(IdGeneratorError::NotReady(NotReady::NotDurable)) => settled.await,
                Err(IdGeneratorError::NotReady(NotReady::Ahead { wait_ms }))
                    if time::now() + Duration::from_millis(wait_ms) <= deadline =>
                {
                    time::sleep(Duration::from_millis(wait_ms)).await;
                }
                result => return result,
            }
        }
    }

    /// Returns whether a lease that ends at `until_unix_ms` has expired.
    #[must_use]
    pub fn has_expired(&self, until_unix_ms: u64) -> bool {
        self.lease_window(until_unix_ms).is_none()
    }

    fn lease_window(&self, until_unix_ms: u64) -> Option<Range<u64>> {
        let times = LeaseTimes {
            opened_ms: self.inner.opened_ms,
            reading: self.inner.read_clock(),
            wall_ms: wall_unix_ms().saturating_sub(EPOCH_UNIX_MS),
            until_ms: until_unix_ms.saturating_sub(EPOCH_UNIX_MS),
        };
        times.window()
    }

    /// If a write of the high-water mark is in flight or due, waits for it. Afterwards, retry any request that returned
    /// `NotReady`.
    pub async fn wait_for_mark(&self) {
        let settled = self.inner.settled.listen();
        let now_ms = self.inner.read_clock().time_ms;
        if self.inner.is_mark_write_pending(now_ms) {
            settled.await;
        }
    }

    /// Returns the error of the last write of the mark, if it failed.
    #[must_use]
    pub fn failure(&self) -> Option<Rc<ObeliskError>> {
        self.inner.failure.borrow().clone()
    }

    /// Returns the current status.
    #[must_use]
    pub fn stat(&self) -> IdGeneratorStat {
        let clock = self.inner.read_clock();
        let minter = self.inner.minter.borrow();
        IdGeneratorStat {
            clock,
            ahead_ms: minter.ahead_ms(clock.time_ms),
            high_water_ms: self.is_durable.then(|| minter.high_water_ms()),
            slots: minter.slots(),
            issued: minter.issued_count(),
        }
    }

    /// Stops issuing ids, and closes the file once no write is in flight.
    ///
    /// # Errors
    /// Fails in the same cases as [`ObeliskFile::close`]. Ids remain unique.
    pub async fn close(&self) -> Result<(), ObeliskError> {
        self.inner.is_closed.set(true);
        self.inner.due.notify_all();
        self.inner.settled.notify_all();
        let keeper = self.task.borrow_mut().take();
        let Some(keeper) = keeper else { return Ok(()) };
        keeper.await.map_err(ObeliskError::Broken)?.close().await
    }
}

impl IdGeneratorOptions {
    /// Returns `not_before_unix_ms` in milliseconds since the Scarab epoch.
    const fn not_before_ms(&self) -> u64 {
        self.not_before_unix_ms.saturating_sub(EPOCH_UNIX_MS)
    }
}

impl Inner {
    fn new(clock: DisciplinedClock, minter: Minter) -> Rc<Self> {
        Rc::new(Self {
            clock: RefCell::new(clock),
            state: Cell::new(State::Steady),
            minter: RefCell::new(minter),
            opened_ms: wall_unix_ms().saturating_sub(EPOCH_UNIX_MS),
            failure: RefCell::new(None),
            is_closed: Cell::new(false),
            due: Event::new(),
            settled: Event::new(),
        })
    }

    fn read_clock(&self) -> ClockReading {
        let reading = self.clock.borrow_mut().observe(wall_unix_ms(), time::now());
        let before = self.state.replace(reading.state);
        if mem::discriminant(&before) != mem::discriminant(&reading.state) {
            let text = match reading.state {
                State::Steady => "id timestamps follow the system clock",
                State::Regressed { .. } => {
                    "the clock went back: ids stay unique, but their timestamps run ahead of the \
                     clock until it catches up; if the clock is now correct, no action is needed"
                }
                State::JumpedAhead { .. } => {
                    "the system clock jumped ahead: ids stay unique, but their timestamps do not \
                     follow the clock; if the clock is correct, start the server once with \
                     ids.accept_clock=true"
                }
            };
            tracing::warn!(state = %reading.state, "{text}");
        }
        reading
    }

    /// Runs `question` on the minter, wakes the keeper task if an extension is due, and converts the error.
    fn call_minter<T>(
        &self,
        now_ms: u64,
        question: impl FnOnce(&mut Minter) -> Result<T, NotReady>,
    ) -> Result<T, IdGeneratorError> {
        if self.is_closed.get() {
            return Err(IdGeneratorError::Closed);
        }
        let mut minter = self.minter.borrow_mut();
        let answer = question(&mut minter);
        if minter.extend_in_ms(now_ms) == Some(0) {
            self.due.notify_all();
        }
        answer.map_err(|reason| match &*self.failure.borrow() {
            Some(error) if reason == NotReady::NotDurable => {
                IdGeneratorError::Mark(Rc::clone(error))
            }
            _ => IdGeneratorError::NotReady(reason),
        })
    }

    /// Returns whether the keeper task is writing the mark or is about to.
    fn is_mark_write_pending(&self, now_ms: u64) -> bool {
        let minter = self.minter.borrow();
        let is_due = minter.is_extending() || minter.extend_in_ms(now_ms) == Some(0);
        let is_kept = self.failure.borrow().as_ref().is_none_or(|error| error.is_retryable());
        is_due && is_kept && !self.is_closed.get()
    }

    /// Records the result of a write of the mark, and wakes the waiters.
    fn finish_mark_write(&self, written: Result<(), ObeliskError>) -> MarkWriteOutcome {
        let mut minter = self.minter.borrow_mut();
        let (failure, settled) = match written {
            Ok(()) => {
                minter.extended();
                (None, MarkWriteOutcome::Advanced)
            }
            Err(error) => {
                minter.not_extended();
                tracing::error!(%error, "cannot write the high-water mark of ids");
                let refused = error.is_retryable();
                let settled =
                    if refused { MarkWriteOutcome::Refused } else { MarkWriteOutcome::Poisoned };
                (Some(Rc::new(error)), settled)
            }
        };
        *self.failure.borrow_mut() = failure;
        self.settled.notify_all();
        settled
    }
}

/// Opens the mark of a shard, and returns it with the highest mark of all shards.
async fn open_mark(directory: &Path, shard: usize) -> Result<(ObeliskFile, u64), ObeliskError> {
    let own = format!("shard-{shard}");
    let (file, mut highest_ms) =
        ObeliskFile::open(directory, &own, obelisk_file::Options::default()).await?;
    for name in obelisk_file::names(directory).await? {
        if name != own {
            highest_ms = highest_ms.max(obelisk_file::peek(directory, &name).await?);
        }
    }
    Ok((file, highest_ms))
}

fn start_clock(floor_ms: u64, trust: ClockTrust) -> Result<(DisciplinedClock, u64), OpenError> {
    let (wall_unix_ms, now) = (wall_unix_ms(), time::now());
    let mut clock =
        DisciplinedClock::start(floor_ms, trust, wall_unix_ms, now).map_err(OpenError::Clock)?;
    let reading = clock.observe(wall_unix_ms, now);
    Ok((clock, reading.time_ms))
}

/// Returns the milliseconds since the Unix epoch, or zero for an earlier time.
fn wall_unix_ms() -> u64 {
    u64::try_from(time::system_unix_us() / 1000).unwrap_or(0)
}

/// The keeper task: extends the mark until the `IdGenerator` is closed or the file is poisoned.
async fn run_keeper(inner: Rc<Inner>, mut file: ObeliskFile) -> ObeliskFile {
    while !inner.is_closed.get() {
        let due = inner.due.listen();
        let now_ms = inner.read_clock().time_ms;
        let mark_ms = inner.minter.borrow_mut().poll_extend(now_ms);
        let Some(mark_ms) = mark_ms else {
            let rest_ms = inner.minter.borrow().extend_in_ms(now_ms);
            match rest_ms {
                // The loop polls again after either a timeout or a notification.
                Some(rest_ms) => {
                    time::timeout(Duration::from_millis(rest_ms), due).await.ok();
                }
                None => due.await,
            }
            continue;
        };
        match inner.finish_mark_write(file.extend_to(mark_ms).await) {
            MarkWriteOutcome::Advanced => {}
            // Requests that need the extension fail during this backoff.
            MarkWriteOutcome::Refused => time::sleep(RETRY).await,
            MarkWriteOutcome::Poisoned => break,
        }
    }
    file
}

#[cfg(test)]
mod tests;
