//! Writes a PPHM file one hash partition at a time, so that only one partition is in memory.

use xxhash_rust::xxh3::xxh3_64;

use super::format::{Directory, HEADER_BYTES, Header, PartitionExtent};
use super::{blob, partition_of};

/// An entry of the map: a unique key and its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The [`hash`](super::hash) of the key with the file's seed.
    pub hash: u64,
    /// The key. It is ignored in fingerprint mode.
    pub key: &'a [u8],
    /// The value.
    pub value: u64,
}

/// Writes a file in order: the header, each partition, and the directory. Each call appends the next part of the file
/// to a buffer, which the caller may write out and clear between calls.
#[derive(Debug)]
pub struct Writer {
    header: Header,
    parts: Vec<PartitionExtent>,
    position: u64,
    file: blake3::Hasher,
}

impl Writer {
    /// Starts a file and appends its header to `out`.
    pub fn begin(header: Header, out: &mut Vec<u8>) -> Self {
        let bytes = header.encode();
        let mut file = blake3::Hasher::new();
        file.update(&bytes);
        out.extend_from_slice(&bytes);
        let parts = Vec::with_capacity(header.partitions());
        Self { header, parts, position: HEADER_BYTES as u64, file }
    }

    /// Encodes `entries` as the next partition and appends it to `out`.
    ///
    /// # Errors
    /// Fails if no perfect hash function can be built for the entries. The file then cannot be completed.
    ///
    /// # Panics
    /// Panics if the hashes are not strictly increasing or belong to another partition, which indicates a bug in the
    /// caller.
    pub fn partition(
        &mut self,
        entries: &[Entry<'_>],
        out: &mut Vec<u8>,
    ) -> Result<(), BuildError> {
        let (number, start) = (self.parts.len(), out.len());
        assert!(
            entries.is_sorted_by(|one, other| one.hash < other.hash),
            "the hashes must be strictly increasing"
        );
        let ours = |entry: &Entry<'_>| partition_of(entry.hash, self.header.partition_bits);
        for entry in [entries.first(), entries.last()].into_iter().flatten() {
            assert_eq!(
                ours(entry),
                number,
                "the hash {:#018x} belongs to another partition",
                entry.hash
            );
        }
        blob::encode(self.header.mode, entries, out)?;
        let bytes = &out[start..];
        self.file.update(bytes);
        let len = u32::try_from(bytes.len()).map_err(|_| BuildError::TooLarge)?;
        let keys = u32::try_from(entries.len()).map_err(|_| BuildError::TooLarge)?;
        self.parts.push(PartitionExtent {
            start: self.position,
            len,
            keys,
            checksum: xxh3_64(bytes),
        });
        self.position += u64::from(len);
        Ok(())
    }

    /// Finishes the file by appending the directory and trailer to `out`.
    ///
    /// # Panics
    /// Panics if a partition has not been written.
    pub fn finish(self, out: &mut Vec<u8>) {
        assert_eq!(self.parts.len(), self.header.partitions(), "every partition must be written");
        out.extend_from_slice(&Directory::encode(&self.parts, self.file));
    }
}

/// The reason that a map could not be built.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// The entries exceed the builder's memory limit. The entry was not added.
    #[error("the entries exceed the memory limit of {bytes_max} bytes")]
    Full {
        /// The memory limit in bytes.
        bytes_max: usize,
    },
    /// A key exceeds the maximum key length. The entry was not added.
    #[error("a key of {found} bytes exceeds the limit of {max}")]
    KeyTooLong {
        /// The limit, in bytes.
        max: usize,
        /// The actual length, in bytes.
        found: usize,
    },
    /// A key has two values, but the reducer allows only one.
    #[error("a duplicate key has the values {first} and {second}")]
    Duplicate {
        /// The first value.
        first: u64,
        /// The second value.
        second: u64,
    },
    /// The sum of a key's values overflows `u64`.
    #[error("the sum of a key's values overflows 64 bits")]
    Overflow,
    /// A partition has more keys than can occur by chance: too many hashes have the same high bits.
    #[error("too many keys in one hash partition: {found}")]
    SkewedHashes {
        /// The number of keys in the partition.
        found: usize,
    },
    /// A partition exceeds the maximum size that the format can represent.
    #[error("a hash partition exceeds 4 GiB")]
    TooLarge,
    /// No seed produced distinct hashes and a perfect hash function.
    #[error("no seed gives a perfect hash function")]
    NoFunction,
}
