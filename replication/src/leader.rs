//! The leader side of replication: sends records to the followers and commits them. It runs on the core that owns the
//! partition.
//!
//! One task per follower sends the log. The task sends the same write groups that the partition's writer writes to
//! disk. As a result, the bytes are not copied, the leader's and the follower's disks work in parallel, and all appends
//! that arrive during one write form one message. Several messages can be in flight. A follower responds when its
//! batches have reached the required durability level. Each response may advance the [commit point](CommitPoint), which
//! acknowledges appends to producers. Followers learn the commit point with the next batches, or from a separate
//! message if no batches follow. An idle partition sends nothing.
//!
//! The leader resigns when a replica reports a later epoch, when too few replicas respond, when its own disk fails, or
//! when too many replicas need records that are corrupt on the leader.

mod confirmation;
mod shipping;

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, select};
use pyralog_log::durability::Durability;
use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::partition::History;
use pyralog_log::partition_file::Partition;
use pyralog_runtime::buffer::Slice;
use pyralog_runtime::channel::{Event, Listener};
use pyralog_runtime::time::{self, Monotonic};
use pyralog_runtime::{Class, Task, spawn_into};

use self::confirmation::ConfirmationRounds;
use crate::chain::Hop;
use crate::ids::NodeId;
use crate::quorum::{CommitPoint, Progress, Quorum};

/// The end offset and the durable offset of a replica's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The offset after the last record.
    pub end: Offset,
    /// Every record below this offset has reached the requested durability level.
    pub reached: Offset,
}

/// The reason why a leader's request to a follower failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FollowError {
    /// The follower is in a different epoch. If the follower's epoch is lower than the leader's, the follower has
    /// restarted and needs a `follow` request first.
    #[error("the follower is in epoch {current}")]
    WrongEpoch {
        /// The follower's current epoch.
        current: Epoch,
    },
    /// The batches do not start at the end of the follower's log.
    #[error("the follower's log ends at offset {expected}")]
    OffsetMismatch {
        /// The follower's log end offset.
        expected: Offset,
    },
    /// The follower did not respond. It may or may not have executed the request.
    #[error("the follower does not respond")]
    Unreachable,
    /// The follower cannot execute the request now, for the given reason.
    #[error("{0}")]
    Refused(String),
}

/// The leader's handle to a replica on another node. A dropped call may or may not have taken effect. Calls from one
/// leader should arrive in the order in which they were first polled. A call to an unresponsive or dead node fails with
/// [`FollowError::Unreachable`]; a slow disk or a congested network must not cause that error.
pub trait Follower: 'static {
    /// Returns whether the failure detector reports the replica's node as down. The leader then retries rarely, until
    /// [`LeaderHandle::follower_returned`] is called.
    fn is_down(&self) -> bool {
        false
    }

    /// Makes the replica follow this leader; see [`follower::follow`](crate::follower::follow).
    fn follow(
        &self,
        epoch: Epoch,
        leader: History,
    ) -> LocalBoxFuture<'static, Result<Position, FollowError>>;

    /// Sends batches and the commit point to the replica. Resolves when all records that the replica has accepted have
    /// reached `level`, or after a short timeout.
    fn take(
        &self,
        epoch: Epoch,
        committed: Offset,
        level: Durability,
        batches: Vec<Slice>,
    ) -> LocalBoxFuture<'static, Result<Position, FollowError>>;

    /// Makes the replica send its own records to the follower on node `to`, and returns the position of that follower;
    /// see [`chain::forward`](crate::chain::forward).
    fn forward(
        &self,
        _to: NodeId,
        _hop: Hop,
    ) -> LocalBoxFuture<'static, Result<Position, FollowError>> {
        Box::pin(async { Err(FollowError::Refused("the replica cannot forward".to_owned())) })
    }

    /// Sends the commit point and the low watermark to the replica.
    fn commit(
        &self,
        epoch: Epoch,
        committed: Offset,
        low: Offset,
    ) -> LocalBoxFuture<'static, Result<(), FollowError>>;
}

