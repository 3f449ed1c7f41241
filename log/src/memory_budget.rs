//! The memory of a memory-only server, which its partitions and key-value tables share as they grow.
//!
//! There is one rule: each holder may use 15/16 of what the others leave. A lone holder therefore gets nearly all, holders that
//! want more approach equal shares, and the next holder always finds room. A holder that must not lose data leaves the evicting
//! holders out of that calculation, so it displaces them.
//!
//! The others may leave almost nothing, so the rule has two floors. The holders that retain stay out of the last 1/16 of the budget,
//! half of which is a reserve for tombstones and internal logs. And a holder that evicts may always use half of an equal share, so it
//! keeps its data while larger ones are still shrinking.
//!
//! One partition may fill a server, so the budget cannot be divided among the cores. The totals are therefore atomic counters,
//! which a holder writes only when its size crosses a multiple of [`MEMORY_BUDGET_STEP_BYTES`]. No core waits for another.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::limits::MEMORY_BUDGET_STEP_BYTES;

/// The budget of a whole server. Clones share it, also across cores.
#[derive(Clone, Debug)]
pub struct MemoryBudget(Arc<Totals>);

#[derive(Debug, Default)]
struct Totals {
    bytes_max: u64,
    all: AtomicU64,
    /// The part of `all` that is never evicted.
    retained: AtomicU64,
    /// The number of holders that evict and are not empty.
    evicting: AtomicU64,
    /// The sum of all increases.
    growth: AtomicU64,
}

/// One holder's part of a [`MemoryBudget`], which is released when it is dropped.
#[derive(Debug)]
pub struct MemoryShare {
    budget: MemoryBudget,
    retention: MemoryRetention,
    bytes: u64,
}

/// Whether a holder gives up data when it exceeds its share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryRetention {
    /// It evicts data.
    Evicts,
    /// It keeps its data, and rejects writes.
    Retains,
}

impl MemoryBudget {
    /// Creates an unused budget.
    #[must_use]
    pub fn new(bytes_max: u64) -> Self {
        Self(Arc::new(Totals { bytes_max, ..Totals::default() }))
    }

    /// Returns an empty share.
    #[must_use]
    pub fn share(&self, retention: MemoryRetention) -> MemoryShare {
        MemoryShare { budget: self.clone(), retention, bytes: 0 }
    }

    /// Returns the size of the budget in bytes.
    #[must_use]
    pub fn bytes_max(&self) -> u64 {
        self.0.bytes_max
    }

    /// Returns the bytes that all holders use.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.0.all.load(Relaxed)
    }

    /// Returns the bytes by which holders have grown so far. A holder's limit falls only when this number rises.
    #[must_use]
    pub fn growth_bytes(&self) -> u64 {
        self.0.growth.load(Relaxed)
    }
}

impl MemoryShare {
    /// Returns the bytes that the holder may use now.
    #[must_use]
    pub fn bytes_max(&self) -> u64 {
        let Totals { bytes_max, all, retained, evicting, .. } = &*self.budget.0;
        let of_rest = |bytes_max: u64, total: &AtomicU64| {
            let left = bytes_max.saturating_sub(total.load(Relaxed) - self.bytes);
            left - left / 16
        };
        match self.retention {
            MemoryRetention::Retains => of_rest(bytes_max - bytes_max / 16, retained),
            MemoryRetention::Evicts => {
                let holders = evicting.load(Relaxed) + u64::from(self.bytes == 0);
                let equal = bytes_max.saturating_sub(retained.load(Relaxed)) / holders;
                of_rest(*bytes_max, all).max(equal / 2)
            }
        }
    }

    /// Returns the bytes that a holder which retains may still add if it uses the reserve.
    #[must_use]
    pub fn bytes_left_with_reserve(&self) -> u64 {
        let Totals { bytes_max, retained, .. } = &*self.budget.0;
        (bytes_max - bytes_max / 32).saturating_sub(retained.load(Relaxed))
    }

