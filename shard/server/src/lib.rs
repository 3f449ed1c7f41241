//! The server: the partitions and connections that each core owns, startup, routing between cores, and shutdown.
//!
//! [`Server`] is the entry point for the binary and for tests: a [`Node`] with its own runtime. Every core has one
//! `Shard` and shares nothing. Each connection, partition and counter belongs to one core, and cores
//! send each other owned messages (`shard::message`).
//!
//! On the core that owns the partition, appending a frame of `n` bytes has these costs:
//!
//! | operation | count |
//! |---|---|
//! | system calls to receive | one per filled receive buffer; the buffer grows to the frame size |
//! | copies of the payload, besides the kernel's copy | one, into the write group's direct-I/O buffer |
//! | checksum passes over the payload | one |
//! | messages between cores, tasks | none |
//! | system calls to respond | one per connection and group commit |
//! | allocations | none per record; a constant per request (`tests/allocations`) |
//!
//! ```text
//! socket -> receive buffer -> ServerConnection -> service -> Partition::append -> group buffer -> synced write
//!                                                                          |
//! socket <- driver <- outbox <- Completions: the answer is encoded here <--+
//! ```
#![forbid(unsafe_code)]

pub mod admission;
pub mod catalog;
pub mod compression;
mod config;
pub mod data_dir;
pub mod limits;
pub mod metrics;

mod access;
mod cluster;
mod connection;
mod encryption;
mod groups;
mod node;
mod partitions;
mod protocols;
mod request;
mod sequencers;
mod service;
mod shard;
mod spaces;
mod stripes;

pub use config::{
    ClusterConfig, ConfigError, DataConfig, HousekeepingConfig, IdsConfig, KafkaConfig,
    MemoryConfig, RedisConfig, ServerConfig, ServerLimits, TierConfig,
};
pub use data_dir::DataDirError;
pub use encryption::EncryptionConfig;
pub use node::server::{Addresses, Server, StartError, StopError, Stopper};
pub use node::{Node, RemoteStoreFactory, StartedNode};
pub use pyralog_cluster::ownership;
