//! The producer's background task, which executes the commands of the state machine (`dispatch`).
//!
//! The task owns the batches on their way from the producer to the connections. A batch is encoded when it is first
//! sent: the columns of its builder become its bytes without a copy. The bytes are kept until the batch is resolved,
//! and their buffer is then reused for another batch.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use hashbrown::HashMap;
use pyralog_formats::batch::Session;
use pyralog_formats::ids::PartitionId;
use pyralog_wire::Request;
use pyralog_wire::message::{Acks, Append, AppendFenced};
use tokio::sync::{mpsc, oneshot};

use crate::client::Client;
use crate::delivery::Promise;
use crate::directory::Target;
use crate::dispatch::{Answer, Attempt, Command, Dispatcher, Event, Ordinal, Outcome};
use crate::error::ClientError;
use crate::host::Job;
use crate::ledger::DeliveredBatch;
use crate::limits::{HANDOFF_MAX, SPARE_BATCHES_MAX};
use crate::link::{AttemptToken, Link, Outgoing, ReplyTo, RequestFailure, RequestResult};
use crate::new_partitions;
use crate::producer::ProducerShared;
use crate::requests::RoutedLog;
use crate::slot::OpenBatchBuilder;
use crate::stage::Stage;
use crate::window::Sealed;

/// The capacity of the queue that carries the results of helper tasks. There is at most one helper per shard and one
/// for the routes. If the queue is full, a helper waits.
const NOTICES_MAX: usize = 64;

/// A message from a producer to its task.
pub(crate) enum Handoff {
    /// The producer opened a new batch.
    Opened(u32, Ordinal, Duration),
    /// A batch accepts no more records.
    Sealed(u32, Box<OpenBatchBuilder>),
    /// Send all batches, and reply when all of them are resolved.
    Flush(oneshot::Sender<Result<(), ClientError>>),
}

/// A result from a helper task.
enum HelperResult {
    Linked(u16, Result<Link, ClientError>),
    Routed(Result<RoutedLog, ClientError>),
}

/// The connection to a shard, or the requests that are queued in order while it is being opened.
enum ShardConnection {
    Open(Link),
    Building(Vec<Outgoing>),
}

/// An unresolved batch.
struct Batch {
    stage: Stage<Box<OpenBatchBuilder>>,
    promise: Option<Promise>,
    records: u32,
    charged: usize,
    payload: u64,
}

/// Starts the task. It exits once the producer is dropped and every batch is resolved.
pub(crate) fn start(
    client: Client,
    log: RoutedLog,
    shared: Arc<ProducerShared>,
    dispatcher: Dispatcher,
) -> mpsc::Sender<Handoff> {
    let (handoff, handoffs) = mpsc::channel(HANDOFF_MAX);
    let (answer, responses) = mpsc::unbounded_channel();
    let (notice, notices) = mpsc::channel(NOTICES_MAX);
    watch_growth(&client, log.clone(), notice.clone());
    let host = Arc::clone(client.host());
    let driver = Driver {
        client,
        log,
        shared,
        dispatcher,
        todo: VecDeque::new(),
        commands: Vec::new(),
        batches: HashMap::new(),
        spares: Vec::new(),
        connections: HashMap::new(),
        answer,
        notice,
        flushes: Vec::new(),
        failed: 0,
        first_failure: None,
    };
    let inbox = Inbox { handoffs, responses, notices, alarm: None };
    host.spawn(Box::pin(driver.run(inbox)));
    handoff
}

/// Spawns a helper that notifies the producer's task of partitions added to the log, until that task exits.
fn watch_growth(client: &Client, mut log: RoutedLog, notice: mpsc::Sender<HelperResult>) {
    let watching = client.clone();
    client.host().spawn(Box::pin(async move {
        while let Some(grown) = new_partitions::next(&watching, &log, &notice).await {
            log = grown.clone();
            // An error means that the producer's task has exited and no longer needs the result.
            notice.send(HelperResult::Routed(Ok(grown))).await.ok();
        }
    }));
}

/// The channels and the timer that the task waits on.
struct Inbox {
    handoffs: mpsc::Receiver<Handoff>,
    /// The channel is unbounded, but it holds one result per request, and each connection's queue and credit limit the
    /// number of requests.
    responses: mpsc::UnboundedReceiver<(AttemptToken, RequestResult)>,
    notices: mpsc::Receiver<HelperResult>,
    alarm: Option<(Duration, Job)>,
}

enum DriverEvent {
    Handoff(Handoff),
    /// The producer was dropped.
    ProducerDropped,
    Response(AttemptToken, RequestResult),
    Notice(HelperResult),
    Timer,
}

