//! Makes two things durable that an earlier incarnation may have left unsynced: the end of the log, and the directory
//! entry of the partition's directory.

use std::path::Path;

use pyralog_runtime::buffer::BufferMut;
use pyralog_runtime::file::{self, Sync};
use pyralog_runtime::{IoError, IoErrorKind, yield_if_needed};

use super::{Recovery, Window};
use crate::limits::READ_BYTES_MAX;
use crate::partition::OpenError;
use crate::recovery::scan::{ScanEnd, ScanInput};
use crate::recovery::tail_rewrite::{BlockRewrite, TailRewrite};
use crate::segment_file::SegmentFile;

impl Recovery<'_> {
    /// Rewrites the data before `end` that is not known to be durable, and resolves when it is on stable storage. If
    /// this fails or is dropped, the readable content is unchanged.
    pub(super) async fn rewrite_unsynced_end(
        &mut self,
        head: &SegmentFile,
        subject: ScanInput,
        end: &ScanEnd,
    ) -> Result<(), OpenError> {
        let segment = subject.segment;
        let Some(mut adoption) = TailRewrite::new(subject, end) else { return Ok(()) };
        let mut window = Window::default();
        while let Some(need) = adoption.need() {
            let bytes = window.fetch(head.file(), need.position, need.len).await?;
            adoption.supply(&bytes).map_err(|_| OpenError::Changed { segment })?;
            if let Some(piece) = adoption.piece() {
                self.rewritten_bytes += piece.bytes.len() as u64;
                write_synced(head, &piece).await?;
            }
            yield_if_needed().await;
        }
        Ok(())
    }
}

/// Writes the piece in chunks of bounded length, each of which is on stable storage before the next is written.
async fn write_synced(head: &SegmentFile, piece: &BlockRewrite) -> Result<(), IoError> {
    let mut position = piece.position;
    for part in piece.bytes.chunks(READ_BYTES_MAX) {
        let mut buffer = BufferMut::with_capacity(part.len());
        buffer.extend_from_slice(part);
        head.write(position, &buffer.freeze(), Sync::Data).await?;
        position = position.plus(part.len() as u64);
        yield_if_needed().await;
    }
    Ok(())
}

/// Makes the name of a directory durable, as [`file::create_dir_all`] does for a directory that it creates.
pub(crate) async fn sync_parent_directory(dir: &Path) -> Result<(), IoError> {
    let above = dir.parent().filter(|above| !above.as_os_str().is_empty());
    match file::sync_dir(above.unwrap_or(Path::new("."))).await {
        // A parent that cannot be opened cannot be synced, so the durability of the name is left to the file system.
        Err(error) if error.kind() == IoErrorKind::PermissionDenied => Ok(()),
        result => result,
    }
}
