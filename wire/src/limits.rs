//! The limits of the native protocol, each with its unit and derivation, and their fingerprint.
//!
//! A number received from a peer is checked against one of these limits before it is used as a size.

pub use pyralog_formats::limits::{BATCH_BYTES_MAX, Limit};
use std::time::Duration;

use pyralog_formats::limits::{COMPARED, declare_limits};

/// Oldest protocol version that this build supports.
pub const PROTOCOL_VERSION_MIN: u16 = 1;
/// Newest protocol version that this build supports.
pub const PROTOCOL_VERSION_MAX: u16 = 4;
/// Oldest protocol version whose clients can decode batches with large records.
pub const LARGE_RECORDS_VERSION: u16 = 3;
/// Oldest protocol version whose clients follow the partitioner that a log names.
pub const PARTITIONER_VERSION: u16 = 4;

/// The retry delay that a `Busy` response suggests to the client: a few group commits.
pub const BUSY_RETRY: Duration = Duration::from_millis(20);

const HEADER_LEN: u32 = 32;

/// Maximum size of a frame in bytes.
pub const FRAME_BYTES_MAX: u32 = HEADER_LEN + BODY_BYTES_MAX + PAYLOAD_BYTES_MAX;

declare_limits! {
    /// Limits that a peer can reach.
    list SHARED;

    /// Size of a frame header.
    pub const HEADER_BYTES: usize = HEADER_LEN as usize, "bytes";
    /// Maximum size of a frame body. It is about three times the size of a listing page of 1024 logs with the longest
    /// names.
    pub const BODY_BYTES_MAX: u32 = 1 << 20, "bytes";
    /// Maximum size of a frame payload. It holds two maximum-size batches, so a fetch can always return the requested
    /// batch and a full batch after it.
    pub const PAYLOAD_BYTES_MAX: u32 = 16 << 20, "bytes";
    /// Maximum size of a body before the handshake. A Hello holds two short strings, and a rejection holds one message.
    /// A peer that never completes a Hello can occupy at most this much server memory.
    pub const HELLO_BODY_BYTES_MAX: u32 = 4 << 10, "bytes";
    /// Maximum length of a log name. As in Kafka, it is the file name limit of 255 minus room for a suffix.
    pub const NAME_BYTES_MAX: usize = 249, "bytes";
    /// Maximum total size of the properties of a log. All of Kafka's topic configs together need 2 KiB.
    pub const LOG_PROPERTIES_BYTES_MAX: usize = 16 << 10, "bytes";
    /// Maximum length of a client name or version string.
    pub const CLIENT_TEXT_BYTES_MAX: usize = 256, "bytes";
    /// Maximum length of an error message. A longer message is truncated at a character boundary.
    pub const MESSAGE_BYTES_MAX: usize = 1024, "bytes";
    /// Maximum number of names in one Metadata request. 1024 names of 249 bytes fill a quarter of a body.
    pub const NAMES_PER_REQUEST_MAX: usize = 1024, "names";
    /// Maximum number of logs in one listing page. 1024 names of 249 bytes fill a quarter of a body.
    pub const LIST_PAGE_LOGS_MAX: u32 = 1024, "logs";
    /// Maximum number of corrupt ranges listed in a scrub response. This many ranges take 24 KiB, and an operator would
    /// not inspect more of them individually.
    pub const SCRUB_RANGES_MAX: usize = 1024, "ranges";

    /// Maximum number of offset ranges in one request to erase records. They take half of a frame body.
    pub const ERASED_RANGES_MAX: usize = 32 << 10, "ranges";
    /// Maximum number of Scarab ids in one request. At a thousand requests per second, this allows a billion ids per
    /// second. One id slot provides this many ids in an eighth of a second.
    pub const IDS_PER_REQUEST_MAX: u32 = 1 << 20, "ids";
    /// Maximum count of numbers taken from a counter in one request. This allows a billion numbers per second at a
    /// thousand requests per second.
    pub const NUMBERS_PER_REQUEST_MAX: u32 = 1 << 20, "numbers";
    /// Maximum length of a counter name. The name must fit into a file name together with a generation number and a
    /// suffix.
    pub const COUNTER_NAME_BYTES_MAX: usize = 200, "bytes";
    /// Maximum count of numbers that a counter may reserve at a time. A crash can skip that many numbers, so the limit
    /// is far below the capacity of a counter file.
    pub const COUNTER_BLOCK_MAX: u64 = 1 << 32, "numbers";
    /// Maximum interval between syncs of an `unsafe-interval` counter: one minute.
    pub const COUNTER_INTERVAL_MS_MAX: u32 = 60_000, "milliseconds";
    /// Maximum number of counters in one listing page. With the longest names and problem descriptions, 512 counters
    /// fit into a frame body, but 1024 do not.
    pub const LIST_PAGE_COUNTERS_MAX: u32 = 512, "counters";
    /// Maximum number of partitions in a log. Their description, at 165 bytes per partition, fills a sixth of a body.
    pub const PARTITIONS_MAX: u32 = 1024, "partitions";
    /// Minimum segment size. With smaller segments, a new file would be created every few batches, which is too
    /// expensive.
    pub const SEGMENT_BYTES_MIN: u64 = 1 << 20, "bytes";
    /// Maximum segment size. Recovery scans one segment, which takes a few seconds for 8 GiB.
    pub const SEGMENT_BYTES_MAX: u64 = 8 << 30, "bytes";
    /// Block size for direct I/O. A segment size must be a multiple of it.
    pub const SEGMENT_BYTES_UNIT: u64 = 4096, "bytes";
    /// Minimum memory budget of an in-memory partition. It holds a few batches.
    pub const MEMORY_BYTES_MIN: u64 = 1 << 20, "bytes";
    /// Maximum memory budget of an in-memory partition: 1 TiB, which exceeds the memory of any host that we know of.
    pub const MEMORY_BYTES_MAX: u64 = 1 << 40, "bytes";
    /// Maximum time to live: 100 years, so that adding it to a timestamp cannot overflow.
    pub const TTL_MS_MAX: u64 = 100 * 365 * 24 * 3600 * 1000, "milliseconds";
    /// Maximum value of the time settings for segment age, retention and compaction: 100 years.
    pub const LIFE_MS_MAX: u64 = TTL_MS_MAX, "milliseconds";
    /// Default age at which a segment is closed: seven days.
    pub const SEGMENT_AGE_MS_DEFAULT: u64 = 7 * 24 * 3600 * 1000, "milliseconds";
    /// Minimum value for the age at which a segment is closed. If segments were closed more often, the overhead of each
    /// file would outweigh the records in it.
    pub const SEGMENT_AGE_MS_MIN: u64 = 100, "milliseconds";
    /// Maximum value of a partition's retention size: 1 EiB.
    pub const RETENTION_BYTES_MAX: u64 = 1 << 60, "bytes";
    /// Maximum size that one fetch may request. It equals the payload limit.
    pub const FETCH_BYTES_MAX: u32 = PAYLOAD_BYTES_MAX, "bytes";
    /// Maximum time that one fetch may wait at the tail. It is below the idle timeout of common middleboxes.
    pub const WAIT_MS_MAX: u32 = 60_000, "milliseconds";
    /// Maximum request credit that a server can be configured to grant, as a number of in-flight requests per
    /// connection. It bounds the memory of a connection.
    pub const CREDIT_REQUESTS_MAX: u32 = 4096, "requests";
}

