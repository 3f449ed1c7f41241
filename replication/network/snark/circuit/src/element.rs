//! Elements of the scalar field of BN254, and the Poseidon hash with the parameters of circomlib.

use std::sync::LazyLock;

use ark_bn254::Fr;
use ark_crypto_primitives::sponge::poseidon::{
    PoseidonConfig, PoseidonSponge, find_poseidon_ark_and_mds,
};
use ark_crypto_primitives::sponge::{CryptographicSponge as _, FieldBasedCryptographicSponge as _};
use ark_ff::{AdditiveGroup as _, BigInteger as _, PrimeField as _};

/// The instance of the Poseidon paper for two inputs: 8 full rounds, 57 partial rounds, and the S-box x^5.
pub(crate) static POSEIDON: LazyLock<PoseidonConfig<Fr>> = LazyLock::new(|| {
    let (constants, matrix) = find_poseidon_ark_and_mds(254, 2, 8, 57, 0);
    PoseidonConfig::new(8, 57, 5, matrix, constants, 2, 1)
});

/// A field element: a secret, an identity, a root or a nullifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Element(pub(crate) Fr);

impl Element {
    /// The value of an unused leaf. Nobody knows a secret with this identity.
    pub const ZERO: Self = Self(Fr::ZERO);

    /// Converts the first 31 bytes of a hash, or of random bytes, as a big-endian number.
    #[must_use]
    pub fn from_digest(digest: &[u8; 32]) -> Self {
        Self(Fr::from_be_bytes_mod_order(&digest[..31]))
    }

    /// Decodes the output of [`Self::encode`]. Rejects numbers from the modulus on, because a second encoding of a
    /// nullifier would defeat the limit.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Some(Self(Fr::from_be_bytes_mod_order(bytes.get(..32)?))).filter(|it| it.encode() == bytes)
    }

    /// Returns 32 big-endian bytes.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        self.0.into_bigint().to_bytes_be()
    }

    /// Returns the public identity of this secret.
    #[must_use]
    pub fn identity(self) -> Self {
        self.hash(Self::ZERO)
    }

    /// Returns the nullifier of this secret for one slot. Scopes must be hashes, so that their slots do not overlap.
    #[must_use]
    pub fn nullifier(self, scope: Self, slot: u16) -> Self {
        self.hash(Self(scope.0 + Fr::from(slot)))
    }

    pub(crate) fn hash(self, right: Self) -> Self {
        let mut sponge = PoseidonSponge::new(&*POSEIDON);
        sponge.absorb(&vec![self.0, right.0]);
        // Squeezing runs the permutation. It returns the second element, whereas circomlib returns the first.
        sponge.squeeze_native_field_elements(1);
        Self(sponge.state[0])
    }
}
