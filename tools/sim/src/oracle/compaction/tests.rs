//! Tests of the compaction oracle: valid histories, and one history for each kind of violation.

use crate::history::{Level, Lifecycle, LogChanges, LogSettings, ProcessExit};
use crate::oracle::history_builder::{HistoryBuilder, durable};

const MS: u64 = 1_000_000;

fn with(lifecycle: Lifecycle) -> HistoryBuilder {
    HistoryBuilder::with(LogSettings { lifecycle, ..durable(Level::Synced) })
}

/// Returns a test history whose log is compacted without a lag.
fn compacted() -> HistoryBuilder {
    with(Lifecycle { is_compacted: true, ..Lifecycle::default() })
}

#[test]
fn what_was_replaced_may_be_gone() {
    let mut story = compacted();
    let one = story.wrote_keys(0, &[Some(1), Some(2), Some(1), None]);
    let other = story.wrote_keys(4, &[Some(2), Some(3)]);
    story.read_of(&[one, other], &[2, 3, 4, 5]);
    story.end(ProcessExit::Power);
    story.final_read_of(&[one, other], &[2, 3, 4, 5]);
    story.assert_clean();
}

#[test]
fn the_oldest_value_in_the_place_of_the_newest_is_a_violation() {
    let mut story = compacted();
    let one = story.wrote_keys(0, &[Some(1), Some(1), Some(2)]);
    story.final_read_of(&[one], &[0, 2]);
    story
        .assert_violation("compaction", "c1#1 at 1 of 7/0 is gone, and nothing newer of its key 1");
    story.assert_no_other_violations("compaction");
}

#[test]
fn a_response_after_data_loss_describes_the_previous_lifetime() {
    let mut story = compacted();
    let one = story.wrote_keys(0, &[Some(1), Some(1)]);
    let begun = story.mark();
    story.wipe();
    story.read_begun(begun, &[one], &[1]);
    story.assert_clean();
}

#[test]
fn a_record_without_a_key_that_is_gone_is_a_violation() {
    let mut story = compacted();
    let one = story.wrote_keys(0, &[None, Some(1)]);
    story.read_of(&[one], &[1]);
    story.assert_violation("compaction", "has no key");
    story.assert_no_other_violations("compaction");
}

#[test]
fn a_record_that_is_gone_within_the_lag_is_a_violation() {
    let mut story = with(Lifecycle { is_compacted: true, lag_ms: 5, ..Lifecycle::default() });
    let one = story.wrote_keys(0, &[Some(1), Some(1)]);
    let mut late = story.clone();
    story.read_of(&[one], &[1]);
    story.assert_violation("compaction", "within the lag of 5 ms");
    late.pass(5 * MS);
    late.read_of(&[one], &[1]);
    late.assert_clean();
}

#[test]
fn a_gap_in_a_log_that_is_not_compacted_yet_is_a_violation() {
    let mut story = HistoryBuilder::new();
    let one = story.wrote_keys(0, &[Some(1), Some(1)]);
    story.read_of(&[one], &[1]);
    story.assert_violation("reads", "has 1 where 0 belongs");
    let mut story = HistoryBuilder::new();
    let one = story.wrote_keys(0, &[Some(1), Some(1)]);
    let mut changes = LogChanges::default();
    changes.lifecycle.is_compacted = Some(true);
    story.alter(changes);
    story.read_of(&[one], &[1]);
    story.assert_clean();
}

#[test]
fn what_nobody_wrote_replaces_nothing() {
    let mut story = compacted();
    let one = story.wrote_keys(0, &[Some(1), Some(2)]);
    story.read_of(&[one], &[1]);
    story.assert_violation("compaction", "nothing newer of its key 1 was sent");
    // This history is valid: an unacknowledged append may have replaced the value, and the read covers only part of the
    // log.
    let mut story = compacted();
    let one = story.wrote_keys(0, &[Some(1), Some(2)]);
    story.sent_keys(&[Some(1)]);
    story.read_of(&[one], &[1]);
    story.assert_clean();
    // A full read shows that no newer record exists.
    story.final_read_of(&[one], &[1]);
    story.assert_violation("compaction", "nothing newer of its key 1 is in the log");
}

