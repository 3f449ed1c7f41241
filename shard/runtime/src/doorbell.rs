//! A core's doorbell: the only way for other threads to wake the core.
//!
//! The waker of a task never leaves its core. Instead, every message from another thread rings the bell, and the core
//! notifies its local waiters. All rings between two checks of the bell cause a single wake-up.

use futures_util::task::AtomicWaker;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

/// The wake-up signal of a core. Other threads ring it, and only the core calls the other methods.
#[derive(Debug, Default)]
pub(crate) struct Doorbell {
    /// Whether the bell has been rung since the last `take`.
    rung: AtomicBool,
    waker: AtomicWaker,
}

impl Doorbell {
    /// Wakes the core, which then sees everything that was queued for it before this call. Callable from any thread.
    pub(crate) fn ring(&self) {
        // If the flag is already set, the earlier ring's wake-up is enough. The core clears the flag before it checks
        // its queues, so it sees everything that was queued before this swap.
        if !self.rung.swap(true, Ordering::SeqCst) {
            self.waker.wake();
        }
    }

    /// Makes the next ring use `waker`. An earlier ring does not, so check the bell after this call.
    pub(crate) fn register(&self, waker: &Waker) {
        self.waker.register(waker);
    }

    pub(crate) fn unregister(&self) {
        drop(self.waker.take());
    }

    pub(crate) fn is_rung(&self) -> bool {
        self.rung.load(Ordering::SeqCst)
    }

    /// Returns whether the bell was rung, and resets it.
    pub(crate) fn take(&self) -> bool {
        self.is_rung() && self.rung.swap(false, Ordering::SeqCst)
    }
}
