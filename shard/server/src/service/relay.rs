//! Relays requests for another node that cannot reach the target node directly.
//!
//! If the link to the target breaks, the relay closes the connection. The sender then sees the same behavior as with a
//! direct link: all calls in flight fail together, and no later request overtakes a lost one.

use std::rc::Rc;

use pyralog_links::{LinkError, Links};
use pyralog_replication::ids::NodeId;
use pyralog_runtime::spawn;
use pyralog_wire::message::{Ping, Relay, Relaying};
use pyralog_wire::{ErrorCode, ErrorReply, Request, Response};

use super::{PendingRequest, busy, reserve_for_forwarding, slices};
use crate::connection::ListenerKind;
use crate::protocols::native::NativeConnection;

/// Returns whether a request starts a relay, or must be relayed to a third node.
pub(crate) fn is_relay_request(native: &NativeConnection, request: &Request) -> bool {
    let is_relayed = native.relay.get().is_some_and(|relay| relay.to.is_some());
    is_relayed
        || native.connection.port == ListenerKind::Nodes && matches!(request, Request::Relay(_))
}

/// Handles a request for which [`is_relay_request`] returned true.
pub(crate) fn handle_relay_request(
    native: &Rc<NativeConnection>,
    mut pending: PendingRequest,
    mut request: Request,
    payload: &[u8],
) {
    let Some(links) = pending.shard().core.cluster.as_ref().map(|cluster| cluster.links.clone())
    else {
        return pending.refuse(ErrorCode::NotClustered);
    };
    let native = Rc::clone(native);
    let payload = slices(payload.to_vec());
    let task = async move {
        let to = match (native.relay.get(), &request) {
            (None, Request::Relay(relay)) => {
                let started = start(&links, *relay).await;
                native.relay.set(started.is_ok().then_some(*relay));
                return pending.answer(started.map(|it| Response::Relay(it).into()));
            }
            (Some(Relay { to: Some(to) }), other) if !matches!(other, Request::Relay(_)) => {
                NodeId::new(to)
            }
            _ => return pending.refuse(ErrorCode::InvalidRequest),
        };
        if let Err(error) = reserve_for_forwarding(&mut pending, &mut request).await {
            return pending.refuse(error);
        }
        let outcome = match require_direct(&links, to) {
            Ok(()) => links.call(to, request, payload).await,
            Err(error) => Err(error),
        };
        if matches!(outcome, Err(LinkError::Unreachable(_) | LinkError::Lost(_))) {
            native.connection.close_immediately();
        }
        let outcome = outcome.map(|reply| (reply.response, vec![reply.payload]));
        pending.relay(outcome.map_err(ErrorReply::from));
    };
    spawn(task).detach(); // The task owns the request.
}

/// Checks that the target responds to this node.
async fn start(links: &Links, relay: Relay) -> Result<Relaying, ErrorReply> {
    let Some(to) = relay.to.map(NodeId::new) else { return Ok(Relaying { shards: 0 }) };
    require_direct(links, to).map_err(ErrorReply::from)?;
    links.call(to, Ping { token: 0 }.into(), Vec::new()).await.map_err(ErrorReply::from)?;
    let shards = u16::try_from(links.shards_of(to));
    Ok(Relaying { shards: shards.map_err(|_| busy("the node has too many cores"))? })
}

/// Fails unless this node has a direct link to `to`. A request passes through at most one relay, so that it cannot
/// loop.
fn require_direct(links: &Links, to: NodeId) -> Result<(), LinkError> {
    match links.relay_of(to) {
        None => Ok(()),
        Some(_) => {
            Err(LinkError::Unreachable(format!("the relay has no direct link to node {to}")))
        }
    }
}
