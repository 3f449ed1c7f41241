//! Reads records directly from the server's segment files, for programs on the same host. The records do not cross the
//! network, and their checksums are verified only once.
//!
//! The server reports which file contains a record, the record's position in the file, and the offset up to which
//! records are committed. If the server is on another host, that path either does not exist locally or leads to a file
//! whose commit marks do not match. The reader validates the data as the server does: the commit marks must belong to
//! the current generation of the file, and each batch must start where the previous one ended. The file may be removed
//! and overwritten at any time, so its header is read again after the records. Any inconsistency stops the reader. To
//! learn the cause, start a consumer at the position where the reader stopped.

use std::collections::VecDeque;
use std::fs::File;
use std::io;

use pyralog_formats::batch::{
    ArrowRows, Batch, BatchError, Buffer, Decoder, Flags, HEADER_BYTES, Item, MARK_BYTES,
    MutableBuffer, split_first,
};
use pyralog_formats::ids::{Offset, PartitionId};
use pyralog_formats::mark::{Mark, StampKey};
use pyralog_formats::segment::compressed::SegmentReader;
use pyralog_formats::segment::{FilePosition, SegmentHeader};
use pyralog_wire::message::{FileFound, FindFile};

use crate::client::Client;
use crate::error::ClientError;
use crate::fetched::FetchedBatch;
use crate::limits::FILE_READ_BYTES;
use crate::requests::answer;

impl Client {
    /// Opens the segment file that contains the record at `offset`. Returns `None` if the file is not on this host, the
    /// file is not readable, or the record does not exist. Opening and reading the file block the thread.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] or [`ClientError::Partition`] if the log or the partition does not exist,
    /// or with a connection, timeout or server error.
    pub async fn open_file(
        &self,
        log: &str,
        partition: impl Into<PartitionId>,
        offset: impl Into<Offset>,
    ) -> Result<Option<FileReader>, ClientError> {
        let (partition, offset) = (partition.into(), offset.into());
        let log = self.route_to(log, partition).await?;
        let found =
            self.call_for_log(&log, FindFile { log: log.route.id, partition, offset }).await;
        let found = answer!(FindFile, found?.response, "the location of a file")?;
        Ok(FileReader::open(&found, partition, offset))
    }
}

/// A reader of the records in one of the server's segment files, created by [`Client::open_file`]. Invariant: the
/// record at offset `expected` should be stored at `position`.
#[derive(Debug)]
pub struct FileReader {
    partition: PartitionId,
    file: SegmentReader<File>,
    key: StampKey,
    position: FilePosition,
    expected: Offset,
    /// The offset of the first record to return.
    from: Offset,
    end: Offset,
    ready: VecDeque<FetchedBatch>,
    decoder: Decoder,
    /// The buffer of the last read, kept for reuse.
    spare: Buffer,
    read_bytes: usize,
}

/// The reason why parsing a buffer stopped.
enum ParseStopReason {
    /// The next batch or commit mark needs this many contiguous bytes.
    NeedBytes(usize),
    /// The last record was reached.
    AtEnd,
    /// The data is not valid at this position of the file.
    Invalid,
}

impl FileReader {
    /// Returns an id that changes when compaction replaces the file, and the offset after its last committed record.
    #[must_use]
    pub fn segment(&self) -> (u64, Offset) {
        (self.key.name(), self.end)
    }

    #[expect(clippy::disallowed_methods, reason = "this thread is not a server core")]
    fn open(found: &FileFound, partition: PartitionId, from: Offset) -> Option<Self> {
        let mut file = File::open(&found.path).and_then(SegmentReader::new).ok()?;
        let key = key_of(&mut file).filter(|key| key.name() == found.name)?;
        Some(Self {
            partition,
            file,
            key,
            position: FilePosition::new(found.position),
            expected: found.offset,
            from,
            end: found.end,
            ready: VecDeque::new(),
            decoder: Decoder::default(),
            spare: Buffer::default(),
            read_bytes: FILE_READ_BYTES,
        })
    }