impl Inbox {
    /// Sets the timer to `due`. If the timer is already set to an earlier time, it is left unchanged, because an early
    /// wakeup is harmless.
    fn arm(&mut self, due: Option<Duration>, workshop: &ProducerShared) {
        if let Some(due) = due
            && self.alarm.as_ref().is_none_or(|(armed, _)| due < *armed)
        {
            self.alarm = Some((due, workshop.host.sleep_until(workshop.began + due)));
        }
    }

    async fn next(&mut self, orphaned: bool) -> DriverEvent {
        std::future::poll_fn(|cx| {
            if let Poll::Ready(Some((token, ending))) = self.responses.poll_recv(cx) {
                return Poll::Ready(DriverEvent::Response(token, ending));
            }
            if let Poll::Ready(Some(notice)) = self.notices.poll_recv(cx) {
                return Poll::Ready(DriverEvent::Notice(notice));
            }
            if !orphaned && let Poll::Ready(handoff) = self.handoffs.poll_recv(cx) {
                return Poll::Ready(
                    handoff.map_or(DriverEvent::ProducerDropped, DriverEvent::Handoff),
                );
            }
            if let Some((_, sleep)) = &mut self.alarm
                && sleep.as_mut().poll(cx).is_ready()
            {
                self.alarm = None;
                return Poll::Ready(DriverEvent::Timer);
            }
            Poll::Pending
        })
        .await
    }
}

/// The state of the task. Invariant: `batches` holds every batch that was reported to the dispatcher as sealed and is
/// not yet resolved.
struct Driver {
    client: Client,
    log: RoutedLog,
    shared: Arc<ProducerShared>,
    dispatcher: Dispatcher,
    /// Events that resulted from executing commands and are not yet handled.
    todo: VecDeque<Event>,
    commands: Vec<Command>,
    batches: HashMap<(u32, Ordinal), Batch>,
    /// Batch buffers kept for reuse.
    spares: Vec<Vec<u8>>,
    connections: HashMap<u16, ShardConnection>,
    answer: mpsc::UnboundedSender<(AttemptToken, RequestResult)>,
    notice: mpsc::Sender<HelperResult>,
    flushes: Vec<oneshot::Sender<Result<(), ClientError>>>,
    /// The number of records that failed since the last flush. `first_failure` is the error of the first one.
    failed: u64,
    first_failure: Option<ClientError>,
}

impl Drop for Driver {
    /// Runs when the task exits or its runtime shuts down.
    fn drop(&mut self) {
        self.shared.ledger.end();
    }
}

impl Driver {
    async fn run(mut self, mut inbox: Inbox) {
        let mut orphaned = false;
        while !(orphaned && self.dispatcher.is_idle()) {
            inbox.arm(self.dispatcher.due(), &self.shared);
            match inbox.next(orphaned).await {
                DriverEvent::Handoff(handoff) => self.handle_handoff(handoff),
                DriverEvent::ProducerDropped => {
                    orphaned = true;
                    self.todo.push_back(Event::Flush);
                }
                DriverEvent::Response(token, ending) => self.answered(token, ending),
                DriverEvent::Notice(notice) => self.handle_helper_result(notice),
                DriverEvent::Timer => self.todo.push_back(Event::Tick),
            }
            self.work();
        }
    }

    /// Passes the pending events to the dispatcher and executes its commands until no event is left.
    fn work(&mut self) {
        while let Some(event) = self.todo.pop_front() {
            let mut commands = std::mem::take(&mut self.commands);
            self.dispatcher.handle(self.shared.now(), event, &mut commands);
            for command in commands.drain(..) {
                self.execute_command(command);
            }
            self.commands = commands;
        }
        if !self.flushes.is_empty() && self.dispatcher.is_idle() {
            let outcome = match self.first_failure.take() {
                Some(first) => {
                    let records = std::mem::take(&mut self.failed);
                    Err(ClientError::Undelivered { records, first: Box::new(first) })
                }
                None => Ok(()),
            };
            for flush in self.flushes.drain(..) {
                // The caller may have stopped waiting.
                drop(flush.send(outcome.clone()));
            }
        }
    }

    fn handle_handoff(&mut self, handoff: Handoff) {
        match handoff {
            Handoff::Opened(partition, ordinal, since) => {
                let partition = PartitionId::new(partition);
                self.todo.push_back(Event::Opened { partition, ordinal, since });
            }
            Handoff::Sealed(partition, open) => self.sealed(partition, open),
            Handoff::Flush(reply) => {
                self.flushes.push(reply);
                self.todo.push_back(Event::Flush);
            }
        }
    }

