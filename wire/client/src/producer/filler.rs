//! Adds records to the open batches of a producer.

use std::sync::atomic::Ordering;

use pyralog_formats::batch::{PushError, Record as Row, RowsBuilder};
use pyralog_formats::ids::{PartitionId, Timestamp};
use tokio::sync::mpsc::error::TrySendError;

use super::{HANDOFFS_PER_RECORD, Producer};
use crate::delivery::{Delivery, Promise};
use crate::dispatch::Ordinal;
use crate::driver::Handoff;
use crate::error::ClientError;
use crate::partitioner::Partitioner;
use crate::record::Record;
use crate::slot::OpenBatchBuilder;

/// Adds records that are sent at the same time. It keeps the last batch out of its slot until it is dropped, so it must
/// not be held across an `await`. The producer must have room for a record when the filler is created.
pub(super) struct BatchFiller<'p> {
    producer: &'p mut Producer,
    /// The batch of the last record, with its partition.
    held: Option<(u32, Box<OpenBatchBuilder>)>,
    /// The default create time, once a record has needed it.
    now: Option<Timestamp>,
    /// Whether the queue to the task has room for another record's messages.
    has_queue_room: bool,
}

impl<'p> BatchFiller<'p> {
    pub(super) fn new(producer: &'p mut Producer) -> Self {
        let partitions = producer.shared.partitions.load(Ordering::Relaxed);
        if partitions > producer.partitions {
            producer.partitions = partitions;
            producer.ordinals.resize(partitions as usize, Ordinal::default());
        }
        Self { producer, held: None, now: None, has_queue_room: true }
    }

