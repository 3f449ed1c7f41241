//! `pyralog group`: shows and resets the committed offsets of consumer groups.

use std::collections::BTreeMap;

use pyralog_client::blocking::Client;
use pyralog_client::{
    ClientError, CommittedPosition, GroupProgress, LogDescription, Offset, PartitionId,
    PartitionInfo, StartFrom,
};
use pyralog_formats::quantity::{count_human, counted};
use pyralog_formats::time_spec::rfc3339;
use pyralog_http::start::Start;
use pyralog_kafka::Malformed;
use pyralog_kafka::members::{self, Member};
use pyralog_text::exit::Failure;
use serde_json::{Value, json};

use crate::args::{GroupCommand, GroupListArgs, GroupNameArgs, GroupResetArgs};
use crate::connect::{connect, explain};
use crate::consume::{common_start_position, last};
use crate::output::{Output, TextStyle, plain};
use crate::session::Session;

/// Runs one of the `group` commands.
///
/// # Errors
/// Fails if the group does not exist, or the server rejects the request or is unreachable.
pub(crate) fn run(session: &Session, command: &GroupCommand) -> Result<(), Failure> {
    match command {
        GroupCommand::List(args) => list(session, args),
        GroupCommand::Describe(args) => describe(session, args),
        GroupCommand::Reset(args) => reset(session, args),
        GroupCommand::Delete(args) => delete(session, args),
    }
}

/// A consumer group's progress in one log, together with the current state of that log.
struct GroupLogProgress {
    group: String,
    log_name: String,
    log: GroupLogState,
    /// The committed offsets, or `None` if the group has not committed any yet.
    progress: Option<GroupProgress>,
    /// The group members, such as Kafka clients, that are currently reading the log.
    members: Vec<Member>,
    /// Kafka's name for the group type, if the group has members.
    group_type: Option<String>,
}

enum GroupLogState {
    Exists(LogDescription),
    Deleted,
    /// The log was deleted, and another log now has its name.
    Replaced,
}

impl GroupLogState {
    fn find(client: &Client, name: &str, read: Option<&GroupProgress>) -> Result<Self, Failure> {
        match client.describe_log(name) {
            Ok(log) if read.is_none_or(|read| read.log_id == log.id) => Ok(Self::Exists(log)),
            Ok(_) => Ok(Self::Replaced),
            Err(ClientError::UnknownLog { .. }) => Ok(Self::Deleted),
            Err(error) => Err(explain(&error)),
        }
    }
}

impl GroupLogProgress {
    /// Returns the log's partitions, each with the group's committed offset.
    fn partitions(&self) -> Vec<(&PartitionInfo, Option<&CommittedPosition>)> {
        let GroupLogState::Exists(log) = &self.log else { return Vec::new() };
        let positions = self.progress.iter().flat_map(|progress| &progress.positions);
        let committed = |info: &PartitionInfo| {
            positions.clone().find(|position| position.partition == info.partition)
        };
        log.partitions.iter().map(|info| (info, committed(info))).collect()
    }

    /// Returns the number of unread records, or `None` if the log no longer exists.
    fn lag(&self) -> Option<u64> {
        let lags = self.partitions().into_iter().map(|(info, committed)| lag(info, committed));
        matches!(self.log, GroupLogState::Exists(_)).then(|| lags.sum())
    }

    /// Returns the native consumer that is reading the log, if any.
    fn reader(&self) -> Option<&String> {
        self.progress.as_ref()?.reader.as_ref()
    }

    /// Returns whether this is a share group, whose members read all partitions as a queue.
    fn is_shared(&self) -> bool {
        self.group_type.as_deref() == Some("share")
    }

    /// Returns the member to which a partition is exclusively assigned.
    fn member(&self, info: &PartitionInfo) -> Option<&Member> {
        let is_it = |number: &i32| u32::try_from(*number) == Ok(info.partition.get());
        self.members.iter().filter(|_| !self.is_shared()).find(|member| {
            let reads = member.reads.iter().filter(|(log, _)| *log == self.log_name);
            reads.flat_map(|(_, partitions)| partitions).any(is_it)
        })
    }

    fn state(&self) -> &'static str {
        match &self.log {
            GroupLogState::Exists(_) if self.reader().is_some() || !self.members.is_empty() => {
                "reading"
            }
            GroupLogState::Exists(_) => "stopped",
            GroupLogState::Deleted => "log deleted",
            GroupLogState::Replaced => "log replaced",
        }
    }

    fn json(&self) -> Value {
        let partition = |(info, committed): (&PartitionInfo, Option<&CommittedPosition>)| {
            json!({
                "partition": info.partition.get(),
                "position": committed.map(|committed| committed.next.get()),
                "end": info.high.get(),
                "lag": lag(info, committed),
                "committed": committed.map(|committed| rfc3339(committed.committed.get())),
                "member": self.member(info).map(|member| &member.id),
            })
        };
        let member = |member: &Member| json!({ "id": member.id, "client": member.client, "address": member.host });
        json!({
            "group": self.group,
            "log": self.log_name,
            "log_id": self.progress.as_ref().map(|progress| progress.log_id.get()),
            "state": self.state(),
            "reader": self.reader(),
            "type": self.group_type,
            "members": self.members.iter().map(member).collect::<Vec<_>>(),
            "changed": self.progress.as_ref().map(|progress| rfc3339(progress.changed.get())),
            "lag": self.lag(),
            "partitions": self.partitions().into_iter().map(partition).collect::<Vec<_>>(),
        })
    }
}

