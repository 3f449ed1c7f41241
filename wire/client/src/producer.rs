//! The producer: fills batches. What becomes of them is its task's business (`driver`).
//!
//! Cost of a record: its partition, one copy of its bytes into the columns of the open batch, some
//! 30 ns to take the batch and put it back, one relaxed load for the budget. No allocation, no
//! message. Cost of a batch: two messages to the task, and a yield so that the task gets to run on
//! a runtime of one thread.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam_queue::ArrayQueue;
use pyralog_formats::batch::{PushError, Record as Row, RowsBuilder};
use pyralog_formats::ids::{LogId, Offset, PartitionId};
use pyralog_wire::limits::PARTITIONS_MAX;
use tokio::sync::{mpsc, oneshot};

use crate::ask::RoutedLog;
use crate::client::{Client, Clock};
use crate::config::ProducerConfig;
use crate::delivery::{Delivery, Promise};
use crate::dispatch::{Dispatcher, Ordinal};
use crate::driver::{self, Handoff};
use crate::error::ClientError;
use crate::host::Host;
use crate::ledger::{Ledger, ProducerStats};
use crate::limits::SPARE_BUILDERS_MAX;
use crate::partitioner::{Partitioner, partition_of_key};
use crate::record::Record;
use crate::session_token::SessionToken;
use crate::slot::{Open, Slot};

/// Messages that one record may cause: two full batches (of its partition, and of the one it moves
/// on to), the beginning of the next one, and its end if the task is in a hurry.
const HANDOFFS_PER_RECORD: usize = 4;

/// What a producer shares with its task.
pub(crate) struct Workshop {
    /// The open batches, by partition.
    slots: Vec<OnceLock<Box<Slot>>>,
    /// How many partitions the task knows. It grows with the log.
    partitions: AtomicU32,
    /// Emptied builders for use again.
    pub(crate) spares: ArrayQueue<Box<Open>>,
    /// Budget and counters.
    pub(crate) ledger: Ledger,
    pub(crate) host: Arc<dyn Host>,
    /// The beginning of the machine's time, by the host's clock.
    pub(crate) began: Duration,
    pub(crate) config: ProducerConfig,
}

impl Workshop {
    /// The open batch of a partition.
    pub(crate) fn slot(&self, partition: u32) -> &Slot {
        self.slots[partition as usize].get_or_init(|| Box::new(Slot::new()))
    }

    /// The task knows so many partitions now: records may go there.
    pub(crate) fn grow(&self, partitions: usize) {
        let partitions = u32::try_from(partitions.min(self.slots.len())).unwrap_or(u32::MAX);
        self.partitions.fetch_max(partitions, Ordering::Relaxed);
    }

    /// The time of the machine.
    pub(crate) fn now(&self) -> Duration {
        self.host.now().saturating_sub(self.began)
    }
}

/// Sends records to one log: each exactly once, in order per partition.
///
/// Every record gets exactly one outcome: by its [`Delivery`], and by [`Producer::flush`] for all.
/// Batches go out by themselves; `flush` waits for them. A producer that is
/// dropped without a flush goes on delivering in the background as long as its runtime lives, and
/// logs a warning: nobody learns then what failed.
///
/// One producer has one owner. For more, make more: they share connections.
pub struct Producer {
    log: RoutedLog,
    partitions: u32,
    workshop: Arc<Workshop>,
    handoff: mpsc::Sender<Handoff>,
    clock: Clock,
    /// The next ordinal of each partition.
    ordinals: Vec<Ordinal>,
    /// Where records without a partition of their own go, until that batch is gone.
    sticky: u32,
    /// A batch was begun there by such a record.
    stuck: bool,
    /// The last `send` sealed a batch, and the background task has not had a turn since.
    must_yield: bool,
    /// Bytes taken from the budget since the beginning.
    charged: usize,
    /// Answers to flushes that were dropped midway: the next flush tells what failed.
    flushes: Vec<oneshot::Receiver<Result<(), ClientError>>>,
    /// What its client had seen.
    token: SessionToken,
}

// Programs catch panics around a producer. What a panic interrupts, the next flush tells: a record has its outcome or none yet.
impl UnwindSafe for Producer {}
impl RefUnwindSafe for Producer {}

