//! Memory budgets, which track the bytes that each user holds and decide when a request must wait or receive `Busy`.
//!
//! Each core's budget is a counter that no other core accesses. Reserved bytes are owned by a
//! [`BudgetReservation`], which releases them when it is dropped, so errors, panics and closed connections cannot leak
//! them.
//!
//! Without a limit, each partition would reserve all that it could. Partitions therefore share a budget through
//! [`BudgetReservation::try_share`]: each may hold at most `SHARE` times the remaining free bytes. A single partition gets 8/9 of
//! the budget, and two get 8/17 each. Part of the budget therefore always remains for the next partition, and the
//! partitions need not be counted (Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet
//! switches", 1998).

use std::cell::Cell;
use std::rc::Rc;

use crate::limits::{UNWRITTEN_BYTES_MAX, UNWRITTEN_BYTES_MIN, UNWRITTEN_BYTES_SHARE};

/// The most that one user may hold, as a multiple of the free bytes.
const SHARE: u64 = 8;

/// Returns the default per-core budget in bytes for records that are acknowledged before they are written, on a host
/// with `memory_bytes` of memory and `shards` cores.
///
/// # Panics
/// Panics if `shards` is zero.
#[must_use]
pub fn unwritten_share(memory_bytes: u64, shards: usize) -> u64 {
    let all = (memory_bytes / UNWRITTEN_BYTES_SHARE).min(UNWRITTEN_BYTES_MAX);
    (all / shards as u64).max(UNWRITTEN_BYTES_MIN)
}

/// A limit on the number of bytes that can be reserved. Cloning is cheap, and all clones share the same budget.
#[derive(Debug, Clone)]
pub struct Budget {
    inner: Rc<Inner>,
}

#[derive(Debug)]
struct Inner {
    reserved: Cell<u64>,
    limit: u64,
}

/// A reservation of bytes from a [`Budget`]. The bytes are released when it is dropped.
#[derive(Debug)]
pub struct BudgetReservation {
    budget: Budget,
    bytes: u64,
}

impl Budget {
    /// Creates a budget of `most` bytes, all of them free.
    #[must_use]
    pub fn new(limit: u64) -> Self {
        Self { inner: Rc::new(Inner { reserved: Cell::new(0), limit }) }
    }

    /// Reserves `bytes`, or returns `None` if not enough are free. If nothing is reserved, any amount is granted. A
    /// request that exceeds the whole budget therefore waits until the budget is unused, instead of failing forever.
    #[must_use]
    pub fn try_take(&self, bytes: u64) -> Option<BudgetReservation> {
        let held = self.inner.reserved.get();
        let sum = held.checked_add(bytes)?;
        if sum > self.inner.limit && held > 0 {
            return None;
        }
        self.inner.reserved.set(sum);
        Some(BudgetReservation { budget: self.clone(), bytes })
    }

    /// Returns an empty reservation that can grow later.
    #[must_use]
    pub fn empty_reservation(&self) -> BudgetReservation {
        BudgetReservation { budget: self.clone(), bytes: 0 }
    }

    /// Returns the number of bytes currently reserved.
    #[must_use]
    pub fn held(&self) -> u64 {
        self.inner.reserved.get()
    }

    /// Returns the number of bytes currently free.
    #[must_use]
    pub fn free(&self) -> u64 {
        self.inner.limit.saturating_sub(self.held())
    }

    /// Returns the size of the budget in bytes.
    #[must_use]
    pub fn capacity_bytes(&self) -> u64 {
        self.inner.limit
    }
}

impl BudgetReservation {
    /// Returns the number of reserved bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Changes the reservation to `bytes`, even if that exceeds the budget. Use it when the actual size differs from
    /// the reserved size, for example because a fetch always returns at least one whole batch.
    ///
    /// # Panics
    /// Never panics, because a budget's count includes the bytes of all its reservations.
    pub fn resize(&mut self, bytes: u64) {
        let held = self.budget.inner.reserved.get();
        assert!(
            held >= self.bytes,
            "the budget counts {held} reserved bytes, but this reservation alone has {}",
            self.bytes
        );
        self.budget.inner.reserved.set(held - self.bytes + bytes);
        self.bytes = bytes;
    }
}

