//! Tests of `pyralog log`: the lifecycle of a log.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use pyralog_client::{ProducerConfig, Record};
use serde_json::{Value, json};

use crate::process::RunningTestServer;

#[test]
fn a_log_is_created_listed_described_altered_and_deleted() {
    let served = RunningTestServer::fresh();
    assert_eq!(served.run(&["log", "list", "--json"]).json(), json!([]));
    let created =
        served.run(&["log", "create", "web.access", "-p", "3", "-d", "written", "--json"]).json();
    assert_eq!(created["config"]["partitions"], 3);
    assert_eq!(created["config"]["durability"], "written");

    served.run(&["log", "create", "other"]).text();
    let listed = served.run(&["log", "list", "--prefix", "web.", "--json"]).json();
    assert_eq!(listed.as_array().unwrap().len(), 1);
    let table = served.run(&["log", "list"]).text();
    assert!(table.contains("web.access") && table.contains("other"), "{table}");

    let described = served.run(&["log", "describe", "web.access", "--json"]).json();
    assert_eq!(described["partitions"].as_array().unwrap().len(), 3);
    assert_eq!(described["id"], created["id"]);

    let altered = served.run(&["log", "alter", "web.access", "-d", "synced", "--json"]).json();
    assert_eq!(altered["config"]["durability"], "synced");

    served.run(&["log", "delete", "web.access", "--yes"]).text();
    let message = served.run(&["log", "describe", "web.access"]).failed(1);
    assert!(message.contains("log create web.access"), "{message}");
}

#[test]
fn defaults_of_new_logs_come_from_the_settings() {
    let served = RunningTestServer::fresh();
    let set = ["--set", "logs.partitions=2", "--set", "logs.durability=memory"];
    let mut arguments = vec!["log", "create", "x", "--json"];
    arguments.extend(set);
    let created = served.run(&arguments).json();
    assert_eq!(created["config"]["partitions"], 2);
    assert_eq!(created["config"]["durability"], "memory");
}

#[test]
fn a_second_log_of_a_name_is_refused_unless_that_is_fine() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "x"]).text();
    let message = served.run(&["log", "create", "x"]).failed(1);
    assert!(message.contains("--if-not-exists"), "{message}");
    served.run(&["log", "create", "x", "--if-not-exists"]).text();
}

#[test]
fn deleting_without_a_terminal_needs_yes() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "x"]).text();
    let message = served.run_with(&["log", "delete", "x"], b"x\n").failed(2);
    assert!(message.contains("--yes"), "{message}");
    served.run(&["log", "describe", "x"]).text();
    served.run(&["log", "delete", "nothing", "--yes"]).failed(1);
    served.run(&["log", "delete", "nothing", "--yes", "--if-exists"]).text();
}

#[test]
fn names_and_settings_that_cannot_be_are_usage_errors() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "no/slash"]).failed(2);
    let message =
        served.run(&["log", "create", "m", "--memory", "--durability", "synced"]).failed(2);
    assert!(message.contains("memory"), "{message}");
    served.run(&["log", "create", "m", "--segment-size", "1"]).failed(2);
}

#[test]
fn what_the_background_does_is_described() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "plain", "-p", "1"]).text();
    let plain = served.run(&["log", "describe", "plain"]).text();
    for absent in ["COMPACTION", "IN STORE", "CHECKPOINT"] {
        assert!(!plain.contains(absent), "{plain}");
    }
    served.run(&["log", "create", "prices", "-p", "1", "--compact", "on"]).text();
    let prices = served.run(&["log", "describe", "prices"]).text();
    assert!(prices.contains("LAST RUN") && prices.contains("never"), "{prices}");
    served.run(&["log", "create", "ledger", "-p", "1", "--integrity", "hash"]).text();
    served.run_with(&["produce", "ledger", "-q"], b"one\ntwo\n").text();
    let tree = (0..1_000).find_map(|_| {
        let described = served.run(&["log", "describe", "ledger", "--json"]).json();
        let partition = described["partitions"][0].clone();
        assert_eq!(partition["compaction"]["last_run"], serde_json::Value::Null);
        assert_eq!(partition["store"]["segments"], 0);
        (partition["tree"]["checkpoint_end"] == 2).then(|| partition["tree"].clone())
    });
    let tree = tree.expect("a checkpoint of both records");
    assert_eq!((&tree["lag_records"], &tree["failed"]), (&0.into(), &false.into()));
    assert!(tree["batches"].as_u64() > Some(0) && tree["checkpoint_time"].is_string(), "{tree}");
    let ledger = served.run(&["log", "describe", "ledger"]).text();
    assert!(ledger.contains("CHECKPOINT OF") && !ledger.contains("LAST RUN"), "{ledger}");
}

