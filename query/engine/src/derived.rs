//! Derived data: immutable files, each computed from the records of one *span* of offsets. Columnar copies, search indexes
//! and the states of materialized views are such files. A query combines them with the records that no file covers.
//!
//! A span of level 0 has [`SPAN_RECORDS`] offsets, and a span of a higher level consists of [`SPAN_PARTS`] spans of the
//! level below. Every span starts at a multiple of its length. Two spans are therefore either disjoint or nested, so a
//! query can count each record exactly once.
//!
//! A file is named `PARTITION-START-END-VERSION`, and there is no other index. The version is a hash of the *recipe*,
//! which determines how the file is computed, and of the segments that hold the span in a compacted log. Compaction
//! replaces a segment whenever it removes a record, so a file with a removed record is never found again. After an erasure, a
//! partition of any other log counts as one segment, whose id is the end of its newest erasure. Records that
//! retention has removed are outside a query's snapshot.
//!
//! The files are local to a host. Hosts can exchange them through a [shared cache](shared).

mod checked;
mod shared;
mod storage;

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use crate::limits::{SPAN_LEVEL_MAX, SPAN_PARTS, SPAN_RECORDS};
use crate::log::PartitionRange;
pub use checked::{CheckedFile, PartialFile};
pub(crate) use shared::{SharedCache, SharedLog};
pub use storage::remove_encrypted_files;
pub(crate) use storage::{DerivedFile, DerivedReader, DerivedRoot, entries, lock, remove_folders};

/// A range of offsets that may have a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Span {
    partition: u32,
    level: u32,
    number: u64,
}

/// Returns the number of offsets in a span of this level.
fn length(level: u32) -> u64 {
    SPAN_RECORDS * SPAN_PARTS.pow(level)
}

impl Span {
    /// Returns the span of a level that contains an offset.
    pub(crate) fn at(partition: u32, level: u32, offset: u64) -> Self {
        Self { partition, level, number: offset / length(level) }
    }

    /// Returns the largest spans that fit within a range, in offset order.
    fn within(range: &PartitionRange) -> Vec<Self> {
        let (partition, end) = (range.partition.get(), range.offsets.end.get());
        let mut start = range.offsets.start.get().next_multiple_of(SPAN_RECORDS);
        let mut spans = Vec::new();
        while start + SPAN_RECORDS <= end {
            let fits =
                |level: &u32| start.is_multiple_of(length(*level)) && start + length(*level) <= end;
            let level = (1..=SPAN_LEVEL_MAX).rev().find(fits).unwrap_or(0);
            spans.push(Self::at(partition, level, start));
            start += length(level);
        }
        spans
    }

    /// Returns the spans of the next lower level that this span consists of.
    pub(crate) fn parts(self) -> impl Iterator<Item = Self> {
        let Self { partition, level, number } = self;
        let first = number * SPAN_PARTS;
        let numbers = if level == 0 { 0..0 } else { first..first + SPAN_PARTS };
        numbers.map(move |number| Self { partition, level: level.saturating_sub(1), number })
    }

    /// Returns the range of offsets that the span covers.
    pub(crate) fn range(self) -> PartitionRange {
        let start = self.number * length(self.level);
        PartitionRange::new(self.partition, start..start + length(self.level))
    }
}

/// Returns the span in the name of a file.
fn parse_span(name: &str) -> Option<Span> {
    let mut numbers = name.split('-').map(str::parse::<u64>);
    let mut next = || numbers.next()?.ok();
    let (partition, start, end) = (next()?.try_into().ok()?, next()?, next()?);
    let level = (0..=SPAN_LEVEL_MAX).find(|it| end.checked_sub(start) == Some(length(*it)))?;
    Some(Span::at(partition, level, start))
}

/// The offsets of a segment of a log, and an id of its contents.
pub(crate) type SegmentVersion = (Range<u64>, u64);

/// A log from which files may be derived.
#[derive(Clone, Debug)]
pub(crate) struct DerivedSource {
    pub(crate) root: Arc<DerivedRoot>,
    /// The identity of the log.
    pub(crate) log: String,
    /// The known segments of each partition, in order and without gaps, or `None` if neither compaction nor an erasure has
    /// changed the log.
    pub(crate) segments: Option<Arc<[Vec<SegmentVersion>]>>,
    /// The log's part of the shared cache, if its files may leave this host.
    pub(crate) shared: Option<Arc<SharedLog>>,
}

/// The files that one recipe derives from a log.
#[derive(Clone, Debug)]
pub(crate) struct DerivedFiles {
    source: DerivedSource,
    pub(crate) folder: PathBuf,
    extension: &'static str,
    recipe: u64,
    stored: BTreeSet<Span>,
}

