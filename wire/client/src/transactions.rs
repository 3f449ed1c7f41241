//! Transactions across logs and partitions, and snapshots of end offsets that do not split a transaction.
//!
//! Each transaction has its own epoch, so a delayed request cannot affect a later transaction. The producer fills one
//! batch per partition. It flushes when a batch or the buffer is full, and before the commit. A flush registers new
//! partitions with the coordinator and then appends all batches concurrently.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use pyralog_formats::batch::{
    BuilderConfig, Codec, Flags, PushError, Record as Row, RowsBuilder, Session,
};
use pyralog_formats::ids::{LogId, Offset, PartitionId, SessionId};
use pyralog_wire::message::{
    AppendInTransaction, FindStableOffset, LogPartition, PartitionOffset, SnapshotOffsets,
    Transact, TransactionEpoch, TransactionStep,
};
use pyralog_wire::{ErrorCode, ErrorReply, Request, Response, Retry};

use crate::client::Client;
use crate::directory::LogIdentity;
use crate::error::ClientError;
use crate::groups::GroupMember;
use crate::partitioner::KeyPartitioner;
use crate::record::Record;
use crate::requests::{RetrySafety, RoutedLog, answer, is_transient};

/// The buffered size at which a transaction appends its batches before the commit.
const BUFFER_BYTES: usize = 4 << 20;

/// The settings of a [`TransactionalProducer`].
#[derive(Clone, Debug)]
pub struct TransactionConfig {
    /// The time after which the server aborts a transaction, counted from when it first appends records or adds
    /// offsets. If the producer crashes, readers of the transaction's partitions may have to wait this long. The
    /// default is one minute, and the maximum is 15 minutes.
    pub timeout: Duration,
    /// The compression of the batches.
    pub codec: Codec,
}

impl Default for TransactionConfig {
    fn default() -> Self {
        Self { timeout: Duration::from_mins(1), codec: BuilderConfig::default().codec }
    }
}

/// The end offsets of one log in a [snapshot](Client::snapshot_offsets).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogSnapshot {
    /// The id of the log.
    pub log: LogId,
    /// The exclusive end offset of each partition, ordered by partition.
    pub ends: Vec<(PartitionId, Offset)>,
}

/// Writes records to several logs, and commits consumed offsets, in atomic transactions.
///
/// The producer runs one transaction at a time. After an error or a cancelled call, call [`Self::abort`]. If the
/// producer is dropped, its open transaction blocks readers until the transaction times out or the transactional id is
/// used again.
pub struct TransactionalProducer {
    client: Client,
    id: String,
    config: TransactionConfig,
    epoch: TransactionEpoch,
    state: State,
    /// The logs that the current transaction has used, by name.
    logs: BTreeMap<String, RoutedLog>,
    /// The partitioner of each log that has got a record with a key.
    partitioners: BTreeMap<LogIdentity, KeyPartitioner>,
    partitions: BTreeMap<(LogId, PartitionId), PartitionWriter>,
    buffered: usize,
    /// Selects the partition for records without a key. It advances with each flush.
    sticky: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// No transaction has used the current epoch.
    Fresh,
    Open,
    /// A request of the transaction has failed or was cancelled, so it can only be aborted.
    Failed,
    /// All records are appended, and a commit may have reached the coordinator.
    Committing,
    Ended,
}

/// The state of one partition in the current transaction.
struct PartitionWriter {
    log: RoutedLog,
    builder: RowsBuilder,
    next_sequence: u64,
}

