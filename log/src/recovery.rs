//! Recovery as a decision table: the state on disk selects exactly one row, and the row determines the action.
//!
//! A segment is scanned one write group at a time. Where the chain of groups stops, four facts determine the action:
//!
//! - The content at that position ([`ScanStop`]): no valid commit mark, a mark whose group is incomplete, or a group
//!   with intact headers and corrupt bodies.
//! - Whether a valid commit mark follows later in the file (`later`).
//! - Whether a record at or after that position was *promised*: a commit mark, a later segment or the recovery
//!   checkpoint shows that the record was on stable storage.
//! - Whether the segment is the last one of its partition.
//!
//! The table follows one rule. **If a missing record was promised, that is corruption and is reported. If it was not
//! promised, that is a torn tail and is truncated.** An incarnation promises only bytes that it wrote itself, only
//! after a successful sync, and never after any sync has failed. Truncation therefore cannot lose a record that was
//! acknowledged as `synced`, and a torn write never looks like corruption.
//!
//! | at the stop | later | promised | last | row |
//! |---|---|---|---|---|
//! | nothing | no | no | yes | [`RecoveryAction::End`] |
//! | nothing | yes | no | yes | [`RecoveryAction::TruncateHole`] |
//! | torn, rotten | any | no | yes | [`RecoveryAction::TruncateTorn`] |
//! | any | any | no | no | [`RecoveryAction::Leftover`] |
//! | rotten | any | yes | any | [`RecoveryAction::SkipBatches`] |
//! | nothing, torn | yes | yes | any | [`RecoveryAction::SkipGroups`] |
//! | nothing, torn | no | yes | any | [`RecoveryAction::QuarantineRest`] |
//!
//! The `scan` state machine walks through a segment. The `adoption` state machine rewrites the records that the scan
//! found but that are not known to have been synced. `recovery_file` performs the I/O for both.

use std::fmt;
use std::ops::Range;

use crate::ids::Offset;
use crate::mark::Incarnation;
use crate::segment::FilePosition;

pub(crate) mod scan;
pub(crate) mod tail_rewrite;

/// The content of a segment at the position where its chain of write groups stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ScanStop {
    /// No valid commit mark: zeros, data of another generation or incarnation, garbage, or the end of the file.
    NoMark,
    /// A valid commit mark, followed by batch headers that do not match it.
    Torn,
    /// A valid commit mark with matching batch headers, but a batch body fails its checksum.
    CorruptBody,
}

impl ScanStop {
    /// All variants.
    pub const ALL: [Self; 3] = [Self::NoMark, Self::Torn, Self::CorruptBody];
}

/// The inputs of the recovery decision table, at the position where a scan stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ScanStopFacts {
    /// The content at that position.
    pub stop: ScanStop,
    /// Whether a valid commit mark follows later in the same file.
    pub later: bool,
    /// Whether a record at or after that position is known to have been on stable storage.
    pub was_durable: bool,
    /// Whether this is the last segment of the partition.
    pub last: bool,
}

/// The action that recovery takes at the position where a scan stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RecoveryAction {
    /// The log ends here normally.
    End,
    /// The last write was torn. Truncate the log here.
    TruncateTorn,
    /// Some unsynced writes are missing, although later ones are present. Truncate the log at the first missing write,
    /// and report the dropped records.
    TruncateHole,
    /// The bytes are left over from an earlier truncation, and the log continues in the next segment. Ignore them.
    Leftover,
    /// Synced batches are corrupt. Quarantine exactly those batches and keep the rest of the write group.
    SkipBatches,
    /// Synced write groups are corrupt. Quarantine everything up to the next valid commit mark and continue there.
    SkipGroups,
    /// Synced write groups are lost up to the end of the segment. Quarantine the rest of the file, and continue in a
    /// new segment after the last record that is known to have been synced.
    QuarantineRest,
}

