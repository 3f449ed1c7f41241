//! Reads the batches of one partition in their stored form, for tools that copy batches instead of processing records.
//!
//! A consumer decodes every batch and returns records. In contrast, a backup, a mirror or an auditor needs the raw
//! bytes, including control batches, and must be notified of all missing data. This reader therefore uses the
//! consumer's position state machine ([`crate::cursor`]) and verifies checksums, but decodes no rows. It has
//! one fetch in flight at a time, so it needs memory for only one response.

use std::sync::Arc;

use fastrand::Rng;
use pyralog_formats::batch::{BatchError, Buffer, Item, Items};
use pyralog_formats::durability::Acks;
use pyralog_formats::ids::{LogId, Offset, PartitionId};
use pyralog_wire::message::{
    Append, CatalogExport, CatalogSection, ExportCatalog, Fetch, FetchEncrypted, Fetched,
    ReadLevel, Reply, Request, Response,
};

use crate::client::Client;
use crate::config::{OnOutOfRange, StartFrom, Stop};
use crate::cursor::{Cursor, Next};
use crate::directory::ClusterId;
use crate::error::ClientError;
use crate::exchange::ReceivedReply;
use crate::limits::STORED_BYTES;
use crate::requests::{RetrySafety, RoutedLog, answer, is_transient};

/// The result of one read by a [`StoredReader`].
#[derive(Clone, Debug)]
pub enum Stored {
    /// Batches with valid checksums, in order.
    Batches(StoredBatches),
    /// The position is at the high watermark, so there is currently nothing more to read.
    End,
    /// The position is outside the partition's range of offsets. The records were deleted or never existed.
    OutOfRange {
        /// The oldest offset of the partition.
        low: Offset,
        /// The offset after the last committed record.
        high: Offset,
    },
    /// The server cannot read these records. The position does not change, so seek past them to continue.
    Damaged {
        /// The offset of the first corrupt record.
        first: Offset,
        /// The offset after the last corrupt record.
        next: Offset,
    },
}

/// Batches in their stored form.
#[derive(Clone, Debug)]
pub struct StoredBatches {
    /// A stream of sealed batches and commit marks.
    pub bytes: Buffer,
    /// The oldest offset of the partition at the time of the read.
    pub low: Offset,
    /// The offset after the last committed record at the time of the read.
    pub high: Offset,
}

/// Reads the stored batches of one partition. The reader is bound to its log, and fails if another log takes its name.
#[derive(Debug)]
pub struct StoredReader {
    client: Client,
    log: RoutedLog,
    partition: PartitionId,
    cursor: Cursor,
    rng: Rng,
    /// Whether the last response was corrupt. A second corrupt response in a row is a failure.
    corrupt: bool,
    keeps_encrypted: bool,
    level: ReadLevel,
    bytes_max: u32,
}

impl Client {
    /// Creates a reader for the stored batches of a partition, starting at offset `from`. The first batch is the one
    /// that contains `from`, so it may start at an earlier offset.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] or [`ClientError::Partition`] if the log or the partition does not exist,
    /// or with a connection, timeout or server error.
    pub async fn stored(
        &self,
        log: &str,
        partition: PartitionId,
        from: Offset,
    ) -> Result<StoredReader, ClientError> {
        let log = self.route_to(log, partition).await?;
        let backoff = self.config().backoff();
        let at = StartFrom::Offset(from);
        Ok(StoredReader {
            client: self.clone(),
            log,
            partition,
            cursor: Cursor::new(at, Stop::Never, OnOutOfRange::Error, backoff),
            rng: self.rng(),
            corrupt: false,
            keeps_encrypted: false,
            level: ReadLevel::Committed,
            bytes_max: STORED_BYTES,
        })
    }
}

impl Client {
    /// Atomically appends batches at the offsets that they specify, for mirroring another log. Prepare the batches with
    /// [`Placer`](pyralog_formats::batch::MirrorBatchBuilder). Returns the new end offset of the partition. Batches
    /// that already exist are left unchanged and cause no error, so the call is safe to retry after any outcome.
    ///
    /// # Errors
    /// Returns [`ClientError::Server`] with [`crate::ErrorCode::OutOfTurn`] if the partition ends before the first batch
    /// starts, or between the start and the end of the batches. Connection errors, timeouts and other server errors are
    /// also possible. Transient errors are retried for up to the client's `request_timeout`.
    pub async fn append_stored(
        &self,
        log: &str,
        partition: PartitionId,
        batches: Vec<u8>,
    ) -> Result<Offset, ClientError> {
        let mut log = self.route_to(log, partition).await?;
        let append = Append { log: log.route.id, partition, durability: None, acks: Acks::Quorum };
        let (batches, after) = (Some(Arc::new(batches)), self.config().request_timeout);
        let sent = self.call_owner((&mut log, partition), append.into(), batches, after).await;
        let (response, _) = sent.result.map_err(|error| {
            if is_transient(&error) {
                ClientError::Timeout { operation: "Append", after }
            } else {
                error
            }
        })?;
        Ok(answer!(Append, response, "an acknowledgement")?.next_offset)
    }
}

impl StoredReader {
    /// Returns the cluster that the log belongs to, and the log's id in that cluster.
    #[must_use]
    pub const fn log(&self) -> (ClusterId, LogId) {
        (self.log.cluster, self.log.route.id)
    }

    /// Returns the offset at which the next read starts.
    #[must_use]
    pub fn position(&self) -> Offset {
        self.cursor.offset().unwrap_or_default()
    }

