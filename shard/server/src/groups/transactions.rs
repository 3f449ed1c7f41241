//! Runs the Kafka transaction coordinator, and aborts transactions that their producers have abandoned.

use std::rc::Rc;
use std::time::Duration;

use pyralog_kafka::{Broker, GroupMember, Transactions};
use pyralog_log::ids::Timestamp;
use pyralog_log::partition_file::Partition;
use pyralog_runtime::{spawn, time};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::KafkaCore;
use super::coordinator::{now, reply};
use super::term::Term;
use crate::connection::run_until_interrupted;
use crate::data_dir::membership::FEATURE_LEVEL;
use crate::partitions::OwnedPartition;
use crate::service::PendingRequest;
use crate::shard::{Phase, Shard};

/// The age at which a partition reports an open transaction to the coordinator.
const OPEN_TRANSACTION_REPORT_AGE: Duration = Duration::from_secs(10);

/// The maximum delay before a transaction that has timed out is aborted.
const TRANSACTION_EXPIRY_INTERVAL: Duration = Duration::from_secs(5);

/// The first [`FEATURE_LEVEL`] at which nodes hide uncommitted transactions from readers.
const LEVEL_OF_TRANSACTIONS: u32 = 2;

/// Returns a broker through which this core sends its own requests.
pub(crate) fn broker(shard: &Rc<Shard>) -> Broker {
    KafkaCore::server(shard).into_broker()
}

/// Returns the transactions that this core coordinates. Creates new state if there is none or its term has ended.
fn transactions(shard: &Rc<Shard>, term: Term) -> Rc<Transactions> {
    let mut known = shard.coordinator.transactions.borrow_mut();
    let new = || Rc::new(Transactions::new(term.broker(shard), term.positions));
    let current = known.take().filter(|transactions| !transactions.is_over()).unwrap_or_else(new);
    *known = Some(Rc::clone(&current));
    current
}

/// Handles a transaction request from a producer or from an admin tool.
pub(super) async fn handle_transaction_request(
    pending: PendingRequest,
    term: Term,
    request: Vec<u8>,
) {
    let shard = Rc::clone(pending.shard());
    let level = shard.directory.as_ref().map_or(FEATURE_LEVEL, |it| it.members().level());
    if level < LEVEL_OF_TRANSACTIONS && !Transactions::is_about_positions(&request) {
        let text = "an older node of the cluster would expose uncommitted records: upgrade it";
        tracing::warn!("a Kafka client requested transactions, but {text}");
        return pending.refuse(ErrorReply::new(ErrorCode::InvalidRequest, text));
    }
    let transactions = transactions(&shard, term);
    let groups = &shard.coordinator.groups;
    let may_commit = |member: &GroupMember| groups.borrow_mut().may_commit_for(member, now());
    let answer = transactions.answer(request.into(), &may_commit).await;
    pending.answer(match answer {
        // The response may come from the cache alone, which is stale if another node has taken over.
        Ok(frame) => term.confirm(&shard).await.map(|()| reply(frame)),
        Err(malformed) => Err(ErrorReply::new(ErrorCode::InvalidRequest, malformed.to_string())),
    });
    if !shard.coordinator.has_watched_transactions.replace(true) {
        spawn(watch(shard)).detach(); // Ends when no transaction is left or the core is quiesced.
    }
}

/// Ends transactions that have timed out, for as long as any are open. This is a separate task because slow partitions
/// can stall it, and consumer group members must not wait for them.
async fn watch(shard: Rc<Shard>) {
    let coordinator = &shard.coordinator;
    while shard.phase() < Phase::Quiet {
        let stopping = shard.phase_changed();
        let known = coordinator.transactions.borrow().clone();
        let Some(transactions) = known else { break };
        let Some(wait) = transactions.run_timeouts().await else { break };
        run_until_interrupted(stopping, time::sleep(wait.min(TRANSACTION_EXPIRY_INTERVAL))).await;
    }
    coordinator.has_watched_transactions.set(false);
}

/// Requests the abort of a partition's long-open transactions that no coordinator will end. Records can arrive after
/// their transaction has ended, and would otherwise block readers forever.
pub(crate) async fn abort_abandoned_transactions(
    shard: &Rc<Shard>,
    owned: &OwnedPartition,
    partition: &Partition,
    now: Timestamp,
) {
    let us = i64::try_from(OPEN_TRANSACTION_REPORT_AGE.as_micros()).unwrap_or(i64::MAX);
    let before = Timestamp::new(now.get().saturating_sub(us));
    for session in partition.open_transactions(before) {
        if shard.serves(owned) {
            broker(shard).end_forgotten(session, owned.name(), owned.number()).await;
        }
    }
}
