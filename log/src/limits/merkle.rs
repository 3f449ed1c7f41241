//! The limits of a partition's Merkle tree.

use std::time::Duration;

use super::declare_limits;

declare_limits! {
    /// The Merkle tree limits, in the order in which they are printed.
    pub(super) list MERKLE;

    /// Bytes of a batch that are hashed before yielding to other tasks.
    ///
    /// Hashing 128 KiB takes 30 to 60 us, about as long as appending a write group of that size.
    pub const MERKLE_HASH_BYTES: usize = 128 << 10, "bytes";

    /// Minimum number of unhashed bytes for which hashing is offloaded to a thread.
    ///
    /// Hashing 64 KiB takes 15 us, about as much core time as the round trip to a thread.
    pub const MERKLE_AWAY_BYTES_MIN: u64 = 64 << 10, "bytes";

    /// The number of bytes that accumulate before they are sent to a thread for hashing. They are sent earlier if a
    /// checkpoint is due.
    ///
    /// One job hashes 4 MiB, which takes 3 ms at 1.4 GB/s. The round trip to the thread costs the core the same time
    /// regardless of the job's size.
    pub const MERKLE_TRIP_BYTES: u64 = 4 << 20, "bytes";

    /// Extra tail cache memory that a partition may use, beyond its share, for data that is not hashed yet.
    ///
    /// 16 MiB is enough for the data of two hashing jobs, one in flight and one accumulating, even if their buffers are
    /// half empty. Older unhashed data is evicted, and is read back from the file for hashing. Under memory pressure,
    /// all unhashed data is evicted.
    pub const MERKLE_KEPT_BYTES: u64 = 4 * MERKLE_TRIP_BYTES, "bytes";

    /// Maximum number of Merkle nodes buffered in memory. At this limit, they are written to the node file without
    /// waiting for a checkpoint.
    ///
    /// 2^16 nodes take 2.5 MiB and cover 32,768 batches.
    pub const MERKLE_PENDING_NODES_MAX: usize = 1 << 16, "nodes";

    /// Maximum size of the nodes in one write.
    ///
    /// 255 KiB are 6,528 nodes. Together with the preceding partial block, they fit in a 256 KiB buffer.
    pub const MERKLE_WRITE_BYTES: usize = 255 << 10, "bytes";

    /// Default interval between checkpoints of a Merkle tree, if the tree has grown.
    ///
    /// An interval of 1 s costs two syncs and a signature (20 us) per partition per second. A client that needs a final
    /// receipt waits half a second on average.
    pub const CHECKPOINT_INTERVAL_DEFAULT: Duration = Duration::from_secs(1), "ms";
}
