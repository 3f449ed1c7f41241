//! The limits of links and of socket buffers, each with its unit and derivation.

use std::time::Duration;

use pyralog_log::limits::{Limit, declare_limits};
use pyralog_wire::limits as wire;

declare_limits! {
    /// All limits, in the order in which they are printed.
    list LISTED;

    /// The initial size of a connection's receive buffer, and the size to which a grown buffer shrinks. It is large
    /// enough to receive 64 requests of 1 KiB in one call, and small enough for a thousand connections.
    pub const RECEIVE_BYTES: usize = 64 << 10, "bytes";

    /// The number of consecutive frames that must fit in [`RECEIVE_BYTES`] before a grown receive buffer shrinks.
    pub const SMALL_FRAMES_TO_SHRINK: u32 = 64, "frames";

    /// The maximum length of a slice of records that is copied into the send buffer, after its response header. Copying
    /// saves a system call and a packet, and releases the write group buffer. Longer slices are sent without copying.
    pub const COPY_BYTES_MAX: usize = 16 << 10, "bytes";

    /// The initial backoff before an unreachable node is dialled again. It doubles with each attempt, but never exceeds
    /// the heartbeat interval.
    pub const REDIAL_PAUSE: Duration = Duration::from_millis(2), "ms";
}

const _: () = assert!(RECEIVE_BYTES > wire::HELLO_BODY_BYTES_MAX as usize + wire::HEADER_BYTES);

/// Returns all limits, in the order in which they are printed.
#[must_use]
pub fn limits() -> Vec<Limit> {
    LISTED.to_vec()
}
