//! Applies the erasure markers of a core's partitions in the background, and queries the progress of the other replicas.
//!
//! The leader applies a marker first, because it also replaces the objects in the store. A follower waits for that, so that it
//! still has the marker if it must take over.

use pyralog_cluster::ReplicaErasures;
use pyralog_log::ids::Offset;
use pyralog_log::partition_file::Partition;
use pyralog_replication::ids::NodeId;
use pyralog_runtime::time;
use pyralog_wire::{ErrorCode, ErrorReply};

use super::{OwnedPartition, Partitions, tiering};
use crate::service::busy;

/// The first feature level at which nodes apply erasure markers.
const FEATURE_LEVEL: u32 = 10;

impl Partitions {
    /// Returns whether every node applies erasure markers.
    pub(crate) fn can_erase(&self) -> bool {
        self.core.directory().is_none_or(|it| it.members().level() >= FEATURE_LEVEL)
    }

    /// Applies the pending markers of a partition, as far as that is possible now.
    pub(super) async fn apply_erasures(&self, owned: &OwnedPartition, partition: &Partition) {
        let before = partition.erased_until();
        if before == partition.erasure_end() {
            owned.erasure_problem.take();
            return;
        }
        let until =
            if self.serves(owned) { Some(Offset::MAX) } else { self.erased_by_leader(owned).await };
        let Some(until) = until else { return };
        let agree = async || {
            tiering::propose_objects(self, owned).await;
        };
        let outcome = partition.erase(until, &self.limiter, agree).await;
        let (log, number) = (owned.name(), owned.number().get());
        let until = partition.erased_until();
        if let Err(error) = &outcome {
            tracing::error!(log, partition = number, %error, "erased records are hidden, but cannot be removed yet");
        } else if before < until {
            tracing::info!(log, partition = number, %until, "erasure");
        }
        // A partition that is closing, for example to be truncated, has no fault.
        let problem =
            outcome.err().filter(|_| !partition.has_failed() || owned.failure().is_some());
        owned.erasure_problem.replace(problem.map_or_default(|error| error.to_string()));
    }

    /// Returns the offset below which the leader on another node has applied all markers.
    pub(crate) async fn erased_by_leader(&self, owned: &OwnedPartition) -> Option<Offset> {
        let directory = self.core.directory()?;
        let leader = directory
            .leadership(owned.key())
            .filter(|it| it.leader != directory.local_node)?
            .leader;
        Some(self.erasures_on(leader, owned).await?.applied)
    }

    /// Returns whether this leader and all reachable replicas have applied the markers below `until`.
    ///
    /// # Errors
    /// Fails if the last attempt of a replica has failed, or if a reachable node does not report on its replica.
    pub(crate) async fn is_erased_everywhere(
        &self,
        owned: &OwnedPartition,
        until: Offset,
    ) -> Result<bool, ErrorReply> {
        let incomplete = |place: &str, problem: &str| {
            if problem.is_empty() {
                return Ok(false);
            }
            let text =
                format!("the records are hidden, but {place} has not removed them yet: {problem}");
            Err(ErrorReply::new(ErrorCode::StorageFailed, text))
        };
        if owned.partition()?.erased_until() < until {
            self.erasure_due.notify_all();
            return incomplete("the leader", &owned.erasure_problem.take());
        }
        let Some(directory) = self.core.directory().filter(|it| it.is_replicated(owned.log()))
        else {
            return Ok(true);
        };
        let (_, others) =
            self.other_replicas(owned.key()).ok_or_else(|| busy("the partition has no leader"))?;
        let mut is_erased = true;
        for node in others.into_iter().filter(|node| !directory.is_unreachable(*node)) {
            let place = format!("the replica on node {node}");
            let theirs = self.erasures_on(node, owned).await;
            let theirs = theirs.ok_or_else(|| busy(&format!("{place} does not respond")))?;
            is_erased &= until <= theirs.applied || incomplete(&place, &theirs.problem)?;
        }
        Ok(is_erased)
    }

    async fn erasures_on(&self, node: NodeId, owned: &OwnedPartition) -> Option<ReplicaErasures> {
        let reading = self.core.member().read_erasures(node, owned.key());
        time::timeout(self.core.config.cluster.silence, reading).await.ok()?
    }
}
