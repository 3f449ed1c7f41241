//! The definitions of all settings, in the order in which they are printed.

use pyralog_log::limits::TIER_CACHE_BYTES_MIN;
use pyralog_seq::scarab;
use pyralog_wire::limits as wire;

use super::{CREDIT_REQUESTS_MAX, DAY_NS, FRAME_BYTES, OUTBOX_BYTES_MIN, PARTITIONS_MAX};
use super::{Key, Kind};

/// Defines [`KEYS`]. Each entry has a description, a name, a default value and a kind.
macro_rules! keys {
    ($($(#[doc = $doc:literal])+ $name:literal = $default:literal, $kind:expr;)+) => {
        pub(crate) const KEYS: &[Key] = &[$(Key {
            name: $name,
            kind: $kind,
            default: $default,
            doc: &[$($doc.trim_ascii_start()),+],
        }),+];
    };
}

keys! {
    /// Human-readable name of this node. It appears in logs, metrics and `pyralog status`.
    "server.node_name" = "pyralog", Kind::Text { bytes_min: 1, bytes_max: 255 };
    /// Node id that the data directory must have. 0 = use the stored id, or generate one.
    "server.node_id" = "0", Kind::Integer { min: 0, max: (1 << 53) - 1 };
    /// Cluster id that the data directory must have. Use the same value on all servers that issue
    /// ids for one cluster. 0 = use the stored id, or generate one.
    "server.cluster_id" = "0", Kind::Integer { min: 0, max: (1 << 53) - 1 };
    /// "pyramid" = stores records, "obelisk" = issues ids and counter values but stores
    /// no records, "all" = both.
    "server.role" = "all", Kind::Choice(&["all", "pyramid", "obelisk"]);
    /// Data directory, created if missing. Relative to the working directory of `pyralog serve`.
    /// Use ext4 or xfs on a local disk. Only one running server can use a directory.
    "server.data_dir" = "pyralog-data", Kind::Path;
    /// Keep all data in memory and write nothing to disk: a cache with the same API.
    "server.memory_only" = "false", Kind::Flag;
    /// Memory that the logs and key-value spaces of a memory-only server share as they grow.
    "server.max_memory" = "4GiB",
        Kind::Size { min: wire::MEMORY_BYTES_MIN, max: wire::MEMORY_BYTES_MAX };
    /// File with the password of the user "admin", whom a memory-only server creates at every
    /// start. Empty = such a server starts without accounts.
    "server.admin_password_file" = "", Kind::File;
    /// Native protocol address. Shard i also listens on port + 1 + i. Port 0 = any free ports.
    "server.listen" = "127.0.0.1:7400", Kind::Address { off: false };
    /// Host that clients are told to connect to. Set it if it differs from the host that they
    /// first connected to (behind NAT or in a container). Empty = the host that they used.
    "server.advertised" = "", Kind::Host;
    /// Serve other hosts without accounts and TLS, on every protocol.
    "server.insecure" = "false", Kind::Flag;
    /// Number of shards: shared-nothing executors, one per core. 0 = one per CPU.
    /// The number may change between restarts.
    "server.shards" = "0", Kind::Integer { min: 0, max: 256 };
    /// Pin each executor to a CPU. Turn this off if the host is shared.
    "server.pin" = "true", Kind::Flag;
    /// Time that an idle executor polls for work before it sleeps, at most 10ms. Higher values
    /// reduce latency but keep the CPU busy.
    "server.spin" = "50us", Kind::Duration { min_ns: 0, max_ns: 10_000_000 };
    /// Id slots from which this server issues ids. Servers of one cluster must not share a
    /// slot: give each server its own range, such as 0-511 and 512-1023.
    "ids.slots" = "0-1023", Kind::Slots;
    /// Earliest timestamp of issued ids, in Unix milliseconds. To take over the id slots of
    /// another server, set it above that server's high-water mark (see `pyralog obelisk stat`).
    "ids.not_before" = "0", Kind::Integer { min: 0, max: scarab::EXHAUSTED_UNIX_MS };
    /// Trust the clock at startup even if it is more than 30 days ahead of the last issued id.
    "ids.accept_clock" = "false", Kind::Flag;
    /// Checkpoint interval for a growing partition of a log with proofs. A checkpoint costs two
    /// fsyncs and a signature. Records after the newest checkpoint cannot be proven yet.
    "integrity.checkpoint_interval" = "1s",
        Kind::Duration { min_ns: 10_000_000, max_ns: 3_600_000_000_000 };
    /// Address for metrics, health (/metrics /healthz /readyz /status) and /logs, or "off".
    "http.listen" = "127.0.0.1:7480", Kind::Address { off: true };
    /// Address for Kafka clients, or "off". If the default address is already in use, the server
    /// starts without this listener. Other hosts need accounts and TLS, or server.insecure.
    "kafka.listen" = "127.0.0.1:9092", Kind::Address { off: true };
    /// "host:port" that Kafka clients are told to connect to. Empty = the address that the client
    /// used to reach the server, which is correct unless the port is forwarded to another port.
    /// In a cluster, empty = the host of the listener or of the node.
    "kafka.advertised" = "", Kind::HostPort;
    /// Make each shard a broker, so that records do not move between cores. Clients must reach
    /// every shard: shard i uses port + 1 + i, for both kafka.listen and kafka.advertised.
    "kafka.core_ports" = "false", Kind::Flag;
    /// Create a log when a Kafka client first requests a topic that does not exist.
    "kafka.create_topics" = "true", Kind::Flag;
    /// Time without a heartbeat after which a member's partitions are reassigned. Applies to
    /// server-side assignment: group.protocol=consumer, consume --split and share groups.
    "kafka.session_timeout" = "45s",
        Kind::Duration { min_ns: 1_000_000_000, max_ns: 1_800_000_000_000 };
    /// Address for Redis clients, or "off". If the default address is already in use, the server
    /// starts without this listener. Other hosts need accounts and TLS, or server.insecure.
    "redis.listen" = "127.0.0.1:6379", Kind::Address { off: true };
    /// Present each shard as a node to Redis Cluster clients, so that commands do not move
    /// between cores. Shard i uses the port of redis.listen + 1 + i.
    "redis.core_ports" = "false", Kind::Flag;
    /// Let Redis Cluster clients connect to a standalone server. A member of a cluster, and a
    /// server with redis.core_ports, always accepts them.
    "redis.cluster_enabled" = "false", Kind::Flag;
    /// Make FLUSHALL empty every key-value space that has a database number, as in Redis. With
    /// false, it empties only the selected space.
    "redis.flush_all_databases" = "true", Kind::Flag;
    /// Eviction policy of the key-value spaces that the server creates for Redis databases. Any
    /// but "refuse" makes them caches, which are kept only in memory.
    "redis.evict" = "refuse", Kind::Choice(&["refuse", "lru", "lfu", "ttl"]);
    /// CPU time after which a script is ended and rolled back. A script blocks its core.
    "redis.script_time_max" = "15s",
        Kind::Duration { min_ns: 10_000_000, max_ns: 600_000_000_000 };
    /// PEM file with the certificate and its chain. Empty = the one from `pyralog tls init`.
    "tls.certificate" = "", Kind::File;
    /// PEM file with the private key of the certificate.
    "tls.key" = "", Kind::File;
    /// PEM file with the CAs for client certificates. A client's common name is its account name.
    /// Empty = no client certificates. For `pyralog tls issue`, use DATA_DIR/tls/ca.pem.
    "tls.client_ca" = "", Kind::File;
    /// Directory with one file per master key. Keep it separate from the data and backups.
    "encryption.keys" = "", Kind::File;
    /// Alternative to encryption.keys: a program that prints the key named by its argument.
    "encryption.command" = "", Kind::File;
    /// Name of the master key for all new logs. Empty = encrypt only logs created with --encrypt.
    "encryption.default" = "", Kind::File;
    /// Budget of the buffers for direct I/O. They also hold the tail caches.
    "memory.io_bytes" = "256MiB", Kind::Size { min: 1 << 20, max: 64 << 30 };
    /// Budget for appends in progress. When it is full, the server returns `busy`; clients wait.
    "memory.in_flight_bytes_max" = "128MiB",
        Kind::Size { min: 2 * FRAME_BYTES, max: wire::MEMORY_BYTES_MAX };
    /// Budget for records that were acknowledged from memory but are not yet written. When it is
    /// full, appends with `memory` durability slow to the speed of the disk. 0 = one eighth of
    /// the memory of the host or container, at most 8 GiB, divided among the shards.
    "memory.unwritten_bytes_max" = "0", Kind::Size { min: 0, max: wire::MEMORY_BYTES_MAX };
    /// Budget for fetched records that are waiting to be sent to slow readers.
    "memory.fetched_bytes_max" = "144MiB",
        Kind::Size { min: FRAME_BYTES, max: wire::MEMORY_BYTES_MAX };
    /// Cache for the newest records of all partitions. It serves tail reads without disk I/O.
    "memory.tail_bytes" = "128MiB", Kind::Size { min: 1 << 20, max: wire::MEMORY_BYTES_MAX };
    /// Size of the journal, a file in which the small synced appends of many partitions share
    /// syncs. It exists only under such a load, and its records also stay in memory.
    "memory.journal_bytes" = "64MiB", Kind::Size { min: 1 << 20, max: 1 << 30 };
    /// Budget for the records of all in-memory logs (for the whole node, not per shard).
    "memory.memory_log_bytes_max" = "4GiB", Kind::Size { min: 0, max: wire::MEMORY_BYTES_MAX };
    /// Maximum number of connections per shard.
    "limits.connections_max" = "1024", Kind::Integer { min: 1, max: 65_536 };
    /// Maximum number of requests that one connection may have in flight.
    "limits.credit_requests" = "256", Kind::Integer { min: 1, max: CREDIT_REQUESTS_MAX };
    /// Maximum number of bytes that one connection may have in flight.
    "limits.credit_bytes" = "32MiB", Kind::Size { min: FRAME_BYTES, max: 1 << 32 };
    /// Bytes of responses that may be queued for one connection before its requests must wait.
    "limits.outbox_bytes_max" = "36MiB", Kind::Size { min: OUTBOX_BYTES_MIN, max: 1 << 32 };
    /// Time allowed for the native or TLS handshake, and for the login if there are accounts.
    "limits.handshake_timeout" = "10s", Kind::Duration { min_ns: 1, max_ns: DAY_NS };
    /// Idle time after which a native connection is closed. Kafka: 10min. Redis: never.
    "limits.idle_timeout" = "5min", Kind::Duration { min_ns: 1, max_ns: DAY_NS };
    /// Time allowed to receive the rest of a native request after its first bytes arrive.
    "limits.frame_timeout" = "1min", Kind::Duration { min_ns: 1, max_ns: DAY_NS };
    /// Time that a shutdown waits for clients to read their last responses.
    "limits.shutdown_grace" = "5s", Kind::Duration { min_ns: 1, max_ns: DAY_NS };
    /// Address for connections from other nodes of the cluster. Shard i also listens on
    /// port + 1 + i. Port 0 = any free ports; the first port is reused at the next start.
    /// Nodes authenticate each other and encrypt their traffic.
    "cluster.listen" = "127.0.0.1:7500", Kind::Address { off: false };
    /// Host name or IP address that other nodes connect to. Empty = the host of cluster.listen.
    "cluster.advertised" = "", Kind::Host;
    /// Addresses to try when members are unreachable, each the host:port of a cluster.listen.
    /// Needed only if a majority of the nodes change their addresses at the same time.
    "cluster.seeds" = "", Kind::List { items_min: 0, items_max: 256 };
    /// Rack name, for nodes that share a power supply or switch. Replicas are spread over racks.
    "cluster.rack" = "", Kind::Text { bytes_min: 0, bytes_max: 255 };
    /// Return the leadership of partitions to their preferred nodes when the nodes lead unequal
    /// shares. Use the same value on all nodes.
    "cluster.balance_leaders" = "true", Kind::Flag;
    /// Duration of an obelisk node's lease on its id slots, which is about how long the node
    /// issues ids without a quorum of storage nodes. Use the same value on all nodes.
    "cluster.id_lease" = "1d", Kind::Duration { min_ns: 10_000_000_000, max_ns: 30 * DAY_NS };
    /// Heartbeat interval. Use the same value on all nodes.
    "cluster.beat" = "150ms", Kind::Duration { min_ns: 1_000_000, max_ns: 60_000_000_000 };
    /// Time without a response after which a node counts as unresponsive and others take over as
    /// roles. Must be at least six times cluster.beat. A process exit is detected immediately.
    "cluster.silence" = "1s", Kind::Duration { min_ns: 1_000_000_000, max_ns: 600_000_000_000 };
    /// Interval between passes over the partitions of a core. `log alter` triggers a pass.
    "housekeeping.interval" = "1min", Kind::Duration { min_ns: 10_000_000, max_ns: DAY_NS };
    /// Limit on the bytes per second that background work reads and writes, per core.
    "housekeeping.io_bytes_per_second" = "64MiB",
        Kind::Size { min: 1 << 20, max: wire::MEMORY_BYTES_MAX };
    /// Time after its last append from which a closed segment is compressed.
    "housekeeping.compression_delay" = "1min", Kind::Duration { min_ns: 0, max_ns: 3650 * DAY_NS };
    /// Scrubbing read rate in bytes per second, per core. 0 = off.
    "scrub.bytes_per_second" = "8MiB", Kind::Size { min: 0, max: wire::MEMORY_BYTES_MAX };
    /// Object store for closed segments of tiered logs: "file:///path", "s3://bucket/prefix",
    /// "gs://bucket/prefix" or "az://container/prefix". Credentials come from each provider's
    /// usual environment variables (AWS_*, GOOGLE_*, AZURE_*). Empty = no object store.
    "tier.url" = "", Kind::Url;
    /// Custom endpoint that implements the protocol of tier.url, such as "http://127.0.0.1:9000".
    /// Empty = the provider's endpoint.
    "tier.endpoint" = "", Kind::Url;
    /// Size of each shard's cache for data read from the object store.
    "tier.cache_bytes" = "64MiB",
        Kind::Size { min: TIER_CACHE_BYTES_MIN, max: wire::MEMORY_BYTES_MAX };
    /// Let a copy of a data directory take over the original's objects in the object store.
    /// The original must never run with that object store again.
    "tier.accept_copy" = "false", Kind::Flag;
    /// Compaction's memory for keys, per core, at 32 bytes per key. More keys require more passes.
    "compaction.memory_bytes" = "64MiB", Kind::Size { min: 1 << 20, max: wire::MEMORY_BYTES_MAX };
    /// Percentage of the closed segments that must be new before a partition is compacted.
    "compaction.dirty_percent" = "50", Kind::Integer { min: 0, max: 100 };
    /// Number of partitions of a new log, which is how many cores can work on it in parallel.
    "logs.partitions" = "4", Kind::Integer { min: 1, max: PARTITIONS_MAX };
    /// When an append is acknowledged: "synced" = on stable storage (survives power loss),
    /// "written" = in the file (survives a process crash), "memory" = in RAM.
    "logs.durability" = "synced", Kind::Choice(&["synced", "written", "memory"]);
    /// Size of a partition's segment files, a multiple of 4KiB.
    "logs.segment_bytes" = "1GiB",
        Kind::Size { min: wire::SEGMENT_BYTES_MIN, max: wire::SEGMENT_BYTES_MAX };
    /// Time for which a new log without compaction or proofs keeps its records. 0 = forever.
    "logs.retention" = "0s", Kind::Duration { min_ns: 0, max_ns: 36_500 * DAY_NS };
    /// Size to which each partition of such a log is limited. 0 = no limit.
    "logs.retention_bytes" = "0", Kind::Size { min: 0, max: wire::RETENTION_BYTES_MAX };
    /// Lowest severity of log lines that are printed: error, warn, info, debug or trace.
    "observability.log_level" = "info", Kind::Choice(&["error", "warn", "info", "debug", "trace"]);
    /// Log format: "text" (human-readable) or "json" (one object per line, for a log collector).
    "observability.log_format" = "text", Kind::Choice(&["text", "json"]);
    /// Servers to try, in this order.
    "client.servers" = "127.0.0.1:7400", Kind::List { items_min: 1, items_max: 64 };
    /// Timeout for connecting to a server and for each response.
    "client.timeout" = "10s", Kind::Duration { min_ns: 1_000_000, max_ns: 3_600_000_000_000 };
    /// Use TLS with the system's trusted CAs. Any of the next three settings also enables TLS.
    "client.tls" = "false", Kind::Flag;
    /// PEM file with the certificate authorities (CAs) to trust instead of the system's.
    "client.ca" = "", Kind::File;
    /// PEM file with a client certificate, such as one written by `pyralog tls issue`.
    "client.certificate" = "", Kind::File;
    /// PEM file with the private key of the certificate.
    "client.key" = "", Kind::File;
    /// Memory limit of a query. Beyond it, sorts and aggregates spill to disk, and others fail.
    "query.max_memory" = "1GiB", Kind::Size { min: 64 << 20, max: 1 << 40 };
    /// Maximum run time of a query. 0s = no limit.
    "query.max_time" = "0s", Kind::Duration { min_ns: 0, max_ns: DAY_NS };
    /// Maximum number of rows in a result. 0 = no limit.
    "query.max_rows" = "0", Kind::Integer { min: 0, max: (1 << 53) - 1 };
    /// Maximum size of a result of `pyralog sql --serve`. 0 = no limit.
    "query.max_bytes" = "0", Kind::Size { min: 0, max: 1 << 40 };
    /// Maximum concurrent queries of `pyralog sql --serve`. Each may use query.max_memory.
    "query.max_queries" = "4", Kind::Integer { min: 1, max: 1024 };
    /// Absolute paths and object store URLs whose files any SQL user can reference and read.
    "query.file_roots" = "", Kind::List { items_min: 0, items_max: 256 };
    /// Absolute paths and object store URLs under which a query server maintains Iceberg tables.
    "query.iceberg_roots" = "", Kind::List { items_min: 0, items_max: 256 };
    /// Logs and DATABASE/TABLE names that a query server with an account may export to Iceberg.
    "query.iceberg_sources" = "", Kind::List { items_min: 0, items_max: 256 };
    /// Absolute path or object store URL through which query servers share their cache files.
    "query.shared_cache" = "", Kind::Url;
    /// Nice value of queries on the host of a log server. Elsewhere they have normal priority.
    "query.nice" = "15", Kind::Integer { min: 0, max: 19 };
    /// File with the secret that the query servers of a flock share. Required with accounts.
    "query.flock_secret" = "", Kind::File;
    /// A flock distributes a query that reads at least this many records of one log.
    "query.distribute_records" = "1000000", Kind::Integer { min: 0, max: (1 << 53) - 1 };
}
