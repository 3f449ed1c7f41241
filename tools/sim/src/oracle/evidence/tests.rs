//! Tests of the history analysis: the recording rules, the mapping of records to appends, and settings over time.

use crate::history::{
    CatalogRequest, CatalogResponse, Content, History, Kind, Level, LogChanges, LogPartition,
    Outcome, ProcessExit, Read, RecordId, SeenRecord,
};
use crate::oracle::evidence::{Evidence, Window};
use crate::oracle::history_builder::{HistoryBuilder, durable};
use crate::oracle::{Violation, check_history};

fn id(client: u32, sequence: u64) -> RecordId {
    RecordId { client, sequence }
}

fn whole(evidence: &Evidence<'_>) -> Window {
    let until = evidence.events().len();
    Window { since: until, until }
}

fn malformed(tell: impl FnOnce(&mut HistoryBuilder)) -> Vec<String> {
    let mut story = HistoryBuilder::new();
    tell(&mut story);
    let found = check_history(story.history()).into_iter();
    found.filter(|found: &Violation| found.oracle == "history").map(|found| found.what).collect()
}

#[test]
fn a_history_that_breaks_its_rules_is_told() {
    let acked = Outcome::Acked { attempt: 9, base_offset: 0, duplicate: false };
    let twice = malformed(|story| {
        let append = story.wrote(1, 0);
        story.unknown(append);
    });
    assert_eq!(twice, ["append 1 is over"]);
    let late = malformed(|story| {
        let append = story.wrote(1, 0);
        story.sent(append);
    });
    assert_eq!(late, ["append 1 is over"]);
    let ended = malformed(|story| story.push(Kind::AppendEnded { append: 5, outcome: acked }));
    assert_eq!(ended, ["append 5 did not begin"]);
    let never = malformed(|story| {
        let append = story.append(1);
        story.push(Kind::AppendEnded { append, outcome: acked });
    });
    assert_eq!(never, ["attempt 9 was never sent"]);
    let begun = |append, records: &[RecordId]| Kind::AppendStarted {
        append,
        place: LogPartition { log: 7, partition: 0 },
        level: None,
        idempotent: true,
        records: records.to_vec(),
    };
    let nothing = malformed(|story| story.push(begun(1, &[])));
    assert_eq!(nothing, ["an append without a record"]);
    let again = malformed(|story| {
        story.push(begun(1, &[id(1, 0)]));
        story.push(begun(1, &[id(1, 1)]));
    });
    assert_eq!(again, ["append 1 begins twice"]);
    for ids in [[id(1, 5), id(1, 6)], [id(1, 4), id(1, 5)], [id(1, 7), id(2, 0)]] {
        let shared = malformed(|story| {
            story.push(begun(1, &[id(1, 5), id(1, 6), id(1, 7)]));
            story.push(begun(2, &ids));
        });
        assert_eq!(shared.len(), 1, "{ids:?}: {shared:?}");
    }
    let apart = malformed(|story| {
        story.push(begun(1, &[id(1, 5), id(1, 6), id(1, 7)]));
        story.push(begun(2, &[id(1, 8), id(1, 4), id(2, 5)]));
    });
    assert_eq!(apart, Vec::<String>::new());
}

/// Returns a history with one append whose record identities are not consecutive.
fn scattered(found: &[RecordId]) -> History {
    let mut story = HistoryBuilder::new();
    let records = vec![id(5, 1), id(5, 2), id(4, 3), id(5, 9), id(4, 4), id(4, 0)];
    let place = story.place();
    let append = Kind::AppendStarted { append: 1, place, level: None, idempotent: true, records };
    story.push(append);
    story.push(Kind::AppendSent { append: 1, attempt: 0, session: None, bytes: 1 });
    let begun = story.mark();
    let contents = found.iter().map(|id| Content::Ok(*id));
    let records: Vec<_> =
        (0..).zip(contents).map(|(offset, content)| SeenRecord { offset, content }).collect();
    let next = records.len() as u64;
    story.push(Kind::Read(Read {
        begun,
        place,
        from: 0,
        records,
        ids: Vec::new(),
        next,
        low: 0,
        high: next,
    }));
    story.history().clone()
}

#[test]
fn records_need_not_be_numbered_in_a_row() {
    let ids = [id(5, 1), id(5, 2), id(4, 3), id(5, 9), id(4, 4), id(4, 0)];
    let history = scattered(&ids);
    let evidence = Evidence::of(&history);
    let owners: Vec<_> = ids.iter().map(|id| evidence.owner(*id)).collect();
    assert_eq!(owners, (0..6).map(|at| Some((0, at))).collect::<Vec<_>>());
    for nobody in [id(5, 0), id(5, 3), id(4, 5), id(4, 1), id(3, 1), id(6, 1), id(5, 8)] {
        assert_eq!(evidence.owner(nobody), None, "{nobody}");
    }
    assert_eq!(check_history(&history), []);
}

#[test]
fn records_that_change_their_places_within_an_append_are_noticed() {
    let swapped = [id(5, 1), id(4, 3), id(5, 2), id(5, 9), id(4, 4), id(4, 0)];
    assert!(check_history(&scattered(&swapped)).iter().any(|found| found.oracle == "atomicity"));
}

fn levels(story: &HistoryBuilder, log: u64) -> (Level, Level) {
    let evidence = Evidence::of(story.history());
    let life = evidence.lives() - 1;
    evidence.logs.levels((life, log), whole(&evidence))
}

