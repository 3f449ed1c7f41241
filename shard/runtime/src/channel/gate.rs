//! A gate that counts operations in progress, so that shutdown can wait for them.

use super::Event;
use std::cell::Cell;
use std::rc::Rc;

/// Admits work until it is closed, and then waits for the admitted work to finish. Clones refer to the same gate.
#[derive(Clone, Debug, Default)]
pub struct Gate {
    inner: Rc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    inside: Cell<usize>,
    closed: Cell<bool>,
    emptied: Event,
}

impl Gate {
    /// Creates an open gate with no passes.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a pass, or `None` if the gate is closed.
    #[must_use]
    pub fn enter(&self) -> Option<GateGuard> {
        if self.inner.closed.get() {
            return None;
        }
        self.inner.inside.set(self.inner.inside.get() + 1);
        Some(GateGuard { inner: Rc::clone(&self.inner) })
    }

    /// Returns the number of outstanding passes.
    #[must_use]
    pub fn inside(&self) -> usize {
        self.inner.inside.get()
    }

    /// Returns whether the gate is closed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.inner.closed.get()
    }

    /// Closes the gate immediately, and resolves when the last pass is dropped. It may be called more than once.
    /// Dropping the future leaves the gate closed.
    pub async fn close(&self) {
        self.inner.closed.set(true);
        while self.inner.inside.get() > 0 {
            self.inner.emptied.listen().await;
        }
    }
}

/// A guard for one operation that a `Gate` has admitted. Dropping it leaves the gate.
#[derive(Debug)]
#[must_use = "dropping a pass leaves the gate"]
pub struct GateGuard {
    inner: Rc<Inner>,
}

impl Drop for GateGuard {
    fn drop(&mut self) {
        let inside = self.inner.inside.get() - 1;
        self.inner.inside.set(inside);
        if inside == 0 {
            self.inner.emptied.notify_all();
        }
    }
}
