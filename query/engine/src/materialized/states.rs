//! The files with the states of a view, each for a *span* of offsets.
//!
//! A span of level 0 has [`SPAN_RECORDS`] offsets, one of each next level as many as [`SPAN_PARTS`] of the level below. It begins at a
//! multiple of its length. So two spans have nothing in common, or one is part of the other, and each record is in one state of an answer.
//!
//! The name of a file says the plan that it belongs to, the partition, the level and the number of the span; there is no other list. It is
//! complete and synced before it gets its name, so one that is there is whole after any crash.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::limits::{SPAN_LEVEL_MAX, SPAN_PARTS, SPAN_RECORDS};
use crate::log::PartitionRange;

/// A range of offsets that may have a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span {
    partition: u32,
    level: u32,
    number: u64,
}

/// Offsets of a span.
fn length(level: u32) -> u64 {
    SPAN_RECORDS * SPAN_PARTS.pow(level)
}

impl Span {
    /// The largest spans within a piece, in its order.
    fn within(piece: &PartitionRange) -> Vec<Self> {
        let (partition, end) = (piece.partition.get(), piece.offsets.end.get());
        let mut start = piece.offsets.start.get().next_multiple_of(SPAN_RECORDS);
        let mut spans = Vec::new();
        while start + SPAN_RECORDS <= end {
            let fits =
                |level: &u32| start.is_multiple_of(length(*level)) && start + length(*level) <= end;
            let level = (1..=SPAN_LEVEL_MAX).rev().find(fits).unwrap_or(0);
            spans.push(Self { partition, level, number: start / length(level) });
            start += length(level);
        }
        spans
    }

    /// The spans of the level below that it consists of.
    pub(crate) fn parts(self) -> impl Iterator<Item = Self> {
        let Self { partition, level, number } = self;
        let first = number * SPAN_PARTS;
        let numbers = if level == 0 { 0..0 } else { first..first + SPAN_PARTS };
        numbers.map(move |number| Self { partition, level: level.saturating_sub(1), number })
    }

    /// The records that it stands for.
    pub(crate) fn piece(self) -> PartitionRange {
        let start = self.number * length(self.level);
        PartitionRange::new(self.partition, start..start + length(self.level))
    }
}

/// The states of a plan.
#[derive(Clone, Debug)]
pub(crate) struct States {
    folder: PathBuf,
    plan: u64,
    stored: BTreeSet<Span>,
}

/// The states in a folder: their plans, spans and paths.
fn files(folder: &Path) -> impl Iterator<Item = (u64, Span, PathBuf)> {
    fs::read_dir(folder).into_iter().flatten().flatten().filter_map(|entry| {
        let name = entry.file_name();
        let mut parts = name.to_str()?.strip_suffix(".arrow")?.split('-');
        let plan = u64::from_str_radix(parts.next()?, 16).ok()?;
        let partition = parts.next()?.parse().ok()?;
        let level = parts.next()?.parse().ok().filter(|level| *level <= SPAN_LEVEL_MAX)?;
        let span = Span { partition, level, number: parts.next()?.parse().ok()? };
        Some((plan, span, entry.path()))
    })
}

/// Removes the states of all other plans, and what a crash has left.
pub(crate) fn clean(folder: &Path, plans: &[u64]) {
    let others = files(folder).filter(|(plan, ..)| !plans.contains(plan));
    let entries = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let parts = entries.filter(|path| path.extension().is_some_and(|ending| ending == "part"));
    for path in others.map(|(.., path)| path).chain(parts) {
        fs::remove_file(path).ok(); // The next one tries again.
    }
}

impl States {
    /// Those in a folder; none if there is no such folder.
    pub(crate) fn find(folder: PathBuf, plan: u64) -> Self {
        let mut states = Self { folder, plan, stored: BTreeSet::new() };
        states.look();
        states
    }

    /// Finds out which there are now.
    pub(crate) fn look(&mut self) {
        let own = files(&self.folder).filter(|(found, ..)| *found == self.plan);
        self.stored = own.map(|(_, span, _)| span).collect();
    }

    /// The number that tells the plan from others.
    pub(crate) fn plan(&self) -> u64 {
        self.plan
    }

    pub(crate) fn path(&self, span: Span) -> PathBuf {
        let (plan, Span { partition, level, number }) = (self.plan, span);
        self.folder.join(format!("{plan:016x}-{partition}-{level}-{number}.arrow"))
    }

    pub(crate) fn has(&self, span: Span) -> bool {
        self.stored.contains(&span)
    }

    /// Adds a state that was made. The smallest ones are many, and go when they were merged. The others stay: what lies before the end of
    /// a span may be truncated.
    pub(crate) fn add(&mut self, span: Span) {
        self.stored.insert(span);
        for part in span.parts().filter(|part| part.level == 0) {
            self.remove(part);
        }
    }

    fn remove(&mut self, span: Span) {
        if self.stored.remove(&span) {
            fs::remove_file(self.path(span)).ok(); // It is of no use, and of no harm.
        }
    }

