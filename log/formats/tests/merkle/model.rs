//! A reference model: a tree that stores all its nodes, and a literal implementation of the definitions in RFC 9162.

use pyralog_formats::ids::Offset;
use pyralog_formats::merkle::{
    ConsistencyProof, Frontier, Hash, LeafSearch, LocatedBatch, Node, Root, bag,
    consistency_ranges, cover, join, leaf,
};

/// Returns a hash for the batch at `index`. Any hash that differs from the others will do.
pub(crate) fn batch(index: u64) -> Hash {
    Hash::new(*blake3::hash(format!("batch {index}").as_bytes()).as_bytes())
}

/// Returns the record count of the batch at `index`.
pub(crate) fn records(index: u64) -> u64 {
    1 + index * 7 % 5
}

/// Computes the root directly from the definition.
pub(crate) fn root_of(leaves: &[Node]) -> Node {
    match leaves {
        [] => Node::empty(),
        [leaf] => *leaf,
        _ => {
            let middle = leaves.len().next_power_of_two() / 2;
            join(root_of(&leaves[..middle]), root_of(&leaves[middle..]))
        }
    }
}

/// A tree that stores all the nodes that a node file would hold.
#[derive(Default)]
pub(crate) struct Tree {
    pub(crate) frontier: Frontier,
    pub(crate) nodes: Vec<Node>,
    pub(crate) leaves: Vec<Node>,
}

impl Tree {
    pub(crate) fn new(size: u64) -> Self {
        let mut tree = Self::default();
        for index in 0..size {
            tree.push(leaf(batch(index), records(index)));
        }
        tree
    }

    pub(crate) fn push(&mut self, leaf: Node) {
        self.leaves.push(leaf);
        self.frontier.append(leaf, &mut self.nodes);
    }

    pub(crate) fn node(&self, number: u64) -> Node {
        self.nodes[usize::try_from(number).unwrap()]
    }

    /// Computes the root of a range of leaves from the stored nodes.
    pub(crate) fn over(&self, leaves: std::ops::Range<u64>) -> Node {
        let nodes: Vec<Node> = cover(leaves).iter().map(|id| self.node(id.number())).collect();
        bag(&nodes)
    }

    pub(crate) fn root(&self, size: u64) -> Root {
        Root { size, node: self.over(0..size) }
    }

    pub(crate) fn locate(&self, size: u64, offset: u64) -> LocatedBatch {
        let mut descent = LeafSearch::new(size, Offset::new(offset)).unwrap();
        while !descent.wanted().is_empty() {
            let nodes: Vec<Node> =
                descent.wanted().iter().map(|id| self.node(id.number())).collect();
            descent.take(&nodes).unwrap();
        }
        descent.finish().unwrap()
    }

    pub(crate) fn consistency(&self, first: u64, second: u64) -> ConsistencyProof {
        let ranges = consistency_ranges(first, second);
        ConsistencyProof { nodes: ranges.into_iter().map(|range| self.over(range)).collect() }
    }
}
