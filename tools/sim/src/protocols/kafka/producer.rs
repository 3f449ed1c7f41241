//! An idempotent producer with several requests in flight.
//!
//! Like the Java client and librdkafka, this producer resends a batch after a retriable error. After
//! `OUT_OF_ORDER_SEQUENCE_NUMBER` or `UNKNOWN_PRODUCER_ID` it obtains a new producer id and resends every
//! unacknowledged batch, as librdkafka does. The server therefore causes a duplicate if it returns one of these codes
//! for a batch whose earlier attempt had an unknown outcome.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use kafka_protocol::error::{ParseResponseErrorCode, ResponseError};
use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    InitProducerIdRequest, ProduceRequest, ProduceResponse, TransactionalId,
};
use kafka_protocol::records::{
    Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::note;
use pyralog_runtime::time;

use super::{KafkaClient, Route, TopicPartition, is_retriable, text};
use crate::protocols::accounts::PERMANENT_USER;
use crate::protocols::history::{Append, Outcome};
use crate::protocols::{BACKOFF, Clients, Workload};
use crate::scenario::below;

/// Kafka's limit of requests in flight for an idempotent producer.
const IN_FLIGHT_MAX: usize = 5;
/// The transaction timeout. It outlasts most faults, but is short enough that some transactions time out.
const TRANSACTION_TIMEOUT_MS: i32 = 4_000;

/// The producer id and epoch under which a producer assigns sequence numbers.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProducerEpoch {
    pub(super) id: i64,
    pub(super) epoch: i16,
    pub(super) transactional_id: Option<&'static str>,
}

/// The values of one batch for a partition, and the sequence number of the first value.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) sequence: i32,
    pub(super) values: Vec<i64>,
}

struct Producer {
    client: KafkaClient,
    partition: TopicPartition,
    writer: i64,
    epoch: ProducerEpoch,
    next_sequence: i32,
    unacknowledged: VecDeque<Batch>,
}

/// Produces to one partition until the run finishes and every batch is acknowledged.
pub(in crate::protocols) async fn run(clients: Rc<Clients>, rng: Rng) {
    let mut client = KafkaClient::new(&clients, rng);
    let mut partitions = clients.partitions();
    let partition = partitions.swap_remove(below(&mut client.rng, partitions.len()));
    let Some(epoch) = client.init_producer(None).await else { return };
    let (writer, unacknowledged) = (clients.new_value(), VecDeque::new());
    let mut producer =
        Producer { client, partition, writer, epoch, next_sequence: 0, unacknowledged };
    loop {
        if clients.pace(&mut producer.client.rng, 60).await {
            producer.add_batches();
            if clients.runs(Workload::Accounts) && producer.client.rng.below(20) == 0 {
                producer.impersonate().await;
            }
        } else if producer.unacknowledged.is_empty() {
            return;
        }
        match producer.send_all().await {
            Some(Ok(())) => {}
            None => time::sleep(BACKOFF).await,
            Some(Err(
                ResponseError::OutOfOrderSequenceNumber | ResponseError::UnknownProducerId,
            )) => {
                let Some(epoch) = producer.client.init_producer(None).await else { return };
                producer.renumber(epoch);
            }
            Some(Err(error)) => return producer.client.fail("Produce", error),
        }
    }
}

/// Appends one record, and returns its offset.
pub(super) async fn append_sentinel(
    client: &mut KafkaClient,
    to: &TopicPartition,
) -> Result<i64, ResponseError> {
    let epoch = client.init_producer(None).await.ok_or(ResponseError::UnknownServerError)?;
    let request =
        epoch.request(to, &Batch { sequence: 0, values: vec![client.clients.new_value()] });
    let response = client.retry(&Route::Leader(to.clone()), &request, error_code).await?;
    Ok(response.responses[0].partition_responses[0].base_offset)
}

impl Producer {
    fn add_batches(&mut self) {
        for _ in 0..=self.client.rng.below(3) {
            if self.unacknowledged.len() < IN_FLIGHT_MAX {
                let batch = Batch::draw(&mut self.client, self.next_sequence);
                self.next_sequence = batch.next_sequence();
                self.unacknowledged.push_back(batch);
            }
        }
    }

    /// Sends a forged batch from another account. The forged batch has the producer id and sequence numbers of the next
    /// real batch, but different records. The server must not let it displace the real batch.
    async fn impersonate(&mut self) {
        let (clients, next) = (Rc::clone(&self.client.clients), &self.unacknowledged[0]);
        let rng = Rng::with_seed(self.client.rng.next_u64());
        let mut impostor = KafkaClient { user: PERMANENT_USER, ..KafkaClient::new(&clients, rng) };
        let batch =
            Batch { values: next.values.iter().map(|_| clients.new_value()).collect(), ..*next };
        let request = self.epoch.request(&self.partition, &batch);
        impostor.attempt(&Route::Leader(self.partition.clone()), &request, error_code).await;
    }

