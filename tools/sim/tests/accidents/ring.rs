//! Tests of obelisk nodes and of gossip.

use pyralog_client::{ClusterNode, ErrorCode, GossipState, LogConfig, MemberChange, RingMember};
use pyralog_runtime::sim::Crash;
use pyralog_shard::data_dir::membership::FEATURE_LEVEL;

use crate::cluster::Cluster;

const OBELISK: usize = 3;

fn two_tiers(seed: u64) -> Cluster {
    let mut cluster = Cluster::start(seed, 3);
    cluster.obelisks.push(OBELISK);
    cluster.grow_to(4);
    cluster
}

/// Requests ids from the obelisk node.
fn take_ids(cluster: &Cluster) -> Result<(), Option<ErrorCode>> {
    let take = async |client: pyralog_sim::client::SimClient| Ok(client.deal_ids(None, 100).await);
    cluster.run_isolated_client(OBELISK, take).unwrap()
}

#[test]
fn an_obelisk_node_issues_ids_until_its_lease_ends_and_again_after_a_renewal() {
    let mut cluster = two_tiers(1);
    cluster.wait(40);
    (0..=OBELISK).for_each(|at| cluster.crash(at, Crash::Power));
    cluster.boot(OBELISK);
    cluster.wait(20);
    assert_eq!(take_ids(&cluster), Ok(()));
    // The node is ready, and only warns of the other nodes.
    assert!(cluster.problems(OBELISK).lines().all(|it| it.ends_with("does not respond")));
    cluster.wait(12);
    assert_eq!(take_ids(&cluster), Err(Some(ErrorCode::Busy)));
    assert!(cluster.problems(OBELISK).contains("lease on its id slots has expired"));
    (0..2).for_each(|at| cluster.boot(at));
    cluster.wait(8);
    assert_eq!(take_ids(&cluster), Ok(()));
}

#[test]
fn a_removed_obelisk_node_that_is_cut_off_stops_at_the_end_of_its_lease() {
    let cluster = two_tiers(2);
    (0..OBELISK).for_each(|at| cluster.sever(at, OBELISK));
    cluster.wait(3);
    let node = cluster.ids[OBELISK];
    let remove = async move |client: pyralog_sim::client::SimClient| {
        client.change_member(node, MemberChange::Remove).await
    };
    assert_eq!(cluster.run_client(0, remove).unwrap().members.len(), 3);
    assert_eq!(take_ids(&cluster), Ok(()));
    cluster.wait(32);
    assert_eq!(take_ids(&cluster), Err(Some(ErrorCode::Busy)));
}

#[test]
fn an_obelisk_node_needs_the_token() {
    let node = ClusterNode {
        node: 9,
        name: String::new(),
        rack: String::new(),
        address: String::new(),
        shards: Vec::new(),
        key: [0; 32],
        level: FEATURE_LEVEL,
    };
    let cluster = Cluster::start(3, 1);
    let joined = cluster.run_client(0, async |client| client.join_obelisk("wrong", node).await);
    let refusal = joined.unwrap_err().to_string();
    assert!(refusal.contains("token is not valid"), "{refusal}");
}

/// Returns the members as a node describes them.
fn ring(cluster: &Cluster, at: usize) -> Vec<RingMember> {
    cluster.run_isolated_client(at, async |client| client.describe_ring().await).unwrap().members
}

#[test]
fn gossip_spreads_liveness_and_load() {
    use GossipState::{Alive, Down};
    let mut cluster = two_tiers(4);
    let config = LogConfig { partitions: 6, ..LogConfig::default() };
    cluster.run_client(0, async move |client| client.create_log("a", config).await).unwrap();
    let states = |ring: Vec<RingMember>| ring.iter().map(|it| it.gossip).collect::<Vec<_>>();
    cluster.crash(1, Crash::Process);
    cluster.wait(15);
    let members = ring(&cluster, OBELISK);
    let led = members.iter().flat_map(|it| &it.load).filter(|it| it.name == "partitions_led");
    assert_eq!(led.map(|it| it.value).sum::<u64>(), 6);
    assert_eq!(states(members), [Alive, Down, Alive, Alive]);
    cluster.boot(1);
    cluster.wait(5);
    (0..4).for_each(|at| assert_eq!(states(ring(&cluster, at)), [Alive; 4]));
}
