//! The cluster as Kafka clients see it: brokers, leaders and replicas.
//!
//! Each node is one broker. If the cores have their own ports, each core is one broker instead. Another node is omitted
//! from the broker list if it has published no address, or the same address as this node. This node then reports itself
//! as the leader of the omitted node's partitions, and forwards their requests.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use pyralog_cluster::endpoints::{self, Endpoints};
use pyralog_cluster::{Directory, ServingNode};
use pyralog_kafka::{BrokerInfo, LeaderLocation, PartitionLeader};
use pyralog_links::Health;
use pyralog_log::ids::{Epoch, LogId, Offset, PartitionId};
use pyralog_replication::ids::{NodeId, PartitionKey};
use pyralog_replication::limits::MEMBERS_MAX;
use pyralog_runtime::time;
use pyralog_wire::Response;
use pyralog_wire::message::{ListReplicas, ShardAddress};

use crate::node::endpoints::is_on_other_network;
use crate::ownership;
use crate::request::replica_reads;
use crate::shard::Shard;

/// The timeout for looking up the partition leaders of a copyset that this node does not belong to. If it expires, the
/// metadata response lists a replica as the leader, and that replica redirects the client.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The time for which metadata responses still list an unresponsive node. It is longer than a restart takes, because
/// librdkafka can block when it drops a broker that it still considers a leader or the coordinator.
const LISTED_AFTER_LOSS: Duration = Duration::from_secs(30);

/// The set of brokers that is presented to the client of one connection.
pub(super) struct BrokerView {
    shard: Rc<Shard>,
    /// This node's addresses from the client's point of view: one per core, or the shared address.
    own: Vec<(String, u16)>,
    /// The core whose own port the client has connected to.
    reached: Option<usize>,
    /// Whether the client is on another network, from which it may be unable to reach other nodes.
    is_on_other_network: bool,
}

impl BrokerView {
    pub(super) fn new(shard: &Rc<Shard>, reached: SocketAddr) -> Self {
        let advertised =
            shard.core.config.kafka.as_ref().and_then(|kafka| kafka.advertised.clone());
        let ports = &shard.listening.borrow().for_kafka;
        let ip = reached.ip().to_canonical().to_string();
        let published = &shard.listening.borrow().endpoints.kafka;
        let is_on_other_network = advertised.is_none()
            && is_on_other_network(&shard.core.config, published, reached.ip());
        let own = match advertised {
            _ if ports.is_empty() => vec![advertised.unwrap_or((ip, reached.port()))],
            Some((host, first)) => {
                let above = (first..=u16::MAX).skip(1).take(ports.len());
                above.map(|port| (host.clone(), port)).collect()
            }
            None => ports.iter().map(|port| (ip.clone(), *port)).collect(),
        };
        let reached = ports.iter().position(|port| *port == reached.port());
        Self { shard: Rc::clone(shard), own, reached, is_on_other_network }
    }

    /// Returns the id of the broker that the client has connected to.
    pub(super) fn own_id(&self) -> i32 {
        let core = self.reached.unwrap_or(0);
        self.shard
            .core
            .directory()
            .map_or_else(|| standalone_id(core), |it| broker_id(it, it.local_node, core))
    }

