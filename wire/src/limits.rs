//! Every maximum of the native protocol, with unit and derivation, and their fingerprint.
//!
//! A number read from a peer is compared with one of these before anything is sized by it.

pub use pyralog_formats::limits::{BATCH_BYTES_MAX, Limit};
use pyralog_formats::limits::{COMPARED, declare_limits};

/// Oldest protocol version that this build speaks.
pub const PROTOCOL_VERSION_MIN: u16 = 1;
/// Newest protocol version that this build speaks.
pub const PROTOCOL_VERSION_MAX: u16 = 2;

const HEADER_LEN: u32 = 32;

/// Bytes of the largest frame.
pub const FRAME_BYTES_MAX: u32 = HEADER_LEN + BODY_BYTES_MAX + PAYLOAD_BYTES_MAX;

declare_limits! {
    /// Limits that a peer can run into.
    list SHARED;

    /// Bytes of a frame's header.
    pub const HEADER_BYTES: usize = HEADER_LEN as usize, "bytes";
    /// Bytes of a frame's body at most: a listing page of 1024 logs with the longest names fits
    /// three times.
    pub const BODY_BYTES_MAX: u32 = 1 << 20, "bytes";
    /// Bytes of a frame's payload at most: two of the largest batches, so one fetch can always return
    /// the batch asked for and a full one after it.
    pub const PAYLOAD_BYTES_MAX: u32 = 16 << 20, "bytes";
    /// Bytes of a body before the handshake: a Hello holds two short strings, a refusal one message.
    /// A stranger who never says Hello can so hold at most this much of a server's memory.
    pub const HELLO_BODY_BYTES_MAX: u32 = 4 << 10, "bytes";
    /// Bytes of the name of a log: 255 (a file name) less room for a suffix, as Kafka has it.
    pub const NAME_BYTES_MAX: usize = 249, "bytes";
    /// Bytes of a client's name and of a version text.
    pub const CLIENT_TEXT_BYTES_MAX: usize = 256, "bytes";
    /// Bytes of an error's text: longer ones are cut at a character.
    pub const MESSAGE_BYTES_MAX: usize = 1024, "bytes";
    /// Names in one Metadata request: 1024 names of 249 bytes are a quarter of a body.
    pub const NAMES_PER_REQUEST_MAX: usize = 1024, "names";
    /// Logs in one page of a listing, for the same reason.
    pub const LIST_PAGE_LOGS_MAX: u32 = 1024, "logs";
    /// Damaged ranges that the answer to a scrub names: 24 KiB of them, and more than anybody looks at one by one.
    pub const SCRUB_RANGES_MAX: usize = 1024, "ranges";
    /// Scarab ids in one request: at a thousand requests a second a billion ids, and an eighth of a second of one slot.
    pub const IDS_PER_REQUEST_MAX: u32 = 1 << 20, "ids";
    /// Numbers of a counter in one request, for the same reason.
    pub const NUMBERS_PER_REQUEST_MAX: u32 = 1 << 20, "numbers";
    /// Bytes of the name of a counter: it becomes a file name with a generation and a suffix.
    pub const COUNTER_NAME_BYTES_MAX: usize = 200, "bytes";
    /// Numbers that an extension may reserve: what a crash may skip stays far below what a file can hold.
    pub const COUNTER_BLOCK_MAX: u64 = 1 << 32, "numbers";
    /// Milliseconds between extensions of an `unsafe-interval` counter at most: a minute.
    pub const COUNTER_INTERVAL_MS_MAX: u32 = 60_000, "milliseconds";
    /// Counters in one page of a listing: 1024 of the longest names and problems are more than a body, 512 fit.
    pub const LIST_PAGE_COUNTERS_MAX: u32 = 512, "counters";
    /// Partitions of a log: a description (43 bytes a partition) fits a body twenty times.
    pub const PARTITIONS_MAX: u32 = 1024, "partitions";
    /// Smallest segment: below it, a file per few batches costs more than it holds.
    pub const SEGMENT_BYTES_MIN: u64 = 1 << 20, "bytes";
    /// Largest segment: recovery scans one segment, 8 GiB takes some seconds.
    pub const SEGMENT_BYTES_MAX: u64 = 8 << 30, "bytes";
    /// Segments are a whole number of these: the block of direct I/O.
    pub const SEGMENT_BYTES_UNIT: u64 = 4096, "bytes";
    /// Smallest byte budget of a partition in memory: some batches.
    pub const MEMORY_BYTES_MIN: u64 = 1 << 20, "bytes";
    /// Largest byte budget of a partition in memory: 1 TiB, above any machine we know.
    pub const MEMORY_BYTES_MAX: u64 = 1 << 40, "bytes";
    /// Longest time to live: 100 years in milliseconds, so that sums with a clock cannot overflow.
    pub const TTL_MS_MAX: u64 = 100 * 365 * 24 * 3600 * 1000, "milliseconds";
    /// Longest age in the life of a log, in milliseconds: 100 years.
    pub const LIFE_MS_MAX: u64 = TTL_MS_MAX, "milliseconds";
    /// Age at which a segment is closed, unless the log says otherwise: seven days.
    pub const SEGMENT_AGE_MS_DEFAULT: u64 = 7 * 24 * 3600 * 1000, "milliseconds";
    /// Least age at which a segment is closed: more often, files cost more than their records.
    pub const SEGMENT_AGE_MS_MIN: u64 = 100, "milliseconds";
    /// Most bytes that a partition may be told to keep: 1 EiB.
    pub const RETENTION_BYTES_MAX: u64 = 1 << 60, "bytes";
    /// Bytes that one fetch may ask for: what fits a payload.
    pub const FETCH_BYTES_MAX: u32 = PAYLOAD_BYTES_MAX, "bytes";
    /// Milliseconds that one fetch may wait at the tail: below the idle timeout of usual middleboxes.
    pub const WAIT_MS_MAX: u32 = 60_000, "milliseconds";
    /// Requests in flight that a server may be set to grant: they bound the memory of a connection.
    pub const CREDIT_REQUESTS_MAX: u32 = 4096, "requests";
}

