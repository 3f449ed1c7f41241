//! The `Fetch` API.
//!
//! All partitions are first read concurrently, without waiting. If they return fewer bytes than the client's minimum,
//! further reads wait for the next records of each partition.
//!
//! A consumer that names its rack is redirected by the leader to a follower in that rack (KIP-392). The follower serves
//! bounded reads, so one that falls behind or loses its leader sends the consumer back.

use std::cell::Cell;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, stream};
use pyralog_formats::ids::{LogId, Offset, PartitionId};
use pyralog_wire::Response;
use pyralog_wire::message::{Fetch, FetchFrom, Fetched, FindOffset, ReadLevel};

use crate::broker::{Broker, ask, partition};
use crate::codec::Pieces;
use crate::error;
use crate::limits::{ANSWER_BYTES_MAX, PARTITIONS_AT_ONCE, WAIT_MAX};
use crate::messages::{
    FetchPartition, FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData,
};
use crate::records::to_kafka_batches;

/// Minimum share of a response, in bytes, that each partition gets.
const PART_BYTES_MIN: usize = 64 << 10;

/// The read level on followers. It costs one query to the leader per partition every 5 s, which is ten idle fetches at
/// the clients' default wait.
const FOLLOWER_LEVEL: ReadLevel = ReadLevel::Bounded { staleness_ms: 5_000 };

/// The fetch parameters for one partition.
#[derive(Clone, Copy, Debug)]
struct PartitionFetch {
    /// The indexes of the topic and the partition in the response.
    response_index: (usize, usize),
    log: Result<LogId, i16>,
    index: i32,
    offset: i64,
    bytes_max: u32,
    /// The client's limit for the partition. `bytes_max` may be lower, to share the response among the partitions.
    client_bytes_max: usize,
    /// The read level, or the error if this broker does not serve the partition.
    level: Result<ReadLevel, i16>,
}

/// A response that is being filled.
struct PartialResponse {
    response: FetchResponse,
    bytes: usize,
    bytes_min: usize,
    bytes_max: usize,
    /// Whether a partition has failed, is redirected or has records that did not fit, so that waiting would only delay the client.
    is_final: bool,
}

impl PartialResponse {
    /// Adds the result of a read to its partition. Only the first records may exceed the client's size limits (KIP-74).
    fn add(&mut self, read: PartitionFetch, mut data: PartitionData) {
        let (topic, partition) = read.response_index;
        let entry = &mut self.response.responses[topic].partitions[partition];
        let (len, has_records) = (data.records.len(), entry.records.len() > 0);
        let has_failed = data.error_code != error::NONE;
        let exceeds_partition = has_records && len > read.bytes_max as usize;
        let exceeds_limit =
            entry.records.len() + len > read.client_bytes_max || self.bytes + len > self.bytes_max;
        if exceeds_partition || self.bytes > 0 && exceeds_limit {
            (data.records, self.is_final) = (Pieces::default(), true);
        }
        self.bytes += data.records.len();
        self.is_final |= has_failed || data.preferred_read_replica >= 0;
        // The client learns of a failure with its next fetch, after it has processed the earlier records.
        if !(has_failed && has_records) {
            data.records.0.splice(..0, entry.records.0.drain(..));
            *entry = data;
        }
    }

    fn is_ready(&self) -> bool {
        self.is_final || self.bytes >= self.bytes_min
    }
}