    /// Reads the file in pieces of this size, unless a batch is larger. Small pieces suit a reader that needs few records.
    #[must_use]
    pub fn with_read_bytes(self, bytes: usize) -> Self {
        Self { read_bytes: bytes.clamp(HEADER_BYTES, FILE_READ_BYTES), ..self }
    }

    /// Returns the offset of the next record to read.
    #[must_use]
    pub fn position(&self) -> Offset {
        self.ready.front().map_or(self.expected.max(self.from), |batch| batch.offsets().start)
    }

    /// Returns whether the reader has returned all records that the file contained when it was opened.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.position() >= self.end
    }

    /// Returns the next batch, or `None` if the file has no more records or cannot be read locally.
    pub fn next_batch(&mut self) -> Option<FetchedBatch> {
        while self.ready.is_empty() && self.expected < self.end {
            self.read()?;
        }
        self.ready.pop_front()
    }

    /// Reads and parses at least one more batch or commit mark.
    fn read(&mut self) -> Option<()> {
        let (mut bytes, before) = (self.read_bytes, self.position);
        loop {
            let read =
                self.load(bytes).ok().filter(|_| key_of(&mut self.file) == Some(self.key))?;
            let stopped = self.parse_items(&read);
            let len = read.len();
            self.spare = read;
            match stopped {
                _ if self.position > before => return Some(()),
                ParseStopReason::NeedBytes(needed) if needed > bytes && len == bytes => {
                    bytes = needed;
                }
                ParseStopReason::NeedBytes(_)
                | ParseStopReason::AtEnd
                | ParseStopReason::Invalid => {
                    return None;
                }
            }
        }
    }

    /// Reads up to `bytes` bytes at the current position.
    fn load(&mut self, bytes: usize) -> io::Result<Buffer> {
        let spare = std::mem::take(&mut self.spare);
        let mut buffer =
            spare.into_mutable().unwrap_or_else(|_shared| MutableBuffer::with_capacity(bytes));
        buffer.resize(bytes, 0);
        let filled = self.file.read(self.position.get(), buffer.as_slice_mut())?;
        buffer.truncate(filled);
        Ok(buffer.into())
    }

    /// Parses the batches in `read`, which holds the bytes at the current position.
    fn parse_items(&mut self, read: &Buffer) -> ParseStopReason {
        let mut at = 0;
        while self.expected < self.end {
            let taken = match split_first(&read[at..]) {
                Ok(None) => return ParseStopReason::NeedBytes(HEADER_BYTES),
                Err(BatchError::Truncated { expected, .. }) => {
                    return ParseStopReason::NeedBytes(expected);
                }
                Ok(Some((Item::Mark(mark), _))) => {
                    let mark = Mark::decode(mark, self.position, self.key).ok();
                    mark.filter(|mark| mark.base_offset == self.expected).map(|_| MARK_BYTES)
                }
                Ok(Some((Item::Batch(batch), _))) => {
                    let len = batch.bytes().len();
                    self.take(&read.slice_with_length(at, len)).map(|()| len)
                }
                Err(_) => None,
            };
            let Some(len) = taken else { return ParseStopReason::Invalid };
            at += len;
            self.position = self.position.plus(len as u64);
        }
        ParseStopReason::AtEnd
    }

    /// Accepts a batch if it is valid and starts at the expected offset.
    fn take(&mut self, bytes: &Buffer) -> Option<()> {
        let batch = Batch::parse(bytes).and_then(Batch::verify);
        let header = *batch.ok()?.header();
        let next = header.next_offset();
        if header.covered_from() != self.expected || next > self.end {
            return None;
        }
        if next > self.from && !header.flags.contains(Flags::CONTROL) {
            let rows = ArrowRows::open(bytes, &mut self.decoder).ok()?;
            let from = self.from.max(header.owner.base_offset);
            let batch = FetchedBatch::new(self.partition, from, rows, self.end);
            // Compaction may have removed all records of the batch at or after `from`.
            self.ready.extend((!batch.is_empty()).then_some(batch));
        }
        self.expected = next;
        Some(())
    }
}

/// Reads the file's current stamp key from its segment header.
fn key_of(file: &mut SegmentReader<File>) -> Option<StampKey> {
    SegmentHeader::decode(&file.header_block().ok()?).map(|header| header.key())
}
