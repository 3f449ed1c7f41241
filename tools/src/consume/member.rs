//! What `consume --group` adds: positions that are committed behind what was written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use pyralog_client::blocking::GroupMember;
use pyralog_client::{ClientError, Offset, PartitionId};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use crate::connect::explain;
use crate::exit::{Failure, Status};
use crate::output::{Output, Tone};
use crate::stopwatch::Stopwatch;

/// Time between two commits: what a crash repeats at most, beside what is on its way. Each is a write to the server's disk.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// The group that a consumer reads for.
pub(super) struct Member {
    inner: GroupMember,
    /// Up to where records were written to the output successfully.
    written: BTreeMap<PartitionId, Offset>,
    committed: Stopwatch,
    /// The last commit found no server that takes it.
    is_behind: bool,
    output: Output,
}

impl Member {
    /// Says what is worth knowing about the group.
    pub(super) fn new(inner: GroupMember, log: &str, output: Output) -> Self {
        let note = |text: &str| {
            output.note(&format!("{} {text}", output.paint_note(Tone::Caution, "note:")));
        };
        if inner.is_log_replaced() {
            note(
                "the log was deleted and created again since the group has read it: it begins anew",
            );
        }
        if let Some(previous) = inner.previous() {
            note(&format!(
                "this consumer takes the group over from {previous}, which was killed, or ends now if it still runs"
            ));
        }
        for (partition, offset) in inner.set_back() {
            note(&format!(
                "when it crashed or stopped, the server lost records of `{log}` that the group had read: the group goes on at offset {offset} of partition {partition}"
            ));
        }
        let (written, committed) = (BTreeMap::new(), Stopwatch::start());
        Self { inner, written, committed, is_behind: false, output }
    }

    /// These records are written.
    pub(super) fn written(&mut self, positions: BTreeMap<PartitionId, Offset>) {
        self.written.extend(positions);
    }

    /// Whether it is time for a commit.
    pub(super) fn is_due(&self) -> bool {
        self.committed.elapsed() >= COMMIT_INTERVAL
    }

    /// Commits what is written, and checks that the group is still ours. If the server cannot take it now, the next commit has
    /// it all.
    pub(super) fn commit(&mut self) -> Result<(), Failure> {
        let committed = self.inner.commit(self.written.clone());
        self.committed = Stopwatch::start();
        let was_behind = std::mem::replace(&mut self.is_behind, committed.is_err());
        match committed {
            Err(error) if !error.is_unavailable() => return Err(explain(&error)),
            Err(error) if !was_behind => self.output.note(&format!(
                "{} the positions of the group cannot be committed, trying again: {error}",
                self.output.paint_note(Tone::Caution, "note:")
            )),
            _ => {}
        }
        Ok(())
    }

    /// Commits what is written, and leaves the group.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        let committed = self.inner.commit(self.written).and_then(|()| self.inner.leave());
        committed.map_err(|error| uncommitted(&error))
    }
}

/// The last commit has failed.
pub(super) fn uncommitted(error: &ClientError) -> Failure {
    let failure = explain(error);
    let text = format!("the last positions are not committed: {}", failure.message());
    Failure::new(failure.status(), text).hint("the next run writes some records again")
}

/// Has the first Ctrl-C or SIGTERM set the flag, so that what was written is committed then. A second one ends the process.
pub(super) fn take_interrupts(interrupted: &Arc<AtomicBool>) -> Result<(), Failure> {
    let failed = |error| Failure::failed(format!("cannot handle signals: {error}"));
    for signal in [SIGINT, SIGTERM] {
        let again = Arc::clone(interrupted);
        flag::register_conditional_shutdown(signal, Status::Interrupted as i32, again)
            .map_err(failed)?;
        flag::register(signal, Arc::clone(interrupted)).map_err(failed)?;
    }
    Ok(())
}
