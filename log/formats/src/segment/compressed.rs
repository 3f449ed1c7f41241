//! Compressed segment files. Reading one yields exactly the bytes of the plain file that it has replaced, so positions, indexes,
//! stamps and proofs stay valid.
//!
//! ```text
//! | header block, unchanged | block table | compressed blocks, zeros up to a multiple of 4096 | block table |
//! ```
//!
//! A block that is corrupt reads as zeros, like sectors that a disk has lost. The checks of the plain format then report its records.

mod lanes;
mod prediction;
#[cfg(test)]
#[cfg(feature = "zstd")]
mod tests;

use std::io::{self, Read, Seek, SeekFrom};
use std::ops::{Deref, Range};
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::{BLOCK_BYTES, FilePosition, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::batch::{ALIGNMENT, MARK_MAGIC};
use crate::ids::{LogId, PartitionId};
use crate::layout::{Builder, Fields, FormatError, u32_at};
use crate::mark::StampKey;

/// The plain bytes in a compressed block. Reading one record decodes a whole block, and a smaller one compresses less.
pub const PLAIN_BLOCK_BYTES: usize = 512 << 10;

/// The number of bytes at the start of a segment file that [`BlockTable::load`] needs.
pub const FRONT_BYTES: usize = SEGMENT_HEADER_BYTES + BLOCK_BYTES;

const MAGIC: [u8; 8] = *b"PYZIP001";
const VERSION: u32 = 1;
/// The position of a table's length. Its last four bytes repeat it, so that the second copy can be found from the end.
const LEN_AT: usize = 16;
/// The bytes of a table besides the lengths of its blocks.
const FIXED_BYTES: usize = 52;
/// The maximum size of a table, which describes a segment of 1 TiB.
const TABLE_BYTES_MAX: usize = 8 << 20;

/// The positions of the blocks in a compressed segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockTable {
    generation: u64,
    log: LogId,
    partition: PartitionId,
    plain_len: u64,
    /// The start of each block in the compressed file, and the end of the last one.
    starts: Vec<u64>,
}

impl BlockTable {
    /// Starts the table of a segment whose stream ends at `end`.
    #[must_use]
    pub fn new(header: &SegmentHeader, end: FilePosition) -> Self {
        let SegmentHeader { generation, log, partition, .. } = *header;
        Self::empty(generation, log, partition, end.get())
    }

    fn empty(generation: u64, log: LogId, partition: PartitionId, plain_len: u64) -> Self {
        let mut table = Self { generation, log, partition, plain_len, starts: Vec::new() };
        table.starts.push((SEGMENT_HEADER_BYTES + table.encoded_len()) as u64);
        table
    }

