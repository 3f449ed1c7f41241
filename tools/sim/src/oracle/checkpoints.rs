//! Checks that all signed checkpoints of a partition belong to one append-only Merkle tree.
//!
//! - A checkpoint's tree is never smaller than a tree that was seen before the checkpoint was requested: it has at
//!   least as many batches, and its end offset is at least as high. A checkpoint covers only synced records and is
//!   persisted before it is served, so no crash or power failure rolls it back.
//! - Two trees of the same size have the same root and end offset, for all clients and at all times. A larger tree ends
//!   at a later offset.
//! - A client that follows the checkpoints receives every proof (RFC 9162) that the production client's verifier
//!   requests, and all of the verifier's checks pass.
//! - The records that a checkpoint covers stay readable: the high watermark is never below the checkpoint's end.
//!
//! The check is exact among the checkpoints that have the same cluster id. It skips partitions whose files were
//! silently corrupted, because their tree may be stale or missing.

use std::collections::BTreeMap;

use super::evidence::{Evidence, Window};
use super::{Violation, violation};
use crate::history::{CheckpointSeen, Kind, LogPartition, Target};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut trees: BTreeMap<(u64, LogPartition), Tree> = BTreeMap::new();
    let is_hurt = |place: LogPartition| {
        let struck = Target::Partition(place);
        evidence.numbered().any(
            |(_, entry)| matches!(entry.kind, Kind::Corrupted { target, .. } if target == struck),
        )
    };
    for (event, entry) in evidence.numbered() {
        match &entry.kind {
            Kind::CheckpointSeen(seen) if !is_hurt(seen.place) => {
                let tree = trees.entry((seen.cluster, seen.place)).or_default();
                if let Some((other, what)) = tree.add(event, seen) {
                    violations.push(violation("checkpoints", evidence, [other, event], what));
                }
            }
            Kind::VerifyFailed { place, problem, .. } if !is_hurt(*place) => {
                let what = format!("a client failed to verify a checkpoint of {place}: {problem}");
                violations.push(violation("checkpoints", evidence, [event], what));
            }
            _ => {}
        }
    }
    for ((_, place), tree) in &trees {
        uncovered(evidence, *place, tree, &mut violations);
    }
    violations
}

/// The signed checkpoints that clients saw for one partition.
#[derive(Default)]
struct Tree {
    /// For each tree size: the first event that reported it, the end offset and the root hash.
    by_size: BTreeMap<u64, (usize, u64, [u8; 32])>,
    /// The largest tree size seen up to each event, in event order.
    largest: Vec<(usize, u64)>,
    /// For each tree size: the history position of the first request that returned it.
    asked: BTreeMap<u64, usize>,
}

impl Tree {
    /// Adds a checkpoint. If it conflicts with an earlier checkpoint, returns the event of the earlier checkpoint and a
    /// description of the conflict.
    fn add(&mut self, event: usize, seen: &CheckpointSeen) -> Option<(usize, String)> {
        let CheckpointSeen { begun, place, tree_size, end, root, .. } = *seen;
        let before = self.largest.partition_point(|(at, _)| *at < begun.0);
        if let Some((known, size)) = before.checked_sub(1).map(|at| self.largest[at])
            && tree_size < size
        {
            let what = format!(
                "the Merkle tree of {place} has {tree_size} batches, and had {size} before"
            );
            return Some((known, what));
        }
        let (known, known_end, known_root) =
            *self.by_size.entry(tree_size).or_insert((event, end, root));
        if (known_end, known_root) != (end, root) {
            let what =
                format!("partition {place} has two trees of {tree_size} batches that differ");
            return Some((known, what));
        }
        let smaller = self.by_size.range(..tree_size).next_back();
        let larger = self.by_size.range(tree_size + 1..).next();
        let wrong = smaller.filter(|(_, (_, other, _))| *other >= end);
        if let Some((size, (known, ..))) =
            wrong.or(larger.filter(|(_, (_, other, _))| *other <= end))
        {
            let what = format!(
                "the trees of {place} with {size} and {tree_size} batches do not end one after \
                 the other: the larger tree must end later"
            );
            return Some((*known, what));
        }
        self.asked.entry(tree_size).or_insert(begun.0);
        if self.largest.last().is_none_or(|(_, size)| *size < tree_size) {
            self.largest.push((event, tree_size));
        }
        None
    }
}

