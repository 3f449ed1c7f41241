//! A request that owes an answer, and the caller that takes it.
//!
//! Whatever happens to a request, exactly one answer leaves: a value that is dropped without one (its task panicked)
//! answers with an internal error by itself. The answer gives back the credit and the bytes that the request held.

use std::cell::Cell;
use std::fmt;
use std::future::Future;
use std::pin::pin;
use std::rc::Rc;

use bytes::Bytes;
use pyralog_runtime::buffer::{self, Slice};
use pyralog_runtime::channel::{Event, Listener};
use pyralog_runtime::spawn;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::{ErrorCode, ErrorReply, Kind, Response};

use super::busy;
use crate::access::{self, Afterwards, Visitor};
use crate::admission::Hold;
use crate::connection::unless;
use crate::limits::{COPY_BYTES_MAX, FETCH_GRANT_BYTES_MIN, FETCH_GRANT_SHARE, GRANT_WAIT};
use crate::metrics::Counter;
use crate::protocols::kafka::bodies;
use crate::shard::message::Forward;
use crate::shard::{Phase, Shard};

/// Who asks, and takes the answers: a connection of this core, another core, a thread.
pub(crate) trait Caller: fmt::Debug {
    /// Takes the answer to its request with this number.
    fn answer(&self, shard: &Shard, number: u64, outcome: Outcome);

    /// Keeps room for an answer with so many bytes of records.
    fn keep_room(&self, _number: u64, _bytes: u32) -> Room {
        Room::Kept
    }

    /// Whether it has made the batches that it appends, so that nothing can have garbled them.
    fn has_made_batches(&self) -> bool {
        false
    }

    /// Whether it reads batches as they are stored, also those with a body of Kafka.
    fn reads_any_body(&self) -> bool {
        self.is_node()
    }

    /// The client for whom it asks; `None` if it asks for the server itself, or forwards what was judged.
    fn visitor(&self) -> Option<&Rc<Visitor>>;

    /// Whether it is another node of the cluster.
    fn is_node(&self) -> bool {
        false
    }

    /// Whether it wants no answer any more, or one at once.
    fn is_leaving(&self) -> bool {
        false
    }

    /// Resolves when [`Caller::is_leaving`] may have changed.
    fn changed(&self, shard: &Shard) -> Listener {
        shard.phase_changed()
    }
}

/// Whether a caller has room for an answer.
pub(crate) enum Room {
    /// It has, and keeps it.
    Kept,
    /// Not before this resolves.
    Full(Listener),
    /// It takes no answer any more.
    Gone,
}

/// What becomes of a request.
pub(crate) type Outcome = Result<CoreReply, ErrorReply>;

/// An answer on the core that gives it.
#[derive(Debug)]
pub(crate) struct CoreReply {
    pub(crate) response: Response,
    /// The records of a fetch, the nodes of a tree; mostly empty.
    pub(crate) payload: Payload,
    /// What the payload holds of the core's budget, until the caller has taken it.
    pub(crate) held: Option<Hold>,
}

impl From<Response> for CoreReply {
    fn from(response: Response) -> Self {
        Self { response, payload: Payload::Slices(Vec::new()), held: None }
    }
}

/// The records of an answer.
#[derive(Debug)]
pub(crate) enum Payload {
    /// Where the log of this core has them.
    Slices(Vec<Slice>),
    /// On their way between threads.
    Bytes(Vec<Bytes>),
}

impl Payload {
    pub(crate) fn len(&self) -> usize {
        self.pieces().map(<[u8]>::len).sum()
    }

    /// Its bytes in order. No piece ends within a batch.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        let (slices, pieces): (&[Slice], &[Bytes]) = match self {
            Self::Slices(slices) => (slices, &[]),
            Self::Bytes(pieces) => (&[], pieces),
        };
        slices.iter().map(|slice| &**slice).chain(pieces.iter().map(|piece| &**piece))
    }
}

/// What lent records hold of their core's budget.
struct Lent {
    _held: Option<Hold>,
    relief: Event,
}

impl Drop for Lent {
    fn drop(&mut self) {
        self.relief.notify_all();
    }
}

