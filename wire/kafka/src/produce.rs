//! The `Produce` API.
//!
//! An idempotent producer gives its records sequence numbers, so that a retry is not appended twice. Pyralog represents
//! the producer as a [producer session](pyralog_formats::batch::Session). Kafka's sequence numbers have 31 bits and
//! wrap to 0, whereas a session's sequence numbers do not wrap. The partition tracks the next expected number, and
//! reports it when a batch does not match.

mod duplicates;
mod rules;

use std::cell::RefCell;
use std::collections::BTreeMap;

use futures_util::future::join_all;
use pyralog_formats::batch::kafka::{BadRecords, KafkaBatch, Producer};
use pyralog_formats::batch::{BuilderConfig, Record, RowsBuilder, Session};
use pyralog_formats::ids::{LogId, PartitionId};
use pyralog_wire::limits::PAYLOAD_BYTES_MAX;
use pyralog_wire::message::{Acks, Append, Appended, FetchFrom, FindOffset, ReadLevel};
use pyralog_wire::name::user_of;
use pyralog_wire::rights::{Permission, Scope};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply, Response};

use crate::api::RequestHead;
use crate::broker::{Broker, Pending, Reply, ResponseFuture, ask, partition};
use crate::codec::{Field, Malformed, Reader};
use crate::error;
use crate::limits::ELEMENTS_MAX;
use crate::messages::{
    InitProducerIdResponse, PartitionProduceData, PartitionProduceResponse, ProduceRequest,
    ProduceResponse, TopicProduceResponse,
};
use duplicates::RecordChecksums;
use pyralog_groups::producer_id::{self, Owner};
use rules::BatchRules;

/// The number of records per producer and partition after which Kafka's sequence numbers wrap to 0.
const SEQUENCES: u64 = 1 << 31;

/// The newest version of `Produce` that `KafkaJS` sends. Two bugs in `KafkaJS` would lose records. For requests up to
/// this version, the broker therefore:
/// - forwards requests instead of redirecting them. When `KafkaJS` retries a `send`, it skips the brokers that have
///   already responded. If a partition has moved to one of those brokers, `KafkaJS` would drop the partition's records
///   and report success.
/// - compares the records of each duplicate batch with the stored records (see [`duplicates`]), which costs a second
///   pass over each batch.
const KAFKAJS_VERSION_MAX: i16 = 7;

/// For each producer and partition whose sequence numbers have wrapped, the amount to add to a Kafka sequence number to
/// get the full sequence number.
pub(crate) type Sequences = RefCell<BTreeMap<ProducerPartition, u64>>;

/// A producer id, and a partition to which that producer writes.
type ProducerPartition = (i64, LogId, PartitionId);

/// The failed batches that the producers on a connection must retry. For each producer and partition, the map holds the
/// last failed batch.
///
/// A producer has several batches in flight. If one fails with an uncertain outcome, the outcome of a later batch would
/// mislead the producer. If the later batch gets `OUT_OF_ORDER_SEQUENCE_NUMBER`, librdkafka concludes that the failed
/// batch is missing and resends it in a new epoch, which creates a duplicate. If the later batch succeeds, librdkafka
/// concludes that the failed batch is stored. That is false if the failed batch reused a sequence number. The broker
/// therefore reports every later batch as timed out, until the producer retries the failed batch.
#[derive(Debug, Default)]
pub(crate) struct Pipelines(BTreeMap<ProducerPartition, FailedBatch>);

#[derive(Clone, Copy, Debug)]
struct FailedBatch {
    epoch: i16,
    first_sequence: i32,
    /// Whether no batch of an unidentified producer has failed since.
    is_last: bool,
}

impl Pipelines {
    /// Returns whether a batch is a retry that follows no failed batch. Clients retry in order, so all earlier batches of
    /// the producer are then resolved.
    fn is_first_retry(&self, key: ProducerPartition, producer: Producer) -> bool {
        let failed = self.0.get(&key).filter(|it| it.epoch == producer.epoch && it.is_last);
        failed.is_some_and(|it| !follows(producer.first_sequence, it.first_sequence))
    }

