//! The identity of a data directory: format, node, cluster, and the lock of the process that runs on it.
//!
//! ```text
//! <data>/node.toml      format, node id, cluster id, time of creation, checksum; written once, whole or not at all
//! <data>/lock           flock of the running server, holding its pid as text
//! <data>/catalog/       the partition with the commands of the catalog
//! <data>/logs/<log id>/<partition>/
//! <data>/recycle/       segment files waiting for their next life
//! <data>/scarab/        up to which time ids may have been dealt, a file for each shard
//! <data>/obelisk/       the counters
//! <data>/keys/          the node's secret key, see `node_key`
//! <data>/tls/           certificates for clients, if `pyralog tls init` has made them; may precede the first start
//! <data>/cluster/      if the node belongs to a cluster: see `membership`
//! <data>/tier/          if there ever was an object store: see `deleted_logs` and `tier_home`
//! ```
//!
//! Everything here runs on the thread that starts the server, before any core does, so it blocks with a good
//! conscience. Whatever is wrong with the directory is an error that says what to do; nothing is repaired by guessing.

pub mod membership;
pub mod node_key;
pub mod offline;

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use pyralog_runtime::file::FileLock;
use pyralog_runtime::file::blocking::{self, Locking};
use serde::{Deserialize, Serialize};

use crate::limits::{LOCK_FILE_BYTES_MAX, NODE_FILE_BYTES_MAX, NODE_ID_MAX};

/// The format of the directory of a node that is alone.
pub const FORMAT: u32 = 1;
/// The format of the directory of a node that belongs to a cluster. Releases that know no clusters refuse it: they would
/// serve an old catalog, and replicas as if they were alone.
pub const FORMAT_OF_MEMBERS: u32 = 2;

/// Folder of the high-water marks of ids, within a data directory.
pub const SCARAB_FOLDER: &str = "scarab";
/// Folder of the counters, within a data directory.
pub const OBELISK_FOLDER: &str = "obelisk";

/// Folder within `recycle` that all cores use.
pub(crate) const RECYCLE_SHARED: &str = "0";

const NODE_FILE: &str = "node.toml";
const NODE_FILE_NEW: &str = "node.toml.new";
const LOCK_FILE: &str = "lock";

/// Why a directory cannot be used. Displays as a sentence that says what to do.
#[derive(Debug)]
#[non_exhaustive]
pub enum DataDirError {
    /// The path is a file or something else.
    NotADirectory {
        /// The path asked for.
        path: PathBuf,
    },
    /// There are files in it, but no `node.toml`.
    NotOurs {
        /// The directory.
        path: PathBuf,
        /// The name of one of the files.
        entry: String,
    },
    /// It is a data directory, where a new one is to be made.
    Taken {
        /// The directory.
        path: PathBuf,
    },
    /// Its node belongs to a cluster, where one that is alone is asked for.
    Member {
        /// The directory.
        path: PathBuf,
    },
    /// It was written by another version of the format.
    OtherFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// It belongs to another node than the one asked for.
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The node it belongs to.
        found: u64,
        /// The node asked for.
        asked: u64,
    },
    /// It belongs to another cluster than the one asked for.
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster it belongs to.
        found: u64,
        /// The cluster asked for.
        asked: u64,
    },
    /// It was copied, and the objects of its logs in the object store belong to the original.
    Copied {
        /// The directory.
        path: PathBuf,
    },
    /// `node.toml` does not say what it must.
    Damaged {
        /// The directory.
        path: PathBuf,
        /// What is wrong with the file.
        problem: String,
    },
    /// Its node has lost its votes in the cluster, and could vote again for another leader.
    NoVotes {
        /// The folder that is missing.
        path: PathBuf,
    },
    /// It is not that of a member of a cluster.
    NotMember {
        /// The directory.
        path: PathBuf,
    },
    /// It is empty, and a setting shows that the node should belong to a cluster.
    Empty {
        /// The directory.
        path: PathBuf,
        /// The name of the setting.
        setting: &'static str,
    },
    /// The node was removed from its cluster.
    Removed {
        /// The directory.
        path: PathBuf,
    },
    /// The node's key cannot be used.
    Key {
        /// Its file.
        path: PathBuf,
        /// What is wrong with it, and what to do.
        problem: String,
    },
    /// A running server holds it.
    Locked {
        /// The directory.
        path: PathBuf,
        /// The server's process, if it left its number.
        pid: Option<u32>,
    },
    /// It, or the file system, cannot be written.
    ReadOnly {
        /// The path that could not be written.
        path: PathBuf,
        /// What the kernel said.
        source: io::Error,
    },
    /// The file system, or the quota, is full.
    Full {
        /// The path that could not be written.
        path: PathBuf,
    },
    /// Anything else that the kernel said.
    Io {
        /// The path of the operation.
        path: PathBuf,
        /// What the kernel said.
        source: io::Error,
    },
}