impl CoreReply {
    /// The answer in a form that may leave the core. A few records are copied; many stay where they are and are lent, so that
    /// another thread reads them there.
    pub(crate) fn leave(self, shard: &Shard) -> (Response, Vec<Bytes>) {
        let Self { response, payload, held } = self;
        let lent = Lent { _held: held, relief: shard.relief.clone() };
        let len = payload.len();
        let payload = match payload {
            Payload::Bytes(pieces) => pieces,
            Payload::Slices(_) if len == 0 => Vec::new(),
            Payload::Slices(slices) if len <= COPY_BYTES_MAX => {
                vec![slices.iter().map(|slice| &**slice).collect::<Vec<_>>().concat().into()]
            }
            Payload::Slices(slices) => buffer::lend(slices, lent),
        };
        (response, payload)
    }
}

/// A request on its way. Dropping it unanswered answers with [`ErrorCode::Internal`].
#[derive(Debug)]
pub(crate) struct PendingRequest {
    shard: Rc<Shard>,
    caller: Rc<dyn Caller>,
    /// Names it to its caller.
    number: u64,
    kind: Kind,
    started: Monotonic,
    /// Another core sent it here: that core counts it, and it is not forwarded again.
    was_forwarded: bool,
    /// Another node sent it here: it is not sent on to a third.
    is_from_node: bool,
    is_answered: bool,
    /// What the request holds of the core's budget until it is answered.
    hold: Option<Hold>,
    /// Room for the records that another core will answer with.
    room: Option<Hold>,
    /// Bytes of records for which it was given room.
    granted: Cell<u32>,
    pub(crate) afterwards: Afterwards,
}

impl PendingRequest {
    /// A request of `caller`, which knows it by `number`.
    pub(crate) fn new(shard: &Rc<Shard>, caller: Rc<dyn Caller>, number: u64, kind: Kind) -> Self {
        Self {
            shard: Rc::clone(shard),
            is_from_node: caller.is_node(),
            caller,
            number,
            kind,
            started: time::now(),
            was_forwarded: false,
            is_answered: false,
            hold: None,
            room: None,
            granted: Cell::new(0),
            afterwards: Afterwards::Nothing,
        }
    }

    /// A request that the core `from` forwarded.
    pub(crate) fn forwarded(shard: &Rc<Shard>, from: usize, forward: &Forward) -> Self {
        let caller = Rc::clone(&shard.cores[from]);
        let mut pending = Self::new(shard, caller, forward.number, forward.request.kind());
        (pending.was_forwarded, pending.is_from_node) = (true, forward.is_from_node);
        pending
    }

    /// The core that carries the request out.
    pub(crate) fn shard(&self) -> &Rc<Shard> {
        &self.shard
    }

    pub(crate) fn was_forwarded(&self) -> bool {
        self.was_forwarded
    }

    pub(crate) fn is_from_node(&self) -> bool {
        self.is_from_node
    }

    /// The client that has asked, unless it is a node or the server itself.
    pub(crate) fn visitor(&self) -> Option<&Rc<Visitor>> {
        self.caller.visitor().filter(|_| !self.is_from_node)
    }

    /// Whether its caller wants no answer any more.
    pub(crate) fn is_leaving(&self) -> bool {
        self.caller.is_leaving()
    }

    pub(crate) fn has_made_batches(&self) -> bool {
        self.caller.has_made_batches()
    }

    /// When the request arrived.
    pub(crate) fn started(&self) -> Monotonic {
        self.started
    }

    /// Holds `bytes` of the core's budget for requests until the answer; false if there are not so many.
    pub(crate) fn hold(&mut self, bytes: usize) -> bool {
        if self.hold.is_none() {
            self.hold = self.shard.in_flight.try_take(bytes as u64);
        }
        self.hold.is_some()
    }

