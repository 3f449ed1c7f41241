//! Tests of obelisk nodes in a cluster, and of the Shen Ring patterns in its status.

use std::collections::BTreeSet;
use std::process::Command;

use pyralog_client::blocking::{Client, IdSource};
use pyralog_client::{ClientConfig, IdConfig, LeaseConfig};
use serde_json::{Value, json};

use super::{Cluster, eventually, run_on_node};
use crate::process::{RunningTestServer, run};

/// The number of the obelisk node, which is also its member slot.
const OBELISK: usize = 3;

impl Cluster {
    /// Adds an obelisk node, and waits until the first node knows its addresses.
    fn add_obelisk(&self) -> RunningTestServer {
        let data = self.data(OBELISK);
        let flags = ["--token", &self.token, "--role", "obelisk", "--data-dir", &data];
        // The second node forwards the request, unless it is the leader.
        let joined = run_on_node(&self.nodes[1], &[&["cluster", "join"], &flags[..]].concat());
        assert!(joined.text().ends_with("--role obelisk\n"));
        let obelisk = self.serve_obelisk();
        self.until(|members| members.get(OBELISK).is_some_and(|it| it["name"] == "ids"));
        obelisk
    }

    fn serve_obelisk(&self) -> RunningTestServer {
        let flags = ["--set", "cluster.listen=127.0.0.1:0", "--name", "ids", "--role", "obelisk"];
        let flags = [&flags[..], &["--kafka", "127.0.0.1:0"]].concat();
        RunningTestServer::start(&self.path(OBELISK), &flags)
    }

    fn copy(&self, from: usize, to: usize) {
        let copy = Command::new("cp").args(["-aT", &self.data(from), &self.data(to)]).status();
        assert!(copy.unwrap().success());
    }
}

/// Takes ids from a node, and checks that none was issued before.
fn take_ids(node: &RunningTestServer, issued: &mut BTreeSet<String>) {
    let ids = run_on_node(node, &["id", "next", "-n", "20000"]).text();
    assert_eq!(ids.lines().filter(|id| issued.insert((*id).to_owned())).count(), 20_000);
}

#[test]
fn an_obelisk_node_issues_unique_ids_while_the_storage_nodes_are_down() {
    let mut cluster = Cluster::three();
    run_on_node(&cluster.nodes[0], &["log", "create", "a"]).text();
    let (mut obelisk, mut issued) = (cluster.add_obelisk(), BTreeSet::new());
    take_ids(&obelisk, &mut issued);
    // The source knows only a storage node, and finds the obelisk node.
    let config = IdConfig { block: 10, low_water: 1, ..IdConfig::default() };
    let mut source = IdSource::connect([cluster.nodes[0].address()], config).unwrap();
    let is_from_obelisk = |source: &mut IdSource| {
        let id = source.next().unwrap();
        usize::from(id.slot().get() / 32) == OBELISK
    };
    while !is_from_obelisk(&mut source) {}

    cluster.nodes.drain(..).for_each(RunningTestServer::kill);
    take_ids(&obelisk, &mut issued);
    source.next_many(1000).unwrap();
    assert!(is_from_obelisk(&mut source));
    obelisk.kill();
    cluster.copy(OBELISK, 9);
    for is_restored in [false, true] {
        if is_restored {
            std::fs::remove_dir_all(cluster.path(OBELISK)).unwrap();
            cluster.copy(9, OBELISK);
        }
        obelisk = cluster.serve_obelisk();
        take_ids(&obelisk, &mut issued);
        obelisk.kill();
    }
}

#[test]
fn counters_and_their_backups_work_through_every_node() {
    let mut cluster = Cluster::three();
    let obelisk = cluster.add_obelisk();
    cluster.nodes.remove(2).stop();
    let flags = ["--set", "cluster.listen=127.0.0.1:0", "--name", "node-2", "--role", "pyramid"];
    let pyramid = RunningTestServer::start(&cluster.path(2), &flags);
    run_on_node(&pyramid, &["obelisk", "create", "invoices", "--mode", "always"]).text();
    for (number, node) in [("1", &pyramid), ("2", &obelisk)] {
        assert_eq!(run_on_node(node, &["obelisk", "next", "invoices"]).text().trim(), number);
        let saved = tempfile::tempdir().unwrap();
        let backup = run_on_node(node, &["backup", saved.path().to_str().unwrap(), "--json"]);
        assert_eq!(backup.json()["counters"], 1);
    }
}

