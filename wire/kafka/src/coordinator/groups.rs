//! The requests of classic group members, and the requests that change committed offsets.

use std::time::Duration;

use bytes::Bytes;
use pyralog_formats::ids::{Offset, Timestamp};
use pyralog_groups::membership::{
    ClientInfo, CommitSource, Context, GroupKind, Groups, JoinRequest, MemberRef, Protocol,
    RebalanceResult, Ticket,
};
use pyralog_groups::offsets::{OffsetBatch, offset_key};
use pyralog_groups::transactions::Connection;
use pyralog_groups::{CoordinatorError, PartitionKey};

use super::describe;
use crate::api::{self, RequestHead};
use crate::broker::partition_key;
use crate::codec::{Field, Malformed, Reader};
use crate::error;
use crate::members::{CONSUMER, subscription};
use crate::messages::groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, HeartbeatRequest,
    HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember,
    LeaveGroupRequest, LeaveGroupResponse, MemberIdentity, MemberResponse, OffsetCommitRequest,
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic, SyncGroupRequest, SyncGroupResponse,
};

/// The action that the caller must take to respond to a group request.
#[derive(Debug)]
pub enum GroupDecision {
    /// Send this frame.
    Respond(Vec<u8>),
    /// Append these records to the offsets log. Send the first response frame if the append is durable, and the second
    /// if it fails.
    Commit(Vec<u8>, [Vec<u8>; 2]),
    /// Close the client's connection. A client that still wants a response sends the request again on a new one.
    Disconnect,
    /// Encode and send the result for this ticket, once [`Groups::take_responses`] returns it.
    Wait(Ticket, RebalanceEncoder),
}

/// Encodes the deferred response to a `JoinGroup` or `SyncGroup` request.
#[derive(Debug)]
pub struct RebalanceEncoder {
    head: RequestHead,
    member_id: String,
}

/// The inputs for handling one group request.
pub struct GroupRequest<'a> {
    /// The state machine that executes the request.
    pub groups: &'a mut Groups,
    /// The state machine's inputs.
    pub context: Context<'a>,
    /// The cluster id, which is part of every topic id.
    pub cluster: u64,
    /// The wall-clock time, for the records of committed offsets.
    pub time: Timestamp,
}

