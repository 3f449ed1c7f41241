//! The manifest of a partition. It stores the log's start offset, any segment swap in progress, and the list of
//! segments in the object store.
//!
//! Unlike the other metadata files, the manifest is not advisory: it is authoritative regardless of the other files in
//! the directory. If a partition has no manifest, no records have ever been removed from its start. The file is
//! replaced as a whole. It holds two copies of its contents in separate blocks, so that one bad sector loses nothing.
//! If neither copy is intact, the partition does not open.
//!
//! ```text
//!   | copy, zeros to a multiple of 4096 | the same again |
//! ```
//!
//! Changes always happen in the same order. First the manifest marks the data as deleted, or as stored in the object
//! store. The files are deleted only after the manifest is durable. Recovery deletes any files that the manifest marks
//! as deleted, so a crash at any point is safe.
//!
//! A replicated partition writes format version 2. That version adds the state that the replicas agreed on: the epochs,
//! and any pending truncation of records that only this replica had. A version 2 file holds two successive states of
//! the manifest, and the newer one applies:
//!
//! ```text
//!   | copy | the same again | older copy | the same again |
//! ```
//!
//! A replica updates its manifest by overwriting the older state in place, which takes one synchronous write instead of
//! two syncs and a rename. The saving matters because many replicas change their manifests at once after a failover.

use crate::ids::{Epoch, LogId, Offset, PartitionId, Timestamp};
use crate::layout::{Builder, Fields, FormatError};
use crate::limits::{EPOCHS_MAX, REMOTE_SEGMENTS_MAX};
use crate::mark::Incarnation;
use crate::segment::BLOCK_BYTES;

/// Name of the manifest file in a partition's directory.
pub const MANIFEST_NAME: &str = "manifest";

/// File name of a complete segment that is about to replace other segments.
pub const SWAP_NAME: &str = "swap.tmp";

const MAGIC: [u8; 8] = *b"PYMAN001";
const VERSION: u32 = 1;

/// The format version for replicated partitions.
const VERSION_REPLICA: u32 = 2;

/// Size in bytes of an encoded [`RemoteSegment`]. A replicated partition also stores the epoch.
const REMOTE_BYTES: usize = 88;

/// Size in bytes of an encoded [`EpochStart`].
const EPOCH_BYTES: usize = 16;

/// The contents of a manifest. Invariants: the low watermark only moves forward, and remote segments are in offset
/// order. They can overlap only in a replicated partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The log id.
    pub log: LogId,
    /// The partition within the log.
    pub partition: PartitionId,
    /// The low watermark: the first offset that can be read. It may be in the middle of a segment.
    pub low: Offset,
    /// The segment swap in progress, if any.
    pub swap: Option<SegmentSwap>,
    /// The segments in the object store, ordered by base offset.
    pub remote: Vec<RemoteSegment>,
    /// The state agreed with the other replicas, or `None` if the partition has never been replicated.
    pub replica: Option<ReplicaState>,
}

/// The state that a replica must persist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaState {
    /// The number of changes made to the manifest. Of the two states in the file, the newer state has the higher
    /// number.
    pub changes: u64,
    /// The highest sealed epoch. The replica does not lead this epoch or any earlier one, and accepts no records from
    /// their leaders.
    pub sealed: Epoch,
    /// Every record below this offset is committed. The replica may have known a higher commit point before it
    /// restarted.
    pub committed: Offset,
    /// The epochs of the log that the replica leads or follows, each with its start offset. Epochs and start offsets
    /// are both in ascending order.
    pub epochs: Vec<EpochStart>,
    /// The truncation in progress, if any.
    pub truncation: Option<PendingTruncation>,
    /// Whether the partition was missing previously acknowledged records when it was closed.
    pub is_missing_records: bool,
    /// Segment files that end at or before this offset have been deleted, because the object store has their records.
    pub local: Offset,
}

/// The offset at which an epoch began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochStart {
    /// The epoch.
    pub epoch: Epoch,
    /// The offset of the epoch's first record. If the epoch had no records, this is the offset of the next record after
    /// it.
    pub start: Offset,
}

/// A truncation of synced records from the end of the log. The records count as deleted as soon as the manifest
/// contains this value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingTruncation {
    /// The new end offset of the log.
    pub at: Offset,
    /// The incarnation that truncated the log. Storing it ensures that the next incarnation gets a higher number than
    /// any stale commit mark after the truncation point, even if the recovery checkpoint is lost.
    pub incarnation: Incarnation,
}