/// The parameters of an epoch that this node leads.
#[derive(Clone, Debug)]
pub struct Leadership {
    /// The epoch.
    pub epoch: Epoch,
    /// The id of this node, which is the leader.
    pub node: NodeId,
    /// The quorum sets that can commit records, with the newest last; see [`CommitPoint`].
    pub quorums: Vec<Quorum>,
    /// Whether a node deletes its replica once the epoch is established; see [`CommitPoint::require_all_copies`].
    pub drops_replica: bool,
    /// The records below this offset have been removed from the log, although this replica may still have them.
    pub low: Offset,
    /// A follower is considered unresponsive once calls to it have failed for this long. The leader resigns if too few
    /// followers remain.
    pub failure_timeout: Duration,
}

/// The state of an epoch on its leader. It only advances, in the order of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EpochState {
    /// The leader does not serve clients yet. Either some records that it had at the start of the epoch are not
    /// committed yet, or an earlier truncation has not reached a write quorum yet. If the leader served now, readers
    /// could miss records that they saw before, or see removed records.
    Starting,
    /// The leader serves clients.
    Serving,
    /// The leader serves clients, and a quorum of the newest replica set has every committed record and has applied
    /// every truncation.
    Established,
    /// This replica no longer leads the epoch.
    Ended,
}

/// A handle to an epoch that this core leads. If the handle is dropped, the replica keeps the leader role but stops
/// replicating, so the caller must seal the epoch or follow another one.
#[derive(Debug)]
pub struct LeaderHandle {
    leader: Rc<Leader>,
    _task: Task<()>,
}

impl LeaderHandle {
    /// Returns the state of the epoch.
    #[must_use]
    pub fn state(&self) -> EpochState {
        self.leader.state.get()
    }

    /// Returns whether clients may read and append.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.leader.is_serving()
    }

    /// Resolves when the state has changed.
    pub fn changed(&self) -> Listener {
        self.leader.changed.listen()
    }

    /// Removes the records before `low`. The removal [must be permitted](Partition::permit_truncation). The followers
    /// remove the records first. The leader waits until the followers that have done so form a write quorum together
    /// with the leader, and then removes its own copy. A reader that has seen the removal therefore never sees the
    /// records again under a later leader.
    pub fn remove_before(&self, low: Offset) {
        let leader = &self.leader;
        if leader.removing.get() < low {
            leader.removing.set(low);
            leader.publish_log_state();
            leader.removed.notify_all(); // This replica may be a write quorum by itself.
        }
    }

    /// Resolves when the records before `low` are permanently [removed](Self::remove_before). Returns `false` if the
    /// epoch ends before the removal is confirmed.
    pub async fn has_removed(&self, low: Offset) -> bool {
        loop {
            let removed = self.leader.removed.listen();
            if self.state() == EpochState::Ended {
                return false;
            }
            if self.leader.partition.watermarks().low >= low {
                return true;
            }
            removed.await;
        }
    }

    /// Returns the position that each follower last reported. `reached` refers to the log's durability level.
    #[must_use]
    pub fn progress(&self) -> Vec<(NodeId, Position)> {
        let level = self.leader.log.get().level;
        let position = |peer: &Peer| (peer.node, peer.position(level));
        let point = self.leader.commit_point.borrow();
        self.leader.peers.iter().filter(|peer| point.includes(peer.node)).map(position).collect()
    }

    /// Returns whether the followers confirmed, after this call started, that this replica still leads the epoch. If
    /// so, no later leader has acknowledged anything yet, and reads from this replica include every committed record.
    /// The call queries the followers, and concurrent calls share the responses.
    pub async fn confirm(&self) -> bool {
        self.leader.confirm().await
    }

    /// Sets whether the followers form a [chain](crate::chain), in the order in which [`lead`] received them.
    pub fn set_chain(&self, is_chain: bool) {
        self.leader.is_chain.set(is_chain);
    }

    /// Ends the epoch immediately, even if the disk is stalled.
    pub fn give_up(&self) {
        self.leader.enter(EpochState::Ended);
        self.leader.partition.stop_leading(self.leader.leadership.epoch);
    }

    /// Retries unresponsive followers without waiting for the backoff. Call this when one of them may be reachable
    /// again.
    pub fn retry_followers(&self) {
        self.leader.retry_now.notify_all();
    }

    /// Retries a follower whose node is back, and sends it the commit point again. After a restart it has forgotten the
    /// commit point, or all records of an in-memory log, and an idle leader would not notice.
    pub fn follower_returned(&self, node: NodeId) {
        for peer in self.leader.peers.iter().filter(|peer| peer.node == node) {
            peer.sent_commit.set(Offset::MAX);
            self.leader.retry_now.notify_all();
            self.leader.moved.notify_all();
        }
    }
}

