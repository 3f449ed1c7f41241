//! Keeps each peer in the `WireGuard` device for exactly as long as it has a fresh key.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::{counter::Counter, gauge::Gauge};
use prometheus_client::registry::Registry;
use pyralog_network_program::metrics::MetricsArgs;
use pyralog_network_program::{Failure, print};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::device::WireGuard;
use crate::exchange::PresharedKey;
use crate::exchange_net;
use crate::keys::SecretKey;
use crate::settings::{Peer, Settings};

/// A key expires after this many renewal intervals, so a short outage does not close the tunnel.
const LIFETIME_INTERVALS: u32 = 3;

/// The state that the tasks of a tunnel share.
pub(crate) struct Tunnel {
    pub(crate) key: SecretKey,
    pub(crate) listen: SocketAddr,
    pub(crate) renew: Duration,
    /// The links by the id of the peer's public key.
    pub(crate) links: HashMap<[u8; 32], Link>,
    pub(crate) rejected: Counter,
}

/// The link to one peer.
pub(crate) struct Link {
    pub(crate) peer: Peer,
    /// The connection of the peer's latest exchange.
    pub(crate) connection: watch::Sender<Option<TcpStream>>,
    pub(crate) failures: Counter,
    agreement: watch::Sender<Agreement>,
    installed: Counter,
    up: Gauge,
}

/// The combined results of the exchanges with a peer.
#[derive(Clone, Copy, Default)]
struct Agreement {
    key: Option<PresharedKey>,
    /// The address at which this side last reached the peer.
    endpoint: Option<SocketAddr>,
}

pub(crate) async fn run(settings: Settings, metrics: MetricsArgs) -> Result<(), Failure> {
    let listen = settings.listen;
    let listener = TcpListener::bind(listen)
        .await
        .map_err(|error| Failure::failed(format!("cannot listen on {listen}: {error}")))?;
    let device = WireGuard::create(&settings).await?;
    let Settings { key, renew, peers, interface, .. } = settings;
    let mut registry = Registry::with_prefix("pyralog_network_tunnel");
    let links = peers.into_iter().map(|it| (it.key.id, Link::new(it, &mut registry))).collect();
    let tunnel = Arc::new(Tunnel { key, listen, renew, links, rejected: Counter::default() });
    registry.register("rejected", "Incoming exchanges that failed", tunnel.rejected.clone());
    metrics.serve(registry).await?;

    print(format!("{interface} is waiting for keys"))?;
    let mut tasks = JoinSet::new();
    for &id in tunnel.links.keys() {
        let (tunnel, device) = (Arc::clone(&tunnel), device.clone());
        tasks.spawn(async move {
            let link = &tunnel.links[&id];
            let endpoint = link.peer.endpoint.as_deref();
            tokio::select! {
                result = link.maintain(&device, renew * LIFETIME_INTERVALS) => result,
                () = exchange_net::initiate(&tunnel, link, endpoint.unwrap_or_default()),
                    if endpoint.is_some() => Ok(()),
            }
        });
    }
    // No task ends unless it fails. The process then exits, which removes the interface.
    tokio::select! {
        () = exchange_net::accept(tunnel, listener) => Ok(()),
        failure = device.failure(&interface) => Err(failure),
        Some(ended) = tasks.join_next() => ended.map_err(|it| Failure::failed(it.to_string()))?,
    }
}

impl Link {
    fn new(peer: Peer, registry: &mut Registry) -> Self {
        let registry = registry.sub_registry_with_label(("peer".into(), peer.name.clone().into()));
        let (up, installed, failures) = (Gauge::default(), Counter::default(), Counter::default());
        registry.register("up", "Whether the peer has a valid post-quantum key", up.clone());
        registry.register("keys", "Preshared keys that were installed", installed.clone());
        registry.register("failures", "Outgoing exchanges that failed", failures.clone());
        let (connection, agreement) = (watch::Sender::default(), watch::Sender::default());
        Self { peer, connection, failures, agreement, installed, up }
    }

    /// Returns the generation of the current key, or 0.
    pub(crate) fn generation(&self) -> u64 {
        self.agreement.borrow().key.map_or(0, |it| it.generation)
    }

    /// Adopts the key of an exchange, unless a concurrent exchange has produced a greater one.
    pub(crate) fn offer(&self, key: PresharedKey, endpoint: Option<SocketAddr>) {
        self.agreement.send_modify(|it| {
            *it = Agreement { key: it.key.max(Some(key)), endpoint: endpoint.or(it.endpoint) };
        });
    }

    /// Copies each agreement to the device, and removes the peer when no new key arrives within `lifetime`.
    async fn maintain(&self, device: &WireGuard, lifetime: Duration) -> Result<(), Failure> {
        let (name, mut agreements, mut current) =
            (&self.peer.name, self.agreement.subscribe(), None);
        loop {
            let Agreement { key, endpoint } = *agreements.borrow_and_update();
            let is_new = key != current;
            // Sessions outlive a change of key, so only a removal ends them. A restarted peer has lost its sessions.
            if is_new && key.is_none_or(|it| it.is_first) {
                device.remove(&self.peer).await?;
            }
            if let Some(key) = key {
                device.install(&self.peer, key.bytes, endpoint).await?;
                self.installed.inc_by(is_new.into());
            }
            self.up.set(key.is_some().into());
            match (std::mem::replace(&mut current, key), key) {
                (None, Some(_)) => report(name, "up"),
                (Some(_), None) => {
                    tracing::error!("the key of {name} has expired, so its traffic is blocked");
                    report(name, "down");
                }
                _ => (),
            }
            if timeout(lifetime, agreements.changed()).await.is_err() {
                self.agreement
                    .send_if_modified(|it| it.key.take_if(|it| Some(*it) == key).is_some());
                self.connection.send_replace(None);
            }
        }
    }
}

fn report(peer: &str, state: &str) {
    print(format!("{peer} is {state}")).ok(); // A closed output must not stop the tunnel.
}
