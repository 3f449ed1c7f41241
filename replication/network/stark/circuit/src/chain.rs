//! The hash chain over the values of a field.
//!
//! ```text
//! input = | previous digest 8 | value 3 | 1 if there is a value | salt 4 |      digest = first 8 of (P(input) + input)
//! ```
//!
//! `P` is Poseidon2 over `KoalaBear`, used in the compression mode of its paper (ePrint 2023/323, section 3.1). Without the
//! addition, anyone could invert `P` to find other inputs for a digest. Without the salt, anyone could test guessed values
//! against two digests.

use std::array::from_fn;
use std::sync::LazyLock;

use p3_field::integers::QuotientMap as _;
use p3_field::{PrimeCharacteristicRing as _, PrimeField32 as _};
use p3_koala_bear::{KoalaBear, Poseidon2KoalaBear, default_koalabear_poseidon2_16};
use p3_symmetric::Permutation as _;

pub(crate) type Val = KoalaBear;

/// Eight elements of 31 bits give 124 bits of collision resistance.
pub(crate) const DIGEST: usize = 8;

/// A value is split into three limbs of at most this width, so that sums of limbs stay below the modulus.
pub(crate) const LIMB_BITS: usize = 22;
pub(crate) const LIMBS: usize = 3;

static POSEIDON: LazyLock<Poseidon2KoalaBear<16>> = LazyLock::new(default_koalabear_poseidon2_16);

/// The commitment to a sequence of values. The default is the commitment to no values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest(pub(crate) [Val; DIGEST]);

/// A chain that can be extended.
#[derive(Clone, Copy)]
pub struct Chain {
    digest: Digest,
    salt: [Val; 4],
}

impl Digest {
    /// Returns the elements as little-endian integers.
    #[must_use]
    pub fn encode(self) -> [u8; 4 * DIGEST] {
        from_fn(|at| self.0[at / 4].as_canonical_u32().to_le_bytes()[at % 4])
    }

    /// Decodes the output of [`Self::encode`].
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (words, []) = bytes.as_chunks() else { return None };
        let elements = words.iter().map(|it| Val::from_canonical_checked(u32::from_le_bytes(*it)));
        elements.collect::<Option<Vec<_>>>()?.try_into().ok().map(Self)
    }
}

impl Chain {
    /// Resumes a chain at `digest`. `secret` must be random, and different for each chain.
    #[must_use]
    pub fn new(digest: Digest, secret: &[u8; 32]) -> Self {
        let words = secret.as_chunks().0;
        Self { digest, salt: from_fn(|at| Val::from_u64(u64::from_le_bytes(words[at]))) }
    }

    /// Adds the value of a record, or `None` for a record without a value.
    pub fn push(&mut self, value: Option<i64>) {
        let input = self.input(value);
        let output = POSEIDON.permute(input);
        self.digest = Digest(from_fn(|at| output[at] + input[at]));
    }

    /// Returns the commitment to all values so far.
    #[must_use]
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    pub(crate) fn input(&self, value: Option<i64>) -> [Val; 16] {
        let mut input = [Val::ZERO; 16];
        input[..DIGEST].copy_from_slice(&self.digest.0);
        input[DIGEST..][..LIMBS].copy_from_slice(&limbs(value.unwrap_or(0).cast_unsigned()));
        input[DIGEST + LIMBS] = Val::from_bool(value.is_some());
        input[DIGEST + LIMBS + 1..].copy_from_slice(&self.salt);
        input
    }
}

/// Splits a number into limbs, the lowest first.
pub(crate) fn limbs(number: u64) -> [Val; LIMBS] {
    from_fn(|at| Val::from_u64((number >> (at * LIMB_BITS)) % (1 << LIMB_BITS)))
}