#[test]
fn the_life_of_records_is_set_changed_and_shown() {
    let served = RunningTestServer::fresh();
    let life = ["--retention", "7d", "--retention-size", "100GiB", "--segment-age", "1h"];
    served.run(&[&["log", "create", "access"], &life[..]].concat()).text();
    let described = served.run(&["log", "describe", "access"]).text();
    assert!(described.contains("kept for 7d, at most 100GiB each"), "{described}");
    let changes = ["--retention", "none", "--compact", "on", "--tombstone-retention", "2h"];
    let altered =
        served.run(&[&["log", "alter", "access", "--json"], &changes[..]].concat()).json();
    let config = &altered["config"];
    assert_eq!(config["retention_ms"], 0);
    assert_eq!(
        config["retention_bytes"],
        100_u64 << 30,
        "options that are not given keep their values"
    );
    assert_eq!(config["compaction"], true);
    assert_eq!(config["tombstone_ms"], 7_200_000);
    let refused = served
        .run(&["log", "create", "ledger", "--integrity", "signed", "--compact", "on"])
        .failed(2);
    assert!(refused.contains("write the newest values to another log"), "{refused}");
    let refused = served.run(&["log", "alter", "access", "--local-retention", "1h"]).failed(2);
    assert!(refused.contains("local retention is for tiered logs"), "{refused}");
    let nothing = served.run(&["log", "alter", "access"]).failed(2);
    assert!(nothing.contains("no change was specified for access"), "{nothing}");
}

/// A command that never exits by itself. It is killed when dropped.
struct Reader(Child);

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

#[test]
fn a_running_reader_gets_the_records_of_partitions_that_are_added() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "access", "-p", "1"]).text();
    served.run_with(&["produce", "access", "-q"], b"before\n").text();
    let mut reader = served.command(&["consume", "access", "--from", "earliest", "--follow"]);
    let mut reader = Reader(reader.stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(reader.0.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "before");

    let altered = served.run(&["log", "alter", "access", "--partitions", "3"]);
    assert!(altered.stderr.contains("keys now map to a different partition"), "{}", altered.stderr);
    assert!(altered.text().contains("3 partitions"));
    served.run_with(&["produce", "access", "-q", "--partition", "2"], b"after\n").text();
    assert_eq!(lines.next().unwrap().unwrap(), "after");

    let fewer = served.run(&["log", "alter", "access", "--partitions", "2"]).failed(2);
    assert!(fewer.contains("has 3 partitions, and none can be removed"), "{fewer}");
    let index = served.run(&["log", "alter", "access", "--key-index", "on"]).failed(2);
    assert!(index.contains("a key may have records in two"), "{index}");
}

#[test]
fn a_running_producer_uses_partitions_that_are_added() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "access", "-p", "1"]).text();
    let client = pyralog_client::blocking::Client::connect(
        [served.address()],
        pyralog_client::ClientConfig::default(),
    );
    let mut producer = client.unwrap().producer("access", ProducerConfig::default()).unwrap();
    served.run(&["log", "alter", "access", "--partitions", "2"]).text();
    let mut sent = 0;
    while served.run(&["log", "describe", "access", "--json"]).json()["partitions"][1]["records"]
        == 0
    {
        producer.send_detached(Record::new(b"x")).unwrap();
        producer.flush().unwrap();
        sent += 1;
    }
    let read = served.run(&["consume", "access", "--from", "earliest"]).text();
    assert_eq!(read.lines().count(), sent, "each once");
}

#[test]
fn logs_that_find_records_by_key_keep_their_partitions_and_the_others_survive_a_restart() {
    let data = tempfile::tempdir().unwrap();
    let served = RunningTestServer::start(data.path(), &[]);
    served.run(&["log", "create", "users", "-p", "2", "--key-index"]).text();
    served.run(&["log", "create", "prices", "-p", "2", "--compact", "on"]).text();
    for log in ["users", "prices"] {
        let refused = served.run(&["log", "alter", log, "--partitions", "4"]).failed(2);
        assert!(refused.contains("copy the records"), "{refused}");
    }
    served.run(&["log", "create", "access", "-p", "1"]).text();
    served.run(&["log", "alter", "access", "-p", "4", "-d", "written"]).text();
    served.run_with(&["produce", "access", "-q", "--partition", "3"], b"one\n").text();
    served.stop();
    let served = RunningTestServer::start(data.path(), &[]);
    let described = served.run(&["log", "describe", "access", "--json"]).json();
    assert_eq!(described["config"]["partitions"], 4);
    assert_eq!(described["config"]["durability"], "written");
    assert_eq!(described["partitions"][3]["records"], 1);
}

