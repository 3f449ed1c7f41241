//! Detects whether this data directory owns its objects in the object store, or is a copy of the directory that owns
//! them.
//!
//! A copy of the data directory has the same node and cluster identity, so its manifests list the same objects. If
//! either directory deletes an object through truncation or an orphan sweep, the other loses it too. To detect a copy,
//! a file in the `tier` subdirectory stores that subdirectory's creation time. No tool can set a creation time, so the
//! stored and the actual time differ in a copy. A server with an object store refuses to start on a copy until the
//! operator confirms that the original will not run again. A snapshot of the whole file system cannot be distinguished
//! from its original.
//!
//! Recording the owner in the object store instead would work only with a continuously renewed lease. Without a lease,
//! a copy that starts while the original is running would read the same owner as the original did.

use std::io::ErrorKind;
use std::path::Path;

use pyralog_runtime::file::blocking;

use crate::data_dir::{DataDirError, failed};
use crate::limits::TIER_HOME_BYTES;

/// The subdirectory of the data directory that holds local state about the object store.
pub(crate) const TIER_DIR: &str = "tier";

const HOME_FILE: &str = "home";
const HOME_FILE_NEW: &str = "home.new";

/// Verifies that the data directory `data`, which this process has locked, is not a copy. The directory becomes the
/// owner of the objects if the operator has accepted the copy (`is_vouched_for`), or if it has no ownership file yet.
///
/// # Errors
/// Returns [`DataDirError::Copied`] for a copy that was not accepted. Nothing is changed in that case.
pub(crate) fn claim_object_ownership(
    data: &Path,
    is_vouched_for: bool,
) -> Result<(), DataDirError> {
    let folder = data.join(TIER_DIR);
    blocking::create_dir_all(&folder).map_err(|source| failed(&folder, source))?;
    let made = blocking::created_ns(&folder).map_err(|source| failed(&folder, source))?;
    let Some(made) = made.filter(|made| *made != 0) else {
        tracing::debug!(
            "the file system reports no creation times, so a copied data directory cannot be \
             detected"
        );
        return Ok(());
    };
    let path = folder.join(HOME_FILE);
    let known = match blocking::read_start(&path, TIER_HOME_BYTES) {
        Ok(bytes) => decode(&bytes),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(source) => return Err(failed(&path, source)),
    };
    match known {
        Some(known) if known == made => return Ok(()),
        Some(_) if !is_vouched_for => return Err(DataDirError::Copied { path: data.into() }),
        // `None` means that the directory is new, that it was created before ownership files existed, or that the file
        // is corrupt. None of these indicates a copy.
        _ => {}
    }
    match blocking::write_atomic(&path, HOME_FILE_NEW, &encode(made)) {
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            // Ignore a full disk, because it must not stop a node from serving its data. The next start writes the
            // ownership file.
            Ok(())
        }
        written => written.map_err(|source| failed(&path, source)),
    }
}

fn encode(made: u64) -> [u8; TIER_HOME_BYTES] {
    let mut bytes = [0; TIER_HOME_BYTES];
    let (time, checksum) = bytes.split_at_mut(8);
    time.copy_from_slice(&made.to_le_bytes());
    checksum.copy_from_slice(&crc32c::crc32c(time).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<u64> {
    let (time, checksum) = bytes.split_first_chunk::<8>()?;
    (*checksum == crc32c::crc32c(time).to_le_bytes()).then(|| u64::from_le_bytes(*time))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_copy_is_rejected_until_an_operator_accepts_it() {
        let all = tempfile::tempdir().unwrap();
        let data = all.path().join("data");
        let copy = all.path().join("copy");
        let moved = all.path().join("moved");
        claim_object_ownership(&data, false).unwrap();
        claim_object_ownership(&data, false).unwrap();
        if blocking::created_ns(&data).unwrap().is_none_or(|made| made == 0) {
            return; // This file system has no creation times.
        }
        fs::create_dir_all(copy.join(TIER_DIR)).unwrap();
        let home = |data: &Path| data.join(TIER_DIR).join(HOME_FILE);
        fs::copy(home(&data), home(&copy)).unwrap();
        let refused = claim_object_ownership(&copy, false).unwrap_err();
        assert!(matches!(refused, DataDirError::Copied { .. }), "{refused}");
        claim_object_ownership(&copy, true).unwrap();
        claim_object_ownership(&copy, false).unwrap();
        fs::rename(&data, &moved).unwrap();
        claim_object_ownership(&moved, false).unwrap();
    }

    #[test]
    fn what_is_damaged_is_written_again() {
        let data = tempfile::tempdir().unwrap();
        claim_object_ownership(data.path(), false).unwrap();
        let home = data.path().join(TIER_DIR).join(HOME_FILE);
        let Ok(sound) = fs::read(&home) else { return }; // This file system has no creation times.
        for length in 0..sound.len() {
            fs::write(&home, &sound[..length]).unwrap();
            claim_object_ownership(data.path(), false).unwrap();
            assert_eq!(fs::read(&home).unwrap(), sound);
        }
    }
}
