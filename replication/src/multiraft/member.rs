//! One node's member of a partition's Raft group: its state, and its behaviour as a follower.
//!
//! A member sends messages to itself like to any other member. Replies wait for stable storage, so its own vote and its
//! own copy of an entry count only once they are durable.

mod election;
mod leader;

use std::mem::discriminant;
use std::rc::Rc;
use std::time::Duration;

use pyralog_runtime::time::Monotonic;

use self::election::Election;
use self::leader::Leader;
use super::entry::{DurableState, Entry, EntryId, IncomingObjects, ObjectPiece};
use super::message::{Envelope, Message, Proposal, Sender};
use super::voters::Voters;
use super::{ClusterView, Effects};
use crate::epochs::Leadership;
use crate::failover::Health;
use crate::ids::{NodeId, PartitionKey};

/// The interval at which a report about an epoch is repeated, because it may have been lost.
const REPORT_RETRY: Duration = Duration::from_millis(500);

/// The surroundings of a member during one call.
pub(super) struct Context<'a> {
    view: &'a ClusterView<'a>,
    key: PartitionKey,
    out: &'a mut Effects,
}

#[derive(Debug, Default)]
pub(super) struct Member {
    state: DurableState,
    /// The position of `state` when it was last saved.
    saved: RaftPosition,
    /// Whether `state` has changed since it was last saved.
    is_dirty: bool,
    /// The leader of the current term.
    leader: Option<Sender>,
    /// Present while this member is the leader.
    leading: Option<Leader>,
    election: Election,
    incoming: IncomingObjects,
    /// The last leadership that is known to be committed.
    committed: Option<Leadership>,
    /// The version of the last list of objects that is known to be committed.
    committed_objects: EntryId,
    /// The report of this node's partition leader, until it has taken effect.
    report: Option<Report>,
    /// The latest proposal of each other kind, which the next step sends to the leader.
    proposals: Vec<Proposal>,
}

/// The part of a member's durable state on which its replies rely.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RaftPosition {
    term: u64,
    vote: Option<NodeId>,
    entry: EntryId,
}

#[derive(Debug)]
struct Report {
    proposal: Proposal,
    /// The term in which the report was last sent, and the time at which to repeat it.
    sent: Option<(u64, Monotonic)>,
}

impl<'a> Context<'a> {
    pub(super) const fn new(
        view: &'a ClusterView<'a>,
        key: PartitionKey,
        out: &'a mut Effects,
    ) -> Self {
        Self { view, key, out }
    }

    fn request(&mut self, to: NodeId, term: u64, message: Message) {
        self.out.requests.push((to, Envelope { key: self.key, term, message }));
    }

    fn reply(&mut self, to: NodeId, term: u64, message: Message) {
        self.out.replies.push((to, Envelope { key: self.key, term, message }));
    }
}

impl RaftPosition {
    const fn of(state: &DurableState) -> Self {
        Self { term: state.term, vote: state.vote, entry: state.entry.id }
    }
}

impl Member {
    pub(super) fn new(state: DurableState) -> Self {
        Self { saved: RaftPosition::of(&state), state, ..Self::default() }
    }

    pub(super) fn import(&mut self, key: PartitionKey, state: DurableState, out: &mut Effects) {
        self.state.merge(state);
        self.saved = RaftPosition::of(&self.state);
        out.saves.push((key, Some(self.state.clone())));
    }

    pub(super) const fn is_leader(&self) -> bool {
        self.leading.is_some()
    }

    pub(super) const fn leadership(&self) -> Option<&Leadership> {
        self.committed.as_ref()
    }

    /// Returns whether this member may seal the partition's epoch and propose the next one. The epoch must be committed,
    /// because a seal of an epoch that never starts would also fence all earlier epochs.
    pub(super) fn can_coordinate(&self) -> bool {
        self.is_leader() && self.state.entry.leadership == self.committed
    }

