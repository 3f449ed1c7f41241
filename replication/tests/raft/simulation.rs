//! Simulation tests of Raft groups. Members crash, lose power, pause and are partitioned while the group commits
//! commands and changes its leader and membership.

use super::member::{Cluster, Member};
use pyralog_replication::ids::NodeId;
use pyralog_replication::raft::{LeaderLease, ProposeError};
use pyralog_runtime::rng::{self, Rng};
use pyralog_runtime::sim::{self, Crash, Simulation};
use pyralog_runtime::{MachineConfig, spawn, time};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

const NODES: u64 = 4;

/// The number of client tasks on each member.
const CLIENTS: usize = 2;

/// State that the simulation shares with its members to control them.
#[derive(Default)]
struct SimulationControl {
    cluster: Rc<Cluster>,
    proposed: Cell<u64>,
    /// The members whose process has died, in order.
    dead: RefCell<Vec<NodeId>>,
    /// Whether fault injection has ended. All nodes should then become voters.
    is_quiet: Cell<bool>,
    /// The most recently observed leader.
    leader: Cell<Option<NodeId>>,
}

fn millis(rng: &mut Rng, most: u64) -> Duration {
    Duration::from_millis(rng.below(most))
}

/// Returns a random set of voters, most often three.
fn random_voters(rng: &mut Rng) -> BTreeSet<NodeId> {
    (0..5).map(|_| NodeId::new(1 + rng.below(NODES))).collect()
}

async fn client(member: Rc<Member>, orders: Rc<SimulationControl>, number: usize) {
    let cluster = &orders.cluster;
    let mut rng = rng::stream(&format!("client {number}"));
    let mut buried = orders.dead.borrow().len();
    loop {
        time::sleep(millis(&mut rng, 200)).await;
        let dead = orders.dead.borrow()[buried..].to_vec();
        buried += dead.len();
        for node in dead {
            member.group.report_dead_node(node);
        }
        let status = member.group.status();
        if status.is_leader {
            orders.leader.set(status.leader);
        }
        let all = (1..=NODES).map(NodeId::new).collect();
        match rng.below(100) {
            // Errors from these calls are expected. Only the committed commands matter.
            0..2 if !orders.is_quiet.get() => {
                member.group.hand_over(NodeId::new(1 + rng.below(NODES))).await.ok();
            }
            2..4 if !orders.is_quiet.get() => {
                member.group.set_voters(random_voters(&mut rng)).await.ok();
            }
            0..4 if status.is_leader && status.voters != all => {
                member.group.set_voters(all).await.ok();
            }
            4..10 => member.confirm(cluster).await,
            _ => {
                orders.proposed.set(orders.proposed.get() + 1);
                member.propose(cluster, orders.proposed.get()).await;
            }
        }
    }
}

async fn live(node: NodeId, address: IpAddr, orders: Rc<SimulationControl>) {
    let address = SocketAddr::new(address, 7500);
    let member = Member::start(&orders.cluster, node, Path::new("/raft"), address).await;
    let founders: BTreeSet<_> = (1..NODES).map(NodeId::new).collect();
    if founders.contains(&node) {
        member.group.initialize_with_voters(founders).await.unwrap();
    }
    let member = Rc::new(member);
    let clients =
        (0..CLIENTS).map(|number| spawn(client(Rc::clone(&member), Rc::clone(&orders), number)));
    for client in clients.collect::<Vec<_>>() {
        client.await.unwrap();
    }
}

/// Converts a simulator node id to a Raft node id.
fn id(node: sim::NodeId) -> NodeId {
    NodeId::new(1 + node.0 as u64)
}

fn boot(world: &Simulation, node: sim::NodeId, orders: &Rc<SimulationControl>) {
    let (address, orders) = (world.address(node), Rc::clone(orders));
    let main = move |_core| live(id(node), address, Rc::clone(&orders));
    world.boot(node, &MachineConfig::default(), main);
}

/// Runs the simulation for one seed, from the group's creation until all members agree again after the last fault.
fn run_simulation(seed: u64) {
    let world = Simulation::new(seed);
    let orders = Rc::new(SimulationControl::default());
    let nodes: Vec<_> = (1..=NODES).map(|node| world.add_node(&node.to_string())).collect();
    let boot = |node| boot(&world, node, &orders);
    nodes.iter().copied().for_each(boot);
    let mut chance = Rng::with_seed(seed);
    world.run_for(Duration::from_secs(1));
    for _ in 0..40 {
        world.run_for(millis(&mut chance, 800));
        let mut any = || nodes[usize::try_from(chance.below(NODES)).unwrap()];
        let (node, other) = (any(), any());
        match chance.below(12) {
            0..3 if world.is_running(node) => {
                let crash = if chance.below(2) == 0 { Crash::Process } else { Crash::Power };
                world.crash(node, crash);
                if chance.below(2) == 0 {
                    orders.dead.borrow_mut().push(id(node));
                }
            }
            0..6 if !world.is_running(node) => boot(node),
            6 => world.pause(node, millis(&mut chance, 3000)),
            7 | 8 if node != other => {
                world.cut(node, other);
                if chance.below(2) == 0 {
                    world.cut(other, node);
                }
            }
            _ => heal(&world, &nodes),
        }
    }
    heal(&world, &nodes);
    nodes.iter().filter(|node| !world.is_running(**node)).copied().for_each(boot);
    orders.is_quiet.set(true);
    world.run_for(Duration::from_secs(5));
    let goal = orders.cluster.agreed.borrow().len() + 10;
    let cluster = &orders.cluster;
    let is_done = || cluster.lists.borrow().values().all(|list| list.len() >= goal);
    let has_come = world.run_until(Duration::from_mins(1), is_done);
    assert_eq!(*cluster.faults.borrow(), [""; 0], "seed {seed}");
    assert_eq!(world.panics(), [], "seed {seed}");
    let lens: Vec<_> = cluster.lists.borrow().values().map(|list| list.len()).collect();
    assert!(has_come, "seed {seed}: the members have {lens:?} numbers and not {goal}");
}

