//! All limits of this crate, each with its unit and derivation.

use pyralog_log::limits::{SMALL_FILE_BYTES_MAX, VALUE_BYTES_MAX, declare_limits};

pub use pyralog_log::limits::Limit;

declare_limits! {
    /// All limits, in the order in which they are printed.
    list LISTED;

    /// Maximum size of a Raft command. A command is stored as one record, prefixed with its position in the Raft log.
    pub const COMMAND_BYTES_MAX: usize = VALUE_BYTES_MAX - 64, "bytes";

    /// Maximum size of a Raft snapshot, including its metadata. A snapshot is a small file that is read whole.
    pub const SNAPSHOT_BYTES_MAX: usize = SMALL_FILE_BYTES_MAX, "bytes";

    /// Once the commands in a Raft message total this many bytes, no further entry is added to the message.
    pub const SENT_ENTRIES_BYTES: usize = 1 << 20, "bytes";

    /// Maximum snapshot bytes in one Raft message. It equals the limit for commands.
    pub const SNAPSHOT_PIECE_BYTES: usize = SENT_ENTRIES_BYTES, "bytes";

    /// Maximum size of a Raft message. It is the size of an almost full message of commands plus the largest command,
    /// doubled to allow for metadata.
    pub const MESSAGE_BYTES_MAX: usize = 2 * (SENT_ENTRIES_BYTES + COMMAND_BYTES_MAX), "bytes";

    /// Segment size of the Raft log, and therefore its minimum size on disk.
    pub const RAFT_SEGMENT_BYTES: u64 = 4 << 20, "bytes";

    /// The Raft log is compacted once its size exceeds twice its live data plus this many bytes. Compaction rewrites
    /// the live data and discards the rest. The margin is a few segments, so that idle Raft groups are rarely
    /// rewritten.
    pub const RAFT_LOG_GROWTH_BYTES: u64 = 4 * RAFT_SEGMENT_BYTES, "bytes";

    /// Maximum number of objects that a replicated partition has in the object store. The list then takes 30 MB on each
    /// node of the copyset. With segments of 1 GiB, the limit is 300 TB. Further segments are not uploaded and stay on
    /// the nodes.
    pub const OBJECTS_MAX: usize = 300_000, "objects";

    /// Maximum number of nodes in a cluster. Each node owns 32 of the 1024 id slots.
    pub const MEMBERS_MAX: u16 = 32, "nodes";

    /// Maximum number of counters in a cluster, the same as on one core of a single node. If all counters have names of
    /// the maximum length, they fill a quarter of a Raft snapshot.
    pub const COUNTERS_MAX: usize = 65_536, "counters";

    /// Maximum number of nodes in a copyset, and of voters in a Raft group. More voters would slow down consensus.
    pub const COPYSET_NODES_MAX: usize = 7, "nodes";

    /// Maximum number of replicas of a partition. Seven replicas survive the loss of three, and each additional replica
    /// slows down every write.
    pub const REPLICAS_MAX: usize = 7, "replicas";

    /// Maximum number of quorum sets in an epoch. A reassignment starts only when there is one set, and adds a second.
    /// The rest is headroom for competing coordinators.
    pub const QUORUM_SETS_MAX: usize = 4, "sets";
}

/// Returns all limits, in the order in which they are printed.
#[must_use]
pub fn limits() -> Vec<Limit> {
    LISTED.to_vec()
}
