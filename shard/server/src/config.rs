//! The startup configuration of a server, and its validation.
//!
//! The libraries accept typed settings, while `tools` handles files, environment variables and flags.
//! [`ServerConfig::validate`] checks every rule before the server touches any resource, and each error names the key as
//! it appears in the settings file.

mod check;
mod kafka;
mod redis;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use pyralog_auth::tls::TlsConfig;
use pyralog_http::HttpConfig;
use pyralog_log::limits::{
    COMPACTION_DIRTY_PERCENT_DEFAULT, COMPACTION_MEMORY_BYTES_DEFAULT, TIER_CACHE_BYTES_DEFAULT,
};
use pyralog_seq::pharaoh::{Role, SlotSet};
use pyralog_store::StoreConfig;
use pyralog_wire::{LogConfig, limits as wire};

use crate::encryption::EncryptionConfig;
use crate::limits;

pub use kafka::KafkaConfig;
pub use pyralog_cluster::ClusterConfig;
pub use redis::RedisConfig;

/// The complete configuration of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerConfig {
    /// The client address that all shards share. With port `P`, shard `i` also listens on `P + 1 + i`. With port 0, any
    /// free ports are chosen, both for the shared address and for each shard.
    pub listen: SocketAddr,
    /// The host advertised to clients for all shards. With `None`, clients keep the host that they connected to.
    pub advertised: Option<String>,
    /// The number of cores to run on.
    pub shards: usize,
    /// Whether shard `i` is pinned to the `i`-th CPU of the process. Ignored if there are more shards than CPUs.
    pub pin: bool,
    /// The storage for records: a data directory, or memory only.
    pub data: DataConfig,
    /// The address of the HTTP listener, or `None` to disable it. Port 0 selects any free port.
    pub http: Option<SocketAddr>,
    /// The settings of the Kafka listener, or `None` to disable it.
    pub kafka: Option<KafkaConfig>,
    /// The settings of the Redis listener, or `None` to disable it.
    pub redis: Option<RedisConfig>,
    /// The certificate files for client TLS.
    pub tls: TlsConfig,
    /// Whether every protocol serves remote hosts even without accounts and TLS.
    pub insecure: bool,
    /// The file with the password of the user `admin`, whom a memory-only server creates before it accepts clients.
    pub admin_password_file: Option<PathBuf>,
    /// The time for which an idle core polls for work before it parks. Zero parks immediately.
    pub spin: Duration,
    /// The required node id. `None` keeps the stored id, or generates a random one at the first start.
    pub node_id: Option<u64>,
    /// The required cluster id. `None` keeps the stored id, or generates a random one at the first start.
    pub cluster_id: Option<u64>,
    /// The role of the node.
    pub role: Role,
    /// The settings for issuing ids.
    pub ids: IdsConfig,
    /// The node name shown in status output and metrics.
    pub node_name: String,
    /// The memory budgets of each core.
    pub memory: MemoryConfig,
    /// The limits and timeouts of connections.
    pub limits: ServerLimits,
    /// The settings for communication between nodes, used if the node belongs to a cluster.
    pub cluster: ClusterConfig,
    /// The interval between signed checkpoints for each partition of a log with proofs. A checkpoint is created only if
    /// the partition has grown.
    pub checkpoint_interval: Duration,
    /// The CPU time after which the scripts of a key-value command are ended.
    pub script_time_max: Duration,
    /// The settings of background maintenance.
    pub housekeeping: HousekeepingConfig,
    /// The object store for the closed segments of tiered logs, if any.
    pub tier: Option<TierConfig>,
    /// The source of the master keys of encrypted logs.
    pub encryption: EncryptionConfig,
    /// The default configuration of new logs.
    pub log_defaults: LogConfig,
}

/// The schedule and the rate limits of background maintenance on a core's partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HousekeepingConfig {
    /// The interval between maintenance rounds.
    pub interval: Duration,
    /// The bytes per second that maintenance reads and writes on each core.
    pub io_bytes_per_second: u64,
    /// The bytes per second that the scrubber reads on each core. Zero disables scrubbing.
    pub scrub_bytes_per_second: u64,
    /// The memory for compaction on each core, in bytes.
    pub compaction_memory_bytes: u64,
    /// The percentage of a compacted log's bytes that must be new before compaction runs.
    pub compaction_dirty_percent: u32,
    /// The age of its newest record from which a closed segment is compressed.
    pub compression_delay: Duration,
}

/// The settings of the object store and its read cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TierConfig {
    /// The location of the object store.
    pub store: StoreConfig,
    /// The size of each core's cache for data read from the object store, in bytes.
    pub cache_bytes: u64,
    /// Whether a copy of a data directory may take over the original's objects in the object store. If it does, no
    /// server may ever run on the original again.
    pub accept_copy: bool,
}

impl TierConfig {
    /// Creates the settings for the object store at `url`, with the default cache size.
    #[must_use]
    pub fn new(url: impl Into<String>) -> Self {
        let store = StoreConfig::new(url);
        Self { store, cache_bytes: TIER_CACHE_BYTES_DEFAULT, accept_copy: false }
    }
}

