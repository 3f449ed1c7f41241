//! Checks that replicas have the same records, and that every epoch has one leader.
//!
//! - **An epoch has one writer.** A partition's leader assigns ids from its own id slots, so all batches of an epoch
//!   have ids from the same node.
//! - **The records of an epoch never change.** A batch with a given epoch and offset has the same bytes on every
//!   replica and at all times. This holds even if the batch was never committed, and even after the epoch has ended.
//! - **All replicas converge.** After faults and appends have stopped, the replicas have the same batches, with three
//!   exceptions. Retention may have removed different prefixes. With an object store, each replica may keep different
//!   segments on disk. After silent corruption, batches may be missing until the scrubber repairs them.
//!
//! The check is exact, because the simulator reads the disks directly while no process is running. Batches that
//! compaction has rewritten are not compared, because each replica compacts on its own schedule.

use std::collections::BTreeMap;

use pyralog_shard::limits::ID_SLOTS_PER_NODE;

use super::evidence::{Evidence, Window};
use super::{Violation, compaction, ids, violation};
use crate::history::{Kind, LogPartition, StoredBatch, Target};

/// The batches of a partition on one server's disk at one event.
#[derive(Clone, Copy)]
struct ReplicaSnapshot<'h> {
    event: usize,
    batches: &'h [StoredBatch],
}

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let settled = evidence.numbered().find(|(_, entry)| entry.kind == Kind::Settled);
    let settled = settled.map_or(usize::MAX, |(event, _)| event);
    let mut looks: BTreeMap<LogPartition, Vec<ReplicaSnapshot<'_>>> = BTreeMap::new();
    for (event, entry) in evidence.numbered() {
        if let Kind::Stored { place, batches } = &entry.kind {
            looks.entry(*place).or_default().push(ReplicaSnapshot { event, batches });
        }
    }
    let has_store = |kind: &Kind| matches!(kind, Kind::StoreCompared { .. });
    let has_store = evidence.events().iter().any(|entry| has_store(&entry.kind));
    let mut violations = Vec::new();
    for (place, looks) in looks {
        violations.extend(other_writer(evidence, place, &looks));
        violations.extend(other_batch(evidence, place, &looks));
        let last: Vec<_> = looks.into_iter().filter(|look| look.event > settled).collect();
        let window = Window { since: 0, until: evidence.events().len() };
        let is_struck = |kind: &Kind| match kind {
            Kind::Corrupted { target: Target::Partition(struck), .. }
            | Kind::ReplicaCorrupted { place: struck } => *struck == place,
            _ => false,
        };
        let may_lack = has_store || evidence.events().iter().any(|entry| is_struck(&entry.kind));
        if !compaction::is_possible(evidence, place, window) {
            violations.extend(check_convergence(evidence, place, &last, may_lack));
        }
    }
    violations
}

