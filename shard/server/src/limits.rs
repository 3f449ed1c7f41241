//! All limits of this crate, each with its unit and derivation. The limits of the protocol are in `wire::limits`.

use std::time::Duration;

use pyralog_catalog::limits::{CATALOG_BYTES_MAX, PARTITIONS_TOTAL_MAX};
use pyralog_log::limits::{self as log, declare_limits};
use pyralog_replication::limits as replication;
use pyralog_wire::limits as wire;

pub use pyralog_cluster::limits::{
    BEAT, CALL_WAIT, LEADER_LOOK, LEADER_WAIT, OPENING_AT_ONCE, SHARDS_MAX, SILENCE,
};
pub use pyralog_wire::limits::BUSY_RETRY;

declare_limits! {
    /// Returns all limits, in the order in which they are printed.
    pub fn limits();

    /// The default connection limit per shard: 1024 receive buffers of 64 KiB use 64 MiB.
    pub const CONNECTIONS_PER_SHARD: usize = 1024, "connections";
    /// The highest configurable connection limit per shard. It equals the default maximum number of file descriptors
    /// for one process.
    pub const CONNECTIONS_PER_SHARD_MAX: usize = 65_536, "connections";
    /// The bytes of appends and forwarded requests that one core holds before it responds with `Busy`. This is enough
    /// for four connections that use all their credit.
    pub const IN_FLIGHT_BYTES: u64 = 4 * wire::CREDIT_BYTES, "bytes";
    /// The limit on the bytes of fetched records that one core buffers until sockets accept them. This is enough for
    /// four connections with full outboxes.
    pub const FETCHED_BYTES: u64 = 4 * wire::OUTBOX_BYTES_MAX, "bytes";
    /// The smallest memory budget that a fetch is granted. If less is available, the fetch waits, because the
    /// per-request overhead would dominate a smaller fetch.
    pub const FETCH_GRANT_BYTES_MIN: u64 = 64 << 10, "bytes";
    /// One fetch may use at most the core's free fetch budget divided by this number. Each further slow reader thus
    /// gets a smaller share, and no reader gets the whole budget.
    pub const FETCH_GRANT_SHARE: u64 = 8, "divisor";
    /// The maximum size of a fetch that is forwarded to another core. It is small because such a fetch holds its memory
    /// budget while it waits for new records.
    pub const FORWARDED_FETCH_BYTES_MAX: u32 = 1 << 20, "bytes";
    /// The memory budget that a lookup by key reserves before it knows the size of its batch. With the largest size, the lookups of
    /// a connection would read the disk one at a time.
    pub const KEY_RESERVATION_BYTES: u32 = 1 << 20, "bytes";
    /// The time for which a fetch waits for memory budget on its core before it fails with `Busy`.
    pub const GRANT_WAIT: Duration = Duration::from_secs(5), "ms";
    /// The time for which a connection's reader waits for room in a partition's buffers before it queues the append.
    /// This is long enough for a few group commits.
    pub const APPEND_WAIT: Duration = Duration::from_millis(50), "ms";
    /// The number of bytes that a partition appends to one stripe before it moves to the next. A fetch of 1 MiB then
    /// usually reads from one stripe.
    pub const STRIPE_BLOCK_BYTES: usize = 4 << 20, "bytes";
    /// The size below which an append stays in its partition instead of going to a stripe. A reference takes 192 bytes.
    pub const STRIPED_APPEND_BYTES_MIN: usize = 512, "bytes";
    /// The capacity of a lane between two cores: twice the number of requests that a connection's credit allows. All
    /// lanes of 256 cores (256 x 256) together use less than 1 GiB.
    pub const LANE_MESSAGES: usize = 512, "messages";
    /// The maximum number of requests in flight from all threads that are not cores. This is enough for a few dozen
    /// readers that each wait on many partitions.
    pub const THREAD_REQUESTS_MAX: usize = 4096, "requests";
    /// The maximum bytes of appends in flight from threads that are not cores. It equals two payloads of the maximum
    /// size.
    pub const THREAD_APPEND_BYTES_MAX: usize = 2 * wire::PAYLOAD_BYTES_MAX as usize, "bytes";
    /// The number of connections from other nodes that a shard accepts in addition to client connections. This allows a
    /// few from each core of each node.
    pub const NODE_CONNECTIONS_MAX: usize = 4096, "connections";
    /// The maximum number of administrative requests (create, alter, delete) queued on shard 0.
    pub const ADMIN_WAITING_MAX: usize = 256, "requests";
    /// The maximum number of partitions in one response about log sizes. A single log with more partitions may exceed
    /// it. At 45 bytes each, this many partitions fill a third of a message body.
    pub const PARTITIONS_MEASURED_MAX: u32 = 8192, "partitions";
    /// The maximum number of node problems that are reported to clients. Each problem is one sentence. A message body
    /// could hold far more, but a longer list would not be read.
    pub const PROBLEMS_TOLD_MAX: usize = 100, "problems";
    /// The maximum number of calls in flight from one core to other cores.
    pub const CALLS_IN_FLIGHT_MAX: usize = 1024, "questions";
    /// The minimum interval between a core's attempts to open its id generator. A core without a generator retries only
    /// when ids are requested.
    pub const IDS_RETRY: Duration = Duration::from_secs(1), "ms";
    /// The maximum number of counters per core. Their names are held in memory, and use at most 16 MiB.
    pub const COUNTERS_PER_SHARD_MAX: usize = 65_536, "counters";
    /// The maximum number of open counters per core. Each uses a file descriptor, and a process has 1024 by default.
    pub const COUNTERS_OPEN_MAX: usize = 128, "counters";
    /// The highest log id that can be restored. For every unused id below a restored one, the restore must create and
    /// delete a placeholder log, which takes a minute at this limit. A backup with a higher id must have been edited by
    /// hand.
    pub const RESTORED_LOG_ID_MAX: u64 = 1 << 20, "id";
    /// The maximum number of committed offsets that the HTTP listener tracks to report consumer group lag. Each uses a
    /// few hundred bytes.
    pub const FOLLOWED_POSITIONS_MAX: usize = 100_000, "positions";
    /// The bytes of committed offsets that the HTTP listener reads per fetch.
    pub const POSITIONS_READ_BYTES: u32 = 1 << 20, "bytes";
    /// The maximum number of partitions with their own series on `/metrics`. With more partitions, only sums are shown,
    /// to limit cardinality.
    pub const LABELLED_PARTITIONS_MAX: usize = 1000, "partitions";
    /// The minimum size of a partition's tail cache, regardless of the number of partitions: one typical batch.
    pub const TAIL_BYTES_MIN: u64 = 1 << 20, "bytes";
    /// The maximum size of a partition's tail cache, regardless of the number of partitions.
    pub const TAIL_BYTES_MAX: u64 = 64 << 20, "bytes";
    /// The default time for which a shutdown waits for clients to read their last responses.
    pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(5), "ms";
    /// The time for which a metrics request waits for a core's snapshot.
    pub const SNAPSHOT_WAIT: Duration = Duration::from_secs(2), "ms";
    /// A connection is closed if its socket accepts no bytes for this long. A client that is this slow has stopped
    /// reading.
    pub const SEND_STALL_MAX: Duration = Duration::from_mins(1), "ms";
    /// The highest node or cluster id. TOML, JSON and spreadsheets represent integers up to 2^53 - 1 exactly.
    pub const NODE_ID_MAX: u64 = (1 << 53) - 1, "id";
    /// The time for which startup waits for a shard to open its partitions. Recovery reads at disk speed, so a day is
    /// effectively unlimited.
    pub const BOOT_WAIT: Duration = Duration::from_hours(24), "ms";
    /// The time for which each shutdown step waits for a shard that makes no progress.
    pub const STOP_WAIT: Duration = Duration::from_mins(1), "ms";
    /// The time for which the server keeps reading from a closing connection, so that the close does not destroy the
    /// last response in transit.
    pub const LINGER: Duration = Duration::from_millis(250), "ms";
    /// The backoff before accepting connections again when the process has run out of file descriptors.
    pub const ACCEPT_RETRY: Duration = Duration::from_millis(100), "ms";
    /// The time for which startup waits for its ports to become free. After a process is killed, the kernel needs a
    /// moment (measured at 5 to 100 ms) to release the sockets that the process's `io_uring` still references.
    pub const PORT_RELEASE_WAIT: Duration = Duration::from_secs(2), "ms";
    /// The size of a core's direct I/O buffer pool on a memory-only node. The pool is small because in-memory logs
    /// store their records elsewhere. Also, an operator who sizes a host by `max_memory` does not expect a second large
    /// pool.
    pub const MEMORY_ONLY_IO_BYTES: usize = 8 << 20, "bytes";
        /// The part of `max_memory` that a memory-only node leaves for the program and its connections, up to a fifth.
    pub const MEMORY_ONLY_RESERVE_BYTES: u64 = 64 << 20, "bytes";
        /// The interval at which idle partitions of a memory-only node give up memory. At 1 GB/s, others grow by 10 MB meanwhile.
    pub const MEMORY_SHARE_CHECK: Duration = Duration::from_millis(10), "ms";
    /// The interval at which startup checks whether a port has become free.
    pub const PORT_RELEASE_STEP: Duration = Duration::from_millis(10), "ms";

    /// The number of attempts to bind an optional port. If another program uses the port, every start is delayed by all
    /// of these attempts.
    pub const OPTIONAL_PORT_TRIES: u32 = 15, "tries";
    /// The maximum number of rejected connections that are sent an error at the same time. Further ones are closed
    /// without an error.
    pub const REFUSING_AT_ONCE: usize = 64, "connections";
    /// The minimum length of a master key: 128 bits in hexadecimal digits.
    pub const MASTER_KEY_BYTES_MIN: usize = 32, "bytes";
    /// The maximum length of a master key. A longer file or command output is not a key.
    pub const MASTER_KEY_BYTES_MAX: usize = 4096, "bytes";
    /// The time for which a core caches a master key, or the error from reading it. This is long enough to reuse the
    /// result when the next partition is opened.
    pub const MASTER_KEY_KEPT: Duration = Duration::from_secs(2), "ms";
    /// The timeout of the command that prints a master key.
    pub const KEY_COMMAND_WAIT: Duration = Duration::from_secs(5), "ms";
    /// The delay before a wrong password is rejected. The next login attempt with the same name from the same address
    /// is not checked until this delay has passed.
    pub const LOGIN_PAUSE: Duration = Duration::from_millis(500), "ms";
    /// The maximum time for which a throttled login waits. It is well below the deadline by which a connection must log
    /// in.
    pub const LOGIN_WAIT: Duration = Duration::from_secs(3), "ms";
    /// The number of slots in a core's login throttling table. Each pair of name and address maps to one slot.
    pub const LOGIN_SLOTS: u16 = 4096, "slots";
    /// The pause after hashing a wrong plain password. Hashing takes 5 to 10 ms, so wrong passwords use less than a
    /// tenth of a CPU.
    pub const HASHING_REST: Duration = Duration::from_millis(100), "ms";
    /// A page of an account listing ends once it exceeds this size. The page fits in a message body even if its last
    /// account has the largest possible size.
    pub const ACCOUNT_PAGE_BYTES: usize = 512 << 10, "bytes";
    /// The burst allowance: a user may consume this much time's worth of quota at once.
    pub const QUOTA_BURST: Duration = Duration::from_secs(1), "ms";
    /// The time for which a request waits for its quota before it is rejected. It is below one second, because cluster
    /// clients give up on an unresponsive node after one second.
    pub const QUOTA_WAIT: Duration = Duration::from_millis(500), "ms";
    /// The time for which the response to a change waits for its record in the audit log.
    pub const AUDIT_WAIT: Duration = Duration::from_secs(2), "ms";
    /// The maximum length of a text that a client contributes to an audit record. It fits the largest account change
    /// that is made by hand, and keeps a record far below the size of a batch.
    pub const AUDIT_TEXT_CHARS_MAX: usize = 16 << 10, "characters";
    /// The backoff after a failed append to the audit log.
    pub const AUDIT_RETRY: Duration = Duration::from_millis(200), "ms";
    /// The maximum number of records that a core queues for the audit log: about a megabyte.
    pub const AUDIT_WAITING_MAX: usize = 4096, "records";
    /// The interval within which identical logins and denials are written as one audit record and a count.
    pub const AUDIT_NOTES_TIME: Duration = Duration::from_mins(1), "ms";
    /// The maximum number of distinct logins and denials that a core audits per interval. With this limit, a flood of
    /// them adds a few hundred megabytes per day and core to the audit log.
    pub const AUDIT_NOTES_MAX: usize = 500, "records";
    /// The longest interval between the watchdog's checks of connections. The interval is a quarter of the shortest
    /// connection timeout, clamped to the range from `WATCH_PERIOD_MIN` to this value.
    pub const WATCH_PERIOD: Duration = Duration::from_secs(1), "ms";
    /// The shortest interval between the watchdog's checks, used by tests with short timeouts.
    pub const WATCH_PERIOD_MIN: Duration = Duration::from_millis(10), "ms";
    /// The idle time after which a connection shrinks its grown receive buffer.
    pub const RECEIVE_SILENCE: Duration = Duration::from_secs(2), "ms";
    /// The default interval between housekeeping rounds. Time-based limits are enforced with at most this delay. A
    /// round is cheap if nothing is due.
    pub const HOUSEKEEPING_INTERVAL: Duration = Duration::from_mins(1), "ms";
    /// The default age of its newest record from which a closed segment is compressed. Most readers have passed it by then.
    pub const COMPRESSION_DELAY: Duration = Duration::from_mins(1), "ms";
    /// The largest forward jump of the wall clock that is trusted when the age of records is computed.
    ///
    /// The limit is one hour, the same as for the id generator. A smaller jump counts as a correction of the clock.
    pub const CLOCK_LEAP_MAX: Duration = Duration::from_hours(1), "ms";
    /// The shortest housekeeping interval, for tests. Below it, a core with many partitions would do nothing else.
    pub const HOUSEKEEPING_INTERVAL_MIN: Duration = Duration::from_millis(10), "ms";
    /// The default bytes per second that housekeeping reads and writes on each core: a thirtieth of a 2 GB/s disk, or 5
    /// TiB a day.
    pub const HOUSEKEEPING_IO_BYTES: u64 = 64 << 20, "bytes";
    /// The lowest housekeeping I/O rate, in bytes per second. A segment of 1 GiB then takes a quarter of an hour.
    pub const HOUSEKEEPING_IO_BYTES_MIN: u64 = 1 << 20, "bytes";
    /// The default bytes per second that the scrubber reads on each core: 675 GiB a day, a negligible load for a disk.
    pub const SCRUB_BYTES: u64 = 8 << 20, "bytes";
    /// The minimum memory for compaction: 32 thousand keys per pass.
    pub const COMPACTION_MEMORY_MIN: u64 = 1 << 20, "bytes";
    /// The maximum size of `node.toml`, which has five short lines.
    pub const NODE_FILE_BYTES_MAX: usize = 4096, "bytes";
    /// The number of id slots of each cluster node. This divides the slots equally among 32 nodes, and gives each core
    /// its own slot on most hosts.
    pub const ID_SLOTS_PER_NODE: u16 = 32, "slots";
    /// The maximum size of `first.toml`, which lists the members of a node's cluster: 256 members of 200 bytes each.
    pub const FIRST_FILE_BYTES_MAX: usize = 64 << 10, "bytes";
    /// The size of `tier/home`: a timestamp and its checksum.
    pub const TIER_HOME_BYTES: usize = 12, "bytes";
    /// The number of bytes that are read from the lock file to get the holder's process id. This is more than any
    /// process id needs.
    pub const LOCK_FILE_BYTES_MAX: usize = 32, "bytes";
    /// The size of the I/O buffer pool of the core that runs offline operations. That core handles one partition at a
    /// time, and reads one write group of at most 16 MiB while it writes another.
    pub const OFFLINE_BUFFER_BYTES: usize = 64 << 20, "bytes";
    /// The bytes of a backup file that a restore reads at a time. A longer batch is read whole.
    pub const RESTORE_READ_BYTES: u64 = 4 << 20, "bytes";
    /// The maximum length of a node name or host name in the settings.
    pub const NODE_NAME_BYTES_MAX: usize = 255, "bytes";
    /// The number of segments that one partition uploads before the next partition gets its turn.
    ///
    /// With 4 segments per turn, a partition with a backlog of days does not starve the others.
    pub const TIER_ROUNDS_MAX: u32 = 4, "segments";
    /// The interval between checks for leftover objects of a deleted log. `housekeeping.interval` is used instead if it
    /// is shorter.
    ///
    /// One minute gives an unavailable object store time to recover. The delay is harmless, because no request waits
    /// for the cleanup.
    pub const OBJECTS_RETRY_AFTER: Duration = Duration::from_mins(1), "ms";
    /// The cleanup of a deleted log ends once its checks have found no objects for this long.
    ///
    /// Five minutes is more than twice the timeout after which the object store client abandons a call.
    pub const OBJECTS_LATE_MAX: Duration = Duration::from_mins(5), "ms";
}

