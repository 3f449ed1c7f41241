//! The node's secret signing key. Its file in the data directory is created at the first start and never replaced. All
//! nodes of a cluster use the key of the cluster's first node.
//!
//! This code runs on the thread that starts the server, so it may block. A key that is corrupt, or that other users may
//! have read, is rejected. It is not replaced automatically, because a new key makes the node a different signer, and
//! the operator must then notify every client that has pinned the old key.

use std::io::ErrorKind;
use std::path::Path;

use pyralog_log::proof::NodeKey;
use pyralog_log::proof::key::{KEY_BYTES, KEY_FILE_BYTES};
use pyralog_runtime::file::blocking;
use pyralog_runtime::rng;

use crate::data_dir::{DataDirError, failed};

/// The subdirectory of the data directory that holds the key.
pub const KEY_DIR: &str = "keys";

/// The name of the key file.
pub const KEY_FILE: &str = "node.ed25519";

const KEY_FILE_NEW: &str = "node.ed25519.new";

/// Generates a random key.
pub(crate) fn generate_node_key() -> NodeKey {
    let mut seed = [0; KEY_BYTES];
    for word in seed.as_chunks_mut().0 {
        *word = rng::entropy_u64().to_le_bytes();
    }
    NodeKey::from_seed(&seed)
}

/// Returns the key of the data directory at `data`, which this process has locked. Creates a key if there is none.
///
/// # Errors
/// Fails without changing anything if the key file is corrupt or accessible to other users.
pub(crate) fn open(data: &Path) -> Result<NodeKey, DataDirError> {
    if let Some(key) = read(data)? {
        return Ok(key);
    }
    let key = generate_node_key();
    store_node_key(data, &key)?;
    tracing::info!(public_key = %key.public(), "created the node's key");
    Ok(key)
}

/// Stores `key` in the data directory at `data`, which must not have a key yet.
///
/// # Errors
/// Fails if the directory already has a key, or cannot be written.
pub(crate) fn store_node_key(data: &Path, key: &NodeKey) -> Result<(), DataDirError> {
    let folder = data.join(KEY_DIR);
    blocking::create_dir_all(&folder).map_err(|source| failed(&folder, source))?;
    let path = folder.join(KEY_FILE);
    blocking::create_private(&path, KEY_FILE_NEW, &key.encode())
        .map_err(|source| failed(&path, source))
}

/// Returns the key of the data directory at `data`, or `None` if it has none yet. Changes nothing, so a server may be
/// running on the directory.
///
/// # Errors
/// Fails if the key file is corrupt or accessible to other users.
pub fn read(data: &Path) -> Result<Option<NodeKey>, DataDirError> {
    let path = data.join(KEY_DIR).join(KEY_FILE);
    let refused = |problem: String| DataDirError::Key { path: path.clone(), problem };
    match blocking::mode_of_others(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(failed(&path, source)),
        Ok(0) => {}
        Ok(mode) => {
            return Err(refused(format!(
                "other users have access to this secret key (mode bits {mode:03o}): run chmod 600 \
                 on it. If one of them may have read it, remove it instead, so that the next \
                 start creates a new key, and notify everyone who pinned the old one"
            )));
        }
    }
    let bytes =
        blocking::read_start(&path, KEY_FILE_BYTES + 1).map_err(|source| failed(&path, source))?;
    let key = NodeKey::decode(&bytes).map_err(|error| {
        refused(format!(
            "the node's secret key is corrupt: {error}. Restore the file from a backup. If there \
             is no backup, remove the file so that the next start creates a new key, and notify \
             everyone who pinned the old one"
        ))
    })?;
    Ok(Some(key))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_key_is_made_once_for_its_owner_alone() {
        let data = tempfile::tempdir().unwrap();
        assert!(read(data.path()).unwrap().is_none());
        let key = open(data.path()).unwrap();
        let path = data.path().join(KEY_DIR).join(KEY_FILE);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(open(data.path()).unwrap().public(), key.public());
        assert_eq!(read(data.path()).unwrap().unwrap().public(), key.public());
        assert_ne!(generate_node_key().public(), key.public());
    }

    #[test]
    fn a_crash_before_the_key_had_its_name_leaves_nothing_in_the_way() {
        let data = tempfile::tempdir().unwrap();
        let folder = data.path().join(KEY_DIR);
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join(KEY_FILE_NEW), b"half").unwrap();
        open(data.path()).unwrap();
        assert!(!folder.join(KEY_FILE_NEW).exists());
    }

    #[test]
    fn a_key_that_others_may_read_or_that_has_changed_is_refused_and_stays() {
        let data = tempfile::tempdir().unwrap();
        open(data.path()).unwrap();
        let path = data.path().join(KEY_DIR).join(KEY_FILE);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let said = open(data.path()).unwrap_err().to_string();
        assert!(said.contains("mode bits 040") && said.contains("chmod 600"), "{said}");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        let mut bytes = fs::read(&path).unwrap();
        bytes[30] ^= 4;
        fs::write(&path, &bytes).unwrap();
        let said = open(data.path()).unwrap_err().to_string();
        assert!(said.contains("corrupt") && said.contains("backup"), "{said}");
        assert_eq!(fs::read(&path).unwrap(), bytes);
        bytes.push(0);
        fs::write(&path, &bytes).unwrap();
        assert!(open(data.path()).is_err(), "a longer file");
    }
}
