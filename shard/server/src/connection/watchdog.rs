//! Checks all connections of a core periodically, so that no request needs its own timer.

use std::rc::Rc;
use std::time::Duration;

use pyralog_runtime::time;

use crate::access;
use crate::limits::{RECEIVE_SILENCE, WATCH_PERIOD, WATCH_PERIOD_MIN};
use crate::service::threads;
use crate::shard::{Phase, Shard};

/// Runs the periodic checks until the core is closed.
pub(crate) async fn run(shard: Rc<Shard>) {
    let limits = shard.core.config.limits;
    let shortest = limits.handshake_timeout.min(limits.idle_timeout).min(limits.frame_timeout);
    let period = (shortest / 4).clamp(WATCH_PERIOD_MIN, WATCH_PERIOD);
    while shard.core.phase() < Phase::Closed {
        time::sleep(period).await;
        access::tick(&shard);
        crate::spaces::tick(&shard);
        shard.partitions.masters.evict_expired();
        check_connections(&shard, period);
    }
}

fn check_connections(shard: &Shard, period: Duration) {
    let now = time::now();
    if shard.budgets.ahead.expire(now) {
        shard.core.notify_capacity_released();
    }
    // Cancel the requests that threads have dropped, in case a cancellation message did not fit in its lane.
    threads::cancel_abandoned_requests(shard);
    shard.connections.for_each(|responder| {
        responder.connection().shrink_if_idle(now, RECEIVE_SILENCE.max(period));
        responder.check_deadlines(shard, now);
    });
}
