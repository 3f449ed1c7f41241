//! The Raft groups of a core's partitions, one group per partition, as a state machine without I/O.
//!
//! A group agrees on its partition's [`Leadership`] and on its objects in the object store. Its voters are the
//! partition's replicas, adjusted to an odd number, and the other nodes of the copyset are learners. Its Raft leader is the partition's
//! coordinator, which runs [`Failover`].
//!
//! A group that has nothing to decide is only an entry in a map. It sends no heartbeats and has no timer, because the
//! failure detector of the node starts its elections. `docs/internals/decisions/0039-partition-groups.md` explains the
//! design, and why these groups do not use openraft.

mod entry;
mod member;
mod message;
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use pyralog_log::ids::{Epoch, LogId};
use pyralog_log::tier::AgreedObjects;
use pyralog_runtime::time::Monotonic;

pub use self::entry::DurableState;
pub(crate) use self::entry::{Entry, IncomingObjects, ObjectPiece};
use self::member::{Context, Member};
use self::message::Message;
pub use self::message::{Batch, Envelope, Proposal, Sender};
use crate::epochs::{self, Leadership};
use crate::failover::{Command, CoordinatorView, Failover, Partition, SealResponse};
use crate::ids::{NodeId, PartitionKey};
use crate::members::Members;

/// The maximum number of groups that one step processes. At about a microsecond each, a step then delays the core's
/// other tasks by about a millisecond.
const STEP_GROUPS_MAX: usize = 1024;

/// A core's view of its cluster.
pub struct ClusterView<'a> {
    /// The current time.
    pub now: Monotonic,
    /// This node.
    pub node: NodeId,
    /// The state of the global Raft group.
    pub members: &'a Members,
    /// The health of the nodes, and the rules for choosing partition leaders.
    pub coordinator: &'a CoordinatorView<'a>,
    /// The nodes that respond and report no problem.
    pub healthy: &'a BTreeSet<NodeId>,
    /// The pairs of nodes in which the first reports that it cannot reach the second.
    pub broken_links: &'a BTreeSet<(NodeId, NodeId)>,
    /// Returns whether a log was deleted. A log that this node does not know yet does not count as deleted.
    pub is_deleted: &'a dyn Fn(LogId) -> bool,
    /// The time within which the failure detector notices a change.
    pub failure_timeout: Duration,
}

/// The work that the caller must do, in the order of the fields. Messages may be lost, repeated and reordered.
#[derive(Debug, Default)]
pub struct Effects {
    /// The states to append to the core's Raft log. `None` removes the group.
    pub saves: Vec<(PartitionKey, Option<DurableState>)>,
    /// The object lists that were committed.
    pub objects: Vec<(PartitionKey, Rc<AgreedObjects>)>,
    /// The leaderships that were committed. `None` means that the log was deleted.
    pub leaders: Vec<(PartitionKey, Option<Leadership>)>,
    /// The messages to send now. Some are for this node.
    pub requests: Vec<(NodeId, Envelope)>,
    /// The messages to send once all saves so far are on stable storage. Some are for this node.
    pub replies: Vec<(NodeId, Envelope)>,
    /// The epochs that each node must seal. Report each result to [`MultiRaft::sealed`].
    pub seals: Vec<(NodeId, Vec<(PartitionKey, Epoch)>)>,
    /// The number of groups that have elected this node.
    pub elections_won: usize,
    /// The number of epochs that this node has committed as a coordinator.
    pub epochs_started: usize,
}

/// This node's members of the Raft groups that one core owns.
#[derive(Debug, Default)]
pub struct MultiRaft {
    members: BTreeMap<PartitionKey, Member>,
    /// The groups that have something to decide, each with the time of its next step.
    timers: BTreeMap<PartitionKey, Monotonic>,
    failover: Failover,
    /// The time at which `failover` must see all groups that this node leads.
    plan_at: Option<Monotonic>,
}

impl MultiRaft {
    /// Restores the groups from the core's Raft log. No member is a leader.
    #[must_use]
    pub fn new(stored: impl IntoIterator<Item = (PartitionKey, DurableState)>) -> Self {
        let members = stored.into_iter().map(|(key, state)| (key, Member::new(state))).collect();
        Self { members, ..Self::default() }
    }

    /// Adds the groups whose state the Raft group of a copyset has committed. A group that has an entry keeps it.
    pub fn import(&mut self, states: Vec<(PartitionKey, DurableState)>, out: &mut Effects) {
        for (key, state) in states {
            self.members.entry(key).or_default().import(key, state, out);
        }
    }

    /// Reports the committed state that was restored or imported.
    pub fn publish(&mut self, out: &mut Effects) {
        self.members.iter_mut().for_each(|(key, member)| member.publish(*key, out));
    }

    /// Makes the next step check these groups, and creates those that are new.
    pub fn check(&mut self, keys: impl IntoIterator<Item = PartitionKey>) {
        self.timers.extend(keys.into_iter().map(|key| (key, Monotonic::ZERO)));
    }

    /// Makes the next step check all existing groups. Call this when the [`ClusterView`] has changed.
    pub fn check_all(&mut self) {
        self.timers.extend(self.members.keys().map(|key| (*key, Monotonic::ZERO)));
    }

    /// Records that a node has failed or returned, which postpones leader balancing.
    pub const fn health_changed(&mut self, now: Monotonic) {
        self.failover.disrupted(now);
    }

