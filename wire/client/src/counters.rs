//! Named durable counters: administration, allocation of numbers, and a handle that leases numbers in ranges.
//!
//! A counter belongs to the node on which it was created, so connect to that node.
//!
//! If a response is lost, its numbers are used up. A retry returns new numbers, so it is always safe, but it leaves a
//! gap. Most applications accept gaps, and a counter with reservations leaves gaps anyway when its server crashes.
//! Other applications, such as invoice numbering, must be notified of each gap. They use the modes `always` or `group`,
//! in which only lost responses cause gaps. For these applications, [`Client::counter_take`] sends its request only
//! once and reports how many numbers may be lost. A [`Counter`] follows its [`Gaps`] setting. By default it retries
//! silently if the counter's mode allows gaps, and returns an error otherwise.

use std::ops::Range;
use std::time::Duration;

use pyralog_formats::scarab::{ScarabId, Slot, Tick};
use pyralog_wire::limits::{COUNTER_NAME_BYTES_MAX, IDS_PER_REQUEST_MAX, LIST_PAGE_COUNTERS_MAX};
use pyralog_wire::message::{
    CounterConfig, CounterInfo, CounterMode, CreateCounter, DealIds, DescribeCounter, ListCounters,
    RaiseCounter, TakeNumbers,
};
use pyralog_wire::name::{self, NameError};
use pyralog_wire::{ErrorCode, Retry};

use crate::client::Client;
use crate::config::range;
use crate::error::ClientError;
use crate::limits::{COUNTER_LEASE_DEFAULT, COUNTER_LEASE_MAX};
use crate::requests::{RetrySafety, answer};

/// The action of a [`Counter`] when a lost response may have skipped numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Gaps {
    /// Follow the counter's mode: accept gaps with `reserve`, `unsafe-interval` and `memory`, and report them with
    /// `always` and `group`.
    #[default]
    ByMode,
    /// Accept the gap and request new numbers.
    Accept,
    /// Fail with [`ClientError::NumbersLost`]. The next call continues after the gap.
    Report,
}

/// Settings that control how a [`Counter`] leases numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CounterLease {
    /// The count of numbers to lease per request, at most [`COUNTER_LEASE_MAX`]. For a counter in mode `always` or
    /// `group`, `None` means 1, because dropping the handle turns its unused numbers into a gap. For other modes,
    /// `None` means [`COUNTER_LEASE_DEFAULT`].
    pub block: Option<u32>,
    /// The action to take when a response is lost.
    pub gaps: Gaps,
}

impl Client {
    /// Creates a counter on the server. Its first number is 1. Does nothing if the counter already exists with the same
    /// configuration.
    ///
    /// # Errors
    /// Fails if the counter exists with a different configuration, or if the configuration is invalid. Connection
    /// errors, timeouts and other server errors are also possible.
    pub async fn create_counter(
        &self,
        counter: &str,
        config: CounterConfig,
    ) -> Result<CounterInfo, ClientError> {
        let request = CreateCounter { name: checked_counter_name(counter)?, config };
        let answer = self.call(request, RetrySafety::Idempotent).await?;
        answer!(CreateCounter, answer, "the description of a counter")
    }

    /// Allocates `count` unique numbers and returns them as a half-open range. `count` must be from 1 to
    /// [`COUNTER_LEASE_MAX`].
    ///
    /// The request is not retried if its response is lost, because only the caller knows whether a gap is acceptable.
    /// If a gap is acceptable, call this method again.
    ///
    /// # Errors
    /// Returns [`ClientError::NumbersLost`] if it is unknown whether the server allocated the numbers. After any other
    /// error, such as an unknown counter or a failure to connect, no numbers were allocated.
    pub async fn counter_take(&self, counter: &str, count: u32) -> Result<Range<u64>, ClientError> {
        range("count", count as usize, 1..=COUNTER_LEASE_MAX as usize)?;
        let request = TakeNumbers { name: checked_counter_name(counter)?, count };
        let response = match self.call(request, RetrySafety::NotIdempotent).await {
            Ok(response) => response,
            Err(source) if source.is_outcome_unknown() => {
                let (counter, source) = (counter.to_owned(), Box::new(source));
                return Err(ClientError::NumbersLost { counter, at_most: count, source });
            }
            Err(error) => return Err(error),
        };
        let taken = answer!(TakeNumbers, response, "numbers")?;
        let end = taken.first.checked_add(count.into()).filter(|_| taken.count == count);
        let end =
            end.ok_or(ClientError::Unexpected { expected: "the requested count of numbers" })?;
        Ok(taken.first..end)
    }

