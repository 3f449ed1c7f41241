//! Looks up offsets by timestamp and by leader epoch.

use futures_util::{StreamExt, stream};
use pyralog_formats::batch::{Decoder, Items, RecordView};
use pyralog_formats::ids::{LogId, Offset, Timestamp};
use pyralog_wire::ErrorCode;
use pyralog_wire::message::{Fetch, FetchFrom, Fetched, FindOffset, OffsetFound, ReadLevel};

use crate::broker::{Broker, ask, partition};
use crate::error;
use crate::limits::PARTITIONS_AT_ONCE;
use crate::messages::{
    EpochEndOffset, ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest,
    ListOffsetsResponse, ListOffsetsTopicResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult,
};

const END: i64 = -1;
const BEGINNING: i64 = -2;
const GREATEST_TIMESTAMP: i64 = -3;
// The offsets of tiered storage. A client reads tiered records like local ones, so all records are reported as local.
const LOCAL_BEGINNING: i64 = -4;
const LAST_TIERED: i64 = -5;
const FIRST_PENDING_UPLOAD: i64 = -6;

/// The offset and the timestamp in a response if there is no such record.
const NOT_FOUND: (i64, i64) = (-1, -1);

/// Handles `ListOffsets`.
pub(crate) async fn list(
    broker: Broker,
    request: ListOffsetsRequest,
    version: i16,
) -> ListOffsetsResponse {
    let mut answer = ListOffsetsResponse::default();
    for topic in request.topics {
        let log = broker.log(&topic.name, 0).await;
        let partitions = stream::iter(topic.partitions).map(|asked| {
            let broker = &broker;
            async move {
                let found = match log {
                    Ok(log) => look_up(broker, log, &asked, version).await,
                    Err(code) => Err(code),
                };
                let (offset, timestamp) = found.unwrap_or(NOT_FOUND);
                ListOffsetsPartitionResponse {
                    partition_index: asked.partition_index,
                    error_code: found.err().unwrap_or(error::NONE),
                    timestamp,
                    offset,
                    leader_epoch: -1,
                }
            }
        });
        let partitions = partitions.buffered(PARTITIONS_AT_ONCE).collect().await;
        answer.topics.push(ListOffsetsTopicResponse { name: topic.name, partitions });
    }
    answer
}

/// Returns the offset and the timestamp for one partition of a `ListOffsets` request.
async fn look_up(
    broker: &Broker,
    log: LogId,
    asked: &ListOffsetsPartition,
    version: i16,
) -> Result<(i64, i64), i16> {
    let at =
        async |timestamp| find(broker, log, &ListOffsetsPartition { timestamp, ..*asked }).await;
    match (asked.timestamp, version) {
        (GREATEST_TIMESTAMP, 7..) => {
            // Bisects the timestamps. A probe above the greatest one needs only the index.
            let (mut greatest, mut high) = (NOT_FOUND, i64::MAX / 1000);
            while greatest.1 < high {
                let middle = high - (high - greatest.1) / 2;
                match at(middle).await? {
                    NOT_FOUND => high = middle - 1,
                    found => greatest = found,
                }
            }
            Ok(greatest)
        }
        (LOCAL_BEGINNING, 8..) => at(BEGINNING).await,
        (LAST_TIERED, 9..) | (FIRST_PENDING_UPLOAD, 11..) => at(END).await.map(|_| NOT_FOUND),
        (timestamp, _) => at(timestamp).await,
    }
}

/// Handles `OffsetForLeaderEpoch` by reporting that every epoch extends to the end of its partition. That is safe
/// because consumers receive only committed records, which no failover truncates.
pub(crate) async fn epoch_ends(
    broker: Broker,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut answer = OffsetForLeaderEpochResponse::default();
    for topic in request.topics {
        let (broker, log) = (&broker, broker.log(&topic.topic, 0).await);
        let partitions = stream::iter(topic.partitions).map(|asked| async move {
            let (partition, leader_epoch) = (asked.partition, asked.leader_epoch);
            match async { end_for_validation(broker, log?, partition).await }.await {
                Ok(end_offset) => {
                    EpochEndOffset { error_code: error::NONE, partition, leader_epoch, end_offset }
                }
                Err(error_code) => EpochEndOffset { error_code, partition, ..Default::default() },
            }
        });
        let partitions = partitions.buffered(PARTITIONS_AT_ONCE).collect().await;
        answer.topics.push(OffsetForLeaderTopicResult { topic: topic.topic, partitions });
    }
    answer
}

/// Returns an offset that no consumer of the partition has passed.
async fn end_for_validation(broker: &Broker, log: LogId, index: i32) -> Result<i64, i16> {
    let latest =
        ListOffsetsPartition { partition_index: index, timestamp: END, ..Default::default() };
    let (end, _) = find(broker, log, &latest).await?;
    // A new leader may still hide transactional records that the previous leader has already exposed, so a consumer may
    // be past `end`. To detect that case, read beyond `end`. A leader that hides such records responds with `Busy`.
    let from = FetchFrom::Offset(Offset::new(end.unsigned_abs() + 1));
    let (partition, level) = (partition(index)?, ReadLevel::default());
    let probe = Fetch { log, partition, from, bytes_min: 0, bytes_max: 1, wait_ms: 0, level };
    let is_held_back = ask!(broker, Fetch, probe).is_err_and(|it| it.is(ErrorCode::Busy));
    Ok(if is_held_back { i64::MAX } else { end })
}

/// Returns the requested offset and the timestamp of its record. Both are -1 if no record is at or after the requested
/// timestamp.
async fn find(
    broker: &Broker,
    log: LogId,
    asked: &ListOffsetsPartition,
) -> Result<(i64, i64), i16> {
    let partition = partition(asked.partition_index)?;
    broker.check_leader(log, partition)?;
    let at = match asked.timestamp {
        END => FetchFrom::Latest,
        BEGINNING => FetchFrom::Earliest,
        time @ 0.. => FetchFrom::Time(Timestamp::new(time.saturating_mul(1000))),
        _ => return Err(error::UNSUPPORTED_VERSION),
    };
    // Use a linearizable read, because a deposed leader would report an end offset that excludes acknowledged records.
    let find = FindOffset { log, partition, at, level: ReadLevel::Linearizable };
    let (found, _) = ask!(broker, FindOffset, find).map_err(|refused| error::of_read(&refused))?;
    let OffsetFound { offset, high, .. } = found;
    let FetchFrom::Time(time) = at else { return Ok((offset.get().cast_signed(), -1)) };
    // `offset` is only the start of the batch, so the exact record is found by scanning.
    let mut from = offset;
    while from < high {
        let at = FetchFrom::Offset(from);
        let (bytes_min, bytes_max, wait_ms, level) = (0, 1, 0, ReadLevel::default());
        let fetch = Fetch { log, partition, from: at, bytes_min, bytes_max, wait_ms, level };
        let fetched = ask!(broker, Fetch, fetch).map_err(|refused| error::of_read(&refused))?;
        let (Fetched { next_offset, .. }, records) = fetched;
        let mut decoder = Decoder::new();
        for batch in Items::new(&records).batches().flatten() {
            let rows = decoder.rows(&batch).map_err(|_damaged| error::CORRUPT_MESSAGE)?;
            let late = |row: &RecordView<'_>| row.offset >= from && row.create_time >= time;
            if let Some(row) = rows.iter().find(late) {
                return Ok((
                    row.offset.get().cast_signed(),
                    row.create_time.get().div_euclid(1000),
                ));
            }
        }
        from = next_offset;
    }
    Ok(NOT_FOUND)
}
