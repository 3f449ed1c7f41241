//! The limits of key-value spaces, each with its unit and derivation.

use std::time::Duration;

use pyralog_formats::limits::declare_limits;

declare_limits! {
    /// Returns all limits, in the order in which they are printed.
    pub fn limits();

    /// Maximum length of a key, a hash field or a set member. It also limits the combined length of a consumer group
    /// name and a consumer name. Each of these is stored in a record key.
    pub const KEY_BYTES_MAX: usize = 60 << 10, "bytes";

    /// Maximum size of a string, an element or a stream entry that is stored as one record value.
    pub const VALUE_BYTES_MAX: usize = pyralog_formats::limits::VALUE_BYTES_MAX, "bytes";

    /// Maximum size of a string, an element or a stream entry that is stored in several records. Writing such a value
    /// copies it several times, which occupies a core for about 0.1 s.
    pub const PAGED_VALUE_BYTES_MAX: usize = 64 << 20, "bytes";

    /// Maximum size of a command or transaction that is sent as one request. The command must fit into one request
    /// payload, together with the earlier commands of the same request.
    pub const COMMAND_BYTES_MAX: usize = 15 << 20, "bytes";

    /// Maximum size of a reply that is sent as one response. The reply must fit into one response payload, together
    /// with the earlier replies of the same response.
    pub const REPLY_BYTES_MAX: usize = 15 << 20, "bytes";

    /// Maximum size of a command, transaction or reply of a Redis client, which is transferred to or from its partition
    /// in several parts. It is twice the size of the largest value.
    pub const TRANSFER_BYTES_MAX: usize = 2 * PAGED_VALUE_BYTES_MAX, "bytes";

    /// Maximum total size of a partition's unfinished transfers. Above it, no further transfer starts.
    pub const TRANSFERS_BYTES_MAX: usize = 4 * TRANSFER_BYTES_MAX, "bytes";

    /// Maximum time between two parts of a transfer. After that time, the transfer is dropped.
    pub const TRANSFER_IDLE_MAX: Duration = Duration::from_secs(20), "ms";

    /// Maximum number of words in a command: its name and its arguments.
    pub const WORDS_MAX: usize = 1 << 20, "words";

    /// Maximum length of a command argument from an unauthenticated client, as in Redis.
    pub const STRANGER_WORD_BYTES_MAX: usize = 16 << 10, "bytes";

    /// Maximum number of commands that a core executes in one step. That many simple commands take about 0.2 ms.
    pub const STEP_COMMANDS_MAX: usize = 128, "commands";

    /// Maximum number of keys or elements processed in one step of scanning, expiring or freeing.
    pub const STEP_KEYS_MAX: usize = 256, "keys";

    /// Maximum length of a pattern. Matching can take time proportional to the pattern length times the key length.
    pub const PATTERN_BYTES_MAX: usize = 1 << 10, "bytes";

    /// Maximum size of a partition's changes that are waiting to be appended to its log. Above this size, writes are
    /// rejected. Even a small command can produce a large change, for example by copying a collection.
    pub const WAITING_BYTES_MAX: usize = 256 << 20, "bytes";

    /// Maximum size of the changes and messages of one transaction or script. Each change or message counts as 128
    /// bytes more than its size. They stay in memory until the commit.
    pub const TRANSACTION_BYTES_MAX: usize = WAITING_BYTES_MAX, "bytes";

    /// Maximum total size of the strings that one `BITOP` reads. It allows a year of daily bitmaps of 40 million bits.
    pub const BITOP_BYTES_MAX: usize = 2 << 30, "bytes";

    /// Maximum number of keys in one `PFCOUNT` or `PFMERGE`. It allows a year of hourly sketches.
    pub const SKETCHES_MAX: usize = 10_000, "keys";

    /// Maximum size of the keys and values that the `BY` and `GET` patterns of one `SORT` read. Each lookup counts as 128
    /// bytes more than its size, which allows about 1.5 million small lookups.
    pub const SORT_BYTES_MAX: usize = WAITING_BYTES_MAX, "bytes";

    /// Maximum size of the payload that `DUMP` returns. It leaves room for a key and options in a `RESTORE` command.
    pub const DUMP_BYTES_MAX: usize = TRANSFER_BYTES_MAX - 2 * KEY_BYTES_MAX, "bytes";

    /// Maximum size of a value that `RESTORE` decodes, after decompression. Each element counts as 64 bytes more than its
    /// size. All elements wait in memory until they are appended to the log.
    pub const RESTORE_BYTES_MAX: usize = WAITING_BYTES_MAX, "bytes";

    /// Maximum size of a value that `pyralog migrate redis` decodes, counted as for `RESTORE`. It allows a collection of
    /// about 50 million small elements, which is more than the default memory budget of a space.
    pub const IMPORT_BYTES_MAX: usize = 4 << 30, "bytes";

    /// Size above which an imported collection is sent in several commands. Restoring this size takes a few milliseconds.
    pub const IMPORT_STEP_BYTES: usize = 1 << 20, "bytes";

    /// Maximum number of keys in a partition. The table addresses each key with 26 bits.
    pub const KEYS_MAX: usize = (1 << 26) - 1, "keys";

    /// Number of databases whose key-value spaces are created automatically on first use. Redis has the same number of
    /// databases.
    pub const DATABASES_MADE_MAX: u16 = 16, "databases";

    /// Maximum size of the messages queued for a subscriber, in addition to the newest message. Above it, the subscriber
    /// is disconnected.
    pub const MAILBOX_BYTES_MAX: usize = 8 << 20, "bytes";

    /// Maximum total size of the messages queued for all subscribers of a partition. Above it, the subscribers with the
    /// longest queues are disconnected.
    pub const MAILBOXES_BYTES_MAX: usize = 256 << 20, "bytes";

    /// Maximum number of keys per partition for which client tracking remembers the readers, as in Redis. Above it,
    /// keys are invalidated early.
    pub const TRACKED_KEYS_MAX: usize = 1_000_000, "keys";

    /// Maximum memory per partition for the keys of client tracking. A short key with one reader uses about 130 bytes.
    pub const TRACKED_BYTES_MAX: usize = 128 << 20, "bytes";

    /// Maximum number of prefixes that one client tracks. Each change of a key is compared with all prefixes.
    pub const PREFIXES_MAX: usize = 1024, "prefixes";

    /// Interval at which a partition proves to each tracking client that its node is still the leader.
    pub const TRACKING_HEARTBEAT: Duration = Duration::from_secs(1), "ms";

    /// Maximum number of entries in the slow log of a partition. An entry has at most 32 words of 128 bytes.
    pub const SLOW_LOG_MAX: usize = 1024, "entries";

    /// Maximum number of error codes that `INFO` counts separately. Scripts can return any code.
    pub const ERROR_CODES_MAX: usize = 128, "codes";

    /// Maximum time that messages are kept for a subscriber that does not poll for them.
    pub const MAILBOX_TIME_MAX: Duration = Duration::from_mins(1), "ms";

    /// Default limit on the CPU time of a script, or of all scripts in a transaction. `BullMQ` needs up to 5 s
    /// to drain 150,000 jobs.
    pub const SCRIPT_TIME_DEFAULT: Duration = Duration::from_secs(15), "ms";

    /// Maximum memory used by the scripts of a partition.
    pub const SCRIPT_BYTES_MAX: usize = 64 << 20, "bytes";

    /// Maximum number of values in one `cjson` or `cmsgpack` document. During conversion, each value uses about 128
    /// bytes outside the interpreter.
    pub const SCRIPT_VALUES_MAX: usize = SCRIPT_BYTES_MAX / 128, "values";

    /// Maximum number of scripts cached per partition. Clients resend a script that is no longer cached.
    pub const SCRIPTS_MAX: usize = 1000, "scripts";

    /// Duration of the lease on a blocking command that another node has forwarded. If that node does not renew the
    /// lease in time, the command pops nothing. The lease is longer than the time for which a running script can delay
    /// a renewal. It is no longer than the time needed to detect a failed link.
    pub const WAIT_LEASE: Duration = Duration::from_secs(2), "ms";

    /// Maximum time for which a request is retried while no partition leader can accept it. It is longer than a
    /// failover takes.
    pub const PATIENCE: Duration = Duration::from_secs(5), "ms";
}
