//! The task of a leader for one follower.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{Either, LocalBoxFuture, select};
use futures_util::stream::FuturesUnordered;
use pyralog_log::batch::{Item, Items};
use pyralog_log::durability::Durability;
use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::limits::{APPEND_BYTES_MAX, GATHER_LARGE_BYTES};
use pyralog_log::partition::{Read, ReadError};
use pyralog_runtime::buffer::Slice;
use pyralog_runtime::time::{self, Monotonic};

use super::{FollowError, Leader, Peer, Position};

/// Most bytes of batches in a message, unless one append is longer: the longest group that a partition writes.
const MESSAGE_BYTES_MAX: usize = GATHER_LARGE_BYTES;
/// While so many bytes are on their way to a follower, no further message follows. 8 MiB: 4 ms of a disk that takes 2 GB/s.
const UNANSWERED_BYTES_MAX: usize = 8 << 20;
/// After this time without a record a message of its own tells the commit point. No client waits for it.
const COMMIT_AFTER: Duration = Duration::from_millis(50);
/// Pause after the first call that failed. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The longest pause. [`call_again`](super::Leading::call_again) cuts it short.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Failures in a row before the log mentions them: a restart or an election causes one or two.
const FAILURES_QUIET: u32 = 3;

/// Silences for which a follower may lag before appends with `acks=all` stop waiting for it. A stalled disk still responds to the
/// leader, so nothing else would end that wait.
const LAG_SILENCES: u32 = 3;

/// What the task waits for, beside changes of the log.
enum Event {
    /// Records to send, from the log.
    Read(Result<Read, ReadError>),
    /// The follower answered a message with so many bytes of batches.
    Taken { bytes: usize, level: Durability, answer: Result<Position, FollowError> },
    /// No record came for a while.
    Quiet,
    /// The follower heard of the commit point and the low watermark.
    Told { committed: Offset, low: Offset, answer: Result<(), FollowError> },
}

/// What is under way to a follower.
struct Shipping<'a> {
    leader: &'a Leader,
    peer: &'a Peer,
    events: FuturesUnordered<LocalBoxFuture<'a, Event>>,
    /// Every record below it was sent.
    next: Offset,
    /// The beginning of an append whose other batches are still to be read.
    begun: Vec<Slice>,
    /// Every record below it was read.
    read: Offset,
    is_reading: bool,
    is_telling: bool,
    waits_for_quiet: bool,
    /// Messages without an answer.
    unanswered: usize,
    /// Bytes of batches in them.
    unanswered_bytes: usize,
    /// An offset that the follower has not reached yet, and since when it lacks it.
    lag: Option<(Offset, Monotonic)>,
}

impl Leader {
    /// Has a replica follow, and sends it what the log has, until the epoch is over.
    pub(super) async fn attend(self: Rc<Self>, at: usize) {
        let (peer, epoch) = (&self.peers[at], self.leadership.epoch);
        loop {
            let result = if peer.is_following.get() {
                Shipping::new(&self, peer).run().await.map(|never| match never {})
            } else {
                self.have_follow(peer).await
            };
            let Err(error) = result else { continue };
            peer.keeps_up.set(false);
            if peer.is_in_sync.replace(false) {
                self.advance();
            }
            self.hear(peer, error != FollowError::Unreachable);
            match &error {
                FollowError::WrongEpoch { current } if *current >= epoch => {
                    return self.resign("a replica knows of a later epoch").await;
                }
                // It was restarted, or was opened again, and waits for a leader.
                FollowError::WrongEpoch { .. } | FollowError::Refused(_) => {
                    peer.is_following.set(false);
                }
                FollowError::OutOfTurn { expected } => peer.end.set(*expected),
                FollowError::Unreachable => {}
            }
            if !self.can_go_on() {
                let is_damaged = self.peers.iter().any(|peer| peer.lacks_damaged.get());
                let damaged = "records are damaged here that too many replicas lack";
                let reason = if is_damaged { damaged } else { "too few replicas answer" };
                return self.resign(reason).await;
            }
            let failures = peer.failures.replace(peer.failures.get().saturating_add(1));
            if failures == FAILURES_QUIET {
                tracing::warn!(partition = ?self.partition, node = %peer.node, %error, "a replica does not follow; will retry");
            }
            let pause = PAUSE_MIN.saturating_mul(1 << failures.min(16)).min(PAUSE_MAX);
            // Elapsed or not, it is called again.
            time::timeout(pause, self.call_again.listen()).await.ok();
        }
    }

