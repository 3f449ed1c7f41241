//! Tests of cluster administration: join tokens, removing members, and describing partitions.

mod lost_state;
mod modes;
mod moves;
mod ring;

use std::path::PathBuf;

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{FinishedCommand, RunningTestServer, run};

/// Runs a command against a node, with a timeout long enough that a busy host does not fail the test.
fn run_on_node(node: &RunningTestServer, arguments: &[&str]) -> FinishedCommand {
    node.run(&[arguments, &["--timeout", "10m"]].concat())
}

/// Repeats `check` until it passes. The check is expected to run commands.
fn eventually(mut check: impl FnMut() -> bool) {
    assert!((0..3000).any(|_| check()));
}

/// A cluster of nodes that run as processes on this host.
struct Cluster {
    place: TempDir,
    token: String,
    nodes: Vec<RunningTestServer>,
}

impl Cluster {
    /// Starts three nodes, and waits until the first node reports all of them as live voters.
    fn three() -> Self {
        Self::three_in(tempfile::tempdir().unwrap())
    }

    /// Starts three nodes in `place`, which may already contain the first node's data.
    fn three_in(place: TempDir) -> Self {
        let mut cluster = Self { place, token: String::new(), nodes: Vec::new() };
        let data = cluster.data(0);
        let begun = run(&["cluster", "init", "--json", "--data-dir", &data]).json();
        begun["token"].as_str().unwrap().clone_into(&mut cluster.token);
        cluster.nodes.push(cluster.serve(0));
        for node in 1..3 {
            cluster.join(node, &cluster.token).text();
            cluster.nodes.push(cluster.serve(node));
        }
        let is_well = |it: &Value| it["voter"] == true && it["health"] == "alive";
        cluster.until(|members| members.iter().all(is_well));
        cluster
    }

    fn data(&self, node: usize) -> String {
        self.path(node).to_str().unwrap().to_owned()
    }

    fn path(&self, node: usize) -> PathBuf {
        self.place.path().join(node.to_string())
    }

    fn join(&self, node: usize, token: &str) -> FinishedCommand {
        let (data, name) = (self.data(node), format!("server.node_name=node-{node}"));
        let flags = ["cluster", "join", "--token", token, "--set", &name, "--data-dir", &data];
        run_on_node(&self.nodes[0], &flags)
    }

    fn serve(&self, node: usize) -> RunningTestServer {
        let (name, listen) = (format!("node-{node}"), "cluster.listen=127.0.0.1:0");
        RunningTestServer::start(
            &self.path(node),
            &["--set", listen, "--name", &name, "--http", "off"],
        )
    }

    /// Polls the first node until its member list satisfies `are_so`.
    fn until(&self, are_so: impl Fn(&[Value]) -> bool) {
        loop {
            let status = run_on_node(&self.nodes[0], &["cluster", "status", "--json"]).json();
            if are_so(status["members"].as_array().unwrap()) {
                return;
            }
        }
    }

    /// Runs `cluster token` with a node's data directory and returns the token.
    fn token(&self, node: usize, flags: &[&str]) -> String {
        let data = self.data(node);
        let command = [&["cluster", "token", "--json", "--data-dir", &data], flags].concat();
        let told = run_on_node(&self.nodes[node], &command).json();
        told["token"].as_str().unwrap().to_owned()
    }
}

#[test]
fn a_new_token_ends_the_old_one_and_a_removed_node_comes_back_with_neither() {
    let mut cluster = Cluster::three();
    assert_eq!(cluster.token(1, &[]), cluster.token);
    // Suspend the node so that it does not learn of its removal.
    cluster.nodes[2].signal(Signal::STOP);
    cluster.until(|members| members[2]["health"] == "silent");
    run_on_node(&cluster.nodes[0], &["cluster", "remove", "node-2"]).text();
    let new = cluster.token(1, &["--new"]);
    assert_ne!(new, cluster.token);

    // The node resumes, learns that it was removed, and exits.
    cluster.nodes[2].signal(Signal::CONT);
    let (code, _) = cluster.nodes.pop().unwrap().wait();
    assert_eq!(code, 0);
    let data = cluster.data(2);
    let flags = ["serve", "--listen", "127.0.0.1:0", "--http", "off", "--data-dir", &data];
    let refused = run(&flags).failed(1);
    assert!(refused.contains("was removed from its cluster"), "{refused}");
    let refused = cluster.join(3, &cluster.token).failed(2);
    assert!(refused.contains("the token is not valid for this cluster"), "{refused}");

    cluster.join(3, &new).text();
    cluster.nodes.push(cluster.serve(3));
    cluster.until(|members| members.len() == 3 && members.iter().all(|it| it["voter"] == true));
}

