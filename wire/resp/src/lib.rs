//! Key-value spaces, and the Redis protocol that serves them.
//!
//! The core that owns a partition of a key-value space keeps an [`Owner`], which holds the keys in memory and executes
//! commands on them. The core appends the [changes](Owner::changes) to the partition's log, and replays the log at the
//! next start. Each connection has a [`RedisConnection`], which sends commands to their owners through its [`Core`].

#![forbid(unsafe_code)]

mod channels;
mod commands;
pub mod limits;
mod owner;
mod reply;
mod request;
mod scripts;
mod session;
mod table;
mod words;

pub use owner::{LEASE_LAPSED, Owner, PartitionPosition, PartitionResponse, Ticket};
pub use session::{Core, RedisConnection, RedisNode, ResponseFuture, Topology};
pub use table::{Changes, UnrecognizedRecordError};