/// A record found its place.
struct Pushed {
    delivery: Option<Delivery>,
    /// A batch was completed: give its task a turn.
    sealed: bool,
}

impl Producer {
    /// Starts the task.
    pub(crate) fn start(
        client: Client,
        log: RoutedLog,
        config: ProducerConfig,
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
        let workshop = Arc::new(Workshop {
            slots: (0..PARTITIONS_MAX.max(partitions)).map(|_| OnceLock::new()).collect(),
            partitions: AtomicU32::new(partitions),
            spares: ArrayQueue::new(SPARE_BUILDERS_MAX),
            ledger: Ledger::default(),
            host: Arc::clone(client.host()),
            began: client.host().now(),
            config,
        });
        let (clock, token) = (client.clock(), client.token(&log));
        let handoff = driver::start(client, log.clone(), Arc::clone(&workshop), dispatcher);
        Ok(Self {
            ordinals: vec![Ordinal::default(); log.route.shards.len()],
            sticky: rng.u32(..partitions),
            stuck: false,
            must_yield: false,
            charged: 0,
            flushes: Vec::new(),
            token,
            partitions,
            log,
            workshop,
            handoff,
            clock,
        })
    }

    /// Accepts a record and returns a future for its delivery. Waits only while the buffer is full.
    /// This method is cancel safe: if its future is dropped before it completes, the record is not sent.
    ///
    /// # Errors
    /// If the record was not taken: [`ClientError::Record`], [`ClientError::Partition`],
    /// [`ClientError::Closed`].
    pub async fn send(&mut self, record: Record<'_>) -> Result<Delivery, ClientError> {
        self.ready().await?;
        let pushed = self.push(record, true)?;
        self.must_yield = pushed.sealed;
        pushed.delivery.ok_or(ClientError::Closed)
    }

    /// Takes a record; its outcome is counted by [`Producer::flush`] and [`Producer::stats`]. The
    /// fastest way. Waits only while the buffer is full.
    ///
    /// # Errors
    /// As [`Producer::send`].
    pub async fn send_detached(&mut self, record: Record<'_>) -> Result<(), ClientError> {
        self.ready().await?;
        self.must_yield = self.push(record, false)?.sealed;
        Ok(())
    }

    /// Waits until a record fits. The yield for a sealed batch happens here, before the next record is accepted: a yield after
    /// the push would let a cancelled `send` deliver its record.
    async fn ready(&mut self) -> Result<(), ClientError> {
        if std::mem::take(&mut self.must_yield) {
            tokio::task::yield_now().await;
        }
        self.room().await
    }

    /// As [`Producer::send_detached`], without waiting. In a loop on a runtime of one thread, yield
    /// now and then, or nothing is sent.
    ///
    /// # Errors
    /// As [`Producer::send`], and [`ClientError::BufferFull`].
    pub fn try_send_detached(&mut self, record: Record<'_>) -> Result<(), ClientError> {
        if self.handoff.is_closed() {
            return Err(ClientError::Closed);
        }
        if !self.has_room() {
            return Err(ClientError::BufferFull);
        }
        self.push(record, false).map(|_| ())
    }

    /// As [`Producer::send`], without waiting.
    ///
    /// # Errors
    /// As [`Producer::send`], and [`ClientError::BufferFull`].
    pub fn try_send(&mut self, record: Record<'_>) -> Result<Delivery, ClientError> {
        if self.handoff.is_closed() {
            return Err(ClientError::Closed);
        }
        if !self.has_room() {
            return Err(ClientError::BufferFull);
        }
        self.push(record, true)?.delivery.ok_or(ClientError::Closed)
    }

