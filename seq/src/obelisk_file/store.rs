//! The blocking disk operations of an obelisk.
//!
//! Everything here is synchronous, so that one call to the thread pool executes a whole step. Each step's sequence of
//! calls, and thus every possible crash point, is visible in this file.
//!
//! | step | calls, in order | state after a crash during the step |
//! |---|---|---|
//! | extend | `ftruncate`, `fdatasync` | either length; all issued numbers are below both |
//! | roll over | create the next file, extend it, sync the directory, unlink the old file | the next file's value exceeds any that the old file can have |
//! | update the sidecar | write a temporary sidecar, sync, rename, sync the directory | the old or the new bound; the file's value is at least as high as both |
//! | release unused values | write the reduced bound to the sidecar, `ftruncate`, `fdatasync` | the old or the new length; the file's value is not below the bound |
//! | open after an unclean shutdown | `fdatasync`, sync the directory, unlink old files | the value found or a lower one; no value has been reported yet |
//! | create | create the directory and the file, sync both, write the sidecar | an empty first file and no sidecar; nothing was issued yet |
//!
//! An old generation file may reappear after a power failure. The next open uses the highest generation and removes the
//! old file.
//!
//! # Who owns it
//!
//! Ownership is based on locks on the generation files. The owner always holds the lock of at least one file in the
//! directory, because it locks the next file before it unlinks the old one. To open the obelisk, a caller lists the
//! files, locks all of them, and lists them again. If the list is unchanged, there is no other owner: another owner
//! would have held one of these locks.

use std::io;
use std::path::{Path, PathBuf};

use pyralog_runtime::file::{ExtendError, SparseFile, blocking};
use pyralog_runtime::{IoError, IoErrorKind};

use super::error::ObeliskError;
use super::recovery::{Decision, DirectoryContents, Generation};
use super::sidecar::{SIDECAR_BYTES, Sidecar, SidecarState};
use super::{ObeliskState, Options, Stat, is_name};
use crate::limits::{EXTENSIONS_PER_NOTE, OPEN_TRIES_MAX, STRIDE_MIN, VALUE_MAX};
use crate::obelisk::Mode;

/// The suffix of a generation file's name, after the hexadecimal generation number.
const SUFFIX: &str = ".obelisk";
const SIDECAR: &str = "sidecar";
/// The temporary name of a new sidecar. Only the owner writes it, so one name is enough.
const SIDECAR_STAGED: &str = "sidecar.tmp";
/// The empty file that marks an obelisk as restored from a backup, until it is raised.
const RESTORED: &str = "restored";

/// An open obelisk.
///
/// Invariants: `newest` is the file of `generation`; `sidecar.bound <= value`; `value` is durable, whether
/// [`extend_to`](Self::extend_to) set it or [`open`](Self::open) recovered it.
#[derive(Debug)]
pub(super) struct Store {
    directory: PathBuf,
    newest: SparseFile,
    generation: u32,
    value: u64,
    /// The sidecar as it is stored on disk.
    sidecar: Sidecar,
    /// The number of extensions until the next sidecar update. The first extension after opening always updates it.
    until_sidecar_update: u32,
    /// Whether an extension has been synced since the obelisk was opened.
    is_extended: bool,
    is_poisoned: bool,
}

/// The files found in an obelisk's directory, with all generation files locked.
struct LockedFiles {
    directory: PathBuf,
    /// The generation files, in ascending order.
    files: Vec<(u32, SparseFile)>,
    facts: DirectoryContents,
}

impl Store {
    /// Opens the obelisk `name` in `parent`. If it does not exist and `options` are given, creates it.
    pub(super) fn open(
        parent: &Path,
        name: &str,
        options: Option<Options>,
    ) -> Result<Self, ObeliskError> {
        let directory = parent.join(name);
        if options.is_none() && is_name(name) && !directory_exists(&directory)? {
            return Err(ObeliskError::NotCreated { directory });
        }
        let mut stock = LockedFiles::lock_and_read(parent, name)?;
        match stock.facts.decide() {
            Decision::Create => match options {
                Some(options) => stock.create(parent, options),
                None => Err(ObeliskError::NotCreated { directory: stock.directory }),
            },
            Decision::Resume { value, sidecar } => {
                let (generation, mut newest) =
                    stock.files.pop().expect("a recovered value comes from a generation file");
                // The sidecar's bound is always durable. A value above the bound may have been left by a process that
                // died before syncing it, so sync the file before reporting the value as durable.
                if value > sidecar.bound {
                    newest.sync().map_err(ObeliskError::OpenFailed)?;
                }
                // Sync the directory for two reasons. The newest file's directory entry may not be durable yet, and
                // older files must not be removed until it is. The first sidecar's entry may not be durable either, and
                // that sidecar is the only proof that the obelisk was created.
                let is_fresh = value == 0 || value > sidecar.bound;
                if is_fresh || !stock.files.is_empty() {
                    let synced = blocking::sync_dir(&stock.directory);
                    synced.map_err(|error| unopened("sync", &stock.directory, error))?;
                }
                remove_all(stock.files);
                Ok(Self::new(stock.directory, generation, newest, value, sidecar))
            }
            refused => Err(decision_error(stock.directory, refused)),
        }
    }

