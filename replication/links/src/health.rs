//! The failure detector, which tracks whether another node's process is alive.
//!
//! A response proves that the process is alive. When a connection closes, the node is dialled again immediately. If the
//! new connection is refused, the process has exited. A killed process is thus detected within milliseconds. A node
//! that merely does not respond may be slow, so it counts as unresponsive only after a timeout.

use std::rc::Rc;

use pyralog_runtime::time;
use pyralog_wire::message::DescribeHealth;
use pyralog_wire::{ErrorCode, Response};

use super::{Health, LinkError, Links, Peer};

/// Sends heartbeats to a node and tracks its health until it is no longer a member.
pub(super) async fn watch(links: Links, peer: Rc<Peer>) {
    let (beat, silence) = (links.0.heartbeat_interval, links.0.failure_timeout);
    let mut deadline = time::now() + silence;
    peer.last_heartbeat.set(time::now());
    while peer.is_member.get() {
        let link_ended = peer.link_ended.listen();
        let call = links.call(peer.node, DescribeHealth {}.into(), Vec::new());
        let outcome = time::timeout_at(deadline, Box::pin(call)).await;
        if let Ok(Err(LinkError::Refused(error))) = &outcome
            && error.is(ErrorCode::NodesOnly)
        {
            links.0.not_recognized.notify_all();
        }
        match outcome {
            Ok(Ok(reply)) => {
                if let Response::DescribeHealth(report) = reply.response {
                    let life = report.life;
                    peer.report.replace(Some(Rc::new(report)));
                    links.set_health(&peer, Health::Alive { life });
                }
                peer.last_heartbeat.set(time::now());
                deadline = time::now() + silence;
            }
            // On a relayed link, `ShuttingDown` may come from the relay, so the error marks the node as gone only on a
            // direct link.
            Ok(Err(LinkError::Refused(error)))
                if error.is(ErrorCode::ShuttingDown) && peer.relay.get().is_none() =>
            {
                links.set_health(&peer, Health::Gone);
            }
            Ok(Err(_)) if time::now() < deadline => {}
            Ok(Err(_)) | Err(_) => {
                if peer.health.get() != Health::Gone {
                    links.set_health(&peer, Health::Silent);
                }
                deadline = time::now() + silence;
            }
        }
        // A timeout only means that the next heartbeat is due.
        time::timeout_at(time::now().next(beat), link_ended).await.ok();
    }
}
