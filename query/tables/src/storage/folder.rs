//! The directories of a database's local copies. Each process locks one.
//!
//! A process whose copy is far behind another replaces it with a clone, instead of reading the log. The clone links the
//! immutable files and copies the others, even while their owner runs. It then recovers as it would after a crash.
//!
//! A copy is *discarded* once its LSM tree fails, because the disk is full or a file is corrupt. The tree would refuse all later
//! writes, or fail again. The process opens the database anew, in another directory while statements still use the old one.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use pyralog_engine::failure::Failure;

use crate::error::{Result, storage, too_large};
use crate::limits::{CLONE_AGE_SECONDS, CLONE_LAG_RECORDS, JOURNAL_BYTES_MAX, STORES_MAX};

/// The resources of the local copies.
pub(crate) struct StoreOptions {
    /// The directory for all databases.
    pub(crate) folder: PathBuf,
    /// The size of each block cache.
    pub(crate) cache_bytes: u64,
}

/// The locked directory of a store. Its lock file holds the offset that the store has reached.
pub(crate) struct StoreFolder {
    pub(crate) path: PathBuf,
    pub(crate) is_encrypted: bool,
    is_discarded: AtomicBool,
    lock: File,
}

impl Drop for StoreFolder {
    fn drop(&mut self) {
        if self.is_discarded() {
            self.clear(); // Background work may have written more files.
        }
    }
}

impl StoreFolder {
    /// Locks the first subdirectory of `parent` that no other process uses.
    pub(super) fn lock(parent: &Path, is_encrypted: bool) -> Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(parent).map_err(storage)?;
        for path in (0..STORES_MAX).map(|number| parent.join(number.to_string())) {
            let mut options = File::options();
            let lock =
                options.write(true).create(true).truncate(false).open(path.with_extension("lock"));
            let lock = lock.map_err(storage)?;
            if lock.try_lock().is_ok() {
                return Ok(Self { path, is_encrypted, is_discarded: false.into(), lock });
            }
        }
        Err(too_large(format!("{STORES_MAX} processes on this host have the database open")))
    }

    pub(super) fn tree_path(&self) -> PathBuf {
        self.path.join("lsm")
    }

    /// Empties the directory for a new store.
    pub(super) fn clear(&self) {
        self.remove();
        self.is_discarded.store(false, Ordering::Relaxed);
    }

    fn remove(&self) {
        self.advertise(0);
        fs::remove_dir_all(&self.path).ok(); // If files remain, opening them fails.
    }

    /// Gives up the store after an error of its tree, and returns the failure of the current operation.
    pub(super) fn discard(&self, error: impl std::fmt::Display) -> Failure {
        if !self.is_discarded.swap(true, Ordering::Relaxed) {
            self.remove();
        }
        storage(error)
    }

    pub(crate) fn is_discarded(&self) -> bool {
        self.is_discarded.load(Ordering::Relaxed)
    }

    /// Tells other processes which offset the store has reached.
    pub(super) fn advertise(&self, offset: u64) {
        let offset = if self.is_discarded() { 0 } else { offset };
        self.lock.write_all_at(&offset.to_le_bytes(), 0).ok(); // It is only a hint.
    }

    /// Returns the directory of another copy that is worth cloning.
    pub(super) fn better_copy(&self) -> Option<PathBuf> {
        let (own, own_time) = advertised(&self.path).unwrap_or_default();
        let paths = (0..STORES_MAX).map(|number| self.path.with_file_name(number.to_string()));
        let ((offset, time), path) = paths.filter_map(|it| Some((advertised(&it)?, it))).max()?;
        let is_stale =
            offset.saturating_sub(own) > CLONE_LAG_RECORDS || time - own_time > CLONE_AGE_SECONDS;
        (offset > own && (own == 0 || is_stale)).then_some(path)
    }

    /// Replaces the content with a clone of another copy. If its owner has just replaced files, the clone cannot be opened.
    pub(super) fn replace_with(&self, source: &Path) -> Result<()> {
        self.clear();
        clone_directory(source, &self.path).map_err(storage)
    }

    /// Returns whether replaying the journals would noticeably delay the next process.
    pub(super) fn has_long_journal(&self) -> bool {
        let sizes = self.journals().filter_map(|path| Some(path.metadata().ok()?.blocks() * 512));
        sizes.sum::<u64>() > JOURNAL_BYTES_MAX
    }

    /// Empties the journals. The store loses what it has not flushed, and reads that from the log again.
    pub(super) fn truncate_journals(&self) -> Result<()> {
        self.journals().try_for_each(|path| File::create(path).map(drop)).map_err(storage)
    }

    fn journals(&self) -> impl Iterator<Item = PathBuf> {
        let entries = fs::read_dir(self.tree_path()).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).filter(|path| is_journal(path))
    }
}

fn is_journal(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == "jnl")
}

/// Returns the offset of the copy in a directory, and the time at which it was advertised.
fn advertised(folder: &Path) -> Option<(u64, i64)> {
    let lock = folder.with_extension("lock");
    let offset = u64::from_le_bytes(fs::read(&lock).ok()?.try_into().ok()?);
    Some((offset, lock.metadata().ok()?.mtime()))
}

/// Clones files before subdirectories. The journals are therefore not newer than the list of tables, and no change is missing
/// between them.
fn clone_directory(source: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir(target)?;
    let is_immutable = ["tables", "columns", "search"].iter().any(|it| source.ends_with(it));
    let entries = fs::read_dir(source)?.map(|it| it.map(|it| (it.path().is_dir(), it.file_name())));
    let mut entries = entries.collect::<io::Result<Vec<_>>>()?;
    entries.sort_unstable();
    for (is_directory, name) in entries {
        let (from, to) = (source.join(&name), target.join(&name));
        let cloned = match () {
            () if is_directory => clone_directory(&from, &to),
            () if is_immutable => fs::hard_link(from, to),
            () if is_journal(&from) => copy_journal(&from, &to),
            () => fs::copy(from, to).map(drop),
        };
        cloned.or_else(|it| if it.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(it) })?;
    }
    Ok(())
}

/// Copies a journal without the zeros that are allocated after its end.
fn copy_journal(source: &Path, target: &Path) -> io::Result<()> {
    let source = File::options().read(true).open(source)?;
    let (mut target, mut piece) = (File::create(target)?, Vec::new());
    loop {
        piece.clear();
        (&source).take(256 << 10).read_to_end(&mut piece)?;
        if piece.iter().all(|byte| *byte == 0) {
            return Ok(());
        }
        target.write_all(&piece)?;
    }
}
