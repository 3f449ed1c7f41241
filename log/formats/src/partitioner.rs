//! Maps record keys to partitions.

use crate::ids::PartitionId;

/// Returns the partition for a key: `crc32c(key) * partitions / 2^32`.
///
/// This function must never change. Clients in every language must compute the same result, or records with the same
/// key would go to different partitions. The hash is CRC32C because every client already needs it for batches. The hash
/// is mapped to a partition by multiplication, which uses its high bits, instead of by a remainder. Both methods spread
/// keys evenly.
///
/// ```
/// use pyralog_formats::partitioner::partition_of_key;
///
/// assert_eq!(partition_of_key(b"user-17", 16).get(), 5);
/// ```
///
/// # Panics
/// Panics if `partitions` is zero. Every log has at least one partition.
#[must_use]
pub fn partition_of_key(key: &[u8], partitions: u32) -> PartitionId {
    assert!(partitions > 0, "a log has at least one partition");
    let scaled = (u64::from(crc32c::crc32c(key)) * u64::from(partitions)) >> 32;
    PartitionId::new(u32::try_from(scaled).expect("the result is below the number of partitions"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_frozen() {
        let keys: [&[u8]; 4] = [b"", b"a", b"user-17", b"123456789"];
        let found = keys.map(|key| partition_of_key(key, 1024).get());
        // The last value is the CRC-32C check value, 0xe3069283, shifted right by 22.
        assert_eq!(found, [0, 775, 357, 0xe306_9283_u32 >> 22]);
    }

    #[test]
    fn keys_spread_over_all_partitions_about_evenly() {
        let mut counts = [0_u32; 12];
        for number in 0..12_000_u32 {
            let partition = partition_of_key(format!("key-{number}").as_bytes(), 12);
            counts[partition.get() as usize] += 1;
        }
        assert!(counts.iter().all(|count| (900..1100).contains(count)), "{counts:?}");
    }
}
