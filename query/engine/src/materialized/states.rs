//! The state files of a materialized view, each of which covers one *span* of offsets.
//!
//! A span of level 0 has [`SPAN_RECORDS`] offsets, and a span of a higher level consists of [`SPAN_PARTS`] spans of the
//! level below. Every span starts at a multiple of its length. Two spans are therefore either disjoint or nested, so a
//! query can count each record exactly once.
//!
//! A file's name contains the hash of its plan, and the partition, level and number of its span. There is no other
//! index. A file is written and fsynced under a temporary name and then renamed, so a crash never leaves a partial
//! state.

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

/// Returns the number of offsets in a span of this level.
fn length(level: u32) -> u64 {
    SPAN_RECORDS * SPAN_PARTS.pow(level)
}

impl Span {
    /// Returns the largest spans that fit within a range, in offset order.
    fn within(range: &PartitionRange) -> Vec<Self> {
        let (partition, end) = (range.partition.get(), range.offsets.end.get());
        let mut start = range.offsets.start.get().next_multiple_of(SPAN_RECORDS);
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

/// The states of a plan.
#[derive(Clone, Debug)]
pub(crate) struct States {
    folder: PathBuf,
    plan: u64,
    stored: BTreeSet<Span>,
}

/// Lists the plan hash, span and path of each state file in a directory.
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

/// Removes the states of all plans other than `plans`, and temporary files left by a crash.
pub(crate) fn clean(folder: &Path, plans: &[u64]) {
    let others = files(folder).filter(|(plan, ..)| !plans.contains(plan));
    let entries = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let parts = entries.filter(|path| path.extension().is_some_and(|ending| ending == "part"));
    for path in others.map(|(.., path)| path).chain(parts) {
        fs::remove_file(path).ok(); // The next cleanup tries again.
    }
}

impl States {
    /// Lists the states of a plan in a directory. A missing directory has no states.
    pub(crate) fn find(folder: PathBuf, plan: u64) -> Self {
        let mut states = Self { folder, plan, stored: BTreeSet::new() };
        states.reload();
        states
    }

    /// Reloads the list of states from the directory.
    pub(crate) fn reload(&mut self) {
        let own = files(&self.folder).filter(|(found, ..)| *found == self.plan);
        self.stored = own.map(|(_, span, _)| span).collect();
    }

    /// Returns the hash that identifies the plan.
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

    /// Registers a newly stored state. If its parts are of level 0, they are removed, because such states are numerous.
    /// Larger parts are kept, because they remain usable if the log is truncated within the span.
    pub(crate) fn add(&mut self, span: Span) {
        self.stored.insert(span);
        for part in span.parts().filter(|part| part.level == 0) {
            self.remove(part);
        }
    }

    fn remove(&mut self, span: Span) {
        if self.stored.remove(&span) {
            fs::remove_file(self.path(span)).ok(); // A leftover file is harmless.
        }
    }

    /// Removes the states that cover deleted records, that is, those that start before `pieces`.
    pub(crate) fn forget(&mut self, pieces: &[PartitionRange]) {
        let is_retained = |span: &Span| {
            let mut of_partition =
                pieces.iter().filter(|range| range.partition.get() == span.partition);
            of_partition.any(|range| range.offsets.start <= span.range().offsets.start)
        };
        let gone: Vec<Span> =
            self.stored.iter().copied().filter(|span| !is_retained(span)).collect();
        for span in gone {
            self.remove(span);
        }
    }

    /// Returns the spans within a range that have states, and the ranges that those spans do not cover.
    pub(crate) fn cut(&self, range: &PartitionRange) -> (Vec<Span>, Vec<PartitionRange>) {
        fn collect(states: &States, span: Span, found: &mut Vec<Span>) {
            if states.has(span) {
                found.push(span);
            } else {
                for part in span.parts() {
                    collect(states, part, found);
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

    /// Returns the spans of a range that have no state: first those to compute from records, then those to merge from
    /// their parts.
    pub(crate) fn missing(&self, range: &PartitionRange) -> (Vec<Span>, Vec<Span>) {
        fn want(states: &States, span: Span, (read, merged): (&mut Vec<Span>, &mut Vec<Span>)) {
            if states.has(span) {
                return;
            }
            // A span of level 1 is computed directly from its records if none of its parts has a state.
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
        for span in Span::within(range) {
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
    fn obsolete_states_are_removed() {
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
