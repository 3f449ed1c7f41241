//! The identity of a data directory (format, node and cluster), and the lock of the process that uses it.
//!
//! ```text
//! <data>/node.toml      format, node id, cluster id, time of creation, checksum; written once, whole or not at all
//! <data>/lock           flock of the running server, holding its pid as text
//! <data>/catalog/       the partition with the commands of the catalog
//! <data>/logs/<log id>/<partition>/
//! <data>/recycle/       segment files waiting for their next life
//! <data>/journal/       the journals of the cores, while they are needed or after a crash
//! <data>/scarab/        up to which time ids may have been dealt, a file for each shard
//! <data>/obelisk/       the counters
//! <data>/keys/          the node's secret key, see `node_key`
//! <data>/tls/           certificates for clients, if `pyralog tls init` has made them; may precede the first start
//! <data>/cluster/      if the node belongs to a cluster: see `membership`
//! <data>/tier/          if there ever was an object store: see `deleted_logs` and `tier_home`
//! ```
//!
//! This code runs on the thread that starts the server, before any core runs, so it may block. Every problem with the
//! directory is reported as an error with a remedy. Nothing is repaired by guessing.

mod error;
pub mod membership;
pub mod node_key;
pub mod offline;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use pyralog_runtime::file::FileLock;
use pyralog_runtime::file::blocking::{self, LockOutcome};
use serde::{Deserialize, Serialize};

pub use self::error::DataDirError;
use crate::limits::{LOCK_FILE_BYTES_MAX, NODE_FILE_BYTES_MAX, NODE_ID_MAX};

/// The directory format of a standalone node.
pub const FORMAT: u32 = 1;
/// The format version of a cluster member's data directory. Releases without cluster support reject this version. If
/// they opened the directory, they would serve an outdated catalog and treat replicas as the only copies.
pub const MEMBER_FORMAT: u32 = 2;

/// The subdirectory for the high-water marks of ids.
pub const SCARAB_DIR: &str = "scarab";
/// The subdirectory for the counters.
pub const OBELISK_DIR: &str = "obelisk";

/// The subdirectory of `recycle` that all cores share.
pub(crate) const RECYCLE_SHARED: &str = "0";

const NODE_FILE: &str = "node.toml";
const NODE_FILE_NEW: &str = "node.toml.new";
const LOCK_FILE: &str = "lock";

/// The contents of `node.toml`. Ids are at most [`NODE_ID_MAX`], so that TOML and JSON represent them exactly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeIdentityFile {
    /// The node's id, generated at its first start. Never zero.
    pub node_id: u64,
    /// The cluster's id, generated with its first node. Never zero.
    pub cluster_id: u64,
    /// The creation time of the directory, in microseconds since the Unix epoch.
    pub created_us: i64,
}

impl NodeIdentityFile {
    fn check_owner(&self, path: &Path, asked: ExpectedOwner) -> Result<(), DataDirError> {
        if let Some(asked) = asked.node.filter(|node| *node != self.node_id) {
            return Err(DataDirError::WrongNode { path: path.into(), found: self.node_id, asked });
        }
        if let Some(asked) = asked.cluster.filter(|cluster| *cluster != self.cluster_id) {
            let found = self.cluster_id;
            return Err(DataDirError::WrongCluster { path: path.into(), found, asked });
        }
        Ok(())
    }
}

/// The node id and cluster id that the settings require of a data directory. A new directory gets these ids.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ExpectedOwner {
    /// The required node id, if any.
    pub node: Option<u64>,
    /// The required cluster id, if any.
    pub cluster: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeFile {
    format: u32,
    node_id: u64,
    cluster_id: u64,
    created_us: i64,
    /// The CRC32C of the numbers above (little-endian), in hexadecimal. Without it, one flipped bit could change an
    /// id, so that the server appeared to belong to another cluster. Files from earlier releases have no checksum.
    crc: Option<String>,
}

