//! The list of objects that each partition has in the object store. A new leader needs this list. See
//! `docs/internals/decisions/0011-tiering.md`.
//!
//! The list is kept in the Raft group, not only in the replicas' manifests. This is because the next leader is the
//! replica with the most records, and that replica may not have the newest manifest. Epoch starts and changes to the
//! list go through the same Raft log, so a new leader knows all objects of earlier epochs.

use std::collections::BTreeMap;

use pyralog_log::ids::{Epoch, LogId, Offset, PartitionId, Timestamp};
use pyralog_log::manifest::RemoteSegment;
use pyralog_log::tier::AgreedObjects;

use crate::ids::PartitionKey;
use crate::limits::OBJECTS_MAX;
use crate::raft::Malformed;
use crate::raft::encoding::{Encoded, encode_fields};

/// The objects of all partitions of a Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Objects(BTreeMap<PartitionKey, AgreedObjects>);

impl Objects {
    pub(super) fn get(&self, partition: PartitionKey) -> Option<&AgreedObjects> {
        self.0.get(&partition)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds objects to a partition and removes its records before `low`. Returns false and changes nothing if the
    /// objects would no longer fit in a snapshot.
    pub(super) fn change(
        &mut self,
        partition: PartitionKey,
        low: Offset,
        objects: &[RemoteSegment],
    ) -> bool {
        let known: usize = self.0.values().map(|agreed| agreed.objects.len()).sum();
        let has_room = objects.is_empty() || known + objects.len() <= OBJECTS_MAX;
        if has_room {
            self.0.entry(partition).or_default().change(low, objects);
        }
        has_room
    }

    pub(super) fn forget(&mut self, log: LogId) {
        let partitions = PartitionKey { log, partition: PartitionId::ZERO }..=PartitionKey {
            log,
            partition: PartitionId::MAX,
        };
        self.0.extract_if(partitions, |_, _| true).for_each(drop);
    }
}

encode_fields!(AgreedObjects { low, objects });

impl Encoded for Objects {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.0.put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Encoded::read(bytes).map(Self)
    }
}

/// The encoding omits `is_local`, because each replica tracks for itself whether it still has the file.
impl Encoded for RemoteSegment {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.base.put(bytes);
        self.end.put(bytes);
        self.epoch.put(bytes);
        for number in [self.generation, self.bytes] {
            number.put(bytes);
        }
        for time in [self.append_max, self.create_max] {
            time.get().cast_unsigned().put(bytes);
        }
        bytes.extend_from_slice(&self.hash);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        let (base, end, epoch) = (Offset::read(bytes)?, Offset::read(bytes)?, Epoch::read(bytes)?);
        let (generation, len) = (u64::read(bytes)?, u64::read(bytes)?);
        let mut time = || u64::read(bytes).map(|time| Timestamp::new(time.cast_signed()));
        let (append_max, create_max) = (time()?, time()?);
        let (hash, rest) = bytes.split_first_chunk().ok_or(Malformed::Length)?;
        *bytes = rest;
        if base >= end {
            return Err(Malformed::Field("the offset range of an object"));
        }
        let (hash, is_local) = (*hash, false);
        Ok(Self {
            base,
            end,
            generation,
            bytes: len,
            append_max,
            create_max,
            hash,
            is_local,
            epoch,
        })
    }
}
