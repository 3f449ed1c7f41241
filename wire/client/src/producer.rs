//! The producer, which fills batches. Its background task (`driver`) sends them and tracks their outcomes.
//!
//! Sending a record costs the choice of its partition, one copy of its bytes into the columns of the open batch, and
//! one relaxed atomic load for the buffer limit. A record needs no allocation and no message. Each call also reads the
//! clock and takes the open batch out of its slot, which costs more than a small record. [`Producer::send_many`]
//! does that once per batch. A batch costs two messages to the task, and a yield so that the task can run on a
//! single-threaded runtime.

mod filler;

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam_queue::ArrayQueue;
use pyralog_formats::batch::BuilderConfig;
use pyralog_formats::ids::{LogId, Offset, PartitionId};
use pyralog_wire::limits::PARTITIONS_MAX;
use pyralog_wire::message::Fence;
use tokio::sync::{mpsc, oneshot};

use crate::client::{Client, Clock};
use crate::config::ProducerConfig;
use crate::delivery::Delivery;
use crate::dispatch::{Dispatcher, Ordinal};
use crate::driver::{self, Handoff};
use crate::error::ClientError;
use crate::host::Host;
use crate::ledger::{ProducerCounters, ProducerStats};
use crate::limits::SPARE_BUILDERS_MAX;
use crate::partitioner::{KeyPartitioner, Partitioner};
use crate::record::Record;
use crate::requests::RoutedLog;
use crate::session_token::SessionToken;
use crate::slot::{OpenBatchBuilder, Slot};
use filler::BatchFiller;

/// The maximum number of messages that adding one record can send to the task. One hands over the batch of the previous
/// record, if the task has requested it. Two hand over full batches: one from the record's partition, and one from the
/// partition that the record then moves to. One announces the next open batch, and the last hands that batch over.
const HANDOFFS_PER_RECORD: usize = 5;

/// The state that a producer shares with its task.
pub(crate) struct ProducerShared {
    /// The open batches, by partition.
    slots: Vec<OnceLock<Box<Slot>>>,
    /// The number of partitions that the task knows. It increases when partitions are added to the log.
    partitions: AtomicU32,
    key_partitioner: KeyPartitioner,
    /// Empty batch builders kept for reuse.
    pub(crate) spares: ArrayQueue<Box<OpenBatchBuilder>>,
    /// The buffer accounting and statistics.
    pub(crate) ledger: ProducerCounters,
    pub(crate) host: Arc<dyn Host>,
    /// The time at which the dispatcher's clock was zero, measured by the host's clock.
    pub(crate) began: Duration,
    pub(crate) config: ProducerConfig,
    /// The fence that every append carries, if the producer is fenced.
    pub(crate) fence: Option<Fence>,
    builder: BuilderConfig,
}

impl ProducerShared {
    /// Returns the slot that holds the open batch of a partition.
    pub(crate) fn slot(&self, partition: u32) -> &Slot {
        self.slots[partition as usize].get_or_init(|| Box::new(Slot::new()))
    }

    /// Publishes the number of partitions that the task knows, so that the producer can send records to them.
    pub(crate) fn grow(&self, partitions: usize) {
        let partitions = u32::try_from(partitions.min(self.slots.len())).unwrap_or(u32::MAX);
        self.partitions.fetch_max(partitions, Ordering::Relaxed);
    }

    /// Returns the time since the producer was created, which is the dispatcher's clock.
    pub(crate) fn now(&self) -> Duration {
        self.host.now().saturating_sub(self.began)
    }
}

/// Sends records to one log, exactly once and in order within each partition.
///
/// Every record gets exactly one outcome. A [`Delivery`] reports the outcome of one record, and [`Producer::flush`]
/// reports on all records. Batches are sent automatically, and `flush` waits for them. If a producer is dropped without
/// a flush, it keeps delivering in the background while its runtime is running. It also logs a warning, because the
/// application can no longer find out which records failed.
///
/// A producer has a single owner. To send from several tasks, create several producers, which share the client's
/// connections.
pub struct Producer {
    log: RoutedLog,
    partitions: u32,
    shared: Arc<ProducerShared>,
    handoff: mpsc::Sender<Handoff>,
    clock: Clock,
    /// The next ordinal of each partition.
    ordinals: Vec<Ordinal>,
    /// The current partition for records that can go to any partition. The producer switches to another partition once
    /// this partition's batch is sealed.
    sticky: u32,
    /// Whether a record that can go to any partition has opened a batch in the `sticky` partition.
    has_sticky_batch: bool,
    /// Whether a record has sealed a batch and the producer has not yet yielded to the background task.
    must_yield: bool,
    /// The total number of bytes charged to the buffer since the producer was created.
    charged: usize,
    /// The results of cancelled flushes. The next flush reports their failures.
    flushes: Vec<oneshot::Receiver<Result<(), ClientError>>>,
    /// The session token of the producer's client.
    token: SessionToken,
}