    /// Returns whether the holder should wait before it grows, because others have yet to evict what it has displaced.
    #[must_use]
    pub fn awaits_eviction(&self) -> bool {
        let Totals { bytes_max, all, retained, .. } = &*self.budget.0;
        let all = all.load(Relaxed);
        // A nearly empty table may be unable to shrink, so small amounts are not awaited.
        all > *bytes_max && all.saturating_sub(retained.load(Relaxed)) > bytes_max / 16
    }

    /// Records the bytes that the holder uses, even if they exceed its limit.
    pub fn resize(&mut self, bytes: u64) {
        let bytes = bytes - bytes % MEMORY_BUDGET_STEP_BYTES;
        if bytes == self.bytes {
            return;
        }
        // The counters wrap, so adding this also subtracts.
        let change = bytes.wrapping_sub(self.bytes);
        let totals = &*self.budget.0;
        totals.all.fetch_add(change, Relaxed);
        if self.retention == MemoryRetention::Retains {
            totals.retained.fetch_add(change, Relaxed);
        } else if self.bytes == 0 {
            totals.evicting.fetch_add(1, Relaxed);
        } else if bytes == 0 {
            totals.evicting.fetch_sub(1, Relaxed);
        }
        totals.growth.fetch_add(bytes.saturating_sub(self.bytes), Relaxed);
        self.bytes = bytes;
    }

    /// Changes whether the holder evicts.
    pub fn set_retention(&mut self, retention: MemoryRetention) {
        if retention != self.retention {
            let mut changed = self.budget.share(retention);
            changed.resize(self.bytes);
            *self = changed;
        }
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::MemoryRetention::{Evicts, Retains};
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Lets the holders take all that they may in turns, and returns their sizes in MiB.
    fn settle<const N: usize>(mut shares: [&mut MemoryShare; N]) -> [u64; N] {
        for _ in 0..200 {
            for share in &mut shares {
                share.resize(share.bytes_max());
            }
        }
        shares.map(|share| share.bytes.div_ceil(MIB))
    }

    #[test]
    fn holders_that_want_more_get_equal_shares() {
        let budget = MemoryBudget::new(3100 * MIB);
        let [mut first, mut second] = [Evicts; 2].map(|it| budget.share(it));
        assert_eq!(settle([&mut first]), [2907]);
        let sizes = settle([&mut first, &mut second]);
        assert!(sizes.iter().all(|size| size.abs_diff(1500) <= 1), "{sizes:?}");
        drop((first, second));
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn a_holder_that_retains_displaces_those_that_evict_and_leaves_room_for_the_next() {
        let budget = MemoryBudget::new(256 * MIB);
        let [mut log, mut table] = [Evicts, Retains].map(|it| budget.share(it));
        assert_eq!(settle([&mut log, &mut table]), [30, 225]);
        assert_eq!(budget.share(Retains).bytes_max(), 15 * MIB / 16 * 15);
        table.set_retention(Evicts);
        assert_eq!(budget.used_bytes().div_ceil(MIB), 255);
        assert_eq!(budget.share(Retains).bytes_max(), 225 * MIB);
    }

    #[test]
    fn holders_that_retain_leave_a_reserve_and_room_for_the_others() {
        let budget = MemoryBudget::new(256 * MIB);
        let mut tables = [Retains; 5].map(|it| budget.share(it));
        for table in &mut tables {
            table.resize(table.bytes_max());
        }
        assert_eq!(tables[0].bytes_left_with_reserve() / MIB, 8);
        assert_eq!(budget.share(Evicts).bytes_max() / MIB, 15);
    }

    #[test]
    fn a_small_holder_keeps_its_data_while_a_large_one_has_yet_to_shrink() {
        let budget = MemoryBudget::new(256 * MIB);
        let [mut cache, mut log] = [Evicts; 2].map(|it| budget.share(it));
        cache.resize(256 * MIB);
        assert_eq!(log.bytes_max(), 64 * MIB);
        log.resize(MIB);
        assert_eq!(log.bytes_max(), 64 * MIB);
        drop(log);
        assert_eq!(budget.share(Evicts).bytes_max(), 64 * MIB);
    }
}
