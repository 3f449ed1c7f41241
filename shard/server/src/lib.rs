//! What a core owns: partitions and connections; boot, routing between cores, shutdown.
//!
//! [`Server`] is the whole of it for the binary and for tests: a [`Node`] on a machine of its own. Inside, every core
//! has one [`Shard`](crate::shard) and shares nothing: a connection, a partition, a counter belongs to one core, and
//! cores send each other owned messages (`shard::message`).
//!
//! An append on the core that owns the partition costs, for a frame of `n` bytes:
//!
//! | what | how much |
//! |---|---|
//! | system calls to receive | one per receive buffer full; the buffer grows to the frame |
//! | copies of the payload after the kernel's | one, into the group's direct-I/O buffer |
//! | checksum passes over the payload | one |
//! | messages between cores, tasks | none |
//! | system calls to answer | one per connection and group commit |
//! | allocations | none per record; a constant per request (`tests/allocations`) |
//!
//! ```text
//! socket -> receive buffer -> ServerConnection -> service -> Partition::append -> group buffer -> O_DSYNC write
//!                                                                          |
//! socket <- writer <- outbox <- Completions: the answer is encoded here <--+
//! ```
#![forbid(unsafe_code)]

pub mod admission;
pub mod catalog;
pub mod config;
pub mod data_dir;
pub mod limits;
pub mod metrics;
pub mod ownership;

mod access;
mod cluster;
mod connection;
mod encryption;
mod links;
mod node;
mod partitions;
mod protocols;
mod request;
mod sequencers;
mod service;
mod shard;
mod spaces;

pub use config::{
    ClusterConfig, ConfigError, DataConfig, HousekeepingConfig, IdsConfig, KafkaConfig,
    MemoryConfig, RedisConfig, ServerConfig, ServerLimits, TierConfig,
};
pub use data_dir::DataDirError;
pub use encryption::EncryptionConfig;
pub use node::server::{Addresses, Server, StartError, StopError, Stopper};
pub use node::{GivenStore, Node, Started};
