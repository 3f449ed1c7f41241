//! The send window of one partition, which tracks queued, in-flight and retried batches and their outcomes.
//!
//! Exactly-once delivery depends on three rules, and the tests try to break each of them:
//!
//! 1. A batch gets its *sequence numbers* (counted in records, per producer session) when it is first sent. Batches are
//!    first sent in the order in which they were filled, and an attempt never overtakes an earlier batch. After any
//!    failure the window *drains*: it waits until every in-flight attempt has a response or has lost its connection. It
//!    then resends all unresolved batches in order, with identical bytes.
//! 2. An attempt without a response taints its batch (`unknown`), because a failed connection may still deliver the
//!    batch to the server at any later time. A late delivery is harmless within the same producer session, because the
//!    server detects the duplicate by its sequence number.
//! 3. A batch may therefore move to a new session (be *restamped*) only if it is not tainted. If the session is lost,
//!    tainted batches fail with [`Failure::OutcomeUnknown`], and the others continue in a new session.
//!
//! Rejected alternative: treating a `SequenceGap` as proof that a tainted batch was not appended. It only proves that
//! the batch was not appended *yet*. The bytes from the old connection may still arrive, and a second copy in another
//! session would then be a duplicate.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use fastrand::Rng;
use pyralog_formats::batch::Session;
use pyralog_formats::ids::{PartitionId, SessionId};

use crate::backoff::Backoff;
use crate::dispatch::{Answer, Appended, Attempt, Command, Failure, Ordinal, Outcome, Refusal};

/// While a batch cannot be sent, it stays open for at most the delivery timeout divided by this number. All records of
/// the batch therefore have nearly the same age and can time out together.
const OPEN_SHARE: u32 = 16;

/// The producer settings that apply to its windows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    /// The maximum number of batches in flight, from 1 to [`crate::limits::IN_FLIGHT_MAX`].
    pub(crate) in_flight_max: usize,
    /// The time that an open batch waits for more records.
    pub(crate) linger: Duration,
    /// The time allowed for delivering a record. A batch fails once its last record has waited this long.
    pub(crate) delivery_timeout: Duration,
    /// The timeout for the response to one attempt, after which the connection is reset.
    pub(crate) request_timeout: Duration,
    /// The backoff between attempts.
    pub(crate) backoff: Backoff,
}

impl Policy {
    /// Returns the maximum time that a batch stays open.
    fn open_max(&self) -> Duration {
        self.linger.max(self.delivery_timeout / OPEN_SHARE)
    }
}

/// The state machine's description of a sealed batch. The caller keeps the bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sealed {
    /// The index of the batch within its partition, which the producer counts from zero.
    pub(crate) ordinal: Ordinal,
    /// The number of records, at least one.
    pub(crate) records: u32,
    /// The time at which the first record was added.
    pub(crate) opened: Duration,
}

/// The inputs and the command output that all windows of a producer share.
pub(crate) struct Context<'c> {
    pub(crate) policy: &'c Policy,
    pub(crate) rng: &'c mut Rng,
    pub(crate) now: Duration,
    pub(crate) out: &'c mut Vec<Command>,
}

/// An unresolved batch.
#[derive(Clone, Debug)]
struct Entry {
    sealed: Sealed,
    deadline: Duration,
    /// The producer session and sequence number, assigned when the batch is first sent.
    stamp: Option<Session>,
    /// The attempt that awaits its response, if any.
    in_flight: Option<BatchInFlight>,
    /// The number of attempts so far.
    attempts: u32,
    /// Whether an attempt ended without a response, so that the server may have the batch or may still receive it.
    unknown: bool,
    /// The rejection that caused the last failed attempt. It is reported if the batch times out.
    refusal: Option<Refusal>,
}

/// An attempt that awaits its response.
#[derive(Clone, Copy, Debug)]
struct BatchInFlight {
    attempt: Attempt,
    shard: u16,
    sent: Duration,
    /// Whether all earlier batches were resolved when this attempt was sent. If so, reordering cannot explain a
    /// sequence gap.
    was_first: bool,
    /// Whether a reset of the attempt's connection was already requested.
    reset: bool,
}

/// The sending state of a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Batches are sent normally.
    Flowing,
    /// A batch must be resent, so the window waits until no attempt is in flight.
    Draining,
    /// No attempt is in flight, and all unresolved batches are resent at this time.
    Paused { until: Duration },
}

/// A batch that still accepts records.
#[derive(Clone, Copy, Debug)]
struct OpenBatch {
    ordinal: Ordinal,
    since: Duration,
    /// Whether a caller is waiting for the batch, so that it must not linger.
    urgent: bool,
    /// Whether a `Collect` command was already emitted for the batch.
    collecting: bool,
}