/// Starts leading an epoch that the Raft group has committed, with the replicas on other nodes as followers. If the
/// partition cannot lead, the state soon becomes [`Ended`](EpochState::Ended).
#[must_use = "dropping the handle stops replication"]
pub fn lead(
    partition: Partition,
    leadership: Leadership,
    followers: Vec<(NodeId, Rc<dyn Follower>)>,
) -> LeaderHandle {
    debug_assert!(followers.iter().all(|it| it.0 != leadership.node), "the leader follows itself");
    let peers = followers.into_iter().map(|(node, follower)| Peer::new(node, follower));
    let leader = Rc::new(Leader {
        partition,
        peers: peers.collect(),
        // Nothing can be committed until the epoch's start offset is known.
        commit_point: RefCell::new(CommitPoint::new(leadership.quorums.clone(), Offset::MAX)),
        low: Cell::new(leadership.low),
        removing: Cell::default(),
        leadership,
        log: Cell::default(),
        is_chain: Cell::new(false),
        moved: Event::new(),
        state: Cell::new(EpochState::Starting),
        changed: Event::new(),
        removed: Event::new(),
        retry_now: Event::new(),
        rounds: ConfirmationRounds::default(),
    });
    let task = spawn_into(Class::Replication, Rc::clone(&leader).run());
    LeaderHandle { leader, _task: task }
}

/// The leader's state for one follower.
struct Peer {
    node: NodeId,
    follower: Rc<dyn Follower>,
    /// The follower's log end offset.
    end: Cell<Offset>,
    /// The offset that the follower has reached at each durability level, weakest first.
    reached: Cell<[Offset; 3]>,
    is_following: Cell<bool>,
    /// Whether the whole log has been sent to the follower.
    is_caught_up: Cell<bool>,
    /// Whether the follower has caught up and no call to it has failed since. Appends may wait for such a follower.
    is_in_sync: Cell<bool>,
    /// The commit point last sent to the follower.
    sent_commit: Cell<Offset>,
    /// The follower has removed the records below this offset.
    low: Cell<Offset>,
    /// The start time of the oldest call that the follower has not responded to.
    pending_since: Cell<Option<Monotonic>>,
    is_unresponsive: Cell<bool>,
    /// Whether the next records that the follower needs are corrupt on the leader.
    needs_corrupt_records: Cell<bool>,
    /// The number of consecutive failed calls.
    failures: Cell<u32>,
    /// The time until which the follower receives records from the leader, because its chain has failed.
    direct_until: Cell<Monotonic>,
}

impl Peer {
    fn new(node: NodeId, follower: Rc<dyn Follower>) -> Self {
        Self {
            node,
            follower,
            end: Cell::default(),
            reached: Cell::default(),
            is_following: Cell::new(false),
            is_caught_up: Cell::new(false),
            is_in_sync: Cell::new(false),
            sent_commit: Cell::default(),
            low: Cell::default(),
            pending_since: Cell::new(None),
            is_unresponsive: Cell::new(false),
            needs_corrupt_records: Cell::new(false),
            failures: Cell::new(0),
            direct_until: Cell::default(),
        }
    }

    /// Records that a call to the follower has started.
    fn record_call_start(&self) {
        let since = self.pending_since.get();
        self.pending_since.set(since.or_else(|| Some(time::now())));
    }

    fn position(&self, level: Durability) -> Position {
        Position { end: self.end.get(), reached: self.reached.get()[level as usize] }
    }

    /// Records the follower's position at `level` and at every weaker durability level.
    fn record_position(&self, position: Position, level: Durability) {
        self.end.set(position.end);
        let mut reached = self.reached.get();
        for at_level in &mut reached[..=level as usize] {
            *at_level = position.reached.max(*at_level);
        }
        self.reached.set(reached);
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Peer({} at {})", self.node, self.end.get())
    }
}

