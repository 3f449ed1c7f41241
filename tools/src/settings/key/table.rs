//! Every setting.

use pyralog_log::limits::TIER_CACHE_BYTES_MIN;
use pyralog_seq::scarab;
use pyralog_wire::limits as wire;

use super::{Key, Kind};

/// Largest frame of the protocol: no byte budget of a connection or shard may be below it.
const FRAME_BYTES: u64 = wire::FRAME_BYTES_MAX as u64;

/// A whole frame beside a small answer for each request that a connection may have in flight by
/// default; with more credit the server asks for more.
const OUTBOX_BYTES_MIN: u64 =
    FRAME_BYTES + wire::CREDIT_REQUESTS as u64 * wire::SMALL_REPLY_BYTES_MAX as u64;
const CREDIT_REQUESTS_MAX: u64 = wire::CREDIT_REQUESTS_MAX as u64;
const PARTITIONS_MAX: u64 = wire::PARTITIONS_MAX as u64;
const DAY_NS: u64 = 86_400_000_000_000;

/// Every key, in the order in which it is printed.
pub(crate) const KEYS: &[Key] = &[
    Key {
        name: "server.node_name",
        kind: Kind::Text { bytes_min: 1, bytes_max: 255 },
        default: "pyralog",
        doc: &["Name of this node, for people: it appears in logs, metrics and `pyralog status`."],
    },
    Key {
        name: "server.node_id",
        kind: Kind::Integer { min: 0, max: (1 << 53) - 1 },
        default: "0",
        doc: &[
            "Number that the data directory must belong to. 0 = the one stored there, or a new one.",
        ],
    },
    Key {
        name: "server.cluster_id",
        kind: Kind::Integer { min: 0, max: (1 << 53) - 1 },
        default: "0",
        doc: &[
            "Cluster that the data directory must belong to: the same for all servers that issue ids of",
            "one cluster. 0 = the one stored there, or a new one.",
        ],
    },
    Key {
        name: "server.role",
        kind: Kind::Choice(&["all", "pyramid", "obelisk"]),
        default: "all",
        doc: &[
            "\"pyramid\" = stores records, \"obelisk\" = issues ids and numbers of counters and stores",
            "no records, \"all\" = both.",
        ],
    },
    Key {
        name: "server.data_dir",
        kind: Kind::Path,
        default: "pyralog-data",
        doc: &[
            "Directory of all data, made if missing; relative to where `pyralog serve` is started.",
            "ext4 or xfs on a local disk. One running server per directory.",
        ],
    },
    Key {
        name: "server.memory_only",
        kind: Kind::Flag,
        default: "false",
        doc: &["Keep everything in memory and write nothing: a cache with the same API."],
    },
    Key {
        name: "server.max_memory",
        kind: Kind::Size { min: wire::MEMORY_BYTES_MIN, max: wire::MEMORY_BYTES_MAX },
        default: "4GiB",
        doc: &["Bytes of records that a memory-only server keeps before the oldest are dropped."],
    },
    Key {
        name: "server.listen",
        kind: Kind::Address { off: false },
        default: "127.0.0.1:7400",
        doc: &[
            "Native protocol. Shard i listens on this port + 1 + i as well. Port 0 = any free ports.",
        ],
    },
    Key {
        name: "server.advertised",
        kind: Kind::Host,
        default: "",
        doc: &[
            "Host that clients are told to connect to, when it differs from the one they used",
            "(behind NAT or in a container). Empty = the one they used.",
        ],
    },
    Key {
        name: "server.insecure",
        kind: Kind::Flag,
        default: "false",
        doc: &[
            "Serve other machines without accounts and TLS, also over HTTP and Kafka's protocol.",
        ],
    },
    Key {
        name: "server.shards",
        kind: Kind::Integer { min: 0, max: 256 },
        default: "0",
        doc: &[
            "Executors, one per core, nothing shared between them. 0 = one per processor.",
            "May change between restarts.",
        ],
    },
    Key {
        name: "server.pin",
        kind: Kind::Flag,
        default: "true",
        doc: &["Bind each executor to a processor. Turn off when the machine is shared."],
    },
    Key {
        name: "server.spin",
        kind: Kind::Duration { min_ns: 0, max_ns: 10_000_000 },
        default: "50us",
        doc: &[
            "How long an idle executor looks for work before it sleeps, at most 10ms. More = lower",
            "latency and a processor that is never idle.",
        ],
    },
    Key {
        name: "ids.slots",
        kind: Kind::Slots,
        default: "0-1023",
        doc: &[
            "Slots of the cluster from which this server issues ids. Two servers of a cluster must not",
            "share one: with a second server give each its own, such as 0-511 and 512-1023.",
        ],
    },
    Key {
        name: "ids.not_before",
        kind: Kind::Integer { min: 0, max: scarab::EXHAUSTED_UNIX_MS },
        default: "0",
        doc: &[
            "Issue no id with a time before this, in milliseconds since 1970. Set it above the high-water",
            "mark of another server when taking over its slots (`pyralog obelisk stat` shows it).",
        ],
    },
    Key {
        name: "ids.accept_clock",
        kind: Kind::Flag,
        default: "false",
        doc: &[
            "Trust the clock at the start although it is more than 30 days ahead of the last id.",
        ],
    },
    Key {
        name: "integrity.checkpoint_interval",
        kind: Kind::Duration { min_ns: 10_000_000, max_ns: 3_600_000_000_000 },
        default: "1s",
        doc: &[
            "How often a partition of a log with proofs makes a checkpoint, if it has grown. Costs two",
            "syncs and a signature; records behind the newest one cannot be proven yet.",
        ],
    },
    Key {
        name: "http.listen",
        kind: Kind::Address { off: true },
        default: "127.0.0.1:7480",
        doc: &[
            "Metrics, health (/metrics /healthz /readyz /status) and records (/logs), or \"off\".",
        ],
    },
    Key {
        name: "kafka.listen",
        kind: Kind::Address { off: true },
        default: "127.0.0.1:9092",
        doc: &[
            "Where Kafka's clients connect, or \"off\". If something else listens at the default address,",
            "the server starts without. Other machines need accounts and TLS, or server.insecure.",
        ],
    },
    Key {
        name: "kafka.advertised",
        kind: Kind::HostPort,
        default: "",
        doc: &[
            "\"host:port\" that Kafka's clients are told to connect to. Empty = the address by which each",
            "has reached the server, which is right unless a port is forwarded to another one.",
            "In a cluster, empty = the host of the listener or of the node.",
        ],
    },
    Key {
        name: "kafka.core_ports",
        kind: Kind::Flag,
        default: "false",
        doc: &[
            "Make each shard a broker, so that no record changes cores. Clients must reach a port for",
            "each: shard i has the port 1 + i above that of kafka.listen, and of kafka.advertised.",
        ],
    },
    Key {
        name: "kafka.create_topics",
        kind: Kind::Flag,
        default: "true",
        doc: &["Make a log when a client of Kafka first asks for a topic that does not exist."],
    },
    Key {
        name: "kafka.session_timeout",
        kind: Kind::Duration { min_ns: 1_000_000_000, max_ns: 1_800_000_000_000 },
        default: "45s",
        doc: &[
            "After such a silence others take over the partitions of a member, if the server assigns",
            "them: with group.protocol=consumer, consume --split, and in share groups.",
        ],
    },
    Key {
        name: "redis.listen",
        kind: Kind::Address { off: true },
        default: "127.0.0.1:6379",
        doc: &[
            "Where Redis' clients connect, or \"off\". If something else listens at the default address,",
            "the server starts without. Other machines need accounts and TLS, or server.insecure.",
        ],
    },
    Key {
        name: "redis.core_ports",
        kind: Kind::Flag,
        default: "false",
        doc: &[
            "Make each shard a node for clients of a cluster, so that no command changes cores. Shard i",
            "has the port 1 + i above that of redis.listen.",
        ],
    },
    Key {
        name: "tls.certificate",
        kind: Kind::File,
        default: "",
        doc: &["PEM file with the certificate and its chain. Empty = that of `pyralog tls init`."],
    },
    Key {
        name: "tls.key",
        kind: Kind::File,
        default: "",
        doc: &["PEM file with its private key."],
    },
    Key {
        name: "tls.client_ca",
        kind: Kind::File,
        default: "",
        doc: &[
            "PEM file with the authorities of client certificates, whose common name is an account.",
            "Empty = clients show none. For `pyralog tls issue`, name tls/ca.pem of the data directory.",
        ],
    },
    Key {
        name: "encryption.keys",
        kind: Kind::File,
        default: "",
        doc: &["Folder with a file for each master key. Keep it apart from data and backups."],
    },
    Key {
        name: "encryption.command",
        kind: Kind::File,
        default: "",
        doc: &["In its place: a program that prints the master key which its argument names."],
    },
    Key {
        name: "encryption.default",
        kind: Kind::File,
        default: "",
        doc: &["Name of the master key of all new logs. Empty = only those made with --encrypt."],
    },
    Key {
        name: "memory.io_bytes",
        kind: Kind::Size { min: 1 << 20, max: 64 << 30 },
        default: "256MiB",
        doc: &["Buffers for direct I/O, taken at the start; the tail caches live in them."],
    },
    Key {
        name: "memory.in_flight_bytes_max",
        kind: Kind::Size { min: 2 * FRAME_BYTES, max: wire::MEMORY_BYTES_MAX },
        default: "128MiB",
        doc: &[
            "Appends being processed. When it is used up, the server answers `busy` and clients wait.",
        ],
    },
    Key {
        name: "memory.unwritten_bytes_max",
        kind: Kind::Size { min: 0, max: wire::MEMORY_BYTES_MAX },
        default: "0",
        doc: &[
            "Records that were acknowledged from memory and are not written yet. When it is used up,",
            "appends at `memory` go at the rate of the disk. 0 = an eighth of the memory of the machine",
            "or container, at most 8 GiB, split over the shards.",
        ],
    },
    Key {
        name: "memory.fetched_bytes_max",
        kind: Kind::Size { min: FRAME_BYTES, max: wire::MEMORY_BYTES_MAX },
        default: "144MiB",
        doc: &["Records on their way to slow readers."],
    },
    Key {
        name: "memory.tail_bytes",
        kind: Kind::Size { min: 1 << 20, max: wire::MEMORY_BYTES_MAX },
        default: "128MiB",
        doc: &[
            "Newest records of all partitions, kept to serve readers at the tail without the disk.",
        ],
    },
    Key {
        name: "memory.memory_log_bytes_max",
        kind: Kind::Size { min: 0, max: wire::MEMORY_BYTES_MAX },
        default: "4GiB",
        doc: &["Records of all memory logs together (of the whole node, not per shard)."],
    },
    Key {
        name: "limits.connections_max",
        kind: Kind::Integer { min: 1, max: 65_536 },
        default: "1024",
        doc: &["Connections of each shard."],
    },
    Key {
        name: "limits.credit_requests",
        kind: Kind::Integer { min: 1, max: CREDIT_REQUESTS_MAX },
        default: "256",
        doc: &["Requests that one connection may have in flight."],
    },
    Key {
        name: "limits.credit_bytes",
        kind: Kind::Size { min: FRAME_BYTES, max: 1 << 32 },
        default: "32MiB",
        doc: &["Bytes that one connection may have in flight."],
    },
    Key {
        name: "limits.outbox_bytes_max",
        kind: Kind::Size { min: OUTBOX_BYTES_MIN, max: 1 << 32 },
        default: "36MiB",
        doc: &["Answers waiting for one connection before its requests wait."],
    },
    Key {
        name: "limits.handshake_timeout",
        kind: Kind::Duration { min_ns: 1, max_ns: DAY_NS },
        default: "10s",
        doc: &["Time from accept to a complete handshake."],
    },
    Key {
        name: "limits.idle_timeout",
        kind: Kind::Duration { min_ns: 1, max_ns: DAY_NS },
        default: "5min",
        doc: &["Silence after which a connection is closed."],
    },
    Key {
        name: "limits.frame_timeout",
        kind: Kind::Duration { min_ns: 1, max_ns: DAY_NS },
        default: "1min",
        doc: &["Time within which a request that has begun must be complete."],
    },
    Key {
        name: "limits.shutdown_grace",
        kind: Kind::Duration { min_ns: 1, max_ns: DAY_NS },
        default: "5s",
        doc: &["How long a stop waits for clients to take their last answers."],
    },
    Key {
        name: "cluster.listen",
        kind: Kind::Address { off: false },
        default: "127.0.0.1:7500",
        doc: &[
            "Where the node listens for other nodes of its cluster; shard i also listens on the port",
            "1 + i above. Port 0 takes free ones, the first of them again at the next start. Nodes",
            "prove who they are, and encrypt what they say.",
        ],
    },
    Key {
        name: "cluster.advertised",
        kind: Kind::Host,
        default: "",
        doc: &[
            "Host name or IP address at which other nodes connect. Empty = that of cluster.listen.",
        ],
    },
    Key {
        name: "cluster.seeds",
        kind: Kind::List { items_min: 0, items_max: 256 },
        default: "",
        doc: &[
            "Where to look for members that are unreachable, as host:port of their cluster.listen.",
            "Needed only if a majority of the nodes changes its addresses at once.",
        ],
    },
    Key {
        name: "cluster.rack",
        kind: Kind::Text { bytes_min: 0, bytes_max: 255 },
        default: "",
        doc: &[
            "What the node shares a power supply or a switch with: replicas are spread over racks.",
        ],
    },
    Key {
        name: "cluster.beat",
        kind: Kind::Duration { min_ns: 1_000_000, max_ns: 60_000_000_000 },
        default: "150ms",
        doc: &["Time between two signs of life. The same on all nodes."],
    },
    Key {
        name: "cluster.silence",
        kind: Kind::Duration { min_ns: 1_000_000_000, max_ns: 600_000_000_000 },
        default: "1s",
        doc: &[
            "A node that has not answered for so long counts as silent, and others take over what it",
            "leads. A process that ends is noticed at once. At least six beats.",
        ],
    },
    Key {
        name: "housekeeping.interval",
        kind: Kind::Duration { min_ns: 10_000_000, max_ns: DAY_NS },
        default: "1min",
        doc: &[
            "Time between two rounds through the partitions of a core. `log alter` starts one at once.",
        ],
    },
    Key {
        name: "housekeeping.io_bytes_per_second",
        kind: Kind::Size { min: 1 << 20, max: wire::MEMORY_BYTES_MAX },
        default: "64MiB",
        doc: &["Bytes per second that background work reads and writes on each core."],
    },
    Key {
        name: "scrub.bytes_per_second",
        kind: Kind::Size { min: 0, max: wire::MEMORY_BYTES_MAX },
        default: "8MiB",
        doc: &["Bytes per second to read on each core. 0 = off."],
    },
    Key {
        name: "tier.url",
        kind: Kind::Url,
        default: "",
        doc: &[
            "Where closed segments of tiered logs go: \"file:///path\", \"s3://bucket/prefix\",",
            "\"gs://bucket/prefix\" or \"az://container/prefix\". Credentials come from the variables",
            "that the tools of each provider use (AWS_*, GOOGLE_*, AZURE_*). Empty = no object store.",
        ],
    },
    Key {
        name: "tier.endpoint",
        kind: Kind::Url,
        default: "",
        doc: &[
            "Another server that speaks the protocol of tier.url: \"http://127.0.0.1:9000\".",
            "Empty = the provider's own.",
        ],
    },
    Key {
        name: "tier.cache_bytes",
        kind: Kind::Size { min: TIER_CACHE_BYTES_MIN, max: wire::MEMORY_BYTES_MAX },
        default: "64MiB",
        doc: &["Memory of each shard for data read from the object store."],
    },
    Key {
        name: "tier.accept_copy",
        kind: Kind::Flag,
        default: "false",
        doc: &[
            "Let a copied data directory take over the objects of the original.",
            "The original must never run with that store again.",
        ],
    },
    Key {
        name: "compaction.memory_bytes",
        kind: Kind::Size { min: 1 << 20, max: wire::MEMORY_BYTES_MAX },
        default: "64MiB",
        doc: &["Memory for keys on each core, 32 bytes each; more keys take more passes."],
    },
    Key {
        name: "compaction.dirty_percent",
        kind: Kind::Integer { min: 0, max: 100 },
        default: "50",
        doc: &["Share of the closed segments that must be new before a partition is compacted."],
    },
    Key {
        name: "logs.partitions",
        kind: Kind::Integer { min: 1, max: PARTITIONS_MAX },
        default: "4",
        doc: &["Partitions of a new log: how many cores can work on it at once."],
    },
    Key {
        name: "logs.durability",
        kind: Kind::Choice(&["synced", "written", "memory"]),
        default: "synced",
        doc: &[
            "When an append is acknowledged: \"synced\" = on stable storage (survives power loss),",
            "\"written\" = in the file (survives the process), \"memory\" = in RAM.",
        ],
    },
    Key {
        name: "logs.segment_bytes",
        kind: Kind::Size { min: wire::SEGMENT_BYTES_MIN, max: wire::SEGMENT_BYTES_MAX },
        default: "1GiB",
        doc: &["Size of the files that a partition is cut into, a multiple of 4KiB."],
    },
    Key {
        name: "observability.log_level",
        kind: Kind::Choice(&["error", "warn", "info", "debug", "trace"]),
        default: "info",
        doc: &["Least severe log lines that are printed: error, warn, info, debug or trace."],
    },
    Key {
        name: "observability.log_format",
        kind: Kind::Choice(&["text", "json"]),
        default: "text",
        doc: &["\"text\" for people or \"json\" (one object per line) for a collector."],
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
        doc: &["How long to wait for a server and for each answer."],
    },
    Key {
        name: "client.tls",
        kind: Kind::Flag,
        default: "false",
        doc: &["Use TLS, with the authorities of the system. The next three settings imply TLS."],
    },
    Key {
        name: "client.ca",
        kind: Kind::File,
        default: "",
        doc: &["PEM file with the authorities to trust instead of those of the system."],
    },
    Key {
        name: "client.certificate",
        kind: Kind::File,
        default: "",
        doc: &["PEM file with a client certificate, as `pyralog tls issue` writes it."],
    },
    Key {
        name: "client.key",
        kind: Kind::File,
        default: "",
        doc: &["PEM file with its private key."],
    },
    Key {
        name: "query.max_memory",
        kind: Kind::Size { min: 64 << 20, max: 1 << 40 },
        default: "1GiB",
        doc: &["Memory of a query. One that needs more goes on in temporary files."],
    },
    Key {
        name: "query.max_time",
        kind: Kind::Duration { min_ns: 0, max_ns: DAY_NS },
        default: "0s",
        doc: &["Longest time of a query. 0s = no limit."],
    },
    Key {
        name: "query.max_rows",
        kind: Kind::Integer { min: 0, max: (1 << 53) - 1 },
        default: "0",
        doc: &["Most rows of an answer. 0 = no limit."],
    },
    Key {
        name: "query.max_bytes",
        kind: Kind::Size { min: 0, max: 1 << 40 },
        default: "0",
        doc: &["Most bytes of an answer of `pyralog sql --serve`. 0 = no limit."],
    },
    Key {
        name: "query.max_queries",
        kind: Kind::Integer { min: 1, max: 1024 },
        default: "4",
        doc: &["Queries at a time of `pyralog sql --serve`. Each may use query.max_memory."],
    },
];
