//! The handling of blocking commands on the core that has the client's connection.
//!
//! The partition's owner pops an element for a blocked command without knowing whether the client is still connected
//! and logged in. Only the core with the connection knows that. It cancels the wait as soon as the client disconnects
//! or its login session ends. If a pop happens before the cancellation arrives, the pop's reply is always delivered. A
//! node that loses power or its network cannot send a cancellation. A command that waits on another node therefore has
//! a lease, which this core renews.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use pyralog_cluster::ServingNode;
use pyralog_kv::LEASE_LAPSED;
use pyralog_kv::limits::{PATIENCE, WAIT_LEASE};
use pyralog_runtime::time;
use pyralog_wire::message::AskSpace;
use pyralog_wire::resp::write_command;
use pyralog_wire::{ErrorCode, ErrorReply};

use crate::access;
use crate::service::local_requests::submit_request;
use crate::service::{CoreReply, PendingRequest, busy};
use crate::shard::Phase;

/// The interval at which a cancellation is resent. One cancellation is not enough, because it may overtake a command
/// that is still waiting for a leader.
const CANCEL_RETRY: Duration = Duration::from_millis(100);

/// The delay before a blocked command's first lease renewal. That renewal also starts the lease. On a busy queue, most
/// pops complete within this delay.
const FIRST_RENEWAL: Duration = Duration::from_millis(50);

/// Executes an authorized blocking command, for as long as its client is connected and allowed to receive the reply.
pub(crate) async fn relay(pending: PendingRequest, asked: AskSpace, command: Vec<u8>) {
    let mut answer = submit_request(pending.shard(), asked.into(), command).await;
    let ended = match select(&mut answer, pin!(until_ended(&pending, asked))).await {
        Either::Left((outcome, _)) => Ok(outcome),
        Either::Right((reason, _)) => Err(reason),
    };
    let reason = match ended {
        Ok(Ok(reply)) if reply.payload.pieces().next() == Some(LEASE_LAPSED) => {
            return pending.refuse(busy(
                "the command's lease expired because the leader received no renewal from this node",
            ));
        }
        Ok(outcome) => return pending.answer(outcome),
        Err(reason) => reason,
    };
    let (mut cancel, deadline) = (Vec::new(), time::now() + PATIENCE);
    write_command(&mut cancel, &["unblock", &asked.client.to_string(), "gone"]);
    let outcome = loop {
        let _cancelling = submit_request(pending.shard(), asked.into(), cancel.clone()).await;
        match time::timeout(CANCEL_RETRY, &mut answer).await {
            Ok(Ok(reply)) if !asked.may_write || is_null(&reply) => break Err(reason),
            Ok(outcome) => break outcome,
            Err(_) if pending.is_leaving() && time::now() >= deadline => break Err(reason),
            Err(_) => {}
        }
    };
    pending.answer(outcome);
}

/// Resolves when the client has disconnected or lost its permission, or the node stops. Renews the lease until then.
async fn until_ended(pending: &PendingRequest, asked: AskSpace) -> ErrorReply {
    let shard = pending.shard();
    let mut renewal = time::now() + FIRST_RENEWAL;
    while !pending.is_leaving() && shard.core.phase() < Phase::Quiesced {
        let changed = shard.access.changed.listen();
        let mut until = match access::reauthorize(pending, &asked.into()) {
            Ok(valid) => time::now() + valid,
            Err(denied) => return denied,
        };
        if asked.may_write
            && shard
                .core
                .directory()
                .is_some_and(|it| it.serving_node(asked.log, asked.partition) != ServingNode::Local)
        {
            if time::now() >= renewal {
                renewal = time::now() + WAIT_LEASE / 4;
                drop(submit_request(shard, asked.into(), b"*1\r\n$5\r\nrenew\r\n".to_vec()).await);
            }
            until = until.min(renewal);
        }
        pending.wait_for(changed, until).await;
    }
    ErrorCode::ShuttingDown.into()
}

fn is_null(reply: &CoreReply) -> bool {
    matches!(reply.payload.pieces().next(), Some(b"*-1\r\n" | b"_\r\n"))
}
