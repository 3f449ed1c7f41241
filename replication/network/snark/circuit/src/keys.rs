//! The setup, the prover and the verifier. Points have the uncompressed encoding of arkworks.

use ark_bn254::Bn254;
use ark_ec::AffineRepr as _;
use ark_groth16::{Groth16, PreparedVerifyingKey, Proof, prepare_verifying_key};
use ark_serialize::{CanonicalDeserialize, CanonicalSerialize};
use ark_std::rand::SeedableRng as _;
use ark_std::rand::rngs::StdRng;
use tracing::subscriber::{NoSubscriber, with_default};

use crate::constraints::{Circuit, INPUTS, Statement, Witness};

/// The size of a proof: two points of G1 and one of G2.
pub const PROOF_BYTES: usize = 256;

/// The public parameters that a sender needs. Its points are not validated.
pub struct ProvingKey(ark_groth16::ProvingKey<Bn254>);

/// The public parameters that a verifier needs. Its points are valid, and it has one for each public input.
pub struct VerifyingKey(PreparedVerifyingKey<Bn254>);

impl ProvingKey {
    /// Runs the setup. Anyone who learns `seed` can forge proofs.
    ///
    /// # Panics
    /// Never panics, because the circuit is fixed.
    #[must_use]
    pub fn generate(seed: [u8; 32]) -> Self {
        let rng = &mut StdRng::from_seed(seed);
        let key = untraced(|| {
            Groth16::<Bn254>::generate_random_parameters_with_reduction(Circuit::blank(), rng)
        });
        Self(key.expect("the circuit is well formed"))
    }

    /// Returns the encoded key.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(&self.0)
    }

    /// Returns the encoding of the matching [`VerifyingKey`].
    #[must_use]
    pub fn encode_verifying_key(&self) -> Vec<u8> {
        encode(&self.0.vk)
    }

    /// Decodes a key. Validating its points would take longer than a proof, so [`Self::prove`] checks its result instead.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let key = ark_groth16::ProvingKey::deserialize_uncompressed_unchecked(bytes).ok()?;
        // The prover indexes the first point of these lists.
        let lengths = [key.a_query.len(), key.b_g1_query.len(), key.b_g2_query.len()];
        (!lengths.contains(&0)).then_some(Self(key))
    }

    /// Returns a proof that `verifier` accepts, or `None` if the witness or this key is wrong. `seed` must be random.
    ///
    /// The author of the keys could craft them so that a proof leaks its witness. The proof is therefore verified and then
    /// rerandomized, which makes it uniform among all valid proofs of the statement (Baghery et al., ePrint 2020/811).
    #[must_use]
    pub fn prove(
        &self,
        verifier: &VerifyingKey,
        statement: &Statement,
        witness: &Witness,
        seed: [u8; 32],
    ) -> Option<Vec<u8>> {
        let (circuit, rng) = (Circuit(*statement, *witness), &mut StdRng::from_seed(seed));
        let proof = untraced(|| {
            Groth16::<Bn254>::create_random_proof_with_reduction(circuit, &self.0, rng).ok()
        })?;
        (!proof.a.is_zero() && verifier.verify(statement, &encode(&proof)))
            .then(|| encode(&Groth16::<Bn254>::rerandomize_proof(&verifier.0.vk, &proof, rng)))
    }
}

impl VerifyingKey {
    /// Decodes and validates a key.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let key: ark_groth16::VerifyingKey<Bn254> = decode(bytes)?;
        // arkworks ignores the inputs that have no point. Rerandomization needs a delta that is not zero.
        (key.gamma_abc_g1.len() == INPUTS + 1 && !key.delta_g2.is_zero())
            .then(|| Self(prepare_verifying_key(&key)))
    }

    /// Returns whether `proof` proves `statement`. Anyone can turn a valid proof into another one for the same statement, so
    /// compare nullifiers to find duplicates.
    #[must_use]
    pub fn verify(&self, statement: &Statement, proof: &[u8]) -> bool {
        decode::<Proof<Bn254>>(proof).is_some_and(|proof| {
            Groth16::<Bn254>::verify_proof(&self.0, &proof, &statement.inputs()) == Ok(true)
        })
    }
}

/// arkworks opens a span for every gate, and a subscriber would format the arguments of each.
fn untraced<T>(work: impl FnOnce() -> T) -> T {
    with_default(NoSubscriber::default(), work)
}

fn encode(value: &impl CanonicalSerialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.serialize_uncompressed(&mut bytes).expect("a vector accepts every write");
    bytes
}

/// Checks that the points are in their groups, and that no bit or byte of the input is ignored.
fn decode<T: CanonicalSerialize + CanonicalDeserialize>(bytes: &[u8]) -> Option<T> {
    T::deserialize_uncompressed(bytes).ok().filter(|value| encode(value) == bytes)
}
