//! The records of partition groups and of the [evidence](crate::evidence) of replicas in a core's Raft log. This module does no I/O.
//!
//! Each `State` record holds a member's whole state, and the pieces of a new object list directly precede it. Replay may
//! start anywhere before the last rewrite of the log, so it skips a record whose pieces are missing.

use std::collections::BTreeMap;

use crate::evidence::ReplicaEvidence;
use crate::ids::{NodeId, PartitionKey};
use crate::multiraft::{DurableState, Entry, IncomingObjects, ObjectPiece};
use crate::raft::encoding::{Encoded, Malformed, encode_variants};

#[derive(Clone, Debug, PartialEq)]
pub(super) enum PartitionRecord {
    Objects { piece: ObjectPiece },
    State { key: PartitionKey, term: u64, vote: Option<NodeId>, entry: Entry, is_committed: bool },
    Remove { key: PartitionKey },
    Evidence { key: PartitionKey, evidence: Option<ReplicaEvidence> },
}

encode_variants!(PartitionRecord {
    0 => Objects { piece },
    1 => State { key, term, vote, entry, is_committed },
    2 => Remove { key },
    3 => Evidence { key, evidence }
});

/// The stored members of partition groups.
#[derive(Debug, Default)]
pub(super) struct PartitionStates {
    pub(super) states: BTreeMap<PartitionKey, DurableState>,
    pub(super) evidence: BTreeMap<PartitionKey, ReplicaEvidence>,
    incoming: IncomingObjects,
}

impl PartitionStates {
    /// Applies a record during replay.
    pub(super) fn replay(&mut self, record: PartitionRecord) {
        match record {
            PartitionRecord::Objects { piece } => self.incoming.add(piece),
            PartitionRecord::State { key, term, vote, entry, is_committed } => {
                let known = self.states.entry(key).or_default();
                if let Ok(objects) = std::mem::take(&mut self.incoming).list_of(&entry, known) {
                    known.merge(DurableState { term, vote, entry, is_committed, objects });
                }
            }
            PartitionRecord::Remove { key } => drop(self.states.remove(&key)),
            PartitionRecord::Evidence { key, evidence: Some(evidence) } => {
                self.evidence.insert(key, evidence);
            }
            PartitionRecord::Evidence { key, evidence: None } => drop(self.evidence.remove(&key)),
        }
    }

    /// Merges a state into the stored one, or removes the group. Returns the records to append.
    pub(super) fn save(
        &mut self,
        key: PartitionKey,
        state: Option<DurableState>,
    ) -> Vec<PartitionRecord> {
        let Some(state) = state else {
            self.states.remove(&key);
            return vec![PartitionRecord::Remove { key }];
        };
        let stored = self.states.entry(key).or_default();
        let known = stored.clone();
        stored.merge(state);
        records(key, stored, &known)
    }
}

/// Returns the records that turn the state `known` into `state`.
pub(super) fn records(
    key: PartitionKey,
    state: &DurableState,
    known: &DurableState,
) -> Vec<PartitionRecord> {
    let DurableState { term, vote, entry, is_committed, .. } = state.clone();
    let pieces = state.pieces_after(known).map(|piece| PartitionRecord::Objects { piece });
    pieces.chain([PartitionRecord::State { key, term, vote, entry, is_committed }]).collect()
}
