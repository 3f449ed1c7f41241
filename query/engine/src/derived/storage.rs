//! The directories of derived files, and the reader and writer of one file.
//!
//! The files of encrypted logs are in a directory of one process, and are encrypted with a key that exists only in the
//! memory of that process. Such a file consists of frames, `nonce | ciphertext | tag`. All but the last have the same
//! length, so a reader can decrypt any range.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use datafusion::parquet::errors::ParquetError;
use datafusion::parquet::file::reader::{ChunkReader, Length};
use ring::aead::{Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce};

use super::{CheckedFile, PartialFile, SharedLog};
use crate::bridge::SharedCell;
use crate::limits::COPIES_BYTES_MAX;
use crate::spill::random_key;

/// The plaintext size of a frame, which equals the buffer of a reader.
const FRAME_BYTES: usize = 8 << 10;
const OVERHEAD_BYTES: usize = NONCE_LEN + MAX_TAG_LEN;
const STORED_FRAME_BYTES: usize = FRAME_BYTES + OVERHEAD_BYTES;

/// The name of the file that the writer of a directory locks.
pub(super) const LOCK: &str = "lock";

/// The encrypted directories that this process has created. It has one for each cache.
static ENCRYPTED: LazyLock<SharedCell<Vec<PathBuf>>> = LazyLock::new(SharedCell::default);

/// A directory that has one subdirectory for each kind of derived data.
#[derive(Debug)]
pub(crate) struct DerivedRoot {
    pub(crate) path: PathBuf,
    /// The key of an encrypted directory, and the lock that shows that its process is running.
    secret: Option<(LessSafeKey, File)>,
}

impl DerivedRoot {
    /// Returns the directory that all processes share, whose files are not encrypted.
    pub(crate) fn shared(cache: &Path) -> Arc<Self> {
        Arc::new(Self { path: cache.to_owned(), secret: None })
    }

    /// Creates an encrypted directory, and removes those of processes that have ended.
    pub(crate) fn encrypted(cache: &Path) -> io::Result<Arc<Self>> {
        let parent = cache.join("encrypted");
        for other in entries(&parent) {
            if let Ok(Some(_lock)) = lock(&other) {
                fs::remove_dir_all(other).ok(); // The next process tries again.
            }
        }
        let id = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let path = parent.join(format!("{id:016x}"));
        let lock = lock(&path)?.ok_or(io::ErrorKind::WouldBlock)?;
        ENCRYPTED.change(|paths| paths.push(path.clone()));
        Ok(Arc::new(Self { path, secret: Some((random_key()?, lock)) }))
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.secret.is_some()
    }
}

impl Drop for DerivedRoot {
    fn drop(&mut self) {
        if self.is_encrypted() {
            fs::remove_dir_all(&self.path).ok(); // Without the key, the files are unreadable.
        }
    }
}

/// A derived file, which need not exist.
#[derive(Clone, Debug)]
pub(crate) struct DerivedFile {
    pub(crate) path: PathBuf,
    pub(super) root: Arc<DerivedRoot>,
    pub(super) shared: Option<Arc<SharedLog>>,
}

impl DerivedFile {
    pub(crate) fn open(&self) -> io::Result<DerivedReader> {
        let file = CheckedFile::open(&self.path)?;
        Ok(DerivedReader { file, root: Arc::clone(&self.root), position: 0 })
    }

    /// Starts writing the file under a temporary name. The caller must hold the [`lock`].
    pub(crate) fn create(&self) -> io::Result<DerivedWriter> {
        let (part, file) = PartialFile::create(self.path.with_extension("part"))?;
        Ok(DerivedWriter { target: self.clone(), part, file, frame: Vec::new(), frames: 0 })
    }

    pub(crate) fn remove(&self) {
        CheckedFile::remove(&self.path);
    }
}

pub(crate) struct DerivedWriter {
    target: DerivedFile,
    part: PartialFile,
    file: File,
    frame: Vec<u8>,
    frames: u64,
}

impl DerivedWriter {
    /// Syncs and renames the file, so that a crash leaves all of it or nothing. Returns its length.
    pub(crate) fn commit(mut self) -> io::Result<u64> {
        self.write_frame()?;
        self.part.commit(&self.target.path)
    }

    fn write_frame(&mut self) -> io::Result<()> {
        let Some((key, _)) = &self.target.root.secret else { return Ok(()) };
        let (mut nonce, mut frame) = ([0; NONCE_LEN], std::mem::take(&mut self.frame));
        getrandom::fill(&mut nonce).map_err(|error| io::Error::other(error.to_string()))?;
        let (unique, number) = (Nonce::assume_unique_for_key(nonce), self.frames.to_le_bytes());
        let sealed = key.seal_in_place_append_tag(unique, Aad::from(number), &mut frame);
        sealed.expect("a frame is far below the 64 GiB limit of GCM");
        self.frames += 1;
        self.file.write_all(&[&nonce[..], &frame].concat())
    }
}

impl Write for DerivedWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.target.root.is_encrypted() {
            return self.file.write(bytes);
        }
        if self.frame.len() == FRAME_BYTES {
            self.write_frame()?;
        }
        let taken = bytes.len().min(FRAME_BYTES - self.frame.len());
        self.frame.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Clone)]
