//! The root of a closed segment: the Merkle node over the segment's batches, and the small file that stores it.
//!
//! The root file is written next to the segment once the segment's batches are in a published tree. The scrubber and
//! `inspect` use it to check, without reading the tree, that the segment still has the records from which the tree was
//! built. The file is not a proof, because anyone who can change the segment can also change this file. The signed
//! checkpoint is the proof: if a root does not match its segment, the nodes that lead to the checkpoint show which of
//! the two is wrong.

use std::ops::Range;

use super::{NODE_BYTES, Node, NodeId, bag, join};
use crate::ids::Offset;
use crate::layout::{Builder, Fields, FormatError};
use crate::limits::MERKLE_LEAVES_MAX;

const MAGIC: [u8; 8] = *b"PYROT001";
const VERSION: u32 = 1;

/// Maximum size of a segment root file in bytes.
pub(crate) const SEGMENT_ROOT_BYTES_MAX: usize = 256;

/// The part of a Merkle tree that covers one closed segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentRoot {
    /// The offsets in the segment.
    pub offsets: Range<Offset>,
    /// The indexes of the segment's batches, counted from the start of the log.
    pub batches: Range<u64>,
    /// The node over the batches: the fewest complete subtrees that cover them, joined from right to left.
    pub node: Node,
}

impl SegmentRoot {
    /// Encodes the root file for the segment that has this `generation`.
    #[must_use]
    pub fn encode(&self, generation: u64) -> Vec<u8> {
        let mut builder = Builder::new(MAGIC, VERSION);
        builder.u64(generation).u64(self.offsets.start.get()).u64(self.offsets.end.get());
        builder.u64(self.batches.start).u64(self.batches.end).bytes(&self.node.encode());
        builder.finish()
    }

    /// Decodes the root file of the segment that has this `generation` and starts at `base`.
    ///
    /// # Errors
    /// Fails if the file is invalid or belongs to another segment. The segment's root can then still be computed from
    /// the Merkle tree.
    pub fn decode(bytes: &[u8], generation: u64, base: Offset) -> Result<Self, FormatError> {
        let mut fields = Fields::open(bytes, MAGIC, VERSION)?;
        if (fields.u64()?, fields.u64()?) != (generation, base.get()) {
            return Err(FormatError::Foreign);
        }
        let offsets = base..Offset::new(fields.u64()?);
        let batches = fields.u64()?..fields.u64()?;
        let node = Node::decode(&fields.bytes::<NODE_BYTES>()?);
        fields.end()?;
        if batches.is_empty() || batches.end > MERKLE_LEAVES_MAX {
            return Err(FormatError::Field { field: "batches" });
        }
        let is_right = offsets.start < offsets.end && offsets.end.since(base) == node.records;
        if is_right {
            Ok(Self { offsets, batches, node })
        } else {
            Err(FormatError::Field { field: "records" })
        }
    }
}

/// Computes the root of a segment from its leaves, in order.
#[derive(Clone, Debug)]
pub struct SegmentFold {
    /// The index of the next leaf.
    next: u64,
    /// The complete subtrees so far, from left to right.
    subtrees: Vec<(NodeId, Node)>,
}

impl SegmentFold {
    /// Creates a fold for the segment whose first batch has the index `first`.
    #[must_use]
    pub const fn new(first: u64) -> Self {
        Self { next: first, subtrees: Vec::new() }
    }

    /// Adds the next leaf.
    pub fn push(&mut self, leaf: Node) {
        let (mut id, mut node) = (NodeId::leaf(self.next), leaf);
        self.next += 1;
        // Join each right child with its left sibling. That sibling is in `subtrees` unless it starts before the
        // segment.
        while id.index % 2 == 1
            && let Some((_, left)) = self.subtrees.pop_if(|(left, _)| is_sibling(*left, id))
        {
            node = join(left, node);
            id = NodeId { height: id.height + 1, index: id.index / 2 };
        }
        self.subtrees.push((id, node));
    }

    /// Returns the index of the next leaf.
    #[must_use]
    pub const fn next(&self) -> u64 {
        self.next
    }

    /// Returns the node over all leaves added so far.
    #[must_use]
    pub fn node(&self) -> Node {
        let nodes: Vec<Node> = self.subtrees.iter().map(|(_, node)| *node).collect();
        bag(&nodes)
    }
}

fn is_sibling(left: NodeId, right: NodeId) -> bool {
    (left.height, left.index + 1) == (right.height, right.index)
}

#[cfg(test)]
mod tests {
    use quickcheck::quickcheck;

    use super::*;
    use crate::merkle::{Frontier, Hash, cover, leaf};

    fn leaves(count: u64) -> Vec<Node> {
        (0..count)
            .map(|at| leaf(Hash::new([u8::try_from(at % 251).unwrap(); 32]), at + 1))
            .collect()
    }

    quickcheck! {
        fn the_fold_of_a_segment_is_the_node_that_the_tree_has_over_it(first: u16, count: u16) -> bool {
            let (first, count) = (u64::from(first % 500), u64::from(count % 500) + 1);
            let (mut frontier, mut nodes) = (Frontier::new(), Vec::new());
            let mut fold = SegmentFold::new(first);
            for (at, leaf) in (0..).zip(leaves(first + count)) {
                frontier.append(leaf, &mut nodes);
                if at >= first {
                    fold.push(leaf);
                }
            }
            let over = cover(first..first + count);
            let over = over.iter().map(|id| nodes[usize::try_from(id.number()).unwrap()]);
            fold.node() == bag(&over.collect::<Vec<_>>()) && fold.next() == first + count
        }
    }

    fn root() -> SegmentRoot {
        let mut fold = SegmentFold::new(5);
        for leaf in leaves(3) {
            fold.push(leaf);
        }
        let offsets = Offset::new(40)..Offset::new(46);
        SegmentRoot { offsets, batches: 5..8, node: fold.node() }
    }

    #[test]
    fn a_root_is_read_as_it_was_written_and_not_if_a_byte_is_another() {
        let bytes = root().encode(9);
        assert!(bytes.len() <= SEGMENT_ROOT_BYTES_MAX);
        assert_eq!(SegmentRoot::decode(&bytes, 9, Offset::new(40)), Ok(root()));
        let foreign = Err(FormatError::Foreign);
        assert_eq!(SegmentRoot::decode(&bytes, 8, Offset::new(40)), foreign);
        assert_eq!(SegmentRoot::decode(&bytes, 9, Offset::new(41)), foreign);
        for at in 0..bytes.len() {
            let mut other = bytes.clone();
            other[at] ^= 1;
            assert!(SegmentRoot::decode(&other, 9, Offset::new(40)).is_err(), "byte {at}");
            assert!(SegmentRoot::decode(&bytes[..at], 9, Offset::new(40)).is_err(), "{at} bytes");
        }
    }

    #[test]
    fn a_root_without_batches_or_of_other_records_is_refused() {
        let none = SegmentRoot { batches: 5..5, ..root() };
        let field = |field| Err(FormatError::Field { field });
        assert_eq!(SegmentRoot::decode(&none.encode(9), 9, Offset::new(40)), field("batches"));
        let more = SegmentRoot { offsets: Offset::new(40)..Offset::new(47), ..root() };
        assert_eq!(SegmentRoot::decode(&more.encode(9), 9, Offset::new(40)), field("records"));
    }

    #[test]
    fn golden_segment_root() {
        let bytes = root().encode(9);
        assert_eq!(crate::golden_tests::check("segment_root", &bytes), bytes);
    }
}