#[test]
fn a_partition_is_described_as_each_node_has_it() {
    let mut cluster = Cluster::three();
    let first = &cluster.nodes[0];
    run_on_node(first, &["log", "create", "a", "--partitions", "2"]).text();
    first.run_with(&["produce", "a", "--partition", "1"], b"1\n2\n3\n").text();
    let describe = |node: &RunningTestServer| {
        run_on_node(node, &["partition", "describe", "a", "1", "--json"]).json()
    };
    let is_settled = |partition: &Value| {
        let replicas = partition["replicas"].as_array().unwrap();
        replicas.iter().all(|it| it["committed"] == 3 && it["synced"] == 3)
    };
    let partition = loop {
        let partition = describe(&cluster.nodes[1]);
        if is_settled(&partition) {
            break partition;
        }
    };
    let leader = partition["leader"].as_u64().unwrap();
    for replica in partition["replicas"].as_array().unwrap() {
        let role = if replica["node"] == leader { "leader" } else { "follower" };
        assert_eq!((&replica["role"], &replica["behind"]), (&role.into(), &0.into()), "{replica}");
        let epochs = replica["epochs"].as_array().unwrap();
        assert_eq!((&epochs[0]["start"], epochs.len()), (&0.into(), 1));
    }
    let refused = run_on_node(&cluster.nodes[0], &["partition", "describe", "a", "2"]).failed(1);
    assert!(refused.contains("log a has the partitions 0 to 1, not 2"), "{refused}");

    cluster.nodes.pop().unwrap().kill();
    let shown = run_on_node(&cluster.nodes[0], &["partition", "describe", "a", "1"]).text();
    let line = shown.lines().find(|line| line.starts_with("node-2")).unwrap();
    assert!(line.contains("no answer"), "{shown}");
}

#[test]
fn a_refused_command_changes_nothing_and_an_unavailable_log_is_still_managed() {
    let mut cluster = Cluster::three();
    let first = &cluster.nodes[0];
    run_on_node(first, &["log", "create", "a", "--partitions", "3", "--replicas", "1"]).text();
    run_on_node(first, &["log", "create", "b", "--replicas", "4"]).failed(2);
    run_on_node(first, &["log", "alter", "a", "--partitions", "5", "--replicas", "4"]).failed(2);
    run_on_node(first, &["log", "alter", "a", "--partitions", "5", "--key-index", "on"]).failed(2);
    let logs = |node: &RunningTestServer| run_on_node(node, &["log", "list", "--json"]).json();
    assert_eq!(logs(first).as_array().unwrap().len(), 1);
    assert_eq!(logs(first)[0]["config"]["partitions"], 3);

    // Each node ends up with the only replica of one partition.
    let has_moved = |partition: &str| {
        let described =
            run_on_node(first, &["partition", "describe", "a", partition, "--json"]).json();
        described["replicas"][0]["role"] == "leader" && described["epoch"].as_u64() > Some(1)
    };
    eventually(|| ["0", "1", "2"].into_iter().all(has_moved));
    cluster.nodes.pop().unwrap().kill();
    let first = &cluster.nodes[0];
    eventually(|| logs(first)[0]["unavailable_partitions"] == 1);
    let refused = first.run(&["consume", "a", "--timeout", "1s"]).failed(3);
    assert!(refused.contains("within 1s") || refused.contains("does not respond"), "{refused}");
    run_on_node(first, &["log", "delete", "a", "--yes"]).text();
}

