//! Encrypts spill files with a key that exists only in memory, because they may contain records of encrypted logs.
//!
//! The ciphertext is stored in `DataFusion`'s own temporary files, so `DataFusion` still limits and deletes them. Each frame is
//! `length u32 | ciphertext | tag`, and the frame number is the nonce.

use std::fs::OpenOptions;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use datafusion::error::Result;
use datafusion::execution::disk_manager::DiskManager;
use datafusion::execution::{SpillFile, SpillWriter, TempFileFactory};
use futures_util::{Stream, stream};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

/// The plaintext size of a frame in bytes, which equals the size of `DataFusion`'s reads.
const FRAME_BYTES: usize = 128 << 10;

/// A factory for encrypted spill files.
pub(crate) struct Encrypting(Arc<DiskManager>);

/// An encrypted spill file.
#[derive(Clone)]
struct File {
    stored: Arc<dyn SpillFile>,
    key: Arc<LessSafeKey>,
    /// The number of frames in the file. Its writers append one at a time.
    frames: Arc<AtomicU64>,
}

struct Writer {
    file: File,
    stored: Box<dyn SpillWriter>,
    frame: Vec<u8>,
}

impl Encrypting {
    pub(crate) fn new() -> Result<Self> {
        DiskManager::builder().build().map(|disk| Self(Arc::new(disk)))
    }
}

impl TempFileFactory for Encrypting {
    fn create_temp_file(&self, description: &str) -> Result<Arc<dyn SpillFile>> {
        let key = random_key()?;
        let stored = self.0.create_tmp_file(description)?;
        Ok(Arc::new(File { stored, key: Arc::new(key), frames: Arc::default() }))
    }
}

impl SpillFile for File {
    fn size(&self) -> Option<u64> {
        self.stored.size()
    }

    /// Reads the frames that have been flushed. The file may still be open for writing.
    fn read_stream(&self) -> Result<Pin<Box<dyn Stream<Item = Result<Bytes>> + Send>>> {
        let path: &Path = self.stored.path().expect("DataFusion's own files are on disk");
        let mut stored = BufReader::new(OpenOptions::new().read(true).open(path)?);
        let file = self.clone();
        let frames = (0..).map_while(move |number| {
            let is_written = number < file.frames.load(Ordering::Acquire);
            is_written.then(|| Ok(file.read_frame(&mut stored, number)?))
        });
        Ok(Box::pin(stream::iter(frames)))
    }

    fn open_writer(&self) -> Result<Box<dyn SpillWriter>> {
        Ok(Box::new(Writer {
            file: self.clone(),
            stored: self.stored.open_writer()?,
            frame: Vec::new(),
        }))
    }
}

impl File {
    fn read_frame(&self, stored: &mut impl Read, number: u64) -> io::Result<Bytes> {
        let mut len = [0; 4];
        stored.read_exact(&mut len)?;
        let mut frame = vec![0; (u32::from_le_bytes(len) as usize).min(2 * FRAME_BYTES)];
        stored.read_exact(&mut frame)?;
        let opened = self.key.open_in_place(nonce(number), Aad::empty(), &mut frame);
        let len = opened.map_err(|_| io::Error::other("a spill file is corrupt"))?.len();
        frame.truncate(len);
        Ok(frame.into())
    }
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.frame.len() == FRAME_BYTES {
            self.flush()?;
        }
        let taken = bytes.len().min(FRAME_BYTES - self.frame.len());
        self.frame.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut frame = std::mem::take(&mut self.frame);
        if frame.is_empty() {
            return Ok(());
        }
        let number = self.file.frames.load(Ordering::Acquire);
        let sealed =
            self.file.key.seal_in_place_append_tag(nonce(number), Aad::empty(), &mut frame);
        sealed.expect("a frame is far below the 64 GiB limit of GCM");
        let len = u32::try_from(frame.len()).expect("a frame is short");
        let written = self.stored.write_all(&[&len.to_le_bytes(), &frame[..]].concat());
        let written = written.and_then(|()| self.stored.flush());
        // Advance the frame number even after an error, because a nonce must never be reused.
        self.file.frames.store(number + 1, Ordering::Release);
        written
    }
}

impl SpillWriter for Writer {
    fn finish(&mut self) -> Result<()> {
        self.flush()?;
        self.stored.finish()
    }
}

/// Returns a new key, which must never be stored.
pub(crate) fn random_key() -> io::Result<LessSafeKey> {
    let mut key = [0; 32];
    getrandom::fill(&mut key).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).expect("an AES-256 key has 32 bytes")))
}

fn nonce(number: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..8].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, TryStreamExt};

    use super::*;

    #[test]
    fn a_spill_file_round_trips_and_stores_no_plaintext() {
        let factory = Encrypting::new().unwrap();
        let file = factory.create_temp_file("a test").unwrap();
        let text = "a secret ".repeat(FRAME_BYTES / 4);
        let mut writer = file.open_writer().unwrap();
        writer.write_all(text.as_bytes()).unwrap();
        writer.finish().unwrap();
        let frames: Vec<Bytes> =
            file.read_stream().unwrap().try_collect().now_or_never().unwrap().unwrap();
        assert_eq!((frames.len(), frames.concat()), (3, text.into_bytes()));
        let [folder] = &factory.0.temp_dir_paths()[..] else { panic!() };
        let stored =
            std::fs::read(folder.read_dir().unwrap().next().unwrap().unwrap().path()).unwrap();
        assert!(stored.len() > 2 * FRAME_BYTES && !stored.windows(6).any(|text| text == b"secret"));
    }
}