    /// Returns the number of groups that this node is in, leads, and has a timer for.
    #[must_use]
    pub fn counts(&self) -> GroupCounts {
        let led = self.members.values().filter(|member| member.is_leader()).count();
        GroupCounts { all: self.members.len(), led, active: self.timers.len() }
    }

    /// Passes a proposal to the coordinator of a partition. A report about an epoch is repeated until it has taken
    /// effect or the epoch has ended. Any other proposal is sent once, and may be lost. Returns the coordinator, if
    /// it is known.
    pub fn propose(&mut self, key: PartitionKey, proposal: Proposal) -> Option<NodeId> {
        self.check([key]);
        self.members.entry(key).or_default().propose(proposal)
    }

    /// Records a node's response to a seal request. `None` means that the request failed.
    pub fn sealed(
        &mut self,
        now: Monotonic,
        node: NodeId,
        (key, epoch): (PartitionKey, Epoch),
        response: Option<SealResponse>,
    ) {
        self.failover.record_seal(now, node, (key, epoch), response);
        self.check([key]);
    }

    /// Handles the messages of another member, or of this one.
    pub fn receive(&mut self, view: &ClusterView<'_>, batch: Batch, out: &mut Effects) {
        // A removed node may still run, but the remaining voters may have replaced it.
        if view.members.removed().contains(&batch.from.node) {
            return;
        }
        for Envelope { key, term, message } in batch.messages {
            if (view.is_deleted)(key.log) {
                continue;
            }
            let member = self.members.entry(key).or_default();
            match message {
                Message::Propose { .. } if !member.is_leader() => {}
                Message::Propose { proposal } => match proposal {
                    Proposal::Established { epoch } => self.failover.established(key, epoch),
                    Proposal::GivenUp { epoch } => self.failover.given_up(key, epoch),
                    Proposal::MoveLeader { to } => self.failover.move_leader(key, to),
                    Proposal::SetObjects { epoch, low, objects } => {
                        member.set_objects(epoch, low, &objects);
                    }
                },
                message => {
                    member.receive(&mut Context::new(view, key, out), batch.from, term, message);
                }
            }
            member.save(key, out);
            self.check([key]);
        }
    }

    /// Advances the groups that are due. Returns the time of the next step, unless another call comes first.
    pub fn step(&mut self, view: &ClusterView<'_>, out: &mut Effects) -> Monotonic {
        if self.plan_at.take_if(|at| *at <= view.now).is_some() {
            let led = self.members.iter().filter(|(_, member)| member.is_leader());
            self.timers.extend(led.map(|(key, _)| (*key, Monotonic::ZERO)));
        }
        let due = self.timers.extract_if(.., |_, at| *at <= view.now).take(STEP_GROUPS_MAX);
        let (deleted, due): (Vec<_>, Vec<_>) =
            due.map(|(key, _)| key).partition(|key| (view.is_deleted)(key.log));
        for key in deleted {
            self.failover.forget(key);
            if self.members.remove(&key).is_some() {
                out.saves.push((key, None));
                out.leaders.push((key, None));
            }
        }
        for key in &due {
            let member = self.members.entry(*key).or_default();
            member.decide(&mut Context::new(view, *key, out));
            if !member.is_leader() {
                self.failover.forget(*key);
            }
        }
        self.coordinate(view, &due, out);
        for key in due {
            let member = self.members.entry(key).or_default();
            let wake = member.send(&mut Context::new(view, key, out));
            member.save(key, out);
            self.timers.extend(wake.map(|at| (key, at)));
        }
        self.timers.values().copied().chain(self.plan_at).min().unwrap_or(Monotonic::MAX)
    }

    /// Chooses the leaders of those partitions among `keys` that this node coordinates.
    fn coordinate(&mut self, view: &ClusterView<'_>, keys: &[PartitionKey], out: &mut Effects) {
        let coordinated = |key: &PartitionKey| {
            let member = self.members.get(key).filter(|member| member.can_coordinate())?;
            Some((*key, view.members.desired_replication_of(*key)?, member.leadership()))
        };
        let partitions: Vec<_> = keys.iter().filter_map(coordinated).collect();
        let partitions = partitions.iter().map(|(key, desired, current)| Partition {
            key: *key,
            desired,
            current: *current,
        });
        let mut commands = Vec::new();
        let wake = self.failover.plan(view.now, view.coordinator, partitions, &mut commands);
        self.plan_at = self.plan_at.into_iter().chain([wake]).min();
        for command in commands {
            match command {
                Command::Seal { node, partitions } => out.seals.push((node, partitions)),
                Command::Propose(epochs::Command::Begin { leaders }) => {
                    for (key, next) in leaders.0 {
                        self.members.entry(key).or_default().change(|it| next.after(it));
                    }
                }
                Command::Propose(epochs::Command::Establish { epochs }) => {
                    for (key, epoch) in epochs {
                        self.members.entry(key).or_default().change(|it| it?.established(epoch));
                    }
                }
                Command::Propose(other) => unreachable!("a failover does not propose {other:?}"),
            }
        }
    }
}

/// The numbers of Raft groups on a core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupCounts {
    /// The groups in which this node is a voter or a learner.
    pub all: usize,
    /// The groups that this node leads.
    pub led: usize,
    /// The groups that have something to decide.
    pub active: usize,
}

#[cfg(test)]
mod tests;
