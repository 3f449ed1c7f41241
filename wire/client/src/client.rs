//! The client: connections, administration, and the source of producers and consumers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use pyralog_formats::ids::{LogId, Offset, PartitionId, Timestamp};
use pyralog_wire::limits::LIST_PAGE_LOGS_MAX;
use pyralog_wire::message::{
    AlterLog, CreateLog, DeleteLog, DescribeLog, FindOffset, ListLogs, LogDescription, LogRoute,
    Metadata, NodeStats, OffsetFound, Ping, Stats, TruncateLog,
};
use pyralog_wire::{ErrorCode, LogChanges, LogConfig, LogStorage, name};
use tokio::sync::watch;

use crate::ask::{Repeat, RoutedLog, answer, named};
use crate::config::{ClientConfig, ConsumerConfig, ProducerConfig, StartFrom, Stop};
use crate::consumer::{Consumer, Start};
use crate::directory::Target;
use crate::error::ClientError;
use crate::host::{Host, Tokio};
use crate::hub::{Hub, ServerInfo, Welcomed};
use crate::limits::ADDRESSES_MAX;
use crate::producer::Producer;
use crate::read_level::{Nearest, Terms};
use crate::security::Security;
use crate::verify::Verification;

/// A client of a cluster: cheap to clone, to be shared by all tasks of a program.
///
/// Its connections are shared by all producers and consumers made from it, one per shard. They end
/// when the last of these is dropped.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<Shared>,
    terms: Arc<Terms>,
}

#[derive(Debug)]
struct Shared {
    host: Arc<dyn Host>,
    hub: Hub,
    config: Arc<ClientConfig>,
    welcomed: watch::Receiver<Option<Welcomed>>,
    clock: Clock,
    nearest: Nearest,
}

/// The server's wall clock, as of the first handshake, moved on by the monotonic clock.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    host: Arc<dyn Host>,
    /// What it showed when the host's clock was at zero.
    began: Timestamp,
}

impl Clock {
    /// The time now.
    pub(crate) fn now(&self) -> Timestamp {
        self.began.checked_add_us(micros(self.host.now())).unwrap_or(Timestamp::MAX)
    }
}

fn micros(time: Duration) -> i64 {
    i64::try_from(time.as_micros()).unwrap_or(i64::MAX)
}

