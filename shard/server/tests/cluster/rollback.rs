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
    // The node may have stored a disk clock that is one higher than the value that it last reported.
    let (copied, current) = (until(clock) + 2, start(&data));
    until(|| clock().filter(|clock| *clock > copied));
    current.shutdown().unwrap();

    let stopped = start(&copy).join().unwrap_err();
    assert!(stopped.to_string().contains("is an old copy"), "{stopped}");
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
    let members = || client(&servers[0]).describe_cluster().unwrap().members;
    let seeds: Vec<String> =
        members().iter().map(|it| it.node.address.replace("127.0.0.1", "127.0.0.2")).collect();
    for server in servers.drain(..) {
        server.shutdown().unwrap();
    }
    // Two nodes move to a new IP address, keep their ports, and find each other through the seeds. The third node gets
    // no seeds.
    let moved = |node| {
        start_with(&data(node), |config| {
            config.cluster.listen = ([127, 0, 0, 2], 0).into();
            config.cluster.seeds.clone_from(&seeds);
        })
    };
    servers.extend([moved(0), moved(1)]);
    let has_moved = |member: &&ClusterMember| member.node.address.starts_with("127.0.0.2");
    let moved_count = || {
        Some(client(&servers[1]).describe_cluster().ok()?.members.iter().filter(has_moved).count())
    };
    until(|| moved_count().filter(|count| *count == 2));
    // The third node learns the new addresses only from Raft entries, which it accepts once other members have
    // confirmed its disk clock.
    let restarted = start(&data(2));
    let known = || client(&restarted).describe_cluster().ok();
    until(|| known().filter(|it| it.members.iter().filter(has_moved).count() == 2));
}
