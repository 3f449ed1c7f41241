//! Appends to a partition that has no leader just now.
//!
//! A node that ends leaves a thousand partitions without one, and a client has records for others, too. So they do not hold up their
//! connection, but wait here, each partition's in the order in which they came.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use pyralog_runtime::channel::Event;
use pyralog_runtime::{spawn, time};
use pyralog_wire::message::Append;

use super::{Location, PendingRequest, busy, carry_out};
use crate::limits::LEADER_WAIT;
use crate::partitions::Owned;
use crate::request::append::NoRoom;
use crate::shard::{Phase, Shard};

/// How often those that wait look again without being told: a node may have heard of a leader in another way.
const LOOK_AGAIN: u32 = 10;

/// The appends of a partition that wait for its leader.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// `None` while no append waits.
    appends: RefCell<Option<VecDeque<WaitingAppend>>>,
    led: Event,
}

#[derive(Debug)]
struct WaitingAppend {
    pending: PendingRequest,
    append: Append,
    payload: Vec<u8>,
}

impl Waiting {
    /// Another node leads the partition, or this one has begun to serve it.
    pub(crate) fn look(&self) {
        self.led.notify_all();
    }

    fn is_used(&self) -> bool {
        self.appends.borrow().is_some()
    }
}

/// The partition for whose leader an append has to wait, if it does: there is none, or others came before it.
pub(super) fn queue(shard: &Shard, append: &Append, location: &Location) -> Option<Rc<Owned>> {
    let owned = || shard.partitions.get(append.log, append.partition);
    match location {
        Location::Partition(owned) => owned.waiting.is_used().then(|| Rc::clone(owned)),
        Location::Node(_) | Location::Proxy(_) => owned().filter(|owned| owned.waiting.is_used()),
        Location::Later(_) => owned(),
        _ => None,
    }
}

/// Has an append wait. Half of the core's room is for partitions that have a leader.
pub(super) fn wait(
    mut pending: PendingRequest,
    owned: &Rc<Owned>,
    append: Append,
    payload: &[u8],
) -> Result<(), NoRoom> {
    let shard = Rc::clone(pending.shard());
    if shard.in_flight.free() < shard.in_flight.most() / 2 || !pending.hold(payload.len()) {
        return Err(NoRoom { pending, reason: "the partition gets another leader" });
    }
    let mut appends = owned.waiting.appends.borrow_mut();
    if appends.is_none() {
        spawn(serve(shard, Rc::clone(owned))).detach(); // ends when none is left, each after a while at most
    }
    let payload = payload.to_vec();
    appends.get_or_insert_default().push_back(WaitingAppend { pending, append, payload });
    Ok(())
}

/// Carries out what waits, one after the other, once there is a leader.
async fn serve(shard: Rc<Shard>, owned: Rc<Owned>) {
    let next = || {
        let mut appends = owned.waiting.appends.borrow_mut();
        let next = appends.as_mut().and_then(VecDeque::pop_front);
        if next.is_none() {
            *appends = None;
        }
        next
    };
    while let Some(WaitingAppend { pending, append, payload }) = next() {
        let deadline = pending.started() + LEADER_WAIT;
        let location = loop {
            let led = owned.waiting.led.listen();
            let location = shard.leader(append.log, append.partition);
            let is_over = time::now() >= deadline || shard.phase() >= Phase::Draining;
            if is_over || !matches!(location, Location::Later(_)) {
                break location;
            }
            time::timeout(LEADER_WAIT / LOOK_AGAIN, led).await.ok(); // Elapsed: it looks all the same
        };
        if let Err(refused) = carry_out(pending, location, append, &payload) {
            refused.pending.refuse(busy(refused.reason));
        }
    }
}
