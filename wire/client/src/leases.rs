//! Leases: fair, fenced locks.
//!
//! One task per claim waits for the lease, renews it and releases it. The coordinator keeps a claim for one time to
//! live (TTL) after a request *arrives*. The client relies on the lease for three quarters of the TTL after it *sent*
//! the last successful request. Each side measures a duration on its own monotonic clock.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use pyralog_formats::ids::PartitionId;
use pyralog_wire::limits::{LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN, LEASE_WAIT_MS_MAX};
use pyralog_wire::message::{AskLease, Fence, LeaseAction, LeaseInfo, ListLeases, Reply};
use pyralog_wire::name::{self, POSITIONS_LOG};
use pyralog_wire::{LogConfig, Request};
use tokio::sync::{oneshot, watch};

use crate::client::Client;
use crate::config::ProducerConfig;
use crate::error::ClientError;
use crate::host::Host;
use crate::producer::Producer;
use crate::requests::{RoutedLog, answer, is_transient};

/// The shortest timeout of one attempt. A timeout resets the connection, which other requests of the client share.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The settings for acquiring a [`Lease`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseConfig {
    /// The time without a renewal after which the server expires the lease, from 1 s to 10 min. The default is 15 s.
    pub ttl: Duration,
    /// The maximum time to wait for other holders. With zero, the client acquires only a free lease. With `None`, the
    /// default, it waits indefinitely, even through outages of the server.
    pub wait: Option<Duration>,
    /// A description of the holder for listings, of at most 256 bytes. The default is the client's name.
    pub owner: Option<String>,
}

impl Default for LeaseConfig {
    fn default() -> Self {
        Self { ttl: Duration::from_secs(15), wait: None, owner: None }
    }
}

/// A lease that was granted to this client. A background task renews it until it is lost, released or dropped.
///
/// Dropping the value releases the lease in the background, provided that the client's runtime keeps running.
#[derive(Debug)]
#[must_use = "dropping the lease releases it"]
pub struct Lease {
    fence: Fence,
    host: Arc<dyn Host>,
    validity: watch::Receiver<Validity>,
    claim: ClaimHandle,
}

/// The result of the renewals so far.
#[derive(Debug, Default)]
struct Validity {
    /// The time on the host's clock at which the lease is lost. It never changes once it has passed.
    until: Duration,
    error: Option<ClientError>,
}

/// The application's side of a [`ClaimTask`].
#[derive(Debug)]
struct ClaimHandle {
    /// The task releases the claim when this sender is dropped.
    stop: oneshot::Sender<()>,
    released: oneshot::Receiver<Result<(), ClientError>>,
}

/// The task that owns one claim.
struct ClaimTask {
    client: Client,
    /// The offsets log, whose leader is the lease coordinator.
    log: RoutedLog,
    name: String,
    id: u64,
    config: LeaseConfig,
    validity: watch::Sender<Validity>,
    /// The number of consecutive failed attempts.
    failures: u32,
    /// Whether the route was looked up during an outage, so that it may still name the previous coordinator.
    is_route_suspect: bool,
}

impl Client {
    /// Acquires a lease. Waiting clients get the lease in the order in which they asked for it. Returns `None` if
    /// another client still holds the lease after [`LeaseConfig::wait`]. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// Fails with [`ClientError::Name`] or [`ClientError::Config`] for invalid arguments, or with
    /// a connection, timeout or server error.
    pub async fn acquire_lease(
        &self,
        name: &str,
        config: LeaseConfig,
    ) -> Result<Option<Lease>, ClientError> {
        self.acquire_lease_until(name, config, pending()).await
    }

    /// Works like [`Client::acquire_lease`], but leaves the queue and returns `None` as soon as `cancel` resolves.
    ///
    /// # Errors
    /// Fails like [`Client::acquire_lease`].
    pub async fn acquire_lease_until(
        &self,
        name: &str,
        config: LeaseConfig,
        cancel: impl Future<Output = ()>,
    ) -> Result<Option<Lease>, ClientError> {
        name::check(name).map_err(ClientError::Name)?;
        if !(LEASE_TTL_MS_MIN..=LEASE_TTL_MS_MAX).contains(&millis(config.ttl)) {
            let problem = format!("must be from {LEASE_TTL_MS_MIN} to {LEASE_TTL_MS_MAX} ms");
            return Err(ClientError::config("ttl", problem));
        }
        let log = Box::pin(self.route_to_coordinator()).await?;
        let (sender, validity) = watch::channel(Validity::default());
        let (client, id) = (self.clone(), self.host().entropy());
        let task = ClaimTask {
            client,
            log,
            name: name.into(),
            id,
            config,
            validity: sender,
            failures: 0,
            is_route_suspect: false,
        };
        let (claim, granted) = task.start();
        let outcome = match select(granted, pin!(cancel)).await {
            Either::Left((granted, _)) => granted.unwrap_or(Err(ClientError::Closed)),
            Either::Right(_) => Ok(None),
        };
        if let Ok(Some(number)) = outcome {
            let fence = Fence { lease: name.to_owned(), number };
            return Ok(Some(Lease { fence, host: Arc::clone(self.host()), validity, claim }));
        }
        claim.release().await.ok(); // If the release fails, the claim expires.
        outcome.map(|_| None)
    }

