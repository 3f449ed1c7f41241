//! Tests of consumer groups whose members divide the partitions, using the Rust client, `consume --split` and HTTP.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use pyralog_client::blocking::{Client, GroupConsumer};
use pyralog_client::{ClientConfig, ConsumerConfig, StartFrom};
use rustix::process::Signal;

use crate::http::{HttpTestResponse, post, request};
use crate::process::{RunningTestServer, signal};

const SPLIT: [&str; 5] = ["consume", "x", "--group", "g", "--split"];

/// A consumer group member that uses HTTP.
struct HttpGroupMember<'a> {
    served: &'a RunningTestServer,
    from: String,
}

impl<'a> HttpGroupMember<'a> {
    fn new(served: &'a RunningTestServer) -> Self {
        Self { served, from: "earliest".to_owned() }
    }

    fn send_group_request(&self, method: &str) -> HttpTestResponse {
        let head = format!("{method} /logs/x/groups/g?from={} HTTP/1.1", self.from);
        request(self.served, &head, b"")
    }

    /// Commits the offsets of the previous response, and returns the partition and offset of each new record.
    fn read(&mut self) -> Vec<(u64, u64)> {
        let answer = self.send_group_request("POST");
        self.from.clone_from(&answer.next);
        answer.records().into_iter().map(|(partition, offset, _)| (partition, offset)).collect()
    }
}

fn join(served: &RunningTestServer, group: &str, from: StartFrom) -> GroupConsumer {
    let client = Client::connect([served.address()], ClientConfig::default()).unwrap();
    client.group_consumer(group, "x", ConsumerConfig { from, ..Default::default() }).unwrap()
}

/// Reads at least `count` records and returns the partition and offset of each.
fn read(member: &mut GroupConsumer, count: usize) -> Vec<(u64, u64)> {
    let mut found = Vec::new();
    while found.len() < count {
        let batch = member.next().unwrap();
        let partition = batch.partition().get().into();
        found.extend(batch.records().map(|record| (partition, record.offset.get())));
    }
    found
}

/// Appends one record to each of the first `partitions` partitions.
fn append(served: &RunningTestServer, partitions: u64) {
    for partition in 0..partitions {
        let path = format!("/logs/x/records?partition={partition}");
        assert_eq!(post(served, &path, b"1\n").status, 200);
    }
}

/// Asserts that `found` contains exactly one record from each of the first `partitions` partitions, and that each
/// record is at `offset`.
#[track_caller]
fn assert_once(found: &[Vec<(u64, u64)>], partitions: u64, offset: u64) {
    let mut found = found.concat();
    found.sort_unstable();
    assert_eq!(found, (0..partitions).map(|partition| (partition, offset)).collect::<Vec<_>>());
}

#[test]
fn members_split_partitions_and_hand_them_over_behind_their_commits() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "x", "-p", "6"]).text();
    append(&served, 6);
    let mut first = join(&served, "g", StartFrom::Earliest);
    assert_once(&[read(&mut first, 6)], 6, 0);

    let (mut second, mut caller) =
        (join(&served, "g", StartFrom::Earliest), HttpGroupMember::new(&served));
    assert_eq!((second.positions(), caller.read()), (vec![], vec![]), "the first has not let go");
    first.commit().unwrap();
    second.commit().unwrap();
    append(&served, 6);
    assert_once(&[read(&mut first, 2), read(&mut second, 2), caller.read()], 6, 1);

    first.leave().unwrap();
    second.commit().unwrap();
    append(&served, 6);
    assert_once(&[read(&mut second, 3), caller.read()], 6, 2);

    assert_eq!(caller.send_group_request("DELETE").status, 204);
    served.run(&["log", "alter", "x", "--partitions", "8"]).text();
    second.commit().unwrap();
    append(&served, 8);
    let mut found = read(&mut second, 8);
    found.sort_unstable();
    assert_eq!(found, [(0, 3), (1, 3), (2, 3), (3, 3), (4, 3), (5, 3), (6, 0), (7, 0)]);
}

