//! The leader of an epoch, on the core that owns the partition: its records reach the other replicas, and become final.
//!
//! One task sends each follower what the log has. It sends what the partition's writer has taken, in the same groups: so the bytes
//! are not copied, both disks work at the same time, and all that arrives during one write is one message. Several messages are
//! on their way at once. A follower answers when its batches have reached the level that counts, and each answer may move the
//! [commit point](CommitPoint), which answers producers. The next batches tell the followers of it, or a message of its own
//! if none come. Nothing is sent while nothing happens.
//!
//! The leader ends its epoch when a replica knows of a later one, when it hears from too few of them, when its own disk fails, or when
//! records are damaged there that too many replicas lack.

mod confirming;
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

use self::confirming::Rounds;
use crate::ids::NodeId;
use crate::quorum::{CommitPoint, Progress, Quorum};

/// How far the log of a replica goes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// Offset after its last record.
    pub end: Offset,
    /// Every record below it has reached the level that was asked for.
    pub reached: Offset,
}

/// Why a follower did not do what its leader asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowError {
    /// Another epoch counts there. If it is a lower one, the replica was restarted and has to follow first.
    WrongEpoch {
        /// The epoch that counts.
        current: Epoch,
    },
    /// The batches do not begin where its log ends.
    OutOfTurn {
        /// Where it ends.
        expected: Offset,
    },
    /// There was no answer. It may have done it or not.
    Unreachable,
    /// It cannot do it now, for this reason.
    Refused(String),
}

impl fmt::Display for FollowError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WrongEpoch { current } => write!(formatter, "epoch {current} counts there"),
            Self::OutOfTurn { expected } => write!(formatter, "its log ends at offset {expected}"),
            Self::Unreachable => formatter.write_str("it does not answer"),
            Self::Refused(reason) => formatter.write_str(reason),
        }
    }
}

impl std::error::Error for FollowError {}

/// The replica on another node. A call that is dropped may have happened or not; calls of one leader should arrive in the order in
/// which they were first polled. A call to a node that is silent or gone ends as [`FollowError::Unreachable`]; a slow disk or a full
/// network is no reason for that.
pub trait Follower: 'static {
    /// Has it follow this leader, as [`follower::follow`](crate::follower::follow) does.
    fn follow(
        &self,
        epoch: Epoch,
        leader: History,
    ) -> LocalBoxFuture<'static, Result<Position, FollowError>>;

    /// Has it take batches and the commit point. Resolves when all that it has taken has reached `level`, or
    /// [a little later](crate::follower::ANSWER_WITHIN) if it has not.
    fn take(
        &self,
        epoch: Epoch,
        committed: Offset,
        level: Durability,
        batches: Vec<Slice>,
    ) -> LocalBoxFuture<'static, Result<Position, FollowError>>;

    /// Tells it what is final, and where the log begins.
    fn commit(
        &self,
        epoch: Epoch,
        committed: Offset,
        low: Offset,
    ) -> LocalBoxFuture<'static, Result<(), FollowError>>;
}

/// What a node is to lead.
#[derive(Clone, Debug)]
pub struct Leadership {
    /// The epoch.
    pub epoch: Epoch,
    /// The node that leads it: this one.
    pub node: NodeId,
    /// What makes records final, the newest quorum last; see [`CommitPoint`].
    pub quorums: Vec<Quorum>,
    /// The records before it were removed. This replica may still have them.
    pub low: Offset,
    /// A follower counts as silent when its calls have failed for so long. If too few are left, the leader gives up.
    pub silence: Duration,
}

/// How far an epoch is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EpochState {
    /// Not everything that the leader began with is final, or not all replicas that count have removed the same records: readers would not
    /// see what they have seen before, or what was removed.
    Beginning,
    /// It serves clients.
    Serving,
    /// It serves clients, and a quorum of the newest replicas has everything that is final and nothing that was removed.
    Established,
    /// This replica does not lead it any more.
    Over,
}

/// An epoch that this core leads. Dropped, the replica keeps its role but sends nothing any more: seal the epoch, or follow another
/// one.
#[derive(Debug)]
pub struct Leading {
    leader: Rc<Leader>,
    _task: Task<()>,
}

