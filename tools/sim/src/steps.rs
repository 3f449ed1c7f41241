//! Identifies log maintenance steps by the files and object store calls that they use. This allows a simulation to
//! crash a server during each step, and to count those crashes.

use std::fmt;
use std::path::Path;

use pyralog_log::remote::Operation;

/// A log maintenance step, named after what it changes.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Step {
    /// A new segment is created.
    Roll,
    /// A segment is written to replace other segments.
    Swap,
    /// The manifest is updated to show which segments are deleted, swapped or uploaded. The files of deleted segments
    /// are removed afterward.
    Manifest,
    /// Nodes are appended to the Merkle tree.
    Tree,
    /// A signed checkpoint is persisted before it is published.
    Checkpoint,
    /// A segment is uploaded to the object store, and the upload is completed and verified.
    Upload,
    /// An object is deleted from the object store.
    Deletion,
    /// Objects are listed to find those that are in no manifest.
    Sweep,
    /// A node writes its Raft votes and the entries that its cluster agrees on.
    Agreement,
    /// A journal is created, written, replayed or removed. It is written so often that crashes need not aim at it.
    Journal,
}

impl Step {
    /// The steps of a standalone server.
    pub const ALL: [Self; 8] = [
        Self::Roll,
        Self::Swap,
        Self::Manifest,
        Self::Tree,
        Self::Checkpoint,
        Self::Upload,
        Self::Deletion,
        Self::Sweep,
    ];

    /// The steps of a cluster node.
    pub const OF_NODES: [Self; 3] = [Self::Roll, Self::Manifest, Self::Agreement];

    /// Returns whether the step acts on the object store instead of the disk.
    #[must_use]
    pub const fn is_remote(self) -> bool {
        matches!(self, Self::Upload | Self::Deletion | Self::Sweep)
    }

    /// Returns the maintenance step that an object store call belongs to. Returns `None` for a read, which neither
    /// changes the store nor leads to a change.
    #[must_use]
    pub const fn of_call(operation: Operation) -> Option<Self> {
        match operation {
            Operation::Put
            | Operation::Write
            | Operation::Finish
            | Operation::Abort
            | Operation::Length => Some(Self::Upload),
            Operation::Delete => Some(Self::Deletion),
            Operation::List => Some(Self::Sweep),
            Operation::Get => None,
        }
    }

    /// Returns the step that modifies the file at `path`, if any.
    #[must_use]
    pub fn of(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let stem = name.split('.').next().unwrap_or(name);
        match (name, stem) {
            _ if path.iter().any(|part| part == "raft") => Some(Self::Agreement),
            _ if name.ends_with(".journal") => Some(Self::Journal),
            ("next.tmp", _) => Some(Self::Roll),
            ("swap.tmp", _) => Some(Self::Swap),
            (_, "manifest") => Some(Self::Manifest),
            ("tree", _) => Some(Self::Tree),
            _ if name.starts_with("tree.state") => Some(Self::Checkpoint),
            _ => None,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Roll => "roll",
            Self::Swap => "swap",
            Self::Manifest => "manifest",
            Self::Tree => "tree",
            Self::Checkpoint => "checkpoint",
            Self::Upload => "upload",
            Self::Deletion => "deletion",
            Self::Sweep => "sweep",
            Self::Agreement => "agreement",
            Self::Journal => "journal",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_known_by_the_file_that_it_changes() {
        let of = |path: &str| Step::of(Path::new(path));
        assert_eq!(of("/data/logs/7/2/next.tmp"), Some(Step::Roll));
        assert_eq!(of("/data/logs/7/2/manifest.tmp"), Some(Step::Manifest));
        assert_eq!(of("/data/logs/7/2/swap.tmp"), Some(Step::Swap));
        assert_eq!(of("/data/logs/7/2/tree"), Some(Step::Tree));
        assert_eq!(of("/data/logs/7/2/tree.state.00ff.tmp"), Some(Step::Checkpoint));
        assert_eq!(of("/data/logs/7/2/00000000000000000000.seg"), None);
        assert_eq!(of("/data/cluster/raft/log/next.tmp"), Some(Step::Agreement));
    }
}
