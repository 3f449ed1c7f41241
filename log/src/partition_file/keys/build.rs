//! The background task that builds the key index, and the index files that it writes.
//!
//! An index file is written in chunks under a temporary name, and is renamed once all of it is on stable storage. A
//! leftover temporary file is deleted when the log partition is next opened. Only the table, one hash partition of the
//! file and one chunk are in memory at a time.

use std::path::PathBuf;
use std::rc::Rc;

use pyralog_runtime::file::{self, DirectFile, Sync};
use pyralog_runtime::{IoError, rng, yield_if_needed};

use super::{KeyScanEvent, PartitionKeyIndex};
use crate::ids::Offset;
use crate::index::key_table::{KeyTable, KeyTableLookup, SHARDS};
use crate::index::pphm::{
    self, BuildError, Directory, Entry, HEADER_BYTES, Header, Mode, Writer, partition_bits,
    partition_of,
};
use crate::layout::{FormatError, put};
use crate::limits::{KEY_FILES_OPEN_MAX, KEY_INDEX_LAG_BYTES};
use crate::partition::{ClosedSegment, PartitionPhase, ReadError};
use crate::partition_file::{Partition, PartitionFiles, PartitionShell};
use crate::segment::keys_name;
use crate::segment_file::remove_if_exists;

/// The size of the chunks in which an index file is written, in bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// An open key index file.
pub(super) struct KeyFile {
    file: DirectFile,
    directory: Directory,
}

/// The next step of the indexing task.
enum IndexingStep {
    /// Index the newly visible records.
    IndexNewRecords,
    /// Ensure that a closed segment has an index file.
    Check(ClosedSegment),
}

/// The reason why a segment's index file could not be built.
enum KeyFileBuildError {
    /// Some of the segment's records cannot be read, or the partition is closing.
    Read(ReadError),
    Build(BuildError),
    Io(IoError),
}

impl std::fmt::Display for KeyFileBuildError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Read(error) => error.fmt(formatter),
            Self::Build(error) => error.fmt(formatter),
            Self::Io(error) => error.fmt(formatter),
        }
    }
}

impl From<ReadError> for KeyFileBuildError {
    fn from(error: ReadError) -> Self {
        Self::Read(error)
    }
}

impl From<BuildError> for KeyFileBuildError {
    fn from(error: BuildError) -> Self {
        Self::Build(error)
    }
}

impl From<IoError> for KeyFileBuildError {
    fn from(error: IoError) -> Self {
        Self::Io(error)
    }
}

/// Indexes the log until the partition closes or the key index is disabled.
pub(super) async fn run(partition: Partition, keys: Rc<PartitionKeyIndex>) {
    let shell = &partition.shell;
    loop {
        let changed = shell.changed.listen();
        if !should_keep_indexing(shell, &keys) {
            return;
        }
        match next_work(shell, &keys) {
            Some(IndexingStep::IndexNewRecords) => {
                if let Err(error) = partition.index_new_records(&keys).await {
                    // The next lookup retries the read, and returns the error if it fails again.
                    tracing::warn!(%error, "cannot update the key index");
                    changed.await;
                }
            }
            Some(IndexingStep::Check(closed)) => partition.ensure_key_file(&keys, &closed).await,
            None => changed.await,
        }
        yield_if_needed().await;
    }
}

/// Returns whether the indexing task should keep running.
fn should_keep_indexing(shell: &PartitionShell, keys: &Rc<PartitionKeyIndex>) -> bool {
    let phase = shell.machine.borrow().phase();
    let current = shell.keys.borrow().as_ref().is_some_and(|current| Rc::ptr_eq(current, keys));
    current && !matches!(phase, PartitionPhase::Closing | PartitionPhase::Closed)
}

/// Chooses the next step. New records come first, because indexing lag slows down every lookup. Next come the tables
/// that wait to be written to files, and then older segments.
fn next_work(shell: &PartitionShell, keys: &PartitionKeyIndex) -> Option<IndexingStep> {
    let machine = shell.machine.borrow();
    if machine.readable_bytes(keys.end()) >= KEY_INDEX_LAG_BYTES {
        return Some(IndexingStep::IndexNewRecords);
    }
    if matches!(machine.phase(), PartitionPhase::Poisoned(_)) {
        return None; // The disk has failed, so no index file can be written.
    }
    let open = keys.open_table().borrow().segment();
    let (first, end) = keys.checked.get();
    let closed = machine.closed();
    let newer = closed.get(closed.partition_point(|closed| closed.base < end));
    let newer = newer.filter(|newer| newer.base < open).copied();
    let again = keys.to_rebuild.borrow().first().and_then(|segment| segment.next());
    let again = || machine.closed_before(again?);
    newer.or_else(again).or_else(|| machine.closed_before(first)).map(IndexingStep::Check)
}

