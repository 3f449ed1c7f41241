//! Stores the entries, votes and snapshots of all Raft groups on a core.
//!
//! All Raft groups share one log and its fsyncs, so an idle group costs only memory. A group that openraft runs also has
//! a small file with its latest snapshot. The entries since that snapshot are kept in memory too.

mod end_mark;
mod group_state;
mod log;
mod partitions;
mod recovery;
mod snapshots;

use std::fmt::{self, Debug, Display};
use std::io;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{EntryPayload, RaftLogReader};
use pyralog_log::partition::{OpenError, PartitionStats};
use pyralog_runtime::IoError;

use super::encoding::Malformed;
use super::type_config::Types;
use crate::evidence::ReplicaEvidence;
use crate::ids::{GroupId, PartitionKey};
use crate::limits::SENT_ENTRIES_BYTES;
use crate::multiraft::DurableState;
use group_state::{Change, GroupState};
use log::{Log, Sizes};
use snapshots::Snapshots;
pub use snapshots::StoredSnapshot;

/// The durable state of a core's Raft groups. Clones refer to the same store, and are usable only on the core that
/// opened it.
#[derive(Clone)]
pub struct RaftStore {
    log: Rc<Log>,
    snapshots: Rc<Snapshots>,
}

/// The log of one Raft group. Clones refer to the same log.
#[derive(Clone)]
pub struct GroupLog {
    log: Rc<Log>,
    group: GroupId,
}

impl RaftStore {
    /// Opens the store in `dir`, or creates an empty one. `recycle` is the node's directory of reusable segment files.
    ///
    /// An empty store has no record of earlier votes. Create one only for a node that is not yet a member of any Raft
    /// group.
    ///
    /// # Errors
    /// Fails if data that was on stable storage is corrupt or missing, or if the file system fails.
    pub async fn open(dir: &Path, recycle: &Path) -> Result<Self, StoreError> {
        Self::open_with(dir, recycle, Sizes::default()).await
    }

    async fn open_with(dir: &Path, recycle: &Path, sizes: Sizes) -> Result<Self, StoreError> {
        let snapshots = Snapshots::open(&dir.join("snapshots")).await?;
        let log = Log::open(&dir.join("log"), recycle, sizes).await?;
        let store = Self { log, snapshots: Rc::new(snapshots) };
        for group in store.snapshots.groups() {
            if store.log.is_new() {
                return Err(StoreError::damaged(
                    dir,
                    &"Raft snapshots exist, but the log is missing",
                ));
            }
            if !store.log.groups().contains_key(&group) {
                // A power failure interrupted the removal of the group.
                store.snapshots.remove(group).await.map_err(StoreError::Remove)?;
            }
        }
        for (group, state) in store.log.groups().iter() {
            if !state.is_contiguous() {
                return Err(StoreError::damaged(
                    dir,
                    &format!("log entries of Raft group {group} are missing"),
                ));
            }
            if state.purged.is_some_and(|last| !store.snapshots.covers(*group, last)) {
                let what = format!("the snapshot of Raft group {group} is missing or outdated");
                return Err(StoreError::damaged(dir, &what));
            }
        }
        Ok(store)
    }

    /// Returns the log of a Raft group. The log is empty if the group is not in the store.
    #[must_use]
    pub fn group(&self, group: GroupId) -> GroupLog {
        GroupLog { log: Rc::clone(&self.log), group }
    }

    /// Returns the ids of all stored Raft groups, in ascending order.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.log.groups().keys().copied().collect()
    }

    /// Returns the last entry of a Raft group that was saved as committed.
    #[must_use]
    pub fn committed(&self, group: GroupId) -> Option<LogIdOf<Types>> {
        self.log.groups().get(&group)?.committed
    }

    /// Returns the latest snapshot of a Raft group.
    #[must_use]
    pub fn snapshot(&self, group: GroupId) -> Option<StoredSnapshot> {
        self.snapshots.get(group)
    }

    /// Replaces the snapshot of a Raft group, unless the stored one covers the same or a later entry. Resolves when the
    /// snapshot is on stable storage.
    ///
    /// # Errors
    /// Fails if the snapshot exceeds [`SNAPSHOT_BYTES_MAX`](crate::limits::SNAPSHOT_BYTES_MAX) bytes or cannot be
    /// written. The previous snapshot is then kept.
    pub async fn save_snapshot(&self, group: GroupId, snapshot: StoredSnapshot) -> io::Result<()> {
        if !self.log.groups().contains_key(&group) {
            // Add the Raft group to the log before saving its snapshot. If the log does not contain the group, recovery
            // treats the snapshot as a leftover from a removed group.
            self.log.change(group, Change::Committed(None))?;
            self.log.flushed().await?;
        }
        self.snapshots.save(group, snapshot).await
    }

    /// Removes a Raft group, including its votes. Drop the group's [`GroupLog`]s first.
    ///
    /// # Errors
    /// Fails if the disk fails. The group may then reappear when the store is reopened.
    pub async fn remove(&self, group: GroupId) -> io::Result<()> {
        self.log.change(group, Change::Remove)?;
        self.log.flushed().await?;
        self.snapshots.remove(group).await
    }

    /// Returns the stored members of partition groups, in key order.
    #[must_use]
    pub fn partitions(&self) -> Vec<(PartitionKey, DurableState)> {
        self.log.partitions()
    }

    /// Queues the state of a partition group, or its removal. A vote or an entry that is older than the stored one has
    /// no effect. [`flushed`](Self::flushed) writes the change.
    ///
    /// # Errors
    /// Fails if the store has failed or is closed.
    pub fn save_partition(&self, key: PartitionKey, state: Option<DurableState>) -> io::Result<()> {
        self.log.save_partition(key, state)
    }

    /// Returns the evidence of a replica, unless the replica has never taken part in an epoch.
    #[must_use]
    pub fn evidence_of(&self, key: PartitionKey) -> Option<ReplicaEvidence> {
        self.log.evidence().get(&key).copied()
    }

    /// Returns the evidence of all replicas, in key order.
    #[must_use]
    pub fn evidence(&self) -> Vec<(PartitionKey, ReplicaEvidence)> {
        self.log.evidence().iter().map(|(key, evidence)| (*key, *evidence)).collect()
    }

    /// Queues the evidence of a replica, or its removal. [`flushed`](Self::flushed) writes the change.
    pub fn save_evidence(&self, key: PartitionKey, evidence: Option<ReplicaEvidence>) {
        self.log.save_evidence(key, evidence);
    }

    /// Resolves when all changes so far, including commit indexes, are on stable storage.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub async fn flushed(&self) -> io::Result<()> {
        self.log.flushed().await
    }

    /// Returns whether a write has failed or the store is closed. In that case the node's Raft groups stay stopped
    /// until a restart.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.log.has_failed()
    }

    /// Returns the statistics of the log. Each write group counts as one write with its own fsync.
    #[must_use]
    pub fn stats(&self) -> PartitionStats {
        self.log.stats()
    }

    /// Writes the pending changes and closes the files. All later operations fail.
    pub async fn close(&self) {
        self.log.close().await;
    }
}

