//! The task that validates transactions and appends their changes to the log.
//!
//! All waiting transactions share one conditional append. If another process has appended first, the task catches up and
//! validates them again.
//!
//! A busy process appends again before another has caught up. A process that loses repeatedly therefore appends a *claim*, which
//! needs no validation. While the log ends with a claim, the other processes wait. Correctness does not depend on that.
//!
//! A transaction that exceeds one append is written as a transaction of the log. While that is open, readers see the log
//! end before it, so every conditional append fails. All processes use the same transactional id, so at most one such
//! transaction is open, and a blocked writer can abort one that has stalled.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pyralog_client::{
    ClientError, Codec, ConditionalConfig, ConditionalOutcome, ConditionalWriter, ErrorCode,
    Offset, PartitionId, Record, TransactionConfig, TransactionalProducer,
};
use pyralog_engine::bridge::run_blocking;
use pyralog_engine::failure::Failure;
use pyralog_state::replay;
use pyralog_wire::message::{FetchFrom, ReadLevel};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::database::Follower;
use super::ingest::StagedChanges;
use super::run;
use super::store::{CLAIM_KEY, COMMIT_KEY, CommitRecord, Snapshot, Store};
use super::transaction::Transaction;
use crate::cell::{self, Bytes, StorageId};
use crate::error::{Result, conflict, fail, not_committed, storage};
use crate::limits::{
    APPEND_BYTES_MAX, CLAIM_ATTEMPTS, CLAIM_TIME, CLOCK_SKEW_MAX, LARGE_COMMIT_TIME_MAX,
    LOSSES_MAX, RESOLVE_TIME_MAX, STALLED_COMMIT_TIME,
};

/// The key of the record that opens a large transaction. Readers ignore it.
const OPEN_KEY: &[u8] = b"\xF7open";

/// The interval at which the task checks on a large transaction.
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// Builds a transaction on the latest snapshot, while other writers are blocked. It must not wait for a commit.
pub(crate) type Exclusive = Box<dyn FnOnce(Arc<Snapshot>) -> Result<Transaction> + Send + Sync>;

/// A transaction that waits for its commit. It is listed in [`Follower::committing`] until it is dropped.
pub(super) struct CommitRequest {
    follower: Arc<Follower>,
    number: u64,
    transaction: Arc<Transaction>,
    /// The source of the changes, if `transaction` has none.
    exclusive: Option<Exclusive>,
    reply: Option<oneshot::Sender<Result<()>>>,
}

pub(super) struct Committer {
    follower: Arc<Follower>,
    writer: ConditionalWriter,
    /// The end of the log at the last rejected append, and the time at which it was first reported.
    blocked: Option<(u64, Instant)>,
    /// The consecutive appends that other processes have forestalled.
    losses: u32,
    /// The offset after this process's last claim.
    claim_end: u64,
}

/// A large transaction whose records are in the log.
struct SentTransaction {
    /// The state before the transaction.
    base: Arc<Snapshot>,
    records: u64,
    staged: Option<StagedChanges>,
}

impl SentTransaction {
    /// Waits until the committed records are visible, and applies their staged copy to the store.
    async fn adopt(self, follower: &Follower, store: &mut Store, deadline: Instant) -> Result<()> {
        let Some(staged) = self.staged else { return Ok(()) };
        let find = async |wanted: &[u8], mut from: Offset| {
            let mut found = None;
            while found.is_none() && Instant::now() < deadline {
                let (range, before) = ((FetchFrom::Offset(from), Some(from)), from);
                let read =
                    replay(&follower.transport, range, ReadLevel::Linearizable, |_, record| {
                        found = found.or((record.key == Some(wanted)).then(|| record.offset.get()));
                    });
                from = read.await?;
                if from == before {
                    sleep(POLL_PAUSE / 10).await;
                }
            }
            found.ok_or_else(|| storage("a commit has not become visible"))
        };
        let open = find(OPEN_KEY, Offset::new(self.base.offset)).await?;
        // Claims of other processes can be among the records.
        let end = find(COMMIT_KEY, Offset::new(open + 1 + self.records)).await?;
        store.adopt(staged, &self.base, self.records, end).await
    }
}

