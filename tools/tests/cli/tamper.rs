//! Helpers that tamper with the server's files like an attacker who knows the format and recomputes the checksums. Only
//! proofs detect these changes.

use std::fs::OpenOptions;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use pyralog_log::batch::{BatchHeader, HEADER_BYTES};

/// The size of a commit mark in bytes, which is also the alignment unit within segments.
const LINE: usize = 64;

/// Returns the segment files of a partition, sorted by base offset.
pub(crate) fn segments(data: &Path, log: u64, partition: u32) -> Vec<PathBuf> {
    let folder = data.join(format!("logs/{log}/{partition}"));
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut found: Vec<PathBuf> =
        entries.filter(|path| path.extension().is_some_and(|end| end == "seg")).collect();
    found.sort();
    found
}

/// Recursively copies a directory to a path that does not exist yet. Counter files are sparse, so only their length is
/// copied.
pub(crate) fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &target);
            continue;
        }
        let metadata = std::fs::metadata(&path).unwrap();
        if metadata.blocks() == 0 {
            let file = OpenOptions::new().write(true).create_new(true).open(target).unwrap();
            file.set_len(metadata.len()).unwrap();
        } else {
            std::fs::copy(&path, &target).unwrap();
        }
    }
}

/// Replaces the directory `to` with its earlier copy `copied`.
pub(crate) fn put_back(copied: &Path, to: &Path) {
    std::fs::remove_dir_all(to).unwrap();
    copy(copied, to);
}

/// The contents of a segment file, loaded into memory.
pub(crate) struct Segment {
    path: PathBuf,
    bytes: Vec<u8>,
}

impl Segment {
    pub(crate) fn open(path: &Path) -> Self {
        Self { path: path.to_owned(), bytes: std::fs::read(path).unwrap() }
    }

    /// Returns the byte ranges of the batches, in order.
    fn batches(&self) -> Vec<Range<usize>> {
        let lines = (0..self.bytes.len() / LINE).map(|line| line * LINE);
        let batch =
            |at: usize| Some(at..at + BatchHeader::parse(&self.bytes[at..]).ok()?.total_len());
        lines.filter_map(batch).collect()
    }

    /// Returns the offsets and the byte range of the batch that contains `wanted`.
    fn find_batch_containing(&self, wanted: &[u8]) -> (Range<u64>, Range<usize>) {
        let found = self.bytes.windows(wanted.len()).position(|bytes| bytes == wanted);
        let at = found.expect("it is in the segment");
        let place = self.batches().into_iter().find(|place| place.contains(&at)).unwrap();
        let header = BatchHeader::parse(&self.bytes[place.start..]).unwrap();
        (header.owner.base_offset.get()..header.next_offset().get(), place)
    }

    /// Overwrites `what` with `with`, which must have the same length, and recomputes every checksum. Returns the
    /// offsets of the batch.
    pub(crate) fn alter(&mut self, what: &[u8], with: &[u8]) -> Range<u64> {
        assert_eq!(what.len(), with.len());
        let (offsets, place) = self.find_batch_containing(what);
        let at = self.bytes.windows(what.len()).position(|bytes| bytes == what).unwrap();
        self.bytes[at..at + with.len()].copy_from_slice(with);
        self.repair(&place);
        offsets
    }

    /// Swaps the records of two batches of equal length. Each batch keeps its position and its offsets.
    pub(crate) fn exchange(&mut self, one: &[u8], other: &[u8]) -> Range<u64> {
        let ((first, a), (second, b)) =
            (self.find_batch_containing(one), self.find_batch_containing(other));
        assert_eq!((a.len(), first.end), (b.len(), second.start), "neighbours of one length");
        for (left, right) in (a.start + LINE..a.end).zip(b.start + LINE..b.end) {
            self.bytes.swap(left, right);
        }
        self.repair(&a);
        self.repair(&b);
        first.start..second.end
    }

    /// Finds the batch that contains `before`, and truncates the segment before that batch's write group. Returns the
    /// first offset of that batch.
    pub(crate) fn truncate_before_batch(&mut self, before: &[u8]) -> u64 {
        let (offsets, place) = self.find_batch_containing(before);
        let mark = self.mark_of(&place);
        self.bytes[mark..].fill(0);
        offsets.start
    }

    /// Recomputes the checksums of a batch and of its write group.
    fn repair(&mut self, batch: &Range<usize>) {
        let body_len = number(&self.bytes, batch.start + 72);
        let body = crc32c(&self.bytes[batch.start + 68..batch.start + HEADER_BYTES + body_len]);
        self.put(batch.start + 64, body);
        let header = crc32c(&self.bytes[batch.start + 8..batch.start + HEADER_BYTES]);
        self.put(batch.start + 4, header);
        let mark = self.mark_of(batch);
        let group = mark + LINE..mark + LINE + number(&self.bytes, mark + 24);
        let within = self.batches().into_iter().filter(|place| group.contains(&place.start));
        let headers: Vec<u8> = within
            .flat_map(|place| self.bytes[place.start..place.start + HEADER_BYTES].to_vec())
            .collect();
        let headers = crc32c(&headers);
        self.put(mark + 28, headers);
        let own = crc32c(&self.bytes[mark + 8..mark + LINE]);
        self.put(mark + 4, own);
    }

    /// Returns the byte position of the commit mark of a batch's write group.
    fn mark_of(&self, batch: &Range<usize>) -> usize {
        let lines = (0..batch.start).rev().filter(|at| at % LINE == 0);
        let covers = |at: &usize| {
            self.bytes[*at..].starts_with(b"PYM1")
                && at + LINE + number(&self.bytes, at + 24) > batch.start
        };
        lines.into_iter().find(covers).expect("every batch is in a group")
    }

    fn put(&mut self, at: usize, value: u32) {
        self.bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn write(self) {
        std::fs::write(self.path, self.bytes).unwrap();
    }
}

fn number(bytes: &[u8], at: usize) -> usize {
    u32::from_le_bytes(*bytes[at..].first_chunk().unwrap()) as usize
}

/// Computes CRC32C bit by bit, which is fast enough for the small segments of these tests.
fn crc32c(bytes: &[u8]) -> u32 {
    let step = |crc: u32, _| crc >> 1 ^ (0x82f6_3b78 & (crc & 1).wrapping_neg());
    let byte = |crc: u32, byte: &u8| (0..8).fold(crc ^ u32::from(*byte), step);
    !bytes.iter().fold(u32::MAX, byte)
}
