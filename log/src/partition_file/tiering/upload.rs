//! Uploads one segment to the object store. The segment is read once, and is verified and hashed as it is sent.

use std::path::Path;

use pyralog_runtime::buffer::Slice;
use pyralog_runtime::file::DirectFile;
use pyralog_runtime::yield_if_needed;

use super::{PartitionFiles, PartitionShell, RemoteSegment, TierError};
use crate::index::Index;
use crate::limits::READ_BYTES_MAX;
use crate::manifest::Manifest;
use crate::partition::ClosedSegment;
use crate::rate_limit::BackgroundRateLimiter;
use crate::recovery::CorruptRange;
use crate::recovery::scan::{Scan, ScanEvent};
use crate::remote::{Operation, Upload};
use crate::segment::compressed::BlockTable;
use crate::segment::{SEGMENT_HEADER_BYTES, SegmentHeader, segment_name};
use crate::stored::{DecodedBlocks, StoredFile};
use crate::tier::{ObjectName, Tier};

/// A reader for the verification scan of a segment file. It reads and uploads every byte from start to end, even if the
/// scan requests only some ranges.
struct SegmentUploader<'a> {
    file: &'a DirectFile,
    key: &'a str,
    tier: &'a Tier,
    limiter: &'a BackgroundRateLimiter,
    upload: Box<dyn Upload>,
    hasher: blake3::Hasher,
    /// The length of the object, in bytes.
    end: u64,
    /// The number of bytes uploaded so far.
    sent: u64,
    /// The position and the bytes of the last read.
    window: (u64, Slice),
}

impl SegmentUploader<'_> {
    /// Returns `len` bytes at `position`, or fewer at the end of the object. `position` must not be before the current
    /// window.
    async fn fetch(&mut self, position: u64, len: usize) -> Result<Slice, TierError> {
        let len = len.min(usize::try_from(self.end - position).unwrap_or(usize::MAX));
        let is_held = |(start, bytes): &(u64, Slice)| {
            *start <= position && position + len as u64 <= start + bytes.len() as u64
        };
        if !is_held(&self.window) {
            let wanted = len.max(READ_BYTES_MAX);
            let wanted = wanted.min(usize::try_from(self.end - position).unwrap_or(usize::MAX));
            self.limiter.take(wanted as u64).await;
            let bytes = self.file.read(position, wanted).await?;
            self.window = (position, bytes);
            self.send().await?;
        }
        let (start, bytes) = &self.window;
        let at = usize::try_from(position - start).expect("the position is inside the window");
        Ok(bytes.slice(at..bytes.len().min(at + len)))
    }

    /// Uploads the bytes of the window that have not been uploaded yet.
    async fn send(&mut self) -> Result<(), TierError> {
        let (start, bytes) = self.window.clone();
        // After a gap, the file is too short, and the upload stays incomplete.
        let new = self
            .sent
            .checked_sub(start)
            .and_then(|it| usize::try_from(it).ok())
            .unwrap_or(usize::MAX);
        for part in bytes.get(new..).unwrap_or_default().chunks(READ_BYTES_MAX) {
            self.hasher.update(part);
            let written = self.upload.write(part.to_vec());
            self.tier.timed_request(Operation::Write, self.key, written).await?;
            self.sent += part.len() as u64;
            yield_if_needed().await;
        }
        Ok(())
    }
}

impl PartitionShell {
    /// Uploads a closed segment and its index, and records the object in the manifest. If the segment is corrupt, the
    /// corruption is recorded and the segment stays local.
    pub(super) async fn upload(
        &self,
        files: &PartitionFiles,
        tier: &Tier,
        limiter: &BackgroundRateLimiter,
        closed: &ClosedSegment,
    ) -> Result<(), TierError> {
        let ClosedSegment { base, end, .. } = *closed;
        self.machine.borrow().assert_durably_committed(end);
        let has_aborted = self.machine.borrow().transactions().has_aborted(&(base..end));
        assert!(!has_aborted, "readers of the object {base}..{end} would see aborted records");
        let _reading = files.readers.reading(base);
        match self.send(&files.dir.join(segment_name(base)), tier, limiter, closed).await? {
            Some(remote) => self.note_uploaded(files, closed, remote).await,
            None => Ok(()),
        }
    }

    /// Uploads the segment at `path` and its index. Returns the object, or `None` if the segment is corrupt.
    pub(super) async fn send(
        &self,
        path: &Path,
        tier: &Tier,
        limiter: &BackgroundRateLimiter,
        closed: &ClosedSegment,
    ) -> Result<Option<RemoteSegment>, TierError> {
        let prefix = tier.prefix(self.log, self.partition);
        let ClosedSegment { base, end, generation, .. } = *closed;
        let name = ObjectName { base, end, generation, epoch: self.object_epoch() };
        let key = name.segment(&prefix);
        let StoredFile { file, table, .. } = StoredFile::open(path).await?;
        let len = table.as_ref().map_or(closed.end_position.get(), BlockTable::file_len);
        let upload = tier.timed_request(Operation::Put, &key, tier.store().put(&key)).await?;
        let mut sending = SegmentUploader {
            file: &file,
            key: &key,
            tier,
            limiter,
            upload,
            hasher: blake3::Hasher::new(),
            end: len,
            sent: 0,
            window: (0, Slice::empty()),
        };
        let read = self.send_segment(&mut sending, closed, table.as_ref()).await;
        let SegmentUploader { upload, hasher, sent, .. } = sending;
        let index = match read {
            Ok(Ok(index)) if sent == len => index,
            Ok(sound) => {
                tier.timed_request(Operation::Abort, &key, upload.abort()).await?;
                self.block_corrupt_upload(closed, sound.err().unwrap_or_default());
                return Ok(None);
            }
            Err(error) => {
                // If the abort fails, the store's lifecycle rules or the sweep remove the uploaded parts.
                tier.timed_request(Operation::Abort, &key, upload.abort()).await.ok();
                return Err(error);
            }
        };
        tier.timed_request(Operation::Finish, &key, upload.finish()).await?;
        self.verify_length(tier, &key, sent).await?;
        let indexed = self.upload_index(tier, &name.index(&prefix), index.encode(generation)).await;
        tier.count(|stats| {
            stats.uploads += 1;
            stats.uploaded_bytes += sent + indexed;
        });
        Ok(Some(RemoteSegment {
            base,
            end,
            generation,
            bytes: sent,
            append_max: closed.append_max,
            create_max: closed.time_max,
            hash: *hasher.finalize().as_bytes(),
            is_local: true,
            epoch: name.epoch,
        }))
    }