impl Partition {
    /// Builds the index file of a closed segment, unless a usable one exists.
    async fn ensure_key_file(&self, keys: &Rc<PartitionKeyIndex>, closed: &ClosedSegment) {
        let without = keys.without.borrow().contains(&closed.base);
        if !without && self.open_key_file(keys, closed).await.is_none() {
            match self.build(keys, closed).await {
                Ok(()) => keys.count(|stats| stats.built += 1),
                Err(KeyFileBuildError::Read(ReadError::Closed)) => return,
                Err(_) if !self.shell.has_closed_segment(closed) => {}
                Err(error) => {
                    let (log, partition) = (self.shell.log, self.shell.partition);
                    tracing::warn!(%log, %partition, segment = %closed.base, %error, "cannot update the key index");
                    keys.count(|stats| stats.failed += 1);
                    keys.without.borrow_mut().insert(closed.base);
                }
            }
        }
        if !self.shell.has_closed_segment(closed)
            && let Some(files) = &self.shell.files
        {
            // The segment was deleted before its index file was written. The index file is therefore an orphan, and
            // must be deleted here.
            remove_if_exists(&files.dir.join(keys_name(closed.base))).await.ok();
        }
        // Drop the table even if it could not be written to a file. Lookups then scan the segment.
        let mut tables = keys.tables.borrow_mut();
        let open = tables.back().map(Rc::clone);
        tables.retain(|table| {
            let is_open = open.as_ref().is_some_and(|open| Rc::ptr_eq(open, table));
            is_open || table.borrow().segment() != closed.base
        });
        drop(tables);
        keys.note_checked(closed.base);
    }

    /// Builds the index file of a closed segment from its table if the table has every key, and otherwise by reading
    /// the segment.
    async fn build(
        &self,
        keys: &Rc<PartitionKeyIndex>,
        closed: &ClosedSegment,
    ) -> Result<(), KeyFileBuildError> {
        let Some(files) = &self.shell.files else { return Ok(()) };
        let held = keys.table_of(closed.base).filter(|table| table.borrow().is_whole());
        let number = rng::entropy_u64();
        let path = files.dir.join(keys_name(closed.base));
        let staged = files.dir.join(format!("{}.{number:016x}.tmp", keys_name(closed.base)));
        let made = match held {
            Some(table) => {
                let mut pages = KeyFileWriter::begin(keys, closed, &table.borrow(), staged.clone());
                let written = self.write_table(keys, &mut pages, || table.borrow()).await;
                written.map(|()| pages)
            }
            None => self.write_by_reading(keys, closed, staged.clone()).await,
        };
        let made = match made {
            Ok(pages) => pages.finish(files, path).await.map_err(KeyFileBuildError::from),
            Err(failure) => Err(failure),
        };
        if made.is_err() {
            // Report the original error. A leftover file is deleted when the partition is next opened.
            remove_if_exists(&staged).await.ok();
        }
        made
    }

    /// Writes all hash partitions of the index file, reading the segment in as many passes as needed.
    async fn write_by_reading(
        &self,
        keys: &Rc<PartitionKeyIndex>,
        closed: &ClosedSegment,
        staged: PathBuf,
    ) -> Result<KeyFileWriter, KeyFileBuildError> {
        let first = self.read_keys(keys, closed, 0).await?;
        let mut pages = KeyFileWriter::begin(keys, closed, &first, staged);
        let mut table = first;
        loop {
            self.write_table(keys, &mut pages, || &table).await?;
            let next = table.covered().end;
            if next == SHARDS {
                return Ok(pages);
            }
            table = self.read_keys(keys, closed, next).await?;
        }
    }

