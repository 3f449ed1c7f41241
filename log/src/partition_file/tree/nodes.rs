//! The node file of a Merkle tree: one header block, then 40 bytes per node in order of node number.
//!
//! The node file is append-only, except that an append rewrites the last block with the same leading bytes. The state
//! file determines how many nodes are valid, so torn writes to the node file need not be detected.

use std::path::Path;

use pyralog_runtime::IoError;
use pyralog_runtime::buffer::BufferMut;
use pyralog_runtime::file::{self, DirectFile, Sync};

use crate::ids::{LogId, PartitionId};
use crate::layout::Builder;
use crate::limits::{MERKLE_NODES_READ_MAX, MERKLE_WRITE_BYTES};
use crate::merkle::{NODE_BYTES, NODES_START, Node, TREE_NAME};
use crate::segment::BLOCK_BYTES;

const MAGIC: [u8; 8] = *b"PYTRE001";
const VERSION: u32 = 1;

/// An open node file. One task appends to it, and any task may read the appended nodes.
#[derive(Debug)]
pub(super) struct NodeFile {
    file: DirectFile,
}

/// The append position in the node file.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeAppendPosition {
    /// The number of nodes in the file.
    pub(super) nodes: u64,
    /// The content of the last, partially filled block.
    partial_block: Vec<u8>,
}

/// Returns the byte position of a node in the file.
const fn position(number: u64) -> u64 {
    NODES_START + number * NODE_BYTES as u64
}

/// Returns the content of the header block.
fn header(log: LogId, partition: PartitionId) -> Vec<u8> {
    let mut builder = Builder::new(MAGIC, VERSION);
    builder.u64(log.get()).u32(partition.get()).u32(0);
    builder.finish()
}

impl NodeFile {
    /// Opens the node file in `dir`. Creates the file if it is missing, and rewrites its header if that does not match
    /// this partition.
    ///
    /// # Errors
    /// Fails if the file system fails.
    pub(super) async fn open(
        dir: &Path,
        log: LogId,
        partition: PartitionId,
    ) -> Result<Self, IoError> {
        let (path, expected) = (dir.join(TREE_NAME), header(log, partition));
        let file = if file::exists(&path).await? {
            DirectFile::open(&path).await?
        } else {
            DirectFile::create_new(&path, 0).await?
        };
        file.permit_descriptor_release();
        let opened = Self { file };
        let found = opened.file.read(0, expected.len()).await?;
        if *found != *expected {
            let mut block = BufferMut::heap(BLOCK_BYTES);
            block.extend_from_slice(&expected);
            block.pad_to(BLOCK_BYTES);
            opened.file.write(0, &block.freeze(), Sync::No).await?;
        }
        Ok(opened)
    }

    /// Returns the append position after the first `nodes` nodes.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub(super) async fn end(&self, nodes: u64) -> Result<NodeAppendPosition, IoError> {
        let (end, block) = (position(nodes), BLOCK_BYTES as u64);
        let start = end - end % block;
        let len = usize::try_from(end - start).expect("the length is less than one block");
        let partial_block = self.file.read(start, len).await?.to_vec();
        Ok(NodeAppendPosition { nodes, partial_block })
    }

    /// Appends nodes, and resolves when they are written. [`Self::sync`] makes them durable.
    ///
    /// # Errors
    /// Fails if the nodes could not be written. It is safe to append them again.
    pub(super) async fn append(
        &self,
        end: &mut NodeAppendPosition,
        nodes: &[Node],
    ) -> Result<(), IoError> {
        for some in nodes.chunks(MERKLE_WRITE_BYTES / NODE_BYTES) {
            let start = position(end.nodes) - end.partial_block.len() as u64;
            let mut buffer = BufferMut::heap(end.partial_block.len() + some.len() * NODE_BYTES);
            buffer.extend_from_slice(&end.partial_block);
            for node in some {
                buffer.extend_from_slice(&node.encode());
            }
            let whole = buffer.len() - buffer.len() % BLOCK_BYTES;
            let partial_block = buffer.as_slice()[whole..].to_vec();
            buffer.pad_to(BLOCK_BYTES);
            self.file.write(start, &buffer.freeze(), Sync::No).await?;
            *end = NodeAppendPosition { nodes: end.nodes + some.len() as u64, partial_block };
        }
        Ok(())
    }

    /// Syncs the appended nodes to stable storage.
    ///
    /// # Errors
    /// Fails if the nodes may not be on stable storage.
    pub(super) async fn sync(&self) -> Result<(), IoError> {
        self.file.sync_data().await
    }

    /// Reads `count` nodes starting at number `first`, or fewer if the file ends earlier.
    ///
    /// # Errors
    /// Fails if the nodes cannot be read.
    ///
    /// # Panics
    /// Panics if `count` exceeds [`MERKLE_NODES_READ_MAX`].
    pub(super) async fn read(&self, first: u64, count: usize) -> Result<Vec<Node>, IoError> {
        assert!(count <= MERKLE_NODES_READ_MAX, "cannot read {count} nodes at once");
        let bytes = self.file.read(position(first), count * NODE_BYTES).await?;
        Ok(bytes.as_chunks::<NODE_BYTES>().0.iter().map(Node::decode).collect())
    }
}