#[test]
fn what_a_creator_leaves_out_comes_from_the_settings_of_the_server() {
    let data = tempfile::tempdir().unwrap();
    let set = ["--set", "logs.partitions=3", "--set", "logs.durability=written"];
    let served = RunningTestServer::start(data.path(), &set);
    let config = |arguments: &[&str]| {
        let all = [&["log", "create", "--json"], arguments].concat();
        let created = served.run(&all).json();
        (created["config"]["partitions"].clone(), created["config"]["durability"].clone())
    };
    assert_eq!(config(&["a"]), (json!(3), json!("written")));
    assert_eq!(config(&["b", "-p", "2"]), (json!(2), json!("written")));
    assert_eq!(config(&["c", "--set", "logs.partitions=5"]), (json!(5), json!("written")));
    assert_eq!(config(&["d", "--memory"]), (json!(3), json!("memory")));
}

#[test]
fn a_compacted_log_has_the_records_that_are_left() {
    let data = tempfile::tempdir().unwrap();
    let served = RunningTestServer::start(data.path(), &["--set", "housekeeping.interval=10ms"]);
    let small = ["--compact", "on", "--segment-age", "100ms", "-p", "1"];
    served.run(&[&["log", "create", "prices"], &small[..]].concat()).text();
    let updates = (0..3000).map(|number| format!("{}:{number}", number % 7));
    let updates = updates.collect::<Vec<_>>().join("\n");
    let produce = ["produce", "prices", "-q", "--key-separator", ":", "--batch-bytes", "4KiB"];
    served.run_with(&produce, updates.as_bytes()).text();
    let listed =
        |served: &RunningTestServer| served.run(&["log", "list", "--json"]).json()[0].clone();
    let compacted = loop {
        // Compaction waits for the active segment to close, so keep sending updates until it does.
        served.run_with(&produce, b"0:last\n").text();
        let log = listed(&served);
        if log["records"].as_u64() < Some(1000) && log["records_exact"] == true {
            break log;
        }
    };
    assert!(compacted["bytes"].as_u64() > Some(0) && compacted["records_per_second"].is_u64());
    let left = || served.run(&["consume", "prices", "--from", "earliest"]).text().lines().count();
    let is_settled = (0..1000).any(|_| json!(left()) == listed(&served)["records"]);
    assert!(is_settled, "{} records, and {}", left(), listed(&served));
    let table = served.run(&["log", "list"]).text();
    assert!(!table.contains("3,0"), "the table must count records, not offsets: {table}");
}

#[test]
fn internal_logs_are_hidden_and_nobody_changes_them() {
    let served = RunningTestServer::fresh();
    let positions = pyralog_client::blocking::Client::connect(
        [served.address()],
        pyralog_client::ClientConfig::default(),
    );
    let created = positions.unwrap().create_log("_positions", pyralog_client::LogConfig::default());
    assert!(created.unwrap().config.compaction.is_on, "the server knows its configuration");
    assert_eq!(served.run(&["log", "list", "--json"]).json(), json!([]));
    assert_eq!(served.run(&["status", "--json"]).json()["logs"], 0);
    let all = served.run(&["log", "list", "--all", "--json"]).json();
    assert_eq!(all[0]["name"], "_positions");
    let changes: [&[&str]; 4] = [
        &["log", "delete", "_positions", "--yes"],
        &["log", "alter", "_positions", "--retention", "1h"],
        &["log", "truncate", "_positions", "--before", "0", "--yes"],
        &["log", "create", "_catalog"],
    ];
    for change in changes {
        let refused = served.run(change).failed(2);
        assert!(refused.contains("is an internal log"), "{refused}");
    }
}

#[test]
fn status_says_what_is_wrong_and_counts_in_plain_english() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "x"]).text();
    assert!(served.run(&["status"]).text().contains(", 1 log, "));
    let status = served.run(&["status", "--json"]).json();
    assert_eq!(status["problems"], json!([]));
    assert!(matches!(&status["gauges"], Value::Object(gauges) if !gauges.is_empty()), "{status}");
}

#[test]
fn the_default_retention_spares_logs_with_state_or_proofs() {
    let data = tempfile::tempdir().unwrap();
    let served = RunningTestServer::start(data.path(), &["--set", "logs.retention=7d"]);
    let logs: [(_, &[_], _); 4] = [
        ("events", &[], 7 * 86_400_000),
        ("archive", &["--retention", "none"], 0),
        ("state", &["--compact", "on"], 0),
        ("ledger", &["--integrity", "signed"], 0),
    ];
    for (log, flags, retention_ms) in logs {
        served.run(&[&["log", "create", log], flags].concat()).text();
        let described = served.run(&["log", "describe", log, "--json"]).json();
        assert_eq!(described["config"]["retention_ms"], retention_ms, "{described}");
    }
}