impl BudgetReservation {
    /// Grows the reservation by `bytes` if that leaves enough free for the budget's other users, and returns whether it
    /// did. A reservation may always grow to a total of `least` bytes. An empty reservation is granted any amount, so a
    /// request that exceeds a user's share is only delayed instead of failing forever.
    #[must_use]
    pub fn try_share(&mut self, bytes: u64, least: u64) -> bool {
        let shares = self.may_share(bytes, least);
        if shares {
            self.resize(self.bytes + bytes);
        }
        shares
    }

    /// Returns whether [`Self::try_share`] would grant `bytes` now.
    #[must_use]
    pub fn may_share(&self, bytes: u64, least: u64) -> bool {
        let wanted = self.bytes.saturating_add(bytes);
        self.bytes == 0
            || wanted <= least
            || wanted <= SHARE.saturating_mul(self.budget.free().saturating_sub(bytes))
    }
}

impl Drop for BudgetReservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_is_never_exceeded_by_two_and_never_leaks() {
        let budget = Budget::new(100);
        let first = budget.try_take(60).unwrap();
        assert!(budget.try_take(41).is_none());
        assert_eq!(budget.held(), 60, "a refusal holds nothing");
        let second = budget.try_take(40).unwrap();
        assert_eq!(budget.free(), 0);
        drop(first);
        assert_eq!((budget.held(), budget.free()), (40, 60));
        drop(second);
        assert_eq!(budget.held(), 0);
    }

    #[test]
    fn what_is_larger_than_all_of_it_goes_alone() {
        let budget = Budget::new(100);
        let large = budget.try_take(500).unwrap();
        assert_eq!(budget.free(), 0);
        assert!(budget.try_take(1).is_none());
        drop(large);
        assert!(budget.try_take(1).is_some());
    }

    #[test]
    fn a_hold_follows_what_it_holds() {
        let budget = Budget::new(100);
        let mut hold = budget.try_take(10).unwrap();
        hold.resize(150);
        assert_eq!((budget.held(), budget.free()), (150, 0));
        hold.resize(5);
        assert_eq!(budget.held(), 5);
    }

    #[test]
    fn sums_beyond_64_bits_are_refused() {
        let budget = Budget::new(u64::MAX);
        let _held = budget.try_take(u64::MAX).unwrap();
        assert!(budget.try_take(1).is_none());
    }

    #[test]
    fn a_share_of_the_machine_is_split_over_its_cores_and_has_bounds() {
        assert_eq!(unwritten_share(16 << 30, 2), 1 << 30);
        assert_eq!(unwritten_share(1 << 40, 4), 2 << 30, "a stop has to write it");
        assert_eq!(
            unwritten_share(64 << 20, 16),
            4 << 20,
            "a core gets at least the minimum of one partition"
        );
    }

    /// Lets the users take turns reserving one more byte until all are rejected. Returns the bytes that each holds.
    fn shared_by(users: usize, budget: &Budget) -> Vec<u64> {
        let mut holds: Vec<BudgetReservation> =
            (0..users).map(|_| budget.empty_reservation()).collect();
        while holds.iter_mut().map(|hold| hold.try_share(1, 0)).filter(|took| *took).count() > 0 {}
        holds.iter().map(BudgetReservation::bytes).collect()
    }

    #[test]
    fn users_that_want_all_of_it_get_equal_shares_and_leave_one_for_the_next() {
        assert_eq!(shared_by(1, &Budget::new(900)), [800]);
        assert_eq!(shared_by(2, &Budget::new(1700)), [800, 800]);
        let budget = Budget::new(900);
        let mut first = budget.empty_reservation();
        assert!(first.try_share(800, 0) && !first.try_share(1, 0));
        assert_eq!(shared_by(1, &budget), [88], "of the hundred that the first has left");
    }

    #[test]
    fn the_least_is_given_whatever_others_hold() {
        let budget = Budget::new(100);
        let _all = budget.try_take(100).unwrap();
        let mut late = budget.empty_reservation();
        assert!(late.try_share(6, 10) && !late.may_share(5, 10) && late.try_share(4, 10));
        assert_eq!(budget.held(), 110);
    }
}