    /// Returns the table of a file that starts with `front`, or `None` if the file is plain.
    ///
    /// # Errors
    /// Fails if `read`, which gets a position and a length, fails.
    pub async fn load<B: Deref<Target = [u8]>, E>(
        front: &[u8],
        file_len: u64,
        mut read: impl AsyncFnMut(u64, usize) -> Result<B, E>,
    ) -> Result<Option<Self>, E> {
        let Some(first) = front.get(SEGMENT_HEADER_BYTES..FRONT_BYTES) else { return Ok(None) };
        if u32_at(first, 0) == MARK_MAGIC || file_len <= FRONT_BYTES as u64 {
            return Ok(None);
        }
        // A recycled file can still have the table of its earlier use.
        let generation = SegmentHeader::decode(front).map(|it| it.generation);
        let decode = |bytes: &[u8]| {
            Self::decode(bytes).ok().filter(|it| generation.is_none_or(|own| own == it.generation))
        };
        let plausible = |len: u32| {
            Some(len as usize).filter(|it| *it <= TABLE_BYTES_MAX && (*it as u64) < file_len)
        };
        if first.starts_with(&MAGIC)
            && let Some(len) = plausible(u32_at(first, LEN_AT))
            && let Some(table) = decode(&read(SEGMENT_HEADER_BYTES as u64, len).await?)
        {
            return Ok(Some(table));
        }
        let last = read(file_len - 4, 4).await?;
        match last
            .first_chunk()
            .and_then(|it| plausible(u32::from_le_bytes(*it)))
            .filter(|it| *it > 0)
        {
            Some(len) => Ok(decode(&read(file_len - len as u64, len).await?)),
            None => Ok(None),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut fields = Fields::open(bytes, MAGIC, VERSION)?;
        let (_, generation, log, partition) =
            (fields.u32()?, fields.u64()?, fields.u64()?, fields.u32()?);
        let plain_len = fields.u64()?;
        if plain_len / PLAIN_BLOCK_BYTES as u64 > bytes.len() as u64
            || !plain_len.is_multiple_of(ALIGNMENT as u64)
        {
            return Err(FormatError::Length);
        }
        let mut table =
            Self::empty(generation, LogId::new(log), PartitionId::new(partition), plain_len);
        for _ in 0..table.blocks() {
            let len = Some(fields.u32()? as usize).filter(|it| *it <= 2 * PLAIN_BLOCK_BYTES);
            table.push(len.ok_or(FormatError::Length)?);
        }
        Ok(table)
    }

    /// Encodes a table that has all its blocks.
    ///
    /// # Panics
    /// Panics if the segment exceeds 512 TiB.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let narrow = |len: u64| u32::try_from(len).expect("blocks and tables are small");
        let (mut builder, len) = (Builder::new(MAGIC, VERSION), self.encoded_len());
        builder
            .u32(narrow(len as u64))
            .u64(self.generation)
            .u64(self.log.get())
            .u32(self.partition.get())
            .u64(self.plain_len);
        for [start, end] in self.starts.array_windows() {
            builder.u32(narrow(end - start));
        }
        builder.bytes(&vec![0; len - FIXED_BYTES - 4 * self.blocks()]).u32(narrow(len as u64));
        builder.finish()
    }

    fn encoded_len(&self) -> usize {
        (FIXED_BYTES + 4 * self.blocks()).next_multiple_of(BLOCK_BYTES)
    }

    /// Adds the next block, which has `len` bytes in the file.
    pub fn push(&mut self, len: usize) {
        self.starts.push(self.end() + len as u64);
    }

    /// Returns the position in the compressed file at which the next block starts.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.starts[self.starts.len() - 1]
    }

    /// Returns the generation of the segment.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the length of the plain file.
    #[must_use]
    pub const fn plain_len(&self) -> u64 {
        self.plain_len
    }

    /// Returns the length of the compressed file.
    #[must_use]
    pub fn file_len(&self) -> u64 {
        self.end().next_multiple_of(BLOCK_BYTES as u64) + self.encoded_len() as u64
    }

    /// Returns the number of blocks of the whole segment.
    #[must_use]
    pub fn blocks(&self) -> usize {
        narrow(self.plain_len.div_ceil(PLAIN_BLOCK_BYTES as u64))
    }

    /// Returns the position and the length of a block in the plain file.
    #[must_use]
    pub fn plain(&self, block: usize) -> (u64, usize) {
        let start = block as u64 * PLAIN_BLOCK_BYTES as u64;
        (start, narrow(self.plain_len - start).min(PLAIN_BLOCK_BYTES))
    }

    /// Returns the position and the length of a block in the compressed file.
    #[must_use]
    pub fn stored(&self, block: usize) -> (u64, usize) {
        (self.starts[block], narrow(self.starts[block + 1] - self.starts[block]))
    }

    /// Returns the blocks that have `len` plain bytes at `position`, each with the range of its part.
    pub fn parts(
        &self,
        position: u64,
        len: usize,
    ) -> impl Iterator<Item = (usize, Range<usize>)> + use<> {
        let (start, end) =
            (narrow(position), narrow(self.plain_len.min(position.saturating_add(len as u64))));
        let blocks = if start < end {
            start / PLAIN_BLOCK_BYTES..end.div_ceil(PLAIN_BLOCK_BYTES)
        } else {
            0..0
        };
        blocks.map(move |block| {
            let base = block * PLAIN_BLOCK_BYTES;
            (block, start.saturating_sub(base)..(end - base).min(PLAIN_BLOCK_BYTES))
        })
    }

    /// Returns the coder of a block. It can be sent to another thread.
    #[must_use]
    pub fn coder(&self, block: usize) -> BlockCoder {
        let (position, len) = self.plain(block);
        BlockCoder { key: StampKey::new(self.generation, self.log, self.partition), position, len }
    }
}

