//! The interface to a Raft group for the rest of a node: proposals, leader status and membership changes.
//!
//! A node reports itself as the leader only once its state machine has applied everything that earlier leaders
//! committed. Reads rely on confirmation by a quorum ([`Group::confirm`]), never on openraft's leader lease. A member
//! therefore need not wait for the lease to expire. It can start an election as soon as the leader's process is known
//! to be dead ([`Group::report_dead_node`]).

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, InitializeError, LinearizableReadError, RaftError};
use openraft::raft::ClientWriteResponse;
use openraft::type_config::alias::VoteOf;
use openraft::{
    ChangeMembers, Config, EmptyNode, Raft, RaftMetrics, ReadPolicy, ServerState, Snapshot,
    SnapshotPolicy,
};
use pyralog_runtime::channel::{Event, Listener};
use pyralog_runtime::time::Monotonic;
use pyralog_runtime::{spawn, time};

use super::encoding::{Encoded, decode, encode};
use super::error::{GroupError, ProposeError};
use super::messages::{LeaderTransfer, Request, SnapshotChunk};
use super::network::{Network, Transport};
use super::state_machine::{AnyStateMachine, Applier, BoxedStateMachine, StateMachine};
use super::store::RaftStore;
use super::type_config::{Command, Types};
use crate::ids::{GroupId, NodeId};
use crate::limits::{COMMAND_BYTES_MAX, SNAPSHOT_BYTES_MAX};

/// Proposal timeout, in multiples of [`Timing::election_timeout`]. It allows time for a leader to be elected, fail, and
/// be replaced.
const PROPOSAL_TIMEOUT_FACTOR: u32 = 5;

/// Time allowed for a member to store a snapshot chunk and, after the last chunk, to restore its state machine.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// After the leader has died, the delay between the elections that two successive members start. It covers two fsyncs
/// on a slow disk, so that one member is elected before the next one tries.
const ELECTION_STAGGER: Duration = Duration::from_millis(50);

/// The duration of a [`LeaderLease`]. A busy leader pays one round trip per lease, and a new leader waits for one lease.
/// It is not a setting, because all members must use the same value.
const LEASE: Duration = Duration::from_millis(100);

/// The time that a new leader waits for the leases of earlier leaders to expire. It allows their clocks to run up to 10 %
/// slower.
const LEASE_EXPIRY_WAIT: Duration = Duration::from_millis(112);

/// The backoff with which openraft retries an unreachable member.
const BACKOFF: &str = "20ms 40ms 80ms ...500ms";

/// The intervals and timeouts of a Raft group. All members should use the same values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// The maximum time from when the leader stops responding until another member starts an election. Must be at least
    /// six heartbeat intervals.
    pub election_timeout: Duration,
    /// The number of entries between snapshots. The same number of entries is retained in the log, so that members that
    /// were offline can catch up.
    pub snapshot_entries: u64,
}

impl Default for Timing {
    /// Returns a 150 ms heartbeat, a 1 s failure timeout, and a snapshot every 1000 entries.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(150),
            election_timeout: Duration::from_secs(1),
            snapshot_entries: 1000,
        }
    }
}

impl Timing {
    /// Builds the openraft configuration. Before starting an election, a voter first waits for the leader lease to
    /// expire, and then for a random election timeout. The lease equals the maximum election timeout. The two waits
    /// together take at most `silence`.
    fn config(&self, group: GroupId) -> Config {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let (heartbeat, silence) = (millis(self.heartbeat), millis(self.election_timeout));
        let config = Config {
            cluster_name: group.to_string(),
            heartbeat_interval: heartbeat,
            election_timeout_min: 2 * heartbeat,
            election_timeout_max: silence / 2,
            // A leader that cannot reach a quorum stops sending for this long, so that a better connected member can be
            // elected.
            quorum_loss_probe_interval: Some(silence),
            enable_pre_vote: Some(true),
            // Do not resume leadership after a restart. After a power failure, the leader could lack entries that it
            // had already replicated, and would reuse their indexes.
            enable_leader_restore: Some(false),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_entries),
            max_in_snapshot_log_to_keep: self.snapshot_entries,
            replication_lag_threshold: 2 * self.snapshot_entries,
            install_snapshot_timeout: millis(SNAPSHOT_TIMEOUT),
            backoff: BACKOFF.to_owned(),
            ..Config::default()
        };
        config.validate().expect("`silence` is at least six heartbeats")
    }
}

