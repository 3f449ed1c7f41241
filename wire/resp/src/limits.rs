//! The limits of a Redis connection, each with its unit and derivation.

use std::time::Duration;

use pyralog_formats::limits::{Limit, declare_limits};

declare_limits! {
    /// All limits, in the order in which they are printed.
    list LISTED;

    /// Maximum length of an inline command, which is typed as one line.
    pub const LINE_BYTES_MAX: usize = 64 << 10, "bytes";

    /// Maximum input that is buffered for a client that is not yet reading its replies. The buffer is needed because
    /// client libraries send a whole pipeline before they read any reply.
    pub const BACKLOG_BYTES_MAX: usize = 256 << 20, "bytes";

    /// Maximum time for which a client with a full input buffer reads no reply. Such a client waits for the server, which
    /// waits for the client, so the connection is closed.
    pub const STALL_TIME_MAX: Duration = Duration::from_secs(10), "ms";

    /// Maximum total size of the input, output and transaction buffers of a core's connections, not counting 16 KiB for
    /// each buffer. Above it, the connections with the largest buffers are closed. One connection with a full input
    /// buffer and the largest reply stays below it.
    pub const BUFFERS_BYTES_MAX: usize = 768 << 20, "bytes";

    /// Maximum time that a tracking connection waits for a partition's heartbeat. After that time, the client's cache is
    /// invalidated and the connection is closed. It leaves room for a script that blocks a core.
    pub const HEARTBEAT_WAIT_MAX: Duration = Duration::from_secs(4), "ms";

    /// Maximum total size of a subscriber's channel names and patterns, counting 100 extra bytes for each.
    pub const SUBSCRIPTION_BYTES_MAX: usize = 8 << 20, "bytes";
}

/// Returns all limits, in the order in which they are printed.
#[must_use]
pub fn limits() -> Vec<Limit> {
    LISTED.to_vec()
}
