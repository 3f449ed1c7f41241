//! The consumer group coordinator for Kafka's classic protocol. It tracks members and their partitions as a state
//! machine without clock or I/O.
//!
//! ```text
//!            a member comes or goes            all have joined               the leader has assigned
//! Stable ---------------------------> Joining -----------------> Assigning ---------------------------> Stable
//! ```
//!
//! A *generation* is one assignment of partitions. After the members join, the group leader receives the member list
//! and computes the assignment, which is opaque to the server. The server rejects requests from an earlier generation,
//! so a removed member cannot commit offsets. Membership is kept on the core that owns the group's committed offsets,
//! and is [stored] in the same log for the next coordinator.

#[path = "../../../../wire/kafka/src/coordinator/admin.rs"]
mod admin;
#[path = "../membership.rs"]
mod context;
#[path = "server_assigned.rs"]
mod modern;
#[path = "offsets.rs"]
mod positions;
#[path = "stored.rs"]
mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use crate::api::RequestHead;
use crate::codec::{Field, Malformed, Reader};
use crate::error;
use crate::limits::{GROUPS_MAX, MEMBERS_MAX, SESSION_MAX};
use crate::messages::groups::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupRequestProtocol,
    JoinGroupResponse, JoinGroupResponseMember, LeaveGroupRequest, LeaveGroupResponse,
    MemberIdentity, MemberResponse, OffsetCommitRequest, SyncGroupRequest, SyncGroupResponse,
};
use crate::transactions::GroupMember;
pub use context::{Context, SESSION_TIMEOUT, Topics};
pub(crate) use modern::ModernGroup;
pub(crate) use modern::assignors::PartitionKey;
pub(crate) use modern::shared::Kind;
pub use stored::StoredGroups;

/// Identifies a request to the shell, which sends the response.
pub type Ticket = u64;

/// An action that the state machine's caller must execute.
#[derive(Debug, PartialEq, Eq)]
pub enum Command {
    /// Send this frame as the response to a request.
    Answer(Ticket, Vec<u8>),
    /// Append these records to the offsets log, then respond with the first frame if they are durable, and with the
    /// second otherwise.
    Commit(Ticket, Vec<u8>, [Vec<u8>; 2]),
}

/// A request whose response is deferred until the other group members are ready.
#[derive(Clone, Copy, Debug)]
struct PendingGroupRequest {
    ticket: Ticket,
    head: RequestHead,
}

/// The context of a member's `JoinGroup` request.
struct JoinContext {
    waiting: PendingGroupRequest,
    now: Duration,
    /// The client id.
    client: String,
    /// The client's address, if the connection provided it.
    host: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// A rebalance is in progress. Members that have not rejoined by this deadline are removed.
    Joining(Duration),
    /// The group waits for the leader's assignment.
    Assigning,
    /// The assignment is complete.
    #[default]
    Stable,
}

#[derive(Clone, Debug)]
struct Member {
    client: String,
    host: String,
    instance: Option<String>,
    session: Duration,
    /// The rebalance timeout, for which the group waits for this member to rejoin.
    patience: Duration,
    protocols: Vec<JoinGroupRequestProtocol>,
    assignment: Bytes,
    heard: Duration,
    waiting: Option<PendingGroupRequest>,
}

/// A classic consumer group. Invariants: in `Stable` no member has a pending request, and `leader` is a member unless
/// the group is empty.
#[derive(Clone, Debug, Default)]
struct Group {
    state: State,
    generation: i32,
    kind: String,
    protocol: String,
    leader: String,
    members: BTreeMap<String, Member>,
}

/// The consumer and share groups that a core coordinates.
#[derive(Debug, Default)]
pub struct Groups {
    classic: BTreeMap<String, Group>,
    /// The groups with server-side assignment. A group with members is in either `classic` or `modern`.
    modern: BTreeMap<String, ModernGroup>,
    /// The groups that have changed since the last [`Self::take_changes`].
    changed: BTreeSet<String>,
}

