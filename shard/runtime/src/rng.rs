//! Random numbers: reproducible streams derived from a seed, and entropy.
//!
//! A stream depends only on the node's seed, the shard and a name. Two runs with the same seed produce the same
//! numbers, and adding a consumer does not change the numbers of other consumers.

use crate::{core_context, sim};

/// A pseudo-random stream. It is not cryptographically secure.
#[derive(Clone, Debug)]
pub struct Rng {
    generator: fastrand::Rng,
}

impl Rng {
    /// Creates a stream from `seed`.
    #[must_use]
    pub fn with_seed(seed: u64) -> Self {
        Self { generator: fastrand::Rng::with_seed(seed) }
    }

    /// Returns the next number, uniformly distributed over all of `u64`.
    pub fn next_u64(&mut self) -> u64 {
        self.generator.u64(..)
    }

    /// Returns a number that is uniformly distributed in `0..bound`.
    ///
    /// # Panics
    /// Panics if `bound` is zero.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "the bound must be greater than zero");
        self.generator.u64(..bound)
    }

    /// Fills `bytes` with random bytes.
    pub fn fill(&mut self, bytes: &mut [u8]) {
        self.generator.fill(bytes);
    }
}

/// Returns this core's stream named `name`. Two calls with the same name return streams with the same numbers.
///
/// On a thread that is not a core, entropy replaces the node's seed.
#[must_use]
pub fn stream(name: &str) -> Rng {
    let (seed, shard) = core_context::try_current()
        .map_or_else(|| (entropy_u64(), 0), |world| (world.seed, world.shard as u64));
    let mut state = mix(seed ^ mix(shard.wrapping_add(1)));
    for byte in name.bytes() {
        state = mix(state ^ u64::from(byte));
    }
    Rng::with_seed(state)
}

/// Returns an unpredictable random number, for ids and generations that must be unique.
///
/// # Panics
/// Panics if the operating system provides no randomness, because no unique value can be generated then.
#[must_use]
pub fn entropy_u64() -> u64 {
    if let Some(number) = sim::entropy() {
        return number;
    }
    getrandom::u64().expect("getrandom works on every kernel that has io_uring")
}

/// Returns 16 unpredictable random bytes, for a salt or a nonce.
#[must_use]
pub fn entropy_bytes() -> [u8; 16] {
    (u128::from(entropy_u64()) << 64 | u128::from(entropy_u64())).to_le_bytes()
}

/// Applies the splitmix64 finalizer, a bijection in which every output bit depends on all input bits.
pub(crate) const fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}