#[test]
fn an_obelisk_node_stores_nothing_and_can_be_removed_while_it_runs() {
    let cluster = Cluster::three();
    let (first, obelisk) = (&cluster.nodes[0], cluster.add_obelisk());
    assert_eq!(obelisk.ready["kafka"], Value::Null);
    run_on_node(first, &["log", "create", "a", "--partitions", "8"]).text();
    eventually(|| run_on_node(first, &["cluster", "rebalance"]).code == 0);
    let status = run_on_node(first, &["cluster", "status", "--json"]).json();
    let member = &status["members"][OBELISK];
    assert_eq!((&member["obelisk"], &member["voter"]), (&true.into(), &false.into()));
    let partitions = run_on_node(first, &["partition", "list", "a", "--json"]).text();
    assert!(!partitions.contains(&member["node"].to_string()), "{partitions}");
    let moving = ["partition", "move", "a", "0", "--to", "node-0,node-1,ids"];
    assert!(run_on_node(first, &moving).failed(2).contains("is an obelisk node"));
    assert_ne!(run_on_node(first, &["log", "alter", "a", "--replicas", "4"]).code, 0);

    let serve = ["serve", "--listen", "127.0.0.1:0", "--http", "off", "--kafka", "off"];
    let data = cluster.data(OBELISK);
    obelisk.kill();
    let refused = run(&[&serve[..], &["--redis", "off", "--data-dir", &data]].concat()).failed(2);
    assert!(refused.contains("start it with --role obelisk"), "{refused}");
    let obelisk = cluster.serve_obelisk();
    cluster.until(|members| members[OBELISK]["health"] == "alive");
    run_on_node(first, &["cluster", "remove", "ids"]).text();
    assert_eq!(obelisk.wait().0, 0);
}

#[test]
fn the_status_shows_the_five_patterns_even_without_a_quorum() {
    let mut cluster = Cluster::three();
    let obelisk = cluster.add_obelisk();
    let ring = || run_on_node(&obelisk, &["cluster", "status", "--json"]).json()["ring"].take();
    assert_eq!(ring()["cartouche"]["held"], 0);
    assert_eq!(ring()["ankh"]["nodes"][0]["replicas"], 0, "the status has created no log");

    run_on_node(&cluster.nodes[0], &["log", "create", "a", "--partitions", "4"]).text();
    let client = Client::connect([cluster.nodes[0].address()], ClientConfig::default()).unwrap();
    eventually(|| client.set_log_property("a", "pyralog.replication", Some("chain")).is_ok());
    let config = LeaseConfig { ttl: std::time::Duration::from_mins(10), ..LeaseConfig::default() };
    let lease = client.acquire_lease("job", config).unwrap();
    eventually(|| {
        let ring = ring();
        let nodes = ring["sundial"]["nodes"].as_array().unwrap();
        let has_load = |it: &Value| it["load"]["disk_free_bytes"].as_u64() > Some(0);
        nodes.iter().all(has_load) && ring["cartouche"]["held"] == 1
    });
    assert_eq!(ring()["shen"], json!({ "logs": 1, "partitions": 4 }));
    drop(lease);

    cluster.nodes.drain(..).for_each(RunningTestServer::kill);
    let status = || run_on_node(&obelisk, &["cluster", "status"]).text();
    eventually(|| status().contains("Sundial    gossip     1 of 4 nodes alive"));
    let status = status();
    for line in ["on 3 storage nodes", "unknown, because", "Ouroboros  chains     1 log\n"] {
        assert!(status.contains(line), "{status}");
    }
}
