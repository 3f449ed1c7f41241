//! A request that awaits its response, and the caller that receives the response.
//!
//! Every request gets exactly one response. If a request is dropped without a response because its task panicked, the
//! caller receives an internal error. Responding releases the credit and the memory budget that the request held.

use std::cell::Cell;
use std::fmt;
use std::future::Future;
use std::pin::pin;
use std::rc::Rc;

use bytes::Bytes;
use pyralog_log::ids::LogId;
use pyralog_runtime::buffer::{self, Slice};
use pyralog_runtime::channel::{Event, Listener};
use pyralog_runtime::limits::COPY_BYTES_MAX;
use pyralog_runtime::spawn;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::limits::LARGE_RECORDS_VERSION;
use pyralog_wire::{ErrorCode, ErrorReply, Kind, Response};

use super::busy;
use crate::access::{self, CompletionAction, Principal};
use crate::admission::BudgetReservation;
use crate::connection::run_until_interrupted;
use crate::limits::{FETCH_GRANT_BYTES_MIN, FETCH_GRANT_SHARE, GRANT_WAIT};
use crate::metrics::Counter;
use crate::protocols::kafka::conversion;
use crate::request::large_records;
use crate::shard::message::Forward;
use crate::shard::{CoreContext, Phase, Shard};

/// The sender of requests and receiver of responses: a connection of this core, another core, or a thread.
pub(crate) trait Caller: fmt::Debug {
    /// Delivers the response to the caller's request with this number.
    fn answer(&self, shard: &Shard, number: u64, outcome: Outcome);

    /// Reserves the caller's capacity for a response with the given number of record bytes.
    fn keep_room(&self, _number: u64, _bytes: u32) -> CallerCapacity {
        CallerCapacity::Reserved
    }

    /// Returns whether the caller built its batches in this process, so that they cannot have been corrupted in
    /// transit.
    fn has_made_batches(&self) -> bool {
        false
    }

    /// Returns the newest protocol version that the caller supports, if it is a native connection.
    fn protocol_max(&self) -> Option<u16> {
        None
    }

    /// Returns whether the caller accepts batches in their stored form, including those in Kafka's format.
    fn reads_any_body(&self) -> bool {
        self.is_node()
    }

    /// Returns the client on whose behalf the caller acts. Returns `None` for the server's own requests, and for
    /// forwarded requests that are already authorized.
    fn visitor(&self) -> Option<&Rc<Principal>>;

    /// Returns whether the caller is another node of the cluster.
    fn is_node(&self) -> bool {
        false
    }

    /// Returns whether the caller no longer wants a response, or wants the response immediately instead of waiting.
    fn is_leaving(&self) -> bool {
        false
    }

    /// Resolves when [`Caller::is_leaving`] may have changed.
    fn changed(&self, core: &CoreContext) -> Listener {
        core.lifecycle.changed()
    }
}

/// The result of reserving a caller's capacity for a response.
pub(crate) enum CallerCapacity {
    /// The capacity is reserved.
    Reserved,
    /// The caller has no capacity until this listener resolves.
    Full(Listener),
    /// The caller no longer accepts responses.
    Closed,
}

/// The result of a request.
pub(crate) type Outcome = Result<CoreReply, ErrorReply>;

/// A response on the core that produced it.
#[derive(Debug)]
pub(crate) struct CoreReply {
    pub(crate) response: Response,
    /// The records of a fetch, or Merkle tree nodes. It is empty for most responses.
    pub(crate) payload: Payload,
    /// The payload's share of the core's budget, held until the caller has consumed the payload.
    pub(crate) reservation: Option<BudgetReservation>,
}

impl From<Response> for CoreReply {
    fn from(response: Response) -> Self {
        Self { response, payload: Payload::Slices(Vec::new()), reservation: None }
    }
}

