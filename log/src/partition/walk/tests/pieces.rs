//! Tests that a walk through several pieces has the same result as a walk through the whole segment.

use super::*;
use crate::batch::{Item, Items};

const BATCHES: u64 = 12;

/// Builds a segment of four write groups, each with three batches of two records.
fn segment() -> SegmentBytes {
    let mut segment = SegmentBytes::new(5, Offset::ZERO, Vec::new());
    for group in 0..4 {
        let batches: Vec<_> = (0..3).map(|at| unsealed(group * 3 + at, 500, 2, None)).collect();
        let flags = if group == 0 { MarkFlags::OPENING } else { MarkFlags::NONE };
        segment.group(&batches, flags);
    }
    segment
}

/// Creates a walk from the start of the segment to the offset `from`.
fn walk(segment: &SegmentBytes, from: u64, bytes_max: usize) -> SegmentWalk {
    let opening = IncarnationStart {
        segment: Offset::ZERO,
        position: segment.groups[0].0,
        incarnation: Incarnation::new(1),
    };
    let known = WalkContext { key: segment.header.key(), opening, holes: Vec::new() };
    let (from, limit) = (Offset::new(from), Offset::new(BATCHES * 2));
    let plan = FilePlan { segment: Offset::ZERO, closed: None, from, limit };
    let start = IndexScanStart { position: FilePosition::STREAM_START, offset: Offset::ZERO };
    SegmentWalk::new(&plan, start, ReadTarget::Offset(bytes_max), known)
}

/// Splits the segment's stream into pieces at the positions in `cuts`.
fn pieces(segment: &SegmentBytes, cuts: &[usize]) -> Vec<Slice> {
    let start = usize::try_from(FilePosition::STREAM_START.get()).unwrap();
    let bytes = Rc::new(segment.file.clone());
    let ends = cuts.iter().copied().chain([bytes.len()]);
    let mut from = start;
    ends.map(|to| Slice::of_shared(Rc::clone(&bytes), std::mem::replace(&mut from, to)..to))
        .collect()
}

/// Returns the start position of each batch.
fn starts(segment: &SegmentBytes) -> Vec<usize> {
    let start = usize::try_from(FilePosition::STREAM_START.get()).unwrap();
    let (mut at, mut starts) = (start, Vec::new());
    for item in Items::new(&segment.file[start..]).take_while(Result::is_ok).flatten() {
        if let Item::Batch(_) = &item {
            starts.push(at);
        }
        at += match item {
            Item::Batch(batch) => batch.header().total_len(),
            Item::Mark(_) => crate::batch::MARK_BYTES,
        };
    }
    starts
}

/// Returns the batches that a walk found, the offsets that it reported, and the number of pieces that they span.
fn batches(walked: &WalkOutcome) -> (Vec<Vec<u8>>, Range<u64>, usize) {
    let WalkOutcome::Found { slices, offsets, .. } = walked else { panic!("nothing was found") };
    let found = slices.iter().flat_map(|slice| Items::new(slice).batches());
    let bytes = found.map(|batch| batch.unwrap().bytes().to_vec()).collect();
    (bytes, offsets.start.get()..offsets.end.get(), slices.len())
}

#[test]
fn pieces_that_begin_with_batches_give_what_the_whole_gives() {
    let segment = segment();
    let starts = starts(&segment);
    assert_eq!(starts.len() as u64, BATCHES);
    for from in 0..BATCHES * 2 {
        for bytes_max in [1, 1200, 3000, 1 << 20] {
            let whole =
                batches(&walk(&segment, from, bytes_max).walk_pieces(&pieces(&segment, &[])));
            for (at, first) in starts.iter().enumerate() {
                for second in &starts[at + 1..] {
                    let pieces = pieces(&segment, &[*first, *second]);
                    let told = batches(&walk(&segment, from, bytes_max).walk_pieces(&pieces));
                    let found =
                        batches(&walk(&segment, from, bytes_max).verifying().walk_pieces(&pieces));
                    assert_eq!(told, found);
                    let len: usize = found.0.iter().map(Vec::len).sum();
                    assert!(found.0.len() == 1 || len <= bytes_max, "{from}, {bytes_max}: {len}");
                    // Commit marks between pieces are not returned to the reader. A walk through pieces may therefore
                    // fit one more batch in `bytes_max` than a walk through the whole segment.
                    assert!(
                        found.0.starts_with(&whole.0),
                        "{from}, {bytes_max}, {first}, {second}"
                    );
                    assert!(bytes_max != 1 << 20 || found.0 == whole.0 && found.1 == whole.1);
                    assert_eq!(found.1.start, whole.1.start);
                }
            }
        }
    }
}

#[test]
fn a_batch_that_goes_on_in_the_next_piece_ends_the_walk_before_it() {
    let segment = segment();
    let starts = starts(&segment);
    let end = starts[7] + 128;
    let pieces = pieces(&segment, &[starts[3], end]);
    let (found, offsets, count) = batches(&walk(&segment, 0, 1 << 20).walk_pieces(&pieces));
    assert_eq!((found.len(), offsets, count), (7, 0..14, 2));
    let mut walk = walk(&segment, 14, 1 << 20);
    let WalkOutcome::NeedBytes(len) = walk.walk_pieces(&pieces) else { panic!("it was found") };
    let (position, expected) = (walk.current_start().position.get(), starts[8] - starts[7]);
    assert_eq!((position, len), (starts[7] as u64, expected), "the whole of it in one piece");
}

#[test]
fn a_header_that_goes_on_behind_the_last_piece_is_no_damage() {
    let segment = segment();
    let starts = starts(&segment);
    let pieces = &pieces(&segment, &[starts[3], starts[3] + 64])[..2];
    let mut walk = walk(&segment, 6, 1 << 20);
    let walked = walk.walk_pieces(pieces);
    assert!(matches!(walked, WalkOutcome::NeedBytes(HEADER_BYTES)), "{walked:?}");
    assert_eq!(walk.current_start().position.get(), starts[3] as u64);
    let walked = walk.walk_pieces(&pieces[1..]);
    assert!(matches!(walked, WalkOutcome::Corrupt(..)), "the file ends there: {walked:?}");
}

#[test]
fn corruption_after_intact_pieces_is_reported_by_the_next_read() {
    let mut segment = segment();
    let starts = starts(&segment);
    segment.file[starts[5] + 300] ^= 1;
    let cut = pieces(&segment, &[starts[2], starts[5]]);
    let (found, offsets, _) = batches(&walk(&segment, 0, 1 << 20).verifying().walk_pieces(&cut));
    assert_eq!((found.len(), offsets), (5, 0..10));
    let walked = walk(&segment, 10, 1 << 20).verifying().walk_pieces(&cut);
    let WalkOutcome::Corrupt(at, Some(end)) = walked else { panic!("it was not met") };
    assert_eq!((at.offset.get(), end.offset.get()), (10, 12));
}
