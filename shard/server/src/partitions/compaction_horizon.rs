//! The offset below which a replica may remove tombstones and transaction markers.
//!
//! Each replica compacts its own segments. A replica that has an old value but never receives its tombstone keeps a
//! deleted key, and one that misses a marker gives the transaction the outcome of the producer's next one. It is not
//! enough that every replica has *received* the tombstone: a new replica could copy the value from one replica, and
//! after a failover the rest of the log from another. A tombstone is therefore removed only after every replica has
//! *compacted* past it. No copy of the value exists then, so the horizon stays valid whatever happens to the replicas.

use std::collections::BTreeSet;

use pyralog_log::ids::{Epoch, Offset};
use pyralog_log::partition_file::Partition;
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_runtime::time;
use pyralog_wire::message::ReplicaPart;

use super::OwnedPartition;
use crate::request::replicas::{read_remote_replica, read_replica_request};
use crate::shard::Shard;

/// The first feature level at which replicas report how far they are compacted. Below it, all tombstones are kept.
const FEATURE_LEVEL: u32 = 10;

impl Shard {
    /// Returns an offset below which all replicas of a partition are compacted. Queries the others only if this
    /// replica has compacted beyond the last result.
    pub(super) async fn compacted_everywhere(
        &self,
        owned: &OwnedPartition,
        partition: &Partition,
    ) -> Offset {
        if self.directory.is_none() {
            return Offset::MAX;
        }
        // The only copy of a partition follows the rule too, because it may get replicas during a compaction run.
        let mut horizon = partition.compacted_until().await;
        if !self.is_replicated(owned.log) {
            return horizon;
        }
        let key = owned.key();
        let Some((epoch, others)) = self.other_replicas(key) else {
            return owned.compacted_everywhere.get();
        };
        for node in others {
            if horizon > owned.compacted_everywhere.get() {
                horizon =
                    horizon.min(self.compacted_on(node, key, epoch).await.unwrap_or_default());
            }
        }
        owned.compacted_everywhere.update(|known| known.max(horizon));
        owned.compacted_everywhere.get()
    }

    /// Returns the partition's epoch, and the other members that have a replica in it or are about to get one.
    fn other_replicas(&self, key: PartitionKey) -> Option<(Epoch, BTreeSet<NodeId>)> {
        let (directory, members) = (self.directory(), self.directory().members());
        let leadership = directory.leadership(key)?;
        let current = leadership.quorums.iter().flat_map(|set| &set.replicas);
        let others = current
            .chain(&members.partition(key)?.order)
            .filter(|node| **node != directory.local_node && !members.removed().contains(node));
        Some((leadership.epoch, others.copied().collect()))
    }

    async fn compacted_on(&self, node: NodeId, key: PartitionKey, epoch: Epoch) -> Option<Offset> {
        let directory = self.directory();
        if directory.members().level() < FEATURE_LEVEL || directory.is_unreachable(node) {
            return None;
        }
        let request =
            read_replica_request(key, ReplicaPart::Compacted, Offset::ZERO..Offset::MAX, 0);
        let reading = read_remote_replica(self, node, request);
        let (compacted, theirs) =
            time::timeout(self.config.cluster.silence, reading).await.ok()??;
        // A later epoch may have replicas that this node does not know.
        (u64::from_le_bytes(*theirs.first_chunk()?) <= epoch.get()).then_some(compacted)
    }
}
