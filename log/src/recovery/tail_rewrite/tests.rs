//! Tests which data counts as durable and which is rewritten, using segment files in memory.

use super::*;
use crate::ids::Offset;
use crate::mark::{Incarnation, MarkFlags};
use crate::testing::{SegmentBytes, unsealed};

const BASE: Offset = Offset::new(1000);

fn subject(segment: &SegmentBytes) -> ScanInput {
    ScanInput {
        segment: BASE,
        key: segment.header.key(),
        file_len: segment.file.len() as u64,
        last: true,
        durable_offset: BASE,
        start: FilePosition::STREAM_START,
        start_offset: BASE,
        incarnation: Incarnation::new(0),
        opening: None,
    }
}

fn part(file: &[u8], need: NeededRange) -> &[u8] {
    let start = usize::try_from(need.position.get()).unwrap().min(file.len());
    &file[start..(start + need.len).min(file.len())]
}

fn end_of(file: &[u8], subject: ScanInput) -> ScanEnd {
    let (mut scan, mut events) = (Scan::new(subject), Vec::new());
    loop {
        match scan.need() {
            Ok(need) => scan.supply(part(file, need), &mut events),
            Err(end) => return end,
        }
    }
}

/// Runs an adoption, and returns the pieces to rewrite or the error.
fn adopted(
    file: &[u8],
    subject: ScanInput,
    end: &ScanEnd,
) -> Result<Vec<BlockRewrite>, SegmentChanged> {
    let Some(mut adoption) = TailRewrite::new(subject, end) else { return Ok(Vec::new()) };
    let mut pieces = Vec::new();
    while let Some(need) = adoption.need() {
        adoption.supply(part(file, need))?;
        pieces.extend(adoption.piece());
    }
    assert_eq!(adoption.piece(), None, "nothing is left");
    Ok(pieces)
}

/// Builds a segment of write groups with one batch each. The last `unsynced` groups are not synced.
fn segment(groups: u64, unsynced: u64) -> SegmentBytes {
    let mut segment = SegmentBytes::new(5, BASE, vec![0x5a; 64 << 10]);
    segment.file[4096..].fill(0x5a);
    for group in 0..groups {
        let flags = if group == 0 { MarkFlags::OPENING } else { MarkFlags::NONE };
        segment.group(&[unsealed(group, 900, 2, None)], flags);
        if group + unsynced < groups {
            segment.synced = segment.offset;
        }
    }
    segment
}

/// Returns the offset and position up to which the file is known to be durable, and the byte ranges that are rewritten.
fn found(segment: &SegmentBytes, subject: ScanInput) -> ((u64, FilePosition), Vec<(u64, u64)>) {
    let end = end_of(&segment.file, subject);
    assert_eq!((end.position, end.offset), (segment.position, segment.offset));
    let pieces = adopted(&segment.file, subject, &end).unwrap();
    let ranges = pieces.iter().map(|piece| {
        let start = piece.position.get();
        (start, start + piece.bytes.len() as u64)
    });
    ((end.durable.offset.get(), end.durable.position), ranges.collect())
}

fn blocks(from: FilePosition, to: FilePosition) -> Vec<(u64, u64)> {
    vec![(from.block_start().get(), to.block_end().get())]
}

#[test]
fn of_a_synced_log_only_the_last_group_is_written_again() {
    // The last group's mark shows that all earlier data was synced, but no mark covers that group itself.
    let segment = segment(9, 1);
    let (last, offset) = segment.groups[8];
    let expected = ((offset.get(), last), blocks(last, segment.position));
    assert_eq!(found(&segment, subject(&segment)), expected);
}

#[test]
fn of_a_log_with_unsynced_groups_all_of_these_are_written_again() {
    for unsynced in 1..9 {
        let segment = segment(9, unsynced);
        let (first, offset) = segment.groups[9 - usize::try_from(unsynced).unwrap()];
        let expected = ((offset.get(), first), blocks(first, segment.position));
        assert_eq!(found(&segment, subject(&segment)), expected, "{unsynced} unsynced");
    }
}

#[test]
fn a_mark_without_records_is_written_again_until_another_follows_it() {
    let mut segment = segment(5, 0);
    let idle = segment.position;
    segment.group(&[], MarkFlags::IDLE);
    let (vouched, pieces) = found(&segment, subject(&segment));
    assert_eq!(
        vouched,
        (segment.offset.get(), idle),
        "the idle mark shows that the last group was synced"
    );
    assert_eq!(
        pieces,
        blocks(idle, segment.position),
        "nothing shows that the idle mark itself was synced"
    );
    // The next incarnation rewrote the idle mark, and then wrote its own opening mark.
    let opening = segment.position;
    segment.incarnation = Incarnation::new(2);
    segment.group(&[], MarkFlags::OPENING);
    let (vouched, pieces) = found(&segment, subject(&segment));
    assert_eq!(vouched, (segment.offset.get(), opening));
    assert_eq!(pieces, blocks(opening, segment.position));
}

