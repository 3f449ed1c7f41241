//! Tests walks over intact segments and over segments with stale or misplaced data.

mod pieces;

use std::rc::Rc;

use super::*;
use crate::testing::{SegmentBytes, unsealed};

const GROUPS: u64 = 6;
const RECORDS: u64 = 3;

/// Builds a segment of equally long write groups with one batch each. `lives` lists the incarnation that wrote each
/// group. A group's create time is its number.
fn segment(generation: u64, lives: [u32; 6]) -> SegmentBytes {
    let mut segment = SegmentBytes::new(generation, Offset::ZERO, Vec::new());
    for (group, life) in (0..GROUPS).zip(lives) {
        let opens = segment.incarnation != Incarnation::new(life) || group == 0;
        segment.incarnation = Incarnation::new(life);
        let flags = if opens { MarkFlags::OPENING } else { MarkFlags::NONE };
        segment.group(&[unsealed(group, 1000, 3, None)], flags);
    }
    segment
}

/// Returns the walk context that the segment's last incarnation would have.
fn walk_context_of(segment: &SegmentBytes, lives: [u32; 6]) -> WalkContext {
    let opened = lives.iter().position(|life| *life == lives[5]).unwrap();
    let opening = IncarnationStart {
        segment: Offset::ZERO,
        position: segment.groups[opened].0,
        incarnation: Incarnation::new(lives[5]),
    };
    WalkContext { key: segment.header.key(), opening, holes: Vec::new() }
}

/// Copies the write group `source` of `from` over the write group `target` of `to`.
fn misplace(from: &SegmentBytes, source: usize, to: &mut SegmentBytes, target: usize) {
    let at = |group: usize| usize::try_from(from.groups[group].0.get()).unwrap();
    let len = at(1) - at(0);
    let bytes = from.file[at(source)..at(source) + len].to_vec();
    to.file[at(target)..at(target) + len].copy_from_slice(&bytes);
}

fn start(segment: &SegmentBytes, group: usize) -> IndexScanStart {
    let (position, offset) = segment.groups[group];
    IndexScanStart { position, offset }
}

/// The target and the starting point of a walk.
struct Search {
    start: IndexScanStart,
    target: ReadTarget,
    from: u64,
}

/// Runs a search, reading `len` bytes at a time.
fn walk(
    segment: &SegmentBytes,
    known: &WalkContext,
    Search { start, target, from }: Search,
    len: usize,
) -> WalkOutcome {
    let limit = Offset::new(GROUPS * RECORDS);
    let from = Offset::new(from);
    let plan = FilePlan { segment: Offset::ZERO, closed: None, from, limit };
    let mut walk = SegmentWalk::new(&plan, start, target, known.clone()).verifying();
    let (file, mut wanted) = (Rc::new(segment.file.clone()), len);
    loop {
        let at = usize::try_from(walk.current_start().position.get()).unwrap();
        let end = file.len().min(at + wanted);
        match walk.walk_pieces(&[Slice::of_shared(Rc::clone(&file), at..end)]) {
            WalkOutcome::NeedBytes(needed) => wanted = needed.max(len),
            walked => return walked,
        }
    }
}

/// Returns the offsets that a walk to `from` yields, or the position and offset of the corruption that it finds.
fn offsets(
    segment: &SegmentBytes,
    known: &WalkContext,
    from: u64,
) -> Result<Range<u64>, (u64, u64)> {
    let target = ReadTarget::Offset(1 << 20);
    let search = Search { start: start(segment, 0), target, from };
    match walk(segment, known, search, 1 << 20) {
        WalkOutcome::Found { offsets, .. } => Ok(offsets.start.get()..offsets.end.get()),
        WalkOutcome::Corrupt(at, None) => Err((at.position.get(), at.offset.get())),
        other => panic!("{other:?}"),
    }
}

const ONE_LIFE: [u32; 6] = [1; 6];

#[test]
fn a_whole_segment_is_walked_from_every_group_in_pieces_of_any_length() {
    for lives in [ONE_LIFE, [1, 1, 2, 2, 4, 4]] {
        let segment = segment(5, lives);
        let known = walk_context_of(&segment, lives);
        for (group, from) in (0..GROUPS).flat_map(|group| (0..18).map(move |from| (group, from))) {
            let start = start(&segment, usize::try_from(group).unwrap());
            if start.offset.get() > from {
                continue;
            }
            for len in [64, 200, 1 << 20] {
                let target = ReadTarget::Offset(1 << 20);
                let walked = walk(&segment, &known, Search { start, target, from }, len);
                let WalkOutcome::Found { offsets, .. } = walked else { panic!("{walked:?}") };
                assert_eq!(offsets.start.get(), from / RECORDS * RECORDS, "from {from}");
                assert!(len < 1 << 20 || offsets.end.get() == 18);
            }
        }
    }
}

