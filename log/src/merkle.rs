//! The Merkle tree of a partition (`pyralog_formats::merkle`), and the files that store its state and the segment
//! roots.

mod segment_root;
mod state;

pub use pyralog_formats::merkle::*;

pub(crate) use segment_root::SEGMENT_ROOT_BYTES_MAX;
pub use segment_root::{SegmentFold, SegmentRoot};
pub use state::{NODES_START, TREE_NAME, TREE_STATE_NAME, read_published};
pub(crate) use state::{STATE_BYTES_MAX, TreeState};