const _: () = assert!(
    IN_FLIGHT_BYTES >= 2 * wire::FRAME_BYTES_MAX as u64,
    "the in-flight budget must fit one request"
);
const _: () = assert!(CATALOG_BYTES_MAX == replication::SNAPSHOT_BYTES_MAX / 2);
const _: () = assert!(FETCHED_BYTES >= wire::OUTBOX_BYTES_MAX);
const _: () = assert!(LANE_MESSAGES >= wire::CREDIT_REQUESTS as usize);
const _: () = assert!(PARTITIONS_TOTAL_MAX >= wire::PARTITIONS_MAX as u64);
// A snapshot of the global Raft group must fit in its file even when all limits are reached at once. The constants
// below are upper bounds for the encoded lengths, tags and fixed fields.
const _: () = {
    let counters = replication::COUNTERS_MAX * (wire::COUNTER_NAME_BYTES_MAX + 32);
    // Every log has at least one partition, so the worst case is one log per partition.
    // A partition has a list of replicas, and may have a list of first voters.
    let places = PARTITIONS_TOTAL_MAX * (56 + 12 * replication::REPLICAS_MAX as u64);
    let member = (wire::NODE_SHARDS_MAX + 4) * (wire::NODE_TEXT_BYTES_MAX + 8);
    let members = replication::MEMBERS_MAX as usize * member;
    // This covers copysets, removed nodes and the Raft membership.
    let rest = 1 << 20;
    let bytes = (CATALOG_BYTES_MAX + counters + members + rest) as u64 + places;
    assert!(bytes <= replication::SNAPSHOT_BYTES_MAX as u64);
};
const _: () = assert!(CONNECTIONS_PER_SHARD <= CONNECTIONS_PER_SHARD_MAX);
const _: () = assert!(wire::SEGMENT_BYTES_MIN >= log::SEGMENT_BYTES_MIN);
const _: () = assert!(wire::SEGMENT_BYTES_MAX <= log::SEGMENT_BYTES_MAX);
