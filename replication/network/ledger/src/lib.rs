//! A ledger that several organizations share, with Byzantine fault tolerance.
//!
//! Each member runs `pyralog network ledger run` beside its own cluster. The package `pyralog-network-ledger-protocol` makes
//! all decisions. This package has the commands, the connections between members, and the logs in the member's cluster.

#![forbid(unsafe_code)]

mod checkpoints;
mod commands;
mod genesis;
mod logs;
mod quickstart;
mod service;
mod storage;
mod tls;
mod transport;

pub use commands::{Command, run};
pub use quickstart::quickstart;