    /// Opens or creates the obelisk even if its files are corrupt or outdated. Raises it to at least `value`, and above
    /// every value found in its files. The caller guarantees that no number at or above `value` was ever issued.
    pub(super) fn raise(
        parent: &Path,
        name: &str,
        options: Options,
        value: u64,
    ) -> Result<Self, ObeliskError> {
        if value > VALUE_MAX {
            return Err(ObeliskError::Exhausted);
        }
        let mut stock = LockedFiles::lock_and_read(parent, name)?;
        // The extension below would skip a number, although nothing was issued after the backup.
        if matches!(stock.facts.decide(), Decision::Restored { value: found } if value <= found) {
            remove_marker(&stock.directory)?;
            drop(stock);
            return Self::open(parent, name, None);
        }
        let sidecar = match stock.facts.sidecar {
            SidecarState::NewerVersion { version } => {
                return Err(decision_error(stock.directory, Decision::NewerVersion { version }));
            }
            // Probe the file size limit again, because the obelisk may be on a different file system now. The stride
            // may shrink but must not grow, or generation numbers would go backwards.
            SidecarState::Valid(found) => Sidecar {
                stride: found.stride.min(probe_stride(&stock.directory, options)?),
                ..found
            },
            SidecarState::Missing | SidecarState::Corrupt => {
                let stride = probe_stride(&stock.directory, options)?;
                Sidecar { stride, mode: options.mode, bound: 0 }
            }
        };
        // Extend beyond the value that was found, so that the sync of this extension makes the value durable.
        let target = value.max(stock.facts.value_at_least().saturating_add(1));
        let (number, len) = generation_and_len(target, sidecar.stride)?;
        let newest = match stock.files.pop_if(|(newest, _)| *newest == number) {
            Some((_, newest)) => newest,
            None => open_or_create(&stock.path_of(number)).map_err(ObeliskError::OpenFailed)?,
        };
        let mut store = Self::new(stock.directory, number, newest, target, sidecar);
        store.lengthen(len)?;
        // Sync the directories before writing the sidecar. If the new bound survived a crash but the generation file's
        // directory entry did not, the next open would fail.
        for directory in [&*store.directory, parent] {
            blocking::sync_dir(directory).map_err(|error| unopened("sync", directory, error))?;
        }
        store.record_bound().map_err(ObeliskError::OpenFailed)?;
        remove_all(stock.files);
        if stock.facts.is_restored {
            remove_marker(&store.directory)?;
        }
        Ok(store)
    }

    fn new(
        directory: PathBuf,
        generation: u32,
        newest: SparseFile,
        value: u64,
        sidecar: Sidecar,
    ) -> Self {
        let (until_sidecar_update, is_extended, is_poisoned) = (1, false, false);
        Self {
            directory,
            newest,
            generation,
            value,
            sidecar,
            until_sidecar_update,
            is_extended,
            is_poisoned,
        }
    }

    /// Makes `value` durable.
    pub(super) fn extend_to(&mut self, value: u64) -> Result<(), ObeliskError> {
        assert!(value > self.value, "cannot extend the obelisk from {} to {value}", self.value);
        if self.is_poisoned {
            return Err(ObeliskError::Poisoned);
        }
        let (number, len) = generation_and_len(value, self.sidecar.stride)?;
        assert!(
            number >= self.generation,
            "generation {number} is below the current generation {}",
            self.generation
        );
        if number > self.generation {
            self.roll(number, len)?;
        } else {
            self.lengthen(len)?;
        }
        self.until_sidecar_update -= 1;
        if self.until_sidecar_update == 0 {
            self.until_sidecar_update = EXTENSIONS_PER_NOTE;
            if let Err(error) = self.record_bound() {
                // The counter stays correct without the sidecar update. A truncated file is just less likely to be
                // detected.
                tracing::warn!(%error, "cannot update the sidecar file of a counter");
            }
        }
        Ok(())
    }