/// A segment swap, in which one new segment replaces all segments that start in `first..end`. `generation` is the
/// generation of the new segment, whose file is named [`SWAP_NAME`] until it is swapped in. The swap takes effect as
/// soon as the manifest contains it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentSwap {
    /// The base offset of the first replaced segment, which is also the base offset of the new segment.
    pub first: Offset,
    /// The end offset of the last replaced segment.
    pub end: Offset,
    /// Generation of the new segment.
    pub generation: u64,
}

/// A segment in the object store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteSegment {
    /// The offset of the segment's first record.
    pub base: Offset,
    /// The offset after the last record.
    pub end: Offset,
    /// The generation of the segment.
    pub generation: u64,
    /// The length of the object in bytes.
    pub bytes: u64,
    /// Largest append time.
    pub append_max: Timestamp,
    /// Largest create time.
    pub create_max: Timestamp,
    /// The BLAKE3 hash of the object.
    pub hash: [u8; 32],
    /// Whether the segment also exists as a local file.
    pub is_local: bool,
    /// The epoch of the leader that uploaded the segment, or zero if the partition was not replicated at the time.
    pub epoch: Epoch,
}

/// A decoded manifest file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DecodedManifest {
    pub(crate) manifest: Manifest,
    /// Whether at least one copy in the file is corrupt.
    pub(crate) has_corrupt_copy: bool,
}

impl Manifest {
    /// Creates the manifest of a partition that has no deleted records and no segments in the object store.
    #[must_use]
    pub const fn new(log: LogId, partition: PartitionId) -> Self {
        Self { log, partition, low: Offset::ZERO, swap: None, remote: Vec::new(), replica: None }
    }

