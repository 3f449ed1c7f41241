//! A log as a table, as of the moment when the query started.

use std::fmt;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::common::{DataFusionError, Result};
use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use pyralog_client::{
    Client, ClientError, Consumer, ConsumerConfig, Durability, FileReader, LogId, LogStorage,
    Offset, PartitionId, StartFrom, Stop, Timestamp,
};

use crate::bounds::ScanBounds;
use crate::copied::{Copy, Footers};
use crate::copies::Copies;
use crate::error::external;
use crate::failure::{Failure, explain};
use crate::limits::{CHUNK_RECORDS, REQUESTS_MAX, STREAM_RECORDS_MIN};
use crate::moment::{self, Moment};
use crate::records::{Batch, Part, ScanTask};
use crate::registry::Registry;
use crate::table::RecordSource;

/// A log and what a query sees of it.
#[derive(Clone, Debug)]
pub(crate) struct Log {
    pub(crate) client: Client,
    pub(crate) name: String,
    /// What tells it from all other logs: those of other clusters, and earlier ones of its name.
    pub(crate) identity: String,
    /// The offsets of each partition, by its number: a query reads these, whatever is appended meanwhile.
    pub(crate) snapshot: Vec<Range<u64>>,
    /// Whether what is made from its records may be kept: an offset stands for the same record for good, and none is a secret.
    pub(crate) is_lasting: bool,
    /// Whether an offset never gets a different record. After a crash, a log that is not synced reuses offsets.
    pub(crate) has_stable_offsets: bool,
    /// Whether the catalog stores its schema. The field names of an encrypted or in-memory log must not reach a disk.
    pub(crate) is_in_catalog: bool,
    /// Its columnar copies; `None` if it is to have none.
    pub(crate) copies: Option<Copies>,
    pub(crate) registry: Registry,
}

/// What tells a log from all others, also as the name of a folder.
pub(crate) fn identity(cluster: u64, log: LogId) -> String {
    format!("{cluster:x}-{log}")
}

/// A range of offsets of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionRange {
    pub(crate) partition: PartitionId,
    pub(crate) offsets: Range<Offset>,
}

impl PartitionRange {
    pub(crate) fn new(partition: u32, offsets: Range<u64>) -> Self {
        let offsets = Offset::new(offsets.start)..Offset::new(offsets.end);
        Self { partition: partition.into(), offsets }
    }

    /// Returns the partition and the offsets as integers.
    pub(crate) fn numbers(&self) -> (u32, Range<u64>) {
        (self.partition.get(), self.offsets.start.get()..self.offsets.end.get())
    }

    pub(crate) fn len(&self) -> u64 {
        self.offsets.end.since(self.offsets.start)
    }
}

impl Log {
    /// The log with all that is committed now.
    ///
    /// # Errors
    /// If the log is not there, or what any call can meet.
    pub(crate) async fn open(client: &Client, log: &str) -> Result<Self, ClientError> {
        let route = client.metadata(log).await?;
        let identity = identity(client.server().cluster, route.id);
        let partitions = (0..).map(PartitionId::new).take(route.shards.len());
        let ranges = partitions.map(async |partition| {
            let found = client.find_offset(log, partition, StartFrom::Latest).await?;
            Ok::<_, ClientError>(found.low.get()..found.high.get())
        });
        let snapshot = stream::iter(ranges).buffered(REQUESTS_MAX).try_collect().await?;
        let is_encrypted = client.wrapped_key(log, route.id).await?.is_some();
        let config = &route.config;
        let has_stable_offsets =
            config.storage == LogStorage::Durable && config.durability == Durability::Synced;
        let is_lasting = has_stable_offsets && !config.compaction.is_on && !is_encrypted;
        let is_in_catalog = config.storage == LogStorage::Durable && !is_encrypted;
        let copies = is_lasting.then(Copies::default);
        let (client, name) = (client.clone(), log.to_owned());
        let registry = Registry::new(client.clone(), None);
        Ok(Self {
            client,
            name,
            identity,
            snapshot,
            is_lasting,
            has_stable_offsets,
            is_in_catalog,
            copies,
            registry,
        })
    }

