//! Consumer groups with server-side partition assignment (KIP-848), as a state machine without clock or I/O.
//!
//! Members send heartbeats and receive their assignment in the responses. Each change of members, subscriptions or
//! topics starts a new group *epoch* with a new target assignment for every member. Each member then reconciles
//! independently:
//!
//! ```text
//! target changed --> lets go of what it has to --> is in the new epoch, and gets each partition once its former reader has let go
//! ```
//!
//! A member therefore never stops reading the partitions that it keeps, and no partition has two readers. A member that
//! does not release its revoked partitions in time is removed.

#[path = "assignors.rs"]
pub(super) mod assignors;
#[path = "describe.rs"]
mod described;
#[path = "../../../../wire/kafka/src/coordinator/modern/shared.rs"]
pub(super) mod shared;
#[path = "server_assigned/stored.rs"]
pub(super) mod stored;

pub(super) use described::missing;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pyralog_formats::ids::LogId;
use pyralog_wire::rights::{Permission, Rights, Scope};
use regex::bytes::{Regex, RegexBuilder};

use super::{Context, Groups, Topics};
use crate::broker::{log_of_id, topic_id};
use crate::codec::Nullable;
use crate::error::{self, Refusal};
use crate::guard;
use crate::limits::{GROUPS_MAX, MEMBERS_MAX, PATTERN_BYTES_MAX, PATTERN_MEMORY_MAX, SESSION_MAX};
use crate::messages::groups::OffsetCommitRequest;
use crate::messages::modern::{
    ConsumerGroupHeartbeatRequest, GroupHeartbeatResponse, HeartbeatAssignment, TopicPartitions,
};
use assignors::{Assignor, AssignorMember, PartitionKey};
use shared::Kind;

/// The member epoch in a heartbeat that joins the group.
const JOIN_EPOCH: i32 = 0;
/// The member epoch in a heartbeat that leaves the group.
const LEAVE_EPOCH: i32 = -1;
/// The member epoch with which a static member leaves temporarily.
const STATIC_LEAVE_EPOCH: i32 = -2;

/// The number of heartbeats per session timeout.
const HEARTBEATS: u32 = 9;

/// A regular expression for topic names. An empty `text` means that there is no pattern.
#[derive(Clone, Debug, Default)]
struct Pattern {
    text: String,
    regex: Option<Regex>,
}

/// A group member. It exclusively owns the partitions in `has` and `revoked`, except in a share group.
#[derive(Clone, Debug, Default)]
struct Member {
    client: String,
    host: String,
    instance: Option<String>,
    rack: Option<String>,
    /// The epoch of the group whose target assignment the member follows.
    epoch: i32,
    former_epoch: i32,
    topics: Vec<String>,
    pattern: Pattern,
    assignor: Option<Assignor>,
    /// The rights of the member's account on logs, or `None` if they are unlimited.
    rights: Option<Rights>,
    /// The subscribed topics that exist and that the member may read.
    reads: BTreeSet<LogId>,
    target: BTreeSet<PartitionKey>,
    /// The assigned partitions, each with the member's epoch at the time of assignment.
    has: BTreeMap<PartitionKey, i32>,
    /// The partitions that the member must release.
    revoked: BTreeSet<PartitionKey>,
    revoked_until: Duration,
    /// The rebalance timeout, within which the member must release revoked partitions.
    patience: Duration,
    /// The time at which the member's session expires without another heartbeat.
    lives_until: Duration,
}

/// A group with server-side partition assignment.
#[derive(Clone, Debug, Default)]
pub(crate) struct ModernGroup {
    pub(super) kind: Kind,
    life: u64,
    epoch: i32,
    assignor: Assignor,
    /// The catalog version that the target assignment was computed for, or `None` if it must be recomputed.
    seen: Option<u64>,
    /// The topics that members read, each with its name and partition count.
    topics: BTreeMap<LogId, (String, u32)>,
    members: BTreeMap<String, Member>,
}

