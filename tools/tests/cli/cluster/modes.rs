//! Tests of the replication modes.

use super::{Cluster, run_on_node};
use crate::process::{RunningTestServer, run};

#[test]
fn a_log_with_stripes_is_scrubbed_backed_up_and_restored_as_one_log() {
    let cluster = Cluster::three();
    let node = &cluster.nodes[0];
    run_on_node(node, &["log", "create", "a", "--partitions", "1", "--replication", "copysets"])
        .text();
    let lines = format!("{}\n", "x".repeat(1000)).repeat(20);
    node.run_with(&["produce", "a"], lines.as_bytes()).text();
    assert_eq!(
        run_on_node(node, &["log", "describe", "a", "--json"]).json()["replication"],
        "copysets"
    );
    let scrubbed = run_on_node(node, &["log", "scrub", "a", "--json"]).json();
    assert_eq!(
        scrubbed["partitions"].as_array().unwrap().len(),
        4,
        "the partition and three stripes"
    );

    let (backup, restored) = (cluster.data(7), cluster.data(8));
    run_on_node(node, &["backup", &backup]).text();
    run(&["restore", &backup, "--data-dir", &restored]).text();
    let server = RunningTestServer::start(&cluster.path(8), &[]);
    assert!(!server.run(&["log", "list", "--all"]).text().contains("stripes"));
    server.run_with(&["produce", "a"], lines.as_bytes()).text();
    assert_eq!(server.run(&["consume", "a"]).text(), lines.repeat(2));
}
