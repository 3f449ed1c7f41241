//! Operations on paths. Each is a single change, except that removing a tree makes one change per entry.

use std::io;
use std::path::Path;

use rustix::io::Errno;

use super::Disk;
use super::directory_tree::{DirectoryTree, Kind};
use crate::sim::faults::DiskFault;

impl Disk {
    /// Creates a directory.
    pub(crate) fn create_dir(&mut self, path: &Path) -> io::Result<()> {
        self.mutate(|_| path.to_owned())?;
        let seq = self.next_seq();
        self.names.create(path, Kind::Directory, seq)?;
        Ok(())
    }

    /// Renames `from` to `to`, replacing a file or an empty directory.
    pub(crate) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.mutate(|_| from.to_owned())?;
        let seq = self.next_seq();
        self.names.rename(from, to, seq)?;
        self.delete_unreachable_files();
        Ok(())
    }

    /// Unlinks a file.
    pub(crate) fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        self.mutate(|_| path.to_owned())?;
        let seq = self.next_seq();
        self.names.remove_file(path, seq)?;
        self.delete_unreachable_files();
        Ok(())
    }

    /// Removes a directory and all of its contents, one entry at a time.
    pub(crate) fn remove_dir_all(&mut self, path: &Path) -> io::Result<()> {
        self.alive()?;
        for slot in self.names.tree(path)? {
            self.mutate(|_| path.to_owned())?;
            let seq = self.next_seq();
            self.names.unlink(slot, seq);
        }
        self.delete_unreachable_files();
        Ok(())
    }

    /// Returns the entries of a directory, sorted by name, as `(name, length, is a directory)`.
    pub(crate) fn list(&self, path: &Path) -> io::Result<Vec<(String, u64, bool)>> {
        self.alive()?;
        let entries = self.names.list(path)?.into_iter();
        Ok(entries
            .map(|(name, inode, kind)| (name, self.len_of(inode, kind), kind == Kind::Directory))
            .collect())
    }

    /// Returns the length of the entry at `path` and whether it is a directory.
    pub(crate) fn metadata(&self, path: &Path) -> io::Result<(u64, bool)> {
        self.alive()?;
        let (inode, kind) = self.names.find(path)?;
        Ok((self.len_of(inode, kind), kind == Kind::Directory))
    }

    /// Makes the entries of a directory durable. If `path` is a file, makes its content durable.
    pub(crate) fn sync_dir(&mut self, path: &Path) -> io::Result<()> {
        self.mutate(|_| path.to_owned())?;
        let (inode, kind) = self.names.find(path)?;
        if kind == Kind::File {
            return Ok(self.sync_inode(inode)?);
        }
        if self.injector.inject_at_random(DiskFault::SyncError, || path.to_owned()) {
            return Err(Errno::IO.into());
        }
        self.names.sync(inode);
        self.delete_unreachable_files();
        Ok(())
    }

    fn len_of(&self, inode: u64, kind: Kind) -> u64 {
        match kind {
            Kind::Directory => DirectoryTree::directory_len(),
            Kind::File => self.files.get(&inode).map_or(0, |file| file.content.len()),
        }
    }
}
