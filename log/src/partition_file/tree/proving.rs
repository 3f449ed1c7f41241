//! Builds proofs from the nodes on disk, reading one or two blocks per level. Each proof is verified before it is
//! returned.

use std::ops::Range;
use std::rc::Rc;

use pyralog_runtime::yield_if_needed;

use super::NodeFile;
use crate::ids::Offset;
use crate::limits::MERKLE_NODES_READ_MAX;
use crate::merkle::{
    ConsistencyProof, LeafSearch, LocatedBatch, Node, NodeId, Root, SegmentRoot, bag,
    consistency_ranges, cover, nodes_before,
};
use crate::partition::TreeError;
use crate::partition_file::Partition;

/// The number of nodes per read. Related nodes are adjacent in the file, so one read covers a whole subtree of six
/// levels, or the right edge of a slightly taller one.
const NODES_PER_READ: usize = 100;

/// A node reader that caches the nodes read for one request.
struct NodeReader {
    file: Rc<NodeFile>,
    /// The result of each read: the node number at which it started, and the nodes.
    read: Vec<(u64, Vec<Node>)>,
}

impl NodeReader {
    async fn node(&mut self, id: NodeId) -> Result<Node, TreeError> {
        let number = id.number();
        let known = self.read.iter().rev().find_map(|(first, nodes)| {
            let at = usize::try_from(number.checked_sub(*first)?).ok()?;
            nodes.get(at).copied()
        });
        if let Some(node) = known {
            return Ok(node);
        }
        // Read the range that ends at this node, because children are stored before their parents.
        let first = (number + 1).saturating_sub(NODES_PER_READ as u64);
        let nodes = self.file.read(first, NODES_PER_READ).await?;
        let at = usize::try_from(number - first).expect("the index is below NODES_PER_READ");
        let node = nodes.get(at).copied().ok_or(TreeError::Damaged)?;
        self.read.push((first, nodes));
        Ok(node)
    }

    async fn nodes(&mut self, ids: &[NodeId]) -> Result<Vec<Node>, TreeError> {
        let mut nodes = Vec::with_capacity(ids.len());
        for id in ids {
            nodes.push(self.node(*id).await?);
        }
        yield_if_needed().await;
        Ok(nodes)
    }

    /// Returns the node that covers a range of leaves.
    async fn node_covering(&mut self, leaves: Range<u64>) -> Result<Node, TreeError> {
        Ok(bag(&self.nodes(&cover(leaves)).await?))
    }

    async fn locate(&mut self, size: u64, offset: Offset) -> Result<LocatedBatch, TreeError> {
        let failed = |error| TreeError::from_descent_error(error, offset, size);
        let mut descent = LeafSearch::new(size, offset).map_err(failed)?;
        while !descent.wanted().is_empty() {
            let nodes = self.nodes(descent.wanted()).await?;
            descent.take(&nodes).map_err(failed)?;
        }
        descent.finish().ok_or(TreeError::Damaged)
    }
}

