//! Tests of `partition recover`.

use super::{Cluster, eventually, replicate, run_on_node};
use crate::process::run;

#[test]
fn a_partition_without_enough_replicas_continues_only_after_its_loss_is_accepted() {
    let mut cluster = Cluster::three();
    replicate(&cluster.nodes[0], "one\ntwo\n");
    let followers = {
        let status = run_on_node(&cluster.nodes[0], &["partition", "list", "a", "--json"]).json();
        let is_follower =
            |at: &usize| cluster.nodes[*at].ready["node"] != status["partitions"][0]["leader"];
        (0..3).filter(is_follower).collect::<Vec<_>>()
    };
    assert_eq!(followers.len(), 2);
    cluster.nodes.drain(..).for_each(super::RunningTestServer::kill);
    for &node in &followers {
        std::fs::remove_dir_all(cluster.path(node).join("logs/1")).unwrap();
        let running = cluster.serve(node);
        let status = running.run(&["status"]);
        let said = String::from_utf8_lossy(&status.stdout).into_owned() + &status.stderr;
        assert!(said.contains("log a partition 0 has lost state"), "{said}");
        running.kill();

        let data = cluster.data(node);
        let recover =
            |flags: &[&str]| run(&[&["partition", "recover", "--data-dir", &data], flags].concat());
        assert!(recover(&[]).text().contains("Nothing has changed"));
        let report = recover(&["--force", "--json"]).json();
        assert_eq!(
            (&report["replicas"][0]["log"], &report["replicas"][0]["end"]),
            (&"a".into(), &0.into())
        );
        assert!(recover(&[]).text().starts_with("No replica"));
    }
    cluster.nodes = (0..3).map(|node| cluster.serve(node)).collect();
    eventually(|| run_on_node(&cluster.nodes[0], &["consume", "a"]).stdout == b"one\ntwo\n");
}
