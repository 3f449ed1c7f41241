//! Each core's copy of the Kafka and Redis client addresses of all nodes, and of their liveness.
//!
//! Core 0 requests the addresses of each peer once per incarnation of that peer. Raft does not replicate the addresses,
//! because they matter only while the process runs. A node can therefore publish them without a quorum.
//! Racks are stored in [`Members`](pyralog_replication::members::Members).

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join_all, select};
use pyralog_links::Health;
use pyralog_replication::ids::NodeId;
use pyralog_runtime::time::{self, Monotonic};
use pyralog_wire::Response;
use pyralog_wire::message::{DescribeEndpoints, NodeEndpoints, ShardAddress};

use super::Cluster;
use crate::node::server::Addresses;
use crate::shard::message::{AdvertisedAddresses, ShardRequest};
use crate::shard::{Shard, shard_number};

/// The timeout of a request for addresses. It is also the maximum delay before a health change is published.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The backoff before a failed request is repeated.
const RETRY: Duration = Duration::from_millis(250);

/// The members of the cluster as this node sees them, including this node.
pub(crate) type Endpoints = BTreeMap<NodeId, MemberEndpoints>;

/// The client addresses and the health of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberEndpoints {
    /// The last addresses that the member published. They are kept while it is down.
    pub(crate) addresses: NodeEndpoints,
    /// The member's health, which [`Links::health`](pyralog_links::Links::health) reports only on core 0.
    pub(crate) health: Health,
    /// The time at which the member stopped responding, or `None` while it is alive.
    pub(crate) lost_at: Option<Monotonic>,
}

impl MemberEndpoints {
    /// Returns whether the member responds to this node.
    pub(crate) fn is_alive(&self) -> bool {
        matches!(self.health, Health::Alive { .. })
    }
}

/// Returns whether a majority of the members does not respond to this node. All members count, not only voters,
/// because clients can move to any of them.
pub(crate) fn is_isolated(endpoints: &Endpoints) -> bool {
    let is_lost = |it: &&MemberEndpoints| matches!(it.health, Health::Silent | Health::Gone);
    endpoints.values().filter(is_lost).count() * 2 > endpoints.len()
}

/// Replaces the [`Endpoints`] of this core.
pub(crate) fn update(shard: &Shard, endpoints: Endpoints) {
    let is_isolated_now = is_isolated(&endpoints);
    if !is_isolated(&shard.directory().endpoints.replace(endpoints)) && is_isolated_now {
        shard.connections.disconnect_kafka_clients();
    }
}

/// Returns the addresses that this node publishes.
pub(crate) fn of_this_node(
    shard: &Shard,
    bound: &Addresses,
    ports: &AdvertisedAddresses,
) -> NodeEndpoints {
    let node_host = ports.node_address.rsplit_once(':').map_or("", |(host, _)| host);
    let node_host = node_host.trim_matches(['[', ']']);
    let published = |listener: Option<SocketAddr>, core_ports: &[u16]| {
        let Some(listener) = listener else { return Vec::new() };
        let host = reachable_host(listener.ip(), shard.config.advertised.as_deref(), node_host);
        let ports = if core_ports.is_empty() { &[listener.port()] } else { core_ports };
        host.map_or_default(|host| on_host(&host, ports.iter().copied()))
    };
    let kafka = match shard.config.kafka.as_ref().and_then(|kafka| kafka.advertised.as_ref()) {
        Some((host, port)) if ports.for_kafka.is_empty() => on_host(host, [*port]),
        Some((host, port)) => on_host(host, (*port..=u16::MAX).skip(1).take(ports.for_kafka.len())),
        None => published(bound.kafka, &ports.for_kafka),
    };
    NodeEndpoints { kafka, redis: published(bound.redis, &ports.for_redis) }
}

/// Returns whether a client reached a wildcard listener at an address other than the one that the node publishes by
/// default. Such a client is on another network and may have no route to the published addresses. The metadata sent to
/// it therefore lists only this node.
pub(crate) fn is_on_other_network(
    shard: &Shard,
    published: &[ShardAddress],
    reached: IpAddr,
) -> bool {
    let host = published.first().and_then(|it| it.host.parse::<IpAddr>().ok());
    let reached = reached.to_canonical();
    shard.config.advertised.is_none()
        && !reached.is_loopback()
        && host.is_some_and(|it| it != reached)
}

