//! Files whose every read is verified.
//!
//! The file `NAME.crc` has the CRC-32C of each block of `NAME`. The checksums are in a file of their own, so that other programs can
//! still read `NAME` as Parquet or Arrow. A file that fails a check is removed, and its absence makes its owner build it again.

use std::fs::{self, File};
use std::io::{self, BufReader, Read as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use pyralog_search::checksum;

/// The unit of checksums, which is that of the page cache.
const BLOCK_BYTES: usize = 4 << 10;
const BLOCK: u64 = BLOCK_BYTES as u64;

/// An open file and its checksums. Clones share them, and stay readable if the file is removed.
#[derive(Clone, Debug)]
pub struct CheckedFile {
    path: Arc<Path>,
    content: Arc<File>,
    checksums: Arc<File>,
    len: u64,
}

/// A file that is being written. It is removed unless it is committed, so a failed write leaves no disk space in use.
#[derive(Debug)]
pub struct PartialFile(PathBuf);

impl PartialFile {
    /// Creates an empty file at a temporary path.
    ///
    /// # Errors
    /// Fails if the file system does.
    pub fn create(path: PathBuf) -> io::Result<(Self, File)> {
        File::create(&path).map(|file| (Self(path), file))
    }

    /// Writes the checksums, then syncs and renames the file. Returns its length.
    ///
    /// # Errors
    /// Fails if the file system does. Any earlier file at `target` is then unusable.
    pub fn commit(self, target: &Path) -> io::Result<u64> {
        let file = File::options().read(true).open(&self.0)?;
        let (mut reader, mut block) = (BufReader::with_capacity(1 << 20, &file), Vec::new());
        let mut checksums = Vec::new();
        while (&mut reader).take(BLOCK).read_to_end(&mut block)? > 0 {
            checksums.extend(checksum(&block).to_le_bytes());
            block.clear();
        }
        CheckedFile::remove(target); // Other directories may have links to the old checksums.
        fs::write(CheckedFile::checksums_path(target), checksums)?;
        file.sync_all()?;
        fs::rename(&self.0, target)?;
        Ok(file.metadata()?.len())
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        fs::remove_file(&self.0).ok(); // It is gone after a commit.
    }
}

impl CheckedFile {
    /// Opens a file.
    ///
    /// # Errors
    /// Fails if the file or its checksums are missing, or if their lengths do not match.
    pub fn open(path: &Path) -> io::Result<Self> {
        let open = |path: &Path| File::options().read(true).open(path).map(Arc::new);
        let (content, checksums) = (open(path)?, open(&Self::checksums_path(path))?);
        let file = Self { path: path.into(), len: content.metadata()?.len(), content, checksums };
        if file.checksums.metadata()?.len() != 4 * file.len.div_ceil(BLOCK) {
            return Err(file.corrupt());
        }
        Ok(file)
    }

    /// Returns the path of the checksums of a file.
    #[must_use]
    pub fn checksums_path(path: &Path) -> PathBuf {
        let mut name = path.as_os_str().to_owned();
        name.push(".crc");
        name.into()
    }

    /// Returns whether a file and its checksums exist.
    #[must_use]
    pub fn exists(path: &Path) -> bool {
        path.exists() && Self::checksums_path(path).exists()
    }

    /// Removes a file and its checksums, if they exist.
    pub fn remove(path: &Path) {
        for path in [path, &Self::checksums_path(path)] {
            fs::remove_file(path).ok(); // The next cleanup tries again.
        }
    }

    /// Gives a file a second name.
    ///
    /// # Errors
    /// Fails if the file system does.
    pub fn link(source: &Path, target: &Path) -> io::Result<()> {
        fs::hard_link(Self::checksums_path(source), Self::checksums_path(target))?;
        fs::hard_link(source, target)
    }

    /// Returns the length in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.len
    }

    /// Returns the path, the length and the modification time. They change when the file is written again.
    pub(crate) fn version(&self) -> io::Result<(PathBuf, u64, SystemTime)> {
        Ok((self.path.to_path_buf(), self.len, self.content.metadata()?.modified()?))
    }

    /// Returns a range of bytes, or the part of it that is within the file.
    pub(crate) fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let (start, end) = (range.start, range.end.min(self.len));
        if start >= end {
            return Ok(Bytes::new());
        }
        let first = start - start % BLOCK;
        let within = |position: u64| usize::try_from(position - first).map_err(io::Error::other);
        let mut blocks = vec![0; within(end.next_multiple_of(BLOCK).min(self.len))?];
        let mut checksums = vec![0; 4 * blocks.len().div_ceil(BLOCK_BYTES)];
        let is_intact = self.content.read_exact_at(&mut blocks, first).is_ok()
            && self.checksums.read_exact_at(&mut checksums, 4 * (first / BLOCK)).is_ok()
            && blocks.chunks(BLOCK_BYTES).flat_map(|it| checksum(it).to_le_bytes()).eq(checksums);
        if !is_intact {
            return Err(self.corrupt());
        }
        Ok(Bytes::from(blocks).slice(within(start)?..within(end)?))
    }

    fn corrupt(&self) -> io::Error {
        Self::remove(&self.path);
        let path = self.path.display();
        let text = format!("{path} was corrupt and has been removed: run the query again");
        io::Error::new(io::ErrorKind::InvalidData, text)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_changed_or_truncated_file_fails_and_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let (path, content) = (folder.path().join("a"), b"abc".repeat(BLOCK_BYTES + 1));
        let changes: [fn(&mut Vec<u8>); 4] = [
            |it| it[BLOCK_BYTES] ^= 4,
            |it| it.truncate(3 * BLOCK_BYTES + 1),
            |it| it.truncate(3 * BLOCK_BYTES),
            |it| it.push(0),
        ];
        for change in changes {
            let (part, mut file) = PartialFile::create(folder.path().join("part")).unwrap();
            file.write_all(&content).unwrap();
            part.commit(&path).unwrap();
            let read = || CheckedFile::open(&path)?.read(7..u64::MAX);
            assert_eq!(read().unwrap(), content[7..]);
            let mut corrupt = content.clone();
            change(&mut corrupt);
            fs::write(&path, corrupt).unwrap();
            assert_eq!(read().unwrap_err().kind(), io::ErrorKind::InvalidData);
            assert_eq!(folder.path().read_dir().unwrap().count(), 0);
        }
    }
}
