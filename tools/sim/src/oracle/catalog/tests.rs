//! Tests of the catalog oracle, with valid and invalid histories of log creation and deletion.

use crate::files::WIDE_ROT;
use crate::history::{
    CatalogRequest, CatalogResponse, ErrorResponse, Kind, Level, LogPartition, LogSettings,
    ProcessExit, Target,
};
use crate::oracle::history_builder::{HistoryBuilder, durable};

fn create(name: &str) -> CatalogRequest {
    let settings = durable(Level::Synced);
    CatalogRequest::Create { name: name.to_owned(), settings }
}

fn delete(name: &str) -> CatalogRequest {
    CatalogRequest::Delete { name: name.to_owned() }
}

const fn done(log: u64) -> CatalogResponse {
    CatalogResponse::Done { log }
}

const fn refused(code: u16) -> CatalogResponse {
    CatalogResponse::Refused(ErrorResponse { code, a: 0, b: 0 })
}

#[test]
fn the_life_of_a_log_is_clean() {
    let mut story = HistoryBuilder::new();
    story.catalog_request(create("other"), done(8));
    story.seen_logs(None, &[("log", 7), ("other", 8)]);
    story.end(ProcessExit::Power);
    story.seen_logs(Some(&["other"]), &[("other", 8)]);
    story.catalog_request(create("other"), refused(302));
    story.catalog_request(delete("other"), done(8));
    story.catalog_request(delete("other"), refused(300));
    story.seen_logs(None, &[("log", 7)]);
    story.catalog_request(create("other"), done(9));
    story.seen_logs(None, &[("log", 7), ("other", 9)]);
    story.assert_clean();
}

#[test]
fn a_log_that_is_gone_is_a_violation() {
    let gone = |tell: fn(&mut HistoryBuilder)| {
        let mut story = HistoryBuilder::new();
        story.end(ProcessExit::Power);
        tell(&mut story);
        story
    };
    gone(|story| story.seen_logs(None, &[])).assert_violation("catalog", "log log (id 7) is gone");
    gone(|story| story.seen_logs(Some(&["log"]), &[])).assert_violation("catalog", "is gone");
    gone(|story| story.catalog_request(delete("log"), refused(300)))
        .assert_violation("catalog", "is gone");
    gone(|story| story.read_refused(None, ErrorResponse { code: 300, a: 0, b: 0 }))
        .assert_violation("catalog", "log 7 was reported as unknown");
    gone(|story| {
        let append = story.append(1);
        story.refused(append, 300);
    })
    .assert_violation("catalog", "log 7 was reported as unknown");
}

#[test]
fn a_log_that_was_only_seen_stays_as_well() {
    let mut story = HistoryBuilder::new();
    story.catalog_request(create("other"), CatalogResponse::Unknown);
    story.seen_logs(None, &[("log", 7)]);
    story.seen_logs(None, &[("log", 7), ("other", 8)]);
    // This response comes from a core that has not learned of the new log yet.
    story.seen_logs(None, &[("log", 7)]);
    story.assert_clean();
    story.end(ProcessExit::Power);
    story.seen_logs(None, &[("log", 7)]);
    story.assert_violation("catalog", "log other (id 8) is gone");
}

#[test]
fn a_deletion_without_an_answer_may_be_done_or_not() {
    let mut story = HistoryBuilder::new();
    story.catalog_request(delete("log"), CatalogResponse::Unknown);
    story.seen_logs(None, &[("log", 7)]);
    story.seen_logs(None, &[]);
    story.catalog_request(create("log"), done(8));
    story.assert_clean();
}

#[test]
fn a_deleted_log_that_is_there_is_a_violation() {
    let back = |tell: fn(&mut HistoryBuilder)| {
        let mut story = HistoryBuilder::new();
        story.catalog_request(delete("log"), done(7));
        story.end(ProcessExit::Process);
        tell(&mut story);
        story
    };
    back(|story| story.seen_logs(None, &[("log", 7)]))
        .assert_violation("catalog", "but was deleted");
    back(|story| story.read(&[]))
        .assert_violation("catalog", "7/0 served a request, but was deleted");
    back(|story| {
        story.wrote(1, 0);
    })
    .assert_violation("catalog", "7/0 served a request, but was deleted");
    back(|story| story.catalog_request(delete("log"), done(7)))
        .assert_violation("catalog", "was changed, but");
    back(|story| story.catalog_request(create("log"), refused(302)))
        .assert_violation("catalog", "refused as taken");
}

