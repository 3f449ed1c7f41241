//! The role and the history of a log, and the decision whether one log may copy another.
//!
//! A *generation* is a period in which the log has one sequence of records, although planned promotions may move its home.
//! A forced promotion starts a new generation, and records the offsets at which it starts. Two logs therefore have the
//! same records below the earliest start of a generation that only one of them knows. Comparing the records cannot
//! replace this history, because compaction may have removed the records that differ.

use serde::{Deserialize, Serialize};

/// The maximum size of an encoded state. A log has 16 KiB for all properties. One generation of 1,024 partitions with
/// 13-digit offsets fits.
const STATE_BYTES_MAX: usize = 14_500;

/// Identifies a log in all clusters. A log that is deleted and recreated, or restored from a backup, has a new identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogIdentity {
    pub(crate) cluster: u64,
    pub(crate) log: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Generation {
    pub(crate) number: u32,
    /// Distinguishes the generations that two forced promotions of the same log start.
    id: String,
    /// The first offset of this generation in each partition. Partitions that were added later are missing.
    starts: Vec<u64>,
    /// The creation time of the log that started the first generation, in microseconds since 1970. Unlike the log's
    /// identity, it survives a restore from a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    created_us: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// The log accepts records from producers.
    Home,
    /// The log accepts only copied batches.
    Mirror(MirrorRole),
    /// The log accepts nothing, so that a forced promotion can determine its end offsets.
    Promoting,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MirrorRole {
    /// A random number that is valid for one planned promotion of this log.
    pub(crate) ticket: u64,
    /// The log that has all records of this log. Only that log may be copied.
    pub(crate) prefix_of: Option<LogIdentity>,
    /// The ticket of the mirror that has fenced this log. Only that mirror may complete the planned promotion.
    pub(crate) successor: Option<u64>,
}

/// The state that a property of the log stores. Invariant: the history is not empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogState {
    pub(crate) role: Role,
    /// The generations, oldest first.
    history: Vec<Generation>,
    /// The cluster that has promoted this log. A log in any other cluster has this state from a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    promoted_in: Option<u64>,
}

/// The facts about a log that [`plan`] needs.
#[derive(Clone, Debug)]
pub(crate) struct LogFacts {
    pub(crate) identity: LogIdentity,
    pub(crate) state: LogState,
    /// The end offset of each partition, including uncommitted records.
    pub(crate) ends: Vec<u64>,
}

/// The next step for a local log that should follow a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// The local log is the home, so there is nothing to copy.
    StayHome,
    /// The local log was the home before a promotion, and must stop accepting writes.
    Fence,
    /// The source has all local records. Record this fact, and then copy.
    Attach,
    Copy,
    Reject(Obstacle),
}

/// The reason why a log cannot follow a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The logs have no generation in common.
    Unrelated,
    /// The local log has records that the source's generation does not continue.
    Diverged,
    /// The source has missed a forced promotion.
    OutdatedSource,
    /// The local log has more records of the same generation than the source.
    Ahead,
    /// Both logs accept writes, and neither generation is the successor of the other.
    TwoHomes,
    UnfinishedPromotion,
}

impl Role {
    pub(crate) const fn mirror(ticket: u64) -> Self {
        Self::Mirror(MirrorRole { ticket, prefix_of: None, successor: None })
    }
}

impl LogState {
    /// Returns the state of a log that has no stored state. Mirroring therefore needs no write access to the source.
    pub(crate) fn initial(identity: LogIdentity, created_us: i64) -> Self {
        let id = format!("{:x}-{}", identity.cluster, identity.log);
        let first = Generation { number: 1, id, starts: Vec::new(), created_us: Some(created_us) };
        Self { role: Role::Home, history: vec![first], promoted_in: None }
    }

    pub(crate) fn decode(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok().filter(|state: &Self| !state.history.is_empty())
    }

    pub(crate) fn encode(&self) -> String {
        serde_json::to_string(self).expect("the state has only string keys")
    }

    pub(crate) fn generation(&self) -> &Generation {
        self.history.last().expect("the history is not empty")
    }

    pub(crate) fn with_role(&self, role: Role) -> Self {
        Self { role, history: self.history.clone(), promoted_in: None }
    }

    /// Returns this state as a log of `cluster` stores it.
    pub(crate) fn stored_in(&self, cluster: u64) -> Self {
        Self { promoted_in: (self.role == Role::Home).then_some(cluster), ..self.clone() }
    }