    /// Encodes the contents of the file.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut file = self.encode_state();
        if self.replica.is_some() {
            file.extend_from_within(..);
        }
        file
    }

    /// Encodes an in-place update of a replica's manifest file, which currently holds `before`. Returns the file
    /// position of the older state, and the bytes to write there. Returns `None` if the whole file must be replaced
    /// because it does not exist, has version 1, or has a different length.
    pub(crate) fn encode_over(&self, before: &Self) -> Option<(u64, Vec<u8>)> {
        let changes = self.replica.as_ref()?.changes;
        let is_there = before.replica.as_ref()?.changes > 0;
        let state = self.encode_state();
        let fits = is_there && state.len() == before.encode_state().len();
        fits.then(|| (changes % 2 * state.len() as u64, state))
    }

    /// Encodes the state as two identical copies.
    fn encode_state(&self) -> Vec<u8> {
        let version = if self.replica.is_some() { VERSION_REPLICA } else { VERSION };
        let mut builder = Builder::new(MAGIC, version);
        builder.u64(self.log.get()).u32(self.partition.get()).u32(u32::from(self.swap.is_some()));
        let swap = self.swap.map_or((Offset::ZERO, Offset::ZERO, 0), |swap| {
            (swap.first, swap.end, swap.generation)
        });
        builder.u64(self.low.get()).u64(swap.0.get()).u64(swap.1.get()).u64(swap.2);
        builder.u64(self.remote.len() as u64);
        for remote in &self.remote {
            builder.u64(remote.base.get()).u64(remote.end.get()).u64(remote.generation);
            builder.u64(remote.bytes).i64(remote.append_max.get()).i64(remote.create_max.get());
            builder.bytes(&remote.hash).u64(u64::from(remote.is_local));
            if self.replica.is_some() {
                builder.u64(remote.epoch.get());
            }
        }
        if let Some(replica) = &self.replica {
            replica.encode(&mut builder);
        }
        let mut state = builder.pad_to(BLOCK_BYTES).finish();
        state.extend_from_within(..);
        state
    }

    /// Removes and returns the remote segments that `swap` replaces. Such segments can exist because an upload may have
    /// completed while the new segment was being written, or because records were erased. A replica keeps them listed,
    /// because only an agreement changes its list.
    pub(crate) fn forget_replaced(&mut self, swap: &SegmentSwap) -> Vec<RemoteSegment> {
        let is_replaced = |remote: &mut RemoteSegment| {
            let is_replaced = remote.base < swap.end
                && swap.first < remote.end
                && remote.generation != swap.generation;
            remote.is_local &= !is_replaced || remote.base != swap.first;
            is_replaced && self.replica.is_none()
        };
        self.remote.extract_if(.., is_replaced).collect()
    }

    /// Decodes the file and returns the newest state that has an intact copy.
    ///
    /// # Errors
    /// Returns the error of the first copy if all copies are corrupt.
    pub(crate) fn decode(bytes: &[u8]) -> Result<DecodedManifest, FormatError> {
        let (first, second) = bytes.split_at(bytes.len() / 2);
        let states = [first, second].map(|state| Self::decode_state(state, VERSION_REPLICA));
        let is_whole = |state: &Result<DecodedManifest, _>| {
            state.as_ref().is_ok_and(|it| !it.has_corrupt_copy)
        };
        let has_corrupt_copy = !states.iter().all(is_whole);
        let changes =
            |it: &DecodedManifest| it.manifest.replica.as_ref().map(|replica| replica.changes);
        match states.into_iter().flatten().max_by_key(changes) {
            Some(newest) => Ok(DecodedManifest { has_corrupt_copy, ..newest }),
            None => Self::decode_state(bytes, VERSION),
        }
    }

    fn decode_state(bytes: &[u8], version: u32) -> Result<DecodedManifest, FormatError> {
        let (first, second) = bytes.split_at(bytes.len() / 2);
        match (Self::decode_copy(first, version), Self::decode_copy(second, version)) {
            (Ok(manifest), second) => {
                Ok(DecodedManifest { manifest, has_corrupt_copy: second.is_err() })
            }
            (Err(_), Ok(manifest)) => Ok(DecodedManifest { manifest, has_corrupt_copy: true }),
            (Err(error), Err(_)) => Err(error),
        }
    }

    /// Decodes a manifest file for read-only use. Returns `None` if all copies are corrupt.
    #[must_use]
    pub fn read(file: &[u8]) -> Option<Self> {
        Self::decode(file).ok().map(|decoded| decoded.manifest)
    }

    /// Returns whether all copies in a manifest file are intact. Does not repair the file.
    #[must_use]
    pub fn is_whole(file: &[u8]) -> bool {
        Self::decode(file).is_ok_and(|decoded| !decoded.has_corrupt_copy)
    }

    fn decode_copy(bytes: &[u8], version: u32) -> Result<Self, FormatError> {
        let mut fields = Fields::open(bytes, MAGIC, version)?;
        let log = LogId::new(fields.u64()?);
        let partition = PartitionId::new(fields.u32()?);
        let has_swap = bool_of(fields.u32()?.into(), "swap")?;
        let low = Offset::new(fields.u64()?);
        let swap = SegmentSwap {
            first: Offset::new(fields.u64()?),
            end: Offset::new(fields.u64()?),
            generation: fields.u64()?,
        };
        let is_replica = version == VERSION_REPLICA;
        let count = fields.count(REMOTE_BYTES)?;
        let mut remote = Vec::with_capacity(count);
        for _ in 0..count {
            remote.push(RemoteSegment {
                base: Offset::new(fields.u64()?),
                end: Offset::new(fields.u64()?),
                generation: fields.u64()?,
                bytes: fields.u64()?,
                append_max: Timestamp::new(fields.i64()?),
                create_max: Timestamp::new(fields.i64()?),
                hash: fields.bytes()?,
                is_local: bool_of(fields.u64()?, "is_local")?,
                epoch: Epoch::new(if is_replica { fields.u64()? } else { 0 }),
            });
        }
        let replica = is_replica.then(|| ReplicaState::decode(&mut fields)).transpose()?;
        fields.padding()?;
        let swap = has_swap.then_some(swap);
        let manifest = Self { log, partition, low, swap, remote, replica };
        manifest.check().map(|()| manifest)
    }

    /// Checks that the manifest is internally consistent.
    pub(crate) fn check(&self) -> Result<(), FormatError> {
        // Remote segments of a replicated partition can overlap, because different leaders start their segments at
        // different offsets.
        let may_overlap = self.replica.is_some();
        let rising = self.remote.windows(2).all(|pair| {
            let rises = pair[0].base < pair[1].base && pair[0].end < pair[1].end;
            pair[0].end <= pair[1].base || may_overlap && rises
        });
        let whole = self.remote.iter().all(|remote| remote.base < remote.end);
        if !rising || !whole || self.remote.len() > REMOTE_SEGMENTS_MAX {
            return Err(FormatError::Field { field: "remote" });
        }
        if self.replica.as_ref().is_some_and(|it| !EpochStart::is_valid_history(&it.epochs)) {
            return Err(FormatError::Field { field: "epochs" });
        }
        match self.swap {
            Some(swap) if swap.first >= swap.end => Err(FormatError::Field { field: "swap" }),
            _ => Ok(()),
        }
    }

    /// Returns the offset at which the newest epoch began, or zero if there is no epoch.
    pub(crate) fn epoch_began(&self) -> Offset {
        let last = self.replica.as_ref().and_then(|replica| replica.epochs.last());
        last.map_or(Offset::ZERO, |last| last.start)
    }

    /// Returns the truncation in progress, if any.
    pub(crate) fn cut(&self) -> Option<PendingTruncation> {
        self.replica.as_ref()?.truncation
    }

    /// Advances the stored commit point past all records that were deleted, or replaced by compaction, because those
    /// changes cannot be undone.
    pub(crate) fn advance_committed_past_removed(&mut self) {
        let swapped = self.swap.map_or(Offset::ZERO, |swap| swap.end);
        if let Some(replica) = &mut self.replica {
            replica.committed = replica.committed.max(self.low).max(swapped);
        }
    }

    /// Returns the remote segment that contains `offset`.
    #[must_use]
    pub fn remote_at(&self, offset: Offset) -> Option<&RemoteSegment> {
        let after = self.remote.partition_point(|remote| remote.base <= offset);
        let found = &self.remote[after.checked_sub(1)?];
        (offset < found.end).then_some(found)
    }
}

