//! A node that starts on an old copy of its data directory must not take part in the cluster.

use std::process::Command;

use pyralog_shard::Server;

use crate::{client, config, start, three, until};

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
