//! PPHM, a partitioned perfect hash map: an immutable single-file map from byte strings to `u64`.
//!
//! Each key is hashed once, with XXH3-64 and the file's seed. The high bits of the hash select one of 2^k partitions of
//! about a thousand keys each. Within a partition, a minimal perfect hash function in the style of `PTHash` (Pibiri and
//! Trani, SIGIR 2021) gives each key its own slot. Keys are grouped into buckets of four, and each bucket has a
//! *pilot*: the first number that maps all its keys to free slots. The function uses a second hash, which is the first
//! hash mixed with another seed, so that slots are independent of the high bits.
//!
//! A perfect hash function maps an absent key to the slot of some present key, so each slot must identify its key. With
//! [`Mode::Exact`], a slot stores the whole key, and absent keys are never found. With [`Mode::Fingerprint`], a slot
//! stores the 64-bit hash. An absent key then matches a given stored key with probability 2^-64, so the caller must
//! check the data that the value points to.
//!
//! ```text
//! header 64 | partition 0 | partition 1 | ... | directory, 16 per partition | trailer 48
//!
//! partition: head 16 | pilots, 2 per bucket | hashes, 8 per key | values, 0 to 8 per key
//!            exact mode has, instead of hashes, the ends of the keys, 4 per key, and the keys at the end
//! ```
//!
//! **Bytes per key.** Each key needs 0.5 bytes of pilots. It also needs an 8-byte hash in fingerprint mode, or 4 bytes
//! plus the key in exact mode. Each value is stored in just enough bytes to hold the difference between the partition's
//! largest and smallest value. The partition header and directory entry add 32 bytes per partition of 512 to 1024 keys,
//! or at most 0.07 bytes per key. The total is 8.57 bytes plus the value in fingerprint mode, and 4.57 plus the value
//! and the key in exact mode. In a segment with 16 million records, an offset takes 3 bytes, which gives **11.6 bytes
//! per key**. Papers on perfect hashing report 2 to 4 bits per key because they count only the pilots.
//!
//! The file depends only on the entries and the options, not on arrival order, time, memory or host. Reading one
//! partition requires the 64-byte header, the directory and that partition, each of which has an XXH3-64 checksum. The
//! whole file also has a BLAKE3 hash, which detects any corruption or mistake. No input can cause a panic or an
//! allocation larger than the file.
//!
//! The crates `ptr_hash`, `boomphf` and `ph` were rejected. They provide only the hash function, and they bring in
//! rayon and random seeds. Their serialization formats are tied to a crate version and are decoded without validation
//! (`epserde` maps memory, and `serde` rebuilds private fields). The hash function here is only a hundred lines, and
//! the file format is the important part. `RecSplit` was also rejected: it halves the pilot bits at ten times the
//! work, which saves only 2% of a file in fingerprint mode.

mod blob;
mod builder;
mod format;
mod function;
mod map;
mod writer;

pub use builder::{Builder, Options, Reducer};
pub use format::{
    Directory, HEADER_BYTES, Header, Mode, PPHM_MAGIC, PPHM_VERSION, PphmKeyLocation,
};
pub use map::{Key, Map};
pub use writer::{BuildError, Entry, Writer};

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The target number of keys per PPHM partition. The partition count is chosen so that the average partition has 50% to
/// 100% of this number.
///
/// With 1024 keys, a lookup reads one 12 KiB partition of offsets, which costs about as much as reading one block. The
/// partition's hash function can be built within the time slice of a background task.
pub const PARTITION_KEYS: u64 = 1024;

/// The maximum number of keys in a PPHM partition.
///
/// 4096 is four times the target, or ninety standard deviations above it, so a partition cannot exceed this limit by
/// chance. A larger partition may also need pilots of more than 16 bits.
pub const PARTITION_KEYS_MAX: usize = 4096;

/// The maximum number of hash bits that select a partition. 2^20 partitions hold a billion keys and need a 16 MiB
/// directory.
pub const PARTITION_BITS_MAX: u8 = 20;

/// The maximum number of seeds to try before a build fails. It applies to the file's seed and to each partition's hash
/// function. One build in a million needs a second seed, so sixteen consecutive failures indicate a bug.
pub const ATTEMPTS_MAX: u32 = 16;

/// Returns the primary hash of a key, from which its partition and slot are computed.
#[must_use]
pub fn hash(seed: u64, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, seed)
}

/// Returns the partition for a hash, out of 2^`bits` partitions.
#[must_use]
#[expect(clippy::cast_possible_truncation, reason = "at most 20 bits remain after the shift")]
pub const fn partition_of(hash: u64, bits: u8) -> usize {
    // With a single partition, `bits` is zero, and a plain shift by 64 would overflow.
    hash.unbounded_shr(u64::BITS - bits as u32) as usize
}

/// Returns the number of partition bits that gives about [`PARTITION_KEYS`] keys per partition for `keys` keys.
#[must_use]
#[expect(clippy::cast_possible_truncation, reason = "the value is at most 64")]
pub const fn partition_bits(keys: u64) -> u8 {
    let partitions = keys.div_ceil(PARTITION_KEYS);
    let bits = if partitions == 0 { 0 } else { partitions.next_power_of_two().ilog2() };
    if bits as u8 > PARTITION_BITS_MAX { PARTITION_BITS_MAX } else { bits as u8 }
}

#[cfg(test)]
mod tests;
