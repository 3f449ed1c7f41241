//! The temporary directory of the quickstart. It is created on a real disk with enough free space, and removed
//! afterwards.

use std::path::{Path, PathBuf};

use pyralog_formats::quantity::bytes_human;
use pyralog_perf::environment::file_system;
use pyralog_text::exit::Failure;
use tempfile::TempDir;

use super::SEGMENT_BYTES;
use super::nodes::NODES;
use crate::args::QuickstartArgs;
use crate::host::free_bytes;

/// Bytes on disk per record, rounded up: 180 for the line, 13 for the key and 13 of overhead.
const RECORD_BYTES: u64 = 220;

/// The temporary directory. It is removed with its contents when this value is dropped.
#[derive(Debug)]
pub(super) struct ScratchDir(TempDir);

impl ScratchDir {
    /// Creates the directory in `--dir`. The default is the system's temporary directory, unless that is on an
    /// in-memory file system.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or the disk has too little free space.
    pub(super) fn make(args: &QuickstartArgs) -> Result<Self, Failure> {
        let parent = match &args.dir {
            Some(dir) => dir.clone(),
            None => default_parent(),
        };
        let shown = parent.display();
        // If the free space is unknown, skip the check. A write will fail if the disk fills up.
        if let Ok(free) = free_bytes(&parent) {
            let copies = if args.cluster { u64::from(NODES) } else { 1 };
            let needed = needed_bytes(args.records, args.partitions).saturating_mul(copies);
            if free < needed {
                return Err(Failure::failed(format!(
                    "{shown} has {} free, and {} records need {}",
                    bytes_human(free),
                    args.records,
                    bytes_human(needed)
                ))
                .hint(
                    "use --dir DIR to choose another disk, or --records N to ingest fewer records",
                ));
            }
        }
        tempfile::Builder::new()
            .prefix("pyralog-quickstart-")
            .tempdir_in(&parent)
            .map(Self)
            .map_err(|error| {
                Failure::failed(format!("cannot create a directory in {shown}: {error}"))
                    .hint("use --dir DIR to choose another location")
            })
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Removes the directory, or keeps it and returns its path if `keep` is set.
    ///
    /// # Errors
    /// Fails if the directory cannot be removed.
    pub(super) fn end(self, keep: bool) -> Result<Option<PathBuf>, Failure> {
        if keep {
            return Ok(Some(self.0.keep()));
        }
        let shown = self.0.path().display().to_string();
        self.0
            .close()
            .map(|()| None)
            .map_err(|error| Failure::failed(format!("cannot remove {shown}: {error}")))
    }
}

/// Estimates the required disk space: the records, an active and a prepared segment per partition, the catalog, and a
/// safety margin.
fn needed_bytes(records: u64, partitions: u32) -> u64 {
    let segments = (u64::from(partitions) * 2 + 1).saturating_mul(SEGMENT_BYTES);
    records.saturating_mul(RECORD_BYTES).saturating_add(segments).saturating_add(64 << 20)
}

/// Returns the system's temporary directory. If that directory is on tmpfs and the current directory is not, returns
/// the current directory instead. On tmpfs, `synced` durability would guarantee nothing.
fn default_parent() -> PathBuf {
    let system = std::env::temp_dir();
    let in_memory = |path: &Path| file_system(path).is_some_and(|kind| kind == "tmpfs");
    match std::env::current_dir() {
        Ok(current) if in_memory(&system) && !in_memory(&current) => current,
        _ => system,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_need_grows_with_records_and_never_overflows() {
        assert!(needed_bytes(3_000_000, 4) < 3 << 30);
        assert!(needed_bytes(1, 1) < needed_bytes(1_000_000_000, 1));
        assert_eq!(needed_bytes(u64::MAX, u32::MAX), u64::MAX);
    }
}
