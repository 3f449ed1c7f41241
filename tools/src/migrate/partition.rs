//! Copies one partition: appends Kafka's records to the log at the same offsets, and reads them back to verify them.

mod deletions;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use pyralog_client::blocking::{Client, StoredReader};
use pyralog_client::{ClientError, ErrorCode, LogProperty, Offset, PartitionId, StartFrom, Stored};
use pyralog_kafka::source::{Fetched, SourceError, SourceRecord};
use pyralog_log::batch::{BatchError, Decoder, Flags, Items, MirrorBatchBuilder, Owner, Record};
use pyralog_text::exit::{Failure, Status};
use pyralog_wire::name::SCHEMAS_LOG;

use crate::connect::explain;

/// Bytes of batches that are appended and verified together.
const CHUNK_BYTES: usize = 4 << 20;

/// The error that stopped the copy of a partition.
#[derive(Debug)]
pub(super) enum MigrationError {
    /// Kafka did not return the records.
    Source(SourceError),
    /// Pyralog cannot store the records, or they differ when read back.
    Destination(Failure),
}

impl From<SourceError> for MigrationError {
    fn from(error: SourceError) -> Self {
        Self::Source(error)
    }
}

impl From<ClientError> for MigrationError {
    fn from(error: ClientError) -> Self {
        Self::Destination(explain(&error))
    }
}

impl From<BatchError> for MigrationError {
    fn from(error: BatchError) -> Self {
        Self::Destination(Failure::failed(format!(
            "the server sends records that cannot be read: {error}"
        )))
    }
}

impl From<MigrationError> for Failure {
    fn from(trouble: MigrationError) -> Self {
        match trouble {
            MigrationError::Source(error) => Self::failed(format!("Kafka: {error}")),
            MigrationError::Destination(failure) => failure,
        }
    }
}

/// The offsets of records, in order, each with a hash of the record's key, value, headers and timestamp.
type Hashes = Vec<(Offset, u64)>;

fn hash(record: &Record<'_>) -> u64 {
    hash_of(&(record.create_time.get(), record.key, record.value, record.headers))
}