fn level_of(level: Level) -> LogChanges {
    LogChanges { level: Some(level), ..LogChanges::default() }
}

#[test]
fn the_level_of_a_log_is_that_of_the_last_change() {
    let mut story = HistoryBuilder::of(Level::Memory);
    assert_eq!(levels(&story, 7), (Level::Memory, Level::Memory));
    story.alter(level_of(Level::Synced));
    assert_eq!(levels(&story, 7), (Level::Synced, Level::Synced));
    story.alter(level_of(Level::Written));
    assert_eq!(levels(&story, 7), (Level::Written, Level::Written));
    story.alter(LogChanges { ttl_ms: Some(5), ..LogChanges::default() });
    assert_eq!(levels(&story, 7), (Level::Written, Level::Written));
}

#[test]
fn a_change_without_an_answer_is_possible_for_ever() {
    let mut story = HistoryBuilder::of(Level::Memory);
    story.alter_without_answer(level_of(Level::Synced));
    assert_eq!(levels(&story, 7), (Level::Memory, Level::Synced));
    story.alter(level_of(Level::Written));
    assert_eq!(levels(&story, 7), (Level::Written, Level::Synced));
}

#[test]
fn changes_that_overlap_may_come_in_any_order() {
    let mut story = HistoryBuilder::of(Level::Memory);
    let ask = |changes| CatalogRequest::Alter { name: "log".to_owned(), changes };
    story.push(Kind::CatalogRequested { request: 90, ask: ask(level_of(Level::Synced)) });
    story.push(Kind::CatalogRequested { request: 91, ask: ask(level_of(Level::Written)) });
    let open = levels(&story, 7);
    assert_eq!(open, (Level::Memory, Level::Synced));
    let answer = CatalogResponse::Done { log: 7 };
    story.push(Kind::CatalogResponded { request: 91, answer });
    story.push(Kind::CatalogResponded { request: 90, answer });
    assert_eq!(levels(&story, 7), (Level::Written, Level::Synced));
}

#[test]
fn a_change_of_another_log_of_the_name_means_nothing() {
    let mut story = HistoryBuilder::of(Level::Memory);
    story.alter(level_of(Level::Synced));
    let delete = CatalogRequest::Delete { name: "log".to_owned() };
    story.catalog_request(delete, CatalogResponse::Done { log: 7 });
    story.create_as("log", 8);
    assert_eq!(levels(&story, 8), (Level::Memory, Level::Memory));
    story.catalog_request(
        CatalogRequest::Alter { name: "log".to_owned(), changes: level_of(Level::Written) },
        CatalogResponse::Done { log: 8 },
    );
    assert_eq!(levels(&story, 8), (Level::Written, Level::Written));
    assert_eq!(levels(&story, 7), (Level::Synced, Level::Synced));
}

#[test]
fn a_change_before_the_disk_was_replaced_means_nothing() {
    let mut story = HistoryBuilder::of(Level::Memory);
    story.alter(level_of(Level::Synced));
    story.wipe();
    story.create();
    assert_eq!(levels(&story, 7), (Level::Memory, Level::Memory));
}

#[test]
fn a_log_that_was_created_without_an_answer_is_known_by_its_name() {
    let mut story = HistoryBuilder::of(Level::Synced);
    let create =
        |level| CatalogRequest::Create { name: "other".to_owned(), settings: durable(level) };
    story.catalog_request(create(Level::Written), CatalogResponse::Unknown);
    story.seen_logs(None, &[("log", 7), ("other", 8)]);
    assert_eq!(levels(&story, 8), (Level::Written, Level::Written));
    // If two unacknowledged creations have different settings, either may have taken effect.
    let mut story = HistoryBuilder::of(Level::Synced);
    story.catalog_request(create(Level::Written), CatalogResponse::Unknown);
    story.catalog_request(create(Level::Memory), CatalogResponse::Unknown);
    story.seen_logs(None, &[("log", 7), ("other", 8)]);
    assert_eq!(levels(&story, 8), (Level::Memory, Level::Synced));
    // The acknowledged creation has a different log id, so its settings do not apply to the listed log.
    let mut story = HistoryBuilder::of(Level::Synced);
    story.catalog_request(create(Level::Memory), CatalogResponse::Done { log: 8 });
    let delete = CatalogRequest::Delete { name: "other".to_owned() };
    story.catalog_request(delete, CatalogResponse::Done { log: 8 });
    story.catalog_request(create(Level::Written), CatalogResponse::Unknown);
    story.seen_logs(None, &[("log", 7), ("other", 9)]);
    assert_eq!(levels(&story, 9), (Level::Written, Level::Written));
}

#[test]
fn a_log_whose_id_was_dealt_twice_is_not_known() {
    let mut story = HistoryBuilder::of(Level::Synced);
    story.create_as("again", 7);
    assert_eq!(levels(&story, 7), (Level::Synced, Level::Synced));
    let settings = durable(Level::Written);
    let ask = CatalogRequest::Create { name: "other".to_owned(), settings };
    story.catalog_request(ask, CatalogResponse::Done { log: 7 });
    assert_eq!(levels(&story, 7), (Level::Memory, Level::Synced));
}

#[test]
fn a_log_that_nobody_knows_promises_nothing() {
    let mut story = HistoryBuilder::new();
    story.at(LogPartition { log: 9, partition: 0 }, |story| {
        story.wrote(2, 0);
        story.end(ProcessExit::Stopped);
        story.final_read(&[]);
    });
    story.assert_clean();
}
