//! The limits of partitions: write groups, segments, caches and producer sessions.

use std::time::Duration;

use super::{BATCH_BYTES_MAX, RECORDS_PER_BATCH_MAX, declare_limits};

declare_limits! {
    /// The partition limits, in the order in which they are printed.
    pub(super) list PARTITION;

    /// Smallest configurable segment size.
    ///
    /// In a segment below 1 MiB, the header, the index and preparing the file cost more than the data.
    pub const SEGMENT_BYTES_MIN: u64 = 1 << 20, "bytes";

    /// Default size at which a partition rolls to a new segment.
    ///
    /// 1 GiB gives one roll per second at 1 GB/s, and recovery scans one such segment in half a second.
    pub const SEGMENT_BYTES_DEFAULT: u64 = 1 << 30, "bytes";

    /// Largest configurable segment size.
    ///
    /// Without a checkpoint, recovery reads 64 GiB in half a minute. ext4 and XFS support far larger files.
    pub const SEGMENT_BYTES_MAX: u64 = 64 << 30, "bytes";

    /// Maximum total size of the batches in one append.
    ///
    /// 16 MiB is twice the maximum batch size, and equals the maximum payload of a frame.
    pub const APPEND_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX, "bytes";

    /// Maximum total number of records in one append. Without this limit, compressed batches could hold any number.
    ///
    /// 2^21 is twice the maximum for one batch.
    pub const APPEND_RECORDS_MAX: u64 = 2 * RECORDS_PER_BATCH_MAX as u64, "records";

    /// Initial capacity of a write group's buffer while recent groups are small.
    ///
    /// 64 KiB hold 64 records of 1 KiB. Fewer records than that arrive during one 100 us sync, unless the load is high.
    /// With this size, a thousand partitions with light traffic use 64 MiB.
    pub const GATHER_SMALL_BYTES: usize = 64 << 10, "bytes";

    /// Capacity of a write group's buffer under load. This is the maximum group size, unless a single append is larger.
    ///
    /// A synced write of 1 MiB was measured at 420 us (2.2 GB/s). A 2 MiB write group holds two batches of a thousand 1
    /// KiB records, and is still acknowledged within a millisecond.
    pub const GATHER_LARGE_BYTES: usize = 2 << 20, "bytes";

    /// Maximum number of bytes that may be queued while a write group is in flight. Only appends that wait for the disk
    /// count towards this limit. Further appends receive `Busy`.
    ///
    /// 16 MiB is one append of the maximum size, or 7 ms of writing at 2.2 GB/s. A longer queue would only add latency.
    pub const GATHERED_BYTES_MAX: usize = 16 << 20, "bytes";

    /// Default share of a host's memory (1/N, given as N) for records that are acknowledged at `memory` durability but
    /// not yet written.
    ///
    /// 1/8 is within the range that the kernel allows for dirty pages in the page cache, which is 1/10 to 1/5.
    pub const UNWRITTEN_BYTES_SHARE: u64 = 8, "divisor";

    /// Default maximum memory per host for records that are acknowledged but not yet written.
    ///
    /// A shutdown must write all unwritten records. 8 GiB take about 16 s on a 0.5 GB/s disk, and service managers wait
    /// 90 s.
    pub const UNWRITTEN_BYTES_MAX: u64 = 8 << 30, "bytes";

    /// Memory for acknowledged but unwritten records in a partition that is opened without a server.
    ///
    /// 256 MiB take half a second to write on a 0.5 GB/s disk.
    pub const UNWRITTEN_BYTES_DEFAULT: u64 = 256 << 20, "bytes";

    /// Memory for acknowledged but unwritten records that each partition may use, regardless of other partitions.
    ///
    /// 4 MiB allow one write group to fill while another is being written.
    pub const UNWRITTEN_BYTES_MIN: u64 = 2 * GATHER_LARGE_BYTES as u64, "bytes";

    /// Maximum number of duplicate appends that wait for their originals. Further duplicates receive `Busy`.
    ///
    /// A producer retries at most its window of 8 in-flight appends, so 1024 lets 128 producers retry at once.
    pub const REPEATS_WAITING_MAX: usize = 1024, "appends";

    /// Maximum size of a write group that the tail cache copies instead of sharing the group's buffer.
    ///
    /// Copying 16 KiB takes 2 us, whereas sharing would retain a 64 KiB buffer.
    pub const TAIL_COPY_BYTES_MAX: usize = 16 << 10, "bytes";

    /// Capacity of the chunks into which the tail cache copies small write groups.
    ///
    /// 64 KiB equals a small write group buffer, and holds four of the largest copied groups.
    pub const TAIL_CHUNK_BYTES: usize = 64 << 10, "bytes";

    /// Tail cache memory that a partition keeps under memory pressure: one chunk.
    pub const TAIL_IDLE_BYTES: usize = 64 << 10, "bytes";

    /// Idle time after which a partition releases its tail cache.
    ///
    /// Consumers that keep up with the log read the cached records long before 30 s have passed.
    pub const TAIL_IDLE_AFTER: Duration = Duration::from_secs(30), "ms";

    /// Target size of a write group when a whole segment is written in one pass. A new group starts once the batches
    /// reach this size.
    ///
    /// 1 MiB is enough for a write to run at full speed. It is also the most that a reader must skip to find the next
    /// write group after losing its position.
    pub const SEGMENT_WRITER_GROUP_BYTES: usize = 1 << 20, "bytes";

    /// The number of blocks that are compressed on trial to decide whether a closed segment is compressed.
    ///
    /// An incompressible segment of 1 GiB then costs 0.4 % of its size in reads.
    pub const COMPRESSION_SAMPLE_BLOCKS: usize = 8, "blocks";

    /// The decoded blocks of compressed segments that each core keeps, at 512 KiB each.
    ///
    /// A sequential reader needs one, in which its next read starts.
    pub const DECODED_BLOCKS_MAX: usize = 32, "blocks";

    /// The size from which the active segment of an idle partition is closed, so that it can be compressed.
    ///
    /// Smaller segments would save little, and every checkpoint lists them.
    pub const IDLE_SEGMENT_BYTES_MIN: u64 = 16 << 20, "bytes";

    /// Maximum size of a single read from a file.
    ///
    /// A direct I/O read of 1 MiB reaches the disk's full speed. A request for fewer bytes causes a smaller read.
    pub const READ_BYTES_MAX: usize = 1 << 20, "bytes";

    /// Maximum size of a single file read for a fetch, unless one batch is larger.
    ///
    /// 8 MiB minus one block holds several batches of the default size. Little data is therefore discarded when a read
    /// ends within a batch, and the fixed cost of a transfer is relatively small. Verifying one read takes as long as
    /// verifying one batch of the maximum size. Direct I/O buffers have power-of-two sizes. One block is subtracted so
    /// that the read still fits in 8 MiB after it is extended to block boundaries.
    pub const FETCH_READ_BYTES_MAX: usize = (8 << 20) - 4096, "bytes";

    /// The share of a core's fetch memory budget (1/N, given as N) that read-ahead blocks may use in total.
    ///
    /// A quarter of the budget holds four read-ahead blocks of the maximum size, and leaves three quarters for
    /// requested data.
    pub const AHEAD_SHARE: u64 = 4, "divisor";

    /// Time for which a read-ahead block is kept for its reader.
    ///
    /// 1 s is ample, because a client that continues reading returns within milliseconds.
    pub const AHEAD_IDLE: Duration = Duration::from_secs(1), "ms";

    /// Maximum number of read positions that a core tracks to detect sequential file readers.
    ///
    /// 64 exceeds the number of read-ahead blocks, so that a reader that pauses is still recognized when it continues.
    pub const SEQUENTIAL_READERS_MAX: usize = 64, "readers";

    /// Stream bytes between two entries of a sparse index.
    ///
    /// With 64 KiB, a read starts at most that far before its record, and the index of a 1 GiB segment takes 384 KiB.
    pub const INDEX_INTERVAL_BYTES: u64 = 64 << 10, "bytes";

    /// Memory budget for the producer sessions of a partition. The least recently used are evicted first.
    ///
    /// 4 MiB holds 40,000 sessions with one batch each, or 6,800 with a full window.
    pub const SESSION_TABLE_BYTES_MAX: usize = 4 << 20, "bytes";

    /// Time after its last batch at which a producer session may be evicted, even within the memory budget.
    ///
    /// Seven days is also how long Kafka keeps an idle transactional id.
    pub const SESSION_IDLE_MAX: Duration = Duration::from_hours(7 * 24), "ms";

    /// Maximum number of producer sessions that a replica passes to a new replica without records.
    ///
    /// Release 0.2 accepts no more than 4096.
    pub const SESSIONS_SHARED_MAX: usize = 4096, "sessions";

    /// Number of recent batches per producer session among which a duplicate is recognized.
    ///
    /// 16 is twice the 8 batches that a client keeps in flight per partition.
    pub const SESSION_WINDOW_BATCHES: usize = 16, "batches";

    /// Maximum number of offset ranges (pieces) that a partition tracks for open transactions, and for aborted
    /// transactions that are still in its files.
    ///
    /// 262144 ranges of 16 bytes each take 4 MiB. Consecutive batches from one producer form a single range.
    pub const TRANSACTION_PIECES_MAX: usize = 1 << 18, "pieces";

    /// Default memory that a compaction run uses for the newest offset of each key.
    ///
    /// 64 MiB hold two million keys of 32 bytes each. Each core compacts one partition at a time.
    pub const COMPACTION_MEMORY_BYTES_DEFAULT: usize = 64 << 20, "bytes";

    /// Default percentage of the closed segments that must be dirty before they are compacted.
    ///
    /// At 50 percent, each appended byte costs two bytes of reads and one byte of rewrites in steady state.
    pub const COMPACTION_DIRTY_PERCENT_DEFAULT: u32 = 50, "percent";

    /// Maximum number of lingering keys in a compaction run: keys for which a superseded value had to be kept. If there
    /// are more, the run removes no tombstones.
    ///
    /// A value lingers only if its batch would be too large after a rewrite. These keys take 6 MiB.
    pub const COMPACTION_LINGERING_MAX: usize = 1 << 18, "keys";

    /// Bytes of records that replicas compare in one message.
    ///
    /// With 256 MiB, comparing a gigabyte takes four messages. At the scrubbing rate, each message is answered within
    /// half a minute.
    pub const COMPARED_BYTES: u64 = 256 << 20, "bytes";

    /// Maximum number of per-record checksums in one message when replicas compare their logs. The last batch may
    /// exceed this limit.
    ///
    /// 2^18 records have 3 MiB of checksums. This stays below the maximum payload size even if the checksums of the
    /// largest batch are added.
    pub const COMPARED_RECORDS_MAX: usize = 1 << 18, "records";

    /// Maximum time that a written record stays unsynced in a log whose durability is below `synced`.
    pub const UNSYNCED_AGE_MAX: Duration = Duration::from_secs(1), "ms";

    /// Amount of written but unsynced data that triggers an immediate sync.
    ///
    /// Direct writes wait while a sync runs. Syncing 16 MiB takes about 10 ms, whereas syncing a full second of writes
    /// takes most of a second. Many small syncs also preserve more of the disk's throughput.
    pub const UNSYNCED_BYTES_MAX: u64 = 16 << 20, "bytes";

    /// Idle time after which a partition writes an idle commit mark. The mark shows that the last write group was
    /// synced.
    pub const IDLE_MARK_AFTER: Duration = Duration::from_secs(1), "ms";

    /// The delay before a partition retries after running out of disk space. An operator usually has to free the space.
    pub const NO_SPACE_RETRY_AFTER: Duration = Duration::from_secs(1), "ms";

    /// Maximum number of files of deleted segments that are kept for reuse.
    ///
    /// All cores share these 64 files, and each core lists their names when it creates a segment.
    pub const RECYCLED_FILES_MAX: usize = 64, "files";

    /// Maximum total size of the segment files that are kept for reuse.
    ///
    /// 8 GiB is eight segments of the default size, which a server fills in ten seconds at full speed.
    pub const RECYCLED_BYTES_MAX: u64 = 8 << 30, "bytes";

    /// The share of a disk's free space (1/N, given as N) that recycled segment files may use. Other programs also need
    /// that space.
    pub const RECYCLED_SHARE_OF_FREE: u64 = 8, "divisor";

    /// Disk space reserved for opening partitions and deleting data, so that a server with a full disk can start and
    /// free space. It covers one segment block and a 4 KiB checkpoint for each of 1000 partitions, which may all be
    /// written at once.
    pub const RESERVE_BYTES: u64 = 8 << 20, "bytes";

    /// Minimum size of the disk space reserve. A smaller reserve is not enough to open a partition.
    pub const RESERVE_BYTES_MIN: u64 = 64 << 10, "bytes";

    /// Size of the first preallocation step. Each later step doubles, up to [`PREALLOCATE_STEP_MAX`].
    ///
    /// 1 MiB holds 256 single-block write groups. A partition with only a few records preallocates nothing.
    pub const PREALLOCATE_STEP_MIN: u64 = 1 << 20, "bytes";

    /// Maximum preallocation step. Allocating 64 MiB takes a few milliseconds.
    pub const PREALLOCATE_STEP_MAX: u64 = 64 << 20, "bytes";

    /// File blocks are initialized ahead of the writer only if write groups are smaller than this size. Larger groups
    /// do not benefit.
    ///
    /// In measurements, a synced 4 KiB write is twice as fast on initialized blocks, and a 1 MiB write gains nothing.
    /// 256 KiB is between the two.
    pub const INITIALISE_GROUP_BYTES: u64 = 256 << 10, "bytes";

    /// Minimum number of bytes initialized ahead in one step, enough for 64 single-block write groups.
    pub const INITIALISE_BYTES_MIN: u64 = 256 << 10, "bytes";

    /// Maximum number of bytes initialized ahead in one step.
    ///
    /// 16 MiB hold 4096 single-block write groups. A larger step would be wasted when a partition stops receiving
    /// appends.
    pub const INITIALISE_BYTES_MAX: u64 = 16 << 20, "bytes";

    /// A new recovery checkpoint is written each time this many bytes have been written to the log. This bounds the
    /// data that recovery must scan.
    pub const CHECKPOINT_BYTES: u64 = 256 << 20, "bytes";

    /// Maximum number of closed segments per partition whose file and index stay open for readers. Few readers lag far
    /// behind.
    pub const CLOSED_SEGMENTS_OPEN_MAX: usize = 4, "segments";

    /// Default maximum number of key hashes per segment that a key index holds in memory.
    ///
    /// 2^20 keys at 20 to 39 bytes each take at most 41 MiB. The limit applies separately to the active segment, to the
    /// previous segment until its index is written, and to a segment that is being reindexed. If a segment has more
    /// keys, it is read again after it is closed, once for each additional 2^20 keys. Until that segment's index is
    /// complete, a lookup of a key that did not fit in memory scans the segment.
    pub const KEY_INDEX_KEYS_DEFAULT: usize = 1 << 20, "keys";

    /// Maximum bytes of unindexed records that accumulate before the key index reads them. A lookup first indexes any
    /// records that are still unindexed.
    ///
    /// 256 KiB is a few thousand records of 100 bytes, and delays a lookup by half a millisecond.
    pub const KEY_INDEX_LAG_BYTES: u64 = 256 << 10, "bytes";

    /// Maximum number of key index files that a partition keeps open.
    ///
    /// 16 files with a million keys each need 400 KiB for their directories.
    pub const KEY_FILES_OPEN_MAX: usize = 16, "files";

    /// Maximum number of corrupt ranges that a partition lists. If a disk has more, the last ranges are merged.
    pub const DAMAGES_MAX: usize = 1024, "ranges";

    /// Maximum number of segments per partition in the object store.
    ///
    /// 131,072 segments of 1 GiB hold 128 TiB, and the manifest that lists them takes 23 MiB.
    pub const REMOTE_SEGMENTS_MAX: usize = 1 << 17, "segments";

    /// Maximum number of recent epochs whose start offsets a replica stores, to compare them with those of other
    /// replicas.
    ///
    /// 4096 epochs allow a leader change every five minutes for two weeks.
    pub const EPOCHS_MAX: usize = 4096, "epochs";

    /// Minimum memory budget of an in-memory log, equal to sixteen of the smallest buffers. An append may use at most a
    /// quarter of the budget, so that it never causes its own records to be evicted.
    pub const MEMORY_BYTES_MIN: u64 = 1 << 20, "bytes";

    /// The unit in which partitions and tables report their size to the budget of a memory-only server.
    ///
    /// Each report writes to memory that all cores share. 16 KiB make that rare, and hide little.
    pub const MEMORY_BUDGET_STEP_BYTES: u64 = 16 << 10, "bytes";

    /// The size of the pieces in which an in-memory log is compacted. Only one piece exists twice at a time.
    pub const MEMORY_SEGMENT_BYTES: u64 = 256 << 10, "bytes";

    /// Maximum size that is accepted when reading a small file: a recovery checkpoint, an index or a list of corrupt
    /// ranges.
    ///
    /// 64 MiB is enough for the index of the largest segment (24 MiB) and for a full session table (4 MiB).
    pub const SMALL_FILE_BYTES_MAX: usize = 64 << 20, "bytes";
}

const _: () = assert!(
    GATHERED_BYTES_MAX >= APPEND_BYTES_MAX,
    "the largest append must fit in the write queue"
);
const _: () = assert!(MEMORY_BYTES_MIN >= 16 * GATHER_SMALL_BYTES as u64);
const _: () =
    assert!(TAIL_COPY_BYTES_MAX <= TAIL_CHUNK_BYTES, "a copied write group must fit in a chunk");
const _: () = assert!(GATHER_SMALL_BYTES < GATHER_LARGE_BYTES);
const _: () = assert!(INITIALISE_BYTES_MIN <= INITIALISE_BYTES_MAX);
const _: () =
    assert!(4 * (REMOTE_SEGMENTS_MAX * 96 + EPOCHS_MAX * 16 + 8192) < SMALL_FILE_BYTES_MAX);
const _: () = assert!(SEGMENT_BYTES_MAX / INDEX_INTERVAL_BYTES * 24 < SMALL_FILE_BYTES_MAX as u64);
