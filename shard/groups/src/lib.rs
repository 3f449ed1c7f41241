//! The coordinators of consumer groups, share groups, transactions and leases. They are independent of client
//! protocols.
//!
//! A coordinator runs on the core that leads its [`Home`], and stores its state in that partition. [`membership`] and
//! [`leases`] are state machines without clock or I/O. [`shares`] and [`transactions`] reach logs through a [`Host`],
//! which the server provides. [`offsets`] reads committed offsets on any core.

#![forbid(unsafe_code)]

mod error;
mod handover;
mod host;
pub mod leases;
pub mod limits;
pub mod membership;
pub mod offsets;
pub mod peers;
mod placement;
pub mod producer_id;
pub mod shares;
mod state_log;
pub mod transactions;

use pyralog_formats::ids::{LogId, SessionId};

pub use error::{CoordinatorError, Rejection};
pub use host::{Host, ResponseFuture};
pub use placement::{Home, Placement};

/// A partition, identified by its log and its index.
pub type PartitionKey = (LogId, u32);

/// Returns whether a coordinator writes to the offsets log in this producer session. A client that appended in such a
/// session could fence that coordinator.
#[must_use]
pub fn is_coordinator_session(session: SessionId) -> bool {
    [leases::COORDINATOR, shares::COORDINATOR, transactions::COORDINATOR].contains(&session)
        || offsets::writer::is_session(session)
}
