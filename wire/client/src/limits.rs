//! All limits and defaults of the client, each with its unit and rationale.

use std::time::Duration;

use pyralog_formats::limits::declare_limits;
pub use pyralog_formats::limits::{
    BATCH_BYTES_DEFAULT, BATCH_BYTES_MAX, Limit, RECORDS_PER_BATCH_MAX,
};
use pyralog_wire::limits::{IDS_PER_REQUEST_MAX, NUMBERS_PER_REQUEST_MAX};

/// The number of batches per producer session whose offsets a server remembers (the session window in `pyralog_log`).
const SERVER_WINDOW_BATCHES: usize = 16;

declare_limits! {
    /// Returns all limits, in the order in which they are printed.
    pub fn limits();

    /// The maximum number of batches in flight per partition. A server remembers the offsets of 16 batches per producer
    /// session. With at most half that many in flight, the server always recognizes a resent batch.
    pub const IN_FLIGHT_MAX: usize = 8, "batches";

    /// The default size of a producer's buffer for unacknowledged records. At 1 GB/s and 20 ms per acknowledgement, 20
    /// MB are in flight. The default is three times that, rounded up.
    pub const BUFFER_BYTES_DEFAULT: usize = 64 << 20, "bytes";

    /// The maximum size of a producer's buffer. A queue of more than 4 GiB would be storing records rather than
    /// buffering them.
    pub const BUFFER_BYTES_MAX: usize = 4 << 30, "bytes";

    /// The default time that a batch waits for more records. One core fills a 1 MiB batch in 1 ms, so under load a
    /// longer wait gains nothing, and without load it only adds latency.
    pub const LINGER_DEFAULT: Duration = Duration::from_millis(1), "ms";

    /// The maximum linger time. Waiting longer than a minute only delays records.
    pub const LINGER_MAX: Duration = Duration::from_mins(1), "ms";

    /// The default time allowed for delivering the records of a batch. It is long enough for a server to restart and
    /// recover.
    pub const DELIVERY_TIMEOUT_DEFAULT: Duration = Duration::from_mins(2), "ms";

    /// The default timeout for one attempt of a request. It exceeds the longest group commit on a slow disk.
    pub const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30), "ms";

    /// The default timeout for connecting, including the handshake. It allows for a few lost packets.
    pub const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5), "ms";

    /// The delay between connection attempts to the IP addresses of one host. This is the "Connection Attempt Delay"
    /// that RFC 8305 recommends.
    pub const ADDRESS_ALONE: Duration = Duration::from_millis(250), "ms";

    /// The delay between connection attempts to successive servers in the address list. It is longer than
    /// [`ADDRESS_ALONE`], because the user prefers the first server. If a packet to that server is lost, the kernel
    /// retransmits it only after one second.
    pub const SERVER_ALONE: Duration = Duration::from_millis(1500), "ms";
    /// The timeout for the handshake while other servers remain to be tried. It is needed because a suspended server
    /// accepts connections but never completes the handshake.
    pub const GREETING_ALONE: Duration = Duration::from_secs(1), "ms";

    /// The number of times that the client retries a shard's own port while it reaches the shard through another port.
    /// Retries are about a second apart. This is enough for a server whose cores start one after another.
    pub const OWN_PORT_TRIES: u32 = 5, "tries";

    /// The default initial backoff between retries. It lasts a few round trips, which gives a busy server time to
    /// recover.
    pub const BACKOFF_MIN_DEFAULT: Duration = Duration::from_millis(10), "ms";

    /// The default maximum backoff between retries. The client notices a recovered server within a second.
    pub const BACKOFF_MAX_DEFAULT: Duration = Duration::from_secs(1), "ms";

    /// The number of consecutive server-side read failures that a consumer with `Stop::AtEnd` tolerates.
    ///
    /// Eight failures take about 2 s of backoff at the default settings, plus the time that the server needs to detect
    /// each failure, which is at most 10 s.
    pub const READ_FAILURES_MAX: u32 = 8, "failures";

    /// The maximum for any configured timeout. One day keeps sums of durations far from overflow.
    pub const TIMEOUT_MAX: Duration = Duration::from_hours(24), "ms";

    /// The default maximum size of one fetch response. It fits one batch of the default size. It is kept small because
    /// a consumer buffers two responses per partition.
    pub const FETCH_BYTES_DEFAULT: u32 = 1 << 20, "bytes";

    /// The size of each fetch of a [`crate::StoredReader`]. This is the smallest response size that fits any batch.
    pub const STORED_BYTES: u32 = 8 << 20, "bytes";

    /// The maximum number of sampled batches that may wait for a checkpoint. At this limit, reading pauses. The samples
    /// take 64 KiB per partition.
    pub const SAMPLES_DUE_MAX: usize = 1024, "samples";

    /// The maximum N for verifying one in N batches. A lower sampling rate would effectively verify nothing.
    pub const SAMPLED_ONE_OF_MAX: u32 = 1_000_000, "batches";

    /// The maximum number of public keys that a consumer accepts. It covers the current and former keys of a cluster.
    pub const KEYS_MAX: usize = 64, "keys";

    /// The interval for polling for a checkpoint that covers the unverified batches. It is a tenth of the server's
    /// default checkpoint interval.
    pub const VERIFY_POLL: Duration = Duration::from_millis(100), "ms";

    /// The minimum for `staleness_max`. When a client requests a checkpoint, the server creates a new one if its newest
    /// checkpoint has reached half this age.
    pub const STALENESS_MIN: Duration = Duration::from_mins(1), "ms";

    /// The maximum number of partitions in a trust file. It covers 16 logs with the maximum number of partitions.
    pub const TRUST_PARTITIONS_MAX: usize = 16_384, "partitions";

    /// The maximum number of checkpoints that are saved to a trust file in a single write.
    pub const TRUST_SAVES_MAX: usize = 1024, "checkpoints";

    /// The maximum size of a trust file. Each partition takes 448 hexadecimal digits and a comment line, which together
    /// are less than 640 bytes.
    pub const TRUST_FILE_BYTES_MAX: u64 = 640 * TRUST_PARTITIONS_MAX as u64, "bytes";

    /// The default time that a fetch waits at the tail. It keeps empty responses rare.
    pub const FETCH_WAIT_DEFAULT: Duration = Duration::from_secs(5), "ms";

    /// The maximum number of queued requests per connection. Further requests fail as unsent and are retried after a
    /// backoff. The limit fits the full send windows of 512 partitions.
    pub const LINK_QUEUE_REQUESTS_MAX: usize = 4096, "requests";

    /// The maximum number of encoded but unwritten frames per connection. It is enough for one vectored write.
    pub const LINK_UNWRITTEN_FRAMES_MAX: usize = 32, "frames";

    /// The size of a connection's receive buffer for headers and small frames. It holds one large read.
    pub const RECEIVE_BYTES: usize = 64 << 10, "bytes";

    /// The maximum number of payload buffers that a connection keeps for reuse.
    pub const SPARE_PAYLOADS_MAX: usize = 8, "buffers";

    /// The maximum number of batches queued from a producer to its background task. A batch is queued only when it is
    /// full or the task has requested it, so the queue stays short unless records are huge or sparse. 1024 messages
    /// take 64 KiB.
    pub const HANDOFF_MAX: usize = 1024, "batches";

    /// The maximum number of empty batch builders that a producer keeps for reuse. It equals the size of one
    /// partition's send window.
    pub const SPARE_BUILDERS_MAX: usize = IN_FLIGHT_MAX, "builders";

    /// The maximum number of batch buffers that a producer's task keeps for reuse. It equals the size of two send
    /// windows.
    pub const SPARE_BATCHES_MAX: usize = 2 * IN_FLIGHT_MAX, "batches";

    /// The maximum number of bootstrap addresses of a client.
    pub const ADDRESSES_MAX: usize = 64, "addresses";

    /// The maximum number of messages queued for the task that manages the connections.
    pub const HUB_QUEUE_MAX: usize = 1024, "messages";

    /// The default number of ids per lease. At a million ids per second a lease lasts 10 ms, far longer than a round
    /// trip, and a program that exits wastes few ids.
    pub const ID_BLOCK_DEFAULT: u32 = 10_000, "ids";

    /// The maximum number of ids per lease. It equals the limit of one request.
    pub const ID_BLOCK_MAX: u32 = IDS_PER_REQUEST_MAX, "ids";

    /// By default, an id source leases more ids when fewer than this many are in stock. The source thus keeps one whole
    /// block in reserve beyond the block in use.
    pub const ID_LOW_WATER_DEFAULT: u32 = ID_BLOCK_DEFAULT, "ids";

    /// The maximum for `low_water`, in blocks. To keep issuing ids during an outage of an hour, use larger blocks
    /// instead of more blocks.
    pub const ID_LOW_WATER_BLOCKS_MAX: u32 = 64, "blocks";

    /// The maximum number of blocks in the stock of an id source. A full stock takes 24 KiB. Up to 64 blocks are needed
    /// to reach `low_water`. The remaining capacity is for blocks from late responses and from hedged requests for
    /// fresh ids. Further blocks are discarded, which is allowed because ids may have gaps.
    pub const ID_STOCK_BLOCKS_MAX: usize = 1024, "blocks";

    /// The default time that an id source waits when no ids are available. It is long enough for a node to restart.
    pub const ID_WAIT_DEFAULT: Duration = Duration::from_secs(5), "ms";

    /// The default timeout for one lease request, after which its connection is closed. A node responds from memory in
    /// under a millisecond, and needs a few more milliseconds if it must extend its reservation. A wait of 2 s
    /// therefore indicates a failure.
    pub const LEASE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2), "ms";

    /// The minimum delay before a lease request is hedged. Timers have a resolution of 1 ms. With a shorter delay, even
    /// a handoff between threads on a busy host would trigger a hedged request.
    pub const HEDGE_DELAY_MIN: Duration = Duration::from_millis(2), "ms";

    /// The maximum delay before a lease request is hedged. This delay also applies while a node has too few latency
    /// samples. If a node is usually slower than this, a second request is worthwhile.
    pub const HEDGE_DELAY_MAX: Duration = Duration::from_millis(100), "ms";

    /// The maximum number of hedged requests per lease. A second hedge is allowed because the first two requests may
    /// both be lost. Further hedges would add load during an overload.
    pub const HEDGES_MAX: usize = 2, "requests";

    /// The number of response times kept per node. The second largest of them is the 99th percentile.
    pub const LATENCY_SAMPLES_MAX: usize = 128, "answers";

    /// The minimum number of response times needed to estimate a node's latency. Fewer samples are not meaningful.
    pub const LATENCY_SAMPLES_MIN: usize = 8, "answers";

    /// The maximum number of id requests in flight per node. Refilling the stock needs far fewer. The limit bounds the
    /// number of ids that can arrive in late responses.
    pub const LEASES_PER_NODE_MAX: usize = 64, "requests";

    /// The maximum number of concurrent requests for fresh ids per source. Further callers wait in a queue.
    pub const FRESH_LEASES_MAX: usize = 64, "requests";

    /// The maximum number of ids per call. It equals the limit of one request.
    pub const IDS_PER_CALL_MAX: u32 = IDS_PER_REQUEST_MAX, "ids";

    /// The size of one read from a server's segment file. The data fits in the CPU caches until it is processed.
    pub const FILE_READ_BYTES: usize = 1 << 20, "bytes";

    /// The backoff for a node with the wrong role or version. The backoff can be long, because only a restart changes
    /// the role or version, and the client notices a restart when the connection closes.
    pub const MISFIT_REST: Duration = Duration::from_secs(30), "ms";

    /// The maximum backoff that a node can request. The cap of one minute keeps an invalid value from disabling the
    /// node permanently.
    pub const RETRY_AFTER_MAX: Duration = Duration::from_mins(1), "ms";

    /// The default count of numbers that a counter handle leases at a time. One round trip yields a thousand numbers.
    /// Dropping a handle then skips fewer numbers than a server crash does.
    pub const COUNTER_LEASE_DEFAULT: u32 = 1000, "numbers";

    /// The maximum count of numbers that a counter handle leases at a time. It equals the limit of one request.
    pub const COUNTER_LEASE_MAX: u32 = NUMBERS_PER_REQUEST_MAX, "numbers";

    /// The maximum number of commands in one request to a key-value space. It equals the number of commands that a core
    /// executes in one step.
    pub const SPACE_REQUEST_COMMANDS: usize = 128, "commands";

    /// The size at which a request to a key-value space accepts no more commands.
    pub const SPACE_REQUEST_BYTES: usize = 1 << 20, "bytes";
}

const _: () = assert!(HEDGE_DELAY_MIN.as_millis() < HEDGE_DELAY_MAX.as_millis());
const _: () = assert!(LATENCY_SAMPLES_MIN < LATENCY_SAMPLES_MAX);
const _: () = assert!(LATENCY_SAMPLES_MAX >= 100, "the 99th percentile needs at least 100 samples");
const _: () = assert!(ID_BLOCK_DEFAULT <= ID_BLOCK_MAX);
const _: () = assert!(COUNTER_LEASE_DEFAULT <= COUNTER_LEASE_MAX);
const _: () = assert!(ID_STOCK_BLOCKS_MAX > ID_LOW_WATER_BLOCKS_MAX as usize);
const _: () =
    assert!(IN_FLIGHT_MAX * 2 <= SERVER_WINDOW_BATCHES, "the server must remember a resent batch");
const _: () = assert!(
    BUFFER_BYTES_DEFAULT >= 2 * BATCH_BYTES_MAX,
    "the buffer must hold one batch that fills and one that is sent"
);
const _: () = assert!(BUFFER_BYTES_DEFAULT <= BUFFER_BYTES_MAX);
