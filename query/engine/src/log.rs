//! A log as a table, as of the start of the query.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::common::{DataFusionError, Result};
use futures_util::future::try_join;
use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use pyralog_client::{
    Client, ClientError, Consumer, ConsumerConfig, Durability, FileReader, LogDescription, LogId,
    LogStorage, Offset, PartitionDescription, PartitionId, StartFrom, Stop, Timestamp,
};

use crate::bounds::ScanBounds;
use crate::cache::QueryCache;
use crate::copies::Copies;
use crate::derived::{DerivedRoot, DerivedSource, SegmentVersion};
use crate::error::external;
use crate::failure::{Failure, explain};
use crate::limits::{
    CHUNK_RECORDS, POINT_GAP_RECORDS, POINT_READ_BYTES, REQUESTS_MAX, SEGMENT_READ_BYTES,
    SPAN_RECORDS, STREAM_RECORDS_MIN,
};
use crate::moment::{self, Moment};
use crate::records::{Batch, Part, ScanTask};
use crate::registry::Registry;
use crate::search::log_index::LogIndexes;
use crate::settings::Settings;
use crate::table::RecordSource;

/// A log and the snapshot of it that a query reads.
#[derive(Clone, Debug)]
pub(crate) struct Log {
    pub(crate) client: Client,
    pub(crate) name: String,
    /// An id that distinguishes the log from logs of other clusters and from earlier logs with the same name.
    pub(crate) identity: String,
    /// The range of offsets of each partition, indexed by partition. The query ignores records that are appended later.
    pub(crate) snapshot: Vec<Range<u64>>,
    pub(crate) is_encrypted: bool,
    /// Whether an offset never gets a different record. After a crash, a log that is not synced reuses offsets.
    pub(crate) has_stable_offsets: bool,
    pub(crate) is_on_disk: bool,
    /// The source for derived files, or `None` if the log must not have any.
    pub(crate) derived: Option<DerivedSource>,
    /// The columnar copies, or `None` if the log must not have copies.
    pub(crate) copies: Option<Copies>,
    pub(crate) registry: Registry,
    /// The search indexes, or `None` if the log was not opened for a statement.
    pub(crate) indexes: Option<LogIndexes>,
}

/// Returns the globally unique id of a log, which is also used as a directory name.
pub(crate) fn identity(cluster: u64, log: LogId) -> String {
    format!("{cluster:x}-{log}")
}

/// Returns whether compaction has removed records of a log, or may do so.
pub(crate) fn may_be_compacted(log: &LogDescription) -> bool {
    let has_run = log.partitions.iter().any(|it| it.compaction.ran != Timestamp::default());
    has_run || log.config.compaction.is_on
}

