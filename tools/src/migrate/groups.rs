//! Copies the committed offsets of consumer groups. Record offsets are preserved, so committed offsets need no
//! translation. They never move backwards.

use std::collections::{BTreeMap, BTreeSet};

use pyralog_client::blocking::Client;
use pyralog_client::{ClientError, LogConfig, Offset};
use pyralog_kafka::source::{Group, Topology};
use pyralog_text::exit::Failure;
use pyralog_wire::name::POSITIONS_LOG;

use super::copy::BrokerConnector;
use super::topic::TopicMigration;
use super::unreachable;
use crate::connect::explain;

/// The result of copying a consumer group.
pub(super) struct GroupCopyResult {
    pub(super) name: String,
    /// Number of members that the group has in Kafka.
    pub(super) members: usize,
    /// Whether one of the group's offsets in Pyralog is above that in Kafka.
    pub(super) is_ahead: bool,
    /// The reason why the group's offsets were not updated, if any.
    pub(super) problem: Option<String>,
}

/// The offsets already committed in Pyralog, keyed by group, log and partition.
type ExistingOffsets = BTreeMap<(String, String, i32), Offset>;

/// Copies the committed offsets of all consumer groups for the topics that were copied.
///
/// # Errors
/// Fails if a broker does not return its groups, or the server is unreachable.
pub(super) fn copy(
    client: &Client,
    topology: &Topology,
    topics: &BTreeMap<String, TopicMigration>,
    brokers: &BrokerConnector,
) -> Result<Vec<GroupCopyResult>, Failure> {
    let mut groups = Vec::new();
    for address in topology.brokers.values() {
        let found = brokers.open(address).and_then(|mut source| source.groups());
        groups.extend(found.map_err(|error| unreachable(address, &error))?);
    }
    for group in &mut groups {
        group.positions.retain(|(topic, partition, ..)| {
            let topic = topics.get(topic).filter(|it| it.problem.is_none());
            topic.is_some_and(|it| (partition.unsigned_abs() as usize) < it.partitions)
        });
    }
    groups.retain(|group| !group.positions.is_empty());
    groups.sort_by(|one, other| one.name.cmp(&other.name));
    if groups.is_empty() {
        return Ok(Vec::new());
    }
    let failed = |error: ClientError| explain(&error);
    client.create_or_open_log(POSITIONS_LOG, LogConfig::default()).map_err(failed)?;
    let known = existing_offsets(client).map_err(failed)?;
    let ends = ends(client, &groups).map_err(failed)?;
    groups.into_iter().map(|group| commit(client, group, &known, &ends)).collect()
}

fn existing_offsets(client: &Client) -> Result<ExistingOffsets, ClientError> {
    let mut known = ExistingOffsets::new();
    for progress in client.groups()? {
        for position in progress.positions {
            let partition = position.partition.get().cast_signed();
            known.insert((progress.group.clone(), progress.log.clone(), partition), position.next);
        }
    }
    Ok(known)
}

/// Returns the end offsets of the logs that `groups` read, keyed by log name and partition.
fn ends(client: &Client, groups: &[Group]) -> Result<BTreeMap<(String, i32), Offset>, ClientError> {
    let positions = groups.iter().flat_map(|group| &group.positions);
    let names: BTreeSet<&String> = positions.map(|(topic, ..)| topic).collect();
    let mut ends = BTreeMap::new();
    for name in names {
        for info in client.describe_log(name)?.partitions {
            ends.insert((name.clone(), info.partition.get().cast_signed()), info.high);
        }
    }
    Ok(ends)
}

fn commit(
    client: &Client,
    mut group: Group,
    known: &ExistingOffsets,
    ends: &BTreeMap<(String, i32), Offset>,
) -> Result<GroupCopyResult, Failure> {
    let mut is_ahead = false;
    group.positions.retain_mut(|(topic, partition, next, _)| {
        let here = known.get(&(group.name.clone(), topic.clone(), *partition));
        is_ahead |= here.is_some_and(|here| here > next);
        // The group may have read records that were appended after the copy, so its offset is capped at the log's end.
        *next = ends.get(&(topic.clone(), *partition)).map_or(*next, |end| *end.min(next));
        here.is_none_or(|here| here < next)
    });
    let (name, members) = (group.name.clone(), group.members);
    if group.positions.is_empty() {
        return Ok(GroupCopyResult { name, members, is_ahead, problem: None });
    }
    let answer =
        client.ask_coordinator(group.encode_offset_commit()).map_err(|error| explain(&error))?;
    let problem = match Group::decode_offset_commit(answer) {
        Ok(true) => None,
        Ok(false) => Some("the group already has members in Pyralog".to_owned()),
        Err(error) => Some(error.to_string()),
    };
    Ok(GroupCopyResult { name, members, is_ahead, problem })
}