/// The settings for issuing ids: the node's id slots, and how far the node trusts its clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdsConfig {
    /// The node's id slots. No other node of the cluster may use them.
    pub slots: SlotSet,
    /// Whether to trust the clock at startup even if it is far ahead of the timestamps in the ids issued so far.
    pub accept_clock: bool,
    /// The earliest timestamp that an issued id may have, in milliseconds since the Unix epoch. Used when a node takes
    /// over the id slots of another node.
    pub not_before_unix_ms: u64,
}

impl Default for IdsConfig {
    /// Uses all slots, as a standalone node does.
    fn default() -> Self {
        Self { slots: SlotSet::ALL, accept_clock: false, not_before_unix_ms: 0 }
    }
}

/// The storage for a server's records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataConfig {
    /// Records are stored in files in this directory, which is created if it does not exist.
    Dir(PathBuf),
    /// Records are stored only in memory, and are lost when the process exits.
    MemoryOnly {
        /// The maximum bytes of records, summed over all logs and shards.
        max_memory: u64,
    },
}

impl DataConfig {
    /// Returns the data directory, if there is one.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Dir(path) => Some(path),
            Self::MemoryOnly { .. } => None,
        }
    }
}

/// The default time for which an idle core polls for work before it sleeps. Polling avoids waking the thread, which on
/// a virtual machine costs at least 30 us and was measured at up to 150 us. The default gives a synchronous client
/// enough time to receive a response and send its next request. An idle core wakes a hundred times a second, so polling
/// costs it 0.5 % of a CPU.
const SPIN: Duration = Duration::from_micros(50);

/// The default size of a core's I/O buffer pool, in bytes. Half of the pool is for the tail caches, and the rest is for
/// reads and for write groups that wait for the disk. A smaller pool would run out, and buffers would then come from
/// the heap. On a virtual machine, the first access to each heap page is expensive.
const IO_BYTES: usize = 256 << 20;

/// The memory budgets of each core, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryConfig {
    /// The budget of the buffer pool for direct I/O.
    pub io_bytes: usize,
    /// The limit on the bytes of appends and forwarded requests in flight. Above it, the core responds with `Busy`.
    pub in_flight_bytes_max: u64,
    /// The limit on the bytes of records that were acknowledged from memory but not yet written. Above it, appends with
    /// `memory` durability wait for the disk. Zero selects the default: an eighth of the host's or container's memory,
    /// but at most 8 GiB, divided among the cores.
    pub unwritten_bytes_max: u64,
    /// The limit on the bytes of fetched records that are waiting to be written to slow sockets.
    pub fetched_bytes_max: u64,
    /// The total size of the tail caches, split over the core's partitions.
    pub tail_bytes: u64,
    /// The limit on the bytes of records in all in-memory logs of a durable node. Memory-only nodes use `max_memory`
    /// instead.
    pub memory_log_bytes_max: u64,
    /// The size of the journal file, which also limits the journaled bytes that wait in memory for their segments.
    pub journal_bytes: u64,
}

/// The limits and timeouts of connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServerLimits {
    /// The maximum number of connections per shard.
    pub connections_max: usize,
    /// The maximum time from accepting a connection to a complete `Hello`.
    pub handshake_timeout: Duration,
    /// The idle time after which a connection without requests in flight is closed.
    pub idle_timeout: Duration,
    /// The maximum time from the first byte of a frame to its last.
    pub frame_timeout: Duration,
    /// The number of requests that a connection may have in flight.
    pub credit_requests: u32,
    /// The frame bytes that a connection may have in flight.
    pub credit_bytes: u64,
    /// The limit on the response bytes queued for one connection. Above it, the connection's requests wait.
    pub outbox_bytes_max: u64,
    /// The time for which a shutdown waits for clients to read their last responses.
    pub shutdown_grace: Duration,
}

/// An invalid setting. Displays as one sentence that names the key, the value and the rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key} = {value}: {problem}")]
pub struct ConfigError {
    /// The key as it appears in the settings file, for example `server.shards`.
    pub key: &'static str,
    /// The invalid value.
    pub value: String,
    /// A description of the problem and of the valid values.
    pub problem: String,
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 7400)),
            advertised: None,
            shards: Self::available_shards(),
            pin: true,
            data: DataConfig::Dir(PathBuf::from("pyralog-data")),
            http: Some(SocketAddr::from((Ipv4Addr::LOCALHOST, 7480))),
            kafka: None,
            redis: None,
            tls: TlsConfig::default(),
            insecure: false,
            admin_password_file: None,
            spin: SPIN,
            node_id: None,
            cluster_id: None,
            role: Role::default(),
            ids: IdsConfig::default(),
            node_name: "pyralog".into(),
            memory: MemoryConfig::default(),
            limits: ServerLimits::default(),
            cluster: ClusterConfig::default(),
            checkpoint_interval: pyralog_log::limits::CHECKPOINT_INTERVAL_DEFAULT,
            script_time_max: pyralog_kv::limits::SCRIPT_TIME_DEFAULT,
            housekeeping: HousekeepingConfig::default(),
            tier: None,
            encryption: EncryptionConfig::default(),
            log_defaults: LogConfig { partitions: 4, ..LogConfig::default() },
        }
    }
}

