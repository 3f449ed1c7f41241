//! Leader election with pre-vote. A member has an election timer only while it has no live leader and a quorum of
//! voters responds.

use std::collections::BTreeSet;
use std::time::Duration;

use pyralog_log::backoff::Backoff;
use pyralog_runtime::time::Monotonic;

use super::{Context, EntryId, Member, Message, Voters};
use crate::failover::Health;
use crate::ids::NodeId;

/// The delay between the first attempts of two successive voters. It covers a round trip on a loaded node, after which
/// the second voter has granted a pre-vote and waits.
const STAGGER: Duration = Duration::from_millis(50);
/// The time that an election may take before the next one starts.
const RETRY: Backoff = Backoff { min: Duration::from_millis(300), max: Duration::from_secs(2) };

#[derive(Debug, Default)]
pub(super) struct Election {
    deadline: Option<Monotonic>,
    /// The number of attempts since the member last had a leader.
    attempts: u32,
    /// The pre-votes of the current attempt, unless the member has abandoned it.
    pre_votes: Option<BTreeSet<NodeId>>,
    /// The votes in the current term. They still count after the next attempt has started, because disks may be slow.
    votes: BTreeSet<NodeId>,
}

impl Election {
    pub(super) const fn deadline(&self) -> Option<Monotonic> {
        self.deadline
    }

    pub(super) fn cancel(&mut self) {
        *self = Self { attempts: self.attempts, ..Self::default() };
    }

    pub(super) const fn postpone_until(&mut self, deadline: Monotonic) {
        self.deadline = Some(deadline);
    }

    /// Gives an election that is in progress time to finish.
    fn postpone(&mut self, now: Monotonic, voters: &Voters<'_>) {
        self.postpone_until(now + RETRY.delay_without_jitter(self.attempts.max(1)) + delay(voters));
    }
}

impl Member {
    pub(super) fn campaign_when_due(&mut self, cx: &mut Context<'_>, voters: &Voters<'_>) {
        let me = cx.view.node;
        let now = cx.view.now;
        if !voters.contains(me)
            || voters.excludes(me)
            || !voters.is_quorum(|it| cx.view.is_alive(it))
        {
            self.election.deadline = None;
        } else if *self.election.deadline.get_or_insert_with(|| now + delay(voters)) <= now {
            self.campaign(cx, voters);
        }
    }

    fn campaign(&mut self, cx: &mut Context<'_>, voters: &Voters<'_>) {
        self.election.attempts = self.election.attempts.saturating_add(1);
        self.election.pre_votes = Some(BTreeSet::new());
        self.election.postpone(cx.view.now, voters);
        let has_leader_exited =
            self.leader.is_some_and(|it| cx.view.health(it.node) == Health::Gone);
        let last = self.state.entry.id;
        self.ask_voters(cx, voters, &Message::RequestPreVote { last, has_leader_exited });
    }

    fn ask_voters(&self, cx: &mut Context<'_>, voters: &Voters<'_>, message: &Message) {
        for node in voters.members() {
            if node == cx.view.node || voters.contains(node) && cx.view.is_alive(node) {
                cx.request(node, self.state.term, message.clone());
            }
        }
    }

    pub(super) fn consider_pre_vote(&mut self, cx: &mut Context<'_>, from: NodeId, last: EntryId) {
        if let Some(leading) = &mut self.leading {
            leading.resend_to(from);
        }
        let is_recent = last >= self.state.entry.id;
        match self.voters(cx) {
            Some(voters) if self.has_live_leader(cx, &voters) => return,
            Some(voters) if !self.is_leader() && is_recent => {
                self.election.postpone(cx.view.now, &voters);
            }
            // This member campaigns even if its own entry has removed it from the voters, because no other member may
            // have that entry.
            Some(voters) if !self.is_leader() && !voters.excludes(cx.view.node) => {
                self.campaign(cx, &voters);
            }
            _ => {}
        }
        if is_recent {
            // If two members start at the same time, only the one with the lower id continues.
            if from < cx.view.node {
                self.election.pre_votes = None;
            }
            cx.reply(from, self.state.term, Message::PreVote {});
        }
    }

    pub(super) fn consider_vote(&mut self, cx: &mut Context<'_>, from: NodeId, last: EntryId) {
        // The candidate has a quorum of pre-votes, so it probably wins even without this vote. Campaigning now would
        // depose it, and it would then do the same to this member.
        if let Some(voters) = self.voters(cx).filter(|_| self.leader.is_none()) {
            self.election.postpone(cx.view.now, &voters);
        }
        if self.state.vote.is_none_or(|vote| vote == from) && last >= self.state.entry.id {
            self.is_dirty |= self.state.vote.replace(from).is_none();
            cx.reply(from, self.state.term, Message::Vote { last: self.state.entry.id });
        }
    }

    pub(super) fn count_pre_vote(&mut self, cx: &mut Context<'_>, from: NodeId) {
        let Some(voters) = self.voters(cx).filter(|it| !self.has_live_leader(cx, it)) else {
            return;
        };
        let Some(pre_votes) = &mut self.election.pre_votes else { return };
        pre_votes.insert(from);
        if has_won(pre_votes, cx.view.node, &voters)
            && let Some(term) = self.state.term.checked_add(1)
        {
            self.enter_term(term);
            self.state.vote = Some(cx.view.node);
            self.election.postpone(cx.view.now, &voters);
            self.ask_voters(cx, &voters, &Message::RequestVote { last: self.state.entry.id });
        }
    }

    pub(super) fn count_vote(&mut self, cx: &mut Context<'_>, from: NodeId, last: EntryId) {
        // The voter may have compared its entry with one that this node has since lost in a crash.
        let Some(voters) = self.voters(cx).filter(|_| last <= self.state.entry.id) else { return };
        self.election.votes.insert(from);
        if has_won(&self.election.votes, cx.view.node, &voters) {
            self.lead(cx, voters);
        }
    }
}

/// Returns whether the supporters form a quorum. The candidate must be among them, even if it is not a voter. Its own
/// vote proves that its term is durable, so it never leads the same term again after a crash.
fn has_won(supporters: &BTreeSet<NodeId>, me: NodeId, voters: &Voters<'_>) -> bool {
    supporters.contains(&me) && voters.is_quorum(|node| supporters.contains(&node))
}

fn delay(voters: &Voters<'_>) -> Duration {
    STAGGER * u32::try_from(voters.rank()).expect("a cluster has few nodes")
}
