//! Worlds that are the same in every run of the tests. New ones are explored with `pyralog-sim`.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use clap::ValueEnum;
use pyralog_sim::protocols::Workload;
use pyralog_sim::repro;
use pyralog_sim::run::{Outcome, run};
use pyralog_sim::scenario::{Fault, Scenario};

use Fault::{BitRot, Kill, LostWrite, PowerLoss, Restart};

/// Worlds that nobody has picked.
const SEEDS: std::ops::Range<u64> = 1_000_000..1_000_150;

/// Worlds that have shown a fault of the database or of an oracle when the code was another, and the faults that struck there
/// if they were not those of the seed.
const FOUND: &[(u64, &[Fault])] = &[
    // A session was taken from the checkpoint although its batch was lost, so a retry was no new record.
    (135, &[]),
    // A misdirected write was read as what belongs at its place.
    (150, &[]),
    // Damage that showed while an index was made again was skipped.
    (200, &[BitRot, Restart, Kill]),
    // The progress oracle asked for appends that their producer had given up rightly.
    (300, &[BitRot, LostWrite, Kill, PowerLoss]),
    // A write that the device cut twice was given up.
    (529, &[]),
    // An oracle took a refused read for a report that its offsets are gone for good.
    (1_901, &[BitRot, Restart, Kill, PowerLoss]),
    // A raised counter was judged by what was dealt, not by what was listed.
    (2_778, &[]),
    // A log whose creation was not answered was expected on every core.
    (4_005_398, &[]),
    // The lost header of a recycled file made the newest segment look like another's.
    (1_000_328, &[]),
    // A change of a log's level took away what was acknowledged in memory.
    (1_001_210, &[]),
    // Requests on a connection that was reset while it was made waited for their timeout.
    (1_002_676, &[]),
    // The catalog lost its last command, and a new log took over the records of the one that it had made.
    (30_000_662, &[]),
    // The catalog oracle mixed logs from before and after damage.
    (60_000_146, &[BitRot, Kill, PowerLoss, Restart]),
    // A read from a time on skipped records of clients whose clocks differ.
    (70_000_244, &[]),
    // An append that was shown from memory and then refused for want of space was taken for a lie.
    (90_000_643, &[]),
    // A block that was read ahead was answered after the low watermark had passed it.
    (700_000_431, &[]),
    // A clock three seconds back was believed to be impossible.
    (710_001_235, &[]),
    // An answer that came after a disk was replaced was judged by the life after it.
    (710_002_363, &[]),
    // Numbers that a full disk makes a counter skip were taken for lost.
    (710_005_605, &[]),
    // The compaction oracle mixed records that had the same offset one after the other.
    (59_347_091_601, &[]),
    // A tree that could not be read at its opening was said not to exist.
    (274_112_035_384, &[]),
    // The length of a counter's file was called durable before a sync.
    (974_327_520_382, &[]),
];

/// Clusters: one that was not picked, and those that have shown a fault when the code was another.
///
/// - 7: a new member that knew of no log yet said that there was none.
/// - 14: a leader that did not serve yet described a high watermark of before.
/// - 603: replicas whose positions were unknown were taken for equal. It loses a node with its disk.
/// - 20038: replicas that share an object store were compared where one has no files any more.
/// - 42045: readers saw a part of an append, because a replica had caught up so far.
/// - 91433: files of a deleted log came back with a loss of power, and stayed.
/// - 100077: a node that issued numbers again within its former lead knew of no new counter.
const CLUSTERS: [u64; 10] = [1, 7, 14, 603, 20_038, 42_045, 70_177, 70_226, 91_433, 100_077];

/// Clusters that need the whole time of their seeds to show what they have found.
///
/// - 90383: a leader had damaged records that no other replica had, so that none could follow.
/// - 91167: a node that stopped waited for leaders of which it could not hear any more.
const LONG_CLUSTERS: [u64; 2] = [90_383, 91_167];

