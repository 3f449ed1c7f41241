//! Describes groups for administrative requests.

use std::collections::BTreeMap;

use bytes::Bytes;
use pyralog_formats::ids::LogId;

use super::classic::{ClassicGroup, State};
use super::{ClientInfo, GroupKind, Groups, ServerAssignedGroup};
use crate::PartitionKey;

/// A group that has members.
#[derive(Debug, Default)]
pub struct GroupDescription {
    /// The kind of the group.
    pub kind: GroupKind,
    /// The state of the group, with the name that tools display.
    pub state: &'static str,
    /// The group's epoch, or the generation of a classic group.
    pub epoch: i32,
    /// For a classic group, the protocol type that its members gave. For any other group, the name of its `GroupKind`.
    pub protocol_type: String,
    /// The name of the assignment protocol or of the assignor.
    pub protocol: String,
    /// The names of the logs that the members read, unless the group is classic.
    pub topics: BTreeMap<LogId, String>,
    /// The members, ordered by id.
    pub members: Vec<MemberDescription>,
}

/// A member of a group. The server knows the subscriptions and partitions only in groups with server-side assignment.
#[derive(Debug, Default)]
pub struct MemberDescription {
    /// The member id.
    pub id: String,
    /// The instance id of a static member.
    pub instance: Option<String>,
    /// The member's program.
    pub client: ClientInfo,
    /// The member's rack.
    pub rack: Option<String>,
    /// The member's epoch.
    pub epoch: i32,
    /// The names of the subscribed topics.
    pub topics: Vec<String>,
    /// The regular expression for further topics, or an empty string.
    pub pattern: String,
    /// The partitions that the member owns, in order.
    pub assigned: Vec<PartitionKey>,
    /// The partitions that the member will own once it has reconciled, in order.
    pub target: Vec<PartitionKey>,
    /// In a classic group, the member's input to the assignment.
    pub metadata: Bytes,
    /// In a stable classic group, the leader's assignment for the member.
    pub assignment: Bytes,
}

impl Groups {
    /// Describes a group, or returns `None` if it has no members.
    #[must_use]
    pub fn describe(&self, name: &str) -> Option<GroupDescription> {
        let classic = self.classic_group(name).map(ClassicGroup::describe);
        classic.or_else(|| self.server_assigned_group(name).map(ServerAssignedGroup::describe))
    }

    /// Describes all groups that have members, each with its name.
    pub fn describe_all(&self) -> impl Iterator<Item = (&String, GroupDescription)> {
        let classic = self.classic.iter().map(|(name, group)| (name, group.describe()));
        let others = self.server_assigned.iter().map(|(name, group)| (name, group.describe()));
        classic.chain(others).filter(|(_, group)| !group.members.is_empty())
    }
}

impl ClassicGroup {
    fn describe(&self) -> GroupDescription {
        let members = self.members.iter().map(|(id, member)| MemberDescription {
            id: id.clone(),
            instance: member.instance.clone(),
            client: member.client.clone(),
            metadata: member.metadata(&self.protocol),
            // The previous generation's assignment is not valid during a rebalance.
            assignment: match self.state {
                State::Stable => member.assignment.clone(),
                State::Joining(_) | State::Assigning => Bytes::new(),
            },
            ..Default::default()
        });
        GroupDescription {
            kind: GroupKind::Classic,
            state: match self.state {
                State::Joining(_) => "PreparingRebalance",
                State::Assigning => "CompletingRebalance",
                State::Stable => "Stable",
            },
            epoch: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            topics: BTreeMap::new(),
            members: members.collect(),
        }
    }
}

impl ServerAssignedGroup {
    fn describe(&self) -> GroupDescription {
        let members = self.members.iter().map(|(id, member)| MemberDescription {
            id: id.clone(),
            instance: member.instance.clone(),
            client: member.client.clone(),
            rack: member.rack.clone(),
            epoch: member.epoch,
            topics: member.topics.clone(),
            pattern: member.pattern.text.clone(),
            assigned: member.assigned.keys().copied().collect(),
            target: member.target.iter().copied().collect(),
            ..Default::default()
        });
        GroupDescription {
            kind: self.kind,
            state: match self.kind {
                GroupKind::Share => "Stable", // Share group members never wait for each other.
                _ if self.catalog_version.is_none() => "Assigning",
                _ if self.members.values().all(|member| self.is_reconciled(member)) => "Stable",
                _ => "Reconciling",
            },
            epoch: self.epoch,
            protocol_type: self.kind.name().to_owned(),
            protocol: self.assignor.name().to_owned(),
            topics: self.topics.iter().map(|(log, (name, _))| (*log, name.clone())).collect(),
            members: members.collect(),
        }
    }
}