impl NodeFile {
    fn new(identity: NodeIdentityFile, format: u32) -> Self {
        let NodeIdentityFile { node_id, cluster_id, created_us } = identity;
        let mut file = Self { format, node_id, cluster_id, created_us, crc: None };
        file.crc = Some(file.checksum());
        file
    }

    fn checksum(&self) -> String {
        let mut bytes = self.format.to_le_bytes().to_vec();
        bytes.extend(self.node_id.to_le_bytes());
        bytes.extend(self.cluster_id.to_le_bytes());
        bytes.extend(self.created_us.to_le_bytes());
        format!("{:08x}", crc32c::crc32c(&bytes))
    }
}

/// The part of `node.toml` that all format versions share. It is parsed first, so that a file in a newer format is not
/// reported as corrupt.
#[derive(Debug, Deserialize)]
struct AnyNodeFile {
    format: u32,
}

/// A data directory that this process has locked. Dropping the value releases the lock.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    identity: NodeIdentityFile,
    is_member: bool,
    _lock: FileLock,
}

impl DataDir {
    /// Opens and locks the directory at `path`. If it is missing or empty, creates it with the identity `fresh`.
    ///
    /// # Errors
    /// Returns a [`DataDirError`]. After an error, an existing directory is unchanged, except that an empty `lock` file
    /// may have been created.
    pub fn open(
        path: &Path,
        asked: ExpectedOwner,
        fresh: NodeIdentityFile,
    ) -> Result<Self, DataDirError> {
        create_directory(path)?;
        if !blocking::exists(&path.join(NODE_FILE)).unwrap_or(false) {
            refuse_foreign(path)?;
        }
        make_private(path);
        let lock = take_lock(path)?;
        let (identity, format) = if let Some(found) = read_node_file(path)? {
            found
        } else {
            let node_id = asked.node.unwrap_or(fresh.node_id);
            let cluster_id = asked.cluster.unwrap_or(fresh.cluster_id);
            let identity = NodeIdentityFile { node_id, cluster_id, ..fresh };
            write_node_file(path, identity, FORMAT)?;
            (identity, FORMAT)
        };
        identity.check_owner(path, asked)?;
        let is_member = format == MEMBER_FORMAT;
        let directory = Self { path: path.into(), identity, is_member, _lock: lock };
        // Sync even if the subdirectories exist: an earlier start may have created them and crashed before the sync.
        create_subdirectories(path)?;
        sync_folders(&path.join("recycle"))?;
        Ok(directory)
    }

    /// Opens and locks an existing data directory.
    ///
    /// # Errors
    /// Returns a [`DataDirError`]. If `path` is not a data directory, the error is `Corrupt` and nothing is created.
    pub fn open_existing(path: &Path) -> Result<Self, DataDirError> {
        let Some(identity) = identity_of(path)? else {
            return Err(damaged(path, "the file does not exist".to_owned()));
        };
        Self::open(path, ExpectedOwner::default(), identity)
    }

    /// Returns the node and the cluster that the directory belongs to.
    #[must_use]
    pub fn identity(&self) -> NodeIdentityFile {
        self.identity
    }

    /// Returns whether the node belongs to a cluster.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.is_member
    }

    /// Marks the directory as that of a cluster member. The member's files must already exist.
    ///
    /// # Errors
    /// Fails on an I/O error. Nothing has changed in that case.
    pub(crate) fn become_member(&mut self) -> Result<(), DataDirError> {
        write_node_file(&self.path, self.identity, MEMBER_FORMAT)?;
        self.is_member = true;
        Ok(())
    }

    /// Returns the path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// A locked directory that is being turned into a data directory. No server starts on it until
/// [`PendingDataDir::finish`] has completed.
#[derive(Debug)]
pub struct PendingDataDir {
    path: PathBuf,
    lock: FileLock,
}

