//! The list of objects that hold a partition's records, as agreed on by its replicas.
//!
//! Replicas start their segments at different offsets, so an object represents a range of records, not a file that
//! every replica has. A new leader continues by uploading its own whole segments, so its first object may overlap the
//! previous leader's last object.

use std::ops::Range;

use crate::ids::Offset;
use crate::manifest::{Manifest, RemoteSegment};

/// The agreed objects of a partition. Invariant: both their base offsets and their end offsets are increasing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgreedObjects {
    /// The offset below which records were removed. Every object ends after this offset.
    pub low: Offset,
    /// The objects, in offset order.
    pub objects: Vec<RemoteSegment>,
}

impl AgreedObjects {
    /// Removes the records before `low` and adds `objects`. An object is dropped if another object contains all its
    /// records. Of two objects with the same offsets, the one with the higher generation stays, which lets an erasure replace
    /// one.
    pub fn change(&mut self, low: Offset, objects: &[RemoteSegment]) {
        let end = self.end();
        for object in objects {
            self.name(*object);
        }
        self.low = self.low.max(low);
        let gone = self.objects.partition_point(|object| object.end <= self.low);
        self.objects.drain(..gone);
        debug_assert!(end <= self.end(), "the object list has lost the records below {end}");
        debug_assert!(
            self.objects.is_sorted_by(|left, right| left.base < right.base && left.end < right.end),
            "a manifest would reject the order of the objects"
        );
    }

    fn name(&mut self, object: RemoteSegment) {
        let at = self.objects.partition_point(|known| known.base < object.base);
        let before = at.checked_sub(1).map(|before| self.objects[before]);
        let beside = self.objects.get(at).copied().filter(|known| known.base == object.base);
        let beside = beside.filter(|it| it.end != object.end || it.generation >= object.generation);
        if before.into_iter().chain(beside).any(|known| object.end <= known.end) {
            return;
        }
        let covered = self.objects[at..].partition_point(|known| known.end <= object.end);
        self.objects.splice(at..at + covered, [object]);
    }

    /// Returns the offset after the last record that was ever in an object. This offset never decreases.
    pub(crate) fn end(&self) -> Offset {
        self.objects.last().map_or(self.low, |newest| newest.end)
    }

    /// Returns whether the list contains exactly this object.
    pub(crate) fn contains_object(&self, object: &RemoteSegment) -> bool {
        let found = self.objects.binary_search_by_key(&object.base, |known| known.base);
        found.is_ok_and(|at| self.objects[at].is_same(object))
    }
}

impl RemoteSegment {
    /// Returns whether `other` identifies the same object.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        let name = |it: &Self| (it.base, it.end, it.generation, it.epoch);
        name(self) == name(other)
    }
}

impl Manifest {
    /// Replaces the manifest's objects with the agreed objects. If the replicas agreed to remove an object's records,
    /// the object stays listed until this replica has removed those records too. The callback `has` must return whether
    /// the segment of a newly listed object is in the local directory.
    pub(crate) fn adopt(&mut self, agreed: &AgreedObjects, has: impl Fn(&RemoteSegment) -> bool) {
        let before = std::mem::take(&mut self.remote);
        let first = agreed.objects.first().map_or(Offset::MAX, |first| first.base);
        let is_removed = |known: &&RemoteSegment| known.end <= agreed.low && known.base < first;
        let removed = before.iter().filter(is_removed).copied();
        let objects = agreed.objects.iter().map(|object| {
            let known = before.binary_search_by_key(&object.base, |known| known.base);
            let known = known.ok().map(|at| before[at]).filter(|known| known.is_same(object));
            let is_local = known.map_or_else(|| has(object), |known| known.is_local);
            RemoteSegment { is_local, ..*object }
        });
        let low = self.low;
        self.remote = removed.chain(objects).filter(|object| low < object.end).collect();
    }

    /// Returns the offset up to which local segment files were deleted because the object store has their records. It
    /// is zero for an unreplicated partition.
    pub(crate) fn local(&self) -> Offset {
        self.replica.as_ref().map_or(Offset::ZERO, |replica| replica.local)
    }

    /// Returns whether this replica has no local record before `offset`: those records were deleted, or it never had
    /// them.
    pub(crate) fn is_empty_before(&self, offset: Offset) -> bool {
        offset <= self.low.max(self.local())
    }

