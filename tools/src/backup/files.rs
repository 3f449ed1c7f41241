//! Batch files, which contain only consecutive sealed batches in the server's stored form.
//!
//! `logs/<log id>/<partition>/<first>-<next>.batches` is complete and immutable. `<first>.part` is being written; after
//! a crash it is reused up to its last complete batch. The progress is not stored separately, because the file names
//! and contents show what was copied.

use std::fs::{File, OpenOptions};
use std::io::{BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use pyralog_formats::hex::to_hex;
use pyralog_log::batch::{Batch, BatchHeader, HEADER_BYTES};
use pyralog_log::ids::Offset;
use pyralog_log::limits::LARGE_BATCH_BYTES_MAX;
use pyralog_runtime::file::blocking;
use pyralog_text::exit::Failure;

use super::manifest::BatchFile;
use crate::limits::READ_BYTES;

/// Returns the directory of a partition in a backup.
pub(crate) fn backup_partition_dir(dir: &Path, log: u64, partition: u32) -> PathBuf {
    dir.join("logs").join(log.to_string()).join(partition.to_string())
}

/// Returns the name of a complete batch file.
pub(crate) fn name(first: u64, next: u64) -> String {
    format!("{first:020}-{next:020}.batches")
}

/// Parses the offset range from the name of a complete batch file.
pub(super) fn parse_name(name: &str) -> Option<(u64, u64)> {
    parse_range(name, ".batches")
}

/// Parses a file name of the form `<first>-<next>` followed by `ending`.
pub(super) fn parse_range(name: &str, ending: &str) -> Option<(u64, u64)> {
    let (first, next) = name.strip_suffix(ending)?.split_once('-')?;
    let number = |text: &str| {
        let whole = text.len() == 20 && text.bytes().all(|byte| byte.is_ascii_digit());
        whole.then(|| text.parse().ok()).flatten()
    };
    Some((number(first)?, number(next)?))
}

/// Returns the name of a batch file that is still being written.
pub(super) fn part_name(first: u64) -> String {
    format!("{first:020}.part")
}

/// Reads and verifies the batches of a file in order.
pub(crate) struct BatchFileReader {
    path: PathBuf,
    file: BufReader<File>,
    bytes: Vec<u8>,
}

/// The result of reading the next batch from a file.
pub(crate) enum BatchReadResult<'a> {
    /// A valid batch.
    Batch(BatchHeader, &'a [u8]),
    /// The file ends at a batch boundary.
    End,
    /// The next bytes are not a valid batch, for the given reason.
    Broken(String),
}

impl BatchFileReader {
    /// Opens the batch file at `path`.
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        let file = OpenOptions::new()
            .read(true)
            .open(path)
            .map_err(|error| failed("read", path, &error))?;
        let file = BufReader::with_capacity(READ_BYTES, file);
        Ok(Self { path: path.to_owned(), file, bytes: Vec::new() })
    }

    /// Reads and verifies the next batch.
    pub(crate) fn next(&mut self) -> Result<BatchReadResult<'_>, Failure> {
        match self.fill(0, HEADER_BYTES)? {
            0 => return Ok(BatchReadResult::End),
            HEADER_BYTES => {}
            _ => {
                return Ok(BatchReadResult::Broken(
                    "the file ends in the middle of a batch".to_owned(),
                ));
            }
        }
        let total = match BatchHeader::parse(&self.bytes) {
            Ok(header) => header.total_len(),
            Err(error) => return Ok(BatchReadResult::Broken(error.to_string())),
        };
        assert!(total <= LARGE_BATCH_BYTES_MAX, "a parsed header is within the limit");
        if self.fill(HEADER_BYTES, total)? < total {
            return Ok(BatchReadResult::Broken(
                "the file ends in the middle of a batch".to_owned(),
            ));
        }
        match Batch::parse(&self.bytes).and_then(Batch::verify) {
            Ok(batch) if batch.header().header_crc != 0 => {
                Ok(BatchReadResult::Batch(*batch.header(), &self.bytes))
            }
            Ok(_) => Ok(BatchReadResult::Broken("the batch is not sealed".to_owned())),
            Err(error) => Ok(BatchReadResult::Broken(error.to_string())),
        }
    }

    /// Reads bytes `from..to` of the batch into the buffer. Returns the position reached, which is less than `to` if
    /// the file ends early.
    fn fill(&mut self, from: usize, to: usize) -> Result<usize, Failure> {
        self.bytes.resize(to, 0);
        let mut at = from;
        while at < to {
            match self.file.read(&mut self.bytes[at..to]) {
                Ok(0) => break,
                Ok(count) => at += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(failed("read", &self.path, &error)),
            }
        }
        Ok(at)
    }
}

/// A summary of a batch file, up to its end or its first error.
pub(super) struct BatchFileScan {
    pub(super) file: BatchFile,
    pub(super) last: Option<String>,
    pub(super) fault: Option<String>,
}

/// Scans and verifies a batch file whose first batch covers the offsets from `first`.
pub(super) fn walk(path: &Path, first: u64) -> Result<BatchFileScan, Failure> {
    walk_each(path, first, &mut |_, _| {})
}

