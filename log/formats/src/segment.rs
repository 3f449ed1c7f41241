//! The segment file format. A segment is one file of a partition: a header block, followed by a stream of write groups.
//!
//! The header is stored twice in one 4 KiB block (at bytes 0 and 2048), so that one bad sector does not destroy the
//! file's generation number. Without the generation, the file's commit marks cannot be distinguished from data left by
//! an earlier use of the file. A file that is prepared in advance has no base offset. It gets its base offset and its
//! name when the partition rolls to it.

pub mod compressed;

use std::fmt;

use crate::ids::{Epoch, LogId, Offset, PartitionId, Timestamp};
use crate::layout::{i64_at, put, u32_at, u64_at};
use crate::mark::StampKey;

/// The block size for direct I/O, in bytes. Every write starts and ends at a multiple of it.
pub const BLOCK_BYTES: usize = 4096;

/// Length in bytes of the header block that precedes the stream.
pub const SEGMENT_HEADER_BYTES: usize = BLOCK_BYTES;

/// Magic at the start of a segment file.
pub const SEGMENT_MAGIC: [u8; 8] = *b"PYSEG001";

/// Version of the segment format.
pub const SEGMENT_VERSION: u32 = 1;

const COPIES: [usize; 2] = [0, 2048];
const COPY_BYTES: usize = 96;
const VERSION: usize = 8;
const CRC: usize = 12;
const GENERATION: usize = 16;
const LOG: usize = 24;
const PARTITION: usize = 32;
const BASE_OFFSET: usize = 40;
const EPOCH: usize = 48;
const CREATED: usize = 56;
const SEGMENT_BYTES: usize = 64;
const NO_BASE: u64 = u64::MAX;

/// A byte position in a segment file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FilePosition(u64);

impl FilePosition {
    /// The position at which the stream starts.
    pub const STREAM_START: Self = Self(SEGMENT_HEADER_BYTES as u64);

    /// Creates a position from a byte count.
    #[must_use]
    pub const fn new(bytes: u64) -> Self {
        Self(bytes)
    }

    /// Returns the number of bytes from the start of the file.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the position `bytes` bytes later.
    ///
    /// # Panics
    /// Panics if the result overflows `u64`. No file is that long.
    #[must_use]
    pub const fn plus(self, bytes: u64) -> Self {
        Self(self.0.checked_add(bytes).expect("a file position is below 2^64"))
    }

    /// Returns the number of bytes from `earlier` to this position, or zero if `earlier` is not smaller.
    #[must_use]
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the start of the block that contains this position.
    #[must_use]
    pub const fn block_start(self) -> Self {
        Self(self.0 - self.0 % BLOCK_BYTES as u64)
    }

    /// Returns the first block boundary at or after this position.
    #[must_use]
    pub const fn block_end(self) -> Self {
        Self(self.0.next_multiple_of(BLOCK_BYTES as u64))
    }

    /// Returns the number of bytes from the start of the block to this position.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "the remainder is below 4096")]
    pub const fn in_block(self) -> usize {
        (self.0 % BLOCK_BYTES as u64) as usize
    }
}

impl fmt::Display for FilePosition {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// The contents of a segment's header block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// A random number that changes whenever the file is reused for another segment. It never leaves the node.
    pub generation: u64,
    /// The log id.
    pub log: LogId,
    /// The partition id.
    pub partition: PartitionId,
    /// The offset of the first record, or `None` if the file is prepared but not yet in use.
    pub base_offset: Option<Offset>,
    /// The partition's epoch when the segment was started.
    pub epoch: Epoch,
    /// The time at which the file was prepared.
    pub created: Timestamp,
    /// The length in bytes at which the partition rolls to the next segment.
    pub segment_bytes: u64,
}

impl SegmentHeader {
    /// Encodes the header block.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut block = vec![0; SEGMENT_HEADER_BYTES];
        let mut copy = [0; COPY_BYTES];
        put(&mut copy, 0, SEGMENT_MAGIC);
        put(&mut copy, VERSION, SEGMENT_VERSION.to_le_bytes());
        put(&mut copy, GENERATION, self.generation.to_le_bytes());
        put(&mut copy, LOG, self.log.get().to_le_bytes());
        put(&mut copy, PARTITION, self.partition.get().to_le_bytes());
        let base = self.base_offset.map_or(NO_BASE, Offset::get);
        put(&mut copy, BASE_OFFSET, base.to_le_bytes());
        put(&mut copy, EPOCH, self.epoch.get().to_le_bytes());
        put(&mut copy, CREATED, self.created.get().to_le_bytes());
        put(&mut copy, SEGMENT_BYTES, self.segment_bytes.to_le_bytes());
        let crc = crc32c::crc32c(&copy[GENERATION..]);
        put(&mut copy, CRC, crc.to_le_bytes());
        for at in COPIES {
            block[at..at + COPY_BYTES].copy_from_slice(&copy);
        }
        block
    }

    /// Decodes the first intact copy of the header in `block`. Returns `None` if neither copy is intact.
    #[must_use]
    pub fn decode(block: &[u8]) -> Option<Self> {
        COPIES.iter().find_map(|at| Self::decode_copy(block.get(*at..at + COPY_BYTES)?))
    }

    fn decode_copy(copy: &[u8]) -> Option<Self> {
        let sound = copy[..VERSION] == SEGMENT_MAGIC
            && u32_at(copy, VERSION) == SEGMENT_VERSION
            && u32_at(copy, CRC) == crc32c::crc32c(&copy[GENERATION..]);
        if !sound {
            return None;
        }
        let base = u64_at(copy, BASE_OFFSET);
        Some(Self {
            generation: u64_at(copy, GENERATION),
            log: LogId::new(u64_at(copy, LOG)),
            partition: PartitionId::new(u32_at(copy, PARTITION)),
            base_offset: (base != NO_BASE).then_some(Offset::new(base)),
            epoch: Epoch::new(u64_at(copy, EPOCH)),
            created: Timestamp::new(i64_at(copy, CREATED)),
            segment_bytes: u64_at(copy, SEGMENT_BYTES),
        })
    }

    /// Returns the key that stamps the commit marks of this generation of the file.
    #[must_use]
    pub const fn key(&self) -> StampKey {
        StampKey::new(self.generation, self.log, self.partition)
    }
}