/// Returns a violation if two nodes assigned ids in the same epoch.
fn other_writer(
    evidence: &Evidence<'_>,
    place: LogPartition,
    looks: &[ReplicaSnapshot<'_>],
) -> Option<Violation> {
    let mut writers: BTreeMap<u64, (u16, usize)> = BTreeMap::new();
    for ReplicaSnapshot { event, batches } in looks {
        for batch in *batches {
            let node = ids::parts(batch.first_id).0 / ID_SLOTS_PER_NODE;
            let (known, seen) = *writers.entry(batch.epoch).or_insert((node, *event));
            if known != node {
                let epoch = batch.epoch;
                let what = format!(
                    "nodes {known} and {node} have both written in epoch {epoch} of {place}"
                );
                return Some(violation("replicas", evidence, [seen, *event], what));
            }
        }
    }
    None
}

/// Returns a violation if two different batches have the same epoch and base offset.
fn other_batch(
    evidence: &Evidence<'_>,
    place: LogPartition,
    looks: &[ReplicaSnapshot<'_>],
) -> Option<Violation> {
    let mut known: BTreeMap<(u64, u64), (StoredBatch, usize)> = BTreeMap::new();
    for ReplicaSnapshot { event, batches } in looks {
        for batch in *batches {
            let (epoch, base) = (batch.epoch, batch.base);
            let (other, seen) = *known.entry((epoch, base)).or_insert((*batch, *event));
            if other != *batch {
                let what = format!("two batches of epoch {epoch} are at {base} of {place}");
                return Some(violation("replicas", evidence, [seen, *event], what));
            }
        }
    }
    None
}

/// Returns a violation if a replica's final batches differ from those of the first replica.
fn check_convergence(
    evidence: &Evidence<'_>,
    place: LogPartition,
    looks: &[ReplicaSnapshot<'_>],
    may_lack: bool,
) -> Option<Violation> {
    let (first, others) = looks.split_first()?;
    others.iter().find_map(|other| {
        // A replica that has no batches left is not compared.
        let low = |look: &ReplicaSnapshot<'_>| look.batches.first().map_or(u64::MAX, |batch| batch.base);
        let from = low(first).max(low(other));
        let [one, two] = [first, other].map(|look| {
            let below = look.batches.partition_point(|batch| batch.base < from);
            &look.batches[below..]
        });
        let in_both = |one: &[StoredBatch], two: &[StoredBatch]| {
            let is_there =
                |it: &&StoredBatch| two.binary_search_by_key(&it.base, |it| it.base).is_ok();
            one.iter().filter(is_there).copied().collect::<Vec<_>>()
        };
        let is_same = one == two || may_lack && in_both(one, two) == in_both(two, one);
        let same = one.iter().zip(two).take_while(|(one, two)| one == two).count();
        let [one, two] = [one, two].map(|batches| batches.get(same).map(|batch| batch.base));
        let what = format!(
            "two replicas of {place} differ although nothing is broken: the next batch is at {one:?} and at {two:?}"
        );
        (!is_same).then(|| violation("replicas", evidence, [first.event, other.event], what))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::oracle::history_builder::HistoryBuilder;

    /// Returns a batch of two records that `node` has written.
    fn batch(epoch: u64, base: u64, node: u16) -> StoredBatch {
        let first_id = ids::id(node * ID_SLOTS_PER_NODE + 3, 1 << 20 | base);
        StoredBatch { epoch, base, end: base + 2, first_id, checksum: epoch << 32 | base }
    }

    fn stored(story: &mut HistoryBuilder, batches: &[StoredBatch]) {
        let (place, batches) = (story.place(), batches.to_vec());
        story.push(Kind::Stored { place, batches });
    }

    #[test]
    fn replicas_may_lag_and_truncate_uncommitted_records() {
        let mut story = HistoryBuilder::new();
        stored(&mut story, &[batch(1, 0, 0), batch(1, 2, 0), batch(1, 4, 0)]);
        stored(&mut story, &[batch(1, 0, 0), batch(2, 2, 1)]);
        stored(&mut story, &[batch(1, 0, 0)]);
        story.push(Kind::Settled);
        stored(&mut story, &[batch(1, 0, 0), batch(2, 2, 1)]);
        stored(&mut story, &[batch(2, 2, 1)]);
        story.assert_clean();
    }

    #[test]
    fn an_epoch_with_two_writers_is_a_violation() {
        let mut story = HistoryBuilder::new();
        stored(&mut story, &[batch(1, 0, 0)]);
        stored(&mut story, &[batch(1, 2, 1)]);
        story.assert_violation("replicas", "nodes 0 and 1 have both written in epoch 1");
    }

    #[test]
    fn a_batch_that_changes_within_its_epoch_is_a_violation() {
        let mut story = HistoryBuilder::new();
        stored(&mut story, &[batch(1, 0, 0)]);
        stored(&mut story, &[StoredBatch { checksum: 9, ..batch(1, 0, 0) }]);
        story.assert_violation("replicas", "two batches of epoch 1 are at 0");
    }

    #[test]
    fn replicas_that_differ_in_the_end_are_a_violation() {
        let mut story = HistoryBuilder::new();
        story.push(Kind::Settled);
        stored(&mut story, &[batch(1, 0, 0), batch(1, 2, 0)]);
        stored(&mut story, &[]);
        story.assert_clean();
        stored(&mut story, &[batch(1, 0, 0)]);
        story.assert_violation("replicas", "differ although nothing is broken");
    }

    #[test]
    fn with_an_object_store_replicas_are_compared_where_both_have_files() {
        let mut story = HistoryBuilder::new();
        story.push(Kind::Settled);
        stored(&mut story, &[batch(1, 0, 0), batch(1, 2, 0), batch(1, 4, 0)]);
        stored(&mut story, &[batch(1, 0, 0), batch(1, 4, 0)]);
        story.push(Kind::StoreCompared { missing: Vec::new(), orphans: Vec::new() });
        story.assert_clean();
        stored(&mut story, &[batch(2, 2, 0)]);
        story.assert_violation("replicas", "differ although nothing is broken");
    }
}
