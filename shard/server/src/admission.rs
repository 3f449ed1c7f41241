//! Memory budgets in bytes, which a core shares with its partitions.

pub use pyralog_log::budget::{Budget, BudgetReservation};

use std::rc::Rc;

use pyralog_log::partition_file::ReadAhead;

use crate::config::MemoryConfig;

/// The memory budgets of a core.
#[derive(Debug)]
pub(crate) struct Budgets {
    /// The bytes of requests in flight.
    pub(crate) in_flight: Budget,
    /// The bytes that were acknowledged with `memory` durability but are not written yet, over all partitions.
    pub(crate) unwritten: Budget,
    /// The fetched record bytes that are waiting to be sent.
    pub(crate) fetched: Budget,
    /// The part of `fetched` that is used to read ahead for sequential readers.
    pub(crate) ahead: Rc<ReadAhead>,
}

impl Budgets {
    pub(crate) fn new(memory: &MemoryConfig) -> Self {
        let fetched = Budget::new(memory.fetched_bytes_max);
        Self {
            in_flight: Budget::new(memory.in_flight_bytes_max),
            unwritten: Budget::new(memory.unwritten_bytes_max),
            ahead: Rc::new(ReadAhead::new(fetched.clone())),
            fetched,
        }
    }
}
