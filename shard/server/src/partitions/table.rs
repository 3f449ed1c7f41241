//! The table of a core's partitions. The work on one log does not depend on the number of other logs.

use std::rc::Rc;

use hashbrown::HashMap;
use pyralog_log::ids::{LogId, PartitionId};

use super::OwnedPartition;

/// The partitions of each log, indexed by their numbers. Invariant: `len` counts them all.
#[derive(Debug, Default)]
pub(super) struct PartitionTable {
    logs: HashMap<LogId, Vec<Option<Rc<OwnedPartition>>>>,
    len: usize,
}

impl PartitionTable {
    pub(super) fn get(&self, log: LogId, partition: PartitionId) -> Option<&Rc<OwnedPartition>> {
        self.logs.get(&log)?.get(partition.get() as usize)?.as_ref()
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Returns all partitions, ordered by log and number.
    pub(super) fn all(&self) -> Vec<Rc<OwnedPartition>> {
        let mut logs: Vec<_> = self.logs.iter().collect();
        logs.sort_unstable_by_key(|(log, _)| **log);
        logs.into_iter().flat_map(|(_, slots)| slots).flatten().cloned().collect()
    }

    /// Returns the partitions of a log, ordered by number.
    pub(super) fn of_log(&self, log: LogId) -> Vec<Rc<OwnedPartition>> {
        self.logs.get(&log).into_iter().flatten().flatten().cloned().collect()
    }

    pub(super) fn insert(&mut self, owned: OwnedPartition) {
        let (log, partition) = (owned.log, owned.partition);
        let (slots, at) = (self.logs.entry(log).or_default(), partition.get() as usize);
        slots.resize(slots.len().max(at + 1), None);
        let before = slots[at].replace(Rc::new(owned));
        assert!(before.is_none(), "partition {log}/{partition} is opened only once");
        self.len += 1;
    }

    pub(super) fn remove(&mut self, log: LogId, partition: PartitionId) {
        let slot =
            self.logs.get_mut(&log).and_then(|slots| slots.get_mut(partition.get() as usize));
        self.len -= usize::from(slot.and_then(Option::take).is_some());
    }

    /// Removes the partitions of a log, and returns them ordered by number.
    pub(super) fn remove_log(&mut self, log: LogId) -> Vec<Rc<OwnedPartition>> {
        let removed: Vec<_> = self.logs.remove(&log).into_iter().flatten().flatten().collect();
        self.len -= removed.len();
        removed
    }
}
