//! The offset below which a replica may remove tombstones and transaction markers.
//!
//! Each replica compacts its own segments. A replica that has an old value but never receives its tombstone keeps a
//! deleted key, and one that misses a marker gives the transaction the outcome of the producer's next one. It is not
//! enough that every replica has *received* the tombstone: a new replica could copy the value from one replica, and
//! after a failover the rest of the log from another. A tombstone is therefore removed only after every replica has
//! *compacted* past it. No copy of the value exists then, so the horizon stays valid whatever happens to the replicas.
//!
//! A replica can receive records while its catalog is out of date. It therefore compacts new segments only if another
//! replica confirms that compaction is still enabled, and none denies it.

use std::collections::BTreeSet;

use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::partition_file::Partition;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_runtime::time;
use pyralog_wire::message::ReplicaPart;

use super::OwnedPartition;
use crate::partitions::Partitions;

/// The first feature level at which replicas report how far they are compacted. Below it, all tombstones are kept.
const FEATURE_LEVEL: u32 = 10;

/// Another replica's response to [`ReplicaPart::Compacted`].
struct PeerCompaction {
    until: Offset,
    is_on: bool,
}

impl Partitions {
    /// Returns an offset below which all replicas of a partition are compacted, or `None` if this replica must not
    /// compact now. Queries the others only if this replica has new segments, or has compacted beyond the last result.
    pub(super) async fn compacted_everywhere(
        &self,
        owned: &OwnedPartition,
        partition: &Partition,
    ) -> Option<Offset> {
        let Some(directory) = self.core.directory() else { return Some(Offset::MAX) };
        // The only copy of a partition follows the rule too, because it may get replicas during a compaction run.
        let own = partition.compacted_until().await;
        if !self.core.is_replicated(owned.log) {
            return Some(own);
        }
        let known = owned.compacted_everywhere.get();
        let is_idle = own <= known && partition.comparable_until() <= own;
        if is_idle || directory.members().level() < FEATURE_LEVEL {
            return Some(known);
        }
        let (epoch, others) = self.other_replicas(owned.key())?;
        let mut horizon = own;
        let mut is_confirmed = others.is_empty();
        for node in others {
            match self.compaction_on(node, owned.key(), epoch).await {
                Some(PeerCompaction { is_on: false, .. }) => return None,
                Some(peer) => (horizon, is_confirmed) = (horizon.min(peer.until), true),
                None => horizon = Offset::ZERO,
            }
        }
        owned.compacted_everywhere.set(known.max(horizon));
        is_confirmed.then(|| owned.compacted_everywhere.get())
    }

    /// Returns the partition's epoch, and the other members that have a replica in it or are about to get one.
    pub(super) fn other_replicas(&self, key: PartitionKey) -> Option<(Epoch, BTreeSet<NodeId>)> {
        let directory = &self.core.member().directory;
        let members = directory.members();
        let leadership = directory.leadership(key)?;
        let current = leadership.quorums.iter().flat_map(|set| &set.replicas);
        let others = current
            .chain(&members.partition(key)?.order)
            .filter(|node| **node != directory.local_node && !members.removed().contains(node));
        Some((leadership.epoch, others.copied().collect()))
    }

    async fn compaction_on(
        &self,
        node: NodeId,
        key: PartitionKey,
        epoch: Epoch,
    ) -> Option<PeerCompaction> {
        if self.core.member().directory.is_unreachable(node) {
            return None;
        }
        let all = Offset::ZERO..Offset::MAX;
        let reading = self.core.member().read_replica(node, key, ReplicaPart::Compacted, all, 0);
        let (until, payload) =
            time::timeout(self.core.config.cluster.silence, reading).await.ok()??;
        let (theirs, is_on) = payload.split_first_chunk()?;
        // A later epoch may have replicas that this node does not know.
        (u64::from_le_bytes(*theirs) <= epoch.get())
            .then_some(PeerCompaction { until, is_on: is_on == [1] })
    }
}
