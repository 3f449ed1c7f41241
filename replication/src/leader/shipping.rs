//! The leader's task that replicates the log to one follower.

use std::convert::Infallible;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, LocalBoxFuture, select};
use futures_util::stream::FuturesUnordered;
use pyralog_log::backoff::Backoff;
use pyralog_log::batch::{Item, Items};
use pyralog_log::durability::Durability;
use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::limits::{APPEND_BYTES_MAX, GATHER_LARGE_BYTES};
use pyralog_log::partition::{PartitionReadResult, ReadError};
use pyralog_runtime::buffer::Slice;
use pyralog_runtime::time::{self, Monotonic};

use super::{EpochState, FollowError, Leader, Log, Peer, Position};
use crate::chain::Hop;

/// Maximum bytes of batches in a message, unless a single append is larger. It equals the size of a partition's largest
/// write group.
const MESSAGE_BYTES_MAX: usize = GATHER_LARGE_BYTES;
/// No further batches are sent while this many bytes are in flight to a follower. A disk that writes 2 GB/s needs 4 ms
/// for these 8 MiB.
const IN_FLIGHT_BYTES_MAX: usize = 8 << 20;
/// Idle time after which the commit point is sent in a separate message. No client waits for that message.
const COMMIT_AFTER: Duration = Duration::from_millis(50);
/// The backoff between failed calls. `LeaderHandle::retry_followers` ends a backoff early.
const BACKOFF: Backoff = Backoff { min: Duration::from_millis(1), max: Duration::from_secs(5) };
/// Number of consecutive failures that are tolerated before a warning is logged. A restart or an election causes one or
/// two.
const FAILURES_BEFORE_WARNING: u32 = 3;

/// Maximum time that a follower may lag, in multiples of `Leadership::silence`. After this time, appends with
/// `acks=all` stop waiting for the follower. The limit is needed because a follower with a stalled disk still responds
/// to the leader, so it never counts as unresponsive.
const LAG_TIMEOUTS: u32 = 3;

/// An event that the replication task waits for, in addition to changes of the log.
enum Event {
    /// A read of the next records to send has completed.
    Read(Result<PartitionReadResult, ReadError>),
    /// The follower responded to a message that held `bytes` bytes of batches.
    AppendResponse { bytes: usize, level: Durability, answer: Result<Position, FollowError> },
    /// No record has arrived for `COMMIT_AFTER`.
    Idle,
    /// The follower responded to an update of the commit point and the low watermark.
    CommitResponse { committed: Offset, low: Offset, answer: Result<(), FollowError> },
}

/// The state of replication to one follower.
struct ReplicationStream<'a> {
    leader: &'a Leader,
    peer: &'a Peer,
    /// The follower that forwards the records, or `None` if the leader sends them itself.
    via: Option<&'a Peer>,
    events: FuturesUnordered<LocalBoxFuture<'a, Event>>,
    /// Every record below this offset has been sent.
    next: Offset,
    /// The batches read so far of an append that has only been read in part.
    partial_append: Vec<Slice>,
    /// Every record below this offset has been read.
    read: Offset,
    is_reading: bool,
    is_sending_commit: bool,
    awaits_idle: bool,
    /// The number of messages in flight.
    in_flight: usize,
    /// The bytes of batches in flight.
    in_flight_bytes: usize,
    /// An offset that the follower has not reached yet, and the time since which the follower has lagged behind that
    /// offset.
    lag: Option<(Offset, Monotonic)>,
}