/// Handles a `Fetch` request.
pub(crate) async fn fetch(broker: Broker, request: FetchRequest, version: i16) -> FetchResponse {
    let mut answer = FetchResponse::default();
    if request.session_id != 0 {
        // Fetch sessions are not supported. This error makes the client fall back to full fetches.
        answer.error_code = error::FETCH_SESSION_NOT_FOUND;
        return answer;
    }
    let count: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
    let bytes = usize::try_from(request.max_bytes).unwrap_or(0).min(ANSWER_BYTES_MAX);
    let share = (bytes / count.max(1)).max(PART_BYTES_MIN).min(bytes);
    let enough = usize::try_from(request.min_bytes).unwrap_or(0).min(bytes);
    let (mut wanted, rack) = (Vec::new(), Some(&*request.rack_id).filter(|it| !it.is_empty()));
    for topic in request.topics {
        let log = broker.log(&topic.topic, topic.topic_id).await;
        let response_index = answer.responses.len();
        wanted.extend(topic.partitions.iter().enumerate().map(|(at, it)| {
            let FetchPartition { partition: index, fetch_offset: offset, .. } = *it;
            let client_bytes_max = usize::try_from(it.partition_max_bytes).unwrap_or(0);
            let bytes_max = u32::try_from(client_bytes_max.min(share).max(1)).unwrap_or(u32::MAX);
            let level = log.and_then(|log| read_level(&broker, rack, log, partition(index)?));
            PartitionFetch {
                response_index: (response_index, at),
                log,
                index,
                offset,
                bytes_max,
                client_bytes_max,
                level,
            }
        }));
        answer.responses.push(FetchableTopicResponse {
            topic: topic.topic,
            topic_id: topic.topic_id,
            partitions: vec![PartitionData::default(); topic.partitions.len()],
        });
    }
    let mut partial = PartialResponse {
        response: answer,
        bytes: 0,
        bytes_min: enough,
        bytes_max: bytes,
        is_final: false,
    };
    let continuations = read_all(&broker, wanted, rack, &mut partial).await;
    let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let wait_ms = u32::try_from(wait.min(WAIT_MAX).as_millis()).unwrap_or(u32::MAX);
    if !partial.is_ready() && wait_ms > 0 {
        wait_for_records(&broker, &continuations, wait_ms, &mut partial).await;
    }
    for topic in &mut partial.response.responses {
        for partition in &mut topic.partitions {
            partition.error_code =
                broker.partition_code(partition.error_code, topic.topic_id, version >= 6);
        }
    }
    partial.response
}

/// Returns the level at which this broker reads a partition for a consumer in `rack`. Fails if the consumer should fetch
/// from another node.
fn read_level(
    broker: &Broker,
    rack: Option<&str>,
    log: LogId,
    partition: PartitionId,
) -> Result<ReadLevel, i16> {
    if rack.is_some_and(|rack| broker.core.is_follower_in(rack, log, partition)) {
        return Ok(FOLLOWER_LEVEL);
    }
    broker.check_leader(log, partition).map(|()| ReadLevel::default())
}

/// Returns the broker to which a consumer in `rack` is redirected after a read with the result `data`.
async fn preferred_replica(
    broker: &Broker,
    rack: &str,
    wanted: PartitionFetch,
    data: &PartitionData,
) -> Option<i32> {
    let (log, partition) = (wanted.log.ok()?, partition(wanted.index).ok()?);
    match data.error_code {
        error::NONE => {
            let high = Offset::new(data.high_watermark.cast_unsigned());
            broker.core.preferred_follower(rack, log, partition, high).await
        }
        // Name the leader instead of the error, after which librdkafka 2.0 stays with the follower for five minutes.
        error::NOT_LEADER => broker.core.leader_from(rack, log, partition),
        _ => None,
    }
}

/// Reads all partitions without waiting, and returns the reads that continue where these have ended.
async fn read_all(
    broker: &Broker,
    wanted: Vec<PartitionFetch>,
    rack: Option<&str>,
    partial: &mut PartialResponse,
) -> Vec<PartitionFetch> {
    // Each partition returns at least one whole batch, so the per-partition byte limits alone do not bound the
    // response. Once the total reaches `ANSWER_BYTES_MAX`, skip the remaining partitions. Clients put the skipped
    // partitions first in their next fetch.
    let read_bytes = &Cell::new(0);
    let mut reading = stream::iter(wanted)
        .map(|wanted| async move {
            if read_bytes.get() >= ANSWER_BYTES_MAX {
                let partition_index = wanted.index;
                let data = PartitionData { partition_index, ..Default::default() };
                return (wanted, data, wanted);
            }
            let (mut data, next) = read(broker, wanted, 0).await;
            if let Some(rack) = rack
                && let Some(replica) = preferred_replica(broker, rack, wanted, &data).await
            {
                (data.error_code, data.records) = (error::NONE, Pieces::default());
                data.preferred_read_replica = replica;
            }
            read_bytes.set(read_bytes.get() + data.records.len());
            (wanted, data, next)
        })
        .buffered(PARTITIONS_AT_ONCE);
    let mut continuations = Vec::new();
    while let Some((wanted, data, next)) = reading.next().await {
        partial.add(wanted, data);
        continuations.push(next);
    }
    continuations
}

