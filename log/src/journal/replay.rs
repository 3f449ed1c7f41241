//! Copies the contents of journals to their segment files.
//!
//! An incarnation writes each position of a segment only once, so an extent is either identical to the file, missing from
//! it, or obsolete. It is obsolete if the file has another generation, or the partition a later incarnation. All other
//! extents can be written in any order and any number of times, so a journal needs neither a start nor sequence numbers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use futures_util::{StreamExt, stream};
use pyralog_runtime::buffer::{BufferMut, Slice};
use pyralog_runtime::file::{self, DirectFile, Sync};
use pyralog_runtime::{IoError, IoErrorKind};

use super::frame::{self, Extent};
use crate::batch::MARK_BYTES;
use crate::ids::{LogId, PartitionId};
use crate::limits::{JOURNAL_FILES_IN_FLIGHT, JOURNAL_FRAME_BYTES_MAX, READ_BYTES_MAX};
use crate::mark::{Incarnation, Mark, StampKey};
use crate::recovery_file::{Window, read_checkpoint};
use crate::segment::{BLOCK_BYTES, FilePosition, segment_name};
use crate::segment_file::lacks_space;
use crate::stored::StoredFile;

/// The partitions whose segments lack records of a journal, each with the cause.
pub type Incomplete = BTreeMap<(LogId, PartitionId), String>;

/// Completes the segment files from the journals in `dir`, and removes the journals. No partition may be open. Returns
/// the partitions that must stay closed, because a segment of theirs has failed. Their journals remain.
///
/// # Errors
/// Fails if a journal cannot be read or removed. No partition may then be opened.
pub fn replay<'a>(
    dir: &'a Path,
    directory_of: &'a dyn Fn(LogId, PartitionId) -> PathBuf,
) -> crate::Boxed<'a, Result<Incomplete, IoError>> {
    Box::pin(async move {
        let mut incomplete = Incomplete::new();
        for entry in if_found(file::list_dir(dir).await)?.unwrap_or_default() {
            let Some(id) = frame::parse_file_name(&entry.name) else { continue };
            let path = dir.join(&entry.name);
            let mut segments: BTreeMap<_, Vec<Extent>> = BTreeMap::new();
            for extent in read_extents(&path, id).await? {
                let key = (extent.log, extent.partition, extent.segment, extent.generation);
                segments.entry(key).or_default().push(extent);
            }
            let failures = stream::iter(segments).map(async |((log, partition, ..), extents)| {
                let error = complete_segment(&directory_of(log, partition), extents).await.err()?;
                Some(((log, partition), error.to_string()))
            });
            let failures: Vec<_> =
                failures.buffer_unordered(JOURNAL_FILES_IN_FLIGHT).collect().await;
            if failures.iter().all(Option::is_none) {
                file::remove_file(&path).await?;
            }
            incomplete.extend(failures.into_iter().flatten());
        }
        Ok(incomplete)
    })
}

/// Returns the extents of all intact frames. A corrupt frame leaves a hole in its segments, which recovery reports.
async fn read_extents(path: &Path, id: u64) -> Result<Vec<Extent>, IoError> {
    let file = DirectFile::open(path).await?;
    let (mut window, mut extents) = (Window::default(), Vec::new());
    for position in (0..file.len()?).step_by(BLOCK_BYTES) {
        let bytes =
            window.fetch(&file, FilePosition::new(position), JOURNAL_FRAME_BYTES_MAX).await?;
        extents.extend(frame::decode(id, &bytes).unwrap_or_default());
    }
    file.close().await?;
    Ok(extents)
}

/// Writes the extents of one segment that are not obsolete, and syncs the file.
pub(super) async fn complete_segment(dir: &Path, mut extents: Vec<Extent>) -> Result<(), IoError> {
    let Extent { log, partition, segment, generation, .. } = extents[0];
    let Some(StoredFile { file, header, table }) =
        if_found(StoredFile::open(&dir.join(segment_name(segment))).await)?
    else {
        return Ok(());
    };
    let checkpoint = read_checkpoint(dir).await?;

    let known = checkpoint.as_ref().and_then(|it| it.generation_of(segment));
    // A segment is complete before it is compressed.
    if table.is_none() && header.map(|it| it.generation).or(known) == Some(generation) {
        let current = match checkpoint {
            Some(checkpoint) => checkpoint.incarnation,
            None => last_incarnation(&file, StampKey::new(generation, log, partition)).await?,
        };
        extents.retain(|extent| extent.incarnation >= current);
        extents.sort_by_key(|extent| extent.position);
        for run in extents.chunk_by(|before, after| before.end() == after.position) {
            // A run can be as long as the journal, so it is written in pieces.
            for piece in run.chunks(EXTENTS_PER_WRITE) {
                write_adjacent(&file, piece).await?;
            }
        }
        file.sync_data().await?;
    }
    file.close().await
}

/// The number of extents that one write of a replay covers, which makes it at most 2 MiB long.
const EXTENTS_PER_WRITE: usize = 64;

/// Writes extents that follow each other, and keeps the other bytes of their first and last block.
async fn write_adjacent(file: &DirectFile, extents: &[Extent]) -> Result<(), IoError> {
    let (start, end) = (extents[0].position, extents[extents.len() - 1].end());
    let len = usize::try_from(end.block_end().since(start.block_start())).expect("it is in memory");
    let old = file.read(start.block_start().get(), len).await?;
    let mut buffer = BufferMut::with_capacity(len);
    // The file may end before the first or the last block.
    buffer.extend_from_slice(&old[..start.in_block().min(old.len())]);
    buffer.extend_with(start.in_block() - buffer.len(), 0);
    for extent in extents {
        buffer.extend_from_slice(&extent.bytes);
    }
    buffer.extend_from_slice(old.get(buffer.len()..).unwrap_or_default());
    buffer.pad_to(BLOCK_BYTES);
    let new = buffer.freeze();
    match file.write(start.block_start().get(), &new, Sync::No).await {
        // On some file systems, even an overwrite needs free space.
        Err(error) if lacks_space(&error) && new[..] == old[..] => Ok(()),
        written => written,
    }
}

/// Returns the highest incarnation of any commit mark in a segment.
async fn last_incarnation(file: &DirectFile, key: StampKey) -> Result<Incarnation, IoError> {
    let mut last = Incarnation::default();
    for start in (0..file.len()?).step_by(READ_BYTES_MAX) {
        let bytes: Slice = file.read(start, READ_BYTES_MAX).await?;
        let positions = (start..).step_by(MARK_BYTES).map(FilePosition::new);
        let marks =
            bytes.chunks(MARK_BYTES).zip(positions).flat_map(|(it, at)| Mark::decode(it, at, key));
        last = marks.map(|mark| mark.incarnation).fold(last, Ord::max);
    }
    Ok(last)
}

pub(super) fn if_found<T>(result: Result<T, IoError>) -> Result<Option<T>, IoError> {
    match result {
        Err(error) if error.kind() == IoErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
