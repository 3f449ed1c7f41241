//! The invariants of the partition state machine, which it checks after each write, sync, roll, truncation and role change.
//!
//! They relate only values that the state machine has computed itself. A peer's commit point, the closed segments and the
//! producer sessions are not constrained, because lost files and old copies can leave them in any state.

use std::fmt::{self, Display};

use super::{PartitionPhase, PartitionStateMachine, Role};
use crate::ids::Offset;

impl PartitionStateMachine {
    /// Checks the order of the offsets. This runs once per write group, so release builds check nothing else.
    pub(super) fn check_invariants(&self) {
        let at = self.offsets();
        assert!(self.low <= self.synced || self.is_memory(), "unsynced records are deleted: {at}");
        assert!(self.head.segment <= self.synced, "a closed segment is not synced: {at}");
        assert!(self.marked <= self.synced, "a commit mark covers unsynced records: {at}");
        assert!(self.synced <= self.written, "unwritten records count as synced: {at}");
        assert!(self.written <= self.tail.end(), "written records were never submitted: {at}");
        assert!(self.tail.end() <= self.end, "submitted records are not in the log: {at}");
        assert!(self.synced_position <= self.head.position, "unwritten bytes are synced: {at}");
        assert!(!self.clean || self.synced == self.written, "a clean log is not synced: {at}");
        if cfg!(debug_assertions) {
            self.check_unwritten_records();
            self.check_waiting_appends();
        }
    }

    /// Checks that each record is in a file, in the write in flight or in the queue, and will be synced.
    fn check_unwritten_records(&self) {
        let at = self.offsets();
        self.queue.check_invariants();
        if self.phase != PartitionPhase::Closed {
            let first = self.queue.front().map_or(self.end, |group| group.base);
            debug_assert_eq!(first, self.tail.end(), "the queue must follow the tail: {at}");
            let last = self.queue.back().map_or(self.end, |group| group.end);
            debug_assert_eq!(last, self.end, "the queue must end where the log ends: {at}");
        }
        if self.is_memory() || self.has_stopped() {
            return;
        }
        let submitted = self.in_flight.as_ref().map_or(self.written, |flight| flight.end);
        debug_assert_eq!(submitted, self.tail.end(), "a submitted write group is lost: {at}");
        debug_assert!(self.tail.start() <= self.written, "unwritten records were evicted: {at}");
        let newest = self.queued_segments.back().unwrap_or(&self.head);
        debug_assert!(newest.index.end_offset() <= self.end, "the index is too long: {at}");
        let covered = self.syncing.map_or(self.synced, |(end, _)| end);
        let is_scheduled = covered == self.written || self.unsynced_since.is_some();
        debug_assert!(is_scheduled, "unsynced records have no deadline: {at}");
    }

    /// Checks that the appends that wait for a result or for the commit point are in the log, in offset order.
    fn check_waiting_appends(&self) {
        let at = self.offsets();
        for waiting in self.waiting.iter().flatten() {
            let ends = waiting.iter().map(|it| it.appended.next_offset);
            debug_assert!(ends.chain([self.end]).is_sorted(), "appends wait out of order: {at}");
            debug_assert!(waiting.is_empty() || !self.has_stopped(), "appends wait forever: {at}");
        }
        let bounds = self.joined.iter().flat_map(|append| [append.start, append.end]);
        debug_assert!(bounds.chain([self.end]).is_sorted(), "multi-batch appends overlap: {at}");
        debug_assert!(self.joined.is_empty() || self.role == Role::Leader, "{:?}", self.role);
        debug_assert!(self.seen <= self.end, "visible records are not in the log: {at}");
    }

    /// Checks that the records below `end` can no longer be lost or truncated, before they are deleted, rewritten or
    /// uploaded. Once this holds, it holds until the partition is reopened.
    #[track_caller]
    pub(crate) fn assert_durably_committed(&self, end: Offset) {
        let at = self.offsets();
        assert!(end <= self.committed(), "records below {end} are not committed: {at}");
        assert!(end <= self.synced, "records below {end} are not synced: {at}");
    }

    /// Describes the offsets for the message of an assertion. They are read only if the assertion fails.
    pub(super) fn offsets(&self) -> impl Display {
        fmt::from_fn(move |formatter| {
            let Self { low, marked, synced, written, end, .. } = self;
            write!(formatter, "low {low}, segment {}, marked {marked}, ", self.head.segment)?;
            write!(
                formatter,
                "synced {synced}, written {written}, submitted {}, ",
                self.tail.end()
            )?;
            write!(formatter, "end {end}, committed {}, {:?}", self.committed(), self.phase)
        })
    }
}