    /// [`Producer::send_detached`] for all of them, in order.
    ///
    /// # Errors
    /// At the first record that is not taken; those before it are.
    pub async fn send_all<'r>(
        &mut self,
        records: impl IntoIterator<Item = Record<'r>>,
    ) -> Result<(), ClientError> {
        for record in records {
            self.send_detached(record).await?;
        }
        Ok(())
    }

    /// Sends what is open at once, and resolves when every record so far has its outcome. Dropped midway, nothing is lost:
    /// the next flush tells what failed.
    ///
    /// # Errors
    /// [`ClientError::Undelivered`] if records failed since the last flush that was awaited,
    /// [`ClientError::Closed`].
    pub async fn flush(&mut self) -> Result<(), ClientError> {
        let (reply, done) = oneshot::channel();
        let handed = self.handoff.send(Handoff::Flush(reply)).await;
        handed.map_err(|_| ClientError::Closed)?;
        self.flushes.push(done);
        let outcome = match self.flushes.last_mut() {
            Some(last) => last.await.map_err(|_| ClientError::Closed)?,
            None => Ok(()),
        };
        // Those before it were answered before, or with it.
        let given_up = self.flushes.drain(..).filter_map(|mut flush| flush.try_recv().ok());
        given_up.fold(outcome, Result::and)
    }

    /// [`Producer::flush`], then the end.
    ///
    /// # Errors
    /// As [`Producer::flush`].
    pub async fn close(mut self) -> Result<(), ClientError> {
        self.flush().await
    }

    /// The log.
    #[must_use]
    pub const fn log(&self) -> LogId {
        self.log.route.id
    }

    /// How many partitions the log has. If it is given more, the producer uses them within seconds.
    #[must_use]
    pub const fn partitions(&self) -> u32 {
        self.partitions
    }

    /// What this producer has written, after what its client has seen: for [`crate::ReadLevel::Session`]. It names the records that
    /// were acknowledged, so [`Producer::flush`] first.
    #[must_use]
    pub fn token(&self) -> SessionToken {
        let mut token = self.token.clone();
        for (partition, slot) in (0..self.partitions).zip(&self.workshop.slots) {
            if let Some(end) = slot.get().map(|slot| slot.end()).filter(|end| *end > Offset::ZERO) {
                token.note(PartitionId::new(partition), end);
            }
        }
        token
    }

    /// Counters since the producer began.
    #[must_use]
    pub fn stats(&self) -> ProducerStats {
        self.workshop.ledger.stats(self.charged)
    }

    /// Why the first record that was given up was, as soon as that is known.
    #[must_use]
    pub fn first_failure(&self) -> Option<&ClientError> {
        self.workshop.ledger.failure()
    }

    /// Bytes of the keys and values of all records that were acknowledged.
    #[must_use]
    pub fn payload_delivered(&self) -> u64 {
        self.workshop.ledger.payload_delivered()
    }

    fn has_room(&self) -> bool {
        let buffered = self.workshop.ledger.buffered(self.charged);
        buffered < self.workshop.config.buffer_bytes
            && self.handoff.capacity() >= HANDOFFS_PER_RECORD
    }

    /// Waits for room for a record.
    pub(crate) async fn room(&mut self) -> Result<(), ClientError> {
        loop {
            if self.handoff.is_closed() {
                return Err(ClientError::Closed);
            }
            let (ledger, max) = (&self.workshop.ledger, self.workshop.config.buffer_bytes);
            if ledger.buffered(self.charged) >= max {
                ledger.released().await;
            } else if self.handoff.capacity() < HANDOFFS_PER_RECORD {
                let room = self.handoff.reserve_many(HANDOFFS_PER_RECORD).await;
                drop(room.map_err(|_| ClientError::Closed)?);
            } else {
                return Ok(());
            }
        }
    }

    /// Puts a record into the open batch of its partition. There is room for the messages.
    fn push(&mut self, record: Record<'_>, tracked: bool) -> Result<Pushed, ClientError> {
        let partitions = self.workshop.partitions.load(Ordering::Relaxed);
        if partitions > self.partitions {
            self.partitions = partitions;
            self.ordinals.resize(partitions as usize, Ordinal::default());
        }
        let (mut partition, sticks) = self.place(&record)?;
        let row = Row {
            key: record.key,
            value: record.value,
            create_time: record.create_time.unwrap_or_else(|| self.clock.now()),
            headers: record.headers,
        };
        let mut sealed = false;
        loop {
            let (mut batch, fresh) = match self.slot(partition).take() {
                Some(batch) => (batch, false),
                None if sticks && self.stuck => {
                    partition = self.move_on();
                    continue;
                }
                None => (self.fresh(partition), true),
            };
            let before = batch.builder.bytes();
            match batch.builder.push(&row) {
                Ok(()) => {
                    let charge = batch.builder.bytes() - before;
                    batch.charged += charge;
                    let payload =
                        record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
                    batch.payload += payload as u64;
                    self.charged = self.charged.wrapping_add(charge);
                    self.stuck |= sticks;
                    let delivery = tracked.then(|| track(&mut batch, partition));
                    self.put(partition, batch, fresh);
                    return Ok(Pushed { delivery, sealed });
                }
                Err(PushError::Full) => {
                    assert!(!fresh, "an empty builder is never full");
                    self.hand(Handoff::Sealed(partition, batch));
                    if sticks && !sealed {
                        partition = self.move_on();
                    }
                    sealed = true;
                }
                Err(error) => {
                    if fresh {
                        // Full: there are spares enough.
                        self.workshop.spares.push(batch).ok();
                    } else {
                        self.put(partition, batch, false);
                    }
                    return Err(ClientError::Record(error));
                }
            }
        }
    }

    /// The partition of a record, and whether it goes there only because of its predecessors.
    fn place(&self, record: &Record<'_>) -> Result<(u32, bool), ClientError> {
        let partitions = self.partitions();
        let named = record.partition.map(|partition| (partition, false));
        let (partition, sticks) =
            named.unwrap_or_else(|| match (self.workshop.config.partitioner, record.key) {
                (Partitioner::Fixed(partition), _) => (partition, false),
                (Partitioner::KeyHash, Some(key)) => (partition_of_key(key, partitions), false),
                _ => (PartitionId::new(self.sticky), true),
            });
        if partition.get() >= partitions {
            return Err(ClientError::Partition { partition, partitions });
        }
        Ok((partition.get(), sticks))
    }

    /// The next partition for records without one.
    fn move_on(&mut self) -> u32 {
        self.sticky = (self.sticky + 1) % self.partitions();
        self.stuck = false;
        self.sticky
    }

    fn slot(&self, partition: u32) -> &Slot {
        self.workshop.slot(partition)
    }

    /// An empty batch, not yet known to the task.
    fn fresh(&self, partition: u32) -> Box<Open> {
        let (ordinal, opened) = (self.ordinals[partition as usize], self.workshop.now());
        if let Some(mut open) = self.workshop.spares.pop() {
            (open.ordinal, open.opened) = (ordinal, opened);
            return open;
        }
        let builder = RowsBuilder::new(self.workshop.config.builder());
        Box::new(Open { builder, ordinal, opened, charged: 0, payload: 0, promise: None })
    }

    /// Puts a batch back, or hands it over if the task wants it.
    fn put(&mut self, partition: u32, batch: Box<Open>, fresh: bool) {
        if fresh {
            let (ordinal, since) = (batch.ordinal, batch.opened);
            self.ordinals[partition as usize] = ordinal.next();
            self.hand(Handoff::Opened(partition, ordinal, since));
        }
        if let Some(batch) = self.slot(partition).put(batch) {
            self.hand(Handoff::Sealed(partition, batch));
        }
    }

    fn hand(&self, handoff: Handoff) {
        match self.handoff.try_send(handoff) {
            // Closed: the task is gone with its runtime; the batch settles as closed.
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => {}
            Err(mpsc::error::TrySendError::Full(_)) => {
                panic!("room for {HANDOFFS_PER_RECORD} messages was seen, and nobody else sends")
            }
        }
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        let bytes = self.workshop.ledger.buffered(self.charged);
        if bytes > 0 {
            tracing::warn!(
                log = self.log.name(),
                bytes,
                "producer dropped with undelivered records: they go on in the background, flush to \
                 learn their outcome"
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

/// The delivery of the record that was pushed last.
fn track(batch: &mut Open, partition: u32) -> Delivery {
    let index = u32::try_from(batch.builder.len() - 1).expect("at most 2^20 records in a batch");
    let promise = batch.promise.get_or_insert_with(Promise::default);
    promise.delivery(PartitionId::new(partition), index)
}
