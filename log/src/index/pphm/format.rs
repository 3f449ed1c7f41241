//! The framing of a PPHM file: its header, directory and trailer.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::blob::EncodedPartition;
use super::{PARTITION_BITS_MAX, PARTITION_KEYS_MAX, hash, partition_of};
use crate::layout::{FormatError, put, u32_at, u64_at};

/// Magic at the start of a PPHM file.
pub const PPHM_MAGIC: [u8; 8] = *b"PYPHM001";

/// Version of the PPHM format.
pub const PPHM_VERSION: u32 = 1;

/// Length of the header in bytes.
pub const HEADER_BYTES: usize = 64;

const VERSION: usize = 8;
const MODE: usize = 12;
const BITS: usize = 13;
const ZERO: Range<usize> = 14..16;
const SEED: usize = 16;
const TAG: Range<usize> = 24..56;
const HEADER_CHECKSUM: usize = 56;

/// Length in bytes of a partition's entry in the directory.
const PART_BYTES: usize = 16;

/// Length in bytes of the trailer: the key count, the BLAKE3 hash and the XXH3-64 checksum.
const TRAILER_BYTES: usize = 48;

/// The information that a slot stores to identify its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A slot stores the whole key.
    Exact,
    /// A slot stores the key's 64-bit hash.
    Fingerprint,
}

impl Mode {
    const fn code(self) -> u8 {
        match self {
            Self::Exact => 1,
            Self::Fingerprint => 2,
        }
    }
}

/// The header of a PPHM file, which precedes the first partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Whether slots store whole keys or only their hashes.
    pub mode: Mode,
    /// The number of hash bits that select the partition. At most [`PARTITION_BITS_MAX`].
    pub partition_bits: u8,
    /// The seed for hashing keys.
    pub seed: u64,
    /// Opaque bytes that the creator uses to identify the file.
    pub tag: [u8; 32],
}

impl Header {
    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        put(&mut bytes, 0, PPHM_MAGIC);
        put(&mut bytes, VERSION, PPHM_VERSION.to_le_bytes());
        (bytes[MODE], bytes[BITS]) = (self.mode.code(), self.partition_bits);
        put(&mut bytes, SEED, self.seed.to_le_bytes());
        put(&mut bytes, TAG.start, self.tag);
        let checksum = xxh3_64(&bytes[..HEADER_CHECKSUM]);
        put(&mut bytes, HEADER_CHECKSUM, checksum.to_le_bytes());
        bytes
    }

    /// Decodes the header at the start of `bytes`. Any further bytes are ignored.
    ///
    /// # Errors
    /// Fails if the header is truncated, corrupt or has an unsupported version.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let bytes = bytes.get(..HEADER_BYTES).ok_or(FormatError::Length)?;
        if bytes[..VERSION] != PPHM_MAGIC {
            return Err(FormatError::Magic);
        }
        let found = u32_at(bytes, VERSION);
        if found != PPHM_VERSION {
            return Err(FormatError::Version { found });
        }
        if xxh3_64(&bytes[..HEADER_CHECKSUM]) != u64_at(bytes, HEADER_CHECKSUM) {
            return Err(FormatError::Checksum);
        }
        let mode = match bytes[MODE] {
            1 => Mode::Exact,
            2 => Mode::Fingerprint,
            _ => return Err(FormatError::Field { field: "mode" }),
        };
        let partition_bits = bytes[BITS];
        if partition_bits > PARTITION_BITS_MAX || bytes[ZERO] != [0, 0] {
            return Err(FormatError::Field { field: "the number of partition bits" });
        }
        let mut tag = [0; 32];
        tag.copy_from_slice(&bytes[TAG]);
        Ok(Self { mode, partition_bits, seed: u64_at(bytes, SEED), tag })
    }

    /// Returns the number of partitions.
    #[must_use]
    pub const fn partitions(&self) -> usize {
        1 << self.partition_bits
    }

    /// Returns the combined length of the directory and trailer in bytes.
    const fn tail_bytes(&self) -> usize {
        self.partitions() * PART_BYTES + TRAILER_BYTES
    }

    /// Returns the byte range of the directory and trailer in a file of `file_len` bytes.
    ///
    /// # Errors
    /// Fails if the file is too short to contain them.
    pub fn tail(&self, file_len: u64) -> Result<Range<u64>, FormatError> {
        let start = file_len.checked_sub(self.tail_bytes() as u64);
        let start = start.filter(|start| *start >= HEADER_BYTES as u64);
        Ok(start.ok_or(FormatError::Length)?..file_len)
    }
}

/// A partition's entry in the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PartitionExtent {
    /// The position of the partition in the file. It is computed rather than stored, because partitions are contiguous.
    pub(super) start: u64,
    pub(super) len: u32,
    pub(super) keys: u32,
    pub(super) checksum: u64,
}