impl CommitRequest {
    pub(super) fn new(
        follower: &Arc<Follower>,
        transaction: Transaction,
        exclusive: Option<Exclusive>,
        reply: oneshot::Sender<Result<()>>,
    ) -> Self {
        static NUMBERS: AtomicU64 = AtomicU64::new(0);
        let (number, transaction) =
            (NUMBERS.fetch_add(1, Ordering::Relaxed), Arc::new(transaction));
        follower
            .committing
            .send_if_modified(|all| all.insert(number, Arc::clone(&transaction)).is_some());
        Self { follower: Arc::clone(follower), number, transaction, exclusive, reply: Some(reply) }
    }

    fn finish(&mut self, outcome: Result<()>) {
        self.reply.take().map(|reply| reply.send(outcome)); // The client may have disconnected.
    }
}

impl Drop for CommitRequest {
    fn drop(&mut self) {
        self.follower.committing.send_modify(|all| drop(all.remove(&self.number)));
    }
}

impl Committer {
    pub(super) async fn new(follower: Arc<Follower>) -> Result<Self> {
        let config = ConditionalConfig {
            delivery_timeout: RESOLVE_TIME_MAX,
            ..ConditionalConfig::default()
        };
        let writer = follower.client.conditional_writer(&follower.log, config).await?;
        Ok(Self { follower, writer, blocked: None, losses: 0, claim_end: 0 })
    }

    pub(super) async fn run(mut self, mut requests: mpsc::Receiver<CommitRequest>) {
        let mut waiting = VecDeque::new();
        loop {
            if waiting.is_empty() {
                let Some(first) = requests.recv().await else { return };
                waiting.push_back(first);
            }
            waiting.extend(std::iter::from_fn(|| requests.try_recv().ok()));
            let mut bytes = 0;
            let fitting = waiting.iter().take_while(|request| {
                bytes += request.transaction.writes.bytes();
                bytes <= APPEND_BYTES_MAX && request.exclusive.is_none()
            });
            let count = fitting.count();
            let mut group: Vec<_> = waiting.drain(..count.max(1)).collect();
            let outcome = match count {
                0 => Box::pin(self.commit_large(&mut group[0])).await,
                _ => self.commit_group(&mut group).await,
            };
            for request in &mut group {
                request.finish(outcome.clone());
            }
        }
    }

    /// Commits the valid transactions of a group, and rejects and removes the others.
    async fn commit_group(&mut self, group: &mut Vec<CommitRequest>) -> Result<()> {
        loop {
            let (latest, mut changes) = (self.wait_for_turn().await?, Vec::new());
            group.retain_mut(|request| {
                let added = add_if_valid(&request.transaction, &latest, &mut changes);
                added.map_err(|failure| request.finish(Err(failure))).is_ok()
            });
            // An empty commit ends a claim.
            if group.is_empty() && !self.has_claim(&latest) || self.append(&latest, changes).await?
            {
                return Ok(());
            }
        }
    }

    /// Appends changes and their commit record if the log still ends at `latest`. Otherwise, catches up and returns `false`.
    async fn append(
        &mut self,
        latest: &Snapshot,
        mut changes: Vec<(Bytes, Bytes)>,
    ) -> Result<bool> {
        let commit = self.commit_record(latest, changes.len() as u64)?.encode();
        changes.push((COMMIT_KEY.into(), commit.into()));
        let records = changes.iter().map(|(key, value)| record(key, value));
        let appended = self.writer.append(latest.offset, records);
        let ConditionalOutcome::Rejected { end } = appended.await.map_err(commit_failure)? else {
            // The commit stands even if this fails. The next snapshot then reads it from the log.
            self.follower.apply_own(latest.offset, &changes).await.ok();
            self.losses = 0;
            return Ok(true);
        };
        self.losses += 1;
        if self.losses >= LOSSES_MAX {
            self.losses = 0;
            self.claim(end).await.map_err(|error| not_committed(commit_failure(error)))?;
        }
        if self.follower.snapshot().await?.offset == latest.offset {
            self.losses = 0;
            self.wait_for_large(end.get()).await?;
        }
        Ok(false)
    }