impl GroupRequest<'_> {
    /// Executes a member's request or an administrative request. A join request may be followed by the client's
    /// address, a commit by its [`Connection`], and a request to delete a group by the records that
    /// delete it.
    ///
    /// # Errors
    /// Fails if the frame is malformed or is not a group request.
    pub fn decide(mut self, frame: Bytes) -> Result<GroupDecision, Malformed> {
        let (head, mut reader) = RequestHead::read(frame.clone())?;
        let now = self.context.now;
        Ok(match head.api.key {
            8 => self.commit(head, &Field::read(&mut reader)?, &Connection(reader.rest())),
            11 => self.join(head, Field::read(&mut reader)?, client(frame, reader)?),
            12 => {
                let HeartbeatRequest { group_id, generation_id, member_id, group_instance_id } =
                    Field::read(&mut reader)?;
                let member = member(group_id, member_id, group_instance_id, generation_id);
                let error_code = error::code_of(self.groups.classic_heartbeat(&member, now));
                respond(head, &HeartbeatResponse { throttle_time_ms: 0, error_code })
            }
            13 => respond(head, &self.leave(Field::read(&mut reader)?, head.version)),
            14 => {
                let it = SyncGroupRequest::read(&mut reader)?;
                let member =
                    member(it.group_id, it.member_id, it.group_instance_id, it.generation_id);
                let assignments =
                    it.assignments.into_iter().map(|it| (it.member_id, it.assignment));
                let ticket = self.groups.sync(&member, assignments, now);
                let encoder = RebalanceEncoder { head, member_id: member.id };
                match ticket {
                    Ok(ticket) => GroupDecision::Wait(ticket, encoder),
                    Err(error) => GroupDecision::Respond(encoder.encode(Err(error))),
                }
            }
            42 => self.delete(head, &Field::read(&mut reader)?, reader.rest()),
            47 => self.delete_offsets(head, &Field::read(&mut reader)?),
            68 => respond(head, &self.heartbeat(Field::read(&mut reader)?, client(frame, reader)?)),
            76 => respond(
                head,
                &self.share_heartbeat(Field::read(&mut reader)?, client(frame, reader)?),
            ),
            _ => {
                GroupDecision::Respond(describe::respond(self.groups, self.cluster, head, reader)?)
            }
        })
    }

    /// Returns the member id of a request, or a new id if it has none.
    pub(super) fn id_or_new(&self, id: String) -> String {
        if id.is_empty() { format!("{:016x}", self.context.random) } else { id }
    }

    fn join(
        &mut self,
        head: RequestHead,
        it: JoinGroupRequest,
        client: ClientInfo,
    ) -> GroupDecision {
        // A new member must first get its id and then join again with it. Otherwise the group could wait for a client
        // that gave up before it learned its id.
        let needs_id =
            it.member_id.is_empty() && it.group_instance_id.is_none() && head.version >= 4;
        let member_id = self.id_or_new(it.member_id);
        let session = millis(it.session_timeout_ms).unwrap_or_default();
        let protocols = it.protocols.into_iter();
        let request = JoinRequest {
            member: member(it.group_id, member_id.clone(), it.group_instance_id, -1),
            client,
            session,
            rebalance_timeout: millis(it.rebalance_timeout_ms).unwrap_or(session),
            protocol_type: it.protocol_type,
            protocols: protocols
                .map(|it| Protocol { name: it.name, metadata: it.metadata })
                .collect(),
        };
        let error_code = match (!needs_id).then(|| self.groups.join(request, self.context.now)) {
            Some(Ok(ticket)) => {
                return GroupDecision::Wait(ticket, RebalanceEncoder { head, member_id });
            }
            Some(Err(error)) => error::code(error),
            None => error::MEMBER_ID_REQUIRED,
        };
        respond(head, &JoinGroupResponse { error_code, member_id, ..Default::default() })
    }

    fn leave(&mut self, request: LeaveGroupRequest, version: i16) -> LeaveGroupResponse {
        let mut answer = LeaveGroupResponse::default();
        let one = MemberIdentity { member_id: request.member_id, ..Default::default() };
        for it in if request.members.is_empty() { vec![one] } else { request.members } {
            let it = member(request.group_id.clone(), it.member_id, it.group_instance_id, -1);
            let error_code = error::code_of(self.groups.leave(&it, self.context.now));
            answer.members.push(MemberResponse {
                member_id: it.id,
                group_instance_id: it.instance,
                error_code,
            });
        }
        // Before version 3, a request has one member, and the response has no list of members.
        if version < 3 {
            answer.error_code = answer.members[0].error_code;
        }
        answer
    }

    /// Checks that the sender of a commit may change the offsets. Returns `false` if a later commit has overtaken it.
    fn admit_commit(
        &mut self,
        request: &OffsetCommitRequest,
        connection: &Connection,
    ) -> Result<bool, CoordinatorError> {
        let OffsetCommitRequest { group_id, member_id, group_instance_id, topics, .. } = request;
        let offsets = topics.iter().flat_map(|topic| {
            topic.partitions.iter().filter_map(|it| {
                Some((
                    self.partition(&topic.name, it.partition_index).ok()?,
                    stored_offset(it.committed_offset).unwrap_or_default(),
                ))
            })
        });
        let offsets: Vec<_> = offsets.collect();
        let partitions: Vec<_> = offsets.iter().map(|(partition, _)| *partition).collect();
        let member = member(
            group_id.clone(),
            member_id.clone(),
            group_instance_id.clone(),
            request.generation_id,
        );
        self.groups.may_commit(&member, &partitions, self.context.now)?;
        let source =
            connection.opened_ms().map_or(CommitSource::Rewinding, CommitSource::Connection);
        Ok(self.groups.record_commit(&member, &offsets, source))
    }

    fn commit(
        &mut self,
        head: RequestHead,
        request: &OffsetCommitRequest,
        connection: &Connection,
    ) -> GroupDecision {
        let OffsetCommitRequest { group_id, topics, .. } = request;
        let allowed = self.admit_commit(request, connection);
        if allowed == Ok(false) {
            return GroupDecision::Disconnect;
        }
        let (mut batch, mut stored) =
            (OffsetBatch::new(self.time), OffsetCommitResponse::default());
        for topic in topics {
            let partitions = topic.partitions.iter().map(|it| {
                let partition_index = it.partition_index;
                let offset = stored_offset(it.committed_offset)
                    .zip(Some(it.committed_metadata.as_deref().unwrap_or_default()));
                let partition = self.partition(&topic.name, partition_index);
                let partition = partition.and_then(|it| allowed.map(|_| it).map_err(error::code));
                let pushed = partition.map(|it| batch.push(&offset_key(group_id, it), offset));
                let error_code = pushed.map_or_else(|code| code, error::code_of);
                OffsetCommitResponsePartition { partition_index, error_code }
            });
            let partitions = partitions.collect();
            stored.topics.push(OffsetCommitResponseTopic { name: topic.name.clone(), partitions });
        }
        let mut failed = stored.clone();
        for partition in failed.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            partition.error_code = error::COORDINATOR_NOT_AVAILABLE;
        }
        write(head, batch.finish(), [&stored, &failed])
    }

    /// Deletes a group's committed offsets for topics that no member subscribes to.
    fn delete_offsets(&self, head: RequestHead, request: &OffsetDeleteRequest) -> GroupDecision {
        let failed = |error_code| OffsetDeleteResponse { error_code, ..Default::default() };
        let group = self.groups.describe(&request.group_id).unwrap_or_default();
        let classic = if group.kind == GroupKind::Classic { &group.members[..] } else { &[] };
        if !classic.is_empty() && group.protocol_type != CONSUMER {
            return respond(head, &failed(error::NON_EMPTY_GROUP));
        }
        let (mut batch, mut stored) = (OffsetBatch::new(self.time), failed(error::NONE));
        for topic in &request.topics {
            // A subscription that cannot be parsed is assumed to include every topic.
            let has_topic =
                |metadata| subscription(metadata).map_or(true, |it| it.contains(&topic.name));
            let is_read = group.topics.values().any(|name| *name == topic.name)
                || classic.iter().any(|member| has_topic(&member.metadata));
            let partitions = topic.partitions.iter().map(|it| {
                let partition_index = it.partition_index;
                let error_code = match self.partition(&topic.name, partition_index) {
                    _ if is_read => error::GROUP_SUBSCRIBED_TO_TOPIC,
                    Ok(it) => error::code_of(batch.push(&offset_key(&request.group_id, it), None)),
                    Err(code) => code,
                };
                OffsetDeleteResponsePartition { partition_index, error_code }
            });
            let partitions = partitions.collect();
            stored.topics.push(OffsetDeleteResponseTopic { name: topic.name.clone(), partitions });
        }
        write(head, batch.finish(), [&stored, &failed(error::COORDINATOR_NOT_AVAILABLE)])
    }

    fn delete(
        &self,
        head: RequestHead,
        request: &DeleteGroupsRequest,
        records: Bytes,
    ) -> GroupDecision {
        let answer = |error_code| {
            let names = request.groups_names.iter().cloned();
            let results = names.map(|group_id| DeletableGroupResult {
                group_id,
                error_code,
                error_message: None,
            });
            DeleteGroupsResponse { results: results.collect(), ..Default::default() }
        };
        if request.groups_names.iter().any(|name| self.groups.has_members(name)) {
            respond(head, &answer(error::NON_EMPTY_GROUP))
        } else if records.is_empty() {
            respond(head, &answer(error::GROUP_ID_NOT_FOUND))
        } else {
            let failed = answer(error::COORDINATOR_NOT_AVAILABLE);
            write(head, Some(records.into()), [&answer(error::NONE), &failed])
        }
    }

    fn partition(&self, topic: &str, index: i32) -> Result<PartitionKey, i16> {
        let found = self.context.topics.find(topic);
        let log = found.filter(|(_, count)| index.cast_unsigned() < *count).map(|(log, _)| log);
        partition_key(log.ok_or(error::UNKNOWN_TOPIC_OR_PARTITION), index)
    }
}

