//! Asking a server: over which connection, for how long, and how often.

use std::sync::Arc;
use std::time::Duration;

use pyralog_formats::batch::Buffer;
use pyralog_formats::ids::PartitionId;
use pyralog_wire::message::{LogRoute, Reply, Response};
use pyralog_wire::{ErrorCode, ErrorReply, Request};
use tokio::sync::oneshot;

use crate::client::Client;
use crate::directory::{ClusterId, LogIdentity, Target};
use crate::error::ClientError;
use crate::exchange::Answered;
use crate::fleet::rest_after;
use crate::link::{Ending, Link, Outgoing, ReplyTo, Undone};

/// Time that must be left for another attempt, beyond what the last one took: a connection and a round trip.
const LAST_ATTEMPT: Duration = Duration::from_millis(100);

/// A log as a cluster has described it: its id, and which shards own its partitions.
#[derive(Clone, Debug)]
pub(crate) struct RoutedLog {
    /// The cluster that dealt the id.
    pub(crate) cluster: ClusterId,
    pub(crate) route: LogRoute,
}

impl RoutedLog {
    pub(crate) fn name(&self) -> &str {
        &self.route.name
    }

    pub(crate) const fn identity(&self) -> LogIdentity {
        LogIdentity { cluster: self.cluster, log: self.route.id }
    }

    pub(crate) fn partitions(&self) -> u32 {
        u32::try_from(self.route.shards.len()).unwrap_or(u32::MAX)
    }

    /// Refuses a partition that the log does not have.
    pub(crate) fn check(&self, partition: PartitionId) -> Result<(), ClientError> {
        let partitions = self.partitions();
        if partition.get() < partitions {
            return Ok(());
        }
        Err(ClientError::Partition { partition, partitions })
    }

    /// The shard that owns a partition.
    pub(crate) fn owner(&self, partition: PartitionId) -> Target {
        Target::Shard(self.route.shards.get(partition.get() as usize).copied().unwrap_or(0))
    }

    /// Another log has its name.
    pub(crate) fn replaced(&self) -> ClientError {
        ClientError::LogReplaced { name: self.name().to_owned() }
    }
}

/// Gives an unknown log its name.
pub(crate) fn named<T>(log: &str, outcome: Result<T, ClientError>) -> Result<T, ClientError> {
    match outcome {
        Err(ClientError::Server(reply)) if reply.is(ErrorCode::UnknownLog) => {
            Err(ClientError::UnknownLog { name: log.to_owned() })
        }
        outcome => outcome,
    }
}

/// Whether nothing was done, and another node of the cluster, or this one later, may serve the request.
pub(crate) fn is_temporary(reply: &ErrorReply) -> bool {
    matches!(reply.code(), Some(ErrorCode::Busy | ErrorCode::NotOwner | ErrorCode::ShuttingDown))
}

/// Whether a request may be repeated if its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// It changes nothing, or changes it to the same twice.
    Harmless,
    /// It changes something.
    Harmful,
}

/// How long an operation may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    operation: &'static str,
    after: Duration,
    /// By the host's clock.
    at: Duration,
}

impl Deadline {
    fn passed(&self) -> ClientError {
        ClientError::Timeout { operation: self.operation, after: self.after }
    }
}

/// What a call brought.
pub(crate) struct Called {
    /// Who answered.
    pub(crate) cluster: ClusterId,
    pub(crate) response: Response,
    pub(crate) payload: Buffer,
}

/// The answer of this kind, or the error of a server that answers something else.
macro_rules! answer {
    ($kind:ident, $response:expr, $expected:literal) => {
        match $response {
            pyralog_wire::message::Response::$kind(answer) => Ok(answer),
            _ => Err(crate::error::ClientError::Unexpected { expected: $expected }),
        }
    };
}
pub(crate) use answer;

impl Client {
    /// The end of an operation that begins now.
    pub(crate) fn deadline(&self, operation: &'static str, after: Duration) -> Deadline {
        Deadline { operation, after, at: self.host().now() + after }
    }

