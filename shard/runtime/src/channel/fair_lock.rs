//! A fair async lock for the tasks of one core.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use super::Event;

/// A fair async lock, which grants one turn at a time to the tasks of a core.
#[derive(Debug, Default)]
pub struct FairLock {
    shared: Rc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    busy: Cell<bool>,
    /// The tickets of the waiting tasks. The lowest ticket gets the next turn.
    waiting: RefCell<BTreeSet<u64>>,
    idle: Event,
}

/// The guard of a `FairLock` lock. Dropping it releases the turn.
#[derive(Debug)]
#[must_use = "dropping the guard releases the turn"]
pub struct FairLockGuard(Rc<Shared>);

impl Drop for FairLockGuard {
    fn drop(&mut self) {
        self.0.busy.set(false);
        self.0.idle.notify_all();
    }
}

/// A position in the wait queue, which is released when dropped.
struct Ticket<'a>(&'a Shared, u64);

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.0.waiting.borrow_mut().remove(&self.1);
        if !self.0.busy.get() {
            self.0.idle.notify_all();
        }
    }
}

impl FairLock {
    /// Waits for a turn. Turns are granted in the order in which tasks started waiting. The future may be dropped.
    pub async fn take(&self) -> FairLockGuard {
        if let Some(turn) = self.try_take() {
            return turn;
        }
        let shared = &*self.shared;
        let ticket = Ticket(shared, shared.waiting.borrow().last().map_or(0, |last| last + 1));
        shared.waiting.borrow_mut().insert(ticket.1);
        while shared.busy.get() || shared.waiting.borrow().first() != Some(&ticket.1) {
            shared.idle.listen().await;
        }
        self.begin()
    }

    /// Returns a turn if no other task holds one or is waiting for one.
    #[must_use]
    pub fn try_take(&self) -> Option<FairLockGuard> {
        (!self.shared.busy.get() && self.shared.waiting.borrow().is_empty()).then(|| self.begin())
    }

    fn begin(&self) -> FairLockGuard {
        self.shared.busy.set(true);
        FairLockGuard(Rc::clone(&self.shared))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn turns_are_taken_in_order_and_a_task_that_gives_up_blocks_none() {
        let (turns, mut context) = (FairLock::default(), Context::from_waker(Waker::noop()));
        let held = turns.try_take();
        let (mut first, mut second) = (Box::pin(turns.take()), pin!(turns.take()));
        assert!(first.as_mut().poll(&mut context).is_pending());
        assert!(second.as_mut().poll(&mut context).is_pending());
        drop(held);
        assert!(turns.try_take().is_none());
        assert!(second.as_mut().poll(&mut context).is_pending());
        drop(first);
        assert!(second.as_mut().poll(&mut context).is_ready());
    }
}