declare_limits! {
    /// Limits that only nodes of a cluster and their operators can run into. Clients do not compare them.
    list CLUSTER;

    /// Partitions in one request between nodes: at 20 bytes each a twelfth of a body. The answer to a seal has 60 bytes for
    /// each if its log has one epoch, so that all of them usually fit.
    pub const PARTITIONS_PER_REQUEST_MAX: usize = 4096, "partitions";
    /// Replicas of a partition: more copies would cost more than they save.
    pub const REPLICAS_MAX: u32 = 7, "replicas";
    /// Bytes of the name, rack and address of a node: a host name with a port.
    pub const NODE_TEXT_BYTES_MAX: usize = 263, "bytes";
    /// Cores of a node that clients can be told of.
    pub const NODE_SHARDS_MAX: usize = 256, "shards";
}

declare_limits! {
    /// Limits of accounts. Clients do not compare them.
    list ACCOUNTS;

    /// Users, roles and tokens together: every core has all of them in memory.
    pub const ACCOUNTS_MAX: usize = 10_000, "accounts";
    /// Bytes of the name of a user or role, and of the label of a token: what a certificate's common name holds.
    pub const ACCOUNT_NAME_BYTES_MAX: usize = 64, "bytes";
    /// Grants of one user or role: a request looks through all that its account has.
    pub const ACCOUNT_GRANTS_MAX: usize = 200, "grants";
    /// Roles of one user: the grants of all of them, with the longest patterns, fit a body.
    pub const ACCOUNT_ROLES_MAX: usize = 16, "roles";
    /// Bytes of a password.
    pub const PASSWORD_BYTES_MAX: usize = 1024, "bytes";
    /// Bytes of a step of a login: a name twice and a password.
    pub const LOGIN_BYTES_MAX: usize = 2048, "bytes";
    /// Fewest rounds of PBKDF2, as RFC 7677 has it.
    pub const SCRAM_ITERATIONS_MIN: u32 = 4096, "rounds";
    /// Rounds of PBKDF2 for a new password: the most that Kafka allows. Its clients do them for every connection.
    pub const SCRAM_ITERATIONS_MAX: u32 = 16_384, "rounds";
}

