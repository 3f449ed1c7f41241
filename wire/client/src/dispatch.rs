//! The producer's state machine: the routes, windows and timers of all partitions of one log.
//!
//! The state machine makes the decisions and the I/O layer (`producer`) executes them. The state machine has no clock,
//! entropy source or batch data. Batches are identified by partition and [`Ordinal`], times are relative to the start
//! of the producer, and the caller seeds the random number generator.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use fastrand::Rng;
use pyralog_formats::batch::Session;
use pyralog_formats::ids::{Offset, PartitionId, Timestamp};
use pyralog_wire::message::{Reply, Response};
use pyralog_wire::{ErrorCode, ErrorDetail, ErrorReply, Retry};

use crate::window::{Context, Policy, Sealed, Window, session_id};

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;

/// The index of a batch among the batches of its partition, assigned by the producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ordinal(pub(crate) u64);

impl Ordinal {
    /// Returns the next ordinal.
    ///
    /// # Panics
    /// Panics after 2^64 batches, which does not happen in practice.
    #[must_use]
    pub(crate) const fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("a producer sends fewer than 2^64 batches"))
    }
}

/// The id of one attempt to send a batch, unique within the partition. It distinguishes late responses from current
/// ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Attempt(pub(crate) u64);

/// The location of an acknowledged batch in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The offset of the first record.
    pub base_offset: Offset,
    /// The time at which the owner of the partition appended the batch.
    pub append_time: Timestamp,
    /// Whether an earlier attempt had already succeeded. If so, the offset is that of the earlier attempt.
    pub duplicate: bool,
}

/// The result of one attempt to send a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The server acknowledged the batch.
    Appended(Appended),
    /// The server rejected the batch.
    Refused(Refusal),
    /// The connection closed before the response. The server may have received the batch, or may still receive it.
    Lost,
    /// The request was not completely written to the socket.
    Unsent,
}

impl From<Reply> for Answer {
    /// Classifies the server's response to an append.
    fn from(reply: Reply) -> Self {
        match reply {
            Reply::Done(Response::Append(appended) | Response::AppendFenced(appended)) => {
                Self::Appended(Appended {
                    base_offset: appended.base_offset,
                    append_time: appended.append_time,
                    duplicate: appended.duplicate,
                })
            }
            Reply::Refused(reply) => Self::Refused(Refusal::from(reply)),
            Reply::Done(_) => {
                let text = "the server sent an unexpected response to an append";
                let reply = ErrorReply::new(ErrorCode::Internal, text);
                Self::Refused(Refusal::MaybeAppended(reply))
            }
        }
    }
}

/// The reason why the server rejected an append, classified by the action that the client takes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// The batch was not appended. A later retry may succeed.
    Later {
        /// The minimum time to wait before the retry.
        after: Duration,
    },
    /// The batch was not appended. A retry may succeed once disk space is freed on the server.
    NoSpace(ErrorReply),
    /// The batch was not appended. Refresh the routes, then send it again.
    Elsewhere,
    /// The batch was not appended, because an earlier batch of the producer session is missing.
    Gap {
        /// The sequence number that the server expects next.
        expected: u64,
    },
    /// This attempt did not append the batch, because the server has forgotten the producer session or never knew it.
    SessionLost,
    /// The server does not know whether the batch was appended.
    MaybeAppended(ErrorReply),
    /// The batch was not appended, and no retry can succeed.
    Final(ErrorReply),
}

