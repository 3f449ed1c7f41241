//! Accounts for the memory of a request, and notices its cancellation.
//!
//! Every loop whose length depends on data calls [`Meter::check`], and every collection that grows with data holds a [`Charge`].

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sha2::{Digest as _, Sha256};

use crate::limits::STACK_RESERVE_BYTES;
use crate::term::Term;
use crate::{Error, Result};

/// Bytes by which a reservation in the pool grows beyond the current need.
const RESERVATION_STEP_BYTES: usize = 1 << 20;

/// The resources of a request, and its sources of time and randomness.
pub struct Environment {
    /// The memory for intermediate results, in bytes.
    pub memory: usize,
    /// The steps after which the request is cancelled. Reading or joining a quad takes a few.
    pub steps: usize,
    /// Reserves a total number of bytes in a pool that the request shares with others, and returns whether they are available.
    pub reserve: Box<dyn Fn(usize) -> bool>,
    /// Ends the request when it is set.
    pub is_cancelled: Arc<AtomicBool>,
    /// The value of `NOW()`, in microseconds since the Unix epoch.
    pub time_us: i64,
    /// The source of random numbers, UUIDs and blank nodes. No two requests may have the same.
    pub seed: [u8; 16],
}

/// The use of an [`Environment`] by a running request.
pub(crate) struct Meter {
    pub(crate) environment: Environment,
    used: Cell<usize>,
    reserved: Cell<usize>,
    serial: Cell<u64>,
    steps: Cell<usize>,
    deferred: Cell<Option<Error>>,
}

/// Some bytes that count as used until this value is dropped.
pub(crate) struct Charge {
    pub(crate) meter: Rc<Meter>,
    bytes: Cell<usize>,
}

impl Meter {
    pub(crate) fn new(environment: Environment) -> Rc<Self> {
        let (used, reserved, serial, steps, deferred) = Default::default();
        Rc::new(Self { environment, used, reserved, serial, steps, deferred })
    }

    /// Fails if the request must end.
    pub(crate) fn check(&self) -> Result<()> {
        let Environment { steps, is_cancelled, .. } = &self.environment;
        if self.steps.replace(self.steps.get() + 1) >= *steps
            || is_cancelled.load(Ordering::Relaxed)
        {
            return Err(Error::Cancelled);
        }
        self.deferred.take().map_or(Ok(()), Err)
    }

    /// Keeps an error for the next [`Self::check`]. An expression has no value after an error, but `COALESCE` must not hide this one.
    pub(crate) fn defer<T>(&self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.deferred.set(Some(error))).ok()
    }

    /// Counts bytes as used until the request ends.
    pub(crate) fn allocate(&self, bytes: usize) -> Result<()> {
        let used = self.used.get() + bytes;
        if used > self.environment.memory {
            return Err(Error::Memory);
        }
        if used > self.reserved.get() {
            if !(self.environment.reserve)(used + RESERVATION_STEP_BYTES) {
                return Err(Error::Memory);
            }
            self.reserved.set(used + RESERVATION_STEP_BYTES);
        }
        self.used.set(used);
        Ok(())
    }

    /// Returns whether there is memory for data that only makes the request faster.
    pub(crate) fn has_spare_memory(&self) -> bool {
        self.used.get() < self.environment.memory / 4
    }

    pub(crate) fn charge(self: &Rc<Self>) -> Charge {
        Charge { meter: Rc::clone(self), bytes: Cell::new(0) }
    }

    /// Returns a number that no earlier call has returned.
    pub(crate) fn next_serial(&self) -> u64 {
        self.serial.set(self.serial.get() + 1);
        self.serial.get()
    }

    /// Returns random bits that are the same for the same arguments within this request.
    pub(crate) fn random(&self, serial: u64, label: &str) -> u128 {
        let hash = Sha256::new_with_prefix(self.environment.seed);
        let hash = hash.chain_update(serial.to_le_bytes()).chain_update(label).finalize();
        u128::from_le_bytes(std::array::from_fn(|index| hash[index]))
    }

    /// Returns the new blank node that a label stands for in the solution or document with this serial number.
    pub(crate) fn blank_node(&self, serial: u64, label: &str) -> Term {
        Term::resource(&format!("_:b{:032x}", self.random(serial, label)))
    }
}

impl Charge {
    pub(crate) fn add(&self, bytes: usize) -> Result<()> {
        self.meter.allocate(bytes).map(|()| self.bytes.set(self.bytes.get() + bytes))
    }

    /// Adds the cells of a row. A text counts each time, even if rows share it.
    pub(crate) fn add_cells(&self, cells: &[Option<Term>]) -> Result<()> {
        let texts: usize = cells.iter().flatten().map(Term::bytes).sum();
        self.add(texts + size_of_val(cells))
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.meter.used.set(self.meter.used.get() - self.bytes.get());
    }
}

/// Runs a level of a recursion, on a new stack segment if the current one is nearly full.
pub(crate) fn with_stack<T>(work: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(STACK_RESERVE_BYTES, 4 * STACK_RESERVE_BYTES, work)
}

/// Runs a search that ends early if it returns the result of `stop()`. Returns whether it has ended early.
pub(crate) fn until(search: impl FnOnce(&dyn Fn() -> Result<()>) -> Result<()>) -> Result<bool> {
    let is_stopped = Cell::new(false);
    let stop = || {
        is_stopped.set(true);
        Err(Error::Cancelled)
    };
    match search(&stop) {
        Err(Error::Cancelled) if is_stopped.get() => Ok(true),
        other => other.map(|()| false),
    }
}
