//! Reading the batches of one partition as they are stored: for whoever keeps them, and not for what is in them.
//!
//! A consumer opens every batch and hands out records. A backup, a mirror or an auditor wants the bytes, those of the log's own
//! batches too, and wants to hear of everything that is not there. So this is the machine of a consumer's position
//! ([`cursor`](crate::cursor)) with the checksums of batches, and without rows. One fetch is under way at a time: the memory
//! that it takes is one answer.

use std::sync::Arc;

use fastrand::Rng;
use pyralog_formats::batch::{BatchError, Buffer, Item, Items};
use pyralog_formats::durability::Acks;
use pyralog_formats::ids::{LogId, Offset, PartitionId};
use pyralog_wire::message::{
    Append, CatalogExport, CatalogSection, ExportCatalog, Fetch, FetchEncrypted, Fetched,
    ReadLevel, Reply, Request, Response,
};
use pyralog_wire::{ErrorCode, Retry};

use crate::ask::{Repeat, RoutedLog, answer};
use crate::client::Client;
use crate::config::{OnOutOfRange, StartFrom, Stop};
use crate::cursor::{Cursor, Next};
use crate::directory::ClusterId;
use crate::error::ClientError;
use crate::exchange::Answered;
use crate::limits::STORED_BYTES;

/// What a read of a [`StoredReader`] came to.
#[derive(Clone, Debug)]
pub enum Stored {
    /// Batches, each sound, in order.
    Batches(StoredBatches),
    /// There is nothing (more) at the position: it is the high watermark.
    End,
    /// The position is not in the partition: what was there has been deleted, or never was there.
    OutOfRange {
        /// Oldest offset.
        low: Offset,
        /// Offset after the last committed record.
        high: Offset,
    },
    /// The server cannot read these records. The position stays: seek behind them.
    Damaged {
        /// The first of them.
        first: Offset,
        /// The offset after the last.
        next: Offset,
    },
}

/// Batches as they are stored.
#[derive(Clone, Debug)]
pub struct StoredBatches {
    /// A stream of sealed batches and commit marks.
    pub bytes: Buffer,
    /// Oldest offset of the partition when they were read.
    pub low: Offset,
    /// Offset after the last committed record then.
    pub high: Offset,
}

/// Reads one partition of one log. It is made for that log: when another one has its name, it ends.
#[derive(Debug)]
pub struct StoredReader {
    client: Client,
    log: RoutedLog,
    partition: PartitionId,
    cursor: Cursor,
    rng: Rng,
    /// The last answer arrived damaged. Twice is a failure.
    corrupt: bool,
    keeps_encrypted: bool,
    level: ReadLevel,
}

impl Client {
    /// Reads a partition of a log from an offset on, batch by batch as they are stored. The first batch may begin before the
    /// offset: it is the one that holds it.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`], [`ClientError::Partition`], or what any call can meet.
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
        })
    }
}

impl Client {
    /// Appends batches at the offsets that they name, all or none, as [`Placer`](pyralog_formats::batch::Placer) makes them: for a
    /// mirror of another log. Returns where the partition ends then. What is there already stays as it is and is no error, so it can be
    /// called again whatever came of it.
    ///
    /// # Errors
    /// [`ClientError::Server`] with [`ErrorCode::OutOfTurn`] if the partition ends before or within them; or what any call can meet. What
    /// may pass is tried again for the client's `request_timeout`.
    pub async fn append_stored(
        &self,
        log: &str,
        partition: PartitionId,
        batches: Vec<u8>,
    ) -> Result<Offset, ClientError> {
        let by = self.deadline("Append", self.config().request_timeout);
        let (batches, acks) = (Arc::new(batches), Acks::Quorum);
        let (backoff, mut rng, mut failures) = (self.config().backoff(), self.rng(), 0);
        let mut log = self.route_to(log, partition).await?;
        loop {
            let append = Append { log: log.route.id, partition, durability: None, acks };
            let answered = match self.link(log.owner(partition), Some(&log), by).await {
                Ok(link) => {
                    let payload = Some(Arc::clone(&batches));
                    self.ask(&link, append.into(), payload, by).await.map_err(ClientError::from)
                }
                Err(error) => Err(error),
            };
            match answered {
                Ok(Answered { reply: Reply::Done(response), .. }) => {
                    let appended = answer!(Append, response, "an acknowledgement")?;
                    return Ok(appended.next_offset);
                }
                Ok(Answered { reply: Reply::Refused(reply), .. })
                    if matches!(reply.retry, Retry::Never | Retry::Same) =>
                {
                    return Err(ClientError::Server(reply));
                }
                Err(error @ (ClientError::LogReplaced { .. } | ClientError::Timeout { .. })) => {
                    return Err(error);
                }
                _ => {}
            }
            failures += 1;
            self.pause(backoff.delay(failures, &mut rng), by).await?;
            self.reroute(&mut log).await?;
        }
    }
}

