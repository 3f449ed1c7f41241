//! File helpers for recovery: read-ahead, reading the advisory files, and deleting temporary files.

use std::path::{Path, PathBuf};

use pyralog_runtime::buffer::Slice;
use pyralog_runtime::file::{self, Entry};
use pyralog_runtime::{IoError, IoErrorKind};

use crate::checkpoint::{CHECKPOINT_NAME, CORRUPT_RANGES_NAME, Checkpoint, decode_damages};
use crate::ids::Offset;
use crate::index::Index;
use crate::limits::{READ_BYTES_MAX, SMALL_FILE_BYTES_MAX};
use crate::partition::OpenError;
use crate::recovery::CorruptRange;
use crate::segment::{FilePosition, index_name};
use crate::sessions::{Sessions, sessions_name};
use crate::stored::{DecodedBlocks, PlainBytes};

/// A read-ahead buffer for a file, which avoids a separate read for each commit mark and small write group.
#[derive(Debug, Default)]
pub(crate) struct Window {
    start: FilePosition,
    bytes: Option<Slice>,
    decoded: DecodedBlocks,
    pub(crate) read_bytes: u64,
}

impl Window {
    /// Returns `len` bytes at `position`, or fewer at the end of the file.
    pub(crate) async fn fetch(
        &mut self,
        file: &impl PlainBytes,
        position: FilePosition,
        len: usize,
    ) -> Result<Slice, IoError> {
        if let Some(bytes) = &self.bytes
            && position >= self.start
            && let Ok(at) = usize::try_from(position.since(self.start))
            && at + len <= bytes.len()
        {
            return Ok(bytes.slice(at..at + len));
        }
        let bytes = file.read_plain(position.get(), len.max(READ_BYTES_MAX), &self.decoded).await?;
        self.read_bytes += bytes.len() as u64;
        let part = bytes.slice(0..len.min(bytes.len()));
        (self.start, self.bytes) = (position, Some(bytes));
        Ok(part)
    }
}

pub(crate) async fn read_checkpoint(dir: &Path) -> Result<Option<Checkpoint>, IoError> {
    let Some(bytes) = read_advisory(&dir.join(CHECKPOINT_NAME)).await? else { return Ok(None) };
    match Checkpoint::decode(&bytes) {
        Ok(checkpoint) => Ok(Some(checkpoint)),
        Err(error) => {
            tracing::warn!(dir = %dir.display(), %error, "the recovery checkpoint is unusable; scanning all segments");
            Ok(None)
        }
    }
}

pub(super) async fn read_damages(dir: &Path) -> Result<Vec<CorruptRange>, OpenError> {
    let Some(bytes) = read_advisory(&dir.join(CORRUPT_RANGES_NAME)).await? else {
        return Ok(Vec::new());
    };
    match decode_damages(&bytes) {
        Ok(damages) => Ok(damages),
        Err(error) => {
            tracing::warn!(dir = %dir.display(), %error, "the list of corrupt ranges is unusable and is ignored");
            Ok(Vec::new())
        }
    }
}

/// Reads the leader's producer sessions for a log that restarts at `start`. Without them, the table starts empty.
pub(super) async fn read_sessions(dir: &Path, start: Offset) -> Result<Sessions, OpenError> {
    let bytes = read_advisory(&dir.join(sessions_name(start))).await?;
    Ok(bytes.and_then(|bytes| Sessions::from_shared(&bytes).ok()).unwrap_or_default())
}

/// Reads the index file of the segment with this `generation` and `base`. Returns `None` if it is missing or unusable.
pub(crate) async fn read_index(dir: &Path, generation: u64, base: Offset) -> Option<Index> {
    let path: PathBuf = dir.join(index_name(base));
    let bytes = file::read_small(&path, SMALL_FILE_BYTES_MAX).await.ok()?;
    match Index::decode(&bytes, generation, base) {
        Ok(index) => Some(index),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "the segment index is unusable and will be rebuilt");
            None
        }
    }
}

/// Deletes the temporary files that an earlier process left in the directory. The lock on the data directory guarantees
/// that no other process is using them.
pub(super) async fn remove_temporary(dir: &Path, entries: &[Entry]) {
    for entry in entries.iter().filter(|entry| !entry.is_dir && file::is_temporary(&entry.name)) {
        let path = dir.join(&entry.name);
        if let Err(error) = file::remove_file(&path).await {
            // The file is never read, and the next recovery retries the deletion.
            tracing::warn!(path = %path.display(), %error, "cannot delete a leftover temporary file");
        }
    }
}

/// Reads an advisory file, which may be missing or unreadable without harm.
async fn read_advisory(path: &Path) -> Result<Option<Vec<u8>>, IoError> {
    match file::read_small(path, SMALL_FILE_BYTES_MAX).await {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == IoErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == IoErrorKind::PermissionDenied => Err(error),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "cannot read an advisory file");
            Ok(None)
        }
    }
}