impl EpochStart {
    /// Returns whether `epochs` are in ascending order and fit in a manifest.
    pub(crate) fn is_valid_history(epochs: &[Self]) -> bool {
        epochs.len() <= EPOCHS_MAX
            && epochs
                .is_sorted_by(|left, right| left.epoch < right.epoch && left.start <= right.start)
    }
}

impl ReplicaState {
    fn encode(&self, builder: &mut Builder) {
        let cut = self.truncation.map_or((0, 0), |cut| (cut.at.get(), cut.incarnation.get()));
        builder.u64(self.changes).u64(self.sealed.get()).u64(self.committed.get());
        let flags = u32::from(self.truncation.is_some()) | u32::from(self.is_missing_records) << 1;
        builder.u32(flags).u32(cut.1).u64(cut.0);
        builder.u64(self.local.get());
        builder.u64(self.epochs.len() as u64);
        for EpochStart { epoch, start } in &self.epochs {
            builder.u64(epoch.get()).u64(start.get());
        }
    }

    fn decode(fields: &mut Fields<'_>) -> Result<Self, FormatError> {
        let changes = fields.u64()?;
        let sealed = Epoch::new(fields.u64()?);
        let committed = Offset::new(fields.u64()?);
        let flags = fields.u32()?;
        let has_cut = flags & 1 == 1;
        let is_missing_records = bool_of((flags >> 1).into(), "lacks_records")?;
        let incarnation = Incarnation::new(fields.u32()?);
        let truncation = PendingTruncation { at: Offset::new(fields.u64()?), incarnation };
        let local = Offset::new(fields.u64()?);
        let count = fields.count(EPOCH_BYTES)?;
        let mut epochs = Vec::with_capacity(count);
        for _ in 0..count {
            let epoch = Epoch::new(fields.u64()?);
            epochs.push(EpochStart { epoch, start: Offset::new(fields.u64()?) });
        }
        let truncation = has_cut.then_some(truncation);
        Ok(Self { changes, sealed, committed, epochs, truncation, is_missing_records, local })
    }
}