/// The send window of one partition. Invariant: entries are ordered by ordinal, and in the `Flowing` phase the
/// in-flight entries come first.
#[derive(Debug)]
pub(crate) struct Window {
    partition: PartitionId,
    entries: VecDeque<Entry>,
    /// Sealed batches that arrived out of order, before a batch with a lower ordinal. This can happen because batches
    /// arrive in two ways: the task collects some, and the producer hands over others.
    early: BTreeMap<Ordinal, Sealed>,
    next_ordinal: Ordinal,
    open: Option<OpenBatch>,
    session: SessionId,
    next_sequence: u64,
    next_attempt: u64,
    phase: Phase,
    in_flight: usize,
    /// The number of failed rounds since the last acknowledgement.
    failures: u32,
    /// The longest backoff that a response in this round requires, or `None` if none requires one.
    delay: Option<Duration>,
    /// Whether the producer session is lost, so that a new one must start before any batch is resent.
    renew: bool,
}

impl Window {
    pub(crate) fn new(partition: PartitionId, session: SessionId) -> Self {
        assert_ne!(session, SessionId::ZERO, "session id zero means no session");
        Self {
            partition,
            entries: VecDeque::new(),
            early: BTreeMap::new(),
            next_ordinal: Ordinal(0),
            open: None,
            session,
            next_sequence: 0,
            next_attempt: 0,
            phase: Phase::Flowing,
            in_flight: 0,
            failures: 0,
            delay: None,
            renew: false,
        }
    }

    /// Returns whether every batch is resolved and no batch is open.
    pub(crate) fn is_idle(&self) -> bool {
        self.open.is_none() && self.entries.is_empty() && self.early.is_empty()
    }

    /// Records that the producer opened a batch at time `since`.
    pub(crate) fn opened(&mut self, ordinal: Ordinal, since: Duration) {
        if ordinal >= self.next_ordinal && !self.early.contains_key(&ordinal) {
            let open = OpenBatch { ordinal, since, urgent: false, collecting: false };
            self.open = Some(open);
        }
    }

    /// Adds a sealed batch to the window.
    pub(crate) fn sealed(&mut self, cx: &Context<'_>, sealed: Sealed) {
        assert!(sealed.records > 0, "empty batch in partition {}", self.partition);
        assert!(sealed.ordinal >= self.next_ordinal, "{sealed:?} was sealed twice");
        if self.open.is_some_and(|open| open.ordinal <= sealed.ordinal) {
            self.open = None;
        }
        self.early.insert(sealed.ordinal, sealed);
        while let Some(next) = self.early.remove(&self.next_ordinal) {
            self.next_ordinal = self.next_ordinal.next();
            self.entries.push_back(Entry {
                sealed: next,
                // The deadline counts from the last record, which was added just now.
                deadline: cx.now + cx.policy.delivery_timeout,
                stamp: None,
                in_flight: None,
                attempts: 0,
                unknown: false,
                refusal: None,
            });
        }
    }

    /// Marks the open batch as urgent, because a caller is waiting for all records sent so far.
    pub(crate) fn mark_open_batch_urgent(&mut self) {
        if let Some(open) = &mut self.open {
            open.urgent = true;
        }
    }

    /// Handles the result of an attempt. Returns whether the partition's route may be stale. Late responses for batches
    /// that are already resolved are ignored.
    pub(crate) fn answered(
        &mut self,
        cx: &mut Context<'_>,
        ordinal: Ordinal,
        attempt: Attempt,
        answer: Answer,
    ) -> bool {
        let expected = |entry: &Entry| entry.sealed.ordinal == ordinal;
        let Some(index) = self.entries.iter().position(expected) else { return false };
        let flight = match self.entries[index].in_flight {
            Some(flight) if flight.attempt == attempt => flight,
            _ => return false,
        };
        self.entries[index].in_flight = None;
        self.in_flight -= 1;
        match answer {
            Answer::Appended(appended) => {
                self.delivered(cx, index, appended);
                false
            }
            Answer::Lost => {
                self.entries[index].unknown = true;
                self.schedule_resend(Duration::ZERO);
                true
            }
            Answer::Unsent => {
                self.schedule_resend(Duration::ZERO);
                true
            }
            Answer::Refused(refusal) => self.refused(cx, index, flight.was_first, refusal),
        }
    }

    fn delivered(&mut self, cx: &mut Context<'_>, index: usize, appended: Appended) {
        self.failures = 0;
        self.resolve(cx, index, Outcome::Appended(appended));
    }

