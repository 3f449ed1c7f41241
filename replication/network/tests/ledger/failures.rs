//! Kills services and servers, deletes logs, and passes bad input.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;

use pyralog_network_testing::{Finished, Running, eventually};

use crate::organization::{Organization, free_address};

#[test]
fn every_record_appears_once_at_the_same_offset_despite_kills() {
    let mut all = Organization::four();
    start(&mut all);
    let mut submitted = Vec::new();
    for step in 0..12 {
        let values: Vec<_> = (0..50).map(|it| format!("{step} {it}")).collect();
        all[step % 4].submit(values.join("\n"));
        submitted.extend(values);
        match step % 4 {
            0 => all[step / 4].server.restart(),
            1 => start(&mut all),
            _ => all[step % 4].start(&[]),
        }
    }
    let records = all[0].records(submitted.len());
    for it in &all {
        assert_eq!(it.records(submitted.len()), records);
    }
    let mut values: Vec<_> = records.iter().map(|it| it["value"].as_str().unwrap()).collect();
    values.sort_unstable();
    submitted.sort_unstable();
    assert_eq!(values, submitted);
    assert_eq!(all[0].status()["events"], 0);
}

#[test]
fn a_member_catches_up_and_rebuilds_a_deleted_ledger() {
    let mut all = Organization::four();
    start(&mut all[..3]);
    all[0].submit(format!("{}\n", "x".repeat(1 << 20)).repeat(10));
    // This makes enough blocks for a snapshot, and for the truncation of the journal.
    let mut count = 10;
    while all[0].status()["blocks"].as_u64() < Some(70) {
        let produce = ["produce", "shipments.outbox", "--rate", "50"];
        all[1].server.run(&produce, "small\n".repeat(50)).succeeded();
        count += 50;
    }
    let records = all[0].records(count);
    all[3].start(&[]);
    assert!(all[3].records(count) == records);

    all[0].service = None;
    all[0].server.run(&["log", "delete", "shipments", "--yes"], "").succeeded();
    all[0].start(&[]);
    assert!(all[0].records(count) == records);
    let metrics = free_address();
    all[1].start(&["--metrics", &metrics]);
    all[1].submit("last");
    assert_eq!(all[1].records(count + 1)[count]["value"], "last");
    eventually("the metrics", || {
        let mut stream = TcpStream::connect(&metrics).unwrap();
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        std::io::read_to_string(stream)
            .unwrap()
            .find(&format!("pyralog_network_ledger_records {}\n", count + 1))
    });
}

#[test]
fn a_second_instance_fences_the_first_and_another_genesis_is_rejected() {
    let mut all = Organization::four();
    start(&mut all);
    let mut second = Running::start(&mut all[0].run_command("127.0.0.1:0"));
    second.line();
    TcpStream::connect(&all[1].address).unwrap().write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    all[1].submit("record");
    assert_eq!(all[0].service.as_mut().unwrap().wait(), Some(1));
    all[1].records(1);

    // A different genesis file results in a different ledger id.
    let stranger = Organization::new("stranger");
    let genesis = fs::read_to_string(all[0].directory.path().join("ledger.toml")).unwrap();
    stranger.write("member.key", fs::read(all[0].directory.path().join("member.key")).unwrap());
    stranger.write("ledger.toml", genesis.replacen("stake = 1", "stake = 2", 1));
    let log = stranger.directory.path().join("errors");
    let _service =
        Running::start(stranger.run_command("127.0.0.1:0").stderr(fs::File::create(&log).unwrap()));
    eventually("a warning", || {
        fs::read_to_string(&log).unwrap().find("it has a different genesis file")
    });
}

