//! Detects keys that a compacted topic has deleted, and that the log still has.
//!
//! Kafka removes a tombstone after `delete.retention.ms`. A migration that has copied a value, but reaches its tombstone
//! later than that, would keep the key forever.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use pyralog_client::{Offset, StartFrom};
use pyralog_formats::quantity::counted;
use pyralog_text::exit::Failure;

use super::{MigrationError, PartitionMigrator, delete_hint, hash_of};
use crate::migrate::copy::{BrokerConnection, may_refetch, withheld};
use crate::stopwatch::Stopwatch;

impl PartitionMigrator {
    /// Compares the keys of the log with those of the topic, unless all records were copied well within `retention`.
    pub(in crate::migrate) fn check_deletions(
        &mut self,
        source: &mut BrokerConnection,
        retention: Duration,
        patience: Duration,
    ) -> Result<(), MigrationError> {
        let low = self.client.find_offset(&self.topic, self.number(), StartFrom::Earliest)?.offset;
        let from = low.max(self.start);
        if from >= self.end {
            return Ok(());
        }
        let last = Offset::new(self.end.get() - 1);
        let mut copied_at = |offset: Offset| {
            let first = self.visit(offset..Offset::new(offset.get() + 1), |_, _| {})?;
            Ok::<_, MigrationError>(first.map(|it| it.append_time))
        };
        let times = copied_at(from)?.zip(copied_at(last)?);
        // Half of the retention allows for the time between a fetch and its append.
        if times.is_some_and(|(first, last)| {
            Duration::from_micros(last.since_us(first)) < retention / 2
        }) {
            return Ok(());
        }
        // The log may compact a value and its tombstone during a comparison, so a second one must agree.
        if self.count_deleted_keys(source, from, patience)? == 0 {
            return Ok(());
        }
        match self.count_deleted_keys(source, from, patience)? {
            0 => Ok(()),
            count => {
                let text = format!(
                    "the log has {} whose tombstones Kafka has removed",
                    counted(count as u64, "deleted key")
                );
                Err(MigrationError::Destination(
                    Failure::failed(text).hint(delete_hint(&self.topic)),
                ))
            }
        }
    }

    /// Counts the keys whose last record in the log is a value, although Kafka has neither that record nor a later one.
    fn count_deleted_keys(
        &mut self,
        source: &mut BrokerConnection,
        mut from: Offset,
        patience: Duration,
    ) -> Result<usize, MigrationError> {
        let (mut suspects, mut idle) = (BTreeSet::new(), Stopwatch::start());
        loop {
            let wanted = std::iter::once((&*self.topic, self.partition, from));
            let fetched = source.fetch(wanted, Duration::ZERO)?.pop().transpose();
            let fetched = match fetched.map_err(|(.., error)| error)? {
                Some(fetched) if !fetched.is_empty() => fetched,
                _ if may_refetch(&idle, patience) => continue,
                _ => return Err(withheld(from, self.end.max(from)).into()),
            };
            let mut theirs = HashMap::new();
            let next = fetched.each(from, |(offset, _, record)| {
                theirs.insert(offset, record.ok().map(|it| hash_of(&it.key)));
                Ok::<_, MigrationError>(())
            })?;
            self.visit(from..next.min(self.end), |offset, record| {
                if record.value.is_none() {
                    suspects.remove(&hash_of(&record.key));
                } else if offset >= from && !theirs.contains_key(&offset) {
                    suspects.insert(hash_of(&record.key));
                }
            })?;
            for key in theirs.values().flatten() {
                suspects.remove(key);
            }
            if next >= fetched.stable || next >= self.end && suspects.is_empty() {
                return Ok(suspects.len());
            }
            (from, idle) = (next, Stopwatch::start());
        }
    }
}
