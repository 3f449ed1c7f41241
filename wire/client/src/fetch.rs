//! The task that fetches one partition, as directed by its state machine (`reading`).
//!
//! The task prefetches. The header of a response contains the offset at which its records end, so the next fetch is
//! sent over the same connection as soon as that header arrives. The server can then read the next records from disk
//! while it sends the current records. Likewise, the client verifies and delivers one response while the next arrives.
//! The task processes a response only after it has delivered the previous one. It therefore holds at most two
//! responses: one that waits for the consumer and one that is arriving. No further fetch can be in flight, because its
//! start offset is not yet known. Rejected alternative: letting the server push records. The protocol, the client and
//! the server would all need a credit window per reader.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use fastrand::Rng;
use pyralog_formats::ids::{Offset, PartitionId};
use pyralog_wire::ErrorReply;
use pyralog_wire::message::{Fetch, FetchFrom, Fetched, ReadLevel, Reply};
use tokio::sync::{mpsc, oneshot};

use crate::client::Client;
use crate::config::{ConsumerConfig, StartFrom, Stop};
use crate::consumer::PartitionStart;
use crate::cursor::{Cursor, Next};
use crate::error::ClientError;
use crate::exchange::ReceivedReply;
use crate::fetched::FetchedBatch;
use crate::link::{Link, Outgoing, ReplyTo, RequestResult};
use crate::reading::Reading;
use crate::requests::RoutedLog;
use crate::verify::PartitionVerification;

/// A request from the consumer to move to another position.
#[derive(Debug)]
pub(crate) struct Seek {
    pub(crate) to: StartFrom,
    pub(crate) generation: u64,
}

/// A message from the fetch task to the consumer.
#[derive(Debug)]
pub(crate) struct FetchReport {
    pub(crate) partition: PartitionId,
    pub(crate) generation: u64,
    pub(crate) what: FetchEvent,
}

/// The content of a [`FetchReport`].
#[derive(Debug)]
pub(crate) enum FetchEvent {
    /// The partition was added to the log and is now being read from its start.
    PartitionAdded(mpsc::Sender<Seek>),
    /// One or more fetched batches.
    Batches(Vec<FetchedBatch>),
    /// The partition was read to its end.
    Finished,
    /// Reading failed, and the task waits for a seek.
    Failed(ClientError),
}

/// Starts the fetch task for an existing partition of the log. The task exits when the consumer is dropped.
pub(crate) fn start(
    client: &Client,
    log: &RoutedLog,
    config: &ConsumerConfig,
    start: PartitionStart,
    reports: mpsc::Sender<FetchReport>,
) -> mpsc::Sender<Seek> {
    let (seek, seeks) = mpsc::channel(1);
    let PartitionStart { partition, from, proving } = start;
    let backoff = client.config().backoff();
    let cursor = Cursor::new(from, config.stop, config.on_out_of_range, backoff);
    let reading = Reading::new(partition, cursor);
    let level = match client.level(&client.token(log), partition) {
        // With verification, read from the leader, because other replicas may not have reached the leader's checkpoint.
        level if proving.is_some() && level.is_for_replicas() => ReadLevel::Committed,
        level => level,
    };
    let fetcher = Fetcher {
        reading: if proving.is_some() { reading.hashing() } else { reading },
        proving,
        config: config.clone(),
        client: client.clone(),
        log: log.clone(),
        partition,
        level,
        generation: 0,
        reports,
        // The generator only supplies jitter, so it needs no entropy.
        rng: Rng::with_seed(u64::from(partition.get())),
    };
    client.host().spawn(Box::pin(fetcher.run(seeks)));
    seek
}

/// The state of the fetch task.
struct Fetcher {
    client: Client,
    config: ConsumerConfig,
    log: RoutedLog,
    partition: PartitionId,
    level: ReadLevel,
    reading: Reading,
    proving: Option<PartitionVerification>,
    generation: u64,
    reports: mpsc::Sender<FetchReport>,
    rng: Rng,
}

