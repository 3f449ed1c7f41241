//! The properties of this machine that settings are validated against.

use std::path::Path;

use pyralog_runtime::{memory, probe};

use crate::settings::HostResources;

/// Returns the properties of this machine. A value that cannot be determined is 0, which the checks treat as unknown.
pub(crate) fn facts() -> HostResources {
    HostResources {
        processors: std::thread::available_parallelism().map_or(0, usize::from),
        memory_bytes: memory::limit_bytes(),
        file_bytes_max: probe::file_size_limit().soft.unwrap_or(0),
    }
}

/// Returns the bytes available to this user on the file system that holds `directory`.
///
/// # Errors
/// Fails if `statvfs` fails.
pub(crate) fn free_bytes(directory: &Path) -> std::io::Result<u64> {
    let found = rustix::fs::statvfs(directory)?;
    Ok(found.f_bavail.saturating_mul(found.f_frsize))
}
