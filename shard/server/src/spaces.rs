//! The partitions of key-value spaces that this core leads. This module executes the decisions of an
//! [`SpacePartition`].
//!
//! Commands are executed synchronously when their request arrives. A reply is delayed until the table task has appended
//! the changes that the reply depends on. If the append fails, or another node becomes the leader, the in-memory table
//! is dropped and reloaded from the log. The table is therefore never ahead of the log for long.

pub(crate) mod blocking;
mod publishing;
mod table_task;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use pyralog_kv::{PartitionPosition, PartitionResponse, SpacePartition, Ticket};
use pyralog_log::ids::{Epoch, LogId, Offset, PartitionId};
use pyralog_log::memory_budget::{MemoryRetention, MemoryShare};
use pyralog_runtime::channel::Event;
use pyralog_runtime::time::Monotonic;
use pyralog_runtime::{rng, spawn, time};
use pyralog_wire::message::{AskSpace, SpaceInfo, SpaceStats};
use pyralog_wire::{ErrorCode, ErrorReply, LogStorage, Response};

use crate::partitions::{LeaderEpoch, OwnedPartition};
use crate::request::read_level;
use crate::service::{CoreReply, Payload, PendingRequest, busy};
use crate::shard::message::ShardResponse;
use crate::shard::{Phase, Shard};

/// The key-value tables of a core.
#[derive(Debug, Default)]
pub(crate) struct Spaces {
    all: RefCell<BTreeMap<(LogId, PartitionId), Rc<Table>>>,
    pub(crate) clients: Rc<pyralog_resp::ClientRegistry>,
    /// A cache of the spaces that have a database number, with the catalog version for which it is valid.
    databases: RefCell<Option<(u64, Rc<[SpaceInfo]>)>>,
}

/// The in-memory table for a partition of a key-value space. Each table lasts for one epoch of this node's leadership
/// of the partition.
#[derive(Debug)]
struct Table {
    owned: Rc<OwnedPartition>,
    epoch: Option<Epoch>,
    owner: RefCell<SpacePartition>,
    /// The part of a memory-only node's memory that the table holds.
    memory: Option<RefCell<MemoryShare>>,
    /// The requests whose commands are blocked, or whose replies are in `held`.
    pending: RefCell<BTreeMap<Ticket, PendingRequest>>,
    next_ticket: Cell<Ticket>,
    held: RefCell<Vec<PartitionResponse>>,
    /// The table version up to which all changes are in the log.
    kept: Cell<u64>,
    /// The offset of the first record that is part of the table, once known.
    start: Cell<Option<Offset>>,
    /// Whether the log has a new flush record, before which the older records have not been removed yet.
    is_flushed: Cell<bool>,
    /// The reason why the table was dropped.
    end: RefCell<Option<ErrorReply>>,
    changed: Event,
    /// Fires when the next deadline of a blocked command changes.
    due: Event,
    /// Fires when loading makes progress or ends.
    loaded: Event,
    /// Fires when published messages must be forwarded.
    published: Event,
}

impl Spaces {
    /// Drops all tables and their waiting requests, when the core ends.
    pub(crate) fn clear(&self) {
        self.all.take();
    }

    /// Executes a query on the Redis connections of this core.
    pub(crate) fn query_clients(&self, query: &pyralog_resp::ClientQuery) -> ShardResponse {
        ShardResponse::RedisClients(self.clients.execute(query))
    }

    /// Returns the statistics of each table, with the name of its key-value space.
    pub(crate) fn stats(&self) -> Vec<(String, SpaceStats)> {
        let stats =
            |table: &Rc<Table>| (table.owned.name().to_owned(), table.owner.borrow().stats());
        self.all.borrow().values().map(stats).collect()
    }
}

/// Returns the key-value spaces that have a database number.
pub(crate) fn databases(shard: &Shard) -> Rc<[SpaceInfo]> {
    let (catalog, mut known) = (shard.core.catalog.borrow(), shard.spaces.databases.borrow_mut());
    known.take_if(|(version, _)| *version != catalog.version());
    let list = || catalog.spaces().filter(|it| it.config.database.is_some()).collect();
    Rc::clone(&known.get_or_insert_with(|| (catalog.version(), list())).1)
}

fn epoch(owned: &OwnedPartition) -> Option<Epoch> {
    owned.led_epoch().as_ref().map(LeaderEpoch::epoch)
}

fn clock() -> Duration {
    time::now().since(Monotonic::ZERO)
}

