//! The Redis protocol, which serves key-value spaces.
//!
//! Each connection has a [`RedisConnection`], which executes connection commands itself, and sends all other commands
//! through its [`Core`] to the partitions that own their keys. The command table and the RESP encoding of commands and
//! replies are in [`pyralog_kv`], because the native protocol and scripts use them too.

#![forbid(unsafe_code)]

mod inline;
pub mod limits;
mod session;

pub use session::{
    ClientQuery, ClientRegistry, ClientReport, ConnectionHandle, Core, Execution, RedisConnection,
    RedisNode, ResponseFuture, ServerProcess, Topology,
};