impl Default for HousekeepingConfig {
    fn default() -> Self {
        Self {
            interval: limits::HOUSEKEEPING_INTERVAL,
            io_bytes_per_second: limits::HOUSEKEEPING_IO_BYTES,
            scrub_bytes_per_second: limits::SCRUB_BYTES,
            compaction_memory_bytes: COMPACTION_MEMORY_BYTES_DEFAULT as u64,
            compaction_dirty_percent: COMPACTION_DIRTY_PERCENT_DEFAULT,
            compression_delay: limits::COMPRESSION_DELAY,
        }
    }
}

impl Default for MemoryConfig {
    fn default() -> Self {
        Self {
            io_bytes: IO_BYTES,
            in_flight_bytes_max: limits::IN_FLIGHT_BYTES,
            unwritten_bytes_max: 0,
            fetched_bytes_max: limits::FETCHED_BYTES,
            tail_bytes: IO_BYTES as u64 / 2,
            memory_log_bytes_max: 4 << 30,
            journal_bytes: pyralog_log::limits::JOURNAL_BYTES_DEFAULT,
        }
    }
}

impl Default for ServerLimits {
    fn default() -> Self {
        let ms = |ms: u32| Duration::from_millis(u64::from(ms));
        Self {
            connections_max: limits::CONNECTIONS_PER_SHARD,
            handshake_timeout: ms(wire::HANDSHAKE_TIMEOUT_MS),
            idle_timeout: ms(wire::IDLE_TIMEOUT_MS),
            frame_timeout: ms(wire::FRAME_TIMEOUT_MS),
            credit_requests: wire::CREDIT_REQUESTS,
            credit_bytes: wire::CREDIT_BYTES,
            outbox_bytes_max: wire::OUTBOX_BYTES_MAX,
            shutdown_grace: limits::SHUTDOWN_GRACE,
        }
    }
}

impl ServerConfig {
    /// Adapts the settings to a memory-only node of this size.
    pub(crate) fn fit_to_memory(&mut self, max_memory: u64) {
        let partitions = self.log_defaults.partitions;
        self.log_defaults =
            LogConfig { partitions, memory_bytes_max: max_memory, ..LogConfig::memory() };
        // Requests and responses are outside the shared budget, so they must be small beside it.
        let (share, frame) = (
            max_memory / 32 / self.shards as u64,
            u64::from(pyralog_wire::limits::FRAME_BYTES_MAX),
        );
        let memory = &mut self.memory;
        memory.in_flight_bytes_max = share.clamp(2 * frame, memory.in_flight_bytes_max);
        memory.fetched_bytes_max = share.clamp(frame, memory.fetched_bytes_max);
    }

    /// Returns the configuration of the HTTP listener, if it is enabled.
    #[must_use]
    pub fn http_config(&self) -> Option<HttpConfig> {
        let names = self.advertised.iter().chain([&self.node_name]).cloned().collect();
        self.http.map(|address| HttpConfig { address, names, insecure: self.insecure })
    }

    /// Returns the number of CPUs that this process may use, which is the default number of shards.
    #[must_use]
    pub fn available_shards() -> usize {
        std::thread::available_parallelism().map_or(1, usize::from).min(limits::SHARDS_MAX)
    }

    /// Returns a warning if remote hosts can reach the native port or the HTTP port, but are refused because the server
    /// lacks accounts or a certificate.
    #[must_use]
    pub fn exposure_warning(&self, has_accounts: bool, has_certificate: bool) -> Option<String> {
        let mut addresses = [self.listen].into_iter().chain(self.http);
        let closed = addresses.find(|address| self.requires_accounts_and_tls(*address))?;
        let remedy = missing_protection(has_accounts, has_certificate)?;
        Some(format!("{closed} refuses clients on other hosts: {remedy}"))
    }

    /// Returns whether an address is reachable from remote hosts and therefore requires both accounts and TLS.
    pub(crate) fn requires_accounts_and_tls(&self, port: SocketAddr) -> bool {
        !port.ip().is_loopback() && !self.insecure
    }
}

/// Returns the steps after which a server serves other hosts, or `None` if it has both accounts and a certificate.
pub(crate) fn missing_protection(has_accounts: bool, has_certificate: bool) -> Option<String> {
    let commands = match (has_accounts, has_certificate) {
        (true, true) => return None,
        (true, false) => "`pyralog tls init`",
        (false, true) => "`pyralog user add NAME` over loopback",
        (false, false) => "`pyralog user add NAME` over loopback and `pyralog tls init`",
    };
    Some(format!("run {commands} on the server's host, or start the server with --insecure"))
}
