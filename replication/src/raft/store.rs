//! Entries, votes and snapshots of all Raft groups of a core.
//!
//! All groups share one log and its syncs; an idle group costs memory only. Each has a small file for its newest snapshot.
//! Entries since that are in memory.

mod group_state;
mod log;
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
use crate::ids::GroupId;
use crate::limits::SENT_ENTRIES_BYTES;
use group_state::{Change, GroupState};
use log::{Log, Sizes};
use snapshots::Snapshots;
pub use snapshots::StoredSnapshot;

/// What the groups of a core must not forget. Clones are the same store, for the core that opened it.
#[derive(Clone)]
pub struct RaftStore {
    log: Rc<Log>,
    snapshots: Rc<Snapshots>,
}

/// The log of one group. Clones are the same log.
#[derive(Clone)]
pub struct GroupLog {
    log: Rc<Log>,
    group: GroupId,
}

impl RaftStore {
    /// Opens the store in `dir`, or makes an empty one. `recycle` is the directory of the node for segment files that may be
    /// written over.
    ///
    /// An empty store has forgotten its votes, if it ever had any: open one where none was only for a node that takes part in
    /// no group yet.
    ///
    /// # Errors
    /// If anything that was on stable storage is damaged or missing, or the file system fails.
    pub async fn open(dir: &Path, recycle: &Path) -> Result<Self, StoreError> {
        Self::open_with(dir, recycle, Sizes::default()).await
    }

    async fn open_with(dir: &Path, recycle: &Path, sizes: Sizes) -> Result<Self, StoreError> {
        let snapshots = Snapshots::open(&dir.join("snapshots")).await?;
        let log = Log::open(&dir.join("log"), recycle, sizes).await?;
        let store = Self { log, snapshots: Rc::new(snapshots) };
        for group in store.snapshots.groups() {
            if store.log.is_new() {
                return Err(StoreError::damaged(dir, &"it has snapshots, but the log is missing"));
            }
            if !store.log.groups().contains_key(&group) {
                // The power failed while the group was removed.
                store.snapshots.remove(group).await.map_err(StoreError::Remove)?;
            }
        }
        for (group, state) in store.log.groups().iter() {
            if !state.is_whole() {
                return Err(StoreError::damaged(
                    dir,
                    &format!("entries of group {group} are missing"),
                ));
            }
            if state.purged.is_some_and(|last| !store.snapshots.covers(*group, last)) {
                let what = format!("the snapshot of group {group} is missing, or an older one");
                return Err(StoreError::damaged(dir, &what));
            }
        }
        Ok(store)
    }

    /// The log of a group. It is empty if the store does not know the group.
    #[must_use]
    pub fn group(&self, group: GroupId) -> GroupLog {
        GroupLog { log: Rc::clone(&self.log), group }
    }

    /// The groups of which it has something, by number.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.log.groups().keys().copied().collect()
    }

    /// The last entry of a group that was known to be committed, as far as that was saved.
    #[must_use]
    pub fn committed(&self, group: GroupId) -> Option<LogIdOf<Types>> {
        self.log.groups().get(&group)?.committed
    }

    /// The newest snapshot of a group.
    #[must_use]
    pub fn snapshot(&self, group: GroupId) -> Option<StoredSnapshot> {
        self.snapshots.get(group)
    }

    /// Replaces the snapshot of a group; nothing changes if the store has one of that entry or a later one. On stable storage when it resolves.
    ///
    /// # Errors
    /// If it has more than [`SNAPSHOT_BYTES_MAX`](crate::limits::SNAPSHOT_BYTES_MAX) bytes or cannot be written. The old one is
    /// then still there.
    pub async fn save_snapshot(&self, group: GroupId, snapshot: StoredSnapshot) -> io::Result<()> {
        if !self.log.groups().contains_key(&group) {
            // A snapshot of a group that the log does not know is what a removal has left.
            self.log.change(group, Change::Committed(None))?;
            self.log.flushed().await?;
        }
        self.snapshots.save(group, snapshot).await
    }

    /// Forgets a group, votes included. Its [`GroupLog`]s are to be dropped before.
    ///
    /// # Errors
    /// If the disk fails. The group may then be there when the store is opened again.
    pub async fn remove(&self, group: GroupId) -> io::Result<()> {
        self.log.change(group, Change::Remove)?;
        self.log.flushed().await?;
        self.snapshots.remove(group).await
    }

    /// Resolves when all changes so far are on stable storage, commit indexes included.
    ///
    /// # Errors
    /// If the disk fails.
    pub(super) async fn flushed(&self) -> io::Result<()> {
        self.log.flushed().await
    }

    /// Whether a write has failed or the store is closed. The groups of the node do not work again before a restart.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.log.has_failed()
    }

    /// Counters of the log. Each group that was written is one write with its own sync.
    #[must_use]
    pub fn stats(&self) -> PartitionStats {
        self.log.stats()
    }

    /// Writes what is left and closes the files. Everything after that fails.
    pub async fn close(&self) {
        self.log.close().await;
    }
}