    /// Extends the current file to `len` bytes, and updates the value to match.
    fn lengthen(&mut self, len: u64) -> Result<(), ObeliskError> {
        self.newest.extend(len).map_err(|error| self.failed(error))?;
        self.is_extended = true;
        self.value = u64::from(self.generation) * self.sidecar.stride + len;
        Ok(())
    }

    /// Starts the generation `number` with a file of `len` bytes.
    fn roll(&mut self, number: u32, len: u64) -> Result<(), ObeliskError> {
        let path = path_of(&self.directory, number);
        let mut next = open_or_create(&path).map_err(ObeliskError::Refused)?;
        // An earlier attempt may have left this file, possibly with a greater length.
        let len = len.max(next.len());
        next.extend(len).map_err(|error| self.failed(error))?;
        if let Err(error) = blocking::sync_dir(&self.directory) {
            let error = IoError::new("sync", Some(&self.directory), error);
            return Err(self.failed(ExtendError::Unsynced(error)));
        }
        let old = std::mem::replace(&mut self.newest, next);
        let old = (std::mem::replace(&mut self.generation, number), old);
        remove_all(vec![old]);
        self.is_extended = true;
        self.until_sidecar_update = 1;
        self.value = u64::from(number) * self.sidecar.stride + len;
        Ok(())
    }

    fn failed(&mut self, error: ExtendError) -> ObeliskError {
        match error {
            ExtendError::Refused(error) => ObeliskError::Refused(error),
            ExtendError::Unsynced(error) => {
                self.is_poisoned = true;
                ObeliskError::Unsynced(error)
            }
        }
    }

    /// Records the current value in the sidecar.
    fn record_bound(&mut self) -> Result<(), IoError> {
        assert!(
            self.is_extended,
            "only a value that was synced since opening is known to be durable"
        );
        self.write_sidecar(Sidecar { bound: self.value, ..self.sidecar })
    }

    fn write_sidecar(&mut self, sidecar: Sidecar) -> Result<(), IoError> {
        let path = self.directory.join(SIDECAR);
        blocking::write_atomic(&path, SIDECAR_STAGED, &sidecar.encode())
            .map_err(|error| IoError::new("write", Some(&path), error))?;
        self.sidecar = sidecar;
        Ok(())
    }

    /// Releases the values above `unused_from`, and records the final value in the sidecar if necessary.
    pub(super) fn close(mut self, unused_from: u64) -> Result<(), ObeliskError> {
        if !self.is_extended || self.is_poisoned {
            return Ok(());
        }
        // Values of an earlier generation cannot be released, because its file is deleted.
        let first = u64::from(self.generation) * self.sidecar.stride;
        let value = self.value.min(unused_from.max(first));
        let is_left = value < self.value;
        self.value = value;
        if is_left || self.sidecar.bound < self.value {
            self.record_bound().map_err(ObeliskError::Refused)?;
        }
        if is_left {
            self.newest.shorten(value - first).map_err(ObeliskError::Refused)?;
        }
        Ok(())
    }

    pub(super) fn stat(&self) -> Stat {
        Stat {
            value: self.value,
            generation: self.generation,
            stride: self.sidecar.stride,
            mode: self.sidecar.mode,
            bound: self.sidecar.bound,
            // Report zero rather than fail if the size cannot be read.
            allocated_bytes: self.newest.allocated_bytes().unwrap_or(0),
            is_poisoned: self.is_poisoned,
        }
    }
}

impl LockedFiles {
    /// Locks and reads all files of an obelisk.
    fn lock_and_read(parent: &Path, name: &str) -> Result<Self, ObeliskError> {
        if !is_name(name) {
            return Err(ObeliskError::BadName { name: name.to_owned() });
        }
        let directory = parent.join(name);
        let created = blocking::create_dir_all(&directory);
        created.map_err(|error| unopened("create", &directory, error))?;
        for _ in 0..OPEN_TRIES_MAX {
            let numbers = numbers_in(&directory)?;
            let Some(files) = lock_all(&directory, &numbers)? else { continue };
            if numbers_in(&directory)? == numbers {
                let sidecar = read_sidecar(&directory.join(SIDECAR))?;
                let generation = |(number, file): &(u32, SparseFile)| Generation {
                    number: *number,
                    len: file.len(),
                };
                let generations = files.iter().map(generation).collect();
                let is_restored = has_marker(&directory)?;
                return Ok(Self {
                    directory,
                    files,
                    facts: DirectoryContents { generations, sidecar, is_restored },
                });
            }
        }
        Err(ObeliskError::AlreadyOpen { directory })
    }

