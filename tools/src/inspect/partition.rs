//! Builds a report on a partition's directory. The `show` module prints it.

use std::ops::Range;
use std::path::{Path, PathBuf};

use pyralog_log::checkpoint::{CHECKPOINT_NAME, CORRUPT_RANGES_NAME};
use pyralog_log::ids::{LogId, Offset, PartitionId};
use pyralog_log::index::Index;
use pyralog_log::index::pphm::Map;
use pyralog_log::inspect::{
    CheckpointSummary, PartitionMetadataFiles, SegmentFileInfo, SegmentScanItem, SegmentScanReport,
};
use pyralog_log::manifest::{MANIFEST_NAME, Manifest};
use pyralog_log::merkle::{TREE_STATE_NAME, read_published};
use pyralog_log::partition::PublishedCheckpoint;
use pyralog_log::recovery::{CorruptRange, SegmentHeaderState};
use pyralog_log::recovery_file::QUARANTINE_NAME;
use pyralog_log::segment::{
    FilePosition, SegmentHeader, index_name, keys_name, parse_segment_name, segment_name,
};
use pyralog_text::exit::Failure;

use super::files::{ReadAheadFile, list, read_small_file};
use super::root::{RootHasher, RootReport};

/// The amount of data that an inspection reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InspectDepth {
    /// Only segment headers and small files.
    Summary,
    /// Every byte.
    Everything,
}

/// The state of a small metadata file: missing, valid with its decoded content, or unusable with the reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MetadataFileState<T> {
    Missing,
    Valid(T),
    Unusable(String),
}

impl<T> MetadataFileState<T> {
    /// Converts the result of decoding a file, which is `Ok(None)` if the file does not exist.
    fn of(decoded: Result<Option<T>, impl std::fmt::Display>) -> Self {
        match decoded {
            Ok(None) => Self::Missing,
            Ok(Some(content)) => Self::Valid(content),
            Err(error) => Self::Unusable(error.to_string()),
        }
    }

    pub(super) const fn valid_content(&self) -> Option<&T> {
        match self {
            Self::Valid(value) => Some(value),
            Self::Missing | Self::Unusable(_) => None,
        }
    }
}

/// The state of a segment's offset index or key index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum IndexState {
    Missing,
    /// The index belongs to the segment and is valid as far as it was checked. Holds the number of entries or keys.
    Valid(u64),
    /// The index is valid but ends at this offset, before the end of the segment.
    Incomplete(Offset),
    /// The index is unusable for the given reason, and is rebuilt at the next start.
    Unusable(String),
}

/// The result of inspecting a segment.
#[derive(Clone, Debug)]
pub(super) struct SegmentReport {
    pub(super) found: SegmentFileInfo,
    pub(super) header: Option<SegmentHeader>,
    pub(super) index: IndexState,
    pub(super) keys: IndexState,
    pub(super) root: RootReport,
    /// The offset after the segment's last record, if it is known without a scan.
    pub(super) end: Option<Offset>,
    /// The result of scanning the segment, if it was scanned.
    pub(super) scan: Option<SegmentScanReport>,
    /// Whether the file changed while it was read, in which case apparent corruption may not be real.
    pub(super) moving: bool,
    /// Whether the file differs from the one that the recovery checkpoint describes.
    pub(super) replaced: bool,
}

/// The result of inspecting a partition.
#[derive(Debug)]
pub(super) struct PartitionReport {
    pub(super) dir: PathBuf,
    pub(super) checkpoint: MetadataFileState<CheckpointSummary>,
    pub(super) known: MetadataFileState<Vec<CorruptRange>>,
    pub(super) segments: Vec<SegmentReport>,
    pub(super) quarantined: Vec<(String, u64)>,
    pub(super) manifest: MetadataFileState<Manifest>,
    /// The published state of the Merkle tree. `Missing` if the log has no proofs or only one segment is inspected.
    pub(super) tree: MetadataFileState<PublishedCheckpoint>,
    /// The range of records that are missing before the first segment, if any.
    pub(super) missing_prefix: Option<CorruptRange>,
    /// Base offsets of segments whose files were restored after compaction had merged them into other segments. The
    /// next server start quarantines these files.
    pub(super) reappeared: Vec<Offset>,
}

