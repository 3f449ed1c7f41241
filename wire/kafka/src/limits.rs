//! The limits of the Kafka protocol, each with its unit and derivation.

use std::time::Duration;

use pyralog_formats::limits::declare_limits;

declare_limits! {
    /// Returns all limits, in the order in which they are printed.
    pub fn limits();

    /// Maximum size of a request. It fits several batches of the maximum size, for partitions that are written
    /// together.
    pub const REQUEST_BYTES_MAX: usize = 32 << 20, "bytes";

    /// Maximum size of a request before authentication. It is twice the maximum size of a SASL message, which leaves
    /// room for the client id.
    pub const STRANGER_REQUEST_BYTES_MAX: usize = 2 * pyralog_wire::limits::LOGIN_BYTES_MAX, "bytes";

    /// Maximum total number of array elements in a request. It allows for 10,000 partitions with several fields each.
    /// That many elements need 20 MB.
    pub const ELEMENTS_MAX: usize = pyralog_wire::fields::ELEMENTS_MAX, "elements";

    /// Maximum size of the records in one response. Clients accept 50 MB, but the limit is lower because a core serves
    /// many clients.
    pub const ANSWER_BYTES_MAX: usize = 8 << 20, "bytes";

    /// Maximum value of a topic's `max.message.bytes`. It is the maximum size of a batch with large records.
    pub const MESSAGE_BYTES_MAX: usize = pyralog_formats::limits::LARGE_BATCH_BYTES_MAX, "bytes";

    /// Maximum number of partitions in a `DescribeTopicPartitions` response, as in Kafka.
    pub const PAGE_PARTITIONS_MAX: usize = 2000, "partitions";

    /// Maximum number of in-flight requests per connection. Clients keep 5 in flight.
    pub const REQUESTS_AT_ONCE_MAX: usize = 16, "requests";

    /// Idle time after which a connection is closed, as in Kafka.
    pub const IDLE_MAX: Duration = Duration::from_mins(10), "ms";

    /// Maximum time that a fetch waits for new records.
    pub const WAIT_MAX: Duration = Duration::from_secs(30), "ms";

    /// Maximum time for which a request is throttled because of its user's quota. Clients would time out if they waited
    /// any longer.
    pub const THROTTLE_MAX: Duration = Duration::from_secs(30), "ms";

    /// Maximum number of partitions that one request accesses concurrently.
    pub const PARTITIONS_AT_ONCE: usize = 64, "partitions";

    /// Maximum size of a response from the source cluster of a migration. It is several times the fetch size, because
    /// Kafka exceeds the fetch size to return a large batch.
    pub const SOURCE_ANSWER_BYTES_MAX: usize = 256 << 20, "bytes";

    /// Amount of record data requested per partition in one fetch from the source cluster of a migration.
    pub const SOURCE_FETCH_BYTES: usize = 4 << 20, "bytes";

    /// Maximum decompressed size of a batch from the source cluster of a migration. Brokers limit only the compressed
    /// size, by default to 1 MB.
    pub const SOURCE_BATCH_BYTES_MAX: usize = 256 << 20, "bytes";
}
