//! Every maximum of this crate, with its unit and derivation; what the protocol fixes is in `wire::limits`.

use std::time::Duration;

use pyralog_log::limits::{self as log, Limit, declare_limits};
use pyralog_replication::limits as replication;
use pyralog_wire::limits as wire;

declare_limits! {
    /// All limits, in the order in which they are printed.
    list LISTED;

    /// Cores that one process drives. 256: lanes between cores grow with the square (65 536 of them), and machines with
    /// more cores run several nodes.
    pub const SHARDS_MAX: usize = 256, "cores";
    /// Connections of one shard unless set otherwise: 1024 receive buffers of 64 KiB are 64 MiB.
    pub const CONNECTIONS_PER_SHARD: usize = 1024, "connections";
    /// Connections of one shard that settings may allow: what one process gets as file descriptors at most, by default.
    pub const CONNECTIONS_PER_SHARD_MAX: usize = 65_536, "connections";
    /// First receive buffer of a connection, and what it returns to: large enough that 64 requests of 1 KiB come in one
    /// receive, small enough for a thousand connections.
    pub const RECEIVE_BYTES: usize = 64 << 10, "bytes";
    /// Frames that must fit [`RECEIVE_BYTES`] in a row before a grown receive buffer is given back.
    pub const SMALL_FRAMES_TO_SHRINK: u32 = 64, "frames";
    /// Bytes of appends and forwarded requests held by one core before it answers `Busy`: four connections at full credit.
    pub const IN_FLIGHT_BYTES: u64 = 4 * wire::CREDIT_BYTES, "bytes";
    /// Bytes of fetched records held by one core for sockets that have not taken them yet: four connections with full outboxes.
    pub const FETCHED_BYTES: u64 = 4 * wire::OUTBOX_BYTES_MAX, "bytes";
    /// A fetch that is granted less than this waits for room instead: below it the per-request work dominates.
    pub const FETCH_GRANT_BYTES_MIN: u64 = 64 << 10, "bytes";
    /// Share of the free room of a core that one fetch may take, as a divisor: slow readers then take ever smaller shares
    /// and never all of it.
    pub const FETCH_GRANT_SHARE: u64 = 8, "divisor";
    /// Bytes of a fetch that crosses cores: its room is held while it waits at the tail.
    pub const FORWARDED_FETCH_BYTES_MAX: u32 = 1 << 20, "bytes";
    /// How long a fetch waits for the core to have room for it before it is answered `Busy`.
    pub const GRANT_WAIT: Duration = Duration::from_secs(5), "ms";
    /// Slices up to this length are copied next to their header, which saves a system call and a packet, and lets go of the
    /// group buffer behind them; longer ones are sent from where they lie.
    pub const COPY_BYTES_MAX: usize = 16 << 10, "bytes";
    /// How long the reader of a connection waits for a full partition before it answers `Busy`: some group commits.
    pub const APPEND_WAIT: Duration = Duration::from_millis(50), "ms";
    /// What a `Busy` answer tells the client to wait: a few group commits.
    pub const BUSY_RETRY: Duration = Duration::from_millis(20), "ms";
    /// Messages in a lane between two cores: a connection at full credit, twice; 256 x 256 lanes of it stay below 1 GiB.
    pub const LANE_MESSAGES: usize = 512, "messages";
    /// Requests of all threads of the process that are not cores, under way: a few dozen readers of logs with many partitions, each of
    /// which is waited for.
    pub const THREAD_REQUESTS_MAX: usize = 4096, "requests";
    /// Bytes of their appends under way: two payloads of the largest size, or as many small ones.
    pub const THREAD_APPEND_BYTES_MAX: usize = 2 * wire::PAYLOAD_BYTES_MAX as usize, "bytes";
    /// Connections from other nodes that a shard takes beside those of clients: some from each core of each of them.
    pub const NODE_CONNECTIONS_MAX: usize = 4096, "connections";
    /// Time between two signs of life that nodes exchange, unless set otherwise: six of them in the time after which a node counts as
    /// silent. They are most of what an idle node does.
    pub const BEAT: Duration = Duration::from_millis(150), "ms";
    /// A node that has not answered for so long counts as silent, unless set otherwise: longer than a busy machine or a garbage
    /// collecting neighbour holds a process up.
    pub const SILENCE: Duration = Duration::from_secs(1), "ms";
    /// Shortest pause before a node that could not be reached is dialled again; it doubles up to the time between beats.
    pub const REDIAL_PAUSE: Duration = Duration::from_millis(2), "ms";
    /// Administrative requests (create, alter, delete) waiting on shard 0.
    pub const ADMIN_WAITING_MAX: usize = 256, "requests";
    /// Partitions in one answer about how much logs hold, unless a single log has more: 45 bytes each are a third of a body.
    pub const PARTITIONS_MEASURED_MAX: u32 = 8192, "partitions";
    /// Problems of the node that clients are told one by one: a sentence each, of which a body holds more than anybody reads.
    pub const PROBLEMS_TOLD_MAX: usize = 100, "problems";
    /// Questions from one core to others under way.
    pub const CALLS_IN_FLIGHT_MAX: usize = 1024, "questions";
    /// How often a core without a mint tries to open one while it is asked for ids.
    pub const IDS_RETRY: Duration = Duration::from_secs(1), "ms";
    /// Counters of one core: their names are held in memory, at most 16 MiB of them.
    pub const COUNTERS_PER_SHARD_MAX: usize = 65_536, "counters";
    /// Counters of one core that are open: each costs a descriptor, of which a process has 1024 by default.
    pub const COUNTERS_OPEN_MAX: usize = 128, "counters";
    /// Logs in the catalog: the replicas on all cores hold it in memory, at about 400 bytes a log.
    pub const LOGS_MAX: usize = 100_000, "logs";
    /// Bytes of the definitions of all logs and accounts: half of a snapshot of group 0. A log takes 160 bytes and its name.
    pub const CATALOG_BYTES_MAX: usize = replication::SNAPSHOT_BYTES_MAX / 2, "bytes";
    /// Largest id of a log that is restored: every id below it is made and deleted again, two commands of the catalog, which takes
    /// a minute. A backup that says more was changed by hand.
    pub const RESTORED_LOG_ID_MAX: u64 = 1 << 20, "id";
    /// Partitions of all logs: each open one costs file handles and buffers on its core.
    pub const PARTITIONS_TOTAL_MAX: u64 = 100_000, "partitions";
    /// Partitions that one core opens at the same time at boot: enough to keep a disk busy with scans.
    pub const OPENING_AT_ONCE: usize = 8, "partitions";
    /// Positions of consumer groups that the HTTP listener follows to tell how far they are behind, some hundred bytes each.
    pub const FOLLOWED_POSITIONS_MAX: usize = 100_000, "positions";
    /// Bytes of them that it reads at once.
    pub const POSITIONS_READ_BYTES: u32 = 1 << 20, "bytes";
    /// Partitions with metrics of their own on `/metrics` before only sums are shown (cardinality guard).
    pub const LABELLED_PARTITIONS_MAX: usize = 1000, "partitions";
    /// Smallest tail cache of a partition, however many there are: one usual batch.
    pub const TAIL_BYTES_MIN: u64 = 1 << 20, "bytes";
    /// Largest tail cache of a partition, however few there are.
    pub const TAIL_BYTES_MAX: u64 = 64 << 20, "bytes";
    /// How long a stop waits for clients to take their last answers unless set otherwise.
    pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(5), "ms";
    /// How long one request for a snapshot waits for a core.
    pub const SNAPSHOT_WAIT: Duration = Duration::from_secs(2), "ms";
    /// How long a socket may refuse every byte before its connection is closed: a reader that slow has stopped.
    pub const SEND_STALL_MAX: Duration = Duration::from_mins(1), "ms";
    /// How long one core waits for another's answer to an administrative question.
    pub const CALL_WAIT: Duration = Duration::from_secs(30), "ms";
    /// Largest id of a node or cluster: integers up to 2^53 - 1 survive TOML, JSON and spreadsheets.
    pub const NODE_ID_MAX: u64 = (1 << 53) - 1, "id";
    /// How long a start waits for a shard to open its partitions: recovery reads at disk speed, so a day is never.
    pub const BOOT_WAIT: Duration = Duration::from_hours(24), "ms";
    /// How long each step of a stop waits for another shard that does not get on.
    pub const STOP_WAIT: Duration = Duration::from_mins(1), "ms";
    /// How long a closed connection is still read, so that the close does not destroy the last answer on its way.
    pub const LINGER: Duration = Duration::from_millis(250), "ms";
    /// How long accepting pauses when the process has no descriptors left.
    pub const ACCEPT_RETRY: Duration = Duration::from_millis(100), "ms";
    /// How long a start waits for its ports. When a process is killed, the kernel takes a moment more to release the
    /// sockets that its `io_uring` still refers to: 5 to 100 ms were seen after the process was gone.
    pub const PORT_RELEASE_WAIT: Duration = Duration::from_secs(2), "ms";
    /// Buffers for direct I/O of a core that has no disk to write to: the records of memory logs live elsewhere, and whoever
    /// sizes a machine by `max_memory` should not find a second pool beside it.
    pub const MEMORY_ONLY_IO_BYTES: usize = 8 << 20, "bytes";
    /// How often it looks meanwhile.
    pub const PORT_RELEASE_STEP: Duration = Duration::from_millis(10), "ms";

    /// Such tries for a port that the server can do without: each start beside another user of that port takes so many.
    pub const OPTIONAL_PORT_TRIES: u32 = 15, "tries";
    /// Refused connections that are told why at the same time; more are closed without a word.
    pub const REFUSING_AT_ONCE: usize = 64, "connections";
    /// Shortest master key: 128 bits in hexadecimal digits.
    pub const MASTER_KEY_BYTES_MIN: usize = 32, "bytes";
    /// Longest master key: a file or an output that is longer is something else.
    pub const MASTER_KEY_BYTES_MAX: usize = 4096, "bytes";
    /// How long a core keeps a master key that it has read, or the reason why it could not: until the next partition is opened.
    pub const MASTER_KEY_KEPT: Duration = Duration::from_secs(2), "ms";
    /// How long the program that prints a master key may take.
    pub const KEY_COMMAND_WAIT: Duration = Duration::from_secs(5), "ms";
    /// How long a wrong password waits for its answer, and the next try of that name from that address for its turn.
    pub const LOGIN_PAUSE: Duration = Duration::from_millis(500), "ms";
    /// How long a login waits for its turn; well within the time that a connection has to log in.
    pub const LOGIN_WAIT: Duration = Duration::from_secs(3), "ms";
    /// Pairs of name and address that a core tells apart when it pauses them.
    pub const LOGIN_SLOTS: u16 = 4096, "slots";
    /// Pause after a wrong plain password was hashed, which takes 5 to 10 ms: so wrong ones take under a tenth of a CPU.
    pub const HASHING_REST: Duration = Duration::from_millis(100), "ms";
    /// Bytes after which a page of accounts ends: with the largest account behind them it fits a body.
    pub const ACCOUNT_PAGE_BYTES: usize = 512 << 10, "bytes";
    /// A user may use at once what its quota allows in this time.
    pub const QUOTA_BURST: Duration = Duration::from_secs(1), "ms";
    /// How long a request waits for its quota before it is refused: clients of a cluster give a silent node up after a second.
    pub const QUOTA_WAIT: Duration = Duration::from_millis(500), "ms";
    /// How long the answer to a change waits for its record in the audit log.
    pub const AUDIT_WAIT: Duration = Duration::from_secs(2), "ms";
    /// Pause after the audit log has refused records.
    pub const AUDIT_RETRY: Duration = Duration::from_millis(200), "ms";
    /// Records of a core that wait for the audit log: about a megabyte.
    pub const AUDIT_WAITING_MAX: usize = 4096, "records";
    /// Equal logins and refusals within this time are one record and a count.
    pub const AUDIT_NOTES_TIME: Duration = Duration::from_mins(1), "ms";
    /// Different ones that a core writes in that time: a flood adds some hundred megabytes a day and core.
    pub const AUDIT_NOTES_MAX: usize = 500, "records";
    /// How often connections are looked at: four times within the shortest of their deadlines, within these bounds.
    pub const WATCH_PERIOD: Duration = Duration::from_secs(1), "ms";
    /// The shortest of these periods, which tests with short deadlines use.
    pub const WATCH_PERIOD_MIN: Duration = Duration::from_millis(10), "ms";
    /// Silence after which a connection gives its grown receive buffer back.
    pub const RECEIVE_SILENCE: Duration = Duration::from_secs(2), "ms";
    /// Time between two rounds of housekeeping: what a bound in time is late by, and little work where nothing is due.
    pub const HOUSEKEEPING_INTERVAL: Duration = Duration::from_mins(1), "ms";
    /// A wall clock that is further ahead than this of what it should show is not believed about the age of records.
    ///
    /// 1 h: as for ids; less than that is a clock that is set right.
    pub const CLOCK_LEAP_MAX: Duration = Duration::from_hours(1), "ms";
    /// The shortest of these, for tests: below it a core with many partitions would do nothing else.
    pub const HOUSEKEEPING_INTERVAL_MIN: Duration = Duration::from_millis(10), "ms";
    /// Bytes per second that the background reads and writes on each core: a thirtieth of what a disk of 2 GB/s does, and
    /// 5 TiB a day.
    pub const HOUSEKEEPING_IO_BYTES: u64 = 64 << 20, "bytes";
    /// The least of these: a segment of 1 GiB then takes a quarter of an hour.
    pub const HOUSEKEEPING_IO_BYTES_MIN: u64 = 1 << 20, "bytes";
    /// Bytes per second that the scrubber reads on each core: 675 GiB a day, and nothing that a disk notices.
    pub const SCRUB_BYTES: u64 = 8 << 20, "bytes";
    /// The least memory of compaction: 32 thousand keys a pass.
    pub const COMPACTION_MEMORY_MIN: u64 = 1 << 20, "bytes";
    /// Bytes of `node.toml`: five short lines.
    pub const NODE_FILE_BYTES_MAX: usize = 4096, "bytes";
    /// How long a request waits for a leader, of its partition or of the cluster: some elections, and less than clients wait.
    pub const LEADER_WAIT: Duration = Duration::from_secs(2), "ms";
    /// How often it looks meanwhile.
    pub const LEADER_LOOK: Duration = Duration::from_millis(10), "ms";
    /// Id slots of each node of a cluster: an equal share for 32 nodes, and one for each core of most machines.
    pub const ID_SLOTS_PER_NODE: u16 = 32, "slots";
    /// Most of `first.toml`, which lists the members of the cluster that a node joined: 256 of them with 200 bytes each.
    pub const FIRST_FILE_BYTES_MAX: usize = 64 << 10, "bytes";
    /// Bytes of `tier/home`: a time and its checksum.
    pub const TIER_HOME_BYTES: usize = 12, "bytes";
    /// Bytes of the lock that are looked at for the holder's process id: more than it can have.
    pub const LOCK_FILE_BYTES_MAX: usize = 32, "bytes";
    /// Bytes of buffers of the core that works on a directory without a server: one partition at a time, whose largest group has
    /// 16 MiB and is read while another is written.
    pub const OFFLINE_BUFFER_BYTES: usize = 64 << 20, "bytes";
    /// Bytes of a file of a backup that are read at a time when it is restored; a batch that is longer is read whole.
    pub const RESTORE_READ_BYTES: u64 = 4 << 20, "bytes";
    /// Bytes of a node's or host's name in settings.
    pub const NODE_NAME_BYTES_MAX: usize = 255, "bytes";
    /// Segments of one partition that are uploaded before the next partition has its turn.
    ///
    /// 4: a partition with a backlog of days does not keep the others from theirs.
    pub const TIER_ROUNDS_MAX: u32 = 4, "segments";
    /// So long after the last look at the objects of a deleted log there is another one; or after `housekeeping.interval`, if
    /// that is less.
    ///
    /// 1 min: a store that is away comes back, and nobody waits for it.
    pub const OBJECTS_RETRY_AFTER: Duration = Duration::from_mins(1), "ms";
    /// For so long no object of a deleted log must have been found for it to be forgotten.
    ///
    /// 5 min: the client of the store gives a call up after less than half of that.
    pub const OBJECTS_LATE_MAX: Duration = Duration::from_mins(5), "ms";
}

