//! Copies one partition. The end of the target is the only position, so a copier resumes after any failure.
//!
//! One fetch and one append are in flight at a time. Each byte is checksummed on receipt, copied once, and checksummed
//! again if its batch has a producer session. Several copiers may fill the same partition, because the server accepts a
//! batch only at its own offset.

use std::time::Duration;

use pyralog_client::{
    Durability, Integrity, LogConfig, Offset, PartitionId, PublicKey, StartFrom, Stored,
    StoredBatches, StoredReader,
};
use pyralog_formats::batch::{Items, has_large_records};
use pyralog_formats::proof::Subject;
use pyralog_network_program::Failure;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::sleep;

use crate::comparison::first_difference;
use crate::metrics::CopyCounters;
use crate::placement::{PlacedBatches, PlacementError, Placer};
use crate::progress::SharedProgress;
use crate::proofs::{ProofChecker, unverified};
use crate::setup::{Link, LogPair, rejoin_hint};
use crate::site::{At as _, Site};
use crate::state::LogIdentity;

/// The size of a read at the end of a partition. It is small because all partitions may read at once.
pub(crate) const TAIL_READ_BYTES: u32 = 256 << 10;

/// The size of a read in a partition with a backlog. At a round trip of 40 ms, it allows 200 MB/s for each partition.
const BULK_READ_BYTES: u32 = 8 << 20;

/// Limits the bulk reads that the process holds in memory to 256 MiB, and as much for their copies.
static BULK_READS: Semaphore = Semaphore::const_new(32);

/// The pause after a read without records doubles between these limits. Polling is needed because the request that
/// returns Kafka batches unconverted cannot wait for records.
const IDLE_PAUSE_MIN: Duration = Duration::from_millis(2);
const IDLE_PAUSE_MAX: Duration = Duration::from_millis(250);

/// The number of offsets before the end that are compared with the source. More than one, because transaction markers
/// have no content.
const COMPARED_OFFSETS: u64 = 64;

/// A log that a copier reads or writes.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    pub(crate) site: Site,
    pub(crate) log: String,
    pub(crate) identity: LogIdentity,
    pub(crate) config: LogConfig,
}

/// Copies the partitions of one log.
#[derive(Clone, Debug)]
pub(crate) struct Copier {
    pub(crate) from: Endpoint,
    pub(crate) to: Endpoint,
    pub(crate) keys: Vec<PublicKey>,
    pub(crate) progress: SharedProgress,
    pub(crate) counters: CopyCounters,
}

/// The reading half of a copier.
struct PartitionReader<'a> {
    copier: &'a Copier,
    partition: PartitionId,
    reader: StoredReader,
    proofs: Option<ProofChecker<'a>>,
    placer: Placer,
    has_backlog: bool,
    /// The start of the source, if the target was empty and must start there too.
    start: Option<Offset>,
}

/// The result of one read.
#[derive(Default)]
struct Chunk {
    appends: Vec<PlacedBatches>,
    /// The offset below which the target is truncated after the appends.
    start: Option<Offset>,
    _permit: Option<SemaphorePermit<'static>>,
}

impl Endpoint {
    fn replaced(&self) -> Failure {
        Failure::failed("the log was replaced").with_context(self.site.label)
    }
}

impl Copier {
    pub(crate) fn new(link: &Link, pair: &LogPair, progress: SharedProgress) -> Self {
        let [from, to] =
            [(&link.source, &pair.source), (&link.local, &pair.local)].map(|(site, log)| {
                let (identity, config) = (log.facts.identity, log.description.config);
                Endpoint { site: site.clone(), log: log.name().to_owned(), identity, config }
            });
        Self { from, to, keys: link.keys.clone(), progress, counters: CopyCounters::default() }
    }

    /// Copies records until the target reaches `until`. An empty target starts at `from`, or at the start of the source.
    pub(crate) async fn copy(
        &self,
        partition: PartitionId,
        from: Offset,
        until: Offset,
    ) -> Result<(), Failure> {
        loop {
            let end = self.target_end(partition).await?;
            self.check_continuity(partition, end).await?;
            let mut reader = PartitionReader::open(self, partition, end, from).await?;
            if self.pump(&mut reader, until).await? {
                return Ok(());
            }
        }
    }

