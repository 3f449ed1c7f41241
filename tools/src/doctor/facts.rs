//! Collects the system information that `doctor` checks.

use std::path::{Path, PathBuf};
use std::time::Duration;

use pyralog_auth::tls::{Certificate, TlsError};
use pyralog_perf::environment::file_system;
use pyralog_runtime::probe::{Kernel, ProcessLimit, UringFeatures};
use pyralog_runtime::{memory, probe};
use pyralog_shard::{DataConfig, KafkaConfig};

use super::probe::{WriteProbe, write_probe};
use crate::id_marks::{self, IdHighWaterMark};
use crate::inspect;
use crate::settings::Settings;

/// The collected system information. An `Err` string explains why a value is unknown.
#[derive(Debug)]
pub(super) struct SystemFacts {
    pub(super) kernel: Kernel,
    pub(super) uring: Result<UringFeatures, String>,
    pub(super) memlock: ProcessLimit,
    pub(super) file_size: ProcessLimit,
    pub(super) open_files: ProcessLimit,
    pub(super) cpus: usize,
    pub(super) shards: usize,
    pub(super) memory_bytes: Option<u64>,
    /// The kernel's transparent huge page modes, with the active mode in brackets, such as `always [madvise] never`.
    pub(super) huge_pages: Option<String>,
    pub(super) clock: Clock,
    pub(super) segment_bytes: u64,
    /// The Kafka listener's settings, or `None` if the listener is off.
    pub(super) kafka: Option<KafkaConfig>,
    /// The server's TLS certificate, or `None` if it has none.
    pub(super) certificate: Option<Result<Certificate, TlsError>>,
    /// The warning to print if the server is exposed to the network without protection.
    pub(super) exposure: Option<String>,
    /// The state of the data directory, or `None` for a memory-only server.
    pub(super) storage: Option<Storage>,
}

/// The state of the system clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Clock {
    /// Seconds since the Unix epoch.
    pub(super) unix_seconds: u64,
    /// The kernel's clock source, such as `tsc` or `kvm-clock`.
    pub(super) source: Option<String>,
}

/// The state of the storage that holds the data directory.
#[derive(Debug)]
pub(super) struct Storage {
    /// The directory that was probed: the data directory or its nearest existing parent.
    pub(super) directory: PathBuf,
    /// The file system type, such as `ext4`.
    pub(super) file_system: Result<String, String>,
    /// Free disk space, in bytes.
    pub(super) free_bytes: Result<u64, String>,
    /// The high-water marks of the ids issued from this data directory. Empty if no ids were issued.
    pub(super) marks: Result<Vec<IdHighWaterMark>, String>,
    /// The result of the write probe, or `None` if it was skipped.
    pub(super) writes: Option<Result<WriteProbe, String>>,
}

/// Collects the system information. Unless `read_only` is set, writes a probe file and removes it afterwards.
pub(super) fn collect(settings: &Settings, read_only: bool) -> SystemFacts {
    let (server, data) = (&settings.server, settings.server.data.path());
    let certificate = Certificate::load(&server.tls, data).transpose();
    // Read the catalog only if it is needed, that is, if this server would get an exposure warning without accounts.
    let has_accounts =
        server.exposure_warning(false, false).and(data).is_some_and(inspect::has_accounts);
    SystemFacts {
        exposure: server.exposure_warning(has_accounts, certificate.is_some()),
        kernel: probe::kernel(),
        uring: probe::io_uring_features().map_err(|error| probe::explain_no_ring(&error)),
        memlock: probe::memlock_limit(),
        file_size: probe::file_size_limit(),
        open_files: probe::open_files_limit(),
        cpus: std::thread::available_parallelism().map_or(1, usize::from),
        shards: settings.server.shards,
        memory_bytes: Some(memory::limit_bytes()),
        huge_pages: first_line("/sys/kernel/mm/transparent_hugepage/enabled"),
        clock: clock(),
        segment_bytes: settings.log_defaults.segment_bytes,
        kafka: settings.server.kafka.clone(),
        certificate,
        storage: match &settings.server.data {
            DataConfig::Dir(path) => Some(storage(path, read_only)),
            DataConfig::MemoryOnly { .. } => None,
        },
    }
}

#[expect(clippy::disallowed_methods, reason = "the system clock itself is being checked")]
fn clock() -> Clock {
    const SOURCE: &str = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    Clock {
        unix_seconds: since_epoch.unwrap_or(Duration::ZERO).as_secs(),
        source: first_line(SOURCE),
    }
}

/// Reads a short kernel file. Returns `None` if this system does not have the file, in which case the check reports the
/// value as unknown.
fn first_line(path: &str) -> Option<String> {
    std::fs::read_to_string(path).ok().map(|text| text.trim().to_owned())
}

fn storage(path: &Path, read_only: bool) -> Storage {
    let directory = nearest_existing(path);
    Storage {
        file_system: file_system(&directory).ok_or_else(|| "unknown file system".to_owned()),
        free_bytes: crate::host::free_bytes(&directory).map_err(|error| error.to_string()),
        marks: id_marks::read(path),
        writes: (!read_only).then(|| write_probe(&directory)),
        directory,
    }
}

/// Returns `path` if it is a directory, or else its nearest ancestor that is one.
fn nearest_existing(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let found = path.ancestors().find(|ancestor| ancestor.is_dir());
    found.unwrap_or(Path::new("/")).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_does_not_exist_yet_is_judged_by_its_parent() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(nearest_existing(&dir.path().join("a/b")), dir.path());
        assert_eq!(nearest_existing(dir.path()), dir.path());
    }
}