/// The records of a response.
#[derive(Debug)]
pub(crate) enum Payload {
    /// Slices of this core's log buffers.
    Slices(Vec<Slice>),
    /// Buffers that can be sent between threads.
    Bytes(Vec<Bytes>),
}

impl Payload {
    pub(crate) fn len(&self) -> usize {
        self.pieces().map(<[u8]>::len).sum()
    }

    /// Returns the payload's chunks in order. No chunk ends in the middle of a batch.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        let (slices, pieces): (&[Slice], &[Bytes]) = match self {
            Self::Slices(slices) => (slices, &[]),
            Self::Bytes(pieces) => (&[], pieces),
        };
        slices.iter().map(|slice| &**slice).chain(pieces.iter().map(|piece| &**piece))
    }
}

/// The share of a core's budget that is held while its record buffers are lent to another thread.
struct LentBudgetGuard {
    _held: Option<BudgetReservation>,
    capacity_freed: Event,
}

impl Drop for LentBudgetGuard {
    fn drop(&mut self) {
        self.capacity_freed.notify_all();
    }
}

impl CoreReply {
    /// Converts the response to a form that can be sent to another thread. A small payload is copied. A large payload
    /// is lent, so that the other thread reads it in place.
    pub(crate) fn into_sendable(self, core: &CoreContext) -> (Response, Vec<Bytes>) {
        let Self { response, payload, reservation } = self;
        let lent =
            LentBudgetGuard { _held: reservation, capacity_freed: core.capacity_freed.clone() };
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

/// A request in progress. If it is dropped without a response, the caller receives [`ErrorCode::Internal`].
#[derive(Debug)]
pub(crate) struct PendingRequest {
    shard: Rc<Shard>,
    caller: Rc<dyn Caller>,
    /// The number by which the caller identifies the request.
    number: u64,
    kind: Kind,
    started: Monotonic,
    /// Whether another core forwarded the request. If so, that core counts the request in the metrics, and the request
    /// is not forwarded again.
    was_forwarded: bool,
    /// Whether another node sent the request. Such a request is not forwarded to a third node.
    is_from_node: bool,
    is_answered: bool,
    /// The request's share of the core's budget, held until the response is sent.
    reservation: Option<BudgetReservation>,
    /// The budget reserved for the records in another core's response.
    response_budget: Option<BudgetReservation>,
    /// The number of record bytes for which budget was granted.
    granted: Cell<u32>,
    pub(crate) on_completion: CompletionAction,
}

impl PendingRequest {
    /// Creates a request from `caller`, which identifies it by `number`.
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
            reservation: None,
            response_budget: None,
            granted: Cell::new(0),
            on_completion: CompletionAction::Nothing,
        }
    }

    /// Creates a request that the core `from` forwarded.
    pub(crate) fn forwarded(shard: &Rc<Shard>, from: usize, forward: &Forward) -> Self {
        let caller = Rc::clone(&shard.cores[from]);
        let mut pending = Self::new(shard, caller, forward.number, forward.request.kind());
        (pending.was_forwarded, pending.is_from_node) = (true, forward.is_from_node);
        pending
    }

    /// Makes the core end this fetch early if its client loses the permission to read `log`.
    pub(crate) fn watch_read_permission(&mut self, log: LogId) {
        let reads = &self.shard.access.waiting_reads;
        let key = reads.insert(Rc::clone(&self.caller), self.number, log);
        self.on_completion = CompletionAction::DeliverWatched(key);
    }

    /// Stops watching the read permission. If it was revoked, the caller already has its response.
    fn stop_watching(&mut self) {
        if let CompletionAction::DeliverWatched(key) = self.on_completion {
            let log = self.shard.access.waiting_reads.remove(key);
            self.is_answered = log.is_none();
            self.on_completion = log.map_or_default(CompletionAction::Deliver);
        }
    }