/// Returns the number of records in a partition that the group has not read. The count may include records that
/// compaction has removed.
fn lag(info: &PartitionInfo, committed: Option<&CommittedPosition>) -> u64 {
    info.high.since(committed.map_or(info.low, |committed| committed.next.max(info.low)))
}

/// The type of each consumer group, keyed by group name.
type GroupTypes = BTreeMap<String, String>;

/// Returns the progress of all consumer groups, or only of `group`, sorted by group and log.
fn fetch_group_progress(
    client: &Client,
    group: Option<&str>,
) -> Result<Vec<GroupLogProgress>, Failure> {
    let mut found: BTreeMap<_, (Option<GroupProgress>, Vec<Member>)> = BTreeMap::new();
    let groups = client.groups().map_err(|error| explain(&error))?;
    for progress in groups.into_iter().filter(|found| group.is_none_or(|it| found.group == it)) {
        let key = (progress.group.clone(), progress.log.clone());
        found.entry(key).or_default().0 = Some(progress);
    }
    let (types, members) = members(client, group)?;
    for member in members {
        for (log, _) in &member.reads {
            found.entry((member.group.clone(), log.clone())).or_default().1.push(member.clone());
        }
    }
    let readings = found.into_iter().map(|((group, log_name), (progress, members))| {
        let log = GroupLogState::find(client, &log_name, progress.as_ref())?;
        let group_type = types.get(&group).cloned();
        Ok(GroupLogProgress { group, log_name, log, progress, members, group_type })
    });
    readings.collect()
}

/// Returns the group, the log and the lag for every existing log that a group reads.
pub(crate) fn lags(
    client: &Client,
) -> Result<impl Iterator<Item = (String, String, u64)>, Failure> {
    let progress = fetch_group_progress(client, None)?.into_iter();
    Ok(progress.filter_map(|it| it.lag().map(|lag| (it.group, it.log_name, lag))))
}

/// Returns the type of every consumer group that has members, and the members of those groups. If `group` is given,
/// only that group's members are returned.
fn members(client: &Client, group: Option<&str>) -> Result<(GroupTypes, Vec<Member>), Failure> {
    let ask = |request| match client.ask_coordinator(request) {
        Ok(answer) => Ok(Some(answer)),
        // No consumer group has been created yet.
        Err(ClientError::UnknownLog { .. }) => Ok(None),
        Err(error) => Err(explain(&error)),
    };
    let unreadable = |error: Malformed| Failure::failed(error.to_string());
    let Some(answer) = ask(members::encode_list_groups())? else { return Ok(Default::default()) };
    let types = members::decode_group_names(answer).map_err(unreadable)?;
    let names = types.keys().filter(|name| group.is_none_or(|group| group == *name));
    let members = ask(members::encode_describe_groups(names.cloned().collect()))?
        .map(members::decode_group_members);
    Ok((types, members.transpose().map_err(unreadable)?.unwrap_or_default()))
}

fn list(session: &Session, args: &GroupListArgs) -> Result<(), Failure> {
    let connected = connect(session, &args.client)?;
    let readings = fetch_group_progress(&connected.client, None)?;
    let output = session.output;
    if output.json() {
        return output.document(&readings.iter().map(GroupLogProgress::json).collect());
    }
    if readings.is_empty() {
        output.note("no groups; `pyralog consume LOG --group NAME` creates one");
        return Ok(());
    }
    let row = |reading: &GroupLogProgress| {
        vec![
            plain(&reading.group),
            reading.log_name.clone(),
            reading.lag().map_or_else(|| "-".to_owned(), count_human),
            reading.state().to_owned(),
        ]
    };
    let rows: Vec<Vec<String>> = readings.iter().map(row).collect();
    output.table(&["GROUP", "LOG", "LAG", "STATE"], &rows)
}

fn describe(session: &Session, args: &GroupNameArgs) -> Result<(), Failure> {
    let connected = connect(session, &args.client)?;
    let readings = fetch_group_progress(&connected.client, Some(&args.name))?;
    let output = session.output;
    if readings.is_empty() {
        return Err(unknown(&args.name));
    }
    if output.json() {
        return output.document(&readings.iter().map(GroupLogProgress::json).collect());
    }
    readings.iter().try_for_each(|reading| print(output, reading))
}

