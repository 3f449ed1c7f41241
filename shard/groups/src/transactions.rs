//! The transaction coordinator. It tracks which producer owns each transactional id, which partitions it has written
//! to, and each transaction's outcome.
//!
//! ```text
//!          first partition              end or time-out                    all marked
//! Empty --------------------> Ongoing ------------------> Ending(outcome) ------------> Ended(outcome)
//! ```
//!
//! Records are appended to their partitions immediately, and become visible when a commit marker follows them there.
//! The coordinator therefore persists the outcome first, then writes the markers to the partitions, and then applies
//! the transaction's offset commits. The next coordinator completes any of these steps that are unfinished. Transaction
//! states are records in the offsets log, next to those of groups and on the same core. The coordinator writes to that
//! log in its own producer session. Its successor uses a higher epoch, which fences the old coordinator.

#[path = "transactions/connections.rs"]
pub(crate) mod connections;
#[path = "transactions/hanging.rs"]
mod forgotten;
#[path = "../../../wire/kafka/src/transactions/kept.rs"]
pub(crate) mod kept;
#[path = "../../../wire/kafka/src/transactions/positions.rs"]
mod positions;
#[path = "transactions/state.rs"]
mod state;
#[path = "../../../wire/kafka/src/transaction_status.rs"]
mod status;

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use pyralog_formats::batch::{Outcome, marker};
use pyralog_formats::durability::Durability;
use pyralog_wire::ErrorCode;
use pyralog_wire::message::{Acks, Append, AskCoordinator};

use crate::api::RequestHead;
use crate::broker::{Broker, ask, partition};
use crate::codec::{Field, Malformed};
use crate::error;
use crate::journal::Journal;
use crate::limits::{TRANSACTION_ID_UNUSED_MAX, TRANSACTION_IDS_MAX, TRANSACTION_MAX};
use crate::messages::groups::{OffsetCommitRequest, OffsetFetchRequest};
use crate::messages::transactions::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, AddPartitionsToTxnTopicResult, DescribeTransactionsRequest,
    DescribeTransactionsResponse, EndTxnRequest, ListTransactionsRequest, ListTransactionsResponse,
    TxnOffsetCommitRequest, TxnResponse, WriteTxnMarkersRequest,
};
use crate::messages::{InitProducerIdRequest, InitProducerIdResponse};
use crate::producer_id::{self, Owner};
use connections::{Connection, ProducerConnections};
use state::{Stage, Transaction, TransactionPartition};
pub use status::TransactionStatus;

/// Backoff before retrying a transaction that could not be ended.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The identity of a group member that commits offsets.
#[derive(Debug)]
pub struct GroupMember(pub(crate) OffsetCommitRequest);

/// A callback that checks whether a member may commit offsets. See
/// [`Groups::may_commit_for`](crate::Groups::may_commit_for).
pub type MayCommit<'a> = &'a dyn Fn(&GroupMember) -> i16;

/// The transaction coordinator of a cluster. It runs on the core that owns the offsets log.
pub struct Transactions {
    broker: Broker,
    journal: Journal,
    all: RefCell<BTreeMap<String, Transaction>>,
    /// The producers' connections by transactional id, for the ids in `all`.
    connections: RefCell<BTreeMap<String, ProducerConnections>>,
    /// The transactional ids that a task has currently locked.
    busy: RefCell<BTreeSet<String>>,
    waiting: RefCell<Vec<Waker>>,
}

impl fmt::Debug for Transactions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Transactions").finish_non_exhaustive()
    }
}

/// A lock guard for one transactional id. Other tasks wait until it is dropped.
struct TransactionGuard<'a>(&'a Transactions, &'a str);

impl Drop for TransactionGuard<'_> {
    fn drop(&mut self) {
        self.0.busy.borrow_mut().remove(self.1);
        self.0.wake_waiters();
    }
}

