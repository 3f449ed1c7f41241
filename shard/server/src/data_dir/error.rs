//! The reasons why a data directory cannot be used.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use super::{FORMAT, MEMBER_FORMAT, NODE_FILE};

/// The reason why a data directory cannot be used. Displays as a sentence with a remedy.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// The path exists but is not a directory.
    NotADirectory {
        /// The requested path.
        path: PathBuf,
    },
    /// The directory contains files, but no `node.toml`.
    NotADataDir {
        /// The directory.
        path: PathBuf,
        /// The name of one of the files.
        entry: String,
    },
    /// The path for a new data directory is already a data directory.
    AlreadyExists {
        /// The directory.
        path: PathBuf,
    },
    /// The directory belongs to a cluster member, but a standalone node is required.
    Member {
        /// The directory.
        path: PathBuf,
    },
    /// The directory has an unsupported format version.
    UnsupportedFormat {
        /// The directory.
        path: PathBuf,
        /// The directory's format version.
        found: u32,
    },
    /// The directory belongs to a different node than the configured one.
    WrongNode {
        /// The directory.
        path: PathBuf,
        /// The stored node id.
        found: u64,
        /// The configured node id.
        asked: u64,
    },
    /// The directory belongs to a different cluster than the configured one.
    WrongCluster {
        /// The directory.
        path: PathBuf,
        /// The stored cluster id.
        found: u64,
        /// The configured cluster id.
        asked: u64,
    },
    /// The directory is a copy, and its logs' objects in the object store belong to the original.
    Copied {
        /// The directory.
        path: PathBuf,
    },
    /// `node.toml` is corrupt or invalid.
    Corrupt {
        /// The directory.
        path: PathBuf,
        /// A description of the problem with the file.
        problem: String,
    },
    /// The node has lost its Raft votes, so it could vote a second time, for another leader.
    VotesLost {
        /// The missing directory.
        path: PathBuf,
    },
    /// The directory does not belong to a cluster member.
    NotMember {
        /// The directory.
        path: PathBuf,
    },
    /// The directory is empty, but a setting indicates that the node should belong to a cluster.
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
        /// The path of the key file.
        path: PathBuf,
        /// A description of the problem and its remedy.
        problem: String,
    },
    /// A running server has locked the directory.
    Locked {
        /// The directory.
        path: PathBuf,
        /// The server's process id, if the lock file contains it.
        pid: Option<u32>,
    },
    /// The directory or its file system is not writable.
    ReadOnly {
        /// The path that could not be written.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The file system is full, or the disk quota is exhausted.
    Full {
        /// The path that could not be written.
        path: PathBuf,
    },
    /// Any other I/O error.
    Io {
        /// The path of the operation.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
}

impl DataDirError {
    pub(super) fn path(&self) -> &Path {
        match self {
            Self::NotADirectory { path }
            | Self::NotADataDir { path, .. }
            | Self::AlreadyExists { path }
            | Self::Member { path }
            | Self::UnsupportedFormat { path, .. }
            | Self::WrongNode { path, .. }
            | Self::WrongCluster { path, .. }
            | Self::Copied { path }
            | Self::Corrupt { path, .. }
            | Self::VotesLost { path }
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
            Self::NotADataDir { entry, .. } => format!(
                "{path} holds `{entry}` but no {NODE_FILE}, so it is not a data directory: choose an empty or new one"
            ),
            Self::AlreadyExists { .. } => {
                format!("{path} is already a data directory: choose an empty or new one")
            }
            Self::Member { .. } => format!(
                "{path} already belongs to a node of a cluster: start it with `pyralog serve --data-dir {path}`"
            ),
            Self::UnsupportedFormat { found, .. } => format!(
                "{path} has format {found}, but this build reads only formats {FORMAT} and \
                 {MEMBER_FORMAT}: run the version that wrote it, or choose another data \
                 directory"
            ),
            Self::WrongNode { found, asked, .. } => format!(
                "{path} belongs to node {found}, not to node {asked}: correct the node id or the data directory"
            ),
            Self::WrongCluster { found, asked, .. } => format!(
                "{path} belongs to cluster {found}, not to cluster {asked}: correct the cluster id or the data directory"
            ),
            Self::Copied { .. } => format!(
                "{path} is a copy of a data directory that keeps segments in the object store, \
                 and two servers would delete each other's objects: if the original will never \
                 run again, start this one once with --set tier.accept_copy=true; otherwise start \
                 it without tier.url, or restore a backup instead"
            ),
            Self::Corrupt { path, problem } => {
                format!(
                    "{}: {problem}; restore the file from a backup",
                    path.join(NODE_FILE).display()
                )
            }
            Self::VotesLost { path } => pyralog_cluster::raft_logs::votes_lost(path),
            Self::NotMember { .. } => format!(
                "{path} does not belong to a cluster member: specify a member's data directory, \
                 or create a cluster with `pyralog cluster init`"
            ),
            Self::Empty { setting, .. } => format!(
                "{path} is empty, but {setting} is set as for a member of a cluster. Check that the volume is mounted. Run `pyralog \
                 cluster join` if the node is new or has lost its disk, or `pyralog cluster init` to create a cluster"
            ),
            Self::Removed { .. } => format!(
                "{path} belongs to a node that was removed from its cluster. The cluster has its \
                 records: join again with an empty directory"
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
                format!("no space left for {path}: free disk space or use another data directory")
            }
            Self::Io { source, .. } => format!("{path}: {source}"),
        };
        formatter.write_str(&text)
    }
}
