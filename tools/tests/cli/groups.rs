//! Tests of consumer groups on the command line: `pyralog consume --group` and `pyralog group`.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use rustix::process::Signal;

use crate::process::{RunningTestServer, run, signal};

/// Starts a server with a log `x` of `count` records, whose values are their numbers.
fn served(count: u32) -> RunningTestServer {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "x", "-p", "1"]).text();
    served.run_with(&["produce", "x", "-q"], numbers(0..count).as_bytes()).text();
    served
}

fn numbers(range: std::ops::Range<u32>) -> String {
    range.map(|number| format!("{number}\n")).collect::<Vec<_>>().concat()
}

const READ: [&str; 4] = ["consume", "x", "--group", "g"];

/// Starts a consumer with `--follow` and reads its first `count` lines.
fn following(served: &RunningTestServer, count: u32) -> (Child, impl Iterator<Item = String>) {
    let mut command = served.command(&[&READ[..], &["--follow"]].concat());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    for number in 0..count {
        assert_eq!(lines.next().unwrap(), number.to_string());
    }
    (child, lines)
}

#[test]
fn records_are_not_committed_if_the_reader_of_the_pipe_stops_early() {
    for flags in [&[][..], &["--follow"], &["--split"]] {
        let served = served(1000);
        let mut command = served.command(&[&READ[..], flags].concat());
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        // Like `head`, the reader takes more from the pipe than it uses.
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        assert_eq!(lines.take(5).count(), 5);
        assert!(child.wait().unwrap().success());
        assert!(served.run(&READ).text().ends_with(&numbers(5..1000)), "{flags:?}");
    }
}

#[test]
fn a_group_goes_on_where_it_stopped() {
    let served = served(5);
    let max = [&READ[..], &["--max", "3"]].concat();
    assert_eq!(served.run(&max).text(), numbers(0..3));
    assert_eq!(served.run(&READ).text(), numbers(3..5));
    assert_eq!(served.run(&READ).text(), "");
    served.run_with(&["produce", "x", "-q"], b"new\n").text();
    let done = served.run(&[&READ[..], &["--from", "earliest"]].concat());
    assert!(
        done.stderr.contains("`pyralog group reset g x --to earliest` resets the offsets"),
        "{}",
        done.stderr
    );
    assert_eq!(done.text(), "new\n");
    assert_eq!(served.run(&["consume", "x", "--group", "other"]).text(), numbers(0..5) + "new\n");
}

#[test]
fn positions_outlive_the_server() {
    let data = tempfile::tempdir().unwrap();
    let served = RunningTestServer::start(data.path(), &[]);
    served.run(&["log", "create", "x"]).text();
    served.run_with(&["produce", "x", "-q"], numbers(0..5).as_bytes()).text();
    served.run(&[&READ[..], &["--max", "3"]].concat()).text();
    served.kill();
    let served = RunningTestServer::start(data.path(), &[]);
    assert_eq!(served.run(&READ).text(), numbers(3..5));
}

#[test]
fn a_consumer_that_is_killed_repeats_some_records_and_skips_none() {
    let served = served(50);
    let (mut child, _lines) = following(&served, 50);
    child.kill().unwrap();
    child.wait().unwrap();
    served.run_with(&["produce", "x", "-q"], numbers(50..60).as_bytes()).text();
    let done = served.run(&READ);
    assert!(done.stderr.contains("which was killed"), "{}", done.stderr);
    let rest = done.text();
    assert!(rest.ends_with(&numbers(50..60)) && numbers(0..60).ends_with(&rest), "{rest}");
}

#[test]
fn an_interrupted_consumer_repeats_nothing() {
    let served = served(50);
    let (child, _lines) = following(&served, 50);
    signal(&child, Signal::TERM);
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130));
    assert_eq!(served.run(&READ).text(), "");
}

#[test]
fn what_could_not_be_written_is_not_committed() {
    let served = served(5);
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    let status = served.command(&READ).stdout(full).stderr(Stdio::null()).status().unwrap();
    assert_eq!(status.code(), Some(1));
    assert_eq!(served.run(&READ).text(), numbers(0..5));
}

#[test]
fn of_two_consumers_the_former_ends_and_says_why() {
    let served = served(5);
    let (child, _lines) = following(&served, 5);
    let done = served.run(&READ);
    assert!(done.stderr.contains("takes over the group from pyralog/"), "{}", done.stderr);
    let output = child.wait_with_output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("the group `g` was taken over by another consumer of `x`"), "{said}");
}

#[test]
fn a_log_that_was_created_again_is_read_from_its_beginning() {
    let served = served(5);
    served.run(&READ).text();
    served.run(&["log", "delete", "x", "--yes"]).text();
    assert_eq!(served.run(&["group", "list", "--json"]).json()[0]["state"], "log deleted");
    served.run(&["log", "create", "x"]).text();
    served.run_with(&["produce", "x", "-q"], b"again\n").text();
    assert_eq!(served.run(&["group", "list", "--json"]).json()[0]["state"], "log replaced");
    let done = served.run(&READ);
    assert!(done.stderr.contains("deleted and recreated"), "{}", done.stderr);
    assert_eq!(done.text(), "again\n");
}