/// Scans a batch file like `walk`, and calls `each` for every valid batch.
pub(super) fn walk_each(
    path: &Path,
    first: u64,
    each: &mut dyn FnMut(&BatchHeader, &[u8]),
) -> Result<BatchFileScan, Failure> {
    let mut gathered = BatchFileTotals::new(first);
    let mut batches = BatchFileReader::open(path)?;
    let fault = loop {
        match batches.next()? {
            BatchReadResult::End => break None,
            BatchReadResult::Broken(why) => break Some(why),
            BatchReadResult::Batch(header, bytes) => {
                if !continues(&header, gathered.next) {
                    break Some(format!(
                        "a batch starts at offset {}, but offset {} was expected",
                        header.owner.base_offset, gathered.next
                    ));
                }
                gathered.add_batch(&header, bytes);
                each(&header, bytes);
            }
        }
    };
    Ok(BatchFileScan { file: gathered.file(), last: gathered.last.clone(), fault })
}

/// Returns whether a batch directly follows a file that covers all offsets before `next`. A compacted batch may also
/// cover offsets before `next`, and so overlap the file. The records at those offsets were copied before compaction
/// removed them.
pub(super) fn continues(header: &BatchHeader, next: u64) -> bool {
    header.covered_from().get() <= next && next <= header.owner.base_offset.get()
}

/// The running totals and hash of the batches in a file.
#[derive(Debug)]
struct BatchFileTotals {
    first: u64,
    next: u64,
    bytes: u64,
    records: u64,
    hash: Box<blake3::Hasher>,
    last: Option<String>,
}

impl BatchFileTotals {
    fn new(first: u64) -> Self {
        let hash = Box::new(blake3::Hasher::new());
        Self { first, next: first, bytes: 0, records: 0, hash, last: None }
    }

    fn add_batch(&mut self, header: &BatchHeader, bytes: &[u8]) {
        self.next = header.next_offset().get();
        self.bytes += bytes.len() as u64;
        self.records += u64::from(header.record_count);
        self.hash.update(bytes);
        self.last = Some(to_hex(&bytes[..HEADER_BYTES]));
    }

    fn file(&self) -> BatchFile {
        let blake3 = self.hash.finalize().to_hex().to_string();
        BatchFile {
            first: self.first,
            next: self.next,
            bytes: self.bytes,
            records: self.records,
            blake3,
        }
    }
}

/// A batch file that is being written.
#[derive(Debug)]
pub(super) struct PartialBatchFile {
    directory: PathBuf,
    path: PathBuf,
    file: File,
    totals: BatchFileTotals,
}

impl PartialBatchFile {
    /// Creates a file whose first batch covers the offsets from `first`.
    pub(super) fn create(folder: &Path, first: u64) -> Result<Self, Failure> {
        let path = folder.join(part_name(first));
        let file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path);
        let file = file.map_err(|error| failed("write", &path, &error))?;
        Ok(Self { directory: folder.to_owned(), path, file, totals: BatchFileTotals::new(first) })
    }

    /// Reopens the file of an interrupted backup, and truncates it after its last complete batch.
    pub(super) fn resume(folder: &Path, first: u64) -> Result<Self, Failure> {
        let path = folder.join(part_name(first));
        let mut totals = BatchFileTotals::new(first);
        let mut batches = BatchFileReader::open(&path)?;
        while let BatchReadResult::Batch(header, bytes) = batches.next()? {
            if !continues(&header, totals.next) {
                break;
            }
            totals.add_batch(&header, bytes);
        }
        let file = OpenOptions::new().append(true).open(&path);
        let file = file.map_err(|error| failed("write", &path, &error))?;
        file.set_len(totals.bytes).map_err(|error| failed("write", &path, &error))?;
        Ok(Self { directory: folder.to_owned(), path, file, totals })
    }

    /// Returns the path of the file.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the first offset that the file covers.
    pub(super) const fn first(&self) -> u64 {
        self.totals.first
    }

    /// Returns the offset after the file's last record.
    pub(super) const fn next(&self) -> u64 {
        self.totals.next
    }

    /// Returns the header of the file's last batch, in hex.
    pub(super) fn last(&self) -> Option<&str> {
        self.totals.last.as_deref()
    }

    /// Returns the length of the file, in bytes.
    pub(super) const fn bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// Appends a batch to the file.
    pub(super) fn push(&mut self, header: &BatchHeader, bytes: &[u8]) -> Result<(), Failure> {
        self.file.write_all(bytes).map_err(|error| failed("write", &self.path, &error))?;
        self.totals.add_batch(header, bytes);
        Ok(())
    }

    /// Syncs the file and renames it to its final name. If the file is empty, deletes it and returns `None`.
    pub(super) fn finish(self) -> Result<Option<(BatchFile, String)>, Failure> {
        let write = |error: &std::io::Error| failed("write", &self.path, error);
        let Some(last) = self.totals.last.clone() else {
            return blocking::remove_file(&self.path).map_err(|error| write(&error)).map(|()| None);
        };
        let file = self.totals.file();
        self.file.sync_all().map_err(|error| write(&error))?;
        let named = self.directory.join(name(file.first, file.next));
        std::fs::rename(&self.path, named).map_err(|error| write(&error))?;
        blocking::sync_dir(&self.directory).map_err(|error| write(&error))?;
        Ok(Some((file, last)))
    }
}

/// Converts `raw` to an `Offset`, for messages and requests.
pub(super) const fn offset(raw: u64) -> Offset {
    Offset::new(raw)
}

/// Returns the error for a failed file operation.
pub(crate) fn failed(what: &str, path: &Path, error: &std::io::Error) -> Failure {
    let failure = Failure::failed(format!("cannot {what} {}: {error}", path.display()));
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => failure
            .hint("free some disk space and run the command again: it resumes where it stopped"),
        _ => failure,
    }
}
