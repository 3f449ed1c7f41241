//! The global Raft group's support for sequences: the node that issues counter numbers, the reserved numbers, and the
//! high-water marks of ids.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join, join_all, select};
use futures_util::{StreamExt, TryStreamExt, stream};
use pyralog_replication::counters::{Command, CounterReservation};
use pyralog_replication::failover::Health;
use pyralog_replication::ids::NodeId;
use pyralog_replication::members::Command as MembersChange;
use pyralog_replication::raft::LeaderLease;
use pyralog_runtime::{spawn, time};
use pyralog_seq::obelisk_file::{self, ObeliskError};
use pyralog_wire::{ErrorCode, ErrorReply, Response, message};

use super::Controller;
use crate::IDS_MARK;
use crate::change::ChangePart;
use crate::cluster_core::counters::superseded;
use crate::limits::OPENING_AT_ONCE;
use crate::message::CoreRequest;

/// The maximum number of counters that one command imports into the cluster. Even with the longest names, such a
/// command uses only half of the command size limit.
const COUNTERS_PER_IMPORT: usize = 8192;
/// The interval at which the leader checks the members' id high-water marks.
const ID_MARK_CHECK_INTERVAL: Duration = Duration::from_mins(1);
/// The margin by which a member's committed id high-water mark is set ahead of its actual mark, in milliseconds. The
/// committed mark thus stays valid even if the periodic checks fail for this long. The cost arises when a node dies:
/// the node that inherits its id slots may start with ids this far ahead of the clock.
const IDS_AHEAD_MS: u64 = 10 * 60_000;

impl Controller {
    /// Notifies all cores of the leader of the global Raft group, which issues counter numbers.
    pub(super) async fn publish_global_leader(self: Rc<Self>) {
        let told = Rc::new(Cell::new(None));
        loop {
            let changed = select(self.global.changed(), self.changed.listen());
            let leader = self.leader();
            if told.replace(leader) != leader {
                self.core.broadcast(&CoreRequest::Issuer(leader));
                let core = Rc::clone(&self.core);
                let told = Rc::clone(&told);
                // Spawn a task, because `set_issuer` waits for the previously open counters to close, and that must not
                // delay the handling of the next leader change. Tasks can start in any order, so each applies the newest leader.
                spawn(async move { core.set_issuer(told.get()).await }).detach();
            }
            changed.await;
        }
    }

    /// If this node leads the global Raft group, transfers the leadership before the node stops. The next leader then
    /// continues the counters without a gap, and requests do not wait for an election.
    pub async fn resign(&self) {
        let status = self.global.status();
        if !status.is_leader {
            return;
        }
        let told = self.core.broadcast(&CoreRequest::Issuer(None));
        let is_other = |node: &NodeId| {
            *node != self.host.node && matches!(self.health(*node), Health::Alive { .. })
        };
        let resigning = async {
            join(self.core.set_issuer(None), join_all(told)).await;
            for node in status.voters.into_iter().filter(is_other) {
                if self.global.hand_over(node).await.is_ok() {
                    return;
                }
            }
        };
        // On timeout, the other nodes elect a leader.
        time::timeout(self.core.config.silence, resigning).await.ok();
    }

    /// Periodically commits the members' id high-water marks. A node that is lost permanently often loses its
    /// disk, which holds its local mark. The next owner of its id slots then needs the committed mark, and never issues
    /// ids below that mark, even if the two nodes' clocks differ.
    pub(super) async fn commit_id_marks(self: Rc<Self>) {
        loop {
            let changed = self.global.changed();
            if !self.global.status().is_leader {
                changed.await;
                continue;
            }
            let noted: Vec<_> = {
                let members = self.directory().members();
                let noted = members.by_slot().into_iter();
                noted.map(|(node, it)| (node, members.ids_until(it.slot))).collect()
            };
            let cluster = &self;
            let marks = noted.into_iter().map(|(node, noted)| async move {
                let mark = cluster.ids_mark(node).await?;
                (noted < mark + IDS_AHEAD_MS / 2).then_some((node, mark + IDS_AHEAD_MS))
            });
            let until: BTreeMap<_, _> = join_all(marks).await.into_iter().flatten().collect();
            if !until.is_empty() {
                let change = MembersChange::Ids { until };
                // A failure is retried in the next round.
                self.commit_change(&[ChangePart::Members(change.encode())]).await.ok();
            }
            time::sleep(ID_MARK_CHECK_INTERVAL).await;
        }
    }

    /// Returns a node's id high-water mark in milliseconds since 1970. All ids that the node has issued have an earlier
    /// timestamp. Returns `None` if the node does not report the mark.
    async fn ids_mark(&self, node: NodeId) -> Option<u64> {
        if node == self.host.node {
            return Some(self.server.inventory().await.ok()?.ids_mark_unix_ms);
        }
        let reply = self.links.call(node, message::Health {}.into(), Vec::new()).await.ok()?;
        let Response::Health(health) = reply.response else { return None };
        health.gauges.into_iter().find(|gauge| gauge.name == IDS_MARK).map(|gauge| gauge.value)
    }

    /// Confirms that this node is the leader that issues counter numbers. If the Raft term differs from `known`, also
    /// returns the counter names.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub(crate) async fn lead(&self, known: u64) -> Result<(LeaderLease, Vec<String>), ErrorReply> {
        let lead = self.global.confirm_lease().await.map_err(|_| superseded())?;
        let counters = self.machine.counters.borrow();
        let names = counters.names().filter(|_| lead.term != known).map(str::to_owned);
        Ok((lead, names.collect()))
    }

    /// Returns the committed reservation of a counter.
    pub(crate) fn reserved(&self, name: &str) -> Option<CounterReservation> {
        self.machine.counters.borrow().get(name)
    }

    /// Commits a change to the counters.
    ///
    /// # Errors
    /// Fails if the change was not committed. The error indicates whether it may still take effect.
    pub(crate) async fn change_counters(&self, change: &Command) -> Result<(), ErrorReply> {
        let agreed = self.commit_change(&[ChangePart::Counters(change.encode())]).await;
        // `Busy` means that another node is the leader, so the request must go to that node.
        agreed
            .map(drop)
            .map_err(|error| if error.is(ErrorCode::Busy) { superseded() } else { error })
    }

    /// Imports the first node's counters into the cluster from its standalone files. The files are not read again
    /// afterwards.
    ///
    /// # Errors
    /// Fails if the files cannot be read or the change is not committed. The caller should then retry. A retry is safe,
    /// because counters that were already imported stay unchanged, and no counter is used before the cluster is
    /// bootstrapped.
    pub(super) async fn adopt_counters(&self) -> Result<(), ErrorReply> {
        let folder = &self.core.settings.counters;
        let unread =
            |error: ObeliskError| ErrorReply::new(ErrorCode::StorageFailed, error.to_string());
        let names = obelisk_file::names(folder).await.map_err(unread)?;
        for names in names.chunks(COUNTERS_PER_IMPORT) {
            let found = stream::iter(names).map(|name| async move {
                let found = obelisk_file::survey(folder, name).await?;
                Ok(found.map(|it| {
                    let mode = it.mode;
                    let value = it.value;
                    let is_behind = it.is_behind;
                    (name.clone(), CounterReservation { mode, value, is_behind })
                }))
            });
            let found: Vec<_> =
                found.buffered(OPENING_AT_ONCE).try_collect().await.map_err(unread)?;
            let counters = found.into_iter().flatten().collect();
            self.change_counters(&Command::Create { counters }).await?;
        }
        Ok(())
    }
}
