//! Directed tests of the flow of records: idleness, absence, fairness, limits and rules.

use std::time::Duration;

use pyralog_network_ledger_protocol::limits::RECORD_BYTES_MAX;
use pyralog_network_ledger_protocol::{Member, Recovery, Rule, Submission, Verdict};

use crate::network::{Network, START, Violation, secret};

#[test]
fn an_idle_ledger_makes_no_blocks_and_stays_in_its_round() {
    let mut network = Network::new(0, &[1; 4], None);
    network.run(600);
    network.submit(2, "one");
    network.run(1);
    assert_eq!(network.ledger(0), [("m2", &b"one"[..])]);
    let journal = network.nodes[0].journal.len();
    network.run(600);
    for node in &network.nodes {
        assert_eq!((node.commits.len(), node.member.as_ref().unwrap().round()), (1, 0));
    }
    assert_eq!(network.nodes[0].journal.len(), journal);
}

#[test]
fn the_others_do_not_wait_for_an_absent_member_and_it_catches_up() {
    let mut network = Network::new(0, &[1; 4], None);
    network.run(1);
    network.nodes[3].member = None;
    network.submit(3, "while absent");
    network.run(3);
    for count in 1..=40 {
        network.submit(0, "record");
        network.run(1);
        assert_eq!(network.state(0).records, count);
    }
    network.start(3, Duration::ZERO);
    network.run(5);
    assert_eq!(network.ledger(3), network.ledger(0));
    assert_eq!(network.ledger(3).last(), Some(&("m3", &b"while absent"[..])));
}

#[test]
fn members_with_full_outboxes_do_not_starve_another() {
    let mut network = Network::new(0, &[1; 7], None);
    for node in 0..6 {
        (0..5).for_each(|_| network.submit(node, vec![0; RECORD_BYTES_MAX]));
    }
    network.submit(6, vec![1; RECORD_BYTES_MAX]);
    network.run(10);
    let ledger = network.ledger(0);
    assert_eq!(ledger.len(), 31);
    assert!(ledger.iter().position(|it| it.0 == "m6").unwrap() < 12);
}

#[test]
fn an_oversized_record_is_rejected_and_does_not_block_the_outbox() {
    let mut network = Network::new(0, &[1; 4], None);
    network.submit(0, vec![0; RECORD_BYTES_MAX + 1]);
    network.submit(0, "small");
    network.run(2);
    assert_eq!(network.ledger(1), [("m0", &b"small"[..])]);
    assert_eq!(network.events(1, "rejected", "reason"), ["too_large"]);
}

#[test]
fn a_new_outbox_is_submitted_from_its_start() {
    let mut network = Network::new(0, &[1; 4], None);
    network.submit(0, "old");
    network.run(1);
    (network.nodes[0].logs[0], network.nodes[0].log_ids[0]) = (Vec::new(), 9);
    network.start(0, Duration::ZERO);
    network.submit(0, "new");
    network.run(1);
    assert_eq!(network.ledger(1), [("m0", &b"old"[..]), ("m0", b"new")]);
}

#[test]
fn a_member_does_not_start_if_blocks_below_its_journal_are_lost() {
    let mut network = Network::new(0, &[1; 4], None);
    for _ in 0..2 {
        network.submit(0, "record");
        network.run(1);
    }
    let journal = network.nodes[0].journal.clone();
    let recovery = Recovery { state: network.genesis, journal, logs: [1, 2], abstain_until: 0 };
    let error = Member::recover(secret(0), recovery, START).err().unwrap();
    assert_eq!(error, "the journal is at height 2, but the last block is 0");
}

#[test]
fn a_member_that_has_lost_its_disk_must_abstain_to_avoid_a_double_vote() {
    let violation = |abstain_until| {
        let mut network = Network::new(0, &[1; 4], None);
        network.submit(0, "first");
        network.run(1);
        let node = &mut network.nodes[1];
        (node.commits, node.journal, node.abstain_until) = (vec![], vec![], abstain_until);
        network.start(1, Duration::ZERO);
        network.submit(1, "second");
        network.advance(Duration::from_secs(10));
        network.violation.clone().ok_or_else(|| network.state(1).records)
    };
    assert!(matches!(violation(0), Ok(Violation::DoubleVote(_))));
    assert_eq!(violation(3), Err(2));
}

#[test]
fn an_abstention_ends_on_an_idle_ledger_unless_its_height_is_mistyped() {
    for (abstain_until, blocks) in [(3, 3), (3000, 0)] {
        let mut network = Network::new(0, &[1; 4], None);
        network.nodes[1].abstain_until = abstain_until;
        network.start(1, Duration::ZERO);
        network.advance(Duration::from_secs(30));
        assert_eq!(network.state(1).height - 1, blocks);
    }
}

#[test]
fn abstaining_peers_do_not_count_toward_a_quorum() {
    let mut network = Network::new(0, &[1; 4], None);
    for (index, has_quorum) in [(1, true), (2, false)] {
        network.nodes[index].abstain_until = 3000;
        network.start(index, Duration::ZERO);
        network.advance(Duration::from_secs(5));
        assert_eq!(network.nodes[0].member.as_ref().unwrap().has_quorum(), has_quorum);
    }
}

#[test]
fn a_rule_accepts_only_with_true_and_within_its_limits() {
    let verdict = |body: &str, value: &[u8]| {
        let rule = Rule::load(Some(&format!("(defn accept? [record] {body})")));
        assert_eq!(rule.error(), None);
        let headers = vec![("kind".to_owned(), Some(b"order".to_vec()))];
        rule.check(
            "m0",
            &Submission { value: Some(value.to_vec()), headers, ..Submission::default() },
        )
    };
    let whole = r#"(= record {:member "m0" :key nil :value "v" :headers {"kind" "order"}})"#;
    assert_eq!(verdict(whole, b"v"), Verdict::Accepted);
    assert_eq!(verdict(whole, b"w"), Verdict::Refused);
    assert_eq!(verdict("(error :no)", b"v"), Verdict::Refused);
    assert_eq!(verdict("true", b"\xff"), Verdict::RuleFailed);
    for endless in
        ["(loop [] (recur))", "(inc (accept? record))", r#"(loop [s "x"] (recur (str s s)))"#]
    {
        assert_eq!(verdict(endless, b"v"), Verdict::RuleFailed, "{endless}");
    }
    let large = format!("[{}1]", "1,".repeat(RECORD_BYTES_MAX / 2 - 20));
    assert_eq!(
        verdict("(every? pos? (json/parse (:value record)))", large.as_bytes()),
        Verdict::Accepted
    );
    for invalid in [
        "(def other 1)",
        "(def accept? true)",
        "(defn accept? [] true)",
        "(defn accept? [a b] true)",
    ] {
        assert!(Rule::load(Some(invalid)).error().unwrap().contains("accept?"), "{invalid}");
    }
}
