//! The slot for a partition's open batch. The producer fills the batch, and the producer's task takes it once the
//! linger time has passed.
//!
//! The slot holds at most one batch. The producer takes the batch out to add a record, and then puts it back. The task
//! takes the batch permanently. The batch is never shared, and neither side waits. If the task finds the slot empty
//! because a record is being added, it leaves a request, and the producer hands over the batch after adding the record.
//! This costs two uncontended atomic swaps. Rejected alternatives: a channel of records (a handoff and a copy per
//! record), and a lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_utils::atomic::AtomicCell;
use pyralog_formats::batch::RowsBuilder;
use pyralog_formats::ids::Offset;

use crate::delivery::Promise;
use crate::dispatch::Ordinal;

/// An open batch, which still accepts records.
pub(crate) struct OpenBatchBuilder {
    pub(crate) builder: RowsBuilder,
    pub(crate) ordinal: Ordinal,
    /// The time at which the first record was added, measured from the creation of the producer.
    pub(crate) opened: Duration,
    /// The number of bytes that the batch has charged to the producer's buffer.
    pub(crate) charged: usize,
    /// The total size of the batch's keys and values, in bytes.
    pub(crate) payload: u64,
    /// The promise for the batch's outcome, if any of its records has a `Delivery`.
    pub(crate) promise: Option<Promise>,
}

/// The slot that holds the open batch of one partition.
pub(crate) struct Slot {
    place: AtomicCell<Option<Box<OpenBatchBuilder>>>,
    /// The ordinal of the batch that the task has requested, plus one.
    requested: AtomicU64,
    /// The offset after the partition's last acknowledged record.
    end: AtomicU64,
}

impl Slot {
    pub(crate) fn new() -> Self {
        Self { place: AtomicCell::new(None), requested: AtomicU64::new(0), end: AtomicU64::new(0) }
    }

    /// Records that the records up to `end` were acknowledged. Called by the task.
    pub(crate) fn acknowledged(&self, end: Offset) {
        self.end.fetch_max(end.get(), Ordering::Relaxed);
    }

    /// Returns the offset after the last acknowledged record.
    pub(crate) fn end(&self) -> Offset {
        Offset::new(self.end.load(Ordering::Relaxed))
    }

    /// Takes the batch out of the slot, if there is one. Called by the producer.
    pub(crate) fn take(&self) -> Option<Box<OpenBatchBuilder>> {
        self.place.take()
    }

    /// Puts the batch back into the slot, or returns it if the task has requested it. Called by the producer.
    pub(crate) fn put(&self, open: Box<OpenBatchBuilder>) -> Option<Box<OpenBatchBuilder>> {
        let ordinal = open.ordinal;
        assert!(self.place.swap(Some(open)).is_none(), "a partition has at most one open batch");
        // Every swap acquires and releases. If the task's swap came first, its request is therefore visible here.
        // Otherwise that swap takes the batch.
        let wanted = self.requested.load(Ordering::Relaxed) == ordinal.next().0;
        if wanted { self.place.take() } else { None }
    }

    /// Takes the batch permanently. Called by the task. If the producer is using the batch, returns `None`, and the
    /// producer hands the batch over later. If the slot holds a newer batch than the requested one, that batch is taken
    /// and is sent slightly early.
    pub(crate) fn collect(&self, ordinal: Ordinal) -> Option<Box<OpenBatchBuilder>> {
        self.requested.store(ordinal.next().0, Ordering::Relaxed);
        self.place.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pyralog_formats::batch::BuilderConfig;

    fn open(ordinal: u64) -> Box<OpenBatchBuilder> {
        Box::new(OpenBatchBuilder {
            builder: RowsBuilder::new(BuilderConfig::default()),
            ordinal: Ordinal(ordinal),
            opened: Duration::ZERO,
            charged: 0,
            payload: 0,
            promise: None,
        })
    }

    #[test]
    fn the_task_takes_a_batch_that_lies_there() {
        let slot = Slot::new();
        assert!(slot.put(open(0)).is_none());
        assert_eq!(slot.collect(Ordinal(0)).unwrap().ordinal, Ordinal(0));
        assert!(slot.take().is_none());
    }

    #[test]
    fn a_batch_in_use_is_handed_over_when_it_comes_back() {
        let slot = Slot::new();
        assert!(slot.put(open(0)).is_none());
        let used = slot.take().unwrap();
        assert!(slot.collect(Ordinal(0)).is_none());
        assert_eq!(slot.put(used).unwrap().ordinal, Ordinal(0));
        // The task's request applied only to batch 0, so batch 1 stays in the slot.
        assert!(slot.put(open(1)).is_none());
    }

    #[test]
    fn every_batch_is_taken_exactly_once_between_two_threads() {
        const BATCHES: u64 = 20_000;
        let slot = &Slot::new();
        let (handed, collected) = std::thread::scope(|scope| {
            let producer = scope.spawn(move || {
                let mut handed = Vec::new();
                let mut ordinal = 0;
                while ordinal < BATCHES {
                    let batch = slot.take().unwrap_or_else(|| {
                        ordinal += 1;
                        open(ordinal - 1)
                    });
                    handed.extend(slot.put(batch).map(|open| open.ordinal.0));
                }
                handed.extend(slot.take().map(|open| open.ordinal.0));
                handed
            });
            let mut collected = Vec::new();
            while !producer.is_finished() {
                let next = collected.last().map_or(0, |last: &u64| last + 1);
                collected.extend(slot.collect(Ordinal(next)).map(|open| open.ordinal.0));
            }
            (producer.join().unwrap(), collected)
        });
        let mut all: Vec<u64> = handed.into_iter().chain(collected).collect();
        all.sort_unstable();
        assert_eq!(all, (0..BATCHES).collect::<Vec<_>>());
    }
}
