//! Messages for leases, and for appends that a lease protects.

#![expect(
    missing_docs,
    reason = "rkyv generates a resolver for `LeaseAction` whose fields have no documentation"
)]

use pyralog_formats::durability::Durability;
use pyralog_formats::ids::{LogId, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};

use crate::raw::OptionalDurabilityAsNumber;

/// The fencing token of one grant of a lease.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Fence {
    /// The name of the lease.
    pub lease: String,
    /// A positive number that is greater than that of every earlier grant of the lease.
    pub number: u64,
}

/// An operation on one lease, sent to the lease coordinator. Every action can be retried.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AskLease {
    /// The name of the lease.
    pub name: String,
    /// The operation.
    pub action: LeaseAction,
}

/// The operation of an [`AskLease`] request.
///
/// A *claim* is a client's entry in the queue of a lease. The first claim holds the lease. The client identifies its
/// claim by a random number, which it must not reuse after a release.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum LeaseAction {
    /// Adds the claim to the queue or restarts its time to live, and waits until the claim holds the lease.
    Acquire {
        /// The id of the claim.
        claim: u64,
        /// The time without a request after which a new claim expires, in milliseconds.
        ttl_ms: u32,
        /// The maximum time to wait, in milliseconds. If it is 0, a new claim is added only if the lease is free.
        wait_ms: u32,
        /// A description of the client, for listings.
        owner: String,
    },
    /// Restarts the time to live of the claim that holds the lease.
    Renew {
        /// The id of the claim.
        claim: u64,
    },
    /// Removes a claim, whether it holds the lease or waits for it.
    Release {
        /// The id of the claim.
        claim: u64,
    },
    /// Checks that a fence belongs to the current holder.
    Check {
        /// The number of the fence.
        fence: u64,
    },
    /// Rejects further renewals and checks of a grant. Has no effect if the grant has ended.
    Break {
        /// The number of the grant's fence.
        fence: u64,
    },
}

/// The response to [`AskLease`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LeaseAnswered {
    /// The number of the fence that the request has acquired, renewed, checked or broken, or 0 if there is none.
    pub fence: u64,
}

/// Requests a page of the leases that have a holder, ordered by name.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ListLeases {
    /// The prefix that the names must have.
    pub prefix: String,
    /// The last name of the previous page, or an empty string for the first page.
    pub after: String,
}

/// The response to [`ListLeases`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LeasePage {
    /// The leases, ordered by name.
    pub leases: Vec<LeaseInfo>,
    /// Whether another page follows.
    pub more: bool,
}

/// The state of a lease that has a holder.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LeaseInfo {
    /// The name of the lease and the holder's fence.
    pub fence: Fence,
    /// The holder's description of itself.
    pub owner: String,
    /// The time until the lease expires unless it is renewed, in milliseconds.
    pub expires_in_ms: u32,
    /// The number of clients that wait for the lease.
    pub waiters: u32,
    /// Whether the lease was broken, and the holder has not released it yet.
    pub is_broken: bool,
}

/// Appends like [`Append`](super::Append), but only if `fence` belongs to the current holder of its lease.
///
/// The request has its own kind, so that an older server rejects it instead of ignoring the fence.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AppendFenced {
    /// The writer's fence.
    pub fence: Fence,
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The durability that the acknowledgement must guarantee. `None` uses the log's durability.
    #[rkyv(with = OptionalDurabilityAsNumber)]
    pub durability: Option<Durability>,
    /// Whether the acknowledgement waits for all in-sync replicas instead of a write quorum.
    pub waits_for_all: bool,
}