/// Converts one block between its plain and its compressed form.
#[derive(Clone, Copy, Debug)]
pub struct BlockCoder {
    key: StampKey,
    position: u64,
    len: usize,
}

impl BlockCoder {
    /// Compresses any bytes. Returns `None` unless the result decodes to them.
    #[must_use]
    pub fn encode(&self, plain: &[u8]) -> Option<Vec<u8>> {
        let mut residuals = plain.to_vec();
        prediction::subtract(&mut residuals, self.position, self.key);
        let mut stored = self.checksum(plain).to_le_bytes().to_vec();
        lanes::compress(&residuals, &mut stored)?;
        (self.decode(&stored)? == plain).then_some(stored)
    }

    /// Returns the plain bytes, or `None` if the block is corrupt or belongs elsewhere.
    #[must_use]
    pub fn decode(&self, stored: &[u8]) -> Option<Vec<u8>> {
        let (checksum, lanes) = stored.split_first_chunk()?;
        let mut plain = lanes::decompress(lanes, self.len)?;
        prediction::add(&mut plain, self.position, self.key);
        (self.checksum(&plain) == u32::from_le_bytes(*checksum)).then_some(plain)
    }

    /// Decoding computes the checksums of marks and batches again, so only this one detects a change of the stored bytes.
    fn checksum(&self, plain: &[u8]) -> u32 {
        crc32c::crc32c_append(
            crc32c::crc32c(&(self.key.name() ^ self.position).to_le_bytes()),
            plain,
        )
    }
}

/// Reads the plain bytes of a segment file, whether or not it is compressed. Its calls block.
#[derive(Debug)]
pub struct SegmentReader<F> {
    file: F,
    table: Option<BlockTable>,
    /// The number and the content of the last decoded block.
    decoded: Option<(usize, Vec<u8>)>,
}

impl<F: Read + Seek> SegmentReader<F> {
    /// Reads the block table of a file, if it has one.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn new(mut file: F) -> io::Result<Self> {
        let (front, len) = (read_at(&mut file, 0, FRONT_BYTES)?, file.seek(SeekFrom::End(0))?);
        let load =
            BlockTable::load(&front, len, async |position, len| read_at(&mut file, position, len));
        let Poll::Ready(table) = pin!(load).poll(&mut Context::from_waker(Waker::noop())) else {
            unreachable!("a blocking read never suspends")
        };
        Ok(Self { file, table: table?, decoded: None })
    }

    /// Returns the block table, if the file is compressed.
    pub const fn table(&self) -> Option<&BlockTable> {
        self.table.as_ref()
    }

    /// Returns the file.
    pub const fn file(&self) -> &F {
        &self.file
    }

    /// Reads the header block as it is in the file now.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn header_block(&mut self) -> io::Result<Vec<u8>> {
        read_at(&mut self.file, 0, SEGMENT_HEADER_BYTES)
    }

    /// Reads at `position` until the buffer is full or the segment ends. Returns the number of bytes read.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn read(&mut self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(table) = &self.table else { return fill(&mut self.file, position, buffer) };
        let mut filled = 0;
        for (block, part) in table.parts(position, buffer.len()) {
            let plain = if let Some((_, plain)) = self.decoded.take().filter(|it| it.0 == block) {
                plain
            } else {
                let (start, len) = table.stored(block);
                let stored = read_at(&mut self.file, start, len)?;
                table.coder(block).decode(&stored).unwrap_or_else(|| vec![0; PLAIN_BLOCK_BYTES])
            };
            buffer[filled..][..part.len()].copy_from_slice(&plain[part.clone()]);
            filled += part.len();
            self.decoded = Some((block, plain));
        }
        Ok(filled)
    }
}

fn read_at(file: &mut (impl Read + Seek), position: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    let filled = fill(file, position, &mut bytes)?;
    bytes.truncate(filled);
    Ok(bytes)
}

fn fill(file: &mut (impl Read + Seek), position: u64, buffer: &mut [u8]) -> io::Result<usize> {
    file.seek(SeekFrom::Start(position))?;
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

fn narrow(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}
