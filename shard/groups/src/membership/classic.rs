//! Classic consumer groups, in which one member computes the assignment.
//!
//! ```text
//!            a member comes or goes            all have joined               the leader has assigned
//! Stable ---------------------------> Joining -----------------> Assigning ---------------------------> Stable
//! ```
//!
//! A *generation* is one assignment of partitions. After the members join, the group leader receives the member list
//! and computes the assignment, which is opaque to the server. The server rejects requests from an earlier generation,
//! so a removed member cannot commit offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::{ClientInfo, Groups, MemberRef};
use crate::CoordinatorError;
use crate::limits::{GROUPS_MAX, MEMBERS_MAX, SESSION_MAX};

/// Identifies a request whose response may have to wait for other members.
pub type Ticket = u64;

/// The response to [`Groups::join`] or [`Groups::sync`].
pub type RebalanceResult = Result<Generation, CoordinatorError>;

type Responses = Vec<(Ticket, RebalanceResult)>;

pyralog_wire::structures! {
    /// An assignment protocol that a member supports.
    pub struct Protocol {
        /// The name of the protocol.
        name: String [0..],
        /// The member's input to the assignment, which is opaque to the server.
        metadata: Bytes [0..],
    }
}

/// A request to join the next generation of a classic group.
#[derive(Debug)]
pub struct JoinRequest {
    /// The member. Its epoch is ignored.
    pub member: MemberRef,
    /// The member's program.
    pub client: ClientInfo,
    /// The time without a heartbeat after which the member is removed.
    pub session: Duration,
    /// The time for which a rebalance waits for this member to rejoin.
    pub rebalance_timeout: Duration,
    /// The purpose of the group, which all members must agree on.
    pub protocol_type: String,
    /// The supported assignment protocols, in order of preference.
    pub protocols: Vec<Protocol>,
}

/// One member's view of a generation.
#[derive(Debug)]
pub struct Generation {
    /// The number of the generation.
    pub number: i32,
    /// The purpose of the group.
    pub protocol_type: String,
    /// The chosen assignment protocol.
    pub protocol: String,
    /// The id of the member that computes the assignment.
    pub leader: String,
    /// The id, instance id and metadata of each member. Only the leader's join response has them.
    pub members: Vec<(String, Option<String>, Bytes)>,
    /// The member's assignment, which is valid in a sync response.
    pub assignment: Bytes,
}

/// A request whose response is deferred until the other group members are ready.
#[derive(Clone, Copy, Debug)]
pub(super) enum PendingRequest {
    Join(Ticket),
    Sync(Ticket),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    /// A rebalance is in progress. Members that have not rejoined by this deadline are removed.
    Joining(Duration),
    /// The group waits for the leader's assignment.
    Assigning,
    /// The assignment is complete.
    #[default]
    Stable,
}

#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) client: ClientInfo,
    pub(super) instance: Option<String>,
    pub(super) session: Duration,
    /// The time for which the group waits for this member to rejoin.
    pub(super) rebalance_timeout: Duration,
    pub(super) protocols: Vec<Protocol>,
    pub(super) assignment: Bytes,
    pub(super) last_heartbeat: Duration,
    pub(super) waiting: Option<PendingRequest>,
}

/// A classic consumer group. Invariants: in `Stable` no member has a pending request, and `leader` is a member unless
/// the group is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct ClassicGroup {
    pub(super) state: State,
    pub(super) generation: i32,
    pub(super) protocol_type: String,
    pub(super) protocol: String,
    pub(super) leader: String,
    pub(super) members: BTreeMap<String, Member>,
}