    /// Returns the state after a forced promotion at `starts`. If the history becomes too long, its oldest generations
    /// are dropped, and logs of those generations become unrelated.
    pub(crate) fn with_new_generation(&self, id: u64, starts: Vec<u64>) -> Self {
        let mut state = self.with_role(Role::Home);
        let number = self.generation().number.saturating_add(1);
        state.history.push(Generation { number, id: format!("{id:x}"), starts, created_us: None });
        while state.history.len() > 2 && state.encode().len() > STATE_BYTES_MAX {
            state.history.remove(0);
            state.history[0].starts.clear(); // Only a comparison with an earlier generation reads them.
        }
        state
    }

    /// Returns whether this history contains the current generation of `other`.
    pub(crate) fn continues(&self, other: &Self) -> bool {
        self.position(other.generation()).is_some()
    }

    /// Returns the offset from which the two histories may have different records in a partition.
    pub(crate) fn fork(&self, other: &Self, partition: usize) -> u64 {
        let Some((ours, theirs)) = self.last_shared(other) else { return 0 };
        let later = self.history[ours + 1..].iter().chain(&other.history[theirs + 1..]);
        later.map(|it| it.starts.get(partition).copied().unwrap_or(0)).min().unwrap_or(u64::MAX)
    }

    fn last_shared(&self, other: &Self) -> Option<(usize, usize)> {
        let mut newest_first = self.history.iter().enumerate().rev();
        newest_first.find_map(|(index, generation)| Some((index, other.position(generation)?)))
    }

    fn position(&self, generation: &Generation) -> Option<usize> {
        self.history.iter().position(|it| it.id == generation.id)
    }
}

/// Decides how `local` follows `source`. The end offsets of each log must have been read before its state, and `local`
/// before `source`.
pub(crate) fn plan(local: &LogFacts, source: &LogFacts) -> Plan {
    let (ours, theirs) = (&local.state, &source.state);
    let is_related = ours.last_shared(theirs).is_some();
    let ends = || local.ends.iter().copied().enumerate();
    let obstacle =
        match (ours.role, ours.continues(theirs), theirs.continues(ours)) {
            (Role::Promoting, ..) => Obstacle::UnfinishedPromotion,
            (Role::Home, false, true) => return Plan::Fence,
            (Role::Home, ..) if local.is_restored_predecessor_of(source) => return Plan::Fence,
            (Role::Home, true, is_same) if !is_same || theirs.role != Role::Home => {
                return Plan::StayHome;
            }
            (Role::Home, ..) if is_related => Obstacle::TwoHomes,
            // For example, the old home was restored from a backup.
            (Role::Home, ..) if ours.generation().number > theirs.generation().number => {
                Obstacle::OutdatedSource
            }
            (Role::Home, ..) => Obstacle::Unrelated,
            (Role::Mirror(role), _, true) if role.prefix_of == Some(source.identity) => {
                return Plan::Copy;
            }
            (Role::Mirror(_), true, false) => Obstacle::OutdatedSource,
            _ if ends().any(|(partition, end)| end > ours.fork(theirs, partition)) => {
                if is_related { Obstacle::Diverged } else { Obstacle::Unrelated }
            }
            _ if ends().any(|(partition, end)| end > source.end(partition)) => Obstacle::Ahead,
            _ => return Plan::Attach,
        };
    Plan::Reject(obstacle)
}

impl LogFacts {
    /// Returns whether this home was restored from a backup that predates the promotion of `source`.
    fn is_restored_predecessor_of(&self, source: &Self) -> bool {
        let (ours, theirs) = (self.state.generation(), &source.state);
        let is_promoted = theirs.promoted_in == Some(source.identity.cluster);
        if let Some(cluster) = self.state.promoted_in {
            let is_restored = cluster != self.identity.cluster;
            return is_restored && is_promoted && ours.id == theirs.generation().id;
        }
        // The log has never been promoted, so the restore has given its only generation a new id.
        let is_original = |it: &Generation| {
            it.id != ours.id && it.created_us.is_some() && it.created_us == ours.created_us
        };
        (is_promoted || theirs.history.len() > 1) && theirs.history.iter().any(is_original)
    }

    /// Returns the end offset of a partition, or 0 if the log lacks the partition.
    pub(crate) fn end(&self, partition: usize) -> u64 {
        self.ends.get(partition).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests;
