//! Checks that corruption is reported only where it was injected. Also checks that if a read fails because of
//! corruption, the reported range contains the requested offset.
//!
//! A crash leaves torn writes, which must never be mistaken for corruption. If they were, the operator would be alerted
//! to the loss of records that were never guaranteed. Worse, a recovery that treats a torn tail as corruption keeps
//! offsets that hold no records. Commit marks cover only synced data (decision 3), so a report of corrupt offsets is a
//! violation unless the partition's files were silently corrupted. Failed file operations do not justify such a report
//! either, because the server sees those errors and gives no guarantee for later writes.
//!
//! A rejected read names the range to skip. The range must contain the requested offset, or the client either skips too
//! much or retries forever.
//!
//! The check is exact, except that it does not verify that the injected corruption hit the reported offsets themselves.
//! One corrupt commit mark may hide many records, up to the next mark in the index.

use super::evidence::{DATA_DAMAGED, Evidence};
use super::{Violation, violation};
use crate::history::{Kind, ReadRefused};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for partition in evidence.partitions.values() {
        for (event, range) in &partition.reports {
            if !range.is_empty() && !partition.is_corrupted_before(*event) {
                let what = format!(
                    "partition {} reports corruption at offsets {}..{}, but no silent damage was \
                     done to it",
                    partition.place, range.start, range.end
                );
                violations.push(violation("damage", evidence, [*event], what));
            }
        }
    }
    for (event, entry) in evidence.numbered() {
        if let Kind::ReadRefused(ReadRefused { place, from: Some(from), refusal, .. }) = &entry.kind
            && refusal.code == DATA_DAMAGED
            && !(refusal.a..refusal.b).contains(from)
        {
            let what = format!(
                "a read of {place} at offset {from} was refused for damage at {}..{}, which does \
                 not include that offset",
                refusal.a, refusal.b
            );
            violations.push(violation("damage", evidence, [event], what));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use crate::history::{ErrorResponse, Kind, ProcessExit};
    use crate::oracle::history_builder::HistoryBuilder;

    #[test]
    fn damage_that_was_done_may_be_reported() {
        let mut story = HistoryBuilder::new();
        story.wrote(4, 0);
        story.strike("bit rot");
        story.read_refused(Some(2), ErrorResponse { code: 602, a: 1, b: 4 });
        story.assert_clean();
    }

    #[test]
    fn a_torn_tail_that_is_taken_for_damage_is_a_violation() {
        let mut story = HistoryBuilder::new();
        story.append(4);
        story.end(ProcessExit::Power);
        let place = story.place();
        story.push(Kind::CorruptionReported { place, range: 0..4 });
        story.assert_violation("damage", "no silent damage was done");
    }

    #[test]
    fn a_read_that_is_refused_without_damage_is_a_violation() {
        let mut story = HistoryBuilder::new();
        story.wrote(4, 0);
        story.read_refused(Some(2), ErrorResponse { code: 602, a: 1, b: 4 });
        story.assert_violation("damage", "no silent damage was done");
    }

    #[test]
    fn a_refusal_that_speaks_of_other_offsets_is_a_violation() {
        let mut story = HistoryBuilder::new();
        story.wrote(4, 0);
        story.strike("bit rot");
        story.read_refused(Some(3), ErrorResponse { code: 602, a: 1, b: 3 });
        story.assert_violation("damage", "refused for damage at 1..3");
    }

    #[test]
    fn damage_to_marks_alone_hides_no_records() {
        let mut story = HistoryBuilder::new();
        let place = story.place();
        story.push(Kind::CorruptionReported { place, range: 3..3 });
        story.assert_clean();
    }
}