impl Leading {
    /// How far it is.
    #[must_use]
    pub fn state(&self) -> EpochState {
        self.leader.state.get()
    }

    /// Whether clients may read and append.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.leader.is_serving()
    }

    /// Resolves when the state has changed.
    pub fn changed(&self) -> Listener {
        self.leader.changed.listen()
    }

    /// Removes the records before `low`, which [may go](Partition::permit_truncation): first from other replicas, and here once a write
    /// quorum is without them. So no reader who is told that they are gone sees them again under a later leader.
    pub fn remove_before(&self, low: Offset) {
        let leader = &self.leader;
        if leader.removing.get() < low {
            leader.removing.set(low);
            leader.look();
            leader.removed.notify_all(); // It may be for this replica alone to do.
        }
    }

    /// Resolves when the records before `low` are [gone](Self::remove_before) for good. False if the epoch is over before that is known.
    pub async fn has_removed(&self, low: Offset) -> bool {
        loop {
            let removed = self.leader.removed.listen();
            if self.state() == EpochState::Over {
                return false;
            }
            if self.leader.partition.watermarks().low >= low {
                return true;
            }
            removed.await;
        }
    }

    /// How far each follower has come, as it said last: `reached` at the level of the log.
    #[must_use]
    pub fn progress(&self) -> Vec<(NodeId, Position)> {
        let level = self.leader.log.get().level;
        let position = |peer: &Peer| (peer.node, peer.position(level));
        self.leader.peers.iter().map(position).collect()
    }

    /// Whether this replica leads its epoch at a moment after the call: then no other leader has acknowledged anything until now, and
    /// what readers see here has every record that is final. Asks the followers; calls at the same time share their answers.
    pub async fn confirm(&self) -> bool {
        self.leader.confirm().await
    }

    /// Ends the epoch at once, also if the disk is stalled.
    pub fn give_up(&self) {
        self.leader.enter(EpochState::Over);
        self.leader.partition.stop_leading(self.leader.leadership.epoch);
    }

    /// Calls followers at once that did not answer: one of them may be there again.
    pub fn call_again(&self) {
        self.leader.call_again.notify_all();
    }
}

/// Leads an epoch that was agreed on, with the replicas on other nodes as followers. If the partition cannot lead it, it is
/// [over](EpochState::Over) soon.
#[must_use = "dropping it ends the epoch"]
pub fn lead(
    partition: Partition,
    leadership: Leadership,
    followers: Vec<(NodeId, Rc<dyn Follower>)>,
) -> Leading {
    let peers = followers.into_iter().map(|(node, follower)| Peer::new(node, follower));
    let leader = Rc::new(Leader {
        partition,
        peers: peers.collect(),
        // Until it is known where the epoch begins nothing is final.
        commit_point: RefCell::new(CommitPoint::new(leadership.quorums.clone(), Offset::MAX)),
        low: Cell::new(leadership.low),
        removing: Cell::default(),
        leadership,
        log: Cell::default(),
        moved: Event::new(),
        state: Cell::new(EpochState::Beginning),
        changed: Event::new(),
        removed: Event::new(),
        call_again: Event::new(),
        rounds: Rounds::default(),
    });
    let task = spawn_into(Class::Replication, Rc::clone(&leader).run());
    Leading { leader, _task: task }
}

/// A replica on another node, as its leader knows it.
struct Peer {
    node: NodeId,
    follower: Rc<dyn Follower>,
    /// Where its log ends.
    end: Cell<Offset>,
    /// Up to where its records have reached each level, weakest first.
    reached: Cell<[Offset; 3]>,
    is_following: Cell<bool>,
    /// All that the log has is on its way there.
    keeps_up: Cell<bool>,
    /// It has caught up, and no call to it has failed since: appends may wait for it.
    is_in_sync: Cell<bool>,
    /// What it knows of the commit point.
    told: Cell<Offset>,
    /// It has removed the records before.
    low: Cell<Offset>,
    /// When the first call went out that it has not answered.
    unanswered_since: Cell<Option<Monotonic>>,
    is_silent: Cell<bool>,
    /// The records that it lacks first are damaged here.
    lacks_damaged: Cell<bool>,
    /// Calls that failed since the last one that did not.
    failures: Cell<u32>,
}

