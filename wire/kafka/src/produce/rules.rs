//! The topic configs that apply to each produced batch: its maximum size and its timestamps.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use pyralog_formats::batch::kafka::{BadRecords, KafkaBatch};
use pyralog_formats::ids::LogId;
use pyralog_formats::limits::KAFKA_RECORDS_BYTES_MAX;

use crate::broker::Broker;
use crate::configs::definitions::{MESSAGE_BYTES, TIMESTAMP_AFTER, TIMESTAMP_BEFORE};
use crate::error::{self, KafkaError};
use crate::records::{TimestampType, set_append_time};

/// The timestamp of a record whose producer has set none.
const NO_TIMESTAMP: i64 = -1;

/// The rules of one topic, at the time of one request.
#[derive(Debug, Default)]
pub(super) struct BatchRules {
    bytes_max: Option<i64>,
    /// The valid timestamps in milliseconds, if the topic limits them.
    times: Option<RangeInclusive<i64>>,
    /// The timestamp that replaces those of the producer, if the topic uses `LogAppendTime`.
    pub(super) append_time_ms: Option<i64>,
}

impl BatchRules {
    pub(super) fn of(broker: &Broker, log: LogId) -> Self {
        let number = |name| broker.core.property(log, name)?.parse::<i64>().ok();
        let now = || broker.host.now_ms();
        let times =
            match [TIMESTAMP_BEFORE, TIMESTAMP_AFTER].map(|it| number(it).unwrap_or(i64::MAX)) {
                [i64::MAX, i64::MAX] => None,
                [before, after] => Some(now().saturating_sub(before)..=now().saturating_add(after)),
            };
        let append_time_ms = (broker.timestamp_type(log) == TimestampType::Append).then(now);
        Self { bytes_max: number(MESSAGE_BYTES), times, append_time_ms }
    }

    /// Checks a batch, and returns the batch to store.
    pub(super) fn apply<'a>(&self, records: &'a [u8]) -> Result<Cow<'a, [u8]>, KafkaError> {
        let len = i64::try_from(records.len()).unwrap_or(i64::MAX);
        if let Some(max) = self.bytes_max.filter(|max| len > *max) {
            let text =
                format!("the batch has {len} bytes, but the topic's {MESSAGE_BYTES} is {max}");
            return Err((error::MESSAGE_TOO_LARGE, text));
        }
        let bad = |bad: BadRecords| (error::of_records(&bad), bad.to_string());
        // The checksum is verified first, because a new checksum or a timestamp error would hide corruption.
        let verified =
            || KafkaBatch::parse(records).and_then(|it| it.verify().map(|_| it)).map_err(bad);
        if let Some(time) = self.append_time_ms {
            verified()?;
            let mut stamped = records.to_vec();
            set_append_time(&mut stamped, time);
            return Ok(stamped.into());
        }
        let Some(times) = &self.times else { return Ok(records.into()) };
        let mut invalid = None;
        let checked = verified()?.each(KAFKA_RECORDS_BYTES_MAX, |_, record| {
            let time = record?.create_time.get().div_euclid(1000);
            invalid = invalid.or((time != NO_TIMESTAMP && !times.contains(&time)).then_some(time));
            Ok(())
        });
        checked.map_err(bad)?;
        invalid.map_or(Ok(records.into()), |time| {
            let text =
                format!("a record has the timestamp {time}, but the topic accepts only {times:?}");
            Err((error::INVALID_TIMESTAMP, text))
        })
    }
}