impl Transactions {
    /// Returns whether this coordinator handles a request. `frame` has no length prefix.
    #[must_use]
    pub fn handles(frame: &[u8]) -> bool {
        matches!(frame, [0, 9 | 22 | 24..=28 | 65 | 66, ..])
    }

    /// Returns whether a request is an `OffsetFetch`, which groups also send without using transactions.
    #[must_use]
    pub fn is_about_positions(frame: &[u8]) -> bool {
        matches!(frame, [0, 9, ..])
    }

    /// Creates the coordinator without reading the log.
    #[must_use]
    pub fn new(broker: Broker, log: AskCoordinator) -> Self {
        let (all, connections, busy, waiting) = Default::default();
        let journal = Journal::new(broker.clone(), log, kept::COORDINATOR, state::key_of(""));
        Self { broker, journal, all, connections, busy, waiting }
    }

    /// Returns whether another coordinator has replaced this one.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.journal.is_over()
    }

    /// Handles a request and returns the response.
    ///
    /// # Errors
    /// Fails if the request is malformed or [`Self::handles`] does not accept it.
    pub async fn answer(
        &self,
        frame: Bytes,
        may_commit: MayCommit<'_>,
    ) -> Result<Vec<u8>, Malformed> {
        let (head, mut reader) = RequestHead::read(frame)?;
        let ready = self.ensure_state_loaded().await;
        let code = |outcome: Result<(), i16>| {
            ready.and(outcome).err().map_or(error::NONE, |code| code_for(head, code))
        };
        Ok(match head.api.key {
            9 => {
                let request = OffsetFetchRequest::read(&mut reader)?;
                let refused = request.groups.iter().map(|group| group.refusal(may_commit));
                let code = refused.max().unwrap_or(error::NONE);
                let is_pending = ready.is_err() || self.has_pending_positions(&request);
                [&[u8::from(is_pending)][..], &code.to_be_bytes()].concat()
            }
            22 => {
                let request = InitProducerIdRequest::read(&mut reader)?;
                let begun = match ready {
                    Ok(()) => self.init(&request, &reader.into()).await,
                    Err(code) => Err(code),
                };
                let begun = begun.map_err(|code| code_for(head, code));
                head.encode_response(&match begun {
                    Ok((producer_id, producer_epoch)) => {
                        InitProducerIdResponse { producer_id, producer_epoch, ..Default::default() }
                    }
                    Err(error_code) => InitProducerIdResponse { error_code, ..Default::default() },
                })
            }
            24 => {
                let request = AddPartitionsToTxnRequest::read(&mut reader)?;
                head.encode_response(&self.add(&request, &reader.into(), head, ready).await)
            }
            25 => {
                let request = AddOffsetsToTxnRequest::read(&mut reader)?;
                let begun = match ready {
                    Ok(()) => self.add_group(&request, &reader.into()).await,
                    Err(code) => Err(code),
                };
                head.encode_response(&TxnResponse { throttle_time_ms: 0, error_code: code(begun) })
            }
            26 => {
                let request = EndTxnRequest::read(&mut reader)?;
                let ended = match ready {
                    Ok(()) => self.end(&request, &reader.into(), head.version).await,
                    Err(code) => Err(code),
                };
                head.encode_response(&TxnResponse { throttle_time_ms: 0, error_code: code(ended) })
            }
            27 => {
                let request = WriteTxnMarkersRequest::read(&mut reader)?;
                head.encode_response(&self.end_forgotten(request, ready).await)
            }
            28 => {
                let request = TxnOffsetCommitRequest::read(&mut reader)?;
                let from = reader.into();
                head.encode_response(
                    &self.commit_positions(&request, &from, ready, may_commit).await,
                )
            }
            65 => {
                let request = DescribeTransactionsRequest::read(&mut reader)?;
                head.encode_response(&self.describe(request, ready).await)
            }
            66 => {
                let request = ListTransactionsRequest::read(&mut reader)?;
                head.encode_response(&self.list(&request, code(Ok(()))))
            }
            _ => return Err(Malformed("not a transaction request")),
        })
    }

    /// Aborts transactions that have timed out, and retries those that could not be ended before. Returns the time
    /// until the next deadline, if there is one.
    pub async fn run_timeouts(&self) -> Option<Duration> {
        self.ensure_state_loaded().await.ok()?;
        let now = self.broker.now_ms();
        let due: Vec<String> = {
            let all = self.all.borrow();
            let due = all.iter().filter(|(_, transaction)| transaction.due_ms() <= now);
            due.map(|(id, _)| id.clone()).collect()
        };
        for id in due {
            // On an error, the next call retries the transaction.
            self.overdue(&id, now).await.ok();
        }
        let due = self.all.borrow().values().map(Transaction::due_ms).min()?;
        let wait = due.saturating_sub(self.broker.now_ms());
        Some(Duration::from_millis(u64::try_from(wait).unwrap_or(0)).max(RETRY_BACKOFF))
    }

    async fn overdue(&self, id: &str, now: i64) -> Result<(), i16> {
        let (_turn, mut found) = self.take(id).await?;
        match found.stage {
            Stage::Ending(outcome) => self.finish(id, found, outcome).await.map(drop),
            // Another transaction may have begun while this task waited for the lock.
            _ if found.due_ms() > now => Ok(()),
            Stage::Ongoing => {
                // The producer may have died or may only be slow. Its next request fails, and it may then reinitialize.
                found.epoch = found.epoch.saturating_add(1);
                found.is_expired = true;
                self.finish(id, found, Outcome::Aborted).await.map(drop)
            }
            Stage::Empty | Stage::Ended(_) => self.persist_state(id, None, Vec::new()).await,
        }
    }

    /// Locks a known transactional id, and returns the guard with the id's state.
    async fn take<'a>(&'a self, id: &'a str) -> Result<(TransactionGuard<'a>, Transaction), i16> {
        let turn = self.lock_transaction(id).await?;
        let found = self.all.borrow().get(id).cloned();
        Ok((turn, found.ok_or(error::INVALID_PRODUCER_ID_MAPPING)?))
    }

    /// Locks a transactional id, waiting for other requests that are changing its state. Fails with a retriable error
    /// instead of waiting if its transaction is being ended, which may take long.
    async fn lock_transaction<'a>(&'a self, id: &'a str) -> Result<TransactionGuard<'a>, i16> {
        poll_fn(|context| {
            if self.busy.borrow_mut().insert(id.to_owned()) {
                return Poll::Ready(Ok(TransactionGuard(self, id)));
            }
            if self.all.borrow().get(id).is_some_and(|it| matches!(it.stage, Stage::Ending(_))) {
                return Poll::Ready(Err(error::CONCURRENT_TRANSACTIONS));
            }
            self.waiting.borrow_mut().push(context.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Wakes the requests that are waiting for a lock.
    fn wake_waiters(&self) {
        self.waiting.take().into_iter().for_each(Waker::wake);
    }

    /// Returns the state of a transactional id, after checking that `producer` is its current producer id and epoch.
    fn state_for_producer(&self, id: &str, producer: (i64, i16)) -> Result<Transaction, i16> {
        let all = self.all.borrow();
        let found = all.get(id).filter(|found| found.producer_id == producer.0);
        let found = found.ok_or(error::INVALID_PRODUCER_ID_MAPPING)?;
        match found.stage {
            _ if found.epoch != producer.1 => Err(error::PRODUCER_FENCED),
            Stage::Ending(_) => Err(error::CONCURRENT_TRANSACTIONS),
            _ => Ok(found.clone()),
        }
    }

    /// Returns the connections of the producer that owns a known transactional id.
    fn connections(&self, id: &str) -> RefMut<'_, ProducerConnections> {
        RefMut::map(self.connections.borrow_mut(), |all| all.entry(id.to_owned()).or_default())
    }

    /// Assigns a transactional id to a producer, and fences the previous owner.
    async fn init(
        &self,
        request: &InitProducerIdRequest,
        from: &Connection,
    ) -> Result<(i64, i16), i16> {
        let id = request.transactional_id.as_deref().unwrap_or_default();
        let timeout =
            Duration::from_millis(u64::try_from(request.transaction_timeout_ms).unwrap_or(0));
        if id.is_empty() {
            return Err(error::INVALID_REQUEST);
        }
        if timeout.is_zero() || timeout > TRANSACTION_MAX {
            return Err(error::INVALID_TRANSACTION_TIMEOUT);
        }
        let _turn = self.lock_transaction(id).await?;
        let found = self.all.borrow().get(id).cloned();
        if found.is_none() && self.all.borrow().len() >= TRANSACTION_IDS_MAX {
            return Err(error::COORDINATOR_NOT_AVAILABLE);
        }
        let epoch_before = found.as_ref().map(|it| (it.producer_id, it.epoch));
        let mut next = match found {
            None => Transaction { producer_id: self.broker.new_producer(), ..Default::default() },
            Some(found) => self.bump_epoch(id, found, request).await?,
        };
        next.stage = Stage::Empty;
        (next.timeout_ms, next.changed_ms) = (request.transaction_timeout_ms, self.broker.now_ms());
        let producer = (next.producer_id, next.epoch);
        self.persist_state(id, Some(next), Vec::new()).await?;
        // A late duplicate of this request gets the current epoch, and fences nothing.
        if epoch_before != Some(producer) {
            *self.connections(id) = ProducerConnections::new(from);
        }
        Ok(producer)
    }

    /// Ends the open transaction of a transactional id. Returns the id's new state, with the producer id and epoch for
    /// the sender of `request`.
    async fn bump_epoch(
        &self,
        id: &str,
        mut found: Transaction,
        request: &InitProducerIdRequest,
    ) -> Result<Transaction, i16> {
        let is_restart = request.producer_id < 0;
        if !is_restart && !found.is_of(request.producer_id, request.producer_epoch) {
            return Err(error::PRODUCER_FENCED);
        }
        if let Stage::Ending(outcome) = found.stage {
            found = self.finish(id, found, outcome).await?;
        }
        // A producer with the previous epoch has timed out, or is retrying after a lost response. It gets the current
        // epoch.
        if is_restart || request.producer_epoch == found.epoch {
            found.epoch = found.epoch.saturating_add(1);
        }
        found.is_expired = !is_restart;
        if found.stage == Stage::Ongoing {
            found = self.finish(id, found, Outcome::Aborted).await?;
        }
        let should_be_bound =
            self.broker.core.binds_producer_ids() && !producer_id::is_bound(found.producer_id);
        if found.epoch >= i16::MAX - 1 || (is_restart && should_be_bound) {
            (found.producer_id, found.epoch) = (self.broker.new_producer(), 0);
        }
        Ok(found)
    }

    /// Handles `AddPartitionsToTxn`, which records the partitions that a producer is about to write to.
    async fn add(
        &self,
        request: &AddPartitionsToTxnRequest,
        from: &Connection,
        head: RequestHead,
        ready: Result<(), i16>,
    ) -> AddPartitionsToTxnResponse {
        let mut places = Vec::new();
        let mut results = Vec::new();
        for topic in &request.topics {
            let log = self.broker.log_or(&topic.name, 0, error::of_coordinator).await;
            let found = topic.partitions.iter().map(|index| {
                let place =
                    log.and_then(|log| Ok(TransactionPartition::new(log, partition(*index)?)));
                places.extend(place);
                let error_code = place.err().unwrap_or(error::NONE);
                AddPartitionsToTxnPartitionResult { partition_index: *index, error_code }
            });
            let found = found.collect();
            results
                .push(AddPartitionsToTxnTopicResult { name: topic.name.clone(), results: found });
        }
        let is_known =
            results.iter().flat_map(|topic| &topic.results).all(|it| it.error_code == error::NONE);
        let producer = (request.producer_id, request.producer_epoch);
        let outcome = match ready {
            Ok(()) if is_known => {
                self.begin_or_extend(&request.transactional_id, producer, places).await
            }
            Ok(()) => Err(error::OPERATION_NOT_ATTEMPTED),
            Err(code) => Err(code),
        };
        let outcome =
            outcome.map(|()| self.connections(&request.transactional_id).add_partitions(from));
        if let Err(code) = outcome {
            let code = code_for(head, code);
            let all = results.iter_mut().flat_map(|topic| &mut topic.results);
            all.filter(|it| it.error_code == error::NONE).for_each(|it| it.error_code = code);
        }
        AddPartitionsToTxnResponse { throttle_time_ms: 0, results }
    }

    /// Handles `AddOffsetsToTxn`, which records that a producer is about to commit offsets.
    async fn add_group(
        &self,
        request: &AddOffsetsToTxnRequest,
        from: &Connection,
    ) -> Result<(), i16> {
        let id = &request.transactional_id;
        self.begin_or_extend(id, (request.producer_id, request.producer_epoch), Vec::new()).await?;
        self.connections(id).add_offsets(from);
        Ok(())
    }

    /// Begins a transaction if none is ongoing, and adds the partitions `places` to it.
    async fn begin_or_extend(
        &self,
        id: &str,
        producer: (i64, i16),
        places: Vec<TransactionPartition>,
    ) -> Result<(), i16> {
        let _turn = self.lock_transaction(id).await?;
        let before = self.state_for_producer(id, producer)?;
        let mut next = before.clone();
        next.begin(self.broker.now_ms());
        next.places.extend(places);
        next.places.sort_unstable();
        next.places.dedup();
        if next == before { Ok(()) } else { self.persist_state(id, Some(next), Vec::new()).await }
    }

    async fn end(
        &self,
        request: &EndTxnRequest,
        from: &Connection,
        version: i16,
    ) -> Result<(), i16> {
        let wanted = if request.committed { Outcome::Committed } else { Outcome::Aborted };
        let id = &request.transactional_id;
        let (_turn, found) = self.take(id).await?;
        if found.producer_id != request.producer_id {
            return Err(error::INVALID_PRODUCER_ID_MAPPING);
        }
        if found.epoch != request.producer_epoch {
            return Err(error::PRODUCER_FENCED);
        }
        match found.stage {
            Stage::Ongoing if !self.connections(id).admit_end(from, version, found.changed_ms) => {
                Err(error::CONCURRENT_TRANSACTIONS)
            }
            Stage::Ongoing => self.finish(id, found, wanted).await.map(drop),
            Stage::Ending(outcome) if outcome == wanted => {
                self.finish(id, found, outcome).await.map(drop)
            }
            // Either the client is retrying after a lost response, or nothing was written and there is nothing to end.
            Stage::Ended(outcome) if outcome == wanted => Ok(()),
            Stage::Empty => Ok(()),
            Stage::Ending(_) | Stage::Ended(_) => Err(error::INVALID_TXN_STATE),
        }
    }

    /// Ends a transaction. If this fails midway, it is retried later with the same outcome.
    async fn finish(
        &self,
        id: &str,
        mut transaction: Transaction,
        outcome: Outcome,
    ) -> Result<Transaction, i16> {
        if transaction.stage != Stage::Ending(outcome) {
            transaction.stage = Stage::Ending(outcome);
            self.persist_state(id, Some(transaction.clone()), Vec::new()).await?;
        }
        let session = Owner::Transaction(id).session(transaction.producer_id, transaction.epoch);
        let marker =
            marker(session.id, session.epoch, outcome, (self.journal.epoch(), self.broker.now()));
        let told = transaction.places.iter().map(|place| self.append_marker(*place, &marker));
        join_all(told).await.into_iter().collect::<Result<(), i16>>()?;
        let positions = std::mem::take(&mut transaction.positions);
        transaction.places.clear();
        (transaction.stage, transaction.changed_ms) = (Stage::Ended(outcome), self.broker.now_ms());
        let positions = if outcome == Outcome::Committed { positions } else { Vec::new() };
        self.persist_state(id, Some(transaction.clone()), positions).await?;
        Ok(transaction)
    }

    /// Appends a transaction marker to a partition.
    async fn append_marker(&self, place: TransactionPartition, marker: &[u8]) -> Result<(), i16> {
        let (log, partition) = place.ids();
        // A transaction's records become visible once its marker is on stable storage. An in-memory log has no stable
        // storage.
        for durability in [Some(Durability::Synced), None] {
            let append = Append { log, partition, durability, acks: Acks::Quorum };
            let Err(refused) = ask!(self.broker, Append, append, marker.to_vec()) else {
                return Ok(());
            };
            match refused.code() {
                // A log with proofs rejects the marker, but it has also rejected the transaction's records.
                Some(
                    ErrorCode::UnknownLog | ErrorCode::UnknownPartition | ErrorCode::InvalidRequest,
                ) => return Ok(()),
                Some(ErrorCode::SessionFenced) => return Err(self.journal.mark_replaced()),
                Some(ErrorCode::DurabilityUnavailable) => {}
                // The marker may still arrive, and then end the producer's next transaction. A new coordinator epoch fences it.
                Some(ErrorCode::DeadlineExceeded) => {
                    self.journal.mark_replaced();
                    return Err(error::CONCURRENT_TRANSACTIONS);
                }
                _ => {
                    tracing::warn!(%log, %partition, %refused, "a transaction cannot be ended yet");
                    return Err(error::CONCURRENT_TRANSACTIONS);
                }
            }
        }
        Err(error::CONCURRENT_TRANSACTIONS)
    }

    fn list(&self, request: &ListTransactionsRequest, error_code: i16) -> ListTransactionsResponse {
        let now = self.broker.now_ms();
        let all = self.all.borrow();
        let listed = all.iter().filter(|(_, it)| it.is_wanted(request, now));
        let transaction_states = listed.map(|(id, it)| it.listed(id)).collect();
        let unknown = request.state_filters.iter().filter(|name| !Stage::is_name(name));
        let unknown_state_filters = unknown.cloned().collect();
        ListTransactionsResponse {
            throttle_time_ms: 0,
            error_code,
            unknown_state_filters,
            transaction_states,
        }
    }

    async fn describe(
        &self,
        request: DescribeTransactionsRequest,
        ready: Result<(), i16>,
    ) -> DescribeTransactionsResponse {
        let names = self.broker.names().await.unwrap_or_default();
        let all = self.all.borrow();
        let describe = |id: String| match (ready, all.get(&id)) {
            (Ok(()), Some(found)) => found.described(id, &names),
            (Ok(()), None) => Transaction::missing(id, error::TRANSACTIONAL_ID_NOT_FOUND),
            (Err(code), _) => Transaction::missing(id, code),
        };
        let transaction_states = request.transactional_ids.into_iter().map(describe).collect();
        DescribeTransactionsResponse { throttle_time_ms: 0, transaction_states }
    }
}

/// Translates `code` into the equivalent that clients of this API and version understand.
fn code_for(head: RequestHead, code: i16) -> i16 {
    match (code, head.api.key, head.version) {
        (error::PRODUCER_FENCED, 22, ..4) | (error::PRODUCER_FENCED, 24..=26, ..2) => {
            error::INVALID_PRODUCER_EPOCH
        }
        _ => code,
    }
}

impl Transaction {
    /// Returns the time at which the coordinator must act if the producer sends no further request.
    fn due_ms(&self) -> i64 {
        let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
        match self.stage {
            Stage::Ongoing => self.changed_ms.saturating_add(self.timeout_ms.into()),
            Stage::Ending(_) => 0,
            Stage::Empty | Stage::Ended(_) => {
                self.changed_ms.saturating_add(millis(TRANSACTION_ID_UNUSED_MAX))
            }
        }
    }
}

#[cfg(test)]
#[path = "../../../wire/kafka/src/coordinator/transactions/tests.rs"]
mod tests;
