//! Reads the plain bytes of a segment, whether or not its file is [compressed](crate::segment::compressed).

use std::cell::RefCell;
use std::path::Path;

use pyralog_runtime::buffer::{BufferMut, Slice};
use pyralog_runtime::file::DirectFile;
use pyralog_runtime::{IoError, yield_if_needed};

use crate::segment::SegmentHeader;
use crate::segment::compressed::{BlockTable, FRONT_BYTES, PLAIN_BLOCK_BYTES};
use crate::tier::cache::{Block, BlockKey, Cache};

/// The most recently decoded blocks. Consecutive reads mostly share one.
#[derive(Debug)]
pub(crate) struct DecodedBlocks(RefCell<Cache>);

/// The local file of a segment.
#[derive(Debug)]
pub(crate) struct StoredFile {
    pub(crate) file: DirectFile,
    /// The header, unless both of its copies are corrupt.
    pub(crate) header: Option<SegmentHeader>,
    pub(crate) table: Option<BlockTable>,
}

impl Default for DecodedBlocks {
    /// Creates the cache of a single sequential reader.
    fn default() -> Self {
        Self::new(3)
    }
}

impl DecodedBlocks {
    pub(crate) const fn new(blocks: usize) -> Self {
        Self(RefCell::new(Cache::new((blocks * PLAIN_BLOCK_BYTES) as u64)))
    }

    pub(crate) fn clear(&self) {
        self.0.borrow_mut().clear();
    }

    /// Returns `len` plain bytes at `position`, or fewer at the end of the segment. `stored` reads the file itself.
    pub(crate) async fn read<E>(
        &self,
        table: Option<&BlockTable>,
        (position, len): (u64, usize),
        mut stored: impl AsyncFnMut(u64, usize) -> Result<Slice, E>,
    ) -> Result<Slice, E> {
        let Some(table) = table else { return stored(position, len).await };
        let mut plain = BufferMut::with_capacity(len.max(1));
        for (block, part) in table.parts(position, len) {
            let (start, len) = table.stored(block);
            let key = BlockKey { generation: table.generation(), start, end: start + len as u64 };
            let mut found = self.0.borrow_mut().find(key);
            if found.is_none() {
                found = table.coder(block).decode(&stored(start, len).await?).map(Block::new);
                if let Some(bytes) = &found {
                    self.0.borrow_mut().keep(key, Block::clone(bytes));
                }
                yield_if_needed().await;
            }
            match found {
                Some(bytes) => plain.extend_from_slice(&bytes[part]),
                None => plain.extend_with(part.len(), 0),
            }
        }
        Ok(plain.freeze().into())
    }
}

impl StoredFile {
    pub(crate) async fn open(path: &Path) -> Result<Self, IoError> {
        let file = DirectFile::open(path).await?;
        let front = file.read(0, FRONT_BYTES).await?;
        Self::new(file, &front).await
    }

    /// Wraps a file that starts with `front`.
    pub(crate) async fn new(file: DirectFile, front: &[u8]) -> Result<Self, IoError> {
        let table = Box::pin(BlockTable::load(front, file.len()?, async |position, len| {
            file.read(position, len).await
        }))
        .await?;
        Ok(Self { file, header: SegmentHeader::decode(front), table })
    }

    /// Returns the length that the file has or had without compression.
    pub(crate) fn plain_len(&self) -> Result<u64, IoError> {
        self.table.as_ref().map_or_else(|| self.file.len(), |it| Ok(it.plain_len()))
    }
}

/// A file from which the plain bytes of a segment can be read.
pub(crate) trait PlainBytes {
    /// Returns `len` bytes at `position`, or fewer at the end.
    async fn read_plain(
        &self,
        position: u64,
        len: usize,
        decoded: &DecodedBlocks,
    ) -> Result<Slice, IoError>;
}

impl PlainBytes for DirectFile {
    async fn read_plain(
        &self,
        position: u64,
        len: usize,
        _: &DecodedBlocks,
    ) -> Result<Slice, IoError> {
        self.read(position, len).await
    }
}

impl PlainBytes for StoredFile {
    async fn read_plain(
        &self,
        position: u64,
        len: usize,
        decoded: &DecodedBlocks,
    ) -> Result<Slice, IoError> {
        decoded
            .read(self.table.as_ref(), (position, len), async |position, len| {
                self.file.read(position, len).await
            })
            .await
    }
}
