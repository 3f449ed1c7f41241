//! A wrapper around the production producer. The wrapper generates records that the oracles can check, and compares
//! delivery results with the server's responses.

use std::collections::VecDeque;

use fastrand::Rng;
use pyralog_client::{
    ClientError, Delivery, LogId, PartitionId, ProducerConfig, Record, Timestamp,
};
use pyralog_runtime::{spawn, time};

use super::host::Tasks;
use super::translation::{place, refusal};
use super::{SimClient, journal::Journal};
use crate::history::{Mark, Outcome, RecordId};
use crate::record::{GeneratedRecord, RecordSpec};

/// A producer that sends records to one log, exactly once and in order per partition. Records that it has accepted are
/// still delivered after it is dropped.
#[derive(Debug)]
pub struct Producer {
    client: SimClient,
    inner: pyralog_client::Producer,
    rng: Rng,
    sent: VecDeque<SentRecord>,
    /// The client tasks to end when the producer is dropped. Set only if the producer simulates a process that can die.
    tasks: Option<Tasks>,
}

#[derive(Debug)]
struct SentRecord {
    id: RecordId,
    made: Mark,
    delivery: Delivery,
}

impl Producer {
    /// Creates a producer for a log.
    ///
    /// # Errors
    /// Fails in the same cases as [`pyralog_client::Client::producer`].
    pub async fn open(
        client: &SimClient,
        log: &str,
        config: ProducerConfig,
    ) -> Result<Self, ClientError> {
        let inner = client.producer(log, config).await?;
        let (client, rng) = (client.clone(), client.fork_rng());
        Ok(Self { client, inner, rng, sent: VecDeque::new(), tasks: None })
    }

    /// Creates a producer that simulates a process crash when it is dropped. After the drop nothing more is sent, and
    /// the outcome of records in flight stays unknown.
    ///
    /// # Errors
    /// Fails in the same cases as [`Producer::open`].
    pub async fn open_killable(
        client: &SimClient,
        log: &str,
        config: ProducerConfig,
    ) -> Result<Self, ClientError> {
        let tasks = Tasks::default();
        let client = client.killable_copy(&tasks).await?;
        let mut producer = Self::open(&client, log, config).await?;
        producer.tasks = Some(tasks);
        Ok(producer)
    }

    /// Generates `count` records and sends them to a partition, in order. If the future is dropped midway, some of them
    /// are already accepted.
    ///
    /// # Errors
    /// Fails if the producer does not accept a record.
    pub async fn append(
        &mut self,
        partition: PartitionId,
        count: usize,
        recipe: RecordSpec,
    ) -> Result<Vec<RecordId>, ClientError> {
        let mut records = Vec::with_capacity(count);
        for _ in 0..count {
            let journal = &self.client.shared.journal;
            let (id, marked) = (self.client.new_record(), journal.mark());
            let made = GeneratedRecord::draw(id, recipe, &mut self.rng);
            journal.record_compaction_key(id, made.key);
            let headers = made.headers();
            let record = Record {
                key: made.name(),
                value: made.value(),
                headers: &headers,
                // This uses the node's own clock, which may be wrong.
                create_time: Some(Timestamp::new(time::unix_us())),
                partition: Some(partition),
            };
            let delivery = self.inner.send(record).await?;
            self.sent.push_back(SentRecord { id, made: marked, delivery });
            records.push(id);
        }
        self.note_outcomes();
        Ok(records)
    }

    /// Sends all open batches immediately, and resolves when every record so far has an outcome.
    ///
    /// # Errors
    /// Fails if the producer's task has ended.
    pub async fn flush(&mut self) -> Result<(), ClientError> {
        let flushed = self.inner.flush().await;
        self.note_outcomes();
        match flushed {
            Err(ClientError::Undelivered { .. }) => Ok(()),
            flushed => flushed,
        }
    }

    /// Returns the id of the log.
    #[must_use]
    pub const fn log(&self) -> LogId {
        self.inner.log()
    }

    /// Returns the number of partitions of the log.
    #[must_use]
    pub const fn partitions(&self) -> u32 {
        self.inner.partitions()
    }

    /// Records the outcomes of sent records, up to the first one that is still pending.
    fn note_outcomes(&mut self) {
        let log = self.log();
        while let Some(sent) = self.sent.front()
            && let Some(outcome) = sent.delivery.outcome()
        {
            sent.note(&self.client.shared.journal, log, outcome);
            self.sent.pop_front();
        }
    }
}

impl SentRecord {
    fn note(
        &self,
        journal: &Journal,
        log: LogId,
        outcome: Result<pyralog_client::RecordMetadata, ClientError>,
    ) {
        match outcome {
            Ok(delivered) => journal.delivered(self.id, delivered.offset),
            // The client has closed, so the outcome is never learned.
            Err(ClientError::Closed) => {}
            Err(error) => {
                let outcome = if error.is_outcome_unknown() {
                    Outcome::Unknown
                } else {
                    Outcome::Refused(error.reply().map_or_default(refusal))
                };
                let place = place(log, self.delivery.partition());
                journal.record_failed_delivery(self.id, place, self.made, outcome);
            }
        }
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        if let Some(tasks) = self.tasks.take() {
            let dying = std::mem::take(&mut *tasks.borrow_mut());
            drop(dying);
            return;
        }
        let (sent, client, log) = (std::mem::take(&mut self.sent), self.client.clone(), self.log());
        // The task ends after the last outcome.
        spawn(async move {
            for mut sent in sent {
                let outcome = (&mut sent.delivery).await;
                sent.note(&client.shared.journal, log, outcome);
            }
        })
        .detach();
    }
}