/// The facts that one row of the decision table matches. `None` matches any value.
type Pattern = (&'static [ScanStop], Option<bool>, Option<bool>, Option<bool>);

/// The decision table: every combination of facts matches exactly one pattern.
const TABLE: [(Pattern, RecoveryAction); 7] = {
    const NOTHING: &[ScanStop] = &[ScanStop::NoMark];
    const BROKEN: &[ScanStop] = &[ScanStop::Torn, ScanStop::CorruptBody];
    const CORRUPT_BODY: &[ScanStop] = &[ScanStop::CorruptBody];
    const UNREADABLE: &[ScanStop] = &[ScanStop::NoMark, ScanStop::Torn];
    [
        // stop, later, promised, last
        ((NOTHING, Some(false), Some(false), Some(true)), RecoveryAction::End),
        ((NOTHING, Some(true), Some(false), Some(true)), RecoveryAction::TruncateHole),
        ((BROKEN, None, Some(false), Some(true)), RecoveryAction::TruncateTorn),
        ((&ScanStop::ALL, None, Some(false), Some(false)), RecoveryAction::Leftover),
        ((CORRUPT_BODY, None, Some(true), None), RecoveryAction::SkipBatches),
        ((UNREADABLE, Some(true), Some(true), None), RecoveryAction::SkipGroups),
        ((UNREADABLE, Some(false), Some(true), None), RecoveryAction::QuarantineRest),
    ]
};

/// Returns the row of the decision table that matches `facts`.
///
/// # Panics
/// Never panics: a test covers every combination of facts.
#[must_use]
pub fn decide(facts: ScanStopFacts) -> RecoveryAction {
    let row = TABLE.iter().find(|(pattern, _)| matches_facts(pattern, facts));
    row.map(|(_, row)| *row).expect("every combination of facts matches a row")
}

fn matches_facts(pattern: &Pattern, facts: ScanStopFacts) -> bool {
    let (stops, later, promised, last) = pattern;
    stops.contains(&facts.stop)
        && later.is_none_or(|later| later == facts.later)
        && promised.is_none_or(|promised| promised == facts.was_durable)
        && last.is_none_or(|last| last == facts.last)
}

/// The state of a segment file's header block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SegmentHeaderState {
    /// The header is valid, and names this partition and the base offset in the file name.
    Ours,
    /// The header is valid and names this partition, but has no base offset, as in a prepared file. The write that
    /// added the base offset was lost.
    Unnamed,
    /// The header is valid but names another log, partition or base offset. This header was written for a different
    /// file name, so the writes of the correct header must have been lost.
    Foreign,
    /// The header is valid and names this partition and base offset, but its generation differs from the one that the
    /// recovery checkpoint lists for this closed segment. Either an operator restored an older file, or the write of
    /// the header was lost.
    Replaced,
    /// Both copies of the header are corrupt.
    Damaged,
}

impl SegmentHeaderState {
    /// All variants.
    pub const ALL: [Self; 5] =
        [Self::Ours, Self::Unnamed, Self::Foreign, Self::Replaced, Self::Damaged];
}

/// The action that recovery takes for a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SegmentFileAction {
    /// Scan the file. If the recovery checkpoint lists the file as a closed segment, use the generation from the
    /// checkpoint. Otherwise use the generation in the header.
    Scan,
    /// Rewrite the header, then scan the file. Use the generation from the recovery checkpoint if it has one, and
    /// otherwise the one in the header.
    RepairHeader,
    /// The file's data cannot be distinguished from that of an earlier generation. Move the file to quarantine and
    /// report its offsets as corrupt.
    Quarantine,
}

/// Returns the action for a segment file. `remembered` is set if the checkpoint records the file's generation.
///
/// Only the file name determines whether a file is a segment of its partition. A file gets that name only after its
/// header is written. A header that contradicts the name is therefore corrupt, and never means that the segment is
/// empty.
#[must_use]
pub const fn decide_file(header: SegmentHeaderState, remembered: bool) -> SegmentFileAction {
    match (header, remembered) {
        (SegmentHeaderState::Ours | SegmentHeaderState::Replaced, _) => SegmentFileAction::Scan,
        (SegmentHeaderState::Unnamed, _)
        | (SegmentHeaderState::Foreign | SegmentHeaderState::Damaged, true) => {
            SegmentFileAction::RepairHeader
        }
        (SegmentHeaderState::Foreign | SegmentHeaderState::Damaged, false) => {
            SegmentFileAction::Quarantine
        }
    }
}

/// The part of a partition that recovery scans.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecoveryExtent {
    /// Only the data that the recovery checkpoint does not cover.
    #[default]
    AfterCheckpoint,
    /// Every segment from its start, including those that the recovery checkpoint covers. This finds corruption that
    /// occurred after the data was written. The checkpoint is still trusted for the synced offsets and the producer
    /// sessions.
    Everything,
}

/// The names under which recovery finds the new segment of an interrupted swap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SwapFilesState {
    /// Whether the new segment exists under its temporary name.
    pub staged: bool,
    /// Whether the new segment already has the name of the first segment that it replaces.
    pub named: bool,
}

/// The action that recovery takes for an interrupted swap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SwapRecoveryAction {
    /// Rename the new segment, then delete the segments that it replaces.
    Finish,
    /// The new segment is already renamed. Delete the segments that it replaces.
    Finished,
    /// The new segment does not exist, so the old segments are untouched. Keep them.
    Undo,
}