impl DataDirError {
    fn path(&self) -> &Path {
        match self {
            Self::NotADirectory { path }
            | Self::NotOurs { path, .. }
            | Self::Taken { path }
            | Self::Member { path }
            | Self::OtherFormat { path, .. }
            | Self::OtherNode { path, .. }
            | Self::OtherCluster { path, .. }
            | Self::Copied { path }
            | Self::Damaged { path, .. }
            | Self::NoVotes { path }
            | Self::NotMember { path }
            | Self::Empty { path, .. }
            | Self::Removed { path }
            | Self::Key { path, .. }
            | Self::Locked { path, .. }
            | Self::ReadOnly { path, .. }
            | Self::Full { path }
            | Self::Io { path, .. } => path,
        }
    }
}

impl fmt::Display for DataDirError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path().display();
        let text = match self {
            Self::NotADirectory { .. } => {
                format!("{path} is not a directory: remove it or choose another data directory")
            }
            Self::NotOurs { entry, .. } => format!(
                "{path} holds `{entry}` but no {NODE_FILE}, so it is not a data directory: choose an empty or new one"
            ),
            Self::Taken { .. } => {
                format!("{path} is a data directory already: choose an empty or new one")
            }
            Self::Member { .. } => format!(
                "{path} belongs to a node of a cluster already: start it with `pyralog serve --data-dir {path}`"
            ),
            Self::OtherFormat { found, .. } => format!(
                "{path} has format {found}, this build reads the formats {FORMAT} and {FORMAT_OF_MEMBERS}: run the version that wrote it, or choose another data directory"
            ),
            Self::OtherNode { found, asked, .. } => format!(
                "{path} belongs to node {found}, not to node {asked}: correct the node id or the data directory"
            ),
            Self::OtherCluster { found, asked, .. } => format!(
                "{path} belongs to cluster {found}, not to cluster {asked}: correct the cluster id or the data directory"
            ),
            Self::Copied { .. } => format!(
                "{path} is a copy of a data directory that keeps segments in the object store, and two servers would delete each \
                 other's: if the original will never run again, start this one once with --set tier.accept_copy=true; \
                 otherwise start it without tier.url, or restore a backup instead"
            ),
            Self::Damaged { path, problem } => {
                format!(
                    "{}: {problem}; restore the file from a backup",
                    path.join(NODE_FILE).display()
                )
            }
            Self::NoVotes { .. } => format!(
                "{path} is missing, and with it the votes of the node: restore it, or have another node remove this one (`pyralog \
                 cluster remove`) and join with an empty directory"
            ),
            Self::NotMember { .. } => format!(
                "{path} belongs to no member of a cluster: name the data directory of one, or begin a cluster with `pyralog cluster init`"
            ),
            Self::Empty { setting, .. } => format!(
                "{path} is empty, but {setting} is set as for a member of a cluster. Check that the volume is mounted. Run `pyralog \
                 cluster join` if the node is new or has lost its disk, or `pyralog cluster init` to create a cluster"
            ),
            Self::Removed { .. } => format!(
                "{path} belongs to a node that was removed from its cluster, which has its records: join again with an empty directory"
            ),
            Self::Key { problem, .. } => format!("{path}: {problem}"),
            Self::Locked { pid: Some(pid), .. } => format!(
                "{path} is in use by the server with process id {pid}: stop it first (kill -TERM {pid}) or choose another data directory"
            ),
            Self::Locked { pid: None, .. } => format!(
                "{path} is in use by a running server: stop it first or choose another data directory"
            ),
            Self::ReadOnly { source, .. } => format!(
                "cannot write {path}: {source}; give this user write access or choose another data directory"
            ),
            Self::Full { .. } => {
                format!("no space left for {path}: free some or choose another data directory")
            }
            Self::Io { source, .. } => format!("{path}: {source}"),
        };
        formatter.write_str(&text)
    }
}

impl std::error::Error for DataDirError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::ReadOnly { source, .. } | Self::Io { source, .. } => Some(source),
            _ => None,
        }
    }
}

/// What `node.toml` says. Ids are at most [`NODE_ID_MAX`], which TOML and JSON represent exactly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The node's id, drawn at its first start and never zero.
    pub node_id: u64,
    /// The cluster's id, drawn with the first node and never zero.
    pub cluster_id: u64,
    /// When the directory was created, in microseconds since the Unix epoch.
    pub created_us: i64,
}

