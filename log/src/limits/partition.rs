//! The limits of partitions: groups, segments, caches, sessions.

use std::time::Duration;

use super::{BATCH_BYTES_MAX, RECORDS_PER_BATCH_MAX, declare_limits};

declare_limits! {
    /// The limits of partitions, in the order in which they are printed.
    pub(super) list PARTITION;

    /// Smallest length at which a partition may be told to roll.
    ///
    /// 1 MiB: below it the header, the preparation and the index of a segment cost more than the data.
    pub const SEGMENT_BYTES_MIN: u64 = 1 << 20, "bytes";

    /// Length at which a partition rolls unless configured otherwise.
    ///
    /// 1 GiB: at 1 GB/s one roll a second, and one segment is scanned by a recovery in half a second.
    pub const SEGMENT_BYTES_DEFAULT: u64 = 1 << 30, "bytes";

    /// Largest length at which a partition may be told to roll.
    ///
    /// 64 GiB: a recovery without checkpoint then reads for half a minute; ext4 and xfs take far more.
    pub const SEGMENT_BYTES_MAX: u64 = 64 << 30, "bytes";

    /// Most bytes in one append, all batches together.
    ///
    /// 16 MiB: two of the largest batches, and the largest payload of a frame.
    pub const APPEND_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX, "bytes";

    /// Most records in one append, all batches together: what is compressed could otherwise be any number.
    ///
    /// 2^21: two of the largest batches.
    pub const APPEND_RECORDS_MAX: u64 = 2 * RECORDS_PER_BATCH_MAX as u64, "records";

    /// Capacity of the first buffer of a gather while the recent groups are small.
    ///
    /// 64 KiB: room for 64 records of 1 KiB, which is more than arrives during one sync of 100 us
    /// unless load is high; a thousand partitions with a trickle each then hold 64 MiB.
    pub const GATHER_SMALL_BYTES: usize = 64 << 10, "bytes";

    /// Capacity of a gather under load: the longest group, unless one append is longer.
    ///
    /// 2 MiB: measured, a synced write of 1 MiB takes 420 us at 2.2 GB/s; twice that holds two batches of
    /// a thousand 1 KiB records and still answers within a millisecond.
    pub const GATHER_LARGE_BYTES: usize = 2 << 20, "bytes";

    /// Most bytes that gather behind the group in flight and whose producers wait for the disk; further appends are answered
    /// `Busy`.
    ///
    /// 16 MiB: one largest append, or 7 ms of a disk that takes 2.2 GB/s. More would only be latency.
    pub const GATHERED_BYTES_MAX: usize = 16 << 20, "bytes";

    /// Part of a machine's memory for records that were acknowledged from memory and are not written yet, unless settings say
    /// otherwise, as a divisor.
    ///
    /// 8: what the kernel lets its page cache owe a disk lies between a tenth and a fifth.
    pub const UNWRITTEN_BYTES_SHARE: u64 = 8, "divisor";

    /// Most bytes of a machine for that, unless settings say otherwise.
    ///
    /// 8 GiB: a stop has to write them, which takes a disk of 0.5 GB/s some 16 s; service managers wait for 90 s.
    pub const UNWRITTEN_BYTES_MAX: u64 = 8 << 30, "bytes";

    /// The same of a partition that is opened without a server.
    ///
    /// 256 MiB: half a second of such a disk.
    pub const UNWRITTEN_BYTES_DEFAULT: u64 = 256 << 20, "bytes";

    /// What each partition may hold of that, however much the others hold.
    ///
    /// 4 MiB: a group that gathers while another one is written.
    pub const UNWRITTEN_BYTES_MIN: u64 = 2 * GATHER_LARGE_BYTES as u64, "bytes";

    /// Most repeated appends that wait for their originals; further ones are answered `Busy`.
    ///
    /// 1024: a producer repeats at most its window of 8 in flight; so 128 producers may at once.
    pub const REPEATS_WAITING_MAX: usize = 1024, "appends";

    /// Longest group of which the tail cache keeps a copy instead of the group's own buffer.
    ///
    /// 16 KiB: copying it costs 2 us, sharing it would hold a buffer of 64 KiB.
    pub const TAIL_COPY_BYTES_MAX: usize = 16 << 10, "bytes";

    /// Capacity of the chunks into which the tail cache copies small groups.
    ///
    /// 64 KiB: a small gather; four of the largest copied groups.
    pub const TAIL_CHUNK_BYTES: usize = 64 << 10, "bytes";

    /// What the tail cache keeps of a partition while memory is short: one chunk.
    pub const TAIL_IDLE_BYTES: usize = 64 << 10, "bytes";

    /// When an idle partition gives up its tail cache.
    ///
    /// 30 s: consumers that follow the tail have long read it.
    pub const TAIL_IDLE_AFTER: Duration = Duration::from_secs(30), "ms";

    /// Bytes of batches from which on a segment that is written as a whole begins another group.
    ///
    /// 1 MiB: one write at full speed; what a reader that lost its way skips at most.
    pub const SEGMENT_WRITER_GROUP_BYTES: usize = 1 << 20, "bytes";

    /// Most bytes read from a file at once.
    ///
    /// 1 MiB: what one direct read moves at full speed; smaller requests read less.
    pub const READ_BYTES_MAX: usize = 1 << 20, "bytes";

    /// Most bytes that one fetch reads from a file at once, unless a single batch is larger.
    ///
    /// 8 MiB less a block: several batches of the default size, so that little of a read is thrown away
    /// for ending within one, and the time of a transfer is small against its own bytes; verified in the
    /// time of one largest batch; and with the blocks around it a power of two, which is what the buffers
    /// of direct I/O are.
    pub const FETCH_READ_BYTES_MAX: usize = (8 << 20) - 4096, "bytes";

    /// Share of a core's fetched bytes that blocks read ahead may hold together, as a divisor.
    ///
    /// 4: four blocks of the largest reads, and three quarters stay for what was asked for.
    pub const AHEAD_SHARE: u64 = 4, "divisor";

    /// How long a block that was read ahead waits for its reader.
    ///
    /// 1 s: a client that reads on comes within milliseconds.
    pub const AHEAD_IDLE: Duration = Duration::from_secs(1), "ms";

    /// Places of one core at which readers of files may go on.
    ///
    /// 64: more of them than blocks, because a reader comes back later.
    pub const SEQUENTIAL_READERS_MAX: usize = 64, "readers";

    /// Stream bytes between two entries of a sparse index.
    ///
    /// 64 KiB: a read starts at most that far before its record; the index of 1 GiB is 384 KiB.
    pub const INDEX_INTERVAL_BYTES: u64 = 64 << 10, "bytes";

    /// Most sessions that a partition remembers; the least recently used are forgotten first.
    ///
    /// 4096: of 570 bytes each, so below 3 MiB. A producer that is forgotten is told so.
    pub const SESSIONS_MAX: usize = 4096, "sessions";

    /// Most batches of a session that a repeat is recognised among.
    ///
    /// 16: twice the 8 that a client keeps in flight per partition.
    pub const SESSION_WINDOW_BATCHES: usize = 16, "batches";

    /// Most pieces of transactions that a partition remembers: of open ones, and of aborted ones that are still in its files.
    ///
    /// 262144: of 16 bytes each, so 4 MiB. What a producer sends without others in between is one piece.
    pub const TRANSACTION_PIECES_MAX: usize = 1 << 18, "pieces";

    /// Memory of a run of compaction for the newest offset of each key, unless configured otherwise.
    ///
    /// 64 MiB: two million keys of 32 bytes. One partition of a core is compacted at a time.
    pub const COMPACTION_MEMORY_BYTES_DEFAULT: usize = 64 << 20, "bytes";

    /// How much of the closed segments must be new before they are compacted, unless configured otherwise.
    ///
    /// 50 percent: so each byte that is appended costs two that are read and one that is written again, for ever.
    pub const COMPACTION_DIRTY_PERCENT_DEFAULT: u32 = 50, "percent";

    /// Most keys of which a run of compaction remembers that a value stays which is not the newest; beyond them no tombstone goes.
    ///
    /// 131072: every batch that every session remembers, and as many segments. 3 MiB.
    pub const COMPACTION_LINGERING_MAX: usize = 2 * SESSIONS_MAX * SESSION_WINDOW_BATCHES, "keys";

    /// Bytes of records that replicas compare with one message.
    ///
    /// 256 MiB: four messages for a gigabyte, each answered within half a minute at the pace of scrubbing.
    pub const COMPARED_BYTES: u64 = 256 << 20, "bytes";

    /// Records that they compare one by one with one message, but for those of the last batch.
    ///
    /// 2^18: 3 MiB of checksums; with the largest batch it stays below the largest payload.
    pub const COMPARED_RECORDS_MAX: usize = 1 << 18, "records";

    /// How long a record stays written but not synced in a log below `synced`.
    pub const UNSYNCED_AGE_MAX: Duration = Duration::from_secs(1), "ms";

    /// Bytes written but not synced that start a sync at once.
    ///
    /// 16 MiB: direct writes wait for as long as a sync lasts, and one of 16 MiB lasts some 10 ms where one of a second's bytes
    /// lasts most of a second. Many small ones also leave the disk more of its rate.
    pub const UNSYNCED_BYTES_MAX: u64 = 16 << 20, "bytes";

    /// When a partition without appends writes an idle mark, so that even its last group is known to
    /// have been synced.
    pub const IDLE_MARK_AFTER: Duration = Duration::from_secs(1), "ms";

    /// How long a partition that found no space waits before it tries again by itself: space returns by hand.
    pub const NO_SPACE_RETRY_AFTER: Duration = Duration::from_secs(1), "ms";

    /// Most files of deleted segments that are kept to be used again.
    ///
    /// 64: all cores share them, and each looks through their names when it makes a segment.
    pub const RECYCLED_FILES_MAX: usize = 64, "files";

    /// Most bytes of these files.
    ///
    /// 8 GiB: eight segments of the default length, what a server fills in ten seconds at full speed.
    pub const RECYCLED_BYTES_MAX: u64 = 8 << 30, "bytes";

    /// Part of the free space of a disk that these files may take, as a divisor: it is wanted by other programs, too.
    pub const RECYCLED_SHARE_OF_FREE: u64 = 8, "divisor";

    /// Bytes of a disk that are kept for opening partitions and for deleting, so that a server with a full disk starts and can be
    /// freed: a block of the segment and a checkpoint of 4 KiB for each of 1000 partitions, all of which may be written at once.
    pub const RESERVE_BYTES: u64 = 8 << 20, "bytes";

    /// Least bytes of such a reserve: a smaller one opens no partition.
    pub const RESERVE_BYTES_MIN: u64 = 64 << 10, "bytes";

    /// First step of preallocation; each is twice the last, up to [`PREALLOCATE_STEP_MAX`].
    ///
    /// 1 MiB: 256 groups of one block. A partition with only a few records has none.
    pub const PREALLOCATE_STEP_MIN: u64 = 1 << 20, "bytes";

    /// Largest step of preallocation: 64 MiB, allocated in a few milliseconds.
    pub const PREALLOCATE_STEP_MAX: u64 = 64 << 20, "bytes";

    /// Groups below it make initialising ahead worthwhile.
    ///
    /// 256 KiB: measured, 4 KiB synced over initialised blocks is twice as fast; at 1 MiB nothing is won.
    pub const INITIALISE_GROUP_BYTES: u64 = 256 << 10, "bytes";

    /// Least bytes that are initialised ahead at once: 64 groups of one block.
    pub const INITIALISE_BYTES_MIN: u64 = 256 << 10, "bytes";

    /// Most bytes that are initialised ahead at once.
    ///
    /// 16 MiB: 4096 groups of one block; more would be written in vain when a partition stops.
    pub const INITIALISE_BYTES_MAX: u64 = 16 << 20, "bytes";

    /// Stream bytes after which a new checkpoint is written, so the most a recovery scans twice over.
    pub const CHECKPOINT_BYTES: u64 = 256 << 20, "bytes";

    /// Most closed segments of a partition whose file and index are kept open for readers: readers far behind are few.
    pub const CLOSED_SEGMENTS_OPEN_MAX: usize = 4, "segments";

    /// Most keys of one segment of which a key index holds the hashes in memory, unless configured
    /// otherwise.
    ///
    /// 2^20: 20 to 39 bytes each, so at most 41 MiB for the segment being written, as much for the one
    /// before it until its index is written, and as much for one that is indexed anew. A segment with more
    /// keys is read once more for as many when it is closed; until then, a key beyond them is scanned for.
    pub const KEY_INDEX_KEYS_DEFAULT: usize = 1 << 20, "keys";

    /// Most bytes that an index of keys lets gather behind it before it reads them; a lookup reads what is
    /// left.
    ///
    /// 256 KiB: some thousand records of 100 bytes, half a millisecond before an answer.
    pub const KEY_INDEX_LAG_BYTES: u64 = 256 << 10, "bytes";

    /// Most index files of keys that a partition keeps open.
    ///
    /// 16: of a million keys each, 400 KiB of directories.
    pub const KEY_FILES_OPEN_MAX: usize = 16, "files";

    /// Most damaged ranges that a partition lists. A disk that breaks more often is beyond listing: the
    /// last ranges are merged.
    pub const DAMAGES_MAX: usize = 1024, "ranges";

    /// Most segments of a partition that the object store holds.
    ///
    /// 131,072: 128 TiB in segments of 1 GiB; the manifest that lists them then has 23 MiB.
    pub const REMOTE_SEGMENTS_MAX: usize = 1 << 17, "segments";

    /// Most epochs of which a replica remembers where they began: the newest ones. It compares them with those of other replicas.
    ///
    /// 4096: a change of the leader every five minutes for two weeks.
    pub const EPOCHS_MAX: usize = 4096, "epochs";

    /// Smallest byte budget of a memory-only log: sixteen of the smallest buffers. An append may take a
    /// quarter of the budget, so that it never evicts itself.
    pub const MEMORY_BYTES_MIN: u64 = 1 << 20, "bytes";

    /// Largest small file that is read: checkpoint, index, list of damages.
    ///
    /// 64 MiB: the index of the largest segment has 24 MiB, a full session table 3 MiB.
    pub const SMALL_FILE_BYTES_MAX: usize = 64 << 20, "bytes";
}

const _: () = assert!(GATHERED_BYTES_MAX >= APPEND_BYTES_MAX, "the largest append is possible");
const _: () = assert!(MEMORY_BYTES_MIN >= 16 * GATHER_SMALL_BYTES as u64);
const _: () = assert!(TAIL_COPY_BYTES_MAX <= TAIL_CHUNK_BYTES, "a copied group fits a chunk");
const _: () = assert!(GATHER_SMALL_BYTES < GATHER_LARGE_BYTES);
const _: () = assert!(INITIALISE_BYTES_MIN <= INITIALISE_BYTES_MAX);
const _: () =
    assert!(4 * (REMOTE_SEGMENTS_MAX * 96 + EPOCHS_MAX * 16 + 8192) < SMALL_FILE_BYTES_MAX);
const _: () = assert!(SEGMENT_BYTES_MAX / INDEX_INTERVAL_BYTES * 24 < SMALL_FILE_BYTES_MAX as u64);