    /// Handles a rejection by the server, as described by the table in `docs/clients/rust.md`.
    fn refused(&mut self, cx: &mut Context<'_>, index: usize, led: bool, refusal: Refusal) -> bool {
        let mut stale = false;
        match &refusal {
            Refusal::Later { after } => self.schedule_resend(cx.policy.backoff.min.max(*after)),
            Refusal::NoSpace(_) => self.schedule_resend(cx.policy.backoff.min),
            Refusal::Elsewhere => {
                stale = true;
                self.schedule_resend(Duration::ZERO);
            }
            // If an earlier batch was unresolved when this attempt was sent, keep the producer session, because
            // reordering can explain either error. For `SessionLost`, the server may not have received the session's
            // first batch yet.
            Refusal::Gap { .. } | Refusal::SessionLost => {
                self.renew |= led;
                self.schedule_resend(Duration::ZERO);
            }
            Refusal::MaybeAppended(_) => {
                self.entries[index].unknown = true;
                self.schedule_resend(Duration::ZERO);
            }
            Refusal::Final(reply) => {
                // The rejection applies only to this attempt. An earlier attempt without a response may have succeeded.
                let entry = &self.entries[index];
                let failure = if entry.unknown {
                    Failure::OutcomeUnknown { attempts: entry.attempts }
                } else {
                    Failure::Refused(reply.clone())
                };
                self.resolve(cx, index, Outcome::Failed(failure));
                return false;
            }
        }
        self.entries[index].refusal = Some(refusal);
        stale
    }

    /// Schedules all unresolved batches to be resent after `delay`, which the backoff may extend.
    fn schedule_resend(&mut self, delay: Duration) {
        self.phase = Phase::Draining;
        if !delay.is_zero() {
            self.delay = Some(self.delay.map_or(delay, |known| known.max(delay)));
        }
    }

    /// Fails all unresolved batches, because the partition no longer exists.
    pub(crate) fn fail_all(&mut self, cx: &mut Context<'_>, failure: &Failure) {
        while !self.entries.is_empty() {
            let entry = &mut self.entries[0];
            let flying = entry.in_flight.take().is_some();
            let ends = if entry.unknown || flying {
                Failure::OutcomeUnknown { attempts: entry.attempts }
            } else {
                failure.clone()
            };
            self.in_flight -= usize::from(flying);
            self.resolve(cx, 0, Outcome::Failed(ends));
        }
    }

    fn resolve(&mut self, cx: &mut Context<'_>, index: usize, outcome: Outcome) {
        let entry = self.entries.remove(index).expect("the caller looked up the index");
        assert!(entry.in_flight.is_none(), "{:?} is resolved while it is in flight", entry.sealed);
        let (partition, ordinal) = (self.partition, entry.sealed.ordinal);
        cx.out.push(Command::Resolve { partition, ordinal, outcome });
    }

    /// Performs all actions that are due: expires overdue batches, sends batches, and requests the open batch.
    pub(crate) fn advance(&mut self, cx: &mut Context<'_>, route: Option<u16>) {
        self.expire(cx);
        self.reset_overdue_connections(cx);
        if self.phase == Phase::Draining && self.in_flight == 0 {
            self.drained(cx);
        }
        if let Phase::Paused { until } = self.phase
            && cx.now >= until
        {
            self.phase = Phase::Flowing;
        }
        let flowing = self.phase == Phase::Flowing;
        if let Some(shard) = route
            && flowing
        {
            self.send(cx, shard);
        }
        self.collect(cx, flowing && route.is_some());
        assert!(
            self.in_flight <= cx.policy.in_flight_max,
            "too many batches in flight: {}",
            self.in_flight
        );
    }

    /// Fails batches whose deadline has passed. An attempt in flight is abandoned, and its late response is ignored.
    fn expire(&mut self, cx: &mut Context<'_>) {
        while let Some(entry) = self.entries.front_mut()
            && entry.deadline <= cx.now
        {
            let flying = entry.in_flight.take().is_some();
            let failure = Failure::TimedOut {
                attempts: entry.attempts,
                maybe_appended: flying || entry.unknown,
                refusal: entry.refusal.take(),
            };
            self.in_flight -= usize::from(flying);
            self.resolve(cx, 0, Outcome::Failed(failure));
        }
    }

    /// Emits a reset for each connection with an overdue response. Its attempts then end as lost.
    fn reset_overdue_connections(&mut self, cx: &mut Context<'_>) {
        let near = self.entries.iter_mut().take(cx.policy.in_flight_max);
        for flight in near.filter_map(|entry| entry.in_flight.as_mut()) {
            if !flight.reset && flight.sent + cx.policy.request_timeout <= cx.now {
                flight.reset = true;
                cx.out.push(Command::Reset { shard: flight.shard });
            }
        }
    }