impl From<ErrorReply> for Refusal {
    fn from(reply: ErrorReply) -> Self {
        match (reply.code(), reply.detail) {
            (Some(ErrorCode::SequenceGap), ErrorDetail::SequenceGap { expected }) => {
                Self::Gap { expected }
            }
            (Some(ErrorCode::SequenceGap), _) => Self::Gap { expected: 0 },
            (
                Some(
                    ErrorCode::UnknownSession
                    | ErrorCode::SessionFenced
                    | ErrorCode::DuplicateTooOld,
                ),
                _,
            ) => Self::SessionLost,
            (Some(ErrorCode::NoSpace), _) => Self::NoSpace(reply),
            (_, ErrorDetail::RetryAfter { ms }) => Self::Later { after: Duration::from_millis(ms) },
            _ => match reply.retry {
                Retry::Never => Self::Final(reply),
                Retry::Same | Retry::AfterDelay => Self::Later { after: Duration::ZERO },
                Retry::AfterRefresh => Self::Elsewhere,
                Retry::UnknownOutcome => Self::MaybeAppended(reply),
            },
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Later { .. } => formatter.write_str("the server was busy"),
            Self::Elsewhere => formatter.write_str(
                "the partition had no reachable leader, as when too many of its nodes are down",
            ),
            Self::Gap { expected } => {
                write!(formatter, "the server expected sequence number {expected}")
            }
            Self::SessionLost => formatter.write_str("the server had lost the producer session"),
            Self::NoSpace(reply) | Self::MaybeAppended(reply) | Self::Final(reply) => {
                reply.fmt(formatter)
            }
        }
    }
}

/// The final outcome of a batch. Every batch gets exactly one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Each record of the batch is in the log exactly once.
    Appended(Appended),
    /// The batch failed and is not retried.
    Failed(Failure),
}

/// The reason why a batch failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub(crate) enum Failure {
    /// The delivery timeout expired.
    TimedOut {
        /// The number of times that the batch was sent.
        attempts: u32,
        /// Whether the records may be in the log, or may still be appended.
        maybe_appended: bool,
        /// The server's last rejection, if any.
        refusal: Option<Refusal>,
    },
    /// The server lost the producer session after an attempt that got no response. Sending the batch again could
    /// duplicate its records.
    OutcomeUnknown {
        /// The number of times that the batch was sent.
        attempts: u32,
    },
    /// The server rejected the batch permanently. Its records are not in the log.
    Refused(ErrorReply),
    /// The log no longer exists.
    LogGone,
    /// A different log now has this name.
    LogReplaced,
}

/// An input to the producer's state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The producer opened a new batch.
    Opened {
        /// The partition of the batch.
        partition: PartitionId,
        /// The index of the batch within its partition.
        ordinal: Ordinal,
        /// The time at which the batch was opened.
        since: Duration,
    },
    /// A batch accepts no more records, because it is full or was collected.
    Sealed {
        /// The partition of the batch.
        partition: PartitionId,
        /// The description of the batch.
        batch: Sealed,
    },
    /// An attempt to send a batch has finished.
    Answered {
        /// The partition of the batch.
        partition: PartitionId,
        /// The index of the batch within its partition.
        ordinal: Ordinal,
        /// The attempt that finished.
        attempt: Attempt,
        /// The result of the attempt.
        answer: Answer,
    },
    /// A route refresh returned the shard that owns each partition.
    Routed {
        /// The owning shards, indexed by partition. Partitions beyond the end of the list currently have no owner.
        shards: Vec<u16>,
    },
    /// A route refresh failed and must be retried later.
    Unrouted,
    /// The log no longer exists.
    LogGone,
    /// A different log now has this name.
    LogReplaced,
    /// The application is waiting for the outcome of all records sent so far.
    Flush,
    /// Time has advanced.
    Tick,
}

/// An action that the state machine's caller must execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// Take the open batch from the producer and seal it. If the producer is adding a record to the batch, take the
    /// batch as soon as the record is added.
    Collect {
        /// The partition of the batch.
        partition: PartitionId,
        /// The index of the batch within its partition. If that batch is already sealed, do nothing.
        ordinal: Ordinal,
    },
    /// Send a batch. The attempts of a partition must be sent in the order of their commands.
    Send {
        /// The partition of the batch.
        partition: PartitionId,
        /// The index of the batch within its partition.
        ordinal: Ordinal,
        /// The id of the attempt, to report with its result.
        attempt: Attempt,
        /// The destination shard.
        shard: u16,
        /// The producer session and sequence number to write into the batch before sending. `None` leaves its bytes
        /// unchanged.
        stamp: Option<Session>,
    },
    /// Report the final outcome of the batch, which can then be released.
    Resolve {
        /// The partition of the batch.
        partition: PartitionId,
        /// The index of the batch within its partition.
        ordinal: Ordinal,
        /// The outcome of the batch.
        outcome: Outcome,
    },
    /// Close the connection to this shard, because a response is overdue.
    Reset {
        /// The unresponsive shard.
        shard: u16,
    },
    /// Request the current routes of the log.
    Refresh,
}