impl Groups {
    /// Handles a heartbeat. `client` holds the client id and the data that [follows](guard::parse_heartbeat_trailer) the request.
    pub(super) fn heartbeat(
        &mut self,
        kind: Kind,
        mut request: ConsumerGroupHeartbeatRequest,
        client: (String, String),
        context: Context<'_>,
    ) -> GroupHeartbeatResponse {
        if request.member_id.is_empty() && request.member_epoch == JOIN_EPOCH {
            request.member_id = format!("{:016x}", context.random);
        }
        let member_id = request.member_id.clone();
        let name = request.group_id.clone();
        let mut has_changed = false;
        let answer = self.modern_group(kind, &request, context.random).and_then(|group| {
            let before = group.stored_part(&member_id);
            let answer = group.heartbeat(request, client, context);
            has_changed = before != group.stored_part(&member_id);
            answer
        });
        self.changed.extend(has_changed.then_some(name));
        answer.unwrap_or_else(|(error_code, text)| GroupHeartbeatResponse {
            error_code,
            error_message: Some(text),
            member_id: Some(member_id),
            ..Default::default()
        })
    }

    /// Removes members that have timed out. Returns the next deadline, if there is one.
    pub(super) fn expire_modern(&mut self, now: Duration) -> Option<Duration> {
        let deadlines = self.modern.iter_mut().filter_map(|(name, group)| {
            let members = group.members.len();
            let deadline = group.expire(now);
            if group.members.len() < members && group.kind == Kind::Consumer {
                self.changed.insert(name.clone());
            }
            deadline
        });
        deadlines.min()
    }

    /// Returns the member's group, and creates the group when its first member joins.
    fn modern_group(
        &mut self,
        kind: Kind,
        request: &ConsumerGroupHeartbeatRequest,
        random: u64,
    ) -> Result<&mut ModernGroup, Refusal> {
        let (name, id) = (&request.group_id, &request.member_id);
        if name.is_empty() || id.is_empty() {
            let text = "the group id and the member id must not be empty".to_owned();
            return Err((error::INVALID_REQUEST, text));
        }
        if self.classic.get(name).is_some_and(|group| !group.members.is_empty()) {
            let text = format!(
                "{name} has members that use group.protocol=classic: stop them first, or use the same protocol"
            );
            return Err((error::GROUP_ID_NOT_FOUND, text));
        }
        let is_joining = request.member_epoch == JOIN_EPOCH;
        let others = self.classic.len() + self.modern.len();
        let is_known = self.modern.contains_key(name);
        if !is_known && !is_joining {
            return Err((error::UNKNOWN_MEMBER_ID, "the group has no such member".to_owned()));
        }
        if !is_known && others >= GROUPS_MAX {
            let text = format!("the server has reached the limit of {GROUPS_MAX} groups");
            return Err((error::COORDINATOR_NOT_AVAILABLE, text));
        }
        let group = self.modern.entry(name.clone()).or_default();
        if group.is_empty() {
            (group.kind, group.life) = (kind, random);
        } else if group.kind != kind {
            let text = format!(
                "{name} is a {} group: stop its members first, or use another group id",
                group.kind.name()
            );
            return Err((error::GROUP_ID_NOT_FOUND, text));
        }
        if group.members.len() >= MEMBERS_MAX && !group.members.contains_key(id) {
            return Err((
                error::GROUP_IS_FULL,
                format!("{name} has reached the limit of {MEMBERS_MAX} members"),
            ));
        }
        Ok(group)
    }
}

