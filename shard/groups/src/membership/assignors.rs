//! The server-side partition assignors.

use std::collections::{BTreeMap, BTreeSet};

use pyralog_formats::ids::LogId;

use crate::PartitionKey;

/// The work limit of rebalancing: the assignor may examine this many partitions, plus the total number of partitions,
/// while it looks for partitions to move. When members have different subscriptions, a less even assignment is better
/// than delaying other clients.
const BALANCE_PROBES_MAX: usize = 10_000;

/// A partition assignment strategy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Assignor {
    /// Gives every member the same number of partitions, and preserves existing assignments where possible.
    #[default]
    Uniform,
    /// Gives every member a range of each topic. Topics with the same partition count get the same ranges.
    Range,
    /// Gives every member all partitions of its topics. Only share groups use this.
    Everything,
}

/// An assignor's view of a group member.
#[derive(Debug)]
pub(super) struct AssignorMember<'a> {
    /// The topics that the member subscribes to.
    pub(super) reads: &'a BTreeSet<LogId>,
    /// The partitions assigned to the member.
    pub(super) has: BTreeSet<PartitionKey>,
}

impl Assignor {
    /// The assignors that members can request.
    pub(super) const ALL: [(Self, &'static str); 2] =
        [(Self::Uniform, "uniform"), (Self::Range, "range")];

    pub(super) fn of(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(_, known)| *known == name).map(|(assignor, _)| *assignor)
    }

    pub(super) fn name(self) -> &'static str {
        Self::ALL.iter().find(|(known, _)| *known == self).map_or("simple", |(_, name)| name)
    }

