//! The `Fetch` API.
//!
//! All partitions are first read concurrently, without waiting. If they return fewer bytes than the client's minimum,
//! they are read again, and each read waits for its part of that minimum.

use std::cell::Cell;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, stream};
use pyralog_formats::ids::{LogId, Offset};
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

/// The fetch parameters for one partition.
#[derive(Clone, Copy, Debug)]
struct PartitionFetch {
    /// The indexes of the topic and the partition in the response.
    response_index: (usize, usize),
    log: Result<LogId, i16>,
    index: i32,
    offset: i64,
    /// The size for which a read that may wait does wait.
    bytes_min: u32,
    bytes_max: u32,
}

/// The result of reading one partition.
struct PartitionRead {
    data: PartitionData,
    /// Whether the size limit kept the read from returning all records.
    has_more: bool,
}

/// A response that is being filled.
struct PartialResponse {
    response: FetchResponse,
    bytes: usize,
    bytes_min: usize,
    bytes_max: usize,
    /// Whether a partition has failed or has records that did not fit, so that waiting would only delay the client.
    is_final: bool,
}

impl PartialResponse {
    /// Sets or replaces a partition's result. Only the first records may exceed the response's size limit (KIP-74).
    fn put(&mut self, (topic, partition): (usize, usize), read: PartitionRead) {
        let PartitionRead { mut data, has_more } = read;
        let entry = &mut self.response.responses[topic].partitions[partition];
        self.bytes -= entry.records.len();
        if self.bytes > 0 && self.bytes + data.records.len() > self.bytes_max {
            (data.records, self.is_final) = (Pieces::default(), true);
        }
        self.bytes += data.records.len();
        self.is_final |= has_more || data.error_code != error::NONE;
        *entry = data;
    }

    fn is_ready(&self) -> bool {
        self.is_final || self.bytes >= self.bytes_min
    }
}

/// Handles a `Fetch` request.
pub(crate) async fn fetch(broker: Broker, request: FetchRequest) -> FetchResponse {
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
    let mut wanted = Vec::new();
    for topic in request.topics {
        let log = broker.log(&topic.topic, topic.topic_id).await;
        let response_index = answer.responses.len();
        wanted.extend(topic.partitions.iter().enumerate().map(|(at, it)| {
            let FetchPartition { partition: index, fetch_offset: offset, .. } = *it;
            let most = usize::try_from(it.partition_max_bytes).unwrap_or(0).min(share).max(1);
            let [bytes_min, bytes_max] = [enough.div_ceil(count).min(most), most]
                .map(|it| u32::try_from(it).unwrap_or(u32::MAX));
            let log = log.and_then(|log| broker.check_leader(log, partition(index)?).map(|()| log));
            PartitionFetch {
                response_index: (response_index, at),
                log,
                index,
                offset,
                bytes_min,
                bytes_max,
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
    // Each partition returns at least one whole batch, so the per-partition byte limits alone do not bound the
    // response. Once the total reaches `ANSWER_BYTES_MAX`, skip the remaining partitions. Clients put the skipped
    // partitions first in their next fetch.
    let read_bytes = Cell::new(0);
    let mut reading = stream::iter(wanted.iter().copied())
        .map(|wanted| {
            let (broker, read_bytes) = (&broker, &read_bytes);
            async move {
                if read_bytes.get() >= ANSWER_BYTES_MAX {
                    let partition_index = wanted.index;
                    let data = PartitionData { partition_index, ..Default::default() };
                    return (wanted, PartitionRead { data, has_more: true });
                }
                let read = read(broker, wanted, 0).await;
                read_bytes.set(read_bytes.get() + read.data.records.len());
                (wanted, read)
            }
        })
        .buffered(PARTITIONS_AT_ONCE);
    while let Some((wanted, data)) = reading.next().await {
        partial.put(wanted.response_index, data);
    }
    let wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let wait_ms = u32::try_from(wait.min(WAIT_MAX).as_millis()).unwrap_or(u32::MAX);
    if !partial.is_ready() && wait_ms > 0 {
        wait_for_records(&broker, &wanted, wait_ms, &mut partial).await;
    }
    partial.response
}

/// Reads the partitions again until the response is ready, or `wait_ms` has passed.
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
    while let Some((wanted, data)) = waiting.next().await {
        partial.put(wanted.response_index, data);
        if partial.is_ready() {
            return;
        }
        // The other partitions may stay empty. Doubling the minimum bounds the number of reads.
        let left_ms = u32::try_from(deadline_ms - broker.host.now_ms()).unwrap_or(0).min(wait_ms);
        if left_ms > 0 && wanted.bytes_min < wanted.bytes_max {
            let bytes_min = wanted.bytes_min.saturating_mul(2).min(wanted.bytes_max);
            waiting.push(reread(PartitionFetch { bytes_min, ..wanted }, left_ms));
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
    read(
        broker,
        PartitionFetch {
            response_index: (0, 0),
            log: Ok(log),
            index,
            offset,
            bytes_min: 1,
            bytes_max,
        },
        wait_ms,
    )
    .await
    .data
}

/// Reads a partition from an offset, and waits up to `wait_ms` for records.
async fn read(broker: &Broker, wanted: PartitionFetch, wait_ms: u32) -> PartitionRead {
    let failed = |error_code| (PartitionData { error_code, ..Default::default() }, false);
    let (data, has_more) = try_read(broker, wanted, wait_ms).await.unwrap_or_else(failed);
    PartitionRead { data: PartitionData { partition_index: wanted.index, ..data }, has_more }
}

async fn try_read(
    broker: &Broker,
    wanted: PartitionFetch,
    wait_ms: u32,
) -> Result<(PartitionData, bool), i16> {
    let (log, partition) = (wanted.log?, partition(wanted.index)?);
    let offset = u64::try_from(wanted.offset).map_err(|_| error::OFFSET_OUT_OF_RANGE)?;
    let (from, level) = (FetchFrom::Offset(Offset::new(offset)), ReadLevel::default());
    let bytes_min = if wait_ms > 0 { wanted.bytes_min } else { 0 };
    let fetch =
        Fetch { log, partition, from, bytes_min, bytes_max: wanted.bytes_max, wait_ms, level };
    let (Fetched { low, high, next_offset, .. }, ours) =
        match broker.ask(fetch.into(), Vec::new()).await.await {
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
                let (found, _) =
                    ask!(broker, FindOffset, find).map_err(|it| error::of_read(&it))?;
                if (found.low..=found.high).contains(&Offset::new(offset)) {
                    return Err(error::NOT_LEADER);
                }
                let data = PartitionData {
                    error_code: code,
                    high_watermark: found.high.get().cast_signed(),
                    log_start_offset: found.low.get().cast_signed(),
                    ..Default::default()
                };
                return Ok((data, false));
            }
        };
    let records = to_kafka_batches(&ours, wanted.bytes_max as usize).map_err(|problem| {
        tracing::warn!(%problem, "cannot read records for a Kafka client");
        error::CORRUPT_MESSAGE
    })?;
    let data = PartitionData {
        high_watermark: high.get().cast_signed(),
        last_stable_offset: high.get().cast_signed(),
        log_start_offset: low.get().cast_signed(),
        records,
        ..Default::default()
    };
    Ok((data, next_offset < high && ours.len() >= wanted.bytes_max as usize / 2))
}
