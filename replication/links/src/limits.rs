//! The limits of links, each with its unit and derivation.

use std::time::Duration;

use pyralog_log::limits::{Limit, declare_limits};

declare_limits! {
    /// All limits, in the order in which they are printed.
    list LISTED;

    /// The initial backoff before an unreachable node is dialled again. It doubles with each attempt, but never exceeds
    /// the heartbeat interval.
    pub const REDIAL_PAUSE: Duration = Duration::from_millis(2), "ms";
}

/// Returns all limits, in the order in which they are printed.
#[must_use]
pub fn limits() -> Vec<Limit> {
    LISTED.to_vec()
}