#[test]
fn records_that_retention_took_are_reported() {
    let served = served(10);
    served.run(&[&READ[..], &["--max", "2"]].concat()).text();
    served.run(&["log", "truncate", "x", "--before", "6", "--yes"]).text();
    let done = served.run(&READ);
    assert_eq!(String::from_utf8_lossy(&done.stdout), numbers(6..10));
    let message = done.failed(1);
    assert!(
        message.contains("records 2 to 6 (exclusive) of partition 0 were deleted"),
        "{message}"
    );
    assert_eq!(served.run(&READ).text(), "");
}

fn connect(served: &RunningTestServer) -> pyralog_client::blocking::Client {
    pyralog_client::blocking::Client::connect(
        [served.address()],
        pyralog_client::ClientConfig::default(),
    )
    .unwrap()
}

#[test]
fn a_group_with_active_members_is_not_taken_over_or_reset() {
    let served = served(3);
    let member = connect(&served)
        .group_consumer("g", "x", pyralog_client::ConsumerConfig::default())
        .unwrap();
    for command in [&READ[..], &["group", "reset", "g", "x", "--to", "latest"]] {
        let message = served.run(command).failed(1);
        assert!(message.contains("the group g has 1 active member"), "{message}");
    }
    member.leave().unwrap();
    assert_eq!(served.run(&READ).text(), numbers(0..3));
}

#[test]
fn a_backup_fails_while_an_open_transaction_hides_a_committed_one() {
    let (served, directory) = (served(1), tempfile::tempdir().unwrap());
    let [mut open, mut committed] = ["open", "committed"].map(|id| {
        let config = pyralog_client::TransactionConfig::default();
        let mut producer = connect(&served).transactional_producer(id, config).unwrap();
        producer.begin().unwrap();
        producer.send("x", pyralog_client::Record::new(id.as_bytes())).unwrap();
        producer.flush().unwrap();
        producer
    });
    committed.commit().unwrap();
    let path = directory.path().to_str().unwrap();
    let message = served.run(&["backup", path, "--timeout", "3s"]).failed(1);
    assert!(message.contains("without all its records"), "{message}");
    open.abort().unwrap();
    served.run(&["backup", path, "--timeout", "10m"]).text();

    let data = tempfile::tempdir().unwrap();
    run(&["restore", path, "--data-dir", data.path().to_str().unwrap()]).text();
    let restored = RunningTestServer::start(data.path(), &[]);
    assert_eq!(restored.run(&READ).text(), "0\ncommitted\n");
}

#[test]
fn native_transactions_are_listed_and_aborted() {
    let served = served(1);
    let mut producer = connect(&served)
        .transactional_producer("t", pyralog_client::TransactionConfig::default())
        .unwrap();
    producer.begin().unwrap();
    producer.send("x", pyralog_client::Record::new(b"open")).unwrap();
    producer.flush().unwrap();
    let listed = &served.run(&["txn", "list", "--json"]).json()[0];
    assert_eq!(
        [&listed["id"], &listed["state"], &listed["writes"][0]["log"]],
        ["t", "Ongoing", "x"]
    );
    served.run(&["txn", "abort", "t"]).text();
    assert_eq!(
        producer.commit().unwrap_err().code(),
        Some(pyralog_client::ErrorCode::SessionFenced)
    );
    assert_eq!(served.run(&READ).text(), numbers(0..1));
}

#[test]
fn groups_are_shown_moved_and_deleted() {
    let served = served(10);
    assert!(served.run(&["group", "list"]).stderr.contains("no groups"));
    served.run(&[&READ[..], &["--max", "4"]].concat()).text();
    let list = served.run(&["group", "list"]).text();
    let words: Vec<&str> = list.split_whitespace().collect();
    assert_eq!(words, ["GROUP", "LOG", "LAG", "STATE", "g", "x", "6", "stopped"]);
    let shown = served.run(&["group", "describe", "g", "--json"]).json();
    let partition = &shown[0]["partitions"][0];
    assert_eq!((&partition["position"], &partition["lag"]), (&4.into(), &6.into()));

    let reset = |to: &str| served.run(&["group", "reset", "g", "x", "--to", to]);
    assert_eq!(reset("offset:8").text(), "reset g to offset:8 in 1 partition of x\n");
    assert_eq!(served.run(&READ).text(), numbers(8..10));
    reset("last:3").text();
    assert_eq!(served.run(&READ).text(), numbers(7..10));
    reset("earliest").text();
    assert_eq!(served.run(&READ).text(), numbers(0..10));
    let message = reset("offset:11").failed(1);
    assert!(message.contains("partition 0 has offsets 0 to 10 (exclusive), not 11"), "{message}");

    served.run(&["group", "delete", "g"]).text();
    assert!(served.run(&["group", "describe", "g"]).failed(1).contains("no group g"));
    assert!(served.run(&["group", "delete", "g"]).failed(1).contains("no group g"));
    assert_eq!(served.run(&READ).text(), numbers(0..10));
}

#[test]
fn the_log_of_positions_cannot_be_deleted() {
    let served = served(1);
    served.run(&READ).text();
    let message = served.run(&["log", "delete", "_positions", "--yes"]).failed(2);
    assert!(message.contains("internal"), "{message}");
    assert_eq!(served.run(&READ).text(), "");
}

#[test]
fn transactions_are_listed_and_only_open_ones_aborted() {
    let served = RunningTestServer::fresh();
    assert!(served.run(&["txn", "list"]).stderr.contains("no transaction is open"));
    let message = served.run(&["txn", "abort", "mover"]).failed(1);
    assert!(message.contains("`mover` has no open transaction"), "{message}");
}
