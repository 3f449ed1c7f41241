//! Groups with server-side partition assignment: consumer groups as in KIP-848, and share groups.
//!
//! Members send heartbeats and receive their assignment in the responses. Each change of members, subscriptions or
//! topics starts a new group *epoch* with a new target assignment for every member. Each member then reconciles
//! independently:
//!
//! ```text
//! target changed --> releases revoked partitions --> enters the new epoch, and gets each partition once it is released
//! ```
//!
//! A member therefore never stops reading the partitions that it keeps, and no partition has two readers. A member that
//! does not release its revoked partitions in time is removed. In a share group, every member gets all partitions of
//! its topics, and never waits for another member.

pub(super) mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pyralog_formats::ids::LogId;
use pyralog_wire::rights::{Permission, Rights, Scope};

use super::assignors::{Assignor, AssignorMember};
use super::{ClientInfo, Context, GroupKind, Groups, MemberRef, Pattern, Topics};
use crate::limits::{GROUPS_MAX, MEMBERS_MAX, SESSION_MAX, SHARE_NAME_BYTES_MAX};
use crate::{CoordinatorError, PartitionKey, Rejection, shares};

/// The member epoch in a heartbeat that joins the group.
pub const JOIN_EPOCH: i32 = 0;
/// The member epoch in a heartbeat that leaves the group.
pub const LEAVE_EPOCH: i32 = -1;
/// The member epoch with which a static member leaves temporarily.
const STATIC_LEAVE_EPOCH: i32 = -2;

/// The number of heartbeats per session timeout.
const HEARTBEATS: u32 = 9;

/// A member's request to join a group, stay in it or leave it. A field that is `None` keeps its previous value.
#[derive(Debug, Default)]
pub struct Heartbeat {
    /// The kind of the group: `Consumer` or `Share`.
    pub kind: GroupKind,
    /// The member, which chooses its own id.
    pub member: MemberRef,
    /// The member's program.
    pub client: ClientInfo,
    /// The current rights of the member's account on logs, or `None` if they are unlimited.
    pub rights: Option<Rights>,
    /// The member's rack, for display.
    pub rack: Option<String>,
    /// The time within which the member must release revoked partitions.
    pub rebalance_timeout: Option<Duration>,
    /// The names of the subscribed topics.
    pub topics: Option<Vec<String>>,
    /// A regular expression for further topics.
    pub pattern: Option<String>,
    /// The name of the preferred assignor.
    pub assignor: Option<String>,
    /// The partitions that the member currently reads.
    pub owned: Option<BTreeSet<PartitionKey>>,
}

/// The response to a [`Heartbeat`].
#[derive(Debug, Default)]
pub struct Assignment {
    /// The epoch for the member's next request.
    pub epoch: i32,
    /// The time until the next heartbeat is due.
    pub interval: Duration,
    /// The assigned partitions, in order. Set only if they have changed, if the member is joining, or if the heartbeat
    /// had a rebalance timeout, topics and owned partitions.
    pub partitions: Option<Vec<PartitionKey>>,
}

/// A group member. It exclusively owns the partitions in `assigned` and `revoked`, except in a share group.
#[derive(Clone, Debug, Default)]
pub(super) struct Member {
    pub(super) client: ClientInfo,
    pub(super) instance: Option<String>,
    pub(super) rack: Option<String>,
    /// The group epoch of the target assignment that the member follows.
    pub(super) epoch: i32,
    previous_epoch: i32,
    pub(super) topics: Vec<String>,
    pub(super) pattern: Pattern,
    pub(super) assignor: Option<Assignor>,
    /// The rights of the member's account on logs, or `None` if they are unlimited.
    rights: Option<Rights>,
    /// The subscribed topics that exist and that the member may read.
    reads: BTreeSet<LogId>,
    pub(super) target: BTreeSet<PartitionKey>,
    /// The assigned partitions, each with the member's epoch at the time of assignment.
    pub(super) assigned: BTreeMap<PartitionKey, i32>,
    /// The partitions that the member must release.
    revoked: BTreeSet<PartitionKey>,
    revocation_deadline: Duration,
    /// The time within which the member must release revoked partitions.
    rebalance_timeout: Duration,
    /// The time at which the member's session expires without another heartbeat.
    session_deadline: Duration,
}