declare_limits! {
    /// Limits that concern only cluster nodes and their operators. They are not part of the fingerprint that clients
    /// compare.
    list CLUSTER;

    /// Maximum number of partitions in one request between nodes. At 20 bytes each, they fill a twelfth of a frame
    /// body. A seal response needs 60 bytes per partition if each partition has one epoch, so all partitions usually
    /// fit into the response too.
    pub const PARTITIONS_PER_REQUEST_MAX: usize = 4096, "partitions";
    /// Maximum number of replicas of a partition. More copies would cost more than they are worth.
    pub const REPLICAS_MAX: u32 = 7, "replicas";
    /// Maximum length of a node's name, rack or address. It holds a host name with a port.
    pub const NODE_TEXT_BYTES_MAX: usize = 263, "bytes";
    /// Maximum number of cores that a node can advertise to clients.
    pub const NODE_SHARDS_MAX: usize = 256, "shards";
}

declare_limits! {
    /// Limits on accounts. Clients do not compare them.
    list ACCOUNTS;

    /// Maximum total number of users, roles and tokens. Every core keeps all of them in memory.
    pub const ACCOUNTS_MAX: usize = 10_000, "accounts";
    /// Maximum length of a user name, role name or token label. It equals the limit of a certificate's common name.
    pub const ACCOUNT_NAME_BYTES_MAX: usize = 64, "bytes";
    /// Maximum number of grants of one user or role. Each request scans all grants of its account.
    pub const ACCOUNT_GRANTS_MAX: usize = 200, "grants";
    /// Maximum number of roles of one user. The grants of all these roles fit into a body, even with the longest
    /// patterns.
    pub const ACCOUNT_ROLES_MAX: usize = 16, "roles";
    /// Maximum length of a password.
    pub const PASSWORD_BYTES_MAX: usize = 1024, "bytes";
    /// Maximum size of one login message. It has room for two copies of an account name and one password.
    pub const LOGIN_BYTES_MAX: usize = 2048, "bytes";
    /// Minimum number of PBKDF2 iterations, as specified in RFC 7677.
    pub const SCRAM_ITERATIONS_MIN: u32 = 4096, "rounds";
    /// Number of PBKDF2 iterations for a new password. It is the maximum that Kafka allows. Kafka clients run these
    /// iterations for every connection.
    pub const SCRAM_ITERATIONS_MAX: u32 = 16_384, "rounds";
}

