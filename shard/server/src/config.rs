//! What a server is told at its start, and the rules it must meet.
//!
//! Libraries take typed settings; files, environment and flags are the business of `tools`. Every rule is checked by
//! [`ServerConfig::validate`] before anything is touched, and each refusal names the key as the settings file has it.

mod check;
mod kafka;
mod redis;

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use pyralog_http::HttpConfig;
use pyralog_http::tls::TlsConfig;
use pyralog_log::limits::TIER_CACHE_BYTES_DEFAULT;
use pyralog_log::limits::{COMPACTION_DIRTY_PERCENT_DEFAULT, COMPACTION_MEMORY_BYTES_DEFAULT};
use pyralog_replication::members::NodeLimits;
use pyralog_seq::pharaoh::{Role, SlotSet};
use pyralog_store::StoreConfig;
use pyralog_wire::{LogConfig, limits as wire};

use crate::encryption::EncryptionConfig;
use crate::limits;

pub use kafka::KafkaConfig;
pub use redis::RedisConfig;

/// Everything a server can be told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerConfig {
    /// The shared port of all shards. Port 0 takes any free one, for every shard's own port as well; with port `P`,
    /// shard `i` also listens on `P + 1 + i`.
    pub listen: SocketAddr,
    /// Host told to clients as the place of all shards; `None` tells them to keep the one they used.
    pub advertised: Option<String>,
    /// Cores to run on.
    pub shards: usize,
    /// Whether shard `i` is pinned to the `i`-th CPU of the process; ignored with more shards than CPUs.
    pub pin: bool,
    /// Where the records live.
    pub data: DataConfig,
    /// Address of the HTTP listener, if there is to be one. Port 0 takes any free one.
    pub http: Option<SocketAddr>,
    /// How the server speaks with Kafka's clients, if it does.
    pub kafka: Option<KafkaConfig>,
    /// How the server speaks with Redis' clients, if it does.
    pub redis: Option<RedisConfig>,
    /// The files of the certificate for clients.
    pub tls: TlsConfig,
    /// Whether other machines are served without accounts and TLS over all protocols, as they are over the native one.
    pub insecure: bool,
    /// How long an idle core looks for work before it parks; zero parks at once.
    pub spin: Duration,
    /// The id that this node must have; `None` keeps the stored one, or draws one at the first start.
    pub node_id: Option<u64>,
    /// The cluster that this node must belong to; `None` keeps the stored one, or draws one at the first start.
    pub cluster_id: Option<u64>,
    /// What the node is for.
    pub role: Role,
    /// What it deals ids from.
    pub ids: IdsConfig,
    /// Shown in status and metrics.
    pub node_name: String,
    /// Memory of each core.
    pub memory: MemoryConfig,
    /// Limits of connections.
    pub limits: ServerLimits,
    /// How the node speaks with the others of its cluster, if it belongs to one.
    pub cluster: ClusterConfig,
    /// How often a partition of a log with proofs makes a checkpoint, if it has grown.
    pub checkpoint_interval: Duration,
    /// What the background does.
    pub housekeeping: HousekeepingConfig,
    /// The object store for closed segments of tiered logs, if there is one.
    pub tier: Option<TierConfig>,
    /// Where the master keys of encrypted logs are.
    pub encryption: EncryptionConfig,
    /// What a new log gets when its creator does not say.
    pub log_defaults: LogConfig,
}

/// How a node speaks with the others of its cluster. A node that belongs to none does not use it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterConfig {
    /// Where all shards listen for other nodes. As with [`ServerConfig::listen`], shard `i` also listens on the port `1 + i` above.
    pub listen: SocketAddr,
    /// Host told to other nodes; `None` tells them the address of `listen`.
    pub advertised: Option<String>,
    /// Addresses, as host and port, at which to look for members that have moved.
    pub seeds: Vec<String>,
    /// What the node shares a power supply or a switch with: replicas are spread over racks.
    pub rack: String,
    /// Time between two signs of life.
    pub beat: Duration,
    /// A node that has not answered for so long counts as silent, and others take over what it leads.
    pub silence: Duration,
    /// What the node takes of others at most: that of its release, less in tests.
    pub takes: NodeLimits,
}