    /// Returns `false` if another process has appended to the target, so that the position must be read again.
    async fn pump(&self, reader: &mut PartitionReader<'_>, until: Offset) -> Result<bool, Failure> {
        let (partition, mut pause) = (reader.partition, IDLE_PAUSE_MIN);
        let (mut chunk, mut end) = (Chunk::default(), reader.placer.end());
        while end < until {
            let (next_end, is_idle) = (reader.placer.end(), chunk.appends.is_empty());
            let read =
                async { if next_end < until { reader.next().await } else { Ok(Chunk::default()) } };
            let (written, read) = tokio::join!(self.write(partition, end, chunk), read);
            if !written? {
                return Ok(false);
            }
            (chunk, end) = (read?, next_end);
            if !is_idle || chunk.appends.is_empty() {
                self.report(partition, None);
            }
            if !chunk.appends.is_empty() {
                pause = IDLE_PAUSE_MIN;
                // A crash of the source loses records that are not synced, and the reader reconnects without an error.
                if self.from.config.durability < Durability::Synced {
                    self.check_continuity(partition, end).await?;
                }
            } else if end < until {
                sleep(pause).await;
                pause = (2 * pause).min(IDLE_PAUSE_MAX);
            }
        }
        Ok(true)
    }

    pub(crate) fn report(&self, partition: PartitionId, failure: Option<&Failure>) {
        let activity = format!("partition {partition}");
        self.progress.send_modify(|it| it.report(&self.to.log, &activity, failure));
    }

    /// Appends a chunk to a target that ends at `end`. Returns `false` if the target has another end.
    async fn write(
        &self,
        partition: PartitionId,
        mut end: Offset,
        chunk: Chunk,
    ) -> Result<bool, Failure> {
        let Endpoint { site, log, identity, .. } = &self.to;
        for PlacedBatches { bytes, records, end: next_end, .. } in chunk.appends {
            // An append names only the log. A log that `rejoin` has just created must not get records of the old source.
            if site.client.metadata(log).await.at(site)?.id.get() != identity.log {
                return Err(self.to.replaced());
            }
            let length = bytes.len() as u64;
            let large = has_large_records(&bytes).then(|| bytes.clone());
            let mut appended = site.client.append_stored(log, partition, bytes).await;
            if appended.is_err() && self.target_end(partition).await? != end {
                return Ok(false);
            }
            if let (Err(_), Some(bytes)) = (&appended, large) {
                // The source accepted large records earlier. The next copy of its settings reverts this change.
                site.client.allow_large_records(log, true).await.at(site)?;
                appended = site.client.append_stored(log, partition, bytes).await;
            }
            appended.at(site)?;
            end = next_end;
            self.counters.records.inc_by(records);
            self.counters.bytes.inc_by(length);
        }
        if let Some(start) = chunk.start {
            site.client.truncate_before(log, partition, start).await.at(site)?;
        }
        Ok(true)
    }

    async fn target_end(&self, partition: PartitionId) -> Result<Offset, Failure> {
        let Endpoint { site, log, .. } = &self.to;
        Ok(site.client.find_offset(log, partition, StartFrom::Latest).await.at(site)?.high)
    }

    /// Checks that the last records of a mirror equal those of its source.
    async fn check_continuity(&self, partition: PartitionId, end: Offset) -> Result<(), Failure> {
        if end == Offset::ZERO || self.from.log != self.to.log {
            return Ok(());
        }
        let last = Offset::new(end.get().saturating_sub(COMPARED_OFFSETS))..end;
        let sites = [&self.to.site, &self.from.site];
        let difference = first_difference(sites, &self.to.log, partition, last).await?;
        difference.map_or(Ok(()), |offset| Err(self.diverged(offset)))
    }

    fn diverged(&self, offset: Offset) -> Failure {
        let text = format!("the source has lost or replaced the record at offset {offset}");
        Failure::failed(text).hint(rejoin_hint(&self.from.log))
    }
}

impl<'a> PartitionReader<'a> {
    async fn open(
        copier: &'a Copier,
        partition: PartitionId,
        end: Offset,
        from: Offset,
    ) -> Result<Self, Failure> {
        let Endpoint { site, log, identity, config } = &copier.from;
        let mut reader = site.client.stored(log, partition, end.max(from)).await.at(site)?;
        let (cluster, id) = reader.log();
        if (LogIdentity { cluster: cluster.0, log: id.get() }) != *identity {
            return Err(copier.from.replaced());
        }
        if site.client.wrapped_key(log, id).await.at(site)?.is_none() {
            reader.keep_encrypted(); // The server then returns Kafka batches as they are stored.
        }
        let saved = copier.progress.borrow().checkpoints.get(&partition.get()).cloned();
        let subject = Subject { cluster: cluster.0, log: id, partition };
        let proofs = (config.integrity != Integrity::None)
            .then(|| ProofChecker::new((site, log), subject, &copier.keys, saved.as_deref()))
            .transpose()?;
        let placer = Placer::new(end, &copier.to.config);
        let start = (end < from).then_some(from);
        Ok(Self { copier, partition, reader, proofs, placer, has_backlog: false, start })
    }

