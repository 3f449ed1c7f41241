//! The Kafka and Redis addresses that this node publishes to its cluster.

use std::net::{IpAddr, SocketAddr};

use pyralog_wire::message::{NodeEndpoints, ShardAddress};

use crate::config::ServerConfig;
use crate::node::server::Addresses;
use crate::ownership::shard_number;
use crate::shard::message::AdvertisedAddresses;

/// Returns the addresses that this node publishes.
pub(crate) fn of_this_node(
    config: &ServerConfig,
    bound: &Addresses,
    ports: &AdvertisedAddresses,
) -> NodeEndpoints {
    let node_host = ports.node_address.rsplit_once(':').map_or("", |(host, _)| host);
    let node_host = node_host.trim_matches(['[', ']']);
    let published = |listener: Option<SocketAddr>, core_ports: &[u16]| {
        let Some(listener) = listener else { return Vec::new() };
        let host = reachable_host(listener.ip(), config.advertised.as_deref(), node_host);
        let ports = if core_ports.is_empty() { &[listener.port()] } else { core_ports };
        host.map_or_default(|host| on_host(&host, ports.iter().copied()))
    };
    let kafka = match config.kafka.as_ref().and_then(|kafka| kafka.advertised.as_ref()) {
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
    config: &ServerConfig,
    published: &[ShardAddress],
    reached: IpAddr,
) -> bool {
    let host = published.first().and_then(|it| it.host.parse::<IpAddr>().ok());
    let reached = reached.to_canonical();
    config.advertised.is_none() && !reached.is_loopback() && host.is_some_and(|it| it != reached)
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
