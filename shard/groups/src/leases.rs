//! Leases: fair, fenced locks for client programs. This state machine has no clock and performs no I/O.
//!
//! A lease is a queue of *claims*, and the first claim holds it. A claim expires one time to live (TTL) after its last
//! request, whether it holds the lease or waits. Expiry and release are the only ways to remove a claim. A client that
//! counts the TTL from the moment at which it sent a request therefore stops before the next claim is granted.
//!
//! The I/O layer must commit the records from [`Leases::take_changes`], and confirm that it is still the coordinator,
//! before it sends a response. Expiry times are not stored, so a renewal writes nothing, and a new coordinator gives
//! every claim a full TTL.

mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use pyralog_formats::ids::Timestamp;
use pyralog_wire::limits::LIST_PAGE_LEASES_MAX;
use pyralog_wire::message::{Fence, LeaseAction, LeaseInfo, LeasePage};
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::limits::{LEASE_CLAIMS_MAX, LEASE_QUEUE_MAX};

pub(crate) use stored::COORDINATOR;
pub use stored::{LeaseChanges, LeaseJournal, StoredLeases};

/// One reading of the coordinator's clocks.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTime {
    /// The monotonic time, which alone decides when claims expire.
    pub monotonic: Duration,
    /// The wall-clock time, which is only a lower bound for new fences.
    pub wall: Timestamp,
}

/// The leases of a cluster. Every queue has at least one claim.
#[derive(Debug, Default)]
pub struct Leases {
    queues: BTreeMap<String, LeaseQueue>,
    /// The number of claims in all queues.
    claims: usize,
    /// The highest fence of any lease. Sharing it means that a free lease needs no state.
    last_fence: u64,
    changed: BTreeSet<String>,
    grants: u64,
    expirations: u64,
}

#[derive(Debug, Default)]
struct LeaseQueue {
    /// The fence of the first claim.
    fence: u64,
    is_broken: bool,
    claims: Vec<Claim>,
}

#[derive(Debug)]
struct Claim {
    id: u64,
    owner: String,
    ttl: Duration,
    expires: Duration,
}

impl Leases {
    /// Executes an action. Returns the fence that it has acquired, renewed, checked or broken, or 0 if there is none.
    ///
    /// # Errors
    /// Fails with `LeaseLost` if the action requires a grant that has ended, and with `TooManyLeases` if a new claim
    /// would exceed a limit. The state is then unchanged.
    pub fn execute(
        &mut self,
        name: &str,
        action: LeaseAction,
        now: LeaseTime,
    ) -> Result<u64, ErrorReply> {
        let queue = self.queues.get_mut(name);
        match action {
            LeaseAction::Acquire { claim: id, ttl_ms, wait_ms, owner } => {
                let is_held = queue.is_some();
                let known = queue.and_then(|it| it.claims.iter().position(|it| it.id == id));
                if known.is_none() && (wait_ms > 0 || !is_held) {
                    let ttl = Duration::from_millis(ttl_ms.into());
                    self.enqueue(name, Claim { id, owner, ttl, expires: now.monotonic }, now)?;
                }
                self.refresh(name, id, now)
            }
            LeaseAction::Renew { claim } => match queue {
                Some(queue) if queue.claims[0].id == claim => self.refresh(name, claim, now),
                _ => Err(lost(format!("the lease `{name}` has expired"))),
            },
            LeaseAction::Release { claim } => {
                self.remove(name, |it| it.id == claim, now);
                Ok(0)
            }
            LeaseAction::Check { fence } => match queue {
                Some(queue) if queue.fence == fence => queue.valid_fence(name),
                _ => Err(lost(format!(
                    "the fence {fence} is stale: it does not belong to a current holder of the \
                     lease `{name}`"
                ))),
            },
            LeaseAction::Break { fence } => {
                let Some(queue) = queue.filter(|it| it.fence == fence) else { return Ok(0) };
                // Keep the claim. Its client may be working, and relies on the lease until the TTL has elapsed.
                queue.is_broken = true;
                self.changed.insert(name.to_owned());
                Ok(fence)
            }
        }
    }

    /// Returns the fence of a claim that holds the lease, or 0 for any other claim.
    ///
    /// # Errors
    /// Fails with `LeaseLost` if the claim holds a broken lease.
    pub fn fence_of(&self, name: &str, claim: u64) -> Result<u64, ErrorReply> {
        let held = self.queues.get(name).filter(|it| it.claims[0].id == claim);
        held.map_or(Ok(0), |queue| queue.valid_fence(name))
    }

    /// Returns whether a claim is queued after the holder of the lease.
    #[must_use]
    pub fn is_waiting(&self, name: &str, claim: u64) -> bool {
        self.queues.get(name).is_some_and(|it| it.claims[1..].iter().any(|it| it.id == claim))
    }

