//! A node's evidence of what each of its replicas has stored.
//!
//! A replica's own files cannot show that a part of them is gone: a deleted directory looks like a new replica, and a
//! shortened segment like one that was never longer. If such a replica reported its log in an election, the other
//! replicas would truncate committed records. A node therefore keeps the evidence apart from the replica, in the Raft
//! log of its core. This follows protocol-aware recovery (Alagappan et al., FAST 2018), in which a replica may deny an
//! entry only if it can prove that it never stored it.
//!
//! | at startup, the replica's files | condition |
//! |---|---|
//! | have no manifest, or end below [`ReplicaEvidence::committed`] | [`Lost`](ReplicaCondition::Lost) |
//! | end in a torn or corrupt write, which may have been acknowledged | at least [`Incomplete`](ReplicaCondition::Incomplete) |
//! | otherwise | unchanged |

use pyralog_log::ids::Offset;

use crate::raft::encoding::{Encoded, Malformed, encode_fields, encode_variants};

/// The facts about a replica that has taken part in an epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaEvidence {
    /// The replica has synced the records below this offset and knew them to be committed, so it never truncates them.
    pub committed: Offset,
    /// Whether the replica still has what it has acknowledged.
    pub condition: ReplicaCondition,
}

/// How far an election can rely on a replica. A replica is complete again once it has caught up with a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplicaCondition {
    /// The replica has every record that it has acknowledged.
    #[default]
    Complete,
    /// The replica may lack acknowledged records. An election relies on it only when all replicas have responded.
    Incomplete,
    /// The replica has lost synced state. No election relies on it, unless an operator accepts the loss.
    Lost,
}

/// The state in which a node has found the files of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FoundReplica {
    /// The manifest or the whole directory is missing.
    Missing,
    /// The log ends at this offset, where recovery has dropped a torn or corrupt write.
    Torn(Offset),
    /// The log ends at this offset.
    Intact(Offset),
}

encode_fields!(ReplicaEvidence { committed, condition });
encode_variants!(ReplicaCondition { 0 => Complete {}, 1 => Incomplete {}, 2 => Lost {} });

impl ReplicaEvidence {
    /// Returns the evidence after the replica's files were found in this state.
    #[must_use]
    pub fn after_finding(self, found: FoundReplica) -> Self {
        let condition = match found {
            FoundReplica::Missing => ReplicaCondition::Lost,
            FoundReplica::Torn(end) | FoundReplica::Intact(end) if end < self.committed => {
                ReplicaCondition::Lost
            }
            FoundReplica::Torn(_) => ReplicaCondition::Incomplete,
            FoundReplica::Intact(_) => ReplicaCondition::Complete,
        };
        Self { condition: condition.max(self.condition), ..self }
    }

    /// Returns the evidence of a replica that has synced all its acknowledged records, and the committed records below
    /// `committed`. A replica forgets a part of the commit point in a crash, so the argument may decrease.
    #[must_use]
    pub fn after_storing(self, committed: Offset) -> Self {
        let is_complete = self.condition == ReplicaCondition::Complete;
        let committed = if is_complete { committed.max(self.committed) } else { committed };
        Self { committed, condition: ReplicaCondition::Complete }
    }

    /// The evidence of a replica whose records may all be gone, with the consent of its owner.
    pub const LOSS_ACCEPTED: Self =
        Self { committed: Offset::ZERO, condition: ReplicaCondition::Incomplete };
}

#[cfg(test)]
mod tests {
    use super::FoundReplica::{Intact, Missing, Torn};
    use super::ReplicaCondition::{Complete, Incomplete, Lost};
    use super::*;

    #[test]
    fn the_files_can_only_worsen_the_condition() {
        let (short, long) = (Offset::new(9), Offset::new(10));
        let found = [Missing, Torn(short), Intact(short), Torn(long), Intact(long)];
        let after = |condition| {
            found.map(|it| {
                ReplicaEvidence { committed: long, condition }.after_finding(it).condition
            })
        };
        assert_eq!(after(Complete), [Lost, Lost, Lost, Incomplete, Complete]);
        assert_eq!(after(Incomplete), [Lost, Lost, Lost, Incomplete, Incomplete]);
        assert_eq!(after(Lost), [Lost; 5]);
    }

    #[test]
    fn the_committed_offset_decreases_only_when_a_replica_has_recovered() {
        let after = |condition| {
            ReplicaEvidence { committed: Offset::new(10), condition }.after_storing(Offset::new(4))
        };
        let complete =
            |committed| ReplicaEvidence { committed: Offset::new(committed), condition: Complete };
        assert_eq!([Complete, Incomplete, Lost].map(after), [10, 4, 4].map(complete));
    }
}
