//! The members, placement, moves and failover of a running node. A standalone server runs none of this.
//!
//! Every core has a [`ClusterCore`], and core 0 also has the [`Controller`]. They do the I/O for the state machines of
//! `pyralog-replication`, and reach the partitions and the other cores only through the traits in [`server`].
//!
//! | replicated state | Raft group | effect |
//! |---|---|---|
//! | logs, members, partition placement | the global group, in the controller | applied on every core, like a catalog change on a standalone server |
//! | reserved numbers of counters | the global group | the group's leader issues the numbers |
//! | the leader of each epoch | the partition's group, on the owning core | sent to the [`Directory`] of every core; the owning core leads |
//!
//! The Raft leader of a partition chooses the partition's leader. The leader of the global Raft group chooses that
//! group's voters and places logs. A node that is unfit to lead hands over its leadership.
//!
//! Large entry points return boxed futures, so that their code is compiled here and not in the server.
#![forbid(unsafe_code)]

pub mod bootstrap;
pub mod change;
pub mod endpoints;
pub mod limits;
pub mod message;
pub mod ownership;
pub mod raft_logs;
pub mod server;

mod cluster_core;
mod config;
mod controller;
mod directory;
mod global_state;
mod view;

pub use cluster_core::ClusterCore;
pub use cluster_core::coordinator::LOST_REPLICA;
pub use cluster_core::counters::superseded;
pub use cluster_core::remote_reads::ReplicaErasures;
pub use config::{ClusterConfig, MemberSettings};
pub use controller::rollback::OUTDATED;
pub use controller::{Controller, restored};
pub use directory::{Directory, ServingNode};
pub use global_state::GlobalState;
pub use view::HealthView;

/// The name of the gauge for the id high-water mark: a Unix time in milliseconds that is later than the timestamp in
/// every id that the node has issued.
pub const IDS_MARK: &str = "ids_high_water_unix_ms";
