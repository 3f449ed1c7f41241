//! Stores group membership in the coordinator's home, so that the next coordinator continues without a rebalance.
//!
//! ```text
//! key     0 version u8 = 1 | 1 kind u8 = 5 | 2 name of the group
//! value   0 protocol u8: 1 classic, 2 KIP-848 | 1 the group, in the flexible field encoding; none without members
//! ```
//!
//! The I/O layer appends the batches from [`Groups::take_changes`] before it sends any response that depends on them.
//! Timers are not stored, so each restored member gets a full session timeout. Share groups are not stored, because a
//! member that rejoins a share group does not disturb the others.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use pyralog_formats::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_formats::ids::Timestamp;
use pyralog_formats::limits::VALUE_BYTES_MAX;
use pyralog_wire::ErrorReply;
use pyralog_wire::fields::{Field, Reader, Writer};

use super::classic::{ClassicGroup, Member, State};
use super::server_assigned::stored::StoredConsumerGroup;
use super::{ClientInfo, GroupKind, Groups, Protocol, ServerAssignedGroup};
use crate::limits::SESSION_MAX;
use crate::{Home, Host};

const KEY: [u8; 2] = [1, 5];
const CLASSIC: u8 = 1;
const CONSUMER: u8 = 2;

pyralog_wire::structures! {
    /// A classic group.
    pub(in crate::membership) struct StoredGroup {
        /// The group's state: 0 is stable, 1 is joining and 2 is assigning.
        state: i8 [0..],
        generation: i32 [0..],
        protocol_type: String [0..],
        protocol: String [0..],
        leader: String [0..],
        members: Vec<StoredMember> [0..],
    }

    /// A member of a classic group.
    pub(in crate::membership) struct StoredMember {
        id: String [0..],
        client: String [0..],
        host: String [0..],
        instance: Option<String> [0..],
        session_timeout_ms: i64 [0..],
        rebalance_timeout_ms: i64 [0..],
        protocols: Vec<Protocol> [0..],
        assignment: Bytes [0..],
    }
}

/// The stored groups by name, as a new coordinator reads them from the log.
#[derive(Debug, Default)]
pub struct StoredGroups(BTreeMap<String, Bytes>);

impl StoredGroups {
    /// Loads the stored groups by reading the whole partition.
    ///
    /// # Errors
    /// Fails if the log is currently unreadable.
    pub async fn read(host: &(dyn Host + 'static), home: Home) -> Result<Self, ErrorReply> {
        let mut stored = Self::default();
        host.scan(home.key(), |row| stored.apply(row.key, row.value)).await?;
        Ok(stored)
    }

    /// Applies the next record of the partition.
    pub fn apply(&mut self, key: Option<&[u8]>, value: Option<&[u8]>) {
        match (key.and_then(name_of), value) {
            (Some(name), Some(value)) => drop(self.0.insert(name.into(), value.to_vec().into())),
            (Some(name), None) => drop(self.0.remove(name)),
            (None, _) => {}
        }
    }
}

impl Groups {
    /// Restores the stored groups. `session` is the session timeout of KIP-848 members. A group that cannot be decoded
    /// is dropped, which makes its members rebalance.
    #[must_use]
    pub fn restore(stored: StoredGroups, now: Duration, session: Duration) -> Self {
        let mut groups = Self::default();
        for (name, value) in stored.0 {
            let mut reader = Reader::new(value.slice(value.len().min(1)..), 0, true);
            if value.starts_with(&[CLASSIC])
                && let Ok(group) = StoredGroup::read(&mut reader)
            {
                groups.classic.insert(name, ClassicGroup::restore(group, now));
            } else if value.starts_with(&[CONSUMER])
                && let Ok(group) = StoredConsumerGroup::read(&mut reader)
            {
                groups
                    .server_assigned
                    .insert(name, ServerAssignedGroup::restore(group, now, session));
            }
        }
        groups
    }

    /// Marks a group as changed, so that the next call of [`Self::take_changes`] returns it again.
    pub fn mark_changed(&mut self, name: String) {
        self.changed.insert(name);
    }

    /// Returns the name and a batch for each group that has changed since the last call. The caller appends the batches
    /// to the coordinator's home.
    pub fn take_changes(&mut self, create_time: Timestamp) -> Vec<(String, Vec<u8>)> {
        let changed = std::mem::take(&mut self.changed);
        let batches = changed.into_iter().filter_map(|name| {
            let classic = self.classic_group(&name);
            let server_assigned =
                self.server_assigned_group(&name).filter(|it| it.kind == GroupKind::Consumer);
            let value = classic.map(|it| encode(CLASSIC, &it.stored()));
            let value = value.or_else(|| server_assigned.map(|it| encode(CONSUMER, &it.stored())));
            // If a group is too large for one record, it is not stored. It then rebalances after a failover.
            let value = value.filter(|value| value.len() <= VALUE_BYTES_MAX);
            let key = [&KEY, name.as_bytes()].concat();
            let record =
                Record { key: Some(&key), value: value.as_deref(), create_time, headers: &[] };
            let mut builder = RowsBuilder::new(BuilderConfig::default());
            builder.push(&record).ok()?; // A first record within the limits always fits.
            Some((name, builder.finish(None).ok()?))
        });
        batches.collect()
    }
}

impl ClassicGroup {
    fn stored(&self) -> StoredGroup {
        let members = self.members.iter().map(|(id, member)| StoredMember {
            id: id.clone(),
            client: member.client.id.clone(),
            host: member.client.host.clone(),
            instance: member.instance.clone(),
            session_timeout_ms: to_millis(member.session),
            rebalance_timeout_ms: to_millis(member.rebalance_timeout),
            protocols: member.protocols.clone(),
            assignment: member.assignment.clone(),
        });
        StoredGroup {
            state: match self.state {
                State::Stable => 0,
                State::Joining(_) => 1,
                State::Assigning => 2,
            },
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: members.collect(),
        }
    }

    fn restore(stored: StoredGroup, now: Duration) -> Self {
        let StoredGroup { state, generation, protocol_type, protocol, leader, members } = stored;
        let rebalance_timeout = members.iter().map(|it| from_millis(it.rebalance_timeout_ms)).max();
        let state = match state {
            0 => State::Stable,
            2 => State::Assigning,
            _ => State::Joining(now + rebalance_timeout.unwrap_or_default()),
        };
        let members = members.into_iter().map(|it| {
            let member = Member {
                client: ClientInfo { id: it.client, host: it.host },
                instance: it.instance,
                session: from_millis(it.session_timeout_ms),
                rebalance_timeout: from_millis(it.rebalance_timeout_ms),
                protocols: it.protocols,
                assignment: it.assignment,
                last_heartbeat: now,
                waiting: None,
            };
            (it.id, member)
        });
        Self { state, generation, protocol_type, protocol, leader, members: members.collect() }
    }
}

/// Returns the group name in a record key, or `None` for a key of another kind.
pub(crate) fn name_of(key: &[u8]) -> Option<&str> {
    str::from_utf8(key.strip_prefix(&KEY)?).ok()
}

fn encode(protocol: u8, group: &impl Field) -> Vec<u8> {
    let mut writer = Writer::new(vec![protocol], 0, true);
    group.write(&mut writer);
    writer.finish()
}

pub(super) fn to_millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

pub(super) fn from_millis(millis: i64) -> Duration {
    Duration::from_millis(millis.unsigned_abs()).min(SESSION_MAX)
}
