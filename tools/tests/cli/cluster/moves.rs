//! Tests of the commands that move partitions, while a node is down.

use super::{Cluster, eventually, run_on_node};

#[test]
fn moves_that_cannot_finish_name_the_cause() {
    let mut cluster = Cluster::three();
    let first = &cluster.nodes[0];
    run_on_node(first, &["log", "create", "a", "--partitions", "3", "--replicas", "2"]).text();
    for partition in ["0", "1", "2"] {
        let moving = ["partition", "move", "a", partition, "--to", "node-0,node-2"];
        eventually(|| run_on_node(first, &moving).code == 0);
    }
    run_on_node(first, &["cluster", "drain", "node-2"]).text();
    cluster.nodes.pop().unwrap().kill();
    cluster.until(|members| members[2]["health"] != "alive");

    let first = &cluster.nodes[0];
    eventually(|| run_on_node(first, &["cluster", "rebalance", "--dry-run"]).code != 0);
    let refused = run_on_node(first, &["cluster", "rebalance"]).failed(2);
    assert!(refused.contains("node node-2 is unavailable"), "{refused}");

    let refused = run_on_node(first, &["log", "alter", "a", "--replicas", "3", "--quorum", "4"]);
    assert!(refused.failed(1).contains("quorum is 4: allowed are 1 to 3"));
    run_on_node(first, &["log", "alter", "a", "--replicas", "3"]).text();
    eventually(|| run_on_node(first, &["cluster", "moves"]).text().lines().count() == 4);
    let refused = run_on_node(first, &["partition", "move", "a", "0", "--cancel"]).failed(2);
    assert!(refused.contains("`pyralog log alter a --replicas 2` undoes that"), "{refused}");
}