/// The resources that all Raft groups on a core share. Cheap to clone.
#[derive(Clone)]
pub struct Host {
    /// The id of this node.
    pub node: NodeId,
    /// The storage for the groups' logs.
    pub store: RaftStore,
    /// The transport to other nodes.
    pub transport: Rc<dyn Transport>,
    /// The intervals and timeouts of the groups.
    pub timing: Timing,
}

/// A leader lease: a period in which no later leader of a Raft group gets a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderLease {
    /// The Raft term, which increases with every election.
    pub term: u64,
    /// The end of the period.
    pub until: Monotonic,
}

/// The status of a Raft group, as seen by this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// Whether this node is the leader and its state machine has applied everything committed in earlier terms.
    pub is_leader: bool,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// The Raft term, which increases with every election.
    pub term: u64,
    /// The voting members.
    pub voters: BTreeSet<NodeId>,
    /// Whether the group is in joint consensus: a voter change is in progress, and decisions also need the previous
    /// voters.
    pub is_changing: bool,
    /// The non-voting members.
    pub learners: BTreeSet<NodeId>,
    /// The number of entries that this node's state machine has applied.
    pub applied: u64,
}

impl GroupStatus {
    fn new(metrics: &RaftMetrics<Types>) -> Self {
        let members = metrics.membership_config.membership();
        let has_all =
            metrics.last_applied.is_some_and(|last| last.leader_id == metrics.vote.leader_id);
        Self {
            is_changing: members.get_joint_config().len() > 1,
            is_leader: metrics.running_state.is_ok()
                && metrics.state == ServerState::Leader
                && has_all,
            leader: metrics.current_leader,
            term: metrics.current_term,
            voters: members.voter_ids().collect(),
            learners: members.learner_ids().collect(),
            applied: metrics.last_applied.map_or(0, |last| last.index + 1),
        }
    }
}

/// This node's member of a Raft group. Clones refer to the same member. It runs until [`stop`](Self::stop) is called or
/// the core shuts down.
pub struct Group<S: StateMachine>(Rc<Member>, PhantomData<S>);

struct Member {
    node: NodeId,
    raft: Raft<Types, Applier>,
    others: Network,
    /// The proposal timeout.
    proposal_timeout: Duration,
    /// The latest term in which this node was seen to lead, and the time from which it may have a lease in that term.
    lease_start: Cell<(u64, Monotonic)>,
    /// The part of a snapshot that has been received from the leader so far.
    incoming: RefCell<Option<SnapshotChunk>>,
    changed: Event,
}

// These functions are neither generic nor `async`, so openraft's tasks are compiled in this crate and not in the
// server.
impl Member {
    fn open(
        id: GroupId,
        host: &Host,
        machine: AnyStateMachine,
    ) -> LocalBoxFuture<'_, Result<Self, GroupError>> {
        Box::pin(async move {
            let config = host.timing.config(id);
            let others = Network {
                group: id,
                transport: Rc::clone(&host.transport),
                timeout: host.timing.election_timeout / 2,
            };
            let applier = Applier::new(id, host.store.clone(), machine);
            let log = host.store.group(id);
            let building = Raft::build(host.node, Arc::new(config), others.clone(), log, applier);
            Ok(Self {
                node: host.node,
                raft: building.await.map_err(GroupError::Failed)?,
                others,
                proposal_timeout: host.timing.election_timeout * PROPOSAL_TIMEOUT_FACTOR,
                lease_start: Cell::default(),
                incoming: RefCell::default(),
                changed: Event::new(),
            })
        })
    }

    fn run(&self) {
        self.raft.run();
        let (mut metrics, changed) = (self.raft.metrics(), self.changed.clone());
        let watching = async move {
            let mut seen = None;
            while metrics.changed().await.is_ok() {
                let status = Some(GroupStatus::new(&metrics.borrow_watched()));
                if status != seen {
                    seen = status;
                    changed.notify_all();
                }
            }
            changed.notify_all();
        };
        spawn(watching).detach(); // The task ends when the group stops.
    }
}

impl<S: StateMachine> Clone for Group<S> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0), PhantomData)
    }
}

impl<S: StateMachine> fmt::Debug for Group<S> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Group").field(&self.0.others.group).finish()
    }
}

impl<S: StateMachine> Group<S> {
    /// Opens this node's member of a Raft group. On return, `machine` has applied every command that this node knows to
    /// be committed. The group stays inactive until [`run`](Self::run) is called.
    ///
    /// # Errors
    /// Fails if the stored state cannot be read, or if `machine` rejects it.
    ///
    /// # Panics
    /// Panics if `Timing::election_timeout` is shorter than six heartbeats.
    pub async fn open(id: GroupId, host: &Host, machine: Rc<S>) -> Result<Self, GroupError> {
        let member = Member::open(id, host, Box::new(BoxedStateMachine(machine))).await?;
        Ok(Self(Rc::new(member), PhantomData))
    }

