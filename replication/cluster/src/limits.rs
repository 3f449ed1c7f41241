//! All limits of this crate, each with its unit and derivation.

use std::time::Duration;

use pyralog_log::limits::declare_limits;

declare_limits! {
    /// Returns all limits, in the order in which they are printed.
    pub fn limits();

    /// The maximum number of cores in one process. The number of lanes between cores grows quadratically (65 536 for
    /// 256 cores). A host with more cores should run several nodes.
    pub const SHARDS_MAX: usize = 256, "cores";
    /// The number of partitions that one core opens concurrently at startup: enough to keep a disk busy with scans.
    pub const OPENING_AT_ONCE: usize = 8, "partitions";
    /// The default interval between heartbeats. Six heartbeats fit in the time after which a node counts as
    /// unresponsive. Heartbeats are most of an idle node's work.
    pub const BEAT: Duration = Duration::from_millis(150), "ms";
    /// The default time without a response after which a node counts as unresponsive. It is longer than the pauses that
    /// a busy host or a neighbour's garbage collection causes.
    pub const SILENCE: Duration = Duration::from_secs(1), "ms";
    /// The time for which a core waits for another core's response to an administrative call.
    pub const CALL_WAIT: Duration = Duration::from_secs(30), "ms";
    /// The time for which a request waits for a partition leader or a cluster leader: a few elections, and less than
    /// the clients' timeout.
    pub const LEADER_WAIT: Duration = Duration::from_secs(2), "ms";
    /// The interval at which a waiting request checks for a leader.
    pub const LEADER_LOOK: Duration = Duration::from_millis(10), "ms";
}
