//! The `kafka` driver, which sends each arrival as one uncompressed batch with `acks=all` and without a producer id.
//!
//! Producer i writes to the leader of partition i modulo the number of partitions. Each request uses one fixed version.
//! Pyralog and Apache Kafka 2.1 to 4 support these versions.

use std::net::TcpStream;
use std::time::Duration;

use pyralog_kafka::source::{Source, SourceError};
use pyralog_runtime::rng;
use pyralog_text::exit::Failure;
use pyralog_wire::message::Mechanism;

use super::pipeline::{Pipeline, Protocol, exchange, open};
use super::{DeliveryOutcome, OutgoingRecord};
use crate::clock::{Clock, pause, unix_us};
use crate::limits::DRAIN_MAX;
use crate::recorder::LatencyKind;
use crate::run::RunTarget;
use crate::scenario::Scenario;

/// The API key and the version of each request.
const PRODUCE: [i16; 2] = [0, 3];
const CREATE_TOPICS: [i16; 2] = [19, 4];
const DELETE_TOPICS: [i16; 2] = [20, 1];
const UNKNOWN_TOPIC: i16 = 3;
const TOPIC_EXISTS: i16 = 36;
const INVALID_REPLICATION_FACTOR: i16 = 38;
const TIMEOUT_MS: [u8; 4] = 30_000_i32.to_be_bytes();
/// The length of an array with one element.
const ONE: [u8; 4] = 1_i32.to_be_bytes();
/// The pause between two checks whether a change of the topic has reached the brokers.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The encoder of produce requests for one partition.
pub(crate) struct Batches {
    /// The fields of a request that precede its batch.
    head: Vec<u8>,
    records: Vec<u8>,
    count: i32,
}

impl Batches {
    /// Connects producer `index` to the leader of its partition. Waits until a new topic has that leader.
    pub(crate) fn connect(
        target: &RunTarget,
        scenario: &Scenario,
        index: u32,
    ) -> Result<Pipeline<Self>, Failure> {
        let (topic, partition, clock) = (target.log(), index % scenario.partitions, Clock::start());
        let (stream, topics) = (log_in(target, target.first_address())?, [topic.clone()]);
        let leader = loop {
            let leader = match Source::new(&stream).topology(Some(&topics)) {
                Ok(found) => (found.topics.get(&topic))
                    .and_then(|leaders| found.brokers.get(leaders.get(partition as usize)?))
                    .cloned(),
                Err(error @ SourceError::Refused(_)) if error.has_moved() => None,
                Err(error) => return Err(Failure::failed(error.to_string())),
            };
            if let Some(leader) = leader {
                break leader;
            }
            wait(target, clock, "the topic has no leader")?;
        };
        // The first four bytes are a null transactional id and acks=-1.
        let head =
            [&[0xFF; 4][..], &TIMEOUT_MS, &ONE, &string(&topic), &ONE, &partition.to_be_bytes()];
        let batches = Self { head: head.concat(), records: Vec::new(), count: 0 };
        Pipeline::new(batches, log_in(target, &leader)?, scenario.buffer_bytes)
    }

    fn push(&mut self, OutgoingRecord { key, value, .. }: OutgoingRecord<'_>) {
        let key_len = key.map_or(-1, |key| length(key.len()));
        let key = key.unwrap_or_default();
        let numbers = [self.count, key_len, length(value.len())].map(varint);
        let len = numbers.iter().map(|(_, len)| len).sum::<usize>() + key.len() + value.len();
        // The three other bytes are the attributes, the timestamp delta and the header count.
        let size = varint(length(len + 3));
        let [size, offset, key_len, value_len] =
            [&size, &numbers[0], &numbers[1], &numbers[2]].map(|(bytes, len)| &bytes[..*len]);
        for part in [size, &[0, 0], offset, key_len, key, value_len, value, &[0]] {
            self.records.extend_from_slice(part);
        }
        self.count += 1;
    }
}

impl Protocol for Batches {
    const LATENCY: LatencyKind = LatencyKind::Ack;

    fn encode(&mut self, record: OutgoingRecord<'_>, out: &mut Vec<u8>) -> u32 {
        self.push(record);
        if !record.tracked {
            return 0;
        }
        let (count, now) = (std::mem::take(&mut self.count), (unix_us() / 1000).to_be_bytes());
        // The attributes, the last offset delta, two timestamps, no producer, and the record count.
        let checked = [
            &[0; 2][..],
            &(count - 1).to_be_bytes(),
            &now,
            &now,
            &[0xFF; 14],
            &count.to_be_bytes(),
        ];
        let checked = checked.concat();
        let crc = crc32c::crc32c_append(crc32c::crc32c(&checked), &self.records).to_be_bytes();
        let len = length(9 + checked.len() + self.records.len());
        // The size of the batch, its base offset and length, no leader epoch, and format 2.
        let start = [&(len + 12).to_be_bytes()[..], &[0; 8], &len.to_be_bytes(), &[0xFF; 4], &[2]];
        write_request(out, PRODUCE, &[&self.head, &start.concat(), &crc, &checked, &self.records]);
        self.records.clear();
        1
    }

