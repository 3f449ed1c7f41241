//! A `Target` that uses the client library, as applications do.

use std::pin::Pin;
use std::task::{Context, Poll};

use pyralog_client::{
    Client, ClientConfig, ClientError, Codec, Delivery, ErrorCode, LogConfig, PartitionId,
    Partitioner as Chooser, Producer, ProducerConfig, Record, Retention, Security,
};
use pyralog_formats::quantity::{duration_exact, size_exact};
use pyralog_text::exit::{Failure, Status};

use super::{
    AcceptedRecord, Counters, DeliveryOutcome, OutgoingRecord, SendRejection, SentRecords, Target,
};
use crate::limits::RECORDS_PER_CALL;
use crate::payload::Records;
use crate::recorder::LatencyKind;
use crate::scenario::{Keys, Partitioner, Scenario, Workload};

use super::producer::Route;

/// A producer from the client library.
pub(crate) struct ClientTarget {
    producer: Producer,
    buffer_bytes: u64,
}

impl ClientTarget {
    /// Creates producer number `index` of a scenario, and returns it with the route of its arrivals.
    pub(crate) async fn new(
        client: &Client,
        log: &str,
        scenario: &Scenario,
        index: u32,
    ) -> Result<(Self, Route), Failure> {
        let (config, route) = producer_config(scenario, index);
        let producer = client.producer(log, config).await.map_err(|error| to_failure(&error))?;
        Ok((Self { producer, buffer_bytes: scenario.buffer_bytes }, route))
    }
}

/// A future that resolves to the outcome of a record.
pub(crate) struct Ack(Delivery);

impl Future for Ack {
    type Output = DeliveryOutcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map(|outcome| match outcome {
            Ok(_) => Ok(0),
            Err(error) => Err(code_of(&error)),
        })
    }
}

impl Target for ClientTarget {
    const LATENCY: LatencyKind = LatencyKind::Ack;

    type Delivery = Ack;

    fn try_send(
        &mut self,
        record: OutgoingRecord<'_>,
    ) -> Result<AcceptedRecord<Ack>, SendRejection> {
        let sent = if record.tracked {
            self.producer.try_send(record.into()).map(|delivery| Some(taken(delivery)))
        } else {
            self.producer.try_send_detached(record.into()).map(|()| None)
        };
        sent.map_err(|error| not_taken(&error))
    }

    fn counters(&self) -> Counters {
        let stats = self.producer.stats();
        Counters {
            batches: stats.batches_delivered,
            retries: stats.retries,
            failed: stats.records_failed,
        }
    }

    async fn send(
        &mut self,
        record: OutgoingRecord<'_>,
    ) -> Result<AcceptedRecord<Ack>, SendRejection> {
        let sent = if record.tracked {
            self.producer.send(record.into()).await.map(|delivery| Some(taken(delivery)))
        } else {
            self.producer.send_detached(record.into()).await.map(|()| None)
        };
        sent.map_err(|error| not_taken(&error))
    }

    async fn send_many(
        &mut self,
        records: &mut Records,
        count: u32,
        partition: Option<u32>,
    ) -> SentRecords {
        let (mut sent, mut chunk) = (SentRecords::default(), Vec::new());
        let Some(mut values) = records.plain_values() else { return sent };
        let partition = partition.map(PartitionId::new);
        while sent.records < count {
            let (len, mut bytes) = (RECORDS_PER_CALL.min(count - sent.records), 0);
            chunk.clear();
            chunk.extend((0..len).zip(&mut values).map(|(_, value)| {
                bytes += value.len() as u64;
                Record { partition, ..Record::new(value) }
            }));
            sent.waited |= self.producer.stats().buffered_bytes + bytes >= self.buffer_bytes;
            if self.producer.send_many(&chunk).await.is_err() {
                break; // The caller sends the rest one by one, and counts their errors.
            }
            (sent.records, sent.bytes) = (sent.records + len, sent.bytes + bytes);
        }
        sent
    }
}

impl<'a> From<OutgoingRecord<'a>> for Record<'a> {
    fn from(record: OutgoingRecord<'a>) -> Self {
        Self {
            key: record.key,
            partition: record.partition.map(PartitionId::new),
            ..Self::new(record.value)
        }
    }
}

fn taken(delivery: Delivery) -> (u32, Ack) {
    (delivery.partition().get(), Ack(delivery))
}

fn not_taken(error: &ClientError) -> SendRejection {
    match error {
        ClientError::BufferFull => SendRejection::Full,
        error => SendRejection::Failed(code_of(error)),
    }
}