const _: () = assert!(RECEIVE_BYTES > wire::HELLO_BODY_BYTES_MAX as usize + wire::HEADER_BYTES);
const _: () = assert!(IN_FLIGHT_BYTES >= 2 * wire::FRAME_BYTES_MAX as u64, "one request fits");
const _: () = assert!(FETCHED_BYTES >= wire::OUTBOX_BYTES_MAX);
const _: () = assert!(LANE_MESSAGES >= wire::CREDIT_REQUESTS as usize);
const _: () = assert!(PARTITIONS_TOTAL_MAX >= wire::PARTITIONS_MAX as u64);
// A snapshot of group 0 fits its file at all limits together. The constants are upper bounds of lengths, tags and fixed fields.
const _: () = {
    let counters = replication::COUNTERS_MAX * (wire::COUNTER_NAME_BYTES_MAX + 32);
    // A log has at least one partition, so each partition is counted with a log of its own.
    let places = PARTITIONS_TOTAL_MAX * (40 + 8 * replication::REPLICAS_MAX as u64);
    let member = (wire::NODE_SHARDS_MAX + 4) * (wire::NODE_TEXT_BYTES_MAX + 8);
    let members = replication::MEMBERS_MAX as usize * member;
    // Copysets, removed nodes and the Raft membership.
    let rest = 1 << 20;
    let bytes = (CATALOG_BYTES_MAX + counters + members + rest) as u64 + places;
    assert!(bytes <= replication::SNAPSHOT_BYTES_MAX as u64);
};
const _: () = assert!(CONNECTIONS_PER_SHARD <= CONNECTIONS_PER_SHARD_MAX);
const _: () = assert!(wire::SEGMENT_BYTES_MIN >= log::SEGMENT_BYTES_MIN);
const _: () = assert!(wire::SEGMENT_BYTES_MAX <= log::SEGMENT_BYTES_MAX);

/// All limits, in the order in which they are printed.
#[must_use]
pub fn limits() -> Vec<Limit> {
    LISTED.to_vec()
}
