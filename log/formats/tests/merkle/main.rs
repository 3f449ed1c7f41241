//! Tests of the Merkle tree against a reference model, a Python implementation and forged proofs, and with a billion
//! batches.
#![expect(clippy::unwrap_used, reason = "helpers of tests fail the test that calls them")]

mod billion;
mod forgery;
mod model;
mod shapes;
mod vectors;
