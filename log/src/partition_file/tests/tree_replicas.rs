//! Tests the Merkle checkpoints of several replicas that run on one core. The checkpoints of all leaders form one
//! chain, and no client sees a checkpoint that a later leader might not have.

use super::harness::{PartitionFixture, on_core};
use super::tree::{computed, provable};
use super::*;
use crate::merkle::Node;
use crate::partition::{ReplicaError, TreeError, TreeFault};
use crate::proof::{Checkpoint, NodeKey, Stated};

const FIRST: Epoch = Epoch::new(1);
const SECOND: Epoch = Epoch::new(2);

/// Returns the checkpoint that a leader would sign for the records below `end`.
pub(super) async fn stated(partition: &Partition, end: Offset, epoch: Epoch) -> Stated {
    let root = computed(partition, end).await;
    let checkpoint = Checkpoint {
        cluster: 9,
        log: partition.shell.log,
        partition: partition.shell.partition,
        epoch,
        tree_size: root.size,
        end_offset: end,
        root: *root.node.hash.as_bytes(),
        time: Timestamp::new(1),
        previous: [0; 32],
    };
    checkpoint.sign(&NodeKey::from_seed(&[5; 32])).into()
}

async fn replica(bench: &PartitionFixture, name: &str) -> (PartitionFixture, Partition) {
    let mut bench = provable(bench, name);
    bench.set(|config| config.is_replica = true);
    let partition = bench.open().await.0;
    (bench, partition)
}

/// Appends records to a leader. They are large enough that a few fill a segment.
async fn append(bench: &PartitionFixture, leader: &Partition, until: u64) {
    for number in leader.watermarks().end.get()..until {
        let batch = unsealed(number, 300_000, 1, None);
        assert_eq!(
            bench.submit(leader, &batch, Durability::Synced).0,
            ImmediateAppendResult::Pending
        );
        leader.flush(Durability::Synced).await.unwrap();
    }
}

/// Sends a follower all records that it is missing, and commits them.
async fn ship(leader: &Partition, follower: &Partition, epoch: Epoch) {
    let end = leader.watermarks().end;
    while follower.watermarks().end < end {
        let read = leader.read_appended(follower.watermarks().end, 400_000).await.unwrap();
        let bytes: Vec<u8> = read.slices.iter().flat_map(|slice| slice.to_vec()).collect();
        follower.append_replicated(epoch, &bytes, Durability::Synced).unwrap();
        follower.flush(Durability::Synced).await.unwrap();
    }
    for replica in [leader, follower] {
        replica.commit(epoch, end).unwrap();
    }
}

/// Lets the leader create a checkpoint, stores it on the follower, and publishes it to clients.
async fn publish_next_checkpoint(
    leader: &Partition,
    follower: &Partition,
    epoch: Epoch,
) -> Checkpoint {
    let made = leader.made_checkpoint(epoch).await;
    assert_ne!(leader.tree_status().unwrap().published.map(|it| it.stated()), Some(made));
    follower.keep_checkpoint(epoch, &made).await.unwrap();
    leader.publish_replicated_checkpoint(epoch, &made);
    let status = leader.tree_status().unwrap();
    assert_eq!((status.is_open, status.published.map(|it| it.stated())), (true, Some(made)));
    *made.checkpoint()
}

/// Publishes checkpoints until one covers all committed records, and returns it.
async fn publish_until_committed(
    leader: &Partition,
    follower: &Partition,
    epoch: Epoch,
) -> Checkpoint {
    loop {
        let told = publish_next_checkpoint(leader, follower, epoch).await;
        if told.end_offset == leader.committed() {
            return told;
        }
    }
}

#[test]
fn the_next_leader_goes_on_behind_the_newest_checkpoint_in_records_and_time() {
    on_core(async |bench: PartitionFixture| {
        let ((here, one), (there, two)) =
            (replica(&bench, "one").await, replica(&bench, "two").await);
        one.lead(FIRST).await.unwrap();
        let two = two.follow(FIRST, &one.history()).await.unwrap();
        append(&here, &one, 5).await;
        ship(&one, &two, FIRST).await;
        append(&here, &one, 7).await;
        assert!(
            !one.tree_status().unwrap().is_open,
            "the leader has not yet learned which checkpoint was published before"
        );
        one.lead_checkpoints(FIRST, None).unwrap();
        let before = publish_until_committed(&one, &two, FIRST).await;
        assert_eq!(before.end_offset.get(), 5, "what is final");

        two.lead(SECOND).await.unwrap();
        let one = one.follow(SECOND, &two.history()).await.unwrap();
        assert_eq!(
            one.kept_checkpoint(SECOND).await.unwrap().map(|it| *it.checkpoint()),
            Some(before)
        );
        let late = one.keep_checkpoint(FIRST, &before.into()).await;
        assert!(matches!(late, Err(TreeError::OtherKey { .. })), "it is not signed: {late:?}");
        let late = one.keep_checkpoint(FIRST, &stated(&one, Offset::new(5), FIRST).await).await;
        assert!(matches!(late, Err(TreeError::Replica(ReplicaError::Epoch { .. }))), "{late:?}");

        // The first leader's clock was an hour ahead.
        let before =
            Checkpoint { time: Timestamp::new(before.time.get() + 3_600_000_000), ..before };
        two.lead_checkpoints(SECOND, Some(before)).unwrap();
        append(&there, &two, 9).await;
        ship(&two, &one, SECOND).await;
        let first = publish_next_checkpoint(&two, &one, SECOND).await;
        assert_eq!((first.previous, first.epoch), (before.hash(), SECOND));
        assert!(first.time > before.time && first.end_offset >= before.end_offset);
        append(&there, &two, 10).await;
        ship(&two, &one, SECOND).await;
        let after = publish_until_committed(&two, &one, SECOND).await;
        let sizes = (before.tree_size, after.tree_size);
        let proof = two.prove_consistency(sizes.0, sizes.1).await.unwrap();
        assert_eq!(proof.verify(&before.tree(), &after.tree()), Ok(()));
        one.close().await;
        two.close().await;
        let reopened = here.open().await.0;
        let reopened = reopened.follow(SECOND, &two.history()).await.unwrap();
        assert_eq!(
            reopened.kept_checkpoint(SECOND).await.unwrap().map(|it| *it.checkpoint()),
            Some(after)
        );
        reopened.close().await;
    });
}