#[test]
fn a_restored_outbox_is_reported_instead_of_losing_its_new_records() {
    let mut all = Organization::four();
    start(&mut all);
    let backup = all[0].back_up();
    all[0].submit("before the restore");
    all[1].records(1);
    all[0].restore(&backup);
    all[0].submit("at the same offset");
    let abstain = ["--abstain-until", "3"];
    for _ in 0..2 {
        all[0].start(&abstain);
        assert_eq!(all[0].service.as_mut().unwrap().wait(), Some(1));
    }
    all[0].server.run(&["log", "delete", "shipments.outbox", "--yes"], "").succeeded();
    all[0].start(&abstain);
    all[0].submit("in a new outbox");
    assert_eq!(all[0].records(2)[1]["value"], "in a new outbox");

    // A flag that was left over from this recovery does not excuse the next lost journal.
    all[0].service = None;
    all[0].server.run(&["log", "delete", "shipments.journal", "--yes"], "").succeeded();
    let mut stale = all[0].run_command("127.0.0.1:0");
    let error = Finished::of(stale.args(["--abstain-until", "1"]), "").failed(1);
    assert!(error.contains("shipments.journal is lost"), "{error}");
}

#[test]
fn bad_input_gets_a_clear_error() {
    let [mut it, other, ..] = Organization::four();
    let genesis = fs::read_to_string(it.directory.path().join("ledger.toml")).unwrap();
    let fails = |it: &Organization, arguments: &[&str], code, expected: &str| {
        let error = Finished::of(&mut it.ledger(arguments), "").failed(code);
        assert!(error.contains(expected), "{error}");
    };
    let run = ["run", "bad.toml", "--key", "member.key", "--listen", "127.0.0.1:0"];
    fails(&it, &["status", "shipments"], 1, "no ledger named shipments");
    it.start(&[]);
    it.server.run(&["log", "create", "taken", "--partitions", "1"], "").succeeded();
    it.server.run(&["produce", "taken"], "record").succeeded();
    for (text, code, expected) in [
        ("name = 'x'".to_owned(), 2, "at least 4"),
        (genesis.replace(&other.key, &it.key), 2, "the key belongs to bank"),
        (genesis.replace(&other.key, "12"), 2, "64 hexadecimal digits"),
        (genesis.replace("carrier", "bank"), 2, "appears twice"),
        (genesis.replace("stake = 1", "stake = 0"), 2, "at least 1"),
        (format!("rule = '(defn'\n{genesis}"), 2, "bad.toml"),
        (format!("unbonding = 'soon'\n{genesis}"), 2, "unbonding"),
        (format!("unbonding = '1d'\n{genesis}"), 1, "belongs to the ledger"),
        (genesis.replace("shipments", "taken"), 1, "already has other records"),
    ] {
        it.write("bad.toml", text);
        fails(&it, &run, code, expected);
    }
    fails(&it, &["vote", "member", "shipments", "nobody", "--stake", "1"], 2, "--key");
    fails(&it, &["vote", "rule", "shipments", "ledger.toml"], 2, "ledger.toml");
    fails(&it, &["report", "shipments", "ledger.toml"], 4, "evidence");
}

fn start(organizations: &mut [Organization]) {
    for it in organizations {
        it.start(&[]);
    }
}

#[test]
fn a_member_does_not_run_if_its_logs_have_lost_what_it_needs() {
    let mut all = Organization::four();
    let member = &mut all[0];
    member.start(&[]);
    member.service = None;
    let member = &*member;
    let refusal = |change: &str| {
        member.server.run(&change.split(' ').collect::<Vec<_>>(), "").succeeded();
        Finished::of(&mut member.run_command("127.0.0.1:0"), "").failed(1)
    };
    member.submit("expired\nkept");
    let error = refusal("log truncate shipments.outbox --before 1 --yes");
    assert!(error.contains("cannot submit from shipments.outbox"), "{error}");
    let error = refusal("log alter shipments.blocks --retention 1d");
    assert!(error.contains("retention or compaction of shipments.blocks"), "{error}");
    let error = refusal("log delete shipments.journal --yes");
    assert!(error.contains("--abstain-until"), "{error}");
}
