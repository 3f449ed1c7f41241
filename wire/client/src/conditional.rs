//! Conditional appends, which add records only if a partition ends at a given offset.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use pyralog_formats::batch::{
    Batch, BuilderConfig, Codec, PushError, Record as Row, RowsBuilder, Session,
};
use pyralog_formats::durability::Acks;
use pyralog_formats::ids::{Offset, PartitionId, SessionId};
use pyralog_formats::limits::{BATCH_BYTES_MAX, RECORDS_PER_BATCH_MAX};
use pyralog_wire::ErrorDetail;
use pyralog_wire::message::{AppendIf, FetchBatch};

use crate::client::Client;
use crate::config::{ProducerConfig, StartFrom};
use crate::error::ClientError;
use crate::read_level::ReadLevel;
use crate::record::Record;
use crate::requests::{RoutedLog, answer};

/// The highest epoch of a writer's producer session. The server reserves the highest epochs for Kafka clients.
const EPOCH_MAX: u32 = 1 << 31;

/// The settings of a [`ConditionalWriter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConditionalConfig {
    /// The partition to append to. The default is partition 0.
    pub partition: PartitionId,
    /// The compression codec. The default is no compression.
    pub codec: Codec,
    /// The time after which an append is no longer retried. The default is the same as for a producer.
    pub delivery_timeout: Duration,
}

impl Default for ConditionalConfig {
    fn default() -> Self {
        let ProducerConfig { codec, delivery_timeout, .. } = ProducerConfig::default();
        Self { partition: PartitionId::ZERO, codec, delivery_timeout }
    }
}

/// The result of a conditional append.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the records may have been rejected"]
pub enum ConditionalOutcome {
    /// The records are committed at these offsets. Pass the end of the range as `expected_end` of the next append.
    Appended(Range<Offset>),
    /// The partition did not end at the expected offset. The records are not in the log, and never will be.
    Rejected {
        /// The offset at which the partition ended. All records below it are committed.
        end: Offset,
    },
}

/// Appends records to one partition of a `synced` log, on the condition that no other writer has appended first.
///
/// A writer uses one producer session for all its appends, so reuse the writer instead of creating a new one for each
/// append.
#[derive(Debug)]
pub struct ConditionalWriter {
    client: Client,
    log: RoutedLog,
    config: ConditionalConfig,
    /// The producer session of the last append. Each append starts a new epoch at sequence number 0, so its sequence
    /// number does not depend on whether the previous append succeeded.
    session: Option<Session>,
}

impl Client {
    /// Creates a writer for conditional appends to one partition of a log.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] or [`ClientError::Partition`] if the log or the partition does not exist,
    /// or with a connection, timeout or server error.
    pub async fn conditional_writer(
        &self,
        log: &str,
        config: ConditionalConfig,
    ) -> Result<ConditionalWriter, ClientError> {
        let ConditionalConfig { partition, codec, delivery_timeout } = config;
        let linger = Duration::ZERO;
        ProducerConfig { linger, codec, delivery_timeout, ..ProducerConfig::default() }.check()?;
        let log = self.route_to(log, partition).await?;
        Ok(ConditionalWriter { client: self.clone(), log, config, session: None })
    }
}

