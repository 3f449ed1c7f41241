//! The Kafka protocol for a Pyralog server. A topic is the log of the same name.
//!
//! A core gives each connection a [`Broker`], which translates Kafka requests into native requests for the core to
//! execute. Requests about groups and transactions travel to the core that owns the committed offsets, where
//! [`coordinator`] translates them into calls of `pyralog-groups`.
//!
//! Batches from Kafka producers are stored and served unchanged. Batches from other producers are converted when they
//! are read.

#![forbid(unsafe_code)]

mod acls;
mod api;
pub mod audit;
mod authorization;
mod broker;
mod brokers;
mod codec;
mod configs;
pub mod coordinator;
mod error;
mod fetch;
#[cfg(test)]
mod fuzz;
mod groups;
pub mod limits;
mod listings;
mod login;
pub mod members;
mod messages;
mod offsets;
mod produce;
mod reassignments;
mod records;
mod redirect;
mod shares;
pub mod source;
mod topics;
mod transaction_status;
mod versions;

pub use broker::{Broker, Core, Pending, Reply, Settings};
pub use brokers::{BrokerInfo, LeaderLocation, PartitionLeader};
pub use pyralog_wire::fields::Malformed;
pub use transaction_status::TransactionStatus;
