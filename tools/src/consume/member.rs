//! Offset commits for `consume --group`. An offset is committed only after its records were written to the output.

use std::collections::BTreeMap;
use std::time::Duration;

use pyralog_client::blocking::GroupMember;
use pyralog_client::{ClientError, Offset, PartitionId};
use pyralog_text::exit::Failure;

use crate::connect::explain;
use crate::output::Output;
use crate::stopwatch::Stopwatch;

/// Interval between offset commits. After a crash, at most the records of one interval are redelivered, plus those that
/// were in flight. Each commit costs a write to the server's disk.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// A consumer's membership in its consumer group.
pub(super) struct OffsetCommitter {
    inner: GroupMember,
    /// For each partition, the offset up to which records were successfully written to the output.
    written: BTreeMap<PartitionId, Offset>,
    committed: Stopwatch,
    /// Whether the last commit failed because no server was available.
    commit_failed: bool,
    output: Output,
}

impl OffsetCommitter {
    /// Wraps a member that has joined its consumer group. Prints a note if the log was replaced, if this member took
    /// over the group from another consumer, or if the group's offsets were rewound.
    pub(super) fn new(inner: GroupMember, log: &str, output: Output) -> Self {
        let note = |text: &str| output.caution("note:", text);
        if inner.is_log_replaced() {
            note(
                "the log was deleted and recreated since the group last read it, so the group \
                 starts over",
            );
        }
        if let Some(previous) = inner.previous() {
            note(&format!(
                "this consumer takes over the group from {previous}, which was killed or will now exit"
            ));
        }
        for (partition, offset) in inner.set_back() {
            note(&format!(
                "the server lost records of `{log}` in a crash or shutdown after the group had \
                 read them, so the group resumes at offset {offset} of partition {partition}"
            ));
        }
        let (written, committed) = (BTreeMap::new(), Stopwatch::start());
        Self { inner, written, committed, commit_failed: false, output }
    }

    /// Records that the output has been written up to `positions`.
    pub(super) fn written(&mut self, positions: BTreeMap<PartitionId, Offset>) {
        self.written.extend(positions);
    }

    /// Returns whether the next commit is due.
    pub(super) fn is_due(&self) -> bool {
        self.committed.elapsed() >= COMMIT_INTERVAL
    }

    /// Commits the offsets of the written records, and checks that this consumer still owns the group. If the server is
    /// unavailable, the next commit includes these offsets.
    pub(super) fn commit(&mut self) -> Result<(), Failure> {
        let committed = self.inner.commit(self.written.clone());
        self.committed = Stopwatch::start();
        let was_behind = std::mem::replace(&mut self.commit_failed, committed.is_err());
        match committed {
            Err(error) if !error.is_unavailable() => return Err(explain(&error)),
            Err(error) if !was_behind => {
                let text = format!("cannot commit the group's offsets, retrying: {error}");
                self.output.caution("note:", &text);
            }
            _ => {}
        }
        Ok(())
    }

    /// Commits the written offsets and leaves the group.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        let committed = self.inner.commit(self.written).and_then(|()| self.inner.leave());
        committed.map_err(|error| uncommitted(&error))
    }
}

/// Returns the error for a failed final commit.
pub(super) fn uncommitted(error: &ClientError) -> Failure {
    let failure = explain(error);
    let text = format!("the last offsets were not committed: {}", failure.message());
    Failure::new(failure.status(), text).hint("the next run will output some records again")
}
