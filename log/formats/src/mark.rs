//! The commit mark: 64 bytes at the start of every write group. Recovery uses it to recognize the partition's own
//! writes.
//!
//! A write group is one disk write. Its commit mark stores the length of the group, a checksum of the group's batch
//! headers, the offset up to which the log was synced, and the incarnation that wrote the group. A mark is accepted
//! only if its magic, checksum, position and *stamp* are all correct.
//!
//! ```text
//!   0       4     8       16         24          28            32            40
//!   | magic | crc | stamp | position | group_len | batches_crc | base_offset | synced_offset
//!   48            52      56     64
//!   | incarnation | flags | time |
//! ```
//!
//! The stamp is the SipHash-2-4 of (position, incarnation), keyed with the generation of the segment file. The
//! generation is a random number in the segment header that never leaves the node. Data left from an earlier use of the
//! file has a different generation, so its stamps are invalid. A producer can see marks but not the key, so it cannot
//! write a record that recovery would mistake for a mark. Storing the plain generation in the mark was rejected:
//! fetched streams contain marks, so any reader would learn the generation and could append records that contain valid
//! marks for future positions.

use std::fmt;

use crate::batch::{MARK_BYTES, MARK_MAGIC};
use crate::ids::{LogId, Offset, PartitionId, Timestamp};
use crate::layout::{i64_at, put, u32_at, u64_at};
use crate::segment::FilePosition;

pub(crate) const CRC: usize = 4;
pub(crate) const STAMP: usize = 8;
pub(crate) const POSITION: usize = 16;
pub(crate) const GROUP_LEN: usize = 24;
pub(crate) const BATCHES_CRC: usize = 28;
pub(crate) const BASE_OFFSET: usize = 32;
pub(crate) const SYNCED_OFFSET: usize = 40;
pub(crate) const INCARNATION: usize = 48;
const FLAGS: usize = 52;
pub(crate) const TIME: usize = 56;

/// The number of one run of a partition, from one recovery to the next. If recovery truncates the log, it writes a new
/// commit mark at the truncation point. Stale marks after that point are recognized by their lower incarnation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(u32);

impl Incarnation {
    /// Wraps a raw number.
    #[must_use]
    pub const fn new(raw: u32) -> Self {
        Self(raw)
    }

    /// Returns the raw number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }

    /// Returns the incarnation for the next recovery.
    ///
    /// # Panics
    /// Panics after 2^32 recoveries, which would take 136 years at one per second.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("a partition has fewer than 2^32 recoveries"))
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// A set of commit mark flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct MarkFlags(u32);

impl MarkFlags {
    /// No flags: the mark of an ordinary write group.
    pub const NONE: Self = Self(0);
    /// The first mark of an incarnation or of a segment. The incarnation may increase only at such a mark.
    pub const OPENING: Self = Self(1);
    /// The partition was closed after this mark, with all earlier data on stable storage.
    pub const CLEAN: Self = Self(2);
    /// The mark was written while the partition was idle. It stores the offset up to which the log is synced.
    pub const IDLE: Self = Self(4);

    /// Returns the encoded flag bits.
    #[must_use]
    pub const fn bits(self) -> u32 {
        self.0
    }

    /// Returns the flags that `bits` encodes, or `None` if an unknown bit is set.
    #[must_use]
    pub const fn from_bits(bits: u32) -> Option<Self> {
        if bits <= 7 { Some(Self(bits)) } else { None }
    }

    /// Returns the union of these flags and `other`.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns whether every flag in `other` is set.
    #[must_use]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

/// The key for the stamps of the commit marks in one generation of a segment file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct StampKey {
    generation: u64,
    owner: u64,
}

impl StampKey {
    /// Creates the key for a generation of one of the partition's segment files.
    #[must_use]
    pub const fn new(generation: u64, log: LogId, partition: PartitionId) -> Self {
        let owner = log.get().rotate_left(32) ^ partition.get() as u64;
        Self { generation, owner }
    }

    /// Returns an id that distinguishes this generation of the file from all others. The id is meant for programs that
    /// can read the file. It is computed as the stamp for a position that never holds a commit mark, so it reveals
    /// nothing about the key.
    #[must_use]
    pub fn name(self) -> u64 {
        self.stamp(FilePosition::new(0), Incarnation::new(0))
    }

    /// Computes the stamp of a mark.
    pub(crate) fn stamp(self, position: FilePosition, incarnation: Incarnation) -> u64 {
        sip_2_4([self.generation, self.owner], position.get(), u64::from(incarnation.get()))
    }
}

impl fmt::Debug for StampKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("StampKey(..)") // Hide the key, because more people can read diagnostic logs than can read the disks.
    }
}