impl Leader {
    /// Makes a replica follow this leader, and replicates the log to it until the epoch ends.
    pub(super) async fn replicate_to_follower(self: Rc<Self>, at: usize) {
        let peer = &self.peers[at];
        let epoch = self.leadership.epoch;
        loop {
            let result = if peer.is_following.get() {
                ReplicationStream::new(&self, peer).run().await.map(|never| match never {})
            } else {
                self.send_follow_request(peer).await
            };
            let Err(error) = result else { continue };
            peer.is_caught_up.set(false);
            if peer.is_in_sync.replace(false) {
                self.advance();
            }
            self.update_responsiveness(peer, error != FollowError::Unreachable);
            match &error {
                FollowError::WrongEpoch { current } if *current >= epoch => {
                    return self.resign("a replica reported a later epoch").await;
                }
                // The replica was restarted or reopened, and is waiting for a leader.
                FollowError::WrongEpoch { .. } | FollowError::Refused(_) => {
                    peer.is_following.set(false);
                }
                FollowError::OffsetMismatch { expected } => peer.end.set(*expected),
                FollowError::Unreachable => {}
            }
            if !self.commit_point.borrow().includes(peer.node) {
                return; // The replica has moved to another node.
            }
            if !self.has_usable_quorum() {
                let is_damaged = self.peers.iter().any(|peer| peer.needs_corrupt_records.get());
                let damaged = "too many replicas need records that are corrupt on the leader";
                let reason = if is_damaged { damaged } else { "too few replicas respond" };
                return self.resign(reason).await;
            }
            let failures = peer.failures.replace(peer.failures.get().saturating_add(1));
            if failures == FAILURES_BEFORE_WARNING {
                tracing::warn!(partition = ?self.partition, node = %peer.node, %error, "replication to a follower failed; will retry");
            }
            // Quick retries to a dead node would take a fifth of the CPU time while thousands of partitions fail over.
            let pause = if peer.follower.is_down() {
                BACKOFF.max
            } else {
                BACKOFF.delay_without_jitter(peer.failures.get())
            };
            // Retry whether the backoff has elapsed or was ended early.
            time::timeout(pause, self.retry_now.listen()).await.ok();
        }
    }

    /// Returns the follower that should forward records to `peer`: the nearest earlier one in the chain that is in sync.
    fn predecessor(&self, peer: &Peer) -> Option<&Peer> {
        if !self.is_chain.get() || time::now() < peer.direct_until.get() {
            return None;
        }
        let point = self.commit_point.borrow();
        let earlier = self.peers.iter().take_while(|it| it.node != peer.node);
        earlier.filter(|it| it.is_in_sync.get() && point.includes(it.node)).last()
    }

    async fn send_follow_request(&self, peer: &Peer) -> Result<(), FollowError> {
        peer.record_call_start();
        let leader = self.partition.history_for_followers().await;
        let position = peer.follower.follow(self.leadership.epoch, leader).await?;
        self.update_responsiveness(peer, true);
        peer.is_following.set(true);
        // The follower may have lost state that it reported earlier.
        peer.reached.take();
        peer.sent_commit.take();
        peer.low.take();
        peer.record_position(position, Durability::Synced);
        self.advance();
        Ok(())
    }
}

impl<'a> ReplicationStream<'a> {
    fn new(leader: &'a Leader, peer: &'a Peer) -> Self {
        Self {
            leader,
            peer,
            via: None,
            events: FuturesUnordered::new(),
            next: peer.end.get(),
            partial_append: Vec::new(),
            read: peer.end.get(),
            is_reading: false,
            is_sending_commit: false,
            awaits_idle: false,
            in_flight: 0,
            in_flight_bytes: 0,
            lag: None,
        }
    }

    /// Replicates until a call fails.
    async fn run(mut self) -> Result<Infallible, FollowError> {
        loop {
            let moved = self.leader.moved.listen();
            if !self.peer.is_following.get() {
                return Err(FollowError::WrongEpoch { current: Epoch::ZERO });
            }
            self.start_next_step();
            self.check_invariants();
            if self.events.is_empty() {
                moved.await;
                continue;
            }
            let event = match select(self.events.next(), moved).await {
                Either::Left((event, _)) => event,
                Either::Right(_) => None,
            };
            if let Some(event) = event {
                self.handle(event)?;
            }
        }
    }

    /// Checks that the stream sends only what it has read, and that an event will end each of its waits.
    fn check_invariants(&self) {
        assert!(self.next <= self.read, "sent up to {}, but read up to {}", self.next, self.read);
        let waits = self.in_flight + usize::from(self.is_reading) + usize::from(self.awaits_idle);
        assert_eq!(waits, self.events.len(), "each call, read and timer must have one event");
        assert!(self.in_flight > 0 || self.in_flight_bytes == 0, "bytes in flight have no call");
        assert!(self.in_flight > 0 || !self.is_sending_commit, "the commit point has no call");
    }