impl ModernGroup {
    fn heartbeat(
        &mut self,
        request: ConsumerGroupHeartbeatRequest,
        (client, rest): (String, String),
        context: Context<'_>,
    ) -> Result<GroupHeartbeatResponse, Refusal> {
        let (id, epoch) = (request.member_id.clone(), request.member_epoch);
        let wishes = HeartbeatOptions::of(&request)?;
        let named =
            request.topic_partitions.as_ref().map(|all| to_partition_keys(all, context.cluster));
        let owned = if epoch == JOIN_EPOCH { Some(BTreeSet::new()) } else { named };
        let is_full = epoch == JOIN_EPOCH
            || (request.rebalance_timeout_ms >= 0
                && request.subscribed_topic_names.is_some()
                && owned.is_some());
        if epoch == JOIN_EPOCH {
            self.join(&request)?;
        } else {
            self.check(&request, owned.as_ref())?;
        }
        let answer = GroupHeartbeatResponse {
            member_id: Some(id.clone()),
            member_epoch: epoch,
            ..Default::default()
        };
        if epoch == LEAVE_EPOCH {
            self.remove(&id);
            return Ok(answer);
        }
        let member = self.members.get_mut(&id).expect("the member was added or checked above");
        let (rights, host) = guard::parse_heartbeat_trailer(&rest);
        (member.client, member.host) = (client, host.to_owned());
        if member.rights != rights {
            (member.rights, self.seen) = (rights, None);
        }
        member.lives_until = context.now + context.session;
        if epoch == STATIC_LEAVE_EPOCH {
            member.epoch = STATIC_LEAVE_EPOCH;
            member.revoked.clear();
            return Ok(answer);
        }
        if member.update_from_heartbeat(request, wishes) {
            self.seen = None;
        }
        self.assign(context.topics);
        let has_changed = self.reconcile_member(&id, owned.as_ref(), context.now);
        let member = &self.members[&id];
        let assignment = || HeartbeatAssignment {
            topic_partitions: by_topic(member.has.keys(), |log, partitions| TopicPartitions {
                topic_id: topic_id(context.cluster, log),
                partitions,
            }),
        };
        // A member that is still waiting for partitions sends heartbeats more often.
        let beats = if self.is_reconciled(member) { HEARTBEATS } else { 10 * HEARTBEATS };
        let interval = i32::try_from((context.session / beats).as_millis());
        Ok(GroupHeartbeatResponse {
            member_epoch: member.epoch,
            heartbeat_interval_ms: interval.unwrap_or(i32::MAX),
            assignment: Nullable((is_full || has_changed).then(assignment)),
            ..answer
        })
    }

    /// Adds a joining member unless it already exists. A returning static member keeps its previous state.
    fn join(&mut self, request: &ConsumerGroupHeartbeatRequest) -> Result<(), Refusal> {
        let id = &request.member_id;
        let is_sound = request.rebalance_timeout_ms >= 0
            && (request.subscribed_topic_names.is_some()
                || request.subscribed_topic_regex.is_some())
            && request.topic_partitions.as_ref().is_none_or(Vec::is_empty);
        if !is_sound {
            let text = "a joining member must send its subscription and rebalance timeout, and must not own partitions";
            return Err((error::INVALID_REQUEST, text.to_owned()));
        }
        let former = request.instance_id.as_ref().and_then(|instance| self.of_instance(instance));
        if let Some(former) = former.filter(|former| former != id) {
            if self.members[&former].epoch != STATIC_LEAVE_EPOCH {
                let text = "another member has this group.instance.id, and has not left".to_owned();
                return Err((error::UNRELEASED_INSTANCE, text));
            }
            let member = self.members.remove(&former).expect("the member was just found");
            self.members.insert(id.clone(), member);
        }
        if !self.members.contains_key(id) {
            self.members.insert(id.clone(), Member::default());
            self.seen = None;
        }
        Ok(())
    }

    /// Validates the identity and epoch in a member's heartbeat.
    fn check(
        &self,
        request: &ConsumerGroupHeartbeatRequest,
        owned: Option<&BTreeSet<PartitionKey>>,
    ) -> Result<(), Refusal> {
        let (id, epoch) = (&request.member_id, request.member_epoch);
        let former = request.instance_id.as_ref().and_then(|instance| self.of_instance(instance));
        if former.is_some_and(|former| former != *id) {
            let text = "another member has taken over this group.instance.id".to_owned();
            return Err((error::FENCED_INSTANCE, text));
        }
        let member = self.members.get(id);
        let unknown = || (error::UNKNOWN_MEMBER_ID, "the group has no such member".to_owned());
        let member = member.ok_or_else(unknown)?;
        if epoch == STATIC_LEAVE_EPOCH && member.instance.is_none() {
            let text = "only a member with a group.instance.id may leave temporarily".to_owned();
            return Err((error::INVALID_REQUEST, text));
        }
        // The previous epoch is accepted, because the last response may have been lost.
        let has = |place| member.has.contains_key(place);
        let is_behind = epoch == member.former_epoch && owned.is_some_and(|it| it.iter().all(has));
        if epoch == member.epoch || epoch == LEAVE_EPOCH || epoch == STATIC_LEAVE_EPOCH || is_behind
        {
            return Ok(());
        }
        let text = format!(
            "the member is in epoch {}, not {epoch}: it must rejoin the group",
            member.epoch
        );
        Err((error::FENCED_MEMBER_EPOCH, text))
    }

