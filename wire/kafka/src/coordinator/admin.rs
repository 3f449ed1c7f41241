//! Administrative requests that concern the membership of groups.

use bytes::Bytes;

use super::modern::{self, ModernGroup};
use super::{Command, Context, Group, Groups, Kind, State};
use crate::api::RequestHead;
use crate::codec::{Field, Malformed, Reader};
use crate::error;
use crate::messages::groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, DescribedGroup, DescribedGroupMember, ListGroupsRequest,
    ListGroupsResponse, ListedGroup, OffsetDeleteRequest,
};
use crate::messages::modern::{ConsumerGroupDescribeResponse, GroupDescribeRequest};
use crate::messages::shares::ShareGroupDescribeResponse;

impl Groups {
    /// Handles an administrative request about groups.
    pub(super) fn administer(
        &mut self,
        head: RequestHead,
        mut reader: Reader,
        context: Context<'_>,
        commands: &mut Vec<Command>,
    ) -> Result<(), Malformed> {
        let ticket = context.ticket;
        match head.api.key {
            15 => {
                let groups = DescribeGroupsRequest::read(&mut reader)?.groups.into_iter();
                let groups =
                    groups.map(|name| match (self.classic.get(&name), self.modern.get(&name)) {
                        (Some(group), _) if !group.members.is_empty() => group.described(name),
                        (_, Some(group)) if !group.is_empty() => group.described(name),
                        _ => DescribedGroup {
                            group_id: name,
                            group_state: "Dead".to_owned(),
                            ..Default::default()
                        },
                    });
                let answer =
                    DescribeGroupsResponse { groups: groups.collect(), ..Default::default() };
                commands.push(Command::Answer(ticket, head.encode_response(&answer)));
            }
            16 => {
                ListGroupsRequest::read(&mut reader)?;
                let groups = self.listed();
                let answer = ListGroupsResponse { groups: groups.collect(), ..Default::default() };
                commands.push(Command::Answer(ticket, head.encode_response(&answer)));
            }
            42 => {
                let names = DeleteGroupsRequest::read(&mut reader)?.groups_names;
                let records = reader.rest();
                let answer = |error_code| {
                    let results = names.iter().cloned();
                    let results =
                        results.map(|group_id| DeletableGroupResult { group_id, error_code });
                    head.encode_response(&DeleteGroupsResponse {
                        results: results.collect(),
                        ..Default::default()
                    })
                };
                commands.push(if names.iter().any(|name| self.has_members(name)) {
                    Command::Answer(ticket, answer(error::NON_EMPTY_GROUP))
                } else if records.is_empty() {
                    Command::Answer(ticket, answer(error::GROUP_ID_NOT_FOUND))
                } else {
                    let failed = answer(error::COORDINATOR_NOT_AVAILABLE);
                    Command::Commit(ticket, records.into(), [answer(error::NONE), failed])
                });
            }
            47 => self.delete_offsets(
                &OffsetDeleteRequest::read(&mut reader)?,
                head,
                context,
                commands,
            ),
            69 => {
                let groups = GroupDescribeRequest::read(&mut reader)?.group_ids.into_iter();
                let groups = groups.map(|name| match self.modern.get(&name) {
                    Some(group) if !group.is_empty() && group.kind == Kind::Consumer => {
                        group.detailed(name, context.cluster)
                    }
                    _ => modern::missing(name),
                });
                let groups = groups.collect();
                let answer = ConsumerGroupDescribeResponse { groups, ..Default::default() };
                commands.push(Command::Answer(ticket, head.encode_response(&answer)));
            }
            77 => {
                let names = GroupDescribeRequest::read(&mut reader)?.group_ids.into_iter();
                let groups = names.map(|it| self.described_share_group(it, context.cluster));
                let answer =
                    ShareGroupDescribeResponse { throttle_time_ms: 0, groups: groups.collect() };
                commands.push(Command::Answer(ticket, head.encode_response(&answer)));
            }
            _ => return Err(Malformed("not a group request")),
        }
        Ok(())
    }

    fn listed(&self) -> impl Iterator<Item = ListedGroup> {
        let classic = self.present().map(|(name, group)| ListedGroup {
            group_id: name.clone(),
            protocol_type: group.kind.clone(),
            group_state: group.state.name().to_owned(),
            group_type: "classic".to_owned(),
        });
        let modern = self.present_modern().map(|(name, group)| group.listed(name));
        classic.chain(modern)
    }

    /// Returns whether a group of any type has members.
    pub(crate) fn has_members(&self, name: &str) -> bool {
        self.classic.get(name).is_some_and(|group| !group.members.is_empty())
            || self.modern.get(name).is_some_and(|group| !group.is_empty())
    }

    /// Iterates over the classic groups that have members.
    fn present(&self) -> impl Iterator<Item = (&String, &Group)> {
        self.classic.iter().filter(|(_, group)| !group.members.is_empty())
    }

    fn present_modern(&self) -> impl Iterator<Item = (&String, &ModernGroup)> {
        self.modern.iter().filter(|(_, group)| !group.is_empty())
    }
}

impl Group {
    fn described(&self, name: String) -> DescribedGroup {
        let members = self.members.iter().map(|(id, member)| DescribedGroupMember {
            member_id: id.clone(),
            group_instance_id: member.instance.clone(),
            client_id: member.client.clone(),
            client_host: member.host.clone(),
            member_metadata: member.metadata(&self.protocol),
            // The previous generation's assignment is not valid during a rebalance.
            member_assignment: match self.state {
                State::Stable => member.assignment.clone(),
                State::Joining(_) | State::Assigning => Bytes::new(),
            },
        });
        DescribedGroup {
            group_id: name,
            group_state: self.state.name().to_owned(),
            protocol_type: self.kind.clone(),
            protocol_data: self.protocol.clone(),
            members: members.collect(),
            ..Default::default()
        }
    }
}

impl State {
    /// Returns Kafka's name for the state.
    fn name(self) -> &'static str {
        match self {
            Self::Joining(_) => "PreparingRebalance",
            Self::Assigning => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}