    /// Starts the next read, message or timer, if one is due.
    fn start_next_step(&mut self) {
        let log = self.leader.log.get();
        let peer = self.peer;
        let is_caught_up = self.next >= log.sendable_end;
        let is_moving = self.leader.leadership.drops_replica
            && self.leader.state.get() != EpochState::Established;
        if peer.is_caught_up.replace(is_caught_up) != is_caught_up && is_moving {
            self.leader.advance(); // An idle partition has no later event that would end the move.
        }
        let has_caught_up = peer.position(log.level).reached >= log.committed;
        if peer.is_caught_up.get() && has_caught_up && peer.failures.get() == 0 {
            peer.is_in_sync.set(true);
        }
        // Send the low watermark even under load: producers may write for hours without a pause, and the follower's
        // disk must not fill up.
        let began = self.leader.commit_point.borrow().began();
        let can_remove = peer.position(log.level).reached >= log.removing && log.committed >= began;
        if peer.low.get() < log.removing && can_remove && !self.is_sending_commit {
            self.send_commit_point(log.removing);
        }
        if self.is_reading {
            return;
        }
        if self.next < log.sendable_end {
            if self.in_flight_bytes < IN_FLIGHT_BYTES_MAX && self.choose_path() {
                self.is_reading = true;
                // The first batch may start below the low watermark.
                let from = self.read.max(log.low);
                let room =
                    MESSAGE_BYTES_MAX.min(APPEND_BYTES_MAX.saturating_sub(self.held_bytes()));
                let read = self.leader.partition.read_appended(from, room);
                self.events.push(Box::pin(async { Event::Read(read.await) }));
            }
        } else if self.in_flight > 0 {
            // Wait for the pending response, which may make another message unnecessary.
        } else if peer.position(log.level).reached < self.next {
            // The follower's disk is slow, or a producer requested a higher durability level than the log's. Poll the
            // follower's progress.
            self.send(self.next..self.next, Vec::new());
        } else if peer.sent_commit.get() != log.committed && !self.awaits_idle {
            self.awaits_idle = true;
            self.events.push(Box::pin(async {
                time::sleep(COMMIT_AFTER).await;
                Event::Idle
            }));
        }
    }

    /// Selects the sender of the next records. Returns `false` while they could overtake records on another path.
    fn choose_path(&mut self) -> bool {
        let wanted = self.leader.predecessor(self.peer);
        if self.in_flight_bytes == 0 {
            self.via = wanted;
        }
        self.via.map(|it| it.node) == wanted.map(|it| it.node)
    }

    fn handle(&mut self, event: Event) -> Result<(), FollowError> {
        match event {
            Event::Read(read) => {
                let is_removed = match &read {
                    Ok(read) => read.first_offset > self.read,
                    Err(error) => matches!(error, ReadError::OutOfRange { .. }),
                };
                if is_removed {
                    self.peer.is_following.set(false); // The follower must start over.
                    return Err(FollowError::Refused(
                        "the records that the follower needs were removed".to_owned(),
                    ));
                }
                let is_damaged = read.as_ref().is_err_and(ReadError::is_local_disk_error);
                self.peer.needs_corrupt_records.set(is_damaged);
                let PartitionReadResult { slices, next_offset, .. } =
                    read.map_err(|error| FollowError::Refused(error.to_string()))?;
                self.is_reading = false;
                self.partial_append.extend(slices);
                let from = std::mem::replace(&mut self.read, next_offset);
                let own = self.leader.partition.append_containing(next_offset).map(|it| it.start);
                if let Some(start) = own.or_else(|| self.inherited_append_start(from)) {
                    if start <= self.next {
                        return Ok(()); // The next read returns the rest of the append.
                    }
                    self.read = start;
                    truncate_batches(&mut self.partial_append, start);
                }
                let offsets = std::mem::replace(&mut self.next, self.read)..self.read;
                let batches = std::mem::take(&mut self.partial_append);
                self.send(offsets, batches);
            }
            Event::AppendResponse { bytes, level, answer } => {
                let position = answer.map_err(|error| self.break_chain(error))?;
                self.in_flight_bytes -= bytes;
                self.record_response();
                self.peer.record_position(position, level);
                self.note_lag(position.reached);
                self.leader.advance();
                if self.in_flight == 0 && position.end < self.next && !self.is_reading {
                    return Err(FollowError::OffsetMismatch { expected: position.end });
                }
            }
            Event::Idle => {
                self.awaits_idle = false;
                let is_behind = self.peer.sent_commit.get() != self.leader.log.get().committed;
                if self.in_flight == 0 && is_behind {
                    self.send_commit_point(self.peer.low.get());
                }
            }
            Event::CommitResponse { committed, low, answer } => {
                answer?;
                self.record_response();
                self.is_sending_commit = false;
                self.peer.sent_commit.set(committed);
                self.peer.low.set(low);
                self.leader.advance();
                self.leader.removed.notify_all();
            }
        }
        Ok(())
    }