    /// Records that a batch for this partition of some topic has failed before its producer was identified.
    fn report_unidentified(&mut self, partition: PartitionId) {
        self.0.iter_mut().filter(|(key, _)| key.2 == partition).for_each(|it| it.1.is_last = false);
    }

    /// Returns the outcome to report for a batch. Must be called in the order of the responses.
    fn report(
        &mut self,
        key: ProducerPartition,
        producer: Producer,
        outcome: Result<Appended, ProduceError>,
    ) -> Result<Appended, ProduceError> {
        let is_behind_failure = self.0.remove(&key).is_some_and(|failed| {
            failed.epoch == producer.epoch
                && follows(producer.first_sequence, failed.first_sequence)
        });
        if is_behind_failure || outcome.as_ref().is_err_and(|(code, _)| error::is_retried(*code)) {
            let Producer { epoch, first_sequence, .. } = producer;
            self.0.insert(key, FailedBatch { epoch, first_sequence, is_last: true });
        }
        match outcome {
            Ok(_) | Err((error::OUT_OF_ORDER_SEQUENCE | error::UNKNOWN_PRODUCER, _))
                if is_behind_failure =>
            {
                let text = "an earlier batch for the partition failed: send both again";
                Err((error::REQUEST_TIMED_OUT, text.to_owned()))
            }
            outcome => outcome,
        }
    }
}

/// Returns whether `sequence` is later than `other`. Sequence numbers wrap after 31 bits.
fn follows(sequence: i32, other: i32) -> bool {
    (1..=i32::MAX / 2).contains(&(sequence.wrapping_sub(other) & i32::MAX))
}

/// The reason why records were not appended: a Kafka error code and a human-readable message.
type ProduceError = (i16, String);

/// Starts handling a `Produce` request. Resolves once the core has accepted all its records.
pub(crate) async fn produce(
    broker: &Broker,
    head: RequestHead,
    mut reader: Reader,
) -> Result<Pending, Malformed> {
    let request = ProduceRequest::read(&mut reader)?;
    let acks = acks(request.acks);
    let expects_response = request.acks != 0;
    let transaction = request.transactional_id.unwrap_or_default();
    let terms = RequestTerms { version: head.version, expects_response, transaction };
    if broker.pipelines.borrow().0.len() > ELEMENTS_MAX {
        return Err(Malformed(
            "too many producers on this connection have not retried a failed batch",
        ));
    }
    let mut topics = Vec::new();
    for topic in request.topic_data {
        let log = broker.log(&topic.name, topic.topic_id).await;
        let rules = log.map_or_default(|log| BatchRules::of(broker, log));
        let mut partitions = Vec::new();
        for PartitionProduceData { index, records } in topic.partition_data {
            let begun = match (&acks, log, partition(index)) {
                (Err(refused), _, _) => Err(refused.clone()),
                (_, Err(code), _) | (_, _, Err(code)) => Err((code, String::new())),
                (Ok(acks), Ok(log), Ok(partition)) => {
                    let append = Append { log, partition, durability: None, acks: *acks };
                    let records = records.unwrap_or_default();
                    match rules.apply(&records) {
                        Ok(records) => PendingProduce::new(broker, &terms, append, &records).await,
                        Err(refused) => Err(refused),
                    }
                }
            };
            let broker = broker.clone();
            partitions.push(async move {
                let appended = match begun {
                    Ok(begun) => begun.finish(&broker).await,
                    Err(refused) => {
                        if let (true, Ok(partition)) =
                            (error::is_retried(refused.0), partition(index))
                        {
                            broker.pipelines.borrow_mut().report_unidentified(partition);
                        }
                        Err(refused)
                    }
                };
                log_failure(&broker, appended.as_ref().err().filter(|_| !expects_response));
                let mut answer = partition_response(index, appended, rules.append_time_ms);
                answer.error_code =
                    broker.partition_code(answer.error_code, topic.topic_id, head.version >= 4);
                if answer.error_code == error::UNKNOWN_PRODUCER {
                    // Include the log start offset, so that the producer resets its sequence numbers. Without that
                    // offset, the producer fails.
                    answer.log_start_offset = log_start(&broker, log, index).await.unwrap_or(-1);
                }
                answer
            });
        }
        topics.push(async move {
            TopicProduceResponse {
                name: topic.name,
                topic_id: topic.topic_id,
                partition_responses: join_all(partitions).await,
            }
        });
    }
    Ok(Box::pin(async move {
        let answer = ProduceResponse { responses: join_all(topics).await, throttle_time_ms: 0 };
        if expects_response {
            Reply::Frame(head.encode_response_buffers(&answer))
        } else {
            Reply::Nothing
        }
    }))
}