impl Groups {
    /// Adds a member to the next generation. The response is in [`Self::take_responses`] once all members have joined.
    ///
    /// # Errors
    /// Fails if the request is invalid, or if the group cannot accept the member.
    pub fn join(
        &mut self,
        request: JoinRequest,
        now: Duration,
    ) -> Result<Ticket, CoordinatorError> {
        self.check_join(&request)?;
        self.last_ticket += 1;
        let (ticket, responses) = (self.last_ticket, &mut self.responses);
        let MemberRef { group, id, instance, .. } = request.member;
        self.changed.insert(group.clone());
        let group = self.classic.entry(group).or_default();
        let mut member = Member {
            client: request.client,
            instance,
            session: request.session,
            rebalance_timeout: request.rebalance_timeout.min(SESSION_MAX),
            protocols: request.protocols,
            assignment: Bytes::new(),
            last_heartbeat: now,
            waiting: None,
        };
        group.protocol_type = request.protocol_type;
        let before = group.replace(&id, &member, responses);
        let is_same =
            before.as_ref().is_some_and(|(_, before)| before.protocols == member.protocols);
        if let Some((_, before)) = &before {
            member.assignment = before.assignment.clone();
        }
        group.members.insert(id.clone(), member);
        match before {
            // A restarted static member keeps its partitions without a rebalance. The response never names it as the
            // leader, so that it does not compute another assignment.
            Some((former, _)) if is_same && former != id && group.state == State::Stable => {
                responses.push((ticket, Ok(Generation { leader: former, ..group.view(&id) })));
            }
            Some(_) if is_same && group.state == State::Stable && group.leader != id => {
                responses.push((ticket, Ok(group.join_view(&id))));
            }
            // The member is retrying because the previous response was lost. A static member with a new id needs another
            // rebalance instead, because the leader is assigning partitions to its former id.
            Some((former, _)) if is_same && former == id && group.state == State::Assigning => {
                responses.push((ticket, Ok(group.join_view(&id))));
            }
            _ => {
                group.member(&id).waiting = Some(PendingRequest::Join(ticket));
                group.start_rebalance(now, responses);
            }
        }
        Ok(ticket)
    }

    /// Requests a member's assignment. The leader passes the `assignments` of all members, by member id. Once the
    /// leader has sent them, the response is available from [`Self::take_responses`].
    ///
    /// # Errors
    /// Fails if the member is not in the current generation, or a rebalance has started.
    pub fn sync(
        &mut self,
        member: &MemberRef,
        assignments: impl IntoIterator<Item = (String, Bytes)>,
        now: Duration,
    ) -> Result<Ticket, CoordinatorError> {
        self.classic_heartbeat(member, now)?;
        self.last_ticket += 1;
        let (ticket, responses, id) = (self.last_ticket, &mut self.responses, &member.id);
        let group = group_of(&mut self.classic, member)?;
        if group.state == State::Stable {
            responses.push((ticket, Ok(group.view(id))));
            return Ok(ticket);
        }
        let superseded = group.member(id).waiting.replace(PendingRequest::Sync(ticket));
        reject(superseded, CoordinatorError::RebalanceInProgress, responses);
        if group.leader == *id {
            for (id, assignment) in assignments {
                group.members.entry(id).and_modify(|member| member.assignment = assignment);
            }
            group.state = State::Stable;
            group.respond_to_all(now, responses, ClassicGroup::view);
            self.changed.insert(member.group.clone());
        }
        Ok(ticket)
    }

    /// Returns the responses to join and sync requests that have become ready since the last call.
    pub fn take_responses(&mut self) -> Vec<(Ticket, RebalanceResult)> {
        std::mem::take(&mut self.responses)
    }

    /// Keeps a member of a classic group alive.
    ///
    /// # Errors
    /// Fails if the member must rejoin.
    pub fn classic_heartbeat(
        &mut self,
        member: &MemberRef,
        now: Duration,
    ) -> Result<(), CoordinatorError> {
        let group = group_of(&mut self.classic, member)?;
        group.member(&member.id).last_heartbeat = now;
        match group.state {
            State::Joining(_) => Err(CoordinatorError::RebalanceInProgress),
            State::Assigning | State::Stable => Ok(()),
        }
    }

    /// Removes a member from a classic group. A static member is identified by its instance id.
    ///
    /// # Errors
    /// Fails if the group has no such member.
    pub fn leave(&mut self, member: &MemberRef, now: Duration) -> Result<(), CoordinatorError> {
        let left = self.classic.get_mut(&member.group).and_then(|group| {
            let id = match &member.instance {
                Some(instance) => group.of_instance(instance)?,
                None => member.id.clone(),
            };
            group.remove(&id, now, &mut self.responses)
        });
        self.changed.extend(left.map(|()| member.group.clone()));
        left.ok_or(CoordinatorError::UnknownMember)
    }

