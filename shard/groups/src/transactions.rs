//! The transaction coordinator. It tracks which producer owns each transactional id, which partitions it has written
//! to, and each transaction's outcome.
//!
//! ```text
//!          first partition              end or time-out                    all marked
//! Empty --------------------> Ongoing ------------------> Ending(outcome) ------------> Ended(outcome)
//! ```
//!
//! Records are appended to their partitions immediately, and become visible once a commit marker follows them in the
//! partition. To end a transaction, the coordinator first persists the outcome, then writes the markers to the
//! partitions, and then applies the transaction's offset commits. After a failover, the next coordinator completes any
//! unfinished steps. Transaction states are stored in the coordinator's home, alongside the records of groups. The
//! coordinator writes to that partition in its own producer session. Its successor uses a higher epoch, which fences
//! the old coordinator.

mod connections;
mod epochs;
mod hanging;
mod peers;
mod snapshot;
mod state;

use std::cell::{Ref, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_util::future::join_all;
use pyralog_formats::batch::{Outcome, coordinator_fence, marker};
use pyralog_formats::durability::Durability;
use pyralog_formats::ids::SessionId;
use pyralog_state::StateRecord;
use pyralog_wire::ErrorCode;
use pyralog_wire::message::{Acks, Append};

use crate::limits::{TRANSACTION_ID_UNUSED_MAX, TRANSACTION_IDS_MAX, TRANSACTION_MAX};
use crate::offsets::{OffsetWriter, WriterRole};
use crate::producer_id::{self, Owner};
use crate::state_log::{Journal, StateLog};
use crate::{CoordinatorError, Home, Host, PartitionKey, ask};
pub use connections::Connection;
use connections::ProducerConnections;
pub use peers::{AnnouncedOffsets, MayCommit};
use snapshot::Snapshots;
pub(crate) use state::id_of;
pub use state::{PendingOffset, Stage, Transaction, TransactionPartition};

/// The producer session in which the transaction coordinator writes to its home.
pub(crate) const COORDINATOR: SessionId = SessionId::new(u64::from_le_bytes(*b"PYTXNCOO"));

/// Backoff before retrying a transaction that could not be ended.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The producer that owns a transactional id. A higher epoch fences the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerEpoch {
    /// The producer id.
    pub id: i64,
    /// The producer's epoch.
    pub epoch: i16,
}

/// The coordinator of the transactional ids of one [`Home`].
pub struct Transactions {
    host: Rc<dyn Host>,
    home: Home,
    journal: Journal,
    /// The writer for committed offsets, unless the home is the offsets log.
    offsets: Option<OffsetWriter>,
    all: RefCell<BTreeMap<String, Transaction>>,
    /// The producers' connections by transactional id, for the ids in `all`.
    connections: RefCell<BTreeMap<String, ProducerConnections>>,
    /// The transactional ids that a task has currently locked.
    busy: RefCell<BTreeSet<String>>,
    waiting: RefCell<Vec<Waker>>,
    announced: RefCell<Vec<Weak<AnnouncedOffsets>>>,
    snapshots: RefCell<Snapshots>,
}

impl fmt::Debug for Transactions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Transactions").finish_non_exhaustive()
    }
}

/// A lock guard for one transactional id. Other tasks wait until it is dropped.
struct TransactionGuard<'a>(&'a Transactions, String);

impl Drop for TransactionGuard<'_> {
    fn drop(&mut self) {
        self.0.busy.borrow_mut().remove(&self.1);
        self.0.wake_waiters();
    }
}

impl Transactions {
    /// Creates the coordinator without reading the log.
    #[must_use]
    pub fn new(host: Rc<dyn Host>, home: Home) -> Self {
        let (all, connections, busy, waiting, announced, snapshots) = Default::default();
        let journal =
            Journal::new(StateLog(Rc::clone(&host), home.key()), COORDINATOR, state::key_of(""));
        let offsets = home.slot().map(|slot| {
            let log = home.placement.offsets;
            OffsetWriter::new(Rc::clone(&host), log, WriterRole::Transactions, slot)
        });
        Self { host, home, journal, offsets, all, connections, busy, waiting, announced, snapshots }
    }

