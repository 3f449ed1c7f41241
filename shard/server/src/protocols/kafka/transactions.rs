//! Transactions: where they are coordinated, and what becomes of those that no producer ends.

use std::rc::Rc;
use std::time::Duration;

use pyralog_kafka::{Broker, GroupMember, Transactions};
use pyralog_log::ids::Timestamp;
use pyralog_log::partition_file::Partition;
use pyralog_runtime::{spawn, time};
use pyralog_wire::{ErrorCode, ErrorReply};

use super::Here;
use super::coordinator::{now, reply};
use super::term::Term;
use crate::connection::unless;
use crate::data_dir::membership::FEATURE_LEVEL;
use crate::partitions::Owned;
use crate::service::PendingRequest;
use crate::shard::{Phase, Shard};

/// After so long a partition tells the coordinator of an open transaction.
const ASK_AFTER: Duration = Duration::from_secs(10);

/// How late a transaction may be aborted that takes too long.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// The [`FEATURE_LEVEL`] from which on nodes keep readers from what is not committed.
const LEVEL_OF_TRANSACTIONS: u32 = 2;

/// This core as a client of its own.
pub(crate) fn broker(shard: &Rc<Shard>) -> Broker {
    Here::server(shard).into_broker()
}

/// Those that this core coordinates.
fn transactions(shard: &Rc<Shard>, term: Term) -> Rc<Transactions> {
    let mut known = shard.coordinator.transactions.borrow_mut();
    let new = || Rc::new(Transactions::new(term.broker(shard), term.positions));
    let current = known.take().filter(|transactions| !transactions.is_over()).unwrap_or_else(new);
    *known = Some(Rc::clone(&current));
    current
}

/// Answers a producer, or a tool that asks about one.
pub(super) async fn answer(pending: PendingRequest, term: Term, request: Vec<u8>) {
    let shard = Rc::clone(pending.shard());
    let level = shard.directory.as_ref().map_or(FEATURE_LEVEL, |it| it.members().level());
    if level < LEVEL_OF_TRANSACTIONS && !Transactions::is_about_positions(&request) {
        let text =
            "an older node of the cluster would show records that are not committed: upgrade it";
        tracing::warn!("a client of Kafka wants transactions, and {text}");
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
        spawn(watch(shard)).detach(); // ends without transactions, or when the core is quiet
    }
}

/// Ends transactions that take too long, while there are any. Partitions may keep it waiting, and members of groups must not wait for
/// that.
async fn watch(shard: Rc<Shard>) {
    let coordinator = &shard.coordinator;
    while shard.phase() < Phase::Quiet {
        let stopping = shard.phase_changed();
        let known = coordinator.transactions.borrow().clone();
        let Some(transactions) = known else { break };
        let Some(wait) = transactions.look_after().await else { break };
        unless(stopping, time::sleep(wait.min(LOOK_EVERY))).await;
    }
    coordinator.has_watched_transactions.set(false);
}

/// Has transactions aborted that this core has had open for long and no coordinator will end: records may come after the end of their
/// transaction, and readers would wait for ever.
pub(crate) async fn end_forgotten(
    shard: &Rc<Shard>,
    owned: &Owned,
    partition: &Partition,
    now: Timestamp,
) {
    let us = i64::try_from(ASK_AFTER.as_micros()).unwrap_or(i64::MAX);
    let before = Timestamp::new(now.get().saturating_sub(us));
    for session in partition.open_transactions(before) {
        if shard.serves(owned) {
            broker(shard).end_forgotten(session, owned.name(), owned.number()).await;
        }
    }
}
