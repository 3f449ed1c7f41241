//! Pyralog in a simulated world: clients that work, faults that strike, oracles that judge.
//!
//! - [`client`]: the shipped client in these worlds, and the journal of what it asks and is answered.
//! - [`history`]: what was asked, answered and broken, as plain data.
//! - [`protocols`]: Kafka and Redis clients on a cluster, with their own history and oracles.
//! - [`record`]: values that say which record they are.
//! - [`oracle`]: the properties that every history must have.
//! - [`scenario`]: what a seed means; [`shrink`] makes one smaller, [`repro`] says how to run it again.
//! - [`server`], [`files`], [`marks`]: the server under test, what its files owe us, and what others do to them.
//! - [`store`]: the object store of the world; `stored`: what the disk of a node has of its partitions.
//! - `replicas`: replicas of one partition under a scripted leader; `groups`: members of one Raft group.
//! - [`nemesis`]: strikes; [`workload`]: what clients do; [`run`]: one world from beginning to judgement.
#![forbid(unsafe_code)]

pub mod client;
pub mod files;
mod groups;
pub mod history;
pub mod marks;
mod mesh;
pub mod nemesis;
pub mod oracle;
pub mod protocols;
pub mod record;
mod replicas;
pub mod repro;
pub mod run;
pub mod scenario;
pub mod server;
pub mod shrink;
pub mod steps;
pub mod store;
mod stored;
pub mod workload;
