//! The reference model that checks the invariants of the replicas.

use std::collections::{BTreeMap, BTreeSet};

use pyralog_log::ids::{Epoch, Offset};

use super::REPLICAS;
use crate::oracle::Violation;

/// The observations of the replicas so far.
#[derive(Default)]
pub(super) struct Model {
    pub(super) violations: Vec<Violation>,
    /// The number of epochs that had a leader. `served` counts the leaders that began to serve, and `truncations`
    /// counts truncations.
    pub(super) epochs: u64,
    pub(super) served: u64,
    pub(super) truncations: u64,
    /// The sealed batches that have ever been seen as committed, by offset.
    committed: BTreeMap<Offset, Vec<u8>>,
    /// The values of acknowledged records, by offset.
    pub(super) acked: BTreeMap<Offset, Vec<u8>>,
    /// The values that were submitted to a leader and have no response yet.
    pub(super) pending: BTreeMap<u64, Vec<u8>>,
    /// The batches that each replica has truncated and has not received again.
    pub(super) truncated: [BTreeSet<Vec<u8>>; REPLICAS],
    /// The last epoch that each replica has sealed.
    pub(super) sealed: [Epoch; REPLICAS],
    /// The highest commit point that the leader of each epoch has exposed to clients.
    exposed_commit: BTreeMap<Epoch, Offset>,
}

impl Model {
    pub(super) fn record_violation(&mut self, what: String) {
        self.violations.push(Violation::now("replicas", what));
    }

    /// Records committed batches that a reader received, and checks them against earlier reads.
    pub(super) fn read(&mut self, replica: usize, batches: BTreeMap<Offset, Vec<u8>>) {
        for (offset, batch) in batches {
            if *self.committed.entry(offset).or_insert_with(|| batch.clone()) != batch {
                self.record_violation(format!(
                    "replica {replica} has a different committed batch at {offset}"
                ));
            }
        }
    }

    /// Records the commit point that a serving leader exposes, and checks that no earlier epoch exposed a higher one.
    pub(super) fn observe_commit_point(&mut self, epoch: Epoch, high: Offset) {
        let before = self.exposed_commit.range(..epoch).map(|(_, high)| *high).max();
        if before.is_some_and(|before| high < before) {
            self.record_violation(format!("the commit point fell to {high} in epoch {epoch}"));
        }
        let shown = self.exposed_commit.entry(epoch).or_default();
        *shown = high.max(*shown);
    }

    /// Notes that a replica accepted batches from a leader, and checks that the replica had not sealed that leader's
    /// epoch.
    pub(super) fn observe_accepted(
        &mut self,
        replica: usize,
        epoch: Epoch,
        batches: Vec<(Offset, Vec<u8>)>,
    ) {
        for (_, batch) in batches {
            self.truncated[replica].remove(&batch);
        }
        if epoch <= self.sealed[replica] {
            self.record_violation(format!(
                "replica {replica} accepted records of the sealed epoch {epoch}"
            ));
        }
    }

    /// Checks that a replica's log, including uncommitted records, contains no batch that the replica had truncated.
    pub(super) fn check_no_truncated_batches(
        &mut self,
        replica: usize,
        log: &BTreeMap<Offset, Vec<u8>>,
    ) {
        let again = log.iter().find(|(_, batch)| self.truncated[replica].contains(*batch));
        if let Some((offset, _)) = again {
            self.record_violation(format!(
                "a truncated batch reappeared on replica {replica} at {offset}"
            ));
        }
    }

    /// Checks that a replica's log at the end of the run contains all committed and acknowledged records.
    pub(super) fn check_final_log(&mut self, replica: usize, log: &BTreeMap<Offset, Vec<u8>>) {
        let is_there = |(offset, batch): (&Offset, &Vec<u8>)| log.get(offset) == Some(batch);
        if let Some((offset, _)) = self.committed.iter().find(|entry| !is_there(*entry)) {
            let what = format!("replica {replica} has lost the committed batch at {offset}");
            self.record_violation(what);
        }
        let holds = |(offset, value): (&Offset, &Vec<u8>)| {
            let batch = log.get(offset).map_or(&[][..], Vec::as_slice);
            batch.windows(value.len()).any(|part| part == value)
        };
        if let Some((offset, _)) = self.acked.iter().find(|entry| !holds(*entry)) {
            let what = format!("replica {replica} has lost the acknowledged record at {offset}");
            self.record_violation(what);
        }
    }
}
