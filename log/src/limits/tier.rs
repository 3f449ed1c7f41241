//! The limits of tiering: blocks, read-ahead, timeouts and the orphan sweep.

use std::time::Duration;

use super::{READ_BYTES_MAX, declare_limits};

declare_limits! {
    /// The tiering limits, in the order in which they are printed.
    pub(super) list TIER;

    /// Nominal size of the blocks in which objects are read and cached. Actual block boundaries are moved to batch
    /// boundaries.
    ///
    /// With 1 MiB, an object store with 30 ms latency delivers 33 MB/s per read in flight, and a point read fetches a
    /// thousandth of a default segment.
    pub const REMOTE_BLOCK_BYTES: usize = READ_BYTES_MAX, "bytes";

    /// Number of blocks to read ahead for a sequential reader.
    ///
    /// 8 blocks, plus the requested block, give 300 MB/s from an object store with 30 ms latency.
    pub const REMOTE_AHEAD_BLOCKS: u64 = 8, "blocks";

    /// Default memory per core for cached blocks of objects.
    ///
    /// 64 MiB is twice the read-ahead of four readers.
    pub const TIER_CACHE_BYTES_DEFAULT: u64 = 64 << 20, "bytes";

    /// Minimum memory per core for cached blocks of objects.
    ///
    /// 4 MiB hold two blocks of the maximum size, because one batch may span two blocks.
    pub const TIER_CACHE_BYTES_MIN: u64 = 4 << 20, "bytes";

    /// Timeout for one call from a core to the object store. After it expires, the store is considered unavailable.
    ///
    /// 120 s is longer than the object store client's own retries.
    pub const REMOTE_WAIT: Duration = Duration::from_mins(2), "ms";

    /// Timeout for writing and completing an object.
    ///
    /// 45 min is longer than the object store client spends on sending the last parts and completing the upload,
    /// including retries.
    pub const REMOTE_UPLOAD_WAIT: Duration = Duration::from_mins(45), "ms";

    /// Timeout for a reader's request to the object store. After it expires, the reader gets an error that the store is
    /// unavailable, and may retry.
    ///
    /// 10 s is enough for one block at 100 KB/s, and is a third of the clients' default request timeout.
    pub const REMOTE_READ_WAIT: Duration = Duration::from_secs(10), "ms";

    /// Initial upload backoff of a core after an object store failure. It doubles after each further failure.
    ///
    /// With 1 s, a brief outage causes only a brief delay.
    pub const TIER_PAUSE_MIN: Duration = Duration::from_secs(1), "ms";

    /// Maximum upload backoff after object store failures.
    ///
    /// With 5 min, uploads resume promptly even after the store was unavailable all night.
    pub const TIER_PAUSE_MAX: Duration = Duration::from_mins(5), "ms";

    /// An object that no manifest lists is deleted only once it has reached this age, by the object store's clock.
    ///
    /// 1 h allows for clock differences of several minutes, and for the delay between sending an object's bytes and
    /// completing the upload.
    pub const ORPHAN_AGE_MIN: Duration = Duration::from_hours(1), "ms";

    /// Interval between sweeps for a partition's orphaned objects, in addition to the first sweep after a start.
    ///
    /// 24 h is enough because orphans cost money but do not affect correctness, and listing objects also costs money.
    pub const SWEEP_INTERVAL: Duration = Duration::from_hours(24), "ms";
}

const _: () = assert!(REMOTE_READ_WAIT.as_secs() < REMOTE_WAIT.as_secs());
