//! The limits of the HTTP listener, each with its unit and derivation.

use std::time::Duration;

use pyralog_formats::limits::declare_limits;

declare_limits! {
    /// Returns all limits, in the order in which they are printed.
    pub fn limits();

    /// Maximum number of open connections. It allows for a fleet of log shippers and schema registry clients that keep
    /// their connections open. At the limit, a new connection replaces the connection that has been idle the longest.
    /// The limit is also at most an eighth of the process's file descriptor limit.
    pub const CONNECTIONS_MAX: usize = 1024, "connections";

    /// Minimum time that a connection must be idle, or in its handshake, before it is closed to admit another
    /// connection. It allows for two round trips between continents.
    pub const EVICTION_IDLE_MIN: Duration = Duration::from_secs(1), "ms";

    /// Idle time after which a connection is closed. It is twice the usual scrape interval of 15 s, so that keep-alive
    /// works.
    pub const IDLE_MAX: Duration = Duration::from_secs(30), "ms";

    /// Maximum number of connections that have not finished their TLS handshake or sent their first byte. It equals the
    /// limit on served connections.
    pub const HANDSHAKES_MAX: usize = CONNECTIONS_MAX, "connections";

    /// Timeout of a TLS handshake. It allows for two round trips and a client that starts slowly. rustls accepts at
    /// most 64 KiB per message.
    pub const HANDSHAKE_MAX: Duration = Duration::from_secs(10), "ms";

    /// Maximum time that a request waits for the cores before it fails with `503`. A scrape usually times out after 10
    /// s.
    pub const ANSWER_MAX: Duration = Duration::from_secs(5), "ms";

    /// Maximum time that shutdown waits for in-flight responses.
    pub const STOP_GRACE: Duration = Duration::from_secs(1), "ms";

    /// Maximum number of record requests that execute at once, each of which may allocate a few batches. Requests that
    /// wait for new records or for their client do not count.
    pub const RECORD_CALLS_MAX: usize = 32, "requests";

    /// Maximum time that a record request waits for its turn before it fails with `503`. It is well below the usual
    /// client timeout of 10 s.
    pub const ADMISSION_WAIT_MAX: Duration = Duration::from_secs(2), "ms";

    /// Maximum number of partitions that all long polls together wait on. It is half of the requests that the cores
    /// accept from the listener. Waiting requests also occupy at most half of the connections.
    pub const WAIT_FETCHES_MAX: usize = 2048, "partitions";

    /// Maximum length of the incomplete line with which a stalled upload may release its execution slot. The 512
    /// requests that may wait then hold at most 32 MiB of lines.
    pub const PAUSED_LINE_BYTES_MAX: usize = 64 << 10, "bytes";

    /// Maximum size of a body that must be received completely, both before and after decompression. By default, Vector
    /// sends batches of up to 10 MB, and the OpenTelemetry Collector accepts 20 MiB.
    pub const BODY_BYTES_MAX: usize = 64 << 20, "bytes";

    /// Maximum time to receive such a body. It is twice Vector's request timeout.
    pub const BODY_RECEIVE_MAX: Duration = Duration::from_mins(2), "ms";

    /// Maximum size of the JSON records that are converted from one OTLP or `MessagePack` body. Each OTLP record repeats
    /// its resource, so 100,000 records of 1 KiB must fit.
    pub const CONVERTED_BYTES_MAX: usize = 128 << 20, "bytes";

    /// Maximum total size of the complete bodies in memory. It holds two converted bodies of the maximum size.
    pub const BUFFERED_BYTES_MAX: usize = 2 * CONVERTED_BYTES_MAX, "bytes";

    /// Maximum number of bodies that are decompressed or converted at once, each on its own thread. With two threads,
    /// one large body does not delay all others.
    pub const DECODERS_MAX: usize = 2, "threads";

    /// Maximum size of an uncompressed body that is converted without waiting for a decoder thread. Converting a typical
    /// body of this size takes less than a millisecond.
    pub const INLINE_BODY_BYTES_MAX: usize = 16 << 10, "bytes";

    /// Maximum size of a `MessagePack` event without the content of its strings. It allows for 25,000 numbers. Each
    /// byte can make the decoder allocate 160 bytes, which is 40 MiB in total.
    pub const EVENT_STRUCTURE_BYTES_MAX: u64 = 256 << 10, "bytes";

    /// Maximum work to convert one OTLP body. Each message counts as 128 bytes plus its length if it is JSON, and each
    /// oversized record counts as 4 MiB. It allows for 100,000 Protobuf records with 30 attributes each.
    pub const OTLP_WORK_BYTES_MAX: usize = 12 * BODY_BYTES_MAX, "bytes";

    /// Maximum number of actions in a bulk request. Shippers send up to a few thousand, and each needs an item in the response.
    pub const BULK_ACTIONS_MAX: usize = 1 << 18, "actions";

    /// Maximum length of an action in a bulk request. An index has at most 255 bytes in its name, and an id 512.
    pub const BULK_ACTION_BYTES_MAX: usize = 16 << 10, "bytes";

    /// Maximum number of skipped lines whose problems a response lists. It always counts all of them.
    pub const SKIPPED_LINES_LISTED_MAX: usize = 10, "lines";

    /// Maximum nesting depth of an OTLP or `MessagePack` value. It equals the depth to which SQL infers columns.
    pub const VALUE_DEPTH_MAX: usize = 32, "levels";

    /// Maximum length of an `Idempotency-Key`. It is several times the length of a UUID.
    pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255, "bytes";

    /// Maximum number of request body lines that are appended together. If this many lines fail, the response that
    /// lists them is 200 KB long.
    pub const APPEND_LINES_MAX: usize = 16 << 10, "lines";

    /// Maximum time that lines of a slow request body are buffered before they are appended.
    pub const APPEND_LINGER: Duration = Duration::from_millis(50), "ms";

    /// Maximum time for which an append is retried while the server is busy, or for which a body waits for a decoder
    /// thread. It is a third of the idle timeout.
    pub const BUSY_MAX: Duration = Duration::from_secs(10), "ms";

    /// Maximum time spent draining the body of a rejected request, so that the client can read the error response.
    pub const REFUSED_BODY_MAX: Duration = Duration::from_secs(10), "ms";

    /// Size at which no more records are added to a response. Building a response of this size takes a few
    /// milliseconds, so metrics requests are delayed by no more than that.
    pub const ANSWER_BYTES: usize = 1 << 20, "bytes";

    /// Maximum time that a request waits for new records. It is below 30 s, because proxies close a connection that
    /// is idle for that long.
    pub const WAIT_MAX: Duration = Duration::from_secs(20), "ms";

    /// Maximum number of partitions that one request may wait on. Each partition needs its own fetch call.
    pub const WAIT_PARTITIONS_MAX: usize = 64, "partitions";

    /// Maximum `N` in `last:N`. It exceeds the number of records that one response holds.
    pub const LAST_RECORDS_MAX: u64 = 10_000, "records";

    /// Maximum depth, in fields, of the path to the key in a JSON document. Real documents are not nested this deeply.
    pub const KEY_PATH_DEPTH_MAX: usize = 16, "fields";
    /// Minimum difficulty of a proof of work. Native code solves it in about 10 ms, and a script in 100 ms.
    pub const WORK_BITS_MIN: u8 = 16, "bits";
    /// Maximum difficulty of a proof of work. Four cores solve it within the lifetime of a challenge.
    pub const WORK_BITS_MAX: u8 = 32, "bits";
    /// Time for which a challenge is valid. It also limits how many proofs a writer can prepare for a burst.
    pub const CHALLENGE_LIFETIME: Duration = Duration::from_mins(5), "ms";
    /// Maximum number of spent challenges that are remembered, in about 20 MiB. Older challenges count as expired.
    pub const SPENT_CHALLENGES_MAX: usize = 1 << 20, "challenges";
    /// Maximum size of a record in a public log. It suits hashes, signed statements and forms.
    pub const PUBLIC_RECORD_BYTES_MAX: usize = 64 << 10, "bytes";
    /// Maximum number of writers that wait for one public log. It is a small share of the connections.
    pub const PUBLIC_WAITERS_MAX: usize = 32, "requests";
    /// Maximum time that a writer waits for its turn in a public log, and then for its request body.
    pub const PUBLIC_WAIT_MAX: Duration = Duration::from_secs(5), "ms";
    /// Maximum number of concurrent lookups of public logs, so that anonymous requests cannot occupy the cores.
    pub const PUBLIC_LOOKUPS_MAX: usize = 4, "requests";
}

const _: () = assert!(STOP_GRACE.as_millis() < ANSWER_MAX.as_millis());
const _: () = assert!(WAIT_MAX.as_millis() < IDLE_MAX.as_millis());
const _: () = assert!(WAIT_PARTITIONS_MAX <= WAIT_FETCHES_MAX);
const _: () = assert!(BUSY_MAX.as_millis() < IDLE_MAX.as_millis());
