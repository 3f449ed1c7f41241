//! The partitions of key-value spaces that this core leads: carries out what an [`Owner`] decides.
//!
//! Commands run at once, in the turn of their request. Their replies wait until the [keeper](keeper) has appended what they rest on. If
//! that fails, or another node leads, the table is dropped and read from the log again: it never runs ahead of the log for long.

pub(crate) mod blocking;
mod keeper;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use pyralog_log::ids::{Epoch, LogId, Offset, PartitionId};
use pyralog_resp::{Answer, Owner, Place, Ticket};
use pyralog_runtime::channel::Event;
use pyralog_runtime::time::Monotonic;
use pyralog_runtime::{rng, spawn, time};
use pyralog_wire::message::{AskSpace, SpaceStats};
use pyralog_wire::{ErrorCode, ErrorReply, LogStorage, Response};

use crate::cluster::Reign;
use crate::partitions::Owned;
use crate::request::newness;
use crate::service::asking::ask;
use crate::service::{CoreReply, Payload, PendingRequest, busy};
use crate::shard::{Phase, Shard};

/// The feature level from which nodes load transactional batches of a space. Older nodes skip them.
const LEVEL_OF_MARKERS: u32 = 6;

/// The tables of a core.
#[derive(Debug, Default)]
pub(crate) struct Spaces {
    all: RefCell<BTreeMap<(LogId, PartitionId), Rc<Table>>>,
    /// Open connections of Redis' clients.
    pub(crate) connections: Cell<usize>,
}

/// A partition of a space, for as long as this node leads it in one epoch.
#[derive(Debug)]
struct Table {
    owned: Rc<Owned>,
    epoch: Option<Epoch>,
    owner: RefCell<Owner>,
    /// Requests whose commands wait, or whose replies are in `held`.
    pending: RefCell<BTreeMap<Ticket, PendingRequest>>,
    next_ticket: Cell<Ticket>,
    held: RefCell<Vec<Answer>>,
    /// The log has all changes up to this version.
    kept: Cell<u64>,
    /// Where the records begin that count, once that is known.
    start: Cell<Option<Offset>>,
    /// The log has a new flush, and still the records before it.
    is_flushed: Cell<bool>,
    /// Why it was dropped.
    end: RefCell<Option<ErrorReply>>,
    changed: Event,
    /// A command waits for a time.
    due: Event,
    /// Loading has got on, or ended.
    loaded: Event,
}

impl Spaces {
    /// Drops all tables and their waiting requests, when the core ends.
    pub(crate) fn clear(&self) {
        self.all.take();
    }

    /// The numbers of each table, with the name of its space.
    pub(crate) fn stats(&self) -> Vec<(String, SpaceStats)> {
        let stats =
            |table: &Rc<Table>| (table.owned.name().to_owned(), table.owner.borrow().stats());
        self.all.borrow().values().map(stats).collect()
    }
}

fn epoch(owned: &Owned) -> Option<Epoch> {
    owned.reign().as_ref().map(Reign::epoch)
}

fn clock() -> Duration {
    time::now().since(Monotonic::ZERO)
}

/// The table of a partition that this core serves, if its log is a space. A new one begins to load.
fn table(shard: &Rc<Shard>, owned: &Rc<Owned>) -> Option<Rc<Table>> {
    let key = (owned.log(), owned.number());
    let known = shard.spaces.all.borrow().get(&key).cloned();
    match known {
        Some(table) if table.is_current(shard) => return Some(table),
        Some(table) => table.drop_for(shard, keeper::superseded()),
        None => {}
    }
    shard.catalog.borrow().space(owned.log())?;
    let (config, is_lasting) = (owned.config(), owned.config().storage == LogStorage::Durable);
    let place = Place { partition: owned.number().get(), partitions: config.partitions };
    let state = Owner::new(place, is_lasting, (shard.wall(), rng::entropy_u64()), clock);
    let (pending, next_ticket, held, start, is_flushed, end) = Default::default();
    let (changed, due, loaded) = (Event::new(), Event::new(), Event::new());
    let kept = Cell::new(if is_lasting { state.version() } else { u64::MAX });
    let table = Rc::new(Table {
        owned: Rc::clone(owned),
        epoch: epoch(owned),
        owner: RefCell::new(state),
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
    });
    shard.spaces.all.borrow_mut().insert(key, Rc::clone(&table));
    spawn(keeper::run(Rc::clone(shard), Rc::clone(&table))).detach(); // ends when the table is dropped
    Some(table)
}

/// Loads the spaces that this core has begun to serve.
pub(crate) fn tick(shard: &Rc<Shard>) {
    let logs: Vec<_> = shard.catalog.borrow().spaces().map(|space| space.log).collect();
    let owned = logs.into_iter().flat_map(|log| shard.partitions.of_log(log));
    for owned in owned.filter(|owned| shard.phase() == Phase::Serving && shard.serves(owned)) {
        table(shard, &owned);
    }
}

/// A client reads a partition, which may be one of a space in memory.
pub(crate) fn be_watched(shard: &Rc<Shard>, owned: &Rc<Owned>) {
    if shard.serves(owned)
        && let Some(table) = table(shard, owned)
    {
        table.owner.borrow_mut().be_watched();
    }
}

