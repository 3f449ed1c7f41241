//! The in-memory log of one Raft group, and the changes that build it. This module does no I/O.

use std::collections::BTreeMap;

use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};

use crate::ids::GroupId;
use crate::raft::encoding::{Encoded, Malformed, read_tag};
use crate::raft::type_config::Types;

/// A change to a Raft group's log. Each change is applied in memory and stored as a record. The records are replayed
/// when the store is reopened.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Change {
    /// Sets the latest vote.
    Vote(VoteOf<Types>),
    /// Sets the last entry that is known to be committed.
    Committed(Option<LogIdOf<Types>>),
    /// Appends an entry.
    Append(EntryOf<Types>),
    /// Removes the entries after this one, or all entries if it is `None`.
    Truncate(Option<LogIdOf<Types>>),
    /// Removes the entries up to and including this one, which a snapshot covers.
    Purge(LogIdOf<Types>),
    /// Removes the Raft group.
    Remove,
}

impl Encoded for Change {
    fn put(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Vote(vote) => {
                bytes.push(0);
                vote.put(bytes);
            }
            Self::Committed(last) => {
                bytes.push(1);
                last.put(bytes);
            }
            Self::Append(entry) => {
                bytes.push(2);
                entry.put(bytes);
            }
            Self::Truncate(last) => {
                bytes.push(3);
                last.put(bytes);
            }
            Self::Purge(last) => {
                bytes.push(4);
                last.put(bytes);
            }
            Self::Remove => bytes.push(5),
        }
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(match read_tag(bytes)? {
            0 => Self::Vote(VoteOf::<Types>::read(bytes)?),
            1 => Self::Committed(Option::read(bytes)?),
            2 => Self::Append(EntryOf::<Types>::read(bytes)?),
            3 => Self::Truncate(Option::read(bytes)?),
            4 => Self::Purge(LogIdOf::<Types>::read(bytes)?),
            5 => Self::Remove,
            _ => return Err(Malformed::Field("the kind of a change")),
        })
    }
}

/// Encodes a record of the shared log: a Raft group id and a change to that group.
impl Encoded for (GroupId, Change) {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.0.put(bytes);
        self.1.put(bytes);
    }

    fn read(bytes: &mut &[u8]) -> Result<Self, Malformed> {
        Ok((GroupId::read(bytes)?, Change::read(bytes)?))
    }
}

/// Applies a change to the state of its Raft group.
pub(super) fn apply(
    groups: &mut BTreeMap<GroupId, GroupState>,
    (group, change): (GroupId, Change),
) {
    if change == Change::Remove {
        groups.remove(&group);
    } else {
        groups.entry(group).or_default().apply(change);
    }
}

/// The contents of a Raft group's log. The entries are contiguous, and the first one directly follows `purged`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct GroupState {
    pub(super) vote: Option<VoteOf<Types>>,
    pub(super) committed: Option<LogIdOf<Types>>,
    pub(super) purged: Option<LogIdOf<Types>>,
    pub(super) entries: BTreeMap<u64, EntryOf<Types>>,
}

impl GroupState {
    /// Applies any change except `Change::Remove`.
    ///
    /// The state of a Raft group can be rewritten with [`Self::changes`], so that its older records can be discarded.
    /// Replay may therefore start at any point before the rewrite, and may see a change twice. For that reason, an
    /// entry that is already present changes nothing. Any other entry replaces the existing entries at or after its
    /// index. If the entry's predecessors are missing, they arrive later, as part of the rewrite.
    pub(super) fn apply(&mut self, change: Change) {
        match change {
            Change::Vote(vote) => self.vote = Some(vote),
            Change::Committed(last) => self.committed = last,
            Change::Append(entry) => {
                let index = entry.log_id.index;
                if self.entries.get(&index).is_none_or(|found| found.log_id != entry.log_id) {
                    self.entries.split_off(&index);
                    self.entries.insert(index, entry);
                }
            }
            Change::Truncate(last) => {
                self.entries.split_off(&next_index(last));
            }
            Change::Purge(last) => {
                self.entries = self.entries.split_off(&next_index(Some(last)));
                self.purged = self.purged.max(Some(last));
            }
            Change::Remove => unreachable!("`Change::Remove` is handled by the caller"),
        }
    }

    /// Returns the changes that rebuild this state from scratch. Applying them to this state has no effect. There is
    /// always at least one change, so that even an empty Raft group appears in the log.
    pub(super) fn changes(&self) -> impl Iterator<Item = Change> {
        let purged = self.purged.map(Change::Purge);
        let vote = self.vote.map(Change::Vote);
        let committed = Change::Committed(self.committed);
        let entries = self.entries.values().cloned().map(Change::Append);
        purged.into_iter().chain(vote).chain([committed]).chain(entries)
    }

    /// Returns the id of the last entry, even if that entry was purged.
    pub(super) fn last(&self) -> Option<LogIdOf<Types>> {
        self.entries.last_key_value().map(|(_, entry)| entry.log_id).or(self.purged)
    }

    /// Returns whether the entries are contiguous and the first one directly follows `purged`.
    pub(super) fn is_contiguous(&self) -> bool {
        self.entries.keys().copied().eq((next_index(self.purged)..).take(self.entries.len()))
    }
}

/// Returns the index after `last`, or 0 if it is `None`.
pub(super) fn next_index(last: Option<LogIdOf<Types>>) -> u64 {
    last.map_or(0, |last| last.index + 1)
}