    fn sealed(&mut self, partition: u32, mut open: Box<OpenBatchBuilder>) {
        let (ordinal, opened) = (open.ordinal, open.opened);
        let records = u32::try_from(open.builder.len()).expect("a batch has at most 2^20 records");
        let (promise, charged) = (open.promise.take(), std::mem::take(&mut open.charged));
        let payload = std::mem::take(&mut open.payload);
        let batch = Batch { stage: Stage::Built(open), promise, records, charged, payload };
        self.batches.insert((partition, ordinal), batch);
        let batch = Sealed { ordinal, records, opened };
        self.todo.push_back(Event::Sealed { partition: PartitionId::new(partition), batch });
    }

    fn answered(&mut self, (partition, ordinal, attempt): AttemptToken, ending: RequestResult) {
        self.todo.push_back(Event::Answered {
            partition: PartitionId::new(partition),
            ordinal: Ordinal(ordinal),
            attempt: Attempt(attempt),
            answer: answer_of(ending),
        });
    }

    fn handle_helper_result(&mut self, notice: HelperResult) {
        match notice {
            HelperResult::Linked(shard, result) => self.handle_connect_result(shard, result),
            HelperResult::Routed(Ok(log)) if log.identity() == self.log.identity() => {
                // From here on, the producer can open batches in the new partitions. Those batches are handled after
                // the `Routed` event, so the dispatcher already knows their partitions.
                self.shared.grow(log.route.shards.len());
                self.todo.push_back(Event::Routed { shards: log.route.shards });
            }
            HelperResult::Routed(Ok(_)) => self.todo.push_back(Event::LogReplaced),
            HelperResult::Routed(Err(ClientError::UnknownLog { .. })) => {
                self.todo.push_back(Event::LogGone);
            }
            HelperResult::Routed(Err(error)) => {
                tracing::debug!(log = self.log.name(), %error, "failed to get the routes");
                self.todo.push_back(Event::Unrouted);
            }
        }
    }

    fn handle_connect_result(&mut self, shard: u16, result: Result<Link, ClientError>) {
        let waiting = match self.connections.remove(&shard) {
            Some(ShardConnection::Building(waiting)) => waiting,
            // This is the late result of an abandoned connection attempt.
            Some(open) => {
                self.connections.insert(shard, open);
                return;
            }
            None => return,
        };
        match result {
            Ok(link) => {
                // Do not send batches that have already failed. The application may have resent their records, which
                // would then be duplicated.
                let is_wanted = |outgoing: &Outgoing| match outgoing.reply_to {
                    ReplyTo::Queue((partition, ordinal, _), _) => {
                        self.batches.contains_key(&(partition, Ordinal(ordinal)))
                    }
                    _ => true,
                };
                for outgoing in waiting.into_iter().filter(is_wanted) {
                    link.send(outgoing);
                }
                self.connections.insert(shard, ShardConnection::Open(link));
            }
            Err(error) => {
                tracing::debug!(log = self.log.name(), shard, %error, "failed to connect");
                unsent(waiting, &error);
            }
        }
    }

    fn execute_command(&mut self, command: Command) {
        match command {
            Command::Collect { partition, ordinal } => {
                let slot = self.shared.slot(partition.get());
                if let Some(open) = slot.collect(ordinal) {
                    self.sealed(partition.get(), open);
                }
            }
            Command::Send { partition, ordinal, attempt, shard, stamp } => {
                let payload = self.bytes(partition, ordinal, stamp);
                let request = self.append_request(partition);
                if stamp.is_none() {
                    self.shared.ledger.retried();
                }
                let token = (partition.get(), ordinal.0, attempt.0);
                let reply_to = ReplyTo::Queue(token, self.answer.clone());
                let payload = Some(payload);
                self.send(shard, Outgoing { request, payload, reply_to });
            }
            Command::Resolve { partition, ordinal, outcome } => {
                self.resolved(partition, ordinal, outcome);
            }
            Command::Reset { shard } => self.reset(shard),
            Command::Refresh => self.refresh(),
        }
    }

    fn append_request(&self, partition: PartitionId) -> Request {
        let (log, durability, acks) =
            (self.log.route.id, self.shared.config.durability, self.client.acks());
        match self.shared.fence.clone() {
            None => Append { log, partition, durability, acks }.into(),
            Some(fence) => {
                let waits_for_all = acks == Acks::All;
                AppendFenced { fence, log, partition, durability, waits_for_all }.into()
            }
        }
    }

    /// Abandons the connection to a shard whose response is overdue. If the connection is open, its requests fail as
    /// lost. If it is still being opened, its queued requests fail as unsent.
    fn reset(&mut self, shard: u16) {
        tracing::warn!(log = self.log.name(), shard, "the request timed out: reconnecting");
        match self.connections.remove(&shard) {
            Some(ShardConnection::Open(link)) => link.reset(),
            Some(ShardConnection::Building(waiting)) => unsent(waiting, &ClientError::Closed),
            None => {}
        }
    }