/// A group with server-side partition assignment.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerAssignedGroup {
    pub(super) kind: GroupKind,
    incarnation: u64,
    pub(super) epoch: i32,
    pub(super) assignor: Assignor,
    /// The catalog version that the target assignment was computed for, or `None` if it must be recomputed.
    pub(super) catalog_version: Option<u64>,
    /// The topics that members read, each with its name and partition count.
    pub(super) topics: BTreeMap<LogId, (String, u32)>,
    pub(super) members: BTreeMap<String, Member>,
}

impl Groups {
    /// Handles a heartbeat of a member whose partitions the server assigns.
    ///
    /// # Errors
    /// Fails if the heartbeat is invalid, the member is fenced, or the group cannot accept it.
    pub fn heartbeat(
        &mut self,
        request: Heartbeat,
        context: Context<'_>,
    ) -> Result<Assignment, Rejection> {
        let MemberRef { group: name, id, .. } = request.member.clone();
        if request.kind == GroupKind::Share && !(shares::is_name(&name) && shares::is_name(&id)) {
            let text = format!(
                "the group id and the member id must have 1 to {SHARE_NAME_BYTES_MAX} bytes"
            );
            return Err((CoordinatorError::InvalidRequest, text));
        }
        let group = self.group_for(request.kind, &request.member, context.random)?;
        let before = group.stored_part(&id);
        let assignment = group.heartbeat(request, context);
        if before != group.stored_part(&id) {
            self.changed.insert(name);
        }
        assignment
    }

    pub(super) fn expire_server_assigned(&mut self, now: Duration) -> Option<Duration> {
        let deadlines = self.server_assigned.iter_mut().filter_map(|(name, group)| {
            let members = group.members.len();
            let deadline = group.expire(now);
            if group.members.len() < members && group.kind == GroupKind::Consumer {
                self.changed.insert(name.clone());
            }
            deadline
        });
        let deadline = deadlines.min();
        self.server_assigned.retain(|_, group| !group.members.is_empty());
        deadline
    }

    /// Returns the member's group, and creates the group when its first member joins.
    fn group_for(
        &mut self,
        kind: GroupKind,
        MemberRef { group: name, id, epoch, .. }: &MemberRef,
        random: u64,
    ) -> Result<&mut ServerAssignedGroup, Rejection> {
        if name.is_empty() || id.is_empty() {
            let text = "the group id and the member id must not be empty".to_owned();
            return Err((CoordinatorError::InvalidRequest, text));
        }
        if self.classic_group(name).is_some() {
            let text = format!(
                "{name} has members that use group.protocol=classic: stop them first, or use the same protocol"
            );
            return Err((CoordinatorError::WrongGroupKind, text));
        }
        let is_joining = *epoch == JOIN_EPOCH;
        let others = self.classic.len() + self.server_assigned.len();
        let is_known = self.server_assigned.contains_key(name);
        if !is_known && !is_joining {
            return Err((
                CoordinatorError::UnknownMember,
                "the group has no such member".to_owned(),
            ));
        }
        if !is_known && others >= GROUPS_MAX {
            let text = format!("the server has reached the limit of {GROUPS_MAX} groups");
            return Err((CoordinatorError::Unavailable, text));
        }
        let group = self.server_assigned.entry(name.clone()).or_default();
        if group.members.is_empty() {
            (group.kind, group.incarnation) = (kind, random);
        } else if group.kind != kind {
            let text = format!(
                "{name} is a {} group: stop its members first, or use another group id",
                group.kind.name()
            );
            return Err((CoordinatorError::WrongGroupKind, text));
        }
        if group.members.len() >= MEMBERS_MAX && !group.members.contains_key(id) {
            return Err((
                CoordinatorError::GroupFull,
                format!("{name} has reached the limit of {MEMBERS_MAX} members"),
            ));
        }
        Ok(group)
    }
}