/// Returns the name under which an error is counted. This is the server's error code if it sent one.
pub(crate) fn code_of(error: &ClientError) -> &'static str {
    if let Some(reply) = error.reply() {
        return ErrorCode::from_number(reply.number).map_or("UnknownCode", ErrorCode::name);
    }
    match error {
        ClientError::Record(_) => "Record",
        ClientError::Closed => "Closed",
        ClientError::Connect { .. } => "Connect",
        ClientError::Disconnected { .. } => "Disconnected",
        ClientError::Connection { .. } => "Connection",
        ClientError::Timeout { .. } => "Timeout",
        ClientError::UnknownLog { .. } => "UnknownLog",
        ClientError::DeliveryTimeout { .. } => "DeliveryTimeout",
        ClientError::OutcomeUnknown { .. } => "OutcomeUnknown",
        ClientError::Undelivered { .. } => "Undelivered",
        ClientError::OutOfRange { .. } => "OutOfRange",
        ClientError::Damaged { .. } => "Damaged",
        ClientError::Corrupt { .. } => "Corrupt",
        _ => "Other",
    }
}

/// Converts a client error into the benchmark's `Failure`.
pub(crate) fn to_failure(error: &ClientError) -> Failure {
    if error.is_unavailable() {
        Failure::new(Status::Unavailable, error.to_string())
    } else {
        Failure::failed(error.to_string())
    }
}

/// Connects to the server at `address`.
pub(crate) async fn connect(address: &str) -> Result<Client, Failure> {
    connect_with(address, Security::default()).await
}

/// Connects to one of the comma-separated addresses with the given security settings.
pub(crate) async fn connect_with(address: &str, security: Security) -> Result<Client, Failure> {
    let config = ClientConfig { name: "pyralog-bench".to_owned(), ..ClientConfig::default() };
    Client::connect_with(address.split(','), config, security)
        .await
        .map_err(|error| to_failure(&error))
}

/// Deletes and recreates a scenario's log, so that every repetition starts with an empty log.
pub(crate) async fn recreate(
    client: &Client,
    log: &str,
    scenario: &Scenario,
) -> Result<(), Failure> {
    remove(client, log).await?;
    let config = log_config(scenario);
    let created = match scenario.replication {
        Some(mode) => client.create_log_in_mode(log, config.into(), mode.into()).await,
        None => client.create_log(log, config).await,
    };
    created.map_err(|error| to_failure(&error))?;
    if scenario.replicas > 0 {
        client.set_replicas(log, scenario.replicas, 0).await.map_err(|error| to_failure(&error))?;
    }
    Ok(())
}

/// Deletes a log if it exists.
pub(crate) async fn remove(client: &Client, log: &str) -> Result<(), Failure> {
    match client.delete_log(log).await {
        Ok(_) | Err(ClientError::UnknownLog { .. }) => Ok(()),
        Err(error) => Err(to_failure(&error)),
    }
}

/// Returns the log configuration for a scenario.
fn log_config(scenario: &Scenario) -> LogConfig {
    LogConfig {
        partitions: scenario.partitions,
        durability: scenario.durability.into(),
        storage: scenario.storage.into(),
        segment_bytes: scenario.segment_bytes,
        retention: Retention { bytes: scenario.retention_bytes, ..Retention::default() },
        memory_bytes_max: scenario.memory_bytes,
        integrity: scenario.integrity.into(),
        key_index: scenario.workload == Workload::Lookup,
        ..LogConfig::default()
    }
}

/// Returns the configuration of producer `index` and the route of its records.
pub(super) fn producer_config(scenario: &Scenario, index: u32) -> (ProducerConfig, Route) {
    let partition = index % scenario.partitions;
    let keyed = scenario.keys != Keys::None;
    let (partitioner, route) = match scenario.partitioner {
        _ if scenario.partitions == 1 => (Chooser::default(), Route::One),
        Partitioner::Fixed => (Chooser::Fixed(PartitionId::new(partition)), Route::One),
        _ if keyed => (Chooser::KeyHash, Route::Any),
        Partitioner::Spread => {
            (Chooser::default(), Route::Spread { next: partition, of: scenario.partitions })
        }
        Partitioner::Sticky => (Chooser::default(), Route::Any),
    };
    let bytes = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let config = ProducerConfig {
        linger: scenario.linger,
        batch_bytes: bytes(scenario.batch_bytes),
        codec: scenario.codec.into(),
        in_flight: scenario.in_flight as usize,
        buffer_bytes: bytes(scenario.buffer_bytes),
        partitioner,
        ..ProducerConfig::default()
    };
    (config, route)
}

/// Describes the client's settings for display.
pub(crate) fn client_facts(scenario: &Scenario) -> String {
    format!(
        "batches up to {}, linger {}, {} in flight per partition, codec {}",
        size_exact(scenario.batch_bytes),
        duration_exact(scenario.linger),
        scenario.in_flight,
        Codec::from(scenario.codec).name()
    )
}
