//! Finds the offsets at which the newest records of a log start.
//!
//! `last:10` means the ten most recently appended records across all partitions, like `tail` for a file. These records
//! cannot be found from offsets alone, because partitions differ in length and compaction leaves gaps. This module
//! therefore reads the newest records of each partition and selects the newest among them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientError, ConsumerConfig, Offset, OnOutOfRange, PartitionId, StartFrom, Stop, Timestamp,
};

/// Factor by which the scanned offset range grows when it holds fewer records than requested.
const SPAN_GROWTH: u64 = 8;

/// Returns the start offset in each partition for reading the newest `count` records. An empty `partitions` means all
/// partitions.
///
/// # Errors
/// Fails if the log or one of the partitions does not exist or cannot be read.
pub(crate) fn starts(
    client: &Client,
    log: &str,
    partitions: &[PartitionId],
    count: u64,
) -> Result<BTreeMap<PartitionId, Offset>, ClientError> {
    let mut starts = BTreeMap::new();
    let mut newest = BinaryHeap::new();
    for info in client.describe_log(log)?.partitions {
        if !partitions.is_empty() && !partitions.contains(&info.partition) {
            continue;
        }
        starts.insert(info.partition, info.high);
        for (appended, offset) in tail(client, log, info.partition, info.low..info.high, count)? {
            newest.push(Reverse((appended, info.partition, offset)));
            if newest.len() as u64 > count {
                newest.pop();
            }
        }
    }
    for Reverse((_, partition, offset)) in newest {
        starts.entry(partition).and_modify(|start| *start = offset.min(*start));
    }
    Ok(starts)
}

/// Returns the append times and offsets of the last `count` records of a partition.
fn tail(
    client: &Client,
    log: &str,
    partition: PartitionId,
    offsets: std::ops::Range<Offset>,
    count: u64,
) -> Result<VecDeque<(Timestamp, Offset)>, ClientError> {
    let (low, high) = (offsets.start.get(), offsets.end.get());
    let mut span = count;
    loop {
        let from = high.saturating_sub(span).max(low);
        let records = read(client, log, partition, from.into(), count)?;
        if records.len() as u64 >= count || from == low {
            return Ok(records);
        }
        span = span.saturating_mul(SPAN_GROWTH);
    }
}

fn read(
    client: &Client,
    log: &str,
    partition: PartitionId,
    from: Offset,
    count: u64,
) -> Result<VecDeque<(Timestamp, Offset)>, ClientError> {
    let config = ConsumerConfig {
        from: StartFrom::Offset(from),
        partitions: vec![partition],
        stop: Stop::AtEnd,
        // Retention may delete the records at the start offset before they are read.
        on_out_of_range: OnOutOfRange::Earliest,
        ..ConsumerConfig::default()
    };
    let mut consumer = client.consumer(log, config)?;
    let (mut records, mut latest) = (VecDeque::new(), Timestamp::MIN);
    loop {
        match consumer.next() {
            Ok(None) => return Ok(records),
            Ok(Some(batch)) => {
                // Use the running maximum of the append times. It preserves the order within a partition even if the
                // clock was set back.
                latest = latest.max(batch.append_time());
                for record in batch.records() {
                    records.push_back((latest, record.offset));
                    if records.len() as u64 > count {
                        records.pop_front();
                    }
                }
            }
            // Skip the corruption silently. `consume` reports it later, when it reads the same range.
            Err(error) => consumer.skip(&error).map_err(|_| error)?,
        }
    }
}
