//! Tests conditional appends from the command line and over HTTP.

use serde_json::json;

use crate::http::post;
use crate::process::RunningTestServer;

fn values(served: &RunningTestServer) -> String {
    served.run(&["consume", "x", "--from", "earliest"]).text()
}

#[test]
fn produce_appends_its_whole_input_to_an_encrypted_log_or_nothing() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("main"), "key".repeat(20)).unwrap();
    let keys = format!("encryption.keys={}", folder.path().display());
    let served = RunningTestServer::start(&folder.path().join("data"), &["--set", &keys]);
    served.run(&["log", "create", "x", "-p", "1", "--encrypt", "main"]).text();
    let produce = |flags: &[&str], input: &[u8]| {
        served.run_with(&[&["produce", "x", "--if-end"], flags].concat(), input)
    };
    assert!(produce(&["0"], b"a\nb\n").text().contains("now ends at offset 2"));
    assert!(produce(&["0"], b"stale\n").failed(6).contains("ends at offset 2, not at 0"));
    assert!(produce(&["2"], b"").failed(1).contains("at least one record"));
    assert!(produce(&["2", "-f", "ndjson"], b"{}\n{\n").failed(1).contains("nothing was appended"));
    assert!(produce(&["2", "--acks", "leader"], b"").failed(2).contains("--acks quorum"));
    let appended = produce(&["2", "--json"], b"c\n").json();
    assert_eq!(appended, json!({ "log": "x", "partition": 0, "records": 1, "end": 3 }));
    assert_eq!(values(&served), "a\nb\nc\n");

    served.run(&["log", "create", "y", "-p", "2"]).text();
    assert!(served.run(&["produce", "y", "--if-end", "0"]).failed(2).contains("--partition"));
}

#[test]
fn a_post_appends_its_whole_body_or_nothing() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "x", "-p", "2"]).text();
    let append = |end: u64, body: &str| {
        post(&served, &format!("/logs/x/records?partition=1&if_end={end}"), body.as_bytes())
    };
    assert_eq!(append(0, "1\n2\n").json()["partitions"][0]["next_offset"], 2);
    let stale = append(0, "3\n");
    assert_eq!((stale.status, &stale.json()["end"]), (412, &json!(2)));
    assert_eq!(append(2, "\n").status, 400);
    assert_eq!(append(2, "3\n{\n").status, 400);
    assert_eq!(append(2, &"3\n".repeat(20_000)).status, 413);
    assert_eq!(post(&served, "/logs/x/records?if_end=2", b"3\n").status, 400);
    assert_eq!(post(&served, "/logs/x/records?partition=1&if_end=0&if_end=2", b"3\n").status, 400);
    assert_eq!(values(&served), "1\n2\n");
    // If the append were not conditional, this body would be split into several appends.
    let large = format!("\"{}\"\n", "a".repeat(700_000)).repeat(3);
    assert_eq!(append(2, &large).json()["partitions"][0]["next_offset"], 5);
}
