//! Groth16 proofs over BN254 that a member of a group has sent a message, without revealing which member.
//!
//! A member has a secret `s`, and its identity is `H(s, 0)`, where `H` is Poseidon. The identities are the leaves of a
//! Merkle tree. A proof shows that the sender knows the secret of a leaf, and that the public *nullifier* is
//! `H(s, scope + slot)` for some `slot < limit`. A member can therefore produce only `limit` nullifiers in a scope.
//!
//! arkworks is generic, so its code is compiled in the crate that uses it. This crate exports no generic item, and changes
//! rarely.

#![forbid(unsafe_code)]

mod constraints;
mod element;
mod keys;
mod tree;

pub use constraints::{Statement, Witness};
pub use element::Element;
pub use keys::{PROOF_BYTES, ProvingKey, VerifyingKey};
pub use tree::{MEMBERS_MAX, MemberTree};

#[cfg(test)]
mod tests;