fn bool_of(value: u64, field: &'static str) -> Result<bool, FormatError> {
    match value {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(FormatError::Field { field }),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn remote(base: u64, end: u64) -> RemoteSegment {
        RemoteSegment {
            base: Offset::new(base),
            end: Offset::new(end),
            generation: base + 1,
            bytes: 4096 + end,
            append_max: Timestamp::new(7),
            create_max: Timestamp::new(9),
            hash: [3; 32],
            is_local: base > 100,
            epoch: Epoch::ZERO,
        }
    }

    fn manifest() -> Manifest {
        let epoch =
            |epoch, start| EpochStart { epoch: Epoch::new(epoch), start: Offset::new(start) };
        Manifest {
            low: Offset::new(42),
            swap: Some(SegmentSwap { first: Offset::new(40), end: Offset::new(90), generation: 5 }),
            remote: vec![remote(40, 90), remote(90, 200), remote(200, 300)],
            replica: Some(ReplicaState {
                changes: 3,
                sealed: Epoch::new(6),
                committed: Offset::new(310),
                epochs: vec![epoch(2, 0), epoch(5, 300), epoch(6, 300)],
                truncation: Some(PendingTruncation {
                    at: Offset::new(320),
                    incarnation: Incarnation::new(9),
                }),
                is_missing_records: false,
                local: Offset::new(90),
            }),
            ..Manifest::new(LogId::new(7), PartitionId::new(1))
        }
    }

    #[test]
    fn any_copy_is_enough_and_none_is_not() {
        for (manifest, copies) in [(Manifest { replica: None, ..manifest() }, 2), (manifest(), 4)] {
            let bytes = manifest.encode();
            let whole = DecodedManifest { manifest: manifest.clone(), has_corrupt_copy: false };
            assert_eq!(Manifest::decode(&bytes), Ok(whole));
            let hurt = DecodedManifest { manifest, has_corrupt_copy: true };
            let copy = bytes.len() / copies;
            for at in 0..copy {
                let mut broken = bytes.clone();
                for left in (0..copies).rev() {
                    broken[left * copy + at] ^= 1;
                    let decoded = Manifest::decode(&broken);
                    let is_some = left > 0;
                    assert_eq!(decoded.as_ref().ok(), is_some.then_some(&hurt), "byte {at}");
                    assert!(!Manifest::is_whole(&broken), "byte {at}");
                }
            }
        }
    }

    #[test]
    fn a_replica_writes_over_the_older_state_and_a_torn_write_leaves_the_newer() {
        let mut before = manifest();
        let mut file = manifest().encode();
        for changes in 4..8 {
            let mut next = before.clone();
            let replica = next.replica.as_mut().unwrap();
            replica.changes = changes;
            replica.sealed = Epoch::new(changes);
            let (position, state) = next.encode_over(&before).unwrap();
            let place = usize::try_from(position).unwrap();
            let place = place..place + state.len();
            file[place.clone()].fill(7);
            assert_eq!(Manifest::decode(&file).unwrap().manifest, before, "torn");
            file[place].copy_from_slice(&state);
            assert_eq!(
                Manifest::decode(&file),
                Ok(DecodedManifest { manifest: next.clone(), has_corrupt_copy: false })
            );
            before = next;
        }
        let mut longer = before.clone();
        let epoch = |epoch| EpochStart { epoch: Epoch::new(epoch), start: Offset::new(400) };
        longer.replica.as_mut().unwrap().epochs.extend((10..300).map(epoch));
        assert_eq!(longer.encode_over(&before), None);
        assert_eq!(before.encode_over(&Manifest { replica: None, ..before.clone() }), None);
        let young = Manifest { replica: Some(ReplicaState::default()), ..before.clone() };
        assert_eq!(before.encode_over(&young), None, "there is no file yet");
    }

    #[test]
    fn a_file_that_ends_early_is_no_manifest_or_the_same() {
        let bytes = manifest().encode();
        for len in 0..bytes.len() {
            let decoded = Manifest::decode(&bytes[..len]);
            assert!(decoded.is_err(), "{len} bytes: {decoded:?}");
        }
    }

    #[test]
    fn a_manifest_that_contradicts_itself_is_refused() {
        let overlapping = Manifest { remote: vec![remote(40, 91), remote(90, 200)], ..manifest() };
        assert!(
            Manifest::decode(&overlapping.encode()).is_ok(),
            "leaders begin segments elsewhere"
        );
        let alone = Manifest { replica: None, ..overlapping };
        assert!(Manifest::decode(&alone.encode()).is_err());
        let empty = Manifest { remote: vec![remote(40, 40)], ..manifest() };
        assert!(Manifest::decode(&empty.encode()).is_err());
        let swap = SegmentSwap { first: Offset::new(9), end: Offset::new(9), generation: 1 };
        let backwards = Manifest { swap: Some(swap), ..manifest() };
        assert!(Manifest::decode(&backwards.encode()).is_err());
        let mut falling = manifest();
        falling.replica.as_mut().unwrap().epochs.reverse();
        assert!(Manifest::decode(&falling.encode()).is_err());
    }

    #[test]
    fn golden_manifest_of_a_replica() {
        let kept = crate::golden_tests::check("manifest_replica", &manifest().encode());
        assert_eq!(Manifest::decode(&kept).unwrap().manifest, manifest());
    }

    #[test]
    fn a_remote_segment_is_found_by_its_offsets_and_gaps_are_not() {
        let manifest = Manifest { remote: vec![remote(40, 90), remote(95, 200)], ..manifest() };
        let base = |offset| manifest.remote_at(Offset::new(offset)).map(|found| found.base.get());
        let found = [39, 40, 89, 90, 94, 95, 199, 200].map(base);
        assert_eq!(found, [None, Some(40), Some(40), None, None, Some(95), Some(95), None]);
    }
}