#[test]
fn a_value_that_was_replaced_by_what_a_loss_of_power_took_is_a_violation() {
    let mut story = HistoryBuilder::with(LogSettings {
        lifecycle: Lifecycle { is_compacted: true, ..Lifecycle::default() },
        ..durable(Level::Written)
    });
    let one = story.wrote_keys(0, &[Some(1), Some(2)]);
    let other = story.wrote_keys(2, &[Some(1)]);
    story.read_of(&[one, other], &[0, 1, 2]);
    story.end(ProcessExit::Power);
    story.final_read_of(&[one], &[0, 1]);
    story.assert_clean();
    story.final_read_of(&[one], &[1]);
    story.assert_violation("compaction", "nothing newer of its key 1 is in the log");
}

#[test]
fn a_tombstone_stays_for_its_time() {
    let life = Lifecycle { is_compacted: true, tombstone_ms: 5, ..Lifecycle::default() };
    let mut story = with(life);
    let one = story.wrote_keys(0, &[Some(1), Some(-1), Some(2)]);
    story.final_read_of(&[one], &[1, 2]);
    story.assert_clean();
    let mut late = story.clone();
    story.final_read_of(&[one], &[2]);
    story.assert_violation("compaction", "c1#1 at 1 of 7/0 is gone");
    late.pass(5 * MS);
    late.final_read_of(&[one], &[2]);
    late.assert_clean();
}

#[test]
fn a_value_that_outlives_its_tombstone_is_a_violation() {
    let mut story = compacted();
    let one = story.wrote_keys(0, &[Some(1), Some(-1), Some(2)]);
    story.read_of(&[one], &[2]);
    story.end(ProcessExit::Process);
    story.read_of(&[one], &[0, 2]);
    story.assert_violation("compaction", "the value at offset 0 of 7/0 is readable, although");
}

#[test]
fn a_tombstone_may_go_while_somebody_reads() {
    let mut story = compacted();
    let one = story.wrote_keys(0, &[Some(1), Some(-1), Some(2)]);
    story.read_of(&[one], &[0, 2]);
    story.assert_clean();
}

#[test]
fn a_value_may_outlive_what_replaced_it_as_long_as_a_newer_one_is_there() {
    let mut story = compacted();
    let one = story.wrote_keys(0, &[Some(1), Some(-1), Some(1)]);
    story.read_of(&[one], &[0, 2]);
    story.read_of(&[one], &[0, 2]);
    story.assert_clean();
}

#[test]
fn what_took_the_offset_of_a_lost_record_is_not_that_record() {
    let mut story = HistoryBuilder::with(LogSettings {
        lifecycle: Lifecycle { is_compacted: true, ..Lifecycle::default() },
        ..durable(Level::Written)
    });
    let one = story.wrote_keys(0, &[Some(1)]);
    let _lost = story.wrote_keys(1, &[Some(1)]);
    story.end(ProcessExit::Power);
    let other = story.wrote_keys(1, &[Some(2), Some(2)]);
    story.read_of(&[one, other], &[0, 2]);
    story.read_of(&[one, other], &[0, 2]);
    story.assert_clean();
}

#[test]
fn what_is_damaged_is_not_compacted() {
    let mut story = compacted();
    let one = story.wrote_keys(0, &[Some(1), Some(2)]);
    story.strike("bit rot");
    let place = story.place();
    story.push(crate::history::Kind::CorruptionReported { place, range: 0..1 });
    story.read_of(&[one], &[1]);
    assert_eq!(story.violation_messages("compaction"), Vec::<String>::new());
}

#[test]
fn a_repetition_of_what_was_removed_must_not_be_appended_again() {
    let mut story = compacted();
    let one = story.sent_keys(&[Some(1)]);
    let other = story.wrote_keys(1, &[Some(1)]);
    story.read_of(&[one, other], &[0, 1]);
    story.read_of(&[one, other], &[1]);
    story.sent(one);
    story.acked(one, 2);
    story.assert_violation("duplicates", "twice, at 0 and at 2");
}
