//! The limits of the Kafka protocol, each with its unit and derivation.

use std::time::Duration;

use pyralog_formats::limits::{Limit, declare_limits};

declare_limits! {
    /// All limits, in the order in which they are printed.
    list LISTED;

    /// Maximum size of a request. It fits several batches of the maximum size, for partitions that are written
    /// together.
    pub const REQUEST_BYTES_MAX: usize = 32 << 20, "bytes";

    /// Maximum size of a request before authentication. It fits one SASL message, and the same amount again for the
    /// client id.
    pub const STRANGER_REQUEST_BYTES_MAX: usize = 2 * pyralog_wire::limits::LOGIN_BYTES_MAX, "bytes";

    /// Maximum total number of array elements in a request. It allows for 10,000 partitions with several fields
    /// each, which need 20 MB.
    pub const ELEMENTS_MAX: usize = 100_000, "elements";

    /// Maximum size of the records in one response. Clients accept 50 MB, but a core serves many clients.
    pub const ANSWER_BYTES_MAX: usize = 8 << 20, "bytes";

    /// Maximum number of in-flight requests per connection. Clients keep 5 in flight.
    pub const REQUESTS_AT_ONCE_MAX: usize = 16, "requests";

    /// Idle time after which a connection is closed, as in Kafka.
    pub const IDLE_MAX: Duration = Duration::from_mins(10), "ms";

    /// Maximum time that a fetch waits for new records.
    pub const WAIT_MAX: Duration = Duration::from_secs(30), "ms";

    /// Maximum time that a request is throttled by its user's quota. Clients time out after this long.
    pub const THROTTLE_MAX: Duration = Duration::from_secs(30), "ms";

    /// Maximum number of partitions that one request accesses concurrently.
    pub const PARTITIONS_AT_ONCE: usize = 64, "partitions";

    /// Maximum number of non-empty groups on a core. Each needs a few hundred bytes, plus the memory for its members.
    pub const GROUPS_MAX: usize = 10_000, "groups";

    /// Maximum number of members in a group. Members beyond a log's partition count would be idle.
    pub const MEMBERS_MAX: usize = 1024, "members";

    /// Maximum length of a regular expression in a subscription. It fits four topic names of the maximum length.
    pub const PATTERN_BYTES_MAX: usize = 1024, "bytes";

    /// Maximum memory for a compiled regular expression: 64 bytes per character, and the same again for repetitions.
    /// `orders-.*` needs 1 KiB.
    pub const PATTERN_MEMORY_MAX: usize = 128 << 10, "bytes";

    /// Maximum number of partitions that share groups read, counted once per group. Each needs 100 bytes, plus 40 per
    /// in-flight record.
    pub const SHARE_QUEUES_MAX: usize = 10_000, "partitions";

    /// Maximum number of in-flight records that a share group may allow per partition, as in Kafka. Their stored state
    /// needs at most 48 KB.
    pub const SHARE_WINDOW_MAX: usize = 4000, "records";

    /// Maximum number of delivery attempts that a share group may allow per record. It is ten times Kafka's limit.
    pub const SHARE_ATTEMPTS_MAX: u16 = 100, "attempts";

    /// Maximum duration of a record lock. It equals the longest that can be configured in Kafka.
    pub const SHARE_LOCK_MAX: Duration = Duration::from_hours(1), "ms";

    /// Maximum length of a share group id or member id. It fits four log names.
    pub const SHARE_NAME_BYTES_MAX: usize = 1024, "bytes";

    /// Maximum number of known transactional ids. Each needs a few hundred bytes.
    pub const TRANSACTION_IDS_MAX: usize = 100_000, "ids";

    /// Maximum transaction timeout that a producer may request, as in Kafka. Readers may have to wait this long for a
    /// transaction.
    pub const TRANSACTION_MAX: Duration = Duration::from_mins(15), "ms";

    /// Time without a transaction after which a transactional id expires, as in Kafka.
    pub const TRANSACTION_ID_UNUSED_MAX: Duration = Duration::from_hours(7 * 24), "ms";

    /// Maximum size of the metadata of a committed offset, as in Kafka.
    pub const METADATA_BYTES_MAX: usize = 4096, "bytes";

    /// Maximum size of a response from the source cluster of a migration. It is several times the fetch size, which
    /// Kafka exceeds for a large batch.
    pub const SOURCE_ANSWER_BYTES_MAX: usize = 256 << 20, "bytes";

    /// Amount of record data requested per partition in one fetch from the source cluster of a migration.
    pub const SOURCE_FETCH_BYTES: usize = 4 << 20, "bytes";

    /// Maximum decompressed size of a batch from the source cluster of a migration. Brokers limit only the compressed
    /// size, by default to 1 MB.
    pub const SOURCE_BATCH_BYTES_MAX: usize = 256 << 20, "bytes";

    /// Maximum session timeout and maximum rebalance timeout of a group member, as in Kafka.
    pub const SESSION_MAX: Duration = Duration::from_mins(30), "ms";
}

/// Returns all limits, in the order in which they are printed.
#[must_use]
pub fn limits() -> Vec<Limit> {
    LISTED.to_vec()
}