fn hash_of(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Copies one partition of a Kafka topic into the same partition of the log that has the topic's name.
#[derive(Debug)]
pub(super) struct PartitionMigrator {
    pub(super) topic: String,
    pub(super) partition: i32,
    /// The next offset to read from Kafka.
    pub(super) next: Offset,
    /// The end offset of the destination log.
    pub(super) end: Offset,
    /// Number of records copied and verified.
    pub(super) records: u64,
    pub(super) bytes: u64,
    /// Number of records skipped because Pyralog cannot store them.
    pub(super) skipped: u64,
    /// Number of the log's offsets that precede the start of the topic.
    pub(super) older: u64,
    /// Number of offsets that Kafka has deleted since the previous run, before they were copied.
    pub(super) missed: u64,
    skips_unsupported: bool,
    allows_large_records: bool,
    start: Offset,
    /// Whether the log's existing records are known to match the topic.
    is_known: bool,
    client: Client,
    reader: StoredReader,
}

/// Batches that are appended together.
struct Chunk {
    placer: MirrorBatchBuilder,
    batches: Vec<u8>,
    hashes: Hashes,
}

impl PartitionMigrator {
    /// Finds the log's end offset, from which the copy resumes. An empty log is advanced to the topic's start offset.
    pub(super) fn open(
        client: &Client,
        (topic, partition): (String, i32),
        (start, end): (Offset, Offset),
        skips_unsupported: bool,
    ) -> Result<Self, MigrationError> {
        let number = PartitionId::new(partition.unsigned_abs());
        let found = client.find_offset(&topic, number, StartFrom::Latest)?;
        if found.high > end {
            return Err(MigrationError::Destination(diverged_log_error(&topic)));
        }
        let reader = client.stored(&topic, number, found.high)?;
        let allows_large_records =
            LogProperty::allow_large_records(&client.log_properties(&topic)?);
        let mut place = Self {
            topic,
            partition,
            next: found.high.max(start),
            end: found.high,
            records: 0,
            bytes: 0,
            skipped: 0,
            older: start.min(found.high).since(found.low),
            missed: if found.high == Offset::ZERO { 0 } else { start.since(found.high) },
            skips_unsupported,
            allows_large_records,
            start,
            is_known: found.high == found.low || found.high <= start,
            client: client.clone(),
            reader,
        };
        if found.high == Offset::ZERO && start > Offset::ZERO {
            place.write(&mut place.chunk(start))?;
            if place.topic != SCHEMAS_LOG {
                place.client.truncate_before(&place.topic, number, start)?;
            }
        }
        Ok(place)
    }

    fn number(&self) -> PartitionId {
        PartitionId::new(self.partition.unsigned_abs())
    }

    /// Returns a chunk without records that advances the log's end offset to at least `end`.
    fn chunk(&self, end: Offset) -> Chunk {
        let mut chunk = Chunk {
            placer: MirrorBatchBuilder::new(self.end).with_large_records(self.allows_large_records),
            batches: Vec::new(),
            hashes: Hashes::new(),
        };
        chunk.placer.finish(end, &mut chunk.batches);
        chunk
    }

    /// Returns the next offset to fetch from Kafka. If the log's existing records are not verified yet, that offset is
    /// the start of the log's last batch, so that the batch can be compared with Kafka's records.
    pub(super) fn next_fetch_offset(&mut self) -> Result<Offset, MigrationError> {
        if self.is_known {
            return Ok(self.next);
        }
        let last = Offset::new(self.end.get() - 1);
        let (_, first) = self.read_back(last, self.end)?;
        Ok(first.min(last).max(self.start))
    }

    /// Copies the records of a response that is not empty, unless they were fetched for comparison with the log's existing records.
    pub(super) fn copy_fetched(&mut self, fetched: &Fetched) -> Result<(), MigrationError> {
        if !self.is_known {
            self.compare(fetched)?;
            self.is_known = true;
            return Ok(());
        }
        let mut chunk = self.chunk(Offset::ZERO);
        let next = fetched.each(self.next, |found| self.add(&mut chunk, found))?;
        // Kafka may have unused offsets after the last fetched record. Advance the log past them only if Kafka has no
        // more records, because otherwise they may be a gap before the next record.
        let end = if next >= fetched.stable { next } else { Offset::ZERO };
        chunk.placer.finish(end, &mut chunk.batches);
        self.write(&mut chunk)?;
        self.next = next;
        Ok(())
    }

    fn add(
        &mut self,
        chunk: &mut Chunk,
        (offset, codec, record): SourceRecord<'_>,
    ) -> Result<(), MigrationError> {
        // A large value and the waiting batches may not fit in one request.
        if record.as_ref().is_ok_and(|it| it.value.is_some_and(|it| it.len() > CHUNK_BYTES)) {
            self.flush(chunk)?;
        }
        let taken = record.map_err(|unfit| unfit.to_string()).and_then(|record| {
            let pushed = chunk.placer.push(offset, &record, codec, &mut chunk.batches);
            pushed.map(|()| hash(&record)).map_err(|error| error.to_string())
        });
        match taken {
            Ok(hash) => {
                chunk.hashes.push((offset, hash));
            }
            Err(_) if self.skips_unsupported => self.skipped += 1,
            Err(problem) => {
                let text =
                    format!("the record at offset {offset} cannot be stored in Pyralog: {problem}");
                let mut hint = "use --skip-unfit to skip such records".to_owned();
                if !self.allows_large_records {
                    let alter = format!("pyralog log alter {} --large-records on", self.topic);
                    hint = format!("if the record is too large, run `{alter}`; or {hint}");
                }
                let failure = Failure::failed(text).hint(hint);
                return Err(MigrationError::Destination(failure));
            }
        }
        if chunk.batches.len() >= CHUNK_BYTES { self.flush(chunk) } else { Ok(()) }
    }

    fn flush(&mut self, chunk: &mut Chunk) -> Result<(), MigrationError> {
        chunk.placer.finish(Offset::ZERO, &mut chunk.batches);
        self.write(chunk)
    }

    /// Appends a chunk, and verifies it by reading it back.
    fn write(&mut self, chunk: &mut Chunk) -> Result<(), MigrationError> {
        if chunk.batches.is_empty() {
            return Ok(());
        }
        let (from, batches) = (self.end, std::mem::take(&mut chunk.batches));
        let bytes = batches.len();
        self.end = match self.client.append_stored(&self.topic, self.number(), batches) {
            Err(ClientError::Server(reply)) if reply.is(ErrorCode::OutOfTurn) => {
                return Err(MigrationError::Destination(diverged_log_error(&self.topic)));
            }
            appended => appended?,
        };
        let (found, _) = self.read_back(from, self.end)?;
        let sent = std::mem::take(&mut chunk.hashes);
        if found != sent {
            return Err(MigrationError::Destination(self.read_back_mismatch_error(&sent, &found)));
        }
        self.records += sent.len() as u64;
        self.bytes += bytes as u64;
        Ok(())
    }

    /// Reads the log's records from `from` to `end`. Returns their hashes and the base offset of the first batch read.
    fn read_back(&mut self, from: Offset, end: Offset) -> Result<(Hashes, Offset), MigrationError> {
        let mut hashes = Hashes::new();
        let first = self.visit(from..end, |offset, record| hashes.push((offset, hash(record))))?;
        Ok((hashes, first.map_or(end, |it| it.base_offset.min(end))))
    }

    /// Calls `take` for the records below `end` of the batches in a range. Returns the sealed fields of the first batch.
    fn visit(
        &mut self,
        Range { start: from, end }: Range<Offset>,
        mut take: impl FnMut(Offset, &Record<'_>),
    ) -> Result<Option<Owner>, MigrationError> {
        let (mut first, mut decoder) = (None, Decoder::new());
        self.reader.seek(from);
        while self.reader.position() < end {
            let Stored::Batches(batches) = self.reader.next()? else {
                let text = format!("records from offset {from} on cannot be read back");
                return Err(MigrationError::Destination(Failure::new(
                    Status::VerificationFailed,
                    text,
                )));
            };
            for batch in Items::new(&batches.bytes).batches() {
                let batch = batch?;
                first.get_or_insert(batch.header().owner);
                if batch.header().flags.contains(Flags::CONTROL) {
                    continue;
                }
                for row in decoder.rows(&batch)?.iter().filter(|row| row.offset < end) {
                    let headers: Vec<_> = row.headers.iter().collect();
                    let (key, value, create_time) = (row.key, row.value, row.create_time);
                    take(row.offset, &Record { key, value, create_time, headers: &headers });
                }
            }
        }
        Ok(first)
    }

    /// Checks that the log's last records match the topic. Compaction may have removed some records on either side.
    fn compare(&mut self, fetched: &Fetched) -> Result<(), MigrationError> {
        let (last, mut theirs) = (Offset::new(self.end.get() - 1), Hashes::new());
        let (ours, first) = self.read_back(last, self.end)?;
        fetched.each(first.min(last), |(offset, _, record)| {
            theirs.extend(record.ok().map(|record| (offset, hash(&record))));
            Ok::<_, MigrationError>(())
        })?;
        let is_same = |(offset, hash): &(Offset, u64)| {
            let ours =
                ours.binary_search_by_key(offset, |(offset, _)| *offset).map(|at| ours[at].1);
            ours.is_ok_and(|ours| ours == *hash) || ours.is_err()
        };
        let is_copy = theirs.iter().all(is_same);
        if is_copy {
            Ok(())
        } else {
            Err(MigrationError::Destination(diverged_log_error(&self.topic)))
        }
    }

    fn read_back_mismatch_error(&self, sent: &Hashes, found: &Hashes) -> Failure {
        let same = sent.iter().zip(found).take_while(|(sent, found)| sent == found).count();
        let first = sent.get(same).into_iter().chain(found.get(same)).min();
        let offset = first.map_or(self.end, |(offset, _)| *offset);
        let text = format!(
            "partition {} differs from the Kafka partition at offset {offset}: please report this \
             bug",
            self.partition,
        );
        Failure::new(Status::VerificationFailed, text)
    }
}

fn diverged_log_error(topic: &str) -> Failure {
    Failure::failed("the log with this name has different records than the topic")
        .hint(delete_hint(topic))
}

/// Returns the advice for a log that can only be copied again from the start.
pub(super) fn delete_hint(topic: &str) -> String {
    if topic == SCHEMAS_LOG {
        return "the registry has its own schemas, so add those of Kafka in the mode IMPORT"
            .to_owned();
    }
    format!(
        "if applications already write to the log, keep it, because Kafka lacks their records. Otherwise, run \
         `pyralog log delete {topic}` and migrate again"
    )
}