impl Identity {
    /// Whether the directory at `path` belongs to whom it must.
    fn is_asked_for(&self, path: &Path, asked: ExpectedOwner) -> Result<(), DataDirError> {
        if let Some(asked) = asked.node.filter(|node| *node != self.node_id) {
            return Err(DataDirError::OtherNode { path: path.into(), found: self.node_id, asked });
        }
        if let Some(asked) = asked.cluster.filter(|cluster| *cluster != self.cluster_id) {
            let found = self.cluster_id;
            return Err(DataDirError::OtherCluster { path: path.into(), found, asked });
        }
        Ok(())
    }
}

/// Whom a directory must belong to, as far as the settings say. A new one gets these ids.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ExpectedOwner {
    /// The node.
    pub node: Option<u64>,
    /// The cluster.
    pub cluster: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeFile {
    format: u32,
    node_id: u64,
    cluster_id: u64,
    created_us: i64,
    /// CRC32C of the numbers above, little-endian, in hexadecimal digits: one rotten bit makes a digit another digit, and the
    /// server a node of another cluster. Files that were written before it was there have none.
    crc: Option<String>,
}

impl NodeFile {
    fn new(identity: Identity, format: u32) -> Self {
        let Identity { node_id, cluster_id, created_us } = identity;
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

/// The part of `node.toml` that every format has, read first so that a newer file is called newer, not damaged.
#[derive(Debug, Deserialize)]
struct AnyNodeFile {
    format: u32,
}

/// A data directory that this process holds. The lock goes with the value.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    identity: Identity,
    is_member: bool,
    _lock: FileLock,
}

impl DataDir {
    /// Takes the directory at `path`, creating it with the identity `fresh` if it does not exist or is empty.
    ///
    /// # Errors
    /// [`DataDirError`]; a directory that already existed is unchanged, except for an empty file `lock`.
    pub fn open(path: &Path, asked: ExpectedOwner, fresh: Identity) -> Result<Self, DataDirError> {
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
            let identity = Identity { node_id, cluster_id, ..fresh };
            write_node_file(path, identity, FORMAT)?;
            (identity, FORMAT)
        };
        identity.is_asked_for(path, asked)?;
        let is_member = format == FORMAT_OF_MEMBERS;
        let directory = Self { path: path.into(), identity, is_member, _lock: lock };
        // Also if they are there: an earlier start may have made them and not have come to the sync.
        make_folders(path)?;
        sync_folders(&path.join("recycle"))?;
        Ok(directory)
    }

    /// Takes a directory that is one already.
    ///
    /// # Errors
    /// [`DataDirError`]; one of the kind `Damaged` if it is none. Nothing is made then.
    pub fn open_existing(path: &Path) -> Result<Self, DataDirError> {
        let Some(identity) = identity_of(path)? else {
            return Err(damaged(path, "there is no such file".to_owned()));
        };
        Self::open(path, ExpectedOwner::default(), identity)
    }

    /// Who the directory belongs to.
    #[must_use]
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Whether the node belongs to a cluster.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.is_member
    }

    /// From now on the node belongs to a cluster. What a member has in its directory is there already.
    ///
    /// # Errors
    /// What any call can meet; nothing has changed then.
    pub(crate) fn become_member(&mut self) -> Result<(), DataDirError> {
        write_node_file(&self.path, self.identity, FORMAT_OF_MEMBERS)?;
        self.is_member = true;
        Ok(())
    }

    /// The directory itself.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// A directory that is to become a data directory, held by this process. Until [`Foundation::finish`] no server takes it.
#[derive(Debug)]
pub struct Foundation {
    path: PathBuf,
    lock: FileLock,
}

impl Foundation {
    /// Takes the directory at `path`, which must be missing or empty.
    ///
    /// # Errors
    /// [`DataDirError::NotOurs`] or [`DataDirError::Taken`] if there is anything in it, or what any call can meet.
    pub fn lay(path: &Path) -> Result<Self, DataDirError> {
        create_directory(path)?;
        if blocking::exists(&path.join(NODE_FILE)).unwrap_or(false) {
            return Err(DataDirError::Taken { path: path.into() });
        }
        refuse_foreign(path)?;
        make_private(path);
        let lock = take_lock(path)?;
        Ok(Self { path: path.into(), lock })
    }

    /// Makes it a data directory, durably.
    ///
    /// # Errors
    /// What any call can meet; it is none then.
    pub fn finish(self, identity: Identity) -> Result<DataDir, DataDirError> {
        make_folders(&self.path)?;
        write_node_file(&self.path, identity, FORMAT)?;
        Ok(DataDir { path: self.path, identity, is_member: false, _lock: self.lock })
    }

