//! The Kafka protocol for a Pyralog server. A topic is the log of the same name.
//!
//! A core gives each connection a [`Broker`], which translates Kafka requests into native requests for the core to
//! execute. Consumer group membership is kept in [`Groups`], on the core that owns the groups' committed offsets.
//!
//! Batches from Kafka producers are stored and served unchanged. Batches from other producers are converted when they
//! are read.

#![forbid(unsafe_code)]

mod acls;
mod api;
mod broker;
mod brokers;
#[path = "../../src/fields.rs"]
mod codec;
mod configs;
#[path = "../../../shard/groups/src/membership/classic.rs"]
mod coordinator;
mod error;
mod fetch;
mod groups;
mod guard;
#[cfg(test)]
mod hostile;
#[path = "../../../shard/groups/src/journal.rs"]
mod journal;
pub mod limits;
mod login;
pub mod members;
mod messages;
mod offsets;
mod produce;
#[path = "../../../shard/groups/src/producer_id.rs"]
pub mod producer_id;
mod records;
mod redirect;
#[path = "../../../shard/groups/src/shares.rs"]
mod shares;
pub mod source;
mod topics;
#[path = "../../../shard/groups/src/transactions.rs"]
mod transactions;

pub use broker::{Answer, Broker, Core, Pending, Reply, Settings};
pub use brokers::{BrokerInfo, LeaderLocation, PartitionLeader};
pub use codec::{Malformed, Pieces};
pub use coordinator::{Command, Context, Groups, SESSION_TIMEOUT, StoredGroups, Ticket, Topics};
pub use shares::Shares;
pub use transactions::{GroupMember, MayCommit, TransactionStatus, Transactions};

/// The producer sessions in which coordinators write to the offsets log. Any client that appends in one of them can
/// fence its coordinator.
pub const COORDINATOR_SESSIONS: [pyralog_formats::ids::SessionId; 2] =
    [shares::COORDINATOR, transactions::kept::COORDINATOR];
