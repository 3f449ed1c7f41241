//! Reads the partitions on a node's disk directly, while no process is running.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use pyralog_log::batch::Flags;
use pyralog_log::checkpoint::{CHECKPOINT_NAME, CORRUPT_RANGES_NAME};
use pyralog_log::inspect::{PartitionMetadataFiles, SegmentFileInfo, SegmentScanItem};
use pyralog_log::manifest::MANIFEST_NAME;
use pyralog_log::segment::compressed::SegmentReader;
use pyralog_log::segment::{SEGMENT_HEADER_BYTES, parse_segment_name, segment_name};
use pyralog_runtime::file::blocking;

use crate::history::{LogPartition, StoredBatch};

/// The directory that contains the partitions.
const LOGS: &str = "/data/logs";
/// The directory in which the server stores marker files for deleted logs. The server removes a deleted log's objects
/// before its local files, so the local files may still exist.
const DELETED: &str = "/data/tier";
/// The maximum number of bytes to read from a small file. No small file grows this large in a run.
pub(crate) const SMALL_FILE_BYTES_MAX: usize = 1 << 20;
/// The number of bytes to read from a segment at first. Segments are preallocated to full length, but most hold little
/// data.
const FIRST_BYTES: usize = 64 << 10;

/// Returns the directories of all partitions, except those of deleted logs.
pub(crate) fn partitions() -> Vec<(LogPartition, PathBuf)> {
    let deleted = blocking::list_dir(Path::new(DELETED)).unwrap_or_default();
    let is_deleted = |log: u64| deleted.iter().any(|it| it.name == format!("{log}.deleted"));
    let mut found = Vec::new();
    for log in numbers(Path::new(LOGS)).into_iter().filter(|log| !is_deleted(*log)) {
        let folder = Path::new(LOGS).join(log.to_string());
        found.extend(numbers(&folder).into_iter().filter_map(|partition| {
            let place = LogPartition { log, partition: u32::try_from(partition).ok()? };
            Some((place, folder.join(partition.to_string())))
        }));
    }
    found
}

/// Returns the newest segment of each partition. Later writes prove that the older segments are complete, but nothing
/// proves that yet for the end of the newest segment.
pub(crate) fn newest_segments() -> BTreeSet<PathBuf> {
    let newest = |(_, dir): (LogPartition, PathBuf)| {
        let entries = blocking::list_dir(&dir).unwrap_or_default();
        let base = entries.iter().filter_map(|entry| parse_segment_name(&entry.name)).max()?;
        Some(dir.join(segment_name(base)))
    };
    partitions().into_iter().filter_map(newest).collect()
}

/// A way in which a replica loses state while its node is down.
#[derive(Clone, Copy, Debug)]
pub enum StateLoss {
    /// The manifest is deleted.
    Manifest,
    /// All files are deleted.
    Files,
    /// The newest segment is truncated to this many bytes.
    SegmentEnd(usize),
}

impl StateLoss {
    /// Damages the replica in `dir`. The damage is durable.
    ///
    /// # Errors
    /// Fails if the directory is missing, or the disk has a fault.
    pub fn inflict(self, dir: &Path) -> std::io::Result<()> {
        let entries = blocking::list_dir(dir)?;
        if let Self::SegmentEnd(len) = self {
            let newest = entries.iter().filter_map(|entry| parse_segment_name(&entry.name)).max();
            let Some(path) = newest.map(|base| dir.join(segment_name(base))) else { return Ok(()) };
            return blocking::write_atomic(
                &path,
                "shortened.tmp",
                &blocking::read_start(&path, len)?,
            );
        }
        for entry in entries.iter().filter(|entry| !entry.is_dir) {
            if matches!(self, Self::Files) || entry.name == MANIFEST_NAME {
                blocking::remove_file(&dir.join(&entry.name))?;
            }
        }
        blocking::sync_dir(dir)
    }
}