/// Returns the table of a partition that this core serves, if its log is a key-value space. A newly created table
/// starts loading.
fn table(shard: &Rc<Shard>, owned: &Rc<OwnedPartition>) -> Option<Rc<Table>> {
    let key = (owned.log(), owned.number());
    let known = shard.spaces.all.borrow().get(&key).cloned();
    match known {
        Some(table) if table.is_current(shard) => return Some(table),
        Some(table) => table.drop_for(shard, table_task::superseded()),
        None => {}
    }
    shard.core.catalog.borrow().space(owned.log())?;
    let config = owned.config();
    let is_lasting = config.storage == LogStorage::Durable || shard.core.is_replicated(owned.log());
    let place =
        PartitionPosition { partition: owned.number().get(), partitions: config.partitions };
    let state =
        SpacePartition::new(place, is_lasting, (shard.core.wall(), rng::entropy_u64()), clock);
    // All nodes of a cluster have the same signing key, and signatures are deterministic. This one is never published.
    let secret = shard.partitions.key().sign(b"pyralog key-value hash seed");
    let state = state.with_script_limit(shard.core.config.script_time_max, time::thread_cpu_time);
    let state = state.with_hash_seed(pyralog_log::layout::u64_at(&secret, 0));
    let (pending, next_ticket, held, start, is_flushed, end) = Default::default();
    let (changed, due, loaded) = (Event::new(), Event::new(), Event::new());
    let kept = Cell::new(if is_lasting { state.version() } else { u64::MAX });
    let table = Rc::new(Table {
        owned: Rc::clone(owned),
        epoch: epoch(owned),
        owner: RefCell::new(state),
        memory: shard
            .core
            .memory_budget
            .as_ref()
            .map(|it| it.share(MemoryRetention::Retains).into()),
        pending,
        next_ticket,
        held,
        kept,
        start,
        is_flushed,
        end,
        changed,
        due,
        loaded,
        published: Event::new(),
    });
    shard.spaces.all.borrow_mut().insert(key, Rc::clone(&table));
    spawn(table_task::run(Rc::clone(shard), Rc::clone(&table))).detach(); // Ends when the table is dropped.
    Some(table)
}

/// Loads the key-value spaces that this core has started serving.
pub(crate) fn tick(shard: &Rc<Shard>) {
    let logs: Vec<_> = shard.core.catalog.borrow().spaces().map(|space| space.log).collect();
    let owned = logs.into_iter().flat_map(|log| shard.partitions.of_log(log));
    for owned in
        owned.filter(|owned| shard.core.phase() == Phase::Serving && shard.partitions.serves(owned))
    {
        table(shard, &owned);
    }
}

/// Notes that a client is reading a partition. If the partition belongs to an unreplicated in-memory key-value space,
/// that space starts logging which keys change.
pub(crate) fn enable_change_logging(shard: &Rc<Shard>, owned: &Rc<OwnedPartition>) {
    if shard.partitions.serves(owned)
        && let Some(table) = table(shard, owned)
    {
        table.owner.borrow_mut().enable_change_tracking();
    }
}

/// Executes key-value commands on a partition of this core.
pub(crate) fn handle_space_request(
    pending: PendingRequest,
    owned: &Rc<OwnedPartition>,
    asked: AskSpace,
    commands: &[u8],
) {
    let Some(table) = table(pending.shard(), owned) else {
        let text = format!(
            "{} is a log, not a key-value space: create a space with `pyralog kv create`",
            owned.name()
        );
        return pending.refuse(ErrorReply::new(ErrorCode::InvalidRequest, text));
    };
    if !table.owner.borrow().is_loading() {
        return table.run(pending, asked, commands);
    }
    let commands = commands.to_vec();
    let waiting = async move {
        match Box::pin(table_task::until_settled(pending.shard(), &table, &commands)).await {
            // Reject a blocking command that had to wait for the table to load. Its client may have disconnected
            // meanwhile, and the command must not pop an element for a disconnected client. A client that is still
            // connected retries.
            Ok(true) if asked.client != 0 => {
                pending.refuse(busy("the key-value space was loading"));
            }
            Ok(_) => table.run(pending, asked, &commands),
            Err(error) => pending.refuse(error),
        }
    };
    spawn(waiting).detach(); // The task owns the request.
}

/// The response to executed commands, which may not be sent yet.
pub(crate) struct HeldResponse(Rc<Table>, PartitionResponse);

/// Executes commands that cannot block. Returns `None`, without an effect, if the partition has no loaded table.
pub(crate) fn try_execute(
    shard: &Rc<Shard>,
    owned: &Rc<OwnedPartition>,
    asked: AskSpace,
    commands: &[u8],
) -> Option<Result<PartitionResponse, HeldResponse>> {
    let table = table(shard, owned).filter(|it| !it.owner.borrow().is_loading())?;
    let ticket = table.next_ticket.replace(table.next_ticket.get() + 1);
    let answer = table.step(shard, |owner| {
        owner.run_at_once(ticket, asked, commands, &|it| table.is_request_cancelled(it))
    });
    let is_ready = answer.version <= table.kept.get() && !table.needs_confirmation(&answer);
    Some(if is_ready { Ok(answer) } else { Err(HeldResponse(table, answer)) })
}

impl HeldResponse {
    /// Sends the response to `pending` as soon as that is allowed.
    pub(crate) fn respond_to(self, pending: PendingRequest) {
        let Self(table, answer) = self;
        table.pending.borrow_mut().insert(answer.ticket, pending);
        table.respond_when_appended(answer);
    }
}

impl Table {
    /// Returns whether a reply that waits for no append may be sent only after the leadership has been confirmed.
    fn needs_confirmation(&self, answer: &PartitionResponse) -> bool {
        self.epoch.is_some() && answer.version > 0
    }