/// Returns the host at which clients that are connected to other nodes can reach one of this node's listeners, or
/// `None` if they cannot reach it.
fn reachable_host(listener: IpAddr, advertised: Option<&str>, node_host: &str) -> Option<String> {
    let is_local_cluster =
        node_host == "localhost" || node_host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    if listener.is_loopback() {
        return is_local_cluster.then(|| listener.to_string());
    }
    Some(match advertised {
        Some(host) => host.to_owned(),
        None if listener.is_unspecified() => node_host.to_owned(),
        None => listener.to_string(),
    })
}

fn on_host(host: &str, ports: impl IntoIterator<Item = u16>) -> Vec<ShardAddress> {
    let address =
        |(core, port)| ShardAddress { shard: shard_number(core), port, host: host.into() };
    ports.into_iter().enumerate().map(address).collect()
}

impl Cluster {
    /// Keeps the [`Endpoints`] of all cores up to date.
    pub(super) async fn track_endpoints(self: Rc<Self>) {
        let own = self.shard.listening.borrow().endpoints.clone();
        // Maps each node to its published addresses and to the incarnation that published them.
        let mut known =
            BTreeMap::from([(self.host.node, (self.shard.directory().incarnation, own))]);
        loop {
            let changed = select(self.changed.listen(), self.links.health_changed());
            let members: Vec<NodeId> =
                self.shard.directory().members().by_slot().iter().map(|it| it.0).collect();
            let view = members.iter().map(|node| {
                let addresses = known.get(node).map_or_default(|it| it.1.clone());
                let mut member =
                    MemberEndpoints { addresses, health: self.health(*node), lost_at: None };
                if !member.is_alive() {
                    let before = self.shard.directory().endpoints.borrow();
                    member.lost_at =
                        before.get(node).and_then(|it| it.lost_at).or(Some(time::now()));
                }
                (*node, member)
            });
            self.publish_endpoints(view.collect());
            let outdated = members.iter().filter_map(|node| match self.health(*node) {
                Health::Alive { life } if known.get(node).is_none_or(|it| it.0 != life) => {
                    Some((*node, life))
                }
                _ => None,
            });
            let outdated: Vec<_> = outdated.collect();
            if outdated.is_empty() {
                changed.await;
                continue;
            }
            let retry_at = time::now() + RETRY;
            let responses = join_all(outdated.iter().map(|it| self.request_endpoints(it.0))).await;
            if responses.iter().all(Option::is_none) {
                time::timeout_at(retry_at, changed).await.ok(); // On timeout, retry the failed requests.
            }
            for ((node, life), addresses) in outdated.into_iter().zip(responses) {
                known.extend(addresses.map(|addresses| (node, (life, addresses))));
            }
        }
    }

    /// Responds to [`Self::request_endpoints`] of another node.
    pub(super) fn describe_endpoints(&self, request: DescribeEndpoints) -> NodeEndpoints {
        self.clocks.borrow_mut().observe(self.host.node, request.disk_clock);
        self.witnesses.borrow_mut().insert(NodeId::new(request.from));
        self.shard.listening.borrow().endpoints.clone()
    }

    async fn request_endpoints(&self, node: NodeId) -> Option<NodeEndpoints> {
        let (from, disk_clock) = (self.host.node.get(), self.clocks.borrow().seen(node));
        let call = self.links.call(node, DescribeEndpoints { from, disk_clock }.into(), Vec::new());
        match time::timeout(TIMEOUT, call).await.ok()?.map(|reply| reply.response) {
            Ok(Response::DescribeEndpoints(addresses)) => Some(addresses),
            _ => None,
        }
    }

    fn publish_endpoints(&self, endpoints: Endpoints) {
        let shard = &self.shard;
        if *shard.directory().endpoints.borrow() != endpoints {
            for to in (0..shard.shards).filter(|to| *to != shard.index) {
                drop(shard.call_shard_reliably(to, ShardRequest::Endpoints(endpoints.clone())));
            }
            update(shard, endpoints);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_is_published_at_a_host_that_clients_can_reach() {
        let host = |listener: &str, advertised, node_host| {
            reachable_host(listener.parse().unwrap(), advertised, node_host)
        };
        assert_eq!(host("0.0.0.0", None, "10.0.0.1").as_deref(), Some("10.0.0.1"));
        assert_eq!(host("::", Some("a.example"), "10.0.0.1").as_deref(), Some("a.example"));
        assert_eq!(host("192.0.2.1", None, "10.0.0.1").as_deref(), Some("192.0.2.1"));
        assert_eq!(host("127.0.0.1", None, "127.0.0.1").as_deref(), Some("127.0.0.1"));
        assert_eq!(host("127.0.0.1", None, "10.0.0.1"), None);
    }
}
