//! The interface through which coordinators and protocol codecs use the core that they run on.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use pyralog_formats::ids::{LogId, Timestamp};
use pyralog_wire::fields::Pieces;
use pyralog_wire::message::{FetchFrom, FindOffset, LogRoute, Metadata, OffsetFound, ReadLevel};
use pyralog_wire::{ErrorReply, Request, Response};

use crate::{PartitionKey, producer_id};

/// A future for the response to a [`Request`] and its record payload.
pub type ResponseFuture = LocalBoxFuture<'static, Result<(Response, Pieces), ErrorReply>>;

/// A core of the server, which executes requests with the rights of one client or of the server itself.
pub trait Host {
    /// Submits a request, which is ordered after earlier requests. The returned future resolves once the core has
    /// accepted the request. Its output is a second future, which resolves to the response.
    fn ask(&self, request: Request, payload: Vec<u8>) -> LocalBoxFuture<'static, ResponseFuture>;

    /// Returns a random number that clients cannot guess.
    fn random(&self) -> u64;

    /// Returns the current wall-clock time.
    fn now(&self) -> Timestamp;

    /// Resolves after the given duration, or immediately on a core without a clock.
    fn sleep(&self, _duration: Duration) -> LocalBoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Returns whether new producer ids are [bound to their owner](crate::producer_id).
    fn binds_producer_ids(&self) -> bool {
        false
    }

    /// Returns the coordinators log with its number of partitions. Creates it if the server is part of a cluster whose
    /// nodes all support it.
    fn coordinators_log(&self) -> LocalBoxFuture<'_, Option<(LogId, u32)>> {
        Box::pin(std::future::ready(None))
    }

    /// Logs that a client sent unacceptable input. A client can trigger this call continuously.
    fn log_client_error(&self, _client: &str, _problem: &str) {}
}

/// Sends a request to a [`Host`], and returns the response of the same kind with its payload.
#[macro_export]
macro_rules! ask {
    ($host:expr, $kind:ident, $request:expr) => {
        $crate::ask!($host, $kind, $request, Vec::new())
    };
    ($host:expr, $kind:ident, $request:expr, $payload:expr) => {
        match $host.ask($request.into(), $payload).await.await {
            Ok((pyralog_wire::Response::$kind(answer), payload)) => Ok((answer, payload.joined())),
            Ok((other, _)) => unreachable!("unexpected response kind {}", other.kind()),
            Err(error) => Err(error),
        }
    };
}

impl dyn Host {
    /// Returns the wall-clock time in milliseconds since 1970.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.now().get().div_euclid(1000)
    }

    /// Returns a new, random producer id.
    #[must_use]
    pub fn new_producer_id(&self) -> i64 {
        producer_id::generate(self.random(), self.binds_producer_ids())
    }

    /// Looks up logs by name, and omits those that do not exist.
    ///
    /// # Errors
    /// Fails if the catalog is unavailable or a log is not visible to the client.
    pub async fn logs(&self, names: Vec<String>) -> Result<Vec<LogRoute>, ErrorReply> {
        Ok(ask!(self, Metadata, Metadata { names })?.0.logs)
    }

    /// Resolves `at` to an offset, and returns it with the partition's watermarks.
    ///
    /// # Errors
    /// Fails if the partition is unknown or unavailable.
    pub async fn find_offset(
        &self,
        (log, partition): PartitionKey,
        at: FetchFrom,
    ) -> Result<OffsetFound, ErrorReply> {
        let find = FindOffset { log, partition: partition.into(), at, level: ReadLevel::default() };
        Ok(ask!(self, FindOffset, find)?.0)
    }

    /// Retries `attempt` for two seconds while the server is busy, as it is just after a log is created.
    ///
    /// # Errors
    /// Returns the error of the last attempt.
    pub async fn retry_while_busy<T, E>(
        &self,
        attempt: impl AsyncFn() -> Result<T, E>,
        is_busy: impl Fn(&E) -> bool,
    ) -> Result<T, E> {
        for _ in 0..40 {
            match attempt().await {
                Err(error) if is_busy(&error) => {}
                outcome => return outcome,
            }
            self.sleep(Duration::from_millis(50)).await;
        }
        attempt().await
    }
}