declare_limits! {
    /// Limits and defaults that apply to only one side of a connection. The Welcome message announces those that the
    /// client needs.
    list LOCAL;

    /// Default segment size. It holds one second of writes at full speed.
    pub const SEGMENT_BYTES_DEFAULT: u64 = 1 << 30, "bytes";
    /// Default count of numbers that a counter reserves at a time. The next reservation starts when half a block is
    /// left. If a sync takes 1 ms, the remaining half block lasts until the sync completes at rates of up to 30 million
    /// numbers per second.
    pub const COUNTER_BLOCK_DEFAULT: u64 = 65_536, "numbers";
    /// Default interval between syncs of an `unsafe-interval` counter. After a crash, the numbers issued in the last
    /// interval may be issued again.
    pub const COUNTER_INTERVAL_MS_DEFAULT: u32 = 100, "milliseconds";
    /// Default memory budget of an in-memory partition. It is small enough for a laptop.
    pub const MEMORY_BYTES_DEFAULT: u64 = 256 << 20, "bytes";
    /// Maximum time from accepting a connection to receiving a complete Hello. It is long enough for a slow link.
    pub const HANDSHAKE_TIMEOUT_MS: u32 = 10_000, "milliseconds";
    /// Time after which the server closes a connection that has sent no bytes and has no request in progress. An idle
    /// client pings three times within this period.
    pub const IDLE_TIMEOUT_MS: u32 = 300_000, "milliseconds";
    /// Maximum time for a started frame to arrive completely. It allows 17 MiB at 300 KB/s.
    pub const FRAME_TIMEOUT_MS: u32 = 60_000, "milliseconds";
    /// Maximum time that a consumer group member may spend processing its records while it keeps sending heartbeats. It
    /// equals Kafka's default `max.poll.interval.ms`.
    pub const MEMBER_BUSY_MS_MAX: u32 = 300_000, "milliseconds";
    /// Maximum length of a lease name. The name must fit into the pattern of a grant together with a prefix.
    pub const LEASE_NAME_BYTES_MAX: usize = 200, "bytes";
    /// Minimum time to live of a lease. Its holder then sends four renewals per second.
    pub const LEASE_TTL_MS_MIN: u32 = 1000, "milliseconds";
    /// Maximum time to live of a lease. Even a broken lease can stay unavailable for this long after its holder dies.
    pub const LEASE_TTL_MS_MAX: u32 = 600_000, "milliseconds";
    /// Maximum time that one request waits for a lease. It bounds how long a waiter takes to notice an unresponsive
    /// coordinator.
    pub const LEASE_WAIT_MS_MAX: u32 = 5000, "milliseconds";
    /// Maximum number of leases in one listing page. With the longest names and owners, a page needs half a frame body.
    pub const LIST_PAGE_LEASES_MAX: usize = 1024, "leases";
    /// Maximum number of partition moves in one listing page. With the longest names, a page needs half a frame body.
    pub const LIST_PAGE_MOVES_MAX: usize = 1024, "moves";
    /// Default number of in-flight requests that a server grants to a connection. It is four times what 8 partitions
    /// need with 8 batches in flight each.
    pub const CREDIT_REQUESTS: u32 = 256, "requests";
    /// Total size of in-flight frames that a server grants to a connection. It is three times the 10 MB that are in
    /// flight at 2 GB/s with a 5 ms acknowledgement latency.
    pub const CREDIT_BYTES: u64 = 32 << 20, "bytes";
    /// Maximum size of the replies buffered for one slow reader. It holds two maximum-size replies, so that one can be
    /// prepared while the other is sent.
    pub const OUTBOX_BYTES_MAX: u64 = 2 * (FRAME_BYTES_MAX as u64), "bytes";
    /// Maximum size of a reply that contains no lists. It holds a header and an error with the longest message.
    pub const SMALL_REPLY_BYTES_MAX: u32 = 2048, "bytes";
}

