//! Scrubbing: rereads the local closed segments to find corruption before a reader does.

mod checksums;
mod healing;

use pyralog_runtime::buffer::Slice;
use pyralog_runtime::file;
use pyralog_runtime::yield_if_needed;

use super::tree::roots::{leaf_of, read_root};
use super::{Partition, PartitionFiles, PartitionShell};
use crate::checkpoint::{CORRUPT_RANGES_NAME, encode_damages};
use crate::ids::Offset;
use crate::index::Index;
use crate::merkle::{SegmentFold, SegmentRoot};
use crate::partition::{ClosedSegment, PartitionPhase, ReadError};
use crate::rate_limit::BackgroundRateLimiter;
use crate::recovery::CorruptRange;
use crate::recovery::scan::{Scan, ScanEvent};
use crate::recovery_file::Window;
use crate::segment::{FilePosition, segment_name};
use crate::stored::StoredFile;
pub use checksums::Checksums;
pub use healing::ReplicaReadFn;
pub(super) use healing::push_all;

/// The result of one scrubbing pass over the closed segments of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubReport {
    /// The number of segments that were read.
    pub segments: u64,
    /// The number of bytes that were read.
    pub bytes: u64,
    /// All corruption that the pass found, in file order, including corruption that was already known.
    pub corrupt_ranges: Vec<CorruptRange>,
    /// The number of corrupt records that were not known before this pass.
    pub new_records: u64,
}

/// The result of scrubbing one segment.
struct SegmentScrubResult {
    bytes: u64,
    corrupt_ranges: Vec<CorruptRange>,
    /// Whether the segment passes its checksums but does not match its Merkle root.
    root_mismatch: bool,
}