/// The location in the file at which a key's entry is stored, if the key exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PphmKeyLocation<'a> {
    key: &'a [u8],
    /// The byte range of the file to pass to [`Directory::get`]. If the range is empty, the key is absent.
    pub bytes: Range<u64>,
    hash: u64,
    partition: usize,
}

/// The in-memory part of a PPHM file that lookups need. It takes 24 bytes per partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directory {
    header: Header,
    parts: Vec<PartitionExtent>,
    keys: u64,
}

impl Directory {
    /// Decodes the directory and trailer from the bytes at [`Header::tail`].
    ///
    /// # Errors
    /// Fails if the bytes are corrupt or inconsistent with the header or the file length.
    pub fn decode(header: Header, tail: &[u8], file_len: u64) -> Result<Self, FormatError> {
        let range = header.tail(file_len)?;
        if tail.len() != header.tail_bytes() {
            return Err(FormatError::Length);
        }
        let checked = tail.len() - 8;
        if xxh3_64(&tail[..checked]) != u64_at(tail, checked) {
            return Err(FormatError::Checksum);
        }
        let (directory, trailer) = tail.split_at(tail.len() - TRAILER_BYTES);
        let (mut start, mut total) = (HEADER_BYTES as u64, 0);
        let parts = directory.as_chunks::<PART_BYTES>().0.iter().map(|bytes| {
            let (len, keys, checksum) = (u32_at(bytes, 0), u32_at(bytes, 4), u64_at(bytes, 8));
            let part = PartitionExtent { start, len, keys, checksum };
            (start, total) = (start + u64::from(len), total + u64::from(keys));
            part
        });
        let parts: Vec<PartitionExtent> = parts.collect();
        if start != range.start {
            return Err(FormatError::Length);
        }
        let crowded = parts.iter().any(|part| part.keys as usize > PARTITION_KEYS_MAX);
        if crowded || total != u64_at(trailer, 0) {
            return Err(FormatError::Field { field: "keys" });
        }
        Ok(Self { header, parts, keys: total })
    }

    /// Encodes the directory and the trailer. The hasher `file` must already have consumed all preceding bytes of the
    /// file.
    pub(super) fn encode(parts: &[PartitionExtent], mut file: blake3::Hasher) -> Vec<u8> {
        let mut tail = Vec::with_capacity(parts.len() * PART_BYTES + TRAILER_BYTES);
        for part in parts {
            tail.extend_from_slice(&part.len.to_le_bytes());
            tail.extend_from_slice(&part.keys.to_le_bytes());
            tail.extend_from_slice(&part.checksum.to_le_bytes());
        }
        let keys: u64 = parts.iter().map(|part| u64::from(part.keys)).sum();
        tail.extend_from_slice(&keys.to_le_bytes());
        tail.extend_from_slice(file.update(&tail).finalize().as_bytes());
        tail.extend_from_slice(&xxh3_64(&tail).to_le_bytes());
        tail
    }

    /// Returns whether the whole file matches the BLAKE3 hash in its trailer.
    pub(super) fn matches_file_hash(bytes: &[u8]) -> bool {
        let Some((file, tail)) = bytes.split_last_chunk::<40>() else { return false };
        tail[..32] == *blake3::hash(file).as_bytes()
    }

    /// Returns the file header.
    #[must_use]
    pub const fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the number of keys.
    #[must_use]
    pub const fn keys(&self) -> u64 {
        self.keys
    }

    pub(super) fn parts(&self) -> &[PartitionExtent] {
        &self.parts
    }

    /// Returns the location to read for a lookup of `key`.
    #[must_use]
    pub fn locate_key<'a>(&self, key: &'a [u8]) -> PphmKeyLocation<'a> {
        let hash = hash(self.header.seed, key);
        let partition = partition_of(hash, self.header.partition_bits);
        let PartitionExtent { start, len, .. } = self.parts[partition];
        PphmKeyLocation { key, bytes: start..start + u64::from(len), hash, partition }
    }

    /// Looks up the key in `bytes`, which must have been read from the file at `place`. In fingerprint mode, the result
    /// may be the value of another key.
    ///
    /// # Errors
    /// Fails if the bytes differ from the bytes that were written at that location.
    pub fn get(
        &self,
        place: &PphmKeyLocation<'_>,
        bytes: &[u8],
    ) -> Result<Option<u64>, FormatError> {
        let part = &self.parts[place.partition];
        if bytes.len() != part.len as usize {
            return Err(FormatError::Length);
        }
        if xxh3_64(bytes) != part.checksum {
            return Err(FormatError::Checksum);
        }
        self.find(place, bytes)
    }

    /// Looks up the key like `get`, in bytes whose checksum has already been verified.
    pub(super) fn find(
        &self,
        place: &PphmKeyLocation<'_>,
        bytes: &[u8],
    ) -> Result<Option<u64>, FormatError> {
        let keys = self.parts[place.partition].keys;
        EncodedPartition::parse(self.header.mode, keys, bytes)?.find(place.hash, place.key)
    }
}
