//! Deterministic simulation of Pyralog: client workloads, fault injection, and oracles that check the results.
//!
//! - [`client`]: the production client inside the simulation, and the journal of its requests and responses.
//! - [`history`]: the requests, responses and injected faults of a simulation run, as plain data.
//! - [`protocols`]: Kafka and Redis clients on a cluster, with their own history and oracles.
//! - [`record`]: record values that encode their own identity.
//! - [`oracle`]: the properties that every history must satisfy.
//! - [`scenario`]: the configuration derived from a seed. [`shrink`] minimizes a failing scenario, and [`repro`]
//!   returns the command that reproduces it.
//! - [`server`], [`files`], [`sequencer_files`]: the server under test, the guarantees of its files, and external
//!   changes to those files.
//! - [`store`]: the simulated object store. `stored` reads partitions directly from a node's disk.
//! - `replicas`: the replicas of one partition with scripted elections. `groups`: the members of one Raft group.
//! - [`nemesis`]: fault injection. [`workload`]: client behavior. [`run`]: one simulation, from setup to the final
//!   checks.
#![forbid(unsafe_code)]

pub mod client;
pub mod files;
mod groups;
pub mod history;
mod mesh;
pub mod nemesis;
pub mod oracle;
pub mod protocols;
pub mod record;
mod replicas;
pub mod repro;
pub mod run;
pub mod scenario;
pub mod sequencer_files;
pub mod server;
pub mod shrink;
pub mod steps;
pub mod store;
pub mod stored;
pub mod workload;
