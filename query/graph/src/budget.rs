//! The memory and the time that a running query may use.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::common::exec_datafusion_err;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};

use crate::error::Result;
use crate::limits::{RESERVATION_STEP_BYTES, UNRESERVED_BYTES};

/// One thread's share of the resources of a query. Dropping it returns its memory to the pool.
#[derive(Debug)]
pub struct Budget {
    reservation: MemoryReservation,
    used: Cell<usize>,
    is_cancelled: Arc<AtomicBool>,
    steps_left: Cell<usize>,
}

/// Memory that counts as used until this value is dropped.
#[derive(Debug)]
pub(crate) struct Lease<'a> {
    budget: &'a Budget,
    bytes: usize,
}

/// Cancels the work of a [`Budget`] when it is dropped.
pub(crate) struct CancelOnDrop(Arc<AtomicBool>);

impl Budget {
    /// Creates a budget that reserves its memory in `pool`.
    #[must_use]
    pub fn new(pool: &Arc<dyn MemoryPool>) -> Self {
        let reservation = MemoryConsumer::new("Cypher").register(pool);
        let (used, steps_left) = (Cell::new(0), Cell::new(usize::MAX));
        Self { reservation, used, is_cancelled: Arc::default(), steps_left }
    }

    pub(crate) fn with_steps(self, steps_max: Option<usize>) -> Self {
        Self { steps_left: steps_max.unwrap_or(usize::MAX).into(), ..self }
    }

    pub(crate) fn cancel_on_drop(&self) -> CancelOnDrop {
        CancelOnDrop(Arc::clone(&self.is_cancelled))
    }

    /// Fails if the query has ended. Every loop over data calls it.
    #[inline]
    pub(crate) fn check(&self) -> Result<()> {
        self.spend(1)
    }

    /// Counts steps, and fails if the query has ended or has no steps left.
    #[inline]
    pub(crate) fn spend(&self, steps: usize) -> Result<()> {
        self.steps_left.set(self.steps_left.get().saturating_sub(steps));
        if self.steps_left.get() == 0 || self.is_cancelled.load(Ordering::Relaxed) {
            return Err(exec_datafusion_err!("the query was cancelled").into());
        }
        Ok(())
    }

    /// Counts memory as used until the budget is dropped.
    #[inline]
    pub(crate) fn reserve(&self, bytes: usize) -> Result<()> {
        let used = self.used.get().saturating_add(bytes);
        let needed = used.saturating_sub(UNRESERVED_BYTES);
        if needed > self.reservation.size() {
            self.reservation.try_resize(needed + RESERVATION_STEP_BYTES)?;
        }
        self.used.set(used);
        Ok(())
    }

    /// Fails unless this much more memory is available.
    #[inline]
    pub(crate) fn check_room(&self, bytes: usize) -> Result<()> {
        self.lease(bytes).map(drop)
    }

    #[inline]
    pub(crate) fn lease(&self, bytes: usize) -> Result<Lease<'_>> {
        self.reserve(bytes).map(|()| Lease { budget: self, bytes })
    }
}

impl Lease<'_> {
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<()> {
        self.budget.reserve(bytes).map(|()| self.bytes += bytes)
    }

    /// Grows the lease to at least `bytes`.
    pub(crate) fn cover(&mut self, bytes: usize) -> Result<()> {
        self.grow(bytes.saturating_sub(self.bytes))
    }
}

impl Drop for Lease<'_> {
    #[inline]
    fn drop(&mut self) {
        let Budget { reservation, used, .. } = self.budget;
        used.set(used.get() - self.bytes);
        let needed = used.get().saturating_sub(UNRESERVED_BYTES);
        if reservation.size() > needed + 2 * RESERVATION_STEP_BYTES {
            reservation.resize(needed + RESERVATION_STEP_BYTES);
        }
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