/// Returns the file name of the segment that starts at `base`.
#[must_use]
pub fn segment_name(base: Offset) -> String {
    format!("{base:020}.seg")
}

/// Returns the file name of the sparse index of the segment that starts at `base`.
#[must_use]
pub fn index_name(base: Offset) -> String {
    format!("{base:020}.idx")
}

/// Returns the file name of the key index of the segment that starts at `base`.
#[must_use]
pub fn keys_name(base: Offset) -> String {
    format!("{base:020}.keys")
}

/// Returns the file name of the Merkle root of the segment that starts at `base`.
#[must_use]
pub fn root_name(base: Offset) -> String {
    format!("{base:020}.root")
}

/// Returns the names of the files that are derived from the segment at `base`, and can be rebuilt from it.
#[must_use]
pub fn advisory_names(base: Offset) -> [String; 3] {
    [index_name(base), keys_name(base), root_name(base)]
}

/// Parses the base offset from the name of a segment file. Returns `None` for any other name.
#[must_use]
pub fn parse_segment_name(name: &str) -> Option<Offset> {
    let digits = name.strip_suffix(".seg")?;
    let all_digits = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
    if all_digits { digits.parse().ok().map(Offset::new) } else { None }
}

/// Parses the base offset from the name of a file that is derived from a segment. Returns `None` for any other name.
#[must_use]
pub fn parse_advisory_name(name: &str) -> Option<Offset> {
    let suffixes = [".idx", ".keys", ".root"];
    let stem = suffixes.iter().find_map(|suffix| name.strip_suffix(suffix))?;
    parse_segment_name(&format!("{stem}.seg"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> SegmentHeader {
        SegmentHeader {
            generation: 0x1122_3344_5566_7788,
            log: LogId::new(9),
            partition: PartitionId::new(2),
            base_offset: Some(Offset::new(42)),
            epoch: Epoch::new(1),
            created: Timestamp::new(1_700_000_000_000_000),
            segment_bytes: 1 << 30,
        }
    }

    #[test]
    fn a_header_survives_the_loss_of_either_copy_but_not_of_both() {
        let block = header().encode();
        assert_eq!(block.len(), SEGMENT_HEADER_BYTES);
        assert_eq!(SegmentHeader::decode(&block), Some(header()));
        for at in COPIES {
            let mut rotten = block.clone();
            rotten[at..at + 512].fill(0xaa);
            assert_eq!(SegmentHeader::decode(&rotten), Some(header()));
        }
        assert_eq!(SegmentHeader::decode(&vec![0xaa; SEGMENT_HEADER_BYTES]), None);
        assert_eq!(SegmentHeader::decode(&[]), None);
    }

    #[test]
    fn a_prepared_file_has_no_base_offset() {
        let prepared = SegmentHeader { base_offset: None, ..header() };
        assert_eq!(SegmentHeader::decode(&prepared.encode()), Some(prepared));
    }

    #[test]
    fn names_are_twenty_digits_and_nothing_else() {
        let name = segment_name(Offset::new(42));
        assert_eq!(name, "00000000000000000042.seg");
        assert_eq!(parse_segment_name(&name), Some(Offset::new(42)));
        for other in ["42.seg", "00000000000000000042.idx", "+0000000000000000042.seg", "next.seg"]
        {
            assert_eq!(parse_segment_name(other), None, "{other}");
        }
        assert_eq!(parse_segment_name("99999999999999999999.seg"), None);
    }

    #[test]
    fn positions_know_their_block() {
        let position = FilePosition::new(4160);
        assert_eq!((position.block_start().get(), position.in_block()), (4096, 64));
        assert_eq!(position.block_end().get(), 8192);
        assert_eq!(FilePosition::new(8192).block_end().get(), 8192);
    }
}