    /// Returns whether another coordinator has replaced this one.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.journal.is_over()
    }

    /// Returns the state of all transactional ids. The caller must drop the returned `Ref` before any `await`.
    ///
    /// # Errors
    /// Fails if the coordinator is not ready.
    pub async fn states(&self) -> Result<Ref<'_, BTreeMap<String, Transaction>>, CoordinatorError> {
        self.ensure_loaded().await?;
        Ok(self.all.borrow())
    }

    /// Aborts transactions that have timed out, and retries those that could not be ended before. Returns the time
    /// until the next deadline, if there is one.
    pub async fn run_timeouts(&self) -> Option<Duration> {
        self.ensure_loaded().await.ok()?;
        let now = self.host.now_ms();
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
        let wait = due.saturating_sub(self.host.now_ms());
        Some(Duration::from_millis(u64::try_from(wait).unwrap_or(0)).max(RETRY_BACKOFF))
    }

    async fn overdue(&self, id: &str, now: i64) -> Result<(), CoordinatorError> {
        let (_turn, found) = self.take(id).await?;
        match found.stage {
            Stage::Ending(outcome) => self.finish(id, found, outcome).await.map(drop),
            // Another transaction may have begun while this task waited for the lock.
            _ if found.due_ms() > now => Ok(()),
            // Fence the producer, because it may only be slow rather than dead.
            Stage::Ongoing => self.abort_and_fence(id, found).await,
            Stage::Empty | Stage::Ended(_) => self.persist_state(id, None, Vec::new()).await,
        }
    }

    /// Aborts an open transaction with markers that fence its epoch. The producer may then obtain the next epoch.
    async fn abort_and_fence(
        &self,
        id: &str,
        mut found: Transaction,
    ) -> Result<(), CoordinatorError> {
        (found.epoch, found.is_expired) = (found.epoch.saturating_add(1), true);
        self.finish(id, found, Outcome::Aborted).await.map(drop)
    }

    /// Locks a known transactional id, and returns the guard with the id's state.
    async fn take(
        &self,
        id: &str,
    ) -> Result<(TransactionGuard<'_>, Transaction), CoordinatorError> {
        let turn = self.lock_transaction(id).await?;
        let found = self.all.borrow().get(id).cloned();
        Ok((turn, found.ok_or(CoordinatorError::UnknownProducer)?))
    }

    /// Locks a transactional id, waiting for other requests that are changing its state. Fails with a retriable error
    /// instead of waiting if its transaction is being ended, which may take long.
    async fn lock_transaction(&self, id: &str) -> Result<TransactionGuard<'_>, CoordinatorError> {
        self.ensure_loaded().await?;
        poll_fn(|context| {
            if self.busy.borrow_mut().insert(id.to_owned()) {
                return Poll::Ready(Ok(TransactionGuard(self, id.to_owned())));
            }
            if self.all.borrow().get(id).is_some_and(|it| matches!(it.stage, Stage::Ending(_))) {
                return Poll::Ready(Err(CoordinatorError::ConcurrentTransaction));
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
    fn state_for_producer(
        &self,
        id: &str,
        producer: ProducerEpoch,
    ) -> Result<Transaction, CoordinatorError> {
        let all = self.all.borrow();
        let found = all.get(id).filter(|found| found.producer_id == producer.id);
        let found = found.ok_or(CoordinatorError::UnknownProducer)?;
        match found.stage {
            _ if found.epoch != producer.epoch => Err(CoordinatorError::ProducerFenced),
            Stage::Ending(_) => Err(CoordinatorError::ConcurrentTransaction),
            _ => Ok(found.clone()),
        }
    }

    /// Returns the connections of the producer that owns a known transactional id.
    fn connections(&self, id: &str) -> RefMut<'_, ProducerConnections> {
        RefMut::map(self.connections.borrow_mut(), |all| all.entry(id.to_owned()).or_default())
    }

    /// Assigns a transactional id to a producer in a new epoch, and aborts the id's open transaction. An existing
    /// producer passes its `previous` epoch and keeps the id. A new producer passes `None` and fences the previous
    /// owner.
    ///
    /// # Errors
    /// Fails if the arguments are invalid, `previous` is fenced, or the state cannot be changed now.
    pub async fn init(
        &self,
        id: &str,
        timeout_ms: i32,
        previous: Option<ProducerEpoch>,
        from: &Connection,
    ) -> Result<ProducerEpoch, CoordinatorError> {
        let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
        if id.is_empty() {
            return Err(CoordinatorError::InvalidRequest);
        }
        if timeout.is_zero() || timeout > TRANSACTION_MAX {
            return Err(CoordinatorError::InvalidTransactionTimeout);
        }
        let _turn = self.lock_transaction(id).await?;
        let found = self.all.borrow().get(id).cloned();
        if found.is_none() && self.all.borrow().len() >= TRANSACTION_IDS_MAX {
            return Err(CoordinatorError::Unavailable);
        }
        let epoch_before = found.as_ref().map(Transaction::producer);
        let mut next = match found {
            None => Transaction { producer_id: self.host.new_producer_id(), ..Default::default() },
            Some(found) => self.bump_epoch(id, found, previous).await?,
        };
        next.stage = Stage::Empty;
        (next.timeout_ms, next.changed_ms) = (timeout_ms, self.host.now_ms());
        let producer = next.producer();
        self.persist_state(id, Some(next), Vec::new()).await?;
        // A late duplicate of this request leaves the epoch unchanged, so it must not reset the known connections.
        if epoch_before != Some(producer) {
            *self.connections(id) = ProducerConnections::new(from);
        }
        Ok(producer)
    }

    /// Ends the open transaction of a transactional id, and returns the id's new state. That state holds the producer
    /// id and epoch that the caller must use from now on.
    async fn bump_epoch(
        &self,
        id: &str,
        mut found: Transaction,
        previous: Option<ProducerEpoch>,
    ) -> Result<Transaction, CoordinatorError> {
        let is_restart = previous.is_none();
        if previous.is_some_and(|previous| !found.is_of(previous)) {
            return Err(CoordinatorError::ProducerFenced);
        }
        if let Stage::Ending(outcome) = found.stage {
            found = self.finish(id, found, outcome).await?;
        }
        // Increment the epoch unless the producer is one epoch behind. Such a producer has timed out or is retrying
        // after a lost response, so it gets the current epoch.
        if previous.is_none_or(|previous| previous == found.producer()) {
            found.epoch = found.epoch.saturating_add(1);
        }
        found.is_expired = !is_restart;
        if found.stage == Stage::Ongoing {
            found = self.finish(id, found, Outcome::Aborted).await?;
        }
        let should_be_bound =
            self.host.binds_producer_ids() && !producer_id::is_bound(found.producer_id);
        let is_exhausted = found.epoch >= i16::MAX - 1;
        if is_restart && (is_exhausted || should_be_bound) {
            (found.producer_id, found.epoch) = (self.host.new_producer_id(), 0);
        } else if is_exhausted {
            (found.producer_id, found.epoch) = (producer_id::successor(found.producer_id), 0);
        }
        Ok(found)
    }

    /// Records the partitions that a producer is about to write to.
    ///
    /// # Errors
    /// Fails if the producer is fenced, or the state cannot be changed now.
    pub async fn add_partitions(
        &self,
        id: &str,
        producer: ProducerEpoch,
        partitions: &[PartitionKey],
        from: &Connection,
    ) -> Result<(), CoordinatorError> {
        self.wait_for_snapshots(id, partitions).await;
        self.begin_or_extend(id, producer, |next| {
            next.add_partitions(partitions);
            self.connections(id).add_partitions(from);
            Ok(())
        })
        .await
    }

    /// Records that a producer is about to call [`Self::add_offsets`].
    ///
    /// # Errors
    /// Fails like [`Self::add_partitions`].
    pub async fn announce_offsets(
        &self,
        id: &str,
        producer: ProducerEpoch,
        from: &Connection,
    ) -> Result<(), CoordinatorError> {
        self.begin_or_extend(id, producer, |_| {
            self.connections(id).add_offsets(from);
            Ok(())
        })
        .await
    }

    /// Adds offset commits that take effect only if the transaction commits.
    ///
    /// # Errors
    /// Fails like [`Self::add_partitions`], or if the request may belong to an earlier transaction.
    pub async fn add_offsets(
        &self,
        id: &str,
        producer: ProducerEpoch,
        offsets: Vec<PendingOffset>,
        from: &Connection,
    ) -> Result<(), CoordinatorError> {
        self.begin_or_extend(id, producer, |next| {
            if !self.connections(id).admit_offsets(from, next.changed_ms) {
                return Err(CoordinatorError::ConcurrentTransaction);
            }
            next.add_offsets(offsets);
            Ok(())
        })
        .await
    }

    /// Applies `change` to the state of a transactional id, and begins a transaction if none is ongoing.
    async fn begin_or_extend(
        &self,
        id: &str,
        producer: ProducerEpoch,
        change: impl FnOnce(&mut Transaction) -> Result<(), CoordinatorError>,
    ) -> Result<(), CoordinatorError> {
        let _turn = self.lock_transaction(id).await?;
        let before = self.state_for_producer(id, producer)?;
        let mut next = before.clone();
        change(&mut next)?;
        next.begin(self.host.now_ms());
        if next == before { Ok(()) } else { self.persist_state(id, Some(next), Vec::new()).await }
    }

    /// Commits or aborts a transaction, and keeps the producer's epoch. `from` is the request's connection, and
    /// `can_retry` is whether its client retries this request.
    ///
    /// # Errors
    /// Fails like [`Self::add_offsets`], or if the transaction has another outcome.
    pub async fn end(
        &self,
        id: &str,
        producer: ProducerEpoch,
        wanted: Outcome,
        (from, can_retry): (&Connection, bool),
    ) -> Result<(), CoordinatorError> {
        let (_turn, found) = self.take(id).await?;
        if found.producer_id != producer.id {
            return Err(CoordinatorError::UnknownProducer);
        }
        if found.epoch != producer.epoch {
            return Err(CoordinatorError::ProducerFenced);
        }
        match found.stage {
            Stage::Ongoing
                if !self.connections(id).admit_end(from, can_retry, found.changed_ms) =>
            {
                Err(CoordinatorError::ConcurrentTransaction)
            }
            Stage::Ongoing => self.finish(id, found, wanted).await.map(drop),
            Stage::Ending(outcome) if outcome == wanted => {
                self.finish(id, found, outcome).await.map(drop)
            }
            // Either the client is retrying after a lost response, or nothing was written and there is nothing to end.
            Stage::Ended(outcome) if outcome == wanted => Ok(()),
            Stage::Empty => Ok(()),
            Stage::Ending(_) | Stage::Ended(_) => Err(CoordinatorError::InvalidTransactionState),
        }
    }

    /// Ends a transaction. If this fails midway, it is retried later with the same outcome.
    async fn finish(
        &self,
        id: &str,
        mut transaction: Transaction,
        outcome: Outcome,
    ) -> Result<Transaction, CoordinatorError> {
        if transaction.stage != Stage::Ending(outcome) {
            transaction.stage = Stage::Ending(outcome);
            self.persist_state(id, Some(transaction.clone()), Vec::new()).await?;
        }
        self.disturb_snapshots(&transaction);
        let session = Owner::Transaction(id).session(transaction.producer_id, transaction.epoch);
        let marker = marker(session.id, session.epoch, outcome, (self.fence(), self.host.now()));
        let appends = transaction.partitions.iter().map(|it| self.append_marker(it.0, &marker));
        join_all(appends).await.into_iter().collect::<Result<(), CoordinatorError>>()?;
        let offsets = std::mem::take(&mut transaction.offsets);
        transaction.partitions.clear();
        (transaction.stage, transaction.changed_ms) = (Stage::Ended(outcome), self.host.now_ms());
        let offsets = if outcome == Outcome::Committed { offsets } else { Vec::new() };
        self.persist_state(id, Some(transaction.clone()), offsets).await?;
        Ok(transaction)
    }

    /// Returns the value with which this coordinator's markers fence those of its predecessors.
    fn fence(&self) -> u32 {
        coordinator_fence(self.home.slot(), self.journal.epoch())
    }

    /// Appends a transaction marker to a partition.
    async fn append_marker(
        &self,
        (log, partition): PartitionKey,
        marker: &[u8],
    ) -> Result<(), CoordinatorError> {
        // A transaction's records become visible once its marker is on stable storage, so request `synced` durability
        // first. An in-memory log rejects that level. In that case, fall back to the log's own durability.
        for durability in [Some(Durability::Synced), None] {
            let append =
                Append { log, partition: partition.into(), durability, acks: Acks::Quorum };
            let Err(refused) = ask!(self.host, Append, append, marker.to_vec()) else {
                return Ok(());
            };
            match refused.code() {
                // A log with proofs rejects the marker. That is harmless, because such a log has also rejected the
                // transaction's records.
                // `UnknownPartition` is retried, because it means that a node has not learned of the partition yet.
                Some(ErrorCode::UnknownLog | ErrorCode::InvalidRequest) => return Ok(()),
                Some(ErrorCode::SessionFenced) => return Err(self.journal.mark_replaced().into()),
                Some(ErrorCode::DurabilityUnavailable) => {}
                // The marker may still arrive later, and would then end the producer's next transaction. Replace this
                // coordinator, so that the new coordinator epoch fences the marker.
                Some(ErrorCode::DeadlineExceeded) => {
                    self.journal.mark_replaced();
                    return Err(CoordinatorError::ConcurrentTransaction);
                }
                _ => {
                    tracing::warn!(%log, %partition, %refused, "a transaction cannot be ended yet");
                    return Err(CoordinatorError::ConcurrentTransaction);
                }
            }
        }
        Err(CoordinatorError::ConcurrentTransaction)
    }

    /// Persists the new state of a transactional id, together with the offset commits that take effect with it. If the
    /// offsets are stored in another partition, they are written first. They remain pending until the state is stored,
    /// so no other transaction can have replaced them when a successor writes them again.
    async fn persist_state(
        &self,
        id: &str,
        transaction: Option<Transaction>,
        offsets: Vec<PendingOffset>,
    ) -> Result<(), CoordinatorError> {
        let mut records: Vec<_> = offsets.iter().map(PendingOffset::record).collect();
        if let Some(writer) = self.offsets.as_ref().filter(|_| !records.is_empty()) {
            let is_current = async || self.journal.confirm().await.is_ok();
            let written = writer.append(&std::mem::take(&mut records), is_current).await;
            written.map_err(|_unavailable| CoordinatorError::ConcurrentTransaction)?;
        }
        let value = transaction.as_ref().map(state::encode);
        records.push(StateRecord { key: state::key_of(id), value, header: None });
        self.journal.append(&records).await?;
        self.set_state(id, transaction);
        self.wake_waiters();
        Ok(())
    }

    async fn ensure_loaded(&self) -> Result<(), CoordinatorError> {
        let ready = self.journal.ensure_loaded(|row| {
            if let Some(id) = row.key.and_then(state::id_of) {
                self.set_state(id, row.value.and_then(state::decode));
            }
        });
        Ok(ready.await?)
    }

    fn set_state(&self, id: &str, transaction: Option<Transaction>) {
        let mut all = self.all.borrow_mut();
        match transaction {
            Some(transaction) => drop(all.insert(id.to_owned(), transaction)),
            None => drop((all.remove(id), self.connections.borrow_mut().remove(id))),
        }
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