    pub(super) fn brokers(&self) -> Vec<BrokerInfo> {
        let own = |id: &dyn Fn(usize) -> i32, rack: Option<String>| -> Vec<BrokerInfo> {
            let broker = |(core, (host, port))| BrokerInfo {
                id: id(core),
                host,
                port,
                rack: rack.clone(),
                is_available: true,
                is_listed: true,
            };
            self.own.iter().cloned().enumerate().map(broker).collect()
        };
        let Some(directory) = self.shard.core.directory() else { return own(&standalone_id, None) };
        let (view, members) = (directory.endpoints.borrow(), directory.members());
        let rack =
            |node| members.get(node).map(|it| it.info.rack.clone()).filter(|it| !it.is_empty());
        if !view.keys().any(|node| self.peer_addresses(directory, &view, *node).is_some()) {
            return own(
                &|core| broker_id(directory, directory.local_node, core),
                rack(directory.local_node),
            );
        }
        // An isolated node does not know which other nodes are alive. It directs clients to the other nodes, but also
        // lists itself. The reason is that every node is isolated when there is no quorum. If each node omitted itself,
        // librdkafka would drop and add brokers with each response, and would eventually block.
        let is_isolated = endpoints::is_isolated(&view);
        let mut brokers = Vec::new();
        for (node, member) in &*view {
            let is_me = *node == directory.local_node;
            let is_available = if is_isolated { !is_me } else { member.is_alive() };
            let is_recent =
                member.lost_at.is_some_and(|at| time::now().since(at) < LISTED_AFTER_LOSS);
            let is_listed = is_isolated || is_available || is_recent;
            // Every node must report the same address for a broker, or clients reconnect after each metadata response.
            let addresses = if is_me {
                Some(&member.addresses.kafka[..])
            } else {
                self.peer_addresses(directory, &view, *node)
            };
            if is_me && member.addresses.kafka.is_empty() {
                brokers.extend(own(&|core| broker_id(directory, *node, core), rack(*node)));
            }
            brokers.extend(addresses.into_iter().flatten().enumerate().map(|(core, it)| {
                BrokerInfo {
                    id: broker_id(directory, *node, core),
                    host: it.host.clone(),
                    port: it.port,
                    rack: rack(*node),
                    is_available,
                    is_listed,
                }
            }));
        }
        brokers.sort_by_key(|broker| broker.id);
        brokers
    }

    pub(super) async fn leaders(&self, log: LogId, partitions: u32) -> Vec<PartitionLeader> {
        let keys =
            (0..partitions).map(|index| PartitionKey { log, partition: PartitionId::new(index) });
        let Some(directory) = self.shard.core.directory() else {
            let alone = |id| PartitionLeader {
                leader: Some(id),
                epoch: -1,
                replicas: vec![id],
                offline: Vec::new(),
            };
            return keys.map(|key| alone(standalone_id(self.own_core(key)))).collect();
        };
        let mut remote = BTreeMap::new();
        let mut leaders = Vec::new();
        for key in keys {
            let known = match foreign_replica(directory, key) {
                Some(replica) => {
                    if let Entry::Vacant(entry) = remote.entry(replica) {
                        entry.insert(self.leaders_known_to(replica, log).await);
                    }
                    remote[&replica].get(&key.partition).copied().or(Some((replica, None)))
                }
                None if directory.is_replicated(log) => {
                    directory.leadership(key).map(|it| (it.leader, Some(it.epoch)))
                }
                None => directory.members().first().map(|node| (node, None)),
            };
            leaders.push(self.describe(directory, key, known));
        }
        leaders
    }

    /// Requests the leaders of a log's partitions from a node of another copyset.
    async fn leaders_known_to(
        &self,
        node: NodeId,
        log: LogId,
    ) -> BTreeMap<PartitionId, (NodeId, Option<Epoch>)> {
        let name = self.shard.core.catalog.borrow().get(log).map(|entry| entry.name.clone());
        let (Some(cluster), Some(name)) = (&self.shard.core.cluster, name) else {
            return BTreeMap::new();
        };
        let call = cluster.links.call(node, ListReplicas { name }.into(), Vec::new());
        let reply = time::timeout(LOOKUP_TIMEOUT, call).await.ok().and_then(Result::ok);
        let Some(Response::ListReplicas(found)) = reply.map(|it| it.response) else {
            return BTreeMap::new();
        };
        let partitions = found.partitions.into_iter();
        partitions
            .filter_map(|it| Some((it.partition, (NodeId::new(it.leader?), Some(it.epoch)))))
            .collect()
    }

