//! Simulation runs with fixed seeds. Use `pyralog-sim` to explore new seeds.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use clap::ValueEnum;
use pyralog_sim::protocols::Workload;
use pyralog_sim::repro;
use pyralog_sim::run::{Outcome, run};
use pyralog_sim::scenario::{Fault, Scenario};
use pyralog_wire::ReplicationMode;

use Fault::{BitRot, Kill, LostWrite, PowerLoss, Restart};

/// An arbitrary range of seeds.
const SEEDS: std::ops::Range<u64> = 1_000_000..1_000_040;

/// Regression seeds that exposed a bug in the database or in an oracle. Each entry lists the faults to inject. If the
/// list is empty, the seed selects the faults.
const REGRESSION_SEEDS: &[(u64, &[Fault])] = &[
    // A producer session was restored from the recovery checkpoint although its batch was lost, so the retry was
    // treated as a duplicate.
    (135, &[]),
    // A misdirected write was accepted as the valid content of the location that it overwrote.
    (150, &[]),
    // Corruption that was found during an index rebuild was ignored.
    (200, &[BitRot, Restart, Kill]),
    // The progress oracle required acknowledgements for appends that their producer had correctly abandoned.
    (300, &[BitRot, LostWrite, Kill, PowerLoss]),
    // A write was abandoned after the device returned two short writes.
    (529, &[]),
    // An oracle assumed that the offsets reported by a rejected read were permanently lost.
    (1_901, &[BitRot, Restart, Kill, PowerLoss]),
    // An oracle checked a raised counter against the numbers that it had issued, instead of its value in the counter
    // listing.
    (2_778, &[]),
    // An oracle expected a log to exist on every core although the request to create it had no response.
    (4_005_398, &[]),
    // After a header write to a recycled file was lost, the stale header made the newest segment look like a different
    // segment.
    (1_000_328, &[]),
    // Changing a log's durability lost records that were acknowledged with `memory` durability.
    (1_001_210, &[]),
    // Requests waited for their timeout if their connection was reset while it was being established.
    (1_002_676, &[]),
    // The catalog lost its last command, which had created a log. A new log then inherited the records of that log.
    (30_000_662, &[]),
    // The catalog oracle confused logs from before and after corruption.
    (60_000_146, &[BitRot, Kill, PowerLoss, Restart]),
    // A read from a timestamp skipped records of clients with clock skew.
    (70_000_244, &[]),
    // An oracle reported a violation for an append that was served from memory and then rejected for lack of disk
    // space.
    (90_000_643, &[]),
    // A read-ahead block was served after the low watermark had passed it.
    (700_000_431, &[]),
    // A clock that was three seconds behind was assumed to be impossible.
    (710_001_235, &[]),
    // An oracle checked a response from before a disk replacement against the new disk, because the response arrived
    // late.
    (710_002_363, &[]),
    // Numbers that a counter skips on a full disk were reported as lost.
    (710_005_605, &[]),
    // The compaction oracle confused records that had held the same offset at different times.
    (59_347_091_601, &[]),
    // A Merkle tree was reported as nonexistent after a read error while it was being opened.
    (274_112_035_384, &[]),
    // The length of a counter's file was reported as durable before it was synced.
    (974_327_520_382, &[]),
];

/// Cluster seeds: an arbitrary seed, and regression seeds that exposed a bug.
///
/// - 7: a new member that had not yet learned of any log reported that no logs existed.
/// - 14: a leader that was not yet serving reported a stale high watermark.
/// - 603: replicas with unknown positions were treated as equal. This run loses a node and its disk.
/// - 20038: replicas that share an object store were compared in a range for which one of them had no local files.
/// - 42045: readers saw part of an append, because a replica had caught up only to the middle of it.
/// - 91433: files of a deleted log reappeared after a power failure and were never removed.
/// - 100077: a node resumed issuing counter numbers with the state from its earlier leadership, and was unaware of the
///   counters that were created in the meantime.
const CLUSTERS: [u64; 10] = [1, 7, 14, 603, 20_038, 42_045, 70_177, 70_226, 91_433, 100_077];

/// Cluster seeds that need their full duration to reproduce their bug.
///
/// - 17: the newest segment of a replica was shortened to no record, and could not be repaired.
/// - 101: a leader still listed a deleted object, and its followers waited for a list with that object.
/// - 767: a replica with an outdated catalog compacted records that were appended after compaction was disabled.
/// - 851: a segment that was shortened between two write groups passed for a complete one.
/// - 90383: a leader had corrupt records, and no other replica had a copy of them. As a result, no replica could follow
///   that leader.
/// - 91167: a stopping node waited for leaders that it could no longer learn about.
const LONG_CLUSTERS: [u64; 6] = [17, 101, 767, 851, 90_383, 91_167];

/// Cluster seeds with their number of nodes and their replication mode.
const FORCED_CLUSTERS: [(u64, usize, ReplicationMode); 4] = [
    // A replica was reopening its partition while the log was altered. It kept the old retention, and later deleted
    // records as the leader.
    (1370, 3, ReplicationMode::Direct),
    // A counter was reopened before the release of its unused numbers was committed.
    (3_200_502, 3, ReplicationMode::Copysets),
    // A running leader was taken for dead, and its successor issued numbers before its lease had expired.
    (5_100_102, 5, ReplicationMode::Chain),
    // A node applied two changes of the leader in the wrong order, and rejected counter requests from then on.
    (5_200_250, 5, ReplicationMode::Copysets),
];

fn forced_cluster((seed, servers, mode): (u64, usize, ReplicationMode)) -> Scenario {
    let mut scenario = Scenario { servers, ..Scenario::of_cluster(seed) };
    scenario.use_mode(mode);
    scenario
}

/// Seeds of clusters with Kafka and Redis clients. Together they cover every workload and both consumer group
/// protocols, on three and on five nodes.
///
/// - 33: a node that had just joined served unauthenticated clients.
/// - 48: a fenced producer's late batch was committed by the next transaction.
/// - 156: a node that had just started forwarded appends out of order.
/// - 913: after a follower rejected an idle leader's commit point, the leader never served a linearizable read again.
const PROTOCOLS: [u64; 9] = [1, 2, 5, 6, 14, 33, 48, 156, 913];

/// Returns the cluster scenario for `seed` with a shorter duration. At full length it would take longer than all other
/// scenarios together.
fn cluster(seed: u64) -> Scenario {
    Scenario { safety: Duration::from_secs(2), ..Scenario::of_cluster(seed) }
}

#[test]
fn the_guarantees_hold_in_every_simulation() {
    let found = REGRESSION_SEEDS.iter().map(|(seed, forced)| {
        let mut scenario = Scenario::of_servers(*seed, 1);
        if !forced.is_empty() {
            scenario.faults = forced.iter().copied().collect();
        }
        scenario
    });
    let long = LONG_CLUSTERS
        .map(Scenario::of_cluster)
        .into_iter()
        .chain(FORCED_CLUSTERS.map(forced_cluster));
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
fn one_seed_always_produces_the_same_simulation() {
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
