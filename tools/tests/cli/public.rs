//! Tests of the properties that change who may append to a log: public logs and mirrors.

use pyralog_client::blocking::Client;
use pyralog_client::{ClientConfig, LogProperty};
use pyralog_http::work::solve;
use serde_json::json;

use crate::http::{post, request};
use crate::process::{FinishedCommand, RunningTestServer, run_with};

fn submit(server: &RunningTestServer, log: &str, record: &[u8]) -> FinishedCommand {
    let address = server.ready["http"].as_str().unwrap().trim_start_matches("http://");
    run_with(&["submit", &format!("http://{address}/public/{log}")], record)
}

fn proof(server: &RunningTestServer) -> String {
    let offered = request(server, "GET /public/notary?bits=17 HTTP/1.1", b"").json();
    assert_eq!(offered["bits"], 17);
    solve(offered["challenge"].as_str().unwrap(), 17, 0..).unwrap()
}

#[test]
fn a_proof_of_work_admits_one_record_to_a_public_log_only() {
    let server = RunningTestServer::fresh();
    for log in ["notary", "private"] {
        server.run(&["log", "create", log, "--partitions", "1"]).text();
    }
    server.run(&["log", "alter", "notary", "--public", "100"]).text();
    assert_eq!(server.run(&["log", "describe", "notary", "--json"]).json()["public_rate"], 100);
    assert_eq!(submit(&server, "notary", b"first").text(), "partition 0 offset 0\n");
    assert_eq!(submit(&server, "private", b"x").failed(1), submit(&server, "none", b"x").failed(1));

    let (valid, large, late) = (proof(&server), proof(&server), proof(&server));
    let append = |log: &str, proof: &str, body: &[u8]| {
        post(&server, &format!("/public/{log}?proof={proof}"), body)
    };
    assert_eq!(append("private", &valid, b"x").status, 403);
    assert_eq!(append("notary", &valid, b"second").json(), json!({ "partition": 0, "offset": 1 }));
    assert_eq!(
        append("notary", &valid, b"x").json()["error"]["message"],
        "the challenge has already been used"
    );
    assert_eq!(append("notary", &large, &vec![0; (64 << 10) + 1]).status, 413);
    server.run(&["log", "alter", "notary", "--public", "off"]).text();
    assert_eq!(append("notary", &late, b"x").status, 404);
    assert_eq!(server.run(&["consume", "notary"]).text(), "first\nsecond\n");
}

#[test]
fn a_public_log_needs_no_login_and_cannot_be_read_without_one() {
    let server = RunningTestServer::fresh();
    server.run(&["log", "create", "notary", "--partitions", "1"]).text();
    server.run(&["log", "alter", "notary", "--public", "100"]).text();
    server.run(&["user", "add", "ann"]).text();
    assert_eq!(submit(&server, "notary", b"first").text(), "partition 0 offset 0\n");
    assert_eq!(post(&server, "/logs/notary/records", b"{}").status, 401);
    assert_eq!(request(&server, "GET /logs/notary/records HTTP/1.1", b"").status, 401);
}

#[test]
fn a_mirror_rejects_producers() {
    let server = RunningTestServer::fresh();
    server.run(&["log", "create", "orders"]).text();
    let client = Client::connect([server.address()], ClientConfig::default()).unwrap();
    client.set_log_property("orders", LogProperty::MIRROR, Some("east")).unwrap();
    let error = server.run_with(&["produce", "orders"], b"lost\n").failed(1);
    assert!(error.contains("orders is read-only, because it mirrors east"), "{error}");
    assert_eq!(post(&server, "/logs/orders/records", b"{}").status, 403);
    client.set_log_property("orders", LogProperty::MIRROR, None).unwrap();
    server.run_with(&["produce", "orders"], b"kept\n").text();
    assert_eq!(server.run(&["consume", "orders"]).text(), "kept\n");
}
