//! Zero-knowledge STARK proofs of the count and the sum of values that a hash chain commits to.
//!
//! Each link of the chain compresses the previous digest, one value and a secret salt. The compression function resists
//! collisions, so a digest determines all values before it. A proof recomputes the links between two digests.
//!
//! Plonky3 is generic, so its code is compiled in the crate that uses it. This crate exports no generic item, and changes
//! rarely.

#![forbid(unsafe_code)]

mod air;
mod chain;
mod stark;
mod statement;
mod trace;

pub use chain::{Chain, Digest};
pub use stark::{prove, verify};
pub use statement::{RECORDS_MAX, Statement, Totals};

#[cfg(test)]
mod tests;