/// Logs the failure of records with `acks=0`, of which their producer never learns.
fn log_failure(broker: &Broker, failure: Option<&ProduceError>) {
    if let Some((code, text)) = failure {
        broker.log_client_error(&format!("records with acks=0 failed with error {code}: {text}"));
    }
}

fn acks(acks: i16) -> Result<Acks, ProduceError> {
    match acks {
        0 | 1 => Ok(Acks::Leader),
        -1 => Ok(Acks::Quorum),
        _ => Err((error::INVALID_REQUIRED_ACKS, format!("acks={acks}: expected 0, 1 or all"))),
    }
}

async fn log_start(broker: &Broker, log: Result<LogId, i16>, index: i32) -> Result<i64, i16> {
    let (log, partition) = (log?, partition(index)?);
    let find = FindOffset { log, partition, at: FetchFrom::Earliest, level: ReadLevel::default() };
    let found = ask!(broker, FindOffset, find).map_err(|refused| error::of(&refused))?;
    Ok(found.0.low.get().cast_signed())
}

fn partition_response(
    index: i32,
    appended: Result<Appended, ProduceError>,
    append_time_ms: Option<i64>,
) -> PartitionProduceResponse {
    match appended {
        Ok(appended) => PartitionProduceResponse {
            index,
            base_offset: appended.base_offset.get().cast_signed(),
            log_append_time_ms: append_time_ms.unwrap_or(-1),
            ..Default::default()
        },
        Err((error_code, text)) => PartitionProduceResponse {
            index,
            error_code,
            error_message: Some(text).filter(|text| !text.is_empty()),
            ..Default::default()
        },
    }
}

/// The fields of a request that apply to each of its batches.
struct RequestTerms {
    version: i16,
    expects_response: bool,
    /// The transactional id, or an empty string.
    transaction: String,
}

/// An append that has been submitted to the core, or that is being redirected.
struct PendingProduce {
    append: Append,
    producer: Option<Producer>,
    is_transactional: bool,
    /// The producer session. Its first sequence number is the full number that the partition uses, which does not wrap.
    session: Option<Session>,
    /// The checksums of the records. They are present only if a duplicate batch must be compared with the stored
    /// original.
    checksums: Option<RecordChecksums>,
    /// The pending response, or an error code if the records were not submitted to the core.
    answer: Result<ResponseFuture, i16>,
}

fn key(producer: Producer, append: &Append) -> ProducerPartition {
    (producer.id, append.log, append.partition)
}

