//! Tests which epoch commands take effect, and how they are encoded.

use std::fmt::Write;
use std::slice::from_ref;

use pyralog_log::ids::Timestamp;

use super::*;

fn key(log: u64, partition: u32) -> PartitionKey {
    PartitionKey { log: LogId::new(log), partition: PartitionId::new(partition) }
}

fn quorum(replicas: &[u64], writes: usize) -> Quorum {
    Quorum { replicas: replicas.iter().copied().map(NodeId::new).collect(), writes }
}

fn leadership(epoch: u64, leader: u64, quorums: &[Quorum]) -> Leadership {
    let (epoch, leader) = (Epoch::new(epoch), NodeId::new(leader));
    let (quorums, low) = (quorums.to_vec(), Offset::ZERO);
    Leadership { epoch, leader, incarnation: leader.get() * 100, quorums, low }
}

fn begin(epochs: &mut Epochs, key: PartitionKey, next: Leadership) -> bool {
    let leaders = Leaders([(key, next)].into());
    epochs.apply(&Command::Begin { leaders }.encode()).unwrap()
}

fn establish(epochs: &mut Epochs, key: PartitionKey, epoch: u64) -> bool {
    let epochs_named = [(key, Epoch::new(epoch))].into();
    epochs.apply(&Command::Establish { epochs: epochs_named }.encode()).unwrap()
}

#[test]
fn an_epoch_begins_only_behind_the_one_that_counts() {
    let (mut epochs, one) = (Epochs::default(), [quorum(&[1, 2, 3], 2)]);
    assert!(!begin(&mut epochs, key(7, 0), leadership(2, 1, &one)));
    assert!(begin(&mut epochs, key(7, 0), leadership(1, 1, &one)));
    assert!(!begin(&mut epochs, key(7, 0), leadership(1, 2, &one)), "it has a leader");
    assert_eq!(epochs.get(key(7, 0)), Some(&leadership(1, 1, &one)));
    assert!(begin(&mut epochs, key(7, 0), leadership(2, 2, &one)));
}

#[test]
fn quorum_sets_stay_until_their_epoch_is_established() {
    let (old, new) = (quorum(&[1], 1), quorum(&[1, 2, 3], 2));
    let (mut epochs, at) = (Epochs::default(), key(7, 0));
    let sets = |epochs: &Epochs| epochs.get(at).unwrap().quorums.clone();
    begin(&mut epochs, at, leadership(1, 1, &[old.clone(), new.clone()]));
    begin(&mut epochs, at, leadership(2, 1, from_ref(&new)));
    assert_eq!(sets(&epochs), [old.clone(), new.clone()]);
    assert!(!establish(&mut epochs, at, 1), "epoch 2 may not have what epoch 1 had");
    begin(&mut epochs, at, leadership(3, 1, from_ref(&old)));
    assert_eq!(sets(&epochs), [new, old.clone()], "back to the old one");
    assert!(establish(&mut epochs, at, 3));
    assert_eq!(sets(&epochs), [old]);
    assert!(!establish(&mut epochs, at, 3));
}

#[test]
fn a_deleted_log_leaves_nothing() {
    let (mut epochs, one) = (Epochs::default(), [quorum(&[1], 1)]);
    for at in [key(6, 9), key(7, 0), key(7, u32::MAX), key(8, 0)] {
        begin(&mut epochs, at, leadership(1, 1, &one));
    }
    let forget = Command::RemoveLog { log: LogId::new(7) }.encode();
    assert!(epochs.apply(&forget).unwrap());
    assert_eq!(epochs.iter().map(|(key, _)| key).collect::<Vec<_>>(), [key(6, 9), key(8, 0)]);
}

fn object(base: u64, end: u64) -> RemoteSegment {
    RemoteSegment {
        base: Offset::new(base),
        end: Offset::new(end),
        generation: 5,
        bytes: 4096,
        append_max: Timestamp::new(-1),
        create_max: Timestamp::new(6),
        hash: [0xab; 32],
        is_local: false,
        epoch: Epoch::new(1),
    }
}

fn store(epoch: u64, low: u64, objects: &[RemoteSegment]) -> Vec<u8> {
    let (partition, epoch) = (key(7, 0), Epoch::new(epoch));
    Command::SetObjects { partition, epoch, low: Offset::new(low), objects: objects.to_vec() }
        .encode()
}