    /// Returns the encoded batch, after writing `stamp` into it if one is given.
    fn bytes(
        &mut self,
        partition: PartitionId,
        ordinal: Ordinal,
        stamp: Option<Session>,
    ) -> Arc<Vec<u8>> {
        let batch = self.batches.get_mut(&(partition.get(), ordinal));
        let batch = batch.expect("the dispatcher refers only to batches that the driver holds");
        let (spares, builders) = (&mut self.spares, &self.shared.spares);
        batch.stage.bytes(stamp, |mut open, session| {
            let mut bytes = spares.pop().unwrap_or_default();
            let finished = open.builder.finish_into(&mut bytes, Some(session));
            finished.expect("a batch with records and a session can be finished");
            // An error means that the pool of spare builders is full.
            builders.push(open).ok();
            bytes
        })
    }

    /// Sends a request to a shard, or queues it while the connection is being opened. The order of requests is
    /// preserved.
    fn send(&mut self, shard: u16, outgoing: Outgoing) {
        match self.connections.get_mut(&shard) {
            Some(ShardConnection::Open(link)) if !link.is_closed() => link.send(outgoing),
            Some(ShardConnection::Building(waiting)) => waiting.push(outgoing),
            Some(ShardConnection::Open(_)) | None => {
                self.connections.insert(shard, ShardConnection::Building(vec![outgoing]));
                let (client, notice) = (self.client.clone(), self.notice.clone());
                let log = self.log.clone();
                self.client.host().spawn(Box::pin(async move {
                    let result = client.link_to(Target::Shard(shard), &log).await;
                    // An error means that the producer's task has exited and no longer needs the result.
                    notice.send(HelperResult::Linked(shard, result)).await.ok();
                }));
            }
        }
    }

    fn refresh(&mut self) {
        self.connections
            .retain(|_, road| !matches!(road, ShardConnection::Open(link) if link.is_forwarding));
        let (client, notice) = (self.client.clone(), self.notice.clone());
        let name = self.log.name().to_owned();
        self.client.host().spawn(Box::pin(async move {
            client.hub().leave_detours().await;
            let result = client.route(&name).await;
            // An error means that the producer's task has exited and no longer needs the result.
            notice.send(HelperResult::Routed(result)).await.ok();
        }));
    }

    fn resolved(&mut self, partition: PartitionId, ordinal: Ordinal, outcome: Outcome) {
        let batch = self.batches.remove(&(partition.get(), ordinal));
        let batch = batch.expect("the dispatcher resolves each batch once");
        let records = u64::from(batch.records);
        let outcome = match outcome {
            Outcome::Appended(appended) => {
                let bytes = match &batch.stage {
                    Stage::Stamped(bytes) => bytes.len() as u64,
                    Stage::Built(_) | Stage::Nothing => 0,
                };
                let is_duplicate = appended.duplicate;
                let delivered =
                    DeliveredBatch { records, bytes, payload: batch.payload, is_duplicate };
                self.shared.ledger.delivered(&delivered);
                let end = appended.base_offset.checked_add(records).unwrap_or(appended.base_offset);
                self.shared.slot(partition.get()).acknowledged(end);
                Ok(appended)
            }
            Outcome::Failed(failure) => {
                let after = self.shared.config.delivery_timeout;
                let error = ClientError::from_failure(failure, self.log.name(), after);
                tracing::warn!(log = self.log.name(), %partition, records, %error, "failed to deliver records");
                self.shared.ledger.failed(records, &error);
                self.failed += records;
                self.first_failure.get_or_insert_with(|| error.clone());
                Err(error)
            }
        };
        if let Some(promise) = batch.promise {
            promise.settle(outcome);
        }
        match batch.stage {
            Stage::Stamped(bytes) if self.spares.len() < SPARE_BATCHES_MAX => {
                // The buffer cannot be reused if an abandoned connection is still writing it.
                self.spares.extend(Arc::into_inner(bytes));
            }
            Stage::Built(mut open) => {
                open.builder.clear();
                // An error means that the pool of spare builders is full.
                self.shared.spares.push(open).ok();
            }
            Stage::Stamped(_) | Stage::Nothing => {}
        }
        self.shared.ledger.release(batch.charged);
    }
}

/// Fails the queued requests as unsent.
fn unsent(waiting: Vec<Outgoing>, cause: &ClientError) {
    for outgoing in waiting {
        outgoing.reply_to.send_result(Err(RequestFailure::Unsent(cause.clone())));
    }
}

/// Converts the result of a request into the dispatcher's `Answer`.
fn answer_of(ending: RequestResult) -> Answer {
    match ending {
        Ok(answered) => Answer::from(answered.reply),
        Err(RequestFailure::Unsent(_)) => Answer::Unsent,
        Err(RequestFailure::Lost(_)) => Answer::Lost,
    }
}
