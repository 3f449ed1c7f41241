//! A partition on its way: the next records of the source, appended here at the same offsets and read back.

use std::hash::{DefaultHasher, Hash, Hasher};

use pyralog_client::blocking::{Client, StoredReader};
use pyralog_client::{ClientError, ErrorCode, Offset, PartitionId, StartFrom, Stored};
use pyralog_kafka::source::{Fetched, Found, SourceError};
use pyralog_log::batch::{BatchError, Decoder, Flags, Items, Placer, Record};

use crate::connect::explain;
use crate::exit::{Failure, Status};

/// Bytes of batches that are appended and read back together.
const CHUNK_BYTES: usize = 4 << 20;

/// Why a partition does not move on.
#[derive(Debug)]
pub(super) enum Trouble {
    /// The source does not give the records.
    Source(SourceError),
    /// They cannot be had here, or are not as they were.
    Here(Failure),
}

impl From<SourceError> for Trouble {
    fn from(error: SourceError) -> Self {
        Self::Source(error)
    }
}

impl From<ClientError> for Trouble {
    fn from(error: ClientError) -> Self {
        Self::Here(explain(&error))
    }
}

impl From<BatchError> for Trouble {
    fn from(error: BatchError) -> Self {
        Self::Here(Failure::failed(format!(
            "the server sends records that cannot be read: {error}"
        )))
    }
}

impl From<Trouble> for Failure {
    fn from(trouble: Trouble) -> Self {
        match trouble {
            Trouble::Source(error) => Self::failed(format!("Kafka: {error}")),
            Trouble::Here(failure) => failure,
        }
    }
}

/// Records in order, with their hashes over key, value, headers and time.
type Hashes = Vec<(Offset, u64)>;

fn hash(record: &Record<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (record.create_time.get(), record.key, record.value, record.headers).hash(&mut hasher);
    hasher.finish()
}

/// A partition of a topic, and of the log of the same name.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) topic: String,
    pub(super) partition: i32,
    /// Where the source is read next.
    pub(super) next: Offset,
    /// Where the log ends.
    pub(super) end: Offset,
    /// Records copied and read back.
    pub(super) records: u64,
    pub(super) bytes: u64,
    /// Records left out.
    pub(super) unfit: u64,
    skips_unfit: bool,
    start: Offset,
    /// Whether what was there already is known to be the same.
    is_known: bool,
    client: Client,
    reader: StoredReader,
}

/// What is appended together.
struct Chunk {
    placer: Placer,
    batches: Vec<u8>,
    hashes: Hashes,
}

impl Place {
    /// Finds out how far the log is. One that is empty gets the beginning of the topic.
    pub(super) fn open(
        client: &Client,
        (topic, partition): (String, i32),
        (start, end): (Offset, Offset),
        skips_unfit: bool,
    ) -> Result<Self, Trouble> {
        let number = PartitionId::new(partition.unsigned_abs());
        let found = client.find_offset(&topic, number, StartFrom::Latest)?;
        if found.high > end {
            return Err(Trouble::Here(written_here(&topic)));
        }
        let reader = client.stored(&topic, number, found.high)?;
        let mut place = Self {
            topic,
            partition,
            next: found.high.max(start),
            end: found.high,
            records: 0,
            bytes: 0,
            unfit: 0,
            skips_unfit,
            start,
            is_known: found.high == found.low || found.high <= start,
            client: client.clone(),
            reader,
        };
        if found.high == Offset::ZERO && start > Offset::ZERO {
            place.write(&mut place.chunk(start))?;
            place.client.truncate_before(&place.topic, number, start)?;
        }
        Ok(place)
    }

    fn number(&self) -> PartitionId {
        PartitionId::new(self.partition.unsigned_abs())
    }

    /// A chunk without records that has the log end at `end` at least.
    fn chunk(&self, end: Offset) -> Chunk {
        let mut chunk =
            Chunk { placer: Placer::new(self.end), batches: Vec::new(), hashes: Hashes::new() };
        chunk.placer.finish(end, &mut chunk.batches);
        chunk
    }

    /// Where to read the source next: again what the log ends with, if it is not known to come from there.
    pub(super) fn wanted(&mut self) -> Result<Offset, Trouble> {
        if self.is_known {
            return Ok(self.next);
        }
        let last = Offset::new(self.end.get() - 1);
        let (_, first) = self.read_back(last, self.end)?;
        Ok(first.min(last).max(self.start))
    }

    /// Copies what has come, unless it is wanted for a comparison.
    pub(super) fn take(&mut self, fetched: &Fetched) -> Result<(), Trouble> {
        if !self.is_known {
            self.compare(fetched)?;
            self.is_known = true;
            return Ok(());
        }
        let mut chunk = self.chunk(Offset::ZERO);
        let next = fetched.each(self.next, |found| self.add(&mut chunk, found))?;
        // What follows the last record counts once there is nothing more: it may be a gap before the next one.
        let end = if next >= fetched.stable { next } else { Offset::ZERO };
        chunk.placer.finish(end, &mut chunk.batches);
        self.write(&mut chunk)?;
        self.next = next;
        Ok(())
    }