impl StoredReader {
    /// The cluster that the log is of, and its id there.
    #[must_use]
    pub const fn log(&self) -> (ClusterId, LogId) {
        (self.log.cluster, self.log.route.id)
    }

    /// Where the next read begins.
    #[must_use]
    pub fn position(&self) -> Offset {
        self.cursor.offset().unwrap_or_default()
    }

    /// From now on the server does not decrypt the batches of an encrypted log.
    pub fn keep_encrypted(&mut self) {
        self.keeps_encrypted = true;
    }

    /// From now on any replica may respond with the committed records that it has, also without a leader.
    pub fn read_any_replica(&mut self) {
        self.level = ReadLevel::Eventual;
    }

    /// Goes to another position.
    pub fn seek(&mut self, to: Offset) {
        self.corrupt = false;
        self.cursor.seek(StartFrom::Offset(to));
    }

    /// The next batches, as many as fit [`STORED_BYTES`]; at least one. Does not wait for records to come.
    /// Dropped midway, nothing is lost: the position moves with the answer.
    ///
    /// # Errors
    /// [`ClientError::Corrupt`] if they arrived damaged twice; [`ClientError::LogReplaced`] and [`ClientError::UnknownLog`];
    /// [`ClientError::Server`]; [`ClientError::Timeout`]. What may pass is tried again for the client's `request_timeout`.
    pub async fn next(&mut self) -> Result<Stored, ClientError> {
        let by = self.client.deadline("Fetch", self.client.config().request_timeout);
        loop {
            let (log, partition, from) = (self.log.route.id, self.partition, self.position());
            let fetch = FetchEncrypted { log, partition, from, bytes_max: STORED_BYTES };
            let request: Request = if self.keeps_encrypted {
                fetch.into()
            } else {
                Fetch { level: self.level, ..fetch.into() }.into()
            };
            let asked = self.client.ask_source(&self.log, (partition, self.level), request, by);
            let next = match asked.await? {
                Some(Answered {
                    reply: Reply::Done(Response::Fetch(fetched) | Response::FetchEncrypted(fetched)),
                    payload,
                }) => match self.answered(&fetched, payload.unwrap_or_default())? {
                    Some(stored) => return Ok(stored),
                    None => self.cursor.failed(&mut self.rng),
                },
                Some(Answered { reply: Reply::Refused(reply), .. }) => {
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

    /// What an answer brings; `None` if it arrived damaged for the first time.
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

/// Checks every batch of a payload.
fn check(bytes: &Buffer) -> Result<(), BatchError> {
    for item in Items::new(bytes) {
        if let Item::Batch(batch) = item? {
            batch.verify()?;
        }
    }
    Ok(())
}

impl Client {
    /// Returns a section of the catalog, all pages in one; `None` if the server is too old to export it.
    ///
    /// # Errors
    /// A refusal that names the missing grant, or what any call can meet.
    pub async fn export_catalog(
        &self,
        section: CatalogSection,
    ) -> Result<Option<CatalogExport>, ClientError> {
        let mut all = CatalogExport::default();
        loop {
            let request = ExportCatalog { section, after: all.next };
            let page = match self.call(request, Repeat::Harmless).await {
                Err(error) if error.code() == Some(ErrorCode::UnknownKind) => return Ok(None),
                response => answer!(ExportCatalog, response?, "a page of the catalog")?,
            };
            all.is_isolated |= page.is_isolated;
            all.logs.extend(page.logs);
            all.accounts.extend(page.accounts);
            all.counters.extend(page.counters);
            all.next = page.next;
            if all.next.is_empty() {
                return Ok(Some(all));
            }
        }
    }
}