    /// The log with its copies in this folder.
    ///
    /// # Errors
    /// What any call can meet.
    pub(crate) async fn with_copies(
        mut self,
        folder: Option<&Path>,
        footers: &Footers,
    ) -> Result<Self, ClientError> {
        let find = |folder: &Path| Copies::find(folder.join(&self.identity), footers.clone());
        self.copies = self.copies.as_ref().and(folder).map(find);
        if self.copies.as_ref().is_some_and(|copies| !copies.is_empty()) {
            self.look_for_compaction().await?;
        }
        Ok(self)
    }

    /// Finds out whether the log was compacted and is a usual one again. Then nothing that was made from its records is of use.
    ///
    /// # Errors
    /// What any call can meet.
    pub(crate) async fn look_for_compaction(&mut self) -> Result<(), ClientError> {
        let now = self.client.describe_log(&self.name).await?;
        let mut partitions = now.partitions.iter();
        if partitions.any(|partition| partition.compaction.ran != Timestamp::default()) {
            (self.is_lasting, self.copies) = (false, None);
        }
        Ok(())
    }

    /// The log as it was.
    ///
    /// # Errors
    /// If the moment is none of this log, if nothing is left of it, or what any call can meet.
    pub(crate) async fn at(mut self, moment: Moment) -> Result<Self, Failure> {
        let ends = match moment {
            Moment::Offsets(ends) => ends,
            Moment::Time(time) => {
                // What was created at that time was there.
                let next = StartFrom::Time(Timestamp::new(time.saturating_add(1)));
                let ends = (0_u32..).zip(&self.snapshot).map(async |(partition, offsets)| {
                    let found = self.client.find_offset(&self.name, partition, next).await?;
                    Ok::<_, ClientError>(found.offset.get().min(offsets.end))
                });
                let ends = stream::iter(ends).buffered(REQUESTS_MAX).try_collect().await;
                ends.map_err(|error| explain(&external(error)))?
            }
        };
        if ends.len() != self.snapshot.len() {
            let (name, count) = (&self.name, self.snapshot.len());
            let message =
                format!("`{name}` has {count} partitions, and AS OF names {}", ends.len());
            return Err(Failure::usage(message).hint("it names one offset for each partition"));
        }
        for (partition, (offsets, end)) in self.snapshot.iter_mut().zip(ends).enumerate() {
            moment::cut((&self.name, partition), offsets, end)?;
        }
        Ok(self)
    }

    /// Returns the whole snapshot.
    pub(crate) fn ranges(&self) -> Vec<PartitionRange> {
        let ranges = (0..).zip(self.snapshot.iter().cloned());
        let ranges = ranges.map(|(partition, offsets)| PartitionRange::new(partition, offsets));
        ranges.filter(|range| !range.offsets.is_empty()).collect()
    }

    /// Divides `ranges` among at most `streams` tasks.
    pub(crate) fn tasks_for(
        &self,
        ranges: Vec<PartitionRange>,
        streams: usize,
    ) -> Vec<Arc<dyn ScanTask>> {
        let task = |pieces| -> Arc<dyn ScanTask> {
            Arc::new(LogScanTask {
                client: self.client.clone(),
                log: self.name.clone(),
                identity: self.is_lasting.then(|| self.identity.clone()),
                pieces,
                copies: self.copies.clone().unwrap_or_default(),
                registry: self.registry.clone(),
            })
        };
        shared_out(ranges, streams).into_iter().map(task).collect()
    }