    /// Returns whether the log holds the keys, so that the table can be reloaded from it.
    fn is_lasting(&self) -> bool {
        self.kept.get() < u64::MAX
    }

    fn has_files(&self) -> bool {
        self.owned.config().storage == LogStorage::Durable
    }

    /// Returns whether a request was cancelled.
    fn is_request_cancelled(&self, ticket: Ticket) -> bool {
        self.pending.borrow().get(&ticket).is_none_or(PendingRequest::is_leaving)
    }

    fn is_current(&self, shard: &Shard) -> bool {
        let owned = shard.partitions.get(self.owned.log(), self.owned.number());
        self.end.borrow().is_none()
            && owned.is_some_and(|owned| {
                Rc::ptr_eq(&owned, &self.owned)
                    && epoch(&owned) == self.epoch
                    && shard.partitions.serves(&owned)
            })
    }

    /// Drops the table, and fails all waiting requests with `error`.
    fn drop_for(&self, shard: &Shard, error: ErrorReply) {
        if self.end.borrow().is_some() {
            return;
        }
        shard.spaces.all.borrow_mut().remove(&(self.owned.log(), self.owned.number()));
        for pending in self.pending.take().into_values() {
            pending.refuse(error.clone());
        }
        self.end.replace(Some(error));
        [&self.changed, &self.due, &self.loaded, &self.published]
            .into_iter()
            .for_each(Event::notify_all);
    }

    /// Runs `work` on the `SpacePartition`, and dispatches the resulting changes, replies and published messages.
    fn step<R>(&self, shard: &Shard, work: impl FnOnce(&mut SpacePartition) -> R) -> R {
        let began = time::now();
        let mut owner = self.owner.borrow_mut();
        let config =
            shard.core.catalog.borrow().space(self.owned.log()).copied().unwrap_or_default();
        let is_frozen = self.has_files() && shard.partitions.space.problem().is_some();
        let mut memory = self.memory.as_ref().map(RefCell::borrow_mut);
        owner.limit_memory(memory.as_ref().map(|it| it.bytes_max()));
        owner.prepare(config, shard.core.wall(), is_frozen);
        let is_shared = config.database.is_some() && databases(shard).len() > 1;
        owner.share_channels(is_shared.then(|| self.owned.log()));
        let deadline = owner.next_deadline();
        let result = work(&mut owner);
        if let Some(mut share) = memory.take() {
            share.set_retention(if owner.evicts_any_key() {
                MemoryRetention::Evicts
            } else {
                MemoryRetention::Retains
            });
            share.resize(owner.memory_bytes());
        }
        owner.record_step_time(time::now().since(began));
        if owner.has_changes() {
            self.changed.notify_all();
        }
        if owner.next_deadline() != deadline {
            self.due.notify_all();
        }
        if owner.has_published() {
            self.published.notify_all();
        }
        let answers = owner.take_responses();
        drop(owner);
        for answer in answers {
            self.respond_when_appended(answer);
        }
        result
    }

    fn run(&self, pending: PendingRequest, asked: AskSpace, commands: &[u8]) {
        let (shard, ticket) =
            (Rc::clone(pending.shard()), self.next_ticket.replace(self.next_ticket.get() + 1));
        self.pending.borrow_mut().insert(ticket, pending);
        self.step(&shard, |owner| {
            owner.run(ticket, asked, commands, &|it| self.is_request_cancelled(it));
        });
    }

    /// Responds to a request as soon as the changes that its reply depends on are in the log.
    fn respond_when_appended(&self, answer: PartitionResponse) {
        if answer.version > self.kept.get() {
            return self.held.borrow_mut().push(answer);
        }
        if !self.needs_confirmation(&answer) {
            return self.send(answer);
        }
        // This reply needed no append, so nothing has proven that this node is still the leader. Confirm the leadership
        // before responding.
        let (Some(pending), owned) =
            (self.pending.borrow_mut().remove(&answer.ticket), Rc::clone(&self.owned))
        else {
            return;
        };
        let confirming = async move {
            let confirmed = read_level::confirm(&pending, &owned).await;
            pending.answer(confirmed.map(|()| reply(answer)));
        };
        spawn(confirming).detach(); // The task owns the request.
    }

    fn send(&self, answer: PartitionResponse) {
        let pending = self.pending.borrow_mut().remove(&answer.ticket);
        if let Some(pending) = pending {
            pending.answer(Ok(reply(answer)));
        }
    }

    /// Records that all changes up to `version` are in the log, and sends the replies that waited for them.
    fn mark_appended(&self, version: u64) {
        self.kept.set(self.kept.get().max(version));
        let ready: Vec<_> =
            self.held.borrow_mut().extract_if(.., |answer| answer.version <= version).collect();
        for answer in ready {
            self.send(answer);
        }
    }
}

fn reply(answer: PartitionResponse) -> CoreReply {
    CoreReply {
        response: Response::AskSpace(answer.answered),
        payload: Payload::Bytes(vec![answer.replies.into()]),
        reservation: None,
    }
}