impl Groups {
    /// Handles a member's request (join, sync, heartbeat, leave, offset commit) or an administrative request. `frame`
    /// has no length prefix. A join request may be followed by the client's address, and a request to delete a group by
    /// the records that delete it.
    ///
    /// # Errors
    /// Fails if the frame is malformed or is not a group request.
    pub fn handle(
        &mut self,
        frame: Bytes,
        context: Context<'_>,
        commands: &mut Vec<Command>,
    ) -> Result<(), Malformed> {
        let whole = frame.clone();
        let (head, mut reader) = RequestHead::read(frame)?;
        let waiting = PendingGroupRequest { ticket: context.ticket, head };
        match head.api.key {
            8 => {
                let request = OffsetCommitRequest::read(&mut reader)?;
                self.commit(&request, head, context, commands);
            }
            11 => {
                let mut request = JoinGroupRequest::read(&mut reader)?;
                let is_new = request.member_id.is_empty();
                if is_new {
                    request.member_id = format!("{:016x}", context.random);
                }
                let member_id = request.member_id.clone();
                let (client, host) = client(whole, reader)?;
                let arrival = JoinContext { waiting, now: context.now, client, host };
                // A new member gets its id first. Otherwise the group would wait for a client that gave up before it
                // learned its id.
                let joined = if is_new && request.group_instance_id.is_none() && head.version >= 4 {
                    Err(error::MEMBER_ID_REQUIRED)
                } else {
                    self.join(request, arrival, commands)
                };
                if let Err(error_code) = joined {
                    let answer = JoinGroupResponse { error_code, member_id, ..Default::default() };
                    waiting.answer(&answer, commands);
                }
            }
            12 => {
                let request = HeartbeatRequest::read(&mut reader)?;
                let error_code = self.handle_classic_heartbeat(&request, context.now);
                waiting.answer(&HeartbeatResponse { throttle_time_ms: 0, error_code }, commands);
            }
            13 => {
                let request = LeaveGroupRequest::read(&mut reader)?;
                let answer = self.leave(request, context.now, commands);
                waiting.answer(&answer, commands);
            }
            14 => {
                let request = SyncGroupRequest::read(&mut reader)?;
                if let Err(error_code) = self.assign(request, waiting, context.now, commands) {
                    let answer = SyncGroupResponse { error_code, ..Default::default() };
                    waiting.answer(&answer, commands);
                }
            }
            68 => {
                let (request, client) = (Field::read(&mut reader)?, client(whole, reader)?);
                waiting.answer(&self.heartbeat(Kind::Consumer, request, client, context), commands);
            }
            76 => {
                let (request, client) = (Field::read(&mut reader)?, client(whole, reader)?);
                waiting.answer(&self.share_heartbeat(request, client, context), commands);
            }
            _ => self.administer(head, reader, context, commands)?,
        }
        Ok(())
    }

    /// Removes members that have timed out. Returns the next deadline, if there is one.
    pub fn expire(&mut self, now: Duration, commands: &mut Vec<Command>) -> Option<Duration> {
        for (name, group) in &mut self.classic {
            let before = (group.generation, group.members.len());
            let silent =
                |member: &Member| member.waiting.is_none() && now >= member.heard + member.session;
            let gone: Vec<String> = group
                .members
                .iter()
                .filter(|(_, member)| silent(member))
                .map(|(id, _)| id.clone())
                .collect();
            for id in gone {
                group.remove(&id, now, commands);
            }
            if matches!(group.state, State::Joining(until) if now >= until) {
                group.members.retain(|_, member| member.waiting.is_some());
                group.start_generation(now, commands);
            }
            if before != (group.generation, group.members.len()) {
                self.changed.insert(name.clone());
            }
        }
        self.classic.retain(|_, group| !group.members.is_empty());
        let modern = self.expire_modern(now);
        self.modern.retain(|_, group| !group.is_empty());
        self.classic.values().filter_map(Group::deadline).chain(modern).min()
    }

    /// Checks whether a member may commit offsets in a transaction. Returns a Kafka error code, which is `NONE` if it
    /// may.
    pub fn may_commit_for(&mut self, member: &GroupMember, now: Duration) -> i16 {
        self.may_commit(&member.0, now)
    }

    /// Checks that a member may join its group.
    fn joinable(&mut self, request: &JoinGroupRequest) -> Result<(), i16> {
        if request.group_id.is_empty() {
            return Err(error::INVALID_GROUP_ID);
        }
        if self.modern.get(&request.group_id).is_some_and(|group| !group.is_empty()) {
            return Err(error::INCONSISTENT_GROUP_PROTOCOL);
        }
        let is_known = self.classic.contains_key(&request.group_id);
        if !is_known && self.classic.len() >= GROUPS_MAX {
            return Err(error::COORDINATOR_NOT_AVAILABLE);
        }
        let group = self.classic.entry(request.group_id.clone()).or_default();
        if !group.supports_protocols(&request.protocol_type, &request.protocols) {
            return Err(error::INCONSISTENT_GROUP_PROTOCOL);
        }
        if group.members.len() >= MEMBERS_MAX && !group.members.contains_key(&request.member_id) {
            return Err(error::GROUP_IS_FULL);
        }
        Ok(())
    }

