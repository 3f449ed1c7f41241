//! The leader of a partition's Raft group: it appends entries, replicates them, and keeps the voters in line with the
//! partition's replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use pyralog_log::backoff::Backoff;
use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::manifest::RemoteSegment;
use pyralog_runtime::time::Monotonic;

use super::{Context, Election, EntryId, Member, Message, Sender, Voters};
use crate::epochs::Leadership;
use crate::failover::Health;
use crate::ids::NodeId;
use crate::limits::OBJECTS_MAX;
use crate::multiraft::voters::is_majority;

/// The time after which an entry that was not acknowledged is sent again.
const RETRY: Backoff = Backoff { min: Duration::from_millis(100), max: Duration::from_secs(2) };

/// An entry, and whether it is known to be committed.
type Progress = (EntryId, bool);

#[derive(Debug, Default)]
pub(super) struct Leader {
    peers: BTreeMap<NodeId, Peer>,
    /// Whether the entry already accounts for what the lost voters may have committed.
    has_recovered: bool,
}

/// The leader's state for one process of a voter or learner.
#[derive(Debug, Default)]
struct Peer {
    life: u64,
    acknowledged: Progress,
    sent: Progress,
    /// The first object that the peer needs.
    missing: Option<u64>,
    attempts: u32,
    retry: Monotonic,
}

impl Leader {
    /// Sends the entry again to a member that does not know the leader.
    pub(super) fn resend_to(&mut self, node: NodeId) {
        self.peers.remove(&node);
    }
}

impl Member {
    /// Starts leading the current term, with an entry of that term.
    pub(super) fn lead(&mut self, cx: &mut Context<'_>, voters: Voters<'_>) {
        let Health::Alive { life } = cx.view.health(cx.view.node) else { return };
        self.leader = Some(Sender { node: cx.view.node, life });
        self.leading = Some(Leader::default());
        self.election = Election::default();
        self.append();
        self.state.entry.voters = voters.sets;
        cx.out.elections_won += 1;
    }

    /// Starts a new entry with the same content. The caller changes the content before the entry is saved or sent.
    fn append(&mut self) {
        assert!(self.is_leader(), "only the leader of a term creates its entries");
        let index = self.state.entry.id.index.saturating_add(1);
        self.state.entry.id = EntryId { term: self.state.term, index };
        self.state.is_committed = false;
        self.is_dirty = true;
    }

    /// Appends the leadership that `next` derives from the latest one, if it returns any.
    pub(in crate::multiraft) fn change(
        &mut self,
        next: impl FnOnce(Option<&Leadership>) -> Option<Leadership>,
    ) {
        if let Some(next) = next(self.state.entry.leadership.as_ref()) {
            if let Some(last) = &self.state.entry.leadership {
                assert!(last.epoch <= next.epoch, "{next:?} must not follow {last:?}");
                let is_same = last.leader == next.leader && last.incarnation == next.incarnation;
                assert!(last.epoch < next.epoch || is_same, "{next:?} is a second leader");
            }
            self.append();
            self.state.entry.leadership = Some(next);
        }
    }

    /// Adds objects and removes the records before `low`, if `epoch` is current and the list has room.
    pub(in crate::multiraft) fn set_objects(
        &mut self,
        epoch: Epoch,
        low: Offset,
        added: &[RemoteSegment],
    ) {
        let is_current = self.state.entry.leadership.as_ref().is_some_and(|it| it.epoch == epoch);
        let mut objects = (*self.state.objects).clone();
        if is_current && (added.is_empty() || objects.objects.len() + added.len() <= OBJECTS_MAX) {
            objects.change(low, added);
            // Each replica tracks for itself whether it still has the file.
            objects.objects.iter_mut().for_each(|object| object.is_local = false);
            // A repeated proposal must not restart the transfer of a list that is not committed yet.
            let is_pending = self.committed_objects != self.state.entry.objects.id;
            if is_pending && objects == *self.state.objects {
                return;
            }
            self.append();
            self.state.set_objects(objects);
        }
    }