    /// Returns `count` unique ids from the connected node, in increasing order. `count` must be from 1 to 2^20. Each call
    /// is one request, so use an [`crate::IdSource`] for high rates, or to keep issuing ids during an outage.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error. A retry is safe.
    pub async fn take_ids(&self, count: u32) -> Result<Vec<ScarabId>, ClientError> {
        range("count", count as usize, 1..=IDS_PER_REQUEST_MAX as usize)?;
        let response = self.call(DealIds { count }, RetrySafety::Idempotent).await?;
        let issued = answer!(DealIds, response, "ids")?;
        let first = Slot::new(issued.slot).zip(Tick::new(issued.first_tick));
        let first = first.filter(|_| issued.count == count).map(|it| ScarabId::new(it.0, it.1));
        let ids: Option<_> = (0..count).map(|index| first?.nth(index.into())).collect();
        ids.ok_or(ClientError::Unexpected { expected: "the requested count of ids" })
    }

    /// Returns the configuration and state of a counter.
    ///
    /// # Errors
    /// Fails if the counter does not exist, or with a connection, timeout or server error.
    pub async fn describe_counter(&self, counter: &str) -> Result<CounterInfo, ClientError> {
        let request = DescribeCounter { name: checked_counter_name(counter)? };
        let answer = self.call(request, RetrySafety::Idempotent).await?;
        answer!(DescribeCounter, answer, "the description of a counter")
    }

    /// Returns the server's counters whose names begin with `prefix`, ordered by name.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn list_counters(&self, prefix: &str) -> Result<Vec<CounterInfo>, ClientError> {
        let mut counters: Vec<CounterInfo> = Vec::new();
        loop {
            let after = counters.last().map_or_else(String::new, |counter| counter.name.clone());
            let limit = LIST_PAGE_COUNTERS_MAX;
            let request = ListCounters { prefix: prefix.to_owned(), after, limit };
            let response = self.call(request, RetrySafety::Idempotent).await?;
            let page = answer!(ListCounters, response, "a page of counters")?;
            let more = page.more && !page.counters.is_empty();
            counters.extend(page.counters);
            if !more {
                return Ok(counters);
            }
        }
    }

    /// Advances a counter so that its next number is above `value`, skipping the numbers in between. Does nothing if
    /// the counter is already above `value`. Use it to recover a counter whose file has lost its latest entries: pass
    /// the highest number that may have been issued.
    ///
    /// # Errors
    /// Fails if the counter does not exist, or with a connection, timeout or server error.
    pub async fn raise_counter(
        &self,
        counter: &str,
        value: u64,
    ) -> Result<CounterInfo, ClientError> {
        let request = RaiseCounter { name: checked_counter_name(counter)?, value };
        // Raising a counter is idempotent, so the request is safe to retry.
        let answer = self.call(request, RetrySafety::Idempotent).await?;
        answer!(RaiseCounter, answer, "the description of a counter")
    }

    /// Returns a handle that leases ranges of a counter from the server and issues their numbers one at a time.
    ///
    /// ```no_run
    /// # async fn example(client: pyralog_client::Client) -> Result<(), pyralog_client::ClientError> {
    /// use pyralog_client::{ClientError, CounterConfig, CounterLease, CounterMode};
    ///
    /// let config = CounterConfig { mode: CounterMode::Always, ..CounterConfig::default() };
    /// client.create_counter("invoices", config).await?;
    /// let mut invoices = client.counter("invoices", CounterLease::default()).await?;
    /// let number = match invoices.next().await {
    ///     Err(ClientError::NumbersLost { at_most, .. }) => {
    ///         eprintln!("up to {at_most} numbers are missing");
    ///         invoices.next().await?
    ///     }
    ///     next => next?,
    /// };
    /// println!("invoice {number}");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns the errors of [`Client::describe_counter`], or [`ClientError::Config`] if `lease.block` is out of range.
    pub async fn counter(
        &self,
        counter: &str,
        lease: CounterLease,
    ) -> Result<Counter, ClientError> {
        let mode = self.describe_counter(counter).await?.config.mode;
        let dense = matches!(mode, CounterMode::Always | CounterMode::Group);
        let block = lease.block.unwrap_or(if dense { 1 } else { COUNTER_LEASE_DEFAULT });
        range("block", block as usize, 1..=COUNTER_LEASE_MAX as usize)?;
        Ok(Counter {
            client: self.clone(),
            name: counter.to_owned(),
            block,
            accepts_gaps: match lease.gaps {
                Gaps::ByMode => !dense,
                Gaps::Accept => true,
                Gaps::Report => false,
            },
            never_repeats: !matches!(mode, CounterMode::UnsafeInterval | CounterMode::Memory),
            taken: 0..0,
            lost: 0,
        })
    }
}

