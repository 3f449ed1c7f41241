//! Reads the newest record for a key. The client sends one request to the shard that owns the key's partition, and
//! validates the whole response.

use fastrand::Rng;
use pyralog_formats::batch::{ArrowRows, BatchError, Buffer, Decoder, Flags, Item, Items};
use pyralog_formats::ids::{Offset, PartitionId, Timestamp};
use pyralog_wire::message::{FetchKey, KeyFetched, Reply, Response};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply, Retry};

use crate::client::Client;
use crate::error::ClientError;
use crate::exchange::ReceivedReply;
use crate::fetched::{FetchedBatch, FetchedRecord};
use crate::limits::RETRY_AFTER_MAX;
use crate::requests::RoutedLog;
use crate::session_token::SessionToken;
use pyralog_formats::partitioner::KeyPartitioner;

/// The newest record for a key. It shares the buffer into which its batch was received.
#[derive(Clone, Debug)]
pub struct LatestRecord {
    /// The batch, positioned so that this record is its first.
    batch: FetchedBatch,
}

impl LatestRecord {
    /// Returns the record. A record without a value is a tombstone, which means that the key was deleted.
    ///
    /// # Panics
    /// Never panics, because the record was found in the batch when this value was created.
    #[must_use]
    pub fn record(&self) -> FetchedRecord<'_> {
        self.batch.records().next().expect("the record was found in the batch")
    }

    /// Returns the partition that the data was read from.
    #[must_use]
    pub const fn partition(&self) -> PartitionId {
        self.batch.partition()
    }

    /// Returns the time at which the owner of the partition appended the record.
    #[must_use]
    pub const fn append_time(&self) -> Timestamp {
        self.batch.append_time()
    }

    /// Returns the partition's high watermark at the time of the lookup. The result covers all records before this
    /// offset.
    #[must_use]
    pub const fn high_watermark(&self) -> Offset {
        self.batch.high_watermark()
    }
}

impl Client {
    /// Returns the newest record with this key that is visible to readers, or `None` if there is none. The log must
    /// have a key index (`key_index`), and its producers must partition by key ([`crate::Partitioner::KeyHash`]). Each
    /// call first requests the log's route, so use [`Client::keys`] to look up many keys.
    ///
    /// # Errors
    /// Fails like [`Client::keys`] or [`KeyReader::latest`].
    pub async fn latest(&self, log: &str, key: &[u8]) -> Result<Option<LatestRecord>, ClientError> {
        self.keys(log).await?.latest(key).await
    }

    /// Creates a reader that looks up the records of a log by key.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, or with a connection, timeout or server error.
    pub async fn keys(&self, log: &str) -> Result<KeyReader, ClientError> {
        let log = self.route(log).await?;
        self.check_session(&log)?;
        let (client, decoder, rng) = (self.clone(), Decoder::new(), self.rng());
        let token = self.token(&log);
        // A log with a key index gains no partitions, so with one partition all partitioners agree.
        let partitioner = match log.partitions() {
            1 => KeyPartitioner::default(),
            _ => self.key_partitioner(log.name()).await?,
        };
        Ok(KeyReader { client, log, partitioner, decoder, rng, token })
    }
}

/// Looks up the records of one log by key. The reader is bound to that log, and fails if another log takes its name.
pub struct KeyReader {
    client: Client,
    log: RoutedLog,
    partitioner: KeyPartitioner,
    decoder: Decoder,
    rng: Rng,
    /// The offsets seen so far. They ensure that no lookup returns older data than an earlier lookup did.
    token: SessionToken,
}

impl std::fmt::Debug for KeyReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyReader").field("log", &self.log.name()).finish_non_exhaustive()
    }
}

/// The result of validating a response, which determines the next action.
#[derive(Debug)]
enum LookupOutcome {
    Found(Option<Box<LatestRecord>>),
    /// The batch arrived corrupt.
    Corrupt {
        offset: Offset,
        source: BatchError,
    },
    /// Refresh the route, then retry.
    Reroute,
    /// Retry after at least this delay.
    RetryAfter(std::time::Duration),
    Failed(ClientError),
}

