//! Tests a complete server over real sockets, with well-behaved and misbehaving clients.
#![expect(clippy::unwrap_used, reason = "helpers of a test binary")]

mod accounts;
mod admin;
mod bad_input;
mod clients;
mod conditional;
mod durable;
mod erasure;
mod files;
mod groups;
mod kafka;
mod large_records;
mod leases;
mod memory_only;
mod node;
mod permissions;
mod pressure;
mod proofs;
mod read_ahead;
mod retention;
mod sequencers;
mod serving;
mod spaces;
mod state;
mod support;
mod tiered;
mod transactions;
mod verified;
