//! Tests the records of partition groups.

use pyralog_log::ids::{Epoch, LogId, Offset, PartitionId, Timestamp};
use pyralog_log::manifest::RemoteSegment;
use pyralog_log::tier::AgreedObjects;
use pyralog_runtime::sim::Crash;

use super::*;
use crate::epochs::Leadership;
use crate::quorum::Quorum;
use crate::raft::encoding::tests::hex_of;
use crate::raft::encoding::{PARTITION_RECORD_VERSION, encode_as};
use crate::raft::store::partitions::records;

fn key(partition: u32) -> PartitionKey {
    PartitionKey { log: LogId::new(7), partition: PartitionId::new(partition) }
}

fn state(term: u64, objects: u64) -> DurableState {
    let (node, epoch) = (NodeId::new(2), Epoch::new(3));
    let object = |base| RemoteSegment {
        base: Offset::new(base),
        end: Offset::new(base + 1),
        generation: 0,
        bytes: 1,
        append_max: Timestamp::new(0),
        create_max: Timestamp::new(0),
        hash: [0; 32],
        is_local: false,
        epoch,
    };
    let list = AgreedObjects { low: Offset::ZERO, objects: (0..objects).map(object).collect() };
    let quorums = vec![Quorum { replicas: vec![node], writes: 1 }];
    let leadership =
        Leadership { epoch, leader: node, incarnation: 4, quorums, low: Offset::new(5) };
    let state = DurableState::imported(vec![node], leadership, (objects > 0).then_some(list));
    DurableState { term, vote: Some(node), ..state }
}

#[test]
fn a_state_keeps_its_bytes() {
    let record = records(key(1), &state(9, 0), &DurableState::default()).remove(0);
    let number = |value: u64| hex_of(&value.to_le_bytes());
    let (zero, one_node) = (number(0), format!("01000000 {}", number(2)));
    let head = format!("02 01 {} 01000000 {} 01 {}", number(7), number(9), number(2));
    let leadership = [3, 2, 4, 5].map(number).concat();
    let entry = format!(
        "{zero} {} 01000000 {one_node} 01 {leadership} 01000000 {one_node} 01000000 {}",
        number(1),
        zero.repeat(4)
    );
    let expected = format!("{head} {entry} 01").replace(' ', "");
    assert_eq!(hex_of(&encode_as(PARTITION_RECORD_VERSION, &record)), expected);
}

#[test]
fn votes_and_object_lists_survive_rewrites_wherever_the_power_fails() {
    const SIZES: Sizes = Sizes { batch_bytes_max: 1024, growth_bytes: 16 << 10 };
    for seed in 0..12 {
        let (host, acknowledged) = (Host::new(seed), Rc::new(Cell::new(0)));
        for life in 0..3 {
            if life < 2 {
                host.sim.crash_after_calls(host.node, 30 + 17 * seed, Crash::Power);
            }
            host.run_process(|| {
                let acknowledged = Rc::clone(&acknowledged);
                async move {
                    let store = try_open(SIZES).await.unwrap();
                    let (found, first) = (store.partitions(), acknowledged.get());
                    assert!(first == 0 || found.len() == 3);
                    for (key, found) in found {
                        assert!(found.term >= first);
                        assert_eq!(found, state(found.term, 5 * u64::from(key.partition.get())));
                    }
                    for term in first + 1..first + 40 {
                        for number in 0..3 {
                            let state = state(term, 5 * u64::from(number));
                            store.save_partition(key(number), Some(state)).unwrap();
                        }
                        store.flushed().await.unwrap();
                        acknowledged.set(term);
                    }
                    store.close().await;
                }
            });
            assert_eq!(host.sim.panics(), [], "seed {seed}, life {life}");
        }
    }
}
