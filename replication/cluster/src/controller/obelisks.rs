//! Obelisk nodes, the tier that issues ids: how they join, how their leases are renewed, and when they may issue.
//!
//! An obelisk node is a learner of the global Raft group, and so has the accounts and its own lease on disk. The leader
//! renews the lease of every obelisk node that responds. The node never requests anything in order to issue ids.

use std::rc::Rc;

use futures_util::future::select_all;
use pyralog_replication::failover::Health;
use pyralog_replication::ids::NodeId;
use pyralog_replication::members::Command;
use pyralog_runtime::time;
use pyralog_wire::ErrorReply;
use pyralog_wire::message::{ClusterJoined, JoinObelisk};

use super::Controller;
use super::members::MEMBERSHIP_RETRY_BACKOFF;
use super::moves::refused;
use super::requests::INVALID_TOKEN;
use crate::change::ChangePart;

/// The number of times per lease duration that the leader checks for due renewals.
const CHECKS_PER_LEASE: u32 = 32;

impl Controller {
    /// Returns whether this node joined as an obelisk node.
    pub fn is_obelisk(&self) -> bool {
        self.first.borrow().is_obelisk
    }

    pub(super) async fn admit_obelisk(
        &self,
        request: JoinObelisk,
    ) -> Result<ClusterJoined, ErrorReply> {
        let node = NodeId::new(request.join.node.node);
        self.require_joinable(node).await?;
        {
            let members = self.directory().members();
            if !request.knows(members.token()) {
                return Err(refused(INVALID_TOKEN));
            }
            if members.get(node).is_some() && !members.is_obelisk(node) {
                return Err(refused(format!("node {node} is a storage node")));
            }
        }
        let join = |node, info| Command::JoinObelisk { node, info };
        self.register_with(join, &request.join.node, request.join.abilities).await?;
        self.welcome(node).await
    }

    /// Renews the leases of the obelisk nodes whenever this node leads the global Raft group.
    pub(super) async fn renew_id_leases(self: Rc<Self>) {
        loop {
            let wakes = [self.changed.listen(), self.global.changed(), self.links.health_changed()];
            let has_obelisks = self.directory().members().obelisks().next().is_some();
            if !has_obelisks || !self.global.status().is_leader {
                select_all(wakes).await;
                continue;
            }
            let renewals = self.due_renewals();
            if !renewals.is_empty() && self.commit_change(&renewals).await.is_err() {
                time::sleep(MEMBERSHIP_RETRY_BACKOFF).await;
                continue;
            }
            let interval = self.core.config.id_lease / CHECKS_PER_LEASE;
            time::timeout(interval, select_all(wakes)).await.ok(); // On timeout, the next check is due.
        }
    }

    /// Returns the renewals that are due. The lease of an unresponsive node runs out, which frees its slots sooner.
    fn due_renewals(&self) -> Vec<ChangePart> {
        let members = self.directory().members();
        let now = u64::try_from(time::system_unix_us() / 1000).unwrap_or_default();
        let duration_ms = self.core.config.id_lease.as_millis();
        let duration_ms = u64::try_from(duration_ms).expect("the setting was validated");
        let nodes = members.obelisks().map(|(node, _)| node);
        let alive = nodes.filter(|node| matches!(self.health(*node), Health::Alive { .. }));
        let renew = |node| {
            let until = members.id_lease_renewal(node, now, duration_ms)?;
            Some(ChangePart::Members(Command::LeaseIds { node, until }.encode()))
        };
        alive.filter_map(renew).collect()
    }
}
