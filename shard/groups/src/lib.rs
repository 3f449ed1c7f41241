//! The coordinators of consumer groups, share groups, transactions and leases. They are independent of client
//! protocols.
//!
//! All four run on the core that leads the offsets log, and store their state in that log. [`membership`] and
//! [`leases`] are state machines without clock or I/O. [`shares`] and [`transactions`] reach logs through a [`Host`],
//! which the server provides. [`offsets`] reads committed offsets on any core.

#![forbid(unsafe_code)]

mod error;
mod host;
pub mod leases;
pub mod limits;
pub mod membership;
pub mod offsets;
mod offsets_log;
pub mod producer_id;
pub mod shares;
pub mod transactions;

use pyralog_formats::ids::{LogId, SessionId};

pub use error::{CoordinatorError, Rejection};
pub use host::{Host, ResponseFuture};

/// A partition, identified by its log and its index.
pub type PartitionKey = (LogId, u32);

/// The producer sessions in which coordinators write to the offsets log. A client that appended in one of these
/// sessions could fence the session's coordinator.
pub const COORDINATOR_SESSIONS: [SessionId; 3] =
    [leases::COORDINATOR, shares::COORDINATOR, transactions::COORDINATOR];