impl ConditionalWriter {
    /// Returns the offset up to which consumers can read the partition now.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn end(&self) -> Result<Offset, ClientError> {
        let client = self.client.with_read_level(ReadLevel::Linearizable);
        Ok(client.find(&self.log, self.config.partition, StartFrom::Latest).await?.offset)
    }

    /// Appends all `records` atomically if the partition ends at `expected_end`, and none otherwise. Resolves when they
    /// are synced on a write quorum, even if the client uses [`Acks::Leader`]. Retries across failovers, without
    /// duplicates.
    ///
    /// # Errors
    /// Fails with [`ClientError::Config`] if the records are empty, exceed one batch or name another partition. Fails
    /// with the code `DurabilityUnavailable` if the log is not `synced`.
    ///
    /// If [`ClientError::is_outcome_unknown`] is true, or the future is dropped, the records may already be at
    /// `expected_end` or may still be appended there. Repeating the call never appends them twice. If the repeated call
    /// is rejected, read the record at `expected_end` to find out who wrote it.
    pub async fn append<'r>(
        &mut self,
        expected_end: impl Into<Offset>,
        records: impl IntoIterator<Item = Record<'r>>,
    ) -> Result<ConditionalOutcome, ClientError> {
        let (expected_end, session) = (expected_end.into(), self.next_session());
        let batch = Arc::new(self.encode(records, session)?);
        let ConditionalConfig { partition, delivery_timeout, .. } = self.config;
        let waits_for_all = self.client.acks() == Acks::All;
        let request = AppendIf { log: self.log.route.id, partition, expected_end, waits_for_all };
        let target = (&mut self.log, partition);
        let sent =
            self.client.call_owner(target, request.into(), Some(batch), delivery_timeout).await;
        let error = match sent.result {
            Ok((response, _)) => {
                let appended = answer!(AppendIf, response, "an acknowledgement")?;
                return Ok(ConditionalOutcome::Appended(
                    appended.base_offset..appended.next_offset,
                ));
            }
            Err(error) => error,
        };
        match (error.reply().map(|reply| reply.detail), sent.unknown) {
            (Some(ErrorDetail::ConditionFailed { end }), None) => {
                Ok(ConditionalOutcome::Rejected { end })
            }
            (Some(ErrorDetail::ConditionFailed { end }), Some(unknown)) => {
                self.read_outcome(session, expected_end, end).await.ok_or(unknown)
            }
            (_, unknown) => Err(unknown.unwrap_or(error)),
        }
    }

    fn next_session(&mut self) -> Session {
        let session = match self.session {
            Some(last) if last.epoch < EPOCH_MAX => Session { epoch: last.epoch + 1, ..last },
            _ => {
                let id = SessionId::new(self.client.rng().u64(1..));
                Session { id, epoch: 0, first_sequence: 0 }
            }
        };
        *self.session.insert(session)
    }

    fn encode<'r>(
        &self,
        records: impl IntoIterator<Item = Record<'r>>,
        session: Session,
    ) -> Result<Vec<u8>, ClientError> {
        let invalid = |problem: String| ClientError::config("records", problem);
        let (codec, batch_bytes_max, now) = (self.config.codec, BATCH_BYTES_MAX, self.client.now());
        let flags = self.client.terms().batch_flags;
        let mut builder = RowsBuilder::new(BuilderConfig {
            codec,
            batch_bytes_max,
            flags,
            ..BuilderConfig::default()
        });
        for Record { key, value, headers, create_time, partition } in records {
            if let Some(other) = partition.filter(|it| *it != self.config.partition) {
                return Err(invalid(format!("this writer cannot append to partition {other}")));
            }
            let row = Row { key, value, headers, create_time: create_time.unwrap_or(now) };
            builder.push(&row).map_err(|error| match error {
                PushError::Full => invalid(format!(
                    "a conditional append must fit in one batch: at most {BATCH_BYTES_MAX} bytes and \
                     {RECORDS_PER_BATCH_MAX} records, with create times within 71 minutes"
                )),
                error => ClientError::Record(error),
            })?;
        }
        let empty = |_| invalid("a conditional append requires at least one record".to_owned());
        builder.finish(Some(session)).map_err(empty)
    }

    /// Determines whether an attempt that got no response has succeeded, by reading the batch at `expected_end`. Called
    /// after the retry of that attempt was rejected. Returns `None` if the batch cannot be read or does not exist yet.
    ///
    /// The rejection alone proves nothing. If the server has evicted the producer session, it cannot recognize the
    /// retry as a duplicate. If the partition still ends before `expected_end`, the earlier attempt may succeed later.
    async fn read_outcome(
        &self,
        session: Session,
        expected_end: Offset,
        end: Offset,
    ) -> Option<ConditionalOutcome> {
        let (log, partition) = (self.log.route.id, self.config.partition);
        let fetch = FetchBatch { log, partition, offset: expected_end };
        let fetched = self.client.call_for_log(&self.log, fetch).await.ok()?; // The caller reports an unknown outcome.
        let header = *Batch::split_first(&fetched.payload).ok()?.0.header();
        let offsets = header.owner.base_offset..header.next_offset();
        offsets.contains(&expected_end).then(|| match header.session {
            Some(writer) if writer == session => ConditionalOutcome::Appended(offsets),
            _ => ConditionalOutcome::Rejected { end: end.max(offsets.end) },
        })
    }
}
