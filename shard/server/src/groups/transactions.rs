//! Runs the transaction coordinator, and aborts transactions that their producers have abandoned.

use std::rc::Rc;
use std::time::Duration;

use pyralog_groups::membership::MemberRef;
use pyralog_groups::transactions::Transactions;
use pyralog_groups::{CoordinatorError, PartitionKey};
use pyralog_log::batch::{Outcome, marker};
use pyralog_log::ids::Timestamp;
use pyralog_log::partition_file::Partition;
use pyralog_runtime::{spawn, time};
use pyralog_wire::ErrorReply;
use pyralog_wire::message::{Acks, Append};

use super::term::deposed;
use super::{ActiveCoordinator, Coordinator, malformed, now};
use crate::connection::run_until_interrupted;
use crate::limits::LEADER_WAIT;
use crate::partitions::OwnedPartition;
use crate::protocols::kafka::server_broker;
use crate::service::local_requests::append_here;
use crate::shard::{Phase, Shard};

/// The age at which a partition reports an open transaction to the coordinator.
const OPEN_TRANSACTION_REPORT_AGE: Duration = Duration::from_secs(10);

/// The maximum delay before a transaction that has timed out is aborted.
const TRANSACTION_EXPIRY_INTERVAL: Duration = Duration::from_secs(5);

impl ActiveCoordinator {
    /// Runs `work` on the transaction coordinator. First creates the coordinator if there is none, or if the existing
    /// one has been replaced.
    pub(super) async fn with_transactions<T>(
        &self,
        work: impl AsyncFnOnce(&Transactions) -> T,
    ) -> Result<T, ErrorReply> {
        self.check_loaded()?;
        if self.term.home.is_retired() {
            return Err(deposed());
        }
        let (shard, coordinator) = (&self.shard, &self.coordinator);
        let known = coordinator.transactions.take().filter(|it| !it.is_over());
        let transactions =
            known.unwrap_or_else(|| Rc::new(Transactions::new(self.host(), self.term.home)));
        coordinator.transactions.replace(Some(Rc::clone(&transactions)));
        let outcome = work(&transactions).await;
        if !coordinator.has_watched_transactions.replace(true) {
            spawn(watch(Rc::clone(shard), Rc::clone(coordinator))).detach(); // Ends when no transaction is left or the core is quiesced.
        }
        // Confirm that this node is still the coordinator. The outcome may come from the cache alone, which is stale if
        // another coordinator has taken over.
        self.check_loaded()?;
        self.term.confirm(shard).await.map(|()| outcome)
    }

    /// Returns the callback that checks the offset commits of this coordinator's groups.
    pub(super) fn may_commit(
        &self,
    ) -> impl Fn(&MemberRef, &[PartitionKey]) -> Result<(), CoordinatorError> {
        |member, partitions| {
            self.coordinator.groups.borrow_mut().may_commit(member, partitions, now())
        }
    }

    /// Handles a Kafka request from a transactional producer or from an admin tool.
    pub(super) async fn kafka_transaction_request(
        &self,
        frame: Vec<u8>,
    ) -> Result<Vec<u8>, ErrorReply> {
        let (broker, may_commit) = (server_broker(&self.shard), self.may_commit());
        let answer = self.with_transactions(async |it| {
            broker.handle_transaction_request(it, frame.into(), &may_commit).await
        });
        answer.await?.map_err(malformed)
    }
}

/// Ends transactions that have timed out, and keeps running while any transaction is open. This is a separate task
/// because slow partitions can stall it, and that must not delay consumer group members.
async fn watch(shard: Rc<Shard>, coordinator: Rc<Coordinator>) {
    while shard.core.phase() < Phase::Quiesced {
        let stopping = shard.core.lifecycle.changed();
        let known = coordinator.transactions.borrow().clone();
        let Some(transactions) = known else { break };
        let Some(wait) = transactions.run_timeouts().await else { break };
        run_until_interrupted(stopping, time::sleep(wait.min(TRANSACTION_EXPIRY_INTERVAL))).await;
    }
    coordinator.has_watched_transactions.set(false);
}

/// Aborts a partition's transactions that have been open for a long time and that no coordinator will
/// end. Such a transaction arises when records arrive after their transaction has ended. Without the abort, it would
/// block readers forever.
///
/// The leader writes the marker itself, and only if the producer has appended nothing since the coordinator was asked.
/// A marker from the coordinator could be delayed, and would then abort the producer's next transaction.
pub(crate) async fn abort_abandoned_transactions(
    shard: &Rc<Shard>,
    owned: &OwnedPartition,
    partition: &Partition,
    now: Timestamp,
) {
    let us = i64::try_from(OPEN_TRANSACTION_REPORT_AGE.as_micros()).unwrap_or(i64::MAX);
    let before = Timestamp::new(now.get().saturating_sub(us));
    for session in partition.open_transactions(before) {
        let end = partition.open_transaction_end(session);
        let broker = server_broker(shard);
        let is_hanging = shard.partitions.serves(owned)
            && broker.is_transaction_hanging(session, owned.name(), owned.number()).await;
        let is_unchanged = end.is_some() && end == partition.open_transaction_end(session);
        if is_hanging && is_unchanged && shard.partitions.serves(owned) {
            let marker = marker(session, 0, Outcome::Aborted, (partition.coordinator_epoch(), now));
            tracing::warn!(log = owned.name(), partition = %owned.number(), "aborting a hanging transaction that no producer will end");
            let append = Append {
                log: owned.log(),
                partition: owned.number(),
                durability: None,
                acks: Acks::Quorum,
            };
            // If the marker is rejected or lost, the next round finds the transaction again.
            if let Some(appended) = append_here(shard, owned, append, &marker) {
                time::timeout(LEADER_WAIT, appended).await.ok();
            }
        }
    }
}