#[test]
fn what_the_checkpoint_says_was_synced_is_not_written_again() {
    let segment = segment(5, 3);
    let (position, offset) = segment.groups[4];
    let start = ScanInput {
        start: position,
        start_offset: offset,
        incarnation: Incarnation::new(1),
        ..subject(&segment)
    };
    let at_start = ((offset.get(), position), blocks(position, segment.position));
    assert_eq!(found(&segment, start), at_start);
    let closed = ScanInput { start: segment.position, start_offset: segment.offset, ..start };
    let nothing = ((segment.offset.get(), segment.position), vec![]);
    assert_eq!(found(&segment, closed), nothing);
    // If the segment's index is missing, the scan begins at the start of the segment. The end of the synced part is
    // then given as an offset instead of a byte position.
    let promised = ScanInput { durable_offset: segment.offset, ..subject(&segment) };
    assert_eq!(found(&segment, promised), nothing);
}

#[test]
fn promised_damage_is_not_written_again() {
    let segment = segment(9, 4);
    let group = |number: usize| usize::try_from(segment.groups[number].0.get()).unwrap();
    let promised = ScanInput { durable_offset: segment.groups[7].1, ..subject(&segment) };
    let (last, offset) = segment.groups[7];
    let expected = ((offset.get(), last), blocks(last, segment.position));
    let mut holed = segment.clone();
    holed.file[group(6)..group(6) + 64].fill(0);
    assert_eq!(found(&holed, promised), expected, "a group that is gone");
    let mut rotten = segment.clone();
    rotten.file[group(6) + 64 + 200] ^= 1;
    assert_eq!(found(&rotten, promised), expected, "a batch that rotted");
    let all = ScanInput { durable_offset: segment.offset, ..promised };
    let mut rotten = segment.clone();
    rotten.file[group(8) + 64 + 200] ^= 1;
    assert_eq!(found(&rotten, all).1, vec![], "the last one, and promised");
}

#[test]
fn a_hole_that_ends_behind_the_promise_is_not_written_again() {
    // The only evidence that the groups before the hole were synced is in the marks after the hole. Those marks declare
    // only part of the earlier data synced.
    let mut segment = segment(7, 7);
    segment.synced = segment.groups[6].1;
    for group in 7..9 {
        segment.group(&[unsealed(group, 900, 2, None)], MarkFlags::NONE);
    }
    let place = |number: usize| usize::try_from(segment.groups[number].0.get()).unwrap();
    let (start, end) = (place(5), place(7));
    segment.file[start..end].fill(0);
    let (first, offset) = segment.groups[7];
    let expected = ((offset.get(), first), blocks(first, segment.position));
    assert_eq!(found(&segment, subject(&segment)), expected);
}

#[test]
fn the_bytes_come_back_as_they_were_with_zeros_behind_the_end() {
    for (groups, unsynced) in [(1, 1), (5, 2), (9, 9)] {
        let segment = segment(groups, unsynced);
        let end = end_of(&segment.file, subject(&segment));
        let mut expected = segment.file.clone();
        let stop = usize::try_from(end.position.get()).unwrap();
        expected[stop..stop.next_multiple_of(BLOCK_BYTES)].fill(0);
        let mut again = segment.file.clone();
        for BlockRewrite { position, bytes } in
            adopted(&segment.file, subject(&segment), &end).unwrap()
        {
            let at = usize::try_from(position.get()).unwrap();
            again[at..at + bytes.len()].copy_from_slice(&bytes);
        }
        assert!(again == expected, "{groups} groups, {unsynced} of them unsynced");
    }
}

#[test]
fn nothing_is_written_that_is_not_what_the_scan_was_given() {
    let segment = segment(9, 4);
    let end = end_of(&segment.file, subject(&segment));
    let range = end.durable.position.get()..end.position.get();
    for at in range.step_by(61) {
        let mut other = segment.file.clone();
        other[usize::try_from(at).unwrap()] ^= 4;
        let outcome = adopted(&other, subject(&segment), &end);
        assert_eq!(outcome, Err(SegmentChanged), "byte {at}");
    }
    let start = usize::try_from(end.durable.position.get()).unwrap();
    for short in [start - 1, start, start + 63, start + 65, start + 1000] {
        let outcome = adopted(&segment.file[..short], subject(&segment), &end);
        assert_eq!(outcome, Err(SegmentChanged), "the file ends at {short}");
    }
}

#[test]
fn a_long_stretch_comes_in_pieces_that_follow_each_other() {
    let mut segment = SegmentBytes::new(5, BASE, vec![0; 64 << 10]);
    for group in 0..40 {
        let flags = if group == 0 { MarkFlags::OPENING } else { MarkFlags::NONE };
        segment.group(&[unsealed(group, 500_000, 1, None)], flags);
    }
    let end = end_of(&segment.file, subject(&segment));
    let pieces = adopted(&segment.file, subject(&segment), &end).unwrap();
    let longest = pieces.iter().map(|piece| piece.bytes.len()).max().unwrap();
    assert!(pieces.len() > 10 && longest < 2 * WRITE_BYTES_MIN, "{pieces:?}");
    let mut next = FilePosition::STREAM_START;
    for piece in pieces {
        assert_eq!(piece.position, next);
        next = next.plus(piece.bytes.len() as u64);
    }
    assert_eq!(next, end.position.block_end());
}