    async fn next(&mut self) -> Result<Chunk, Failure> {
        let position = self.reader.position();
        if !self.is_provable(position).await? {
            return Ok(Chunk::default());
        }
        let permit = if self.has_backlog { BULK_READS.acquire().await.ok() } else { None };
        self.reader.limit_bytes(if self.has_backlog { BULK_READ_BYTES } else { TAIL_READ_BYTES });
        self.has_backlog = false;
        match self.reader.next().await.at(&self.copier.from.site)? {
            Stored::Batches(read) => self.place(&read, position).await?,
            Stored::End => self.reach_end(position)?,
            Stored::OutOfRange { low, .. } if position < low => self.skip_deleted(position, low),
            Stored::OutOfRange { high, .. } => return Err(self.copier.diverged(high)),
            Stored::Damaged { first, next } => {
                let text = format!("offsets {first}..{next} are corrupt");
                return Err(Failure::failed(text).with_context(self.copier.from.site.label));
            }
        }
        let start = self.start.take_if(|start| *start <= self.placer.end());
        Ok(Chunk { appends: self.placer.take(), start, _permit: permit })
    }

    /// Returns whether the log has no proofs, or a checkpoint allows progress from `position`.
    async fn is_provable(&mut self, position: Offset) -> Result<bool, Failure> {
        let Some(proofs) = self.proofs.as_mut().filter(|it| it.end() <= position) else {
            return Ok(true);
        };
        if let Some(checkpoint) = proofs.refresh().await? {
            let partition = self.partition.get();
            self.copier
                .progress
                .send_modify(|it| drop(it.checkpoints.insert(partition, checkpoint)));
        }
        Ok(position < proofs.end() || self.placer.end() < position)
    }

    async fn place(&mut self, read: &StoredBatches, position: Offset) -> Result<(), Failure> {
        // The reader has already parsed the batches and verified their checksums.
        let mut batches: Vec<_> = Items::new(&read.bytes).batches().flatten().collect();
        let mut available = read.high;
        if let Some(proofs) = &mut self.proofs {
            available = proofs.end();
            batches.retain(|it| {
                (position..available).contains(&(it.header().next_offset().get() - 1).into())
            });
            let is_next =
                batches.first().is_some_and(|it| it.header().owner.base_offset <= position);
            if position < available && !is_next {
                return Err(unverified(format!("the source withholds offset {position}")));
            }
            proofs.verify(&batches).await?;
            self.reader.seek(batches.last().map_or(position, |it| it.header().next_offset()));
        }
        self.placer.reserve(read.bytes.len());
        self.has_backlog = self.reader.position() < available;
        batches.iter().try_for_each(|batch| self.placer.place(batch)).map_err(|it| self.explain(it))
    }

    /// Handles a source that has no records from `position` on.
    fn reach_end(&mut self, position: Offset) -> Result<(), Failure> {
        if self.proofs.as_ref().is_some_and(|it| position < it.end()) {
            return Err(unverified(format!("the source withholds offset {position}")));
        }
        self.placer.skip_to(position).map_err(|error| self.explain(error))
    }

    /// Continues at `low`, because retention has deleted the earlier records.
    fn skip_deleted(&mut self, position: Offset, low: Offset) {
        self.reader.seek(low);
        if self.placer.end() == Offset::ZERO {
            self.start = Some(low);
            return;
        }
        let (log, partition, count) = (&self.copier.to.log, self.partition, low.since(position));
        tracing::error!(log, %partition, "the source deleted offsets {position}..{low} before they were copied");
        self.copier.counters.missed.inc_by(count);
        self.copier.progress.send_modify(|it| it.missed = it.missed.saturating_add(count));
    }

    fn explain(&self, error: PlacementError) -> Failure {
        match error {
            PlacementError::Misaligned(offset) => self.copier.diverged(offset),
            PlacementError::GapTooLarge(count) => Failure::failed(format!(
                "the source has deleted {count} records, which is too many for a mirror with proofs"
            )),
            PlacementError::Invalid(error) => Failure::failed(format!("invalid batch: {error}")),
        }
    }
}