/// Returns the numeric entry names of a directory, in ascending order.
fn numbers(folder: &Path) -> Vec<u64> {
    let entries = blocking::list_dir(folder).unwrap_or_default().into_iter();
    let mut found: Vec<u64> = entries.filter_map(|entry| entry.name.parse().ok()).collect();
    found.sort_unstable();
    found
}

/// Returns the batches in a partition's directory as the next recovery will find them, excluding batches that
/// compaction has rewritten or replaced with a placeholder.
pub(crate) fn batches(dir: &Path) -> Vec<StoredBatch> {
    let small = |name| blocking::read_start(&dir.join(name), SMALL_FILE_BYTES_MAX).ok();
    let [checkpoint, damaged, manifest] =
        [CHECKPOINT_NAME, CORRUPT_RANGES_NAME, MANIFEST_NAME].map(small);
    let facts = PartitionMetadataFiles::read(
        checkpoint.as_deref(),
        damaged.as_deref(),
        manifest.as_deref(),
    );
    let entries = blocking::list_dir(dir).unwrap_or_default();
    let named = entries.iter().filter_map(|it| Some((parse_segment_name(&it.name)?, it.len)));
    let mut segments: Vec<_> = named.filter(|(base, _)| !facts.is_merged(*base)).collect();
    segments.sort_unstable();
    let nexts = segments.iter().skip(1).map(|(base, _)| Some(*base)).chain([None]);
    let mut batches = Vec::new();
    for ((base, len), next) in segments.iter().zip(nexts) {
        let found = SegmentFileInfo { base: *base, len: *len, next };
        read_segment(&dir.join(segment_name(*base)), found, &facts, &mut batches);
    }
    batches
}

/// Returns the plain bytes of a file that starts with `front`, if it is compressed.
fn expanded(front: &[u8], whole: impl FnOnce() -> Vec<u8>) -> Option<Vec<u8>> {
    // A plain segment starts with a commit mark, or with zeros.
    front
        .get(SEGMENT_HEADER_BYTES..)
        .filter(|it| !it.starts_with(b"PYM1") && !it.starts_with(&[0; 4]))?;
    let mut file = SegmentReader::new(std::io::Cursor::new(whole())).ok()?;
    let mut plain = vec![0; usize::try_from(file.table()?.plain_len()).ok()?];
    file.read(0, &mut plain).ok().map(|_| plain)
}

fn read_segment(
    path: &Path,
    found: SegmentFileInfo,
    facts: &PartitionMetadataFiles,
    batches: &mut Vec<StoredBatch>,
) {
    let read = |most| blocking::read_start(path, most).unwrap_or_default();
    let mut bytes = read(FIRST_BYTES);
    let found = match expanded(&bytes, || read(usize::try_from(found.len).unwrap_or(usize::MAX))) {
        Some(plain) => {
            bytes = plain;
            SegmentFileInfo { len: bytes.len() as u64, ..found }
        }
        None => found,
    };
    let mut scan = facts.scan(found, &bytes[..SEGMENT_HEADER_BYTES.min(bytes.len())], None);
    while let Some(need) = scan.need() {
        let [start, end] = [need.start, need.end.min(found.len)]
            .map(|at| usize::try_from(at).expect("a segment fits in the simulation's memory"));
        if end > bytes.len() {
            bytes = read(end.next_power_of_two());
        }
        let end = end.min(bytes.len());
        scan.supply(&bytes[start.min(end)..end], &mut |seen| {
            if let SegmentScanItem::Batch { header, .. } = seen
                && (header.removed, header.gap_before) == (0, 0)
                && (header.outcome().is_some() || !header.flags.contains(Flags::CONTROL))
            {
                batches.push(StoredBatch {
                    epoch: header.owner.epoch.get(),
                    base: header.owner.base_offset.get(),
                    end: header.next_offset().get(),
                    first_id: header.owner.scarab_base,
                    checksum: u64::from(header.header_crc) << 32 | u64::from(header.body_crc),
                });
            }
        });
    }
}
