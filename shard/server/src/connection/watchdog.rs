//! Checks all connections of a core periodically, so that no request needs its own timer.

use std::rc::Rc;
use std::time::Duration;

use pyralog_runtime::time;

use crate::access;
use crate::connection::{CloseState, MissedDeadline};
use crate::limits::{RECEIVE_SILENCE, WATCH_PERIOD, WATCH_PERIOD_MIN};
use crate::metrics::Counter;
use crate::service::threads;
use crate::shard::{Phase, Shard};

/// Runs the periodic checks until the core is closed.
pub(crate) async fn run(shard: Rc<Shard>) {
    let limits = shard.config.limits;
    let shortest = limits.handshake_timeout.min(limits.idle_timeout).min(limits.frame_timeout);
    let period = (shortest / 4).clamp(WATCH_PERIOD_MIN, WATCH_PERIOD);
    while shard.phase() < Phase::Closed {
        time::sleep(period).await;
        access::tick(&shard);
        crate::spaces::tick(&shard);
        shard.partitions.masters.evict_expired();
        check_connections(&shard, period);
    }
}

fn check_connections(shard: &Shard, period: Duration) {
    let now = time::now();
    let limits = &shard.config.limits;
    if shard.budgets.ahead.expire(now) {
        shard.notify_capacity_released();
    }
    // Cancel the requests that threads have dropped, in case a cancellation message did not fit in its lane.
    threads::cancel_abandoned_requests(shard);
    // Holding this borrow is safe. Closing a connection may wake other connections, but the list changes only later,
    // when their tasks run.
    for connection in shard.connections.borrow().iter() {
        connection.shrink_if_idle(now, RECEIVE_SILENCE.max(period));
        if connection.end() == CloseState::Open
            && let Some(error) = connection.is_late_for_login(shard, now)
        {
            shard.metrics.failed(None, error.number);
            connection.fail(&error);
        }
        let Some(overdue) = connection.overdue(now, limits) else { continue };
        if overdue == MissedDeadline::Stalled {
            shard.metrics.add(Counter::ConnectionsFailed, 1);
            tracing::info!(peer = connection.peer(), "closed: {}", overdue.error(limits));
            connection.close_immediately();
        } else if connection.end() == CloseState::Open {
            let error = overdue.error(limits);
            shard.metrics.failed(None, error.number);
            if overdue != MissedDeadline::Idle {
                shard.metrics.add(Counter::ConnectionsFailed, 1);
            }
            tracing::info!(peer = connection.peer(), "closing: {error}");
            connection.fail(&error);
        }
    }
}