impl GroupLog {
    fn with_state<T>(&self, look: impl FnOnce(&GroupState) -> T) -> Option<T> {
        self.log.groups().get(&self.group).map(look)
    }
}

impl RaftLogReader<Types> for GroupLog {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let entries = self.with_state(|state| {
            state.entries.range(range).map(|(_, entry)| entry.clone()).collect()
        });
        Ok(entries.unwrap_or_default())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.with_state(|state| state.vote).flatten())
    }

    /// Returns as many entries as fit in one message, and at least one.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let mut bytes = 0;
        let mut has_room = |entry: &EntryOf<Types>| {
            let room = bytes < SENT_ENTRIES_BYTES;
            if let EntryPayload::Normal(command) = &entry.payload {
                bytes += command.0.len();
            }
            room
        };
        let entries = self.with_state(|state| {
            let entries = state.entries.range(start..end).map(|(_, entry)| entry);
            entries.take_while(|entry| has_room(entry)).cloned().collect()
        });
        Ok(entries.unwrap_or_default())
    }
}

impl RaftLogStorage<Types> for GroupLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.with_state(|state| LogState {
            last_purged_log_id: state.purged,
            last_log_id: state.last(),
        });
        Ok(state.unwrap_or_default())
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.log.change(self.group, Change::Vote(*vote))?;
        self.log.flushed().await
    }

    /// Records the commit index. The index is written together with the next entries. It is written earlier if a
    /// command that [must survive a restart](super::StateMachine::must_outlast_restart) is about to be applied.
    async fn save_committed(&mut self, committed: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.log.change(self.group, Change::Committed(committed))
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<Types>>> {
        Ok(self.with_state(|state| state.committed).flatten())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>>,
    {
        for entry in entries {
            self.log.change(self.group, Change::Append(entry))?;
        }
        self.log.flush(callback);
        Ok(())
    }

    /// Truncates the log, and waits until the truncation is on stable storage. The wait is needed because a snapshot
    /// that conflicts with the removed entries may be saved next. openraft fails to start if it finds both the snapshot
    /// and those entries.
    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.log.change(self.group, Change::Truncate(last))?;
        self.log.flushed().await
    }

    /// Purges the entries up to `last`. The change is written with the next entries.
    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        self.log.change(self.group, Change::Purge(last))
    }
}

impl Debug for RaftStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "RaftStore({:?})", self.groups())
    }
}

impl Debug for GroupLog {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "GroupLog({})", self.group)
    }
}

/// The reason why a Raft store cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Data that was on stable storage is missing or corrupt.
    #[error(
        "{path} is damaged: {what}. The node may have lost a Raft vote, which could give the \
         cluster two leaders: move its data directory away, let it join again with an empty one, \
         and then remove the old node from the cluster"
    )]
    Corrupt {
        /// The affected file or directory.
        path: PathBuf,
        /// A description of the corruption.
        what: String,
    },
    /// The data was written by a newer release.
    #[error("{path} was written by a newer release: start that release instead")]
    NewerVersion {
        /// The affected file or directory.
        path: PathBuf,
    },
    /// The partition that stores the Raft log cannot be opened.
    #[error("cannot open the node's Raft log: {0}")]
    Log(#[from] OpenError),
    /// The file system failed.
    #[error("{0}")]
    Io(#[from] IoError),
    /// The leftover snapshot of a removed Raft group cannot be deleted.
    #[error("cannot delete an obsolete Raft snapshot: {0}")]
    Remove(#[source] io::Error),
}

impl StoreError {
    fn damaged(path: &Path, what: &impl Display) -> Self {
        Self::Corrupt { path: path.to_owned(), what: what.to_string() }
    }

    fn malformed(path: &Path, error: Malformed) -> Self {
        match error {
            Malformed::Version { .. } => Self::NewerVersion { path: path.to_owned() },
            _ => Self::damaged(path, &error),
        }
    }
}

#[cfg(test)]
mod tests;