/// Clusters with Kafka and Redis clients. Together they run every workload and both group protocols, on three and on five nodes.
///
/// - 33: a node that had just joined served clients without a login.
/// - 48: a fenced producer's late batch was committed by the next transaction.
/// - 156: a node that had just started forwarded appends out of order.
/// - 913: an idle leader whose follower refused its commit point never served a linearizable read again.
const PROTOCOLS: [u64; 9] = [1, 2, 5, 6, 14, 33, 48, 156, 913];

/// What a seed means to a cluster, but for a short time: it takes more than all others together.
fn cluster(seed: u64) -> Scenario {
    Scenario { safety: Duration::from_secs(2), ..Scenario::of_cluster(seed) }
}

#[test]
fn what_is_promised_holds_in_every_world() {
    let found = FOUND.iter().map(|(seed, forced)| {
        let mut scenario = Scenario::of_servers(*seed, 1);
        if !forced.is_empty() {
            scenario.faults = forced.iter().copied().collect();
        }
        scenario
    });
    let long = LONG_CLUSTERS.map(Scenario::of_cluster);
    let clusters =
        CLUSTERS.map(cluster).into_iter().chain(long).chain(PROTOCOLS.map(Scenario::of_protocols));
    let scenarios: Vec<_> = found.chain(SEEDS.map(Scenario::draw)).chain(clusters).collect();
    let next = AtomicUsize::new(0);
    let work = || {
        let mut done = Vec::new();
        while let Some(scenario) = scenarios.get(next.fetch_add(1, Ordering::Relaxed)) {
            let outcome = Outcome { histories: Vec::new(), ..run(scenario, false) };
            done.push((scenario, outcome));
        }
        done
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let running: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        running.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    let failed = outcomes.iter().filter_map(|(scenario, outcome)| {
        let violation = outcome.violations.first()?;
        Some(format!("{violation}\n  {scenario}\n  {}", repro::line(scenario)))
    });
    let failed: Vec<_> = failed.collect();
    assert!(failed.is_empty(), "{} worlds fail:\n{}", failed.len(), failed.join("\n"));

    let hashes: BTreeSet<_> = outcomes.iter().map(|(_, outcome)| outcome.hash).collect();
    assert_eq!(hashes.len(), scenarios.len(), "other seeds make other worlds");
    let (acked, boots) = outcomes
        .iter()
        .fold((0, 0), |sum, (_, outcome)| (sum.0 + outcome.acked, sum.1 + outcome.boots));
    let worlds = scenarios.len() as u64;
    assert!(acked > 200 * worlds && boots > 3 * worlds, "{acked} records, {boots} starts");
}

#[test]
fn the_seeds_with_kafka_and_redis_clients_cover_every_workload() {
    let scenarios = PROTOCOLS.map(Scenario::of_protocols);
    let plans = scenarios.iter().filter_map(|scenario| scenario.protocols.as_ref());
    let workloads: BTreeSet<_> = plans.clone().flat_map(|plan| &plan.workloads).collect();
    assert_eq!(workloads.len(), Workload::value_variants().len());
    let groups = plans.filter(|plan| plan.workloads.contains(&Workload::Groups));
    assert_eq!(groups.map(|plan| plan.has_server_assignment).collect::<BTreeSet<_>>().len(), 2);
    assert_eq!(scenarios.iter().map(|it| it.servers).collect::<BTreeSet<_>>(), [3, 5].into());
}

#[test]
fn one_seed_always_makes_the_same_world() {
    let servers = |seed| Scenario::of_servers(seed, 1);
    for scenario in [
        servers(1),
        servers(11),
        Scenario::of_servers(7, 2),
        Scenario::of_replicas(1),
        Scenario::of_groups(1),
        cluster(1),
        Scenario { safety: Duration::from_secs(1), ..Scenario::of_protocols(29) },
    ] {
        let (first, second) = (run(&scenario, false), run(&scenario, true));
        assert_eq!(first.hash, second.hash, "{scenario}");
        assert_eq!(first.polls, second.polls, "{scenario}");
        assert_eq!(first.histories, second.histories, "{scenario}");
    }
}
