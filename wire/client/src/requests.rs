//! Sends requests to a server: connection selection, deadlines and retries.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use pyralog_formats::batch::Buffer;
use pyralog_formats::ids::PartitionId;
use pyralog_wire::message::{LogRoute, Reply, Response};
use pyralog_wire::{ErrorCode, ErrorReply, Request, Retry};
use tokio::sync::oneshot;

use crate::client::Client;
use crate::directory::{ClusterId, LogIdentity, Target};
use crate::error::ClientError;
use crate::exchange::ReceivedReply;
use crate::fleet::backoff_after_error;
use crate::link::{Link, Outgoing, ReplyTo, RequestFailure, RequestResult};

/// The margin for starting another attempt. The time left before the deadline must exceed the duration of the previous
/// attempt plus this margin. The margin covers a new connection and a round trip.
const LAST_ATTEMPT: Duration = Duration::from_millis(100);

/// The routing information that a cluster returned for a log: the log's id, and the shards that own its partitions.
#[derive(Clone, Debug)]
pub(crate) struct RoutedLog {
    /// The cluster that issued the log's id.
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

    /// Returns an error if the log does not have this partition.
    pub(crate) fn check(&self, partition: PartitionId) -> Result<(), ClientError> {
        let partitions = self.partitions();
        if partition.get() < partitions {
            return Ok(());
        }
        Err(ClientError::Partition { partition, partitions })
    }

    /// Returns the shard that owns a partition.
    pub(crate) fn owner(&self, partition: PartitionId) -> Target {
        Target::Shard(self.route.shards.get(partition.get() as usize).copied().unwrap_or(0))
    }

    /// Returns the error for the case that a different log now has this log's name.
    pub(crate) fn replaced(&self) -> ClientError {
        ClientError::LogReplaced { name: self.name().to_owned() }
    }
}

/// Converts an `UnknownLog` response to a `ClientError::UnknownLog` that includes the log's name.
pub(crate) fn name_unknown_log<T>(
    log: &str,
    outcome: Result<T, ClientError>,
) -> Result<T, ClientError> {
    match outcome {
        Err(ClientError::Server(reply)) if reply.is(ErrorCode::UnknownLog) => {
            Err(ClientError::UnknownLog { name: log.to_owned() })
        }
        outcome => outcome,
    }
}

/// Returns whether the rejected request had no effect and may succeed if it is retried, either on another node of the
/// cluster or later on this node.
pub(crate) fn is_temporary(reply: &ErrorReply) -> bool {
    matches!(reply.code(), Some(ErrorCode::Busy | ErrorCode::NotOwner | ErrorCode::ShuttingDown))
}

/// Returns whether resending the same request may succeed later, without first sending a different request.
pub(crate) fn is_transient(error: &ClientError) -> bool {
    error.is_retryable() && error.reply().is_none_or(|reply| reply.retry != Retry::Same)
}

/// Whether a request may be retried when its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetrySafety {
    /// The request is read-only or idempotent, so a retry is safe.
    Idempotent,
    /// The request changes state, so a retry is not safe.
    NotIdempotent,
}

/// The deadline of an operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    operation: &'static str,
    after: Duration,
    /// The expiry time, on the host's clock.
    at: Duration,
}

impl Deadline {
    fn deadline_timeout_error(&self) -> ClientError {
        ClientError::Timeout { operation: self.operation, after: self.after }
    }
}

/// The result of a successful request.
pub(crate) struct CallResponse {
    /// The cluster that responded.
    pub(crate) cluster: ClusterId,
    pub(crate) response: Response,
    pub(crate) payload: Buffer,
}

/// The result of a request that may have been sent several times.
pub(crate) struct RetriedCall {
    /// The result of the last attempt.
    pub(crate) result: Result<(Response, Buffer), ClientError>,
    /// The error of the most recent attempt that failed but may still have taken effect.
    pub(crate) unknown: Option<ClientError>,
}

