//! The staging directory of a `COPY` or an `INSERT` to a local path, and the atomic replacement of that path.
//!
//! The staging directory is on the target's file system, so that a rename can publish it. Its owner holds a lock on it.
//! The lock ends with the process, which lets a later `COPY` remove the directory of a killed one.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};

/// The prefix of the files that `COPY` writes into a directory.
pub(super) const FILE_PREFIX: &str = "pyralog-";

/// The prefix of the names of staging directories.
pub(crate) const STAGING_PREFIX: &str = ".pyralog-copy-";

/// A locked staging directory, which is removed when this value is dropped.
pub(super) struct LocalStaging {
    target: PathBuf,
    directory: PathBuf,
    lock: File,
}

impl LocalStaging {
    /// Creates a staging directory beside `target`. If that is impossible, for example because the target is a mount
    /// point, creates it inside the target.
    pub(super) fn create(target: &Path) -> io::Result<Self> {
        // Replace what a symbolic link points to, not the link.
        let target = target.canonicalize().unwrap_or_else(|_| target.components().collect());
        let parent = target.parent().unwrap_or(&target);
        let device = |path: &Path| path.metadata().map(|it| it.dev()).ok();
        let created = if target.is_dir() && device(&target) != device(parent) {
            Self::create_in(&target, &target)
        } else {
            Self::create_in(parent, &target).or_else(|error| {
                if target.is_dir() { Self::create_in(&target, &target) } else { Err(error) }
            })
        };
        created.map_err(|error| cannot_write(&target, &error))
    }

    fn create_in(parent: &Path, target: &Path) -> io::Result<Self> {
        let directory = parent.join(staging_name()?);
        fs::create_dir_all(&directory)?;
        let lock = open(&directory)?;
        // Some network file systems cannot lock directories. No other process can then take the lock either.
        lock.try_lock().ok();
        fs::create_dir(directory.join("encoded"))?;
        remove_abandoned(parent, &directory);
        Ok(Self { target: target.to_owned(), directory, lock })
    }

    /// Returns the directory for the encoded files, and the path of the finished file or directory.
    pub(super) fn paths(&self) -> [PathBuf; 2] {
        ["encoded", "finished"].map(|name| self.directory.join(name))
    }

    /// Syncs the finished file or directory, and replaces the target with it.
    pub(super) fn publish(self) -> io::Result<()> {
        self.replace_target().map_err(|error| cannot_write(&self.target, &error))
    }

    /// Syncs the finished files, and adds them to the target directory.
    pub(super) fn append(self) -> io::Result<()> {
        let append = || {
            let [_, finished] = self.paths();
            let new = sync_files(&finished)?;
            // A new directory appears with all its files at once.
            if self.target.exists() || fs::rename(&finished, &self.target).is_err() {
                fs::create_dir_all(&self.target)?;
                self.move_in(&finished, &new)?;
            }
            self.sync_directories(&new)?;
            open(self.directory.parent().unwrap_or(&self.target))?.sync_all()
        };
        append().map_err(|error| cannot_write(&self.target, &error))
    }

    /// Checks that the target is missing, an empty directory, or a Zarr store without any other files.
    pub(super) fn check_store(&self) -> io::Result<()> {
        let check = || {
            if self.target.symlink_metadata().is_ok_and(|it| !it.is_dir()) {
                return Err(io::Error::other("the target is not a directory"));
            }
            let paths = tree(&self.target, is_directory)?.into_iter();
            let files = paths.filter(|it| {
                !is_directory(&self.target, it)
                    && !self.target.join(it).starts_with(&self.directory)
            });
            let files: Vec<_> = files.map(|it| it.to_string_lossy().into_owned()).collect();
            pyralog_zarr::check_replaceable(&files).map_err(io::Error::other)
        };
        check().map_err(|error| cannot_write(&self.target, &error))
    }

    /// Syncs the finished Zarr store, and replaces the target with it in one step.
    pub(super) fn publish_store(self) -> io::Result<()> {
        let ([_, finished], target) = (self.paths(), &self.target);
        let cannot_write = |error| cannot_write(target, &error);
        let sync = || {
            let mut paths = tree(&finished, is_directory)?.into_iter().chain([PathBuf::new()]);
            paths.try_for_each(|path| open(&finished.join(path))?.sync_all())
        };
        sync().map_err(cannot_write)?;
        self.check_store()?;
        let replace = || {
            if let Ok(old) = target.metadata() {
                fs::set_permissions(&finished, old.permissions())?;
            }
            // A rename replaces only an empty directory.
            if fs::rename(&finished, target).is_err() {
                renameat_with(CWD, &finished, CWD, target, RenameFlags::EXCHANGE).map_err(
                    |error| io::Error::other(format!("it cannot be replaced atomically: {error}")),
                )?;
            }
            self.lock.sync_all()?;
            open(self.directory.parent().unwrap_or(target))?.sync_all()
        };
        replace().map_err(cannot_write)
    }