    /// Takes room for an answer with at most `wanted` bytes of records: of the caller, so that one that takes no answers waits
    /// for itself only, and of the core, of whose free budget a single answer gets a share.
    ///
    /// # Errors
    /// If the core has no room for too long, or the caller has gone.
    pub(crate) async fn room(&self, wanted: u32) -> Result<Hold, ErrorReply> {
        let shard = &self.shard;
        let deadline = time::now() + GRANT_WAIT;
        loop {
            let relief = shard.relief();
            let most = (shard.fetched.free() / FETCH_GRANT_SHARE).max(FETCH_GRANT_BYTES_MIN);
            let bytes = u32::try_from(most).unwrap_or(u32::MAX).min(wanted);
            match self.caller.keep_room(self.number, bytes) {
                Room::Kept => {}
                Room::Full(relieved) => {
                    relieved.await;
                    continue;
                }
                Room::Gone => return Err(ErrorCode::Internal.into()), // read by nobody
            }
            if let Some(hold) = shard.fetched.try_take(u64::from(bytes)) {
                self.granted.set(bytes);
                return Ok(hold);
            }
            if shard.ahead.give_back() {
                continue;
            }
            if time::timeout_at(deadline, relief).await.is_err() {
                return Err(busy(
                    "the core holds as many fetched bytes as it may for slow readers",
                ));
            }
        }
    }

    /// Takes room for what another core will answer with: the records will wait here for the caller. Returns how many bytes.
    ///
    /// # Errors
    /// As [`PendingRequest::room`].
    pub(crate) async fn make_room(&mut self, wanted: u32) -> Result<u32, ErrorReply> {
        let room = self.room(wanted).await?;
        let bytes = u32::try_from(room.bytes()).unwrap_or(wanted);
        self.room = Some(room);
        Ok(bytes)
    }

    /// Waits for `event` until `deadline`, or until the caller leaves or the core stops.
    pub(crate) async fn wait_for(&self, event: impl Future, deadline: Monotonic) {
        let mut event = pin!(time::timeout_at(deadline, event));
        loop {
            let (stopping, changed) =
                (self.shard.phase_changed(), self.caller.changed(&self.shard));
            if self.shard.phase() >= Phase::Quiet || self.caller.is_leaving() {
                return;
            }
            if unless(stopping, unless(changed, event.as_mut())).await.flatten().is_some() {
                return;
            }
        }
    }

    /// Answers, with records that the caller can read.
    pub(crate) fn answer(mut self, outcome: Outcome) {
        let outcome = match (std::mem::take(&mut self.afterwards), self.caller.visitor()) {
            (Afterwards::Deliver(log), Some(visitor)) => {
                outcome.and_then(|reply| access::deliver(&self.shard, visitor, log, reply))
            }
            (Afterwards::Charge, Some(visitor)) => {
                outcome.map(|reply| access::charge(&self.shard, visitor, reply))
            }
            (Afterwards::Record(change), _) => {
                let recording = async move {
                    change.record(&self.shard, outcome.as_ref().err()).await;
                    self.answer_once(outcome);
                };
                return spawn(recording).detach(); // holds its request
            }
            _ => outcome,
        };
        let reads_all = || self.was_forwarded || self.caller.reads_any_body();
        match outcome {
            Ok(reply) if bodies::are_in(&reply) && !reads_all() => {
                let converting = async move {
                    let reply = bodies::for_reader(reply, self.granted.get() as usize).await;
                    self.answer_once(Ok(reply));
                };
                spawn(converting).detach(); // holds its request
            }
            outcome => self.answer_once(outcome),
        }
    }

    /// Answers with what another core says.
    pub(crate) fn relay(mut self, outcome: Result<(Response, Vec<Bytes>), ErrorReply>) {
        let held = self.room.take();
        self.answer(outcome.map(|(response, payload)| {
            let payload = Payload::Bytes(payload);
            CoreReply { response, payload, held }
        }));
    }

    /// Answers with an error.
    pub(crate) fn refuse(self, error: impl Into<ErrorReply>) {
        self.answer(Err(error.into()));
    }

    fn answer_once(&mut self, outcome: Outcome) {
        if std::mem::replace(&mut self.is_answered, true) {
            return;
        }
        if !self.was_forwarded {
            let metrics = &self.shard.metrics;
            match &outcome {
                Ok(_) => metrics.answered(self.kind, time::now().since(self.started)),
                Err(error) => {
                    metrics.add(Counter::Requests, 1);
                    metrics.failed(Some(self.kind), error.number);
                }
            }
        }
        self.caller.answer(&self.shard, self.number, outcome);
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if !self.is_answered {
            self.answer_once(Err(ErrorCode::Internal.into()));
        }
    }
}
