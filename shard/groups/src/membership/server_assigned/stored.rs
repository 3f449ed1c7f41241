//! The [stored](crate::membership::stored) form of a consumer group with server-side assignment.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use pyralog_formats::ids::LogId;
use pyralog_wire::rights::Rights;

use super::{Member, Pattern, ServerAssignedGroup};
use crate::PartitionKey;
use crate::membership::assignors::Assignor;
use crate::membership::stored::{from_millis, to_millis};
use crate::membership::{ClientInfo, GroupKind};

pyralog_wire::structures! {
    /// A consumer group with server-side assignment.
    pub(in crate::membership) struct StoredConsumerGroup {
        epoch: i32 [0..],
        assignor: String [0..],
        /// Whether the target assignment reflects the current members and subscriptions.
        is_assigned: bool [0..],
        topics: Vec<StoredTopic> [0..],
        members: Vec<StoredConsumer> [0..],
    }

    /// A topic that the group reads.
    pub(in crate::membership) struct StoredTopic {
        log: i64 [0..],
        name: String [0..],
        partitions: i32 [0..],
    }

    /// A member of a consumer group with server-side assignment.
    pub(in crate::membership) struct StoredConsumer {
        id: String [0..],
        client: String [0..],
        host: String [0..],
        instance: Option<String> [0..],
        rack: Option<String> [0..],
        epoch: i32 [0..],
        previous_epoch: i32 [0..],
        topics: Vec<String> [0..],
        pattern: String [0..],
        assignor: Option<String> [0..],
        /// The account's grants on logs, or `None` if its rights are unlimited.
        grants: Option<Vec<String>> [0..],
        reads: Vec<i64> [0..],
        /// The partitions, encoded as bytes by `pack`, because an array in a message has a limited number of elements.
        target: Bytes [0..],
        assigned: Bytes [0..],
        revoked: Bytes [0..],
        rebalance_timeout_ms: i64 [0..],
    }
}

/// A group's epoch, whether its target assignment is current, its member count, and one of its members.
type StoredPart = (i32, bool, usize, Option<StoredConsumer>);

impl ServerAssignedGroup {
    pub(in crate::membership) fn stored(&self) -> StoredConsumerGroup {
        let topics = self.topics.iter().map(|(log, (name, partitions))| StoredTopic {
            log: log.get().cast_signed(),
            name: name.clone(),
            partitions: partitions.cast_signed(),
        });
        StoredConsumerGroup {
            epoch: self.epoch,
            assignor: self.assignor.name().to_owned(),
            is_assigned: self.catalog_version.is_some(),
            topics: topics.collect(),
            members: self.members.iter().map(|(id, member)| member.stored(id)).collect(),
        }
    }

    /// Returns a snapshot of the stored state that a heartbeat of member `id` can change. If the snapshots before and
    /// after the heartbeat differ, the group must be stored again.
    pub(super) fn stored_part(&self, id: &str) -> Option<StoredPart> {
        (self.kind == GroupKind::Consumer).then(|| {
            let member = self.members.get(id).map(|member| member.stored(id));
            (self.epoch, self.catalog_version.is_some(), self.members.len(), member)
        })
    }

    pub(in crate::membership) fn restore(
        stored: StoredConsumerGroup,
        now: Duration,
        session: Duration,
    ) -> Self {
        let topics = stored.topics.into_iter();
        let topics = topics.map(|it| (log_id(it.log), (it.name, it.partitions.cast_unsigned())));
        let members = stored.members.into_iter();
        Self {
            kind: GroupKind::Consumer,
            incarnation: 0,
            epoch: stored.epoch,
            assignor: Assignor::of(&stored.assignor).unwrap_or_default(),
            // No catalog has the version `u64::MAX`. The next heartbeat therefore compares the topics, and keeps the
            // epoch if they are unchanged.
            catalog_version: stored.is_assigned.then_some(u64::MAX),
            topics: topics.collect(),
            members: members.map(|it| (it.id.clone(), Member::restore(it, now, session))).collect(),
        }
    }
}

impl Member {
    fn stored(&self, id: &str) -> StoredConsumer {
        let grants = |rights: &Rights| rights.grants.iter().map(ToString::to_string).collect();
        StoredConsumer {
            id: id.to_owned(),
            client: self.client.id.clone(),
            host: self.client.host.clone(),
            instance: self.instance.clone(),
            rack: self.rack.clone(),
            epoch: self.epoch,
            previous_epoch: self.previous_epoch,
            topics: self.topics.clone(),
            pattern: self.pattern.text.clone(),
            assignor: self.assignor.map(|it| it.name().to_owned()),
            grants: self.rights.as_ref().map(grants),
            reads: self.reads.iter().map(|log| log.get().cast_signed()).collect(),
            target: pack(self.target.iter().map(|partition| (*partition, 0))),
            assigned: pack(self.assigned.iter().map(|(partition, epoch)| (*partition, *epoch))),
            revoked: pack(self.revoked.iter().map(|partition| (*partition, 0))),
            rebalance_timeout_ms: to_millis(self.rebalance_timeout),
        }
    }

    fn restore(stored: StoredConsumer, now: Duration, session: Duration) -> Self {
        let rights = stored.grants.map(|grants| Rights {
            grants: grants.iter().flat_map(|grant| grant.parse()).collect(),
            ..Rights::default()
        });
        let rebalance_timeout = from_millis(stored.rebalance_timeout_ms);
        Self {
            client: ClientInfo { id: stored.client, host: stored.host },
            instance: stored.instance,
            rack: stored.rack,
            epoch: stored.epoch,
            previous_epoch: stored.previous_epoch,
            topics: stored.topics,
            pattern: Pattern::new(&stored.pattern).unwrap_or_default(),
            assignor: stored.assignor.and_then(|name| Assignor::of(&name)),
            rights,
            reads: stored.reads.into_iter().map(log_id).collect(),
            target: unpack(&stored.target).map(|(partition, _)| partition).collect(),
            assigned: unpack(&stored.assigned).collect(),
            revoked: unpack(&stored.revoked).map(|(partition, _)| partition).collect(),
            revocation_deadline: now + rebalance_timeout,
            rebalance_timeout,
            session_deadline: now + session,
        }
    }
}

fn log_id(stored: i64) -> LogId {
    LogId::new(stored.cast_unsigned())
}

/// Encodes partitions, each with an epoch, as `log u64 | partition u32 | epoch i32`, big-endian.
fn pack(partitions: impl Iterator<Item = (PartitionKey, i32)>) -> Bytes {
    let mut bytes = Vec::new();
    for ((log, partition), epoch) in partitions {
        bytes.put_u64(log.get());
        bytes.put_u32(partition);
        bytes.put_i32(epoch);
    }
    bytes.into()
}

fn unpack(bytes: &[u8]) -> impl Iterator<Item = (PartitionKey, i32)> {
    let entries = bytes.as_chunks::<16>().0.iter();
    entries.map(|entry| {
        let mut entry = &entry[..];
        ((LogId::new(entry.get_u64()), entry.get_u32()), entry.get_i32())
    })
}
