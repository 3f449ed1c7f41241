//! The format of a journal file: frames that start at block boundaries, each with the write groups of one sync.
//!
//! A frame contains the file's random id, which never leaves the node. Records that imitate a frame are therefore never
//! taken for one, even after the start of their own frame has been overwritten.

use std::ops::Deref;

use pyralog_runtime::buffer::{Buffer, BufferMut, Slice};

use crate::ids::{LogId, Offset, PartitionId};
use crate::layout::{put, u32_at, u64_at};
use crate::limits::JOURNAL_FRAME_BYTES_MAX;
use crate::mark::Incarnation;
use crate::segment::{BLOCK_BYTES, FilePosition};

const MAGIC: [u8; 8] = *b"PYJRN001";
const SUFFIX: &str = ".journal";

// The positions in a frame's header. The checksum covers everything after it, up to the frame's length.
const ID: usize = 8;
const CRC: usize = 16;
const LEN: usize = 20;
const HEADER_BYTES: usize = 24;

// The positions in an extent's header.
const LOG: usize = 0;
const SEGMENT: usize = 8;
const GENERATION: usize = 16;
const POSITION: usize = 24;
const PARTITION: usize = 32;
const INCARNATION: usize = 36;
const EXTENT_LEN: usize = 40;
const EXTENT_HEADER_BYTES: usize = 44;

/// Bytes that belong at a position of a segment file.
#[derive(Clone, Debug)]
pub(crate) struct Extent<B = Slice> {
    pub(crate) log: LogId,
    pub(crate) partition: PartitionId,
    /// The base offset of the segment.
    pub(crate) segment: Offset,
    pub(crate) generation: u64,
    pub(crate) incarnation: Incarnation,
    pub(crate) position: FilePosition,
    pub(crate) bytes: B,
}

impl<B: Deref<Target = [u8]>> Extent<B> {
    /// Returns the position after the last byte.
    pub(crate) fn end(&self) -> FilePosition {
        self.position.plus(self.bytes.len() as u64)
    }

    /// Returns an extent at the same position, with other bytes.
    pub(crate) const fn with<T>(&self, bytes: T) -> Extent<T> {
        let Self { log, partition, segment, generation, incarnation, position, .. } = *self;
        Extent { log, partition, segment, generation, incarnation, position, bytes }
    }
}

pub(super) fn file_name(id: u64) -> String {
    format!("{id:016x}{SUFFIX}")
}

pub(super) fn parse_file_name(name: &str) -> Option<u64> {
    u64::from_str_radix(name.strip_suffix(SUFFIX)?, 16).ok()
}

/// Encodes the leading extents that fit in one frame. Returns the frame and their number.
pub(super) fn encode<'a>(
    id: u64,
    extents: impl Iterator<Item = &'a Extent> + Clone,
) -> (Buffer, usize) {
    let ends = extents.clone().scan(HEADER_BYTES, |end, extent| {
        *end += EXTENT_HEADER_BYTES + extent.bytes.len();
        Some(*end).filter(|end| *end <= JOURNAL_FRAME_BYTES_MAX)
    });
    let (len, count) = ends.zip(1..).last().expect("a frame has room for any one write group");
    let length = |len: usize| u32::try_from(len).expect("a frame is small").to_le_bytes();
    let mut frame = BufferMut::with_capacity(len.next_multiple_of(BLOCK_BYTES));
    frame.extend_with(HEADER_BYTES, 0);
    for extent in extents.take(count) {
        let mut header = [0; EXTENT_HEADER_BYTES];
        put(&mut header, LOG, extent.log.get().to_le_bytes());
        put(&mut header, SEGMENT, extent.segment.get().to_le_bytes());
        put(&mut header, GENERATION, extent.generation.to_le_bytes());
        put(&mut header, POSITION, extent.position.get().to_le_bytes());
        put(&mut header, PARTITION, extent.partition.get().to_le_bytes());
        put(&mut header, INCARNATION, extent.incarnation.get().to_le_bytes());
        put(&mut header, EXTENT_LEN, length(extent.bytes.len()));
        frame.extend_from_slice(&header);
        frame.extend_from_slice(&extent.bytes);
    }
    let bytes = frame.as_mut_slice();
    put(bytes, 0, MAGIC);
    put(bytes, ID, id.to_le_bytes());
    put(bytes, LEN, length(len));
    put(bytes, CRC, crc32c::crc32c(&bytes[LEN..]).to_le_bytes());
    frame.pad_to(BLOCK_BYTES);
    (frame.freeze(), count)
}

/// Returns the extents of the frame at the start of `bytes`, or `None` if no intact frame of this file starts there.
pub(super) fn decode(id: u64, bytes: &Slice) -> Option<Vec<Extent>> {
    let header = bytes.get(..HEADER_BYTES)?;
    let len = u32_at(header, LEN) as usize;
    if header[..ID] != MAGIC
        || u64_at(header, ID) != id
        || u32_at(header, CRC) != crc32c::crc32c(bytes.get(LEN..len)?)
    {
        return None;
    }
    let mut extents = Vec::new();
    let mut at = HEADER_BYTES;
    while at < len {
        let start = at + EXTENT_HEADER_BYTES;
        let header = bytes.get(at..start)?;
        at = Some(start + u32_at(header, EXTENT_LEN) as usize).filter(|end| *end <= len)?;
        extents.push(Extent {
            log: LogId::new(u64_at(header, LOG)),
            partition: PartitionId::new(u32_at(header, PARTITION)),
            segment: Offset::new(u64_at(header, SEGMENT)),
            generation: u64_at(header, GENERATION),
            incarnation: Incarnation::new(u32_at(header, INCARNATION)),
            position: FilePosition::new(u64_at(header, POSITION)),
            bytes: bytes.slice(start..at),
        });
    }
    Some(extents)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extent(bytes: &[u8]) -> Extent {
        Extent {
            log: LogId::new(1),
            partition: PartitionId::new(2),
            segment: Offset::new(3),
            generation: 4,
            incarnation: Incarnation::new(5),
            position: FilePosition::new(6),
            bytes: bytes.to_vec().into(),
        }
    }

    #[test]
    fn the_bytes_of_a_frame_are_stable_and_all_protected() {
        let (frame, _) = encode(7, [extent(b"abc")].iter());
        let len = HEADER_BYTES + EXTENT_HEADER_BYTES + 3;
        let golden = "50594a524e30303107000000000000003f1ee51447000000\
                      0100000000000000030000000000000004000000000000000600000000000000\
                      020000000500000003000000616263";
        assert_eq!(crate::hex::to_hex(&frame[..len]), golden);
        let decoded = decode(7, &frame.slice(0..len)).unwrap();
        assert_eq!(format!("{decoded:?}"), format!("{:?}", [extent(b"abc")]));
        assert!(decode(8, &frame.slice(0..len)).is_none());
        for bit in 0..8 * len {
            let mut changed = frame.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(7, &changed.into()).is_none(), "bit {bit}");
            assert!(decode(7, &frame.slice(0..bit / 8)).is_none(), "{} bytes", bit / 8);
        }
    }

    #[test]
    fn a_frame_takes_only_the_extents_that_fit() {
        let extents = vec![extent(&vec![1; 30_000]); 100];
        let (frame, count) = encode(7, extents.iter());
        assert_eq!(count, JOURNAL_FRAME_BYTES_MAX / 30_100);
        assert_eq!(decode(7, &frame.slice(0..frame.len())).unwrap().len(), count);
    }
}
