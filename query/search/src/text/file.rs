//! The container of a text index: named sections, of which any range can be read and verified alone.
//!
//! ```text
//! sections | CRC-32C of each page | name length, name, size of each section | sections' length | footer's CRC-32C | magic
//!            <------------------------------ footer ------------------------>       u64              u32           8 bytes
//! ```
//!
//! Tantivy trusts its files, and can only verify one by reading all of it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use crc32c::crc32c;
use tantivy::directory::error::{DeleteError, OpenReadError, OpenWriteError};
use tantivy::directory::{FileHandle, FileSlice, OwnedBytes, WatchCallback, WatchHandle, WritePtr};
use tantivy::{Directory, HasLen};

const MAGIC: [u8; 8] = *b"PYRTEXT1";
const TRAILER_BYTES: usize = 8 + 4 + MAGIC.len();
/// The unit of checksums, which is that of the page cache.
const PAGE_BYTES: usize = 4096;

/// A function that reads a range of a file.
pub(super) type ReadRange = Box<dyn Fn(Range<usize>) -> io::Result<OwnedBytes> + Send + Sync>;

/// The sections of a file by name. As a directory of Tantivy, it is read-only.
#[derive(Clone, Debug)]
pub(super) struct Sections(Arc<BTreeMap<PathBuf, FileSlice>>);

/// The part of a file that precedes its footer.
struct Pages {
    read: ReadRange,
    len: usize,
    checksums: OwnedBytes,
}

pub(super) fn corrupt() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "its file is corrupt")
}

/// Returns a file with these sections.
pub(super) fn write(sections: &BTreeMap<PathBuf, Vec<u8>>) -> Vec<u8> {
    let mut file =
        Vec::with_capacity(sections.values().map(|it| it.len() + it.len() / 512 + 128).sum());
    for section in sections.values() {
        file.extend_from_slice(section);
    }
    let mut footer: Vec<u8> =
        file.chunks(PAGE_BYTES).flat_map(|it| crc32c(it).to_le_bytes()).collect();
    for (name, section) in sections {
        let name = name.to_string_lossy();
        footer.extend((name.len() as u64).to_le_bytes());
        footer.extend(name.bytes().chain((section.len() as u64).to_le_bytes()));
    }
    footer.extend((file.len() as u64).to_le_bytes());
    file.extend(footer.iter().chain(&crc32c(&footer).to_le_bytes()).chain(&MAGIC));
    file
}

/// Removes a length from the start of `bytes`.
fn take_len(bytes: &mut &[u8]) -> Option<usize> {
    usize::try_from(u64::from_le_bytes(bytes.split_off(..8)?.try_into().ok()?)).ok()
}

impl Sections {
    /// Reads the footer of a file of `len` bytes. `wrap` gets all sections as one slice, and may replace it with a copy.
    pub(super) fn open(
        len: usize,
        read: ReadRange,
        wrap: impl FnOnce(FileSlice) -> io::Result<FileSlice>,
    ) -> io::Result<Self> {
        let end = len.checked_sub(TRAILER_BYTES).ok_or_else(corrupt)?;
        let trailer = read(end..len)?;
        let start = take_len(&mut &*trailer).filter(|it| *it <= end).ok_or_else(corrupt)?;
        let footer = read(start..end + 8)?;
        if trailer[8..] != [&crc32c(&footer).to_le_bytes()[..], &MAGIC].concat() {
            return Err(corrupt());
        }
        let mut rest =
            footer.get(4 * start.div_ceil(PAGE_BYTES)..end - start).ok_or_else(corrupt)?;
        let pages = Pages { read, len: start, checksums: footer.clone() };
        let (mut all, mut sections) = (wrap(FileSlice::new(Arc::new(pages)))?, BTreeMap::new());
        while !rest.is_empty() {
            let name =
                take_len(&mut rest).and_then(|len| str::from_utf8(rest.split_off(..len)?).ok());
            let len = take_len(&mut rest).filter(|it| *it <= all.len());
            let (name, len) = name.zip(len).ok_or_else(corrupt)?;
            sections.insert(name.into(), all.slice_to(len));
            all = all.slice_from(len);
        }
        Ok(Self(Arc::new(sections)))
    }

    pub(super) fn section(&self, name: &str) -> io::Result<FileSlice> {
        self.0.get(Path::new(name)).cloned().ok_or_else(corrupt)
    }

    /// Returns the size of the term dictionary, which is the only section that Tantivy keeps in memory.
    pub(super) fn dictionary_bytes(&self) -> usize {
        let is_dictionary = |name: &Path| name.extension().is_some_and(|it| it == "term");
        self.0.iter().filter(|it| is_dictionary(it.0)).map(|it| it.1.len()).sum()
    }
}

impl Directory for Sections {
    fn get_file_handle(&self, path: &Path) -> Result<Arc<dyn FileHandle>, OpenReadError> {
        Ok(Arc::new(self.open_read(path)?))
    }

    fn open_read(&self, path: &Path) -> Result<FileSlice, OpenReadError> {
        self.0.get(path).cloned().ok_or_else(|| OpenReadError::FileDoesNotExist(path.into()))
    }

    fn exists(&self, path: &Path) -> Result<bool, OpenReadError> {
        Ok(self.0.contains_key(path))
    }

    fn atomic_read(&self, path: &Path) -> Result<Vec<u8>, OpenReadError> {
        let bytes = self.open_read(path)?.read_bytes();
        bytes.map(|it| it.to_vec()).map_err(|it| OpenReadError::wrap_io_error(it, path.into()))
    }

    fn delete(&self, path: &Path) -> Result<(), DeleteError> {
        let io_error = Arc::new(io::ErrorKind::ReadOnlyFilesystem.into());
        Err(DeleteError::IoError { io_error, filepath: path.into() })
    }

    fn open_write(&self, path: &Path) -> Result<WritePtr, OpenWriteError> {
        Err(OpenWriteError::wrap_io_error(io::ErrorKind::ReadOnlyFilesystem.into(), path.into()))
    }

    fn atomic_write(&self, _: &Path, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }

    fn watch(&self, _: WatchCallback) -> tantivy::Result<WatchHandle> {
        Ok(WatchHandle::empty())
    }
}

impl FileHandle for Pages {
    fn read_bytes(&self, range: Range<usize>) -> io::Result<OwnedBytes> {
        let first = range.start / PAGE_BYTES;
        let (start, end) =
            (first * PAGE_BYTES, range.end.next_multiple_of(PAGE_BYTES).min(self.len));
        let (pages, checksums) =
            ((self.read)(start..end)?, &self.checksums.as_chunks::<4>().0[first..]);
        let mut pairs = pages.chunks(PAGE_BYTES).zip(checksums);
        if pages.len() != end - start || pairs.any(|(page, sum)| crc32c(page).to_le_bytes() != *sum)
        {
            return Err(corrupt());
        }
        Ok(pages.slice(range.start - start..range.end - start))
    }
}

impl HasLen for Pages {
    fn len(&self) -> usize {
        self.len
    }
}

impl fmt::Debug for Pages {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Pages({} bytes)", self.len)
    }
}