    /// Tries to append a claim to the log, which has reached `end`.
    async fn claim(&mut self, mut end: Offset) -> std::result::Result<(), ClientError> {
        for _ in 0..CLAIM_ATTEMPTS {
            match self.writer.append(end, [Record::keyed(CLAIM_KEY, &[])]).await? {
                ConditionalOutcome::Rejected { end: later } => end = later,
                ConditionalOutcome::Appended(offsets) => {
                    self.claim_end = offsets.end.get();
                    break;
                }
            }
        }
        Ok(())
    }

    fn has_claim(&self, latest: &Snapshot) -> bool {
        latest.is_claimed && latest.offset == self.claim_end
    }

    /// Returns the newest known snapshot, once no other process has a recent claim.
    async fn wait_for_turn(&self) -> Result<Arc<Snapshot>> {
        let (mut latest, deadline) = (self.follower.latest(), Instant::now() + CLAIM_TIME);
        while latest.is_claimed && !self.has_claim(&latest) && Instant::now() < deadline {
            sleep(POLL_PAUSE / 20).await;
            latest = self.follower.snapshot().await?;
        }
        Ok(latest)
    }

    /// Waits briefly for another process's large transaction, which has reached `end`, and aborts it if it has stalled.
    async fn wait_for_large(&mut self, end: u64) -> Result<()> {
        match self.blocked.filter(|(known, _)| *known == end) {
            None => self.blocked = Some((end, Instant::now())),
            Some((_, since)) if since.elapsed() > STALLED_COMMIT_TIME => {
                self.blocked = None;
                self.producer().await?;
            }
            Some(_) => {}
        }
        sleep(POLL_PAUSE).await;
        Ok(())
    }

    async fn commit_large(&mut self, request: &mut CommitRequest) -> Result<()> {
        // An append succeeds only once no other large transaction is open. Starting a producer earlier would abort that one.
        loop {
            let latest = self.wait_for_turn().await?;
            request.transaction.validate(&latest)?;
            if self.append(&latest, Vec::new()).await.map_err(not_committed)? {
                break;
            }
        }
        let mut producer = self.producer().await?;
        let sent = match self.send_large(&mut producer, request).await {
            Ok(sent) => sent,
            Err(failure) => {
                producer.abort().await.ok(); // Otherwise the next blocked writer aborts it.
                return Err(failure);
            }
        };
        // Without the lock, a reader could start to fetch the records that the store is about to adopt.
        let (mut store, previous) = (self.follower.store.lock().await, sent.base.commit);
        let deadline = Instant::now() + RESOLVE_TIME_MAX;
        let mut is_in_doubt = false;
        while let Err(error) = producer.commit().await {
            if error.is_outcome_unknown() && Instant::now() < deadline {
                is_in_doubt = true;
                sleep(POLL_PAUSE).await;
            } else if is_in_doubt {
                return Err(uncertain(&error));
            } else {
                producer.abort().await.ok(); // As above.
                return Err(commit_failure(error));
            }
        }
        sent.adopt(&self.follower, &mut store, deadline).await.ok(); // The store then reads the log.
        drop(store);
        // The commit becomes visible shortly after the coordinator has stored it. It must not be acknowledged before.
        loop {
            match self.follower.snapshot().await {
                Ok(latest) if latest.commit != previous => return Ok(()),
                Err(failure) if Instant::now() > deadline => {
                    return Err(uncertain(failure.message()));
                }
                _ => sleep(POLL_PAUSE).await,
            }
        }
    }