    fn of_instance(&self, instance: &str) -> Option<String> {
        let mut members = self.members.iter();
        let found = members.find(|(_, member)| member.instance.as_deref() == Some(instance));
        found.map(|(id, _)| id.clone())
    }

    fn remove(&mut self, id: &str) {
        if self.members.remove(id).is_some() {
            self.seen = None;
        }
    }

    /// Removes members whose session has expired or that did not release revoked partitions in time. Returns the next
    /// deadline, if there is one.
    fn expire(&mut self, now: Duration) -> Option<Duration> {
        let count = self.members.len();
        self.members.retain(|_, member| now < member.due());
        if self.members.len() < count {
            self.seen = None;
        }
        self.members.values().map(Member::due).min()
    }

    /// Recomputes the target assignment if members, subscriptions or topics have changed.
    fn assign(&mut self, topics: &dyn Topics) {
        let version = topics.version();
        let before = self.seen.replace(version);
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
            Kind::Consumer => most.map(|(assignor, _)| assignor).unwrap_or_default(),
            Kind::Share => Assignor::Everything,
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
        let holds = |places: &BTreeSet<PartitionKey>| {
            !places.is_empty() && owned.is_none_or(|owned| !owned.is_disjoint(places))
        };
        let mut has_changed = false;
        if !holds(&member.revoked) {
            if !member.revoked.is_empty() {
                member.revoked.clear();
                // The new epoch fences late offset commits for the released partitions.
                member.epoch += 1;
            }
            let target = &member.target;
            let revoked = member.has.keys().filter(|place| !target.contains(place)).copied();
            let revoked: BTreeSet<PartitionKey> = revoked.collect();
            member.has.retain(|place, _| !revoked.contains(place));
            has_changed |= !revoked.is_empty();
            if holds(&revoked) {
                (member.revoked, member.revoked_until) = (revoked, now + member.patience);
            } else {
                member.epoch = group_epoch;
                let new = member.target.iter().filter(|place| !member.has.contains_key(place));
                let is_free = |place: &&PartitionKey| {
                    self.kind == Kind::Share
                        || !self.members.values().any(|other| other.holds(place))
                };
                let new: Vec<PartitionKey> = new.filter(is_free).copied().collect();
                has_changed |= !new.is_empty();
                member.has.extend(new.into_iter().map(|place| (place, group_epoch)));
            }
        }
        if member.epoch != before {
            member.former_epoch = before;
        }
        self.members.insert(id.to_owned(), member);
        has_changed
    }

    /// Returns whether a member has reached its target assignment.
    fn is_reconciled(&self, member: &Member) -> bool {
        member.epoch == self.epoch
            && member.revoked.is_empty()
            && member.has.len() == member.target.len()
    }