/// Inspects the partition in `dir`, or only the segment whose base offset is `only`.
pub(super) fn inspect_partition(
    dir: &Path,
    only: Option<Offset>,
    depth: InspectDepth,
    visit: &mut dyn FnMut(SegmentFileInfo, &SegmentScanItem) -> Result<(), Failure>,
) -> Result<PartitionReport, Failure> {
    // The manifest must be read after the segment files are listed. Retention writes a deletion to the manifest before
    // it removes the files. In this order, the manifest therefore accounts for every file that retention has removed
    // from the listing.
    let (checkpoint, damaged) = (
        read_small_file(&dir.join(CHECKPOINT_NAME))?,
        read_small_file(&dir.join(CORRUPT_RANGES_NAME))?,
    );
    // Skip the Merkle tree if only one segment is inspected. The tree covers the whole partition, so it may extend
    // beyond the end of that segment.
    let tree = if only.is_none() { read_small_file(&dir.join(TREE_STATE_NAME))? } else { None };
    let files = segment_files(dir)?;
    let manifest = read_small_file(&dir.join(MANIFEST_NAME))?;
    let facts = PartitionMetadataFiles::read(
        checkpoint.as_deref(),
        damaged.as_deref(),
        manifest.as_deref(),
    );
    let (put_back, files): (Vec<_>, Vec<_>) =
        files.into_iter().partition(|(base, _)| facts.is_merged(*base));
    let found = segments(&files);
    let mut report = PartitionReport {
        dir: dir.to_owned(),
        checkpoint: MetadataFileState::of(facts.checkpoint()),
        known: MetadataFileState::of(
            facts.damages().map(|found| damaged.is_some().then(|| found.to_vec())),
        ),
        segments: Vec::new(),
        quarantined: list(&dir.join(QUARANTINE_NAME))?,
        manifest: MetadataFileState::of(facts.manifest().map(Option::<&Manifest>::cloned)),
        tree: MetadataFileState::of(tree.as_deref().map(read_published).transpose()),
        missing_prefix: match (only, found.first()) {
            (None, Some(first)) => facts.missing_front(first.base),
            _ => None,
        },
        reappeared: put_back.into_iter().map(|(base, _)| base).collect(),
    };
    for found in found {
        if only.is_some_and(|only| only != found.base) {
            continue;
        }
        // Skip the segment if retention or a deletion has removed its file since the directory was listed.
        if let Some(mut segment) = segment(dir, found, depth, &facts, visit)? {
            if segment.scan.is_none()
                && let Some(checkpoint) = report.checkpoint.valid_content()
                && let Some((_, end, _)) =
                    checkpoint.closed.iter().find(|(base, ..)| *base == found.base)
            {
                segment.end = Some(*end);
            }
            report.segments.push(segment);
        }
    }
    Ok(report)
}

/// Returns the base offset and length of each segment file in `dir`, in order.
fn segment_files(dir: &Path) -> Result<Vec<(Offset, u64)>, Failure> {
    let names = list(dir)?;
    Ok(names.iter().filter_map(|(name, len)| Some((parse_segment_name(name)?, *len))).collect())
}

/// Builds a `SegmentFileInfo` for each file, with the base offset of the next segment.
fn segments(files: &[(Offset, u64)]) -> Vec<SegmentFileInfo> {
    let next = files.iter().skip(1).map(|(base, _)| Some(*base)).chain([None]);
    let segments = files.iter().zip(next);
    segments.map(|((base, len), next)| SegmentFileInfo { base: *base, len: *len, next }).collect()
}

/// Returns whether the segment file's generation still differs from the generation in the recovery checkpoint. Rereads
/// the manifest and the recovery checkpoint, because a server may have compacted the segment in the meantime. The
/// manifest is read first, because the server writes the recovery checkpoint before it removes a segment swap from the
/// manifest.
fn is_still_replaced(dir: &Path, base: Offset, block: &[u8]) -> Result<bool, Failure> {
    let manifest = read_small_file(&dir.join(MANIFEST_NAME))?;
    let checkpoint = read_small_file(&dir.join(CHECKPOINT_NAME))?;
    let facts = PartitionMetadataFiles::read(checkpoint.as_deref(), None, manifest.as_deref());
    Ok(facts.is_replaced(base, block))
}

fn segment(
    dir: &Path,
    found: SegmentFileInfo,
    depth: InspectDepth,
    facts: &PartitionMetadataFiles,
    visit: &mut dyn FnMut(SegmentFileInfo, &SegmentScanItem) -> Result<(), Failure>,
) -> Result<Option<SegmentReport>, Failure> {
    let Some(mut source) = ReadAheadFile::open(&dir.join(segment_name(found.base)))? else {
        return Ok(None);
    };
    let found = SegmentFileInfo { len: source.len(), ..found };
    let block = source.header_block()?;
    let header = SegmentHeader::decode(&block);
    let replaced = facts.is_replaced(found.base, &block);
    let index = read_index(dir, found.base, header.as_ref())?;
    let mut report = SegmentReport {
        found,
        header,
        index: IndexState::Missing,
        keys: read_keys(dir, found.base, header.as_ref())?,
        root: RootReport::read(dir, found.base, header.as_ref())?,
        end: index.valid_content().map(Index::end_offset),
        scan: None,
        moving: replaced && !is_still_replaced(dir, found.base, &block)?,
        replaced,
    };
    let mut rebuilt = Index::new(found.base);
    if depth == InspectDepth::Everything {
        let mut rehash = report.root.valid_root().map(|root| RootHasher::new(dir, root));
        let survey = walk(&mut source, facts, found, &block, &mut |seen, bytes| {
            if let SegmentScanItem::Batch { header, position } = seen {
                rebuilt.observe(header, *position);
                if let Some(rehash) = &mut rehash {
                    rehash.take(header, *position, bytes);
                }
            }
            visit(found, seen)
        })?;
        report.moving |= source.has_changed_on_disk();
        if let Some(rehash) = rehash.filter(|_| survey.corrupt_ranges.is_empty() && !report.moving)
        {
            report.root = rehash.finish(&(found.base..survey.end));
        }
        report.end = Some(survey.end);
        report.scan = Some(survey);
    }
    report.index = check_index(index, report.scan.as_ref(), &rebuilt);
    Ok(Some(report))
}

