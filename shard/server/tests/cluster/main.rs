//! Tests of a three-node cluster, whose records must survive the loss of one node.
#![expect(clippy::unwrap_used, reason = "a test binary")]

mod accounts;
mod chain;
mod conditional;
mod counters;
mod divergence;
mod erasure;
mod forwarding;
mod kafka;
mod levels;
mod memory;
mod proofs;
mod releases;
mod repair;
mod rollback;
mod stripes;
mod tiered;
mod transactions;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientConfig, ClusterNode, ConsumerConfig, LogChanges, LogConfig, ProducerConfig, Record,
    StartFrom, Stop,
};
use pyralog_shard::data_dir::membership::{self, JoiningNode};
use pyralog_shard::data_dir::offline::recover::{RecoveryMode, recover_replicas};
use pyralog_shard::{DataConfig, Server, ServerConfig, TierConfig};

fn start(data: &Path) -> Server {
    start_with(data, |_| {})
}

/// Starts a node with a modified configuration.
fn start_with(data: &Path, change: impl FnOnce(&mut ServerConfig)) -> Server {
    let mut config = config(data);
    change(&mut config);
    Server::start(config).unwrap()
}

/// Lets a stopped node notice that its replicas have lost their files, and accepts that loss.
fn accept_loss(data: &Path) {
    start(data).shutdown().unwrap();
    assert!(!recover_replicas(data, RecoveryMode::Force).unwrap().unwrap().is_empty());
}

fn config(data: &Path) -> ServerConfig {
    let mut config = ServerConfig {
        listen: ([127, 0, 0, 1], 0).into(),
        http: None,
        shards: 1,
        pin: false,
        spin: Duration::ZERO,
        data: DataConfig::Dir(data.into()),
        checkpoint_interval: Duration::from_millis(10),
        ..ServerConfig::default()
    };
    config.cluster.listen = ([127, 0, 0, 1], 0).into();
    // All nodes share this object store, if the test has created it.
    let store = data.with_file_name("store");
    if store.exists() {
        config.tier = Some(TierConfig::new(format!("file://{}", store.display())));
        config.housekeeping.interval = Duration::from_millis(10);
    }
    config
}

fn client(server: &Server) -> Client {
    let config = ClientConfig { name: "test".into(), ..ClientConfig::default() };
    Client::connect([server.addresses().listen.to_string()], config).unwrap()
}

/// Starts a cluster of three nodes in this process.
fn three(folder: &Path) -> Vec<Server> {
    three_with(folder, |_, _| {})
}

/// Starts a cluster of three nodes, and applies `change` to each node's configuration.
fn three_with(folder: &Path, change: impl Fn(usize, &mut ServerConfig)) -> Vec<Server> {
    let data = |node: usize| folder.join(node.to_string());
    let founded = membership::found(&data(0)).unwrap();
    let start = |node| start_with(&data(node), |config| change(node, config));
    let mut servers = vec![start(0)];
    for node in 1..3 {
        let joining = JoiningNode::begin(&data(node)).unwrap();
        let info = ClusterNode {
            node: joining.node(),
            name: format!("node-{node}"),
            rack: String::new(),
            address: String::new(),
            shards: Vec::new(),
            key: joining.key(),
            level: membership::FEATURE_LEVEL,
        };
        let joined = until(|| client(&servers[0]).join_cluster(&founded.token, info.clone()).ok());
        joining.finish(&joined).unwrap();
        servers.push(start(node));
    }
    let is_complete = || {
        let cluster = client(&servers[0]).describe_cluster().ok()?;
        cluster.members.iter().all(|member| member.is_voter).then_some(())
    };
    until(is_complete);
    servers
}

/// Returns the value of one of a node's metrics.
fn metric(server: &Server, name: &str) -> u64 {
    let mut stream = TcpStream::connect(server.addresses().http.unwrap()).unwrap();
    stream
        .write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let values = answer.lines().filter_map(|line| line.strip_prefix(name)?.rsplit(' ').next());
    values.map(|value| value.parse::<u64>().unwrap()).sum()
}

