//! An event. A notification wakes every listener that was created before the notification.

use super::Waiters;
use std::cell::{Cell, RefCell};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// A signal without a payload. Create a [`Listener`], check the state, then await the listener. A notification between
/// the creation and the await is not lost. Clones refer to the same event.
#[derive(Clone, Debug, Default)]
pub struct Event {
    inner: Rc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// The number of notifications so far.
    count: Cell<u64>,
    waiters: RefCell<Waiters>,
}

impl Event {
    /// Creates an event with no listeners.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Wakes all listeners that currently exist.
    pub fn notify_all(&self) {
        self.inner.count.set(self.inner.count.get() + 1);
        // Waking only queues a task, so no listener can join during this loop.
        let next = || self.inner.waiters.borrow_mut().take_one();
        std::iter::from_fn(next).for_each(Waker::wake);
    }

    /// Returns a future that resolves at the first notification after this call.
    #[must_use = "a listener does nothing until it is awaited"]
    pub fn listen(&self) -> Listener {
        Listener { inner: Rc::clone(&self.inner), seen: self.inner.count.get(), key: None }
    }
}

/// A future that resolves at the first notification after its creation. It may be dropped at any time.
#[derive(Debug)]
#[must_use = "a listener does nothing until it is awaited"]
pub struct Listener {
    inner: Rc<Inner>,
    seen: u64,
    key: Option<usize>,
}

impl Future for Listener {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        if this.inner.count.get() != this.seen {
            return Poll::Ready(());
        }
        this.inner.waiters.borrow_mut().park(&mut this.key, context.waker());
        Poll::Pending
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.inner.waiters.borrow_mut().leave(self.key);
    }
}