    /// Checks whether a member may commit these offsets. Returns a Kafka error code, which is `NONE` if it may.
    pub(super) fn may_commit(&self, request: &OffsetCommitRequest) -> i16 {
        let Some(member) = self.members.get(&request.member_id) else {
            return error::UNKNOWN_MEMBER_ID;
        };
        // The member may not know its new epoch yet. It may still commit for partitions that it has owned continuously.
        let mut places = request.topics.iter().flat_map(|topic| {
            let log = self.topics.iter().find(|(_, (name, _))| *name == topic.name);
            topic
                .partitions
                .iter()
                .map(move |it| Some((*log?.0, u32::try_from(it.partition_index).ok()?)))
        });
        let epoch = request.generation_id;
        let has_had = |place: Option<PartitionKey>| {
            place.and_then(|place| member.has.get(&place)).is_some_and(|since| *since <= epoch)
        };
        if epoch == member.epoch || (epoch < member.epoch && places.all(has_had)) {
            error::NONE
        } else {
            error::STALE_MEMBER_EPOCH
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns whether any member subscribes to a topic.
    pub(super) fn reads(&self, topic: &str) -> bool {
        self.topics.values().any(|(name, _)| name == topic)
    }
}

impl Member {
    /// Updates the member from its heartbeat. Returns whether the assignment must be recomputed.
    fn update_from_heartbeat(
        &mut self,
        request: ConsumerGroupHeartbeatRequest,
        wishes: HeartbeatOptions,
    ) -> bool {
        if let Ok(patience) = u64::try_from(request.rebalance_timeout_ms) {
            self.patience = Duration::from_millis(patience).min(SESSION_MAX);
        }
        self.instance = request.instance_id.or(self.instance.take());
        self.rack = request.rack_id.or(self.rack.take());
        let mut has_changed = false;
        if let Some(assignor) = wishes.assignor {
            has_changed |= self.assignor.replace(assignor) != Some(assignor);
        }
        if let Some(topics) = request.subscribed_topic_names {
            has_changed |= topics != self.topics;
            self.topics = topics;
        }
        if let Some(pattern) = wishes.pattern {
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

    fn holds(&self, place: &PartitionKey) -> bool {
        self.has.contains_key(place) || self.revoked.contains(place)
    }

    /// Returns the time at which the member is removed unless it sends another heartbeat.
    fn due(&self) -> Duration {
        if self.revoked.is_empty() {
            self.lives_until
        } else {
            self.lives_until.min(self.revoked_until)
        }
    }
}

/// The validated assignor and topic pattern of a heartbeat.
struct HeartbeatOptions {
    assignor: Option<Assignor>,
    pattern: Option<Pattern>,
}

impl HeartbeatOptions {
    fn of(request: &ConsumerGroupHeartbeatRequest) -> Result<Self, Refusal> {
        let assignor = request.server_assignor.as_ref().map(|name| {
            let text = || format!("unknown assignor {name}: expected uniform or range");
            Assignor::of(name).ok_or_else(|| (error::UNSUPPORTED_ASSIGNOR, text()))
        });
        let pattern = request.subscribed_topic_regex.as_ref();
        Ok(Self {
            assignor: assignor.transpose()?,
            pattern: pattern.map(|text| Pattern::new(text)).transpose()?,
        })
    }
}

impl Pattern {
    fn new(text: &str) -> Result<Self, Refusal> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let refuse = |problem| (error::INVALID_REGULAR_EXPRESSION, problem);
        if text.len() > PATTERN_BYTES_MAX {
            return Err(refuse(format!(
                "the regular expression is longer than {PATTERN_BYTES_MAX} bytes"
            )));
        }
        // As in Kafka, the pattern must match the whole name.
        let mut builder = RegexBuilder::new(&format!("^(?:{text})$"));
        builder.unicode(false).size_limit(PATTERN_MEMORY_MAX).dfa_size_limit(PATTERN_MEMORY_MAX);
        let regex = builder.build().map_err(|problem| refuse(problem.to_string()))?;
        Ok(Self { text: text.to_owned(), regex: Some(regex) })
    }
}

/// Converts the partitions that a member lists. Ignores topic ids of other clusters.
fn to_partition_keys(topics: &[TopicPartitions], cluster: u64) -> BTreeSet<PartitionKey> {
    let places = topics.iter().flat_map(|topic| {
        let log = log_of_id(cluster, topic.topic_id);
        topic.partitions.iter().filter_map(move |number| Some((log?, u32::try_from(*number).ok()?)))
    });
    places.collect()
}

/// Groups partitions by topic.
fn by_topic<'a, T>(
    places: impl Iterator<Item = &'a PartitionKey>,
    topic: impl Fn(LogId, Vec<i32>) -> T,
) -> Vec<T> {
    let mut topics: BTreeMap<LogId, Vec<i32>> = BTreeMap::new();
    for (log, number) in places {
        topics.entry(*log).or_default().push(number.cast_signed());
    }
    topics.into_iter().map(|(log, partitions)| topic(log, partitions)).collect()
}

#[cfg(test)]
#[path = "../../../../wire/kafka/src/coordinator/consumer_groups/tests.rs"]
mod tests;
