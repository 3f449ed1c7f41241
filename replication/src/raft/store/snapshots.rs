//! The latest snapshot of each Raft group. It is stored in a small file that is replaced atomically, and cached in
//! memory.
//!
//! ```text
//!   | magic 8 | snapshot, as encoded | CRC32C of all before 4 |
//! ```

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf};
use pyralog_runtime::channel::FairLock;
use pyralog_runtime::file;

use super::StoreError;
use crate::ids::GroupId;
use crate::limits::SNAPSHOT_BYTES_MAX;
use crate::raft::encoding::{Encoded, Malformed, decode, encode};
use crate::raft::type_config::Types;

const MAGIC: [u8; 8] = *b"PYRSNP01";

/// The state of a Raft group as of some log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredSnapshot {
    /// The last entry and the last membership that the snapshot includes.
    pub meta: SnapshotMetaOf<Types>,
    /// The serialized state machine.
    pub state: Vec<u8>,
}

impl Encoded for StoredSnapshot {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.meta.put(bytes);
        self.state.put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(Self { meta: SnapshotMetaOf::<Types>::read(bytes)?, state: Vec::read(bytes)? })
    }
}

/// The snapshots of all Raft groups of a core.
pub(super) struct Snapshots {
    dir: PathBuf,
    newest: RefCell<BTreeMap<GroupId, StoredSnapshot>>,
    /// Serializes file updates, so that the newest snapshot is written last.
    writing: FairLock,
}

impl Snapshots {
    /// Reads all snapshots in `dir`.
    pub(super) async fn open(dir: &Path) -> Result<Self, StoreError> {
        file::create_dir_all(dir).await?;
        let mut newest = BTreeMap::new();
        for entry in file::list_dir(dir).await? {
            let path = dir.join(&entry.name);
            if file::is_temporary(&entry.name) {
                file::remove_file(path).await?;
            } else if let Ok(group) = entry.name.parse() {
                let bytes = file::read_small(&path, SNAPSHOT_BYTES_MAX).await?;
                newest.insert(GroupId::new(group), snapshot_of(&bytes, &path)?);
            }
        }
        Ok(Self { dir: dir.to_owned(), newest: RefCell::new(newest), writing: FairLock::default() })
    }

    /// Returns the latest snapshot of a Raft group.
    pub(super) fn get(&self, group: GroupId) -> Option<StoredSnapshot> {
        self.newest.borrow().get(&group).cloned()
    }

    /// Returns the Raft groups that have a snapshot.
    pub(super) fn groups(&self) -> Vec<GroupId> {
        self.newest.borrow().keys().copied().collect()
    }

    /// Returns whether a Raft group's snapshot includes all entries up to `last`.
    pub(super) fn covers(&self, group: GroupId, last: LogIdOf<Types>) -> bool {
        let newest = self.newest.borrow();
        newest.get(&group).is_some_and(|found| found.meta.last_log_id >= Some(last))
    }

    /// Replaces the snapshot of a Raft group, unless the stored one is at least as recent.
    pub(super) async fn save(&self, group: GroupId, snapshot: StoredSnapshot) -> io::Result<()> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&encode(&snapshot));
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        if bytes.len() > SNAPSHOT_BYTES_MAX {
            let text = format!(
                "the Raft snapshot has {} bytes, but the limit is {SNAPSHOT_BYTES_MAX}",
                bytes.len()
            );
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
        }
        let _turn = self.writing.take().await;
        let last = snapshot.meta.last_log_id;
        let found = self.newest.borrow().get(&group).and_then(|found| found.meta.last_log_id);
        if found.is_some() && found >= last {
            return Ok(());
        }
        file::write_small_atomic(self.path(group), bytes).await.map_err(io::Error::other)?;
        self.newest.borrow_mut().insert(group, snapshot);
        Ok(())
    }

    /// Removes the snapshot of a Raft group, if there is one.
    pub(super) async fn remove(&self, group: GroupId) -> io::Result<()> {
        let _turn = self.writing.take().await;
        if self.newest.borrow_mut().remove(&group).is_some() {
            file::remove_file(self.path(group)).await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn path(&self, group: GroupId) -> PathBuf {
        self.dir.join(group.to_string())
    }
}

fn snapshot_of(file: &[u8], path: &Path) -> Result<StoredSnapshot, StoreError> {
    let content = file.split_last_chunk().and_then(|(content, crc)| {
        let is_whole = crc32c::crc32c(content) == u32::from_le_bytes(*crc);
        content.strip_prefix(&MAGIC).filter(|_| is_whole)
    });
    let content =
        content.ok_or_else(|| StoreError::damaged(path, &"its checksum does not match"))?;
    decode(content).map_err(|error| StoreError::malformed(path, error))
}
