//! The settings of `pyralog`: one table of keys, strictly validated layers of values, and the typed result.
//!
//! The layers, from lowest to highest precedence, are the defaults, the TOML file, the environment
//! (`PYRALOG__SECTION__KEY`), `--set section.key=value` and flags. All layers use the same parser, so a value means the
//! same in each of them. The origin of every value is kept, so an error can point to the line to change. An unknown key
//! is an error, because silently ignoring a setting is worse than rejecting it. The error suggests the most similar
//! known key.

mod check;
mod key;
mod layers;
mod print;
mod toml_file;
mod value;

use std::path::PathBuf;
use std::time::Duration;

use pyralog_auth::tls::TlsConfig;
use pyralog_shard::{
    ClusterConfig, DataConfig, EncryptionConfig, HousekeepingConfig, IdsConfig, KafkaConfig,
    MemoryConfig, RedisConfig, ServerConfig, ServerLimits, TierConfig,
};
use pyralog_store::StoreConfig;
use pyralog_wire::config::LogConfig;
use pyralog_wire::message::Eviction;

pub(crate) use check::{Finding, HostResources, Severity, check, check_exposure};
pub(crate) use layers::Layers;
pub(crate) use print::{print_default, print_reference};

/// The effective value of every setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    /// The server configuration.
    pub(crate) server: ServerConfig,
    /// Whether `server.max_memory`, the limit of a memory-only server, differs from its default.
    pub(crate) max_memory_set: bool,
    /// The defaults for options that are not specified when a log is created.
    pub(crate) log_defaults: LogConfig,
    /// The lowest severity of log lines that are printed.
    pub(crate) log_level: &'static str,
    /// The format of log lines: `text` or `json`.
    pub(crate) log_format: &'static str,
    /// The server addresses that client commands try.
    pub(crate) servers: Vec<String>,
    /// The time that a client command waits for a response.
    pub(crate) timeout: Duration,
    /// The TLS settings of client commands.
    pub(crate) tls: ClientTls,
    /// The resource limits of queries.
    pub(crate) query: QuerySettings,
}

/// The TLS settings of the `client` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientTls {
    /// Whether TLS is used even if no CA, certificate or key file is set.
    pub(crate) is_enabled: bool,
    pub(crate) ca: Option<PathBuf>,
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
}

/// The resource limits of a query. 0 means no limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QuerySettings {
    /// The memory limit, in bytes.
    pub(crate) memory: u64,
    /// The maximum run time.
    pub(crate) time: Duration,
    /// The maximum number of result rows.
    pub(crate) rows: u64,
    /// The maximum size of a result over HTTP, in bytes.
    pub(crate) bytes: u64,
    /// The maximum number of concurrent queries over HTTP.
    pub(crate) queries: u64,
    /// The directories and URL prefixes under which files can be referenced.
    pub(crate) file_roots: Vec<String>,
    /// The directories and URL prefixes under which the query server maintains Iceberg tables.
    pub(crate) iceberg_roots: Vec<String>,
    /// The logs and tables that the query server may export to Iceberg.
    pub(crate) iceberg_sources: Vec<String>,
    /// The location through which query servers share derived files, or an empty string.
    pub(crate) shared_cache: String,
    /// The nice value of queries on the host of a log server.
    pub(crate) nice: u64,
    /// The file with the secret of a flock of query servers.
    pub(crate) flock_secret: Option<PathBuf>,
    /// The number of records of one log from which a flock distributes a query.
    pub(crate) distribute_records: u64,
}

impl Settings {
    /// Converts the values of `layers` to typed settings.
    ///
    /// # Panics
    /// Panics if a key used here is missing from the table or has a different kind. That is a bug in this crate, which
    /// the test `every_key_is_typed` detects.
    pub(crate) fn from_layers(layers: &Layers) -> Self {
        Self {
            server: server(layers),
            // Compare the value with the default instead of checking the value's origin. A file that lists every
            // default must not count as setting this limit.
            max_memory_set: layers.size("server.max_memory")
                != Layers::default().size("server.max_memory"),
            log_defaults: log_defaults(layers),
            log_level: layers.choice("observability.log_level"),
            log_format: layers.choice("observability.log_format"),
            servers: layers.list("client.servers").to_vec(),
            timeout: layers.duration("client.timeout"),
            tls: ClientTls {
                is_enabled: layers.flag("client.tls"),
                ca: file(layers, "client.ca"),
                certificate: file(layers, "client.certificate"),
                key: file(layers, "client.key"),
            },
            query: QuerySettings {
                memory: layers.size("query.max_memory"),
                time: layers.duration("query.max_time"),
                rows: layers.integer("query.max_rows"),
                bytes: layers.size("query.max_bytes"),
                queries: layers.integer("query.max_queries"),
                file_roots: layers.list("query.file_roots").to_vec(),
                iceberg_roots: layers.list("query.iceberg_roots").to_vec(),
                iceberg_sources: layers.list("query.iceberg_sources").to_vec(),
                shared_cache: layers.text("query.shared_cache").to_owned(),
                nice: layers.integer("query.nice"),
                flock_secret: file(layers, "query.flock_secret"),
                distribute_records: layers.integer("query.distribute_records"),
            },
        }
    }
}