    fn decode(bytes: &mut &[u8]) -> Option<DeliveryOutcome> {
        // The topic's name follows the topic count, and precedes the partition count and the partition.
        Some(match error_code(read_response(bytes)?, 4, 8) {
            0 => Ok(0),
            UNKNOWN_TOPIC => Err("UnknownTopicOrPartition"),
            6 => Err("NotLeader"),
            7 => Err("RequestTimedOut"),
            10 => Err("MessageTooLarge"),
            29 => Err("TopicAuthorizationFailed"),
            _ => Err("KafkaError"),
        })
    }
}

/// Deletes and recreates the scenario's topic.
pub(crate) fn prepare(target: &RunTarget, scenario: &Scenario) -> Result<(), Failure> {
    remove(target)?;
    let replicas = i16::try_from(scenario.replicas).ok().filter(|it| *it > 0).unwrap_or(-1);
    let (partitions, replicas) = (scenario.partitions.to_be_bytes(), replicas.to_be_bytes());
    // The zeros encode empty lists of assignments and configs, and turn off the dry run.
    let body =
        [&ONE[..], &string(&target.log()), &partitions, &replicas, &[0; 8], &TIMEOUT_MS, &[0]];
    let clock = Clock::start();
    loop {
        match change_topic(target, CREATE_TOPICS, &body)? {
            0 => return Ok(()),
            TOPIC_EXISTS => wait(target, clock, "the previous topic was not deleted")?,
            code => return Err(refused(target, "create", code)),
        }
    }
}

/// Deletes the scenario's topic if it exists.
pub(crate) fn remove(target: &RunTarget) -> Result<(), Failure> {
    match change_topic(target, DELETE_TOPICS, &[&ONE, &string(&target.log()), &TIMEOUT_MS])? {
        0 | UNKNOWN_TOPIC => Ok(()),
        code => Err(refused(target, "delete", code)),
    }
}

fn refused(target: &RunTarget, verb: &str, code: i16) -> Failure {
    let hint = if code == INVALID_REPLICATION_FACTOR {
        "; --replicas exceeds the number of nodes"
    } else {
        ""
    };
    Failure::failed(format!(
        "cannot {verb} the topic {}: {}{hint}",
        target.log(),
        SourceError::Refused(code)
    ))
}

fn wait(target: &RunTarget, since: Clock, problem: &str) -> Result<(), Failure> {
    pause(POLL_INTERVAL);
    if since.elapsed() > DRAIN_MAX { Err(Failure::failed(problem)) } else { target.check() }
}

fn log_in(target: &RunTarget, address: &str) -> Result<TcpStream, Failure> {
    let stream = open(address)?;
    if let Some(login) = &target.login {
        Source::new(&stream)
            .log_in(Mechanism::ScramSha256, (&login.user, &login.password), rng::entropy_bytes())
            .map_err(|error| Failure::failed(error.to_string()))?;
    }
    Ok(stream)
}

/// Sends a request for one topic, and returns its error code.
fn change_topic(target: &RunTarget, api: [i16; 2], body: &[&[u8]]) -> Result<i16, Failure> {
    let (stream, mut request) = (log_in(target, target.first_address())?, Vec::new());
    write_request(&mut request, api, body);
    // The topic's name follows the throttle time and the topic count.
    Ok(exchange(&stream, &request, |mut bytes| Some(error_code(read_response(&mut bytes)?, 8, 0)))?)
}

fn write_request(out: &mut Vec<u8>, api: [i16; 2], body: &[&[u8]]) {
    // The correlation id is always 0, because the responses arrive in order.
    let head =
        [api.map(i16::to_be_bytes).as_flattened(), &[0; 4], &string("pyralog-bench")].concat();
    let len = head.len() + body.iter().map(|part| part.len()).sum::<usize>();
    for part in [&length(len).to_be_bytes()[..], &head].iter().chain(body) {
        out.extend_from_slice(part);
    }
}

/// Removes a complete response from `bytes`, and returns it without its size and correlation id.
fn read_response<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let len = u32::from_be_bytes(*bytes.first_chunk()?) as usize;
    Some(bytes.split_off(..4 + len)?.get(8..).unwrap_or_default())
}

/// Returns the error code that follows `before` bytes, a string, and `after` bytes. Returns -1 if the response is too
/// short.
fn error_code(response: &[u8], before: usize, after: usize) -> i16 {
    let field = |at: usize| response.get(at..)?.first_chunk().copied();
    let at = field(before).map(|len| before + 2 + usize::from(u16::from_be_bytes(len)) + after);
    at.and_then(field).map_or(-1, i16::from_be_bytes)
}

fn string(text: &str) -> Vec<u8> {
    [&length(text.len()).to_be_bytes()[2..], text.as_bytes()].concat()
}

fn length(len: usize) -> i32 {
    i32::try_from(len).expect("the scenario limits the size of an arrival")
}

/// Returns the bytes of a zigzag varint, and their number.
fn varint(number: i32) -> ([u8; 5], usize) {
    let (mut rest, mut bytes, mut len) =
        (((number << 1) ^ (number >> 31)).cast_unsigned(), [0; 5], 0);
    while rest >= 0x80 {
        bytes[len] = rest.to_le_bytes()[0] | 0x80;
        (rest, len) = (rest >> 7, len + 1);
    }
    bytes[len] = rest.to_le_bytes()[0];
    (bytes, len + 1)
}