    /// Removes the expired claims. Returns the monotonic time at which the next claim expires.
    pub fn expire(&mut self, now: LeaseTime) -> Option<Duration> {
        let is_expired = |claim: &Claim| claim.expires <= now.monotonic;
        let affected = self.queues.iter().filter(|(_, it)| it.claims.iter().any(is_expired));
        let affected: Vec<_> = affected.map(|(name, _)| name.clone()).collect();
        for name in affected {
            self.expirations += u64::from(is_expired(&self.queues[&name].claims[0]));
            self.remove(&name, is_expired, now);
        }
        self.queues.values().flat_map(|it| &it.claims).map(|it| it.expires).min()
    }

    /// Returns the first leases whose names start with `prefix` and sort after `after`.
    #[must_use]
    pub fn page(&self, prefix: &str, after: &str, now: LeaseTime) -> LeasePage {
        let later = self.queues.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        let mut infos = later.filter(|(name, _)| name.starts_with(prefix)).map(|(name, queue)| {
            let expires_in = queue.claims[0].expires.saturating_sub(now.monotonic);
            LeaseInfo {
                fence: Fence { lease: name.clone(), number: queue.fence },
                owner: queue.claims[0].owner.clone(),
                expires_in_ms: u32::try_from(expires_in.as_millis()).unwrap_or(u32::MAX),
                waiters: u32::try_from(queue.claims.len() - 1).unwrap_or(u32::MAX),
                is_broken: queue.is_broken,
            }
        });
        let leases = infos.by_ref().take(LIST_PAGE_LEASES_MAX).collect();
        LeasePage { leases, more: infos.next().is_some() }
    }

    fn enqueue(&mut self, name: &str, claim: Claim, now: LeaseTime) -> Result<(), ErrorReply> {
        let length = self.queues.get(name).map_or(0, |it| it.claims.len());
        if length >= LEASE_QUEUE_MAX || self.claims >= LEASE_CLAIMS_MAX {
            let text = format!(
                "too many clients hold or wait for leases: the limits are {LEASE_QUEUE_MAX} for \
                 `{name}` and {LEASE_CLAIMS_MAX} for all leases together"
            );
            return Err(ErrorReply::new(ErrorCode::TooManyLeases, text));
        }
        self.queues.entry(name.to_owned()).or_default().claims.push(claim);
        self.claims += 1;
        self.changed.insert(name.to_owned());
        if length == 0 {
            self.grant(name, now);
        }
        Ok(())
    }

    /// Restarts the TTL of a claim, unless it holds a broken lease. Returns the result of [`Self::fence_of`].
    fn refresh(&mut self, name: &str, id: u64, now: LeaseTime) -> Result<u64, ErrorReply> {
        let fence = self.fence_of(name, id)?;
        let queue = self.queues.get_mut(name);
        if let Some(claim) = queue.and_then(|it| it.claims.iter_mut().find(|it| it.id == id)) {
            claim.expires = now.monotonic + claim.ttl;
        }
        Ok(fence)
    }

    /// Removes the selected claims of a lease. If the holder is among them, grants the lease to the next claim.
    fn remove(&mut self, name: &str, is_selected: impl Fn(&Claim) -> bool, now: LeaseTime) {
        let Some(queue) = self.queues.get_mut(name) else { return };
        let (length, is_holder_removed) = (queue.claims.len(), is_selected(&queue.claims[0]));
        queue.claims.retain(|it| !is_selected(it));
        if queue.claims.len() < length {
            self.claims -= length - queue.claims.len();
            self.changed.insert(name.to_owned());
        }
        if queue.claims.is_empty() {
            self.queues.remove(name);
        } else if is_holder_removed {
            self.grant(name, now);
        }
    }

    /// Issues a new fence to the first claim of a lease.
    ///
    /// A restored backup lacks the fences that were issued after the backup. Using the wall clock as a lower bound
    /// makes new fences greater than those too. In every other case, the order of fences does not depend on the clock.
    fn grant(&mut self, name: &str, now: LeaseTime) {
        let queue = self.queues.get_mut(name).expect("the caller has found the queue");
        self.last_fence = (self.last_fence + 1).max(u64::try_from(now.wall.get()).unwrap_or(0));
        assert!(self.last_fence > queue.fence, "{} follows {}", self.last_fence, queue.fence);
        (queue.fence, queue.is_broken) = (self.last_fence, false);
        self.grants += 1;
    }
}

impl LeaseQueue {
    fn valid_fence(&self, name: &str) -> Result<u64, ErrorReply> {
        if self.is_broken {
            return Err(lost(format!("the lease `{name}` was broken with `pyralog lease break`")));
        }
        Ok(self.fence)
    }
}

fn lost(text: String) -> ErrorReply {
    ErrorReply::new(ErrorCode::LeaseLost, text)
}

#[cfg(test)]
mod tests;