    /// Describes a partition whose last known leader and epoch are `known`.
    fn describe(
        &self,
        directory: &Directory,
        key: PartitionKey,
        known: Option<(NodeId, Option<Epoch>)>,
    ) -> PartitionLeader {
        let (view, members) = (directory.endpoints.borrow(), directory.members());
        let nodes = match members.partition(key) {
            Some(place) => place.order.clone(),
            None => members.first().into_iter().collect(),
        };
        let peer = |node: NodeId| {
            let cores = self.peer_addresses(directory, &view, node)?.len();
            Some(broker_id(directory, node, ownership::owner(key.log, key.partition, cores)))
        };
        let me = broker_id(directory, directory.local_node, self.own_core(key));
        let id = |node: &NodeId| self.broker_of(node.get(), key.log, key.partition);
        let leader = known.map(|(node, _)| node);
        let has_ended = |node: &NodeId| view.get(node).is_some_and(|it| it.health == Health::Gone);
        let leader = match directory.serving_node(key.log, key.partition) {
            // This node does not know the leader, so name another replica. The other replicas may have elected a
            // leader, and can redirect the client to it.
            ServingNode::Unknown => {
                leader.iter().chain(&nodes).filter(|it| !has_ended(it)).find_map(|it| peer(*it))
            }
            _ => leader.filter(|it| !has_ended(it)).map(|node| peer(node).unwrap_or(me)),
        };
        let epoch = known.and_then(|(_, epoch)| i32::try_from(epoch?.get()).ok());
        let is_offline = |node: &&NodeId| view.get(node).is_some_and(|it| !it.is_alive());
        PartitionLeader {
            leader,
            epoch: epoch.unwrap_or(-1),
            replicas: nodes.iter().filter_map(id).collect(),
            offline: nodes.iter().filter(is_offline).filter_map(id).collect(),
        }
    }

    /// Returns the broker that stands for a node in the replica list of a partition.
    pub(super) fn broker_of(&self, node: u64, log: LogId, partition: PartitionId) -> Option<i32> {
        let (directory, node) = (self.shard.core.directory()?, NodeId::new(node));
        directory.members().get(node)?;
        let brokers = if node == directory.local_node {
            self.own.len()
        } else {
            self.peer_addresses(directory, &directory.endpoints.borrow(), node)
                .map_or(1, <[_]>::len)
        };
        Some(broker_id(directory, node, ownership::owner(log, partition, brokers)))
    }

    /// Returns the id of the node that a broker belongs to. This is the inverse of [`broker_id`].
    pub(super) fn node_of(&self, broker: i32) -> Option<u64> {
        let index = usize::try_from(broker).ok()?.checked_sub(1)?;
        let (core, slot) = (index / usize::from(MEMBERS_MAX), index % usize::from(MEMBERS_MAX));
        let members = self.shard.core.directory()?.members();
        let found = members.by_slot().into_iter().find(|it| usize::from(it.1.slot) == slot);
        found.filter(|(_, member)| core < member.info.shards.len()).map(|(node, _)| node.get())
    }

    pub(super) fn locate(&self, log: LogId, partition: PartitionId) -> LeaderLocation {
        if let Some(directory) = self.shard.core.directory()
            && let ServingNode::Remote(node) = directory.serving_node(log, partition)
            && self.peer_addresses(directory, &directory.endpoints.borrow(), node).is_some()
        {
            return LeaderLocation::OtherNode;
        }
        match self.reached {
            Some(core) if core != self.own_core(PartitionKey { log, partition }) => {
                LeaderLocation::OtherCore
            }
            _ => LeaderLocation::ThisBroker,
        }
    }

    /// Returns whether this node is in `rack`, and has a replica of a partition that another node leads.
    pub(super) fn is_follower_in(&self, rack: &str, key: PartitionKey) -> bool {
        self.shard.core.directory().is_some_and(|directory| {
            self.replicas_in(rack, key).contains(&directory.local_node)
                && directory.serving_node(key.log, key.partition) != ServingNode::Local
        })
    }

