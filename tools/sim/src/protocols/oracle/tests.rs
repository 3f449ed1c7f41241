//! Each oracle accepts a valid history and rejects each kind of violation.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::check;
use crate::protocols::history::Outcome::{Acknowledged, Rejected, Unknown};
use crate::protocols::history::{
    Append, Assignment, LoginAttempt, ProtocolHistory, Scan, Span, Transaction,
};

fn span(began: u64, ended: u64) -> Span {
    Span { began: Duration::from_secs(began), ended: Duration::from_secs(ended) }
}

fn login(at: u64, is_accepted: bool) -> LoginAttempt {
    LoginAttempt {
        user: "ann",
        node: Ipv4Addr::LOCALHOST.into(),
        span: span(at, at + 1),
        is_accepted,
    }
}

fn valid() -> ProtocolHistory {
    let mut history = ProtocolHistory { final_input: Some(1), ..ProtocolHistory::default() };
    let outcomes =
        [(1, Acknowledged(Some(0))), (2, Acknowledged(None)), (3, Rejected), (4, Unknown)];
    let sequence = history.sequence(&"s");
    sequence.appends.extend(outcomes.map(|(value, outcome)| Append { writer: 0, value, outcome }));
    sequence
        .scans
        .push(Scan { records: vec![(0, 1), (1, 2), (2, 10), (3, 11)], is_complete: true });
    sequence.lengths.extend([(span(1, 4), 2), (span(2, 3), 1)]);
    history.transactions.extend([
        Transaction { input: 0, values: vec![8, 9], outcome: Rejected },
        Transaction { input: 0, values: vec![10, 11], outcome: Acknowledged(()) },
        Transaction { input: 1, values: vec![12, 13], outcome: Unknown },
    ]);
    let register = history.register(&"r");
    register.writes.extend([
        (span(1, 2), 1, Unknown),
        (span(3, 4), 2, Acknowledged(())),
        (span(5, 6), 3, Rejected),
    ]);
    register.reads.extend([(span(2, 3), None), (span(5, 6), Some(2)), (span(7, 8), Some(1))]);
    for (member, at) in [("a", 1), ("b", 5)] {
        let (member, last_commit) = (member.to_owned(), Some(Duration::from_secs(at + 2)));
        history.assignments.push(Assignment {
            member,
            partition: "p".into(),
            received: span(at, at + 1),
            last_commit,
        });
    }
    history.removals.insert("ann", Duration::from_secs(3));
    history.logins.extend([login(4, true), login(6, false)]);
    history
}

#[track_caller]
fn assert_found(oracle: &str, words: &str, change: impl FnOnce(&mut ProtocolHistory)) {
    let mut history = valid();
    change(&mut history);
    let found = check(&history);
    assert!(found.iter().any(|it| it.oracle == oracle && it.what.contains(words)), "{found:#?}");
}

fn records(history: &mut ProtocolHistory) -> &mut Vec<(i64, i64)> {
    &mut history.sequence(&"s").scans[0].records
}

#[test]
fn a_valid_history_passes() {
    assert_eq!(check(&valid()), []);
}

#[test]
fn lost_doubled_moved_and_rejected_records_are_found() {
    assert_found("sequences", "is lost", |it| records(it).retain(|record| record.1 != 2));
    assert_found("sequences", "twice", |it| records(it).push((4, 1)));
    assert_found("sequences", "is at 7", |it| records(it)[0].0 = 7);
    assert_found("sequences", "rejected 3", |it| records(it).push((4, 3)));
    assert_found("sequences", "out of order", |it| records(it)[1].0 = -1);
    assert_found("sequences", "goes back", |it| it.sequence(&"s").lengths.push((span(5, 6), 1)));
    assert_found("sequences", "another with", |it| {
        it.sequence(&"s").scans.push(Scan { records: vec![(1, 2)], is_complete: false });
    });
}

#[test]
fn partial_aborted_and_repeated_transactions_are_found() {
    assert_found("transactions", "1 records", |it| records(it).truncate(3));
    assert_found("transactions", "1 records", |it| records(it).push((4, 12)));
    assert_found("transactions", "2 records", |it| records(it).extend([(4, 8), (5, 9)]));
    assert_found("transactions", "[0, 1]", |it| records(it).extend([(4, 12), (5, 13)]));
    assert_found("transactions", "offset is 2", |it| it.final_input = Some(2));
}

#[test]
fn stale_rejected_and_premature_reads_are_found() {
    for (read, words) in [
        ((span(9, 10), Some(2)), "before and after"),
        ((span(5, 6), None), "before and after"),
        ((span(9, 10), Some(3)), "rejected"),
        ((span(1, 2), Some(2)), "not written"),
    ] {
        assert_found("registers", words, |it| it.register(&"r").reads.push(read));
    }
}

#[test]
fn a_commit_of_a_former_owner_is_found() {
    assert_found("assignments", "accepted", |it| {
        it.assignments[0].last_commit = Some(Duration::from_secs(7));
    });
}

#[test]
fn early_rejections_and_late_logins_are_found() {
    assert_found("logins", "precedes", |it| it.logins.push(login(1, false)));
    assert_found("logins", "again", |it| it.logins.push(login(8, true)));
}