    /// Returns the parts of the snapshot that can have records within `bounds`.
    pub(crate) async fn ranges_within(
        &self,
        bounds: &ScanBounds,
    ) -> Result<Vec<PartitionRange>, ClientError> {
        let least = u64::try_from(bounds.offsets.start).unwrap_or(0);
        let most = u64::try_from(bounds.offsets.end).unwrap_or(0);
        let mut wanted: Vec<(u32, Range<u64>)> = (0..).zip(self.snapshot.iter().cloned()).collect();
        wanted.retain(|(partition, _)| bounds.partitions.contains(&i64::from(*partition)));
        let partitions = wanted.into_iter().map(async |(partition, offsets)| {
            let (mut start, end) = (offsets.start.max(least), offsets.end.min(most));
            if bounds.times.start > i64::MIN && start < end {
                let time = StartFrom::Time(Timestamp::new(bounds.times.start));
                let found = self.client.find_offset(&self.name, partition, time).await?;
                start = start.max(found.offset.get());
            }
            Ok::<_, ClientError>(PartitionRange::new(partition, start..end.max(start)))
        });
        let pieces: Vec<_> = stream::iter(partitions).buffered(REQUESTS_MAX).try_collect().await?;
        Ok(pieces.into_iter().filter(|piece| piece.len() > 0).collect())
    }
}

#[async_trait]
impl RecordSource for Log {
    fn name(&self) -> &str {
        &self.name
    }

    fn is_log(&self) -> bool {
        true
    }

    async fn tasks(&self, bounds: &ScanBounds, streams: usize) -> Result<Vec<Arc<dyn ScanTask>>> {
        Ok(self.tasks_for(self.ranges_within(bounds).await.map_err(external)?, streams))
    }
}

/// The pieces in at most `count` streams of about the same number of records.
pub(crate) fn shared_out(pieces: Vec<PartitionRange>, count: usize) -> Vec<Vec<PartitionRange>> {
    let total: u64 = pieces.iter().map(PartitionRange::len).sum();
    let mut share = total.div_ceil(count as u64).max(STREAM_RECORDS_MIN);
    if share > CHUNK_RECORDS {
        share = share.next_multiple_of(CHUNK_RECORDS); // So that each copy is read by one stream.
    }
    let (mut streams, mut room) = (vec![Vec::new()], share);
    for mut piece in pieces {
        while piece.len() > room {
            let cut = piece.offsets.start.checked_add(room).expect("it lies within the piece");
            let offsets = std::mem::replace(&mut piece.offsets.start, cut)..cut;
            let stream = streams.last_mut().expect("there is one");
            stream.push(PartitionRange { partition: piece.partition, offsets });
            streams.push(Vec::new());
            room = share;
        }
        room -= piece.len();
        streams.last_mut().expect("there is one").push(piece);
        if room == 0 {
            streams.push(Vec::new());
            room = share;
        }
    }
    if streams.len() > 1 && streams.last().is_some_and(Vec::is_empty) {
        streams.pop();
    }
    streams
}

/// Ranges of offsets that are read one after the other.
#[derive(Clone, Debug)]
pub(crate) struct LogScanTask {
    client: Client,
    log: String,
    /// The identity of a log of which an offset stands for the same record for good.
    pub(crate) identity: Option<String>,
    pub(crate) pieces: Vec<PartitionRange>,
    copies: Copies,
    registry: Registry,
}

impl fmt::Display for LogScanTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, PartitionRange { partition, offsets }) in self.pieces.iter().enumerate() {
            f.write_str(if index == 0 { "" } else { ", " })?;
            write!(f, "{partition}: {}..{}", offsets.start, offsets.end)?;
        }
        let parts = self.pieces.iter().flat_map(|piece| self.copies.cut(piece));
        let copied = parts.filter_map(|(piece, copy)| copy.map(|_| piece.len())).sum::<u64>();
        if copied > 0 {
            write!(f, " ({copied} copied)")?;
        }
        Ok(())
    }
}