impl PendingProduce {
    async fn new(
        broker: &Broker,
        terms: &RequestTerms,
        append: Append,
        records: &[u8],
    ) -> Result<Self, ProduceError> {
        let (may_be_kafkajs, transaction) =
            (terms.version <= KAFKAJS_VERSION_MAX, &terms.transaction);
        let bad = |bad: BadRecords| {
            let text = bad.to_string();
            broker.log_client_error(&text);
            (error::of_records(&bad), text)
        };
        // All clients send one batch per partition in a request.
        let batch = KafkaBatch::parse(records).map_err(bad)?;
        let (producer, is_transactional) = (batch.producer(), batch.is_transactional());
        if is_transactional {
            broker.require(Permission::Write, Scope::Transaction, transaction)?;
            if transaction.is_empty() && producer.is_some_and(|it| producer_id::is_bound(it.id)) {
                let text = "a transactional batch requires a transactional id".to_owned();
                return Err((error::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, text));
            }
        }
        let first_sequence = producer.map_or(0, |producer| {
            let ahead = broker.sequences.borrow().get(&key(producer, &append)).copied();
            ahead.unwrap_or(0) + u64::from(producer.first_sequence.unsigned_abs())
        });
        let rights = broker.core.rights().map_err(|it| (error::of(&it), it.message))?;
        let owner = if is_transactional {
            Owner::Transaction(transaction)
        } else {
            Owner::User(user_of(&rights.account))
        };
        let session =
            producer.map(|it| Session { first_sequence, ..owner.session(it.id, it.epoch) });
        let is_compared = may_be_kafkajs && producer.is_some();
        let checksums =
            is_compared.then(|| RecordChecksums::of(&batch)).transpose().map_err(bad)?;
        // If the producer cannot be redirected, its records are forwarded to the leader.
        let can_redirect = terms.expects_response && !may_be_kafkajs;
        let is_leader =
            if can_redirect { broker.check_leader(append.log, append.partition) } else { Ok(()) };
        if let Err(code) = is_leader {
            return Ok(Self {
                append,
                producer,
                is_transactional,
                session,
                checksums,
                answer: Err(code),
            });
        }
        let batches = batch.keep(session).map_err(bad)?;
        if batches.len() > PAYLOAD_BYTES_MAX as usize {
            let text = format!(
                "the records need more than {PAYLOAD_BYTES_MAX} bytes: send smaller batches"
            );
            return Err(bad(BadRecords::TooLarge(text)));
        }
        let answer = Ok(broker.ask(append.into(), batches).await);
        Ok(Self { append, producer, is_transactional, session, checksums, answer })
    }

    async fn finish(self, broker: &Broker) -> Result<Appended, ProduceError> {
        let producer = self.producer.map(|producer| (key(producer, &self.append), producer));
        let outcome = self.outcome(broker).await;
        let Some((key, producer)) = producer else { return outcome };
        broker.pipelines.borrow_mut().report(key, producer, outcome)
    }

    async fn outcome(self, broker: &Broker) -> Result<Appended, ProduceError> {
        let refused = match self.answer.map_err(|code| (code, String::new()))?.await {
            Ok((Response::Append(appended), _)) => {
                if let Some(checksums) = self.checksums.filter(|_| appended.duplicate) {
                    let verifying = checksums.verify(broker, self.append, appended.base_offset);
                    match Box::pin(verifying).await {
                        Err((error::OUT_OF_ORDER_SEQUENCE, _)) if self.is_transactional => {
                            return Err(reused_in_transaction());
                        }
                        verified => verified?,
                    }
                }
                return Ok(appended);
            }
            Ok((other, _)) => {
                unreachable!("unexpected response kind {} for an append", other.kind())
            }
            Err(refused) => refused,
        };
        if let (Some(producer), Some(session)) = (self.producer, self.session) {
            // The partition may have evicted the session, or the producer's first batch may still be in flight on
            // another connection. A retry rules out the second case, so the session resumes only then.
            let is_unknown = refused.is(ErrorCode::UnknownSession) && session.first_sequence > 0;
            let key = key(producer, &self.append);
            if is_unknown && !broker.pipelines.borrow().is_first_retry(key, producer) {
                let text = "the partition does not know the producer: send the batch again";
                return Err((error::REQUEST_TIMED_OUT, text.to_owned()));
            }
            let expected = expected_sequence(broker, self.append, session, &refused).await;
            let expected = expected.map_err(|it| (error::REQUEST_TIMED_OUT, it.message))?;
            let meant = expected.map(|expected| unwrap_sequence(producer.first_sequence, expected));
            if let Some(meant) = meant.filter(|meant| *meant != session.first_sequence) {
                let ahead = meant - u64::from(producer.first_sequence.unsigned_abs());
                broker.sequences.borrow_mut().insert(key, ahead);
                let text =
                    "the producer's sequence numbers have wrapped around: send the batch again";
                return Err((error::REQUEST_TIMED_OUT, text.to_owned()));
            }
            // The session has resumed, or the batch has overtaken an earlier one on another route to the leader.
            if !refused.is(ErrorCode::DuplicateTooOld) && expected >= Some(session.first_sequence) {
                let text = "the partition was not ready for this sequence number: send it again";
                return Err((error::REQUEST_TIMED_OUT, text.to_owned()));
            }
        }
        if self.is_transactional && refused.is(ErrorCode::DuplicateTooOld) {
            return Err(reused_in_transaction());
        }
        Err((error::of_append(&refused), refused.message))
    }
}

