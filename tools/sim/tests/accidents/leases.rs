//! Tests leases and fenced appends while nodes and clients crash, pause and are isolated, and clocks jump.
//!
//! Set `PYRALOG_SEEDS=500` to try more seeds.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use pyralog_client::{
    ConsumerConfig, ErrorCode, Fence, Lease, LeaseConfig, LeaseInfo, ProducerConfig, Record, Stop,
};
use pyralog_runtime::rng::Rng;
use pyralog_runtime::sim::{Crash, NetFaults, NodeId, elapsed};
use pyralog_runtime::{spawn, time};
use pyralog_sim::client::SimClient;
use pyralog_sim::history::RecordId;
use pyralog_sim::record;

use crate::cluster::Cluster;

const TTL: Duration = Duration::from_secs(4);

/// One grant, as its holder saw it. Times are virtual, and the same on all hosts.
#[derive(Clone, Debug)]
struct Grant {
    fence: u64,
    acquired: Duration,
    /// The time before which the client has promised that no other client gets the lease.
    exclusive_until: Duration,
}

/// One fenced append of one record. `is_stored` is `None` if the outcome is unknown.
#[derive(Clone, Debug)]
struct FencedWrite {
    fence: u64,
    sent: Duration,
    is_stored: Option<bool>,
}

/// The observations of all clients. The record with the sequence number `n` belongs to `writes[n]`.
#[derive(Default)]
struct History {
    grants: RefCell<Vec<Grant>>,
    writes: RefCell<Vec<FencedWrite>>,
    stops: Cell<bool>,
}

fn now() -> Duration {
    elapsed().unwrap()
}

fn pick<T: Copy>(items: &[T], rng: &mut Rng) -> T {
    items[usize::try_from(rng.below(items.len() as u64)).unwrap()]
}

fn config() -> LeaseConfig {
    LeaseConfig { ttl: TTL, ..LeaseConfig::default() }
}

/// Repeatedly acquires the lease, writes under it, and releases it. The writer outlives the lease, like a process that
/// has not noticed the loss.
async fn compete(client: SimClient, seed: u64, history: Rc<History>) {
    let mut rng = Rng::with_seed(seed);
    while !history.stops.get() {
        let Ok(Some(lease)) = client.acquire_lease("job", config()).await else {
            time::sleep(TTL / 4).await;
            continue;
        };
        let until = now() + Duration::from_millis(pick(&[100, 500, 2000, 9000], &mut rng));
        let fence = lease.fence().clone();
        let (writer, shared) = (client.clone(), Rc::clone(&history));
        spawn(async move { write(&writer, &fence, until + TTL / 4, &shared).await }).detach();
        hold(&lease, TTL, until, &history).await;
        // A release ends the promise.
        let mut grants = history.grants.take();
        if let Some(grant) = grants.iter_mut().rfind(|it| it.fence == lease.fence().number) {
            grant.exclusive_until = grant.exclusive_until.min(now());
        }
        history.grants.replace(grants);
        lease.release().await.ok(); // If the release fails, the lease expires.
    }
}

/// Records a grant, and extends it with each renewal until `until` or until the lease is lost.
async fn hold(lease: &Lease, ttl: Duration, until: Duration, history: &History) {
    let index = history.grants.borrow().len();
    while lease.is_held() && now() < until {
        let exclusive_until = now() + lease.remaining() + ttl / 4;
        let grant = Grant { fence: lease.fence().number, acquired: now(), exclusive_until };
        if history.grants.borrow().len() == index {
            history.grants.borrow_mut().push(grant);
        }
        history.grants.borrow_mut()[index].exclusive_until = exclusive_until;
        time::timeout(TTL / 40, lease.lost()).await.ok(); // The loop checks for both outcomes.
    }
}

