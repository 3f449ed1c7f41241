//! The members of consumer groups and share groups, as a state machine without clock or I/O.
//!
//! In a classic group, one member computes the assignment. In all other groups, the server does. Membership is kept on
//! the core that owns the committed offsets. It is also stored in the offsets log, so that the next coordinator can
//! restore it. The caller must append the batches from [`Groups::take_changes`] before it sends a response.

mod assignors;
mod classic;
mod describe;
mod late_commits;
mod pattern;
mod server_assigned;
mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pyralog_formats::ids::LogId;

use crate::{CoordinatorError, PartitionKey};
use classic::ClassicGroup;
pub use classic::{Generation, JoinRequest, Protocol, RebalanceResult, Ticket};
pub use describe::{GroupDescription, MemberDescription};
pub use late_commits::CommitSource;
use late_commits::LastCommits;
pub use pattern::Pattern;
pub(crate) use server_assigned::ServerAssignedGroup;
pub use server_assigned::{Assignment, Heartbeat, JOIN_EPOCH, LEAVE_EPOCH};
pub use stored::StoredGroups;
pub(crate) use stored::name_of;

/// The default of [`Context::session`], which is the same as in Kafka.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(45);

/// The context of a request to the group coordinator.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The monotonic time, measured from an arbitrary fixed origin.
    pub now: Duration,
    /// A random number that clients cannot guess.
    pub random: u64,
    /// The existing topics.
    pub topics: &'a dyn Topics,
    /// The session timeout for members that do not specify their own.
    pub session: Duration,
}

/// A view of the catalog, in which each topic is the log of the same name.
pub trait Topics {
    /// Returns a number that changes whenever the topics change.
    fn version(&self) -> u64;

    /// Returns the log id and the partition count of a topic.
    fn find(&self, name: &str) -> Option<(LogId, u32)>;

    /// Returns the names of all topics.
    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_>;
}

/// The type of a group, which determines how its members share partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GroupKind {
    /// A consumer group whose leader assigns the partitions.
    Classic,
    /// A consumer group in which the server assigns each partition to one member.
    #[default]
    Consumer,
    /// A share group, in which every member reads every partition.
    Share,
}

impl GroupKind {
    /// Returns the name that tools display.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
            Self::Share => "share",
        }
    }
}

/// The identity that a member presents with a request.
#[derive(Clone, Debug, Default)]
pub struct MemberRef {
    /// The group id.
    pub group: String,
    /// The member id. It is empty for a client that commits offsets without being a member.
    pub id: String,
    /// The instance id of a static member, which persists across restarts.
    pub instance: Option<String>,
    /// The member's epoch, or its generation in a classic group. It is negative for a client that is not a member.
    pub epoch: i32,
}

/// The program behind a member, for display.
#[derive(Clone, Debug, Default)]
pub struct ClientInfo {
    /// The client id, which may be empty.
    pub id: String,
    /// The client's address, or empty if it is unknown.
    pub host: String,
}

/// The consumer and share groups that a core coordinates. A group with members is in only one of the two maps.
#[derive(Debug, Default)]
pub struct Groups {
    classic: BTreeMap<String, ClassicGroup>,
    server_assigned: BTreeMap<String, ServerAssignedGroup>,
    /// The groups that have changed since the last [`Self::take_changes`].
    changed: BTreeSet<String>,
    last_commits: BTreeMap<String, LastCommits>,
    last_ticket: Ticket,
    /// The responses for the next [`Self::take_responses`].
    responses: Vec<(Ticket, RebalanceResult)>,
}

impl Groups {
    /// Removes members that have timed out. Returns the next deadline, if there is one.
    pub fn expire(&mut self, now: Duration) -> Option<Duration> {
        let deadlines = [self.expire_classic(now), self.expire_server_assigned(now)];
        self.last_commits.retain(|name, _| {
            self.classic.contains_key(name) || self.server_assigned.contains_key(name)
        });
        deadlines.into_iter().flatten().min()
    }

    /// Returns whether a group of any kind has members.
    #[must_use]
    pub fn has_members(&self, name: &str) -> bool {
        self.classic_group(name).is_some() || self.server_assigned_group(name).is_some()
    }

    /// Checks that a member may commit offsets for `partitions`. A client that is not a member may commit only if the
    /// group has no members.
    ///
    /// # Errors
    /// Fails if the member is unknown, fenced or outdated.
    pub fn may_commit(
        &mut self,
        member: &MemberRef,
        partitions: &[PartitionKey],
        now: Duration,
    ) -> Result<(), CoordinatorError> {
        if member.group.is_empty() {
            return Err(CoordinatorError::InvalidGroupId);
        }
        match self.server_assigned_group(&member.group) {
            Some(group) => group.may_commit(member, partitions),
            None if member.epoch < 0
                && member.id.is_empty()
                && !self.has_members(&member.group) =>
            {
                Ok(())
            }
            None => self.may_commit_classic(member, now),
        }
    }

    fn classic_group(&self, name: &str) -> Option<&ClassicGroup> {
        self.classic.get(name).filter(|group| !group.members.is_empty())
    }

    fn server_assigned_group(&self, name: &str) -> Option<&ServerAssignedGroup> {
        self.server_assigned.get(name).filter(|group| !group.members.is_empty())
    }

    /// Returns the share group with this name, if it has members.
    pub(crate) fn share_group(&self, name: &str) -> Option<&ServerAssignedGroup> {
        self.server_assigned_group(name).filter(|group| group.kind == GroupKind::Share)
    }
}