#[test]
fn an_answer_on_its_way_while_a_log_is_deleted_is_none() {
    let mut story = HistoryBuilder::new();
    let (flying, begun) = (story.append(1), story.mark());
    story.catalog_request(delete("log"), done(7));
    story.acked(flying, 0);
    story.read_since(begun, &[(flying, 0)]);
    story.assert_clean();
}

#[test]
fn a_log_that_nobody_asked_for_is_a_violation() {
    let mut story = HistoryBuilder::new();
    story.seen_logs(None, &[("log", 7), ("ghost", 8)]);
    story.assert_violation(
        "catalog",
        "log ghost (id 8) exists, but no client requested its creation",
    );
}

#[test]
fn a_log_that_is_asked_for_later_or_only_changed_is_not_there() {
    let mut story = HistoryBuilder::new();
    story.seen_logs(None, &[("log", 7), ("early", 8)]);
    story.catalog_request(create("early"), CatalogResponse::Unknown);
    story.assert_violation(
        "catalog",
        "log early (id 8) exists, but no client requested its creation",
    );
    let mut story = HistoryBuilder::new();
    story.catalog_request(delete("ghost"), CatalogResponse::Unknown);
    story.seen_logs(None, &[("log", 7), ("ghost", 8)]);
    story.assert_violation(
        "catalog",
        "log ghost (id 8) exists, but no client requested its creation",
    );
    let mut story = HistoryBuilder::new();
    story.catalog_request(create("other"), done(8));
    story.seen_logs(None, &[("log", 7), ("other", 8)]);
    story.seen_logs(Some(&["other"]), &[("other", 9)]);
    story.assert_violation(
        "catalog",
        "log other (id 9) exists, but no client requested its creation",
    );
    story.assert_violation("catalog", "log other (id 8) is gone");
}

#[test]
fn a_name_is_taken_only_by_a_log_that_may_be_there() {
    let mut story = HistoryBuilder::new();
    story.catalog_request(create("other"), CatalogResponse::Unknown);
    story.catalog_request(create("other"), refused(302));
    story.assert_clean();
    story.catalog_request(create("free"), refused(302));
    story.assert_violation("catalog", "free was refused as taken");
}

#[test]
fn an_id_that_is_dealt_again_is_a_violation() {
    let mut story = HistoryBuilder::new();
    story.catalog_request(delete("log"), done(7));
    story.catalog_request(create("other"), done(7));
    story.assert_violation("catalog", "id 7 was allocated twice");
    story.assert_violation("catalog", "log 7 is called other, and was called log");
}

#[test]
fn ids_out_of_order_are_a_violation() {
    let mut story = HistoryBuilder::new();
    story.catalog_request(create("other"), done(6));
    story.assert_violation("catalog", "id 6 was allocated after id 7");
}

#[test]
fn a_partition_that_is_said_not_to_exist_is_a_violation() {
    let mut story = HistoryBuilder::with(LogSettings { partitions: 3, ..durable(Level::Memory) });
    let unknown = ErrorResponse { code: 301, a: 0, b: 0 };
    story.at(LogPartition { log: 7, partition: 3 }, |story| {
        story.read_refused(None, unknown);
    });
    story.assert_clean();
    story.read_refused(None, unknown);
    story.assert_violation("catalog", "7/0 was reported as unknown, but its log has 3 partitions");
}

#[test]
fn a_new_disk_is_a_new_catalog() {
    let mut story = HistoryBuilder::new();
    story.wipe();
    story.seen_logs(None, &[]);
    story.catalog_request(create("first"), done(1));
    story.seen_logs(None, &[("first", 1)]);
    story.assert_clean();
}

#[test]
fn nothing_is_said_after_damage_to_the_catalog() {
    let mut story = HistoryBuilder::new();
    story.push(Kind::Corrupted { target: Target::Catalog, fault: "lost write" });
    story.end(ProcessExit::Power);
    story.seen_logs(None, &[]);
    story.catalog_request(create("log"), done(7));
    story.assert_clean();
    // Log ids may be reused after catalog corruption, so later responses prove nothing about earlier logs.
    let mut story = HistoryBuilder::new();
    story.create_as("other", 8);
    story.seen_logs(Some(&["other"]), &[("other", 8)]);
    story.push(Kind::Corrupted { target: Target::Catalog, fault: WIDE_ROT });
    story.end(ProcessExit::Power);
    story.create_as("other", 7);
    story.create_as("log", 8);
    story.assert_clean();
}