/// Returns the offset below which every replica of a partition has synced its records, and knows them to be committed.
fn settled_end(partition: &PartitionDescription) -> u64 {
    let ends = partition.nodes.iter().map(|node| {
        let replica = partition.replicas.iter().find(|it| it.node == *node);
        replica.map_or(0, |it| it.synced.min(it.committed).get())
    });
    ends.min().unwrap_or(0)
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
    /// Opens a log with a snapshot of the currently committed records.
    ///
    /// # Errors
    /// Fails if the log does not exist, or with a connection, timeout or server error.
    pub(crate) async fn open(client: &Client, log: &str) -> Result<Self, ClientError> {
        let route = client.metadata(log).await?;
        let identity = identity(client.server().cluster, route.id);
        let partitions = (0..).map(PartitionId::new).take(route.shards.len());
        let ranges = partitions.map(async |partition| {
            let found = client.find_offset(log, partition, StartFrom::Latest).await?;
            Ok::<_, ClientError>(found.low.get()..found.high.get())
        });
        let snapshot = stream::iter(ranges).buffered(REQUESTS_MAX).try_collect();
        let (snapshot, key) = try_join(snapshot, client.wrapped_key(log, route.id)).await?;
        let is_encrypted = key.is_some();
        let config = &route.config;
        let is_on_disk = config.storage == LogStorage::Durable;
        let has_stable_offsets = is_on_disk && config.durability == Durability::Synced;
        let (client, name) = (client.clone(), log.to_owned());
        let registry = Registry::new(client.clone(), None);
        Ok(Self {
            client,
            name,
            identity,
            snapshot,
            is_encrypted,
            has_stable_offsets,
            is_on_disk,
            derived: None,
            copies: None,
            registry,
            indexes: None,
        })
    }

    /// Returns whether the catalog stores its schema. The field names of an encrypted or in-memory log must not reach a disk.
    pub(crate) fn is_in_catalog(&self) -> bool {
        self.is_on_disk && !self.is_encrypted
    }

    /// Restricts the snapshot to the offsets that no crash can give to other records. Only those may be in a derived file.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub(crate) async fn settled(mut self) -> Result<Self, ClientError> {
        for (partition, offsets) in
            (0_u32..).zip(&mut self.snapshot).filter(|_| !self.has_stable_offsets)
        {
            let described = self.client.describe_partition(&self.name, partition).await?;
            offsets.end = settled_end(&described).clamp(offsets.start, offsets.end);
        }
        Ok(self)
    }

    /// Attaches the log's derived files in the cache directory of `settings`.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub(crate) async fn with_derived_files(
        mut self,
        settings: &Settings,
        cache: &QueryCache,
    ) -> Result<Self, ClientError> {
        let root = settings.cache.as_deref().filter(|_| self.is_on_disk).and_then(|folder| {
            if self.is_encrypted {
                cache.encrypted_root(folder)
            } else {
                Some(DerivedRoot::shared(folder))
            }
        });
        let Some(root) = root else { return Ok(self) };
        let segments = self.segment_versions(cache).await?;
        let shared = cache.shared(settings).filter(|_| !self.is_encrypted && segments.is_none());
        let shared =
            shared.map(|it| it.log(self.client.server().cluster, &self.name, &self.identity));
        let source = DerivedSource { root, log: self.identity.clone(), segments, shared };
        self.copies = Some(Copies::open(&source, cache.copies.clone()));
        Ok(Self { derived: Some(source), ..self })
    }

    /// Returns the segments of each partition, or `None` if neither compaction nor an erasure has changed the log.
    async fn segment_versions(
        &self,
        cache: &QueryCache,
    ) -> Result<Option<Arc<[Vec<SegmentVersion>]>>, ClientError> {
        if self.snapshot.iter().all(|offsets| offsets.end < SPAN_RECORDS) {
            return Ok(Some(Arc::default())); // No span is complete.
        }
        // The snapshot was taken first, so no file that lacks an erasure in its version has an offset after that erasure.
        let (log, ends) =
            try_join(self.client.describe_log(&self.name), self.client.erasure_ends(&self.name))
                .await?;
        let has_erasures = ends.iter().any(|end| *end > Offset::ZERO);
        if has_erasures {
            cache.note_erasures(&self.identity, &ends);
        }
        if !may_be_compacted(&log) {
            return Ok(has_erasures
                .then(|| ends.iter().map(|end| vec![(0..u64::MAX, end.get())]).collect()));
        }
        let mut partitions = Vec::new();
        for (partition, offsets) in (0_u32..).zip(&self.snapshot) {
            let (mut segments, mut start) = (Vec::new(), offsets.start);
            // Only files that are read directly count, because the server's cache may still have removed records.
            while start < offsets.end
                && let Some(file) = self.client.open_file(&self.name, partition, start).await?
                && let (id, end) = file.segment()
                && end.get() > start
            {
                segments.push((start..end.get(), id));
                start = end.get();
            }
            partitions.push(segments);
        }
        Ok(Some(partitions.into()))
    }

    /// Restricts the snapshot to an earlier state of the log, for `AS OF`.
    ///
    /// # Errors
    /// Fails if `moment` is invalid for this log, if all records of that state have been deleted, or with a connection,
    /// timeout or server error.
    pub(crate) async fn at(
        mut self,
        statement_us: i64,
        moment: impl Future<Output = Result<Moment, Failure>>,
    ) -> Result<Self, Failure> {
        // The clock is read first, so that `now()` is not in the past.
        let now_us = self.client.now().get().min(statement_us);
        let moment = moment.await?;
        let is_past = matches!(moment, Moment::Time(time_us) if time_us < now_us);
        let ends = match moment {
            Moment::Offsets(ends) => ends,
            Moment::Time(time) => {
                // Records created at exactly that time are included.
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
            let message = format!(
                "`{name}` has {count} partitions, but the number of offsets in AS OF is {}",
                ends.len()
            );
            return Err(Failure::usage(message).hint("specify one offset for each partition"));
        }
        for (partition, (offsets, end)) in self.snapshot.iter_mut().zip(ends).enumerate() {
            moment::cut((&self.name, partition), offsets, end)?;
        }
        // No record is left that could show the log to have been empty at that time.
        if is_past
            && self.snapshot.iter().all(Range::is_empty)
            && let Some(partition) = self.snapshot.iter().position(|it| it.start > 0)
        {
            return Err(moment::deleted((&self.name, partition), self.snapshot[partition].start));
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
        let task = |pieces| -> Arc<dyn ScanTask> { Arc::new(self.task(pieces)) };
        divide_ranges(ranges, streams).into_iter().map(task).collect()
    }

    /// Returns a task that reads these ranges.
    pub(crate) fn task(&self, pieces: Vec<PartitionRange>) -> LogScanTask {
        let derived = self.derived.clone().filter(|_| self.has_stable_offsets);
        let copies = self.copies.clone();
        LogScanTask { derived, pieces, copies, ..self.empty_task() }
    }

    /// Returns a task that reads the records at these offsets, which must be in ascending order.
    pub(crate) fn point_task(&self, partition: u32, offsets: Arc<[u64]>) -> LogScanTask {
        let ends = offsets.first().zip(offsets.last());
        let pieces = ends.map(|(first, last)| PartitionRange::new(partition, *first..last + 1));
        LogScanTask {
            pieces: pieces.into_iter().collect(),
            only: Some(offsets),
            ..self.empty_task()
        }
    }

    fn empty_task(&self) -> LogScanTask {
        let (client, log, registry) =
            (self.client.clone(), self.name.clone(), self.registry.clone());
        LogScanTask {
            client,
            log,
            derived: None,
            pieces: Vec::new(),
            only: None,
            copies: None,
            registry,
        }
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

    fn as_log(&self) -> Option<&Log> {
        Some(self)
    }

    async fn tasks(&self, bounds: &ScanBounds, streams: usize) -> Result<Vec<Arc<dyn ScanTask>>> {
        let ranges = self.ranges_within(bounds).await.map_err(external)?;
        let Some(copies) = self.copies.as_ref().filter(|_| !bounds.fields.is_empty()) else {
            return Ok(self.tasks_for(ranges, streams));
        };
        // The streams get equal shares of the copies that they will not skip, and the outer ones also get the rest.
        let likely: Vec<_> =
            ranges.iter().map(|it| copies.likely_part(it, &bounds.fields)).collect();
        let mut streams = divide_ranges(likely.clone(), streams);
        for PartitionRange { partition, offsets } in streams.iter_mut().flatten() {
            let at = ranges.partition_point(|it| it.partition < *partition);
            if offsets.start == likely[at].offsets.start {
                offsets.start = ranges[at].offsets.start;
            }
            if offsets.end == likely[at].offsets.end {
                offsets.end = ranges[at].offsets.end;
            }
        }
        Ok(streams.into_iter().map(|it| Arc::new(self.task(it)) as _).collect())
    }
}

/// Divides ranges among at most `count` streams with about the same number of records each.
pub(crate) fn divide_ranges(pieces: Vec<PartitionRange>, count: usize) -> Vec<Vec<PartitionRange>> {
    let total: u64 = pieces.iter().map(PartitionRange::len).sum();
    let mut share = total.div_ceil(count as u64).max(STREAM_RECORDS_MIN);
    if share > CHUNK_RECORDS {
        share = share.next_multiple_of(CHUNK_RECORDS); // Avoid splitting a copy between streams.
    }
    let (mut streams, mut room) = (vec![Vec::new()], share);
    for mut piece in pieces {
        while piece.len() > room {
            let cut =
                piece.offsets.start.checked_add(room).expect("the offset is within the range");
            let offsets = std::mem::replace(&mut piece.offsets.start, cut)..cut;
            let stream = streams.last_mut().expect("there is at least one stream");
            stream.push(PartitionRange { partition: piece.partition, offsets });
            streams.push(Vec::new());
            room = share;
        }
        room -= piece.len();
        streams.last_mut().expect("there is at least one stream").push(piece);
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

/// A task that reads ranges of offsets sequentially.
#[derive(Clone, Debug)]
pub(crate) struct LogScanTask {
    client: Client,
    log: String,
    /// The source for the states of materialized views.
    pub(crate) derived: Option<DerivedSource>,
    pub(crate) pieces: Vec<PartitionRange>,
    /// The offsets to read within the only piece, or `None` to read all.
    only: Option<Arc<[u64]>>,
    copies: Option<Copies>,
    registry: Registry,
}

impl fmt::Display for LogScanTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, PartitionRange { partition, offsets }) in self.pieces.iter().enumerate() {
            f.write_str(if index == 0 { "" } else { ", " })?;
            write!(f, "{partition}: {}..{}", offsets.start, offsets.end)?;
        }
        let copied: u64 =
            self.parts().iter().flat_map(|it| &it.copy).map(|it| it.piece.len()).sum();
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
        let reader = RangeReader { client, log, pieces, only: self.only.clone(), source: None };
        let state = (reader, self.registry.decoder());
        let batches = stream::try_unfold(state, async |(mut reader, mut decoder)| {
            let Some(mut batch) = reader.next().await.map_err(external)? else { return Ok(None) };
            decoder.decode(&mut batch).await?;
            Ok::<_, DataFusionError>(Some((batch, (reader, decoder))))
        });
        Box::pin(batches)
    }

    fn ranges(&self) -> Option<&LogScanTask> {
        Some(self)
    }

    fn parts(&self) -> Vec<Part> {
        let Some(copies) = &self.copies else { return Vec::new() };
        let parts = self.pieces.iter().flat_map(|piece| copies.cut(piece)).map(|(piece, copy)| {
            let (client, log, registry) =
                (self.client.clone(), self.log.clone(), self.registry.clone());
            let records = Self {
                client,
                log,
                derived: None,
                pieces: vec![piece],
                only: None,
                copies: None,
                registry,
            };
            Part { copy, records: Box::new(records) }
        });
        let parts: Vec<Part> = parts.collect();
        if parts.iter().any(|part| part.copy.is_some()) { parts } else { Vec::new() }
    }
}

/// A reader for the ranges of a [`LogScanTask`].
struct RangeReader {
    client: Client,
    log: String,
    /// The remaining ranges, in reverse order.
    pieces: Vec<PartitionRange>,
    only: Option<Arc<[u64]>>,
    /// The source of the current range, once reading has started.
    source: Option<Source>,
}

enum Source {
    /// A file of the server that holds part of the range and is read directly.
    File(FileReader),
    /// A consumer that fetches the records from the server.
    Server(Consumer),
}

impl RangeReader {
    async fn next(&mut self) -> Result<Option<Batch>, ClientError> {
        let read_bytes = self.only.as_ref().map(|_| POINT_READ_BYTES);
        while let Some(piece) = self.pieces.last_mut() {
            let (partition, Range { start, end }) = (piece.partition, piece.offsets.clone());
            let batch = match &mut self.source {
                None => {
                    let file = self.client.open_file(&self.log, partition, start).await?;
                    self.source = Some(match file {
                        Some(file) => {
                            let bytes = read_bytes.unwrap_or(SEGMENT_READ_BYTES);
                            Source::File(file.with_read_bytes(bytes as usize))
                        }
                        None => {
                            Source::Server(read(&self.client, &self.log, piece, read_bytes).await?)
                        }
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
                            let server = read(&self.client, &self.log, piece, read_bytes).await?;
                            Some(Source::Server(server))
                        };
                        continue;
                    }
                    batch
                }
                Some(Source::Server(consumer)) => consumer.next().await?,
            };
            let position = batch.as_ref().map_or(end, |batch| batch.offsets().end);
            if position >= end {
                self.source = None;
                self.pieces.pop();
            } else if let Some(only) = &self.only
                && let next = only[only.partition_point(|it| *it < position.get())]
                && next > position.get() + POINT_GAP_RECORDS
            {
                (piece.offsets.start, self.source) = (next.into(), None);
            }
            if let Some(batch) = batch.filter(|batch| batch.offsets().start < end) {
                return Ok(Some(Batch::fetched(batch, end, self.only.clone())));
            }
        }
        Ok(None)
    }
}

/// Creates a consumer that starts at the first offset of a range.
///
/// # Errors
/// Fails if the log does not exist, or with a connection, timeout or server error.
async fn read(
    client: &Client,
    log: &str,
    piece: &PartitionRange,
    read_bytes: Option<u32>,
) -> Result<Consumer, ClientError> {
    let config = ConsumerConfig {
        bytes_max: read_bytes.unwrap_or(ConsumerConfig::default().bytes_max),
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
        let streams = divide_ranges(pieces.collect(), count);
        streams.iter().map(|stream| stream.iter().map(PartitionRange::len).collect()).collect()
    }

    #[test]
    fn a_record_is_settled_once_every_replica_has_synced_it() {
        let end = |replicas: &[(u64, u64)]| {
            let replicas = (1..).zip(replicas).map(|(node, &(synced, committed))| {
                let (synced, committed) = (synced.into(), committed.into());
                pyralog_client::ReplicaDescription { node, synced, committed, ..Default::default() }
            });
            settled_end(&PartitionDescription {
                log: LogId::new(1),
                group: 1,
                epoch: pyralog_formats::ids::Epoch::default(),
                leader: Some(1),
                quorum: 2,
                nodes: vec![1, 2],
                replicas: replicas.collect(),
            })
        };
        assert_eq!([end(&[(9, 9), (7, 9)]), end(&[(9, 5), (7, 9)]), end(&[(9, 9)])], [7, 5, 0]);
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