    /// Starts participating in the Raft group.
    pub fn run(&self) {
        self.0.run();
    }

    /// Initializes the Raft group with these voters. Each voter may call this with the same set. An existing group is
    /// left unchanged.
    ///
    /// # Errors
    /// Fails if this node is not one of the voters, or if the group has stopped.
    pub async fn initialize_with_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), GroupError> {
        match self.0.raft.initialize(voters).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => {
                Err(GroupError::NotMember)
            }
            Err(RaftError::Fatal(error)) => Err(GroupError::Failed(error)),
        }
    }

    /// Proposes a command, and returns its local outcome once a quorum has it on stable storage. If the future is
    /// dropped earlier, the command may still be applied.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn propose(&self, command: Vec<u8>) -> Result<S::Outcome, ProposeError> {
        let bytes = command.len();
        if bytes > COMMAND_BYTES_MAX {
            return Err(ProposeError::TooLong { bytes });
        }
        self.await_write(self.0.raft.client_write(Command(command))).await.map(outcome)
    }

    /// Like [`propose`](Self::propose), but forwards the command to the leader if necessary. The outcome is not
    /// returned: each member learns it from its own state machine. This member may apply the command shortly after the
    /// call returns.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub async fn submit(&self, command: Vec<u8>) -> Result<(), ProposeError> {
        let leader = match self.propose(command.clone()).await {
            Err(ProposeError::NotLeader { leader: Some(leader) }) if leader != self.0.node => {
                leader
            }
            proposed => return proposed.map(drop),
        };
        match self.0.others.peer(leader).send_request::<bool>(Request::Propose { command }).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Waits for an openraft write, up to the proposal timeout.
    async fn await_write(
        &self,
        write: impl Future<Output = WriteResult>,
    ) -> Result<Written, ProposeError> {
        if self.0.raft.metrics().borrow_watched().running_state.is_err() {
            return Err(ProposeError::Stopped);
        }
        let written = time::timeout(self.0.proposal_timeout, Box::pin(write)).await;
        written.map_err(|_| ProposeError::Unknown)?.map_err(|error| match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
                ProposeError::NotLeader { leader: forward.leader_id }
            }
            // The outcome is unknown, because other members may have the entry even if the group has since stopped on
            // this node.
            RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) | RaftError::Fatal(_) => {
                ProposeError::Unknown
            }
            RaftError::APIError(
                ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::PreconditionFailed(_),
            ) => ProposeError::Busy,
        })
    }

    /// Confirms with a quorum that this node is still the leader. On success, the state machine has applied every
    /// command whose proposal completed before this call.
    ///
    /// # Errors
    /// Returns [`ProposeError::NotLeader`] if this node is not the leader or no quorum responds, and
    /// [`ProposeError::Unknown`] if the state machine takes too long.
    pub async fn confirm(&self) -> Result<(), ProposeError> {
        let confirmation = Box::pin(self.0.raft.ensure_linearizable(ReadPolicy::ReadIndex));
        match time::timeout(self.0.proposal_timeout, confirmation).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
                Err(ProposeError::NotLeader { leader: forward.leader_id })
            }
            Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) => {
                Err(ProposeError::NotLeader { leader: None })
            }
            Ok(Err(RaftError::Fatal(_))) => Err(ProposeError::Stopped),
            Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Confirms that this node is the leader, and returns its lease. The first calls of a term wait until the leases of
    /// earlier terms have expired.
    ///
    /// A lease counts from before a quorum confirmed its term. One member of that quorum votes for any later leader, and
    /// does so afterwards. Every earlier lease has therefore started before this node was elected, however the election
    /// came about. The argument needs only clocks that run at about the same rate.
    ///
    /// # Errors
    /// Fails in the same cases as [`confirm`](Self::confirm).
    pub async fn confirm_lease(&self) -> Result<LeaderLease, ProposeError> {
        let before = self.status();
        if before.is_leader {
            if self.0.lease_start.get().0 != before.term {
                self.0.lease_start.set((before.term, time::now() + LEASE_EXPIRY_WAIT));
            }
            time::sleep_until(self.0.lease_start.get().1).await;
        }
        let asked = time::now();
        self.confirm().await?;
        let GroupStatus { is_leader, leader, term, .. } = self.status();
        if is_leader && before.is_leader && term == before.term {
            Ok(LeaderLease { term, until: asked + LEASE })
        } else {
            Err(ProposeError::NotLeader { leader })
        }
    }

    /// Returns the status of the Raft group.
    #[must_use]
    pub fn status(&self) -> GroupStatus {
        GroupStatus::new(&self.0.raft.metrics().borrow_watched())
    }

    /// Resolves when the [`status`](Self::status) has changed after this call.
    pub fn changed(&self) -> Listener {
        self.0.changed.listen()
    }

    /// Adds a learner, and waits until it has nearly caught up. Must be called on the leader.
    ///
    /// # Errors
    /// See [`ProposeError`]. After [`ProposeError::Unknown`], the node may have been added although it is unreachable.
    pub async fn add(&self, node: NodeId) -> Result<(), ProposeError> {
        let adding = self.0.raft.add_learner(node, EmptyNode {}, true);
        self.await_write(adding).await.map(drop)
    }

    /// Replaces the set of voters. Nodes that are not members yet are added, and catch up when they are reachable.
    /// Former voters remain as learners. Must be called on the leader.
    ///
    /// # Errors
    /// See [`ProposeError`]. After [`ProposeError::Unknown`], the group may be in joint consensus, where decisions need
    /// both the old and the new voters. Repeat the call to complete the change.
    pub async fn set_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), ProposeError> {
        let status = self.status();
        for node in &voters {
            if !status.voters.contains(node) && !status.learners.contains(node) {
                let adding = self.0.raft.add_learner(*node, EmptyNode {}, false);
                self.await_write(adding).await?;
            }
        }
        let change = ChangeMembers::ReplaceAllVoters(voters);
        self.await_write(self.0.raft.change_membership(change, true)).await.map(drop)
    }

    /// Removes a learner from the Raft group. Must be called on the leader.
    ///
    /// # Errors
    /// See [`ProposeError`]. Also returns [`ProposeError::Busy`] if the member is a voter.
    pub async fn remove(&self, node: NodeId) -> Result<(), ProposeError> {
        let change = ChangeMembers::RemoveNodes([node].into());
        self.await_write(self.0.raft.change_membership(change, true)).await.map(drop)
    }

    /// Reports that the process of `node` is certainly dead. If it was the leader, another member starts an election
    /// immediately instead of waiting for the election timeout. Call this on all members.
    pub fn report_dead_node(&self, node: NodeId) {
        let (leader, vote, voters) = {
            let metrics = self.0.raft.metrics();
            let metrics = metrics.borrow_watched();
            let voters: BTreeSet<_> = metrics.membership_config.voter_ids().collect();
            (metrics.current_leader, metrics.vote, voters)
        };
        if leader != Some(node) || !voters.contains(&self.0.node) {
            return;
        }
        let steps = |count: usize| ELECTION_STAGGER * u32::try_from(count).unwrap_or(1); // There are only a few voters.
        let living = voters.iter().filter(|voter| **voter != node).count();
        let before = voters.range(self.0.node..).filter(|voter| **voter != node).count() - 1;
        let group = self.clone();
        let electing = async move {
            // The member with the highest node id starts its election first, because the higher id wins between two
            // candidates in the same term.
            time::sleep(steps(before)).await;
            group.start_election(LeaderTransfer::new(vote, group.0.node, None)).await;
            // The first candidate loses if it is missing entries. Because it has voted for itself, the other members
            // cannot win that term either. All members therefore try again, starting with the lowest id.
            time::sleep(steps(2 * (living - before) - 1)).await;
            if group.status().leader.is_none_or(|leader| leader == node) {
                group.start_election(group.transfer_request(group.0.node)).await;
            }
        };
        spawn(electing).detach(); // The task ends after a few steps.
    }

    /// Starts an election by leadership transfer, if `consent` comes from the current leader. Returns whether the
    /// election started.
    async fn start_election(&self, consent: LeaderTransfer) -> bool {
        matches!(self.0.raft.handle_transfer_leader(consent).await, Ok(Ok(())))
    }

    /// Transfers leadership to `to`, which must be a voter. Commands proposed during the transfer may have an unknown
    /// outcome. Must be called on the leader.
    ///
    /// # Errors
    /// See [`ProposeError`]. [`ProposeError::Unknown`] means that this node is still the leader, because `to` is
    /// unreachable or lags too far.
    pub async fn hand_over(&self, to: NodeId) -> Result<(), ProposeError> {
        // `Trigger::transfer_leader` is not used: after that call the leader never accepts a command again, even if the
        // target is dead.
        let peer = self.0.others.peer(to);
        let handing = async {
            let mut has_consent = false;
            loop {
                let changed = self.changed();
                let GroupStatus { leader, voters, .. } = self.status();
                if leader == Some(to) {
                    return Ok(());
                }
                if leader == Some(self.0.node) {
                    if !voters.contains(&to) {
                        return Err(ProposeError::NotVoter { node: to });
                    }
                    // If this node appends an entry in the meantime, the target loses the election. The loop then sends
                    // the request again.
                    let consent = self.transfer_request(to);
                    let stands =
                        peer.send_request::<bool>(Request::TransferLeader { consent }).await;
                    has_consent = matches!(stands, Ok(true));
                    if !has_consent {
                        return Err(ProposeError::Unknown);
                    }
                } else if leader.is_some() || !has_consent {
                    return Err(ProposeError::NotLeader { leader });
                }
                time::timeout(self.0.others.timeout, changed).await.ok();
            }
        };
        let handed = time::timeout(self.0.proposal_timeout, handing).await;
        handed.unwrap_or(Err(ProposeError::Unknown))
    }

    /// Builds a leadership transfer request that lets `to` start an election once it has all entries.
    fn transfer_request(&self, to: NodeId) -> LeaderTransfer {
        let vote = self.0.raft.metrics().borrow_watched().vote;
        let last = self.0.raft.data_metrics().borrow_watched().last_log;
        LeaderTransfer::new(vote, to, last)
    }

    /// Handles a message that another member sent through a [`Transport`], and returns the response.
    pub async fn receive(&self, message: &[u8]) -> Vec<u8> {
        let raft = &self.0.raft;
        let request = match decode(message) {
            Ok(request) => request,
            Err(malformed) => {
                let group = self.0.others.group;
                tracing::warn!(%group, %malformed, "cannot decode a Raft message from another member");
                return encode(&None::<bool>);
            }
        };
        match request {
            Request::Append { append } => encode_response(raft.append_entries(append).await),
            Request::Vote { ask } => encode_response(raft.vote(ask).await),
            Request::PreVote { ask } => encode_response(raft.pre_vote(ask).await),
            Request::Snapshot { piece } => encode(&self.receive_snapshot_chunk(piece).await),
            Request::TransferLeader { consent } => {
                encode(&Some(self.start_election(consent).await))
            }
            Request::Propose { command } => encode(&Some(self.propose(command).await.is_ok())),
        }
    }

    /// Accepts a snapshot chunk, and installs the snapshot after the last chunk. Returns `None` if earlier chunks are
    /// missing.
    async fn receive_snapshot_chunk(&self, piece: SnapshotChunk) -> Option<Option<VoteOf<Types>>> {
        let so_far = self.0.incoming.take();
        let whole = if piece.offset == 0 {
            piece
        } else {
            let continues = |whole: &SnapshotChunk| {
                (whole.vote, &whole.meta) == (piece.vote, &piece.meta)
                    && whole.bytes.len() as u64 == piece.offset
                    && whole.bytes.len() + piece.bytes.len() <= SNAPSHOT_BYTES_MAX
            };
            let mut whole = so_far.filter(continues)?;
            whole.bytes.extend_from_slice(&piece.bytes);
            whole.is_last = piece.is_last;
            whole
        };
        if !whole.is_last {
            self.0.incoming.replace(Some(whole));
            return Some(None);
        }
        let snapshot = Snapshot { meta: whole.meta, snapshot: whole.bytes };
        let installed = self.0.raft.install_full_snapshot(whole.vote, snapshot).await;
        installed.ok().map(|response| Some(response.vote))
    }

    /// Stops the Raft group on this node. The other members see this member as unresponsive.
    pub async fn stop(&self) {
        if let Err(error) = self.0.raft.shutdown().await {
            tracing::error!(group = %self.0.others.group, %error, "a Raft group stopped because of a panic");
        }
    }
}

type Written = ClientWriteResponse<Types>;
type WriteResult = Result<Written, RaftError<Types, ClientWriteError<Types>>>;

/// Extracts the outcome of a command from openraft's response.
fn outcome<T: 'static>(written: Written) -> T {
    let outcome = written.data.0.expect("a command has an outcome");
    *outcome.downcast().expect("the outcome comes from this group's state machine")
}

/// Encodes openraft's response, or `None` if openraft has stopped.
fn encode_response<A: Encoded, E>(result: Result<A, E>) -> Vec<u8> {
    encode(&result.ok())
}
