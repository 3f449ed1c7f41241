//! The limits of the catalog, each with its unit and derivation.

use pyralog_formats::limits::declare_limits;

declare_limits! {
    /// Returns all limits, in the order in which they are printed.
    pub fn limits();

    /// The maximum number of logs in the catalog. Every core holds a replica in memory, at about 400 bytes per log.
    pub const LOGS_MAX: usize = 100_000, "logs";

    /// The maximum size of the definitions of all logs and accounts: half of a snapshot of the global Raft group. A log
    /// uses 160 bytes plus its name.
    pub const CATALOG_BYTES_MAX: usize = 32 << 20, "bytes";

    /// The maximum number of partitions of all logs. Each open partition uses file handles and buffers on its core.
    pub const PARTITIONS_TOTAL_MAX: u64 = 100_000, "partitions";
}
