//! Tests of gossip between state machines, on a network without delay.

use std::collections::{BTreeSet, VecDeque};

use pyralog_replication::gossip::{Gossip, Liveness, NodeLoad, TICKS_PER_PERIOD};
use pyralog_replication::ids::NodeId;
use pyralog_runtime::rng::Rng;

struct Network {
    nodes: Vec<Gossip>,
    /// The pairs of nodes between which all packets are lost, with the lower node first.
    cut: BTreeSet<(u64, u64)>,
    packets: usize,
}

fn process(node: u64, generation: u64, seed: u64) -> Gossip {
    Gossip::new(node.into(), generation, Rng::with_seed(seed * 100 + node))
}

fn load(partitions_led: u64) -> NodeLoad {
    NodeLoad { partitions_led, ..NodeLoad::default() }
}

impl Network {
    fn new(count: u64, seed: u64) -> Self {
        let nodes = (0..count).map(|node| process(node, 1_000_000, seed)).collect();
        let mut network = Self { nodes, cut: BTreeSet::new(), packets: 0 };
        network.run(2);
        network
    }

    fn run(&mut self, periods: u32) {
        let ids: Vec<_> = (0..).map(NodeId::new).take(self.nodes.len()).collect();
        for _ in 0..periods * TICKS_PER_PERIOD {
            let mut queue = VecDeque::new();
            for (from, gossip) in ids.iter().zip(&mut self.nodes) {
                let others = ids.iter().copied().filter(|it| it != from).collect();
                queue.extend(gossip.tick(others).into_iter().map(|sent| (*from, sent)));
            }
            while let Some((from, (to, packet))) = queue.pop_front() {
                self.packets += 1;
                assert!(self.packets < 100_000, "packets cause packets without end");
                if !self.cut.contains(&(from.min(to).get(), from.max(to).get())) {
                    let gossip = &mut self.nodes[usize::try_from(to.get()).unwrap()];
                    queue.extend(gossip.receive(&packet).unwrap().into_iter().map(|it| (to, it)));
                }
            }
        }
    }

    /// Returns the liveness of `node` as each node sees it.
    fn liveness(&self, node: u64) -> Vec<Liveness> {
        self.nodes.iter().map(|it| it.liveness(node.into())).collect()
    }
}

#[test]
fn a_load_reaches_32_members_in_a_few_periods_with_two_packets_each() {
    for seed in 0..5 {
        let mut network = Network::new(32, seed);
        network.packets = 0;
        network.nodes[0].report(load(7));
        network.run(8);
        assert!(network.nodes.iter().all(|it| it.load(0.into()) == Some(load(7))), "seed {seed}");
        assert_eq!(network.packets, 2 * 32 * 8);
    }
}

#[test]
fn a_broken_link_causes_no_suspicion() {
    let mut network = Network::new(4, 1);
    network.cut.insert((0, 1));
    for _ in 0..20 {
        network.run(1);
        assert_eq!(network.liveness(1), [Liveness::Alive; 4]);
    }
}

#[test]
fn both_sides_of_a_network_partition_are_down_until_it_heals() {
    use Liveness::{Alive, Down};
    for seed in 0..20 {
        let mut network = Network::new(4, seed);
        network.cut.extend([(0, 2), (0, 3), (1, 2), (1, 3)]);
        network.run(15);
        assert_eq!(network.liveness(0), [Alive, Alive, Down, Down], "seed {seed}");
        network.cut.clear();
        network.run(10);
        (0..4).for_each(|node| assert_eq!(network.liveness(node), [Alive; 4], "seed {seed}"));
    }
}

#[test]
fn a_restarted_member_is_accepted_even_if_its_clock_went_back() {
    for seed in 0..20 {
        let mut network = Network::new(3, seed);
        (0..9).for_each(|_| network.nodes[0].report(load(1)));
        network.run(4);
        network.nodes[0] = process(0, 5, seed);
        network.run(2);
        network.nodes[0].report(load(2));
        network.run(6);
        assert!(network.nodes.iter().all(|it| it.load(0.into()) == Some(load(2))), "seed {seed}");
    }
}

#[test]
fn no_corrupt_packet_causes_a_panic() {
    let (_, packet) = process(0, 1, 0).tick(vec![1.into()]).remove(0);
    for at in 0..packet.len() {
        assert!(process(1, 1, 0).receive(&packet[..at]).is_err());
        let mut corrupt = packet.clone();
        corrupt[at] ^= 0xff;
        drop(process(1, 1, 0).receive(&corrupt));
    }
}