    /// There is nothing up to this offset.
    pub(super) fn skip_to(&mut self, offset: Offset) -> Result<(), Trouble> {
        if !std::mem::replace(&mut self.is_known, true) {
            return Ok(()); // the source has removed what was to be compared
        }
        if offset > self.next {
            self.write(&mut self.chunk(offset))?;
            self.next = offset;
        }
        Ok(())
    }

    fn add(
        &mut self,
        chunk: &mut Chunk,
        (offset, codec, record): Found<'_>,
    ) -> Result<(), Trouble> {
        let taken = record.map_err(|unfit| unfit.to_string()).and_then(|record| {
            let pushed = chunk.placer.push(offset, &record, codec, &mut chunk.batches);
            pushed.map(|()| hash(&record)).map_err(|error| error.to_string())
        });
        match taken {
            Ok(hash) => {
                chunk.hashes.push((offset, hash));
            }
            Err(_) if self.skips_unfit => self.unfit += 1,
            Err(problem) => {
                let text = format!("the record at offset {offset} cannot be had here: {problem}");
                let failure = Failure::failed(text).hint("--skip-unfit leaves such records out");
                return Err(Trouble::Here(failure));
            }
        }
        if chunk.batches.len() >= CHUNK_BYTES {
            chunk.placer.finish(Offset::ZERO, &mut chunk.batches);
            self.write(chunk)?;
        }
        Ok(())
    }

    /// Appends a chunk and makes sure that it can be read.
    fn write(&mut self, chunk: &mut Chunk) -> Result<(), Trouble> {
        if chunk.batches.is_empty() {
            return Ok(());
        }
        let (from, batches) = (self.end, std::mem::take(&mut chunk.batches));
        let bytes = batches.len();
        self.end = match self.client.append_stored(&self.topic, self.number(), batches) {
            Err(ClientError::Server(reply)) if reply.is(ErrorCode::OutOfTurn) => {
                return Err(Trouble::Here(written_here(&self.topic)));
            }
            appended => appended?,
        };
        let (found, _) = self.read_back(from, self.end)?;
        let sent = std::mem::take(&mut chunk.hashes);
        if found != sent {
            return Err(Trouble::Here(self.differs(&sent, &found)));
        }
        self.records += sent.len() as u64;
        self.bytes += bytes as u64;
        Ok(())
    }

    /// The records of the log in a range, and the first offset of the batches that have them.
    fn read_back(&mut self, from: Offset, end: Offset) -> Result<(Hashes, Offset), Trouble> {
        let (mut hashes, mut first, mut decoder) = (Hashes::new(), end, Decoder::new());
        self.reader.seek(from);
        while self.reader.position() < end {
            let Stored::Batches(batches) = self.reader.next()? else {
                let text = format!("records from offset {from} on cannot be read back");
                return Err(Trouble::Here(Failure::new(Status::VerificationFailed, text)));
            };
            for batch in Items::new(&batches.bytes).batches() {
                let batch = batch?;
                first = first.min(batch.header().owner.base_offset);
                if batch.header().flags.contains(Flags::CONTROL) {
                    continue;
                }
                for row in decoder.rows(&batch)?.iter().filter(|row| row.offset < end) {
                    let headers: Vec<_> = row.headers.iter().collect();
                    let (key, value, create_time) = (row.key, row.value, row.create_time);
                    let record = Record { key, value, create_time, headers: &headers };
                    hashes.push((row.offset, hash(&record)));
                }
            }
        }
        Ok((hashes, first))
    }

    /// Makes sure that the log ends with records of the topic. Compaction may have removed some on either side.
    fn compare(&mut self, fetched: &Fetched) -> Result<(), Trouble> {
        let (last, mut theirs) = (Offset::new(self.end.get() - 1), Hashes::new());
        let (ours, first) = self.read_back(last, self.end)?;
        fetched.each(first.min(last), |(offset, _, record)| {
            theirs.extend(record.ok().map(|record| (offset, hash(&record))));
            Ok::<_, Trouble>(())
        })?;
        let is_same = |(offset, hash): &(Offset, u64)| {
            let ours =
                ours.binary_search_by_key(offset, |(offset, _)| *offset).map(|at| ours[at].1);
            ours.is_ok_and(|ours| ours == *hash) || ours.is_err()
        };
        let is_copy = theirs.iter().all(is_same);
        if is_copy { Ok(()) } else { Err(Trouble::Here(written_here(&self.topic))) }
    }

    fn differs(&self, sent: &Hashes, found: &Hashes) -> Failure {
        let same = sent.iter().zip(found).take_while(|(sent, found)| sent == found).count();
        let first = sent.get(same).into_iter().chain(found.get(same)).min();
        let offset = first.map_or(self.end, |(offset, _)| *offset);
        let text = format!(
            "partition {} differs from Kafka's at offset {offset}: please report it",
            self.partition,
        );
        Failure::new(Status::VerificationFailed, text)
    }
}

fn written_here(topic: &str) -> Failure {
    Failure::failed("the log of this name has other records than the topic".to_owned())
        .hint(format!("`pyralog log delete {topic}` deletes it, so that the topic can be copied"))
}
