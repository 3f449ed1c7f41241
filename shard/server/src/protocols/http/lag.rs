//! Computes the lag of consumer groups.
//!
//! The HTTP listener reads the offsets log incrementally: the first scrape reads all of it, and later scrapes read only
//! new commits. Each node reports the lag for the partitions that it leads, so the sum over all nodes is the total lag.

use std::collections::BTreeMap;

use pyralog_log::batch::{Decoder, Items};
use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_wire::message::{Fetch, FetchFrom, Metadata, ReadLevel};
use pyralog_wire::name::POSITIONS_LOG;
use pyralog_wire::positions::{PositionKey, Subject, decode_position};
use pyralog_wire::{ErrorReply, Response, Service};

use crate::limits::{FOLLOWED_POSITIONS_MAX, POSITIONS_READ_BYTES};
use crate::metrics::{GroupLag, PartitionSnapshot};

/// The committed offsets of all consumer groups, as of the last scrape.
#[derive(Debug, Default)]
pub(super) struct ConsumerLagTracker {
    /// The id of the offsets log.
    log: Option<LogId>,
    /// The next offset to read from the offsets log.
    next: Offset,
    /// The committed offsets, keyed by consumer group and log.
    committed: BTreeMap<(String, LogId), BTreeMap<PartitionId, Offset>>,
    /// The total number of committed offsets.
    count: usize,
}

impl ConsumerLagTracker {
    /// Reads the commits since the last call. The future is cancel-safe.
    pub(super) async fn follow(&mut self, service: &dyn Service) -> Result<(), ErrorReply> {
        let names = vec![POSITIONS_LOG.to_owned()];
        let reply = service.call(Metadata { names }.into(), Vec::new()).await?;
        let Response::Metadata(found) = reply.response else {
            unreachable!("a response has the same kind as its request")
        };
        let log = found.logs.first().map(|log| log.id);
        if log != self.log {
            *self = Self { log, ..Self::default() };
        }
        let Some(log) = log else { return Ok(()) };
        while self.count <= FOLLOWED_POSITIONS_MAX {
            let is_first = self.next == Offset::ZERO;
            let from = if is_first { FetchFrom::Earliest } else { FetchFrom::Offset(self.next) };
            let fetch = Fetch {
                log,
                partition: PartitionId::ZERO,
                from,
                bytes_min: 0,
                bytes_max: POSITIONS_READ_BYTES,
                wait_ms: 0,
                level: ReadLevel::default(),
            };
            let reply = service.call(fetch.into(), Vec::new()).await?;
            let Response::Fetch(fetched) = reply.response else {
                unreachable!("a response has the same kind as its request")
            };
            self.take(&reply.payload.concat());
            self.next = fetched.next_offset;
            if fetched.next_offset >= fetched.high {
                break;
            }
        }
        Ok(())
    }

    fn take(&mut self, records: &[u8]) {
        let mut decoder = Decoder::new();
        for batch in Items::new(records).batches().flatten() {
            let Ok(rows) = decoder.rows(&batch) else { continue };
            for row in rows.iter() {
                let Some(key) = row.key.and_then(PositionKey::decode) else { continue };
                let Subject::Position(log, partition) = key.subject else { continue };
                let of = self.committed.entry((key.group, log)).or_default();
                self.count -= of.len();
                match row.value.and_then(decode_position) {
                    Some(next) => of.insert(partition, next),
                    None => of.remove(&partition),
                };
                self.count += of.len();
            }
        }
    }

    /// Returns the number of unread records per consumer group and log, for the partitions that this node leads. The
    /// result is empty if there are too many committed offsets to track.
    pub(super) fn lags(&self, partitions: &[&PartitionSnapshot]) -> Vec<GroupLag> {
        if self.count > FOLLOWED_POSITIONS_MAX {
            return Vec::new();
        }
        let mut led: BTreeMap<LogId, Vec<&PartitionSnapshot>> = BTreeMap::new();
        for partition in partitions.iter().filter(|partition| partition.is_led) {
            led.entry(partition.log).or_default().push(partition);
        }
        let groups = self.committed.iter().filter(|(_, committed)| !committed.is_empty());
        let lags = groups.filter_map(|((group, log), committed)| {
            let partitions = led.get(log)?;
            let left = partitions.iter().map(|partition| {
                let next = committed.get(&partition.partition).copied().unwrap_or_default();
                partition.high.get().saturating_sub(next.max(partition.low).get())
            });
            let log = partitions.first()?.name.clone();
            Some(GroupLag { group: group.clone(), log, records: left.sum() })
        });
        lags.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder};
    use pyralog_log::ids::Timestamp;
    use pyralog_wire::positions::encode_position;

    fn commit(positions: &mut ConsumerLagTracker, partition: u32, next: Option<u64>) {
        let subject = Subject::Position(LogId::new(7), PartitionId::new(partition));
        let key = PositionKey { group: "g".to_owned(), subject }.encode();
        let value = next.map(|next| encode_position(Offset::new(next)));
        let value = value.as_ref().map(|value| &value[..]);
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        let create_time = Timestamp::new(1);
        builder.push(&Record { key: Some(&key), value, create_time, headers: &[] }).unwrap();
        positions.take(&builder.finish(None).unwrap());
    }

    #[test]
    fn a_group_lacks_what_it_has_not_committed_of_partitions_that_are_led_here() {
        let partition = |number, low, is_led| PartitionSnapshot {
            log: LogId::new(7),
            name: "orders".to_owned(),
            partition: PartitionId::new(number),
            low: Offset::new(low),
            high: Offset::new(100),
            is_led,
            ..PartitionSnapshot::default()
        };
        let all = [partition(0, 0, true), partition(1, 90, true), partition(2, 0, false)];
        let all: Vec<_> = all.iter().collect();
        let mut positions = ConsumerLagTracker::default();
        assert_eq!(positions.lags(&all), []);
        commit(&mut positions, 0, Some(30));
        commit(&mut positions, 0, Some(40));
        let lag = |records| GroupLag { group: "g".to_owned(), log: "orders".to_owned(), records };
        assert_eq!(positions.lags(&all), [lag(60 + 10)]);
        commit(&mut positions, 0, None);
        assert_eq!((positions.lags(&all), positions.count), (vec![], 0));
    }
}
