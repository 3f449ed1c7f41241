//! Every maximum of key-value spaces and of Redis' protocol, with its unit and derivation.

use std::time::Duration;

use pyralog_formats::limits::{Limit, declare_limits};

declare_limits! {
    /// All limits, in the order in which they are printed.
    list LISTED;

    /// Longest key, field, member, or name of a group and a consumer together: each is part of the key of a record.
    pub const KEY_BYTES_MAX: usize = 60 << 10, "bytes";

    /// Longest string, element or entry of a stream: each is the value of a record.
    pub const VALUE_BYTES_MAX: usize = pyralog_formats::limits::VALUE_BYTES_MAX, "bytes";

    /// Longest command or transaction. With those before it, it is the payload of one request.
    pub const COMMAND_BYTES_MAX: usize = 15 << 20, "bytes";

    /// Longest reply. With those before it, it is the payload of one answer.
    pub const REPLY_BYTES_MAX: usize = 15 << 20, "bytes";

    /// Words of a command.
    pub const WORDS_MAX: usize = 1 << 20, "words";

    /// Longest command that is typed as a line.
    pub const LINE_BYTES_MAX: usize = 64 << 10, "bytes";

    /// Longest word of a client that has yet to log in, as in Redis.
    pub const STRANGER_WORD_BYTES_MAX: usize = 16 << 10, "bytes";

    /// What is received of a client that does not read its replies yet. Libraries send a whole pipeline first.
    pub const BACKLOG_BYTES_MAX: usize = 32 << 20, "bytes";

    /// Commands that a core carries out at a time: about 0.2 ms of simple ones.
    pub const STEP_COMMANDS_MAX: usize = 128, "commands";

    /// Keys or elements that a step of a scan, of expiry or of freeing goes through.
    pub const STEP_KEYS_MAX: usize = 256, "keys";

    /// Longest pattern. Matching may take its length times that of a key.
    pub const PATTERN_BYTES_MAX: usize = 1 << 10, "bytes";

    /// Changes of a partition that wait for its log, beyond which writes are refused. One bit of a long string writes all of it.
    pub const WAITING_BYTES_MAX: usize = 256 << 20, "bytes";

    /// Changes and messages of one transaction or script, each with 128 bytes more. They stay in memory until it commits.
    pub const TRANSACTION_BYTES_MAX: usize = WAITING_BYTES_MAX, "bytes";

    /// Keys of a partition: a table names each with 26 bits.
    pub const KEYS_MAX: usize = (1 << 26) - 1, "keys";

    /// Databases whose spaces are made when they are first used: as many as Redis has.
    pub const DATABASES_MADE_MAX: u16 = 16, "databases";

    /// Messages that wait for a subscriber, who is then disconnected. They are the payload of one answer.
    pub const MAILBOX_BYTES_MAX: usize = 8 << 20, "bytes";

    /// For so long messages wait for a subscriber that does not ask for them.
    pub const MAILBOX_TIME_MAX: Duration = Duration::from_mins(1), "ms";

    /// Names of the channels and patterns of a subscriber, each with 100 bytes more.
    pub const SUBSCRIPTION_BYTES_MAX: usize = 8 << 20, "bytes";

    /// Longest run of a script, or of those of a transaction. It holds its core meanwhile.
    pub const SCRIPT_TIME_MAX: Duration = Duration::from_secs(1), "ms";

    /// Memory of the scripts of a partition.
    pub const SCRIPT_BYTES_MAX: usize = 64 << 20, "bytes";

    /// Values in one document of `cjson` or `cmsgpack`. Each takes about 128 bytes outside the interpreter while it is converted.
    pub const SCRIPT_VALUES_MAX: usize = SCRIPT_BYTES_MAX / 128, "values";

    /// Scripts that a partition keeps. Clients send one again that it has forgotten.
    pub const SCRIPTS_MAX: usize = 1000, "scripts";

    /// A blocking command from another node pops nothing once that node has not renewed it for this long. It is longer than a script
    /// can delay a renewal, and no longer than a link takes to fail.
    pub const WAIT_LEASE: Duration = Duration::from_secs(2), "ms";

    /// For so long a request is tried again that nothing could take: longer than a failover.
    pub const PATIENCE: Duration = Duration::from_secs(5), "ms";
}

/// All limits, in the order in which they are printed.
#[must_use]
pub fn limits() -> Vec<Limit> {
    LISTED.to_vec()
}