    /// Notes that this replica is deleting the local segment files that end at or before `offset`.
    pub(crate) fn release_local_before(&mut self, offset: Offset) {
        if let Some(replica) = &mut self.replica {
            replica.local = replica.local.max(offset);
        }
        let going = self.remote.partition_point(|remote| remote.base < offset);
        self.remote[..going].iter_mut().for_each(|remote| remote.is_local = false);
    }

    /// Returns whether the object store has all records in `records`.
    pub(crate) fn stores(&self, records: &Range<Offset>) -> bool {
        self.stored_from(records.start) >= records.end
    }

    /// Returns the end of the contiguous range of records that the object store has, starting at `offset`.
    pub(crate) fn stored_from(&self, offset: Offset) -> Offset {
        let first = self.remote.partition_point(|remote| remote.base <= offset);
        let mut until = offset;
        for remote in &self.remote[first.saturating_sub(1)..] {
            if until < remote.base {
                break;
            }
            until = until.max(remote.end);
        }
        until
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{LogId, PartitionId};
    use crate::manifest::tests::remote;

    fn agreed(objects: &[(u64, u64)]) -> AgreedObjects {
        let objects = objects.iter().map(|(base, end)| remote(*base, *end)).collect();
        AgreedObjects { low: Offset::ZERO, objects }
    }

    fn ranges(objects: &[RemoteSegment]) -> Vec<(u64, u64)> {
        objects.iter().map(|object| (object.base.get(), object.end.get())).collect()
    }

    #[test]
    fn an_object_takes_the_place_of_those_whose_records_it_has() {
        for (object, expected) in [
            ((90, 140), vec![(0, 50), (50, 100), (90, 140)]),
            ((50, 140), vec![(0, 50), (50, 140)]),
            ((0, 140), vec![(0, 140)]),
            ((10, 40), vec![(0, 50), (50, 100)]),
            ((50, 100), vec![(0, 50), (50, 100)]),
            ((120, 130), vec![(0, 50), (50, 100), (120, 130)]),
        ] {
            let mut agreed = agreed(&[(0, 50), (50, 100)]);
            agreed.change(Offset::ZERO, &[remote(object.0, object.1)]);
            assert_eq!(ranges(&agreed.objects), expected, "{object:?}");
        }
    }

    #[test]
    fn a_delayed_proposal_does_not_bring_back_a_replaced_object() {
        let (mut agreed, old) = (agreed(&[(0, 50), (40, 100), (100, 150)]), remote(40, 100));
        let new = RemoteSegment { generation: old.generation + 1, ..old };
        agreed.change(Offset::ZERO, &[new, old]);
        assert_eq!(agreed.objects, [remote(0, 50), new, remote(100, 150)]);
    }

    #[test]
    fn an_object_goes_with_its_last_record_and_does_not_come_back() {
        let mut agreed = agreed(&[(0, 50), (40, 100), (100, 150)]);
        agreed.change(Offset::new(50), &[]);
        agreed.change(Offset::ZERO, &[remote(0, 45)]);
        assert_eq!((agreed.low.get(), ranges(&agreed.objects)), (50, vec![(40, 100), (100, 150)]));
    }

    #[test]
    fn a_replica_names_what_was_agreed_and_what_it_has_yet_to_remove() {
        let mut manifest = Manifest::new(LogId::new(7), PartitionId::new(1));
        manifest.remote = agreed(&[(0, 20), (20, 50), (50, 90), (110, 150)]).objects;
        manifest.low = Offset::new(30);
        let mut agreed = agreed(&[(110, 150), (150, 200), (200, 250)]);
        agreed.low = Offset::new(100);
        manifest.adopt(&agreed, |object| object.base.get() == 200);
        let named = manifest.remote.iter().map(|it| (it.base.get(), it.is_local));
        let expected = [(20, false), (50, false), (110, true), (150, false), (200, true)];
        assert_eq!(named.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn the_store_has_records_up_to_the_first_gap() {
        let mut manifest = Manifest::new(LogId::new(7), PartitionId::new(1));
        assert_eq!(manifest.stored_from(Offset::new(7)).get(), 7);
        manifest.remote = agreed(&[(10, 50), (40, 100), (100, 150), (160, 200)]).objects;
        let stored =
            [0, 10, 45, 149, 150, 160, 200].map(|at| manifest.stored_from(Offset::new(at)));
        assert_eq!(stored.map(Offset::get), [0, 150, 150, 150, 150, 200, 200]);
    }
}
