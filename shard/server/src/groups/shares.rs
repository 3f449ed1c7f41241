//! The share group coordinator, which runs on the core that owns the offsets log.

use std::rc::Rc;
use std::time::Duration;

use pyralog_kafka::Shares;
use pyralog_runtime::{spawn, time};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::coordinator::{now, reply};
use super::term::Term;
use crate::connection::run_until_interrupted;
use crate::metrics::Counter;
use crate::service::PendingRequest;
use crate::shard::{Phase, Shard};

/// The maximum delay before an expired record lock is persisted, if no member requests its partition.
const LOCK_EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Handles a share group request from a member's connection or from an admin tool.
pub(super) async fn handle_share_request(pending: PendingRequest, term: Term, request: Vec<u8>) {
    let shard = Rc::clone(pending.shard());
    let coordinator = &shard.coordinator;
    let known = coordinator.shares.take().filter(|shares| !shares.is_over());
    let shares = known.unwrap_or_else(|| Rc::new(Shares::new(term.broker(&shard), term.positions)));
    coordinator.shares.replace(Some(Rc::clone(&shares)));
    let answer = shares.answer(request.into(), &coordinator.groups, now()).await;
    shard.metrics.add(Counter::ShareRecordsGivenUp, shares.take_given_up());
    let refused = |malformed| ErrorReply::new(ErrorCode::InvalidRequest, format!("{malformed}"));
    pending.answer(answer.map(reply).map_err(refused));
    if !coordinator.has_watched_shares.replace(true) {
        spawn(watch(shard)).detach(); // Ends when no queue is left or the core is quiesced.
    }
}

/// Releases expired record locks. Runs for as long as there are queues.
async fn watch(shard: Rc<Shard>) {
    let coordinator = &shard.coordinator;
    loop {
        run_until_interrupted(shard.phase_changed(), time::sleep(LOCK_EXPIRY_INTERVAL)).await;
        let known = coordinator.shares.borrow().clone();
        let Some(shares) = known.filter(|_| shard.phase() < Phase::Quiet) else { break };
        let has_queues = shares.run_maintenance(&coordinator.groups, now()).await;
        shard.metrics.add(Counter::ShareRecordsGivenUp, shares.take_given_up());
        if !has_queues {
            break;
        }
    }
    coordinator.has_watched_shares.set(false);
}
