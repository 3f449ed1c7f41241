//! A core's doorbell: the only way for other threads to wake the core.
//!
//! The waker of an ordinary task never leaves its core, for two reasons: glommio counts a task's cross-thread wakers in
//! only 16 bits, and dropping the last waker on another thread races with the task's own handle. Instead, every message
//! from another thread rings the bell. The bell's task lives as long as the core, and notifies the local waiters. All
//! rings between two runs of that task cause a single wake-up.
//!
//! The pulse thread (see `limits::PULSE_PERIOD`) works around a glommio defect in which the bell's task is runnable but
//! does not run. In that state, the task's normal waker has already been consumed. The pulse thread therefore has a
//! separate waker, which is never consumed.

use crossbeam_queue::ArrayQueue;
use futures_util::task::AtomicWaker;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};

/// The wake-up signal of a core. The core polls it, and other threads ring it.
#[derive(Debug)]
pub(crate) struct Doorbell {
    /// Whether the bell has been rung since the last poll.
    rung: AtomicBool,
    /// The waker of the bell's task. It is empty between a ring and the task's next run.
    waker: AtomicWaker,
    /// The waker that the pulse thread uses for the bell's task. The queue holds at most one waker. The pulse thread
    /// takes the waker out, uses it, and puts it back.
    pulse: ArrayQueue<Waker>,
    /// Whether `pulse` has been filled, so that `retire` has a waker to remove.
    armed: AtomicBool,
    activity: ActivityFlag,
}

/// Whether a task of the core has run since the pulse thread last checked. The flag has its own cache lines, because
/// the core reads the flag on every task run, while other threads write the neighboring fields.
#[derive(Debug, Default)]
#[repr(align(128))]
struct ActivityFlag(AtomicBool);

impl Doorbell {
    pub(crate) fn new() -> Self {
        Self {
            rung: AtomicBool::new(false),
            waker: AtomicWaker::new(),
            pulse: ArrayQueue::new(1),
            armed: AtomicBool::new(false),
            activity: ActivityFlag::default(),
        }
    }

    /// Wakes the core, which then sees everything that was queued for it before this call. Callable from any thread.
    pub(crate) fn ring(&self) {
        // If the flag is already set, the earlier ring's wake-up is enough. The core clears the flag before it checks
        // its queues, so it sees everything that was queued before this swap.
        if !self.rung.swap(true, Ordering::SeqCst) {
            self.waker.wake();
        }
    }

    /// Registers the waker of the bell's task, and returns whether the bell was rung. Call only on the core.
    pub(crate) fn poll(&self, context: &Context<'_>) -> bool {
        self.waker.register(context.waker());
        if !self.armed.load(Ordering::Relaxed) {
            let spare = self.pulse.push(context.waker().clone());
            assert!(spare.is_ok(), "the pulse thread's waker must be set only once");
            self.armed.store(true, Ordering::SeqCst);
        }
        self.rung.swap(false, Ordering::SeqCst)
    }

    /// Returns whether the bell's task has run at least once. Only then can a ring or a pulse wake the core. Callable
    /// from any thread.
    pub(crate) fn is_armed(&self) -> bool {
        self.armed.load(Ordering::SeqCst)
    }

    /// Records that a task other than the bell's own is running. Call only on the core.
    pub(crate) fn record_activity(&self) {
        // Skip the write if the flag is already set. Without writes, the cache line stays in the core's cache until the
        // pulse thread checks the flag again.
        if !self.activity.0.load(Ordering::Relaxed) {
            self.activity.0.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether a task of the core has run since the last call. Call only on the pulse thread.
    pub(crate) fn take_activity(&self) -> bool {
        self.activity.0.swap(false, Ordering::Relaxed)
    }

    /// Wakes the core even if it has no work. Call only on the pulse thread.
    pub(crate) fn pulse(&self) {
        if let Some(waker) = self.pulse.pop() {
            waker.wake_by_ref();
            let spare = self.pulse.push(waker);
            assert!(spare.is_ok(), "only the pulse thread puts the waker back");
        }
    }

    /// Drops the wakers, so that the core's last task can be freed on the core.
    pub(crate) fn retire(&self) {
        drop(self.waker.take());
        if self.armed.load(Ordering::SeqCst) {
            while self.pulse.pop().is_none() {
                // The pulse thread has taken the waker out, and puts it back within a few instructions.
                std::thread::yield_now();
            }
        }
    }
}
