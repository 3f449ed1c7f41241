//! The file of an [obelisk](crate::obelisk): a durable number that only increases.
//!
//! ```text
//! <directory>/<name>/0000002a.obelisk   empty but for its length: value = generation * stride + length
//! <directory>/<name>/sidecar            what it is, and a value that it has been at
//! <directory>/<name>/restored           empty; exists from a restore until the obelisk is raised
//! ```
//!
//! Counting extends the file (`ftruncate`) and syncs it (`fdatasync`). The file uses no blocks and has no bytes that
//! could be torn, and recovery only reads its length. File systems limit the length of a file, so a new file starts
//! every `stride` values, well below that limit. Each obelisk has its own directory, so that the cost of opening it
//! does not depend on the number of other obelisks.
//!
//! # Why no number can come twice
//!
//! A number is issued only after a file length at or above that number was synced *since the obelisk was opened*. The
//! length found at startup may never have been synced, or its sync may have failed. That is safe: no number above that
//! length was issued before, and none is issued until a greater length has been synced. Startup therefore does not have
//! to trust anything that the previous run left. For the same reason, an obelisk that was poisoned by a failed sync can
//! simply be reopened.
//!
//! A *reported* value needs a stronger guarantee: a caller that has seen a value must never see a lower one later. The
//! length found at startup is therefore synced before it is reported. The sync is skipped if the sidecar shows that the
//! length is durable, as after a clean close. The guarantee would break if a sync could succeed without persisting a
//! change that an earlier, failed sync had lost. This cannot happen to a file length, because a file system that cannot
//! write its journal stops accepting writes.
//!
//! A clean shutdown writes the first number that was not issued to the sidecar, and then truncates the file to that
//! value. If the shutdown is interrupted, startup finds either the old or the truncated length. Both are above every
//! issued number, and neither is below the sidecar's value.

use std::path::{Path, PathBuf};

use pyralog_runtime::file::{self, Entry};
use pyralog_runtime::{IoErrorKind, Panicked, spawn_blocking};

use crate::limits::{NAME_BYTES_MAX, STRIDE_MAX};
use crate::obelisk::Mode;
use store::Store;

mod error;
mod recovery;
mod sidecar;
mod store;

pub use error::ObeliskError;

/// The settings for a new obelisk. An existing obelisk keeps its own settings.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Options {
    /// The counter's durability mode. The file only stores it.
    pub mode: Mode,
    /// The maximum number of values per generation, a power of two. It is reduced if the file system does not support
    /// files of that length.
    pub stride_max: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self { mode: Mode::default(), stride_max: STRIDE_MAX }
    }
}

/// The status of an obelisk's file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Stat {
    /// The durable value: the result of the last extension, or else the value that was recovered and synced on opening.
    pub value: u64,
    /// The generation of the current file.
    pub generation: u32,
    /// The number of values per generation.
    pub stride: u64,
    /// The counter's durability mode.
    pub mode: Mode,
    /// The value recorded in the sidecar.
    pub bound: u64,
    /// The disk space that the file occupies, in bytes.
    pub allocated_bytes: u64,
    /// Whether an extension has failed and left the durable value unknown.
    pub is_poisoned: bool,
}

/// The state found in an obelisk's files, which is enough to migrate the counter to other storage.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ObeliskState {
    /// The counter's durability mode.
    pub mode: Mode,
    /// According to the files, no number at or above this value was issued.
    pub value: u64,
    /// Whether the files have lost data, so that numbers above `value` may have been issued.
    pub is_behind: bool,
}

/// The exclusive handle to a durable number that only increases. It belongs to one core.
///
/// Dropping the handle releases the files, but unlike [`close`](Self::close), it does not update the sidecar. The only
/// consequence is that a later truncation of the file is less likely to be detected.
#[derive(Debug)]
pub struct ObeliskFile {
    /// `None` while the thread pool runs an extension. Stays `None` if that extension's future is dropped.
    store: Option<Store>,
    stat: Stat,
}

impl ObeliskFile {
    /// Opens the obelisk `name` in `directory`. If it does not exist, creates it with the value zero, and creates the
    /// directory if needed. Returns the handle and the obelisk's value. The value is durable, and every number that the
    /// obelisk has ever issued is below it.
    ///
    /// # Errors
    /// Returns `AlreadyOpen`, `BadName` or `OpenFailed`. Returns `RolledBack`, `Restored`, `Unverifiable` or `NewerVersion` if the
    /// files were altered since they were last used. Nothing has changed on error, except that a directory may have
    /// been created.
    ///
    /// # Panics
    /// Panics if `options` are out of range, or if called outside a core.
    pub async fn open(
        directory: impl AsRef<Path>,
        name: &str,
        options: Options,
    ) -> Result<(Self, u64), ObeliskError> {
        options.check();
        Self::open_on_pool(directory.as_ref(), name, move |directory, name| {
            Store::open(directory, name, Some(options))
        })
        .await
    }