#[test]
fn silent_members_are_left_out_and_fenced_but_busy_ones_stay() {
    let data = tempfile::tempdir().unwrap();
    let flags = ["--kafka", "127.0.0.1:0", "--set", "kafka.session_timeout=3s"];
    let served = RunningTestServer::start(data.path(), &flags);
    served.run(&["log", "create", "x", "-p", "1"]).text();
    append(&served, 1);
    let mut busy = join(&served, "other", StartFrom::Earliest);
    read(&mut busy, 1);

    let mut caller = HttpGroupMember::new(&served);
    assert_eq!(caller.read(), [(0, 0)]);
    let mut command = served.command(&[&SPLIT[..], &["--template", "{offset}\\n"]].concat());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(
        lines.next().unwrap(),
        "0",
        "the record that the HTTP member did not commit is delivered again"
    );

    signal(&child, Signal::STOP);
    let mut heir = join(&served, "g", StartFrom::Earliest);
    append(&served, 1);
    while read(&mut heir, 1) != [(0, 1)] {}
    heir.leave().unwrap();
    let refused = caller.send_group_request("POST");
    assert_eq!((refused.status, &refused.json()["error"]["code"]), (409, &"MemberFenced".into()));

    signal(&child, Signal::CONT);
    let mut said = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(said.next().unwrap().contains("it is rejoining"));
    let group = served.run(&["group", "describe", "g", "--json"]).json();
    assert_eq!(group[0]["partitions"][0]["position"], 2, "no zombie has set it back");
    append(&served, 1);
    assert!(lines.any(|line| line == "2"));
    signal(&child, Signal::TERM);
    assert_eq!(child.wait().unwrap().code(), Some(130));
    assert_eq!(HttpGroupMember::new(&served).read(), []);
    busy.leave().unwrap();
}

#[test]
fn a_caller_may_repeat_a_request_but_not_commit_what_it_has_let_go() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "x", "-p", "2"]).text();
    let mut caller = HttpGroupMember::new(&served);
    caller.read();
    append(&served, 2);
    assert_eq!(
        caller.send_group_request("POST").records(),
        caller.send_group_request("POST").records()
    );

    let mut other = join(&served, "g", StartFrom::Earliest);
    assert_eq!(caller.send_group_request("POST").records().len(), 1);
    assert_eq!(caller.send_group_request("POST").status, 409);
    other.commit().unwrap();
    assert_once(&[read(&mut other, 2)], 2, 0);
}

#[test]
fn only_a_new_group_begins_at_the_end() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "x", "-p", "2"]).text();
    append(&served, 2);
    let mut caller = HttpGroupMember { from: "latest".to_owned(), served: &served };
    assert_eq!(caller.read(), []);
    append(&served, 2);
    // The member leaves without committing any offsets itself.
    caller.from.truncate(caller.from.rfind(':').unwrap() + 1);
    assert_eq!(caller.send_group_request("DELETE").status, 204);
    assert_once(&[read(&mut join(&served, "g", StartFrom::Latest), 2)], 2, 1);
}

#[test]
fn a_member_commits_only_what_it_has_written() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "x", "-p", "1"]).text();
    served.run_with(&["produce", "x", "-q"], b"a\nb\nc\n").text();
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    let status = served.command(&SPLIT).stdout(full).stderr(Stdio::null()).status().unwrap();
    assert_eq!(status.code(), Some(1));
    assert_eq!(served.run(&[&SPLIT[..], &["--max", "2"]].concat()).text(), "a\nb\n");
    assert_eq!(served.run(&["consume", "x", "--group", "g"]).text(), "c\n");
}

#[test]
fn what_is_no_member_is_refused() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "x", "-p", "1"]).text();
    let log = served.run(&["log", "describe", "x", "--json"]).json()["id"].to_string();
    for (from, status) in [
        ("last:3".to_owned(), 400),
        ("earliest&partition=0".to_owned(), 400),
        ("member:1".to_owned(), 400),
        (format!("member:1:0:{log}:0-5"), 400),
        (format!("member:1:1:{log}:0-{}", u64::MAX), 400),
        (format!("member:1:1:{log}:1-0"), 404),
        (format!("member:1:1:{log}:0-0"), 409),
        (format!("member:1:1:{log}0:0-0"), 410),
    ] {
        let answer =
            HttpGroupMember { served: &served, from: from.clone() }.send_group_request("POST");
        assert_eq!(answer.status, status, "{from}: {}", answer.json());
    }
}
