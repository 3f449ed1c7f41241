//! All limits of this crate, each with its unit and derivation.

pub use pyralog_log::limits::Limit;
use pyralog_log::limits::declare_limits;

/// Returns all limits, including those of the clients, in the order in which they are printed.
#[must_use]
pub fn limits() -> Vec<Limit> {
    [OWN.to_vec(), pyralog_objects::limits::limits()].concat()
}

declare_limits! {
    /// The limits that this crate declares.
    list OWN;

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

    /// The maximum length of an error text that is passed on, enough for a few lines of a message.
    pub const PROBLEM_BYTES_MAX: usize = 400, "bytes";
}

const _: () = assert!(PART_BYTES as u64 * 10_000 >= pyralog_log::limits::SEGMENT_BYTES_MAX);
