//! Tests clusters whose nodes run adjacent releases, and the import of an earlier release's state.

use pyralog_client::{ClientError, LogConfig, Offset, ProducerConfig};
use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_log::ids::PartitionId;
use pyralog_replication::members::NodeLimits;
use pyralog_shard::Server;
use pyralog_shard::data_dir::offline::recover::{RecoveryMode, recover};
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
fn the_epochs_in_the_group_of_a_copyset_are_imported() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("0");
    let standalone = start(&data);
    client(&standalone).create_log("a", LogConfig::default()).unwrap();
    produce(&standalone).unwrap();
    standalone.shutdown().unwrap();
    let servers = three_with(folder.path(), |_, config| config.cluster.feature_level = 5);
    client(&servers[0]).set_replicas("a", 3, 0).unwrap();
    for server in servers {
        server.shutdown().unwrap();
    }
    // At this feature level, a recovery stores a much later epoch in the group of the copyset.
    recover(&data, RecoveryMode::Force).unwrap().unwrap();

    let server = start(&data);
    assert_eq!(until(|| produce(&server).ok()).get(), 1);
    let epoch = client(&server).list_replicas("a").unwrap().partitions[0].epoch;
    assert!(epoch.get() > 1 << 16, "{epoch}");
}

fn produce(server: &Server) -> Result<Offset, ClientError> {
    let mut producer = client(server).producer("a", ProducerConfig::default())?;
    Ok(producer.send(pyralog_client::Record::new(b"record"))?.wait()?.offset)
}
