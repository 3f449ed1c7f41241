//! The limits of groups and transactions, each with its unit and derivation.

use std::time::Duration;

use pyralog_formats::limits::declare_limits;

declare_limits! {
    /// Returns all limits, in the order in which they are printed.
    pub fn limits();

    /// Maximum number of non-empty groups on a core. Each needs a few hundred bytes, plus the memory for its members.
    pub const GROUPS_MAX: usize = 10_000, "groups";

    /// Maximum number of members in a group. If a group has more members than its log has partitions, the extra members
    /// are idle.
    pub const MEMBERS_MAX: usize = 1024, "members";

    /// Maximum length of a regular expression in a subscription. It is long enough for four topic names of the maximum
    /// length.
    pub const PATTERN_BYTES_MAX: usize = 1024, "bytes";

    /// Maximum memory for a compiled regular expression. It allows 64 bytes per character of the longest pattern,
    /// doubled to allow for repetitions. For comparison, `orders-.*` needs 1 KiB.
    pub const PATTERN_MEMORY_MAX: usize = 128 << 10, "bytes";

    /// Maximum number of partitions that share groups read. A partition counts once for each group that reads it. Each
    /// needs 100 bytes, plus 40 bytes per in-flight record.
    pub const SHARE_QUEUES_MAX: usize = 10_000, "partitions";

    /// Maximum number of in-flight records that a share group may allow per partition, as in Kafka. Their stored state
    /// needs at most 48 KB.
    pub const SHARE_WINDOW_MAX: usize = 4000, "records";

    /// Maximum number of delivery attempts that a share group may allow per record. It is ten times Kafka's limit.
    pub const SHARE_ATTEMPTS_MAX: u16 = 100, "attempts";

    /// Maximum duration of a record lock. It equals the longest that can be configured in Kafka.
    pub const SHARE_LOCK_MAX: Duration = Duration::from_hours(1), "ms";

    /// Maximum length of a share group id or member id. It is long enough for four log names.
    pub const SHARE_NAME_BYTES_MAX: usize = 1024, "bytes";

    /// Maximum number of known transactional ids. Each needs a few hundred bytes.
    pub const TRANSACTION_IDS_MAX: usize = 100_000, "ids";

    /// Maximum transaction timeout that a producer may request, as in Kafka. Readers may have to wait this long for a
    /// transaction.
    pub const TRANSACTION_MAX: Duration = Duration::from_mins(15), "ms";

    /// Maximum number of partitions in a native transaction or in a snapshot. Each needs 20 bytes in a message.
    pub const TRANSACTION_PARTITIONS_MAX: usize = 10_000, "partitions";

    /// Maximum number of offsets that a native transaction commits. All are written in one batch, in which they need
    /// 600 KB if the group names have the maximum length.
    pub const TRANSACTION_OFFSETS_MAX: usize = 2048, "offsets";

    /// Maximum time for which a snapshot delays new transactions on its logs. Most transactions are much shorter.
    pub const SNAPSHOT_HOLD_MAX: Duration = Duration::from_secs(1), "ms";

    /// Time without a transaction after which a transactional id expires, as in Kafka.
    pub const TRANSACTION_ID_UNUSED_MAX: Duration = Duration::from_hours(7 * 24), "ms";

    /// Maximum number of clients that hold or wait for one lease. Each change rewrites the whole queue, which then
    /// needs at most 72 KB.
    pub const LEASE_QUEUE_MAX: usize = 256, "clients";

    /// Maximum number of clients that hold or wait for any lease. With the default time to live, they send 2,700
    /// requests per second to one core.
    pub const LEASE_CLAIMS_MAX: usize = 10_000, "clients";

    /// Number of coordinators of groups and transactions in a cluster. It divides evenly among 2, 3, 4 or 6 nodes or
    /// cores. A snapshot and the start of a consumer each send a request to all of them.
    pub const COORDINATORS: u32 = 12, "partitions";

    /// Maximum size of the metadata of a committed offset, as in Kafka.
    pub const METADATA_BYTES_MAX: usize = 4096, "bytes";

    /// Maximum session timeout and maximum rebalance timeout of a group member, as in Kafka.
    pub const SESSION_MAX: Duration = Duration::from_mins(30), "ms";
}