/// A commit mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The byte position of the mark in its file, a multiple of 64.
    pub position: FilePosition,
    /// The length in bytes of the write group after the mark, a multiple of 64. Zero if the mark has no batches.
    pub group_len: u32,
    /// CRC32C over the 128-byte headers of the write group's batches, in order.
    pub batches_crc: u32,
    /// The offset of the write group's first record, or of the next record if the group is empty.
    pub base_offset: Offset,
    /// Every record below this offset was on stable storage when the mark was written.
    pub synced_offset: Offset,
    /// The incarnation of the partition at the time of writing.
    pub incarnation: Incarnation,
    /// The flags of the mark (opening, clean, idle).
    pub flags: MarkFlags,
    /// The time at which the mark was written.
    pub time: Timestamp,
}

/// The reason that 64 bytes are not a valid commit mark for this file and position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidMark {
    /// The magic is missing. The bytes are zeros, part of another item, or a mark with a corrupt magic.
    Magic,
    /// The checksum does not match.
    Checksum,
    /// The mark is intact but belongs at another position. Either the disk misdirected a write, or these bytes are a
    /// copy of a mark inside a record.
    Position,
    /// The mark is intact but belongs to another file, or to another generation of this file.
    Stamp,
    /// The mark is intact but has invalid flags or offsets.
    Fields,
}

impl Mark {
    /// Encodes the mark for storage.
    ///
    /// # Panics
    /// Panics if `synced_offset` is greater than `base_offset`, or if the position or length is not a multiple of 64.
    /// Both indicate a bug in the caller.
    #[must_use]
    pub fn encode(&self, key: StampKey) -> [u8; MARK_BYTES] {
        let (synced, base) = (self.synced_offset, self.base_offset);
        assert!(synced <= base, "the synced offset {synced} exceeds the mark's base offset {base}");
        assert!(
            self.position.get().is_multiple_of(64),
            "the mark position {} is not a multiple of 64",
            self.position
        );
        assert!(
            self.group_len.is_multiple_of(64),
            "the write group length {} is not a multiple of 64",
            self.group_len
        );
        let mut bytes = [0; MARK_BYTES];
        put(&mut bytes, 0, MARK_MAGIC.to_le_bytes());
        put(&mut bytes, STAMP, key.stamp(self.position, self.incarnation).to_le_bytes());
        put(&mut bytes, POSITION, self.position.get().to_le_bytes());
        put(&mut bytes, GROUP_LEN, self.group_len.to_le_bytes());
        put(&mut bytes, BATCHES_CRC, self.batches_crc.to_le_bytes());
        put(&mut bytes, BASE_OFFSET, base.get().to_le_bytes());
        put(&mut bytes, SYNCED_OFFSET, synced.get().to_le_bytes());
        put(&mut bytes, INCARNATION, self.incarnation.get().to_le_bytes());
        put(&mut bytes, FLAGS, self.flags.bits().to_le_bytes());
        put(&mut bytes, TIME, self.time.get().to_le_bytes());
        let crc = crc32c::crc32c(&bytes[STAMP..]);
        put(&mut bytes, CRC, crc.to_le_bytes());
        bytes
    }

    /// Decodes the mark at the start of `bytes`. The bytes were read at `position` in a file, and `key` is that file's
    /// stamp key.
    ///
    /// # Errors
    /// Returns the reason that the bytes are not a valid mark for this file and position.
    pub fn decode(
        bytes: &[u8],
        position: FilePosition,
        key: StampKey,
    ) -> Result<Self, InvalidMark> {
        let bytes: &[u8; MARK_BYTES] = bytes.first_chunk().ok_or(InvalidMark::Magic)?;
        if u32_at(bytes, 0) != MARK_MAGIC {
            return Err(InvalidMark::Magic);
        }
        if u32_at(bytes, CRC) != crc32c::crc32c(&bytes[STAMP..]) {
            return Err(InvalidMark::Checksum);
        }
        if u64_at(bytes, POSITION) != position.get() {
            return Err(InvalidMark::Position);
        }
        let incarnation = Incarnation::new(u32_at(bytes, INCARNATION));
        if u64_at(bytes, STAMP) != key.stamp(position, incarnation) {
            return Err(InvalidMark::Stamp);
        }
        let mark = Self {
            position,
            group_len: u32_at(bytes, GROUP_LEN),
            batches_crc: u32_at(bytes, BATCHES_CRC),
            base_offset: Offset::new(u64_at(bytes, BASE_OFFSET)),
            synced_offset: Offset::new(u64_at(bytes, SYNCED_OFFSET)),
            incarnation,
            flags: MarkFlags::from_bits(u32_at(bytes, FLAGS)).ok_or(InvalidMark::Fields)?,
            time: Timestamp::new(i64_at(bytes, TIME)),
        };
        let sound = mark.synced_offset <= mark.base_offset && mark.group_len.is_multiple_of(64);
        if sound { Ok(mark) } else { Err(InvalidMark::Fields) }
    }

