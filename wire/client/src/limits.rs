//! Every maximum and default of the client, with unit and derivation.

use std::time::Duration;

use pyralog_formats::limits::declare_limits;
pub use pyralog_formats::limits::{
    BATCH_BYTES_DEFAULT, BATCH_BYTES_MAX, Limit, RECORDS_PER_BATCH_MAX,
};
use pyralog_wire::limits::{IDS_PER_REQUEST_MAX, NUMBERS_PER_REQUEST_MAX};

/// Batches per session whose offsets a server remembers (`pyralog_log`'s window).
const SERVER_WINDOW_BATCHES: usize = 16;

declare_limits! {
    /// All limits, in the order in which they are printed.
    list LISTED;

    /// Batches of one partition that may be in flight. A server remembers the offsets of 16 batches of
    /// a session; half of that is in flight, so that a batch that is sent again is always remembered.
    pub const IN_FLIGHT_MAX: usize = 8, "batches";

    /// Bytes of records that a producer holds until their outcome is known, unless configured: at
    /// 1 GB/s and 20 ms to an acknowledgement 20 MB are under way; three times that, rounded up.
    pub const BUFFER_BYTES_DEFAULT: usize = 64 << 20, "bytes";

    /// Largest budget of a producer: beyond 4 GiB a queue is no buffer but a store.
    pub const BUFFER_BYTES_MAX: usize = 4 << 30, "bytes";

    /// How long a batch waits for company unless configured: a batch of 1 MiB fills in 1 ms at the
    /// speed of one core, so waiting longer gains nothing under load and costs latency otherwise.
    pub const LINGER_DEFAULT: Duration = Duration::from_millis(1), "ms";

    /// Longest linger: beyond a minute records only grow old.
    pub const LINGER_MAX: Duration = Duration::from_mins(1), "ms";

    /// From the first record of a batch to its outcome, unless configured: a server that restarts and
    /// recovers is back within it.
    pub const DELIVERY_TIMEOUT_DEFAULT: Duration = Duration::from_mins(2), "ms";

    /// One attempt of a request, unless configured: above the longest group commit on a slow disk.
    pub const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30), "ms";

    /// Connecting and the handshake together, unless configured: some lost packets.
    pub const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5), "ms";

    /// Time from the attempt to connect to one address of a host to the next attempt: the "Connection Attempt Delay" that RFC 8305
    /// recommends.
    pub const ADDRESS_ALONE: Duration = Duration::from_millis(250), "ms";

    /// Time from the attempt to connect to one server of a list to the next attempt. Longer than [`ADDRESS_ALONE`], because the user
    /// prefers the first server, and the kernel repeats a lost packet after a second.
    pub const SERVER_ALONE: Duration = Duration::from_millis(1500), "ms";
    /// How long a server that took the connection may take to greet while others are still to be tried: a halted one never does.
    pub const GREETING_ALONE: Duration = Duration::from_secs(1), "ms";

    /// How often the client tries the port of a shard again while another port replaces it, about once a second: enough for a server
    /// whose cores start one after another.
    pub const OWN_PORT_TRIES: u32 = 5, "tries";

    /// First delay between attempts: some round trips, so that a busy server gets a breath.
    pub const BACKOFF_MIN_DEFAULT: Duration = Duration::from_millis(10), "ms";

    /// Longest delay between attempts: a server that came back is noticed within a second.
    pub const BACKOFF_MAX_DEFAULT: Duration = Duration::from_secs(1), "ms";

    /// Failures of the server to read records, one after another, that a reader which is to end at the end of the log puts up with.
    ///
    /// 8: some 2 s of delays at the default backoff, and whatever the server takes to find out, at most 10 s each.
    pub const READ_FAILURES_MAX: u32 = 8, "failures";

    /// Longest of any configured timeout: a day. Keeps sums of durations far from overflow.
    pub const TIMEOUT_MAX: Duration = Duration::from_hours(24), "ms";

    /// Bytes that one fetch asks for unless configured: one batch of the default size fits, and the two
    /// fetches that a consumer holds per partition stay small.
    pub const FETCH_BYTES_DEFAULT: u32 = 1 << 20, "bytes";

    /// Bytes that a [`crate::StoredReader`] asks for at a time: the smallest answer that can hold every batch.
    pub const STORED_BYTES: u32 = 8 << 20, "bytes";

    /// Samples that wait for a checkpoint; then reading waits for it too: 64 KiB a partition.
    pub const SAMPLES_DUE_MAX: usize = 1024, "samples";

    /// Batches of which one is verified, at most: rarer is never.
    pub const SAMPLED_ONE_OF_MAX: u32 = 1_000_000, "batches";

    /// Public keys that a consumer is given: those of a cluster, and their predecessors.
    pub const KEYS_MAX: usize = 64, "keys";

    /// How often it is asked for a checkpoint that covers what is held back: ten times per interval of the server's default.
    pub const VERIFY_POLL: Duration = Duration::from_millis(100), "ms";

    /// Least age of a checkpoint that may be refused: twice what a server lets one become before it makes another for who asks.
    pub const STALENESS_MIN: Duration = Duration::from_mins(1), "ms";

    /// Partitions that a trust file remembers: four logs with as many partitions as there can be.
    pub const TRUST_PARTITIONS_MAX: usize = 16_384, "partitions";

    /// Checkpoints that are written to a trust file at once: one write for all.
    pub const TRUST_SAVES_MAX: usize = 1024, "checkpoints";

    /// Bytes of a trust file: 448 digits and a line for people, below 640, for each partition.
    pub const TRUST_FILE_BYTES_MAX: u64 = 640 * TRUST_PARTITIONS_MAX as u64, "bytes";

    /// How long a fetch waits at the tail unless configured: few empty answers at the tail.
    pub const FETCH_WAIT_DEFAULT: Duration = Duration::from_secs(5), "ms";

    /// Requests that wait in the queue of one connection. What is over it is answered as unsent and
    /// tried again after a delay; 4096 is 512 partitions with a full window each.
    pub const LINK_QUEUE_REQUESTS_MAX: usize = 4096, "requests";

    /// Frames that one connection holds encoded but unwritten: enough for one vectored write.
    pub const LINK_UNWRITTEN_FRAMES_MAX: usize = 32, "frames";

    /// Receive buffer of a connection for heads and small frames: one large read.
    pub const RECEIVE_BYTES: usize = 64 << 10, "bytes";

    /// Receive buffers for payloads that a connection keeps for use again.
    pub const SPARE_PAYLOADS_MAX: usize = 8, "buffers";

    /// Batches on their way from a producer to its task. Each is full or was asked for, so the queue is
    /// short unless records are huge or lonely; 1024 notices cost 64 KiB.
    pub const HANDOFF_MAX: usize = 1024, "batches";

    /// Emptied batch builders that a producer keeps for use again: a window of one partition.
    pub const SPARE_BUILDERS_MAX: usize = IN_FLIGHT_MAX, "builders";

    /// Batches whose memory a producer's task keeps for use again: two windows.
    pub const SPARE_BATCHES_MAX: usize = 2 * IN_FLIGHT_MAX, "batches";

    /// Addresses that a client is given to find the cluster.
    pub const ADDRESSES_MAX: usize = 64, "addresses";

    /// Messages in the queue to the task that keeps the connections.
    pub const HUB_QUEUE_MAX: usize = 1024, "messages";

    /// Ids that one lease of an id source asks for, unless configured: at a million ids a second a lease lasts for 10 ms, far
    /// above a round trip, and a program that ends wastes little.
    pub const ID_BLOCK_DEFAULT: u32 = 10_000, "ids";

    /// Ids that a lease may ask for: what a request may.
    pub const ID_BLOCK_MAX: u32 = IDS_PER_REQUEST_MAX, "ids";

    /// Ids that lie ready, below which an id source leases more, unless configured: a whole block ahead of the one in use.
    pub const ID_LOW_WATER_DEFAULT: u32 = ID_BLOCK_DEFAULT, "ids";

    /// Blocks that the low water may amount to: an hour of outage is bridged by larger blocks, not by more of them.
    pub const ID_LOW_WATER_BLOCKS_MAX: u32 = 64, "blocks";

    /// Blocks that lie ready at most. The low water is 64; above it come late answers and what hedges of fresh ids brought,
    /// which are kept as far as 24 KiB go. What is over it is lost, which ids may be.
    pub const ID_STOCK_BLOCKS_MAX: usize = 1024, "blocks";

    /// How long an id source waits for ids that are not there, unless configured: a node that restarts is back within it.
    pub const ID_WAIT_DEFAULT: Duration = Duration::from_secs(5), "ms";

    /// Time for one lease, after which its connection is given up, unless configured: a node answers from memory in under a
    /// millisecond and extends its reservation in some more; 2 s is no answer.
    pub const LEASE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2), "ms";

    /// A lease is not hedged before this: below it, a hop between threads of a busy machine counts as slow, and timers have a
    /// resolution of 1 ms.
    pub const HEDGE_DELAY_MIN: Duration = Duration::from_millis(2), "ms";

    /// A lease is hedged after this at the latest, and while a node is not known: one whose usual answer takes longer is
    /// worth a second opinion.
    pub const HEDGE_DELAY_MAX: Duration = Duration::from_millis(100), "ms";

    /// Further nodes that are asked for one lease: the first two may both be lost, and more would be load in an overload.
    pub const HEDGES_MAX: usize = 2, "requests";

    /// Answers of a node that its usual time is taken of: the second largest is the 99th percentile.
    pub const LATENCY_SAMPLES_MAX: usize = 128, "answers";

    /// Answers below which a node has no usual time yet: fewer say nothing.
    pub const LATENCY_SAMPLES_MIN: usize = 8, "answers";

    /// Requests for ids without an answer at one node: far above what one stock needs, and a bound on what late answers bring.
    pub const LEASES_PER_NODE_MAX: usize = 64, "requests";

    /// Those who wait for fresh ids of one source at once; others wait for them.
    pub const FRESH_LEASES_MAX: usize = 64, "requests";

    /// Ids that one call may ask for: what a request may.
    pub const IDS_PER_CALL_MAX: u32 = IDS_PER_REQUEST_MAX, "ids";

    /// Bytes of one read of a server's file: the caches of a processor have room for them until they are looked at.
    pub const FILE_READ_BYTES: usize = 1 << 20, "bytes";

    /// How long a node of the wrong role or version is left alone: only a restart changes it, which ends its connection.
    pub const MISFIT_REST: Duration = Duration::from_secs(30), "ms";

    /// Longest wait that a node may ask for: a minute, so that a wrong number does not silence it for good.
    pub const RETRY_AFTER_MAX: Duration = Duration::from_mins(1), "ms";

    /// Numbers that a counter's handle takes at once, unless configured: a round trip for a thousand, and a dropped handle skips
    /// less than a crash of the server does.
    pub const COUNTER_LEASE_DEFAULT: u32 = 1000, "numbers";

    /// Numbers that a counter's handle takes at once, at most: what a request may.
    pub const COUNTER_LEASE_MAX: u32 = NUMBERS_PER_REQUEST_MAX, "numbers";

    /// Commands in one request to a space: what a core carries out at a time.
    pub const SPACE_REQUEST_COMMANDS: usize = 128, "commands";

    /// Bytes after which such a request takes no more commands.
    pub const SPACE_REQUEST_BYTES: usize = 1 << 20, "bytes";
}

const _: () = assert!(HEDGE_DELAY_MIN.as_millis() < HEDGE_DELAY_MAX.as_millis());
const _: () = assert!(LATENCY_SAMPLES_MIN < LATENCY_SAMPLES_MAX);
const _: () = assert!(LATENCY_SAMPLES_MAX >= 100, "a 99th percentile is not the maximum");
const _: () = assert!(ID_BLOCK_DEFAULT <= ID_BLOCK_MAX);
const _: () = assert!(COUNTER_LEASE_DEFAULT <= COUNTER_LEASE_MAX);
const _: () = assert!(ID_STOCK_BLOCKS_MAX > ID_LOW_WATER_BLOCKS_MAX as usize);
const _: () = assert!(IN_FLIGHT_MAX * 2 <= SERVER_WINDOW_BATCHES, "a resent batch is remembered");
const _: () = assert!(BUFFER_BYTES_DEFAULT >= 2 * BATCH_BYTES_MAX, "one fills while one is sent");
const _: () = assert!(BUFFER_BYTES_DEFAULT <= BUFFER_BYTES_MAX);

/// All limits, in the order in which they are printed.
#[must_use]
pub fn limits() -> Vec<Limit> {
    LISTED.to_vec()
}
