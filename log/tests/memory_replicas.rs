//! Tests what a replica of an in-memory log remembers across a restart, and how it truncates its log.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::rc::Rc;
use std::sync::{Arc, atomic::AtomicBool, atomic::Ordering};

use pyralog_log::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_log::durability::Durability;
use pyralog_log::ids::{Epoch, LogId, Offset, PartitionId};
use pyralog_log::limits::MEMORY_BYTES_MIN;
use pyralog_log::partition::{
    AppendError, Appended, Completions, ImmediateAppendResult, PartitionConfig, ReplicaError,
    Storage, Ticket,
};
use pyralog_log::partition_file::Partition;
use pyralog_runtime::{MachineConfig, start};

const FIRST: Epoch = Epoch::new(1);
const SECOND: Epoch = Epoch::new(2);

struct Sink;

impl Completions for Sink {
    fn completed(&self, _ticket: Ticket, _outcome: Result<Appended, AppendError>) {}
}

/// Runs `test` on a core, with the configurations of two replicas.
fn run<F: Future<Output = ()> + 'static>(test: fn([PartitionConfig; 2]) -> F) {
    let directory = tempfile::tempdir().unwrap();
    let configs = ["a", "b"].map(|name| {
        let storage = Storage::Memory { bytes_max: MEMORY_BYTES_MIN, ttl: None };
        let config = PartitionConfig::new(LogId::new(1), PartitionId::ZERO, storage);
        PartitionConfig {
            is_replica: true,
            replica_dir: Some(directory.path().join(name)),
            ..config
        }
    });
    let passed = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&passed);
    let machine = start(&MachineConfig::default(), move |_core| {
        let (configs, flag) = (configs.clone(), Arc::clone(&flag));
        async move {
            test(configs).await;
            flag.store(true, Ordering::SeqCst);
        }
    });
    machine.unwrap().join().unwrap();
    assert!(passed.load(Ordering::SeqCst));
}

async fn open(config: &PartitionConfig) -> Partition {
    Box::pin(Partition::open(config.clone(), Rc::new(Sink))).await.unwrap().0
}

async fn restart(partition: &Partition) -> Partition {
    partition.close().await;
    open(partition.config()).await
}

fn append(leader: &Partition, value: &[u8]) -> ImmediateAppendResult {
    let mut builder = RowsBuilder::new(BuilderConfig::default());
    builder.push(&Record { value: Some(value), ..Record::default() }).unwrap();
    leader.append(&builder.finish(None).unwrap(), Durability::Memory, Ticket::default())
}

/// Copies the batch at `offset` to the follower.
async fn copy(leader: &Partition, follower: &Partition, epoch: Epoch, offset: u64) {
    let read = leader.read_appended(Offset::new(offset), 1).await.unwrap();
    follower.append_replicated(epoch, &read.slices[0], Durability::Memory).unwrap();
}

/// Returns the leader of the first epoch with three records in one write group, and a follower with the first of them.
async fn leader_and_follower(configs: &[PartitionConfig; 2]) -> (Partition, Partition) {
    let (leader, follower) = (open(&configs[0]).await, open(&configs[1]).await);
    leader.lead(FIRST).await.unwrap();
    let follower = follower.follow_leader(FIRST, &leader.history(), None).await.unwrap();
    for value in [b"0", b"1", b"2"] {
        assert!(matches!(append(&leader, value), ImmediateAppendResult::Pending));
    }
    copy(&leader, &follower, FIRST, 0).await;
    (leader, follower)
}

#[test]
fn a_restarted_replica_still_rejects_the_leader_of_a_sealed_epoch() {
    run(|configs| async move {
        let (leader, follower) = leader_and_follower(&configs).await;
        follower.seal(FIRST).await.unwrap();
        let result = restart(&follower).await.follow_leader(FIRST, &leader.history(), None).await;
        assert!(matches!(result, Err(ReplicaError::Epoch { current: FIRST, .. })));
        assert!(restart(&leader).await.lead(FIRST).await.is_err());
    });
}

#[test]
fn a_restarted_replica_lacks_records_until_it_has_reached_the_end_of_its_leader() {
    run(|configs| async move {
        let (leader, follower) = leader_and_follower(&configs).await;
        assert!(follower.has_all_acknowledged_records());
        let follower = restart(&restart(&follower).await).await;
        assert_eq!(follower.history().rank(), (Epoch::ZERO, Offset::ZERO));
        let follower = follower.follow_leader(FIRST, &leader.history(), None).await.unwrap();
        for offset in 0..3 {
            assert!(!follower.has_all_acknowledged_records());
            copy(&leader, &follower, FIRST, offset).await;
        }
        assert!(follower.has_all_acknowledged_records());
    });
}

#[test]
fn a_former_leader_truncates_its_log_within_a_write_group() {
    run(|configs| async move {
        let (old, new) = leader_and_follower(&configs).await;
        new.lead(SECOND).await.unwrap();
        assert!(matches!(append(&new, b"other"), ImmediateAppendResult::Pending));
        let old = old.follow_leader(SECOND, &new.history(), None).await.unwrap();
        copy(&new, &old, SECOND, 1).await;
        let bytes = async |partition: &Partition| {
            let read = partition.read_appended(Offset::ZERO, 1 << 20).await.unwrap();
            read.slices.iter().flat_map(|slice| slice.to_vec()).collect::<Vec<_>>()
        };
        assert_eq!((bytes(&old).await, old.history()), (bytes(&new).await, new.history()));
    });
}

#[test]
fn a_leader_rejects_appends_instead_of_evicting_uncommitted_records() {
    run(|configs| async move {
        let (leader, _follower) = leader_and_follower(&configs).await;
        let is_busy = || {
            let result = append(&leader, &vec![7; 100_000]);
            matches!(result, ImmediateAppendResult::Refused(AppendError::Busy))
        };
        assert!((0..15).any(|_| is_busy()));
        assert_eq!(leader.eviction_end(), None);
        leader.commit(FIRST, leader.watermarks().end).unwrap();
        leader.truncate_before(leader.eviction_end().unwrap()).await.unwrap();
        assert!(!is_busy());
    });
}