#[test]
fn replicas_with_another_tree_keep_and_make_no_checkpoint() {
    on_core(async |bench: PartitionFixture| {
        let ((here, one), (_, two)) = (replica(&bench, "one").await, replica(&bench, "two").await);
        one.lead(FIRST).await.unwrap();
        let two = two.follow(FIRST, &one.history()).await.unwrap();
        append(&here, &one, 3).await;
        ship(&one, &two, FIRST).await;
        let mut other = *stated(&one, Offset::new(3), FIRST).await.checkpoint();
        other.root[0] ^= 1;
        let signed = other.sign(&NodeKey::from_seed(&[5; 32])).into();
        let refused = two.keep_checkpoint(FIRST, &signed).await;
        assert!(
            matches!(refused, Err(TreeError::Stopped(TreeFault::Differs { .. }))),
            "{refused:?}"
        );

        one.lead(SECOND).await.unwrap();
        one.lead_checkpoints(SECOND, Some(other)).unwrap();
        let fault = loop {
            let changed = one.shell.changed.listen();
            match one.tree_status().unwrap().fault {
                Some(fault) => break fault,
                None => changed.await,
            }
        };
        assert!(matches!(fault, TreeFault::Differs { .. }), "{fault}");
        assert!(!one.tree_status().unwrap().is_open);
        one.close().await;
        two.close().await;
    });
}

#[test]
fn a_replica_without_the_first_records_takes_the_nodes_over_from_another() {
    on_core(async |bench: PartitionFixture| {
        let ((here, one), (_, two)) = (replica(&bench, "one").await, replica(&bench, "two").await);
        one.lead(FIRST).await.unwrap();
        let two = two.follow(FIRST, &one.history()).await.unwrap();
        append(&here, &one, 12).await;
        ship(&one, &two, FIRST).await;
        one.lead_checkpoints(FIRST, None).unwrap();
        let before = publish_until_committed(&one, &two, FIRST).await;
        assert_eq!(one.truncate_before(Offset::new(10)).await.unwrap().get(), 10);

        let (there, three) = replica(&bench, "three").await;
        let three = three.follow(FIRST, &one.history()).await.unwrap();
        ship(&one, &three, FIRST).await;
        loop {
            let changed = three.shell.changed.listen();
            if three.is_missing_nodes() {
                break;
            }
            changed.await;
        }
        let told = one.tree_status().unwrap().published.unwrap().stated();
        let kept = three.keep_checkpoint(FIRST, &told).await;
        assert!(matches!(kept, Err(TreeError::Stopped(TreeFault::Incomplete { .. }))), "{kept:?}");
        let read = async |first: u64| -> Option<(Stated, Vec<Node>)> {
            one.nodes_to_copy(first, 5).await.ok()
        };
        assert!(three.copy_tree(read).await.unwrap());
        append(&here, &one, 14).await;
        ship(&one, &two, FIRST).await;
        ship(&one, &three, FIRST).await;
        let after = publish_until_committed(&one, &three, FIRST).await;
        three.close().await;
        let (three, _) = there.open().await;
        let three = three.follow(FIRST, &one.history()).await.unwrap();
        assert_eq!(
            three.kept_checkpoint(FIRST).await.unwrap().map(|it| *it.checkpoint()),
            Some(after)
        );
        let proof = three.prove_consistency(before.tree_size, after.tree_size).await.unwrap();
        assert_eq!(proof.verify(&before.tree(), &after.tree()), Ok(()));
        let located = three.prove(Offset::new(3), after.tree_size).await.unwrap();
        assert!(located.proof.leads(&after.tree(), Offset::new(3), located.leaf));
        for replica in [one, two, three] {
            replica.close().await;
        }
    });
}