const _: () = assert!(
    BATCH_BYTES_MAX <= PAYLOAD_BYTES_MAX as usize / 2,
    "a fetch must be able to return a whole batch"
);
const _: () = assert!(PARTITIONS_PER_REQUEST_MAX * 60 <= BODY_BYTES_MAX as usize);
const _: () = assert!(MESSAGE_BYTES_MAX + 256 <= SMALL_REPLY_BYTES_MAX as usize);
const _: () = assert!(
    LIST_PAGE_COUNTERS_MAX as usize * (COUNTER_NAME_BYTES_MAX + MESSAGE_BYTES_MAX + 128)
        <= BODY_BYTES_MAX as usize
);
const _: () = assert!(
    (ACCOUNT_ROLES_MAX + 1) * ACCOUNT_GRANTS_MAX * (NAME_BYTES_MAX + 16) < BODY_BYTES_MAX as usize
);
const _: () = assert!(COUNTER_NAME_BYTES_MAX <= NAME_BYTES_MAX);
const _: () = assert!(LIST_PAGE_MOVES_MAX * (NAME_BYTES_MAX + 256) <= BODY_BYTES_MAX as usize);
const _: () = assert!(
    LIST_PAGE_LEASES_MAX * (LEASE_NAME_BYTES_MAX + CLIENT_TEXT_BYTES_MAX + 64)
        <= BODY_BYTES_MAX as usize
);
const _: () = assert!(NAMES_PER_REQUEST_MAX * (NAME_BYTES_MAX + 8) <= BODY_BYTES_MAX as usize);
const _: () = assert!(SEGMENT_BYTES_DEFAULT.is_multiple_of(SEGMENT_BYTES_UNIT));
const _: () = assert!(SEGMENT_BYTES_MAX.is_multiple_of(SEGMENT_BYTES_UNIT));
const _: () = assert!(
    IDLE_TIMEOUT_MS >= 5 * WAIT_MS_MAX,
    "a waiting fetch must not trigger the idle timeout"
);
const _: () = assert!(
    OUTBOX_BYTES_MAX >= FRAME_BYTES_MAX as u64,
    "any single reply must fit into the outbox"
);
const _: () = assert!(
    CREDIT_BYTES >= FRAME_BYTES_MAX as u64,
    "any single request must fit within the credit"
);

/// Returns all limits of this crate in display order, starting with the limits that peers share.
#[must_use]
pub fn limits() -> Vec<Limit> {
    SHARED.iter().chain(CLUSTER).chain(ACCOUNTS).chain(LOCAL).copied().collect()
}

/// Returns the fingerprint of the limits that two peers must interpret identically. It is the CRC32C of one line
/// `name=value unit\n` per limit: first the batch format's limits in [`COMPARED`], then the protocol's limits in
/// `SHARED`.
///
/// The handshake compares fingerprints. A mismatch is *reported*, but the connection is accepted, because the Welcome
/// message contains every limit that a client must respect. Rejecting the connection would gain nothing and would
/// prevent rolling upgrades of servers and clients. Cluster nodes exchange their limits when they join.
#[must_use]
pub fn fingerprint() -> u32 {
    crc32c::crc32c(shared_text().as_bytes())
}

/// Returns the text from which [`fingerprint`] is computed, for printing when two fingerprints differ.
#[must_use]
pub fn shared_text() -> String {
    let line = |limit: &Limit| format!("{}={} {}\n", limit.name, limit.value, limit.unit);
    COMPARED.iter().chain(SHARED).map(line).collect()
}
