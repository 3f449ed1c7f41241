//! Every maximum of the HTTP listener, with its unit and derivation.

use std::time::Duration;

use pyralog_formats::limits::{Limit, declare_limits};

declare_limits! {
    /// All limits, in the order in which they are printed.
    list LISTED;

    /// Connections served at once. A Prometheus pair, a probe and a few people need under ten; a hundred more would only
    /// be a leak in somebody's client. Later ones wait in the kernel's backlog.
    pub const CONNECTIONS_MAX: usize = 64, "connections";

    /// Silence after which a connection is closed: twice the usual scrape interval of 15 s, so that keep-alive works.
    pub const IDLE_MAX: Duration = Duration::from_secs(30), "ms";

    /// Connections that have not finished their TLS handshake or sent their first byte: as many as are served.
    pub const HANDSHAKES_MAX: usize = CONNECTIONS_MAX, "connections";

    /// Longest TLS handshake: two round trips, and a client that starts slowly. rustls takes at most 64 KiB a message.
    pub const HANDSHAKE_MAX: Duration = Duration::from_secs(10), "ms";

    /// Time between two looks at the files of the certificate: a new one is in use before the operator's next command.
    pub const CERTIFICATE_PERIOD: Duration = Duration::from_secs(1), "ms";

    /// A file with certificates or a key. All authorities that a system trusts take a quarter of it.
    pub const CERTIFICATE_BYTES_MAX: u64 = 1 << 20, "bytes";

    /// How long before the expiry of a certificate the warnings begin: longer than a holiday.
    pub const EXPIRY_WARNING_DAYS: u64 = 30, "days";

    /// Longest time a request may wait for the cores before it is answered with `503`. A scrape usually times out at 10 s.
    pub const ANSWER_MAX: Duration = Duration::from_secs(5), "ms";

    /// How long a stop waits for answers under way.
    pub const STOP_GRACE: Duration = Duration::from_secs(1), "ms";

    /// Requests about records at once: half of the connections, so that metrics and health find one.
    pub const RECORD_CALLS_MAX: usize = CONNECTIONS_MAX / 2, "requests";

    /// Lines of a body that are appended together. An answer that names each that failed takes 200 KB.
    pub const APPEND_LINES_MAX: usize = 16 << 10, "lines";

    /// How long lines of a slow body wait for others.
    pub const APPEND_LINGER: Duration = Duration::from_millis(50), "ms";

    /// How long an append is tried again while the server is at its limits: a third of a silence.
    pub const BUSY_MAX: Duration = Duration::from_secs(10), "ms";

    /// How long the rest of a body is read that will not be used, so that its sender gets to read why.
    pub const REFUSED_BODY_MAX: Duration = Duration::from_secs(10), "ms";

    /// Bytes after which an answer with records ends: a few milliseconds of work between which metrics get their turn.
    pub const ANSWER_BYTES: usize = 1 << 20, "bytes";

    /// Longest wait for new records: proxies and our own [`IDLE_MAX`] cut a silent connection after 30 s.
    pub const WAIT_MAX: Duration = Duration::from_secs(20), "ms";

    /// Partitions that one request may wait for at once: a call for each.
    pub const WAIT_PARTITIONS_MAX: usize = 64, "partitions";

    /// Records that `last:N` looks for: more than an answer holds.
    pub const LAST_RECORDS_MAX: u64 = 10_000, "records";

    /// Deepest path that a key is taken from in a JSON document, in fields: deeper than documents are.
    pub const KEY_PATH_DEPTH_MAX: usize = 16, "fields";

    /// Text of a schema. Those that people write have a few KiB, generated ones up to some hundred.
    pub const SCHEMA_BYTES_MAX: usize = 1 << 20, "bytes";

    /// Body of a request to the schema registry: a schema with its quotes escaped, and its references.
    pub const SCHEMA_REQUEST_BYTES_MAX: usize = 3 * SCHEMA_BYTES_MAX, "bytes";

    /// Versions of a subject. Some modes compare a new one with each of them.
    pub const SCHEMA_VERSIONS_MAX: usize = 1000, "versions";

    /// Schemas of all subjects together: each node has them in memory.
    pub const REGISTRY_BYTES_MAX: usize = 256 << 20, "bytes";

    /// Schemas that one schema refers to, with those that they refer to.
    pub const SCHEMA_REFERENCES_MAX: usize = 500, "schemas";

    /// How deep types may lie in each other when schemas are compared: for a stack of 2 MiB with some room.
    pub const SCHEMA_NESTING_MAX: usize = 500, "types";

    /// Pairs of types that are looked at when two schemas are compared: some tenths of a second.
    pub const SCHEMA_STEPS_MAX: usize = 1_000_000, "pairs";
}

const _: () = assert!(STOP_GRACE.as_millis() < ANSWER_MAX.as_millis());
const _: () = assert!(WAIT_MAX.as_millis() < IDLE_MAX.as_millis());
const _: () = assert!(BUSY_MAX.as_millis() < IDLE_MAX.as_millis());

/// All limits, in the order in which they are printed.
#[must_use]
pub fn limits() -> Vec<Limit> {
    LISTED.to_vec()
}