    fn replace_target(&self) -> io::Result<()> {
        let ([_, finished], target) = (self.paths(), &self.target);
        if !finished.exists() {
            fs::create_dir(&finished)?; // A result without rows has no files.
        }
        let new = sync_files(&finished)?;
        open(&finished)?.sync_all()?;
        if let Ok(old) = target.metadata()
            && old.file_type() == finished.metadata()?.file_type()
        {
            fs::set_permissions(&finished, old.permissions())?;
        }
        if finished.is_dir() && target.is_dir() {
            self.replace_directory(&finished, &new)?;
        } else {
            fs::rename(&finished, target)?;
        }
        self.lock.sync_all()?;
        open(self.directory.parent().unwrap_or(target))?.sync_all()
    }

    /// Exchanges the directories in one step if the target contains only the files of an earlier `COPY`. Otherwise
    /// moves the new files in and deletes the earlier ones, so that all other files stay in place.
    fn replace_directory(&self, finished: &Path, new: &[PathBuf]) -> io::Result<()> {
        let target = &self.target;
        let old = tree(target, is_partition_directory)?;
        let is_ours = |path: &&PathBuf| is_exported(&path.to_string_lossy());
        let is_partition = |path: &PathBuf| is_partition_directory(target, path);
        // Exchanging the working directory would leave the user's shell in a deleted directory.
        if old.iter().all(|path| is_ours(&path) || is_partition(path))
            && !std::env::current_dir().is_ok_and(|current| current.starts_with(target))
            && renameat_with(CWD, finished, CWD, target, RenameFlags::EXCHANGE).is_ok()
        {
            return Ok(());
        }
        self.move_in(finished, new)?;
        old.iter().filter(is_ours).try_for_each(|path| fs::remove_file(target.join(path)))?;
        self.sync_directories(new)
    }

    /// Moves the finished files into the target directory. If that fails, removes those that it has moved.
    fn move_in(&self, finished: &Path, new: &[PathBuf]) -> io::Result<()> {
        for (at, path) in new.iter().enumerate() {
            let (from, to) = (finished.join(path), self.target.join(path));
            let moved = if from.is_dir() { fs::create_dir_all(to) } else { fs::rename(from, to) };
            if moved.is_err() {
                for path in &new[..at] {
                    fs::remove_file(self.target.join(path)).ok(); // A directory stays.
                }
                return moved;
            }
        }
        Ok(())
    }

    fn sync_directories(&self, new: &[PathBuf]) -> io::Result<()> {
        let target = &self.target;
        let mut directories = new.iter().map(|path| target.join(path)).filter(|it| it.is_dir());
        directories.try_for_each(|path| open(&path)?.sync_all())?;
        open(target)?.sync_all()
    }
}

impl Drop for LocalStaging {
    fn drop(&mut self) {
        // If this fails, the next `COPY` to this place removes the directory.
        fs::remove_dir_all(&self.directory).ok();
    }
}

/// Returns a new name for a staging directory.
pub(super) fn staging_name() -> io::Result<String> {
    let id = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
    Ok(format!("{STAGING_PREFIX}{id:016x}"))
}

/// Returns whether `COPY` has written the file at this path within its target: `[column=value/…]pyralog-ID[_N].EXT`.
pub(super) fn is_exported(path: &str) -> bool {
    let mut parts = path.rsplit('/');
    let name = parts.next().and_then(|name| name.strip_prefix(FILE_PREFIX)?.split_once('.'));
    let id = name.and_then(|(stem, _)| stem.split('_').next());
    id.is_some_and(|id| id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_alphanumeric()))
        && parts.all(|directory| directory.contains('='))
}

/// Syncs the files and the partition directories in a directory, and returns their relative paths.
fn sync_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = tree(directory, is_partition_directory)?;
    paths.iter().try_for_each(|path| open(&directory.join(path))?.sync_all())?;
    Ok(paths)
}

/// Lists the entries of a directory and of the subdirectories that `is_listed` accepts, as relative paths with parents first.
fn tree(root: &Path, is_listed: fn(&Path, &Path) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut pending = if root.is_dir() { vec![PathBuf::new()] } else { Vec::new() };
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(root.join(&directory))? {
            let path = directory.join(entry?.file_name());
            if is_listed(root, &path) {
                pending.push(path.clone());
            }
            found.push(path);
        }
    }
    Ok(found)
}

fn is_partition_directory(root: &Path, path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().contains(&b'='))
        && is_directory(root, path)
}

fn is_directory(root: &Path, path: &Path) -> bool {
    root.join(path).symlink_metadata().is_ok_and(|it| it.is_dir())
}

/// Removes the staging directories of killed processes. An empty one may belong to a process that is about to lock it.
fn remove_abandoned(parent: &Path, own: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_name().to_string_lossy().starts_with(STAGING_PREFIX)
            && path != own
            && path.join("encoded").exists()
            && open(&path).is_ok_and(|directory| directory.try_lock().is_ok())
        {
            fs::remove_dir_all(path).ok(); // It may belong to another user.
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).open(path)
}

fn cannot_write(target: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot write {}: {error}", target.display()))
}