/// A fetch that awaits its response.
struct FetchInFlight {
    from: FetchFrom,
    /// A lower bound on the log's end offset, taken from a trusted checkpoint before the fetch was sent.
    floor: Offset,
    link: Link,
    /// Receives the header of the response, which contains the offset at which its records end.
    head: oneshot::Receiver<Fetched>,
    whole: oneshot::Receiver<RequestResult>,
}

/// The deadline by which an unavailable partition must recover; see [`Client::with_bounded_reads`].
struct AvailabilityDeadline {
    client: Client,
    deadline: Option<Duration>,
}

impl AvailabilityDeadline {
    fn new(client: &Client, config: &ConsumerConfig, since: Duration) -> Self {
        let is_bounded = client.terms().has_bounded_reads && config.stop == Stop::AtEnd;
        let deadline = is_bounded.then(|| since + client.config().request_timeout);
        Self { client: client.clone(), deadline }
    }

    /// Returns the result of `work`. If the deadline passes first, returns the server's last rejection or a timeout.
    async fn bound<T>(
        &self,
        work: impl Future<Output = T>,
        refusal: &mut Option<ErrorReply>,
    ) -> Result<T, ClientError> {
        let Some(deadline) = self.deadline else { return Ok(work.await) };
        let (host, after) = (self.client.host(), self.client.config().request_timeout);
        let done =
            if host.now() < deadline { host.by(deadline, Box::pin(work)).await } else { None };
        let timeout = ClientError::Timeout { operation: "Fetch", after };
        done.ok_or_else(|| refusal.take().map_or(timeout, ClientError::Server))
    }
}

/// A marker that the consumer was dropped.
struct ConsumerDropped;

/// The reason why reading a partition stopped.
enum ReadStopReason {
    ConsumerDropped,
    Failed(ClientError),
}

impl From<ConsumerDropped> for ReadStopReason {
    fn from(_: ConsumerDropped) -> Self {
        Self::ConsumerDropped
    }
}

impl From<ClientError> for ReadStopReason {
    fn from(error: ClientError) -> Self {
        Self::Failed(error)
    }
}

impl Fetcher {
    async fn run(mut self, mut seeks: mpsc::Receiver<Seek>) {
        loop {
            match until(&mut seeks, self.read()).await {
                Some(Ok(ConsumerDropped)) | None => return,
                Some(Err(seek)) => {
                    self.generation = seek.generation;
                    self.reading.seek(seek.to);
                    if let Some(proving) = &mut self.proving {
                        proving.moved();
                    }
                }
            }
        }
    }

    /// Reads the partition until the consumer is dropped. When reading reaches the end or fails, this method reports
    /// the outcome to the consumer and waits. The future can be dropped and restarted at another position.
    async fn read(&mut self) -> ConsumerDropped {
        let ended = match self.fetch_until_stopped().await {
            Ok(ended) => ended,
            Err(ReadStopReason::Failed(error)) => FetchEvent::Failed(error),
            Err(ReadStopReason::ConsumerDropped) => return ConsumerDropped,
        };
        if self.report(ended).await.is_ok() {
            std::future::pending::<()>().await;
        }
        ConsumerDropped
    }

