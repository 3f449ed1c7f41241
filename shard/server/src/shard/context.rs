//! The state that all parts of a core share. Code that receives only this cannot touch partitions, sequencers or clients.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use pyralog_cluster::{ClusterCore, Controller, Directory};
use pyralog_log::ids::{LogId, Timestamp};
use pyralog_log::memory_budget::MemoryBudget;
use pyralog_runtime::channel::{Event, Listener};
use pyralog_runtime::lifecycle::{Lifecycle, Phase};
use pyralog_runtime::time::{self, Monotonic};

use super::lanes::CoreLanes;
use crate::admission::BudgetReservation;
use crate::catalog::Catalog;
use crate::config::ServerConfig;
use crate::data_dir::NodeIdentityFile;
use crate::limits::LEADER_LOOK;
use crate::metrics::Metrics;
use crate::ownership::shard_number;

/// The settings, phase, catalog and metrics of a core, and its connections to other cores and nodes.
#[derive(Debug)]
pub(crate) struct CoreContext {
    pub(crate) index: usize,
    pub(crate) shards: usize,
    pub(crate) config: ServerConfig,
    pub(crate) identity: NodeIdentityFile,
    pub(crate) started: Monotonic,
    pub(crate) lifecycle: Rc<Lifecycle>,
    pub(crate) catalog: Rc<RefCell<Catalog>>,
    pub(crate) metrics: Metrics,
    pub(crate) lanes: CoreLanes,
    /// This core's part of the cluster, if the node belongs to one.
    pub(crate) cluster: Option<Rc<ClusterCore>>,
    /// Fires when an operation completes that may have freed budget or buffer space.
    pub(crate) capacity_freed: Event,
    /// The memory that all partitions and tables share, if the node is memory-only.
    pub(crate) memory_budget: Option<MemoryBudget>,
}

impl CoreContext {
    pub(crate) fn phase(&self) -> Phase {
        self.lifecycle.phase()
    }

    /// Returns the wall clock time.
    #[expect(clippy::unused_self, reason = "the clock belongs to the core, also in a simulation")]
    pub(crate) fn wall(&self) -> Timestamp {
        Timestamp::new(time::unix_us())
    }

    /// Resolves after an operation completes that may have freed budget or buffer space.
    pub(crate) fn capacity_released(&self) -> Listener {
        self.capacity_freed.listen()
    }

    /// Wakes the tasks that wait for budget or buffer space.
    pub(crate) fn notify_capacity_released(&self) {
        self.capacity_freed.notify_all();
    }

    /// Calls `take` until it succeeds or the duration `most` has elapsed. The first call is immediate, and later calls
    /// happen whenever memory budget may have been freed.
    pub(crate) async fn wait_for(
        &self,
        most: Duration,
        take: impl Fn() -> Option<BudgetReservation>,
    ) -> Option<BudgetReservation> {
        let deadline = time::now() + most;
        loop {
            let relief = self.capacity_released();
            if let Some(hold) = take() {
                return Some(hold);
            }
            if time::timeout_at(deadline, relief).await.is_err() {
                return None;
            }
        }
    }

    /// Returns this core's part of the cluster.
    ///
    /// # Panics
    /// Panics if the node does not belong to a cluster.
    pub(crate) fn member(&self) -> &Rc<ClusterCore> {
        self.cluster.as_ref().expect("the node belongs to a cluster")
    }

    /// Returns this core's view of the cluster, if the node belongs to one.
    pub(crate) fn directory(&self) -> Option<&Directory> {
        Some(&self.cluster.as_ref()?.directory)
    }

    /// Returns the node's controller. Only shard 0 of a cluster member has it, once it is open.
    pub(crate) fn controller(&self) -> Option<Rc<Controller>> {
        self.cluster.as_ref()?.controller()
    }

    pub(crate) fn is_replicated(&self, log: LogId) -> bool {
        self.directory().is_some_and(|it| it.is_replicated(log))
    }

    /// Returns the number by which clients identify this core.
    pub(crate) fn number(&self) -> u16 {
        self.directory().map_or_else(|| shard_number(self.index), |it| it.shard_number(self.index))
    }

    /// Returns whether the node is a member that is [catching up](Directory::is_catching_up).
    pub(crate) fn is_catching_up(&self) -> bool {
        self.directory().is_some_and(Directory::is_catching_up)
    }

    /// Resolves when the node is no longer catching up, or stops.
    pub(crate) async fn until_caught_up(&self) {
        while self.is_catching_up() && self.phase() < Phase::Quiesced {
            time::sleep(LEADER_LOOK).await;
        }
    }
}
