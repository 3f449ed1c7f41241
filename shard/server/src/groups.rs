//! The consumer group coordinator. It executes the decisions of [`Groups`] on the core that owns the offsets log.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::try_join_all;
use pyralog_kafka::{
    Command, Context, Groups, SESSION_TIMEOUT, Shares, StoredGroups, Ticket, Topics, Transactions,
};
use pyralog_log::ids::{LogId, Timestamp};
use pyralog_runtime::channel::{Event, Turns};
use pyralog_runtime::time::Monotonic;
use pyralog_runtime::{rng, spawn, time};
use pyralog_wire::message::{AskCoordinator, CoordinatorAnswered};
use pyralog_wire::name::POSITIONS_LOG;
use pyralog_wire::{ErrorCode, ErrorReply, Response};

use super::complaints::ClientErrorLogLimiter;
use super::term::{Term, deposed};
use super::{is_upgraded, shares, transactions};
use crate::catalog::Catalog;
use crate::connection::run_until_interrupted;
use crate::service::{CoreReply, Payload, PendingRequest};
use crate::shard::{Phase, Shard};

/// The consumer groups of a core, and their members' requests that await a response.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    pub(super) groups: RefCell<Groups>,
    pub(super) transactions: RefCell<Option<Rc<Transactions>>>,
    pub(super) shares: RefCell<Option<Rc<Shares>>>,
    /// The term for which the groups are loaded.
    term: Cell<Option<Term>>,
    /// The lock that is held while groups are loaded or stored.
    storage: Turns,
    /// The lock that is held while an append is submitted to the offsets log.
    pub(super) appending: Turns,
    waiting: RefCell<BTreeMap<Ticket, PendingRequest>>,
    /// Tickets are never reused, so a task of an earlier term cannot respond to a later request.
    last_ticket: Cell<Ticket>,
    /// Wakes the expiry task, because its next deadline may have moved earlier.
    changed: Event,
    is_watched: Cell<bool>,
    pub(super) has_watched_transactions: Cell<bool>,
    pub(super) has_watched_shares: Cell<bool>,
    pub(crate) complaints: ClientErrorLogLimiter,
    /// The number of open Kafka client connections.
    pub(crate) connections: Cell<usize>,
    /// Fires when the node loses contact with the majority of its cluster.
    pub(crate) isolated: Event,
}

impl Coordinator {
    /// Makes the coordinator recheck its term, because another node may lead the offsets log now or may have led it in
    /// between.
    pub(crate) fn recheck_term(&self) {
        self.changed.notify_all();
    }

    /// Drops all cached state, and fails the waiting requests so that their clients find the next coordinator.
    pub(crate) fn unload(&self) {
        self.term.set(None);
        self.groups.take();
        self.transactions.take();
        self.shares.take();
        self.waiting.take().into_values().for_each(|pending| pending.refuse(deposed()));
    }

    /// Loads the groups, unless they are loaded for this term.
    async fn load(&self, shard: &Rc<Shard>, term: Term) -> Result<(), ErrorReply> {
        if self.term.get() == Some(term) {
            return Ok(());
        }
        let _turn = self.storage.take().await;
        if Term::current(shard, term.positions) != term {
            return Err(deposed());
        }
        if self.term.get() != Some(term) {
            self.unload();
            let stored = StoredGroups::read(&term.broker(shard), term.positions).await?;
            self.groups.replace(Groups::restore(stored, now(), session_timeout(shard)));
            self.term.set(Some(term));
        }
        Ok(())
    }

    /// Resolves when all membership changes so far are committed. Concurrent callers share one write.
    async fn store(&self, shard: &Rc<Shard>, term: Term) -> Result<(), ErrorReply> {
        let _turn = self.storage.take().await;
        if self.term.get() != Some(term) {
            return Err(deposed());
        }
        let mut batches = self.groups.borrow_mut().take_changes(shard.wall());
        if !is_upgraded(shard) {
            batches.clear(); // A coordinator of an earlier release would not keep them up to date.
        }
        let appends = batches.into_iter().map(async |(name, batch)| {
            match term.append(shard, batch).await {
                // Consumers must be able to read even if the disk is full. The group is stored when space is available
                // again.
                Err(error) if error.is(ErrorCode::NoSpace) => {
                    self.groups.borrow_mut().mark_changed(name);
                    Ok(())
                }
                outcome => outcome,
            }
        });
        let stored = try_join_all(appends).await;
        stored.map(drop).map_err(|error| {
            tracing::debug!(%error, "cannot store the members of a group");
            self.unload();
            deposed()
        })
    }
}

/// Handles a coordinator request for a group whose committed offsets are in a partition of this core.
pub(crate) fn handle_coordinator_request(
    pending: PendingRequest,
    asked: AskCoordinator,
    request: Vec<u8>,
) {
    let shard = Rc::clone(pending.shard());
    let has_positions =
        shard.catalog.borrow().get(asked.log).is_some_and(|log| log.name == POSITIONS_LOG);
    if !has_positions {
        let text = "a coordinator request must be addressed to the offsets log";
        return pending.refuse(ErrorReply::new(ErrorCode::InvalidRequest, text));
    }
    let term = Term::current(&shard, asked);
    let answering = async move {
        let coordinator = &shard.coordinator;
        if let Err(error) = coordinator.load(&shard, term).await {
            return pending.refuse(error);
        }
        start_watching(&shard);
        if Transactions::handles(&request) {
            Box::pin(transactions::handle_transaction_request(pending, term, request)).await;
        } else if Shares::handles(&request) {
            Box::pin(shares::handle_share_request(pending, term, request)).await;
        } else {
            handle_member_request(&shard, pending, term, request);
        }
    };
    spawn(answering).detach(); // The task owns the request.
}

