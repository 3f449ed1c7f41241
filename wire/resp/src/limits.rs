//! The limits of a Redis connection, each with its unit and derivation.

use pyralog_formats::limits::{Limit, declare_limits};

declare_limits! {
    /// All limits, in the order in which they are printed.
    list LISTED;

    /// Maximum length of an inline command, which is typed as one line.
    pub const LINE_BYTES_MAX: usize = 64 << 10, "bytes";

    /// Maximum input that is buffered for a client that is not yet reading its replies. The buffer is needed because
    /// client libraries send a whole pipeline before they read any reply.
    pub const BACKLOG_BYTES_MAX: usize = 32 << 20, "bytes";

    /// Maximum total size of a subscriber's channel names and patterns, counting 100 extra bytes for each.
    pub const SUBSCRIPTION_BYTES_MAX: usize = 8 << 20, "bytes";
}

/// Returns all limits, in the order in which they are printed.
#[must_use]
pub fn limits() -> Vec<Limit> {
    LISTED.to_vec()
}
