//! Keeps a delayed offset commit from undoing a member's later commits.
//!
//! A client that times out sends its commit again on another connection, and continues. The first copy may still be in
//! the client's kernel or in the socket of a paused node, and reach the coordinator many seconds later with a valid
//! epoch. Members may also move an offset back on purpose, so the offset alone does not identify such a copy.

use std::collections::BTreeMap;

use pyralog_formats::ids::Offset;

use super::{Groups, MemberRef};
use crate::PartitionKey;

/// The information that distinguishes a deliberate rewind from a delayed commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitSource {
    /// A Kafka connection that was opened at this Unix time in milliseconds. A member commits on one connection at a
    /// time, so it has abandoned every connection that is older than the one it used last.
    Connection(i64),
    /// A request that may move offsets back.
    Rewinding,
    /// A request whose sender states that it has not moved any offset back.
    Advancing,
}

/// The last commit of each partition in a group. A new coordinator starts without any.
pub(super) type LastCommits = BTreeMap<PartitionKey, LastCommit>;

#[derive(Debug)]
pub(super) struct LastCommit {
    member: String,
    next: Offset,
    source: CommitSource,
}

impl LastCommit {
    fn is_later_than(&self, member: &str, next: Offset, source: CommitSource) -> bool {
        let is_late = match (source, self.source) {
            (CommitSource::Connection(opened), CommitSource::Connection(last)) => opened < last,
            _ => source == CommitSource::Advancing && next < self.next,
        };
        is_late && member == self.member
    }
}

impl Groups {
    /// Remembers a commit that [`Self::may_commit`] has allowed. Returns `false` instead if the member has already sent
    /// a later one, in which case the caller must not store the offsets.
    #[must_use]
    pub fn record_commit(
        &mut self,
        MemberRef { group, id, .. }: &MemberRef,
        offsets: &[(PartitionKey, Offset)],
        source: CommitSource,
    ) -> bool {
        if id.is_empty() {
            return true; // Commits from outside the group have no identity by which to order them.
        }
        let commits = self.last_commits.entry(group.clone()).or_default();
        let is_late = offsets.iter().any(|(partition, next)| {
            commits.get(partition).is_some_and(|last| last.is_later_than(id, *next, source))
        });
        if !is_late {
            let commit = |next| LastCommit { member: id.clone(), next, source };
            commits.extend(offsets.iter().map(|(partition, next)| (*partition, commit(*next))));
        }
        !is_late
    }

    /// Returns whether this coordinator knows the last commit of a group's partition.
    #[must_use]
    pub fn knows_commit(&self, group: &str, partition: PartitionKey) -> bool {
        self.last_commits.get(group).is_some_and(|it| it.contains_key(&partition))
    }

    /// Treats an offset that an earlier coordinator stored as the member's last commit, unless a later one is known.
    pub fn restore_commit(&mut self, member: &MemberRef, partition: PartitionKey, next: Offset) {
        let commits = self.last_commits.entry(member.group.clone()).or_default();
        let (member, source) = (member.id.clone(), CommitSource::Advancing);
        commits.entry(partition).or_insert(LastCommit { member, next, source });
    }
}