/// Returns the action for an interrupted swap. A swap is added to the manifest after the new segment is on stable
/// storage, and before the old segments are touched. A swap is therefore undone only if the disk lost the new segment.
#[must_use]
pub const fn decide_swap(found: SwapFilesState) -> SwapRecoveryAction {
    match found {
        SwapFilesState { named: true, .. } => SwapRecoveryAction::Finished,
        SwapFilesState { staged: true, named: false } => SwapRecoveryAction::Finish,
        SwapFilesState { staged: false, named: false } => SwapRecoveryAction::Undo,
    }
}

/// A corrupt range: records that were known to be on stable storage but cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptRange {
    /// The base offset of the segment, as in its file name.
    pub segment: Offset,
    /// The corrupt byte range in the file, which was copied to quarantine.
    pub positions: Range<FilePosition>,
    /// The offsets of the corrupt records. The range is empty if only commit marks are corrupt.
    pub offsets: Range<Offset>,
}

impl fmt::Display for CorruptRange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "offsets {}..{} at bytes {}..{} of segment {:020}",
            self.offsets.start,
            self.offsets.end,
            self.positions.start,
            self.positions.end,
            self.segment
        )
    }
}

/// The point at which recovery truncated a log whose last writes were incomplete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailTruncation {
    /// The base offset of the truncated segment.
    pub segment: Offset,
    /// The byte position at which the log now ends.
    pub position: FilePosition,
    /// The next offset to be issued.
    pub offset: Offset,
    /// The highest offset in any commit mark after the truncation point, or `offset` if there is no such mark. The
    /// records in `offset..dropped_below` were written, but were dropped because earlier records are missing.
    pub dropped_below: Offset,
}

/// The findings and actions of a recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Whether the partition had been closed cleanly, so that no scan was needed.
    pub clean: bool,
    /// The number of segments in the partition.
    pub segments: u64,
    /// The number of bytes read to find the end of the log.
    pub scanned_bytes: u64,
    /// The number of bytes, in whole blocks, that were rewritten because they were not known to be on stable storage.
    pub rewritten_bytes: u64,
    /// The truncation of incomplete writes, if there was one.
    pub truncation: Option<TailTruncation>,
    /// All corrupt ranges of the partition in order, including those found by earlier recoveries.
    pub corrupt_ranges: Vec<CorruptRange>,
    /// The number of corrupt ranges that this recovery found.
    pub new_corrupt_ranges: u64,
    /// The offset of the first record.
    pub low: Offset,
    /// The next offset to be assigned.
    pub end: Offset,
    /// The new incarnation.
    pub incarnation: Incarnation,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_facts() -> impl Iterator<Item = ScanStopFacts> {
        ScanStop::ALL.into_iter().flat_map(|stop| {
            (0..8).map(move |bits| ScanStopFacts {
                stop,
                later: bits & 1 != 0,
                was_durable: bits & 2 != 0,
                last: bits & 4 != 0,
            })
        })
    }

    #[test]
    fn every_combination_of_facts_selects_exactly_one_row() {
        assert_eq!(all_facts().count(), 24);
        for facts in all_facts() {
            let rows = TABLE.iter().filter(|(pattern, _)| matches_facts(pattern, facts)).count();
            assert_eq!(rows, 1, "{facts:?}");
        }
    }

    #[test]
    fn every_row_is_selected_by_some_facts() {
        for (_, row) in TABLE {
            assert!(all_facts().any(|facts| decide(facts) == row), "{row:?}");
        }
    }

    #[test]
    fn what_was_promised_is_never_cut_and_what_was_not_is_never_damage() {
        for facts in all_facts() {
            let reports = matches!(
                decide(facts),
                RecoveryAction::SkipBatches
                    | RecoveryAction::SkipGroups
                    | RecoveryAction::QuarantineRest
            );
            assert_eq!(reports, facts.was_durable, "{facts:?}");
        }
    }

    #[test]
    fn a_file_is_scanned_whenever_its_generation_is_known() {
        let rows = SegmentHeaderState::ALL
            .map(|header| [false, true].map(|known| decide_file(header, known)));
        let expected = [
            [SegmentFileAction::Scan, SegmentFileAction::Scan],
            [SegmentFileAction::RepairHeader, SegmentFileAction::RepairHeader],
            [SegmentFileAction::Quarantine, SegmentFileAction::RepairHeader],
            [SegmentFileAction::Scan, SegmentFileAction::Scan],
            [SegmentFileAction::Quarantine, SegmentFileAction::RepairHeader],
        ];
        assert_eq!(rows, expected);
    }
}