/// Continues to read the partitions until the response is ready, or `wait_ms` has passed.
async fn wait_for_records(
    broker: &Broker,
    partitions: &[PartitionFetch],
    wait_ms: u32,
    partial: &mut PartialResponse,
) {
    let deadline_ms = broker.host.now_ms() + i64::from(wait_ms);
    let reread = async |wanted, wait_ms| (wanted, read(broker, wanted, wait_ms).await);
    let mut waiting: FuturesUnordered<_> =
        partitions.iter().map(|it| reread(*it, wait_ms)).collect();
    while let Some((wanted, (data, next))) = waiting.next().await {
        partial.add(wanted, data);
        if partial.is_ready() {
            return;
        }
        let left_ms = u32::try_from(deadline_ms - broker.host.now_ms()).unwrap_or(0).min(wait_ms);
        if left_ms > 0 && next.offset > wanted.offset {
            waiting.push(reread(next, left_ms));
        }
    }
}

/// Calls [`read`] for the handlers of other requests.
pub(crate) async fn read_from(
    broker: &Broker,
    (log, index): (LogId, i32),
    offset: i64,
    bytes_max: u32,
    wait_ms: u32,
) -> PartitionData {
    let (response_index, client_bytes_max) = ((0, 0), bytes_max as usize);
    let (log, level) = (Ok(log), Ok(ReadLevel::default()));
    let wanted =
        PartitionFetch { response_index, log, index, offset, bytes_max, client_bytes_max, level };
    read(broker, wanted, wait_ms).await.0
}

/// Reads a partition from an offset, and waits up to `wait_ms` for records. Also returns the read that continues this one.
async fn read(
    broker: &Broker,
    wanted: PartitionFetch,
    wait_ms: u32,
) -> (PartitionData, PartitionFetch) {
    let failed = |error_code| (PartitionData { error_code, ..Default::default() }, wanted.offset);
    let (data, offset) = try_read(broker, wanted, wait_ms).await.unwrap_or_else(failed);
    let len = u32::try_from(data.records.len()).unwrap_or(u32::MAX);
    let next =
        PartitionFetch { offset, bytes_max: wanted.bytes_max.saturating_sub(len).max(1), ..wanted };
    (PartitionData { partition_index: wanted.index, ..data }, next)
}

/// Returns the records and the offset that follows them.
async fn try_read(
    broker: &Broker,
    wanted: PartitionFetch,
    wait_ms: u32,
) -> Result<(PartitionData, i64), i16> {
    let (log, partition, level) = (wanted.log?, partition(wanted.index)?, wanted.level?);
    let offset = u64::try_from(wanted.offset).map_err(|_| error::OFFSET_OUT_OF_RANGE)?;
    let from = FetchFrom::Offset(Offset::new(offset));
    let bytes_min = u32::from(wait_ms > 0);
    let fetch =
        Fetch { log, partition, from, bytes_min, bytes_max: wanted.bytes_max, wait_ms, level };
    let (Fetched { low, high, .. }, ours) = match broker.ask(fetch.into(), Vec::new()).await.await {
        Ok((Response::Fetch(fetched), ours)) => (fetched, ours),
        Ok((other, _)) => unreachable!("unexpected response kind {} for a fetch", other.kind()),
        Err(refused) => {
            let code = error::of_read(&refused);
            if code != error::OFFSET_OUT_OF_RANGE {
                tracing::debug!(%refused, "a Kafka fetch failed");
                return Err(code);
            }
            // `OFFSET_OUT_OF_RANGE` makes the consumer reset its offset, so a deposed leader that merely lacks the
            // records must not send that code. Confirm the range with a linearizable read first.
            let level = ReadLevel::Linearizable;
            let find = FindOffset { log, partition, at: FetchFrom::Latest, level };
            let (found, _) = ask!(broker, FindOffset, find).map_err(|it| error::of_read(&it))?;
            if (found.low..=found.high).contains(&Offset::new(offset)) {
                return Err(error::NOT_LEADER);
            }
            let data = PartitionData {
                error_code: code,
                high_watermark: found.high.get().cast_signed(),
                log_start_offset: found.low.get().cast_signed(),
                ..Default::default()
            };
            return Ok((data, wanted.offset));
        }
    };
    let (records, next) =
        to_kafka_batches(&ours, wanted.bytes_max as usize, broker.timestamp_type(log)).map_err(
            |problem| {
                tracing::warn!(%problem, "cannot read records for a Kafka client");
                error::CORRUPT_MESSAGE
            },
        )?;
    let data = PartitionData {
        high_watermark: high.get().cast_signed(),
        last_stable_offset: high.get().cast_signed(),
        log_start_offset: low.get().cast_signed(),
        records,
        ..Default::default()
    };
    Ok((data, next.map_or(wanted.offset, |it| it.get().cast_signed())))
}