async fn write(client: &SimClient, fence: &Fence, until: Duration, history: &History) {
    let config = ProducerConfig { delivery_timeout: 2 * TTL, ..ProducerConfig::default() };
    let Ok(mut producer) = client.fenced_producer("a", config, fence).await else { return };
    while now() < until && !history.stops.get() {
        let index = history.writes.borrow().len();
        let write = FencedWrite { fence: fence.number, sent: now(), is_stored: None };
        history.writes.borrow_mut().push(write);
        let value = record::encode_to(RecordId { client: 0, sequence: index as u64 }, 0);
        let outcome = producer.send(Record::new(&value)).await.unwrap().await;
        history.writes.borrow_mut()[index].is_stored = match outcome {
            Ok(_) => Some(true),
            Err(error) => (error.code() == Some(ErrorCode::LeaseLost)).then_some(false),
        };
        time::sleep(TTL / 20).await;
    }
}

/// The oracle. `log` has the indexes of the stored writes in offset order. Returns the first violation.
fn check(grants: &[Grant], writes: &[FencedWrite], log: &[usize]) -> Result<(), String> {
    for pair in grants.windows(2) {
        if pair[1].acquired < pair[0].exclusive_until {
            return Err(format!("two holders at once: {pair:?}"));
        }
        if pair[1].fence <= pair[0].fence {
            return Err(format!("a fence did not increase: {pair:?}"));
        }
    }
    if let Some(pair) = log.windows(2).find(|it| writes[it[1]].fence < writes[it[0]].fence) {
        return Err(format!("a lower fence follows a higher one in the log: writes {pair:?}"));
    }
    for (index, write) in writes.iter().enumerate() {
        let copies = log.iter().filter(|it| **it == index).count();
        let was_stale = grants.iter().any(|it| it.fence > write.fence && it.acquired < write.sent);
        if copies > 0 && was_stale {
            return Err(format!("an append with a stale fence was stored: {write:?}"));
        }
        if copies > 1 || write.is_stored.is_some_and(|it| usize::from(it) != copies) {
            return Err(format!("a write is stored {copies} times: {write:?}"));
        }
    }
    Ok(())
}

fn leader_of(cluster: &Cluster, log: &'static str) -> usize {
    let leader = cluster.partitions(0, log)[0].leader;
    cluster.ids.iter().position(|id| Some(*id) == leader).unwrap_or(0)
}

fn list(cluster: &Cluster, at: usize) -> Vec<LeaseInfo> {
    cluster.run_client(at, async |client| client.list_leases("").await).unwrap()
}

/// Cuts a host off from `others` for `duration`.
fn isolate(cluster: &Cluster, host: NodeId, others: &[NodeId], duration: Duration) {
    let links =
        || others.iter().filter(|it| **it != host).flat_map(|it| [(host, *it), (*it, host)]);
    links().for_each(|(from, to)| cluster.sim.cut(from, to));
    cluster.sim.run_for(duration);
    links().for_each(|(from, to)| cluster.sim.heal(from, to));
}

/// Injects one fault, and ends it after a random time.
fn inject_fault(cluster: &mut Cluster, clients: &[NodeId], rng: &mut Rng) {
    let at = leader_of(cluster, if rng.below(3) == 0 { "a" } else { "_positions" });
    let (node, client) = (cluster.machines[at], pick(clients, rng));
    let duration = Duration::from_millis(500 + rng.below(7000));
    cluster.sim.jump_clock(node, rng.below(2_000_000).cast_signed() - 1_000_000);
    match rng.below(7) {
        0 => {
            cluster.crash(at, Crash::Power);
            cluster.sim.run_for(duration);
            cluster.boot(at);
        }
        1 => cluster.sim.pause(node, duration),
        // The old leader still hears from its clients.
        2 => isolate(cluster, node, &cluster.machines, duration),
        // One client reaches only the old leader, and the others reach only the majority.
        3 => {
            let side = |host: &NodeId| *host == node || *host == client;
            let hosts = [&cluster.machines, clients].concat();
            let links = hosts.iter().flat_map(|from| hosts.iter().map(move |to| (*from, *to)));
            let links: Vec<_> = links.filter(|(from, to)| side(from) != side(to)).collect();
            for (from, to) in &links {
                cluster.sim.cut(*from, *to);
            }
            cluster.sim.run_for(duration);
            for (from, to) in &links {
                cluster.sim.heal(*from, *to);
            }
        }
        4 => cluster.sim.pause(client, duration),
        5 => isolate(cluster, client, &cluster.machines, duration),
        _ => {
            let break_all = async |client: SimClient| {
                for lease in client.list_leases("").await? {
                    client.break_lease(&lease.fence).await?;
                }
                Ok(())
            };
            cluster.run_client(at, break_all).ok(); // The oracle accepts either outcome.
        }
    }
    cluster.sim.run_for(duration);
    cluster.wait(2);
}

