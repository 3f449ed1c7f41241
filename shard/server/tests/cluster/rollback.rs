//! A node that starts on an old copy of its data directory must not take part in the cluster.

use std::process::Command;

use pyralog_client::ClusterMember;
use pyralog_shard::Server;

use crate::{client, config, start, start_with, three, until};

#[test]
fn an_old_copy_of_a_data_directory_is_refused_and_the_current_one_is_not() {
    let folder = tempfile::tempdir().unwrap();
    let (data, copy) = (folder.path().join("2"), folder.path().join("copy"));
    let mut servers = three(folder.path());
    let node = servers[2].node_id();
    servers.pop().unwrap().shutdown().unwrap();
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    let witness = client(&servers[0]);
    let clock = || Some(witness.describe_health().ok()?.member(node)?.disk_clock);
    // The node may have stored one value more than it has reported.
    let (copied, current) = (until(clock) + 2, start(&data));
    until(|| clock().filter(|clock| *clock > copied));
    current.shutdown().unwrap();

    start(&copy).join().unwrap();
    let refused = Server::start(config(&copy)).map(drop).unwrap_err();
    assert!(refused.to_string().contains("is an old copy"), "{refused}");

    servers.pop().unwrap().shutdown().unwrap();
    let _current = start(&data);
    // This change needs its vote.
    until(|| witness.renew_token().ok());
}

#[test]
fn a_node_whose_peers_have_all_moved_is_confirmed_over_their_connections() {
    let folder = tempfile::tempdir().unwrap();
    let data = |node: usize| folder.path().join(node.to_string());
    let mut servers = three(folder.path());
    servers.pop().unwrap().shutdown().unwrap();
    for node in 0..2 {
        servers.remove(0).shutdown().unwrap();
        let moved = start_with(&data(node), |it| it.cluster.listen = ([127, 0, 0, 2], 0).into());
        let has_moved = |member: &ClusterMember| {
            member.node.node == moved.node_id() && member.node.address.starts_with("127.0.0.2")
        };
        until(|| {
            client(&moved).describe_cluster().ok().filter(|it| it.members.iter().any(has_moved))
        });
        servers.push(moved);
    }
    servers.remove(0).shutdown().unwrap();
    let _restarted = start(&data(2));
    // This change needs its vote.
    until(|| client(&servers[0]).renew_token().ok());
}