    /// Reads and uploads a whole segment. The inner error lists its corrupt ranges.
    async fn send_segment(
        &self,
        sending: &mut SegmentUploader<'_>,
        closed: &ClosedSegment,
        table: Option<&BlockTable>,
    ) -> Result<Result<Index, Vec<CorruptRange>>, TierError> {
        let block = sending.fetch(0, SEGMENT_HEADER_BYTES).await?;
        let header = SegmentHeader::decode(&block);
        let is_ours = header.is_some_and(|header| {
            header.generation == closed.generation && header.base_offset == Some(closed.base)
        });
        if !is_ours {
            return Ok(Err(Vec::new()));
        }
        let mut scan = Scan::new(self.scan_input_for(closed));
        let mut index = Index::new(closed.base);
        let mut events = Vec::new();
        let (mut damages, decoded) = (Vec::new(), DecodedBlocks::default());
        while let Ok(need) = scan.need() {
            let stored = async |position, len| sending.fetch(position, len).await;
            let bytes = decoded.read(table, (need.position.get(), need.len), stored).await?;
            scan.supply(&bytes, &mut events);
            for event in events.drain(..) {
                match event {
                    ScanEvent::Batch { header, position } => index.observe(&header, position),
                    ScanEvent::Corrupt(damage) => damages.push(damage),
                    ScanEvent::Truncated(_) => {}
                }
            }
            yield_if_needed().await;
        }
        while sending.sent < sending.end && damages.is_empty() {
            if sending.fetch(sending.sent, READ_BYTES_MAX).await?.is_empty() {
                break;
            }
        }
        let is_whole = damages.is_empty() && index.end_offset() == closed.end;
        Ok(if is_whole { Ok(index) } else { Err(damages) })
    }

    /// Records the corruption of a segment, which prevents its upload.
    fn block_corrupt_upload(&self, closed: &ClosedSegment, damages: Vec<CorruptRange>) {
        let log = self.log;
        let partition = self.partition;
        let segment = closed.base;
        tracing::error!(%log, %partition, %segment, ?damages, "a corrupt segment is not uploaded to the object store");
        let mut machine = self.machine.borrow_mut();
        if !machine.closed().contains(closed) {
            return; // The segment was deleted or replaced during the read.
        }
        let whole = || CorruptRange {
            segment,
            positions: closed.end_position..closed.end_position,
            offsets: closed.end..closed.end,
        };
        let damages = if damages.is_empty() { vec![whole()] } else { damages };
        for damage in damages {
            machine.record_corruption(damage);
        }
    }

    /// Uploads an index and returns its size in bytes. Returns zero if the upload failed, in which case the index is
    /// rebuilt when it is needed.
    async fn upload_index(&self, tier: &Tier, key: &str, bytes: Vec<u8>) -> u64 {
        let len = bytes.len() as u64;
        let sent = async {
            let mut upload = tier.timed_request(Operation::Put, key, tier.store().put(key)).await?;
            tier.timed_request(Operation::Write, key, upload.write(bytes)).await?;
            tier.timed_request(Operation::Finish, key, upload.finish()).await
        };
        match sent.await {
            Ok(()) => len,
            Err(error) => {
                tracing::warn!(%error, "cannot upload a segment index to the object store");
                0
            }
        }
    }

    /// Adds an uploaded object to the manifest. If the segment has since been deleted, the object is left for the
    /// sweep. In a replicated partition, the replicas must agree on the object first.
    async fn note_uploaded(
        &self,
        files: &PartitionFiles,
        closed: &ClosedSegment,
        remote: RemoteSegment,
    ) -> Result<(), TierError> {
        if self.has_replicas() {
            files.tiering.uploaded.set(Some(remote));
            return Ok(());
        }
        let change = |manifest: &mut Manifest| {
            let is_replaced =
                manifest.swap.is_some_and(|swap| swap.first < closed.end && closed.base < swap.end);
            if is_replaced || !self.has_closed_segment(closed) || manifest.replica.is_some() {
                return Vec::new();
            }
            // Remove any objects that overlap the new one. They belong to segments that compaction has replaced.
            let overlaps =
                |found: &mut RemoteSegment| found.base < remote.end && remote.base < found.end;
            let replaced = manifest.remote.extract_if(.., overlaps).collect();
            let at = manifest.remote.partition_point(|found| found.base < remote.base);
            manifest.remote.insert(at, remote);
            replaced
        };
        files.queue_object_deletion(files.manifest.update(change).await?);
        Ok(())
    }
}