fn run(seed: u64) -> Result<(), String> {
    let (mut cluster, mut rng) = (Cluster::start(seed, 3), Rng::with_seed(seed));
    cluster.run_client(0, async |client| client.create_log("a", crate::log(1)).await).unwrap();
    list(&cluster, 0);
    let history = Rc::new(History::default());
    let clients = [0, 1, 2].map(|number| {
        let (history, seed) = (Rc::clone(&history), seed * 3 + number);
        cluster.spawn_client(seed, async move |client| compete(client, seed, history).await)
    });
    cluster.wait(2);
    let faults = NetFaults { delayed: 5000, delayed_max: 300_000_000, ..NetFaults::default() };
    cluster.sim.set_net_faults(faults);
    for _ in 0..6 {
        inject_fault(&mut cluster, &clients, &mut rng);
    }
    let count = history.grants.borrow().len();
    let has_resumed = || history.grants.borrow().len() > count + 1;
    assert!(cluster.sim.run_until(Duration::from_mins(1), has_resumed), "seed {seed}: no grants");
    history.stops.set(true);
    let read = cluster.run_client(0, async |client| {
        let config = ConsumerConfig { stop: Stop::AtEnd, ..ConsumerConfig::default() };
        time::sleep(TTL).await;
        let (mut consumer, mut log) = (client.consumer("a", config).await?, Vec::new());
        while let Some(batch) = consumer.next().await? {
            let ids = batch.records().map(|it| record::decode(it.value.unwrap()).unwrap());
            log.extend(ids.map(|id| usize::try_from(id.sequence).unwrap()));
        }
        Ok(log)
    });
    let (grants, writes) = (history.grants.take(), history.writes.take());
    for outcome in [true, false] {
        assert!(writes.iter().any(|it| it.is_stored == Some(outcome)), "seed {seed}: {outcome}");
    }
    check(&grants, &writes, &read.unwrap())
}