    fn join(
        &mut self,
        request: JoinGroupRequest,
        JoinContext { waiting, now, client, host }: JoinContext,
        commands: &mut Vec<Command>,
    ) -> Result<(), i16> {
        let session = Duration::from_millis(u64::try_from(request.session_timeout_ms).unwrap_or(0));
        if session.is_zero() || session > SESSION_MAX {
            return Err(error::INVALID_SESSION_TIMEOUT);
        }
        self.joinable(&request)?;
        self.changed.insert(request.group_id.clone());
        let group = self.classic.entry(request.group_id).or_default();
        let (id, instance) = (request.member_id, request.group_instance_id);
        let patience =
            u64::try_from(request.rebalance_timeout_ms).map_or(session, Duration::from_millis);
        let mut member = Member {
            client,
            host,
            instance,
            session,
            patience: patience.min(SESSION_MAX),
            protocols: request.protocols,
            assignment: Bytes::new(),
            heard: now,
            waiting: None,
        };
        group.kind = request.protocol_type;
        let before = group.replace(&id, &member, commands);
        let is_same =
            before.as_ref().is_some_and(|(_, before)| before.protocols == member.protocols);
        if let Some((_, before)) = &before {
            member.assignment = before.assignment.clone();
        }
        group.members.insert(id.clone(), member);
        match before {
            // A restarted static member keeps its partitions without a rebalance.
            Some((former, _)) if is_same && former != id && group.state == State::Stable => {
                waiting.answer(&group.join_response(&id, Some(former)), commands);
            }
            Some(_) if is_same && group.state == State::Stable && group.leader != id => {
                waiting.answer(&group.join_response(&id, None), commands);
            }
            // The member is retrying because the previous response was lost.
            Some(_) if is_same && group.state == State::Assigning => {
                waiting.answer(&group.join_response(&id, None), commands);
            }
            _ => {
                group.member(&id).waiting = Some(waiting);
                group.start_rebalance(now, commands);
            }
        }
        Ok(())
    }

    fn assign(
        &mut self,
        request: SyncGroupRequest,
        waiting: PendingGroupRequest,
        now: Duration,
        commands: &mut Vec<Command>,
    ) -> Result<(), i16> {
        let (id, instance) = (&request.member_id, &request.group_instance_id);
        let group =
            self.member_of(&request.group_id, id, instance.as_ref(), request.generation_id)?;
        group.member(id).heard = now;
        match group.state {
            State::Joining(_) => return Err(error::REBALANCE_IN_PROGRESS),
            State::Stable => waiting.answer(&group.sync_response(id), commands),
            State::Assigning => {
                group.member(id).waiting = Some(waiting);
                if group.leader == *id {
                    for assigned in request.assignments {
                        if let Some(member) = group.members.get_mut(&assigned.member_id) {
                            member.assignment = assigned.assignment;
                        }
                    }
                    group.state = State::Stable;
                    group.answer_all(now, commands, Group::sync_response);
                    self.changed.insert(request.group_id);
                }
            }
        }
        Ok(())
    }

    fn handle_classic_heartbeat(&mut self, request: &HeartbeatRequest, now: Duration) -> i16 {
        let (id, instance) = (&request.member_id, request.group_instance_id.as_ref());
        match self.member_of(&request.group_id, id, instance, request.generation_id) {
            Err(code) => code,
            Ok(group) => {
                group.member(id).heard = now;
                match group.state {
                    State::Joining(_) => error::REBALANCE_IN_PROGRESS,
                    State::Assigning | State::Stable => error::NONE,
                }
            }
        }
    }

    fn leave(
        &mut self,
        request: LeaveGroupRequest,
        now: Duration,
        commands: &mut Vec<Command>,
    ) -> LeaveGroupResponse {
        let mut answer = LeaveGroupResponse::default();
        let one = MemberIdentity { member_id: request.member_id, ..Default::default() };
        let members = if request.members.is_empty() { vec![one] } else { request.members };
        for MemberIdentity { member_id, group_instance_id, .. } in members {
            let group = self.classic.get_mut(&request.group_id);
            let left = group.and_then(|group| {
                let id = match &group_instance_id {
                    Some(instance) => group.of_instance(instance)?,
                    None => member_id.clone(),
                };
                group.remove(&id, now, commands)
            });
            self.changed.extend(left.map(|()| request.group_id.clone()));
            let error_code = if left.is_some() { error::NONE } else { error::UNKNOWN_MEMBER_ID };
            answer.error_code =
                if group_instance_id.is_none() { error_code } else { answer.error_code };
            answer.members.push(MemberResponse { member_id, group_instance_id, error_code });
        }
        if answer.members.len() > 1 {
            answer.error_code = error::NONE; // Each member has its own error code.
        }
        answer
    }