    /// Creates an obelisk at zero.
    fn create(mut self, parent: &Path, options: Options) -> Result<Store, ObeliskError> {
        let stride = probe_stride(&self.directory, options)?;
        let sidecar = Sidecar { stride, mode: options.mode, bound: 0 };
        let mut first = match self.files.pop() {
            Some((_, found)) => found,
            None => match SparseFile::create_new(&self.path_of(0)) {
                Ok(made) => made,
                Err(error) if is_owned_elsewhere(&error) => {
                    return Err(ObeliskError::AlreadyOpen { directory: self.directory });
                }
                Err(error) => return Err(ObeliskError::OpenFailed(error)),
            },
        };
        first.extend(0).map_err(|error| match error {
            ExtendError::Refused(error) | ExtendError::Unsynced(error) => {
                ObeliskError::OpenFailed(error)
            }
        })?;
        for directory in [&*self.directory, parent] {
            let synced = blocking::sync_dir(directory);
            synced.map_err(|error| unopened("sync", directory, error))?;
        }
        let mut store = Store::new(self.directory, 0, first, 0, sidecar);
        store.write_sidecar(sidecar).map_err(ObeliskError::OpenFailed)?;
        Ok(store)
    }

    fn path_of(&self, number: u32) -> PathBuf {
        path_of(&self.directory, number)
    }
}

/// Returns the value of the obelisk `name` in `parent`, even if the obelisk is open elsewhere. The result is at least
/// the value that the owner found when it opened the obelisk.
pub(super) fn peek(parent: &Path, name: &str) -> Result<u64, ObeliskError> {
    let directory = parent.join(name);
    let mut tries = 1;
    loop {
        match read_directory(&directory)?.decide() {
            Decision::Create => return Ok(0),
            Decision::Resume { value, .. } => return Ok(value),
            // The files can briefly look invalid while the owner creates the obelisk or rolls it over.
            _ if tries < OPEN_TRIES_MAX => tries += 1,
            refused => return Err(decision_error(directory, refused)),
        }
    }
}

/// Inspects the files of an obelisk that is not open. Returns `None` if its creation was interrupted.
pub(super) fn survey(parent: &Path, name: &str) -> Result<Option<ObeliskState>, ObeliskError> {
    let directory = parent.join(name);
    let facts = read_directory(&directory)?;
    let is_behind = match facts.decide() {
        Decision::Create => return Ok(None),
        Decision::Resume { .. } => false,
        Decision::RolledBack { .. } | Decision::Restored { .. } | Decision::Unverifiable => true,
        refused @ Decision::NewerVersion { .. } => return Err(decision_error(directory, refused)),
    };
    let mode = match facts.sidecar {
        SidecarState::Valid(sidecar) => sidecar.mode,
        _ => Mode::default(),
    };
    Ok(Some(ObeliskState { mode, value: facts.value_at_least(), is_behind }))
}

/// Reads the state of an obelisk's files without locking them.
fn read_directory(directory: &Path) -> Result<DirectoryContents, ObeliskError> {
    // Read the sidecar first, so that its bound cannot exceed the file lengths that are read afterwards.
    let sidecar = read_sidecar(&directory.join(SIDECAR))?;
    let entries = blocking::list_dir(directory);
    let entries = entries.map_err(|error| unopened("list", directory, error))?;
    let generations = entries.iter().filter_map(|entry| {
        number_of(&entry.name).map(|number| Generation { number, len: entry.len })
    });
    let mut generations: Vec<_> = generations.collect();
    generations.sort_unstable_by_key(|generation| generation.number);
    Ok(DirectoryContents { generations, sidecar, is_restored: has_marker(directory)? })
}

/// Marks an obelisk as restored from a backup.
pub(super) fn add_marker(directory: &Path) -> Result<(), ObeliskError> {
    let written = blocking::write_atomic(&directory.join(RESTORED), "restored.tmp", &[]);
    written.map_err(|error| unopened("write to", directory, error))
}

fn has_marker(directory: &Path) -> Result<bool, ObeliskError> {
    blocking::exists(&directory.join(RESTORED)).map_err(|error| unopened("list", directory, error))
}

fn remove_marker(directory: &Path) -> Result<(), ObeliskError> {
    let removed = blocking::remove_file(&directory.join(RESTORED));
    let synced = removed.and_then(|()| blocking::sync_dir(directory));
    synced.map_err(|error| unopened("write to", directory, error))
}

