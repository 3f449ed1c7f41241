//! The parameters of the proof system, the prover and the verifier.

use std::panic::{AssertUnwindSafe, catch_unwind};

use p3_blake3::Blake3;
use p3_challenger::{HashChallenger, SerializingChallenger32};
use p3_commit::ExtensionMmcs;
use p3_dft::Radix2DitParallel;
use p3_field::extension::BinomialExtensionField;
use p3_fri::{FriParameters, HidingFriPcs};
use p3_merkle_tree::MerkleTreeHidingMmcs;
use p3_symmetric::{CompressionFunctionFromHasher, SerializingHasher};
use p3_uni_stark::{Proof, StarkConfig, StarkGenericConfig as _};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tracing::subscriber::{NoSubscriber, with_default};

use crate::air::TotalsAir;
use crate::chain::{Chain, Val};
use crate::statement::Statement;
use crate::trace;

/// The degree of the extension field. Hiding needs as many random codewords.
pub(crate) const EXTENSION: usize = 4;

/// The work before each challenge. With zero bits, the verifier would ignore a part of the proof.
pub(crate) const CHALLENGE_WORK_BITS: usize = 10;

pub(crate) type Challenge = BinomialExtensionField<Val, EXTENSION>;
type Compress = CompressionFunctionFromHasher<Blake3, 2, 32>;
/// Each leaf is salted with five elements, or 155 bits. Both this tree and the FRI wrapper must be the hiding variants.
type Tree = MerkleTreeHidingMmcs<Val, u8, SerializingHasher<Blake3>, Compress, StdRng, 2, 32, 5>;
type Pcs =
    HidingFriPcs<Val, Radix2DitParallel<Val>, Tree, ExtensionMmcs<Val, Challenge, Tree>, StdRng>;
pub(crate) type Config =
    StarkConfig<Pcs, Challenge, SerializingChallenger32<Val, HashChallenger<u8, Blake3, 32>>>;

/// Proves `statement` for the records with these `values`. `chain` is at the first of them. `seed` must be random: it
/// generates the masks that hide the values.
///
/// # Panics
/// Panics if the statement is impossible, or has another number of records.
#[must_use]
pub fn prove(
    statement: &Statement,
    chain: Chain,
    values: &[Option<i64>],
    seed: [u8; 32],
) -> Vec<u8> {
    assert_eq!(values.len(), statement.totals.records as usize);
    let public = statement.public_values().expect("the statement is possible");
    let config = config(&statement.context, seed);
    assert_eq!(config.is_zk(), 1, "the proof must hide the values");
    let proof = with_default(NoSubscriber::default(), || {
        p3_uni_stark::prove(&config, &TotalsAir, trace::generate(statement, chain, values), &public)
    });
    let proof = proof.expect("the trace is high enough for hiding");
    postcard::to_allocvec(&proof).expect("every proof has an encoding")
}

/// Returns whether `bytes` prove `statement`.
#[must_use]
pub fn verify(statement: &Statement, bytes: &[u8]) -> bool {
    // Plonky3 does not promise to reject every malformed proof without a panic.
    catch_unwind(AssertUnwindSafe(|| verify_unguarded(statement, bytes))).unwrap_or(false)
}

pub(crate) fn verify_unguarded(statement: &Statement, bytes: &[u8]) -> bool {
    let Some(public) = statement.public_values() else { return false };
    let Ok(proof) = postcard::from_bytes::<Proof<Config>>(bytes) else { return false };
    // The prover chooses the height, and a higher trace could make the sums wrap. Hiding doubles the height.
    proof.degree_bits == trace::rows(statement.totals.records).ilog2() as usize + 1
        && postcard::to_allocvec(&proof).is_ok_and(|canonical| canonical == bytes)
        && with_default(NoSubscriber::default(), || {
            let config = config(&statement.context, [0; 32]);
            p3_uni_stark::verify(&config, &TotalsAir, &proof, &public).is_ok()
        })
}

/// Returns parameters that give at least 100 bits of conjectured security. A test computes that figure.
pub(crate) const fn fri_parameters<M>(mmcs: M) -> FriParameters<M> {
    FriParameters {
        log_blowup: 2,
        log_final_poly_len: 3,
        max_log_arity: 3,
        num_queries: 48,
        batch_proof_of_work_bits: CHALLENGE_WORK_BITS + 6,
        commit_proof_of_work_bits: CHALLENGE_WORK_BITS,
        query_proof_of_work_bits: 16,
        mmcs,
    }
}

fn config(context: &[u8; 32], seed: [u8; 32]) -> Config {
    let mut rng = StdRng::from_seed(seed);
    let mut tree = || {
        let salts = StdRng::from_rng(&mut rng);
        Tree::new(SerializingHasher::new(Blake3), Compress::new(Blake3), 0, salts)
    };
    let (tree, fri) = (tree(), fri_parameters(ExtensionMmcs::new(tree())));
    let pcs = Pcs::new(Radix2DitParallel::default(), tree, fri, EXTENSION, rng);
    Config::new(pcs, SerializingChallenger32::from_hasher(context.to_vec(), Blake3))
        .with_ood_proof_of_work_bits(CHALLENGE_WORK_BITS)
}