/// The part of the leader's log state that the replication tasks watch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Log {
    /// The end offset of the records that are ready to send.
    sendable_end: Offset,
    committed: Offset,
    low: Offset,
    /// The followers must remove the records below this offset.
    removing: Offset,
    /// The durability level that records must reach on the followers.
    level: Durability,
}

#[derive(Debug)]
struct Leader {
    partition: Partition,
    leadership: Leadership,
    peers: Vec<Peer>,
    commit_point: RefCell<CommitPoint>,
    /// Records below this offset must be removed before this replica serves clients.
    low: Cell<Offset>,
    /// Records below this offset are removed locally once a write quorum has removed them.
    removing: Cell<Offset>,
    log: Cell<Log>,
    is_chain: Cell<bool>,
    /// Notified when `log` or the state changes.
    moved: Event,
    state: Cell<EpochState>,
    changed: Event,
    /// Notified when a follower has removed records or the epoch ends.
    removed: Event,
    retry_now: Event,
    rounds: ConfirmationRounds,
}

impl Leader {
    /// Runs the leader until this replica loses its leadership.
    async fn run(self: Rc<Self>) {
        let Leadership { epoch, quorums, .. } = &self.leadership;
        if let Err(error) = self.partition.lead(*epoch).await {
            tracing::warn!(partition = ?self.partition, %epoch, %error, "cannot become the partition's leader");
            return self.enter(EpochState::Ended);
        }
        let own = self.partition.history().epochs.pop().filter(|newest| newest.epoch == *epoch);
        let began = own.expect("the leader's history ends with its own epoch").start;
        assert!(self.partition.committed() <= began, "the epoch starts before the commit point");
        self.commit_point.replace(CommitPoint::new(quorums.clone(), began));
        if self.leadership.drops_replica {
            self.commit_point.borrow_mut().require_all_copies();
        }
        self.low.set(self.leadership.low.min(began));
        let attend =
            |at| spawn_into(Class::Replication, Rc::clone(&self).replicate_to_follower(at));
        let _followers: Vec<Task<()>> = (0..self.peers.len()).map(attend).collect();
        while self.partition.leads(*epoch) {
            let stepped = self.partition.stepped();
            let removed = self.removed.listen();
            self.advance();
            // Start one eviction at a time. Under load, the followers would never reach a target that keeps moving.
            if self.removing.get() <= self.partition.watermarks().low
                && let Some(end) = self.partition.eviction_end()
            {
                self.removing.set(end);
            }
            self.publish_log_state();
            if let Some(low) = self.removable() {
                if let Err(error) = self.partition.truncate_before(low).await {
                    return self
                        .resign(&format!("the leader cannot remove records: {error}"))
                        .await;
                }
                if !self.partition.is_in_memory() {
                    tracing::info!(partition = ?self.partition, %low, "removed the oldest records");
                }
                self.removed.notify_all();
                continue;
            }
            if self.partition.lacks_space() && self.peers.iter().any(|peer| peer.is_caught_up.get())
            {
                return self.resign("the leader's disk is full").await;
            }
            select(stepped, removed).await;
        }
        self.enter(EpochState::Ended);
    }

    /// Returns the offset to which this replica should now raise its low watermark, if any.
    fn removable(&self) -> Option<Offset> {
        let point = self.commit_point.borrow();
        let removing = Some(self.removing.get()).filter(|low| self.has_removed(&point, *low));
        let low = removing.unwrap_or_default().max(self.low.get());
        (point.covers_start() && self.partition.watermarks().low < low).then_some(low)
    }

    /// Updates `log` from the partition, and wakes the replication tasks if it changed.
    fn publish_log_state(&self) {
        let marks = self.partition.watermarks();
        let log = Log {
            sendable_end: self.partition.submitted_end(),
            committed: marks.high,
            low: marks.low,
            removing: marks.low.max(self.removing.get()),
            level: self.partition.level_wanted(),
        };
        assert!(self.log.get().low <= log.low, "the low watermark decreases to {}", log.low);
        if self.log.replace(log) != log {
            self.moved.notify_all();
        }
    }

