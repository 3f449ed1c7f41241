//! The minimal perfect hash function of a partition, which consists of buckets and their pilots.
//!
//! Buckets are placed largest first, while many slots are still free. The last buckets have one key each, and need a
//! few thousand attempts to find one of the few remaining slots. With four keys per bucket, the pilots take 4 bits per
//! key and the search takes about a hundred attempts. Five keys per bucket would save 0.8 bits per key and need five
//! times as many attempts.

/// The average number of keys per bucket.
const BUCKET_KEYS: usize = 4;

/// The seed of the second hash. It differs from the file's seed, so that a key's partition and slot are independent.
const SEED: u64 = 0x5048_4153_4853_4c4f;

/// Returns the number of buckets in a partition with `keys` keys.
pub(super) const fn buckets(keys: usize) -> usize {
    keys.div_ceil(BUCKET_KEYS)
}

/// Computes the second hash of a key. Every step is invertible, so second hashes collide only if the first hashes do.
pub(super) const fn scatter(hash: u64, attempt: u32) -> u64 {
    mix(hash ^ mix(SEED.wrapping_add(attempt as u64)))
}

/// Applies the `SplitMix64` finalizer.
const fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// Maps the high 32 bits of `value` uniformly to `0..bound`.
const fn within(value: u64, bound: usize) -> usize {
    (((value >> 32) * bound as u64) >> 32) as usize
}

/// Returns the bucket for a second hash.
pub(super) const fn bucket(scattered: u64, keys: usize) -> usize {
    within(scattered, buckets(keys))
}

/// Returns the slot for a second hash, given the pilot of its bucket.
pub(super) const fn slot(scattered: u64, pilot: u16, keys: usize) -> usize {
    let turn = (pilot as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    within((scattered ^ turn).wrapping_mul(0xd6e8_feb8_6659_fd93), keys)
}

/// Finds a pilot for each bucket. The second hashes must be distinct. Returns `None` if some bucket has no valid pilot.
pub(super) fn pilots(scattered: &[u64]) -> Option<Vec<u16>> {
    let keys = scattered.len();
    let by_bucket = sort_by_bucket(scattered);
    let mut buckets: Vec<&[u64]> =
        by_bucket.chunk_by(|one, other| bucket(*one, keys) == bucket(*other, keys)).collect();
    buckets.sort_by_key(|bucket| std::cmp::Reverse(bucket.len()));
    let (mut pilots, mut taken) = (vec![0; self::buckets(keys)], vec![false; keys]);
    let mut slots = Vec::with_capacity(keys);
    for members in buckets {
        let mut all = 0..=u16::MAX;
        pilots[bucket(members[0], keys)] = all.find(|pilot| {
            slots.clear();
            let settled = members.iter().all(|member| {
                let slot = slot(*member, *pilot, keys);
                slots.push(slot);
                !std::mem::replace(&mut taken[slot], true)
            });
            if !settled {
                // The last entry of `slots` is the slot that was already taken, so skip it. If another bucket took that
                // slot, it must stay taken. If an earlier key of this bucket took it, the loop below frees it.
                slots.pop();
                for slot in &slots {
                    taken[*slot] = false;
                }
            }
            settled
        })?;
    }
    Some(pilots)
}

/// Returns the second hashes sorted by bucket.
fn sort_by_bucket(scattered: &[u64]) -> Vec<u64> {
    let mut sorted = scattered.to_vec();
    // The high bits determine the bucket, so sorting by value also sorts by bucket.
    sorted.sort_unstable();
    sorted
}