fn print(output: Output, reading: &GroupLogProgress) -> Result<(), Failure> {
    let who = match (reading.reader(), reading.members.len()) {
        (Some(name), _) => format!(" by {}", plain(name)),
        (None, 0) => String::new(),
        (None, count) => {
            let group_type = reading.group_type.as_deref().unwrap_or("classic");
            format!(" by {} ({group_type} group)", counted(count as u64, "member"))
        }
    };
    let title = output.paint(TextStyle::Strong, &plain(&reading.group));
    output.line(&format!("{title}  {}, {}{who}", reading.log_name, reading.state()))?;
    let row = |(info, committed): (&PartitionInfo, Option<&CommittedPosition>)| {
        let position = committed.map(|committed| count_human(committed.next.get()));
        let time = committed.map(|committed| rfc3339(committed.committed.get()));
        let mut row = vec![
            info.partition.to_string(),
            position.unwrap_or_else(|| "-".to_owned()),
            count_human(info.high.get()),
            count_human(lag(info, committed)),
            time.map_or_else(|| "-".to_owned(), |time| time[..19].replace('T', " ")),
        ];
        if !reading.members.is_empty() && !reading.is_shared() {
            let name = |member: &Member| plain(&format!("{} {}", member.client, member.host));
            row.push(reading.member(info).map_or_else(|| "-".to_owned(), name));
        }
        row
    };
    let rows: Vec<Vec<String>> = reading.partitions().into_iter().map(row).collect();
    if rows.is_empty() {
        return Ok(());
    }
    let header = ["PARTITION", "POSITION", "END", "LAG", "COMMITTED (UTC)", "MEMBER"];
    output.table(&header[..rows[0].len()], &rows)
}

fn reset(session: &Session, args: &GroupResetArgs) -> Result<(), Failure> {
    let connected = connect(session, &args.client)?;
    let client = &connected.client;
    let positions = positions(client, args).map_err(|error| explain(&error))?;
    let output = session.output;
    let count = positions.len() as u64;
    require_no_members(client, &args.name, "stop the members, then reset the group")?;
    let moved = client.join_group(&args.name, &args.log).and_then(|mut member| {
        member.commit(positions.clone())?;
        member.leave()
    });
    moved.map_err(|error| explain(&error))?;
    if output.json() {
        let positions = positions.iter().map(
            |(partition, next)| json!({ "partition": partition.get(), "position": next.get() }),
        );
        let positions: Vec<Value> = positions.collect();
        return output
            .document(&json!({ "group": args.name, "log": args.log, "partitions": positions }));
    }
    let done = output.paint(TextStyle::Good, "reset");
    let (name, log, partitions) = (&args.name, &args.log, counted(count, "partition"));
    output.line(&format!("{done} {name} to {} in {partitions} of {log}", args.to))
}

/// Fails if a consumer group has active members, because the members and the caller would overwrite each other's
/// offsets.
pub(crate) fn require_no_members(
    client: &Client,
    group: &str,
    remedy: &str,
) -> Result<(), Failure> {
    let members = client.count_group_members(group).map_err(|error| explain(&error))?;
    if members == 0 {
        return Ok(());
    }
    let members = counted(members.into(), "active member");
    Err(Failure::failed(format!("the group {} has {members}", plain(group))).hint(format!(
        "{remedy}; a member that has crashed counts as active until its session times out"
    )))
}

/// Resolves `--to` into an offset for each partition.
fn positions(
    client: &Client,
    args: &GroupResetArgs,
) -> Result<BTreeMap<PartitionId, Offset>, ClientError> {
    let log = client.describe_log(&args.log)?;
    let mut partitions: Vec<PartitionId> =
        args.partition.iter().copied().map(PartitionId::new).collect();
    if partitions.is_empty() {
        partitions.extend(log.partitions.iter().map(|info| info.partition));
    }
    let Some(at) = common_start_position(args.to, client.now()) else {
        let Start::Last(count) = args.to else { return Ok(BTreeMap::new()) };
        return last::starts(client, &args.log, &partitions, count);
    };
    let offset = |partition: PartitionId| {
        let found = client
            .find_offset(&args.log, partition, at)
            .map_err(|error| out_of_range(error, partition, at))?;
        Ok((partition, found.offset))
    };
    partitions.into_iter().map(offset).collect()
}

/// Converts the server's out-of-range error into the error that a consumer would report.
fn out_of_range(error: ClientError, partition: PartitionId, at: StartFrom) -> ClientError {
    use pyralog_client::ErrorDetail;
    match (error.reply().map(|reply| reply.detail), at) {
        (Some(ErrorDetail::OffsetOutOfRange { low, high }), StartFrom::Offset(asked)) => {
            ClientError::OutOfRange { partition, asked: Some(asked), low, high }
        }
        _ => error,
    }
}

fn delete(session: &Session, args: &GroupNameArgs) -> Result<(), Failure> {
    let connected = connect(session, &args.client)?;
    if !connected.client.delete_group(&args.name).map_err(|error| explain(&error))? {
        return Err(unknown(&args.name));
    }
    let output = session.output;
    if output.json() {
        return output.document(&json!({ "group": args.name, "deleted": true }));
    }
    output.line(&format!("{} {}", output.paint(TextStyle::Good, "deleted"), args.name))
}

fn unknown(group: &str) -> Failure {
    Failure::failed(format!("there is no group {}", plain(group))).hint(
        "`pyralog group list` lists the existing groups; `pyralog consume LOG --group NAME` \
         creates one",
    )
}