    /// Makes later reads return the batches of an encrypted log without decrypting them.
    pub fn keep_encrypted(&mut self) {
        self.keeps_encrypted = true;
    }

    /// Lets subsequent reads go to any replica, even if the partition has no leader. The replica returns the committed
    /// records that it has.
    pub fn read_any_replica(&mut self) {
        self.level = ReadLevel::Eventual;
    }

    /// Lowers the size of later reads. A read still returns at least one batch.
    pub fn limit_bytes(&mut self, bytes_max: u32) {
        self.bytes_max = bytes_max.clamp(1, STORED_BYTES);
    }

    /// Moves the reader to offset `to`.
    pub fn seek(&mut self, to: Offset) {
        self.corrupt = false;
        self.cursor.seek(StartFrom::Offset(to));
    }

    /// Returns the next batches: as many as fit in [`STORED_BYTES`], and at least one. Does not wait for new records.
    /// This method is cancel safe, because the position advances only when the result is returned.
    ///
    /// # Errors
    /// Returns [`ClientError::Corrupt`] if the batches arrived corrupt twice, [`ClientError::LogReplaced`] or
    /// [`ClientError::UnknownLog`] if the log was replaced or deleted, and [`ClientError::Server`] if the server
    /// rejects the fetch. Transient errors are retried for up to the client's `request_timeout`, after which the call
    /// returns [`ClientError::Timeout`].
    pub async fn next(&mut self) -> Result<Stored, ClientError> {
        let by = self.client.deadline("Fetch", self.client.config().request_timeout);
        loop {
            let (log, partition, from) = (self.log.route.id, self.partition, self.position());
            let fetch = FetchEncrypted { log, partition, from, bytes_max: self.bytes_max };
            let request: Request = if self.keeps_encrypted {
                fetch.into()
            } else {
                Fetch { level: self.level, ..fetch.into() }.into()
            };
            let asked =
                self.client.request_from_source(&self.log, (partition, self.level), request, by);
            let next = match asked.await? {
                Some(ReceivedReply {
                    reply: Reply::Done(Response::Fetch(fetched) | Response::FetchEncrypted(fetched)),
                    payload,
                }) => match self.answered(&fetched, payload.unwrap_or_default())? {
                    Some(stored) => return Ok(stored),
                    None => self.cursor.failed(&mut self.rng),
                },
                Some(ReceivedReply { reply: Reply::Refused(reply), .. }) => {
                    self.cursor.refused(reply, &mut self.rng)
                }
                Some(_) => return Err(ClientError::Unexpected { expected: "batches" }),
                None => self.cursor.failed(&mut self.rng),
            };
            match next {
                Next::Retry(delay) => self.client.pause(delay, by).await?,
                Next::Reroute(delay) => {
                    self.client.pause(delay, by).await?;
                    self.client.reroute(&mut self.log).await?;
                }
                Next::OutOfRange { low, high } => return Ok(Stored::OutOfRange { low, high }),
                Next::Damaged { first, next } => return Ok(Stored::Damaged { first, next }),
                Next::Refused(reply) => return Err(ClientError::Server(reply)),
                Next::Go | Next::Finish | Next::Corrupt { .. } | Next::Nonsense => {
                    return Err(ClientError::Unexpected { expected: "later batches" });
                }
            }
        }
    }

    /// Validates a response and returns its result. Returns `None` if the response arrived corrupt for the first time,
    /// in which case the fetch should be repeated.
    fn answered(
        &mut self,
        fetched: &Fetched,
        bytes: Buffer,
    ) -> Result<Option<Stored>, ClientError> {
        if let Err(source) = check(&bytes) {
            if std::mem::replace(&mut self.corrupt, true) {
                let offsets = fetched.first_offset..fetched.next_offset;
                let partition = self.partition;
                return Err(ClientError::Corrupt { partition, offsets, source });
            }
            return Ok(None);
        }
        self.corrupt = false;
        let before = self.position();
        if self.cursor.fetched(fetched) == Next::Nonsense {
            return Err(ClientError::Unexpected { expected: "later batches" });
        }
        let Fetched { low, high, .. } = *fetched;
        if self.position() == before {
            return Ok(Some(Stored::End));
        }
        Ok(Some(Stored::Batches(StoredBatches { bytes, low, high })))
    }
}

/// Verifies the checksums of every batch in a payload.
fn check(bytes: &Buffer) -> Result<(), BatchError> {
    for item in Items::new(bytes) {
        if let Item::Batch(batch) = item? {
            batch.verify()?;
        }
    }
    Ok(())
}

impl Client {
    /// Returns all pages of a catalog section as one export.
    ///
    /// # Errors
    /// Fails with a server error that names the missing grant if the account lacks permission. Connection errors,
    /// timeouts and other server errors are also possible.
    pub async fn export_catalog(
        &self,
        section: CatalogSection,
    ) -> Result<CatalogExport, ClientError> {
        let mut all = CatalogExport::default();
        loop {
            let request = ExportCatalog { section, after: all.next };
            let response = self.call(request, RetrySafety::Idempotent).await?;
            let page = answer!(ExportCatalog, response, "a page of the catalog")?;
            all.is_isolated |= page.is_isolated;
            all.logs.extend(page.logs);
            all.accounts.extend(page.accounts);
            all.counters.extend(page.counters);
            all.next = page.next;
            if all.next.is_empty() {
                return Ok(all);
            }
        }
    }
}