    /// Sends all unacknowledged batches in a pipeline. Returns `None` if some must be resent.
    async fn send_all(&mut self) -> Option<Result<(), ResponseError>> {
        let route = Route::Leader(self.partition.clone());
        let mut connection = self.client.take_connection(&route).await?;
        for batch in &self.unacknowledged {
            connection.send(&self.epoch.request(&self.partition, batch)).await?;
            if self.client.rng.below(4) == 0 {
                self.client.clients.pace(&mut self.client.rng, 200).await;
            }
        }
        let mut failed = 0;
        while let Some(batch) = self.unacknowledged.get(failed) {
            let response = connection.receive::<ProduceRequest>().await?;
            let error = error_code(&response).err();
            note(format!("Produce of {batch:?} to {}: {error:?}", self.partition));
            match error {
                None | Some(ResponseError::DuplicateSequenceNumber) => {
                    self.acknowledge(
                        failed,
                        response.responses[0].partition_responses[0].base_offset,
                    );
                }
                Some(error) if is_retriable(error) => failed += 1,
                Some(error) => return Some(Err(error)),
            }
        }
        (failed == 0).then(|| {
            self.client.connections.insert(route, connection);
            Ok(())
        })
    }

    fn acknowledge(&mut self, index: usize, base_offset: i64) {
        let batch = self.unacknowledged.remove(index).expect("the batch of the response");
        let mut history = self.client.clients.history.borrow_mut();
        for (offset, value) in (base_offset..).zip(batch.values) {
            let outcome = Outcome::Acknowledged((base_offset >= 0).then_some(offset));
            history.sequence(&self.partition).appends.push(Append {
                writer: self.writer,
                value,
                outcome,
            });
        }
    }

    fn renumber(&mut self, epoch: ProducerEpoch) {
        (self.epoch, self.next_sequence) = (epoch, 0);
        for batch in &mut self.unacknowledged {
            batch.sequence = self.next_sequence;
            self.next_sequence = batch.next_sequence();
        }
    }
}

impl KafkaClient {
    /// Obtains a producer id and fences earlier producers with the same transactional id. Returns `None` after a fatal
    /// error.
    pub(super) async fn init_producer(
        &mut self,
        transactional_id: Option<&'static str>,
    ) -> Option<ProducerEpoch> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(transactional_id.map(|id| TransactionalId(text(id))))
            .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS);
        let route = transactional_id.map_or(Route::AnyBroker, Route::TransactionCoordinator);
        let result = self.retry(&route, &request, |response| response.error_code).await;
        let response = result.map_err(|error| self.fail("InitProducerId", error)).ok()?;
        Some(ProducerEpoch {
            id: response.producer_id.0,
            epoch: response.producer_epoch,
            transactional_id,
        })
    }
}

impl Batch {
    /// Returns a batch of one to three new values. Batches are deliberately this small, so that different batches often
    /// have the same record count and a faulty server could mistake them for duplicates.
    pub(super) fn draw(client: &mut KafkaClient, sequence: i32) -> Self {
        Self {
            sequence,
            values: (0..=client.rng.below(3)).map(|_| client.clients.new_value()).collect(),
        }
    }

    pub(super) fn next_sequence(&self) -> i32 {
        self.sequence + i32::try_from(self.values.len()).expect("a few values")
    }
}

impl ProducerEpoch {
    pub(super) fn request(self, partition: &TopicPartition, batch: &Batch) -> ProduceRequest {
        let record = |(index, value): (i32, &i64)| Record {
            transactional: self.transactional_id.is_some(),
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id: self.id,
            producer_epoch: self.epoch,
            timestamp_type: TimestampType::Creation,
            offset: index.into(),
            sequence: batch.sequence + index,
            timestamp: 1_700_000_000_000,
            key: None,
            value: Some(Bytes::from(value.to_string())),
            headers: IndexMap::new(),
        };
        let records: Vec<_> = (0..).zip(&batch.values).map(record).collect();
        let (mut bytes, compression) = (BytesMut::new(), Compression::None);
        RecordBatchEncoder::encode(
            &mut bytes,
            &records,
            &RecordEncodeOptions { version: 2, compression },
        )
        .expect("valid records");
        let data = PartitionProduceData::default()
            .with_index(partition.index)
            .with_records(Some(bytes.freeze()));
        let topic =
            TopicProduceData::default().with_name(partition.name()).with_partition_data(vec![data]);
        ProduceRequest::default()
            .with_transactional_id(self.transactional_id.map(|id| TransactionalId(text(id))))
            .with_acks(-1)
            .with_timeout_ms(30_000)
            .with_topic_data(vec![topic])
    }
}

pub(super) fn error_code(response: &ProduceResponse) -> i16 {
    response.responses[0].partition_responses[0].error_code
}
