//! Access to one incarnation of a log on behalf of a remote client that keeps its own producer session and positions.
//!
//! The caller keeps no state between requests. Each numbered request is an epoch of the producer session, and its batch
//! for each partition starts at sequence number 0. A partition therefore recognizes a repeated request, rejects a request
//! that a later one has overtaken, and never sees a gap after a request that has failed or skipped the partition.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;

use futures_util::future::join_all;
use pyralog_formats::batch::{BuilderConfig, Record as Row, RowsBuilder, Session};
use pyralog_formats::ids::{Offset, PartitionId, SessionId};
use pyralog_wire::message::Append;

use crate::client::Client;
use crate::config::{ConsumerConfig, StartFrom};
use crate::consumer::Consumer;
use crate::error::ClientError;
use crate::limits::BATCH_BYTES_MAX;
use crate::partitioner::KeyPartitioner;
use crate::record::Record;
use crate::requests::{RoutedLog, answer};

/// The number of epochs of a session that requests use. The server reserves the higher ones for Kafka clients.
const EPOCHS: u64 = 1 << 31;

/// A log whose requests fail if another log has replaced it.
#[derive(Debug)]
pub struct PinnedLog {
    client: Client,
    log: RoutedLog,
}

/// The values that identify a request of a producer. A retry must repeat them, and the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendNumber {
    /// The producer's random session id.
    pub session: NonZeroU64,
    /// The number of the request within the session.
    pub sequence: u64,
    /// The number of partitions among which the records are divided. The log may have gained more since.
    pub partitions: u32,
}

/// The failure of [`PinnedLog::append`].
#[derive(Clone, Debug)]
pub struct AppendFailure {
    /// The error of the first partition that has failed.
    pub error: ClientError,
    /// Whether this call may have stored some of the records.
    pub maybe_appended: bool,
}

impl From<ClientError> for AppendFailure {
    fn from(error: ClientError) -> Self {
        Self { error, maybe_appended: false }
    }
}

impl AppendNumber {
    /// Returns the session of the request's batches. A session that has used all its epochs continues under the next id.
    fn batch_session(self) -> Session {
        let id = self.session.saturating_add(self.sequence / EPOCHS).get();
        let epoch = u32::try_from(self.sequence % EPOCHS).expect("the remainder has 31 bits");
        Session { id: SessionId::new(id), epoch, first_sequence: 0 }
    }

    fn partition_of(self, partitioner: KeyPartitioner, record: &Record<'_>) -> PartitionId {
        let by_key = || record.key.map(|key| partitioner.partition_of(key, self.partitions));
        record.partition.or_else(by_key).unwrap_or_else(|| {
            let turn = self.session.get().wrapping_add(self.sequence) % u64::from(self.partitions);
            PartitionId::new(u32::try_from(turn).expect("the remainder of a u32 is a u32"))
        })
    }
}

impl Client {
    /// Looks up a log. With an `id` from [`PinnedLog::id`], it must still be the same log.
    ///
    /// # Errors
    /// Fails like [`Client::metadata`], or with [`ClientError::LogReplaced`].
    #[doc(hidden)]
    pub async fn pin_log(&self, log: &str, id: Option<&str>) -> Result<PinnedLog, ClientError> {
        let pinned = PinnedLog { client: self.clone(), log: self.route(log).await? };
        if id.is_some_and(|id| id != pinned.id()) { Err(pinned.log.replaced()) } else { Ok(pinned) }
    }
}