/// The state of the route refresh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refresh {
    Idle,
    InFlight,
    /// The refresh is retried at this time.
    RetryAt(Duration),
}

/// The producer's state machine. Invariant: every sealed batch is resolved exactly once.
#[derive(Debug)]
pub(crate) struct Dispatcher {
    policy: Policy,
    rng: Rng,
    windows: Vec<Window>,
    /// The shard that owns each partition, or `None` if the route is unknown or may be stale.
    routes: Vec<Option<u16>>,
    /// The next wakeup time of each window. `timers` holds the same times in sorted order.
    due: Vec<Option<Duration>>,
    timers: BTreeSet<(Duration, PartitionId)>,
    refresh: Refresh,
    refresh_failures: u32,
    /// The error with which all batches fail, once the log has been deleted or replaced.
    log_failure: Option<Failure>,
}

impl Dispatcher {
    /// Creates a dispatcher for a log whose partition `i` is owned by `shards[i]`. `rng` supplies producer session ids
    /// and jitter. For exactly-once delivery, `rng` must be seeded with real entropy.
    ///
    /// # Panics
    /// Panics if the number of partitions does not fit in a `u32`. No log has that many.
    #[must_use]
    pub(crate) fn new(policy: Policy, shards: &[u16], mut rng: Rng) -> Self {
        let session = session_id(&mut rng);
        let partitions = u32::try_from(shards.len()).expect("a log has at most 1024 partitions");
        let window = |partition| Window::new(PartitionId::new(partition), session);
        Self {
            policy,
            rng,
            windows: (0..partitions).map(window).collect(),
            routes: shards.iter().copied().map(Some).collect(),
            due: vec![None; shards.len()],
            timers: BTreeSet::new(),
            refresh: Refresh::Idle,
            refresh_failures: 0,
            log_failure: None,
        }
    }

    /// Returns whether every batch is resolved and no batch is open.
    #[must_use]
    pub(crate) fn is_idle(&self) -> bool {
        self.windows.iter().all(Window::is_idle)
    }

    /// Returns the time at which to send [`Event::Tick`], unless another event comes first.
    #[must_use]
    pub(crate) fn due(&self) -> Option<Duration> {
        let refresh = match self.refresh {
            Refresh::RetryAt(at) => Some(at),
            Refresh::Idle | Refresh::InFlight => None,
        };
        let window = self.timers.first().map(|(at, _)| *at);
        refresh.into_iter().chain(window).min()
    }

    /// Handles an event at time `now`, measured from the start of the producer, and appends the resulting commands to
    /// `out`.
    ///
    /// # Panics
    /// Panics if the event names a partition that the log does not have, or seals a batch twice.
    pub(crate) fn handle(&mut self, now: Duration, event: Event, out: &mut Vec<Command>) {
        match event {
            Event::Opened { partition, ordinal, since } => {
                self.windows[index(partition)].opened(ordinal, since);
                self.advance(now, partition, out);
            }
            Event::Sealed { partition, batch } => {
                let (window, cx) = self.window(now, partition, out);
                window.sealed(&cx, batch);
                self.advance(now, partition, out);
            }
            Event::Answered { partition, ordinal, attempt, answer } => {
                let (window, mut cx) = self.window(now, partition, out);
                if window.answered(&mut cx, ordinal, attempt, answer) {
                    self.invalidate_route(partition, out);
                }
                self.advance(now, partition, out);
            }
            Event::Routed { shards } => self.routed(now, &shards, out),
            Event::Unrouted => self.unrouted(now),
            Event::LogGone => self.fail_all_partitions(now, Failure::LogGone, out),
            Event::LogReplaced => self.fail_all_partitions(now, Failure::LogReplaced, out),
            Event::Flush => {
                self.windows.iter_mut().for_each(Window::mark_open_batch_urgent);
                self.advance_all(now, out);
            }
            Event::Tick => {}
        }
        self.run_timers(now, out);
    }