    /// Reads the keys of a closed segment into a table. The table covers hash shard `first`, and as many following
    /// shards as fit.
    async fn read_keys(
        &self,
        keys: &Rc<PartitionKeyIndex>,
        closed: &ClosedSegment,
        first: usize,
    ) -> Result<KeyTable, KeyFileBuildError> {
        let mut table = KeyTable::new(closed.base, first, keys.held_max);
        let mut next = closed.base;
        while next < closed.end {
            if !should_keep_indexing(&self.shell, keys) {
                return Err(ReadError::Closed.into());
            }
            let visit = |visit: KeyScanEvent<'_>| {
                if let KeyScanEvent::Key(key, offset) = visit
                    && offset < closed.end
                {
                    table.insert(pphm::hash(keys.seed, &self.shell.key_for_index(key)), offset);
                }
            };
            next = match self.walk(next, visit).await {
                // Records below the low watermark have been deleted and need no index entries.
                Err(ReadError::OutOfRange { low, .. }) if next < low => low,
                read => read?,
            };
        }
        if table.covered().is_empty() {
            return Err(BuildError::SkewedHashes { found: keys.held_max }.into());
        }
        Ok(table)
    }

    /// Writes the hash partitions that correspond to the shards of a table.
    async fn write_table<T>(
        &self,
        keys: &Rc<PartitionKeyIndex>,
        pages: &mut KeyFileWriter,
        table: impl Fn() -> T,
    ) -> Result<(), KeyFileBuildError>
    where
        T: std::ops::Deref<Target = KeyTable>,
    {
        let covered = table().covered();
        let step = (SHARDS >> pages.bits).max(1);
        for shard in covered.clone().step_by(step) {
            let entries = table().sorted(shard..(shard + step).min(covered.end));
            let mut rest = entries.as_slice();
            let partitions = (1_usize << pages.bits) / SHARDS;
            for number in 0..partitions.max(1) {
                if !should_keep_indexing(&self.shell, keys) {
                    return Err(ReadError::Closed.into());
                }
                let number =
                    if partitions == 0 { shard / step } else { shard * partitions + number };
                let ours = |entry: &(u64, Offset)| partition_of(entry.0, pages.bits) <= number;
                let (these, others) = rest.split_at(rest.partition_point(ours));
                rest = others;
                pages.partition(these)?;
                pages.write_pieces().await?;
                yield_if_needed().await;
            }
        }
        Ok(())
    }

    /// Looks up a key in the index file of a closed segment. Returns `Unknown` if the segment has no valid index file.
    pub(super) async fn find_in_file(
        &self,
        keys: &PartitionKeyIndex,
        closed: &ClosedSegment,
        key: &[u8],
    ) -> KeyTableLookup {
        let Some(opened) = self.open_key_file(keys, closed).await else {
            self.shell.schedule_key_index_rebuild(keys, closed.base);
            return KeyTableLookup::Unknown;
        };
        match opened.find(key).await {
            Ok(Some(offset)) => KeyTableLookup::At(Offset::new(offset)),
            Ok(None) => KeyTableLookup::Absent,
            Err(error) => {
                tracing::warn!(segment = %closed.base, %error, "the key index file is unusable and will be rebuilt");
                keys.files.borrow_mut().retain(|(base, _)| *base != closed.base);
                if let Some(files) = &self.shell.files {
                    // Deleting the file ensures that it is rebuilt, either now or after the partition is next opened.
                    remove_if_exists(&files.dir.join(keys_name(closed.base))).await.ok();
                }
                self.shell.schedule_key_index_rebuild(keys, closed.base);
                KeyTableLookup::Unknown
            }
        }
    }

    /// Returns the index file of a closed segment, opening it if necessary. Returns `None` if the segment has no usable
    /// index file.
    async fn open_key_file(
        &self,
        keys: &PartitionKeyIndex,
        closed: &ClosedSegment,
    ) -> Option<Rc<KeyFile>> {
        let open = {
            let mut files = keys.files.borrow_mut();
            let at = files.iter().position(|(base, _)| *base == closed.base);
            at.and_then(|at| files.remove(at)).inspect(|found| files.push_back(found.clone()))
        };
        if let Some((_, found)) = open {
            return Some(found);
        }
        let path = self.shell.files.as_ref()?.dir.join(keys_name(closed.base));
        if !file::exists(&path).await.ok()? {
            return None;
        }
        match KeyFile::open(path, closed).await {
            Ok(opened) => {
                let opened = Rc::new(opened);
                let mut files = keys.files.borrow_mut();
                files.push_back((closed.base, Rc::clone(&opened)));
                if files.len() > KEY_FILES_OPEN_MAX {
                    files.pop_front();
                }
                Some(opened)
            }
            Err(error) => {
                tracing::warn!(segment = %closed.base, %error, "the key index file is unusable and will be rebuilt");
                None
            }
        }
    }
}

