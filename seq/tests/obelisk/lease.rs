//! Tests of issuing ids under a lease.

use std::path::Path;

use pyralog_runtime::sim::{NodeId, Simulation};
use pyralog_runtime::time;
use pyralog_seq::clock::ClockTrust;
use pyralog_seq::limits::DEAL_COUNT_MAX;
use pyralog_seq::minter_file::{IdGenerator, IdGeneratorError, IdGeneratorOptions};
use pyralog_seq::scarab::ScarabId;

use crate::on_core;

const HOUR_MS: u64 = 3_600_000;

/// Runs a process that takes up to 100 of the largest blocks from one slot as fast as it can, under a lease that ends
/// `lease_ms` after the start. Returns the end of the lease, and the first and the last id.
fn run(world: &Simulation, node: NodeId, lease_ms: u64) -> (u64, ScarabId, ScarabId) {
    on_core(world, node, move || async move {
        let until = u64::try_from(time::unix_us() / 1000).unwrap() + lease_ms;
        let (slots, trust) = ("7".parse().unwrap(), ClockTrust::Bounded);
        let options = IdGeneratorOptions { slots, trust, not_before_unix_ms: 0 };
        let ids = IdGenerator::open(Path::new("/data/ids"), 0, &options).await.unwrap();
        let mut blocks = Vec::new();
        for _ in 0..100 {
            match ids.allocate_leased(DEAL_COUNT_MAX, until).await {
                Ok(block) => blocks.push(block),
                Err(IdGeneratorError::LeaseExpired) => break,
                Err(IdGeneratorError::NotReady(_)) => {}
                Err(error) => panic!("{error}"),
            }
        }
        ids.close().await.unwrap();
        let last = blocks.pop().unwrap();
        let last =
            ScarabId::new(last.slot(), last.first()).nth(u64::from(DEAL_COUNT_MAX) - 1).unwrap();
        (until, ScarabId::new(blocks[0].slot(), blocks[0].first()), last)
    })
}

#[test]
fn a_process_starts_after_all_earlier_ids_even_without_its_high_water_mark() {
    let world = Simulation::new(1);
    let node = world.add_node("obelisk");
    let (.., last) = run(&world, node, HOUR_MS);
    world.wipe(node);
    let (_, first, _) = run(&world, node, HOUR_MS);
    assert!(last < first, "{last} was issued before {first}");
}

#[test]
fn no_id_reaches_the_end_of_the_lease() {
    let world = Simulation::new(2);
    let (until, _, last) = run(&world, world.add_node("obelisk"), 5000);
    assert!((until - 1000..until).contains(&last.time_unix_ms()), "{last} for {until}");
}

#[test]
fn ids_continue_after_the_clock_went_back_and_after_a_long_downtime() {
    let world = Simulation::new(3);
    let node = world.add_node("obelisk");
    let (.., mut last) = run(&world, node, HOUR_MS);
    for jump_hours in [-1, 40 * 24] {
        world.jump_clock(node, jump_hours * 3_600_000_000);
        let (_, first, next) = run(&world, node, 2 * HOUR_MS);
        assert!(last < first, "{last} was issued before {first}");
        last = next;
    }
}
