//! Reaches a node through a third one while the direct path to it is broken.
//!
//! A relayed link is a connection to a third node, on which the first request is [`Relay`]. The third node forwards all
//! further requests in order over its own direct links. Heartbeats, Raft, replication and forwarded requests all use
//! this route. The layers above therefore see a fully connected cluster, and no leader has to change. The alternative
//! would be to move all leaders to a node that reaches all others. That would overload the node, and would fail as soon
//! as two links are broken.

use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use pyralog_replication::ids::NodeId;
use pyralog_runtime::net::Stream;
use pyralog_runtime::time;
use pyralog_wire::Response;
use pyralog_wire::client::{ClientConnection, ClientStep};
use pyralog_wire::message::{Relay, Reply};

use super::dial::{DialError, dial};
use super::link::Link;
use super::{Health, LinkPurpose, Links, Peer};
use crate::CONTROL_SHARD;

/// The number of consecutive successful direct connections, one `cluster.silence` apart, after which a relay is
/// dropped. One is not enough, because a single connection often succeeds even on a lossy path.
const DIRECT_PROBES: u32 = 3;
/// Once the direct path works again, a relayed link is closed when it becomes idle, or at the latest after this many
/// `cluster.silence` periods. The wait is needed because closing a busy link fails its calls.
const RETIRE_TIMEOUTS: u32 = 10;
/// The interval between checks of whether a relayed link that is due to close has become idle.
const IDLE_POLL: Duration = Duration::from_millis(10);

/// Maintains the route to a node until the node leaves the cluster. Runs on shard 0.
pub(super) async fn maintain(links: Links, peer: Rc<Peer>) {
    let (beat, silence) = (links.0.heartbeat_interval, links.0.failure_timeout);
    let (mut probed, mut direct_probes) = (time::now(), 0);
    while peer.is_member.get() {
        // A timeout only means that the next check is due.
        time::timeout_at(time::now().next(beat), links.health_changed()).await.ok();
        // Start early enough to have a relay before the node counts as unresponsive.
        let heard = peer.last_heartbeat.get();
        if time::now().since(heard) > silence / 3 || peer.health.get() == Health::Gone {
            direct_probes = 0;
            let found = Box::pin(find(&links, &peer)).await;
            if peer.last_heartbeat.get() == heard {
                reroute(&links, &peer, found);
            }
        } else if peer.relay.get().is_some() && time::now().since(probed) >= silence {
            probed = time::now();
            direct_probes = if probe(&links, &peer, None).await { direct_probes + 1 } else { 0 };
            if direct_probes == DIRECT_PROBES {
                reroute(&links, &peer, None);
            }
        }
    }
}

fn reroute(links: &Links, peer: &Peer, relay: Option<NodeId>) {
    match relay {
        _ if peer.relay.get() == relay => return,
        Some(relay) => tracing::warn!(node = %peer.node, %relay, "the direct link is broken"),
        None => tracing::info!(node = %peer.node, "the link is no longer relayed"),
    }
    links.set_relay(peer.node, relay);
}

/// Returns the first relay that reaches the node, or `None` if the direct path works or no route does.
async fn find(links: &Links, peer: &Peer) -> Option<NodeId> {
    let can_relay = |node: &NodeId| {
        let report = links.report(*node).filter(|_| links.relay_of(*node).is_none());
        let target = report.as_ref().and_then(|report| report.member(peer.node.get()));
        *node != peer.node && target.is_some_and(|it| !it.is_unreachable && it.relay.is_none())
    };
    let relays: Vec<_> = links.0.peers.borrow().keys().copied().filter(can_relay).collect();
    if relays.is_empty() {
        return None;
    }
    let attempt = |relay: Option<NodeId>| async move {
        // Give the current route a head start, because a relay does not help if the node itself is slow. Skip the head
        // start if the node refuses connections.
        if relay != peer.relay.get() && peer.health.get() != Health::Gone {
            time::sleep(links.0.failure_timeout / 5).await;
        }
        probe(links, peer, relay).await.then_some(relay)
    };
    let routes = [None].into_iter().chain(relays.into_iter().map(Some));
    let mut attempts: FuturesUnordered<_> = routes.map(attempt).collect();
    while let Some(outcome) = attempts.next().await {
        if let Some(route) = outcome {
            return route;
        }
    }
    None
}

/// Returns whether a new connection over this route reaches the node.
async fn probe(links: &Links, peer: &Peer, relay: Option<NodeId>) -> bool {
    let connecting = connect(links, peer, relay, (LinkPurpose::Control, CONTROL_SHARD));
    matches!(time::timeout(links.0.failure_timeout, Box::pin(connecting)).await, Ok(Ok(_)))
}

/// Opens the connection of a link, directly or through a relay.
pub(super) async fn connect(
    links: &Links,
    peer: &Peer,
    relay: Option<NodeId>,
    (purpose, core): (LinkPurpose, usize),
) -> Result<(ClientConnection, Stream), DialError> {
    let Some(relay) = relay.filter(|_| purpose != LinkPurpose::Proxy) else {
        let (mut machine, mut stream) = dial(&links.0.local, peer, core).await?;
        if purpose == LinkPurpose::Proxy {
            request_relay(&mut machine, &mut stream, None).await?;
        }
        return Ok((machine, stream));
    };
    let relay =
        links.peer(relay).ok_or_else(|| DialError::new("its relay has left the cluster"))?;
    let dialled = dial(&links.0.local, &relay, core % relay.shards.get().max(1)).await;
    // A relay that refuses the connection proves nothing about the process of the node.
    let (mut machine, mut stream) = dialled.map_err(|error| DialError::new(error.problem))?;
    let shards = request_relay(&mut machine, &mut stream, Some(peer.node)).await?;
    peer.shards.set(shards.max(1).into());
    Ok((machine, stream))
}

/// Sends [`Relay`] and returns the target's number of cores. Send no other request until the response arrives. If the
/// third node refused to relay, it would execute that request itself.
async fn request_relay(
    machine: &mut ClientConnection,
    stream: &mut Stream,
    to: Option<NodeId>,
) -> Result<u16, DialError> {
    let mut bytes = Vec::new();
    let sent = machine.send(&Relay { to: to.map(NodeId::get) }.into(), 0, &mut bytes);
    sent.map_err(|error| DialError::new(error.to_string()))?;
    stream.write_all(&bytes).await?;
    bytes.clear();
    loop {
        let at_least = match machine.receive(&bytes) {
            ClientStep::NeedMore { at_least } => at_least,
            ClientStep::Reply { reply: Reply::Done(Response::Relay(relaying)), .. } => {
                return Ok(relaying.shards);
            }
            ClientStep::Reply { reply: Reply::Refused(error), .. } => {
                return Err(DialError::new(error.to_string()));
            }
            _ => return Err(DialError::new("the relay sent an unexpected response")),
        };
        let filled = bytes.len();
        bytes.resize(at_least, 0);
        stream.read_exact(&mut bytes[filled..]).await?;
    }
}

/// Resolves when the route has changed, so that a link that was opened through `relay` should end.
pub(super) async fn until_outdated(links: &Links, peer: &Peer, relay: Option<NodeId>, link: &Link) {
    while peer.relay.get() == relay {
        peer.rerouted.listen().await;
    }
    let deadline = time::now() + links.0.failure_timeout * RETIRE_TIMEOUTS;
    while peer.relay.get().is_none() && !link.is_idle() && time::now() < deadline {
        time::sleep(IDLE_POLL).await;
    }
}
