//! Collects the Scarab ids of a history for the id oracles. This module is not an oracle itself.
//!
//! An id has a 41-bit timestamp in milliseconds, a 10-bit id slot and a 13-bit sequence number
//! (`docs/concepts/sequencers.md`). The timestamp and the sequence number together form the id slot's *tick*. Readers
//! receive ids batch by batch, so the oracles compare runs of ticks.
//!
//! Ids are unique within a cluster. A replaced disk starts a new cluster, unless the node takes over the id slots of
//! the lost disk. In that case the ids of both disk lifetimes belong to one *era*, within which they must be unique.

use super::evidence::{Evidence, Window};
use crate::history::{IdRun, IssuedIds, Kind, LogPartition, Read};

/// The number of bits in the sequence field.
const SEQUENCE_BITS: u32 = 13;
/// The number of bits in the slot field, which is above the sequence field.
const SLOT_BITS: u32 = 10;

/// The recipient of a run of ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// The client that requested the ids.
    Client,
    /// Records in a partition.
    Records {
        /// The disk lifetime.
        life: usize,
        /// The partition that the event refers to.
        place: LogPartition,
        /// The offset of the first record.
        offset: u64,
        /// The append that contains the first record, and the record's index within it, if known.
        append: Option<(usize, u64)>,
    },
}

/// A run of consecutive ticks in one id slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) era: usize,
    pub(super) slot: u16,
    pub(super) tick: u64,
    pub(super) len: u64,
    pub(super) owner: Owner,
    pub(super) window: Window,
}

impl Run {
    /// Returns the tick after the last one in the run.
    pub(super) const fn end(&self) -> u64 {
        self.tick + self.len
    }

    /// Returns the event of the response that reported the range.
    pub(super) const fn event(&self) -> usize {
        self.window.until
    }
}

/// Splits an id into its slot and its tick.
pub(super) const fn parts(id: u64) -> (u16, u64) {
    let slot = (id >> SEQUENCE_BITS) & ((1 << SLOT_BITS) - 1);
    let tick =
        (id >> (SLOT_BITS + SEQUENCE_BITS) << SEQUENCE_BITS) | (id & ((1 << SEQUENCE_BITS) - 1));
    (slot as u16, tick)
}

/// Returns all issued ids as runs, in the order of the events that reported them. Omits records without an id.
pub(super) fn runs(evidence: &Evidence<'_>) -> Vec<Run> {
    let eras = eras(evidence);
    let mut runs = Vec::new();
    for (event, entry) in evidence.numbered() {
        match &entry.kind {
            Kind::IdsIssued(IssuedIds { begun, slot, first, count }) => {
                let window = Window { since: begun.0, until: event };
                let lives = evidence.lives_of(window);
                let era = eras[*lives.start()];
                if era == eras[*lives.end()] {
                    let (slot, tick, len) = (*slot, *first, *count);
                    runs.push(Run { era, slot, tick, len, owner: Owner::Client, window });
                }
            }
            Kind::Read(read) => {
                let window = Window { since: read.begun.0, until: event };
                if let Some(life) = evidence.life_of(window) {
                    let era = eras[life];
                    let dealt = read.ids.iter().filter(|run| run.id != 0);
                    runs.extend(dealt.flat_map(|run| {
                        of_records(evidence, read, *run).map(move |(offset, id, len, append)| {
                            let (slot, tick) = parts(id);
                            let place = read.place;
                            let owner = Owner::Records { life, place, offset, append };
                            Run { era, slot, tick, len, owner, window }
                        })
                    }));
                }
            }
            _ => {}
        }
    }
    runs
}

/// Splits a run of ids at append boundaries. Yields each part's offset, first id, length and position in its append.
fn of_records<'a>(
    evidence: &'a Evidence<'_>,
    read: &'a Read,
    run: IdRun,
) -> impl Iterator<Item = (u64, u64, u64, Option<(usize, u64)>)> + 'a {
    let at = read.records.partition_point(|seen| seen.offset < run.offset);
    let records = read.records[at..].iter().zip(0..run.len);
    let appends = records.map(move |(seen, nth)| {
        let owner = seen.content.as_ref().ok().and_then(|id| evidence.owner(*id));
        (nth, owner.filter(|_| seen.offset == run.offset + nth))
    });
    let (slot, tick) = parts(run.id);
    let mut appends = appends.peekable();
    std::iter::from_fn(move || {
        let (first, append) = appends.next()?;
        let mut len = 1;
        let follows = |len: u64, next: Option<(usize, u64)>| match (append, next) {
            (Some((one, at)), Some((other, then))) => one == other && at + len == then,
            _ => false,
        };
        while appends.next_if(|(_, next)| follows(len, *next)).is_some() {
            len += 1;
        }
        Some((run.offset + first, id(slot, tick + first), len, append))
    })
}

/// Builds an id from a slot and a tick.
pub(super) const fn id(slot: u16, tick: u64) -> u64 {
    let sequence = tick & ((1 << SEQUENCE_BITS) - 1);
    (tick >> SEQUENCE_BITS) << (SLOT_BITS + SEQUENCE_BITS)
        | (slot as u64) << SEQUENCE_BITS
        | sequence
}

/// Returns the era of each disk lifetime.
fn eras(evidence: &Evidence<'_>) -> Vec<usize> {
    let mut eras: Vec<usize> = (0..evidence.lives()).collect();
    for (event, entry) in evidence.numbered() {
        if entry.kind == Kind::SlotsTakenOver
            && let Some(life) = evidence.life_at(event)
            && let Some(before) = life.checked_sub(1)
        {
            eras[life] = eras[before];
        }
    }
    eras
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_taken_apart_and_put_together() {
        let one = 5 << 23 | 1023 << 13 | 8191;
        assert_eq!(parts(one), (1023, 5 << 13 | 8191));
        assert_eq!(id(1023, (5 << 13 | 8191) + 1), 6 << 23 | 1023 << 13);
    }
}