#[test]
fn a_lease_has_one_holder_and_fences_are_ordered_under_faults() {
    let seeds = std::env::var("PYRALOG_SEEDS").map_or(1, |text| text.parse().unwrap());
    for seed in 1..=seeds {
        assert_eq!(run(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_oracle_detects_each_violation() {
    let at = Duration::from_secs;
    let grant = |fence, from, to| Grant { fence, acquired: at(from), exclusive_until: at(to) };
    let write = |fence, sent, is_stored| FencedWrite { fence, sent: at(sent), is_stored };
    let grants = [grant(1, 0, 2), grant(2, 2, 4)];
    let writes = [write(1, 1, None), write(2, 3, Some(true)), write(1, 3, None)];
    assert_eq!(check(&grants, &writes, &[0, 1]), Ok(()));
    for (outcome, expected) in [
        (check(&[grant(1, 0, 3), grant(2, 2, 4)], &[], &[]), "two holders"),
        (check(&[grant(2, 0, 2), grant(2, 2, 4)], &[], &[]), "did not increase"),
        (check(&grants, &writes, &[1, 0]), "lower fence"),
        (check(&grants, &writes, &[2, 1]), "stale fence"),
        (check(&grants, &writes, &[0]), "stored 0 times"),
    ] {
        assert!(outcome.unwrap_err().contains(expected), "{expected}");
    }
}

#[test]
fn the_holder_and_the_order_of_waiters_survive_a_failover() {
    let mut cluster = Cluster::start(1, 3);
    let (order, releases) = (Rc::new(RefCell::new(Vec::new())), Rc::new(Cell::new(false)));
    for number in 0..4 {
        let (order, releases) = (Rc::clone(&order), Rc::clone(&releases));
        cluster.spawn_client(number, async move |client| {
            let lease = client.acquire_lease("job", LeaseConfig::default()).await.unwrap().unwrap();
            order.borrow_mut().push(number);
            while !releases.get() {
                time::sleep(TTL / 40).await;
            }
            assert!(lease.is_held());
            drop(lease);
            // Keep the host running for the release in the background.
            time::sleep(TTL).await;
        });
        cluster.wait(1);
    }
    let (before, coordinator) = (list(&cluster, 0), leader_of(&cluster, "_positions"));
    cluster.crash(coordinator, Crash::Power);
    cluster.wait(12);
    let after = list(&cluster, (coordinator + 1) % 3);
    assert_eq!((&after[0].fence, after[0].waiters), (&before[0].fence, 3));
    releases.set(true);
    // This is much shorter than the interval between the requests of a waiter.
    cluster.sim.run_for(Duration::from_millis(300));
    assert_eq!((order.take(), cluster.sim.panics()), (vec![0, 1, 2, 3], Vec::new()));
}

/// Starts a client that holds the lease until it is lost, and never releases it.
fn spawn_holder(cluster: &Cluster, history: &Rc<History>, ttl: Duration) -> NodeId {
    let history = Rc::clone(history);
    let host = cluster.spawn_client(0, async move |client| {
        let config = LeaseConfig { ttl, ..config() };
        let lease = client.acquire_lease("job", config).await.unwrap().unwrap();
        hold(&lease, ttl, Duration::MAX, &history).await;
    });
    cluster.sim.run_for(Duration::from_millis(300));
    host
}

/// Waits for `count` grants, and checks them.
fn check_grants(cluster: &Cluster, history: &History, count: usize) {
    assert!(
        cluster.sim.run_until(Duration::from_mins(1), || history.grants.borrow().len() == count)
    );
    assert_eq!(check(&history.grants.borrow(), &[], &[]), Ok(()));
}

#[test]
fn a_replaced_coordinator_renews_nothing() {
    let (cluster, history) = (Cluster::start(1, 3), Rc::default());
    list(&cluster, 0);
    cluster.wait(1);
    let at = leader_of(&cluster, "_positions");
    let holder = spawn_holder(&cluster, &history, 3 * TTL);
    for other in [1, 2].map(|step| (at + step) % 3) {
        cluster.sever(at, other);
        cluster.sim.cut(holder, cluster.machines[other]);
    }
    // The first renewal is sent after the failover, and is the first request that the old coordinator sees again.
    cluster.sim.pause(cluster.machines[at], Duration::from_secs(3));
    let list = async |client: SimClient| client.list_leases("").await;
    cluster.run_isolated_client((at + 1) % 3, list).unwrap();
    spawn_holder(&cluster, &history, TTL);
    check_grants(&cluster, &history, 2);
}

#[test]
fn an_unreachable_holder_keeps_its_lease_for_the_ttl_even_if_it_is_broken() {
    let (cluster, history) = (Cluster::start(1, 3), Rc::default());
    list(&cluster, 0);
    let hosts = [0; 3].map(|_| spawn_holder(&cluster, &history, TTL));
    // The second holder is cut off just after a grant for which its request has waited.
    for (index, host) in hosts[..2].iter().enumerate() {
        cluster.machines.iter().for_each(|node| cluster.sim.cut(*host, *node));
        let fence = list(&cluster, 0).remove(0).fence;
        assert!(cluster.run_client(0, async move |it| it.break_lease(&fence).await).unwrap());
        check_grants(&cluster, &history, index + 2);
    }
}

#[test]
fn fences_increase_after_a_power_failure_and_a_step_of_the_clock() {
    let mut cluster = Cluster::start(1, 1);
    let fences = [0; 2].map(|_| {
        let fence = cluster.run_client(0, async |client| {
            let lease = client.acquire_lease("job", config()).await?.unwrap();
            let fence = lease.fence().number;
            lease.release().await.map(|()| fence)
        });
        cluster.crash(0, Crash::Power);
        cluster.sim.jump_clock(cluster.machines[0], -60_000_000);
        cluster.boot(0);
        fence.unwrap()
    });
    assert!(fences[0] < fences[1], "{fences:?}");
}