impl ServerAssignedGroup {
    fn heartbeat(
        &mut self,
        mut request: Heartbeat,
        context: Context<'_>,
    ) -> Result<Assignment, Rejection> {
        let (id, epoch) = (request.member.id.clone(), request.member.epoch);
        let options = HeartbeatOptions::of(&request)?;
        let is_full = epoch == JOIN_EPOCH
            || (request.rebalance_timeout.is_some()
                && request.topics.is_some()
                && request.owned.is_some());
        let owned = if epoch == JOIN_EPOCH {
            self.join(&request)?;
            Some(BTreeSet::new())
        } else {
            self.check(&request.member, request.owned.as_ref())?;
            request.owned.take()
        };
        let answer = Assignment { epoch, ..Assignment::default() };
        if epoch == LEAVE_EPOCH {
            self.remove(&id);
            return Ok(answer);
        }
        let member = self.members.get_mut(&id).expect("the member was added or checked above");
        member.client = std::mem::take(&mut request.client);
        if member.rights != request.rights {
            (member.rights, self.catalog_version) = (request.rights.take(), None);
        }
        member.session_deadline = context.now + context.session;
        if epoch == STATIC_LEAVE_EPOCH {
            member.epoch = STATIC_LEAVE_EPOCH;
            member.revoked.clear();
            return Ok(answer);
        }
        if member.update_from_heartbeat(request, options) {
            self.catalog_version = None;
        }
        self.assign(context.topics);
        let has_changed = self.reconcile_member(&id, owned.as_ref(), context.now);
        let member = &self.members[&id];
        // A member that is still waiting for partitions sends heartbeats more often.
        let beats = if self.is_reconciled(member) { HEARTBEATS } else { 10 * HEARTBEATS };
        let partitions =
            (is_full || has_changed).then(|| member.assigned.keys().copied().collect());
        Ok(Assignment { epoch: member.epoch, interval: context.session / beats, partitions })
    }

    /// Adds a joining member unless it already exists. A returning static member keeps its previous state.
    fn join(&mut self, request: &Heartbeat) -> Result<(), Rejection> {
        let MemberRef { id, instance, .. } = &request.member;
        let is_valid = request.rebalance_timeout.is_some()
            && (request.topics.is_some() || request.pattern.is_some())
            && request.owned.as_ref().is_none_or(BTreeSet::is_empty);
        if !is_valid {
            let text = "a joining member must send its subscription and rebalance timeout, and must not own partitions";
            return Err((CoordinatorError::InvalidRequest, text.to_owned()));
        }
        let former = instance.as_ref().and_then(|instance| self.of_instance(instance));
        if let Some(former) = former.filter(|former| former != id) {
            if self.members[&former].epoch != STATIC_LEAVE_EPOCH {
                let text = "another member has this group.instance.id, and has not left".to_owned();
                return Err((CoordinatorError::UnreleasedInstance, text));
            }
            let member = self.members.remove(&former).expect("the member was just found");
            self.members.insert(id.clone(), member);
        }
        if !self.members.contains_key(id) {
            self.members.insert(id.clone(), Member::default());
            self.catalog_version = None;
        }
        Ok(())
    }

    /// Validates the identity and epoch in a member's heartbeat.
    fn check(
        &self,
        MemberRef { id, instance, epoch, .. }: &MemberRef,
        owned: Option<&BTreeSet<PartitionKey>>,
    ) -> Result<(), Rejection> {
        let epoch = *epoch;
        let former = instance.as_ref().and_then(|instance| self.of_instance(instance));
        if former.is_some_and(|former| former != *id) {
            let text = "another member has taken over this group.instance.id".to_owned();
            return Err((CoordinatorError::FencedInstance, text));
        }
        let member = self.members.get(id);
        let unknown =
            || (CoordinatorError::UnknownMember, "the group has no such member".to_owned());
        let member = member.ok_or_else(unknown)?;
        if epoch == STATIC_LEAVE_EPOCH && member.instance.is_none() {
            let text = "only a member with a group.instance.id may leave temporarily".to_owned();
            return Err((CoordinatorError::InvalidRequest, text));
        }
        // Also accept the previous epoch, because the last response may have been lost.
        let has = |partition| member.assigned.contains_key(partition);
        let is_previous =
            epoch == member.previous_epoch && owned.is_some_and(|it| it.iter().all(has));
        if epoch == member.epoch
            || epoch == LEAVE_EPOCH
            || epoch == STATIC_LEAVE_EPOCH
            || is_previous
        {
            return Ok(());
        }
        let text = format!(
            "the member is in epoch {}, not {epoch}: it must rejoin the group",
            member.epoch
        );
        Err((CoordinatorError::FencedMemberEpoch, text))
    }

    fn of_instance(&self, instance: &str) -> Option<String> {
        let mut members = self.members.iter();
        let found = members.find(|(_, member)| member.instance.as_deref() == Some(instance));
        found.map(|(id, _)| id.clone())
    }

