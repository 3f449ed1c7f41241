//! Tests of acks, read levels and session tokens on a single node. On one node, every level works and is equivalent to
//! the strongest level.

use crate::process::RunningTestServer;

#[test]
fn a_single_node_gives_every_level_that_is_asked_for() {
    let served = RunningTestServer::fresh();
    served.run(&["log", "create", "users", "--key-index"]).text();
    served.run(&["log", "create", "others"]).text();
    let mut token = String::new();
    for acks in ["leader", "quorum", "all"] {
        let line = format!("ada={acks}\n");
        let flags = ["produce", "users", "--key-separator", "=", "--token", "--acks", acks];
        token = served.run_with(&flags, line.as_bytes()).text();
    }
    let token = token.trim();
    for newness in [
        ["--read-level", "committed"],
        ["--read-level", "linearizable"],
        ["--read-level", "quorum"],
        ["--read-level", "bounded"],
        ["--read-level", "eventual"],
        ["--after", token],
    ] {
        let read = served.run(&[&["consume", "users"][..], &newness].concat());
        assert_eq!(read.text(), "leader\nquorum\nall\n", "{newness:?}");
        let found = served.run(&[&["log", "get", "users", "ada"][..], &newness].concat());
        assert_eq!(found.text(), "all\n", "{newness:?}");
    }
    let refused = served.run(&["consume", "others", "--after", token]).failed(2);
    assert!(refused.contains("belongs to a log other than others"), "{refused}");
    let refused = served.run(&["consume", "users", "--max-lag", "1s"]).failed(2);
    assert!(refused.contains("requires --read-level bounded"), "{refused}");
    let refused = served.run(&["consume", "users", "--after", "nonsense"]).failed(2);
    assert!(refused.contains("expected a token from"), "{refused}");
}