    /// Blocks other writers, validates a transaction and appends its records.
    async fn send_large(
        &self,
        producer: &mut TransactionalProducer,
        request: &mut CommitRequest,
    ) -> Result<SentTransaction> {
        let log = &self.follower.log;
        producer.begin().await.map_err(aborted)?;
        producer.send(log, Record::keyed(OPEN_KEY, &[])).await.map_err(aborted)?;
        producer.flush().await.map_err(aborted)?;
        let latest = self.follower.snapshot().await?;
        let transaction = match request.exclusive.take() {
            Some(build) => Arc::new(run_blocking(|| build(Arc::clone(&latest)))?),
            None => Arc::clone(&request.transaction),
        };
        transaction.validate(&latest)?;
        let (staged, now, mut records) =
            (StagedChanges::start(&latest), self.follower.client.now(), 0);
        for block in transaction.writes.blocks() {
            let block = positioned_block(block?, latest.offset + records);
            for (key, value) in run::entries(&block) {
                let record = record(key, value).created_at(now).to_partition(PartitionId::ZERO);
                producer.send(log, record).await.map_err(aborted)?;
                records += 1;
            }
            if let Some(staged) = &staged {
                staged.push(block).await;
            }
        }
        let commit = self.commit_record(&latest, records)?.encode();
        producer.send(log, Record::keyed(COMMIT_KEY, &commit)).await.map_err(aborted)?;
        producer.flush().await.map_err(aborted)?;
        Ok(SentTransaction { base: latest, records, staged })
    }

    /// Creates the producer of large transactions, which ends any open one.
    async fn producer(&self) -> Result<TransactionalProducer> {
        let config = TransactionConfig { timeout: LARGE_COMMIT_TIME_MAX, codec: Codec::None };
        let id = self.follower.log.trim_start_matches('_');
        Ok(self.follower.client.transactional_producer(id, config).await?)
    }

    fn commit_record(&self, latest: &Snapshot, records: u64) -> Result<CommitRecord> {
        let (client, id) = (&self.follower.client, getrandom::u64().map_err(storage)?);
        let now_us = u64::try_from(client.now().get()).unwrap_or(0);
        // One commit with a wrong time must not hold back the times of all later ones. Two clocks have to outvote it.
        let is_correction = latest.is_ahead_of(now_us) && client.clock_skew() < CLOCK_SKEW_MAX;
        let time_us = if is_correction { now_us } else { now_us.max(latest.commit.time_us) };
        Ok(CommitRecord { id, previous: latest.commit.id, records, time_us })
    }
}

/// Adds a transaction's changes to those of the earlier transactions in its group, unless it conflicts with these or with a
/// commit.
fn add_if_valid(
    transaction: &Transaction,
    latest: &Snapshot,
    changes: &mut Vec<(Bytes, Bytes)>,
) -> Result<()> {
    for (key, value) in &*changes {
        transaction.check(key, || Ok(!value.is_empty()))?;
    }
    transaction.validate(latest)?;
    for (key, value) in transaction.writes.all().collect::<Result<Vec<_>>>()? {
        changes.push((positioned(key, latest.offset + changes.len() as u64), value));
    }
    Ok(())
}

/// Moves a new change event to the outbox, at a position that increases in commit order.
fn positioned(key: Bytes, position: u64) -> Bytes {
    match StorageId::of(&key) {
        Some(StorageId::NEW_EVENTS) => cell::at(StorageId::OUTBOX.key(), position).into(),
        _ => key,
    }
}

/// Applies [`positioned`] to a block whose first change has this position.
fn positioned_block(block: Vec<u8>, position: u64) -> Vec<u8> {
    if run::entries(&block).next().and_then(|it| StorageId::of(it.0)) != Some(StorageId::NEW_EVENTS)
    {
        return block;
    }
    let mut moved = Vec::new();
    for ((key, event), position) in run::entries(&block).zip(position..) {
        run::push_entry(&mut moved, &positioned(key.into(), position), event);
    }
    moved
}

fn record<'a>(key: &'a [u8], value: &'a [u8]) -> Record<'a> {
    if value.is_empty() { Record::tombstone(key) } else { Record::keyed(key, value) }
}

fn commit_failure(error: ClientError) -> Failure {
    if error.is_outcome_unknown() { uncertain(&error) } else { aborted(error) }
}

/// Converts an error that has certainly prevented the commit.
fn aborted(error: ClientError) -> Failure {
    match error.code() {
        Some(ErrorCode::SessionFenced | ErrorCode::TransactionAborted) => conflict(),
        _ => error.into(),
    }
}

fn uncertain(cause: impl std::fmt::Display) -> Failure {
    fail("08007", format!("it is unknown whether the transaction was committed: {cause}"))
        .hint("read its rows to find out; it is never applied twice")
}