/// Returns the error for a transactional batch that reuses sequence numbers. The chosen error code makes clients abort
/// the transaction and get a new epoch. `OUT_OF_ORDER_SEQUENCE_NUMBER` is not used, because librdkafka treats it as
/// fatal.
fn reused_in_transaction() -> ProduceError {
    let text =
        "different records already have these sequence numbers: abort the transaction and retry it";
    (error::UNKNOWN_PRODUCER, text.to_owned())
}

/// If a batch was rejected because of its sequence number, returns the sequence number that the partition expects next
/// from the producer session. Otherwise returns `None`. An unknown session resumes at the batch's sequence number.
async fn expected_sequence(
    broker: &Broker,
    append: Append,
    session: Session,
    refused: &ErrorReply,
) -> Result<Option<u64>, ErrorReply> {
    let expected = |error: &ErrorReply| match error.detail {
        ErrorDetail::SequenceGap { expected } => Some(expected),
        _ => None,
    };
    let is_unknown = refused.is(ErrorCode::UnknownSession) && session.first_sequence > 0;
    if !(is_unknown || refused.is(ErrorCode::SequenceGap) || refused.is(ErrorCode::DuplicateTooOld))
    {
        return Ok(None);
    }
    // Only a `SequenceGap` error includes the expected sequence number, so provoke that error with a probe batch.
    let first_sequence = Session::PROBE + if is_unknown { session.first_sequence } else { 0 };
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    builder.push(&Record::default()).expect("an empty record fits");
    let probe = builder.finish(Some(Session { first_sequence, ..session }));
    match ask!(broker, Append, append, probe.expect("a batch of one record is valid")) {
        Err(error) if error::is_transient(&error) => Err(error),
        outcome => Ok(outcome.err().as_ref().and_then(expected)),
    }
}

/// Expands a 31-bit sequence number to the full sequence number that is closest to `expected`.
fn unwrap_sequence(sequence: i32, expected: u64) -> u64 {
    let sequence = u64::from(sequence.unsigned_abs());
    let behind = expected.wrapping_sub(sequence) % SEQUENCES;
    if behind <= SEQUENCES / 2 {
        expected.checked_sub(behind).unwrap_or(sequence)
    } else {
        expected + (SEQUENCES - behind)
    }
}

/// Issues an id to a non-transactional producer. As in Kafka, the id is new even if the request includes the producer's
/// current id.
pub(crate) fn init_producer(broker: &Broker) -> InitProducerIdResponse {
    let producer_id = broker.host.new_producer_id();
    InitProducerIdResponse { producer_id, producer_epoch: 0, ..Default::default() }
}

#[cfg(test)]
mod tests;
