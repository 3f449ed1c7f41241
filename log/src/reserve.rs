//! A small reserve of disk space for opening partitions and for deletions.
//!
//! Opening a partition writes a commit mark, an index, and a new checkpoint next to the old one. Deleting data also
//! requires writes. On a full disk these writes would fail, and the operator could not read, truncate or delete
//! anything to free space. A server therefore keeps a reserve: a file of zeros, whose space neither appends nor new
//! partitions may use. If the disk is full when the server opens an existing partition or deletes data, the server
//! deletes the reserve. The reserve is recreated as soon as space is available. The alternative is to open partitions
//! without writing, but a running partition would then have to be able to perform the skipped steps later.

use std::path::Path;

use pyralog_runtime::IoError;
use pyralog_runtime::file::{self, DirectFile};

use crate::limits::{RESERVE_BYTES, RESERVE_BYTES_MIN};
use crate::segment::parse_advisory_name;
use crate::segment_file::{self, remove_if_exists};

/// The name of the reserve file in a recycle directory.
pub(crate) const RESERVE_NAME: &str = "reserve";

/// Creates the reserve file in a recycle directory, or extends it if it is too small. On a nearly full disk, this
/// leaves some space for other files, such as the server's readiness file. Only one core may call this at a time.
pub async fn ensure_reserve(recycle: &Path) {
    // If the directory cannot be read, the reserve cannot be created either.
    let Ok(entries) = file::list_dir(recycle).await else { return };
    let Ok(free) = file::free_space(recycle).await else { return };
    let found = entries.iter().find(|entry| entry.name == RESERVE_NAME).map(|entry| entry.len);
    let len = RESERVE_BYTES.min(found.unwrap_or(0) + free / 8 * 7);
    if len < RESERVE_BYTES_MIN || found.is_some_and(|found| len <= found) {
        return;
    }
    if let Err(error) = extend(&recycle.join(RESERVE_NAME), found.is_some(), len).await {
        tracing::debug!(%error, "cannot allocate the disk space reserve");
    }
}

async fn extend(path: &Path, is_there: bool, len: u64) -> Result<(), IoError> {
    if !is_there {
        return DirectFile::create_new(path, len).await?.close().await;
    }
    let file = DirectFile::open(path).await?;
    let reserved = file.preallocate(len).await;
    file.close().await?;
    reserved
}

/// Deletes the reserve and all recycled files, to make room for an operation that will itself free more space. Returns
/// whether any file was deleted.
pub async fn release(recycle: &Path) -> bool {
    let has_given = segment_file::delete_recycled_files(recycle).await;
    has_given | file::remove_file(recycle.join(RESERVE_NAME)).await.is_ok()
}

/// Deletes recycled files if the disk has little free space, because other programs need that space.
pub async fn trim(recycle: &Path) {
    segment_file::trim(recycle).await;
}

/// Returns the disk space that new partitions may use, in bytes. Recycled files are deleted if less than `wanted` is
/// free.
///
/// # Errors
/// Fails if the free space cannot be determined.
pub async fn space_for_new_partitions(recycle: &Path, wanted: u64) -> Result<u64, IoError> {
    let free = file::free_space(recycle).await?;
    if free < wanted && segment_file::delete_recycled_files(recycle).await {
        return file::free_space(recycle).await;
    }
    Ok(free)
}

/// Frees disk space for opening the partition in `dir`, by deleting the recycled files and the reserve. `tries` is the
/// number of earlier attempts. If it is not zero, the indexes are deleted too, because they can be rebuilt.
pub(crate) async fn free_space_for_opening(recycle: &Path, dir: &Path, tries: usize) {
    release(recycle).await;
    if tries == 0 {
        return;
    }
    for entry in file::list_dir(dir).await.unwrap_or_default() {
        if parse_advisory_name(&entry.name).is_some() {
            // A failure is ignored, because it only means that less space is freed.
            remove_if_exists(&dir.join(&entry.name)).await.ok();
        }
    }
}