pub(crate) struct DerivedReader {
    pub(crate) file: CheckedFile,
    root: Arc<DerivedRoot>,
    position: u64,
}

impl DerivedReader {
    /// Returns the reader of a file that is not encrypted.
    pub(crate) fn plain(file: CheckedFile) -> Self {
        Self { file, root: DerivedRoot::shared("".as_ref()), position: 0 }
    }
}

impl Read for DerivedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = match &self.root.secret {
            None => {
                let bytes = self.file.read(self.position..self.position + buffer.len() as u64)?;
                (&*bytes).read(buffer)?
            }
            Some(_) if self.position >= self.len() => 0,
            Some((key, _)) => {
                let (number, stored) =
                    (self.position / FRAME_BYTES as u64, STORED_FRAME_BYTES as u64);
                let mut frame = self.file.read(number * stored..(number + 1) * stored)?.to_vec();
                let skip = usize::try_from(self.position % FRAME_BYTES as u64)
                    .map_err(io::Error::other)?;
                let opened = frame.split_first_chunk_mut().and_then(|(nonce, sealed)| {
                    let nonce = Nonce::assume_unique_for_key(*nonce);
                    key.open_in_place(nonce, Aad::from(number.to_le_bytes()), sealed)
                        .ok()?
                        .get(skip..)
                });
                opened.ok_or(io::ErrorKind::InvalidData)?.read(buffer)?
            }
        };
        self.position += len as u64;
        Ok(len)
    }
}

impl Length for DerivedReader {
    fn len(&self) -> u64 {
        let stored = self.file.size();
        let frames =
            if self.root.is_encrypted() { stored.div_ceil(STORED_FRAME_BYTES as u64) } else { 0 };
        stored.saturating_sub(frames * OVERHEAD_BYTES as u64)
    }
}

impl ChunkReader for DerivedReader {
    type T = BufReader<Self>;

    fn get_read(&self, position: u64) -> Result<Self::T, ParquetError> {
        Ok(BufReader::with_capacity(FRAME_BYTES, Self { position, ..self.clone() }))
    }

    fn get_bytes(&self, position: u64, len: usize) -> Result<Bytes, ParquetError> {
        if !self.root.is_encrypted() && position + len as u64 <= self.len() {
            return Ok(self.file.read(position..position + len as u64)?);
        }
        let mut bytes = vec![0; len];
        Self { position, ..self.clone() }.read_exact(&mut bytes)?;
        Ok(bytes.into())
    }
}

/// Removes this process's cache files of encrypted logs. Call it before exiting, because running tasks keep them open.
pub fn remove_encrypted_files() {
    for path in ENCRYPTED.read(Clone::clone) {
        fs::remove_dir_all(path).ok(); // The next process tries again.
    }
}

/// Lists a directory. A missing directory is empty.
pub(crate) fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Creates a directory that only its owner can access, and takes its exclusive lock. Returns `None` if the lock is held.
pub(crate) fn lock(folder: &Path) -> io::Result<Option<File>> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let file =
        OpenOptions::new().create(true).truncate(false).write(true).open(folder.join(LOCK))?;
    Ok(file.try_lock().is_ok().then_some(file))
}

/// Returns the number of bytes that the subdirectories of `folder` may still grow by, in total.
pub(super) fn room(folder: &Path) -> u64 {
    let files = entries(folder).flat_map(|folder| entries(&folder));
    let bytes = files.filter_map(|file| file.metadata().ok()).map(|file| file.len());
    COPIES_BYTES_MAX.saturating_sub(bytes.sum())
}

/// Removes the subdirectories of `folder` whose names are obsolete.
pub(crate) fn remove_folders(folder: &Path, is_obsolete: impl Fn(&str) -> bool) {
    for path in entries(folder) {
        if path.file_name().and_then(|name| name.to_str()).is_some_and(&is_obsolete) {
            fs::remove_dir_all(path).ok(); // The next cleanup tries again.
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encrypted_file_has_no_plaintext_and_lasts_as_long_as_its_key() {
        let cache = tempfile::tempdir().unwrap();
        let root = DerivedRoot::encrypted(cache.path()).unwrap();
        let file = DerivedFile { path: root.path.join("a"), root, shared: None };
        for len in [0, FRAME_BYTES, 3 * FRAME_BYTES + 5] {
            let text = &"secret ".repeat(len).into_bytes()[..len];
            let mut writer = file.create().unwrap();
            writer.write_all(text).unwrap();
            writer.commit().unwrap();
            let reader = file.open().unwrap();
            assert_eq!(reader.len(), len as u64);
            assert_eq!(reader.get_bytes(len as u64 / 2, len - len / 2).unwrap(), text[len / 2..]);
            assert!(!fs::read(&file.path).unwrap().windows(6).any(|it| it == b"secret"));
        }
        let abandoned = cache.path().join("encrypted/abandoned");
        fs::create_dir(&abandoned).unwrap();
        drop(DerivedRoot::encrypted(cache.path()).unwrap());
        assert!(file.path.exists() && !abandoned.exists());
        drop(file);
        assert_eq!(entries(&cache.path().join("encrypted")).count(), 0);
    }
}