impl KeyReader {
    /// Returns the newest record with this key, from the partition that the log's [`KeyPartitioner`] selects.
    ///
    /// The client validates the response. It checks that the batch's checksums are valid, that the record has the key,
    /// and that no later record in the batch has the key.
    ///
    /// # Errors
    /// Returns [`ClientError::Server`] with [`ErrorCode::KeysNotIndexed`] if the log has no key index. Returns
    /// [`ClientError::Damaged`] if the server's copy is corrupt, and [`ClientError::Corrupt`] if the batch arrived
    /// corrupt twice. Returns [`ClientError::LogReplaced`] or [`ClientError::UnknownLog`] if the log was replaced or
    /// deleted. Transient errors are retried for up to the client's `request_timeout`, after which the call returns
    /// [`ClientError::Timeout`].
    pub async fn latest(&mut self, key: &[u8]) -> Result<Option<LatestRecord>, ClientError> {
        let partitions = self.log.partitions();
        if partitions == 0 {
            return Err(ClientError::Unexpected { expected: "a log with partitions" });
        }
        self.latest_in(self.partitioner.partition_of(key, partitions), key).await
    }

    /// Returns the newest record with this key in `partition`. Use it if the producers choose partitions themselves.
    ///
    /// # Errors
    /// Returns the errors of [`KeyReader::latest`], or [`ClientError::Partition`] if the partition does not exist.
    pub async fn latest_in(
        &mut self,
        partition: impl Into<PartitionId>,
        key: &[u8],
    ) -> Result<Option<LatestRecord>, ClientError> {
        let partition = partition.into();
        self.log.check(partition)?;
        let sought = KeyLookup { partition, key };
        let by = self.client.deadline("FetchKey", self.client.config().request_timeout);
        let (backoff, mut failures, mut corrupt) = (self.client.config().backoff(), 0, false);
        loop {
            let level = self.client.level(&self.token, partition);
            let request = FetchKey { log: self.log.route.id, partition, key: key.to_vec(), level };
            let answered =
                self.client.request_from_owner(&self.log, partition, request, by).await?;
            if let Some(ReceivedReply { reply: Reply::Done(Response::FetchKey(fetched)), .. }) =
                &answered
            {
                self.token.note(partition, fetched.high);
            }
            let judged = answered.map_or(LookupOutcome::Reroute, |answered| {
                sought.validate_response(answered, &mut self.decoder)
            });
            failures += 1;
            let mut delay = backoff.delay(failures, &mut self.rng);
            let mut is_rerouted = false;
            match judged {
                LookupOutcome::Found(found) => return Ok(found.map(|found| *found)),
                LookupOutcome::Failed(error) => return Err(error),
                LookupOutcome::Corrupt { offset, source } if corrupt => {
                    let next = offset.checked_add(1).unwrap_or(offset);
                    let offsets = offset..next;
                    return Err(ClientError::Corrupt { partition, offsets, source });
                }
                LookupOutcome::Corrupt { .. } => corrupt = true,
                LookupOutcome::RetryAfter(after) => delay = delay.max(after),
                LookupOutcome::Reroute => is_rerouted = true,
            }
            self.client.pause(delay, by).await?;
            if is_rerouted {
                self.reroute().await?;
            }
        }
    }

    /// Refreshes the route of the log.
    async fn reroute(&mut self) -> Result<(), ClientError> {
        let partitions = self.log.partitions();
        self.client.reroute(&mut self.log).await?;
        // Fail if partitions were added, because the key may now map to a different partition.
        if self.log.partitions() == partitions { Ok(()) } else { Err(self.log.replaced()) }
    }
}

/// The key to look up and its partition.
#[derive(Clone, Copy)]
struct KeyLookup<'k> {
    partition: PartitionId,
    key: &'k [u8],
}