    /// Waits for this time, or fails when the operation's is up.
    pub(crate) async fn pause(&self, delay: Duration, by: Deadline) -> Result<(), ClientError> {
        let host = self.host();
        host.by(by.at, host.sleep(delay)).await.ok_or_else(|| by.passed())
    }

    /// An open connection for requests that name `log` by its id: ids mean something in one cluster only.
    ///
    /// # Errors
    /// If none could be made; [`ClientError::LogReplaced`] if another cluster answers.
    pub(crate) async fn link_to(
        &self,
        target: Target,
        log: &RoutedLog,
    ) -> Result<Link, ClientError> {
        let link = self.hub().link(target).await?;
        if link.cluster() == log.cluster { Ok(link) } else { Err(log.replaced()) }
    }

    /// An open connection, for requests about a log or none.
    ///
    /// # Errors
    /// As [`Client::link_to`], and [`ClientError::Timeout`].
    pub(crate) async fn link(
        &self,
        target: Target,
        log: Option<&RoutedLog>,
        by: Deadline,
    ) -> Result<Link, ClientError> {
        let link = async {
            match log {
                Some(log) => self.link_to(target, log).await,
                None => self.hub().link(target).await,
            }
        };
        self.host().by(by.at, link).await.unwrap_or_else(|| Err(by.passed()))
    }

    /// Sends a request over a connection and waits for its answer. A connection that owes it for too long is given up: nobody
    /// may be at the other end any more.
    pub(crate) async fn ask(
        &self,
        link: &Link,
        request: Request,
        payload: Option<Arc<Vec<u8>>>,
        by: Deadline,
    ) -> Ending {
        let (reply, answer) = oneshot::channel();
        link.send(Outgoing { request, payload, reply_to: ReplyTo::One(reply) });
        match self.host().by(by.at, answer).await {
            Some(Ok(ending)) => ending,
            Some(Err(_dropped)) => Err(Undone::Lost(ClientError::Closed)),
            None => {
                link.reset();
                Err(Undone::Lost(by.passed()))
            }
        }
    }

    /// Asks the owner of a partition, or the nearest replica if any may answer, once. `None` if there was no answer: ask for the route, then again.
    ///
    /// # Errors
    /// What does not pass, and [`ClientError::Timeout`].
    pub(crate) async fn ask_owner(
        &self,
        log: &RoutedLog,
        partition: PartitionId,
        request: impl Into<Request>,
        by: Deadline,
    ) -> Result<Option<Answered>, ClientError> {
        let request = request.into();
        self.ask_source(log, (partition, request.level()), request, by).await
    }

    /// As [`Client::ask_owner`], with the read level that chooses between the owner and any replica.
    pub(crate) async fn ask_source(
        &self,
        log: &RoutedLog,
        (partition, level): (PartitionId, pyralog_wire::message::ReadLevel),
        request: Request,
        by: Deadline,
    ) -> Result<Option<Answered>, ClientError> {
        let target = self.source(log, partition, level).await;
        let error = match self.link(target, Some(log), by).await {
            Ok(link) => match self.ask(&link, request, None, by).await {
                Ok(answered) => return Ok(Some(answered)),
                Err(Undone::Lost(error @ ClientError::Timeout { .. })) => return Err(error),
                Err(undone) => undone.into(),
            },
            Err(
                error @ (ClientError::LogReplaced { .. }
                | ClientError::Timeout { .. }
                | ClientError::Closed),
            ) => return Err(error),
            Err(error) => error,
        };
        tracing::debug!(log = log.name(), %partition, %error, "no answer");
        Ok(None)
    }