// Applications may catch panics from code that uses a producer. After a panic, each record is either resolved or
// pending, and the next flush reports its outcome.
impl UnwindSafe for Producer {}
impl RefUnwindSafe for Producer {}

impl Producer {
    /// Creates a producer and starts its task.
    pub(crate) fn start(
        client: Client,
        log: RoutedLog,
        key_partitioner: KeyPartitioner,
        config: ProducerConfig,
        fence: Option<Fence>,
    ) -> Result<Self, ClientError> {
        let partitions = log.partitions();
        if let Partitioner::Fixed(partition) = config.partitioner {
            log.check(partition)?;
        }
        if partitions == 0 {
            return Err(ClientError::Unexpected { expected: "a log with partitions" });
        }
        let mut rng = client.rng();
        let policy = config.policy(client.config());
        let dispatcher = Dispatcher::new(policy, &log.route.shards, rng.fork());
        let shared = Arc::new(ProducerShared {
            slots: (0..PARTITIONS_MAX.max(partitions)).map(|_| OnceLock::new()).collect(),
            partitions: AtomicU32::new(partitions),
            key_partitioner,
            spares: ArrayQueue::new(SPARE_BUILDERS_MAX),
            ledger: ProducerCounters::default(),
            host: Arc::clone(client.host()),
            began: client.host().now(),
            builder: BuilderConfig { flags: client.terms().batch_flags, ..config.builder() },
            config,
            fence,
        });
        let (clock, token) = (client.clock(), client.token(&log));
        let handoff = driver::start(client, log.clone(), Arc::clone(&shared), dispatcher);
        Ok(Self {
            ordinals: vec![Ordinal::default(); log.route.shards.len()],
            sticky: rng.u32(..partitions),
            has_sticky_batch: false,
            must_yield: false,
            charged: 0,
            flushes: Vec::new(),
            token,
            partitions,
            log,
            shared,
            handoff,
            clock,
        })
    }

    /// Accepts a record and returns a future for its delivery. Waits only while the buffer is full.
    /// This method is cancel safe: if its future is dropped before it completes, the record is not sent.
    ///
    /// # Errors
    /// Returns [`ClientError::Record`] if the record does not fit in a batch, [`ClientError::Partition`] if its
    /// partition does not exist, or [`ClientError::Closed`] if the producer's task has stopped. In these cases the
    /// record is not sent.
    pub async fn send(&mut self, record: Record<'_>) -> Result<Delivery, ClientError> {
        self.ready().await?;
        BatchFiller::new(self).push_tracked(&record)
    }

    /// Adds a record to a batch without tracking it individually. [`Producer::flush`] and [`Producer::stats`]
    /// account for its outcome. Waits only while the buffer is full.
    ///
    /// # Errors
    /// Fails like [`Producer::send`].
    pub async fn send_detached(&mut self, record: Record<'_>) -> Result<(), ClientError> {
        self.ready().await?;
        BatchFiller::new(self).push(&record)
    }

    /// Waits until there is room for a record. If the previous record sealed a batch, first yields to the task. The
    /// yield must come before the next record is accepted. If it came afterwards, a `send` that is cancelled at the
    /// yield would still deliver its record.
    async fn ready(&mut self) -> Result<(), ClientError> {
        if std::mem::take(&mut self.must_yield) {
            tokio::task::yield_now().await;
        }
        self.wait_for_room().await
    }

    /// Adds a record like [`Producer::send_detached`], but never waits. If you call this method in a loop on a
    /// single-threaded runtime, yield periodically. Otherwise the background task cannot run, and nothing is sent.
    ///
    /// # Errors
    /// Returns the errors of [`Producer::send`], or [`ClientError::BufferFull`] if the buffer is full.
    pub fn try_send_detached(&mut self, record: Record<'_>) -> Result<(), ClientError> {
        self.check_room()?;
        BatchFiller::new(self).push(&record)
    }

    /// Adds a record like [`Producer::send`], but never waits.
    ///
    /// # Errors
    /// Returns the errors of [`Producer::send`], or [`ClientError::BufferFull`] if the buffer is full.
    pub fn try_send(&mut self, record: Record<'_>) -> Result<Delivery, ClientError> {
        self.check_room()?;
        BatchFiller::new(self).push_tracked(&record)
    }

