//! Channels and signals between the tasks of one core. They use no atomics and do not depend on an executor.
//!
//! They only depend on [`std::task::Waker`], so both runtime backends share them.

mod event;
mod fair_lock;
mod gate;
mod once;
mod queue;

pub use event::{Event, Listener};
pub use fair_lock::{FairLock, FairLockGuard};
pub use gate::{Gate, GateGuard};
pub use once::{Dropped, OnceReceiver, OnceSender, oneshot};
pub use queue::{Closed, Receiver, Sender, TrySendError, bounded};

use std::collections::VecDeque;
use std::task::Waker;

use slab::Slab;

/// The wakers of waiting futures. Each waker is stored under a key, which the future releases when it is dropped.
#[derive(Debug, Default)]
struct Waiters {
    slots: Slab<Slot>,
    /// The key and turn number of each waiting future, in the order in which the futures started waiting. Stale entries
    /// are removed when they reach the front, or when they outnumber the waker slots.
    order: VecDeque<(usize, u64)>,
    turns: u64,
}

#[derive(Debug)]
enum Slot {
    /// The waker has been removed in order to wake it.
    Woken,
    Waiting {
        waker: Waker,
        turn: u64,
    },
}

impl Waiters {
    /// Stores `waker` under `key`. If `key` is `None`, allocates a key first. A future that is already waiting keeps
    /// its position in the queue.
    fn park(&mut self, key: &mut Option<usize>, waker: &Waker) {
        let index = *key.get_or_insert_with(|| self.slots.insert(Slot::Woken));
        if let Slot::Waiting { waker: old, .. } = &mut self.slots[index] {
            old.clone_from(waker);
            return;
        }
        self.turns += 1;
        self.slots[index] = Slot::Waiting { waker: waker.clone(), turn: self.turns };
        self.order.push_back((index, self.turns));
    }

    /// Releases `key`, and returns whether its future had been woken.
    fn leave(&mut self, key: Option<usize>) -> bool {
        let Some(index) = key else { return false };
        let slot = self.slots.remove(index);
        if self.order.len() > 2 * self.slots.len() {
            let slots = &self.slots;
            self.order
                .retain(|(index, turn)| slots.get(*index).is_some_and(|it| it.has_turn(*turn)));
        }
        matches!(slot, Slot::Woken)
    }

    /// Removes and returns the waker that has waited longest.
    fn take_one(&mut self) -> Option<Waker> {
        while let Some((index, turn)) = self.order.pop_front() {
            if self.slots.get(index).is_some_and(|it| it.has_turn(turn))
                && let Slot::Waiting { waker, .. } =
                    std::mem::replace(&mut self.slots[index], Slot::Woken)
            {
                return Some(waker);
            }
        }
        None
    }

    /// Removes and returns all wakers, oldest first.
    fn take_all(&mut self) -> Vec<Waker> {
        std::iter::from_fn(|| self.take_one()).collect()
    }
}

impl Slot {
    fn has_turn(&self, expected: u64) -> bool {
        matches!(self, Self::Waiting { turn, .. } if *turn == expected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_that_come_and_go_unwoken_leave_no_trace() {
        let mut waiters = Waiters::default();
        for _ in 0..1000 {
            let mut key = None;
            waiters.park(&mut key, Waker::noop());
            waiters.park(&mut key, Waker::noop());
            assert!(!waiters.leave(key));
        }
        assert!(waiters.slots.is_empty());
        assert!(waiters.order.len() <= 3, "{} turns kept", waiters.order.len());
        assert!(waiters.take_one().is_none());
    }

    #[test]
    fn woken_waiter_says_so_when_it_leaves() {
        let mut waiters = Waiters::default();
        let (mut first, mut second) = (None, None);
        waiters.park(&mut first, Waker::noop());
        waiters.park(&mut second, Waker::noop());
        assert!(waiters.take_one().is_some());
        assert!(waiters.leave(first));
        assert!(!waiters.leave(second));
        assert!(waiters.take_one().is_none());
    }
}