fn decision_error(directory: PathBuf, decision: Decision) -> ObeliskError {
    match decision {
        Decision::RolledBack { found, at_least } => {
            ObeliskError::RolledBack { directory, found, at_least }
        }
        Decision::Restored { value } => ObeliskError::Restored { value },
        Decision::Unverifiable => ObeliskError::Unverifiable { directory },
        Decision::NewerVersion { version } => ObeliskError::NewerVersion { directory, version },
        Decision::Create | Decision::Resume { .. } => {
            unreachable!("{decision:?} is not an error")
        }
    }
}

/// Returns the generation number and the file length that represent `value`.
fn generation_and_len(value: u64, stride: u64) -> Result<(u32, u64), ObeliskError> {
    let number = u32::try_from(value / stride).map_err(|_| ObeliskError::Exhausted)?;
    Ok((number, value % stride))
}

fn path_of(directory: &Path, number: u32) -> PathBuf {
    directory.join(format!("{number:08x}{SUFFIX}"))
}

/// Parses the generation number from a file name.
fn number_of(name: &str) -> Option<u32> {
    let digits = name.strip_suffix(SUFFIX)?;
    let number = u32::from_str_radix(digits, 16).ok()?;
    (format!("{number:08x}") == digits).then_some(number)
}

/// Returns the numbers of the generation files, in ascending order.
fn numbers_in(directory: &Path) -> Result<Vec<u32>, ObeliskError> {
    let entries = blocking::list_dir(directory);
    let entries = entries.map_err(|error| unopened("list", directory, error))?;
    let mut numbers: Vec<u32> = entries.iter().filter_map(|entry| number_of(&entry.name)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Locks the given generation files. Returns `None` if one of them has been deleted in the meantime.
fn lock_all(
    directory: &Path,
    numbers: &[u32],
) -> Result<Option<Vec<(u32, SparseFile)>>, ObeliskError> {
    let mut files = Vec::with_capacity(numbers.len());
    for number in numbers {
        match SparseFile::open(&path_of(directory, *number)) {
            Ok(file) => files.push((*number, file)),
            Err(error) if error.kind() == IoErrorKind::NotFound => return Ok(None),
            Err(error) if is_owned_elsewhere(&error) => {
                return Err(ObeliskError::AlreadyOpen { directory: directory.to_owned() });
            }
            Err(error) => return Err(ObeliskError::OpenFailed(error)),
        }
    }
    Ok(Some(files))
}

fn directory_exists(directory: &Path) -> Result<bool, ObeliskError> {
    blocking::exists(directory).map_err(|error| unopened("look for", directory, error))
}

/// Returns whether the error means that another owner is using the file.
fn is_owned_elsewhere(error: &IoError) -> bool {
    matches!(error.kind(), IoErrorKind::Locked | IoErrorKind::AlreadyExists)
}

fn open_or_create(path: &Path) -> Result<SparseFile, IoError> {
    match SparseFile::create_new(path) {
        Err(error) if error.kind() == IoErrorKind::AlreadyExists => SparseFile::open(path),
        result => result,
    }
}

fn read_sidecar(path: &Path) -> Result<SidecarState, ObeliskError> {
    match blocking::read_start(path, SIDECAR_BYTES + 1) {
        Ok(bytes) => Ok(Sidecar::decode(&bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(SidecarState::Missing),
        Err(error) => Err(unopened("read", path, error)),
    }
}

/// Returns the largest stride that the file system of `directory` supports, up to `options.stride_max`.
fn probe_stride(directory: &Path, options: Options) -> Result<u64, ObeliskError> {
    let least = options.stride_max.min(STRIDE_MIN);
    let found = SparseFile::len_max(directory, options.stride_max);
    let found = found.map_err(ObeliskError::OpenFailed)?;
    if found < least {
        let text = format!("files are limited to {found} bytes, but a counter needs {least}");
        let error = io::Error::new(io::ErrorKind::FileTooLarge, text);
        return Err(unopened("create a counter in", directory, error));
    }
    Ok(found)
}

/// Deletes obsolete generation files, and only then releases their locks. A file that cannot be deleted is harmless.
fn remove_all(files: Vec<(u32, SparseFile)>) {
    for (_, file) in files {
        if let Err(error) = blocking::remove_file(file.path()) {
            let path = file.path().display();
            tracing::warn!(%path, %error, "cannot remove an old generation file of a counter");
        }
    }
}

fn unopened(operation: &'static str, path: &Path, error: io::Error) -> ObeliskError {
    ObeliskError::OpenFailed(IoError::new(operation, Some(path), error))
}
