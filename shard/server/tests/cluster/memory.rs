//! Tests replicated in-memory spaces on real nodes. The simulation tests the failures that need exact timing.

use pyralog_client::blocking::{Client, Space};
use pyralog_client::{ClientConfig, CreateSpace, KeyChange, Reply, SpaceConfig};
use pyralog_shard::Server;

use crate::{client, start, three, until};

fn connect(servers: &[Server]) -> Client {
    let addresses = servers.iter().map(|it| it.addresses().listen.to_string());
    until(|| Client::connect(addresses.clone(), ClientConfig::default()).ok())
}

fn create(client: &Client) -> Space {
    let create = CreateSpace {
        partitions: 1,
        durability: pyralog_client::Durability::Memory,
        ..CreateSpace::new("s", SpaceConfig::default())
    };
    client.create_replicated_space(create, 3).unwrap();
    client.space("s").unwrap()
}

/// Overwrites a key until the log has been rewritten and truncated.
fn force_rewrite(client: &Client, space: &Space) {
    until(|| {
        space.put(b"filler", &vec![1; 500_000], None).ok()?;
        (client.describe_log("s").ok()?.partitions.first()?.low.get() > 0).then_some(())
    });
}

#[test]
fn keys_of_any_size_survive_a_rewrite_and_a_rolling_restart() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let (admin, large) = (connect(&servers), vec![7; 9 << 20]);
    let space = create(&admin);
    // The value exceeds a batch, so it is written as a log transaction.
    until(|| space.run(&[&[b"set", b"large", &large], &[b"hset", b"hash", b"a", b"1"]]).ok());
    force_rewrite(&admin, &space);
    for node in 0..3 {
        servers.remove(0).shutdown().unwrap();
        servers.push(start(&folder.path().join(node.to_string())));
        let is_refilling = |problem: &String| problem.contains("catching up");
        let has_caught_up = || {
            let replicas = client(&servers[2]).describe_partition("s", 0).ok()?.replicas;
            let problems = client(&servers[2]).health().ok()?.problems;
            let are_equal =
                replicas.len() == 3 && replicas.iter().all(|it| it.end == replicas[0].end);
            (are_equal && !problems.iter().any(is_refilling)).then_some(())
        };
        until(has_caught_up);
    }
    let space = until(|| connect(&servers).space("s").ok());
    let found = until(|| space.read(&[&[b"get", b"large"], &[b"hget", b"hash", b"a"]]).ok());
    assert!(found == [Reply::Bytes(large), Reply::Bytes(b"1".to_vec())]);
}

#[test]
fn a_watcher_does_not_see_the_copies_of_a_rewrite() {
    let folder = tempfile::tempdir().unwrap();
    let servers = three(folder.path());
    let client = connect(&servers);
    let space = create(&client);
    until(|| space.put(b"unchanged", b"1", None).ok());
    let mut watcher = space.watch().unwrap();
    // The watcher reads after each write, so that no truncation overtakes it.
    until(|| {
        space.put(b"filler", &vec![1; 100_000], None).ok()?;
        let changes = watcher.changes().unwrap();
        assert!(changes.iter().all(|it| *it == KeyChange::Set(b"filler".to_vec())), "{changes:?}");
        (client.describe_log("s").ok()?.partitions.first()?.low.get() > 0).then_some(())
    });
}