impl Peer {
    fn new(node: NodeId, follower: Rc<dyn Follower>) -> Self {
        Self {
            node,
            follower,
            end: Cell::default(),
            reached: Cell::default(),
            is_following: Cell::new(false),
            keeps_up: Cell::new(false),
            is_in_sync: Cell::new(false),
            told: Cell::default(),
            low: Cell::default(),
            unanswered_since: Cell::new(None),
            is_silent: Cell::new(false),
            lacks_damaged: Cell::new(false),
            failures: Cell::new(0),
        }
    }

    /// Notes that it is called.
    fn calls(&self) {
        let since = self.unanswered_since.get();
        self.unanswered_since.set(since.or_else(|| Some(time::now())));
    }

    fn position(&self, level: Durability) -> Position {
        Position { end: self.end.get(), reached: self.reached.get()[level as usize] }
    }

    /// Notes how far it has come, at `level` and so at every weaker one.
    fn note(&self, position: Position, level: Durability) {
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

/// What of the log concerns the followers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Log {
    /// What is to be sent ends here.
    departed: Offset,
    committed: Offset,
    low: Offset,
    /// The followers are to remove the records before it.
    removing: Offset,
    /// What records have to reach on the followers.
    level: Durability,
}

#[derive(Debug)]
struct Leader {
    partition: Partition,
    leadership: Leadership,
    peers: Vec<Peer>,
    commit_point: RefCell<CommitPoint>,
    /// Records before it go before this replica serves.
    low: Cell<Offset>,
    /// Records before it go here once a write quorum has removed them.
    removing: Cell<Offset>,
    log: Cell<Log>,
    /// `log` or the state has changed.
    moved: Event,
    state: Cell<EpochState>,
    changed: Event,
    /// A follower has removed records, or the epoch is over.
    removed: Event,
    call_again: Event,
    rounds: Rounds,
}

impl Leader {
    /// Leads until this replica leads no more.
    async fn run(self: Rc<Self>) {
        let Leadership { epoch, quorums, .. } = &self.leadership;
        if let Err(error) = self.partition.lead(*epoch).await {
            tracing::warn!(partition = ?self.partition, %epoch, %error, "cannot lead");
            return self.enter(EpochState::Over);
        }
        let began = self.partition.history().epochs.last().map(|began| began.start);
        let began = began.expect("the epoch that it leads is in its history");
        self.commit_point.replace(CommitPoint::new(quorums.clone(), began));
        self.low.set(self.leadership.low.min(began));
        let attend = |at| spawn_into(Class::Replication, Rc::clone(&self).attend(at));
        let _followers: Vec<Task<()>> = (0..self.peers.len()).map(attend).collect();
        while self.partition.leads(*epoch) {
            let (stepped, removed) = (self.partition.stepped(), self.removed.listen());
            self.advance();
            self.look();
            if let Some(low) = self.removable() {
                if let Err(error) = self.partition.truncate_before(low).await {
                    return self.resign(&format!("it cannot remove records: {error}")).await;
                }
                tracing::info!(partition = ?self.partition, %low, "removed the oldest records");
                self.removed.notify_all();
                continue;
            }
            if self.partition.lacks_space() && self.peers.iter().any(|peer| peer.keeps_up.get()) {
                return self.resign("there is no space on its disk").await;
            }
            select(stepped, removed).await;
        }
        self.enter(EpochState::Over);
    }

    /// The low watermark that this replica should have by now, if it has a lower one.
    fn removable(&self) -> Option<Offset> {
        let point = self.commit_point.borrow();
        let removing = Some(self.removing.get()).filter(|low| self.has_removed(&point, *low));
        let low = removing.unwrap_or_default().max(self.low.get());
        (point.covers_start() && self.partition.watermarks().low < low).then_some(low)
    }