    pub(super) fn expire_classic(&mut self, now: Duration) -> Option<Duration> {
        for (name, group) in &mut self.classic {
            let before = (group.generation, group.members.len());
            let is_expired = |member: &Member| {
                member.waiting.is_none() && now >= member.last_heartbeat + member.session
            };
            let expired = group.members.iter().filter(|(_, member)| is_expired(member));
            for id in expired.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
                group.remove(&id, now, &mut self.responses);
            }
            if matches!(group.state, State::Joining(until) if now >= until) {
                group.members.retain(|_, member| member.waiting.is_some());
                group.start_generation(now, &mut self.responses);
            }
            if before != (group.generation, group.members.len()) {
                self.changed.insert(name.clone());
            }
        }
        self.classic.retain(|_, group| !group.members.is_empty());
        self.classic.values().filter_map(ClassicGroup::deadline).min()
    }

    pub(super) fn may_commit_classic(
        &mut self,
        member: &MemberRef,
        now: Duration,
    ) -> Result<(), CoordinatorError> {
        let group = group_of(&mut self.classic, member)?;
        if group.state == State::Assigning {
            return Err(CoordinatorError::RebalanceInProgress);
        }
        group.member(&member.id).last_heartbeat = now;
        Ok(())
    }

    fn check_join(&mut self, request: &JoinRequest) -> Result<(), CoordinatorError> {
        let MemberRef { group: name, id, .. } = &request.member;
        if request.session.is_zero() || request.session > SESSION_MAX {
            return Err(CoordinatorError::InvalidSessionTimeout);
        }
        if name.is_empty() {
            return Err(CoordinatorError::InvalidGroupId);
        }
        if self.server_assigned_group(name).is_some() {
            return Err(CoordinatorError::InconsistentProtocol);
        }
        if !self.classic.contains_key(name) && self.classic.len() >= GROUPS_MAX {
            return Err(CoordinatorError::Unavailable);
        }
        let group = self.classic.entry(name.clone()).or_default();
        if !group.supports_protocols(&request.protocol_type, &request.protocols) {
            return Err(CoordinatorError::InconsistentProtocol);
        }
        if group.members.len() >= MEMBERS_MAX && !group.members.contains_key(id) {
            return Err(CoordinatorError::GroupFull);
        }
        Ok(())
    }
}

impl ClassicGroup {
    fn member(&mut self, id: &str) -> &mut Member {
        self.members.get_mut(id).expect("the caller has checked that the member exists")
    }

    /// Returns the id of the static member with this instance id.
    fn of_instance(&self, instance: &str) -> Option<String> {
        let mut members = self.members.iter();
        let found = members.find(|(_, member)| member.instance.as_deref() == Some(instance));
        found.map(|(id, _)| id.clone())
    }

    /// Returns whether a joining member has the group's protocol type and an assignment protocol that all members
    /// support.
    fn supports_protocols(&self, kind: &str, protocols: &[Protocol]) -> bool {
        let has_same_type = self.members.is_empty() || self.protocol_type == kind;
        has_same_type && protocols.iter().any(|protocol| self.all_members_support(protocol))
    }

    fn all_members_support(&self, protocol: &Protocol) -> bool {
        self.members.values().all(|member| member.supports_protocol(&protocol.name))
    }

    /// Removes and returns a member's previous entry. The entry is normally stored under the member's current id. For a
    /// static member that has restarted, it is stored under the id from before the restart.
    fn replace(
        &mut self,
        id: &str,
        member: &Member,
        responses: &mut Responses,
    ) -> Option<(String, Member)> {
        let former = member.instance.as_ref().and_then(|instance| self.of_instance(instance));
        let former = former.unwrap_or_else(|| id.to_owned());
        let before = self.members.remove(&former)?;
        let error = if former == id {
            CoordinatorError::RebalanceInProgress
        } else {
            CoordinatorError::FencedInstance
        };
        reject(before.waiting, error, responses);
        if self.leader == former {
            id.clone_into(&mut self.leader);
        }
        Some((former, before))
    }

    /// Removes a member and starts a rebalance.
    fn remove(&mut self, id: &str, now: Duration, responses: &mut Responses) -> Option<()> {
        reject(self.members.remove(id)?.waiting, CoordinatorError::UnknownMember, responses);
        self.start_rebalance(now, responses);
        Some(())
    }