fn handle_member_request(shard: &Rc<Shard>, pending: PendingRequest, term: Term, request: Vec<u8>) {
    let coordinator = &shard.coordinator;
    coordinator.last_ticket.update(|ticket| ticket + 1);
    let ticket = coordinator.last_ticket.get();
    coordinator.waiting.borrow_mut().insert(ticket, pending);
    let mut commands = Vec::new();
    let handled = {
        let catalog = shard.catalog.borrow();
        let context = Context {
            ticket,
            now: now(),
            time: Timestamp::new(time::unix_us()),
            random: rng::entropy_u64(),
            topics: &CatalogTopics(&catalog),
            cluster: shard.identity.cluster_id,
            session: session_timeout(shard),
        };
        coordinator.groups.borrow_mut().handle(request.into(), context, &mut commands)
    };
    if let Err(malformed) = handled {
        let error = ErrorReply::new(ErrorCode::InvalidRequest, malformed.to_string());
        finish(shard, ticket, Err(error));
    }
    execute_group_commands(shard, term, commands);
    coordinator.changed.notify_all();
    start_watching(shard);
}

fn session_timeout(shard: &Shard) -> Duration {
    shard.config.kafka.as_ref().map_or(SESSION_TIMEOUT, |kafka| kafka.session_timeout)
}

/// The catalog's logs as topics.
struct CatalogTopics<'a>(&'a Catalog);

impl Topics for CatalogTopics<'_> {
    fn version(&self) -> u64 {
        self.0.version()
    }

    fn find(&self, name: &str) -> Option<(LogId, u32)> {
        self.0.by_name(name).map(|log| (log.id, log.config.partitions))
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(self.0.iter().map(|log| &*log.name))
    }
}

pub(super) fn now() -> Duration {
    time::now().since(Monotonic::ZERO)
}

/// Executes commands. A response is sent only after the state that it exposes is committed, and this node is confirmed
/// to be the coordinator.
fn execute_group_commands(shard: &Rc<Shard>, term: Term, commands: Vec<Command>) {
    let mut responses = Vec::new();
    for command in commands {
        match command {
            Command::Answer(ticket, frame) => responses.push((ticket, frame)),
            Command::Commit(ticket, records, [kept, failed]) => {
                let shard = Rc::clone(shard);
                let committing = async move {
                    let appended = term.append(&shard, records).await;
                    finish(&shard, ticket, Ok(if appended.is_ok() { kept } else { failed }));
                };
                spawn(committing).detach(); // Ends with the append.
            }
        }
    }
    let shard = Rc::clone(shard);
    let responding = async move {
        let mut outcome = shard.coordinator.store(&shard, term).await;
        if outcome.is_ok() && !responses.is_empty() {
            outcome = term.confirm(&shard).await;
        }
        for (ticket, frame) in responses {
            finish(&shard, ticket, outcome.clone().map(|()| frame));
        }
    };
    spawn(responding).detach(); // Ends after the append and the confirmation.
}

fn finish(shard: &Shard, ticket: Ticket, answer: Result<Vec<u8>, ErrorReply>) {
    let pending = shard.coordinator.waiting.borrow_mut().remove(&ticket);
    if let Some(pending) = pending {
        pending.answer(answer.map(reply));
    }
}

/// Wraps an encoded Kafka response in a `CoreReply`.
pub(super) fn reply(frame: Vec<u8>) -> CoreReply {
    CoreReply {
        response: Response::AskCoordinator(CoordinatorAnswered {}),
        payload: Payload::Bytes(vec![frame.into()]),
        held: None,
    }
}

fn start_watching(shard: &Rc<Shard>) {
    if !shard.coordinator.is_watched.replace(true) {
        spawn(watch(Rc::clone(shard))).detach(); // Ends when no member is left or the core is quiesced.
    }
}

/// Removes expired group members. Runs for as long as any group has members.
async fn watch(shard: Rc<Shard>) {
    let coordinator = &shard.coordinator;
    while let Some(term) = coordinator.term.get() {
        let (changed, stopping) = (coordinator.changed.listen(), shard.phase_changed());
        if Term::current(&shard, term.positions) != term || shard.phase() >= Phase::Quiet {
            coordinator.unload();
            break;
        }
        let mut commands = Vec::new();
        let next = coordinator.groups.borrow_mut().expire(now(), &mut commands);
        execute_group_commands(&shard, term, commands);
        let Some(next) = next else { break };
        let sleeping = time::sleep(next.saturating_sub(now()));
        run_until_interrupted(stopping, run_until_interrupted(changed, sleeping)).await;
    }
    coordinator.is_watched.set(false);
}
