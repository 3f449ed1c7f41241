//! Detects whether this node's disk is stalled, slow, full or failing.
//!
//! As a probe, a task overwrites and syncs the small file of [disk clocks](super::rollback) twice per `cluster.silence`
//! period. The node's regular writes are unsuitable as a probe, because an idle node makes none. If its disk stalled,
//! its next write would have to wait until the stall was detected.

use std::collections::VecDeque;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use pyralog_runtime::lifecycle::Phase;
use pyralog_runtime::{IoErrorKind, time};

use super::{Controller, rollback};
use crate::bootstrap;

/// The number of `cluster.silence` periods after which an unfinished probe counts as a stall. A sync on a loaded disk
/// can take a second or two.
const STALL_TIMEOUTS: u32 = 3;
/// The disk counts as slow or failing if [`BAD_PROBES`] of this many recent probes were slow or failed.
const RECENT_PROBES: usize = 5;
const BAD_PROBES: usize = 3;
/// The number of consecutive good probes needed to clear a disk problem. Requiring several keeps leadership from
/// returning to a node with a flapping disk.
const RECOVERY_PROBES: usize = 10;

/// The reason why a node is unfit to lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeProblem {
    DiskStalled,
    DiskSlow,
    DiskFull,
    DiskFailing,
    /// The node can reach the other nodes, but most of them cannot connect to it.
    Unreachable,
}

impl NodeProblem {
    /// Returns the label that `cluster status` shows.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::DiskStalled => "disk stalled",
            Self::DiskSlow => "disk slow",
            Self::DiskFull => "disk full",
            Self::DiskFailing => "disk failing",
            Self::Unreachable => "unreachable",
        }
    }

    pub(super) const fn explanation(self) -> &'static str {
        match self {
            Self::DiskStalled => "the disk is stalled: a synced write does not finish",
            Self::DiskSlow => "the disk is slow: synced writes take over half of cluster.silence",
            Self::DiskFull => "the disk is full, or files cannot grow or be opened",
            Self::DiskFailing => "the disk is failing: repair it, then restart the node",
            Self::Unreachable => "the other nodes cannot connect to cluster.listen of this node",
        }
    }
}

/// The health of a disk, derived from the results of its probes.
#[derive(Debug)]
pub(super) struct DiskHealth {
    failure_timeout: Duration,
    /// The elapsed time of the current probe. `last` is the duration of the previous probe.
    running: Duration,
    last: Duration,
    /// The results of the most recent probes.
    recent: VecDeque<Option<NodeProblem>>,
    problem: Option<NodeProblem>,
}

impl DiskHealth {
    pub(super) fn new(failure_timeout: Duration) -> Self {
        let (running, last) = Default::default();
        Self { failure_timeout, running, last, recent: VecDeque::new(), problem: None }
    }

    pub(super) const fn problem(&self) -> Option<NodeProblem> {
        self.problem
    }

    pub(super) fn latency(&self) -> Duration {
        self.running.max(self.last)
    }

    /// Adds `time` to the elapsed time of the current probe.
    fn wait(&mut self, time: Duration) {
        self.running += time;
        if self.running >= self.failure_timeout * STALL_TIMEOUTS {
            self.problem = Some(NodeProblem::DiskStalled);
        }
    }

    /// Records the end of the current probe, with its error if it failed.
    fn finish(&mut self, error: Option<NodeProblem>) {
        self.last = std::mem::take(&mut self.running);
        let found =
            error.or((self.last >= self.failure_timeout / 2).then_some(NodeProblem::DiskSlow));
        self.recent.push_front(found);
        self.recent.truncate(RECOVERY_PROBES);
        let bad = self.recent.iter().take(RECENT_PROBES).flatten().count();
        if found == Some(NodeProblem::DiskFull) || found.is_some() && bad >= BAD_PROBES {
            self.problem = found;
        } else if self.recent.iter().all(Option::is_none) {
            self.problem = None;
        }
    }
}

impl Controller {
    /// Probes the disk until the node stops.
    pub(super) async fn probe_disk(self: Rc<Self>) {
        let path = bootstrap::folder(&self.core.settings.data).join(rollback::FILE);
        let config = &self.core.config;
        while self.core.phase() < Phase::Quiesced {
            let is_outdated = self.is_outdated();
            let mut probe = pin!(self.probe(&path));
            let error = loop {
                let began = time::now();
                let outcome = time::timeout(config.beat, probe.as_mut()).await;
                // Time in which the process was paused or had no CPU does not count against the disk.
                self.disk.borrow_mut().wait(time::now().since(began).min(config.beat));
                if let Ok(error) = outcome {
                    break error;
                }
            };
            self.disk.borrow_mut().finish(error);
            // The data directory is an old copy. The probe has stored the disk clock value that proves it, so the next
            // start fails immediately.
            if is_outdated {
                tracing::error!("{}", rollback::OUTDATED);
                self.must_stop.set(true);
                return self.changed.notify_all();
            }
            time::sleep(config.silence / 2).await;
        }
    }

    async fn probe(&self, path: &Path) -> Option<NodeProblem> {
        let me = self.host.node;
        let is_confirmed = self.directory().view().is_confirmed;
        let next = self.clocks.borrow().next(me, is_confirmed && !self.is_outdated());
        let written = next.store(path).await;
        if written.is_ok() {
            self.clocks.borrow_mut().stored(me, &next);
        }
        match written {
            _ if self.host.store.has_failed() || self.has_failed_log.get() => {
                Some(NodeProblem::DiskFailing)
            }
            Ok(()) => self.server.is_disk_full().await.then_some(NodeProblem::DiskFull),
            Err(error) => Some(match error.kind() {
                IoErrorKind::NoSpace | IoErrorKind::TooManyFiles => NodeProblem::DiskFull,
                _ => NodeProblem::DiskFailing,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs probes with these durations in milliseconds, and returns the problem after the last one.
    fn after(
        disk: &mut DiskHealth,
        millis: &[u64],
        error: Option<NodeProblem>,
    ) -> Option<NodeProblem> {
        for millis in millis {
            disk.wait(Duration::from_millis(*millis));
            disk.finish(error);
        }
        disk.problem()
    }

    #[test]
    fn single_slow_or_failed_probes_are_no_problem_and_repeated_ones_are() {
        let mut disk = DiskHealth::new(Duration::from_secs(1));
        assert_eq!(after(&mut disk, &[2900, 1, 1, 900, 1, 1, 1, 1], None), None);
        assert_eq!(after(&mut disk, &[1, 1], Some(NodeProblem::DiskFailing)), None);
        assert_eq!(
            after(&mut disk, &[1], Some(NodeProblem::DiskFailing)),
            Some(NodeProblem::DiskFailing)
        );
        assert_eq!(after(&mut disk, &[1; RECOVERY_PROBES], None), None);
        assert_eq!(after(&mut disk, &[600, 1, 600, 600], None), Some(NodeProblem::DiskSlow));
    }

    #[test]
    fn a_stall_shows_before_its_probe_ends_and_lasts_until_the_disk_has_been_well_for_a_while() {
        let mut disk = DiskHealth::new(Duration::from_secs(1));
        disk.wait(Duration::from_secs(3));
        assert_eq!(disk.problem(), Some(NodeProblem::DiskStalled));
        assert_eq!(after(&mut disk, &[1; RECOVERY_PROBES], None), Some(NodeProblem::DiskStalled));
        assert_eq!(after(&mut disk, &[1], None), None);
    }
}