    /// Tells the followers' tasks what has changed.
    fn look(&self) {
        let marks = self.partition.watermarks();
        let log = Log {
            departed: self.partition.departed(),
            committed: marks.high,
            low: marks.low,
            removing: marks.low.max(self.removing.get()),
            level: self.partition.level_wanted(),
        };
        if self.log.replace(log) != log {
            self.moved.notify_all();
        }
    }

    fn enter(&self, state: EpochState) {
        if self.state.get() != EpochState::Over && self.state.replace(state) != state {
            self.changed.notify_all();
            self.removed.notify_all();
            self.moved.notify_all();
        }
    }

    /// Moves the commit point as far as the replicas have come.
    fn advance(&self) {
        let (level, mut point) = (self.partition.level_wanted(), self.commit_point.borrow_mut());
        let before = point.committed();
        let own = Progress { reached: self.partition.reached(level), keeps_up: true };
        let committed = point.advance(|node| match self.peers.iter().find(|it| it.node == node) {
            Some(peer) => {
                Progress { reached: peer.position(level).reached, keeps_up: peer.keeps_up.get() }
            }
            None if node == self.leadership.node => own,
            None => Progress::default(),
        });
        let has_removed = || self.has_removed(&point, self.partition.watermarks().low);
        // A follower that has removed records may lead before a quorum has. The next leader would show them again.
        let can_serve =
            self.is_serving() || point.covers_start() && !self.has_too_much() && has_removed();
        let was_established = self.state.get() == EpochState::Established;
        let state = match () {
            () if !can_serve => EpochState::Beginning,
            () if was_established || point.is_established() && has_removed() => {
                EpochState::Established
            }
            () => EpochState::Serving,
        };
        drop(point);
        let in_sync = self.peers.iter().filter(|peer| peer.is_in_sync.get());
        let everywhere = in_sync.map(|peer| peer.position(level).reached).min();
        self.partition.note_everywhere(self.leadership.epoch, everywhere.unwrap_or(Offset::MAX));
        if committed > before {
            // Err: it does not lead any more, as `run` is about to see.
            self.partition.commit(self.leadership.epoch, committed).ok();
        }
        self.enter(state);
    }

    /// Whether it still has records that were removed before it led.
    fn has_too_much(&self) -> bool {
        self.partition.watermarks().low < self.low.get()
    }

    /// Whether a write quorum has removed the records before `low`.
    fn has_removed(&self, point: &CommitPoint, low: Offset) -> bool {
        let peer = |node| self.peers.iter().find(|peer| peer.node == node);
        point.can_advance(|node| {
            peer(node).map_or(node == self.leadership.node, |peer| peer.low.get() >= low)
        })
    }

    fn is_serving(&self) -> bool {
        matches!(self.state.get(), EpochState::Serving | EpochState::Established)
    }

    /// Ends the epoch, so that clients look for another leader.
    async fn resign(&self, reason: &str) {
        let epoch = self.leadership.epoch;
        tracing::info!(partition = ?self.partition, %epoch, reason, "leads no more");
        if let Err(error) = self.partition.seal(epoch).await {
            tracing::debug!(partition = ?self.partition, %epoch, %error, "the epoch is over already");
        }
        self.enter(EpochState::Over);
    }

    /// A follower answered, or not: notes since when it is silent.
    fn hear(&self, peer: &Peer, is_answered: bool) {
        if is_answered {
            peer.unanswered_since.set(None);
        }
        let silence = peer.unanswered_since.get().map(|since| time::now().since(since));
        peer.is_silent.set(silence.is_some_and(|silence| silence >= self.leadership.silence));
    }

    /// Whether enough replicas answer and can get from this one what they lack.
    fn can_go_on(&self) -> bool {
        let can_follow = |node| {
            let peer = self.peers.iter().find(|peer| peer.node == node);
            peer.map_or(node == self.leadership.node, |peer| {
                !peer.is_silent.get() && !peer.lacks_damaged.get()
            })
        };
        self.commit_point.borrow().can_advance(can_follow)
    }
}

#[cfg(test)]
mod tests;