    async fn have_follow(&self, peer: &Peer) -> Result<(), FollowError> {
        peer.calls();
        let leader = self.partition.history_for_followers().await;
        let position = peer.follower.follow(self.leadership.epoch, leader).await?;
        self.hear(peer, true);
        peer.is_following.set(true);
        // It may have lost what it had.
        peer.reached.take();
        peer.told.take();
        peer.low.take();
        peer.note(position, Durability::Synced);
        self.advance();
        Ok(())
    }
}

impl<'a> Shipping<'a> {
    fn new(leader: &'a Leader, peer: &'a Peer) -> Self {
        Self {
            leader,
            peer,
            events: FuturesUnordered::new(),
            next: peer.end.get(),
            begun: Vec::new(),
            read: peer.end.get(),
            is_reading: false,
            is_telling: false,
            waits_for_quiet: false,
            unanswered: 0,
            unanswered_bytes: 0,
            lag: None,
        }
    }

    /// Goes on until a call fails.
    async fn run(mut self) -> Result<Infallible, FollowError> {
        loop {
            let moved = self.leader.moved.listen();
            if !self.peer.is_following.get() {
                return Err(FollowError::WrongEpoch { current: Epoch::ZERO });
            }
            self.begin();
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

    /// Begins what is to be done next.
    fn begin(&mut self) {
        let (log, peer) = (self.leader.log.get(), self.peer);
        peer.keeps_up.set(self.next >= log.departed);
        let has_caught_up = peer.position(log.level).reached >= log.committed;
        if peer.keeps_up.get() && has_caught_up && peer.failures.get() == 0 {
            peer.is_in_sync.set(true);
        }
        // Producers may go on for hours without a pause, and its disk must not fill up meanwhile.
        let began = self.leader.commit_point.borrow().began();
        let can_remove = peer.position(log.level).reached >= log.removing && log.committed >= began;
        if peer.low.get() < log.removing && can_remove && !self.is_telling {
            self.tell(log.removing);
        }
        if self.is_reading {
            return;
        }
        if self.next < log.departed {
            if self.unanswered_bytes < UNANSWERED_BYTES_MAX {
                self.is_reading = true;
                // The first batch may begin before the first record that can be read.
                let from = self.read.max(log.low);
                let held: usize = self.begun.iter().map(|batches| batches.len()).sum();
                let room = MESSAGE_BYTES_MAX.min(APPEND_BYTES_MAX.saturating_sub(held));
                let read = self.leader.partition.read_appended(from, room);
                self.events.push(Box::pin(async { Event::Read(read.await) }));
            }
        } else if self.unanswered > 0 {
            // Its answer may say all.
        } else if peer.position(log.level).reached < self.next {
            // Its disk is slow, or a producer wants more than the log's level: ask how far it is now.
            self.send(Vec::new());
        } else if peer.told.get() != log.committed && !self.waits_for_quiet {
            self.waits_for_quiet = true;
            self.events.push(Box::pin(async {
                time::sleep(COMMIT_AFTER).await;
                Event::Quiet
            }));
        }
    }

    fn handle(&mut self, event: Event) -> Result<(), FollowError> {
        match event {
            Event::Read(read) => {
                let is_removed = match &read {
                    Ok(read) => read.first_offset > self.read,
                    Err(error) => matches!(error, ReadError::OutOfRange { .. }),
                };
                if is_removed {
                    self.peer.is_following.set(false); // it has to begin anew
                    return Err(FollowError::Refused("what it lacks was removed".to_owned()));
                }
                let is_damaged = read.as_ref().is_err_and(ReadError::is_of_the_disk);
                self.peer.lacks_damaged.set(is_damaged);
                let Read { slices, next_offset, .. } =
                    read.map_err(|error| FollowError::Refused(error.to_string()))?;
                self.is_reading = false;
                self.begun.extend(slices);
                self.read = next_offset;
                if let Some(append) = self.leader.partition.append_around(next_offset) {
                    if append.start <= self.next {
                        return Ok(()); // The rest of it comes next.
                    }
                    self.read = append.start;
                    cut(&mut self.begun, append.start);
                }
                self.next = self.read;
                let batches = std::mem::take(&mut self.begun);
                self.send(batches);
            }
            Event::Taken { bytes, level, answer } => {
                let position = answer?;
                self.unanswered_bytes -= bytes;
                self.answered();
                self.peer.note(position, level);
                self.note_lag(position.reached);
                self.leader.advance();
                if self.unanswered == 0 && position.end < self.next && !self.is_reading {
                    return Err(FollowError::OutOfTurn { expected: position.end });
                }
            }
            Event::Quiet => {
                self.waits_for_quiet = false;
                let is_behind = self.peer.told.get() != self.leader.log.get().committed;
                if self.unanswered == 0 && is_behind {
                    self.tell(self.peer.low.get());
                }
            }
            Event::Told { committed, low, answer } => {
                answer?;
                self.answered();
                self.is_telling = false;
                self.peer.told.set(committed);
                self.peer.low.set(low);
                self.leader.advance();
                self.leader.removed.notify_all();
            }
        }
        Ok(())
    }

    /// Takes a follower out of sync that has lacked the same committed records for too long.
    fn note_lag(&mut self, reached: Offset) {
        let (now, committed) = (time::now(), self.leader.log.get().committed);
        let lacked = self.lag.filter(|(offset, _)| reached < *offset);
        self.lag = lacked.or((reached < committed).then_some((committed, now)));
        let longest = self.leader.leadership.silence * LAG_SILENCES;
        if self.lag.is_some_and(|(_, since)| now.since(since) >= longest) {
            self.peer.is_in_sync.set(false);
        }
    }

    /// Sends batches, or none to ask how far the follower has come.
    fn send(&mut self, batches: Vec<Slice>) {
        let bytes = batches.iter().map(|batches| batches.len()).sum();
        let (log, epoch) = (self.leader.log.get(), self.leader.leadership.epoch);
        let call = self.peer.follower.take(epoch, log.committed, log.level, batches);
        self.peer.told.set(log.committed);
        self.unanswered_bytes += bytes;
        let level = log.level;
        self.call(call, move |answer| Event::Taken { bytes, level, answer });
    }

    /// Tells the commit point, and has the follower remove the records before `low`.
    fn tell(&mut self, low: Offset) {
        let (committed, epoch) = (self.leader.log.get().committed, self.leader.leadership.epoch);
        self.is_telling = true;
        let call = self.peer.follower.commit(epoch, committed, low);
        self.call(call, move |answer| Event::Told { committed, low, answer });
    }

    /// Waits for the answer to a call.
    fn call<T: 'static>(
        &mut self,
        call: LocalBoxFuture<'static, Result<T, FollowError>>,
        event: impl FnOnce(Result<T, FollowError>) -> Event + 'static,
    ) {
        self.peer.calls();
        self.unanswered += 1;
        self.events.push(Box::pin(async move { event(call.await) }));
    }

    fn answered(&mut self) {
        self.unanswered -= 1;
        self.peer.failures.set(0);
        self.leader.hear(self.peer, true);
        if self.unanswered > 0 {
            self.peer.calls();
        }
    }
}

/// Leaves out the batches from `end` on.
fn cut(batches: &mut Vec<Slice>, end: Offset) {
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