    fn remove(&mut self, id: &str) {
        if self.members.remove(id).is_some() {
            self.catalog_version = None;
        }
    }

    /// Removes members whose session has expired or that did not release revoked partitions in time. Returns the next
    /// deadline, if there is one.
    fn expire(&mut self, now: Duration) -> Option<Duration> {
        let count = self.members.len();
        self.members.retain(|_, member| now < member.due());
        if self.members.len() < count {
            self.catalog_version = None;
        }
        self.members.values().map(Member::due).min()
    }

    /// Recomputes the target assignment if members, subscriptions or topics have changed.
    fn assign(&mut self, topics: &dyn Topics) {
        let version = topics.version();
        let before = self.catalog_version.replace(version);
        if before == Some(version) {
            return;
        }
        let (mut has_changed, mut found) = (before.is_none(), BTreeMap::new());
        for member in self.members.values_mut() {
            let reads = member.resolve_subscription(topics, &mut found);
            has_changed |= reads != member.reads;
            member.reads = reads;
        }
        if !has_changed && found == self.topics {
            return;
        }
        self.topics = found;
        self.epoch += 1;
        let mut votes = BTreeMap::new();
        for assignor in self.members.values().filter_map(|member| member.assignor) {
            *votes.entry(assignor).or_insert(0) += 1;
        }
        let most = votes.into_iter().max_by_key(|(_, count)| *count);
        self.assignor = match self.kind {
            GroupKind::Share => Assignor::Everything,
            _ => most.map_or_default(|(assignor, _)| assignor),
        };
        // Sorting by instance id keeps a static member in the same position when it rejoins.
        let mut members: Vec<_> = self.members.iter_mut().collect();
        members
            .sort_by_key(|(id, member)| member.instance.clone().unwrap_or_else(|| (*id).clone()));
        let targets = members.iter_mut().map(|(_, member)| std::mem::take(&mut member.target));
        let targets: Vec<_> = targets.collect();
        let readers = members.iter().zip(targets);
        let mut readers: Vec<_> = readers
            .map(|((_, member), has)| AssignorMember { reads: &member.reads, has })
            .collect();
        let counts = self.topics.iter().map(|(log, (_, partitions))| (*log, *partitions)).collect();
        self.assignor.assign(&mut readers, &counts);
        let targets: Vec<_> = readers.into_iter().map(|reader| reader.has).collect();
        for ((_, member), target) in members.into_iter().zip(targets) {
            member.target = target;
        }
    }

    /// Reconciles a member toward its target assignment, given the partitions that it reports as `owned`. Returns
    /// whether its assignment has changed.
    fn reconcile_member(
        &mut self,
        id: &str,
        owned: Option<&BTreeSet<PartitionKey>>,
        now: Duration,
    ) -> bool {
        let group_epoch = self.epoch;
        let mut member =
            self.members.remove(id).expect("the member that sent the heartbeat exists");
        let before = member.epoch;
        let holds = |partitions: &BTreeSet<PartitionKey>| {
            !partitions.is_empty() && owned.is_none_or(|owned| !owned.is_disjoint(partitions))
        };
        let mut has_changed = false;
        if !holds(&member.revoked) {
            if !member.revoked.is_empty() {
                member.revoked.clear();
                // The new epoch fences late offset commits for the released partitions.
                member.epoch += 1;
            }
            let target = &member.target;
            let revoked =
                member.assigned.keys().filter(|partition| !target.contains(partition)).copied();
            let revoked: BTreeSet<PartitionKey> = revoked.collect();
            member.assigned.retain(|partition, _| !revoked.contains(partition));
            has_changed |= !revoked.is_empty();
            if holds(&revoked) {
                (member.revoked, member.revocation_deadline) =
                    (revoked, now + member.rebalance_timeout);
            } else {
                member.epoch = group_epoch;
                let new = member
                    .target
                    .iter()
                    .filter(|partition| !member.assigned.contains_key(partition));
                let is_free = |partition: &&PartitionKey| {
                    self.kind == GroupKind::Share
                        || !self.members.values().any(|other| other.holds(partition))
                };
                let new: Vec<PartitionKey> = new.filter(is_free).copied().collect();
                has_changed |= !new.is_empty();
                member.assigned.extend(new.into_iter().map(|partition| (partition, group_epoch)));
            }
        }
        if member.epoch != before {
            member.previous_epoch = before;
        }
        self.members.insert(id.to_owned(), member);
        has_changed
    }

