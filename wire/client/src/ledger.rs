//! The buffer accounting and statistics of a producer, which its task updates once per batch.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use tokio::sync::Notify;

use crate::error::ClientError;

/// Statistics of a producer since it was created. Each value is exact, but the values are not an atomic snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProducerStats {
    /// The number of acknowledged records.
    pub records_delivered: u64,
    /// The number of records that failed, for any reason.
    pub records_failed: u64,
    /// The number of acknowledged batches.
    pub batches_delivered: u64,
    /// The size of the acknowledged batches as sent, in bytes.
    pub bytes_delivered: u64,
    /// The number of batches that were resent although an earlier attempt had succeeded, because its acknowledgement
    /// was lost.
    pub duplicates: u64,
    /// The number of times that a batch was resent.
    pub retries: u64,
    /// The current size of the records that are neither acknowledged nor failed, in bytes (a gauge).
    pub buffered_bytes: u64,
}

/// The statistics of one acknowledged batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeliveredBatch {
    pub(crate) records: u64,
    /// The size of the batch as sent, in bytes.
    pub(crate) bytes: u64,
    /// The total size of the batch's keys and values, in bytes.
    pub(crate) payload: u64,
    /// Whether an earlier attempt had succeeded but its acknowledgement was lost.
    pub(crate) is_duplicate: bool,
}

/// The counters shared by a producer and its task. They include the number of bytes released from the buffer. The
/// number of bytes charged to the buffer is kept by the producer itself.
#[derive(Debug, Default)]
pub(crate) struct ProducerCounters {
    released: AtomicUsize,
    buffer_freed: Notify,
    ended: AtomicBool,
    records_delivered: AtomicU64,
    records_failed: AtomicU64,
    batches_delivered: AtomicU64,
    bytes_delivered: AtomicU64,
    duplicates: AtomicU64,
    retries: AtomicU64,
    payload_delivered: AtomicU64,
    failure: OnceLock<ClientError>,
}

impl ProducerCounters {
    /// Returns the number of bytes that are charged to the buffer and not yet released. Both counters use wrapping
    /// arithmetic, so their difference stays correct after an overflow.
    #[inline]
    pub(crate) fn buffered(&self, charged: usize) -> usize {
        if self.ended.load(Ordering::Relaxed) {
            return 0;
        }
        charged.wrapping_sub(self.released.load(Ordering::Relaxed))
    }

    /// Releases the bytes of a resolved batch. Called by the task.
    pub(crate) fn release(&self, bytes: usize) {
        self.released.fetch_add(bytes, Ordering::Relaxed);
        self.buffer_freed.notify_one();
    }

    /// Records that the task has exited and will release no more bytes.
    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Relaxed);
        self.buffer_freed.notify_one();
    }

    /// Waits until the task releases buffer space. Returns immediately if space was released since the last wait.
    /// Called by the producer.
    pub(crate) async fn released(&self) {
        self.buffer_freed.notified().await;
    }

    /// Counts an acknowledged batch. Called by the task.
    pub(crate) fn delivered(&self, batch: &DeliveredBatch) {
        add(&self.payload_delivered, batch.payload);
        add(&self.records_delivered, batch.records);
        add(&self.batches_delivered, 1);
        add(&self.bytes_delivered, batch.bytes);
        add(&self.duplicates, u64::from(batch.is_duplicate));
    }

    /// Counts failed records and keeps the first error. Called by the task.
    pub(crate) fn failed(&self, records: u64, error: &ClientError) {
        self.failure.get_or_init(|| error.clone());
        add(&self.records_failed, records);
    }

    /// Returns the error of the first record that failed.
    pub(crate) fn failure(&self) -> Option<&ClientError> {
        self.failure.get()
    }

    /// Returns the total size of the acknowledged keys and values, in bytes.
    pub(crate) fn payload_delivered(&self) -> u64 {
        self.payload_delivered.load(Ordering::Relaxed)
    }

    pub(crate) fn retried(&self) {
        add(&self.retries, 1);
    }

    pub(crate) fn stats(&self, charged: usize) -> ProducerStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ProducerStats {
            records_delivered: read(&self.records_delivered),
            records_failed: read(&self.records_failed),
            batches_delivered: read(&self.batches_delivered),
            bytes_delivered: read(&self.bytes_delivered),
            duplicates: read(&self.duplicates),
            retries: read(&self.retries),
            buffered_bytes: self.buffered(charged) as u64,
        }
    }
}

fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}
