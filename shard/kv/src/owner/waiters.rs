//! The commands that are blocked on keys of a partition.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use pyralog_wire::message::{AskSpace, SpaceAnswered};

use super::{PartitionResponse, Ticket};
use crate::limits::WAIT_LEASE;
use crate::reply::ReplyWriter;
use crate::request::RequestHeader;

/// The condition that a blocked command is waiting for.
pub(crate) struct BlockCondition {
    pub(super) keys: BTreeSet<Box<[u8]>>,
    /// The command wakes only if one of the keys has this type. With `None`, any change wakes the command.
    pub(super) kind: Option<&'static str>,
    pub(super) deadline: u64,
    pub(super) command: Vec<u8>,
}

pub(super) struct Waiter {
    pub(super) ticket: Ticket,
    pub(super) asked: AskSpace,
    pub(super) header: Option<RequestHeader>,
    pub(super) answered: SpaceAnswered,
    pub(super) wait: BlockCondition,
    /// The expiry time of the lease, in milliseconds. After this time, the client is considered disconnected. It is
    /// `u64::MAX` until the first renewal.
    pub(super) lease: u64,
}

/// The blocked commands, by client id.
#[derive(Default)]
pub(crate) struct Waiters {
    pub(super) all: BTreeMap<u64, Waiter>,
    /// The clients blocked on each key, in arrival order.
    pub(super) by_key: BTreeMap<Box<[u8]>, VecDeque<u64>>,
    pub(super) deadlines: BTreeSet<(u64, u64)>,
    /// The keys that have changed since their blocked commands were last tried.
    pub(super) changed: VecDeque<Box<[u8]>>,
}

impl Waiters {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn add(&mut self, waiter: Waiter) {
        let client = waiter.asked.client;
        for key in &waiter.wait.keys {
            self.by_key.entry(key.clone()).or_default().push_back(client);
        }
        self.deadlines.insert((waiter.wait.deadline, client));
        self.all.insert(client, waiter);
    }

    /// Extends the lease of a waiting client.
    pub(crate) fn renew(&mut self, client: u64, now: u64) {
        // Do not renew a lease that has already expired. The client may have missed an element in the meantime, so its
        // command must be sent again.
        if let Some(waiter) = self.all.get_mut(&client).filter(|it| it.lease >= now) {
            waiter.lease = now
                + u64::try_from(WAIT_LEASE.as_millis())
                    .expect("the lease is only a few seconds long");
        }
    }

    /// Unblocks a client with the reply that `write` produces.
    pub(crate) fn end(
        &mut self,
        client: u64,
        write: impl FnOnce(&mut ReplyWriter),
    ) -> Option<PartitionResponse> {
        let Waiter { ticket, asked, answered, wait, .. } = self.all.remove(&client)?;
        self.deadlines.remove(&(wait.deadline, client));
        for key in &wait.keys {
            let Some(clients) = self.by_key.get_mut(key) else { continue };
            clients.retain(|other| *other != client);
            if clients.is_empty() {
                self.by_key.remove(key);
            }
        }
        let mut out = ReplyWriter::new(asked.is_resp3);
        write(&mut out);
        Some(PartitionResponse { ticket, answered, replies: out.bytes, version: 0 })
    }
}
