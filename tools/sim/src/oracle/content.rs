//! Checks that readers receive only unmodified records that were sent to the partition that they read.
//!
//! Every value encodes its record's identity, so any change is detected (see `record`). A read may fail, but every
//! record that it returns must have been sent to that partition before the response. This holds even after disk
//! corruption: a batch that fails its checksum is reported, not served. It also holds after a disk replacement: an
//! append that completed before the replacement exists only on the old disk, if at all.
//!
//! The check is exact, because a client records each append before sending it, and nothing else writes to its logs.

use super::evidence::Evidence;
use super::{Violation, violation};

pub(super) fn find_violations(evidence: &Evidence<'_>) -> Vec<Violation> {
    let strange = evidence.invalid.iter();
    strange
        .map(|strange| {
            let events = strange.begun.into_iter().chain([strange.event]);
            violation("content", evidence, events, strange.what.as_str())
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use crate::history::{Kind, LogPartition, ProvenRecord, RecordId, SeenRecord};
    use crate::oracle::history_builder::HistoryBuilder;

    #[test]
    fn changed_bytes_are_a_violation() {
        let mut story = HistoryBuilder::new();
        let append = story.wrote(2, 0);
        story.read(&[(append, 0)]);
        story.assert_clean();
        let begun = story.mark();
        story.read_seen(begun, 0, vec![Err("wrong from byte 12 on".to_owned())]);
        story.assert_violation("content", "wrong from byte 12 on");
    }

    #[test]
    fn a_record_that_nobody_sent_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let begun = story.mark();
        story.read_seen(begun, 0, vec![Ok(RecordId { client: 9, sequence: 77 })]);
        story.assert_violation("content", "never appended");
    }

    #[test]
    fn a_record_of_another_partition_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let append = story.at(LogPartition { log: 7, partition: 1 }, |story| story.wrote(2, 0));
        story.read(&[(append, 0)]);
        story.assert_violation("content", "another partition");
    }

    #[test]
    fn a_record_that_is_not_sent_yet_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let append = story.begun(1);
        story.read(&[(append, 0)]);
        story.sent(append);
        story.acked(append, 0);
        story.assert_violation("content", "not been sent yet");
    }

    #[test]
    fn a_replaced_disk_has_nothing_of_the_old_one_but_what_was_on_its_way() {
        let mut story = HistoryBuilder::new();
        let old = story.wrote(1, 0);
        let flying = story.append(1);
        story.wipe();
        story.create();
        story.acked(flying, 0);
        story.read(&[(flying, 0)]);
        story.assert_clean();
        let begun = story.mark();
        let ids = [flying, old].map(|append| Ok(story.records(append)[0]));
        story.read_seen(begun, 0, ids.to_vec());
        story.assert_violation("content", "before the disk was replaced");
    }

    #[test]
    fn a_record_that_is_proven_and_was_never_sent_is_a_violation() {
        let mut story = HistoryBuilder::new();
        let append = story.wrote(2, 0);
        let place = story.place();
        let proven = |story: &mut HistoryBuilder, offset, content| {
            let (begun, seen) = (story.mark(), SeenRecord { offset, content });
            story.push(Kind::Proven(ProvenRecord { begun, place, seen }));
        };
        let second = story.records(append)[1];
        proven(&mut story, 1, Ok(second));
        story.assert_clean();
        let mut wrong = story.clone();
        proven(&mut wrong, 0, Err("wrong from byte 12 on".to_owned()));
        wrong.assert_violation("content", "wrong from byte 12 on");
        let mut elsewhere = story.clone();
        proven(&mut elsewhere, 0, Ok(second));
        elsewhere.assert_violation("content", "too near zero");
        proven(&mut story, 0, Ok(RecordId { client: 9, sequence: 77 }));
        story.assert_violation("content", "never appended");
    }
}