    /// Handles a failed message. An error from a chain may concern either follower, so the leader sends the records
    /// itself, which reveals the state of this follower.
    fn break_chain(&self, error: FollowError) -> FollowError {
        let Some(via) = self.via else { return error };
        tracing::debug!(partition = ?self.leader.partition, from = %via.node, to = %self.peer.node, %error, "forwarding has failed");
        self.peer.direct_until.set(time::now() + self.leader.leadership.failure_timeout);
        FollowError::OffsetMismatch { expected: self.peer.end.get() }
    }

    /// Marks the follower as out of sync if it has lacked the same committed records for too long.
    fn note_lag(&mut self, reached: Offset) {
        let now = time::now();
        let committed = self.leader.log.get().committed;
        let lacked = self.lag.filter(|(offset, _)| reached < *offset);
        self.lag = lacked.or((reached < committed).then_some((committed, now)));
        let longest = self.leader.leadership.failure_timeout * LAG_TIMEOUTS;
        if self.lag.is_some_and(|(_, since)| now.since(since) >= longest) {
            self.peer.is_in_sync.set(false);
        }
    }

    /// Sends the batches with these offsets to the follower. An empty list polls its progress.
    fn send(&mut self, offsets: Range<Offset>, batches: Vec<Slice>) {
        let bytes = batches.iter().map(|batches| batches.len()).sum();
        let Log { committed, level, .. } = self.leader.log.get();
        let epoch = self.leader.leadership.epoch;
        let call = match self.via.filter(|_| bytes > 0) {
            Some(via) => {
                via.follower.forward(self.peer.node, Hop { epoch, committed, level, offsets })
            }
            None => self.peer.follower.take(epoch, committed, level, batches),
        };
        self.peer.sent_commit.set(committed);
        self.in_flight_bytes += bytes;
        self.call(call, move |answer| Event::AppendResponse { bytes, level, answer });
    }

    /// Sends the commit point, and asks the follower to remove the records before `low`.
    fn send_commit_point(&mut self, low: Offset) {
        let committed = self.leader.log.get().committed;
        let epoch = self.leader.leadership.epoch;
        self.is_sending_commit = true;
        let call = self.peer.follower.commit(epoch, committed, low);
        self.call(call, move |answer| Event::CommitResponse { committed, low, answer });
    }

    /// Registers a call as in flight. Its response becomes an event.
    fn call<T: 'static>(
        &mut self,
        call: LocalBoxFuture<'static, Result<T, FollowError>>,
        event: impl FnOnce(Result<T, FollowError>) -> Event + 'static,
    ) {
        self.peer.record_call_start();
        self.in_flight += 1;
        self.events.push(Box::pin(async move { event(call.await) }));
    }

    /// Returns the start of the last append that was read, if it is from an earlier epoch and may continue. `from` is the
    /// start of the last read.
    ///
    /// Only the leader that accepted an append knows its range, but all its batches have the same append time. A
    /// committed append may be split, because a replica with only a part of it cannot become the leader.
    fn inherited_append_start(&self, from: Offset) -> Option<Offset> {
        let committed = self.leader.log.get().committed;
        let began = self.leader.commit_point.borrow().began();
        let is_full = self.held_bytes() > APPEND_BYTES_MAX;
        if !is_full && (self.read <= committed || began <= self.read) {
            return None;
        }
        let batches = self.partial_append.iter().flat_map(|it| Items::new(it).batches()).flatten();
        let owners = batches.map(|batch| batch.header().owner);
        let last = owners
            .reduce(|first, it| if it.append_time == first.append_time { first } else { it })?;
        // Several appends have the same time if the clock was set back.
        Some(if is_full && last.base_offset <= self.next { from } else { last.base_offset })
    }

    fn held_bytes(&self) -> usize {
        self.partial_append.iter().map(|batches| batches.len()).sum()
    }

    fn record_response(&mut self) {
        self.in_flight -= 1;
        self.peer.failures.set(0);
        self.leader.update_responsiveness(self.peer, true);
        if self.in_flight > 0 {
            self.peer.record_call_start();
        }
    }
}

/// Drops the batches that start at or after `end`.
fn truncate_batches(batches: &mut Vec<Slice>, end: Offset) {
    for slice in batches.iter_mut() {
        let mut items = Items::new(slice);
        let mut place = 0;
        while let Some(Ok(item)) = items.next() {
            if matches!(item, Item::Batch(batch) if batch.header().owner.base_offset >= end) {
                *slice = slice.slice(0..place);
                break;
            }
            place = items.position();
        }
    }
    batches.retain(|batches| !batches.is_empty());
}