    /// Fetches and delivers batches until the end is reached or an error occurs.
    async fn fetch_until_stopped(&mut self) -> Result<FetchEvent, ReadStopReason> {
        if let Some(proving) = &mut self.proving {
            proving.prove().await?;
        }
        // `failing` is the start time of the first fetch since the last successful one, and `refusal` is the server's
        // last rejection.
        let (mut ahead, mut failing, mut refusal) = (None, None, None);
        loop {
            let since = *failing.get_or_insert_with(|| self.client.host().now());
            let patience = AvailabilityDeadline::new(&self.client, &self.config, since);
            let next = match patience.bound(self.fetch(&mut ahead), &mut refusal).await? {
                Ok((floor, ReceivedReply { reply, payload })) => {
                    (failing, refusal) = match &reply {
                        Reply::Done(_) => (None, None),
                        Reply::Refused(reply) => (failing, Some(reply.clone())),
                    };
                    let (batches, next) = self.reading.answered((reply, payload), &mut self.rng);
                    self.deliver_batches(batches, floor).await?;
                    next
                }
                Err(error) => {
                    let (log, partition) = (self.log.name(), self.partition);
                    tracing::debug!(log, %partition, %error, "fetch failed");
                    // The prefetch used the same connection, so it has failed too.
                    ahead = None;
                    self.reading.failed(&mut self.rng)
                }
            };
            match next {
                Next::Go => {}
                Next::Retry(delay) => self.client.host().sleep(delay).await,
                Next::Reroute(delay) => {
                    self.client.host().sleep(delay).await;
                    let rerouting = self.client.reroute(&mut self.log);
                    let since = failing.unwrap_or_else(|| self.client.host().now());
                    let patience = AvailabilityDeadline::new(&self.client, &self.config, since);
                    patience.bound(rerouting, &mut refusal).await??;
                }
                Next::Finish => {
                    self.prove_rest().await?;
                    return Ok(FetchEvent::Finished);
                }
                failed => return Ok(FetchEvent::Failed(self.failure(failed))),
            }
        }
    }

    /// Converts an action that stops reading before the end of the log into an error.
    fn failure(&self, next: Next) -> ClientError {
        let partition = self.partition;
        match next {
            Next::OutOfRange { low, high } => {
                let asked = self.reading.offset();
                ClientError::OutOfRange { partition, asked, low, high }
            }
            Next::Damaged { first, next } => {
                ClientError::Damaged { partition, offsets: first..next }
            }
            Next::Corrupt { first, next, source } => {
                ClientError::Corrupt { partition, offsets: first..next, source }
            }
            Next::Refused(reply) => ClientError::Server(reply),
            _ => ClientError::Unexpected { expected: "later records" },
        }
    }

    /// Delivers batches to the consumer, either immediately or as each one is verified.
    async fn deliver_batches(
        &mut self,
        batches: Vec<FetchedBatch>,
        floor: Offset,
    ) -> Result<(), ReadStopReason> {
        if let (Some(proving), Some(answer)) = (&mut self.proving, self.reading.take_hashed()) {
            proving.received(answer, floor)?;
            if proving.verifier().holds_back() {
                return self.deliver_verified_batches(batches.into()).await;
            }
        }
        self.report_batches(batches).await?;
        if let Some(proving) = &mut self.proving {
            // Sampled batches that no checkpoint covers yet are verified later. Wait for a checkpoint only if too many
            // such batches are pending.
            while !proving.prove().await? && proving.verifier().is_full() {
                proving.wait().await;
            }
        }
        Ok(())
    }

    /// Delivers each batch once it is verified.
    async fn deliver_verified_batches(
        &mut self,
        mut held: VecDeque<FetchedBatch>,
    ) -> Result<(), ReadStopReason> {
        loop {
            let Some(proving) = &mut self.proving else { return Ok(()) };
            let is_done = proving.prove().await?;
            let due = proving.verifier().due_from();
            let is_proven =
                |batch: &FetchedBatch| due.is_none_or(|due| batch.header().owner.base_offset < due);
            let proven = held.iter().take_while(|batch| is_proven(batch)).count();
            let proven = held.drain(..proven).collect();
            self.report_batches(proven).await?;
            if is_done {
                assert!(
                    held.is_empty(),
                    "all batches are delivered once none is pending verification"
                );
                return Ok(());
            }
            if let Some(proving) = &mut self.proving {
                proving.wait().await;
            }
        }
    }

    /// Verifies the batches that are still pending when reading ends.
    async fn prove_rest(&mut self) -> Result<(), ClientError> {
        if let Some(proving) = &mut self.proving {
            while !proving.prove().await? {
                proving.wait().await;
            }
        }
        Ok(())
    }

