//! Opens a partition on a full disk by freeing space that other files hold.

use std::path::Path;

use pyralog_runtime::IoErrorKind;
use pyralog_runtime::file::{self, Entry};

use super::{RecoveredPartition, try_open};
use crate::checkpoint::CHECKPOINT_NAME;
use crate::partition::{OpenError, PartitionConfig};
use crate::reserve;
use crate::segment_file::{self, lacks_space};

/// The number of times that opening a partition is retried after space was freed for it.
const RETRIES_MAX: usize = 2;

/// Opens the partition in `dir`, creating the directory if it is missing. On a full disk, an existing partition may use
/// the disk space reserve. A new partition may use only the space of recycled files, so that new partitions cannot
/// prevent existing ones from opening.
///
/// # Errors
/// Fails if the file system fails or the directory belongs to another partition. A new partition that fails for lack of
/// space leaves no files.
pub(crate) fn open<'a>(
    config: &'a PartitionConfig,
    dir: &'a Path,
    recycle: &'a Path,
) -> crate::Boxed<'a, Result<RecoveredPartition, OpenError>> {
    Box::pin(async move {
        // A partition is new if it has no checkpoint, because the first opening writes one.
        let mut entries = list(dir).await?;
        let is_new = !entries.iter().flatten().any(|entry| entry.name == CHECKPOINT_NAME);
        let was_there = entries.is_some();
        for tries in 0..RETRIES_MAX {
            match Box::pin(try_open(config, dir, recycle, entries.take())).await {
                Err(OpenError::Io(error)) if lacks_space(&error) && is_new => {
                    tracing::warn!(dir = %dir.display(), %error, "no disk space for a new partition");
                    if !segment_file::delete_recycled_files(recycle).await {
                        break;
                    }
                }
                Err(OpenError::Io(error)) if lacks_space(&error) => {
                    tracing::warn!(dir = %dir.display(), %error, "no disk space to open a partition; freeing reserved space");
                    reserve::free_space_for_opening(recycle, dir, tries).await;
                }
                opened => return opened,
            }
            entries = list(dir).await?;
        }
        let opened = Box::pin(try_open(config, dir, recycle, list(dir).await?)).await;
        if let Err(OpenError::Io(error)) = &opened
            && lacks_space(error)
            && is_new
            && !was_there
        {
            // The partition was never open, so it has no records.
            file::remove_dir_all(dir).await?;
        }
        opened
    })
}

/// Returns the entries of a directory, or `None` if it does not exist.
async fn list(dir: &Path) -> Result<Option<Vec<Entry>>, OpenError> {
    match file::list_dir(dir).await {
        Err(error) if error.kind() == IoErrorKind::NotFound => Ok(None),
        listed => Ok(Some(listed?)),
    }
}
