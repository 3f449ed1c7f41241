//! Ends an evaluation that is cancelled or needs too much memory.
//!
//! The evaluator joins and sorts in memory, and checks for cancellation only while it reads the store. But each of its loops copies
//! terms. A [`Charge`] in every term therefore measures the memory, and leaves the evaluator by unwinding.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::limits::STACK_BYTES;
use crate::{Error, Result};

/// The resources of a request.
#[derive(Clone, Debug)]
pub struct Budget {
    /// The memory for intermediate results, in bytes.
    pub memory: usize,
    /// Ends the request when it is set.
    pub is_cancelled: Arc<AtomicBool>,
}

/// The use of a [`Budget`] by a running request.
pub(crate) struct Meter {
    budget: Budget,
    used: Cell<usize>,
}

/// Some bytes that count as used until this value is dropped.
pub(crate) struct Charge(Rc<Meter>, usize);

impl Budget {
    /// Runs `work` on a large stack, and returns the error with which a [`Charge`] has ended it.
    pub(crate) fn run<T>(&self, work: impl FnOnce(&Rc<Meter>) -> Result<T>) -> Result<T> {
        let meter = Rc::new(Meter { budget: self.clone(), used: Cell::new(0) });
        let outcome =
            catch_unwind(AssertUnwindSafe(|| stacker::grow(STACK_BYTES, || work(&meter))));
        outcome.unwrap_or_else(|payload| {
            Err(*payload.downcast().unwrap_or_else(|other| resume_unwind(other)))
        })
    }
}

impl Meter {
    /// Counts bytes as used. It does not return if the request must end.
    pub(crate) fn charge(self: &Rc<Self>, bytes: usize) -> Charge {
        let used = self.used.get() + bytes;
        if used > self.budget.memory {
            resume_unwind(Box::new(Error::Memory));
        }
        if self.budget.is_cancelled.load(Ordering::Relaxed) {
            resume_unwind(Box::new(Error::Cancelled));
        }
        self.used.set(used);
        Charge(Rc::clone(self), bytes)
    }
}

impl Clone for Charge {
    fn clone(&self) -> Self {
        self.0.charge(self.1)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.used.set(self.0.used.get() - self.1);
    }
}
