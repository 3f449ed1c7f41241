//! The client: it manages connections, administers logs, and creates producers and consumers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use pyralog_formats::ids::{LogId, Offset, PartitionId, Timestamp};
use pyralog_wire::limits::LIST_PAGE_LOGS_MAX;
use pyralog_wire::message::{
    AlterLog, CreateLog, DeleteLog, DescribeLog, FindOffset, ListLogs, LogDescription, LogRoute,
    Metadata, NodeStats, OffsetFound, Ping, Pong, Stats, TruncateLog,
};
use pyralog_wire::{ErrorCode, LogChanges, LogConfig, LogStorage, name};
use tokio::sync::watch;

pub(crate) use crate::clock::{Clock, clock_start};
use crate::config::{ClientConfig, ConsumerConfig, ProducerConfig, StartFrom, Stop};
use crate::consumer::{Consumer, PartitionStart};
use crate::directory::Target;
use crate::error::ClientError;
use crate::host::{Host, Tokio};
use crate::hub::{ConnectionPool, ServerInfo};
use crate::limits::ADDRESSES_MAX;
use crate::producer::Producer;
use crate::read_level::{NearestReplicaCache, RequestOptions};
use crate::requests::{RetrySafety, RoutedLog, answer, name_unknown_log};
use crate::security::Security;
use crate::verify::Verification;

/// A client of a cluster. It is cheap to clone, and all tasks of a program should share one.
///
/// The client keeps one connection per shard. All producers and consumers created from the client share these
/// connections. The connections close once the client and all its producers and consumers are dropped.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<Shared>,
    terms: Arc<RequestOptions>,
}

#[derive(Debug)]
struct Shared {
    host: Arc<dyn Host>,
    hub: ConnectionPool,
    config: Arc<ClientConfig>,
    last_handshake: watch::Receiver<Option<ServerInfo>>,
    clock: Clock,
    nearest: NearestReplicaCache,
}