impl PinnedLog {
    /// Returns a text that no other log of any cluster has.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{:x}-{:x}", self.log.cluster.0, self.log.route.id.get())
    }

    /// Returns the number of partitions at the time of the lookup.
    #[must_use]
    pub fn partitions(&self) -> u32 {
        self.log.partitions()
    }

    /// Resolves a start position to an offset in each partition.
    ///
    /// # Errors
    /// Fails like [`Client::find_offset`].
    pub async fn offsets(&self, at: StartFrom) -> Result<Vec<Offset>, ClientError> {
        let mut offsets = Vec::new();
        for partition in 0..self.partitions() {
            offsets.push(self.client.find(&self.log, partition.into(), at).await?.offset);
        }
        Ok(offsets)
    }

    /// Creates a consumer that starts at one offset for each partition, and also reads partitions that are added later.
    ///
    /// # Errors
    /// Fails like [`Client::consumer_at`].
    pub async fn consumer(&self, offsets: &[Offset]) -> Result<Consumer, ClientError> {
        let partitions = (0..).map(PartitionId::new);
        let starts = partitions.zip(offsets.iter().copied().map(StartFrom::Offset)).collect();
        self.client.consumer_of(&self.log, &starts, &ConsumerConfig::default()).await
    }

    /// Appends the records of a request as one batch for each partition, and returns their locations in order. Repeating
    /// the call, even in another process, appends no record twice.
    ///
    /// # Errors
    /// Fails if a partition does not exist or its records exceed a batch, or if an append fails for `request_timeout`.
    pub async fn append(
        &self,
        number: AppendNumber,
        records: &[Record<'_>],
    ) -> Result<Vec<(PartitionId, Offset)>, AppendFailure> {
        if !(1..=self.partitions()).contains(&number.partitions) {
            let problem = format!("expected a number from 1 to {}", self.partitions());
            return Err(ClientError::config("partitions", problem).into());
        }
        let partitioner = if number.partitions > 1 && records.iter().any(|it| it.key.is_some()) {
            self.client.key_partitioner(self.log.name()).await?
        } else {
            KeyPartitioner::default()
        };
        let partitions: Vec<_> =
            records.iter().map(|it| number.partition_of(partitioner, it)).collect();
        let mut appends = Vec::new();
        for (partition, batch) in self.encode(number, &partitions, records)? {
            appends.push(self.append_batch(partition, batch));
        }
        let results = join_all(appends).await;
        let maybe_appended =
            results.iter().any(|it| it.as_ref().err().is_none_or(|it| it.maybe_appended));
        let bases: Result<BTreeMap<_, _>, _> = results.into_iter().collect();
        let mut next = bases.map_err(|failure| AppendFailure { maybe_appended, ..failure })?;
        let locate = |partition| {
            let next = next.entry(partition).or_default();
            (partition, Offset::new(std::mem::replace(next, *next + 1)))
        };
        Ok(partitions.into_iter().map(locate).collect())
    }

    /// Encodes one batch for each partition. `partitions` has the partition of each record.
    fn encode(
        &self,
        number: AppendNumber,
        partitions: &[PartitionId],
        records: &[Record<'_>],
    ) -> Result<Vec<(PartitionId, Vec<u8>)>, ClientError> {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (partition, record) in partitions.iter().zip(records) {
            self.log.check(*partition)?;
            groups.entry(*partition).or_default().push(record);
        }
        let config = BuilderConfig { batch_bytes_max: BATCH_BYTES_MAX, ..BuilderConfig::default() };
        let (mut builder, now, mut batches) = (RowsBuilder::new(config), self.client.now(), vec![]);
        for (partition, group) in groups {
            for &Record { key, value, headers, create_time, .. } in group {
                let row = Row { key, value, headers, create_time: create_time.unwrap_or(now) };
                builder.push(&row).map_err(ClientError::Record)?;
            }
            let batch = builder.finish(Some(number.batch_session()));
            batches.push((partition, batch.expect("a group has a record")));
        }
        Ok(batches)
    }

    /// Appends a batch, and returns its partition and its first offset.
    async fn append_batch(
        &self,
        partition: PartitionId,
        batch: Vec<u8>,
    ) -> Result<(PartitionId, u64), AppendFailure> {
        let (client, mut log) = (&self.client, self.log.clone());
        let append = Append { log: log.route.id, partition, durability: None, acks: client.acks() };
        let (batch, after) = (Some(Arc::new(batch)), client.config().request_timeout);
        let sent = client.call_owner((&mut log, partition), append.into(), batch, after).await;
        let maybe_appended = sent.unknown.is_some();
        let (response, _) = sent.result.map_err(|error| AppendFailure { error, maybe_appended })?;
        Ok((partition, answer!(Append, response, "an acknowledgement")?.base_offset.get()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_continues_under_the_next_id_after_its_last_epoch() {
        let session = |sequence| {
            let number = AppendNumber { session: NonZeroU64::MIN, sequence, partitions: 1 };
            (number.batch_session().id.get(), number.batch_session().epoch)
        };
        assert_eq!([0, EPOCHS - 1, EPOCHS].map(session), [(1, 0), (1, u32::MAX >> 1), (2, 0)]);
    }
}
