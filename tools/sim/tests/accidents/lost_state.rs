//! Tests that a replica which has lost state is no evidence that a record was never written.

use std::ops::Range;
use std::path::Path;

use pyralog_client::{ClientError, ConsumerConfig, ProducerConfig, Record, Stop};
use pyralog_log::segment::BLOCK_BYTES;
use pyralog_runtime::sim::Crash;
use pyralog_runtime::time;
use pyralog_sim::history::RecordId;
use pyralog_sim::record;
use pyralog_sim::stored::StateLoss;

use crate::cluster::{Cluster, TIMEOUT};

const LOSSES: [StateLoss; 3] =
    [StateLoss::Manifest, StateLoss::Files, StateLoss::SegmentEnd(BLOCK_BYTES)];

fn produce(cluster: &Cluster, sequences: Range<u64>) {
    let produced = cluster.run_client(0, async move |client| {
        let mut producer = client.producer("a", ProducerConfig::default()).await?;
        for sequence in sequences {
            let value = record::encode_to(RecordId { client: 0, sequence }, 0);
            producer.send_detached(Record::new(&value)).await?;
        }
        producer.flush().await
    });
    produced.unwrap();
}

/// Returns the number of records, or `None` if the partition is unavailable.
fn count(cluster: &Cluster, at: usize) -> Option<usize> {
    let counted = cluster.run_client(at, async |client| {
        let reading = async {
            let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
            let (mut consumer, mut count) = (client.consumer("a", config).await?, 0);
            while let Some(batch) = consumer.next().await? {
                count += batch.len();
            }
            Ok::<_, ClientError>(count)
        };
        time::timeout(TIMEOUT, reading).await.ok().transpose()
    });
    counted.ok()?
}

/// Returns a stopped cluster in which nodes 0 and 2 have 200 records, and node 1 has the first 100.
fn with_a_lagging_replica(seed: u64) -> Cluster {
    let mut cluster = Cluster::start(seed, 3);
    cluster.run_client(0, async |client| client.create_log("a", crate::log(1)).await).unwrap();
    produce(&cluster, 0..100);
    cluster.wait(1);
    cluster.crash(1, Crash::Process);
    produce(&cluster, 100..200);
    cluster.wait(2);
    cluster.crash(0, Crash::Process);
    cluster.crash(2, Crash::Process);
    cluster
}

fn inflict(cluster: &Cluster, at: usize, loss: StateLoss) {
    let replica = Path::new("/data/logs/1/0");
    cluster.sim.on_node(cluster.machines[at], || loss.inflict(replica)).unwrap();
}

#[test]
fn a_partition_waits_for_its_complete_replica_and_the_lost_one_recovers() {
    for (seed, loss) in (0..).zip(LOSSES) {
        let mut cluster = with_a_lagging_replica(seed);
        inflict(&cluster, 2, loss);
        // The loss must outlast a restart, and a change of the number of cores.
        for shards in [2, 3, 1] {
            cluster.crash(2, Crash::Power);
            cluster.shards = shards;
            cluster.boot(2);
        }
        cluster.boot(1);
        cluster.wait(8);
        assert_eq!(count(&cluster, 1), None, "{loss:?}");
        assert!(cluster.problems(2).contains("log a partition 0 has lost state"), "{loss:?}");

        cluster.boot(0);
        cluster.wait(10);
        assert_eq!(count(&cluster, 0), Some(200), "{loss:?}");
        assert_eq!(cluster.problems(2), "", "{loss:?}");
        cluster.crash(0, Crash::Process);
        cluster.wait(3);
        assert_eq!(count(&cluster, 2), Some(200), "{loss:?}");
    }
}

#[test]
fn a_partition_whose_write_quorum_has_lost_state_does_not_continue_by_itself() {
    for (seed, loss) in (0..).zip(LOSSES) {
        let mut cluster = with_a_lagging_replica(seed);
        inflict(&cluster, 0, loss);
        inflict(&cluster, 2, loss);
        (0..3).for_each(|at| cluster.boot(at));
        cluster.wait(10);
        assert_eq!(count(&cluster, 1), None, "{loss:?}");
    }
}