    fn may_commit(&mut self, request: &OffsetCommitRequest, now: Duration) -> i16 {
        if request.group_id.is_empty() {
            return error::INVALID_GROUP_ID;
        }
        if let Some(group) = self.modern.get(&request.group_id).filter(|group| !group.is_empty()) {
            return group.may_commit(request);
        }
        let (id, generation) = (&request.member_id, request.generation_id);
        if generation < 0 && id.is_empty() {
            // A client that assigns partitions manually may commit only if the group has no members.
            let is_shared = self.classic.contains_key(&request.group_id);
            return if is_shared { error::UNKNOWN_MEMBER_ID } else { error::NONE };
        }
        let instance = request.group_instance_id.as_ref();
        match self.member_of(&request.group_id, id, instance, generation) {
            Err(code) => code,
            Ok(group) if group.state == State::Assigning => error::REBALANCE_IN_PROGRESS,
            Ok(group) => {
                group.member(id).heard = now;
                error::NONE
            }
        }
    }

    /// Returns a member's group, after checking that the member is known, is not fenced and is in the current
    /// generation.
    fn member_of(
        &mut self,
        group: &str,
        id: &str,
        instance: Option<&String>,
        generation: i32,
    ) -> Result<&mut Group, i16> {
        let group = self.classic.get_mut(group).ok_or(error::UNKNOWN_MEMBER_ID)?;
        if instance.and_then(|instance| group.of_instance(instance)).is_some_and(|now| now != id) {
            return Err(error::FENCED_INSTANCE);
        }
        if !group.members.contains_key(id) {
            return Err(error::UNKNOWN_MEMBER_ID);
        }
        if generation != group.generation {
            return Err(error::ILLEGAL_GENERATION);
        }
        Ok(group)
    }
}

impl Group {
    fn member(&mut self, id: &str) -> &mut Member {
        self.members.get_mut(id).expect("the caller has checked that the member exists")
    }

    /// Returns the id of the static member with this `group.instance.id`, which persists across restarts.
    fn of_instance(&self, instance: &str) -> Option<String> {
        let mut members = self.members.iter();
        let found = members.find(|(_, member)| member.instance.as_deref() == Some(instance));
        found.map(|(id, _)| id.clone())
    }

    /// Returns whether a joining member has the group's protocol type and an assignment protocol that all members
    /// support.
    fn supports_protocols(&self, kind: &str, protocols: &[JoinGroupRequestProtocol]) -> bool {
        let is_of_kind = self.members.is_empty() || self.kind == kind;
        is_of_kind && protocols.iter().any(|protocol| self.all_members_support(protocol))
    }

    fn all_members_support(&self, protocol: &JoinGroupRequestProtocol) -> bool {
        self.members.values().all(|member| member.supports_protocol(&protocol.name))
    }

    /// Removes and returns a member's previous entry, which is under its current id or, for a static member, its id
    /// from before a restart.
    fn replace(
        &mut self,
        id: &str,
        member: &Member,
        commands: &mut Vec<Command>,
    ) -> Option<(String, Member)> {
        let former = member.instance.as_ref().and_then(|instance| self.of_instance(instance));
        let former = former.unwrap_or_else(|| id.to_owned());
        let before = self.members.remove(&former)?;
        if let Some(waiting) = before.waiting.filter(|_| former != id) {
            waiting.refuse(error::FENCED_INSTANCE, commands);
        }
        if self.leader == former {
            id.clone_into(&mut self.leader);
        }
        Some((former, before))
    }

    /// Removes a member and starts a rebalance.
    fn remove(&mut self, id: &str, now: Duration, commands: &mut Vec<Command>) -> Option<()> {
        let member = self.members.remove(id)?;
        if let Some(waiting) = member.waiting {
            waiting.refuse(error::UNKNOWN_MEMBER_ID, commands);
        }
        self.start_rebalance(now, commands);
        Some(())
    }