#[test]
fn quorums_are_explained_and_survive_a_restart_and_a_restore() {
    let (mut cluster, place) = (Cluster::three(), tempfile::tempdir().unwrap());
    let log = |node: &RunningTestServer, line: &str| {
        run_on_node(node, &["log"].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
    };
    let sizes = |log: Value| {
        ["replicas", "write_quorum", "read_quorum"].map(|it| log["quorums"][it].as_u64().unwrap())
    };
    let first = &cluster.nodes[0];
    let created = log(first, "create a --partitions 1 --replicas 3 --preset write-heavy");
    assert!(created.stderr.contains("a failover needs every replica"), "{created:?}");
    assert_eq!(created.text().lines().count(), 1, "scripts see no new output");
    log(first, "alter a --replicas 3 --read-quorum 4").failed(2);
    log(first, "alter a --replicas 3 --quorum 2 --preset all").failed(2);
    for (flags, wanted, consistency, risks) in [
        ("--preset all", [3, 3, 3], "strong", 1),
        ("--read-quorum 1", [3, 2, 1], "eventual", 1),
        ("--preset majority", [3, 2, 2], "strong", 0),
        ("--preset read-heavy", [3, 3, 1], "strong", 2),
    ] {
        let altered = log(first, &format!("alter a --json --replicas 3 {flags}")).json();
        assert_eq!(altered["quorums"]["consistency"], consistency);
        assert_eq!(altered["quorums"]["risks"].as_array().unwrap().len(), risks, "{altered}");
        assert_eq!([altered, log(first, "describe a --json").json()].map(sizes), [wanted; 2]);
    }
    first.run_with(&["produce", "a"], b"1\n").text();
    for node in &cluster.nodes {
        assert_eq!(run_on_node(node, &["consume", "a", "--read-level", "quorum"]).text(), "1\n");
    }

    let until_read_heavy = |cluster: &Cluster| {
        eventually(|| {
            let described = log(&cluster.nodes[0], "describe a --json");
            described.code == 0 && sizes(described.json()) == [3, 3, 1]
        });
    };
    cluster.nodes.drain(..).for_each(RunningTestServer::kill);
    cluster.nodes = (0..3).map(|node| cluster.serve(node)).collect();
    until_read_heavy(&cluster);
    let [saved, data] = ["saved", "0"].map(|it| place.path().join(it).to_str().unwrap().to_owned());
    run_on_node(&cluster.nodes[0], &["backup", &saved]).text();
    drop(cluster);
    run(&["restore", &saved, "--data-dir", &data]).text();
    until_read_heavy(&Cluster::three_in(place));
}

#[test]
fn a_space_has_its_keys_after_the_death_of_each_leader() {
    let mut cluster = Cluster::three();
    run_on_node(
        &cluster.nodes[0],
        &["kv", "create", "s", "--durability", "synced", "--partitions", "6"],
    )
    .text();
    let keys: Vec<_> = (0..12).map(|key| key.to_string()).collect();
    for dead in [2, 1] {
        let value = format!("before {dead} died\n");
        for key in &keys {
            // A write that is interrupted by a leader change returns an error, and the caller must retry it.
            while run_on_node(&cluster.nodes[dead], &["kv", "put", "s", key, value.trim()]).code
                != 0
            {}
        }
        cluster.nodes.remove(dead).kill();
        for key in &keys {
            assert_eq!(run_on_node(&cluster.nodes[0], &["kv", "get", "s", key]).text(), value);
        }
        cluster.nodes.insert(dead, cluster.serve(dead));
    }
}

#[test]
fn the_last_node_is_backed_up_and_its_restore_gets_its_replicas_again() {
    let replicas = |node: &RunningTestServer, log: &str| {
        let partition = run_on_node(node, &["partition", "describe", log, "0", "--json"]).json();
        partition["replicas"].as_array().unwrap().clone()
    };
    let (mut cluster, place) = (Cluster::three(), tempfile::tempdir().unwrap());
    let [saved, data] = ["saved", "0"].map(|it| place.path().join(it).to_str().unwrap().to_owned());
    let first = &cluster.nodes[0];
    run_on_node(first, &["log", "create", "a", "--partitions", "1"]).text();
    run_on_node(first, &["obelisk", "create", "orders"]).text();
    run_on_node(first, &["obelisk", "next", "orders"]).text();
    first.run_with(&["produce", "a"], b"1\n2\n3\n").text();
    eventually(|| replicas(first, "a").iter().all(|it| it["committed"] == 3));
    cluster.nodes.drain(1..).for_each(RunningTestServer::kill);
    cluster.until(|members| members[1..].iter().all(|it| it["health"] != "alive"));
    let backup = run_on_node(&cluster.nodes[0], &["backup", &saved]);
    assert!(backup.stderr.contains("newest records"), "{}", backup.stderr);
    assert!(backup.text().contains("3 records"));
    let onto_earlier = run_on_node(&cluster.nodes[0], &["backup", &saved]).failed(1);
    assert!(onto_earlier.contains("new directory"), "{onto_earlier}");

    // After a crash, the node no longer knows which records are committed. The backup must not conclude from this that
    // the log is empty.
    cluster.nodes.drain(..).for_each(RunningTestServer::kill);
    cluster.nodes.push(cluster.serve(0));
    cluster.until(|members| {
        members[1..].iter().all(|it| it["health"] == "gone" || it["health"] == "silent")
    });
    let again = run_on_node(&cluster.nodes[0], &["backup", &format!("{saved}-again")]);
    let is_whole = again.code == 0 && String::from_utf8_lossy(&again.stdout).contains("3 records");
    assert!(is_whole || again.code == 1 && again.stderr.contains("3 of a"), "{again:?}");
    drop(cluster);

    run(&["restore", &saved, "--data-dir", &data]).text();
    let cluster = Cluster::three_in(place);
    let first = &cluster.nodes[0];
    eventually(|| replicas(first, "a").iter().filter(|it| it["committed"] == 3).count() == 3);
    assert!(run_on_node(first, &["obelisk", "next", "orders"]).failed(1).contains("raise"));
    run_on_node(first, &["obelisk", "raise", "orders", "1"]).text();
    assert_ne!(run_on_node(first, &["obelisk", "next", "orders"]).text().trim(), "1");
}

#[test]
fn a_log_without_its_write_quorum_stops_no_backup_and_can_be_deleted() {
    let (mut cluster, place) = (Cluster::three(), tempfile::tempdir().unwrap());
    let first = &cluster.nodes[0];
    run_on_node(first, &["log", "create", "two", "--partitions", "3", "--replicas", "2"]).text();
    first.run_with(&["produce", "two", "--partition", "0"], b"1\n").text();
    replicate(first, "1\n2\n3\n");
    let leader =
        run_on_node(first, &["partition", "describe", "two", "0", "--json"]).json()["leader"]
            .clone();
    run_on_node(first, &["partition", "transfer", "two", "0", "--to", &leader.to_string()]).text();
    let at = cluster.nodes.iter().position(|node| node.ready["node"] == leader).unwrap();
    cluster.nodes.remove(at).kill();
    let first = &cluster.nodes[0];
    eventually(|| first.run(&["log", "describe", "two", "--timeout", "3s"]).code != 0);
    let saved = place.path().join("saved");
    let backup = first.run(&["backup", saved.to_str().unwrap(), "--timeout", "5s"]);
    assert!(String::from_utf8_lossy(&backup.stdout).contains("3 records"), "{backup:?}");
    assert!(backup.failed(1).contains("incomplete: partition two/"));
    let verified = crate::process::run(&["backup", "verify", saved.to_str().unwrap()]);
    assert!(verified.failed(1).contains("incomplete: partition two/"));
    let data = place.path().join("restored");
    let restored = crate::process::run(&[
        "restore",
        saved.to_str().unwrap(),
        "--data-dir",
        data.to_str().unwrap(),
    ]);
    assert!(restored.stderr.contains("incomplete: partition two/"), "{restored:?}");
    run_on_node(first, &["log", "delete", "two", "--yes"]).text();
}

#[test]
fn a_backup_of_a_restarted_survivor_has_every_record_or_fails() {
    let (mut cluster, place) = (Cluster::three(), tempfile::tempdir().unwrap());
    replicate(&cluster.nodes[0], "1\n2\n3\n");
    cluster.nodes.drain(..).for_each(RunningTestServer::kill);
    let survivor = cluster.serve(2);
    eventually(|| {
        survivor.run(&["log", "create", "b", "--timeout", "2s"]).stderr.contains("cut off")
    });
    let backup = survivor.run(&["backup", place.path().join("saved").to_str().unwrap()]);
    if backup.code == 0 {
        assert!(backup.text().contains("3 records"));
    } else {
        assert!(backup.failed(1).contains("cannot confirm as committed"));
    }
}

#[test]
fn an_offline_repair_does_not_report_the_unchecked_replicas_of_a_member_as_intact() {
    let mut cluster = Cluster::three();
    replicate(&cluster.nodes[0], "1\n");
    cluster.nodes.remove(2).stop();
    let shown = run(&["inspect", &cluster.data(2)]).text();
    assert!(shown.contains("(a cluster's log)"), "{shown}");
    let message = run(&["inspect", &cluster.data(2), "--repair", "--yes"]).failed(1);
    assert!(message.contains("pyralog log scrub"), "{message}");
}

/// Creates the log `a` with these lines, and waits until all three replicas have them.
fn replicate(node: &RunningTestServer, lines: &str) {
    run_on_node(node, &["log", "create", "a", "--partitions", "1"]).text();
    node.run_with(&["produce", "a", "--acks", "all"], lines.as_bytes()).text();
    wait_for_replicas(node, lines.lines().count());
}

fn wait_for_replicas(node: &RunningTestServer, end: usize) {
    let has_all = || {
        let listed = run_on_node(node, &["partition", "list", "a", "--json"]).json();
        listed["partitions"][0]["replicas"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|it| it["end"] == end)
            .count()
            == 3
    };
    assert!((0..10_000).any(|_| has_all()), "the replicas do not catch up");
}

#[test]
fn a_member_with_an_empty_directory_does_not_start_as_a_server_of_its_own() {
    let data = tempfile::tempdir().unwrap();
    for setting in ["cluster.listen=0.0.0.0:0", "cluster.seeds=localhost:1", "server.cluster_id=7"]
    {
        let refused =
            run(&["serve", "--data-dir", data.path().to_str().unwrap(), "--set", setting])
                .failed(1);
        assert!(refused.contains("is empty") && refused.contains("cluster join"), "{refused}");
        assert_eq!(std::fs::read_dir(data.path()).unwrap().count(), 0);
    }
    let init = ["cluster", "init", "--json", "--data-dir", data.path().to_str().unwrap()];
    assert_eq!(run(&[&init[..], &["--set", "server.cluster_id=7"]].concat()).json()["cluster"], 7);
    let served = RunningTestServer::start(
        data.path(),
        &["--set", "server.cluster_id=7", "--set", "cluster.listen=127.0.0.1:0"],
    );
    assert_eq!(served.ready["cluster"], 7);
}

#[test]
fn the_last_node_of_three_recovers_the_cluster_and_reports_what_may_be_lost() {
    let mut cluster = Cluster::three();
    let first = &cluster.nodes[0];
    run_on_node(first, &["obelisk", "create", "orders"]).text();
    assert_eq!(run_on_node(first, &["obelisk", "next", "orders"]).text(), "1\n");
    replicate(first, "one\ntwo\n");
    run_on_node(first, &["log", "create", "signed", "--partitions", "1", "--integrity", "signed"])
        .text();
    let data = cluster.data(2);
    let recover =
        |flags: &[&str]| run(&[&["cluster", "recover", "--data-dir", &data], flags].concat());
    assert!(recover(&["--force"]).failed(1).contains("is in use"));
    cluster.nodes.drain(..).for_each(RunningTestServer::kill);

    let report = recover(&[]).text();
    assert!(
        report.contains("from offset 2 on") && report.contains("Nothing has changed"),
        "{report}"
    );
    let report = recover(&["--force", "--json"]).json();
    assert_eq!(report["removed"], serde_json::json!(["node-0", "node-1"]));
    assert!(recover(&["--force"]).failed(1).contains("nothing to recover"));

    cluster.nodes.push(cluster.serve(2));
    let survivor = &cluster.nodes[0];
    survivor.run_with(&["produce", "a"], b"three\n").text();
    // A checkpoint must not wait for the removed majority.
    survivor.run_with(&["produce", "signed"], b"one\n").text();
    let describe = || run_on_node(survivor, &["log", "describe", "signed", "--json"]).json();
    eventually(|| describe()["partitions"][0]["tree"]["checkpoint_end"] == 1);
    assert!(run_on_node(survivor, &["obelisk", "next", "orders"]).failed(1).contains("raise"));
    run_on_node(survivor, &["obelisk", "raise", "orders", "9000000"]).text();
    assert_eq!(run_on_node(survivor, &["obelisk", "next", "orders"]).text(), "9000001\n");
    assert_eq!(cluster.serve(0).wait().0, 0, "a former member that returns stops");

    for node in 3..5 {
        cluster.join(node, &cluster.token).text();
        cluster.nodes.push(cluster.serve(node));
    }
    cluster.until(|members| members.len() == 3 && members.iter().all(|it| it["voter"] == true));
    wait_for_replicas(&cluster.nodes[0], 3);
    assert_eq!(run_on_node(&cluster.nodes[2], &["consume", "a"]).text(), "one\ntwo\nthree\n");
}

#[test]
fn nodes_that_all_have_new_addresses_find_each_other_through_seeds() {
    let mut cluster = Cluster::three();
    replicate(&cluster.nodes[0], "one\n");
    let status = run_on_node(&cluster.nodes[0], &["cluster", "status", "--json"]).json();
    let old =
        status["members"].as_array().unwrap().iter().map(|it| it["address"].as_str().unwrap());
    // Each node reuses its previous port.
    let new: Vec<_> = old.map(|address| address.replace("127.0.0.1", "127.0.0.2")).collect();
    cluster.nodes.drain(..).for_each(RunningTestServer::kill);

    let seeds = format!("cluster.seeds={}", new.join(","));
    for node in 0..3 {
        let flags = ["--set", "cluster.listen=127.0.0.2:0", "--set", &seeds, "--http", "off"];
        cluster.nodes.push(RunningTestServer::start(&cluster.path(node), &flags));
    }
    cluster.until(|members| {
        members.len() == 3 && members.iter().zip(&new).all(|(it, new)| it["address"] == *new)
    });
    cluster.nodes[1].run_with(&["produce", "a"], b"two\n").text();
    assert_eq!(run_on_node(&cluster.nodes[2], &["consume", "a"]).text(), "one\ntwo\n");
}

#[test]
fn nodes_reach_each_other_by_host_name() {
    let mut cluster = Cluster::three();
    cluster.nodes.drain(..).for_each(RunningTestServer::kill);
    for node in 0..3 {
        let flags = [
            "--set",
            "cluster.listen=127.0.0.1:0",
            "--set",
            "cluster.advertised=localhost",
            "--http",
            "off",
        ];
        cluster.nodes.push(RunningTestServer::start(&cluster.path(node), &flags));
    }
    let is_named = |it: &Value| it["address"].as_str().unwrap().starts_with("localhost:");
    cluster.until(|members| members.len() == 3 && members.iter().all(is_named));
    replicate(&cluster.nodes[0], "one\n");
}

#[test]
fn replicas_in_memory_keep_records_and_keys_when_their_leader_is_killed() {
    let mut cluster = Cluster::three();
    let first = &cluster.nodes[0];
    run_on_node(first, &["log", "create", "a", "--memory", "--replicas", "3"]).text();
    run_on_node(
        first,
        &["kv", "create", "s", "-d", "memory", "--partitions", "1", "--replicas", "3"],
    )
    .text();
    for log in ["a", "s"] {
        run_on_node(first, &["partition", "transfer", log, "0", "--to", "node-2"]).text();
    }
    first.run_with(&["produce", "a"], b"1\n2\n").text();
    run_on_node(first, &["kv", "put", "s", "key", "value"]).text();
    cluster.nodes.pop().unwrap().kill();
    assert_eq!(run_on_node(&cluster.nodes[0], &["consume", "a"]).text(), "1\n2\n");
    assert_eq!(run_on_node(&cluster.nodes[0], &["kv", "get", "s", "key"]).text(), "value\n");
}