declare_limits! {
    /// Limits and defaults of one end, which Welcome tells where the other has to know.
    list LOCAL;

    /// Segment size unless the creator says otherwise: a second at full speed.
    pub const SEGMENT_BYTES_DEFAULT: u64 = 1 << 30, "bytes";
    /// Numbers that an extension of a counter reserves unless its creator says otherwise: at a sync of 1 ms, half of it lasts
    /// for 30 million numbers a second.
    pub const COUNTER_BLOCK_DEFAULT: u64 = 65_536, "numbers";
    /// Milliseconds between extensions of an `unsafe-interval` counter unless its creator says otherwise: what a crash may repeat.
    pub const COUNTER_INTERVAL_MS_DEFAULT: u32 = 100, "milliseconds";
    /// Byte budget of a partition in memory unless the creator says otherwise: a laptop has it to spare.
    pub const MEMORY_BYTES_DEFAULT: u64 = 256 << 20, "bytes";
    /// Milliseconds from accept to a complete Hello: enough for a slow link.
    pub const HANDSHAKE_TIMEOUT_MS: u32 = 10_000, "milliseconds";
    /// Milliseconds without any byte from the client and without a request in work, after which the
    /// server closes. A client that has nothing to say pings three times within it.
    pub const IDLE_TIMEOUT_MS: u32 = 300_000, "milliseconds";
    /// Milliseconds that a started frame may take to arrive whole: 17 MiB at 300 KB/s.
    pub const FRAME_TIMEOUT_MS: u32 = 60_000, "milliseconds";
    /// Milliseconds that a member of a group may take for the records that it got, while it says that it lives: the default of
    /// Kafka's `max.poll.interval.ms`.
    pub const MEMBER_BUSY_MS_MAX: u32 = 300_000, "milliseconds";
    /// Requests in flight that a server grants to a connection unless set otherwise: 8 partitions with
    /// 8 batches each in flight, four times over.
    pub const CREDIT_REQUESTS: u32 = 256, "requests";
    /// Frame bytes in flight that a server grants: at 2 GB/s and 5 ms to an acknowledgement, 10 MB are
    /// in flight; three times that.
    pub const CREDIT_BYTES: u64 = 32 << 20, "bytes";
    /// Reply bytes that may wait for one slow reader: two of the largest replies, so that one is
    /// prepared while one is sent.
    pub const OUTBOX_BYTES_MAX: u64 = 2 * (FRAME_BYTES_MAX as u64), "bytes";
    /// Bytes that an answer without lists takes at most: a header and an error with its longest text.
    pub const SMALL_REPLY_BYTES_MAX: u32 = 2048, "bytes";
}

const _: () =
    assert!(BATCH_BYTES_MAX <= PAYLOAD_BYTES_MAX as usize / 2, "a fetch returns a whole batch");
const _: () = assert!(PARTITIONS_PER_REQUEST_MAX * 60 <= BODY_BYTES_MAX as usize);
const _: () = assert!(MESSAGE_BYTES_MAX + 256 <= SMALL_REPLY_BYTES_MAX as usize);
const _: () = assert!(
    LIST_PAGE_COUNTERS_MAX as usize * (COUNTER_NAME_BYTES_MAX + MESSAGE_BYTES_MAX + 128)
        <= BODY_BYTES_MAX as usize
);
const _: () = assert!(
    (ACCOUNT_ROLES_MAX + 1) * ACCOUNT_GRANTS_MAX * (NAME_BYTES_MAX + 16) < BODY_BYTES_MAX as usize
);
const _: () = assert!(COUNTER_NAME_BYTES_MAX <= NAME_BYTES_MAX);
const _: () = assert!(NAMES_PER_REQUEST_MAX * (NAME_BYTES_MAX + 8) <= BODY_BYTES_MAX as usize);
const _: () = assert!(SEGMENT_BYTES_DEFAULT.is_multiple_of(SEGMENT_BYTES_UNIT));
const _: () = assert!(SEGMENT_BYTES_MAX.is_multiple_of(SEGMENT_BYTES_UNIT));
const _: () = assert!(IDLE_TIMEOUT_MS >= 5 * WAIT_MS_MAX, "a waiting fetch is not idleness");
const _: () = assert!(OUTBOX_BYTES_MAX >= FRAME_BYTES_MAX as u64, "any one reply fits");
const _: () = assert!(CREDIT_BYTES >= FRAME_BYTES_MAX as u64, "any one request fits");

/// All limits of this crate, in the order in which they are printed: first those that peers share.
#[must_use]
pub fn limits() -> Vec<Limit> {
    SHARED.iter().chain(CLUSTER).chain(ACCOUNTS).chain(LOCAL).copied().collect()
}

/// Fingerprint of the limits that two peers must mean the same by: CRC32C over lines
/// `name=value unit\n`, of the batch format's limits and then of the protocol's shared ones, in the
/// order of [`COMPARED`] and `SHARED`.
///
/// Compared in the handshake, where a difference is *reported*, not refused: every number that a
/// client must heed is spelled out in the Welcome, so a refusal would only forbid upgrading servers
/// and clients one by one. Nodes of a cluster tell each other what they take when they join.
#[must_use]
pub fn fingerprint() -> u32 {
    crc32c::crc32c(shared_text().as_bytes())
}

/// The text that [`fingerprint`] is taken of, to print where two differ.
#[must_use]
pub fn shared_text() -> String {
    let line = |limit: &Limit| format!("{}={} {}\n", limit.name, limit.value, limit.unit);
    COMPARED.iter().chain(SHARED).map(line).collect()
}
