//! Runs the share group coordinator.

use std::rc::Rc;
use std::time::Duration;

use pyralog_groups::shares::Shares;
use pyralog_runtime::{spawn, time};
use pyralog_wire::ErrorReply;

use super::{ActiveCoordinator, Coordinator, malformed, now};
use crate::connection::run_until_interrupted;
use crate::metrics::Counter;
use crate::protocols::kafka::server_broker;
use crate::shard::{Phase, Shard};

/// The maximum delay before the expiry of a record lock is persisted. It applies if no member sends a request for the
/// record's partition in the meantime.
const LOCK_EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

impl ActiveCoordinator {
    /// Handles a share group request from a member's connection or from an admin tool.
    pub(super) async fn kafka_share_request(&self, frame: Vec<u8>) -> Result<Vec<u8>, ErrorReply> {
        let (shard, coordinator) = (&self.shard, &self.coordinator);
        let known = coordinator.shares.take().filter(|shares| !shares.is_over());
        let shares = known.unwrap_or_else(|| Rc::new(Shares::new(self.host(), self.term.home)));
        coordinator.shares.replace(Some(Rc::clone(&shares)));
        let broker = server_broker(shard);
        let answer =
            broker.handle_share_request(&shares, frame.into(), &coordinator.groups, now()).await;
        shard.core.metrics.add(Counter::ShareRecordsGivenUp, shares.take_dropped());
        if !coordinator.has_watched_shares.replace(true) {
            spawn(watch(Rc::clone(shard), Rc::clone(coordinator))).detach(); // The task ends when no share group queue is left or the core is quiesced.
        }
        answer.map_err(malformed)
    }
}

/// Releases expired record locks. Runs for as long as any share group queue is loaded.
async fn watch(shard: Rc<Shard>, coordinator: Rc<Coordinator>) {
    loop {
        run_until_interrupted(shard.core.lifecycle.changed(), time::sleep(LOCK_EXPIRY_INTERVAL))
            .await;
        let known = coordinator.shares.borrow().clone();
        let Some(shares) = known.filter(|_| shard.core.phase() < Phase::Quiesced) else { break };
        let has_queues = shares.run_maintenance(&coordinator.groups, now()).await;
        shard.core.metrics.add(Counter::ShareRecordsGivenUp, shares.take_dropped());
        if !has_queues {
            break;
        }
    }
    coordinator.has_watched_shares.set(false);
}