    /// Calls [`Producer::send_detached`] for each record, in order.
    ///
    /// # Errors
    /// Fails at the first record that is not accepted. The records before it remain accepted.
    pub async fn send_all<'r>(
        &mut self,
        records: impl IntoIterator<Item = Record<'r>>,
    ) -> Result<(), ClientError> {
        for record in records {
            self.send_detached(record).await?;
        }
        Ok(())
    }

    /// Sends records like [`Producer::send_all`], and is the fastest way to send small ones. Records that are added to
    /// their batches without a wait in between get the same default create time.
    ///
    /// # Errors
    /// Fails like [`Producer::send_all`].
    pub async fn send_many(&mut self, mut records: &[Record<'_>]) -> Result<(), ClientError> {
        while !records.is_empty() {
            self.ready().await?;
            records = &records[BatchFiller::new(self).push_many(records)?..];
        }
        Ok(())
    }

    /// Sends all open batches immediately, and waits until every record so far is acknowledged or has failed. This
    /// method is cancel safe: if the future is dropped, the next flush reports the failures.
    ///
    /// # Errors
    /// Returns [`ClientError::Undelivered`] if records have failed since the last completed flush, or
    /// [`ClientError::Closed`] if the producer's task has stopped.
    pub async fn flush(&mut self) -> Result<(), ClientError> {
        let (reply, done) = oneshot::channel();
        let handed = self.handoff.send(Handoff::Flush(reply)).await;
        handed.map_err(|_| ClientError::Closed)?;
        self.flushes.push(done);
        let outcome = match self.flushes.last_mut() {
            Some(last) => last.await.map_err(|_| ClientError::Closed)?,
            None => Ok(()),
        };
        // The task responds to flushes in order, so the results of earlier, cancelled flushes are already available.
        let given_up = self.flushes.drain(..).filter_map(|mut flush| flush.try_recv().ok());
        given_up.fold(outcome, Result::and)
    }

    /// Calls [`Producer::flush`] and then closes the producer.
    ///
    /// # Errors
    /// Fails like [`Producer::flush`].
    pub async fn close(mut self) -> Result<(), ClientError> {
        self.flush().await
    }

    /// Returns the id of the log.
    #[must_use]
    pub const fn log(&self) -> LogId {
        self.log.route.id
    }

    /// Returns the number of partitions of the log. If partitions are added, the producer starts using them within
    /// seconds.
    #[must_use]
    pub const fn partitions(&self) -> u32 {
        self.partitions
    }

    /// Returns a token for [`crate::ReadLevel::Session`]. The token covers this producer's writes, and everything that
    /// the session token of its client covers. Only acknowledged records are included, so call [`Producer::flush`]
    /// first.
    #[must_use]
    pub fn token(&self) -> SessionToken {
        let mut token = self.token.clone();
        for (partition, slot) in (0..self.partitions).zip(&self.shared.slots) {
            if let Some(end) = slot.get().map(|slot| slot.end()).filter(|end| *end > Offset::ZERO) {
                token.note(PartitionId::new(partition), end);
            }
        }
        token
    }

    /// Returns the producer's statistics since it was created.
    #[must_use]
    pub fn stats(&self) -> ProducerStats {
        self.shared.ledger.stats(self.charged)
    }

    /// Returns the error of the first record that failed, as soon as the failure is known.
    #[must_use]
    pub fn first_failure(&self) -> Option<&ClientError> {
        self.shared.ledger.failure()
    }

    /// Returns the total size of the keys and values of all acknowledged records, in bytes.
    #[must_use]
    pub fn payload_delivered(&self) -> u64 {
        self.shared.ledger.payload_delivered()
    }

    fn check_room(&self) -> Result<(), ClientError> {
        if self.handoff.is_closed() {
            return Err(ClientError::Closed);
        }
        let has_room = self.has_buffer_room() && self.has_queue_room();
        if has_room { Ok(()) } else { Err(ClientError::BufferFull) }
    }

    #[inline]
    fn has_buffer_room(&self) -> bool {
        self.shared.ledger.buffered(self.charged) < self.shared.config.buffer_bytes
    }

    fn has_queue_room(&self) -> bool {
        self.handoff.capacity() >= HANDOFFS_PER_RECORD
    }

    /// Waits until the buffer and the queue to the task have room for a record.
    pub(crate) async fn wait_for_room(&mut self) -> Result<(), ClientError> {
        loop {
            if self.handoff.is_closed() {
                return Err(ClientError::Closed);
            }
            if !self.has_buffer_room() {
                self.shared.ledger.released().await;
            } else if !self.has_queue_room() {
                let room = self.handoff.reserve_many(HANDOFFS_PER_RECORD).await;
                drop(room.map_err(|_| ClientError::Closed)?);
            } else {
                return Ok(());
            }
        }
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        let bytes = self.shared.ledger.buffered(self.charged);
        if bytes > 0 {
            tracing::warn!(
                log = self.log.name(),
                bytes,
                "producer dropped with undelivered records: delivery continues in the background; \
                 flush before dropping to learn the outcome"
            );
        }
    }
}

impl std::fmt::Debug for Producer {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut debug = formatter.debug_struct("Producer");
        debug.field("log", &self.log.name()).field("stats", &self.stats()).finish_non_exhaustive()
    }
}
