//! The coordinator of consumer groups: carries out what [`Groups`] decides, on the core that owns the positions.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use pyralog_kafka::{
    Command, Context, Groups, SESSION_TIMEOUT, Shares, Ticket, Topics, Transactions,
};
use pyralog_log::ids::{Epoch, LogId, Timestamp};
use pyralog_runtime::channel::Event;
use pyralog_runtime::time::Monotonic;
use pyralog_runtime::{rng, spawn, time};
use pyralog_wire::message::{Acks, Append, AskCoordinator, CoordinatorAnswered};
use pyralog_wire::name::POSITIONS_LOG;
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use super::complaints::Complaints;
use super::{shares, transactions};
use crate::catalog::Catalog;
use crate::cluster::Reign;
use crate::connection::unless;
use crate::service::asking::ask;
use crate::service::{CoreReply, Payload, PendingRequest};
use crate::shard::{Phase, Shard};
use crate::slab::Slab;

/// The groups of a core, and those of their members who wait for an answer.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    pub(super) groups: RefCell<Groups>,
    pub(super) transactions: RefCell<Option<Rc<Transactions>>>,
    pub(super) shares: RefCell<Option<Rc<Shares>>>,
    /// The epoch in which this node leads the positions, if they have replicas.
    epoch: Cell<Option<Epoch>>,
    waiting: RefCell<Slab<PendingRequest>>,
    /// There may be something to look after sooner.
    changed: Event,
    is_watched: Cell<bool>,
    pub(super) has_watched_transactions: Cell<bool>,
    pub(super) has_watched_shares: Cell<bool>,
    pub(crate) complaints: Complaints,
    /// Open connections of Kafka's clients.
    pub(crate) connections: Cell<usize>,
}

impl Coordinator {
    /// Another node may lead the positions now, or have led them meanwhile.
    pub(crate) fn look(&self) {
        self.changed.notify_all();
    }

    /// Forgets the members and transactions of an epoch that is over, so that clients that wait here ask the next coordinator.
    fn begin_anew(&self, shard: &Shard, AskCoordinator { log, partition }: AskCoordinator) {
        let owned = shard.partitions.get(log, partition);
        let epoch = owned.and_then(|owned| owned.reign().as_ref().map(Reign::epoch));
        if self.epoch.replace(epoch) != epoch {
            self.groups.take();
            self.transactions.take();
            self.shares.take();
            // Their connections end.
            drop(self.waiting.take());
        }
    }
}

/// Answers a member of a group whose positions are in a partition of this core.
pub(crate) fn answer(pending: PendingRequest, asked: AskCoordinator, request: Vec<u8>) {
    let shard = Rc::clone(pending.shard());
    let has_positions =
        shard.catalog.borrow().get(asked.log).is_some_and(|log| log.name == POSITIONS_LOG);
    if !has_positions {
        let text = "groups are coordinated where their positions are";
        return pending.refuse(ErrorReply::new(ErrorCode::InvalidRequest, text));
    }
    shard.coordinator.begin_anew(&shard, asked);
    if Transactions::handles(&request) {
        return spawn(transactions::answer(pending, asked, request)).detach(); // holds its request
    }
    if Shares::handles(&request) {
        return spawn(shares::answer(pending, asked, request)).detach(); // holds its request
    }
    let coordinator = &shard.coordinator;
    let ticket = coordinator.waiting.borrow_mut().insert(pending);
    let mut commands = Vec::new();
    let handled = {
        let (catalog, config) = (shard.catalog.borrow(), shard.config.kafka.as_ref());
        let context = Context {
            ticket,
            now: now(),
            time: Timestamp::new(time::unix_us()),
            random: rng::entropy_u64(),
            topics: &*catalog,
            cluster: shard.identity.cluster_id,
            session: config.map_or(SESSION_TIMEOUT, |kafka| kafka.session_timeout),
        };
        coordinator.groups.borrow_mut().handle(request.into(), context, &mut commands)
    };
    if let Err(malformed) = handled {
        let error = ErrorReply::new(ErrorCode::InvalidRequest, malformed.to_string());
        finish(&shard, ticket, Err(error));
    }
    carry_out(&shard, asked, commands);
    coordinator.changed.notify_all();
    if !coordinator.is_watched.replace(true) {
        spawn(watch(Rc::clone(&shard), asked)).detach(); // ends without members, or when the core is quiet
    }
}

impl Topics for Catalog {
    fn version(&self) -> u64 {
        self.version()
    }

    fn find(&self, name: &str) -> Option<(LogId, u32)> {
        self.by_name(name).map(|log| (log.id, log.config.partitions))
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(self.iter().map(|log| &*log.name))
    }
}

pub(super) fn now() -> Duration {
    time::now().since(Monotonic::ZERO)
}

fn carry_out(shard: &Rc<Shard>, positions: AskCoordinator, commands: Vec<Command>) {
    let AskCoordinator { log, partition } = positions;
    for command in commands {
        match command {
            Command::Answer(ticket, frame) => finish(shard, ticket, Ok(frame)),
            Command::Commit(ticket, records, [kept, failed]) => {
                let shard = Rc::clone(shard);
                let committing = async move {
                    let append = Append { log, partition, durability: None, acks: Acks::Quorum };
                    let appended = ask(&shard, append.into(), records).await.await;
                    finish(&shard, ticket, Ok(if appended.is_ok() { kept } else { failed }));
                };
                spawn(committing).detach(); // ends with the append
            }
        }
    }
}

fn finish(shard: &Shard, ticket: Ticket, answer: Result<Vec<u8>, ErrorReply>) {
    let pending = shard.coordinator.waiting.borrow_mut().remove(ticket);
    if let Some(pending) = pending {
        pending.answer(answer.map(reply));
    }
}

/// The reply that carries the frame of an answer.
pub(super) fn reply(frame: Vec<u8>) -> CoreReply {
    CoreReply {
        response: Response::AskCoordinator(CoordinatorAnswered {}),
        payload: Payload::Bytes(vec![frame.into()]),
        held: None,
    }
}

/// Removes members that have gone, while there are any.
async fn watch(shard: Rc<Shard>, positions: AskCoordinator) {
    let coordinator = &shard.coordinator;
    loop {
        let (changed, stopping) = (coordinator.changed.listen(), shard.phase_changed());
        coordinator.begin_anew(&shard, positions);
        let mut commands = Vec::new();
        let next = coordinator.groups.borrow_mut().expire(now(), &mut commands);
        carry_out(&shard, positions, commands);
        let Some(next) = next.filter(|_| shard.phase() < Phase::Quiet) else { break };
        let sleeping = time::sleep(next.saturating_sub(now()));
        unless(stopping, unless(changed, sleeping)).await;
    }
    coordinator.is_watched.set(false);
    if shard.phase() >= Phase::Quiet {
        // Their connections end, and they ask again elsewhere.
        drop(coordinator.waiting.take());
    }
}