    /// Asks which shards own the partitions of a log now.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`], [`ClientError::LogReplaced`]. If nobody answers, the route stays: the next request will
    /// fail as well, and the delay grow.
    pub(crate) async fn reroute(&self, log: &mut RoutedLog) -> Result<(), ClientError> {
        self.nearest().forget(log.identity(), self.host().now());
        self.hub().leave_detours().await;
        match self.route(log.name()).await {
            Ok(found) if found.identity() == log.identity() => *log = found,
            Ok(_) => return Err(log.replaced()),
            Err(error @ ClientError::UnknownLog { .. }) => return Err(error),
            Err(_) => {}
        }
        Ok(())
    }

    /// Sends a request that names logs by name, or none, over any connection and waits for its answer.
    pub(crate) async fn call(
        &self,
        request: impl Into<Request>,
        repeat: Repeat,
    ) -> Result<Response, ClientError> {
        let after = self.config().request_timeout;
        Ok(self.call_within(after, None, request.into(), repeat).await?.response)
    }

    /// The same for a request that names this log by its id, and changes nothing if it is repeated.
    pub(crate) async fn call_about(
        &self,
        log: &RoutedLog,
        request: impl Into<Request>,
    ) -> Result<Called, ClientError> {
        let after = self.config().request_timeout;
        let called = self.call_within(after, Some(log), request.into(), Repeat::Harmless).await;
        named(log.name(), called)
    }

    /// Sends a request over any connection and waits for its answer. One that died unnoticed is worth a second try.
    ///
    /// In a cluster, a request that a node cannot serve now goes to the other nodes in turn until the time is up. The error is then
    /// the last refusal, which names the cause and proves that nothing was done.
    pub(crate) async fn call_within(
        &self,
        after: Duration,
        log: Option<&RoutedLog>,
        request: Request,
        repeat: Repeat,
    ) -> Result<Called, ClientError> {
        let by = self.deadline(request.kind().name(), after);
        // `failure` is what to report when the time is up. An unknown outcome stays, whatever is refused afterwards.
        let (mut is_first, mut refusals, mut failure) = (true, 0, None::<ClientError>);
        loop {
            let link = self.link(Target::Any, log, by).await;
            let link = link.map_err(|error| {
                failure.take().filter(|_| error.is_unavailable()).unwrap_or(error)
            })?;
            let (sent, may_repeat) = (self.host().now(), is_first && repeat == Repeat::Harmless);
            match self.ask(&link, request.clone(), None, by).await {
                Ok(Answered { reply: Reply::Done(response), payload }) => {
                    let payload = payload.unwrap_or_default();
                    return Ok(Called { cluster: link.cluster(), response, payload });
                }
                Ok(Answered { reply: Reply::Refused(reply), .. }) => {
                    // The node has forwarded it, and lost that connection.
                    let is_lost = reply.is(ErrorCode::DeadlineExceeded) && may_repeat;
                    let is_cluster = link.has_others || request.kind().is_about_cluster();
                    if !is_cluster || !is_temporary(&reply) && !is_lost {
                        return Err(ClientError::Server(reply));
                    }
                    link.note_refusal();
                    refusals += 1;
                    let delay = self.config().backoff().delay(refusals, &mut self.rng());
                    let (delay, now) = (delay.max(rest_after(&reply)), self.host().now());
                    let unknown = failure.take().filter(ClientError::is_outcome_unknown);
                    let error = unknown.unwrap_or(ClientError::Server(reply));
                    // An attempt that the deadline interrupts would end with an unknown outcome.
                    if now + delay + now.saturating_sub(sent) + LAST_ATTEMPT >= by.at {
                        return Err(error);
                    }
                    failure = Some(error);
                    self.host().sleep(delay).await;
                    continue;
                }
                Err(Undone::Lost(error @ ClientError::Timeout { .. })) => return Err(error),
                Err(Undone::Unsent(_)) if is_first => {}
                Err(Undone::Lost(error)) if may_repeat => {
                    failure = Some(error).filter(|_| link.has_others);
                }
                Err(undone) => return Err(undone.into()),
            }
            is_first = false;
        }
    }
}
