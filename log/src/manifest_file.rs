//! Reads and writes the manifest of a partition.

use std::path::Path;

use pyralog_runtime::file;
use pyralog_runtime::{IoError, IoErrorKind};

use crate::limits::SMALL_FILE_BYTES_MAX;
use crate::manifest::{MANIFEST_NAME, Manifest};
use crate::partition::{OpenError, PartitionConfig};

/// Reads the manifest of the partition in `dir`, or returns an empty manifest if there is none. The result is on stable
/// storage when the future completes. A corrupt copy is rewritten.
///
/// # Errors
/// Fails if the file cannot be read, has no intact copy, or belongs to another partition.
pub(crate) async fn read(dir: &Path, config: &PartitionConfig) -> Result<Manifest, OpenError> {
    let path = dir.join(MANIFEST_NAME);
    let bytes = match file::read_small(&path, SMALL_FILE_BYTES_MAX).await {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == IoErrorKind::NotFound => {
            return Ok(Manifest::new(config.log, config.partition));
        }
        Err(error) => return Err(error.into()),
    };
    let decoded = Manifest::decode(&bytes);
    let decoded = decoded.map_err(|error| OpenError::Manifest { path: path.clone(), error })?;
    let mut manifest = decoded.manifest;
    if (manifest.log, manifest.partition) != (config.log, config.partition) {
        return Err(OpenError::WrongPartition { dir: dir.to_owned() });
    }
    if decoded.has_corrupt_copy {
        tracing::warn!(path = %path.display(), "one copy of the manifest is corrupt; rewriting it");
        file::write_small_atomic(&path, manifest.encode()).await?;
    } else if manifest.replica.is_some() {
        // The previous process may have exited before its in-place update was durable. Write the state again, so that a
        // power failure cannot undo the update after other replicas rely on it.
        let before = manifest.clone();
        change(&path, &before, &mut manifest).await?;
    }
    Ok(manifest)
}

/// Changes the manifest at `path` from `before` to `next`. The change is durable when the future completes.
///
/// # Errors
/// Fails if the file cannot be written. It then holds either `before` or `next`.
pub(crate) async fn change(
    path: &Path,
    before: &Manifest,
    next: &mut Manifest,
) -> Result<(), IoError> {
    if let Some(replica) = &mut next.replica {
        replica.changes += 1;
    }
    if let Some((position, state)) = next.encode_over(before) {
        match file::write_over(path, position, state).await {
            Ok(()) => return Ok(()),
            // The contents of the file are now unknown, so replace the whole file.
            Err(error) => {
                tracing::warn!(%error, "could not update the manifest in place; replacing the file");
            }
        }
    }
    file::write_small_atomic(path, next.encode()).await
}
