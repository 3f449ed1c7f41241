//! Merkle hashes, nodes and roots, and the three hash functions for batches, leaves and inner nodes.

use std::fmt;
use std::sync::LazyLock;

use blake3::Hasher;
use blake3::hazmat::{ContextKey, HasherExt, hash_derive_key_context};

use crate::batch::{BatchHeader, HEADER_BYTES};
use crate::layout::{put, u64_at};
use crate::limits::MERKLE_LEAVES_MAX;

/// Length of a hash in bytes.
pub const HASH_BYTES: usize = 32;

/// Length in bytes of an encoded node: its hash, followed by its little-endian record count.
pub const NODE_BYTES: usize = HASH_BYTES + 8;

/// The domain separation key for leaf hashes.
static LEAF: LazyLock<ContextKey> =
    LazyLock::new(|| hash_derive_key_context("pyralog 2026 merkle leaf"));

/// The domain separation key for inner node hashes.
static NODE: LazyLock<ContextKey> =
    LazyLock::new(|| hash_derive_key_context("pyralog 2026 merkle node"));

/// A BLAKE3 hash. Printed as 64 hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hash([u8; HASH_BYTES]);

impl Hash {
    /// Wraps the bytes of a hash.
    #[must_use]
    pub const fn new(bytes: [u8; HASH_BYTES]) -> Self {
        Self(bytes)
    }

    /// Returns the bytes of the hash.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; HASH_BYTES] {
        &self.0
    }

    /// Parses a hash from 64 hexadecimal digits. Returns `None` for any other text.
    #[must_use]
    pub fn from_hex(text: &str) -> Option<Self> {
        blake3::Hash::from_hex(text).ok().map(|hash| Self(*hash.as_bytes()))
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&blake3::Hash::from_bytes(self.0).to_hex())
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

/// A node of a Merkle tree: the hash of its subtree and the number of records in that subtree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Node {
    /// The hash of the subtree.
    pub hash: Hash,
    /// The number of records in the subtree.
    pub records: u64,
}

impl Node {
    /// Returns the root node of an empty tree.
    #[must_use]
    pub fn empty() -> Self {
        Self { hash: keyed(&NODE, &[]), records: 0 }
    }

    /// Encodes the node for storage and transmission.
    #[must_use]
    pub fn encode(&self) -> [u8; NODE_BYTES] {
        let mut bytes = [0; NODE_BYTES];
        put(&mut bytes, 0, self.hash.0);
        put(&mut bytes, HASH_BYTES, self.records.to_le_bytes());
        bytes
    }

    /// Decodes the output of [`Self::encode`].
    #[must_use]
    pub fn decode(bytes: &[u8; NODE_BYTES]) -> Self {
        let mut hash = [0; HASH_BYTES];
        hash.copy_from_slice(&bytes[..HASH_BYTES]);
        Self { hash: Hash(hash), records: u64_at(bytes, HASH_BYTES) }
    }
}

/// The root node and size of a tree, which a signed checkpoint attests to.
///
/// As in RFC 9162, the hash does not include the size. The size must therefore come from the same trusted source as the
/// hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Root {
    /// The number of leaves, one per batch.
    pub size: u64,
    /// The root hash and the record count. The count is also the offset after the last record.
    pub node: Node,
}

impl Root {
    /// Returns the root of an empty tree.
    #[must_use]
    pub fn empty() -> Self {
        Self { size: 0, node: Node::empty() }
    }

    /// Returns whether the root's batch and record counts are impossible: every batch has at least one record, and an
    /// empty tree has no records. Check an untrusted root with this method before computing anything from it.
    #[must_use]
    pub fn is_impossible(&self) -> bool {
        let Self { size, node } = self;
        *size > MERKLE_LEAVES_MAX || *size > node.records || (*size == 0 && node.records > 0)
    }
}

/// Returns the BLAKE3 hash of a batch's stored header and body, without padding. Returns `None` if `batch` does not
/// start with a valid header followed by the complete body.
#[must_use]
pub fn batch_hash(batch: &[u8]) -> Option<Hash> {
    let header = BatchHeader::parse(batch).ok()?;
    let bytes = batch.get(..HEADER_BYTES + header.body_len as usize)?;
    Some(Hash(*blake3::hash(bytes).as_bytes()))
}

/// Computes the leaf for a batch that has the hash `batch` and `records` records.
#[must_use]
pub fn leaf(batch: Hash, records: u64) -> Node {
    Node { hash: keyed(&LEAF, &Node { hash: batch, records }.encode()), records }
}

/// Computes the parent of two nodes.
#[must_use]
pub fn join(left: Node, right: Node) -> Node {
    let mut bytes = [0; 2 * NODE_BYTES];
    put(&mut bytes, 0, left.encode());
    put(&mut bytes, NODE_BYTES, right.encode());
    // Only a forged proof can overflow the sum. Saturating is safe: the hash includes both counts, so the forged node's
    // hash differs from every hash that was ever signed.
    let records = left.records.saturating_add(right.records);
    Node { hash: keyed(&NODE, &bytes), records }
}

/// Joins adjacent complete subtrees from right to left, and returns their common root. Returns the empty root if
/// `nodes` is empty.
#[must_use]
pub fn bag(nodes: &[Node]) -> Node {
    let joined = nodes.iter().rev().copied().reduce(|right, left| join(left, right));
    joined.unwrap_or_else(Node::empty)
}

fn keyed(context: &ContextKey, bytes: &[u8]) -> Hash {
    Hash(*Hasher::new_from_context_key(context).update(bytes).finalize().as_bytes())
}