    /// Returns the position of the next mark.
    #[must_use]
    pub fn next_position(&self) -> FilePosition {
        self.position.plus(MARK_BYTES as u64 + u64::from(self.group_len))
    }
}

/// Computes SipHash-2-4 (Aumasson and Bernstein, 2012) of two words. Unlike a checksum, its result cannot be predicted
/// without the key.
fn sip_2_4(key: [u64; 2], first: u64, second: u64) -> u64 {
    let mut state = [
        key[0] ^ 0x736f_6d65_7073_6575,
        key[1] ^ 0x646f_7261_6e64_6f6d,
        key[0] ^ 0x6c79_6765_6e65_7261,
        key[1] ^ 0x7465_6462_7974_6573,
    ];
    for word in [first, second, 16 << 56] {
        state[3] ^= word;
        sip_round(&mut state);
        sip_round(&mut state);
        state[0] ^= word;
    }
    state[2] ^= 0xff;
    for _ in 0..4 {
        sip_round(&mut state);
    }
    state[0] ^ state[1] ^ state[2] ^ state[3]
}

fn sip_round(state: &mut [u64; 4]) {
    let [a, b, c, d] = state;
    *a = a.wrapping_add(*b);
    *b = b.rotate_left(13) ^ *a;
    *a = a.rotate_left(32);
    *c = c.wrapping_add(*d);
    *d = d.rotate_left(16) ^ *c;
    *a = a.wrapping_add(*d);
    *d = d.rotate_left(21) ^ *a;
    *c = c.wrapping_add(*b);
    *b = b.rotate_left(17) ^ *c;
    *c = c.rotate_left(32);
}

#[cfg(test)]
mod tests {
    use quickcheck::QuickCheck;

    use super::*;

    fn key(generation: u64) -> StampKey {
        StampKey::new(generation, LogId::new(7), PartitionId::new(1))
    }

    fn mark() -> Mark {
        Mark {
            position: FilePosition::new(4160),
            group_len: 192,
            batches_crc: 0x0102_0304,
            base_offset: Offset::new(1000),
            synced_offset: Offset::new(990),
            incarnation: Incarnation::new(3),
            flags: MarkFlags::OPENING,
            time: Timestamp::new(1_700_000_000_000_000),
        }
    }

    #[test]
    fn the_stamp_is_siphash_2_4() {
        // Reference vector: key 00..0f, message 00..0f, from the authors' vectors.h, entry 16.
        let key = [0x0706_0504_0302_0100, 0x0f0e_0d0c_0b0a_0908];
        let found = sip_2_4(key, 0x0706_0504_0302_0100, 0x0f0e_0d0c_0b0a_0908);
        assert_eq!(found, 0x3f2a_cc7f_57c2_9bdb);
    }

    #[test]
    fn a_mark_is_ours_only_in_its_own_place_and_generation() {
        let bytes = mark().encode(key(5));
        assert_eq!(Mark::decode(&bytes, FilePosition::new(4160), key(5)), Ok(mark()));
        let elsewhere = Mark::decode(&bytes, FilePosition::new(4224), key(5));
        assert_eq!(elsewhere, Err(InvalidMark::Position));
        let earlier_life = Mark::decode(&bytes, FilePosition::new(4160), key(6));
        assert_eq!(earlier_life, Err(InvalidMark::Stamp));
        let other_partition = StampKey::new(5, LogId::new(7), PartitionId::new(2));
        let found = Mark::decode(&bytes, FilePosition::new(4160), other_partition);
        assert_eq!(found, Err(InvalidMark::Stamp));
    }

    #[test]
    fn a_flipped_bit_is_never_a_mark() {
        let bytes = mark().encode(key(5));
        for bit in 0..MARK_BYTES * 8 {
            let mut broken = bytes;
            broken[bit / 8] ^= 1 << (bit % 8);
            let found = Mark::decode(&broken, FilePosition::new(4160), key(5));
            assert!(found.is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_forged_mark_without_the_key_is_not_ours() {
        // The forger knows everything except the file's generation, and recomputes the checksum.
        let mut bytes = mark().encode(key(5));
        let next = FilePosition::new(8256);
        put(&mut bytes, POSITION, next.get().to_le_bytes());
        let crc = crc32c::crc32c(&bytes[STAMP..]);
        put(&mut bytes, CRC, crc.to_le_bytes());
        assert_eq!(Mark::decode(&bytes, next, key(5)), Err(InvalidMark::Stamp));
    }

    #[test]
    fn random_bytes_are_never_a_mark() {
        #[expect(clippy::needless_pass_by_value, reason = "quickcheck passes values")]
        fn property(bytes: Vec<u8>, position: u32) -> bool {
            Mark::decode(&bytes, FilePosition::new(u64::from(position)), key(5)).is_err()
        }
        QuickCheck::new().tests(5_000).quickcheck(property as fn(_, _) -> _);
    }
}
