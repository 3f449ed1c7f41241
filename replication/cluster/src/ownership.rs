//! Assigns partitions and counters to cores with the [Ankh ring](pyralog_seq::ankh). The owner is a pure function of
//! the name and the number of cores.
//!
//! For each log, the ring defines an order of the cores. Partition *p* goes to the *p*-th core in that order, wrapping
//! around after the last core. The cores' shares of a log therefore differ by at most one partition. Directory names
//! depend only on the log and the partition, so a restart with a different number of cores changes ownership but moves
//! no data. The catalog partition (log 0) always belongs to shard 0.
//!
//! Decision 6 (`docs/internals/decisions`) describes which partitions change their owner when the number of cores
//! changes, and compares the cost with that of modulo assignment.

use std::cell::RefCell;

use pyralog_log::ids::{LogId, PartitionId};
use pyralog_seq::ankh::{AnkhRing, Member};

/// The log that holds the catalog's commands.
pub const CATALOG_LOG: LogId = LogId::ZERO;
/// The core that owns the catalog.
pub const CATALOG_SHARD: usize = pyralog_links::CONTROL_SHARD;

thread_local! {
    /// The cached ring of the last lookup. One entry is enough, because the number of shards never changes for a core,
    /// and a core usually looks up several partitions of one log in a row.
    static PREPARED: RefCell<Option<CachedRing>> = const { RefCell::new(None) };
}

/// A ring of shards, and their order for one log.
struct CachedRing {
    shards: usize,
    ring: AnkhRing,
    log: LogId,
    order: Vec<usize>,
}

/// Returns the shard in `0..shards` that owns a partition.
///
/// # Panics
/// Panics if `shards` is zero. A runtime has at least one core.
#[must_use]
pub fn owner(log: LogId, partition: PartitionId, shards: usize) -> usize {
    if log == CATALOG_LOG {
        return CATALOG_SHARD;
    }
    with_ring(shards, |prepared| {
        if prepared.log != log {
            prepared.log = log;
            prepared.order = prepared.locate(&log.get().to_le_bytes(), shards);
        }
        let place = partition.get() as usize % shards;
        prepared.order[place]
    })
}

/// Returns the shard in `0..shards` that owns a counter.
///
/// # Panics
/// Panics if `shards` is zero. A runtime has at least one core.
#[must_use]
pub fn counter_owner(name: &str, shards: usize) -> usize {
    with_ring(shards, |prepared| prepared.locate(name.as_bytes(), 1)[0])
}

/// Calls `question` with the cached ring for `shards` shards.
fn with_ring(shards: usize, question: impl FnOnce(&mut CachedRing) -> usize) -> usize {
    PREPARED.with_borrow_mut(|prepared| match prepared {
        Some(prepared) if prepared.shards == shards => question(prepared),
        other => question(other.insert(CachedRing::new(shards))),
    })
}

impl CachedRing {
    fn new(shards: usize) -> Self {
        assert!(shards > 0, "there must be at least one shard");
        let members: Vec<_> = (0..shards as u64).map(Member::new).collect();
        let ring =
            AnkhRing::new(&members).expect("the shard ids are distinct and few enough for a ring");
        // The catalog's log id is a safe placeholder, because the catalog partition is never looked up in the ring.
        Self { shards, ring, log: CATALOG_LOG, order: Vec::new() }
    }

    fn locate(&self, key: &[u8], copies: usize) -> Vec<usize> {
        let shard = |id| usize::try_from(id).expect("a shard index fits in usize");
        self.ring.locate(key, copies).into_iter().map(shard).collect()
    }
}

/// Converts a shard index to its number in the wire protocol.
///
/// # Panics
/// Panics if the index is far above [`SHARDS_MAX`](crate::limits::SHARDS_MAX).
#[must_use]
pub fn shard_number(index: usize) -> u16 {
    u16::try_from(index).expect("SHARDS_MAX is far below 65536")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_owners(shards: usize) -> Vec<usize> {
        (1..=5_000).map(|log| owner(LogId::new(log), PartitionId::ZERO, shards)).collect()
    }

    #[test]
    fn partitions_of_a_log_spread_evenly_over_the_cores() {
        for shards in 1..=9 {
            for log in [1, 2, u64::MAX] {
                let mut owned = vec![0_usize; shards];
                for partition in 0..u32::try_from(shards * 3).unwrap() {
                    owned[owner(LogId::new(log), PartitionId::new(partition), shards)] += 1;
                }
                assert_eq!(owned, vec![3; shards]);
            }
        }
    }

    #[test]
    fn the_catalog_stays_on_shard_zero() {
        assert!(
            (1..=256).all(|shards| owner(CATALOG_LOG, PartitionId::ZERO, shards) == CATALOG_SHARD)
        );
    }

    #[test]
    fn another_core_takes_its_share_of_the_first_partitions_and_moves_no_other() {
        for shards in 1..=16 {
            let few = first_owners(shards);
            let more = first_owners(shards + 1);
            let moved: Vec<_> =
                few.iter().zip(&more).filter(|(before, after)| before != after).collect();
            assert!(moved.iter().all(|(_, after)| **after == shards), "only to the new one");
            let bound = 13 * few.len() / (10 * (shards + 1));
            assert!(
                moved.len() <= bound,
                "{} of {} moved to core {shards}",
                moved.len(),
                few.len()
            );
        }
    }

    #[test]
    fn an_answer_does_not_depend_on_the_questions_before_it() {
        let ask =
            |log, partition, shards| owner(LogId::new(log), PartitionId::new(partition), shards);
        let questions =
            [(7, 1, 4), (7, 2, 4), (8, 1, 4), (7, 1, 5), (7, 1, 4), (0, 0, 4), (7, 2, 4)];
        let alone = questions.map(|(log, partition, shards)| {
            std::thread::spawn(move || ask(log, partition, shards)).join().unwrap()
        });
        assert_eq!(questions.map(|(log, partition, shards)| ask(log, partition, shards)), alone);
    }

    /// Files do not depend on which core owns them, so a release may change the assignment of partitions to cores. This
    /// test ensures that such a change is deliberate.
    #[test]
    fn owners_are_those_of_the_last_release() {
        let of_log = |log| {
            [0, 1, 2, 3].map(|partition| owner(LogId::new(log), PartitionId::new(partition), 4))
        };
        assert_eq!([1, 2, 3].map(of_log), [[2, 3, 0, 1], [0, 3, 1, 2], [3, 0, 2, 1]]);
        assert_eq!(["orders", "invoices"].map(|name| counter_owner(name, 4)), [1, 0]);
    }

    #[test]
    #[should_panic(expected = "there must be at least one shard")]
    fn a_machine_without_cores_owns_nothing() {
        assert_eq!(owner(LogId::new(1), PartitionId::ZERO, 0), 0);
    }
}