    /// Removes the states of records that are not there any more: those before the pieces.
    pub(crate) fn forget(&mut self, pieces: &[PartitionRange]) {
        let is_there = |span: &Span| {
            let mut of_partition =
                pieces.iter().filter(|piece| piece.partition.get() == span.partition);
            of_partition.any(|piece| piece.offsets.start <= span.piece().offsets.start)
        };
        let gone: Vec<Span> = self.stored.iter().copied().filter(|span| !is_there(span)).collect();
        for span in gone {
            self.remove(span);
        }
    }

    /// The states for a piece, and what they leave of it.
    pub(crate) fn cut(&self, piece: &PartitionRange) -> (Vec<Span>, Vec<PartitionRange>) {
        fn collect(states: &States, span: Span, found: &mut Vec<Span>) {
            if states.has(span) {
                found.push(span);
            } else {
                for part in span.parts() {
                    collect(states, part, found);
                }
            }
        }
        let (mut found, mut rest, mut left) = (Vec::new(), Vec::new(), piece.clone());
        for span in Span::within(piece) {
            collect(self, span, &mut found);
        }
        for span in &found {
            let offsets = span.piece().offsets;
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

    /// The spans of a piece that have no state: those whose records are to be read, and then those whose parts are to be merged.
    pub(crate) fn missing(&self, piece: &PartitionRange) -> (Vec<Span>, Vec<Span>) {
        fn want(states: &States, span: Span, (read, merged): (&mut Vec<Span>, &mut Vec<Span>)) {
            if states.has(span) {
                return;
            }
            // The records of small spans are read at once, if none of them has a state.
            if span.level == 0 || (span.level == 1 && !span.parts().any(|part| states.has(part))) {
                read.push(span);
                return;
            }
            for part in span.parts() {
                want(states, part, (read, merged));
            }
            merged.push(span);
        }
        let (mut read, mut merged) = (Vec::new(), Vec::new());
        for span in Span::within(piece) {
            want(self, span, (&mut read, &mut merged));
        }
        (read, merged)
    }
}

#[cfg(test)]
mod tests {
    use quickcheck::quickcheck;

    use super::*;

    const SPAN: u64 = SPAN_RECORDS;

    fn span(level: u32, number: u64) -> Span {
        Span { partition: 0, level, number }
    }

    fn states(stored: &[Span]) -> States {
        States { folder: "s".into(), plan: 7, stored: stored.iter().copied().collect() }
    }

    #[test]
    fn the_largest_spans_are_wanted_and_their_parts_first() {
        let piece = PartitionRange::new(0, 15 * SPAN - 1..33 * SPAN + 1);
        assert_eq!(Span::within(&piece), [span(0, 15), span(1, 1), span(0, 32)]);
        let (read, merged) = states(&[]).missing(&piece);
        assert_eq!((read, merged), (vec![span(0, 15), span(1, 1), span(0, 32)], vec![]));
        let (read, merged) = states(&[span(0, 15), span(0, 16)]).missing(&piece);
        assert_eq!(read.first(), Some(&span(0, 17)));
        assert_eq!((read.len(), merged), (16, vec![span(1, 1)]));
        let (read, merged) = states(&[]).missing(&PartitionRange::new(0, 0..length(2)));
        assert_eq!((read.len(), merged), (16, vec![span(2, 0)]));
    }

    #[test]
    fn states_go_with_their_records() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        let plan = |number| States::find(path.to_owned(), number);
        for number in [15, 16, 17] {
            fs::write(plan(7).path(span(0, number)), "").unwrap();
        }
        fs::write(plan(8).path(span(1, 0)), "").unwrap();
        fs::write(path.join("x.part"), "").unwrap();
        clean(path, &[7]);
        assert_eq!(plan(8).stored.len(), 0);
        assert!(!path.join("x.part").exists());
        plan(7).forget(&[PartitionRange::new(0, 16 * SPAN..20 * SPAN)]);
        assert_eq!(plan(7).stored, [span(0, 16), span(0, 17)].into());
        plan(7).add(span(1, 1));
        assert_eq!(plan(7).stored, [].into());
    }

    quickcheck! {
        fn each_record_is_in_one_state_or_is_read(
            start: u16, length: u16, stored: Vec<(u8, u8)>
        ) -> bool {
            // A few records more or less than whole spans.
            let start = u64::from(start) * SPAN / 64;
            let piece = PartitionRange::new(0, start..start + u64::from(length) * SPAN / 64);
            let stored = stored.iter().map(|(level, number)| span(u32::from(level % 3), (*number).into()));
            let (found, rest) = states(&stored.collect::<Vec<_>>()).cut(&piece);
            let mut all: Vec<PartitionRange> = found.into_iter().map(Span::piece).chain(rest).collect();
            all.sort_by_key(|part| part.offsets.start);
            let mut next = piece.offsets.start;
            let are_adjacent = all.iter().all(|part| {
                let is_next = part.offsets.start == next && !part.offsets.is_empty();
                next = part.offsets.end;
                is_next
            });
            are_adjacent && next == piece.offsets.end
        }
    }
}