/// How often the background looks after the partitions of a core, and how fast it works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HousekeepingConfig {
    /// Time between two rounds.
    pub interval: Duration,
    /// Bytes per second that it reads and writes on each core.
    pub io_bytes_per_second: u64,
    /// Bytes per second that the scrubber reads on each core; zero: there is none.
    pub scrub_bytes_per_second: u64,
    /// Memory of compaction on each core.
    pub compaction_memory_bytes: u64,
    /// How much of the bytes of a compacted log must be new to make a run worth it.
    pub compaction_dirty_percent: u32,
}

/// The object store, and what is held of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TierConfig {
    /// Where it is.
    pub store: StoreConfig,
    /// Memory of each core for what is read of it.
    pub cache_bytes: u64,
    /// Whether a data directory that was copied takes over the objects of the original, which will not run again.
    pub accept_copy: bool,
}

impl TierConfig {
    /// The store at a URL, with the default memory.
    #[must_use]
    pub fn new(url: impl Into<String>) -> Self {
        let store = StoreConfig::new(url);
        Self { store, cache_bytes: TIER_CACHE_BYTES_DEFAULT, accept_copy: false }
    }
}

/// What a node deals ids from, and how far it believes its clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdsConfig {
    /// Its slots: those of no other node of the cluster.
    pub slots: SlotSet,
    /// Whether the clock is taken for right at the start although it is far ahead of the ids dealt so far.
    pub accept_clock: bool,
    /// No id is dealt with a time before this, in milliseconds since the Unix epoch: for a node that takes over the slots
    /// of another.
    pub not_before_unix_ms: u64,
}

impl Default for IdsConfig {
    /// All slots: for a cluster of one node.
    fn default() -> Self {
        Self { slots: SlotSet::ALL, accept_clock: false, not_before_unix_ms: 0 }
    }
}

/// Where the records live.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataConfig {
    /// In files of this directory, which is created if it does not exist.
    Dir(PathBuf),
    /// In memory only, and gone with the process.
    MemoryOnly {
        /// Bytes of records of all logs and shards together.
        max_memory: u64,
    },
}

impl DataConfig {
    /// The data directory, if there is one.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Dir(path) => Some(path),
            Self::MemoryOnly { .. } => None,
        }
    }
}

/// How long an idle core looks for work before it sleeps. Waking a sleeping thread costs 30 us on a virtual machine at its
/// best and was seen to cost 150; the next request of a client that waits for its answer comes within this time, and an idle
/// core, which wakes a hundred times a second, pays half a percent for it.
const SPIN: Duration = Duration::from_micros(50);

/// Buffers of a core: room for its tail caches (half of it), the groups that gather behind the disk, and reads. Below that,
/// buffers come from the heap, where a virtual machine pays for every first touch.
const IO_BYTES: usize = 256 << 20;

/// Memory of each core, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryConfig {
    /// Buffers for direct I/O, taken at the start.
    pub io_bytes: usize,
    /// Appends and forwarded requests in flight before the core answers `Busy`.
    pub in_flight_bytes_max: u64,
    /// Records that were acknowledged from memory and are not written yet, before appends at `memory` wait for the disk. Zero
    /// takes an eighth of the memory of the machine or container, at most 8 GiB, split over the cores.
    pub unwritten_bytes_max: u64,
    /// Fetched records waiting for slow sockets.
    pub fetched_bytes_max: u64,
    /// Tail caches, split over the core's partitions.
    pub tail_bytes: u64,
    /// Records of all memory logs of a durable node together; memory-only nodes use `max_memory` instead.
    pub memory_log_bytes_max: u64,
}