    /// Asks every member to rejoin, and starts the next generation once all have.
    fn start_rebalance(&mut self, now: Duration, commands: &mut Vec<Command>) {
        if !matches!(self.state, State::Joining(_)) {
            if self.state == State::Assigning {
                let others = self.members.values_mut().filter(|member| {
                    member.waiting.is_some_and(|waiting| waiting.head.api.key == 14)
                });
                for member in others {
                    let waiting = member
                        .waiting
                        .take()
                        .expect("the filter selected members with a pending request");
                    waiting.refuse(error::REBALANCE_IN_PROGRESS, commands);
                }
            }
            let patience = self.members.values().map(|member| member.patience).max();
            self.state = State::Joining(now + patience.unwrap_or_default());
        }
        if self.members.values().all(|member| member.waiting.is_some()) {
            self.start_generation(now, commands);
        }
    }

    /// Starts the next generation with the members that have joined.
    fn start_generation(&mut self, now: Duration, commands: &mut Vec<Command>) {
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.state = State::Assigning;
        let Some((first, member)) = self.members.first_key_value() else { return };
        if !self.members.contains_key(&self.leader) {
            self.leader.clone_from(first);
        }
        let protocol = member.protocols.iter().find(|protocol| self.all_members_support(protocol));
        self.protocol = protocol.map(|protocol| protocol.name.clone()).unwrap_or_default();
        self.answer_all(now, commands, |group, id| group.join_response(id, None));
    }

    fn answer_all<A: Field>(
        &mut self,
        now: Duration,
        commands: &mut Vec<Command>,
        answer: impl Fn(&Self, &str) -> A,
    ) {
        let ids: Vec<String> = self.members.keys().cloned().collect();
        for id in ids {
            let member = self.member(&id);
            if let Some(waiting) = member.waiting.take() {
                member.heard = now;
                waiting.answer(&answer(self, &id), commands);
            }
        }
    }

    /// Builds a member's `JoinGroup` response. A static member that `replaced` its old entry is never named as the
    /// leader, because the partitions are already assigned.
    fn join_response(&self, id: &str, replaced: Option<String>) -> JoinGroupResponse {
        let leads = self.leader == id && replaced.is_none();
        let members =
            self.members.iter().filter(|_| leads).map(|(id, member)| JoinGroupResponseMember {
                member_id: id.clone(),
                group_instance_id: member.instance.clone(),
                metadata: member.metadata(&self.protocol),
            });
        JoinGroupResponse {
            generation_id: self.generation,
            protocol_type: Some(self.kind.clone()),
            protocol_name: Some(self.protocol.clone()),
            members: members.collect(),
            leader: replaced.unwrap_or_else(|| self.leader.clone()),
            member_id: id.to_owned(),
            ..Default::default()
        }
    }

    fn sync_response(&self, id: &str) -> SyncGroupResponse {
        SyncGroupResponse {
            protocol_type: Some(self.kind.clone()),
            protocol_name: Some(self.protocol.clone()),
            assignment: self.members.get(id).map(|it| it.assignment.clone()).unwrap_or_default(),
            ..Default::default()
        }
    }

    /// Returns the earliest session or rebalance deadline.
    fn deadline(&self) -> Option<Duration> {
        let silent = self.members.values().filter(|member| member.waiting.is_none());
        let silent = silent.map(|member| member.heard + member.session).min();
        match self.state {
            State::Joining(until) => Some(silent.map_or(until, |silent| silent.min(until))),
            State::Assigning | State::Stable => silent,
        }
    }
}

impl Member {
    fn supports_protocol(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|known| known.name == protocol)
    }

    /// Returns the member's metadata for an assignment protocol.
    fn metadata(&self, protocol: &str) -> Bytes {
        let known = self.protocols.iter().find(|known| known.name == protocol);
        known.map(|known| known.metadata.clone()).unwrap_or_default()
    }
}

impl PendingGroupRequest {
    fn answer(&self, message: &impl Field, commands: &mut Vec<Command>) {
        commands.push(Command::Answer(self.ticket, self.head.encode_response(message)));
    }

    /// Responds to a pending `JoinGroup` or `SyncGroup` request with an error.
    fn refuse(&self, error_code: i16, commands: &mut Vec<Command>) {
        if self.head.api.key == 11 {
            self.answer(&JoinGroupResponse { error_code, ..Default::default() }, commands);
        } else {
            self.answer(&SyncGroupResponse { error_code, ..Default::default() }, commands);
        }
    }
}

/// Returns the client id from the request header, and the client's address from the bytes in `rest` that follow the
/// message.
fn client(request: Bytes, rest: Reader) -> Result<(String, String), Malformed> {
    Ok((RequestHead::client(request)?, String::from_utf8_lossy(&rest.rest()).into_owned()))
}

#[cfg(test)]
#[path = "../../../../wire/kafka/src/coordinator/groups/tests.rs"]
mod tests;
