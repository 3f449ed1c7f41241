//! What partitions have in the object store: agreed on by the group of their copyset, and told to the core that owns them.

use std::rc::Rc;

use pyralog_log::partition_file::ObjectsWanted;
use pyralog_log::tier::AgreedObjects;
use pyralog_replication::epochs;
use pyralog_replication::ids::PartitionKey;
use pyralog_wire::{ErrorCode, ErrorReply, Integrity, LogConfig};

use super::Cluster;
use crate::ownership;
use crate::partitions::Owned;
use crate::shard::Shard;
use crate::shard::message::Question;

/// Names a partition of this core to its group.
pub(crate) fn key_of(owned: &Owned) -> PartitionKey {
    PartitionKey { log: owned.log(), partition: owned.number() }
}

/// Whether the replicas of a tiered log can use the same objects. They compact at different times, so an object of one could bring back what
/// another has removed; and the tree of a log with proofs needs every record on each of them.
pub(super) fn can_be_shared(config: &LogConfig) -> bool {
    !config.compaction.is_on && config.integrity == Integrity::None
}

pub(super) fn cannot_be_shared() -> ErrorReply {
    let text = "a log in the object store cannot have replicas if it is compacted or has proofs";
    ErrorReply::new(ErrorCode::InvalidConfig, text)
}

impl Cluster {
    /// Has the replicas of a partition agree on objects that its leader, on this node, has uploaded or forgotten.
    pub(crate) async fn agree_on_objects(&self, partition: PartitionKey, wanted: ObjectsWanted) {
        let group = self.shard.directory().members().partition(partition).map(|place| place.group);
        let copyset = group.and_then(|group| self.copysets.borrow().get(&group).cloned());
        let Some(copyset) = copyset else { return };
        let ObjectsWanted { epoch, low, objects } = wanted;
        let command = epochs::Command::Store { partition, epoch, low, objects };
        if let Err(error) = copyset.group.submit(command.encode()).await {
            tracing::warn!(%partition, %error, "the replicas did not agree on what is in the object store; will retry");
        }
    }
}

impl Shard {
    /// Tells the core that owns a partition what that has in the object store. For shard 0.
    pub(super) fn tell_objects(self: &Rc<Self>, partition: PartitionKey, agreed: &AgreedObjects) {
        let owner = ownership::owner(partition.log, partition.partition, self.shards);
        if owner == self.index {
            self.take_objects(partition, agreed.clone());
        } else {
            drop(self.tell(owner, Question::Objects(partition, agreed.clone())));
        }
    }

    /// The replicas of a partition of this core have agreed on what it has in the object store.
    pub(crate) fn take_objects(&self, key: PartitionKey, agreed: AgreedObjects) {
        let has_objects = !agreed.objects.is_empty();
        let before = self.directory().set_objects(key, Rc::new(agreed));
        let Some(owned) = self.partitions.get(key.log, key.partition) else { return };
        if has_objects && before.is_none() && self.tier.is_none() {
            tracing::error!(log = owned.name(), partition = %key.partition,
                "records are in an object store that this node does not know, so it leads only if no other node can: start it with the tier.url of the others");
        }
        self.give_objects(&owned);
    }

    /// Tells a partition what it has in the object store, if that is known.
    pub(crate) fn give_objects(&self, owned: &Owned) {
        let agreed = self.directory.as_ref().and_then(|it| it.objects(key_of(owned)));
        if let (Some(agreed), Ok(partition)) = (agreed, owned.partition()) {
            partition.take_agreed(&agreed);
        }
    }
}
