//! Appending the records of producers.
//!
//! A producer numbers its records, so that one which is sent again is not appended twice. For us it is a
//! [session](pyralog_formats::batch::Session). Kafka's numbers have 31 bits and begin again at 0; ours go on. The partition knows
//! which number comes next, and tells it if a batch does not fit.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use futures_util::future::join_all;
use pyralog_formats::batch::kafka::{BadRecords, KafkaBatch, Producer};
use pyralog_formats::ids::{LogId, PartitionId};
use pyralog_wire::message::{Acks, Append, Appended, FetchFrom, FindOffset, ReadLevel};
use pyralog_wire::rights::{Permission, Scope};
use pyralog_wire::{ErrorDetail, Response};

use crate::api::Head;
use crate::broker::{Answer, Broker, Pending, Reply, ask, partition};
use crate::codec::{Field, Malformed, Reader};
use crate::error;
use crate::messages::{
    InitProducerIdRequest, InitProducerIdResponse, PartitionProduceData, PartitionProduceResponse,
    ProduceRequest, ProduceResponse, TopicProduceResponse,
};
use crate::records::claim;

/// After so many records of a producer in a partition, Kafka's numbers begin again.
const SEQUENCES: u64 = 1 << 31;

/// For producers whose numbers have begun again: what to add to those of a partition.
pub(crate) type Sequences = RefCell<BTreeMap<(i64, LogId, PartitionId), u64>>;

/// Why records were not appended: the code, and what people are told.
type Refused = (i16, String);