fn heal(world: &Simulation, nodes: &[sim::NodeId]) {
    for &from in nodes {
        nodes.iter().filter(|to| **to != from).for_each(|to| world.heal(from, *to));
    }
}

#[test]
fn members_agree_whatever_fails() {
    [0, 1, 4].into_iter().for_each(run_simulation);
}

#[test]
fn a_buried_leader_is_replaced_before_its_time_is_over() {
    let world = Simulation::new(1);
    let orders =
        Rc::new(SimulationControl { is_quiet: Cell::new(true), ..SimulationControl::default() });
    let nodes: Vec<_> = (1..=NODES).map(|node| world.add_node(&node.to_string())).collect();
    for node in &nodes {
        boot(&world, *node, &orders);
    }
    world.run_for(Duration::from_secs(10));
    for _ in 0..5 {
        let leader = orders.leader.take().unwrap();
        let node = *nodes.iter().find(|node| id(**node) == leader).unwrap();
        world.crash(node, Crash::Process);
        orders.dead.borrow_mut().push(leader);
        // A member is notified of the crash within 200 ms. Without the notification, it would wait at least 500 ms
        // before starting an election.
        let is_replaced = || orders.leader.get().is_some_and(|other| other != leader);
        assert!(world.run_until(Duration::from_millis(500), is_replaced), "{leader} led");
        boot(&world, node, &orders);
        world.run_for(Duration::from_secs(3));
    }
}

/// The first leader proposes a number and stops after the delay `after`. Returns the proposal's result, and whether the
/// number was committed.
fn stop_a_proposal(after: Duration) -> (Option<Result<usize, ProposeError>>, bool) {
    let (world, cluster) = (Simulation::new(1), Rc::new(Cluster::default()));
    let told = Rc::new(Cell::new(None));
    for node in (1..NODES).map(|node| world.add_node(&node.to_string())) {
        let address = SocketAddr::new(world.address(node), 7500);
        world.boot(node, &MachineConfig::default(), |_core| {
            let (cluster, told) = (Rc::clone(&cluster), Rc::clone(&told));
            async move {
                let member = Member::start(&cluster, id(node), Path::new("/raft"), address).await;
                member
                    .group
                    .initialize_with_voters((1..NODES).map(NodeId::new).collect())
                    .await
                    .unwrap();
                while !member.group.status().is_leader {
                    member.group.changed().await;
                }
                if told.get().is_none() {
                    let group = member.group.clone();
                    let number = 7_u64.to_le_bytes().to_vec();
                    let proposing = spawn(async move { group.propose(number).await });
                    time::sleep(after).await;
                    member.group.stop().await;
                    told.set(Some(proposing.await.unwrap()));
                }
                std::future::pending::<()>().await;
            }
        });
    }
    world.run_for(Duration::from_secs(5));
    let is_there = cluster.agreed.borrow().contains(&7);
    (told.get(), is_there)
}

#[test]
fn a_proposal_that_a_stop_cuts_short_may_still_be_done() {
    let unknown = Some(Err(ProposeError::Unknown));
    let outcomes: Vec<_> =
        (0..40).map(|step| stop_a_proposal(Duration::from_micros(100 * step))).collect();
    assert!(outcomes.contains(&(unknown, true)), "{outcomes:?}");
    let is_lie =
        |(told, is_there): &_| *is_there && matches!(told, Some(Err(_))) && *told != unknown;
    assert!(!outcomes.iter().any(is_lie), "{outcomes:?}");
}

#[test]
fn leases_do_not_overlap_when_a_running_leader_is_reported_dead() {
    let (world, cluster) = (Simulation::new(1), Rc::new(Cluster::default()));
    let (latest, terms) = (Rc::new(Cell::new(LeaderLease::default())), Rc::new(Cell::new(0)));
    for node in (1..NODES).map(|node| world.add_node(&node.to_string())) {
        let address = SocketAddr::new(world.address(node), 7500);
        world.boot(node, &MachineConfig::default(), |_core| {
            let (cluster, latest, terms) =
                (Rc::clone(&cluster), Rc::clone(&latest), Rc::clone(&terms));
            async move {
                let member = Member::start(&cluster, id(node), Path::new("/raft"), address).await;
                let group = &member.group;
                group.initialize_with_voters((1..NODES).map(NodeId::new).collect()).await.unwrap();
                for round in 1.. {
                    time::sleep(Duration::from_millis(10)).await;
                    let leader = group.status().leader.filter(|it| *it != id(node));
                    if let Some(leader) = leader.filter(|_| round % 100 == 0) {
                        group.report_dead_node(leader);
                    }
                    let Ok(lease) = group.confirm_lease().await else { continue };
                    let previous = latest.replace(lease);
                    if lease.term != previous.term {
                        assert!(previous.until <= time::now(), "{previous:?}, then {lease:?}");
                        terms.set(terms.get() + 1);
                    }
                }
            }
        });
    }
    world.run_for(Duration::from_secs(10));
    assert_eq!(world.panics(), []);
    assert!(terms.get() >= 5, "only {} leaders had a lease", terms.get());
}