    /// Finishes draining after a failure: starts a new producer session if necessary, then backs off.
    fn drained(&mut self, cx: &mut Context<'_>) {
        if std::mem::take(&mut self.renew) {
            self.begin_session(cx);
        }
        // The first retry is immediate unless the server has requested a delay. The cause is then reordering or a change
        // of leader, and any node holds an append until the partition has a new leader.
        let wanted = self.delay.take();
        let grown = cx.policy.backoff.delay(self.failures, cx.rng);
        let first = wanted
            .map_or(Duration::ZERO, |delay| Backoff { min: delay, max: delay }.delay(1, cx.rng));
        self.failures = self.failures.saturating_add(1);
        self.phase = Phase::Paused { until: cx.now + grown.max(first) };
    }

    /// Starts a new producer session, following rule 3 in the module documentation. Tainted batches fail, and the other
    /// batches lose their sequence numbers.
    fn begin_session(&mut self, cx: &mut Context<'_>) {
        assert_eq!(self.in_flight, 0, "a session ends only when nothing is in flight");
        self.session = session_id(cx.rng);
        self.next_sequence = 0;
        let mut index = 0;
        while let Some(entry) = self.entries.get_mut(index) {
            if entry.unknown {
                let failure = Failure::OutcomeUnknown { attempts: entry.attempts };
                self.resolve(cx, index, Outcome::Failed(failure));
            } else {
                entry.stamp = None;
                index += 1;
            }
        }
    }

    /// Sends batches in order while the window has room.
    fn send(&mut self, cx: &mut Context<'_>, shard: u16) {
        let mut was_first = true;
        for entry in &mut self.entries {
            if self.in_flight == cx.policy.in_flight_max {
                return;
            }
            if entry.in_flight.is_none() {
                let fresh = entry.stamp.is_none();
                let session = *entry.stamp.get_or_insert(Session {
                    id: self.session,
                    epoch: 0,
                    first_sequence: self.next_sequence,
                });
                if fresh {
                    self.next_sequence += u64::from(entry.sealed.records);
                }
                let attempt = Attempt(self.next_attempt);
                self.next_attempt += 1;
                entry.attempts += 1;
                entry.in_flight =
                    Some(BatchInFlight { attempt, shard, sent: cx.now, was_first, reset: false });
                self.in_flight += 1;
                cx.out.push(Command::Send {
                    partition: self.partition,
                    ordinal: entry.sealed.ordinal,
                    attempt,
                    shard,
                    stamp: fresh.then_some(session),
                });
            }
            was_first = false;
        }
    }

    /// Requests the open batch once waiting for more records has no benefit.
    fn collect(&mut self, cx: &mut Context<'_>, can_send: bool) {
        let unsent = self.entries.len() > self.in_flight || !self.early.is_empty();
        let room = can_send && !unsent && self.in_flight < cx.policy.in_flight_max;
        let quiet = self.in_flight == 0;
        let Some(open) = &mut self.open else { return };
        let waited = match cx.policy.linger {
            Duration::ZERO => quiet,
            linger => cx.now >= open.since + linger,
        };
        let overdue = cx.now >= open.since + cx.policy.open_max();
        if !open.collecting && (overdue || open.urgent || (room && waited)) {
            open.collecting = true;
            let (partition, ordinal) = (self.partition, open.ordinal);
            cx.out.push(Command::Collect { partition, ordinal });
        }
    }

    /// Returns the time at which [`Window::advance`] must be called again, unless an event comes first.
    pub(crate) fn due(&self, policy: &Policy, now: Duration) -> Option<Duration> {
        let deadline = self.entries.front().map(|entry| entry.deadline);
        let overdue = self
            .entries
            .iter()
            .take(policy.in_flight_max)
            .filter_map(|entry| entry.in_flight.as_ref())
            .filter(|flight| !flight.reset)
            .map(|flight| flight.sent + policy.request_timeout)
            .min();
        let paused = match self.phase {
            Phase::Paused { until } => Some(until),
            Phase::Flowing | Phase::Draining => None,
        };
        let linger = self.open.filter(|open| !open.collecting).map(|open| {
            // If the linger time has already passed, something else is blocking the batch, and an event will signal
            // when it is unblocked. The timer then only enforces the maximum time that a batch stays open.
            let lingered = open.since + policy.linger;
            if lingered > now { lingered } else { open.since + policy.open_max() }
        });
        [deadline, overdue, paused, linger].into_iter().flatten().min()
    }
}

/// Returns a random nonzero session id from the producer's generator.
pub(crate) fn session_id(rng: &mut Rng) -> SessionId {
    SessionId::new(rng.u64(1..))
}