    /// The directory itself.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Makes the folders of a data directory, durably.
fn make_folders(path: &Path) -> Result<(), DataDirError> {
    for folder in ["catalog", "logs", "recycle", SCARAB_FOLDER, OBELISK_FOLDER] {
        create_directory(&path.join(folder))?;
    }
    blocking::sync_dir(path).map_err(|source| failed(path, source))
}

/// Syncs the folders in `folder`. What a process moved there before it died is where it moved it, and a loss of power may still
/// undo that: then a segment that was replaced would be back. Partitions sync the folder that they use now, and earlier releases
/// used one for each core.
fn sync_folders(folder: &Path) -> Result<(), DataDirError> {
    let entries = blocking::list_dir(folder).map_err(|source| failed(folder, source))?;
    for entry in entries.iter().filter(|entry| entry.is_dir) {
        let inner = folder.join(&entry.name);
        blocking::sync_dir(&inner).map_err(|source| failed(&inner, source))?;
    }
    Ok(())
}

/// Who the directory at `path` belongs to, or `None` if it is not a data directory. Takes no lock and writes nothing.
///
/// # Errors
/// If its `node.toml` cannot be read or does not say what it must.
pub fn identity_of(path: &Path) -> Result<Option<Identity>, DataDirError> {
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

/// What an interrupted first start may leave behind is ours; anything else is somebody's.
fn refuse_foreign(path: &Path) -> Result<(), DataDirError> {
    let entries = blocking::list_dir(path).map_err(|source| failed(path, source))?;
    let ours = [LOCK_FILE, NODE_FILE_NEW, "cluster", pyralog_http::tls::FOLDER, "lost+found"];
    match entries.into_iter().find(|entry| !ours.contains(&entry.name.as_str())) {
        Some(entry) => Err(DataDirError::NotOurs { path: path.into(), entry: entry.name }),
        None => Ok(()),
    }
}

fn take_lock(directory: &Path) -> Result<FileLock, DataDirError> {
    let path = directory.join(LOCK_FILE);
    let lock = match blocking::lock(&path, LOCK_FILE_BYTES_MAX) {
        Ok(Locking::Taken(lock)) => lock,
        Ok(Locking::Held { content }) => {
            // Without a readable number the error is as true, only less helpful.
            let pid = String::from_utf8(content).ok().and_then(|text| text.trim().parse().ok());
            return Err(DataDirError::Locked { path: directory.into(), pid });
        }
        Err(source) => return Err(failed(&path, source)),
    };
    match lock.write(format!("{}\n", blocking::process_id()).as_bytes()) {
        Ok(()) => Ok(lock),
        Err(error) if error.kind() == ErrorKind::StorageFull => {
            // A full disk must not keep a node from serving what it has; only the pid is missing then. A new directory
            // fails at its node file.
            Ok(lock)
        }
        Err(source) => Err(failed(&path, source)),
    }
}

/// The identity and the format.
fn read_node_file(directory: &Path) -> Result<Option<(Identity, u32)>, DataDirError> {
    let path = directory.join(NODE_FILE);
    let bytes = match blocking::read_start(&path, NODE_FILE_BYTES_MAX + 1) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(failed(&path, source)),
        Ok(bytes) if bytes.len() > NODE_FILE_BYTES_MAX => {
            return Err(damaged(directory, format!("longer than {NODE_FILE_BYTES_MAX} bytes")));
        }
        Ok(bytes) => bytes,
    };
    let text = String::from_utf8(bytes).map_err(|_not_text| {
        failed(&path, io::Error::new(ErrorKind::InvalidData, "stream did not contain valid UTF-8"))
    })?;
    let any: AnyNodeFile =
        toml::from_str(&text).map_err(|error| damaged(directory, error.to_string()))?;
    if ![FORMAT, FORMAT_OF_MEMBERS].contains(&any.format) {
        return Err(DataDirError::OtherFormat { path: directory.into(), found: any.format });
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
    Ok(Some((Identity { node_id, cluster_id, created_us }, format)))
}

fn damaged(directory: &Path, problem: String) -> DataDirError {
    DataDirError::Damaged { path: directory.into(), problem }
}

/// Writes the file under another name, syncs it, renames it and syncs the directory: whole or not at all.
fn write_node_file(directory: &Path, identity: Identity, format: u32) -> Result<(), DataDirError> {
    assert!(identity.node_id != 0 && identity.cluster_id != 0, "ids are drawn above zero");
    let text = toml::to_string(&NodeFile::new(identity, format))
        .expect("numbers and short texts are always representable");
    let path = directory.join(NODE_FILE);
    blocking::write_atomic(&path, NODE_FILE_NEW, text.as_bytes())
        .map_err(|source| failed(&path, source))
}

#[cfg(test)]
mod tests;