    /// Queues a proposal for the leader, and returns the leader.
    pub(super) fn propose(&mut self, proposal: Proposal) -> Option<NodeId> {
        match proposal {
            Proposal::Established { .. } | Proposal::GivenUp { .. } => {
                self.report = Some(Report { proposal, sent: None });
            }
            _ => {
                self.proposals.retain(|it| discriminant(it) != discriminant(&proposal));
                self.proposals.push(proposal);
            }
        }
        self.leader.map(|leader| leader.node)
    }

    /// Saves the state if it has changed, and reports what was committed.
    pub(super) fn save(&mut self, key: PartitionKey, out: &mut Effects) {
        self.check_invariants(key);
        if std::mem::take(&mut self.is_dirty) {
            self.saved = RaftPosition::of(&self.state);
            out.saves.push((key, Some(self.state.clone())));
            self.publish(key, out);
        }
    }

    /// Checks Raft's rules for the changes since the last save, before any reply reveals them.
    fn check_invariants(&self, key: PartitionKey) {
        let old = self.saved;
        let new = RaftPosition::of(&self.state);
        assert!(self.is_dirty || new == old, "{key}: {new:?} would not be saved");
        assert!(new.term >= old.term, "{key}: the term decreases from {old:?} to {new:?}");
        let has_voted = new.term == old.term && old.vote.is_some();
        assert!(!has_voted || new.vote == old.vote, "{key}: {new:?} changes the vote of {old:?}");
        assert!(new.entry >= old.entry, "{key}: {new:?} has an older entry than {old:?}");
        assert!(new.entry.term <= new.term, "{key}: {new:?} has an entry of a future term");
        // Otherwise the leader could commit an entry of an earlier term (section 5.4.2 of the Raft paper).
        assert!(!self.is_leader() || new.entry.term == new.term, "{key}: a leader has {new:?}");
    }

    pub(super) fn publish(&mut self, key: PartitionKey, out: &mut Effects) {
        let DurableState { entry, is_committed: true, objects, .. } = &self.state else { return };
        if self.committed_objects != entry.objects.id {
            self.committed_objects = entry.objects.id;
            out.objects.push((key, Rc::clone(objects)));
        }
        if self.committed != entry.leadership {
            self.committed.clone_from(&entry.leadership);
            out.leaders.push((key, self.committed.clone()));
        }
    }

    pub(super) fn receive(
        &mut self,
        cx: &mut Context<'_>,
        from: Sender,
        term: u64,
        message: Message,
    ) {
        if term > self.state.term {
            self.enter_term(term);
        }
        match message {
            Message::RequestPreVote { .. }
            | Message::RequestVote { .. }
            | Message::Append { .. }
                if term < self.state.term =>
            {
                cx.reply(from.node, self.state.term, Message::Outdated {});
            }
            _ if term < self.state.term => {}
            // No correct leader has an entry of a future term.
            Message::Append { entry, .. } if entry.id.term > term => {}
            Message::RequestPreVote { last, has_leader_exited } => {
                if self.leader.is_some_and(|it| it.node == from.node || has_leader_exited)
                    && !self.is_leader()
                {
                    self.leader = None;
                }
                self.consider_pre_vote(cx, from.node, last);
            }
            Message::PreVote {} => self.count_pre_vote(cx, from.node),
            Message::RequestVote { last } => self.consider_vote(cx, from.node, last),
            Message::Vote { last } => self.count_vote(cx, from.node, last),
            Message::Append { entry, is_committed, piece } => {
                if from.node != cx.view.node {
                    self.follow(cx, from);
                }
                let missing = self.accept(entry, is_committed, piece).err();
                let last = self.state.entry.id;
                let is_committed = self.state.is_committed;
                cx.reply(from.node, term, Message::Appended { last, is_committed, missing });
            }
            Message::Appended { last, is_committed, missing } => {
                self.count_append(from, (last, is_committed), missing);
            }
            Message::Outdated {} | Message::Propose { .. } => {}
        }
    }

