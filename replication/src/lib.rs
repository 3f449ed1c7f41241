//! Consensus and replication: Raft groups, leader election for partitions, and the replication of records to followers.
//!
//! This crate does not use sockets or wire protocol messages. The `shard` package carries the bytes between nodes.

#![forbid(unsafe_code)]

pub mod chain;
pub mod counters;
pub mod epochs;
pub mod evidence;
pub mod failover;
pub mod follower;
pub mod gossip;
pub mod ids;
pub mod leader;
pub mod limits;
pub mod members;
pub mod multiraft;
pub mod placement;
pub mod quorum;
pub mod raft;
pub mod rebalance;
