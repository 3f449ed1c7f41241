//! Each partition's list of objects in the object store. The partition's Raft group commits the list.

use std::rc::Rc;

use pyralog_log::partition_file::ObjectListProposal;
use pyralog_log::tier::AgreedObjects;
use pyralog_replication::ids::PartitionKey;
use pyralog_replication::multiraft::Proposal;
use pyralog_wire::{ErrorCode, ErrorReply, Integrity, LogConfig};

use crate::partitions::OwnedPartition;
use crate::shard::Shard;

/// Returns the key that identifies one of this core's partitions in its Raft group.
pub(crate) fn key_of(owned: &OwnedPartition) -> PartitionKey {
    PartitionKey { log: owned.log(), partition: owned.number() }
}

/// Returns whether the replicas of a tiered log can share the same objects. Replicas of a compacted log cannot: they
/// compact at different times, so one replica's object could bring back records that another has removed. Replicas of a
/// log with proofs cannot either, because each needs every record for its Merkle tree.
pub(super) fn can_be_shared(config: &LogConfig) -> bool {
    !config.compaction.is_on && config.integrity == Integrity::None
}

pub(super) fn cannot_be_shared() -> ErrorReply {
    let text = "a log in the object store cannot have replicas if it is compacted or has proofs";
    ErrorReply::new(ErrorCode::InvalidConfig, text)
}

impl Shard {
    /// Proposes a change to a partition's object list, after the partition's leader on this core has uploaded or dropped
    /// objects. The proposal may be lost, so the caller repeats it until the list has changed.
    pub(crate) fn propose_objects(&self, key: PartitionKey, wanted: ObjectListProposal) {
        let ObjectListProposal { epoch, low, objects } = wanted;
        self.propose(key, Proposal::SetObjects { epoch, low, objects }).ok();
    }

    /// Applies the committed list of objects for one of this core's partitions.
    pub(super) fn apply_committed_objects(&self, key: PartitionKey, agreed: Rc<AgreedObjects>) {
        let has_objects = !agreed.objects.is_empty();
        let before = self.directory().set_objects(key, agreed);
        let Some(owned) = self.partitions.get(key.log, key.partition) else { return };
        if has_objects && before.is_none() && self.tier.is_none() {
            tracing::error!(log = owned.name(), partition = %key.partition,
                "the partition has records in an object store that is not configured on this \
                 node, so the node leads it only if no other node can: start it with the same \
                 tier.url as the other nodes");
        }
        self.pass_objects_to_partition(&owned);
    }

    /// Passes the committed list of objects to a partition, if the list is known.
    pub(crate) fn pass_objects_to_partition(&self, owned: &OwnedPartition) {
        let agreed = self.directory.as_ref().and_then(|it| it.objects(key_of(owned)));
        if let (Some(agreed), Ok(partition)) = (agreed, owned.partition()) {
            partition.apply_agreed_objects(&agreed);
        }
    }
}