    fn enter_term(&mut self, term: u64) {
        assert!(term > self.state.term, "entering term {term} again would erase its vote");
        self.state.term = term;
        self.state.vote = None;
        self.is_dirty = true;
        self.leader = None;
        self.leading = None;
        self.election.cancel();
    }

    fn follow(&mut self, cx: &Context<'_>, leader: Sender) {
        self.leader = Some(leader);
        self.election = Election::default();
        // The failure detector may not have noticed yet that the leader has returned.
        if self.voters(cx).is_some_and(|voters| !self.has_live_leader(cx, &voters)) {
            self.election.postpone_until(cx.view.now + cx.view.failure_timeout);
        }
    }

    /// Replaces the entry with the leader's, unless that is older. Fails with the number of the first missing object.
    fn accept(
        &mut self,
        entry: Entry,
        is_committed: bool,
        piece: Option<ObjectPiece>,
    ) -> Result<(), u64> {
        if (entry.id, is_committed) > (self.state.entry.id, self.state.is_committed) {
            if let Some(piece) = piece {
                self.incoming.add(piece);
            }
            self.state.objects = self.incoming.list_of(&entry, &self.state)?;
            self.state.entry = entry;
            self.state.is_committed = is_committed;
            self.is_dirty = true;
        }
        Ok(())
    }

    fn voters<'a>(&self, cx: &Context<'a>) -> Option<Voters<'a>> {
        Voters::new(cx.view, cx.key, &self.state.entry)
    }

    /// Returns whether the leader's process seems to run, and should continue to lead.
    fn has_live_leader(&self, cx: &Context<'_>, voters: &Voters<'_>) -> bool {
        self.leader.is_some_and(|Sender { node, life }| {
            cx.view.health(node) == Health::Alive { life }
                && voters.contains(node)
                && !voters.excludes(node)
        })
    }

    /// Starts an election, steps down, commits, or changes the voters, as the state of the cluster requires.
    pub(super) fn decide(&mut self, cx: &mut Context<'_>) {
        let Some(voters) = self.voters(cx) else { return self.election.cancel() };
        if self.is_leader() && voters.excludes(cx.view.node) {
            self.leader = None;
            self.leading = None;
        }
        if self.is_leader() {
            self.commit(cx, &voters);
            self.reconfigure(cx, &voters);
        } else if self.has_live_leader(cx, &voters) {
            self.election = Election::default();
        } else {
            self.campaign_when_due(cx, &voters);
        }
    }

    /// Sends the messages that are due. Returns the time of the next step, or `None` if the member is idle.
    pub(super) fn send(&mut self, cx: &mut Context<'_>) -> Option<Monotonic> {
        let timers = [self.election.deadline(), self.replicate(cx), self.send_proposals(cx)];
        timers.into_iter().flatten().min()
    }

    fn send_proposals(&mut self, cx: &mut Context<'_>) -> Option<Monotonic> {
        let is_open = |report: &Report| match (&report.proposal, &self.committed) {
            (Proposal::GivenUp { epoch }, Some(it)) => it.epoch == *epoch,
            (Proposal::Established { epoch }, Some(it)) => {
                it.epoch == *epoch && it.quorums.len() > 1
            }
            // The group may not have published its imported state yet.
            (_, committed) => committed.is_none(),
        };
        self.report = self.report.take().filter(is_open);
        let mut proposals = std::mem::take(&mut self.proposals);
        let leader = self.leader?.node;
        let term = self.state.term;
        let now = cx.view.now;
        if let Some(report) = &mut self.report
            && report.sent.is_none_or(|(sent_in, retry)| sent_in != term || retry <= now)
        {
            report.sent = Some((term, now + REPORT_RETRY));
            proposals.push(report.proposal.clone());
        }
        for proposal in proposals {
            cx.request(leader, term, Message::Propose { proposal });
        }
        Some(self.report.as_ref()?.sent?.1)
    }
}