impl PendingDataDir {
    /// Locks the directory at `path`, which must be missing or empty.
    ///
    /// # Errors
    /// Returns [`DataDirError::NotADataDir`] or [`DataDirError::AlreadyExists`] if the directory is not empty. Also
    /// fails on an I/O error.
    pub fn prepare_directory(path: &Path) -> Result<Self, DataDirError> {
        create_directory(path)?;
        if blocking::exists(&path.join(NODE_FILE)).unwrap_or(false) {
            return Err(DataDirError::AlreadyExists { path: path.into() });
        }
        refuse_foreign(path)?;
        make_private(path);
        let lock = take_lock(path)?;
        Ok(Self { path: path.into(), lock })
    }

    /// Durably turns the directory into a data directory.
    ///
    /// # Errors
    /// Fails on an I/O error. In that case the directory has not become a data directory.
    pub fn finish(self, identity: NodeIdentityFile) -> Result<DataDir, DataDirError> {
        create_subdirectories(&self.path)?;
        write_node_file(&self.path, identity, FORMAT)?;
        Ok(DataDir { path: self.path, identity, is_member: false, _lock: self.lock })
    }

    /// Returns the path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Durably creates the subdirectories of a data directory.
fn create_subdirectories(path: &Path) -> Result<(), DataDirError> {
    for folder in ["catalog", "logs", "recycle", SCARAB_DIR, OBELISK_DIR] {
        create_directory(&path.join(folder))?;
    }
    blocking::sync_dir(path).map_err(|source| failed(path, source))
}

/// Syncs all subdirectories of `folder`. A crashed process may have moved files into them without a sync. Those files
/// are visible, but a power failure could still undo the move and bring back a replaced segment. Partitions sync only
/// the subdirectory that is in use now. That is not enough, because earlier releases used one subdirectory per core.
fn sync_folders(folder: &Path) -> Result<(), DataDirError> {
    let entries = blocking::list_dir(folder).map_err(|source| failed(folder, source))?;
    for entry in entries.iter().filter(|entry| entry.is_dir) {
        let inner = folder.join(&entry.name);
        blocking::sync_dir(&inner).map_err(|source| failed(&inner, source))?;
    }
    Ok(())
}

/// Reads the identity at `path` without locking or writing. Returns `None` if it is not a data directory.
///
/// # Errors
/// Fails if `node.toml` cannot be read or is invalid.
pub fn identity_of(path: &Path) -> Result<Option<NodeIdentityFile>, DataDirError> {
    Ok(read_node_file(path)?.map(|(identity, _)| identity))
}

pub(crate) fn failed(path: &Path, source: io::Error) -> DataDirError {
    let path = path.to_path_buf();
    match source.kind() {
        ErrorKind::NotADirectory => DataDirError::NotADirectory { path },
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
            DataDirError::ReadOnly { path, source }
        }
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => DataDirError::Full { path },
        _ => DataDirError::Io { path, source },
    }
}

fn make_private(path: &Path) {
    if let Some(message) = blocking::make_private(path) {
        tracing::warn!("{message}");
    }
}

fn create_directory(path: &Path) -> Result<(), DataDirError> {
    match blocking::is_dir(path) {
        Ok(true) => Ok(()),
        Ok(false) => Err(DataDirError::NotADirectory { path: path.into() }),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            blocking::create_dir_all(path).map_err(|source| failed(path, source))
        }
        Err(source) => Err(failed(path, source)),
    }
}

/// Checks that a server can make its first start in an existing directory.
///
/// # Errors
/// Fails if the directory contains anything other than the files that an interrupted first start may leave.
pub fn refuse_foreign(path: &Path) -> Result<(), DataDirError> {
    let entries = blocking::list_dir(path).map_err(|source| failed(path, source))?;
    let ours = [LOCK_FILE, NODE_FILE_NEW, "cluster", pyralog_auth::tls::DIRECTORY, "lost+found"];
    match entries.into_iter().find(|entry| !ours.contains(&entry.name.as_str())) {
        Some(entry) => Err(DataDirError::NotADataDir { path: path.into(), entry: entry.name }),
        None => Ok(()),
    }
}