    fn enter(&self, state: EpochState) {
        let before = self.state.get();
        if before != EpochState::Ended && before != state {
            assert!(before < state, "an epoch must not return from {before:?} to {state:?}");
            self.state.set(state);
            self.changed.notify_all();
            self.removed.notify_all();
            self.moved.notify_all();
        }
    }

    /// Advances the commit point according to the progress of the replicas.
    fn advance(&self) {
        let level = self.partition.level_wanted();
        let mut point = self.commit_point.borrow_mut();
        let before = point.committed();
        let own = Progress { reached: self.partition.reached(level), is_caught_up: true };
        let committed = point.advance(|node| match self.peers.iter().find(|it| it.node == node) {
            Some(peer) => Progress {
                reached: peer.position(level).reached,
                is_caught_up: peer.is_caught_up.get(),
            },
            None if node == self.leadership.node => own,
            None => Progress::default(),
        });
        let has_removed = || self.has_removed(&point, self.partition.watermarks().low);
        // A follower may apply a truncation and become the leader before a write quorum has applied that truncation.
        // Such a leader must not serve clients yet, because the next leader could expose the removed records again.
        let can_serve = self.is_serving()
            || point.covers_start() && !self.has_removed_records_left() && has_removed();
        let was_established = self.state.get() == EpochState::Established;
        let state = match () {
            () if !can_serve => EpochState::Starting,
            () if was_established || point.is_established() && has_removed() => {
                EpochState::Established
            }
            () => EpochState::Serving,
        };
        assert!(state == EpochState::Starting || point.covers_start(), "{state:?} at {point:?}");
        assert!(state != EpochState::Established || point.is_established(), "{point:?}");
        drop(point);
        let in_sync = self.peers.iter().filter(|peer| peer.is_in_sync.get());
        let everywhere = in_sync.map(|peer| peer.position(level).reached).min();
        self.partition
            .note_in_sync_offset(self.leadership.epoch, everywhere.unwrap_or(Offset::MAX));
        if committed > before {
            // An error means that this replica no longer leads, which `run` is about to notice.
            self.partition.commit(self.leadership.epoch, committed).ok();
        }
        self.enter(state);
    }

    /// Returns whether this replica still has records that were truncated from the log before this replica became the
    /// leader.
    fn has_removed_records_left(&self) -> bool {
        self.partition.watermarks().low < self.low.get()
    }

    /// Returns whether a write quorum has removed the records before `low`.
    fn has_removed(&self, point: &CommitPoint, low: Offset) -> bool {
        let peer = |node| self.peers.iter().find(|peer| peer.node == node);
        point.can_advance(|node| {
            peer(node).map_or(node == self.leadership.node, |peer| peer.low.get() >= low)
        })
    }

    fn is_serving(&self) -> bool {
        matches!(self.state.get(), EpochState::Serving | EpochState::Established)
    }

    /// Ends the epoch, so that clients look for a new leader.
    async fn resign(&self, reason: &str) {
        let epoch = self.leadership.epoch;
        tracing::info!(partition = ?self.partition, %epoch, reason, "resigning as the partition's leader");
        if let Err(error) = self.partition.seal(epoch).await {
            tracing::debug!(partition = ?self.partition, %epoch, %error, "the epoch has already ended");
        }
        self.enter(EpochState::Ended);
    }

    /// Records whether a call got a response, and updates whether the follower counts as unresponsive.
    fn update_responsiveness(&self, peer: &Peer, is_answered: bool) {
        if is_answered {
            peer.pending_since.set(None);
        }
        let silence = peer.pending_since.get().map(|since| time::now().since(since));
        peer.is_unresponsive
            .set(silence.is_some_and(|silence| silence >= self.leadership.failure_timeout));
    }

    /// Returns whether a quorum of replicas is responding and can get its missing records from this leader.
    fn has_usable_quorum(&self) -> bool {
        let can_follow = |node| {
            let peer = self.peers.iter().find(|peer| peer.node == node);
            peer.map_or(node == self.leadership.node, |peer| {
                !peer.is_unresponsive.get() && !peer.needs_corrupt_records.get()
            })
        };
        self.commit_point.borrow().can_advance(can_follow)
    }
}

#[cfg(test)]
mod tests;
