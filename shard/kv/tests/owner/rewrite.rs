//! Tests that rewrites bound the log of a replicated in-memory space, and that the log always has the table's state.

use fastrand::Rng;
use pyralog_formats::ids::Offset;
use pyralog_kv::RewriteAction;
use pyralog_wire::message::SpaceConfig;
use pyralog_wire::resp::Reply;

use super::recovery::{command, contents, records};
use super::{NOW_MS, Partition, seeds};

/// A partition whose log is rewritten.
struct Leader {
    partition: Partition,
    /// The number of batches before the start of the current rewrite.
    start: usize,
    truncations: u64,
}

impl Leader {
    fn new() -> Self {
        let partition = Partition::new(SpaceConfig::default(), true, NOW_MS);
        Self { partition, start: 0, truncations: 0 }.fail_over(0)
    }

    /// Returns the next leader, which loads the log.
    fn fail_over(&self, seed: u64) -> Self {
        let Partition { config, ms, log, .. } = &self.partition;
        // The length of the log is the seed of the collection ids, which must differ between leaders.
        let mut partition =
            Partition::with_log(*config, true, *ms, vec![Vec::new(); seed.try_into().unwrap()]);
        partition.log.clone_from(log);
        partition.owner.enable_rewrites(self.log_bytes(), Offset::new(self.truncations));
        records(log, |_, record| partition.owner.replay(record).unwrap());
        while partition.owner.finish_loading().unwrap() {}
        partition.append();
        Self { partition, ..*self }
    }

    fn log_bytes(&self) -> u64 {
        self.partition.log.iter().map(|batch| batch.len() as u64).sum()
    }

    fn step(&mut self) {
        match self.partition.owner.rewrite_log() {
            Some(RewriteAction::MarkStart) => self.start = self.partition.log.len(),
            Some(RewriteAction::TruncateToStart) => {
                self.partition.log.drain(..self.start);
                self.truncations += 1;
            }
            None => {}
        }
        self.partition.append();
    }

    /// Overwrites one of 100 keys of 10 KB. A rewrite of these keys takes many steps.
    fn write_filler(&mut self, number: usize) {
        self.partition.line(&format!("set filler{} {}", number % 100, "v".repeat(10_000)));
    }
}

#[test]
fn a_failover_at_any_step_of_a_rewrite_changes_nothing() {
    for seed in seeds().take(4) {
        let (mut rng, mut leader) = (Rng::with_seed(seed), Leader::new());
        for step in 0..2100 {
            for _ in 0..3 {
                leader.partition.run(&command(&mut rng, step));
            }
            if rng.u16(..1000) == 0 {
                leader.partition.line("flushdb");
            }
            leader.write_filler(step);
            leader.partition.pass(rng.i64(0..3));
            leader.step();
            if rng.u8(..25) == 0 {
                let mut next = leader.fail_over(step as u64 + 1);
                let (found, expected) =
                    (contents(&mut next.partition), contents(&mut leader.partition));
                assert_eq!(found, expected, "seed {seed}, step {step}");
                if rng.u8(..8) == 0 {
                    leader = next;
                }
            }
        }
        assert!(leader.truncations > 5, "seed {seed} has {} rewrites", leader.truncations);
    }
}

#[test]
fn a_collection_that_is_renamed_during_a_rewrite_keeps_its_elements() {
    let mut leader = Leader::new();
    (0..20).for_each(|list| drop(leader.partition.line(&format!("rpush {list}-0 a b c"))));
    let mut step = 0;
    while leader.truncations == 0 {
        for list in 0..20 {
            leader.partition.line(&format!("rename {list}-{step} {list}-{}", step + 1));
        }
        leader.write_filler(step);
        leader.step();
        step += 1;
    }
    let mut next = leader.fail_over(1);
    for list in 0..20 {
        assert_eq!(next.partition.line(&format!("llen {list}-{step}")), Reply::Integer(3));
    }
}

#[test]
fn the_log_stays_within_three_times_the_table_and_shrinks_with_it() {
    let mut leader = Leader::new();
    for step in 0..3000 {
        (0..5).for_each(|at| leader.write_filler(5 * step + at));
        leader.step();
        let table = leader.partition.owner.stats().memory_bytes;
        assert!(leader.log_bytes() < 3 * table + (2 << 20), "{} bytes", leader.log_bytes());
    }
    leader.partition.line("flushdb");
    for _ in 0..100 {
        leader.partition.tidy();
        leader.partition.pass(100);
        leader.step();
    }
    assert!(leader.log_bytes() < 5 << 18, "{} bytes", leader.log_bytes());
    assert!(!leader.partition.owner.has_changes(), "an idle table starts no further rewrite");
}

#[test]
fn a_log_with_only_a_part_of_a_rewrite_loads_as_empty() {
    let mut leader = Leader::new();
    let mut step = 0;
    while leader.truncations == 0 {
        leader.write_filler(step);
        leader.step();
        step += 1;
    }
    assert_eq!(leader.fail_over(1).partition.line("dbsize"), Reply::Integer(100));
    leader.partition.log.truncate(4);
    assert_eq!(leader.fail_over(1).partition.line("dbsize"), Reply::Integer(0));
}