impl Client {
    /// Creates a producer for a transactional id, which follows the rules for log names. The call fences any earlier
    /// producer with that id, and ends that producer's open transaction.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn transactional_producer(
        &self,
        id: &str,
        config: TransactionConfig,
    ) -> Result<TransactionalProducer, ClientError> {
        let mut producer = TransactionalProducer {
            client: self.clone(),
            id: id.to_owned(),
            config,
            epoch: TransactionEpoch { producer: -1, epoch: 0, session: 0, session_epoch: 0 },
            state: State::Fresh,
            logs: BTreeMap::new(),
            partitioners: BTreeMap::new(),
            partitions: BTreeMap::new(),
            buffered: 0,
            sticky: self.rng().u32(..),
        };
        producer.epoch = producer.call(producer.request(TransactionStep::Begin)).await?;
        Ok(producer)
    }

    /// Returns the end offsets of the logs, in the order of `logs`. No transaction has records on both sides of these
    /// offsets. All transactions that were committed before the call are below the offsets.
    ///
    /// An open transaction delays the call in only two cases: its records are followed by records of a committed
    /// transaction, or the partition's leader has restarted since the transaction began. The server may then delay new
    /// transactions on these logs by up to a second.
    ///
    /// # Errors
    /// Fails with [`ErrorCode::Busy`] if an open transaction prevents a snapshot until the request timeout, with
    /// [`ClientError::UnknownLog`] if a log does not exist, or with a connection, timeout or server error.
    pub async fn snapshot_offsets(&self, logs: &[&str]) -> Result<Vec<LogSnapshot>, ClientError> {
        for name in logs {
            let log = self.route(name).await?;
            if logs.len() == 1
                && let Some(snapshot) = self.snapshot_of_one_partition(&log).await?
            {
                return Ok(vec![snapshot]);
            }
        }
        let names = logs.iter().map(|name| (*name).to_owned()).collect();
        let response = self.call_coordinator(SnapshotOffsets { names }.into(), &mut false).await?;
        let snapshot = answer!(SnapshotOffsets, response, "end offsets")?;
        let of_log = |&log: &LogId| {
            let ends = snapshot.ends.iter().filter(|it| it.log == log);
            LogSnapshot { log, ends: ends.map(|it| (it.partition, it.offset)).collect() }
        };
        Ok(snapshot.logs.iter().map(of_log).collect())
    }

    /// Returns the snapshot of a log without involving the coordinators, if the log has only one partition and no open
    /// transaction hides part of a committed one.
    async fn snapshot_of_one_partition(
        &self,
        log: &RoutedLog,
    ) -> Result<Option<LogSnapshot>, ClientError> {
        if log.route.config.partitions != 1 {
            return Ok(None);
        }
        let (id, partition) = (log.route.id, PartitionId::ZERO);
        let found = self.call_for_log(log, FindStableOffset { log: id, partition }).await?.response;
        let found = answer!(FindStableOffset, found, "an end offset")?;
        Ok((!found.hides_commit)
            .then(|| LogSnapshot { log: id, ends: vec![(partition, found.high)] }))
    }

    /// Sends an idempotent request to the coordinator, and retries until the request timeout. Sets `is_in_doubt` if a
    /// failed attempt may have taken effect.
    pub(crate) async fn call_coordinator(
        &self,
        request: Request,
        is_in_doubt: &mut bool,
    ) -> Result<Response, ClientError> {
        let until = self.host().now() + self.config().request_timeout;
        let (backoff, mut rng, mut failures) = (self.config().backoff(), self.rng(), 0);
        loop {
            // With `NotIdempotent`, `call` returns an unknown outcome as an error instead of retrying, so this loop
            // sees every such attempt.
            let error = match self.call(request.clone(), RetrySafety::NotIdempotent).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            // A connection that breaks, or a node that stops, does not prove that the request had no effect.
            *is_in_doubt |= error.is_outcome_unknown()
                || error.code() == Some(ErrorCode::ShuttingDown)
                || !matches!(error, ClientError::Server(_) | ClientError::Connect { .. });
            failures += 1;
            let delay = backoff.delay(failures, &mut rng);
            // For a snapshot, `UnknownLog` is retried. The logs are known to exist, but the coordinator's node may not
            // have learned of them yet.
            let is_gone = error.code() == Some(ErrorCode::UnknownLog)
                && !matches!(request, Request::SnapshotOffsets(_));
            let is_final = !is_transient(&error) || is_gone;
            if is_final || self.host().now() + delay >= until {
                return Err(error);
            }
            self.host().sleep(delay).await;
        }
    }
}