/// Begins to append; resolves when the core has taken all records.
pub(crate) async fn produce(
    broker: &Broker,
    head: Head,
    mut reader: Reader,
) -> Result<Pending, Malformed> {
    let request = ProduceRequest::read(&mut reader)?;
    let acks = match request.acks {
        0 | 1 => Ok(Acks::Leader),
        -1 => Ok(Acks::Quorum),
        other => {
            let text = format!("acks={other}: expected 0, 1 or all");
            Err((error::INVALID_REQUIRED_ACKS, text))
        }
    };
    let transaction = request.transactional_id.unwrap_or_default();
    let mut topics = Vec::new();
    for topic in request.topic_data {
        let log = broker.log(&topic.name, topic.topic_id).await;
        let mut partitions = Vec::new();
        for PartitionProduceData { index, records } in topic.partition_data {
            let begun = match (&acks, log, partition(index)) {
                (Err(refused), _, _) => Err(refused.clone()),
                (_, Err(code), _) | (_, _, Err(code)) => Err((code, String::new())),
                (Ok(acks), Ok(log), Ok(partition)) => {
                    let append = Append { log, partition, durability: None, acks: *acks };
                    Begun::new(broker, append, &transaction, &records.unwrap_or_default()).await
                }
            };
            let broker = broker.clone();
            partitions.push(async move {
                let appended = match begun {
                    Ok(begun) => begun.finish().await,
                    Err(refused) => Err(refused),
                };
                let mut answer = answer(index, appended);
                if answer.error_code == error::UNKNOWN_PRODUCER {
                    // One that was silent for long begins anew if it is told this, and gives up otherwise.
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
    let wants_answer = request.acks != 0;
    Ok(Box::pin(async move {
        let answer = ProduceResponse { responses: join_all(topics).await, throttle_time_ms: 0 };
        if wants_answer { Reply::Frame(head.answer_in_pieces(&answer)) } else { Reply::Nothing }
    }))
}

async fn log_start(broker: &Broker, log: Result<LogId, i16>, index: i32) -> Result<i64, i16> {
    let (log, partition) = (log?, partition(index)?);
    let find = FindOffset { log, partition, at: FetchFrom::Earliest, level: ReadLevel::default() };
    let found = ask!(broker, FindOffset, find).map_err(|refused| error::of(&refused))?;
    Ok(found.0.low.get().cast_signed())
}

fn answer(index: i32, appended: Result<Appended, Refused>) -> PartitionProduceResponse {
    match appended {
        Ok(appended) => PartitionProduceResponse {
            index,
            base_offset: appended.base_offset.get().cast_signed(),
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

/// Records that the core has taken.
struct Begun {
    sequences: Rc<Sequences>,
    append: Append,
    producer: Option<Producer>,
    /// The number of the first record, as the partition counts.
    first_sequence: u64,
    answer: Answer,
}

fn key(producer: Producer, append: &Append) -> (i64, LogId, PartitionId) {
    (producer.id, append.log, append.partition)
}

impl Begun {
    /// `transaction` is the transactional id of the request.
    async fn new(
        broker: &Broker,
        append: Append,
        transaction: &str,
        records: &[u8],
    ) -> Result<Self, Refused> {
        let bad = |bad: BadRecords| {
            let text = bad.to_string();
            broker.complain(&text);
            (error::of_records(&bad), text)
        };
        // All clients send one batch to a partition at a time.
        let batch = KafkaBatch::parse(records).map_err(bad)?;
        if batch.is_transactional() {
            broker.require(Permission::Write, Scope::Transaction, transaction)?;
        }
        let (sequences, producer) = (Rc::clone(&broker.sequences), batch.producer());
        let first_sequence = producer.map_or(0, |producer| {
            let ahead = sequences.borrow().get(&key(producer, &append)).copied().unwrap_or(0);
            ahead + u64::from(producer.first_sequence.unsigned_abs())
        });
        let session = producer.map(|producer| claim(producer, first_sequence));
        let batches = batch.keep(session).map_err(bad)?;
        let answer = broker.ask(append.into(), batches).await;
        Ok(Self { sequences, append, producer, first_sequence, answer })
    }

    async fn finish(self) -> Result<Appended, Refused> {
        let refused = match self.answer.await {
            Ok((Response::Append(appended), _)) => return Ok(appended),
            Ok((other, _)) => unreachable!("an append was answered as {}", other.kind()),
            Err(refused) => refused,
        };
        if let (ErrorDetail::SequenceGap { expected }, Some(producer)) =
            (&refused.detail, self.producer)
        {
            let meant = meant(producer.first_sequence, *expected);
            if meant != self.first_sequence {
                let ahead = meant - u64::from(producer.first_sequence.unsigned_abs());
                self.sequences.borrow_mut().insert(key(producer, &self.append), ahead);
                let text = "its numbers have begun again since it connected: send it again";
                return Err((error::REQUEST_TIMED_OUT, text.to_owned()));
            }
        }
        Err((error::of(&refused), refused.message))
    }
}

/// The number that a producer means by one of 31 bits, where `expected` comes next: the closest one.
fn meant(sequence: i32, expected: u64) -> u64 {
    let sequence = u64::from(sequence.unsigned_abs());
    let behind = expected.wrapping_sub(sequence) % SEQUENCES;
    if behind <= SEQUENCES / 2 {
        expected.checked_sub(behind).unwrap_or(sequence)
    } else {
        expected + (SEQUENCES - behind)
    }
}

/// Gives a producer a number of its own, or the next epoch of the one that it has.
pub(crate) fn init_producer(
    broker: &Broker,
    request: &InitProducerIdRequest,
) -> InitProducerIdResponse {
    let (id, epoch) = (request.producer_id, request.producer_epoch);
    let (producer_id, producer_epoch) = match epoch.checked_add(1) {
        Some(next) if id >= 0 && epoch >= 0 && next < i16::MAX => (id, next),
        _ => (broker.new_producer(), 0),
    };
    InitProducerIdResponse { producer_id, producer_epoch, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_producers_go_on_when_theirs_begin_again() {
        assert_eq!(meant(0, 0), 0);
        assert_eq!(meant(7, 7), 7);
        assert_eq!(meant(3, 7), 3, "sent again");
        assert_eq!(meant(9, 7), 9, "one is missing");
        assert_eq!(meant(0, SEQUENCES), SEQUENCES);
        assert_eq!(meant(5, 3 * SEQUENCES + 5), 3 * SEQUENCES + 5);
        assert_eq!(meant(i32::MAX, SEQUENCES + 10), SEQUENCES - 1, "sent again");
        assert_eq!(meant(2, SEQUENCES - 1), SEQUENCES + 2, "one is missing");
    }
}