/// Calls `found` until it returns a value. There is no sleep, because each call is a blocking request to a server.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "the deadline of a wait for real servers")]
fn until<T>(mut found: impl FnMut() -> Option<T>) -> T {
    let began = std::time::Instant::now();
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(began.elapsed().as_secs() < 180, "the cluster did not reach the expected state");
    }
}

#[test]
fn records_survive_the_loss_of_a_node() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let client = client(&servers[1]);
    client.create_log("a", LogConfig { partitions: 3, ..LogConfig::default() }).unwrap();
    let mut producer = client.producer("a", ProducerConfig::default()).unwrap();
    for number in 0..1000 {
        producer.send_detached(Record::new(format!("{number}").as_bytes())).unwrap();
    }
    producer.flush().unwrap();
    let lost = servers.remove(0);
    lost.shutdown().unwrap();
    for number in 1000..2000 {
        producer.send_detached(Record::new(format!("{number}").as_bytes())).unwrap();
    }
    producer.flush().unwrap();
    let config = ConsumerConfig {
        from: StartFrom::Earliest,
        stop: Stop::AtEnd,
        ..ConsumerConfig::default()
    };
    let mut consumer = client.consumer("a", config).unwrap();
    let mut found = 0;
    while let Some(batch) = consumer.next().unwrap() {
        found += batch.len();
    }
    assert_eq!(found, 2000);
}

#[test]
fn all_leaders_go_by_an_altered_log_when_the_answer_comes() {
    let folder = tempfile::tempdir().unwrap();
    let servers = three(folder.path());
    let clients: Vec<_> = servers.iter().map(client).collect();
    clients[0].create_log("a", LogConfig { partitions: 3, ..LogConfig::default() }).unwrap();
    for hours in 1..=10 {
        let age_ms = hours * 3_600_000;
        let changes = LogChanges { retention_ms: Some(age_ms), ..LogChanges::default() };
        clients[0].alter_log("a", changes).unwrap();
        let partitions = clients[0].list_replicas("a").unwrap().partitions;
        let leaders: Vec<_> = partitions.iter().filter_map(|partition| partition.leader).collect();
        for client in &clients {
            let node = client.describe_cluster().unwrap().node;
            let age = client.describe_log("a").unwrap().config.retention.age_ms;
            assert!(age == age_ms || !leaders.contains(&node), "{age} of {age_ms} at node {node}");
        }
    }
}

#[test]
fn a_stranger_cannot_say_where_a_member_is() {
    let folder = tempfile::tempdir().unwrap();
    let servers = three(folder.path());
    let mut member = client(&servers[0]).describe_cluster().unwrap().members.remove(1).node;
    member.address = "elsewhere:7500".into();
    for server in &servers {
        // The join must also fail through a node that forwards it to the leader.
        let refused = client(server).join_cluster("guessed", member.clone()).unwrap_err();
        assert!(refused.to_string().contains("the token is not valid for"), "{refused}");
    }
}

#[test]
fn a_node_that_is_left_alone_sends_clients_to_the_others() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three(folder.path());
    let alone = servers.pop().unwrap();
    let client = client(&alone);
    client.create_log("a", LogConfig { partitions: 3, ..LogConfig::default() }).unwrap();
    for server in servers {
        server.shutdown().unwrap();
    }
    // A shard number is the node's number times 256, plus the core index.
    let is_elsewhere = |shard: &u16| *shard / 256 != 2;
    until(|| client.metadata("a").ok()?.shards.iter().all(is_elsewhere).then_some(()));
}

#[test]
fn nodes_that_were_all_off_find_each_other_on_the_ports_that_they_had() {
    let folder = tempfile::tempdir().unwrap();
    let servers = three(folder.path());
    client(&servers[0]).create_log("a", LogConfig::default()).unwrap();
    for server in servers {
        server.shutdown().unwrap();
    }
    let servers: Vec<Server> =
        (0..3).map(|node| start(&folder.path().join(node.to_string()))).collect();
    let mut producer = client(&servers[0]).producer("a", ProducerConfig::default()).unwrap();
    producer.send_detached(Record::new(b"again")).unwrap();
    producer.flush().unwrap();
}