impl KeyLookup<'_> {
    /// Validates a response and returns the result or the next action.
    fn validate_response(
        self,
        ReceivedReply { reply, payload }: ReceivedReply,
        decoder: &mut Decoder,
    ) -> LookupOutcome {
        match reply {
            Reply::Done(Response::FetchKey(fetched)) => {
                self.found(&fetched, &payload.unwrap_or_default(), decoder)
            }
            Reply::Done(_) => {
                LookupOutcome::Failed(ClientError::Unexpected { expected: "a record" })
            }
            Reply::Refused(reply) => self.refused(reply),
        }
    }

    fn refused(self, reply: ErrorReply) -> LookupOutcome {
        match (reply.detail, reply.retry) {
            (ErrorDetail::DataDamaged { first, next }, _) => {
                let partition = self.partition;
                LookupOutcome::Failed(ClientError::Damaged { partition, offsets: first..next })
            }
            (ErrorDetail::RetryAfter { ms }, _) => {
                LookupOutcome::RetryAfter(std::time::Duration::from_millis(ms).min(RETRY_AFTER_MAX))
            }
            (_, Retry::AfterDelay | Retry::Same) => {
                LookupOutcome::RetryAfter(std::time::Duration::ZERO)
            }
            (_, Retry::AfterRefresh) if !reply.is(ErrorCode::WrongRole) => LookupOutcome::Reroute,
            _ => LookupOutcome::Failed(ClientError::Server(reply)),
        }
    }

    /// Finds the record in the batch, and checks that the batch has no newer record with the key.
    fn found(self, fetched: &KeyFetched, payload: &Buffer, decoder: &mut Decoder) -> LookupOutcome {
        let wrong = || {
            LookupOutcome::Failed(ClientError::Unexpected {
                expected: "the newest record with the key",
            })
        };
        if !fetched.found {
            return if payload.is_empty() { LookupOutcome::Found(None) } else { wrong() };
        }
        if !(fetched.low..fetched.high).contains(&fetched.offset) {
            return wrong();
        }
        let batch = match self.only_batch(fetched, payload, decoder) {
            Ok(Some(batch)) => batch,
            Ok(None) => return wrong(),
            Err(source) => return LookupOutcome::Corrupt { offset: fetched.offset, source },
        };
        let mut records = batch.records();
        let first = records.next().is_some_and(|record| record.key == Some(self.key));
        // Later records in the batch were committed together with this record. If one of them had the key, this record
        // would not be the newest.
        if !first || records.any(|record| record.key == Some(self.key)) {
            return wrong();
        }
        drop(records);
        LookupOutcome::Found(Some(Box::new(LatestRecord { batch })))
    }

    /// Returns the payload's only batch, positioned at the record. Returns `None` if the payload does not hold exactly
    /// one batch, or if that batch is a control batch or lacks the record.
    fn only_batch(
        self,
        fetched: &KeyFetched,
        payload: &Buffer,
        decoder: &mut Decoder,
    ) -> Result<Option<FetchedBatch>, BatchError> {
        let mut only = None;
        let mut items = Items::new(payload);
        loop {
            let position = items.position();
            let batch = match items.next() {
                None => return Ok(only),
                Some(Ok(Item::Mark(_))) => continue,
                Some(Ok(Item::Batch(batch))) => batch,
                Some(Err(error)) => return Err(error),
            };
            let bytes = payload.slice_with_length(position, batch.bytes().len());
            let header = *batch.verify()?.header();
            let offsets = header.owner.base_offset..header.next_offset();
            let theirs = header.flags.contains(Flags::CONTROL);
            if only.is_some() || theirs || !offsets.contains(&fetched.offset) {
                return Ok(None);
            }
            let rows = ArrowRows::open(&bytes, decoder)?;
            let batch = FetchedBatch::new(self.partition, fetched.offset, rows, fetched.high);
            // Compaction may have removed the record between the lookup and the read.
            if batch.rows().at(fetched.offset).is_none() {
                return Ok(None);
            }
            only = Some(batch);
        }
    }
}

#[cfg(test)]
mod tests;
