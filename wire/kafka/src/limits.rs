//! Every maximum of the protocol of Kafka, with its unit and derivation.

use std::time::Duration;

use pyralog_formats::limits::{Limit, declare_limits};

declare_limits! {
    /// All limits, in the order in which they are printed.
    list LISTED;

    /// Longest request: some batches of the largest size, for partitions that are written together.
    pub const REQUEST_BYTES_MAX: usize = 32 << 20, "bytes";

    /// Longest request of a client that has yet to log in: a step of a login, and as much for the name of the client.
    pub const STRANGER_REQUEST_BYTES_MAX: usize = 2 * pyralog_wire::limits::LOGIN_BYTES_MAX, "bytes";

    /// Elements of all lists of a request: those of 10,000 partitions, each with some fields. They take 20 MB.
    pub const ELEMENTS_MAX: usize = 100_000, "elements";

    /// Records in one answer. Clients allow for 50 MB, and a core has many clients.
    pub const ANSWER_BYTES_MAX: usize = 8 << 20, "bytes";

    /// Requests of a connection that wait for their answers. Clients have 5 under way.
    pub const REQUESTS_AT_ONCE_MAX: usize = 16, "requests";

    /// Silence after which a connection is closed, as in Kafka.
    pub const IDLE_MAX: Duration = Duration::from_mins(10), "ms";

    /// Longest wait for new records.
    pub const WAIT_MAX: Duration = Duration::from_secs(30), "ms";

    /// Longest wait of a request for the quota of its user: after so long clients have given it up.
    pub const THROTTLE_MAX: Duration = Duration::from_secs(30), "ms";

    /// Partitions that one request asks at the same time.
    pub const PARTITIONS_AT_ONCE: usize = 64, "partitions";

    /// Groups with members on a core, each of some hundred bytes and those of its members.
    pub const GROUPS_MAX: usize = 10_000, "groups";

    /// Members of a group: more than a log has partitions read nothing.
    pub const MEMBERS_MAX: usize = 1024, "members";

    /// Longest regular expression by which a member subscribes to topics: four names of the longest kind.
    pub const PATTERN_BYTES_MAX: usize = 1024, "bytes";

    /// Memory that a compiled one may take: 64 bytes for each letter, and as much for repetitions. `orders-.*` takes 1 KiB.
    pub const PATTERN_MEMORY_MAX: usize = 128 << 10, "bytes";

    /// Partitions that share groups read, counted once for each group. One takes 100 bytes, and 40 more for each open record.
    pub const SHARE_QUEUES_MAX: usize = 10_000, "partitions";

    /// Open records that a share group may allow in a partition, as in Kafka. Stored, they take at most 48 KB.
    pub const SHARE_WINDOW_MAX: usize = 4000, "records";

    /// Attempts that a share group may allow for a record: ten times what Kafka does.
    pub const SHARE_ATTEMPTS_MAX: u16 = 100, "attempts";

    /// Longest lock on a record, as the longest that Kafka can be set to.
    pub const SHARE_LOCK_MAX: Duration = Duration::from_hours(1), "ms";

    /// Longest name of a share group or of its member: four names of logs.
    pub const SHARE_NAME_BYTES_MAX: usize = 1024, "bytes";

    /// Transactional ids that are known, each of some hundred bytes.
    pub const TRANSACTION_IDS_MAX: usize = 100_000, "ids";

    /// Longest time-out that a producer may ask for, as in Kafka: so long readers may have to wait for it.
    pub const TRANSACTION_MAX: Duration = Duration::from_mins(15), "ms";

    /// After so long without a transaction an id is forgotten, as in Kafka.
    pub const TRANSACTION_ID_UNUSED_MAX: Duration = Duration::from_hours(7 * 24), "ms";

    /// What a client may say about a committed position, as in Kafka.
    pub const METADATA_BYTES_MAX: usize = 4096, "bytes";

    /// Longest answer of another Kafka from which topics move over: some of its fetches, which it makes longer for a large batch.
    pub const SOURCE_ANSWER_BYTES_MAX: usize = 256 << 20, "bytes";

    /// Records that are asked for in one partition of another Kafka at once.
    pub const SOURCE_FETCH_BYTES: usize = 4 << 20, "bytes";

    /// What one of its batches may become when it is decompressed: brokers limit the compressed length only, by default to 1 MB.
    pub const SOURCE_BATCH_BYTES_MAX: usize = 256 << 20, "bytes";

    /// Longest silence of a member, and longest wait for one, as in Kafka.
    pub const SESSION_MAX: Duration = Duration::from_mins(30), "ms";
}

/// All limits, in the order in which they are printed.
#[must_use]
pub fn limits() -> Vec<Limit> {
    LISTED.to_vec()
}
