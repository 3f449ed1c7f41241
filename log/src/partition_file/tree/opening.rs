//! Decides how a Merkle tree resumes when its partition is opened.
//!
//! | state file | nodes | log | outcome |
//! |---|---|---|---|
//! | missing | any | starts at offset 0 | a new tree: all records are hashed |
//! | missing | any | starts later | [`TreeFault::NodesGone`] |
//! | corrupt, or of another partition | any | any | [`TreeFault::State`], [`TreeFault::Foreign`] |
//! | valid | any | ends before the checkpoint | [`TreeFault::Ahead`] |
//! | valid | match its peaks | any | the tree resumes from the checkpoint |
//! | valid | differ or are missing | starts at offset 0 | nodes are rebuilt and must match the root |
//! | valid | differ or are missing | starts later | [`TreeFault::NodesGone`] |

use std::rc::Rc;

use pyralog_runtime::{IoErrorKind, file};

use super::nodes::{NodeAppendPosition, NodeFile};
use super::{Rebuild, Tree, TreeProgress, failed};
use crate::durability::Durability;
use crate::ids::Offset;
use crate::merkle::{Frontier, Node, STATE_BYTES_MAX, TREE_STATE_NAME, TreeState, cover};
use crate::partition::{Role, TreeFault};
use crate::partition_file::{Partition, PartitionFiles};

/// The state of the tree's files and of the log when the partition is opened.
struct TreeFilesState {
    state: Option<TreeState>,
    /// Whether the node file contains the peaks that the state file lists.
    has_peaks: bool,
    /// The first offset of the log. `end` is the offset after its last record.
    low: Offset,
    end: Offset,
}

/// The way in which the tree resumes.
#[derive(Debug, PartialEq, Eq)]
enum TreeResumeAction {
    Create,
    Resume,
    Rebuild,
}

/// Applies the decision table in the module documentation to files that could be read.
fn decide(found: &TreeFilesState) -> Result<TreeResumeAction, TreeFault> {
    let is_whole = found.low == Offset::ZERO;
    let Some(state) = &found.state else {
        return if is_whole {
            Ok(TreeResumeAction::Create)
        } else {
            Err(TreeFault::NodesGone { low: found.low })
        };
    };
    let tree = state.published.checkpoint.end_offset;
    match (found.has_peaks, is_whole) {
        _ if tree > found.end => Err(TreeFault::Ahead { tree, log: found.end }),
        (true, _) => Ok(TreeResumeAction::Resume),
        (false, true) => Ok(TreeResumeAction::Rebuild),
        (false, false) => Err(TreeFault::NodesGone { low: found.low }),
    }
}

/// Loads the tree from its files, and returns the append position in the node file.
pub(super) async fn open(
    partition: &Partition,
    tree: &Tree,
    files: &PartitionFiles,
) -> Result<NodeAppendPosition, TreeFault> {
    let shell = &partition.shell;
    let state = read_state(partition, tree, files).await?;
    let nodes = NodeFile::open(&files.dir, shell.log, shell.partition).await.map_err(failed)?;
    let has_peaks = match &state {
        Some(state) => read_peaks(&nodes, state.frontier.size()).await? == state.frontier.peaks(),
        None => false,
    };
    let (low, end) = {
        let machine = shell.machine.borrow();
        (machine.watermarks().low, machine.reached(Durability::Synced))
    };
    let found = TreeFilesState { state, has_peaks, low, end };
    let is_replica = shell.machine.borrow().role() != Role::Standalone;
    let row = decide(&found).map_err(|fault| match fault {
        // A replica can recover from these faults: its leader sends the missing records, and another replica has the
        // missing nodes.
        TreeFault::NodesGone { .. } | TreeFault::Ahead { .. } if is_replica => {
            TreeFault::Incomplete { low }
        }
        fault => fault,
    });
    let published = found.state;
    let (frontier, rebuild) = match (&published, &row) {
        (Some(state), Ok(TreeResumeAction::Rebuild)) => {
            let (log, number, size) = (shell.log, shell.partition, state.frontier.size());
            tracing::error!(%log, partition = %number, size, "the nodes of the Merkle tree are corrupt and will be rebuilt");
            (Frontier::new(), Some(Rebuild::Behind))
        }
        (Some(state), _) => (state.frontier.clone(), None),
        (None, _) => (Frontier::new(), None),
    };
    let (size, was_rebuilt) = (frontier.size(), tree.progress.borrow().was_rebuilt);
    tree.progress.replace(TreeProgress {
        frontier,
        published,
        rebuild,
        was_rebuilt: rebuild.is_some() || was_rebuilt,
        ..TreeProgress::default()
    });
    row?;
    let end = nodes.end(crate::merkle::nodes_before(size)).await.map_err(failed)?;
    tree.file.replace(Some(Rc::new(nodes)));
    Ok(end)
}

async fn read_state(
    partition: &Partition,
    tree: &Tree,
    files: &PartitionFiles,
) -> Result<Option<TreeState>, TreeFault> {
    // Sync the directory first. The checkpoint that is read below will be published, but its file name may not be
    // durable if an earlier directory sync failed.
    file::sync_dir(&files.dir).await.map_err(failed)?;
    let path = files.dir.join(TREE_STATE_NAME);
    let bytes = match file::read_small(path, STATE_BYTES_MAX).await {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == IoErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(error)),
    };
    let state = TreeState::decode(&bytes).map_err(TreeFault::State)?;
    let checkpoint = &state.published.checkpoint;
    let shell = &partition.shell;
    let ours = (tree.proofs.cluster, shell.log, shell.partition);
    let is_ours = (checkpoint.cluster, checkpoint.log, checkpoint.partition) == ours;
    if is_ours { Ok(Some(state)) } else { Err(TreeFault::Foreign) }
}

/// Reads the peaks of the tree with `size` leaves, as far as the file has them.
pub(super) async fn read_peaks(nodes: &NodeFile, size: u64) -> Result<Vec<Node>, TreeFault> {
    let mut peaks = Vec::new();
    for id in cover(0..size) {
        peaks.extend(nodes.read(id.number(), 1).await.map_err(failed)?);
    }
    Ok(peaks)
}
