//! The limits of the HTTP listener, each with its unit and derivation.

use std::time::Duration;

use pyralog_formats::limits::declare_limits;

declare_limits! {
    /// Returns all limits, in the order in which they are printed.
    pub fn limits();

    /// Maximum number of connections served at once. Two Prometheus servers, a health probe and a few users need fewer
    /// than ten connections; a hundred more would indicate a connection leak in a client. Further connections wait in
    /// the kernel's backlog.
    pub const CONNECTIONS_MAX: usize = 64, "connections";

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

    /// Maximum number of concurrent record requests. It is half of the connection limit, so that connections remain for
    /// metrics and health checks.
    pub const RECORD_CALLS_MAX: usize = CONNECTIONS_MAX / 2, "requests";

    /// Maximum number of request body lines that are appended together. If this many lines fail, the response that
    /// lists them is 200 KB long.
    pub const APPEND_LINES_MAX: usize = 16 << 10, "lines";

    /// Maximum time that lines of a slow request body are buffered before they are appended.
    pub const APPEND_LINGER: Duration = Duration::from_millis(50), "ms";

    /// Maximum time for which an append is retried while the server is busy. It is a third of the idle timeout.
    pub const BUSY_MAX: Duration = Duration::from_secs(10), "ms";

    /// Maximum time spent draining the body of a rejected request, so that the client can read the error response.
    pub const REFUSED_BODY_MAX: Duration = Duration::from_secs(10), "ms";

    /// Size at which no more records are added to a response. Building a response of this size takes a few
    /// milliseconds, so metrics requests are delayed by no more than that.
    pub const ANSWER_BYTES: usize = 1 << 20, "bytes";

    /// Maximum time that a request waits for new records. It is below 30 s, because proxies and this listener
    /// ([`IDLE_MAX`]) close a connection that is idle for that long.
    pub const WAIT_MAX: Duration = Duration::from_secs(20), "ms";

    /// Maximum number of partitions that one request may wait on. Each partition needs its own fetch call.
    pub const WAIT_PARTITIONS_MAX: usize = 64, "partitions";

    /// Maximum `N` in `last:N`. It exceeds the number of records that one response holds.
    pub const LAST_RECORDS_MAX: u64 = 10_000, "records";

    /// Maximum depth, in fields, of the path to the key in a JSON document. Real documents are not nested this deeply.
    pub const KEY_PATH_DEPTH_MAX: usize = 16, "fields";
}

const _: () = assert!(STOP_GRACE.as_millis() < ANSWER_MAX.as_millis());
const _: () = assert!(WAIT_MAX.as_millis() < IDLE_MAX.as_millis());
const _: () = assert!(BUSY_MAX.as_millis() < IDLE_MAX.as_millis());