/// Reports high watermarks that are below the end of an earlier checkpoint.
fn uncovered(
    evidence: &Evidence<'_>,
    place: LogPartition,
    tree: &Tree,
    violations: &mut Vec<Violation>,
) {
    for (known, size) in &tree.largest {
        let (_, end, _) = tree.by_size[size];
        // Skip the checkpoint if the server lost all of its data between the request and the response.
        let asked = Window { since: tree.asked[size], until: *known };
        let Some(life) = evidence.life_of(asked) else { continue };
        let Some(partition) = evidence.partitions.get(&(life, place)) else { continue };
        let behind =
            partition.ranges.iter().find(|range| range.window.since > *known && range.high < end);
        if let Some(range) = behind {
            let what = format!(
                "partition {place} ends at offset {}, but a checkpoint had covered it up to {end}",
                range.high
            );
            violations.push(violation("checkpoints", evidence, [*known, range.window.until], what));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::history::{CheckpointSeen, Kind};
    use crate::oracle::history_builder::HistoryBuilder;

    fn seen(story: &mut HistoryBuilder, tree_size: u64, end: u64, mark: u8) {
        let (begun, place) = (story.mark(), story.place());
        let root = [mark; 32];
        let seen = CheckpointSeen { begun, place, cluster: 1, tree_size, end, root };
        story.push(Kind::CheckpointSeen(seen));
    }

    #[test]
    fn one_tree_that_grows_is_right() {
        let mut story = HistoryBuilder::new();
        seen(&mut story, 1, 4, 1);
        seen(&mut story, 1, 4, 1);
        seen(&mut story, 3, 9, 2);
        story.assert_clean();
    }

    #[test]
    fn a_tree_that_shrinks_is_a_violation_unless_it_was_asked_for_before() {
        let mut story = HistoryBuilder::new();
        seen(&mut story, 1, 4, 1);
        let late = story.mark();
        seen(&mut story, 3, 9, 2);
        let place = story.place();
        let root = [1; 32];
        let old = CheckpointSeen { begun: late, place, cluster: 1, tree_size: 1, end: 4, root };
        story.push(Kind::CheckpointSeen(old));
        story.assert_clean();
        seen(&mut story, 1, 4, 1);
        story.assert_violation("checkpoints", "has 1 batches, and had 3 before");
    }

    #[test]
    fn two_roots_of_one_size_are_a_violation_and_another_cluster_is_another_tree() {
        let mut story = HistoryBuilder::new();
        seen(&mut story, 1, 4, 1);
        let (begun, place) = (story.mark(), story.place());
        let other =
            CheckpointSeen { begun, place, cluster: 2, tree_size: 1, end: 4, root: [9; 32] };
        story.push(Kind::CheckpointSeen(other));
        story.assert_clean();
        seen(&mut story, 1, 4, 2);
        story.assert_violation("checkpoints", "two trees of 1 batches");
    }

    #[test]
    fn a_larger_tree_that_does_not_end_later_is_a_violation() {
        let mut story = HistoryBuilder::new();
        seen(&mut story, 1, 4, 1);
        seen(&mut story, 2, 4, 2);
        story.assert_violation("checkpoints", "do not end one after the other");
    }

    #[test]
    fn what_is_not_believed_is_a_violation_unless_files_were_damaged() {
        let mut story = HistoryBuilder::new();
        let (begun, place) = (story.mark(), story.place());
        let mut hurt = story.clone();
        let distrusted = Kind::VerifyFailed { begun, place, problem: "it was rolled back".into() };
        story.push(distrusted.clone());
        story.assert_violation("checkpoints", "rolled back");
        hurt.strike("lost write");
        hurt.push(distrusted);
        hurt.assert_clean();
    }

    #[test]
    fn a_response_after_a_wipe_belongs_to_the_previous_lifetime() {
        let mut story = HistoryBuilder::new();
        story.wrote(4, 0);
        let (begun, place) = (story.mark(), story.place());
        story.wipe();
        story.create();
        let late = CheckpointSeen { begun, place, cluster: 1, tree_size: 1, end: 4, root: [1; 32] };
        story.push(Kind::CheckpointSeen(late));
        story.watermarks(0, 0);
        story.assert_clean();
    }

    #[test]
    fn a_log_that_ends_before_its_checkpoint_is_a_violation() {
        let mut story = HistoryBuilder::new();
        story.wrote(4, 0);
        seen(&mut story, 1, 4, 1);
        story.watermarks(0, 4);
        story.assert_clean();
        seen(&mut story, 2, 6, 2);
        story.watermarks(0, 5);
        story.assert_violation("checkpoints", "covered it up to 6");
    }
}