/// Carries out commands for a partition of this core.
pub(crate) fn answer(pending: PendingRequest, owned: &Rc<Owned>, asked: AskSpace, commands: &[u8]) {
    let Some(table) = table(pending.shard(), owned) else {
        let text =
            format!("{} is a log, and no space: `pyralog kv create` makes one", owned.name());
        return pending.refuse(ErrorReply::new(ErrorCode::InvalidRequest, text));
    };
    if !table.owner.borrow().is_loading() {
        return table.run(pending, asked, commands);
    }
    let commands = commands.to_vec();
    let waiting = async move {
        match Box::pin(keeper::until_settled(pending.shard(), &table, &commands)).await {
            // Its client may have gone meanwhile, and is to take no element. One that is still there asks again.
            Ok(true) if asked.client != 0 => pending.refuse(busy("the space was loading")),
            Ok(_) => table.run(pending, asked, &commands),
            Err(error) => pending.refuse(error),
        }
    };
    spawn(waiting).detach(); // holds its request
}

impl Table {
    fn is_lasting(&self) -> bool {
        self.kept.get() < u64::MAX
    }

    /// Returns whether a request was given up.
    fn has_gone(&self, ticket: Ticket) -> bool {
        self.pending.borrow().get(&ticket).is_none_or(PendingRequest::is_leaving)
    }

    fn is_current(&self, shard: &Shard) -> bool {
        let owned = shard.partitions.get(self.owned.log(), self.owned.number());
        self.end.borrow().is_none()
            && owned.is_some_and(|owned| {
                Rc::ptr_eq(&owned, &self.owned)
                    && epoch(&owned) == self.epoch
                    && shard.serves(&owned)
            })
    }

    /// Ends it. All that wait get this error.
    fn drop_for(&self, shard: &Shard, error: ErrorReply) {
        if self.end.borrow().is_some() {
            return;
        }
        shard.spaces.all.borrow_mut().remove(&(self.owned.log(), self.owned.number()));
        for pending in self.pending.take().into_values() {
            pending.refuse(error.clone());
        }
        self.end.replace(Some(error));
        [&self.changed, &self.due, &self.loaded].into_iter().for_each(Event::notify_all);
    }

    /// Has the owner do something, and passes on what comes of it.
    fn step<R>(&self, shard: &Rc<Shard>, work: impl FnOnce(&mut Owner) -> R) -> R {
        let began = time::now();
        let mut owner = self.owner.borrow_mut();
        let config = shard.catalog.borrow().space(self.owned.log()).copied().unwrap_or_default();
        let is_frozen = self.is_lasting() && shard.partitions.space.problem().is_some();
        owner.prepare(config, shard.wall(), is_frozen);
        let directory = shard.directory.as_ref();
        owner.use_markers(directory.is_none_or(|it| it.members().level() >= LEVEL_OF_MARKERS));
        let deadline = owner.next_deadline();
        let result = work(&mut owner);
        owner.took(time::now().since(began));
        if owner.has_changes() {
            self.changed.notify_all();
        }
        if owner.next_deadline() != deadline {
            self.due.notify_all();
        }
        let (answers, published) = (owner.answers(), owner.published());
        drop(owner);
        for answer in answers {
            self.pass_on(answer);
        }
        if !published.is_empty() {
            spawn(publish(Rc::clone(shard), self.owned.log(), published)).detach(); // ends with its requests
        }
        result
    }

    fn run(&self, pending: PendingRequest, asked: AskSpace, commands: &[u8]) {
        let (shard, ticket) =
            (Rc::clone(pending.shard()), self.next_ticket.replace(self.next_ticket.get() + 1));
        self.pending.borrow_mut().insert(ticket, pending);
        self.step(&shard, |owner| owner.run(ticket, asked, commands, &|it| self.has_gone(it)));
    }

    /// Answers a request, as soon as the log has what that rests on.
    fn pass_on(&self, answer: Answer) {
        if answer.version > self.kept.get() {
            return self.held.borrow_mut().push(answer);
        }
        if self.epoch.is_none() || answer.version == 0 {
            return self.send(answer);
        }
        // Nothing was appended for it, so nothing says that this node still leads.
        let (Some(pending), owned) =
            (self.pending.borrow_mut().remove(&answer.ticket), Rc::clone(&self.owned))
        else {
            return;
        };
        let confirming = async move {
            let confirmed = newness::confirm(&pending, &owned).await;
            pending.answer(confirmed.map(|()| reply(answer)));
        };
        spawn(confirming).detach(); // holds its request
    }

    fn send(&self, answer: Answer) {
        let pending = self.pending.borrow_mut().remove(&answer.ticket);
        if let Some(pending) = pending {
            pending.answer(Ok(reply(answer)));
        }
    }

    /// The log has all changes up to a version.
    fn keep(&self, version: u64) {
        self.kept.set(self.kept.get().max(version));
        let ready: Vec<_> =
            self.held.borrow_mut().extract_if(.., |answer| answer.version <= version).collect();
        for answer in ready {
            self.send(answer);
        }
    }
}

fn reply(answer: Answer) -> CoreReply {
    CoreReply {
        response: Response::AskSpace(answer.answered),
        payload: Payload::Bytes(vec![answer.replies.into()]),
        held: None,
    }
}

/// Brings what a script or an event has published to the partition that has the channels. As in Redis, a message may get lost.
async fn publish(shard: Rc<Shard>, log: LogId, mut commands: Vec<u8>) {
    let asked =
        AskSpace { log, partition: PartitionId::ZERO, client: 0, may_write: true, is_resp3: false };
    while !commands.is_empty()
        && let Ok(CoreReply { response: Response::AskSpace(answered), .. }) =
            ask(&shard, asked.into(), commands.clone()).await.await
    {
        commands.drain(..answered.bytes as usize);
    }
}