    /// Adds records until the producer must yield or wait, and returns their number.
    pub(super) fn push_many(&mut self, records: &[Record<'_>]) -> Result<usize, ClientError> {
        for (count, record) in (1..).zip(records) {
            self.push(record)?;
            if self.producer.must_yield || !(self.has_queue_room && self.producer.has_buffer_room())
            {
                return Ok(count);
            }
        }
        Ok(records.len())
    }

    /// Adds a record, and returns the future for its delivery.
    pub(super) fn push_tracked(&mut self, record: &Record<'_>) -> Result<Delivery, ClientError> {
        self.push(record)?;
        let (partition, batch) = self.held.as_mut().expect("the record's batch is held");
        let index =
            u32::try_from(batch.builder.len() - 1).expect("a batch has at most 2^20 records");
        let promise = batch.promise.get_or_insert_with(Promise::default);
        Ok(promise.delivery(PartitionId::new(*partition), index))
    }

    /// Adds a record to the open batch of its partition.
    #[expect(
        clippy::inline_always,
        reason = "the loop of `push_many` keeps its state in registers"
    )]
    #[inline(always)]
    pub(super) fn push(&mut self, record: &Record<'_>) -> Result<(), ClientError> {
        let (mut partition, sticks) = self.choose_partition(record)?;
        let clock = &self.producer.clock;
        let create_time =
            record.create_time.unwrap_or_else(|| *self.now.get_or_insert_with(|| clock.now()));
        let row =
            Row { key: record.key, value: record.value, create_time, headers: record.headers };
        let mut has_sealed = false;
        loop {
            if self.held.as_ref().is_none_or(|(held, _)| *held != partition) {
                self.release();
                self.held = self.producer.shared.slot(partition).take().map(|it| (partition, it));
            }
            let added = match &mut self.held {
                Some((_, batch)) => add(batch, &row),
                None if sticks && self.producer.has_sticky_batch => {
                    partition = self.advance_sticky_partition();
                    continue;
                }
                None => self.open(partition, &row),
            };
            match added {
                Ok(charge) => {
                    self.producer.charged = self.producer.charged.wrapping_add(charge);
                    self.producer.has_sticky_batch |= sticks;
                    return Ok(());
                }
                Err(PushError::Full) => {
                    let (_, batch) = self.held.take().expect("an empty builder is never full");
                    self.send_to_task(Handoff::Sealed(partition, batch));
                    if sticks && !has_sealed {
                        partition = self.advance_sticky_partition();
                    }
                    (has_sealed, self.producer.must_yield) = (true, true);
                }
                Err(error) => return Err(ClientError::Record(error)),
            }
        }
    }

    /// Returns the partition for a record, and whether it was chosen only because it is the current sticky partition.
    fn choose_partition(&self, record: &Record<'_>) -> Result<(u32, bool), ClientError> {
        let Producer { partitions, sticky, ref shared, .. } = *self.producer;
        let named = record.partition.map(|partition| (partition, false));
        let (partition, sticks) =
            named.unwrap_or_else(|| match (shared.config.partitioner, record.key) {
                (Partitioner::Fixed(partition), _) => (partition, false),
                (Partitioner::KeyHash, Some(key)) if partitions > 1 => {
                    (shared.key_partitioner.partition_of(key, partitions), false)
                }
                _ => (PartitionId::new(sticky), true),
            });
        if partition.get() >= partitions {
            return Err(ClientError::Partition { partition, partitions });
        }
        Ok((partition.get(), sticks))
    }

    /// Advances the sticky partition and returns the new one.
    fn advance_sticky_partition(&mut self) -> u32 {
        let producer = &mut *self.producer;
        producer.sticky = (producer.sticky + 1) % producer.partitions;
        producer.has_sticky_batch = false;
        producer.sticky
    }

    /// Starts a batch with its first record, and announces it to the task. Returns the bytes to charge.
    #[cold]
    fn open(&mut self, partition: u32, row: &Row<'_>) -> Result<usize, PushError> {
        let shared = &self.producer.shared;
        let (ordinal, opened) = (self.producer.ordinals[partition as usize], shared.now());
        let mut batch = shared.spares.pop().unwrap_or_else(|| {
            let (builder, promise) = (RowsBuilder::new(shared.builder), None);
            Box::new(OpenBatchBuilder { builder, ordinal, opened, charged: 0, payload: 0, promise })
        });
        (batch.ordinal, batch.opened) = (ordinal, opened);
        let charge = add(&mut batch, row)?;
        self.producer.ordinals[partition as usize] = ordinal.next();
        self.send_to_task(Handoff::Opened(partition, ordinal, opened));
        self.held = Some((partition, batch));
        Ok(charge)
    }

    /// Puts the held batch back into its slot. If the task has requested it in the meantime, hands it over instead.
    fn release(&mut self) {
        if let Some((partition, batch)) = self.held.take()
            && let Some(batch) = self.producer.shared.slot(partition).put(batch)
        {
            self.send_to_task(Handoff::Sealed(partition, batch));
        }
    }

    fn send_to_task(&mut self, handoff: Handoff) {
        // If the channel is closed, the task has stopped with its runtime, and the batch fails with `Closed`.
        let is_full = matches!(self.producer.handoff.try_send(handoff), Err(TrySendError::Full(_)));
        assert!(
            !is_full,
            "the queue had room for {HANDOFFS_PER_RECORD} messages, and has no other sender"
        );
        self.has_queue_room = self.producer.has_queue_room();
    }
}

impl Drop for BatchFiller<'_> {
    fn drop(&mut self) {
        self.release();
    }
}

/// Adds a record to a batch, and returns the number of bytes to charge to the producer's buffer.
#[inline]
fn add(batch: &mut OpenBatchBuilder, row: &Row<'_>) -> Result<usize, PushError> {
    let before = batch.builder.bytes();
    batch.builder.push(row)?;
    let charge = batch.builder.bytes() - before;
    batch.charged += charge;
    batch.payload += (row.key.map_or(0, <[u8]>::len) + row.value.map_or(0, <[u8]>::len)) as u64;
    Ok(charge)
}