/// A handle that issues the numbers of a counter. Each number is issued only once. The numbers from one handle
/// increase, but need not be consecutive, because other handles and programs may receive the numbers in between.
///
/// Numbers that are leased but unused when the handle is dropped are skipped.
#[derive(Debug)]
pub struct Counter {
    client: Client,
    name: String,
    block: u32,
    accepts_gaps: bool,
    /// Whether the counter's mode guarantees that no number is issued twice.
    never_repeats: bool,
    /// The numbers leased from the server and not yet issued.
    taken: Range<u64>,
    lost: u64,
}

impl Counter {
    /// Returns the next leased number, or `None` if the lease is used up. Never waits.
    pub fn try_next(&mut self) -> Option<u64> {
        self.taken.next()
    }

    /// Returns the next number, and leases more from the server if none is left. Dropping the future before it
    /// completes may skip a range.
    ///
    /// # Errors
    /// Fails like [`Client::counter_take`], with two differences: [`Gaps`] decides whether [`ClientError::NumbersLost`]
    /// is returned, and transient errors are retried for up to the client's `request_timeout`. Returns
    /// [`ClientError::Unexpected`] if the server returns numbers that the counter has already issued.
    pub async fn next(&mut self) -> Result<u64, ClientError> {
        if let Some(number) = self.taken.next() {
            return Ok(number);
        }
        let taken = self.take().await?;
        if self.never_repeats && taken.start < self.taken.end {
            let expected = "numbers above those that the counter has already issued";
            return Err(ClientError::Unexpected { expected });
        }
        self.taken = taken;
        let first = self.taken.next();
        first.ok_or(ClientError::Unexpected { expected: "at least one number" })
    }

    /// Returns how many numbers this handle can issue without contacting the server.
    #[must_use]
    pub fn left(&self) -> u64 {
        self.taken.end - self.taken.start
    }

    /// Returns an upper bound on how many numbers this handle has skipped because of lost responses.
    #[must_use]
    pub const fn lost(&self) -> u64 {
        self.lost
    }