impl Client {
    /// Connects to the first of `addresses` (`host:port`) that responds, and completes the handshake. The client opens
    /// further connections on demand and reconnects when a connection is lost.
    ///
    /// # Errors
    /// Returns the error of the last address if none responds, or [`ClientError::Config`] if a setting is invalid.
    ///
    /// # Panics
    /// Panics if called outside a Tokio runtime with time and I/O enabled. The client's tasks run on that runtime.
    pub async fn connect<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        config: ClientConfig,
    ) -> Result<Self, ClientError> {
        Self::connect_with(addresses, config, Security::default()).await
    }

    /// Connects like [`Client::connect`], with the credentials and TLS settings in `security`.
    ///
    /// # Errors
    /// Returns the errors of `connect`, or [`ErrorCode::LoginFailed`] if the server rejects the credentials.
    pub async fn connect_with<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        config: ClientConfig,
        security: Security,
    ) -> Result<Self, ClientError> {
        let addresses = addresses.into_iter().map(Into::into).collect();
        Self::connect_on(Tokio::host(security), addresses, config).await
    }

    /// Connects through the given `host`, which supplies tasks, time and sockets.
    pub(crate) async fn connect_on(
        host: Arc<dyn Host>,
        addresses: Vec<String>,
        config: ClientConfig,
    ) -> Result<Self, ClientError> {
        config.check()?;
        if !(1..=ADDRESSES_MAX).contains(&addresses.len()) {
            let problem =
                format!("expected 1 to {ADDRESSES_MAX} addresses of the form `host:port`");
            return Err(ClientError::config("addresses", problem));
        }
        let config = Arc::new(config);
        let (hub, last_handshake) = ConnectionPool::start(&host, addresses, Arc::clone(&config));
        let began = hub.link(Target::Any).await?.clock_start;
        let clock = Clock::new(Arc::clone(&host), began);
        let nearest = NearestReplicaCache::default();
        let shared = Arc::new(Shared { host, hub, config, last_handshake, clock, nearest });
        Ok(Self { shared, terms: Arc::default() })
    }

    /// Returns the information that the server sent in the most recent handshake.
    #[must_use]
    pub fn server(&self) -> ServerInfo {
        self.shared.last_handshake.borrow().clone().unwrap_or_default()
    }

    /// Returns the current time by the server's clock. The time is estimated from the first handshake, and is accurate
    /// to within one round trip. A program that runs for long should call [`Client::follow_clock`].
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.shared.clock.now()
    }

    /// Starts a task that keeps [`Client::now`] in step with the server's clock for as long as the client exists. Once the
    /// clock is [steady](Client::is_clock_steady), a jump counts only after it has lasted for five seconds.
    pub fn follow_clock(&self) {
        let (shared, host) = (Arc::downgrade(&self.shared), Arc::clone(&self.shared.host));
        self.shared.host.spawn(Box::pin(async move {
            let mut run = None;
            while let Some(shared) = shared.upgrade() {
                let (client, sent) = (Self { shared, terms: Arc::default() }, host.now());
                let pause = match client.pong().await {
                    Ok(Pong { server_time, .. }) => {
                        let began = clock_start(server_time, sent..host.now(), host.wall_clock());
                        client.shared.clock.observe(&mut run, began, host.now())
                    }
                    // Further attempts would count as guesses of the password.
                    Err(error) if error.code() == Some(ErrorCode::LoginFailed) => return,
                    Err(_) => client.config().backoff_max,
                };
                drop(client);
                host.sleep(pause).await;
            }
        }));
    }

    /// Returns whether [`Client::follow_clock`] has seen the server's clock run for five seconds without a jump.
    #[must_use]
    pub fn is_clock_steady(&self) -> bool {
        self.shared.clock.is_steady()
    }

    /// Returns the difference between [`Client::now`] and the local wall clock.
    #[must_use]
    pub fn clock_skew(&self) -> Duration {
        Duration::from_micros(self.now().get().abs_diff(self.host().wall_clock().get()))
    }

    /// Returns the client's settings.
    #[must_use]
    pub fn config(&self) -> &ClientConfig {
        &self.shared.config
    }

    /// Creates a log.
    ///
    /// # Errors
    /// Fails if the log exists, the configuration is invalid, or the server cannot create the log. After a lost
    /// connection or a timeout the log may have been created: call `describe_log` to find out.
    pub async fn create_log(
        &self,
        log: &str,
        config: LogConfig,
    ) -> Result<LogDescription, ClientError> {
        self.create(log, config, RetrySafety::NotIdempotent).await
    }

    /// Creates a log, or opens the existing log with this name, and returns its description. `config` applies only if
    /// the log is created. This call is safe to retry after any outcome.
    ///
    /// # Errors
    /// Fails like [`Client::create_log`], except that an existing log is not an error.
    pub async fn create_or_open_log(
        &self,
        log: &str,
        config: LogConfig,
    ) -> Result<LogDescription, ClientError> {
        match self.create(log, config, RetrySafety::Idempotent).await {
            Err(error) if error.code() == Some(ErrorCode::LogExists) => {
                self.describe_log(log).await
            }
            outcome => outcome,
        }
    }

    async fn create(
        &self,
        log: &str,
        config: LogConfig,
        repeat: RetrySafety,
    ) -> Result<LogDescription, ClientError> {
        let request = CreateLog { name: checked_log_name(log)?, config };
        answer!(CreateLog, self.call(request, repeat).await?, "the description of a log")
    }

    /// Returns the configuration of a log and the state of its partitions.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, or with a connection, timeout or server error.
    pub async fn describe_log(&self, log: &str) -> Result<LogDescription, ClientError> {
        let request = DescribeLog { name: checked_log_name(log)? };
        answer!(
            DescribeLog,
            name_unknown_log(log, self.call(request, RetrySafety::Idempotent).await)?,
            "the description of a log"
        )
    }

    /// Returns all logs whose names begin with `prefix`, ordered by name. The state of their partitions is omitted.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn list_logs(&self, prefix: &str) -> Result<Vec<LogDescription>, ClientError> {
        let mut logs: Vec<LogDescription> = Vec::new();
        loop {
            let after = logs.last().map_or_else(String::new, |log| log.name.clone());
            let limit = LIST_PAGE_LOGS_MAX;
            let request = ListLogs { prefix: prefix.to_owned(), after, limit };
            let response = self.call(request, RetrySafety::Idempotent).await?;
            let page = answer!(ListLogs, response, "a page of logs")?;
            let more = page.more && !page.logs.is_empty();
            logs.extend(page.logs);
            if !more {
                return Ok(logs);
            }
        }
    }

    /// Changes the configuration of a log.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, and with a server error if the changes are
    /// invalid. Connection errors and timeouts are also possible.
    pub async fn alter_log(
        &self,
        log: &str,
        changes: LogChanges,
    ) -> Result<LogDescription, ClientError> {
        let request = AlterLog { name: checked_log_name(log)?, changes };
        // Setting a value is idempotent, so the request is safe to retry.
        answer!(
            AlterLog,
            name_unknown_log(log, self.call(request, RetrySafety::Idempotent).await)?,
            "the description of a log"
        )
    }

    /// Deletes a log and its records. Returns the id of the deleted log.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, or with a connection, timeout or server error.
    /// After a lost connection or a timeout the log may have been deleted.
    pub async fn delete_log(&self, log: &str) -> Result<LogId, ClientError> {
        let request = DeleteLog { name: checked_log_name(log)? };
        let deleted = name_unknown_log(log, self.call(request, RetrySafety::NotIdempotent).await)?;
        answer!(DeleteLog, deleted, "a deletion").map(|deleted| deleted.id)
    }

    /// Returns the statistics of the node.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn stats(&self) -> Result<NodeStats, ClientError> {
        answer!(Stats, self.call(Stats {}, RetrySafety::Idempotent).await?, "statistics")
    }

    /// Pings the server and returns the round-trip time.
    ///
    /// # Errors
    /// Fails with a connection, timeout or server error.
    pub async fn ping(&self) -> Result<Duration, ClientError> {
        let sent = self.host().now();
        self.pong().await?;
        Ok(self.host().now().saturating_sub(sent))
    }

    async fn pong(&self) -> Result<Pong, ClientError> {
        answer!(Ping, self.call(Ping { token: 0 }, RetrySafety::Idempotent).await?, "a pong")
    }

    /// Returns the id and configuration of a log, and the shard that owns each partition.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, or with a connection, timeout or server error.
    pub async fn metadata(&self, log: &str) -> Result<LogRoute, ClientError> {
        self.route(log).await.map(|log| log.route)
    }

    /// Returns the result of [`Client::metadata`] together with the id of the cluster that issued the log's id.
    pub(crate) async fn route(&self, log: &str) -> Result<RoutedLog, ClientError> {
        let (request, after) =
            (Metadata { names: vec![checked_log_name(log)?] }, self.config().request_timeout);
        let called = self.call_within(after, None, request.into(), RetrySafety::Idempotent).await?;
        let mut routes = answer!(Metadata, called.response, "routes")?;
        self.shared.hub.learn(called.cluster, routes.shards).await;
        let found = routes.logs.pop().filter(|route| route.name == log);
        let found = found.map(|route| RoutedLog { cluster: called.cluster, route });
        found.ok_or_else(|| ClientError::UnknownLog { name: log.to_owned() })
    }

    /// Calls [`Client::route`] and checks that the log has `partition`.
    pub(crate) async fn route_to(
        &self,
        log: &str,
        partition: PartitionId,
    ) -> Result<RoutedLog, ClientError> {
        let log = self.route(log).await?;
        log.check(partition)?;
        Ok(log)
    }

    /// Resolves a start position, such as `Earliest` or a timestamp, to an offset in a partition.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] or [`ClientError::Partition`] if the log or the partition does not exist,
    /// or with a connection, timeout or server error.
    pub async fn find_offset(
        &self,
        log: &str,
        partition: impl Into<PartitionId>,
        at: StartFrom,
    ) -> Result<OffsetFound, ClientError> {
        let partition = partition.into();
        self.find(&self.route_to(log, partition).await?, partition, at).await
    }

    /// Permanently deletes the records of a partition below offset `before`, for all readers. Returns the partition's
    /// oldest offset. That offset is above `before` if the partition already started at a higher offset. The truncation
    /// is durable when the call returns.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] or [`ClientError::Partition`] if the log or the partition does not exist.
    /// If `before` is above the high watermark, fails with a server error that contains the valid range. Connection
    /// errors, timeouts and other server errors are also possible.
    pub async fn truncate_before(
        &self,
        log: &str,
        partition: impl Into<PartitionId>,
        before: impl Into<Offset>,
    ) -> Result<Offset, ClientError> {
        let (partition, before) = (partition.into(), before.into());
        let log = self.route_to(log, partition).await?;
        let request = TruncateLog { log: log.route.id, partition, before };
        let truncated = self.call_for_log(&log, request).await?.response;
        answer!(TruncateLog, truncated, "the oldest offset").map(|truncated| truncated.low)
    }

    /// Creates a producer for a log.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] if the log does not exist, with [`ClientError::Config`] if a setting is
    /// invalid, or with a connection, timeout or server error.
    pub async fn producer(
        &self,
        log: &str,
        config: ProducerConfig,
    ) -> Result<Producer, ClientError> {
        self.start_producer(log, config, None).await
    }

    /// Creates a producer. With a `fence`, all its appends are fenced.
    pub(crate) async fn start_producer(
        &self,
        log: &str,
        mut config: ProducerConfig,
        fence: Option<crate::Fence>,
    ) -> Result<Producer, ClientError> {
        config.check()?;
        let log = self.route(log).await?;
        if log.route.config.storage == LogStorage::Memory {
            config = config.for_memory(log.route.config.memory_bytes_max);
        }
        let partitioner = self.key_partitioner(log.name()).await?;
        Producer::start(self.clone(), log, partitioner, config, fence)
    }

    /// Creates a consumer of a log. A consumer that starts at [`StartFrom::Latest`] receives every record that is
    /// appended after this call returns.
    ///
    /// # Errors
    /// Fails with [`ClientError::UnknownLog`] or [`ClientError::Partition`] if the log or a partition does not exist,
    /// with [`ClientError::Config`] if a setting is invalid, or with a connection, timeout or server error. With
    /// verification enabled, it can also fail with [`ClientError::NotVerifiable`] or [`ClientError::TrustFile`].
    pub async fn consumer(
        &self,
        log: &str,
        config: ConsumerConfig,
    ) -> Result<Consumer, ClientError> {
        self.consumer_at(log, [], config).await
    }

    /// Creates a consumer like [`Client::consumer`]. `starts` overrides `config.from` for individual partitions.
    ///
    /// ```no_run
    /// # use pyralog_client::{Client, ClientError, ConsumerConfig, StartFrom};
    /// # async fn example(client: Client) -> Result<(), ClientError> {
    /// let starts = [(0.into(), StartFrom::Offset(1200.into())), (1.into(), StartFrom::Latest)];
    /// let consumer = client.consumer_at("events", starts, ConsumerConfig::default()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Returns the errors of `consumer`, or [`ClientError::Config`] if `starts` names a partition that the consumer
    /// does not read.
    pub async fn consumer_at(
        &self,
        log: &str,
        starts: impl IntoIterator<Item = (PartitionId, StartFrom)>,
        config: ConsumerConfig,
    ) -> Result<Consumer, ClientError> {
        let starts = starts.into_iter().collect();
        config.check()?;
        self.consumer_of(&self.route(log).await?, &starts, &config).await
    }

    /// Creates a consumer of a log whose route is already known.
    pub(crate) async fn consumer_of(
        &self,
        log: &RoutedLog,
        starts: &BTreeMap<PartitionId, StartFrom>,
        config: &ConsumerConfig,
    ) -> Result<Consumer, ClientError> {
        self.check_session(log)?;
        let partitions = config.partitions_of(&log.route);
        if let Some(partition) = starts.keys().find(|start| !partitions.contains(start)) {
            log.check(*partition)?;
            let problem =
                format!("partition {partition} has a start position but is not in this list");
            return Err(ClientError::config("partitions", problem));
        }
        let verification = Verification::of(self, config, &log.route).await?;
        let mut begins = Vec::with_capacity(partitions.len());
        for partition in partitions {
            log.check(partition)?;
            let mut from = starts.get(&partition).copied().unwrap_or(config.from);
            if from == StartFrom::Latest {
                // Resolve `Latest` now, so that the consumer reads every record appended after this call returns.
                let found = self.find(log, partition, from).await?;
                from = StartFrom::Offset(found.offset);
            }
            let proving =
                |verification: &Verification| verification.partition(self, log, partition);
            let proving = verification.as_ref().map(proving).transpose()?;
            begins.push(PartitionStart { partition, from, proving });
        }
        Ok(Consumer::start(self, log, config, begins, verification))
    }

    /// Resolves a start position to an offset. If the position is a timestamp, the server finds only the batch, so the
    /// client reads that batch to find the record.
    pub(crate) async fn find(
        &self,
        log: &RoutedLog,
        partition: PartitionId,
        at: StartFrom,
    ) -> Result<OffsetFound, ClientError> {
        self.check_session(log)?;
        let level = self.level(&self.token(log), partition);
        let request = FindOffset { log: log.route.id, partition, at: at.into(), level };
        let found = self.call_for_log(log, request).await?.response;
        let found = answer!(FindOffset, found, "an offset")?;
        if !matches!(at, StartFrom::Time(_)) || found.offset >= found.high {
            return Ok(found);
        }
        let config =
            ConsumerConfig { bytes_max: 1, stop: Stop::AtEnd, ..ConsumerConfig::default() };
        let start = PartitionStart { partition, from: at, proving: None };
        let mut consumer = Consumer::start(self, log, &config, vec![start], None);
        let first = self.host().within(self.config().request_timeout, consumer.next()).await;
        // If the batch cannot be read, return the batch's offset. A consumer that starts at that offset reports why the
        // read fails.
        let offset = match first {
            Some(Ok(Some(batch))) => batch.offsets().start,
            _ => found.offset,
        };
        Ok(OffsetFound { offset, ..found })
    }

    /// Returns a client that shares this client's connections but uses different acks and read options.
    pub(crate) fn with_terms(&self, terms: RequestOptions) -> Self {
        Self { shared: Arc::clone(&self.shared), terms: Arc::new(terms) }
    }

    pub(crate) fn terms(&self) -> &RequestOptions {
        &self.terms
    }

    pub(crate) fn nearest(&self) -> &NearestReplicaCache {
        &self.shared.nearest
    }

    /// Returns the host, which supplies tasks, time, sockets and entropy.
    pub(crate) fn host(&self) -> &Arc<dyn Host> {
        &self.shared.host
    }

    /// Returns a new, independently seeded random number generator.
    pub(crate) fn rng(&self) -> Rng {
        Rng::with_seed(self.host().entropy())
    }

    /// Returns the handle of the task that manages the connections.
    pub(crate) fn hub(&self) -> &ConnectionPool {
        &self.shared.hub
    }

    /// Returns the estimate of the server's clock.
    pub(crate) fn clock(&self) -> Clock {
        self.shared.clock.clone()
    }
}

/// Validates a log name and returns an owned copy.
pub(crate) fn checked_log_name(log: &str) -> Result<String, ClientError> {
    name::check_existing(log).map_err(ClientError::Name)?;
    Ok(log.to_owned())
}