impl ScanTask for LogScanTask {
    fn start(&self) -> BoxStream<'static, Result<Batch>> {
        let (client, log) = (self.client.clone(), self.log.clone());
        let pieces = self.pieces.iter().rev().cloned().collect();
        let reading = Reading { client, log, pieces, source: None };
        let state = (reading, self.registry.decoder());
        let batches = stream::try_unfold(state, async |(mut reading, mut decoder)| {
            let Some(mut batch) = reading.next().await.map_err(external)? else { return Ok(None) };
            decoder.decode(&mut batch).await?;
            Ok::<_, DataFusionError>(Some((batch, (reading, decoder))))
        });
        Box::pin(batches)
    }

    fn ranges(&self) -> Option<&LogScanTask> {
        Some(self)
    }

    fn parts(&self) -> Vec<Part> {
        let parts = self.pieces.iter().flat_map(|piece| self.copies.cut(piece));
        let parts = parts.map(|(piece, copy)| {
            let footers = self.copies.footers.clone();
            let copy = copy.map(|path| Copy { path, piece: piece.clone(), footers });
            let (client, log, identity) = (self.client.clone(), self.log.clone(), None);
            let (pieces, copies) = (vec![piece], Copies::default());
            let registry = self.registry.clone();
            let records = Self { client, log, identity, pieces, copies, registry };
            Part { copy, records: Box::new(records) }
        });
        if self.copies.is_empty() { Vec::new() } else { parts.collect() }
    }
}

/// Pieces that are being read.
struct Reading {
    client: Client,
    log: String,
    /// What is left, in reverse.
    pieces: Vec<PartitionRange>,
    /// Where the last of them comes from, once it was begun.
    source: Option<Source>,
}

enum Source {
    /// The server's own file, which has some of it.
    File(FileReader),
    /// The server.
    Server(Consumer),
}

impl Reading {
    async fn next(&mut self) -> Result<Option<Batch>, ClientError> {
        while let Some(piece) = self.pieces.last_mut() {
            let (partition, Range { start, end }) = (piece.partition, piece.offsets.clone());
            let batch = match &mut self.source {
                None => {
                    let file = self.client.open_file(&self.log, partition, start).await?;
                    self.source = Some(match file {
                        Some(file) => Source::File(file),
                        None => Source::Server(read(&self.client, &self.log, piece).await?),
                    });
                    continue;
                }
                Some(Source::File(file)) => {
                    let batch = file.next_batch();
                    if batch.is_none() {
                        piece.offsets.start = file.position();
                        self.source = if file.is_done() {
                            None
                        } else {
                            let server = read(&self.client, &self.log, piece).await?;
                            Some(Source::Server(server))
                        };
                        continue;
                    }
                    batch
                }
                Some(Source::Server(consumer)) => consumer.next().await?,
            };
            if batch.as_ref().is_none_or(|batch| batch.offsets().end >= end) {
                self.source = None;
                self.pieces.pop();
            }
            if let Some(batch) = batch.filter(|batch| batch.offsets().start < end) {
                return Ok(Some(Batch::fetched(batch, end)));
            }
        }
        Ok(None)
    }
}

/// A consumer that begins where a piece does.
///
/// # Errors
/// If the log is not there, or what any call can meet.
async fn read(client: &Client, log: &str, piece: &PartitionRange) -> Result<Consumer, ClientError> {
    let config = ConsumerConfig {
        partitions: vec![piece.partition],
        stop: Stop::AtEnd,
        ..ConsumerConfig::default()
    };
    let start = (piece.partition, StartFrom::Offset(piece.offsets.start));
    client.consumer_at(log, [start], config).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lengths(pieces: &[Range<u64>], count: usize) -> Vec<Vec<u64>> {
        let pieces = (0..)
            .zip(pieces)
            .map(|(partition, range)| PartitionRange::new(partition, range.clone()));
        let streams = shared_out(pieces.collect(), count);
        streams.iter().map(|stream| stream.iter().map(PartitionRange::len).collect()).collect()
    }

    #[test]
    fn streams_get_equal_shares_and_every_record_once() {
        let least = STREAM_RECORDS_MIN;
        assert_eq!(lengths(&[], 4), [Vec::<u64>::new()]);
        assert_eq!(lengths(&[0..10, 5..7], 4), [[10, 2]]);
        assert_eq!(lengths(std::slice::from_ref(&(0..4 * least)), 2), [[2 * least], [2 * least]]);
        let uneven = lengths(&[0..least, 0..5 * least], 2);
        assert_eq!(uneven, [vec![least, 2 * least], vec![3 * least]]);
        assert_eq!(lengths(&[0..least, 9..9 + least], 1), [[least, least]]);
    }
}