    /// Returns the leases that have a holder and whose names start with `prefix`, ordered by name.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn list_leases(&self, prefix: &str) -> Result<Vec<LeaseInfo>, ClientError> {
        let mut leases = Vec::<LeaseInfo>::new();
        loop {
            let after = leases.last().map_or_default(|it| it.fence.lease.clone());
            let list = ListLeases { prefix: prefix.to_owned(), after };
            let response = self.call_coordinator(list.into(), &mut false).await?;
            let page = answer!(ListLeases, response, "a page of leases")?;
            let is_last = !page.more || page.leases.is_empty();
            leases.extend(page.leases);
            if is_last {
                return Ok(leases);
            }
        }
    }

    /// Breaks the grant that has this fence, so that its renewals and fenced appends fail. The next client gets the
    /// lease when the holder has released it or its TTL has elapsed. Returns `false` if the grant has already ended.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn break_lease(&self, fence: &Fence) -> Result<bool, ClientError> {
        let action = LeaseAction::Break { fence: fence.number };
        let request = AskLease { name: fence.lease.clone(), action };
        let response = self.call_coordinator(request.into(), &mut false).await?;
        Ok(answer!(AskLease, response, "a fence")?.fence != 0)
    }

    /// Creates a producer whose batches the server rejects with the code `LeaseLost` once `fence` is stale. The
    /// producer waits for a write quorum even if the client uses `Acks::Leader`. Flush it before releasing the lease.
    ///
    /// # Errors
    /// Fails like [`Client::producer`].
    pub async fn fenced_producer(
        &self,
        log: &str,
        config: ProducerConfig,
        fence: &Fence,
    ) -> Result<Producer, ClientError> {
        name::check(&fence.lease).map_err(ClientError::Name)?;
        self.start_producer(log, config, Some(fence.clone())).await
    }

    /// Returns the route to the offsets log. Claims use it to reach the coordinator directly, because a waiting request
    /// that is forwarded occupies a connection between two nodes.
    async fn route_to_coordinator(&self) -> Result<RoutedLog, ClientError> {
        match self.route(POSITIONS_LOG).await {
            Err(ClientError::UnknownLog { .. }) => {
                self.create_or_open_log(POSITIONS_LOG, LogConfig::default()).await?;
                self.route(POSITIONS_LOG).await
            }
            found => found,
        }
    }
}

impl Lease {
    /// Returns the fence of this grant.
    #[must_use]
    pub fn fence(&self) -> &Fence {
        &self.fence
    }

    /// Returns the time until the lease is lost if no further renewal succeeds. Zero means that it is lost, which is
    /// permanent. The server grants it to no other client for at least a quarter of the TTL after that time.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        let validity = self.validity.borrow();
        validity.until.saturating_sub(self.host.now())
    }

    /// Returns whether this client still holds the lease.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Returns the error of the most recent renewal, if it has failed.
    #[must_use]
    pub fn renewal_error(&self) -> Option<ClientError> {
        self.validity.borrow().error.clone()
    }

    /// Resolves when the lease is lost. This method is cancel safe.
    pub async fn lost(&self) {
        let mut validity = self.validity.clone();
        while self.is_held() {
            let until = validity.borrow_and_update().until;
            if let Some(Err(_task_ended)) = self.host.by(until, validity.changed()).await {
                self.host.sleep_until(until).await;
            }
        }
    }

    /// Releases the lease, so that the next client need not wait for it to expire. This also applies to a lost lease.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error. The lease then expires after its TTL.
    pub async fn release(self) -> Result<(), ClientError> {
        self.claim.release().await
    }
}

impl ClaimHandle {
    async fn release(self) -> Result<(), ClientError> {
        drop(self.stop);
        self.released.await.unwrap_or(Err(ClientError::Closed))
    }
}

impl ClaimTask {
    /// Spawns the task. The receiver gets the result of [`Self::wait_for_grant`].
    fn start(mut self) -> (ClaimHandle, oneshot::Receiver<Result<Option<u64>, ClientError>>) {
        let (stop, stopped) = oneshot::channel();
        let (report_grant, granted) = oneshot::channel();
        let (report_release, released) = oneshot::channel();
        Arc::clone(self.client.host()).spawn(Box::pin(async move {
            let holding = async {
                let outcome = self.wait_for_grant().await;
                let is_granted = matches!(outcome, Ok(Some(_)));
                drop(report_grant.send(outcome)); // The caller may have stopped waiting.
                if is_granted {
                    self.renew_until_lost().await;
                }
                // Do not release a lost lease automatically, because the application may still be stopping its work.
                pending::<()>().await;
            };
            drop(select(Box::pin(holding), stopped).await);
            drop(report_release.send(self.release().await)); // The lease may have been dropped.
        }));
        (ClaimHandle { stop, released }, granted)
    }