impl Partition {
    /// Verifies every local closed segment, oldest first, throttled by `pace`. It checks commit marks, batch headers
    /// and batch bodies. If the log has proofs, the batch hashes must also match the segment's Merkle root. New
    /// corruption is logged once, and is reported to readers even after a restart. If a corrupt segment has a copy in
    /// the object store, later reads use that copy. A segment that cannot be read is reported as entirely corrupt, but
    /// readers still try to read it. Does nothing for an in-memory partition. The future may be dropped at any time.
    ///
    /// # Errors
    /// Fails if the partition closes before the pass completes.
    pub fn scrub<'a>(
        &'a self,
        pace: &'a BackgroundRateLimiter,
    ) -> crate::Boxed<'a, Result<ScrubReport, ReadError>> {
        Box::pin(async move {
            let shell = &*self.shell;
            let mut scrubbed = ScrubReport::default();
            let Some(files) = &shell.files else { return Ok(scrubbed) };
            let mut last = None;
            while let Some(closed) = shell.closed_after(last) {
                last = Some(closed.base);
                shell.check_serving()?;
                if shell.is_in_store_only(files, &closed) {
                    continue;
                }
                let segment = shell.scrub_segment(files, &closed, pace).await;
                if !shell.has_closed_segment(&closed) {
                    continue; // The segment was deleted or replaced during the read.
                }
                match segment {
                    Ok(Some(mut segment)) => {
                        if segment.root_mismatch {
                            segment.corrupt_ranges =
                                self.find_altered(files, &closed, pace).await?;
                        }
                        scrubbed.segments += 1;
                        scrubbed.bytes += segment.bytes;
                        let known = shell.machine.borrow().damages().len();
                        for damage in segment.corrupt_ranges {
                            scrubbed.new_records += shell.record_found_corruption(&damage);
                            scrubbed.corrupt_ranges.push(damage);
                        }
                        if shell.machine.borrow().damages().len() > known {
                            shell.persist_corrupt_ranges(files).await;
                        }
                        if shell.can_repair_from_store(files, None) {
                            self.shell.repair_from_store(None).await;
                        }
                    }
                    Ok(None) => {}
                    Err(ReadError::Closed) => return Err(ReadError::Closed),
                    Err(error) => {
                        scrubbed.corrupt_ranges.push(shell.unreadable(&closed, &error));
                        let hurt = error.is_local_disk_error().then_some(closed.base);
                        if shell.can_repair_from_store(files, hurt) {
                            self.shell.repair_from_store(hurt).await;
                        }
                    }
                }
            }
            Ok(scrubbed)
        })
    }

    /// Returns the batches of a segment that do not match the Merkle tree although their checksums are valid. Such
    /// batches were altered, and their checksums were recomputed.
    async fn find_altered(
        &self,
        files: &PartitionFiles,
        closed: &ClosedSegment,
        pace: &BackgroundRateLimiter,
    ) -> Result<Vec<CorruptRange>, ReadError> {
        let shell = &*self.shell;
        let (log, partition, segment) = (shell.log, shell.partition, closed.base);
        let _reading = files.readers.reading(closed.base);
        let file = StoredFile::open(&files.dir.join(segment_name(closed.base))).await?;
        let (mut window, mut scan) = (Window::default(), Scan::new(shell.scan_input_for(closed)));
        let (mut events, mut altered) = (Vec::new(), Vec::new());
        while let Ok(need) = scan.need() {
            let before = window.read_bytes;
            let bytes = window.fetch(&file, need.position, need.len).await?;
            pace.take(window.read_bytes - before).await;
            shell.check_serving()?;
            scan.supply(&bytes, &mut events);
            for event in events.drain(..) {
                let ScanEvent::Batch { header, position } = event else { continue };
                let end = position.plus(header.total_len() as u64);
                let leaf = leaf_of(&bytes, need, position, shell.config.key.as_ref()).await;
                let Some((leaf, offsets)) = leaf else { continue };
                match self.altered(leaf, offsets, segment, position..end).await {
                    Ok(damage) => altered.extend(damage),
                    Err(error) => {
                        tracing::error!(%log, %partition, %segment, %error, "a segment does not match its Merkle root, and the tree cannot identify the altered records");
                        return Ok(altered);
                    }
                }
            }
        }
        if altered.is_empty() {
            self.rewrite_incorrect_root(files, closed).await;
        } else {
            tracing::error!(%log, %partition, %segment, batches = altered.len(), "records have valid checksums but do not match the Merkle tree: they were altered");
        }
        Ok(altered)
    }
}

impl PartitionShell {
    /// Returns the first closed segment after the one with base offset `last`.
    fn closed_after(&self, last: Option<Offset>) -> Option<ClosedSegment> {
        let machine = self.machine.borrow();
        machine.closed().iter().find(|closed| last.is_none_or(|last| closed.base > last)).copied()
    }

    pub(super) fn is_in_store_only(&self, files: &PartitionFiles, closed: &ClosedSegment) -> bool {
        !matches!(self.remote_of(files, closed), Ok(None))
    }

    fn check_serving(&self) -> Result<(), ReadError> {
        match self.machine.borrow().phase() {
            PartitionPhase::Closing | PartitionPhase::Closed => Err(ReadError::Closed),
            PartitionPhase::Open | PartitionPhase::Poisoned(_) | PartitionPhase::DiskFull(..) => {
                Ok(())
            }
        }
    }

    /// Reads and verifies one segment on disk. Returns `None` if compaction has replaced it.
    async fn scrub_segment(
        &self,
        files: &PartitionFiles,
        closed: &ClosedSegment,
        pace: &BackgroundRateLimiter,
    ) -> Result<Option<SegmentScrubResult>, ReadError> {
        let _reading = files.readers.reading(closed.base);
        let Some(file) = self.open_segment_file(files, closed).await? else { return Ok(None) };
        let mut window = Window::default();
        let fetch = async |position: FilePosition, len: usize| {
            let before = window.read_bytes;
            let bytes = window.fetch(&file, position, len).await?;
            pace.take(window.read_bytes - before).await;
            self.check_serving()?;
            Ok(bytes)
        };
        let root = match &self.tree {
            Some(_) => read_root(&files.dir, closed).await,
            None => None,
        };
        let mut fold = root.as_ref().map(|root| SegmentFold::new(root.batches.start));
        let (index, corrupt_ranges) = self.scan_closed(closed, fold.as_mut(), fetch).await?;
        let is_other = |(root, fold): (SegmentRoot, SegmentFold)| {
            (fold.node(), fold.next()) != (root.node, root.batches.end)
        };
        let is_whole = corrupt_ranges.is_empty() && index.end_offset() == closed.end;
        let root_mismatch = is_whole && root.zip(fold).is_some_and(is_other);
        Ok(Some(SegmentScrubResult { bytes: window.read_bytes, corrupt_ranges, root_mismatch }))
    }