/// Limits of connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServerLimits {
    /// Connections of each shard.
    pub connections_max: usize,
    /// Time from accept to a complete Hello.
    pub handshake_timeout: Duration,
    /// Silence after which a connection without requests in work is closed.
    pub idle_timeout: Duration,
    /// Time within which a frame that has begun must be complete.
    pub frame_timeout: Duration,
    /// Requests in flight granted to a connection.
    pub credit_requests: u32,
    /// Frame bytes in flight granted to a connection.
    pub credit_bytes: u64,
    /// Answer bytes waiting for one connection before its requests wait.
    pub outbox_bytes_max: u64,
    /// How long a stop waits for clients to take their last answers.
    pub shutdown_grace: Duration,
}

/// A setting that breaks a rule. Displays as one sentence that names key, value and rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigError {
    /// The key as the settings file has it, for example `server.shards`.
    pub key: &'static str,
    /// The value found.
    pub value: String,
    /// What is wrong with it and what would be right.
    pub problem: String,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} = {}: {}", self.key, self.value, self.problem)
    }
}

impl std::error::Error for ConfigError {}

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
            housekeeping: HousekeepingConfig::default(),
            tier: None,
            encryption: EncryptionConfig::default(),
            log_defaults: LogConfig { partitions: 4, ..LogConfig::default() },
        }
    }
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 7500)),
            advertised: None,
            seeds: Vec::new(),
            rack: String::new(),
            beat: limits::BEAT,
            silence: limits::SILENCE,
            takes: NodeLimits {
                batch_bytes: u32::try_from(wire::BATCH_BYTES_MAX).unwrap_or(u32::MAX),
                partitions: wire::PARTITIONS_MAX,
            },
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
    /// What the HTTP listener is told, if there is to be one.
    #[must_use]
    pub fn http_config(&self) -> Option<HttpConfig> {
        let names = self.advertised.iter().chain([&self.node_name]).cloned().collect();
        self.http.map(|address| HttpConfig { address, names, insecure: self.insecure })
    }

    /// The number of CPUs this process may use, which is the usual number of shards.
    #[must_use]
    pub fn available_shards() -> usize {
        std::thread::available_parallelism().map_or(1, usize::from).min(limits::SHARDS_MAX)
    }

    /// The warning for a server whose native port or metrics other machines reach, if it lacks accounts or a certificate.
    #[must_use]
    pub fn exposure(&self, has_accounts: bool, has_certificate: bool) -> Option<String> {
        let mut addresses = [self.listen].into_iter().chain(self.http);
        let open = addresses.find(|address| !address.ip().is_loopback() && !self.insecure)?;
        let (harm, cure) = match (has_accounts, has_certificate) {
            (true, true) => return None,
            (true, false) => ("nothing is encrypted", "`pyralog tls init`"),
            (false, true) => ("need no account", "`pyralog user add NAME`"),
            (false, false) => ("need no account", "`pyralog user add NAME` and `pyralog tls init`"),
        };
        Some(format!("other machines can reach {open}, and {harm}: run {cure}"))
    }

    /// Whether other machines reach a port for Kafka's or Redis' clients, and are served only with accounts and TLS.
    pub(crate) fn needs_both(&self, port: SocketAddr) -> bool {
        !port.ip().is_loopback() && !self.insecure
    }

    /// Bytes that all memory logs of the node may be promised together.
    #[must_use]
    pub fn memory_log_bytes_max(&self) -> u64 {
        match self.data {
            DataConfig::Dir(_) => self.memory.memory_log_bytes_max,
            DataConfig::MemoryOnly { max_memory } => max_memory,
        }
    }
}

impl ClusterConfig {
    /// Host and port that other nodes are told.
    #[must_use]
    pub fn address(&self) -> String {
        match &self.advertised {
            Some(host) => format!("{host}:{}", self.listen.port()),
            None => self.listen.to_string(),
        }
    }
}