fn log_defaults(layers: &Layers) -> LogConfig {
    let durability = layers.choice("logs.durability").parse();
    LogConfig {
        partitions: layers.number("logs.partitions"),
        durability: durability.expect("the setting accepts only valid durability names"),
        segment_bytes: layers.size("logs.segment_bytes"),
        retention: pyralog_wire::Retention {
            age_ms: layers
                .duration("logs.retention")
                .as_nanos()
                .div_ceil(1_000_000)
                .try_into()
                .unwrap_or(u64::MAX),
            bytes: layers.size("logs.retention_bytes"),
            ..pyralog_wire::Retention::default()
        },
        ..LogConfig::default()
    }
}

fn kafka(layers: &Layers) -> Option<KafkaConfig> {
    let advertised = layers.text("kafka.advertised").rsplit_once(':');
    let listen = layers.address("kafka.listen")?;
    Some(KafkaConfig {
        listen,
        // The listener is optional if it uses the default address, even if a settings file sets that address
        // explicitly.
        is_optional: Layers::default().address("kafka.listen") == Some(listen),
        advertised: advertised.and_then(|(host, port)| Some((host.to_owned(), port.parse().ok()?))),
        has_core_ports: layers.flag("kafka.core_ports"),
        creates_topics: layers.flag("kafka.create_topics"),
        session_timeout: layers.duration("kafka.session_timeout"),
    })
}

fn redis(layers: &Layers) -> Option<RedisConfig> {
    let listen = layers.address("redis.listen")?;
    let is_optional = Layers::default().address("redis.listen") == Some(listen);
    Some(RedisConfig {
        listen,
        is_optional,
        has_core_ports: layers.flag("redis.core_ports"),
        is_cluster_enabled: layers.flag("redis.cluster_enabled"),
        flushes_all_databases: layers.flag("redis.flush_all_databases"),
        evict: Eviction::ALL.into_iter().find(|it| it.word() == layers.choice("redis.evict"))?,
    })
}

fn file(layers: &Layers, key: &str) -> Option<PathBuf> {
    Some(layers.text(key)).filter(|path| !path.is_empty()).map(PathBuf::from)
}

fn encryption(layers: &Layers) -> EncryptionConfig {
    EncryptionConfig {
        keys: file(layers, "encryption.keys"),
        command: file(layers, "encryption.command"),
        default: Some(layers.text("encryption.default").to_owned()).filter(|name| !name.is_empty()),
    }
}

fn tls(layers: &Layers) -> TlsConfig {
    TlsConfig {
        certificate: file(layers, "tls.certificate"),
        key: file(layers, "tls.key"),
        client_ca: file(layers, "tls.client_ca"),
    }
}

fn cluster(layers: &Layers) -> ClusterConfig {
    ClusterConfig {
        listen: layers.address("cluster.listen").expect("cluster.listen cannot be `off`"),
        advertised: Some(layers.text("cluster.advertised").to_owned())
            .filter(|host| !host.is_empty()),
        seeds: layers.list("cluster.seeds").to_vec(),
        rack: layers.text("cluster.rack").to_owned(),
        balances_leaders: layers.flag("cluster.balance_leaders"),
        id_lease: layers.duration("cluster.id_lease"),
        beat: layers.duration("cluster.beat"),
        silence: layers.duration("cluster.silence"),
        ..ClusterConfig::default()
    }
}