impl TransactionalProducer {
    /// Begins a transaction.
    ///
    /// # Errors
    /// Fails with [`ErrorCode::SessionFenced`] if a newer producer has the transactional id, with
    /// [`ClientError::Transaction`] if a transaction is open or its commit is in doubt, or with a connection, timeout
    /// or server error.
    pub async fn begin(&mut self) -> Result<(), ClientError> {
        match self.state {
            State::Fresh => {}
            State::Open => {
                return Err(ClientError::Transaction {
                    problem: "a transaction is already open: commit or abort it first",
                });
            }
            State::Committing => {
                return Err(ClientError::Transaction {
                    problem: "the outcome of the commit is unknown: call `commit` or `abort` first",
                });
            }
            State::Failed | State::Ended => {
                self.epoch = self.call(self.request(TransactionStep::Begin)).await?;
            }
        }
        self.logs.clear();
        self.partitions.clear();
        (self.state, self.buffered) = (State::Open, 0);
        Ok(())
    }

    /// Adds a record for `log` to the transaction. If the record names no partition, its key selects the partition. The
    /// call waits only if buffered records must be appended first.
    ///
    /// # Errors
    /// Fails if no transaction is open, the log or partition does not exist, the record is too large, or earlier
    /// records cannot be appended. The transaction can then only be aborted.
    pub async fn send(&mut self, log: &str, record: Record<'_>) -> Result<(), ClientError> {
        self.start_step()?;
        let routed = self.route(log).await?;
        let (id, count) = (routed.route.id, routed.partitions().max(1));
        let identity = routed.identity();
        if record.key.is_some() && !self.partitioners.contains_key(&identity) {
            self.partitioners.insert(identity, self.client.key_partitioner(log).await?);
        }
        let by_key = record.key.map(|key| self.partitioners[&identity].partition_of(key, count));
        let partition =
            record.partition.or(by_key).unwrap_or(PartitionId::new(self.sticky % count));
        self.logs[log].check(partition)?;
        let create_time = record.create_time.unwrap_or_else(|| self.client.now());
        let row =
            Row { key: record.key, value: record.value, create_time, headers: record.headers };
        loop {
            let config = BuilderConfig {
                flags: Flags::TRANSACTIONAL.with(self.client.terms().batch_flags),
                codec: self.config.codec,
                ..BuilderConfig::default()
            };
            let new = || PartitionWriter {
                log: self.logs[log].clone(),
                builder: RowsBuilder::new(config),
                next_sequence: 0,
            };
            let builder = &mut self.partitions.entry((id, partition)).or_insert_with(new).builder;
            let before = builder.bytes();
            match builder.push(&row) {
                Ok(()) => break self.buffered += builder.bytes() - before,
                Err(PushError::Full) => self.append_batches().await?,
                Err(error) => return Err(ClientError::Record(error)),
            }
        }
        if self.buffered >= BUFFER_BYTES {
            self.append_batches().await?;
        }
        self.state = State::Open;
        Ok(())
    }

    /// Appends the buffered records. They stay invisible to readers until the commit. `commit` calls this method
    /// automatically.
    ///
    /// # Errors
    /// Fails like [`Self::send`].
    pub async fn flush(&mut self) -> Result<(), ClientError> {
        self.start_step()?;
        self.append_batches().await?;
        self.state = State::Open;
        Ok(())
    }