    /// Returns the broker of a partition's leader, if this node is in `rack` and the client can reach the leader on
    /// another node.
    pub(super) fn leader_from(&self, rack: &str, key: PartitionKey) -> Option<i32> {
        let directory =
            self.shard.core.directory().filter(|_| self.shard.core.config.cluster.rack == rack)?;
        let ServingNode::Remote(node) = directory.serving_node(key.log, key.partition) else {
            return None;
        };
        self.peer_addresses(directory, &directory.endpoints.borrow(), node)?;
        self.broker_of(node.get(), key.log, key.partition)
            .filter(|_| !directory.is_unreachable(node))
    }

    /// Returns a follower in `rack` that has the records below `high`, if this node leads the partition from another
    /// rack. Without the probe, a consumer would alternate between the leader and a lagging follower, and read nothing.
    pub(super) async fn preferred_follower(
        &self,
        rack: &str,
        key: PartitionKey,
        high: Offset,
    ) -> Option<i32> {
        let (directory, nodes) = (self.shard.core.directory()?, self.replicas_in(rack, key));
        let leadership = directory.leadership(key).filter(|it| it.leader == directory.local_node);
        let epoch = leadership.filter(|it| !nodes.contains(&it.leader))?.epoch;
        for node in nodes {
            let is_listed =
                self.peer_addresses(directory, &directory.endpoints.borrow(), node).is_some();
            if is_listed
                && replica_reads::probe_remote(&self.shard, node, key, epoch).await >= Some(high)
            {
                return self.broker_of(node.get(), key.log, key.partition);
            }
        }
        None
    }

    /// Returns the nodes in `rack` that have a replica of a partition.
    fn replicas_in(&self, rack: &str, key: PartitionKey) -> Vec<NodeId> {
        let members = self.shard.core.member().directory.members();
        let nodes = members.partition(key).into_iter();
        let is_in_rack = |node: &NodeId| members.get(*node).is_some_and(|it| it.info.rack == rack);
        nodes.flat_map(|it| &it.order).copied().filter(is_in_rack).collect()
    }

    /// Returns the addresses of another node, if this client can be redirected to it.
    fn peer_addresses<'a>(
        &self,
        directory: &Directory,
        view: &'a Endpoints,
        node: NodeId,
    ) -> Option<&'a [ShardAddress]> {
        let addresses = |node| view.get(&node).map(|it| &it.addresses.kafka[..]);
        let other = addresses(node).filter(|it| Some(*it) != addresses(directory.local_node));
        other.filter(|it| !it.is_empty() && !self.is_on_other_network)
    }

    /// Returns which of this node's brokers serves a partition, as an index.
    fn own_core(&self, key: PartitionKey) -> usize {
        ownership::owner(key.log, key.partition, self.own.len())
    }
}

fn standalone_id(core: usize) -> i32 {
    1 + i32::try_from(core).expect("the core index fits in an i32")
}

/// Returns the broker id of a node's core. Core 0 of the first node has id 1, core 0 of the second node has id 2, and
/// so on.
fn broker_id(directory: &Directory, node: NodeId, core: usize) -> i32 {
    let slot = directory.members().get(node).map_or(0, |member| member.slot);
    standalone_id(usize::from(slot) + core * usize::from(MEMBERS_MAX))
}

/// Returns a live replica of a partition if this node is outside the partition's copyset. Such a node receives no
/// leader updates for the partition.
fn foreign_replica(directory: &Directory, key: PartitionKey) -> Option<NodeId> {
    let (view, members) = (directory.endpoints.borrow(), directory.members());
    let place = members.partition(key)?;
    let (_, nodes) = members.copysets().find(|(group, _)| *group == place.group)?;
    let is_alive =
        |node: &&NodeId| view.get(node).is_some_and(endpoints::MemberEndpoints::is_alive);
    place.order.iter().find(is_alive).copied().filter(|_| !nodes.contains(&directory.local_node))
}
