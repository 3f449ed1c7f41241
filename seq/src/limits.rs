//! The limits of the sequencers, each with its unit and derivation.

use std::time::Duration;

pub use pyralog_formats::limits::Limit;
use pyralog_formats::limits::declare_limits;

declare_limits! {
    /// Returns all limits, in the order in which they are printed.
    pub fn limits();

    /// Maximum number of values in one generation of an obelisk. An obelisk stores its value as a file length, so this
    /// is also the maximum file length in bytes. It is half of the ext4 limit with 4 KiB blocks (2^44 - 4096). At a
    /// million numbers per second, a generation lasts 101 days.
    pub const STRIDE_MAX: u64 = 1 << 43, "values";

    /// Minimum number of values in one generation of an obelisk. With this minimum, 2^32 generations cover all 64-bit
    /// numbers. The file system must support files of 4 GiB. FAT does not, but FAT is unsuitable anyway because it has
    /// no sparse files.
    pub const STRIDE_MIN: u64 = 1 << 32, "values";

    /// Maximum length of a counter name, in bytes. The name is used for a directory (at most 255 bytes), with room for
    /// a suffix.
    pub const NAME_BYTES_MAX: usize = 200, "bytes";

    /// Maximum number of attempts to get a stable view of an obelisk's files while another process or task opens the
    /// obelisk or rolls it over. Each of those operations takes only a few system calls. If the files are still
    /// changing after this many attempts, they are in active use.
    pub const OPEN_TRIES_MAX: u32 = 8, "tries";

    /// Number of extensions between two updates of an obelisk's sidecar file. An update costs three fsyncs, which is an
    /// overhead of 0.3 % for an obelisk that syncs for every number.
    pub const EXTENSIONS_PER_NOTE: u32 = 1024, "extensions";

    /// Maximum count of numbers in one request. `wire` has the same limit.
    pub const TAKE_COUNT_MAX: u64 = 1 << 20, "numbers";

    /// Maximum value that a counter can be raised to. It leaves enough higher numbers for a counter never to run out.
    pub const VALUE_MAX: u64 = 1 << 63, "values";

    /// Default size of a reservation. If an fsync takes one millisecond, this allows 65 million numbers per second. At
    /// that rate, a crash skips about one millisecond's worth of numbers.
    pub const BLOCK_DEFAULT: u64 = 65_536, "numbers";

    /// Maximum size of a reservation, and thus of the range that a crash may skip. Even at this size, a generation
    /// holds 2048 reservations.
    pub const BLOCK_MAX: u64 = 1 << 32, "numbers";

    /// Maximum interval between two extensions in `UnsafeInterval` mode, in which a counter may repeat numbers after a
    /// crash.
    pub const INTERVAL_MAX: Duration = Duration::from_mins(1), "ms";

    /// Backoff before a background reservation is retried after the operating system rejected one. Retrying sooner
    /// would not help on a full disk. The backoff does not delay waiting requests, which get a response immediately.
    pub const REFUSED_PAUSE: Duration = Duration::from_secs(1), "ms";

    /// Maximum number of requests that wait for one counter: 64 connections with 16 requests each. Further requests
    /// fail as busy.
    pub const WAITING_MAX: usize = 1024, "requests";

    /// Maximum number of ids in one block that is issued to a client.
    ///
    /// One id slot provides 2^20 ids in 128 ms. A client that generates a million ids per second needs one request per
    /// second.
    pub const DEAL_COUNT_MAX: u32 = 1 << 20, "ids";

    /// Maximum number of ids that a minter prepares at once: one for each record of the largest append.
    ///
    /// The value is 2^21, because an append holds at most two of the largest batches, and each has at most 2^20
    /// records.
    pub const READY_COUNT_MAX: u64 = 2 * DEAL_COUNT_MAX as u64, "ids";

    /// Maximum time by which a slot may run ahead of the clock, in milliseconds.
    ///
    /// With 5 s, the clock can be set back that far without affecting ids. In 5 s, one id slot provides 40 million ids.
    pub const AHEAD_MS_MAX: u64 = 5_000, "ms";

    /// Maximum total weight of the members of an Ankh ring.
    ///
    /// This allows 4096 members of weight one, or four per id slot. Together they have 655,360 points, which take 10
    /// MiB.
    pub const RING_WEIGHT_MAX: u64 = 4_096, "members";
}

const _: () = assert!(STRIDE_MAX.is_power_of_two() && STRIDE_MIN.is_power_of_two());
const _: () = assert!(STRIDE_MIN >= 1 << 32, "a generation number must fit in a u32");
const _: () = assert!(STRIDE_MAX < (1 << 44) - 4096, "a file must fit on ext4 with 4 KiB blocks");
const _: () = assert!(BLOCK_DEFAULT <= BLOCK_MAX && BLOCK_MAX <= STRIDE_MAX / 1024);