impl RebalanceEncoder {
    /// Returns the response frame.
    #[must_use]
    pub fn encode(self, result: RebalanceResult) -> Vec<u8> {
        let Self { head, member_id } = self;
        match (result.map_err(error::code), *head.api == api::JOIN_GROUP) {
            (Ok(it), true) => {
                let members =
                    it.members.into_iter().map(|(member_id, group_instance_id, metadata)| {
                        JoinGroupResponseMember { member_id, group_instance_id, metadata }
                    });
                head.encode_response(&JoinGroupResponse {
                    generation_id: it.number,
                    protocol_type: Some(it.protocol_type),
                    protocol_name: Some(it.protocol),
                    members: members.collect(),
                    leader: it.leader,
                    member_id,
                    ..Default::default()
                })
            }
            (Ok(it), false) => head.encode_response(&SyncGroupResponse {
                protocol_type: Some(it.protocol_type),
                protocol_name: Some(it.protocol),
                assignment: it.assignment,
                ..Default::default()
            }),
            (Err(error_code), true) => {
                head.encode_response(&JoinGroupResponse { error_code, ..Default::default() })
            }
            (Err(error_code), false) => {
                head.encode_response(&SyncGroupResponse { error_code, ..Default::default() })
            }
        }
    }
}

pub(super) fn member(group: String, id: String, instance: Option<String>, epoch: i32) -> MemberRef {
    MemberRef { group, id, instance, epoch }
}

/// Returns the offset to store for a committed one. -1 means that the group has none. `KafkaJS` commits -2 for the
/// start of the partition.
pub(super) fn stored_offset(committed: i64) -> Option<Offset> {
    (committed != -1).then(|| Offset::new(committed.max(0).unsigned_abs()))
}

/// Converts a timeout, which is negative if the request has none.
pub(super) fn millis(timeout_ms: i32) -> Option<Duration> {
    u64::try_from(timeout_ms).ok().map(Duration::from_millis)
}

fn respond(head: RequestHead, message: &impl Field) -> GroupDecision {
    GroupDecision::Respond(head.encode_response(message))
}

/// Returns the decision to append the records, if there are any, and then to send one of the two responses.
fn write(
    head: RequestHead,
    records: Option<Vec<u8>>,
    responses: [&impl Field; 2],
) -> GroupDecision {
    match records {
        Some(records) => {
            GroupDecision::Commit(records, responses.map(|it| head.encode_response(it)))
        }
        None => respond(head, responses[0]),
    }
}

/// Returns the client's id and host. The id comes from the request header, and the host from the bytes that follow the
/// message.
fn client(frame: Bytes, rest: Reader) -> Result<ClientInfo, Malformed> {
    let host = String::from_utf8_lossy(&rest.rest()).into_owned();
    Ok(ClientInfo { id: RequestHead::client(frame)?, host })
}

#[cfg(test)]
pub(super) mod tests;