    /// Scans a whole closed segment through `fetch`, and returns its index and its corrupt ranges. The hashes of its
    /// batches are added to `fold`.
    pub(super) async fn scan_closed(
        &self,
        closed: &ClosedSegment,
        mut fold: Option<&mut SegmentFold>,
        mut fetch: impl AsyncFnMut(FilePosition, usize) -> Result<Slice, ReadError>,
    ) -> Result<(Index, Vec<CorruptRange>), ReadError> {
        let mut scan = Scan::new(self.scan_input_for(closed));
        let (mut index, mut damages) = (Index::new(closed.base), Vec::new());
        let mut events = Vec::new();
        while let Ok(need) = scan.need() {
            let bytes = fetch(need.position, need.len).await?;
            scan.supply(&bytes, &mut events);
            for event in events.drain(..) {
                match event {
                    ScanEvent::Batch { header, position } => {
                        index.observe(&header, position);
                        if let Some(fold) = &mut fold
                            && let Some((leaf, _)) =
                                leaf_of(&bytes, need, position, self.config.key.as_ref()).await
                        {
                            fold.push(leaf);
                        }
                    }
                    ScanEvent::Corrupt(damage) => damages.push(damage),
                    ScanEvent::Truncated(_) => {}
                }
            }
            yield_if_needed().await;
        }
        Ok((index, damages))
    }

    /// Records and logs a corrupt range, unless it is already known. Returns the number of newly corrupt records.
    fn record_found_corruption(&self, damage: &CorruptRange) -> u64 {
        let mut machine = self.machine.borrow_mut();
        let covers = |known: &CorruptRange| {
            known.segment == damage.segment
                && known.offsets.start <= damage.offsets.start
                && damage.offsets.end <= known.offsets.end
                && (!damage.offsets.is_empty() || known == damage)
        };
        if machine.damages().iter().any(covers) {
            return 0;
        }
        tracing::error!(log = %self.log, partition = %self.partition, %damage, "scrubbing found corrupt records");
        machine.record_corruption(damage.clone());
        damage.offsets.end.since(damage.offsets.start)
    }

    /// Persists the list of corrupt ranges, because the next recovery does not read closed segments.
    pub(super) async fn persist_corrupt_ranges(&self, files: &PartitionFiles) {
        let turn = files.removing.take().await;
        let bytes = encode_damages(self.machine.borrow().damages());
        if let Err(error) =
            file::write_small_atomic(files.dir.join(CORRUPT_RANGES_NAME), bytes).await
        {
            tracing::warn!(log = %self.log, partition = %self.partition, %error, "cannot save the list of corrupt records; they will be found again after a restart");
        }
        drop(turn);
    }

    /// Logs that a segment cannot be read, and returns a corrupt range that covers the whole segment.
    fn unreadable(&self, closed: &ClosedSegment, error: &ReadError) -> CorruptRange {
        let (log, partition, segment) = (self.log, self.partition, closed.base);
        tracing::error!(%log, %partition, %segment, end = %closed.end, %error, "scrubbing cannot read a segment");
        CorruptRange {
            segment,
            positions: FilePosition::STREAM_START..closed.end_position,
            offsets: closed.base..closed.end,
        }
    }
}
