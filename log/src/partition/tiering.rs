//! The tiering settings of a partition.

use std::time::Duration;

use super::{ClosedSegment, PartitionStateMachine};
use crate::ids::Offset;

/// The settings that control whether a partition uploads segments to the object store, and how long it keeps local
/// copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tiering {
    /// Whether closed segments are uploaded to the object store.
    pub is_enabled: bool,
    /// The time for which the local copy of an uploaded segment is kept after its last append. Zero means no limit.
    pub local_age: Duration,
    /// The maximum total size of the local segments, in bytes. Only uploaded segments are deleted to meet it. Zero
    /// means no limit.
    pub local_bytes: u64,
}

impl PartitionStateMachine {
    /// Redirects reads of the records below `local` to the object store. `stored` lists the segments in the store, in
    /// order of base offset. Returns the closed segments that `stored` replaces.
    pub(crate) fn redirect_reads_to_store(
        &mut self,
        local: Offset,
        stored: Vec<ClosedSegment>,
    ) -> Vec<ClosedSegment> {
        let before = self.closed.partition_point(|closed| closed.base < local);
        self.closed.splice(..before, stored).collect()
    }
}