pub(crate) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl DerivedFiles {
    /// Lists the valid files in `folder`, which is `KIND/NAME` within the source's root. `recipe` must include everything
    /// except the records that determines their content.
    pub(crate) fn open(
        source: &DerivedSource,
        folder: &str,
        extension: &'static str,
        recipe: impl Hash,
    ) -> Self {
        let (folder, recipe) = (source.root.path.join(folder), hash((recipe, &source.log)));
        let mut files =
            Self { source: source.clone(), folder, extension, recipe, stored: BTreeSet::new() };
        files.reload();
        files
    }

    /// Lists the files again.
    pub(crate) fn reload(&mut self) {
        let paths: BTreeSet<_> = storage::entries(&self.folder).collect();
        let spans = paths.iter().filter_map(|path| {
            paths.get(&CheckedFile::checksums_path(path))?;
            let span = parse_span(path.file_name()?.to_str()?)?;
            (self.can_store(span) && self.file(span).path == *path).then_some(span)
        });
        self.stored = spans.collect();
    }

    /// Returns the segments that overlap a span, or `None` if they are unknown.
    fn segments(&self, span: Span) -> Option<&[SegmentVersion]> {
        let Some(partitions) = &self.source.segments else { return Some(&[]) };
        let (all, offsets) = (partitions.get(span.partition as usize)?, span.range().numbers().1);
        let first = all.partition_point(|(segment, _)| segment.end <= offsets.start);
        let last = all.partition_point(|(segment, _)| segment.end < offsets.end);
        all.get(first..=last)
    }

    /// Returns whether a file of this span would notice the removal of its records.
    pub(crate) fn can_store(&self, span: Span) -> bool {
        self.segments(span).is_some()
    }

    pub(crate) fn file(&self, span: Span) -> DerivedFile {
        let ids: Vec<u64> = self.segments(span).into_iter().flatten().map(|it| it.1).collect();
        let (version, (partition, Range { start, end })) =
            (hash((self.recipe, ids)), span.range().numbers());
        let name = format!("{partition}-{start}-{end}-{version:016x}.{}", self.extension);
        let shared = self.source.shared.clone().filter(|_| span.level == 1);
        DerivedFile { path: self.folder.join(name), root: Arc::clone(&self.source.root), shared }
    }

    /// Returns spans in the order in which this process builds their files. With a shared cache, each process has a different order.
    /// Processes that need the same files at the same time then each build some, and download the others.
    pub(crate) fn in_build_order(&self, mut spans: Vec<Span>) -> Vec<Span> {
        if let Some(log) = &self.source.shared {
            spans.sort_by_cached_key(|span| hash((log.cache.seed, span)));
        }
        spans
    }

    pub(crate) fn has(&self, span: Span) -> bool {
        self.stored.contains(&span)
    }

    /// Returns the spans that have files.
    pub(crate) fn stored(&self) -> impl Iterator<Item = Span> {
        self.stored.iter().copied()
    }

    /// Returns the number of bytes that all files of this kind may still grow by.
    pub(crate) fn room(&self) -> u64 {
        self.folder.parent().map_or(0, storage::room)
    }

    /// Registers a newly stored file. If its parts are of level 0, they are removed, because such files are numerous.
    /// Larger parts are kept, because they remain usable if the log is truncated or compacted within the span.
    pub(crate) fn add(&mut self, span: Span) {
        self.stored.insert(span);
        for part in span.parts().filter(|part| part.level == 0) {
            self.remove(part);
        }
    }

    fn remove(&mut self, span: Span) {
        if self.stored.remove(&span) {
            self.file(span).remove();
        }
    }

    /// Removes the files whose spans do not satisfy `keep`.
    pub(crate) fn retain(&mut self, keep: impl Fn(&PartitionRange) -> bool) {
        for span in self.stored.clone().into_iter().filter(|span| !keep(&span.range())) {
            self.remove(span);
        }
    }

    /// Removes all files of the directory that belong to none of `valid`: outdated versions, and temporary files left
    /// by a crash. The caller must hold the [`lock`].
    pub(crate) fn clean<'a>(&self, valid: impl IntoIterator<Item = &'a Self>) {
        let files =
            valid.into_iter().flat_map(|it| it.stored.iter().map(|span| it.file(*span).path));
        let files = files.flat_map(|path| [CheckedFile::checksums_path(&path), path]);
        let keep: BTreeSet<PathBuf> = files.chain([self.folder.join(storage::LOCK)]).collect();
        for path in storage::entries(&self.folder).filter(|path| !keep.contains(path)) {
            std::fs::remove_file(path).ok(); // The next cleanup tries again.
        }
    }

    /// Returns the spans within a range that have files, and the ranges that those spans do not cover.
    pub(crate) fn cut(&self, range: &PartitionRange) -> (Vec<Span>, Vec<PartitionRange>) {
        fn collect(files: &DerivedFiles, span: Span, found: &mut Vec<Span>) {
            if files.has(span) {
                found.push(span);
            } else {
                for part in span.parts() {
                    collect(files, part, found);
                }
            }
        }
        let (mut found, mut rest, mut left) = (Vec::new(), Vec::new(), range.clone());
        for span in Span::within(range) {
            collect(self, span, &mut found);
        }
        for span in &found {
            let offsets = span.range().offsets;
            if left.offsets.start < offsets.start {
                rest.push(PartitionRange {
                    partition: left.partition,
                    offsets: left.offsets.start..offsets.start,
                });
            }
            left.offsets.start = offsets.end;
        }
        rest.extend(Some(left).filter(|left| !left.offsets.is_empty()));
        (found, rest)
    }

    /// Returns the spans of a range that have no file: first those to compute from records, then those to merge from
    /// their parts.
    pub(crate) fn missing(&self, range: &PartitionRange) -> (Vec<Span>, Vec<Span>) {
        fn want(
            files: &DerivedFiles,
            span: Span,
            (read, merged): (&mut Vec<Span>, &mut Vec<Span>),
        ) {
            if files.has(span) {
                return;
            }
            // A span of level 1 is computed directly from its records if none of its parts has a file.
            if span.level == 0 || (span.level == 1 && !span.parts().any(|part| files.has(part))) {
                read.push(span);
                return;
            }
            for part in span.parts() {
                want(files, part, (read, merged));
            }
            merged.push(span);
        }
        let (mut read, mut merged) = (Vec::new(), Vec::new());
        for span in Span::within(range) {
            want(self, span, (&mut read, &mut merged));
        }
        read.retain(|span| self.can_store(*span));
        merged.retain(|span| self.can_store(*span));
        (read, merged)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quickcheck::quickcheck;

    use super::*;

    const SPAN: u64 = SPAN_RECORDS;

    fn span(level: u32, number: u64) -> Span {
        Span { partition: 0, level, number }
    }

    fn open(cache: &Path, segments: Option<Vec<SegmentVersion>>) -> DerivedFiles {
        let segments = segments.map(|it| [it].into());
        let source = DerivedSource {
            root: DerivedRoot::shared(cache),
            log: "log".into(),
            segments,
            shared: None,
        };
        DerivedFiles::open(&source, "", "arrow", 7)
    }

    fn states(stored: &[Span]) -> DerivedFiles {
        DerivedFiles { stored: stored.iter().copied().collect(), ..open(Path::new("none"), None) }
    }

    #[test]
    fn missing_spans_are_maximal_and_follow_their_parts() {
        let range = PartitionRange::new(0, 15 * SPAN - 1..33 * SPAN + 1);
        assert_eq!(Span::within(&range), [span(0, 15), span(1, 1), span(0, 32)]);
        let (read, merged) = states(&[]).missing(&range);
        assert_eq!((read, merged), (vec![span(0, 15), span(1, 1), span(0, 32)], vec![]));
        let (read, merged) = states(&[span(0, 15), span(0, 16)]).missing(&range);
        assert_eq!(read.first(), Some(&span(0, 17)));
        assert_eq!((read.len(), merged), (16, vec![span(1, 1)]));
        let (read, merged) = states(&[]).missing(&PartitionRange::new(0, 0..length(2)));
        assert_eq!((read.len(), merged), (16, vec![span(2, 0)]));
    }

    #[test]
    fn a_replaced_segment_invalidates_only_the_files_that_overlap_it() {
        let cache = tempfile::tempdir().unwrap();
        let with = |id| open(cache.path(), Some(vec![(0..SPAN + 1, id), (SPAN + 1..3 * SPAN, 9)]));
        let (missing, _) = with(1).missing(&PartitionRange::new(0, 0..4 * SPAN));
        assert_eq!(missing, [span(0, 0), span(0, 1), span(0, 2)]);
        for span in missing {
            with(1).file(span).create().unwrap().commit().unwrap();
        }
        drop(with(1).file(span(1, 0)).create().unwrap());
        assert_eq!((with(1).stored.len(), with(2).stored), (3, [span(0, 2)].into()));
        assert_eq!(open(cache.path(), None).stored, [].into());
        with(2).clean([&with(2)]);
        assert_eq!(storage::entries(cache.path()).count(), 2);
    }

    quickcheck! {
        fn each_record_is_in_one_state_or_is_read(
            start: u16, length: u16, stored: Vec<(u8, u8)>
        ) -> bool {
            // The range is usually not aligned to spans.
            let start = u64::from(start) * SPAN / 64;
            let range = PartitionRange::new(0, start..start + u64::from(length) * SPAN / 64);
            let stored = stored.iter().map(|(level, number)| span(u32::from(level % 3), (*number).into()));
            let (found, rest) = states(&stored.collect::<Vec<_>>()).cut(&range);
            let mut all: Vec<PartitionRange> = found.into_iter().map(Span::range).chain(rest).collect();
            all.sort_by_key(|part| part.offsets.start);
            let mut next = range.offsets.start;
            let are_adjacent = all.iter().all(|part| {
                let is_next = part.offsets.start == next && !part.offsets.is_empty();
                next = part.offsets.end;
                is_next
            });
            are_adjacent && next == range.offsets.end
        }
    }
}