    async fn take(&mut self) -> Result<Range<u64>, ClientError> {
        let (host, backoff) = (self.client.host(), self.client.config().backoff());
        let until = host.now() + self.client.config().request_timeout;
        let (mut rng, mut failures) = (self.client.rng(), 0);
        loop {
            let error = match self.client.counter_take(&self.name, self.block).await {
                Ok(taken) => return Ok(taken),
                Err(error) => error,
            };
            if let ClientError::NumbersLost { at_most, .. } = &error {
                self.lost += u64::from(*at_most);
            }
            failures += 1;
            let delay = backoff.delay(failures, &mut rng).max(requested_backoff(&error));
            let may_pass = should_retry(&error, self.accepts_gaps);
            if !may_pass || host.now() + delay >= until {
                return Err(error);
            }
            tracing::debug!(counter = %self.name, %error, "retrying the request for counter numbers");
            host.sleep(delay).await;
        }
    }
}

/// Returns whether the request should be retried after `error`.
fn should_retry(error: &ClientError, accepts_gaps: bool) -> bool {
    match error {
        ClientError::Connect { .. } => true,
        ClientError::NumbersLost { source, .. } => {
            accepts_gaps
                && match &**source {
                    // A bug or a failed disk is not transient.
                    ClientError::Server(reply) => reply.is(ErrorCode::DeadlineExceeded),
                    _ => true,
                }
        }
        // A retry cannot help: this node's role does not serve counters, and on another node the name refers to a
        // different counter or to none.
        ClientError::Server(reply) if reply.is(ErrorCode::WrongRole) => false,
        ClientError::Server(reply) => {
            matches!(reply.retry, Retry::Same | Retry::AfterRefresh | Retry::AfterDelay)
        }
        _ => false,
    }
}

/// Returns the minimum backoff that the server's error calls for.
fn requested_backoff(error: &ClientError) -> Duration {
    match error {
        ClientError::Server(reply) => crate::fleet::backoff_after_error(reply),
        _ => Duration::ZERO,
    }
}

/// Validates a counter name and returns an owned copy.
fn checked_counter_name(counter: &str) -> Result<String, ClientError> {
    name::check(counter).map_err(ClientError::Name)?;
    if counter.len() > COUNTER_NAME_BYTES_MAX {
        let bytes = counter.len();
        return Err(ClientError::Name(NameError::TooLong { bytes }));
    }
    Ok(counter.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pyralog_wire::ErrorReply;

    fn lost(source: ClientError) -> ClientError {
        let counter = "invoices".to_owned();
        ClientError::NumbersLost { counter, at_most: 1, source: Box::new(source) }
    }

    #[test]
    fn lost_numbers_are_passed_over_only_where_gaps_are_accepted() {
        let timeout =
            lost(ClientError::Timeout { operation: "TakeNumbers", after: Duration::ZERO });
        assert!(should_retry(&timeout, true) && !should_retry(&timeout, false));
        assert!(timeout.is_outcome_unknown() && timeout.to_string().contains("invoices"));
        let broken = lost(ClientError::Server(ErrorCode::StorageFailed.into()));
        assert!(!should_retry(&broken, true), "a broken disk does not pass");
    }

    #[test]
    fn a_request_that_issued_nothing_is_retried_after_a_transient_error() {
        let server = |code: ErrorCode| ClientError::Server(ErrorReply::from(code));
        assert!(should_retry(&server(ErrorCode::Busy), false));
        assert!(should_retry(&server(ErrorCode::ShuttingDown), false));
        assert!(!should_retry(&server(ErrorCode::WrongRole), true));
        assert!(!should_retry(&server(ErrorCode::UnknownCounter), true));
        assert!(!should_retry(&server(ErrorCode::CounterBehind), true));
    }

    #[test]
    fn names_are_checked_before_anything_is_sent() {
        assert!(checked_counter_name("orders.eu-1").is_ok());
        assert!(matches!(checked_counter_name("a/b"), Err(ClientError::Name(_))));
        let long = "x".repeat(COUNTER_NAME_BYTES_MAX + 1);
        assert!(matches!(
            checked_counter_name(&long),
            Err(ClientError::Name(NameError::TooLong { .. }))
        ));
    }
}
