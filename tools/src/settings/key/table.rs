//! The definitions of all settings, in the order in which they are printed.

use pyralog_log::limits::TIER_CACHE_BYTES_MIN;
use pyralog_seq::scarab;
use pyralog_wire::limits as wire;

use super::{CREDIT_REQUESTS_MAX, DAY_NS, FRAME_BYTES, OUTBOX_BYTES_MIN, PARTITIONS_MAX};
use super::{Key, Kind};

pub(crate) const KEYS: &[Key] = &[
    Key {
        name: "server.node_name",
        kind: Kind::Text { bytes_min: 1, bytes_max: 255 },
        default: "pyralog",
        doc: &[
            "Human-readable name of this node. It appears in logs, metrics and `pyralog status`.",
        ],
    },
    Key {
        name: "server.node_id",
        kind: Kind::Integer { min: 0, max: (1 << 53) - 1 },
        default: "0",
        doc: &[
            "Node id that the data directory must have. 0 = use the stored id, or generate one.",
        ],
    },
    Key {
        name: "server.cluster_id",
        kind: Kind::Integer { min: 0, max: (1 << 53) - 1 },
        default: "0",
        doc: &[
            "Cluster id that the data directory must have. Use the same value on all servers that issue",
            "ids for one cluster. 0 = use the stored id, or generate one.",
        ],
    },
    Key {
        name: "server.role",
        kind: Kind::Choice(&["all", "pyramid", "obelisk"]),
        default: "all",
        doc: &[
            "\"pyramid\" = stores records, \"obelisk\" = issues ids and counter values but stores",
            "no records, \"all\" = both.",
        ],
    },
    Key {
        name: "server.data_dir",
        kind: Kind::Path,
        default: "pyralog-data",
        doc: &[
            "Data directory, created if missing. Relative to the working directory of `pyralog \
             serve`.",
            "Use ext4 or xfs on a local disk. Only one running server can use a directory.",
        ],
    },
    Key {
        name: "server.memory_only",
        kind: Kind::Flag,
        default: "false",
        doc: &["Keep all data in memory and write nothing to disk: a cache with the same API."],
    },
    Key {
        name: "server.max_memory",
        kind: Kind::Size { min: wire::MEMORY_BYTES_MIN, max: wire::MEMORY_BYTES_MAX },
        default: "4GiB",
        doc: &["Bytes of records that a memory-only server keeps. Above this size, it drops the \
             oldest."],
    },
    Key {
        name: "server.listen",
        kind: Kind::Address { off: false },
        default: "127.0.0.1:7400",
        doc: &[
            "Native protocol address. Shard i also listens on port + 1 + i. Port 0 = any free ports.",
        ],
    },
    Key {
        name: "server.advertised",
        kind: Kind::Host,
        default: "",
        doc: &[
            "Host that clients are told to connect to. Set it if it differs from the host that \
             they",
            "first connected to (behind NAT or in a container). Empty = the host that they used.",
        ],
    },
    Key {
        name: "server.insecure",
        kind: Kind::Flag,
        default: "false",
        doc: &["Serve other hosts without accounts and TLS, including over HTTP and the Kafka \
             protocol."],
    },
    Key {
        name: "server.shards",
        kind: Kind::Integer { min: 0, max: 256 },
        default: "0",
        doc: &[
            "Number of shards: shared-nothing executors, one per core. 0 = one per CPU.",
            "The number may change between restarts.",
        ],
    },
    Key {
        name: "server.pin",
        kind: Kind::Flag,
        default: "true",
        doc: &["Pin each executor to a CPU. Turn this off if the host is shared."],
    },
    Key {
        name: "server.spin",
        kind: Kind::Duration { min_ns: 0, max_ns: 10_000_000 },
        default: "50us",
        doc: &[
            "Time that an idle executor polls for work before it sleeps, at most 10ms. Higher \
             values",
            "reduce latency but keep the CPU busy.",
        ],
    },
    Key {
        name: "ids.slots",
        kind: Kind::Slots,
        default: "0-1023",
        doc: &[
            "Id slots from which this server issues ids. Servers of one cluster must not share a",
            "slot: give each server its own range, such as 0-511 and 512-1023.",
        ],
    },
    Key {
        name: "ids.not_before",
        kind: Kind::Integer { min: 0, max: scarab::EXHAUSTED_UNIX_MS },
        default: "0",
        doc: &[
            "Earliest timestamp of issued ids, in Unix milliseconds. To take over the id slots of",
            "another server, set it above that server's high-water mark (see `pyralog obelisk \
             stat`).",
        ],
    },
    Key {
        name: "ids.accept_clock",
        kind: Kind::Flag,
        default: "false",
        doc: &[
            "Trust the clock at startup even if it is more than 30 days ahead of the last issued \
             id.",
        ],
    },
    Key {
        name: "integrity.checkpoint_interval",
        kind: Kind::Duration { min_ns: 10_000_000, max_ns: 3_600_000_000_000 },
        default: "1s",
        doc: &[
            "Checkpoint interval for a growing partition of a log with proofs. A checkpoint costs two",
            "fsyncs and a signature. Records after the newest checkpoint cannot be proven yet.",
        ],
    },
    Key {
        name: "http.listen",
        kind: Kind::Address { off: true },
        default: "127.0.0.1:7480",
        doc: &["Address for metrics, health (/metrics /healthz /readyz /status) and /logs, or \
             \"off\"."],
    },
    Key {
        name: "kafka.listen",
        kind: Kind::Address { off: true },
        default: "127.0.0.1:9092",
        doc: &[
            "Address for Kafka clients, or \"off\". If the default address is already in use, the server",
            "starts without this listener. Other hosts need accounts and TLS, or server.insecure.",
        ],
    },
    Key {
        name: "kafka.advertised",
        kind: Kind::HostPort,
        default: "",
        doc: &[
            "\"host:port\" that Kafka clients are told to connect to. Empty = the address that the client",
            "used to reach the server, which is correct unless the port is forwarded to another \
             port.",
            "In a cluster, empty = the host of the listener or of the node.",
        ],
    },
    Key {
        name: "kafka.core_ports",
        kind: Kind::Flag,
        default: "false",
        doc: &[
            "Make each shard a broker, so that records do not move between cores. Clients must reach",
            "every shard: shard i uses port + 1 + i, for both kafka.listen and kafka.advertised.",
        ],
    },
    Key {
        name: "kafka.create_topics",
        kind: Kind::Flag,
        default: "true",
        doc: &["Create a log when a Kafka client first requests a topic that does not exist."],
    },
    Key {
        name: "kafka.session_timeout",
        kind: Kind::Duration { min_ns: 1_000_000_000, max_ns: 1_800_000_000_000 },
        default: "45s",
        doc: &[
            "Time without a heartbeat after which a member's partitions are reassigned. Applies to",
            "server-side assignment: group.protocol=consumer, consume --split and share groups.",
        ],
    },
    Key {
        name: "redis.listen",
        kind: Kind::Address { off: true },
        default: "127.0.0.1:6379",
        doc: &[
            "Address for Redis clients, or \"off\". If the default address is already in use, the server",
            "starts without this listener. Other hosts need accounts and TLS, or server.insecure.",
        ],
    },
    Key {
        name: "redis.core_ports",
        kind: Kind::Flag,
        default: "false",
        doc: &[
            "Present each shard as a node to Redis Cluster clients, so that commands do not move",
            "between cores. Shard i uses the port of redis.listen + 1 + i.",
        ],
    },
    Key {
        name: "tls.certificate",
        kind: Kind::File,
        default: "",
        doc: &[
            "PEM file with the certificate and its chain. Empty = the one from `pyralog tls init`.",
        ],
    },
    Key {
        name: "tls.key",
        kind: Kind::File,
        default: "",
        doc: &["PEM file with the private key of the certificate."],
    },
    Key {
        name: "tls.client_ca",
        kind: Kind::File,
        default: "",
        doc: &[
            "PEM file with the CAs for client certificates. A client's common name is its account \
             name.",
            "Empty = no client certificates. For `pyralog tls issue`, use DATA_DIR/tls/ca.pem.",
        ],
    },
    Key {
        name: "encryption.keys",
        kind: Kind::File,
        default: "",
        doc: &[
            "Directory with one file per master key. Keep it separate from the data and backups.",
        ],
    },
    Key {
        name: "encryption.command",
        kind: Kind::File,
        default: "",
        doc: &[
            "Alternative to encryption.keys: a program that prints the key named by its argument.",
        ],
    },
    Key {
        name: "encryption.default",
        kind: Kind::File,
        default: "",
        doc: &["Name of the master key for all new logs. Empty = encrypt only logs created with \
             --encrypt."],
    },
    Key {
        name: "memory.io_bytes",
        kind: Kind::Size { min: 1 << 20, max: 64 << 30 },
        default: "256MiB",
        doc: &["Buffers for direct I/O, allocated at startup. They also hold the tail caches."],
    },
    Key {
        name: "memory.in_flight_bytes_max",
        kind: Kind::Size { min: 2 * FRAME_BYTES, max: wire::MEMORY_BYTES_MAX },
        default: "128MiB",
        doc: &[
            "Budget for appends in progress. When it is full, the server returns `busy`; clients wait.",
        ],
    },
    Key {
        name: "memory.unwritten_bytes_max",
        kind: Kind::Size { min: 0, max: wire::MEMORY_BYTES_MAX },
        default: "0",
        doc: &[
            "Budget for records that were acknowledged from memory but are not yet written. When it is",
            "full, appends with `memory` durability slow to the speed of the disk. 0 = one eighth of",
            "the memory of the host or container, at most 8 GiB, divided among the shards.",
        ],
    },
    Key {
        name: "memory.fetched_bytes_max",
        kind: Kind::Size { min: FRAME_BYTES, max: wire::MEMORY_BYTES_MAX },
        default: "144MiB",
        doc: &["Budget for fetched records that are waiting to be sent to slow readers."],
    },
    Key {
        name: "memory.tail_bytes",
        kind: Kind::Size { min: 1 << 20, max: wire::MEMORY_BYTES_MAX },
        default: "128MiB",
        doc: &[
            "Cache for the newest records of all partitions. It serves tail reads without disk \
             I/O.",
        ],
    },
    Key {
        name: "memory.memory_log_bytes_max",
        kind: Kind::Size { min: 0, max: wire::MEMORY_BYTES_MAX },
        default: "4GiB",
        doc: &["Budget for the records of all in-memory logs (for the whole node, not per shard)."],
    },
    Key {
        name: "limits.connections_max",
        kind: Kind::Integer { min: 1, max: 65_536 },
        default: "1024",
        doc: &["Maximum number of connections per shard."],
    },
    Key {
        name: "limits.credit_requests",
        kind: Kind::Integer { min: 1, max: CREDIT_REQUESTS_MAX },
        default: "256",
        doc: &["Maximum number of requests that one connection may have in flight."],
    },
    Key {
        name: "limits.credit_bytes",
        kind: Kind::Size { min: FRAME_BYTES, max: 1 << 32 },
        default: "32MiB",
        doc: &["Maximum number of bytes that one connection may have in flight."],
    },
    Key {
        name: "limits.outbox_bytes_max",
        kind: Kind::Size { min: OUTBOX_BYTES_MIN, max: 1 << 32 },
        default: "36MiB",
        doc: &[
            "Bytes of responses that may be queued for one connection before its requests must \
             wait.",
        ],
    },
    Key {
        name: "limits.handshake_timeout",
        kind: Kind::Duration { min_ns: 1, max_ns: DAY_NS },
        default: "10s",
        doc: &["Time allowed for the handshake after a connection is accepted."],
    },
    Key {
        name: "limits.idle_timeout",
        kind: Kind::Duration { min_ns: 1, max_ns: DAY_NS },
        default: "5min",
        doc: &["Idle time after which a connection is closed."],
    },
    Key {
        name: "limits.frame_timeout",
        kind: Kind::Duration { min_ns: 1, max_ns: DAY_NS },
        default: "1min",
        doc: &["Time allowed to receive the rest of a request after its first bytes arrive."],
    },
    Key {
        name: "limits.shutdown_grace",
        kind: Kind::Duration { min_ns: 1, max_ns: DAY_NS },
        default: "5s",
        doc: &["Time that a shutdown waits for clients to read their last responses."],
    },
    Key {
        name: "cluster.listen",
        kind: Kind::Address { off: false },
        default: "127.0.0.1:7500",
        doc: &[
            "Address for connections from other nodes of the cluster. Shard i also listens on",
            "port + 1 + i. Port 0 = any free ports; the first port is reused at the next start.",
            "Nodes authenticate each other and encrypt their traffic.",
        ],
    },
    Key {
        name: "cluster.advertised",
        kind: Kind::Host,
        default: "",
        doc: &["Host name or IP address that other nodes connect to. Empty = the host of \
             cluster.listen."],
    },
    Key {
        name: "cluster.seeds",
        kind: Kind::List { items_min: 0, items_max: 256 },
        default: "",
        doc: &[
            "Addresses to try when members are unreachable, each the host:port of a \
             cluster.listen.",
            "Needed only if a majority of the nodes change their addresses at the same time.",
        ],
    },
    Key {
        name: "cluster.rack",
        kind: Kind::Text { bytes_min: 0, bytes_max: 255 },
        default: "",
        doc: &[
            "Rack name, for nodes that share a power supply or switch. Replicas are spread over \
             racks.",
        ],
    },
    Key {
        name: "cluster.beat",
        kind: Kind::Duration { min_ns: 1_000_000, max_ns: 60_000_000_000 },
        default: "150ms",
        doc: &["Heartbeat interval. Use the same value on all nodes."],
    },
    Key {
        name: "cluster.silence",
        kind: Kind::Duration { min_ns: 1_000_000_000, max_ns: 600_000_000_000 },
        default: "1s",
        doc: &[
            "Time without a response after which a node counts as unresponsive and others take over as",
            "roles. Must be at least six times cluster.beat. A process exit is detected \
             immediately.",
        ],
    },
    Key {
        name: "housekeeping.interval",
        kind: Kind::Duration { min_ns: 10_000_000, max_ns: DAY_NS },
        default: "1min",
        doc: &[
            "Interval between passes over the partitions of a core. `log alter` triggers a pass.",
        ],
    },
    Key {
        name: "housekeeping.io_bytes_per_second",
        kind: Kind::Size { min: 1 << 20, max: wire::MEMORY_BYTES_MAX },
        default: "64MiB",
        doc: &["Limit on the bytes per second that background work reads and writes, per core."],
    },
    Key {
        name: "scrub.bytes_per_second",
        kind: Kind::Size { min: 0, max: wire::MEMORY_BYTES_MAX },
        default: "8MiB",
        doc: &["Scrubbing read rate in bytes per second, per core. 0 = off."],
    },
    Key {
        name: "tier.url",
        kind: Kind::Url,
        default: "",
        doc: &[
            "Object store for closed segments of tiered logs: \"file:///path\", \
             \"s3://bucket/prefix\",",
            "\"gs://bucket/prefix\" or \"az://container/prefix\". Credentials come from each provider's",
            "usual environment variables (AWS_*, GOOGLE_*, AZURE_*). Empty = no object store.",
        ],
    },
    Key {
        name: "tier.endpoint",
        kind: Kind::Url,
        default: "",
        doc: &[
            "Custom endpoint that implements the protocol of tier.url, such as \
             \"http://127.0.0.1:9000\".",
            "Empty = the provider's endpoint.",
        ],
    },
    Key {
        name: "tier.cache_bytes",
        kind: Kind::Size { min: TIER_CACHE_BYTES_MIN, max: wire::MEMORY_BYTES_MAX },
        default: "64MiB",
        doc: &["Size of each shard's cache for data read from the object store."],
    },
    Key {
        name: "tier.accept_copy",
        kind: Kind::Flag,
        default: "false",
        doc: &[
            "Let a copy of a data directory take over the original's objects in the object store.",
            "The original must never run with that object store again.",
        ],
    },
    Key {
        name: "compaction.memory_bytes",
        kind: Kind::Size { min: 1 << 20, max: wire::MEMORY_BYTES_MAX },
        default: "64MiB",
        doc: &[
            "Compaction's memory for keys, per core, at 32 bytes per key. More keys require more \
             passes.",
        ],
    },
    Key {
        name: "compaction.dirty_percent",
        kind: Kind::Integer { min: 0, max: 100 },
        default: "50",
        doc: &[
            "Percentage of the closed segments that must be new before a partition is compacted.",
        ],
    },
    Key {
        name: "logs.partitions",
        kind: Kind::Integer { min: 1, max: PARTITIONS_MAX },
        default: "4",
        doc: &["Number of partitions of a new log, which is how many cores can work on it in \
             parallel."],
    },
    Key {
        name: "logs.durability",
        kind: Kind::Choice(&["synced", "written", "memory"]),
        default: "synced",
        doc: &[
            "When an append is acknowledged: \"synced\" = on stable storage (survives power loss),",
            "\"written\" = in the file (survives a process crash), \"memory\" = in RAM.",
        ],
    },
    Key {
        name: "logs.segment_bytes",
        kind: Kind::Size { min: wire::SEGMENT_BYTES_MIN, max: wire::SEGMENT_BYTES_MAX },
        default: "1GiB",
        doc: &["Size of a partition's segment files, a multiple of 4KiB."],
    },
    Key {
        name: "observability.log_level",
        kind: Kind::Choice(&["error", "warn", "info", "debug", "trace"]),
        default: "info",
        doc: &["Lowest severity of log lines that are printed: error, warn, info, debug or trace."],
    },
    Key {
        name: "observability.log_format",
        kind: Kind::Choice(&["text", "json"]),
        default: "text",
        doc: &[
            "Log format: \"text\" (human-readable) or \"json\" (one object per line, for a log \
             collector).",
        ],
    },
    Key {
        name: "client.servers",
        kind: Kind::List { items_min: 1, items_max: 64 },
        default: "127.0.0.1:7400",
        doc: &["Servers to try, in this order."],
    },
    Key {
        name: "client.timeout",
        kind: Kind::Duration { min_ns: 1_000_000, max_ns: 3_600_000_000_000 },
        default: "10s",
        doc: &["Timeout for connecting to a server and for each response."],
    },
    Key {
        name: "client.tls",
        kind: Kind::Flag,
        default: "false",
        doc: &[
            "Use TLS with the system's trusted CAs. Any of the next three settings also enables \
             TLS.",
        ],
    },
    Key {
        name: "client.ca",
        kind: Kind::File,
        default: "",
        doc: &["PEM file with the certificate authorities (CAs) to trust instead of the system's."],
    },
    Key {
        name: "client.certificate",
        kind: Kind::File,
        default: "",
        doc: &["PEM file with a client certificate, such as one written by `pyralog tls issue`."],
    },
    Key {
        name: "client.key",
        kind: Kind::File,
        default: "",
        doc: &["PEM file with the private key of the certificate."],
    },
    Key {
        name: "query.max_memory",
        kind: Kind::Size { min: 64 << 20, max: 1 << 40 },
        default: "1GiB",
        doc: &["Memory limit of a query. A query that needs more spills to temporary files."],
    },
    Key {
        name: "query.max_time",
        kind: Kind::Duration { min_ns: 0, max_ns: DAY_NS },
        default: "0s",
        doc: &["Maximum run time of a query. 0s = no limit."],
    },
    Key {
        name: "query.max_rows",
        kind: Kind::Integer { min: 0, max: (1 << 53) - 1 },
        default: "0",
        doc: &["Maximum number of rows in a result. 0 = no limit."],
    },
    Key {
        name: "query.max_bytes",
        kind: Kind::Size { min: 0, max: 1 << 40 },
        default: "0",
        doc: &["Maximum size of a result of `pyralog sql --serve`. 0 = no limit."],
    },
    Key {
        name: "query.max_queries",
        kind: Kind::Integer { min: 1, max: 1024 },
        default: "4",
        doc: &[
            "Maximum concurrent queries of `pyralog sql --serve`. Each may use query.max_memory.",
        ],
    },
];