    /// Asks every member to rejoin, and starts the next generation once all members have rejoined.
    fn start_rebalance(&mut self, now: Duration, responses: &mut Responses) {
        if !matches!(self.state, State::Joining(_)) {
            for member in self.members.values_mut() {
                let sync = member.waiting.take_if(|it| matches!(it, PendingRequest::Sync(_)));
                reject(sync, CoordinatorError::RebalanceInProgress, responses);
            }
            let rebalance_timeout =
                self.members.values().map(|member| member.rebalance_timeout).max();
            self.state = State::Joining(now + rebalance_timeout.unwrap_or_default());
        }
        if self.members.values().all(|member| member.waiting.is_some()) {
            self.start_generation(now, responses);
        }
    }

    /// Starts the next generation with the members that have joined.
    fn start_generation(&mut self, now: Duration, responses: &mut Responses) {
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.state = State::Assigning;
        let Some((first, member)) = self.members.first_key_value() else { return };
        if !self.members.contains_key(&self.leader) {
            self.leader.clone_from(first);
        }
        let protocol = member.protocols.iter().find(|protocol| self.all_members_support(protocol));
        self.protocol = protocol.map_or_default(|protocol| protocol.name.clone());
        self.respond_to_all(now, responses, Self::join_view);
    }

    fn respond_to_all(
        &mut self,
        now: Duration,
        responses: &mut Responses,
        view: fn(&Self, &str) -> Generation,
    ) {
        for id in self.members.keys().cloned().collect::<Vec<_>>() {
            let member = self.member(&id);
            if let Some(PendingRequest::Join(ticket) | PendingRequest::Sync(ticket)) =
                member.waiting.take()
            {
                member.last_heartbeat = now;
                responses.push((ticket, Ok(view(self, &id))));
            }
        }
    }

    /// Returns a member's view of the generation, with the member list if it is the leader.
    fn join_view(&self, id: &str) -> Generation {
        let members = self.members.iter().filter(|_| self.leader == id);
        let members =
            members.map(|(id, it)| (id.clone(), it.instance.clone(), it.metadata(&self.protocol)));
        Generation { members: members.collect(), ..self.view(id) }
    }

    fn view(&self, id: &str) -> Generation {
        Generation {
            number: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: Vec::new(),
            assignment: self.members[id].assignment.clone(),
        }
    }

    /// Returns the earliest session or rebalance deadline.
    fn deadline(&self) -> Option<Duration> {
        let sessions = self.members.values().filter(|member| member.waiting.is_none());
        let sessions = sessions.map(|member| member.last_heartbeat + member.session).min();
        match self.state {
            State::Joining(until) => Some(sessions.map_or(until, |sessions| sessions.min(until))),
            State::Assigning | State::Stable => sessions,
        }
    }
}

impl Member {
    fn supports_protocol(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|known| known.name == protocol)
    }

    /// Returns the member's metadata for an assignment protocol.
    pub(super) fn metadata(&self, protocol: &str) -> Bytes {
        let known = self.protocols.iter().find(|known| known.name == protocol);
        known.map_or_default(|known| known.metadata.clone())
    }
}

/// Returns a member's group, after checking that the member is known, is not fenced and is in the current generation.
fn group_of<'a>(
    groups: &'a mut BTreeMap<String, ClassicGroup>,
    MemberRef { group, id, instance, epoch }: &MemberRef,
) -> Result<&'a mut ClassicGroup, CoordinatorError> {
    let group = groups.get_mut(group).ok_or(CoordinatorError::UnknownMember)?;
    if instance.as_ref().and_then(|it| group.of_instance(it)).is_some_and(|now| now != *id) {
        return Err(CoordinatorError::FencedInstance);
    }
    if !group.members.contains_key(id) {
        return Err(CoordinatorError::UnknownMember);
    }
    if *epoch != group.generation {
        return Err(CoordinatorError::IllegalGeneration);
    }
    Ok(group)
}

/// Fails a pending request, if there is one.
fn reject(request: Option<PendingRequest>, error: CoordinatorError, responses: &mut Responses) {
    if let Some(PendingRequest::Join(ticket) | PendingRequest::Sync(ticket)) = request {
        responses.push((ticket, Err(error)));
    }
}