    async fn report_batches(&self, batches: Vec<FetchedBatch>) -> Result<(), ConsumerDropped> {
        if batches.is_empty() { Ok(()) } else { self.report(FetchEvent::Batches(batches)).await }
    }

    /// Returns the response to the current fetch. Also returns the lower bound on the log's end offset that was known
    /// when the fetch was sent. If the prefetch in `ahead` starts at the current position, uses its response. Otherwise
    /// sends a new fetch. Afterwards, `ahead` holds the next prefetch, if one could be sent.
    async fn fetch(
        &self,
        ahead: &mut Option<FetchInFlight>,
    ) -> Result<(Offset, ReceivedReply), ClientError> {
        let due = ahead.take().filter(|asked| asked.from == self.reading.from());
        let FetchInFlight { floor, link, head, whole, .. } = match due {
            Some(asked) => asked,
            None => self.send_current_fetch().await?,
        };
        let arriving = async {
            if let Ok(fetched) = head.await
                && let Some(from) = self.reading.ahead(&fetched)
                && !link.is_closed()
            {
                *ahead = Some(self.send_fetch(link.clone(), from));
            }
            whole.await
        };
        let after = self.wait() + self.client.config().request_timeout;
        match self.client.host().within(after, arriving).await {
            Some(Ok(ending)) => Ok((floor, ending.map_err(ClientError::from)?)),
            Some(Err(_dropped)) => Err(ClientError::Closed),
            None => {
                link.reset();
                Err(ClientError::Timeout { operation: "Fetch", after })
            }
        }
    }

    /// Sends a fetch for the current position.
    async fn send_current_fetch(&self) -> Result<FetchInFlight, ClientError> {
        let target = self.client.source(&self.log, self.partition, self.level).await;
        let link = self.client.link_to(target, &self.log).await?;
        Ok(self.send_fetch(link, self.reading.from()))
    }

    /// Sends a fetch for position `from` over `link`.
    fn send_fetch(&self, link: Link, from: FetchFrom) -> FetchInFlight {
        let bytes_max = self.reading.bytes_max(self.config.bytes_max);
        let request = Fetch {
            log: self.log.route.id,
            partition: self.partition,
            from,
            bytes_min: self.config.bytes_min.min(bytes_max),
            bytes_max,
            wait_ms: u32::try_from(self.wait().as_millis()).unwrap_or(u32::MAX),
            level: self.level,
        };
        let ((begun, head), (reply, whole)) = (oneshot::channel(), oneshot::channel());
        let reply_to = ReplyTo::Fetch(Some(begun), reply);
        link.send(Outgoing { request: request.into(), payload: None, reply_to });
        let floor = self.proving.as_ref().map_or(Offset::ZERO, |proving| proving.verifier().end());
        FetchInFlight { from, floor, link, head, whole }
    }

    /// Returns the time that the server should wait for new records.
    const fn wait(&self) -> Duration {
        match self.config.stop {
            Stop::Never => self.config.wait,
            // The consumer stops at the tail instead of waiting there.
            Stop::AtEnd => Duration::ZERO,
        }
    }

    async fn report(&self, what: FetchEvent) -> Result<(), ConsumerDropped> {
        let (partition, generation) = (self.partition, self.generation);
        self.reports
            .send(FetchReport { partition, generation, what })
            .await
            .map_err(|_| ConsumerDropped)
    }
}

/// Returns the result of `work`, or the seek that arrives first. Returns `None` if the seek channel is closed.
async fn until<T>(
    seeks: &mut mpsc::Receiver<Seek>,
    work: impl Future<Output = T>,
) -> Option<Result<T, Seek>> {
    let mut work = pin!(work);
    std::future::poll_fn(|cx| {
        if let Poll::Ready(seek) = seeks.poll_recv(cx) {
            return Poll::Ready(seek.map(Err));
        }
        work.as_mut().poll(cx).map(|outcome| Some(Ok(outcome)))
    })
    .await
}
