//! Tests native transactions and snapshots across failovers.

#[path = "../server/transactions/workload.rs"]
mod workload;

use pyralog_client::blocking::Client;
use pyralog_client::{ClientConfig, LogConfig, Offset, PartitionId, Record, TransactionConfig};
use pyralog_groups::Placement;
use pyralog_groups::limits::COORDINATORS;
use pyralog_log::ids::LogId;
use pyralog_shard::Server;
use pyralog_wire::name::COORDINATORS_LOG;

use crate::{client, three, until};

fn connect(servers: &[Server]) -> Client {
    let addresses = servers.iter().map(|it| it.addresses().listen.to_string());
    Client::connect(addresses, ClientConfig::default()).unwrap()
}

/// Stops the node that coordinates the transactional id `t`, after making it the leader of partition 0 of `a` as well.
fn stop_coordinator(servers: &mut Vec<Server>) {
    let admin = client(&servers[0]);
    let placement =
        Placement { offsets: LogId::new(0), spread: Some((LogId::new(0), COORDINATORS)) };
    let home = placement.home_of("t").partition.get() as usize;
    let leader = until(|| admin.list_replicas(COORDINATORS_LOG).ok()?.partitions[home].leader);
    until(|| admin.move_leader("a", PartitionId::ZERO, Some(leader)).ok());
    let leads = |server: &Server| client(server).describe_cluster().unwrap().node == leader;
    servers.remove(servers.iter().position(leads).unwrap()).shutdown().unwrap();
}

#[test]
fn an_open_transaction_is_committed_after_its_coordinator_and_leader_have_stopped() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let client = connect(&servers);
    client.create_log("a", LogConfig::default()).unwrap();
    let mut producer = client.transactional_producer("t", TransactionConfig::default()).unwrap();
    producer.begin().unwrap();
    producer.send("a", Record::new(b"before")).unwrap();
    let mut group = client.join_group("g", "a").unwrap();
    producer.send_offsets(&mut group, [(PartitionId::ZERO, Offset::new(1))]).unwrap();
    producer.flush().unwrap();
    stop_coordinator(&mut servers);
    producer.send("a", Record::new(b"after")).unwrap();
    producer.commit().unwrap();
    assert_eq!(
        client.snapshot_offsets(&["a"]).unwrap()[0].ends,
        [(PartitionId::ZERO, Offset::new(3))]
    );
    assert!(workload::read(&client, "a").iter().map(|it| &it.2).eq(["before", "after"]));
    assert_eq!(
        client.join_group("g", "a").unwrap().positions(),
        [(PartitionId::ZERO, Offset::new(1))]
    );
}

#[test]
fn no_snapshot_splits_a_concurrent_transaction_across_a_failover() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    workload::check_concurrent_transactions(&connect(&servers), || stop_coordinator(&mut servers));
}