    /// Returns the core that executes the request.
    pub(crate) fn shard(&self) -> &Rc<Shard> {
        &self.shard
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn was_forwarded(&self) -> bool {
        self.was_forwarded
    }

    pub(crate) fn is_from_node(&self) -> bool {
        self.is_from_node
    }

    /// Returns the client that sent the request, or `None` if it came from a node or from the server itself.
    pub(crate) fn visitor(&self) -> Option<&Rc<Principal>> {
        self.caller.visitor().filter(|_| !self.is_from_node)
    }

    /// Returns the newest protocol version of the native client that sent the request, or `None` for any other sender.
    pub(crate) fn client_protocol_max(&self) -> Option<u16> {
        self.caller.protocol_max().filter(|_| !self.caller.reads_any_body())
    }

    /// Returns whether the caller no longer wants a response.
    pub(crate) fn is_leaving(&self) -> bool {
        self.caller.is_leaving()
    }

    pub(crate) fn has_made_batches(&self) -> bool {
        self.caller.has_made_batches()
    }

    /// Returns the number of record bytes for which the response has budget.
    pub(crate) fn granted_bytes(&self) -> usize {
        self.granted.get() as usize
    }

    /// Returns the time at which the request arrived.
    pub(crate) fn started(&self) -> Monotonic {
        self.started
    }

    /// Returns whether the sender has already waited for a budget of its own: another core or node, or a listener of
    /// this process. Its client may have no way to learn of a rejection.
    pub(crate) fn is_paced_by_sender(&self) -> bool {
        self.was_forwarded || self.is_from_node || self.has_made_batches()
    }

    /// Holds `bytes` of the core's in-flight budget until the response is sent. Returns false if the budget is
    /// insufficient. A [paced](Self::is_paced_by_sender) request overdraws the budget instead, which delays the next
    /// requests of this core's connections. If it waited, two senders could each hold the budget that the other needs.
    pub(crate) fn hold(&mut self, bytes: usize) -> bool {
        if self.reservation.is_none() && self.is_paced_by_sender() {
            self.reservation
                .insert(self.shard.budgets.in_flight.empty_reservation())
                .resize(bytes as u64);
        } else if self.reservation.is_none() {
            self.reservation = self.shard.budgets.in_flight.try_take(bytes as u64);
        }
        self.reservation.is_some()
    }

    /// Reserves capacity for a response with at most `wanted` bytes of records. First reserves capacity at the
    /// caller, so that a caller that does not read its responses blocks only itself. Then reserves from the core's
    /// budget, which grants each response only a fraction of its free bytes.
    ///
    /// # Errors
    /// Fails if the core's budget stays exhausted for too long, or the caller has disconnected.
    pub(crate) async fn reserve_response_budget(
        &self,
        wanted: u32,
    ) -> Result<BudgetReservation, ErrorReply> {
        let shard = &self.shard;
        let deadline = time::now() + GRANT_WAIT;
        loop {
            if let CompletionAction::DeliverWatched(key) = self.on_completion
                && shard.access.waiting_reads.is_revoked(key)
            {
                return Err(ErrorCode::Denied.into()); // The caller already has its response.
            }
            let relief = shard.core.capacity_released();
            let most =
                (shard.budgets.fetched.free() / FETCH_GRANT_SHARE).max(FETCH_GRANT_BYTES_MIN);
            let bytes = u32::try_from(most).unwrap_or(u32::MAX).min(wanted);
            match self.caller.keep_room(self.number, bytes) {
                CallerCapacity::Reserved => {}
                CallerCapacity::Full(relieved) => {
                    relieved.await;
                    continue;
                }
                CallerCapacity::Closed => return Err(ErrorCode::Internal.into()), // No caller reads this error.
            }
            if let Some(hold) = shard.budgets.fetched.try_take(u64::from(bytes)) {
                self.granted.set(bytes);
                return Ok(hold);
            }
            if shard.budgets.ahead.release_oldest_block() {
                continue;
            }
            if time::timeout_at(deadline, relief).await.is_err() {
                return Err(busy(
                    "the core has reached its limit of fetched bytes buffered for slow readers",
                ));
            }
        }
    }

    /// Reserves capacity for a response that another core produces. This core needs the capacity because it buffers the
    /// response's records until the caller reads them. Returns the granted bytes.
    ///
    /// # Errors
    /// Fails in the same cases as [`PendingRequest::reserve_response_budget`].
    pub(crate) async fn reserve_relay_budget(&mut self, wanted: u32) -> Result<u32, ErrorReply> {
        let room = self.reserve_response_budget(wanted).await?;
        let bytes = u32::try_from(room.bytes()).unwrap_or(wanted);
        self.response_budget = Some(room);
        Ok(bytes)
    }

    /// Waits for `event` until `deadline`, or until the caller disconnects or the core stops.
    pub(crate) async fn wait_for(&self, event: impl Future, deadline: Monotonic) {
        let mut event = pin!(time::timeout_at(deadline, event));
        loop {
            let (stopping, changed) =
                (self.shard.core.lifecycle.changed(), self.caller.changed(&self.shard.core));
            if self.shard.core.phase() >= Phase::Quiesced || self.caller.is_leaving() {
                return;
            }
            if run_until_interrupted(stopping, run_until_interrupted(changed, event.as_mut()))
                .await
                .flatten()
                .is_some()
            {
                return;
            }
        }
    }

    /// Sends the response, after converting its records to a format that the caller can read.
    pub(crate) fn answer(mut self, outcome: Outcome) {
        self.stop_watching();
        let outcome = match (std::mem::take(&mut self.on_completion), self.caller.visitor()) {
            (CompletionAction::Deliver(log), Some(visitor)) => {
                outcome.and_then(|reply| access::deliver(&self.shard, visitor, log, reply))
            }
            (CompletionAction::Charge, Some(visitor)) => {
                outcome.map(|reply| access::charge(&self.shard, visitor, reply))
            }
            (CompletionAction::Record(change), _) => {
                let recording = async move {
                    let error = change.error_in(&outcome);
                    change.record(&self.shard, error).await;
                    self.respond_once(outcome);
                };
                return spawn(recording).detach(); // The task owns the request.
            }
            _ => outcome,
        };
        let reads_all = || self.was_forwarded || self.caller.reads_any_body();
        let reads_large = self.caller.protocol_max().is_none_or(|it| it >= LARGE_RECORDS_VERSION);
        let outcome = match outcome {
            Ok(reply) if !reads_large && large_records::are_in(&reply) => {
                large_records::cut_before_first(reply)
            }
            outcome => outcome,
        };
        match outcome {
            Ok(reply) if conversion::has_kafka_batches(&reply) && !reads_all() => {
                let converting = async move {
                    let reply = conversion::convert_fetch_reply(reply, self.granted_bytes()).await;
                    self.respond_once(Ok(reply));
                };
                spawn(converting).detach(); // The task owns the request.
            }
            outcome => self.respond_once(outcome),
        }
    }

    /// Passes another core's response on to the caller.
    pub(crate) fn relay(mut self, outcome: Result<(Response, Vec<Bytes>), ErrorReply>) {
        let reservation = self.response_budget.take();
        self.answer(outcome.map(|(response, payload)| {
            let payload = Payload::Bytes(payload);
            CoreReply { response, payload, reservation }
        }));
    }

    /// Responds with an error.
    pub(crate) fn refuse(self, error: impl Into<ErrorReply>) {
        self.answer(Err(error.into()));
    }

    fn respond_once(&mut self, outcome: Outcome) {
        if std::mem::replace(&mut self.is_answered, true) {
            return;
        }
        if !self.was_forwarded {
            let metrics = &self.shard.core.metrics;
            match &outcome {
                Ok(_) => metrics.record_request(self.kind, time::now().since(self.started)),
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
        self.stop_watching();
        if !self.is_answered {
            self.respond_once(Err(ErrorCode::Internal.into()));
        }
    }
}
