//! Measures write latency in the data directory, using the same file API as the server.

use std::path::{Path, PathBuf};
use std::time::Duration;

use hdrhistogram::Histogram;
use pyralog_runtime::buffer::BufferMut;
use pyralog_runtime::file::{DirectFile, Sync};
use pyralog_runtime::{IoError, time};

use crate::limits::{DOCTOR_PROBE_MS_MAX, DOCTOR_PROBE_SAMPLES_MAX};
use crate::stopwatch::new_latency_histogram;

/// Sizes in bytes of the probe file and of each write. Each write overwrites one previously written block, as the write
/// groups of a log do.
const FILE_BYTES: usize = 1 << 20;
const WRITE_BYTES: usize = 4096;

/// The measured latency of synced writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WriteProbe {
    /// Median latency of a synced 4 KiB write.
    pub(super) p50: Duration,
    /// 99th percentile latency.
    pub(super) p99: Duration,
    /// Maximum latency.
    pub(super) max: Duration,
    /// Number of writes measured.
    pub(super) samples: u64,
}

/// Measures synced direct writes in `directory` on one executor, for at most about a second.
///
/// # Errors
/// Fails if an executor cannot start, or the file cannot be created or written with direct I/O.
pub(super) fn write_probe(directory: &Path) -> Result<WriteProbe, String> {
    let name = format!(".pyralog-doctor-{}", std::process::id());
    let path = directory.join(name);
    let file = path.clone();
    let work = move || async move { measure(file).await.map_err(|error| error.to_string()) };
    let times = crate::host::run_on_executor("doctor", work);
    // Remove the file even if the measurement failed partway. Ignore a removal error, because a failed measurement may
    // not have created the file.
    std::fs::remove_file(&path).ok();
    let times = times?;
    let at = |quantile| Duration::from_nanos(times.value_at_quantile(quantile));
    Ok(WriteProbe {
        p50: at(0.5),
        p99: at(0.99),
        max: Duration::from_nanos(times.max()),
        samples: times.len(),
    })
}

async fn measure(path: PathBuf) -> Result<Histogram<u64>, IoError> {
    let file = DirectFile::create_new(&path, FILE_BYTES as u64).await?;
    let block = |bytes: usize| {
        let mut buffer = BufferMut::with_capacity(bytes);
        buffer.extend_with(bytes, 0x5A);
        buffer.freeze()
    };
    file.write(0, &block(FILE_BYTES), Sync::Data).await?;
    let small = block(WRITE_BYTES);
    let mut times = new_latency_histogram();
    let begin = time::now();
    for index in 0..DOCTOR_PROBE_SAMPLES_MAX {
        let position = index * WRITE_BYTES % FILE_BYTES;
        let start = time::now();
        file.write(position as u64, &small, Sync::Data).await?;
        let end = time::now();
        let nanos = u64::try_from(end.since(start).as_nanos()).unwrap_or(u64::MAX);
        times.saturating_record(nanos.max(1));
        if end.since(begin) > Duration::from_millis(DOCTOR_PROBE_MS_MAX) {
            break;
        }
    }
    file.close().await?;
    Ok(times)
}
