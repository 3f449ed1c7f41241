//! Checks that the object store has every object that a manifest lists, and that other objects are eventually deleted.
//!
//! - Whenever no process is running, every object listed in a manifest on disk exists and has exactly the uploaded
//!   bytes, unless bit rot was injected into it. This holds because an object is added to the manifest after its
//!   upload, and removed from the manifest before its deletion.
//! - After fault injection has stopped and the server has restarted and run for a while, no unlisted object older than
//!   the grace period remains. A partition that cannot be opened does not delete its unlisted objects, so this check is
//!   skipped once the partition's or the catalog's files were silently corrupted.
//!
//! The check is exact, because the simulator reads both the disk and the object store directly.

use super::evidence::Evidence;
use super::{Violation, violation};
use crate::history::{Kind, Orphan, Target};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (event, entry) in evidence.numbered() {
        let Kind::StoreCompared { missing, orphans } = &entry.kind else { continue };
        if let Some(key) = missing.first() {
            let what = format!("the object store has no {key}, although a manifest lists it");
            violations.push(violation("object_store", evidence, [event], what));
        }
        let left = orphans.iter().find(|orphan| !may_be_unopenable(evidence, event, orphan));
        if let Some(orphan) = left {
            let what = format!("no manifest names {}, but the object still exists", orphan.key);
            violations.push(violation("object_store", evidence, [event], what));
        }
    }
    violations
}

/// Returns whether corruption may prevent the server from opening the partition of an orphaned object, or from finding
/// that partition's log.
fn may_be_unopenable(evidence: &Evidence<'_>, event: usize, orphan: &Orphan) -> bool {
    let Some(life) = evidence.life_at(event) else { return true };
    evidence.of_life(life).any(|(_, entry)| match entry.kind {
        Kind::Corrupted { target: Target::Partition(place), .. } => place == orphan.place,
        Kind::Corrupted { target, .. } => target == Target::Catalog,
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use crate::history::{Kind, LogPartition, Orphan, Target};
    use crate::oracle::history_builder::HistoryBuilder;

    fn compared(story: &mut HistoryBuilder, missing: &[&str], orphans: &[&str]) {
        let missing = missing.iter().map(|key| (*key).to_owned()).collect();
        let place = story.place();
        let orphan = |key: &&str| Orphan { key: (*key).to_owned(), place };
        let orphans = orphans.iter().map(orphan).collect();
        story.push(Kind::StoreCompared { missing, orphans });
    }

    #[test]
    fn a_store_that_has_what_is_named_and_no_more_is_right() {
        let mut story = HistoryBuilder::new();
        compared(&mut story, &[], &[]);
        story.assert_clean();
    }

    #[test]
    fn an_object_that_is_named_and_missing_is_a_violation_whatever_was_struck() {
        let mut story = HistoryBuilder::new();
        story.strike("bit rot");
        compared(&mut story, &["a.seg"], &[]);
        story.assert_violation("object_store", "has no a.seg");
    }

    #[test]
    fn an_object_that_nobody_names_is_a_violation_unless_something_was_damaged() {
        let mut story = HistoryBuilder::new();
        let mut hurt = story.clone();
        compared(&mut story, &[], &["b.seg"]);
        story.assert_violation("object_store", "no manifest names b.seg");
        hurt.strike("bit rot");
        compared(&mut hurt, &[], &["b.seg"]);
        hurt.assert_clean();
    }

    #[test]
    fn what_befell_other_partitions_excuses_nothing() {
        let mut story = HistoryBuilder::new();
        let place = story.place();
        let other = LogPartition { partition: place.partition + 1, ..place };
        story.at(other, |story| story.strike("bit rot"));
        story.push(Kind::Corrupted { target: Target::Counters, fault: "bit rot" });
        let mut catalog = story.clone();
        compared(&mut story, &[], &["b.seg"]);
        story.assert_violation("object_store", "no manifest names b.seg");
        catalog.push(Kind::Corrupted { target: Target::Catalog, fault: "bit rot" });
        compared(&mut catalog, &[], &["b.seg"]);
        catalog.assert_clean();
    }

    #[test]
    fn damage_to_a_disk_that_was_replaced_since_excuses_nothing() {
        let mut story = HistoryBuilder::new();
        story.strike("bit rot");
        story.wipe();
        story.create();
        compared(&mut story, &[], &["b.seg"]);
        story.assert_violation("object_store", "no manifest names b.seg");
    }
}