    fn window<'m>(
        &'m mut self,
        now: Duration,
        partition: PartitionId,
        out: &'m mut Vec<Command>,
    ) -> (&'m mut Window, Context<'m>) {
        let cx = Context { policy: &self.policy, rng: &mut self.rng, now, out };
        (&mut self.windows[index(partition)], cx)
    }

    /// Marks the route of a partition as possibly stale. Nothing is sent to the partition until a refresh confirms the
    /// route.
    fn invalidate_route(&mut self, partition: PartitionId, out: &mut Vec<Command>) {
        self.routes[index(partition)] = None;
        if self.refresh == Refresh::Idle && self.log_failure.is_none() {
            self.refresh = Refresh::InFlight;
            out.push(Command::Refresh);
        }
    }

    fn routed(&mut self, now: Duration, shards: &[u16], out: &mut Vec<Command>) {
        for (route, shard) in self.routes.iter_mut().zip(shards) {
            *route = Some(*shard);
        }
        // Add a window for each partition that was added to the log.
        for shard in shards.iter().skip(self.routes.len()) {
            let partition =
                u32::try_from(self.windows.len()).expect("a log has at most 1024 partitions");
            let session = session_id(&mut self.rng);
            self.windows.push(Window::new(PartitionId::new(partition), session));
            self.routes.push(Some(*shard));
            self.due.push(None);
        }
        if shards.len() < self.routes.len() {
            self.unrouted(now);
        } else {
            self.refresh = Refresh::Idle;
            self.refresh_failures = 0;
        }
        self.advance_all(now, out);
    }

    /// Fails all current and future batches, because the log was deleted or replaced.
    fn fail_all_partitions(&mut self, now: Duration, failure: Failure, out: &mut Vec<Command>) {
        self.log_failure = Some(failure);
        self.refresh = Refresh::Idle;
        self.advance_all(now, out);
    }

    fn unrouted(&mut self, now: Duration) {
        self.refresh_failures = self.refresh_failures.saturating_add(1);
        let delay = self.policy.backoff.delay(self.refresh_failures, &mut self.rng);
        self.refresh = Refresh::RetryAt(now + delay);
    }

    fn advance_all(&mut self, now: Duration, out: &mut Vec<Command>) {
        for partition in 0..self.windows.len() {
            let partition = u32::try_from(partition).expect("a log has at most 1024 partitions");
            self.advance(now, PartitionId::new(partition), out);
        }
    }

    /// Advances the window of a partition, then updates its wakeup time.
    fn advance(&mut self, now: Duration, partition: PartitionId, out: &mut Vec<Command>) {
        let at = index(partition);
        let (gone, route) = (self.log_failure.clone(), self.routes[at]);
        let (window, mut cx) = self.window(now, partition, out);
        if let Some(failure) = &gone {
            window.fail_all(&mut cx, failure);
            // The open batch will fail too, so it need not wait for more records.
            window.mark_open_batch_urgent();
        }
        window.advance(&mut cx, route);
        let due = self.windows[at].due(&self.policy, now);
        if self.due[at] != due {
            if let Some(old) = self.due[at] {
                self.timers.remove(&(old, partition));
            }
            if let Some(new) = due {
                self.timers.insert((new, partition));
            }
            self.due[at] = due;
        }
    }

    fn run_timers(&mut self, now: Duration, out: &mut Vec<Command>) {
        if let Refresh::RetryAt(at) = self.refresh
            && at <= now
        {
            self.refresh = Refresh::InFlight;
            out.push(Command::Refresh);
        }
        // Limit the iterations to the number of send windows, so that a window that stays due at `now` cannot make the
        // loop spin forever.
        let mut looked_at = 0;
        while let Some((at, partition)) = self.timers.first().copied()
            && at <= now
            && looked_at <= self.windows.len()
        {
            looked_at += 1;
            self.advance(now, partition, out);
        }
    }
}

fn index(partition: PartitionId) -> usize {
    partition.get() as usize
}