#[test]
fn a_later_group_in_the_place_of_an_earlier_one_is_damage_and_not_skipped_to() {
    for (source, target) in (0..6).flat_map(|source| (0..6).map(move |target| (source, target))) {
        let mut other = segment(5, ONE_LIFE);
        let known = walk_context_of(&other, ONE_LIFE);
        misplace(&segment(5, ONE_LIFE), source, &mut other, target);
        let expected = if source == target {
            Ok(0..18)
        } else if target == 0 {
            Err((4096, 0))
        } else {
            Ok(0..target as u64 * RECORDS)
        };
        assert_eq!(offsets(&other, &known, 0), expected, "{source} at {target}");
        if source != target {
            let missing = start(&other, target);
            let damaged = Err((missing.position.get(), missing.offset.get()));
            for from in missing.offset.get()..18 {
                assert_eq!(offsets(&other, &known, from), damaged, "{source} at {target}");
            }
        }
    }
}

#[test]
fn a_search_by_time_meets_a_misplaced_group_as_damage() {
    let mut other = segment(5, ONE_LIFE);
    let known = walk_context_of(&other, ONE_LIFE);
    misplace(&segment(5, ONE_LIFE), 4, &mut other, 2);
    let search = |time| {
        let target = ReadTarget::Time(Timestamp::new(time));
        walk(&other, &known, Search { start: start(&other, 0), target, from: 0 }, 1 << 20)
    };
    assert!(matches!(search(1), WalkOutcome::Found { offsets, .. } if offsets.start.get() == 3));
    for time in 2..5 {
        let walked = search(time);
        assert!(
            matches!(walked, WalkOutcome::Corrupt(at, None) if at == start(&other, 2)),
            "{time}"
        );
    }
}

#[test]
fn batches_that_a_walk_starts_with_are_told_by_their_offset() {
    let mut other = segment(5, ONE_LIFE);
    let known = walk_context_of(&other, ONE_LIFE);
    misplace(&segment(5, ONE_LIFE), 4, &mut other, 2);
    let group = start(&other, 2);
    let batch = IndexScanStart { position: group.position.plus(64), ..group };
    let search = Search { start: batch, target: ReadTarget::Offset(1 << 20), from: 6 };
    let walked = walk(&other, &known, search, 1 << 20);
    assert!(matches!(walked, WalkOutcome::Corrupt(at, None) if at == batch));
}

#[test]
fn data_from_an_earlier_incarnation_is_corruption() {
    // A write of the current incarnation was lost. The position still holds an equally long write group from the
    // previous incarnation.
    let lives = [1, 1, 2, 2, 2, 2];
    let mut other = segment(5, lives);
    let known = walk_context_of(&other, lives);
    misplace(&segment(5, ONE_LIFE), 3, &mut other, 3);
    assert_eq!(offsets(&other, &known, 0), Ok(0..9));
    assert_eq!(offsets(&other, &known, 9), Err((start(&other, 3).position.get(), 9)));
    // A lost write of a past incarnation is detected too, because incarnations never decrease from one mark to the
    // next.
    let lives = [1, 2, 2, 2, 3, 3];
    let mut other = segment(5, lives);
    let known = self::walk_context_of(&other, lives);
    misplace(&segment(5, ONE_LIFE), 3, &mut other, 3);
    assert_eq!(offsets(&other, &known, 9), Err((start(&other, 3).position.get(), 9)));
}

#[test]
fn what_the_file_held_for_another_log_is_damage() {
    let mut other = segment(5, ONE_LIFE);
    let known = walk_context_of(&other, ONE_LIFE);
    misplace(&segment(6, ONE_LIFE), 3, &mut other, 3);
    assert_eq!(offsets(&other, &known, 9), Err((start(&other, 3).position.get(), 9)));
}

#[test]
fn a_batch_behind_the_end_of_its_group_is_damage() {
    // The mark declares a shorter write group than the old data that follows it, as if a short group had overwritten
    // the start of a longer one.
    let mut other = segment(5, ONE_LIFE);
    let known = walk_context_of(&other, ONE_LIFE);
    let mut shorter = segment(5, ONE_LIFE);
    (shorter.position, shorter.offset) = shorter.groups[3];
    shorter.group(&[], MarkFlags::IDLE);
    let at = usize::try_from(other.groups[3].0.get()).unwrap();
    other.file[at..at + 64].copy_from_slice(&shorter.file[at..at + 64]);
    assert_eq!(offsets(&other, &known, 9), Err((at as u64 + 64, 9)));
}

#[test]
fn behind_a_hole_the_offsets_go_on_where_the_damage_ends() {
    let mut other = segment(5, ONE_LIFE);
    let mut known = walk_context_of(&other, ONE_LIFE);
    misplace(&segment(5, ONE_LIFE), 4, &mut other, 2);
    let (hole, behind) = (start(&other, 2), start(&other, 3));
    known.holes.push(CorruptRange {
        segment: Offset::ZERO,
        positions: hole.position..behind.position,
        offsets: hole.offset..behind.offset,
    });
    assert_eq!(offsets(&other, &known, 9), Ok(9..18));
    misplace(&segment(5, ONE_LIFE), 5, &mut other, 3);
    assert_eq!(offsets(&other, &known, 9), Err((behind.position.get(), 9)));
}