#[test]
fn only_the_leader_of_the_epoch_that_counts_changes_what_is_in_the_object_store() {
    let (mut epochs, one, at) = (Epochs::default(), [quorum(&[1, 2, 3], 2)], key(7, 0));
    begin(&mut epochs, at, leadership(1, 1, &one));
    let changed = |epochs: &mut Epochs, command: Vec<u8>| epochs.apply(&command).unwrap();
    assert!(changed(&mut epochs, store(1, 0, &[object(0, 50)])));
    begin(&mut epochs, at, leadership(2, 2, &one));
    assert!(!changed(&mut epochs, store(1, 50, &[object(50, 90)])));
    assert_eq!(epochs.objects(at).unwrap().objects, [object(0, 50)]);
    assert!(changed(&mut epochs, store(2, 50, &[object(40, 90)])));
    assert_eq!(epochs.objects(at).unwrap().objects, [object(40, 90)]);
    assert_eq!(Epochs::restore(&epochs.save()), Ok(epochs.clone()));
    epochs.apply(&Command::RemoveLog { log: LogId::new(7) }.encode()).unwrap();
    assert_eq!(epochs, Epochs::default());
}

fn check(bytes: &[u8], golden: &str) {
    let hex = bytes.iter().fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").unwrap();
        hex
    });
    assert_eq!(hex, golden.replace([' ', '\n'], ""));
}

#[test]
fn golden_commands_and_state() {
    let (mut epochs, sets) = (Epochs::default(), [quorum(&[1, 2, 3], 2)]);
    let behind = Leadership { low: Offset::new(9), ..leadership(1, 2, &sets) };
    let leaders = [(key(7, 0), leadership(1, 2, &sets)), (key(7, 1), behind)];
    let begin = Command::Begin { leaders: Leaders(leaders.into()) }.encode();
    let state = "01000000 0200000000000000 c800000000000000
        01000000 03000000 0100000000000000 0200000000000000 0300000000000000 02000000
        02000000 0700000000000000 00000000 0100000000000000
        0700000000000000 01000000 0100000000000000
        01000000 0700000000000000 01000000 0900000000000000";
    check(&begin, &format!("0101{state}"));
    epochs.apply(&begin).unwrap();
    check(&epochs.save(), &format!("01{state}"));
    assert_eq!(Epochs::restore(&epochs.save()), Ok(epochs));
    let epochs = [(key(7, 1), Epoch::new(3))].into();
    let established = "0102 01000000 0700000000000000 01000000 0300000000000000";
    check(&Command::Establish { epochs }.encode(), established);
    check(&Command::RemoveLog { log: LogId::new(7) }.encode(), "0103 0700000000000000");
    let stored = format!(
        "0104 0700000000000000 00000000 0200000000000000 0300000000000000 01000000 0900000000000000 0a00000000000000
        0100000000000000 0500000000000000 0010000000000000 ffffffffffffffff 0600000000000000 {}",
        "ab".repeat(32)
    );
    check(&store(2, 3, &[object(9, 10)]), &stored);
}

#[test]
fn impossible_quorum_sets_are_refused() {
    let apply = |sets: &[Quorum]| {
        let leaders = Leaders([(key(7, 0), leadership(1, 1, sets))].into());
        Epochs::default().apply(&Command::Begin { leaders }.encode())
    };
    assert_eq!(apply(&[]), Err(Malformed::Field("a list of quorum sets")));
    for wrong in [quorum(&[], 0), quorum(&[1, 2], 0), quorum(&[1, 2], 3), quorum(&[2, 1], 1)] {
        assert_eq!(apply(&[wrong]), Err(Malformed::Field("a quorum set")));
    }
}

#[test]
fn ten_thousand_partitions_take_twenty_bytes_each() {
    let sets = [quorum(&[1, 2, 3], 2)];
    let leaders = (0..10_000).map(|at| (key(7, at), leadership(1, u64::from(at % 3), &sets)));
    let begin = Command::Begin { leaders: Leaders(leaders.collect()) }.encode();
    assert!(begin.len() < 201_000, "{} bytes", begin.len());
}

#[test]
fn a_recovery_also_skips_the_epochs_of_a_partition_that_has_none_yet() {
    let mut epochs = Epochs::default();
    begin(&mut epochs, key(1, 0), leadership(1, 1, &[quorum(&[1, 2, 3], 2)]));
    epochs.keep_only(NodeId::new(3), [key(1, 0), key(2, 0)]);
    for (log, epoch) in [(1, RECOVERY_EPOCHS + 1), (2, RECOVERY_EPOCHS)] {
        let expected = Leadership { incarnation: 0, ..leadership(epoch, 3, &[quorum(&[3], 1)]) };
        assert_eq!(epochs.get(key(log, 0)), Some(&expected));
    }
}
