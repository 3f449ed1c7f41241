//! Raft consensus, implemented by running [openraft](https://docs.rs/openraft) on a node's cores.

pub(crate) mod encoding;
mod error;
mod group;
mod messages;
mod network;
mod runtime;
mod state_machine;
mod store;
mod type_config;

pub use encoding::Malformed;
pub use error::{GroupError, ProposeError};
pub use group::{Group, GroupStatus, Host, LeaderLease, Timing};
pub use network::{Transport, Unreachable};
pub use runtime::{CoreInstant, CoreRng, CoreRuntime, JoinHandle, Timeout};
pub use state_machine::StateMachine;
pub use store::{GroupLog, RaftStore, StoreError, StoredSnapshot};
pub use type_config::{Command, Outcome, Types};
