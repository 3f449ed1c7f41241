//! Describes the cluster's members, and the leaders and replicas of a key-value space, for Redis Cluster clients.
//!
//! These clients send `DBSIZE`, `KEYS` and `SCAN` to every master and combine the replies, and their slot map may be
//! outdated. The result is correct only if a node's reply does not depend on the current leaders. As in Redis Cluster,
//! the nodes therefore form *shards* with fixed hash slots: shard i consists of core i of every server, and has the
//! partitions that this core owns. If the cores share a port, there is one shard. The master of a shard is on the
//! server that leads the shard's first partition.

use std::net::SocketAddr;

use pyralog_replication::ids::PartitionKey;
use pyralog_resp::{RedisNode, Topology};
use pyralog_wire::message::SpaceInfo;

use crate::node::endpoints::is_on_other_network;
use crate::ownership;
use crate::shard::{CoreContext, Shard};

/// Returns the topology for a client that has connected to `reached`.
pub(super) fn of(shard: &Shard, space: &SpaceInfo, reached: SocketAddr) -> Topology {
    let (nodes, me) = (nodes(shard, reached), shard.core.identity.node_id);
    let servers = nodes.chunk_by(|one, next| one.server == next.server);
    let shards = servers.map(<[_]>::len).min().expect("this node is listed");
    let mut members = vec![Vec::new(); shards];
    let partition = |number: u32| {
        let key = PartitionKey { log: space.log, partition: number.into() };
        let core = ownership::owner(key.log, key.partition, shards);
        if members[core].is_empty() {
            let replicas = replicas(&shard.core, key);
            let rank = |node: &RedisNode| replicas.iter().position(|it| *it == node.server);
            members[core].extend((0..nodes.len()).filter(|at| nodes[*at].core == core));
            // If the leader is down, a live node accepts the client's commands and forwards them.
            members[core]
                .sort_by_key(|at| (!nodes[*at].is_alive, rank(&nodes[*at]).unwrap_or(usize::MAX)));
        }
        members[core].clone()
    };
    let partitions = (0..space.partitions).map(partition).collect();
    let own = |port: Option<u16>| {
        nodes.iter().position(|node| node.server == me && port.is_none_or(|it| it == node.port))
    };
    let myself = own(Some(reached.port())).or(own(None)).expect("this node is listed");
    Topology { nodes, myself, partitions }
}

/// Returns the size of the smallest write quorum among the partitions of a space.
pub(super) fn write_quorum(core: &CoreContext, space: &SpaceInfo) -> usize {
    let of_partition = |number: u32| {
        let key = PartitionKey { log: space.log, partition: number.into() };
        core.directory()?.leadership(key)?.quorums.iter().map(|it| it.writes).min()
    };
    (0..space.partitions).map(of_partition).min().flatten().unwrap_or(1)
}

/// Returns the Redis Cluster nodes. The entries of one server are in core order.
fn nodes(shard: &Shard, reached: SocketAddr) -> Vec<RedisNode> {
    let (mut nodes, me) = (Vec::new(), shard.core.identity.node_id);
    let is_apart = is_on_other_network(
        &shard.core.config,
        &shard.listening.borrow().endpoints.redis,
        reached.ip(),
    );
    let endpoints = shard.core.directory().filter(|_| !is_apart).map(|it| it.endpoints.borrow());
    for (server, member) in endpoints.iter().flat_map(|all| all.iter()) {
        nodes.extend(member.addresses.redis.iter().enumerate().map(|(core, address)| RedisNode {
            server: server.get(),
            core,
            host: address.host.clone(),
            port: address.port,
            is_alive: member.is_alive(),
        }));
    }
    // If this server is standalone or has published no address, list it at the address that this client connected to.
    if nodes.iter().all(|node| node.server == me) || nodes.iter().all(|node| node.server != me) {
        nodes.retain(|node| node.server != me);
        let (listening, one_port) = (shard.listening.borrow(), [reached.port()]);
        let ports =
            if listening.for_redis.is_empty() { &one_port[..] } else { &listening.for_redis };
        let host = reached.ip().to_canonical().to_string();
        nodes.extend(ports.iter().enumerate().map(|(core, port)| RedisNode {
            server: me,
            core,
            host: host.clone(),
            port: *port,
            is_alive: true,
        }));
    }
    nodes
}

/// Returns the servers that have a replica of a partition, with the partition's leader first. The list is empty outside
/// a cluster.
fn replicas(core: &CoreContext, key: PartitionKey) -> Vec<u64> {
    let Some(directory) = core.directory() else { return Vec::new() };
    let members = directory.members();
    let mut replicas = match members.partition(key) {
        Some(place) => place.order.clone(),
        None => members.first().into_iter().collect(),
    };
    let leader = directory.leadership(key).map(|it| it.leader);
    replicas.sort_by_key(|node| Some(*node) != leader);
    replicas.into_iter().map(pyralog_replication::ids::NodeId::get).collect()
}
