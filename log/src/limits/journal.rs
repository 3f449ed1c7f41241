//! The limits of a core's journal.

use std::time::Duration;

use super::declare_limits;

declare_limits! {
    /// The journal's limits, in the order in which they are printed.
    pub(super) list JOURNAL;

    /// Default size of a core's journal file, which also bounds the deferred bytes in memory.
    ///
    /// Each half costs one sync per partition. With 1 KiB records on 1,000 partitions, 64 MiB save 25 of 26 syncs.
    pub const JOURNAL_BYTES_DEFAULT: u64 = 64 << 20, "bytes";

    /// Maximum size of a write group that the journal takes.
    ///
    /// Writing 32 KiB a second time takes about half as long as a sync.
    pub const JOURNAL_GROUP_BYTES_MAX: usize = 32 << 10, "bytes";

    /// Maximum size of one write to the journal.
    ///
    /// Beyond 256 KiB, the transfer takes several times as long as the sync.
    pub const JOURNAL_FRAME_BYTES_MAX: usize = 256 << 10, "bytes";

    /// Maximum number of bytes that one segment defers. A group beyond that is written directly, together with them.
    ///
    /// A write of 512 KiB delays that group by about a millisecond.
    pub const DEFERRED_BYTES_MAX: usize = 512 << 10, "bytes";

    /// A journal is created when, within one second, one small synced write per this many of its bytes overlaps another.
    ///
    /// Writing 256 KiB of zeros takes about as long as two syncs.
    pub const JOURNAL_BYTES_PER_OVERLAP: usize = 256 << 10, "bytes";

    /// A journal is removed when it has not filled a half in this time.
    ///
    /// This also bounds the time for which it keeps copies of deleted records.
    pub const JOURNAL_HALF_TIME_MAX: Duration = Duration::from_mins(1), "ms";

    /// Time before a journal is created again, or repeats a failed write to a segment.
    ///
    /// It equals the time before a partition retries a full disk.
    pub const JOURNAL_RETRY_AFTER: Duration = Duration::from_secs(1), "ms";

    /// Time for which an erasure waits until the journal is removed, before it lets other partitions proceed.
    ///
    /// Completing the segments of 1,000 partitions takes 32 rounds of syncs, far less than this.
    pub const JOURNAL_RETIRE_WAIT: Duration = Duration::from_secs(10), "ms";

    /// A journal is created only if the disk has this many times its size free.
    ///
    /// Records need the space of a nearly full disk more urgently.
    pub const JOURNAL_SHARE_OF_FREE: u64 = 16, "times";

    /// Number of segment files that a journal completes at a time.
    ///
    /// Concurrent syncs share a commit of the file system.
    pub const JOURNAL_FILES_IN_FLIGHT: usize = 32, "files";
}

const _: () = assert!(2 * JOURNAL_GROUP_BYTES_MAX <= JOURNAL_FRAME_BYTES_MAX);
