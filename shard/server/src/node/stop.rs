//! The shutdown sequence of a node, in an order that loses no data.
//!
//! 0. If this node leads the cluster, it transfers its leadership, so that no request has to wait for an election.
//! 1. *Quiesce*, on all shards: stop accepting connections, reject new requests with a shutdown error, and respond to
//!    readers that wait at the tail.
//! 2. Queued catalog changes are executed or rejected.
//! 3. *Drain*, on all shards: close all partitions. This syncs every acknowledged and pending record regardless of its
//!    durability level, and completes all appends.
//! 4. *Close*: by now, every shard has sent its responses to the other shards. Give clients a limited time to read
//!    their responses, then close the sockets and exit.

use std::pin::pin;
use std::rc::Rc;

use futures_util::future::{join, join_all};
use pyralog_runtime::{Task, time};

use crate::limits::{CALL_WAIT, LINGER, STOP_WAIT};
use crate::shard::message::{ShardRequest, ShardResponse};
use crate::shard::{CoreContext, Phase, Shard};

/// Shuts the node down from shard 0. `changes` is the task that executes catalog changes, if startup got that far.
pub(crate) async fn stop_node(shard: &Rc<Shard>, changes: Option<Task<()>>) {
    tracing::info!("stopping: draining connections and syncing partitions");
    if let Some(cluster) = shard.core.controller() {
        cluster.resign().await;
    }
    quiesce(shard);
    call_other_shards(&shard.core, || ShardRequest::Quiesce).await;
    shard.changes.borrow_mut().take();
    // A timeout means that another core is unresponsive. It is safe to stop anyway, because the next start applies the
    // commands in the catalog's command log.
    if let Some(changes) = changes
        && time::timeout(CALL_WAIT, changes).await.is_err()
    {
        tracing::warn!("a catalog change is still in progress");
    }
    join(drain(shard), drain_others(&shard.core)).await;
    if let Some(cluster) = shard.core.controller() {
        cluster.stop().await;
    }
    join(finish_connections(shard), call_other_shards(&shard.core, || ShardRequest::Close)).await;
    shard.core.lifecycle.advance(Phase::Closed);
}

/// Sends a call to all other shards, and waits for their responses for at most [`STOP_WAIT`].
async fn call_other_shards(core: &CoreContext, question: impl Fn() -> ShardRequest) {
    let questions = (0..core.shards).filter(|to| *to != core.index).map(|to| {
        let question = question();
        async move { (to, core.lanes.call_within(to, question, STOP_WAIT).await) }
    });
    for (to, answer) in join_all(questions).await {
        if answer.is_none() {
            tracing::error!(shard = to, "a shard is not responding during shutdown");
        }
    }
}

/// Makes all other shards sync everything to stable storage, and waits for them.
async fn drain_others(core: &CoreContext) {
    let draining = (0..core.shards).filter(|to| *to != core.index).map(|to| async move {
        let left =
            async || match core.lanes.call_within(to, ShardRequest::Snapshot, CALL_WAIT).await {
                Some(ShardResponse::Snapshot(snapshot)) => Some(snapshot.unwritten_bytes),
                _ => None,
            };
        if !until_drained(core.lanes.call_reliably(to, ShardRequest::Drain), left).await {
            tracing::error!(
                shard = to,
                "a shard is making no progress with its writes during shutdown"
            );
        }
    });
    join_all(draining).await;
}

/// Waits until a shard has written the records that were acknowledged from memory. That may be gigabytes on a slow
/// disk. `left` returns the unwritten bytes, and the wait is extended by another [`STOP_WAIT`] as long as they keep
/// decreasing. Returns false if the shard makes no progress or does not respond.
async fn until_drained(drained: impl Future, left: impl AsyncFn() -> Option<u64>) -> bool {
    let (mut drained, mut before) = (pin!(drained), u64::MAX);
    while time::timeout(STOP_WAIT, drained.as_mut()).await.is_err() {
        match left().await {
            Some(now) if now < before => before = now,
            _ => return false,
        }
    }
    true
}

/// Stops accepting new connections and new requests.
pub(crate) fn quiesce(shard: &Shard) {
    shard.core.lifecycle.advance(Phase::Quiesced);
    shard.connections.for_each(|responder| responder.quiesce());
}

/// Syncs everything to stable storage, and completes every append.
pub(crate) async fn drain(shard: &Rc<Shard>) {
    shard.core.lifecycle.advance(Phase::Draining);
    // After a timeout, closing the partitions rejects the remaining appends.
    time::timeout(shard.core.config.limits.shutdown_grace, shard.partitions.waiting.until_empty())
        .await
        .ok();
    shard.partitions.close_all().await;
    if let Some(journal) = &shard.partitions.journal {
        journal.close().await;
    }
    shard.counters.close_all().await;
    shard.ids.close().await;
    if let Some(cluster) = &shard.core.cluster {
        cluster.close_partition_groups().await;
    }
}

/// Closes this shard's connections and ends the shard.
pub(crate) async fn close(shard: &Rc<Shard>) {
    finish_connections(shard).await;
    shard.core.lifecycle.advance(Phase::Closed);
}

/// Gives clients a bounded time to read their last responses.
async fn finish_connections(shard: &Shard) {
    let emptied = || async {
        loop {
            let relief = shard.core.capacity_released();
            if shard.connections.count_all() == 0 {
                return;
            }
            relief.await;
        }
    };
    shard.connections.for_each(|responder| responder.connection().finish());
    if time::timeout(shard.core.config.limits.shutdown_grace, emptied()).await.is_ok() {
        return;
    }
    let left = shard.connections.count_all();
    tracing::warn!(
        shard = shard.core.index,
        left,
        "some clients did not read their last responses in time"
    );
    shard.connections.for_each(|responder| responder.connection().close_immediately());
    // After a timeout, the remaining connections are cancelled when the core ends.
    time::timeout(LINGER * 2, emptied()).await.ok();
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use pyralog_runtime::MachineConfig;
    use pyralog_runtime::sim::Simulation;

    use super::*;

    /// Waits for a shard that has `bytes` to write, writes one byte per second, and hangs after `stuck` bytes.
    fn drains(bytes: u64, stuck: u64) -> bool {
        let world = Simulation::new(1);
        let node = world.add_node("node");
        let outcome = Rc::new(Cell::new(None));
        let told = Rc::clone(&outcome);
        world.boot(node, &MachineConfig::default(), move |_core| {
            let told = Rc::clone(&told);
            async move {
                let began = time::now();
                let left = async || Some(bytes - time::now().since(began).as_secs().min(stuck));
                let most = if stuck < bytes { u64::MAX >> 32 } else { bytes };
                told.set(Some(until_drained(time::sleep(Duration::from_secs(most)), left).await));
            }
        });
        world.run_until(Duration::from_hours(1), || outcome.get().is_some());
        outcome.get().expect("it waits for ever")
    }

    #[test]
    fn a_stop_waits_for_a_slow_disk_and_not_for_one_that_hangs() {
        assert!(drains(10, 10));
        assert!(drains(600, 600), "ten times as long as a shard may be silent");
        assert!(!drains(600, 100));
        assert!(!drains(600, 0));
    }
}
