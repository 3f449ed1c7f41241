//! The append-only Merkle tree of a partition. It has one leaf per batch, and every node also stores the number of
//! records below it.
//!
//! The shape follows RFC 9162: the left subtree of a tree with *n* leaves is the largest complete tree with fewer than
//! *n* leaves. A node's hash covers the *record counts* of both children as well as their hashes, so the tree also maps
//! offsets to batches. A verifier uses the counts to descend from the root. It thereby computes which leaf must hold an
//! offset, and which offsets that leaf covers. The verifier does not take the position from the server, so a server
//! cannot pass off a proof for offset 9 as a proof for offset 7. One leaf per record would give the same guarantee with
//! fifty times as many hashes. One leaf per batch without counts would require trusting the server's mapping from
//! offsets to leaves.
//!
//! ```text
//!              root: 5 batches, 11 records
//!             /                           \
//!        (4 batches, 8)                    \         node = H_node(left hash | left records | right hash | right records)
//!        /            \                     \
//!     (2, 5)        (2, 3)                   \       leaf = H_leaf(batch hash | records)
//!     /    \        /    \                    \
//!   0..3  3..5    5..6  6..8                 8..11   offsets, computed from the counts
//! ```
//!
//! A batch hash is the plain BLAKE3 hash of the stored batch, without padding. BLAKE3 is itself a tree over 1 KiB
//! chunks, so a record can be proven without the rest of its batch. Leaves and inner nodes are hashed in BLAKE3's key
//! derivation mode with separate contexts, so leaf, node and batch hashes cannot be confused.
//!
//! This module contains only plain values. The `partition_file::tree` module of `pyralog-log` stores the nodes.

mod consistency;
mod frontier;
mod hash;
mod inclusion;
mod leaf_search;
mod numbering;
mod proof_error;
mod rebuild;

pub use consistency::{ConsistencyProof, consistency_ranges};
pub use frontier::Frontier;
pub use hash::{HASH_BYTES, Hash, NODE_BYTES, Node, Root, bag, batch_hash, join, leaf};
pub use inclusion::{InclusionProof, LeafPosition, Step};
pub use leaf_search::{LeafSearch, LocatedBatch};
pub use numbering::{NodeId, cover, nodes_before};
pub use proof_error::ProofError;
pub use rebuild::{RebuiltLeaf, TreeRebuilder};

/// Size in bytes of one step of an inclusion proof, or of one node of a consistency proof.
const STEP_BYTES: usize = NODE_BYTES;