    /// Sets the offsets of a member's consumer group, if and when the transaction commits. Pass
    /// [`Consumer::positions`](crate::Consumer::positions) of the consumer from [`GroupMember::consumer`].
    ///
    /// # Errors
    /// Fails with [`ClientError::GroupTaken`] if another consumer has joined the group, with
    /// [`ErrorCode::GroupRefused`] if the group has members whose partitions the server assigns, and otherwise like
    /// [`Self::send`].
    pub async fn send_offsets(
        &mut self,
        member: &mut GroupMember,
        positions: impl IntoIterator<Item = (PartitionId, Offset)>,
    ) -> Result<(), ClientError> {
        self.start_step()?;
        let (group, log) = member.group_and_log();
        let offset = |(partition, offset)| PartitionOffset { log, partition, offset };
        let offsets: Vec<_> = positions.into_iter().map(offset).collect();
        let partitions: Vec<_> = offsets.iter().map(|it| it.partition).collect();
        self.call(Transact { group, offsets, ..self.request(TransactionStep::Add) }).await?;
        // The check must follow the request, which waits for other transactions of the group and then excludes them.
        let (host, config) = (self.client.host(), self.client.config());
        let until = host.now() + config.request_timeout;
        while let Err(error) = member.check_for_transaction(&partitions).await {
            if !is_transient(&error) || host.now() >= until {
                return Err(error);
            }
            host.sleep(config.backoff().delay(3, &mut self.client.rng())).await;
        }
        self.state = State::Open;
        Ok(())
    }

    /// Commits the transaction. When the call returns, its records and offsets are on stable storage.
    ///
    /// # Errors
    /// If [`ClientError::is_outcome_unknown`] is true, the transaction may have been committed: call `commit` again to
    /// find out. After any other error, the transaction is not committed: call [`Self::abort`].
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        let mut is_in_doubt = self.state == State::Committing;
        if !is_in_doubt {
            // Even if the flush fails with an unknown outcome, the transaction is certainly not committed, because no
            // commit was sent.
            self.flush().await.map_err(|error| {
                if error.is_outcome_unknown() { aborted(&error) } else { error }
            })?;
        }
        self.state = State::Committing;
        let request = self.request(TransactionStep::Commit).into();
        match self.client.call_coordinator(request, &mut is_in_doubt).await {
            Ok(_) => self.state = State::Ended,
            Err(error) if !is_in_doubt || error.code() == Some(ErrorCode::TransactionAborted) => {
                self.state = State::Failed;
                return Err(error);
            }
            Err(error) => {
                let text = format!("the transaction may or may not be committed: {error}");
                let reply =
                    ErrorReply::new(error.code().unwrap_or(ErrorCode::DeadlineExceeded), text);
                return Err(ClientError::Server(ErrorReply {
                    retry: Retry::UnknownOutcome,
                    ..reply
                }));
            }
        }
        Ok(())
    }

    /// Aborts the transaction, if there is one.
    ///
    /// # Errors
    /// Fails with [`ErrorCode::SessionFenced`] if a newer producer has the transactional id, with
    /// [`ErrorCode::InvalidRequest`] if a commit with an unknown outcome has succeeded, or with a connection, timeout
    /// or server error.
    pub async fn abort(&mut self) -> Result<(), ClientError> {
        match self.state {
            State::Fresh | State::Ended => return Ok(()),
            State::Open => self.state = State::Failed,
            State::Failed | State::Committing => {}
        }
        self.call(self.request(TransactionStep::Abort)).await?;
        self.state = State::Ended;
        Ok(())
    }

    /// Marks the open transaction as failed. The caller restores the state once its step has succeeded.
    fn start_step(&mut self) -> Result<(), ClientError> {
        let problem = match self.state {
            State::Open => {
                self.state = State::Failed;
                return Ok(());
            }
            State::Fresh | State::Ended => "no transaction is open: call `begin` first",
            State::Failed => "an earlier call in this transaction failed: abort it",
            State::Committing => "the outcome of the commit is unknown: call `commit` again",
        };
        Err(ClientError::Transaction { problem })
    }

    async fn route(&mut self, log: &str) -> Result<&RoutedLog, ClientError> {
        if !self.logs.contains_key(log) {
            self.logs.insert(log.to_owned(), self.client.route(log).await?);
        }
        Ok(&self.logs[log])
    }

    async fn append_batches(&mut self) -> Result<(), ClientError> {
        // Register only the partitions that receive records. In any other partition, this transaction's commit marker
        // could make a delayed batch of an earlier transaction visible.
        let new = self
            .partitions
            .iter()
            .filter(|(_, it)| it.next_sequence == 0 && !it.builder.is_empty());
        let partitions: Vec<_> =
            new.map(|(&(log, partition), _)| LogPartition { log, partition }).collect();
        if !partitions.is_empty() {
            self.call(Transact { partitions, ..self.request(TransactionStep::Add) }).await?;
        }
        let Self { client, id, epoch, .. } = self;
        let (client, id, epoch) = (&*client, &*id, *epoch);
        let filled = self.partitions.iter_mut().filter(|(_, it)| !it.builder.is_empty());
        let appends = filled.map(|(&(log, partition), writer)| {
            let request =
                AppendInTransaction { id: id.clone(), producer: epoch.producer, log, partition };
            writer.append(client, request, epoch)
        });
        let appends: Vec<_> = appends.collect();
        (self.buffered, self.sticky) = (0, self.sticky.wrapping_add(1));
        join_all(appends).await.into_iter().collect()
    }

    fn request(&self, step: TransactionStep) -> Transact {
        Transact {
            id: self.id.clone(),
            step,
            producer: self.epoch.producer,
            epoch: self.epoch.epoch,
            timeout_ms: u32::try_from(self.config.timeout.as_millis()).unwrap_or(u32::MAX),
            partitions: Vec::new(),
            group: String::new(),
            offsets: Vec::new(),
        }
    }

    async fn call(&self, request: Transact) -> Result<TransactionEpoch, ClientError> {
        let response = self.client.call_coordinator(request.into(), &mut false).await?;
        answer!(Transact, response, "the epoch of a transaction")
    }
}