    /// Opens the existing obelisk `name` in `directory`. Does not complete an interrupted creation, because such an
    /// obelisk has no stored mode yet. The caller must create it again.
    ///
    /// # Errors
    /// Fails in the same cases as [`open`](Self::open), and returns `NotCreated` if the obelisk does not exist.
    ///
    /// # Panics
    /// Panics if called outside a core.
    pub async fn open_existing(
        directory: impl AsRef<Path>,
        name: &str,
    ) -> Result<(Self, u64), ObeliskError> {
        Self::open_on_pool(directory.as_ref(), name, |directory, name| {
            Store::open(directory, name, None)
        })
        .await
    }

    /// Like [`open`](Self::open), but accepts corrupt or outdated files. Raises the obelisk to at least `value`, and
    /// above every value found in its files. The caller guarantees that no number at or above `value` was ever issued.
    /// Resolves when the new value is durable and recorded in the sidecar.
    ///
    /// # Errors
    /// Fails like [`open`](Self::open), but never with `RolledBack`, `Restored` or `Unverifiable`. May also return `Refused` or
    /// `Unsynced`. Returns `Exhausted` if `value` exceeds [`VALUE_MAX`](crate::limits::VALUE_MAX). The obelisk may have
    /// been raised despite an error.
    ///
    /// # Panics
    /// Panics if `options` are out of range, or if called outside a core.
    pub async fn raise_to(
        directory: impl AsRef<Path>,
        name: &str,
        options: Options,
        value: u64,
    ) -> Result<(Self, u64), ObeliskError> {
        options.check();
        Self::open_on_pool(directory.as_ref(), name, move |directory, name| {
            Store::raise(directory, name, options, value)
        })
        .await
    }

    async fn open_on_pool(
        directory: &Path,
        name: &str,
        call: impl FnOnce(&Path, &str) -> Result<Store, ObeliskError> + Send + 'static,
    ) -> Result<(Self, u64), ObeliskError> {
        let (directory, name): (PathBuf, String) = (directory.to_owned(), name.to_owned());
        let opened = spawn_blocking(move || {
            call(&directory, &name).map(|store| {
                let stat = store.stat();
                (store, stat)
            })
        });
        let (store, stat) = opened.await.map_err(ObeliskError::Broken)??;
        Ok((Self { store: Some(store), stat }, stat.value))
    }

    /// Makes `value` durable, so that no later startup finds a lower value. This normally costs one thread pool call
    /// and one fsync. Once every [`EXTENSIONS_PER_NOTE`](crate::limits::EXTENSIONS_PER_NOTE) extensions, the sidecar is
    /// written too. The first extension of a generation also creates a file.
    ///
    /// If the future is dropped early, the extension continues with an unknown result, and the obelisk is poisoned.
    ///
    /// # Errors
    /// Returns `Refused` if the extension was rejected and nothing changed. May also return `Exhausted`. After
    /// `Unsynced`, `Broken` or `Poisoned`, all extensions fail until the obelisk is reopened.
    ///
    /// # Panics
    /// Panics if `value` is not above [`value`](Self::value), or if called outside a core.
    pub async fn extend_to(&mut self, value: u64) -> Result<(), ObeliskError> {
        assert!(
            value > self.stat.value,
            "cannot extend the obelisk from {} to {value}",
            self.stat.value
        );
        let Some(mut store) = self.store.take() else { return Err(ObeliskError::Poisoned) };
        self.stat.is_poisoned = true;
        let extending = spawn_blocking(move || {
            let extended = store.extend_to(value);
            let stat = store.stat();
            (store, stat, extended)
        });
        let (store, stat, extended) = extending.await.map_err(ObeliskError::Broken)?;
        (self.store, self.stat) = (Some(store), stat);
        assert!(
            extended.is_err() || stat.value >= value,
            "the obelisk is at {} after an extension to {value}",
            stat.value
        );
        extended
    }

    /// Returns the durable value: the result of the last extension, or else the value that was recovered and synced on
    /// opening.
    #[must_use]
    pub fn value(&self) -> u64 {
        self.stat.value
    }

    /// Returns the status as of the last extension.
    #[must_use]
    pub fn stat(&self) -> Stat {
        self.stat
    }