/// Scans the segment. Calls `visit` for each batch or corrupt range, with the bytes that start at that position.
fn walk(
    source: &mut ReadAheadFile,
    facts: &PartitionMetadataFiles,
    found: SegmentFileInfo,
    block: &[u8],
    visit: &mut impl FnMut(&SegmentScanItem, &[u8]) -> Result<(), Failure>,
) -> Result<SegmentScanReport, Failure> {
    let mut scan = facts.scan(
        SegmentFileInfo { len: source.plain_len(), ..found },
        block,
        owner(source.path()),
    );
    let mut outcome = Ok(());
    while let Some(need) = scan.need() {
        let len = usize::try_from(need.end - need.start).unwrap_or(usize::MAX);
        let bytes = source.read(need.start, len)?;
        scan.supply(bytes, &mut |seen| {
            if outcome.is_ok() {
                let at = match seen {
                    SegmentScanItem::Batch { position, .. } => position.get() - need.start,
                    SegmentScanItem::Corruption(_) => 0,
                };
                let from = usize::try_from(at).ok().and_then(|at| bytes.get(at..));
                outcome = visit(seen, from.unwrap_or_default());
            }
        });
        std::mem::replace(&mut outcome, Ok(()))?;
    }
    Ok(scan.survey())
}

/// Derives a segment's log id and partition from its path, `logs/<log>/<partition>`. Returns `None` if the segment was
/// copied to another location.
fn owner(segment: &Path) -> Option<(LogId, PartitionId)> {
    let mut above = segment.parent()?.components().rev();
    let mut number = || above.next()?.as_os_str().to_str()?.parse::<u64>().ok();
    let (partition, log) = (number()?, number()?);
    let logs = above.next()?.as_os_str() == "logs";
    let partition = u32::try_from(partition).ok()?;
    logs.then_some((LogId::new(log), PartitionId::new(partition)))
}

fn read_index(
    dir: &Path,
    base: Offset,
    header: Option<&SegmentHeader>,
) -> Result<MetadataFileState<Index>, Failure> {
    let bytes = read_small_file(&dir.join(index_name(base)))?;
    let generation = header.map_or(0, |header| header.generation);
    Ok(MetadataFileState::of(bytes.map(|it| Index::decode(&it, generation, base)).transpose()))
}

/// Returns the state of the offset index, comparing it with the scan result if the segment was scanned.
fn check_index(
    index: MetadataFileState<Index>,
    survey: Option<&SegmentScanReport>,
    rebuilt: &Index,
) -> IndexState {
    let index = match index {
        MetadataFileState::Missing => return IndexState::Missing,
        MetadataFileState::Unusable(why) => return IndexState::Unusable(why),
        MetadataFileState::Valid(index) => index,
    };
    let Some(survey) = survey else { return IndexState::Valid(index.len() as u64) };
    if survey.found.next.is_none() && index.end_offset() < survey.end {
        return IndexState::Incomplete(index.end_offset());
    }
    // If the segment is corrupt, a mismatch is expected: an index that was written before the corruption lists more
    // batches than remain.
    if index.agrees_with(rebuilt) || !survey.corrupt_ranges.is_empty() {
        return IndexState::Valid(index.len() as u64);
    }
    IndexState::Unusable("it does not describe the segment".to_owned())
}

fn read_keys(
    dir: &Path,
    base: Offset,
    header: Option<&SegmentHeader>,
) -> Result<IndexState, Failure> {
    let Some(bytes) = read_small_file(&dir.join(keys_name(base)))? else {
        return Ok(IndexState::Missing);
    };
    let map = match Map::open(&bytes) {
        Ok(map) => map,
        Err(error) => return Ok(IndexState::Unusable(error.to_string())),
    };
    let directory = map.directory();
    let generation = header.map_or(0, |header| header.generation).to_le_bytes();
    if directory.header().tag[..8] != generation {
        return Ok(IndexState::Unusable("it belongs to another segment".to_owned()));
    }
    Ok(IndexState::Valid(directory.keys()))
}

