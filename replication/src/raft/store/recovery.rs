//! Forces a new membership on a Raft group that has permanently lost a majority of its voters.
//!
//! This bypasses consensus: entries that the lost voters committed without this node are lost. No Raft group may run on
//! the store during recovery.

use std::collections::BTreeSet;
use std::io;

use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use openraft::{EntryPayload, Membership};

use super::group_state::{Change, next_index};
use super::{RaftStore, StoredSnapshot};
use crate::ids::{GroupId, NodeId};
use crate::raft::type_config::Types;

impl RaftStore {
    /// Returns the commands that follow a Raft group's snapshot, in order. The result includes commands that are not
    /// known to be committed, because the lost voters may have committed them.
    #[must_use]
    pub fn commands_after_snapshot(&self, group: GroupId) -> Vec<Vec<u8>> {
        let first = next_index(self.snapshot(group).and_then(|snapshot| snapshot.meta.last_log_id));
        let groups = self.log.groups();
        let entries = groups.get(&group).into_iter().flat_map(|state| state.entries.range(first..));
        let command = |payload: &EntryPayload<_, _, _>| match payload {
            EntryPayload::Normal(crate::raft::Command(command)) => Some(command.clone()),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };
        entries.filter_map(|(_, entry)| command(&entry.payload)).collect()
    }

    /// Replaces a Raft group's state with `state`, and makes `node` its only member. Resolves when the change is
    /// durable.
    ///
    /// # Errors
    /// Fails if the disk fails. The group then has either its old or its new state.
    pub async fn force_single_member(
        &self,
        group: GroupId,
        node: NodeId,
        state: Vec<u8>,
    ) -> io::Result<()> {
        let in_snapshot = self.snapshot(group).and_then(|snapshot| snapshot.meta.last_log_id);
        let (vote, in_log) =
            self.log.groups().get(&group).map_or((None, None), |it| (it.vote, it.last()));
        let last = in_snapshot.max(in_log);
        let leaders = vote.map(|it| it.leader_id).into_iter().chain(last.map(|it| it.leader_id));
        let vote =
            VoteOf::<Types>::new(leaders.map(|it| it.term).max().unwrap_or_default() + 1, node);
        self.log.change(group, Change::Vote(vote))?;
        self.log.flushed().await?;
        // At the next start, a snapshot that is newer than the log's last entry replaces the whole log, just like a
        // snapshot from a leader.
        let last_log_id = Some(LogIdOf::<Types>::new(vote.leader_id, next_index(last)));
        let membership = Membership::new_with_defaults(vec![BTreeSet::from([node])], []);
        let last_membership = StoredMembershipOf::<Types>::new(last_log_id, membership);
        let meta = SnapshotMetaOf::<Types> { last_log_id, last_membership };
        self.save_snapshot(group, StoredSnapshot { meta, state }).await
    }
}
