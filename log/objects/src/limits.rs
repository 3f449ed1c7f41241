//! All limits of this crate, each with its unit and derivation.

use std::time::Duration;

pyralog_formats::declare_limits! {
    /// Returns all limits, in the order in which they are printed.
    pub fn limits();

    /// The connection timeout. A reachable store accepts a connection well within this time.
    pub const CONNECT_WAIT: Duration = Duration::from_secs(5), "ms";

    /// The timeout for a request that is not part of an upload. It allows for a listing of 1 MiB at 35 KB/s. A download
    /// has this time for each chunk, so it may have any length.
    pub const REQUEST_WAIT: Duration = Duration::from_secs(30), "ms";

    /// The timeout for one request of an upload.
    ///
    /// 10 min is enough to send three parts of 8 MiB at 42 KB/s, and S3 documents that completing an upload may take
    /// several minutes. A stalled connection is closed sooner, after 30 s. The timeout cannot be much longer: a request
    /// is signed once for all attempts, and S3 accepts a signature for 15 min.
    pub const UPLOAD_WAIT: Duration = Duration::from_mins(10), "ms";

    /// The number of retries of one request, whose pauses add up to at most 3 s. After a timeout, a read is retried only
    /// once, and a write is not retried.
    pub const RETRIES: usize = 5, "tries";

    /// The length from which a credential is removed from error texts. Providers issue no shorter ones, and removing
    /// them would corrupt ordinary words.
    pub const SECRET_BYTES_MIN: usize = 8, "bytes";
}

const _: () =
    assert!(UPLOAD_WAIT.as_secs() < 15 * 60, "the signature must still be valid for a retry");