fn take_lock(directory: &Path) -> Result<FileLock, DataDirError> {
    let path = directory.join(LOCK_FILE);
    let lock = match blocking::lock(&path, LOCK_FILE_BYTES_MAX) {
        Ok(LockOutcome::Acquired(lock)) => lock,
        Ok(LockOutcome::Contended { content }) => {
            // Without a readable process id the error is still correct, only less helpful.
            let pid = String::from_utf8(content).ok().and_then(|text| text.trim().parse().ok());
            return Err(DataDirError::Locked { path: directory.into(), pid });
        }
        Err(source) => return Err(failed(&path, source)),
    };
    match lock.write(format!("{}\n", blocking::process_id()).as_bytes()) {
        Ok(()) => Ok(lock),
        Err(error) if error.kind() == ErrorKind::StorageFull => {
            // Ignore a full disk, because it must not stop a node from serving its data. If the directory is new, the
            // start still fails later, when `node.toml` is written.
            Ok(lock)
        }
        Err(source) => Err(failed(&path, source)),
    }
}

fn read_node_file(directory: &Path) -> Result<Option<(NodeIdentityFile, u32)>, DataDirError> {
    let path = directory.join(NODE_FILE);
    let bytes = match blocking::read_start(&path, NODE_FILE_BYTES_MAX + 1) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(failed(&path, source)),
        Ok(bytes) if bytes.len() > NODE_FILE_BYTES_MAX => {
            return Err(damaged(
                directory,
                format!("the file is longer than {NODE_FILE_BYTES_MAX} bytes"),
            ));
        }
        Ok(bytes) => bytes,
    };
    let text = String::from_utf8(bytes).map_err(|_not_text| {
        failed(&path, io::Error::new(ErrorKind::InvalidData, "stream did not contain valid UTF-8"))
    })?;
    let any: AnyNodeFile =
        toml::from_str(&text).map_err(|error| damaged(directory, error.to_string()))?;
    if ![FORMAT, MEMBER_FORMAT].contains(&any.format) {
        return Err(DataDirError::UnsupportedFormat { path: directory.into(), found: any.format });
    }
    let file: NodeFile =
        toml::from_str(&text).map_err(|error| damaged(directory, error.to_string()))?;
    if file.crc.as_ref().is_some_and(|crc| *crc != file.checksum()) {
        return Err(damaged(directory, "the checksum does not match".to_owned()));
    }
    for (key, id) in [("node_id", file.node_id), ("cluster_id", file.cluster_id)] {
        if !(1..=NODE_ID_MAX).contains(&id) {
            let problem = format!("{key} = {id} is not between 1 and {NODE_ID_MAX}");
            return Err(damaged(directory, problem));
        }
    }
    let NodeFile { node_id, cluster_id, created_us, format, .. } = file;
    Ok(Some((NodeIdentityFile { node_id, cluster_id, created_us }, format)))
}

fn damaged(directory: &Path, problem: String) -> DataDirError {
    DataDirError::Corrupt { path: directory.into(), problem }
}

/// Writes `node.toml` atomically: writes and syncs a temporary file, renames it, and syncs the directory.
fn write_node_file(
    directory: &Path,
    identity: NodeIdentityFile,
    format: u32,
) -> Result<(), DataDirError> {
    assert!(identity.node_id != 0 && identity.cluster_id != 0, "generated ids are never zero");
    let text = toml::to_string(&NodeFile::new(identity, format))
        .expect("TOML can represent numbers and short strings");
    let path = directory.join(NODE_FILE);
    blocking::write_atomic(&path, NODE_FILE_NEW, text.as_bytes())
        .map_err(|source| failed(&path, source))
}

#[cfg(test)]
mod tests;
