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
    // If the node is known to run a release without `DescribeHealth`, this holds the node's incarnation.
    let mut older_life = None;
    peer.last_heartbeat.set(time::now());
    while peer.is_member.get() {
        let link_ended = peer.link_ended.listen();
        let is_older = older_life.is_some_and(|life| peer.health.get() == Health::Alive { life });
        let call = async {
            if !is_older {
                match links.call(peer.node, DescribeHealth {}.into(), Vec::new()).await {
                    Err(LinkError::Refused(error)) if error.is(ErrorCode::UnknownKind) => {}
                    outcome => return outcome,
                }
            }
            links.call(peer.node, links.beat().into(), Vec::new()).await
        };
        let outcome = time::timeout_at(deadline, Box::pin(call)).await;
        if let Ok(Err(LinkError::Refused(error))) = &outcome
            && error.is(ErrorCode::NodesOnly)
        {
            links.0.not_recognized.notify_all();
        }
        match outcome {
            Ok(Ok(reply)) => {
                match reply.response {
                    Response::DescribeHealth(report) => {
                        let life = report.life;
                        peer.report.replace(Some(Rc::new(report)));
                        links.set_health(&peer, Health::Alive { life });
                    }
                    Response::Beat(theirs) => {
                        older_life = older_life.filter(|_| is_older).or(Some(theirs.life));
                        peer.report.take();
                        links.set_health(&peer, Health::Alive { life: theirs.life });
                    }
                    _ => {}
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
