//! Determines which replicas an append waits for.

use super::PartitionStateMachine;
use crate::durability::{Acks, Durability};
use crate::ids::Offset;

impl PartitionStateMachine {
    /// Returns the offset below which appends with these `acks` and this `level` can be acknowledged.
    pub(super) fn acknowledged(&self, acks: Acks, level: Durability) -> Offset {
        let here = self.reached(level);
        match acks {
            Acks::Leader => here,
            Acks::Quorum => here.min(self.leader_commit),
            Acks::All => here.min(self.leader_commit).min(self.in_sync_offset),
        }
    }

    /// Stores the offset below which, according to the leader, all in-sync replicas have every record. `offset` may be
    /// lower than in an earlier call. Returns whether append results are ready for delivery.
    pub(crate) fn set_fully_replicated_offset(&mut self, offset: Offset) -> bool {
        self.in_sync_offset = offset;
        self.acknowledge_ready_appends();
        !self.completions.is_empty()
    }

    /// Returns the durability level that the other replicas must reach before the commit point advances. This is the
    /// log's level, or a higher level that a pending append requires.
    pub(crate) fn required_replica_durability(&self) -> Durability {
        let mut wanted = self.settings.durability;
        for (acks, by_level) in Acks::ALL.into_iter().zip(&self.waiting) {
            for (level, waiting) in Durability::ALL.into_iter().zip(by_level) {
                if acks > Acks::Leader && !waiting.is_empty() {
                    wanted = wanted.max(level);
                }
            }
        }
        let repeats = self.dependent_appends.iter().filter(|repeat| repeat.acks > Acks::Leader);
        repeats.map(|repeat| repeat.level).fold(wanted, Durability::max)
    }
}
