//! Runs the state machine that ships in a deterministic simulation, and in directed tests that use the same simulated network.
//!
//! `PYRALOG_LEDGER_SEEDS=0..2000` selects other seeds than the fixed ones.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod faults;
mod messages;
mod network;
mod records;
mod seeds;
mod stake;