/// Returns the tag that ties an index file to its segment.
fn tag(closed: &ClosedSegment) -> [u8; 32] {
    let mut tag = [0; 32];
    put(&mut tag, 0, closed.generation.to_le_bytes());
    put(&mut tag, 8, closed.base.get().to_le_bytes());
    put(&mut tag, 16, closed.end.get().to_le_bytes());
    put(&mut tag, 24, closed.end_position.get().to_le_bytes());
    tag
}

/// The reason why an index file is unusable.
enum KeyFileReadError {
    Format(FormatError),
    Io(IoError),
}

impl std::fmt::Display for KeyFileReadError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Format(error) => error.fmt(formatter),
            Self::Io(error) => error.fmt(formatter),
        }
    }
}

impl From<FormatError> for KeyFileReadError {
    fn from(error: FormatError) -> Self {
        Self::Format(error)
    }
}

impl From<IoError> for KeyFileReadError {
    fn from(error: IoError) -> Self {
        Self::Io(error)
    }
}

impl KeyFile {
    async fn open(path: PathBuf, closed: &ClosedSegment) -> Result<Self, KeyFileReadError> {
        let file = DirectFile::open(path).await?;
        let len = file.len()?;
        let header = Header::decode(&file.read(0, HEADER_BYTES).await?)?;
        if header.tag != tag(closed) || header.mode != Mode::Fingerprint {
            return Err(FormatError::Foreign.into());
        }
        let tail = header.tail(len)?;
        let tail_len = usize::try_from(tail.end - tail.start).map_err(|_| FormatError::Length)?;
        let directory = Directory::decode(header, &file.read(tail.start, tail_len).await?, len)?;
        file.permit_descriptor_release();
        Ok(Self { file, directory })
    }

    /// Returns the offset that is stored for the key, or for another key with the same hash.
    async fn find(&self, key: &[u8]) -> Result<Option<u64>, KeyFileReadError> {
        let place = self.directory.locate_key(key);
        let len = usize::try_from(place.bytes.end - place.bytes.start);
        let len = len.map_err(|_| FormatError::Length)?;
        let bytes = self.file.read(place.bytes.start, len).await?;
        Ok(self.directory.get(&place, &bytes)?)
    }
}

/// An index file that is being written.
struct KeyFileWriter {
    writer: Writer,
    bits: u8,
    staged: PathBuf,
    bytes: Vec<u8>,
}

impl KeyFileWriter {
    /// Starts an index file. `first` is the table from the first pass.
    fn begin(
        keys: &PartitionKeyIndex,
        closed: &ClosedSegment,
        first: &KeyTable,
        staged: PathBuf,
    ) -> Self {
        // Estimate the total by assuming that every pass has as many keys as the first.
        let all = (first.len() * SHARDS).div_ceil(first.covered().len().max(1));
        let whole = first.covered().len() == SHARDS;
        // Each hash partition must be built in a single pass, and passes end at shard boundaries. If there are several
        // passes, use at least one hash partition per shard, so that no hash partition spans two passes.
        let bits_min = if whole { 0 } else { SHARDS.ilog2().try_into().unwrap_or(0) };
        let bits = partition_bits(all as u64).max(bits_min);
        let (mode, seed, tag) = (Mode::Fingerprint, keys.seed, tag(closed));
        let mut bytes = Vec::with_capacity(CHUNK_BYTES + (64 << 10));
        let header = Header { mode, partition_bits: bits, seed, tag };
        Self { writer: Writer::begin(header, &mut bytes), bits, staged, bytes }
    }

    fn partition(&mut self, entries: &[(u64, Offset)]) -> Result<(), BuildError> {
        let entry =
            |(hash, offset): &(u64, Offset)| Entry { hash: *hash, key: &[], value: offset.get() };
        let entries: Vec<_> = entries.iter().map(entry).collect();
        self.writer.partition(&entries, &mut self.bytes)
    }

    /// Writes the buffered bytes once they fill a chunk.
    async fn write_pieces(&mut self) -> Result<(), IoError> {
        if self.bytes.len() < CHUNK_BYTES {
            return Ok(());
        }
        let bytes =
            std::mem::replace(&mut self.bytes, Vec::with_capacity(CHUNK_BYTES + (64 << 10)));
        file::append(&self.staged, bytes, Sync::No).await
    }

    /// Writes the remaining bytes, syncs the file and durably renames it to `path`.
    async fn finish(mut self, files: &PartitionFiles, path: PathBuf) -> Result<(), IoError> {
        self.writer.finish(&mut self.bytes);
        file::append(&self.staged, self.bytes, Sync::Data).await?;
        file::rename(&self.staged, path).await?;
        file::sync_dir(&files.dir).await
    }
}
