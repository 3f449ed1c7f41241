//! A whole server over real sockets: what clients, good and bad, get from it.
#![expect(clippy::unwrap_used, reason = "helpers of a test binary")]

mod accounts;
mod admin;
mod ahead;
mod bad_input;
mod clients;
mod durable;
mod files;
mod kafka;
mod node;
mod permissions;
mod pressure;
mod proofs;
mod retention;
mod sequencers;
mod serving;
mod spaces;
mod support;
mod tiered;
mod verified;