impl Client {
    /// Connects to the first of the addresses (`host:port`) that answers. Resolves when the
    /// handshake is done. Further connections are made when needed, and again when lost.
    ///
    /// # Errors
    /// The last address' error, if none of them answers; [`ClientError::Config`].
    ///
    /// # Panics
    /// Outside a Tokio runtime with time and I/O: its tasks live there.
    pub async fn connect<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        config: ClientConfig,
    ) -> Result<Self, ClientError> {
        Self::connect_with(addresses, config, Security::default()).await
    }

    /// As [`Client::connect`], to a server with accounts.
    ///
    /// # Errors
    /// As there; [`ErrorCode::LoginFailed`].
    pub async fn connect_with<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        config: ClientConfig,
        security: Security,
    ) -> Result<Self, ClientError> {
        let addresses = addresses.into_iter().map(Into::into).collect();
        Self::connect_on(Tokio::host(security), addresses, config).await
    }

    /// The same in any surroundings.
    pub(crate) async fn connect_on(
        host: Arc<dyn Host>,
        addresses: Vec<String>,
        config: ClientConfig,
    ) -> Result<Self, ClientError> {
        config.check()?;
        if !(1..=ADDRESSES_MAX).contains(&addresses.len()) {
            let problem = format!("give 1 to {ADDRESSES_MAX} addresses, as `host:port`");
            return Err(ClientError::config("addresses", problem));
        }
        let config = Arc::new(config);
        let (hub, welcomed) = Hub::start(&host, addresses, Arc::clone(&config));
        hub.link(Target::Any).await?;
        let began = match &*welcomed.borrow() {
            Some(Welcomed { server_time, at, .. }) => server_time.checked_add_us(-micros(*at)),
            None => return Err(ClientError::Closed),
        };
        let clock = Clock { host: Arc::clone(&host), began: began.unwrap_or_default() };
        let nearest = Nearest::default();
        let shared = Arc::new(Shared { host, hub, config, welcomed, clock, nearest });
        Ok(Self { shared, terms: Arc::default() })
    }

    /// What the server said in the last handshake.
    #[must_use]
    pub fn server(&self) -> ServerInfo {
        let welcomed = self.shared.welcomed.borrow();
        welcomed.as_ref().map_or_else(ServerInfo::default, |welcomed| welcomed.info.clone())
    }

    /// The time by the server's clock, as of the first handshake, give or take a round trip.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.shared.clock.now()
    }

    /// The settings.
    #[must_use]
    pub fn config(&self) -> &ClientConfig {
        &self.shared.config
    }

    /// Creates a log.
    ///
    /// # Errors
    /// If it exists, the configuration is not sound, or the server cannot. After a lost connection
    /// or a timeout it may have been created: describe it.
    pub async fn create_log(
        &self,
        log: &str,
        config: LogConfig,
    ) -> Result<LogDescription, ClientError> {
        self.create(log, config, Repeat::Harmful).await
    }

    /// Creates a log, or opens the one that has the name. Returns its description: `config` counts only if it was not there.
    /// Can be called again whatever came of it.
    ///
    /// # Errors
    /// As [`Client::create_log`].
    pub async fn create_or_open_log(
        &self,
        log: &str,
        config: LogConfig,
    ) -> Result<LogDescription, ClientError> {
        match self.create(log, config, Repeat::Harmless).await {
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
        repeat: Repeat,
    ) -> Result<LogDescription, ClientError> {
        let request = CreateLog { name: checked(log)?, config };
        answer!(CreateLog, self.call(request, repeat).await?, "the description of a log")
    }

    /// The configuration of a log and the state of its partitions.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`], or what any call can meet.
    pub async fn describe_log(&self, log: &str) -> Result<LogDescription, ClientError> {
        let request = DescribeLog { name: checked(log)? };
        answer!(
            DescribeLog,
            named(log, self.call(request, Repeat::Harmless).await)?,
            "the description of a log"
        )
    }

    /// All logs whose names begin with `prefix`, ordered by name; without their partitions' state.
    ///
    /// # Errors
    /// What any call can meet.
    pub async fn list_logs(&self, prefix: &str) -> Result<Vec<LogDescription>, ClientError> {
        let mut logs: Vec<LogDescription> = Vec::new();
        loop {
            let after = logs.last().map_or_else(String::new, |log| log.name.clone());
            let limit = LIST_PAGE_LOGS_MAX;
            let request = ListLogs { prefix: prefix.to_owned(), after, limit };
            let response = self.call(request, Repeat::Harmless).await?;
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
    /// [`ClientError::UnknownLog`], changes that are not sound, or what any call can meet.
    pub async fn alter_log(
        &self,
        log: &str,
        changes: LogChanges,
    ) -> Result<LogDescription, ClientError> {
        let request = AlterLog { name: checked(log)?, changes };
        // To set a value twice is to set it.
        answer!(
            AlterLog,
            named(log, self.call(request, Repeat::Harmless).await)?,
            "the description of a log"
        )
    }

    /// Deletes a log and its records; returns its identity.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`], or what any call can meet. After a lost connection or a timeout
    /// it may have been deleted.
    pub async fn delete_log(&self, log: &str) -> Result<LogId, ClientError> {
        let request = DeleteLog { name: checked(log)? };
        let deleted = named(log, self.call(request, Repeat::Harmful).await)?;
        answer!(DeleteLog, deleted, "a deletion").map(|deleted| deleted.id)
    }

    /// The counters of the node.
    ///
    /// # Errors
    /// What any call can meet.
    pub async fn stats(&self) -> Result<NodeStats, ClientError> {
        answer!(Stats, self.call(Stats {}, Repeat::Harmless).await?, "statistics")
    }

    /// Asks for a sign of life; returns the time to its answer.
    ///
    /// # Errors
    /// What any call can meet.
    pub async fn ping(&self) -> Result<Duration, ClientError> {
        let sent = self.host().now();
        answer!(Ping, self.call(Ping { token: 0 }, Repeat::Harmless).await?, "a pong")?;
        Ok(self.host().now().saturating_sub(sent))
    }

    /// Identity and configuration of a log, and which shard owns each partition.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`], or what any call can meet.
    pub async fn metadata(&self, log: &str) -> Result<LogRoute, ClientError> {
        self.route(log).await.map(|log| log.route)
    }

    /// [`Client::metadata`], and the cluster that dealt the id.
    pub(crate) async fn route(&self, log: &str) -> Result<RoutedLog, ClientError> {
        let (request, after) =
            (Metadata { names: vec![checked(log)?] }, self.config().request_timeout);
        let called = self.call_within(after, None, request.into(), Repeat::Harmless).await?;
        let mut routes = answer!(Metadata, called.response, "routes")?;
        self.shared.hub.learn(called.cluster, routes.shards).await;
        let found = routes.logs.pop().filter(|route| route.name == log);
        let found = found.map(|route| RoutedLog { cluster: called.cluster, route });
        found.ok_or_else(|| ClientError::UnknownLog { name: log.to_owned() })
    }

    /// [`Client::route`] for a request about one partition, which the log has to have.
    pub(crate) async fn route_to(
        &self,
        log: &str,
        partition: PartitionId,
    ) -> Result<RoutedLog, ClientError> {
        let log = self.route(log).await?;
        log.check(partition)?;
        Ok(log)
    }

    /// The offset that a position of a partition stands for.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`], [`ClientError::Partition`], or what any call can meet.
    pub async fn find_offset(
        &self,
        log: &str,
        partition: impl Into<PartitionId>,
        at: StartFrom,
    ) -> Result<OffsetFound, ClientError> {
        let partition = partition.into();
        self.find(&self.route_to(log, partition).await?, partition, at).await
    }

    /// Makes `before` the first offset of a partition: what lies before it is gone, for everybody and for good. Returns
    /// the oldest offset, which is higher if it was so already. Durable when it resolves.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`], [`ClientError::Partition`], a refusal with the range if `before` is above what readers
    /// see, or what any call can meet.
    pub async fn truncate_before(
        &self,
        log: &str,
        partition: impl Into<PartitionId>,
        before: impl Into<Offset>,
    ) -> Result<Offset, ClientError> {
        let (partition, before) = (partition.into(), before.into());
        let log = self.route_to(log, partition).await?;
        let request = TruncateLog { log: log.route.id, partition, before };
        let truncated = self.call_about(&log, request).await?.response;
        answer!(TruncateLog, truncated, "the oldest offset").map(|truncated| truncated.low)
    }

    /// A producer for a log.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`], [`ClientError::Config`], or what any call can meet.
    pub async fn producer(
        &self,
        log: &str,
        mut config: ProducerConfig,
    ) -> Result<Producer, ClientError> {
        config.check()?;
        let log = self.route(log).await?;
        if log.route.config.storage == LogStorage::Memory {
            config = config.for_memory(log.route.config.memory_bytes_max);
        }
        Producer::start(self.clone(), log, config)
    }

    /// A consumer of a log. If it reads from [`StartFrom::Latest`], it sees every record appended
    /// after this resolves.
    ///
    /// # Errors
    /// [`ClientError::UnknownLog`], [`ClientError::Partition`], [`ClientError::Config`], or what
    /// any call can meet; [`ClientError::NotVerifiable`] and [`ClientError::TrustFile`] if it is to verify what it reads.
    pub async fn consumer(
        &self,
        log: &str,
        config: ConsumerConfig,
    ) -> Result<Consumer, ClientError> {
        self.consumer_at(log, [], config).await
    }

    /// As [`Client::consumer`], with partitions that begin elsewhere than at `config.from`.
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
    /// As there; [`ClientError::Config`] if a partition is named that is not read.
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

    /// The same for a log whose route is known.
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
            let problem = format!("partition {partition} has a start and is not among them");
            return Err(ClientError::config("partitions", problem));
        }
        let verification = Verification::of(self, config, &log.route).await?;
        let mut begins = Vec::with_capacity(partitions.len());
        for partition in partitions {
            log.check(partition)?;
            let mut from = starts.get(&partition).copied().unwrap_or(config.from);
            if from == StartFrom::Latest {
                // Fixed here and now: what is appended after this call returns will be read.
                let found = self.find(log, partition, from).await?;
                from = StartFrom::Offset(found.offset);
            }
            let proving =
                |verification: &Verification| verification.partition(self, log, partition);
            let proving = verification.as_ref().map(proving).transpose()?;
            begins.push(Start { partition, from, proving });
        }
        Ok(Consumer::start(self, log, config, begins, verification))
    }

    /// The offset that a position stands for: of a time that of a record, while the server knows its batch.
    pub(crate) async fn find(
        &self,
        log: &RoutedLog,
        partition: PartitionId,
        at: StartFrom,
    ) -> Result<OffsetFound, ClientError> {
        self.check_session(log)?;
        let level = self.level(&self.token(log), partition);
        let request = FindOffset { log: log.route.id, partition, at: at.into(), level };
        let found = self.call_about(log, request).await?.response;
        let found = answer!(FindOffset, found, "an offset")?;
        if !matches!(at, StartFrom::Time(_)) || found.offset >= found.high {
            return Ok(found);
        }
        let config =
            ConsumerConfig { bytes_max: 1, stop: Stop::AtEnd, ..ConsumerConfig::default() };
        let start = Start { partition, from: at, proving: None };
        let mut consumer = Consumer::start(self, log, &config, vec![start], None);
        let first = self.host().within(self.config().request_timeout, consumer.next()).await;
        // If the batch cannot be read, a consumer that begins there reports why.
        let offset = match first {
            Some(Ok(Some(batch))) => batch.offsets().start,
            _ => found.offset,
        };
        Ok(OffsetFound { offset, ..found })
    }

    /// The same connections with other terms.
    pub(crate) fn with_terms(&self, terms: Terms) -> Self {
        Self { shared: Arc::clone(&self.shared), terms: Arc::new(terms) }
    }

    pub(crate) fn terms(&self) -> &Terms {
        &self.terms
    }

    pub(crate) fn nearest(&self) -> &Nearest {
        &self.shared.nearest
    }

    /// The surroundings.
    pub(crate) fn host(&self) -> &Arc<dyn Host> {
        &self.shared.host
    }

    /// A generator of its own for a part of the client.
    pub(crate) fn rng(&self) -> Rng {
        Rng::with_seed(self.host().entropy())
    }

    /// The connections.
    pub(crate) fn hub(&self) -> &Hub {
        &self.shared.hub
    }

    /// The server's clock.
    pub(crate) fn clock(&self) -> Clock {
        self.shared.clock.clone()
    }
}

/// A name that a log can have.
pub(crate) fn checked(log: &str) -> Result<String, ClientError> {
    name::check_existing(log).map_err(ClientError::Name)?;
    Ok(log.to_owned())
}
