//! Tests large values, and large collections across a restart.

use std::collections::BTreeMap;

use fastrand::Rng;
use pyralog_wire::resp::Reply;

use super::Partition;
use super::recovery::{contents, empty, loaded, records};

#[track_caller]
fn assert_restarts_equal(partition: &mut Partition) {
    for is_compacted in [false, true] {
        assert!(
            contents(&mut loaded(partition, is_compacted)) == contents(partition),
            "{is_compacted}"
        );
    }
}

/// Returns the number of records that compaction would keep.
fn live_records(partition: &Partition) -> usize {
    let mut alive = BTreeMap::new();
    records(&partition.log, |_, record| {
        alive.insert(record.key.unwrap().to_vec(), record.value.is_some());
    });
    alive.into_values().filter(|is_alive| *is_alive).count()
}

#[test]
fn a_small_change_to_a_large_string_writes_little_also_after_a_restart() {
    let mut partition = empty();
    partition.run(&["set", "a", &"v".repeat(5 << 20)]);
    for line in [
        "setbit a 7 1",
        "append a tail",
        "setrange a 2047 xy",
        "expire a 99",
        "bitfield a set u8 80000000 1",
    ] {
        partition = loaded(&partition, true);
        let batches = partition.log.len();
        partition.line(line);
        assert!((1..8192).contains(&partition.log[batches..].concat().len()), "{line}");
    }
    assert_restarts_equal(&mut partition);
    partition.line("set a small");
    assert_eq!(live_records(&partition), 1);
}

#[test]
fn large_elements_survive_a_restart_and_leave_no_pages_behind() {
    let (mut partition, large) = (empty(), "0123456789".repeat(430_000));
    for line in
        ["rpush a x L y", "hset b f 1 g L h 2", "hpexpire b 99 fields 1 g", "xadd c 1-1 f L"]
    {
        let words: Vec<_> = line.split(' ').map(|it| if it == "L" { &large } else { it }).collect();
        assert!(!matches!(partition.run(&words), Reply::Error(_)), "{line}");
    }
    assert_restarts_equal(&mut partition);
    partition = loaded(&partition, true);
    partition.line("del a b c");
    assert_eq!(live_records(&partition), 0);
}

#[test]
fn a_value_that_exceeds_the_reply_is_not_removed() {
    let mut partition = empty();
    partition.line("setrange a 16000000 x");
    assert!(
        matches!(partition.line("getdel a"), Reply::Error(text) if text.ends_with("nothing was changed"))
    );
    partition.line("append a y");
    assert_eq!(loaded(&partition, true).line("getrange a 16000000 -1"), Reply::Bytes(b"xy".into()));
}

#[test]
fn a_long_list_with_changes_in_its_middle_survives_a_restart() {
    let (mut partition, mut rng) = (empty(), Rng::with_seed(1));
    for element in 0..6000 {
        partition.line(&format!("rpush a {element}"));
    }
    for step in 0..600 {
        let at = rng.u16(2900..3100);
        let lines = [
            format!("lset a {at} {at}"),
            format!("lrem a 0 {at}"),
            format!("linsert a after {at} {at}"),
        ];
        partition.line(&lines[step % 3]);
    }
    assert_restarts_equal(&mut partition);
    // The key's record now follows all elements.
    partition.line("rename a b");
    assert_restarts_equal(&mut partition);
}

#[test]
fn a_small_hash_keeps_its_order_when_its_sort_keys_run_out() {
    let mut partition = empty();
    partition.line("hset a first 1 second 2 0 v");
    for field in 0..66_000 {
        partition.line(&format!("hset a {} v", field + 1));
        partition.line(&format!("hdel a {field}"));
    }
    partition.line("hset a z 1 y 2 z 3 first 4");
    assert_restarts_equal(&mut partition);
}