impl Partition {
    /// Locates the batch that contains `offset` in the tree of the first `size` batches, and returns it with its
    /// inclusion proof.
    ///
    /// # Errors
    /// Fails if no such tree was published, the tree does not contain the offset, or its nodes are unreadable or
    /// corrupt.
    #[must_use = "the future does nothing until it is awaited"]
    pub fn prove(
        &self,
        offset: Offset,
        size: u64,
    ) -> crate::Boxed<'_, Result<LocatedBatch, TreeError>> {
        Box::pin(async move {
            let mut reader = self.tree_reader(size)?;
            let located = reader.locate(size, offset).await?;
            let root = self.checked_root(&mut reader, size).await?;
            let holds = located.proof.leads(&root, offset, located.leaf);
            if holds { Ok(located) } else { Err(TreeError::Damaged) }
        })
    }

    /// Returns a proof that the tree of the first `first` batches is a prefix of the tree of the first `second`
    /// batches.
    ///
    /// # Errors
    /// Fails if either tree was not published, or if nodes are unreadable or corrupt.
    #[must_use = "the future does nothing until it is awaited"]
    pub fn prove_consistency(
        &self,
        first: u64,
        second: u64,
    ) -> crate::Boxed<'_, Result<ConsistencyProof, TreeError>> {
        Box::pin(async move {
            let mut reader = self.tree_reader(second)?;
            if first > second {
                return Err(TreeError::Size { asked: first, published: second });
            }
            let mut nodes = Vec::new();
            for range in consistency_ranges(first, second) {
                nodes.push(reader.node_covering(range).await?);
            }
            let proof = ConsistencyProof { nodes };
            let old = reader.node_covering(0..first).await?;
            let (old, new) =
                (Root { size: first, node: old }, self.checked_root(&mut reader, second).await?);
            let holds = proof.verify(&old, &new).is_ok();
            if holds { Ok(proof) } else { Err(TreeError::Damaged) }
        })
    }

    /// Returns the root of the tree of the first `size` batches.
    ///
    /// # Errors
    /// Fails in the same cases as [`Partition::prove_consistency`].
    pub async fn root_at(&self, size: u64) -> Result<Root, TreeError> {
        let mut reader = self.tree_reader(size)?;
        self.checked_root(&mut reader, size).await
    }

    /// Returns up to `count` nodes of the newest published tree, starting at number `first`.
    ///
    /// # Errors
    /// Fails if the log has no tree or the nodes cannot be read.
    pub async fn tree_nodes(&self, first: u64, count: usize) -> Result<Vec<Node>, TreeError> {
        let tree = self.shell.tree.as_ref().ok_or(TreeError::NoTree)?;
        let size = tree.visible.get().map_or(0, |told| told.checkpoint.tree_size);
        self.nodes_of(size, first, count).await
    }

    /// Returns up to `count` nodes of the tree of the first `size` batches, starting at number `first`.
    pub(super) async fn nodes_of(
        &self,
        size: u64,
        first: u64,
        count: usize,
    ) -> Result<Vec<Node>, TreeError> {
        let left = nodes_before(size).saturating_sub(first);
        let count = usize::try_from(left).unwrap_or(count).min(count).min(MERKLE_NODES_READ_MAX);
        if count == 0 {
            return Ok(Vec::new());
        }
        Ok(self.tree_reader(size)?.file.read(first, count).await?)
    }

    /// Returns the root of the batches in this offset range, taken from the newest published tree.
    ///
    /// # Errors
    /// Fails if the log has no tree, a batch crosses an end of the range, or nodes are unreadable or corrupt.
    pub(super) async fn segment_root(
        &self,
        offsets: Range<Offset>,
    ) -> Result<SegmentRoot, TreeError> {
        let size = self.tree_status().and_then(|status| status.published);
        let size = size.map_or(0, |published| published.checkpoint.tree_size);
        let mut reader = self.tree_reader(size)?;
        let last = Offset::new(offsets.end.get().saturating_sub(1));
        let first = reader.locate(size, offsets.start).await?.place;
        let last = reader.locate(size, last).await?.place;
        if first.offsets.start != offsets.start || last.offsets.end != offsets.end {
            return Err(TreeError::Damaged);
        }
        let batches = first.index..last.index + 1;
        let node = reader.node_covering(batches.clone()).await?;
        Ok(SegmentRoot { offsets, batches, node })
    }

    /// Computes the root of a tree from its nodes. For the newest tree, fails unless the root equals the published one.
    async fn checked_root(&self, reader: &mut NodeReader, size: u64) -> Result<Root, TreeError> {
        let root = Root { size, node: reader.node_covering(0..size).await? };
        let tree = self.shell.tree.as_ref().ok_or(TreeError::NoTree)?;
        let published = tree.progress.borrow().published.as_ref().map(super::TreeState::root);
        let differs =
            published.is_some_and(|published| published.size == size && published != root);
        if differs { Err(TreeError::Damaged) } else { Ok(root) }
    }

    /// Returns a reader for the nodes of the tree of the first `size` batches.
    fn tree_reader(&self, size: u64) -> Result<NodeReader, TreeError> {
        let tree = self.shell.tree.as_ref().ok_or(TreeError::NoTree)?;
        let (published, is_rebuilding) = {
            let grown = tree.progress.borrow();
            if !grown.is_decided() {
                return Err(TreeError::Opening);
            }
            let state = grown.published.as_ref();
            (state.map_or(0, |state| state.frontier.size()), grown.rebuild.is_some())
        };
        if size == 0 || size > published {
            return Err(TreeError::Size { asked: size, published });
        }
        let file = tree.file.borrow().clone();
        match file {
            _ if is_rebuilding => Err(TreeError::Rebuilding),
            Some(file) => Ok(NodeReader { file, read: Vec::new() }),
            None => Err(TreeError::Damaged),
        }
    }
}