/// Extracts the response of the given kind, or returns `ClientError::Unexpected` if the server sent another kind.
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
    /// Returns the deadline of an operation that starts now.
    pub(crate) fn deadline(&self, operation: &'static str, after: Duration) -> Deadline {
        Deadline { operation, after, at: self.host().now() + after }
    }

    /// Sleeps for `delay`. Fails with a timeout if the deadline `by` expires first.
    pub(crate) async fn pause(&self, delay: Duration, by: Deadline) -> Result<(), ClientError> {
        let host = self.host();
        host.by(by.at, host.sleep(delay)).await.ok_or_else(|| by.deadline_timeout_error())
    }

    /// Returns an open connection for requests that identify `log` by its id. Log ids are valid only within one
    /// cluster.
    ///
    /// # Errors
    /// Fails if no connection can be opened. Returns [`ClientError::LogReplaced`] if the server belongs to a different
    /// cluster.
    pub(crate) async fn link_to(
        &self,
        target: Target,
        log: &RoutedLog,
    ) -> Result<Link, ClientError> {
        let link = self.hub().link(target).await?;
        if link.cluster() == log.cluster { Ok(link) } else { Err(log.replaced()) }
    }

    /// Returns an open connection for requests about `log`, or for requests about no particular log.
    ///
    /// # Errors
    /// Fails like [`Client::link_to`], or returns [`ClientError::Timeout`] if the deadline expires.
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
        self.host().by(by.at, link).await.unwrap_or_else(|| Err(by.deadline_timeout_error()))
    }

    /// Sends a request over a connection and waits for the response. If the deadline expires, the connection is reset,
    /// because the peer may be dead.
    pub(crate) async fn request_on_link(
        &self,
        link: &Link,
        request: Request,
        payload: Option<Arc<Vec<u8>>>,
        by: Deadline,
    ) -> RequestResult {
        let (reply, answer) = oneshot::channel();
        link.send(Outgoing { request, payload, reply_to: ReplyTo::One(reply) });
        match self.host().by(by.at, answer).await {
            Some(Ok(ending)) => ending,
            Some(Err(_dropped)) => Err(RequestFailure::Lost(ClientError::Closed)),
            None => {
                link.reset();
                Err(RequestFailure::Lost(by.deadline_timeout_error()))
            }
        }
    }

    /// Sends a request once to the owner of a partition, or to the nearest replica if the read level allows it. Returns
    /// `None` if there was no response, in which case the caller should refresh the route and retry.
    ///
    /// # Errors
    /// Fails on a permanent error, or returns [`ClientError::Timeout`] if the deadline expires.
    pub(crate) async fn request_from_owner(
        &self,
        log: &RoutedLog,
        partition: PartitionId,
        request: impl Into<Request>,
        by: Deadline,
    ) -> Result<Option<ReceivedReply>, ClientError> {
        let request = request.into();
        self.request_from_source(log, (partition, request.level()), request, by).await
    }

    /// Works like [`Client::request_from_owner`], but takes the read level as an argument. The read level determines
    /// whether the request must go to the owner or may go to any replica.
    pub(crate) async fn request_from_source(
        &self,
        log: &RoutedLog,
        (partition, level): (PartitionId, pyralog_wire::message::ReadLevel),
        request: Request,
        by: Deadline,
    ) -> Result<Option<ReceivedReply>, ClientError> {
        let target = self.source(log, partition, level).await;
        let error = match self.link(target, Some(log), by).await {
            Ok(link) => match self.request_on_link(&link, request, None, by).await {
                Ok(answered) => return Ok(Some(answered)),
                Err(RequestFailure::Lost(error @ ClientError::Timeout { .. })) => {
                    return Err(error);
                }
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

    /// Sends an idempotent request to the owner of a partition. Retries across failovers, and starts no attempt after
    /// `after` has elapsed.
    pub(crate) async fn call_owner(
        &self,
        (log, partition): (&mut RoutedLog, PartitionId),
        request: Request,
        payload: Option<Arc<Vec<u8>>>,
        after: Duration,
    ) -> RetriedCall {
        let (operation, until) = (request.kind().name(), self.host().now() + after);
        let (backoff, mut rng, mut failures, mut unknown) =
            (self.config().backoff(), self.rng(), 0, None);
        loop {
            let by = self.deadline(operation, self.config().request_timeout.min(after));
            let answered = match self.link(log.owner(partition), Some(log), by).await {
                Ok(link) => self.request_on_link(&link, request.clone(), payload.clone(), by).await,
                Err(error) => Err(RequestFailure::Unsent(error)),
            };
            let error = match answered {
                Ok(ReceivedReply { reply: Reply::Done(response), payload }) => {
                    return RetriedCall {
                        result: Ok((response, payload.unwrap_or_default())),
                        unknown,
                    };
                }
                Ok(ReceivedReply { reply: Reply::Refused(reply), .. }) => {
                    // `ShuttingDown` also leaves the outcome unknown: a partition that closes abruptly fails even the
                    // appends that it has already written.
                    if reply.retry == Retry::UnknownOutcome || reply.is(ErrorCode::ShuttingDown) {
                        let retry = Retry::UnknownOutcome;
                        unknown = Some(ClientError::Server(ErrorReply { retry, ..reply.clone() }));
                    }
                    ClientError::Server(reply)
                }
                Err(RequestFailure::Unsent(error)) => error,
                Err(RequestFailure::Lost(error)) => {
                    let timeout = || by.deadline_timeout_error();
                    unknown = Some(
                        Some(error.clone())
                            .filter(ClientError::is_outcome_unknown)
                            .unwrap_or_else(timeout),
                    );
                    error
                }
            };
            failures += 1;
            let delay = backoff.delay(failures, &mut rng);
            if !is_transient(&error) || self.host().now() + delay >= until {
                return RetriedCall { result: Err(error), unknown };
            }
            self.host().sleep(delay).await;
            if let Err(error) = self.reroute(log).await {
                return RetriedCall { result: Err(error), unknown };
            }
        }
    }

    /// Refreshes the route of a log, which lists the shards that own its partitions.
    ///
    /// # Errors
    /// Returns [`ClientError::UnknownLog`] if the log does not exist, or [`ClientError::LogReplaced`] if a different
    /// log has its name. If no server responds, the call succeeds and keeps the old route. The caller's next request
    /// then fails too, so the caller backs off for longer.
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

    /// Sends a request over any connection and waits for the response. If the request refers to logs, it must identify
    /// them by name.
    pub(crate) async fn call(
        &self,
        request: impl Into<Request>,
        repeat: RetrySafety,
    ) -> Result<Response, ClientError> {
        let after = self.config().request_timeout;
        Ok(self.call_within(after, None, request.into(), repeat).await?.response)
    }

    /// Sends an idempotent request that identifies `log` by its id, and waits for the response.
    pub(crate) async fn call_for_log(
        &self,
        log: &RoutedLog,
        request: impl Into<Request>,
    ) -> Result<CallResponse, ClientError> {
        let after = self.config().request_timeout;
        let called =
            self.call_within(after, Some(log), request.into(), RetrySafety::Idempotent).await;
        name_unknown_log(log.name(), called)
    }

    /// Sends a request over any connection and waits for the response. A request is retried once, if that is safe,
    /// because the connection may have failed unnoticed.
    ///
    /// In a cluster, if a node cannot serve the request now, the other nodes are tried in turn until the deadline. If
    /// none serves it, the call returns the last rejection, which names the cause and proves that the request had no
    /// effect.
    pub(crate) fn call_within<'a>(
        &'a self,
        after: Duration,
        log: Option<&'a RoutedLog>,
        request: Request,
        repeat: RetrySafety,
    ) -> BoxFuture<'a, Result<CallResponse, ClientError>> {
        // The box keeps the retry loop from being compiled again for every caller.
        Box::pin(self.call_with_retries(after, log, request, repeat))
    }

    async fn call_with_retries(
        &self,
        after: Duration,
        log: Option<&RoutedLog>,
        request: Request,
        repeat: RetrySafety,
    ) -> Result<CallResponse, ClientError> {
        let by = self.deadline(request.kind().name(), after);
        // `failure` is the error to report at the deadline. An unknown outcome takes precedence over any later
        // rejection.
        let (mut is_first, mut refusals, mut failure) = (true, 0, None::<ClientError>);
        loop {
            let link = self.link(Target::Any, log, by).await;
            let link = link.map_err(|error| {
                failure.take().filter(|_| error.is_unavailable()).unwrap_or(error)
            })?;
            let (sent, may_repeat) =
                (self.host().now(), is_first && repeat == RetrySafety::Idempotent);
            match self.request_on_link(&link, request.clone(), None, by).await {
                Ok(ReceivedReply { reply: Reply::Done(response), payload }) => {
                    let payload = payload.unwrap_or_default();
                    return Ok(CallResponse { cluster: link.cluster(), response, payload });
                }
                Ok(ReceivedReply { reply: Reply::Refused(reply), .. }) => {
                    // `DeadlineExceeded` means that the node forwarded the request and then lost the forwarding
                    // connection.
                    let is_lost = reply.is(ErrorCode::DeadlineExceeded) && may_repeat;
                    let is_cluster = link.is_clustered || request.kind().is_about_cluster();
                    if !is_cluster || !is_temporary(&reply) && !is_lost {
                        return Err(ClientError::Server(reply));
                    }
                    link.note_refusal();
                    refusals += 1;
                    let delay = self.config().backoff().delay(refusals, &mut self.rng());
                    let (delay, now) = (delay.max(backoff_after_error(&reply)), self.host().now());
                    let unknown = failure.take().filter(ClientError::is_outcome_unknown);
                    let error = unknown.unwrap_or(ClientError::Server(reply));
                    // Give up if too little time remains for another attempt. An attempt that the deadline interrupts
                    // would have an unknown outcome.
                    if now + delay + now.saturating_sub(sent) + LAST_ATTEMPT >= by.at {
                        return Err(error);
                    }
                    failure = Some(error);
                    self.host().sleep(delay).await;
                    continue;
                }
                Err(RequestFailure::Lost(error @ ClientError::Timeout { .. })) => {
                    return Err(error);
                }
                Err(RequestFailure::Unsent(_)) if is_first => {}
                Err(RequestFailure::Lost(error)) if may_repeat => {
                    failure = link.is_clustered.then_some(error);
                }
                Err(undone) => return Err(undone.into()),
            }
            is_first = false;
        }
    }
}