    /// Assigns every partition of `topics` to members that subscribe to its topic.
    pub(super) fn assign(self, readers: &mut [AssignorMember<'_>], topics: &BTreeMap<LogId, u32>) {
        match self {
            Self::Uniform => uniform(readers, topics),
            Self::Range => range(readers, topics),
            Self::Everything => {
                for AssignorMember { reads, has } in readers {
                    let topics = topics.iter().filter(|(log, _)| reads.contains(log));
                    *has =
                        topics.flat_map(|(log, count)| (0..*count).map(|it| (*log, it))).collect();
                }
            }
        }
    }
}

fn range(readers: &mut [AssignorMember<'_>], topics: &BTreeMap<LogId, u32>) {
    for reader in readers.iter_mut() {
        reader.has.clear();
    }
    for (log, partitions) in topics {
        let mut those: Vec<_> = readers.iter_mut().filter(|it| it.reads.contains(log)).collect();
        let (count, all) = (those.len() as u64, u64::from(*partitions));
        for number in 0..if count == 0 { 0 } else { *partitions } {
            let index = usize::try_from(u64::from(number) * count / all).unwrap_or(0);
            those[index].has.insert((*log, number));
        }
    }
}

fn uniform(readers: &mut [AssignorMember<'_>], topics: &BTreeMap<LogId, u32>) {
    let numbers = |(log, partitions): (&LogId, &u32)| {
        let log = *log;
        (0..*partitions).map(move |number| (log, number))
    };
    let mut free: BTreeSet<PartitionKey> = topics.iter().flat_map(numbers).collect();
    let mut looks = free.len() + BALANCE_PROBES_MAX;
    for AssignorMember { reads, has } in readers.iter_mut() {
        has.retain(|place| reads.contains(&place.0) && free.remove(place));
    }
    let mut loads = readers.iter().enumerate().map(|(index, it)| (it.has.len(), index)).collect();
    for place in free {
        if let Some((_, to)) = lightest(readers, &loads, place.0) {
            give(readers, &mut loads, place, to);
        }
    }
    while let Some((place, from, to)) = find_balancing_move(readers, &loads, &mut looks) {
        loads.remove(&(readers[from].has.len(), from));
        readers[from].has.remove(&place);
        loads.insert((readers[from].has.len(), from));
        give(readers, &mut loads, place, to);
    }
}

fn give(
    readers: &mut [AssignorMember<'_>],
    loads: &mut BTreeSet<(usize, usize)>,
    place: PartitionKey,
    to: usize,
) {
    loads.remove(&(readers[to].has.len(), to));
    readers[to].has.insert(place);
    loads.insert((readers[to].has.len(), to));
}

/// Returns the subscriber of `log` with the fewest partitions. `loads` holds each member's partition count and index.
fn lightest(
    readers: &[AssignorMember<'_>],
    loads: &BTreeSet<(usize, usize)>,
    log: LogId,
) -> Option<(usize, usize)> {
    loads.iter().copied().find(|(_, index)| readers[*index].reads.contains(&log))
}

/// Finds a partition to move from a member with more partitions to one with fewer.
fn find_balancing_move(
    readers: &[AssignorMember<'_>],
    loads: &BTreeSet<(usize, usize)>,
    looks: &mut usize,
) -> Option<(PartitionKey, usize, usize)> {
    let (least, _) = *loads.first()?;
    for &(load, from) in loads.iter().rev().take_while(|(load, _)| *load > least + 1) {
        let mut next = readers[from].has.first();
        while let Some(place) = next {
            *looks = looks.checked_sub(1)?;
            let (fewer, to) = lightest(readers, loads, place.0)?;
            if fewer + 1 < load {
                return Some((*place, from, to));
            }
            next = readers[from].has.range((place.0, u32::MAX)..).next(); // Skips to the next topic.
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use quickcheck::QuickCheck;

    use super::*;

    /// Runs the assignor for each of the two `subscriptions` in turn. After each run, checks that every partition of a
    /// subscribed topic is assigned to exactly one subscriber.
    fn is_sound(assignor: Assignor, subscriptions: [&[BTreeSet<LogId>]; 2]) -> bool {
        let topics: BTreeMap<_, _> = (0..).map(LogId::new).zip([7, 5, 3, 1]).collect();
        let mut has = vec![BTreeSet::new(); subscriptions[1].len().max(subscriptions[0].len())];
        subscriptions.into_iter().all(|subscriptions| {
            let readers = subscriptions.iter().zip(&mut has);
            let mut readers: Vec<_> = readers
                .map(|(reads, has)| AssignorMember { reads, has: std::mem::take(has) })
                .collect();
            assignor.assign(&mut readers, &topics);
            let sound = topics.iter().all(|(log, partitions)| {
                (0..*partitions).all(|number| {
                    let having = readers.iter().filter(|it| it.has.contains(&(*log, number)));
                    let subscribed = readers.iter().any(|it| it.reads.contains(log));
                    having.clone().count() == usize::from(subscribed)
                        && having.clone().all(|it| it.reads.contains(log))
                })
            });
            let loads: Vec<_> = readers.iter().map(|it| it.has.len()).collect();
            let is_even = loads.iter().max() <= loads.iter().min().map(|least| least + 1).as_ref();
            let is_alike = readers.windows(2).all(|two| two[0].reads == two[1].reads);
            for (reader, kept) in readers.into_iter().zip(&mut has) {
                *kept = reader.has;
            }
            sound && (is_even || !is_alike || assignor == Assignor::Range)
        })
    }

    #[test]
    fn every_partition_has_one_reader_and_all_have_as_many() {
        fn property(before: Vec<Vec<u8>>, after: Vec<Vec<u8>>, are_alike: bool) -> bool {
            let [before, after] = [before, after].map(|members| {
                let logs = |reads: Vec<u8>| {
                    reads.iter().map(|it| LogId::new(u64::from(*it % 5))).collect()
                };
                let mut members: Vec<BTreeSet<LogId>> = members.into_iter().map(logs).collect();
                if let Some(first) = members.first().cloned().filter(|_| are_alike) {
                    members.fill(first);
                }
                members
            });
            Assignor::ALL.iter().all(|(assignor, _)| is_sound(*assignor, [&before, &after]))
        }
        QuickCheck::new()
            .tests(500)
            .quickcheck(property as fn(Vec<Vec<u8>>, Vec<Vec<u8>>, bool) -> bool);
    }

    #[test]
    fn only_as_many_partitions_move_as_must() {
        let (log, topics) = (LogId::new(1), BTreeMap::from([(LogId::new(1), 8)]));
        let reads = BTreeSet::from([log]);
        let has = [0..4, 4..8, 0..0].map(|numbers| numbers.map(|number| (log, number)).collect());
        let mut readers = has.clone().map(|has| AssignorMember { reads: &reads, has });
        Assignor::Uniform.assign(&mut readers, &topics);
        let kept =
            readers.iter().zip(&has).map(|(now, before)| now.has.intersection(before).count());
        assert_eq!(kept.sum::<usize>(), 6, "{readers:?}");
        Assignor::Range.assign(&mut readers, &topics);
        assert_eq!(readers.map(|it| it.has.len()), [3, 3, 2]);
    }
}
