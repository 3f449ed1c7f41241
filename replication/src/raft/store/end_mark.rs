//! The end mark of a Raft log: an offset up to which the log is known to have been synced.
//!
//! A log that has lost its newest writes looks like one that never had them, and its node would vote twice. The mark is
//! a file beside the log's directory. It is written after the log, so it delays no vote and is never too high.

use std::path::{Path, PathBuf};

use pyralog_log::ids::Offset;
use pyralog_log::layout::{Builder, Fields};
use pyralog_runtime::{IoError, IoErrorKind, file};

const MAGIC: [u8; 8] = *b"PYRAEND1";
const VERSION: u32 = 1;
/// The maximum size of the file: one disk block.
const FILE_BYTES_MAX: usize = 4096;

fn path(log: &Path) -> PathBuf {
    log.with_extension("end")
}

/// Reads the mark of the log in the directory `log`. Returns zero if the mark is missing, or its last write was torn.
pub(super) async fn read(log: &Path) -> Result<Offset, IoError> {
    let bytes = match file::read_small(path(log), FILE_BYTES_MAX).await {
        Err(error) if error.kind() == IoErrorKind::NotFound => return Ok(Offset::ZERO),
        read => read?,
    };
    let end = Fields::open(&bytes, MAGIC, VERSION).and_then(|mut fields| fields.u64());
    Ok(end.map_or(Offset::ZERO, Offset::new))
}

pub(super) async fn write(log: &Path, end: Offset) -> Result<(), IoError> {
    let mut builder = Builder::new(MAGIC, VERSION);
    builder.u64(end.get());
    let bytes = builder.finish();
    match file::write_over(path(log), 0, bytes.clone()).await {
        Err(error) if error.kind() == IoErrorKind::NotFound => {
            file::write_small_atomic(path(log), bytes).await
        }
        written => written,
    }
}