impl PartitionWriter {
    async fn append(
        &mut self,
        client: &Client,
        request: AppendInTransaction,
        epoch: TransactionEpoch,
    ) -> Result<(), ClientError> {
        let session = Session {
            id: SessionId::new(epoch.session),
            epoch: epoch.session_epoch,
            first_sequence: self.next_sequence,
        };
        self.next_sequence += self.builder.len() as u64;
        let unexpected = |_| ClientError::Unexpected { expected: "a valid producer session" };
        let batch = Some(Arc::new(self.builder.finish(Some(session)).map_err(unexpected)?));
        let (target, after) = ((&mut self.log, request.partition), client.config().request_timeout);
        match client.call_owner(target, request.into(), batch, after).await.result {
            Ok(_) => Ok(()),
            // A transaction timeout also fences the producer session, so report only that the transaction must be
            // aborted. The abort then shows whether a newer producer has taken over.
            Err(error)
                if matches!(
                    error.code(),
                    Some(
                        ErrorCode::SessionFenced
                            | ErrorCode::UnknownSession
                            | ErrorCode::DuplicateTooOld
                            | ErrorCode::SequenceGap
                    )
                ) =>
            {
                Err(aborted(&error))
            }
            Err(error) => Err(error),
        }
    }
}

impl fmt::Debug for TransactionalProducer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = formatter.debug_struct("TransactionalProducer");
        debug.field("id", &self.id).field("state", &self.state).finish_non_exhaustive()
    }
}

/// Returns the error for a transaction that cannot be committed because of `cause`.
fn aborted(cause: &ClientError) -> ClientError {
    let text = format!("the transaction cannot be committed ({cause}): abort it, then repeat it");
    ClientError::Server(ErrorReply::new(ErrorCode::TransactionAborted, text))
}
