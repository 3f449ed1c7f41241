//! Restores a partition's Merkle tree from saved nodes, for a log whose records do not start at offset 0.
//!
//! The restored log belongs to a different cluster than the saved log, so it gets a new checkpoint. That checkpoint
//! covers the same tree, has the current time, and names the saved checkpoint as its predecessor. Records after that
//! checkpoint are hashed once a server opens the log.

use std::path::PathBuf;

use pyralog_runtime::{file, time};

use super::nodes::{NodeAppendPosition, NodeFile};
use crate::ids::{LogId, PartitionId, Timestamp};
use crate::merkle::{Frontier, Node, ProofError, TREE_STATE_NAME, TreeRebuilder, TreeState};
use crate::partition::{Proofs, PublishedCheckpoint};
use crate::proof::{Checkpoint, Stated};
use crate::restore::RestoreError;

/// A restore of a Merkle tree into the directory of a partition that is not open. It must run on a core. If it is
/// dropped before it finishes, the directory must be discarded.
#[derive(Debug)]
pub struct TreeRestore {
    dir: PathBuf,
    subject: (LogId, PartitionId),
    file: NodeFile,
    end: NodeAppendPosition,
    growth: TreeRebuilder,
}

impl TreeRestore {
    /// Creates the node file in the directory of a partition.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub async fn begin(dir: PathBuf, subject: (LogId, PartitionId)) -> Result<Self, RestoreError> {
        let file = NodeFile::open(&dir, subject.0, subject.1).await?;
        let end = file.end(0).await?;
        Ok(Self { dir, subject, file, end, growth: TreeRebuilder::default() })
    }

    /// Appends the next nodes, in order of node number.
    ///
    /// # Errors
    /// Returns [`RestoreError::Tree`] if the nodes do not form a valid tree. Also fails if the file system fails.
    pub async fn push(&mut self, nodes: &[Node]) -> Result<(), RestoreError> {
        for node in nodes {
            self.growth.take(*node).map_err(RestoreError::Tree)?;
        }
        Ok(self.file.append(&mut self.end, nodes).await?)
    }

    /// Creates a checkpoint of the restored tree, which must match `kept`. Resolves when the checkpoint is durable.
    ///
    /// # Errors
    /// Returns [`RestoreError::Tree`] if the nodes have a different root or `kept` belongs to another partition. Also
    /// fails if the file system fails.
    pub async fn finish(self, proofs: &Proofs, kept: &Checkpoint) -> Result<(), RestoreError> {
        self.complete(kept, |frontier| state(frontier, proofs, kept)).await
    }

    /// Completes the restore like [`Self::finish`], but stores another replica's checkpoint, which must match the tree.
    pub(super) async fn adopt(self, stated: Stated) -> Result<(), RestoreError> {
        let published = PublishedCheckpoint::from(stated);
        self.complete(stated.checkpoint(), |frontier| TreeState { frontier, published }).await
    }

    async fn complete(
        self,
        kept: &Checkpoint,
        state: impl FnOnce(Frontier) -> TreeState,
    ) -> Result<(), RestoreError> {
        let frontier = self.growth.finish().map_err(RestoreError::Tree)?;
        if frontier.root() != kept.tree() || (kept.log, kept.partition) != self.subject {
            return Err(RestoreError::Tree(ProofError::Root));
        }
        self.file.sync().await?;
        let path = self.dir.join(TREE_STATE_NAME);
        file::write_small_atomic(path, state(frontier).encode()).await?;
        Ok(())
    }
}

fn state(frontier: Frontier, proofs: &Proofs, kept: &Checkpoint) -> TreeState {
    let time = Timestamp::new(time::unix_us()).max(Timestamp::new(kept.time.get() + 1));
    let checkpoint = Checkpoint { cluster: proofs.cluster, time, previous: kept.hash(), ..*kept };
    let signed = proofs.key.as_ref().map(|key| checkpoint.sign(key));
    TreeState { frontier, published: PublishedCheckpoint { checkpoint, signed } }
}