    /// Returns the number of the fence, or `None` if another client holds the lease when the wait ends.
    async fn wait_for_grant(&mut self) -> Result<Option<u64>, ClientError> {
        let (started, LeaseConfig { ttl, wait, owner }) = (self.now(), self.config.clone());
        let owner = owner.unwrap_or_else(|| self.client.config().name.clone());
        let (wait, request_timeout) =
            (wait.unwrap_or(Duration::MAX), self.client.config().request_timeout);
        loop {
            let sent = self.now();
            let left = wait.saturating_sub(sent.saturating_sub(started));
            let wait_ms = millis(left.min(ttl / 4)).min(LEASE_WAIT_MS_MAX);
            let (claim, ttl_ms, owner) = (self.id, millis(ttl), owner.clone());
            let outcome =
                self.attempt(LeaseAction::Acquire { claim, ttl_ms, wait_ms, owner }).await;
            let waited = self.now().saturating_sub(started);
            let error = match outcome {
                Ok(0) if wait_ms == 0 || waited >= wait => return Ok(None),
                Ok(0) => continue,
                // Leave the holder time for at least one renewal. A later grant is confirmed by the next attempt.
                Ok(fence) if self.now() < sent + ttl / 2 => {
                    self.validity.send_modify(|it| it.until = self.valid_until(sent));
                    return Ok(Some(fence));
                }
                Ok(_) => ClientError::Timeout { operation: "AskLease", after: ttl / 2 },
                Err(error) => error,
            };
            if !is_transient(&error) || waited >= wait.max(request_timeout) {
                return Err(error);
            }
            self.back_off().await;
        }
    }

    async fn renew_until_lost(&mut self) {
        loop {
            let until = self.validity.borrow().until;
            self.client.host().sleep_until(until.saturating_sub(self.config.ttl / 2)).await;
            let sent = self.now();
            if sent >= until {
                return;
            }
            let outcome = self.attempt(LeaseAction::Renew { claim: self.id }).await;
            let is_retried = outcome.as_ref().is_err_and(is_transient);
            // Read the clock under the channel's lock. Otherwise the application could see the lease as lost just
            // before this update extends it.
            self.validity.send_modify(|it| {
                if !is_retried && self.now() < it.until {
                    it.until =
                        if outcome.is_ok() { self.valid_until(sent) } else { Duration::ZERO };
                }
                it.error = outcome.err();
            });
            if is_retried {
                self.back_off().await;
            }
        }
    }

    /// Removes the claim. Retries for at most half of the TTL, because the claim expires anyway.
    async fn release(&mut self) -> Result<(), ClientError> {
        let deadline = self.now() + self.client.config().request_timeout.min(self.config.ttl / 2);
        loop {
            match self.attempt(LeaseAction::Release { claim: self.id }).await {
                Err(error) if is_transient(&error) && self.now() < deadline => {
                    self.back_off().await;
                }
                outcome => return outcome.map(drop),
            }
        }
    }

    /// Sends one request to the coordinator, and returns the fence in the response.
    async fn attempt(&mut self, action: LeaseAction) -> Result<u64, ClientError> {
        if self.failures == 0 && std::mem::take(&mut self.is_route_suspect) {
            self.reroute().await;
        }
        let wait_ms = if let LeaseAction::Acquire { wait_ms, .. } = action { wait_ms } else { 0 };
        let timeout = Duration::from_millis(wait_ms.into()) + self.attempt_timeout();
        let request = Request::from(AskLease { name: self.name.clone(), action });
        let (client, log) = (&self.client, &self.log);
        let by = client.deadline("AskLease", timeout);
        let link = client.link(log.owner(PartitionId::ZERO), Some(log), by).await?;
        match client.request_on_link(&link, request, None, by).await?.reply {
            Reply::Done(response) => {
                self.failures = 0;
                Ok(answer!(AskLease, response, "a fence")?.fence)
            }
            Reply::Refused(reply) => Err(ClientError::Server(reply)),
        }
    }

    /// Waits after a failed attempt, and looks up the coordinator again.
    async fn back_off(&mut self) {
        (self.failures, self.is_route_suspect) = (self.failures + 1, true);
        let delay = self.client.config().backoff().delay(self.failures, &mut self.client.rng());
        self.client.host().sleep(delay.min(self.config.ttl / 16)).await;
        self.reroute().await;
    }

    async fn reroute(&mut self) {
        let (host, timeout) = (self.client.host(), self.attempt_timeout());
        // If the lookup fails, the next attempt uses the old route and reports the cause.
        drop(host.within(timeout, Box::pin(self.client.reroute(&mut self.log))).await);
    }

    /// Returns a timeout that allows several attempts between the first renewal and the loss of the lease.
    fn attempt_timeout(&self) -> Duration {
        (self.config.ttl / 8).min(self.client.config().request_timeout).max(ATTEMPT_TIMEOUT_MIN)
    }

    fn valid_until(&self, sent: Duration) -> Duration {
        sent + self.config.ttl * 3 / 4
    }

    fn now(&self) -> Duration {
        self.client.host().now()
    }
}

fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}