    /// Records the current value in the sidecar and releases the files.
    ///
    /// # Errors
    /// Returns `Refused` if the sidecar could not be written, in which case no data is lost. Returns `Poisoned` if the
    /// obelisk was poisoned.
    ///
    /// # Panics
    /// Panics if called outside a core.
    pub async fn close(self) -> Result<(), ObeliskError> {
        self.close_at(u64::MAX).await
    }

    /// Like [`close`](Self::close), but also releases the values above `unused_from`. The next open finds
    /// `unused_from`, or a greater value if the process dies during this call. The caller must not have issued a number
    /// at or above `unused_from`. Releases nothing if the obelisk has not been extended since it was opened.
    ///
    /// # Errors
    /// Fails in the same cases as [`close`](Self::close).
    ///
    /// # Panics
    /// Panics if called outside a core.
    pub async fn close_at(mut self, unused_from: u64) -> Result<(), ObeliskError> {
        let Some(store) = self.store.take() else { return Err(ObeliskError::Poisoned) };
        let closed = spawn_blocking(move || store.close(unused_from));
        closed.await.unwrap_or_else(|panicked: Panicked| Err(ObeliskError::Broken(panicked)))
    }
}

impl Options {
    fn check(&self) {
        assert!(self.mode.is_valid(), "{:?}", self.mode);
        let stride = self.stride_max;
        assert!(stride.is_power_of_two() && stride <= STRIDE_MAX, "invalid stride {stride}");
    }
}

/// Returns the sorted names of the obelisks in `directory`, including any whose creation was interrupted. The list is
/// empty if the directory does not exist.
///
/// # Errors
/// Fails if the directory cannot be read.
///
/// # Panics
/// Panics if called outside a core.
pub async fn names(directory: impl AsRef<Path>) -> Result<Vec<String>, ObeliskError> {
    match file::list_dir(directory).await {
        Ok(entries) => {
            let is_obelisk = |entry: &Entry| entry.is_dir && is_name(&entry.name);
            Ok(entries.into_iter().filter(is_obelisk).map(|entry| entry.name).collect())
        }
        Err(error) if error.kind() == IoErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(ObeliskError::OpenFailed(error)),
    }
}

/// Returns the value of the obelisk `name` in `directory`, even if the obelisk is open elsewhere. The result is at
/// least the value that the owner found when it opened the obelisk, and may not be durable. Returns zero if the obelisk
/// does not exist yet.
///
/// # Errors
/// Returns `OpenFailed`. Also returns `RolledBack`, `Unverifiable` or `NewerVersion` in the same cases as
/// [`ObeliskFile::open`].
///
/// # Panics
/// Panics if called outside a core.
pub async fn peek(directory: impl AsRef<Path>, name: &str) -> Result<u64, ObeliskError> {
    let (directory, name) = (directory.as_ref().to_owned(), name.to_owned());
    let peeked = spawn_blocking(move || store::peek(&directory, &name));
    peeked.await.map_err(ObeliskError::Broken)?
}

/// Inspects the files of the obelisk `name` in `directory`, which must not be open. Returns `None` if its creation was
/// interrupted.
///
/// # Errors
/// Returns `OpenFailed`. Also returns `NewerVersion` in the same case as [`ObeliskFile::open`].
///
/// # Panics
/// Panics if called outside a core.
pub async fn survey(
    directory: impl AsRef<Path>,
    name: &str,
) -> Result<Option<ObeliskState>, ObeliskError> {
    let (directory, name) = (directory.as_ref().to_owned(), name.to_owned());
    let surveyed = spawn_blocking(move || store::survey(&directory, &name));
    surveyed.await.map_err(ObeliskError::Broken)?
}

/// Marks the existing obelisk `name` in `directory` as restored from a backup. It then opens only with
/// [`ObeliskFile::raise_to`]. Resolves when the mark is durable.
///
/// # Errors
/// Returns `OpenFailed` if the mark cannot be written.
///
/// # Panics
/// Panics if called outside a core.
pub async fn mark_restored(directory: impl AsRef<Path>, name: &str) -> Result<(), ObeliskError> {
    let directory = directory.as_ref().join(name);
    spawn_blocking(move || store::add_marker(&directory)).await.map_err(ObeliskError::Broken)?
}

/// Returns whether `name` is a valid counter name: 1 to [`NAME_BYTES_MAX`] characters from a-z, A-Z, 0-9, `.`, `_` and
/// `-`, not starting with `.`.
#[must_use]
pub fn is_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let len = 1..=NAME_BYTES_MAX;
    len.contains(&name.len()) && name.bytes().all(allowed) && !name.starts_with('.')
}