    /// Returns whether a member has reached its target assignment.
    pub(super) fn is_reconciled(&self, member: &Member) -> bool {
        member.epoch == self.epoch
            && member.revoked.is_empty()
            && member.assigned.len() == member.target.len()
    }

    pub(super) fn may_commit(
        &self,
        MemberRef { id, epoch, .. }: &MemberRef,
        partitions: &[PartitionKey],
    ) -> Result<(), CoordinatorError> {
        let member = self.members.get(id).ok_or(CoordinatorError::UnknownMember)?;
        // The member may not know its new epoch yet. With an older epoch, it may still commit offsets for partitions
        // that it has owned ever since that epoch.
        let has_owned =
            |partition| member.assigned.get(partition).is_some_and(|since| since <= epoch);
        if *epoch == member.epoch || (*epoch < member.epoch && partitions.iter().all(has_owned)) {
            return Ok(());
        }
        Err(CoordinatorError::StaleMemberEpoch)
    }

    /// Returns the group's incarnation, a number that changes whenever a member joins while the group is empty.
    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    pub(crate) fn has_member(&self, id: &str) -> bool {
        self.members.contains_key(id)
    }

    /// Returns the name of a log, if a member subscribes to it.
    pub(crate) fn topic(&self, log: LogId) -> Option<&str> {
        self.topics.get(&log).map(|(name, _)| &**name)
    }
}

impl Member {
    /// Updates the member from its heartbeat. Returns whether the assignment must be recomputed.
    fn update_from_heartbeat(&mut self, request: Heartbeat, options: HeartbeatOptions) -> bool {
        self.rebalance_timeout =
            request.rebalance_timeout.map_or(self.rebalance_timeout, |it| it.min(SESSION_MAX));
        self.instance = request.member.instance.or(self.instance.take());
        self.rack = request.rack.or(self.rack.take());
        let mut has_changed = false;
        if let Some(assignor) = options.assignor {
            has_changed |= self.assignor.replace(assignor) != Some(assignor);
        }
        if let Some(topics) = request.topics {
            has_changed |= topics != self.topics;
            self.topics = topics;
        }
        if let Some(pattern) = options.pattern {
            has_changed |= pattern.text != self.pattern.text;
            self.pattern = pattern;
        }
        has_changed
    }

    /// Resolves the member's subscription to the logs that it may read, and adds them to `found`.
    fn resolve_subscription(
        &self,
        topics: &dyn Topics,
        found: &mut BTreeMap<LogId, (String, u32)>,
    ) -> BTreeSet<LogId> {
        let mut reads = BTreeSet::new();
        let mut read = |name: &str| {
            let may_read = |rights: &Rights| rights.allow(Permission::Read, Scope::Log, name);
            if let Some((log, partitions)) = topics.find(name)
                && self.rights.as_ref().is_none_or(may_read)
            {
                found.entry(log).or_insert_with(|| (name.to_owned(), partitions));
                reads.insert(log);
            }
        };
        self.topics.iter().for_each(|name| read(name));
        if let Some(regex) = &self.pattern.regex {
            let fits = |name: &&str| regex.is_match(name.as_bytes());
            topics.names().filter(fits).for_each(read);
        }
        reads
    }

    fn holds(&self, partition: &PartitionKey) -> bool {
        self.assigned.contains_key(partition) || self.revoked.contains(partition)
    }

    /// Returns the time at which the member is removed unless it sends another heartbeat.
    fn due(&self) -> Duration {
        if self.revoked.is_empty() {
            self.session_deadline
        } else {
            self.session_deadline.min(self.revocation_deadline)
        }
    }
}

/// The validated assignor and topic pattern of a heartbeat.
struct HeartbeatOptions {
    assignor: Option<Assignor>,
    pattern: Option<Pattern>,
}

impl HeartbeatOptions {
    fn of(request: &Heartbeat) -> Result<Self, Rejection> {
        let assignor = request.assignor.as_ref().map(|name| {
            let text = || format!("unknown assignor {name}: expected uniform or range");
            Assignor::of(name).ok_or_else(|| (CoordinatorError::UnsupportedAssignor, text()))
        });
        let pattern = request.pattern.as_ref();
        Ok(Self {
            assignor: assignor.transpose()?,
            pattern: pattern.map(|text| Pattern::new(text)).transpose()?,
        })
    }
}
