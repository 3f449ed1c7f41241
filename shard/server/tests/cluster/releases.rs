//! Tests clusters whose nodes run adjacent releases. The other nodes must reject any request that one node cannot
//! support.

use pyralog_client::{LogConfig, Quorums, ReplicationMode};
use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_log::ids::PartitionId;
use pyralog_replication::members::NodeLimits;
use pyralog_shard::Server;
use pyralog_wire::ErrorCode;
use pyralog_wire::message::{Acks, Append};

use crate::forwarding::call_node_once;
use crate::{client, start, three_with, until};

#[test]
fn nodes_heed_the_limits_of_an_older_one_until_it_is_upgraded() {
    let folder = tempfile::tempdir().unwrap();
    let older = NodeLimits { batch_bytes: 1 << 20, partitions: 4 };
    let mut servers = three_with(folder.path(), |node, config| {
        if node == 0 {
            config.cluster.abilities = older;
        }
    });
    let create = |partitions| {
        let config = LogConfig { partitions, ..LogConfig::default() };
        client(&servers[1]).create_log("a", config)
    };
    let refused = create(5).unwrap_err().to_string();
    assert!(refused.contains("an older node of the cluster supports at most 4"), "{refused}");
    let log = create(4).unwrap().id;

    let batch = |bytes| {
        let mut builder = RowsBuilder::new(BuilderConfig::default());
        builder.push(&Record { value: Some(&vec![7; bytes]), ..Record::default() }).unwrap();
        builder.finish(None).unwrap()
    };
    let append = |server: &Server, batch: &[u8]| {
        let partition = PartitionId::new(1);
        let append = Append { log, partition, durability: None, acks: Acks::Quorum };
        call_node_once(server, append, batch).map(drop)
    };
    for server in &servers {
        let transient = [ErrorCode::Busy, ErrorCode::DeadlineExceeded];
        let refused = until(|| {
            append(server, &batch(1 << 20))
                .err()
                .filter(|it| !transient.iter().any(|code| it.is(*code)))
        });
        assert!(refused.is(ErrorCode::BatchTooLarge), "{refused}");
        until(|| append(server, &batch(1 << 19)).ok());
    }

    servers.remove(0).shutdown().unwrap();
    servers.push(start(&folder.path().join("0")));
    until(|| append(&servers[0], &batch(1 << 20)).ok());
}

#[test]
fn read_quorums_and_chains_wait_until_the_last_node_is_upgraded() {
    let folder = tempfile::tempdir().unwrap();
    let mut servers = three_with(folder.path(), |node, config| {
        if node == 0 {
            config.cluster.feature_level = Quorums::FEATURE_LEVEL - 1;
        }
    });
    let client = client(&servers[1]);
    client.create_log("a", LogConfig::default()).unwrap();
    let settings = [(Quorums::PROPERTY, "3/2/1"), (ReplicationMode::PROPERTY, "chain")];
    for (name, value) in settings {
        let refused = client.set_log_property("a", name, Some(value)).unwrap_err();
        assert_eq!(refused.code(), Some(ErrorCode::InvalidConfig), "{refused}");
    }
    servers.remove(0).shutdown().unwrap();
    servers.push(start(&folder.path().join("0")));
    for (name, value) in settings {
        until(|| client.set_log_property("a", name, Some(value)).ok());
    }
}