impl GroupLog {
    fn look<T>(&self, look: impl FnOnce(&GroupState) -> T) -> Option<T> {
        self.log.groups().get(&self.group).map(look)
    }
}

impl RaftLogReader<Types> for GroupLog {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let entries =
            self.look(|state| state.entries.range(range).map(|(_, entry)| entry.clone()).collect());
        Ok(entries.unwrap_or_default())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.look(|state| state.vote).flatten())
    }

    /// So many as fit a message, and at least one.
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
        let entries = self.look(|state| {
            let entries = state.entries.range(start..end).map(|(_, entry)| entry);
            entries.take_while(|entry| has_room(entry)).cloned().collect()
        });
        Ok(entries.unwrap_or_default())
    }
}

impl RaftLogStorage<Types> for GroupLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self
            .look(|state| LogState { last_purged_log_id: state.purged, last_log_id: state.last() });
        Ok(state.unwrap_or_default())
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.log.change(self.group, Change::Vote(*vote))?;
        self.log.flushed().await
    }

    /// Written with the next entries, or before a command is applied that
    /// [must outlast a restart](super::StateMachine::must_outlast_restart).
    async fn save_committed(&mut self, committed: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.log.change(self.group, Change::Committed(committed))
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<Types>>> {
        Ok(self.look(|state| state.committed).flatten())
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

    /// On stable storage when it resolves: a snapshot that contradicts the entries may be saved next, and with both openraft
    /// does not start.
    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.log.change(self.group, Change::Truncate(last))?;
        self.log.flushed().await
    }

    /// Written with the next entries.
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

/// Why a store cannot be opened.
#[derive(Debug)]
#[non_exhaustive]
pub enum StoreError {
    /// Something that was on stable storage is not there, or not as it was written.
    Damaged {
        /// A file or directory.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// A newer release has written it.
    Newer {
        /// A file or directory.
        path: PathBuf,
    },
    /// The partition of the log cannot be opened.
    Log(OpenError),
    /// The file system failed.
    Io(IoError),
    /// What is left of a group cannot be removed.
    Remove(io::Error),
}

impl StoreError {
    fn damaged(path: &Path, what: &impl Display) -> Self {
        Self::Damaged { path: path.to_owned(), what: what.to_string() }
    }

    fn malformed(path: &Path, error: Malformed) -> Self {
        match error {
            Malformed::Version { .. } => Self::Newer { path: path.to_owned() },
            _ => Self::damaged(path, &error),
        }
    }
}

impl Display for StoreError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged { path, what } => write!(
                formatter,
                "{} is damaged: {what}. The node may have forgotten a vote, and with it the cluster could get two leaders: \
                 remove the node from the cluster, move its data directory away, and let it join again with an empty one",
                path.display()
            ),
            Self::Newer { path } => write!(
                formatter,
                "{} was written by a newer release: start that one",
                path.display()
            ),
            Self::Log(error) => write!(formatter, "the log of the node's groups: {error}"),
            Self::Io(error) => Display::fmt(error, formatter),
            Self::Remove(error) => write!(formatter, "a snapshot that is not needed: {error}"),
        }
    }
}

impl std::error::Error for StoreError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Log(error) => Some(error),
            Self::Io(error) => Some(error),
            Self::Remove(error) => Some(error),
            Self::Damaged { .. } | Self::Newer { .. } => None,
        }
    }
}

impl From<OpenError> for StoreError {
    fn from(error: OpenError) -> Self {
        Self::Log(error)
    }
}

impl From<IoError> for StoreError {
    fn from(error: IoError) -> Self {
        Self::Io(error)
    }
}

#[cfg(test)]
mod tests;