impl PartitionReport {
    /// Returns all corrupt ranges in order, both previously recorded and newly found. If a segment changed during the
    /// read, the ranges newly found in it are omitted.
    pub(super) fn damages(&self) -> Vec<CorruptRange> {
        let mut all: Vec<CorruptRange> = self.known.valid_content().cloned().unwrap_or_default();
        all.extend(
            self.missing_prefix
                .iter()
                .filter(|front| !all.contains(front))
                .cloned()
                .collect::<Vec<_>>(),
        );
        for segment in self.segments.iter().filter(|segment| !segment.moving) {
            all.extend_from_slice(segment.root.altered());
            let Some(survey) = &segment.scan else {
                if header_is_lost(segment) {
                    all.push(whole_segment_range(segment));
                }
                continue;
            };
            for damage in &survey.corrupt_ranges {
                let known = |known: &CorruptRange| {
                    known.offsets.start <= damage.offsets.start
                        && damage.offsets.end <= known.offsets.end
                        && (!damage.offsets.is_empty() || known == damage)
                };
                if !all.iter().any(known) {
                    all.push(damage.clone());
                }
            }
        }
        all.sort_by_key(|damage| (damage.offsets.start, damage.positions.start));
        all
    }

    /// Counts the invalid auxiliary files: an unusable manifest, an unusable Merkle tree, and each segment file that
    /// was restored after compaction had merged it. A segment's Merkle root file also counts if the root does not match
    /// the records but no altered batch was found.
    pub(super) fn invalid_file_count(&self) -> usize {
        let is_manifest_lost = matches!(self.manifest, MetadataFileState::Unusable(_));
        let is_tree_lost =
            matches!(self.tree, MetadataFileState::Unusable(_)) || self.missing_end().is_some();
        let of_nothing = |segment: &&SegmentReport| matches!(&segment.root, RootReport::Mismatch(_, altered) if altered.is_empty());
        let roots = self.segments.iter().filter(of_nothing).count();
        roots + self.reappeared.len() + usize::from(is_manifest_lost) + usize::from(is_tree_lost)
    }

    /// Returns the offsets that the Merkle tree's checkpoint covers but that lie beyond the end of the scanned records.
    pub(super) fn missing_end(&self) -> Option<Range<Offset>> {
        let covered = self.tree.valid_content()?.checkpoint.end_offset;
        let end = self.segments.last()?.scan.as_ref()?.end;
        (end < covered && !self.changed_during_read()).then_some(end..covered)
    }

    /// Returns the offset of the first record on disk.
    pub(super) fn low(&self) -> Option<Offset> {
        let first = self.segments.first().map(|segment| segment.found.base);
        first.max(self.manifest.valid_content().map(|manifest| manifest.low))
    }

    /// Returns whether no record can follow [`Self::end`].
    pub(super) fn has_exact_end(&self) -> bool {
        self.segments.last().is_none_or(|segment| segment.scan.is_some())
            || self.checkpoint.valid_content().is_some_and(|checkpoint| checkpoint.clean)
    }

    /// Returns the offset after the last record that is known to exist.
    pub(super) fn end(&self) -> Option<Offset> {
        let read = self.segments.last().and_then(|segment| segment.scan.as_ref());
        let read = read.map(|survey| survey.end);
        let known = self.checkpoint.valid_content().map(|checkpoint| checkpoint.offset);
        let index = self.segments.last().and_then(|segment| segment.end);
        read.or(known.max(index))
    }

    /// Returns the total size of the segment files, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.found.len).sum()
    }

    /// Returns whether any segment changed while it was read.
    pub(super) fn changed_during_read(&self) -> bool {
        self.segments.iter().any(|segment| segment.moving)
    }
}

/// Returns whether the segment's header is corrupt or the file was replaced. Without a scan, only the header can reveal
/// corruption.
fn header_is_lost(segment: &SegmentReport) -> bool {
    segment.header.is_none() || segment.replaced
}

fn whole_segment_range(segment: &SegmentReport) -> CorruptRange {
    let found = segment.found;
    CorruptRange {
        segment: found.base,
        positions: FilePosition::new(0)..FilePosition::new(found.len),
        offsets: found.base..found.next.or(segment.end).unwrap_or(found.base).max(found.base),
    }
}

/// Returns the label that is printed for a header state.
pub(super) const fn header_word(state: SegmentHeaderState) -> &'static str {
    match state {
        SegmentHeaderState::Ours => "ok",
        SegmentHeaderState::Unnamed => "without base offset",
        SegmentHeaderState::Foreign => "from another segment",
        SegmentHeaderState::Replaced => "from an older version of the file",
        SegmentHeaderState::Damaged => "damaged",
    }
}