    /// Recovers from the loss of nodes, or takes the next step of a change of voters.
    pub(super) fn reconfigure(&mut self, cx: &Context<'_>, voters: &Voters<'_>) {
        let Some(leading) = &mut self.leading else { return };
        let is_removed = |node| cx.view.is_removed(node);
        let has_lost_voters = voters.is_lost() && !leading.has_recovered;
        leading.has_recovered = voters.is_lost();
        let leadership = self.state.entry.leadership.as_ref();
        if has_lost_voters || leadership.is_some_and(|it| it.replicas().all(is_removed)) {
            tracing::warn!(partition = %cx.key, "most of the partition's voters were removed, so records that only they had are lost");
            return self.change(|it| Leadership::recovered(it, voters.order, is_removed));
        }
        // Each step needs a committed entry of this term. Otherwise a later leader could have voters that do not
        // overlap with the new ones.
        if !self.state.is_committed {
            return;
        }
        let next = match &voters.sets[..] {
            [_, new] => Some(vec![new.clone()]),
            [old] => self.wanted_voters(cx, voters, old).map(|new| vec![old.clone(), new]),
            _ => None,
        };
        if let Some(next) = next {
            self.append();
            self.state.entry.voters = next;
        }
    }

    /// Returns the voters that should replace `old`. They belong to one of the epoch's quorum sets, so they change
    /// when a move has finished.
    fn wanted_voters(
        &self,
        cx: &Context<'_>,
        voters: &Voters<'_>,
        old: &[NodeId],
    ) -> Option<Vec<NodeId>> {
        let quorums = self.state.entry.leadership.iter().flat_map(|it| &it.quorums);
        let sets = quorums.filter(|set| !cx.view.is_lost(&set.replicas));
        let mut sets = sets.map(|set| voters.for_replicas(&set.replicas));
        if sets.clone().any(|set| set == old) {
            return None;
        }
        let placed = || voters.is_lost().then(|| voters.for_replicas(voters.order));
        let new = sets.next().or_else(placed)?;
        is_majority(&new, |node| cx.view.is_alive(node)).then_some(new)
    }

    pub(super) fn count_append(&mut self, from: Sender, progress: Progress, missing: Option<u64>) {
        let Some(Leader { peers, .. }) = &mut self.leading else { return };
        if let Some(peer) = peers.get_mut(&from.node).filter(|peer| peer.life == from.life) {
            peer.acknowledged = peer.acknowledged.max(progress);
            // Repeated responses must not multiply the pieces that are in flight.
            if std::mem::replace(&mut peer.missing, missing) != missing && missing.is_some() {
                peer.attempts = 0;
                peer.retry = Monotonic::ZERO;
            }
        }
    }

    /// Commits the entry if a quorum has stored it.
    pub(super) fn commit(&mut self, cx: &mut Context<'_>, voters: &Voters<'_>) {
        let Some(Leader { peers, .. }) = &self.leading else { return };
        let has_entry =
            |node| peers.get(&node).is_some_and(|peer| peer.acknowledged.0 == self.state.entry.id);
        if !self.state.is_committed && voters.is_quorum(has_entry) {
            self.state.is_committed = true;
            self.is_dirty = true;
            let epoch = |it: &Option<Leadership>| it.as_ref().map(|it| it.epoch);
            let is_new = epoch(&self.state.entry.leadership) != epoch(&self.committed);
            cx.out.epochs_started += usize::from(is_new);
            self.save(cx.key, cx.out);
        }
    }

    /// Sends the entry to the members that respond and lack it. Returns the time at which to send it again.
    pub(super) fn replicate(&mut self, cx: &mut Context<'_>) -> Option<Monotonic> {
        self.leading.as_ref()?;
        let members = self.voters(cx)?.members();
        let now = cx.view.now;
        let peers = &mut self.leading.as_mut()?.peers;
        let state = &self.state;
        peers.retain(|node, _| members.contains(node));
        let latest = (state.entry.id, state.is_committed);
        let mut send = |node: NodeId| {
            let Health::Alive { life } = cx.view.health(node) else { return None };
            let peer = peers.entry(node).or_default();
            if peer.life != life {
                *peer = Peer { life, ..Peer::default() };
            }
            if peer.acknowledged == latest {
                return None;
            }
            if peer.sent != latest || peer.retry <= now {
                peer.attempts =
                    if peer.sent == latest { peer.attempts.saturating_add(1) } else { 1 };
                peer.sent = latest;
                peer.retry = now + RETRY.delay_without_jitter(peer.attempts);
                let entry = state.entry.clone();
                let piece = peer.missing.map(|it| state.piece(it));
                cx.request(
                    node,
                    state.term,
                    Message::Append { entry, is_committed: latest.1, piece },
                );
            }
            Some(peer.retry)
        };
        members.iter().filter_map(|node| send(*node)).min()
    }
}
