//! Maps record keys to partitions.

use crate::ids::PartitionId;

/// The function that maps the keys of a log to its partitions. A log keeps its partitioner for good, and the functions
/// never change, or the records of one key would go to different partitions.
///
/// ```
/// use pyralog_formats::partitioner::KeyPartitioner;
///
/// assert_eq!(KeyPartitioner::Murmur2.partition_of(b"foobar", 16).get(), 14);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyPartitioner {
    /// The partitioner of Kafka's Java client and of new logs: `(murmur2(key) & 0x7fffffff) % partitions`.
    #[default]
    Murmur2,
    /// The partitioner of a log that names none: `crc32c(key) * partitions / 2^32`.
    Crc32c,
}

impl KeyPartitioner {
    /// Returns the name under which a log records this partitioner.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Murmur2 => "murmur2",
            Self::Crc32c => "crc32c",
        }
    }

    /// Returns the partitioner with this [name](Self::name).
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Murmur2, Self::Crc32c].into_iter().find(|it| it.name() == name)
    }

    /// Returns the partition for a key.
    ///
    /// # Panics
    /// Panics if `partitions` is zero. Every log has at least one partition.
    #[must_use]
    pub fn partition_of(self, key: &[u8], partitions: u32) -> PartitionId {
        assert!(partitions > 0, "a log has at least one partition");
        PartitionId::new(match self {
            Self::Murmur2 => (murmur2(key) & 0x7fff_ffff) % partitions,
            Self::Crc32c => {
                let scaled = (u64::from(crc32c::crc32c(key)) * u64::from(partitions)) >> 32;
                u32::try_from(scaled).expect("the result is below the number of partitions")
            }
        })
    }
}

/// Computes Austin Appleby's 32-bit `MurmurHash2` with the seed that Kafka uses.
fn murmur2(key: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const FACTOR: u32 = 0x5bd1_e995;
    let (words, tail) = key.as_chunks();
    let mut hash = SEED ^ u32::try_from(key.len()).unwrap_or(u32::MAX);
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash = hash.wrapping_mul(FACTOR) ^ (word ^ (word >> 24)).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        let word = tail.iter().rfold(0_u32, |word, byte| (word << 8) | u32::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(FACTOR);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc32c_is_frozen() {
        let keys: [&[u8]; 4] = [b"", b"a", b"user-17", b"123456789"];
        let found = keys.map(|key| KeyPartitioner::Crc32c.partition_of(key, 1024).get());
        // The last value is the CRC-32C check value, 0xe3069283, shifted right by 22.
        assert_eq!(found, [0, 775, 357, 0xe306_9283_u32 >> 22]);
    }

    #[test]
    fn murmur2_equals_the_hash_of_kafka() {
        let keys = ["21", "foobar", "abc", "a-little-bit-long-string"];
        let found = keys.map(|key| murmur2(key.as_bytes()).cast_signed());
        assert_eq!(found, [-973_932_308, -790_332_482, 479_470_107, -985_981_536]);
    }
}