fn server(layers: &Layers) -> ServerConfig {
    let shards: usize = layers.number("server.shards");
    let node_id = layers.integer("server.node_id");
    let data = if layers.flag("server.memory_only") {
        DataConfig::MemoryOnly { max_memory: layers.size("server.max_memory") }
    } else {
        DataConfig::Dir(PathBuf::from(layers.text("server.data_dir")))
    };
    ServerConfig {
        listen: layers.address("server.listen").expect("server.listen cannot be `off`"),
        advertised: Some(layers.text("server.advertised").to_owned()).filter(|a| !a.is_empty()),
        shards: if shards == 0 { ServerConfig::available_shards() } else { shards },
        pin: layers.flag("server.pin"),
        data,
        http: layers.address("http.listen"),
        kafka: kafka(layers),
        redis: redis(layers),
        tls: tls(layers),
        encryption: encryption(layers),
        insecure: layers.flag("server.insecure"),
        admin_password_file: file(layers, "server.admin_password_file"),
        spin: layers.duration("server.spin"),
        node_id: Some(node_id).filter(|id| *id != 0),
        cluster_id: Some(layers.integer("server.cluster_id")).filter(|id| *id != 0),
        role: layers.choice("server.role").parse().expect("the setting accepts only valid roles"),
        ids: IdsConfig {
            slots: layers.slots("ids.slots"),
            accept_clock: layers.flag("ids.accept_clock"),
            not_before_unix_ms: layers.integer("ids.not_before"),
        },
        node_name: layers.text("server.node_name").to_owned(),
        memory: MemoryConfig {
            io_bytes: usize::try_from(layers.size("memory.io_bytes")).unwrap_or(usize::MAX),
            in_flight_bytes_max: layers.size("memory.in_flight_bytes_max"),
            unwritten_bytes_max: layers.size("memory.unwritten_bytes_max"),
            fetched_bytes_max: layers.size("memory.fetched_bytes_max"),
            tail_bytes: layers.size("memory.tail_bytes"),
            memory_log_bytes_max: layers.size("memory.memory_log_bytes_max"),
            journal_bytes: layers.size("memory.journal_bytes"),
        },
        limits: ServerLimits {
            connections_max: layers.number("limits.connections_max"),
            handshake_timeout: layers.duration("limits.handshake_timeout"),
            idle_timeout: layers.duration("limits.idle_timeout"),
            frame_timeout: layers.duration("limits.frame_timeout"),
            credit_requests: layers.number("limits.credit_requests"),
            credit_bytes: layers.size("limits.credit_bytes"),
            outbox_bytes_max: layers.size("limits.outbox_bytes_max"),
            shutdown_grace: layers.duration("limits.shutdown_grace"),
        },
        housekeeping: HousekeepingConfig {
            interval: layers.duration("housekeeping.interval"),
            io_bytes_per_second: layers.size("housekeeping.io_bytes_per_second"),
            scrub_bytes_per_second: layers.size("scrub.bytes_per_second"),
            compaction_memory_bytes: layers.size("compaction.memory_bytes"),
            compaction_dirty_percent: u32::try_from(layers.integer("compaction.dirty_percent"))
                .unwrap_or(u32::MAX),
            compression_delay: layers.duration("housekeeping.compression_delay"),
        },
        cluster: cluster(layers),
        tier: tier(layers),
        checkpoint_interval: layers.duration("integrity.checkpoint_interval"),
        script_time_max: layers.duration("redis.script_time_max"),
        log_defaults: log_defaults(layers),
    }
}

/// Returns the object store configuration, if `tier.url` is set. Credentials come from the same environment variables
/// that the provider's tools use.
fn tier(layers: &Layers) -> Option<TierConfig> {
    let url = layers.text("tier.url");
    if url.is_empty() {
        return None;
    }
    let store = StoreConfig {
        endpoint: Some(layers.text("tier.endpoint").to_owned()).filter(|text| !text.is_empty()),
        ..StoreConfig::from_environment(url)
    };
    let (cache_bytes, accept_copy) =
        (layers.size("tier.cache_bytes"), layers.flag("tier.accept_copy"));
    Some(TierConfig { store, cache_bytes, accept_copy })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_typed_and_the_defaults_are_those_of_the_server() {
        let settings = Settings::from_layers(&Layers::default());
        let mut expected = ServerConfig::default();
        // The library derives these two defaults from the maximum frame size, whereas the settings use round numbers.
        assert!(settings.server.memory.fetched_bytes_max >= expected.memory.fetched_bytes_max);
        assert!(settings.server.limits.outbox_bytes_max >= expected.limits.outbox_bytes_max);
        expected.memory.fetched_bytes_max = settings.server.memory.fetched_bytes_max;
        expected.limits.outbox_bytes_max = settings.server.limits.outbox_bytes_max;
        // The library's defaults have no Kafka or Redis listener. A program that embeds the server enables them itself.
        expected.redis = settings.server.redis;
        assert!(expected.redis.is_some_and(|redis| redis.is_optional));
        expected.kafka = settings.server.kafka.clone();
        assert!(expected.kafka.as_ref().is_some_and(|kafka| kafka.is_optional));
        assert_eq!(settings.server, expected);
        assert_eq!(settings.log_defaults, LogConfig { partitions: 4, ..LogConfig::default() });
        assert_eq!(settings.servers, ["127.0.0.1:7400"]);
    }

    #[test]
    fn defaults_bind_to_loopback_only() {
        let server = Settings::from_layers(&Layers::default()).server;
        assert!(server.listen.ip().is_loopback());
        assert!(server.http.is_some_and(|address| address.ip().is_loopback()));
    }

    #[test]
    fn limits_of_the_keys_are_those_of_the_server() {
        for key in key::KEYS {
            let smallest = match key.kind {
                value::Kind::Size { min, .. } | value::Kind::Integer { min, .. } => min.to_string(),
                value::Kind::Duration { min_ns, .. } => format!("{min_ns}ns"),
                _ => continue,
            };
            let mut layers = Layers::default();
            layers.assignment("server.shards=1");
            layers.assignment(&format!("{}={smallest}", key.name));
            assert_eq!(layers.problems(), []);
            let settings = Settings::from_layers(&layers);
            assert_eq!(settings.server.validate(), Ok(()), "{} = {smallest}", key.name);
            assert_eq!(settings.log_defaults.check(), Ok(()), "{} = {smallest}", key.name);
        }
    }
}
