//! Tests that true statements are provable, and that wrong witnesses and altered inputs are rejected.

use std::sync::LazyLock;

use ark_bn254::Fr;
use ark_ff::{BigInteger as _, PrimeField as _};

use super::*;

static KEYS: LazyLock<(ProvingKey, VerifyingKey)> = LazyLock::new(|| {
    let key = ProvingKey::generate([1; 32]);
    let verifier = VerifyingKey::decode(&key.encode_verifying_key()).unwrap();
    (ProvingKey::decode(&key.encode()).unwrap(), verifier)
});

fn number(value: u64) -> Element {
    Element(value.into())
}

fn example(slot: u16) -> (Statement, Witness) {
    let (secret, scope, position) = (number(77), number(1 << 40), 40_001);
    let mut tree = MemberTree::default();
    tree.set(vec![(position, secret.identity()), (0, number(5)), (MEMBERS_MAX - 1, number(6))]);
    let nullifier = secret.nullifier(scope, slot);
    (
        Statement { root: tree.root(), scope, limit: 3, nullifier, message: number(9) },
        Witness { secret, position, siblings: tree.siblings(position), slot },
    )
}

fn prove((statement, witness): &(Statement, Witness)) -> Option<Vec<u8>> {
    KEYS.0.prove(&KEYS.1, statement, witness, [2; 32])
}

#[test]
fn the_hash_matches_circomlib() {
    let hash = number(1).hash(number(2)).encode();
    assert_eq!(hash[..8], 0x115c_c0f5_e7d6_9041_u64.to_be_bytes());
}

#[test]
fn an_element_has_one_encoding() {
    assert_eq!(Element::decode(&number(7).encode()), Some(number(7)));
    for bytes in [Fr::MODULUS.to_bytes_be(), vec![0; 31], vec![0; 33]] {
        assert_eq!(Element::decode(&bytes), None);
    }
}

#[test]
fn the_root_depends_only_on_the_leaves() {
    let (mut at_once, mut in_steps) = (MemberTree::default(), MemberTree::default());
    at_once.set(vec![(5, number(1)), (4, number(2)), (0, number(3))]);
    for change in [(0, 3), (9, 8), (4, 2), (5, 1), (9, 0)] {
        assert_ne!(in_steps.root(), at_once.root());
        in_steps.set(vec![(change.0, number(change.1))]);
    }
    assert_eq!(in_steps.root(), at_once.root());
}

#[test]
fn a_wrong_witness_yields_no_proof() {
    let (statement, witness) = example(2);
    let outsider = number(78);
    let nullifier = outsider.nullifier(statement.scope, 2);
    let cases = [
        example(3),
        (Statement { nullifier, ..statement }, Witness { secret: outsider, ..witness }),
        (Statement { nullifier, ..statement }, witness),
        (statement, Witness { position: witness.position - 1, ..witness }),
    ];
    for (index, case) in cases.iter().enumerate() {
        assert_eq!(prove(case), None, "case {index}");
    }
}

#[test]
fn every_altered_proof_input_or_key_is_rejected() {
    let (valid, witness) = example(2);
    let proof = prove(&(valid, witness)).unwrap();
    assert!(KEYS.1.verify(&valid, &proof));
    assert_eq!(proof.len(), PROOF_BYTES);
    let other = number(4);
    for statement in [
        Statement { root: other, ..valid },
        Statement { scope: other, ..valid },
        Statement { limit: 4, ..valid },
        Statement { nullifier: other, ..valid },
        Statement { message: other, ..valid },
    ] {
        assert!(!KEYS.1.verify(&statement, &proof), "{statement:?}");
    }
    let flip = |bytes: &[u8], bit: usize| {
        let mut bytes = bytes.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes
    };
    for bit in 0..8 * PROOF_BYTES {
        assert!(!KEYS.1.verify(&valid, &flip(&proof, bit)), "bit {bit}");
    }
    // The last two consist of valid points.
    let swapped = [&proof[192..], &proof[64..192], &proof[..64]].concat();
    let mut infinity = vec![0; PROOF_BYTES];
    for flags in [63, 191, 255] {
        infinity[flags] = 0x40;
    }
    for wrong in [&[], &proof[1..], &[&proof[..], &[0]].concat(), &swapped, &infinity] {
        assert!(!KEYS.1.verify(&valid, wrong));
    }
    let key = KEYS.0.encode_verifying_key();
    for byte in 0..key.len() {
        assert!(VerifyingKey::decode(&flip(&key, 8 * byte + byte % 8)).is_none(), "byte {byte}");
    }
    // The count of points follows one point of G1 and three of G2.
    let mut without_last_input = key[..key.len() - 64].to_vec();
    without_last_input[448] -= 1;
    assert!(VerifyingKey::decode(&without_last_input).is_none());
}

#[test]
fn a_corrupt_proving_key_yields_no_proof() {
    let (statement, witness) = example(0);
    let (key, start) = (KEYS.0.encode(), KEYS.0.encode_verifying_key().len());
    // These are the positions of delta and of the highest byte of a count.
    for at in [start + 64, start + 128 + 7] {
        let mut key = key.clone();
        key[at] ^= 1;
        let key = ProvingKey::decode(&key);
        assert_eq!(key.and_then(|it| it.prove(&KEYS.1, &statement, &witness, [3; 32])), None);
    }
}
