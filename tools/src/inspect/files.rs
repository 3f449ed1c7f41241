//! Reads files that a server may be writing concurrently, using ordinary reads.

use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use pyralog_log::segment::compressed::{BlockTable, SegmentReader};
use pyralog_runtime::file::blocking;
use pyralog_text::exit::Failure;

use crate::limits::{INSPECT_READ_BYTES, SMALL_FILE_BYTES_MAX};

/// A file reader with a read-ahead buffer.
#[derive(Debug)]
pub(super) struct ReadAheadFile {
    path: PathBuf,
    file: SegmentReader<File>,
    start: u64,
    bytes: Vec<u8>,
    seen: FileFingerprint,
}

/// The file metadata that is compared to detect a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileFingerprint {
    len: u64,
    modified: (i64, i64),
    inode: u64,
}

impl ReadAheadFile {
    /// Opens the file. Returns `None` if it does not exist.
    pub(super) fn open(path: &Path) -> Result<Option<Self>, Failure> {
        match OpenOptions::new().read(true).open(path) {
            Ok(file) => {
                let seen = file_fingerprint(&file, path)?;
                let file = SegmentReader::new(file).map_err(|error| unreadable(path, &error))?;
                Ok(Some(Self { path: path.to_owned(), file, start: 0, bytes: Vec::new(), seen }))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(unreadable(path, &error)),
        }
    }

    /// Returns the file's path.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the length that the file had when it was opened.
    pub(super) const fn len(&self) -> u64 {
        self.seen.len
    }

    /// Returns the length of its content, which is greater if the file is compressed.
    pub(super) fn plain_len(&self) -> u64 {
        self.file.table().map_or(self.len(), BlockTable::plain_len)
    }

    /// Reads the header block as it is in the file.
    pub(super) fn header_block(&mut self) -> Result<Vec<u8>, Failure> {
        self.file.header_block().map_err(|error| unreadable(&self.path, &error))
    }

    /// Reads `len` bytes at `start`, or fewer if the file ends earlier.
    pub(super) fn read(&mut self, start: u64, len: usize) -> Result<&[u8], Failure> {
        let inside = start.checked_sub(self.start).and_then(|at| usize::try_from(at).ok());
        if let Some(at) = inside
            && at + len <= self.bytes.len()
        {
            return Ok(&self.bytes[at..at + len]);
        }
        self.bytes.resize(len.max(INSPECT_READ_BYTES), 0);
        let filled = self
            .file
            .read(start, &mut self.bytes)
            .map_err(|error| unreadable(&self.path, &error))?;
        self.bytes.truncate(filled);
        self.start = start;
        Ok(&self.bytes[..len.min(filled)])
    }

    /// Returns whether the file was modified or replaced since it was opened.
    pub(super) fn has_changed_on_disk(&self) -> bool {
        let now = file_fingerprint(self.file.file(), &self.path);
        let named = OpenOptions::new().read(true).open(&self.path);
        let named = named.map(|file| file_fingerprint(&file, &self.path));
        now.as_ref() != Ok(&self.seen) || !matches!(named, Ok(Ok(named)) if named == self.seen)
    }
}

fn file_fingerprint(file: &File, path: &Path) -> Result<FileFingerprint, Failure> {
    let found = file.metadata().map_err(|error| unreadable(path, &error))?;
    let modified = (found.mtime(), found.mtime_nsec());
    Ok(FileFingerprint { len: found.len(), modified, inode: found.ino() })
}

/// Reads a whole small file. Returns `None` if it does not exist.
pub(super) fn read_small_file(path: &Path) -> Result<Option<Vec<u8>>, Failure> {
    match blocking::read_start(path, SMALL_FILE_BYTES_MAX) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unreadable(path, &error)),
    }
}

/// Returns the names and lengths of a directory's entries, sorted by name. Returns an empty list if the directory does
/// not exist.
pub(super) fn list(path: &Path) -> Result<Vec<(String, u64)>, Failure> {
    match blocking::list_dir(path) {
        Ok(entries) => {
            let mut names: Vec<_> =
                entries.into_iter().map(|entry| (entry.name, entry.len)).collect();
            names.sort();
            Ok(names)
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(unreadable(path, &error)),
    }
}

/// Returns the error for a file that cannot be read.
pub(super) fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::failed(format!("cannot read {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_in_pieces_and_its_changes_are_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("x");
        let content: Vec<u8> =
            (0..3 * INSPECT_READ_BYTES).map(|at| u8::try_from(at % 251).unwrap()).collect();
        std::fs::write(&path, &content).unwrap();
        let mut source = ReadAheadFile::open(&path).unwrap().unwrap();
        for (start, len) in [(0, 64), (64, 4096), (INSPECT_READ_BYTES - 10, 20), (5, 5)] {
            let end = start + len;
            assert_eq!(source.read(start as u64, len).unwrap(), &content[start..end]);
        }
        let tail = source.read(content.len() as u64 - 7, 64).unwrap();
        assert_eq!(tail.len(), 7);
        assert!(!source.has_changed_on_disk());
        std::fs::write(&path, b"shorter").unwrap();
        assert!(source.has_changed_on_disk());
        assert!(ReadAheadFile::open(&directory.path().join("y")).unwrap().is_none());
    }
}
