//! All limits of this crate, each with its unit and derivation.

use std::time::Duration;

pub use pyralog_log::limits::Limit;
use pyralog_log::limits::declare_limits;

declare_limits! {
    /// Returns all limits, in the order in which they are printed.
    pub fn limits();

    /// The number of threads that access the object store. One thread can handle TLS and checksums for a few hundred
    /// MB/s. The second thread keeps a large upload part from delaying small ones.
    pub const THREADS: usize = 2, "threads";

    /// The maximum number of jobs that one core has in flight. Further jobs wait.
    ///
    /// 64 allows 16 blocks of read-ahead for each of four readers on a core. At a latency of 50 ms, that is 1280 blocks
    /// of 1 MiB per second.
    pub const CALLS_IN_FLIGHT_MAX: usize = 64, "calls per core";

    /// The size of each part of an upload, except the last.
    ///
    /// S3 requires at least 5 MiB per part and accepts 10,000 parts. Parts of 8 MiB allow objects of 80 GiB, which is
    /// more than the largest segment.
    pub const PART_BYTES: usize = 8 << 20, "bytes";

    /// The maximum number of parts of one upload in flight. Meanwhile the uploading core fills one more part.
    ///
    /// 3 parts hide a latency of 100 ms at 240 MB/s, which exceeds a core's background I/O rate. An upload then needs
    /// 32 MiB of memory.
    pub const PARTS_IN_FLIGHT_MAX: usize = 3, "parts per upload";

    /// The allocation granularity of read buffers for a directory store.
    ///
    /// Blocks end at entries of the segment index, so their sizes vary slightly. Rounding buffer sizes up to a multiple
    /// of 64 KiB lets one block reuse another's buffer.
    pub const MEMORY_UNIT: usize = 64 << 10, "bytes";

    /// The number of objects in one page of a listing, which matches S3's page size.
    pub const LIST_PAGE: usize = 1000, "objects";

    /// The connection timeout. A reachable store accepts a connection well within this time.
    pub const CONNECT_WAIT: Duration = Duration::from_secs(5), "ms";

    /// The timeout for a request that is not part of an upload. It allows for a block of 1 MiB at 35 KB/s.
    pub const REQUEST_WAIT: Duration = Duration::from_secs(30), "ms";

    /// The timeout for one request of an upload.
    ///
    /// 10 min is enough to send all in-flight parts at 42 KB/s, and S3 documents that completing an upload may take
    /// several minutes. A stalled connection is closed sooner, after 30 s. The timeout cannot be much longer: a request
    /// is signed once for all attempts, and S3 accepts a signature for 15 min.
    pub const UPLOAD_WAIT: Duration = Duration::from_mins(10), "ms";

    /// The number of retries of one request. After that, the core receives the error and tries again later. An attempt
    /// that timed out is retried only once.
    pub const RETRIES: usize = 2, "tries";

    /// The maximum length of an error text that is passed on, enough for a few lines of a message.
    pub const PROBLEM_BYTES_MAX: usize = 400, "bytes";
}

const _: () = assert!(
    UPLOAD_WAIT.as_secs() < 15 * 60,
    "the signature must still be valid for the first retry"
);
const _: () = assert!(PART_BYTES as u64 * 10_000 >= pyralog_log::limits::SEGMENT_BYTES_MAX);
